//! A simulated server: a machine with a disk, clocks and at most one process. The process consists of the real
//! [`Replica`], the real [`LogCore`] and the real shards ([`Host`]). Each of them is scheduled separately, as if it
//! had its own thread.
//!
//! This file does what `src/runtime/server/replica_loop` and `src/runtime/server/log_thread.rs` do, without threads.
//!
//! Fault model:
//! - A process can crash between any two steps: handling an event, performing an action, a step of the log core, a disk
//!   completion. After a kill, all written data survives. After a power cut, synced data survives, plus any subset of
//!   the other sectors, names and lengths (`zoo_core::storage::sim_disk`).
//! - A process can shut down cleanly, at any time and in any role.
//! - A process can be suspended for longer than any timeout. Messages sent to it meanwhile are queued.
//! - A disk can be slow, hang, be full for a while, or corrupt a file ([`crate::rot`]).
//!   A write or a sync can also fail. The process then exits, and writes in flight may or may not survive.
//! - Each server has its own clocks. The monotonic clock drifts by up to 2 %, and the wall clock is off by minutes and
//!   jumps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::{Epoch, SessionId, Zxid};
use zoo_core::replica::event::{Action, DialId, Event, LinkId, Options};
use zoo_core::replica::message::{ServingState, ToShard};
use zoo_core::replica::{Intake, MemoryReport, Now, PORTION_MIN, Replica, USUAL_RECORD_LEN, ceiling};
use zoo_core::shard::Shared;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::{Disk, DiskError};
use zoo_core::storage::engine::{Command, LogCore, Report, RoomState};
use zoo_core::storage::epochs::EpochChange;
use zoo_core::storage::log::{Batch, BatchBuilder};
use zoo_core::storage::recovery;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree;
use zoo_core::tree::Tree;
use zoo_core::wire::acl::AclList;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::trust::Trust;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader, TxnRecord};
use zoo_runtime::server::options::ConfigStore;

use crate::addresses::Addresses;
use crate::apache::RECORD_LEN_MAX;
use crate::clock::Clock;
use crate::faults::snapshots;
use crate::files::Configurations;
use crate::folder::Folder;
use crate::hangs::{self, Hangs};
use crate::host::Host;
use crate::mirror;
use crate::network::{Life, StreamId};
use crate::plan::Sabotage;
use crate::random::Random;
use crate::rot::Rot;
use crate::start::Markers;
use crate::world::{Due, Mend, STEPS_AT_ONCE_MAX, World};

const SNAPSHOTS_RETAINED: usize = 3;

/// The time after which the operator kills a process that is still shutting down.
pub const SHUTDOWN_MAX: u64 = 2_000_000;

/// The interval between two ticks of the log, and between two checks for a hung disk.
const LOG_TICK: Duration = Duration::from_millis(50);

/// The longest time that a thread takes to wake up.
pub const WAKE_UP_MAX: u64 = 20_000;

/// The log space for sessions. It is scaled down with the records, so that short runs fill segments and volumes.
const SESSION_RESERVE_BYTES: u64 = 4 * RECORD_LEN_MAX as u64;

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Crash {
    /// The machine stays up, so all written data survives.
    Kill,
    /// The machine loses power. Unsynced data may survive completely, partly or not at all.
    PowerCut,
}

pub struct Server {
    pub device: SimDisk,
    pub life: Life,
    pub process: Option<Process>,
    pub clock: Clock,
    /// The process is suspended until this time.
    pub paused_until: u64,
    /// The process crashes after this many more steps.
    pub crash_after: Option<(u32, Crash)>,
    pub rot: Rot,
    pub markers: Markers,
    /// The wall-clock times of its starts, in milliseconds.
    pub start_times: BTreeSet<i64>,
    /// Its machine has power.
    pub is_powered: bool,
    /// The operator is about to start the server.
    pub is_starting: bool,
    /// The server has served clients at least once.
    pub has_served: bool,
    /// The server's trust state when it last ran, or after its data was changed.
    pub trust: Trust,
    /// The currentEpoch that the server has last read or saved.
    pub current_epoch: Epoch,
    /// The acceptedEpoch that the server has last read, or asked its disk to save.
    pub accepted_epoch: Epoch,
    /// The server is not started before this time.
    pub back_at: u64,
    /// The backup of the log: its last zxid and its files.
    pub log_copy: Option<(Zxid, BTreeMap<String, Vec<u8>>)>,
    /// The server has diverged, and the operator is about to discard its data.
    pub is_discard_due: bool,
    /// Whether the operator keeps the server down instead of restarting it.
    pub is_kept_down: bool,
    /// The factor by which its disk is slowed down.
    pub disk_slowness: u64,
    /// The most that its files can take on each of its volumes, because of a neighbor.
    pub left_by_neighbor: [u64; 2],
    /// Whether anything but its own files has ever taken its disk space.
    pub was_crowded: bool,
    /// No disk operation completes before this time.
    pub disk_hangs_until: u64,
    /// The configurations in this server's files: the committed one, and a newer proposed one. `None` until the
    /// configuration first changes.
    pub configurations: Option<Configurations>,
    /// A temporary folder with the server's zoo.cfg and dynamic files. `None` unless the run uses real files.
    pub folder: Option<Folder>,
}

impl Server {
    pub fn new(seed: u64, clock: Clock) -> Self {
        Self {
            device: SimDisk::new(seed),
            life: 0,
            process: None,
            clock,
            paused_until: 0,
            crash_after: None,
            rot: Rot::default(),
            markers: Markers::default(),
            start_times: BTreeSet::new(),
            is_powered: true,
            is_starting: false,
            has_served: false,
            trust: Trust::Empty,
            current_epoch: Epoch(0),
            accepted_epoch: Epoch(0),
            back_at: 0,
            log_copy: None,
            is_discard_due: false,
            is_kept_down: false,
            disk_slowness: 1,
            left_by_neighbor: [u64::MAX; 2],
            was_crowded: false,
            disk_hangs_until: 0,
            configurations: None,
            folder: None,
        }
    }

    /// The server's current role, or `None` if its process is not running.
    pub fn serving_state(&self) -> Option<ServingState> {
        Some(self.process.as_ref()?.shards[0].shard.serving_state())
    }

    pub fn is_serving(&self) -> bool {
        let serving =
            [ServingState::Standalone, ServingState::Leading, ServingState::Following, ServingState::Observing];
        self.serving_state().is_some_and(|serving_state| serving.contains(&serving_state))
    }

    /// How many times the running process has slowed down its commits for a joining voter.
    pub fn slowdowns(&self) -> u64 {
        let counter = zoo_core::metrics::Counter::WriteSlowdowns;
        self.process.as_ref().and_then(|process| process.replica.metrics().counter(counter)).unwrap_or(0)
    }
}

/// See the module documentation.
pub struct Process {
    pub replica: Replica,
    pub inbox: VecDeque<Event>,
    intake: Intake,
    pub is_replica_due: bool,
    next_log_tick: Instant,
    /// When the replica's timer fires next.
    timer_at: Option<Instant>,
    /// The batches that [`Sabotage::EpochBeforeHistory`] has reported as durable but not yet written.
    pub delayed_batches: Vec<Batch>,
    /// The truncation that [`Sabotage::SkippedTruncation`] will report after the pending saves of the epochs.
    pub skipped_truncation: Option<Zxid>,
    /// `None` only while the log is reloaded after a truncation.
    core: Option<LogCore>,
    pub disk: SimDisk,
    commands: VecDeque<LogWork>,
    is_log_due: bool,
    is_disk_due: bool,
    pub shards: Vec<Host>,
    pub shared: Arc<Shared>,
    pub is_shard_due: Vec<bool>,
    /// Whether learners may connect.
    pub is_listening: bool,
    pub next_link: u32,
    pub links: BTreeMap<LinkId, StreamId>,
    /// Links that are waiting for a part of the log to be read.
    pub reading: BTreeSet<LinkId>,
    pub dials: BTreeMap<DialId, Option<StreamId>>,
    /// The number of records that went to the log since the last snapshot.
    pub logged_since_snapshot: u64,
    /// Whether the log has reported that the disk is full.
    pub is_full: bool,
    /// Whether the disk has had a limit at any time since this process started. If so, the log records that were kept for
    /// learners may have been purged.
    pub was_limited: bool,
    /// The zxid in the latest `Command::Keep`. That command tells the log core to keep all records after this zxid.
    kept_after: Option<Zxid>,
    /// The zxid in the latest `Command::Measure`.
    pub measured: Option<Zxid>,
    /// The records through this zxid may have been purged before the log core was told to keep them.
    pub purgeable_through: Zxid,
    /// The writes of currentEpoch that the disk has not yet confirmed. The next field, `current`, is the last saved
    /// value.
    pub saving: VecDeque<Option<Epoch>>,
    current: Option<Epoch>,
    /// The production code's store for configuration files. `None` unless the run has real files.
    pub config_store: Option<Arc<dyn ConfigStore>>,
    pub addresses: Option<Addresses>,
    /// The state for simulating a disk that hangs. `None` if this run does not simulate hangs.
    hangs: Option<Hangs>,
    /// The extra delay of the next disk operation. It simulates the slow installation of a snapshot.
    install_time: u64,
    /// Set once the replica has stopped, while the log closes: whether all saves of the epochs have succeeded since.
    pub shutdown: Option<bool>,
}

/// Encodes a hand-made transaction record, such as one that is already in the log when the run starts.
pub fn record(zxid: Zxid, op: OpCode, txn: Txn<'_>) -> Vec<u8> {
    let header = TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallTime(0), op };
    let mut bytes = Vec::new();
    TxnRecord { header, txn, digest: None }.encode(&mut bytes);
    bytes
}

/// An item in the log thread's queue.
enum LogWork {
    Core(Command),
    Save(Configurations),
    Free(Box<Tree>),
}

const CORE: &str = "a process has a log core";

impl Process {
    /// The replica's trust state, unless a save that may change it is pending.
    pub fn saved_trust(&self) -> Option<Trust> {
        self.saving.is_empty().then(|| self.replica.trust())
    }

    fn core_mut(&mut self) -> &mut LogCore {
        self.core.as_mut().expect(CORE)
    }
}

impl World {
    /// The server that leads the newest epoch.
    pub fn leader(&self) -> Option<usize> {
        let leads = |server: &usize| self.servers[*server].serving_state() == Some(ServingState::Leading);
        (0..self.servers.len()).filter(leads).max_by_key(|server| self.servers[*server].current_epoch)
    }

    pub fn recovery_options(&self) -> recovery::Options {
        recovery::Options {
            threads: 0,
            is_member: self.plan.is_ensemble(),
            history_records_max: self.plan.history_max,
            history_bytes_max: 1 << 20,
            tree: tree::Options { recent_bytes_max: mirror::recent_bytes_max(&self.plan), ..tree::Options::default() },
        }
    }

    pub fn storage_options(&self) -> zoo_core::storage::engine::Options {
        zoo_core::storage::engine::Options {
            segment_len: self.plan.segment_len,
            record_len_max: RECORD_LEN_MAX,
            snapshots_retained: SNAPSHOTS_RETAINED,
            keeps_log_for_learners: self.plan.is_ensemble(),
            usual_record_len: USUAL_RECORD_LEN,
            reserve: SESSION_RESERVE_BYTES,
            ..Default::default()
        }
        .checked()
    }

    pub fn replica_options(&self, seed: u64) -> Options {
        let shard = zoo_core::shard::Options { tick_ms: self.plan.tick_ms, ..Default::default() };
        Options {
            shards: self.plan.shards,
            snapshot_txns_max: Some(self.plan.snapshot_txns_max),
            snapshot_bytes_max: 0,
            container_check_interval_ms: 60_000,
            containers_per_minute_max: 10_000,
            tick_period: shard.tick_period(),
            drain_timeout: shard.drain_timeout,
            seed,
        }
    }

    /// Writes the transactions that are on the disks before the run starts. With `plan.grown`, only the formerly
    /// standalone server has transactions. With `plan.past`, every disk gets one transaction of epoch 1.
    pub fn remember(&mut self) {
        if let Some(grown) = self.plan.grown {
            let records = (1..=grown.records).map(|counter| {
                let (path, zxid) = (format!("/old{counter}"), Zxid::new(Epoch(0), counter));
                let (kind, acl) = (CreateKind::Persistent, AclList::OPEN);
                let create = CreateTxn { path: path.into(), data: None, acl, kind, parent_cversion: counter as i32 };
                (zxid, record(zxid, OpCode::CREATE, Txn::Create(create)))
            });
            let records: Vec<_> = records.collect();
            return self.write_past(grown.server, &records, None);
        }
        let Some(counter) = self.plan.past else { return };
        let zxid = Zxid::new(Epoch(1), counter);
        let record = record(zxid, OpCode::CREATE_SESSION, Txn::CreateSession { timeout_ms: 1000 });
        for server in 0..self.servers.len() {
            self.write_past(server, &[(zxid, record.clone())], Some(Epoch(1)));
        }
    }

    /// Writes the initial content of one server's disk. `epoch` is `None` if that server ran standalone before.
    fn write_past(&mut self, server: usize, records: &[(Zxid, Vec<u8>)], epoch: Option<Epoch>) {
        self.fit_volume(server);
        let mut disk = self.servers[server].device.clone();
        let empty = recovery::recover(&mut disk, &self.recovery_options(), &mut |_| {}).expect("an empty disk");
        let mut core = LogCore::open(&mut disk, self.storage_options(), &empty.log, 1).expect("a healthy disk");
        let mut batch = BatchBuilder::new();
        records.iter().for_each(|(zxid, bytes)| batch.push(*zxid, bytes));
        core.handle(Command::Append(batch.finish().expect("at least one record")));
        if epoch.is_some() {
            core.handle(Command::SaveEpochs(EpochChange { accepted: epoch, current: epoch, ..EpochChange::default() }));
        }
        core.handle(Command::Close);
        let mut done = Vec::new();
        while !core.has_ended() {
            while core.step(&mut disk) {}
            disk.wait(true, &mut done).expect("a healthy disk");
            done.drain(..).for_each(|completion| core.complete(completion));
        }
        for (zxid, bytes) in records {
            let appended = self.ledger.appended(server, *zxid, bytes);
            self.check(appended);
            self.ledger.durable(server, *zxid);
        }
    }

    /// The operator starts a server.
    pub fn start(&mut self, server: usize) {
        let own = &mut self.servers[server];
        own.is_starting = false;
        if own.process.is_some() || own.is_kept_down {
            return;
        }
        if own.back_at > self.now {
            own.is_starting = true;
            let delay = own.back_at - self.now;
            return self.at(delay, Due::Start { server });
        }
        own.is_powered = true;
        own.life += 1;
        let life = own.life;
        own.device.set_copies_on_write(self.plan.copies_on_write);
        let mut disk = own.device.clone();
        self.fit_volume(server);
        let loaded = self.load_files(server);
        match self.recover(server, &mut disk) {
            Ok((core, replica)) => {
                let (serving_state, version) = (replica.serving_state(), replica.published_version().clone());
                if serving_state == ServingState::Standalone {
                    let shown = self.ledger.shown(server, &version);
                    self.check(shown);
                    self.ledger.applied(server, version.zxid(), self.now);
                }
                let shared = Arc::new(Shared::new(self.plan.shards, version.zxid()));
                let now = self.servers[server].clock.instant(self.now);
                let host =
                    |number| Host::new(&self.plan, number, shared.clone(), now, (serving_state, version.clone()));
                let shards: Vec<Host> = (0..self.plan.shards).map(host).collect();
                let process = Process {
                    replica,
                    inbox: VecDeque::new(),
                    intake: Intake::new(if self.plan.seed % 2 == 1 { 1 } else { PORTION_MIN }),
                    is_replica_due: false,
                    next_log_tick: Instant(0),
                    timer_at: None,
                    delayed_batches: Vec::new(),
                    skipped_truncation: None,
                    core: Some(core),
                    disk,
                    commands: VecDeque::new(),
                    is_log_due: false,
                    is_disk_due: false,
                    is_shard_due: vec![false; shards.len()],
                    shards,
                    shared,
                    is_listening: false,
                    next_link: 0,
                    links: BTreeMap::new(),
                    reading: BTreeSet::new(),
                    dials: BTreeMap::new(),
                    logged_since_snapshot: 0,
                    is_full: false,
                    was_limited: false,
                    kept_after: None,
                    measured: None,
                    purgeable_through: Zxid::ZERO,
                    saving: VecDeque::new(),
                    current: None,
                    addresses: loaded.as_ref().map(Addresses::new),
                    config_store: loaded.and_then(|loaded| loaded.config_store),
                    hangs: self.plan.has_hangs.then(|| Hangs::new(self.plan.seed ^ self.now << 16)),
                    install_time: 0,
                    shutdown: None,
                };
                self.servers[server].trust = process.replica.trust();
                self.servers[server].process = Some(process);
                self.trace(|| format!("server {server} is up, life {life}"));
                self.wake_log(server);
                self.at(0, Due::Tick { server, life });
                self.at(0, Due::ShardTick { server, life });
                self.votes_again(server);
            }
            Err(refusal) => self.refused_to_start(server, &refusal),
        }
    }

    pub fn start_later(&mut self, server: usize) {
        let own = &mut self.servers[server];
        if own.process.is_none() && !own.is_starting {
            own.is_starting = true;
            let delay = match self.random.below(4) {
                0 => self.random.between(1_000, 50_000),
                _ => self.random.between(50_000, 2_000_000),
            };
            self.at(delay, Due::Start { server });
        }
    }

    /// Begins a clean shutdown, as SIGTERM does. The process exits when its log is closed.
    pub fn stop(&mut self, server: usize) {
        let life = self.servers[server].life;
        self.pause_until(server, self.now);
        self.send_to_replica(server, Event::Stop);
        self.at(SHUTDOWN_MAX, Due::Mend(Mend::Kill { server, life }));
    }

    /// Crashes a server's process.
    pub fn crash(&mut self, server: usize, crash: Crash) {
        let seed = self.random.next_u64();
        let own = &mut self.servers[server];
        own.crash_after = None;
        own.paused_until = 0;
        let life = own.life;
        if own.process.is_none() && crash == Crash::Kill {
            return;
        }
        self.stats.crashes += 1;
        let own = &mut self.servers[server];
        if crash == Crash::PowerCut {
            own.device = own.device.crash_image(seed);
            own.is_powered = false;
        }
        self.stats.slowdowns += own.slowdowns();
        own.process = None;
        self.trace(|| format!("server {server} is down: {crash:?}"));
        for (stream, side) in self.network.of_process(server, life) {
            match crash {
                Crash::Kill => self.close(stream, side),
                Crash::PowerCut => self.vanish(stream, side),
            }
        }
        if crash == Crash::Kill {
            self.lose_elector(server);
        }
        self.network.electors.retain(|(one, other)| *one != server && *other != server);
        for ((from, _), slot) in &mut self.network.votes {
            if *from == server {
                (slot.waiting, slot.sent) = (None, None);
            }
        }
        self.start_later(server);
    }

    /// Counts one step of a process. Returns true if the process crashed at this step.
    pub fn step_towards_crash(&mut self, server: usize) -> bool {
        let own = &mut self.servers[server];
        if own.process.is_none() {
            return true;
        }
        match &mut own.crash_after {
            None => false,
            Some((0, crash)) => {
                let crash = *crash;
                self.crash(server, crash);
                true
            }
            Some((steps, _)) => {
                *steps -= 1;
                false
            }
        }
    }

    pub fn process(&mut self, server: usize) -> Option<&mut Process> {
        self.servers[server].process.as_mut()
    }

    /// Queues an event for the replica's next turn.
    pub fn send_to_replica(&mut self, server: usize, event: Event) {
        let Some(process) = self.process(server) else { return };
        process.inbox.push_back(event);
        self.wake_replica(server);
    }

    fn wake_replica(&mut self, server: usize) {
        let life = self.servers[server].life;
        let Some(process) = self.process(server) else { return };
        if !process.is_replica_due {
            process.is_replica_due = true;
            let delay = self.wake_up();
            self.at(delay, Due::Replica { server, life });
        }
    }

    fn wake_log(&mut self, server: usize) {
        let life = self.servers[server].life;
        let Some(process) = self.process(server) else { return };
        if !process.is_log_due {
            process.is_log_due = true;
            let delay = self.wake_up();
            self.at(delay, Due::Log { server, life });
        }
    }

    fn send_to_shard(&mut self, server: usize, shard: usize, message: ToShard) {
        let Some(process) = self.process(server) else { return };
        match &message {
            ToShard::Published(published) => {
                published.sub_batches.iter().for_each(|one| process.shared.announce(one.version.zxid()))
            }
            ToShard::ServingState(_, version) => process.shared.announce(version.zxid()),
            _ => {}
        }
        let may_wait = matches!(&message, ToShard::Published(published)
            if !published.answers(shard) && !process.shared.must_wake(shard, published));
        process.shards[shard].inbox.push_back(message);
        if !may_wait {
            self.wake_shard(server, shard);
        }
    }

    pub fn wake_shard(&mut self, server: usize, shard: usize) {
        let life = self.servers[server].life;
        let Some(process) = self.process(server) else { return };
        if !process.is_shard_due[shard] {
            process.is_shard_due[shard] = true;
            let delay = self.wake_up();
            self.at(delay, Due::Shard { server, life, shard });
        }
    }

    /// The wake-up latency of a thread.
    fn wake_up(&mut self) -> u64 {
        if self.random.one_in(100) { self.random.between(100, WAKE_UP_MAX) } else { self.random.between(1, 100) }
    }

    /// Checks for a hung disk, and lets the replica take a turn.
    pub fn tick(&mut self, server: usize) {
        let life = self.servers[server].life;
        self.watch_disk(server, Hangs::check_stall);
        self.fit_volume(server);
        let Some(process) = self.process(server) else { return };
        if !process.is_replica_due {
            process.is_replica_due = true;
            self.at(0, Due::Replica { server, life });
        }
        self.at(LOG_TICK.as_micros() as u64, Due::Tick { server, life });
    }

    /// Passes the server's `Hangs` to `watch`, which exercises the production code that reports slow disks. Does
    /// nothing unless this run simulates hanging disks.
    fn watch_disk(&mut self, server: usize, watch: impl FnOnce(&mut Hangs, Instant) -> hangs::Verdict) {
        let own = &mut self.servers[server];
        let Some(hangs) = own.process.as_mut().and_then(|process| process.hangs.as_mut()) else { return };
        match watch(hangs, own.clock.instant(self.now)) {
            Ok(is_counted) => self.stats.hangs += u64::from(is_counted),
            Err(violation) => self.check(Err(format!("server {server}: {violation}"))),
        }
    }

    /// Delivers a tick to the shards.
    pub fn shard_tick(&mut self, server: usize) {
        let life = self.servers[server].life;
        for shard in 0..self.plan.shards {
            self.pass_waiting_batches(server, shard);
            self.on_shard(server, shard, |host| host.shard.tick());
        }
        let period = u64::from((self.plan.tick_ms / 4).clamp(20, 500)) * 1000;
        self.at(period, Due::ShardTick { server, life });
    }

    /// The tree takes what it counts. Under pressure, the rest of the process takes up to the whole limit.
    fn measure_memory(&self, server: usize) -> Option<MemoryReport> {
        let limit = self.plan.memory_limit.map(|limit| if self.is_faulty { limit } else { 1 << 30 })?;
        let tree = self.servers[server].process.as_ref()?.replica.published_version().approximate_memory();
        let rest = Random::new(self.plan.seed ^ (self.now / 1_000_000) << 24 ^ (server as u64) << 16).below(limit);
        Some(MemoryReport {
            used: tree + if self.plan.has_memory_pressure && self.is_faulty { rest } else { 0 },
            limit,
        })
    }

    /// Lets the replica process its queued events, and performs the resulting actions.
    pub fn replica_turn(&mut self, server: usize) {
        let now = self.servers[server].clock.now(self.now);
        let (memory, hold) = (self.measure_memory(server), self.hold_for_archive(server));
        let Some(process) = self.process(server).filter(|process| process.shutdown.is_none()) else { return };
        process.is_replica_due = false;
        if let Some(report) = memory {
            process.replica.report_memory(now, report);
        }
        if self.pass_events(server, now).is_none() {
            return;
        }
        let Some(process) = self.process(server) else { return };
        if now.instant >= process.replica.next_tick() {
            process.replica.handle(now, Event::Tick);
        }
        if now.instant >= process.next_log_tick {
            process.next_log_tick = now.instant + LOG_TICK;
            if process.commands.is_empty() {
                process.commands.push_back(LogWork::Core(Command::Tick));
                process.commands.extend(hold.map(|hold| LogWork::Core(Command::Hold(hold))));
                self.wake_log(server);
            }
        }
        // With the smallest steps, the deletes of a simulated tree are enough.
        let step_bytes = if self.plan.seed % 2 == 1 { 1 } else { 1 << 20 };
        let Some(process) = self.process(server) else { return };
        process.replica.reclaim();
        let is_defragmented = process.replica.defragment(step_bytes);
        process.replica.end_turn(now);
        process.shutdown = process.replica.has_stopped().then_some(true);
        let is_refusing = process.replica.condition().is_log_exhausted;
        let is_at_quota = memory.is_some() && process.replica.condition().is_memory_low;
        self.stats.at_ceiling += u64::from(memory.is_some_and(|it| it.used > ceiling(it.limit)));
        self.stats.at_quota += u64::from(is_at_quota);
        self.stats.defragmenting += u64::from(!is_defragmented);
        if is_refusing {
            self.judge_refusal(server);
        }
        self.perform_actions(server);
        self.grant_lease(server);
        self.set_timer(server);
        self.archive_turn(server);
        if self.process(server).is_some_and(|process| process.shutdown.is_some()) {
            self.command(server, Command::Close);
        }
    }

    /// Passes the inbox to the replica, and a portion of the shards' batches. Returns `None` if the server has ended.
    fn pass_events(&mut self, server: usize, now: Now) -> Option<()> {
        let process = self.process(server)?;
        let mut events = Vec::new();
        for event in std::mem::take(&mut process.inbox) {
            match event {
                Event::Shard(batch) => process.intake.push(batch),
                Event::Stop => events.extend(process.intake.take_all().map(Event::Shard).chain([event])),
                event => events.push(event),
            }
        }
        events.into_iter().try_for_each(|event| self.pass_event(server, now, event))?;
        let process = self.process(server)?;
        if process.intake.is_long(&process.replica, now.instant) {
            process.replica.end_turn(now);
            self.perform_actions(server);
            self.grant_lease(server);
        }
        let process = self.process(server)?;
        let portion = Vec::from_iter(process.intake.take_portion(&process.replica, now.instant));
        if !process.intake.is_empty() {
            self.wake_replica(server);
        }
        portion.into_iter().try_for_each(|batch| self.pass_event(server, now, Event::Shard(batch)))
    }

    fn pass_event(&mut self, server: usize, now: Now, event: Event) -> Option<()> {
        if self.step_towards_crash(server) {
            return None;
        }
        let process = self.process(server)?;
        process.replica.handle(now, event);
        process.replica.check_invariants();
        Some(())
    }

    fn perform_actions(&mut self, server: usize) {
        let Some(process) = self.process(server) else { return };
        process.replica.check_invariants();
        let mut actions: Vec<Action> = std::iter::from_fn(|| process.replica.poll_action()).collect();
        self.tamper_with_failover(&mut actions);
        // A turn may publish a record before it appends the record to the log. So give the ledger the bytes of all
        // appended records before performing any action.
        for action in &actions {
            if let Action::Log(Command::Append(batch)) = action {
                for (zxid, bytes) in batch.iter() {
                    let appended = self.ledger.appended(server, zxid, bytes);
                    self.check(appended);
                }
            }
        }
        for action in actions {
            if self.step_towards_crash(server) {
                return;
            }
            self.perform(server, action);
        }
        self.note_trust(server);
    }

    /// Schedules the replica's next turn no later than its deadline.
    fn set_timer(&mut self, server: usize) {
        let life = self.servers[server].life;
        let clock = self.servers[server].clock;
        let instant = clock.now(self.now).instant;
        let Some(process) = self.process(server) else { return };
        let timer = process.replica.next_tick();
        if process.timer_at.is_none_or(|at| at <= instant || timer < at) {
            process.timer_at = Some(timer);
            let wait = clock.until(instant, timer);
            self.at(wait, Due::Replica { server, life });
        }
    }

    fn perform(&mut self, server: usize, action: Action) {
        match action {
            Action::Log(command) => self.observe_command(server, command),
            Action::Free(tree) => self.work(server, LogWork::Free(tree)),
            Action::ToShard(shard, message) => {
                if shard == 0 {
                    self.check_visible(server, &message);
                }
                self.send_to_shard(server, shard, message);
            }
            Action::Configure(configurations) => {
                let (committed, last_seen) = (configurations.committed().clone(), configurations.proposed().cloned());
                self.trace(|| {
                    let next = last_seen.as_ref().map(|next| next.to_text());
                    format!("server {server} goes by {:?}, next {next:?}", committed.to_text())
                });
                self.note(16, committed.version as u64);
                match self.ledger.note_activated(&committed) {
                    Ok(is_new) => self.stats.reconfigured += u64::from(is_new),
                    violation => self.check(violation.map(drop)),
                }
                self.maybe_crash_in_reconfiguration(server);
                if let Some(addresses) = self.process(server).and_then(|process| process.addresses.as_mut()) {
                    addresses.configure(server, &configurations);
                }
                self.work(server, LogWork::Save((committed, last_seen)));
            }
            Action::Notify { to, bytes } => self.notify(server, to, bytes),
            Action::Listen(is_listening) => self.listen(server, is_listening),
            Action::ToLink(link, bytes) => self.send_to_link(server, link, bytes.into()),
            Action::SnapshotToLink(link, state) => {
                self.lineage_to_link(server, link);
                self.send_to_link(server, link, state.into_bytes());
            }
            Action::LogToLink { link, after, through } => self.log_to_link(server, link, after, through),
            Action::ReportWhenSent(link) => self.report_when_sent(server, link),
            Action::CloseLink(link) => self.close_link(server, link),
            Action::LookUpMember(_) => panic!("all servers have the same address here"),
            Action::Dial(dial, leader) => self.begin_dial(server, dial, leader),
            Action::DialMasters(..) => panic!("no server has observer masters here"),
            Action::ToLeader(dial, bytes) => self.send_to_leader(server, dial, bytes.into()),
            Action::HangUp(dial) => self.hang_up(server, dial),
        }
    }

    /// Shows a command to the checkers and applies any active sabotage (a deliberate bug). Then passes the command to
    /// the log core, unless the sabotage intercepts it.
    fn observe_command(&mut self, server: usize, command: Command) {
        match command {
            Command::Append(batch) => {
                self.note(10, batch.last().0 as u64);
                // Do not count the records that a server logs while it catches up. There can be any number of them, and
                // the server takes no snapshot until the next write.
                let is_serving = self.servers[server].is_serving();
                if let Some(process) = self.process(server).filter(|_| is_serving) {
                    process.logged_since_snapshot += u64::from(batch.records());
                }
                self.trace(|| format!("server {server} logs {} to {}", batch.first(), batch.last()));
                if self.sabotages(Sabotage::AckBeforeSync) {
                    self.send_to_replica(server, crate::sabotage::durable(batch.last()));
                }
                if self.sabotages(Sabotage::CommitWithoutQuorum) {
                    let zxids: Vec<Zxid> = batch.iter().map(|(zxid, _)| zxid).collect();
                    self.forge_acks(server, &zxids);
                }
                if self.sabotages(Sabotage::EpochBeforeHistory) {
                    let is_synchronizing = self.servers[server].serving_state() == Some(ServingState::Looking);
                    if is_synchronizing
                        || self.process(server).is_some_and(|process| !process.delayed_batches.is_empty())
                    {
                        return self.delay_append(server, batch);
                    }
                }
                return self.command(server, Command::Append(batch));
            }
            Command::SaveEpochs(ref change) => {
                let current = change.current;
                if let Some(accepted) = change.accepted {
                    self.servers[server].accepted_epoch = accepted;
                }
                self.trace(|| format!("server {server} saves {change:?}"));
                self.note(14, current.map_or(0, |epoch| u64::from(epoch.0)));
                if let Some(process) = self.process(server) {
                    process.saving.push_back(current);
                }
            }
            Command::Truncate { to } if self.sabotages(Sabotage::SkippedTruncation) => {
                return self.skip_truncation(server, to);
            }
            Command::Truncate { to } => {
                self.trace(|| format!("server {server} truncates its log to {to}"));
                self.stats.truncations += u64::from(to != Zxid::MAX);
                self.stats.reloads += u64::from(to == Zxid::MAX);
                self.servers[server].log_copy = None;
                self.release(server);
                self.ledger.disk_states[server].truncating = Some(to);
            }
            Command::Install { ref source, .. } => {
                let zxid = source.info().zxid;
                self.trace(|| format!("server {server} installs the state of {zxid}"));
                self.stats.installs += 1;
                self.servers[server].log_copy = None;
                self.release(server);
                self.ledger.disk_states[server].installing = Some(zxid);
                if let Some(process) = &mut self.servers[server].process {
                    process.install_time = self.plan.install_time;
                }
            }
            Command::Keep(after) => self.note_kept(server, after),
            Command::Measure(after) => {
                let Some(process) = self.process(server) else { return };
                process.measured = Some(after);
                if process.kept_after.is_none_or(|kept| kept > after) {
                    self.check(Err(format!("server {server} measures its log after {after} without keeping it")));
                }
            }
            Command::Snapshot(_)
            | Command::EmergencySnapshot(_)
            | Command::Stage(_)
            | Command::Unload
            | Command::Estimate(_)
            | Command::Hold(_)
            | Command::Tick
            | Command::Close => {}
        }
        self.command(server, command);
    }

    /// Remembers that a leader must keep, for its learners, all records with a zxid greater than `after`.
    fn note_kept(&mut self, server: usize, after: Option<Zxid>) {
        let Server { process: Some(process), device, .. } = &mut self.servers[server] else { return };
        let before = std::mem::replace(&mut process.kept_after, after);
        if after.unwrap_or(Zxid::MAX) < before.unwrap_or(Zxid::MAX) {
            // A purge removes only the records that the oldest retained snapshot covers.
            let retained = snapshots(device).into_iter().rev().take(SNAPSHOTS_RETAINED);
            process.purgeable_through = retained.min().unwrap_or(Zxid::ZERO);
        }
    }

    /// Checks the state that clients are about to see.
    fn check_visible(&mut self, server: usize, message: &ToShard) {
        match message {
            ToShard::Published(published) => {
                for sub_batch in &published.sub_batches {
                    let shown = self.ledger.shown(server, &sub_batch.version);
                    self.check(shown);
                    self.ledger.applied(server, sub_batch.version.zxid(), self.now);
                    self.note(11, sub_batch.version.digest());
                    self.trace(|| {
                        let changes: Vec<_> =
                            sub_batch.changes.iter().map(|change| (change.zxid, &*change.path)).collect();
                        format!("server {server} shows {} with {changes:?}", sub_batch.version.zxid())
                    });
                }
            }
            ToShard::RoleChanged(serving_state) => {
                self.trace(|| format!("server {server} is {serving_state:?}, and keeps its connections"));
                self.stats.kept += u64::from(*serving_state != ServingState::Looking);
                if *serving_state == ServingState::Leading {
                    self.stats.elections += 1;
                    self.leads(server);
                }
            }
            ToShard::ServingState(serving_state, version) => {
                self.note(12, version.zxid().0 as u64);
                self.trace(|| format!("server {server} is {serving_state:?} at {}", version.zxid()));
                self.stats.elections += u64::from(*serving_state == ServingState::Leading);
                if *serving_state == ServingState::Leading {
                    self.leads(server);
                }
                self.note(15, *serving_state as u64);
                if matches!(serving_state, ServingState::Leading | ServingState::Following | ServingState::Observing) {
                    let shown = self.ledger.shown(server, version);
                    self.check(shown);
                    self.ledger.applied(server, version.zxid(), self.now);
                }
            }
            _ => {}
        }
    }

    /// Checks that each epoch has one leader (ZAB's `Leadership`). A leader's epoch is the currentEpoch on its disk.
    fn leads(&mut self, server: usize) {
        let life = self.servers[server].life;
        let Some(epoch) = self.process(server).and_then(|process| process.current) else { return };
        let (other, other_life) = *self.leaders.entry(epoch).or_insert((server, life));
        if (other, other_life) != (server, life) {
            self.check(Err(format!("servers {other} and {server} have both led epoch {}", epoch.0)));
        }
    }

    pub fn command(&mut self, server: usize, command: Command) {
        self.work(server, LogWork::Core(command));
    }

    fn work(&mut self, server: usize, work: LogWork) {
        if let Some(process) = self.process(server) {
            process.commands.push_back(work);
            self.wake_log(server);
        }
    }

    /// Lets the log thread process its commands.
    pub fn log_turn(&mut self, server: usize) {
        let Some(process) = self.process(server) else { return };
        process.is_log_due = false;
        let witness = process.core_mut().witness();
        self.servers[server].markers.note_running(witness);
        let Some(process) = self.process(server) else { return };
        for work in std::mem::take(&mut process.commands) {
            match work {
                LogWork::Core(command) => {
                    let Some(process) = self.process(server) else { return };
                    process.core_mut().handle(command);
                }
                LogWork::Free(tree) => self.free(server, tree),
                LogWork::Save(configurations) => {
                    if !self.save_configurations(server, configurations) {
                        return;
                    }
                }
            }
        }
        self.log_steps(server);
    }

    /// Frees a dropped tree. Only a shard that has not had its turn yet may still read it.
    fn free(&mut self, server: usize, mut tree: Box<Tree>) {
        let Some(process) = self.process(server) else { return };
        if process.shards.iter().all(|host| host.inbox.is_empty()) {
            self.stats.freed += 1;
            if tree.has_readers() {
                self.check(Err(format!("server {server} still holds a version of the tree that it has dropped")));
            }
        }
        self.send_to_replica(server, Event::Freed);
    }

    /// Runs the log core until it pauses or has to wait for a disk operation to complete.
    fn log_steps(&mut self, server: usize) {
        let now = self.servers[server].clock.instant(self.now);
        for steps in 0.. {
            if steps > STEPS_AT_ONCE_MAX {
                return self.check(Err(format!("the log core of server {server} never waits")));
            }
            if self.step_towards_crash(server) {
                return;
            }
            let Some(process) = self.process(server) else { return };
            let core = process.core.as_mut().expect(CORE);
            // Tell the log core the time only if this run simulates hangs. A core that knows the time also paces its
            // background work.
            if process.hangs.is_some() {
                core.set_time(now);
            }
            let again = core.step(&mut process.disk);
            if let Some(hangs) = &mut process.hangs {
                hangs.stepped(core, now);
            }
            let rests = core.is_quiet() && core.remaining_pause().is_some();
            if !self.log_reports(server) {
                return;
            }
            if !again || rests {
                break;
            }
        }
        self.wait_for_disk(server);
    }

    /// Schedules the completion of the next disk operation. If the log core is pausing, also schedules the end of that
    /// pause.
    fn wait_for_disk(&mut self, server: usize) {
        let Server { life, disk_slowness, .. } = self.servers[server];
        let Some(process) = &mut self.servers[server].process else { return };
        let core = process.core.as_ref().expect(CORE);
        let (is_busy, rest) = (core.has_io_in_flight(), core.remaining_pause());
        let rest = rest.filter(|_| !is_busy && !std::mem::replace(&mut process.is_log_due, true));
        if !std::mem::replace(&mut process.is_disk_due, true) {
            let mut delay = self.random.between(50, 400) * disk_slowness;
            if is_busy {
                delay += std::mem::take(&mut process.install_time);
                delay += process.hangs.as_mut().filter(|_| self.is_faulty).map_or(0, Hangs::choose);
            }
            self.at(delay, Due::Disk { server, life });
        }
        if let Some(rest) = rest {
            self.at((rest.as_micros() as u64).max(1000), Due::Log { server, life });
        }
    }

    /// Completes pending disk operations, if there are any.
    pub fn disk_turn(&mut self, server: usize) {
        let mut completions = Vec::new();
        let Some(process) = self.process(server) else { return };
        process.is_disk_due = false;
        if let Err(error) = process.disk.wait(true, &mut completions) {
            return self.disk_failed(server, &error.into());
        }
        if completions.is_empty() {
            return;
        }
        if self.step_towards_crash(server) {
            return;
        }
        let now = self.servers[server].clock.instant(self.now);
        let has_compression = self.plan.has_compression();
        let Some(process) = self.process(server) else { return };
        for mut completion in completions {
            if let Some(hangs) = &process.hangs {
                completion.took = hangs.took(now);
            } else if has_compression {
                completion.took.write = Some(Duration::from_millis(10));
            }
            process.core_mut().complete(completion);
        }
        process.core.as_mut().expect(CORE).confirm(&mut process.disk);
        if !self.log_reports(server) {
            return;
        }
        if let Some(Process { hangs: Some(hangs), core: Some(core), .. }) = self.process(server) {
            hangs.completed(core);
        }
        self.log_steps(server);
    }

    /// Shows the log core's reports to the checkers and passes them to the replica. False if the log has ended.
    fn log_reports(&mut self, server: usize) -> bool {
        loop {
            let Some(process) = self.process(server) else { return false };
            let Some(mut report) = process.core_mut().poll_report() else { return true };
            match report {
                Report::Durable { through, took } => {
                    self.watch_disk(server, |hangs, now| hangs.written(took, through, now));
                    self.ledger.durable(server, through);
                    self.servers[server].markers.has_log = true;
                    self.note(13, through.0 as u64);
                }
                Report::Room(room) => {
                    let full = room.state != RoomState::Ok;
                    // A server cannot take snapshots while its disk is full. So count only the records that it logs
                    // after the disk has space again (seed 324954).
                    if full || process.is_full {
                        process.logged_since_snapshot = 0;
                    }
                    process.is_full = full;
                    process.was_limited |= room.snapshot_room.min(room.spare) < u64::MAX / 2;
                    self.ledger.may_refuse_writes |= full;
                    if self.plan.volume.is_some() {
                        self.trace(|| format!("server {server} has {room:?}"));
                    }
                }
                Report::SnapshotDone(done) => {
                    process.logged_since_snapshot = 0;
                    self.stats.snapshots += 1;
                    self.trace(|| format!("server {server} has written its snapshot of {}", done.zxid));
                }
                Report::SnapshotFailed { zxid, ref error } => {
                    if matches!(error, StorageError::Disk(DiskError::Full { .. })) {
                        process.logged_since_snapshot = 0;
                    }
                    self.trace(|| format!("server {server} has not written its snapshot of {zxid}: {error}"));
                }
                // Simulated trees are so small that a snapshot would nearly always be shorter than the log.
                Report::Measured { ref mut bytes, .. } => *bytes = bytes.map(|bytes| bytes >> (self.plan.seed % 4 * 4)),
                // These only cause log messages.
                Report::Purged { .. } | Report::Kept { .. } => continue,
                Report::GivingUp { .. } => self.stats.given_up += 1,
                Report::Truncated { through } => {
                    let is_unloaded = process.core_mut().is_unloaded();
                    let truncated = self.ledger.disk_states[server].truncate(through);
                    self.check(truncated);
                    if is_unloaded {
                        if let Err(error) = self.reload(server) {
                            self.disk_failed(server, &error);
                            return false;
                        }
                        continue;
                    }
                    self.stats.kept_trees += 1;
                }
                Report::TruncateImpossible { .. } => {
                    self.ledger.disk_states[server].truncating = None;
                }
                Report::EpochsSaved => {
                    let current = process.saving.pop_front().flatten();
                    process.current = current.or(process.current);
                    let own = &mut self.servers[server];
                    own.current_epoch = current.unwrap_or(own.current_epoch);
                }
                Report::EpochsFailed { ref error } => {
                    process.saving.pop_front();
                    process.shutdown = process.shutdown.and(Some(false));
                    self.trace(|| format!("server {server} cannot save its epochs: {error}"));
                }
                Report::Installed { zxid } => {
                    process.logged_since_snapshot = 0;
                    let installed = self.ledger.disk_states[server].install(zxid);
                    self.check(installed);
                }
                Report::InstallFailed { .. } => {
                    self.ledger.disk_states[server].installing = None;
                }
                Report::Failed(error) => {
                    if matches!(error, StorageError::Disk(DiskError::Full { .. })) {
                        self.check(Err(format!("server {server} exits because its disk is full: {error}")));
                    }
                    self.disk_failed(server, &error);
                    return false;
                }
                Report::AtDiskLimit => {}
                // The scrub is off, but a snapshot is read back before older ones are given up.
                Report::Files(_) | Report::SnapshotNeeded | Report::Scrub(_) => {
                    assert!(self.servers[server].rot.is_rotten(), "{report:?}, although nothing has changed the files");
                }
                Report::Closed => {
                    let witness = process.core_mut().witness();
                    // A save waits for the records before it, which a full disk may never take.
                    if process.shutdown == Some(true) && (process.saving.is_empty() || !process.is_full) {
                        self.ledger.disk_states[server].stopped();
                        self.stats.stops += 1;
                    }
                    self.servers[server].markers.note_stopped(witness);
                    self.crash(server, Crash::Kill);
                    return false;
                }
            }
            self.send_to_replica(server, Event::Log(report));
            self.pretend_truncation(server);
        }
    }

    /// Reloads the log after a truncation.
    fn reload(&mut self, server: usize) -> Result<(), StorageError> {
        let options = self.recovery_options();
        let Some(process) = self.process(server) else { return Ok(()) };
        let core = process.core.take().expect(CORE);
        let (core, recovered) = recovery::reload(core, &mut process.disk, &options, &mut |_| {})?;
        process.core = Some(core);
        self.send_to_replica(server, Event::Reloaded(Box::new(recovered.into())));
        Ok(())
    }

    fn disk_failed(&mut self, server: usize, error: &StorageError) {
        self.trace(|| format!("server {server}: {error}"));
        self.stats.disk_failures += 1;
        // After a real disk failure, the kernel may keep or lose unsynced data. A kill simulates keeping the data, and
        // a power cut simulates losing it.
        let crash = if self.random.one_in(2) { Crash::Kill } else { Crash::PowerCut };
        self.crash(server, crash);
    }

    pub fn shard_turn(&mut self, server: usize, shard: usize) {
        let Some(process) = self.process(server) else { return };
        process.is_shard_due[shard] = false;
        self.run_shard(server, shard);
    }
}
