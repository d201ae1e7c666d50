//! Tracks a member's ensemble configurations and whether they have been saved to disk.
//!
//! A member must save its configurations before it sends any message that depends on them. Such messages are
//! acknowledgments, votes and the response to a `reconfig` request. [`Action::Configure`] saves the committed
//! configuration, and also the newer proposed one if it exists. If the save fails, the member leaves the quorum.
//!
//! A server in a container often has `0.0.0.0` in its own `server.N` line. With `reconfigEnabled`, all members adopt the
//! leader's lines, and nobody could connect to that address. Two rules keep it out of the shared configuration. A
//! server takes its own host from the others' votes, before it can lead. And it keeps the host that it knows when it
//! receives a wildcard, for example from an Apache leader.

use std::sync::Arc;

use crate::election::Election;
use crate::ids::ServerId;
use crate::quorum::{self, Member, Membership, Voters};
use crate::replica::common::Common;
use crate::replica::event::Action;

/// The committed and the proposed configuration. Every change to them is passed to the election and saved to disk.
pub(crate) struct ConfigurationStore {
    current: quorum::Configurations,
    /// The number of requested saves whose result the storage has not reported yet.
    saving: u32,
    /// Whether the last save failed. A failed save is retried before the server votes.
    has_failed: bool,
}

impl ConfigurationStore {
    pub(super) const fn new(current: quorum::Configurations) -> Self {
        Self { current, saving: 0, has_failed: false }
    }

    pub(super) const fn current(&self) -> &quorum::Configurations {
        &self.current
    }

    /// The committed configuration.
    pub(super) const fn active(&self) -> &Arc<Membership> {
        self.current.committed()
    }

    /// The proposed configuration (Apache's `.dynamic.next`), if it is newer than the active configuration. The
    /// ensemble may already have committed the proposal without this server knowing.
    pub(super) const fn last_seen(&self) -> Option<&Arc<Membership>> {
        self.current.proposed()
    }

    pub(super) fn newest(&self) -> &Arc<Membership> {
        self.current.newest()
    }

    /// Replaces the wildcard hosts in another server's configuration with the hosts that this server knows.
    pub(super) fn with_known_hosts(&self, mut received: Membership) -> Arc<Membership> {
        received.fill_wildcards(self.newest());
        received.fill_wildcards(self.active());
        Arc::new(received)
    }

    /// If this server's own host is a wildcard, replaces it with its host in `text`, the configuration in a peer's vote.
    /// Returns whether it did. Nothing is saved, because the next start can learn the host in the same way.
    pub(super) fn learn_own_host(
        &mut self,
        common: &Common,
        election: &mut Election,
        my_id: ServerId,
        text: &str,
    ) -> bool {
        if !self.newest().members.get(&my_id).is_some_and(Member::has_wildcard) {
            return false;
        }
        let Ok(mut theirs) = Membership::parse_text(text) else { return false };
        theirs.members.retain(|id, _| *id == my_id);
        let has_changed = self.current.fill_wildcards(&theirs);
        if has_changed {
            election.set_membership(common.now().instant, self.current.clone());
        }
        has_changed
    }

    /// Stores `membership` as the proposed ("last seen") configuration. If `membership` is not newer than the active
    /// configuration, clears the proposed one instead (`QuorumPeer.setLastSeenQuorumVerifier`).
    pub(super) fn set_last_seen(&mut self, common: &mut Common, election: &mut Election, membership: Arc<Membership>) {
        let mut next = self.current.clone();
        next.propose(membership);
        if next.newest().version != self.newest().version {
            self.current = next;
            self.announce_and_save(common, election);
        }
    }

    /// Activates a configuration unless it is outdated or `reconfigEnabled` is off (`QuorumPeer.processReconfig`).
    /// Returns the previous configuration if the members changed.
    pub(super) fn activate(
        &mut self,
        common: &mut Common,
        election: &mut Election,
        membership: &Arc<Membership>,
    ) -> Option<Arc<Membership>> {
        if !common.pipeline().options().reconfig_enabled || membership.version <= self.active().version {
            return None;
        }
        let before = self.active().clone();
        self.current.commit(membership.clone());
        let is_changed = !before.same_members(membership);
        tracing::info!(
            target: "ensemble",
            version = format_args!("{:x}", membership.version), members_changed = is_changed,
            members = %membership.to_text().replace('\n', " "),
            "ensemble configuration activated"
        );
        self.announce_and_save(common, election);
        is_changed.then_some(before)
    }

    fn announce_and_save(&mut self, common: &mut Common, election: &mut Election) {
        election.set_membership(common.now().instant, self.current.clone());
        self.save(common);
    }

    fn save(&mut self, common: &mut Common) {
        self.saving += 1;
        common.emit(Action::Configure(self.current.clone()));
    }

    pub(super) const fn is_saving(&self) -> bool {
        self.saving > 0
    }

    /// The active voters, if the files have them. Otherwise the next start would take the files for edited ones.
    pub(super) fn saved_voters(&self) -> Option<Voters> {
        (!self.is_saving() && !self.has_failed).then(|| Voters::of(self.active()))
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Saves the configurations again if the last attempt failed.
    pub(super) fn retry_failed_save(&mut self, common: &mut Common) {
        if self.has_failed && !self.is_saving() {
            self.save(common);
        }
    }

    pub(super) const fn complete_save(&mut self, is_saved: bool) {
        self.saving = self.saving.checked_sub(1).expect("a configuration save must be pending");
        // Every save writes both the active and the proposed configuration. So after a successful save, earlier
        // failures no longer matter.
        self.has_failed = !is_saved;
    }
}
