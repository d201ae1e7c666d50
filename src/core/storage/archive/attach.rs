//! Decides which timeline a server's history continues.
//!
//! Zxids do not identify a history, because a copy of the files uses them again. A server continues a timeline only with
//! a proof that one of the two is a prefix of the other. The first of these that applies decides:
//!
//! 1. Both have a transaction at the end of the shorter one.
//! 2. The server's lineage knows the epoch of the timeline's end. Standalone servers and Apache leaders give no ids.
//! 3. The timeline still ends where the server has [left it](Mark), or where the server's log began.
//!
//! Without a proof, the server neither counts on the timeline, nor adds to it, nor removes from it. It begins another one
//! if it is *related* to the archive: it shares an ancestor with a timeline. Otherwise the archive is foreign, or may be.

use super::error::ArchiveError;
use super::source::{Local, Lookup, Source};
use super::store::Store;
use super::timeline::{Root, Timeline};
use crate::ids::{Epoch, HistoryId, Zxid};

/// How a server's history compares to a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// One is a prefix of the other.
    Equal,
    Differs,
    Unknown,
}

/// Where a server has left its timeline in one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The [id](Timeline::id) of the timeline.
    pub timeline: u64,
    /// Its number.
    pub number: u32,
    /// The id of the server's log. Another log may have another history.
    pub log_id: u64,
    /// The CRCs of links within that log's history, or 0: the last one that the server has seen, and the one that it has
    /// sent since, which the store may have taken without a response.
    pub links: [u32; 2],
}

impl Mark {
    /// The mark of a server whose history has just compared as equal.
    pub(super) fn of(timeline: &Timeline, local: &Local<'_>) -> Self {
        let seen = if local.committed.zxid >= timeline.end().zxid { timeline.tip.crc } else { 0 };
        Self { timeline: timeline.id(), number: timeline.number, log_id: local.log_id, links: [seen, 0] }
    }

    pub(super) fn is_at_end_of(self, timeline: &Timeline) -> bool {
        self.timeline == timeline.id() && self.links.contains(&timeline.tip.crc)
    }
}

/// What a server remembers of its archives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The ids of the timelines that the server has continued, or was restored from, in any store. After a restore, nothing
    /// else tells its own archive from another ensemble's.
    pub timelines: Vec<u64>,
    /// Its mark in this store.
    pub mark: Option<Mark>,
}

impl Memory {
    /// Checks that the store is the one in which the server has left its mark.
    ///
    /// # Errors
    /// If it is not, or cannot be read.
    pub fn check(&self, store: &dyn Store) -> Result<(), ArchiveError> {
        self.check_against(store, &Root::read(store)?)
    }

    /// A bare mount point is empty, or has the first timeline of a member that has lost its memory.
    pub(super) fn check_against(&self, store: &dyn Store, root: &Root) -> Result<(), ArchiveError> {
        let Some(mark) = self.mark else { return Ok(()) };
        let is_bare = match root.timelines[..] {
            [] => true,
            [1] => Timeline::read_start(store, 1)
                .is_ok_and(|start| start.timeline != mark.timeline && !self.timelines.contains(&start.timeline)),
            _ => false,
        };
        if is_bare { Err(ArchiveError::Absent(mark.number)) } else { Ok(()) }
    }
}

pub(super) fn compare(
    store: &dyn Store,
    timeline: &Timeline,
    local: &mut Local<'_>,
    mark: Option<Mark>,
) -> Result<Comparison, ArchiveError> {
    let (tip, own) = (timeline.tip, local.committed.zxid);
    if tip.last.zxid == Zxid::ZERO {
        return Ok(Comparison::Equal);
    }
    let is_behind = own < tip.last.zxid;
    let ours = local.look_up(own.min(tip.last.zxid))?;
    let theirs = match tip.fingerprint {
        _ if is_behind => look_up(store, timeline, own)?,
        Some(fingerprint) => Lookup::Found(tip.last, fingerprint),
        None => Lookup::Unknown,
    };
    let by_transaction = (ours != Lookup::Unknown && theirs != Lookup::Unknown).then_some(ours == theirs);
    if let Some(is_equal) = by_transaction.or_else(|| local.committed.includes(tip.last.zxid, tip.epoch_id)) {
        return Ok(if is_equal { Comparison::Equal } else { Comparison::Differs });
    }
    let is_marked = !is_behind && mark.is_some_and(|it| it.is_at_end_of(timeline) && local.has_written(it.log_id));
    Ok(if is_marked || local.began_at(tip.writer, tip.last.zxid) { Comparison::Equal } else { Comparison::Unknown })
}

fn look_up(store: &dyn Store, timeline: &Timeline, zxid: Zxid) -> Result<Lookup, ArchiveError> {
    let mut found = Lookup::Unknown;
    // The oldest log object may have records from before the oldest snapshot. Their states cannot be restored.
    let is_removed = timeline.first_zxid() > timeline.start.before && timeline.snapshots.first() > Some(&zxid);
    if !is_removed && zxid > timeline.first_zxid() && zxid.counter() > 0 {
        timeline.records(store, Zxid(zxid.0 - 1), &mut |first, payload| {
            found = Lookup::of(zxid, first, payload);
            false
        })?;
    }
    Ok(found)
}

fn is_related(timeline: &Timeline, local: &mut Local<'_>, memory: &Memory) -> bool {
    // The memory outlives the data. A server that has begun again with an empty tree must not become the newest backup.
    let may_be_restored = local.committed.zxid.epoch().0 >= Epoch::RESTORE_LEAP;
    // An Apache leader's snapshot replaces a member's log, and leaves no id. A new tree of ours has an origin, or epoch 0.
    let (own, origin) = (local.committed.zxid, local.committed.lineage.origin());
    let may_be_synced = origin == HistoryId::UNKNOWN && own.epoch() > Epoch(0) && own > timeline.end().zxid;
    let links = [timeline.start, timeline.tip];
    may_be_restored && memory.timelines.contains(&timeline.id())
        || memory.mark.is_some_and(|it| it.timeline == timeline.id() && (may_be_synced || local.has_written(it.log_id)))
        || links.iter().any(|it| local.committed.lineage.lists(it.epoch_id) || local.has_written(it.writer))
}

/// The ids of the timelines that have the history in `source`, or are related to it. It writes nothing.
///
/// # Errors
/// If the store or the server's files cannot be read.
pub fn own_timelines(store: &dyn Store, source: Source<'_>) -> Result<Vec<u64>, ArchiveError> {
    let (mut hint, mut ids) = (None, Vec::new());
    let mut local = Local::open(source.log, source.snapshots, source.committed.unwrap_or_default(), &mut hint)?;
    for number in Root::read(store)?.timelines {
        let own = Timeline::read(store, number).and_then(|it| {
            let is_own = is_related(&it, &mut local, &Memory::default())
                || compare(store, &it, &mut local, None)? == Comparison::Equal;
            Ok(is_own.then_some(it.id()))
        });
        ids.extend(own.or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })?);
    }
    Ok(ids)
}

/// Returns the timeline that the server continues, or `None` if it must begin one.
///
/// Another ensemble may have begun a later timeline, such as a restored copy for tests. So all timelines are examined.
/// Another member may yet make a timeline comparable. The server waits for that if the timeline ends after `waits_after`.
pub(super) fn choose(
    store: &dyn Store,
    root: &Root,
    local: &mut Local<'_>,
    memory: &Memory,
    waits_after: Zxid,
) -> Result<Option<Timeline>, ArchiveError> {
    let (mut may_begin, mut damage, mut unproven) = (root.timelines.is_empty(), None, None);
    for (age, &number) in root.timelines.iter().rev().enumerate() {
        let compared = Timeline::read(store, number).and_then(|it| Ok((compare(store, &it, local, memory.mark)?, it)));
        let (comparison, timeline) = match compared {
            Err(error) if error.is_damage() => {
                damage = damage.or_else(|| (age == 0).then_some(error));
                continue;
            }
            compared => compared?,
        };
        if comparison == Comparison::Equal {
            let Some(error) = &timeline.damage else { return Ok(Some(timeline)) };
            tracing::error!(target: "backup", %error, "cannot continue a damaged timeline, beginning a new one");
            return Ok(None);
        }
        let is_related = is_related(&timeline, local, memory);
        may_begin |= is_related;
        // The newest timeline may be the one that another member has just begun for this history.
        if comparison == Comparison::Unknown && (is_related || age == 0) {
            unproven = unproven.max(Some(timeline.end().zxid));
        }
    }
    match (damage, unproven) {
        (Some(error), _) => Err(error),
        (_, Some(end)) if !may_begin || end > waits_after => Err(ArchiveError::Unproven(end)),
        (_, Some(end)) => {
            tracing::warn!(target: "backup", last_zxid = %end, "cannot compare this history with the archive's, beginning a new timeline");
            Ok(None)
        }
        _ if may_begin => Ok(None),
        _ => Err(ArchiveError::Foreign),
    }
}
