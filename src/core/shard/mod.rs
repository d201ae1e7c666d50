//! A shard: the state machine that serves a share of the clients, from its own version of the tree and its own watches.
//!
//! Bytes from clients and messages from the replica go in. Responses and a batch for the replica come out. The shard has
//! no tasks, and never blocks. It reaches the world only through [`Clock`] and [`Socket`], so the server and the
//! simulator run the same code. Whichever of them runs the shard is its *host*.
//!
//! | folder or file | purpose |
//! |---|---|
//! | `connection/` | the state of one connection, its buffers, their memory and its life cycle |
//! | `requests/` | admits and executes requests, and logs the slow ones |
//! | `commits/` | turns committed batches into watch events and responses |
//! | `attention`, `attention_level` | which batches must wake the shard |
//! | `outlook` | what the shard waits for, so that its host can poll or let input gather |
//! | `wait`, `schedule` | why a connection waits; resumes it, and runs deferred work within one budget |
//! | `keeper` | ClickHouse's feature flags and framing |
//! | `lease` | silences the shard while the server has no lease |
//! | `clients/` | a fair share for each client, and the limits that an operator sets |
//! | `limits/` | the limits on load that `clients/` and `connection/` apply |
//! | `stats/` | counters and latencies |
//!
//! After it has passed events to the shard, the host must:
//!
//! 1. call [`Shard::end_turn`], which sends each connection's output with one write;
//! 2. while [`Shard::wants_inbox`], pass on all of the replica's messages, and call [`Shard::inbox_drained`];
//! 3. if [`Shard::widens_attention`], pass on those messages too, and begin again;
//! 4. pass [`Shard::take_outgoing`] to the replica;
//! 5. if [`Shard::has_deferred`], poll its sockets, and then call [`Shard::run_deferred`];
//! 6. while [`Shard::is_pacing`], call [`Shard::pace`] every [`PACE_PERIOD`].

mod attention;
mod attention_level;
mod clients;
mod commits;
mod connection;
mod host;
mod invariants;
mod keeper;
mod lease;
mod limits;
mod options;
mod outlook;
mod requests;
mod schedule;
mod shared;
mod stats;
#[cfg(test)]
mod tests;
mod wait;

use std::mem;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::pipeline::read::{KeeperOffer, ListCache};
use crate::replica::message::{CloseReason, ConnectionId, ServingState, ShardBatch, ToShard};
use crate::time::Instant;
use crate::tree::Version;
use crate::watch::WatchTable;

use clients::Clients;
pub use clients::WRITE_BYTES_MIN;
use connection::memory::MemoryUsage;
pub use connection::{Connection, Slots};
pub use host::{Clock, Interest, Login, Sent, Socket};
use lease::LeaseCopy;
pub use limits::connection_throttle;
pub use limits::name::{ClientName, InvalidName};
pub use limits::rate::{LIMITS_MAX, Limit, Limits, TooManyLimits};
pub use options::{FRAME_BYTES_MAX, Options};
use requests::LongReads;
pub use schedule::PACE_PERIOD;
use schedule::Schedule;
pub use shared::{Lease, Shared};
pub use stats::{BYTES_PER_REQUEST, ConnectionStats, ReadMeter, Sample, ShardStats, TRAFFIC_SPAN_MAX, Traffic};
use stats::{Sampler, Turn};

/// Size of a frame's length prefix. Apache's size metrics exclude it.
const LENGTH_FIELD_LEN: usize = 4;

/// A cached list that nobody reads stays for this long, and at most twice as long.
const LISTS_KEPT: Duration = Duration::from_secs(10);

/// See the module documentation.
pub struct Shard {
    number: u8,
    options: Options,
    shared: Arc<Shared>,
    clock: Rc<dyn Clock>,
    serving_state: ServingState,
    /// When `serving_state` last changed.
    since: Instant,
    last_tick: Instant,
    /// This thread's last pause, as of the last tick.
    pause: Range<Instant>,
    /// The part of `options.keeper` that is offered now.
    keeper: KeeperOffer,
    lease: LeaseCopy,
    version: Version,
    watches: WatchTable,
    lists: ListCache,
    /// When `lists` last forgot those that nobody reads.
    lists_swept: Instant,
    /// The reads whose responses are being built in slices.
    long_reads: LongReads,
    connections: Slots<Connection>,
    clients: Clients,
    /// The slots of the connections that the next flush must visit.
    dirty: Vec<u32>,
    /// The slots of the connections that were closed in this turn.
    closed: Vec<u32>,
    schedule: Schedule,
    /// The next batch for the replica.
    outgoing: ShardBatch,
    /// The number of writes since the last read.
    writes_in_row: u32,
    memory: Rc<MemoryUsage>,
    turn: Turn,
    stats: ShardStats,
    sampler: Sampler,
}

impl Shard {
    /// Creates the shard with the given `number`, without connections.
    pub fn new(
        number: u8,
        options: Options,
        shared: Arc<Shared>,
        clock: Rc<dyn Clock>,
        (serving_state, version): (ServingState, Version),
    ) -> Self {
        let memory = Rc::new(MemoryUsage::new(&options, shared.clone()));
        let mut watches = WatchTable::new(options.hash_seed);
        let is_first = shared.attention[usize::from(number)].watched.set(watches.begin_filter()).is_ok();
        assert!(is_first, "a server has two shards with the number {number}");
        Self {
            number,
            serving_state,
            since: clock.now(),
            last_tick: clock.now(),
            pause: Range::default(),
            keeper: options.keeper,
            lease: LeaseCopy::new(serving_state),
            version,
            watches,
            lists: ListCache::new(memory.cached_bytes_max()),
            lists_swept: clock.now(),
            long_reads: LongReads::new(number, shared.clone()),
            connections: Slots::default(),
            clients: Clients::new(options.share_bytes, shared.clone()),
            dirty: Vec::new(),
            closed: Vec::new(),
            schedule: Schedule::default(),
            outgoing: ShardBatch::default(),
            writes_in_row: 0,
            memory,
            turn: Turn::default(),
            stats: ShardStats::default(),
            sampler: Sampler::new(options.hash_seed ^ u64::from(number), clock.now()),
            options,
            shared,
            clock,
        }
    }

    /// Handles a message from the replica.
    pub fn handle(&mut self, message: ToShard) {
        match message {
            ToShard::Published(published) => self.publish(&published),
            ToShard::Disconnect(id, reason) => self.abort(id, reason),
            ToShard::SessionMoved(id) => self.on_session_moved(id),
            ToShard::ServingState(serving_state, version) => self.change_role(serving_state, version),
            ToShard::RoleChanged(serving_state) => self.continue_as(serving_state),
            ToShard::KeeperWrites(are_known) => self.offer_keeper_writes(are_known),
            ToShard::Stop => {}
        }
    }

    /// Changes the role, but keeps the connections, unless this is now a leader that serves no clients.
    fn continue_as(&mut self, serving_state: ServingState) {
        (self.serving_state, self.since) = (serving_state, self.clock.now());
        self.clients.window.expire();
        if serving_state == ServingState::Leading && !self.options.leader_serves {
            self.abort_all(Connection::has_asked_for_session, CloseReason::LeaderServesNobody);
        }
    }

    /// Closes the connections of all sessions, as Apache does, because the outcome of their unanswered requests is unknown.
    /// The others stay, so that an election does not fail a probe.
    fn change_role(&mut self, serving_state: ServingState, version: Version) {
        // Send the responses that were published before, such as the one to the `reconfig` that caused the change.
        self.flush_dirty();
        let has_lost_leader = serving_state.is_leaderless() && !matches!(self.serving_state, ServingState::ReadOnly);
        let reason = if has_lost_leader { CloseReason::NoLeader } else { CloseReason::LeaderChanged };
        self.serving_state = serving_state;
        self.since = self.clock.now();
        self.version = version;
        self.lease = LeaseCopy::new(serving_state);
        self.clients.window.expire();
        self.abort_all(Connection::has_asked_for_session, reason);
    }

    /// Whether something waits to be passed to the replica.
    #[inline]
    pub fn has_outgoing(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Takes the batch for the replica. Connections may wait for that, so end the turn afterwards.
    pub fn take_outgoing(&mut self) -> ShardBatch {
        let next = self.outgoing.successor();
        mem::replace(&mut self.outgoing, next)
    }

    /// The server's role.
    pub const fn serving_state(&self) -> ServingState {
        self.serving_state
    }

    /// When the server took its current role.
    pub const fn role_since(&self) -> Instant {
        self.since
    }

    /// The version of the tree that reads see.
    pub const fn version(&self) -> &Version {
        &self.version
    }

    /// The watches. A watcher's number is its connection's slot.
    pub const fn watches(&self) -> &WatchTable {
        &self.watches
    }

    /// The memory of the cached lists.
    pub const fn cached_list_bytes(&self) -> usize {
        self.lists.bytes()
    }

    /// Adapts the cache of lists to the free memory, and to what clients read.
    fn trim_lists(&mut self, now: Instant) {
        self.lists.limit(self.memory.cached_bytes_max());
        if now.since(self.lists_swept) >= LISTS_KEPT {
            self.lists.forget_unused();
            self.lists_swept = now;
        }
    }

    /// All connections, by slot.
    pub const fn connections(&self) -> &Slots<Connection> {
        &self.connections
    }

    /// Looks up a connection. Returns `None` once it is removed.
    #[inline]
    pub fn connection(&self, id: ConnectionId) -> Option<&Connection> {
        self.connections.get(id.slot).filter(|connection| connection.id == id)
    }

    /// The shard's metrics, which the host may add to or reset.
    pub const fn stats_mut(&mut self) -> &mut ShardStats {
        &mut self.stats
    }
}
