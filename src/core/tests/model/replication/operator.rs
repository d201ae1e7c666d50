//! What crashes and operators do to a member.

use zoo_core::ids::Zxid;
use zoo_core::wire::trust::Trust;

use super::rules::Rules;
use super::state::{Data, Link, Phase, State};

impl Rules {
    /// Stops a member. Established leaders see its connection close.
    pub(super) fn stop(state: &mut State, member: usize) {
        state.members[member].leader = None;
        for leader in state.members.iter_mut().filter_map(|member| member.leader.as_mut()) {
            if leader.phase == Phase::Established {
                leader.links[member] = Link::Silent;
            }
        }
    }

    /// Gives a member other data. By assumption A2, it stays down until every leader that needs it has stepped down.
    pub(super) fn replace(&self, state: &mut State, member: usize, data: Data) {
        Self::stop(state, member);
        for leader in 0..state.members.len() {
            let has_quorum = state.phase(leader) == Some(Phase::Established)
                && self.is_quorum(state.members[leader].files, state.supporters(leader).without(member));
            if !has_quorum {
                state.members[leader].leader = None;
            }
        }
        state.members[member].data = data;
        state.ledger.note_wipe();
        self.note_loss(state);
    }

    pub(super) fn lose_record(&self, state: &mut State, member: usize) {
        Self::stop(state, member);
        let data = &mut state.members[member].data;
        data.log.pop();
        data.last = data.log.last().map_or(Zxid::ZERO, |record| record.zxid());
        data.current = data.current.min(data.last.epoch());
        data.shown = data.shown.min(data.last);
        data.ancestry = data.ancestry.up_to(data.current);
        data.trust = data.trust.max(Trust::Recovering);
        self.note_loss(state);
    }

    /// The member keeps its promises, so it need not stay down. No second timeline is allowed, whoever is damaged.
    pub(super) fn damage(state: &mut State, member: usize) {
        Self::stop(state, member);
        let data = &mut state.members[member].data;
        let (accepted, lineage) = (data.accepted, data.lineage.clone());
        let damaged = Some(Box::new(std::mem::take(data)));
        *data = Data { accepted, lineage, damaged, trust: Trust::Recovering, ..Data::default() };
    }

    pub(super) fn repair(state: &mut State, member: usize) {
        Self::stop(state, member);
        let data = &mut state.members[member].data;
        *data = Data { accepted: data.accepted, ..*data.damaged.take().expect("the member has damaged files") };
    }

    /// Allows a second timeline if the voters have lost every copy of a committed record.
    fn note_loss(&self, state: &mut State) {
        let voters = if state.ledger.is_reconfigured() { self.new.all } else { self.old.all };
        let copies = || voters.iter().map(|voter| &state.members[voter].data);
        let is_kept = |record| {
            copies().chain(copies().filter_map(|data| data.damaged.as_deref())).any(|data| data.log.contains(record))
        };
        if !state.ledger.history().unwrap_or_default().iter().all(is_kept) {
            state.ledger.allow_fork();
        }
    }
}
