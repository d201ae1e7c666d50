//! Tests reads that are built in slices. A time slice has no length here, so each `run_deferred` takes one step.

use super::*;
use crate::pipeline::read::MultiReadLimits;
use crate::watch::{Watcher, WatcherType};
use crate::wire::acl::AclList;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::ReplyHeader;
use crate::wire::jute::Reader;
use crate::wire::keeper::{FEATURE_FLAGS_PATH, KeeperRead};
use crate::wire::multi::{MultiOp, encode_multi};
use crate::wire::request::PathWatchRequest;
use crate::wire::txn::{CreateKind, CreateTxn};

const CHILDREN: usize = 200;

fn sliced() -> Options {
    Options { list_bytes_at_once: 320, time_slice: Duration::ZERO, is_monitored: true, ..Options::default() }
}

fn watching(path: &str) -> PathWatchRequest<'_> {
    PathWatchRequest { path: path.into(), watch: true }
}

/// The body of a request that watches `path`, followed by `rest`.
fn body(path: &str, rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_ustring(path);
    body.put_bool(true);
    [&body, rest].concat()
}

fn multi(ops: &[MultiOp<'_>]) -> Vec<u8> {
    let mut body = Vec::new();
    encode_multi(ops, &mut body);
    body
}

fn header(frame: &[u8]) -> ReplyHeader {
    ReplyHeader::decode(&mut Reader::new(frame)).expect("a header")
}

impl Rig {
    /// `/a` and `/b` have many children, which are ephemerals of the first client.
    fn with_lists(clients: usize, options: Options) -> Self {
        let mut rig = Self::new(clients, options);
        for parent in ["/a", "/b"] {
            rig.create(parent, CreateKind::Persistent);
            (0..CHILDREN).for_each(|child| rig.create(&format!("{parent}/{child}"), CreateKind::Ephemeral));
        }
        rig
    }

    fn create(&mut self, path: &str, kind: CreateKind) {
        let (zxid, mut changes) = (Zxid(self.shard.version.zxid().0 + 1), Vec::new());
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallTime(0), op: OpCode::CREATE };
        let create = CreateTxn { path: path.into(), data: None, acl: AclList::OPEN, kind, parent_cversion: -1 };
        assert_eq!(self.tree.apply(&header, &Txn::Create(create), &mut changes).err, ErrorCode::OK);
        let (version, replies) = (self.tree.create_version(), vec![Vec::new()]);
        let sub_batches = vec![SubBatch { version, changes, replies, frames: Vec::new() }];
        self.turn(|shard| shard.handle(ToShard::Published(Arc::new(Published { sub_batches, decided: Instant(0) }))));
    }

    fn send(&mut self, client: usize, op: OpCode, body: &[u8]) {
        let (id, mut frame) = (self.clients[client].0, Vec::new());
        put_frame(&mut frame, |out| {
            RequestHeader { xid: Xid(1), op }.encode(out);
            out.extend_from_slice(body);
        });
        self.turn(|shard| shard.receive(id, &frame));
    }

    /// Runs all deferred work. Returns the number of steps.
    fn finish(&mut self) -> usize {
        std::iter::from_fn(|| self.shard.has_deferred().then(|| self.turn(Shard::run_deferred))).count()
    }

    /// The frames that the client has got since the last call.
    fn frames(&self, client: usize) -> Vec<Vec<u8>> {
        let sent = self.clients[client].1.sent.take();
        let mut reader = Reader::new(&sent);
        std::iter::from_fn(|| reader.buffer().ok().flatten().map(<[u8]>::to_vec)).collect()
    }

    fn use_keeper_dialect(&mut self, client: usize) {
        self.send(client, OpCode::GET_DATA, &body(FEATURE_FLAGS_PATH, &[]));
        assert_eq!(header(&self.frames(client)[0]).err, ErrorCode::OK);
    }

    fn watches_children(&self, client: u32, path: &str) -> bool {
        self.shard.watches.contains(path, WatcherType::Children, Watcher(client))
    }
}

#[test]
fn others_are_served_between_slices_and_later_changes_follow_the_response() {
    let mut at_once = Rig::with_lists(1, Options::default());
    at_once.send(0, OpCode::GET_CHILDREN2, &body("/a", &[]));
    let mut rig = Rig::with_lists(2, sliced());
    rig.send(0, OpCode::PING, &[]);
    rig.send(0, OpCode::GET_CHILDREN2, &body("/a", &[]));
    rig.send(0, OpCode::EXISTS, &body("/a/new0", &[]));
    assert_eq!(rig.frames(0).len(), 1);
    for step in 0..30 {
        rig.turn(Shard::run_deferred);
        rig.create(&format!("/a/new{step}"), CreateKind::Persistent);
        rig.send(1, OpCode::GET_CHILDREN, &body("/a/0", &[]));
        assert_eq!(rig.answered(), [1]);
    }
    rig.finish();
    let [list, event, exists] = &rig.frames(0)[..] else { panic!("three frames") };
    assert_eq!(*list, at_once.frames(0)[0]);
    assert_eq!((header(event).xid, header(event).zxid), (Xid(-1), Zxid(header(list).zxid.0 + 1)));
    assert_eq!((header(exists).err, header(exists).zxid), (ErrorCode::OK, rig.shard.version.zxid()));
}

#[test]
fn slices_change_no_response() {
    let lists = multi(&[
        MultiOp::GetChildren(watching("/a")),
        MultiOp::GetChildren(watching("/missing")),
        MultiOp::KeeperRead(KeeperRead::GetChildren2(watching("/b"))),
        MultiOp::GetData(watching("/a")),
    ]);
    let requests = [
        (OpCode::GET_CHILDREN, body("/a", &[])),
        (OpCode::FILTERED_LIST, body("/a", &[0])),
        (OpCode::LIST_WITH_STAT_AND_DATA, body("/a", &[0, 0, 0])),
        (OpCode::GET_EPHEMERALS, body("/", &[])),
        (OpCode::GET_EPHEMERALS, body("/b/19", &[])),
        (OpCode::MULTI_READ, lists),
    ];
    let mut rigs = [Options::default(), sliced(), Options { list_bytes_at_once: 0, ..sliced() }]
        .map(|options| Rig::with_lists(1, options));
    rigs.iter_mut().for_each(|rig| rig.use_keeper_dialect(0));
    for (op, body) in requests {
        let [at_once, some, one] = rigs.each_mut().map(|rig| {
            rig.send(0, op, &body);
            (rig.finish(), rig.frames(0))
        });
        assert!(at_once.0 == 0 && some.0 > 10 && one.0 >= CHILDREN, "{op}");
        assert_eq!(header(&at_once.1[0]).err, ErrorCode::OK, "{op}");
        assert!(at_once.1 == some.1 && at_once.1 == one.1, "{op}");
    }
}

#[test]
fn a_multi_read_keeps_its_exact_limit_and_a_late_failure_removes_only_its_own_watches() {
    let lists = multi(&[MultiOp::GetChildren(watching("/a")), MultiOp::GetChildren(watching("/b"))]);
    let len = 2 * (9 + 4 + (0..CHILDREN).map(|child| 4 + child.to_string().len() as u32).sum::<u32>());
    for (bytes_max, err) in [(len, ErrorCode::OK), (len - 1, ErrorCode::BAD_ARGUMENTS)] {
        for options in [Options::default(), sliced()] {
            let multi_read = MultiReadLimits { bytes_max, ..MultiReadLimits::DEFAULT };
            let mut rig = Rig::with_lists(1, Options { multi_read, ..options });
            rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
            rig.finish();
            rig.frames(0);
            rig.use_keeper_dialect(0);
            rig.send(0, OpCode::MULTI_READ, &lists);
            rig.finish();
            assert_eq!(header(&rig.frames(0)[0]).err, err);
            assert!(rig.watches_children(0, "/a"));
            assert_eq!(rig.watches_children(0, "/b"), err == ErrorCode::OK);
        }
    }
}

#[test]
fn a_list_beyond_the_limit_gets_its_error_and_sets_no_watch() {
    let mut rig = Rig::with_lists(1, Options { buffered_bytes_max: 16 << 20, ..Options::default() });
    for (parent, children, err) in [("/a", 15, ErrorCode::OK), ("/b", 17, ErrorCode::SYSTEM_ERROR)] {
        let name = "n".repeat(1 << 20);
        (0..children).for_each(|child| rig.create(&format!("{parent}/{child}{name}"), CreateKind::Persistent));
        rig.send(0, OpCode::GET_CHILDREN, &body(parent, &[]));
        assert!(rig.finish() > 0);
        assert_eq!(header(&rig.frames(0)[0]).err, err);
        assert_eq!(rig.watches_children(0, parent), err == ErrorCode::OK);
    }
}

#[test]
fn long_reads_run_one_at_a_time_and_a_closed_connection_frees_its_own() {
    let mut rig = Rig::with_lists(3, sliced());
    let received = rig.shard.stats.packets_received;
    rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
    let first = rig.shard.memory.buffered.get();
    (1..3).for_each(|client| rig.send(client, OpCode::GET_CHILDREN, &body("/a", &[])));
    let all = rig.shard.memory.buffered.get();
    assert!(first > 320 && all < first + 50, "the others hold only their requests");
    assert!(!rig.watches_children(1, "/a"));
    rig.turn(Shard::run_deferred);
    assert!(rig.shard.memory.buffered.get() > all);
    let ids: Vec<_> = rig.clients.iter().map(|(id, _)| *id).collect();
    rig.turn(|shard| shard.abort(ids[0]));
    assert!(rig.shard.has_long_read(ids[1]));
    while !rig.shard.has_long_read(ids[2]) {
        rig.turn(Shard::run_deferred);
    }
    assert_eq!(rig.shard.stats.packets_received, received + 3);
    let version = rig.tree.create_version();
    rig.turn(|shard| shard.handle(ToShard::ServingState(ServingState::Looking, version)));
    assert!(rig.shard.long_read.is_none() && rig.shard.memory.buffered.get() == 0);
    rig.finish();
    assert_eq!(rig.answered(), [1]);
}

#[test]
fn a_partial_list_goes_first_when_memory_is_short() {
    let mut rig = Rig::with_lists(2, Options { buffered_bytes_max: 100, ..sliced() });
    rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
    rig.clients[1].1.is_full.set(true);
    rig.send(1, OpCode::PING, &[]);
    assert!(rig.shard.long_read.is_none());
    assert_eq!(Vec::from_iter(rig.shard.connections.values().map(|own| own.id.slot)), [1]);
}

#[test]
fn the_client_stays_alive_and_the_response_waits_for_the_lease() {
    let mut rig = Rig::with_lists(1, sliced());
    rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
    for _ in 0..30 {
        rig.time.now.update(|now| now + LEASE);
        rig.turn(Shard::tick);
        let items = rig.shard.take_outgoing().items;
        assert!(matches!(items.last(), Some(ShardItem::Heartbeat { at, .. }) if *at == rig.time.now()));
    }
    rig.finish();
    assert!(rig.answered().is_empty() && rig.shard.long_read.is_none());
    rig.grant_lease();
    rig.finish();
    assert_eq!(rig.answered(), [0]);
}
