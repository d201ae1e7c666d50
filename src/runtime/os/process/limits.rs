//! Resource limits of the process (files, locked memory, cores), and thread pinning.
//!
//! Pinning, time slices and priorities are optimizations. A thread runs without them if the system forbids them.

use std::io;
use std::sync::Once;
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getpid, nice, setrlimit};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use crate::os::process::seccomp::{self, Feature};

/// A limit of the process, as `ulimit` shows it; `u64::MAX` is "unlimited".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The limit that is in effect.
    pub soft: u64,
    /// The highest value to which this user may raise the soft limit.
    pub hard: u64,
}

/// Raises the soft limit of open files to the hard limit, and returns the resulting limits.
pub fn raise_open_files() -> io::Result<Limit> {
    raise(Resource::Nofile)
}

/// Raises the soft limit of locked memory to the hard limit if it is below `least` bytes. Returns the resulting limits.
pub(in crate::os) fn raise_locked_memory(least: u64) -> io::Result<Limit> {
    let limit = get(Resource::Memlock)?;
    Ok(if limit.soft < least { raise(Resource::Memlock).unwrap_or(limit) } else { limit })
}

fn raise(resource: Resource) -> io::Result<Limit> {
    let limit = get(resource)?;
    if limit.soft < limit.hard {
        setrlimit(resource, Rlimit { current: Some(limit.hard), maximum: Some(limit.hard) })?;
    }
    get(resource)
}

/// The limit of open files.
pub fn open_files() -> io::Result<Limit> {
    get(Resource::Nofile)
}

/// rustix assumes that this call cannot fail, but a seccomp filter can reject it.
fn get(resource: Resource) -> io::Result<Limit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to `limit`, a valid struct that the call may write to.
    if unsafe { libc::getrlimit(resource as _, &raw mut limit) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(Limit { soft: limit.rlim_cur, hard: limit.rlim_max })
}

/// The cores that this process may run on (taskset, cpusets), in order. Never empty.
pub fn cores() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(None)?;
    Ok((0..CpuSet::MAX_CPU).filter(|&core| set.is_set(core)).collect())
}

/// Spawns a thread, pinned to `core` if given. Without `core`, the thread may run on any core of the process and has
/// the default time slice, even if the caller is pinned.
pub fn spawn_thread<T: Send + 'static>(
    name: &str,
    core: Option<usize>,
    run: impl FnOnce() -> T + Send + 'static,
) -> io::Result<thread::JoinHandle<T>> {
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        match core {
            Some(core) => pin(core),
            None => forget_inherited(),
        }
        run()
    })
}

/// Undoes the scheduling settings that the calling thread inherited from the thread that spawned it. The time slice is
/// reset to the default. The CPU affinity is replaced by that of the main thread, which is never pinned and so may use
/// all cores. If the affinity cannot be changed, the thread keeps the inherited cores, which only costs performance.
fn forget_inherited() {
    set_time_slice(0);
    if seccomp::check(Feature::Pinning).is_err() {
        return;
    }
    let _ = sched_getaffinity(Some(getpid())).and_then(|set| sched_setaffinity(None, &set));
}

/// Lowers the priority of this thread and of the threads that it starts later. On a busy core, such a thread gets about
/// a tenth of the time that a normal thread gets.
pub fn lower_priority() {
    if seccomp::check(Feature::Priority).is_ok() {
        // On Linux, this affects only this thread. A failure changes nothing.
        let _ = nice(10);
    }
}

/// The shortest time slice that the kernel grants (see [`request_time_slice`]).
pub const TIME_SLICE_MIN: Duration = Duration::from_micros(100);

/// Requests a short time slice for this thread (`sched_runtime`; ignored before Linux 6.12). When woken, the thread
/// preempts threads with longer slices. Its share of the core stays the same. Use it for latency-critical threads that
/// run for microseconds at a time.
pub fn request_time_slice(time_slice: Duration) {
    set_time_slice(time_slice.max(TIME_SLICE_MIN).as_nanos() as u64);
}

/// Sets the time slice in nanoseconds; 0 restores the kernel's default.
fn set_time_slice(nanos: u64) {
    if seccomp::check(Feature::TimeSlice).is_err() {
        return;
    }
    // Change nothing if the attributes cannot be read, or if the operator has chosen another scheduling policy.
    let Some(mut attributes) = scheduling().filter(|now| now.sched_policy == libc::SCHED_OTHER as u32) else { return };
    attributes.size = size_of_val(&attributes) as u32;
    attributes.sched_runtime = nanos;
    // Ignore errors: if a container's seccomp filter rejects the call, the time slice just stays unchanged.
    // SAFETY: the call reads at most `attributes.size` bytes. Thread id 0 means that it affects only this thread.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
}

/// The scheduling attributes of this thread.
fn scheduling() -> Option<libc::sched_attr> {
    // SAFETY: an all-zero sched_attr is valid, and the call writes at most its size.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let size = size_of_val(&attributes) as u32;
        (libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) == 0).then_some(attributes)
    }
}

/// How often the kernel has taken the core from this thread for another one. `None` if the system does not tell.
pub(in crate::os) fn preemptions() -> Option<u64> {
    seccomp::check(Feature::Polling).ok()?;
    // SAFETY: an all-zero rusage is valid, and the call writes only to that struct.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        (libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) == 0).then_some(usage.ru_nivcsw.cast_unsigned())
    }
}

/// Pins this thread to `core` if the system allows it. Only the first failure in the process is logged.
pub(in crate::os) fn pin(core: usize) {
    static LOGGED: Once = Once::new();
    let Err(reason) = try_pin(core) else { return };
    LOGGED.call_once(|| {
        tracing::info!(target: "server", core, %reason, "cannot pin threads to cores, running them unpinned");
    });
}

fn try_pin(core: usize) -> io::Result<()> {
    seccomp::check(Feature::Pinning)?;
    if core >= CpuSet::MAX_CPU {
        return Err(Errno::INVAL.into());
    }
    let mut set = CpuSet::new();
    set.set(core);
    Ok(sched_setaffinity(None, &set)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_file_limit_is_raised_to_the_hard_limit() {
        let limit = raise_open_files().expect("raised");
        assert_eq!(limit.soft, limit.hard);
    }

    #[test]
    fn short_time_slices_leave_policy_and_niceness_unchanged() {
        let of_this_thread = || {
            let attributes = scheduling().expect("readable");
            (attributes.sched_policy, attributes.sched_nice, attributes.sched_runtime)
        };
        thread::spawn(move || {
            let (policy, nice, before) = of_this_thread();
            request_time_slice(TIME_SLICE_MIN);
            let (policy_after, nice_after, slice) = of_this_thread();
            assert_eq!((policy_after, nice_after), (policy, nice));
            // `before` is 0 if the kernel does not report time slices. Otherwise the new slice must be the requested
            // one.
            assert!(before == 0 || slice == TIME_SLICE_MIN.as_nanos() as u64, "{before} became {slice}");
        })
        .join()
        .expect("no panic");
    }

    #[test]
    fn a_thread_runs_on_its_core_or_unpinned() {
        let core = cores().expect("known")[0];
        let seen = spawn_thread("pinned", Some(core), || cores().expect("known")).expect("starts").join();
        assert_eq!(seen.expect("no panic"), [core]);
        // A thread spawned by a pinned thread is not pinned.
        let free =
            move || spawn_thread("free", None, || cores().expect("known")).expect("starts").join().expect("no panic");
        let seen = spawn_thread("pinned", Some(core), free).expect("starts").join().expect("no panic");
        assert_eq!(seen, cores().expect("known"));
        let seen = spawn_thread("nowhere", Some(100_000), || cores().expect("known")).expect("starts").join();
        assert_eq!(seen.expect("no panic"), cores().expect("known"));
    }
}
