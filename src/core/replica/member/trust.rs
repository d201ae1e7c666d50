//! The transitions of a member's trust state. The protocol guide has the table.
//!
//! A recovering member becomes complete once it has the leader's committed history. With an Apache leader, it also needs
//! everything else that came before UPTODATE. It may have acknowledged a proposal that is still uncommitted, and that
//! leader still counts the acknowledgment.

use super::advice::names;
use super::context::Context;
use super::disk::Disk;
use super::options::MemberOptions;
use crate::ids::{Epoch, Zxid};
use crate::quorum::Voters;
use crate::storage::epochs::EpochChange;
use crate::wire::trust::Trust;

/// The state of a member whose log ends at `log_end`. A worse state applies at once, and a better one once it is saved.
pub(super) fn of(options: &MemberOptions, disk: &Disk, log_end: Zxid) -> Trust {
    // Ignore acceptedEpoch: even an empty member may have accepted an epoch, from a leader that then failed to start.
    let is_empty = disk.epochs().current == Epoch(0) && log_end == Zxid::ZERO && !options.is_new();
    disk.epochs().trust.max(disk.pending_epochs().trust).max(if is_empty { Trust::Empty } else { Trust::Complete })
}

pub(super) fn current(cx: &Context<'_>) -> Trust {
    of(cx.options, cx.disk, cx.common.log_end())
}

/// Applies the file `initialize`, or reminds the operator of a divergence.
pub(super) fn at_start(cx: &mut Context<'_>) {
    let active = cx.configurations.active();
    if cx.options.is_new() && cx.disk.epochs().voters.replaced_by(active).is_some() {
        cx.disk.save_epochs(cx.common, EpochChange { voters: Some(Voters::of(active)), ..EpochChange::default() });
    }
    match cx.disk.epochs().trust {
        Trust::Recovering | Trust::Diverged if cx.options.is_new() => enter(cx, Trust::Complete),
        Trust::Diverged => log(cx, Trust::Diverged),
        Trust::Complete | Trust::Empty | Trust::Recovering => {}
    }
}

/// Call this when a vote or a snapshot shows that the ensemble has a history. An empty member must remember that, or it
/// could help to elect an empty leader after a restart (S2).
pub(super) fn note_history(cx: &mut Context<'_>) {
    if current(cx) == Trust::Empty && !cx.disk.is_rebuilding() {
        enter(cx, Trust::Recovering);
    }
}

/// Saves and logs a new state.
pub(super) fn enter(cx: &mut Context<'_>, trust: Trust) {
    log(cx, trust);
    cx.disk.save_epochs(cx.common, EpochChange { trust: Some(trust), ..EpochChange::default() });
}

fn log(cx: &Context<'_>, trust: Trust) {
    match trust {
        Trust::Complete => tracing::info!(target: "ensemble", "this member's vote now counts in elections"),
        Trust::Empty | Trust::Recovering => tracing::info!(
            target: "ensemble",
            "this member has no data but the ensemble does; its vote does not count in elections until it has \
             synchronized with the leader. Unless the member is new, check that its dataDir is mounted and persistent"
        ),
        Trust::Diverged => tracing::error!(
            target: "ensemble",
            last_zxid = %cx.common.log_end(), folder = names(cx.options.data_folders()),
            "this member has diverged: it has committed writes that the ensemble lacks, for example from before a \
             restore. It keeps them, and neither votes nor serves. To take the ensemble's data: stop this member, run \
             `zoo-server discard` with its zoo.cfg, and start it. To keep this member's data: stop all members, discard \
             the data of the others, create the file `initialize` in this member's dataDir, and start it first. If the \
             members were restored from copies of different times, the newest copy has the most writes"
        ),
    }
}
