//! The metrics that each shard collects.

mod read_meter;
mod sampler;
mod turn;

pub use read_meter::ReadMeter;
pub(crate) use sampler::Sampler;
pub use sampler::{BYTES_PER_REQUEST, Sample, TRAFFIC_SPAN_MAX, Traffic};
pub(crate) use turn::Turn;

use std::time::Duration;

use super::{ClientName, LENGTH_FIELD_LEN, Shard};
use crate::ids::Zxid;
use crate::latency::{Operations, Stages, Tally};
use crate::metrics::{Counter, Metrics, ResponseBytes};
use crate::time::Instant;
use crate::wire::header::RequestHeader;
pub(super) use crate::wire::multi::first_path_bytes;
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
        own.last_op = Some(op);
        own.last_xid = xid.0;
        own.last_zxid = zxid;
        own.last_answer = now;
        self.turn.answered(slot, op, received, now);
    }

    /// Counts a request towards its client's limits, and offers it to the sampler. `more` is its size besides the header
    /// and `body`, including the response to a read.
    #[inline]
    pub(crate) fn count_request(&mut self, slot: u32, op: OpCode, body: &[u8], more: usize) {
        let (client, bytes) =
            (&mut self.connections[slot].client, LENGTH_FIELD_LEN + RequestHeader::LEN + body.len() + more);
        if client.is_limited() && !matches!(op, OpCode::PING | OpCode::CREATE_SESSION) {
            client.charge(bytes, self.clock.now());
        }
        if self.sampler.is_due(bytes, 1) {
            // The sampler takes this number for a watch event.
            let op = if op == OpCode::NOTIFICATION { OpCode::ERROR } else { op };
            let path = str::from_utf8(first_path_bytes(op, body)).unwrap_or_default();
            self.sampler.record(client, op, path, bytes, 1);
        }
    }

    /// A sample of the requests and watch events of the last `span` of time.
    pub fn traffic(&self, span: Duration) -> Traffic {
        self.sampler.traffic(span, self.clock.now())
    }

    /// Whether this client is connected, or was sampled in the last minute.
    pub fn knows(&self, name: &ClientName) -> bool {
        let is_sampled =
            |period: &[Sample]| period.iter().any(|sample| sample.client == *name || sample.address == *name);
        self.connections.values().any(|connection| connection.client.has_name(name))
            || self.traffic(TRAFFIC_SPAN_MAX).periods.iter().any(|period| is_sampled(period))
    }

    /// Resets the counters of every connection (`crst`).
    pub fn reset_connection_stats(&mut self) {
        self.connections.values_mut().for_each(|connection| connection.stats = ConnectionStats::default());
    }
}
