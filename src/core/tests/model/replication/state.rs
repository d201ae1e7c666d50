//! The state of the model: what each member has on its disk, and what each leader has in memory.

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::quality::FixedState;
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::lineage::Lineage;
use zoo_core::wire::quorum::StateSummary;
use zoo_core::wire::trust::Trust;

use super::bound::Budget;
use super::ledger::Ledger;
use super::record::{Log, Record, Term, Terms};
use super::voters::{MEMBERS_MAX, Set};

/// What a member's configuration files list.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(super) enum Files {
    #[default]
    Old,
    /// The old voters, and the new ones as proposed.
    Proposed,
    New,
    /// The new voters, written by hand. Such a list has no version.
    Edited,
}

/// A member's data directory.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Data {
    pub(super) accepted: Epoch,
    pub(super) current: Epoch,
    pub(super) log: Log,
    /// The zxid of the last record, or the start of a later epoch if a snapshot has named that.
    pub(super) last: Zxid,
    pub(super) lineage: Lineage,
    /// The last zxid that the member has shown to clients.
    pub(super) shown: Zxid,
    pub(super) trust: Trust,
    /// The terms that this history really descends from. Only the checks read it, so that they need not trust `lineage`.
    pub(super) ancestry: Terms,
    /// The data that the member has set aside because it is damaged, until the member is complete again.
    pub(super) damaged: Option<Box<Self>>,
}

impl Data {
    pub(super) fn empty() -> Self {
        Self { trust: Trust::Empty, ..Self::default() }
    }

    pub(super) fn position(&self) -> StateSummary {
        StateSummary { current: self.current.max(self.last.epoch()), last: self.last }
    }

    pub(super) fn damaged_through(&self) -> Zxid {
        self.damaged.as_ref().map_or(Zxid::ZERO, |damaged| damaged.position().end())
    }

    pub(super) fn become_complete(&mut self) {
        (self.trust, self.damaged) = (Trust::Complete, None);
    }

    pub(super) fn append(&mut self, record: Record) {
        // The model now forgets the snapshot. It stays on a real disk, and keeps the position in its epoch.
        if self.last.counter() == 0 {
            self.current = self.position().current;
        }
        self.log.push(record);
        self.last = record.zxid();
    }

    /// Call this when the epoch or the log has changed. `Empty` is never saved, because it follows from the data.
    pub(super) fn derive_trust(&mut self) {
        if self.trust <= Trust::Empty {
            self.trust = if self.position().end() == Zxid::ZERO { Trust::Empty } else { Trust::Complete };
        }
    }

    /// The trust state of this member, once it has seen a server at `position`.
    pub(super) fn trust_after_seeing(&self, position: StateSummary) -> Trust {
        self.trust.after_seeing(position.current, position.last, self.accepted)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Phase {
    Discovery,
    Synchronization,
    Established,
}

/// What a leader has heard from one learner in its present phase.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) enum Link {
    #[default]
    Silent,
    /// ACKEPOCH.
    Answered { is_complete: bool, is_ahead: bool },
    /// The ACK of NEWLEADER.
    Synchronized,
    /// The ACK of UPTODATE, and of this many records.
    Following(u8),
}

/// A leader, or a candidate that has chosen its epoch. It stays until its member does something else.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Leader {
    pub(super) term: Term,
    pub(super) phase: Phase,
    pub(super) lineage: Lineage,
    /// The initial history and all proposals. The leader's own log may be shorter.
    pub(super) history: Log,
    /// How many records of `history` the leader sends as committed.
    pub(super) committed: usize,
    /// The leader has the records after this zxid in memory. They begin late if its data ended with a snapshot.
    pub(super) base: Zxid,
    pub(super) links: [Link; MEMBERS_MAX],
}

impl Leader {
    /// The learners whose link meets the condition.
    pub(super) fn learners(&self, condition: impl Fn(Link) -> bool) -> Set {
        (0..MEMBERS_MAX).filter(|member| condition(self.links[*member])).collect()
    }

    /// The zxid of the first `count` records, or the start of the epoch if that is later.
    pub(super) fn zxid_of(&self, count: usize) -> Zxid {
        self.history[..count].last().map_or(Zxid::ZERO, |record| record.zxid()).max(self.term.start())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Member {
    /// The member's roles in the old and the new configuration. Members of one class are interchangeable.
    pub(super) class: u8,
    pub(super) data: Data,
    pub(super) files: Files,
    pub(super) leader: Option<Leader>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct State {
    pub(super) members: Vec<Member>,
    /// The data directory that the operator can put on any member.
    pub(super) volume: Option<Data>,
    /// The zxid of the one reconfiguration, once it is proposed.
    pub(super) reconfiguration: Option<Zxid>,
    /// The zxid that `recover --accept` has printed.
    pub(super) recovered: Option<Zxid>,
    pub(super) budget: Budget,
    pub(super) ledger: Ledger,
    /// The terms that any candidate has drawn.
    pub(super) drawn: Terms,
}

impl State {
    pub(super) fn leader(&self, member: usize) -> &Leader {
        self.members[member].leader.as_ref().expect("the member leads")
    }

    pub(super) fn leader_mut(&mut self, member: usize) -> &mut Leader {
        self.members[member].leader.as_mut().expect("the member leads")
    }

    pub(super) fn phase(&self, member: usize) -> Option<Phase> {
        self.members[member].leader.as_ref().map(|leader| leader.phase)
    }

    pub(super) fn select(&self, condition: impl Fn(&Member) -> bool) -> Set {
        (0..self.members.len()).filter(|member| condition(&self.members[*member])).collect()
    }

    /// A link, without what can no longer matter.
    fn link(&self, leader: &Leader, learner: usize) -> Link {
        match leader.links[learner] {
            Link::Following(acked) if usize::from(acked) <= leader.committed => {
                if self.budget.reconfigurations > 0 {
                    Link::Following(0)
                } else {
                    Link::Silent
                }
            }
            link => link,
        }
    }

    /// The members that could still be connected to this established leader, including itself.
    pub(super) fn supporters(&self, leader: usize) -> Set {
        let term = self.leader(leader).term;
        let follows = |Member { data, leader, .. }: &Member| {
            leader.is_none() && data.accepted == term.epoch() && data.ancestry.contains(term)
        };
        self.select(follows).with(leader)
    }
}

/// The checker tells states apart only by their hashes. This hash ignores the order of members of the same class, so one
/// state stands for all its permutations. It also ignores `drawn`, because any unused id serves as well as another.
impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut hashes = [0; MEMBERS_MAX];
        for (index, Member { class, data, files, leader }) in self.members.iter().enumerate() {
            let own = leader.as_ref().map(|it| (it.term, it.phase, &it.lineage, &it.history, it.committed, it.base));
            // A term identifies its leader in any order of the members.
            let leaders = self.members.iter().filter_map(|member| member.leader.as_ref());
            let links = leaders.map(|leader| FixedState::default().hash_one((leader.term, self.link(leader, index))));
            hashes[index] = FixedState::default().hash_one((class, data, files, own, links.fold(0, u64::wrapping_add)));
        }
        hashes.sort_unstable();
        (hashes, &self.volume, self.reconfiguration, self.recovered, self.budget, &self.ledger).hash(hasher);
    }
}
