//! Loads the tree as it was at a target: the newest snapshot at or before the target, and then the log.

use std::collections::BTreeMap;

use super::chain::Chain;
use super::error::ArchiveError;
use super::format::{Kind, Stamp};
use super::snapshot;
use super::store::Store;
use super::timeline::{Timeline, timelines};
use super::times::{in_gap, no_snapshot};
use crate::ids::{SessionId, Zxid};
use crate::storage::recovery::{self, Applied, Progress};
use crate::time::WallTime;
use crate::tree::Tree;

/// The state to load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the last timeline.
    Newest,
    /// The state after this transaction.
    Zxid(Zxid),
    /// The state before the first transaction that is later than this time. If there is none, the newest state. It is
    /// an error if a clock has gone back near that transaction.
    Time(WallTime),
}

/// A state from an archive.
pub struct Loaded {
    /// The tree. Its checksums were right, but it was not validated like the input of a client.
    pub tree: Tree,
    /// The sessions, each with its timeout in milliseconds.
    pub sessions: BTreeMap<SessionId, i32>,
    /// The number of the timeline.
    pub timeline: u32,
    /// See [`Timeline::id`].
    pub timeline_id: u64,
    /// The last transaction that the tree includes.
    pub last: Stamp,
    /// The first transaction that was left out, if the archive has one.
    pub next: Option<Stamp>,
    /// The highest zxid in any timeline.
    pub newest: Zxid,
    /// The number of transactions that were applied to the snapshot.
    pub transactions: u64,
    /// How often the tree's digest differed from that in a transaction, and the first such zxid.
    pub digest_mismatches: (u64, Option<Zxid>),
    /// The problems of the snapshots that were skipped for an older one.
    pub skipped: Vec<ArchiveError>,
}

/// Loads the state at `target`. Besides the tree, it needs memory for about three objects of 8 MiB.
///
/// Without a number in `timeline`, it takes the one that was being written at the target.
///
/// # Errors
/// If the store fails, an object that is needed is damaged, not exactly one timeline covers the target, or a server
/// has disputed a state that the caller has not named. It never returns an earlier state instead.
pub fn load(
    store: &dyn Store,
    timeline: Option<u32>,
    target: Target,
    options: &recovery::Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<Loaded, ArchiveError> {
    let mut all = Vec::new();
    for number in timelines(store)? {
        match Timeline::read(store, number) {
            Err(error) if error.is_damage() && timeline.is_some_and(|wanted| wanted != number) => {}
            read => all.push(read?),
        }
    }
    let newest = all.iter().map(|timeline| timeline.end().zxid).max().unwrap_or_default();
    let is_named = timeline.is_some() || matches!(target, Target::Zxid(_));
    let timeline = match timeline {
        None => choose(store, &all, target, progress)?,
        Some(number) => (all.iter().find(|timeline| timeline.number == number))
            .ok_or_else(|| ArchiveError::OutOfReach(format!("the archive has no timeline {number}")))?,
    };
    let target = match target {
        Target::Newest => None,
        Target::Zxid(zxid) => Some(zxid),
        Target::Time(time) => Some(timeline.split(store, time, progress)?.last()?),
    };
    if !is_named {
        timeline.check_undisputed(store, target.unwrap_or(Zxid::MAX))?;
    }
    let (mut applied, mut last, skipped) = load_snapshot(store, timeline, target, options, progress)?;
    let next = replay(store, timeline, target, &mut applied, &mut last, progress)?;
    if let Some(zxid) = target
        && last.zxid != zxid
    {
        let (number, last) = (timeline.number, last.zxid);
        return Err(ArchiveError::OutOfReach(format!(
            "timeline {number} has no {zxid}; the last zxid before it is {last}"
        )));
    }
    let Applied { tree, sessions, transactions, digest_mismatches, .. } = applied;
    let (timeline, timeline_id) = (timeline.number, timeline.id());
    Ok(Loaded { tree, sessions, timeline, timeline_id, last, next, newest, transactions, digest_mismatches, skipped })
}

fn choose<'a>(
    store: &dyn Store,
    all: &'a [Timeline],
    target: Target,
    progress: &mut dyn FnMut(Progress),
) -> Result<&'a Timeline, ArchiveError> {
    let Some(last) = all.last() else { return Err(ArchiveError::OutOfReach("the archive has no data yet".to_owned())) };
    let (chosen, rival) = match target {
        Target::Zxid(zxid) => {
            let covers = |it: &&Timeline| it.first_zxid() <= zxid && (zxid <= it.end().zxid || it.damage.is_some());
            let mut covering = all.iter().rev().filter(covers);
            (covering.next().unwrap_or(last), covering.next())
        }
        Target::Newest | Target::Time(_) => {
            let time = if let Target::Time(time) = target { time } else { WallTime(i64::MAX) };
            let chosen = all.iter().rfind(|timeline| timeline.start.written <= time).unwrap_or(&all[0]);
            let is_rival = |other: &&Timeline| match other.number.cmp(&chosen.number) {
                // Two ensembles have written at the same time, such as the original and a restored copy. Or a
                // clock was wrong, which matters only for the times that both have.
                std::cmp::Ordering::Less => {
                    other.end().time > chosen.start.written && (time <= other.end().time || !has_rested(all, other))
                }
                // A timeline begins with the snapshot that the server had, so it can reach back before its start.
                std::cmp::Ordering::Greater => chosen.end().time < time && other.start.last.time <= time,
                std::cmp::Ordering::Equal => false,
            };
            let mut rival = all.iter().find(is_rival);
            // A later timeline may have begun with a clock that was ahead.
            for other in all.iter().filter(|other| other.number > chosen.number && chosen.end().time < time) {
                if rival.is_none() && other.split(store, time, progress)?.is_reached() {
                    rival = Some(other);
                }
            }
            (chosen, rival)
        }
    };
    match rival {
        Some(rival) => Err(ArchiveError::Ambiguous(rival.number.min(chosen.number), rival.number.max(chosen.number))),
        None => Ok(chosen),
    }
}

/// Whether `timeline` still ends where it did when the next one began. Unlike the times, that needs no clock.
fn has_rested(all: &[Timeline], timeline: &Timeline) -> bool {
    all.iter().find(|next| next.number > timeline.number).is_some_and(|next| next.start.previous == timeline.tip.crc)
}

/// Loads the newest whole snapshot from which the log leads to `target`, or to the end. Also returns the problems of newer ones.
fn load_snapshot(
    store: &dyn Store,
    timeline: &Timeline,
    target: Option<Zxid>,
    options: &recovery::Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Applied, Stamp, Vec<ArchiveError>), ArchiveError> {
    let count = timeline.snapshots.partition_point(|&zxid| target.is_none_or(|target| zxid <= target));
    let candidates = &timeline.snapshots[..count];
    let ranges = timeline.ranges();
    let range_of = |zxid: &Zxid| ranges.iter().position(|range| range.contains(zxid));
    let mut skipped = Vec::new();
    for zxid in candidates.iter().rev().take_while(|zxid| range_of(zxid) == candidates.last().and_then(range_of)) {
        let loaded = timeline.manifest(store, *zxid).and_then(|manifest| {
            snapshot::load(store, timeline, &manifest, options, progress).map(|applied| (applied, manifest.stamp))
        });
        match loaded {
            Ok((applied, stamp)) => return Ok((applied, stamp, skipped)),
            Err(error) if error.is_damage() => skipped.push(error),
            Err(error) => return Err(error),
        }
    }
    Err(skipped.into_iter().next().unwrap_or_else(|| no_snapshot(timeline.number)))
}

/// Applies the records after `last` up to `target`, and moves `last` along. Returns the first record left out.
fn replay(
    store: &dyn Store,
    timeline: &Timeline,
    target: Option<Zxid>,
    applied: &mut Applied,
    last: &mut Stamp,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<Stamp>, ArchiveError> {
    let snapshot = last.zxid;
    for object in Chain::new(store, timeline, snapshot) {
        let is_reached = target == Some(last.zxid);
        let object = match object {
            Ok(object) if object.link.kind != Kind::Gap => object,
            _ if is_reached => break,
            Ok(gap) => return Err(in_gap(timeline.number, &gap.link)),
            Err(error) => return Err(error),
        };
        for (zxid, payload) in object.records().filter(|(zxid, _)| *zxid > snapshot) {
            let stamp = Stamp::of(zxid, payload);
            if target.is_some_and(|target| zxid > target) {
                return Ok(Some(stamp));
            }
            let unusable = |what| format!("transaction {zxid} cannot be applied: {what}");
            applied.record(zxid, payload).map_err(|what| ArchiveError::damaged(&object.name, unusable(what)))?;
            *last = stamp;
        }
        let segments_left = timeline.log_after(last.zxid).len();
        progress(Progress::Log { zxid: last.zxid, transactions: applied.transactions, segments_left });
    }
    Ok(None)
}
