//! A learner's connection to a leader, from FOLLOWERINFO to the stage at which it ends.

use bytes::Bytes;
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::lineage::Relation;
use zoo_core::wire::quorum::StateSummary;
use zoo_core::wire::trust::Trust;
use zoo_core::zab::{History, HistoryOptions, SyncPlan, plan_by_lineage};

use super::bound::{Flaw, Stage};
use super::ledger::Violation;
use super::record::{Log, Record};
use super::rules::Rules;
use super::state::{Files, Link, Member, Phase, State};

/// What DIFF, TRUNC or SNAP does to a learner's log.
struct Transfer {
    /// The log and its last zxid, before the first record arrives.
    log: Log,
    last: Zxid,
    is_snapshot: bool,
    records: Log,
}

impl Rules {
    pub(super) fn join(&self, state: &mut State, learner: usize, leader: usize, until: Stage) {
        state.members[learner].leader = None;
        let Some((relation, answer)) = self.accept(state, learner, leader) else { return };
        if until >= Stage::Answered && state.leader(leader).phase == Phase::Discovery {
            if let Some(answer) = answer {
                state.leader_mut(leader).links[learner] = answer;
                self.try_pass_discovery(state, leader);
            }
        } else if until > Stage::Answered && self.is_in_turn(state, learner, leader) {
            Self::receive_history(state, learner, leader, relation, until);
            self.acknowledge_history(state, learner, leader, until);
            if until > Stage::Synchronized && state.leader(leader).phase == Phase::Established {
                self.follow(state, learner, leader, until);
            }
        }
    }

    /// Whether a leader withholds LEADERINFO from this learner, and steps down for its promise.
    pub(super) fn is_kept_out(&self, state: &State, learner: usize, leader: usize) -> bool {
        let (data, files, leader) = (&state.members[learner].data, state.members[leader].files, state.leader(leader));
        let own = StateSummary { current: leader.term.epoch(), last: leader.zxid_of(leader.committed) };
        data.accepted > leader.term.epoch()
            && data.position() <= own
            && (self.voters(files) | self.observers).contains(learner)
    }

    /// Whether a learner gets an established leader's LEADERINFO, and declines it.
    pub(super) fn declines(&self, state: &State, learner: usize, leader: usize) -> bool {
        state.phase(leader) == Some(Phase::Established)
            && !self.is_kept_out(state, learner, leader)
            && self.relation(state, learner, leader) == Relation::Diverged
    }

    pub(super) fn diverge(&self, state: &mut State, learner: usize) {
        state.members[learner].leader = None;
        if !self.has(Flaw::ForgetsRefusal) && !state.members[learner].data.lineage.is_newly_restored() {
            state.members[learner].data.trust = Trust::Diverged;
        }
    }

    /// Accepts the leader's epoch, unless one side refuses. Also returns the ACKEPOCH, if the leader counts it.
    fn accept(&self, state: &mut State, learner: usize, leader: usize) -> Option<(Relation, Option<Link>)> {
        // An established leader rejects a learner only after LEADERINFO.
        let is_rejected = Self::rejects(state, leader, learner);
        if is_rejected && state.leader(leader).phase != Phase::Established {
            return None;
        }
        // The leader closes the learner's previous connection, and no longer counts the ACKs that came over it.
        if state.leader(leader).phase == Phase::Established {
            state.leader_mut(leader).links[learner] = Link::Silent;
        }
        let (relation, epoch) = (self.relation(state, learner, leader), state.leader(leader).term.epoch());
        let (leaders, files) = (state.members[leader].data.position(), state.members[leader].files);
        let seen = Self::lineage_of(state, leader).leaders_position();
        let has_vote = self.voters(files).contains(learner) && self.reaches_damage(state, leader, learner);
        let data = &mut state.members[learner].data;
        let is_refused = match relation {
            Relation::Outdated | Relation::Diverged => true,
            Relation::Unknown | Relation::Unverified | Relation::Unlisted => data.trust == Trust::Diverged,
            Relation::Shared => false,
        };
        if is_refused || epoch < data.accepted {
            return None;
        }
        let is_counted = epoch > data.accepted && data.trust != Trust::Diverged && has_vote;
        let answer = Link::Answered {
            is_complete: data.trust_after_seeing(leaders) <= Trust::Empty,
            is_ahead: data.position() > leaders,
        };
        if epoch > data.accepted {
            (data.trust, data.accepted) = (data.trust_after_seeing(seen), epoch);
        }
        (!is_rejected).then_some((relation, is_counted.then_some(answer)))
    }

    /// Whether the leader synchronizes this learner now. The others wait for a quorum of the old voters.
    fn is_in_turn(&self, state: &State, learner: usize, leader: usize) -> bool {
        let active = self.active(state.members[leader].files);
        let synchronized = state.leader(leader).learners(|link| link == Link::Synchronized).with(leader);
        active.all.contains(learner)
            || state.leader(leader).phase == Phase::Established
            || active.is_quorum(synchronized)
    }

    fn transfer(state: &State, learner: usize, leader: usize, relation: Relation) -> Transfer {
        let lineage = Self::lineage_of(state, leader);
        let (data, leader) = (&state.members[learner].data, state.leader(leader));
        let (committed, base) = (&leader.history[..leader.committed], leader.base);
        let zxids = committed.iter().map(|record| record.zxid()).filter(|zxid| *zxid > base);
        let mut history = History::recovered(HistoryOptions::default(), base, zxids.map(|zxid| (zxid, Bytes::new())));
        if leader.phase == Phase::Established {
            history.epoch_started(leader.term.epoch());
        }
        let after = |zxid| committed.iter().copied().filter(|record| record.zxid() > zxid).collect();
        let is_forced = relation == Relation::Unverified || data.last > leader.zxid_of(leader.history.len());
        match plan_by_lineage(&lineage, &history, data.last, is_forced) {
            SyncPlan::Diff { from, .. } => {
                Transfer { log: data.log.clone(), last: data.last, is_snapshot: false, records: after(from) }
            }
            SyncPlan::Trunc { to } => {
                let log: Log = data.log.iter().copied().filter(|record| record.zxid() <= to).collect();
                let last = log.last().map_or(Zxid::ZERO, |record| record.zxid());
                Transfer { log, last, is_snapshot: false, records: after(to) }
            }
            SyncPlan::Snap => {
                let (log, last) = (Log::from(committed), history.last_processed());
                Transfer { log, last, is_snapshot: true, records: Log::new() }
            }
        }
    }

    /// A leader whose ring is too short sends a DIFF from its log, with only its lineage as proof. That has the same result
    /// as a DIFF from the ring, if the learner's log is the leader's up to its last zxid.
    fn check_diff_from_log(state: &mut State, learner: usize, leader: usize, relation: Relation) {
        let data = &state.members[learner].data;
        if Self::lineage_of(state, leader).contains(data.last) && !relation.needs_snapshot() {
            let prefix = state.leader(leader).history.iter().filter(|record| record.zxid() <= data.last);
            let is_prefix = prefix.eq(&data.log);
            state.ledger.check(is_prefix, Violation::DifferentRecords);
        }
    }

    /// Handles DIFF, TRUNC or SNAP, and the records that follow.
    fn receive_history(state: &mut State, learner: usize, leader: usize, relation: Relation, until: Stage) {
        let Transfer { log, last, is_snapshot, records } = Self::transfer(state, learner, leader, relation);
        Self::check_diff_from_log(state, learner, leader, relation);
        let leaders = state.members[leader].data.ancestry;
        let lineage = state.leader(leader).lineage.clone();
        let (data, ledger) = (&mut state.members[learner].data, &mut state.ledger);
        let shared = data.lineage.last_shared_epoch(data.position(), &lineage);
        if shared < data.position().current {
            data.current = shared;
        }
        (data.lineage, data.ancestry) = (lineage, data.ancestry.intersection(leaders));
        for dropped in data.log.iter().filter(|record| !log.contains(record)) {
            let is_known = dropped.zxid() <= data.shown || dropped.term.epoch() < data.last.epoch();
            ledger.check(!is_known, Violation::DroppedKnownRecord);
            let is_committed = ledger.committed().contains(dropped);
            ledger.check(!is_committed || leaders.contains(dropped.term), Violation::DroppedForOtherEpoch);
        }
        // The first leader of an ensemble starts at (1, 0).
        if is_snapshot && data.trust == Trust::Empty && last != Zxid::new(Epoch(1), 0) {
            data.trust = Trust::Recovering;
        }
        (data.log, data.last) = (log, last);
        let count = if let Stage::Logged(count) = until { usize::from(count) } else { records.len() };
        let has_new_list = is_snapshot && state.members[leader].files == Files::New;
        let member = &mut state.members[learner];
        records.iter().take(count).for_each(|record| append(member, *record));
        if has_new_list || member.data.log.iter().any(|record| record.is_reconfig) {
            member.files = member.files.max(Files::Proposed);
        }
        member.data.ancestry = member.data.ancestry.union(leaders.up_to(member.data.last.epoch()));
        member.data.derive_trust();
    }

    /// Handles NEWLEADER.
    fn acknowledge_history(&self, state: &mut State, learner: usize, leader: usize, until: Stage) {
        let (files, ancestry) = (state.members[leader].files, state.members[leader].data.ancestry);
        let (epoch, phase) = (state.leader(leader).term.epoch(), state.leader(leader).phase);
        let member = &mut state.members[learner];
        if until >= Stage::Configured && member.files < Files::New {
            let is_new = files == Files::New || files == Files::Proposed && phase != Phase::Established;
            member.files = if is_new { Files::Proposed } else { Files::Old };
        }
        if until >= Stage::Current {
            let data = &mut member.data;
            (data.current, data.ancestry) = (epoch, ancestry);
            data.become_complete();
        }
        if until >= Stage::Synchronized && phase == Phase::Synchronization && self.voters(files).contains(learner) {
            state.leader_mut(leader).links[learner] = Link::Synchronized;
            self.try_establish(state, leader);
        }
    }

    /// Handles UPTODATE, the open proposals and their COMMITs.
    fn follow(&self, state: &mut State, learner: usize, leader: usize, until: Stage) {
        let (history, committed) = (state.leader(leader).history.clone(), state.leader(leader).committed);
        state.ledger.check(state.members[learner].data.log[..] == history[..committed], Violation::DifferentRecords);
        Self::learn_commits(state, learner, leader);
        let member = &mut state.members[learner];
        member.data.become_complete();
        if self.observers.contains(learner) {
            return;
        }
        let files = member.files;
        history[committed..].iter().for_each(|record| append(member, *record));
        // Without the flaw, the restarted member finds the configuration in its data.
        if until == Stage::Unsaved && self.has(Flaw::ReadsOnlyFiles) {
            member.files = files;
        }
        if until >= Stage::Acknowledged {
            state.leader_mut(leader).links[learner] = Link::Following(history.len() as u8);
            self.try_commit(state, leader);
        }
        if until >= Stage::Committed {
            Self::learn_commits(state, learner, leader);
        }
    }

    fn learn_commits(state: &mut State, learner: usize, leader: usize) {
        state.members[learner].data.shown = state.members[leader].data.shown;
        if state.members[leader].files == Files::New {
            state.members[learner].files = Files::New;
        }
    }

    /// What a member would learn from a vote. Only voters wait for the votes of other voters.
    pub(super) fn after_vote(&self, state: &State, member: usize, sender: usize) -> (Trust, Files) {
        let (own, senders) = (&state.members[member], &state.members[sender]);
        if senders.files == Files::New && own.files != Files::New {
            // A member whose role changes knows that the ensemble has had a leader.
            let has_new_role = self.old.all.contains(member) != self.new.all.contains(member);
            let is_recovering = has_new_role && own.data.trust == Trust::Empty;
            return (if is_recovering { Trust::Recovering } else { own.data.trust }, Files::New);
        }
        let listens = self.active(own.files).all.contains(member) && self.voters(own.files).contains(sender);
        let position = senders.data.position();
        let shown = StateSummary { current: position.current.max(senders.data.damaged_through().epoch()), ..position };
        (if listens { own.data.trust_after_seeing(shown) } else { own.data.trust }, own.files)
    }

    pub(super) fn hear(&self, state: &mut State, member: usize, sender: usize) {
        let learned = self.after_vote(state, member, sender);
        let member = &mut state.members[member];
        (member.leader, (member.data.trust, member.files)) = (None, learned);
    }
}

fn append(member: &mut Member, record: Record) {
    member.data.append(record);
    if record.is_reconfig {
        member.files = member.files.max(Files::Proposed);
    }
}
