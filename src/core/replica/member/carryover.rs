//! The state that a member carries over from one role to the next.

use std::collections::{BTreeMap, BTreeSet};

use super::preference::Preference;
use crate::ids::{Epoch, ServerId};
use crate::replica::event::DialId;
use crate::time::Instant;

/// Information from this server's earlier roles that affects its next election and its next role.
#[derive(Default)]
pub(crate) struct Carryover {
    /// The server to accept as leader without an election. It is set when a leader names its successor, or
    /// when this server reconnects to its leader to request a snapshot.
    designated: Option<ServerId>,
    /// Whether this server requests a snapshot the next time it tries to follow a leader. The flag is set when the
    /// leader's records do not match the local history.
    wants_snapshot: bool,
    /// The highest epoch that a member is known to have accepted from another leader. This server learns of such epochs
    /// while it leads. The next time it leads, it must choose a higher epoch, so that the member can join.
    higher_accepted_epoch: Epoch,
    /// The last leader that this member has declined since it served, with its epoch if it was established.
    declined: Option<(ServerId, Option<Epoch>)>,
    /// Whether that refusal proves nothing yet, so that no operator should act on it.
    is_decline_tentative: bool,
    /// Whether the tree's digest has differed from a leader's. A snapshot ends this, and so does leading.
    has_wrong_tree: bool,
    /// If this member leads next, the timeouts of the sessions count from this time at the earliest.
    grace_until: Instant,
    /// See `zab::Options::unfinished_diffs`. The set is emptied when this member serves again.
    unfinished_diffs: BTreeSet<ServerId>,
    /// The members whose last vote had another member list. A voter's entry has the servers of that list.
    other_lists: BTreeMap<ServerId, Vec<ServerId>>,
    /// See `zab::Options::earlier_hold`.
    earlier_hold: Instant,
    preference: Preference,
    last_dial: u32,
}

impl Carryover {
    /// Records that the member list of `server` differs, and for whom it vouches. Returns true if it agreed before.
    pub(super) fn note_other_list(&mut self, server: ServerId, listed: Vec<ServerId>) -> bool {
        self.other_lists.insert(server, listed).is_none()
    }

    pub(super) fn note_same_list(&mut self, server: ServerId) {
        self.other_lists.remove(&server);
    }

    pub(super) fn listed_by_others(&self) -> impl Iterator<Item = ServerId> {
        self.other_lists.values().flatten().copied()
    }

    /// Call this at the end of a term. Its leases may last `until` then.
    pub(super) fn note_hold(&mut self, until: Instant) {
        self.earlier_hold = self.earlier_hold.max(until);
    }

    pub(super) const fn earlier_hold(&self) -> Instant {
        self.earlier_hold
    }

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

    /// Notes that this member declines `leader`. Returns whether it has just declined this established epoch, or an
    /// earlier one. The leadership may change sooner than the member tries again. If the leader `may_lag`, the first
    /// refusal is not [reported](Self::declined).
    pub(super) fn decline(&mut self, leader: ServerId, established: Option<Epoch>, may_lag: bool) -> bool {
        self.is_decline_tentative = may_lag && self.declined.is_none();
        let before = self.declined.replace((leader, established)).and_then(|(_, epoch)| epoch);
        before.is_some() && before <= established
    }

    pub(super) fn declined(&self) -> Option<ServerId> {
        self.declined.filter(|_| !self.is_decline_tentative).map(|(leader, _)| leader)
    }

    pub(super) const fn has_wrong_tree(&self) -> bool {
        self.has_wrong_tree
    }

    /// Returns the previous value.
    pub(super) const fn set_wrong_tree(&mut self, is_wrong: bool) -> bool {
        std::mem::replace(&mut self.has_wrong_tree, is_wrong)
    }

    pub(super) const fn unfinished_diffs(&self) -> &BTreeSet<ServerId> {
        &self.unfinished_diffs
    }

    pub(super) fn note_unfinished_diffs(&mut self, members: &BTreeSet<ServerId>) {
        self.unfinished_diffs.clone_from(members);
    }

    pub(super) fn note_serving(&mut self) {
        self.unfinished_diffs.clear();
        (self.declined, self.has_wrong_tree) = (None, false);
    }

    pub(super) const fn give_grace(&mut self, until: Instant) {
        self.grace_until = until;
    }

    pub(super) const fn grace_until(&self) -> Instant {
        self.grace_until
    }

    pub(super) const fn preference(&mut self) -> &mut Preference {
        &mut self.preference
    }

    /// Allocates the id of the next connection to a leader.
    pub(super) const fn next_dial_id(&mut self) -> DialId {
        self.last_dial += 1;
        DialId(self.last_dial)
    }
}
