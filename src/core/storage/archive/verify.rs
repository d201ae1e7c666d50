//! Reads every object of an archive, and replays each timeline in memory.

use std::collections::BTreeSet;

use super::chain::{Chain, LogObject};
use super::error::ArchiveError;
use super::format::{Kind, manifest_name, manifest_names, start_name, start_names};
use super::snapshot;
use super::store::Store;
use super::timeline::{Timeline, check_marker, timelines};
use crate::ids::Zxid;
use crate::storage::recovery::{self, Applied};
use crate::storage::validate::validate;
use crate::tree::Tree;

/// How often a timeline is read, if the retention removes its oldest objects each time.
const ATTEMPTS: u32 = 5;

/// What [`verify`] has found so far.
#[derive(Default)]
pub struct Verified {
    /// The number of snapshots that were loaded.
    pub snapshots: u64,
    /// The number of transactions that were replayed.
    pub transactions: u64,
    /// The length of the whole objects that were read, in bytes.
    pub bytes: u64,
    /// The damage. The archive is whole if there is none.
    pub problems: Vec<ArchiveError>,
    /// What limits a restore, although a writer can have left it so.
    pub notes: Vec<String>,
    /// The last tree. Freeing it takes about as long as loading it, and a process that exits need not do that.
    pub tree: Option<Tree>,
}

/// Checks a whole archive. It keeps one tree in memory at a time.
///
/// Nothing shows that the newest log objects were removed, because no later object names them.
///
/// # Errors
/// If the store fails or holds no archive. Damage is in the result.
pub fn verify(
    store: &dyn Store,
    options: &recovery::Options,
    progress: &mut dyn FnMut(&Verified),
) -> Result<Verified, ArchiveError> {
    let (numbers, mut found) = (timelines(store)?, Verified::default());
    found.unless_damaged(check_marker(store))?;
    for &number in &numbers {
        let known = (found.problems.len(), found.notes.len());
        for attempts_left in (0..ATTEMPTS).rev() {
            let Some(timeline) = found.unless_damaged(Timeline::read(store, number))? else { break };
            found.check_spares(store, &timeline)?;
            let snapshots = &timeline.snapshots;
            Replay { store, timeline: &timeline, options, progress, found: &mut found, snapshots, applied: None }
                .run()?;
            found.check_snapshots(store, &timeline, numbers.last() == Some(&number))?;
            if numbers.last() == Some(&number) {
                match timeline.check_undisputed(store, Zxid::MAX) {
                    Err(dispute @ ArchiveError::Disputed(_)) => found.problems.push(dispute),
                    checked => checked?,
                }
            }
            if found.problems.len() == known.0 || attempts_left == 0 || !is_trimmed_since(store, &timeline) {
                break;
            }
            found.problems.truncate(known.0);
            found.notes.truncate(known.1);
        }
    }
    if numbers.is_empty() {
        found.problems.push(ArchiveError::Missing { object: start_name(1) });
    }
    Ok(found)
}

/// Reads every object that leads from `snapshot` to the end of a timeline, and checks its CRCs. It builds no tree.
/// `progress` gets the bytes so far.
///
/// # Errors
/// If the store fails, or one of those objects is damaged or missing.
pub fn read_back(
    store: &dyn Store,
    number: u32,
    snapshot: Zxid,
    progress: &mut dyn FnMut(u64),
) -> Result<(), ArchiveError> {
    let timeline = Timeline::read(store, number)?;
    let manifest = timeline.manifest(store, snapshot)?;
    let parts = (0..manifest.parts).map(|part| Ok(snapshot::read_part(store, number, &manifest, part)?.len() as u64));
    let log = Chain::new(store, &timeline, snapshot).map(|object| object.map(|object| object.len));
    let mut bytes = 0;
    for len in parts.chain(log) {
        bytes += len?;
        progress(bytes);
    }
    Ok(())
}

/// Whether the oldest objects of this listing are gone. A removal that ran meanwhile looks like damage.
fn is_trimmed_since(store: &dyn Store, listed: &Timeline) -> bool {
    let oldest = |timeline: &Timeline| (timeline.first_zxid(), timeline.snapshots.first().copied());
    Timeline::read(store, listed.number).is_ok_and(|timeline| oldest(&timeline) != oldest(listed))
}

impl Verified {
    fn unless_damaged<T>(&mut self, result: Result<T, ArchiveError>) -> Result<Option<T>, ArchiveError> {
        match result {
            Err(error) if error.is_damage() => {
                self.problems.push(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Reports an original whose spare has to stand in, and a damaged spare. Earlier releases wrote no spares.
    fn check_spares(&mut self, store: &dyn Store, timeline: &Timeline) -> Result<(), ArchiveError> {
        let mut start = timeline.start;
        let mut pairs = vec![(start_names(timeline.number), start.seal())];
        for &zxid in &timeline.snapshots {
            // The replay reports a manifest that cannot be read at all.
            let manifest = timeline.first_manifest(store, &[zxid])?;
            pairs.extend(manifest.map(|manifest| (manifest_names(timeline.number, zxid), manifest.seal())));
        }
        for (names, expected) in pairs {
            for (index, name) in names.into_iter().enumerate() {
                match store.read(&name, expected.len() + 1)? {
                    None if index == 0 => self.problems.push(ArchiveError::Missing { object: name }),
                    Some(found) if found != expected => {
                        self.problems.push(ArchiveError::damaged(&name, "only its copy can be used"));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Checks that the snapshots and the log cover each other.
    fn check_snapshots(&mut self, store: &dyn Store, timeline: &Timeline, is_last: bool) -> Result<(), ArchiveError> {
        let (number, end) = (timeline.number, timeline.end().zxid);
        self.problems.extend(timeline.lost_end());
        for pair in timeline.ranges().windows(2) {
            self.notes.push(format!("timeline {number} has a gap from {} to {}", pair[0].end(), pair[1].start()));
        }
        for range in timeline.ranges() {
            let (first, last) = (*range.start(), *range.end());
            if timeline.snapshots_in(&range).is_empty() {
                let text =
                    format!("timeline {number} has no snapshot from {first} to {last}, so that cannot be restored");
                if is_last && last == end {
                    self.problems.push(ArchiveError::OutOfReach(text));
                } else {
                    self.notes.push(text);
                }
            }
        }
        let unfinished: BTreeSet<_> = timeline.list_parts(store)?.keys().map(|part| part.zxid).collect();
        for zxid in unfinished.into_iter().filter(|zxid| !timeline.snapshots.contains(zxid)) {
            let name = manifest_name(number, zxid);
            self.notes.push(format!("{name} has parts but no manifest: its upload or its removal is unfinished"));
        }
        Ok(())
    }
}

/// Replays one timeline. At each snapshot, it compares the digests and continues from that snapshot.
struct Replay<'a> {
    store: &'a dyn Store,
    timeline: &'a Timeline,
    options: &'a recovery::Options,
    progress: &'a mut dyn FnMut(&Verified),
    found: &'a mut Verified,
    /// The snapshots that are not loaded yet.
    snapshots: &'a [Zxid],
    /// `None` before the first snapshot, and from damage or a gap until the next one.
    applied: Option<Applied>,
}

impl Replay<'_> {
    fn run(mut self) -> Result<(), ArchiveError> {
        self.found.tree = None;
        let first = self.timeline.first_zxid().min(self.snapshots.first().copied().unwrap_or(Zxid::MAX));
        for object in Chain::new(self.store, self.timeline, first) {
            match self.found.unless_damaged(object)? {
                Some(object) => self.replay(&object)?,
                None => self.applied = None,
            }
            (self.progress)(self.found);
        }
        self.load_through(Zxid::MAX)?;
        self.validate();
        self.found.tree = self.applied.map(|applied| applied.tree);
        Ok(())
    }

    /// Runs the check of a restore on the present state.
    fn validate(&mut self) {
        let Some(view) = self.applied.as_ref().map(|applied| applied.tree.view()) else { return };
        if let Err(error) = validate(view) {
            let text = format!("timeline {} cannot be restored at {}: {error}", self.timeline.number, view.zxid());
            self.found.problems.push(ArchiveError::OutOfReach(text));
            self.applied = None;
        }
    }

    fn replay(&mut self, object: &LogObject) -> Result<(), ArchiveError> {
        self.found.bytes += object.len;
        // The log before the object may have been skipped, so these snapshots are of no use for it.
        if self.snapshots.first().is_some_and(|&zxid| zxid < object.link.before) {
            self.load_through(Zxid(object.link.before.0 - 1))?;
            self.applied = None;
        }
        self.load_through(object.link.before)?;
        if object.link.kind == Kind::Gap {
            self.applied = None;
        }
        for (zxid, payload) in object.records() {
            self.load_through(Zxid(zxid.0 - 1))?;
            let Some(applied) = &mut self.applied else { continue };
            let problem = match applied.record(zxid, payload) {
                Err(what) => format!("transaction {zxid} cannot be applied: {what}"),
                Ok(()) if applied.digest_mismatches.0 > 0 => format!("the tree's digest differs from that in {zxid}"),
                Ok(()) => {
                    self.found.transactions += 1;
                    continue;
                }
            };
            self.found.problems.push(ArchiveError::damaged(&object.name, problem));
            self.applied = None;
        }
        self.load_through(object.link.last.zxid)
    }

    /// Loads the snapshots up to `last`. Every record up to there must have been replayed.
    fn load_through(&mut self, last: Zxid) -> Result<(), ArchiveError> {
        while let Some((&zxid, later)) = self.snapshots.split_first().filter(|(zxid, _)| **zxid <= last) {
            self.snapshots = later;
            let replayed = self.applied.take().map(|applied| applied.tree.view().digest());
            let Self { store, timeline, options, progress, found, .. } = self;
            let loaded = timeline.manifest(*store, zxid).and_then(|manifest| {
                let applied = snapshot::load(*store, timeline, &manifest, options, &mut |_| progress(found))?;
                Ok((applied, manifest.stored_len))
            });
            let Some((applied, len)) = found.unless_damaged(loaded)? else { continue };
            (found.snapshots, found.bytes) = (found.snapshots + 1, found.bytes.saturating_add(len));
            if zxid <= timeline.end().zxid && replayed.is_some_and(|digest| digest != applied.tree.view().digest()) {
                let what = "its tree differs from the one that the log leads to";
                found.problems.push(ArchiveError::damaged(&manifest_name(timeline.number, zxid), what));
            }
            self.applied = Some(applied);
            self.validate();
        }
        Ok(())
    }
}
