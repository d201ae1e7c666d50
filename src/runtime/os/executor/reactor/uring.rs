//! The driver on io_uring. One system call per turn sends the responses, receives the requests and sleeps.
//!
//! **Input.** A socket has a multishot receive. If its task does not read, the receive is canceled, and TCP slows the
//! sender down. A socket that finds no free buffer reads with a system call, as with epoll. So does one that gets a lot
//! at once, because that saves a copy.
//!
//! **Output.** Short writes are copied, and leave together. A socket has one send at most, so its bytes keep their order.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use rustix::net::{SendFlags, Shutdown, send, shutdown};
use slab::Slab;

use super::batch::Batch;
use super::buffers::{BUFFERS, Chain, Filled};
use super::driver::{Driver, Lease, try_read, wake};
use super::ring::{Completion, Kind, Ring};
use crate::os::executor::bell::Bell;

/// A socket that holds this many buffers at the end of a turn stops receiving.
const HELD_MAX: u16 = 4;
/// After a direct read of this many bytes, the next read is direct too.
const BULK_LEN: usize = 16 << 10;
/// A wait leaves further events to the next one, so that the groups seldom run out of buffers.
const TURN_EVENTS: usize = BUFFERS / 2;

pub(super) struct Uring {
    /// It is dropped first, because its operations name the descriptors below.
    ring: Ring,
    bell: Arc<Bell>,
    sockets: Slab<Socket>,
    batch: Batch,
    /// The sockets that have reached [`HELD_MAX`] since the last wait.
    holding: Vec<usize>,
}

struct Socket {
    fd: Descriptor,
    input: Input,
    received: Chain,
    output: Output,
    awaits_space: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

enum Descriptor {
    Lent(RawFd),
    /// It stays open until its last completion. Otherwise an operation could reach the next socket with this number.
    Removed(OwnedFd),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    Idle,
    /// Idle after a long read.
    Bulk,
    /// A receive or a poll is in flight.
    Awaited,
    /// The socket may have data, or has ended.
    Available,
    /// The receive has taken this error number from the socket.
    Failed(i32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Idle,
    /// The place in the batch.
    Queued(u32),
    /// The number of the send.
    Sending(u32),
    /// Bytes were lost with this error number, so no later ones may follow.
    Failed(i32),
}

impl Socket {
    fn fd(&self) -> RawFd {
        match &self.fd {
            Descriptor::Lent(fd) => *fd,
            Descriptor::Removed(fd) => fd.as_raw_fd(),
        }
    }

    fn borrow_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the descriptor is open while its socket has an entry, by the contract of `Driver::add`.
        unsafe { BorrowedFd::borrow_raw(self.fd()) }
    }

    fn is_removed(&self) -> bool {
        matches!(self.fd, Descriptor::Removed(_))
    }
}

impl Uring {
    pub(super) fn new(ring: Ring, bell: Arc<Bell>) -> Self {
        Self { ring, bell, sockets: Slab::new(), batch: Batch::default(), holding: Vec::new() }
    }

    /// Passes the batch to the ring, unless its lease has ended.
    fn start_sends(&mut self) {
        for (key, bytes) in self.batch.take() {
            let socket = &mut self.sockets[key];
            socket.output = Output::Sending(self.ring.send(key, socket.fd(), bytes));
        }
    }

    /// Sends a lone write with a system call of its own. Its completion would end the wait, and cost a turn. Returns
    /// whether that has woken a task.
    fn send_if_alone(&mut self) -> bool {
        let Some((key, bytes)) = self.batch.take_if_alone() else { return false };
        let socket = &self.sockets[key];
        let had_writer = socket.writer.is_some();
        // After an error, the ring tries again and reports it.
        let len = send(socket.borrow_fd(), &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL).unwrap_or(0);
        self.on_sent(key, bytes, len as i32);
        had_writer
    }

    fn submit(&mut self) {
        self.start_sends();
        self.ring.submit();
        self.complete_all();
    }

    /// Handles the completions that are there, and returns their number.
    fn complete_all(&mut self) -> usize {
        let mut count = 0;
        while let Some(completion) = self.ring.next() {
            count += 1;
            match completion {
                Completion::Input { key, filled, end } => self.on_input(key, filled, end),
                Completion::Sent { key, bytes, result } => self.on_sent(key, bytes, result),
                Completion::Space { key } => {
                    self.sockets[key].awaits_space = false;
                    wake(&mut self.sockets[key].writer);
                    self.release_if_removed(key);
                }
                Completion::Bell { is_over: true } => self.ring.watch_bell(self.bell.event_fd().as_raw_fd()),
                Completion::Bell { is_over: false } | Completion::Canceled => {}
            }
        }
        count
    }

    /// Handles further events without a sleep, until `count` is reached. Returns at least their number.
    fn complete_up_to(&mut self, count: usize) -> io::Result<usize> {
        let mut done = 0;
        while done < count && self.ring.has_work() {
            self.ring.wait(Some(Duration::ZERO))?;
            // An empty wait counts too, because the kernel's flag may be stale.
            done += self.complete_all().max(1);
        }
        Ok(done)
    }

    fn on_input(&mut self, key: usize, filled: Option<Filled>, end: Option<i32>) {
        let socket = &mut self.sockets[key];
        if let Some(filled) = filled {
            self.ring.buffers_mut().append(&mut socket.received, filled);
            if socket.received.count() == HELD_MAX {
                self.holding.push(key);
            }
        }
        socket.input = match end.map(|result| -result) {
            None => Input::Awaited,
            Some(libc::ECANCELED) => Input::Idle,
            // A direct read finds the data, or the end of the stream.
            Some(..=0 | libc::ENOBUFS | libc::ENOMEM | libc::EAGAIN | libc::EINTR) => Input::Available,
            Some(error) => Input::Failed(error),
        };
        wake(&mut socket.reader);
        self.release_if_removed(key);
    }

    fn on_sent(&mut self, key: usize, mut bytes: Vec<u8>, result: i32) {
        let socket = &mut self.sockets[key];
        socket.output = match usize::try_from(result) {
            Ok(len) if len < bytes.len() && !socket.is_removed() => {
                bytes.drain(..len);
                socket.output = Output::Sending(self.ring.send(key, socket.fd(), bytes));
                return;
            }
            Ok(_) => Output::Idle,
            Err(_) => {
                // The writer may have nothing more to send, so the reader must notice the failure.
                let _ = shutdown(socket.borrow_fd(), Shutdown::Both);
                Output::Failed(-result)
            }
        };
        self.batch.recycle(bytes);
        wake(&mut socket.writer);
        self.release_if_removed(key);
    }

    /// Returns the buffers of a removed socket, and closes it after its last completion.
    fn release_if_removed(&mut self, key: usize) {
        let socket = &mut self.sockets[key];
        if socket.is_removed() {
            self.ring.buffers_mut().take(&mut socket.received, usize::MAX, |_| {});
            if socket.input != Input::Awaited && !matches!(socket.output, Output::Sending(_)) && !socket.awaits_space {
                self.sockets.remove(key);
            }
        }
    }

    /// Starts a receive, or else a poll, unless one is in flight.
    fn await_input(&mut self, key: usize, waker: &Waker, may_receive: bool) {
        let socket = &mut self.sockets[key];
        socket.reader = Some(waker.clone());
        if mem::replace(&mut socket.input, Input::Awaited) != Input::Awaited {
            match may_receive.then(|| self.ring.buffers_mut().next_group()).flatten() {
                Some(group) => self.ring.receive(key, socket.fd(), group),
                None => self.ring.poll(key, socket.fd(), Kind::Input),
            }
        }
    }
}

impl Driver for Uring {
    fn start(&mut self) {
        self.ring.enable().unwrap_or_else(|error| panic!("cannot enable a new io_uring: {error}"));
        self.ring.watch_bell(self.bell.event_fd().as_raw_fd());
    }

    fn add(&mut self, fd: BorrowedFd<'_>) -> io::Result<usize> {
        Ok(self.sockets.insert(Socket {
            fd: Descriptor::Lent(fd.as_raw_fd()),
            input: Input::Idle,
            received: Chain::default(),
            output: Output::Idle,
            awaits_space: false,
            reader: None,
            writer: None,
        }))
    }

    fn remove(&mut self, key: usize, fd: OwnedFd) {
        self.discard(key);
        let socket = &mut self.sockets[key];
        socket.fd = Descriptor::Removed(fd);
        socket.reader = None;
        socket.writer = None;
        if socket.input == Input::Awaited {
            self.ring.cancel(key, Kind::Input, 0);
        }
        if socket.awaits_space {
            self.ring.cancel(key, Kind::Space, 0);
        }
        if let Output::Sending(send) = socket.output {
            self.ring.cancel(key, Kind::Send, send);
        }
        self.release_if_removed(key);
    }

    fn poll_readable(&mut self, key: usize, waker: &Waker) -> Poll<()> {
        if matches!(self.sockets[key].input, Input::Available | Input::Failed(_)) {
            return Poll::Ready(());
        }
        self.await_input(key, waker, false);
        Poll::Pending
    }

    fn poll_read(
        &mut self,
        key: usize,
        fd: BorrowedFd<'_>,
        waker: &Waker,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let (socket, mut len) = (&mut self.sockets[key], 0);
        // A socket starts a receive only when it holds nothing. So its buffers are of one group.
        self.ring.buffers_mut().take(&mut socket.received, buffer.len(), |bytes| {
            buffer[len..][..bytes.len()].copy_from_slice(bytes);
            len += bytes.len();
        });
        match socket.input {
            _ if len > 0 => return Poll::Ready(Ok(len)),
            Input::Failed(error) => {
                socket.input = Input::Available;
                return Poll::Ready(Err(io::Error::from_raw_os_error(error)));
            }
            Input::Available if let Some(read) = try_read(fd, buffer) => {
                socket.input = match read {
                    Ok(len) if len == buffer.len() => Input::Available,
                    Ok(1..BULK_LEN) => Input::Idle,
                    Ok(BULK_LEN..) => Input::Bulk,
                    _ => Input::Available,
                };
                return Poll::Ready(read);
            }
            input => self.await_input(key, waker, input != Input::Bulk),
        }
        Poll::Pending
    }

    fn wake_writer(&mut self, key: usize, waker: &Waker) {
        let socket = &mut self.sockets[key];
        socket.writer = Some(waker.clone());
        if socket.output == Output::Idle && !mem::replace(&mut socket.awaits_space, true) {
            self.ring.poll(key, socket.fd(), Kind::Space);
        }
    }

    fn wait(&mut self, deadline: Option<Instant>) -> io::Result<bool> {
        for key in self.holding.drain(..) {
            let is_holding = |socket: &Socket| socket.input == Input::Awaited && socket.received.count() >= HELD_MAX;
            if self.sockets.get(key).is_some_and(is_holding) {
                self.ring.cancel(key, Kind::Input, 0);
            }
        }
        let limit = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let has_woken = self.send_if_alone();
        self.start_sends();
        self.ring.wait(if has_woken { Some(Duration::ZERO) } else { limit })?;
        let count = self.complete_all() + self.complete_up_to(TURN_EVENTS)?;
        Ok(has_woken || count > 0)
    }

    fn catch_up(&mut self) -> io::Result<()> {
        // The kernel handles events in order. Each socket fills buffers, and has at most three other completions.
        self.complete_up_to(BUFFERS + 3 * self.sockets.len()).map(drop)
    }

    fn received_len(&self, key: usize) -> usize {
        self.ring.buffers().len(&self.sockets[key].received)
    }

    fn queue(&mut self, key: usize, bytes: &[u8]) -> bool {
        let output = &mut self.sockets[key].output;
        match *output {
            Output::Idle => self.batch.add(key, bytes).map(|place| *output = Output::Queued(place)).is_some(),
            Output::Queued(place) => self.batch.extend(place, bytes),
            Output::Sending(_) | Output::Failed(_) => false,
        }
    }

    fn flush(&mut self, key: usize) -> io::Result<bool> {
        if matches!(self.sockets[key].output, Output::Queued(_)) {
            self.submit();
        }
        match self.sockets[key].output {
            Output::Failed(error) => Err(io::Error::from_raw_os_error(error)),
            output => Ok(output == Output::Idle),
        }
    }

    fn discard(&mut self, key: usize) {
        let socket = &mut self.sockets[key];
        if let Output::Queued(place) = socket.output {
            self.batch.discard(place);
            socket.output = Output::Failed(libc::EPIPE);
            wake(&mut socket.writer);
        }
    }

    fn submit_if_due(&mut self) {
        if self.batch.is_due() {
            self.submit();
        }
    }

    fn set_lease(&mut self, lease: Lease) {
        self.batch.set_lease(lease);
    }

    #[cfg(test)]
    fn in_use(&self) -> (usize, usize) {
        (self.sockets.len(), BUFFERS - self.ring.buffers().provided())
    }
}
