//! Tells the leader who vouches for a server that its configuration lacks. See "Unlisted servers" in the protocol guide.

use super::Leading;
use crate::quorum::Membership;
use crate::replica::event::LinkId;
use crate::replica::member::context::Context;

impl Leading {
    /// Call this when another voter's list has changed.
    pub(crate) fn update_vouched(&mut self, cx: &Context<'_>) {
        let vouched = cx.carryover.listed_by_others().chain(self.invited.iter().copied());
        self.zab.set_vouched(cx.now(), vouched.collect());
    }

    /// Lets the servers of a `wanted` configuration synchronize, so that the operator's next attempt succeeds.
    pub(super) fn invite(&mut self, cx: &Context<'_>, wanted: &Membership) {
        let is_new = |server: &_| !cx.configurations.current().is_member(*server);
        self.invited = wanted.members.keys().copied().filter(is_new).collect();
        self.update_vouched(cx);
    }

    pub(super) fn log_non_member(&self, link: LinkId) {
        let Some(peer) = self.links.peer(link) else { return };
        if let Some(server) = self.zab.unlisted(link) {
            tracing::warn!(
                target: "ensemble",
                server = server.0, %peer,
                "a server that no voter lists has connected, and gets no data. To add it, run reconfig, or restart a voter \
                 with its server.N line; otherwise, stop it"
            );
        } else if let Some(server) = self.zab.non_member(link) {
            tracing::warn!(
                target: "ensemble",
                server = server.0, %peer,
                "a server that is not in this leader's configuration has connected, and follows without a vote. This \
                 is normal while the ensemble grows or shrinks; otherwise, restrict access to the quorum port"
            );
        }
    }
}
