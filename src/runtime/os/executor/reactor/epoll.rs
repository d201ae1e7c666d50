//! The driver that waits with epoll. Each read and each write is a system call of its own.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::task::{Poll, Waker, ready};
use std::time::Instant;

use slab::Slab;

use super::driver::{Driver, try_read, wake};
use crate::os::executor::bell::Bell;
use crate::os::executor::poller::Poller;

pub(super) struct Epoll {
    poller: Poller,
    sockets: Slab<Readiness>,
}

/// What the driver knows about a socket. epoll reports only changes.
#[derive(Default)]
struct Readiness {
    input: Input,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Input {
    /// A read would block. New data causes an event.
    #[default]
    Drained,
    Available,
    /// The stream ends after the available data. No further event will come.
    Ended,
}

impl Epoll {
    pub(super) fn new(bell: &Bell) -> io::Result<Self> {
        let mut this = Self { poller: Poller::new()?, sockets: Slab::new() };
        // Every write to an eventfd causes an event, so it never has to be read.
        this.add(bell.event_fd())?;
        Ok(this)
    }
}

impl Driver for Epoll {
    fn add(&mut self, fd: BorrowedFd<'_>) -> io::Result<usize> {
        self.poller.add(&fd, self.sockets.vacant_key())?;
        Ok(self.sockets.insert(Readiness::default()))
    }

    fn remove(&mut self, key: usize, fd: OwnedFd) {
        // Closing is not enough. epoll keeps watching the socket while a duplicate of the descriptor is open.
        self.poller.remove(&fd);
        self.sockets.remove(key);
    }

    fn poll_readable(&mut self, key: usize, waker: &Waker) -> Poll<()> {
        let socket = &mut self.sockets[key];
        if socket.input != Input::Drained {
            return Poll::Ready(());
        }
        socket.reader = Some(waker.clone());
        Poll::Pending
    }

    fn poll_read(
        &mut self,
        key: usize,
        fd: BorrowedFd<'_>,
        waker: &Waker,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_readable(key, waker));
            let input = &mut self.sockets[key].input;
            let Some(read) = try_read(fd, buffer) else {
                *input = Input::Drained;
                continue;
            };
            // A short read has emptied the socket. Knowing that saves a second system call per request.
            if *input == Input::Available && matches!(read, Ok(len @ 1..) if len < buffer.len()) {
                *input = Input::Drained;
            }
            return Poll::Ready(read);
        }
    }

    fn wake_writer(&mut self, key: usize, waker: &Waker) {
        self.sockets[key].writer = Some(waker.clone());
    }

    fn wait(&mut self, deadline: Option<Instant>) -> io::Result<bool> {
        self.poller.reserve(self.sockets.len());
        let count = self.poller.wait_until(deadline)?;
        for event in (0..count).map(|at| self.poller.ready(at)) {
            let socket = &mut self.sockets[event.token];
            if event.readable {
                socket.input = if event.ended { Input::Ended } else { Input::Available };
                wake(&mut socket.reader);
            }
            if event.writable {
                wake(&mut socket.writer);
            }
        }
        Ok(count > 0)
    }

    #[cfg(test)]
    fn in_use(&self) -> (usize, usize) {
        (self.sockets.len(), 0)
    }
}
