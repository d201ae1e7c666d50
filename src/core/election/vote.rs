//! A vote in a leader election, and the rules for which of two votes is better and whether they agree.
//!
//! Sources: Apache's `Vote` and `FastLeaderElection.totalOrderPredicate`.

use crate::ids::{ServerId, Zxid};
use crate::quorum::Membership;
use crate::wire::election::{Notification, ServerState};

/// A server's vote. During an election, it names the candidate that the server supports. After the election, it names
/// the elected leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Vote {
    /// The server that this vote is for: a candidate during an election, and the leader afterwards.
    pub leader: ServerId,
    /// The last zxid in the candidate's log at the time when it became a candidate.
    pub zxid: Zxid,
    /// The epoch of the candidate's history. Once the candidate is the established leader, this is the new epoch that
    /// it leads (ZOOKEEPER-1732).
    pub peer_epoch: i64,
    /// The round in which the vote was given.
    pub election_epoch: i64,
    /// The voter's state.
    pub state: ServerState,
    /// The format version of the notification that carried the vote, or 0 for this server's own votes.
    pub version: i32,
}

impl Vote {
    /// The vote in a notification.
    pub(super) fn of(notification: &Notification) -> Self {
        Self {
            leader: notification.leader,
            zxid: notification.zxid,
            peer_epoch: notification.peer_epoch,
            election_epoch: notification.election_epoch,
            state: notification.state,
            version: notification.version,
        }
    }

    /// Sort key for candidates: the newer epoch wins, then the longer history, then the higher id.
    pub(super) const fn rank(&self) -> (i64, Zxid, ServerId) {
        (self.peer_epoch, self.zxid, self.leader)
    }

    /// Whether this vote's candidate is better than `other`'s. A server with weight 0 is never better
    /// (`totalOrderPredicate`).
    pub(super) fn is_better_than(&self, other: &Self, membership: &Membership) -> bool {
        membership.weight(self.leader) != 0 && self.rank() > other.rank()
    }

    /// Whether two votes count towards the same quorum (`Vote.equals`).
    ///
    /// During an election, both votes must have the same candidate, epoch, zxid and round.
    ///
    /// If both servers already have a leader, only the leader and the epoch must match. The zxid and round may differ,
    /// because each server keeps them from the election in which it joined (ZOOKEEPER-1805).
    ///
    /// There is one exception: the old, unversioned notification format cannot report the epoch that the leader
    /// established (ZOOKEEPER-1732). So if exactly one of the two votes has that format, only the leader must match.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        if self.leader != other.leader {
            return false;
        }
        if self.state == ServerState::Looking || other.state == ServerState::Looking {
            return self.rank() == other.rank() && self.election_epoch == other.election_epoch;
        }
        (self.version > 0) != (other.version > 0) || self.peer_epoch == other.peer_epoch
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(leader: i64, zxid: i64, peer_epoch: i64) -> Vote {
        let state = ServerState::Looking;
        Vote { leader: ServerId(leader), zxid: Zxid(zxid), peer_epoch, election_epoch: 1, state, version: 2 }
    }

    /// ZOOKEEPER-1082: a history's epoch takes precedence over its length.
    #[test]
    fn votes_are_ordered_by_epoch_then_zxid_then_id_1082() {
        let members = Membership::parse_text("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2").unwrap();
        let ascending = [vote(3, 9, 0), vote(2, 1, 1), vote(3, 1, 1), vote(1, 2, 1), vote(1, -5, 2)];
        for (place, one) in ascending.iter().enumerate() {
            for (other_place, other) in ascending.iter().enumerate() {
                assert_eq!(one.is_better_than(other, &members), place > other_place, "{one:?} {other:?}");
            }
        }
    }

    #[test]
    fn a_candidate_of_weight_0_is_never_better() {
        let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\ngroup.1=1:2:3\nweight.3=0";
        let members = Membership::parse_text(text).unwrap();
        assert!(!vote(3, 9, 9).is_better_than(&vote(1, 1, 1), &members));
        assert!(vote(1, 1, 1).is_better_than(&vote(3, 1, 0), &members));
        // A server that is in no group is never the better candidate either.
        assert!(!vote(4, 9, 9).is_better_than(&vote(1, 1, 1), &members));
    }

    /// Tests which votes count as agreeing with each other, during and after an election (ZOOKEEPER-1732,
    /// ZOOKEEPER-1805).
    #[test]
    fn vote_agreement_during_and_after_an_election_1732_1805() {
        let looking = vote(1, 5, 3);
        let established = Vote { state: ServerState::Following, ..looking };
        let leading = Vote { state: ServerState::Leading, ..looking };
        for change in [
            Vote { zxid: Zxid(6), ..established },
            Vote { election_epoch: 7, ..established },
            Vote { version: 1, ..established },
        ] {
            assert!(change.agrees_with(&leading) && leading.agrees_with(&change), "{change:?}");
        }
        assert!(!Vote { peer_epoch: 4, ..established }.agrees_with(&leading));
        assert!(Vote { peer_epoch: 4, version: 0, ..established }.agrees_with(&leading));
        assert!(!Vote { leader: ServerId(2), version: 0, ..established }.agrees_with(&leading));

        assert!(established.agrees_with(&looking));
        for change in [
            Vote { zxid: Zxid(6), ..looking },
            Vote { election_epoch: 7, ..looking },
            Vote { peer_epoch: 4, version: 0, ..looking },
        ] {
            assert!(!change.agrees_with(&looking) && !established.agrees_with(&change), "{change:?}");
        }
    }
}
