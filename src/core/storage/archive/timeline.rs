//! What the listings and a few headers say about a timeline. Reading it takes no time per log object.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::error::ArchiveError;
use super::format::{
    self, HEADER_LEN, Kind, Link, MARKER, MARKER_NAME, MISPLACED, Manifest, Part, Stamp, log_name, manifest_names,
    start_names, timeline_number, zxid_of,
};
use super::store::Store;
use crate::ids::Zxid;

/// The top level of a store.
pub(super) struct Root {
    pub(super) has_marker: bool,
    /// The timelines that have their first link or its spare, in ascending order.
    pub(super) timelines: Vec<u32>,
    /// The numbers of the timelines' folders. A folder may be empty.
    pub(super) folders: Vec<u32>,
}

impl Root {
    /// Fails if the store has files but is not an archive.
    pub(super) fn read(store: &dyn Store) -> Result<Self, ArchiveError> {
        let (files, folders): (Vec<_>, Vec<_>) = store.list("")?.into_iter().partition(|entry| entry.len.is_some());
        let mut timelines: Vec<_> =
            files.iter().filter_map(|file| timeline_number(file.name.strip_prefix("timeline.")?)).collect();
        let folders: Vec<_> = folders.iter().filter_map(|folder| timeline_number(&folder.name)).collect();
        for &number in &folders {
            if !timelines.contains(&number) && store.has(&start_names(number)[1])? {
                timelines.push(number);
            }
        }
        timelines.sort_unstable();
        // The marker is the first object. So it can be read now if the listing has shown any other object.
        let marker = check_marker(store);
        match (&marker, files.iter().map(|file| &file.name).min()) {
            (Ok(()), _) | (Err(ArchiveError::Missing { .. }), None) => {}
            (Err(error), _) if error.is_damage() && !timelines.is_empty() => {}
            (Err(ArchiveError::Missing { .. }), Some(name)) => {
                return Err(ArchiveError::NoArchive(format!("it has {name}, but no {MARKER_NAME}")));
            }
            (Err(error), _) => return Err(error.clone()),
        }
        Ok(Self { has_marker: !matches!(marker, Err(ArchiveError::Missing { .. })), timelines, folders })
    }

    const fn is_archive(&self) -> bool {
        self.has_marker || !self.timelines.is_empty()
    }

    /// Like `read`, but also fails if the store is empty.
    fn existing(store: &dyn Store) -> Result<Self, ArchiveError> {
        let root = Self::read(store)?;
        if root.is_archive() {
            Ok(root)
        } else {
            Err(ArchiveError::NoArchive(format!("it does not exist, or has no {MARKER_NAME}")))
        }
    }
}

pub(super) fn check_marker(store: &dyn Store) -> Result<(), ArchiveError> {
    match read(store, MARKER_NAME, MARKER.len() + 1)? {
        marker if marker == MARKER => Ok(()),
        marker if format::is_later_marker(&marker) => Err(ArchiveError::Later(MARKER_NAME.to_owned())),
        _ => Err(ArchiveError::damaged(MARKER_NAME, "it has another content")),
    }
}

/// Whether the store holds an archive. If not, it is empty, and a server would begin one.
///
/// # Errors
/// If the store fails, or holds something that a server would refuse to write to.
pub fn exists(store: &dyn Store) -> Result<bool, ArchiveError> {
    Root::read(store).map(|root| root.is_archive())
}

/// The numbers of an archive's timelines, oldest first. They include a timeline that has lost its first link.
///
/// # Errors
/// If the store fails or holds no archive.
pub fn timelines(store: &dyn Store) -> Result<Vec<u32>, ArchiveError> {
    let Root { timelines: mut numbers, folders, .. } = Root::existing(store)?;
    for folder in folders {
        let is_used = |part| Ok::<_, ArchiveError>(!store.list(&format!("{folder}/{part}"))?.is_empty());
        if !numbers.contains(&folder) && (is_used("log")? || is_used("snapshot")?) {
            numbers.push(folder);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Reads an object that must exist.
pub(super) fn read(store: &dyn Store, name: &str, len_max: usize) -> Result<Bytes, ArchiveError> {
    store.read(name, len_max)?.ok_or_else(|| ArchiveError::Missing { object: name.to_owned() })
}

/// Reads an object without a body, or else its spare. If both fail, the error is that of the original.
fn read_either<T>(
    store: &dyn Store,
    [original, spare]: &[String; 2],
    decode: impl Fn(&[u8]) -> Result<T, &'static str>,
) -> Result<T, ArchiveError> {
    let read = |name| decode(&read(store, name, HEADER_LEN + 1)?).map_err(|what| ArchiveError::damaged(name, what));
    match read(original) {
        Err(error) if error.is_damage() => read(spare).map_err(|other| if other.is_damage() { error } else { other }),
        result => result,
    }
}

/// A log object as the listing shows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) before: Zxid,
    pub(super) len: u64,
}

impl Listed {
    const fn is_gap(&self) -> bool {
        self.len == HEADER_LEN as u64
    }
}

/// A part of a timeline without a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first snapshot. Every state from there on can be restored. `None` if the span has no readable snapshot.
    pub from: Option<Stamp>,
    /// The last transaction.
    pub to: Stamp,
}

/// One history in an archive.
#[derive(Clone, Debug)]
pub struct Timeline {
    pub(super) number: u32,
    pub(super) start: Link,
    /// The last link whose header can be read.
    pub(super) tip: Link,
    /// Why the links after `tip` cannot be read, if there are any.
    pub(super) damage: Option<ArchiveError>,
    /// In ascending order.
    pub(super) log: Vec<Listed>,
    /// The zxids of the manifests, in ascending order.
    pub(super) snapshots: Vec<Zxid>,
}

impl Timeline {
    pub(super) const fn new(number: u32, start: Link) -> Self {
        Self { number, start, tip: start, damage: None, log: Vec::new(), snapshots: Vec::new() }
    }

    /// Lists the timeline with this number.
    ///
    /// # Errors
    /// If the store fails, or the timeline's first link is missing or damaged.
    pub fn read(store: &dyn Store, number: u32) -> Result<Self, ArchiveError> {
        let mut timeline = Self::new(number, Self::read_start(store, number)?);
        // The snapshots come first, so that the log reaches all of them although a writer goes on.
        timeline.list_snapshots(store)?;
        let entries = store.list(&format!("{number}/log"))?.into_iter();
        timeline.log = entries.filter_map(|it| Some(Listed { before: zxid_of(&it.name)?, len: it.len? })).collect();
        timeline.log.sort_unstable_by_key(|listed| listed.before);
        for listed in timeline.log.iter().rev() {
            match timeline.read_link(store, listed.before) {
                Ok(link) => {
                    timeline.tip = link;
                    break;
                }
                Err(error) if error.is_damage() => timeline.damage = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok(timeline)
    }

    pub(super) fn read_start(store: &dyn Store, number: u32) -> Result<Link, ArchiveError> {
        read_either(store, &start_names(number), |object| {
            let link = format::body(object).and_then(|_| Link::decode(object))?;
            if link.kind == Kind::Start { Ok(link) } else { Err(MISPLACED) }
        })
    }

    pub(super) fn list_snapshots(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        let mut entries = store.list(&format!("{}/snapshot", self.number))?;
        entries.extend(store.list(&format!("{}/spare", self.number))?);
        self.snapshots = entries.iter().filter_map(|entry| zxid_of(&entry.name)).collect();
        self.snapshots.sort_unstable();
        self.snapshots.dedup();
        Ok(())
    }

    /// The parts, with their lengths in bytes.
    pub(super) fn list_parts(&self, store: &dyn Store) -> Result<BTreeMap<Part, u64>, ArchiveError> {
        let entries = store.list(&format!("{}/part", self.number))?;
        Ok(entries.iter().filter_map(|entry| Part::parse(&entry.name).zip(entry.len)).collect())
    }

    /// Decodes the header of the log object that follows `before`.
    pub(super) fn decode_link(&self, before: Zxid, object: &[u8]) -> Result<Link, ArchiveError> {
        let is_here = |link: &Link| link.kind != Kind::Start && link.timeline == self.id() && link.before == before;
        let link = Link::decode(object).and_then(|link| if is_here(&link) { Ok(link) } else { Err(MISPLACED) });
        link.map_err(|what| ArchiveError::damaged(&log_name(self.number, before), what))
    }

    pub(super) fn read_link(&self, store: &dyn Store, before: Zxid) -> Result<Link, ArchiveError> {
        self.decode_link(before, &read(store, &log_name(self.number, before), HEADER_LEN)?)
    }

    /// Adds the links that others have written since, without a listing.
    pub(super) fn follow(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        while let Some(header) = store.read(&log_name(self.number, self.tip.last.zxid), HEADER_LEN)? {
            let link = self.decode_link(self.tip.last.zxid, &header)?;
            self.push(link, format::object_len(&header));
        }
        Ok(())
    }

    pub(super) fn push(&mut self, link: Link, len: u64) {
        self.log.push(Listed { before: link.before, len });
        self.tip = link;
    }

    pub(super) fn manifest(&self, store: &dyn Store, zxid: Zxid) -> Result<Manifest, ArchiveError> {
        read_either(store, &manifest_names(self.number, zxid), |object| {
            let manifest = Manifest::decode(object)?;
            if manifest.timeline == self.id() && manifest.stamp.zxid == zxid { Ok(manifest) } else { Err(MISPLACED) }
        })
    }

    /// The first of these snapshots whose manifest is whole.
    pub(super) fn first_manifest<'a>(
        &self,
        store: &dyn Store,
        zxids: impl IntoIterator<Item = &'a Zxid>,
    ) -> Result<Option<Manifest>, ArchiveError> {
        let mut manifests = zxids.into_iter().map(|&zxid| self.manifest(store, zxid));
        manifests.find(|manifest| !manifest.as_ref().is_err_and(ArchiveError::is_damage)).transpose()
    }

    /// The zxid before the oldest record. Retention moves it on from the start of the timeline.
    pub(super) fn first_zxid(&self) -> Zxid {
        self.log.first().map_or(self.start.before, |listed| listed.before)
    }

    /// The zxids between the gaps, oldest first. There is at least one range.
    pub(super) fn ranges(&self) -> Vec<RangeInclusive<Zxid>> {
        let mut ranges = Vec::new();
        let mut first = self.first_zxid();
        for (index, gap) in self.log.iter().enumerate().filter(|(_, listed)| listed.is_gap()) {
            ranges.push(first..=gap.before);
            first = self.log.get(index + 1).map_or(self.tip.last.zxid, |next| next.before);
        }
        ranges.push(first..=self.tip.last.zxid);
        ranges
    }

    pub(super) fn snapshots_in(&self, range: &RangeInclusive<Zxid>) -> &[Zxid] {
        let from = &self.snapshots[self.snapshots.partition_point(|zxid| zxid < range.start())..];
        &from[..from.partition_point(|zxid| zxid <= range.end())]
    }

    /// The snapshots after the last gap. Without one, the newest transactions cannot be restored.
    pub(super) fn current_snapshots(&self) -> &[Zxid] {
        self.ranges().last().map_or(&[], |range| self.snapshots_in(range))
    }

    /// The parts of the timeline, oldest first. A gap lies between each two.
    ///
    /// # Errors
    /// If the store fails, or the object before a gap is damaged.
    pub fn spans(&self, store: &dyn Store) -> Result<Vec<Span>, ArchiveError> {
        let span = |range: RangeInclusive<Zxid>| {
            let from = self.first_manifest(store, self.snapshots_in(&range))?.map(|manifest| manifest.stamp);
            let to = match self.log.iter().rfind(|listed| listed.before < *range.end()) {
                Some(last) => self.read_link(store, last.before)?.last,
                None => from.unwrap_or(self.start.last),
            };
            Ok(Span { from, to })
        };
        self.ranges().into_iter().map(span).collect()
    }

    /// The number by which operators name the timeline. Later timelines have higher numbers.
    pub const fn number(&self) -> u32 {
        self.number
    }

    /// A random number that no other timeline has, in any archive.
    pub const fn id(&self) -> u64 {
        self.start.timeline
    }

    /// The last transaction that can be read.
    pub const fn end(&self) -> Stamp {
        self.tip.last
    }

    /// The log object that must follow the last one, because a snapshot lies beyond it.
    pub(super) fn lost_end(&self) -> Option<ArchiveError> {
        let end = self.end().zxid;
        let is_lost = self.damage.is_none() && self.snapshots.last().is_some_and(|&zxid| zxid > end);
        is_lost.then(|| ArchiveError::Missing { object: log_name(self.number, end) })
    }

    /// Whether this timeline was still written after `later` began, as an original is beside its copy.
    pub fn has_outlived_start_of(&self, later: &Self) -> bool {
        later.start.previous != self.tip.crc && self.tip.written > later.start.written
    }

    /// The zxids of the snapshots, in ascending order.
    pub fn snapshots(&self) -> &[Zxid] {
        &self.snapshots
    }

    /// The length of the log objects after `after` in the store, in bytes.
    pub fn log_len(&self, after: Zxid) -> u64 {
        self.log_after(after).iter().map(|listed| listed.len).sum()
    }

    pub(super) fn log_after(&self, after: Zxid) -> &[Listed] {
        &self.log[self.log.partition_point(|listed| listed.before < after)..]
    }
}
