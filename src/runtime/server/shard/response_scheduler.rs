//! Produces large responses in cycles, so that other clients are served in between.
//!
//! A response of several megabytes occupies the shard for milliseconds. Many such responses would stall all other
//! clients. So a shard produces only about [`CYCLE_BYTES`] of responses per cycle. Once a cycle is full, connections
//! whose next response may be large wait in a queue. Each new cycle admits as many waiting connections as its byte
//! budget allows, and at least one. Between cycles, all other ready tasks run and the sockets are polled.
//!
//! A slow read can also fill a cycle, even with a short response. The cycle counts as full when the read overruns its
//! connection's time slice.
//!
//! Small responses never wait here. Until a cycle is full, the shard does not estimate response sizes at all.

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

/// A cycle is full once its responses reach this many bytes.
const CYCLE_BYTES: usize = 1 << 20;

/// How long a read may run past the end of its connection's time slice. If it runs longer, the current cycle counts as
/// full.
pub(super) const OVERRUN_MAX: Duration = Duration::from_micros(200);

/// A response counts as large if it has at least this many bytes of znode data.
const LARGE_DATA: usize = 64 << 10;

/// A list of children counts as large if it has at least this many entries.
const LARGE_CHILDREN: usize = 1000;

/// Estimated bytes per entry in a list of children.
const CHILD_BYTES: usize = 32;

/// The current cycle and the connections that wait for later cycles.
#[derive(Debug, Default)]
pub(super) struct ResponseScheduler {
    /// Bytes of responses produced in this cycle.
    bytes: usize,
    /// The estimated size of the next response for the connection that is about to join `queue`. The method
    /// `set_estimate` sets this field just before the connection starts to wait.
    estimate: usize,
    /// The waiting connections. Each entry holds the connection's slot, its estimated response size and its waker.
    queue: VecDeque<(u32, usize, Waker)>,
    /// The slots of connections that were admitted to this cycle and have not produced their large response yet.
    admitted: Vec<u32>,
    /// Whether the task that begins the next cycle is running.
    has_task: bool,
}

impl ResponseScheduler {
    /// Adds response bytes to the current cycle.
    pub(super) fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Whether the cycle is full, so that large responses have to wait.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= CYCLE_BYTES
    }

    /// Returns whether the connection in `slot` was admitted to the current cycle after waiting in the queue. An
    /// admitted connection may produce one large response even if the cycle is full. This call uses up the admission.
    pub(super) fn take_admission(&mut self, slot: u32) -> bool {
        let at = self.admitted.iter().position(|admitted| *admitted == slot);
        at.map(|at| self.admitted.swap_remove(at)).is_some()
    }

    /// Records `len`, the estimated size of a connection's next response. Call this just before the connection starts
    /// to wait for a later cycle. The estimate counts towards the byte budget of the cycle that admits the connection.
    pub(super) fn set_estimate(&mut self, len: usize) {
        self.estimate = len;
    }

    /// Whether the caller must start a task to begin the next cycle.
    fn needs_task(&mut self) -> bool {
        self.is_full() && !mem::replace(&mut self.has_task, true)
    }

    /// Begins the next cycle, and wakes as many waiting connections as the cycle's byte budget allows. Returns true if
    /// it woke a connection. In that case more connections may be waiting, so the caller must call this function again
    /// after the cycle.
    fn begin(&mut self) -> bool {
        self.bytes = 0;
        self.admitted.clear();
        let mut admitted_bytes = 0;
        while admitted_bytes < CYCLE_BYTES
            && let Some((slot, len, waker)) = self.queue.pop_front()
        {
            admitted_bytes += len;
            self.admitted.push(slot);
            waker.wake();
        }
        self.has_task = !self.admitted.is_empty();
        self.has_task
    }
}

impl State {
    /// Keeps a connection with slow reads from delaying other clients. Call this when a read has run past the end of
    /// its connection's time slice. The current cycle then counts as full.
    ///
    /// If the connection has more requests, it must wait for a later cycle. Yielding is not enough: the connection
    /// could then run another slow read in every cycle, ahead of the waiting connections.
    pub(super) fn charge_overrun(&mut self, flow: Flow) -> Flow {
        self.turn.cycle_bytes += CYCLE_BYTES;
        if flow != Flow::Yield {
            return flow;
        }
        self.scheduler.set_estimate(CYCLE_BYTES);
        Flow::AwaitCycle
    }
}

impl Shard {
    /// If the current cycle is full, schedules the next one.
    pub(super) fn schedule_next_cycle(self: &Rc<Self>, state: &mut State) {
        if state.scheduler.needs_task() {
            let shard = self.clone();
            spawn_local(async move {
                loop {
                    yield_now().await;
                    if !shard.state.borrow_mut().scheduler.begin() {
                        return;
                    }
                }
            });
        }
    }

    /// Queues this connection and waits until a later cycle admits it.
    pub(super) async fn wait_for_admission(&self, slot: u32) {
        self.set_waiting(slot, true);
        let mut is_queued = false;
        poll_fn(|cx| {
            if mem::replace(&mut is_queued, true) {
                return Poll::Ready(());
            }
            let scheduler = &mut self.state.borrow_mut().scheduler;
            let len = mem::take(&mut scheduler.estimate);
            scheduler.queue.push_back((slot, len, cx.waker().clone()));
            Poll::Pending
        })
        .await;
        self.set_waiting(slot, false);
    }

    /// Sets whether the shard has paused the connection. The client of a paused connection does not count as idle.
    fn set_waiting(&self, slot: u32, is_waiting: bool) {
        if let Some(connection) = self.state.borrow_mut().connections.get_mut(slot) {
            connection.waits_for_space = is_waiting;
        }
    }
}

/// Returns how many bytes a read response takes from the cycle's budget. Small responses count as 0, so they never fill
/// a cycle. A full cycle slows down every read, because the shard then needs a second lookup to estimate each
/// response's size.
pub(super) fn cycle_cost(len: usize, err: ErrorCode) -> usize {
    // A response counts as large if it is long enough to list `LARGE_CHILDREN` names. Each name takes at least 4 bytes,
    // for its length field.
    if len >= LARGE_CHILDREN * size_of::<i32>() {
        return len;
    }
    // A list or a `multiRead` that was rejected as too large fills the whole cycle. Its error response is short, but the shard
    // did the expensive reads before rejecting it.
    if matches!(err, ErrorCode::SYSTEM_ERROR | ErrorCode::BAD_ARGUMENTS) { CYCLE_BYTES } else { 0 }
}

/// If the response to the request in `frame` may be large, estimates its size in bytes. Otherwise returns `None`.
pub(super) fn large_len(view: &View, frame: &[u8]) -> Option<usize> {
    let mut reader = Reader::new(frame);
    let header = RequestHeader::decode(&mut reader).ok()?;
    if !matches!(header.op, OpCode::GET_DATA | OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2) {
        return read::is_long(header.op).then_some(CYCLE_BYTES);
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
    use std::cell::{Cell, OnceCell};

    use zoo_core::replica::message::ServingState;
    use zoo_core::tree::{self, Tree};

    use super::*;
    use crate::rt::executor::{self, spawn};
    use crate::rt::inbox;
    use crate::server::options::Options;
    use crate::server::shard::{Inbox, SharedState};

    #[test]
    fn only_large_or_costly_responses_fill_a_cycle() {
        assert_eq!(cycle_cost(1000, ErrorCode::OK), 0);
        assert_eq!(cycle_cost(LARGE_DATA, ErrorCode::OK), LARGE_DATA);
        assert_eq!(cycle_cost(20, ErrorCode::SYSTEM_ERROR), CYCLE_BYTES);
    }

    #[test]
    fn a_read_that_overruns_its_time_slice_fills_the_cycle() {
        let folder = tempfile::tempdir().expect("a folder");
        let options = Options::in_folder(folder.path()).shard;
        let version = Tree::new(tree::Options::default()).create_version();
        let mut state = State::new(ServingState::Standalone, version, inbox::channel(1).0, &options);
        assert_eq!(state.charge_overrun(Flow::Read), Flow::Read);
        state.measure_turn();
        assert!(state.scheduler.is_full());
        assert_eq!((state.charge_overrun(Flow::Yield), state.scheduler.estimate), (Flow::AwaitCycle, CYCLE_BYTES));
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
            let shared = SharedState::new(1, &version);
            let state = State::new(ServingState::Standalone, version, inbox::channel(1).0, &options);
            let shard = Rc::new(Shard {
                number: 0,
                handshakes: Rc::default(),
                copiers: tokio::sync::Semaphore::new(1),
                kerberos: OnceCell::new(),
                lookups: OnceCell::new(),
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
                    let is_admitted = || {
                        let scheduler = &mut shard.state.borrow_mut().scheduler;
                        scheduler.set_estimate(CYCLE_BYTES);
                        !scheduler.is_full() || scheduler.take_admission(slot)
                    };
                    while !is_admitted() {
                        shard.wait_for_admission(slot).await;
                    }
                    shard.state.borrow_mut().scheduler.count(CYCLE_BYTES);
                    let mut slots = order.take();
                    slots.push(slot);
                    order.set(slots);
                    answered.set(answered.get() + 1);
                    shard.schedule_next_cycle(&mut shard.state.borrow_mut());
                });
            }
            let mut runs = 0;
            while answered.get() < CLIENTS {
                yield_now().await;
                runs += 1;
            }
            assert!(runs >= CLIENTS / 2, "other tasks ran {runs} times between {CLIENTS} large responses");
            assert_eq!(order.take(), (0..CLIENTS).collect::<Vec<_>>(), "clients are served in arrival order");
        });
        executor.expect("starts").join().expect("no panic");
    }

    #[test]
    fn the_first_queued_connection_gets_one_response_in_a_full_cycle() {
        let mut scheduler = ResponseScheduler::default();
        scheduler.count(CYCLE_BYTES - 1);
        assert!(!scheduler.is_full() && !scheduler.needs_task());
        scheduler.count(1);
        assert!(scheduler.is_full() && scheduler.needs_task() && !scheduler.needs_task());
        scheduler.queue.push_back((7, LARGE_DATA, Waker::noop().clone()));
        assert!(!scheduler.take_admission(7), "the connection is still queued");
        assert!(scheduler.begin() && !scheduler.is_full());
        scheduler.count(CYCLE_BYTES);
        assert!(!scheduler.take_admission(8) && scheduler.take_admission(7) && !scheduler.take_admission(7));
        assert!(!scheduler.begin(), "no connection is waiting");
        scheduler.count(CYCLE_BYTES);
        assert!(scheduler.needs_task());
    }
}
