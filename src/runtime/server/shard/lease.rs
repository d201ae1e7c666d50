//! Pauses a shard's client connections while the server has no valid lease.
//!
//! A member of an ensemble answers its clients only while its lease lasts ([`Replica::serves_until`]). The lease is
//! needed because a suspended or partitioned member does not know whether its clients' sessions are still alive.
//!
//! Every shard has a copy of the lease. The shard checks that copy once per batch of client requests, and once per
//! batch of answers from the replica. While the member has no lease, requests and answers stay in their buffers.
//!
//! [`Replica::serves_until`]: zoo_core::replica::Replica::serves_until

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;

use zoo_core::ids::SessionId;
use zoo_core::replica::message::ServingState;
use zoo_core::time::Instant;

use super::connection::Phase;
use super::{Shard, State};
use crate::server::options::ShardOptions;

/// The lease that the replica extends and all shards read.
#[derive(Debug, Default)]
pub(in crate::server) struct Lease {
    until: AtomicU64,
    /// Whether a connection is waiting for a renewal.
    is_awaited: AtomicBool,
}

impl Lease {
    /// Extends the lease, and returns whether the shards must be woken.
    ///
    /// The replica must send its queued messages to the shards before it calls this function. A shard needs those
    /// messages before it answers clients under the new lease. For example, they tell the shard which sessions were
    /// closed.
    pub(in crate::server) fn grant(&self, until: Instant) -> bool {
        self.until.store(until.0, Ordering::SeqCst);
        self.is_awaited.load(Ordering::SeqCst) && self.is_awaited.swap(false, Ordering::SeqCst)
    }

    pub(in crate::server) fn until(&self) -> Instant {
        Instant(self.until.load(Ordering::SeqCst))
    }

    /// Makes the next [`Lease::grant`] wake the shards. Returns the end of the current lease.
    fn await_next(&self) -> Instant {
        // This function sets `is_awaited` and then reads `until`. `grant` writes `until` and then reads `is_awaited`.
        // So at least one of them sees the other's write, and no wake-up is lost.
        self.is_awaited.store(true, Ordering::SeqCst);
        self.until()
    }
}

impl State {
    /// The initial value of a shard's copy of the lease after a role change. A leader or learner starts with an expired
    /// copy, which forces the shard to fetch the current lease. The other roles need no lease, so their copy never
    /// expires.
    pub(super) const fn initial_lease(serving_state: ServingState) -> Instant {
        match serving_state {
            ServingState::Leading | ServingState::Following | ServingState::Observing => Instant(0),
            ServingState::Standalone | ServingState::ReadOnly | ServingState::Looking => Instant(u64::MAX),
        }
    }

    /// Counts this turn's responses towards the memory limit for unsent responses. The shard calls this while its lease
    /// is expired, because the responses then stay in memory until the lease is renewed.
    pub(super) fn account_unsent_responses(&mut self, options: &ShardOptions) {
        if self.turn.bytes == 0 {
            return;
        }
        for slot in &self.dirty {
            if let Some(connection) = self.connections.get_mut(*slot) {
                connection.account_buffers();
            }
        }
        self.shed(options);
    }

    /// Removes the connections that have no session from the flush list, and returns their slots. These connections may
    /// be flushed even without a lease, so that health checks with four-letter commands do not have to wait.
    pub(super) fn take_dirty_without_session(&mut self) -> Vec<u32> {
        let has_no_session =
            |slot: &mut u32| self.connections.get_mut(*slot).is_some_and(|own| own.session == SessionId::NONE);
        self.dirty.extract_if(.., has_no_session).collect()
    }

    /// Wakes the connections that wait for the lease.
    fn wake_lease_waiters(&mut self) {
        for (_, connection) in
            self.connections.iter_mut().filter(|(_, connection)| connection.awaits_lease_since.is_some())
        {
            connection.wake_reader();
        }
    }
}

impl Shard {
    /// If the shard's copy of the lease expires before `slice_end`, replaces the copy with the replica's latest lease.
    /// Does nothing if that lease also expires before `slice_end`.
    pub(super) fn renew_lease(self: &Rc<Self>, slice_end: Instant) {
        if slice_end <= self.state.borrow().lease {
            return;
        }
        let until = self.shared.lease.until();
        if slice_end <= until {
            self.state.borrow_mut().lease = until;
            // The replica may have closed sessions before it granted this lease. Process the replica's messages first,
            // so that the shard does not answer a client whose session is closed.
            self.poll_inbox();
            self.state.borrow_mut().is_lease_expired = false;
        }
    }

    /// If the lease expired before `now`, holds responses back until it is renewed.
    pub(super) fn check_lease(&self, now: Instant) {
        let state = &mut *self.state.borrow_mut();
        let lease = &self.shared.lease;
        state.is_lease_expired |= now > state.lease && now > lease.until() && now > lease.await_next();
    }

    /// Handles a renewal of the lease. The caller must have processed all earlier messages from the replica.
    pub(super) fn on_lease_renewed(&self, now: Instant) {
        self.state.borrow_mut().is_lease_expired = false;
        self.check_lease(now);
        self.state.borrow_mut().wake_lease_waiters();
    }

    /// Returns at once if the lease lasts until `slice_end`. Otherwise waits until the lease is renewed or the
    /// connection closes.
    pub(super) async fn wait_for_lease(&self, slot: u32, arrived: Instant, slice_end: Instant) {
        let known = self.shared.lease.until();
        if slice_end <= known {
            return;
        }
        poll_fn(|cx| {
            let state = &mut *self.state.borrow_mut();
            let Some(connection) = state.connections.get_mut(slot) else { return Poll::Ready(()) };
            if connection.phase == Phase::Closing || self.shared.lease.await_next() != known {
                connection.awaits_lease_since = None;
                return Poll::Ready(());
            }
            connection.awaits_lease_since = Some(arrived);
            connection.reader = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::replica::message::ConnectionId;
    use zoo_core::time::WallTime;
    use zoo_core::tree::{self, Tree};

    use super::*;
    use crate::rt::executor::{self, spawn};
    use crate::rt::inbox;
    use crate::rt::listener::Listener;
    use crate::rt::socket::Stream;
    use crate::server::options::Options;
    use crate::server::shard::connection::Connection;
    use crate::server::shard::identities::Identities;

    #[test]
    fn unsent_responses_are_bounded_across_connections() {
        const SIZES: [usize; 3] = [1000, 3000, 2000];
        let folder = tempfile::tempdir().expect("a folder");
        let options = ShardOptions { buffered_bytes_max: 4000, ..Options::in_folder(folder.path()).shard };
        let listener = Listener::bind("127.0.0.1:0".parse().expect("an address"), 16).expect("a free port");
        let clients = SIZES.map(|_| std::net::TcpStream::connect(listener.local_addr()).expect("connects"));
        let shard = spawn("shard", None, executor::Options::default(), move || async move {
            let version = Tree::new(tree::Options::default()).create_version();
            let mut state = State::new(ServingState::Following, version, inbox::channel(1).0, &options);
            for len in SIZES {
                let stream = Rc::new(Stream::adopt(listener.accept().await.expect("a connection")));
                let memory = state.memory.clone();
                let slot = state.connections.insert(|slot, generation| {
                    let id = ConnectionId { shard: 0, slot, generation };
                    Connection::new(id, stream, Identities::new(Vec::new()), memory, Instant(0), WallTime(0))
                });
                state.connections.get_mut(slot).expect("it was inserted").out = vec![0; len];
                state.dirty.push(slot);
                state.turn.bytes += len;
            }
            state.account_unsent_responses(&options);
            let buffered = state.connections.iter_mut().map(|(_, connection)| connection.out.len());
            assert_eq!(buffered.collect::<Vec<_>>(), [1000, 0, 2000], "the largest backlog is dropped");
            assert_eq!(state.memory.buffered.get(), 3000);
        });
        shard.expect("starts").join().expect("no panic");
        drop(clients);
    }
}
