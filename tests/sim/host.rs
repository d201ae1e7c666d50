//! Runs the real [`Shard`] on simulated sockets, as `src/runtime/server/shard` runs it on real ones.
//!
//! Half of the seeds shrink the shard's limits, so that a few small requests reach the code for large ones: bursts,
//! bursts of watch events, full queues and deferred work. Their sockets also take output in pieces, and are often full.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::SessionId;
use zoo_core::metrics::Counter;
use zoo_core::pipeline::auth;
use zoo_core::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use zoo_core::replica::event::Event;
use zoo_core::replica::message::{ConnectionId, ServingState, ToShard};
use zoo_core::shard::{self, Interest, Options, Sent, Shard, Shared};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::Version;
use zoo_core::wire::connect::ConnectResponse;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader};
use zoo_core::wire::op::OpCode;

use crate::network::{End, StreamId};
use crate::plan::{Plan, Sabotage};
use crate::probe;
use crate::random::Random;
use crate::world::{Due, World};

/// The longest time until a busy shard continues its deferred work, or until a full socket has space again.
const BUSY_MAX: u64 = 2_000;

struct Clock(Cell<Instant>);

impl shard::Clock for Clock {
    fn now(&self) -> Instant {
        self.0.get()
    }
}

#[derive(Default)]
struct Socket {
    /// What has arrived from the client. `None` is the end of the stream.
    input: RefCell<VecDeque<Option<Vec<u8>>>>,
    output: RefCell<Vec<u8>>,
    /// How many more bytes the socket takes.
    space: Cell<usize>,
    is_full: Cell<bool>,
    /// The connection's task waits for `wake`. So a missing call stalls the connection, as it would in the server.
    is_asleep: Cell<bool>,
}

impl shard::Socket for Socket {
    fn send(&self, bytes: &[u8]) -> Sent {
        let len = bytes.len().min(self.space.get());
        self.space.update(|space| space - len);
        self.is_full.set(len == 0);
        self.output.borrow_mut().extend_from_slice(&bytes[..len]);
        if len == 0 { Sent::Full } else { Sent::Bytes(len) }
    }

    fn unread(&self) -> usize {
        self.input.borrow().iter().flatten().map(Vec::len).sum()
    }

    fn wake(&self) {
        self.is_asleep.set(false);
    }

    fn abort(&self) {}
}

/// Whether the message that closes a connection reaches the shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Close {
    Arrives,
    WillBeLost,
    /// One close message was lost. The next close message will reach the shard.
    WasLost,
}

/// The server's end of a client's stream.
pub struct Connection {
    id: ConnectionId,
    socket: Rc<Socket>,
    /// The session in the handshake response, once that is sent.
    session: Option<SessionId>,
    close_xid: Option<Xid>,
    pub close: Close,
}

impl Connection {
    /// The bytes that the shard has not read.
    pub fn unread(&self) -> usize {
        shard::Socket::unread(&*self.socket)
    }

    /// Takes the whole frames that the shard has sent.
    fn take_output(&mut self, stream: StreamId, is_last: bool) -> Option<Output> {
        let mut sent = self.socket.output.borrow_mut();
        let (mut reader, mut len, is_greeting) = (Reader::new(&sent), 0, self.session.is_none());
        while let Ok(Some(frame)) = reader.buffer() {
            len += 4 + frame.len();
            self.session
                .get_or_insert_with(|| ConnectResponse::decode(&mut Reader::new(frame)).expect("a handshake").session);
        }
        let (session, close_xid) = (self.session.unwrap_or(SessionId::NONE), self.close_xid);
        (len > 0 || is_last).then(|| Output {
            stream,
            session,
            is_greeting,
            bytes: sent.drain(..len).collect(),
            close_xid,
            is_last,
        })
    }
}

/// A shard's output for one client at the end of a turn.
pub struct Output {
    pub stream: StreamId,
    pub session: SessionId,
    /// The bytes are the handshake response.
    pub is_greeting: bool,
    pub bytes: Vec<u8>,
    /// The xid of the client's first `closeSession` request, if it has sent one.
    pub close_xid: Option<Xid>,
    /// Close the connection after these bytes.
    pub is_last: bool,
}

/// A shard with its clock, its sockets and its inbox.
pub struct Host {
    pub shard: Shard,
    pub inbox: VecDeque<ToShard>,
    pub connections: BTreeMap<StreamId, Connection>,
    clock: Rc<Clock>,
    /// How many bytes a socket takes before it is full for a while.
    socket_bytes: usize,
    /// When the shard continues its deferred work, and full sockets have space again.
    continues_at: Option<u64>,
    sabotage: Option<Sabotage>,
}

/// Chooses the shard's limits, and the capacity of its sockets.
fn limits(plan: &Plan) -> (Options, usize) {
    let mut random = Random::new(plan.seed ^ 0x5a4d);
    let (mut options, mut socket_bytes) = (Options { tick_ms: plan.tick_ms, ..Options::default() }, usize::MAX);
    if plan.seed % 2 == 1 {
        options.watch_visits_max = [0, 0, 1, 2][random.index(4)];
        let mut sometimes = |small: usize, usual: usize| if random.one_in(3) { small } else { usual };
        options.queued_bytes_max = sometimes(1_000, options.queued_bytes_max);
        options.share_bytes = sometimes(100, options.share_bytes);
        options.unsent_pause_bytes = sometimes(100, options.unsent_pause_bytes);
        socket_bytes = sometimes(3_000, socket_bytes);
        options.read_bytes_at_once = sometimes(16, options.read_bytes_at_once);
        options.share_bytes = sometimes(1_000, options.share_bytes);
        // The clock stands still during a turn, so only a slice of no time ever ends.
        options.time_slice = Duration::ZERO;
    }
    if plan.probe.is_some() {
        options.unsent_pause_bytes = Options::default().unsent_pause_bytes / probe::SCALE;
    }
    (options, socket_bytes)
}

impl Host {
    pub fn new(plan: &Plan, number: usize, shared: Arc<Shared>, now: Instant, start: (ServingState, Version)) -> Self {
        let ((options, socket_bytes), clock) = (limits(plan), Rc::new(Clock(Cell::new(now))));
        let shard = Shard::new(number as u8, options, shared, clock.clone(), start);
        let (inbox, connections) = Default::default();
        Self { shard, inbox, connections, clock, socket_bytes, continues_at: None, sabotage: plan.sabotage }
    }

    pub fn accept(&mut self, stream: StreamId, now: Instant) {
        self.clock.0.set(now);
        let (socket, address) =
            (Rc::new(Socket { space: Cell::new(self.socket_bytes), ..Socket::default() }), [127, 0, 0, 1]);
        let id = self.shard.accept(
            socket.clone(),
            (address, 1).into(),
            vec![auth::ip_identity(address.into())],
            WallTime(0),
        );
        self.connections
            .insert(stream, Connection { id, socket, session: None, close_xid: None, close: Close::Arrives });
    }

    /// Puts a client's frame, given without its length, into the socket.
    pub fn arrive(&mut self, stream: StreamId, frame: &[u8]) {
        let Some(connection) = self.connections.get_mut(&stream) else { return };
        if let (Some(_), Ok(RequestHeader { xid, op: OpCode::CLOSE_SESSION })) =
            (connection.session, RequestHeader::decode(&mut Reader::new(frame)))
        {
            connection.close_xid.get_or_insert(xid);
        }
        let mut bytes = Vec::new();
        bytes.put_buffer(Some(frame));
        // Frames with small sockets arrive in two pieces.
        let rest = (self.socket_bytes < usize::MAX).then(|| bytes.split_off(bytes.len() / 2));
        connection.socket.input.borrow_mut().extend([bytes].into_iter().chain(rest).map(Some));
    }

    /// The client has closed the stream.
    pub fn closed(&mut self, stream: StreamId) {
        if let Some(connection) = self.connections.get(&stream) {
            connection.socket.input.borrow_mut().push_back(None);
        }
    }

    /// Lets the socket take this many more bytes.
    pub fn set_space(&mut self, stream: StreamId, bytes: usize) {
        let Some(connection) = self.connections.get(&stream) else { return };
        connection.socket.space.set(bytes);
        if connection.socket.is_full.take() {
            self.shard.writable(connection.id);
        }
    }

    /// The streams with full sockets. The probe decides itself when it reads.
    fn full_streams(&self) -> impl Iterator<Item = StreamId> {
        let full =
            self.connections.iter().filter(|(stream, own)| **stream != probe::STREAM && own.socket.is_full.get());
        full.map(|(stream, _)| *stream)
    }

    fn incomplete_catch_ups(&mut self) -> u64 {
        self.shard.stats_mut().metrics.counter(Counter::IncompleteCatchUps).unwrap_or(0)
    }

    fn drain_inbox(&mut self) {
        while let Some(message) = self.inbox.pop_front() {
            match message {
                ToShard::Disconnect(..) | ToShard::SessionMoved(_) if self.sabotage == Some(Sabotage::DeafShard) => {}
                ToShard::Published(published)
                    if self.sabotage.is_some() || self.connections.contains_key(&probe::STREAM) =>
                {
                    let sub_batches = published.sub_batches.iter().map(|sub_batch| self.tampered(sub_batch)).collect();
                    self.shard
                        .handle(ToShard::Published(Arc::new(Published { sub_batches, decided: published.decided })));
                }
                message => self.shard.handle(message),
            }
        }
    }

    fn tampered(&mut self, SubBatch { version, changes, replaced_acls, replies, frames }: &SubBatch) -> SubBatch {
        let mut replies = replies.clone();
        replies.iter_mut().for_each(|replies| replies.retain(|reply| !self.loses(reply)));
        if self.sabotage == Some(Sabotage::EventAfterRead) {
            replies.iter_mut().flatten().for_each(|reply| reply.changes_before = 0);
        }
        SubBatch {
            version: version.clone(),
            changes: changes.clone(),
            replaced_acls: replaced_acls.clone(),
            replies,
            frames: frames.clone(),
        }
    }

    fn loses(&mut self, reply: &Reply) -> bool {
        let own = self.connections.values_mut().find(|own| own.id == reply.connection);
        let Some(own) = own.filter(|_| matches!(reply.kind, ReplyKind::Close(_))) else { return false };
        if own.close == Close::WillBeLost {
            own.close = Close::WasLost;
            return true;
        }
        // If a connection with pending requests stayed open, its client would match responses to the wrong requests.
        self.sabotage == Some(Sabotage::DeafShard)
            && self.shard.connection(own.id).is_some_and(|own| own.outstanding() == 0)
    }

    /// Reads once from a socket that the shard wants to read. Returns false if none has input.
    fn read(&mut self) -> bool {
        for Connection { id, socket, .. } in self.connections.values().filter(|own| !own.socket.is_asleep.get()) {
            let interest = self.shard.connection(*id).map(shard::Connection::interest);
            socket.is_asleep.set(interest == Some(Interest::Idle));
            let input = socket.input.borrow_mut().pop_front_if(|_| interest == Some(Interest::Read));
            match input {
                Some(Some(bytes)) => self.shard.receive(*id, &bytes),
                Some(None) => self.shard.end_of_input(*id),
                None => continue,
            }
            return true;
        }
        false
    }

    /// Runs the shard until it has nothing to do at once, and takes its output. A shard that `is_woken` leaves its inbox to
    /// that turn if it can, as if the messages came a moment later.
    fn settle(&mut self, is_woken: bool) -> Vec<Output> {
        loop {
            if !is_woken && self.shard.is_behind() {
                self.drain_inbox();
            }
            self.shard.end_turn();
            while self.shard.wants_inbox() {
                self.drain_inbox();
                self.shard.inbox_drained();
            }
            if self.shard.widens_attention() && !is_woken && !self.inbox.is_empty() {
                self.drain_inbox();
            } else if !self.read() {
                break;
            }
        }
        self.shard.check_invariants();
        let mut output = Vec::new();
        self.connections.retain(|stream, connection| {
            let is_last = self.shard.connection(connection.id).is_none();
            output.extend(connection.take_output(*stream, is_last));
            !is_last
        });
        output
    }

    /// The connections that have a session, or had one before it moved. Empty unless the server is leading, following
    /// or observing.
    pub fn sessions(&self) -> impl Iterator<Item = (StreamId, SessionId)> {
        let is_member = matches!(
            self.shard.serving_state(),
            ServingState::Leading | ServingState::Following | ServingState::Observing
        );
        self.connections.iter().filter(move |(_, own)| is_member && own.close != Close::WasLost).filter_map(
            |(stream, own)| {
                let connection = self.shard.connection(own.id)?;
                (!connection.is_closing() && connection.session != SessionId::NONE)
                    .then_some((*stream, connection.session))
            },
        )
    }
}

impl World {
    /// Passes the replica's lease to the shards, and wakes them if one waits for it.
    pub fn grant_lease(&mut self, server: usize) {
        let is_endless = self.sabotages(Sabotage::EndlessLease);
        let Some(process) = self.process(server) else { return };
        let until = if is_endless { Instant(u64::MAX) } else { process.replica.serves_until() };
        if process.shared.lease.until() != until && process.shared.lease.grant(until) {
            (0..self.plan.shards).for_each(|shard| self.wake_shard(server, shard));
        }
    }

    /// Lets a shard handle its inbox, and continue its deferred work if that is due.
    pub fn run_shard(&mut self, server: usize, shard: usize) {
        let now = self.now;
        self.on_shard(server, shard, |host| {
            host.drain_inbox();
            if host.continues_at.take_if(|at| *at <= now).is_some() {
                Vec::from_iter(host.full_streams())
                    .into_iter()
                    .for_each(|stream| host.set_space(stream, host.socket_bytes));
                host.shard.end_turn();
                host.shard.run_deferred();
            }
        });
    }

    /// Lets a shard handle the batches that have not woken it. None of them may have anything for a client.
    pub fn pass_waiting_batches(&mut self, server: usize, shard: usize) {
        let Some(process) = self.process(server).filter(|process| !process.is_shard_due[shard]) else { return };
        if process.shards[shard].inbox.is_empty() {
            return;
        }
        let mut has_sent = false;
        self.on_shard(server, shard, |host| {
            let before = host.shard.stats_mut().packets_sent;
            host.drain_inbox();
            has_sent = host.shard.stats_mut().packets_sent > before;
        });
        if has_sent {
            self.check(Err(format!("shard {shard} of server {server} has slept through a watch event")));
        }
    }

    /// Passes an event to a shard, and sends the turn's output to the replica and to the clients.
    pub fn on_shard(&mut self, server: usize, shard: usize, event: impl FnOnce(&mut Host)) {
        let own = &mut self.servers[server];
        let (life, Some(process)) = (own.life, &mut own.process) else { return };
        let host = &mut process.shards[shard];
        host.clock.0.set(own.clock.instant(self.now));
        let incomplete_before = host.incomplete_catch_ups();
        event(host);
        let output = host.settle(process.is_shard_due[shard]);
        let batch = host.shard.take_outgoing();
        self.ledger.incomplete_catch_ups += host.incomplete_catch_ups() - incomplete_before;
        if host.continues_at.is_none() && (host.shard.has_deferred() || host.full_streams().next().is_some()) {
            let delay = self.random.between(1, BUSY_MAX);
            host.continues_at = Some(self.now + delay);
            self.at(delay, Due::Shard { server, life, shard });
        }
        if !batch.is_empty() {
            self.send_to_replica(server, Event::Shard(batch));
        }
        self.check_open(server, shard);
        output.into_iter().for_each(|output| self.send_output(server, End::Shard { server, life, shard }, output));
    }

    fn send_output(&mut self, server: usize, end: End, output: Output) {
        if output.stream == probe::STREAM {
            return self.probe.iter_mut().for_each(|connection| connection.receive(&output));
        }
        self.check_answer(server, &output);
        let Some(stream) = self.network.streams.get(&output.stream) else { return };
        let Some(side) = stream.ends.iter().position(|own| *own == end).filter(|side| stream.is_open[*side]) else {
            return;
        };
        if !output.bytes.is_empty() {
            self.send(output.stream, side, output.bytes);
        }
        if output.is_last {
            self.close(output.stream, side);
        }
    }
}
