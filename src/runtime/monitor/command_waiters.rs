//! Connections that wait for the output of expensive four-letter commands.
//!
//! Such a command can take milliseconds, and many clients may send it at once. So each command has at most one run in
//! progress. Requests that arrive during a run wait and then share the output of the next run. This way a client never
//! gets data from before its request.

use std::collections::BTreeMap;

use tokio::sync::oneshot;
use zoo_core::replica::message::ConnectionId;

use super::status_reports::StatusReports;
use crate::admin::FourLetterCommand;

/// Each connection waits for at most one command, so the limits on connections also bound the waiters.
#[derive(Default)]
pub(crate) struct CommandWaiters {
    /// The four-letter commands that are running now. The key is the ticket, a number that identifies the run. The
    /// value is the command and the connections that wait for its output. A run stays in this map even if all its
    /// connections have closed.
    begun: BTreeMap<u32, (FourLetterCommand, Vec<ConnectionId>)>,
    /// Connections that wait for the next run of a four-letter command, each with its command.
    waiting: BTreeMap<ConnectionId, FourLetterCommand>,
    /// Queries from the HTTP interfaces, by ticket. This map needs no size limit, because the HTTP interfaces limit
    /// their own queries.
    inspections: BTreeMap<u32, (FourLetterCommand, oneshot::Sender<StatusReports>)>,
    next_ticket: u32,
}

impl CommandWaiters {
    /// Queues a connection's four-letter command.
    pub(crate) fn add(&mut self, command: FourLetterCommand, connection: ConnectionId) {
        self.waiting.insert(connection, command);
    }

    /// Starts one run of `command` for all connections that wait for it. Returns the number (ticket) that identifies
    /// the run. Returns `None` if no connection waits, or if the command is already running.
    pub(crate) fn begin(&mut self, command: FourLetterCommand) -> Option<u32> {
        if self.begun.values().any(|(begun, _)| *begun == command) {
            return None;
        }
        let own: Vec<_> = self.waiting.extract_if(.., |_, asked| *asked == command).map(|(id, _)| id).collect();
        if own.is_empty() {
            return None;
        }
        let ticket = self.new_ticket();
        self.begun.insert(ticket, (command, own));
        Some(ticket)
    }

    /// Registers a query for `command` on behalf of an HTTP request. Returns the ticket number that identifies the
    /// query.
    pub(crate) fn begin_inspection(
        &mut self,
        command: FourLetterCommand,
        reply: oneshot::Sender<StatusReports>,
    ) -> u32 {
        self.inspections.retain(|_, (_, reply)| !reply.is_closed());
        let ticket = self.new_ticket();
        self.inspections.insert(ticket, (command, reply));
        ticket
    }

    /// If `ticket` belongs to a query of the HTTP interfaces, removes that query and returns its command and the
    /// channel for its result.
    pub(crate) fn end_inspection(
        &mut self,
        ticket: u32,
    ) -> Option<(FourLetterCommand, oneshot::Sender<StatusReports>)> {
        self.inspections.remove(&ticket)
    }

    fn new_ticket(&mut self) -> u32 {
        let ticket = self.next_ticket;
        self.next_ticket = ticket.wrapping_add(1);
        ticket
    }

    /// Returns the four-letter command that is running under `ticket`, if any.
    pub(crate) fn command(&self, ticket: u32) -> Option<FourLetterCommand> {
        self.begun.get(&ticket).map(|(command, _)| *command)
    }

    /// Completes the run with this ticket. Returns its four-letter command and the connections that wait for the
    /// output.
    pub(crate) fn end(&mut self, ticket: u32) -> Option<(FourLetterCommand, Vec<ConnectionId>)> {
        self.begun.remove(&ticket)
    }

    /// Removes a closed connection, unless its command has already started. The shard drops the output in that case.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.waiting.remove(&connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn waiter(slot: u32) -> ConnectionId {
        ConnectionId { shard: 0, slot, generation: 1 }
    }

    #[test]
    fn clients_that_ask_during_a_running_command_share_the_next_response() {
        let mut waiters = CommandWaiters::default();
        assert_eq!(waiters.begin(FourLetterCommand::Stat), None, "no client is waiting");
        waiters.add(FourLetterCommand::Stat, waiter(0));
        let first = waiters.begin(FourLetterCommand::Stat).expect("a client is waiting");
        for slot in 1..=500 {
            waiters.add(FourLetterCommand::Stat, waiter(slot));
            assert_eq!(waiters.begin(FourLetterCommand::Stat), None, "a command runs only once at a time");
        }
        waiters.add(FourLetterCommand::Cons, waiter(501));
        let other = waiters.begin(FourLetterCommand::Cons).expect("a different command can start");
        waiters.forget(waiter(0));
        waiters.forget(waiter(7));
        assert_eq!(
            waiters.command(first),
            Some(FourLetterCommand::Stat),
            "the command keeps running after its client has left"
        );
        assert_eq!(waiters.end(first), Some((FourLetterCommand::Stat, vec![waiter(0)])));
        let second = waiters.begin(FourLetterCommand::Stat).expect("many clients are waiting");
        let shared: Vec<_> = (1..=500).filter(|slot| *slot != 7).map(waiter).collect();
        assert_eq!(waiters.end(second), Some((FourLetterCommand::Stat, shared)));
        assert_eq!(waiters.end(other), Some((FourLetterCommand::Cons, vec![waiter(501)])));
        assert_eq!(
            (waiters.end(other), waiters.command(other), waiters.begin(FourLetterCommand::Stat)),
            (None, None, None)
        );
    }
}
