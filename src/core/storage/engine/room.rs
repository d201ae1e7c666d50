//! Measures the volume, and carries out the [`Plan`] for it.
//!
//! A file system may not tell its free space, and it shows no quota. So an error for lack of space is a measurement too:
//! it limits the total size of the server's files, until an allocation shows that there is more.

use std::collections::BTreeMap;

use super::LogCore;
use super::volume::{Files, Plan, Volume};
use crate::ids::Zxid;
use crate::storage::blocking::remove_if_present;
use crate::storage::disk::{BLOCK_LEN, Disk, DiskError};
use crate::storage::log::format::NEW_NAME;
use crate::storage::placement::is_beside_snapshots;
use crate::storage::retention::covered_segments;
use crate::storage::snapshot::LONG_SLICE_LEN;
use crate::storage::snapshot::format::{snapshot_name, temporary_name};

/// The number of trials that find a hidden limit after an allocation has failed.
const BISECTIONS: u32 = 6;

/// How long a segment waits for the caller's next snapshot, before a retained one is given up for it.
const SNAPSHOT_WAIT_TICKS: u8 = 3;

/// The folder whose volume is meant.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Folder {
    Log,
    Snapshots,
}

/// What the log core has learned about its volumes. It outlasts a reload.
#[derive(Clone, Copy, Default)]
pub(in crate::storage) struct Experience {
    /// For each [`Folder`], a limit on the server's files that the file system does not show.
    limits: [Option<u64>; 2],
    /// The caller's estimate of the next snapshot.
    estimate: Option<u64>,
    /// The length of a snapshot that has failed. It may have been the leader's, and longer than one of the caller's tree.
    failed_len: u64,
}

/// The last measurement, and when the next one is due.
pub(super) struct RoomGauge {
    pub(super) experience: Experience,
    pub(super) plan: Plan,
    /// The length of each file. `None` if files have come or gone since.
    lens: Option<BTreeMap<String, u64>>,
    is_due: bool,
    /// Whether to try if a hidden limit has risen.
    doubts_limits: bool,
    /// Whether files would be given up, but such a trial must wait.
    awaits_trial: bool,
    /// The ticks for which the log has lacked its next segment since the last snapshot.
    short_ticks: u8,
    /// The length of a frame that has had no space since the last measurement.
    refused_len: Option<u64>,
}

impl RoomGauge {
    pub(super) fn new() -> Self {
        let (experience, plan) = Default::default();
        Self {
            experience,
            plan,
            lens: None,
            is_due: true,
            doubts_limits: false,
            awaits_trial: false,
            short_ticks: 0,
            refused_len: None,
        }
    }

    pub(super) const fn request(&mut self) {
        self.is_due = true;
    }

    pub(super) const fn is_due(&self) -> bool {
        self.is_due
    }

    pub(super) const fn awaits_trial(&self) -> bool {
        self.awaits_trial
    }

    pub(super) const fn has_failed_snapshot(&self) -> bool {
        self.experience.failed_len > 0
    }

    pub(super) const fn tick(&mut self, is_full: bool) {
        self.is_due = true;
        self.doubts_limits |= is_full || self.plan.is_short;
        self.short_ticks = if is_full { self.short_ticks.saturating_add(1) } else { 0 };
    }

    pub(super) const fn note_refused_write(&mut self, len: u64) {
        (self.refused_len, self.is_due) = (Some(len), true);
    }

    pub(super) const fn note_estimate(&mut self, len: u64) {
        (self.experience.estimate, self.is_due) = (Some(len), true);
    }

    pub(super) fn note_changed_files(&mut self) {
        (self.lens, self.is_due) = (None, true);
    }

    pub(super) fn note_snapshot(&mut self) {
        (self.experience.failed_len, self.doubts_limits, self.short_ticks) = (0, true, 0);
        self.note_changed_files();
    }

    /// The length of a file at the last measurement.
    pub(super) fn len_of(&self, name: &str) -> Option<u64> {
        self.lens.as_ref()?.get(name).copied()
    }

    pub(super) fn size_of<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> Files {
        let mut files = Files::default();
        for name in names {
            let len = self.len_of(name).unwrap_or(0);
            *if is_beside_snapshots(name) { &mut files.snapshots } else { &mut files.log } += len;
        }
        files
    }
}

impl Folder {
    /// Also returns the free space that the file system shows. Folders on one volume count as the log's.
    fn resolve(self, disk: &mut dyn Disk) -> (Self, u64) {
        let elsewhere = if self == Self::Snapshots { disk.free_bytes_for_snapshots() } else { None };
        elsewhere.map_or_else(|| (Self::Log, disk.free_bytes()), |free| (self, free))
    }

    /// The size of the server's files on this folder's volume.
    fn used(self, disk: &mut dyn Disk) -> Result<u64, DiskError> {
        let is_apart = disk.free_bytes_for_snapshots().is_some();
        let is_here = |name: &str| !is_apart || is_beside_snapshots(name) == (self == Self::Snapshots);
        Ok(list(disk)?.into_iter().filter(|(name, _)| is_here(name)).map(|(_, len)| len).sum())
    }

    /// Tries whether `len` bytes can be allocated. The next start removes the file if a crash leaves it.
    pub(super) fn takes(self, disk: &mut dyn Disk, len: u64) -> Result<bool, DiskError> {
        let name = if self == Self::Log { NEW_NAME.to_owned() } else { temporary_name(Zxid::MAX) };
        remove_if_present(disk, &name)?;
        match disk.create(&name, len) {
            Ok(file) => disk.close(file),
            Err(DiskError::Full { .. }) => return Ok(false),
            // The guard deals with a deleted directory.
            Err(DiskError::NotFound { .. }) => {}
            Err(error) => return Err(error),
        }
        remove_if_present(disk, &name).map(|()| true)
    }
}

fn list(disk: &mut dyn Disk) -> Result<BTreeMap<String, u64>, DiskError> {
    match disk.list() {
        // The guard deals with a deleted directory.
        Err(DiskError::NotFound { .. }) => Ok(BTreeMap::new()),
        files => Ok(files?.into_iter().map(|file| (file.name, file.len)).collect()),
    }
}

impl LogCore {
    pub(super) fn is_short_of_room(&self) -> bool {
        self.gauge.plan.is_short || self.space.is_full()
    }

    /// Whether a snapshot that makes the oldest one expire is under way, or the caller may be about to begin one.
    pub(super) fn expects_purge(&self) -> bool {
        let has_all = (2..=self.snapshots.on_disk.len()).contains(&self.options.snapshots_retained);
        has_all && (self.snapshots.is_busy() || self.gauge.short_ticks < SNAPSHOT_WAIT_TICKS)
    }

    pub(in crate::storage) const fn experience(&self) -> Experience {
        self.gauge.experience
    }

    /// Continues with what an earlier core has learned about the same volumes.
    pub(in crate::storage) const fn inherit(&mut self, experience: Experience) {
        self.gauge.experience = experience;
        self.gauge.request();
    }

    /// The caller's estimate of the next snapshot, or else the length of the last one.
    pub(super) fn estimate(&self) -> u64 {
        self.gauge.experience.estimate.unwrap_or(self.snapshots.newest_len)
    }

    /// Records that `len` more bytes did not fit. If the file system shows that much, finds how many do.
    pub(super) fn note_no_space(&mut self, disk: &mut dyn Disk, folder: Folder, len: u64) -> Result<(), DiskError> {
        self.gauge.request();
        let (folder, shown) = folder.resolve(disk);
        if shown < len {
            return Ok(());
        }
        let (mut fits, mut step) = (0, len);
        for _ in 0..BISECTIONS {
            step /= 2;
            if step >= BLOCK_LEN as u64 && folder.takes(disk, fits + step)? {
                fits += step;
            }
        }
        self.gauge.experience.limits[folder as usize] = Some(folder.used(disk)? + fits);
        // Another program may have taken the space only for a moment.
        self.gauge.doubts_limits = true;
        Ok(())
    }

    /// Records that a snapshot had no space beyond `written` bytes. Call this while its file exists.
    pub(super) fn note_failed_snapshot(&mut self, disk: &mut dyn Disk, written: u64) -> Result<(), DiskError> {
        self.gauge.experience.failed_len = self.estimate().max(written + BLOCK_LEN as u64);
        self.note_no_space(disk, Folder::Snapshots, LONG_SLICE_LEN as u64)
    }

    /// A trial would take the space of a snapshot's write.
    fn may_try_limits(&self) -> bool {
        self.snapshots.job().is_none() && self.staging.bytes_written() == 0 || self.background.is_free()
    }

    /// The lower of what the file system shows, and of what a hidden limit leaves.
    fn free_bytes(&mut self, disk: &mut dyn Disk, folder: Folder, shown: u64) -> Result<u64, DiskError> {
        let Some(limit) = self.gauge.experience.limits[folder as usize] else { return Ok(shown) };
        let used = folder.used(disk)?;
        let mut free = limit.saturating_sub(used);
        if self.gauge.doubts_limits && self.may_try_limits() {
            let segment = if folder == Folder::Log { self.options.segment_len_min() } else { BLOCK_LEN as u64 };
            let mut step = segment.max(self.estimate() / 4);
            let enough = (2 * (self.estimate() + segment)).max(free + step).min(shown);
            while free < enough && folder.takes(disk, (free + step).min(shown))? {
                (free, step) = (free + step, 2 * step);
            }
            self.gauge.experience.limits[folder as usize] = Some(if free > 0 { used + free } else { limit });
        }
        Ok(free.min(shown))
    }

    fn measure(&mut self, disk: &mut dyn Disk) -> Result<Volume, DiskError> {
        let (shown, elsewhere) = (disk.free_bytes(), disk.free_bytes_for_snapshots());
        let free = self.free_bytes(disk, Folder::Log, shown)?;
        let elsewhere = elsewhere.map(|shown| self.free_bytes(disk, Folder::Snapshots, shown)).transpose()?;
        self.gauge.doubts_limits = false;
        if self.gauge.lens.is_none() {
            self.gauge.lens = Some(list(disk)?);
        }
        let (on_disk, in_use) = (&self.snapshots.on_disk, &self.segments.in_use);
        let (purges, newest) = (self.options.snapshots_retained > 0, on_disk.last().copied());
        let replaceable = if purges { &on_disk[..on_disk.len().saturating_sub(1)] } else { &[] };
        let names: Vec<_> = replaceable.iter().map(|&zxid| snapshot_name(zxid)).collect();
        let (expired, older) = names.split_at(names.len().saturating_sub(self.options.snapshots_retained.max(1) - 1));
        let covered = newest.filter(|_| purges).map_or(0, |zxid| covered_segments(in_use, zxid));
        let for_others = self.surplus_bytes();
        let older_log = self.segments.len_of(&in_use[..covered]) - for_others;
        let recent_log = self.segments.len_of(&in_use[covered..in_use.len().saturating_sub(1)]);
        Ok(Volume {
            free,
            elsewhere,
            purging: self.purge.bytes_to_free(),
            obsolete: self.gauge.size_of(self.kept.files.iter().chain(expired)),
            for_others,
            leftovers: self.gauge.size_of(self.dispensable_leftovers()),
            older: Files { log: older_log, ..self.gauge.size_of(older) },
            is_read_back: self.scrub.read_back().is_some_and(|zxid| Some(zxid) == newest),
            newest: Files { log: recent_log, snapshots: self.snapshots.newest_len },
            snapshot_len: self.estimate().max(self.gauge.experience.failed_len),
            snapshot_written: self.snapshots.bytes_written() + self.staging.bytes_written(),
            has_next: self.segments.has_next() || self.expects_purge(),
            is_stuck: self.segments.current.is_none() || self.lacks_segment() && !self.snapshots.is_busy(),
        })
    }

    /// Measures the volume if that is due, and gives up the files that the plan names.
    pub(super) fn plan_room(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        if self.may_try_limits() {
            self.gauge.is_due |= std::mem::take(&mut self.gauge.awaits_trial);
        }
        if self.guard.needs_restore() || !self.gauge.is_due {
            return Ok(());
        }
        if let Some(len) = self.gauge.refused_len.take() {
            self.note_no_space(disk, Folder::Log, len)?;
        }
        self.gauge.is_due = false;
        let is_tried = self.gauge.doubts_limits;
        self.gauge.plan = self.measure(disk)?.plan(&self.options);
        // Only the next measurement shows what a purge has freed.
        if self.gauge.plan.give_up.is_none() || self.is_purging() || self.is_closing() {
            return Ok(());
        }
        // The limit may be long gone. Nothing is given up for it before a trial has met it again.
        if self.gauge.experience.limits.iter().any(Option::is_some) {
            if !self.may_try_limits() {
                self.gauge.awaits_trial = true;
                return Ok(());
            }
            if !is_tried {
                self.gauge.doubts_limits = true;
                self.gauge.plan = self.measure(disk)?.plan(&self.options);
            }
        }
        self.gauge.plan.give_up.into_iter().for_each(|step| self.give_up(step));
        Ok(())
    }
}
