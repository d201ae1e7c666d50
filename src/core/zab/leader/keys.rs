//! Tracks whether all servers of an ensemble support the session password key (see `session::password`). Passwords can
//! be derived from this key, but Apache servers cannot check them. A client with a
//! derived password therefore cannot resume its session on those servers.

use std::time::Duration;

use super::link::{Handshake, Link};
use super::{Leader, LeaderPhase, LinkId};
use crate::ids::ServerId;
use crate::time::Instant;
use crate::wire::quorum::{LearnerInfo, PacketType, QuorumPacket};
use crate::wire::session_key::KeyUse;

/// How long clients have to replace their session passwords before a server without key support may join. Such a server
/// cannot check passwords that are derived from the session password key.
///
/// Before that server joins, the leader stops using the key and lets this time pass. Meanwhile, clients reconnect and
/// get passwords that need no key. The time must exceed one second, because the Java client waits up to a second before
/// it reconnects.
const RECONNECT: Duration = Duration::from_secs(2);

/// The state from which the leader decides whether the ensemble can use a session password key.
#[derive(Debug, Default)]
pub(super) struct Keys {
    is_in_use: bool,
    withdrawn: Option<Instant>,
    /// The last time that a server without support for session password keys was connected to this leader.
    unable_seen: Option<Instant>,
    /// Set when a connecting server reports whether it supports session password keys. [`Leader::take_key_report`]
    /// clears this flag.
    has_report: bool,
}

/// What the leader must propose for the session password key: to use it, or to stop using it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyPlan {
    /// The leader must activate a key, because all members support session password keys. If a key is already active,
    /// the leader must propose it again for the members that lack it.
    Use,
    /// At least one server does not support session password keys. Stop using the key, and compute session passwords
    /// with Apache's algorithm instead.
    Withdraw,
}

impl Leader {
    /// Tells the leader whether the session password key is in use, meaning that clients may hold passwords derived
    /// from it. Call this whenever the answer may have changed.
    pub fn set_key_in_use(&mut self, now: Instant, is_in_use: bool) {
        if std::mem::replace(&mut self.keys.is_in_use, is_in_use) && !is_in_use {
            self.keys.withdrawn = Some(now);
        }
    }

    /// Returns true if, since the last call, a server has reported whether it supports session password keys.
    pub const fn take_key_report(&mut self) -> bool {
        std::mem::replace(&mut self.keys.has_report, false)
    }

    /// Decides whether to activate or withdraw (stop using) the session password key. `own` tells whether this server
    /// supports such a key.
    ///
    /// After a server without key support disconnects, the leader waits for `initLimit` before it activates a key. That
    /// server might just be restarting, and its return would force the leader to withdraw the key again.
    pub fn plan_key(&mut self, now: Instant, own: KeyUse, is_in_use: bool) -> Option<KeyPlan> {
        let reported = || self.links.values().filter(|link| link.is_identified()).map(|link| link.key);
        let is_any = |key| reported().any(|reported| reported == key);
        if own == KeyUse::Unable || is_any(KeyUse::Unable) {
            let is_needed = is_in_use || is_any(KeyUse::InUse);
            self.keys.unable_seen = Some(now);
            return is_needed.then_some(KeyPlan::Withdraw);
        }
        if is_in_use {
            return is_any(KeyUse::Unused).then_some(KeyPlan::Use);
        }
        if is_any(KeyUse::InUse) {
            // A learner still uses a session password key that this leader lacks, so tell all members to stop using it.
            // The leader can lack the key if it got its data from a server without key support.
            return Some(KeyPlan::Withdraw);
        }
        let is_here =
            |id| id == self.options.my_id || self.links.values().any(|link| link.is_identified() && link.server == id);
        let mut members = self.options.configurations.members();
        (!self.expects_unable_server(now) && members.all(is_here)).then_some(KeyPlan::Use)
    }

    /// Whether [`Self::plan_key`] has lately seen a server without key support, which may come back.
    pub fn expects_unable_server(&self, now: Instant) -> bool {
        self.keys.unable_seen.is_some_and(|seen| now.since(seen) < self.options.settings.init_timeout())
    }

    /// Records in each learner's `KeyUse` whether that learner now uses the session password key. Learners that do not
    /// support the key are skipped. Call this as soon as the leader has proposed `plan`. There is no need to wait for
    /// the commit, because the learners will all receive the proposal.
    pub fn key_proposed(&mut self, plan: KeyPlan) {
        for link in self.links.values_mut().filter(|link| link.key != KeyUse::Unable) {
            link.key = if plan == KeyPlan::Use { KeyUse::InUse } else { KeyUse::Unused };
        }
    }

    /// Whether a connecting server must wait to join, because it does not support the session password key. Such a
    /// server cannot verify the passwords that were derived from the key. So the leader first stops using the key, and
    /// gives the clients time to get new passwords. Meanwhile, the leader stores the server's first packet and does not
    /// process it.
    pub(super) fn defer_join(&mut self, now: Instant, id: LinkId, packet: &QuorumPacket, key: KeyUse) -> bool {
        let waits = key == KeyUse::Unable && self.admits_unable_at().is_none_or(|at| now < at);
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        link.key = key;
        link.deferred_greeting = waits.then(|| packet.clone());
        self.keys.has_report = true;
        waits
    }

    /// The followers that must wait to join because they do not support the session password key.
    pub(super) fn waiting_followers(&self) -> impl Iterator<Item = ServerId> {
        let packets = self.links.values().filter_map(|link| link.deferred_greeting.as_ref());
        let of_followers = packets.filter(|packet| packet.kind == PacketType::FOLLOWERINFO);
        of_followers.filter_map(|packet| LearnerInfo::decode(packet.data.as_deref()).server)
    }

    /// The earliest time at which the leader admits a server that does not support the session password key. Returns
    /// `None` if an established leader is still using the key. The joining server must then wait until the leader stops
    /// using it.
    fn admits_unable_at(&self) -> Option<Instant> {
        let ticks = |count| self.options.settings.ticks(count);
        match (self.phase, self.keys.is_in_use) {
            (LeaderPhase::Established, true) => None,
            // The leader has no quorum yet, and may need the joining server to form one. So delay that server by only
            // one tick.
            (LeaderPhase::CollectingEpochs, true) => Some(self.discovery.started + ticks(1)),
            (_, true) => Some(self.discovery.started + ticks(3)),
            (_, false) => Some(
                self.keys
                    .withdrawn
                    .map_or(Instant(0), |at| at + RECONNECT.min(self.options.settings.init_timeout() / 4)),
            ),
        }
    }

    /// Admits the servers that do not support the session password key, once their delay has ended.
    pub(super) fn admit_waiting(&mut self, now: Instant) {
        if !self.links.values().any(|link| link.deferred_greeting.is_some())
            || self.admits_unable_at().is_none_or(|at| now < at)
        {
            return;
        }
        let waiting: Vec<_> =
            self.links.iter_mut().filter_map(|(id, link)| Some((*id, link.deferred_greeting.take()?))).collect();
        for (id, packet) in waiting {
            let server = LearnerInfo::decode(packet.data.as_deref()).server;
            let has_come_again = |(other, link): (&LinkId, &Link)| {
                *other > id && link.stage > Handshake::Greeting && Some(link.server) == server
            };
            let admitted = if !self.links.contains_key(&id) {
                Ok(())
            } else if self.links.iter().any(has_come_again) {
                Err("the learner reconnected while waiting to join".to_owned())
            } else {
                self.greeting(now, id, &packet)
            };
            if let Err(why) = admitted {
                self.close(id, why);
            }
        }
    }

    /// The time at which [`Self::admit_waiting`] can admit the waiting servers. These servers wait because they do not
    /// support the session password key. Returns `None` if no server is waiting, or if the leader must first stop using
    /// the key.
    pub(super) fn admits_waiting_at(&self) -> Option<Instant> {
        self.admits_unable_at().filter(|_| self.links.values().any(|link| link.deferred_greeting.is_some()))
    }
}

impl Link {
    /// Whether the leader has received the id of the server on this link. The id arrives in the server's first packet.
    /// That packet counts as received even while it is deferred.
    fn is_identified(&self) -> bool {
        self.stage > Handshake::Greeting || self.deferred_greeting.is_some()
    }
}
