//! The replica's state and event dispatch. It handles one event at a time and queues the resulting actions.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use self::ending::{Asker, Endings};
use self::ensemble::{Ensemble, LearnerRequest, SessionList};
pub use self::ensemble::{EnsembleOptions, Epochs};
use self::gather::Gathering;
use self::memory::Memory;
use self::stalled::{Origin, Stalled, StalledLines};
use super::batch::{Moments, OpenBatch, Published, ReplyKind, Segment};
use super::event::{Action, Event, Now, Options};
use super::message::{
    Ask, Connect, ConnectionId, Gathered, Part, Question, ReplicaReport, SessionReport, ShardBatch, ShardItem, ToShard,
    Write,
};
use super::snapshots::SnapshotTrigger;
use crate::ids::{SessionId, Zxid};
use crate::pipeline::{Done, Pipeline, Reopened, Request, Sink};
use crate::storage::core::Report;
use crate::time::{Instant, WallTime};
use crate::tree::Version;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;

/// Maximum pending queries. Above it the oldest is dropped, and its connection times out.
const ASKS_MAX: usize = 4096;

/// Log space reserved for creating and closing sessions, so that clients can still connect and read on a full disk.
const SESSION_RESERVE_BYTES: u64 = 4 << 20;

/// The log counts as full if a record of this length does not fit outside the reserve.
const SMALL_RECORD_LEN: usize = 4096;

/// Space that the log must offer in addition to its longest record, whatever its segment size. Otherwise that record,
/// and all after it, could wait forever.
pub const LOG_ROOM_BESIDES_BYTES: u64 = SESSION_RESERVE_BYTES;

/// A batch of this many log bytes is launched even if another is in flight.
const BATCH_COST_MAX: u64 = 4 << 20;

/// Maximum batches that a leader has in flight. Further writes collect in the next, larger batch.
const BATCHES_PROPOSED_MAX: usize = 4;

/// A batch that is launched but not yet published.
struct InFlight {
    /// The batch's last zxid. `None` once it is committed, or if it has no records and only keeps responses in order.
    last: Option<Zxid>,
    segments: Vec<Segment>,
    /// Number of `sync` requests that wait for a quorum to confirm the leader.
    unconfirmed_syncs: u32,
    /// The answer to a reconfiguration is in it, and the configuration is not saved yet.
    awaits_configuration: bool,
    snapshot_sessions: Option<Vec<(SessionId, i32)>>,
    launched: Instant,
    /// When its records were made.
    made: Moments,
}

/// A question that waits for the shards.
#[derive(Debug)]
struct Asked {
    ask: Ask,
    parts: Vec<Part>,
}

/// The state machine of one server. See the `replica` module documentation.
pub struct Replica {
    options: Options,
    /// The time of the current event.
    now: Now,
    /// `None` on a standalone server.
    ensemble: Option<Box<Ensemble>>,
    pipeline: Pipeline,
    open: OpenBatch,
    in_flight: VecDeque<InFlight>,
    gathering: Gathering,
    /// On a leader: creation times of records that are not yet durable locally, per batch. A quorum may commit them
    /// first.
    unlogged: VecDeque<(Zxid, Moments)>,
    /// The same on a follower: the last zxid, creation time and length of each run of records with equal times.
    unacknowledged: VecDeque<(Zxid, WallTime, u64)>,
    /// On a learner: requests taken from the shards in this turn.
    forwarded: u64,
    /// A snapshot that waits for the log to be durable through its version.
    snapshot_waiting: Option<(Version, SessionList)>,
    /// The newest zxid that clients may know of.
    published: Zxid,
    /// The tree version at `published`.
    published_version: Version,
    actions: VecDeque<Action>,

    /// Requests that wait for log space.
    stalled: StalledLines,
    /// Sessions being closed.
    endings: Endings,
    /// The time of the last tick, and the time before which no session expires; see [`Replica::expire`].
    ticked: Instant,
    expires_from: Instant,
    /// The space that the log guarantees and the space used, both as total batch cost since the start.
    log_admit_through: u64,
    log_given: u64,
    /// The log currently cannot grow beyond `log_admit_through`.
    log_full: bool,
    /// Writes are being refused for lack of space. Stays set until the log can grow again.
    is_out_of_room: bool,
    memory: Memory,
    /// Scratch buffer for the record that the pipeline is producing. Empty between records.
    record: Vec<u8>,

    /// By shard and slot: the number of the segment that holds the connection's newest write.
    last_segment: Vec<Vec<u64>>,
    segment_number: u64,

    trigger: SnapshotTrigger,
    snapshot_running: bool,
    containers_checked: Instant,
    asked: VecDeque<Asked>,
    stats: ReplicaReport,
}

impl Replica {
    /// Creates a standalone server from the recovered `pipeline`. Shards start with [`Replica::published_version`].
    pub fn new(options: Options, mut pipeline: Pipeline, now: Now) -> Self {
        assert!(options.shards > 0 && options.shards <= 256, "a server has 1 to 256 shards, not {}", options.shards);
        let version = pipeline.cut();
        let trigger = SnapshotTrigger::new(options.snapshot_txns_max, options.snapshot_bytes_max, options.seed);
        Self {
            open: OpenBatch::new(options.shards),
            in_flight: VecDeque::new(),
            gathering: Gathering::default(),
            unlogged: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            forwarded: 0,
            snapshot_waiting: None,
            ensemble: None,
            published: version.zxid(),
            published_version: version,
            actions: VecDeque::new(),
            stalled: StalledLines::default(),
            endings: Endings::default(),
            ticked: now.instant,
            expires_from: now.instant,
            log_admit_through: 0,
            log_given: 0,
            log_full: false,
            is_out_of_room: false,
            memory: Memory::default(),
            record: Vec::new(),
            last_segment: vec![Vec::new(); options.shards],
            segment_number: 1,
            trigger,
            snapshot_running: false,
            containers_checked: now.instant,
            asked: VecDeque::new(),
            stats: ReplicaReport::default(),
            options,
            now,
            pipeline,
        }
    }

    /// The version that shards begin with.
    pub fn published_version(&self) -> &Version {
        &self.published_version
    }

    /// Handles one event. The caller must then poll the actions.
    pub fn handle(&mut self, now: Now, event: Event) {
        self.time_passed(now);
        match event {
            Event::Shard(batch) => self.handle_shard(now, batch),
            Event::Log(report) => self.handle_report(now, report),
            Event::Reloaded(state) => self.handle_truncated(now, *state),
            Event::Tick => self.handle_tick(now),
            Event::Configured => self.handle_configured(now),
            Event::ConfigureFailed => self.handle_configure_failed(now),
            Event::Notification { from, bytes } => self.handle_notification(now, from, &bytes),
            Event::PeerConnected(peer) => self.handle_peer(now, peer, true),
            Event::PeerLost(peer) => self.handle_peer(now, peer, false),
            Event::LinkOpened(link, peer) => self.handle_link_opened(now, link, peer),
            Event::LinkBytes(link, bytes) => self.handle_link_bytes(now, link, &bytes),
            Event::LinkProgress(link) => self.handle_link_progress(now, link),
            Event::LinkSent(link) => self.handle_link_sent(now, link),
            Event::LinkClosed(link) => self.handle_link_closed(link),
            Event::MemberAddresses(server, addresses) => self.handle_member_addresses(now, server, &addresses),
            Event::LeaderConnected(dial) => self.handle_leader_connected(now, dial),
            Event::LeaderBytes(dial, bytes) => self.handle_leader_bytes(now, dial, &bytes),
            Event::LeaderLost(dial) => self.handle_leader_lost(dial),
        }
        self.drive(now);
    }

    fn handle_report(&mut self, now: Now, report: Report) {
        match report {
            Report::Durable { through, .. } => self.handle_durable(now, through),
            Report::Room { admit_through, full } => self.handle_room(now, admit_through, full),
            Report::SnapshotDone(done) => {
                self.note_snapshot_len(done.len);
                self.snapshot_ended();
            }
            Report::SnapshotFailed { .. } => self.snapshot_ended(),
            Report::EpochsSaved => self.handle_epochs_saved(now),
            Report::EpochsFailed { .. } => self.handle_epochs_failed(now),
            Report::TruncateImpossible { .. } => self.handle_truncate_impossible(now),
            Report::Kept { .. } => self.tell_kept(),
            Report::Installed { zxid } => self.handle_installed(now, zxid),
            Report::InstallFailed { zxid, .. } => self.handle_install_failed(now, zxid),
            // `Event::Reloaded` follows a truncation. The caller stops the replica when the log has failed or closed.
            Report::Truncated { .. } | Report::Purged { .. } | Report::Failed(_) | Report::Closed => {}
        }
    }

    fn snapshot_ended(&mut self) {
        self.snapshot_running = false;
        self.stats.snapshot_count += 1;
    }

    /// Launches the open batch unless it has to wait. Call it after handling all available events, so that writes that
    /// arrived together are committed together.
    pub fn settle(&mut self, now: Now) {
        self.time_passed(now);
        self.continue_endings(now);
        let is_held = self.in_flight.is_empty() && self.gathering.holds(self.open.records, now.instant);
        if !is_held && self.in_flight.len() < self.batches_in_flight_max() && !self.open.is_empty() {
            self.launch(now);
        }
        self.publish_ready();
        self.drive(now);
        self.end_turn_of_election(now);
        self.keep_log();
        self.flush_links();
        self.flush_learner(now);
        self.measure_forwarded();
        self.update_lease();
    }

    /// The deadline for the next tick, in addition to the periodic ones.
    pub fn next_timer(&self) -> Option<Instant> {
        self.timer_of_ensemble().into_iter().chain(self.gathering.held_until()).min()
    }

    /// A standalone server has one batch in flight while the next collects writes (see `gather`). A leader has more,
    /// because reaching a quorum takes longer than a disk sync.
    fn batches_in_flight_max(&self) -> usize {
        if self.ensemble.is_some() { BATCHES_PROPOSED_MAX } else { 1 }
    }

    /// The next thing to do.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// Whether everything that was accepted is durable and published.
    pub fn is_drained(&self) -> bool {
        let is_ending = || self.endings.has_askers() || self.endings.has_begun_any(self.pipeline.sessions());
        self.in_flight.is_empty() && self.open.is_empty() && self.stalled.is_empty() && !is_ending()
    }
}

mod commit;
mod ending;
mod ensemble;
mod gather;
mod memory;
mod meter;
mod requests;
mod stalled;
#[cfg(test)]
mod tests;
mod upkeep;
