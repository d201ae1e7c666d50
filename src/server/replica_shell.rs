//! The event loop of the [`Replica`]: it passes incoming messages to the replica and performs the resulting actions. It
//! is the replica's only source of time.

use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::task::Poll;
use std::time::Duration;

use crate::admin::figures::{Counter, Figures, Measure};
use crate::ids::{ServerId, Zxid};
use crate::latency::{Stage, Stages, Tally};
use crate::pipeline::CONFIG_PATH;
use crate::quorum::{HostPort, Membership};
use crate::replica::event::Reloaded;
use crate::replica::message::{Part, Question, Standing, ToShard};
use crate::replica::{Action, Event, Now, Replica};
use crate::rt::executor::{Shift, timeout, yield_now};
use crate::rt::inbox::{Receiver, Sender};
use crate::rt::listener::Listener;
use crate::rt::memory::Memory;
use crate::rt::{clock, process};
use crate::storage::apache::SnapWriter;
use crate::storage::disk::Took;
use crate::time::Instant;
use crate::tree::Version;

use super::acceptor::ClientPlaces;
use super::disk_watch::{DiskWatch, HangWatch};
use super::log_thread::{LogCommand, LogMessage};
use super::meters::Meters;
use super::options::PeerOptions;
use super::peers::Peers;
use super::shard::{SharedCounts, ToReplicaInbox, ToShardInbox};

/// Messages taken in one go: all of them join one group commit.
const INBOX_TAKE_MAX: usize = 1024;

/// The shell's channels and settings.
pub(super) struct Wiring {
    pub(super) shards: Vec<Sender<ToShardInbox>>,
    pub(super) log: Sender<LogCommand>,
    /// Maximum time between two ticks of the replica.
    pub(super) tick: Duration,
    pub(super) drain_timeout: Duration,
    /// How long recovery took, for the operator.
    pub(super) recovery: Recovery,
    /// The other servers; `None` for a standalone server.
    pub(super) ensemble: Option<EnsembleWiring>,
    /// State shared with the shards and their four-letter commands.
    pub(super) shared: Arc<SharedCounts>,
    /// Detects log operations that hang for longer than `sync_warning`.
    pub(super) disk_watch: Arc<DiskWatch>,
    pub(super) sync_warning: Duration,
    /// Whether `mntr` is allowed.
    pub(super) is_monitored: bool,
}

/// Startup metrics.
pub(super) struct Recovery {
    pub(super) took: Duration,
    pub(super) snapshot_took: Duration,
    pub(super) log_took: Duration,
    /// Replayed from the log.
    pub(super) transactions: u64,
}

/// The additional wiring of an ensemble member.
pub(super) struct EnsembleWiring {
    pub(super) peers: PeerOptions,
    pub(super) election_port: Vec<Listener>,
    /// Where the log is, for learners that need more of it than is in memory.
    pub(super) log_folder: PathBuf,
    /// The task that manages the client ports.
    pub(super) doorman: Sender<ClientPlaces>,
}

/// Maximum tick interval in an ensemble, for votes and links. The replica can request an earlier tick.
const MEMBER_TICK: Duration = Duration::from_millis(50);

/// Runs the replica until the server stops or the log fails.
pub(super) async fn run(mut replica: Replica, mut inbox: Receiver<ToReplicaInbox>, wiring: Wiring) {
    let Wiring {
        shards,
        log,
        tick: pace,
        drain_timeout,
        recovery,
        ensemble,
        shared,
        disk_watch,
        sync_warning,
        is_monitored,
    } = wiring;
    let mut hangs = HangWatch::new(sync_warning);
    let memory = Memory::find();
    let tick = if ensemble.is_some() { pace.min(MEMBER_TICK) } else { pace };
    let mut doors = None;
    let peers = ensemble.map(|ensemble| {
        doors = Some(Doors::new(&ensemble.peers, ensemble.doorman));
        Peers::start(ensemble.peers, ensemble.election_port, ensemble.log_folder)
    });
    let started = clock::now();
    let watch = Stopwatch::new(&recovery, replica.published_version().zxid(), started);
    let meters = is_monitored.then(Meters::default);
    let mut hands = Hands { shards, to_wake: Vec::new(), log, watch, meters, peers, doors, shared, lease: Instant(0) };
    let mut messages = Vec::with_capacity(INBOX_TAKE_MAX);
    let mut next_tick = started + tick;
    let mut next_log_tick = started + pace;
    let mut quiet_until = started;
    let mut stop_at = None;
    let mut crashed = false;
    let mut shift = Shift::default();
    let mut woken = started;
    // A member sends its first votes before any event arrives.
    hands.perform(&mut replica).await;
    loop {
        // Only a tick advances a member's timers. While ticks are suppressed, an overdue timer would make this loop spin.
        let has_timers = hands.peers.is_none() || stop_at.is_none() && woken >= quiet_until;
        let due = replica.next_timer().filter(|_| has_timers).map_or(next_tick, |timer| timer.min(next_tick));
        let done = clock::now();
        if let Some(meters) = &mut hands.meters {
            meters.end_turn(&replica, hands.peers.as_ref(), woken, done);
        }
        // A shard on this executor runs in the same task. It and the log may keep that task busy without a pause.
        let gave_way = shift.worked(done.since(woken)).await;
        let wait = due.since(done);
        let mut has_waited = false;
        let arrived = poll_fn(|cx| {
            let told = hands.peers.as_ref().is_some_and(|peers| peers.poll_ready(cx).is_ready());
            match inbox.poll_recv_many(cx, &mut messages, INBOX_TAKE_MAX) {
                Poll::Pending if told => Poll::Ready(Ok(0)),
                arrived => {
                    has_waited |= arrived.is_pending();
                    arrived
                }
            }
        });
        if matches!(timeout(wait, arrived).await, Some(Err(_))) {
            break;
        }
        if !has_waited && !gave_way && hands.peers.is_some() {
            // Peer sockets are polled only while this task waits, and a busy replica never waits.
            yield_now().await;
        }
        let now = Now { instant: clock::now(), wall: clock::wall() };
        woken = now.instant;
        for message in messages.drain(..) {
            match message {
                ToReplicaInbox::Shard(batch) => replica.handle(now, Event::Shard(batch)),
                ToReplicaInbox::Log(LogMessage::Failed) => crashed = true,
                ToReplicaInbox::Log(LogMessage::SlowDisk) => hands.watch.figures.add(Counter::SlowSyncs, 1),
                ToReplicaInbox::Log(LogMessage::Kept) => replica.tell_kept(),
                ToReplicaInbox::Log(message) => {
                    if let LogMessage::SnapshotDone { len: Some(len), .. } = message {
                        replica.note_snapshot_len(len);
                    }
                    let event = hands.hear_log(message, now);
                    replica.handle(now, event);
                }
                ToReplicaInbox::Stop => {
                    stop_at = Some(now.instant + drain_timeout);
                }
                ToReplicaInbox::Crash => crashed = true,
            }
        }
        if crashed {
            // Acknowledge nothing that is not durable. The shards close their connections and the server stops.
            break;
        }
        for event in hands.peers.as_ref().map(Peers::take).unwrap_or_default() {
            replica.handle(now, event);
        }
        if now.instant.since(next_tick) > pace {
            // A very late tick means that the machine was paused. Heartbeats may still be unread, so delay all timeouts
            // until they can be read.
            quiet_until = now.instant + pace;
        }
        let is_due = replica.next_timer().is_some_and(|timer| timer <= now.instant);
        if now.instant >= next_tick || is_due {
            next_tick = now.instant + tick;
            if stop_at.is_none() && now.instant >= quiet_until {
                replica.handle(now, Event::Tick);
            }
        }
        if (now.instant >= next_log_tick || replica.wants_memory_measured())
            && let Some(usage) = memory.as_ref().and_then(Memory::usage)
        {
            replica.measured_memory(now, usage.used, usage.most);
        }
        if now.instant >= next_log_tick {
            next_log_tick = now.instant + pace;
            if hangs.look(&disk_watch, now.instant) {
                hands.watch.figures.add(Counter::SlowSyncs, 1);
            }
            // The tick makes a full log check for space again. Skip it if the log is busy: ticks must never fill its
            // inbox.
            if hands.log.is_empty() {
                let _ = hands.log.try_send(LogCommand::Tick);
            }
        }
        let handled = clock::now();
        hands.measure(|meters| meters.handled(handled));
        replica.settle(Now { instant: handled, wall: clock::wall() });
        if let Some(peers) = &hands.peers {
            peers.pause_between_reads(replica.read_pause());
        }
        hands.perform(&mut replica).await;
        hands.grant_lease(replica.serves_until()).await;
        if stop_at.is_some_and(|stop_at| replica.is_drained() || now.instant >= stop_at) {
            break;
        }
    }
    let _ = hands.log.send(if crashed { LogCommand::Crash } else { LogCommand::Close }).await;
    for shard in &hands.shards {
        let _ = shard.send(ToShardInbox::Replica(ToShard::Stop)).await;
    }
}

/// Performs the replica's actions.
struct Hands {
    shards: Vec<Sender<ToShardInbox>>,
    /// Shards that were sent a message without a wake-up, because none of their clients waits for it.
    to_wake: Vec<usize>,
    log: Sender<LogCommand>,
    watch: Stopwatch,
    meters: Option<Meters>,
    peers: Option<Peers>,
    doors: Option<Doors>,
    shared: Arc<SharedCounts>,
    /// The lease last granted to the shards.
    lease: Instant,
}

/// This server's client addresses in the committed configuration.
struct Doors {
    my_id: ServerId,
    places: (Option<HostPort>, Option<HostPort>),
    doorman: Sender<ClientPlaces>,
}

impl Doors {
    fn new(options: &PeerOptions, doorman: Sender<ClientPlaces>) -> Self {
        let own = options.own.as_ref();
        let places = (own.and_then(|own| own.client.clone()), own.and_then(|own| own.secure_client.clone()));
        Self { my_id: options.my_id, places, doorman }
    }

    /// Records and returns the addresses that `membership` changes.
    fn configured(&mut self, membership: &Membership) -> Option<ClientPlaces> {
        let own = membership.members.get(&self.my_id)?;
        let new = |before: &mut Option<HostPort>, now: &Option<HostPort>| {
            let is_new = now.is_some() && before != now;
            is_new.then(|| before.clone_from(now))?;
            now.clone()
        };
        let client = new(&mut self.places.0, &own.client);
        let secure_client = new(&mut self.places.1, &own.secure_client);
        (client.is_some() || secure_client.is_some()).then_some(ClientPlaces { client, secure_client })
    }
}

impl Hands {
    /// Performs all pending actions. A send waits while the receiver's inbox is full, which provides back-pressure.
    /// This cannot deadlock. Shards keep draining their inboxes while they wait for the replica's. The log does not,
    /// but its inbox is never full (`LOG_INBOX_MAX`).
    async fn perform(&mut self, replica: &mut Replica) {
        while let Some(action) = replica.poll_action() {
            // Send errors are ignored: a receiver that has exited stops the server itself.
            match action {
                Action::Append(batch) => {
                    self.measure(|meters| meters.appended(&batch));
                    let _ = self.log.send(LogCommand::Append(batch)).await;
                }
                Action::Snapshot { version, sessions } => {
                    self.watch.snapshot_begun = Some(clock::now());
                    let _ = self.log.send(LogCommand::Snapshot { version, sessions }).await;
                }
                Action::ToShard(shard, mut message) => {
                    let mut is_urgent = true;
                    match &mut message {
                        ToShard::Answer(ask, gathered) => {
                            let expired = gathered.replica.expired_count;
                            let mismatches =
                                gathered.replica.ensemble.as_ref().map_or(0, |ensemble| ensemble.digest_mismatches);
                            if ask.question == Question::ResetStats {
                                self.watch.reset(expired, mismatches);
                                self.measure(Meters::reset);
                            }
                            let gathered = Arc::make_mut(gathered);
                            gathered.parts.push(Part(Arc::new(self.watch.figures(expired, mismatches))));
                            gathered.replica.stages.merge(&self.watch.stages);
                            if ask.question == Question::Stats {
                                self.measure(|meters| gathered.parts.extend(meters.parts()));
                            }
                        }
                        ToShard::Published(published) => {
                            if let Some(segment) = published.segments.last() {
                                self.announce(&segment.version);
                            }
                            is_urgent = published.answers(shard);
                            if shard + 1 == self.shards.len() {
                                self.measure(|meters| meters.published(published));
                            }
                        }
                        ToShard::Standing(standing, version) => {
                            if shard == 0 {
                                self.watch.stands(*standing, clock::now());
                            }
                            self.announce(version);
                        }
                        _ => {}
                    }
                    let message = ToShardInbox::Replica(message);
                    if is_urgent {
                        let _ = self.shards[shard].send(message).await;
                    } else {
                        let _ = self.shards[shard].send_without_waking(message).await;
                        self.to_wake.push(shard);
                    }
                }
                Action::SaveEpochs(change) => {
                    let _ = self.log.send(LogCommand::SaveEpochs(change)).await;
                }
                Action::Truncate(to) => {
                    self.measure(Meters::log_replaced);
                    self.watch.snapshot_begun = None;
                    let _ = self.log.send(LogCommand::Truncate { to }).await;
                }
                Action::Install { version, sessions, is_foreign } => {
                    self.measure(Meters::log_replaced);
                    self.watch.snapshot_begun = None;
                    let log_id = process::random();
                    let _ = self.log.send(LogCommand::Install { version, sessions, log_id, is_foreign }).await;
                }
                Action::Configure { committed, last_seen } => {
                    if let Some(peers) = &self.peers {
                        peers.configure(committed.clone(), last_seen.clone());
                    }
                    if let Some(doors) = &mut self.doors
                        && let Some(places) = doors.configured(&committed)
                    {
                        let _ = doors.doorman.send(places).await;
                    }
                    *self.shared.configuration.lock().unwrap_or_else(PoisonError::into_inner) = Some(committed.clone());
                    let _ = self.log.send(LogCommand::Configure { committed, last_seen }).await;
                }
                Action::KeepLog(after) => {
                    let _ = self.log.send(LogCommand::Keep(after)).await;
                }
                action => self.speak(replica, action),
            }
        }
        if let Some(peers) = &self.peers {
            peers.flush();
            peers.limit_queues(|link| replica.learner_rank(link));
        }
        // Wake these shards after those with waiting clients.
        self.to_wake.drain(..).for_each(|shard| self.shards[shard].wake());
    }

    fn measure(&mut self, record: impl FnOnce(&mut Meters)) {
        if let Some(meters) = &mut self.meters {
            record(meters);
        }
    }

    /// Lets the shards answer clients until `until`. The grant is ordered after all earlier messages to them.
    async fn grant_lease(&mut self, until: Instant) {
        if std::mem::replace(&mut self.lease, until) != until && self.shared.lease.grant(until) {
            for shard in &self.shards {
                let _ = shard.send(ToShardInbox::LeaseRenewed).await;
            }
        }
    }

    /// Publishes the version's zxid before any shard can show that version to a client.
    fn announce(&self, version: &Version) {
        self.shared.newest.store(version.zxid().0, Ordering::SeqCst);
    }

    /// Performs an action that involves another server.
    fn speak(&mut self, replica: &Replica, action: Action) {
        let Some(peers) = &self.peers else {
            panic!("peer action on a standalone server");
        };
        match action {
            Action::Notify { to, bytes } => peers.notify(to, bytes),
            Action::Listen(open) => {
                if open {
                    self.watch.elected(clock::now());
                }
                peers.listen(open);
            }
            Action::ToLink(link, bytes) => peers.to_link(link, bytes),
            Action::SnapshotToLink { link, version, sessions, configuration } => {
                let mut state = SnapWriter::new(version, sessions);
                if let Some(configuration) = configuration {
                    state = state.replacing(CONFIG_PATH, configuration.to_text().into_bytes());
                }
                peers.state_to_link(link, replica.learner_rank(link), state);
            }
            Action::LogToLink { link, after, through } => {
                peers.log_to_link(link, replica.learner_rank(link), after, through);
            }
            Action::TellWhenSent(link) => peers.tell_when_sent(link),
            Action::CloseLink(link) => peers.close_link(link),
            Action::LookUpMember(server) => peers.look_up(server),
            Action::Dial(dial, leader) => {
                self.watch.elected(clock::now());
                peers.dial(dial, leader);
            }
            Action::ToLeader(dial, bytes) => peers.to_leader(dial, bytes),
            Action::HangUp(dial) => peers.hang_up(dial),
            Action::Append(_)
            | Action::Snapshot { .. }
            | Action::ToShard(..)
            | Action::KeepLog(_)
            | Action::Configure { .. }
            | Action::SaveEpochs(_)
            | Action::Truncate(_)
            | Action::Install { .. } => panic!("not a peer action"),
        }
    }

    /// Converts a log report into an event for the replica.
    fn hear_log(&mut self, message: LogMessage, now: Now) -> Event {
        match message {
            LogMessage::Durable { through, took, is_slow } => {
                self.watch.wrote(through, took, is_slow);
                self.measure(|meters| meters.durable(through, took, now.instant));
                Event::LogDurable(through)
            }
            LogMessage::Room { admit_through, full } => Event::LogRoom { admit_through, full },
            LogMessage::SnapshotDone { zxid, .. } => {
                self.watch.snapshot_done(now.instant);
                Event::SnapshotDone(zxid)
            }
            LogMessage::Reloaded(recovered) => {
                Event::Truncated(Box::new(Reloaded { tree: recovered.tree, sessions: recovered.sessions }))
            }
            LogMessage::Configured => Event::Configured,
            LogMessage::ConfigureFailed => Event::ConfigureFailed,
            LogMessage::EpochsSaved => Event::EpochsSaved,
            LogMessage::EpochsFailed => Event::EpochsFailed,
            LogMessage::TruncateImpossible => Event::TruncateImpossible,
            LogMessage::Installed(zxid) => Event::Installed(zxid),
            LogMessage::InstallFailed(zxid) => Event::InstallFailed(zxid),
            LogMessage::Failed | LogMessage::SlowDisk | LogMessage::Kept => {
                panic!("the shell handles this message itself")
            }
        }
    }
}

/// Timing metrics for the log and for elections. They are measured here because the replica has no clock.
struct Stopwatch {
    figures: Figures,
    stages: Stages,
    /// Sessions that had expired when the figures were reset.
    expired_before: u64,
    mismatches_before: u64,
    snapshot_begun: Option<Instant>,
    /// When the current election began, and when the server stopped serving clients.
    electing_since: Option<Instant>,
    unavailable_since: Option<Instant>,
    /// When the leader was elected, until this server serves clients under it.
    elected_at: Option<Instant>,
    /// Election times that wait until the role is known, because observers do not report them.
    elections: Tally,
    /// The last transaction that is durable.
    durable: Zxid,
}

impl Stopwatch {
    fn new(recovery: &Recovery, durable: Zxid, now: Instant) -> Self {
        let mut figures = Figures::default();
        figures.record(Measure::StartupSnapshotLoadTime, recovery.snapshot_took.as_micros() as u64);
        figures.record(Measure::DbInitTime, recovery.took.as_micros() as u64);
        if recovery.transactions > 0 {
            figures.record(Measure::StartupTxnsLoadTime, recovery.log_took.as_micros() as u64);
            figures.record(Measure::StartupTxnsLoaded, recovery.transactions);
        }
        Self {
            figures,
            stages: Stages::default(),
            expired_before: 0,
            mismatches_before: 0,
            snapshot_begun: None,
            electing_since: Some(now),
            unavailable_since: Some(now),
            elected_at: None,
            elections: Tally::default(),
            durable,
        }
    }

    /// An election has named a leader.
    fn elected(&mut self, now: Instant) {
        self.elected_at = Some(now);
        if let Some(since) = self.electing_since.take() {
            self.elections.record(now.since(since).as_micros() as u64);
        }
    }

    /// Records a change of role.
    fn stands(&mut self, standing: Standing, now: Instant) {
        match standing {
            Standing::Standalone => {}
            Standing::Looking | Standing::ReadOnly => {
                self.electing_since.get_or_insert(now);
                self.unavailable_since.get_or_insert(now);
            }
            Standing::Leading | Standing::Following | Standing::Observing => {
                let elections = std::mem::take(&mut self.elections);
                if standing != Standing::Observing {
                    self.figures.add_tally(Measure::ElectionTime, &elections);
                }
                let elected_at = self.elected_at.take();
                if let Some(since) = self.unavailable_since.take() {
                    let passed = |since: Instant| now.since(since).as_micros() as u64;
                    self.figures.record(Measure::UnavailableTime, passed(since));
                    match (standing, elected_at) {
                        (Standing::Leading, _) => self.figures.record(Measure::LeaderUnavailableTime, passed(since)),
                        (Standing::Following, Some(at)) => self.figures.record(Measure::FollowerSyncTime, passed(at)),
                        (Standing::Observing, Some(at)) => self.figures.record(Measure::ObserverSyncTime, passed(at)),
                        _ => {}
                    }
                }
            }
        }
    }

    /// A frame of the log is durable.
    fn wrote(&mut self, through: Zxid, took: Took, is_slow: bool) {
        let before = std::mem::replace(&mut self.durable, through);
        let first = if before.epoch() == through.epoch() { before.counter() } else { 0 };
        self.figures.record(Measure::SyncBatchSize, u64::from(through.counter().saturating_sub(first)));
        if let Some(write) = took.write {
            self.stages.record_n(Stage::LogWrite, write, 1);
        }
        if let Some(sync) = took.sync {
            self.stages.record_n(Stage::Sync, sync, 1);
            self.figures.record(Measure::SyncTime, sync.as_micros() as u64);
        }
        self.figures.add(Counter::SlowSyncs, u64::from(is_slow));
    }

    /// Resets all metrics (`srst`). `expired` and `mismatches` are the current totals of expired sessions and digest
    /// mismatches.
    fn reset(&mut self, expired: u64, mismatches: u64) {
        self.figures.reset();
        self.stages.reset();
        self.expired_before = expired;
        self.mismatches_before = mismatches;
    }

    fn snapshot_done(&mut self, now: Instant) {
        if let Some(begun) = self.snapshot_begun.take() {
            self.figures.record(Measure::SnapshotTime, now.since(begun).as_micros() as u64);
        }
    }

    fn figures(&self, expired: u64, mismatches: u64) -> Figures {
        let mut figures = self.figures.clone();
        figures.add(Counter::StaleSessionsExpired, expired - self.expired_before);
        figures.add(Counter::DigestMismatches, mismatches - self.mismatches_before);
        figures
    }
}
