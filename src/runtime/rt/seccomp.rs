//! Finds out whether a seccomp filter kills the process for an optional system call, and installs filters.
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
use rustix::thread::{SecureComputingMode, secure_computing_mode, set_no_new_privs};

/// An optimization that needs system calls which the server does not use otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feature {
    Uring,
    Filter,
    Pinning,
    TimeSlice,
    Priority,
}

/// The number of a system call and its first two arguments. The other arguments are zero.
type Call = (c_long, c_long, c_long);

impl Feature {
    const ALL: [Self; 5] = [Self::Uring, Self::Filter, Self::Pinning, Self::TimeSlice, Self::Priority];

    /// Each call either fails because of its arguments, or changes only the calling process.
    const fn calls(self) -> &'static [Call] {
        match self {
            Self::Uring => &[
                (libc::SYS_io_uring_setup, 0, 0),
                (libc::SYS_io_uring_enter, -1, 0),
                (libc::SYS_io_uring_register, -1, 0),
                (libc::SYS_membarrier, 0, 0),
            ],
            Self::Filter => &[
                (libc::SYS_prctl, libc::PR_SET_NO_NEW_PRIVS as c_long, 1),
                (libc::SYS_prctl, libc::PR_SET_SECCOMP as c_long, libc::SECCOMP_MODE_FILTER as c_long),
            ],
            Self::Pinning => &[(libc::SYS_sched_setaffinity, 0, 0)],
            Self::TimeSlice => &[(libc::SYS_sched_getattr, 0, 0), (libc::SYS_sched_setattr, 0, 0)],
            Self::Priority => &[(libc::SYS_getpriority, 0, 0), (libc::SYS_setpriority, 0, 0)],
        }
    }
}

/// Fails if the system calls of `feature` would kill the process. Otherwise they may still return errors.
pub(super) fn check(feature: Feature) -> io::Result<()> {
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

/// The id of this CPU architecture, from linux/audit.h. The seccomp filter uses it to check that a system call was made
/// for this architecture.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;
/// The placeholder for all other processors. It matches no architecture, so the filter lets all system calls pass.
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const ARCHITECTURE: u32 = 0;

/// Byte offsets of three values in `seccomp_data` (linux/seccomp.h): the system call's number, its architecture, and
/// the lower half of its first argument. The last offset assumes a little-endian machine.
const NUMBER_AT: u32 = 0;
const ARCHITECTURE_AT: u32 = 4;
const COMMAND_AT: u32 = 16;

/// Installs a seccomp filter that answers the system call `call` with `action`, a `SECCOMP_RET_*` value. The filter
/// applies to this thread and the threads that it starts. If `command` is given, the filter intercepts only calls whose
/// first argument equals `command`.
///
/// # Errors
/// Fails if a container or an old kernel forbids seccomp filters.
pub(super) fn install(call: c_long, command: Option<u32>, action: u32) -> io::Result<()> {
    check(Feature::Filter)?;
    let instruction =
        |code: u32, otherwise, value| libc::sock_filter { code: code as u16, jt: 0, jf: otherwise, k: value };
    let mut conditions = vec![(ARCHITECTURE_AT, ARCHITECTURE), (NUMBER_AT, call as u32)];
    conditions.extend(command.map(|command| (COMMAND_AT, command)));
    let mut program = Vec::new();
    for (at, (place, value)) in conditions.iter().enumerate() {
        // On a mismatch, jump to the last instruction, which allows the call.
        let otherwise = 2 * (conditions.len() - at - 1) + 1;
        program.push(instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, *place));
        program.push(instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, otherwise as u8, *value));
    }
    program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, action));
    program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // An unprivileged thread may install a filter only after it sets NO_NEW_PRIVS. That flag stops `exec` from
    // granting privileges. It does no harm, because no thread here needs to gain privileges.
    set_no_new_privs(true)?;
    // SAFETY: the calls take only integers and the filter program, which outlives them and is only read.
    let result = unsafe {
        if is_filtered() {
            // systemd's `@system-service` forbids seccomp(2), but allows this older call.
            libc::prctl(libc::PR_SET_SECCOMP, c_long::from(libc::SECCOMP_MODE_FILTER), &raw const program).into()
        } else {
            // SPEC_ALLOW keeps the filter from slowing this thread down. Without the flag, Linux before 5.16 treats a
            // thread with a seccomp filter as a sandbox, and turns on costly Spectre mitigations.
            let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
            libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
        }
    };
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
            let &(call, first, _) = feature.calls().last().expect("a feature has calls");
            let command = (call == libc::SYS_prctl).then_some(first as u32);
            let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
            for action in
                [refuse, libc::SECCOMP_RET_KILL_PROCESS, libc::SECCOMP_RET_KILL_THREAD, libc::SECCOMP_RET_TRAP]
            {
                let filtered = std::thread::spawn(move || install(call, command, action).map(|()| find_fatal()));
                let fatal = filtered.join().expect("no panic").expect("a filter is allowed");
                let is_fatal =
                    |other: &Feature| already_fatal.contains(other) || (*other == feature && action != refuse);
                assert_eq!(fatal, Vec::from_iter(Feature::ALL.into_iter().filter(is_fatal)), "{action:#x}");
            }
        }
    }
}
