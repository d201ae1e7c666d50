//! The leader's lease: the time until which it may answer reads without asking a quorum.
//!
//! The lease limits how stale those reads can be. For example, a new leader may take over and end a client's session
//! without the old leader's knowledge. The old leader then stops answering that client when its lease ends.
//!
//! The lease counts from the time when the leader sent the newest ping that a quorum has answered. An answer
//! proves only that the follower still followed this leader when the ping was sent. Counting from when the leader reads
//! the answers would be unsafe. The answers may have waited in the socket while the leader's process was suspended.
//!
//! Only answers to pings renew the lease, because other packets may have waited in a backlog for an unknown time.

use std::collections::VecDeque;

use super::link::{Handshake, Link};
use super::{Leader, LinkId};
use crate::ids::{SessionId, Zxid};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::wire::timing::Timing;

/// What a leader knows of a learner that may have client connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Grant {
    /// The learner's connection.
    pub link: LinkId,
    /// Its last lease began no later than this.
    pub granted: Instant,
    /// Up to when it has reported the activity of its clients.
    pub reported: Instant,
    /// An Apache learner closes all its connections when it loses its leader, and knows no EVICT.
    pub is_apache: bool,
}

/// The send times of the pings. The leader uses them to determine when a quorum last confirmed its leadership.
#[derive(Debug, Default)]
pub(super) struct PingTimes {
    /// The number and send time of each ping that no quorum has answered yet, oldest first.
    open: VecDeque<(u64, Instant)>,
    /// The send time of the newest ping that a quorum has answered. At that time, a quorum still followed this
    /// leader.
    confirmed_at: Option<Instant>,
}

impl PingTimes {
    pub(super) fn began(&mut self, number: u64, now: Instant) {
        self.open.push_back((number, now));
    }

    /// Records that a quorum has answered the ping `number`. This also confirms all earlier pings.
    pub(super) fn confirmed(&mut self, number: u64) {
        while let Some((_, began)) = self.open.pop_front_if(|(open, _)| *open <= number) {
            self.confirmed_at = self.confirmed_at.max(Some(began));
        }
    }
}

impl Leader {
    /// The time until which this leader may answer reads. The result is in the past if the leader has no valid lease. A
    /// quorum must then confirm the leader before it answers reads.
    pub fn serves_until(&self) -> Instant {
        self.pings.times.confirmed_at.map_or(Instant(0), |confirmed_at| confirmed_at + self.options.settings.lease())
    }

    /// The last time at which a quorum is known to have followed this leader.
    pub const fn confirmed_at(&self) -> Option<Instant> {
        self.pings.times.confirmed_at
    }

    /// Whether the followers would replace this leader before `syncLimit` if it fell silent. They do not if that is turned
    /// off, or if an Apache server could win. It would expire sessions while this leader's lease still runs (S12).
    pub fn can_fail_over(&self) -> bool {
        let is_ours = |id| self.features.reported.get(&id).is_none_or(|reported| reported.is_ours());
        self.options.settings.failover().is_some() && self.membership().participants().all(|voter| is_ours(voter.id))
    }

    /// The learners that may have client connections.
    pub fn grants(&self) -> impl Iterator<Item = Grant> {
        self.links.iter().filter_map(|(id, link)| self.grant_of(*id, link))
    }

    pub(super) fn grant_of(&self, id: LinkId, link: &Link) -> Option<Grant> {
        let is_apache = self.is_apache(link.server);
        // An Apache learner asks for no lease. It serves until it has heard nothing for `syncLimit`.
        let granted = if is_apache { (link.stage == Handshake::Serving).then_some(self.now) } else { link.granted };
        Some(Grant { link: id, granted: granted?, reported: link.reported - link.report_lag, is_apache })
    }

    /// Until then, a member that has not joined may serve on a lease of an earlier leader with longer times. Some member
    /// of this leader's quorum has confirmed that leader last, and has reported its times.
    pub const fn earlier_hold(&self) -> Instant {
        self.options.earlier_hold
    }

    pub(super) fn note_timing(&mut self, now: Instant, id: LinkId, timing: Timing) {
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        link.report_lag = timing.tick.saturating_sub(self.options.settings.ticks(1)) / 4;
        if self.options.configurations.is_participant(link.server) {
            self.options.earlier_hold = self.options.earlier_hold.max(now + timing.earlier_hold);
        }
    }

    /// Call this before the learner gets its first ping, so that it knows what its answers confirm.
    pub(super) fn send_terms(&mut self, link: LinkId) {
        if self.learner_has(link, Capabilities::TERMS) {
            let terms = self.options.settings.terms().to_bytes();
            self.send(link, QuorumPacket::with_data(PacketType::TERMS, Zxid::ZERO, terms));
        }
    }

    /// The time of the next regular ping. Sessions expire at whole ticks of the clock, and need a report from after that
    /// time. So the pings keep to the half ticks of the clock.
    pub(super) fn half_tick_after(&self, now: Instant) -> Instant {
        let period = u64::from(self.options.settings.tick_ms.max(1)) * 500;
        Instant((now.0 / period + 1) * period)
    }

    /// Whether the next regular confirmation by a quorum is due.
    pub(super) fn is_confirmation_due(&self) -> bool {
        self.pings.times.confirmed_at.is_some_and(|at| self.now > at + self.options.settings.half_tick())
    }

    /// Answers the learners' requests to renew their leases. An answer tells the learner that it is still up to date.
    ///
    /// The leader answers a request only after a quorum has confirmed its leadership with a recent ping.
    /// Otherwise the learner's lease could last much longer than the leader's own, while a new leader takes over.
    ///
    /// A ping is recent if it was sent after the request arrived, or at most a quarter tick before. If there is no such
    /// ping yet, the leader sends one.
    ///
    /// The learner must have answered a ping too. If it left before that, it would hold every session without an owner.
    pub(super) fn answer_lease_requests(&mut self) {
        if self.links.values().all(|link| link.lease_requests.is_empty()) {
            return;
        }
        let quarter_tick = self.options.settings.half_tick() / 2;
        let covers =
            |number: Option<Instant>, asked: Instant| number.is_some_and(|number| asked <= number + quarter_tick);
        let confirmed_at = self.pings.times.confirmed_at;
        let can_fail_over = self.can_fail_over();
        for id in self.links_in(Handshake::Serving) {
            while let Some(link) = self.links.get_mut(&id).filter(|link| link.has_reported())
                && let Some(asked) = link.lease_requests.pop_front_if(|asked| covers(confirmed_at, *asked))
            {
                link.granted = Some(asked);
                self.revalidated(id, SessionId::NONE, can_fail_over);
            }
        }
        let newest_ping = self.pings.times.open.back().map(|(_, began)| *began);
        let needs_ping =
            |link: &Link, asked| if link.has_reported() { !covers(newest_ping, asked) } else { link.pings.is_empty() };
        if self.links.values().any(|link| link.lease_requests.back().is_some_and(|asked| needs_ping(link, *asked))) {
            self.ping_all();
        }
    }
}
