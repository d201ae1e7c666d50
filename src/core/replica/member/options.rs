//! The settings of an ensemble member.

use std::hash::BuildHasher;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::ServerId;
use crate::quorum::{ChangeRules, Configurations, Membership};
use crate::replica::event::Now;
use crate::storage;
use crate::zab::{self, HistoryOptions};

/// Ensemble settings, filled in by `config`.
#[derive(Clone, Debug)]
pub struct EnsembleOptions {
    /// The id of this server.
    pub my_id: ServerId,
    /// The active configuration at startup: all servers, including this one. Also a newer one, if that was proposed
    /// before the server stopped.
    pub configurations: Configurations,
    /// Rules that every configuration must satisfy.
    pub change_rules: ChangeRules,
    /// The settings for ZAB, including the tick and the timeouts.
    pub zab: zab::Settings,
    /// The initial delay before an election vote is resent, in milliseconds (`fastleader.minNotificationInterval`).
    pub notification_min_ms: u64,
    /// The maximum delay before an election vote is resent, in milliseconds (`fastleader.maxNotificationInterval`).
    pub notification_max_ms: u64,
    /// `finalizeWait`, in milliseconds. Once a quorum agrees with this server's vote, the server waits this long in
    /// case a better vote arrives.
    pub finalize_wait_ms: u64,
    /// `zoo.preferredLeaders`: a leader that is not among these servers passes its leadership to one of them.
    pub preferred_leaders: Vec<ServerId>,
    /// `readonlymode.enabled`: whether this server serves read-only clients while it has no leader.
    pub read_only_mode: bool,
    /// Whether `observerMasterPort` is set. If this server is an observer, it then joins through a follower.
    pub has_observer_masters: bool,
    /// `localSessionsEnabled`: whether new sessions are local, that is, known only to the server that created them.
    pub local_sessions: bool,
    /// `localSessionsUpgradingEnabled`: whether a local session becomes global when it creates an ephemeral znode.
    pub local_session_upgrading: bool,
    /// Limits on how many committed transactions the server keeps in memory. A leader uses these transactions to
    /// synchronize learners that reconnect.
    pub history: HistoryOptions,
    /// Maximum payload of a quorum packet, in bytes (`jute.maxbuffer` plus the leader's overhead).
    pub packet_bytes_max: usize,
    /// Whether the operator has declared this server new by creating the file `initialize`. If so, the server votes
    /// although it has no data.
    pub is_new: bool,
    /// Whether this member is empty although there may have been data. If so, it helps to elect only a leader that has data.
    pub awaits_data: bool,
    /// Whether the client ports keep out those who do not log in.
    pub clients_must_log_in: bool,
    /// This server's data folders, so that log messages can name them.
    pub data_folders: Vec<PathBuf>,
}

impl EnsembleOptions {
    /// Uses Apache's defaults, with `tickTime` 2000, `initLimit` 10 and `syncLimit` 5.
    pub fn new(my_id: ServerId, membership: Arc<Membership>) -> Self {
        Self {
            my_id,
            configurations: Configurations::new(membership, None),
            change_rules: ChangeRules { standalone_enabled: true, multi_address: false },
            zab: zab::Settings::default(),
            notification_min_ms: 200,
            notification_max_ms: 60_000,
            finalize_wait_ms: 200,
            preferred_leaders: Vec::new(),
            read_only_mode: false,
            has_observer_masters: false,
            local_sessions: false,
            local_session_upgrading: false,
            history: HistoryOptions::default(),
            packet_bytes_max: storage::engine::Options::default().record_len_max,
            is_new: false,
            awaits_data: false,
            clients_must_log_in: false,
            data_folders: Vec::new(),
        }
    }
}

/// The [`EnsembleOptions`] of a running member. The configuration is not accessible, so that no caller mistakes that
/// of the start for the current one.
pub(crate) struct MemberOptions {
    options: EnsembleOptions,
    seed: u64,
}

impl MemberOptions {
    pub(super) const fn new(options: EnsembleOptions, seed: u64) -> Self {
        Self { options, seed }
    }

    pub(super) const fn my_id(&self) -> ServerId {
        self.options.my_id
    }

    pub(super) const fn change_rules(&self) -> ChangeRules {
        self.options.change_rules
    }

    pub(super) const fn zab(&self) -> &zab::Settings {
        &self.options.zab
    }

    pub(super) const fn ticks(&self, count: u32) -> Duration {
        self.options.zab.ticks(count)
    }

    pub(super) const fn finalize_wait(&self) -> Duration {
        Duration::from_millis(self.options.finalize_wait_ms)
    }

    pub(super) fn preferred_leaders(&self) -> &[ServerId] {
        &self.options.preferred_leaders
    }

    pub(super) const fn read_only_mode(&self) -> bool {
        self.options.read_only_mode
    }

    pub(super) const fn has_observer_masters(&self) -> bool {
        self.options.has_observer_masters
    }

    pub(super) const fn packet_bytes_max(&self) -> usize {
        self.options.packet_bytes_max
    }

    pub(super) const fn awaits_data(&self) -> bool {
        self.options.awaits_data
    }

    pub(super) const fn stop_awaiting_data(&mut self) {
        self.options.awaits_data = false;
    }

    pub(super) const fn clients_must_log_in(&self) -> bool {
        self.options.clients_must_log_in
    }

    pub(super) const fn is_new(&self) -> bool {
        self.options.is_new
    }

    pub(super) fn data_folders(&self) -> &[PathBuf] {
        &self.options.data_folders
    }

    /// A random number for an id. The replica's seed is drawn at each start, and it needs one such id at a time.
    pub(super) fn random(&self, now: Now) -> u64 {
        foldhash::quality::FixedState::with_seed(self.seed).hash_one((self.my_id().0, now.instant.0, now.wall.0))
    }

    #[cfg(test)]
    pub(super) const fn all_mut(&mut self) -> &mut EnsembleOptions {
        &mut self.options
    }
}
