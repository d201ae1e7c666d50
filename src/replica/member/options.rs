//! The settings of an ensemble member.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::ServerId;
use crate::quorum::{ChangeRules, Membership};
use crate::zab::HistoryOptions;

/// Ensemble settings, filled in by `config`.
#[derive(Clone, Debug)]
pub struct EnsembleOptions {
    /// The id of this server.
    pub my_id: ServerId,
    /// The active configuration at startup: all servers, including this one.
    pub membership: Arc<Membership>,
    /// A newer configuration that was proposed before the server stopped (Apache's `.dynamic.next`). This server has
    /// not seen its commit, but the ensemble may have committed it.
    pub last_seen: Option<Arc<Membership>>,
    /// Rules that every configuration must satisfy.
    pub change_rules: ChangeRules,
    /// `tickTime`, milliseconds.
    pub tick_ms: u32,
    /// `initLimit`: ticks that a learner may take to connect and synchronize.
    pub init_limit: u32,
    /// `syncLimit`: ticks after which a silent peer times out.
    pub sync_limit: u32,
    /// The initial delay before an election vote is resent, in milliseconds (`fastleader.minNotificationInterval`).
    pub notification_min_ms: u64,
    /// The maximum delay before an election vote is resent, in milliseconds (`fastleader.maxNotificationInterval`).
    pub notification_max_ms: u64,
    /// `finalizeWait`, in milliseconds. Once a quorum agrees with this server's vote, the server waits this long in
    /// case a better vote arrives.
    pub finalize_wait_ms: u64,
    /// `leader.maxTimeToWaitForEpoch`, in milliseconds. A new leader needs a quorum before it can choose its epoch. If
    /// it still has none after this time, it steps down as soon as a voter starts another election. With `None`, only
    /// the other timeouts apply.
    pub epoch_wait_max_ms: Option<u64>,
    /// `readonlymode.enabled`: whether this server serves read-only clients while it has no leader.
    pub read_only_mode: bool,
    /// `localSessionsEnabled`: whether new sessions are local, that is, known only to the server that created them.
    pub local_sessions: bool,
    /// `localSessionsUpgradingEnabled`: whether a local session becomes global when it creates an ephemeral znode.
    pub local_session_upgrading: bool,
    /// `zoo.quorum.acceptUnknown`: whether the leader accepts and trusts servers that are outside the configuration.
    ///
    /// If this is false, such servers can follow only when `reconfigEnabled` is set, so that a reconfiguration can add
    /// them. The leader then does not trust what they report about their clients.
    pub accept_unknown: bool,
    /// `forceSnapshotSync`: whether a leader always sends a snapshot.
    pub force_snapshot_sync: bool,
    /// Limits on how many committed transactions the server keeps in memory. A leader uses these transactions to
    /// synchronize learners that reconnect.
    pub history: HistoryOptions,
    /// Maximum payload of a quorum packet, in bytes (`jute.maxbuffer` plus the leader's overhead).
    pub packet_bytes_max: usize,
    /// Whether the operator has declared this server new by creating the file `initialize`. If so, the server votes
    /// although it has no data.
    pub is_new: bool,
    /// This server's data folders, so that log messages can name them.
    pub data_folders: Vec<PathBuf>,
}

/// The part of [`EnsembleOptions`] that a running member needs. These values never change.
pub(crate) struct MemberOptions {
    pub(super) my_id: ServerId,
    pub(super) change_rules: ChangeRules,
    pub(super) tick_ms: u32,
    pub(super) init_limit: u32,
    pub(super) sync_limit: u32,
    pub(super) finalize_wait_ms: u64,
    pub(super) epoch_wait_max_ms: Option<u64>,
    pub(super) read_only_mode: bool,
    pub(super) accept_unknown: bool,
    pub(super) force_snapshot_sync: bool,
    pub(super) packet_bytes_max: usize,
    pub(super) is_new: bool,
    pub(super) data_folders: Vec<PathBuf>,
    /// The replica's seed, which is drawn at random at each start.
    pub(super) seed: u64,
}

impl MemberOptions {
    pub(super) fn new(options: EnsembleOptions, seed: u64) -> Self {
        Self {
            my_id: options.my_id,
            change_rules: options.change_rules,
            tick_ms: options.tick_ms,
            init_limit: options.init_limit,
            sync_limit: options.sync_limit,
            finalize_wait_ms: options.finalize_wait_ms,
            epoch_wait_max_ms: options.epoch_wait_max_ms,
            read_only_mode: options.read_only_mode,
            accept_unknown: options.accept_unknown,
            force_snapshot_sync: options.force_snapshot_sync,
            packet_bytes_max: options.packet_bytes_max,
            is_new: options.is_new,
            data_folders: options.data_folders,
            seed,
        }
    }

    pub(super) fn ticks(&self, count: u32) -> Duration {
        Duration::from_millis(u64::from(self.tick_ms)) * count
    }
}
