//! The state that a role borrows from the member, and the error that a role returns in order to step down.

use super::abstention::{Abstention, Reason};
use super::backoff::Backoff;
use super::carryover::Carryover;
use super::configurations::ConfigurationStore;
use super::disk::Disk;
use super::full_disk::FullDisk;
use super::hanging_disk::HangingDisk;
use super::kept::Kept;
use super::lease::Lease;
use super::options::MemberOptions;
use super::stats::Stats;
use crate::election::Election;
use crate::ids::{Epoch, ServerId, Zxid};
use crate::replica::common::{Common, SavedWrite};
use crate::replica::message::{ConnectionId, ServingState, ToShard};
use crate::time::Instant;
use crate::zab::{History, Motive, Proposals};

/// The outcome of a leader's or learner's work. After an error, the role must do nothing more.
pub(crate) type Step = Result<(), StepDown>;

/// The decision to stop leading or following.
#[must_use]
pub(crate) struct StepDown {
    /// The reason for stepping down, which is shown in the log message.
    why: String,
    /// A connection whose request was rejected because the server is stepping down. The connection is closed after the
    /// change of role.
    rejected: Option<ConnectionId>,
}

impl StepDown {
    pub(super) fn because(why: impl Into<String>) -> Self {
        Self { why: why.into(), rejected: None }
    }

    pub(super) fn rejecting(self, rejected: Option<ConnectionId>) -> Self {
        Self { rejected, ..self }
    }

    /// Returns the reason for stepping down. If a request was rejected, also returns its connection, which the caller
    /// must close.
    pub(super) fn into_parts(self) -> (String, Option<ConnectionId>) {
        (self.why, self.rejected)
    }
}

/// The part of a member's state that is kept when its role changes. The current role borrows this state while it
/// handles one event.
pub(crate) struct Context<'a> {
    pub(super) common: &'a mut Common,
    pub(super) options: &'a MemberOptions,
    pub(super) election: &'a mut Election,
    /// The newest transaction records, up to the last applied one. They are kept in memory to synchronize learners.
    pub(super) history: &'a mut History,
    pub(super) disk: &'a mut Disk,
    pub(super) configurations: &'a mut ConfigurationStore,
    pub(super) carryover: &'a mut Carryover,
    pub(super) backoff: &'a mut Backoff,
    pub(super) abstention: &'a mut Abstention,
    pub(super) full_disk: &'a mut FullDisk,
    pub(super) hanging_disk: &'a HangingDisk,
    pub(super) lease: &'a mut Lease,
    pub(super) stats: &'a mut Stats,
    /// `Some` while the member has client connections, but does not serve.
    pub(super) kept: &'a mut Option<Kept>,
}

impl Context<'_> {
    pub(super) const fn now(&self) -> Instant {
        self.common.now().instant
    }

    /// `reconfigEnabled`: whether clients or other servers can change the configuration.
    pub(super) fn is_reconfig_enabled(&self) -> bool {
        self.common.pipeline().options().reconfig_enabled
    }

    /// Adds committed records to the history, and counts them.
    pub(super) fn add_to_history(&mut self, proposals: Proposals) {
        self.stats.count_commits(proposals.count() as u64);
        self.history.push(proposals);
    }

    /// Publishes the batches that are ready, together with the time at which this member's lease ends.
    pub(super) fn publish_ready(&mut self) {
        self.common.publish_ready(Some(self.lease.until()));
    }

    /// Starts serving clients under the leader of `epoch`. Returns the writes of the kept connections, which the role
    /// must handle before any other request.
    #[must_use]
    pub(super) fn begin_serving(&mut self, epoch: Epoch, serving_state: ServingState) -> Vec<SavedWrite> {
        self.election.established(epoch);
        self.stats.begin_epoch(epoch);
        *self.backoff = Backoff::default();
        self.carryover.note_serving();
        *self.abstention = Abstention::default();
        self.common.snapshots_mut().replace_fuzzy();
        let Some(kept) = self.kept.take() else {
            self.common.publish_head();
            self.common.announce(serving_state);
            return Vec::new();
        };
        let writes = kept.end(self.common, self.options);
        self.common.send_to_shards(&ToShard::RoleChanged(serving_state));
        self.publish_ready();
        writes
    }

    /// Closes all client connections, and drops their responses.
    pub(super) fn close_connections(&mut self) {
        self.lease.end();
        self.common.drop_batches();
        self.common.pipeline_mut().sessions_mut().disown_all();
        self.common.announce(ServingState::Looking);
    }

    /// Brings the tree of a member with kept connections to the end of its log. That of any other member without a role
    /// is there already.
    pub(super) fn apply_log(&mut self) {
        if let Some(kept) = self.kept {
            kept.decide(self.common, Zxid::MAX);
        }
    }

    /// Closes the connections that the member has kept since it last served, if any.
    pub(super) fn close_kept(&mut self, why: &str) {
        self.apply_log();
        if self.kept.take().is_some() {
            tracing::info!(target: "ensemble", why, "cannot keep the client connections, closing them");
            self.close_connections();
        }
    }

    /// Notes that the leadership goes to `next`, which decides when it may go to a preferred leader.
    pub(super) fn note_transfer(&mut self, next: ServerId, motive: Motive) {
        let (now, settings) = (self.now(), self.options.zab());
        match motive {
            Motive::Preference => self.carryover.preference().note_attempt(now, settings),
            Motive::Operator if next == self.options.my_id() => self.carryover.preference().note_chosen(now, settings),
            Motive::Operator | Motive::Need => {}
        }
    }

    /// Makes this server sit out the next election. Call it before stepping down if an immediate retry would fail in the
    /// same way, for example after a failure to save an epoch or a configuration.
    pub(super) fn abstain(&mut self) {
        self.abstention.begin(Reason::Unfit, self.now(), self.options);
    }
}
