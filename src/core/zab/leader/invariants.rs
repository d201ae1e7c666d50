//! The relations between the fields of a [`Leader`] that hold after every call. The checks take no time per proposal.

use super::link::{Handshake, Link};
use super::{Leader, LeaderPhase, LinkId};

impl Leader {
    /// Checks the leader's state. The simulator and the unit tests call this after every event.
    ///
    /// # Panics
    /// If an invariant is broken, which is a bug.
    pub fn check_invariants(&self) {
        if self.phase == LeaderPhase::Dead {
            let is_idle = self.links.is_empty() && self.outstanding.is_empty() && self.syncs.is_empty();
            return assert!(is_idle, "a leader that has stepped down still has links, proposals or syncs");
        }
        self.check_epoch();
        self.check_proposals();
        for (id, link) in &self.links {
            self.check_link(*id, link);
        }
    }

    fn check_epoch(&self) {
        let (phase, epoch) = (self.phase, self.epoch);
        assert!(
            epoch > self.discovery.summary.current,
            "the new {epoch:?} is not above the history, {:?}",
            self.discovery.summary
        );
        assert!(
            self.established.is_some() == (phase == LeaderPhase::Established),
            "a leader in {phase:?} was established at {:?}",
            self.established
        );
        if phase == LeaderPhase::Established {
            return;
        }
        for server in &self.discovery.new_leader_acks {
            let has_joined = || self.links.values().any(|link| link.server == *server && link.has_joined());
            let is_backed =
                if *server == self.options.my_id { phase == LeaderPhase::Synchronizing } else { has_joined() };
            assert!(is_backed, "the ACK of NEWLEADER of server {} counts without a saved epoch or a link", server.0);
        }
    }

    fn check_proposals(&self) {
        let (phase, committed, last) = (self.phase, self.committed, self.last_proposed);
        assert!(self.pings.confirmed <= self.pings.sent, "ping {} is confirmed and not sent", self.pings.confirmed);
        if phase < LeaderPhase::Established {
            let is_idle = self.outstanding.is_empty() && self.syncs.is_empty() && self.reconfiguration.is_none();
            return assert!(is_idle, "a leader in {phase:?} has proposals or syncs");
        }
        assert!(
            self.start_of_epoch() <= committed && committed <= last && last.epoch() == self.epoch,
            "the leader of {:?} has committed {committed} and proposed {last}",
            self.epoch
        );
        assert!(
            self.outstanding.len() as i64 == last.0 - committed.0
                && self.outstanding.last().is_none_or(|newest| newest == last),
            "{} proposals are outstanding after {committed} through {last}",
            self.outstanding.len()
        );
        assert!(self.batch_ends.front().is_none_or(|end| *end > committed), "a batch is left behind {committed}");
        if let Some(zxid) = self.reconfiguration {
            let proposed = self.options.configurations.proposed().map(|next| next.version);
            assert!(zxid > committed, "the reconfiguration {zxid} is committed and not active");
            // A list from another ensemble may have a version above every zxid of this epoch.
            let is_outdated = zxid.0 <= self.membership().version;
            assert!(
                proposed == Some(zxid.0) || is_outdated,
                "the reconfiguration {zxid} needs a quorum of version {proposed:x?}"
            );
        }
        assert!(
            self.membership().is_participant(self.options.my_id) || self.is_handing_over(),
            "a leader without a vote does not hand over"
        );
    }

    fn check_link(&self, id: LinkId, link: &Link) {
        let (server, stage, phase) = (link.server.0, link.stage, self.phase);
        let earliest = match stage {
            Handshake::Greeting => return,
            Handshake::AwaitEpoch => LeaderPhase::CollectingEpochs,
            // An epoch is saved before any packet announces it.
            Handshake::AwaitAckEpoch | Handshake::AwaitEpochQuorum => LeaderPhase::CollectingAcks,
            // Only a history that has passed discovery may replace a learner's.
            Handshake::AwaitLogSize | Handshake::CatchingUp | Handshake::AwaitNewLeaderAck | Handshake::AwaitStart => {
                LeaderPhase::SavingCurrent
            }
            Handshake::Serving => LeaderPhase::Established,
        };
        assert!(phase >= earliest, "server {server} is in {stage:?} while the leader is in {phase:?}");
        assert!(
            stage != Handshake::AwaitStart || phase != LeaderPhase::Established,
            "server {server} has joined an established leader, and got no UPTODATE"
        );
        let is_same = |other: &Link| other.stage > Handshake::Greeting && other.server == link.server;
        assert!(
            link.server != self.options.my_id && !self.links.range(..id).any(|(_, other)| is_same(other)),
            "server {server} would count twice"
        );
        assert!(link.acked <= self.last_proposed, "server {server} has acknowledged {}, not yet proposed", link.acked);
        assert!(link.confirmed_ping <= self.pings.sent, "server {server} has answered a ping that was not sent");
        assert!(
            !link.is_catching_up() || link.flushed <= link.sent,
            "server {server} needs the log after {}, but it is kept only after {}",
            link.sent,
            link.flushed
        );
    }
}
