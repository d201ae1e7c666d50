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
//! ([`SharedState::newest`]). It identifies the newest version that any shard may have shown to a client.
//!
//! No shard answers a read from a version older than that zxid. If a shard lags behind, it processes the replica's
//! messages before it answers requests ([`Shard::catch_up`]).

mod changed_paths;
mod command_waiters;
mod connect;
mod connection;
mod deferred;
mod derived_metrics;
mod fan_out;
mod four_letter;
mod identities;
mod input_buffer;
mod lease;
mod list_query;
mod logins;
mod memory_usage;
mod multi_limiter;
mod postponed;
mod prefetch;
mod publish;
mod read_meter;
mod request;
mod response_scheduler;
mod sasl;
mod sasl_exchange;
mod serve;
pub(super) mod slots;
mod stats;
mod status_reports;
mod summary;
mod throttling;
mod tls_connection;
mod tls_output;
mod tls_scheduler;
mod turn;
mod watch_budget;
mod watch_list;

use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::pipeline::auth;
use zoo_core::quorum::Membership;
use zoo_core::replica::message::{ConnectionId, QueryKind, ServingState, ShardBatch, ShardItem, ToShard};
use zoo_core::time::Instant;
use zoo_core::tree::Version;
use zoo_core::watch::{WatchTable, Watcher};
use zoo_core::wire::acl::Id;

use crate::admin::FourLetterCommand;
use crate::admin::health::{Health, State as HealthState};
use crate::admin::metrics::Counter;
use crate::admin::metrics::Metrics;
use crate::admin::status::TRACE_MASK_DEFAULT;
use crate::rt::clock;
use crate::rt::executor::{detect_wait, sleep, spawn_local};
use crate::rt::inbox::{Closed, Receiver, Sender};
use crate::rt::listener::Accepted;
use crate::rt::workers::Workers;

use super::guesses::Guesses;
use super::health_monitor::HealthMonitor;
use super::listings::Listings;
use super::messages::ToReplicaInbox;
use super::options::ShardOptions;
use super::per_address::PerAddress;
pub(super) use super::per_address::PortKind;
use command_waiters::CommandWaiters;
use connection::{Connection, Phase, Resuming};
use fan_out::WorkBudget;
use identities::Identities;
use lease::Lease;
pub use list_query::{ListQuery, ListResult};
use memory_usage::MemoryUsage;
use multi_limiter::MultiLimiter;
use postponed::PostponedChanges;
use response_scheduler::ResponseScheduler;
use slots::Slots;
use stats::ShardStats;
pub(super) use status_reports::recorded;
pub use status_reports::{Inspection, StatusReports};
pub use summary::ServerSummary;
use tls_scheduler::HandshakeScheduler;
use turn::Turn;

/// Size of a frame's length prefix. Apache's size metrics exclude it.
const LENGTH_FIELD_LEN: usize = 4;

/// Maximum number of messages that a shard takes from its inbox at a time.
const INBOX_BATCH_MAX: usize = 256;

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
    Accepted(Accepted, PortKind),
    /// A connection from the web console, with the identities that its user has proved. The connection did not come
    /// through the acceptor, so the shard must add it to the connection counts.
    Authenticated(Accepted, Vec<Id<'static>>),
    /// The web console's query, the result from the previous shards, and the channel for the reply.
    ListQuery(ListQuery, Box<ListResult>, oneshot::Sender<ListResult>),
    /// The lease was renewed while connections waited for it.
    LeaseRenewed,
    /// The output of a four-letter command, from a helper thread. The number is the ticket that identifies this run of
    /// the command.
    Text(u32, Bytes),
    /// A query of the HTTP interfaces, and the channel for its result.
    Inspect(FourLetterCommand, oneshot::Sender<StatusReports>),
    /// Close this percentage of the client connections, and report their number.
    ShedConnections(u8, oneshot::Sender<u64>),
}

/// State shared by all shards and the acceptor. The counters use relaxed ordering, because they only enforce limits and
/// do not synchronize access to other data.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    /// The number of open connections of each shard.
    pub(super) by_shard: Vec<AtomicU64>,
    /// Open connections by client address.
    pub(super) per_address: PerAddress,
    /// The password attempts on the client ports and the admin port.
    pub(super) guesses: Arc<Guesses>,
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
    pub(super) buffered: Arc<AtomicUsize>,
    /// The memory that each shard's watches use, in bytes, as last reported by that shard.
    pub(super) watch_bytes: Vec<AtomicUsize>,
    /// The memory of listings.
    pub(super) listings: Arc<Listings>,
    /// The lease, which says until when the shards may answer clients.
    pub(super) lease: Lease,
    /// The open client ports.
    pub(super) ports: Mutex<Vec<(SocketAddr, PortKind)>>,
    /// The progress of the server's threads, which health checks read.
    pub(super) health_monitor: HealthMonitor,
    /// The new client port if a reconfiguration has changed it, otherwise 0.
    pub(super) client_port: AtomicU16,
    /// The ensemble's configuration after the latest reconfiguration, or `None` if there has been none since startup.
    /// Only reconfigurations and four-letter commands take the lock.
    pub(super) configuration: Mutex<Option<Arc<Membership>>>,
    /// The metrics of the HTTP interfaces, for `mntr`. Unset if the server has no HTTP interface.
    pub(super) http_metrics: OnceLock<Arc<Mutex<Metrics>>>,
}

impl SharedState {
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

    /// The server's health. The call waits for no thread.
    pub(super) fn health(&self) -> Health {
        // Read the clock first, and only then check when the threads were last active. In the opposite order, a delay
        // between the two steps would count as inactivity. A healthy server could then look unresponsive.
        let now = clock::now();
        let health = self.health_monitor.health(self.lease.until(), now);
        let is_stopping = self.is_stopping.load(Ordering::Relaxed);
        Health {
            state: if is_stopping { HealthState::Stopping } else { health.state },
            zxid: Some(Zxid(self.newest.load(Ordering::Relaxed))),
            connections: Some(self.connections()),
            ..health
        }
    }

    /// The shard with the fewest connections.
    pub(super) fn least_loaded(&self) -> usize {
        let counts = self.by_shard.iter().map(|count| count.load(Ordering::Relaxed));
        counts.enumerate().min_by_key(|(_, count)| *count).map_or(0, |(shard, _)| shard)
    }

    /// Counts a connection that was assigned to `shard`.
    pub(super) fn add_connection(&self, shard: usize) {
        self.by_shard[shard].fetch_add(1, Ordering::Relaxed);
    }

    /// Removes a closed connection from the connection counts of its shard and of its client address.
    pub(super) fn remove_connection(&self, shard: u8, address: IpAddr, port_kind: PortKind) {
        self.by_shard[usize::from(shard)].fetch_sub(1, Ordering::Relaxed);
        self.per_address.remove(address, port_kind);
    }
}

/// Serves a share of the client connections, from its own version of the tree. The module documentation has the
/// details.
pub(super) struct Shard {
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedState>,
    state: RefCell<State>,
    to_replica: Sender<ToReplicaInbox>,
    inbox: RefCell<Inbox>,
    /// TLS handshakes in progress.
    handshakes: Rc<HandshakeScheduler>,
    /// The threads that look up the names of TLS clients.
    lookups: OnceCell<Rc<Workers>>,
    /// Keeps writer tasks from delaying I/O while they copy shared watch events. Before each slice of events, a task
    /// takes one of the [`COPIERS_MAX`] permits and yields. This limits how many tasks copy between two polls for I/O.
    copiers: Semaphore,
    /// Checks Kerberos tickets, which needs the keytab and the replay cache on the disk.
    kerberos: OnceCell<Rc<Workers>>,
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
    serving_state: ServingState,
    /// When `serving_state` last changed.
    since: Instant,
    /// The time until which clients may be answered, as far as this shard knows.
    lease: Instant,
    /// Whether the lease has expired. If so, nothing is sent to clients until it is renewed.
    is_lease_expired: bool,
    version: Version,
    watches: WatchTable,
    /// Changes that `version` contains, but whose watches have not all fired.
    postponed: Option<Box<PostponedChanges>>,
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
    scheduler: ResponseScheduler,
    multis: MultiLimiter,
    memory: Rc<MemoryUsage>,
    /// Connections that are paused until fewer requests wait for the disk.
    waiting_for_space: Vec<ConnectionId>,
    stats: ShardStats,
    /// See [`ShardOptions::is_monitored`].
    is_monitored: bool,
    /// Connections that wait for the response to a four-letter command.
    waiters: CommandWaiters,
    /// A sender to the shard's own inbox. Helper threads use it to return their results.
    inbox: Sender<ToShardInbox>,
    is_stopping: bool,
}

/// Runs a shard until the server stops.
pub(super) async fn run(
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedState>,
    (serving_state, version): (ServingState, Version),
    (own_inbox, receiver): (Sender<ToShardInbox>, Receiver<ToShardInbox>),
    to_replica: Sender<ToReplicaInbox>,
) {
    let mut state = State::new(serving_state, version, own_inbox, &options);
    state.memory =
        Rc::new(MemoryUsage::new(options.buffered_bytes_max, shared.by_shard.len(), shared.buffered.clone()));
    let shard = Rc::new(Shard {
        number,
        shared,
        state: RefCell::new(state),
        options,
        to_replica,
        inbox: RefCell::new(Inbox { receiver, messages: Vec::with_capacity(INBOX_BATCH_MAX), main: None }),
        handshakes: Rc::default(),
        lookups: OnceCell::new(),
        copiers: Semaphore::new(COPIERS_MAX),
        kerberos: OnceCell::new(),
    });
    let (ticking, sending) = (shard.clone(), shard.clone());
    spawn_local(async move { ticking.tick().await });
    spawn_local(async move { sending.send_loop().await });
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
            receiver.poll_recv_many(cx, messages, INBOX_BATCH_MAX)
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
                ToShardInbox::Accepted(accepted, port_kind) => {
                    let identities = vec![auth::ip_identity(accepted.peer.ip())];
                    self.clone().adopt(accepted, port_kind, identities);
                }
                ToShardInbox::Authenticated(accepted, identities) => {
                    self.shared.per_address.try_add(accepted.peer.ip(), PortKind::Plain, 0);
                    self.shared.add_connection(usize::from(self.number));
                    self.clone().adopt(accepted, PortKind::Plain, identities);
                }
                ToShardInbox::ListQuery(query, result, reply) => self.clone().list(query, *result, reply),
                ToShardInbox::Replica(message) => self.handle_replica_message(message),
                ToShardInbox::LeaseRenewed => self.on_lease_renewed(clock::now()),
                ToShardInbox::Text(ticket, text) => self.reply_to_waiters(ticket, text),
                ToShardInbox::Inspect(command, reply) => self.state.borrow_mut().inspect(self, command, reply),
                ToShardInbox::ShedConnections(percent, reply) => {
                    _ = reply.send(self.state.borrow_mut().close_some(percent))
                }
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

    /// Handles up to `INBOX_BATCH_MAX` pending messages without waiting.
    fn poll_inbox(self: &Rc<Self>) {
        let taken = {
            let Inbox { receiver, messages, .. } = &mut *self.inbox.borrow_mut();
            receiver.try_recv_many(messages, INBOX_BATCH_MAX)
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
        self.poll_inbox();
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
        detect_wait(caught_up).await.1
    }

    /// Handles a message from the replica.
    fn handle_replica_message(self: &Rc<Self>, message: ToShard) {
        match &message {
            ToShard::Published(published) => self.publish(published),
            // A role change closes all connections. First send the responses that were published before it, such as
            // the response to the `reconfig` that caused the change.
            ToShard::ServingState(..) => self.clone().end_turn(),
            _ => {}
        }
        let state = &mut *self.state.borrow_mut();
        match message {
            ToShard::Published(_) => state.waiting_for_version.drain(..).for_each(Waker::wake),
            ToShard::Disconnect(connection) => state.abort_connection(connection),
            ToShard::SessionMoved(connection) => state.on_session_moved(connection, clock::now()),
            ToShard::Query(query) if matches!(query.kind, QueryKind::Watches | QueryKind::WatchCounts) => {
                spawn_local(self.clone().report_watches(query));
            }
            ToShard::Query(query) => state.send_part(query, state.list_connections(self, query.kind)),
            ToShard::QueryResult(query, query_result) => state.answer_command(self, query.ticket, Some(query_result)),
            ToShard::ServingState(serving_state, version) => {
                state.change_role(serving_state, version);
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
            let dirty = if state.is_lease_expired {
                state.account_unsent_responses(&self.options);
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
                connection.flushed_at = clock::now();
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
        self.schedule_next_cycle(state);
    }

    /// Sends batches to the replica until the server stops. Waits while the replica's inbox is full.
    async fn send_loop(&self) {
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
        let grace_period = self.options.sessionless_timeout;
        let mut last = clock::now();
        loop {
            sleep(period).await;
            if self.state.borrow().is_stopping {
                return;
            }
            {
                let (state, now) = (&mut *self.state.borrow_mut(), clock::now());
                self.shared.health_monitor.note_shard(self.number, now);
                state.report_heartbeats(now);
                state.close_at_key_limit();
                state.release_abandoned_multis();
                state.resume_if_space(&self.options);
                self.report_watch_bytes(state);
                state.close_moved(now, Duration::from_millis(u64::from(self.options.tick_ms)));
                // Do not close silent connections on a very late tick. Such a tick means that the process or machine
                // was paused, so the clients' messages may still be unread. The next tick checks the timeouts, after
                // that input has been read.
                if now.since(last) <= period + grace_period / 2 && !state.keeps_readers_waiting() {
                    state.close_timed_out(now, grace_period);
                }
                last = now;
            }
            self.clone().end_turn();
        }
    }

    /// Waits up to `drain_timeout` for the remaining output to be sent, then closes all connections.
    async fn drain(self: Rc<Self>) {
        self.fire_slice(WorkBudget::UNLIMITED);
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
            connection.abort();
        }
    }

    /// Takes over a new connection.
    fn adopt(self: Rc<Self>, accepted: Accepted, port_kind: PortKind, identities: Vec<Id<'static>>) {
        if self.state.borrow().is_stopping {
            return;
        }
        let number = self.number;
        let stream = Rc::new(crate::rt::socket::Stream::adopt(accepted));
        let identities = Identities::new(identities);
        let (now, since) = (clock::now(), clock::wall());
        let slot = {
            let state = &mut *self.state.borrow_mut();
            let memory = &state.memory;
            state.connections.insert(|slot, generation| {
                let id = ConnectionId { shard: number, slot, generation };
                Connection::new(id, stream.clone(), identities, memory.clone(), now, since)
            })
        };
        spawn_local(async move { self.serve(slot, stream, port_kind).await });
    }
}

impl State {
    fn new(serving_state: ServingState, version: Version, inbox: Sender<ToShardInbox>, options: &ShardOptions) -> Self {
        Self {
            serving_state,
            since: clock::now(),
            lease: Self::initial_lease(serving_state),
            is_lease_expired: false,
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
            scheduler: ResponseScheduler::default(),
            multis: MultiLimiter::default(),
            turn: Turn::default(),
            memory: Rc::new(MemoryUsage::new(options.buffered_bytes_max, 1, Arc::default())),
            waiting_for_space: Vec::new(),
            stats: ShardStats::default(),
            is_monitored: options.is_monitored(),
            waiters: CommandWaiters::default(),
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
    fn resume_if_space(&mut self, options: &ShardOptions) {
        self.admit_multis();
        if self.waiting_for_space.is_empty() || self.memory.queued.get() > options.queued_bytes_max {
            return;
        }
        for id in std::mem::take(&mut self.waiting_for_space) {
            if let Some(connection) = self.connection(id) {
                connection.waits_for_space = false;
                connection.resume();
            }
        }
    }

    /// Closes connections until the shard's buffers are within the memory limit again. It starts with the connection
    /// that has the most unsent output and unhandled input.
    fn shed(&mut self, options: &ShardOptions) {
        while self.memory.is_over_limit() {
            // Skip connections that are already closing, because they will release their backlog anyway. Four-letter
            // commands are an exception: all their output is sent while they close, so it would displace sessions.
            let may_close = |own: &Connection| own.phase != Phase::Closing || own.session == SessionId::NONE;
            let staying = self.connections.iter_mut().filter(|(_, connection)| may_close(connection));
            let backlogs = staying.map(|(_, connection)| {
                connection.account_buffers();
                (connection.backlog(), connection)
            });
            let Some((bytes, connection)) = backlogs.max_by_key(|(bytes, _)| *bytes).filter(|(bytes, _)| *bytes > 0)
            else {
                return;
            };
            tracing::warn!(
                target: "client",
                peer = %connection.peer, bytes, max_total_bytes = options.buffered_bytes_max,
                "too many unsent responses and incomplete requests, closing the connection with the largest backlog"
            );
            connection.abort();
        }
    }

    /// Closes a connection and discards unsent data.
    fn abort_connection(&mut self, id: ConnectionId) {
        if let Some(connection) = self.connection(id) {
            connection.abort();
        }
    }

    /// Handles a session's move to another server.
    fn on_session_moved(&mut self, id: ConnectionId, now: Instant) {
        if self.is_lease_expired {
            // Drop the responses that are held back because the lease has expired. They would reach the client long
            // after its session moved.
            return self.abort_connection(id);
        }
        match self.connection(id) {
            Some(connection) if connection.phase == Phase::Open => connection.phase = Phase::Moved(now),
            Some(connection) if connection.phase == Phase::Connecting => connection.abort(),
            _ => {}
        }
    }

    /// Closes connections whose session moved to another server at least `grace_period` ago. This timeout matters only
    /// for idle clients. If a client sends a request after the move, that request already closes its connection.
    fn close_moved(&mut self, now: Instant, grace_period: Duration) {
        for (_, connection) in self.connections.iter_mut() {
            if matches!(connection.phase, Phase::Moved(since) if now.since(since) >= grace_period) {
                connection.abort();
            }
        }
    }

    /// Closes a connection. Its remaining responses are sent first, unless the client is not reading them. Does nothing
    /// if the connection is already in `Phase::Closing`, because it then closes by itself after its last response.
    fn close_gracefully(&mut self, id: ConnectionId) {
        let (connections, dirty) = (&mut self.connections, &mut self.dirty);
        let connection = connections.get_mut(id.slot).filter(|connection| connection.id == id);
        let Some(connection) = connection.filter(|connection| connection.phase != Phase::Closing) else { return };
        // If the shard's lease has expired, close the connection at once and discard its responses. Without a lease,
        // the shard must not send responses. It would normally keep them until the lease is renewed, but a closing
        // connection does not wait for that.
        if self.is_lease_expired || connection.is_writing || !connection.has_unsent() {
            return connection.abort();
        }
        connection.phase = Phase::Closing;
        connection.wake_reader();
        Self::mark_dirty(connection, dirty);
    }

    /// Handles a change of the server's role. Closes all client connections, as Apache does, because the outcome of
    /// their unanswered requests is unknown.
    fn change_role(&mut self, serving_state: ServingState, version: Version) {
        tracing::debug!(
            target: "client",
            role = ?serving_state, zxid = %version.zxid(), "server role changed, closing this thread's client connections"
        );
        self.serving_state = serving_state;
        (self.lease, self.is_lease_expired) = (Self::initial_lease(serving_state), false);
        self.since = clock::now();
        self.version = version;
        // Discard the changes whose watches have not fired yet, and the responses that wait for them. Losing those
        // responses is harmless, because their connections are closed below.
        self.postponed = None;
        for (_, connection) in self.connections.iter_mut() {
            if connection.phase != Phase::FourLetter {
                connection.abort();
            }
        }
    }

    /// Reports to the replica which sessions were active since the last call.
    fn report_heartbeats(&mut self, now: Instant) {
        let items = &mut self.outgoing.items;
        for (_, connection) in self.connections.iter_mut() {
            if connection.phase == Phase::Open {
                if connection.waits_for_disk()
                    || connection.poll_liveness_without_lease(now)
                    || connection.login.is_some()
                {
                    // Count the client as alive: its pings stay unread while it waits for the disk, the lease or a login.
                    connection.last_active = now;
                } else if connection.back_pressure().poll_unread_heartbeat(|| connection.poll_new_data()) {
                    // Back-pressure keeps the shard from reading this socket. New data has arrived on it, so count the
                    // client as alive.
                    connection.last_active = now;
                }
                items.extend(connection.poll_heartbeat());
            } else if connection.phase == Phase::Connecting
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
    /// `grace_period`. A connection with a session may be silent for the session timeout plus `grace_period`.
    ///
    /// Session expiry alone would not close every dead connection. A client may move its session to another server
    /// without a visible disconnect here. The session then never expires, so its old connection would stay open forever
    /// and count towards `maxClientCnxns`.
    ///
    /// This function does not notify the replica when it closes a connection, so the session continues.
    fn close_timed_out(&mut self, now: Instant, grace_period: Duration) {
        for (_, connection) in self.connections.iter_mut() {
            let session_timeout = Duration::from_millis(u64::from(connection.timeout_ms.unsigned_abs()));
            if connection.phase != Phase::Connecting
                && now.since(connection.last_active) > session_timeout + grace_period
            {
                tracing::debug!(
                    target: "client",
                    peer = %connection.peer, session = %connection.session, "connection timed out, closing it"
                );
                // The metric's name says "sessionless", but it also counts silent connections that have a session, as
                // in Apache.
                self.stats.metrics.add(Counter::SessionlessConnectionsExpired, 1);
                connection.abort();
            }
        }
    }

    /// The watcher id of the connection in `slot`.
    fn watcher(slot: u32) -> Watcher {
        Watcher(slot)
    }
}
