//! An ensemble member: its settings, the state shared by all roles, and the transitions between roles.

mod advice;
mod disk;
mod doubt;
mod following;
mod full_disk;
mod keeping_key;
mod leading;
mod lease;
mod reconfiguring;
mod refusing;
mod report;
mod strangers;
mod waiting;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::following::Following;
use self::full_disk::FullDisk;
use self::leading::Leading;
pub(super) use self::leading::{LearnerRequest, SessionList};
use self::refusing::Refusal;
use super::{Endings, Replica, StalledLines};
use crate::election::{self, Election, ElectionAction, Outcome};
use crate::ids::{Epoch, HistoryId, ServerId, Zxid};
use crate::pipeline::{self, Pipeline};
use crate::quorum::{ChangeRules, Membership};
use crate::replica::batch::OpenBatch;
use crate::replica::event::{Action, DialId, Now, Options};
use crate::replica::message::{Standing, SyncCounts, ToShard};
pub use crate::storage::epochs::Epochs;
use crate::storage::log::Batch;
use crate::time::Instant;
use crate::wire::election::{Notification, ServerState};
use crate::zab::{self, History, HistoryOptions, Leader, Learner};

/// Minimum time without a leader before serving read-only clients, as in Apache.
const READ_ONLY_PATIENCE_MIN: Duration = Duration::from_secs(2);

/// Ticks that an elected leader initially waits for a quorum to connect. Doubles after each failure, up to `initLimit`.
const EPOCH_PATIENCE_TICKS: u64 = 2;

/// Backoff for connecting to a leader. After `UNSERVED_FREE` consecutive failures, the server waits for `DIAL_PAUSE`.
/// The pause then doubles at most `UNSERVED_DOUBLINGS_MAX` times, and never exceeds an eighth of `initLimit`.
const UNSERVED_FREE: u32 = 3;
const DIAL_PAUSE: Duration = Duration::from_millis(16);
const UNSERVED_DOUBLINGS_MAX: u32 = 6;

/// Ensemble settings, filled in by `config`.
#[derive(Clone, Debug)]
pub struct EnsembleOptions {
    /// This server.
    pub my_id: ServerId,
    /// The active configuration: all servers, including this one.
    pub membership: Arc<Membership>,
    /// A newer proposed configuration, which may already be committed (Apache's `.dynamic.next`).
    pub last_seen: Option<Arc<Membership>>,
    /// Rules that every configuration must satisfy.
    pub change_rules: ChangeRules,
    /// `tickTime`, milliseconds.
    pub tick_ms: u32,
    /// `initLimit`: ticks that a learner may take to connect and synchronize.
    pub init_limit: u32,
    /// `syncLimit`: ticks after which a silent peer times out.
    pub sync_limit: u32,
    /// `fastleader.minNotificationInterval`, milliseconds.
    pub notification_min_ms: u64,
    /// `fastleader.maxNotificationInterval`, milliseconds.
    pub notification_max_ms: u64,
    /// How long a server that sees a quorum for its vote waits for a better one, milliseconds (`finalizeWait`).
    pub finalize_wait_ms: u64,
    /// `leader.maxTimeToWaitForEpoch`, milliseconds; `None`: no limit of its own.
    pub epoch_wait_max_ms: Option<u64>,
    /// `readonlymode.enabled`: whether read-only clients are served without a leader.
    pub read_only_mode: bool,
    /// `localSessionsEnabled`.
    pub local_sessions: bool,
    /// `localSessionsUpgradingEnabled`.
    pub local_session_upgrading: bool,
    /// `zoo.quorum.acceptUnknown`: whether non-members may follow. With `reconfigEnabled` they may anyway, but the
    /// leader does not trust them.
    pub accept_unknown: bool,
    /// `forceSnapshotSync`: whether a leader always sends a snapshot.
    pub force_snapshot_sync: bool,
    /// Limits for the committed transactions kept for reconnecting learners.
    pub history: HistoryOptions,
    /// Maximum payload of a quorum packet, in bytes (`jute.maxbuffer` plus the leader's overhead).
    pub packet_bytes_max: usize,
    /// The operator has declared this server new (file `initialize`), so it votes although it has no data.
    pub is_new: bool,
    /// Where this server's data is, for messages.
    pub data_folders: Vec<PathBuf>,
}

/// A member's state that outlives its roles.
pub(super) struct Ensemble {
    pub(super) options: EnsembleOptions,
    /// Copy of the pipeline's `reconfigEnabled`: whether clients or other servers can change the configuration.
    pub(super) reconfig_enabled: bool,
    pub(super) election: Election,
    pub(super) epochs: Epochs,
    /// The newest records of the history, through the last one that was applied.
    pub(super) history: History,
    pub(super) role: Role,
    /// The last record that was handed to the log, and the last that is durable there.
    pub(super) log_end: Zxid,
    pub(super) log_durable: Zxid,
    /// Batches that wait for log space, oldest first, with their record counts.
    pub(super) held: VecDeque<(Batch, u64)>,
    /// Pending storage operations, in order.
    pub(super) storage: VecDeque<StorageWork>,
    /// Increases with each role, so that storage completions of one role do not reach the next.
    pub(super) role_number: u64,
    /// Whether the server serves read-only clients during a long election.
    pub(super) is_read_only: bool,
    pub(super) next_dial: u32,
    pub(super) looking_since: Instant,
    pub(super) elections: u64,
    pub(super) election_ms: Option<u64>,
    pub(super) commits: u64,
    pub(super) syncs: SyncCounts,
    /// The epoch of the leader under which it serves or served last.
    pub(super) epoch: Epoch,
    /// The highest epoch that a member promised to another leader, as learned while leading. This server's next epoch
    /// must exceed it.
    pub(super) promised_beyond: Epoch,
    /// Consecutive elections won without establishing a term.
    pub(super) fruitless: u32,
    /// Consecutive failed attempts to join a leader.
    pub(super) unserved: u32,
    /// The leader's records did not match the local history, so the next attempt requests a snapshot.
    pub(super) want_snapshot: bool,
    /// The log core keeps the log after this zxid for learners.
    log_kept: Option<Zxid>,
    /// Configurations that are being saved.
    pub(super) configuring: u32,
    /// The newest configuration could not be saved. This is tried again before the server votes.
    pub(super) is_unsaved: bool,
    /// Why this server steps down as soon as its configurations are saved.
    pub(super) leaves: Option<String>,
    /// The leader to accept without an election, after a reconfiguration or to request a snapshot.
    pub(super) designated: Option<ServerId>,
    /// Whether it has logged in this election which voters it is waiting for.
    has_told_wait: bool,
    /// See [`Replica::serves_until`].
    lease: Instant,
    /// Whether it has logged that its current lease has expired.
    has_logged_expiry: bool,
    full_disk: FullDisk,
    refusal: Option<Refusal>,
    /// The leader that it has voted for last.
    elected: Option<ServerId>,
}

/// A pending storage operation other than an append. `role` is the requester's `role_number`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StorageWork {
    /// Saving the epochs.
    Save { role: u64, epochs: Epochs },
    /// A truncation to this zxid.
    Truncate { role: u64, to: Zxid },
    /// Installing the leader's snapshot.
    Install { role: u64, zxid: Zxid },
}

/// A member's current role.
pub(super) enum Role {
    /// After startup or after leaving a role: waits for pending storage writes before starting an election.
    Settling,
    /// In an election.
    Looking,
    /// Elected as leader.
    Leading(Box<Leading>),
    /// Follower or observer.
    Following(Box<Following>),
}

impl Ensemble {
    /// The number for the next connection to a leader.
    fn take_dial(&mut self) -> DialId {
        self.next_dial += 1;
        DialId(self.next_dial)
    }

    /// The backoff before connecting to a leader. Some leaders disconnect a learner that cannot join: Apache's does so
    /// for its whole term if the learner has accepted a later epoch. Without backoff, a hundred retries per second
    /// would flood the leader and the log output. The first retries are immediate, because the leader may still be
    /// starting.
    fn pause_before_dial(&self) -> Option<Duration> {
        let doublings = self.unserved.checked_sub(UNSERVED_FREE)?.min(UNSERVED_DOUBLINGS_MAX);
        Some((DIAL_PAUSE * 2_u32.pow(doublings)).min(self.ticks(self.options.init_limit) / 8))
    }

    /// The time until which this server sits out elections and does not look for a leader.
    fn keeps_out_until(&self) -> Option<Instant> {
        self.full_disk.abstains_until().into_iter().chain(self.refuses_until()).max()
    }

    fn ticks(&self, count: u32) -> Duration {
        Duration::from_millis(u64::from(self.options.tick_ms)) * count
    }

    /// Whether this server is neither leading nor following.
    const fn is_looking(&self) -> bool {
        matches!(self.role, Role::Settling | Role::Looking)
    }

    fn zab_options(&mut self) -> zab::Options {
        let mut options = zab::Options::new(self.options.my_id, self.options.membership.clone());
        options.tick_ms = u64::from(self.options.tick_ms);
        options.init_limit = self.options.init_limit;
        options.sync_limit = self.options.sync_limit;
        options.max_time_to_wait_for_epoch_ms = self.options.epoch_wait_max_ms;
        options.last_seen = self.options.last_seen.clone();
        options.reconfig_enabled = self.reconfig_enabled;
        let patience_ms = EPOCH_PATIENCE_TICKS * options.tick_ms;
        options.epoch_patience_ms = patience_ms.saturating_mul(2_u64.saturating_pow(self.fruitless));
        options.strangers = self.strangers();
        options.force_snapshot_sync = self.options.force_snapshot_sync;
        options.history = self.epochs.history;
        // A member without a vote must not help a leader to win its epoch either.
        options.want_snapshot = std::mem::take(&mut self.want_snapshot) || self.refusal.is_some();
        options
    }
}

impl Replica {
    /// Creates an ensemble member from the recovered `pipeline`, with the last log records in `history`. It serves no
    /// clients until a leader is elected.
    pub fn join(
        options: Options,
        ensemble: EnsembleOptions,
        mut pipeline: Pipeline,
        epochs: Epochs,
        history: History,
        now: Now,
    ) -> Self {
        let last = pipeline.view().zxid();
        assert_eq!(history.last_processed(), last, "the history ends where the tree does");
        pipeline.join(pipeline::Ensemble {
            server_id: ensemble.my_id,
            local_sessions: ensemble.local_sessions,
            local_sessions_upgrading: ensemble.local_session_upgrading,
        });
        let reconfig_enabled = pipeline.options().reconfig_enabled;
        let mut election = Election::new(election::Options {
            reconfig_enabled,
            finalize_wait_ms: ensemble.finalize_wait_ms,
            notification_interval_min_ms: ensemble.notification_min_ms,
            notification_interval_max_ms: ensemble.notification_max_ms,
            ..election::Options::new(ensemble.my_id, ensemble.membership.clone())
        });
        election.set_membership(now.instant, ensemble.membership.clone(), ensemble.last_seen.clone());
        let mut replica = Self::new(options, pipeline, now);
        replica.ensemble = Some(Box::new(Ensemble {
            election,
            epochs,
            history,
            role: Role::Settling,
            log_end: last,
            log_durable: last,
            held: VecDeque::new(),
            storage: VecDeque::new(),
            role_number: 0,
            is_read_only: false,
            next_dial: 0,
            looking_since: now.instant,
            elections: 0,
            election_ms: None,
            commits: 0,
            syncs: SyncCounts::default(),
            epoch: Epoch(0),
            promised_beyond: Epoch(0),
            fruitless: 0,
            unserved: 0,
            want_snapshot: false,
            log_kept: None,
            configuring: 0,
            is_unsaved: false,
            leaves: None,
            designated: None,
            has_told_wait: false,
            lease: Instant(0),
            has_logged_expiry: false,
            full_disk: FullDisk::default(),
            refusal: None,
            elected: None,
            reconfig_enabled,
            options: ensemble,
        }));
        let recovered = replica.recovered_configuration(false);
        replica.show_config(now);
        replica.publish_head();
        if let Some(newer) = recovered {
            replica.see(now, Some(newer));
        }
        replica.settle(now);
        replica
    }

    /// The server's role as clients see it.
    pub fn standing(&self) -> Standing {
        match self.ensemble.as_deref().map(|ensemble| &ensemble.role) {
            None => Standing::Standalone,
            Some(Role::Leading(leading)) if leading.is_established => Standing::Leading,
            Some(Role::Following(following)) if following.is_serving && following.is_observer => Standing::Observing,
            Some(Role::Following(following)) if following.is_serving => Standing::Following,
            Some(Role::Looking) if self.is_read_only() => Standing::ReadOnly,
            Some(_) => Standing::Looking,
        }
    }

    /// The next deadline of the election or the current role.
    pub(super) fn timer_of_ensemble(&self) -> Option<Instant> {
        let ensemble = self.ensemble.as_deref()?;
        let of_role = match &ensemble.role {
            Role::Settling => ensemble.keeps_out_until(),
            Role::Looking => None,
            Role::Leading(leading) => leading.zab.timer(),
            Role::Following(following) => following.zab.timer().into_iter().chain(following.dial_at).min(),
        };
        of_role.into_iter().chain(ensemble.election.timer()).min()
    }

    pub(super) fn tick_ensemble(&mut self, now: Now) {
        self.may_become_read_only(now);
        self.may_tell_wait(now);
        self.log_expired_lease(now);
        self.may_lay_down(now);
        if self.ensemble.as_deref().is_some_and(|ensemble| ensemble.leaves.is_some()) {
            self.may_finish_reconfiguration(now);
        }
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        ensemble.election.tick(now.instant);
        match &mut ensemble.role {
            Role::Settling => {
                ensemble.full_disk.tick(now.instant);
                ensemble.may_look_again(now.instant);
            }
            Role::Looking => {}
            Role::Leading(leading) => {
                leading.tick(now.instant, Duration::from_millis(ensemble.options.tick_ms.into()));
                leading.zab.look_into_log(&ensemble.history);
            }
            Role::Following(following) => {
                if following.dial_at.take_if(|at| now.instant >= *at).is_some() {
                    self.actions.push_back(Action::Dial(following.dial, following.zab.leader()));
                }
                following.zab.tick(now.instant);
            }
        }
        self.drive(now);
    }

    /// Handles the report that the log is durable up to `through`.
    pub(super) fn handle_durable(&mut self, now: Now, through: Zxid) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else {
            return self.handle_committed(through);
        };
        // The value can decrease after a truncation or a snapshot installation.
        ensemble.log_durable = through;
        self.measure_logged(through);
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        match &mut ensemble.role {
            Role::Settling | Role::Looking => {}
            Role::Leading(leading) => leading.zab.durable(now.instant, through),
            Role::Following(following) => following.zab.durable(now.instant, through),
        }
        self.may_end_doubt();
        self.begin_snapshot();
    }

    /// Handles another server's vote.
    pub(super) fn handle_notification(&mut self, now: Now, from: ServerId, bytes: &[u8]) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        match Notification::decode(bytes) {
            Ok(notification) => ensemble.election.handle(now.instant, from, &notification),
            Err(error) => tracing::warn!(target: "ensemble", from = from.0, %error, "ignoring malformed vote"),
        }
        self.note_history_of_others();
    }

    /// Records whether a peer is reachable. Elections do not wait for unreachable peers.
    pub(super) fn handle_peer(&mut self, now: Now, peer: ServerId, is_connected: bool) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if is_connected {
            ensemble.election.connected(now.instant, peer);
        } else {
            ensemble.election.disconnected(now.instant, peer);
        }
    }

    pub(super) fn packet_bytes_max(&self) -> usize {
        self.ensemble.as_deref().map_or(0, |ensemble| ensemble.options.packet_bytes_max)
    }

    /// Performs the actions of the leader, the learner and the election until none remain.
    pub(super) fn drive(&mut self, now: Now) {
        loop {
            self.drive_leader(now);
            self.drive_learner(now);
            let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
            if let Some(action) = ensemble.election.poll() {
                self.do_election(now, action);
            } else if !self.begin_election(now) {
                return;
            }
        }
    }

    /// Called after all received events are handled, so that the election can finish early.
    pub(super) fn end_turn_of_election(&mut self, now: Now) {
        while self.ensemble.as_deref_mut().is_some_and(|ensemble| ensemble.election.turn_ended()) {
            self.drive(now);
        }
    }

    /// Starts an election once all storage writes are durable, because a vote promises that the log has its zxid.
    /// Returns whether it started one.
    fn begin_election(&mut self, now: Now) -> bool {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return false };
        let is_settled = ensemble.storage.is_empty() && ensemble.log_durable >= ensemble.log_end;
        if !matches!(ensemble.role, Role::Settling) || !is_settled || ensemble.keeps_out_until().is_some() {
            return false;
        }
        if !self.is_configuration_saved() {
            return false;
        }
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        assert_eq!(
            ensemble.log_end,
            ensemble.history.last_record(),
            "a member that votes has applied its whole log, and logged what it has applied"
        );
        ensemble.role = Role::Looking;
        ensemble.looking_since = now.instant;
        ensemble.elections += 1;
        // As in `zab`, a record of an epoch implies that epoch's initial history. Voting with a lower epoch could elect
        // a leader that this server's ACKEPOCH then shows to be behind.
        let current = ensemble.epochs.current.max(ensemble.log_end.epoch());
        match ensemble.take_designated() {
            Some(leader) => ensemble.election.designate(leader, ensemble.log_end, current),
            None => ensemble.look(now, current),
        }
        true
    }

    fn do_election(&mut self, now: Now, action: ElectionAction) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members vote");
        match action {
            ElectionAction::Send { to, notification } => {
                let mut bytes = Vec::new();
                notification.encode(&mut bytes);
                self.actions.push_back(Action::Notify { to, bytes: bytes.into() });
            }
            ElectionAction::Elected(outcome) => self.take_role(now, &outcome),
            ElectionAction::MembershipSeen(membership) => self.configuration_learned(now, membership),
            ElectionAction::VoterLooking(voter) => {
                if let Role::Leading(leading) = &mut ensemble.role {
                    leading.zab.voter_looking(now.instant, voter);
                }
            }
        }
    }

    /// Whether this server has no leader and serves read-only clients.
    pub(super) fn is_read_only(&self) -> bool {
        self.ensemble.as_deref().is_some_and(|ensemble| ensemble.is_read_only)
    }

    /// Enters read-only mode if it is enabled and the election has lasted long enough (`QuorumPeer.run`,
    /// `ReadOnlyZooKeeperServer`).
    fn may_become_read_only(&mut self, now: Now) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        let patience = ensemble.ticks(1).max(READ_ONLY_PATIENCE_MIN);
        let is_due = matches!(ensemble.role, Role::Looking)
            && ensemble.options.read_only_mode
            && !ensemble.is_read_only
            && now.instant.since(ensemble.looking_since) >= patience;
        if is_due {
            ensemble.is_read_only = true;
            tracing::warn!(target: "ensemble", "no leader found, serving read-only clients");
            self.publish_head();
            self.stand(Standing::ReadOnly);
        }
    }

    /// Leaves read-only mode. Its clients have to reconnect.
    fn end_read_only(&mut self) {
        let Some(ensemble) = self.ensemble.as_deref_mut() else { return };
        if std::mem::take(&mut ensemble.is_read_only) {
            self.open = OpenBatch::new(self.options.shards);
            self.in_flight.clear();
            self.pipeline.forget_local();
            self.stand(Standing::Looking);
        }
    }

    /// Starts leading or following after an election.
    fn take_role(&mut self, now: Now, outcome: &Outcome) {
        self.end_read_only();
        let version = self.pipeline.cut();
        let (packet_bytes_max, record_bytes_max) = (self.packet_bytes_max(), self.pipeline.record_len_max());
        let ensemble = self.ensemble.as_deref_mut().expect("only members vote");
        assert!(matches!(ensemble.role, Role::Looking), "an election ended although this server was not looking");
        let took = now.instant.since(ensemble.looking_since);
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        ensemble.election_ms = Some(took_ms);
        ensemble.role_number += 1;
        self.note_doubt(outcome);
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        let mut options = ensemble.zab_options();
        options.key = self.pipeline.key_use();
        options.reported_epoch = outcome.reported_epoch;
        options.record_bytes_max = record_bytes_max;
        options.is_counted = ensemble.is_counted_by(outcome);
        let (Epochs { accepted, current, .. }, log_end) = (ensemble.epochs, ensemble.log_end);
        // A learner that reconnects for the leader's whole state has not voted again.
        let has_voted = outcome.supporters.contains(&ensemble.options.my_id) && outcome.reported_epoch == Epoch(0);
        ensemble.elected = Some(outcome.leader)
            .filter(|leader| has_voted || outcome.supporters.is_empty() && ensemble.elected == Some(*leader));
        if outcome.role == ServerState::Leading {
            tracing::info!(target: "ensemble", took_ms, zxid = %log_end, "elected");
            let accepted = accepted.max(ensemble.promised_beyond);
            // A member in doubt votes only after all others have answered, so its vote overrules nobody.
            options.is_counted = !ensemble.is_in_doubt();
            options.is_named = options.history != HistoryId::UNKNOWN;
            if !options.is_named {
                options.history = self.draw_history(now);
            }
            let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
            let zab = Leader::new(options, now.instant, accepted, current, log_end);
            ensemble.role = Role::Leading(Box::new(Leading::new(zab, version.clone(), now.instant)));
            self.published = version.zxid();
            self.published_version = version;
            self.actions.push_back(Action::Listen(true));
        } else {
            let is_observer = outcome.role == ServerState::Observing;
            tracing::info!(target: "ensemble", leader = outcome.leader.0, took_ms, zxid = %log_end, "leader elected");
            let dial = ensemble.take_dial();
            let zab = Learner::new(options, now.instant, is_observer, outcome.leader, accepted, current, log_end);
            let mut following = Following::new(zab, dial, is_observer, packet_bytes_max, now.instant);
            following.dial_at = ensemble.pause_before_dial().map(|pause| now.instant + pause);
            if following.dial_at.is_none() {
                self.actions.push_back(Action::Dial(dial, outcome.leader));
            }
            ensemble.role = Role::Following(Box::new(following));
        }
    }

    /// Makes the newest state the one served to clients and learners.
    fn publish_head(&mut self) {
        self.published_version = self.pipeline.cut();
        self.published = self.published_version.zxid();
    }

    /// Sends the new role and the published version to all shards.
    pub(super) fn stand(&mut self, standing: Standing) {
        for shard in 0..self.options.shards {
            let version = self.published_version.clone();
            self.actions.push_back(Action::ToShard(shard, ToShard::Standing(standing, version)));
        }
    }

    /// Stops leading or following. Committed transactions stay. Uncommitted ones remain in the log, and the next leader
    /// may commit them.
    pub(super) fn stand_down(&mut self, now: Now, why: &str) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members stand down");
        let role = std::mem::replace(&mut ensemble.role, Role::Settling);
        ensemble.leaves = None;
        // A removed leader creates no more transactions, but still has clients.
        let was_serving = match &role {
            Role::Leading(leading) => leading.is_established,
            Role::Following(following) => following.is_serving,
            Role::Settling | Role::Looking => false,
        };
        let mut held = std::mem::take(&mut ensemble.held);
        let next = match ensemble.designated {
            Some(leader) => format!("server {} is the leader without an election", leader.0),
            None if ensemble.refuses_until().is_some() => "waiting for the operator".to_owned(),
            None => "starting election".to_owned(),
        };
        match role {
            Role::Settling => {}
            Role::Looking => panic!("cannot step down during an election"),
            Role::Leading(mut leading) => {
                let led_ms = now.instant.since(leading.since).as_millis() as u64;
                tracing::warn!(target: "ensemble", why, led_ms, "stepped down as leader, {next}");
                let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
                if !leading.is_established {
                    ensemble.fruitless = ensemble.fruitless.saturating_add(1);
                }
                ensemble.promised_beyond =
                    ensemble.promised_beyond.max(leading.zab.promised_beyond().unwrap_or_default());
                self.actions.push_back(Action::Listen(false));
                self.log_rest(leading.take_proposed());
            }
            Role::Following(mut following) => {
                let followed_ms = now.instant.since(following.since).as_millis() as u64;
                let leader = following.zab.leader().0;
                tracing::warn!(target: "ensemble", why, leader, followed_ms, "stopped following, {next}");
                if following.dial_at.is_none() {
                    self.actions.push_back(Action::HangUp(following.dial));
                }
                if !following.is_serving {
                    let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
                    ensemble.unserved = ensemble.unserved.saturating_add(1);
                }
                // Some unlogged records may already be applied, because a quorum can commit without this server. So
                // hand all of them to the log, even if they must wait for space there.
                held.extend(following.take_unlogged());
                for (batch, records) in held {
                    self.append(batch, records);
                }
                let log_end = self.ensemble.as_deref().expect("it was there just now").log_end;
                for (zxid, record) in following.take_pending().into_iter().filter(|(zxid, _)| *zxid <= log_end) {
                    if let Err(error) = self.follow(now, zxid, record, false) {
                        panic!("transaction {zxid} was logged by this server and cannot be applied: {error}");
                    }
                }
            }
        }
        self.open = OpenBatch::new(self.options.shards);
        // A snapshot that is marked as running but still waits for its commit or for the log will never be written.
        let is_lost = self.snapshot_waiting.take().is_some()
            || self.in_flight.iter().any(|batch| batch.snapshot_sessions.is_some());
        if is_lost {
            self.snapshot_running = false;
            self.trigger.fire();
        }
        self.in_flight.clear();
        self.unlogged.clear();
        self.unacknowledged.clear();
        self.stalled = StalledLines::default();
        self.endings = Endings::default();
        self.segment_number += 1;
        // Applied records stay, because the log has them. If the next leader lacks them, they are removed from both log
        // and tree.
        let head = self.pipeline.cut();
        self.pipeline.committed(head.zxid());
        self.pipeline.rewind(&head, now.instant);
        if was_serving {
            self.stand(Standing::Looking);
        }
        self.may_abstain(now);
    }

    /// Logs a leader's open batch and adds all uncommitted records to the history. Every applied record must be in
    /// both.
    fn log_rest(&mut self, outstanding: impl IntoIterator<Item = (Zxid, Bytes)>) {
        self.end_segment();
        let batch = std::mem::replace(&mut self.open, OpenBatch::new(self.options.shards));
        let ensemble = self.ensemble.as_deref_mut().expect("only members stand down");
        for (zxid, record) in outstanding {
            ensemble.history.push(zxid, record);
        }
        let records = Bytes::from(batch.proposals);
        let mut start = 0;
        for (zxid, end) in batch.proposal_ends {
            ensemble.history.push(zxid, records.slice(start..end));
            start = end;
        }
        if let Some(records) = batch.log.finish() {
            self.append(records, batch.records);
        }
    }
}

#[cfg(test)]
mod tests;
