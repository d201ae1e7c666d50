//! Tests the shard's schedule, limits and lease with a scripted replica. The simulator tests the order of its output.

mod catch_ups;
mod clients;
mod long_reads;
mod memory;
mod wake_ups;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use super::*;
use crate::ids::{SessionId, Zxid};
use crate::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use crate::replica::message::ShardItem;
use crate::time::WallTime;
use crate::tree::{self, Tree};
use crate::wire::connect::ConnectRequest;
use crate::wire::header::{RequestHeader, Xid};
use crate::wire::jute::{Put, put_frame};
use crate::wire::op::OpCode;
use crate::wire::txn::{Txn, TxnHeader};

/// Each write to a socket takes `per_write`. Nothing else takes time.
#[derive(Default)]
struct Time {
    now: Cell<Instant>,
    per_write: Cell<Duration>,
}

impl Clock for Time {
    fn now(&self) -> Instant {
        self.now.get()
    }
}

#[derive(Default)]
struct Pipe {
    time: Rc<Time>,
    sent: RefCell<Vec<u8>>,
    is_full: Cell<bool>,
    /// The bytes in the kernel's buffer.
    unsent: Cell<usize>,
}

impl Socket for Pipe {
    fn send(&self, bytes: &[u8]) -> Sent {
        if self.is_full.get() {
            return Sent::Full;
        }
        self.time.now.update(|now| now + self.time.per_write.get());
        self.sent.borrow_mut().extend_from_slice(bytes);
        Sent::Bytes(bytes.len())
    }

    fn unread(&self) -> usize {
        0
    }

    fn unsent(&self) -> usize {
        self.unsent.get()
    }

    fn wake(&self) {}

    fn abort(&self) {}
}

/// One of a follower's two shards. Clients are numbered like their slots.
struct Rig {
    shard: Shard,
    tree: Tree,
    time: Rc<Time>,
    clients: Vec<(ConnectionId, Rc<Pipe>)>,
}

const LEASE: Duration = Duration::from_secs(1);

impl Rig {
    fn new(clients: usize, options: Options) -> Self {
        Self::with_hosts(&vec![1; clients], options)
    }

    /// `hosts` has the last byte of each client's address.
    fn with_hosts(hosts: &[u8], options: Options) -> Self {
        Self::of_server(Arc::new(Shared::new(2, Zxid::ZERO)), 0, hosts, options)
    }

    /// All shards of a server, each with the same `hosts`.
    fn shards(count: u8, hosts: &[u8], options: &Options) -> Vec<Self> {
        let shared = Arc::new(Shared::new(count.into(), Zxid::ZERO));
        (0..count).map(|number| Self::of_server(shared.clone(), number, hosts, options.clone())).collect()
    }

    fn of_server(shared: Arc<Shared>, number: u8, hosts: &[u8], options: Options) -> Self {
        let (mut tree, time) = (Tree::new(tree::Options::default()), Rc::<Time>::default());
        let start = (ServingState::Following, tree.create_version());
        let mut rig =
            Self { shard: Shard::new(number, options, shared, time.clone(), start), tree, time, clients: Vec::new() };
        rig.grant_lease();
        let (session, password, timeout_ms, mut frame) = (SessionId::NONE, [0; 16], 10_000, Vec::new());
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms,
            session,
            password: &password,
            read_only: None,
        };
        put_frame(&mut frame, |out| request.encode(out));
        for (client, &host) in hosts.iter().enumerate() {
            let pipe = Rc::new(Pipe { time: rig.time.clone(), ..Pipe::default() });
            let id = rig.shard.accept(pipe.clone(), ([127, 0, 0, host], 1).into(), Vec::new(), WallTime(0));
            rig.clients.push((id, pipe));
            rig.turn(|shard| shard.receive(id, &frame));
            rig.reply(client, ReplyKind::Opened { session: SessionId(1 + client as i64), timeout_ms, password });
        }
        assert_eq!(rig.answered().len(), hosts.len());
        rig
    }

    fn turn(&mut self, event: impl FnOnce(&mut Shard)) {
        event(&mut self.shard);
        self.shard.end_turn();
        while self.shard.wants_inbox() {
            self.shard.inbox_drained();
        }
        self.shard.check_invariants();
    }

    fn grant_lease(&mut self) {
        if self.shard.shared.lease.grant(self.time.now() + LEASE) {
            self.turn(|_| {});
        }
    }

    /// Sends a request for the root, followed by `padding` bytes.
    fn request(&mut self, client: usize, op: OpCode, padding: usize) {
        let (id, mut frame) = (self.clients[client].0, Vec::new());
        put_frame(&mut frame, |out| {
            RequestHeader { xid: Xid(1), op }.encode(out);
            out.put_ustring("/");
            out.resize(out.len() + padding, 0);
        });
        self.turn(|shard| shard.receive(id, &frame));
    }

    fn reply(&mut self, client: usize, kind: ReplyKind) {
        let replies = vec![
            vec![Reply { connection: self.clients[client].0, changes_before: 0, kind }];
            self.shard.shared.shards()
        ];
        let sub_batch = SubBatch {
            version: self.tree.create_version(),
            changes: Vec::new(),
            replaced_acls: Vec::new(),
            replies,
            frames: vec![0; 4000],
        };
        let published = Published { sub_batches: vec![sub_batch], decided: Instant(0) };
        self.turn(|shard| shard.handle(ToShard::Published(Arc::new(published))));
    }

    /// The clients that have got output since the last call.
    fn answered(&self) -> Vec<u32> {
        self.clients.iter().filter(|(_, pipe)| !pipe.sent.take().is_empty()).map(|(id, _)| id.slot).collect()
    }

    /// The clients whose writes have gone to the replica since the last call.
    fn forwarded(&mut self) -> Vec<u32> {
        let slot = |item| if let ShardItem::Write(write) = item { Some(write.connection.slot) } else { None };
        self.shard.take_outgoing().items.into_iter().filter_map(slot).collect()
    }
}

#[test]
fn long_work_shares_one_budget_in_arrival_order_and_short_reads_overtake_it() {
    let mut rig = Rig::new(7, Options::default());
    rig.time.per_write.set(Options::default().time_slice);
    (0..5).for_each(|client| rig.request(client, OpCode::GET_EPHEMERALS, 0));
    let time = rig.time.clone();
    rig.turn(|shard| shard.defer(time, |_, _| false, |_, time| time.now.update(|now| now + time.per_write.get())));
    rig.request(5, OpCode::GET_EPHEMERALS, 0);
    rig.request(6, OpCode::FILTERED_LIST, 2);
    assert_eq!(rig.answered(), [0, 1, 6]);
    // The host's job overtakes all but one of the reads.
    for expected in [&[2][..], &[3, 4], &[5]] {
        assert!(rig.shard.has_deferred());
        rig.turn(Shard::run_deferred);
        assert_eq!(rig.answered(), expected);
    }
    assert!(!rig.shard.has_deferred(), "an idle shard needs no wake-up");
}

#[test]
fn large_multis_start_one_at_a_time_in_order() {
    let mut rig = Rig::with_hosts(&[1, 2, 3, 4], Options::default());
    [0, 1, 2, 0].into_iter().for_each(|client| rig.request(client, OpCode::MULTI, 300_000));
    rig.request(3, OpCode::MULTI, 100);
    assert_eq!(rig.forwarded(), [0, 3], "a small multi starts at once");
    rig.reply(0, ReplyKind::Answer(0..20));
    assert_eq!(rig.forwarded(), [1]);
    let id = rig.clients[1].0;
    rig.turn(|shard| shard.end_of_input(id));
    assert!(rig.forwarded().is_empty(), "the replica still has the multi of the closed connection");
    for (client, next) in [(1, 2), (2, 0)] {
        rig.reply(client, ReplyKind::Answer(0..20));
        assert_eq!(rig.forwarded(), [next]);
    }
}

#[test]
fn output_that_has_waited_for_its_socket_also_waits_for_the_lease() {
    let mut rig = Rig::new(2, Options::default());
    let (id, pipe) = rig.clients[0].clone();
    pipe.is_full.set(true);
    rig.request(0, OpCode::PING, 0);
    rig.time.now.update(|now| now + 2 * LEASE);
    pipe.is_full.set(false);
    rig.turn(|shard| shard.writable(id));
    rig.request(1, OpCode::PING, 0);
    assert!(rig.answered().is_empty());
    rig.grant_lease();
    assert_eq!(rig.answered(), [0, 1]);
}

#[test]
fn withheld_responses_are_bounded_across_connections() {
    let mut rig = Rig::new(3, Options { buffered_bytes_max: 4000, ..Options::default() });
    (0..3).for_each(|client| rig.request(client, OpCode::SET_DATA, 0));
    rig.time.now.update(|now| now + 2 * LEASE);
    [1000, 3000, 2000].into_iter().enumerate().for_each(|(client, len)| rig.reply(client, ReplyKind::Answer(0..len)));
    assert_eq!(rig.shard.memory.buffered.get(), 3000);
    rig.grant_lease();
    assert_eq!(rig.answered(), [0, 2], "the largest backlog is dropped");
}

#[test]
fn a_read_waits_for_the_version_that_another_shard_had_at_its_arrival() {
    let mut rig = Rig::new(2, Options::default());
    rig.shard.shared.announce(Zxid(1));
    rig.request(0, OpCode::EXISTS, 1);
    assert!(rig.answered().is_empty() && rig.shard.is_behind());
    rig.shard.shared.announce(Zxid(2));
    let header =
        TxnHeader { session: SessionId(9), cxid: 0, zxid: Zxid(1), time: WallTime(0), op: OpCode::CREATE_SESSION };
    rig.tree.apply(&header, &Txn::CreateSession { timeout_ms: 1000 }, &mut Vec::new());
    rig.reply(1, ReplyKind::Close(CloseReason::SessionEnded));
    assert_eq!(rig.answered(), [0]);
}

#[test]
fn a_new_role_closes_sessions_but_no_command_at_any_stage() {
    for keeps_version in [false, true] {
        let mut rig = Rig::new(1, Options { leader_serves: false, ..Options::default() });
        let commands @ [_, running, listing] = [(); 3].map(|()| {
            let pipe = Rc::new(Pipe { is_full: true.into(), ..Pipe::default() });
            rig.shard.accept(pipe, ([127, 0, 0, 1], 1).into(), Vec::new(), WallTime(0))
        });
        rig.turn(|shard| {
            shard.begin_command(running);
            shard.begin_command(listing);
            shard.end_command(listing, &"text".into(), true);
        });
        let change = if keeps_version {
            ToShard::RoleChanged(ServingState::Leading)
        } else {
            ToShard::ServingState(ServingState::Looking, rig.tree.create_version())
        };
        rig.turn(|shard| shard.handle(change));
        assert!(rig.shard.connections.values().map(|connection| connection.id).eq(commands));
    }
}
