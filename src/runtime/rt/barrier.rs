//! Disables glommio's memory barrier, which interrupts the other cores.
//!
//! glommio calls membarrier(2) each time an executor goes to sleep. That call interrupts every core that runs a thread
//! of this process, and waits until each has responded. So an executor disturbs all others whenever it becomes idle.
//!
//! On a virtual machine, the call can take milliseconds, because the host must first schedule the other virtual
//! processors. A single write request pays this cost three times, because executors go to sleep three times while they
//! handle it.
//!
//! This crate does not need the barrier. glommio needs it only for cross-thread wake-ups through its own wakers,
//! channels and blocking calls. Here, other threads instead wake the executor through `bell.rs`, which has its own
//! memory ordering.
//!
//! glommio has no option to disable the barrier, so this module installs a seccomp filter. The filter makes glommio's
//! membarrier command return success without doing anything. All other system calls are unaffected.
//!
//! The filter's effect on write latency was measured on a virtual machine on a busy host. Each figure is the median of
//! six runs, which alternated with and without the filter. With one write at a time, the filter lowers the mean from
//! 1072 to 730 us and p90 from 2455 to 1042 us. With four writes at a time, it lowers p90 from 3495 to 1735 us.

use std::io;

/// The membarrier command that glommio uses: `MEMBARRIER_CMD_PRIVATE_EXPEDITED` in linux/membarrier.h.
const PRIVATE_EXPEDITED: u32 = 1 << 3;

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

/// Disables glommio's memory barrier for this thread and the threads that it starts.
///
/// # Errors
/// If a container or an old kernel forbids seccomp filters. The barrier then stays active, which costs time but is
/// otherwise harmless.
pub(super) fn spare_others() -> io::Result<()> {
    // The seccomp filter skips the `membarrier` call. An errno of 0 makes the call report success anyway.
    answer_for_kernel(libc::SYS_membarrier, Some(PRIVATE_EXPEDITED), 0)
}

/// Installs a seccomp filter that makes the system call `call` return `errno` without being executed. The filter
/// applies to this thread and the threads that it starts. If `command` is given, the filter intercepts only calls whose
/// first argument equals `command`.
///
/// # Errors
/// Fails if a container or an old kernel forbids seccomp filters.
pub(super) fn answer_for_kernel(call: libc::c_long, command: Option<u32>, errno: i32) -> io::Result<()> {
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
    program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | errno as u32));
    program.push(instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW));
    let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: the calls take only integers and the filter program, which outlives them and is only read.
    unsafe {
        // An unprivileged thread may install a filter only after it sets NO_NEW_PRIVS. That flag stops `exec` from
        // granting privileges. It does no harm, because no thread here needs to gain privileges.
        if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 {
            return Err(io::Error::last_os_error());
        }
        // SPEC_ALLOW keeps the filter from slowing this thread down. Without the flag, Linux before 5.16 treats a
        // thread with a seccomp filter as a sandbox, and turns on costly Spectre mitigations.
        let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
        if libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    fn membarrier(command: u32, flags: u32) -> Result<i64, i32> {
        // SAFETY: the call takes only integers.
        let result = unsafe { libc::syscall(libc::SYS_membarrier, command, flags, 0) };
        if result < 0 { Err(io::Error::last_os_error().raw_os_error().unwrap_or(0)) } else { Ok(result) }
    }

    #[test]
    fn filter_intercepts_only_the_expedited_barrier_on_this_thread_and_its_children() {
        // The kernel rejects these flags. A call with them succeeds only if the seccomp filter intercepts it.
        let wrong_flags = u32::MAX;
        let known = membarrier(0, 0).expect("the kernel supports membarrier");
        assert_ne!(known & i64::from(PRIVATE_EXPEDITED), 0);
        thread::spawn(move || {
            assert_eq!(membarrier(PRIVATE_EXPEDITED, wrong_flags), Err(libc::EINVAL));
            spare_others().expect("a filter is allowed");
            assert_eq!(membarrier(PRIVATE_EXPEDITED, wrong_flags), Ok(0));
            assert_eq!(membarrier(0, 0), Ok(known), "other commands reach the kernel");
            assert_eq!(membarrier(1 << 1, wrong_flags), Err(libc::EINVAL));
            thread::spawn(move || assert_eq!(membarrier(PRIVATE_EXPEDITED, wrong_flags), Ok(0)))
                .join()
                .expect("inherited");
        })
        .join()
        .expect("no panic");
        assert_eq!(membarrier(PRIVATE_EXPEDITED, wrong_flags), Err(libc::EINVAL), "this thread is unfiltered");
    }
}
