//! What the ledger checks when the operator has changed the data or the member list of a stopped ensemble. The protocol
//! guide defines timelines and the properties.
//!
//! After such a change, the timeline is *undecided*: any leader may serve its history. No client sees that history,
//! because a client needs a session, and that is a new record. The first new record to commit decides the timeline. A
//! quorum has it, so the ledger starts again from that history, and all its checks apply as before (S4, S5).
//!
//! The new timeline may lack an answered write only if the servers without that write were a quorum (S1).

use std::collections::{BTreeMap, BTreeSet};

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::quorum::Membership;

use super::{DiskState, Ledger, Logged, Verdict, contains};

/// See the module documentation.
#[derive(Default)]
pub struct Timeline {
    undecided: Option<Undecided>,
    /// The zxid with which this timeline's inherited history ends. `None` until the operator has intervened.
    inherited: Option<Zxid>,
    /// The fingerprints of the records that any earlier timeline, or another ensemble, has committed.
    committed_elsewhere: BTreeSet<u64>,
    /// The member list that the operator has written.
    edit: Option<Membership>,
    /// The number of timelines that began without a committed record.
    pub forks: u64,
}

#[derive(Default)]
struct Undecided {
    /// The fingerprints of the records that existed when the operator intervened.
    old: BTreeSet<u64>,
    /// Whether the servers that lack the last answered write have been a quorum.
    may_lose_answered: bool,
    /// The history that was last served.
    served: Vec<Logged>,
}

impl Timeline {
    pub const fn is_decided(&self) -> bool {
        self.undecided.is_none()
    }

    pub const fn inherited(&self) -> Option<Zxid> {
        self.inherited
    }
}

impl Ledger {
    /// Call this when the operator has changed something, and all servers are stopped.
    pub fn reopen_timeline(&mut self) {
        let undecided = self.timeline.undecided.get_or_insert_default();
        for disk_state in &mut self.disk_states {
            disk_state.lost.clear();
            undecided.old.extend(disk_state.records.iter().chain(&disk_state.sent).map(|record| record.fingerprint));
        }
        self.timeline.committed_elsewhere.extend(self.entries.iter().map(|entry| entry.logged.fingerprint));
        self.note_loss();
    }

    /// Call this when the operator has removed data. It excuses nothing once the timeline is decided.
    pub fn note_loss(&mut self) {
        let Some(answered) = self.find(self.answered) else { return };
        let lacking = (0..self.disk_states.len()).filter(|server| !self.disk_states[*server].holds(&answered.logged));
        let is_quorum = Self::is_quorum(self.configuration(), lacking);
        if let Some(undecided) = &mut self.timeline.undecided {
            undecided.may_lose_answered |= is_quorum;
        }
    }

    /// Notes what another ensemble has committed, because its volumes may be attached to this one.
    pub fn note_foreign(&mut self, foreign: &Self) {
        self.timeline.committed_elsewhere.extend(foreign.entries.iter().map(|entry| entry.logged.fingerprint));
    }

    /// Notes that the operator has written this member list for all servers.
    pub fn note_edit(&mut self, membership: &Membership) {
        self.configurations = BTreeMap::from([(membership.version, membership.clone())]);
        self.timeline.edit = Some(membership.clone());
    }

    pub const fn is_edited(&self) -> bool {
        self.timeline.edit.is_some()
    }

    pub(super) fn check_edit_holds(&self, active: &Membership) -> Verdict {
        self.timeline.edit.as_ref().filter(|edit| !edit.same_members(active)).map_or(Ok(()), |edit| {
            Err(format!("the operator has written {:?}, and a server goes by {:?}", edit.to_text(), active.to_text()))
        })
    }

    /// Whether an operator has replaced data, and no server has shown a new record since.
    pub const fn is_undecided(&self) -> bool {
        self.timeline.undecided.is_some()
    }

    /// Call this when `server` shows the state at `zxid`. Returns whether the timeline is decided.
    pub(super) fn decide_timeline(&mut self, server: usize, zxid: Zxid) -> Result<bool, String> {
        let Some(undecided) = &mut self.timeline.undecided else { return Ok(true) };
        let mut history = self.disk_states[server].records.clone();
        history.retain(|record| record.zxid <= zxid);
        let inherited = history.iter().take_while(|record| undecided.old.contains(&record.fingerprint)).count();
        if inherited == history.len() {
            self.timeline.committed_elsewhere.extend(history.iter().map(|record| record.fingerprint));
            undecided.served = history;
            return Ok(false);
        }
        history.truncate(inherited);
        let may_lose_answered = undecided.may_lose_answered;
        if !may_lose_answered && self.find(self.answered).is_some_and(|entry| !contains(&history, &entry.logged)) {
            return Err(format!("server {server} serves without {}, which every quorum has", self.answered));
        }
        self.timeline.forks += u64::from(self.entries.last().is_some_and(|last| !contains(&history, &last.logged)));
        self.start_from(server, history).map(|()| true)
    }

    /// Forgets the earlier timeline, and takes `history` as committed.
    fn start_from(&mut self, server: usize, history: Vec<Logged>) -> Verdict {
        let old = std::mem::replace(self, Self::new(0, self.configuration().clone()));
        self.may_refuse_writes = old.may_refuse_writes;
        let Self { configurations, disk_states, timeline, long_closes, checks_quorum, .. } = old;
        (self.configurations, self.disk_states) = (configurations, disk_states);
        // These records needed the quorums and the configurations of their own time.
        self.checks_quorum = false;
        history.into_iter().try_for_each(|record| self.commit(server, record))?;
        self.checks_quorum = checks_quorum;
        self.long_closes = long_closes;
        self.reconfigured = None;
        self.timeline = Timeline { undecided: None, inherited: Some(self.last()), ..timeline };
        Ok(())
    }

    /// Whether a server, whose current epoch is `current`, has a reason to decline the leaders of this timeline.
    pub fn may_diverge(&self, server: usize, current: Epoch) -> bool {
        let own = &self.disk_states[server];
        match &self.timeline.undecided {
            Some(undecided) => self.conflicts(own, current, |record| contains(&undecided.served, record)),
            None => self.conflicts(own, current, |record| {
                self.find(record.zxid).is_some_and(|entry| entry.logged.fingerprint == record.fingerprint)
            }),
        }
    }

    /// Whether `candidate` has every record that `server` can know to be committed.
    pub fn may_follow(&self, server: usize, candidate: usize) -> bool {
        let (own, theirs) = (&self.disk_states[server], &self.disk_states[candidate]);
        server == candidate || !self.conflicts(own, Epoch(0), |record| theirs.holds(record))
    }

    /// Whether a disk has a committed record, or an epoch of another timeline, that a history lacks. An uncommitted
    /// tail is no conflict.
    fn conflicts(&self, own: &DiskState, current: Epoch, is_in_history: impl Fn(&Logged) -> bool) -> bool {
        let timeline = &self.timeline;
        let (shared, extra) = own.records.split_at(own.records.iter().take_while(|own| is_in_history(own)).count());
        let shared = shared.last().map_or(Zxid::ZERO, |record| record.zxid);
        let is_committed = |record: &Logged| {
            record.zxid.epoch() == Epoch(0) || timeline.committed_elsewhere.contains(&record.fingerprint)
        };
        // A server that has a record of this timeline got all its later epochs from this timeline, too.
        let may_be_foreign = !timeline.is_decided() || timeline.inherited.is_some_and(|inherited| shared <= inherited);
        let end = current.max(own.last().epoch()).max(own.base.epoch());
        extra.iter().any(is_committed) || may_be_foreign && end > shared.epoch()
    }
}
