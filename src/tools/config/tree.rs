//! Reads the settings for optional features of the data tree: TTL znodes, containers, quotas, the digest, and
//! watches that catch up.

use zoo_core::tree::RecentChanges;
use zoo_runtime::server::options::Options;

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::Settings;

declare! {
    EXTENDED_TYPES = key("extendedTypesEnabled").or("false");
    EMULATE_353 = key("emulate353TTLNodes").or("false");
    ENFORCE_QUOTA = key("enforceQuota").or("false");
    DIGEST = key("digest.enabled").or("true");
    CLOSE_SESSION_TXN = key("closeSessionTxn.enabled").or("true");
    CONTAINER_INTERVAL = key("znode.container.checkIntervalMs").or("60000").bare_flag();
    CONTAINER_RATE = key("znode.container.maxPerMinute").or("10000").bare_flag();
    CONTAINER_UNUSED = key("znode.container.maxNeverUsedIntervalMs").or("0").bare_flag();
    WATCH_CATCH_UP = key("zoo.watchCatchUp").or("true");
}

pub(super) fn read(
    settings: &mut Settings,
    Options { pipeline, tree, replica, .. }: &mut Options,
) -> Result<(), ConfigError> {
    pipeline.container_never_used_max_ms = settings.lenient_long(CONTAINER_UNUSED).max(0);
    pipeline.extended_types = settings.flag(EXTENDED_TYPES);
    pipeline.emulate_353 = settings.flag(EMULATE_353);
    pipeline.enforce_quota = settings.flag(ENFORCE_QUOTA);
    (tree.digest_enabled, tree.owners) = (settings.flag(DIGEST), pipeline.owners());
    tree.recent_bytes_max = settings.boolean(WATCH_CATCH_UP)?.then_some(RecentChanges::BYTES_MAX);
    pipeline.close_session_txn = settings.flag(CLOSE_SESSION_TXN);
    replica.container_check_interval_ms = settings.at_least(CONTAINER_INTERVAL, 1).into();
    replica.containers_per_minute_max = settings.at_least(CONTAINER_RATE, 1);
    Ok(())
}
