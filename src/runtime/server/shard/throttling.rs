//! Takes load off the server at the operator's wish: rejects requests that have waited too long
//! (`throttled_op_wait_time`), and closes connections (`shed_connections`).
//!
//! A request waits in its connection's input buffer while one of the shard's limits pauses the connection. The wait
//! starts when the shard has read the request, as in Apache. A request that the replica already has is never rejected.

use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::random::Random;
use zoo_core::time::Instant;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::response::put_header_reply;

use super::State;
use super::connection::{Connection, Phase, Queued};
use crate::admin::metrics::Counter;
use crate::rt::{clock, process};

/// Whether a request that `arrived` at this time has waited longer than `limit`, and may be rejected for that.
#[cold]
pub(super) fn is_throttled(connection: &Connection, op: OpCode, arrived: Instant, limit: Duration) -> bool {
    // Client libraries send these on their own and never repeat them. A rejected `setWatches` would lose watches.
    let is_exempt = matches!(op, OpCode::PING | OpCode::CLOSE_SESSION | OpCode::SET_WATCHES | OpCode::SET_WATCHES2);
    !is_exempt && clock::now().since(arrived.max(connection.excused_until)) > limit
}

impl State {
    /// Responds with `THROTTLEDOP`, after the connection's earlier requests.
    #[cold]
    pub(super) fn answer_throttled(&mut self, slot: u32, xid: Xid) {
        self.stats.metrics.add(Counter::ThrottledOps, 1);
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        // Clients ignore this zxid. The current one could be older than that of the response before it.
        let mut frame = Vec::new();
        put_header_reply(&mut frame, xid, Zxid::ZERO, ErrorCode::THROTTLED_OP);
        if connection.queue().is_empty() {
            self.send_queued(slot, &frame, false);
        } else {
            connection.enqueue(Queued::Response { frame: frame.into(), is_last: false });
        }
    }

    /// Closes each connection that has a session with a probability of `percent`, and returns their number. The
    /// sessions stay, so their clients can move to other servers.
    pub(super) fn close_some(&mut self, percent: u8) -> u64 {
        let mut random = Random::new(process::random());
        let open = self.connections.iter().filter(|(_, connection)| connection.phase == Phase::Open);
        let chosen: Vec<_> = open.filter(|_| random.chance(percent.into())).map(|(_, own)| own.id).collect();
        chosen.iter().for_each(|id| self.close_gracefully(*id));
        chosen.len() as u64
    }
}
