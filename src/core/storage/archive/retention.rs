//! Removes what no restore within `zoo.backup.keep` needs.
//!
//! The *anchor* is the newest snapshot that is older than `keep`. It and everything after it are needed. The snapshot
//! before it stays too, so that a running restore does not lose its objects. Nothing is removed before every part of the
//! anchor has been read back.
//!
//! Manifests go first, and log objects oldest first. So an interrupted removal leaves a whole archive.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::error::ArchiveError;
use super::format::{Manifest, Part, log_name, manifest_name, start_name};
use super::snapshot::read_part;
use super::store::Store;
use super::timeline::{Timeline, timelines};
use super::upload::UPLOAD_TIME_MAX;
use crate::ids::Zxid;
use crate::time::WallTime;

/// The number of objects that one step removes. Each takes a round trip, and the log waits meanwhile.
const REMOVALS_MAX: usize = 32;

/// A removal in progress.
pub(super) struct Retention {
    /// The number and the id of the timeline.
    timeline: (u32, u64),
    /// The anchor, and the number of its parts that were read back.
    anchor: Option<(Manifest, u64)>,
    names: VecDeque<String>,
}

impl Retention {
    /// Returns `None` if there is nothing to remove.
    pub(super) fn plan(
        store: &dyn Store,
        timeline: &Timeline,
        keep: Duration,
        now: WallTime,
    ) -> Result<Option<Self>, ArchiveError> {
        // Retention goes by the time of the upload, because a server's snapshot may be much older than that.
        let old = timeline.count_snapshots(store, |manifest| now.since(manifest.upload.began()) >= keep)?;
        let parts = timeline.list_parts(store)?;
        let (mut anchor, mut names) = (None, Vec::new());
        if old > 0 {
            names = before(timeline, &parts, timeline.snapshots[old.saturating_sub(2)]);
            for number in timelines(store)?.into_iter().filter(|&number| number < timeline.number) {
                match Timeline::read(store, number) {
                    Ok(older) if now.since(older.tip.written) >= keep => names.extend(whole(store, &older)?),
                    Err(error) if !error.is_damage() => return Err(error),
                    _ => {}
                }
            }
        }
        if !names.is_empty() {
            anchor = Some((timeline.manifest(store, timeline.snapshots[old - 1])?, 0));
        }
        names.extend(abandoned(store, timeline, &parts, now)?);
        Ok((!names.is_empty()).then(|| Self {
            timeline: (timeline.number, timeline.id()),
            anchor,
            names: names.into(),
        }))
    }

    pub(super) const fn timeline(&self) -> u64 {
        self.timeline.1
    }

    /// Reads one part of the anchor, or removes a few objects. Returns whether the removal is complete.
    pub(super) fn step(&mut self, store: &dyn Store) -> Result<bool, ArchiveError> {
        if let Some((manifest, read)) = self.anchor.as_mut().filter(|(manifest, read)| *read < manifest.parts) {
            read_part(store, self.timeline.0, manifest, *read)?;
            *read += 1;
            return Ok(false);
        }
        let names: Vec<_> = self.names.drain(..self.names.len().min(REMOVALS_MAX)).collect();
        store.remove(&names)?;
        Ok(self.names.is_empty())
    }
}

/// The objects that only states before the snapshot `oldest` need. The last log object is never among them.
fn before(timeline: &Timeline, parts: &[Part], oldest: Zxid) -> Vec<String> {
    let number = timeline.number;
    let manifests = timeline.snapshots.iter().filter(|&&zxid| zxid < oldest).map(|&zxid| manifest_name(number, zxid));
    let parts = parts.iter().filter(|part| part.zxid < oldest).map(|part| part.name(number));
    let log = timeline.log.windows(2).filter(|pair| pair[1].before <= oldest);
    manifests.chain(parts).chain(log.map(|pair| log_name(number, pair[0].before))).collect()
}

fn whole(store: &dyn Store, timeline: &Timeline) -> Result<Vec<String>, ArchiveError> {
    let mut names = before(timeline, &timeline.list_parts(store)?, Zxid::MAX);
    names.extend(timeline.log.last().map(|last| log_name(timeline.number, last.before)));
    names.push(start_name(timeline.number));
    Ok(names)
}

/// The parts of old uploads that no manifest names.
fn abandoned(
    store: &dyn Store,
    timeline: &Timeline,
    parts: &[Part],
    now: WallTime,
) -> Result<Vec<String>, ArchiveError> {
    let mut by_zxid: BTreeMap<Zxid, Vec<&Part>> = BTreeMap::new();
    parts.iter().for_each(|part| by_zxid.entry(part.zxid).or_default().push(part));
    let mut names = Vec::new();
    for (zxid, mut parts) in by_zxid {
        if timeline.snapshots.binary_search(&zxid).is_ok() {
            if parts.iter().all(|part| part.upload == parts[0].upload) {
                continue;
            }
            let Some(manifest) = timeline.first_manifest(store, &[zxid])? else { continue };
            parts.retain(|part| part.upload != manifest.upload);
        }
        parts.retain(|part| now.since(part.upload.began()) > 2 * UPLOAD_TIME_MAX);
        names.extend(parts.iter().map(|part| part.name(timeline.number)));
    }
    Ok(names)
}
