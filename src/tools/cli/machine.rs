//! Information about this machine and process.

use zoo_runtime::admin::status::EnvironmentStatus;
use zoo_runtime::os::fs::interrupts;
use zoo_runtime::os::process;
use zoo_runtime::os::process::memory::Memory;
use zoo_runtime::os::process::{cgroup, limits};

use crate::config::Machine;

/// By default, each shard needs this many open files. A small container on a large machine would otherwise spend its
/// descriptors on threads.
const FILES_PER_SHARD: u64 = 128;

/// Finds the cores that this process may use, and whether it shares them.
pub(super) fn machine() -> Machine {
    let (allowed, online, quota) = (limits::cores().ok(), process::cores_online(), cgroup::cpu_quota());
    let platform = match std::env::var_os("KUBERNETES_SERVICE_HOST") {
        Some(_) => Platform::Pod,
        None if process::is_on_host() => Platform::Host,
        None => Platform::Container,
    };
    let is_exclusive = allowed.as_ref().is_some_and(|cores| is_exclusive(cores.len(), online, quota, platform));
    let cores = allowed.unwrap_or_else(|| (0..online.max(1)).collect());
    let files = limits::open_files().map_or(u64::MAX, |limit| limit.hard);
    let shards_max = (files / FILES_PER_SHARD) as usize;
    Machine { cores, quota, shards_max, memory: u64::MAX, is_exclusive, core_of_disk: interrupts::core_of_disk }
        .within(Memory::find().limit())
}

/// Where the process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Platform {
    Host,
    Container,
    Pod,
}

/// Whether the `allowed` cores seem reserved for this process. The kernel does not know, so this infers the operator's
/// intent.
fn is_exclusive(allowed: usize, online: usize, quota: Option<usize>, platform: Platform) -> bool {
    let has_cpuset = allowed < online;
    match quota {
        // Kubernetes' static CPU policy gives a pod exactly the cores of its quota. Any other quota means shared cores.
        Some(quota) => has_cpuset && quota == allowed,
        // That policy confines all other pods to one shared cpuset.
        None if has_cpuset => platform != Platform::Pod,
        None => platform == Platform::Host,
    }
}

/// The values that the four-letter command `envi` reports.
pub(super) fn environment() -> EnvironmentStatus {
    let (user_name, user_home, user_dir) = process::user();
    // Use Java's architecture names, so that `envi` reports the same value as Apache's server.
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        other => other,
    };
    EnvironmentStatus {
        host_name: process::host_name(),
        os_name: Some("Linux".to_owned()),
        os_arch: Some(arch.to_owned()),
        os_version: process::kernel_release(),
        user_name,
        user_home,
        user_dir,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cpuset_or_a_whole_host_is_exclusive() {
        for (allowed, quota, platform, expected) in [
            (8, None, Platform::Host, true),
            (8, Some(8), Platform::Host, false),
            (8, None, Platform::Container, false),
            (8, Some(1), Platform::Container, false),
            (2, None, Platform::Container, true),
            (4, Some(2), Platform::Container, false),
            (2, Some(2), Platform::Pod, true),
            (6, None, Platform::Pod, false),
        ] {
            assert_eq!(is_exclusive(allowed, 8, quota, platform), expected, "{allowed} cores, {quota:?}, {platform:?}");
        }
    }

    #[test]
    fn this_machine() {
        let cores = machine().cores;
        assert!(!cores.is_empty());
        assert!(cores.windows(2).all(|two| two[0] < two[1]), "{cores:?}");
        assert_eq!(environment().os_name.as_deref(), Some("Linux"));
    }
}
