//! A TCP connection within one executor. An idle connection holds no buffer.
//!
//! A read waits for data, and moves it to a large scratch buffer, so that one read returns all requests that have
//! arrived. All connections of the executor share that buffer.
//!
//! A write tries the system call first, and waits only if the kernel's buffer is full. [`Stream::poll_queue`] may instead
//! leave a short write to the end of the turn. Reads and writes are independent: a task that waits for requests does not
//! block a task that writes responses.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::os::executor::open_sockets;
pub use crate::os::executor::reactor::{Lease, READ_MAX, set_lease};
use crate::os::executor::reactor::{READ_MIN, Socket};
use crate::os::executor::timeout;
use crate::os::net::listener::Accepted;

thread_local! {
    /// The receive buffer that all connections of this executor share. A connection borrows it only for the duration of
    /// one poll.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_MAX].into_boxed_slice());
}

/// A TCP connection. The tasks of one executor share it through an `Rc`. At any time, at most one task reads and at
/// most one task writes.
///
/// When a stream is dropped, it calls `shutdown` on its socket. Closing the descriptor is not enough, because a child
/// process holds a copy of it between `fork` and `exec`.
#[derive(Debug)]
pub struct Stream {
    socket: Socket,
    peer: SocketAddr,
    reading: Cell<bool>,
    writing: Cell<bool>,
}

impl Stream {
    /// Takes over an accepted connection for use on this executor. Sets TCP_NODELAY, so that small responses are sent
    /// immediately.
    pub fn adopt(accepted: Accepted) -> Self {
        Self::new(Socket::new(accepted.fd), accepted.peer)
    }

    /// Connects to `peer`, and times out after `limit`.
    pub async fn connect(peer: SocketAddr, limit: Duration) -> io::Result<Self> {
        let stream = timeout(limit, Socket::connect(peer)).await;
        let stream = stream.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, "connection timed out"))??;
        // If `peer` is a local port without a listener, Linux may pick that same port as the source port. The socket is
        // then connected to itself. Reject this connection, because it would keep a server from starting on that port.
        if SockRef::from(&stream).local_addr()?.as_socket() == Some(peer) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(Self::new(stream, peer))
    }

    fn new(socket: Socket, peer: SocketAddr) -> Self {
        // Ignore errors: this call fails if the connection was already reset, and the first read reports that.
        let _ = SockRef::from(&socket).set_tcp_nodelay(true);
        open_sockets::register(socket.as_fd().as_raw_fd());
        Self { socket, peer, reading: Cell::new(false), writing: Cell::new(false) }
    }

    /// Makes the kernel close the connection if the peer acknowledges nothing for `limit`. On an idle connection, the
    /// kernel sends a keepalive probe every quarter of `limit`, but at most once per second. The connection stays open
    /// if the peer process is merely suspended, because the peer's kernel still sends acknowledgments.
    pub fn set_peer_timeout(&self, limit: Duration) {
        let probe = (limit / 4).max(Duration::from_secs(1));
        let socket = SockRef::from(&self.socket);
        // Ignore errors: these calls fail if the connection was already reset, and the first read reports that.
        let _ = socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(probe).with_interval(probe).with_retries(3));
        let _ = socket.set_tcp_user_timeout(Some(limit));
    }

    /// Makes the socket count as full while the kernel has `bytes` that it cannot send yet. The bytes in flight do not
    /// count, so this does not slow down a distant peer.
    pub fn limit_unsent(&self, bytes: libc::c_int) {
        let (socket, len) = (self.socket.as_fd().as_raw_fd(), size_of_val(&bytes) as libc::socklen_t);
        // Ignore errors: a sandbox may lack the option, and the connection works without it.
        // SAFETY: the socket is open, and the call reads `len` bytes from the pointer.
        unsafe { libc::setsockopt(socket, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, (&raw const bytes).cast(), len) };
    }

    /// Lets the socket fill up sooner.
    #[cfg(test)]
    pub(in crate::os) fn set_send_buffer_size(&self, len: usize) {
        SockRef::from(&self.socket).set_send_buffer_size(len).expect("an open socket");
    }

    /// The peer's address.
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The number of bytes that have arrived, and that no task has read.
    pub fn unread(&self) -> usize {
        self.socket.unread()
    }

    /// The number of bytes in the kernel's send buffer that the peer has not acknowledged. It is 0 if that is unknown.
    pub fn unsent(&self) -> usize {
        let mut len: libc::c_int = 0;
        // SAFETY: the socket is open, and this request writes one `c_int` to the pointer.
        unsafe { libc::ioctl(self.socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut len) };
        len as usize
    }

    /// Waits for data and appends up to [`READ_MAX`] bytes to `out`. Returns their number, or 0 at the end of the
    /// stream.
    ///
    /// Safe to cancel.
    ///
    /// # Panics
    /// If another task is already reading.
    pub async fn read(&self, out: &mut Vec<u8>) -> io::Result<usize> {
        self.read_with(|received| {
            out.extend_from_slice(received);
            received.len()
        })
        .await
    }

    /// Like [`Stream::read`], but lends the bytes to `take`. They are empty at the end of the stream.
    pub async fn read_with<T>(&self, mut take: impl FnMut(&[u8]) -> T) -> io::Result<T> {
        let _one = Exclusive::claim(&self.reading, "two tasks read from one connection");
        poll_fn(|cx| self.poll_read_with(cx, READ_MAX, &mut take)).await
    }

    /// The polling form of [`Stream::read_with`]. It reads at most `len_max` bytes, or about 4 KiB if that is more. Only the
    /// task that polled last is woken.
    pub fn poll_read_with<T>(
        &self,
        cx: &mut Context<'_>,
        len_max: usize,
        take: impl FnOnce(&[u8]) -> T,
    ) -> Poll<io::Result<T>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let buffer = &mut scratch[..len_max.clamp(READ_MIN, READ_MAX)];
            self.socket.poll_read(cx, buffer).map_ok(|len| take(&buffer[..len]))
        })
    }

    /// Writes without waiting. Returns `WouldBlock` if the send buffer is full.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.try_write(bytes)
    }

    /// Waits until at least one byte is written, and returns the number written.
    ///
    /// # Panics
    /// If another task is already writing, or if `bytes` is empty.
    pub async fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        assert!(!bytes.is_empty(), "empty write");
        let _one = Exclusive::claim(&self.writing, "two tasks write to one connection");
        poll_fn(|cx| self.socket.poll_write(cx, bytes)).await
    }

    /// Like [`Stream::write`], but a few bytes may be queued, and leave with those of other connections within this turn.
    /// They obey [`set_lease`]. If sending them fails, the connection ends. Only the task that polled last is woken.
    pub fn poll_queue(&self, cx: &Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.socket.queue(bytes) { Poll::Ready(Ok(bytes.len())) } else { self.socket.poll_write(cx, bytes) }
    }

    /// Waits until the socket has taken the queued bytes. A shutdown drops those for which it has no space.
    pub async fn flush(&self) -> io::Result<()> {
        poll_fn(|cx| self.socket.poll_flush(cx)).await
    }

    /// Writes all of `bytes`, waiting as needed.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let written = self.write(bytes).await?;
            bytes = &bytes[written..];
        }
        Ok(())
    }

    /// Shuts down both directions. Waiting tasks wake, and the peer sees the end of the stream after the data written
    /// so far.
    pub fn shutdown(&self) {
        self.socket.end_output();
        // Ignore errors, because the peer may already have disconnected.
        let _ = SockRef::from(&self.socket).shutdown(Shutdown::Both);
    }

    /// Shuts down the write side. The peer sees the end of the stream after the written data, and may still send.
    pub fn shutdown_write(&self) {
        self.socket.end_output();
        let _ = SockRef::from(&self.socket).shutdown(Shutdown::Write);
    }

    /// Shuts down the read side. A waiting reader wakes and sees the end of the stream.
    pub fn shutdown_read(&self) {
        let _ = SockRef::from(&self.socket).shutdown(Shutdown::Read);
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.shutdown();
        open_sockets::unregister(self.socket.as_fd().as_raw_fd());
    }
}

/// A guard that reserves either reading or writing on a socket for one task, until the guard is dropped.
struct Exclusive<'a>(&'a Cell<bool>);

impl<'a> Exclusive<'a> {
    fn claim(taken: &'a Cell<bool>, complaint: &str) -> Self {
        assert!(!taken.replace(true), "{complaint}");
        Self(taken)
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::rc::Rc;

    use super::*;
    use crate::os::executor::{Options, spawn, spawn_local, yield_now};
    use crate::os::net::listener::Listener;

    fn listen() -> Listener {
        Listener::bind("127.0.0.1:0".parse().expect("an address"), 16).expect("a free port")
    }

    #[test]
    fn echoes_more_data_than_the_socket_buffers_hold() {
        const LEN: usize = 8 << 20;
        let listener = listen();
        let addr = listener.local_addr();
        let server = spawn("echo", None, Options::default(), move || async move {
            let stream = Rc::new(Stream::adopt(listener.accept().await.expect("a connection")));
            assert!(stream.peer().ip().is_loopback());
            let mut bytes = Vec::new();
            while bytes.len() < LEN {
                assert_ne!(stream.read(&mut bytes).await.expect("bytes"), 0);
            }
            stream.write_all(&bytes).await.expect("written");
        })
        .expect("starts");
        let mut client = std::net::TcpStream::connect(addr).expect("connects");
        let sent: Vec<u8> = (0..LEN).map(|at| (at % 251) as u8).collect();
        client.write_all(&sent).expect("written");
        let mut echoed = Vec::new();
        client.read_to_end(&mut echoed).expect("the echo, then EOF");
        assert!(echoed == sent);
        server.join().expect("no panic");
    }

    #[test]
    fn short_reads_leave_the_rest_for_later() {
        let listener = listen();
        let mut client = std::net::TcpStream::connect(listener.local_addr()).expect("connects");
        let (is_ready, ready) = flume::bounded(1);
        let sent: Vec<u8> = (0..2 << 20).map(|at| (at % 251) as u8).collect();
        let expected = sent.clone();
        let server = spawn("short", None, Options::default(), move || async move {
            let (stream, mut bytes) = (Stream::adopt(listener.accept().await.expect("a connection")), Vec::new());
            for len_max in [5000, 0, 20_000].into_iter().cycle() {
                let before = bytes.len();
                let read = poll_fn(|cx| {
                    let read = stream.poll_read_with(cx, len_max, |new| bytes.extend_from_slice(new));
                    // With io_uring, the first bytes then arrive in the ring's buffers.
                    let _ = is_ready.try_send(());
                    read
                });
                read.await.expect("bytes");
                assert!(bytes.len() - before <= len_max.max(READ_MIN));
                if bytes.len() == before {
                    break;
                }
            }
            assert!(bytes == expected);
        })
        .expect("starts");
        ready.recv().expect("the server reads");
        client.write_all(&sent).expect("written");
        drop(client);
        server.join().expect("no panic");
    }

    #[test]
    fn a_waiting_reader_does_not_block_writes_and_shutdown_wakes_it() {
        let listener = listen();
        let addr = listener.local_addr();
        let server = spawn("halves", None, Options::default(), move || async move {
            let stream = Rc::new(Stream::adopt(listener.accept().await.expect("a connection")));
            let ended = Rc::new(Cell::new(false));
            let (reader, seen) = (Rc::clone(&stream), Rc::clone(&ended));
            spawn_local(async move {
                assert_eq!(reader.read(&mut Vec::new()).await.expect("EOF"), 0);
                seen.set(true);
            });
            yield_now().await;
            assert_eq!(stream.try_write(b"hello").expect("space"), 5);
            stream.write_all(b" there").await.expect("space");
            stream.shutdown();
            while !ended.get() {
                yield_now().await;
            }
        })
        .expect("starts");
        let mut client = std::net::TcpStream::connect(addr).expect("connects");
        let mut received = String::new();
        client.read_to_string(&mut received).expect("all of it");
        assert_eq!(received, "hello there");
        server.join().expect("no panic");
    }

    #[test]
    fn streams_connect_to_each_other_and_not_to_a_closed_port() {
        let limit = Duration::from_secs(20);
        let server = spawn("pair", None, Options::default(), move || async move {
            let listener = listen();
            let addr = listener.local_addr();
            let client = Stream::connect(addr, limit).await.expect("connects");
            let server = Stream::adopt(listener.accept().await.expect("a connection"));
            client.write_all(b"hello").await.expect("written");
            let mut received = Vec::new();
            server.read(&mut received).await.expect("received");
            assert_eq!(received, b"hello");
            drop((server, listener));
            assert_eq!(client.read(&mut received).await.expect("EOF"), 0);
            let refused = Stream::connect(addr, limit).await.expect_err("the port is closed");
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        })
        .expect("starts");
        server.join().expect("no panic");
    }

    #[test]
    fn a_full_kernel_buffer_would_block() {
        let listener = listen();
        let addr = listener.local_addr();
        let client = std::net::TcpStream::connect(addr).expect("connects");
        let server = spawn("full", None, Options::default(), move || async move {
            let stream = Stream::adopt(listener.accept().await.expect("a connection"));
            let block = vec![0; 1 << 20];
            let refused = loop {
                if let Err(error) = stream.try_write(&block) {
                    break error;
                }
            };
            assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        })
        .expect("starts");
        server.join().expect("no panic");
        drop(client);
    }
}
