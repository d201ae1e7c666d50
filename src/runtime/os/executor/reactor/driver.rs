//! What the reactor needs from epoll or from io_uring.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::task::{Poll, Waker};
use std::time::Instant;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use zoo_core::time;

/// Gets the current time, and returns until when queued bytes may leave. If that has passed, its owner must wake the
/// executor after the renewal.
pub type Lease = Box<dyn Fn(time::Instant) -> time::Instant + Send>;

/// The sockets of one executor, each with a key. The methods with a default concern only a driver that buffers bytes.
pub(super) trait Driver: Send {
    /// Binds the driver to the current thread. It is the first call.
    fn start(&mut self) {}

    /// Returns the key of a new socket. Its descriptor must stay open until [`Self::remove`].
    fn add(&mut self, fd: BorrowedFd<'_>) -> io::Result<usize>;

    /// Closes a socket, at the latest in the next wait.
    fn remove(&mut self, key: usize, fd: OwnedFd);

    /// Waits until a listener has a connection.
    fn poll_readable(&mut self, key: usize, waker: &Waker) -> Poll<()>;

    /// Moves the socket's next bytes to `buffer`, which has at least [`READ_MIN`](super::READ_MIN) bytes.
    fn poll_read(
        &mut self,
        key: usize,
        fd: BorrowedFd<'_>,
        waker: &Waker,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>>;

    /// Wakes the task when a write that has found no space may succeed.
    fn wake_writer(&mut self, key: usize, waker: &Waker);

    /// Waits for events, and wakes their tasks. Does not sleep if `deadline` has passed. Returns false only if it has woken
    /// no task.
    fn wait(&mut self, deadline: Option<Instant>) -> io::Result<bool>;

    /// Wakes the tasks of all sockets that were ready at the last wait, if that has left some for the next.
    fn catch_up(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// The number of bytes that have left the socket, and that no task has read.
    fn received_len(&self, _key: usize) -> usize {
        0
    }

    /// Takes all of `bytes` for a later send, or none. Returns whether it has.
    fn queue(&mut self, _key: usize, _bytes: &[u8]) -> bool {
        false
    }

    /// Sends what is queued for this socket. Returns whether the socket has taken it all.
    fn flush(&mut self, _key: usize) -> io::Result<bool> {
        Ok(true)
    }

    /// Drops the socket's queued bytes.
    fn discard(&mut self, _key: usize) {}

    /// Sends the queued bytes of all sockets if they have waited long enough.
    fn submit_if_due(&mut self) {}

    /// Lets queued bytes leave only during `lease`.
    fn set_lease(&mut self, _lease: Lease) {}

    /// The number of open sockets, and of the buffers that they hold.
    #[cfg(test)]
    fn in_use(&self) -> (usize, usize);
}

/// Reads with a system call. Returns `None` if no data is there.
pub(super) fn try_read(fd: BorrowedFd<'_>, buffer: &mut [u8]) -> Option<io::Result<usize>> {
    match recv(fd, buffer, RecvFlags::DONTWAIT) {
        Err(Errno::AGAIN) => None,
        read => Some(read.map(|(len, _)| len).map_err(io::Error::from)),
    }
}

pub(super) fn wake(task: &mut Option<Waker>) {
    task.take().into_iter().for_each(Waker::wake);
}
