//! What a learner does if its tree's digest differs from the one in a record (S4).
//!
//! The learner stops serving, and replaces its tree with the next leader's snapshot. It cannot know whose tree is
//! wrong, so it first sits out, and avoids that leader as a candidate. If the leader is the odd one, the other
//! followers do the same, and then elect one of their own.

use crate::election::Avoidance;
use crate::metrics::Counter;
use crate::pipeline::DigestMismatch;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::zab::{Learner, LearnerPhase};

/// Whether a differing digest stops this learner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Digests {
    Enforced,
    /// The tree was just replaced because of its digest. If it still differs, the leader's digest is wrong.
    Excused,
    /// Like `Excused`, and the operator has been told.
    Reported,
}

impl Digests {
    /// Handles the result of the comparison after one record.
    pub(super) fn check(&mut self, zab: &Learner, cx: &mut Context<'_>, mismatch: Option<DigestMismatch>) -> Step {
        cx.common.count(Counter::DigestMismatches, u64::from(mismatch.is_some()));
        let Some(DigestMismatch { zxid, expected, actual }) = mismatch else {
            // Our leaders are never wrong now and then. Before UPTODATE, digests may not have been compared.
            if *self != Self::Enforced && zab.phase() == LearnerPhase::Following && !zab.has_apache_leader() {
                *self = Self::Enforced;
            }
            return Ok(());
        };
        let result = match self {
            Self::Enforced => "this member stops serving, keeps its files as *.replaced, and takes a snapshot",
            Self::Excused => "the tree is a copy of the leader's, so this member keeps serving. Restart the leader",
            Self::Reported => return Ok(()),
        };
        tracing::error!(
            target: "ensemble",
            %zxid, expected, actual, "tree digest differs from the leader's after this transaction; {result}"
        );
        if std::mem::replace(self, Self::Reported) == Self::Excused {
            return Ok(());
        }
        cx.carryover.set_wrong_tree(true);
        if zab.has_apache_leader() {
            // Apache's digest is wrong more often than its tree, so that is no reason to depose it.
            cx.carryover.request_snapshot_from(zab.leader());
        } else {
            cx.abstain();
            let returns_at = cx.abstention.until().unwrap_or_else(|| cx.now());
            cx.election.avoid(zab.leader(), Avoidance::Unfit, returns_at + cx.options.ticks(2));
        }
        Err(StepDown::because("the tree differs from the leader's"))
    }
}
