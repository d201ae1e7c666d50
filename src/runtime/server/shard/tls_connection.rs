//! TLS on a client connection: the handshake and decryption. [`super::tls_output`] encrypts the responses.
//!
//! These limits bound the resources that TLS clients can use:
//! - [`TlsOptions`] limits how long a handshake may take. It also limits how many handshakes may be in progress on all
//!   shards together.
//! - [`HandshakeScheduler`](super::tls_scheduler::HandshakeScheduler) runs only a few handshake steps before it lets
//!   other tasks run.
//! - rustls buffers one incoming record, or one handshake message of at most 64 KiB.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use zoo_core::pipeline::auth;

use crate::admin::metrics::Counter;
use crate::rt::clock;
use crate::rt::executor::timeout;
use crate::rt::resolver::confirmed_name;
use crate::rt::socket::Stream;
use crate::rt::workers::Workers;
use crate::server::client_names;
use crate::server::options::TlsOptions;
use crate::tls::session::ReadStatus;
use crate::tls::trust::naming_certificate;
use crate::tls::{Session, TLS_HANDSHAKE};

use super::connection::Phase;
use super::tls_output::TlsOutput;
use super::{PortKind, Shard, SharedState, State};

/// The maximum number of concurrent lookups of clients' names on one shard.
const LOOKUPS_MAX: usize = 4;

/// A permit to run one TLS handshake. Permits limit the number of concurrent handshakes.
struct Permit(Arc<SharedState>);

impl Permit {
    /// Takes a permit. If `max` handshakes are already running, calls `evict` to evict one of them. Returns `None`
    /// if the eviction fails.
    fn try_acquire(shared: &Arc<SharedState>, max: u32, evict: impl FnOnce() -> bool) -> Option<Self> {
        let permit = Self(shared.clone());
        // If no permit is granted, `permit` is dropped, which decrements the counter again.
        (shared.handshakes.fetch_add(1, Ordering::Relaxed) < u64::from(max) || evict()).then_some(permit)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.handshakes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How a connection began.
enum Negotiated {
    /// The connection began with a successful TLS handshake.
    Tls(Box<Session>),
    /// The connection began without TLS, on a port that accepts both TLS and plaintext.
    Plain,
}

impl State {
    /// Closes the TLS connections whose key has encrypted as much data as is safe. The shard first answers their
    /// pending requests. The clients then reconnect and keep their sessions.
    pub(super) fn close_at_key_limit(&mut self) {
        for (_, connection) in self.connections.iter_mut() {
            let is_open = matches!(connection.phase, Phase::Open | Phase::Draining);
            if !is_open || !connection.tls.as_ref().is_some_and(|tls| tls.is_at_key_limit()) {
                continue;
            }
            if !connection.queue().is_empty() {
                connection.phase = Phase::Draining;
                continue;
            }
            tracing::info!(
                target: "client",
                peer = %connection.peer,
                "TLS 1.2 key reached its data limit, closing connection; the client can reconnect and keep its session"
            );
            connection.phase = Phase::Closing;
            if !connection.has_unsent() && !connection.is_writing {
                Shard::on_flushed(connection);
            }
        }
    }
}

impl Shard {
    /// Performs the TLS handshake of a new connection, and returns whether to serve the connection.
    ///
    /// On success, `bytes` holds any part of the client's first request that was already read, as plaintext. This also
    /// applies to a client that connects to a unified port without TLS.
    pub(super) async fn accept_tls(
        &self,
        slot: u32,
        stream: &Rc<Stream>,
        port_kind: PortKind,
        bytes: &mut Vec<u8>,
    ) -> bool {
        let tls = self.options.tls.as_ref().expect("a TLS port is opened only if TLS is configured");
        let Some(_permit) = Permit::try_acquire(&self.shared, tls.handshakes_max, || self.handshakes.evict_stalled())
        else {
            tracing::warn!(
                target: "client",
                peer = %stream.peer(), max = tls.handshakes_max,
                "too many TLS handshakes in progress, closing connection"
            );
            self.count(Counter::TlsHandshakesExceeded);
            return false;
        };
        let outcome = timeout(tls.handshake_timeout, self.run_handshake(tls, stream, port_kind, bytes)).await;
        let session = match outcome {
            Some(Ok(Negotiated::Plain)) => return true,
            Some(Ok(Negotiated::Tls(session))) => session,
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
        connection.last_active = clock::now();
        connection.tls = Some(Box::new(TlsOutput::new(session)));
        true
    }

    async fn run_handshake(
        &self,
        tls: &TlsOptions,
        stream: &Rc<Stream>,
        port_kind: PortKind,
        bytes: &mut Vec<u8>,
    ) -> Result<Negotiated, String> {
        let mut session = None;
        let mut records = Vec::new();
        let mut waited = Duration::ZERO;
        loop {
            records.clear();
            match self.handshakes.read(stream, &mut waited, &mut records).await {
                Ok(0) => return Err("the client closed the connection".to_owned()),
                Ok(len) => self.state.borrow_mut().stats.metrics.add(Counter::BytesReceived, len as u64),
                Err(error) => return Err(error.to_string()),
            }
            if session.is_none() && records[0] != TLS_HANDSHAKE {
                if port_kind == PortKind::Unified {
                    *bytes = records;
                    return Ok(Negotiated::Plain);
                }
                return Err("the client does not use TLS".to_owned());
            }
            let own = session.get_or_insert_with(|| Box::new(Session::new(&tls.acceptor)));
            let status = self.handshakes.step(|| naming_certificate(|| own.decrypt(&records, bytes))).await;
            // Flush even after an error, so that the TLS alert tells the client the reason.
            records.clear();
            own.unsent(&mut records);
            if !records.is_empty() {
                stream.write_all(&records).await.map_err(|error| error.to_string())?;
                waited = Duration::ZERO;
            }
            if status? == ReadStatus::Ended {
                return Err("the client closed the connection".to_owned());
            }
            if !own.is_handshaking() {
                // A client without a certificate passes, because `ssl.clientAuth` has admitted it.
                if let Some(certificate) = own.peer_certificate() {
                    let address = stream.peer().ip();
                    client_names::check(tls.client_names, certificate, address, self.name_of(address)).await?;
                }
                return Ok(Negotiated::Tls(session.expect("the TLS session was set above")));
            }
        }
    }

    async fn name_of(&self, address: IpAddr) -> Option<String> {
        let workers = self.lookups.get_or_init(|| Workers::new("zoo-resolver", LOOKUPS_MAX));
        workers.run(move || confirmed_name(address)).await.ok()?
    }

    /// Decrypts `records` into `bytes`. Returns the number of plaintext bytes, or `None` if the connection has ended.
    pub(super) fn decrypt_records(&self, slot: u32, records: &[u8], bytes: &mut Vec<u8>) -> Option<usize> {
        let state = &mut *self.state.borrow_mut();
        let connection = state.connections.get_mut(slot)?;
        let tls = connection.tls.as_mut().expect("a TLS connection keeps its session");
        let before = bytes.len();
        let status = tls.session().decrypt(records, bytes);
        if tls.session().has_output() {
            State::mark_dirty(connection, &mut state.dirty);
        }
        match status {
            Ok(ReadStatus::Open) => Some(bytes.len() - before),
            Ok(ReadStatus::Ended) if bytes.len() > before => Some(bytes.len() - before),
            Ok(ReadStatus::Ended) => None,
            Err(problem) => {
                tracing::debug!(target: "client", peer = %connection.peer, problem, "TLS error, closing connection");
                if connection.is_writing {
                    // Discard the output. Otherwise the close would wait until the client has read all of it.
                    connection.abort();
                }
                None
            }
        }
    }

    fn count(&self, counter: Counter) {
        self.state.borrow_mut().stats.metrics.add(counter, 1);
    }
}
