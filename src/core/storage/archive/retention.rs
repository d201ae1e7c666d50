//! Removes what no restore within `zoo.backup.keep` needs. It only ever touches one timeline.
//!
//! The *anchor* is the newest snapshot that is older than `keep`. It and everything after it are needed. Nothing is
//! removed before every part of the anchor has been read back.
//!
//! A removal cannot be undone, and a wall clock can be wrong. So a snapshot is old only with one of two proofs:
//!
//! - The monotonic clock of this process has seen it grow old.
//! - The wall clock says so, and the later snapshots bear that out. Each interval between two uploads counts as at most
//!   one snapshot period, and the sum must exceed `keep` by a period. So a step of the clock alone removes nothing.
//!
//! Manifests go first, and log objects oldest first. So an interrupted removal leaves a whole archive.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::error::ArchiveError;
use super::format::{Manifest, Part, Stamp, log_name, manifest_names, start_names};
use super::snapshot::read_part;
use super::store::Store;
use super::timeline::Timeline;
use super::upload::UPLOAD_TIME_MAX;
use crate::ids::Zxid;
use crate::time::{Instant, WallTime};

/// The number of objects that one step removes. Each takes a round trip, and the log waits meanwhile.
const REMOVALS_MAX: usize = 32;
const SNAPSHOT_PERIOD_MAX: Duration = Duration::from_hours(24);

/// The age at which the newest snapshot is due for a successor.
pub(super) fn snapshot_period(keep: Option<Duration>) -> Duration {
    keep.map_or(SNAPSHOT_PERIOD_MAX, |keep| SNAPSHOT_PERIOD_MAX.min(keep / 2))
}

/// Since when this process has known the snapshots of a timeline.
#[derive(Default)]
pub(super) struct Sightings {
    timeline: u64,
    /// Each snapshot that was once the newest, in ascending order.
    since: VecDeque<(Zxid, Instant)>,
}

impl Sightings {
    pub(super) fn note(&mut self, timeline: &Timeline, now: Instant) {
        if std::mem::replace(&mut self.timeline, timeline.id()) != timeline.id() {
            self.since.clear();
        }
        self.since.retain(|(zxid, _)| timeline.snapshots.binary_search(zxid).is_ok());
        let newest = timeline.snapshots.last().filter(|&&zxid| self.since.back().is_none_or(|last| last.0 < zxid));
        self.since.extend(newest.map(|&zxid| (zxid, now)));
    }

    /// The snapshot is at least this old.
    pub(super) fn age(&self, zxid: Zxid, now: Instant) -> Duration {
        self.since.iter().find(|(seen, _)| *seen >= zxid).map_or(Duration::ZERO, |&(_, at)| now.since(at))
    }
}

/// How much of a timeline an operator wants to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The states of this last period, as with `zoo.backup.keep`.
    Last(Duration),
    /// The states from this time on.
    Since(WallTime),
    /// Nothing.
    Nothing,
}

/// A removal in progress.
pub struct Retention {
    /// The number and the id of the timeline.
    timeline: (u32, u64),
    /// The anchor, and the number of its parts that were read back.
    anchor: Option<(Manifest, u64)>,
    /// Each object, with its length in bytes.
    objects: VecDeque<(String, u64)>,
}

impl Retention {
    /// A server's own removal. The snapshot before the anchor stays too, so that a running restore does not lose its
    /// objects.
    pub(super) fn for_server(
        store: &dyn Store,
        timeline: &Timeline,
        keep: Duration,
        now: WallTime,
        proven_age: impl Fn(Zxid) -> Duration,
    ) -> Result<Self, ArchiveError> {
        let parts = timeline.list_parts(store)?;
        let anchor = find_anchor(timeline, &parts, keep, now, proven_age);
        Self::plan(store, timeline, &parts, anchor.map(|anchor| (anchor.saturating_sub(1), anchor)), now)
    }

    /// Plans what `backup prune` removes. It changes nothing.
    ///
    /// A command cannot watch the time pass. It believes `now` only if the timeline was written in the day before.
    ///
    /// # Errors
    /// If the store fails, or the anchor's manifest is damaged.
    pub fn for_operator(
        store: &dyn Store,
        timeline: &Timeline,
        keep: Keep,
        now: WallTime,
    ) -> Result<Self, ArchiveError> {
        let parts = timeline.list_parts(store)?;
        let anchor = match keep {
            Keep::Last(keep) => {
                let silence = Some(now.since(timeline.tip.written)).filter(|silence| *silence <= SNAPSHOT_PERIOD_MAX);
                find_anchor(timeline, &parts, keep, now, |_| silence.unwrap_or_default())
            }
            Keep::Since(time) => {
                // After a step of the clock, a later snapshot can have an earlier time. So the first late one decides.
                let mut anchor = None;
                for (index, zxid) in timeline.snapshots.iter().enumerate() {
                    match timeline.first_manifest(store, [zxid])? {
                        Some(manifest) if manifest.stamp.time > time => break,
                        Some(_) => anchor = Some(index),
                        None => {}
                    }
                }
                anchor
            }
            Keep::Nothing => {
                let [original, spare] = start_names(timeline.number);
                let last = timeline.log.last().map(|last| (log_name(timeline.number, last.before), last.len));
                let mut objects = before(timeline, &parts, None);
                objects.extend(timeline.periods(store)?.into_iter().map(|period| (period.object(timeline.number), 0)));
                objects.extend(timeline.disputes(store)?.into_iter().map(|dispute| (dispute.object(), 0)));
                objects.extend(last.into_iter().chain([(spare, 0), (original, 0)]));
                return Ok(Self { timeline: (timeline.number, timeline.id()), anchor: None, objects });
            }
        };
        Self::plan(store, timeline, &parts, anchor.map(|anchor| (anchor, anchor)), now)
    }

    /// `kept` has the positions of the oldest snapshot that stays, and of the anchor.
    fn plan(
        store: &dyn Store,
        timeline: &Timeline,
        parts: &Parts,
        kept: Option<(usize, usize)>,
        now: WallTime,
    ) -> Result<Self, ArchiveError> {
        // Without an anchor, this finishes a removal that was interrupted after its last manifest.
        let (oldest, anchor) = kept.unwrap_or_default();
        let oldest = timeline.snapshots.get(oldest).copied();
        let mut objects = oldest.map(|oldest| before(timeline, parts, Some(oldest))).unwrap_or_default();
        let anchor =
            if objects.is_empty() { None } else { Some(timeline.manifest(store, timeline.snapshots[anchor])?) };
        objects.extend(abandoned(store, timeline, parts, oldest.unwrap_or_default(), now)?);
        Ok(Self { timeline: (timeline.number, timeline.id()), anchor: anchor.map(|anchor| (anchor, 0)), objects })
    }

    pub(super) const fn timeline(&self) -> u64 {
        self.timeline.1
    }

    /// The state from which on everything stays, if earlier states go.
    pub fn anchor(&self) -> Option<Stamp> {
        self.anchor.map(|(manifest, _)| manifest.stamp)
    }

    /// The objects that are still to be removed, with their lengths in bytes. Those without data count as empty.
    pub fn objects(&self) -> impl ExactSizeIterator<Item = &(String, u64)> {
        self.objects.iter()
    }

    /// Reads one part of the anchor, or removes a few objects. Returns whether the removal is complete.
    ///
    /// # Errors
    /// If the store fails, or the anchor is damaged.
    pub fn step(&mut self, store: &dyn Store) -> Result<bool, ArchiveError> {
        if let Some((manifest, read)) = self.anchor.as_mut().filter(|(manifest, read)| *read < manifest.parts) {
            read_part(store, self.timeline.0, manifest, *read)?;
            *read += 1;
            return Ok(false);
        }
        let count = self.objects.len().min(REMOVALS_MAX);
        store.remove(&self.objects.drain(..count).map(|(name, _)| name).collect::<Vec<_>>())?;
        Ok(self.objects.is_empty())
    }
}

/// The parts of a timeline, with their lengths in bytes.
type Parts = BTreeMap<Part, u64>;

/// The position of the newest snapshot that is proven to be older than `keep`.
fn find_anchor(
    timeline: &Timeline,
    parts: &Parts,
    keep: Duration,
    now: WallTime,
    proven_age: impl Fn(Zxid) -> Duration,
) -> Option<usize> {
    // A snapshot's age counts from its upload, because the server may have written it long before.
    let uploads: BTreeMap<_, _> = parts.keys().map(|part| (part.zxid, part.upload.began())).collect();
    let period = snapshot_period(Some(keep));
    let (mut counted, mut later) = (proven_age(*timeline.snapshots.last()?), None);
    timeline.snapshots.iter().rposition(|&zxid| {
        let Some(&uploaded) = uploads.get(&zxid) else { return false };
        counted += later.replace(uploaded).map_or(Duration::ZERO, |later| later.since(uploaded).min(period));
        proven_age(zxid) >= keep || now.since(uploaded) >= keep && counted >= keep.saturating_add(period)
    })
}

/// The objects that only states before the snapshot `oldest` need, or all. The last log object is never among them.
fn before(timeline: &Timeline, parts: &Parts, oldest: Option<Zxid>) -> VecDeque<(String, u64)> {
    let (number, is_old) = (timeline.number, |zxid| oldest.is_none_or(|oldest| zxid < oldest));
    let snapshots = timeline.snapshots.iter().filter(|&&zxid| is_old(zxid));
    let manifests = snapshots.flat_map(|&zxid| manifest_names(number, zxid).into_iter().rev()).map(|name| (name, 0));
    let parts = parts.iter().filter(|(part, _)| is_old(part.zxid)).map(|(part, len)| (part.name(number), *len));
    let log = timeline.log.windows(2).filter(|pair| oldest.is_none_or(|oldest| pair[1].before <= oldest));
    manifests.chain(parts).chain(log.map(|pair| (log_name(number, pair[0].before), pair[0].len))).collect()
}

/// The parts from `oldest` on that no manifest names, if their upload is old and another has begun since.
fn abandoned(
    store: &dyn Store,
    timeline: &Timeline,
    parts: &Parts,
    oldest: Zxid,
    now: WallTime,
) -> Result<Vec<(String, u64)>, ArchiveError> {
    let latest = parts.keys().map(|part| part.upload).max();
    let parts: Vec<_> = parts.iter().filter(|(part, _)| part.zxid >= oldest).collect();
    let mut objects = Vec::new();
    for parts in parts.chunk_by(|(one, _), (next, _)| one.zxid == next.zxid) {
        let (first, mut used) = (parts[0].0, None);
        if timeline.snapshots.binary_search(&first.zxid).is_ok() {
            if parts.iter().all(|(part, _)| part.upload == first.upload) {
                continue;
            }
            let Some(manifest) = timeline.first_manifest(store, &[first.zxid])? else { continue };
            used = Some(manifest.upload);
        }
        let is_abandoned = |part: &Part| {
            ![used, latest].contains(&Some(part.upload)) && now.since(part.upload.began()) > 2 * UPLOAD_TIME_MAX
        };
        let abandoned = parts.iter().filter(|(part, _)| is_abandoned(part));
        objects.extend(abandoned.map(|(part, len)| (part.name(timeline.number), **len)));
    }
    Ok(objects)
}
