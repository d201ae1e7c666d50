//! L1 and L2. From any state, a recovery without further faults must reach a leader if the guide promises one.

use std::cmp::Reverse;

use zoo_core::wire::trust::Trust;

use super::bound::{Flaw, Stage};
use super::rules::{Discovery, Rules};
use super::state::{Files, Phase, State};
use super::voters::Set;

/// How many leaders a recovery may need. One may hand over, and one may step down for a promise.
const LEADERS_MAX: usize = 3;

impl Rules {
    /// L1: members of one timeline that suffice elect a leader, whether the others are down or take part.
    pub(super) fn elects_leader(&self, state: &State) -> bool {
        let all = self.everybody();
        let groups = || all.subsets().filter(|group| self.old.is_quorum(*group) || self.new.is_quorum(*group));
        let is_promised = |group, up| self.is_promised_a_leader(state, group, up);
        let elects = |up| self.recover(&mut state.clone(), up).is_some();
        groups().filter(|group| *group != all && is_promised(*group, *group)).all(elects)
            && (!groups().any(|group| is_promised(group, all)) || elects(all))
    }

    /// L2: if there is a leader in the end, every member of its configuration follows it or has diverged. A member
    /// that has just been restored waits for the others instead.
    pub(super) fn gathers_members(&self, state: &State) -> bool {
        let mut state = state.clone();
        let Some(leader) = self.recover(&mut state, self.everybody()) else { return true };
        let members = self.voters(state.members[leader].files) | self.observers;
        let has_joined = |member: usize| match state.members[member].data.trust {
            Trust::Complete if state.members[member].data.lineage.is_newly_restored() => {
                self.declines(&state, member, leader)
            }
            Trust::Complete => state.supporters(leader).contains(member),
            Trust::Diverged => state.ledger.may_fork(),
            Trust::Empty | Trust::Recovering => false,
        };
        members.iter().all(has_joined) && !state.ledger.is_violated()
    }

    /// The premise of L1 for a `group` of the members that are `up`.
    fn is_promised_a_leader(&self, state: &State, group: Set, up: Set) -> bool {
        let data = |member: usize| &state.members[member].data;
        let Some(candidate) = group.iter().max_by_key(|member| data(*member).position()) else { return false };
        let best = data(candidate);
        let is_of_timeline = |member: usize| {
            let mut committed = data(member).log.iter().filter(|record| state.ledger.committed().contains(record));
            // Each restore of a file has the same record here, but begins a timeline of its own. Only a member that
            // has met no leader of the earlier one belongs to the later one, too.
            let (own, bests) = (&data(member).lineage, best.lineage.origin());
            !own.origin().repeats(bests)
                && (own.is_newly_restored() || !bests.repeats(own.origin()))
                && best.ancestry.includes(data(member).ancestry.intersection(state.ledger.established()))
                && committed.all(|record| best.log.contains(record))
        };
        let is_complete = |member: &usize| Self::trust_after_seeing(state, *member, up) <= Trust::Empty;
        let (complete, position) = (group.iter().filter(is_complete).collect(), best.position());
        let (damaged_through, answered, ahead) = (best.damaged_through(), group, Set::default());
        let discovery = |files| Discovery { candidate, files, position, damaged_through, answered, ahead, complete };
        let files = || group.iter().map(|member| state.members[member].files);
        let is_outdated = |own: Files| own < Files::New && files().any(|other| other == Files::New);
        let is_edited = |files: Files| files == Files::Edited;
        (files().all(is_edited) || !files().any(is_edited))
            && files().all(|files| is_outdated(files) || self.may_begin_epoch(state, discovery(files)))
            && group.iter().all(|member| data(member).trust != Trust::Diverged)
            && group.iter().all(|member| data(member).damaged_through() <= best.position().end())
            && (!state.ledger.may_fork() || group.iter().all(is_of_timeline))
    }

    /// Lets the members in `up` run without faults, and returns the leader that they keep.
    fn recover(&self, state: &mut State, up: Set) -> Option<usize> {
        let has_quorum = |leader: &usize| {
            self.serves(state, *leader) && self.is_quorum(state.members[*leader].files, state.supporters(*leader) & up)
        };
        let mut leader = up.iter().find(has_quorum);
        for _ in 0..LEADERS_MAX {
            let next = leader.take().or_else(|| self.elect(state, up))?;
            if self.keeps_leading(state, next, up) {
                return Some(next);
            }
        }
        None
    }

    /// Tries the candidates in the order of their positions, because the voters avoid one that has failed.
    fn elect(&self, state: &mut State, up: Set) -> Option<usize> {
        for member in up.iter() {
            up.iter().for_each(|sender| self.hear(state, member, sender));
        }
        let mut candidates: Vec<_> = up.iter().filter(|member| self.may_lead(state, *member)).collect();
        candidates.sort_by_key(|member| Reverse(state.members[*member].data.position()));
        candidates.into_iter().find(|&candidate| {
            state.members[candidate].leader = None;
            self.lead(state, candidate, up);
            // A new voter may have to wait for the old ones, and so gets a second turn.
            for until in [Stage::Answered, Stage::Synchronized, Stage::Synchronized] {
                for learner in up.without(candidate).iter() {
                    if state.phase(candidate).is_some_and(|phase| phase != Phase::Established) {
                        self.join(state, learner, candidate, until);
                    }
                }
            }
            state.phase(candidate) == Some(Phase::Established)
        })
    }

    /// Connects everybody to an established leader. Returns whether it still has a quorum, and no reason to step down.
    fn keeps_leading(&self, state: &mut State, leader: usize, up: Set) -> bool {
        if state.members[leader].data.log != state.leader(leader).history {
            Self::log_proposal(state, leader);
        }
        for learner in up.without(leader).iter() {
            if self.declines(state, learner, leader) {
                self.diverge(state, learner);
            } else {
                self.join(state, learner, leader, Stage::Committed);
            }
        }
        let steps_down = up.iter().any(|member| self.is_kept_out(state, member, leader));
        self.serves(state, leader)
            && self.is_quorum(state.members[leader].files, state.supporters(leader) & up)
            && (!steps_down || self.has(Flaw::NeverStepsDown))
    }
}
