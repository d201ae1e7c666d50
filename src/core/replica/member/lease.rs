//! The lease: the deadline until which shards may answer clients without asking the replica.
//!
//! The lease keeps an isolated member from giving outdated answers. A member may be cut off by a partition, or
//! suspended by SIGSTOP or a virtual machine migration. Meanwhile, the ensemble may elect a new leader and expire the
//! sessions of that member's clients.
//!
//! So every member has a lease, which its leader or its quorum renews with each ping. Each shard checks the lease by
//! its own clock. Once the lease has expired, the shard holds back its answers until the lease is renewed. If that takes
//! too long for a session, the member closes its connection (S12).

use std::time::Duration;

use super::options::MemberOptions;
use crate::replica::common::Common;
use crate::replica::message::ConnectionId;
use crate::time::Instant;

/// A running member ticks far more often than this.
const PAUSE: Duration = Duration::from_millis(200);

/// Holds the lease that was last sent to the shards, and detects when the process was suspended.
pub(crate) struct Lease {
    /// When the lease expires. `Instant(0)` if there is no lease.
    until: Instant,
    /// The same without the member's own extensions.
    confirmed: Instant,
    /// The connections whose deadline is at most this are closed. The next deadline is no earlier than `next_close`.
    closed_through: Instant,
    next_close: Instant,
    last_tick: Instant,
    /// The end of this process's last pause.
    running_since: Instant,
    /// Whether the expiry of the current lease has already been logged.
    has_logged_expiry: bool,
    last_event: Instant,
    /// The time at which the lease expired. Set only during a [`Gap`].
    gap_start: Option<Instant>,
}

/// A gap is a period of more than one tick in which this member has no lease. Its shards do not answer clients during
/// that time.
///
/// A shorter period without a lease is not a gap, because it cannot make a session expire. It only delays responses,
/// and the server treats a client that waits for a response as active.
pub(super) enum Gap {
    None,
    Open,
    /// The lease was renewed after a gap of this length.
    Closed(Duration),
}

impl Lease {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            until: Instant(0),
            confirmed: Instant(0),
            closed_through: now,
            next_close: now,
            last_tick: now,
            running_since: now,
            has_logged_expiry: false,
            last_event: now,
            gap_start: None,
        }
    }

    pub(super) const fn until(&self) -> Instant {
        self.until
    }

    /// Stores the lease that the current role has confirmed. Called at the end of each turn.
    ///
    /// While a configuration is being saved, committed transactions are held back from the shards. Some of these
    /// transactions may close sessions. The lease is not extended during that time, or the shards could keep serving
    /// the closed sessions.
    ///
    /// A lease outlasts the role that confirmed it, because the connections may do so too.
    pub(super) fn update(&mut self, confirmed: Option<Instant>, awaits_configuration: impl FnOnce() -> bool) {
        let confirmed = confirmed.unwrap_or(Instant(0));
        if confirmed > self.confirmed && !awaits_configuration() {
            (self.confirmed, self.until, self.next_close) = (confirmed, self.until.max(confirmed), confirmed);
        }
        if confirmed == Instant(0) {
            self.gap_start = None;
        }
    }

    /// Ends the lease. Call this when the member closes all its connections.
    pub(super) const fn end(&mut self) {
        (self.until, self.confirmed) = (Instant(0), Instant(0));
    }

    /// Extends a lease that is about to end, up to `longest_silence` after its confirmation. Call this at each tick if
    /// no other leader can be elected sooner. The clients would otherwise give up sessions that they keep with Apache's
    /// servers.
    ///
    /// A lease that has ended stays so. A member that was paused therefore still waits for a confirmation.
    pub(super) fn extend(&mut self, now: Instant, longest_silence: Duration, options: &MemberOptions) {
        let zab = options.zab();
        if now < self.until && self.until < now + zab.half_tick() {
            self.until = self.until.max((now + zab.ticks(1)).min(self.confirmed - zab.lease() + longest_silence));
        }
    }

    /// When [`Self::close_overdue`] is due.
    pub(super) fn timer(&self) -> Option<Instant> {
        (self.until > Instant(0)).then(|| self.until.max(self.next_close))
    }

    /// Closes the connections whose sessions could soon expire without this member knowing.
    pub(super) fn close_overdue(&mut self, common: &mut Common, options: &MemberOptions) {
        let now = common.now().instant;
        if self.timer().is_none_or(|at| now < at) {
            return;
        }
        let deadlines =
            common.pipeline().sessions().close_deadlines(self.confirmed - options.zab().lease(), options.span_max());
        let (due, later): (Vec<_>, Vec<_>) =
            deadlines.filter(|(_, at)| *at > self.closed_through).partition(|(_, at)| *at <= now);
        // Many different timeouts must not cause as many scans.
        let next = later.iter().map(|(_, at)| *at).min().map(|at| at.max(now + options.ticks(1) / 16));
        (self.closed_through, self.next_close) = (now, next.unwrap_or(Instant(u64::MAX)));
        if !due.is_empty() {
            tracing::warn!(
                target: "ensemble",
                sessions = due.len(), "no contact with a quorum, closing connections before their sessions can expire"
            );
        }
        due.into_iter().for_each(|(owner, _)| common.disconnect(ConnectionId::of(owner)));
    }

    /// Call this first at each tick.
    pub(super) fn note_tick(&mut self, now: Instant) {
        (self.running_since, self.last_tick) = (self.running_since(now), now);
    }

    /// The end of this process's last pause. The silence of others before that time proves nothing.
    pub(super) fn running_since(&self, now: Instant) -> Instant {
        if now.since(self.last_tick) > PAUSE { now } else { self.running_since }
    }

    /// Tracks gaps, which are periods without a lease. The leader calls this function at each tick, because it must not
    /// expire sessions during a gap. Returns `Gap::Open` during a gap, and [`Gap::Closed`] on the first call after the
    /// gap has ended.
    ///
    /// If a gap lasts longer than `syncLimit` ticks, this function returns `Gap::None`, and the leader expires sessions
    /// again. Without this limit, a quorum that is always too slow to renew the lease would keep dead sessions alive
    /// forever.
    pub(super) fn track_gap(&mut self, now: Instant, options: &MemberOptions) -> Gap {
        if now <= self.confirmed {
            return self.gap_start.take().map_or(Gap::None, |start| Gap::Closed(now.since(start)));
        }
        if self.confirmed > Instant(0) && now > self.confirmed + options.ticks(1) {
            self.gap_start.get_or_insert(self.confirmed);
        }
        let is_open = self.gap_start.is_some_and(|start| now <= start + options.zab().sync_timeout());
        if is_open { Gap::Open } else { Gap::None }
    }

    /// Logs one warning each time the lease expires. The warning tells the operator why the clients of a lagging member
    /// get no responses.
    pub(super) fn log_if_expired(&mut self, now: Instant) {
        let has_expired = Instant(0) < self.until && self.until < now;
        if !std::mem::replace(&mut self.has_logged_expiry, has_expired) && has_expired {
            tracing::warn!(
                target: "ensemble",
                "heartbeats from other servers are overdue, so this server is delaying responses to clients; check \
                 the network, and whether a server was paused; raise tickTime if the network is slow"
            );
        }
    }

    /// Stores the time of an event, and returns whether this process was suspended since the previous event. A running
    /// member handles several events per tick, so a gap of more than half a tick means that it was suspended.
    pub(super) fn note_event(&mut self, now: Instant, options: &MemberOptions) -> bool {
        now.since(std::mem::replace(&mut self.last_event, now)).as_millis() > u128::from(options.zab().tick_ms / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Seed 30066 of the simulator: the shards kept serving a session whose end was held back.
    #[test]
    fn a_lease_can_end_but_not_grow_while_commits_wait_for_a_configuration() {
        let mut lease = Lease::new(Instant(1));
        for (confirmed, is_waiting, until) in [(Some(5), false, 5), (Some(9), true, 5), (None, true, 5)] {
            lease.update(confirmed.map(Instant), || is_waiting);
            assert_eq!(lease.until(), Instant(until));
        }
        lease.end();
        assert_eq!(lease.until(), Instant(0));
    }
}
