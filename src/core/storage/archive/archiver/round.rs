//! A round: finds the server's timeline, reads what the others have added, and decides whether this server writes.

use std::time::Duration;

use bytes::Bytes;

use super::audit::Audit;
use super::copies::Surplus;
use super::{Archiver, Mode, Now, Status};
use crate::ids::Zxid;
use crate::storage::archive::attach::{self, Comparison, Mark, Memory};
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::format::{
    HEADER_LEN, Kind, Link, MARKER, MARKER_NAME, Manifest, Stamp, log_name, manifest_names, start_name, start_names,
};
use crate::storage::archive::source::Local;
use crate::storage::archive::store::{Created, Store};
use crate::storage::archive::timeline::{Root, Timeline};
use crate::time::Instant;

/// The number of silent rounds after which another member takes over.
const TAKEOVER_ROUNDS: u32 = 3;
/// The number of silent rounds before a member leaves a gap. Another one may still have the records.
const GAP_ROUNDS: u32 = 2 * TAKEOVER_ROUNDS;
/// The loss of a timeline is reported for this many intervals, so that an alert fires although a new one begins at once.
const VANISHED_INTERVALS: u32 = 30;
/// How often the archive is listed again, and retention runs.
const RENEWAL: Duration = Duration::from_hours(1);

/// The timeline that the server's history continues.
pub(super) struct Attachment {
    pub(super) timeline: Timeline,
    /// The log that was compared to the timeline.
    pub(super) log_id: u64,
    /// The timeline has the server's history up to here.
    pub(super) verified: Zxid,
    /// Whether this server writes in this round.
    pub(super) is_in_charge: bool,
    /// How far the log is still to be written in this round.
    pub(super) goal: Option<Zxid>,
    /// The first and the last snapshot that lead to the timeline's end.
    pub(super) first_snapshot: Option<Stamp>,
    pub(super) newest_snapshot: Option<Manifest>,
    /// A later timeline that a restore would take instead.
    pub(super) later: Option<Surplus>,
    /// When to list the archive again. Retention may have removed objects that the chain would lead through.
    pub(super) expires: Instant,
}

impl Attachment {
    /// Reads the manifests that the status and the jobs need.
    pub(super) fn read_snapshots(&mut self, store: &dyn Store, audit: &Audit) -> Result<(), ArchiveError> {
        self.timeline.list_snapshots(store)?;
        let timeline = &self.timeline;
        let current = || timeline.current_snapshots().iter().filter(|&&zxid| audit.leads_to_end(timeline, zxid));
        self.first_snapshot = timeline.first_manifest(store, current())?.map(|manifest| manifest.stamp);
        self.newest_snapshot = timeline.first_manifest(store, current().rev())?;
        Ok(())
    }

    /// Whether a snapshot leads to `zxid`, and a gap follows. Another writer is then ahead of this server.
    pub(super) fn restores_before_gap(&self, zxid: Zxid) -> bool {
        let range = self.timeline.ranges().into_iter().rev().skip(1).find(|range| range.contains(&zxid));
        range.is_some_and(|range| !self.timeline.snapshots_in(&(*range.start()..=zxid)).is_empty())
    }

    pub(super) fn report(&self, status: &mut Status) {
        status.timeline = Some(self.timeline.number);
        status.archived = Some(self.timeline.end());
        status.first_snapshot = self.first_snapshot;
        status.newest_snapshot = self.newest_snapshot.map(|manifest| manifest.stamp);
        status.gaps = self.timeline.ranges().len() as u64 - 1;
    }

    /// Catches up with the other writers. Returns `false` if the timeline must be chosen again.
    fn refresh(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        mark: Option<Mark>,
        now: Instant,
    ) -> Result<bool, ArchiveError> {
        let committed = local.committed.zxid;
        // A member catches up within a round. If it commits and stays behind, it may be a restored copy.
        let is_suspect = committed < self.timeline.end().zxid && committed != self.verified;
        if is_suspect || now >= self.expires || !self.is_there(store)? {
            return Ok(false);
        }
        let tip = self.timeline.tip;
        self.timeline.follow(store)?;
        self.later.take_if(|_| self.timeline.tip != tip);
        let end = self.timeline.end().zxid;
        if end <= committed {
            let is_known = mark.is_some_and(|mark| mark.is_at_end_of(&self.timeline));
            if !is_known && attach::compare(store, &self.timeline, local, None)? != Comparison::Equal {
                return Ok(false);
            }
            self.verified = self.verified.max(end);
        }
        Ok(true)
    }

    /// Whether the store still has the last link, and the manifests with which the restorable span begins and ends.
    fn is_there(&self, store: &dyn Store) -> Result<bool, ArchiveError> {
        let Timeline { number, tip, .. } = self.timeline;
        let name = if tip.kind == Kind::Start { start_name(number) } else { log_name(number, tip.before) };
        let mut is_there = store.read(&name, HEADER_LEN)?.is_some_and(|link| Link::decode(&link) == Ok(tip));
        for stamp in self.first_snapshot.into_iter().chain(self.newest_snapshot.map(|manifest| manifest.stamp)) {
            is_there = is_there && self.timeline.first_manifest(store, &[stamp.zxid])?.is_some();
        }
        Ok(is_there)
    }

    /// Writes the first link, the newest manifest and their spares where they are missing. Retention removes none of them.
    pub(super) fn mend(&self, store: &dyn Store) -> Result<(), ArchiveError> {
        let Timeline { number, mut start, .. } = self.timeline;
        let manifest =
            self.newest_snapshot.map(|manifest| (manifest_names(number, manifest.stamp.zxid), manifest.seal()));
        for (names, object) in manifest.into_iter().chain([(start_names(number), start.seal())]) {
            for name in names {
                if !store.has(&name)? {
                    store.create(&name, object.clone())?;
                }
            }
        }
        Ok(())
    }
}

/// Counts the rounds in which the archive has lacked something, and nobody has written.
#[derive(Default)]
pub(super) struct Silence {
    /// The timeline's id and its end, or `None` if the server is attached to none. The id is 0 while it awaits a write.
    at: Option<(u64, Zxid)>,
    rounds: u32,
}

/// The rounds in a row in which a member could not compare its history with the archive.
#[derive(Clone, Copy)]
pub(super) struct Doubt {
    /// What was committed in the last one.
    committed: Zxid,
    /// Since when the member commits nevertheless. If the timeline is its ensemble's, such a record soon appears there.
    commits_since: Option<Instant>,
}

impl Archiver {
    /// Returns `None` if the server cannot tell yet which timeline it continues.
    pub(super) fn round(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        mut attachment: Option<Attachment>,
        now: Now,
    ) -> Result<Option<Attachment>, ArchiveError> {
        if let Some(old) = &mut attachment
            && (store.has(&start_name(self.next_number))?
                || !old.refresh(store, local, self.memory.mark, now.instant)?)
        {
            attachment = None;
        }
        let mut attachment = match attachment.map_or_else(|| self.attach(store, local, now), Ok) {
            Err(error) if self.may_become_known(&error, local) => {
                // After the first write, the count begins again, because another member has yet to archive it.
                let idle_at = Some(local.committed.zxid).filter(|zxid| error == ArchiveError::Unproven(*zxid));
                let rounds = self.count_silence(idle_at.map(|end| (0, end)), true);
                return if rounds < TAKEOVER_ROUNDS {
                    Ok(None)
                } else {
                    Err(idle_at.map_or(error, ArchiveError::AwaitsWrite))
                };
            }
            attachment => attachment?,
        };
        self.memory.mark = Some(Mark::of(&attachment.timeline, local));
        self.inspect(store, &mut attachment)?;
        self.copies.watch(&attachment.timeline, attachment.later, &local.committed, now.instant);
        self.sightings.note(&attachment.timeline, now.instant);
        let (tip, committed) = (attachment.timeline.tip, local.committed.zxid);
        let is_lacking = committed > attachment.verified.max(tip.last.zxid) || attachment.newest_snapshot.is_none();
        let at = Some((tip.timeline, tip.last.zxid));
        if !is_lacking || self.silence.at != at {
            self.failed_reads = 0;
        }
        let rounds = self.count_silence(at, is_lacking);
        // The writer may be silent because it has moved to a later timeline, which this member could not compare yet.
        if rounds == TAKEOVER_ROUNDS - 1 && attachment.timeline.number + 1 < self.next_number {
            attachment.expires = Instant(0);
        }
        // A member that is behind has nothing to write, and its comparison does not cover the timeline's end.
        let is_current = committed >= tip.last.zxid;
        attachment.is_in_charge =
            is_current && (self.is_urgent() || tip.writer == local.log_id || rounds >= TAKEOVER_ROUNDS);
        // The writer may have stopped already, or may never learn of this member's last writes.
        let writes = attachment.is_in_charge || is_current && self.is_stopping;
        attachment.goal = (writes && committed > attachment.verified).then_some(committed);
        self.jobs.begin_round(&attachment, self.is_stopping, now.wall);
        Ok(Some(attachment))
    }

    /// Whether another member may soon write what proves that the archive is this ensemble's: a record to compare, or
    /// the timeline of a restore that only that member has seen.
    fn may_become_known(&self, error: &ArchiveError, local: &Local<'_>) -> bool {
        let is_restored = *error == ArchiveError::Foreign && local.committed.lineage.origin().is_restored();
        !self.is_urgent() && (is_restored || matches!(error, ArchiveError::Unproven(_)))
    }

    /// Continues the audit, and then finds the snapshots that can be restored if that may have changed.
    fn inspect(&mut self, store: &dyn Store, attachment: &mut Attachment) -> Result<(), ArchiveError> {
        let was_damaged = self.audit.damage().is_some();
        if !self.is_stopping && !self.audit.step(store, &attachment.timeline) {
            attachment.expires = Instant(0);
        }
        // Another member may have left a gap.
        let is_current = |manifest: Manifest| attachment.timeline.current_snapshots().contains(&manifest.stamp.zxid);
        if !attachment.newest_snapshot.is_some_and(is_current) || was_damaged || self.audit.damage().is_some() {
            attachment.read_snapshots(store, &self.audit)?;
        }
        Ok(())
    }

    /// Whether there is no other writer to wait for.
    const fn is_urgent(&self) -> bool {
        self.options.is_alone || !matches!(self.options.mode, Mode::Continuous { .. })
    }

    pub(super) fn may_leave_gap(&self, local: &Local<'_>) -> bool {
        // The snapshot of an Apache leader may be named after the start of its epoch, although it has nothing new.
        let may_be_nothing = local.committed.zxid == local.reach && local.reach.counter() == 0;
        self.is_urgent() || self.silence.rounds >= GAP_ROUNDS && !may_be_nothing
    }

    fn count_silence(&mut self, at: Option<(u64, Zxid)>, is_lacking: bool) -> u32 {
        // A retry comes sooner than an interval, so it does not count.
        let rounds = self.silence.rounds.saturating_add(self.pause.is_zero().into());
        self.silence = Silence { at, rounds: if is_lacking && self.silence.at == at { rounds } else { 0 } };
        self.silence.rounds
    }

    /// Call this before a write. Makes an empty store an archive, and tests that the store refuses to overwrite an object.
    pub(super) fn prepare_to_write(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        let create = || store.create(MARKER_NAME, Bytes::from_static(MARKER));
        if !self.has_marker {
            create()?;
            self.has_marker = true;
        }
        if !self.is_probed && !self.options.is_alone && create()? == Created::New {
            return Err(ArchiveError::Unconditional);
        }
        self.is_probed = true;
        Ok(())
    }

    pub(super) fn read_root(&mut self, store: &dyn Store) -> Result<Root, ArchiveError> {
        Root::read(store).inspect(|root| self.has_marker = root.has_marker)
    }

    /// Only the operator begins another archive where this server has left one.
    pub(super) fn check_is_present(&self, store: &dyn Store, root: &Root) -> Result<(), ArchiveError> {
        if self.options.mode == Mode::NewTimeline { Ok(()) } else { self.memory.check_against(store, root) }
    }

    /// Reports the loss of the timeline that this server has left in this store, if any.
    fn report_vanished(&mut self, now: Now) {
        let until = now.instant + VANISHED_INTERVALS * self.options.interval;
        self.vanished = self.memory.mark.map(|mark| (mark, until));
    }

    /// Returns the timeline that the server continues, or `None` if it must begin one.
    fn choose(
        &mut self,
        store: &dyn Store,
        root: &Root,
        local: &mut Local<'_>,
        now: Now,
    ) -> Result<Option<Timeline>, ArchiveError> {
        let (committed, doubt) = (local.committed.zxid, self.doubt.take());
        let commits = doubt.is_some_and(|doubt| doubt.committed < committed);
        let commits_since = doubt.and_then(|doubt| doubt.commits_since).or_else(|| commits.then_some(now.instant));
        let has_waited = commits_since.is_some_and(|at| now.instant.since(at) >= GAP_ROUNDS * self.options.interval);
        let waits_after = match self.options.mode {
            Mode::NewTimeline if self.known.is_none() => return Ok(None),
            _ if self.options.is_alone || commits && has_waited => Zxid::MAX,
            Mode::Continuous { .. } => Zxid::ZERO,
            // A member that is merely behind must not become the newest backup.
            Mode::Once | Mode::NewTimeline => committed,
        };
        let chosen = attach::choose(store, root, local, &self.memory, waits_after);
        self.doubt = matches!(chosen, Err(ArchiveError::Unproven(_))).then_some(Doubt { committed, commits_since });
        chosen
    }

    /// Checks that the store still has the server's last timeline, before the server goes on with `chosen`.
    fn check_for_loss(&mut self, root: &Root, chosen: Option<&Timeline>, now: Now) {
        let is_server = matches!(self.options.mode, Mode::Continuous { .. });
        // The timeline was put back.
        self.vanished.take_if(|(mark, _)| chosen.is_some_and(|chosen| chosen.id() == mark.timeline));
        match (self.memory.mark, chosen) {
            (Some(mark), None) if !root.timelines.contains(&mark.number) => self.report_vanished(now),
            (Some(mark), Some(chosen)) if chosen.id() != mark.timeline => {
                if chosen.number >= mark.number && self.memory.timelines.contains(&chosen.id()) {
                    // The store is mounted again.
                    self.vanished = None;
                } else if chosen.number == mark.number || root.timelines.last() < Some(&mark.number) {
                    // The store has lost its last timelines.
                    self.report_vanished(now);
                }
            }
            (None, None) if is_server && root.timelines.is_empty() && !self.memory.timelines.is_empty() => {
                tracing::warn!(
                    target: "backup",
                    "the store is empty, but this server has used an archive before; unless the store is new, that archive is \
                     gone: check that it is mounted"
                )
            }
            _ => {}
        }
    }

    fn attach(&mut self, store: &dyn Store, local: &mut Local<'_>, now: Now) -> Result<Attachment, ArchiveError> {
        let root = self.read_root(store)?;
        self.check_is_present(store, &root)?;
        // A folder without its first link keeps its number, because its objects would be in the way.
        let mut next_number = root.timelines.iter().chain(&root.folders).max().map_or(1, |last| last + 1);
        if self.options.mode == Mode::NewTimeline {
            // The number shows the other members that the operator has begun it.
            next_number = next_number.max(self.memory.mark.map_or(0, |mark| mark.number + 1));
        }
        let chosen = self.choose(store, &root, local, now)?;
        if self.options.mode != Mode::NewTimeline {
            self.check_for_loss(&root, chosen.as_ref(), now);
        }
        let timeline = match chosen {
            Some(timeline) => timeline,
            None => {
                let timeline = self.begin_timeline(store, local, next_number, root.timelines.last().copied(), now)?;
                next_number += 1;
                timeline
            }
        };
        self.memory.mark = Some(Mark::of(&timeline, local));
        if !self.memory.timelines.contains(&timeline.id()) {
            self.memory.timelines.push(timeline.id());
        }
        if self.known.replace(timeline.id()) != Some(timeline.id()) {
            // The earlier timeline still restores its states, unless it has vanished.
            self.reached.take_if(|_| self.vanished.is_none_or(|(_, until)| until <= now.instant));
            tracing::info!(target: "backup", timeline = timeline.number, last_zxid = %timeline.end().zxid, "archiving");
        }
        let renewal = match self.options.mode {
            Mode::Continuous { keep: Some(keep) } => RENEWAL.min(keep / 4),
            _ => RENEWAL,
        };
        // A timeline that has just begun may be this history's, and have no record to compare yet.
        let has_new_rival =
            std::mem::replace(&mut self.next_number, next_number) != next_number && timeline.number + 1 < next_number;
        let lifetime = if has_new_rival { renewal.min(TAKEOVER_ROUNDS * self.options.interval) } else { renewal };
        let last = root.timelines.last().filter(|last| **last > timeline.number);
        let later = last.map_or(Ok(None), |&last| Surplus::of_last(store, &timeline, last, local))?;
        let mut attachment = Attachment {
            later,
            log_id: local.log_id,
            verified: timeline.end().zxid.min(local.committed.zxid),
            timeline,
            is_in_charge: false,
            goal: None,
            first_snapshot: None,
            newest_snapshot: None,
            expires: now.instant + lifetime,
        };
        self.audit.adopt(&attachment.timeline);
        attachment.read_snapshots(store, &self.audit)?;
        self.jobs.request_mending();
        self.cleaner.request(now.instant, renewal);
        Ok(attachment)
    }

    /// Returns the timeline with this number. If another member has just begun it, compares it like any other.
    fn begin_timeline(
        &mut self,
        store: &dyn Store,
        local: &mut Local<'_>,
        number: u32,
        predecessor: Option<u32>,
        now: Now,
    ) -> Result<Timeline, ArchiveError> {
        self.prepare_to_write(store)?;
        let before = self.jobs.base(local)?;
        let (last, fingerprint) = local.describe(before, now.wall)?;
        let (timeline, writer, epoch_id) = (self.random.next_u64(), local.log_id, local.committed.epoch_id(before));
        let previous = match predecessor.map(|predecessor| Timeline::read(store, predecessor)) {
            Some(Ok(predecessor)) => predecessor.tip.crc,
            Some(Err(error)) if !error.is_damage() => return Err(error),
            _ => 0,
        };
        let (kind, written) = (Kind::Start, now.wall);
        let mut start = Link { kind, timeline, before, last, fingerprint, previous, writer, epoch_id, written, crc: 0 };
        if store.create(&start_name(number), start.seal())? == Created::New {
            return Ok(Timeline::new(number, start));
        }
        let root = Root { has_marker: true, timelines: vec![number], folders: Vec::new() };
        match attach::choose(store, &root, local, &Memory::default(), Zxid::ZERO) {
            Ok(Some(timeline)) => Ok(timeline),
            // The next round examines the whole archive again.
            Ok(None) | Err(ArchiveError::Foreign | ArchiveError::Missing { .. }) => Err(ArchiveError::Unproven(before)),
            Err(error) => Err(error),
        }
    }
}
