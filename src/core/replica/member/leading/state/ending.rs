//! When a leader passes its leadership on, and what the rest of the member does meanwhile. The steps themselves are in
//! `zab::leader::ending`.

use super::Leading;
use crate::ids::ServerId;
use crate::replica::batch::{Reply, ReplyKind};
use crate::replica::common::clients;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::replica::member::kept::Kept;
use crate::replica::member::leading::stalled::Stalled;
use crate::replica::message::CloseReason;
use crate::replica::transfer::{Transfer, TransferRefused};
use crate::zab::{Goal, Motive, Outstanding, Parting, ProposalQueue, Proposals};

impl Leading {
    pub(crate) fn transfer(&mut self, cx: &mut Context<'_>, transfer: Transfer) -> Result<(), TransferRefused> {
        self.is_stopping |= transfer == Transfer::Leave;
        match transfer {
            Transfer::Leave if self.zab.is_ending() => self.zab.leave_after_transfer(),
            Transfer::Claim if !self.zab.is_ending() => cx.note_transfer(cx.options.my_id(), Motive::Operator),
            Transfer::Leave => self.begin_transfer(cx, Goal::LEAVE)?,
            Transfer::Yield | Transfer::Claim => {
                self.begin_transfer(cx, Goal { motive: Motive::Operator, ..Goal::YIELD })?
            }
        }
        Ok(())
    }

    pub(super) fn handle_claim(&mut self, cx: &Context<'_>, by: ServerId) {
        if let Err(why) = self.begin_transfer(cx, Goal { wanted: Some(by), stays: true, motive: Motive::Operator }) {
            tracing::warn!(target: "ensemble", server = by.0, %why, "ignoring a request for the leadership");
        }
    }

    /// A candidate whose disk is lost has no leadership to pass on, and just gives up. It stays if its learners
    /// are no quorum, because they could only elect it again.
    pub(super) fn end_term_if_due(&mut self, cx: &mut Context<'_>) -> Step {
        let others = || self.zab.learners().map(|learner| learner.server);
        if self.has_clients() {
            self.transfer_if_due(cx);
            self.transfer_to_preferred(cx);
        } else if cx.hanging_disk.is_lost() && cx.configurations.active().contains_quorum(others()) {
            return Err(StepDown::because("the log makes no progress; check for a hung or overloaded disk"));
        }
        Ok(())
    }

    /// Passes the leadership on if this server's disk hangs, or if the epoch is nearly full.
    fn transfer_if_due(&mut self, cx: &Context<'_>) {
        let is_hanging = cx.hanging_disk.is_hanging();
        if self.zab.is_ending() {
            if is_hanging {
                self.zab.leave_after_transfer();
            }
        } else if cx.now() >= self.next_transfer && (is_hanging || cx.common.pipeline().is_epoch_nearly_full()) {
            match self.begin_transfer(cx, if is_hanging { Goal::LEAVE } else { Goal::YIELD }) {
                Ok(()) if is_hanging => tracing::warn!(
                    target: "ensemble",
                    "the log makes no progress, passing the leadership on; check for a hung or overloaded disk"
                ),
                Ok(()) => tracing::info!(target: "ensemble", "the epoch has few zxids left, passing the leadership on"),
                Err(_) => self.next_transfer = cx.now() + cx.options.ticks(1),
            }
        }
    }

    fn transfer_to_preferred(&mut self, cx: &mut Context<'_>) {
        let preferred = cx.options.preferred_leaders();
        if preferred.is_empty() || preferred.contains(&cx.options.my_id()) {
            return;
        }
        let now = cx.now();
        let period = cx.carryover.preference().period(now, cx.options.zab());
        if let Some(next) = period.and_then(|period| self.zab.steady_follower(preferred, period))
            && self.begin_transfer(cx, Goal { wanted: Some(next), stays: true, motive: Motive::Preference }).is_ok()
        {
            tracing::info!(target: "ensemble", server = next.0, "offering the leadership to a preferred leader");
            cx.note_transfer(next, Motive::Preference);
        }
    }

    fn begin_transfer(&mut self, cx: &Context<'_>, goal: Goal) -> Result<(), TransferRefused> {
        if self.zab.is_ending() {
            return Err(TransferRefused::InProgress);
        }
        self.zab.begin_transfer(cx.now(), goal).then_some(()).ok_or(TransferRefused::NoSuccessor)
    }

    pub(crate) const fn is_transferring(&self) -> bool {
        self.zab.is_ending() && !self.zab.is_handing_over()
    }

    pub(super) fn handle_failed_transfer(&mut self, cx: &mut Context<'_>) -> Step {
        if self.is_stopping {
            tracing::info!(target: "ensemble", "no follower can take the leadership over, stopping without a transfer");
        } else {
            tracing::warn!(
                target: "ensemble",
                "cannot transfer the leadership, so this server keeps it; check that the followers run, keep up and have \
                 disk space"
            );
        }
        self.next_transfer = cx.now() + cx.options.ticks(1);
        self.resume_stalled(cx)
    }

    /// Takes the next step of a transfer or a handover. Also answers a `reconfig`, once this server and a quorum have
    /// saved the configuration (S7).
    pub(crate) fn advance_ending(&mut self, cx: &mut Context<'_>) -> Step {
        if self.zab.is_ending() {
            self.zab.advance_ending(cx.now(), self.unfinished(cx));
            self.drive(cx)?;
        }
        if !cx.configurations.is_saving() && self.zab.is_configuration_saved() {
            cx.common.release_configuration();
        }
        Ok(())
    }

    fn unfinished(&self, cx: &Context<'_>) -> Outstanding {
        if cx.configurations.is_saving() {
            Outstanding::Save
        } else if !cx.hanging_disk.is_hanging() && !self.close_queue.is_drained(cx.common.pipeline().sessions()) {
            // The next step of a close needs log space, which a hanging disk never provides.
            Outstanding::Closes
        } else if cx.common.is_drained() {
            Outstanding::Nothing
        } else {
            Outstanding::Requests
        }
    }

    fn transfer_cause(&self, cx: &Context<'_>) -> &'static str {
        match self.zab.parting() {
            _ if self.is_stopping => "this server is stopping",
            Some(Parting::Transfer { stays: false, .. }) => "this server's disk hangs",
            Some(Parting::Transfer { motive: Motive::Preference, .. }) => "zoo.preferredLeaders lists that server",
            _ if cx.common.pipeline().is_epoch_nearly_full() => "the epoch has few zxids left",
            _ => "an operator has asked for it",
        }
    }

    /// Prepares the member for what follows the term.
    pub(super) fn part(&self, cx: &mut Context<'_>, why: String) -> StepDown {
        match self.zab.parting() {
            Some(Parting::Transfer { next, stays, .. }) => {
                tracing::info!(target: "ensemble", new_leader = next.0, why = self.transfer_cause(cx), "transferring the leadership");
                match stays {
                    true => cx.carryover.designate(Some(next)),
                    false if self.is_stopping => cx.abstain(),
                    // The member looks for its successor as soon as its log is durable.
                    false => {}
                }
            }
            Some(Parting::Election) => cx.abstain(),
            Some(Parting::Handover(_)) | None => {}
        }
        StepDown::because(why)
    }

    /// Whether the member can go back to its published version. A configuration cannot go back, and a full epoch has
    /// dropped requests. The history must still have the records that are committed, but not published.
    fn can_keep_connections(&self, cx: &Context<'_>) -> bool {
        let is_reconfiguring = cx.configurations.last_seen().is_some() || cx.common.queue().awaits_configuration();
        let has_records = cx.history.base() <= cx.common.published().zxid();
        self.is_established() && !is_reconfiguring && !cx.common.pipeline().is_epoch_full() && has_records
    }

    /// Turns the leader into a member that has forwarded its unanswered requests, and has logged the `uncommitted` records.
    pub(super) fn keep_connections(mut self, cx: &mut Context<'_>, uncommitted: &ProposalQueue) {
        if !self.can_keep_connections(cx) {
            return;
        }
        let forwarded = self.unanswered.into_forwarding(cx.common);
        for Reply { connection, kind, .. } in cx.common.roll_back() {
            if let ReplyKind::Opened { session, .. } = kind {
                clients::release(cx.common, session);
            }
            if !matches!(kind, ReplyKind::Answer(_)) {
                cx.common.disconnect(connection, CloseReason::LeaderChanged);
            }
        }
        self.moved_sessions
            .values()
            .for_each(|(_, connection)| cx.common.disconnect(*connection, CloseReason::SessionMoved));
        self.close_queue.clients().for_each(|connection| cx.common.cut_off(connection, CloseReason::LeaderChanged));
        let uncommitted = uncommitted.iter().flat_map(Proposals::shared_records);
        let undecided = cx.history.after(cx.common.published().zxid()).chain(uncommitted).collect();
        let kept = cx.kept.insert(Kept::begin(cx.common, self.zab.epoch(), undecided, forwarded));
        while let Some(stalled) = self.stalled.pop_if(|_| true) {
            if let Stalled::Local(bodies, request) = stalled {
                kept.handle_request(cx.common, &bodies, request);
            }
        }
    }
}
