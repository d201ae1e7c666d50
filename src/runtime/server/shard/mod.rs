//! Runs a [`Shard`] on an executor: connects the state machine to sockets, the clock and the replica.
//!
//! | file or folder | purpose |
//! |---|---|
//! | this file | the tasks for the inbox, the replica, ticks and deferred work |
//! | `serve`, `socket` | the task and the socket of each connection |
//! | `logins` | password delays and the SASL mechanisms |
//! | `tls/`, `tls_records` | handshakes and records |
//! | `report` | four-letter commands, and the queries of the HTTP interfaces |
//!
//! The tasks share the state machine without a lock, and never borrow it across an await.

mod logins;
mod report;
mod serve;
mod socket;
mod tls;
mod tls_records;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::FutureExt;
use tokio::sync::oneshot;
use zoo_core::metrics::{Counter, Metrics, SharedCounters};
use zoo_core::outlook::Outlook;
use zoo_core::pipeline::auth;
use zoo_core::quorum::Membership;
use zoo_core::replica::message::{CloseReason, ServingState, ToShard};
use zoo_core::shard::{Clock, Connection, Limit, PACE_PERIOD, Shard, Shared};
use zoo_core::time::Instant;
use zoo_core::tree::Version;
use zoo_core::wire::acl::Id;

use crate::admin::FourLetterCommand;
use crate::admin::health::{Health, LimitStatus, State as HealthState, Warning};
use crate::admin::status::TRACE_MASK_DEFAULT;
use crate::monitor::busy::{BusyTimes, Thread};
use crate::monitor::command_waiters::CommandWaiters;
use crate::monitor::query::{Query, QueryResult};
use crate::monitor::watch_list::PathCount;
use crate::monitor::{ListQuery, ListResult, Sight, StatusReports, top};
use crate::os::clock;
use crate::os::executor::inbox::{Receiver, Sender};
use crate::os::executor::workers::Workers;
use crate::os::executor::{sleep, spawn_local, spin, yield_now};
use crate::os::net::listener::Accepted;
use crate::os::net::socket::set_lease;
use crate::os::process::allocator;
use crate::os::process::memory::Usage;

use super::guesses::Guesses;
use super::messages::ToReplicaInbox;
use super::options::ShardOptions;
use super::per_address::PerAddress;
pub(super) use super::per_address::PortKind;
use crate::monitor::health_monitor::HealthMonitor;
use crate::monitor::listings::Listings;
use tls::StalledHandshakes;

/// Maximum number of messages that a shard takes from its inbox in one turn.
const INBOX_BATCH_MAX: usize = 256;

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
    /// Asks the shard for its part of the answer to a query.
    Query(Query),
    /// The complete answer to this shard's query.
    QueryResult(Query, Box<QueryResult>),
    /// The lease was renewed while connections waited for it.
    LeaseRenewed,
    /// The output of a four-letter command, from a helper thread. The number is the ticket that identifies this run of
    /// the command.
    Text(u32, Bytes),
    /// A query of the HTTP interfaces, and the channel for its result.
    Inspect(FourLetterCommand, oneshot::Sender<StatusReports>),
    /// Other short work, mostly of the HTTP interfaces.
    Run(Box<dyn FnOnce(&mut Shard) + Send>),
}

/// State shared by all shards and the acceptor. The counters use relaxed ordering, because they only enforce limits and
/// do not synchronize access to other data.
#[derive(Debug, Default)]
pub(super) struct SharedState {
    /// The number of open connections of each shard.
    pub(super) by_shard: Vec<AtomicU64>,
    /// How long each thread has worked.
    pub(super) busy_times: Arc<BusyTimes>,
    /// `maxCnxns`. 0 means no limit.
    pub(super) connections_max: u64,
    /// The number of connections at which a client was rejected for lack of files, unless one was accepted since.
    pub(super) files_full_at: AtomicU64,
    /// Open connections by client address.
    pub(super) per_address: PerAddress,
    /// The password attempts on the client ports and the admin port.
    pub(super) guesses: Arc<Guesses>,
    /// Set by `stmk` and reported by `gtmk`. It has no other effect.
    pub(super) trace_mask: AtomicI64,
    /// The counters of the acceptor and the log thread.
    pub(super) counters: Arc<SharedCounters>,
    /// TLS handshakes in progress.
    pub(super) handshakes: AtomicU64,
    /// Whether the server is shutting down, and therefore accepts no new connections.
    pub(super) is_stopping: AtomicBool,
    /// What the state machines share: the lease, the newest zxid and their memory use.
    pub(super) core: Arc<Shared>,
    /// The memory of listings.
    pub(super) listings: Arc<Listings>,
    pub(super) watched_paths: Arc<PathCount>,
    /// The open client ports.
    pub(super) ports: Mutex<Vec<(SocketAddr, PortKind)>>,
    /// The progress of the server's threads, which health checks read.
    pub(super) health_monitor: HealthMonitor,
    /// The ensemble's configuration after the latest reconfiguration, or `None` if there has been none since startup.
    /// Only reconfigurations and four-letter commands take the lock.
    pub(super) configuration: Mutex<Option<Arc<Membership>>>,
    /// The metrics of the HTTP interfaces, for `mntr`. Unset if the server has no HTTP interface.
    pub(super) http_metrics: OnceLock<Arc<Mutex<Metrics>>>,
    /// How `admp` identifies the admin port. Unset if the server has no admin port.
    pub(super) admin_port: OnceLock<serde_json::Value>,
}

impl SharedState {
    pub(super) fn new(shards: usize, version: &Version) -> Self {
        Self {
            core: Arc::new(Shared::new(shards, version.zxid())),
            by_shard: (0..shards).map(|_| AtomicU64::new(0)).collect(),
            trace_mask: AtomicI64::new(TRACE_MASK_DEFAULT),
            files_full_at: AtomicU64::new(u64::MAX),
            ..Self::default()
        }
    }

    /// Fits the budgets of buffers and listings into the free memory. The first call must precede the first client.
    pub(super) fn report_memory(&self, usage: Usage) {
        self.listings.fit_into(usage);
        self.core.report_memory(usage.left(), usage.limit);
    }

    /// Whether the server has as many connections as `maxCnxns` allows.
    pub(super) fn has_connections_max(&self) -> bool {
        self.connections_max > 0 && self.connections() >= self.connections_max
    }

    /// The total number of connections on all shards.
    pub(super) fn connections(&self) -> u64 {
        self.by_shard.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// The server's health, with the names of clients and znodes. The call waits for no thread.
    pub(super) fn health(&self) -> Health {
        // Read the clock first, and only then check when the threads were last active. In the opposite order, a delay
        // between the two steps would count as inactivity. A healthy server could then look unresponsive.
        let now = clock::now();
        let mut health = self.health_monitor.health(self.core.lease.until(), now);
        let lacks_files = self.connections() >= self.files_full_at.load(Ordering::Relaxed);
        health.warnings.extend((lacks_files || self.has_connections_max()).then_some(Warning::ConnectionsFull));
        let is_stopping = self.is_stopping.load(Ordering::Relaxed);
        let status = |Limit { client, requests, bytes }| LimitStatus {
            server: health.id,
            client: Some(client.to_string()),
            requests,
            bytes,
        };
        Health {
            state: if is_stopping { HealthState::Stopping } else { health.state },
            zxid: Some(self.core.newest()),
            connections: Some(self.connections()),
            limits: self.core.limits.all().into_iter().map(status).collect(),
            ..health
        }
    }

    /// The numbers of the open plaintext port and of the open TLS port.
    pub(super) fn port_numbers(&self) -> [Option<u16>; 2] {
        let ports = self.ports.lock().unwrap_or_else(PoisonError::into_inner);
        let find = |is_secure| ports.iter().find(|(_, kind)| (*kind == PortKind::Secure) == is_secure);
        [false, true].map(|is_secure| Some(find(is_secure)?.0.port()))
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

/// A shard, and what its tasks share.
struct Host {
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedState>,
    shard: RefCell<Shard>,
    inbox: RefCell<Receiver<ToShardInbox>>,
    /// Helper threads return their results through this.
    own_inbox: Sender<ToShardInbox>,
    /// Whether the replica runs on another thread.
    has_own_thread: bool,
    is_stopping: Cell<bool>,
    /// The tasks that wait for the stop, for a batch for the replica, for deferred work, and for a limited client.
    main: Sleeper,
    sender: Sleeper,
    worker: Sleeper,
    pacer: Sleeper,
    waiters: RefCell<CommandWaiters>,
    /// Queries and their parts, on their way to the replica. Each command runs only once at a time.
    queries: RefCell<VecDeque<ToReplicaInbox>>,
    handshakes: StalledHandshakes,
    /// Admits the connections to their TLS handshakes in arrival order.
    handshake_line: tokio::sync::Mutex<()>,
    /// The threads that look up the names of TLS clients.
    lookups: OnceCell<Rc<Workers>>,
    /// Checks Kerberos tickets, which needs the keytab and the replay cache on the disk.
    kerberos: OnceCell<Rc<Workers>>,
}

/// Lets one task wait for a condition that other tasks bring about.
#[derive(Default)]
struct Sleeper(Cell<Option<Waker>>);

impl Sleeper {
    async fn until(&self, holds: impl Fn() -> bool) {
        poll_fn(|cx| {
            if holds() {
                return Poll::Ready(());
            }
            self.0.set(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    fn wake_if(&self, holds: bool) {
        if holds && let Some(task) = self.0.take() {
            task.wake();
        }
    }
}

struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        clock::now()
    }
}

/// Runs a shard until the server stops.
pub(super) async fn run(
    number: u8,
    options: Arc<ShardOptions>,
    shared: Arc<SharedState>,
    start: (ServingState, Version),
    (own_inbox, inbox): (Sender<ToShardInbox>, Receiver<ToShardInbox>),
    to_replica: Sender<ToReplicaInbox>,
    has_own_thread: bool,
) {
    let leased = Arc::clone(&shared.core);
    set_lease(Box::new(move |now| leased.lease.poll(now)));
    let host = Rc::new(Host {
        shard: RefCell::new(Shard::new(number, options.core.clone(), shared.core.clone(), Rc::new(SystemClock), start)),
        number,
        options,
        shared,
        inbox: RefCell::new(inbox),
        own_inbox,
        has_own_thread,
        is_stopping: Cell::new(false),
        main: Sleeper::default(),
        sender: Sleeper::default(),
        worker: Sleeper::default(),
        pacer: Sleeper::default(),
        waiters: RefCell::default(),
        queries: RefCell::default(),
        handshakes: StalledHandshakes::default(),
        handshake_line: tokio::sync::Mutex::default(),
        lookups: OnceCell::new(),
        kerberos: OnceCell::new(),
    });
    spawn_local(host.clone().tick_loop());
    spawn_local(host.clone().send_loop(to_replica));
    spawn_local(host.clone().work_loop());
    spawn_local(host.clone().pace_loop());
    host.receive_loop().or(host.main.until(|| host.is_stopping.get())).await;
    host.drain().await;
}

impl Host {
    /// Passes an event to the shard, and ends the turn.
    fn turn<T>(self: &Rc<Self>, event: impl FnOnce(&mut Shard) -> T) -> T {
        let result = event(&mut self.shard.borrow_mut());
        self.end_turn();
        result
    }

    fn end_turn(self: &Rc<Self>) {
        let shard = &mut *self.shard.borrow_mut();
        if shard.is_behind() {
            self.drain_inbox(shard);
        }
        shard.end_turn();
        loop {
            if shard.wants_inbox() {
                self.drain_inbox(shard);
                shard.inbox_drained();
            } else if shard.widens_attention() && self.drain_inbox(shard) {
                shard.end_turn();
            } else {
                break;
            }
        }
        // The sender runs after the connections that are ready now, so their requests join the same batch.
        self.sender.wake_if(self.has_unsent(shard));
        self.worker.wake_if(shard.has_deferred());
        self.pacer.wake_if(shard.is_pacing());
        spin::expect(match shard.outlook() {
            // This thread may also have the sockets of other servers.
            Outlook::Crowd { .. } if !self.has_own_thread => Outlook::URGENT_CROWD,
            outlook => outlook,
        });
    }

    fn has_unsent(&self, shard: &Shard) -> bool {
        shard.has_outgoing() || !self.queries.borrow().is_empty()
    }

    async fn receive_loop(self: &Rc<Self>) {
        let mut messages = Vec::with_capacity(INBOX_BATCH_MAX);
        while poll_fn(|cx| self.inbox.borrow_mut().poll_recv_many(cx, &mut messages, INBOX_BATCH_MAX)).await.is_ok() {
            self.turn(|shard| messages.drain(..).for_each(|message| self.handle(shard, message)));
        }
    }

    /// Handles all messages that are in the inbox now. Returns whether there were any.
    fn drain_inbox(self: &Rc<Self>, shard: &mut Shard) -> bool {
        let (mut inbox, mut messages) = (self.inbox.borrow_mut(), Vec::new());
        let len = inbox.len();
        if len > 0 && inbox.try_recv_many(&mut messages, len).is_ok() {
            messages.into_iter().for_each(|message| self.handle(shard, message));
        }
        len > 0
    }

    fn handle(self: &Rc<Self>, shard: &mut Shard, message: ToShardInbox) {
        match message {
            ToShardInbox::Accepted(accepted, port_kind) => {
                let identities = vec![auth::ip_identity(accepted.peer.ip())];
                self.clone().adopt(shard, accepted, port_kind, identities);
            }
            ToShardInbox::Authenticated(accepted, identities) => {
                self.shared.per_address.try_add(accepted.peer.ip(), PortKind::Plain, 0);
                self.shared.add_connection(usize::from(self.number));
                self.clone().adopt(shard, accepted, PortKind::Plain, identities);
            }
            ToShardInbox::Query(query) => self.clone().answer_query(shard, query),
            ToShardInbox::QueryResult(query, result) => self.take_query_result(shard, query, result),
            ToShardInbox::Replica(message) => {
                self.is_stopping.update(|is_stopping| is_stopping || matches!(message, ToShard::Stop));
                self.main.wake_if(self.is_stopping.get());
                shard.handle(message);
            }
            // The end of the turn fetches the lease.
            ToShardInbox::LeaseRenewed => {}
            ToShardInbox::ListQuery(query, result, reply) => {
                let limits = (self.options.core.sessionless_timeout, self.shared.by_shard.len());
                result.continue_on(shard, query, limits, reply);
            }
            ToShardInbox::Text(ticket, text) => self.reply_to_waiters(shard, ticket, text),
            ToShardInbox::Inspect(command, reply) => self.inspect(shard, command, reply),
            ToShardInbox::Run(work) => work(shard),
        }
    }

    /// Sends batches and queries to the replica until that has stopped. Waits while its inbox is full.
    async fn send_loop(self: Rc<Self>, to_replica: Sender<ToReplicaInbox>) {
        loop {
            self.sender.until(|| self.has_unsent(&self.shard.borrow())).await;
            let batch = Some(self.turn(Shard::take_outgoing)).filter(|batch| !batch.is_empty());
            for message in batch.map(ToReplicaInbox::Shard).into_iter().chain(self.queries.take()) {
                if to_replica.send(message).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Runs the deferred work, and lets the executor poll for I/O before each budget.
    async fn work_loop(self: Rc<Self>) {
        loop {
            self.worker.until(|| self.shard.borrow().has_deferred()).await;
            yield_now().await;
            self.turn(Shard::run_deferred);
        }
    }

    async fn pace_loop(self: Rc<Self>) {
        loop {
            self.pacer.until(|| self.shard.borrow().is_pacing()).await;
            sleep(PACE_PERIOD).await;
            self.turn(Shard::pace);
        }
    }

    async fn tick_loop(self: Rc<Self>) {
        while !self.is_stopping.get() {
            sleep(self.options.core.tick_period()).await;
            let now = clock::now();
            self.shared.health_monitor.note_shard(self.number, now);
            self.shared.busy_times.note(Thread::Shard(self.number), now);
            // The batches that have not woken this shard keep old versions alive.
            self.turn(|shard| self.drain_inbox(shard));
            self.turn(Shard::tick);
            allocator::release_if_due();
            if self.number == 0 {
                self.report_nearly_full(self.shard.borrow().version());
            }
        }
    }

    /// Health checks need no login, so they show only what everybody may read.
    fn report_nearly_full(&self, version: &Version) {
        let core = &self.options.core;
        let mut znodes = top::nearly_full(version, core.client_buffer_bytes, core.value_bytes_max());
        let sight = Sight { view: Some(version), identities: &[], options: &core.auth };
        for path in znodes.iter_mut().filter_map(|znode| znode.path.as_mut()) {
            *path = sight.shown(path).into_owned();
        }
        self.shared.health_monitor.try_publish_nearly_full(znodes);
    }

    /// Waits up to `drain_timeout` for the remaining output to be sent, then closes all connections.
    async fn drain(&self) {
        let deadline = clock::now() + self.options.core.drain_timeout;
        while self.shard.borrow().connections().values().any(Connection::has_unsent) && clock::now() < deadline {
            sleep(Duration::from_millis(2)).await;
        }
        self.shard.borrow_mut().abort_all(|_| true, CloseReason::Stopping);
    }

    fn count(&self, counter: Counter, count: usize) {
        self.shard.borrow_mut().stats_mut().metrics.add(counter, count as u64);
    }
}
