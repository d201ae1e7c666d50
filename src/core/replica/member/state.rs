//! The top-level state of an ensemble member. [`Member`] runs the current role: looking, leading or following. It also
//! owns all state that survives a change of role.

mod invariants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::abstention::Abstention;
use super::backoff::Backoff;
use super::carryover::Carryover;
use super::configurations::ConfigurationStore;
use super::context::{Context, Step, StepDown};
use super::disk::{Disk, TreeState};
use super::full_disk::FullDisk;
use super::hanging_disk::{HangingDisk, Work};
use super::kept::Kept;
use super::leading::Leading;
use super::lease::Lease;
use super::options::{EnsembleOptions, MemberOptions};
use super::outbox::Outbox;
use super::reconfig_common::{self, DataSource};
use super::role::Role;
use super::stats::Stats;
use super::{events, transitions, trust};
use crate::election::{self, Election};
use crate::ids::{SessionId, Zxid};
use crate::lineage::Lineage;
use crate::pipeline;
use crate::replica::common::{ClientRequest, Common, SubmitOptions, clients};
use crate::replica::event::{Action, Event, LearnerRank, LinkId};
use crate::replica::message::{CloseReason, ConnectionId, EnsembleReport, HistoryReport, ServingState};
use crate::replica::session_end::NotEnded;
use crate::replica::transfer::{Transfer, TransferRefused};
use crate::storage::epochs::{EpochChange, Epochs};
use crate::time::Instant;
use crate::wire::trust::Trust;
use crate::zab::{History, LearnerPhase, LearnerStatus};

/// With this many batches in flight, new writes wait in the next batch, which grows larger. A standalone server has only
/// one batch in flight. A leader needs more, because reaching a quorum takes longer than a disk sync.
const BATCHES_IN_FLIGHT: usize = 4;

/// A leader whose log is idle sends further batches at this interval. Otherwise a write could wait a whole round trip
/// to distant followers before it is even proposed.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Limits those further batches, because each holds a version of the tree. They cover a round trip of 600 ms.
const BATCHES_IN_FLIGHT_MAX: usize = 64;

/// The state that an ensemble member needs in addition to the [`Common`].
pub(crate) struct Member {
    role: Role,
    options: MemberOptions,
    election: Election,
    history: History,
    disk: Disk,
    configurations: ConfigurationStore,
    carryover: Carryover,
    backoff: Backoff,
    abstention: Abstention,
    full_disk: FullDisk,
    hanging_disk: HangingDisk,
    outbox: Outbox,
    lease: Lease,
    stats: Stats,
    kept: Option<Kept>,
}

/// Startup and event handling.
impl Member {
    /// The next election no longer demands a leader with data.
    pub(crate) const fn stop_awaiting_data(&mut self) {
        self.options.stop_awaiting_data();
    }

    /// Makes the server with this `common` a member, and starts its first election.
    pub(crate) fn join(
        common: &mut Common,
        options: EnsembleOptions,
        seed: u64,
        epochs: Epochs,
        history: History,
    ) -> Self {
        assert_eq!(history.last_processed(), common.log_end(), "the history ends where the tree does");
        let now = common.now().instant;
        common.pipeline_mut().join(pipeline::MemberOptions {
            server_id: options.my_id,
            local_sessions: options.local_sessions,
            local_sessions_upgrading: options.local_session_upgrading,
        });
        let mut election = Election::new(election::Options {
            reconfig_enabled: common.pipeline().options().reconfig_enabled,
            finalize_wait_ms: options.finalize_wait_ms,
            notification_interval_min_ms: options.notification_min_ms,
            notification_interval_max_ms: options.notification_max_ms,
            ..election::Options::new(options.my_id, options.configurations.committed().clone())
        });
        election.set_membership(now, options.configurations.clone());
        let mut member = Self {
            role: Role::Settling,
            election,
            history,
            disk: Disk::new(epochs),
            configurations: ConfigurationStore::new(options.configurations.clone()),
            options: MemberOptions::new(options, seed),
            carryover: Carryover::default(),
            backoff: Backoff::default(),
            abstention: Abstention::default(),
            full_disk: FullDisk::default(),
            hanging_disk: HangingDisk::default(),
            outbox: Outbox::default(),
            lease: Lease::default(),
            stats: Stats::default(),
            kept: None,
        };
        reconfig_common::reconcile_with_data(&mut member.split(common).1, DataSource::Disk);
        trust::at_start(&mut member.split(common).1);
        common.publish_head();
        member.end_turn(common);
        member
    }

    pub(super) const fn split<'a>(&'a mut self, common: &'a mut Common) -> (&'a mut Role, Context<'a>) {
        let cx = Context {
            common,
            options: &self.options,
            election: &mut self.election,
            history: &mut self.history,
            disk: &mut self.disk,
            configurations: &mut self.configurations,
            carryover: &mut self.carryover,
            backoff: &mut self.backoff,
            abstention: &mut self.abstention,
            full_disk: &mut self.full_disk,
            hanging_disk: &self.hanging_disk,
            lease: &mut self.lease,
            stats: &mut self.stats,
            kept: &mut self.kept,
        };
        (&mut self.role, cx)
    }

    /// Runs `work` on the current role, and steps down if `work` requests it.
    fn run(&mut self, common: &mut Common, work: impl FnOnce(&mut Role, &mut Context<'_>) -> Step) {
        let (role, mut cx) = self.split(common);
        if let Err(step_down) = work(role, &mut cx) {
            transitions::step_down(role, &mut cx, step_down);
        }
    }

    /// Handles an event from the storage or from another server. Call [`Self::drive`] afterwards, as after any other
    /// event.
    pub(crate) fn handle(&mut self, common: &mut Common, event: Event) {
        self.run(common, |role, cx| events::handle(role, cx, event));
    }

    pub(crate) fn handle_request(&mut self, common: &mut Common, bodies: &Arc<Vec<u8>>, request: ClientRequest) {
        if let Some(kept) = &mut self.kept {
            return kept.handle_request(common, bodies, request);
        }
        match &mut self.role {
            Role::Settling => common.disconnect(request.connection(), CloseReason::NoLeader),
            Role::Looking(looking) => looking.handle_request(common, bodies, &request),
            Role::Following(following) => following.handle_request(common, bodies, request),
            Role::Leading(_) => self.run_leader(common, |leading, cx| leading.handle_request(cx, bodies, request)),
        }
    }

    pub(crate) fn transfer(&mut self, common: &mut Common, transfer: Transfer) -> Result<(), TransferRefused> {
        let (role, mut cx) = self.split(common);
        match (role, transfer) {
            (Role::Leading(leading), _) if leading.is_established() => leading.transfer(&mut cx, transfer),
            (Role::Following(following), Transfer::Claim) if following.is_serving() => following.claim_leadership(&cx),
            (Role::Following(following), _) if following.is_serving() => Err(TransferRefused::NotLeader),
            _ => Err(TransferRefused::NoLeader),
        }
    }

    /// Ends a global session for an operator. Does nothing unless this member serves.
    pub(crate) fn end_session(&mut self, common: &mut Common, session: SessionId) -> Result<(), NotEnded> {
        match self.split(common) {
            (Role::Leading(leading), mut cx) => leading.end_session(&mut cx, session),
            (Role::Following(following), cx) if following.is_serving() => following.end_session(cx.common, session)?,
            _ => {}
        }
        Ok(())
    }

    /// A shard has closed the session's connection for an operator, or has found it closed.
    pub(crate) fn note_evicted(&mut self, session: SessionId, was_open: bool) {
        if let Role::Following(following) = &mut self.role {
            following.note_evicted(session, was_open);
        }
    }

    /// Like [`Self::run`], but does `work` only if this member is the leader.
    fn run_leader(&mut self, common: &mut Common, work: impl FnOnce(&mut Leading, &mut Context<'_>) -> Step) {
        self.run(common, |role, cx| if let Role::Leading(leading) = role { work(leading, cx) } else { Ok(()) });
    }

    pub(crate) fn touch(&self, common: &mut Common, connection: ConnectionId, session: SessionId, at: Instant) {
        // `clients::touch` normally closes the connection of an ended session. However, the client may still be waiting
        // for the response to its `closeSession`. The connection must stay open until that response is sent.
        //
        // The response may be delayed because it waits for the disk. For a local session on a learner, it may also wait
        // until the leader has answered earlier requests.
        if let Some(kept) = &self.kept {
            return clients::touch(common, connection, session, at, || kept.has_pending_requests(session));
        }
        clients::touch(common, connection, session, at, || match &self.role {
            Role::Settling => true,
            Role::Looking(looking) => !looking.is_read_only(),
            Role::Leading(leading) => !leading.is_established() || leading.awaits_close(session, connection),
            Role::Following(following) => !following.is_serving() || following.has_pending_requests(session),
        });
    }

    pub(crate) fn tick(&mut self, common: &mut Common) {
        let now = common.now().instant;
        self.watch_disk(common);
        self.run(common, |role, cx| match role {
            Role::Settling => Ok(()),
            Role::Looking(looking) => {
                looking.check_deadlines(cx);
                Ok(())
            }
            Role::Leading(leading) => leading.step_down_if_due(cx),
            Role::Following(following) => following.step_down_if_due(cx),
        });
        self.election.tick(now);
        match &mut self.role {
            Role::Settling | Role::Looking(_) => {}
            Role::Leading(leading) => leading.tick(now, self.options.ticks(1), &self.history),
            Role::Following(following) => following.tick(common),
        }
        self.drive(common);
        self.watch_connections(common);
        // That publishes a version, and the empty tree of a member that has dropped its own is no state.
        if self.disk.tree() == TreeState::Loaded {
            clients::expire_local_sessions(common);
        }
        self.run_leader(common, Leading::maintain);
    }

    fn watch_disk(&mut self, common: &Common) {
        let (now, durable) = (common.now().instant, common.log_durable());
        let has_work = durable < common.log_end() || self.role.waits_for_log_space() || !self.disk.is_idle();
        let is_rebuilding = self.disk.is_rebuilding() || self.disk.tree() == TreeState::Freeing;
        let has_excuse = common.space().is_disk_full() || self.disk.has_lost_files() || is_rebuilding;
        let progress = (durable, self.disk.completed());
        let work = if !has_work || has_excuse {
            Work::None
        } else if self.leading().is_some_and(Leading::waits_for_log_space) {
            Work::Blocking(progress)
        } else {
            Work::Pending(progress)
        };
        self.hanging_disk.tick(now, common.running_since(), work, &self.options);
    }

    /// Closes the connections once another member is more likely to help their clients.
    fn watch_connections(&mut self, common: &mut Common) {
        self.lease.close_overdue(common, self.options.zab().sync_timeout());
        if common.now().instant >= self.lease.until() {
            self.split(common).1.close_kept("no new leader within syncLimit");
        } else if self.hanging_disk.is_lost() {
            self.split(common).1.close_kept("the log makes no progress");
        }
    }

    /// Makes a learner leave the ensemble if it is out of memory because its disk does not keep up. Its backlog then stops
    /// growing. Leaving frees nothing else, because the learner would get the same tree when it returns.
    pub(crate) fn handle_memory_exhausted(&mut self, common: &mut Common) {
        self.run(common, |role, cx| match role {
            Role::Following(following) if following.is_serving() && following.has_long_backlog(cx) => {
                cx.abstain();
                Err(StepDown::because(
                    "there is no memory for the writes that wait for the disk: check the disk, or raise the memory limit",
                ))
            }
            _ => Ok(()),
        });
    }

    pub(crate) fn offer_snapshot(&mut self, common: &mut Common) {
        self.run(common, |role, cx| match role {
            // A leader's tree already contains the open batch, which may be waiting for an acknowledgment from the log.
            Role::Leading(leading) if cx.common.open().last().is_some() => {
                leading.submit_batch(cx.common);
                Ok(())
            }
            Role::Following(following) => following.step_down_if_snapshot_is_blocked(cx.common),
            _ => Ok(()),
        });
        if self.disk.tree() == TreeState::Loaded && !self.disk.is_rebuilding() {
            self.split(common).1.apply_log();
            common.offer_snapshot();
        }
    }

    /// Returns whether the newest state of the tree may be published without a transaction.
    pub(crate) fn prepare_to_defragment(&mut self, common: &Common) -> bool {
        match &mut self.role {
            Role::Settling | Role::Looking(_) => false,
            Role::Leading(leading) => {
                leading.refresh_committed_version(common);
                // A transfer waits until no batch is left.
                leading.is_established() && !leading.is_transferring()
            }
            Role::Following(following) => following.is_serving(),
        }
    }

    /// Saves how far the history is known to be committed (S3).
    pub(crate) fn prepare_to_stop(&mut self, common: &mut Common) {
        if self.role.has_leader() && self.serving_state() != ServingState::Looking {
            self.disk.note_committed(common);
        }
        let is_unsaved = self.disk.committed() != self.disk.epochs().committed;
        if is_unsaved && !self.disk.is_rebuilding() && !self.disk.has_lost_files() {
            self.disk.save_epochs(common, EpochChange::default());
        }
    }

    pub(crate) fn poll_action(&mut self, common: &mut Common) -> Option<Action> {
        self.outbox.poll(common, &self.configurations)
    }

    /// Performs the actions of the leader, the learner and the election until none remain.
    pub(crate) fn drive(&mut self, common: &mut Common) {
        loop {
            self.run(common, |role, cx| match role {
                Role::Settling | Role::Looking(_) => Ok(()),
                Role::Leading(leading) => leading.drive(cx),
                Role::Following(following) => following.drive(cx),
            });
            let (role, mut cx) = self.split(common);
            if let Some(action) = cx.election.poll() {
                events::perform_election(role, &mut cx, action);
            } else if !transitions::start_election_if_settled(role, &mut cx) {
                return;
            }
        }
    }

    /// When to submit the open batch. `None` if it is empty, or has to wait for an event.
    fn batch_due(&self, common: &Common) -> Option<Instant> {
        match common.queue().len() {
            _ if self.kept.is_some() || common.open().is_empty() => None,
            0..BATCHES_IN_FLIGHT => Some(common.now().instant),
            BATCHES_IN_FLIGHT_MAX.. => None,
            _ if self.leading().is_none() || common.log_durable() < common.log_end() => None,
            _ => Some(common.queue().last_submitted_at()? + BATCH_INTERVAL),
        }
    }

    /// Ends an event loop turn: hands the open batch to the log, and sends the packets that were buffered during the
    /// turn.
    pub(crate) fn end_turn(&mut self, common: &mut Common) {
        self.run_leader(common, Leading::watch_full_disks);
        self.run_leader(common, Leading::advance_evictions);
        self.run_leader(common, Leading::process_close_queue);
        self.run_leader(common, Leading::advance_ending);
        if self.batch_due(common).is_some_and(|at| at <= common.now().instant) {
            match &mut self.role {
                Role::Settling | Role::Looking(_) => common.submit_batch(SubmitOptions::default()),
                Role::Leading(leading) => leading.submit_batch(common),
                Role::Following(following) => following.submit_batch(common, &self.configurations),
            }
        }
        // Read-only clients are served without a lease.
        common.publish_ready((self.serving_state() != ServingState::ReadOnly).then(|| self.lease.until()));
        self.drive(common);
        // Every received vote has now been handled, so the election may be able to finish without waiting for
        // `finalizeWait`.
        while self.election.try_decide_early() {
            self.drive(common);
        }
        self.disk.keep_log(common, self.leading().and_then(|leading| leading.zab().log_needed()));
        self.run(common, |role, cx| match role {
            Role::Settling | Role::Looking(_) => Ok(()),
            Role::Leading(leading) => {
                leading.flush(cx.common);
                Ok(())
            }
            Role::Following(following) => following.flush(cx.common),
        });
        common.meter_mut().end_turn();
        let confirmed = match &self.role {
            Role::Settling | Role::Looking(_) => None,
            Role::Leading(leading) => leading.lease(),
            Role::Following(following) => following.lease(),
        };
        self.lease.update(common, confirmed);
    }
}

/// Methods that query the member's state. Those that [`Replica`](crate::replica::Replica) also exposes are documented
/// there.
impl Member {
    pub(super) fn leading(&self) -> Option<&Leading> {
        if let Role::Leading(leading) = &self.role { Some(leading) } else { None }
    }

    /// The next deadline of the election or the current role.
    pub(crate) fn timer(&self, common: &Common) -> Option<Instant> {
        let of_role = match &self.role {
            Role::Settling => self.abstention.until(),
            Role::Looking(_) => None,
            Role::Leading(leading) => leading.timer(),
            Role::Following(following) => following.timer(),
        };
        let of_batch = self.batch_due(common).filter(|at| *at > common.now().instant);
        of_role.into_iter().chain(of_batch).chain(self.election.timer()).chain(self.lease.timer()).min()
    }

    pub(crate) fn serving_state(&self) -> ServingState {
        self.role.serving_state()
    }

    pub(crate) fn serves_until(&self) -> Instant {
        self.lease.until()
    }

    /// When a quorum last confirmed that this member leads.
    pub(crate) fn confirmed_at(&self) -> Option<Instant> {
        self.leading()?.confirmed_at()
    }

    pub(crate) fn is_drained(&self, common: &Common) -> bool {
        self.leading().is_none_or(|leading| leading.is_drained(common))
    }

    pub(crate) fn is_log_hanging(&self) -> bool {
        self.hanging_disk.is_hanging()
    }

    pub(crate) const fn elections(&self) -> u64 {
        self.stats.elections()
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.leading().is_some_and(Leading::is_transferring)
    }

    /// The bytes of a learner's records that wait for log space.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        if let Role::Following(following) = &self.role { following.backlog_bytes() } else { 0 }
    }

    pub(crate) fn read_pause(&self) -> Duration {
        if let Role::Following(following) = &self.role {
            following.read_pause(self.disk.tree())
        } else {
            Duration::ZERO
        }
    }

    pub(crate) fn learners(&self) -> impl Iterator<Item = LearnerStatus> {
        self.leading().into_iter().flat_map(|leading| leading.zab().learners())
    }

    /// The number of voters that have synchronized with this leader, including the leader itself.
    pub(crate) fn synced_voters(&self) -> Option<u64> {
        let is_synced =
            |id| id == self.options.my_id() || self.learners().any(|learner| learner.server == id && learner.synced);
        let voters = self.configurations.active().participants();
        self.leading().map(|_| voters.filter(|voter| is_synced(voter.id)).count() as u64)
    }

    pub(crate) fn learner_rank(&self, link: LinkId) -> LearnerRank {
        self.leading().map_or(LearnerRank::Unknown, |leading| leading.zab().rank(link))
    }

    pub(crate) fn trust(&self, common: &Common) -> Trust {
        trust::of(&self.options, &self.disk, common.log_end())
    }

    pub(crate) const fn committed(&self) -> Zxid {
        self.disk.committed()
    }

    pub(crate) fn lineage(&self) -> Lineage {
        self.disk.epochs().lineage.clone()
    }

    pub(crate) fn report(&self, common: &Common) -> EnsembleReport {
        let voters = self.configurations.active().participants().count() as u64;
        let former = self.disk.pending_epochs().voters.replaced_by(self.configurations.active());
        let alone = BTreeSet::from([self.options.my_id()]);
        let former = former.filter(|former| !former.are_heard(&alone, &alone));
        let history = HistoryReport {
            former_voters: former.map(|former| former.ids().collect()).unwrap_or_default(),
            trust: self.trust(common),
            waits_for: self.election.waits_for().collect(),
            declined: self.carryover.declined(),
            is_newly_restored: self.disk.epochs().lineage.is_newly_restored(),
            has_wrong_tree: self.carryover.has_wrong_tree(),
            has_damaged_files: self.disk.epochs().has_damaged_files(),
            awaits_data: self.options.awaits_data() && self.trust(common) == Trust::Empty,
            is_unlisted: matches!(&self.role, Role::Following(following) if following.is_unlisted()),
            lacks_link: match &self.role {
                Role::Settling | Role::Looking(_) => false,
                Role::Leading(leading) => !leading.has_learners(),
                Role::Following(following) => {
                    matches!(following.zab().phase(), LearnerPhase::Dialling | LearnerPhase::AwaitLeaderInfo)
                }
            },
        };
        let report = self.stats.report(self.serving_state(), voters, common.pipeline().digest_mismatches(), history);
        match &self.role {
            Role::Settling | Role::Looking(_) => report,
            Role::Leading(leading) => {
                leading.complete_report(EnsembleReport { leader: Some(self.options.my_id()), ..report })
            }
            Role::Following(following) => EnsembleReport { leader: Some(following.zab().leader()), ..report },
        }
    }
}

#[cfg(test)]
impl Member {
    pub(super) const fn role(&self) -> &Role {
        &self.role
    }

    pub(super) const fn history(&self) -> &History {
        &self.history
    }

    pub(super) const fn disk(&self) -> &Disk {
        &self.disk
    }

    pub(super) const fn configurations(&self) -> &ConfigurationStore {
        &self.configurations
    }

    pub(super) const fn options_mut(&mut self) -> &mut EnsembleOptions {
        self.options.all_mut()
    }
}
