//! Watch fan-out. One connection, the writer, changes znodes that all other connections watch.
//!
//! Each znode goes through rounds. A round begins when all its watches are set. The writer sets the znode, and each watcher
//! receives the event and sets a new watch. Event latency is measured from the time the setData was sent. In a
//! fixed-rate run it is measured from the time the setData was due.

use std::collections::VecDeque;

use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::watch_event::EventType;

use super::checks::{self, Checked};
use super::connection::{Connection, Slot};
use super::digits::DIGITS;
use super::op::Op;
use super::record::Recorder;
use super::template::Template;
use super::values::Values;
use super::worker::{After, Work};

/// One watcher's watch on one znode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Asked,
    /// It was set in this round of its znode.
    Armed(u32),
}

#[derive(Debug)]
struct Watcher {
    states: Vec<State>,
    /// The znodes whose state is idle.
    idle: VecDeque<u32>,
}

/// The state of a znode's last write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Write {
    #[default]
    Done,
    InFlight,
    /// It is sent again, without waiting for the watchers.
    Failed,
}

#[derive(Clone, Copy, Debug, Default)]
struct Watched {
    /// The number of writes so far.
    round: u32,
    /// The watches that were set since the last write. An earlier watch does not count, because its event is still on
    /// the way, and another write would restart that event's clock.
    armed: u32,
    write: Write,
    /// When the last write was sent, or due.
    written_at: Option<u64>,
    is_queued: bool,
}

/// The first connection writes, and the others watch.
#[derive(Debug)]
pub(super) struct Watch {
    znodes: Vec<Watched>,
    watchers: Vec<Watcher>,
    /// The znodes that have become ready for their next write. A lost watcher can undo that.
    queue: VecDeque<u32>,
    get: Template,
    set: Template,
    values: Values,
    /// The path of the znodes, without their number.
    prefix: String,
}

impl Watch {
    /// `key` is the template for the paths of the `znodes`.
    pub(super) fn new(watchers: u32, znodes: u32, key: &str, values: &Values) -> Self {
        let watcher = |_| Watcher { states: vec![State::Idle; znodes as usize], idle: (0..znodes).collect() };
        Self {
            znodes: vec![Watched::default(); znodes as usize],
            watchers: (0..watchers).map(watcher).collect(),
            queue: VecDeque::new(),
            get: Template::read(OpCode::GET_DATA, key, true),
            set: Template::set(key, values),
            values: values.clone(),
            prefix: key[..key.len() - DIGITS].to_owned(),
        }
    }

    fn is_ready(&self, key: u32) -> bool {
        let znode = &self.znodes[key as usize];
        znode.write == Write::Failed || znode.write == Write::Done && znode.armed as usize == self.watchers.len()
    }

    /// Returns whether the writer has got new work.
    fn queue_if_ready(&mut self, key: u32) -> bool {
        let is_new = self.is_ready(key) && !std::mem::replace(&mut self.znodes[key as usize].is_queued, true);
        self.queue.extend(is_new.then_some(key));
        is_new
    }

    fn write(&mut self, connection: &mut Connection, since: u64) -> bool {
        while let Some(key) = self.queue.pop_front() {
            let is_ready = self.is_ready(key);
            let znode = &mut self.znodes[key as usize];
            znode.is_queued = false;
            if is_ready {
                let round = znode.round.wrapping_add(1);
                *znode = Watched { round, write: Write::InFlight, written_at: Some(since), ..Watched::default() };
                connection.push(&self.set, &[key], Slot::new(Op::Set, key, since));
                return true;
            }
        }
        false
    }

    /// Call this when a write is no longer in flight.
    fn end_write(&mut self, key: u32) {
        let write = &mut self.znodes[key as usize].write;
        if *write == Write::InFlight {
            *write = Write::Failed;
        }
        self.queue_if_ready(key);
    }

    /// Notes that a watch is gone, so that it is set again.
    fn disarm(&mut self, watcher: usize, key: u32) {
        let Watcher { states, idle } = &mut self.watchers[watcher];
        let znode = &mut self.znodes[key as usize];
        let before = std::mem::replace(&mut states[key as usize], State::Idle);
        znode.armed -= u32::from(before == State::Armed(znode.round));
        idle.extend((before != State::Idle).then_some(key));
    }
}

/// The index of a connection among the watchers, or `None` for the writer.
const fn watcher_of(connection: &Connection) -> Option<usize> {
    (connection.number as usize).checked_sub(1)
}

impl Work for Watch {
    fn follows_up(&self, connection: &Connection) -> bool {
        watcher_of(connection).is_some()
    }

    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        let Some(watcher) = watcher_of(connection) else { return self.write(connection, since) };
        let Watcher { states, idle } = &mut self.watchers[watcher];
        let Some(key) = idle.pop_front() else { return false };
        states[key as usize] = State::Asked;
        connection.push(&self.get, &[key], Slot::new(Op::Watch, key, since));
        true
    }

    fn check(&mut self, _: &Connection, slot: Slot, zxid: i64, body: &[u8]) -> Checked {
        if slot.op == Op::Watch {
            return checks::get(&self.values, slot.key, body);
        }
        self.znodes[slot.key as usize].write = Write::Done;
        checks::set(&self.values, zxid, body)
    }

    fn answered(&mut self, connection: &mut Connection, slot: Slot, _: u64, _: &mut Recorder) -> After {
        let Some(watcher) = watcher_of(connection) else {
            self.end_write(slot.key);
            return After::Go;
        };
        let znode = &mut self.znodes[slot.key as usize];
        self.watchers[watcher].states[slot.key as usize] = State::Armed(znode.round);
        znode.armed += 1;
        if self.queue_if_ready(slot.key) { After::First } else { After::Go }
    }

    fn event(&mut self, connection: &mut Connection, body: &[u8], now: u64, record: &mut Recorder) -> Checked {
        let mut reader = Reader::new(body);
        let event = reader.i32().and_then(|kind| Ok((kind, reader.i32()?, reader.ustring()?)));
        let (kind, _, path) = event.map_err(|_| "malformed watch event")?;
        let key = path.strip_prefix(&self.prefix).and_then(|number| number.parse::<u32>().ok());
        let key = key.filter(|key| kind == EventType::NodeDataChanged as i32 && (*key as usize) < self.znodes.len());
        let key = key.ok_or("watch event with wrong type or path")?;
        let is_armed = |watcher: &usize| matches!(self.watchers[*watcher].states[key as usize], State::Armed(_));
        let watcher = watcher_of(connection).filter(is_armed).ok_or("event for a watch that was not set")?;
        let since = self.znodes[key as usize].written_at.ok_or("watch event before the first setData")?;
        self.disarm(watcher, key);
        record.answer(Slot::new(Op::Event, key, since), now);
        Ok(())
    }

    fn awaits_event(&self, connection: &Connection) -> bool {
        let is_due = |(state, znode): (&State, &Watched)| {
            matches!(state, State::Armed(round) if *round != znode.round) && znode.write == Write::Done
        };
        watcher_of(connection).is_some_and(|watcher| self.watchers[watcher].states.iter().zip(&self.znodes).any(is_due))
    }

    fn lost(&mut self, connection: &mut Connection) {
        for key in 0..self.znodes.len() as u32 {
            match watcher_of(connection) {
                Some(watcher) => self.disarm(watcher, key),
                None => self.end_write(key),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::stat::Stat;

    use super::super::template::PLACEHOLDERS;
    use super::*;

    /// Answers the connection's oldest request.
    fn answer(work: &mut Watch, connection: &mut Connection, xid: i32) {
        let slot = connection.answer(xid).expect("a request was sent");
        let mut body = vec![0; if slot.op == Op::Watch { 4 } else { 0 }];
        Stat { version: 1, ..Stat::default() }.encode(&mut body);
        assert_eq!(work.check(connection, slot, 1, &body), Ok(()));
        work.answered(connection, slot, 0, &mut Recorder::silent());
    }

    #[test]
    fn the_writer_waits_for_events_that_its_response_has_overtaken() {
        let mut work = Watch::new(1, 1, &format!("/{}", PLACEHOLDERS[0]), &Values::empty());
        let mut writer = Connection::new(0, 0, 2);
        let mut watcher = Connection::new(1, 0, 2);
        for connection in [&mut watcher, &mut writer] {
            assert!(work.next(connection, 0));
            answer(&mut work, connection, 1);
        }
        assert!(work.awaits_event(&watcher) && !work.next(&mut writer, 0));
    }

    #[test]
    fn a_znode_is_written_only_while_all_its_watches_are_set() {
        let mut work = Watch::new(1, 2, &format!("/{}", PLACEHOLDERS[0]), &Values::empty());
        let mut writer = Connection::new(0, 0, 4);
        let mut watcher = Connection::new(1, 0, 4);
        for xid in [1, 2] {
            assert!(work.next(&mut watcher, 0));
            answer(&mut work, &mut watcher, xid);
        }
        assert!(work.next(&mut writer, 0));
        work.lost(&mut watcher);
        assert!(!work.next(&mut writer, 0), "the second znode has lost its watch");
        work.lost(&mut writer);
        assert!(work.next(&mut writer, 0) && !work.next(&mut writer, 0), "only the lost write is sent again");
    }
}
