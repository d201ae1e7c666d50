//! A member refuses to follow a leader whose state would replace its data with a history that does not contain it.
//!
//! If several members lost their disks, they may have elected a leader without data, and ZAB alone would delete the data of the next member
//! that joins. So each history has an id ([`HistoryId`]), which members save with the data. If the leader's id differs, or this server was
//! standalone until now, the member accepts only a whole snapshot from it, no single records ([`crate::zab::Learner`]). The snapshot shows
//! whether it contains this member's data ([`View::loss_by`](crate::tree::View::loss_by)).
//!
//! Two unrelated histories can also meet in an election, when all servers start together. Then the votes have decided by epoch and length,
//! so the member follows, and the storage keeps the replaced files. This does not apply to data of a standalone server: it has no epoch
//! that a vote could compare.
//!
//! A member that has refused keeps its data, serves nobody, and takes no part in elections, so the others go on without it. From time
//! to time it looks for a leader again, without a vote: the operator may have given the ensemble another state meanwhile.

use std::time::Duration;

use super::advice::{discard_command, names};
use super::following::Following;
use super::{Ensemble, Role};
use crate::election::LOST;
use crate::ids::{Epoch, HistoryId, Zxid};
use crate::replica::event::Now;
use crate::replica::node::Replica;
use crate::storage::epochs::EpochChange;
use crate::time::Instant;
use crate::tree::{Loss, Tree};

/// Initial backoff after refusing a leader. It doubles up to `RETRY_MAX`, because each attempt costs the leader a
/// snapshot.
const RETRY_MIN: Duration = Duration::from_secs(60);
const RETRY_MAX: Duration = Duration::from_secs(3600);

/// A leader was refused, and none has been followed since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    /// When to look for a leader again. `None` once the wait is over.
    retry_at: Option<Instant>,
    /// The wait after the next refusal.
    next_wait: Duration,
}

impl Ensemble {
    /// Whether the local data was written by a standalone server.
    fn has_data_of_its_own(&self) -> bool {
        self.log_end > Zxid::ZERO && self.log_end.epoch().0 == 0
    }

    /// Whether this server has refused a leader and has not followed one since.
    pub(super) const fn has_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// When this server resumes looking for a leader after a refusal.
    pub(super) fn refuses_until(&self) -> Option<Instant> {
        self.refusal.and_then(|refusal| refusal.retry_at)
    }

    /// The leader's history id, to be saved with its data, or at once if this member has no data.
    pub(super) fn history_to_save(&self, current: Option<Epoch>, leaders: HistoryId) -> Option<HistoryId> {
        let is_taken_over = current.is_some() || self.log_end == Zxid::ZERO;
        (is_taken_over && leaders != HistoryId::UNKNOWN).then_some(leaders)
    }

    /// The last zxid that it votes with.
    pub(super) fn zxid_to_vote_with(&self) -> Zxid {
        if self.refusal.is_some() { LOST } else { self.log_end }
    }

    /// Ends the backoff if it has expired.
    pub(super) fn may_look_again(&mut self, now: Instant) {
        if let Some(refusal) = &mut self.refusal {
            refusal.retry_at.take_if(|at| now >= *at);
        }
    }
}

impl Replica {
    /// Draws an id for the history of a leader that has none.
    pub(super) fn draw_history(&self, now: Now) -> HistoryId {
        let my_id = self.ensemble.as_deref().expect("only members lead").options.my_id;
        // The seed is drawn at random at each start.
        let drawn = self.options.seed ^ now.wall.0.cast_unsigned().rotate_left(20) ^ my_id.0.cast_unsigned();
        HistoryId(drawn.max(1))
    }

    /// Saves the leader's history id. It is normally saved with the epoch, but a member that rejoins within an epoch
    /// saves none.
    pub(super) fn take_name_of_leader(&mut self) {
        let ensemble = self.ensemble.as_deref().expect("only members follow");
        let Role::Following(following) = &ensemble.role else { return };
        let leaders = following.zab.leaders_history();
        if leaders != HistoryId::UNKNOWN && leaders != ensemble.epochs.history {
            self.save_epochs(EpochChange { history: Some(leaders), ..EpochChange::default() });
        }
    }

    /// Whether this member keeps out of its ensemble because the leader's state does not contain its data.
    pub fn has_refused(&self) -> bool {
        self.ensemble.as_deref().is_some_and(Ensemble::has_refused)
    }

    /// The local data that this snapshot would delete, if the leader has a different history.
    pub(super) fn loss_by(&self, state: &Tree) -> Option<Loss> {
        let following = self.followed().filter(|following| following.zab.is_of_another_history());
        following.and_then(|_| self.pipeline.view().loss_by(state.view()))
    }

    /// Whether this loss is a reason to refuse the leader.
    pub(super) fn must_not_lose(&self, loss: &Loss) -> bool {
        let ensemble = self.ensemble.as_deref().expect("only members are sent a state");
        let leader = self.followed().map(|following| following.zab.leader());
        // Members of one ensemble may have different ids if Apache's servers have led it. Then they share most znodes.
        ensemble.has_data_of_its_own() || loss.survivors == 0 && ensemble.elected != leader
    }

    fn followed(&self) -> Option<&Following> {
        match self.ensemble.as_deref() {
            Some(Ensemble { role: Role::Following(following), .. }) => Some(following),
            _ => None,
        }
    }

    /// This member's data, if the leader has another history and an earlier epoch, so that it cannot even send its state.
    pub(super) fn loss_to_younger(&self) -> Option<Loss> {
        let ensemble = self.ensemble.as_deref()?;
        let Role::Following(following) = &ensemble.role else { return None };
        let is_younger = following.zab.epoch() == Epoch(0)
            && following.zab.leaders_history().contradicts(ensemble.epochs.history)
            && ensemble.log_end > Zxid::ZERO;
        let empty = is_younger.then(|| Tree::new(*self.pipeline.tree().options()))?;
        self.pipeline.view().loss_by(empty.view())
    }

    /// Keeps the local data, logs instructions for the operator, and leaves the ensemble.
    pub(super) fn refuse(&mut self, now: Now, loss: &Loss) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have a leader");
        let Role::Following(following) = &ensemble.role else { panic!("only a learner is sent a state") };
        let wait = ensemble.refusal.map_or(RETRY_MIN, |refusal| refusal.next_wait);
        let next_wait = (wait * 2).min(RETRY_MAX);
        ensemble.refusal = Some(Refusal { retry_at: Some(now.instant + wait), next_wait });
        tracing::error!(
            target: "ensemble",
            leader = following.zab.leader().0, znodes = loss.znodes, last_zxid = %ensemble.log_end,
            folder = names(&ensemble.options.data_folders), missing_at_leader = loss.path,
            "refused to follow the leader: its state does not contain this member's data, which would be lost"
        );
        tracing::error!(
            target: "ensemble",
            "to keep the data of this member: stop all members, move the data folders of the other members away, and start this \
             member first"
        );
        tracing::error!(
            target: "ensemble",
            command = discard_command(&ensemble.options.data_folders),
            "to discard the data of this member instead: stop it, run this command, and start it again"
        );
        ensemble.election.abstain();
        self.stand_down(now, "the leader's state does not contain this member's data");
    }
}
