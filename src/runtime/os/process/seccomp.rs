//! Finds out whether a seccomp filter kills the process for an optional system call.
//!
//! A container's filter makes a forbidden call fail. systemd's `SystemCallFilter` kills the process instead, unless the
//! unit sets `SystemCallErrorNumber`. A process can neither read its filter nor catch that signal. So a child process
//! tries the optional calls first, and the server avoids those that killed the child.
//!
//! A process without a filter starts no child.

use std::io;
use std::sync::OnceLock;

use libc::c_long;
use rustix::io::retry_on_intr;
use rustix::process::{Pid, WaitOptions, waitpid};
use rustix::thread::{SecureComputingMode, secure_computing_mode};

/// An optimization that needs system calls which the server does not use otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::os) enum Feature {
    Uring,
    Pinning,
    TimeSlice,
    Priority,
    Polling,
}

/// The number of a system call and its first two arguments. The other arguments are zero.
type Call = (c_long, c_long, c_long);

impl Feature {
    const ALL: [Self; 5] = [Self::Uring, Self::Pinning, Self::TimeSlice, Self::Priority, Self::Polling];

    /// Each call either fails because of its arguments, or changes only the calling process.
    const fn calls(self) -> &'static [Call] {
        match self {
            Self::Uring => &[
                (libc::SYS_io_uring_setup, 0, 0),
                (libc::SYS_io_uring_enter, -1, 0),
                (libc::SYS_io_uring_register, -1, 0),
                (libc::SYS_membarrier, 0, 0),
            ],
            Self::Pinning => &[(libc::SYS_sched_setaffinity, 0, 0)],
            Self::TimeSlice => &[(libc::SYS_sched_getattr, 0, 0), (libc::SYS_sched_setattr, 0, 0)],
            Self::Priority => &[(libc::SYS_getpriority, 0, 0), (libc::SYS_setpriority, 0, 0)],
            Self::Polling => &[(libc::SYS_getrusage, 0, 0)],
        }
    }
}

/// Fails if the system calls of `feature` would kill the process. Otherwise they may still return errors.
pub(in crate::os) fn check(feature: Feature) -> io::Result<()> {
    static FATAL: OnceLock<Vec<Feature>> = OnceLock::new();
    if FATAL.get_or_init(find_fatal).contains(&feature) {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "forbidden by a seccomp filter"));
    }
    Ok(())
}

fn find_fatal() -> Vec<Feature> {
    if !is_filtered() || child_survives(&Feature::ALL) {
        return Vec::new();
    }
    Feature::ALL.into_iter().filter(|feature| !child_survives(&[*feature])).collect()
}

fn is_filtered() -> bool {
    secure_computing_mode() != Ok(SecureComputingMode::Disabled)
}

/// Makes the system calls of `features` in a child process. Returns false if the child was killed or did not start.
fn child_survives(features: &[Feature]) -> bool {
    const ZERO: c_long = 0;
    // Unlike `fork`, this sends no SIGCHLD and runs no fork handlers. So a program that embeds the server does not
    // notice the child, and cannot reap it.
    // SAFETY: without flags, the child gets a copy of the memory. It takes no lock and allocates nothing, so the
    // state of the other threads does not matter. Its calls pass no pointers except null, and it never returns.
    let child = unsafe {
        let child = libc::syscall(libc::SYS_clone, ZERO, ZERO, ZERO, ZERO, ZERO);
        if child == 0 {
            // A killed child must leave no core dump.
            libc::prctl(libc::PR_SET_DUMPABLE, ZERO, ZERO, ZERO, ZERO);
            for &(number, first, second) in features.iter().flat_map(|feature| feature.calls()) {
                libc::syscall(number, first, second, ZERO, ZERO, ZERO, ZERO);
            }
            libc::_exit(0);
        }
        child
    };
    let Ok(child @ 1..) = libc::pid_t::try_from(child) else { return false };
    let any_kind = WaitOptions::from_bits_retain(libc::__WALL.cast_unsigned());
    let ended = retry_on_intr(|| waitpid(Pid::from_raw(child), any_kind));
    matches!(ended, Ok(Some((_, status))) if status.exit_status() == Some(0))
}

/// Installs a seccomp filter that answers the system call `call` with `action`, a `SECCOMP_RET_*` value. The filter
/// applies to this thread and the threads that it starts.
#[cfg(test)]
pub(in crate::os) fn install(call: c_long, action: u32) -> io::Result<()> {
    let instruction =
        |code: u32, otherwise, value| libc::sock_filter { code: code as u16, jt: 0, jf: otherwise, k: value };
    let mut program = [
        // `seccomp_data` starts with the number of the call.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, call as u32),
        instruction(libc::BPF_RET | libc::BPF_K, 0, action),
        instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // An unprivileged thread may install a filter only with this flag.
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: the call takes only integers and the filter program, which outlives it and is only read.
    let result =
        unsafe { libc::prctl(libc::PR_SET_SECCOMP, c_long::from(libc::SECCOMP_MODE_FILTER), &raw const program) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_feature_whose_call_kills_is_fatal() {
        // The tests themselves may run under a filter that kills.
        let already_fatal = find_fatal();
        for feature in Feature::ALL {
            let &(call, ..) = feature.calls().last().expect("a feature has calls");
            let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
            for action in
                [refuse, libc::SECCOMP_RET_KILL_PROCESS, libc::SECCOMP_RET_KILL_THREAD, libc::SECCOMP_RET_TRAP]
            {
                let filtered = std::thread::spawn(move || install(call, action).map(|()| find_fatal()));
                let fatal = filtered.join().expect("no panic").expect("a filter is allowed");
                let is_fatal =
                    |other: &Feature| already_fatal.contains(other) || (*other == feature && action != refuse);
                assert_eq!(fatal, Vec::from_iter(Feature::ALL.into_iter().filter(is_fatal)), "{action:#x}");
            }
        }
    }
}
