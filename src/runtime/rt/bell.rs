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

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rustix::event::{EventfdFlags, eventfd};
use socket2::{Domain, Socket, Type};

/// The number of slots per bell.
pub(crate) const SLOTS_MAX: u32 = u64::BITS;

/// A doorbell, which wakes one thread: its owner. The owner shares the bell with all threads that need to wake it.
pub(crate) struct Bell {
    bits: AtomicU64,
    armed: AtomicBool,
    wake_fd: WakeFd,
}

/// The file descriptor that wakes the bell's owner when that thread sleeps.
enum WakeFd {
    /// One end of a socket pair. The executor reads the other end like any socket.
    Socket(Socket),
    /// An eventfd, polled by the thread that owns a data folder.
    Event(OwnedFd),
}

impl Bell {
    /// Creates a bell for an executor. Also returns the socket that the executor reads.
    pub(crate) fn for_executor() -> io::Result<(Arc<Self>, Socket)> {
        let (wake_fd, wake_socket) = Socket::pair(Domain::UNIX, Type::STREAM, None)?;
        wake_fd.set_nonblocking(true)?;
        Ok((Arc::new(Self::new(WakeFd::Socket(wake_fd))), wake_socket))
    }

    /// Creates a bell for a thread that owns a data folder.
    pub(crate) fn for_ring() -> io::Result<Arc<Self>> {
        let wake_fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arc::new(Self::new(WakeFd::Event(wake_fd))))
    }

    fn new(wake_fd: WakeFd) -> Self {
        Self { bits: AtomicU64::new(0), armed: AtomicBool::new(false), wake_fd }
    }

    /// Sets the bit for `slot`, and wakes the bell's owner if it is sleeping.
    pub(crate) fn wake(&self, slot: u32) {
        assert!(slot < SLOTS_MAX, "slot {slot} of a bell");
        self.bits.fetch_or(1 << slot, Ordering::SeqCst);
        if self.armed.load(Ordering::SeqCst) && self.armed.swap(false, Ordering::SeqCst) {
            self.write_wake_fd();
        }
    }

    /// Announces that the owner is about to sleep, so that the next signal writes to the wake-up descriptor. Returns
    /// false if a signal is already pending. The owner must then stay awake and handle that signal.
    pub(crate) fn arm(&self) -> bool {
        self.armed.store(true, Ordering::SeqCst);
        if self.bits.load(Ordering::SeqCst) == 0 {
            return true;
        }
        self.disarm();
        false
    }

    /// Whether the owner sleeps, or is about to.
    #[cfg(test)]
    pub(crate) fn is_armed(&self) -> bool {
        self.armed.load(Ordering::SeqCst)
    }

    /// Records that the bell's owner is no longer asleep. The owner calls this after waking up.
    pub(crate) fn disarm(&self) {
        self.armed.store(false, Ordering::SeqCst);
    }

    /// Returns the signaled slots, one bit each, and clears them. Only the bell's owner calls this.
    pub(crate) fn take(&self) -> u64 {
        if self.bits.load(Ordering::SeqCst) == 0 { 0 } else { self.bits.swap(0, Ordering::SeqCst) }
    }

    /// The eventfd that the owner polls. Panics for an executor's bell, which uses a socket pair.
    pub(crate) fn event_fd(&self) -> BorrowedFd<'_> {
        match &self.wake_fd {
            WakeFd::Event(fd) => fd.as_fd(),
            WakeFd::Socket(_) => panic!("an executor's bell has no eventfd"),
        }
    }

    /// Resets the eventfd. Only the owner calls this.
    pub(crate) fn reset_event_fd(&self) {
        // A failure is harmless: EAGAIN means that the eventfd was already reset.
        let _ = rustix::io::read(self.event_fd(), &mut [0; 8]);
    }

    /// Writes to the wake-up descriptor. A write can fail for only two reasons, and both are harmless. If the buffer is
    /// full, the descriptor is already readable and will wake the owner. If the owner has exited, there is no thread to
    /// wake.
    fn write_wake_fd(&self) {
        match &self.wake_fd {
            WakeFd::Socket(socket) => {
                let _ = socket.send_with_flags(&[1], libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT);
            }
            WakeFd::Event(fd) => {
                // An eventfd expects a 64-bit integer in native byte order.
                let _ = rustix::io::write(fd, bytemuck::bytes_of(&1_u64));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    #[test]
    fn a_wake_before_arming_prevents_sleep_and_a_later_wake_rings_the_bell() {
        let (bell, wake_socket) = Bell::for_executor().expect("a socket pair");
        wake_socket.set_nonblocking(true).expect("non-blocking");
        bell.wake(3);
        assert!(!bell.arm(), "a wake is pending");
        assert_eq!(bell.take(), 1 << 3);
        let mut bytes = [std::mem::MaybeUninit::uninit(); 8];
        assert!(wake_socket.recv(&mut bytes).is_err(), "an owner that is awake is not rung");

        assert!(bell.arm());
        bell.wake(0);
        bell.wake(63);
        assert_eq!(wake_socket.recv(&mut bytes).expect("rung"), 1, "rung once for two wakes");
        assert_eq!(bell.take(), 1 | 1 << 63);
        assert_eq!(bell.take(), 0);
    }

    #[test]
    fn silencing_a_bell_clears_its_eventfd() {
        let bell = Bell::for_ring().expect("an eventfd");
        assert!(bell.arm());
        bell.wake(0);
        let mut awaited = [PollFd::from_borrowed_fd(bell.event_fd(), PollFlags::IN)];
        assert_eq!(poll(&mut awaited, Some(&Timespec::default())), Ok(1));
        bell.reset_event_fd();
        assert_eq!(poll(&mut awaited, Some(&Timespec::default())), Ok(0));
    }
}
