//! Chooses the followers through which an observer joins if `observerMasterPort` is set. See "Observer masters" in the
//! protocol guide.

use crate::ids::ServerId;
use crate::quorum::Membership;
use crate::replica::member::context::Context;

/// One in this many attempts goes to the leader itself. No master may be usable, and only the leader can show that the
/// observer has diverged.
const ATTEMPTS_PER_CYCLE: u32 = 4;

/// The masters for this observer's next attempt, in the order in which to try them. Empty if it dials the leader.
pub(super) fn choose(cx: &Context<'_>, leader: ServerId) -> Vec<ServerId> {
    let my_id = cx.options.my_id();
    // A new leader may need an observer that is about to vote, and no master listens before that leader is established.
    let is_promoted = cx.configurations.last_seen().is_some_and(|next| next.is_participant(my_id));
    if !cx.options.has_observer_masters() || is_promoted {
        return Vec::new();
    }
    in_turn(cx.configurations.active(), my_id, leader, cx.backoff.failed_joins())
}

/// Observers with adjacent ids start with different masters, and each failure moves on to the next master.
fn in_turn(membership: &Membership, my_id: ServerId, leader: ServerId, failed_joins: u32) -> Vec<ServerId> {
    let mut masters: Vec<_> = membership.participants().map(|voter| voter.id).filter(|id| *id != leader).collect();
    if masters.is_empty() || failed_joins % ATTEMPTS_PER_CYCLE == ATTEMPTS_PER_CYCLE - 1 {
        return Vec::new();
    }
    let failed_masters = failed_joins - failed_joins / ATTEMPTS_PER_CYCLE;
    let first = (my_id.0.unsigned_abs() + u64::from(failed_masters)) % masters.len() as u64;
    masters.rotate_left(first as usize);
    masters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_follower_comes_first_in_turn_and_the_leader_is_the_last_resort() {
        let text: Vec<_> = (1..=5).map(|id| format!("server.{id}=host{id}:1:2")).collect();
        let membership = Membership::parse_text(&text.join("\n")).unwrap();
        let first = |my_id, failed| in_turn(&membership, ServerId(my_id), ServerId(3), failed).first().map(|id| id.0);
        let attempts: Vec<_> = (0..6).map(|failed| first(8, failed)).collect();
        assert_eq!(attempts, [Some(1), Some(2), Some(4), None, Some(5), Some(1)]);
        assert_eq!(first(9, 0), Some(2));
        let alone = Membership::parse_text(&text[2]).unwrap();
        assert!(in_turn(&alone, ServerId(8), ServerId(3), 0).is_empty());
    }
}
