//! The learner's backlog: the records that it has received from the leader but not yet passed to its log.

use std::collections::VecDeque;

use crate::ids::Zxid;
use crate::replica::core::{BATCH_COST_MAX, Core};
use crate::storage::log::{Batch, BatchBuilder};
use crate::zab::WAITING_BYTES_MAX;

/// The maximum size in bytes of the records that wait for log space. Above this limit, the learner disconnects from the
/// leader. It cannot rely on the leader to notice the lag, because observers send no ACKs.
///
/// A joining learner may receive the leader's whole in-memory history at once (64 MiB, `zab::history`). The limit is
/// larger than that history, so that a learner with a slow disk can still join.
const HELD_BYTES_MAX: u64 = 128 << 20;

/// The backlog limit while the learner is catching up. During a long disk operation, such as installing a snapshot, the
/// learner buffers incoming records outside the backlog. They all enter the backlog when the operation ends, so this
/// limit is higher than `HELD_BYTES_MAX`.
///
/// The learner switches to `HELD_BYTES_MAX` as soon as it serves clients and its backlog is empty.
const HELD_AT_FIRST_BYTES_MAX: u64 = HELD_BYTES_MAX + WAITING_BYTES_MAX as u64;

/// The backlog size, in bytes, above which a learner that is catching up reads more slowly from the leader.
///
/// The backlog can grow quickly after a snapshot. Clients keep writing while the leader sends the snapshot. Their
/// writes then reach the learner all at once, possibly faster than its disk can log them.
pub(crate) const HELD_SLOW_BYTES: u64 = HELD_BYTES_MAX / 4;

/// Collects records into batches, and holds the batches until the log has space.
#[derive(Default)]
pub(super) struct Backlog {
    /// The batch that collects incoming records. It is normally handed to the log at the end of the event loop turn.
    open: BatchBuilder,
    open_records: u64,
    /// Batches that wait for log space, oldest first, with their record counts.
    held: VecDeque<(Batch, u64)>,
    /// Whether the backlog has been empty at least once since this learner started to serve clients.
    has_caught_up: bool,
}

impl Backlog {
    pub(super) fn push(&mut self, zxid: Zxid, record: &[u8]) {
        self.open.push(zxid, record);
        self.open_records += 1;
        // Limit the batch size, or the batch might never fit into the log. One turn can deliver a very large number of
        // records, but the log never offers more than two segment files of space at a time.
        if self.open.cost() >= BATCH_COST_MAX {
            self.hold_open();
        }
    }

    fn hold_open(&mut self) {
        let records = std::mem::take(&mut self.open_records);
        // Do not replace `self.open` if it has no records. Each new batch builder allocates a buffer, and this function
        // runs in every turn of the event loop.
        if records > 0 {
            let next = self.open.successor();
            self.held.extend(std::mem::replace(&mut self.open, next).finish().map(|batch| (batch, records)));
        }
    }

    /// Passes the records from this event loop turn to the log, as far as the log has space for them. The other records
    /// stay in the backlog. Returns false if the backlog exceeds its size limit.
    #[must_use]
    pub(super) fn flush(&mut self, core: &mut Core, is_serving: bool) -> bool {
        // Do not close the open batch while older batches still wait for log space. The log's queue holds only a few
        // batches, so each should be as large as possible.
        if self.held.is_empty() {
            self.hold_open();
        }
        let held_max = if self.has_caught_up { HELD_BYTES_MAX } else { HELD_AT_FIRST_BYTES_MAX };
        let is_within_limit = self.held_bytes() <= held_max;
        self.append_held(core);
        self.has_caught_up |= is_serving && self.held.is_empty();
        is_within_limit || self.held.is_empty()
    }

    /// Appends as many waiting batches as fit into the log. The remaining batches are not acknowledged. If they wait
    /// too long, the leader disconnects this follower.
    pub(super) fn append_held(&mut self, core: &mut Core) {
        while let Some((batch, records)) = self.held.pop_front_if(|(batch, _)| core.room().fits(batch.cost())) {
            core.append(batch, records);
        }
    }

    /// Hands all records to the log, even if it has no space for them yet.
    pub(super) fn append_all(mut self, core: &mut Core) {
        self.hold_open();
        for (batch, records) in self.held {
            core.append(batch, records);
        }
    }

    /// The number of batches that wait for log space.
    pub(super) fn held_len(&self) -> usize {
        self.held.len()
    }

    /// The log space that the waiting batches need.
    pub(super) fn held_bytes(&self) -> u64 {
        self.held.iter().map(|(batch, _)| batch.cost()).sum()
    }

    /// Whether the learner should read more slowly from its leader. This is the case if the learner is still catching
    /// up, and more than `HELD_SLOW_BYTES` are waiting for log space.
    pub(super) fn is_far_behind(&self) -> bool {
        !self.has_caught_up && self.held_bytes() > HELD_SLOW_BYTES
    }
}
