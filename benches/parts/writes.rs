//! A standalone server without sockets or a disk. Measures a write from the shard's batch to the published version,
//! including the log frame.

use std::time::Duration;

use zoo_core::ids::{ServerId, SessionId};
use zoo_core::pipeline::{self, Pipeline};
use zoo_core::random::Random;
use zoo_core::replica::Replica;
use zoo_core::replica::batch::ReplyKind;
use zoo_core::replica::event::{Action, Event, Now, Options};
use zoo_core::replica::message::{Connect, ConnectionId, ShardBatch, ShardItem, ToShard, Write};
use zoo_core::session::{Sessions, first_id};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::{self, LogCore, Report};
use zoo_core::storage::recovery;
use zoo_core::time::Instant;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::{Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::SetDataRequest;

use super::discard::Discard;
use super::{DATA_LEN, WALL, path, tree_of};

const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

/// See the module documentation.
pub struct Writes {
    replica: Replica,
    core: LogCore,
    disk: Discard,
    session: SessionId,
    znodes: usize,
    random: Random,
    xid: i32,
    answered: usize,
}

impl Writes {
    pub fn new(znodes: usize) -> Self {
        let (tree, zxid) = tree_of(znodes);
        let sessions = Sessions::new(2000, first_id(ServerId(0), WALL));
        let pipeline = Pipeline::new(pipeline::Options::default(), tree, sessions, zxid);
        let options = Options {
            shards: 1,
            snapshot_txns_max: Some(u64::MAX),
            snapshot_bytes_max: 0,
            container_check_interval_ms: 60_000,
            containers_per_minute_max: 10_000,
            tick_period: std::time::Duration::from_secs(86_400),
            drain_timeout: std::time::Duration::ZERO,
            seed: 1,
        };
        let mut disk = Discard::default();
        let mut recovered =
            recovery::recover(&mut disk, &recovery::Options::default(), &mut |_| {}).expect("an empty folder is valid");
        recovered.log.tail.end.zxid = zxid;
        let core = LogCore::open(&mut disk, engine::Options::default(), &recovered.log, 7).expect("nothing fails here");
        let mut writes = Self {
            replica: Replica::new(options, pipeline, now()),
            core,
            disk,
            session: SessionId::NONE,
            znodes,
            random: Random::xorshift(9),
            xid: 0,
            answered: 0,
        };
        writes.step();
        let connect = Connect::new_session(CONNECTION, 30_000);
        writes.submit(ShardBatch { bodies: Vec::new(), items: vec![ShardItem::Connect(connect)] });
        assert_ne!(writes.session, SessionId::NONE, "no session was opened");
        writes
    }

    /// The frames of `count` `setData` requests for random znodes, as read from a socket.
    pub fn requests(&mut self, count: usize) -> Vec<u8> {
        let data = [8; DATA_LEN];
        let mut frames = Vec::new();
        for _ in 0..count {
            self.xid += 1;
            let (xid, path) = (Xid(self.xid), path(self.random.index(self.znodes)));
            put_frame(&mut frames, |out| {
                RequestHeader { xid, op: OpCode::SET_DATA }.encode(out);
                SetDataRequest { path: path.as_str().into(), data: Some(&data), version: -1 }.encode(out);
            });
        }
        frames
    }

    /// Processes the frames as one shard batch: decodes, prepares, applies, logs, syncs, publishes and answers them.
    pub fn commit(&mut self, frames: &[u8]) {
        let mut batch = ShardBatch::default();
        let mut rest = frames;
        while let Some((head, behind)) = rest.split_first_chunk() {
            let (frame, behind) = behind.split_at(i32::from_be_bytes(*head) as usize);
            let mut reader = Reader::new(frame);
            let header = RequestHeader::decode(&mut reader).expect("a request's header");
            let start = batch.bodies.len();
            batch.bodies.extend_from_slice(reader.rest());
            batch.items.push(ShardItem::Write(Write {
                connection: CONNECTION,
                session: self.session,
                xid: header.xid,
                op: header.op,
                identities: NOBODY.with(Clone::clone),
                body: start..batch.bodies.len(),
                after_read: false,
                enqueued_at: Instant::default(),
            }));
            rest = behind;
        }
        let count = batch.items.len();
        self.answered = 0;
        self.submit(batch);
        assert_eq!(self.answered, count, "answers are missing");
    }

    fn submit(&mut self, batch: ShardBatch) {
        self.replica.handle(now(), Event::Shard(batch));
        self.replica.end_turn(now());
        self.step();
    }

    /// Performs pending actions until none are left.
    fn step(&mut self) {
        let mut completions = Vec::new();
        loop {
            let mut idle = true;
            while let Some(action) = self.replica.poll_action() {
                idle = false;
                match action {
                    Action::Log(command) => self.core.handle(command),
                    Action::ToShard(_, message) => self.published(message),
                    _ => panic!("unexpected action from a standalone server"),
                }
            }
            while self.core.step(&mut self.disk) {}
            self.disk.wait(false, &mut completions).expect("nothing fails here");
            for completion in completions.drain(..) {
                idle = false;
                self.core.complete(completion);
            }
            self.core.confirm(&mut self.disk);
            while let Some(report) = self.core.poll_report() {
                idle = false;
                assert!(matches!(report, Report::Durable { .. } | Report::Space { .. }), "the log reported {report:?}");
                self.replica.handle(now(), Event::Log(report));
            }
            self.replica.end_turn(now());
            if idle {
                return;
            }
        }
    }

    fn published(&mut self, message: ToShard) {
        let ToShard::Published(published) = message else { return };
        for reply in published.sub_batches.iter().flat_map(|sub_batch| &sub_batch.replies[0]) {
            match reply.kind {
                ReplyKind::Opened { session, .. } => self.session = session,
                ReplyKind::Answer(_) => self.answered += 1,
                _ => panic!("a request was refused"),
            }
        }
    }

    /// The number of durable writes to the log so far, and their total size in bytes.
    pub fn appends(&self) -> (u64, u64) {
        (self.disk.appends, self.disk.bytes)
    }
}

thread_local! {
    static NOBODY: std::sync::Arc<[zoo_core::wire::acl::Id<'static>]> = Vec::new().into();
}

fn now() -> Now {
    Now { instant: Instant::default() + Duration::from_secs(1), wall: WALL }
}
