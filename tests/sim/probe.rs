//! A client that misbehaves on a healthy ensemble, after the other clients have retired. There are no faults then, so
//! the checks can be strict. See [`Probe`] for the behaviors.
//!
//! The client runs on its server's machine, so its connection has socket buffers but no delay.

use std::collections::VecDeque;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::ConnectRequest;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::PathWatchRequest;

use crate::host::{self, Close, Host, Output};
use crate::network::{Life, StreamId};
use crate::plan::Probe;
use crate::random::Random;
use crate::world::World;

/// The probe's connection. The network never uses this id.
pub const STREAM: StreamId = StreamId::MAX;

/// The factor by which the shard's limits for slow readers are divided, so that a few small frames reach them.
pub const SCALE: usize = 8 << 10;

/// The capacity of the socket buffers for requests. A blocking client waits while the server has more than this many
/// bytes left to read.
const SOCKET_BYTES: usize = (2 << 20) / SCALE;

/// The most requests that fit into the 8 MiB that the server reads ahead.
const READ_AHEAD_REQUESTS: u64 = 55;

/// The interval at which the simulated client and its connection's task each get a turn.
const INTERVAL: u64 = 50_000;

/// The two session timeouts that probes use. The longer one exceeds the worst delays of a healthy network.
const TIMEOUT: u64 = 2_000_000;
const TIMEOUT_SHORT: u64 = 400_000;

/// The longest time that a healthy server may take for any step.
const PATIENCE: u64 = 1_500_000;

/// The state of the probe's connection.
pub struct Connection {
    server: usize,
    life: Life,
    shard: usize,
    session: SessionId,
    is_closed: bool,
    /// Requests that the client has not put into the socket yet.
    requests: Vec<Vec<u8>>,
    /// Responses that the client has not checked yet.
    responses: Vec<Vec<u8>>,
    /// The xids of the requests whose responses the client has not read.
    pending: VecDeque<Xid>,
}

impl Connection {
    /// Takes the shard's output.
    pub fn receive(&mut self, output: &Output) {
        self.is_closed |= output.is_last;
        if output.is_greeting {
            self.session = output.session;
            return;
        }
        let mut reader = Reader::new(&output.bytes);
        while let Ok(Some(frame)) = reader.buffer() {
            self.responses.push(frame.to_vec());
        }
    }

    fn request(&mut self, xid: Xid, op: OpCode) {
        let mut frame = Vec::new();
        RequestHeader { xid, op }.encode(&mut frame);
        if op == OpCode::EXISTS {
            PathWatchRequest { path: "/".into(), watch: false }.encode(&mut frame);
        }
        self.pending.push_back(xid);
        self.requests.push(frame);
    }

    fn request_many(&mut self, count: u64) {
        (1..=count).for_each(|xid| self.request(Xid(xid as i32), OpCode::EXISTS));
    }

    fn ping(&mut self) {
        self.request(Xid::PING, OpCode::PING);
    }

    /// Reads all prepared responses, and checks their order.
    fn read(&mut self) -> Result<(), String> {
        for frame in std::mem::take(&mut self.responses) {
            let header = ReplyHeader::decode(&mut Reader::new(&frame)).map_err(|error| error.to_string())?;
            if self.pending.pop_front() != Some(header.xid) {
                return Err(format!("an answer to {} came out of turn", header.xid.0));
            }
        }
        Ok(())
    }
}

/// Why a probe has ended early.
enum Stop {
    /// The server has closed the connection. This happens whenever the server's role changes.
    Closed,
    Violation(String),
}

impl World {
    /// Runs the plan's probe, if it has one.
    pub fn probe(&mut self) {
        let Some(probe) = self.plan.probe.filter(|_| self.violation.is_none()) else { return };
        let mut random = Random::new(self.plan.seed ^ 0x9206e);
        let (server, shard) = (random.index(self.servers.len()), random.index(self.plan.shards));
        self.trace(|| format!("probe: {probe:?} on server {server}"));
        let timeout = if probe == Probe::MissesClose { TIMEOUT_SHORT } else { TIMEOUT };
        let outcome = self.probe_connects(server, shard, timeout).and_then(|()| match probe {
            Probe::ReadsSlowly => self.read_slowly(random.between(3, 2 * READ_AHEAD_REQUESTS)),
            Probe::SendsFirst => self.send_first(random.between(3, READ_AHEAD_REQUESTS)),
            Probe::MissesClose => self.miss_close(),
        });
        let session = self.probe.take().map_or(SessionId::NONE, |connection| connection.session);
        let has_expired = self.ledger.model.has_been(session) && self.ledger.model.is_over(session);
        let verdict = match outcome {
            Ok(()) => {
                self.stats.probes += 1;
                Ok(())
            }
            Err(Stop::Closed) if probe != Probe::MissesClose && has_expired => {
                Err("its session expired although it pinged on time".to_owned())
            }
            Err(Stop::Closed) => Ok(()),
            Err(Stop::Violation(violation)) => Err(violation),
        };
        self.check(verdict.map_err(|violation| format!("a client that {probe:?} on server {server}: {violation}")));
    }

    fn read_slowly(&mut self, requests: u64) -> Result<(), Stop> {
        self.probe_shard()?.set_space(STREAM, 0);
        self.connection().request_many(requests);
        // Read nothing for longer than the session timeout plus one tick, since an expiry may be a tick late.
        for _ in 0..4 {
            self.probe_waits(TIMEOUT / 3, |_| false)?;
            self.connection().ping();
        }
        self.read_all()
    }

    fn send_first(&mut self, requests: u64) -> Result<(), Stop> {
        self.probe_shard()?.set_space(STREAM, 0);
        self.connection().request_many(requests);
        if !self.probe_waits(PATIENCE, |world| world.server_end().is_ok_and(|end| end.unread() <= SOCKET_BYTES))? {
            return Err(Stop::Violation(format!("deadlock: the server does not read its {requests} requests")));
        }
        self.read_all()
    }

    fn miss_close(&mut self) -> Result<(), Stop> {
        self.server_end()?.close = Close::WillBeLost;
        let is_lost = |world: &mut Self| world.server_end().is_ok_and(|end| end.close == Close::WasLost);
        // Late packets can cause an election. The connection outlasts it, and the new leader starts the timeout again.
        for attempt in 1.. {
            let elections = self.stats.elections;
            if self.probe_waits(TIMEOUT_SHORT + 2 * PATIENCE, is_lost)? {
                break;
            } else if self.stats.elections == elections || attempt == 3 {
                return Err(Stop::Violation("its session does not expire".to_owned()));
            }
        }
        self.connection().ping();
        match self.probe_waits(PATIENCE, |_| false) {
            Err(_) => Ok(()),
            Ok(_) => Err(Stop::Violation("its session is over, and its ping leaves the connection open".to_owned())),
        }
    }

    /// Reads until every request is answered.
    fn read_all(&mut self) -> Result<(), Stop> {
        let mut idle = 0;
        self.probe_shard()?.set_space(STREAM, usize::MAX);
        self.serve_probe()?;
        while !self.connection().pending.is_empty() {
            // The client waits only if no response is ready. Responses that are ready are read without delay.
            if self.connection().responses.is_empty() {
                idle += INTERVAL;
                self.connection().ping();
                self.probe_waits(INTERVAL, |_| false)?;
            }
            if idle > PATIENCE {
                return Err(Stop::Violation("its requests are not answered although it reads".to_owned()));
            }
            self.connection().read().map_err(Stop::Violation)?;
            self.serve_probe()?;
        }
        Ok(())
    }

    fn probe_connects(&mut self, server: usize, shard: usize, timeout: u64) -> Result<(), Stop> {
        let mut handshake = Vec::new();
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms: (timeout / 1000) as i32,
            session: SessionId::NONE,
            password: &[0; 16],
            read_only: Some(false),
        };
        request.encode(&mut handshake);
        self.probe = Some(Connection {
            server,
            life: self.servers[server].life,
            shard,
            session: SessionId::NONE,
            is_closed: false,
            requests: vec![handshake],
            responses: Vec::new(),
            pending: VecDeque::new(),
        });
        let now = self.servers[server].clock.instant(self.now);
        self.probe_shard()?.accept(STREAM, now);
        let is_open = self.probe_waits(PATIENCE, |world| world.connection().session != SessionId::NONE)?;
        if is_open { Ok(()) } else { Err(Stop::Closed) }
    }

    fn connection(&mut self) -> &mut Connection {
        self.probe.as_mut().expect("the probe has connected")
    }

    /// The shard of the connection, while that is open.
    fn probe_shard(&mut self) -> Result<&mut Host, Stop> {
        let Connection { server, life, shard, is_closed, .. } = *self.connection();
        let is_open = !is_closed && self.servers[server].life == life && self.violation.is_none();
        self.process(server).filter(|_| is_open).map(|process| &mut process.shards[shard]).ok_or(Stop::Closed)
    }

    /// Serves the connection until the condition holds or `bound` has passed. Returns whether the condition holds.
    fn probe_waits(&mut self, bound: u64, is_so: impl Fn(&mut Self) -> bool) -> Result<bool, Stop> {
        let end = self.now + bound;
        loop {
            self.serve_probe()?;
            if is_so(self) || self.now >= end {
                return Ok(is_so(self));
            }
            self.run_until(INTERVAL.min(end - self.now), |_| false);
        }
    }

    fn server_end(&mut self) -> Result<&mut host::Connection, Stop> {
        self.probe_shard()?.connections.get_mut(&STREAM).ok_or(Stop::Closed)
    }

    /// Puts the new requests into the socket, and gives the shard a turn.
    fn serve_probe(&mut self) -> Result<(), Stop> {
        self.probe_shard()?;
        let Connection { server, shard, .. } = *self.connection();
        let requests = std::mem::take(&mut self.connection().requests);
        self.on_shard(server, shard, |host| requests.iter().for_each(|frame| host.arrive(STREAM, frame)));
        self.probe_shard().map(drop)
    }
}
