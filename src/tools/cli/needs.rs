//! The memory and the disk that a tree needs. These are the rules of "Sizing" in the guide.

use serde::Serialize;
use zoo_core::memory_plan::MemoryPlan;
use zoo_runtime::server::options::Options;

use crate::common::columns::grouped;

const MIB: u64 = 1 << 20;

/// What the server needs for heavy writes, however small the tree.
const MEMORY_MIN: u64 = 512 * MIB;

/// In bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Needs {
    memory_bytes: u64,
    /// The volume of `dataDir`.
    disk_bytes: u64,
    /// That of `dataLogDir`, if it is another folder.
    log_disk_bytes: Option<u64>,
}

/// The memory limit that leaves a tree room for growth.
pub(super) const fn memory_for(tree_bytes: u64) -> u64 {
    (tree_bytes * 5).div_ceil(2)
}

impl Needs {
    pub(super) fn new(tree_bytes: u64, snapshot_bytes: u64, options: &Options, has_log_folder: bool) -> Self {
        let request_bytes = options.shard.core.frame_bytes_max as u64;
        Self::of(tree_bytes, snapshot_bytes, request_bytes, options.storage.snapshots_retained, has_log_folder)
    }

    /// `request_bytes` is `jute.maxbuffer`, and `retained` the number of snapshots that a purge keeps.
    fn of(tree_bytes: u64, snapshot_bytes: u64, request_bytes: u64, retained: usize, has_log_folder: bool) -> Self {
        let mut memory_bytes = memory_for(tree_bytes).max(MEMORY_MIN);
        // Large requests need room for their copies, and lower the quota.
        while MemoryPlan::request_bytes_max(memory_bytes) < request_bytes
            || MemoryPlan::of(memory_bytes).quota_beside_requests(request_bytes) < memory_for(tree_bytes) / 2
        {
            memory_bytes += memory_bytes / 50;
        }
        let further = retained.saturating_sub(3) as u64;
        let for_snapshots = (4 + further) * snapshot_bytes;
        let for_log = (4 + further) * snapshot_bytes + (64 + 8 * further) * MIB;
        Self {
            memory_bytes,
            disk_bytes: for_snapshots + if has_log_folder { MIB } else { for_log },
            log_disk_bytes: has_log_folder.then_some(for_log),
        }
    }

    pub(super) fn text(&self) -> String {
        let bytes = |bytes: u64| format!("{} bytes ({} MiB)", grouped(bytes), grouped(bytes.div_ceil(MIB)));
        let mut text =
            format!("for heavy writes and some growth, it needs a memory limit of {}\n", bytes(self.memory_bytes));
        text += &format!("it needs {} of free disk space in dataDir, if purging is on\n", bytes(self.disk_bytes));
        text.extend(self.log_disk_bytes.map(|log| format!("it needs {} more in dataLogDir\n", bytes(log))));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_needs_follow_the_rules_of_the_guide() {
        let needs = |retained, has_log_folder| Needs::of(1000 * MIB, 100 * MIB, MIB, retained, has_log_folder);
        assert_eq!(needs(3, false), Needs { memory_bytes: 2500 * MIB, disk_bytes: 864 * MIB, log_disk_bytes: None });
        assert_eq!(needs(5, false).disk_bytes, (864 + 2 * 208) * MIB);
        assert_eq!((needs(3, true).disk_bytes, needs(3, true).log_disk_bytes), (401 * MIB, Some(464 * MIB)));
        assert_eq!(Needs::of(1, 1, MIB, 3, false).memory_bytes, 512 * MIB);
        assert!((1016 * MIB..1040 * MIB).contains(&Needs::of(1, 1, 100 * MIB, 3, false).memory_bytes));
    }
}
