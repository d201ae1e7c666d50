//! The state that a member carries over from one role to the next.

use crate::election::Outcome;
use crate::ids::{Epoch, ServerId};
use crate::replica::event::DialId;

/// Information from this server's earlier roles that affects its next election and its next role.
#[derive(Default)]
pub(crate) struct Carryover {
    /// The server to accept as leader without an election. It is set when a reconfiguration names the next leader, or
    /// when this server reconnects to its leader to request a snapshot.
    designated: Option<ServerId>,
    /// Whether this server requests a snapshot the next time it tries to follow a leader. The flag is set when the
    /// leader's records do not match the local history.
    wants_snapshot: bool,
    /// The highest epoch that a member is known to have accepted from another leader. This server learns of such epochs
    /// while it leads. The next time it leads, it must choose a higher epoch, so that the member can join.
    higher_accepted_epoch: Epoch,
    /// The winner of the last election, if this member voted for it.
    voted_for: Option<ServerId>,
    last_dial: u32,
}

impl Carryover {
    pub(super) const fn designated(&self) -> Option<ServerId> {
        self.designated
    }

    /// Sets the designated next leader. `None` means that an election must choose the leader.
    pub(super) const fn designate(&mut self, leader: Option<ServerId>) {
        self.designated = leader;
    }

    pub(super) const fn take_designated(&mut self) -> Option<ServerId> {
        self.designated.take()
    }

    /// Plans to reconnect to `leader` without an election, and to request a snapshot.
    pub(super) const fn request_snapshot_from(&mut self, leader: ServerId) {
        self.wants_snapshot = true;
        self.designated = Some(leader);
    }

    pub(super) fn take_snapshot_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_snapshot)
    }

    /// Returns the highest epoch that another member is known to have promised to a different leader. The next time
    /// this server leads, it must choose a higher epoch.
    pub(super) const fn higher_accepted_epoch(&self) -> Epoch {
        self.higher_accepted_epoch
    }

    pub(super) fn note_accepted_epoch(&mut self, epoch: Epoch) {
        self.higher_accepted_epoch = self.higher_accepted_epoch.max(epoch);
    }

    /// Remembers whether this member has voted for the winner of an election.
    pub(super) fn note_outcome(&mut self, outcome: &Outcome, my_id: ServerId) {
        let has_voted = outcome.supporters.contains(&my_id) && outcome.reported_epoch == Epoch(0);
        // A learner may reconnect to its leader just to request a snapshot. No new vote takes place, so the outcome
        // lists no supporters. In that case, the learner's earlier vote for this leader still stands.
        let has_returned = outcome.supporters.is_empty() && self.has_voted_for(outcome.leader);
        self.voted_for = (has_voted || has_returned).then_some(outcome.leader);
    }

    pub(super) fn has_voted_for(&self, leader: ServerId) -> bool {
        self.voted_for == Some(leader)
    }

    /// Allocates the id of the next connection to a leader.
    pub(super) const fn next_dial_id(&mut self) -> DialId {
        self.last_dial += 1;
        DialId(self.last_dial)
    }
}
