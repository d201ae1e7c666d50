//! Scheduling and eviction of a shard's TLS handshakes.
//!
//! A shard runs handshakes in time slices, so that they do not delay the clients that are already connected. One step
//! of a handshake takes about a millisecond, because the server creates a signature or verifies the client's
//! certificate. Hundreds of steps without a break would therefore block the shard for too long.
//!
//! After each slice, the shard lets all other ready tasks run. If those tasks take long, the next slice is longer too,
//! so that handshakes still get about a fifth of the core. The steps run in the order in which the clients' messages
//! arrived.
//!
//! A time slice ends after a certain time, not after a certain number of steps. Steps are a poor measure of work. For
//! example, a client that sends its messages byte by byte causes many steps, but hardly any work.
//!
//! A client that stalls in its handshake does not delay the others, but it counts towards `outstandingHandshake.limit`.
//! At that limit, the server can evict a stalled client to admit a new one. The server evicts the client that is taking
//! longest to send its next handshake message. Sending only part of the message does not restart that timer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use zoo_core::time::Instant;

use crate::rt::clock;
use crate::rt::executor::{spawn_local, yield_now};
use crate::rt::socket::Stream;

/// How long the server must have waited for a client's handshake message before it may evict that client. This is
/// longer than any network round trip.
const MESSAGE_MAX: Duration = Duration::from_secs(1);

/// Minimum time slice for handshake steps. It is shorter than an expensive step, such as computing a signature, so
/// other tasks run after each signature. It is far longer than a cheap step, such as buffering a partial message, so
/// many cheap steps fit into one slice.
const WORK_MIN: Duration = Duration::from_micros(200);

/// Maximum time slice for handshake steps. All other tasks wait during a slice, so it adds to their latency.
const WORK_MAX: Duration = Duration::from_millis(4);

/// A busy shard spends this many times as long on other tasks as on TLS handshakes. A larger value would slow down
/// handshakes so much that clients would time out when they fail over to this shard.
const TIME_OF_OTHERS: u32 = 4;

#[derive(Default)]
pub(super) struct HandshakeScheduler {
    next: Cell<u64>,
    /// Time spent on handshake steps in the current time slice.
    worked: Cell<Duration>,
    /// The length of the current time slice.
    work_max: Cell<Duration>,
    /// Handshakes that are ready for a step, in arrival order. The first one runs.
    queue: RefCell<BTreeMap<u64, Option<Waker>>>,
    /// The handshakes that are waiting for a message from the client. The one that has waited longest comes first.
    awaiting_client: RefCell<BTreeMap<(Instant, u64), Rc<Stream>>>,
}

/// A handshake's entry in `HandshakeScheduler::queue`. Dropping it lets the next handshake run.
struct QueueEntry {
    handshakes: Rc<HandshakeScheduler>,
    number: u64,
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        let next = {
            let mut queue = self.handshakes.queue.borrow_mut();
            queue.remove(&self.number);
            queue.first_entry().and_then(|mut first| first.get_mut().take())
        };
        if let Some(next) = next {
            next.wake();
        }
    }
}

/// Marks a handshake as waiting for its client. Dropping this guard removes its entry from
/// `HandshakeScheduler::awaiting_client`.
struct AwaitingClient<'a>(&'a HandshakeScheduler, (Instant, u64));

impl Drop for AwaitingClient<'_> {
    fn drop(&mut self) {
        self.0.awaiting_client.borrow_mut().remove(&self.1);
    }
}

impl HandshakeScheduler {
    fn number(&self) -> u64 {
        self.next.replace(self.next.get() + 1)
    }

    /// Runs `step` after all handshake steps that were queued earlier. If `step` uses up the time slice, the next
    /// queued step waits until all other ready tasks have run.
    pub(super) async fn step<T>(self: &Rc<Self>, step: impl FnOnce() -> T) -> T {
        let entry = QueueEntry { handshakes: self.clone(), number: self.number() };
        self.queue.borrow_mut().insert(entry.number, None);
        poll_fn(|cx| {
            let mut queue = self.queue.borrow_mut();
            if queue.first_key_value().is_some_and(|(first, _)| *first == entry.number) {
                return Poll::Ready(());
            }
            queue.insert(entry.number, Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
        let begun = clock::now();
        let done = step();
        self.worked.set(self.worked.get() + clock::now().since(begun));
        if self.worked.get() >= self.work_max.get().max(WORK_MIN) {
            // The time slice is used up, so the next handshake must wait. Pause in a separate task, which keeps `entry`
            // at the front of the queue. The current handshake can then send its response without delay.
            spawn_local(pause(entry));
        }
        done
    }

    /// Reads the client's next bytes. `waited` is the total wait for the current handshake message, and this call adds
    /// to it. If the total gets long, the server may close this connection to [make space](Self::evict_stalled) for
    /// another handshake.
    pub(super) async fn read(
        &self,
        stream: &Rc<Stream>,
        waited: &mut Duration,
        bytes: &mut Vec<u8>,
    ) -> io::Result<usize> {
        let begun = clock::now();
        let guard = AwaitingClient(self, (begun - *waited, self.number()));
        self.awaiting_client.borrow_mut().insert(guard.1, stream.clone());
        let read = stream.read(bytes).await;
        *waited += clock::now().since(begun);
        read
    }

    /// Closes the connection of the client that has kept the server waiting longest for a handshake message. Does
    /// nothing if that wait is shorter than [`MESSAGE_MAX`]. Returns whether it closed a connection.
    pub(super) fn evict_stalled(&self) -> bool {
        let mut awaiting_client = self.awaiting_client.borrow_mut();
        let Some(longest) = awaiting_client.first_entry() else { return false };
        if clock::now().since(longest.key().0) < MESSAGE_MAX {
            return false;
        }
        let stream = longest.remove();
        tracing::warn!(
            target: "client",
            peer = %stream.peer(), "too many TLS handshakes in progress, closing the slowest client's connection"
        );
        stream.shutdown();
        true
    }
}

/// Lets all other ready tasks run before the next handshake step.
async fn pause(entry: QueueEntry) {
    let begun = clock::now();
    yield_now().await;
    let others = clock::now().since(begun);
    entry.handshakes.work_max.set((others / TIME_OF_OTHERS).min(WORK_MAX));
    entry.handshakes.worked.set(Duration::ZERO);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::executor::{self, spawn};

    /// Spawns `steps` tasks, each of which runs `step` as one handshake step. Returns how often the calling task got to
    /// run before all of them finished.
    async fn pauses(steps: usize, step: fn()) -> usize {
        let (handshakes, left) = (Rc::<HandshakeScheduler>::default(), Rc::new(Cell::new(steps)));
        for _ in 0..steps {
            let (handshakes, left) = (handshakes.clone(), left.clone());
            spawn_local(async move {
                handshakes.step(step).await;
                left.set(left.get() - 1);
            });
        }
        let mut runs = 0;
        while left.get() > 0 {
            yield_now().await;
            runs += 1;
        }
        runs
    }

    #[test]
    fn partial_messages_do_not_use_up_the_time_slices_of_other_handshakes() {
        let executor = spawn("handshakes", None, executor::Options::default(), || async {
            let computes = || {
                let begun = clock::now();
                while clock::now().since(begun) < WORK_MIN {}
            };
            let pauses_of_work = pauses(100, computes).await;
            assert!(pauses_of_work >= 20, "{pauses_of_work} pauses");
            let pauses_of_parts = pauses(1000, || {}).await;
            assert!(pauses_of_parts < 200, "{pauses_of_parts} pauses");
        });
        executor.expect("starts").join().expect("no panic");
    }
}
