//! How much memory this process may use, and how much of it is left.
//!
//! Limits come from the machine, from each control group (version 1 or 2) that contains the process, and from the
//! process itself (`ulimit -v` and `ulimit -d`). The lowest limit applies. A server that exceeds it is killed by the
//! kernel, or exits because an allocation fails.

use std::fs;
use std::path::{Path, PathBuf};

use super::limits::{self, Limit};

/// A limit above this value counts as unlimited. cgroup v1 reports "no limit" as a very large number.
const NO_LIMIT: u64 = 1 << 60;

/// The cgroup v1 file that reports the lowest limit among a group and its ancestors. It also covers ancestors that are
/// not visible inside a container.
const SUMMARY: &str = "memory.stat";

/// The usage and limit of one kind of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in use.
    pub used: u64,
    /// Bytes that may be used.
    pub most: u64,
}

impl Usage {
    /// The number of bytes that can still be used before the limit is reached.
    pub fn left(&self) -> u64 {
        self.most.saturating_sub(self.used)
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
    address_space: u64,
    data: u64,
}

impl Memory {
    /// Finds the limits of this process. Returns `None` if `/proc` is missing.
    pub fn find() -> Option<Self> {
        let read = |path| fs::read_to_string(path).ok();
        let machine = kib_field(&read("/proc/meminfo")?, "MemTotal:")?;
        let groups = read("/proc/self/cgroup").zip(read("/proc/self/mountinfo"));
        let files = groups.map_or_else(Vec::new, |(groups, mounts)| limit_files(&groups, &mounts));
        // Read the `memory.stat` files only here, not on every call of `usage`. Each read makes the kernel compute
        // costly statistics.
        let (summaries, groups): (Vec<_>, Vec<_>) = files.into_iter().partition(|file| file.ends_with(SUMMARY));
        let machine = summaries.iter().filter_map(|file| read_limit(file)).fold(machine, u64::min);
        let soft = |limit: std::io::Result<Limit>| limit.map_or(u64::MAX, |limit| limit.soft);
        let (address_space, data) = (soft(limits::address_space()), soft(limits::data()));
        Some(Self { machine, groups, address_space, data })
    }

    /// Reports how close the process is to running out of memory. Resident memory, address space and data memory (heap
    /// plus stacks) each have their own limit. The result describes whichever of the three has the fewest bytes left.
    /// Each call reads a few small files.
    pub fn usage(&self) -> Option<Usage> {
        let [all, resident, shared, _, _, data] = sizes()?;
        let group = self.groups.iter().filter_map(|file| read_limit(file)).min().unwrap_or(u64::MAX);
        let own = resident.saturating_sub(shared);
        let kinds = [
            Usage { used: own, most: self.machine.min(group) },
            Usage { used: all, most: self.address_space },
            Usage { used: data, most: self.data },
        ];
        kinds.into_iter().filter(|kind| kind.most < NO_LIMIT).min_by_key(Usage::left)
    }

    /// The lowest memory limit of the process, in bytes.
    pub fn most(&self) -> u64 {
        let groups = self.groups.iter().filter_map(|file| read_limit(file));
        groups.chain([self.machine, self.address_space, self.data]).min().unwrap_or(self.machine)
    }
}

/// The resident set size in bytes.
pub(super) fn resident() -> Option<u64> {
    sizes().map(|[_, resident, ..]| resident)
}

/// The size of the address space and the resident set size, in bytes.
pub fn virtual_and_resident() -> Option<(u64, u64)> {
    sizes().map(|[all, resident, ..]| (all, resident))
}

/// The process's sizes in bytes from `/proc/self/statm`: total, resident, shared, code, (unused), data.
fn sizes() -> Option<[u64; 6]> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split_whitespace().map(|pages| pages.parse::<u64>().ok());
    // SAFETY: `sysconf` takes no pointers.
    let page_len = u64::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).ok()?;
    let mut sizes = [0; 6];
    for size in &mut sizes {
        *size = pages.next()?? * page_len;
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

/// Lists the cgroup files that may hold memory limits for a process. `groups` is the content of its
/// `/proc/self/cgroup`, and `mounts` is the content of its `/proc/self/mountinfo`.
fn limit_files(groups: &str, mounts: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(path)) = (parts.next(), parts.next(), parts.next()) else { continue };
        let is_v2 = controllers.is_empty();
        if !is_v2 && !controllers.split(',').any(|controller| controller == "memory") {
            continue;
        }
        let Some((root, mounted)) = mounts.lines().find_map(|line| group_mount(line, is_v2)) else { continue };
        // Find the cgroup's folder. A container may mount only its own cgroup, so fall back to the mount point itself.
        let below = Path::new(path).strip_prefix(&root).unwrap_or_else(|_| Path::new(""));
        let own = mounted.join(below);
        if is_v2 {
            // The limits of all ancestor groups also apply to this process.
            let ancestors = own.ancestors().take_while(|folder| folder.starts_with(&mounted));
            // Ignore `memory.high`, because exceeding it only slows the process down.
            files.extend(ancestors.map(|folder| folder.join("memory.max")));
        } else {
            files.extend(["memory.limit_in_bytes", SUMMARY].map(|name| own.join(name)));
        }
    }
    files
}

/// Parses one line of `mountinfo`. If it describes a cgroup mount that can limit memory, returns the mount's root and
/// its mount point.
fn group_mount(line: &str, is_v2: bool) -> Option<(PathBuf, PathBuf)> {
    let (mount, file_system) = line.split_once(" - ")?;
    let mut file_system = file_system.split(' ');
    let is_it = match file_system.next()? {
        "cgroup2" => is_v2,
        "cgroup" => !is_v2 && file_system.next_back()?.split(',').any(|option| option == "memory"),
        _ => false,
    };
    let mut fields = mount.split(' ').skip(3);
    let (root, place) = (fields.next()?, fields.next()?);
    is_it.then(|| (unescape(root), unescape(place)))
}

/// Decodes a path from `mountinfo`, which writes spaces as octal escapes.
fn unescape(path: &str) -> PathBuf {
    PathBuf::from(path.replace("\\040", " "))
}

/// Parses the line `name  n kB` of a /proc file and returns the value in bytes.
fn kib_field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with(name))?;
    Some(line[name.len()..].trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(groups: &str, mounts: &str) -> Vec<String> {
        limit_files(groups, mounts).into_iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn cgroup_v2_limits_include_all_ancestor_groups() {
        let mounts = "29 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
        let found = files("0::/system.slice/zoo.service\n", mounts);
        let folders = ["/system.slice/zoo.service", "/system.slice", ""];
        assert_eq!(found, folders.map(|folder| format!("/sys/fs/cgroup{folder}/memory.max")));
        // The process runs in a container with its own cgroup namespace.
        assert_eq!(files("0::/\n", mounts), ["/sys/fs/cgroup/memory.max"]);
    }

    #[test]
    fn a_cgroup_v1_container_has_its_group_at_the_mount_root() {
        let mounts = "40 31 0:31 /docker/abc /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu\n\
                      41 31 0:32 /docker/abc /sys/fs/cgroup/my\\040memory ro master:9 - cgroup cgroup rw,memory\n\
                      42 31 0:33 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let own = "/sys/fs/cgroup/my memory";
        let expected = |folder: &str| ["limit_in_bytes", "stat"].map(|name| format!("{own}{folder}/memory.{name}"));
        assert_eq!(files("4:memory:/docker/abc\n3:cpu:/docker/abc\n", mounts), expected(""));
        assert_eq!(files("4:memory:/docker/abc/inner\n", mounts), expected("/inner"));
        assert_eq!(files("4:memory:/elsewhere\n", mounts), expected(""));
    }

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
        let memory = Memory::find().expect("/proc is mounted");
        let usage = memory.usage().expect("the process has a memory limit");
        assert!(usage.used > 0 && usage.left() > 0 && usage.most >= memory.most(), "{usage:?}");
    }
}
