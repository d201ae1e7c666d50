//! Latency histograms for the processing steps of a request. The `latency` module documentation defines these steps.

use std::time::Duration;

use super::histogram::Histogram;
use super::table::Table;
use crate::names;

names! {
    /// A stage in the processing of a request.
    Stage {
        /// From the socket read until the request is parsed and dispatched.
        Decode = "decode",
        /// Begins when the request is passed to the replica, and ends when the replica closes the batch that contains
        /// it. On a learner, the stage ends when the replica takes the request to forward it to the leader.
        Queue = "queue",
        /// Writing a batch to the log.
        LogWrite = "log_write",
        /// Syncing the transaction log to disk.
        Sync = "sync",
        /// The time spent waiting for the commit. On a learner, it starts when the request is forwarded to the leader.
        /// On the leader, it starts when the proposal is sent.
        Quorum = "quorum",
        /// The time from the commit until the new tree version reaches the shard that responds to the client.
        Publish = "publish",
        /// The time from finishing a response until it is written to the socket.
        Answer = "answer",
    }
}

/// Latencies by stage, from one thread or merged from several.
#[derive(Clone, Debug, Default)]
pub struct Stages(Table<{ Stage::ALL.len() }>);

impl Stages {
    /// Records `count` samples that each have the latency `took`.
    pub fn record_n(&mut self, stage: Stage, took: Duration, count: u64) {
        self.0.record_n(stage as usize, took, count);
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0.merge(&other.0);
    }

    /// Forgets all values.
    pub fn reset(&mut self) {
        self.0.reset();
    }

    /// Returns the histogram of `stage`, or `None` if nothing was ever recorded.
    pub fn get(&self, stage: Stage) -> Option<&Histogram> {
        self.0.get(stage as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_are_recorded_separately_and_merge() {
        let (mut shard, mut replica) = (Stages::default(), Stages::default());
        shard.record_n(Stage::Decode, Duration::from_micros(20), 32);
        shard.record_n(Stage::Answer, Duration::from_micros(5), 0);
        replica.record_n(Stage::Queue, Duration::from_micros(90), 2);
        shard.merge(&replica);
        let tallies = Stage::ALL.iter().map(|stage| Some(*shard.get(*stage)?.tally()));
        let reported: Vec<_> = tallies.map(|tally| Some((tally?.count, tally?.sum))).collect();
        assert_eq!(reported, [Some((32, 640)), Some((2, 180)), None, None, None, None, None]);
        shard.reset();
        assert_eq!(shard.get(Stage::Decode).map(|histogram| histogram.tally().count), Some(0));
    }
}
