//! A shard without sockets. It handles client frames and replica messages with the same sequence of calls as
//! `src/runtime/server/shard`. The corresponding code there is `request.rs`, `connect.rs` and `publish.rs`, plus the ticker
//! and the function `set_serving_state` in `mod.rs`. If you change the order of operations in one shard implementation,
//! change it in the other too.
//!
//! The simulated shard omits the parts that do not affect ordering: statistics, four-letter commands, authentication
//! and limits on client input (but see [`crate::probe`]). It also omits `catch_up`, which processes the replica's
//! messages before the shard responds. That step only lets reads see a newer version of the tree. The lease
//! (`lease.rs`) is simulated in [`World::process_frames`](crate::world::World::process_frames).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use zoo_core::ids::SessionId;
use zoo_core::pipeline::{self, auth, read};
use zoo_core::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use zoo_core::replica::message::{Connect, ConnectionId, ServingState, ShardBatch, ShardItem, ToShard, Write};
use zoo_core::time::Instant;
use zoo_core::tree::{Change, Version};
use zoo_core::watch::{WatchTable, Watcher};
use zoo_core::wire::acl::Id;
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN, Password};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::{Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::response::put_header_reply;
use zoo_core::wire::watch_event::put_event_frame;

use crate::network::StreamId;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    New,
    Connecting,
    Open,
    Left(Instant),
    Ending,
}

/// Whether the message that closes a connection reaches the shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Close {
    Arrives,
    WillBeLost,
    /// One close message was lost. The next close message will reach the shard.
    WasLost,
}

enum Queued {
    Write,
    Read { header: RequestHeader, body: Vec<u8> },
}

struct Connection {
    id: ConnectionId,
    stream: StreamId,
    stage: Stage,
    session: SessionId,
    has_read_only: bool,
    /// Whether the shard sends this connection's handshake response in the current turn.
    is_greeting: bool,
    identities: Arc<[Id<'static>]>,
    queue: VecDeque<Queued>,
    out: Vec<u8>,
    /// The connection is closed without sending anything more.
    is_given_up: bool,
    close: Close,
    /// The xid of the client's first `closeSession` request, if it has sent one.
    close_xid: Option<Xid>,
    last_active: Instant,
    last_reported: Instant,
}

impl Connection {
    fn give_up(&mut self) {
        self.stage = Stage::Ending;
        self.out.clear();
        self.is_given_up = true;
    }

    fn unheard(&mut self) -> Option<ShardItem> {
        let is_new = self.session != SessionId::NONE && self.last_active > self.last_reported;
        self.last_reported = self.last_active;
        is_new.then_some(ShardItem::Heartbeat { connection: self.id, session: self.session, at: self.last_active })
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

pub struct Shard {
    number: u8,
    pub serving_state: ServingState,
    pub version: Version,
    watches: WatchTable,
    connections: BTreeMap<u32, Connection>,
    free: Vec<u32>,
    generation: u32,
    options: auth::Options,
    pub outgoing: ShardBatch,
    /// For [`crate::plan::Sabotage::EventAfterRead`].
    pub sends_events_late: bool,
    /// For [`crate::plan::Sabotage::DeafShard`].
    pub is_deaf: bool,
    /// The watch events that are held back while `sends_events_late` is set.
    late: Vec<(u32, Vec<u8>)>,
    /// The end of the lease, as far as this shard knows.
    pub lease: Instant,
    /// Whether the shard holds back all output until the lease is renewed.
    pub is_silent: bool,
    /// The frames from clients that the shard holds back until the lease is renewed.
    pub deferred_frames: VecDeque<(StreamId, Vec<u8>)>,
}

/// A shard's initial lease after a role change, as in the real `State::first_lease`. It starts out expired on a leader
/// or learner, and never expires in the other roles.
const fn first_lease(serving_state: ServingState) -> Instant {
    match serving_state {
        ServingState::Leading | ServingState::Following | ServingState::Observing => Instant(0),
        ServingState::Standalone | ServingState::ReadOnly | ServingState::Looking => Instant(u64::MAX),
    }
}

impl Shard {
    pub fn new(number: u8, serving_state: ServingState, version: Version) -> Self {
        Self {
            number,
            serving_state,
            version,
            watches: WatchTable::new(7),
            connections: BTreeMap::new(),
            free: Vec::new(),
            generation: 0,
            options: auth::Options::default(),
            outgoing: ShardBatch::default(),
            sends_events_late: false,
            is_deaf: false,
            late: Vec::new(),
            lease: first_lease(serving_state),
            is_silent: false,
            deferred_frames: VecDeque::new(),
        }
    }

    pub fn accept(&mut self, stream: StreamId, now: Instant) {
        let slot = self.free.pop().unwrap_or(self.connections.len() as u32);
        self.generation = ConnectionId::next_generation(self.generation);
        let id = ConnectionId { shard: self.number, slot, generation: self.generation };
        let connection = Connection {
            id,
            stream,
            stage: Stage::New,
            session: SessionId::NONE,
            has_read_only: false,
            is_greeting: false,
            identities: vec![auth::ip_identity([127, 0, 0, 1].into())].into(),
            queue: VecDeque::new(),
            out: Vec::new(),
            is_given_up: false,
            close: Close::Arrives,
            close_xid: None,
            last_active: now,
            last_reported: now,
        };
        let taken = self.connections.insert(slot, connection);
        assert!(taken.is_none(), "slot {slot} is used twice");
    }

    fn slot_of(&self, stream: StreamId) -> Option<u32> {
        self.connections.values().find(|connection| connection.stream == stream).map(|connection| connection.id.slot)
    }

    /// Handles a connection that the client has closed.
    pub fn closed(&mut self, stream: StreamId) {
        if let Some(slot) = self.slot_of(stream) {
            self.remove(slot);
        }
    }

    fn remove(&mut self, slot: u32) {
        self.watches.drop_watcher(Watcher(slot));
        if let Some(mut connection) = self.connections.remove(&slot) {
            self.outgoing.items.extend(connection.unheard());
            self.free.push(slot);
        }
    }

    /// Makes the shard miss the next message that closes this connection.
    pub fn lose_close(&mut self, stream: StreamId) {
        let connections = self.connections.values_mut().filter(|connection| connection.stream == stream);
        connections.for_each(|connection| connection.close = Close::WillBeLost);
    }

    pub fn has_lost_close(&self, stream: StreamId) -> bool {
        self.connections.values().any(|connection| connection.stream == stream && connection.close == Close::WasLost)
    }

    /// Records that bytes have arrived from a client.
    pub fn touch(&mut self, stream: StreamId, now: Instant) {
        if let Some(slot) = self.slot_of(stream) {
            self.connections.get_mut(&slot).expect("the connection was just found").last_active = now;
        }
    }

    /// Handles a client's frame, given without its length prefix.
    pub fn frame(&mut self, stream: StreamId, frame: &[u8]) {
        let Some(slot) = self.slot_of(stream) else { return };
        let connection = self.connections.get_mut(&slot).expect("the connection was just found");
        match connection.stage {
            Stage::New => self.handshake(slot, frame),
            // A client sends its first requests only after the handshake response.
            Stage::Connecting | Stage::Ending => {}
            Stage::Open => self.request(slot, frame),
            Stage::Left(_) if ends_session(frame) => self.request(slot, frame),
            Stage::Left(_) => connection.give_up(),
        }
    }

    fn handshake(&mut self, slot: u32, frame: &[u8]) {
        let connection = self.connections.get_mut(&slot).expect("the connection being read exists");
        let Ok(request) = ConnectRequest::decode(&mut Reader::new(frame)) else { return connection.give_up() };
        if self.serving_state == ServingState::Looking {
            return connection.give_up();
        }
        connection.stage = Stage::Connecting;
        connection.has_read_only = request.read_only.is_some();
        self.outgoing.items.push(ShardItem::Connect(Connect {
            connection: connection.id,
            session: request.session,
            password: request.password.try_into().ok(),
            timeout_ms: request.timeout_ms,
            last_zxid_seen: request.last_zxid_seen,
            enqueued_at: Instant::default(),
        }));
    }

    fn request(&mut self, slot: u32, frame: &[u8]) {
        let mut reader = Reader::new(frame);
        let connection = self.connections.get_mut(&slot).expect("the connection being read exists");
        let Ok(header) = RequestHeader::decode(&mut reader) else { return connection.give_up() };
        let body = reader.rest();
        if header.op == OpCode::PING && connection.queue.is_empty() {
            put_header_reply(&mut connection.out, Xid::PING, self.version.zxid(), ErrorCode::OK);
        } else if !read::is_read(header.op) {
            self.write(slot, header, body);
        } else if connection.queue.is_empty() {
            self.answer_read(slot, header, body);
        } else {
            connection.queue.push_back(Queued::Read { header, body: body.to_vec() });
        }
    }

    fn answer_read(&mut self, slot: u32, header: RequestHeader, body: &[u8]) {
        let connection = self.connections.get_mut(&slot).expect("the connection being answered exists");
        let requester = read::Requester {
            watcher: Watcher(slot),
            session: connection.session,
            identities: &connection.identities,
            list_bytes_max: usize::MAX,
            multi_read: read::MultiReadLimits::DEFAULT,
        };
        let (watches, out) = (&mut self.watches, &mut connection.out);
        read::answer(&self.version, &self.options, watches, &requester, header.xid, header.op, body, out);
    }

    fn write(&mut self, slot: u32, header: RequestHeader, body: &[u8]) {
        let connection = self.connections.get_mut(&slot).expect("the connection being read exists");
        let after_read = matches!(connection.queue.back(), Some(Queued::Read { .. }));
        connection.queue.push_back(Queued::Write);
        if header.op == OpCode::CLOSE_SESSION {
            connection.close_xid.get_or_insert(header.xid);
        }
        let start = self.outgoing.bodies.len();
        self.outgoing.bodies.extend_from_slice(body);
        self.outgoing.items.push(ShardItem::Write(Write {
            connection: connection.id,
            session: connection.session,
            xid: header.xid,
            op: header.op,
            identities: connection.identities.clone(),
            body: start..self.outgoing.bodies.len(),
            after_read,
            enqueued_at: Instant::default(),
        }));
    }

    /// Handles a message from the replica. Queries and `Stop` are ignored here: the simulator sends no queries, and it
    /// stops a server at the process level.
    pub fn handle_message(&mut self, message: ToShard, now: Instant) {
        match message {
            ToShard::Published(published) => self.publish(&published),
            ToShard::Disconnect(_) | ToShard::SessionMoved(_) if self.is_deaf => {}
            ToShard::Disconnect(id) => self.close_at_once(id),
            ToShard::SessionMoved(id) => self.session_moved(id, now),
            ToShard::ServingState(serving_state, version) => self.set_serving_state(serving_state, version),
            ToShard::Query(_) | ToShard::QueryResult(..) | ToShard::Stop => {}
        }
    }

    fn publish(&mut self, published: &Published) {
        for sub_batch in &published.sub_batches {
            self.take_sub_batch(sub_batch);
        }
        // Send the delayed watch events. There are none unless the run injects the bug `Sabotage::EventAfterRead`.
        for (slot, frame) in std::mem::take(&mut self.late) {
            if let Some(connection) = self.connections.get_mut(&slot) {
                connection.out.extend_from_slice(&frame);
            }
        }
    }

    fn take_sub_batch(&mut self, sub_batch: &SubBatch) {
        self.version = sub_batch.version.clone();
        let mut unblocked = Vec::new();
        let mut fired = 0;
        for reply in &sub_batch.replies[usize::from(self.number)] {
            self.fire(&sub_batch.changes[fired..reply.changes_before]);
            fired = reply.changes_before;
            self.deliver(reply, &sub_batch.frames, &mut unblocked);
        }
        self.fire(&sub_batch.changes[fired..]);
        for slot in unblocked {
            self.run_unblocked(slot);
        }
    }

    fn fire(&mut self, changes: &[Change]) {
        for change in changes {
            let Self { watches, connections, options, sends_events_late, late, .. } = self;
            pipeline::fire(watches, change, |watcher| {
                let Some(connection) = connections.get_mut(&watcher.0) else { return };
                if !pipeline::may_notify(change, &connection.identities, options) {
                    return;
                }
                if *sends_events_late {
                    let mut frame = Vec::new();
                    put_event_frame(&mut frame, change.event, &change.path, change.zxid);
                    late.push((watcher.0, frame));
                } else {
                    put_event_frame(&mut connection.out, change.event, &change.path, change.zxid);
                }
            });
        }
    }

    fn deliver(&mut self, reply: &Reply, frames: &[u8], unblocked: &mut Vec<u32>) {
        let id = reply.connection;
        match &reply.kind {
            ReplyKind::Opened { session, timeout_ms, password } => self.opened(id, *session, *timeout_ms, *password),
            ReplyKind::Refused => self.refused(id),
            // The `DeafShard` sabotage ignores a close only if the connection is idle. If a connection with pending
            // requests stayed open, its client would match responses to the wrong requests.
            ReplyKind::Close if self.is_deaf && self.is_idle(id) => {}
            ReplyKind::Close => match self.connection(id).filter(|connection| connection.close == Close::WillBeLost) {
                Some(connection) => connection.close = Close::WasLost,
                None => self.close_in_order(id),
            },
            ReplyKind::Last(_) if self.is_silent => self.close_in_order(id),
            ReplyKind::Answer(frame) | ReplyKind::Last(frame) => {
                let connection = self.connections.get_mut(&id.slot).filter(|connection| connection.id == id);
                let Some(connection) = connection.filter(|connection| connection.stage != Stage::Ending) else {
                    return;
                };
                let Some(Queued::Write) = connection.queue.pop_front() else {
                    let answer = &frames[frame.clone()];
                    let session = connection.session;
                    panic!(
                        "an answer, {answer:?}, to a connection whose first request is not a write, {session}, {:?}",
                        id.slot
                    );
                };
                connection.out.extend_from_slice(&frames[frame.clone()]);
                if matches!(reply.kind, ReplyKind::Last(_)) {
                    connection.stage = Stage::Ending;
                } else if matches!(connection.queue.front(), Some(Queued::Read { .. })) {
                    unblocked.push(id.slot);
                }
            }
        }
    }

    fn run_unblocked(&mut self, slot: u32) {
        loop {
            let Some(connection) = self.connections.get_mut(&slot) else { return };
            if connection.stage == Stage::Ending || !matches!(connection.queue.front(), Some(Queued::Read { .. })) {
                return;
            }
            let Some(Queued::Read { header, body }) = connection.queue.pop_front() else {
                unreachable!("the first request is a read");
            };
            self.answer_read(slot, header, &body);
        }
    }

    fn is_idle(&self, id: ConnectionId) -> bool {
        self.connections.get(&id.slot).is_none_or(|connection| connection.id != id || connection.queue.is_empty())
    }

    fn connection(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.connections.get_mut(&id.slot).filter(|connection| connection.id == id)
    }

    fn opened(&mut self, id: ConnectionId, session: SessionId, timeout_ms: i32, password: Password) {
        let Some(connection) = self.connection(id).filter(|connection| connection.stage == Stage::Connecting) else {
            return;
        };
        connection.stage = Stage::Open;
        connection.session = session;
        self.answer_handshake(id, session, timeout_ms, password);
    }

    fn refused(&mut self, id: ConnectionId) {
        self.answer_handshake(id, SessionId::NONE, 0, [0; PASSWORD_LEN]);
        if let Some(connection) = self.connection(id) {
            connection.stage = Stage::Ending;
        }
    }

    fn answer_handshake(&mut self, id: ConnectionId, session: SessionId, timeout_ms: i32, password: Password) {
        let Some(connection) = self.connection(id) else { return };
        let read_only = connection.has_read_only.then_some(false);
        let response = ConnectResponse { protocol_version: 0, timeout_ms, session, password, read_only };
        put_frame(&mut connection.out, |out| response.encode(out));
        connection.is_greeting = true;
    }

    fn close_at_once(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connection(id) {
            connection.give_up();
        }
    }

    fn session_moved(&mut self, id: ConnectionId, now: Instant) {
        if self.is_silent {
            return self.close_at_once(id);
        }
        match self.connection(id) {
            Some(connection) if connection.stage == Stage::Open => connection.stage = Stage::Left(now),
            Some(connection) if connection.stage == Stage::Connecting => connection.give_up(),
            _ => {}
        }
    }

    fn close_in_order(&mut self, id: ConnectionId) {
        let is_silent = self.is_silent;
        let Some(connection) = self.connection(id).filter(|connection| connection.stage != Stage::Ending) else {
            return;
        };
        if is_silent || connection.out.is_empty() {
            return connection.give_up();
        }
        connection.stage = Stage::Ending;
    }

    fn set_serving_state(&mut self, serving_state: ServingState, version: Version) {
        self.serving_state = serving_state;
        (self.lease, self.is_silent) = (first_lease(serving_state), false);
        self.version = version;
        for connection in self.connections.values_mut() {
            connection.give_up();
        }
    }

    /// Called several times per tick.
    pub fn tick(&mut self, now: Instant, tick_ms: u32) {
        let deferred_frames: Vec<StreamId> = self.deferred_frames.iter().map(|(stream, _)| *stream).collect();
        deferred_frames.into_iter().for_each(|stream| self.touch(stream, now));
        let items = &mut self.outgoing.items;
        for connection in self.connections.values_mut() {
            match connection.stage {
                Stage::Open => items.extend(connection.unheard()),
                Stage::Left(since) if now.since(since).as_millis() >= u128::from(tick_ms) => connection.give_up(),
                _ => {}
            }
        }
    }

    /// The connections that have a session, or had one before it moved. Empty unless the server is leading, following
    /// or observing.
    pub fn sessions(&self) -> impl Iterator<Item = (StreamId, SessionId)> {
        let is_member =
            matches!(self.serving_state, ServingState::Leading | ServingState::Following | ServingState::Observing);
        let open = self.connections.values().filter(move |connection| {
            is_member
                && matches!(connection.stage, Stage::Open | Stage::Left(_))
                && connection.session != SessionId::NONE
                && connection.close != Close::WasLost
        });
        open.map(|connection| (connection.stream, connection.session))
    }

    /// Takes this turn's output for the clients.
    pub fn end_turn(&mut self) -> Vec<Output> {
        let mut output = Vec::new();
        let mut over = Vec::new();
        for (slot, connection) in &mut self.connections {
            let is_last = connection.stage == Stage::Ending;
            if connection.is_given_up {
                connection.out.clear();
            }
            if is_last || !connection.out.is_empty() {
                output.push(Output {
                    stream: connection.stream,
                    session: connection.session,
                    is_greeting: std::mem::take(&mut connection.is_greeting),
                    bytes: std::mem::take(&mut connection.out),
                    close_xid: connection.close_xid,
                    is_last,
                });
            }
            if is_last {
                over.push(*slot);
            }
        }
        over.into_iter().for_each(|slot| self.remove(slot));
        output
    }
}

fn ends_session(frame: &[u8]) -> bool {
    RequestHeader::decode(&mut Reader::new(frame)).is_ok_and(|header| header.op == OpCode::CLOSE_SESSION)
}
