//! A shard: one executor that serves its share of the clients, from its own version of the tree and its own table of
//! watches.
//!
//! Three kinds of task do most of the work: one reader per connection ([`serve`]), the inbox task ([`publish`]), and a
//! ticker. The inbox task receives the replica's batches.
//!
//! The tasks share the shard's state without a lock, and never borrow it across an await. This makes two operations
//! atomic. The first is to run a read and set its watch. The second is to fire a write's watch events and then respond
//! to the write.
//!
//! The second operation is not atomic if a batch triggers very many watches. The shard handles such a batch in slices,
//! and the affected connections wait meanwhile ([`postponed`]).
//!
//! The shard collects its output during each turn of its event loop. It then passes the write requests of all
//! connections to the replica in one message. It sends each connection's responses with one system call.
//!
//! **Consistency across shards.** Once one client has seen a write, the clients of all other shards must see it too.
//! The reason is that clients can tell each other about the write outside ZooKeeper. So the shards share one zxid
//! ([`SharedCounts::newest`]). It identifies the newest version that any shard may have shown to a client.
//!
//! No shard answers a read from a version older than that zxid. If a shard lags behind, it processes the replica's
//! messages before it answers requests ([`Shard::catch_up`]).

mod ahead;
mod askers;
mod changed_paths;
mod connection;
mod deferred;
mod derived;
mod fan_out;
mod four_letter;
mod gathering;
mod handshake;
mod handshakes;
mod identities;
mod lease;
mod load;
mod multis;
mod postponed;
mod publish;
mod read_meter;
mod reading;
mod received;
mod request;
mod rounds;
mod sasl;
mod secure;
mod secured;
mod serve;
pub(super) mod slots;
mod stats;
mod survey;
mod turn;
mod watch_budget;
mod watch_list;

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use zoo_core::ids::SessionId;
use zoo_core::pipeline::auth;
use zoo_core::quorum::Membership;
use zoo_core::replica::message::{ConnectionId, Question, ShardBatch, ShardItem, Standing, ToShard};
use zoo_core::time::Instant;
use zoo_core::tree::Version;
use zoo_core::watch::{WatchTable, Watcher};
use zoo_core::wire::acl::Id;

use crate::admin::FourLetterCommand;
use crate::admin::figures::Counter;
use crate::admin::figures::Figures;
use crate::admin::status::TRACE_MASK_DEFAULT;
use crate::rt::clock;
use crate::rt::executor::{sleep, spawn_local, waiting};
use crate::rt::inbox::{Closed, Receiver, Sender};
use crate::rt::listener::Accepted;

use super::listings::Listings;
use super::messages::ToReplicaInbox;
use super::options::ShardOptions;
pub(super) use super::per_address::Door;
use super::per_address::PerAddress;
use super::vitals::Vitals;
use askers::Askers;
use connection::{Connection, Resuming, Stage};
use fan_out::Allowance;
pub(super) use gathering::recorded;
pub use gathering::{Gathering, Observation};
use handshakes::Handshakes;
use identities::Identities;
use lease::Lease;
use load::Load;
use multis::Multis;
use postponed::Postponed;
pub use reading::Reading;
use rounds::Rounds;
use slots::Slots;
use stats::ShardStats;
pub use survey::{Findings, Survey};
use turn::Turn;

/// Size of a frame's length prefix. Apache's size metrics exclude it.
const LENGTH_FIELD_LEN: usize = 4;

/// Maximum number of messages that a shard takes from its inbox at a time.
const INBOX_TAKE_MAX: usize = 256;

/// Reading from clients pauses when the next batch for the replica holds more than this many bytes of writes. It
/// resumes when the batch is sent.
const OUTGOING_PAUSE_BYTES: usize = 16 << 20;

/// The maximum number of connections that may copy [shared events](deferred) into their output between two polls for
/// I/O. Each of them copies one slice of its events.
///
/// Without this limit, the shard would poll only after every watcher had copied a slice. That would delay other
/// clients' writes, because each write needs several polls to complete.
const COPIERS_MAX: usize = 16;

/// A message to a shard.
pub(super) enum ToShardInbox {
    /// From the replica.
    Replica(ToShard),
    /// A new connection and the kind of port that accepted it.
    Accepted(Accepted, Door),
    /// A connection from the web console, with the identities that its user has proved. The connection did not come
    /// through the acceptor, so the shard must add it to the connection counts.
    Authenticated(Accepted, Vec<Id<'static>>),
    /// The web console's request to inspect this shard (see `Survey`), the findings of the previous shards, and the
    /// channel for the result.
    Survey(Survey, Box<Findings>, oneshot::Sender<Findings>),
    /// The lease was renewed while connections waited for it.
    LeaseRenewed,
    /// The output of a four-letter command, from a helper thread. The number is the ticket that identifies this run of
    /// the command.
    Text(u32, Bytes),
    /// A query of the HTTP interfaces, and the channel for its result.
    Inspect(FourLetterCommand, oneshot::Sender<Gathering>),
}

/// State shared by all shards and the acceptor. The counters use relaxed ordering, because they only enforce limits and
/// do not synchronize access to other data.
#[derive(Debug, Default)]
pub(super) struct SharedCounts {
    /// The number of open connections of each shard.
    pub(super) by_shard: Vec<AtomicU64>,
    /// Open connections by client address.
    pub(super) per_address: PerAddress,
    /// Set by `stmk` and reported by `gtmk`. It has no other effect.
    pub(super) trace_mask: AtomicI64,
    /// Rejected connections.
    pub(super) rejected: AtomicU64,
    /// TLS handshakes in progress.
    pub(super) handshakes: AtomicU64,
    /// Whether the server is shutting down, and therefore accepts no new connections.
    pub(super) is_stopping: AtomicBool,
    /// The zxid of the version that the replica is publishing. This field is updated before any shard receives that
    /// version, so no shard ever has a higher zxid.
    pub(super) newest: AtomicI64,
    /// Bytes of unsent responses and events.
    pub(super) held: Arc<AtomicUsize>,
    /// The memory that each shard's watches use, in bytes, as last reported by that shard.
    pub(super) watch_bytes: Vec<AtomicUsize>,
    /// The memory of listings.
    pub(super) listings: Arc<Listings>,
    /// The lease, which says until when the shards may answer clients.
    pub(super) lease: Lease,
    /// The open client ports.
    pub(super) doors: Mutex<Vec<(SocketAddr, Door)>>,
    /// The signs of life of the server's threads, which health checks read.
    pub(super) vitals: Vitals,
    /// The new client port if a reconfiguration has changed it, otherwise 0.
    pub(super) client_port: AtomicU16,
    /// The ensemble's configuration after the latest reconfiguration, or `None` if there has been none since startup.
    /// Only reconfigurations and four-letter commands take the lock.
    pub(super) configuration: Mutex<Option<Arc<Membership>>>,
    /// The metrics of the HTTP interfaces, for `mntr`. Unset if the server has no HTTP interface.
    pub(super) http_figures: OnceLock<Arc<Mutex<Figures>>>,
}

impl SharedCounts {
    pub(super) fn new(shards: usize, version: &Version) -> Self {
        Self {
            newest: AtomicI64::new(version.zxid().0),
            by_shard: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            watch_bytes: (0..shards).map(|_| AtomicUsize::new(0)).collect(),
            trace_mask: AtomicI64::new(TRACE_MASK_DEFAULT),
            ..Self::default()
        }
    }

    /// The total number of connections on all shards.
    pub(super) fn connections(&self) -> u64 {
        self.by_shard.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// The shard with the fewest connections.
    pub(super) fn least_loaded(&self) -> usize {
        let counts = self.by_shard.iter().map(|count| count.load(Ordering::Relaxed));
        counts.enumerate().min_by_key(|(_, count)| *count).map_or(0, |(shard, _)| shard)
    }

    /// Counts a connection that was assigned to `shard`.
    pub(super) fn entered(&self, shard: usize) {
        self.by_shard[shard].fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a closed connection from the connection counts of its shard and of its client address.
    pub(super) fn left(&self, shard: u8, address: IpAddr, door: Door) {
        self.by_shard[usize::from(shard)].fetch_sub(1, Ordering::Relaxed);
        self.per_address.leave(address, door);
    }
}

/// Serves a share of the client connections, from its own version of the tree. The module documentation has the
/// details.
pub(super) struct Shard {
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedCounts>,
    state: RefCell<State>,
    to_replica: Sender<ToReplicaInbox>,
    inbox: RefCell<Inbox>,
    /// TLS handshakes in progress.
    handshakes: Rc<Handshakes>,
    /// Keeps writer tasks from delaying I/O while they copy shared watch events. Before each slice of events, a task
    /// takes one of the [`COPIERS_MAX`] permits and yields. This limits how many tasks copy between two polls for I/O.
    copiers: Semaphore,
}

struct Inbox {
    receiver: Receiver<ToShardInbox>,
    /// A reusable buffer for the messages taken from the inbox. It is empty between uses.
    messages: Vec<ToShardInbox>,
    /// The task that waits on the inbox.
    main: Option<Waker>,
}

/// The mutable state of a shard.
struct State {
    standing: Standing,
    /// When `standing` last changed.
    since: Instant,
    /// The time until which clients may be answered, as far as this shard knows.
    lease: Instant,
    /// Whether the lease has expired. If so, nothing is sent to clients until it is renewed.
    is_silent: bool,
    version: Version,
    watches: WatchTable,
    /// Changes that `version` contains, but whose watches have not all fired.
    postponed: Option<Box<Postponed>>,
    /// Whether the `fire_postponed` task is running. After firing the watches of the last postponed change, the task
    /// yields once more, so that the waiting connections can run. The flag stays set during that yield, so the shard
    /// postpones no new changes.
    has_slice_task: bool,
    connections: Slots<Connection>,
    /// The next batch for the replica.
    outgoing: ShardBatch,
    /// Whether the task that sends `outgoing` is about to run, or is waiting for space in the replica's inbox.
    is_sending: bool,
    /// The waker of the task that sends `outgoing` to the replica. It is `Some` while that task is idle.
    sender: Option<Waker>,
    /// Reader tasks that wait until `outgoing` has been sent to the replica.
    waiting_for_send: Vec<Waker>,
    /// Reader tasks that wait for a newer version of the tree to arrive from the replica.
    waiting_for_version: Vec<Waker>,
    /// Connections that have unsent output in `out`. They are flushed at the end of the turn.
    dirty: Vec<u32>,
    /// Tracks the responses of this turn, so that their latency can be recorded after the flush.
    turn: Turn,
    rounds: Rounds,
    multis: Multis,
    load: Rc<Load>,
    /// Connections that are paused until fewer requests wait for the disk.
    waiting_for_room: Vec<ConnectionId>,
    stats: ShardStats,
    /// See [`ShardOptions::is_monitored`].
    is_monitored: bool,
    /// Connections that wait for the response to a four-letter command.
    askers: Askers,
    /// A sender to the shard's own inbox. Helper threads use it to return their results.
    inbox: Sender<ToShardInbox>,
    is_stopping: bool,
}

/// Runs a shard until the server stops.
pub(super) async fn run(
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedCounts>,
    (standing, version): (Standing, Version),
    (own_inbox, receiver): (Sender<ToShardInbox>, Receiver<ToShardInbox>),
    to_replica: Sender<ToReplicaInbox>,
) {
    let mut state = State::new(standing, version, own_inbox, &options);
    state.load = Rc::new(Load::new(options.held_bytes_max, shared.by_shard.len(), shared.held.clone()));
    let shard = Rc::new(Shard {
        number,
        shared,
        state: RefCell::new(state),
        options,
        to_replica,
        inbox: RefCell::new(Inbox { receiver, messages: Vec::with_capacity(INBOX_TAKE_MAX), main: None }),
        handshakes: Rc::default(),
        copiers: Semaphore::new(COPIERS_MAX),
    });
    let (ticking, sending) = (shard.clone(), shard.clone());
    spawn_local(async move { ticking.tick().await });
    spawn_local(async move { sending.keep_sending().await });
    while shard.receive().await {
        shard.clone().end_turn();
    }
    shard.drain().await;
}

impl Shard {
    /// Waits for messages and handles them. Returns false when the shard must stop.
    async fn receive(self: &Rc<Self>) -> bool {
        let received = poll_fn(|cx| {
            if self.state.borrow().is_stopping {
                return Poll::Ready(Err(Closed));
            }
            let Inbox { receiver, messages, main } = &mut *self.inbox.borrow_mut();
            if !main.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
                *main = Some(cx.waker().clone());
            }
            receiver.poll_recv_many(cx, messages, INBOX_TAKE_MAX)
        })
        .await;
        self.handle_received();
        received.is_ok() && !self.state.borrow().is_stopping
    }

    /// Handles the messages that were taken from the inbox.
    fn handle_received(self: &Rc<Self>) {
        let mut messages = std::mem::take(&mut self.inbox.borrow_mut().messages);
        for message in messages.drain(..) {
            match message {
                ToShardInbox::Accepted(accepted, door) => {
                    let identities = vec![auth::ip_identity(accepted.peer.ip())];
                    self.clone().adopt(accepted, door, identities);
                }
                ToShardInbox::Authenticated(accepted, identities) => {
                    self.shared.per_address.enter(accepted.peer.ip(), Door::Plain, 0);
                    self.shared.entered(usize::from(self.number));
                    self.clone().adopt(accepted, Door::Plain, identities);
                }
                ToShardInbox::Survey(survey, findings, reply) => self.clone().survey(survey, *findings, reply),
                ToShardInbox::Replica(message) => self.hear(message),
                ToShardInbox::LeaseRenewed => self.lease_renewed(clock::now()),
                ToShardInbox::Text(ticket, text) => self.tell_askers(ticket, text),
                ToShardInbox::Inspect(command, reply) => self.state.borrow_mut().inspect(self, command, reply),
            }
        }
        self.inbox.borrow_mut().messages = messages;
    }

    /// Whether this shard's version of the tree is older than one that another shard may already have shown to a
    /// client.
    fn is_behind(&self) -> bool {
        // A single shard cannot lag behind another.
        self.shared.by_shard.len() > 1
            && self.state.borrow().version.zxid().0 < self.shared.newest.load(Ordering::SeqCst)
    }

    /// Handles up to `INBOX_TAKE_MAX` pending messages without waiting.
    fn take_inbox(self: &Rc<Self>) {
        let taken = {
            let Inbox { receiver, messages, .. } = &mut *self.inbox.borrow_mut();
            receiver.try_recv_many(messages, INBOX_TAKE_MAX)
        };
        if taken.is_ok() {
            self.handle_received();
        }
    }

    /// Waits until this shard has the newest tree version that any shard had when the call began. Returns true if the
    /// calling task had to wait. The shard keeps processing the replica's messages during the wait.
    ///
    /// Call this after reading requests and before answering them.
    async fn catch_up(self: &Rc<Self>) -> bool {
        if !self.is_behind() {
            return false;
        }
        let goal = self.shared.newest.load(Ordering::SeqCst);
        // Process the inbox before waiting. The replica's message with the version `goal` has nearly always arrived
        // already.
        self.take_inbox();
        if self.state.borrow().is_stopping
            && let Some(main) = &self.inbox.borrow().main
        {
            main.wake_by_ref();
        }
        let caught_up = poll_fn(|cx| {
            let state = &mut *self.state.borrow_mut();
            // Normally this shard waits until its version reaches `goal`. But a role change during the wait can roll
            // `newest` back to an older zxid. No shard serves the version `goal` after that, so it is enough to reach
            // `newest`.
            if state.is_stopping || state.version.zxid().0 >= goal.min(self.shared.newest.load(Ordering::SeqCst)) {
                return Poll::Ready(());
            }
            state.waiting_for_version.push(cx.waker().clone());
            Poll::Pending
        });
        waiting(caught_up).await.1
    }

    /// Handles a message from the replica.
    fn hear(self: &Rc<Self>, message: ToShard) {
        match &message {
            ToShard::Published(published) => self.publish(published),
            // A role change closes all connections. First send the responses that were published before it, such as
            // the response to the `reconfig` that caused the change.
            ToShard::Standing(..) => self.clone().end_turn(),
            _ => {}
        }
        let state = &mut *self.state.borrow_mut();
        match message {
            ToShard::Published(_) => state.waiting_for_version.drain(..).for_each(Waker::wake),
            ToShard::Displaced(connection) => state.close_at_once(connection),
            ToShard::Left(connection) => state.leave(connection, clock::now()),
            ToShard::Tell(ask) if matches!(ask.question, Question::Watches | Question::WatchCounts) => {
                spawn_local(self.clone().tell_watches(ask));
            }
            ToShard::Tell(ask) => state.send_part(ask, state.list_connections(self, ask.question)),
            ToShard::Answer(ask, gathered) => state.answer_command(self, ask.ticket, Some(gathered)),
            ToShard::Standing(standing, version) => {
                state.stand(standing, version);
                state.waiting_for_version.drain(..).for_each(Waker::wake);
            }
            ToShard::Stop => {
                state.is_stopping = true;
                state.waiting_for_version.drain(..).for_each(Waker::wake);
            }
        }
    }

    /// Flushes this turn's responses and wakes the task that sends to the replica.
    fn end_turn(self: Rc<Self>) {
        let (dirty, send) = {
            let state = &mut *self.state.borrow_mut();
            let send = !state.outgoing.is_empty() && !state.is_sending;
            state.is_sending |= send;
            let dirty = if state.is_silent {
                state.book_held_back(&self.options);
                state.take_dirty_without_session()
            } else {
                std::mem::take(&mut state.dirty)
            };
            (dirty, send)
        };
        for slot in &dirty {
            self.clone().flush(*slot);
            let state = &mut *self.state.borrow_mut();
            if !state.turn.is_empty()
                && let Some(connection) = state.connections.get_mut(*slot)
            {
                connection.given = clock::now();
            }
        }
        // Reuse the vector's allocation.
        let mut dirty = dirty;
        dirty.clear();
        let state = &mut *self.state.borrow_mut();
        state.measure_turn();
        if state.dirty.is_empty() {
            state.dirty = dirty;
        }
        // Wake the task that sends requests to the replica. It runs after the reader tasks that are ready now, so their
        // requests join the same batch.
        if send && let Some(sender) = &state.sender {
            sender.wake_by_ref();
        }
        self.look_after_rounds(state);
    }

    /// Sends batches to the replica until the server stops. Waits while the replica's inbox is full.
    async fn keep_sending(&self) {
        loop {
            poll_fn(|cx| {
                let state = &mut *self.state.borrow_mut();
                if state.is_sending {
                    return Poll::Ready(());
                }
                if !state.sender.as_ref().is_some_and(|known| known.will_wake(cx.waker())) {
                    state.sender = Some(cx.waker().clone());
                }
                Poll::Pending
            })
            .await;
            let batch = {
                let state = &mut *self.state.borrow_mut();
                if state.outgoing.is_empty() {
                    state.is_sending = false;
                    continue;
                }
                // Wake the waiting reader tasks, so that they fill the next batch while this one is sent.
                state.waiting_for_send.drain(..).for_each(Waker::wake);
                std::mem::take(&mut state.outgoing)
            };
            if self.to_replica.send(ToReplicaInbox::Shard(batch)).await.is_err() {
                // The replica is gone, so the server is stopping. This task need not stop the shard, which gets its own
                // notification.
                let state = &mut *self.state.borrow_mut();
                state.is_sending = false;
                state.waiting_for_send.drain(..).for_each(Waker::wake);
                return;
            }
        }
    }

    /// Periodic work: reports session heartbeats and closes silent connections.
    async fn tick(self: Rc<Self>) {
        let period = Duration::from_millis(u64::from((self.options.tick_ms / 4).clamp(20, 500)));
        let patience = self.options.sessionless_timeout;
        let mut last = clock::now();
        loop {
            sleep(period).await;
            if self.state.borrow().is_stopping {
                return;
            }
            {
                let (state, now) = (&mut *self.state.borrow_mut(), clock::now());
                self.shared.vitals.note_shard(self.number, now);
                state.tell_heard(now);
                state.end_worn();
                state.release_abandoned_multis();
                state.make_room(&self.options);
                self.report_watch_bytes(state);
                state.close_left(now, Duration::from_millis(u64::from(self.options.tick_ms)));
                // Do not close silent connections on a very late tick. Such a tick means that the process or machine
                // was paused, so the clients' messages may still be unread. The next tick checks the timeouts, after
                // that input has been read.
                if now.since(last) <= period + patience / 2 && !state.keeps_readers_waiting() {
                    state.close_silent(now, patience);
                }
                last = now;
            }
            self.clone().end_turn();
        }
    }

    /// Waits up to `drain_timeout` for the remaining output to be sent, then closes all connections.
    async fn drain(self: Rc<Self>) {
        self.fire_slice(Allowance::UNLIMITED);
        let deadline = clock::now() + self.options.drain_timeout;
        loop {
            let unsent = self
                .state
                .borrow()
                .connections
                .iter()
                .any(|(_, connection)| connection.is_writing || connection.has_unsent());
            if !unsent || clock::now() >= deadline {
                break;
            }
            sleep(Duration::from_millis(2)).await;
        }
        let state = &mut *self.state.borrow_mut();
        for (_, connection) in state.connections.iter_mut() {
            connection.give_up();
        }
    }

    /// Takes over a new connection.
    fn adopt(self: Rc<Self>, accepted: Accepted, door: Door, identities: Vec<Id<'static>>) {
        if self.state.borrow().is_stopping {
            return;
        }
        let number = self.number;
        let stream = Rc::new(crate::rt::socket::Stream::adopt(accepted));
        let identities = Identities::new(identities);
        let (now, since) = (clock::now(), clock::wall());
        let slot = {
            let state = &mut *self.state.borrow_mut();
            let load = &state.load;
            state.connections.insert(|slot, generation| {
                let id = ConnectionId { shard: number, slot, generation };
                Connection::new(id, stream.clone(), identities, load.clone(), now, since)
            })
        };
        spawn_local(async move { self.serve(slot, stream, door).await });
    }
}

impl State {
    fn new(standing: Standing, version: Version, inbox: Sender<ToShardInbox>, options: &ShardOptions) -> Self {
        Self {
            standing,
            since: clock::now(),
            lease: Self::first_lease(standing),
            is_silent: false,
            version,
            watches: WatchTable::new(options.hash_seed),
            postponed: None,
            has_slice_task: false,
            connections: Slots::default(),
            outgoing: ShardBatch::default(),
            is_sending: false,
            sender: None,
            waiting_for_send: Vec::new(),
            waiting_for_version: Vec::new(),
            dirty: Vec::new(),
            rounds: Rounds::default(),
            multis: Multis::default(),
            turn: Turn::default(),
            load: Rc::new(Load::new(options.held_bytes_max, 1, Arc::default())),
            waiting_for_room: Vec::new(),
            stats: ShardStats::default(),
            is_monitored: options.is_monitored(),
            askers: Askers::default(),
            inbox,
            is_stopping: false,
        }
    }

    /// Looks up a connection; `None` if it was removed or its slot was reused.
    fn connection(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.connections.get_mut(id.slot).filter(|connection| connection.id == id)
    }

    /// Adds the connection to `dirty`, the list of connections that are flushed at the end of the turn.
    fn mark_dirty(connection: &mut Connection, dirty: &mut Vec<u32>) {
        if !connection.is_dirty {
            connection.is_dirty = true;
            dirty.push(connection.id.slot);
        }
    }

    /// Resumes the connections that were paused because the shard had queued too many bytes of requests. They stay
    /// paused while the shard is over that limit.
    fn make_room(&mut self, options: &ShardOptions) {
        self.admit_multis();
        if self.waiting_for_room.is_empty() || self.load.queued.get() > options.queued_bytes_max {
            return;
        }
        for id in std::mem::take(&mut self.waiting_for_room) {
            if let Some(connection) = self.connection(id) {
                connection.waits_for_room = false;
                connection.resume();
            }
        }
    }

    /// Closes connections until the shard's buffers are within the memory limit again. It starts with the connection
    /// that has the most unsent output and unhandled input.
    fn shed(&mut self, options: &ShardOptions) {
        while self.load.is_too_much() {
            // Skip connections that are already closing, because they will release their backlog anyway. Four-letter
            // commands are an exception: all their output is sent while they close, so it would displace sessions.
            let may_close = |own: &Connection| own.stage != Stage::Ending || own.session == SessionId::NONE;
            let staying = self.connections.iter_mut().filter(|(_, connection)| may_close(connection));
            let held = staying.map(|(_, connection)| {
                connection.book_held();
                (connection.backlog(), connection)
            });
            let Some((bytes, connection)) = held.max_by_key(|(bytes, _)| *bytes).filter(|(bytes, _)| *bytes > 0) else {
                return;
            };
            tracing::warn!(
                target: "client",
                peer = %connection.peer, bytes, max_total_bytes = options.held_bytes_max,
                "too many unsent responses and incomplete requests, closing the connection with the largest backlog"
            );
            connection.give_up();
        }
    }

    /// Closes a connection and discards unsent data.
    fn close_at_once(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connection(id) {
            connection.give_up();
        }
    }

    /// Handles a session's move to another server.
    fn leave(&mut self, id: ConnectionId, now: Instant) {
        if self.is_silent {
            // Drop the responses that are held back because the lease has expired. They would reach the client long
            // after its session moved.
            return self.close_at_once(id);
        }
        match self.connection(id) {
            Some(connection) if connection.stage == Stage::Open => connection.stage = Stage::Left(now),
            Some(connection) if connection.stage == Stage::Connecting => connection.give_up(),
            _ => {}
        }
    }

    /// Closes connections whose session moved to another server at least `patience` ago. This timeout matters only for
    /// idle clients. If a client sends a request after the move, that request already closes its connection.
    fn close_left(&mut self, now: Instant, patience: Duration) {
        for (_, connection) in self.connections.iter_mut() {
            if matches!(connection.stage, Stage::Left(since) if now.since(since) >= patience) {
                connection.give_up();
            }
        }
    }

    /// Closes a connection. Its remaining responses are sent first, unless the client is not reading them. Does nothing
    /// if the connection is already in `Stage::Ending`, because it then closes by itself after its last response.
    fn close_in_order(&mut self, id: ConnectionId) {
        let (connections, dirty) = (&mut self.connections, &mut self.dirty);
        let connection = connections.get_mut(id.slot).filter(|connection| connection.id == id);
        let Some(connection) = connection.filter(|connection| connection.stage != Stage::Ending) else { return };
        // If the shard's lease has expired (`is_silent`), close the connection at once and discard its responses.
        // Without a lease, the shard must not send responses. It would normally keep them until the lease is renewed,
        // but a closing connection does not wait for that.
        if self.is_silent || connection.is_writing || !connection.has_unsent() {
            return connection.give_up();
        }
        connection.stage = Stage::Ending;
        connection.wake_reader();
        Self::mark_dirty(connection, dirty);
    }

    /// Handles a change of the server's role. Closes all client connections, as Apache does, because the outcome of
    /// their unanswered requests is unknown.
    fn stand(&mut self, standing: Standing, version: Version) {
        tracing::debug!(
            target: "client",
            role = ?standing, zxid = %version.zxid(), "server role changed, closing this thread's client connections"
        );
        self.standing = standing;
        (self.lease, self.is_silent) = (Self::first_lease(standing), false);
        self.since = clock::now();
        self.version = version;
        // Discard the changes whose watches have not fired yet, and the responses that wait for them. Losing those
        // responses is harmless, because their connections are closed below.
        self.postponed = None;
        for (_, connection) in self.connections.iter_mut() {
            if connection.stage != Stage::FourLetter {
                connection.give_up();
            }
        }
    }

    /// Reports to the replica which sessions were active since the last call.
    fn tell_heard(&mut self, now: Instant) {
        let items = &mut self.outgoing.items;
        for (_, connection) in self.connections.iter_mut() {
            if connection.stage == Stage::Open {
                if connection.waits_for_disk() || connection.poll_liveness_while_held(now) {
                    // Count the client as alive: its pings stay unread while the shard waits for the disk or the lease.
                    connection.heard = now;
                } else if connection.back_pressure().poll_unread_heartbeat(|| connection.poll_new_data()) {
                    // Back-pressure keeps the shard from reading this socket. New data has arrived on it, so count the
                    // client as alive.
                    connection.heard = now;
                }
                items.extend(connection.unheard());
            } else if connection.stage == Stage::Connecting
                && let Some(&Resuming { session, password, timeout_ms, since }) = connection.resuming.as_deref()
            {
                items.push(ShardItem::Resuming { session, password, timeout_ms, since });
            }
            connection.trim();
        }
    }

    /// Whether any reader task is waiting for the replica. While such a task waits, its client's pings stay unread in
    /// the socket.
    fn keeps_readers_waiting(&self) -> bool {
        !self.waiting_for_send.is_empty() || !self.waiting_for_version.is_empty()
    }

    /// Closes connections that have been silent for too long. A connection without a session may be silent for
    /// `patience`. A connection with a session may be silent for the session timeout plus `patience`.
    ///
    /// Session expiry alone would not close every dead connection. A client may move its session to another server
    /// without a visible disconnect here. The session then never expires, so its old connection would stay open forever
    /// and count towards `maxClientCnxns`.
    ///
    /// This function does not notify the replica when it closes a connection, so the session continues.
    fn close_silent(&mut self, now: Instant, patience: Duration) {
        for (_, connection) in self.connections.iter_mut() {
            let session_timeout = Duration::from_millis(u64::from(connection.timeout_ms.unsigned_abs()));
            if connection.stage != Stage::Connecting && now.since(connection.heard) > session_timeout + patience {
                tracing::debug!(
                    target: "client",
                    peer = %connection.peer, session = %connection.session, "connection timed out, closing it"
                );
                // The metric's name says "sessionless", but it also counts silent connections that have a session, as
                // in Apache.
                self.stats.figures.add(Counter::SessionlessConnectionsExpired, 1);
                connection.give_up();
            }
        }
    }

    /// The watcher id of the connection in `slot`.
    fn watcher(slot: u32) -> Watcher {
        Watcher(slot)
    }
}
