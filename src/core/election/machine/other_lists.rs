//! Joins a leader that still has a shorter member list. See "Unlisted servers" in the protocol guide.

use std::collections::BTreeSet;

use super::Election;
use crate::ids::ServerId;
use crate::quorum::Membership;

impl Election {
    /// Whether the `supporters` are a quorum of the hand-written list in their vote, and with this server one of its own.
    /// The servers that only this list has may be unable to follow until this one does.
    pub(super) fn completes_quorum(&self, supporters: &BTreeSet<ServerId>, their_list: Option<&str>) -> bool {
        let own = self.membership();
        let with_self = supporters.iter().copied().chain([self.options.my_id]).collect::<BTreeSet<_>>();
        let is_their_quorum =
            |theirs: Membership| theirs.version == own.version && theirs.contains_quorum(supporters.iter().copied());
        own.version == 0
            && own.contains_quorum(with_self)
            && their_list.and_then(|text| Membership::parse_text(text).ok()).is_some_and(is_their_quorum)
    }
}
