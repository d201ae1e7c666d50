//! The settings and limits of a shard.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::clients::WRITE_BYTES_MIN;
use super::limits::connection_throttle::ConnectionThrottle;
use super::limits::rate::Limit;
use crate::pipeline;

/// Apache's default for `jute.maxbuffer`.
pub const FRAME_BYTES_MAX: usize = 0xf_ffff;

/// Options of a shard.
#[derive(Clone, Debug)]
pub struct Options {
    /// Maximum request size in bytes (`jute.maxbuffer`).
    pub frame_bytes_max: usize,
    /// The maximum total size of all shards' requests that wait for the disk, in bytes. It is lower while little memory
    /// is free. Beyond its part, a shard stops reading from connections that would add more.
    pub queued_bytes_max: usize,
    /// The memory for unsent responses, unsent events and unhandled requests on all shards, in bytes. It is lower while
    /// [little is free](super::Shared::report_memory).
    pub buffered_bytes_max: usize,
    /// The memory for the watches of all shards, in bytes.
    pub watch_bytes_max: usize,
    /// Once a turn has visited this many watches, the remaining changes fire in bursts. A visit takes time even if it
    /// produces no event.
    pub watch_visits_max: usize,
    /// How much of a list or a `multiRead` a shard builds without serving its other clients. It builds the rest in
    /// slices. The unit is the work of listing one byte.
    pub read_bytes_at_once: usize,
    /// The limits of a `multiRead`.
    pub multi_read: pipeline::read::MultiReadLimits,
    /// The extensions of ClickHouse Keeper. A member offers their writes only while its replica allows that.
    pub keeper: pipeline::read::KeeperOffer,
    /// The availability zone that ClickHouse reads to prefer a near member, or "" (`zoo.availabilityZone`).
    pub zone: String,
    /// A request that has waited longer than this fails with `THROTTLEDOP` (`throttled_op_wait_time`).
    pub throttled_op_wait: Option<Duration>,
    /// Limits the rate of connect requests (`connection_throttle_tokens`).
    pub connection_throttle: Option<Arc<ConnectionThrottle>>,
    /// Seed of the watch table's hash.
    pub hash_seed: u64,
    /// Authentication and access control.
    pub auth: pipeline::auth::Options,
    /// A client must authenticate with one of these schemes before it sends other requests (`enforce.auth.schemes`). If
    /// the set is empty, no authentication is required.
    pub enforced_schemes: BTreeSet<String>,
    /// Whether a client may stay connected after its SASL login has failed (`allowSaslFailedClients`). The client
    /// remains unauthenticated. This option has no effect if SASL is enforced.
    pub sasl_failed_allowed: bool,
    /// How long a connection may take to establish a session. Once a connection has a session, the server closes the
    /// connection if it is silent for the session timeout plus this value.
    pub sessionless_timeout: Duration,
    /// Whether clients may connect while this server leads (`leaderServes`).
    pub leader_serves: bool,
    /// The length of a tick in milliseconds.
    pub tick_ms: u32,
    /// How long closing a connection or stopping the server may take.
    pub drain_timeout: Duration,
    /// While several clients write, no further write of a client starts if this many bytes of its writes are unanswered
    /// (`zoo.fairShare`). A write counts as at least [`WRITE_BYTES_MIN`]. The share grows with the leader's distance.
    pub share_bytes: usize,
    /// The limits that apply from the start (`zoo.limit.N`).
    pub limits: Vec<Limit>,
    /// The longest response that clients accept, in bytes, for the warning about long lists (`zoo.clientMaxBuffer`).
    pub client_buffer_bytes: usize,
    /// A connection's requests are not executed while this many bytes of its output are unsent.
    pub unsent_pause_bytes: usize,
    /// How long one connection or job may occupy the shard.
    pub time_slice: Duration,
}

impl Options {
    /// About the most data of a znode that clients can both write and read.
    pub fn value_bytes_max(&self) -> usize {
        self.frame_bytes_max.min(self.client_buffer_bytes)
    }

    /// The interval of periodic work: a quarter of a tick, within bounds.
    pub fn tick_period(&self) -> Duration {
        Duration::from_millis(u64::from((self.tick_ms / 4).clamp(20, 500)))
    }

    /// A write below this size needs no share, if it is its connection's only unanswered request.
    pub(crate) fn lone_bytes_max(&self) -> usize {
        (self.share_bytes / 64).min(4 << 10)
    }

    /// Until a turn's output has this size, each watcher gets its own copy of an event. After that, the watchers share
    /// one. By default, the copies take about 3 ms.
    pub(crate) const fn copied_bytes_max(&self) -> usize {
        self.watch_visits_max.saturating_mul(32)
    }

    /// The work of one step of a long read. By default, that takes at most half a time slice.
    pub(crate) const fn read_step_bytes(&self) -> usize {
        self.read_bytes_at_once / 4
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            frame_bytes_max: FRAME_BYTES_MAX,
            queued_bytes_max: 256 << 20,
            buffered_bytes_max: 1 << 30,
            watch_bytes_max: 1 << 30,
            watch_visits_max: 16 << 10,
            // This takes at most 2 ms.
            read_bytes_at_once: 256 << 10,
            multi_read: pipeline::read::MultiReadLimits::DEFAULT,
            keeper: pipeline::read::KeeperOffer::new(&pipeline::Options::default(), FRAME_BYTES_MAX as u32),
            zone: String::new(),
            throttled_op_wait: None,
            connection_throttle: None,
            hash_seed: 0,
            auth: pipeline::auth::Options::default(),
            enforced_schemes: BTreeSet::new(),
            sasl_failed_allowed: false,
            sessionless_timeout: Duration::from_secs(10),
            leader_serves: true,
            tick_ms: 2000,
            drain_timeout: Duration::from_millis(500),
            share_bytes: 512 * WRITE_BYTES_MIN,
            limits: Vec::new(),
            client_buffer_bytes: FRAME_BYTES_MAX,
            unsent_pause_bytes: 1 << 20,
            // Thousands of short requests fit into a slice, so the polls between the slices cost little.
            time_slice: Duration::from_millis(1),
        }
    }
}
