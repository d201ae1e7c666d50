//! The relations between a member's role, its election and its disk that hold after every event.

use super::Member;
use crate::ids::Epoch;
use crate::replica::common::Common;
use crate::replica::member::disk::TreeState;
use crate::replica::member::role::Role;
use crate::replica::message::ServingState;
use crate::wire::election::ServerState;
use crate::wire::trust::Trust;
use crate::zab::{Leader, LeaderPhase, Learner, LearnerPhase};

impl Member {
    /// See [`Replica::check_invariants`](crate::replica::Replica::check_invariants).
    pub(crate) fn check_invariants(&self, common: &Common) {
        self.election.check_invariants();
        let (saved, last) = (self.disk.epochs(), common.log_end());
        assert!(saved.current <= saved.accepted, "the current epoch is above the accepted one: {saved:?}");
        assert!(saved.trust != Trust::Empty, "the state `empty` is saved, although it follows from the data");
        assert!(
            self.election.membership().version == self.configurations.active().version,
            "the election uses another configuration than the active one, {:x}",
            self.configurations.active().version
        );
        if self.kept.is_some() {
            assert!(self.serving_state() == ServingState::Looking, "a serving member holds its requests back");
            assert!(common.queue().is_empty(), "a member without a leader is about to publish a batch");
        }
        if self.disk.tree() != TreeState::Loaded {
            assert!(self.kept.is_none() && self.serving_state() == ServingState::Looking, "clients see a dropped tree");
        }
        let state = self.election.state();
        match &self.role {
            Role::Settling => {}
            Role::Looking(_) => {
                assert!(state == ServerState::Looking, "a looking member tells its peers that it is {state:?}");
                assert!(common.log_durable() >= last, "the member votes with {last}, which is not durable");
                assert!(!self.disk.is_rebuilding(), "the member votes while its log is truncated or replaced");
                assert!(self.disk.tree() == TreeState::Loaded, "the member votes without its tree");
                let is_candidate = self.election.vote().leader == self.options.my_id();
                assert!(!is_candidate || self.trust(common) != Trust::Diverged, "a diverged member is a candidate");
            }
            Role::Leading(leading) => {
                assert!(state == ServerState::Leading, "a leader tells its peers that it is {state:?}");
                self.check_leader(common, leading.zab());
            }
            Role::Following(following) => {
                let (named, leader) = (self.election.vote().leader, following.zab().leader());
                assert!(named == leader, "a learner of server {} tells its peers that {} leads", leader.0, named.0);
                self.check_learner(common, following.zab());
            }
        }
    }

    fn check_leader(&self, common: &Common, leader: &Leader) {
        leader.check_invariants();
        let (phase, epoch, trust) = (leader.phase(), leader.epoch(), self.trust(common));
        assert!(trust != Trust::Diverged, "a diverged member leads");
        if phase == LeaderPhase::Dead {
            return;
        }
        if phase >= LeaderPhase::CollectingAcks {
            self.check_accepted(epoch);
        }
        if phase >= LeaderPhase::Synchronizing {
            self.check_current(common, epoch, true);
            assert!(trust == Trust::Complete, "a leader that has passed discovery is {trust:?}");
        }
        if phase == LeaderPhase::Established {
            let (shown, committed) = (common.published().zxid(), leader.committed());
            assert!(shown <= committed, "the leader shows {shown}, but has committed only {committed}");
        }
    }

    fn check_learner(&self, common: &Common, learner: &Learner) {
        learner.check_invariants();
        let (phase, epoch) = (learner.phase(), learner.epoch());
        if phase == LearnerPhase::Dead {
            return;
        }
        if phase >= LearnerPhase::AwaitPlan {
            self.check_accepted(epoch);
        }
        if phase >= LearnerPhase::AwaitUpToDate {
            self.check_current(common, epoch, !learner.has_apache_leader());
            assert!(self.trust(common) != Trust::Empty, "a learner that has acknowledged NEWLEADER is empty");
        }
    }

    /// A promise is durable before it is sent.
    fn check_accepted(&self, epoch: Epoch) {
        let saved = self.disk.epochs().accepted;
        assert!(saved == epoch, "the member has promised {epoch:?}, but saved {saved:?}");
    }

    /// A member counts for the start of an epoch only once it has saved the epoch, and the id that our leaders give it.
    /// A durable record of the epoch saves it, too.
    fn check_current(&self, common: &Common, epoch: Epoch, has_id: bool) {
        let saved = self.disk.epochs();
        let current = saved.current.max(common.log_durable().epoch());
        assert!(current == epoch, "the member has joined {epoch:?}, but saved {current:?}");
        let listed = saved.lineage.end().map(|end| end.epoch());
        assert!(
            !has_id || listed == Some(epoch),
            "the member has joined {epoch:?}, but its lineage ends with {listed:?}"
        );
    }
}
