//! Handles a member that may have lost acknowledged writes. A member is suspected of such a loss if it has no data. It
//! remains suspect even after it joins the ensemble, until it has fully caught up with the leader.
//!
//! A member without data may be new, or may have lost its disk. It therefore collects the other servers' votes before
//! it votes itself ([`Election::listen`](crate::election::Election::listen)). If those votes show that the ensemble has
//! data, the member must assume that it has lost writes. It saves an *in doubt* mark on its disk, and then joins.
//!
//! While the mark is set, the member's acknowledgments of proposals count as usual. But the member does not count
//! towards the quorum that elects a leader or establishes an epoch.
//!
//! The member removes the mark when everything that the leader sent before UPTODATE is durable. The member then has
//! every write that it may have acknowledged before the disk loss.
//!
//! The committed writes alone would not be enough. The member may have acknowledged a proposal that is still
//! uncommitted, and the leader may still count that acknowledgment. The member gets such proposals back, because the
//! leader resends the current epoch's uncommitted proposals before UPTODATE.

use super::context::Context;
use super::options::MemberOptions;
use crate::election::{Outcome, Vote};
use crate::ids::{Epoch, Zxid};
use crate::storage::epochs::{EpochChange, Epochs};

/// Whether a member with this data may have lost acknowledged writes, so that its vote must not count.
pub(super) fn is_data_in_doubt(options: &MemberOptions, epochs: Epochs, log_end: Zxid) -> bool {
    // Ignore acceptedEpoch: even an empty member may have accepted an epoch, from a leader that then failed to start.
    let is_empty = epochs.current == Epoch(0) && log_end == Zxid::ZERO;
    !options.is_new() && (epochs.in_doubt || is_empty)
}

pub(super) fn is_in_doubt(cx: &Context<'_>) -> bool {
    is_data_in_doubt(cx.options, cx.disk.epochs(), cx.common.log_end())
}

/// Whether the leader's vote shows that the leader already has data, written either by an ensemble or by a standalone
/// server.
fn has_data(vote: &Vote) -> bool {
    vote.peer_epoch > 0 || vote.zxid > Zxid::ZERO
}

/// Updates the in-doubt mark on disk before this member starts to lead or follow. A member that was elected leader
/// removes its mark. A member without data saves the mark if the elected leader has data.
pub(super) fn update_mark_after_election(cx: &mut Context<'_>, outcome: &Outcome) {
    let (is_leader, is_marked) = (outcome.leader == cx.options.my_id(), cx.disk.epochs().in_doubt);
    if is_leader && is_marked {
        if !cx.options.is_new() {
            tracing::warn!(
                target: "ensemble",
                "this member now leads although it may have lost acknowledged writes, because no other voter reported \
                 newer data; check whether recent writes are missing"
            );
        }
        save_mark(cx, false);
    } else if !is_leader && !is_marked && is_in_doubt(cx) && has_data(&outcome.vote) {
        mark_empty_member(cx);
    }
}

/// Saves the in-doubt mark when this member has no data and learns that the ensemble has some. Without the mark, a
/// restarted member would no longer know that the ensemble has data. If all members with data were down, it could then
/// elect another empty member as leader (seed 101098 of the simulator).
pub(super) fn mark_if_others_have_history(cx: &mut Context<'_>) {
    if cx.election.has_seen_history() && !cx.disk.pending_epochs().in_doubt {
        mark_empty_member(cx);
    }
}

/// Saves the in-doubt mark when this member has no data and is about to receive a leader's snapshot at `zxid`.
///
/// The election normally causes the mark earlier. But an Apache server repeats its last vote on a new connection,
/// however old that vote is. A vote from the ensemble's first election shows no data.
pub(super) fn mark_if_snapshot_has_history(cx: &mut Context<'_>, zxid: Zxid) {
    // The first leader of an ensemble starts at this zxid.
    let has_history = zxid > Zxid::new(Epoch(1), 0);
    if has_history && is_in_doubt(cx) && !cx.disk.pending_epochs().in_doubt {
        mark_empty_member(cx);
    }
}

fn mark_empty_member(cx: &mut Context<'_>) {
    if !cx.disk.pending_epochs().in_doubt {
        tracing::warn!(
            target: "ensemble",
            "this member has no data but the ensemble does; its vote does not count in elections until it has \
             synchronized with the leader"
        );
    }
    save_mark(cx, true);
}

pub(super) fn save_mark(cx: &mut Context<'_>, in_doubt: bool) {
    cx.disk.save_epochs(cx.common, EpochChange { in_doubt: Some(in_doubt), ..EpochChange::default() });
}
