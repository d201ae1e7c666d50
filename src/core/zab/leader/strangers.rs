//! Limits for connections that might come from a non-member. A *stranger* is a server that is in no configuration.
//!
//! Anybody who reaches the quorum port can open connections and stay silent, or claim to be a stranger. Such
//! connections must neither lock out a member nor use unbounded memory. So when there are too many connections, the
//! leader closes the oldest one that has not identified itself. If there is none, it closes the oldest connection of a
//! stranger.

use super::link::{Handshake, Link};
use super::{LINK_BYTES_MAX, Leader, LinkId};
use crate::ids::ServerId;
use crate::time::Instant;
use crate::zab::Strangers;

/// The maximum number of strangers that may be connected at once. A new server is a stranger until `reconfig` adds it.
/// No real ensemble adds more than this many servers at a time.
const STRANGERS_MAX: usize = 32;

/// How much a leader depends on a learner. The caller limits send queues and snapshot transfers by rank, so that less
/// important learners cannot crowd out voters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LearnerRank {
    /// The leader may need this learner for a quorum.
    Voter,
    /// A non-voting member. A stranger also gets this rank if `zoo.quorum.acceptUnknown` is set, or while it catches up
    /// after acknowledging NEWLEADER.
    Observer,
    /// A server that no configuration lists.
    Stranger,
}

impl Leader {
    /// How much the leader depends on the learner on this link.
    pub fn rank(&self, link: LinkId) -> LearnerRank {
        match self.links.get(&link) {
            Some(link) if self.options.decides_term(link.server, link.observer) => LearnerRank::Voter,
            Some(link) if link.stage > Handshake::Greeting && !self.is_limited(link) => LearnerRank::Observer,
            // A stranger in `Resuming` has installed its snapshot and needs only the records committed since then. Rank
            // it as an observer, because the stricter limits for strangers would delay it until it times out.
            Some(link) if link.stage == Handshake::Resuming => LearnerRank::Observer,
            _ => LearnerRank::Stranger,
        }
    }

    /// The server on this link, if it is in neither the committed nor the proposed configuration.
    pub fn stranger(&self, link: LinkId) -> Option<ServerId> {
        self.links.get(&link).filter(|link| self.is_stranger(link)).map(|link| link.server)
    }

    /// Whether this link is open.
    pub fn has_link(&self, link: LinkId) -> bool {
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

    fn is_stranger(&self, link: &Link) -> bool {
        link.stage > Handshake::Greeting && !self.options.is_member(link.server)
    }

    /// Whether the leader must restrict the server on this link. It restricts every stranger (a server in no
    /// configuration), unless the operator has chosen to accept strangers.
    pub(super) fn is_limited(&self, link: &Link) -> bool {
        self.options.strangers != Strangers::Accepted && self.is_stranger(link)
    }

    /// Closes the oldest link that has not sent its first packet yet. If there is none, closes the oldest link of a
    /// stranger. Returns false if all links belong to members.
    pub(super) fn make_room_for_link(&mut self) -> bool {
        let oldest =
            |is_wanted: &dyn Fn(&Link) -> bool| self.links.iter().find(|(_, link)| is_wanted(link)).map(|(id, _)| *id);
        let silent = oldest(&|link: &Link| link.stage == Handshake::Greeting);
        let Some(link) = silent.or_else(|| oldest(&|link: &Link| self.is_stranger(link))) else { return false };
        self.close(link, "too many connections, and this is the oldest one not from a member".to_owned());
        true
    }

    /// Disconnects the oldest stranger if there are too many. Called after the first packet of each connection.
    pub(super) fn limit_strangers(&mut self) {
        if self.options.strangers == Strangers::Accepted {
            return;
        }
        let strangers: Vec<_> =
            self.links.iter().filter(|(_, link)| self.is_stranger(link)).map(|(id, _)| *id).collect();
        if strangers.len() > STRANGERS_MAX {
            self.close(strangers[0], format!("more than {STRANGERS_MAX} servers that are not in the configuration"));
        }
    }

    /// How many bytes of proposals may be queued on this link. Each member gets the full limit. Untrusted strangers
    /// share a single limit of the same size, divided equally among them.
    pub(super) fn link_bytes_max(&self, link: &Link) -> u64 {
        if !self.is_limited(link) {
            return LINK_BYTES_MAX;
        }
        LINK_BYTES_MAX / self.links.values().filter(|link| self.is_stranger(link)).count() as u64
    }
}
