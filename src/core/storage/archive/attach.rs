//! Decides which timeline a server's history continues.
//!
//! Zxids do not identify a history, and neither does an origin. Standalone servers and Apache leaders have no origin,
//! and a restored copy of the files keeps its origin but uses zxids again. So the transactions decide: the server and
//! the timeline must have the same one at the end of the shorter of the two.
//!
//! That transaction may be gone, for example after a long outage of the store. Weaker evidence then shows whether the two
//! are *related*: the origin, the id of the log, or an earlier comparison.
//!
//! | Transactions | Related | Result |
//! |---|---|---|
//! | equal | | The server continues the timeline. |
//! | cannot be compared | yes | The same, with a gap if its log does not reach back. |
//! | differ | yes | A copy of the files was restored. The server begins a timeline. |
//! | differ | no, but the server was restored from that timeline, or has continued it before a restore | The server begins a timeline. |
//! | differ, or cannot be compared | no | An error: the archive is foreign, or may be. |

use super::error::ArchiveError;
use super::source::{Committed, Local, Lookup, Source};
use super::store::Store;
use super::timeline::{Root, Timeline};
use crate::ids::{Epoch, HistoryId, Zxid};

/// How a server's history compares to a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// One is a prefix of the other.
    Equal,
    Differs,
    /// The server's last transaction has a lower zxid than the timeline's, but a later time. The timeline does not cover
    /// it. The histories differ, unless a member lags and the clocks of two leaders disagree.
    Later,
    Unknown,
}

/// What an archiver remembers of its earlier comparisons.
#[derive(Clone, Copy, Default)]
pub(super) struct Memory<'a> {
    /// The id of the last timeline that the server has continued.
    pub(super) timeline: Option<u64>,
    /// See [`Archiver::new`](super::Archiver::new).
    pub(super) former: &'a [u64],
    /// Whether the server is known not to lag: it is alone, or has committed more and is still [`Comparison::Later`].
    pub(super) is_current: bool,
}

pub(super) fn compare(
    store: &dyn Store,
    timeline: &Timeline,
    local: &mut Local<'_>,
) -> Result<Comparison, ArchiveError> {
    let (tip, own) = (timeline.tip, local.committed);
    if tip.last.zxid == Zxid::ZERO && local.reach == Zxid::ZERO {
        return Ok(Comparison::Equal);
    }
    let is_behind = own.zxid < tip.last.zxid;
    let ours = local.look_up(own.zxid.min(tip.last.zxid))?;
    let theirs = match tip.fingerprint {
        _ if is_behind => look_up(store, timeline, own.zxid)?,
        Some(fingerprint) => Lookup::Found(tip.last, fingerprint),
        None => Lookup::Unknown,
    };
    if ours != Lookup::Unknown && theirs != Lookup::Unknown {
        return Ok(if ours == theirs { Comparison::Equal } else { Comparison::Differs });
    }
    if own.origin.contradicts(tip.origin) || is_restored_since(end_of(timeline), own) {
        return Ok(Comparison::Differs);
    }
    let is_later = is_behind && matches!(ours, Lookup::Found(stamp, _) if stamp.time > tip.last.time);
    Ok(if is_later { Comparison::Later } else { Comparison::Unknown })
}

fn look_up(store: &dyn Store, timeline: &Timeline, zxid: Zxid) -> Result<Lookup, ArchiveError> {
    let mut found = Lookup::Unknown;
    if zxid > timeline.first_zxid() && zxid.counter() > 0 {
        timeline.records(store, Zxid(zxid.0 - 1), &mut |first, payload| {
            found = Lookup::of(zxid, first, payload);
            false
        })?;
    }
    Ok(found)
}

const fn end_of(timeline: &Timeline) -> Committed {
    Committed { zxid: timeline.tip.last.zxid, origin: timeline.tip.origin }
}

/// Whether a restore lies between the timeline and the server's history. Without an origin, only the epoch shows that.
fn is_restored_since(archived: Committed, own: Committed) -> bool {
    let leap = own.zxid.epoch().0.saturating_sub(archived.zxid.epoch().0);
    let has_same_origin = own.origin != HistoryId::UNKNOWN && own.origin == archived.origin;
    !has_same_origin && (own.origin.is_restored() || leap >= Epoch::RESTORE_LEAP)
}

fn is_related(timeline: &Timeline, local: &mut Local<'_>, known: Option<u64>) -> bool {
    let origin = local.committed.origin;
    let links = [timeline.start, timeline.tip];
    known == Some(timeline.id())
        || links.iter().any(|it| origin != HistoryId::UNKNOWN && it.origin == origin || local.has_written(it.writer))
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
            let is_own = is_related(&it, &mut local, None) || compare(store, &it, &mut local)? == Comparison::Equal;
            Ok(is_own.then_some(it.id()))
        });
        ids.extend(own.or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })?);
    }
    Ok(ids)
}

/// Returns the timeline that the server continues, or `None` if it must begin one.
///
/// Another ensemble may have begun a later timeline, such as a restored copy for tests. So all timelines are examined.
pub(super) fn choose(
    store: &dyn Store,
    root: &Root,
    local: &mut Local<'_>,
    memory: Memory<'_>,
) -> Result<Option<Timeline>, ArchiveError> {
    let (mut has_branched, mut doubt) = (false, None);
    for (age, &number) in root.timelines.iter().rev().enumerate() {
        let compared = Timeline::read(store, number).and_then(|it| Ok((compare(store, &it, local)?, it)));
        let (comparison, timeline) = match compared {
            Err(error) if error.is_damage() => {
                doubt = doubt.or_else(|| (age == 0).then_some(error));
                continue;
            }
            compared => compared?,
        };
        let is_related = is_related(&timeline, local, memory.timeline);
        if comparison == Comparison::Later && !memory.is_current {
            return Err(ArchiveError::Unproven(timeline.end().zxid));
        }
        let continues =
            comparison == Comparison::Equal || comparison == Comparison::Unknown && is_related && !has_branched;
        match &timeline.damage {
            None if continues => return Ok(Some(timeline)),
            Some(error) if continues => {
                tracing::error!(target: "backup", %error, "cannot continue a damaged timeline, beginning a new one");
                return Ok(None);
            }
            _ if is_related => has_branched = true,
            _ if memory.former.contains(&timeline.id()) && is_restored_since(end_of(&timeline), local.committed) => {
                has_branched = true;
            }
            _ if comparison == Comparison::Unknown && age == 0 => {
                doubt = Some(ArchiveError::Unproven(timeline.end().zxid))
            }
            _ => {}
        }
    }
    match doubt {
        // The newest timeline may be the one that another member has just begun for this history.
        Some(error) => Err(error),
        None if has_branched || root.timelines.is_empty() => Ok(None),
        None => Err(ArchiveError::Foreign),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seed 4000436: a peer may raise the epoch by more than a restore does.
    #[test]
    fn a_leap_of_the_epoch_shows_a_restore_only_without_a_common_origin() {
        let at = |epoch, origin| Committed { zxid: Zxid::new(Epoch(epoch), 1), origin: HistoryId(origin) };
        assert!(!is_restored_since(at(1, 3), at(1 + Epoch::RESTORE_LEAP, 3)));
        assert!(is_restored_since(at(1, 0), at(1 + Epoch::RESTORE_LEAP, 0)));
        assert!(!is_restored_since(at(1, 0), at(Epoch::RESTORE_LEAP, 0)));
    }
}
