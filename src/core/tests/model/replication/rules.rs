//! Who counts, and how two histories compare. These functions call the server's own rules, unless a flaw replaces them.

use zoo_core::ids::Epoch;
use zoo_core::lineage::{Lineage, Relation};
use zoo_core::wire::quorum::StateSummary;
use zoo_core::wire::trust::Trust;

use super::bound::{Bound, Flaw};
use super::state::{Files, Phase, State};
use super::voters::{Set, Voters};

#[derive(Clone)]
pub(super) struct Rules {
    pub(super) old: Voters,
    pub(super) new: Voters,
    pub(super) observers: Set,
    pub(super) flaw: Option<Flaw>,
}

impl Rules {
    pub(super) fn new(bound: &Bound) -> Self {
        let [old, new] = [None, bound.new_voters].map(|all| Voters::new(all.unwrap_or(bound.voters), bound.observers));
        Self { old, new, observers: bound.observers, flaw: bound.flaw }
    }

    pub(super) fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    pub(super) fn everybody(&self) -> Set {
        self.old.all | self.new.all | self.observers
    }

    pub(super) const fn active(&self, files: Files) -> &Voters {
        if matches!(files, Files::Old | Files::Proposed) { &self.old } else { &self.new }
    }

    const fn newest(&self, files: Files) -> &Voters {
        if matches!(files, Files::Old) { &self.old } else { &self.new }
    }

    /// The voters of the active and the proposed configuration.
    pub(super) fn voters(&self, files: Files) -> Set {
        self.active(files).all | self.newest(files).all
    }

    pub(super) fn is_quorum(&self, files: Files, members: Set) -> bool {
        self.active(files).is_quorum(members) && self.newest(files).is_quorum(members)
    }

    /// The section "Who counts" of the guide, for a candidate with these `files` and this `current` epoch.
    pub(super) fn suffice(&self, state: &State, files: Files, current: Epoch, answered: Set, complete: Set) -> bool {
        self.suffice_with(self.flaw, state, files, current, answered, complete)
    }

    pub(super) fn suffice_with(
        &self,
        flaw: Option<Flaw>,
        state: &State,
        files: Files,
        current: Epoch,
        answered: Set,
        complete: Set,
    ) -> bool {
        let suffice = |voters: &Voters| match flaw {
            Some(Flaw::WaitsForAllVoters) => voters.is_quorum(answered & complete) || answered.includes(voters.all),
            _ => voters.suffices(answered, complete),
        };
        let was_never_active = state.reconfiguration.is_some_and(|zxid| current <= zxid.epoch())
            && (answered & complete).includes(self.old.all)
            && flaw != Some(Flaw::WaitsForNewVoters);
        self.is_quorum(files, answered)
            && suffice(self.active(files))
            && (files != Files::Proposed || was_never_active || suffice(&self.new))
    }

    /// Whether the candidate has come as far as a member's damaged files.
    pub(super) fn reaches_damage(&self, state: &State, candidate: usize, member: usize) -> bool {
        self.has(Flaw::ForgetsDamage)
            || state.members[candidate].data.position().end() >= state.members[member].data.damaged_through()
    }

    /// Whether the leader closes the learner's connection at once, because the learner has a later configuration.
    pub(super) fn rejects(state: &State, leader: usize, learner: usize) -> bool {
        state.members[learner].files == Files::New && state.members[leader].files != Files::New
    }

    /// A member's trust state, once it has seen the positions of these members.
    pub(super) fn trust_after_seeing(state: &State, member: usize, others: Set) -> Trust {
        let data = &state.members[member].data;
        others
            .iter()
            .map(|other| data.trust_after_seeing(state.members[other].data.position()))
            .fold(data.trust, Ord::max)
    }

    /// The lineage that a leader sends in LEADERINFO.
    pub(super) fn lineage_of(state: &State, leader: usize) -> Lineage {
        let leader = state.leader(leader);
        leader.lineage.up_to(StateSummary { current: leader.term.epoch(), last: leader.zxid_of(leader.history.len()) })
    }

    pub(super) fn relation(&self, state: &State, learner: usize, leader: usize) -> Relation {
        let (data, leaders) = (&state.members[learner].data, Self::lineage_of(state, leader));
        let has_same_origin = data.lineage.origin() == leaders.origin();
        match (data.lineage.compare(data.position(), data.shown, &leaders), self.flaw) {
            (Relation::Diverged, Some(Flaw::ReplacesWithinOrigin)) if has_same_origin => Relation::Unverified,
            (Relation::Diverged, Some(Flaw::JoinsByZxid)) if has_same_origin => Relation::Unknown,
            (Relation::Diverged, Some(Flaw::ForgetsRefusal)) if state.phase(leader) != Some(Phase::Established) => {
                Relation::Unverified
            }
            (relation, _) => relation,
        }
    }
}
