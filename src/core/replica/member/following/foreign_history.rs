//! Protects a member's data from a leader that has an unrelated history. The member refuses to follow that leader if
//! following would delete the data.
//!
//! Suppose that several members lose their disks and then elect a leader that has no data. When a member that still has
//! its data joins, plain ZAB would delete that data. To let the member detect this case, each history has an id
//! ([`HistoryId`]). Members save the id with their data.
//!
//! A member suspects an unrelated history in two cases: the leader's history id differs from its own, or the member was
//! a standalone server until now. The member then rejects DIFF and TRUNC, and accepts only a whole snapshot
//! ([`crate::zab::Learner`]). Before installing that snapshot, the member checks whether it would lose its own data
//! ([`View::loss_by`](crate::tree::View::loss_by)).
//!
//! When all servers start together, members with unrelated histories can also take part in the same election. The
//! election picks the winner by epoch and history length. A member with the losing history normally follows the winner,
//! and keeps its own old files on disk.
//!
//! In two cases, the member refuses to follow the winner. The first is that the winner's history began later than the
//! member's, even if the winner has reached a higher epoch. The second is that the member's data comes from a
//! standalone server. Such data has no epoch, so the election cannot compare it with the winner's history.
//!
//! A member that has refused to follow keeps its data and serves no clients. It does not vote in elections, so the
//! others continue without it. It still checks periodically for a leader, because the operator may have changed the
//! ensemble's state.

use crate::ids::{Epoch, HistoryId, Zxid};
use crate::replica::member::advice::{discard_command, names};
use crate::replica::member::context::{Context, StepDown};
use crate::storage::epochs::EpochChange;
use crate::tree::{Loss, Tree};
use crate::zab::Learner;

/// Returns the leader's history id if this member should save it now. A member without data saves the id at once.
///
/// A member with data saves the id only after it has adopted the leader's data. It then saves the id together with its
/// new current epoch. `current` is that epoch, or `None` if this save does not set the current epoch.
pub(super) fn history_to_save(zab: &Learner, cx: &Context<'_>, current: Option<Epoch>) -> Option<HistoryId> {
    let leaders = zab.leaders_history();
    let is_taken_over = current.is_some() || cx.common.log_end() == Zxid::ZERO;
    (is_taken_over && leaders != HistoryId::UNKNOWN).then_some(leaders)
}

/// Saves only the leader's history id. A member normally saves this id together with the leader's new epoch. But a
/// member that rejoins within the same epoch has no new epoch to save, so it needs this function.
pub(super) fn save_leaders_history(zab: &Learner, cx: &mut Context<'_>) {
    let leaders = zab.leaders_history();
    if leaders != HistoryId::UNKNOWN && leaders != cx.disk.epochs().history {
        cx.disk.save_epochs(cx.common, EpochChange { history: Some(leaders), ..EpochChange::default() });
    }
}

/// Returns the local data that would be lost if the leader's snapshot `state` replaced the tree. If there is no sign
/// that the leader's history differs from this server's, returns `None` without comparing the trees.
pub(super) fn loss_by(zab: &Learner, cx: &Context<'_>, state: &Tree) -> Option<Loss> {
    let is_suspect = zab.is_of_another_history() || zab.is_suspect_rollback(state.view().zxid());
    is_suspect.then(|| cx.common.pipeline().view().loss_by(state.view()))?
}

/// Whether this server must refuse to follow the leader in order to protect its own data. `loss` describes the data
/// that adopting the leader's state would delete.
pub(super) fn must_refuse(zab: &Learner, cx: &Context<'_>, loss: &Loss) -> bool {
    let log_end = cx.common.log_end();
    let was_standalone = log_end > Zxid::ZERO && log_end.epoch().0 == 0;
    // Local data that has no history id may belong to the leader's history. The creation times can rule this out: a
    // znode that was created before the leader's history began cannot belong to that history.
    let may_be_leaders =
        cx.disk.epochs().history == HistoryId::UNKNOWN && zab.leaders_history().began_by(loss.oldest.0.cast_unsigned());
    // A different history id is not enough to refuse a leader. Apache servers do not send history ids to their
    // learners. So once an Apache server has led, members with different ids may still share most znodes.
    was_standalone
        || loss.survivors == 0
            && !may_be_leaders
            && (zab.has_younger_leader() || !cx.carryover.has_voted_for(zab.leader()))
}

/// Returns the local data that this server would lose by following a "younger" leader. Such a leader has a different
/// history and a lower epoch than this server. The handshake with that leader fails before a snapshot arrives. The
/// leader's tree is therefore unknown, and this function treats it as empty.
pub(super) fn loss_to_younger_leader(zab: &Learner, cx: &Context<'_>) -> Option<Loss> {
    // Return `None` while the operator is still restoring the ensemble from a snapshot file. Returning `Some` would
    // make this member refuse the leader and leave the ensemble. During a restore, the member must keep voting and soon
    // try to join again.
    let has_other_id = zab.leaders_history().contradicts(cx.disk.epochs().history);
    let is_younger = zab.epoch() == Epoch(0)
        && !zab.awaits_restore()
        && (has_other_id || zab.has_younger_leader())
        && cx.common.log_end() > Zxid::ZERO;
    let empty = is_younger.then(|| Tree::new(*cx.common.pipeline().tree().options()))?;
    // Data from Apache has no history id, so the creation times of its znodes must show that it is foreign.
    cx.common.pipeline().view().loss_by(empty.view()).filter(|loss| has_other_id || must_refuse(zab, cx, loss))
}

/// Refuses to follow the leader, so that the local data stays intact. Logs instructions for the operator, and leaves
/// the ensemble.
pub(super) fn refuse(zab: &Learner, cx: &mut Context<'_>, loss: &Loss) -> StepDown {
    cx.rejoin_backoff.refuse(cx.now());
    tracing::error!(
        target: "ensemble",
        leader = zab.leader().0, znodes = loss.znodes, last_zxid = %cx.common.log_end(),
        folder = names(cx.options.data_folders()), missing_at_leader = loss.path,
        "refused to follow the leader, because following it would delete data on this member"
    );
    tracing::error!(
        target: "ensemble",
        "this member refuses to follow the leader, which lacks some of this member's znodes. To keep this member's \
         data and discard the leader's: stop all members, rename the folder `zoo-1` in the dataDir and dataLogDir of \
         each other member, start this member, then start the others"
    );
    tracing::error!(
        target: "ensemble",
        command = discard_command(cx.options.data_folders()),
        "this member refuses to follow the leader, which lacks some of this member's znodes. To keep the leader's data \
         and discard this member's: stop this member, run the command shown here, then start this member"
    );
    cx.election.abstain();
    StepDown::because("the leader's state does not contain this member's data")
}
