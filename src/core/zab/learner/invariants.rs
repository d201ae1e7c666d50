//! The relations between the fields of a [`Learner`] that hold after every call. The checks take no time per record.

use super::{Learner, LearnerPhase};

impl Learner {
    /// Checks the learner's state. The simulator and the unit tests call this after every event.
    ///
    /// # Panics
    /// If an invariant is broken, which is a bug.
    pub fn check_invariants(&self) {
        let phase = self.phase;
        if phase == LearnerPhase::Dead {
            return;
        }
        assert!(
            self.inbox.is_empty() || phase.is_blocked(),
            "packets are queued in {phase:?}, without a disk operation"
        );
        assert!(
            (self.waiting_bytes == 0) == (self.inbox.is_empty() && self.unlogged.is_empty()),
            "{} bytes are counted for {} packets and {} records",
            self.waiting_bytes,
            self.inbox.len(),
            self.unlogged.len()
        );
        assert!(!self.owes_up_to_date_ack || phase == LearnerPhase::Following, "UPTODATE is acknowledged in {phase:?}");
        self.check_epochs();
        self.check_records();
    }

    fn check_epochs(&self) {
        let (phase, accepted, current, epoch) = (self.phase, self.accepted, self.current, self.epoch);
        assert!(current <= accepted, "the current {current:?} is above the accepted {accepted:?}");
        assert!(
            phase < LearnerPhase::AwaitPlan || accepted == epoch,
            "the learner is in {phase:?} under a leader of {epoch:?}, but has accepted {accepted:?}"
        );
        assert!(
            phase < LearnerPhase::AwaitUpToDate || current == epoch,
            "NEWLEADER of {epoch:?} is acknowledged with the current {current:?}"
        );
        assert!(
            phase != LearnerPhase::SavingCurrent || self.durable >= self.appended && !self.awaits_configuration,
            "the current epoch is saved before the configuration or the history, which is durable through {} of {}",
            self.durable,
            self.appended
        );
    }

    fn check_records(&self) {
        let (phase, appended) = (self.phase, self.appended);
        assert!(
            phase < LearnerPhase::Synchronizing || self.base <= appended && appended.epoch() <= self.epoch,
            "the log ends at {appended}, after a synchronization from {} with a leader of {:?}",
            self.base,
            self.epoch
        );
        assert!(self.committed_count <= self.unlogged.len(), "more records are committed than were received");
        if let Some((first, _)) = self.unlogged.front() {
            assert!(*first > appended, "{first} waits for the log, which ends at {appended}");
            assert!(phase != LearnerPhase::Following, "{first} is not logged after UPTODATE");
        }
        if let Some(newest) = self.pending.back() {
            assert!(*newest == appended, "the last uncommitted record is {newest}, but the log ends at {appended}");
            assert!(phase == LearnerPhase::Following, "{newest} is logged before its commit, in {phase:?}");
            assert!(!self.observer, "an observer has logged {newest} before its commit");
        }
        if let Some(oldest) = self.unacknowledged.front() {
            assert!(phase >= LearnerPhase::AwaitUpToDate, "{oldest} would be acknowledged before NEWLEADER");
            assert!(!self.observer, "an observer would acknowledge {oldest}");
            assert!(phase != LearnerPhase::Following || *oldest > self.durable, "{oldest} is durable without an ACK");
        }
    }
}
