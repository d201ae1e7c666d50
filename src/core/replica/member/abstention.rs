//! A member *abstains*, which means that it sits out elections, if it would fail again as a leader or learner.
//!
//! Otherwise it would often win the election, because it has the newest history or the highest id. It could also help to
//! elect a leader that it then cannot follow.

use super::options::MemberOptions;
use crate::replica::common::Common;
use crate::storage::engine::Room;
use crate::time::Instant;

/// The length of a member's first abstention (sitting out elections), in ticks. It gives the other members enough time
/// to elect a leader. It is also short enough to delay them only briefly if they need this member's vote. Each further
/// abstention is twice as long, until the member serves clients again.
///
/// The doubling stops at twice `initLimit`. Without an abstention, the member could help to elect a leader and then
/// fail to join it. That would stall the ensemble for at most twice `initLimit`, so a longer abstention could cost more
/// time than it saves.
const ABSTENTION_TICKS: u32 = 2;
/// Minimum time to sit out an election, as a multiple of `finalizeWait`. Without this minimum, a short `tickTime` would
/// let the member return while the election is still running. The member would then win if it has the highest id (seed
/// 1019931 of the simulator).
const ABSTENTION_ELECTIONS: u32 = 5;

/// Why a member abstains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reason {
    /// Its volume lacks space for the log, or for a snapshot of this length. This abstention ends early when there is space.
    NoRoom { snapshot_len: u64 },
    /// Anything else, such as a failed save, disputed data or a shutdown. This abstention runs to its end.
    Unfit,
}

impl Reason {
    pub(super) const FULL_LOG: Self = Self::NoRoom { snapshot_len: 0 };

    /// For a snapshot of the present tree. The margin keeps an error of the estimate from ending the wait at once.
    pub(super) fn no_room_for_snapshot(common: &Common) -> Self {
        Self::NoRoom { snapshot_len: common.estimated_snapshot_len() / 4 * 5 }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Abstention {
    /// The reason and the end, while the member abstains.
    current: Option<(Reason, Instant)>,
    /// The number of abstentions since the member last served clients.
    count: u32,
}

impl Abstention {
    pub(super) fn until(&self) -> Option<Instant> {
        self.current.map(|(_, until)| until)
    }

    pub(super) fn begin(&mut self, reason: Reason, now: Instant, options: &MemberOptions) {
        let first = options.ticks(ABSTENTION_TICKS).max(options.finalize_wait() * ABSTENTION_ELECTIONS);
        let last = options.ticks(options.zab().init_limit.saturating_mul(2)).max(first);
        self.current = Some((reason, now + first.saturating_mul(2_u32.saturating_pow(self.count)).min(last)));
        self.count = self.count.saturating_add(1);
    }

    /// Ends the abstention if its time is over, or its reason is gone.
    pub(super) fn end_if_due(&mut self, now: Instant, is_log_full: bool, room: &Room) {
        self.current.take_if(|&mut (reason, until)| match reason {
            _ if now >= until => true,
            Reason::NoRoom { snapshot_len } => !is_log_full && room.takes_snapshot(snapshot_len),
            Reason::Unfit => false,
        });
    }
}
