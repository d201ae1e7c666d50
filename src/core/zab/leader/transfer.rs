//! The choice of a successor. See "Leadership transfer" in the protocol guide.
//!
//! The choice replaces only the election. The successor still has to pass discovery, so a wrong choice costs only time.

use super::link::{Candidacy, Handshake, Link};
use super::{Leader, LeaderAction, LeaderPhase};
use crate::ids::{ServerId, Zxid};
use crate::wire::quorum::{PacketType, QuorumPacket};

/// Who would lead if this leader stepped down now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Prospect {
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
    fn hears_of_transfers(&self) -> bool {
        self.stage == Handshake::Serving && self.candidacy != Candidacy::Unsupported
    }
}

impl Leader {
    /// Asks the followers whether they could lead. An answer also shows that the follower is alive.
    pub fn canvass(&mut self) {
        for (id, link) in self.links.iter_mut().filter(|(_, link)| link.hears_of_transfers() && !link.observer) {
            link.candidacy = Candidacy::Asked;
            let packet = QuorumPacket::new(PacketType::CANVASS, Zxid::ZERO);
            self.actions.push_back(LeaderAction::Send { link: *id, packet });
        }
    }

    /// Evaluates the answers to [`Self::canvass`]. If a successor is `wanted`, no other will do. `stays` says whether
    /// this server would follow the successor.
    pub fn prospect(&self, wanted: Option<ServerId>, stays: bool) -> Prospect {
        use Candidacy::{Asked, Unsupported, Willing};
        if self.phase != LeaderPhase::Established || self.retires_at_tick.is_some() {
            return Prospect::Nobody;
        }
        if self.reconfiguration.is_some() || self.unsaved.is_some() {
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
            candidates.max_by_key(|link| (link.lag.is_zero(), link.server)).filter(|_| is_quorum(answers, stays))
        };
        match best(&[Willing]) {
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
    pub fn name_successor(&mut self, successor: ServerId) {
        for (id, _) in self.links.iter().filter(|(_, link)| link.hears_of_transfers()) {
            let packet = QuorumPacket::new(PacketType::SUCCESSOR, Zxid(successor.0));
            self.actions.push_back(LeaderAction::Send { link: *id, packet });
        }
    }

    /// Whether every learner that [`Self::name_successor`] has reached is gone.
    pub fn is_deserted(&self) -> bool {
        !self.links.values().any(Link::hears_of_transfers)
    }
}
