//! The state machine that writes an archive. Every member runs one, and they coordinate only through the store.
//!
//! Once per interval, a *round* reads what the others have written and decides what this server writes. The server that
//! wrote the last link continues. Another takes over when the archive has lacked something for three rounds. If two
//! write at once, the store accepts one object, and the other server only watches from then on.
//!
//! A *step* writes at most one log object, and does a slice of each background job: a removal and an upload.

mod audit;
mod cleaner;
mod copies;
mod jobs;
mod lag;
mod round;

use std::time::Duration;

use self::audit::Audit;
pub use self::audit::spot_check;
use self::cleaner::Cleaner;
use self::copies::Copies;
use self::jobs::Jobs;
use self::lag::Lag;
use self::round::{Attachment, Doubt, Silence};
use super::attach::{Mark, Memory};
use super::compressor::Compressor;
use super::error::ArchiveError;
use super::format::{Fingerprint, Kind, Link, Stamp, log_name, push_record};
use super::retention::Sightings;
use super::source::{Local, Source};
use super::store::{Created, Store};
use crate::ids::Zxid;
use crate::random::Random;
use crate::storage::disk::DiskError;
use crate::storage::error::StorageError;
use crate::storage::log::Position;
use crate::time::{Instant, WallTime};
use crate::wire::txn::TxnHeader;

/// The first pause after a failure. It doubles up to the interval.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The pause grows to this many intervals if only the operator can help, because each attempt lists the whole archive.
const REFUSAL_INTERVALS: u32 = 6;
/// After this many failed reads in a row, the server's log counts as damaged. One read can fail because of a purge.
const FAILED_READS_MAX: u32 = 3;

/// What an archiver is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A server archives while it runs.
    Continuous {
        /// How far back a restore must reach (`zoo.backup.keep`). `None` removes nothing.
        keep: Option<Duration>,
    },
    /// One backup now. The archiver waits for no other writer, uploads the newest snapshot, and removes nothing.
    Once,
    /// Like `Once`, but into a new timeline, whatever the archive holds.
    NewTimeline,
}

/// Options of an [`Archiver`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// See [`Mode`].
    pub mode: Mode,
    /// The time between two rounds (`zoo.backup.interval`).
    pub interval: Duration,
    /// Whether no other server can write, because only one is configured.
    pub is_alone: bool,
    /// The uncompressed length at which an object ends, in bytes.
    pub object_len: usize,
    /// A log shorter than this is no reason for a snapshot, in bytes. A small tree would otherwise get thousands a day.
    pub log_len_min: u64,
}

impl Options {
    /// The defaults.
    pub const fn new(mode: Mode, is_alone: bool) -> Self {
        Self { mode, interval: Duration::from_secs(10), is_alone, object_len: 8 << 20, log_len_min: 256 << 20 }
    }
}

/// What an archiver knows, and what it needs from its server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last time at which all that was committed then can now be restored.
    pub complete_at: Option<Instant>,
    /// The number of the server's timeline.
    pub timeline: Option<u32>,
    /// Its last transaction.
    pub archived: Option<Stamp>,
    /// The first snapshot after its last gap or damage.
    pub first_snapshot: Option<Stamp>,
    /// The newest such snapshot.
    pub newest_snapshot: Option<Stamp>,
    /// The number of its gaps.
    pub gaps: u64,
    /// The bytes that this archiver has written.
    pub written_bytes: u64,
    /// The number of failed steps.
    pub failures: u64,
    /// The last failure, until the work that failed succeeds.
    pub error: Option<ArchiveError>,
    /// Since when there has been an error without a break.
    pub failing_since: Option<Instant>,
    /// Whether the last step has read the timeline. If not, the figures above are those of an earlier step.
    pub is_checked: bool,
    /// The server should keep its first snapshot at or after this zxid. The archiver reads it, or waits for it.
    pub needs_snapshot: Option<Zxid>,
}

impl Status {
    /// The server should keep the records after this zxid. They include the archive's last one, for the comparison.
    pub fn needs_after(&self) -> Zxid {
        self.archived.map_or(Zxid::ZERO, |last| Zxid(last.zxid.0 - 1))
    }
}

/// The time on both clocks.
#[derive(Clone, Copy)]
struct Now {
    instant: Instant,
    wall: WallTime,
}

/// Copies a server's committed history into a store. See the module documentation.
pub struct Archiver {
    options: Options,
    random: Random,
    /// `None` until the first round, and after a failure.
    attachment: Option<Attachment>,
    /// The id of the last timeline that this server was attached to.
    known: Option<u64>,
    memory: Memory,
    /// `Some` while the server cannot compare its history with the archive.
    doubt: Option<Doubt>,
    /// The number that the next timeline would have got when the server last chose one.
    next_number: u32,
    /// Whether the store has passed the test of conditional writes.
    is_probed: bool,
    /// Whether the store had its marker when it was last listed, or has it since.
    has_marker: bool,
    is_stopping: bool,
    /// The furthest that the server's timeline was seen to restore.
    reached: Option<Zxid>,
    /// The mark of a timeline that has vanished under this server, and until when that is reported.
    vanished: Option<(Mark, Instant)>,
    next_round: Instant,
    /// The pause after the last failure, or zero after a success.
    pause: Duration,
    silence: Silence,
    failed_reads: u32,
    /// The server's file that the last step has missed.
    purged: Option<String>,
    hint: Option<Position>,
    jobs: Jobs,
    cleaner: Cleaner,
    audit: Audit,
    copies: Copies,
    sightings: Sightings,
    lag: Lag,
    wants_snapshot: bool,
    status: Status,
}

impl Archiver {
    /// `seed` must be random, because the ids of timelines come from it.
    ///
    /// `memory` is the [memory](Self::memory) of an earlier run. An outdated one is safe, but may cost a new timeline.
    pub fn new(options: Options, memory: Memory, seed: u64) -> Self {
        Self {
            options,
            random: Random::split_mix(seed),
            attachment: None,
            known: None,
            memory,
            doubt: None,
            next_number: 0,
            is_probed: false,
            has_marker: false,
            is_stopping: false,
            reached: None,
            vanished: None,
            next_round: Instant(0),
            pause: Duration::ZERO,
            silence: Silence::default(),
            failed_reads: 0,
            purged: None,
            hint: None,
            jobs: Jobs::default(),
            cleaner: Cleaner::default(),
            audit: Audit::default(),
            copies: Copies::default(),
            sightings: Sightings::default(),
            lag: Lag::default(),
            wants_snapshot: false,
            status: Status::default(),
        }
    }

    /// The state after the last step.
    pub const fn status(&self) -> &Status {
        &self.status
    }

    /// What the server should save for its next run.
    pub const fn memory(&self) -> &Memory {
        &self.memory
    }

    /// When the next step has work. It is in the past while the archiver is busy.
    pub fn due(&self) -> Instant {
        let has_job = self.jobs.is_busy() || self.cleaner.is_busy();
        let is_busy = self.attachment.as_ref().is_some_and(|it| it.goal.is_some() || has_job);
        if is_busy { Instant(0) } else { self.next_round }
    }

    /// Makes the next step begin a round.
    pub const fn hurry(&mut self) {
        self.next_round = Instant(0);
    }

    /// Call this when the server stops. From now on, the archiver writes what the archive lacks without waiting for
    /// another member, and does nothing else.
    pub const fn begin_stop(&mut self) {
        (self.is_stopping, self.next_round) = (true, Instant(0));
    }

    /// Whether the last step has seen that everything up to `committed` can be restored.
    pub fn has_archived(&self, committed: Zxid) -> bool {
        self.attachment.as_ref().is_some_and(|it| it.newest_snapshot.is_some() && it.verified >= committed)
    }

    /// Whether the server should write a snapshot, because the archive needs a newer one than it has. Asks only once.
    pub fn take_snapshot_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_snapshot)
    }

    /// Does the next piece of work, if one is due. It blocks on the store and on the disk.
    ///
    /// # Errors
    /// Any error is also in the status. The archiver tries again by itself, after a pause.
    pub fn step(
        &mut self,
        store: &dyn Store,
        source: Source<'_>,
        instant: Instant,
        wall: WallTime,
    ) -> Result<(), ArchiveError> {
        if instant < self.due() {
            return Ok(());
        }
        let mut hint = self.hint.take();
        let committed = source.committed.as_ref().map_or(Zxid::ZERO, |committed| committed.zxid);
        let result = self.try_step(store, source, &mut hint, Now { instant, wall });
        self.hint = hint;
        if self.is_overtaken(result.as_ref().err()) {
            self.update_status(None, committed, instant);
            self.pause = self.pause.max(PAUSE_MIN);
            self.next_round = self.next_round.min(instant + PAUSE_MIN);
            return Ok(());
        }
        self.update_status(result.as_ref().err(), committed, instant);
        let job_result = match result {
            Ok(job_result) => {
                self.pause = Duration::ZERO;
                job_result
            }
            Err(error) => {
                self.back_off(&error, instant);
                Err(error)
            }
        };
        job_result.inspect_err(|_| self.status.failures += 1)
    }

    /// Whether the server may have purged a file during the step. Only a second miss in a row is an error.
    fn is_overtaken(&mut self, error: Option<&ArchiveError>) -> bool {
        let earlier = self.purged.take();
        if let Some(ArchiveError::Source(
            miss @ (StorageError::Missing { .. } | StorageError::Disk(DiskError::NotFound { .. })),
        )) = error
        {
            self.purged = Some(miss.file().to_owned());
        }
        self.purged.is_some() && self.purged != earlier
    }

    fn update_status(&mut self, error: Option<&ArchiveError>, committed: Zxid, now: Instant) {
        let mut loss = None;
        if let Some(attachment) = &self.attachment {
            attachment.report(&mut self.status);
            let restorable = attachment.newest_snapshot.map(|_| attachment.timeline.end().zxid.min(committed));
            if restorable.is_some() {
                self.lag.confirm(attachment.verified);
            }
            self.reached = self.reached.max(restorable);
            let is_lost = restorable < self.reached && !attachment.restores_before_gap(committed);
            loss = self.reached.filter(|_| is_lost).map(ArchiveError::Lost);
        }
        let loss = self
            .vanished
            .filter(|&(_, until)| now < until)
            .map(|(mark, _)| ArchiveError::Vanished(mark.number))
            .or(loss)
            .or_else(|| self.copies.dispute().map(ArchiveError::Disputed));
        self.status.is_checked = self.attachment.is_some();
        self.status.complete_at = self.lag.complete_at();
        self.status.needs_snapshot = self.jobs.needs_snapshot();
        let lasting =
            [error, self.jobs.error(), self.cleaner.error(), self.audit.damage(), self.audit.failure(), loss.as_ref()];
        self.status.error = lasting.into_iter().flatten().next().cloned();
        self.status.failing_since = self.status.error.as_ref().map(|_| self.status.failing_since.unwrap_or(now));
    }

    /// The outer error is that of the log. The inner one is that of a job, which does not hold up the log.
    fn try_step(
        &mut self,
        store: &dyn Store,
        source: Source<'_>,
        hint: &mut Option<Position>,
        now: Now,
    ) -> Result<Result<(), ArchiveError>, ArchiveError> {
        let is_round = now.instant >= self.next_round;
        if is_round {
            self.next_round = now.instant + self.options.interval;
            source.committed.as_ref().inspect(|committed| self.lag.note(now.instant, committed.zxid));
        }
        let (attachment, has_served) = (self.attachment.take(), source.committed.is_some());
        let Some(committed) = source.committed.filter(|committed| committed.zxid > Zxid::ZERO) else {
            return self.check_without_data(store, has_served).map(Ok);
        };
        let mut local = Local::open(source.log, source.snapshots, committed, hint)?;
        if local.is_only_fuzzy()? {
            self.wants_snapshot = true;
            let can_wait = matches!(self.options.mode, Mode::Continuous { .. });
            return if can_wait { Ok(Ok(())) } else { Err(ArchiveError::Fuzzy) };
        }
        if self.failed_reads >= FAILED_READS_MAX {
            // Give up the log before the newest snapshot. If the damage is after it, only a new snapshot helps.
            local.reach = local.reach.max(local.newest_snapshot(Zxid::MAX)?.unwrap_or_default());
        }
        // A leader's snapshot begins a new log, which may have another history.
        let attachment = match attachment.filter(|attachment| attachment.log_id == local.log_id) {
            Some(attachment) if !is_round => Some(attachment),
            attachment => self.round(store, &mut local, attachment, now)?,
        };
        let Some(mut attachment) = attachment else { return Ok(Ok(())) };
        let audited = self.audit.failure().filter(|_| is_round).cloned();
        let cleaned = self.clean(store, &mut attachment, is_round, now).and_then(|()| audited.map_or(Ok(()), Err));
        let recorded = if is_round { self.record(store, &attachment) } else { Ok(()) };
        let appended = recorded.and_then(|()| {
            attachment.goal.map_or(Ok(()), |goal| self.append(store, &mut local, &mut attachment, goal, now))
        });
        let result = appended.map(|()| self.step_job(store, &mut local, &mut attachment, now).and(cleaned));
        self.attachment = Some(attachment);
        result
    }

    /// Tells the other users of the store what this server needs them to know.
    fn record(&mut self, store: &dyn Store, attachment: &Attachment) -> Result<(), ArchiveError> {
        self.record_period(store, &attachment.timeline)?;
        Ok(self.copies.dispute().map_or(Ok(()), |dispute| dispute.record(store))?)
    }

    /// There is nothing to archive yet, but the operator should learn of a wrong address or of lost data now.
    fn check_without_data(&mut self, store: &dyn Store, has_served: bool) -> Result<(), ArchiveError> {
        let root = self.read_root(store)?;
        if root.timelines.is_empty() {
            self.check_is_present(store, &root)?;
            self.prepare_to_write(store)?;
        } else if self.options.is_alone && has_served {
            // A member may just have missed the first write.
            return Err(ArchiveError::Foreign);
        }
        self.lag.confirm(Zxid::ZERO);
        Ok(())
    }

    fn back_off(&mut self, error: &ArchiveError, now: Instant) {
        // A removal goes on, because the store may have refused the write for lack of space.
        self.attachment.take_if(|_| !self.cleaner.is_busy());
        self.jobs.rest();
        let may_pass = matches!(error, ArchiveError::Store(_) | ArchiveError::Source(_) | ArchiveError::Absent(_));
        let intervals = if may_pass { 1 } else { REFUSAL_INTERVALS };
        self.pause = (2 * self.pause).max(PAUSE_MIN).min(intervals * self.options.interval);
        self.next_round = now + self.pause;
        match error {
            // A lack of descriptors or memory says nothing about the files.
            ArchiveError::Source(StorageError::Disk(DiskError::Failed { operation, .. })) if *operation != "read" => {}
            ArchiveError::Source(_) => self.failed_reads = self.failed_reads.saturating_add(1),
            _ => {}
        }
        self.wants_snapshot |= self.failed_reads >= FAILED_READS_MAX && matches!(error, ArchiveError::Source(_));
    }

    /// Writes the next link: records, or a gap if the server's log does not reach back.
    fn append(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        attachment: &mut Attachment,
        goal: Zxid,
        now: Now,
    ) -> Result<(), ArchiveError> {
        let tip = attachment.timeline.tip;
        let (before, mut body) = (tip.last.zxid, Compressor::new());
        attachment.goal = None;
        let (kind, last, fingerprint) = if local.reach <= before {
            let (mut last, mut header) = (None, Vec::new());
            local.read(before, |record| {
                push_record(&mut body, record.zxid, record.payload);
                last = Some(record.zxid);
                record.payload[..record.payload.len().min(TxnHeader::LEN)].clone_into(&mut header);
                body.len() < self.options.object_len
            })?;
            let Some(last) = last else {
                // Only the start of an epoch is new, and that is no transaction.
                attachment.verified = local.committed.zxid;
                return Ok(());
            };
            (Kind::Records, Stamp::of(last, &header), Some(Fingerprint::of(&header)))
        } else if self.may_leave_gap(local) {
            let base = self.jobs.base(local)?;
            let (last, fingerprint) = local.describe(base, now.wall)?;
            (Kind::Gap, last, fingerprint)
        } else {
            return Ok(());
        };
        self.prepare_to_write(store)?;
        // A member that stops must not take over, or the writer would wait three rounds for it.
        let writer = if attachment.is_in_charge { local.log_id } else { tip.writer };
        let epoch_id = local.committed.epoch_id(last.zxid);
        let mut link =
            Link { kind, before, last, fingerprint, previous: tip.crc, writer, epoch_id, written: now.wall, ..tip };
        let object = link.seal_with(body);
        let len = object.len() as u64;
        if let Some(mark) = &mut self.memory.mark {
            mark.links = [tip.crc, link.crc];
        }
        if store.create(&log_name(attachment.timeline.number, before), object)? == Created::Exists {
            // Another member was faster, or the response to an earlier attempt was lost. The next round sees which.
            self.next_round = self.next_round.min(now.instant + PAUSE_MIN);
            return Ok(());
        }
        attachment.timeline.push(link, len);
        // A restore now sees for itself that two timelines were written at once.
        attachment.later = None;
        (attachment.verified, attachment.goal) = (last.zxid, Some(goal).filter(|&goal| goal > last.zxid));
        (self.failed_reads, self.status.written_bytes) = (0, self.status.written_bytes + len);
        if kind == Kind::Gap {
            tracing::error!(
                target: "backup",
                from_zxid = %before, to_zxid = %last.zxid,
                "the archive has a gap, because this server's log no longer has these transactions; no time within it \
                 can be restored"
            );
            attachment.read_snapshots(store, &self.audit)?;
        }
        Ok(())
    }
}
