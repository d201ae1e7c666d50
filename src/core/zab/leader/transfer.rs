//! The choice of a successor. See "Ending a term" in the protocol guide.
//!
//! The choice replaces only the election. The successor still has to pass discovery, so a wrong choice costs only time.

use std::cmp::Reverse;

use super::link::{Candidacy, Handshake, Link};
use super::{Leader, LeaderAction};
use crate::ids::{ServerId, Zxid};
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::Motive;

/// What a transfer has to achieve.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Goal {
    /// The follower that has asked for the leadership, or is preferred. No other will do.
    pub wanted: Option<ServerId>,
    /// Whether this server follows its successor, and so counts for that server's quorum.
    pub stays: bool,
    /// Why the leader wants that.
    pub motive: Motive,
}

impl Goal {
    /// Any follower leads, and this server follows it.
    pub const YIELD: Self = Self { wanted: None, stays: true, motive: Motive::Need };
    /// Any follower leads, and the others go on without this server.
    pub const LEAVE: Self = Self { wanted: None, stays: false, motive: Motive::Need };
}

/// Who would lead if this leader stepped down now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prospect {
    /// No other server, or not the wanted one.
    Nobody,
    /// That depends on missing answers, or on a reconfiguration.
    Undecided,
    /// A follower is willing, but has yet to acknowledge some proposals.
    Lagging,
    /// This follower is willing, and a quorum would join it.
    Successor(ServerId),
    /// The followers need Apache's servers for a quorum, so they have to elect a leader.
    Election,
}

impl Link {
    pub(super) fn hears_of_transfers(&self) -> bool {
        self.stage == Handshake::Serving && self.candidacy != Candidacy::Unsupported
    }
}

impl Leader {
    /// Asks the followers whether they could lead. An answer also shows that the follower is alive.
    pub(super) fn canvass(&mut self, goal: Goal) {
        let preferred = goal.wanted.filter(|_| goal.motive == Motive::Preference);
        for (id, link) in self.links.iter_mut().filter(|(_, link)| link.hears_of_transfers() && !link.observer) {
            link.candidacy = Candidacy::Asked;
            let data = preferred.map(|id| id.0.to_be_bytes().to_vec().into());
            let packet = QuorumPacket { data, ..QuorumPacket::new(PacketType::CANVASS, Zxid::ZERO) };
            self.actions.push_back(LeaderAction::Send { link: *id, packet });
        }
    }

    /// Evaluates the answers to [`Self::canvass`]. The best successor has answered first, so it is near and not busy.
    /// Unless `is_patient`, the leader does not wait for that follower's acknowledgments.
    pub(super) fn prospect(&self, Goal { wanted, stays, motive }: Goal, is_patient: bool) -> Prospect {
        use Candidacy::{Asked, Unsupported, Unwilling, Willing};
        if self.reconfiguration.is_some() || !self.is_configuration_saved() {
            return Prospect::Undecided;
        }
        let membership = self.membership();
        let voters = |answers: &'static [Candidacy]| {
            let followers = self.links.values().filter(|link| link.is_following() && answers.contains(&link.candidacy));
            followers.filter(|link| membership.is_participant(link.server) && membership.weight(link.server) != 0)
        };
        let is_quorum = |answers, with_me: bool| {
            let servers = voters(answers).map(|link| link.server);
            membership.contains_quorum(servers.chain(with_me.then_some(self.options.my_id)))
        };
        let best = |answers| {
            let candidates = voters(answers).filter(|link| wanted.is_none_or(|wanted| wanted == link.server));
            let rank = |link: &&Link| (is_patient || link.lag.is_zero(), Reverse(link.canvassed), link.server);
            candidates.max_by_key(rank).filter(|_| is_quorum(answers, stays))
        };
        // Nothing forces such a transfer, so every follower must agree.
        let needs_all = motive == Motive::Preference;
        match best(&[Willing]) {
            _ if needs_all && voters(&[Unwilling, Unsupported]).next().is_some() => Prospect::Nobody,
            _ if needs_all && voters(&[Asked]).next().is_some() => Prospect::Undecided,
            Some(link) if link.lag.is_zero() => Prospect::Successor(link.server),
            Some(_) => Prospect::Lagging,
            None if best(&[Willing, Asked]).is_some() => Prospect::Undecided,
            None if wanted.is_some() => Prospect::Nobody,
            None if is_quorum(&[Willing, Unsupported], false) => Prospect::Election,
            None if is_quorum(&[Willing, Unsupported, Asked], false) => Prospect::Undecided,
            None => Prospect::Nobody,
        }
    }

    /// Tells the learners to join `successor`. They disconnect when they read this.
    pub(super) fn name_successor(&mut self, successor: ServerId, motive: Motive) {
        for (id, _) in self.links.iter().filter(|(_, link)| link.hears_of_transfers()) {
            let packet = QuorumPacket::with_data(PacketType::SUCCESSOR, Zxid(successor.0), motive.encode());
            self.actions.push_back(LeaderAction::Send { link: *id, packet });
        }
    }
}
