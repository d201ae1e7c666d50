//! Setup and cleanup of a `zoo-server bench` run: opens and closes connections, creates and removes znodes.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;

use super::connection::{Connection, Slot};
use super::op::Op;
use super::record::Recorder;
use super::template::Template;
use super::worker::{After, Work};

/// A workload that only opens the connections and sends no requests.
#[derive(Debug)]
pub(super) struct Opening;

impl Work for Opening {
    fn next(&mut self, _: &mut Connection, _: u64) -> bool {
        false
    }

    fn check(&mut self, _: &Connection, _: Slot, _: i64, _: &[u8]) -> Result<(), &'static str> {
        panic!("received a response although no request was sent")
    }

    fn is_done(&self) -> bool {
        true
    }
}

/// A workload that closes every session.
#[derive(Debug)]
pub(super) struct Closing {
    left: usize,
}

impl Closing {
    pub(super) const fn new(connections: usize) -> Self {
        Self { left: connections }
    }
}

impl Work for Closing {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        if self.left == 0 || connection.step == u32::MAX {
            return false;
        }
        connection.step = u32::MAX;
        self.left -= 1;
        connection.push_rare(OpCode::CLOSE_SESSION, Slot::new(Op::Close, 0, since), |_| {});
        true
    }

    fn check(&mut self, _: &Connection, _: Slot, _: i64, _: &[u8]) -> Result<(), &'static str> {
        Ok(())
    }

    fn tolerates(&self, _: Op, _: i32) -> bool {
        true
    }

    fn answered(&mut self, _: &mut Connection, _: Slot, _: u64, _: &mut Recorder) -> After {
        After::Ended
    }

    fn is_done(&self) -> bool {
        self.left == 0
    }
}

/// An iterator with one item per request: the two numbers to fill into the request's template.
pub(super) type Numbers = Box<dyn Iterator<Item = [u32; 2]> + Send>;

/// Sends one request per entry of `numbers`, to create or remove many znodes as fast as possible.
pub(super) struct Batch<'a> {
    template: &'a Template,
    op: Op,
    numbers: Numbers,
    is_done: bool,
    done: &'a AtomicU64,
}

impl<'a> Batch<'a> {
    pub(super) fn new(op: Op, template: &'a Template, numbers: Numbers, done: &'a AtomicU64) -> Self {
        Self { template, op, numbers, is_done: false, done }
    }
}

impl fmt::Debug for Batch<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batch").field("op", &self.op).finish_non_exhaustive()
    }
}

impl Work for Batch<'_> {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        let Some(numbers) = self.numbers.next() else {
            self.is_done = true;
            return false;
        };
        connection.push(self.template, &numbers, Slot::new(self.op, 0, since));
        true
    }

    fn check(&mut self, _: &Connection, _: Slot, _: i64, _: &[u8]) -> Result<(), &'static str> {
        Ok(())
    }

    fn tolerates(&self, op: Op, error: i32) -> bool {
        ErrorCode(error) == if op == Op::Create { ErrorCode::NODE_EXISTS } else { ErrorCode::NO_NODE }
    }

    fn answered(&mut self, _: &mut Connection, _: Slot, _: u64, _: &mut Recorder) -> After {
        self.done.fetch_add(1, Ordering::Relaxed);
        After::Go
    }

    fn is_done(&self) -> bool {
        self.is_done
    }
}
