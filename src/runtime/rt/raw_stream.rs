//! A socket on the backend of the current executor.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_lite::future::FutureExt;
use futures_lite::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;

use crate::rt::epoll;

#[derive(Debug)]
pub(super) enum RawStream {
    /// glommio only polls the descriptor and calls recv(2) and send(2), so any kind of socket works.
    Uring(TcpStream),
    Epoll(epoll::Socket),
}

impl RawStream {
    /// # Panics
    /// If called outside an executor.
    pub(super) fn new(fd: OwnedFd) -> Self {
        if epoll::is_running() {
            return Self::Epoll(epoll::Socket::new(fd));
        }
        // SAFETY: the descriptor is open, and the stream becomes its only owner.
        Self::Uring(unsafe { TcpStream::from_raw_fd(fd.into_raw_fd()) })
    }

    pub(super) async fn connect(peer: SocketAddr, limit: Duration) -> io::Result<Self> {
        if !epoll::is_running() {
            return Ok(Self::Uring(TcpStream::connect_timeout(peer, limit).await?));
        }
        let timed_out = async {
            epoll::sleep(limit).await;
            Err(io::Error::new(io::ErrorKind::TimedOut, "connection timed out"))
        };
        epoll::Socket::connect(peer).or(timed_out).await.map(Self::Epoll)
    }

    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Uring(stream) => Pin::new(stream).poll_read(cx, buffer),
            Self::Epoll(socket) => socket.poll_read(cx, buffer),
        }
    }

    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Uring(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Epoll(socket) => socket.poll_write(cx, bytes),
        }
    }

    /// Waits until this listening socket has a pending connection.
    pub(super) async fn has_connection(mut self) -> io::Result<()> {
        poll_fn(|cx| match &mut self {
            // glommio has no public API to wait for readability. But its stream first waits until the descriptor is
            // readable, and only then calls recv(2). On a listener, recv always fails, so it consumes nothing.
            Self::Uring(stream) => Pin::new(stream).poll_read(cx, &mut [0]).map(|_| Ok(())),
            Self::Epoll(socket) => socket.poll_readable(cx),
        })
        .await
    }
}

impl AsRawFd for RawStream {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Uring(stream) => stream.as_raw_fd(),
            Self::Epoll(socket) => socket.as_fd().as_raw_fd(),
        }
    }
}
