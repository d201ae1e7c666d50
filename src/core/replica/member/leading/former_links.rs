//! What a leader remembers of the links that have closed. Their learners may still have client connections.

use std::collections::{BTreeMap, VecDeque};

use crate::ids::ServerId;
use crate::replica::event::LinkId;
use crate::session::{Hold, Owner, Sessions};
use crate::time::Instant;
use crate::zab::LINKS_MAX;

#[derive(Default)]
pub(super) struct FormerLinks {
    /// The holds of the learners that are gone, oldest first.
    holds: VecDeque<Hold>,
    /// The link on which each learner last joined, and which owns its sessions.
    joined: BTreeMap<ServerId, LinkId>,
}

/// A learner reports all its live sessions again before it gets a lease on a new link.
fn supersedes(newer: &Hold, older: &Hold) -> bool {
    newer.owner == older.owner && newer.until >= older.until
}

impl FormerLinks {
    pub(super) fn add_hold(&mut self, hold: Hold) {
        self.holds.retain(|older| !supersedes(&hold, older));
        // Only a peer that does not follow the protocol reconnects often enough to reach this limit.
        self.holds.truncate(LINKS_MAX - 1);
        self.holds.push_back(hold);
    }

    /// The holds that last beyond `cutoff`. Drops the others, and those that a `present` one supersedes.
    pub(super) fn holds(&mut self, cutoff: Instant, present: &[Hold]) -> impl Iterator<Item = Hold> + use<'_> {
        self.holds.retain(|hold| cutoff < hold.until && !present.iter().any(|newer| supersedes(newer, hold)));
        self.holds.iter().copied()
    }

    /// Bounds the memory for a peer that connects under many ids.
    pub(super) fn limit(&mut self, is_member: impl Fn(ServerId) -> bool) {
        if self.joined.len() > LINKS_MAX {
            self.joined.retain(|server, _| is_member(*server));
        }
    }

    /// Gives a learner that has joined on `link` the sessions of its former link.
    pub(super) fn note_joined(&mut self, server: ServerId, link: LinkId, sessions: &mut Sessions) {
        let Some(former) = self.joined.insert(server, link) else { return };
        let (former, new) = (Owner::learner(former.0), Owner::learner(link.0));
        sessions.replace_owner(former, new);
        self.holds.iter_mut().filter(|hold| hold.owner == former).for_each(|hold| hold.owner = new);
    }
}
