//! A simulated ensemble whose servers run leaders and learners. A seeded scheduler decides the order of events. Only
//! unit tests use this module.
//!
//! A simulated server consists of a log, epoch files and a disk that executes queued operations in order. It has no
//! tree: the applied part of the log represents the tree. After a crash, only the completed operations and a random
//! part of the queue remain.
//!
//! Each link is FIFO, but there is no order between links. When a link is cut, its messages are lost, and its two ends
//! notice the cut at different times.
//!
//! There is no real election: the scheduler picks the leader. It sometimes picks the wrong server, because safety must
//! not depend on elections. Time advances in random steps.
//!
//! `canonical` lists all committed transactions in order. It only grows, and the `checkers` compare all logs with it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::records::{Txn, packets_of, record, through_wire, txn};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::lineage::Lineage;
use crate::quorum::Membership;
use crate::random::Random;
use crate::time::Instant;
use crate::wire::op::OpCode;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::{
    History, HistoryOptions, Leader, LeaderAction, LeaderPhase, Learner, LearnerAction, LearnerPhase, LinkId, Options,
    Proposals, Settings, follows,
};

/// Deliberately injected bugs, to verify that the checkers find them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::zab) enum Fault {
    None,
    /// The disk reports records as durable before it has written them.
    AckBeforeSync,
    /// A learner's currentEpoch is saved before the history of that epoch.
    EpochBeforeHistory,
    /// Epochs are reported as saved but never reach the disk.
    EpochNotSaved,
    /// A truncation is reported as complete but is not performed.
    SkippedTruncation,
    /// A leader treats its own ACK as a quorum.
    CommitWithoutQuorum,
}

enum DiskOp {
    Append(Txn),
    Epochs(Option<Epoch>, Option<Epoch>, Lineage),
    Truncate(Zxid),
    Install(Zxid, Vec<Txn>),
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) log: Vec<Txn>,
    pub(super) accepted: Epoch,
    current: Epoch,
    lineage: Lineage,
    /// Not on the disk: the last epoch that the server has acknowledged to a leader.
    pub(super) promised: Epoch,
}

impl Disk {
    fn last(&self) -> Zxid {
        self.log.last().map_or(Zxid::ZERO, |txn| txn.0)
    }

    fn carry_out(&mut self, op: &DiskOp, fault: Fault) {
        match op {
            DiskOp::Append(txn) => {
                assert!(follows(self.last(), txn.0), "the log on disk has a gap: {} {}", self.last(), txn.0);
                self.log.push(*txn);
            }
            DiskOp::Epochs(accepted, current, lineage) => {
                self.lineage = lineage.clone();
                self.accepted = accepted.unwrap_or(self.accepted);
                self.current = current.unwrap_or(self.current);
            }
            DiskOp::Truncate(_) if fault == Fault::SkippedTruncation => {}
            DiskOp::Truncate(to) => self.log.retain(|txn| txn.0 <= *to),
            DiskOp::Install(_, log) => self.log.clone_from(log),
        }
    }
}

enum Role {
    Down,
    /// The server waits for pending disk operations, then starts an election.
    Draining,
    Looking,
    Leading(Box<Leader>, History),
    Learning(Box<Learner>, LinkId, Vec<Txn>),
}

pub(super) struct Node {
    pub(super) disk: Disk,
    queue: VecDeque<DiskOp>,
    role: Role,
    /// All records that this node has appended to its log. Some of them may not have reached `disk` yet.
    pub(super) log: Vec<Txn>,
    /// The number of log records applied to the tree.
    pub(super) applied: usize,
    observer: bool,
    want_snapshot: bool,
    /// For each unanswered `sync` request: how many transactions had been committed when it was made.
    pub(super) syncs: VecDeque<usize>,
}

enum Message {
    Open,
    Packet(QuorumPacket),
    /// Tells the leader that its queued packets have been sent. Unlike a packet, this message does not come from the
    /// learner.
    Sent,
    /// One part of a snapshot. The flag marks the last part.
    Snapshot(Vec<Txn>, bool),
    Closed,
}

struct Wire {
    /// Whether the link is cut, so that all further messages are lost.
    cut: bool,
    leader: ServerId,
    learner: ServerId,
    to_leader: VecDeque<Message>,
    to_learner: VecDeque<Message>,
}

/// Counts the events of a run, so that a test can check its coverage.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::zab) struct Marks {
    pub(in crate::zab) committed: usize,
    pub(in crate::zab) established: usize,
    pub(in crate::zab) diffs: usize,
    pub(in crate::zab) truncations: usize,
    pub(in crate::zab) snapshots: usize,
    /// The number of times that a leader sent records from its log on disk.
    pub(in crate::zab) logs: usize,
    pub(in crate::zab) broken_snapshots: usize,
    pub(in crate::zab) crashes: usize,
    pub(in crate::zab) syncs: usize,
}

pub(in crate::zab) struct Cluster {
    pub(super) random: Random,
    fault: Fault,
    now: Instant,
    pub(super) nodes: BTreeMap<ServerId, Node>,
    wires: BTreeMap<LinkId, Wire>,
    pub(super) membership: Arc<Membership>,
    next_link: u32,
    next_number: i64,
    pub(super) canonical: Vec<Txn>,
    /// One entry for each commit that the test has checked. It holds the leader's epoch and the number of records that
    /// this leader had committed by then. These records are a prefix of `canonical`.
    pub(super) growth: Vec<(Epoch, usize)>,
    pub(in crate::zab) marks: Marks,
}

const TICK_MS: u32 = 200;

impl Cluster {
    pub(in crate::zab) fn new(seed: u64, fault: Fault) -> Self {
        let mut random = Random::split_mix(seed);
        let voters = [3, 3, 5][random.index(3)];
        let observers = i64::from(random.chance(30));
        let line = |id: i64| {
            let role = if id > voters { "observer" } else { "participant" };
            format!("server.{id}=127.0.0.1:{}:{}:{role}\n", 20_000 + id, 21_000 + id)
        };
        let text: String = (1..=voters + observers).map(line).collect();
        let membership = Arc::new(Membership::parse_text(&text).expect("a good configuration"));
        let node = |id: i64| {
            let node = Node {
                disk: Disk::default(),
                queue: VecDeque::new(),
                role: Role::Looking,
                log: Vec::new(),
                applied: 0,
                observer: id > voters,
                want_snapshot: false,
                syncs: VecDeque::new(),
            };
            (ServerId(id), node)
        };
        Self {
            random,
            fault,
            now: Instant(1_000_000),
            nodes: (1..=voters + observers).map(node).collect(),
            wires: BTreeMap::new(),
            membership,
            next_link: 0,
            next_number: 0,
            canonical: Vec::new(),
            growth: Vec::new(),
            marks: Marks::default(),
        }
    }

    fn options(&self, id: ServerId) -> Options {
        let membership = if self.fault == Fault::CommitWithoutQuorum {
            let text = format!("server.{}=127.0.0.1:20000:20001:participant", id.0);
            Arc::new(Membership::parse_text(&text).expect("a good configuration"))
        } else {
            Arc::clone(&self.membership)
        };
        let settings = Settings { tick_ms: TICK_MS, init_limit: 6, sync_limit: 3, ..Settings::default() };
        let (lineage, want_snapshot) = (self.nodes[&id].disk.lineage.clone(), self.nodes[&id].want_snapshot);
        let epoch_id = (self.now.0 << 8 | id.0.cast_unsigned()) << 2;
        Options { reconfig_enabled: true, want_snapshot, lineage, epoch_id, ..Options::new(id, settings, membership) }
    }

    pub(super) fn node(&mut self, id: ServerId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a member")
    }

    fn pick(&mut self, wanted: impl Fn(&Node) -> bool) -> Option<ServerId> {
        let ids: Vec<_> = self.nodes.iter().filter(|(_, node)| wanted(node)).map(|(id, _)| *id).collect();
        (!ids.is_empty()).then(|| ids[self.random.index(ids.len())])
    }

    /// Runs `steps` random steps, each either a fault or normal work.
    pub(in crate::zab) fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.random.index(1000) {
                0..500 => self.deliver_somewhere(),
                500..750 => self.some_disk_works(),
                750..850 => self.some_client_writes(),
                850..870 => self.some_client_syncs(),
                870..915 => self.time_passes(),
                915..965 => self.elect(),
                965..980 => self.join(),
                980..990 => self.cut(),
                990..994 => self.crash(),
                _ => self.restart(),
            }
        }
    }

    /// Runs without faults until all servers follow one leader and have the same log.
    pub(in crate::zab) fn heal(&mut self) {
        for id in self.ids() {
            if matches!(self.nodes[&id].role, Role::Down) {
                self.restart_node(id);
            }
        }
        let mut idle = 0;
        for iteration in 0..20_000 {
            assert!(iteration < 19_999, "no progress after healing: {}", self.describe());
            let (queued, waiting) = (self.disk_pending(), self.messages_pending());
            if queued {
                self.some_disk_works();
            }
            if waiting {
                self.deliver_somewhere();
            }
            if queued || waiting {
                continue;
            }
            if self.is_converged() {
                if idle >= 3 {
                    return;
                }
                // The servers agree. Send more writes and syncs, which the cluster must still be able to serve.
                self.some_client_writes();
                self.some_client_syncs();
                idle += 1;
                continue;
            }
            self.elect_well();
            self.time_passes();
        }
    }

    fn ids(&self) -> Vec<ServerId> {
        self.nodes.keys().copied().collect()
    }

    fn disk_pending(&self) -> bool {
        self.nodes.values().any(|node| !node.queue.is_empty())
    }

    fn messages_pending(&self) -> bool {
        self.wires.values().any(|wire| !wire.to_leader.is_empty() || !wire.to_learner.is_empty())
    }

    fn is_converged(&self) -> bool {
        let settled = self.nodes.values().all(|node| match &node.role {
            Role::Leading(leader, _) => leader.phase() == LeaderPhase::Established && leader.outstanding() == 0,
            Role::Learning(learner, ..) => learner.phase() == LearnerPhase::Following,
            _ => false,
        });
        settled
            && self.nodes.values().all(|node| {
                node.applied == self.canonical.len() && node.log == self.canonical && node.disk.log == self.canonical
            })
    }

    fn describe(&self) -> String {
        let node = |(id, node): (&ServerId, &Node)| {
            let role = match &node.role {
                Role::Down => "down".to_owned(),
                Role::Draining => "draining".to_owned(),
                Role::Looking => "looking".to_owned(),
                Role::Leading(leader, _) => format!("leading {:?} {:?}", leader.epoch(), leader.phase()),
                Role::Learning(learner, ..) => format!("learning from {:?} {:?}", learner.leader(), learner.phase()),
            };
            format!("{}: {role}, log {:?}, {:?}/{:?}", id.0, node.log.last(), node.disk.accepted, node.disk.current)
        };
        self.nodes.iter().map(node).collect::<Vec<_>>().join("; ")
    }

    // The following methods are the events that the scheduler chooses from.

    fn deliver_somewhere(&mut self) {
        let full: Vec<_> = self
            .wires
            .iter()
            .flat_map(|(id, wire)| [(*id, true, wire.to_leader.is_empty()), (*id, false, wire.to_learner.is_empty())])
            .filter(|(.., empty)| !empty)
            .collect();
        if full.is_empty() {
            return;
        }
        let (id, to_leader, _) = full[self.random.index(full.len())];
        // Deliver several packets at once, as a real network often does.
        for _ in 0..=self.random.index(4) {
            let Some(wire) = self.wires.get_mut(&id) else { return };
            let queue = if to_leader { &mut wire.to_leader } else { &mut wire.to_learner };
            let Some(message) = queue.pop_front() else { return };
            let receiver = if to_leader { wire.leader } else { wire.learner };
            self.deliver(id, receiver, to_leader, message);
        }
    }

    fn deliver(&mut self, id: LinkId, receiver: ServerId, to_leader: bool, message: Message) {
        let now = self.now;
        let is_end = matches!(message, Message::Closed);
        if is_end && let Some(wire) = self.wires.get_mut(&id) {
            // This side learns that the link is closed, so it closes its own end. Drop its outgoing messages that are
            // still in flight. Keep only a `Closed` message, so that the other side still learns of the close.
            let back = if to_leader { &mut wire.to_learner } else { &mut wire.to_leader };
            back.retain(|message| matches!(message, Message::Closed));
        }
        if to_leader {
            let node = self.node(receiver);
            let Role::Leading(leader, history) = &mut node.role else {
                return if is_end { self.sweep() } else { self.hang_up(id, true) };
            };
            match message {
                Message::Open => leader.link_opened(now, id),
                Message::Packet(packet) => leader.packet(now, id, through_wire(&packet), history),
                Message::Sent => leader.on_sent(now, id, history),
                Message::Closed => leader.link_closed(id),
                Message::Snapshot(..) => unreachable!("a learner sends no snapshot"),
            }
        } else {
            let mut broken = false;
            let node = self.node(receiver);
            match &mut node.role {
                Role::Learning(learner, own, snapshot) if *own == id => match message {
                    Message::Packet(packet) => learner.packet(now, through_wire(&packet)),
                    Message::Snapshot(part, is_last) => {
                        snapshot.extend(part);
                        learner.on_snapshot_bytes(now);
                        if is_last {
                            learner.snapshot_received(now);
                        }
                    }
                    Message::Closed => {
                        broken = learner.phase() == LearnerPhase::ReceivingSnapshot;
                        learner.closed();
                    }
                    Message::Open | Message::Sent => unreachable!("only a leader accepts connections"),
                },
                _ => return if is_end { self.sweep() } else { self.hang_up(id, false) },
            }
            self.marks.broken_snapshots += usize::from(broken);
        }
        self.carry_out(receiver);
    }

    /// Closes one end of a link. The other end notices this after it has received the messages that are already in
    /// flight.
    fn hang_up(&mut self, id: LinkId, at_leader: bool) {
        let Some(wire) = self.wires.get_mut(&id) else { return };
        let (own, other) = if at_leader {
            (&mut wire.to_leader, &mut wire.to_learner)
        } else {
            (&mut wire.to_learner, &mut wire.to_leader)
        };
        own.clear();
        if !wire.cut && !matches!(other.back(), Some(Message::Closed)) {
            other.push_back(Message::Closed);
        }
    }

    fn cut(&mut self) {
        let ids: Vec<_> = self.wires.keys().copied().collect();
        if ids.is_empty() {
            return;
        }
        let id = ids[self.random.index(ids.len())];
        if self.random.chance(20) {
            // Cut a leader off from all its learners without notifying it.
            let leader = self.wires[&id].leader;
            let all: Vec<_> = self.wires.iter().filter(|(_, wire)| wire.leader == leader).map(|(id, _)| *id).collect();
            all.into_iter().for_each(|id| self.cut_wire(id, 0));
        } else {
            let ends = self.random.index(4);
            self.cut_wire(id, ends);
        }
    }

    /// Cuts a link. `ends` selects the side that notices at once: 0 the learner, 1 the leader, otherwise both. A side
    /// that does not notice must time out.
    fn cut_wire(&mut self, id: LinkId, ends: usize) {
        let (keep_up, keep_down) = (self.random.index(4), self.random.index(4));
        let wire = self.wires.get_mut(&id).expect("it was listed");
        wire.cut = true;
        wire.to_leader.truncate(keep_up);
        wire.to_learner.truncate(keep_down);
        if ends != 0 {
            wire.to_leader.push_back(Message::Closed);
        }
        if ends != 1 {
            wire.to_learner.push_back(Message::Closed);
        }
    }

    fn some_disk_works(&mut self) {
        let Some(id) = self.pick(|node| !node.queue.is_empty()) else { return };
        let batch = 1 + self.random.index(6);
        self.disk_works(id, batch);
    }

    fn disk_works(&mut self, id: ServerId, batch: usize) {
        let (now, fault) = (self.now, self.fault);
        let node = self.node(id);
        let mut durable = None;
        let mut rewrote = false;
        for _ in 0..batch {
            let Some(op) = node.queue.pop_front() else { break };
            node.disk.carry_out(&op, fault);
            match op {
                DiskOp::Append(txn) => {
                    durable = Some(txn.0);
                    continue;
                }
                DiskOp::Epochs(..) => {
                    let (accepted, current) = (node.disk.accepted, node.disk.current);
                    match &mut node.role {
                        Role::Leading(leader, _) => leader.epochs_saved(now, accepted, current),
                        Role::Learning(learner, ..) => learner.epochs_saved(now, accepted, current),
                        _ => {}
                    }
                }
                DiskOp::Truncate(to) => {
                    rewrote = true;
                    let last = if fault == Fault::SkippedTruncation { to } else { node.disk.last() };
                    if let Role::Learning(learner, ..) = &mut node.role {
                        learner.truncated(now, last);
                    }
                }
                DiskOp::Install(zxid, _) => {
                    rewrote = true;
                    if let Role::Learning(learner, ..) = &mut node.role {
                        learner.snapshot_installed(now, zxid);
                    }
                }
            }
            break;
        }
        match (&mut node.role, durable) {
            (Role::Leading(leader, _), Some(through)) => leader.durable(through),
            (Role::Learning(learner, ..), Some(through)) => learner.durable(through),
            (Role::Draining, _) if node.queue.is_empty() => node.role = Role::Looking,
            _ => {}
        }
        if rewrote {
            self.check_durability();
        }
        self.carry_out(id);
    }

    fn some_client_writes(&mut self) {
        let is_ready =
            |node: &Node| matches!(&node.role, Role::Leading(leader, _) if leader.phase() == LeaderPhase::Established);
        let can_ask = |node: &Node| matches!(&node.role, Role::Learning(learner, ..) if learner.phase() == LearnerPhase::Following);
        if self.random.chance(30)
            && let Some(id) = self.pick(can_ask)
        {
            let node = self.node(id);
            let Role::Learning(learner, ..) = &mut node.role else { return };
            learner.request(SessionId(7), 1, OpCode::CREATE, b"/a", [].into());
            return self.carry_out(id);
        }
        // Send most writes to the newest leader, so that in some runs an old leader gets no writes at all. An old
        // leader can still be active, because it may not know yet that it was replaced.
        let newest = self.ids().into_iter().filter(|id| is_ready(&self.nodes[id])).max_by_key(|id| self.summary(*id));
        let chosen = if self.random.chance(80) { newest } else { self.pick(is_ready) };
        if let Some(id) = chosen {
            for _ in 0..=self.random.index(3) {
                self.propose(id);
            }
            self.carry_out(id);
        }
    }

    fn propose(&mut self, id: ServerId) {
        self.next_number += 1;
        let (now, number) = (self.now, self.next_number);
        let node = self.node(id);
        let Role::Leading(leader, _) = &mut node.role else { return };
        if leader.phase() != LeaderPhase::Established || !leader.has_space(0) {
            return;
        }
        let txn = (leader.last_proposed().next(), number);
        leader.propose(now, Proposals::one(txn.0, &record(txn)), true);
        node.log.push(txn);
        self.queue_for_disk(id, DiskOp::Append(txn));
    }

    fn some_client_syncs(&mut self) {
        let Some(id) = self.pick(|node| match &node.role {
            Role::Leading(leader, _) => leader.phase() == LeaderPhase::Established,
            Role::Learning(learner, ..) => learner.phase() == LearnerPhase::Following,
            _ => false,
        }) else {
            return;
        };
        let committed = self.canonical.len();
        let node = self.node(id);
        node.syncs.push_back(committed);
        match &mut node.role {
            Role::Leading(leader, _) => leader.sync_request(None, leader.last_proposed()),
            Role::Learning(learner, ..) => {
                learner.request(SessionId(7), 2, OpCode::SYNC, b"/", [].into());
            }
            _ => unreachable!("it was picked for its role"),
        }
        self.carry_out(id);
    }

    fn time_passes(&mut self) {
        self.now = self.now + Duration::from_millis(self.random.below(150));
        for id in self.ids() {
            if self.random.chance(80) {
                self.tick(id);
            }
        }
    }

    fn tick(&mut self, id: ServerId) {
        let now = self.now;
        match &mut self.node(id).role {
            Role::Leading(leader, history) => {
                leader.tick(now);
                leader.resume_catch_ups(history);
            }
            Role::Learning(learner, ..) => learner.tick(now),
            _ => return,
        }
        self.carry_out(id);
    }

    fn summary(&self, id: ServerId) -> (Epoch, Zxid, ServerId) {
        let disk = &self.nodes[&id].disk;
        (disk.current.max(disk.last().epoch()), disk.last(), id)
    }

    /// Makes a random subset of the looking servers agree on a leader. The leader is usually the best voter in that
    /// subset, and sometimes a random one.
    fn elect(&mut self) {
        let looking: Vec<_> =
            self.ids().into_iter().filter(|id| matches!(self.nodes[id].role, Role::Looking)).collect();
        let some: Vec<_> = looking.into_iter().filter(|_| self.random.chance(80)).collect();
        let voters: Vec<_> = some.iter().copied().filter(|id| !self.nodes[id].observer).collect();
        let best = voters.iter().copied().max_by_key(|id| self.summary(*id));
        let Some(best) = best else { return };
        let leader = if self.random.chance(85) { best } else { voters[self.random.index(voters.len())] };
        if voters.len() < 2 && self.random.chance(90) {
            return;
        }
        self.lead(leader);
        for id in some.into_iter().filter(|id| *id != leader) {
            self.follow(id, leader);
        }
    }

    fn elect_well(&mut self) {
        let looking: Vec<_> =
            self.ids().into_iter().filter(|id| matches!(self.nodes[id].role, Role::Looking)).collect();
        let leading: Vec<_> =
            self.ids().into_iter().filter(|id| matches!(self.nodes[id].role, Role::Leading(..))).collect();
        match leading[..] {
            [] if looking.len() == self.nodes.len() => {
                let voters = looking.iter().copied().filter(|id| !self.nodes[id].observer);
                let best = voters.max_by_key(|id| self.summary(*id)).expect("at least one server votes");
                self.lead(best);
            }
            [leader] => {
                let Role::Leading(machine, _) = &self.nodes[&leader].role else { unreachable!() };
                let epoch = machine.epoch();
                // A server that has accepted a later epoch than the leader's cannot follow that leader, as in Apache.
                // End the leader's term in that case, so that the server can join the next leader.
                let stuck = machine.phase() == LeaderPhase::Established
                    && looking.iter().any(|id| self.nodes[id].disk.accepted > epoch);
                if stuck {
                    self.end_term(leader);
                } else {
                    for id in looking {
                        self.follow(id, leader);
                    }
                }
            }
            [] => {}
            [old, ..] => self.end_term(old),
        }
    }

    fn join(&mut self) {
        let Some(id) = self.pick(|node| matches!(node.role, Role::Looking)) else { return };
        if let Some(leader) = self.pick(|node| matches!(node.role, Role::Leading(..))) {
            self.follow(id, leader);
        }
    }

    fn lead(&mut self, id: ServerId) {
        let (now, options) = (self.now, self.options(id));
        let keep = 1 + self.random.index(12);
        let piece = if self.random.chance(50) { 1 } else { usize::MAX };
        let node = self.node(id);
        assert!(node.log == node.disk.log, "a term begins with everything durable");
        // The new leader has applied its whole log. Its in-memory `History` holds the last `keep` records.
        node.applied = node.log.len();
        let first = node.log.len().saturating_sub(keep);
        let base = first.checked_sub(1).map_or(Zxid::ZERO, |index| node.log[index].0);
        let bounds = HistoryOptions { count_max: keep, piece_bytes: piece, ..HistoryOptions::default() };
        let history = History::recovered(bounds, base, node.log[first..].iter().map(|txn| (txn.0, record(*txn))));
        let leader = Leader::new(options, now, node.disk.accepted, node.disk.current, node.disk.last());
        node.role = Role::Leading(Box::new(leader), history);
        self.carry_out(id);
    }

    fn follow(&mut self, id: ServerId, leader: ServerId) {
        let (now, options) = (self.now, self.options(id));
        let link = LinkId(self.next_link);
        self.next_link += 1;
        let wire =
            Wire { cut: false, leader, learner: id, to_leader: [Message::Open].into(), to_learner: VecDeque::new() };
        self.wires.insert(link, wire);
        let node = self.node(id);
        assert!(node.log == node.disk.log, "a term begins with everything durable");
        node.want_snapshot = false;
        let (disk, observer) = (&node.disk, node.observer);
        let mut learner = Learner::new(options, now, observer, leader, disk.accepted, disk.current, disk.last());
        learner.connected(now);
        node.role = Role::Learning(Box::new(learner), link, Vec::new());
        self.carry_out(id);
    }

    fn crash(&mut self) {
        let Some(id) = self.pick(|node| !matches!(node.role, Role::Down)) else { return };
        self.marks.crashes += 1;
        self.disconnect(id);
        let fault = self.fault;
        let done = self.random.index(1 + self.nodes[&id].queue.len());
        let node = self.node(id);
        for op in node.queue.drain(..).take(done) {
            node.disk.carry_out(&op, fault);
        }
        if fault == Fault::EpochNotSaved {
            (node.disk.accepted, node.disk.current) = (Epoch(0), Epoch(0));
        }
        node.role = Role::Down;
        self.check_durability();
    }

    fn restart(&mut self) {
        if let Some(id) = self.pick(|node| matches!(node.role, Role::Down)) {
            self.restart_node(id);
        }
    }

    fn restart_node(&mut self, id: ServerId) {
        let node = self.node(id);
        node.log.clone_from(&node.disk.log);
        // Start with an empty tree. Synchronization with the next leader decides how much of the log to apply.
        node.applied = 0;
        node.role = Role::Looking;
    }

    /// Closes the server's links and drops its state machine.
    fn disconnect(&mut self, id: ServerId) {
        let links: Vec<_> = self.wires.iter().filter(|(_, wire)| wire.leader == id || wire.learner == id).collect();
        let links: Vec<_> = links.into_iter().map(|(link, wire)| (*link, wire.leader == id)).collect();
        for (link, at_leader) in links {
            self.hang_up(link, at_leader);
        }
        self.node(id).syncs.clear();
    }

    fn end_term(&mut self, id: ServerId) {
        self.disconnect(id);
        let node = self.node(id);
        node.role = if node.queue.is_empty() { Role::Looking } else { Role::Draining };
    }

    fn queue_for_disk(&mut self, id: ServerId, op: DiskOp) {
        let (fault, overtakes) = (self.fault, self.random.index(4));
        let node = self.node(id);
        if let (DiskOp::Append(txn), Fault::AckBeforeSync) = (&op, fault) {
            match &mut node.role {
                Role::Leading(leader, _) => leader.durable(txn.0),
                Role::Learning(learner, ..) => learner.durable(txn.0),
                _ => {}
            }
        }
        // The epochs have their own files, so they may become durable before records that were queued earlier.
        let is_record = |op: &DiskOp| matches!(op, DiskOp::Append(_));
        let overtaken = match op {
            DiskOp::Epochs(..) => node.queue.iter().rev().take_while(|op| is_record(op)).take(overtakes).count(),
            _ => 0,
        };
        node.queue.insert(node.queue.len() - overtaken, op);
    }

    // Performs the actions of the state machines.

    fn carry_out(&mut self, id: ServerId) {
        let mut measured = Vec::new();
        loop {
            let node = self.node(id);
            let action = match &mut node.role {
                Role::Leading(leader, _) => {
                    leader.check_invariants();
                    leader.poll().map(Ok)
                }
                Role::Learning(learner, ..) => {
                    learner.check_invariants();
                    learner.poll().map(Err)
                }
                _ => None,
            };
            match action {
                // Like any event, the answer waits until all actions are performed.
                None if let Some(after) = measured.pop() => {
                    let log_bytes = self.random.chance(50).then_some(0);
                    if let Role::Leading(leader, history) = &mut self.node(id).role {
                        leader.log_measured(after, log_bytes, 0, history);
                    }
                }
                None => break,
                Some(Ok(LeaderAction::MeasureLog { after })) => measured.push(after),
                Some(Ok(action)) => self.leader_action(id, action),
                Some(Err(action)) => self.learner_action(id, action),
            }
        }
        self.sweep();
    }

    /// Removes links that are closed at both ends.
    fn sweep(&mut self) {
        self.wires.retain(|id, wire| {
            let is_used = || matches!(&self.nodes[&wire.learner].role, Role::Learning(_, own, _) if own == id);
            !wire.to_leader.is_empty() || !wire.to_learner.is_empty() || is_used()
        });
    }

    fn send_log(&mut self, id: ServerId, link: LinkId, after: Zxid, through: Zxid) {
        let node = &self.nodes[&id];
        assert!(node.disk.log.iter().any(|txn| txn.0 == through), "only durable records can be read");
        let txns = node.disk.log.iter().filter(|txn| txn.0 > after && txn.0 <= through).copied();
        if let Some(wire) = self.wires.get_mut(&link).filter(|wire| !wire.cut) {
            self.marks.logs += 1;
            for txn in txns {
                let proposal = QuorumPacket::with_data(PacketType::PROPOSAL, txn.0, record(txn));
                wire.to_learner.push_back(Message::Packet(proposal));
                wire.to_learner.push_back(Message::Packet(QuorumPacket::new(PacketType::COMMIT, txn.0)));
            }
        }
    }

    fn leader_action(&mut self, id: ServerId, action: LeaderAction) {
        match action {
            LeaderAction::SaveEpochs { accepted, current } => {
                let Node { role: Role::Leading(leader, _), disk, .. } = &self.nodes[&id] else { unreachable!() };
                let lineage = if current.is_some() { leader.lineage() } else { disk.lineage.clone() };
                self.queue_for_disk(id, DiskOp::Epochs(accepted, current, lineage));
            }
            LeaderAction::Send { link, packet } => {
                if let Some(wire) = self.wires.get_mut(&link).filter(|wire| !wire.cut) {
                    self.marks.diffs += usize::from(packet.kind == PacketType::DIFF);
                    self.marks.truncations += usize::from(packet.kind == PacketType::TRUNC);
                    self.marks.snapshots += usize::from(packet.kind == PacketType::SNAP);
                    wire.to_learner.push_back(Message::Packet(packet));
                }
            }
            LeaderAction::SendRun { link, run } => {
                packets_of(&run)
                    .into_iter()
                    .for_each(|packet| self.leader_action(id, LeaderAction::Send { link, packet }));
            }
            LeaderAction::SendSnapshot { link, zxid, .. } => {
                let node = &self.nodes[&id];
                let Role::Leading(_, history) = &node.role else { unreachable!() };
                assert_eq!(zxid, history.last_processed(), "a snapshot must match the tree's last zxid");
                let tree = &node.log[..node.applied];
                if let Some(wire) = self.wires.get_mut(&link).filter(|wire| !wire.cut) {
                    let (start, end) = tree.split_at(tree.len() / 2);
                    wire.to_learner.push_back(Message::Snapshot(start.to_vec(), false));
                    wire.to_learner.push_back(Message::Snapshot(end.to_vec(), true));
                }
            }
            LeaderAction::SendLog { link, after, through } => self.send_log(id, link, after, through),
            LeaderAction::MeasureLog { .. } | LeaderAction::Throttled { .. } | LeaderAction::Unthrottled => {}
            LeaderAction::ReportWhenSent { link } => {
                if let Some(wire) = self.wires.get_mut(&link).filter(|wire| !wire.cut) {
                    wire.to_leader.push_back(Message::Sent);
                }
            }
            LeaderAction::Close { link, .. } => self.hang_up(link, true),
            LeaderAction::Established { epoch } => {
                self.marks.established += 1;
                let marks_epoch = self.random.chance(50);
                if let Role::Leading(_, history) = &mut self.node(id).role
                    && marks_epoch
                {
                    history.epoch_started(epoch);
                }
                self.check_established(id, epoch);
            }
            LeaderAction::Commit { through } => {
                let node = self.node(id);
                let Role::Leading(_, history) = &mut node.role else { unreachable!() };
                while let Some(txn) = node.log.get(node.applied).filter(|txn| txn.0 <= through) {
                    history.push(Proposals::one(txn.0, &record(*txn)));
                    node.applied += 1;
                }
                assert_eq!(history.last_processed(), through, "commits are in order");
                self.check_leader(id, through.epoch());
            }
            LeaderAction::Request { link, request, .. } if request.op == OpCode::SYNC => {
                if let Role::Leading(leader, _) = &mut self.node(id).role {
                    leader.sync_request(Some(link), leader.last_proposed());
                }
            }
            LeaderAction::Request { .. } => self.propose(id),
            LeaderAction::Revalidate { .. } | LeaderAction::Touch { .. } | LeaderAction::Lapsed(_) => {}
            LeaderAction::SyncDone => self.check_sync(id),
            LeaderAction::TransferFailed => panic!("unexpected transfer"),
            LeaderAction::Activate { designated, .. } => assert_eq!(designated, id, "unexpected reconfiguration"),
            LeaderAction::Claimed { .. } => panic!("this cluster has no transfers"),
            LeaderAction::EndSession(_) | LeaderAction::Evicted { .. } => panic!("this cluster has no operator"),
            LeaderAction::StepDown { .. } => self.end_term(id),
        }
    }

    fn learner_action(&mut self, id: ServerId, action: LearnerAction) {
        let now = self.now;
        let node = self.node(id);
        let Role::Learning(learner, link, snapshot) = &mut node.role else { unreachable!() };
        match action {
            LearnerAction::SaveEpochs { accepted, current } => {
                let lineage = learner.lineage().clone();
                // Reproduce ZOOKEEPER-4643: save the epoch before its history is durable.
                let current = if self.fault == Fault::EpochBeforeHistory { current.or(accepted) } else { current };
                self.queue_for_disk(id, DiskOp::Epochs(accepted, current, lineage));
            }
            LearnerAction::Send(packet) => {
                if packet.kind == PacketType::ACKEPOCH {
                    node.disk.promised = learner.epoch();
                }
                let link = *link;
                if let Some(wire) = self.wires.get_mut(&link).filter(|wire| !wire.cut) {
                    wire.to_leader.push_back(Message::Packet(packet));
                }
            }
            LearnerAction::SendRun(run) => {
                packets_of(&run).into_iter().for_each(|packet| self.learner_action(id, LearnerAction::Send(packet)));
            }
            LearnerAction::Append(proposals) => proposals.records().for_each(|(zxid, bytes)| {
                let txn = txn(bytes);
                assert_eq!(txn.0, zxid);
                self.node(id).log.push(txn);
                self.queue_for_disk(id, DiskOp::Append(txn));
            }),
            LearnerAction::Commit(zxid) => {
                while node.log.get(node.applied).is_some_and(|txn| txn.0 <= zxid) {
                    node.applied += 1;
                }
                if learner.phase() == LearnerPhase::Following {
                    self.check_learner(id);
                }
            }
            LearnerAction::Truncate { to } => {
                node.log.retain(|txn| txn.0 <= to);
                node.applied = node.applied.min(node.log.len());
                self.queue_for_disk(id, DiskOp::Truncate(to));
            }
            LearnerAction::ReceiveSnapshot { .. } => snapshot.clear(),
            LearnerAction::InstallSnapshot { zxid } => {
                node.log = std::mem::take(snapshot);
                node.applied = node.log.len();
                let log = node.log.clone();
                self.queue_for_disk(id, DiskOp::Install(zxid, log));
            }
            LearnerAction::ConfigurationSeen { text, is_awaited } => {
                let text = std::str::from_utf8(&text).expect("a text");
                let seen = Membership::parse_text(text).expect("a configuration");
                assert!(is_awaited && seen.version == Zxid::new(learner.epoch(), 0).0, "unexpected reconfig: {text}");
                learner.configuration_saved(now);
            }
            LearnerAction::ConfigurationActivated { text, designated } => {
                let text = std::str::from_utf8(&text).expect("a text");
                let active = Membership::parse_text(text).expect("a configuration");
                assert_eq!((active.version, designated), (Zxid::new(learner.epoch(), 0).0, None));
            }
            LearnerAction::Serving { .. } => self.check_learner(id),
            LearnerAction::HandoverConfirmed => panic!("no learner here asks about a handover"),
            LearnerAction::SyncDone => self.check_sync(id),
            LearnerAction::Revalidated { .. } | LearnerAction::SessionMoved { .. } => {}
            LearnerAction::TouchesWanted => learner.touches(&[(SessionId(7), 1000)]),
            LearnerAction::Canvassed { .. } | LearnerAction::Successor(..) => panic!("this cluster has no transfers"),
            LearnerAction::Evict(_) => panic!("this cluster has no operator"),
            LearnerAction::Unlisted => panic!("this cluster has only members"),
            LearnerAction::Abandon { want_snapshot, .. } => {
                node.want_snapshot = want_snapshot;
                self.end_term(id);
            }
        }
    }
}
