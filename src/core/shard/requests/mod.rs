//! Splits a client's bytes into frames, and executes them until the connection has to wait.

mod admission;
mod connect;
mod dispatch;
mod early_ping;
mod login;
mod long_read;
mod prefetch;
mod slow;

use std::cell::Cell;
use std::mem;
use std::net::SocketAddr;

pub(crate) use long_read::LongReads;
use prefetch::prefetch;

use super::connection::{Identities, Phase, Resource, Wait};
use super::{Connection, LENGTH_FIELD_LEN, Options, Shard};
use crate::ids::SessionId;
use crate::latency::Stage;
use crate::metrics::Counter;
use crate::pipeline::read::{self, Dialect};
use crate::replica::message::{CloseReason, ConnectionId, ShardItem};
use crate::time::Instant;
use crate::watch::Watcher;
use crate::wire::header::RequestHeader;
use crate::wire::jute::Reader;
use crate::wire::multi::unfinished_path_bytes;
use crate::wire::op::OpCode;
use crate::wire::path::abridged;

/// The shard checks the clock after at most this many short requests. That costs about a tenth as much as a request.
const UNTIMED_MAX: u64 = 16;

/// How long a request may have taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cost {
    Short,
    /// The time counts towards the budget for long work.
    Long,
    /// Like `Long`, and the request has become one of the shard's [`LongReads`]. It stays in the input.
    Unfinished,
}

/// One time slice of a connection.
struct Slice {
    start: Instant,
    /// What the shard lacks for any request of this connection.
    missing: Option<Resource>,
    /// Whether large reads must go through the queue of deferred work.
    defers_large: bool,
    consumed: usize,
    requests: u64,
    has_long: bool,
}

impl Shard {
    /// Handles bytes from a client. They count as a heartbeat.
    pub fn receive(&mut self, id: ConnectionId, bytes: &[u8]) {
        let now = self.clock.now();
        self.stats.metrics.add(Counter::BytesReceived, bytes.len() as u64);
        let Some(connection) = self.connections.live(id) else { return };
        (connection.last_active, connection.arrived) = (now, now);
        connection.received_bytes += bytes.len() as u64;
        connection.required = self.shared.newest();
        let Ok(bytes) = connection.translate(bytes) else { return self.hang_up(id.slot, CloseReason::Malformed) };
        connection.early_pings.unsearched += bytes.len();
        if connection.wait == Wait::Input {
            return self.run_requests(id.slot, &bytes, now);
        }
        connection.input.extend(&bytes);
        connection.set_read_ahead(connection.input.len());
        if connection.wait == Wait::Client {
            self.run_requests(id.slot, &[], now);
        }
    }

    /// Executes the connection's buffered requests, and then those in `new`, for at most one time slice.
    pub(crate) fn run_requests(&mut self, slot: u32, new: &[u8], start: Instant) {
        let (missing, first_item) = (self.missing_resource(slot, start), self.outgoing.items.len());
        let defers_large = self.defers_large(self.connections[slot].wait);
        if self.connections[slot].wait.is_excused() {
            self.connections[slot].arrived = start;
        }
        let mut slice = Slice { start, missing, defers_large, consumed: 0, requests: 0, has_long: false };
        let mut input = mem::take(&mut self.connections[slot].input);
        let wait = input.consume_with(new, |bytes| (self.run_frames(slot, bytes, &mut slice), slice.consumed));
        if slice.requests > 0 {
            let now = self.record_dispatch(first_item, slice.requests, self.connections[slot].arrived);
            if matches!(
                wait,
                Some(Wait::Client | Wait::Responses | Wait::Slice | Wait::LongRead | Wait::Share | Wait::For(_))
            ) {
                // The client's pings may come after the requests that are still in the buffer.
                self.connections[slot].last_active = now;
            }
        }
        let connection = &mut self.connections[slot];
        if slice.consumed > 0 {
            connection.set_receiving(0);
        }
        // A connection can also wait without a request, for example after its handshake.
        if slice.consumed > 0 || input.len() == 0 {
            connection.ticket = None;
        }
        match wait {
            Some(Wait::Input) if connection.has_input_ended => self.on_client_gone(slot),
            Some(wait) => {
                if input.len() > 0 && self.memory.is_tight() {
                    input.shrink();
                }
                let incomplete = if wait == Wait::Input { input.buffered_bytes() } else { 0 };
                connection.set_read_ahead(if wait == Wait::Input { incomplete } else { input.len() });
                let wait = if incomplete > 0 { self.admit_rest(slot, input.rest()) } else { wait };
                self.connections[slot].input = input;
                self.set_wait(slot, wait);
                // A buffer that has just become full ends the pause.
                self.end_back_pressure(slot);
                if incomplete > 0 {
                    self.shed_backlogs();
                }
            }
            None => {}
        }
        self.limit_watches();
        if slice.has_long {
            self.flush_dirty();
            self.schedule.charge(self.clock.now().since(start));
        }
    }

    /// Returns what the connection waits for next, or `None` if it is closing.
    fn run_frames(&mut self, slot: u32, bytes: &[u8], slice: &mut Slice) -> Option<Wait> {
        let (mut prefetched_until, mut timed_at) = (0, UNTIMED_MAX);
        loop {
            let connection = &self.connections[slot];
            match connection.phase {
                Phase::Open | Phase::Moved(_) if connection.back_pressure().pauses_requests() => {
                    return Some(Wait::Client);
                }
                Phase::New | Phase::Open | Phase::Moved(_) => {}
                Phase::Connecting { .. } => return Some(Wait::Session),
                Phase::Draining(_) if !connection.queue.is_empty() => return Some(Wait::Responses),
                Phase::Draining(reason) => {
                    self.close_after_output(slot, reason);
                    return None;
                }
                Phase::Command | Phase::Closing(_) | Phase::Closed => return None,
            }
            let rest = &bytes[slice.consumed..];
            let Some((head, body)) = rest.split_first_chunk() else { return Some(Wait::Input) };
            let len = i32::from_be_bytes(*head);
            let fits = |len: &usize| *len <= self.options.frame_bytes_max || *len <= self.request_bytes_max(slot, body);
            let Some(len) = usize::try_from(len).ok().filter(fits) else {
                self.reject_length(slot, len, body);
                return None;
            };
            let Some(frame) = body.get(..len) else { return Some(Wait::Input) };
            if let Some(resource) = slice.missing {
                return Some(Wait::For(resource));
            }
            if slice.requests >= timed_at {
                if self.clock.now().since(slice.start) >= self.options.time_slice {
                    return Some(Wait::Slice);
                }
                timed_at = slice.requests + UNTIMED_MAX;
            }
            if slice.consumed >= prefetched_until {
                prefetched_until = slice.consumed + prefetch(&self.version, rest).max(1);
            }
            match self.dispatch(slot, frame, slice) {
                Ok(Cost::Short) => {}
                Ok(Cost::Long) => (slice.has_long, timed_at) = (true, 0),
                Ok(Cost::Unfinished) => {
                    slice.requests += 1;
                    slice.has_long = true;
                    return Some(Wait::LongRead);
                }
                Err(wait) => {
                    // A read turns out to be long only after its first slice.
                    slice.has_long |= matches!(wait, Wait::For(Resource::LongRead | Resource::CatchUp));
                    return Some(wait);
                }
            }
            slice.consumed += LENGTH_FIELD_LEN + len;
            slice.requests += 1;
        }
    }

    /// The limit for the length of the request that begins with `start`.
    ///
    /// ClickHouse reads from Apache with many requests what it reads from Keeper with one `multiRead`. That reaches neither
    /// the log nor another server. Any other request must close the connection, as in Apache. After an error, ClickHouse
    /// would repeat the same batch for ever.
    #[cold]
    fn request_bytes_max(&self, slot: u32, start: &[u8]) -> usize {
        match RequestHeader::decode(&mut Reader::new(start)) {
            Ok(header) if header.op != OpCode::MULTI_READ => self.options.frame_bytes_max,
            _ if self.connections[slot].dialect.get() == Dialect::Apache => self.options.frame_bytes_max,
            _ => self.memory.read_request_bytes_max().max(self.options.frame_bytes_max),
        }
    }

    /// `start` is as much of the request as has arrived.
    #[cold]
    fn reject_length(&mut self, slot: u32, len: i32, start: &[u8]) {
        let Connection { peer, session, phase, .. } = &self.connections[slot];
        if matches!(phase, Phase::New) {
            log_foreign_protocol(*peer, len.to_be_bytes());
            return self.hang_up(slot, CloseReason::Logged);
        }
        if len < 0 {
            return self.hang_up(slot, CloseReason::Malformed);
        }
        let (max, mut reader) = (self.request_bytes_max(slot, start), Reader::new(start));
        let op = RequestHeader::decode(&mut reader).ok().map(|header| header.op);
        let path = op.map(|op| String::from_utf8_lossy(unfinished_path_bytes(op, reader.rest()))).unwrap_or_default();
        let (op, path) = (op.map(tracing::field::display), abridged(&path));
        let path = path.starts_with('/').then_some(&*path);
        if max > self.options.frame_bytes_max {
            tracing::warn!(
                target: "client",
                %peer, %session, op, path, len, max,
                "request exceeds the memory for buffers, closing connection; more memory allows more"
            );
        } else {
            tracing::warn!(
                target: "client",
                %peer, %session, op, path, len, max,
                "request exceeds jute.maxbuffer, closing connection; send less, or raise that limit on every member"
            );
        }
        self.stats.metrics.add(Counter::LargeRequestsRejected, 1);
        self.hang_up(slot, CloseReason::TooLarge);
    }

    /// Records the latencies of `requests` requests that arrived at `received`, and returns the current time. Those that
    /// go to the replica begin at `first_item` in the outgoing batch.
    fn record_dispatch(&mut self, first_item: usize, requests: u64, received: Instant) -> Instant {
        let now = self.clock.now();
        self.stats.stages.record_n(Stage::Decode, now.since(received), requests);
        self.turn.ready(now);
        for item in &mut self.outgoing.items[first_item..] {
            match item {
                ShardItem::Connect(connect) => connect.enqueued_at = now,
                ShardItem::Write(write) => write.enqueued_at = now,
                _ => {}
            }
        }
        now
    }
}

/// Logs a connection whose first four bytes, `start`, are not the length of a handshake.
fn log_foreign_protocol(peer: SocketAddr, start: [u8; 4]) {
    let why = match &start {
        [0x16, 3, ..] => "it sent a TLS handshake, but this port is plaintext; use secureClientPort",
        b"GET " | b"HEAD" | b"POST" | b"PUT " | b"OPTI" | b"PRI " => "it sent an HTTP request; use admin.serverPort",
        _ if start.iter().all(u8::is_ascii_lowercase) => "it sent an unknown four-letter command",
        _ => "it sent no handshake",
    };
    tracing::warn!(target: "client", %peer, why, "client does not speak ZooKeeper's protocol, closing connection");
}

/// `memory` is what the response may use. The connection comes in parts, so that the caller can write to its output.
#[inline]
fn requester<'a>(
    options: &'a Options,
    keeper: read::KeeperOffer,
    memory: usize,
    (slot, session, identities, dialect): (u32, SessionId, &'a Identities, &'a Cell<Dialect>),
) -> read::Requester<'a> {
    read::Requester {
        watcher: Watcher(slot),
        session,
        identities,
        list_bytes_max: memory,
        multi_read: options.multi_read,
        keeper,
        zone: &options.zone,
        dialect,
    }
}
