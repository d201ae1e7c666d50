//! Produces large responses in rounds, so that other clients are served in between.
//!
//! A response of several megabytes occupies the shard for milliseconds. Many such responses would stall all other
//! clients. So a shard produces only about [`ROUND_BYTES`] of responses per round. Once a round is full, connections
//! whose next response may be large wait in line. Each new round admits as many waiting connections as its byte budget
//! allows, and at least one. Between rounds, all other ready tasks run and the sockets are polled.
//!
//! A slow read can also fill a round, even with a short response. The round counts as full when the read overruns its
//! connection's time slice.
//!
//! Small responses never wait here. Until a round is full, the shard does not estimate response sizes at all.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use zoo_core::pipeline::read;
use zoo_core::tree::View;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::RequestHeader;
use zoo_core::wire::jute::Reader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::PathWatchRequest;

use crate::rt::executor::{spawn_local, yield_now};

use super::serve::Flow;
use super::{Shard, State};

/// A round is full once its responses reach this many bytes.
const ROUND_BYTES: usize = 1 << 20;

/// How long a read may run past the end of its connection's time slice. If it runs longer, the current round counts as
/// full.
pub(super) const OVERRUN_MAX: Duration = Duration::from_micros(200);

/// A response counts as large if it has at least this many bytes of znode data.
const LARGE_DATA: usize = 64 << 10;

/// A list of children counts as large if it has at least this many entries.
const LARGE_CHILDREN: usize = 1000;

/// Estimated bytes per entry in a list of children.
const CHILD_BYTES: usize = 32;

/// The current round and the connections that wait for later rounds.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Bytes of responses produced in this round.
    bytes: usize,
    /// The estimated size of the next response for the connection that is about to join `line`. The method `wants` sets
    /// this field just before the connection starts to wait.
    wanted: usize,
    /// The waiting connections. Each entry holds the connection's slot, its estimated response size and its waker.
    line: VecDeque<(u32, usize, Waker)>,
    /// The slots of connections that were admitted to this round and have not produced their large response yet.
    turns: Vec<u32>,
    /// Whether the task that begins the next round is running.
    has_task: bool,
}

impl Rounds {
    /// Adds response bytes to the current round.
    pub(super) fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Whether the round is full, so that large responses have to wait.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= ROUND_BYTES
    }

    /// Returns whether the connection in `slot` was admitted to the current round after waiting in line. An admitted
    /// connection may produce one large response even if the round is full. This call uses up the admission.
    pub(super) fn take_turn(&mut self, slot: u32) -> bool {
        let turn = self.turns.iter().position(|turn| *turn == slot);
        turn.map(|turn| self.turns.swap_remove(turn)).is_some()
    }

    /// Records `len`, the estimated size of a connection's next response. Call this just before the connection starts
    /// to wait for a later round. The estimate counts towards the byte budget of the round that admits the connection.
    pub(super) fn wants(&mut self, len: usize) {
        self.wanted = len;
    }

    /// Whether the caller must start a task to begin the next round.
    fn needs_task(&mut self) -> bool {
        self.is_full() && !mem::replace(&mut self.has_task, true)
    }

    /// Begins the next round, and wakes as many waiting connections as the round's byte budget allows. Returns true if
    /// it woke a connection. In that case more connections may be waiting, so the caller must call this function again
    /// after the round.
    fn begin(&mut self) -> bool {
        self.bytes = 0;
        self.turns.clear();
        let mut taken = 0;
        while taken < ROUND_BYTES
            && let Some((slot, len, waker)) = self.line.pop_front()
        {
            taken += len;
            self.turns.push(slot);
            waker.wake();
        }
        self.has_task = !self.turns.is_empty();
        self.has_task
    }
}

impl State {
    /// Keeps a connection with slow reads from delaying other clients. Call this when a read has run past the end of
    /// its connection's time slice. The current round then counts as full.
    ///
    /// If the connection has more requests, it must wait in line for a later round. Yielding is not enough: the
    /// connection could then run another slow read in every round, ahead of the waiting connections.
    pub(super) fn charge_overrun(&mut self, flow: Flow) -> Flow {
        self.turn.round_bytes += ROUND_BYTES;
        if flow != Flow::Yield {
            return flow;
        }
        self.rounds.wants(ROUND_BYTES);
        Flow::Line
    }
}

impl Shard {
    /// If the current round is full, schedules the next one.
    pub(super) fn look_after_rounds(self: &Rc<Self>, state: &mut State) {
        if state.rounds.needs_task() {
            let shard = self.clone();
            spawn_local(async move {
                loop {
                    yield_now().await;
                    if !shard.state.borrow_mut().rounds.begin() {
                        return;
                    }
                }
            });
        }
    }

    /// Queues this connection and waits until a later round admits it.
    pub(super) async fn wait_in_line(&self, slot: u32) {
        self.set_waiting(slot, true);
        let mut is_in_line = false;
        poll_fn(|cx| {
            if mem::replace(&mut is_in_line, true) {
                return Poll::Ready(());
            }
            let rounds = &mut self.state.borrow_mut().rounds;
            let len = mem::take(&mut rounds.wanted);
            rounds.line.push_back((slot, len, cx.waker().clone()));
            Poll::Pending
        })
        .await;
        self.set_waiting(slot, false);
    }

    /// Sets whether the shard has paused the connection. The client of a paused connection does not count as idle.
    fn set_waiting(&self, slot: u32, is_waiting: bool) {
        if let Some(connection) = self.state.borrow_mut().connections.get_mut(slot) {
            connection.waits_for_room = is_waiting;
        }
    }
}

/// Returns how many bytes a read response takes from the round's budget. Small responses count as 0, so they never fill
/// a round. A full round slows down every read, because the shard then needs a second lookup to estimate each
/// response's size.
pub(super) fn round_cost(len: usize, err: ErrorCode) -> usize {
    // A response counts as large if it is long enough to list `LARGE_CHILDREN` names. Each name takes at least 4 bytes,
    // for its length field.
    if len >= LARGE_CHILDREN * size_of::<i32>() {
        return len;
    }
    // A `multiRead` that was rejected as too large fills the whole round. Its error response is short, but the shard
    // did the expensive reads before rejecting it.
    if err == ErrorCode::SYSTEM_ERROR { ROUND_BYTES } else { 0 }
}

/// If the response to the request in `frame` may be large, estimates its size in bytes. Otherwise returns `None`.
pub(super) fn large_len(view: &View, frame: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(frame);
    let header = RequestHeader::decode(&mut reader).ok()?;
    if !matches!(header.op, OpCode::GET_DATA | OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2) {
        return read::is_long(header.op).then_some(ROUND_BYTES);
    }
    let request = PathWatchRequest::decode(&mut reader).ok()?;
    // In a read, the empty path means the root.
    let path = if request.path.is_empty() { "/" } else { &request.path };
    let znode = view.znode(path)?;
    match header.op {
        OpCode::GET_DATA => znode.data().map(<[u8]>::len).filter(|len| *len >= LARGE_DATA),
        _ if znode.num_children() >= LARGE_CHILDREN => Some(znode.num_children() * CHILD_BYTES),
        // A single name can be as long as a request.
        _ => Some(znode.children().map(str::len).sum()).filter(|len| *len >= LARGE_DATA),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use zoo_core::replica::message::Standing;
    use zoo_core::tree::{self, Tree};

    use super::*;
    use crate::rt::executor::{self, spawn};
    use crate::rt::inbox;
    use crate::server::options::Options;
    use crate::server::shard::{Inbox, SharedCounts};

    #[test]
    fn only_large_or_costly_responses_fill_a_round() {
        assert_eq!(round_cost(1000, ErrorCode::OK), 0);
        assert_eq!(round_cost(LARGE_DATA, ErrorCode::OK), LARGE_DATA);
        assert_eq!(round_cost(20, ErrorCode::SYSTEM_ERROR), ROUND_BYTES);
    }

    #[test]
    fn a_read_that_overruns_its_turn_fills_the_round() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = Options::in_folder(folder.path()).shard;
        let version = Tree::new(tree::Options::default()).create_version();
        let mut state = State::new(Standing::Standalone, version, inbox::channel(1).0, &options);
        assert_eq!(state.charge_overrun(Flow::Read), Flow::Read);
        state.measure_turn();
        assert!(state.rounds.is_full());
        assert_eq!((state.charge_overrun(Flow::Yield), state.rounds.wanted), (Flow::Line, ROUND_BYTES));
    }

    /// If many clients each request a megabyte at the same time, the shard must let other tasks run after each
    /// response.
    #[test]
    fn other_tasks_run_between_large_responses() {
        const CLIENTS: u32 = 20;
        let folder = tempfile::tempdir().expect("a folder");
        let options = Options::in_folder(folder.path()).shard;
        let executor = spawn("shard", None, executor::Options::default(), move || async move {
            let version = Tree::new(tree::Options::default()).create_version();
            let shared = SharedCounts::new(1, &version);
            let state = State::new(Standing::Standalone, version, inbox::channel(1).0, &options);
            let shard = Rc::new(Shard {
                number: 0,
                handshakes: Rc::default(),
                copiers: tokio::sync::Semaphore::new(1),
                options: options.into(),
                shared: shared.into(),
                state: state.into(),
                to_replica: inbox::channel(1).0,
                inbox: Inbox { receiver: inbox::channel(1).1, messages: Vec::new(), main: None }.into(),
            });
            let (answered, order) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(Vec::new())));
            for slot in 0..CLIENTS {
                let (shard, answered, order) = (shard.clone(), answered.clone(), order.clone());
                spawn_local(async move {
                    let has_turn = || {
                        let rounds = &mut shard.state.borrow_mut().rounds;
                        rounds.wants(ROUND_BYTES);
                        !rounds.is_full() || rounds.take_turn(slot)
                    };
                    while !has_turn() {
                        shard.wait_in_line(slot).await;
                    }
                    shard.state.borrow_mut().rounds.count(ROUND_BYTES);
                    let mut slots = order.take();
                    slots.push(slot);
                    order.set(slots);
                    answered.set(answered.get() + 1);
                    shard.look_after_rounds(&mut shard.state.borrow_mut());
                });
            }
            let mut turns = 0;
            while answered.get() < CLIENTS {
                yield_now().await;
                turns += 1;
            }
            assert!(turns >= CLIENTS / 2, "other tasks ran {turns} times between {CLIENTS} large responses");
            assert_eq!(order.take(), (0..CLIENTS).collect::<Vec<_>>(), "clients are served in arrival order");
        });
        executor.expect("starts").join().expect("no panic");
    }

    #[test]
    fn the_first_queued_connection_gets_one_response_in_a_full_round() {
        let mut rounds = Rounds::default();
        rounds.count(ROUND_BYTES - 1);
        assert!(!rounds.is_full() && !rounds.needs_task());
        rounds.count(1);
        assert!(rounds.is_full() && rounds.needs_task() && !rounds.needs_task());
        rounds.line.push_back((7, LARGE_DATA, Waker::noop().clone()));
        assert!(!rounds.take_turn(7), "the connection is still queued");
        assert!(rounds.begin() && !rounds.is_full());
        rounds.count(ROUND_BYTES);
        assert!(!rounds.take_turn(8) && rounds.take_turn(7) && !rounds.take_turn(7));
        assert!(!rounds.begin(), "no connection is waiting");
        rounds.count(ROUND_BYTES);
        assert!(rounds.needs_task());
    }
}
