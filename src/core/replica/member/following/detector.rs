//! Decides when a follower gives up a silent leader before `syncLimit`. See "A silent leader" in the protocol guide.
//!
//! The follower leaves if an answer is overdue, and enough others agree. A false alarm closes no connection.
//!
//! The *limit* is `zoo.failover`, but at least four usual round trips.
//!
//! 1. **Has an answer been missing for that long?** The follower then *suspects* the leader. Every lease request is a
//!    probe, which a live leader answers without its disk. If a forwarded request has waited for a quarter of the
//!    limit, the follower probes at once. Any packet but a ping is a sign of life, and restarts the clock. So does a
//!    pause of the follower itself. An idle ensemble sends nothing extra, and notices up to half a tick later.
//! 2. **Do enough others agree?** The follower repeats its vote with a mark, first when the probe is overdue, and then
//!    while it suspects the leader. Each receiver probes at once. A suspicion lapses after 1 s. A voter that has left
//!    the leader counts as one that suspects it. The follower leaves when these voters are a quorum, so one bad link
//!    deposes nobody. An observer asks the voters in the same way, and leaves when they do.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::ServerId;
use crate::time::Instant;
use crate::wire::election::Suspicion;

/// Another voter's suspicion lapses after this time, unless it is repeated.
const LAPSE: Duration = Duration::from_secs(1);
const REPEAT: Duration = Duration::from_millis(250);

/// What the follower must do after [`Detector::judge`].
#[derive(Clone, Copy)]
pub(super) struct Duties {
    probe: bool,
    notify: bool,
}

impl Duties {
    /// Whether it must send a lease request at once.
    pub(super) const fn must_probe(self) -> bool {
        self.probe
    }

    /// Whether it must send its vote, which carries its suspicion, to the other voters.
    pub(super) const fn must_notify(self) -> bool {
        self.notify
    }
}

/// One follower's view of its leader.
pub(super) struct Detector {
    /// The leader's last sign of life.
    heard: Instant,
    /// Since when some forwarded request has been unanswered.
    requested: Option<Instant>,
    suspicion: Suspicion,
    notified: Instant,
    /// The other voters that would not miss this leader, each with the time at which that lapses.
    agreeing: BTreeMap<ServerId, Instant>,
    timer: Option<Instant>,
}

impl Detector {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            heard: now,
            requested: None,
            suspicion: Suspicion::None,
            notified: now,
            agreeing: BTreeMap::new(),
            timer: None,
        }
    }

    pub(super) const fn heard(&self) -> Instant {
        self.heard
    }

    pub(super) const fn suspicion(&self) -> Suspicion {
        self.suspicion
    }

    /// When the verdict may change without any event.
    pub(super) const fn timer(&self) -> Option<Instant> {
        self.timer
    }

    pub(super) const fn note_sign_of_life(&mut self, now: Instant) {
        self.heard = now;
    }

    pub(super) fn note_request(&mut self, now: Instant) {
        self.requested.get_or_insert(now);
    }

    /// Notes that no forwarded request is unanswered.
    pub(super) const fn forget_requests(&mut self) {
        self.requested = None;
    }

    /// Notes whether `voter` suspects the leader too, or has left it.
    pub(super) fn note_voter(&mut self, now: Instant, voter: ServerId, agrees: bool) {
        self.agreeing.insert(voter, if agrees { now + LAPSE } else { now });
    }

    /// Notes that `voter` serves in a later epoch. It never returns to this leader, and does not repeat its vote.
    pub(super) fn note_successor_of(&mut self, voter: ServerId) {
        self.agreeing.insert(voter, Instant(u64::MAX));
    }

    /// The other voters that agree now.
    pub(super) fn agreeing(&self, now: Instant) -> impl Iterator<Item = ServerId> {
        self.agreeing.iter().filter(move |(_, until)| now < **until).map(|(voter, _)| *voter)
    }

    /// Updates the suspicion. `probed` is when the oldest unanswered lease request was sent. The time before `running_since`
    /// does not count, because this process was paused.
    pub(super) fn judge(
        &mut self,
        now: Instant,
        running_since: Instant,
        probed: Option<Instant>,
        limit: Duration,
    ) -> Duties {
        let asked = self.requested.into_iter().chain(probed).min();
        let Some(since) = asked.map(|asked| asked.max(self.heard).max(running_since)) else {
            self.timer = None;
            return Duties { probe: false, notify: self.change_to(now, Suspicion::None) };
        };
        // A request may just wait for a disk. The answer to a probe does not, so the probe gets a moment of its own.
        let overdue = since + limit / 4;
        let doubted = overdue.max(probed.unwrap_or(now) + limit / 16);
        let suspected = doubted.max(since + limit);
        let suspicion = match now {
            _ if now >= suspected => Suspicion::Firm,
            _ if now >= doubted => Suspicion::Overdue,
            _ => Suspicion::None,
        };
        self.timer = [overdue, doubted, suspected].into_iter().filter(|at| *at > now).min();
        Duties { probe: now >= overdue && probed.is_none(), notify: self.change_to(now, suspicion) }
    }

    /// Returns whether the other voters must be told.
    fn change_to(&mut self, now: Instant, suspicion: Suspicion) -> bool {
        let is_repeated = suspicion == Suspicion::Firm && now >= self.notified + REPEAT;
        let is_due = std::mem::replace(&mut self.suspicion, suspicion) != suspicion || is_repeated;
        if is_due {
            self.notified = now;
        }
        is_due
    }
}
