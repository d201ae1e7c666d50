//! Refuses writes that add data while memory is short, as on a full disk: otherwise an allocation fails one day, or the kernel ends the process.
//!
//! The shell measures at its ticks, and after each [`LOOK_AFTER_BYTES`] of log, because clients can write faster than ticks come. Deletes, the
//! ends of sessions and reads go on.
//!
//! The tree keeps the memory of deleted znodes for new ones, so the process does not get smaller. What was deleted since it was largest counts
//! as free.
//!
//! A learner cannot refuse what its leader has decided. It leaves the ensemble for a while when there is hardly any of the reserve left
//! ([`LEAVE_PART`]). The others go on without it.

use super::Replica;
use crate::replica::event::Now;

/// This part of the memory stays free, for answers, batches and snapshots.
const RESERVE_PART: u64 = 4;
const RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Memory is no longer short when this part of the reserve is free beside it.
const RESUME_PART: u64 = 4;
/// A learner leaves when less than this part of the reserve is free.
const LEAVE_PART: u64 = 8;
/// Memory of a znode beside its path and data, about.
const ZNODE_BYTES: u64 = 160;
/// So much log may be written between two looks at the memory.
const LOOK_AFTER_BYTES: u64 = 16 << 20;

/// What the replica knows of the process's memory.
#[derive(Debug, Default)]
pub(super) struct Memory {
    is_short: bool,
    /// The most that was in use, and the most that the tree held.
    peak: (u64, u64),
    /// What the log was given at the last look.
    log_given: u64,
}

impl Memory {
    /// Bytes that are free for new data, if the tree holds `data` now.
    fn free(&mut self, used: u64, most: u64, data: u64) -> u64 {
        self.peak = (self.peak.0.max(used), self.peak.1.max(data));
        let (peak_used, peak_data) = self.peak;
        let kept = peak_data.saturating_sub(data).saturating_sub(peak_used - used);
        most.saturating_sub(used) + kept
    }
}

impl Replica {
    /// Whether so much was written since the last look that [`Self::measured_memory`] is due before the next tick.
    pub fn wants_memory_measured(&self) -> bool {
        self.log_given.abs_diff(self.memory.log_given) >= LOOK_AFTER_BYTES
    }

    /// The process uses `used` bytes of memory, and may use `most`.
    pub fn measured_memory(&mut self, now: Now, used: u64, most: u64) {
        let view = self.pipeline.view();
        let data = view.approximate_data_size() + view.node_count() as u64 * ZNODE_BYTES;
        self.memory.log_given = self.log_given;
        let free = self.memory.free(used, most, data);
        let reserve = (most / RESERVE_PART).min(RESERVE_BYTES_MAX);
        let wanted = if self.memory.is_short { reserve + reserve / RESUME_PART } else { reserve };
        let is_short = free < wanted;
        if is_short != self.memory.is_short {
            if is_short {
                tracing::error!(used, most, "memory is nearly full: writes that add data are refused, reads continue");
            } else {
                tracing::warn!(used, most, "memory is available again: writes are accepted");
            }
            self.memory.is_short = is_short;
            self.pipeline.refuse_growth(is_short);
        }
        if free < reserve / LEAVE_PART {
            self.leave_for_memory(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_deleted_is_free_whether_the_system_has_it_back_or_not() {
        let mut memory = Memory::default();
        assert_eq!(memory.free(100, 1000, 50), 900);
        assert_eq!(memory.free(950, 1000, 800), 50);
        assert_eq!(memory.free(950, 1000, 600), 250, "the tree keeps it");
        assert_eq!(memory.free(800, 1000, 600), 250, "the system has most of it back");
        assert_eq!(memory.free(700, 1000, 600), 300);
        assert_eq!(memory.free(960, 1000, 810), 40, "all of it is used again");
    }
}
