//! What holds between two turns. The simulator and the unit tests check it after every turn.

use super::Shard;
use super::connection::{Phase, Sending, Wait};
use super::schedule::Job;

impl Shard {
    /// Checks that something will end each wait, and that the memory counts are right.
    ///
    /// # Panics
    /// With the name of the violated invariant.
    pub fn check_invariants(&self) {
        assert!(self.dirty.is_empty() && self.closed.is_empty(), "a turn leaves nothing to flush or to release");
        let queued: usize = self.connections.values().map(|connection| connection.queue.bytes()).sum();
        assert_eq!(queued, self.memory.queued.get(), "the shard counts the queued requests");
        let clients = self.connections.values().map(|connection| &connection.client);
        assert!(self.clients.is_balanced(clients), "the shares count the unanswered writes");
        let is_idle = self.connections.values().all(|connection| connection.backlog() == 0);
        assert!(!is_idle || self.memory.buffered.get() == 0, "freed buffers no longer count");
        let receiving: usize = self.connections.values().map(|connection| connection.receiving).sum();
        assert_eq!(receiving, self.memory.receiving.get(), "the shard counts the memory that is set aside");
        for connection in self.connections.values().filter(|connection| !matches!(connection.phase, Phase::Closed)) {
            let (id, wait, sending) = (connection.id, connection.wait, connection.sending);
            let will_send = match sending {
                Sending::Ready if self.long_reads.has(id) => !connection.output.is_sendable(),
                Sending::Ready => !connection.has_unsent() && !connection.is_closing(),
                Sending::Deferred => self.schedule.has_job(|job| matches!(job, Job::Send(own) if *own == id)),
                Sending::Blocked => connection.has_unsent(),
                Sending::Withheld => self.lease.is_expired(),
            };
            assert!(will_send, "the output of {id:?} is stuck in {sending:?}");
            let will_run = match wait {
                Wait::Input | Wait::Login => true,
                Wait::Session => matches!(connection.phase, Phase::Connecting { .. }),
                Wait::Responses => !connection.queue.is_empty(),
                Wait::Client => connection.has_unsent(),
                Wait::Slice => self.schedule.has_job(|job| matches!(job, Job::Requests(own) if *own == id)),
                Wait::LongRead => self.long_reads.has(id),
                Wait::Share => self.clients.is_waiting(id),
                Wait::For(resource) => self.schedule.is_waiting(resource, id),
            };
            let held: usize =
                connection.queue.iter().map(|request| request.weight().client + request.weight().multis).sum();
            assert_eq!(held, connection.client.held(), "a connection holds what its writes need");
            assert!(will_run || connection.is_closing(), "the requests of {id:?} are stuck in {wait:?}");
            assert!(!connection.queue.is_ready_next(), "a read waits only for a write");
        }
    }
}
