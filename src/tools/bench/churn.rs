//! Benchmark workloads that open and close many short sessions. Each session creates an ephemeral znode, except in
//! the connect storm workload.

use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::op::OpCode;

use super::checks;
use super::connection::{Connection, Slot};
use super::digits::NUMBER_MAX;
use super::layout::Scratch;
use super::op::Op;
use super::record::Recorder;
use super::template::Template;
use super::values::Values;
use super::worker::{After, Work};

/// Steps of a session's lifecycle.
const OPENED: u32 = 0;
const ASKED: u32 = 1;
const CREATED: u32 = 2;
const CLOSED: u32 = 3;

/// One thread's share of the workload.
#[derive(Debug)]
pub(super) struct Churn {
    with_ephemeral: bool,
    create: Template,
    scratch: String,
    /// Whether the response that is being handled has passed its check. An error response is never checked.
    is_good: bool,
}

impl Churn {
    pub(super) fn new(with_ephemeral: bool, scratch: &Scratch, values: &Values) -> Self {
        Self {
            with_ephemeral,
            create: Template::create(&scratch.child(), values, CreateMode::Ephemeral),
            scratch: scratch.0.clone(),
            is_good: false,
        }
    }
}

impl Work for Churn {
    fn churns(&self) -> bool {
        true
    }

    fn begins(&mut self, connection: &mut Connection) {
        connection.step = OPENED;
        connection.counter = (connection.counter + 1) % NUMBER_MAX;
    }

    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        // Send one request at a time, like a synchronous client.
        if connection.outstanding() > 0 || connection.step == CLOSED {
            return false;
        }
        if connection.step == OPENED && self.with_ephemeral {
            connection.step = ASKED;
            let slot = Slot::new(Op::Create, connection.counter, since);
            connection.push(&self.create, &[connection.number, connection.counter], slot);
        } else {
            let key = std::mem::replace(&mut connection.step, CLOSED);
            connection.push_rare(OpCode::CLOSE_SESSION, Slot::new(Op::Close, key, since), |_| {});
        }
        true
    }

    fn check(&mut self, connection: &Connection, slot: Slot, _: i64, body: &[u8]) -> Result<(), &'static str> {
        match slot.op {
            Op::Create => checks::created(&self.scratch, connection.number, slot.key, body),
            _ => checks::empty(body),
        }?;
        self.is_good = true;
        Ok(())
    }

    fn answered(&mut self, connection: &mut Connection, slot: Slot, now: u64, record: &mut Recorder) -> After {
        let is_good = std::mem::take(&mut self.is_good);
        if slot.op != Op::Close {
            if is_good {
                connection.step = CREATED;
            }
            return After::Go;
        }
        if is_good && slot.key == CREATED {
            record.answer(Slot::new(Op::Session, 0, connection.open_since), now);
        }
        After::Ended
    }
}
