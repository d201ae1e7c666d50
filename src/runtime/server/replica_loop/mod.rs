//! The event loop of the [`Replica`]: it passes incoming messages to the replica and performs the resulting actions. It
//! is the replica's only source of time.

mod idle_shards;
mod output;
mod queries;

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use self::idle_shards::IdleShards;
use self::output::{ClientPorts, Output};
use zoo_core::metrics::Counter;
use zoo_core::outlook::Outlook;
use zoo_core::replica::message::{ServingState, ShardBatch, ToShard};
use zoo_core::replica::{Event, Intake, MemoryReport, Now, PORTION_MIN, Replica, SessionEnd};
use zoo_core::storage::engine::{Command, Report};
use zoo_core::time::Instant;

use self::queries::Queries;
use super::acceptor::ClientAddresses;
use super::archiver::Exchange;
use super::audit::{self, Recorder};
use super::messages::{LogCommand, LogMessage, SessionEndReply, ToReplicaInbox};
use super::options::PeerOptions;
use super::peers::Peers;
use super::shard::{SharedState, ToShardInbox};
use crate::monitor::busy::Thread;
use crate::monitor::disk_monitor::{DiskActivity, HangDetector};
use crate::monitor::meters::{Meters, Recovery, Stopwatch};
use crate::os::clock;
use crate::os::executor::inbox::{Receiver, Sender};
use crate::os::executor::spin;
use crate::os::executor::{RunBudget, timeout, yield_now};
use crate::os::net::listener::Listener;
use crate::os::process::allocator;
use crate::os::process::memory::Memory;

/// Maximum number of messages taken from the inbox at a time.
const INBOX_BATCH_MAX: usize = 1024;

/// The pause between two steps that free old versions of the tree. Requests get most of the time.
const RECLAIM_PAUSE: Duration = Duration::from_millis(1);

/// Moving this much of the tree takes about a millisecond.
const DEFRAGMENT_STEP_BYTES: u64 = 128 << 10;

/// The channels and settings of the replica's event loop.
pub(super) struct Wiring {
    pub(super) shards: Vec<Sender<ToShardInbox>>,
    pub(super) log: Sender<LogCommand>,
    /// The interval between the log's ticks, and between the checks of memory and disk.
    pub(super) tick: Duration,
    /// How long recovery took, for the operator.
    pub(super) recovery: Recovery,
    /// The other servers; `None` for a standalone server.
    pub(super) ensemble: Option<EnsembleWiring>,
    /// State shared with the shards and their four-letter commands.
    pub(super) shared: Arc<SharedState>,
    /// Detects log operations that hang for longer than `sync_warning`.
    pub(super) disk_activity: Arc<DiskActivity>,
    pub(super) sync_warning: Duration,
    pub(super) memory: Memory,
    /// The queue of the audit log, if it is enabled.
    pub(super) audit: Option<Arc<audit::Queue>>,
    pub(super) archiver: Option<Arc<Exchange>>,
    /// Whether the replica has a thread to itself. Otherwise it cannot work while the shard answers.
    pub(super) has_own_thread: bool,
}

/// Extra options, listeners and channels for the replica's event loop. Only an ensemble member needs them.
pub(super) struct EnsembleWiring {
    pub(super) peers: PeerOptions,
    pub(super) election_port: Vec<Listener>,
    /// The directory of the transaction log. The leader reads it for a learner that needs transactions that are no
    /// longer in memory.
    /// Sends this server's client addresses to the task that manages the client ports.
    pub(super) port_manager: Sender<ClientAddresses>,
}

/// Runs the replica until the server stops or the log fails.
pub(super) async fn run(replica: Replica, mut inbox: Receiver<ToReplicaInbox>, wiring: Wiring) {
    let mut event_loop = EventLoop::new(replica, wiring);
    let mut messages = Vec::with_capacity(INBOX_BATCH_MAX);
    // Perform the replica's initial actions, because a member must send its first votes without waiting for an event.
    event_loop.output.perform(&mut event_loop.replica).await;
    let last_command = loop {
        if event_loop.wait(&mut inbox, &mut messages).await.is_break() {
            break LogCommand::Core(Command::Close);
        }
        let mut now = event_loop.begin_turn();
        if messages.drain(..).try_for_each(|message| event_loop.receive(now, message)).is_break() {
            // The log has failed, or a crash was requested. Stop at once, without acknowledging pending writes.
            break LogCommand::Crash;
        }
        for event in event_loop.output.peers.as_ref().map(Peers::drain).unwrap_or_default() {
            event_loop.replica.handle(now, event);
        }
        if event_loop.intake.is_long(&event_loop.replica, now.instant) {
            event_loop.end_turn().await;
            event_loop.finish_turn();
            now = event_loop.begin_turn();
        }
        for batch in event_loop.intake.take_portion(&event_loop.replica, now.instant) {
            take_batch(&mut event_loop.replica, &mut event_loop.output, now, batch);
        }
        event_loop.tick_replica(now);
        event_loop.check_resources(now);
        event_loop.end_turn().await;
        event_loop.publish_condition(now.instant);
        if event_loop.replica.has_stopped() {
            event_loop.meet_archiver(true);
            break LogCommand::Core(Command::Close);
        }
    };
    let _ = event_loop.output.log.send(last_command).await;
    for shard in &event_loop.output.shards {
        let _ = shard.send(ToShardInbox::Replica(ToShard::Stop)).await;
    }
}

fn take_batch(replica: &mut Replica, output: &mut Output, now: Now, batch: ShardBatch) {
    output.audit(|audit| audit.received(&batch));
    replica.handle(now, Event::Shard(batch));
}

/// The state of the event loop.
struct EventLoop {
    replica: Replica,
    intake: Intake,
    has_own_thread: bool,
    output: Output,
    disk_activity: Arc<DiskActivity>,
    archiver: Option<Arc<Exchange>>,
    hangs: HangDetector,
    memory: Memory,
    run_budget: RunBudget,
    /// When the current turn began.
    woken: Instant,
    /// `log_tick` is the interval between the timer ticks sent to the log core. `next_log_tick` is when the next one is
    /// due.
    log_tick: Duration,
    next_log_tick: Instant,
    /// The role that was last published for health checks, and the time at which the next update is due.
    published: (ServingState, Instant),
    /// When [`Self::reclaim`] continues, if it has work left.
    next_reclaim: Option<Instant>,
    session_ends: Vec<(SessionEnd, SessionEndReply)>,
}

impl EventLoop {
    fn new(replica: Replica, wiring: Wiring) -> Self {
        let (client_ports, peers) = wiring
            .ensemble
            .map(|ensemble| {
                let client_ports = ClientPorts::new(&ensemble.peers, ensemble.port_manager);
                (
                    client_ports,
                    Peers::start(ensemble.peers, ensemble.election_port, wiring.disk_activity.log_folder.clone()),
                )
            })
            .unzip();
        let started = clock::now();
        wiring.disk_activity.pauses.expect_tick(started + replica.tick_interval());
        let output = Output {
            queries: Queries::new(wiring.shards.len()),
            idle_shards: IdleShards::new(wiring.shards.len()),
            shards: wiring.shards,
            log: wiring.log,
            stopwatch: Stopwatch::new(&wiring.recovery, replica.published_version().zxid(), started),
            meters: Meters::default(),
            recorder: wiring.audit.map(|queue| Recorder::new(queue, Now { instant: started, wall: clock::wall() })),
            peers,
            client_ports,
            shared: wiring.shared,
            lease: Instant(0),
            has_crowd: false,
        };
        Self {
            published: (replica.serving_state(), started),
            replica,
            intake: Intake::new(if wiring.has_own_thread { PORTION_MIN } else { usize::MAX }),
            has_own_thread: wiring.has_own_thread,
            output,
            disk_activity: wiring.disk_activity,
            archiver: wiring.archiver,
            hangs: HangDetector::new(wiring.sync_warning),
            memory: wiring.memory,
            run_budget: RunBudget::default(),
            woken: started,
            log_tick: wiring.tick,
            next_log_tick: started + wiring.tick,
            next_reclaim: None,
            session_ends: Vec::new(),
        }
    }

    fn begin_turn(&mut self) -> Now {
        let now = Now { instant: clock::now(), wall: clock::wall() };
        self.woken = now.instant;
        if let Some(pause) = self.disk_activity.pauses.measure(now.instant) {
            self.replica.note_pause(now, pause);
        }
        self.output.audit(|audit| audit.begin_turn(now));
        now
    }

    /// Measures the turn that has ended, and returns the time.
    fn finish_turn(&mut self) -> Instant {
        let peers = self.output.peers.as_ref();
        let done = clock::now();
        self.output.meters.end_turn(&self.replica, |link| peers?.send_queue(link), self.woken, done);
        done
    }

    fn outlook(&self) -> Outlook {
        if self.output.has_crowd {
            Outlook::URGENT_CROWD
        } else if self.replica.awaits_commit() {
            Outlook::Commit
        } else {
            Outlook::Request
        }
    }

    /// Waits for messages, an event from another server or the next timer. Returns `Break` if the inbox is closed.
    async fn wait(
        &mut self,
        inbox: &mut Receiver<ToReplicaInbox>,
        messages: &mut Vec<ToReplicaInbox>,
    ) -> ControlFlow<()> {
        let done = self.finish_turn();
        if self.has_own_thread {
            spin::expect(self.outlook());
        }
        let peers = self.output.peers.as_ref();
        let due = self.next_reclaim.into_iter().fold(self.replica.next_tick(), Instant::min);
        // Yield periodically. Otherwise, steady work from the log thread or a shard would let this task starve other
        // tasks.
        let has_yielded = self.run_budget.charge(done.since(self.woken)).await;
        let mut has_waited = false;
        let arrived = poll_fn(|cx| {
            let has_events = peers.is_some_and(|peers| peers.poll_ready(cx).is_ready());
            match inbox.poll_recv_many(cx, messages, INBOX_BATCH_MAX) {
                Poll::Pending if has_events || !self.intake.is_empty() => Poll::Ready(Ok(0)),
                arrived => {
                    has_waited |= arrived.is_pending();
                    arrived
                }
            }
        });
        if matches!(timeout(due.since(done), arrived).await, Some(Err(_))) {
            return ControlFlow::Break(());
        }
        if !has_waited && !has_yielded && peers.is_some() {
            // The executor polls peer sockets only when this task waits or yields. The task has done neither in this
            // turn, so yield now.
            yield_now().await;
        }
        ControlFlow::Continue(())
    }

    /// Passes a message to the replica. Returns `ControlFlow::Break` if the server must stop at once.
    fn receive(&mut self, now: Now, message: ToReplicaInbox) -> ControlFlow<()> {
        if !matches!(message, ToReplicaInbox::Shard(_) | ToReplicaInbox::Log(_)) {
            self.intake.take_all().for_each(|batch| take_batch(&mut self.replica, &mut self.output, now, batch));
        }
        match message {
            ToReplicaInbox::Shard(batch) => self.intake.push(batch),
            ToReplicaInbox::Query(query) => self.output.queries.start(query),
            ToReplicaInbox::QueryPart(query, part) => self.output.add_query_part(&mut self.replica, now, query, *part),
            ToReplicaInbox::EndSession(end, reply) => self.session_ends.push((end, reply)),
            ToReplicaInbox::HasSession(session, reply) => _ = reply.send(self.replica.has_session(session)),
            ToReplicaInbox::Log(LogMessage::Report(report)) => {
                self.output.stopwatch.on_report(&report, now.instant);
                if let Report::Durable { through, took } = report {
                    self.output.meters.durable(through, took, now.instant);
                }
                self.replica.handle(now, Event::Log(report));
            }
            ToReplicaInbox::Log(LogMessage::Reloaded(state)) => self.replica.handle(now, Event::Reloaded(state)),
            ToReplicaInbox::Log(LogMessage::Freed) => self.replica.handle(now, Event::Freed),
            ToReplicaInbox::Log(LogMessage::Configured) => self.replica.handle(now, Event::Configured),
            ToReplicaInbox::Log(LogMessage::ConfigureFailed) => self.replica.handle(now, Event::ConfigureFailed),
            ToReplicaInbox::Log(LogMessage::MayBeginEmpty) => self.replica.stop_awaiting_data(),
            ToReplicaInbox::Log(LogMessage::SlowDisk(span)) => {
                if self.hangs.note_slow(span) {
                    self.count_stall(now.instant);
                }
            }
            ToReplicaInbox::Stop => self.replica.handle(now, Event::Stop),
            ToReplicaInbox::Log(LogMessage::Failed) | ToReplicaInbox::Crash => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }

    /// Sends the replica a tick if one is due.
    fn tick_replica(&mut self, now: Now) {
        if now.instant >= self.replica.next_tick() {
            self.disk_activity.pauses.expect_tick(now.instant + self.replica.tick_interval());
            self.replica.handle(now, Event::Tick);
        }
    }

    /// Periodically measures memory usage, checks for a hung disk and sends a timer tick to the log thread.
    fn check_resources(&mut self, now: Now) {
        let is_due = now.instant >= self.next_log_tick;
        let is_memory_due = is_due || self.replica.is_memory_check_due();
        if is_memory_due || self.next_reclaim.is_some_and(|at| now.instant >= at) {
            self.reclaim();
        }
        if is_memory_due {
            self.measure_memory(now);
        }
        if !is_due {
            return;
        }
        self.next_log_tick = now.instant + self.log_tick;
        allocator::release_if_due();
        self.output.shared.busy_times.note(Thread::Replica, now.instant);
        if self.hangs.check(&self.disk_activity, now.instant) {
            self.count_stall(now.instant);
        }
        // The log core needs ticks so that it can check for free space while the disk is full. But ticks must never
        // fill the log thread's inbox, so send one only if the inbox is empty.
        if self.output.log.is_empty() {
            let _ = self.output.log.try_send(LogCommand::Core(Command::Tick));
        }
    }

    fn measure_memory(&mut self, now: Now) {
        let mut usage = self.memory.usage();
        // The allocator keeps free pages for a while. They must not bring the server to its ceiling.
        if usage.left() < self.replica.release_margin(usage.limit) {
            allocator::release();
            usage = self.memory.usage();
        }
        self.output.shared.report_memory(usage);
        self.replica.report_memory(now, MemoryReport { used: usage.used, limit: usage.limit });
    }

    /// Frees the versions that readers have released. Writes do that too, but there may be no more writes. Then
    /// defragments a part of the tree.
    fn reclaim(&mut self) {
        let (is_reclaimed, is_defragmented) = (self.replica.reclaim(), self.replica.defragment(DEFRAGMENT_STEP_BYTES));
        if !is_defragmented {
            self.output.idle_shards.hurry();
        }
        self.next_reclaim = (!is_reclaimed || !is_defragmented).then(|| clock::now() + RECLAIM_PAUSE);
    }

    fn count_stall(&mut self, now: Instant) {
        self.output.shared.counters.add(Counter::SlowSyncs, 1);
        self.disk_activity.note_stall(now);
    }

    /// Publishes the replica's condition for health checks: at once if its role has changed, and otherwise
    /// periodically.
    fn publish_condition(&mut self, now: Instant) {
        let (serving_state, (published, due)) = (self.replica.serving_state(), self.published);
        if (serving_state != published || now >= due)
            && self.output.shared.health_monitor.try_publish(self.replica.condition(), now)
        {
            self.published = (serving_state, now + self.replica.tick_interval() / 2);
            self.meet_archiver(false);
        }
    }

    fn meet_archiver(&mut self, is_last: bool) {
        self.archiver.iter().for_each(|archiver| archiver.meet_replica(&mut self.replica, is_last));
    }

    /// Lets the replica start its next batch, and performs the actions of this turn.
    async fn end_turn(&mut self) {
        let handled = clock::now();
        self.output.meters.handled(handled);
        let now = Now { instant: handled, wall: clock::wall() };
        self.advance_session_ends(now);
        self.replica.end_turn(now);
        if let Some(peers) = &self.output.peers {
            peers.pause_between_reads(self.replica.read_pause());
        }
        self.output.perform(&mut self.replica).await;
        self.output.grant_lease(self.replica.serves_until()).await;
        self.output.audit(Recorder::end_turn);
        self.advance_session_ends(now);
    }

    fn advance_session_ends(&mut self, now: Now) {
        for (mut end, reply) in std::mem::take(&mut self.session_ends) {
            match self.replica.advance_session_end(now, &mut end) {
                Some(result) => _ = reply.send(result),
                None => self.session_ends.push((end, reply)),
            }
        }
    }
}
