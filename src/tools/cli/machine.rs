//! Information about this machine and process.

use std::fs;
use std::io::{self, Read};

use zoo_runtime::admin::status::EnvironmentStatus;
use zoo_runtime::rt::interrupts;

use crate::config::{Machine, parse_core_list};

/// Finds the cores that this process may use. If the kernel does not list them, assumes cores 0 to N - 1, where N is
/// the available parallelism.
pub(super) fn machine() -> Machine {
    let count = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut cores = fs::read_to_string("/proc/self/status")
        .ok()
        .and_then(|status| {
            let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
            parse_core_list(list.trim())
        })
        .unwrap_or_else(|| (0..count).collect());
    // A cgroup's CPU quota may cover fewer cores than the affinity mask allows.
    cores.truncate(count);
    Machine { cores, core_of_disk: interrupts::core_of_disk }
}

/// The values that the four-letter command `envi` reports.
pub(super) fn environment() -> EnvironmentStatus {
    let (user_name, user_home, user_dir) = zoo_runtime::rt::process::user();
    // Use Java's architecture names, so that `envi` reports the same value as Apache's server.
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        other => other,
    };
    EnvironmentStatus {
        host_name: zoo_runtime::rt::process::host_name(),
        os_name: Some("Linux".to_owned()),
        os_arch: Some(arch.to_owned()),
        os_version: zoo_runtime::rt::process::kernel_release(),
        user_name,
        user_home,
        user_dir,
    }
}

/// An unpredictable random number.
pub(super) fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    fs::File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine() {
        let cores = machine().cores;
        assert!(!cores.is_empty());
        assert!(cores.windows(2).all(|two| two[0] < two[1]), "{cores:?}");
        assert_eq!(environment().os_name.as_deref(), Some("Linux"));
        assert_ne!(random().expect("a number"), random().expect("another"));
    }
}
