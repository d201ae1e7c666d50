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
//! - Every voter has answered: the server votes for the best reported candidate, and never for a worse one. If the
//!   writes that this server lost still exist anywhere, one of those voters has them.
//! - A leader exists: the server follows it. After synchronization, the server's history counts as complete.
//!
//! A non-voter does not listen, because it cannot affect an election. During an election, it may receive a newer
//! configuration that makes it a voter. It then starts listening.
//!
//! Data of epoch 0 does not count as ensemble data. A standalone server wrote it, so no quorum has acknowledged it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Election, LOST};
use crate::election::Vote;
use crate::ids::{Epoch, ServerId, Zxid};
use crate::time::Instant;
use crate::wire::election::{Notification, ServerState};

/// How long a new ensemble waits for members that do not answer, as a multiple of `finalizeWait`. With the default
/// `finalizeWait` of 200 ms, the ensemble waits 2 s.
const STARTUP_WAIT_FACTOR: u32 = 10;

/// What this server has learned from the other servers' votes before it casts its own.
#[derive(Debug)]
pub(super) struct Listening {
    /// Whether the ensemble is known to have data.
    knows_of_data: bool,
    /// Whether a received vote has shown that the ensemble already has a history, written under an elected leader.
    has_seen_history: bool,
    /// The most recent vote received from each connected voter.
    received: BTreeMap<ServerId, Vote>,
    /// The deadline at which this server stops waiting for the remaining voters and casts its vote. It is set only
    /// while the ensemble appears to be new: a quorum has answered, and no answer shows ensemble data.
    pub(super) vote_at: Option<Instant>,
}

/// Whether `vote` shows that the ensemble has a leader, or had one earlier. If so, this server assumes that the
/// ensemble has data.
fn shows_data(vote: &Vote, accepted_epoch: Epoch) -> bool {
    vote.state != ServerState::Looking || has_history(vote, accepted_epoch)
}

/// Whether this vote shows that the ensemble has a history that was written under an elected leader.
///
/// A vote with an epoch but no transactions shows a history only if that epoch is later than `accepted_epoch`.
/// Otherwise it only shows that the first leader of a new ensemble failed before writing anything.
fn has_history(vote: &Vote, accepted_epoch: Epoch) -> bool {
    let is_begun = vote.peer_epoch > 0 && (vote.zxid > Zxid::ZERO || vote.peer_epoch > i64::from(accepted_epoch.0));
    vote.zxid != LOST && (vote.zxid.epoch() > Epoch(0) || is_begun)
}

impl Election {
    /// Like [`Election::start`], but collects the other servers' votes before voting. `knows_of_data` is true if this
    /// server already knows that the ensemble is not new.
    pub fn listen(
        &mut self,
        now: Instant,
        last_logged: Zxid,
        [current_epoch, accepted_epoch]: [Epoch; 2],
        knows_of_data: bool,
    ) {
        self.own.zxid = last_logged;
        self.own.peer_epoch = i64::from(current_epoch.0);
        self.accepted_epoch = accepted_epoch;
        self.is_in_doubt = true;
        self.begin_to_listen(knows_of_data);
        self.begin_round(now);
        self.vote_if_ready(now);
    }

    /// If this server is a voter, starts listening: it collects the other servers' votes before it votes itself.
    fn begin_to_listen(&mut self, knows_of_data: bool) {
        let listening = Listening { knows_of_data, has_seen_history: false, received: BTreeMap::new(), vote_at: None };
        self.listening = self.is_voter().then_some(listening);
        self.vote_floor = None;
    }

    /// Returns whether this server must restart its election after a configuration change. A server that cannot prove
    /// that its history is complete must first listen to the other votes, but only while it is a voter. Such a server
    /// therefore restarts the election when it becomes a voter or stops being one.
    ///
    /// `had_vote` tells whether this server was a voter before the change.
    pub(super) fn restart_if_voter_changed(&mut self, had_vote: bool) -> bool {
        let has_changed = self.is_in_doubt && self.is_voter() != had_vote;
        if has_changed {
            // The configuration has changed, so the ensemble has had a leader and is not new. `knows_of_data` is
            // therefore `true`.
            self.begin_to_listen(true);
        }
        has_changed
    }

    /// Whether another server's vote has shown that the ensemble already has a history. This is tracked only in the
    /// listening phase, before this server casts its own vote. During that phase, the result stays true even if the
    /// other server fails.
    pub fn has_seen_history(&self) -> bool {
        self.listening.as_ref().is_some_and(|listening| listening.has_seen_history)
    }

    /// The voters whose answers this server still waits for in its listening phase.
    pub fn waits_for(&self) -> impl Iterator<Item = ServerId> {
        let received = self.listening.as_ref().map(|listening| &listening.received);
        let my_id = self.options.my_id;
        let others = self.voters.iter().copied().filter(move |voter| *voter != my_id);
        others.filter(move |voter| received.is_some_and(|received| !received.contains_key(voter)))
    }

    /// Handles a voter's notification during the listening phase.
    pub(super) fn record_vote(&mut self, now: Instant, from: ServerId, notification: &Notification) {
        let Some(listening) = &mut self.listening else { return };
        let vote = Vote::of(notification);
        // Once a peer has reported a history, the flag stays set even if that peer disconnects.
        listening.has_seen_history |= has_history(&vote, self.accepted_epoch);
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
        let Some(Listening { knows_of_data, has_seen_history, received, vote_at }) = &self.listening else { return };
        let my_id = self.options.my_id;
        // Ignore votes that name this server as leader. This server has not voted since it started listening, so they
        // must be based on its earlier history. It may have lost that history with its disk.
        let answers = || {
            received
                .iter()
                .filter(|(_, vote)| vote.state == ServerState::Looking && vote.leader != my_id || vote.zxid == LOST)
        };
        let is_complete = self.voters.iter().all(|voter| *voter == my_id || answers().any(|(from, _)| from == voter));
        let accepted_epoch = self.accepted_epoch;
        let is_new =
            !knows_of_data && !has_seen_history && !received.values().any(|vote| shows_data(vote, accepted_epoch));
        let is_enough = is_new && self.is_quorum(&received.keys().copied().chain([my_id]).collect());
        let wait = Duration::from_millis(self.options.finalize_wait_ms) * STARTUP_WAIT_FACTOR;
        let due = is_enough.then(|| vote_at.unwrap_or(now + wait));
        if !is_complete && due.is_none_or(|due| now < due) {
            self.listening.as_mut().expect("the server is listening").vote_at = due;
            return;
        }
        // A former standalone server must win against servers that have no data. Its transactions have epoch 0, which
        // `shows_data` does not count. So here, any zxid above zero also counts as data.
        let has_data = |vote: &Vote| shows_data(vote, accepted_epoch) || vote.zxid > Zxid::ZERO;
        let best = answers().map(|(_, vote)| *vote).filter(has_data).max_by_key(Vote::rank);
        self.listening = None;
        // Set `vote_floor` to the best candidate that the other voters reported. From now on, this server never votes
        // for a worse candidate. No floor is needed if this server ranks at least as high as the best candidate.
        let own = self.initial().rank();
        self.vote_floor = best.filter(|best| best.rank() > own);
        self.begin_round(now);
    }
}
