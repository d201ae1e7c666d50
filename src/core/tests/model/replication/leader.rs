//! The steps of a leader.

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::wire::trust::Trust;

use super::bound::Flaw;
use super::ledger::Violation;
use super::record::Record;
use super::rules::Rules;
use super::state::{Files, Leader, Link, Member, Phase, State};
use super::voters::Set;

impl Rules {
    pub(super) fn may_lead(&self, state: &State, candidate: usize) -> bool {
        let Member { data, files, .. } = &state.members[candidate];
        data.trust != Trust::Diverged && self.voters(*files).contains(candidate)
    }

    /// The epoch that a candidate chooses, if these members are connected and suffice.
    pub(super) fn epoch_from(&self, state: &State, candidate: usize, connected: Set) -> Option<Epoch> {
        let (Member { data, files, .. }, data_of) =
            (&state.members[candidate], |member: usize| &state.members[member].data);
        let is_heard = |member: &usize| {
            (self.voters(*files) | self.observers).contains(*member) && !Self::rejects(state, candidate, *member)
        };
        let heard: Set = connected.iter().filter(is_heard).collect();
        let up_to = |worst| {
            heard.iter().filter(|member| data_of(*member).trust_after_seeing(data.position()) <= worst).collect()
        };
        let mut complete: Set = up_to(Trust::Empty);
        if self.has(Flaw::TrustsVotes) {
            complete = complete.with(candidate);
        }
        let known = state.reconfiguration.filter(|_| *files != Files::Old).map(Zxid::epoch);
        let highest = heard.iter().map(|member| data_of(member).accepted).chain(known).max()?;
        let suffice = self.suffice(state, candidate, up_to(Trust::Recovering), Set::default(), complete);
        // An empty candidate gives up when it sees a history.
        let gives_up =
            Self::trust_after_seeing(state, candidate, up_to(Trust::Recovering) & self.voters(*files)) != data.trust;
        (suffice && !gives_up).then_some(Epoch(highest.0 + 1))
    }

    pub(super) fn lead(&self, state: &mut State, candidate: usize, connected: Set) {
        let Some(epoch) = self.epoch_from(state, candidate, connected) else { return };
        let (term, Member { data, leader, .. }) = (state.drawn.draw(epoch), &mut state.members[candidate]);
        if self.has(Flaw::TrustsVotes) && data.trust == Trust::Recovering {
            data.trust = Trust::Complete;
        }
        data.accepted = epoch;
        *leader = Some(Leader {
            term,
            phase: Phase::Discovery,
            lineage: data.lineage.continued(data.position(), epoch, term.random()),
            history: data.log.clone(),
            committed: data.log.len(),
            base: if data.last.counter() == 0 { data.last } else { Zxid::ZERO },
            links: Default::default(),
        });
    }

    /// Ends discovery if the members that have answered suffice.
    pub(super) fn try_pass_discovery(&self, state: &mut State, candidate: usize) {
        let (Member { data, files, .. }, leader) = (&state.members[candidate], state.leader(candidate));
        let answered = leader.learners(|link| matches!(link, Link::Answered { is_ahead: false, .. })).with(candidate);
        let ahead = leader.learners(|link| matches!(link, Link::Answered { is_ahead: true, .. }));
        let learners = leader.learners(|link| matches!(link, Link::Answered { is_complete: true, .. }));
        let complete = if data.trust <= Trust::Empty { learners.with(candidate) } else { learners };
        if !self.suffice(state, candidate, answered, ahead, complete) {
            return;
        }
        let empty = answered & state.select(|member| member.data.trust == Trust::Empty);
        if self.active(*files).is_quorum(empty) && state.ledger.has_wipe() {
            state.ledger.allow_fork();
        }
        let Member { data, leader: Some(leader), .. } = &mut state.members[candidate] else { unreachable!() };
        (leader.phase, leader.links) = (Phase::Synchronization, Default::default());
        (data.current, data.lineage) = (leader.term.epoch(), leader.lineage.clone());
        data.become_complete();
        data.ancestry = data.ancestry.with(leader.term);
    }

    pub(super) fn try_establish(&self, state: &mut State, leader: usize) {
        let holders = state.leader(leader).learners(|link| link == Link::Synchronized).with(leader);
        if self.is_quorum(state.members[leader].files, holders) {
            let established = state.leader_mut(leader);
            (established.phase, established.links) = (Phase::Established, Default::default());
            let count = established.committed;
            self.commit(state, leader, count, holders, state.members[leader].files == Files::Proposed);
        }
    }

    /// Whether a leader is established and is not about to hand over.
    pub(super) fn serves(&self, state: &State, leader: usize) -> bool {
        state.phase(leader) == Some(Phase::Established) && self.active(state.members[leader].files).all.contains(leader)
    }

    pub(super) fn may_propose(&self, state: &State, leader: usize) -> bool {
        self.serves(state, leader)
            && state.members[leader].files != Files::Proposed
            && state.members[leader].data.log == state.leader(leader).history
    }

    pub(super) fn may_reconfigure(&self, state: &State, leader: usize) -> bool {
        let synced = || state.leader(leader).learners(|link| matches!(link, Link::Following(_))).with(leader);
        self.may_propose(state, leader) && self.new.is_quorum(synced())
    }

    /// Sends a proposal. The leader's own log gets it in `log_proposal`.
    pub(super) fn propose(state: &mut State, leader: usize, is_reconfig: bool) {
        let Leader { term, history, .. } = state.leader_mut(leader);
        let counter = history.last().filter(|last| last.term == *term).map_or(1, |last| last.counter + 1);
        let record = Record { term: *term, counter, is_reconfig };
        history.push(record);
        if is_reconfig {
            (state.reconfiguration, state.members[leader].files) = (Some(record.zxid()), Files::Proposed);
        }
    }

    pub(super) fn log_proposal(state: &mut State, leader: usize) {
        let record = *state.leader(leader).history.last().expect("the leader has proposed a record");
        state.members[leader].data.append(record);
    }

    /// Commits the proposals that have a quorum.
    pub(super) fn try_commit(&self, state: &mut State, leader: usize) {
        while let Some(&record) = state.leader(leader).history.get(state.leader(leader).committed) {
            let (Member { data, files, .. }, count) = (&state.members[leader], state.leader(leader).committed + 1);
            let has_acked = |link| matches!(link, Link::Following(acked) if usize::from(acked) >= count);
            let learners = state.leader(leader).learners(has_acked);
            let holders = if data.log.len() >= count { learners.with(leader) } else { learners };
            if !self.active(*files).is_quorum(holders) || record.is_reconfig && !self.new.is_quorum(holders) {
                return;
            }
            self.commit(state, leader, count, holders, record.is_reconfig);
        }
    }

    /// Commits the first `count` records, which the `holders` have logged.
    fn commit(&self, state: &mut State, leader: usize, count: usize, holders: Set, activates: bool) {
        let State { members, ledger, .. } = state;
        let Member { data, files, leader: Some(leader), .. } = &mut members[leader] else { unreachable!() };
        leader.committed = count;
        data.shown = leader.history[..count].last().map_or(Zxid::ZERO, |record| record.zxid());
        let history = &leader.history[..count];
        if ledger.is_latest(leader.term) && *files != Files::Edited {
            let needs_new = ledger.is_reconfigured() || activates || history.iter().any(|record| record.is_reconfig);
            let has_old = ledger.is_reconfigured() || self.old.is_quorum(holders);
            ledger.check(has_old && (!needs_new || self.new.is_quorum(holders)), Violation::WrongQuorum);
        }
        ledger.note_commit(leader.term, history);
        if activates {
            *files = Files::New;
            ledger.note_activation();
        }
    }
}
