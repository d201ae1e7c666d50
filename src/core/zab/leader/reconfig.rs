//! Reconfiguration on the leader: proposal, activation and choice of the next leader (Apache's `Leader.propose`,
//! `getDesignatedLeader`, `processReconfig`, `allowedToCommit`).

use std::sync::Arc;

use super::link::Link;
use super::{Leader, LeaderAction, LeaderPhase};
use crate::ids::{ServerId, Zxid};
use crate::quorum::{HostPort, Membership};

impl Leader {
    /// Marks proposal `zxid` as a reconfiguration to `membership`. From now on, a commit needs a quorum of both the old
    /// and the new configuration.
    ///
    /// # Panics
    /// If another reconfiguration is in progress, if `membership.version` differs from `zxid`, or if reconfiguration is
    /// disabled.
    pub fn reconfigure(&mut self, zxid: Zxid, membership: Arc<Membership>) {
        assert!(self.options.reconfig_enabled, "a reconfiguration while reconfigEnabled is false");
        assert!(self.reconfiguration.is_none(), "a reconfiguration while another is under way");
        assert_eq!(membership.version, zxid.0, "the version of a configuration must be the zxid of its transaction");
        self.reconfiguration = Some(zxid);
        self.options.configurations.propose(membership);
    }

    /// Whether the leader must keep the proposal `zxid` from its followers for now. The leader defers every proposal
    /// that follows an uncommitted reconfiguration. During a handover to another leader, it defers all proposals.
    ///
    /// Without this rule, a crash could block all elections (seed 489250 of the simulator). A voter that the
    /// reconfiguration adds could log later records, which the leader then loses. The new voter would have the longest
    /// log, so it would refuse to follow the old leader. But the new voter could not win an election either, because
    /// some old voters may not know it yet.
    pub(super) fn must_defer(&self, zxid: Zxid) -> bool {
        self.reconfiguration.is_some_and(|reconfiguration| reconfiguration < zxid) || self.is_handing_over()
    }

    /// Sends the proposals that waited for the reconfiguration that has just committed. A leader that hands over to
    /// another leader sends nothing.
    pub(super) fn send_deferred(&mut self) {
        if self.is_handing_over() {
            return;
        }
        let outstanding = std::mem::take(&mut self.outstanding);
        outstanding.iter().for_each(|proposals| self.send_proposals(self.now, proposals));
        self.outstanding = outstanding;
    }

    /// The active configuration.
    pub const fn membership(&self) -> &Arc<Membership> {
        self.options.configurations.committed()
    }

    /// Applies [`Membership::fill_wildcards`] to the active and the proposed configuration.
    pub fn fill_wildcards(&mut self, known: &Membership) {
        self.options.configurations.fill_wildcards(known);
    }

    /// The servers that would acknowledge a proposal now: this server and the live followers (`isQuorumSynced`).
    /// Observers do not count, even if they are about to become voters, because they do not acknowledge proposals yet.
    ///
    /// A follower that may have lost acknowledged writes does not count either, because a new leader cannot use it to
    /// establish an epoch. If a new configuration needed that follower for a quorum, no leader could start a term (seed
    /// 16936 of the simulator).
    pub fn synced(&self) -> impl Iterator<Item = ServerId> {
        let is_alive = |link: &&Link| self.tick <= link.alive_until_tick;
        let followers =
            self.links.values().filter(|link| link.is_following() && link.has_acked_up_to_date).filter(is_alive);
        followers.map(|link| link.server).chain([self.options.my_id])
    }

    /// If the configuration has no version yet, sets its version to the first zxid of this epoch. A joining server may
    /// have its own initial configuration, which has no version either. The new version makes the leader's
    /// configuration count as the newer one (ZOOKEEPER-1783).
    pub(super) fn version_first_configuration(&mut self) {
        if self.options.reconfig_enabled && self.options.configurations.newest().version == 0 {
            let mut established = Membership::clone(self.membership());
            established.version = self.start_of_epoch().0;
            self.options.configurations.propose(Arc::new(established));
        }
    }

    /// Returns the configuration to send with NEWLEADER. The learner activates it at UPTODATE.
    ///
    /// Before the term is established, the leader sends the newest configuration, because establishing the term
    /// activates it. Afterwards, the leader sends the active configuration. A newer configuration may exist then, but
    /// it is only a proposal and may never commit.
    pub(super) fn configuration_for_new_leader(&self) -> &Membership {
        if self.phase == LeaderPhase::Established { self.membership() } else { self.options.configurations.newest() }
    }

    /// Activates the newest configuration at the start of the term. By then, two quorums have accepted it by
    /// acknowledging NEWLEADER: a quorum of the committed configuration and a quorum of the newest one
    /// (ZOOKEEPER-1324).
    pub(super) fn activate_newest(&mut self) {
        if self.options.reconfig_enabled {
            let designated = self.designated_leader(self.start_of_epoch());
            self.activate(designated, true);
        }
    }

    /// Makes the newest configuration the active one. It `is_inherited` if an earlier leader has proposed it.
    pub(super) fn activate(&mut self, designated: ServerId, is_inherited: bool) {
        let (membership, ends_term) = (self.options.configurations.newest().clone(), !self.stays_leader());
        self.options.configurations.commit(membership.clone());
        self.reconfiguration = None;
        self.act(LeaderAction::Activate { membership, designated });
        if ends_term {
            self.begin_handover(designated, is_inherited);
        }
    }

    /// Asks the learners whether they have saved the configuration that was just activated. If it names another leader,
    /// they answer by leaving.
    pub(super) fn await_saved(&mut self, designated: ServerId) {
        self.pings.after_activation = self.pings.sent + 1;
        if designated == self.options.my_id {
            self.ping_all();
        }
    }

    /// Whether this server is a voter in the newest configuration, at the same address as now.
    fn stays_leader(&self) -> bool {
        let (present, newest, my_id) = (self.membership(), self.options.configurations.newest(), self.options.my_id);
        // If the current configuration lists no address for this server, there is nothing to compare. The learners
        // reached this server anyway, so assume that its address does not change.
        let is_same = |before| Some(before) == quorum_addresses(newest, my_id);
        newest.is_participant(my_id) && quorum_addresses(present, my_id).is_none_or(is_same)
    }

    /// Chooses the leader for the newest configuration. This server stays leader if it is still a voter at the same
    /// address.
    ///
    /// Otherwise, this server picks a successor among the other voters that have acknowledged at least the zxid
    /// `through`. The voter with the highest acknowledged zxid wins. If no voter qualifies, or the others are no quorum
    /// without this server, this server stays leader and must move to its new address.
    pub(super) fn designated_leader(&self, through: Zxid) -> ServerId {
        let (newest, my_id) = (self.options.configurations.newest(), self.options.my_id);
        if self.stays_leader() {
            return my_id;
        }
        // This server may have logged proposals that it has deferred. It would then be ahead of a successor, and so
        // could not count towards that successor's quorum.
        let others = self.links.values().filter(|link| link.has_joined()).map(|link| link.server);
        if newest.is_participant(my_id) && !newest.contains_quorum(others) {
            return my_id;
        }
        let candidates = self
            .links
            .values()
            .filter(|link| link.has_joined() && newest.is_participant(link.server) && newest.weight(link.server) != 0)
            .filter(|link| link.acked >= through || through.counter() == 0);
        let best = candidates.max_by(|one, other| one.acked.cmp(&other.acked).then(other.server.cmp(&one.server)));
        best.map_or(my_id, |link| link.server)
    }
}

/// A server's quorum addresses, or `None` if it is not a member.
fn quorum_addresses(membership: &Membership, server: ServerId) -> Option<Vec<&HostPort>> {
    let member = membership.members.get(&server)?;
    Some(member.addresses.iter().map(|address| &address.quorum).collect())
}
