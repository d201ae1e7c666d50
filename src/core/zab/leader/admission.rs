//! Limits the connections on the quorum port, and ranks them.
//!
//! As in Apache, any server may follow. A *non-member* is a server that no configuration lists yet, or any longer. It
//! never counts towards a quorum, and has no influence on the epoch.
//!
//! Anybody who reaches the port can open connections and stay silent, or pose as many non-members. Such connections
//! must neither lock out a member nor use unbounded memory.

use super::link::{Handshake, Link};
use super::{Leader, LinkId};
use crate::ids::ServerId;
use crate::time::Instant;

/// The maximum number of non-members that may be connected at once. No real ensemble adds more servers at a time.
pub(super) const NON_MEMBERS_MAX: usize = 32;

/// How much a leader depends on a learner. The caller limits send queues and snapshot transfers by rank, so that less
/// important learners cannot crowd out voters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LearnerRank {
    /// The leader may need this learner for a quorum.
    Voter,
    /// A non-voting member.
    Observer,
    /// A server that no configuration lists, or a peer that has not identified itself.
    Unknown,
}

impl Leader {
    /// How much the leader depends on the learner on this link.
    pub fn rank(&self, link: LinkId) -> LearnerRank {
        match self.links.get(&link) {
            Some(link) if self.options.counts_for_epoch(link.server, link.observer) => LearnerRank::Voter,
            Some(link) if link.stage > Handshake::Greeting && !self.is_non_member(link) => LearnerRank::Observer,
            _ => LearnerRank::Unknown,
        }
    }

    /// The server on this link, if it is in neither the committed nor the proposed configuration.
    pub fn non_member(&self, link: LinkId) -> Option<ServerId> {
        self.links.get(&link).filter(|link| self.is_non_member(link)).map(|link| link.server)
    }

    #[cfg(test)]
    pub(super) fn has_link(&self, link: LinkId) -> bool {
        self.links.contains_key(&link)
    }

    /// Returns the link of `server`, and a flag that is true if the server is following and false if it is still
    /// joining. Returns `None` if the server is absent. A server that is following also counts as absent after more
    /// than one tick of silence.
    pub fn active_link(&self, now: Instant, server: ServerId) -> Option<(LinkId, bool)> {
        let tick = 2 * self.options.settings.half_tick();
        let (id, link) =
            self.links.iter().find(|(_, link)| link.stage > Handshake::Greeting && link.server == server)?;
        let follows = link.stage == Handshake::Serving;
        (!follows || now.since(link.last_received) <= tick).then_some((*id, follows))
    }

    fn is_non_member(&self, link: &Link) -> bool {
        link.stage > Handshake::Greeting && !self.options.configurations.is_member(link.server)
    }

    /// Closes the oldest link that has not sent its first packet yet. If there is none, closes the oldest link of an
    /// non-member. Returns false if all links belong to members.
    pub(super) fn evict_link(&mut self) -> bool {
        let oldest =
            |is_wanted: &dyn Fn(&Link) -> bool| self.links.iter().find(|(_, link)| is_wanted(link)).map(|(id, _)| *id);
        let silent = oldest(&|link: &Link| link.stage == Handshake::Greeting);
        let Some(link) = silent.or_else(|| oldest(&|link: &Link| self.is_non_member(link))) else { return false };
        self.close(link, "too many connections, and this is the oldest one not from a member".to_owned());
        true
    }

    /// Disconnects the oldest non-member if there are too many. Called after the first packet of each connection.
    pub(super) fn limit_non_members(&mut self) {
        let non_members: Vec<_> =
            self.links.iter().filter(|(_, link)| self.is_non_member(link)).map(|(id, _)| *id).collect();
        if non_members.len() > NON_MEMBERS_MAX {
            self.close(
                non_members[0],
                format!("more than {NON_MEMBERS_MAX} servers that are not in the configuration"),
            );
        }
    }
}
