//! Applies the settings that libraries take only from the environment, or only before the first thread starts. Changing
//! the environment is unsound once threads run. So the process replaces itself, and keeps its id.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

use zoo_runtime::rt::process;

use super::logging;
use crate::config::KRB5_CONFIG;

/// glibc's limit on the number of malloc arenas.
const ARENA_MAX: &str = "MALLOC_ARENA_MAX";

/// A snapshot is large if it exceeds the memory limit divided by this number.
const LARGE_SNAPSHOT_DIVISOR: u64 = 8;

/// Starts this program again with `path` as its Kerberos configuration. Returns only on failure, with the problem.
pub(crate) fn with_krb5_conf(path: &Path) -> String {
    let error = with_variable(KRB5_CONFIG, path.as_os_str());
    format!("cannot apply java.security.krb5.conf: {error}; set {KRB5_CONFIG}={} instead", path.display())
}

/// Starts this program again with one malloc arena, if memory is tight and the program has several.
///
/// Freed memory serves only the threads of its own arena. One thread loads a tree and another overwrites it, so that
/// data would take its memory twice. An arena also keeps its address space. The price of one arena is that threads
/// wait for each other more often.
pub(crate) fn with_one_arena_if_tight(data_dir: &Path, address_space: u64, can_repeat: bool) {
    if env::var_os(ARENA_MAX).is_some_and(|arenas| arenas == "1") {
        return;
    }
    // With privileges, the variable would be gone again, and the restarts would never end.
    if can_repeat && !process::has_gained_privileges() && (address_space < u64::MAX || has_large_snapshot(data_dir)) {
        let error = with_variable(ARENA_MAX, OsStr::new("1"));
        tracing::warn!(target: "server", %error, "cannot limit the allocator, so data may take more memory; set {ARENA_MAX}=1");
    }
    process::limit_arenas(address_space);
}

/// Looks at our snapshots and at Apache's.
fn has_large_snapshot(data_dir: &Path) -> bool {
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let len_max = process::memory().1 / LARGE_SNAPSHOT_DIVISOR;
    entries(data_dir)
        .flat_map(|folder| entries(&folder.path()))
        .filter(|file| file.file_name().as_encoded_bytes().starts_with(b"snapshot."))
        .any(|file| file.metadata().is_ok_and(|metadata| metadata.len() > len_max))
}

fn with_variable(variable: &str, value: &OsStr) -> io::Error {
    // Without /proc, the arguments must do.
    let mut command = process::own_command().unwrap_or_else(|_| {
        let mut arguments = env::args_os();
        let mut command = Command::new(arguments.next().unwrap_or_default());
        command.args(arguments);
        command
    });
    logging::flush();
    command.env(variable, value).exec()
}
