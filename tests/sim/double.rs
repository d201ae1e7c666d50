//! A *double* is a second client that uses the session of a simulated client. It models a process that was given the
//! session's id and password, as with kazoo's `client_id` and Apache's `ZooKeeper(…, sessionId, sessionPasswd)`. It
//! also models a connection that the client has abandoned but the server still holds open.
//!
//! The double connects to any server, including the client's, and takes over the session. The client then reconnects
//! and takes the session back. The double sends pings and reads as long as it gets responses.
//!
//! Sometimes the double goes silent, and sometimes it closes the session. It usually sends the close right after the
//! client has taken the session back on any server. The client then stays idle for a while.
//!
//! Some doubles also write, and restart their xids on each connection, as kazoo does. They often reconnect while a
//! write is in flight. Each kind of write fails with its own error, so a response to the wrong request is noticed.
//!
//! The double may also request a very short timeout. The session can then expire before the server that previously held
//! it has closed the old connection. [`crate::handles`] checks that no response is sent too late.

use std::collections::VecDeque;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::PathWatchRequest;

use crate::client::Link;
use crate::network::{End, StreamId};
use crate::random::Random;
use crate::world::{Due, World};

/// The first xid of a double (a second handle of a client's session). It is higher than any xid that the client itself
/// uses.
pub const FIRST_XID: i32 = 1 << 30;
/// The maximum number of requests in flight.
const PIPELINED: usize = 3;
/// The paths that a double tries to delete, each with the error that it must get.
const DELETES: [(&str, ErrorCode); 2] = [("/nowhere", ErrorCode::NO_NODE), ("/zookeeper", ErrorCode::BAD_ARGUMENTS)];

pub struct Double {
    link: Link,
    /// The client whose session the double takes over.
    client: usize,
    session: SessionId,
    timeout_ms: i32,
    next_xid: i32,
    /// Whether the double writes, and restarts its xids on each connection.
    writes: bool,
    /// The requests in flight. A write has the error that it must get.
    pending: VecDeque<(Xid, OpCode, Option<ErrorCode>)>,
    silent_until: u64,
    /// The double has its own random number generator, so that it does not change the random numbers in the rest of the
    /// simulation.
    random: Random,
    /// Set once the double has stopped connecting.
    pub is_retired: bool,
}

impl Double {
    pub fn new(seed: u64) -> Self {
        Self {
            link: Link::None,
            client: 0,
            session: SessionId::NONE,
            timeout_ms: 0,
            next_xid: FIRST_XID,
            writes: Random::new(seed ^ 0x3217).one_in(2),
            pending: VecDeque::new(),
            silent_until: 0,
            random: Random::new(seed),
            is_retired: false,
        }
    }

    const fn stream(&self) -> Option<StreamId> {
        match self.link {
            Link::None => None,
            Link::Connecting(stream, _) | Link::Open(stream) => Some(stream),
        }
    }

    /// Chooses the next request, usually a read or a ping.
    fn choose(&mut self) -> OpCode {
        match self.random.below(200) {
            0 => OpCode::CLOSE_SESSION,
            1..100 if self.writes => OpCode::DELETE,
            1..100 => OpCode::PING,
            _ => OpCode::EXISTS,
        }
    }

    fn request(&mut self, op: OpCode) -> Vec<u8> {
        self.next_xid += 1;
        let xid = if op == OpCode::PING { Xid::PING } else { Xid(self.next_xid) };
        let delete = (op == OpCode::DELETE).then(|| DELETES[self.random.index(DELETES.len())]);
        self.pending.push_back((xid, op, delete.map(|(_, err)| err)));
        let mut frame = Vec::new();
        RequestHeader { xid, op }.encode(&mut frame);
        if op == OpCode::EXISTS {
            PathWatchRequest { path: "/r".into(), watch: false }.encode(&mut frame);
        }
        if let Some((path, _)) = delete {
            frame.put_ustring(path);
            frame.put_i32(-1);
        }
        frame
    }

    /// Handles a frame from the server. Returns whether the connection is still usable.
    fn received(&mut self, frame: &[u8], is_live: impl Fn(SessionId) -> bool) -> Result<bool, String> {
        let mut reader = Reader::new(frame);
        if let Link::Connecting(stream, _) = self.link {
            let response = ConnectResponse::decode(&mut reader).map_err(|error| error.to_string())?;
            self.timeout_ms = response.timeout_ms;
            self.link = Link::Open(stream);
            return Ok(response.timeout_ms > 0);
        }
        let header = ReplyHeader::decode(&mut reader).map_err(|error| error.to_string())?;
        let Some((xid, op, expected)) = self.pending.pop_front().filter(|(xid, ..)| *xid == header.xid) else {
            return Err(format!("an answer to {} came out of turn", header.xid.0));
        };
        // A write may also fail for other reasons, such as an expired session or a full disk.
        let is_outcome = |err| err == ErrorCode::OK || DELETES.iter().any(|(_, known)| *known == err);
        if expected.is_some_and(|expected| expected != header.err) && is_outcome(header.err) {
            return Err(format!("request {} got {:?}, which answers another request", xid.0, header.err));
        }
        if op == OpCode::CLOSE_SESSION && header.err == ErrorCode::OK && is_live(self.session) {
            return Err(format!("session {} is said to be closed by {} and lives", self.session, xid.0));
        }
        Ok(op != OpCode::CLOSE_SESSION)
    }
}

impl World {
    pub fn double_turn(&mut self, double: usize) {
        let (now, think) = (self.now, self.plan.think);
        let own = &mut self.doubles[double];
        let delay = own.random.between(think / 4 + 1, think * 2 + 2);
        let (link, is_silent) = (own.link, now < own.silent_until);
        match link {
            _ if own.is_retired => self.double_hangs_up(double),
            Link::None if own.random.one_in(10) => {
                own.client = own.random.index(self.clients.len());
                self.double_connects(double);
            }
            Link::Connecting(_, since) if now > since + 1_000_000 => self.double_hangs_up(double),
            Link::Open(_) if !is_silent && own.random.one_in(400) => self.double_hangs_up(double),
            Link::Open(_) if !is_silent && own.random.one_in(200) => {
                // Stay silent for a random time, which is sometimes long enough for the session to expire.
                own.silent_until = now + own.random.below(2000 * own.timeout_ms as u64);
            }
            Link::Open(stream) if self.is_taken_back(double) && self.doubles[double].random.one_in(3) => {
                let own = &mut self.doubles[double];
                let (frame, client) = (own.request(OpCode::CLOSE_SESSION), own.client);
                self.clients[client].idle_until = now + 3 * u64::from(self.plan.tick_ms) * 1000;
                self.send(stream, 0, frame);
            }
            Link::Open(stream) if !is_silent && self.doubles[double].pending.len() < PIPELINED => {
                let own = &mut self.doubles[double];
                let op = own.choose();
                let frame = own.request(op);
                self.send(stream, 0, frame);
            }
            _ => {}
        }
        self.at(delay, Due::Double { double });
    }

    /// Sends a write as the first request of a connection. Usually the double then reconnects without waiting for the
    /// response.
    fn double_writes_at_once(&mut self, double: usize, stream: StreamId) {
        let frame = self.doubles[double].request(OpCode::DELETE);
        self.send(stream, 0, frame);
        if !self.doubles[double].random.one_in(3) {
            self.double_hangs_up(double);
            self.double_connects(double);
        }
    }

    /// Whether the client has taken its session back while the double's connection is still open.
    fn is_taken_back(&self, double: usize) -> bool {
        let own = &self.doubles[double];
        let client = &self.clients[own.client];
        client.is_open() && client.session == own.session
    }

    pub fn double_hangs_up(&mut self, double: usize) {
        if let Some(stream) = self.doubles[double].stream() {
            self.double_lost(double, stream);
            self.close(stream, 0);
        }
    }

    /// Handles the loss of a double's connection.
    pub fn double_lost(&mut self, double: usize, stream: StreamId) {
        let own = &mut self.doubles[double];
        if own.stream() == Some(stream) {
            own.link = Link::None;
            own.pending.clear();
        }
    }

    fn double_connects(&mut self, double: usize) {
        let own = &mut self.doubles[double];
        if own.writes {
            own.next_xid = FIRST_XID;
        }
        let is_brief = own.random.one_in(4);
        let client = &self.clients[own.client];
        let (server, shard) = (own.random.index(self.servers.len()), own.random.index(self.plan.shards));
        let machine = self.servers.len() + self.clients.len() + double;
        if client.session == SessionId::NONE
            || self.servers[server].process.is_none()
            || !self.network.can_connect(machine, server)
        {
            return;
        }
        let mut handshake = Vec::new();
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms: if is_brief { 1 } else { 400 + own.random.below(3000) as i32 },
            session: client.session,
            password: client.password(),
            read_only: Some(false),
        };
        request.encode(&mut handshake);
        own.session = client.session;
        if is_brief {
            own.silent_until = self.now + 1_000_000;
        }
        let life = self.servers[server].life;
        let stream = self.network.open([End::Double(double), End::Shard { server, life, shard }], [machine, server]);
        self.doubles[double].link = Link::Connecting(stream, self.now);
        let now = self.servers[server].clock.now(self.now).instant;
        let process = self.process(server).expect("presence was just checked");
        process.shards[shard].accept(stream, now);
        self.trace(|| format!("double {double} connects to {server} with {}", self.doubles[double].session));
        self.send(stream, 0, handshake);
    }

    /// Handles whole frames from the server.
    pub fn double_receives(&mut self, double: usize, stream: StreamId, bytes: &[u8]) {
        self.note(double as u64, crate::random::fingerprint(bytes));
        let mut reader = Reader::new(bytes);
        while let Ok(Some(frame)) = reader.buffer() {
            let own = &mut self.doubles[double];
            if own.stream() != Some(stream) {
                return;
            }
            let is_handshake = matches!(own.link, Link::Connecting(..));
            match own.received(frame, |session| !self.ledger.model.is_over(session)) {
                Ok(true) if is_handshake && own.writes && !own.is_retired => self.double_writes_at_once(double, stream),
                Ok(true) => {}
                Ok(false) => self.double_hangs_up(double),
                Err(violation) => {
                    let session = own.session;
                    self.check(Err(format!("double {double}, session {session}: {violation}")));
                }
            }
        }
    }
}
