//! A member whose history may lack acknowledged writes: it has no data, or had none when it last joined.
//!
//! A member without data may be new, or may have lost its disk. It listens before it votes
//! ([`Election::listen`](crate::election::Election::listen)). If the ensemble has data, the member first saves a mark that its history is
//! in doubt, and then joins. Its acknowledgements count, but no election counts its vote, and no leader wins an epoch with it. When
//! everything that the leader sent before UPTODATE is durable, it has all writes that it can have acknowledged, and removes the mark. That
//! includes proposals of this epoch: a leader still counts acknowledgements from before the disk loss, and sends these proposals again
//! before UPTODATE.

use super::{Ensemble, Role};
use crate::election::{Outcome, Vote};
use crate::ids::{Epoch, Zxid};
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::storage::epochs::EpochChange;

/// Ticks after which a member that does not vote logs which answers it is waiting for.
const WAIT_TICKS: u32 = 5;

/// Whether the leader's vote shows existing data, from an ensemble or a formerly standalone server.
fn has_past(vote: &Vote) -> bool {
    vote.peer_epoch > 0 || vote.zxid > Zxid::ZERO
}

impl Ensemble {
    /// Whether this member may have lost acknowledged writes, so that its vote must not count.
    pub(super) fn is_in_doubt(&self) -> bool {
        // Ignore acceptedEpoch: it may have been promised to a leader that was never established.
        let is_empty = self.epochs.current == Epoch(0) && self.log_end == Zxid::ZERO;
        !self.options.is_new && (self.epochs.in_doubt || is_empty)
    }

    /// Starts an election. A member in doubt listens before it votes.
    pub(super) fn look(&mut self, now: Now, current: Epoch) {
        self.has_told_wait = false;
        if self.is_in_doubt() && !self.has_refused() {
            let epochs = [current, self.epochs.accepted];
            self.election.listen(now.instant, self.log_end, epochs, self.epochs.in_doubt);
        } else {
            self.election.start(now.instant, self.zxid_to_vote_with(), current);
        }
    }

    /// Whether this member counts towards the quorum that establishes the leader's epoch.
    pub(super) fn is_counted_by(&self, outcome: &Outcome) -> bool {
        !self.is_in_doubt() || outcome.supporters.contains(&self.options.my_id)
    }
}

impl Replica {
    /// Whether this member has no vote until it has a leader's history.
    pub fn is_in_doubt(&self) -> bool {
        self.ensemble.as_deref().is_some_and(Ensemble::is_in_doubt)
    }

    /// Called after an election. Saves whether this member's history is in doubt, before it starts to lead or follow.
    pub(super) fn note_doubt(&mut self, outcome: &Outcome) {
        let ensemble = self.ensemble.as_deref().expect("only members vote");
        let is_leader = outcome.leader == ensemble.options.my_id;
        if is_leader && ensemble.epochs.in_doubt {
            if !ensemble.options.is_new {
                tracing::warn!(
                    target: "ensemble",
                    "leading although this member may have lost acknowledged writes: no other voter has a better history"
                );
            }
            self.save_doubt(false);
        } else if !is_leader && !ensemble.epochs.in_doubt && ensemble.is_in_doubt() && has_past(&outcome.vote) {
            tracing::warn!(
                target: "ensemble",
                leader = outcome.leader.0,
                "this member has no data but the ensemble has, joining without a vote until it has the leader's history"
            );
            self.save_doubt(true);
        }
    }

    /// Saves the mark when a member without data learns that the ensemble has data. Otherwise, after a restart, it
    /// could elect another empty member while those with data are down (seed 101098 of the simulator).
    pub(super) fn note_history_of_others(&mut self) {
        let Some(ensemble) = self.ensemble.as_deref() else { return };
        if ensemble.election.has_heard_history() && !ensemble.epochs_to_be().in_doubt {
            self.save_doubt(true);
        }
    }

    /// Logs which voters this member is waiting for, if it has not voted for a while.
    pub(super) fn may_tell_wait(&mut self, now: Now) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        let patience = ensemble.ticks(WAIT_TICKS);
        if ensemble.has_told_wait || now.instant.since(ensemble.looking_since) < patience {
            return;
        }
        let missing: Vec<_> = ensemble.election.waits_for().map(|voter| voter.0).collect();
        if !matches!(ensemble.role, Role::Looking) || missing.is_empty() {
            return;
        }
        ensemble.has_told_wait = true;
        tracing::warn!(
            target: "ensemble",
            ?missing,
            "not voting until the missing voters answer or there is a leader: this member may have lost acknowledged writes. Start the \
             missing voters. If they are lost for good, or this member is new, create the file `initialize` in its dataDir and restart it: \
             it then votes with the data that it has"
        );
    }

    fn save_doubt(&mut self, in_doubt: bool) {
        self.save_epochs(EpochChange { in_doubt: Some(in_doubt), ..EpochChange::default() });
    }

    /// Removes the mark, so that this member votes, if everything that came before UPTODATE is durable.
    pub(super) fn may_end_doubt(&mut self) {
        let Some(Ensemble { role: Role::Following(following), log_durable, .. }) = self.ensemble.as_deref_mut() else {
            return;
        };
        if following.proves_at.take_if(|at| *log_durable >= *at).is_some() {
            tracing::info!(target: "ensemble", "received the leader's history, voting from now on");
            self.save_doubt(false);
        }
    }
}
