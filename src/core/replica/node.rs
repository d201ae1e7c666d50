//! The replica's public interface. It handles one event at a time and queues the resulting actions.

use std::sync::Arc;
use std::time::Duration;

use super::core::{ClientRequest, Core};
use super::event::{Action, Event, LearnerRank, LinkId, Now, Options};
use super::member::{EnsembleOptions, Member};
use super::memory::Memory;
use super::message::{
    Ask, Condition, Gathered, Part, Question, ReplicaReport, ShardBatch, ShardItem, Standing, ToShard, WorkDone,
};
use super::queries::{self, Queries};
use super::standalone::Standalone;
use crate::pipeline::Pipeline;
use crate::storage::core::Report;
use crate::storage::epochs::Epochs;
use crate::time::Instant;
use crate::tree::Version;
use crate::zab::{History, LearnerStatus};

/// The state machine of one server. See the `replica` module documentation.
pub struct Replica {
    core: Core,
    mode: Mode,
    memory: Memory,
    queries: Queries,
}

/// Whether the server is standalone or an ensemble member. This cannot change after startup.
enum Mode {
    Standalone(Box<Standalone>),
    Member(Box<Member>),
}

impl Replica {
    /// Creates a standalone server from the recovered `pipeline`. The shards get their initial version from
    /// [`Replica::published_version`].
    pub fn new(options: Options, pipeline: Pipeline, now: Now) -> Self {
        Self::with(Core::new(&options, pipeline, now), Mode::Standalone(Box::default()))
    }

    /// Creates an ensemble member from the recovered `pipeline`, with the last log records in `history`. It serves no
    /// clients until a leader is elected.
    pub fn join(
        options: Options,
        ensemble: EnsembleOptions,
        pipeline: Pipeline,
        epochs: Epochs,
        history: History,
        now: Now,
    ) -> Self {
        let mut core = Core::new(&options, pipeline, now);
        let member = Member::join(&mut core, ensemble, options.seed, epochs, history);
        Self::with(core, Mode::Member(Box::new(member)))
    }

    fn with(core: Core, mode: Mode) -> Self {
        Self { core, mode, memory: Memory::default(), queries: Queries::default() }
    }

    /// Handles one event. The caller must then poll the actions.
    pub fn handle(&mut self, now: Now, event: Event) {
        self.begin(now);
        match event {
            Event::Shard(batch) => self.handle_shard(batch),
            Event::Log(Report::SnapshotDone(done)) => self.core.handle_snapshot_ended(Some(done.len)),
            Event::Log(Report::SnapshotFailed { .. }) => self.core.handle_snapshot_ended(None),
            Event::Log(Report::SnapshotNeeded) => self.offer_snapshot(now),
            Event::Tick => self.tick(),
            event => match &mut self.mode {
                Mode::Standalone(standalone) => standalone.handle(&mut self.core, event),
                Mode::Member(member) => member.handle(&mut self.core, event),
            },
        }
        if let Mode::Member(member) = &mut self.mode {
            member.drive(&mut self.core);
        }
    }

    /// Hands the collected writes to the log as one batch. The batch may be held back, for example while the previous
    /// batch is still being written. Call this after handling all available events, so that writes that arrived
    /// together are committed together.
    pub fn settle(&mut self, now: Now) {
        self.begin(now);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.settle(&mut self.core),
            Mode::Member(member) => member.settle(&mut self.core),
        }
    }

    /// Gives the log the newest state, which it saves only if another program has overwritten one of its files. Call
    /// this before closing the log, because the log cannot ask for the state afterwards.
    pub fn offer_snapshot(&mut self, now: Now) {
        self.begin(now);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.offer_snapshot(&mut self.core),
            Mode::Member(member) => member.offer_snapshot(&mut self.core),
        }
    }

    fn begin(&mut self, now: Now) {
        self.core.set_now(now);
        if let Mode::Member(member) = &mut self.mode {
            member.note_time(now.instant);
        }
    }

    fn tick(&mut self) {
        let (now, tick) = (self.core.now().instant, self.core.pipeline().sessions().tick());
        self.core.schedule_mut().note_tick(now, tick);
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.tick(&mut self.core),
            Mode::Member(member) => member.tick(&mut self.core),
        }
    }

    fn handle_shard(&mut self, batch: ShardBatch) {
        let bodies = Arc::new(batch.bodies);
        for item in batch.items {
            match item {
                ShardItem::Connect(connect) => self.handle_request(&bodies, ClientRequest::Connect(connect)),
                ShardItem::Write(write) => self.handle_request(&bodies, ClientRequest::Write(write)),
                // Unlike the requests above, queries and reports of client activity never wait for the log. A slow disk
                // therefore cannot make sessions expire.
                ShardItem::Heard { connection, session, at } => match &self.mode {
                    Mode::Standalone(standalone) => standalone.touch(&mut self.core, connection, session, at),
                    Mode::Member(member) => member.touch(&mut self.core, connection, session, at),
                },
                ShardItem::Resuming { session, password, timeout_ms, since } => {
                    let now = self.core.now().instant;
                    self.core.pipeline_mut().touch_resuming(session, &password, timeout_ms, since, now);
                }
                ShardItem::Ask(ask) => self.queries.start(&mut self.core, ask),
                ShardItem::Told(ask, part) => self.handle_told(ask, part),
            }
        }
    }

    fn handle_request(&mut self, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        match &mut self.mode {
            Mode::Standalone(standalone) => standalone.handle_request(&mut self.core, bodies, request),
            Mode::Member(member) => member.handle_request(&mut self.core, bodies, request),
        }
    }

    fn handle_told(&mut self, ask: Ask, part: Part) {
        if let Some(parts) = self.queries.add_part(ask, part, self.core.shards()) {
            let gathered = Gathered { replica: self.report(ask.question), parts };
            // Reset only after all shards have answered. Queries complete in order, so no query sees a partial reset.
            if ask.question == Question::ResetStats {
                queries::reset(&mut self.core);
            }
            self.core.tell_shard(ask.shard, ToShard::Answer(ask, Arc::new(gathered)));
        }
    }

    pub(super) fn report(&self, question: Question) -> ReplicaReport {
        let ensemble = self.member().map(|member| member.report(&self.core));
        ReplicaReport { ensemble, ..queries::report(&self.core, question) }
    }

    /// The state that health checks need.
    pub fn condition(&self) -> Condition {
        Condition {
            ensemble: self.member().map(|member| member.report(&self.core)),
            synced_voters: self.member().and_then(Member::synced_voters),
            has_refused: self.has_refused(),
            is_disk_full: self.core.room().is_disk_full(),
            is_memory_low: self.memory.is_short(),
        }
    }

    /// Takes the next action for the caller to perform, if there is one.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.core.poll_action()
    }

    /// When the replica needs an extra tick event, in addition to the periodic ones. `None` if it needs none.
    pub fn next_timer(&self) -> Option<Instant> {
        match &self.mode {
            Mode::Standalone(standalone) => standalone.timer(),
            Mode::Member(member) => member.timer(),
        }
    }

    /// The published version of the tree. Shards start with this version.
    pub fn published_version(&self) -> &Version {
        self.core.published()
    }

    /// Whether everything that was accepted is durable and published.
    pub fn is_drained(&self) -> bool {
        self.core.is_drained()
            && match &self.mode {
                Mode::Standalone(standalone) => standalone.is_drained(&self.core),
                Mode::Member(member) => member.is_drained(&self.core),
            }
    }

    /// Records the size of the last snapshot in bytes. The larger it is, the more the log may grow before the next
    /// snapshot.
    pub fn note_snapshot_len(&mut self, len: u64) {
        self.core.snapshots_mut().note_len(len);
    }

    /// Whether the caller should measure memory use now, instead of at the next tick. This is the case after many
    /// writes to the log. The caller reports the result with [`Self::measured_memory`].
    pub fn wants_memory_measured(&self) -> bool {
        self.memory.is_due(&self.core)
    }

    /// Reports a memory measurement: the process uses `used` bytes, and may use at most `most`.
    pub fn measured_memory(&mut self, now: Now, used: u64, most: u64) {
        self.core.set_now(now);
        let is_exhausted = self.memory.update(&mut self.core, used, most);
        if is_exhausted && let Mode::Member(member) = &mut self.mode {
            member.handle_memory_exhausted(&mut self.core);
        }
    }

    /// Running totals of the replica's work. They are cheap enough to read in every turn.
    pub fn work_done(&self) -> WorkDone {
        self.core.meter().work_done(self.member().map_or(0, Member::commits))
    }

    pub(super) fn member(&self) -> Option<&Member> {
        match &self.mode {
            Mode::Standalone(_) => None,
            Mode::Member(member) => Some(member),
        }
    }

    /// The server's role as clients see it.
    pub fn standing(&self) -> Standing {
        self.member().map_or(Standing::Standalone, Member::standing)
    }

    /// The end of this server's *lease*. Until then, the server may answer reads and pings without hearing from its
    /// leader or quorum. A standalone server's lease never ends. A member without a leader has no lease, but in
    /// read-only mode it answers anyway.
    pub fn serves_until(&self) -> Instant {
        self.member().map_or(Instant(u64::MAX), Member::serves_until)
    }

    /// How long a learner pauses between reads from its leader's connection, to apply back-pressure. Zero if the local
    /// disk keeps up.
    pub fn read_pause(&self) -> Duration {
        self.member().map_or(Duration::ZERO, Member::read_pause)
    }

    /// The connected learners, if this server leads.
    pub fn learners(&self) -> impl Iterator<Item = LearnerStatus> {
        self.member().into_iter().flat_map(Member::learners)
    }

    /// Returns the rank of the learner on `link`: voter, observer or unknown (a server outside the configuration). The
    /// rank shows how much the leader depends on that learner.
    pub fn learner_rank(&self, link: LinkId) -> LearnerRank {
        self.member().map_or(LearnerRank::Unknown, |member| member.learner_rank(link))
    }

    /// Whether this member is in doubt: it may have lost acknowledged writes. It must not vote until it has received a
    /// leader's history.
    pub fn is_in_doubt(&self) -> bool {
        self.member().is_some_and(|member| member.is_in_doubt(&self.core))
    }

    /// Whether this member refuses to join its ensemble. It refuses if it has data that the leader lacks, because
    /// joining would erase that data.
    pub fn has_refused(&self) -> bool {
        self.member().is_some_and(Member::has_refused)
    }
}

#[cfg(test)]
impl Replica {
    pub(super) const fn core(&self) -> &Core {
        &self.core
    }

    pub(super) const fn core_mut(&mut self) -> &mut Core {
        &mut self.core
    }

    pub(super) fn member_mut(&mut self) -> Option<(&mut Member, &mut Core)> {
        match &mut self.mode {
            Mode::Standalone(_) => None,
            Mode::Member(member) => Some((member, &mut self.core)),
        }
    }
}
