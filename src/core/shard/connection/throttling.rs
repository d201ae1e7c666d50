//! Takes load off the server at the operator's wish: rejects requests that have waited too long
//! (`throttled_op_wait_time`), and closes connections (`shed_connections`).
//!
//! A request waits in its connection's input buffer while one of the shard's limits pauses the connection. The wait
//! starts when the shard has read the request, as in Apache. A request that the replica already has is never rejected.

use std::time::Duration;

use crate::ids::Zxid;
use crate::random::Random;
use crate::replica::message::CloseReason;
use crate::time::Instant;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::RequestHeader;
use crate::wire::op::OpCode;
use crate::wire::response::put_header_reply;

use crate::metrics::Counter;
use crate::shard::Shard;
use crate::shard::connection::{Connection, Phase};

impl Connection {
    /// Whether the next request has waited longer than `limit`, and may be rejected for that.
    #[cold]
    pub(crate) fn is_throttled(&self, op: OpCode, now: Instant, limit: Duration) -> bool {
        !op.class().is_upkeep() && now.since(self.arrived) > limit
    }
}

impl Shard {
    /// Responds with `THROTTLEDOP`, after the connection's earlier requests.
    #[cold]
    pub(crate) fn answer_throttled(&mut self, slot: u32, header: RequestHeader) {
        self.stats.metrics.add(Counter::ThrottledOps, 1);
        tracing::warn!(
            target: "client",
            peer = %self.connections[slot].peer, "request has waited longer than throttled_op_wait_time, responding with an error"
        );
        // Clients ignore this zxid. The current one could be older than that of the response before it.
        let mut frame = Vec::new();
        put_header_reply(&mut frame, header.xid, Zxid::ZERO, ErrorCode::THROTTLED_OP);
        self.respond_in_order(slot, header, frame);
    }

    /// Closes each connection that has a session with a probability of `percent`, and returns their number. The
    /// sessions stay, so their clients can move to other servers.
    pub fn close_some(&mut self, percent: u8, seed: u64) -> u64 {
        let mut random = Random::new(seed);
        let open = self.connections.values().filter(|connection| matches!(connection.phase, Phase::Open));
        let chosen: Vec<_> = open.filter(|_| random.chance(percent.into())).map(|connection| connection.id).collect();
        chosen.iter().for_each(|id| self.close_gracefully(*id, CloseReason::Shed));
        chosen.len() as u64
    }
}
