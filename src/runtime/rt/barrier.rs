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

use crate::rt::seccomp;

/// The membarrier command that glommio uses: `MEMBARRIER_CMD_PRIVATE_EXPEDITED` in linux/membarrier.h.
const PRIVATE_EXPEDITED: u32 = 1 << 3;

/// Disables glommio's memory barrier for this thread and the threads that it starts.
///
/// # Errors
/// If a container or an old kernel forbids seccomp filters. The barrier then stays active, which costs time but is
/// otherwise harmless.
pub(super) fn disable_membarrier() -> io::Result<()> {
    // The seccomp filter skips the `membarrier` call. An errno of 0 makes the call report success anyway.
    seccomp::install(libc::SYS_membarrier, Some(PRIVATE_EXPEDITED), libc::SECCOMP_RET_ERRNO)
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
            disable_membarrier().expect("a filter is allowed");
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
