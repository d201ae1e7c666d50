//! The lease: until when shards may answer clients without asking the replica.
//!
//! Every member has a lease, which its leader or its quorum renews with each ping. A member that was suspended (SIGSTOP, a migrated virtual
//! machine) or partitioned may have been replaced, and its clients' sessions may have expired. Each shard checks the lease by its own
//! clock, and delays answers after it has expired until it is renewed or the member steps down.

use super::{Ensemble, Role};
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::time::Instant;

impl Replica {
    /// Until when this server may answer reads and pings without hearing from its leader or quorum. A standalone server
    /// has no limit. A member without a leader has no lease, and needs none in read-only mode.
    pub fn serves_until(&self) -> Instant {
        match self.ensemble.as_deref().map(|ensemble| &ensemble.role) {
            None => Instant(u64::MAX),
            Some(Role::Leading(leading)) if leading.is_established => leading.zab.serves_until(),
            Some(Role::Following(following)) if following.is_serving => following.zab.serves_until(),
            Some(_) => Instant(0),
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
