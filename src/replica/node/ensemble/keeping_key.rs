//! The key from which session passwords are derived, in an ensemble (see `session::password` for its use).
//!
//! The leader activates a key when every member has connected and can use it. When a server connects that cannot (an Apache server, or an
//! earlier release), the leader withdraws the key. Each member then closes the connections whose clients received passwords derived from
//! it. The clients connect again, keep their sessions, and receive Apache's passwords. The new server waits for that, unless it is needed for a
//! quorum (`zab::leader::keys`).
//!
//! All of this follows from the replicated state, so a new leader goes on where the last one stopped.

use crate::pipeline::Sink;
use crate::replica::batch::ReplyKind;
use crate::replica::event::Now;
use crate::replica::message::ConnectionId;
use crate::replica::node::Replica;
use crate::wire::session_key::KeyUse;
use crate::zab::KeyPlan;

impl Replica {
    /// On a leader: activates or withdraws the key as the members require. Call it when a member connects, and
    /// periodically because the configuration may change.
    pub(in crate::replica) fn keep_key(&mut self, now: Now) {
        let own = self.pipeline.key_use();
        let is_in_use = self.pipeline.view().uses_session_key();
        let plan = if self.ensemble.is_none() {
            // Clients receive Apache's passwords now, and the next start may use the key again.
            (own == KeyUse::Unable && is_in_use).then_some(KeyPlan::Withdraw)
        } else if self.pipeline.is_leading() && self.pipeline.has_to_withdraw_key() {
            Some(KeyPlan::Withdraw)
        } else {
            self.leading().and_then(|leading| leading.zab.plan_key(now.instant, own, is_in_use))
        };
        let Some(plan) = plan else { return };
        if !self.may_decide(now) || !self.room_for(self.pipeline.create_len_bound(), 0) {
            return;
        }
        let frame_start = self.open.frames.len();
        let mut sink = Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
        let done = match plan {
            KeyPlan::Use => self.pipeline.bring_key_into_use(now.wall, &mut sink),
            KeyPlan::Withdraw => self.pipeline.withdraw_key(now.wall, &mut sink),
        };
        self.open.frames.truncate(frame_start);
        if done.logged {
            self.booked(done.zxid);
        }
        if let Some(leading) = self.leading() {
            leading.zab.key_proposed(plan);
        }
        match plan {
            KeyPlan::Use => tracing::info!(
                target: "ensemble",
                zxid = %done.zxid, "session password key activated, all members support it"
            ),
            // No connections to close. If the key is not in use, this only informs a learner that missed the
            // withdrawal.
            KeyPlan::Withdraw if !is_in_use || self.ensemble.is_none() => {}
            KeyPlan::Withdraw => {
                tracing::info!(
                    target: "ensemble",
                    "session password key withdrawn, closing connections so that clients get Apache's passwords: a server does not support the \
                     key, or has zoo.sessionPasswords=apache"
                );
                self.close_by_key();
            }
        }
    }

    /// The key was withdrawn: closes the connections here whose clients received passwords derived from it.
    pub(super) fn close_by_key(&mut self) {
        for owner in self.pipeline.owners_by_key() {
            if owner.as_learner().is_none() {
                self.open.reply(ConnectionId::of(owner), ReplyKind::Close);
            }
        }
    }
}
