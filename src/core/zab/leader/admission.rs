//! Limits the connections on the quorum port, and ranks them.
//!
//! A *non-member* is a server that no configuration of the leader lists yet, or any longer. It never counts towards a
//! quorum, and has no influence on the epoch. A learner gets all data, whatever the ACLs. So a non-member may follow only
//! if a voter or an operator vouches for it, or while any client may read all data. Otherwise it is *unlisted*, and waits.
//!
//! Anybody who reaches the port can open connections and stay silent, or pose as many non-members. Such connections
//! must neither lock out a member nor use unbounded memory.

use std::collections::BTreeSet;

use super::link::{Handshake, Link};
use super::{Leader, LinkId};
use crate::ids::{ServerId, Zxid};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{LearnerInfo, PacketType, QuorumPacket};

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

    /// The server on this link, if it waits because it is unlisted.
    pub fn unlisted(&self, link: LinkId) -> Option<ServerId> {
        self.links.get(&link)?.unlisted.as_ref().map(|(server, _)| *server)
    }

    /// Call this before the first proposal that not every client may read.
    #[inline]
    pub fn end_public(&mut self) {
        if std::mem::take(&mut self.options.is_public) {
            self.drop_unlisted();
        }
    }

    /// Replaces [`Options::vouched`](crate::zab::Options::vouched).
    pub fn set_vouched(&mut self, now: Instant, vouched: BTreeSet<ServerId>) {
        self.options.vouched = vouched;
        self.admit_listed(now);
    }

    pub(super) fn is_listed(&self, server: ServerId) -> bool {
        self.options.configurations.is_member(server) || self.options.vouched.contains(&server)
    }

    fn may_follow(&self, server: ServerId) -> bool {
        self.options.is_public || self.is_listed(server)
    }

    /// Whether `server` is unlisted. If so, keeps its `greeting` for later.
    pub(super) fn keep_unlisted_waiting(&mut self, id: LinkId, server: ServerId, greeting: &QuorumPacket) -> bool {
        let waits = !self.may_follow(server);
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        link.unlisted = waits.then(|| (server, greeting.clone()));
        self.remind_unlisted(id);
        waits
    }

    /// Keeps one of our servers from giving up. The members that already have a longer list may need its vote as proof
    /// of this leader, and must not elect another with it.
    fn remind_unlisted(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some((_, greeting)) = &link.unlisted else { return };
        if LearnerInfo::decode(greeting.data.as_deref()).capabilities.contains(Capabilities::TERMS) {
            link.deadline = self.now + self.options.settings.init_timeout();
            self.send(id, QuorumPacket::new(PacketType::UNLISTED, Zxid::ZERO));
        }
    }

    /// Call this regularly. A member that was just removed first gets the commit of its removal.
    pub(super) fn review_unlisted(&mut self) {
        self.drop_unlisted();
        self.admit_listed(self.now);
        self.links_in(Handshake::Greeting).into_iter().for_each(|id| self.remind_unlisted(id));
    }

    fn drop_unlisted(&mut self) {
        let is_unlisted = |link: &Link| link.stage > Handshake::Greeting && !self.may_follow(link.server);
        let unlisted: Vec<_> = self.links.iter().filter(|(_, link)| is_unlisted(link)).map(|(id, _)| *id).collect();
        for id in unlisted {
            self.close(id, "no voter lists this server, and not every client may read all data".to_owned());
        }
    }

    /// Goes on with the greetings of the servers that are no longer unlisted.
    pub(super) fn admit_listed(&mut self, now: Instant) {
        for id in self.links_in(Handshake::Greeting) {
            let waiting = self.links.get(&id).and_then(|link| link.unlisted.clone());
            if let Some((_, greeting)) = waiting.filter(|(server, _)| self.may_follow(*server))
                && let Err(why) = self.greeting(now, id, &greeting)
            {
                self.close(id, why);
            }
        }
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
