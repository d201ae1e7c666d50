//! An in-memory ring of recently committed records, so that a briefly disconnected learner receives only the records it
//! missed (Apache's `ZKDatabase.committedLog`).
//!
//! Invariants:
//! - The records have no gaps: each zxid directly follows the previous one, as [`follows`] defines it.
//! - `base` is the zxid just before the first record, so the ring has everything after `base`.
//! - `last_processed` is normally the zxid of the last record. When a new epoch starts,
//!   `last_processed` advances to `(epoch, 0)`.
//!
//! A correct history has no gaps. If a new record does not directly follow the last one, the ring is emptied, so that
//! no DIFF can pass the gap on to a learner (ZOOKEEPER-4925, ZOOKEEPER-4352).

use bytes::Bytes;

use super::follows;
use super::proposals::{ProposalQueue, ProposalWriter, Proposals};
use super::queues::QueueLimits;
use crate::ids::{Epoch, Zxid};

/// Size limits of the history.
#[derive(Clone, Copy, Debug)]
pub struct HistoryOptions {
    /// Maximum total size of the records as packets, in bytes.
    pub bytes_max: usize,
    /// Maximum number of records.
    pub count_max: usize,
    /// The minimum number of records to keep, even if their total size exceeds `bytes_max`. Apache keeps 500 records of
    /// any size.
    pub count_min: usize,
    /// How many bytes of records the leader sends at a time to a learner that is catching up. Once the remaining
    /// records fit into one such piece, the learner switches to live traffic.
    pub piece_bytes: usize,
}

impl Default for HistoryOptions {
    fn default() -> Self {
        // The history should nearly always be limited by its size in bytes, so `count_max` is high. A busy server
        // writes 100,000 small records per second, and would quickly reach a low `count_max`. The count still needs a
        // limit, because a lone record costs 48 bytes of memory in addition to its packet.
        Self { bytes_max: QueueLimits::MAX.history, count_max: 500_000, count_min: 1, piece_bytes: 4 << 20 }
    }
}

/// The ring of committed records.
#[derive(Clone, Debug)]
pub struct History {
    options: HistoryOptions,
    records: ProposalQueue,
    base: Zxid,
    last_processed: Zxid,
}

impl History {
    /// Creates an empty history for a tree whose last applied transaction is `last_processed`.
    pub fn new(options: HistoryOptions, last_processed: Zxid) -> Self {
        Self { options, records: ProposalQueue::default(), base: last_processed, last_processed }
    }

    /// Creates a history from recovered `records`, in order. `base` is the tree's zxid before the first one.
    pub fn recovered(options: HistoryOptions, base: Zxid, records: impl IntoIterator<Item = (Zxid, Bytes)>) -> Self {
        let (mut history, mut writer) = (Self::new(options, base), ProposalWriter::default());
        for (zxid, record) in records {
            writer.push(zxid, &record);
            writer.take().for_each(|proposals| history.push(proposals));
        }
        history
    }

    /// Appends records that are committed, or left from a role. Records that were pushed together are dropped together.
    ///
    /// # Panics
    /// If the zxids do not increase, which means that a record was applied twice.
    pub fn push(&mut self, proposals: Proposals) {
        let (first, before) = (proposals.first(), std::mem::replace(&mut self.last_processed, proposals.last()));
        assert!(first > before, "record {first} was pushed into a history that is already at {before}");
        if !follows(self.last_record(), first) {
            return self.reset(proposals.last());
        }
        self.records.push(proposals);
        let HistoryOptions { bytes_max, count_max, count_min, .. } = self.options;
        while (self.records.len() > count_max || self.records.packet_bytes() > bytes_max)
            && let Some(oldest) = self.records.front()
            && self.records.len() - oldest.count() >= count_min.min(count_max)
        {
            self.base = oldest.last();
            self.records.pop_through(self.base);
        }
    }

    /// Call this once the leader of `epoch` is established. It advances `last_processed` to the start of that epoch, as
    /// Apache does.
    pub fn epoch_started(&mut self, epoch: Epoch) {
        self.last_processed = self.last_processed.max(Zxid::new(epoch, 0));
    }

    /// Clears the history after a snapshot at `zxid` replaced the state.
    pub fn reset(&mut self, zxid: Zxid) {
        *self = Self::new(self.options, zxid);
    }

    /// Drops the records after `to`, to match a truncated log.
    pub fn truncate(&mut self, to: Zxid) {
        if to < self.base {
            return self.reset(to);
        }
        self.records.truncate(to);
        self.last_processed = self.last_processed.min(to);
    }

    /// See [`HistoryOptions::piece_bytes`].
    pub const fn piece_bytes(&self) -> usize {
        self.options.piece_bytes
    }

    /// The zxid of the last record, or of a later epoch's start.
    pub const fn last_processed(&self) -> Zxid {
        self.last_processed
    }

    /// The zxid just before the first record. A learner at this zxid needs exactly the records in the ring.
    pub const fn base(&self) -> Zxid {
        self.base
    }

    /// The last record's zxid, or `base` if there is none.
    pub fn last_record(&self) -> Zxid {
        self.records.last().unwrap_or(self.base)
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether there is a record with this zxid.
    pub fn contains(&self, zxid: Zxid) -> bool {
        zxid > self.base && self.records.reaching_beyond(Zxid(zxid.0 - 1)).next().is_some_and(|run| run.first() <= zxid)
    }

    /// The records after `zxid`, in order.
    pub fn after(&self, zxid: Zxid) -> impl Iterator<Item = (Zxid, Bytes)> {
        self.records
            .reaching_beyond(zxid)
            .flat_map(Proposals::shared_records)
            .skip_while(move |(other, _)| *other <= zxid)
    }

    /// Returns the zxid of the last record before `zxid`, or `base` if there is no such record.
    pub(super) fn before(&self, zxid: Zxid) -> Zxid {
        self.records.before(zxid).unwrap_or(self.base)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zxid(epoch: u32, counter: u32) -> Zxid {
        Zxid::new(Epoch(epoch), counter)
    }

    fn small(count_max: usize, bytes_max: usize, count_min: usize) -> History {
        History::new(HistoryOptions { bytes_max, count_max, count_min, piece_bytes: 1 }, zxid(1, 4))
    }

    fn zxids(history: &History) -> Vec<Zxid> {
        history.after(Zxid::ZERO).map(|(zxid, _)| zxid).collect()
    }

    #[test]
    fn a_batch_is_dropped_as_a_whole_but_read_and_truncated_by_the_record() {
        let (mut history, mut writer) = (small(7, 1000, 1), ProposalWriter::default());
        for counters in [5..=7, 8..=10, 11..=13] {
            counters.for_each(|counter| writer.push(zxid(1, counter), b"12"));
            writer.take().for_each(|proposals| history.push(proposals));
        }
        history.truncate(zxid(1, 12));
        assert_eq!((history.base(), history.before(zxid(1, 10))), (zxid(1, 7), zxid(1, 9)));
        assert!(history.after(zxid(1, 8)).map(|(zxid, _)| zxid.counter()).eq(9..=12));
        assert!((5..15).filter(|counter| history.contains(zxid(1, *counter))).eq(8..=12));
    }

    #[test]
    fn history_is_bounded_by_count_and_bytes_but_keeps_a_minimum_of_records() {
        let mut history = small(3, 1000, 1);
        for counter in 5..=9 {
            history.push(Proposals::one(zxid(1, counter), &[0; 10]));
        }
        assert_eq!(zxids(&history), [zxid(1, 7), zxid(1, 8), zxid(1, 9)]);
        assert_eq!((history.base(), history.records.record_bytes(), history.records.len()), (zxid(1, 6), 30, 3));

        let mut history = small(100, 25, 2);
        for counter in 5..=9 {
            history.push(Proposals::one(zxid(1, counter), &[0; 20]));
        }
        assert_eq!(zxids(&history), [zxid(1, 8), zxid(1, 9)]);
    }

    #[test]
    fn zk4925_a_zxid_gap_clears_the_history() {
        let mut history = small(100, 1000, 1);
        history.push(Proposals::one(zxid(1, 5), &[]));
        history.push(Proposals::one(zxid(1, 7), &[]));
        assert!(history.is_empty());
        assert_eq!((history.base(), history.last_processed()), (zxid(1, 7), zxid(1, 7)));
        history.push(Proposals::one(zxid(3, 1), &[]));
        assert_eq!(zxids(&history), [zxid(3, 1)]);
        // It is also a gap if the first zxid of a new epoch has a counter other than 1.
        history.push(Proposals::one(zxid(4, 2), &[]));
        assert!(history.is_empty());
    }

    #[test]
    #[should_panic(expected = "already at 0x100000005")]
    fn pushing_the_same_zxid_twice_panics() {
        let mut history = small(100, 1000, 1);
        history.push(Proposals::one(zxid(1, 5), &[]));
        history.push(Proposals::one(zxid(1, 5), &[]));
    }

    #[test]
    fn truncation_and_epochs() {
        let mut history = small(100, 1000, 1);
        for counter in 5..=9 {
            history.push(Proposals::one(zxid(1, counter), b"12"));
        }
        history.truncate(zxid(1, 7));
        assert_eq!(
            (history.last_record(), history.last_processed(), history.records.record_bytes()),
            (zxid(1, 7), zxid(1, 7), 6)
        );
        history.epoch_started(Epoch(2));
        assert_eq!((history.last_record(), history.last_processed()), (zxid(1, 7), zxid(2, 0)));
        history.push(Proposals::one(zxid(2, 1), &[]));
        assert_eq!(history.before(zxid(2, 1)), zxid(1, 7));
        assert_eq!(history.before(zxid(1, 5)), zxid(1, 4));
        assert!(history.contains(zxid(1, 6)) && !history.contains(zxid(1, 8)));
        history.truncate(zxid(1, 2));
        assert_eq!((history.is_empty(), history.base()), (true, zxid(1, 2)));
    }
}
