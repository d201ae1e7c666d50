//! The properties, and the connection to `stateright`.

use stateright::{Checker, HasDiscoveries, Model, Property};
use zoo_core::ids::Epoch;
use zoo_core::lineage::Relation;
use zoo_core::random::Random;

use super::bound::{Bound, Step};
use super::ledger::Violation;
use super::rules::Rules;
use super::state::{Phase, State};

pub(super) const ONE_TIMELINE: &str = "S1, S2: no second timeline without a cause";
pub(super) const KEEPS_KNOWN: &str = "S3: a member keeps what it knows to be committed";
pub(super) const SAME_RECORDS: &str = "S4: a learner serves with its leader's records";
pub(super) const KEEPS_EPOCH: &str = "S5: a member keeps a committed record if the leader lacks its epoch";
pub(super) const RIGHT_QUORUM: &str = "S6: a commit has the quorums that it needs";
pub(super) const KEEPS_DATA: &str = "S10: members that wait for a recovered timeline start no empty one";
pub(super) const ELECTS: &str = "L1: members that suffice elect a leader";
pub(super) const GATHERS: &str = "L2: every member that has not diverged joins";

/// A state that must be reachable, so that no property holds only because the bound is too narrow for it.
pub(super) type Example = (&'static str, fn(&Replication, &State) -> bool);

pub(super) struct Replication {
    pub(super) bound: Bound,
    pub(super) rules: Rules,
    examples: Vec<Example>,
    /// If set, the only property to check.
    only: Option<&'static str>,
}

impl Replication {
    pub(super) fn new(bound: Bound) -> Self {
        Self { rules: Rules::new(&bound), bound, examples: Vec::new(), only: None }
    }

    /// Explores every state, and panics with the steps that violate a property. Returns the number of states.
    pub(super) fn explore(self, examples: &[Example]) -> usize {
        let model = Self { examples: examples.to_vec(), ..self };
        let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        for property in checker.model().properties() {
            let path = checker.discovery(property.name);
            if let Some(path) = path.filter(|_| property.expectation.discovery_is_failure()) {
                let members = path.last_state().members.iter().map(|member| format!("{member:?}\n"));
                let members: String = members.collect();
                panic!("{}\nis violated by {:?}\n{members}", property.name, path.into_actions());
            }
        }
        checker.assert_properties();
        checker.unique_state_count()
    }

    /// The shortest steps after the prefix that violate this property.
    pub(super) fn counterexample(self, property: &'static str) -> Option<Vec<Step>> {
        let checker = Self { only: Some(property), ..self }.checker().spawn_bfs().join();
        checker.discovery(property).map(|path| path.into_actions())
    }

    /// Takes up to `count` random steps from the first state.
    pub(super) fn walk(&self, random: &mut Random, count: usize) -> Vec<Step> {
        let (mut state, mut taken) = (self.init_states().remove(0), Vec::new());
        for _ in 0..count {
            let mut choices = self.next_steps(&state);
            if choices.is_empty() {
                break;
            }
            // Most candidacies would only abort the previous one.
            let mut choose = || random.index(choices.len());
            let index =
                std::iter::repeat_with(&mut choose).take(4).find(|index| !matches!(choices[*index].0, Step::Lead(..)));
            let index = index.unwrap_or_else(choose);
            let (step, next) = choices.swap_remove(index);
            state = next;
            taken.push(step);
        }
        taken
    }

    /// Whether some learner's history relates to some leader's in this way.
    fn has_relation(&self, state: &State, condition: impl Fn(Relation, Phase) -> bool) -> bool {
        state.select(|member| member.leader.is_some()).iter().any(|leader| {
            let mut learners = self.rules.everybody().without(leader).iter();
            learners.any(|learner| condition(self.rules.relation(state, learner, leader), state.leader(leader).phase))
        })
    }
}

impl Model for Replication {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let mut state = self.rules.state_with_volume(&self.bound);
        self.bound.prefix.iter().for_each(|step| self.rules.take(&mut state, *step));
        vec![State { budget: self.bound.budget, ..state }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.rules.list_steps(state, Epoch(self.bound.epochs), steps);
        if let Some(winner) = self.bound.winner {
            steps.retain(|step| !matches!(step, Step::Lead(candidate, _) if *candidate != winner));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        if let Some(left) = next.budget.of(step) {
            *left -= 1;
        }
        self.rules.take(&mut next, step);
        (next != *state).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(ONE_TIMELINE, |_, state| !state.ledger.has(Violation::SecondTimeline)),
            Property::<Self>::always(KEEPS_KNOWN, |_, state| !state.ledger.has(Violation::DroppedKnownRecord)),
            Property::<Self>::always(SAME_RECORDS, |_, state| !state.ledger.has(Violation::DifferentRecords)),
            Property::<Self>::always(KEEPS_EPOCH, |_, state| !state.ledger.has(Violation::DroppedForOtherEpoch)),
            Property::<Self>::always(RIGHT_QUORUM, |_, state| !state.ledger.has(Violation::WrongQuorum)),
            Property::<Self>::always(KEEPS_DATA, |_, state| {
                let mut leaders = state.members.iter().filter_map(|member| member.leader.as_ref());
                let has_empty = leaders.any(|leader| leader.phase != Phase::Discovery && leader.history.is_empty());
                !has_empty || state.recovered.is_none() || state.ledger.has_wipe()
            }),
            Property::<Self>::always(ELECTS, |model, state| model.rules.elects_leader(state)),
            Property::<Self>::always(GATHERS, |model, state| model.rules.gathers_members(state)),
            Property::<Self>::always("nobody declines an established leader of its timeline", |model, state| {
                let declines = |relation, phase| relation == Relation::Diverged && phase == Phase::Established;
                state.ledger.may_fork() || !model.has_relation(state, declines)
            }),
            Property::<Self>::always("no step loses the ids of a history", |model, state| {
                !model.has_relation(state, |relation, _| relation == Relation::Unknown || relation.needs_snapshot())
            }),
        ];
        properties.extend(self.examples.iter().map(|(name, condition)| Property::sometimes(name, *condition)));
        properties.retain(|property| self.only.is_none_or(|only| only == property.name));
        properties
    }
}
