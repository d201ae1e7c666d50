//! The election state machine. One [`Election`] lives as long as the server.
//!
//! Invariants:
//! - A looking server has a proposal: its own vote, or a better one received in this round. Within a round the proposal
//!   only improves, and every change is sent to all voters.
//! - `votes` holds the votes of this round. `established` holds the votes of servers that have a leader, from any
//!   round.
//! - A round ends in one of two ways. Either a quorum supports the proposal and no better vote arrives within
//!   `finalizeWait`, or a quorum already has a leader and that leader's own notification has the state `Leading`.
//! - A server that has a leader still replies to the votes of looking servers. It does not take part in another
//!   election until the caller calls [`Election::start`].
//!
//! Memory is bounded. Each table of votes has one entry per voter. At most one message per peer is queued: a newer
//! message replaces the older one, as in `QuorumCnxManager`. If [`SENDS_MAX`] messages are queued in total, the oldest
//! is dropped.
//!
//! Deliberate differences from `FastLeaderElection`:
//! - The server's own vote counts at once, without passing through a queue.
//! - `finalizeWait` is skipped if all reachable voters have the same candidate ([`Options::decide_early`]). A voter
//!   counts as reachable until the connection manager reports otherwise. The server decides only after handling all
//!   received messages ([`Election::try_decide_early`]). The reason is that after a partition, votes of several rounds
//!   arrive together, and the first ones are stale.
//! - A vote that does not change this server's proposal does not restart `finalizeWait`. The vote's sender learns the
//!   election's result when that wait ends.
//! - A peer that votes for a worse candidate in this round is sent our vote once more. It may have started looking
//!   after our vote arrived, and would otherwise wait `minNotificationInterval` (200 ms) for it.
//! - The round number keeps growing across configuration changes (Apache restarts at 0).
//! - When a looking server answers an observer, it sends its own current vote. It does not name the previous leader.
//! - A server does not vote for a candidate that it has just failed to join ([`Election::avoid`]).
//! - Only looking servers are answered. Otherwise two servers that do not know each other as voters would answer each
//!   other forever.

mod invariants;
mod listening;
mod other_lists;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use self::listening::Listening;
use super::vote::Vote;
use crate::ids::{Epoch, ServerId, Zxid};
use crate::quorum::{Configurations, Membership, PeerType};
use crate::time::Instant;
use crate::wire::election::{NOTIFICATION_VERSION, Notification, ServerState};
use crate::wire::trust::Trust;

/// The maximum number of queued messages. The queue holds at most one message per peer, and an ensemble has far fewer
/// members than this. So the queue can fill up only with messages to unknown peers.
const SENDS_MAX: usize = 1024;

/// The longest wait before this server resends its vote, after it hears of a leader that it cannot join yet. The
/// replies show whether that leader has gained a quorum in the meantime. For an observer, it applies after any reply.
const RESEND_DELAY_MAX: Duration = Duration::from_secs(1);

/// The zxid that a server sends when its vote must not count. Such a server supports no candidate, and can only join an
/// existing leader.
pub const LOST: Zxid = Zxid(-1);

/// The leader id in a vote that names no candidate.
const NOBODY: ServerId = ServerId(i64::MIN);

/// Election settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// This server's id.
    pub my_id: ServerId,
    /// The committed configuration.
    pub membership: Arc<Membership>,
    /// This server's role (`peerType`). It applies only if `membership` does not list this server.
    pub peer_type: PeerType,
    /// How long to wait for a better candidate after the current candidate has reached a quorum, in milliseconds
    /// (`finalizeWait`).
    pub finalize_wait_ms: u64,
    /// Initial delay before a vote is resent, in milliseconds (`zookeeper.fastleader.minNotificationInterval`).
    pub notification_interval_min_ms: u64,
    /// Maximum delay before a vote is resent, in milliseconds. The delay doubles after each resend until it reaches
    /// this value (`zookeeper.fastleader.maxNotificationInterval`).
    pub notification_interval_max_ms: u64,
    /// Whether to adopt a newer configuration from a notification (`reconfigEnabled`, ZOOKEEPER-3829). This is a copy
    /// of `pipeline::Options::reconfig_enabled`, which never changes at runtime.
    pub reconfig_enabled: bool,
    /// Whether to skip `finalizeWait` if no reachable voter could still propose a better candidate.
    pub decide_early: bool,
}

impl Options {
    /// Creates the options for server `my_id`, with Apache's default timings.
    pub const fn new(my_id: ServerId, membership: Arc<Membership>) -> Self {
        Self {
            my_id,
            membership,
            peer_type: PeerType::Participant,
            finalize_wait_ms: 200,
            notification_interval_min_ms: 200,
            notification_interval_max_ms: 60_000,
            reconfig_enabled: false,
            decide_early: true,
        }
    }
}

/// How an election ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The elected leader, possibly this server.
    pub leader: ServerId,
    /// This server's new state, never `Looking`.
    pub role: ServerState,
    /// The vote that won.
    pub vote: Vote,
    /// The servers whose votes formed the quorum.
    pub supporters: BTreeSet<ServerId>,
    /// The leader's epoch, as reported in the votes of other servers. It is known only when this server joins late,
    /// after a quorum of other servers has already accepted the leader. In all other cases it is 0.
    pub reported_epoch: Epoch,
}

/// An action for the caller. Actions must be performed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ElectionAction {
    /// Send a notification. If an earlier notification for the same server is still unsent, the caller may drop that
    /// earlier one.
    Send {
        /// The server that receives the notification.
        to: ServerId,
        /// The vote.
        notification: Notification,
    },
    /// A leader is known.
    Elected(Outcome),
    /// A notification carried a newer ensemble configuration, and the election now uses it. The caller must save that
    /// configuration (Apache's `QuorumPeer.processReconfig`).
    MembershipSeen(Arc<Membership>),
    /// Reports that the leader that this server has chosen has given up: it is looking in a later round, or supports
    /// a better candidate.
    LeaderLooking,
}

/// Why a server avoids a candidate. See [`Election::avoid`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Avoidance {
    /// The server could not join it, or doubts its data. It still joins it if the others have elected it.
    Unfit,
    /// It is a silent leader, which a quorum is leaving. Reports that it leads are stale, and its vote will not come.
    Silent,
}

/// One server's side of leader election, without I/O.
#[derive(Debug)]
pub struct Election {
    options: Options,
    /// While a configuration is proposed, a candidate needs a quorum in both that and the committed one.
    configurations: Configurations,
    /// The text form of the committed configuration.
    text: String,
    /// All servers that are voters in the committed or the proposed configuration (Apache's
    /// `getCurrentAndNextConfigVoters`).
    voters: BTreeSet<ServerId>,
    /// This server's election state. `None` before the first election starts, and between a role and the next election.
    state: Option<ServerState>,
    /// The current election round (Apache's logical clock).
    round: i64,
    /// This server's vote for itself, with its last logged zxid and its current epoch.
    own: Vote,
    /// This server's trust state, including what the votes of this election have shown.
    trust: Trust,
    /// This server's acceptedEpoch at the time when it began to collect the other servers' votes (see `listening`).
    accepted_epoch: Epoch,
    /// The epoch of records that this server has lost, but that may still exist.
    lost_epoch: Epoch,
    /// Set while this server is *listening*: it collects the other servers' votes before it votes itself.
    listening: Option<Listening>,
    /// The best candidate that the other servers reported while this server was listening. This server uses that
    /// candidate as its initial vote, so it never votes for a worse one.
    vote_floor: Option<Vote>,
    proposal: Vote,
    /// The vote that won the last election. The server sends it to its peers while it is leading or following.
    current: Option<Vote>,
    votes: BTreeMap<ServerId, Vote>,
    established: BTreeMap<ServerId, Vote>,
    /// The time at which this server's proposed vote (`proposal`) becomes final. Set only while a quorum supports that
    /// vote.
    final_at: Option<Instant>,
    /// Whether the election can end early, because no reachable voter could propose a better candidate. If so, the
    /// proposal becomes final as soon as all received messages are handled, without waiting for `finalizeWait`.
    is_early: bool,
    resend_at: Instant,
    interval_ms: u64,
    /// The peers that this server has already reminded of its proposal. When a peer votes for a worse candidate, this
    /// server sends it the proposal again, but only once. Otherwise two servers with different configurations would
    /// remind each other forever.
    reminded: BTreeSet<ServerId>,
    /// Records which peers have already received a reply to an outdated vote. When a peer votes in an older round, this
    /// server replies with its own proposal, and stores the peer's round here. It replies only once per peer and round,
    /// to avoid an endless exchange.
    ///
    /// Suppose that a peer does not know this server as a voter. That peer answers every proposal with its own vote,
    /// but never leaves its old round. Without the limit, each of these votes would trigger another reply.
    answered_rounds: BTreeMap<ServerId, i64>,
    /// Servers that the connection manager reported as unreachable.
    unreachable: BTreeSet<ServerId>,
    /// The candidates that this server does not vote for, each with the reason and the time at which that ends.
    avoided: BTreeMap<ServerId, (Avoidance, Instant)>,
    actions: VecDeque<ElectionAction>,
}

impl Election {
    /// Creates the state of a server that has not started an election yet.
    pub fn new(options: Options) -> Self {
        let nobody = Vote {
            leader: NOBODY,
            zxid: Zxid(i64::MIN),
            peer_epoch: i64::MIN,
            election_epoch: 0,
            state: ServerState::Looking,
            version: 0,
        };
        let mut election = Self {
            configurations: Configurations::new(Arc::clone(&options.membership), None),
            text: String::new(),
            voters: BTreeSet::new(),
            state: None,
            round: 0,
            own: nobody,
            trust: Trust::Complete,
            accepted_epoch: Epoch(0),
            lost_epoch: Epoch(0),
            listening: None,
            vote_floor: None,
            proposal: nobody,
            current: None,
            votes: BTreeMap::new(),
            established: BTreeMap::new(),
            final_at: None,
            is_early: false,
            resend_at: Instant(0),
            interval_ms: options.notification_interval_min_ms,
            reminded: BTreeSet::new(),
            answered_rounds: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            avoided: BTreeMap::new(),
            actions: VecDeque::new(),
            options,
        };
        _ = election.adopt(election.configurations.clone());
        election
    }

    /// Starts a new election round, like Apache's `lookForLeader`. The arguments must be up to date: `last_logged`
    /// comes from the log, and `current_epoch` from the epoch file.
    ///
    /// `last_logged` is [`LOST`] if the server has diverged. The server then supports no candidate, and can only join an
    /// existing leader.
    pub fn start(&mut self, now: Instant, last_logged: Zxid, current_epoch: Epoch) {
        self.own.zxid = last_logged;
        self.own.peer_epoch = i64::from(current_epoch.0);
        self.trust = Trust::Complete;
        self.listening = None;
        self.vote_floor = None;
        self.begin_round(now);
    }

    /// Accepts `leader` without an election (`QuorumPeer.updateVote`). `leader` is the successor that the previous
    /// leader designated in a reconfiguration, and it may be this server. `zab` still has to establish the new leader,
    /// as it does after an election. If that fails, call [`Election::start`].
    pub fn designate(&mut self, leader: ServerId, last_logged: Zxid, current_epoch: Epoch) {
        (self.own.zxid, self.own.peer_epoch) = (last_logged, i64::from(current_epoch.0));
        self.trust = Trust::Complete;
        self.listening = None;
        self.vote_floor = None;
        let vote = Vote { leader, election_epoch: self.round, state: ServerState::Looking, version: 0, ..self.own };
        self.decide(vote, &BTreeSet::new());
    }

    /// Ends this server's role: it sends no votes and ignores all votes until [`Election::start`] or
    /// [`Election::designate`].
    pub fn withdraw(&mut self) {
        self.state = None;
        (self.final_at, self.is_early) = (None, false);
        self.actions.clear();
    }

    /// Withholds this server's vote from `candidate` until the given time, so that the others can elect a leader that
    /// this server can join. Any winner is safe, because `zab` checks its history.
    ///
    /// The time also applies to the candidates that are still avoided for this reason. Otherwise two bad ones could take turns forever.
    ///
    /// A server that is no voter avoids no unfit one. It may be one in a proposed configuration that it does not know. Two such
    /// servers would keep ending each other's round, and never support the candidate together (seed 7026052).
    pub fn avoid(&mut self, candidate: ServerId, why: Avoidance, until: Instant) {
        if !self.is_voter() && why == Avoidance::Unfit {
            return;
        }
        self.avoided.entry(candidate).or_insert((why, until)).0 = why;
        self.avoided.values_mut().filter(|(other, _)| *other == why).for_each(|(_, end)| *end = until.max(*end));
    }

    fn is_silent(&self, server: ServerId) -> bool {
        matches!(self.avoided.get(&server), Some((Avoidance::Silent, _)))
    }

    /// Sends this voter's vote to `peer`, if that is no voter. An observer that suspects its leader would not get it
    /// otherwise.
    pub fn answer_observer(&mut self, peer: ServerId) {
        if self.state.is_some() && self.is_voter() && !self.voters.contains(&peer) {
            self.send(peer);
        }
    }

    /// Whether the election port of `peer` is known to be unreachable.
    pub fn is_unreachable(&self, peer: ServerId) -> bool {
        self.unreachable.contains(&peer)
    }

    /// Whether the voters that may be reachable are enough for a leader that this server could join.
    ///
    /// An observer cannot rule that out. A voter that restarts does not dial it, so its `unreachable` may be outdated.
    pub fn can_reach_quorum(&self) -> bool {
        !self.voters.contains(&self.options.my_id) || self.has_quorum_to_join(&(&self.voters - &self.unreachable))
    }

    /// Handles a notification received on the connection to `from`.
    pub fn handle(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        let Some(state) = self.state else { return };
        if from == self.options.my_id {
            return;
        }
        if state == ServerState::Looking && self.adopt_newer_membership(now, notification) {
            return;
        }
        if !self.voters.contains(&from) {
            if notification.state == ServerState::Looking {
                self.send(from);
            }
            return;
        }
        if self.listening.is_some() {
            self.record_vote(now, from, notification);
        } else if state == ServerState::Looking {
            let round = notification.election_epoch;
            let is_behind = round < self.round && self.initial().zxid != LOST;
            if notification.state == ServerState::Looking
                && is_behind
                && self.answered_rounds.insert(from, round) != Some(round)
            {
                self.send(from);
            }
            self.count(now, from, notification);
        } else if notification.state == ServerState::Looking {
            if self.has_leader_given_up(from, &Vote::of(notification))
                && !self.actions.contains(&ElectionAction::LeaderLooking)
            {
                self.actions.push_back(ElectionAction::LeaderLooking);
            }
            self.send(from);
        }
    }

    /// Whether this `vote` of a looking server shows that the chosen leader will not lead. It is then in a later round, or
    /// has heard of a better candidate just after this server decided. Within a round, it never returns to a worse one.
    fn has_leader_given_up(&self, from: ServerId, vote: &Vote) -> bool {
        let supports_other = vote.leader != from && vote.is_better_than(&self.vote(), self.membership());
        from == self.vote().leader
            && (vote.election_epoch > self.round || vote.election_epoch == self.round && supports_other)
    }

    /// Tells the election that `peer` has become reachable. The election resends its vote, because earlier messages may
    /// have been lost.
    pub fn connected(&mut self, now: Instant, peer: ServerId) {
        self.unreachable.remove(&peer);
        self.answered_rounds.remove(&peer);
        if self.state == Some(ServerState::Looking) && self.voters.contains(&peer) && peer != self.options.my_id {
            self.send(peer);
            // This peer is now reachable and may propose a better candidate. So check again whether `finalizeWait` can
            // be skipped.
            self.evaluate(now);
        }
    }

    /// Tells the election that the connection to `peer` broke or was refused. Call it only if no connection to `peer`
    /// remains.
    pub fn disconnected(&mut self, now: Instant, peer: ServerId) {
        self.unreachable.insert(peer);
        self.forget_vote(peer);
        if self.state == Some(ServerState::Looking) {
            self.evaluate(now);
        }
    }

    /// Notes that the leader is established in `epoch`. From now on, the leader and its followers all report this
    /// epoch. A server that joins later recognizes them as a quorum only if they report the same epoch
    /// (`QuorumPeer.updateElectionVote`, ZOOKEEPER-1732).
    ///
    /// This server then avoids nobody. After the next failure, an avoided server may be the only possible leader.
    pub fn established(&mut self, epoch: Epoch) {
        self.avoided.clear();
        if let Some(current) = &mut self.current {
            current.peer_epoch = i64::from(epoch.0);
            // The last message is repeated whenever a peer reconnects, so it must show the new epoch. A member that
            // has lost its disk learns from this epoch that the ensemble has data.
            self.send_to_voters();
        }
    }

    /// Sets the committed configuration and the proposed one. If the members have changed, a server that is looking for
    /// a leader starts a new round.
    pub fn set_membership(&mut self, now: Instant, configurations: Configurations) {
        let same = self.membership().same_members(configurations.committed());
        let voters_before = self.voters.clone();
        let has_other_vote = self.adopt(configurations);
        match self.state {
            Some(ServerState::Looking) if !same || has_other_vote => self.begin_round(now),
            Some(ServerState::Looking) | None => {}
            // The last message to a new voter may be older than the current epoch. See `established`.
            Some(_) if !self.voters.is_subset(&voters_before) => self.send_to_voters(),
            Some(_) => {}
        }
    }

    /// Decides the election without waiting for `finalizeWait`, provided that no reachable voter could propose a better
    /// candidate. Returns true if it decided the election. Call this after handling all received messages.
    pub fn try_decide_early(&mut self) -> bool {
        let is_due = self.is_early && self.final_at.is_some();
        if is_due {
            self.decide(self.proposal, &self.supporters(&self.votes, &self.proposal));
        }
        is_due
    }

    /// The deadline for the next call to [`Self::tick`].
    pub fn timer(&self) -> Option<Instant> {
        let listens_until = self.listening.as_ref().and_then(|listening| listening.vote_at);
        let resend_at =
            self.avoided.values().map(|(_, until)| *until).chain(listens_until).fold(self.resend_at, Instant::min);
        (self.state == Some(ServerState::Looking)).then(|| self.final_at.unwrap_or(resend_at))
    }

    /// Handles the election timer, if it has expired. If a quorum supports this server's vote, the election ends and
    /// that vote's candidate becomes the leader. Otherwise this server resends its vote.
    pub fn tick(&mut self, now: Instant) {
        if self.timer().is_none_or(|at| now < at) {
            return;
        }
        if self.final_at.is_some() {
            self.decide(self.proposal, &self.supporters(&self.votes, &self.proposal));
            return;
        }
        if self.avoided.extract_if(.., |_, (_, until)| now >= *until).count() > 0 {
            self.begin_round(now);
        }
        if now >= self.resend_at {
            let interval_ms = (self.interval_ms.saturating_mul(2)).min(self.options.notification_interval_max_ms);
            let is_rejected =
                self.voters.contains(&self.proposal.leader) && !self.membership().is_participant(self.proposal.leader);
            if is_rejected {
                // Our candidate is a voter in the proposed configuration, but not in the committed one. Some voters
                // reject such a candidate, so this round may never end. Start a new one.
                self.begin_round(now);
            }
            self.interval_ms = interval_ms;
            self.broadcast_vote(now);
        }
        self.vote_if_ready(now);
    }

    /// The next thing to do.
    pub fn poll(&mut self) -> Option<ElectionAction> {
        self.actions.pop_front()
    }

    /// This server's state. It is `Looking` before the first start.
    pub fn state(&self) -> ServerState {
        self.state.unwrap_or(ServerState::Looking)
    }

    /// The vote that this server sends to its peers. During an election, the vote names the candidate that this server
    /// currently supports. After the election, it is the vote that won.
    pub fn vote(&self) -> Vote {
        match self.current {
            Some(current) if self.state != Some(ServerState::Looking) => current,
            _ => self.proposal,
        }
    }

    /// Whether this server is a voter in the committed or the proposed configuration.
    pub fn is_voter(&self) -> bool {
        self.voters.contains(&self.options.my_id)
    }

    /// The committed configuration.
    pub const fn membership(&self) -> &Arc<Membership> {
        self.configurations.committed()
    }

    /// Replaces the committed configuration and the proposed one. Returns whether the election has to begin again; see
    /// [`Self::restart_if_voter_changed`].
    #[must_use]
    fn adopt(&mut self, configurations: Configurations) -> bool {
        let had_vote = self.membership().is_participant(self.options.my_id);
        self.voters = configurations.iter().flat_map(Membership::participants).map(|member| member.id).collect();
        self.votes.retain(|voter, _| self.voters.contains(voter));
        self.text = configurations.committed().to_text();
        self.configurations = configurations;
        self.restart_if_voter_changed(had_vote)
    }

    /// Adopts the notification's configuration if it is newer than ours. Returns true if that started a new round, in
    /// which case the caller drops the notification.
    fn adopt_newer_membership(&mut self, now: Instant, notification: &Notification) -> bool {
        let Some(text) = notification.config.as_ref().filter(|text| **text != self.text) else { return false };
        // If the notification's configuration is invalid, ignore that configuration. The caller still processes the
        // vote.
        let Ok(mut membership) = Membership::parse_text(text) else { return false };
        let is_newer = membership.version > self.membership().version;
        if !self.options.reconfig_enabled || !is_newer || !self.is_plausible(membership.version, notification.state) {
            return false;
        }
        membership.fill_wildcards(self.membership());
        let same = self.membership().same_members(&membership);
        let membership = Arc::new(membership);
        let proposed = self.configurations.proposed().cloned();
        let has_other_vote = self.adopt(Configurations::new(Arc::clone(&membership), proposed));
        self.actions.push_back(ElectionAction::MembershipSeen(membership));
        let restarts = !same || has_other_vote;
        if restarts {
            self.begin_round(now);
        }
        restarts
    }

    /// Whether a newer configuration is plausible enough to adopt it from a single vote, whose sender is in `state`.
    ///
    /// A version is a zxid. If this server adopted one far above its epoch, it would ignore every real reconfiguration as
    /// outdated. A server without a history accepts any version, because it may join any ensemble.
    ///
    /// A complete member knows every reconfiguration before the epoch of its last record. Any other is from an abandoned
    /// timeline. Its current epoch proves less: if that was never established, a later leader may complete an older
    /// proposal. The member still believes a sender that has a leader, because its own files may be an earlier copy.
    fn is_plausible(&self, version: i64, state: ServerState) -> bool {
        let (own, epoch) = (Epoch(u32::try_from(self.own.peer_epoch).unwrap_or(0)), Zxid(version).epoch());
        let known = self.configurations.newest().version;
        let is_unknown = Membership::is_reconfiguration(version) && (1..version).contains(&known);
        let is_past = epoch < self.own.zxid.max(Zxid::ZERO).epoch();
        let is_abandoned = is_unknown && is_past && self.trust == Trust::Complete && state == ServerState::Looking;
        !is_abandoned && (own == Epoch(0) || epoch.is_in_reach_of(own))
    }

    /// Whether this server is a participant or an observer. Its entry in the ensemble's member list decides this. The
    /// `peerType` setting applies only if the list has no entry for this server.
    fn peer_type(&self) -> PeerType {
        self.membership().members.get(&self.options.my_id).map_or(self.options.peer_type, |member| member.peer_type)
    }

    /// Returns this server's initial vote, which is normally for itself. An observer uses the lowest possible values,
    /// so that its vote ranks below all others. Apache does the same in `getInitId`, `getInitLastLoggedZxid` and
    /// `getPeerEpoch`.
    fn initial(&self) -> Vote {
        let is_participant = self.peer_type() == PeerType::Participant;
        if let Some(vote_floor) = self.vote_floor {
            return Vote { election_epoch: self.round, state: ServerState::Looking, version: 0, ..vote_floor };
        }
        let own_zxid = if is_participant { self.own.zxid } else { Zxid(i64::MIN) };
        let is_candidate = self.membership().is_participant(self.options.my_id) && self.own.zxid != LOST;
        // Nobody counts the vote of a server that listens. It shows empty servers that their ensemble is not new.
        let lost_epoch = self.listening.as_ref().map(|_| i64::from(self.lost_epoch.0));
        let own_epoch = lost_epoch.map_or(self.own.peer_epoch, |lost| lost.max(self.own.peer_epoch));
        Vote {
            leader: if is_candidate { self.options.my_id } else { NOBODY },
            zxid: if self.listening.is_some() { LOST } else { own_zxid },
            peer_epoch: if is_participant { own_epoch } else { i64::MIN },
            election_epoch: self.round,
            state: ServerState::Looking,
            version: 0,
        }
    }

    fn begin_round(&mut self, now: Instant) {
        self.state = Some(ServerState::Looking);
        self.avoided.retain(|_, (_, until)| now < *until);
        self.round = self.round.wrapping_add(1);
        self.votes.clear();
        self.established.clear();
        self.interval_ms = self.options.notification_interval_min_ms;
        self.propose(now, self.initial());
    }

    /// Makes `vote` the proposal of this round and broadcasts it.
    fn propose(&mut self, now: Instant, vote: Vote) {
        let (state, version) = (ServerState::Looking, 0);
        self.proposal = Vote { election_epoch: self.round, state, version, ..vote };
        self.final_at = None;
        self.reminded.clear();
        self.answered_rounds.clear();
        self.broadcast_vote(now);
    }

    /// Sends this server's vote to all other voters, and counts it locally (Apache's `sendNotifications`).
    ///
    /// If this server may have lost its data, it votes with the special zxid `LOST`. That vote is not counted. Its only
    /// purpose is to make the other voters reply.
    fn broadcast_vote(&mut self, now: Instant) {
        let my_id = self.options.my_id;
        for to in self.voters.iter().copied().filter(|to| *to != my_id).collect::<Vec<_>>() {
            self.send(to);
        }
        self.resend_at = now + Duration::from_millis(self.interval_ms);
        if self.voters.contains(&my_id) && self.initial().zxid != LOST {
            self.votes.insert(my_id, self.proposal);
        }
        self.evaluate(now);
    }

    /// Queues a notification to the server `to`, with this server's current vote.
    ///
    /// A server that may have lost its data votes with the zxid `LOST`, and needs to learn its peers' votes. To make
    /// the peers reply, it sends that vote with round 0. This works because round 0 is older than every real round. A
    /// looking peer always replies to a vote from an older round.
    fn send(&mut self, to: ServerId) {
        let vote = self.vote();
        let notification = Notification {
            state: self.state(),
            leader: vote.leader,
            zxid: vote.zxid,
            // If this server's vote must not count (its zxid is `LOST`), send the vote with round 0. Peers that are
            // looking for a leader then consider the vote outdated, and reply with their own votes.
            election_epoch: if vote.zxid == LOST { 0 } else { vote.election_epoch },
            peer_epoch: vote.peer_epoch,
            version: NOTIFICATION_VERSION,
            config: Some(self.text.clone()),
        };
        let same = |action: &ElectionAction| matches!(action, ElectionAction::Send { to: other, .. } if *other == to);
        if let Some(place) = self.actions.iter().position(same) {
            self.actions.remove(place);
        } else if self.actions.len() >= SENDS_MAX {
            let oldest = self.actions.iter().position(|action| matches!(action, ElectionAction::Send { .. }));
            if let Some(place) = oldest {
                self.actions.remove(place);
            }
        }
        self.actions.push_back(ElectionAction::Send { to, notification });
    }

    /// Counts a voter's notification while this server is looking (the loop of `lookForLeader`).
    fn count(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        let vote = Vote::of(notification);
        if !self.is_voter() {
            // Only voters are told the outcome. So others keep asking while any voter answers.
            self.resend_at = self.resend_at.min(now + RESEND_DELAY_MAX);
        }
        // Count the vote only if its candidate is a voter in the committed or the proposed configuration.
        if !self.voters.contains(&notification.leader) {
            if notification.state == ServerState::Looking && notification.leader == NOBODY {
                self.join_later_round(now, vote.election_epoch);
            }
            return;
        }
        match notification.state {
            ServerState::Looking => self.count_looking(now, from, vote),
            ServerState::Following | ServerState::Leading if self.is_silent(vote.leader) => {}
            ServerState::Following | ServerState::Leading => {
                self.count_established(now, from, vote, notification.config.as_deref())
            }
            ServerState::Observing => self.count_observing(now, from, vote),
        }
    }

    /// Counts the vote of a server that is still an observer, but is a voter in the proposed configuration.
    ///
    /// The `Observing` notification of such an observer must count as a vote. The observer leaves the election as soon
    /// as it learns that a candidate votes for itself. It then reports `Observing` and waits for that candidate to
    /// lead. If the candidate still waited for the observer's vote, both would wait forever.
    ///
    /// Seed 947 of the simulator found this deadlock.
    ///
    /// If the sender is already a voter in the committed configuration, its `Observing` notification is ignored.
    fn count_observing(&mut self, now: Instant, from: ServerId, vote: Vote) {
        if !self.membership().is_participant(from) && vote.election_epoch == self.round && vote.zxid != LOST {
            self.votes.insert(from, vote);
            self.evaluate(now);
        }
    }

    /// Handles a peer's vote that names no candidate. If that peer is in a later election round, this server switches
    /// to that round.
    ///
    /// Such a peer is being added by a reconfiguration. It cannot vote for itself until that reconfiguration is
    /// committed, so it may need this server's vote to find a candidate. But votes count only within the same round.
    /// Without the switch, each server would wait forever for the other to change rounds.
    fn join_later_round(&mut self, now: Instant, round: i64) {
        if round > self.round && self.final_at.is_none() {
            self.round = round;
            self.votes.clear();
            self.propose(now, self.initial());
        }
    }

    fn count_looking(&mut self, now: Instant, from: ServerId, vote: Vote) {
        if self.own.zxid == LOST || vote.zxid == LOST {
            return;
        }
        if self.final_at.is_some()
            && vote.election_epoch > self.round
            && !vote.is_better_than(&self.proposal, self.membership())
        {
            // Our proposal has a quorum and this vote is no better, so stay in this round and finish it.
            return;
        }
        if vote.election_epoch > self.round {
            self.round = vote.election_epoch;
            self.votes.clear();
            let initial = self.initial();
            let candidate = self.candidate_for(vote);
            let better = self.is_improvement(&candidate, &initial);
            self.votes.insert(from, vote);
            self.propose(now, if better { candidate } else { initial });
        } else if vote.election_epoch < self.round {
            // The sender is in an older round and must learn the current round from our vote. An Apache server ignores
            // a vote that names no candidate, so if we have none yet, adopt the sender's candidate.
            if self.is_voter() && !self.voters.contains(&self.proposal.leader) {
                self.propose(now, self.candidate_for(vote));
            }
        } else {
            self.votes.insert(from, vote);
            let candidate = self.candidate_for(vote);
            if self.is_improvement(&candidate, &self.proposal) {
                self.propose(now, candidate);
            } else {
                if self.proposal.is_better_than(&vote, self.membership()) && self.reminded.insert(from) {
                    self.send(from);
                }
                self.evaluate(now);
            }
        }
    }

    /// Whether the vote `candidate` should replace the vote `proposal`. Normally the better vote wins. But if
    /// `proposal` names a non-voter, `candidate` wins as long as it names a server with voting weight.
    fn is_improvement(&self, candidate: &Vote, proposal: &Vote) -> bool {
        let has_none = !self.voters.contains(&proposal.leader) && self.membership().weight(candidate.leader) != 0;
        !self.avoided.contains_key(&candidate.leader)
            && (has_none || candidate.is_better_than(proposal, self.membership()))
    }

    /// Returns the candidate that this server considers after receiving `vote`. Normally that is the candidate named in
    /// `vote`.
    ///
    /// There is one exception, for a *new voter*: a server that votes in the proposed configuration, but not yet in the
    /// committed one. A new voter may name itself if its history is newer than that of the candidate in `vote`.
    ///
    /// This exception prevents a deadlock. Suppose that the new voter logged the reconfiguration record, and the old
    /// leader then lost that record. The new voter now has a newer history than every candidate, so it cannot follow
    /// any of them. If the quorum needs the new voter, no candidate can establish an epoch.
    ///
    /// The only way out is for the new voter to become a candidate itself. Outside this exception, a new voter does not
    /// name itself, as in Apache's `getInitId`.
    ///
    /// Some voters may not know the proposed configuration, and would reject the new voter as a candidate. So the new
    /// voter names itself only in every second election round. In the other rounds it considers the candidate in
    /// `vote`, as usual.
    fn candidate_for(&self, vote: Vote) -> Vote {
        let my_id = self.options.my_id;
        let is_next_voter = self.configurations.is_participant(my_id) && !self.membership().is_participant(my_id);
        if is_next_voter && self.round % 2 == 0 && (self.own.peer_epoch, self.own.zxid) > (vote.peer_epoch, vote.zxid) {
            Vote { leader: my_id, ..self.own }
        } else {
            vote
        }
    }

    /// Checks whether the proposed leader has a quorum. If so, sets the time at which the election result becomes
    /// final.
    fn evaluate(&mut self, now: Instant) {
        let supporters = self.supporters(&self.votes, &self.proposal);
        self.is_early = false;
        if !self.configurations.contains_quorum(&supporters) {
            self.final_at = None;
            return;
        }
        let wait = Duration::from_millis(self.options.finalize_wait_ms);
        self.final_at.get_or_insert(now + wait);
        let is_absent = |voter: &ServerId| self.unreachable.contains(voter) || self.is_silent(*voter);
        let is_unanimous = self.voters.iter().all(|voter| supporters.contains(voter) || is_absent(voter));
        self.is_early = self.options.decide_early && is_unanimous && !self.unreachable.contains(&self.proposal.leader);
    }

    /// Counts the vote of a server that already has a leader (`receivedFollowingNotification`).
    fn count_established(&mut self, now: Instant, from: ServerId, vote: Vote, list: Option<&str>) {
        if vote.election_epoch == self.round {
            // Like Apache, store the vote as version 0, the old notification format. `agrees_with` then ignores the
            // epoch when it compares this vote with a new-format vote from a server that already has a leader. Only the
            // leader must match.
            self.votes.insert(from, Vote { version: 0, ..vote });
            let supporters = self.supporters(&self.votes, &vote);
            if self.has_quorum_to_join(&supporters) && self.check_leader(&self.votes, &vote) {
                self.decide(vote, &supporters);
                return;
            }
        }
        // Also record the vote in `established`, which keeps votes regardless of their election round. Servers that
        // follow the same leader can therefore form a quorum even if their rounds differ (ZOOKEEPER-1732).
        self.established.insert(from, vote);
        let supporters = self.supporters(&self.established, &vote);
        let has_quorum = self.has_quorum_to_join(&supporters) || self.completes_quorum(&supporters, list);
        if has_quorum && self.check_leader(&self.established, &vote) {
            self.round = vote.election_epoch;
            self.decide(vote, &supporters);
            return;
        }
        // A leader exists or is about to be elected. Resend the vote soon, regardless of the backoff.
        self.resend_at = self.resend_at.min(now + RESEND_DELAY_MAX);
        // Count the votes again, because our candidate may have lost a supporter. The sender may have voted for it
        // earlier in this round, before choosing another leader.
        self.evaluate(now);
    }

    /// Whether the leader named in `vote` has itself reported that it leads (`checkLeader`). Without this check,
    /// servers could keep electing a crashed leader.
    ///
    /// If `vote` names this server as the leader, there is no report to check. In that case, returns whether `vote` is
    /// from this server's current round.
    fn check_leader(&self, votes: &BTreeMap<ServerId, Vote>, vote: &Vote) -> bool {
        if vote.leader == self.options.my_id {
            return vote.election_epoch == self.round && self.initial().zxid != LOST;
        }
        votes.get(&vote.leader).is_some_and(|leaders| leaders.state == ServerState::Leading)
    }

    fn supporters(&self, votes: &BTreeMap<ServerId, Vote>, vote: &Vote) -> BTreeSet<ServerId> {
        votes.iter().filter(|(_, other)| vote.agrees_with(other)).map(|(id, _)| *id).collect()
    }

    /// Whether a leader has enough supporters for this server to join it.
    ///
    /// During a reconfiguration, a quorum of either the old or the new configuration is enough. Waiting for both
    /// quorums could take forever, because one of them may be incomplete until this server joins. Seed 332 of the
    /// simulator found that case. Joining early is safe, because the leader itself still needs both quorums.
    fn has_quorum_to_join(&self, supporters: &BTreeSet<ServerId>) -> bool {
        self.configurations.iter().any(|each| each.contains_quorum(supporters.iter().copied()))
    }

    /// Computes [`Outcome::reported_epoch`], the leader's epoch as reported by other servers.
    ///
    /// This function looks at the `supporters` that already have a leader, leaving out this server. If they form a
    /// quorum, it returns the lowest epoch that they report. Otherwise it returns 0. Taking the lowest epoch means that
    /// a single server cannot raise the result with a false claim.
    fn reported_epoch(&self, supporters: &BTreeSet<ServerId>) -> Epoch {
        let vote_of = |id: &ServerId| self.established.get(id).or_else(|| self.votes.get(id));
        let votes =
            supporters.iter().filter(|id| **id != self.options.my_id).filter_map(|id| Some((*id, vote_of(id)?)));
        let reports: BTreeMap<_, _> = votes.filter(|(_, vote)| vote.state != ServerState::Looking).collect();
        let lowest = reports.values().map(|vote| vote.peer_epoch).min().and_then(|epoch| u32::try_from(epoch).ok());
        let is_quorum = self.has_quorum_to_join(&reports.into_keys().collect());
        Epoch(lowest.filter(|_| is_quorum).unwrap_or(0))
    }

    fn decide(&mut self, vote: Vote, supporters: &BTreeSet<ServerId>) {
        let role = if vote.leader == self.options.my_id {
            ServerState::Leading
        } else if self.peer_type() == PeerType::Participant {
            ServerState::Following
        } else {
            ServerState::Observing
        };
        let reported_epoch = self.reported_epoch(supporters);
        let vote = Vote { state: role, version: 0, ..vote };
        self.state = Some(role);
        self.current = Some(vote);
        self.final_at = None;
        self.is_early = false;
        self.votes.clear();
        self.established.clear();
        (self.listening, self.vote_floor) = (None, None);
        let outcome = Outcome { leader: vote.leader, role, vote, supporters: supporters.clone(), reported_epoch };
        self.actions.push_back(ElectionAction::Elected(outcome));
        // Send the outcome to all voters, for two reasons. First, voters that are still looking learn who leads.
        // Second, the outcome becomes our last message, which we resend whenever a peer reconnects. Otherwise we would
        // resend our last vote, which might name a candidate that nobody follows.
        self.send_to_voters();
    }

    /// Sends this server's current vote to all other voters.
    pub fn send_to_voters(&mut self) {
        for peer in self.voters.iter().copied().filter(|peer| *peer != self.options.my_id).collect::<Vec<_>>() {
            self.send(peer);
        }
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
