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
use crate::wire::header::RequestHeader;
use crate::wire::op::{Class, OpCode};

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

impl Shard {
    /// Counts a response of `len` bytes that is in the connection's output, and schedules a flush. Every request of a
    /// session ends here. Its latency is recorded later, when the response is written to the socket.
    #[inline]
    pub(crate) fn finish_response(
        &mut self,
        slot: u32,
        RequestHeader { xid, op }: RequestHeader,
        zxid: Zxid,
        len: usize,
        received: Instant,
        now: Instant,
    ) {
        self.turn.bytes += len;
        self.count_sent(slot);
        // As in Apache, a login counts only as a packet, and a ping adds no `response_bytes`.
        if op.class() == Class::Login {
            return;
        }
        let len = len.saturating_sub(LENGTH_FIELD_LEN) as u64;
        ResponseBytes::record(&mut self.stats.response_bytes, len);
        self.stats.metrics.add(Counter::ResponseBytes, if op == OpCode::PING { 0 } else { len });
        let own = &mut self.connections[slot].stats;
        (own.last_op, own.last_xid, own.last_zxid, own.last_answer) = (Some(op), xid.0, zxid, now);
        self.turn.answered(slot, op, received, now);
    }

    /// Resets the counters of every connection (`crst`).
    pub fn reset_connection_stats(&mut self) {
        self.connections.values_mut().for_each(|connection| connection.stats = ConnectionStats::default());
    }
}
