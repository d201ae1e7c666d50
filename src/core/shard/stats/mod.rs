//! The metrics that each shard collects.

mod read_meter;
mod turn;

pub use read_meter::ReadMeter;
pub(crate) use turn::Turn;

use super::{LENGTH_FIELD_LEN, Shard};
use crate::ids::Zxid;
use crate::latency::{Operations, Stages, Tally};
use crate::metrics::{Counter, Metrics, ResponseBytes};
use crate::time::Instant;
use crate::wire::header::Xid;
use crate::wire::op::OpCode;

/// A shard's metrics since startup or the last `srst`.
#[derive(Clone, Debug, Default)]
pub struct ShardStats {
    /// Sizes and waits of reads.
    pub reads: ReadMeter,
    /// Counters and summaries.
    pub metrics: Metrics,
    /// Latencies by operation.
    pub operations: Operations,
    /// Latencies by stage.
    pub stages: Stages,
    /// Requests, handshakes and four-letter commands.
    pub packets_received: u64,
    /// Responses and events.
    pub packets_sent: u64,
    /// Rejected credentials and failed TLS handshakes.
    pub auth_failed: u64,
    /// The sizes of responses; `None` before the first.
    pub response_bytes: Option<ResponseBytes>,
}

impl ShardStats {
    /// Records the size of a response in the statistics. The frame's length field is not counted.
    pub(crate) fn answered(&mut self, frame_len: usize) {
        let len = frame_len.saturating_sub(LENGTH_FIELD_LEN) as u64;
        ResponseBytes::record(&mut self.response_bytes, len);
        self.metrics.add(Counter::ResponseBytes, len);
    }
}

/// The counters that `cons` reports. They start at zero when the connection opens, and `crst` resets them.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionStats {
    /// Frames from the client.
    pub received: u64,
    /// Frames to the client.
    pub sent: u64,
    /// The latencies of its requests, in microseconds.
    pub latency: Tally,
    /// The latency of the last answered request, in microseconds.
    pub latency_last_us: u64,
    /// The operation of that request; `None` before the first response.
    pub last_op: Option<OpCode>,
    /// The xid of that request.
    pub last_xid: i32,
    /// The version of the tree at its response.
    pub last_zxid: Zxid,
    /// When that response was ready.
    pub last_answer: Instant,
}

impl ConnectionStats {
    /// Notes a response. Its latency is recorded later, when the response is written to the socket.
    pub(crate) fn answered(&mut self, op: OpCode, xid: Xid, zxid: Zxid, now: Instant) {
        (self.last_op, self.last_xid, self.last_zxid, self.last_answer) = (Some(op), xid.0, zxid, now);
    }
}

impl Shard {
    /// Resets the counters of every connection (`crst`).
    pub fn reset_connection_stats(&mut self) {
        self.connections.values_mut().for_each(|connection| connection.stats = ConnectionStats::default());
    }
}
