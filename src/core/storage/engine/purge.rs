//! Selects the files that a snapshot makes obsolete, and removes them incrementally in the background.
//!
//! Deleting a 100 MB file at once stalls the file system for tens of milliseconds. With the `discard` mount option it
//! also stalls the device, and every client waits. So a purge has three steps:
//!
//! 1. Rename all files and sync the directory. This commits the purge: recovery ignores the renamed files, and the next
//!    start removes any that a crash leaves.
//! 2. Free each file's blocks piece by piece from the end. Sync after each piece. Otherwise the file system would send
//!    the discards for all pieces to the device at once, at its next journal commit.
//! 3. Remove the rest of the file.
//!
//! After each piece, the purge pauses for a time ([`PAUSE`]). An alternative would be to pause for a fixed number
//! of log writes. But the length of that pause would depend on the speed of the machine.

use std::collections::VecDeque;
use std::time::Duration;

use super::LogCore;
use super::background::Background;
use super::interface::{Hold, KEPT_BYTES_MAX, Report};
use super::replaced_files::is_kept;
use super::volume::GiveUp;
use crate::ids::Zxid;
use crate::storage::damaged::is_damaged;
use crate::storage::disk::{Disk, DiskError, FileId, NameOperation, Operation};
use crate::storage::log::format::{segment_name, segment_sequence};
use crate::storage::retention::{covered_segments, oldest_retained};
use crate::storage::snapshot::format::{snapshot_name, snapshot_zxid};
use crate::time::Instant;

/// The number of bytes that a purge step normally frees. If the log and snapshots have grown by more than this since
/// the last step, the step frees more, up to `PIECE_LEN_MAX`. This keeps disk usage bounded.
const PIECE_LEN: u64 = 4 * MIB;
const MIB: u64 = 1 << 20;
/// Maximum bytes freed per step.
const PIECE_LEN_MAX: u64 = 8 * MIB;
/// The pause after a purge step, for each MiB that it has freed. A step takes about six I/O operations, and delays a few
/// writes whatever its size. The pause keeps those few out of the clients' p99.
const PAUSE: Duration = Duration::from_millis(40);
/// A shorter pause, which lets the purge catch up with heavy writes. It replaces `PAUSE` when more than half of
/// `PIECE_LEN` has been written since the last step, so that the purge gains on the writes.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(10);
/// A purge that lags by more than this does not pause at all. Even short pauses limit it to 800 MiB per second.
const LAG_MAX: u64 = 64 * MIB;

const SUFFIX: &str = ".purged";

/// Whether `name` is a file that a purge has marked for removal. A purge marks a file by adding the suffix `.purged` to
/// its name.
pub(super) fn is_purged(name: &str) -> bool {
    let is_ours =
        |name| snapshot_zxid(name).is_some() || segment_sequence(name).is_some() || is_damaged(name) || is_kept(name);
    name.strip_suffix(SUFFIX).is_some_and(is_ours)
}

/// The state of a purge, which removes old snapshots and segments. Each file moves through the lists below as its
/// removal progresses.
#[derive(Default)]
pub(super) struct Purge {
    /// Another server still needs the records whose zxid is higher than this one.
    kept_after: Option<Zxid>,
    /// This many bytes at the end of the log stay for learners that may return.
    spare_bytes: u64,
    hold: Hold,
    /// Files selected for the purge, but not yet renamed.
    chosen: Vec<String>,
    /// Unusable files, which the next purge removes. They are either corrupted snapshots, or old segments that an
    /// interrupted purge has separated from the rest of the log. Keeping them until then gives the operator time to
    /// inspect them. It also ensures that they are removed only when enough valid snapshots exist.
    leftovers: Vec<String>,
    /// Files that were renamed, but whose new names are not durable yet.
    renamed: Vec<String>,
    /// Files that were renamed for deletion, and whose new names are durable. The next step frees their blocks.
    dying: VecDeque<String>,
    /// The file whose blocks are being freed, and its remaining length. It is the first file in `dying`.
    freeing: Option<(FileId, u64)>,
    /// Whether blocks of a file were freed and the change still needs a sync.
    needs_sync: bool,
    /// About how many bytes of the chosen snapshots and segments are not freed yet.
    pending_bytes: u64,
    /// The bytes that the last step has freed.
    freed: u64,
    /// When the purge started its current pause.
    paused_since: Option<Instant>,
    /// How far the purge lags behind new writes: the bytes written to the log and to snapshots during the purge, minus
    /// the bytes that the purge has freed.
    written: u64,
}

impl Purge {
    /// Creates the initial state. `leftovers` are the unusable files that were found at startup.
    pub(super) fn with_leftovers(leftovers: Vec<String>) -> Self {
        Self { leftovers, ..Self::default() }
    }

    /// Moves `files`, which have `bytes` in all, into the purge queue.
    pub(super) fn choose(&mut self, files: &mut Vec<String>, bytes: u64) {
        self.pending_bytes += bytes;
        self.chosen.append(files);
    }

    pub(super) fn add_leftover(&mut self, name: String) {
        self.leftovers.push(name);
    }

    pub(super) fn keep_after(&mut self, zxid: Option<Zxid>) {
        self.kept_after = zxid;
    }

    /// Keeps the hold when the log core reopens its directory.
    pub(super) const fn continue_from(&mut self, old: &Self) {
        self.hold = old.hold;
    }

    /// Counts bytes written to the log or to a snapshot, to measure how far the purge lags behind new writes.
    pub(super) fn count_written(&mut self, len: usize) {
        self.written = if self.dying.is_empty() { 0 } else { self.written + len as u64 };
    }

    pub(super) fn bytes_to_free(&self) -> u64 {
        if self.is_running() { self.pending_bytes } else { 0 }
    }

    fn is_running(&self) -> bool {
        !(self.chosen.is_empty() && self.renamed.is_empty() && self.dying.is_empty())
    }

    /// The time left in the current pause between two purge steps.
    pub(super) fn remaining_pause(&self, now: Instant) -> Duration {
        if self.written > LAG_MAX {
            return Duration::ZERO;
        }
        let mebibytes = self.freed.min(PIECE_LEN).div_ceil(MIB).max(1) as u32;
        let pause = if self.written > PIECE_LEN / 2 { CATCH_UP_PAUSE } else { mebibytes * PAUSE };
        self.paused_since.map_or(pause, |since| pause.saturating_sub(now.since(since)))
    }
}

impl LogCore {
    /// Selects the files to purge, like Apache's `PurgeTxnLog`: the surplus snapshots, and the segments that none of
    /// the retained snapshots needs.
    pub(super) fn choose_purge(&mut self) {
        // A learner gets the snapshot without compression.
        let sent_len = self.estimate().max(self.snapshots.newest_len);
        self.purge.spare_bytes = if self.options.keeps_log_for_learners { sent_len } else { 0 };
        self.choose_snapshots();
        self.choose_segments(0);
    }

    /// Begins to purge files that the server would keep if it had room.
    pub(super) fn give_up(&mut self, step: GiveUp) {
        let covered = |core: &Self| covered_segments(&core.segments.in_use, core.snapshots.on_disk[0]);
        match step {
            GiveUp::Obsolete => {
                self.remove_replaced_files();
                // A stop has prevented this purge, or it was turned off before this start.
                if self.snapshots.on_disk.len() > self.options.snapshots_retained {
                    self.choose_snapshots();
                }
            }
            GiveUp::LogForOthers(bytes) => self.choose_segments(bytes),
            GiveUp::Leftovers => {
                let mut names: Vec<_> = self.dispensable_leftovers().cloned().collect();
                self.purge.leftovers.retain(|name| !names.contains(name));
                let bytes = self.gauge.size_of(&names).total();
                self.purge.choose(&mut names, bytes);
            }
            // The scrub takes this from the plan.
            GiveUp::AfterReadBack => {}
            GiveUp::OldestLog if covered(self) > 0 => _ = self.choose_oldest_segment(),
            GiveUp::OldestLog | GiveUp::OldestSnapshot => {
                self.choose_snapshots_before(self.snapshots.on_disk[1]);
                self.reports.push_back(Report::GivingUp { left: self.snapshots.on_disk.len() });
            }
        }
    }

    /// The leftovers that may go early. Damaged files may if a leader has sent data, because it has every committed write.
    /// Until this server has taken a snapshot of that data, they are its last resort, and go only if nothing else helps.
    pub(super) fn dispensable_leftovers(&self) -> impl Iterator<Item = &String> {
        let has_data = self.frames.durable.zxid > Zxid::ZERO;
        let may_go =
            self.gauge.has_failed_snapshot() || has_data && (self.snapshots.on_disk.len() > 1 || self.space.is_full());
        self.purge.leftovers.iter().filter(move |name| may_go || !is_damaged(name))
    }

    fn choose_snapshots(&mut self) {
        let Some(oldest) = oldest_retained(&self.snapshots.on_disk, self.options.snapshots_retained) else { return };
        self.choose_snapshots_before(oldest);
        let chosen = &mut self.purge.chosen;
        chosen.append(&mut self.purge.leftovers);
        // The snapshot that the archiver needs waits for a later purge.
        let zxids = chosen.iter().filter_map(|name| snapshot_zxid(name));
        let held = self.purge.hold.snapshot.and_then(|from| zxids.filter(|&zxid| zxid >= from).min());
        let held = held.map(snapshot_name);
        self.purge.leftovers.extend(chosen.extract_if(.., |name| Some(&*name) == held.as_ref()));
    }

    fn choose_snapshots_before(&mut self, oldest: Zxid) {
        let surplus = self.snapshots.on_disk.partition_point(|&zxid| zxid < oldest);
        for name in self.snapshots.on_disk.drain(..surplus).map(snapshot_name) {
            self.purge.pending_bytes += self.gauge.len_of(&name).unwrap_or(self.snapshots.newest_len);
            self.purge.chosen.extend([name]);
        }
    }

    /// Purges the segments that only the previous hold has kept, without waiting for the next snapshot.
    pub(super) fn handle_hold(&mut self, hold: Hold) {
        let was_holding = self.held_bytes() > 0;
        self.purge.hold = hold;
        if was_holding && !self.is_rebuilding() && !self.guard.needs_restore() {
            self.choose_segments(0);
        }
    }

    /// The segments that no retained snapshot needs, oldest first.
    fn surplus(&self) -> &[(u64, Zxid)] {
        let (in_use, on_disk) = (&self.segments.in_use, &self.snapshots.on_disk);
        let may_purge = oldest_retained(on_disk, self.options.snapshots_retained).is_some();
        &in_use[..if may_purge { covered_segments(in_use, on_disk[0]) } else { 0 }]
    }

    /// The size of the segments that no retained snapshot needs.
    pub(super) fn surplus_bytes(&self) -> u64 {
        self.segments.len_of(self.surplus())
    }

    /// The size of the segments that no snapshot needs, and that the hold keeps.
    pub fn held_bytes(&self) -> u64 {
        let Hold { after, bytes_max, .. } = self.purge.hold;
        let held = self.surplus().get(covered_segments(&self.segments.in_use, after)..).unwrap_or_default();
        self.segments.len_of(held).min(bytes_max)
    }

    /// Estimates the size of the log after `zxid` without compression, or returns `None` if some of it is purged.
    pub(super) fn bytes_after(&self, zxid: Zxid) -> Option<u64> {
        let (in_use, end) = (&self.segments.in_use, self.frames.end);
        let at = in_use.iter().rposition(|&(_, base)| base <= zxid)?;
        let len_of = |&segment: &(u64, Zxid)| {
            let stored = if segment.0 == end.sequence { end.offset } else { self.segments.len_of(&[segment]) };
            stored + self.segments.saving(segment.0)
        };
        let (base, last) = (in_use[at].1, in_use.get(at + 1).map_or(end.zxid, |&(_, base)| base));
        // Zxids count records only within one epoch. The first record of a log follows the zxid 0.
        let base = if base == Zxid::ZERO { Zxid::new(zxid.epoch(), 0) } else { base };
        let mut first = len_of(&in_use[at]);
        if base.epoch() == last.epoch() && base < last {
            first = first * last.0.abs_diff(zxid.min(last).0) / last.0.abs_diff(base.0);
        }
        Some(first + in_use[at + 1..].iter().map(len_of).sum::<u64>())
    }

    /// Selects the segments to delete. A segment can be deleted once the oldest snapshot covers all its records. If
    /// another server still needs those records, the segment is kept anyway. The segments kept for that reason may take
    /// at most `KEPT_BYTES_MAX` bytes in total. The hold works in the same way, with its own limit.
    ///
    /// The first `lacking` bytes go in any case.
    fn choose_segments(&mut self, mut lacking: u64) {
        let Purge { kept_after, spare_bytes, hold, .. } = self.purge;
        let (mut surplus, mut total) = (self.surplus_bytes(), self.segments.len_of(&self.segments.in_use));
        for _ in 0..self.surplus().len() {
            let [oldest, (_, last), ..] = self.segments.in_use[..] else { break };
            let is_kept = kept_after.is_some_and(|after| last > after) && surplus <= KEPT_BYTES_MAX;
            let is_held = last > hold.after && surplus <= hold.bytes_max;
            let is_spare = total - self.segments.len_of(&[oldest]) < spare_bytes;
            if lacking == 0 && (is_kept || is_held || is_spare) {
                break;
            }
            let len = self.choose_oldest_segment();
            surplus -= len;
            total -= len;
            lacking = lacking.saturating_sub(len);
        }
    }

    /// Returns the segment's length.
    fn choose_oldest_segment(&mut self) -> u64 {
        let (sequence, len) = self.segments.remove_oldest();
        self.purge.chosen.push(segment_name(sequence));
        self.purge.pending_bytes += len;
        len
    }

    /// Whether a purge is in progress. The core then has work even without new commands.
    pub fn is_purging(&self) -> bool {
        self.purge.is_running()
    }

    /// Marks the chosen files for removal. The purge removes them, or else the next opening of the directory does.
    pub(super) fn rename_chosen(&mut self, disk: &mut dyn Disk) -> Result<(), DiskError> {
        for name in std::mem::take(&mut self.purge.chosen) {
            match disk.rename(&name, &format!("{name}{SUFFIX}")) {
                Ok(()) => {}
                // The disk is too full even for a rename. Remove the file at once, which frees space.
                Err(DiskError::Full { .. }) => disk.remove(&name)?,
                // An operator has already removed the file.
                Err(DiskError::NotFound { .. }) => continue,
                Err(error) => return Err(error),
            }
            self.purge.renamed.push(name);
        }
        Ok(())
    }

    /// Runs the next purge step. Returns whether an operation was started.
    pub(super) fn do_purge(&mut self, disk: &mut dyn Disk) -> Result<bool, DiskError> {
        if !self.purge.chosen.is_empty() || !self.purge.renamed.is_empty() {
            self.stop_scrubbing_purged_file(disk);
            self.rename_chosen(disk)?;
            self.submit_names(disk, NameOperation::Sync, Background::PurgeNames)?;
            return Ok(true);
        }
        let Some(name) = self.purge.dying.front().cloned() else {
            self.purge.pending_bytes = 0;
            return Ok(false);
        };
        if let (Some((file, _)), true) = (self.purge.freeing, self.purge.needs_sync) {
            self.submit_background(disk, file, Operation::Sync, Background::PurgeSync)?;
            return Ok(true);
        }
        if let Some(now) = self.activity.now() {
            self.purge.paused_since.get_or_insert(now);
            // Skip the pause if room is short, because writes may wait for the purge to free space.
            if !self.purge.remaining_pause(now).is_zero() && !self.is_short_of_room() {
                return Ok(false);
            }
        }
        let (file, len) = match self.purge.freeing {
            Some(freeing) => freeing,
            None => match disk.open(&name) {
                Ok(file) => (file, disk.len(file)?),
                Err(DiskError::NotFound { .. }) => {
                    self.purge.dying.pop_front();
                    return Ok(false);
                }
                Err(error) => return Err(error),
            },
        };
        let piece = self.purge.written.next_multiple_of(PIECE_LEN).clamp(PIECE_LEN, PIECE_LEN_MAX);
        self.purge.freed = piece.min(len);
        self.purge.written = self.purge.written.saturating_sub(self.purge.freed);
        self.purge.pending_bytes = self.purge.pending_bytes.saturating_sub(self.purge.freed);
        // A reader would get zeros for the freed pieces. It frees the whole file when it closes it.
        if len <= piece || self.purge.freeing.is_none() && disk.is_shared(file) {
            disk.close(file);
            self.purge.freeing = None;
            self.submit_names(disk, NameOperation::Remove(name), Background::PurgeRemove)?;
            return Ok(true);
        }
        self.purge.freeing = Some((file, len));
        let offset = (len - piece).next_multiple_of(MIB);
        let operation = Operation::Free { offset, len: len - offset };
        self.submit_background(disk, file, operation, Background::PurgeFree { left: offset })?;
        Ok(true)
    }

    /// Continues the purge once the renames of the obsolete files are durable.
    pub(super) fn complete_purge_names(&mut self) {
        let files = std::mem::take(&mut self.purge.renamed);
        self.purge.dying.extend(files.iter().map(|name| format!("{name}{SUFFIX}")));
        self.reports.push_back(Report::Purged { files });
    }

    /// Records that a piece of a purged file was freed, and that `left` bytes of the file remain.
    ///
    /// On some file systems the operation frees nothing, because they cannot free part of a file. The purge continues
    /// anyway. Its last step removes the file, which frees all the space.
    pub(super) fn complete_purge_free(&mut self, left: u64) {
        if let Some((_, len)) = &mut self.purge.freeing {
            (*len, self.purge.needs_sync) = (left, true);
        }
    }

    pub(super) fn complete_purge_sync(&mut self) {
        self.purge.needs_sync = false;
        self.purge.paused_since = None;
        self.space.allow_retry();
    }

    pub(super) fn complete_purge_remove(&mut self, result: Result<(), DiskError>) {
        match result {
            Ok(()) | Err(DiskError::NotFound { .. }) => {
                self.purge.dying.pop_front();
                self.purge.paused_since = None;
                self.gauge.note_changed_files();
                self.space.allow_retry();
            }
            Err(error) => self.fail(error),
        }
    }

    /// Abandons the purge. Its remaining files are removed when the directory is next opened.
    pub(super) fn stop_purging(&mut self, disk: &mut dyn Disk) {
        if let Some((file, _)) = self.purge.freeing.take() {
            disk.close(file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_shrinks_as_the_writes_outrun_the_purge() {
        let pause_after = |written: u64| {
            let mut purge = Purge { dying: ["log.1.purged".to_owned()].into(), ..Purge::default() };
            purge.count_written(written as usize);
            purge.remaining_pause(Instant(0))
        };
        assert_eq!([0, LAG_MAX, LAG_MAX + 1].map(pause_after), [PAUSE, CATCH_UP_PAUSE, Duration::ZERO]);
    }
}
