//! Tests reads that are built in slices. A time slice has no length here, so each `run_deferred` takes one step.

use super::*;
use crate::pipeline::read::MultiReadLimits;
use crate::random::Random;
use crate::watch::{Watcher, WatcherType};
use crate::wire::acl::AclList;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::ReplyHeader;
use crate::wire::jute::Reader;
use crate::wire::keeper::{Details, FEATURE_FLAGS_PATH, Filter, KeeperRead, SubtreeRequest};
use crate::wire::multi::{MultiOp, encode_multi};
use crate::wire::request::PathWatchRequest;
use crate::wire::txn::{CreateKind, CreateTxn};

const CHILDREN: usize = 200;
const EVERYTHING: Details = Details { with_stat: true, with_data: true };

pub(super) fn sliced() -> Options {
    Options { read_bytes_at_once: 320, time_slice: Duration::ZERO, ..Options::default() }
}

fn watching(path: &str) -> PathWatchRequest<'_> {
    PathWatchRequest { path: path.into(), watch: true }
}

/// The body of a request that watches `path`, followed by `rest`.
pub(super) fn body(path: &str, rest: &[u8]) -> Vec<u8> {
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

pub(super) fn header(frame: &[u8]) -> ReplyHeader {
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

    pub(super) fn create(&mut self, path: &str, kind: CreateKind) {
        let create = CreateTxn { path: path.into(), data: None, acl: AclList::OPEN, kind, parent_cversion: -1 };
        self.commit(OpCode::CREATE, &Txn::Create(create));
    }

    pub(super) fn commit(&mut self, op: OpCode, txn: &Txn<'_>) {
        let (zxid, mut changes) = (Zxid(self.shard.version.zxid().0 + 1), Vec::new());
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallTime(0), op };
        assert_eq!(self.tree.apply(&header, txn, &mut changes).err, ErrorCode::OK);
        let (version, replies) = (self.tree.create_version(), vec![Vec::new(); self.shard.shared.shards()]);
        let sub_batches = vec![SubBatch { version, changes, replaced_acls: Vec::new(), replies, frames: Vec::new() }];
        self.turn(|shard| shard.handle(ToShard::Published(Arc::new(Published { sub_batches, decided: Instant(0) }))));
    }

    /// Creates a missing znode, and changes or deletes an existing one.
    fn change(&mut self, path: &str, deletes: bool) {
        match self.shard.version.znode(path) {
            None => self.create(path, CreateKind::Persistent),
            Some(_) if deletes => self.commit(OpCode::DELETE, &Txn::Delete { path: path.into() }),
            Some(_) => self.commit(OpCode::SET_DATA, &Txn::SetData { path: path.into(), data: Some(b"x"), version: 1 }),
        }
    }

    /// Runs a long read until it has taken effect. Only a reserved place makes the output wait.
    fn run_until_effect(&mut self, client: u32) {
        while !self.shard.connections[client].has_unsent() {
            self.turn(Shard::run_deferred);
        }
    }

    pub(super) fn send(&mut self, client: usize, op: OpCode, body: &[u8]) {
        let (id, mut frame) = (self.clients[client].0, Vec::new());
        put_frame(&mut frame, |out| {
            RequestHeader { xid: Xid(1), op }.encode(out);
            out.extend_from_slice(body);
        });
        self.turn(|shard| shard.receive(id, &frame));
    }

    /// Runs all deferred work. Returns the number of steps.
    pub(super) fn finish(&mut self) -> usize {
        std::iter::from_fn(|| self.shard.has_deferred().then(|| self.turn(Shard::run_deferred))).count()
    }

    /// The frames that the client has got since the last call.
    pub(super) fn frames(&self, client: usize) -> Vec<Vec<u8>> {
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
    for step in 0..10 {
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
        MultiOp::KeeperRead(KeeperRead::ListRecursive(SubtreeRequest { path: "/".into(), limit: 300 })),
        MultiOp::KeeperRead(KeeperRead::List(watching("/b"), Filter::All, Some(EVERYTHING))),
    ]);
    let requests = [
        (OpCode::GET_CHILDREN, body("/a", &[])),
        (OpCode::FILTERED_LIST, body("/a", &[0])),
        (OpCode::LIST_WITH_STAT_AND_DATA, body("/a", &[0, 0, 0])),
        (OpCode::FILTERED_LIST, body("/a", &[1])),
        (OpCode::LIST_WITH_STAT_AND_DATA, body("/a", &[2, 1, 1])),
        (OpCode::LIST_WITH_STAT_AND_DATA, body("/a", &[0, 0, 1])),
        (OpCode::LIST_RECURSIVE, body("/", &[0, 0, 0])),
        (OpCode::GET_EPHEMERALS, body("/", &[])),
        (OpCode::GET_EPHEMERALS, body("/b/19", &[])),
        (OpCode::MULTI_READ, lists),
    ];
    let mut rigs = [
        Options { read_bytes_at_once: usize::MAX, ..Options::default() },
        sliced(),
        Options { read_bytes_at_once: 0, ..sliced() },
    ]
    .map(|options| Rig::with_lists(1, options));
    rigs.iter_mut().for_each(|rig| rig.use_keeper_dialect(0));
    for (op, body) in requests {
        let [at_once, some, one] = rigs.each_mut().map(|rig| {
            rig.send(0, op, &body);
            (rig.finish(), rig.frames(0))
        });
        assert!(at_once.0 == 0 && some.0 > 5 && one.0 >= CHILDREN, "{op}");
        assert_eq!(header(&at_once.1[0]).err, ErrorCode::OK, "{op}");
        assert!(at_once.1 == some.1 && at_once.1 == one.1, "{op}");
    }
}

#[test]
fn a_multi_read_keeps_its_exact_limit_and_a_late_failure_sets_no_watch() {
    let lists = multi(&[MultiOp::GetChildren(watching("/a")), MultiOp::GetChildren(watching("/b"))]);
    let len = 2 * (9 + 4 + (0..CHILDREN).map(|child| 4 + child.to_string().len() as u32).sum::<u32>());
    for (keeper_bytes_max, err) in [(len, ErrorCode::OK), (len - 1, ErrorCode::BAD_ARGUMENTS)] {
        for options in [Options::default(), sliced()] {
            let multi_read = MultiReadLimits { keeper_bytes_max, ..MultiReadLimits::DEFAULT };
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
    let mut rig = Rig::with_lists(1, Options { buffered_bytes_max: 32 << 20, ..Options::default() });
    for (parent, children, err) in [("/a", 27, ErrorCode::OK), ("/b", 29, ErrorCode::SYSTEM_ERROR)] {
        let name = "n".repeat(1 << 20);
        (0..children).for_each(|child| rig.create(&format!("{parent}/{child}{name}"), CreateKind::Persistent));
        rig.send(0, OpCode::GET_CHILDREN, &body(parent, &[]));
        assert!(rig.finish() > 0);
        assert_eq!(header(&rig.frames(0)[0]).err, err);
        assert_eq!(rig.watches_children(0, parent), err == ErrorCode::OK);
    }
}

/// The twin answers at once, so its events are those of watches that were set before all changes.
#[test]
fn a_multi_read_gets_the_same_events_in_the_same_order_as_if_it_took_no_time() {
    let paths: Vec<_> = (0..30).map(|number| format!("/a/{}", CHILDREN - 20 + number)).collect();
    for seed in 0..40 {
        let mut random = Random::new(seed);
        let mut ops = vec![MultiOp::GetChildren(watching("/a"))];
        ops.extend((0..60).map(|_| match (watching(&paths[random.index(paths.len())]), random.index(3)) {
            (request, 0) => MultiOp::GetData(request),
            (request, 1) => MultiOp::GetChildren(request),
            (request, _) => MultiOp::KeeperRead(KeeperRead::Exists(request)),
        }));
        let watch_visits_max = [0, 125][random.index(2)];
        let mut rigs =
            [Options::default(), Options { watch_visits_max, ..sliced() }].map(|options| Rig::with_lists(1, options));
        for rig in &mut rigs {
            rig.use_keeper_dialect(0);
            rig.send(0, OpCode::EXISTS, &body(&paths[0], &[]));
            rig.send(0, OpCode::MULTI_READ, &multi(&ops));
        }
        rigs[1].run_until_effect(0);
        let steps = random.index(8);
        for _ in 0..100 {
            let (path, deletes) = (&paths[random.index(paths.len())], random.one_in(2));
            rigs.iter_mut().for_each(|rig| rig.change(path, deletes));
            (0..steps).for_each(|_| rigs[1].turn(Shard::run_deferred));
        }
        let [at_once, in_slices] = rigs.map(|mut rig| {
            rig.finish();
            (rig.frames(0), rig.shard.watches.len())
        });
        assert!(at_once.0.len() > 15 && at_once == in_slices, "seed {seed}");
    }
}

#[test]
fn a_long_request_is_scanned_in_slices_and_has_no_effect_if_its_end_is_malformed() {
    let request = multi(&vec![MultiOp::GetData(watching("/a")); 100]);
    let keeper = KeeperOffer::new(&crate::pipeline::Options::default(), 100);
    let mut rig = Rig::with_lists(1, Options { frame_bytes_max: 100, keeper, ..sliced() });
    rig.use_keeper_dialect(0);
    let long_path = multi(&[MultiOp::GetData(watching(&"/a".repeat(50)))]);
    for (malformed, steps_min) in [(&request[..request.len() - 1], 50), (&long_path, 0)] {
        rig.send(0, OpCode::MULTI_READ, malformed);
        assert!(rig.finish() >= steps_min && rig.shard.watches.is_empty());
        assert_eq!(header(&rig.frames(0)[0]).err, ErrorCode::MARSHALLING_ERROR);
    }
    rig.send(0, OpCode::GET_DATA, &body("/a/new", &[]));
    rig.send(0, OpCode::EXISTS, &body("/a/new", &[]));
    rig.send(0, OpCode::MULTI_READ, &request);
    rig.create("/a/new", CreateKind::Persistent);
    rig.finish();
    let [.., event, response] = &rig.frames(0)[..] else { panic!("the frames are missing") };
    assert_eq!(header(event).xid, Xid::NOTIFICATION, "the response shows this change");
    assert_eq!((header(response).err, header(response).zxid), (ErrorCode::OK, rig.shard.version.zxid()));
}

#[test]
fn lists_that_have_grown_while_they_waited_for_a_write_are_sliced_and_keep_their_order() {
    let [at_once, in_slices] = [Options::default(), sliced()].map(|options| {
        let mut rig = Rig::new(1, options);
        rig.create("/a", CreateKind::Persistent);
        rig.request(0, OpCode::SET_DATA, 0);
        for op in [OpCode::GET_CHILDREN, OpCode::EXISTS, OpCode::GET_CHILDREN2].repeat(3) {
            rig.send(0, op, &body("/a", &[]));
        }
        (0..CHILDREN).for_each(|child| rig.create(&format!("/a/{child}"), CreateKind::Persistent));
        rig.reply(0, ReplyKind::Answer(0..20));
        rig.create("/a/later", CreateKind::Persistent);
        rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
        (rig.finish(), rig.frames(0))
    });
    assert!(at_once.0 == 0 && in_slices.0 > 7 * 10);
    assert!(at_once.1.len() == 16 && at_once.1 == in_slices.1);
}

#[test]
fn writes_start_behind_any_read_and_that_read_sees_none_of_them() {
    let unwatched = |path: &'static str| PathWatchRequest { path: path.into(), watch: false };
    let operations = [MultiOp::GetChildren(unwatched("/a")), MultiOp::GetData(unwatched("/b"))];
    let reads = [
        (OpCode::GET_DATA, body("/b", &[])),
        (OpCode::GET_CHILDREN, body("/a", &[])),
        (OpCode::FILTERED_LIST, body("/a", &[1])),
        (OpCode::GET_EPHEMERALS, body("/", &[])),
        (OpCode::GET_ALL_CHILDREN_NUMBER, body("/a", &[])),
        (OpCode::MULTI_READ, multi(&[operations.clone(), operations.clone(), operations].concat())),
    ];
    for (options, (op, read)) in
        [Options::default(), sliced()].iter().flat_map(|options| reads.iter().map(move |read| (options, read)))
    {
        let mut rig = Rig::with_lists(1, options.clone());
        (0..1000).for_each(|child| rig.create(&format!("/a/more{child}"), CreateKind::Persistent));
        rig.commit(OpCode::SET_DATA, &Txn::SetData { path: "/b".into(), data: Some(&vec![7; 70_000]), version: 1 });
        rig.send(0, *op, read);
        rig.finish();
        let expected = rig.frames(0).remove(0);
        rig.request(0, OpCode::SET_DATA, 0);
        rig.send(0, *op, read);
        rig.request(0, OpCode::SET_DATA, 0);
        rig.finish();
        assert_eq!(rig.forwarded(), [0, 0], "{op}");
        rig.reply(0, ReplyKind::Answer(0..20));
        rig.create("/a/later", CreateKind::Ephemeral);
        rig.change("/b", false);
        rig.reply(0, ReplyKind::Answer(0..20));
        rig.finish();
        let frames = rig.frames(0);
        let at = frames.iter().position(|frame| frame.len() >= ReplyHeader::LEN && header(frame).xid == Xid(1));
        assert!(frames[at.expect("a response")][ReplyHeader::LEN..] == expected[ReplyHeader::LEN..], "{op}");
    }
}

#[test]
fn a_multi_read_with_watches_waits_for_the_writes_before_it() {
    let mut rig = Rig::with_lists(1, sliced());
    rig.request(0, OpCode::SET_DATA, 0);
    rig.send(0, OpCode::MULTI_READ, &multi(&[MultiOp::GetChildren(watching("/a"))]));
    rig.request(0, OpCode::SET_DATA, 0);
    rig.finish();
    assert_eq!(rig.forwarded(), [0]);
    rig.reply(0, ReplyKind::Answer(0..20));
    rig.finish();
    assert_eq!(rig.forwarded(), [0]);
}

#[test]
fn a_shorter_read_overtakes_a_longer_one_unless_it_needs_much_memory() {
    let lists = multi(&vec![MultiOp::GetChildren(watching("/a")); 3]);
    for (buffered_bytes_max, first) in [(1 << 20, 1), (8 * 1000, 0)] {
        let mut rig = Rig::with_lists(2, Options { buffered_bytes_max, ..sliced() });
        rig.send(0, OpCode::MULTI_READ, &lists);
        rig.send(1, OpCode::GET_CHILDREN, &body("/a", &[]));
        let step = || {
            rig.turn(Shard::run_deferred);
            Some(rig.answered())
        };
        assert_eq!(std::iter::from_fn(step).find(|answered| !answered.is_empty()), Some(vec![first]));
    }
}

#[test]
fn few_long_reads_run_at_a_time_and_a_closed_connection_frees_its_own() {
    let mut rig = Rig::with_lists(6, sliced());
    let received = rig.shard.stats.packets_received;
    (0..4).for_each(|client| rig.send(client, OpCode::GET_CHILDREN, &body("/a", &[])));
    let running = rig.shard.memory.buffered.get();
    (4..6).for_each(|client| rig.send(client, OpCode::GET_CHILDREN, &body("/a", &[])));
    let all = rig.shard.memory.buffered.get();
    assert!(running > 4 * 150 && all < running + 50, "the others hold only their requests");
    assert!(!rig.watches_children(4, "/a"));
    rig.turn(Shard::run_deferred);
    assert!(rig.shard.memory.buffered.get() > all);
    let ids: Vec<_> = rig.clients.iter().map(|(id, _)| *id).collect();
    rig.turn(|shard| shard.abort(ids[0], CloseReason::ClientGone));
    assert!(rig.shard.long_reads.has(ids[4]));
    while !rig.shard.long_reads.has(ids[5]) {
        rig.turn(Shard::run_deferred);
    }
    assert_eq!(rig.shard.stats.packets_received, received + 6);
    let version = rig.tree.create_version();
    rig.turn(|shard| shard.handle(ToShard::ServingState(ServingState::Looking, version)));
    assert!(rig.shard.long_reads.is_empty() && rig.shard.memory.buffered.get() == 0);
    rig.finish();
    assert_eq!(rig.answered().len(), 1);
}

#[test]
fn lists_behind_writes_starve_no_other_list() {
    const DEPTH: usize = 24;
    const OTHERS: usize = 16;
    let mut rig = Rig::with_lists(1 + OTHERS, sliced());
    let consume = |rig: &mut Rig| {
        rig.request(0, OpCode::SET_DATA, 0);
        rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
        rig.reply(0, ReplyKind::Answer(0..20));
    };
    (0..DEPTH).for_each(|_| consume(&mut rig));
    (1..=OTHERS).for_each(|client| rig.send(client, OpCode::GET_CHILDREN, &body("/b", &[])));
    let (mut lists, mut served) = (0, 0);
    while served < OTHERS {
        assert!(lists <= DEPTH + OTHERS && rig.shard.has_deferred(), "{served} were served beside {lists} lists");
        rig.turn(Shard::run_deferred);
        for _ in rig.frames(0).iter().filter(|frame| frame.len() > CHILDREN) {
            lists += 1;
            consume(&mut rig);
        }
        served += (1..=OTHERS).map(|client| rig.frames(client).len()).sum::<usize>();
    }
    assert!(lists >= DEPTH, "the earlier lists go first");
}

#[test]
fn the_end_of_the_session_ends_its_long_read() {
    let mut rig = Rig::with_lists(1, sliced());
    rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
    rig.reply(0, ReplyKind::Close(CloseReason::SessionEnded));
    assert!(rig.shard.long_reads.is_empty() && rig.shard.connections.get(0).is_none());
}

#[test]
fn a_partial_list_goes_first_when_memory_is_short() {
    let mut rig = Rig::with_lists(2, Options { buffered_bytes_max: 100, ..sliced() });
    rig.send(0, OpCode::GET_CHILDREN, &body("/a", &[]));
    rig.clients[1].1.is_full.set(true);
    rig.send(1, OpCode::PING, &[]);
    assert!(rig.shard.long_reads.is_empty());
    assert_eq!(Vec::from_iter(rig.shard.connections.values().map(|connection| connection.id.slot)), [1]);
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
    assert!(rig.answered().is_empty() && rig.shard.long_reads.is_empty());
    rig.grant_lease();
    rig.finish();
    assert_eq!(rig.answered(), [0]);
}
