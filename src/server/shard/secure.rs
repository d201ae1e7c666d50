//! TLS on a connection: the handshake before anything else, then records between the socket and the rest of the shard.
//!
//! What is said to a client collects as plaintext in its `out`, whether it is secured or not. Of a secured one, a piece at a time
//! is sealed when the socket can take it, so that what waits for a slow client is counted as on any other connection.
//!
//! **Each answer and each event starts a new record.** OpenSSL reads a whole record from the socket and keeps what the caller did not ask
//! for. kazoo and the C client take one answer, then wait for the socket: an answer that is already in OpenSSL's buffer would stay there
//! until the next one arrives. The records of many answers still leave with one system call.
//!
//! Bounds: so many handshakes at once and so long for each ([`TlsOptions`]), counted over all
//! shards, and few steps of handshakes at a time ([`Handshakes`](super::handshakes::Handshakes)); [`SEAL_MAX`] bytes sealed ahead; what
//! rustls holds of a client's bytes is one record, or one message of a handshake of at most 64 KiB.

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

/// A connection's TLS, and the records that the socket has not taken yet. While there are some a writer task is at work.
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

    /// What the socket gets next: the rest of what was sealed, or the records of a piece of `plain`. That piece is removed from `plain`,
    /// but not before as much was sealed as is left: the cost per byte is constant, however much waits.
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

    /// Seals the next piece of `plain`, without a record that holds parts of two frames.
    fn seal(&mut self, plain: &[u8]) {
        let end = plain.len().min(self.taken + SEAL_MAX);
        while self.taken < end {
            let rest = &plain[self.taken..];
            if self.frame_rest == 0 {
                self.frame_rest = frame_len(rest);
            }
            // Record by record, so that a long frame is never cut within one.
            let record = &rest[..self.frame_rest.min(RECORD_MAX)];
            self.session.seal(record);
            self.taken += record.len();
            self.frame_rest -= record.len();
        }
        self.session.unsent(&mut self.sealed);
    }

    /// The connection gives up what it had to say.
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

    /// The records that tell the client that nothing more comes.
    pub(super) fn last_records(&mut self) -> Vec<u8> {
        let mut records = std::mem::take(&mut self.sealed);
        self.session.end(&mut records);
        records
    }
}

/// How long the frame is with which `plain` begins. The answer to a four-letter command is no frame, and the last thing that is said: its
/// text would be a length beyond its end.
fn frame_len(plain: &[u8]) -> usize {
    let len = plain.first_chunk().map_or(u32::MAX, |head| u32::from_be_bytes(*head));
    plain.len().min(4 + len as usize)
}

/// One handshake's place among those that go on at once.
struct Place(Arc<SharedCounts>);

impl Place {
    /// None if all are taken, and nobody `gives_way`.
    fn take(shared: &Arc<SharedCounts>, max: u32, gives_way: impl FnOnce() -> bool) -> Option<Self> {
        let place = Self(shared.clone());
        // Gives it back if it is one too many.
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
    /// With a handshake that ended well.
    Secured(Box<Session>),
    /// Without one, on a port that takes both.
    Plain,
}

impl State {
    /// Ends connections whose keys have encrypted enough, each when all of its requests are answered. Their clients come back, and their
    /// sessions go on.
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
            tracing::info!(peer = %connection.peer, "TLS 1.2 key reached its data limit, closing connection");
            connection.stage = Stage::Ending;
            if !connection.has_unsent() && !connection.is_writing {
                Shard::all_said(connection);
            }
        }
    }
}

impl Shard {
    /// Has the TLS handshake with a new connection of a port that takes TLS; what came behind it, or instead of it where that is
    /// allowed, is in `bytes` afterwards. Whether the connection is to be served.
    pub(super) async fn begin(&self, slot: u32, stream: &Rc<Stream>, door: Door, bytes: &mut Vec<u8>) -> bool {
        let tls = self.options.tls.as_ref().expect("a door with TLS is opened only where there is TLS");
        let Some(_place) = Place::take(&self.shared, tls.handshakes_max, || self.handshakes.give_way()) else {
            tracing::warn!(peer = %stream.peer(), max = tls.handshakes_max, "too many concurrent TLS handshakes, closing connection");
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
                tracing::warn!(peer = %stream.peer(), problem, "TLS handshake failed, closing connection");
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
            tracing::debug!(peer = %connection.peer, subject, "client presented a certificate");
            if connection.identities.add(auth::x509_identities(&subject, &self.options.auth)).is_err() {
                tracing::warn!(peer = %connection.peer, "the subject of the client's certificate is too long, closing connection");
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
            // What is said last after an error tells the client what was wrong.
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

    /// Takes records that have come from a secured connection; how many bytes of plaintext they brought, or none at the end.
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
                tracing::debug!(peer = %connection.peer, problem, "TLS error, closing connection");
                if connection.is_writing {
                    // The reader would wait until the client has taken everything.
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
