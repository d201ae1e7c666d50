//! The lock and election recipes, with the requests that Curator and kazoo send.
//!
//! A contender creates an ephemeral sequential znode, and lists the queue. If it is not the first, it watches the znode
//! before its own, and lists the queue again when that is gone. The holder of a lock then deletes its znode at once. An
//! elected leader closes its session instead, as a process that exits does, and contends again with a new one.

use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{PathVersionRequest, PathWatchRequest};
use zoo_core::wire::watch_event::EventType;

use super::checks;
use super::connection::{Connection, Slot};
use super::layout::Scratch;
use super::op::Op;
use super::record::Recorder;
use super::template::{PLACEHOLDERS, Template};
use super::values::Values;
use super::worker::{After, Work};

pub(super) type Lock = Recipe<false>;
pub(super) type Election = Recipe<true>;

/// A contender's znode. Its name has the connection's number, so that the contender finds it after a lost response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Ticket {
    sequence: u32,
    connection: u32,
}

impl Ticket {
    fn parse(name: &str) -> Option<Self> {
        let (connection, sequence) = name.split_once('-')?;
        Some(Self { sequence: sequence.parse().ok()?, connection: connection.parse().ok()? })
    }

    fn path(self, parent: &str) -> String {
        format!("{parent}/{:09}-{:010}", self.connection, self.sequence)
    }
}

/// What a contender does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Enter,
    List,
    /// It sets a watch on the ticket before its own.
    Watch(Ticket),
    AwaitEvent,
    /// It is the first, and gives up this ticket.
    Leave(Ticket),
    AwaitResponse,
}

#[derive(Clone, Copy, Debug)]
struct Contender {
    step: Step,
    /// When it entered the queue.
    since: u64,
    /// The last ticket that it has asked to watch.
    watched: Option<Ticket>,
}

/// All contenders. They share one thread, so that the order of the grants can be checked.
#[derive(Debug)]
pub(super) struct Recipe<const IS_ELECTION: bool> {
    parent: String,
    create: Template,
    list: Template,
    contenders: Vec<Contender>,
    /// The sequence number of the last ticket that was the first.
    granted: u32,
    /// When the last leader began to close its session.
    resigned_at: Option<u64>,
}

impl<const IS_ELECTION: bool> Recipe<IS_ELECTION> {
    pub(super) fn new(contenders: u32, Scratch(parent): &Scratch, values: &Values) -> Self {
        let prefix = format!("{parent}/{}-", PLACEHOLDERS[0]);
        Self {
            parent: parent.clone(),
            create: Template::create(&prefix, values, CreateMode::EphemeralSequential),
            list: Template::read(OpCode::GET_CHILDREN2, parent, false),
            contenders: vec![Contender { step: Step::Enter, since: 0, watched: None }; contenders as usize],
            granted: 0,
            resigned_at: None,
        }
    }

    fn contender(&mut self, connection: &Connection) -> &mut Contender {
        &mut self.contenders[connection.number as usize]
    }

    /// Decides a contender's next step from the response to its listing.
    fn step_in_queue(&mut self, connection: u32, body: &[u8]) -> Result<Step, &'static str> {
        let mut reader = Reader::new(body);
        let count = reader.i32().map_err(|_| "malformed response")?;
        let tickets: Option<Vec<_>> = (0..count).map(|_| Ticket::parse(&reader.ustring().ok()?)).collect();
        let tickets = tickets.ok_or("the queue has a znode that no contender has created")?;
        // An older ticket of this connection belongs to a lost session.
        let Some(own) = tickets.iter().filter(|ticket| ticket.connection == connection).max() else {
            return Ok(Step::Enter);
        };
        match tickets.iter().filter(|ticket| *ticket < own).max() {
            Some(before) => Ok(Step::Watch(*before)),
            None if own.sequence < self.granted => Err("a later contender has overtaken this one"),
            None => {
                self.granted = own.sequence;
                Ok(Step::Leave(*own))
            }
        }
    }
}

impl<const IS_ELECTION: bool> Work for Recipe<IS_ELECTION> {
    fn churns(&self) -> bool {
        IS_ELECTION
    }

    fn begins(&mut self, connection: &mut Connection) {
        self.contender(connection).step = Step::Enter;
    }

    fn follows_up(&self, connection: &Connection) -> bool {
        self.contenders[connection.number as usize].step != Step::Enter
    }

    /// The queue is served to its end. Otherwise the longest waits would be missing from the latencies.
    fn finishes(&self, connection: &Connection) -> bool {
        IS_ELECTION || self.follows_up(connection)
    }

    fn awaits_event(&self, connection: &Connection) -> bool {
        self.contenders[connection.number as usize].step == Step::AwaitEvent
    }

    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        let slot = |op| Slot::new(op, 0, since);
        let contender = &mut self.contenders[connection.number as usize];
        match contender.step {
            Step::AwaitEvent | Step::AwaitResponse => return false,
            Step::Enter => {
                contender.since = since;
                connection.push(&self.create, &[connection.number], slot(Op::Create));
            }
            Step::List => connection.push(&self.list, &[], slot(Op::Children)),
            Step::Watch(before) => {
                contender.watched = Some(before);
                let request = PathWatchRequest { path: before.path(&self.parent).into(), watch: true };
                connection.push_rare(OpCode::GET_DATA, slot(Op::Watch), |out| request.encode(out));
            }
            Step::Leave(_) if IS_ELECTION => {
                self.resigned_at = Some(since);
                connection.push_rare(OpCode::CLOSE_SESSION, slot(Op::Close), |_| {});
            }
            Step::Leave(own) => {
                let request = PathVersionRequest { path: own.path(&self.parent).into(), version: -1 };
                connection.push_rare(OpCode::DELETE, slot(Op::Delete), |out| request.encode(out));
            }
        }
        contender.step = Step::AwaitResponse;
        true
    }

    fn check(&mut self, connection: &Connection, slot: Slot, _: i64, body: &[u8]) -> Result<(), &'static str> {
        self.contender(connection).step = match slot.op {
            Op::Create => Step::List,
            Op::Watch => Step::AwaitEvent,
            Op::Children => self.step_in_queue(connection.number, body)?,
            _ => checks::empty(body).map(|()| Step::Enter)?,
        };
        Ok(())
    }

    fn tolerates(&self, op: Op, error: i32) -> bool {
        op == Op::Watch && ErrorCode(error) == ErrorCode::NO_NODE
    }

    fn answered(&mut self, connection: &mut Connection, slot: Slot, now: u64, record: &mut Recorder) -> After {
        let Contender { step, since, .. } = *self.contender(connection);
        match step {
            _ if slot.op == Op::Close => return After::Ended,
            // The request has failed, or the znode to watch is already gone.
            Step::AwaitResponse => self.contender(connection).step = Step::List,
            Step::Leave(_) if IS_ELECTION => {
                // At a fixed rate, there may have been no contender for a while.
                let since = self.resigned_at.unwrap_or(since).max(connection.open_since);
                record.answer(Slot::new(Op::Election, 0, since), now);
            }
            Step::Leave(_) => record.answer(Slot::new(Op::Lock, 0, since), now),
            _ => {}
        }
        After::Go
    }

    fn event(
        &mut self,
        connection: &mut Connection,
        body: &[u8],
        _: u64,
        _: &mut Recorder,
    ) -> Result<(), &'static str> {
        let Contender { step: Step::AwaitEvent, watched: Some(before), .. } = *self.contender(connection) else {
            return Err("event for a watch that was not set");
        };
        self.contender(connection).step = Step::List;
        let mut reader = Reader::new(body);
        let event = reader.i32().and_then(|kind| Ok((kind, reader.i32()?, reader.ustring()?)));
        match event {
            Ok((kind, _, path)) if kind == EventType::NodeDeleted as i32 && path == before.path(&self.parent) => Ok(()),
            _ => Err("watch event with wrong type or path"),
        }
    }

    fn lost(&mut self, connection: &mut Connection) {
        self.contender(connection).step = Step::List;
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::jute::Put;

    use super::*;

    fn lock() -> Lock {
        Lock::new(3, &Scratch("/r/q".to_owned()), &Values::empty())
    }

    fn listing(names: &[&str]) -> Vec<u8> {
        let mut body = Vec::new();
        body.put_i32(names.len() as i32);
        names.iter().for_each(|name| body.put_ustring(name));
        body
    }

    #[test]
    fn a_contender_watches_only_the_ticket_before_its_own() {
        let queue = listing(&["000000000-0000000009", "000000002-0000000004", "000000001-0000000007"]);
        let before = Ticket { sequence: 7, connection: 1 };
        assert_eq!(lock().step_in_queue(0, &queue), Ok(Step::Watch(before)));
        assert_eq!(before.path("/r/q"), "/r/q/000000001-0000000007");
        assert_eq!(lock().step_in_queue(2, &queue), Ok(Step::Leave(Ticket { sequence: 4, connection: 2 })));
        assert_eq!(lock().step_in_queue(2, &listing(&[])), Ok(Step::Enter), "its create was lost");
    }

    #[test]
    fn a_grant_out_of_order_and_a_foreign_znode_are_wrong_answers() {
        let mut lock = lock();
        assert!(lock.step_in_queue(0, &listing(&["000000000-0000000009"])).is_ok());
        assert!(lock.step_in_queue(1, &listing(&["000000001-0000000007"])).is_err());
        assert!(lock.step_in_queue(1, &listing(&["other"])).is_err());
    }
}
