//! Latencies by operation.

use std::time::Duration;

use super::histogram::{Histogram, Tally};
use super::table::Table;
use crate::wire::op::OpCode;

/// The latency metric under which Apache's server records an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Operations that create no transaction, including `sync` and `ping`. They count towards the `readlatency` metric.
    Read,
    /// Counted in the metric `updatelatency`: operations that create a transaction. Failed operations count too.
    Update,
}

impl Kind {
    /// Classifies an operation.
    pub const fn of(op: OpCode) -> Self {
        if op.class().is_update() { Self::Update } else { Self::Read }
    }
}

/// Number of histograms: one per operation, and a last one for unknown opcodes.
const PLACES: usize = OpCode::ALL.len() + 1;

/// Latencies by operation, from one shard or merged from several.
#[derive(Clone, Debug, Default)]
pub struct Operations(Table<PLACES>);

impl Operations {
    /// Records `count` requests, each with the latency `took`.
    pub fn record_n(&mut self, op: OpCode, took: Duration, count: u64) {
        self.0.record_n(op.index(), took, count);
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0.merge(&other.0);
    }

    /// Forgets all values.
    pub fn reset(&mut self) {
        self.0.reset();
    }

    /// Iterates over the operation types that have occurred. Yields Apache's name for each type, and its histogram.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Histogram)> {
        self.by_op().map(|(op, histogram)| (op.and_then(OpCode::name).unwrap_or("unknown"), histogram))
    }

    /// Like [`Self::iter`]. The operation is `None` for all unknown opcodes together.
    pub fn by_op(&self) -> impl Iterator<Item = (Option<OpCode>, &Histogram)> {
        self.0.filled().map(|(place, histogram)| (OpCode::ALL.get(place).copied(), histogram))
    }

    /// The merged histogram of all operations of one kind.
    pub fn of_kind(&self, kind: Kind) -> Histogram {
        let mut merged = Histogram::default();
        for (op, histogram) in self.by_op() {
            if op.map_or(Kind::Read, Kind::of) == kind {
                merged.merge(histogram);
            }
        }
        merged
    }

    /// Count, sum, minimum and maximum over all operations, in microseconds.
    pub fn tally(&self) -> Tally {
        let mut tally = Tally::default();
        self.0.filled().for_each(|(_, histogram)| tally.merge(histogram.tally()));
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: fn(u64) -> Duration = Duration::from_micros;

    #[test]
    fn every_client_operation_is_recorded_under_its_name() {
        for op in (-20..600).map(OpCode) {
            let mut operations = Operations::default();
            operations.record_n(op, US(1), 1);
            let names: Vec<_> = operations.iter().map(|(name, _)| name).collect();
            assert_eq!(names, [op.name().unwrap_or("unknown")], "{}", op.0);
        }
        let mut operations = Operations::default();
        operations.record_n(OpCode(4711), US(1), 1);
        assert_eq!(operations.iter().next().map(|(name, _)| name), Some("unknown"));
    }

    #[test]
    fn read_and_update_tallies_cover_all_operations() {
        let mut operations = Operations::default();
        operations.record_n(OpCode::GET_DATA, US(10), 3);
        operations.record_n(OpCode::SYNC, US(30), 1);
        operations.record_n(OpCode::CREATE, US(500), 2);
        operations.record_n(OpCode::DELETE, US(700), 0);
        let mut other = Operations::default();
        other.record_n(OpCode::CREATE, US(100), 1);
        operations.merge(&other);
        let tallies = [Kind::Read, Kind::Update].map(|kind| *operations.of_kind(kind).tally());
        assert_eq!(tallies.map(|tally| (tally.count, tally.sum, tally.max())), [(4, 60, 30), (3, 1_100, 500)]);
        let all = operations.tally();
        assert_eq!((all.count, all.sum, all.min(), all.max()), (7, 1_160, 10, 500));
        operations.reset();
        assert_eq!(operations.iter().count(), 0, "no operations are reported after a reset");
        assert_eq!(operations.tally(), Tally::default());
    }
}
