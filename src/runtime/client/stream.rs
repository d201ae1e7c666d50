//! A blocking byte stream, plain or with TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use zoo_core::quorum::HostPort;

use crate::os::net::resolver;
use crate::tls::session::ReadStatus;
use crate::tls::{CLOSED_IN_HANDSHAKE, Connector, Session};

/// Buffer size for reading TLS records.
const READ_LEN: usize = 32 << 10;

/// A socket with an optional TLS session.
///
/// One thread may read while another writes through the [writing half](Self::writing_half). A thread locks the TLS
/// session only to encrypt or decrypt, never while it waits for the socket. Otherwise a blocked write would prevent the
/// other thread from reading responses.
#[derive(Debug)]
pub(super) struct Stream {
    socket: Arc<TcpStream>,
    tls: Option<Arc<Mutex<Session>>>,
    /// Decrypted bytes. The caller has already consumed `plaintext[..read]`.
    plaintext: Vec<u8>,
    read: usize,
}

impl Stream {
    /// Connects to the host's first reachable address, and performs the TLS handshake if `tls` is set. Each read and
    /// write times out after `wait`.
    pub(super) fn connect(host: &HostPort, wait: Duration, tls: Option<&Connector>) -> io::Result<Self> {
        let socket = connect(host, wait)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(wait))?;
        socket.set_read_timeout(Some(wait))?;
        let mut stream = Self { socket: Arc::new(socket), tls: None, plaintext: Vec::new(), read: 0 };
        if let Some(connector) = tls {
            let session = Session::connect(connector, &host.host).map_err(invalid_data)?;
            stream.run_handshake(session)?;
        }
        Ok(stream)
    }

    fn run_handshake(&mut self, mut session: Session) -> io::Result<()> {
        let mut records = Vec::new();
        let mut received = vec![0; READ_LEN];
        loop {
            records.clear();
            session.unsent(&mut records);
            self.socket.as_ref().write_all(&records)?;
            if !session.is_handshaking() {
                self.tls = Some(Arc::new(Mutex::new(session)));
                return Ok(());
            }
            let len = self.socket.as_ref().read(&mut received)?;
            if len == 0 {
                return Err(io::Error::new(ErrorKind::UnexpectedEof, CLOSED_IN_HANDSHAKE));
            }
            if let Err(problem) = session.decrypt(&received[..len], &mut self.plaintext) {
                self.send_alert(&mut session);
                return Err(invalid_data(problem));
            }
        }
    }

    /// Sends the pending TLS alert, so that the server learns why the handshake failed. Ignores write errors.
    fn send_alert(&mut self, session: &mut Session) {
        let mut alert = Vec::new();
        session.unsent(&mut alert);
        let _ = self.socket.as_ref().write_all(&alert);
    }

    /// Returns a second handle to this connection, so that another thread can write while this thread reads.
    pub(super) fn writing_half(&self) -> Self {
        Self { socket: Arc::clone(&self.socket), tls: self.tls.clone(), plaintext: Vec::new(), read: 0 }
    }

    /// The underlying socket, for setting options and for shutdown.
    pub(super) const fn socket(&self) -> &Arc<TcpStream> {
        &self.socket
    }
}

impl Read for Stream {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = self.tls.clone() else { return self.socket.as_ref().read(out) };
        while self.read == self.plaintext.len() {
            self.plaintext.clear();
            self.read = 0;
            let mut received = [0; READ_LEN];
            let len = self.socket.as_ref().read(&mut received)?;
            if len == 0 {
                return Ok(0);
            }
            let mut session = lock(&tls);
            match session.decrypt(&received[..len], &mut self.plaintext) {
                Ok(ReadStatus::Ended) if self.plaintext.is_empty() => return Ok(0),
                Ok(ReadStatus::Open | ReadStatus::Ended) => {}
                Err(problem) => {
                    self.send_alert(&mut session);
                    return Err(invalid_data(problem));
                }
            }
        }
        let len = out.len().min(self.plaintext.len() - self.read);
        out[..len].copy_from_slice(&self.plaintext[self.read..self.read + len]);
        self.read += len;
        Ok(len)
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(tls) = &self.tls else { return self.socket.as_ref().write(bytes) };
        let mut records = Vec::new();
        {
            let mut session = lock(tls);
            if session.is_at_key_limit() {
                return Err(io::Error::new(ErrorKind::ConnectionAborted, "the TLS 1.2 key is used up"));
            }
            session.encrypt(bytes);
            session.unsent(&mut records);
        }
        self.socket.as_ref().write_all(&records)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn invalid_data(problem: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem)
}

/// Connects to the first address of `host` that accepts. Each attempt may take up to `wait`.
fn connect(host: &HostPort, wait: Duration) -> io::Result<TcpStream> {
    let mut last = None;
    for address in resolver::lookup_blocking(&host.host, host.port)? {
        match TcpStream::connect_timeout(&address, wait) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| io::Error::new(ErrorKind::NotFound, "the host has no address")))
}
