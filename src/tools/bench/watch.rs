//! A workload that measures watch fan-out. Many connections watch the same znode, and one connection (the writer)
//! changes its data.
//!
//! The workload runs in rounds. A round begins when all watches are set. The writer sets the znode, and each watcher
//! receives the event and sets a new watch. Event latency is measured from the time the setData was sent. In a
//! fixed-rate run it is measured from the time the setData was due.

use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::stat::Stat;
use zoo_core::wire::watch_event::EventType;

use super::connection::{Connection, Slot};
use super::op::Op;
use super::record::Recorder;
use super::requests::{Layout, read, set};
use super::template::Template;
use super::worker::{After, Work};

/// The states of a watcher: it has no watch (`IDLE`), has requested one (`ASKED`), or its watch is set (`ARMED`).
const IDLE: u32 = 0;
const ASKED: u32 = 1;
const ARMED: u32 = 2;

/// The watch workload. The first connection writes the znode, and the other connections watch it.
#[derive(Debug)]
pub(super) struct Watch {
    watchers: u32,
    /// The watches that were set since the last write. An earlier watch does not count, because its event is still on
    /// the way, and another write would restart that event's clock.
    armed: u32,
    /// The number of writes so far. A watcher's `counter` has the round in which it has set its watch.
    round: u32,
    /// Whether a write was sent that has not succeeded. If it is no longer in flight, it is sent again.
    is_writing: bool,
    get: Template,
    set: Template,
    path: String,
    /// The time at which the last setData request was sent. In a fixed-rate run, it is the time at which the request
    /// was due. The latency of the resulting watch events is measured from this time.
    set_since: Option<u64>,
}

impl Watch {
    pub(super) fn new(watchers: u32, layout: &Layout) -> Self {
        Self {
            watchers,
            armed: 0,
            round: 0,
            is_writing: false,
            get: read(OpCode::GET_DATA, &layout.key(), true),
            set: set(&layout.key(), &layout.pattern),
            path: layout.key_of(0),
            set_since: None,
        }
    }
}

impl Work for Watch {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        if connection.number == 0 {
            if (self.armed < self.watchers && !self.is_writing) || connection.outstanding() > 0 {
                return false;
            }
            connection.push(&self.set, &[0], Slot { since, key: 0, op: Op::Set });
            self.set_since = Some(since);
            self.armed = 0;
            self.round = self.round.wrapping_add(1);
            self.is_writing = true;
            return true;
        }
        if connection.step != IDLE {
            return false;
        }
        connection.step = ASKED;
        connection.push(&self.get, &[0], Slot { since, key: 0, op: Op::Watch });
        true
    }

    fn check(&mut self, _: &Connection, slot: Slot, _: i64, body: &[u8]) -> Result<(), &'static str> {
        self.is_writing &= slot.op != Op::Set;
        let is_right = match slot.op {
            Op::Set => body.len() == Stat::LEN,
            _ => body.len() >= Stat::LEN + 4,
        };
        if is_right { Ok(()) } else { Err("malformed response") }
    }

    fn answered(&mut self, connection: &mut Connection, slot: Slot, _: u64, _: &mut Recorder) -> After {
        match slot.op {
            Op::Watch => {
                (connection.step, connection.counter) = (ARMED, self.round);
                self.armed += 1;
                if self.armed == self.watchers { After::First } else { After::Go }
            }
            _ => After::Go,
        }
    }

    fn event(
        &mut self,
        connection: &mut Connection,
        body: &[u8],
        now: u64,
        record: &mut Recorder,
    ) -> Result<(), &'static str> {
        let mut reader = Reader::new(body);
        let event = reader.i32().and_then(|kind| Ok((kind, reader.i32()?, reader.ustring()?)));
        let Ok((kind, _, path)) = event else {
            return Err("malformed watch event");
        };
        if connection.step != ARMED {
            return Err("event for a watch that was not set");
        }
        if kind != EventType::NodeDataChanged as i32 || path != self.path {
            return Err("watch event with wrong type or path");
        }
        let Some(since) = self.set_since else {
            return Err("watch event before the first setData");
        };
        connection.step = IDLE;
        self.armed -= u32::from(connection.counter == self.round);
        record.answer(Slot { since, key: 0, op: Op::Event }, now);
        Ok(())
    }

    fn awaits_event(&self, connection: &Connection) -> bool {
        connection.step == ARMED && connection.counter != self.round && !self.is_writing
    }

    fn lost(&mut self, connection: &mut Connection) {
        if connection.number != 0 {
            self.armed -= u32::from(connection.step == ARMED && connection.counter == self.round);
            connection.step = IDLE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::template::Pattern;
    use super::*;

    #[test]
    fn the_writer_waits_for_events_that_its_response_has_overtaken() {
        let mut work = Watch::new(1, &Layout { root: "/r".into(), scratch: "/r/s".into(), pattern: Pattern::new(0) });
        let (mut writer, mut watcher) = (Connection::new(0, 0, 2), Connection::new(1, 0, 2));
        for (connection, len) in [(&mut watcher, Stat::LEN + 4), (&mut writer, Stat::LEN)] {
            assert!(work.next(connection, 0));
            let slot = connection.answer(1).expect("a request was sent");
            assert_eq!(work.check(connection, slot, 1, &vec![0; len]), Ok(()));
            work.answered(connection, slot, 0, &mut Recorder::silent());
        }
        assert!(work.awaits_event(&watcher) && !work.next(&mut writer, 0));
    }
}
