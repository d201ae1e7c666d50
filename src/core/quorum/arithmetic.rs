//! Quorum rules: simple majority, and groups with weights.
//!
//! Safety depends on one property: any two quorums of a configuration share a server.
//!
//! The rules follow Apache's `QuorumMaj`, `QuorumHierarchical` and `SyncedLearnerTracker`. As in
//! `SyncedLearnerTracker`, only acknowledgments from voters count. For this purpose, the caller passes the set of
//! voters to every quorum check.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::ServerId;

/// How quorums are counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quorums {
    /// More than half of the participants.
    Majority,
    /// A quorum needs more than half of the groups. A group counts if the servers that agree hold more than half of
    /// that group's weight.
    Hierarchical {
        /// Group of each server.
        groups: BTreeMap<ServerId, i64>,
        /// Weight of each server; every participant has one.
        weights: BTreeMap<ServerId, i64>,
    },
}

impl Quorums {
    /// Returns the weight of a server. A server with weight 0 cannot lead. With majority quorums, every weight is 1.
    /// With hierarchical quorums, a server that is missing from `weights` has weight 0, whereas Apache throws a null
    /// pointer exception.
    pub fn weight(&self, id: ServerId) -> i64 {
        match self {
            Self::Majority => 1,
            Self::Hierarchical { weights, .. } => weights.get(&id).copied().unwrap_or(0),
        }
    }

    /// Whether the servers in `acks` form a quorum. Servers that are not in `voters` are ignored.
    ///
    /// In a hierarchy, a group's total weight includes all its servers, even non-voters. A group with weight 0 is
    /// ignored and does not count towards the number of groups.
    pub fn contains_quorum(&self, voters: &BTreeSet<ServerId>, acks: impl IntoIterator<Item = ServerId>) -> bool {
        let acks: BTreeSet<_> = acks.into_iter().filter(|id| voters.contains(id)).collect();
        match self {
            Self::Majority => acks.len() > voters.len() / 2,
            Self::Hierarchical { groups, .. } => {
                let mut of_group = BTreeMap::<i64, (i64, i64)>::new();
                for (&id, &group) in groups {
                    let (whole, acked) = of_group.entry(group).or_default();
                    let weight = self.weight(id);
                    *whole = whole.saturating_add(weight);
                    if acks.contains(&id) {
                        *acked = acked.saturating_add(weight);
                    }
                }
                of_group.retain(|_, (whole, _)| *whole != 0);
                let agree = of_group.values().filter(|(whole, acked)| *acked > whole / 2).count();
                agree > of_group.len() / 2
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[i64]) -> BTreeSet<ServerId> {
        ids.iter().copied().map(ServerId).collect()
    }

    fn list(ids: &[i64]) -> impl Iterator<Item = ServerId> {
        ids.iter().copied().map(ServerId)
    }

    fn hierarchy(groups: &[&[i64]], weights: &[(i64, i64)]) -> (Quorums, BTreeSet<ServerId>) {
        let mut of_server = BTreeMap::new();
        for (index, members) in groups.iter().enumerate() {
            for &id in *members {
                of_server.insert(ServerId(id), index as i64 + 1);
            }
        }
        let mut of_weight: BTreeMap<_, _> = of_server.keys().map(|id| (*id, 1)).collect();
        of_weight.extend(weights.iter().map(|&(id, weight)| (ServerId(id), weight)));
        let voters = of_server.keys().copied().collect();
        (Quorums::Hierarchical { groups: of_server, weights: of_weight }, voters)
    }

    #[test]
    fn majority_is_more_than_half_of_the_voters() {
        let quorums = Quorums::Majority;
        for (voters, acks, decides) in [
            (&[1, 2, 3][..], &[1, 2][..], true),
            (&[1, 2, 3], &[1], false),
            (&[1, 2, 3, 4], &[1, 2], false),
            (&[1, 2, 3, 4], &[1, 2, 4], true),
            // Non-voters and duplicates do not count.
            (&[1, 2, 3], &[1, 4, 5], false),
            (&[1, 2, 3], &[1, 1, 1], false),
            (&[1], &[1], true),
            (&[], &[], false),
        ] {
            assert_eq!(quorums.contains_quorum(&ids(voters), list(acks)), decides, "{voters:?} {acks:?}");
        }
    }

    #[test]
    fn a_hierarchical_quorum_needs_a_weight_majority_in_a_majority_of_groups() {
        let (quorums, voters) = hierarchy(&[&[1, 2, 3], &[4, 5, 6], &[7, 8, 9]], &[]);
        for (acks, decides) in [
            (&[1, 2, 4, 5][..], true),
            (&[1, 4, 7], false),
            (&[1, 2, 3, 4, 7], false),
            (&[1, 2, 3, 4, 5], true),
            (&[], false),
        ] {
            assert_eq!(quorums.contains_quorum(&voters, list(acks)), decides, "{acks:?}");
        }
    }

    #[test]
    fn servers_and_groups_of_weight_0_do_not_count() {
        let (quorums, voters) = hierarchy(&[&[1, 2, 3], &[4, 5, 6], &[7, 8, 9]], &[(7, 0), (8, 0), (9, 0), (6, 0)]);
        // Group 3 has weight 0, so both other groups must agree. Servers 4 and 5 hold all the weight of group 2.
        assert!(quorums.contains_quorum(&voters, list(&[1, 2, 4, 5])));
        assert!(!quorums.contains_quorum(&voters, list(&[1, 2, 7, 8, 9])));
        assert!(!quorums.contains_quorum(&voters, list(&[1, 2, 4, 6])));
        assert_eq!((quorums.weight(ServerId(6)), quorums.weight(ServerId(1)), quorums.weight(ServerId(99))), (0, 1, 0));
        assert_eq!(Quorums::Majority.weight(ServerId(99)), 1);
    }

    #[test]
    fn an_observer_adds_to_its_groups_weight_but_its_ack_does_not_count() {
        let (quorums, mut voters) = hierarchy(&[&[1, 2, 3]], &[(3, 2)]);
        voters.remove(&ServerId(3));
        // The observer has weight 2, and each of the two voters has weight 1. So the voters hold only half of the
        // group's weight, which is not a quorum.
        assert!(!quorums.contains_quorum(&voters, list(&[1, 2, 3])));
    }

    /// Checks that every pair of quorums has a server in common. The test uses six servers, both with majority quorums
    /// and with three groups under several assignments of weights.
    #[test]
    fn any_two_quorums_share_a_server() {
        for weights in [vec![], vec![(1, 0)], vec![(1, 3), (4, 0)], vec![(5, 0), (6, 0)], vec![(2, 2), (3, 5)]] {
            let (quorums, voters) = hierarchy(&[&[1, 2, 3], &[4], &[5, 6]], &weights);
            for quorums in [quorums, Quorums::Majority] {
                let sets: Vec<Vec<ServerId>> = (0_u32..64)
                    .map(|bits| list(&[1, 2, 3, 4, 5, 6]).filter(|id| bits >> (id.0 - 1) & 1 == 1).collect())
                    .filter(|set: &Vec<_>| quorums.contains_quorum(&voters, set.iter().copied()))
                    .collect();
                assert!(!sets.is_empty());
                for one in &sets {
                    for other in &sets {
                        assert!(one.iter().any(|id| other.contains(id)), "{quorums:?}: {one:?} {other:?}");
                    }
                }
            }
        }
    }
}
