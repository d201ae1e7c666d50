//! Checks that a member closes a session's connection before that session expires (S12). The client of an open
//! connection assumes that it holds its locks, and the expiry gives them to another client.
//!
//! The check begins when any server shows the expiry, and is repeated after every event. A connection is excused if:
//!
//! - its member is frozen, or has resumed less than half a tick ago;
//! - nothing has arrived on it for two thirds of its timeout, after which a real client gives up;
//! - another connection may have taken the session with a shorter timeout.
//!
//! The opposite is checked too: the session of a dead client ends in time.

use std::collections::{BTreeMap, BTreeSet};

use zoo_core::ids::SessionId;
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse};
use zoo_core::wire::header::RequestHeader;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;

use crate::ensemble::SYNC_LIMIT;
use crate::host::Output;
use crate::network::StreamId;
use crate::server::WAKE_UP_MAX;
use crate::world::World;

/// A client's connection, as its server's machine has seen it.
#[derive(Debug)]
struct Connection {
    server: usize,
    session: SessionId,
    /// The timeout that the client has asked for, and then the negotiated one.
    timeout: u64,
    /// When the handshake arrived, and when the server accepted it.
    asked_at: u64,
    accepted_at: Option<u64>,
    last_arrival: u64,
    longest_silence: u64,
}

/// See the module documentation.
#[derive(Default)]
pub struct Expiries {
    connections: BTreeMap<StreamId, Connection>,
    by_session: BTreeMap<SessionId, Vec<StreamId>>,
    /// The sessions that a client has asked to close. Their end is no expiry.
    closed: BTreeSet<SessionId>,
    /// The connections of expired sessions that may still be open.
    suspects: Vec<StreamId>,
}

impl Expiries {
    /// Notes that a client's frame has reached a server.
    pub fn arrived(&mut self, server: usize, stream: StreamId, frame: &[u8], now: u64) {
        let Some(own) = self.connections.get_mut(&stream) else {
            let ConnectRequest { session, timeout_ms, .. } =
                ConnectRequest::decode(&mut Reader::new(frame)).expect("a connection begins with a handshake");
            let timeout = 1000 * timeout_ms as u64;
            let new = Connection {
                server,
                session,
                timeout,
                asked_at: now,
                accepted_at: None,
                last_arrival: now,
                longest_silence: 0,
            };
            self.connections.insert(stream, new);
            return self.by_session.entry(session).or_default().push(stream);
        };
        own.longest_silence = own.longest_silence.max(now - std::mem::replace(&mut own.last_arrival, now));
        if RequestHeader::decode(&mut Reader::new(frame)).is_ok_and(|header| header.op == OpCode::CLOSE_SESSION) {
            self.closed.insert(own.session);
        }
    }

    /// Notes a server's response to a handshake. `is_live` says whether the session lives at this time.
    pub fn greeted(&mut self, output: &Output, is_live: bool, now: u64) {
        let own = self.connections.get_mut(&output.stream);
        let Some(own) = own.filter(|_| output.session != SessionId::NONE) else { return };
        let response = ConnectResponse::decode(&mut Reader::new(&output.bytes[4..])).expect("a handshake response");
        (own.timeout, own.accepted_at) = (1000 * response.timeout_ms as u64, Some(now));
        if std::mem::replace(&mut own.session, output.session) == SessionId::NONE {
            self.by_session.entry(output.session).or_default().push(output.stream);
        }
        if !is_live {
            self.ended(output.session);
        }
    }

    /// Notes that a session has ended, and returns whether it has expired.
    fn ended(&mut self, session: SessionId) -> bool {
        let has_expired = !self.closed.contains(&session);
        self.suspects.extend(self.by_session.get(&session).filter(|_| has_expired).into_iter().flatten());
        has_expired
    }

    /// Whether the leader may have handled a handshake with a shorter timeout after that of `own`.
    fn has_rival(&self, own: &Connection) -> bool {
        let mut others = self.by_session[&own.session].iter().map(|stream| &self.connections[stream]);
        others.any(|other| other.timeout < own.timeout && other.accepted_at.is_none_or(|at| at >= own.asked_at))
    }
}

impl World {
    /// Call this after every event.
    pub fn check_expiries(&mut self) {
        while let Some(session) = self.ledger.just_ended.pop() {
            self.stats.expired += u64::from(self.expiries.ended(session));
        }
        if self.expiries.suspects.is_empty() {
            return;
        }
        let mut suspects = std::mem::take(&mut self.expiries.suspects);
        suspects.retain(|stream| self.is_held(*stream));
        for stream in &suspects {
            let own @ Connection { server, session, .. } = &self.expiries.connections[stream];
            if !self.has_just_been_frozen(*server) {
                let violation =
                    format!("session {session} has expired, and server {server} leaves its client connected");
                self.check(Err(format!("{violation}: {own:?}")));
            }
        }
        self.expiries.suspects = suspects;
    }

    /// Lets a client of a healthy ensemble die, and checks that its session ends. Meanwhile, the member `flapping` loses its
    /// leader whenever it has joined.
    pub fn must_expire(&mut self, client: usize, flapping: usize) {
        let (session, elections, tick) = (self.clients[client].session, self.stats.elections, self.plan.tick());
        if self.violation.is_some() || !self.ledger.model.is_live(session) {
            return;
        }
        self.client_hangs_up(client);
        self.clients[client].idle_until = u64::MAX;
        // A member that returns reports the session once more. A hold or a new leader's grace can follow.
        let longest = self.expiries.by_session[&session].iter().map(|own| self.expiries.connections[own].timeout).max();
        let end = self.now + 2 * longest.unwrap_or(0) + u64::from(2 * SYNC_LIMIT + 5) * tick;
        while self.now < end && self.violation.is_none() && self.ledger.model.is_live(session) {
            if self.servers[flapping].is_serving() {
                self.reset_uplink(flapping);
            }
            self.run_until(tick / 8, |_| false);
        }
        // Each new leader restarts all timeouts.
        if self.stats.elections == elections && self.leader().is_some() {
            self.stats.dead_clients += 1;
            if self.ledger.model.is_live(session) {
                self.check(Err(format!("the session {session} of a dead client does not end")));
            }
        }
        self.clients[client].idle_until = 0;
    }

    /// Whether the server has the connection open, and a real client could still count on it.
    fn is_held(&self, stream: StreamId) -> bool {
        let own = &self.expiries.connections[&stream];
        // After the replica's last turn, real shards close their connections without waiting for the disk.
        let running = self.servers[own.server].process.iter().filter(|process| process.shutdown.is_none());
        let mut shards = running.flat_map(|process| &process.shards);
        // The leader's clock may be fast. Two threads pass a shard's report on.
        let drift = own.timeout * self.plan.clock_rate_ppm / 1_000_000;
        let unreported = 2 * WAKE_UP_MAX;
        own.accepted_at.is_some()
            && shards.any(|host| host.connections.contains_key(&stream))
            && own.longest_silence.max(self.now - own.last_arrival) + drift + unreported < own.timeout * 2 / 3
            && !self.expiries.has_rival(own)
    }

    fn has_just_been_frozen(&self, server: usize) -> bool {
        self.now < self.servers[server].paused_until.saturating_add(self.plan.tick() / 2)
    }
}
