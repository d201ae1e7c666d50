//! Finds the transaction that a time stands for.
//!
//! Each transaction has the time of its leader's clock. Clocks step, and the clocks of two leaders differ, so these times
//! need not ascend. Nothing shows which reading was right. So a time stands for a state only if it splits the
//! transactions around it into earlier and later ones.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::chain::Chain;
use super::error::ArchiveError;
use super::format::{Kind, Link, Stamp};
use super::store::Store;
use super::timeline::Timeline;
use crate::ids::Zxid;
use crate::storage::recovery::Progress;
use crate::time::WallTime;

/// Clocks that differ by no more than this are taken to agree.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);

/// How a time splits the transactions of a timeline.
pub(super) struct Split {
    timeline: u32,
    time: WallTime,
    /// The last transaction before the first later one, and the one with the highest time up to there.
    before: Option<(Stamp, Stamp)>,
    /// The first later transaction, and the one with the lowest time from there on.
    after: Option<(Stamp, Stamp)>,
    /// Why transactions are unknown between those two parts.
    hole: Option<ArchiveError>,
}

impl Split {
    fn add(&mut self, stamp: Stamp) {
        match &mut self.after {
            Some((_, lowest)) if stamp.time < lowest.time => *lowest = stamp,
            Some(_) => {}
            None if stamp.time > self.time => self.after = Some((stamp, stamp)),
            None => {
                let highest = self.before.map(|(_, highest)| highest).filter(|highest| highest.time > stamp.time);
                (self.before, self.hole) = (Some((stamp, highest.unwrap_or(stamp))), None);
            }
        }
    }

    fn add_hole(&mut self, error: ArchiveError) {
        if self.after.is_none() {
            self.hole.get_or_insert(error);
        }
    }

    /// Whether any transaction is at or before the time.
    pub(super) fn is_reached(&self) -> bool {
        self.before.is_some() || self.after.is_some_and(|(_, lowest)| lowest.time <= self.time)
    }

    /// The last transaction at or before the time.
    pub(super) fn last(self) -> Result<Zxid, ArchiveError> {
        let is_step = |(high, low): &(Stamp, Stamp)| high.time.since(low.time) > CLOCK_SKEW_MAX;
        let step_after = self.after.filter(|pair| is_step(pair) || pair.1.time <= self.time);
        let step_before = self.before.map(|(last, highest)| (highest, last)).filter(is_step);
        let number = self.timeline;
        if let Some((high, low)) = step_after.or(step_before) {
            let seconds = high.time.since(low.time).as_secs_f64();
            return Err(ArchiveError::UnclearTime(format!(
                "in timeline {number}, the clock went back by {seconds:.3} s between {} and {}",
                high.zxid, low.zxid
            )));
        }
        match (self.before, self.hole) {
            (None, _) => Err(no_snapshot(number)),
            (Some((last, _)), Some(hole)) if last.time < self.time => Err(hole),
            (Some((last, _)), _) => Ok(last.zxid),
        }
    }
}

pub(super) fn no_snapshot(timeline: u32) -> ArchiveError {
    ArchiveError::OutOfReach(format!("timeline {timeline} has no snapshot at or before the target"))
}

pub(super) fn in_gap(timeline: u32, gap: &Link) -> ArchiveError {
    let (before, next) = (gap.before, gap.last.zxid);
    ArchiveError::OutOfReach(format!(
        "timeline {timeline} has a gap from {before} to {next}, and no snapshot between it and the target; the last \
         state before the gap is --to-zxid {before}"
    ))
}

impl Timeline {
    /// The zxid of a snapshot from which to look for the transactions since `time`, or zero.
    ///
    /// # Errors
    /// If the store fails.
    pub fn snapshot_before(&self, store: &dyn Store, time: WallTime) -> Result<Zxid, ArchiveError> {
        Ok(*self.around(&self.snapshot_stamps(store)?, time).start())
    }

    /// Reads the log around `time`.
    pub(super) fn split(
        &self,
        store: &dyn Store,
        time: WallTime,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Split, ArchiveError> {
        let stamps = self.snapshot_stamps(store)?;
        let (first, last) = self.around(&stamps, time).into_inner();
        let mut split = Split { timeline: self.number, time, before: None, after: None, hole: None };
        // A snapshot's stamp counts only where the log does not have that transaction, as after a gap.
        let mut snapshots = stamps.into_iter().filter(|stamp| (first..=last).contains(&stamp.zxid)).peekable();
        let Some(base) = snapshots.next() else { return Ok(split) };
        split.add(base);
        let (mut reached, mut transactions) = (base.zxid, 0);
        for object in Chain::new(store, self, base.zxid) {
            match object {
                Ok(object) if object.link.before >= last => break,
                Ok(object) => {
                    while let Some(stamp) = snapshots.next_if(|stamp| stamp.zxid <= object.link.before) {
                        (stamp.zxid > reached).then(|| split.add(stamp));
                    }
                    if object.link.kind == Kind::Gap {
                        split.add_hole(in_gap(self.number, &object.link));
                    }
                    for (zxid, payload) in object.records().filter(|(zxid, _)| *zxid > base.zxid) {
                        split.add(Stamp::of(zxid, payload));
                        (reached, transactions) = (zxid, transactions + 1);
                    }
                }
                Err(error) if error.is_damage() => split.add_hole(error),
                Err(error) => return Err(error),
            }
            progress(Progress::Log { zxid: reached, transactions, segments_left: self.log_after(reached).len() });
        }
        snapshots.filter(|stamp| stamp.zxid > reached).for_each(|stamp| split.add(stamp));
        Ok(split)
    }

    /// The stamps of the snapshots whose manifests are whole.
    fn snapshot_stamps(&self, store: &dyn Store) -> Result<Vec<Stamp>, ArchiveError> {
        let stamps = self.snapshots.iter().map(|&zxid| self.manifest(store, zxid).map(|manifest| manifest.stamp));
        stamps.filter(|stamp| !stamp.as_ref().is_err_and(ArchiveError::is_damage)).collect()
    }

    /// The part of the log in which to look for `time`. A step that is shorter than the time between two snapshots stays
    /// within two snapshots on each side. A longer one shows in their `stamps`, and then the whole log counts.
    fn around(&self, stamps: &[Stamp], time: WallTime) -> RangeInclusive<Zxid> {
        let zxid_at = |index: usize| stamps.get(index).map(|stamp| stamp.zxid);
        let end = Some(self.end()).filter(|end| stamps.last().is_some_and(|last| last.zxid < end.zxid));
        if !stamps.iter().chain(&end).is_sorted_by_key(|stamp| stamp.time) {
            return zxid_at(0).unwrap_or_default()..=Zxid::MAX;
        }
        let earlier = stamps.partition_point(|stamp| stamp.time <= time);
        zxid_at(earlier.saturating_sub(2)).unwrap_or_default()..=zxid_at(earlier + 1).unwrap_or(Zxid::MAX)
    }
}
