//! Replaces the in-memory state with the leader's snapshot, or with the state reloaded from a truncated log.
//!
//! The old tree goes first ([`drop_tree`]), because two may not fit into memory. Its files stay until the new state is
//! durable. If no new state arrives, the member reloads those files before it votes. Only a tree with kept
//! connections can outlast a truncation ([`truncate`]).

use super::context::Context;
use super::reconfig_common::{self, DataSource};
use crate::ids::Zxid;
use crate::replica::event::Reloaded;
use crate::storage::image::ImageSource;
use crate::tree::{Tree, Version};

/// Replaces the tree with an empty one, and has the old one freed.
pub(super) fn drop_tree(cx: &mut Context<'_>) {
    cx.close_kept("the tree is replaced");
    let (now, empty) = (cx.now(), Tree::new(*cx.common.pipeline().tree().options()));
    let old = cx.common.pipeline_mut().install(empty, [], Zxid::ZERO, now);
    release_old_versions(cx);
    cx.disk.unload(cx.common, old);
}

/// Makes the shards of a member without clients hold the newest version. An older one keeps all data that was replaced.
pub(super) fn release_old_versions(cx: &mut Context<'_>) {
    cx.common.publish_head();
    cx.close_connections();
}

/// Installs the leader's snapshot. The in-memory state is replaced at once, and the storage saves the snapshot in the
/// background. If the server stops before the save completes, it restarts with its old state.
///
/// `is_foreign` is true if the old state may not be a part of the leader's history. Its files are then kept in any case.
pub(super) fn install_snapshot(
    cx: &mut Context<'_>,
    (zxid, log_id): (Zxid, u64),
    state: Reloaded,
    is_foreign: bool,
    is_fuzzy: bool,
) {
    let version = replace_state(cx, zxid, state, DataSource::Leader);
    cx.common.pipeline_mut().begin_fuzzy();
    cx.common.snapshots_mut().note_fuzzy(is_fuzzy);
    cx.history.reset(zxid);
    tracing::info!(target: "ensemble", %zxid, "installing snapshot from leader");
    let sessions = cx.common.pipeline().sessions().iter().collect();
    let source = Box::new(ImageSource::new(version, sessions).over_another_history(is_foreign).fuzzy(is_fuzzy));
    cx.common.estimate_snapshot();
    cx.disk.install(cx.common, zxid, source, log_id);
}

/// Cuts the log after `to`. Kept connections stay, and so does their tree, if it has none of the records that go.
pub(super) fn truncate(cx: &mut Context<'_>, to: Zxid) {
    match cx.kept {
        Some(kept) if cx.common.pipeline().zxid() <= to => kept.decide(cx.common, to),
        _ => drop_tree(cx),
    }
    cx.disk.truncate(cx.common, to);
}

/// Continues after the log was truncated to `zxid`. A `state` that the storage has reloaded replaces the dropped one.
pub(super) fn apply_truncated(cx: &mut Context<'_>, zxid: Zxid, state: Option<Reloaded>) {
    match state {
        Some(state) => _ = replace_state(cx, zxid, state, DataSource::Disk),
        None => cx.common.restart_log_at(zxid),
    }
    cx.common.space_mut().restart();
    cx.history.truncate(zxid);
    if cx.history.last_record() != zxid {
        // After a failed snapshot installation, the in-memory history may not end where the log ends. Reset it in that
        // case.
        cx.history.reset(zxid);
    }
}

/// Replaces the in-memory state, and returns the tree version to save as a snapshot.
///
/// This function creates the tree version before it overwrites `/zookeeper/config` with the active configuration. The
/// znode in `state` may hold a newer configuration, which the snapshot must keep. A server that cannot save its
/// configuration files recovers the configuration from the snapshot on restart.
fn replace_state(cx: &mut Context<'_>, zxid: Zxid, state: Reloaded, source: DataSource) -> Version {
    let now = cx.now();
    cx.common.pipeline_mut().install(state.tree, state.sessions, zxid, now);
    let received = cx.common.pipeline_mut().create_version();
    reconfig_common::reconcile_with_data(cx, source);
    cx.common.restart_log_at(zxid);
    cx.disk.note_loaded();
    release_old_versions(cx);
    received
}
