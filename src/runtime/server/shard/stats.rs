//! The metrics that each shard collects.

use zoo_core::latency::{Operations, Stages};

use super::LENGTH_FIELD_LEN;
use super::read_meter::ReadMeter;
use crate::admin::metrics::{Counter, Metrics};
use crate::admin::status::ResponseBytes;

/// A shard's metrics since startup or the last `srst`.
#[derive(Clone, Debug, Default)]
pub(super) struct ShardStats {
    pub(super) reads: ReadMeter,
    pub(super) metrics: Metrics,
    pub(super) operations: Operations,
    pub(super) stages: Stages,
    pub(super) packets_received: u64,
    pub(super) packets_sent: u64,
    pub(super) auth_failed: u64,
    pub(super) response_bytes: Option<ResponseBytes>,
}

impl ShardStats {
    /// Records the size of a response in the statistics. The frame's length field is not counted.
    pub(super) fn answered(&mut self, frame_len: usize) {
        let len = frame_len.saturating_sub(LENGTH_FIELD_LEN) as u64;
        ResponseBytes::record(&mut self.response_bytes, len);
        self.metrics.add(Counter::ResponseBytes, len);
    }
}
