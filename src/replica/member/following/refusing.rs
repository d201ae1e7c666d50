//! A member refuses to follow a leader if adopting the leader's unrelated history would delete the member's data.
//!
//! If several members lost their disks, they may have elected a leader without data. Plain ZAB would then delete the
//! data of the next member that joins. To detect this, each history has an id ([`HistoryId`]), which members save with
//! the data.
//!
//! A member rejects DIFF and TRUNC if the leader's id differs from its own, or if it was standalone until now. It then
//! accepts only a whole snapshot ([`crate::zab::Learner`]). Before it installs the snapshot, the member checks whether
//! the snapshot contains the member's own data ([`View::loss_by`](crate::tree::View::loss_by)).
//!
//! Two unrelated histories can also meet in an election, when all servers start together. The election then picks one
//! by epoch and length. A member with the losing history normally follows the winner, and keeps its replaced files on
//! disk. It refuses to follow in two cases. The first is that the winning history began later than the member's own,
//! even if the winner has reached a higher epoch. The second is that the member's data comes from a standalone server,
//! and thus has no epoch that an election could compare.
//!
//! A member that has refused keeps its data, serves no clients and sits out elections, so the others continue without
//! it. It periodically looks for a leader again, but does not vote. It keeps looking because the operator may have
//! changed the ensemble's state.

use crate::ids::{Epoch, HistoryId, Zxid};
use crate::replica::member::advice::{discard_command, names};
use crate::replica::member::context::{Context, StepDown};
use crate::storage::epochs::EpochChange;
use crate::tree::{Loss, Tree};
use crate::zab::Learner;

/// Returns the leader's history id if this member should save it now. A member without data saves the id at once. A
/// member with data saves the id only when it also saves the leader's epoch as its current epoch (`current` is `Some`).
/// Before that point, the member has not yet adopted the leader's data.
pub(super) fn history_to_save(zab: &Learner, cx: &Context<'_>, current: Option<Epoch>) -> Option<HistoryId> {
    let leaders = zab.leaders_history();
    let is_taken_over = current.is_some() || cx.core.log_end() == Zxid::ZERO;
    (is_taken_over && leaders != HistoryId::UNKNOWN).then_some(leaders)
}

/// Saves the leader's history id. The id is normally saved with the epoch, but a member that rejoins within the same
/// epoch does not save an epoch.
pub(super) fn save_leaders_history(zab: &Learner, cx: &mut Context<'_>) {
    let leaders = zab.leaders_history();
    if leaders != HistoryId::UNKNOWN && leaders != cx.disk.epochs().history {
        cx.disk.save_epochs(cx.core, EpochChange { history: Some(leaders), ..EpochChange::default() });
    }
}

/// Returns the local data that would be lost if the leader's snapshot `state` replaced the tree. The check runs only if
/// the leader is suspected of having a different history. Without that suspicion, the result is `None`.
pub(super) fn loss_by(zab: &Learner, cx: &Context<'_>, state: &Tree) -> Option<Loss> {
    let is_suspect = zab.is_of_another_history() || zab.is_suspect_rollback(state.view().zxid());
    is_suspect.then(|| cx.core.pipeline().view().loss_by(state.view()))?
}

/// Whether this server must refuse the leader, because adopting the leader's state would lose the data in `loss`.
pub(super) fn must_not_lose(zab: &Learner, cx: &Context<'_>, loss: &Loss) -> bool {
    let log_end = cx.core.log_end();
    let was_standalone = log_end > Zxid::ZERO && log_end.epoch().0 == 0;
    // If the local data has no history id, it may belong to the leader's history. That is possible only if all the data
    // in `loss` was created after the leader's history began.
    let may_be_leaders =
        cx.disk.epochs().history == HistoryId::UNKNOWN && zab.leaders_history().began_by(loss.oldest.0.cast_unsigned());
    // Different history ids alone are no reason to refuse. After an Apache server has been leader, two members can have
    // different ids and still share most znodes.
    was_standalone
        || loss.survivors == 0
            && !may_be_leaders
            && (zab.has_younger_leader() || !cx.handover.has_voted_for(zab.leader()))
}

/// Returns the local data that this server would lose by following a leader with a different history and an earlier
/// epoch. The handshake with such a leader fails before the leader can send a snapshot. The leader's tree is therefore
/// unknown, so this function compares the local tree with an empty one.
pub(super) fn loss_to_younger(zab: &Learner, cx: &Context<'_>) -> Option<Loss> {
    // Report no loss while a restore from a snapshot file is incomplete, because this member must then keep voting and
    // retry soon. If a loss were reported, the member would refuse the leader and leave the ensemble.
    let is_younger = zab.epoch() == Epoch(0)
        && !zab.awaits_restore()
        && zab.leaders_history().contradicts(cx.disk.epochs().history)
        && cx.core.log_end() > Zxid::ZERO;
    let empty = is_younger.then(|| Tree::new(*cx.core.pipeline().tree().options()))?;
    cx.core.pipeline().view().loss_by(empty.view())
}

/// Refuses to follow the leader, so that the local data stays intact. Logs instructions for the operator, and leaves
/// the ensemble.
pub(super) fn refuse(zab: &Learner, cx: &mut Context<'_>, loss: &Loss) -> StepDown {
    cx.refusal.refuse(cx.now());
    tracing::error!(
        target: "ensemble",
        leader = zab.leader().0, znodes = loss.znodes, last_zxid = %cx.core.log_end(),
        folder = names(&cx.options.data_folders), missing_at_leader = loss.path,
        "refused to follow the leader, because following it would delete data on this member"
    );
    tracing::error!(
        target: "ensemble",
        "this member refuses to follow the leader; to keep the data of this member, stop all members, move the data \
         folders of the other members away, and start this member first"
    );
    tracing::error!(
        target: "ensemble",
        command = discard_command(&cx.options.data_folders),
        "this member refuses to follow the leader; to discard the data of this member and take the leader's, stop this \
         member, run the command shown here, and start it again"
    );
    cx.election.abstain();
    StepDown::because("the leader's state does not contain this member's data")
}
