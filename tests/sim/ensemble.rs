//! Communication between servers: votes, connection attempts, and the links between a leader and its learners.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use zoo_core::ids::{Epoch, ServerId, Zxid};
use zoo_core::quorum::ChangeRules;
use zoo_core::replica::EnsembleOptions;
use zoo_core::replica::event::{DialId, Event, LinkId};
use zoo_core::storage::log::read_between;
use zoo_core::wire::election::Notification;
use zoo_core::wire::quorum::put_committed;
use zoo_core::wire::quorum::{LearnerInfo, PacketType, QuorumPacket};
use zoo_core::zab::{self, HistoryOptions};

use crate::cuts::own_membership;
use crate::network::{End, server_id};
use crate::plan::{Plan, Sabotage};
use crate::random::Random;
use crate::world::{Due, World};

/// The source address of all connections.
const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

/// `initLimit` and `syncLimit`.
pub const INIT_LIMIT: u32 = 10;
pub const SYNC_LIMIT: u32 = 5;

/// A server's ensemble options.
pub fn options(plan: &Plan, server: usize) -> EnsembleOptions {
    EnsembleOptions {
        change_rules: ChangeRules { standalone_enabled: !plan.cuts_reconfigurations, multi_address: false },
        zab: zab::Settings {
            tick_ms: plan.tick_ms,
            init_limit: INIT_LIMIT,
            sync_limit: if plan.patient == Some(server) { 3 * SYNC_LIMIT } else { SYNC_LIMIT },
            epoch_wait_max_ms: None,
            failover_ms: plan.failover_ms,
            force_snapshot_sync: plan.force_snapshot_sync,
            queues: zab::QueueLimits::MAX,
        },
        notification_min_ms: 100,
        notification_max_ms: 1600,
        finalize_wait_ms: plan.finalize_wait_ms,
        preferred_leaders: plan.preferred.get(server).into_iter().flatten().copied().map(server_id).collect(),
        history: history_options(plan),
        packet_bytes_max: 1 << 20,
        is_new: plan.sabotage == Some(Sabotage::VoteOfTheWiped),
        ..EnsembleOptions::new(server_id(server), Arc::new(own_membership(plan, server)))
    }
}

/// Keeps the history so short that a returning learner sometimes needs a snapshot.
pub fn history_options(plan: &Plan) -> HistoryOptions {
    HistoryOptions { bytes_max: 1 << 20, count_max: plan.history_max, count_min: 1, piece_bytes: plan.piece_bytes }
}

const fn index_of(server: ServerId) -> usize {
    (server.0 - 1) as usize
}

impl World {
    /// Sends a server's vote.
    pub fn notify(&mut self, from: usize, to: ServerId, bytes: Arc<[u8]>) {
        let (is_known, to) = (self.knows_address(from, to), index_of(to));
        if !is_known && !self.network.electors.contains(&(from.min(to), from.max(to))) {
            return;
        }
        let slot = self.network.votes.entry((from, to)).or_default();
        slot.waiting = Some(bytes);
        if !std::mem::replace(&mut slot.is_due, true) {
            let delay = self.latency();
            self.at(delay, Due::Vote { from, to });
        }
    }

    pub fn vote_arrives(&mut self, from: usize, to: usize) {
        let is_cut = self.plan.loses_votes && self.random.one_in(50);
        let (sender, receiver) = (&self.servers[from], &self.servers[to]);
        let is_there = receiver.process.is_some() && receiver.paused_until <= self.now;
        let can_pass = is_there && sender.process.is_some() && !self.network.is_blocked(from, to) && !is_cut;
        let Some(slot) = self.network.votes.get_mut(&(from, to)) else { return };
        if slot.waiting.is_none() {
            slot.is_due = false;
            return;
        }
        if !can_pass {
            let again = self.random.between(20_000, 300_000);
            return self.at(again, Due::Vote { from, to });
        }
        slot.is_due = false;
        let bytes = slot.waiting.take().expect("presence was just checked");
        slot.sent = Some(bytes.clone());
        self.network.old_votes.entry(to).or_default().push((from, bytes.clone()));
        if self.network.electors.insert((from.min(to), from.max(to))) && self.plan.reports_peers {
            self.send_to_replica(from, Event::PeerConnected(server_id(to)));
            self.send_to_replica(to, Event::PeerConnected(server_id(from)));
        }
        self.trace(|| format!("vote of {from} to {to}: {:?}", Notification::decode(&bytes)));
        self.send_to_replica(to, Event::Notification { from: server_id(from), bytes: bytes.to_vec() });
    }

    /// Tells the peers of a process that has ended that their election connections are closed, and their redials refused.
    pub fn lose_elector(&mut self, server: usize) {
        for peer in 0..self.servers.len() {
            let was_connected = self.network.electors.contains(&(server.min(peer), server.max(peer)));
            if was_connected && self.plan.reports_peers && !self.network.is_blocked(server, peer) {
                for _ in 0..2 {
                    self.send_to_replica(peer, Event::PeerLost(server_id(server)));
                }
            }
        }
    }

    /// Delivers old votes to a server again: the last from each sender, among the first `count` that it has received.
    pub fn repeat_votes(&mut self, server: usize, count: usize) {
        let received = self.network.old_votes.get(&server).into_iter().flatten();
        let newest: BTreeMap<usize, Arc<[u8]>> = received.take(count).cloned().collect();
        for (from, bytes) in newest {
            self.trace(|| format!("old vote of {from} to {server}: {:?}", Notification::decode(&bytes)));
            self.send_to_replica(server, Event::Notification { from: server_id(from), bytes: bytes.to_vec() });
        }
    }

    /// The number of votes that a server has received.
    pub fn votes_received(&self, server: usize) -> usize {
        self.network.old_votes.get(&server).map_or(0, Vec::len)
    }

    /// Simulates how the other servers reconnect to a newly started server and resend their last votes.
    pub fn votes_again(&mut self, server: usize) {
        let pairs: Vec<(usize, usize)> = self.network.votes.keys().copied().filter(|(_, to)| *to == server).collect();
        for (from, to) in pairs {
            let Some(slot) = self.network.votes.get_mut(&(from, to)) else { continue };
            if slot.waiting.is_none() {
                slot.waiting = slot.sent.clone();
            }
            if slot.waiting.is_some() && !std::mem::replace(&mut slot.is_due, true) {
                let delay = self.random.between(1_000, 300_000);
                self.at(delay, Due::Vote { from, to });
            }
        }
    }

    /// Starts a server's attempt to connect to its leader.
    pub fn begin_dial(&mut self, server: usize, dial: DialId, target: ServerId) {
        let life = self.servers[server].life;
        if let Some(process) = self.process(server) {
            process.dials.insert(dial, None);
            let delay = self.latency();
            self.at(delay, Due::Dial { server, life, dial, target, attempt: 1 });
        }
    }

    pub fn dial(&mut self, server: usize, dial: DialId, target: ServerId, attempt: u32) {
        let life = self.servers[server].life;
        if self.process(server).is_none_or(|process| process.dials.get(&dial) != Some(&None)) {
            return;
        }
        let (is_known, leader) = (self.knows_address(server, target), index_of(target));
        let is_open = self.servers[leader].process.as_ref().is_some_and(|process| process.is_listening)
            && !self.network.closed_ports.contains(&leader);
        if !is_known || !is_open || !self.network.can_connect(server, leader) {
            // Retry for as long as `initLimit` allows, like Apache's learners.
            let attempts = INIT_LIMIT * self.plan.tick_ms / 100;
            if is_known && attempt < attempts {
                return self.at(100_000, Due::Dial { server, life, dial, target, attempt: attempt + 1 });
            }
            self.process(server).expect("the learner is running").dials.remove(&dial);
            return self.send_to_replica(server, Event::LeaderLost(dial));
        }
        let leader_life = self.servers[leader].life;
        let process = self.process(leader).expect("the leader is running");
        process.next_link += 1;
        let link = LinkId(process.next_link);
        let ends = [End::Learner { server, life, dial }, End::Leader { server: leader, life: leader_life, link }];
        let stream = self.network.open(ends, [server, leader]);
        self.process(leader).expect("the leader is running").links.insert(link, stream);
        self.process(server).expect("the learner is running").dials.insert(dial, Some(stream));
        self.trace(|| format!("server {server} connects to {leader}, {link:?}, {dial:?}"));
        self.send_to_replica(leader, Event::LinkOpened(link, PEER));
        self.send_to_replica(server, Event::LeaderConnected(dial));
    }

    pub fn send_to_leader(&mut self, server: usize, dial: DialId, bytes: Vec<u8>) {
        let stream = self.process(server).and_then(|process| process.dials.get(&dial).copied().flatten());
        if let Some(stream) = stream {
            self.send(stream, 0, bytes);
        }
    }

    pub fn hang_up(&mut self, server: usize, dial: DialId) {
        if let Some(Some(stream)) = self.process(server).and_then(|process| process.dials.remove(&dial)) {
            self.close(stream, 0);
        }
    }

    pub fn send_to_link(&mut self, server: usize, link: LinkId, bytes: Vec<u8>) {
        let stream = self.process(server).and_then(|process| process.links.get(&link).copied());
        if let Some(stream) = stream {
            self.send(stream, 1, bytes);
        }
    }

    /// Schedules the transfer of a part of the leader's log to a learner. That part is read later, when the connection
    /// is ready. The log keeps growing in the meantime.
    pub fn log_to_link(&mut self, server: usize, link: LinkId, after: Zxid, through: Zxid) {
        let life = self.servers[server].life;
        let Some(process) = self.process(server) else { return };
        process.reading.insert(link);
        let delay = self.random.below(self.plan.link_lag + 1);
        self.at(delay, Due::ReadLog { server, life, link, after, through });
    }

    pub fn read_log(&mut self, server: usize, link: LinkId, after: Zxid, through: Zxid) {
        let Some(process) = self.process(server) else { return };
        process.reading.remove(&link);
        if !process.links.contains_key(&link) {
            return;
        }
        // The leader chooses a DIFF based on its history in memory, which can reach further back than its log (seed
        // 182592). If the log no longer has the records, the learner reconnects and gets a snapshot.
        let may_be_gone = process.was_limited || after < process.purgeable_through;
        let is_diff = process.measured.take_if(|measured| *measured == after).is_some();
        let mut bytes = Vec::new();
        let read = read_between(&mut process.disk, after, through, |records| {
            records.for_each(|record| put_committed(&mut bytes, record.zxid, record.payload));
            true
        });
        match read {
            Ok(()) => {
                self.trace(|| format!("server {server} sends {link:?} its log after {after} through {through}"));
                self.stats.logs_sent += 1;
                self.stats.log_diffs += u64::from(is_diff);
                self.send_to_link(server, link, bytes);
                self.report_when_sent(server, link);
            }
            Err(error) => {
                self.trace(|| format!("server {server} cannot read its log after {after} through {through}: {error}"));
                self.stats.logs_unread += 1;
                if !may_be_gone && !self.servers[server].rot.is_rotten() {
                    self.check(Err(format!("the log that a learner needs after {after} is gone: {error}")));
                }
                self.close_link(server, link);
                self.send_to_replica(server, Event::LinkClosed(link));
            }
        }
    }

    /// Schedules the notification that the data queued for a learner has been sent.
    pub fn report_when_sent(&mut self, server: usize, link: LinkId) {
        let life = self.servers[server].life;
        // While a part of the log is waiting to be read for this link, the queued data cannot be sent yet.
        if self.process(server).is_some_and(|process| !process.reading.contains(&link)) {
            let delay = self.random.below(self.plan.link_lag + 1);
            self.at(delay, Due::Sent { server, life, link });
        }
    }

    pub fn sent(&mut self, server: usize, link: LinkId) {
        if self.process(server).is_some_and(|process| process.links.contains_key(&link)) {
            self.send_to_replica(server, Event::LinkSent(link));
        }
    }

    /// Tells the ledger which records make up the snapshot that is sent to a learner.
    pub fn lineage_to_link(&mut self, server: usize, link: LinkId) {
        let stream = self.process(server).and_then(|process| process.links.get(&link).copied());
        let stream = stream.and_then(|stream| self.network.streams.get(&stream));
        // A deposed leader may answer a learner that has left, and that is installing another leader's snapshot.
        if let Some(learner) = stream.filter(|stream| stream.is_open[0]).map(|stream| stream.machines[0]) {
            self.ledger.disk_states[learner].sent = self.ledger.disk_states[server].records.clone();
        }
    }

    pub fn close_link(&mut self, server: usize, link: LinkId) {
        if let Some(stream) = self.process(server).and_then(|process| process.links.remove(&link)) {
            self.close(stream, 1);
        }
    }

    pub fn listen(&mut self, server: usize, is_listening: bool) {
        let Some(process) = self.process(server) else { return };
        process.is_listening = is_listening;
        if !is_listening {
            let links: Vec<LinkId> = process.links.keys().copied().collect();
            links.into_iter().for_each(|link| self.close_link(server, link));
        } else if self.plan.has_impostors && self.is_faulty {
            self.impostor_calls(server);
        }
    }

    /// Connects an impostor to the leader's quorum port. The impostor pretends to be a
    /// member that has accepted a later epoch, often the highest possible one.
    fn impostor_calls(&mut self, leader: usize) {
        let mut random = Random::new(self.plan.seed ^ self.now);
        let member = server_id((leader + 1 + random.index(self.servers.len() - 1)) % self.servers.len());
        let accepted = if random.one_in(2) { i32::MAX as u32 - 2 } else { random.below(1 << 16) as u32 };
        let info = LearnerInfo::apache(member, 0).to_bytes();
        let mut bytes = Vec::new();
        QuorumPacket::with_data(PacketType::FOLLOWERINFO, Zxid::new(Epoch(accepted), 0), info).encode(&mut bytes);
        let Some(process) = self.process(leader) else { return };
        process.next_link += 1;
        let link = LinkId(process.next_link);
        self.trace(|| format!("an impostor tells {leader} that {member:?} has promised epoch {accepted:#x}"));
        for event in [Event::LinkOpened(link, PEER), Event::LinkBytes(link, bytes), Event::LinkClosed(link)] {
            self.send_to_replica(leader, event);
        }
    }
}
