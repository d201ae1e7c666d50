//! Limits the amount of `multi` work that a shard passes to the replica at once.
//!
//! Large multis must not delay other clients for long. The replica handles writes in order, and a 1 MB `multi` takes
//! about 30 ms. Without a limit, a write would wait for every `multi` that arrived before it.
//!
//! A shard therefore has only about [`IN_FLIGHT_MAX`] bytes of multis in flight. It queues further multis until earlier
//! ones are answered. Other kinds of writes bypass this queue. So does a small `multi` that is its connection's only
//! unanswered request.

use std::collections::VecDeque;

use zoo_core::replica::message::ConnectionId;

use super::State;
use super::connection::{Connection, Phase};

/// The shard forwards no further `multi` while this many bytes of multis are unanswered. The replica needs about 7 ms
/// to process this amount.
const IN_FLIGHT_MAX: usize = 256 << 10;

/// A `multi` smaller than this is forwarded at once, provided that it is its connection's only unanswered request.
pub(super) const SMALL_BYTES: usize = 4 << 10;

/// A queue of the connections that are waiting to forward a `multi`. Each entry also holds the size of that `multi`.
#[derive(Debug, Default)]
pub(super) struct MultiLimiter {
    queue: VecDeque<(ConnectionId, usize)>,
    /// Connections that have finished waiting in `queue` and may now forward their `multi`.
    admitted: Vec<(ConnectionId, usize)>,
}

impl MultiLimiter {
    /// Returns whether the connection may send a `multi` of `len` bytes to the replica now. If not, pauses the
    /// connection and adds it to `queue`.
    pub(super) fn admit(&mut self, connection: &mut Connection, len: usize, in_flight: usize) -> bool {
        if connection.phase != Phase::Open {
            return true;
        }
        let is_small = len < SMALL_BYTES && connection.queue().is_empty();
        let may_start = self.admit_or_enqueue(connection.id, len, is_small, in_flight);
        connection.waits_for_space = !may_start;
        may_start
    }

    fn admit_or_enqueue(&mut self, id: ConnectionId, len: usize, is_small: bool, in_flight: usize) -> bool {
        if let Some(at) = self.admitted.iter().position(|(admitted, _)| *admitted == id) {
            self.admitted.swap_remove(at);
            return true;
        }
        let may_start = is_small || self.queue.is_empty() && self.has_space(in_flight);
        if !may_start {
            self.queue.push_back((id, len));
        }
        may_start
    }

    fn has_space(&self, in_flight: usize) -> bool {
        in_flight + self.admitted.iter().map(|(_, len)| len).sum::<usize>() < IN_FLIGHT_MAX
    }

    /// Removes and returns the first waiting connection, if the total size of the `multi` requests in flight is below
    /// `IN_FLIGHT_MAX`.
    fn next(&mut self, in_flight: usize) -> Option<(ConnectionId, usize)> {
        if self.has_space(in_flight) { self.queue.pop_front() } else { None }
    }
}

impl State {
    /// Stops counting the multis of closed connections towards the in-flight limit.
    ///
    /// The shard calls this at the next published batch or tick, not as soon as a connection closes. The replica still
    /// has to process the multis, so clients could otherwise bypass the limit by disconnecting.
    pub(super) fn release_abandoned_multis(&mut self) {
        self.memory.multi_bytes.update(|bytes| bytes - self.memory.abandoned_multi_bytes.take());
    }

    /// Resumes the connections that are waiting to forward a `multi`, in queue order. It stops when the multis in
    /// flight reach their size limit.
    pub(super) fn admit_multis(&mut self) {
        let Self { multis, connections, memory, .. } = self;
        if multis.queue.is_empty() && multis.admitted.is_empty() {
            return;
        }
        // Remove paused and closing connections from `admitted`, because they cannot forward their `multi` now. Each
        // entry in `admitted` counts towards the in-flight limit. If the entries stayed, a client that never reads its
        // responses would remain paused and could block all waiting multis.
        let can_run = |own: &Connection| own.phase == Phase::Open && !own.is_paused();
        multis.admitted.retain(|(id, _)| connections.get_mut(id.slot).is_some_and(|own| own.id == *id && can_run(own)));
        while let Some((id, len)) = multis.next(memory.multi_bytes.get()) {
            if let Some(connection) = connections.get_mut(id.slot).filter(|own| own.id == id) {
                connection.waits_for_space = false;
                if can_run(connection) {
                    multis.admitted.push((id, len));
                }
                connection.resume();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_multis_start_one_at_a_time_in_order() {
        const LARGE: usize = 1 << 20;
        let [a, b, c, d] = [0, 1, 2, 3].map(|slot| ConnectionId { shard: 0, slot, generation: 1 });
        let mut multis = MultiLimiter::default();
        assert!(multis.admit_or_enqueue(a, LARGE, false, 0));
        assert!(!multis.admit_or_enqueue(b, LARGE, false, LARGE) && !multis.admit_or_enqueue(c, LARGE, false, LARGE));
        assert!(multis.admit_or_enqueue(d, 100, true, LARGE), "a small multi starts at once");
        assert_eq!(multis.next(LARGE), None);
        assert!(!multis.admit_or_enqueue(a, LARGE, false, 0), "a large multi cannot skip the queue");
        for id in [b, c, a] {
            assert_eq!(multis.next(0), Some((id, LARGE)));
            multis.admitted.push((id, LARGE));
            assert_eq!(multis.next(0), None, "the capacity is reserved for the admitted multi");
            assert!(multis.admit_or_enqueue(id, LARGE, false, 0));
        }
        assert!(multis.admit_or_enqueue(a, 10_000, false, IN_FLIGHT_MAX - 1));
    }
}
