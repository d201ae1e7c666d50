//! Tracks the responses of one turn, so that their latency can be recorded when the turn ends. A turn is the work that
//! a shard does between two flushes of its output. A response's latency is only known once the flush has written the
//! response to its socket.
//!
//! Requests that arrived together share one tracking entry, so tracking a pipelined read costs only a comparison and an
//! addition. See [`crate::latency`] for what is measured.

use crate::latency::Stage;
use crate::time::Instant;
use crate::wire::op::OpCode;

use crate::shard::Shard;

/// Between turns, `Turn::answered` keeps capacity for at most this many entries.
const KEEP: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Turn {
    answered: Vec<Answered>,
    /// Bytes of responses and events produced in this turn.
    pub(crate) bytes: usize,
    /// The number of watches that this turn has visited while looking for watchers to notify.
    pub(crate) watch_steps: usize,
}

/// Consecutive responses that have the same connection, operation and timestamps.
#[derive(Debug)]
struct Answered {
    slot: u32,
    op: OpCode,
    count: u32,
    received: Instant,
    ready: Instant,
}

impl Turn {
    /// Records a response for the latency statistics. `received` is when the request arrived, and `ready` is when the
    /// response was finished.
    pub(crate) fn answered(&mut self, slot: u32, op: OpCode, received: Instant, ready: Instant) {
        match self.answered.last_mut() {
            Some(last) if (last.slot, last.op, last.received, last.ready) == (slot, op, received, ready) => {
                last.count += 1;
            }
            _ => self.answered.push(Answered { slot, op, count: 1, received, ready }),
        }
    }

    /// Records that all responses produced so far in this turn became ready to send at `now`.
    pub(crate) fn ready(&mut self, now: Instant) {
        self.answered.iter_mut().for_each(|answered| answered.ready = now);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.answered.is_empty()
    }
}

impl Shard {
    /// Records the turn's latencies after the flush. Each latency ends when the response was written to the socket.
    pub(crate) fn measure_turn(&mut self) {
        let Self { turn, connections, stats, .. } = self;
        for Answered { slot, op, count, received, ready } in turn.answered.drain(..) {
            let Some(connection) = connections.get_mut(slot) else { continue };
            let (took, count) = (connection.flushed_at.since(received), u64::from(count));
            stats.operations.record_n(op, took, count);
            stats.stages.record_n(Stage::Answer, connection.flushed_at.since(ready), count);
            connection.stats.latency_last_us = took.as_micros() as u64;
            connection.stats.latency.record_n(connection.stats.latency_last_us, count);
        }
        turn.answered.shrink_to(KEEP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_with_the_same_connection_opcode_and_timestamps_share_one_entry() {
        let mut turn = Turn::default();
        let at = Instant;
        for _ in 0..32 {
            turn.answered(1, OpCode::GET_DATA, at(5), at(5));
        }
        turn.answered(1, OpCode::EXISTS, at(5), at(5));
        turn.answered(2, OpCode::EXISTS, at(5), at(5));
        turn.answered(2, OpCode::EXISTS, at(4), at(5));
        turn.ready(at(9));
        let recorded: Vec<_> =
            turn.answered.iter().map(|one| (one.slot, one.count, one.received.0, one.ready.0)).collect();
        assert_eq!(recorded, [(1, 32, 5, 9), (1, 1, 5, 9), (2, 1, 5, 9), (2, 1, 4, 9)]);
    }
}
