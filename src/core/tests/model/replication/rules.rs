//! Who counts, and how two histories compare. These functions call the server's own rules, unless a flaw replaces them.

use std::collections::HashMap;
use std::sync::{Arc, RwLock};

use zoo_core::ids::Zxid;
use zoo_core::lineage::{Lineage, Relation};
use zoo_core::quorum::{Answers, Configurations, Membership};
use zoo_core::wire::quorum::StateSummary;
use zoo_core::wire::trust::Trust;

use super::bound::{Bound, Flaw};
use super::state::{Files, Phase, State};
use super::voters::{Set, Voters, server_id};

/// What a candidate knows in discovery: the model's form of [`Answers`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Discovery {
    pub(super) candidate: usize,
    pub(super) files: Files,
    pub(super) position: StateSummary,
    pub(super) damaged_through: Zxid,
    pub(super) answered: Set,
    pub(super) ahead: Set,
    pub(super) complete: Set,
}

/// The results of the server's rule, for a discovery and the zxid of the proposed configuration.
type Verdicts = HashMap<(Discovery, Option<Zxid>), bool>;

#[derive(Clone)]
pub(super) struct Rules {
    pub(super) old: Voters,
    pub(super) new: Voters,
    pub(super) observers: Set,
    pub(super) flaw: Option<Flaw>,
    /// The checker asks the same questions millions of times.
    verdicts: Arc<RwLock<Verdicts>>,
}

impl Rules {
    pub(super) fn new(bound: &Bound) -> Self {
        let [old, new] = [None, bound.new_voters].map(|all| Voters::new(all.unwrap_or(bound.voters), bound.observers));
        Self { old, new, observers: bound.observers, flaw: bound.flaw, verdicts: Arc::default() }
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

    /// Whether a candidate may begin an epoch with these members. A flaw may make it wait for more of them.
    pub(super) fn suffice(&self, state: &State, candidate: usize, answered: Set, ahead: Set, complete: Set) -> bool {
        let (data, files) = (&state.members[candidate].data, state.members[candidate].files);
        let (active, all) = (self.active(files), answered | ahead);
        let waits = match self.flaw {
            Some(Flaw::WaitsForAllVoters) => !active.is_quorum(answered & complete) && !answered.includes(active.all),
            Some(Flaw::WaitsForNewVoters) => {
                !self.newest(files).membership.suffices(&all.ids(), &(all & complete).ids())
            }
            _ => false,
        };
        let damaged_through = if self.has(Flaw::ForgetsDamage) { Zxid::ZERO } else { data.damaged_through() };
        let position = data.position();
        !waits
            && self.may_begin_epoch(
                state,
                Discovery { candidate, files, position, damaged_through, answered, ahead, complete },
            )
    }

    /// The server's own rule, without a flaw. See "Who counts" in the guide.
    pub(super) fn may_begin_epoch(&self, state: &State, discovery: Discovery) -> bool {
        let Discovery { candidate, files, position, damaged_through, answered, ahead, complete } = discovery;
        let proposal = (files == Files::Proposed).then(|| state.reconfiguration.expect("a leader has proposed it"));
        if let Some(verdict) = self.verdicts.read().unwrap().get(&(discovery, proposal)) {
            return *verdict;
        }
        let proposed = proposal.map(|zxid| Arc::new(Membership { version: zxid.0, ..self.new.membership.clone() }));
        let configurations = Configurations::new(Arc::new(self.active(files).membership.clone()), proposed);
        let verdict = configurations.may_begin_epoch(Answers {
            candidate: server_id(candidate),
            position,
            damaged_through,
            answered: &answered.ids(),
            ahead: &ahead.ids(),
            former: None,
            recovering: &(&(answered | ahead).ids() - &complete.ids()),
        });
        self.verdicts.write().unwrap().insert((discovery, proposal), verdict);
        verdict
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
