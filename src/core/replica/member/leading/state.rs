//! [`Leading`] connects the ZAB leader to the pipeline, the log and the learners' connections.

mod admission;
mod ending;
mod session_ends;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use self::session_ends::Eviction;
use super::former_links::FormerLinks;
use super::learner_request::LearnerRequest;
use super::links::{Incoming, Links};
use super::stalled::{Origin, Stalled, StalledQueues};
use super::unanswered::Unanswered;
use super::{duplicate_ids, keys};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::metrics::{Counter, Latency};
use crate::pipeline::{CONFIG_PATH, QuorumView};
use crate::quorum::Membership;
use crate::replica::batch::ReplyKind;
use crate::replica::common::{ClientRequest, Common, SubmitOptions, SyncKind, Timestamps, clients};
use crate::replica::event::{Action, Event, LinkId};
use crate::replica::member::context::{Context, Step, StepDown};
use crate::replica::member::{reconfig_common, trust};
use crate::replica::message::{CloseReason, ConnectionId, EnsembleReport, LearnerReport, ServingState};
use crate::replica::primary::{self, Admission, Arrival, CloseQueue, CloseRequester, Primary};
use crate::session::{Hold, Owner, SessionError};
use crate::storage::engine::Command;
use crate::storage::epochs::EpochChange;
use crate::storage::transfer::StateWriter;
use crate::time::Instant;
use crate::tree::{AHEAD_MAX, Version};
use crate::wire::op::OpCode;
use crate::wire::quorum::{LearnerInfo, PacketType, QuorumPacket, SnapFormat};
use crate::wire::trust::Trust;
use crate::zab::{self, Grant, History, Leader, LeaderAction, ProposalQueue, ProposalWriter};

/// The size of a znode in a snapshot, without its path and data.
const SNAPSHOT_BYTES_PER_ZNODE: u64 = 76;

/// The state of a leader.
pub(crate) struct Leading {
    zab: Leader,
    phase: Phase,
    since: Instant,
    /// Since when the followers may have had disk space. If all disks are freed at once, this server may notice it last.
    replaceable_since: Instant,
    links: Links,
    /// The records of the open batch.
    open: ProposalWriter,
    /// The proposals until they join the history. ZAB drops its own before it reports their commit, and when it steps down.
    proposed: ProposalQueue,
    /// The newest committed version, used for learners' snapshots.
    committed_version: Version,
    /// Requests that wait for log space, for the quorum, or for the end of a transfer.
    stalled: StalledQueues,
    /// Whether requests wait until the ZAB leader [has space](Leader::has_space) again.
    waits_for_quorum: bool,
    /// The leader begins no transfer of its own before this time.
    next_transfer: Instant,
    /// Whether the process ends after the transfer.
    is_stopping: bool,
    close_queue: CloseQueue,
    /// The sessions that an operator ends, until their connections are closed.
    evictions: BTreeMap<SessionId, Eviction>,
    /// Until then, a member that has not joined may serve on a lease of an earlier leader.
    first_hold_until: Instant,
    former_links: FormerLinks,
    /// When an operator first asked to end each of these sessions of an Apache learner.
    probes: BTreeMap<SessionId, Instant>,
    /// The servers of the configurations that an operator has asked for too early.
    invited: BTreeSet<ServerId>,
    unanswered: Unanswered,
    /// The sessions that recently moved from this server to a learner. Each entry holds the time of the move and the
    /// session's old connection on this server. The shards close that connection one tick after the move. They close it
    /// earlier if the session moves back, or if it ends and that connection awaits no close response.
    moved_sessions: BTreeMap<SessionId, (Instant, ConnectionId)>,
    /// Timing data for the latency metrics, with one entry per batch that is not yet durable on this server. An entry
    /// holds the batch's last zxid and the times at which its records were created. The batch cannot carry this data
    /// itself, because a quorum may commit the batch before the local write finishes.
    unlogged: VecDeque<(Zxid, Timestamps)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Waits for a quorum to accept the new epoch and this server's history.
    Establishing,
    /// Serves clients. It also creates transactions, unless it is handing over.
    Established,
}

/// Methods that start and end the leader role.
impl Leading {
    /// Starts leading after this server has won an election.
    pub(crate) fn start(cx: &mut Context<'_>, options: zab::Options) -> Self {
        cx.apply_log();
        let epochs = cx.disk.epochs();
        let accepted = epochs.accepted.max(cx.carryover.higher_accepted_epoch());
        let zab = Leader::new(options, cx.now(), accepted, epochs.current, cx.common.log_end());
        cx.common.emit(Action::Listen(true));
        Self {
            zab,
            phase: Phase::Establishing,
            since: cx.now(),
            replaceable_since: cx.now(),
            links: Links::default(),
            open: ProposalWriter::default(),
            proposed: ProposalQueue::default(),
            committed_version: cx.common.pipeline_mut().create_version(),
            stalled: StalledQueues::default(),
            waits_for_quorum: false,
            next_transfer: cx.now(),
            is_stopping: false,
            close_queue: CloseQueue::default(),
            evictions: BTreeMap::new(),
            first_hold_until: cx.now(),
            former_links: FormerLinks::default(),
            probes: BTreeMap::new(),
            invited: BTreeSet::new(),
            unanswered: Unanswered::default(),
            moved_sessions: BTreeMap::new(),
            unlogged: VecDeque::new(),
        }
    }

    fn establish(&mut self, cx: &mut Context<'_>, epoch: Epoch) -> Step {
        assert!(self.phase == Phase::Establishing, "a term is established once");
        self.phase = Phase::Established;
        let now = cx.now();
        cx.common.pipeline_mut().begin_epoch(epoch, now);
        reconfig_common::write_config_znode(cx);
        cx.common.offer_keeper_writes(self.zab.offers_keeper_writes());
        let kept_writes = cx.begin_serving(epoch, ServingState::Leading);
        // Only now have the sessions that moved away from this member lost their owner.
        let since = now.max(cx.carryover.grace_until());
        let until = self.zab.earlier_hold().max(now + cx.options.zab().hold());
        cx.common.pipeline_mut().sessions_mut().hold_unowned(since, until);
        self.first_hold_until = until;
        self.committed_version = cx.common.published().clone();
        cx.history.epoch_started(epoch);
        cx.common.meter_mut().begin_term();
        tracing::info!(target: "ensemble", epoch = epoch.0, zxid = %cx.common.published().zxid(), "quorum established, now the leader");
        for (bodies, write) in kept_writes {
            self.handle_request(cx, &bodies, ClientRequest::Write(write))?;
        }
        self.update_key(cx.common)
    }

    /// Steps down if the disk has been full for too long and the members with disk space can elect a new leader.
    pub(crate) fn step_down_if_due(&mut self, cx: &mut Context<'_>) -> Step {
        if cx.common.space().is_quorum_full() {
            self.replaceable_since = cx.now();
        }
        let is_disk_full = cx.full_disk.is_step_down_due(cx.now(), self.replaceable_since, cx.options);
        if is_disk_full && self.has_clients() && self.zab.followers_form_quorum() {
            return Err(StepDown::because("local disk is full, and the other voters can elect a new leader"));
        }
        self.end_term_if_due(cx)
    }

    /// Ends the role. `why` and `next` are for the log message.
    pub(crate) fn stop(mut self, cx: &mut Context<'_>, why: &str, next: &str) {
        let led_ms = cx.now().since(self.since).as_millis() as u64;
        if self.zab.parting().is_some() || self.is_stopping {
            tracing::info!(target: "ensemble", why, led_ms, "stepped down as leader, {next}");
        } else {
            tracing::warn!(target: "ensemble", why, led_ms, "stepped down as leader, {next}");
        }
        if !self.has_clients() {
            cx.backoff.count_failed_term();
        }
        cx.carryover.note_accepted_epoch(self.zab.higher_accepted_epoch().unwrap_or_default());
        if self.has_clients() {
            cx.carryover.note_hold(cx.now() + cx.options.zab().hold());
        }
        cx.carryover.note_unfinished_diffs(self.zab.unfinished_diffs());
        cx.common.emit(Action::Listen(false));
        // The tree has the uncommitted records, so the log and the history need them too.
        if self.has_clients() {
            cx.common.submit_batch(SubmitOptions::default());
        }
        let mut uncommitted = std::mem::take(&mut self.proposed);
        self.open.take().for_each(|proposals| uncommitted.push(proposals));
        self.keep_connections(cx, &uncommitted);
        uncommitted.iter().for_each(|proposals| cx.history.push(proposals.clone()));
        // The start of this epoch is no record. The next leader's history may lack it, and continue the epoch before.
        cx.history.truncate(cx.history.last_record());
    }
}

/// Read-only access to the leader's state.
impl Leading {
    pub(crate) const fn zab(&self) -> &Leader {
        &self.zab
    }

    /// Whether this leader is established and can therefore create transactions.
    pub(crate) fn is_established(&self) -> bool {
        self.has_clients() && !self.zab.is_handing_over()
    }

    const fn has_clients(&self) -> bool {
        matches!(self.phase, Phase::Established)
    }

    pub(crate) const fn serving_state(&self) -> ServingState {
        if self.has_clients() { ServingState::Leading } else { ServingState::Looking }
    }

    /// The first zxid of the epoch in which this server creates transactions, or zero if it creates none.
    fn epoch_start(&self) -> Zxid {
        if self.is_established() { Zxid::new(self.zab.epoch(), 0) } else { Zxid::ZERO }
    }

    /// The time until which this leader may answer clients, as confirmed by a quorum. `None` if it does not serve
    /// clients.
    pub(crate) fn lease(&self) -> Option<Instant> {
        self.has_clients().then(|| self.zab.serves_until())
    }

    pub(crate) fn timer(&self) -> Option<Instant> {
        self.zab.timer()
    }

    /// Whether this connection waits for the response to its `closeSession`.
    pub(crate) fn awaits_close(&self, session: SessionId, connection: ConnectionId) -> bool {
        self.close_queue.is_waiting(session, connection)
    }

    /// Whether any request waits for log space.
    pub(crate) fn has_stalled(&self) -> bool {
        !self.stalled.is_empty() && !self.waits_for_quorum
    }

    /// Whether requests wait for nothing but the log's next segment.
    pub(crate) fn waits_for_log_space(&self) -> bool {
        self.has_stalled() && !self.zab.holds_requests()
    }

    /// Lets go of an older version with the same contents. No commit follows a batch without records.
    pub(crate) fn refresh_committed_version(&mut self, common: &Common) {
        if self.has_clients() && common.published().zxid() == self.committed_version.zxid() {
            self.committed_version = common.published().clone();
        }
    }

    pub(crate) fn is_drained(&self, common: &Common) -> bool {
        self.stalled.is_empty() && self.close_queue.is_drained(common.pipeline().sessions())
    }

    pub(crate) const fn confirmed_at(&self) -> Option<Instant> {
        self.zab.confirmed_at()
    }

    pub(crate) fn has_learners(&self) -> bool {
        self.zab.learners().next().is_some()
    }

    pub(crate) fn complete_report(&self, report: EnsembleReport) -> EnsembleReport {
        let last = self.zab.last_proposed();
        let learners = self.zab.learners().map(|learner| LearnerReport {
            server: learner.server,
            is_observer: learner.observer,
            is_synced: learner.synced,
            acked: learner.acked,
            requests: learner.requests,
            link: self.links.report(learner.link),
            // The lag is the number of this epoch's proposals that the learner has not acknowledged. If its last
            // acknowledgment is from an earlier epoch, all of them count.
            lag: if learner.acked.epoch() == last.epoch() {
                u64::from(last.counter().saturating_sub(learner.acked.counter()))
            } else {
                u64::from(last.counter())
            },
        });
        EnsembleReport {
            outstanding_proposals: self.zab.outstanding() as u64,
            pending_syncs: self.zab.pending_syncs() as u64,
            learners: learners.collect(),
            ..report
        }
    }
}

/// Handlers for events from the clock, the storage and the election.
impl Leading {
    pub(crate) fn tick(&mut self, now: Instant, tick: Duration, history: &History) {
        self.zab.tick(now);
        // Forget sessions that moved more than two ticks ago. The shards have closed their connections by now.
        self.moved_sessions.retain(|_, (since, _)| now.since(*since) <= 2 * tick);
        self.zab.resume_catch_ups(history);
    }

    fn update_holds(&mut self, cx: &Context<'_>) {
        let present: Vec<_> = self.zab.grants().map(|grant| hold_of(cx, grant)).collect();
        // Expiry lags behind the clock by up to a quarter tick.
        let lapsed = self.former_links.holds(cx.now() - cx.options.ticks(1), &present);
        self.close_queue.set_holds(lapsed.chain(present));
    }

    pub(crate) fn maintain(&mut self, cx: &mut Context<'_>) -> Step {
        self.update_holds(cx);
        // Without a lease, the shards answer no pings, so clients cannot keep their sessions alive.
        let must_wait = self.zab.holds_requests() || cx.now() >= self.zab.serves_until();
        if must_wait { Ok(()) } else { primary::maintain(self, cx.common) }
    }

    pub(crate) fn process_close_queue(&mut self, cx: &mut Context<'_>) -> Step {
        primary::process_close_queue(self, cx.common)
    }

    /// Passes on this server's own host. The only voter of an ensemble learns that host after its election.
    pub(crate) fn fill_wildcards(&mut self, known: &Membership) {
        self.zab.fill_wildcards(known);
    }

    pub(crate) fn handle_epochs_saved(&mut self, cx: &Context<'_>) {
        let epochs = cx.disk.epochs();
        self.zab.epochs_saved(cx.now(), epochs.accepted, epochs.current);
    }

    pub(crate) fn handle_durable(&mut self, common: &mut Common, through: Zxid) {
        let now = common.now().instant;
        while let Some((_, created_at)) = self.unlogged.pop_front_if(|(last, _)| *last <= through) {
            common.meter_mut().record_local(Latency::Acknowledged, now, &created_at);
        }
        self.zab.durable(through);
    }
}

/// Handling the connections to the learners.
impl Leading {
    /// Handles an event of the quorum port. Ignores other events, such as late ones from a former leader.
    pub(crate) fn handle_link_event(&mut self, cx: &mut Context<'_>, event: Event) -> Step {
        match event {
            Event::LinkOpened(link, peer) => {
                self.links.open(link, peer, cx.common.now(), cx.options.packet_bytes_max());
                self.zab.link_opened(cx.now(), link);
            }
            Event::LinkBytes(link, bytes) => {
                self.links.receive(link, &bytes, cx.now());
                self.read_link(cx, link)?;
            }
            // Extends a learner's deadline while its snapshot transfer makes progress.
            Event::LinkProgress(link) => self.zab.sync_progress(cx.now(), link),
            // The kernel has accepted the data queued for this learner, so the leader can send more.
            Event::LinkSent(link) => self.zab.on_sent(cx.now(), link, cx.history),
            Event::LinkClosed(link) => {
                // A leader that hands over has told its learners to leave.
                if self.zab.parting().is_none() {
                    self.links.attend(link, |attendance| attendance.log_lost(cx.now()));
                }
                self.forget_link(cx.common, link);
            }
            Event::MemberAddresses(server, addresses) => self.decide_contests(cx, server, &addresses)?,
            _ => {}
        }
        Ok(())
    }

    /// Processes the packets that a learner has sent.
    fn read_link(&mut self, cx: &mut Context<'_>, link: LinkId) -> Step {
        let mut requests = 0_usize;
        while let Some(incoming) = self.links.take_incoming(link) {
            match incoming {
                Incoming::Greeting(packet) => {
                    if let Some(server) = duplicate_ids::contested(&self.zab, &self.links, cx.now(), link, &packet) {
                        self.links.contest(cx.common, link, server, packet);
                        break;
                    }
                    self.accept_greeting(cx, link, packet);
                }
                Incoming::Packet(packet) => {
                    if packet.kind == PacketType::REQUEST {
                        if requests.is_multiple_of(AHEAD_MAX) {
                            cx.common.pipeline().view().prefetch_writes(self.links.peek_requests(link));
                        }
                        requests += 1;
                    }
                    self.zab.packet(cx.now(), link, packet, cx.history);
                }
                Incoming::Invalid(why) => {
                    self.drop_learner(cx.common, link, &why);
                    break;
                }
            }
            self.drive_between_packets(cx)?;
        }
        Ok(())
    }

    fn accept_greeting(&mut self, cx: &Context<'_>, link: LinkId, greeting: QuorumPacket) {
        let info = LearnerInfo::decode(greeting.data.as_deref());
        self.links.attend(link, |attendance| attendance.note_server(info.server));
        self.zab.packet(cx.now(), link, greeting, cx.history);
        self.log_non_member(link);
    }

    /// Accepts or closes each new connection that claimed the id `server` while another connection was using it. These
    /// connections have waited for the leader to resolve the host names configured for `server`. `addresses` is the
    /// result of that lookup.
    fn decide_contests(&mut self, cx: &mut Context<'_>, server: ServerId, addresses: &[IpAddr]) -> Step {
        while let Some((link, greeting)) = self.links.take_contested(server) {
            if duplicate_ids::must_reject(&self.zab, &self.links, cx.now(), link, server, addresses) {
                self.close_link(cx.common, link);
                continue;
            }
            self.accept_greeting(cx, link, greeting);
            self.drive_between_packets(cx)?;
            // Process the bytes that arrived while the connection waited for this decision.
            self.read_link(cx, link)?;
        }
        Ok(())
    }

    fn drop_learner(&mut self, common: &mut Common, link: LinkId, why: &str) {
        self.links.attend(link, |attendance| attendance.log_dropped(why, common.now().instant));
        self.close_link(common, link);
    }

    fn close_link(&mut self, common: &mut Common, link: LinkId) {
        self.links.emit_in_order(common, link, Action::CloseLink(link));
        self.forget_link(common, link);
    }

    fn forget_link(&mut self, common: &mut Common, link: LinkId) {
        if self.links.remove(common, link) {
            self.zab.link_closed(link);
            // If the learner got these sessions back with its next link, their moves would never be logged (S8).
            let sessions = common.pipeline_mut().sessions_mut();
            for session in self.stalled.moves_to(link) {
                if sessions.owner(session) == Some(Owner::learner(link.0)) {
                    _ = sessions.set_owner(session, Owner::NO_LINK);
                }
            }
            self.stalled.forget_link(link);
        }
    }

    fn send(&mut self, cx: &mut Context<'_>, link: LinkId, packet: &QuorumPacket) {
        // A synchronization starts with DIFF, TRUNC or SNAP, and ends with UPTODATE.
        match packet.kind {
            PacketType::DIFF | PacketType::TRUNC | PacketType::SNAP => self.note_plan(cx, link, packet.kind),
            PacketType::UPTODATE => self.note_joined(cx, link),
            _ => {}
        }
        self.links.send(link, packet);
    }

    fn note_joined(&mut self, cx: &mut Context<'_>, link: LinkId) {
        self.links.note_syncing(cx.common, link, None);
        self.former_links.limit(|server| cx.configurations.current().is_member(server));
        let joined = self.zab.learners().find(|learner| learner.link == link);
        if let Some(learner) = joined {
            self.links.attend(link, |attendance| attendance.log_joined(learner.observer, cx.now()));
            self.former_links.note_joined(learner.server, link, cx.common.pipeline_mut().sessions_mut());
            // Sessions also expire between ticks, and the former holds do not cover the new owner.
            self.update_holds(cx);
        }
    }

    fn note_plan(&mut self, cx: &mut Context<'_>, link: LinkId, plan: PacketType) {
        let kind = if plan == PacketType::SNAP { SyncKind::Snapshot } else { SyncKind::Diff };
        self.links.attend(link, |attendance| attendance.note_plan(plan));
        cx.common.count(if kind == SyncKind::Diff { Counter::DiffSyncs } else { Counter::SnapSyncs }, 1);
        self.links.note_syncing(cx.common, link, Some(kind));
    }

    /// Chooses between DIFF and SNAP for the learners at `after`. `log_bytes` is the size of the log that they lack.
    pub(crate) fn handle_log_measured(&mut self, cx: &Context<'_>, after: Zxid, log_bytes: Option<u64>) {
        let tree = &self.committed_version;
        let snapshot_bytes = tree.approximate_data_size() + tree.node_count() as u64 * SNAPSHOT_BYTES_PER_ZNODE;
        tracing::info!(
            target: "ensemble",
            learner_zxid = %after, log_bytes, snapshot_bytes, "a learner is far behind, choosing between log and snapshot"
        );
        self.zab.log_measured(after, log_bytes, snapshot_bytes, cx.history);
    }

    fn send_snapshot(&mut self, cx: &mut Context<'_>, link: LinkId, zxid: Zxid, format: SnapFormat) {
        let version = self.committed_version.clone();
        let at = version.zxid();
        assert!(
            at == zxid || (zxid.counter() == 0 && at < zxid),
            "a learner needs a snapshot at {zxid}, but the committed state is at {at}"
        );
        let sessions = cx.common.pipeline().sessions_at(at);
        // Include a reconfiguration that is still in progress. The learner may become leader right after it installs
        // the snapshot, and must then complete the reconfiguration.
        let configuration = cx.configurations.last_seen().filter(|newest| newest.version <= at.0);
        let replaced = configuration.map(|newest| (CONFIG_PATH, newest.to_text().into_bytes()));
        let state = StateWriter::new(format, zxid, version, sessions, replaced);
        self.links.emit_in_order(cx.common, link, Action::SnapshotToLink(link, state));
    }

    /// Sends the buffered packets, with one write per learner.
    pub(crate) fn flush(&mut self, common: &mut Common) {
        self.links.flush(common);
        self.unanswered.forget_published(common);
    }
}

/// Carries out the actions that the ZAB leader requests.
impl Leading {
    /// Performs all actions that the ZAB leader has queued.
    pub(crate) fn drive(&mut self, cx: &mut Context<'_>) -> Step {
        // Tell ZAB whether the key for session passwords is in use. Check both the newest and the committed version of
        // the tree. A client may hold a password that was derived from the key of either version.
        let is_in_use = cx.common.pipeline().view().uses_session_key() || self.committed_version.uses_session_key();
        self.zab.set_key_in_use(cx.now(), is_in_use);
        loop {
            while let Some(action) = self.zab.poll() {
                self.perform(cx, action)?;
            }
            if !self.waits_for_quorum || self.is_quorum_behind() {
                break;
            }
            self.waits_for_quorum = false;
            self.resume_stalled(cx)?;
        }
        if self.has_clients() {
            cx.common.offer_keeper_writes(self.zab.offers_keeper_writes());
        }
        if self.zab.take_key_report() { self.update_key(cx.common) } else { Ok(()) }
    }

    /// Performs the actions that the last packet caused. Call this before reading the next packet, which could change
    /// the leader's state while a forwarded request is still unprocessed.
    fn drive_between_packets(&mut self, cx: &mut Context<'_>) -> Step {
        while let Some(action) = self.zab.poll_between() {
            self.perform(cx, action)?;
        }
        Ok(())
    }

    fn perform(&mut self, cx: &mut Context<'_>, action: LeaderAction) -> Step {
        match action {
            LeaderAction::SaveEpochs { accepted, current } => {
                if current.is_some() && trust::current(cx) == Trust::Recovering {
                    tracing::warn!(
                        target: "ensemble",
                        "this member now leads although it may have lost acknowledged writes, because no other voter \
                         reported newer data; check whether recent writes are missing"
                    );
                    trust::enter(cx, Trust::Complete);
                }
                let lineage = current.map(|_| self.zab.lineage());
                let voters = current.and_then(|_| cx.configurations.saved_voters());
                let change = EpochChange { accepted, current, lineage, voters, ..EpochChange::default() };
                cx.disk.save_epochs(cx.common, change);
            }
            LeaderAction::Send { link, packet } => self.send(cx, link, &packet),
            LeaderAction::SendRun { link, run } => self.links.send_run(link, &run),
            LeaderAction::SendSnapshot { link, zxid, format } => self.send_snapshot(cx, link, zxid, format),
            LeaderAction::MeasureLog { after } => {
                cx.disk.keep_log(cx.common, self.zab.log_needed());
                cx.common.emit(Action::Log(Command::Measure(after)));
            }
            LeaderAction::SendLog { link, after, through } => {
                self.links.emit_in_order(cx.common, link, Action::LogToLink { link, after, through });
            }
            LeaderAction::ReportWhenSent { link } => {
                self.links.emit_in_order(cx.common, link, Action::ReportWhenSent(link))
            }
            LeaderAction::Close { link, why } => self.drop_learner(cx.common, link, &why),
            LeaderAction::Throttled { server, bytes_per_second } => {
                cx.common.count(Counter::WriteSlowdowns, 1);
                tracing::warn!(
                    target: "ensemble",
                    server = server.0, bytes_per_second, "slowing down writes so that a joining member can catch up"
                );
            }
            LeaderAction::Unthrottled => tracing::info!(target: "ensemble", "writes run at full speed again"),
            LeaderAction::Established { epoch } => self.establish(cx, epoch)?,
            LeaderAction::Commit { through } => self.commit(cx, through),
            LeaderAction::Activate { membership, designated } => self.activate(cx, &membership, designated),
            LeaderAction::TransferFailed => self.handle_failed_transfer(cx)?,
            LeaderAction::Request { link, request, identities } => {
                self.handle_forwarded(cx, link, LearnerRequest::new(request, identities, link))?;
            }
            LeaderAction::Revalidate { link, session, password: Some(password), .. }
                if !cx.common.pipeline().is_password_of(session, &password) =>
            {
                self.zab.revalidated(link, session, false);
            }
            LeaderAction::Revalidate { link, session, timeout_ms, .. } => {
                self.revalidate(cx, link, session, timeout_ms)?;
            }
            LeaderAction::Touch { link, sessions } => self.touch_for_learner(cx, link, sessions),
            LeaderAction::Lapsed(grant) => self.former_links.add_hold(hold_of(cx, grant)),
            LeaderAction::Claimed { by } => self.handle_claim(cx, by),
            LeaderAction::EndSession(session) => self.end_session(cx, session),
            LeaderAction::Evicted { link, session } => self.note_evicted(link, session),
            LeaderAction::SyncDone => {
                cx.common.confirm_sync();
                cx.publish_ready();
            }
            LeaderAction::StepDown { why } => return Err(self.part(cx, why)),
        }
        Ok(())
    }

    /// Commits all records up to `through`, which a quorum has acknowledged.
    fn commit(&mut self, cx: &mut Context<'_>, through: Zxid) {
        while let Some(proposals) = self.proposed.pop_through(through) {
            let count = proposals.count() as u64;
            let has_reconfig = cx.configurations.last_seen().is_some_and(|next| next.version == proposals.last().0);
            cx.common.count(Counter::LeaderCommits, count - u64::from(has_reconfig));
            cx.common.count(Counter::Commits, count);
            cx.add_to_history(proposals);
        }
        if let Some(version) = cx.common.queue().version_through(through) {
            self.committed_version = version.clone();
        }
        let now = cx.now();
        cx.common
            .commit(through, |meter, created_at, submitted_at| meter.record_committed(now, created_at, submitted_at));
        cx.publish_ready();
        // The sessions must be able to go back to what the clients have seen.
        let published = cx.common.published().zxid();
        cx.common.pipeline_mut().committed(published);
    }

    /// Handles a learner's request to revalidate a session, after the session's client has connected to that learner.
    /// If the request is accepted, the learner becomes the session's owner.
    fn revalidate(&mut self, cx: &mut Context<'_>, link: LinkId, session: SessionId, timeout_ms: i32) -> Step {
        cx.common.count(Counter::Revalidations, 1);
        let (now, owner) = (cx.now(), Owner::learner(link.0));
        let is_move = cx.common.pipeline().sessions().owner(session) != Some(owner);
        let reopened = cx.common.pipeline_mut().revalidate(now, session, timeout_ms, owner);
        if let Ok(previous) = reopened {
            self.stalled.moved(session, owner);
            match previous.map(|previous| (previous, previous.as_learner())) {
                None => {}
                Some((_, Some(other))) => self.zab.notify_moved(LinkId(other), session),
                Some((local, None)) => {
                    clients::notify_moved(cx.common, ConnectionId::of(local));
                    self.moved_sessions.insert(session, (now, ConnectionId::of(local)));
                }
            }
        }
        self.zab.revalidated(link, session, reopened.is_ok());
        if is_move && reopened.is_ok() {
            // If the record has to wait, so does the `sync` that the learner sends before it answers its client.
            self.handle_forwarded(cx, link, LearnerRequest::for_move(session, link))?;
        }
        Ok(())
    }

    /// Renews the sessions that a learner reports as active, except those that have moved to another server.
    fn touch_for_learner(&mut self, cx: &mut Context<'_>, link: LinkId, touched: Vec<(SessionId, i32)>) {
        let now = cx.now();
        let sessions = cx.common.pipeline_mut().sessions_mut();
        for (session, timeout_ms) in touched {
            if sessions.touch_for(session, timeout_ms, Owner::learner(link.0), now) == Err(SessionError::Moved) {
                self.zab.queue_moved_notice(link, session);
            }
        }
    }

    /// Closes the old connection of a session that has moved from this server to a learner. That connection normally
    /// stays open for one tick after the move. Call this to close it earlier, when the session ends or moves back to
    /// this server. Otherwise the client on the old connection could believe that it still holds its locks.
    fn close_moved(&mut self, common: &mut Common, session: SessionId) {
        if let Some((_, connection)) = self.moved_sessions.remove(&session) {
            common.reply(connection, ReplyKind::Close(CloseReason::SessionMoved));
        }
    }
}

/// Methods that handle client requests, both from local clients and from the learners' clients.
impl Leading {
    fn is_quorum_behind(&self) -> bool {
        !self.zab.has_space(self.open.packet_bytes()) && self.is_established()
    }

    /// Whether the next request must wait, even if the log has space.
    fn must_hold(&mut self) -> bool {
        self.waits_for_quorum |= self.is_quorum_behind();
        self.waits_for_quorum || self.zab.holds_requests()
    }

    /// Processes a local client's request, or queues it until the log has space.
    pub(crate) fn handle_request(
        &mut self,
        cx: &mut Context<'_>,
        bodies: &Arc<Vec<u8>>,
        request: ClientRequest,
    ) -> Step {
        let must_hold = self.must_hold();
        let is_ready = || !self.is_established() || !primary::must_wait(cx.common, bodies, &request);
        if !must_hold && !self.stalled.has_origin(Origin::Shards) && is_ready() {
            return self.process_local(cx, bodies, request);
        }
        self.stalled.push(Stalled::Local(bodies.clone(), request));
        Ok(())
    }

    /// Processes a forwarded request, or queues it until the log has space.
    ///
    /// A refusal travels to the learner as an error transaction, which needs log space too. So if only this leader's disk
    /// is full, the request waits for the next leader.
    fn handle_forwarded(&mut self, cx: &mut Context<'_>, link: LinkId, mut learner: LearnerRequest) -> Step {
        let must_hold = self.must_hold();
        let is_ready = || !self.is_established() || may_go_on(cx.common, &learner);
        if !must_hold && !self.stalled.has_origin(Origin::Learner(link)) && is_ready() {
            return self.process_forwarded(cx, link, &learner);
        }
        // Check now whether the session has moved to another server, because the request must then fail. Checking only
        // when the request leaves the queue is too late: the session may have moved back by then. The request would
        // then run after newer requests that the client sent through the other server (simulator seed 196353).
        if let Some(owner) = cx.common.pipeline().sessions().owner(learner.as_request().session) {
            learner.note_session_owner(owner);
        }
        self.stalled.push(Stalled::Forwarded(link, learner));
        let is_member = self.zab.non_member(link).is_none();
        let (assured, headroom) = (cx.options.zab().queues.assured, cx.common.pipeline().headroom());
        if let Some(max_bytes) = self.stalled.exceeded_limit(link, is_member, assured, headroom) {
            cx.common.count(Counter::ConnectionsShed, 1);
            let why = format!(
                "too many requests from learners are queued on this leader, over {max_bytes} bytes; check whether a disk \
                 is full or slow, or this leader's memory is low"
            );
            self.drop_learner(cx.common, link, &why);
        }
        Ok(())
    }

    /// Begins or ends the refusal of all writes, as the members' disks fill up or are freed.
    pub(crate) fn watch_full_disks(&mut self, cx: &mut Context<'_>) -> Step {
        let is_full = self.has_clients() && self.zab.update_full_disks(cx.common.space().is_exhausted());
        cx.common.note_followers_room(self.zab.followers_room());
        let space = cx.common.space_mut();
        let has_changed = space.set_quorum_full(is_full) | space.set_quorum_spent(self.zab.is_reserve_spent());
        cx.full_disk.note_log(cx.now(), cx.common.space().is_exhausted());
        if has_changed { self.resume_stalled(cx) } else { Ok(()) }
    }

    /// Resumes the stalled requests as far as the log and the ZAB leader have space.
    pub(crate) fn resume_stalled(&mut self, cx: &mut Context<'_>) -> Step {
        self.close_queue.retry();
        let is_established = self.is_established();
        while !self.must_hold()
            && let Some(stalled) = self.stalled.pop_if(|stalled| match stalled {
                _ if !is_established => true,
                Stalled::Local(bodies, request) => !primary::must_wait(cx.common, bodies, request),
                Stalled::Forwarded(_, learner) => may_go_on(cx.common, learner),
            })
        {
            match stalled {
                Stalled::Local(bodies, request) => self.process_local(cx, &bodies, request)?,
                Stalled::Forwarded(link, learner) => self.process_forwarded(cx, link, &learner)?,
            }
        }
        Ok(())
    }

    fn process_local(&mut self, cx: &mut Context<'_>, bodies: &Arc<Vec<u8>>, request: ClientRequest) -> Step {
        let rejected = Some(request.connection());
        if !self.prepare_to_append(cx.common).map_err(|step_down| step_down.rejecting(rejected))? {
            cx.common.disconnect(request.connection(), CloseReason::NoLeader);
            return Ok(());
        }
        match request {
            ClientRequest::Connect(connect) if lacks_space_to_move(cx.common, connect.session) => {
                cx.common.count(Counter::ConnectionsShed, 1);
                cx.common.reply(connect.connection, ReplyKind::Close(CloseReason::DiskFull));
            }
            ClientRequest::Connect(connect) => {
                if !clients::close_if_ahead(cx.common, &connect, self.epoch_start()) {
                    primary::handle_connect(self, cx.common, &connect);
                }
            }
            // This server has closed the connection, and the session may have been resumed elsewhere since.
            ClientRequest::Write(write)
                if cx.common.pipeline().sessions().is_unowned(write.session)
                    || cx.common.is_cut_off(write.connection) =>
            {
                cx.common.disconnect(write.connection, CloseReason::LeaderChanged);
            }
            ClientRequest::Write(write) => {
                self.prepare_reconfiguration(cx, write.op);
                let before = cx.common.pipeline().zxid();
                primary::handle_write(self, cx.common, bodies, &write)?;
                self.unanswered.push(cx.common, bodies, write, before);
                self.submit_if_reconfigured(cx);
            }
        }
        Ok(())
    }

    fn process_forwarded(&mut self, cx: &mut Context<'_>, link: LinkId, learner: &LearnerRequest) -> Step {
        if !self.prepare_to_append(cx.common)? {
            return Ok(());
        }
        let (request, now) = (learner.as_request(), cx.common.now());
        if request.op == OpCode::SYNC {
            self.zab.sync_request(Some(link), cx.common.pipeline().zxid());
            return Ok(());
        }
        if primary::is_refused(cx.common, &request) {
            cx.common.count(Counter::RequestsRefused, 1);
            primary::transact_unanswered(self, cx.common, |pipeline, sink| {
                pipeline.refuse_forwarded(now.wall, &request, sink)
            });
            return Ok(());
        }
        if request.op == OpCode::CLOSE_SESSION
            && self.zab.supports_stepwise_close(link)
            && primary::defer_close(self, cx.common, request.session, CloseRequester::Learner(request.xid.0))
        {
            return Ok(());
        }
        self.prepare_reconfiguration(cx, request.op);
        let done = primary::transact_unanswered(self, cx.common, |pipeline, sink| {
            pipeline.process_forwarded(now.wall, now.instant, &request, sink)
        });
        clients::close_ended(cx.common, done.ended, None);
        if request.op == OpCode::CLOSE_SESSION {
            self.close_moved(cx.common, request.session);
        }
        self.submit_if_reconfigured(cx);
        Ok(())
    }

    /// Closes the open batch, and hands its records to the log and to the learners at the same time.
    pub(crate) fn submit_batch(&mut self, common: &mut Common) {
        self.submit_batch_with(common, SubmitOptions::new(self.is_established()));
    }

    fn submit_batch_with(&mut self, common: &mut Common, submit_batch: SubmitOptions) {
        if let Some(last) = common.open().last() {
            self.unlogged.push_back((last, common.open().created_at().clone()));
        }
        common.count(Counter::Proposals, common.open().records());
        common.submit_batch(submit_batch);
        if common.pipeline().has_had_closed_acl() {
            self.zab.end_public();
        }
        let mut parts = self.open.take();
        while let Some(proposals) = parts.next() {
            self.proposed.push(proposals.clone());
            self.zab.propose(common.now().instant, proposals, parts.len() == 0);
        }
    }
}

/// The methods that handle reconfiguration.
impl Leading {
    /// Tells the pipeline what it needs to validate a `reconfig` request: the newest configuration, and which followers
    /// are synchronized. Does nothing for other requests.
    fn prepare_reconfiguration(&self, cx: &mut Context<'_>, op: OpCode) {
        if op == OpCode::RECONFIG {
            cx.common.pipeline_mut().set_quorum(QuorumView {
                newest: cx.configurations.newest().clone(),
                is_pending: cx.configurations.last_seen().is_some(),
                synced: self.zab.synced().collect(),
                rules: cx.options.change_rules(),
            });
        }
    }

    /// Sends the open batch to the log and the learners if the last request was a reconfiguration. Call this after each
    /// request. A reconfiguration must be the last record of its batch, because later records need a different quorum.
    fn submit_if_reconfigured(&mut self, cx: &mut Context<'_>) {
        if let Some(wanted) = cx.common.pipeline_mut().take_premature() {
            self.invite(cx, &wanted);
        }
        let Some(membership) = cx.common.pipeline_mut().take_reconfigured() else { return };
        if let Some(zxid) = cx.common.open().last() {
            tracing::info!(
                target: "ensemble",
                %zxid, members = %membership.to_text().replace('\n', " "), "proposing reconfiguration"
            );
            self.zab.reconfigure(zxid, membership.clone());
            cx.configurations.set_last_seen(cx.common, cx.election, membership);
        }
        self.submit_batch_with(cx.common, SubmitOptions::new(self.is_established()).awaiting_configuration(true));
    }

    /// Activates a configuration that this leader or its predecessor proposed.
    fn activate(&mut self, cx: &mut Context<'_>, membership: &Arc<Membership>, designated: ServerId) {
        cx.configurations.activate(cx.common, cx.election, membership);
        // An invitation must not outlast a removal.
        self.invited.clear();
        self.update_vouched(cx);
        if self.zab.is_handing_over() {
            tracing::info!(
                target: "ensemble",
                new_leader = designated.0, "handing over leadership after reconfiguration"
            );
            cx.carryover.designate(Some(designated));
        }
    }
}

fn hold_of(cx: &Context<'_>, Grant { link, granted, reported, is_apache }: Grant) -> Hold {
    let until = granted + cx.options.zab().hold();
    Hold { owner: Owner::learner(link.0), reported, until, may_have_unowned: !is_apache }
}

/// Whether a session with this owner may have a connection on another member.
fn may_be_elsewhere(owner: Option<Owner>) -> bool {
    owner.is_none_or(|owner| owner.as_learner().is_some())
}

/// Whether resuming the session on this leader needs a move record, for which the log has no space.
fn lacks_space_to_move(common: &Common, session: SessionId) -> bool {
    let sessions = common.pipeline().sessions();
    let moves = sessions.is_live(session) && may_be_elsewhere(sessions.owner(session));
    moves && primary::admit(common, Arrival::Resume { moves }) != Admission::Go
}

/// Whether a learner's request need not wait, be it only to be refused.
fn may_go_on(common: &Common, learner: &LearnerRequest) -> bool {
    primary::admit(common, Arrival::Forwarded(&learner.as_request())) != Admission::Wait
}

impl Primary for Leading {
    type Stop = StepDown;

    fn prepare_to_append(&mut self, common: &mut Common) -> Result<bool, StepDown> {
        if common.pipeline().is_epoch_full() {
            return Err(StepDown::because("zxid counter exhausted, a new epoch is needed"));
        }
        if common.open().is_full() {
            self.submit_batch(common);
        }
        Ok(self.is_established())
    }

    fn close_queue(&mut self) -> &mut CloseQueue {
        &mut self.close_queue
    }

    fn update_key(&mut self, common: &mut Common) -> Step {
        let Some(plan) = keys::plan(&mut self.zab, common) else { return Ok(()) };
        let was_in_use = common.pipeline().view().uses_session_key();
        if let Some(zxid) = primary::change_key(self, common, plan)? {
            keys::finish(&mut self.zab, common, plan, zxid, was_in_use);
        }
        Ok(())
    }

    fn supports_stepwise_close(&self) -> bool {
        self.zab.voters_support_stepwise_close()
    }

    fn on_record(&mut self, zxid: Zxid, record: &[u8]) {
        self.open.push(zxid, record);
    }

    /// Delays the response to a client's `sync` until a quorum confirms that this server is still the leader.
    fn on_sync(&mut self, common: &mut Common) {
        self.zab.sync_request(None, common.pipeline().zxid());
        common.open_mut().await_sync();
    }

    fn on_resumed(&mut self, common: &mut Common, session: SessionId, at: ConnectionId, previous: Option<Owner>) {
        self.close_moved(common, session);
        self.stalled.moved(session, at.owner());
        if let Some(link) = previous.and_then(Owner::as_learner) {
            // The session was on a learner. Notify that learner, so that it closes the old connection.
            self.zab.notify_moved(LinkId(link), session);
        }
        if may_be_elsewhere(previous) {
            let now = common.now().wall;
            primary::transact_unanswered(self, common, |pipeline, sink| pipeline.record_move(now, session, sink));
        }
        // A leader that has been replaced would lack the writes that the session sent to its successor.
        self.on_sync(common);
    }

    fn on_close_step(&mut self, common: &mut Common, session: SessionId) {
        // If the old connection asked to close the session, it stays open for the response.
        if !self.moved_sessions.get(&session).is_some_and(|(_, old)| self.close_queue.is_waiting(session, *old)) {
            self.close_moved(common, session);
        }
    }
}

#[cfg(test)]
impl Leading {
    pub(crate) fn stalled_len(&self) -> usize {
        self.stalled.len()
    }

    pub(crate) fn has_stalled_from(&self, link: LinkId) -> bool {
        self.stalled.has_origin(Origin::Learner(link))
    }
}
