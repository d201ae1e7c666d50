//! What the server logs for SIGQUIT, in place of Java's thread dump.

use zoo_core::text;
use zoo_runtime::admin::health::Health;
use zoo_runtime::os::process;

use crate::cli::notify;

/// Asks no thread of the server, because operators send the signal when one is stuck. Logs warnings, so that the usual
/// log levels show them.
pub(super) fn log(health: &Health) {
    let (resident_bytes, limit_bytes) = process::memory();
    tracing::warn!(
        target: "server",
        state = notify::status(health), id = health.id.map(|id| id.0), leader = health.leader.map(|id| id.0),
        zxid = health.zxid.map(tracing::field::display), voters = health.voters, synced_voters = health.synced_voters,
        connections = health.connections, open_files = process::open_files(), resident_bytes, limit_bytes,
        threads = text::list(process::threads()), "received SIGQUIT, logging the state and continuing"
    );
}
