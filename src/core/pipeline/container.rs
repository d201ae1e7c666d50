//! Finds containers and TTL znodes that are due for deletion (Apache's `ContainerManager.getCandidates`).

use crate::time::WallTime;
use crate::tree::{SharedStr, View};

/// Returns the sorted paths to pass to [`Pipeline::delete_container`](super::Pipeline::delete_container):
/// - empty containers that once had children;
/// - containers that have waited longer than `max_never_used_ms` for their first child (0 means no limit);
/// - childless TTL znodes that have not changed for longer than their TTL.
pub(super) fn candidates(view: &View, now: WallTime, max_never_used_ms: i64) -> Vec<SharedStr> {
    let elapsed = |mtime: WallTime| now.0.saturating_sub(mtime.0);
    let containers = view.containers().filter(|path| {
        view.znode(path).is_some_and(|znode| {
            let stat = znode.persisted();
            znode.num_children() == 0
                && (stat.cversion > 0 || (max_never_used_ms != 0 && elapsed(stat.mtime) > max_never_used_ms))
        })
    });
    let ttls = view.ttls().filter(|path| {
        view.znode(path).is_some_and(|znode| {
            znode.num_children() == 0
                && znode.ttl_ms().is_some_and(|ttl_ms| ttl_ms != 0 && elapsed(znode.persisted().mtime) > ttl_ms)
        })
    });
    let mut paths: Vec<SharedStr> = containers.chain(ttls).cloned().collect();
    paths.sort_unstable();
    paths
}
