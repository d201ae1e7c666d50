//! The situations that an exploration must reach, so that its properties are really put to the test.

use zoo_core::wire::trust::Trust;

use super::checker::Example;
use super::record::Record;
use super::state::{Files, Leader, Link, Member, Phase, State};

fn established(state: &State) -> impl Iterator<Item = &Leader> {
    state.members.iter().flat_map(|member| &member.leader).filter(|leader| leader.phase == Phase::Established)
}

fn records(state: &State) -> impl Iterator<Item = &Record> {
    state.members.iter().flat_map(|member| &member.data.log)
}

pub(super) const TWO_LEADERS: Example =
    ("a deposed leader is still established", |_, state| established(state).count() > 1);

pub(super) const LOST_PROPOSAL: Example = ("a later leader lacks a record", |_, state| {
    established(state).any(|leader| records(state).any(|it| it.term < leader.term && !leader.history.contains(it)))
});

pub(super) const INFORMED_OBSERVER: Example = ("an observer has a record of a later leader", |model, state| {
    let has_two_epochs = |log: &[Record]| log.iter().any(|record| record.term != log[0].term);
    model.rules.observers.iter().any(|observer| has_two_epochs(&state.members[observer].data.log))
});

pub(super) const DOUBTFUL_QUORUM: Example = ("a quorum has answered, but does not suffice", |model, state| {
    state.select(|member| member.leader.is_some()).iter().any(|leader| {
        let answered = state.leader(leader).learners(|link| matches!(link, Link::Answered { is_ahead: false, .. }));
        model.rules.is_quorum(state.members[leader].files, answered.with(leader))
    })
});

pub(super) const SECOND_TIMELINE: Example = ("a leader lacks a committed record of an earlier epoch", |_, state| {
    let lacks = |leader: &Leader, record: &Record| record.term < leader.term && !leader.history.contains(record);
    established(state).any(|leader| state.ledger.committed().iter().any(|record| lacks(leader, record)))
});

pub(super) const DIVERGED: Example =
    ("a member has diverged", |_, state| state.members.iter().any(|member| member.data.trust == Trust::Diverged));

pub(super) const DISCARDED: Example = ("every member is complete again after a discard", |_, state| {
    state.budget.discards == 0 && state.members.iter().all(|member| member.data.trust == Trust::Complete)
});

pub(super) const ALL_DAMAGED: Example =
    ("every member has damaged files", |_, state| state.members.iter().all(|member| member.data.damaged.is_some()));

pub(super) const EQUAL_ZXIDS: Example = ("two records have the same zxid", |_, state| {
    records(state).any(|one| records(state).any(|other| one != other && one.zxid() == other.zxid()))
});

pub(super) const LATE_ACTIVATION: Example = ("a later leader activates the configuration", |_, state| {
    let is_pending = |it: &Member| it.files == Files::Proposed && it.data.current > it.data.last.epoch();
    state.ledger.is_reconfigured() && state.members.iter().any(is_pending)
});

pub(super) const EDITED_LEADER: Example = ("the new voter leads with an edited list", |model, state| {
    let is_new = |member: &usize| !model.rules.old.all.contains(*member);
    model.rules.new.all.iter().filter(is_new).any(|member| state.phase(member) == Some(Phase::Established))
});

pub(super) const RESTORED_ENSEMBLE: Example =
    ("every member follows a leader of a restored timeline", |model, state| {
        let is_restored = |leader: &usize| state.members[*leader].data.lineage.origin().is_restored();
        let leaders = state.select(|member| member.leader.as_ref().is_some_and(|it| it.phase == Phase::Established));
        leaders.iter().filter(is_restored).any(|leader| state.supporters(leader) == model.rules.everybody())
    });

pub(super) const RESTORED_MINORITY: Example = ("a restored member declines an established leader", |model, state| {
    let restored = state.select(|member| member.data.lineage.is_newly_restored());
    let declines = |member| model.rules.everybody().iter().any(|leader| model.rules.declines(state, member, leader));
    restored.iter().any(declines)
});
