//! Pauses a shard's client connections while the server has no valid lease.
//!
//! A member of an ensemble answers its clients only while its lease lasts ([`Replica::serves_until`]). The lease is
//! needed because a suspended or partitioned member does not know whether its clients' sessions are still alive.
//!
//! Every shard has a copy of the lease. The shard checks that copy before it executes a connection's requests, and
//! before each write to a socket. While the member has no lease, requests and answers stay in their buffers.
//!
//! [`Replica::serves_until`]: crate::replica::Replica::serves_until

use std::mem;

use super::Shard;
use super::connection::{Resource, Sending};
use crate::replica::message::ServingState;
use crate::time::Instant;

const FOREVER: Instant = Instant(u64::MAX);

/// What a shard knows of the lease.
pub(crate) struct LeaseCopy {
    until: Instant,
    /// A later lease, which counts once the shard has the messages that the replica sent before it.
    offered: Instant,
    /// Whether the replica's own lease was found expired. If so, no session gets output until the renewal.
    is_expired: bool,
}

impl LeaseCopy {
    /// A leader or learner starts without a lease, and must fetch one. The other roles need none.
    pub(crate) const fn new(serving_state: ServingState) -> Self {
        let until = match serving_state {
            ServingState::Leading | ServingState::Following | ServingState::Observing => Instant(0),
            ServingState::Standalone | ServingState::ReadOnly | ServingState::Looking => FOREVER,
        };
        Self { until, offered: until, is_expired: false }
    }

    #[inline]
    pub(crate) fn covers(&self, now: Instant) -> bool {
        now <= self.until
    }

    pub(crate) const fn is_expired(&self) -> bool {
        self.is_expired
    }
}

impl Shard {
    /// Returns whether responses may leave now. Once that is false, it stays so until [`Self::inbox_drained`].
    #[inline]
    pub(crate) fn check_lease(&mut self) -> bool {
        if self.lease.until != FOREVER && !self.lease.is_expired {
            let now = self.clock.now();
            self.lease.is_expired = !self.lease.covers(now) && now > self.shared.lease.poll(now);
        }
        !self.lease.is_expired
    }

    /// Whether the shard needs a lease, and the replica has granted one. The replica may have closed sessions before
    /// that. So the host must pass on all messages that are in the inbox now, and then call [`Self::inbox_drained`].
    #[inline]
    pub fn wants_inbox(&mut self) -> bool {
        if !self.lease.is_expired && !self.schedule.is_awaited(Resource::Lease) {
            return false;
        }
        let now = self.clock.now();
        self.lease.offered = self.shared.lease.poll(now);
        now <= self.lease.offered
    }

    /// Renews the lease after [`Self::wants_inbox`], and ends the turn.
    pub fn inbox_drained(&mut self) {
        self.lease.until = self.lease.offered;
        if mem::take(&mut self.lease.is_expired) {
            for connection in self.connections.values_mut().filter(|connection| connection.sending == Sending::Withheld)
            {
                connection.sending = Sending::Ready;
                connection.mark_dirty(&mut self.dirty);
            }
        }
        self.end_turn();
    }

    /// Whether requests wait for a version that the replica has announced. It is nearly always in the inbox by now.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.schedule.is_awaited(Resource::Version)
    }
}
