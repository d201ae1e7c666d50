//! Checks that the store still has what it was given, so that the status stays true.
//!
//! Each round reads a few objects, from the newest to the oldest, and then begins again. A small archive is thus checked
//! every few rounds, and a large one within hours. Of a long object, only the header and the length are checked.

use std::collections::BTreeMap;

use crate::ids::Zxid;
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::format::{self, HEADER_LEN, Manifest, Part, log_name, manifest_name};
use crate::storage::archive::store::{ObjectStart, Store};
use crate::storage::archive::timeline::Timeline;

/// The objects that one round reads.
const READS_MAX: usize = 16;
/// An object up to this length is read whole, because that costs no more than its header.
const WHOLE_LEN_MAX: usize = 64 << 10;
/// A spot check does the work of this many rounds. In S3, that takes a few seconds.
const SPOT_CHECK_ROUNDS: usize = 8;

/// The damage that shows in a timeline's listing, in its newest objects, and in the first and last snapshot of each span.
///
/// # Errors
/// If the store fails.
pub fn spot_check(store: &dyn Store, timeline: &Timeline) -> Result<Vec<ArchiveError>, ArchiveError> {
    let mut audit = Audit::default();
    for _ in 0..SPOT_CHECK_ROUNDS {
        audit.try_step(store, timeline)?;
        if audit.position.is_none() {
            break;
        }
    }
    // Retention removes a manifest before its parts. So this listing has the parts of each manifest that can be read later.
    let parts = timeline.list_parts(store)?;
    for range in timeline.ranges() {
        let snapshots = timeline.snapshots_in(&range);
        let ends =
            [timeline.first_manifest(store, snapshots)?, timeline.first_manifest(store, snapshots.iter().rev())?];
        for manifest in ends.iter().flatten() {
            audit.check_listed(timeline, manifest, &parts);
        }
    }
    Ok(audit.findings.into_values().chain(timeline.lost_end()).collect())
}

/// A place in a timeline. The order is that of the history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    zxid: Zxid,
    object: Object,
}

impl Item {
    fn is_in(&self, timeline: &Timeline) -> bool {
        match self.object {
            Object::Log => timeline.log.binary_search_by_key(&self.zxid, |listed| listed.before).is_ok(),
            Object::Manifest | Object::Part(_) => timeline.snapshots.contains(&self.zxid),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    /// A part of the snapshot at that zxid.
    Part(u64),
    Manifest,
    /// The link that follows that zxid.
    Log,
}

#[derive(Default)]
pub(super) struct Audit {
    timeline: u64,
    /// The item that was checked last, or `None` before a pass.
    position: Option<Item>,
    /// The manifest whose parts are being checked.
    manifest: Option<Manifest>,
    findings: BTreeMap<Item, ArchiveError>,
    /// Why the last step could not read an object. That must not hold up the log, because it may concern only old ones.
    failure: Option<ArchiveError>,
}

impl Audit {
    pub(super) const fn failure(&self) -> Option<&ArchiveError> {
        self.failure.as_ref()
    }

    /// The newest damage.
    pub(super) fn damage(&self) -> Option<&ArchiveError> {
        self.findings.values().next_back()
    }

    /// Whether no known damage lies in this snapshot or in the log after it.
    pub(super) fn leads_to_end(&self, timeline: &Timeline, snapshot: Zxid) -> bool {
        let first = timeline.log.iter().rfind(|listed| listed.before <= snapshot);
        let first = first.filter(|_| snapshot < timeline.end().zxid).map_or(snapshot, |listed| listed.before);
        !self
            .findings
            .keys()
            .any(|item| if item.object == Object::Log { item.zxid >= first } else { item.zxid == snapshot })
    }

    /// Forgets the findings that a new listing no longer has.
    pub(super) fn adopt(&mut self, timeline: &Timeline) {
        if self.timeline != timeline.id() {
            *self = Self { timeline: timeline.id(), ..Self::default() };
        }
        self.findings.retain(|item, _| item.is_in(timeline));
    }

    /// Checks the next objects. Returns `false` if it has met damage, which may also mean that the listing is outdated.
    pub(super) fn step(&mut self, store: &dyn Store, timeline: &Timeline) -> bool {
        let result = self.try_step(store, timeline);
        self.failure = result.as_ref().err().cloned();
        result != Ok(false)
    }

    fn try_step(&mut self, store: &dyn Store, timeline: &Timeline) -> Result<bool, ArchiveError> {
        for _ in 0..READS_MAX {
            let Some(item) = self.next(timeline) else {
                self.position = None;
                break;
            };
            match self.check(store, timeline, item) {
                Ok(()) => (self.position, _) = (Some(item), self.findings.remove(&item)),
                Err(error) if error.is_damage() => {
                    // What the retention has removed is in no later listing. Other losses leave a hole there.
                    if item.is_in(&Timeline::read(store, timeline.number)?) {
                        (self.position, _) = (Some(item), self.findings.insert(item, error));
                    }
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    /// Compares a manifest with the lengths of the `listed` parts, unless its snapshot is already known to be damaged.
    fn check_listed(&mut self, timeline: &Timeline, manifest: &Manifest, listed: &BTreeMap<Part, u64>) {
        let zxid = manifest.stamp.zxid;
        if self.findings.keys().any(|item| item.zxid == zxid && item.object != Object::Log) {
            return;
        }
        let parts = (0..manifest.parts).map(|number| manifest.part(number));
        let error = match parts.map(|part| listed.get(&part).ok_or(part)).sum::<Result<u64, _>>() {
            Ok(len) if len == manifest.stored_len => return,
            Ok(_) => {
                ArchiveError::damaged(&manifest_name(timeline.number, zxid), "one of its parts has another length")
            }
            Err(lost) => ArchiveError::Missing { object: lost.name(timeline.number) },
        };
        self.findings.insert(Item { zxid, object: Object::Manifest }, error);
    }

    /// The newest item before the position.
    fn next(&self, timeline: &Timeline) -> Option<Item> {
        let is_earlier = |item: &Item| self.position.is_none_or(|position| *item < position);
        let link = |before| Item { zxid: before, object: Object::Log };
        let earlier_links = timeline.log.partition_point(|listed| is_earlier(&link(listed.before)));
        let mut manifests = timeline.snapshots.iter().map(|&zxid| Item { zxid, object: Object::Manifest });
        let mut candidates = Vec::with_capacity(3);
        candidates.extend(timeline.log[..earlier_links].last().map(|listed| link(listed.before)));
        candidates.extend(manifests.rfind(is_earlier));
        candidates.extend(self.next_part(timeline));
        // A maximum of options would be shorter, but LLVM 23 miscompiles that here. See `build.rs`.
        candidates.sort_unstable();
        candidates.pop()
    }

    /// The part before the position, if the position is in a snapshot that still exists.
    fn next_part(&self, timeline: &Timeline) -> Option<Item> {
        let Item { zxid, object } = self.position?;
        let manifest = self.manifest.filter(|manifest| manifest.stamp.zxid == zxid)?;
        let end = match object {
            Object::Part(number) => number,
            Object::Manifest => manifest.parts,
            Object::Log => return None,
        };
        let number = end.checked_sub(1)?;
        timeline.snapshots.contains(&zxid).then_some(Item { zxid, object: Object::Part(number) })
    }

    fn check(
        &mut self,
        store: &dyn Store,
        timeline: &Timeline,
        Item { zxid, object }: Item,
    ) -> Result<(), ArchiveError> {
        match object {
            Object::Manifest if zxid < timeline.first_zxid() => {
                return Err(ArchiveError::Missing { object: log_name(timeline.number, zxid) });
            }
            Object::Manifest => self.manifest = Some(timeline.manifest(store, zxid)?),
            Object::Part(number) => {
                let part = self.manifest.expect("parts follow their manifest").part(number);
                let name = part.name(timeline.number);
                let checked = part.check_header(timeline.id(), &read_header(store, &name)?);
                checked.map_err(|what| ArchiveError::damaged(&name, what))?;
            }
            Object::Log => {
                let end = timeline.decode_link(zxid, &read_header(store, &log_name(timeline.number, zxid))?)?.last.zxid;
                // A listing may lack an object that was written while it ran.
                if timeline.log_after(zxid).get(1).is_some_and(|next| next.before != end) {
                    timeline.read_link(store, end)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the header of an object, and checks its length. If the object is short, also checks its body.
fn read_header(store: &dyn Store, name: &str) -> Result<bytes::Bytes, ArchiveError> {
    let start = store.read_start(name, WHOLE_LEN_MAX)?;
    let ObjectStart { bytes, object_len } = start.ok_or_else(|| ArchiveError::Missing { object: name.to_owned() })?;
    let is_whole = object_len <= WHOLE_LEN_MAX as u64;
    let checked = if is_whole { format::body(&bytes).map(drop) } else { format::check_len(&bytes, object_len) };
    checked.map_err(|what| ArchiveError::damaged(name, what))?;
    Ok(bytes.slice(..HEADER_LEN))
}
