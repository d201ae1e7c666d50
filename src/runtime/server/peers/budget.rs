//! Limits the total size of the send queues of non-voting learners. Observers have one limit. Non-members, which
//! are not listed in any configuration, have another.
//!
//! Each connection queues its own copy of every commit, and of all but the long runs of proposals. If many learners stop reading, these copies use a
//! lot of memory, even with a limit per connection. That is why each of the two groups has a shared budget. Unknown
//! servers cannot use the observers' budget, and neither group affects the limits of voters.
//!
//! All queues together must also fit into the memory that is left.

use zoo_core::replica::LearnerRank;
use zoo_core::replica::event::LinkId;

/// The shared limit on the bytes queued for all non-members. By default, the leader also keeps this many bytes of
/// recent transactions in memory. So a server that is disconnected for exceeding the limit can usually catch up with a
/// DIFF.
pub(super) const UNKNOWN_BYTES_MAX: usize = 64 << 20;

/// The size of one learner's send queue.
pub(super) struct Queue {
    pub(super) link: LinkId,
    pub(super) rank: LearnerRank,
    pub(super) bytes: usize,
}

/// Returns the links to close because too many bytes are queued for sending. All observers share one budget for queued
/// bytes, and all non-members share another. If a group exceeds its budget, this function picks the links with the
/// longest queues until the remaining queues fit. It never picks a voter's link, because each voter has its own limit.
pub(super) fn excess(mut queues: Vec<Queue>, unknown_max: usize, observers_max: usize) -> Vec<LinkId> {
    queues.sort_unstable_by_key(|queue| std::cmp::Reverse(queue.bytes));
    let mut excess = Vec::new();
    for (rank, max) in [(LearnerRank::Unknown, unknown_max), (LearnerRank::Observer, observers_max)] {
        let of_rank = || queues.iter().filter(|queue| queue.rank == rank);
        let mut queued: usize = of_rank().map(|queue| queue.bytes).sum();
        for queue in of_rank() {
            if queued <= max {
                break;
            }
            queued -= queue.bytes;
            excess.push(queue.link);
        }
    }
    excess
}

/// Returns the longest queue, if it exceeds its `assured` bytes and all together exceed the `headroom`. The quorum does not
/// need such a learner, so it must not make this server refuse writes.
pub(super) fn beyond_headroom(
    queues: impl Iterator<Item = (usize, LinkId)> + Clone,
    assured: usize,
    headroom: usize,
) -> Option<(usize, LinkId)> {
    let longest = queues.clone().max().filter(|(bytes, _)| *bytes > assured)?;
    (queues.map(|(bytes, _)| bytes).sum::<usize>() > headroom).then_some(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use LearnerRank::{Observer, Unknown, Voter};

    /// Returns the ids of the links that `excess` chooses to close. The entries of `queues` belong to links 1, 2, 3 and
    /// so on. The budget is 100 bytes for non-members and 1000 for observers.
    fn closed(queues: &[(LearnerRank, usize)]) -> Vec<u32> {
        let queue = |(index, &(rank, bytes))| Queue { link: LinkId(index as u32 + 1), rank, bytes };
        excess(queues.iter().enumerate().map(queue).collect(), 100, 1000).into_iter().map(|link| link.0).collect()
    }

    #[test]
    fn the_longest_queues_of_a_rank_are_closed_until_the_rest_fits() {
        assert!(closed(&[(Unknown, 50), (Unknown, 50)]).is_empty());
        assert_eq!(closed(&[(Unknown, 30), (Unknown, 60), (Unknown, 50), (Unknown, 40)]), [2, 3]);
        assert_eq!(closed(&[(Observer, 400), (Observer, 500), (Observer, 101)]), [2]);
    }

    #[test]
    fn all_queues_share_the_headroom_and_each_has_its_assured_bytes() {
        let queues = || [60, 70, 10].into_iter().zip((1..).map(LinkId));
        assert_eq!(beyond_headroom(queues(), 20, 140), None);
        assert_eq!(beyond_headroom(queues(), 20, 139), Some((70, LinkId(2))));
        assert_eq!(beyond_headroom(queues(), 70, 0), None);
    }

    #[test]
    fn no_learner_is_closed_because_of_another_rank() {
        assert!(closed(&[(Voter, 5000), (Voter, 5000), (Observer, 900), (Unknown, 90)]).is_empty());
        assert_eq!(closed(&[(Voter, 5000), (Observer, 900), (Unknown, 101)]), [3]);
        assert_eq!(closed(&[(Unknown, 90), (Observer, 1001), (Voter, 5000)]), [2]);
    }
}
