//! The features that need every voter's support. A quorum is not enough, because any voter may become the next leader.

use std::collections::BTreeMap;

use super::link::Handshake;
use super::{Leader, LinkId};
use crate::ids::{ServerId, Zxid};
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{PacketType, QuorumPacket};

/// What the servers support, and what the leader therefore offers.
#[derive(Debug, Default)]
pub(super) struct Features {
    /// What each server has last reported in this term.
    pub(super) reported: BTreeMap<ServerId, Capabilities>,
    /// See [`Leader::offers_keeper_writes`].
    offers_keeper_writes: bool,
}

impl Leader {
    /// Whether this learner supports closing a session in several transactions.
    pub fn supports_stepwise_close(&self, link: LinkId) -> bool {
        self.capabilities_of(link).is_ours()
    }

    /// Whether this leader may split the closing of a session into several transactions.
    pub fn voters_support_stepwise_close(&self) -> bool {
        self.all_other_voters(Capabilities::is_ours, false)
    }

    /// Whether the members may advertise ClickHouse Keeper's writes to their clients.
    ///
    /// A voter that is down counts as it did before this term. Otherwise every crash of a leader would take features
    /// from ClickHouse. A wrong guess is harmless, because a learner forwards these writes only to a leader that knows them.
    pub const fn offers_keeper_writes(&self) -> bool {
        self.features.offers_keeper_writes
    }

    pub(super) fn update_keeper_writes(&mut self) {
        let has_keeper_writes = |reported: Capabilities| reported.contains(Capabilities::KEEPER_WRITES);
        let offers = self.options.has_keeper_writes
            && self.all_other_voters(has_keeper_writes, self.options.assumes_keeper_writes);
        // A reconfiguration may add a voter before it connects.
        self.options.assumes_keeper_writes |= offers;
        if std::mem::replace(&mut self.features.offers_keeper_writes, offers) != offers {
            self.links_in(Handshake::Serving).into_iter().for_each(|link| self.send_keeper_writes(link));
        }
    }

    pub(super) fn send_keeper_writes(&mut self, link: LinkId) {
        if self.learner_has(link, Capabilities::KEEPER_WRITES) {
            self.send(
                link,
                QuorumPacket::new(PacketType::KEEPERWRITES, Zxid(self.features.offers_keeper_writes.into())),
            );
        }
    }

    pub(super) fn learner_has(&self, link: LinkId, wanted: Capabilities) -> bool {
        self.capabilities_of(link).contains(wanted)
    }

    fn capabilities_of(&self, link: LinkId) -> Capabilities {
        let reported = self.links.get(&link).and_then(|link| self.features.reported.get(&link.server));
        reported.copied().unwrap_or(Capabilities::NONE)
    }

    /// `if_unknown` stands for a voter that has not connected in this term.
    fn all_other_voters(&self, test: impl Fn(Capabilities) -> bool, if_unknown: bool) -> bool {
        let mut others = self.membership().participants().filter(|member| member.id != self.options.my_id);
        others.all(|member| self.features.reported.get(&member.id).map_or(if_unknown, |reported| test(*reported)))
    }
}
