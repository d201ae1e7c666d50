//! The voters under which a member's history was written. They are saved with its epochs, so that it notices an edited list.

use std::collections::BTreeSet;

use super::arithmetic::Quorums;
use super::membership::Membership;
use crate::ids::ServerId;
use crate::wire::jute::{Put, Reader};

/// The most servers that fit into an epoch file beside the longest lineage.
const SEATS_MAX: usize = 30;

/// What decides the quorums of a configuration. The default says that nothing is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// The version of that configuration.
    version: i64,
    seats: Vec<Seat>,
}

/// One server's part in the quorums. A simple majority is one group of equal weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seat {
    id: ServerId,
    /// The weight of an observer counts for the total of its group.
    votes: bool,
    group: i64,
    weight: i64,
}

fn seats(membership: &Membership) -> Vec<Seat> {
    let quorums = &membership.quorums;
    let seat = |id, group| Seat { id, votes: membership.is_participant(id), group, weight: quorums.weight(id) };
    match quorums {
        Quorums::Majority => membership.participants().map(|member| seat(member.id, 0)).collect(),
        Quorums::Hierarchical { groups, .. } => groups.iter().map(|(&id, &group)| seat(id, group)).collect(),
    }
}

impl Voters {
    /// The voters of `membership`. They stay unknown if there are too many to save.
    pub fn of(membership: &Membership) -> Self {
        let voters = Self { version: membership.version, seats: seats(membership) };
        if voters.seats.len() <= SEATS_MAX { voters } else { Self::default() }
    }

    /// Whether they are known, and `membership` has other quorums.
    pub fn differ_from(&self, membership: &Membership) -> bool {
        !self.seats.is_empty() && self.seats != seats(membership)
    }

    /// These voters, if an operator has replaced them by those of `active`. A leader would have raised the version.
    pub fn replaced_by(&self, active: &Membership) -> Option<&Self> {
        (self.differ_from(active) && active.version <= self.version).then_some(self)
    }

    /// The servers that vote, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = ServerId> {
        self.seats.iter().filter(|seat| seat.votes).map(|seat| seat.id)
    }

    /// Whether the servers that have `answered` have every record that these voters have committed, if it still exists.
    /// `complete` are those among them that have lost nothing.
    pub fn are_heard(&self, answered: &BTreeSet<ServerId>, complete: &BTreeSet<ServerId>) -> bool {
        let quorums = Quorums::Hierarchical {
            groups: self.seats.iter().map(|seat| (seat.id, seat.group)).collect(),
            weights: self.seats.iter().map(|seat| (seat.id, seat.weight)).collect(),
        };
        let voters: BTreeSet<_> = self.ids().collect();
        voters.is_subset(answered) || !quorums.contains_quorum(&voters, voters.difference(complete).copied())
    }

    /// Appends the form that the epoch files have. Unknown voters are zeros.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64(self.version);
        out.put_i32(self.seats.len() as i32);
        for seat in &self.seats {
            out.put_i64(seat.id.0);
            out.put_bool(seat.votes);
            out.put_i64(seat.group);
            out.put_i64(seat.weight);
        }
    }

    /// Reads what [`Self::encode`] has written.
    pub fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let version = reader.i64().ok()?;
        let count = usize::try_from(reader.i32().ok()?).ok().filter(|count| *count <= SEATS_MAX)?;
        let mut seat = || {
            let id = ServerId(reader.i64().ok()?);
            Some(Seat { id, votes: reader.bool().ok()?, group: reader.i64().ok()?, weight: reader.i64().ok()? })
        };
        Some(Self { version, seats: (0..count).map(|_| seat()).collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{Epoch, Zxid};
    use crate::quorum::{Answers, Configurations};
    use crate::wire::quorum::StateSummary;

    fn list(voters: impl IntoIterator<Item = i64>, more: &str) -> Membership {
        let lines: String = voters.into_iter().map(|id| format!("server.{id}=h{id}:2888:3888\n")).collect();
        Membership::parse_text(&(lines + more)).expect("a valid list")
    }

    #[test]
    fn they_are_heard_exactly_as_their_configuration_says() {
        let groups = "server.6=h6:2888:3888:observer\ngroup.1=1:2:6\ngroup.2=3:4\ngroup.3=5\nweight.1=3\n";
        let subset = |bits: u32| (1..=6).filter(|id| bits >> (id - 1) & 1 == 1).map(ServerId).collect::<BTreeSet<_>>();
        for membership in [list(1..=2, ""), list(1..=3, ""), list(1..=4, ""), list(1..=5, groups)] {
            let mut bytes = Vec::new();
            Voters::of(&membership).encode(&mut bytes);
            let voters = Voters::decode(&mut Reader::new(&bytes)).expect("it was just written");
            for complete in (0..64).map(subset) {
                assert_eq!(voters.are_heard(&complete, &complete), membership.meets_every_quorum(&complete));
            }
            assert!(voters.are_heard(&subset(63), &BTreeSet::new()), "all have answered");
        }
    }

    #[test]
    fn after_an_edit_no_former_quorum_can_have_more_than_the_candidate() {
        let former = list(1..=5, "");
        let voters = Voters::of(&former);
        let subset = |bits: u32| (1..=5).filter(|id| bits >> (id - 1) & 1 == 1).map(ServerId).collect::<BTreeSet<_>>();
        let mut begun = 0;
        for size in 1..=4 {
            let edited = Configurations::new(list(1..=size, "").into(), None);
            for (answered, ahead) in (0..1 << (2 * size)).map(|bits| (subset(bits >> size), subset(bits % (1 << size))))
            {
                let answers = Answers {
                    candidate: ServerId(1),
                    position: StateSummary { current: Epoch(1), last: Zxid::new(Epoch(1), 1) },
                    damaged_through: Zxid::ZERO,
                    former: Some(&voters),
                    answered: &answered,
                    ahead: &(&ahead - &answered),
                    recovering: &BTreeSet::new(),
                };
                if edited.may_begin_epoch(answers) {
                    assert!(former.meets_every_quorum(&answered), "{answered:?} of {size}, and {ahead:?} are ahead");
                    begun += 1;
                }
            }
        }
        assert!(begun > 0);
    }

    #[test]
    fn only_an_edit_of_the_quorums_replaces_them() {
        let saved = Voters::of(&list(1..=3, "version=100000005"));
        assert!(saved.replaced_by(&list(1..=2, "")).is_some());
        assert!(saved.replaced_by(&list(1..=2, "version=100000005")).is_some());
        assert!(saved.replaced_by(&list(1..=2, "version=100000006")).is_none(), "a reconfiguration");
        assert!(saved.replaced_by(&list(1..=3, "server.4=h4:2888:3888:observer")).is_none());
        assert!(Voters::default().replaced_by(&list(1..=2, "")).is_none());
        assert_eq!(Voters::of(&list(0..=SEATS_MAX as i64, "")), Voters::default());
    }
}
