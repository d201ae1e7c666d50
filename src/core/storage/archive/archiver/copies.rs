//! Notices that another server adds to the archive while this one is idle.
//!
//! A member that is behind also sees writes that it lacks. So only the server that orders the writes can tell: all that
//! the archive had at some time was committed before, and a leader that a quorum has confirmed since then has it.

use crate::ids::Zxid;
use crate::storage::archive::attach::{self, Comparison};
use crate::storage::archive::error::{ArchiveError, Dispute};
use crate::storage::archive::source::{Committed, Local};
use crate::storage::archive::store::Store;
use crate::storage::archive::timeline::Timeline;
use crate::time::Instant;

/// Writes in the archive that this server does not have.
#[derive(Clone, Copy)]
pub(super) struct Surplus {
    /// The number of their timeline.
    timeline: u32,
    /// They are the ensemble's own if its history reaches this zxid.
    end: Zxid,
}

impl Surplus {
    /// The timeline `last`, if a restore would prefer it to the server's `own`.
    pub(super) fn of_last(
        store: &dyn Store,
        own: &Timeline,
        last: u32,
        local: &mut Local<'_>,
    ) -> Result<Option<Self>, ArchiveError> {
        let compared = Timeline::read(store, last).and_then(|it| Ok((attach::compare(store, &it, local, None)?, it)));
        match compared {
            Ok((_, timeline)) if own.has_outlived_start_of(&timeline) => Ok(None),
            Ok((Comparison::Differs, _)) => Ok(Some(Self { timeline: last, end: Zxid::MAX })),
            Ok((_, timeline)) => Ok(Some(Self { timeline: last, end: timeline.end().zxid })),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// What the last rounds have shown.
#[derive(Clone, Copy, Default)]
pub(super) enum Copies {
    #[default]
    NoSign,
    /// The store was read after the round began, so the next round gives the time.
    Seen(Surplus),
    /// The archive had it by this time.
    Dated(Surplus, Instant),
    Proven(Surplus, Dispute),
}

impl Copies {
    /// Call this once per round. `now` is the time at which that began.
    pub(super) fn watch(&mut self, own: &Timeline, later: Option<Surplus>, committed: &Committed, now: Instant) {
        let own = Surplus { timeline: own.number, end: own.end().zxid };
        let is_lacking = |surplus: &Surplus| surplus.end > committed.zxid;
        let Some(found) = later.into_iter().chain([own]).find(is_lacking) else {
            *self = Self::NoSign;
            return;
        };
        let lasts = |surplus: Surplus| surplus.timeline == found.timeline && is_lacking(&surplus);
        *self = match *self {
            Self::Seen(surplus) if lasts(surplus) => Self::Dated(surplus, now),
            Self::Dated(surplus, seen) if lasts(surplus) && committed.whole_at > Some(seen) => {
                let shared = if surplus.timeline == own.timeline { committed.zxid } else { Zxid::ZERO };
                Self::Proven(surplus, Dispute { timeline: surplus.timeline, shared })
            }
            Self::Dated(surplus, _) | Self::Proven(surplus, _) if lasts(surplus) => *self,
            _ => Self::Seen(found),
        };
    }

    pub(super) const fn dispute(self) -> Option<Dispute> {
        if let Self::Proven(_, dispute) = self { Some(dispute) } else { None }
    }
}
