//! Information about the process and the machine, for operators. The functions are rarely called. Those that read
//! /proc return `None` if it is hidden.
//!
//! | file | purpose |
//! |---|---|
//! | [`limits`], [`cgroup`], [`memory`](mod@memory) | the machine's capabilities and resource limits |
//! | [`allocator`] | measures the heap, and returns its free memory to the kernel |
//! | `seccomp` | finds the optional system calls that would kill the process |
//! | [`child`], [`process_group`] | child processes that end with their owner |
//! | [`script`], [`script_user`] | runs an operator's script; chooses its user |
//! | [`signal`], [`terminal`] | signals; single keys |
//! | [`variables`] | the environment |

pub mod allocator;
pub mod cgroup;
pub mod child;
pub mod limits;
pub mod memory;
pub mod process_group;
pub mod script;
pub mod script_user;
pub(super) mod seccomp;
pub mod signal;
pub mod terminal;
pub mod variables;

use std::ffi::{CStr, OsStr};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{self, Path};
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io};

use rustix::rand::{GetRandomFlags, getrandom};
use rustix::time::{ClockId, DynamicClockId, clock_gettime_dynamic};
use socket2::{Domain, Socket, Type};

use self::memory::Memory;

/// Eight random bytes for values that must be unpredictable or unique, such as hash seeds and log ids.
pub fn random() -> u64 {
    // std seeds `RandomState` from the kernel once per thread and changes the seed for each instance, so hashes differ.
    RandomState::new().build_hasher().finish()
}

/// Random bytes from the kernel, for secrets.
///
/// # Panics
/// If the kernel provides no randomness, which does not happen after boot.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    const { assert!(N <= 256, "getrandom may return fewer bytes above 256") };
    let mut bytes = [0; N];
    assert_eq!(getrandom(&mut bytes, GetRandomFlags::empty()), Ok(N), "getrandom failed");
    bytes
}

/// The processor time that this process has used so far, all its threads together. Zero if the clock is denied.
pub fn cpu_time() -> Duration {
    read_clock(ClockId::ProcessCPUTime)
}

/// Like [`cpu_time`], for this thread alone.
pub fn thread_cpu_time() -> Duration {
    read_clock(ClockId::ThreadCPUTime)
}

fn read_clock(clock: ClockId) -> Duration {
    let time = clock_gettime_dynamic(DynamicClockId::Known(clock));
    time.ok().and_then(|time| time.try_into().ok()).unwrap_or_default()
}

/// The command that has started this process. It keeps the name of a symbolic link, and an explicit dynamic loader.
pub fn own_command() -> io::Result<Command> {
    let (file, called) = (env::current_exe()?, Path::new(OsStr::from_bytes(rustix::param::linux_execfn().to_bytes())));
    let is_same = fs::canonicalize(called).is_ok_and(|target| target == file);
    let mut command = Command::new(if is_same { path::absolute(called)? } else { file });
    // Unlike `env::args`, this includes the loader's arguments.
    let line = fs::read("/proc/self/cmdline")?;
    let mut words = line.strip_suffix(b"\0").unwrap_or(&line).split(|&byte| byte == 0).map(OsStr::from_bytes);
    command.arg0(words.next().unwrap_or_default()).args(words);
    Ok(command)
}

/// Total size of all files below a folder. Unreadable entries count as 0.
pub fn folder_bytes(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else {
        return 0;
    };
    entries
        .flatten()
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => folder_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

/// The number of files that this process has open.
pub fn open_files() -> Option<u64> {
    // Listing `/proc/self/fd` can take milliseconds, so try its size first. Since Linux 6.2, the size is the number of
    // entries.
    let counted = fs::metadata("/proc/self/fd").ok().map(|folder| folder.len()).filter(|files| *files > 0);
    counted.or_else(|| Some(fs::read_dir("/proc/self/fd").ok()?.count() as u64))
}

/// The name of each thread, with its state and the kernel function in which it waits, as in `main (S futex_wait)`.
pub fn threads() -> Vec<String> {
    let describe = |task: fs::DirEntry| {
        let read = |name| fs::read_to_string(task.path().join(name)).ok();
        let (stat, wait) = (read("stat")?, read("wchan").filter(|wait| wait != "0").unwrap_or_default());
        let (name, rest) = stat.split_once('(')?.1.rsplit_once(") ")?;
        Some(format!("{name} ({})", format!("{} {wait}", rest.get(..1)?).trim_end()))
    };
    fs::read_dir("/proc/self/task").into_iter().flatten().flatten().filter_map(describe).collect()
}

/// Returns the free space and the total size of the file system that contains `folder`, in bytes. The free space counts
/// only what an unprivileged user can write.
pub fn disk_space(folder: &Path) -> Option<(u64, u64)> {
    rustix::fs::statvfs(folder).ok().map(free_and_total)
}

/// The number of further files that the file system of `folder` can have, and its limit. `None` if it has no fixed one.
pub fn inodes(folder: &Path) -> Option<(u64, u64)> {
    rustix::fs::statvfs(folder).ok().filter(|found| found.f_files > 0).map(|found| (found.f_favail, found.f_files))
}

/// Like [`disk_space`], for an open file or folder.
pub(super) fn disk_space_of(file: &fs::File) -> io::Result<(u64, u64)> {
    Ok(free_and_total(rustix::fs::fstatvfs(file)?))
}

const fn free_and_total(found: rustix::fs::StatVfs) -> (u64, u64) {
    (found.f_bavail.saturating_mul(found.f_frsize), found.f_blocks.saturating_mul(found.f_frsize))
}

/// The resident memory of this process and its memory limit, both in bytes.
pub fn memory() -> (u64, u64) {
    (memory::resident().unwrap_or(0), Memory::find().limit())
}

/// Name of the machine.
pub fn host_name() -> Option<String> {
    uname(|names| &names.nodename)
}

/// The kernel's version string, as `uname -r` prints it.
pub fn kernel_release() -> Option<String> {
    uname(|names| &names.release)
}

/// rustix assumes that this call cannot fail, but a seccomp filter can reject it.
fn uname(field: fn(&libc::utsname) -> &[libc::c_char]) -> Option<String> {
    // SAFETY: an all-zero struct is valid, and the call writes at most its size.
    let names = unsafe {
        let mut names: libc::utsname = std::mem::zeroed();
        (libc::uname(&raw mut names) == 0).then_some(names)
    }?;
    Some(CStr::from_bytes_until_nul(bytemuck::cast_slice(field(&names))).ok()?.to_string_lossy().into_owned())
}

/// Whether this process can open IPv6 sockets.
pub fn has_ipv6() -> bool {
    Socket::new(Domain::IPV6, Type::STREAM, None).is_ok()
}

/// The number of cores of the machine, including those that this process may not use. If /sys and /proc are hidden,
/// the C library counts only the usable ones.
pub fn cores_online() -> usize {
    memory::sysconf(libc::_SC_NPROCESSORS_ONLN).map_or(0, |cores| cores as usize)
}

/// Whether this process is known to run outside a container, which means in the kernel's first PID namespace.
pub fn is_on_host() -> bool {
    /// The fixed inode number of that namespace (`PROC_PID_INIT_INO`).
    const FIRST_PID_NAMESPACE: &str = "pid:[4026531836]";
    fs::read_link("/proc/self/ns/pid").is_ok_and(|namespace| namespace == Path::new(FIRST_PID_NAMESPACE))
}

/// Whether the other end of the socket runs as the same user as this process.
pub fn is_own_user(stream: &UnixStream) -> bool {
    // rustix cannot represent the id 0, which a peer in another PID namespace has.
    let (mut peer, mut len) = (libc::ucred { pid: 0, uid: 0, gid: 0 }, size_of::<libc::ucred>() as libc::socklen_t);
    // SAFETY: the call writes at most `len` bytes, which is the size of `peer`.
    let result = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::SOL_SOCKET, libc::SO_PEERCRED, (&raw mut peer).cast(), &raw mut len)
    };
    result == 0 && peer.uid == rustix::process::geteuid().as_raw()
}

/// The user's name, the user's home directory, and the directory in which the process was started.
pub fn user() -> (Option<String>, Option<String>, Option<String>) {
    let folder = env::current_dir().ok().map(|folder| folder.display().to_string());
    (env::var("USER").or_else(|_| env::var("LOGNAME")).ok().or_else(user_name), env::var("HOME").ok(), folder)
}

/// The user's name from /etc/passwd. This is the fallback if neither `USER` nor `LOGNAME` is set.
fn user_name() -> Option<String> {
    let own = rustix::process::getuid().as_raw().to_string();
    let users = fs::read_to_string("/etc/passwd").ok()?;
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(&own))?;
    line.split(':').next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_information_is_available() {
        assert_ne!(random(), random());
        let used = cpu_time();
        while cpu_time() == used {}
        assert!(cpu_time() > used);
        assert_ne!(random_bytes::<32>(), random_bytes::<32>());
        assert!(open_files().is_some_and(|files| files >= 3));
        let (resident, limit) = memory();
        assert!(resident > 0 && resident < limit);
        assert!(host_name().is_some_and(|name| !name.is_empty()));
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join("a"), [0; 100]).expect("written");
        fs::create_dir(folder.path().join("b")).expect("made");
        fs::write(folder.path().join("b/c"), [0; 20]).expect("written");
        assert_eq!(folder_bytes(folder.path()), 120);
    }
}
