//! Derives a shard's [`Outlook`] from its unanswered requests.

use std::time::Duration;

use super::{Shard, WRITE_BYTES_MIN};
use crate::outlook::{CROWD_MIN, Outlook};

/// Input may wait this long for each unanswered write.
const GATHERING_PER_WRITE: Duration = Duration::from_micros(8);
const GATHERING_MAX: Duration = Duration::from_micros(250);

/// A read would not queue, so it must not wait. Input gathers only after this many writes without a read.
const WRITES_IN_ROW_MIN: u32 = 256;

impl Shard {
    /// What this shard expects next. A long write counts as several.
    #[inline]
    pub fn outlook(&self) -> Outlook {
        match self.memory.queued.get().div_ceil(WRITE_BYTES_MIN) {
            0 => Outlook::Request,
            1..CROWD_MIN => Outlook::Commit,
            _ if self.writes_in_row < WRITES_IN_ROW_MIN => Outlook::URGENT_CROWD,
            writes => {
                let gathering = GATHERING_PER_WRITE.saturating_mul(writes.try_into().unwrap_or(u32::MAX));
                Outlook::Crowd { gathering: gathering.min(GATHERING_MAX) }
            }
        }
    }
}
