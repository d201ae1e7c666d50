//! Limits the connections on the quorum port, and ranks them.
//!
//! As in Apache, any server may follow. An *unknown* server is one that no configuration lists yet, or any longer. It
//! never counts towards a quorum, and has no influence on the epoch.
//!
//! Anybody who reaches the port can open connections and stay silent, or pose as many unknown servers. Such connections
//! must neither lock out a member nor use unbounded memory.

use super::link::{Handshake, Link};
use super::{Leader, LinkId};
use crate::ids::ServerId;
use crate::time::Instant;

/// The maximum number of unknown servers that may be connected at once. No real ensemble adds more servers at a time.
const UNKNOWN_MAX: usize = 32;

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
            Some(link) if self.options.decides_term(link.server, link.observer) => LearnerRank::Voter,
            Some(link) if link.stage > Handshake::Greeting && !self.is_unknown(link) => LearnerRank::Observer,
            _ => LearnerRank::Unknown,
        }
    }

    /// The server on this link, if it is in neither the committed nor the proposed configuration.
    pub fn unknown_server(&self, link: LinkId) -> Option<ServerId> {
        self.links.get(&link).filter(|link| self.is_unknown(link)).map(|link| link.server)
    }

    #[cfg(test)]
    pub(super) fn has_link(&self, link: LinkId) -> bool {
        self.links.contains_key(&link)
    }

    /// Returns the link of `server`, and a flag that is true if the server is following and false if it is still
    /// joining. Returns `None` if the server is absent. A server that is following also counts as absent after more
    /// than one tick of silence.
    pub fn present(&self, now: Instant, server: ServerId) -> Option<(LinkId, bool)> {
        let tick = 2 * self.options.settings.half_tick();
        let (id, link) =
            self.links.iter().find(|(_, link)| link.stage > Handshake::Greeting && link.server == server)?;
        let follows = link.stage == Handshake::Serving;
        (!follows || now.since(link.heard) <= tick).then_some((*id, follows))
    }

    fn is_unknown(&self, link: &Link) -> bool {
        link.stage > Handshake::Greeting && !self.options.is_member(link.server)
    }

    /// Closes the oldest link that has not sent its first packet yet. If there is none, closes the oldest link of an
    /// unknown server. Returns false if all links belong to members.
    pub(super) fn make_room_for_link(&mut self) -> bool {
        let oldest =
            |is_wanted: &dyn Fn(&Link) -> bool| self.links.iter().find(|(_, link)| is_wanted(link)).map(|(id, _)| *id);
        let silent = oldest(&|link: &Link| link.stage == Handshake::Greeting);
        let Some(link) = silent.or_else(|| oldest(&|link: &Link| self.is_unknown(link))) else { return false };
        self.close(link, "too many connections, and this is the oldest one not from a member".to_owned());
        true
    }

    /// Disconnects the oldest unknown server if there are too many. Called after the first packet of each connection.
    pub(super) fn limit_unknown_servers(&mut self) {
        let unknown: Vec<_> = self.links.iter().filter(|(_, link)| self.is_unknown(link)).map(|(id, _)| *id).collect();
        if unknown.len() > UNKNOWN_MAX {
            self.close(unknown[0], format!("more than {UNKNOWN_MAX} servers that are not in the configuration"));
        }
    }
}
