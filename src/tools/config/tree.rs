//! Reads the settings for optional features of the data tree: TTL znodes, containers, quotas and the digest.

use super::error::ConfigError;
use super::settings::Settings;

/// Features of the data tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TreeConfig {
    /// `extendedTypesEnabled`: whether TTL nodes are enabled.
    pub extended_types: bool,
    /// `emulate353TTLNodes`: whether the `ephemeralOwner` of a TTL node is decoded in the format of ZooKeeper 3.5.3.
    pub emulate_353: bool,
    /// `reconfigEnabled`: whether clients may change the ensemble's membership with `reconfig`.
    pub reconfig_enabled: bool,
    /// `enforceQuota`: whether writes that exceed a hard quota are rejected.
    pub enforce_quota: bool,
    /// `digest.enabled`: whether the server maintains the tree's digest, which the `hash` command shows.
    pub digest_enabled: bool,
    /// `closeSessionTxn.enabled`: whether closeSession transactions carry the paths that they delete.
    pub close_session_txn: bool,
    /// `znode.container.checkIntervalMs`, milliseconds.
    pub container_check_interval_ms: u32,
    /// `znode.container.maxPerMinute`: maximum number of container and TTL nodes removed per minute.
    pub container_removals_per_minute: u32,
    /// How long a container may wait for its first child before it is removed, in milliseconds
    /// (`znode.container.maxNeverUsedIntervalMs`). `None` means no limit.
    pub container_never_used_ms: Option<u64>,
}

impl TreeConfig {
    pub(super) fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        let positive =
            |number: i32, default: u32| u32::try_from(number).ok().filter(|&number| number > 0).unwrap_or(default);
        let never_used = settings.lenient_long("znode.container.maxNeverUsedIntervalMs", 0);
        Ok(Self {
            extended_types: settings.flag("extendedTypesEnabled", false),
            emulate_353: settings.flag("emulate353TTLNodes", false),
            reconfig_enabled: settings.boolean("reconfigEnabled", false)?,
            enforce_quota: settings.flag("enforceQuota", false),
            digest_enabled: settings.flag("digest.enabled", true),
            close_session_txn: settings.flag("closeSessionTxn.enabled", true),
            container_check_interval_ms: positive(
                settings.lenient_int("znode.container.checkIntervalMs", 60_000),
                60_000,
            ),
            container_removals_per_minute: positive(
                settings.lenient_int("znode.container.maxPerMinute", 10_000),
                10_000,
            ),
            container_never_used_ms: u64::try_from(never_used).ok().filter(|&interval| interval > 0),
        })
    }
}
