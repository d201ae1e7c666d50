//! The steps by which a leader passes its leadership on. See "Leadership transfer" in the protocol guide.

use crate::ids::ServerId;
use crate::replica::member::context::{Context, StepDown};
use crate::replica::transfer::TransferRefused;
use crate::time::Instant;
use crate::zab::{Leader, Prospect};

/// The leader gives a transfer up if it has named no successor after this many ticks.
const TRANSFER_TICKS: u32 = 2;

/// A transfer in progress.
pub(super) struct Succession {
    stage: Stage,
    deadline: Instant,
    /// The follower that has asked for the leadership.
    wanted: Option<ServerId>,
    /// Whether this server keeps running.
    stays: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The followers are asked. Writes go on, so a follower that is gone costs the clients nothing.
    Canvassing,
    /// New requests wait until the earlier ones are committed.
    Draining,
    /// The successor is named. The leader lets its learners leave first, because a reset could destroy that packet.
    Named,
}

/// The state of a transfer while this server still leads.
#[derive(PartialEq, Eq)]
pub(super) enum Progress {
    Running,
    Failed,
}

impl Succession {
    pub(super) fn begin(
        zab: &mut Leader,
        cx: &Context<'_>,
        wanted: Option<ServerId>,
        stays: bool,
    ) -> Result<Self, TransferRefused> {
        zab.canvass();
        if zab.prospect(wanted, stays) == Prospect::Nobody {
            return Err(TransferRefused::NoSuccessor);
        }
        Ok(Self { stage: Stage::Canvassing, deadline: cx.now() + cx.options.ticks(TRANSFER_TICKS), wanted, stays })
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(super) fn holds_requests(&self) -> bool {
        self.stage != Stage::Canvassing
    }

    /// Whether this server is about to follow a named successor.
    pub(super) fn rejoins(&self) -> bool {
        self.stage == Stage::Named && self.stays
    }

    /// Notes that this server is about to stop.
    pub(super) const fn leave(&mut self) {
        (self.wanted, self.stays) = (None, false);
    }

    /// Takes the next step. `is_busy` says whether the leader has work that it must finish itself.
    pub(super) fn advance(
        &mut self,
        zab: &mut Leader,
        cx: &mut Context<'_>,
        is_busy: bool,
    ) -> Result<Progress, StepDown> {
        let is_overdue = cx.now() >= self.deadline;
        if self.stage == Stage::Named {
            return if is_overdue || zab.is_deserted() { Err(self.step_down(cx)) } else { Ok(Progress::Running) };
        }
        let prospect = zab.prospect(self.wanted, self.stays);
        if is_overdue || prospect == Prospect::Nobody {
            tracing::warn!(
                target: "ensemble",
                "cannot transfer the leadership, so this server keeps it; check that the followers run, keep up and \
                 have disk space"
            );
            return Ok(Progress::Failed);
        }
        if is_busy || prospect == Prospect::Undecided {
            return Ok(Progress::Running);
        }
        self.stage = Stage::Draining;
        match prospect {
            Prospect::Successor(successor) if cx.common.is_drained() => {
                tracing::info!(target: "ensemble", new_leader = successor.0, "transferring the leadership");
                zab.name_successor(successor);
                cx.carryover.designate(Some(successor));
                // The successor may need this server for its quorum, so a learner that hangs must not delay it long.
                let patience = cx.options.finalize_wait().min(cx.options.ticks(1) / 2);
                (self.stage, self.deadline) = (Stage::Named, cx.now() + patience);
            }
            Prospect::Election if cx.common.is_drained() => return Err(self.step_down(cx)),
            _ => {}
        }
        Ok(Progress::Running)
    }

    fn step_down(&self, cx: &mut Context<'_>) -> StepDown {
        if !self.rejoins() {
            cx.abstain();
        }
        StepDown::because("the leadership was transferred")
    }
}
