//! Which steps a state allows, and where each of them leads.

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::wire::trust::Trust;

use super::bound::{Bound, Budget, Stage, Step};
use super::ledger::Ledger;
use super::record::Terms;
use super::rules::Rules;
use super::state::{Data, Files, Member, Phase, State};
use super::timeline::Beginning;

/// The steps that involve only one member.
const OWN_STEPS: [fn(usize) -> Step; 15] = [
    Step::Propose,
    Step::ProposeUnlogged,
    Step::Reconfigure,
    Step::Crash,
    Step::Wipe,
    Step::LoseRecord,
    Step::Damage,
    Step::Repair,
    Step::Copy,
    Step::Restore,
    Step::Discard,
    Step::Edit,
    Step::Install,
    Step::Recover,
    Step::Rejoin,
];

impl Rules {
    /// The state in which all members are empty.
    pub(super) fn empty_state(&self) -> State {
        let member = |member| Member {
            class: u8::from(self.old.all.contains(member)) | u8::from(self.new.all.contains(member)) << 1,
            data: Data::empty(),
            files: Files::Old,
            leader: None,
        };
        State {
            members: self.everybody().iter().map(member).collect(),
            volume: None,
            reconfiguration: None,
            recovered: None,
            budget: Budget::default(),
            ledger: Ledger::default(),
            drawn: Terms::default(),
        }
    }

    /// The state before the bound's prefix.
    pub(super) fn state_with_volume(&self, bound: &Bound) -> State {
        let mut state = self.empty_state();
        bound.foreign.iter().for_each(|step| self.take(&mut state, *step));
        state.ledger.start_again();
        State { members: self.empty_state().members, ..state }
    }

    pub(super) fn take(&self, state: &mut State, step: Step) {
        match step {
            Step::Lead(candidate, connected) => self.lead(state, candidate, connected),
            Step::Join(learner, leader, until) => self.join(state, learner, leader, until),
            Step::Diverge(learner, _) => self.diverge(state, learner),
            Step::Hear(member, sender) => self.hear(state, member, sender),
            Step::Propose(leader) | Step::Reconfigure(leader) => {
                Self::propose(state, leader, step == Step::Reconfigure(leader));
                Self::log_proposal(state, leader);
            }
            Step::ProposeUnlogged(leader) => Self::propose(state, leader, false),
            Step::Crash(member) => {
                Self::stop(state, member);
                state.members[member].data.shown = Zxid::ZERO;
            }
            Step::Wipe(member) | Step::Discard(member) => self.replace(state, member, Data::empty()),
            Step::LoseRecord(member) => self.lose_record(state, member),
            Step::Damage(member) => Self::damage(state, member),
            Step::Repair(member) => Self::repair(state, member),
            Step::Copy(member) => state.volume = Some(state.members[member].data.clone()),
            Step::Restore(member) => {
                state.ledger.allow_fork();
                self.replace(state, member, state.volume.clone().expect("the operator has a volume"));
            }
            Step::Edit(member) => {
                Self::stop(state, member);
                state.members[member].files = Files::Edited;
            }
            Step::Install(member) => Self::begin_timeline(state, member, Beginning::of(state, step)),
            Step::Recover(member) => {
                Self::begin_timeline(state, member, Beginning::of(state, step));
                state.recovered = Some(state.members[member].data.last);
            }
            Step::Rejoin(member) => self.rejoin(state, member),
        }
    }

    /// Whether the step has a meaning in this state.
    pub(super) fn is_possible(&self, state: &State, step: Step) -> bool {
        match step {
            Step::Lead(candidate, connected) => {
                self.may_lead(state, candidate) && self.epoch_from(state, candidate, connected).is_some()
            }
            Step::Join(_, leader, _) => state.phase(leader).is_some(),
            Step::Diverge(learner, leader) => self.declines(state, learner, leader),
            Step::Propose(leader) | Step::ProposeUnlogged(leader) => self.may_propose(state, leader),
            Step::Reconfigure(leader) => self.may_reconfigure(state, leader),
            Step::Hear(..) => true,
            Step::Crash(member) => state.members[member].data.shown > Zxid::ZERO,
            Step::Wipe(member) | Step::Copy(member) => state.members[member].data.accepted > Epoch(0),
            Step::LoseRecord(member) => !state.members[member].data.log.is_empty(),
            Step::Damage(member) => {
                let data = &state.members[member].data;
                data.current > Epoch(0) && data.trust != Trust::Diverged && data.damaged.is_none()
            }
            Step::Repair(member) => {
                let data = &state.members[member].data;
                data.damaged.is_some() && data.current == Epoch(0)
            }
            Step::Restore(_) => state.volume.is_some(),
            Step::Discard(member) => state.members[member].data.trust == Trust::Diverged,
            Step::Edit(member) => state.members[member].files != Files::Edited,
            Step::Install(_) => true,
            Step::Recover(member) => !state.members[member].data.log.is_empty(),
            Step::Rejoin(member) => Self::joining(state, member).is_some(),
        }
    }

    /// Lists the steps that the state allows, with epochs up to `epochs`.
    pub(super) fn list_steps(&self, state: &State, epochs: Epoch, steps: &mut Vec<Step>) {
        for member in self.everybody().iter() {
            self.list_candidacies(state, member, epochs, steps);
            for other in self.everybody().without(member).iter() {
                self.list_meetings(state, member, other, steps);
            }
            let mut budget = state.budget;
            let affordable =
                OWN_STEPS.map(|step| step(member)).into_iter().filter(|step| budget.of(*step) != Some(&mut 0));
            steps.extend(affordable.filter(|step| self.is_possible(state, *step)));
        }
    }

    /// Any voter can win an election, with any quorum. One quorum stands for all that give the same epoch.
    fn list_candidacies(&self, state: &State, candidate: usize, epochs: Epoch, steps: &mut Vec<Step>) {
        if !self.may_lead(state, candidate) || state.members[candidate].data.accepted >= epochs {
            return;
        }
        let mut listed = Vec::new();
        for connected in self.everybody().subsets().filter(|connected| connected.contains(candidate)) {
            let Some(epoch) = self.epoch_from(state, candidate, connected) else { continue };
            if epoch <= epochs && !listed.contains(&epoch) {
                listed.push(epoch);
                steps.push(Step::Lead(candidate, connected));
            }
        }
    }

    /// Anybody can connect to any leader, because its votes may be stale.
    fn list_meetings(&self, state: &State, member: usize, other: usize, steps: &mut Vec<Step>) {
        let (own, others) = (&state.members[member], &state.members[other]);
        if self.after_vote(state, member, other) != (own.data.trust, own.files) {
            steps.push(Step::Hear(member, other));
        }
        let Some(leader) = &others.leader else { return };
        if self.declines(state, member, other) {
            return steps.push(Step::Diverge(member, other));
        }
        if own.data.accepted > leader.term.epoch() {
            return;
        }
        let mut join = |until| steps.push(Step::Join(member, other, until));
        join(Stage::Accepted);
        if leader.phase == Phase::Discovery {
            return join(Stage::Answered);
        }
        // The stages that are left out here would change nothing.
        let common = own.data.log.iter().zip(&leader.history[..leader.committed]).take_while(|(a, b)| a == b).count();
        (0..=leader.committed - common).for_each(|count| join(Stage::Logged(count as u8)));
        if own.files != Files::Old || others.files != Files::Old {
            join(Stage::Configured);
        }
        join(Stage::Current);
        if leader.phase == Phase::Synchronization {
            join(Stage::Synchronized);
        }
        if leader.phase == Phase::Established && others.files == Files::Proposed {
            join(Stage::Unsaved);
        }
        join(Stage::UpToDate);
        let is_open = leader.committed < leader.history.len();
        if is_open || state.budget.reconfigurations > 0 {
            join(Stage::Acknowledged);
        }
        if is_open {
            join(Stage::Committed);
        }
    }
}
