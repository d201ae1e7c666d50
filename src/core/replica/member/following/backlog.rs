//! The learner's backlog: the records that it has received from the leader but not yet passed to its log.

use std::collections::VecDeque;

use crate::ids::Zxid;
use crate::replica::common::Common;
use crate::storage::engine::Room;
use crate::storage::log::{Batch, BatchBuilder};
use crate::wire::quorum::DiskRoom;

/// Above this size, the learner disconnects. It cannot rely on the leader to notice the lag, because observers send no
/// ACKs. All records that it has buffered during its synchronization may arrive at once.
const BACKLOG_BYTES_MAX: u64 = 384 << 20;

/// A learner that is catching up reads more slowly from the leader above `QueueLimits::waiting` divided by this.
///
/// The backlog can grow quickly after a snapshot. Clients keep writing while the leader sends the snapshot. Their
/// writes then reach the learner all at once, possibly faster than its disk can log them.
const SLOW_DIVISOR: u64 = 8;

/// Collects records into batches, and holds the batches until the log has space.
#[derive(Default)]
pub(super) struct Backlog {
    /// See [`SLOW_DIVISOR`].
    slow_bytes: u64,
    /// The batch that collects incoming records. It is normally handed to the log at the end of the event loop turn.
    open: BatchBuilder,
    open_records: u64,
    /// Batches that wait for log space, oldest first, with their record counts.
    queued: VecDeque<(Batch, u64)>,
    /// The last zxid and the cost of each batch that the log has taken, but not yet written.
    unwritten: VecDeque<(Zxid, u64)>,
    /// Whether the backlog has been empty at least once since this learner started to serve clients.
    has_caught_up: bool,
}

impl Backlog {
    pub(super) fn new(waiting: usize) -> Self {
        Self { slow_bytes: waiting as u64 / SLOW_DIVISOR, ..Self::default() }
    }

    pub(super) fn push(&mut self, common: &Common, zxid: Zxid, record: &[u8]) {
        self.open.push(zxid, record);
        self.open_records += 1;
        // Limit the batch size, or the batch might never fit into the log. One turn can deliver a very large number of
        // records, but the log never offers more than two segment files of space at a time.
        if self.open.cost() >= common.space().room().reserve {
            self.queue_open();
        }
    }

    fn queue_open(&mut self) {
        let records = std::mem::take(&mut self.open_records);
        // Do not replace `self.open` if it has no records. Each new batch builder allocates a buffer, and this function
        // runs in every turn of the event loop.
        if records > 0 {
            let next = self.open.successor();
            self.queued.extend(std::mem::replace(&mut self.open, next).finish().map(|batch| (batch, records)));
        }
    }

    /// Passes the records from this event loop turn to the log, as far as the log has space for them. The other records
    /// stay in the backlog. Returns false if the backlog exceeds its size limit.
    #[must_use]
    pub(super) fn flush(&mut self, common: &mut Common, is_serving: bool) -> bool {
        // Do not close the open batch while older batches still wait for log space. The log's queue holds only a few
        // batches, so each should be as large as possible.
        if self.queued.is_empty() {
            self.queue_open();
        }
        let is_within_limit = self.queued_bytes() <= BACKLOG_BYTES_MAX;
        self.append_backlog(common);
        while self.unwritten.pop_front_if(|(last, _)| *last <= common.log_durable()).is_some() {}
        self.has_caught_up |= is_serving && self.queued.is_empty();
        is_within_limit || self.queued.is_empty()
    }

    /// Appends as many waiting batches as fit into the log. The remaining batches are not acknowledged. If they wait
    /// too long, the leader disconnects this follower.
    pub(super) fn append_backlog(&mut self, common: &mut Common) {
        while let Some((batch, records)) = self.queued.pop_front_if(|(batch, _)| common.has_space_for_batch(batch)) {
            self.unwritten.push_back((batch.last(), batch.cost()));
            common.append(batch, records);
        }
    }

    /// Hands all records to the log, even if it has no space for them yet.
    pub(super) fn append_all(mut self, common: &mut Common) {
        self.queue_open();
        for (batch, records) in self.queued {
            common.append(batch, records);
        }
    }

    /// The bytes of the records for which the log has granted no space.
    pub(super) fn ungranted_bytes(&self, common: &Common) -> u64 {
        self.unlogged_bytes().saturating_sub(common.space().granted())
    }

    fn unlogged_bytes(&self) -> u64 {
        self.queued_bytes() + if self.open_records > 0 { self.open.cost() } else { 0 }
    }

    /// What the leader needs to know of this member's volume.
    pub(super) fn disk_room(&self, common: &Common) -> DiskRoom {
        let space = common.space();
        let record_len = match space.record_room() {
            _ if space.is_disk_full() => 0,
            bytes if bytes < common.pipeline().record_len_max() as u64 => bytes,
            _ => u64::MAX,
        };
        // The leader's last record may exceed the window. The other half is for the headers and the padding of frames.
        let Room { reserve, record_len: usual_len, .. } = *space.room();
        let kept = self.unlogged_bytes() + if record_len == 0 { reserve / 8 } else { reserve + usual_len as u64 };
        let window = space.granted().checked_sub(kept).map_or(0, |left| 1 << (left / 2).max(1).ilog2());
        DiskRoom { record_len, window }
    }

    /// The number of batches that wait for log space.
    pub(super) fn queued_len(&self) -> usize {
        self.queued.len()
    }

    /// The log space that the waiting batches need.
    pub(super) fn queued_bytes(&self) -> u64 {
        self.queued.iter().map(|(batch, _)| batch.cost()).sum()
    }

    /// The memory of the records that wait for log space or for the disk.
    pub(super) fn unwritten_bytes(&self) -> u64 {
        self.queued_bytes() + self.unwritten.iter().map(|(_, cost)| cost).sum::<u64>()
    }

    /// Whether the learner should read more slowly from its leader. This is the case if the learner is still catching
    /// up, and many records are waiting for log space or for the disk.
    pub(super) fn is_far_behind(&self) -> bool {
        !self.has_caught_up && self.unwritten_bytes() > self.slow_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::common::BATCH_COST_MAX;
    use crate::zab::QueueLimits;

    #[test]
    fn the_leader_holds_requests_back_before_a_follower_of_its_quorum_has_to_leave() {
        for (memory, record) in (27..40).flat_map(|power| [(1 << power, 2 << 20), (1 << power, 100 << 20)]) {
            let QueueLimits { uncommitted, assured, waiting, .. } = QueueLimits::of(memory, record);
            assert!(uncommitted + BATCH_COST_MAX as usize + record <= assured, "{memory}, {record}");
            assert!(record < waiting && waiting.max(assured) < BACKLOG_BYTES_MAX as usize, "{memory}, {record}");
        }
        assert_eq!(QueueLimits::of(8 << 30, 0), QueueLimits::MAX);
    }
}
