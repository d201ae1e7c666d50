//! How much memory this process may use, and how much of it is left.
//!
//! Limits come from the machine, from each control group (version 1 or 2) that contains the process, and from the
//! operator (`zoo.memory`). The lowest limit applies. The kernel enforces all but the last. It kills the process, or above
//! `memory.high` it makes each allocation sleep, which without swap never ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::cgroup;

/// A limit above this value counts as unlimited. cgroup v1 reports "no limit" as a very large number.
const NO_LIMIT: u64 = 1 << 60;

/// The cgroup v1 file that reports the lowest limit among a group and its ancestors. It also covers ancestors that are
/// not visible inside a container.
const SUMMARY: &str = "memory.stat";

/// Like the other limits and the resident size, this one belongs to the whole process.
static CONFIGURED: AtomicU64 = AtomicU64::new(NO_LIMIT);

/// Sets or removes the operator's limit, in bytes.
pub fn configure(limit: Option<u64>) {
    CONFIGURED.store(limit.unwrap_or(NO_LIMIT), Ordering::Relaxed);
}

/// The process's own resident memory, and its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in use.
    pub used: u64,
    /// Bytes that may be used.
    pub limit: u64,
}

impl Usage {
    /// The number of bytes that can still be used before the limit is reached.
    pub fn left(&self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}

/// The memory limits of this process.
#[derive(Clone, Debug)]
pub struct Memory {
    /// The machine's memory in bytes, or the cgroup limit from `memory.stat` if that is lower. `memory.stat` reports
    /// the lowest limit among the process's cgroup and its ancestors, including ancestors that the process cannot see.
    machine: u64,
    /// The files that hold the limits of the process's control groups. These limits may change at run time.
    groups: Vec<PathBuf>,
}

impl Memory {
    /// Finds the limits of this process.
    pub fn find() -> Self {
        let folders = cgroup::folders("memory");
        // Read the `memory.stat` file only here, not on every call of `usage`. Each read makes the kernel compute
        // costly statistics.
        let summary = folders.first().and_then(|folder| read_limit(&folder.join(SUMMARY)));
        let machine = pages_to_bytes(sysconf(libc::_SC_PHYS_PAGES)).into_iter().chain(summary).fold(NO_LIMIT, u64::min);
        let names = ["memory.max", "memory.high", "memory.limit_in_bytes"];
        let files = folders.iter().flat_map(|folder| names.map(|name| folder.join(name)));
        Self { machine, groups: files.filter(|file| file.exists()).collect() }
    }

    /// Measures the memory. Each call reads a few small files. Without /proc, no memory counts as used.
    pub fn usage(&self) -> Usage {
        let [_, resident, shared] = sizes().unwrap_or_default();
        Usage { used: resident.saturating_sub(shared), limit: self.limit() }
    }

    /// The lowest memory limit of the process, in bytes.
    pub fn limit(&self) -> u64 {
        let fixed = self.machine.min(CONFIGURED.load(Ordering::Relaxed));
        self.groups.iter().filter_map(|file| read_limit(file)).fold(fixed, u64::min)
    }
}

pub(super) fn sysconf(name: libc::c_int) -> Option<u64> {
    // SAFETY: `sysconf` takes no pointers.
    u64::try_from(unsafe { libc::sysconf(name) }).ok().filter(|value| *value > 0)
}

fn pages_to_bytes(pages: Option<u64>) -> Option<u64> {
    pages?.checked_mul(sysconf(libc::_SC_PAGESIZE)?)
}

/// The resident set size in bytes.
pub(crate) fn resident() -> Option<u64> {
    sizes().map(|[_, resident, _]| resident)
}

/// The size of the address space and the resident set size, in bytes.
pub fn virtual_and_resident() -> Option<(u64, u64)> {
    sizes().map(|[all, resident, _]| (all, resident))
}

/// The process's sizes in bytes from `/proc/self/statm`: total, resident, shared.
fn sizes() -> Option<[u64; 3]> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split_whitespace().map(|pages| pages.parse::<u64>().ok());
    let mut sizes = [0; 3];
    for size in &mut sizes {
        *size = pages_to_bytes(pages.next()?)?;
    }
    Some(sizes)
}

/// Reads a limit from a control group's file. `None` if the value is `max` or the file is missing.
fn read_limit(file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let value =
        text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit ")).unwrap_or_else(|| text.trim());
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_in_each_form() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("limit");
        let v1 = "cache 4096\nhierarchical_memory_limit 1073741824\nhierarchical_memsw_limit 5\n";
        for (text, limit) in [("max\n", None), ("1048576\n", Some(1 << 20)), (v1, Some(1 << 30))] {
            fs::write(&file, text).expect("written");
            assert_eq!(read_limit(&file), limit);
        }
        assert_eq!(read_limit(&folder.path().join("missing")), None);
    }

    #[test]
    fn this_process_uses_less_memory_than_its_limit() {
        let memory = Memory::find();
        let usage = memory.usage();
        assert!(usage.used > 0 && usage.left() > 0 && usage.limit == memory.limit(), "{usage:?}");
    }
}
