//! A standalone server without sockets or a disk. Measures a write from the shard's batch to the published version,
//! including the log frame.

use zoo_core::ids::{ServerId, SessionId};
use zoo_core::pipeline::{self, Pipeline};
use zoo_core::replica::Replica;
use zoo_core::replica::batch::ReplyKind;
use zoo_core::replica::event::{Action, Event};
use zoo_core::replica::message::{Connect, ShardBatch, ShardItem, ToShard};
use zoo_core::session::{Sessions, first_id};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::{self, LogCore, Report};
use zoo_core::storage::recovery;

use super::client::{CONNECTION, Client, Shape};
use super::discard::Discard;
use super::{WALL, now, replica_options, tree_of};

/// See the module documentation.
pub struct Writes {
    replica: Replica,
    core: LogCore,
    disk: Discard,
    client: Client,
    answered: usize,
}

impl Writes {
    pub fn new(znodes: usize) -> Self {
        let (tree, zxid) = tree_of(znodes);
        let sessions = Sessions::new(2000, first_id(ServerId(0), WALL));
        let pipeline = Pipeline::new(pipeline::Options::default(), tree, sessions, zxid);
        let mut disk = Discard::default();
        let mut recovered =
            recovery::recover(&mut disk, &recovery::Options::default(), &mut |_| {}).expect("an empty folder is valid");
        recovered.log.tail.end.zxid = zxid;
        let core = LogCore::open(&mut disk, engine::Options::default(), &recovered.log, 7).expect("nothing fails here");
        let mut writes = Self {
            replica: Replica::new(replica_options(), pipeline, now()),
            core,
            disk,
            client: Client::new(0, znodes, Shape::SetData),
            answered: 0,
        };
        writes.step();
        let connect = Connect::new_session(CONNECTION, 30_000);
        writes.submit(ShardBatch { bodies: Vec::new(), items: vec![ShardItem::Connect(connect)] });
        assert_ne!(writes.client.session, SessionId::NONE, "no session was opened");
        writes
    }

    /// Processes `count` writes as one shard batch: decodes, prepares, applies, logs, syncs, publishes and answers them.
    pub fn commit(&mut self, count: usize) {
        let batch = self.client.batch(count);
        self.answered = 0;
        self.submit(batch);
        assert_eq!(self.answered, count, "answers are missing");
    }

    #[inline(never)]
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
                assert!(matches!(report, Report::Durable { .. } | Report::Room(_)), "the log reported {report:?}");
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
                ReplyKind::Opened { session, .. } => self.client.session = session,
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
