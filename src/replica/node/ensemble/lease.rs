//! The lease: until when shards may answer clients without asking the replica.
//!
//! Every member has a lease, which its leader or its quorum renews with each ping. A member that was suspended (SIGSTOP, a migrated virtual
//! machine) or partitioned may have been replaced, and its clients' sessions may have expired. Each shard checks the lease by its own
//! clock, and delays answers after it has expired until it is renewed or the member steps down.

use super::{Ensemble, Role};
use crate::replica::batch::{ReplyKind, Segment};
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::time::Instant;

impl Replica {
    /// Until when this server may answer reads and pings without hearing from its leader or quorum. A standalone server
    /// has no limit. A member without a leader has no lease, and needs none in read-only mode.
    pub fn serves_until(&self) -> Instant {
        self.ensemble.as_deref().map_or(Instant(u64::MAX), |ensemble| ensemble.lease)
    }

    /// Updates the lease at the end of a turn. It is not extended while a reconfiguration holds back committed
    /// transactions, because they may end sessions.
    pub(in crate::replica) fn update_lease(&mut self) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        let confirmed = match &ensemble.role {
            Role::Leading(leading) if leading.is_established => leading.zab.serves_until(),
            Role::Following(following) if following.is_serving => following.zab.serves_until(),
            _ => Instant(0),
        };
        let holds_back = || self.in_flight.iter().any(|batch| batch.awaits_configuration && batch.last.is_none());
        if confirmed <= ensemble.lease || !holds_back() {
            ensemble.lease = confirmed;
        }
    }

    /// After a gap in the lease, the sessions that end in `segments` may have ended long ago. Their connections are
    /// closed without the pending responses.
    pub(in crate::replica) fn close_overdue(&mut self, segments: &[Segment]) {
        if self.now.instant <= self.serves_until() || self.is_read_only() {
            return;
        }
        for reply in segments.iter().flat_map(|segment| &segment.replies).flatten() {
            if matches!(reply.kind, ReplyKind::Close | ReplyKind::Last(_)) {
                self.turn_away(reply.connection);
            }
        }
    }

    /// Warns once per expiry. Otherwise nothing would explain why clients of a lagging member wait.
    pub(super) fn log_expired_lease(&mut self, now: Now) {
        let until = self.serves_until();
        let has_expired = Instant(0) < until && until < now.instant;
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if !std::mem::replace(&mut ensemble.has_logged_expiry, has_expired) && has_expired {
            tracing::warn!(
                target: "ensemble",
                "leader or quorum is slow to respond, delaying responses to clients; check the network and tickTime"
            );
        }
    }

    /// Takes the time of an event. A member has several events per tick. If there was none for half a tick, this process was suspended, and
    /// the messages that arrive now may be old.
    pub(in crate::replica) fn time_passed(&mut self, now: Now) {
        let passed = now.instant.since(std::mem::replace(&mut self.now, now).instant);
        let Some(Ensemble { options, role, .. }) = self.ensemble.as_deref_mut() else { return };
        if passed.as_millis() > u128::from(options.tick_ms / 2) {
            match role {
                Role::Leading(leading) => leading.zab.woke_up(now.instant),
                Role::Following(following) => following.zab.renew_lease(now.instant),
                Role::Settling | Role::Looking => {}
            }
        }
    }
}
