//! TLS on a client connection: the handshake, then encryption between the socket and the rest of the shard.
//!
//! Responses always collect as plaintext in `out`. They are encrypted (sealed) piece by piece when the socket is ready.
//! So a slow client's backlog is counted in the same way with and without TLS.
//!
//! **Each answer and each event starts a new record.** OpenSSL reads a whole record from the socket and keeps what the caller did not ask
//! for. kazoo and the C client take one answer, then wait for the socket: an answer that is already in OpenSSL's buffer would stay there
//! until the next one arrives. The records of many answers still leave with one system call.
//!
//! Bounds:
//! - [`TlsOptions`] limits the duration of handshakes and their number over all shards.
//! - [`Handshakes`](super::handshakes::Handshakes) runs few handshake steps at a time.
//! - About [`SEAL_MAX`] bytes are encrypted in advance.
//! - rustls buffers one incoming record, or one handshake message of at most 64 KiB.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::admin::figures::Counter;
use crate::pipeline::auth;
use crate::rt::clock;
use crate::rt::executor::timeout;
use crate::rt::socket::Stream;
use crate::server::options::TlsOptions;
use crate::tls::session::{RECORD_MAX, Taken};
use crate::tls::{Session, TLS_HANDSHAKE};

use super::connection::Stage;
use super::{Door, Shard, SharedCounts, State};

/// With this many bytes of answers sealed, the rest waits until the socket has taken them. The last record may exceed it.
pub(super) const SEAL_MAX: usize = 256 << 10;

/// A connection's TLS session and its unsent records. A writer task runs while there are any.
#[derive(Debug)]
pub(super) struct Secured {
    session: Box<Session>,
    sealed: Vec<u8>,
    /// Bytes at the front of the connection's `out` that are sealed already.
    taken: usize,
    /// Bytes after them that belong to the same frame.
    frame_rest: usize,
}

impl Secured {
    fn new(session: Box<Session>) -> Self {
        Self { session, sealed: Vec::new(), taken: 0, frame_rest: 0 }
    }

    /// The next bytes for the socket: the remaining records, or the records for the next piece of `plain`. Sealed bytes
    /// are removed from `plain` only once they make up half of it, which keeps the cost per byte constant.
    pub(super) fn unsent(&mut self, plain: &mut Vec<u8>) -> &mut Vec<u8> {
        if self.sealed.is_empty() {
            self.seal(plain);
            if self.taken == plain.len() {
                plain.clear();
                self.taken = 0;
            } else if self.taken >= plain.len() - self.taken {
                plain.drain(..self.taken);
                self.taken = 0;
            }
        }
        &mut self.sealed
    }

    /// Seals the next piece of `plain`. No record spans two frames.
    fn seal(&mut self, plain: &[u8]) {
        let end = plain.len().min(self.taken + SEAL_MAX);
        while self.taken < end {
            let rest = &plain[self.taken..];
            if self.frame_rest == 0 {
                self.frame_rest = frame_len(rest);
            }
            // Seal whole records, so that a piece never ends in the middle of one.
            let record = &rest[..self.frame_rest.min(RECORD_MAX)];
            self.session.seal(record);
            self.taken += record.len();
            self.frame_rest -= record.len();
        }
        self.session.unsent(&mut self.sealed);
    }

    /// Discards unsent data.
    pub(super) fn forget(&mut self) {
        (self.sealed, self.taken, self.frame_rest) = (Vec::new(), 0, 0);
    }

    /// See [`Session::is_worn`].
    fn is_worn(&self) -> bool {
        self.session.is_worn()
    }

    /// Whether there is something to send besides answers.
    pub(super) fn wants_to_say(&self) -> bool {
        !self.sealed.is_empty() || self.session.wants_to_say()
    }

    /// The remaining records, followed by `close_notify`.
    pub(super) fn last_records(&mut self) -> Vec<u8> {
        let mut records = std::mem::take(&mut self.sealed);
        self.session.end(&mut records);
        records
    }
}

/// The length of the first frame in `plain`. The output of a four-letter command is unframed and comes last. Read as a
/// length, its text exceeds the buffer, so it counts as one frame.
fn frame_len(plain: &[u8]) -> usize {
    let len = plain.first_chunk().map_or(u32::MAX, |head| u32::from_be_bytes(*head));
    plain.len().min(4 + len as usize)
}

/// A permit for one concurrent handshake.
struct Place(Arc<SharedCounts>);

impl Place {
    /// Returns `None` if the limit is reached and `gives_way` evicts no other handshake.
    fn take(shared: &Arc<SharedCounts>, max: u32, gives_way: impl FnOnce() -> bool) -> Option<Self> {
        let place = Self(shared.clone());
        // On failure, dropping `place` undoes the increment.
        (shared.handshakes.fetch_add(1, Ordering::Relaxed) < u64::from(max) || gives_way()).then_some(place)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.handshakes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How a connection began.
enum Beginning {
    /// With a successful TLS handshake.
    Secured(Box<Session>),
    /// With plaintext, on a port that accepts both.
    Plain,
}

impl State {
    /// Closes connections whose keys have reached their data limit, once their requests are answered. The clients
    /// reconnect and keep their sessions.
    pub(super) fn end_worn(&mut self) {
        for (_, connection) in self.connections.iter_mut() {
            let is_open = matches!(connection.stage, Stage::Open | Stage::Finishing);
            if !is_open || !connection.tls.as_ref().is_some_and(|tls| tls.is_worn()) {
                continue;
            }
            if !connection.queue().is_empty() {
                connection.stage = Stage::Finishing;
                continue;
            }
            tracing::info!(
                target: "client",
                peer = %connection.peer, "TLS 1.2 key reached its data limit, closing connection"
            );
            connection.stage = Stage::Ending;
            if !connection.has_unsent() && !connection.is_writing {
                Shard::all_said(connection);
            }
        }
    }
}

impl Shard {
    /// Performs the TLS handshake of a new connection and returns whether to serve it. `bytes` receives any plaintext
    /// that followed the handshake, or that replaced it on a unified port.
    pub(super) async fn begin(&self, slot: u32, stream: &Rc<Stream>, door: Door, bytes: &mut Vec<u8>) -> bool {
        let tls = self.options.tls.as_ref().expect("a door with TLS is opened only where there is TLS");
        let Some(_place) = Place::take(&self.shared, tls.handshakes_max, || self.handshakes.give_way()) else {
            tracing::warn!(
                target: "client",
                peer = %stream.peer(), max = tls.handshakes_max, "too many concurrent TLS handshakes, closing connection"
            );
            self.count(Counter::TlsHandshakesExceeded);
            return false;
        };
        let outcome = timeout(tls.handshake_timeout, self.shake_hands(tls, stream, door, bytes)).await;
        let session = match outcome {
            Some(Ok(Beginning::Plain)) => return true,
            Some(Ok(Beginning::Secured(session))) => session,
            failed => {
                let problem = match failed {
                    Some(Err(problem)) => problem,
                    _ => "timed out".to_owned(),
                };
                tracing::warn!(
                    target: "client",
                    peer = %stream.peer(), problem, "TLS handshake failed, closing connection"
                );
                self.count(Counter::UnsuccessfulHandshakes);
                self.state.borrow_mut().stats.auth_failed += 1;
                return false;
            }
        };
        let state = &mut *self.state.borrow_mut();
        let Some(connection) = state.connections.get_mut(slot) else {
            return false;
        };
        if let Some(subject) = session.client() {
            tracing::debug!(target: "client", peer = %connection.peer, subject, "client presented a certificate");
            if connection.identities.add(auth::x509_identities(&subject, &self.options.auth)).is_err() {
                tracing::warn!(
                    target: "client",
                    peer = %connection.peer, "the subject of the client's certificate is too long, closing connection"
                );
                return false;
            }
        }
        connection.heard = clock::now();
        connection.tls = Some(Box::new(Secured::new(session)));
        true
    }

    async fn shake_hands(
        &self,
        tls: &TlsOptions,
        stream: &Rc<Stream>,
        door: Door,
        bytes: &mut Vec<u8>,
    ) -> Result<Beginning, String> {
        let mut session = None;
        let mut records = Vec::new();
        let mut waited = Duration::ZERO;
        loop {
            records.clear();
            match self.handshakes.read(stream, &mut waited, &mut records).await {
                Ok(0) => return Err("the client closed the connection".to_owned()),
                Ok(len) => self.state.borrow_mut().stats.figures.add(Counter::BytesReceived, len as u64),
                Err(error) => return Err(error.to_string()),
            }
            if session.is_none() && records[0] != TLS_HANDSHAKE {
                if door == Door::Either {
                    *bytes = records;
                    return Ok(Beginning::Plain);
                }
                return Err("the client does not use TLS".to_owned());
            }
            let own = session.get_or_insert_with(|| Box::new(Session::new(&tls.acceptor)));
            let taken = self.handshakes.step(|| own.take(&records, bytes)).await;
            // Flush even after an error, so that the TLS alert tells the client the reason.
            records.clear();
            own.unsent(&mut records);
            if !records.is_empty() {
                stream.write_all(&records).await.map_err(|error| error.to_string())?;
                waited = Duration::ZERO;
            }
            if taken? == Taken::Ended {
                return Err("the client closed the connection".to_owned());
            }
            if !own.is_handshaking() {
                return Ok(Beginning::Secured(session.expect("it was put there above")));
            }
        }
    }

    /// Decrypts `records` into `bytes`. Returns the number of plaintext bytes, or `None` if the connection has ended.
    pub(super) fn open_records(&self, slot: u32, records: &[u8], bytes: &mut Vec<u8>) -> Option<usize> {
        let state = &mut *self.state.borrow_mut();
        let connection = state.connections.get_mut(slot)?;
        let secured = connection.tls.as_mut().expect("a secured connection keeps its session");
        let before = bytes.len();
        let taken = secured.session.take(records, bytes);
        if secured.session.wants_to_say() {
            State::mark_dirty(connection, &mut state.dirty);
        }
        match taken {
            Ok(Taken::Open) => Some(bytes.len() - before),
            Ok(Taken::Ended) if bytes.len() > before => Some(bytes.len() - before),
            Ok(Taken::Ended) => None,
            Err(problem) => {
                tracing::debug!(target: "client", peer = %connection.peer, problem, "TLS error, closing connection");
                if connection.is_writing {
                    // Otherwise the reader would wait until the client has read everything.
                    connection.give_up();
                }
                None
            }
        }
    }

    fn count(&self, counter: Counter) {
        self.state.borrow_mut().stats.figures.add(counter, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_and_text() {
        assert_eq!(frame_len(&[0, 0, 0, 2, 7, 8, 0, 0]), 6);
        assert_eq!(frame_len(&[0, 0, 0, 0, 0, 0, 0, 1, 9]), 4);
        assert_eq!(frame_len(b"imok"), 4);
        assert_eq!(frame_len(b"Zookeeper version: 3"), 20);
        assert_eq!(frame_len(b"no"), 2);
    }
}
