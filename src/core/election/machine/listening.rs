//! The election rules for a server that cannot prove that its history is complete. The server *listens* first: it
//! collects the other servers' votes before it votes itself.
//!
//! Such a server may be new, or it may have lost its disk and, with it, acknowledged writes. In the second case, its
//! vote could help to elect a leader that lacks these writes (ZOOKEEPER-2325). Only the other servers know which case
//! applies.
//!
//! To get their answers, the listening server sends them a vote that is never counted ([`LOST`]). Its next step depends
//! on those answers:
//!
//! - A quorum has answered, and no answer shows ensemble data: the ensemble is new. The server votes normally, but
//!   first gives the remaining voters time to answer ([`STARTUP_WAIT_FACTOR`]). One of them may be a formerly
//!   standalone server that has all the data and starts late.
//! - The voters that have answered suffice (`Membership::suffices`): the server votes for the best reported candidate,
//!   and never for a worse one. If the writes that this server lost still exist anywhere, one of those voters has them.
//! - A leader exists: the server follows it. After synchronization, the server's history counts as complete.
//!
//! Only a voter of the committed configuration listens. During an election, another server may receive a newer
//! configuration that makes it one. It then starts listening.
//!
//! Answers can be stale. So our leaders apply the same rule again in discovery. Only with an Apache leader does safety
//! depend on this module.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Election, LOST, NOBODY};
use crate::election::Vote;
use crate::ids::{Epoch, ServerId, Zxid};
use crate::time::Instant;
use crate::wire::election::{Notification, ServerState};
use crate::wire::trust::Trust;

/// How long a new ensemble waits for members that do not answer, as a multiple of `finalizeWait`. With the default
/// `finalizeWait` of 200 ms, the ensemble waits 2 s.
const STARTUP_WAIT_FACTOR: u32 = 10;

/// What this server has learned from the other servers' votes before it casts its own.
#[derive(Debug, Default)]
pub(super) struct Listening {
    /// The most recent vote received from each connected voter.
    received: BTreeMap<ServerId, Vote>,
    /// The deadline at which this server stops waiting for the remaining voters and casts its vote. It is set only
    /// while the ensemble appears to be new: a quorum has answered, and no answer shows ensemble data.
    pub(super) vote_at: Option<Instant>,
}

impl Election {
    /// Like [`Election::start`], but collects the other servers' votes before voting. `trust` is `Empty` or
    /// `Recovering`.
    pub fn listen(&mut self, now: Instant, last_logged: Zxid, [current, accepted]: [Epoch; 2], trust: Trust) {
        (self.own.zxid, self.own.peer_epoch) = (last_logged, i64::from(current.0));
        (self.accepted_epoch, self.trust) = (accepted, trust);
        self.begin_to_listen();
        self.begin_round(now);
        self.vote_if_ready(now);
    }

    /// Call this before [`Self::listen`], with the end of this server's damaged or missing files, or with zero.
    pub const fn note_lost_records(&mut self, through: Zxid) {
        self.lost_epoch = through.epoch();
    }

    /// If this server is a voter, starts listening: it collects the other servers' votes before it votes itself.
    fn begin_to_listen(&mut self) {
        self.listening = self.membership().is_participant(self.options.my_id).then(Listening::default);
        self.vote_floor = None;
    }

    /// Returns whether this server must restart its election after a configuration change. A server that cannot prove
    /// that its history is complete must first listen to the other votes, but only while it is a voter. Such a server
    /// therefore restarts the election when it becomes a voter or stops being one.
    ///
    /// `had_vote` tells whether this server was a voter before the change.
    pub(super) fn restart_if_voter_changed(&mut self, had_vote: bool) -> bool {
        let has_vote = self.membership().is_participant(self.options.my_id);
        let has_changed =
            self.state == Some(ServerState::Looking) && self.trust != Trust::Complete && has_vote != had_vote;
        if has_changed {
            // The configuration has changed, so the ensemble has had a leader and is not new.
            self.trust = Trust::Recovering;
            self.begin_to_listen();
        }
        has_changed
    }

    /// Whether this election has shown, or confirmed, that this server may have lost a part of the ensemble's history.
    pub fn is_recovering(&self) -> bool {
        self.trust == Trust::Recovering
    }

    /// The other voters whose votes are missing or do not count. Empty unless this server is looking.
    pub fn waits_for(&self) -> impl Iterator<Item = ServerId> {
        let answers = self.listening.as_ref().map_or(&self.votes, |listening| &listening.received);
        let is_missing = move |voter: &ServerId| *voter != self.options.my_id && !answers.contains_key(voter);
        self.voters.iter().copied().filter(is_missing).filter(|_| self.state == Some(ServerState::Looking))
    }

    /// Handles a voter's notification during the listening phase.
    pub(super) fn record_vote(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        let Some(listening) = &mut self.listening else { return };
        let vote = Vote::of(notification);
        let current = Epoch(u32::try_from(vote.peer_epoch).unwrap_or(0));
        self.trust = self.trust.after_seeing(current, vote.zxid.max(Zxid::ZERO), self.accepted_epoch);
        if vote.leader == NOBODY && vote.zxid == LOST {
            // The peer has diverged, so it shows only that a history exists.
            return self.forget_vote(from);
        }
        let is_first = listening.received.insert(from, vote).is_none();
        if is_first && vote.state == ServerState::Looking {
            // The peer may also be listening, so it needs an answer. Answer only once, or the two servers would answer
            // each other forever.
            self.send(from);
        }
        if vote.state == ServerState::Looking {
            self.vote_if_ready(now);
        } else {
            self.count(now, from, notification);
        }
    }

    /// Forgets the last vote of `peer` when its connection closes, because that vote may become outdated.
    pub(super) fn forget_vote(&mut self, peer: ServerId) {
        if let Some(listening) = &mut self.listening {
            listening.received.remove(&peer);
        }
    }

    /// Ends the listening phase and starts to vote, if the other servers' answers so far allow it. The module
    /// documentation lists the conditions.
    pub(super) fn vote_if_ready(&mut self, now: Instant) {
        let Some(Listening { received, vote_at }) = &self.listening else { return };
        let my_id = self.options.my_id;
        // A vote may name this server for a history that it has lost. It counts too, or its sender could keep it forever.
        // If this server wins with it, discovery finds the better history, and the next round has fresh votes.
        // A vote for an avoided candidate is an answer too, unless that candidate would become the floor (seed 7023266).
        let own = Vote { leader: my_id, ..self.own }.rank();
        let is_usable = |vote: &Vote| !self.avoided.contains_key(&vote.leader) || vote.rank() < own;
        let answers = || received.iter().filter(|(_, vote)| vote.state == ServerState::Looking && is_usable(vote));
        let answered: BTreeSet<_> = answers().map(|(from, _)| *from).chain([my_id]).collect();
        let complete = answers().filter(|(_, vote)| vote.zxid != LOST).map(|(from, _)| *from).collect();
        let is_complete = self.membership().suffices(&answered, &complete);
        let is_new = self.trust == Trust::Empty && received.values().all(|vote| vote.state == ServerState::Looking);
        let heard: Vec<_> = received.keys().copied().chain([my_id]).collect();
        let is_enough = is_new && self.configurations.contains_quorum(&heard);
        let wait = Duration::from_millis(self.options.finalize_wait_ms) * STARTUP_WAIT_FACTOR;
        let due = is_enough.then(|| vote_at.unwrap_or(now + wait));
        if !is_complete && due.is_none_or(|due| now < due) {
            self.listening.as_mut().expect("the server is listening").vote_at = due;
            return;
        }
        // Empty servers are all alike, so only a candidate with an epoch or a record can be the floor.
        let has_data = |vote: &Vote| vote.zxid != LOST && (vote.peer_epoch > 0 || vote.zxid > Zxid::ZERO);
        let best = answers().map(|(_, vote)| *vote).filter(has_data).max_by_key(Vote::rank);
        self.listening = None;
        // Set `vote_floor` to the best candidate that the other voters reported. From now on, this server never votes
        // for a worse candidate. No floor is needed if this server ranks at least as high as the best candidate.
        self.vote_floor = best.filter(|best| best.rank() > own);
        self.begin_round(now);
    }
}
