//! Wakes a thread that may be sleeping in the kernel. The mechanism is called a doorbell, or bell for short.
//!
//! Each bell wakes one thread, called its owner. A bell has [`SLOTS_MAX`] slots, one per event source, and each slot is
//! one bit of an integer. Another thread signals an event by setting the slot's bit.
//!
//! Setting a bit is not enough to wake a sleeping owner. So the owner announces that it is about to sleep by setting
//! the flag `armed`. It then checks the bits once more, and sleeps only if none is set. A signaling thread that sees
//! `armed` wakes the owner by writing to a file descriptor, which the owner polls:
//!
//! ```text
//!   owner                         signaling thread
//!   armed = true                  bits |= slot
//!   bits != 0 ? do not sleep      armed ? { armed = false; write to the descriptor }
//!   sleep until the descriptor is readable
//! ```
//!
//! The owner sets `armed` and then reads the bits. A signaling thread sets a bit and then reads `armed`. All four
//! accesses are sequentially consistent, so at least one thread sees the other's write, and no wake-up is lost. The
//! first signal clears `armed`, so a burst of signals costs only one system call. A spurious wake-up is harmless.
//!
//! An owner that wants to ignore its other descriptors for a moment [naps](Bell::nap) on `armed` itself, as a futex.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use rustix::event::{EventfdFlags, eventfd};
use rustix::thread::futex;

/// The number of slots per bell.
pub(crate) const SLOTS_MAX: u32 = u64::BITS;

/// The values of `armed`.
const AWAKE: u32 = 0;
const POLLS_DESCRIPTOR: u32 = 1;
const NAPS: u32 = 2;

/// A doorbell, which wakes one thread: its owner. The owner shares the bell with all threads that need to wake it.
pub(crate) struct Bell {
    bits: AtomicU64,
    armed: AtomicU32,
    event_fd: OwnedFd,
}

impl Bell {
    pub(crate) fn new() -> io::Result<Arc<Self>> {
        let event_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arc::new(Self { bits: AtomicU64::new(0), armed: AtomicU32::new(AWAKE), event_fd }))
    }

    /// Sets the bit for `slot`, and wakes the bell's owner if it is sleeping.
    pub(crate) fn wake(&self, slot: u32) {
        assert!(slot < SLOTS_MAX, "slot {slot} of a bell");
        self.bits.fetch_or(1 << slot, Ordering::SeqCst);
        if self.armed.load(Ordering::SeqCst) == AWAKE {
            return;
        }
        match self.armed.swap(AWAKE, Ordering::SeqCst) {
            AWAKE => {}
            NAPS => _ = futex::wake(&self.armed, futex::Flags::PRIVATE, 1),
            // An eventfd expects a 64-bit integer in native byte order. The write fails only if the sum overflows.
            _ => _ = rustix::io::write(&self.event_fd, bytemuck::bytes_of(&1_u64)),
        }
    }

    /// Announces that the owner is about to sleep, so that the next signal writes to the wake-up descriptor. Returns
    /// false if a signal is already pending. The owner must then stay awake and handle that signal.
    pub(crate) fn arm(&self) -> bool {
        self.armed.store(POLLS_DESCRIPTOR, Ordering::SeqCst);
        if !self.is_signaled() {
            return true;
        }
        self.disarm();
        false
    }

    /// Whether the owner sleeps, or is about to.
    #[cfg(test)]
    pub(crate) fn is_armed(&self) -> bool {
        self.armed.load(Ordering::SeqCst) != AWAKE
    }

    /// Sleeps until a signal comes, and at most for `length`. Only the bell's owner calls this.
    pub(crate) fn nap(&self, length: Duration) {
        let length = futex::Timespec::try_from(length).expect("a nap is short");
        self.armed.store(NAPS, Ordering::SeqCst);
        if !self.is_signaled() {
            // Each error only says why the nap has ended.
            let _ = futex::wait(&self.armed, futex::Flags::PRIVATE, NAPS, Some(&length));
        }
        self.disarm();
    }

    /// Records that the bell's owner is no longer asleep. The owner calls this after waking up.
    pub(crate) fn disarm(&self) {
        self.armed.store(AWAKE, Ordering::SeqCst);
    }

    /// Returns the signaled slots, one bit each, and clears them. Only the bell's owner calls this.
    pub(crate) fn take(&self) -> u64 {
        if self.is_signaled() { self.bits.swap(0, Ordering::SeqCst) } else { 0 }
    }

    /// Whether [`Bell::take`] would return a slot.
    pub(crate) fn is_signaled(&self) -> bool {
        self.bits.load(Ordering::SeqCst) != 0
    }

    /// The eventfd that the owner polls.
    pub(crate) fn event_fd(&self) -> BorrowedFd<'_> {
        self.event_fd.as_fd()
    }

    /// Resets the eventfd. Only the owner calls this.
    pub(crate) fn reset_event_fd(&self) {
        // A failure is harmless: EAGAIN means that the eventfd was already reset.
        let _ = rustix::io::read(self.event_fd(), &mut [0; 8]);
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    #[test]
    fn a_wake_before_arming_prevents_sleep_and_a_later_wake_rings_the_bell() {
        let bell = Bell::new().expect("an eventfd");
        bell.wake(3);
        assert!(!bell.arm(), "a wake is pending");
        assert_eq!(bell.take(), 1 << 3);
        let mut rings = 0_u64;
        assert!(
            rustix::io::read(bell.event_fd(), bytemuck::bytes_of_mut(&mut rings)).is_err(),
            "an owner that is awake is not rung"
        );

        assert!(bell.arm());
        bell.wake(0);
        bell.wake(63);
        rustix::io::read(bell.event_fd(), bytemuck::bytes_of_mut(&mut rings)).expect("rung");
        assert_eq!(rings, 1, "rung once for two wakes");
        assert_eq!(bell.take(), 1 | 1 << 63);
        assert_eq!(bell.take(), 0);
    }

    #[test]
    fn a_nap_ends_with_a_signal_or_after_its_time() {
        let bell = Bell::new().expect("an eventfd");
        bell.nap(Duration::from_micros(1));
        assert_eq!(bell.take(), 0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !bell.is_armed() {
                    std::thread::yield_now();
                }
                bell.wake(1);
            });
            bell.nap(Duration::from_hours(1));
        });
        // The signal is still pending.
        bell.nap(Duration::from_hours(1));
        assert_eq!(bell.take(), 1 << 1);
    }

    #[test]
    fn silencing_a_bell_clears_its_eventfd() {
        let bell = Bell::new().expect("an eventfd");
        assert!(bell.arm());
        bell.wake(0);
        let mut awaited = [PollFd::from_borrowed_fd(bell.event_fd(), PollFlags::IN)];
        assert_eq!(poll(&mut awaited, Some(&Timespec::default())), Ok(1));
        bell.reset_event_fd();
        assert_eq!(poll(&mut awaited, Some(&Timespec::default())), Ok(0));
    }
}
