//! Judges the server's health by the progress that its threads report.
//!
//! A health check only reads these values. It sends no message and waits for no thread. So a flood of checks costs the
//! server nothing, and a check can still report a thread that is blocked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::replica::message::{Condition, ServingState};
use zoo_core::shard;
use zoo_core::time::Instant;
use zoo_core::wire::trust::Trust;

use crate::os::clock;
use crate::os::executor::backend::Choice;

use super::diagnosis::diagnose;
use super::disk_monitor::DiskActivity;
use crate::admin::backup::BackupStatus;
use crate::admin::credentials::Credentials;
use crate::admin::health::{Health, LAG_MAX, MemoryQuota, NearlyFull, State, Warning};
use crate::admin::scrub::ScrubStatus;

/// A server is not ready if a thread or a disk operation has made no progress for this many ticks. The value equals the
/// default minimum session timeout.
const LATE_TICKS: u32 = 2;
const LATE_MIN: Duration = Duration::from_secs(2);

/// A thread counts as stuck only after this many ticks without progress. The default maximum session timeout is equally
/// long, so by then the clients' sessions have timed out anyway. The clients therefore lose nothing more if a failed
/// health check restarts the server.
const STUCK_TICKS: u32 = 20;
const STUCK_MIN: Duration = Duration::from_secs(5);

/// Records when the shards, the replica and the disk last made progress. Health checks use these times to detect a
/// stalled server.
#[derive(Debug, Default)]
pub(crate) struct HealthMonitor {
    /// When each shard last ran its periodic work.
    shards: Vec<AtomicU64>,
    /// The lock is held only to copy the pointer, because shards take it for four-letter commands.
    replica: Mutex<Arc<Published>>,
    /// The state of the archive, and when it was published.
    backup: Mutex<Option<(BackupStatus, Instant)>>,
    nearly_full: Mutex<Vec<NearlyFull>>,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) disk: Arc<DiskActivity>,
    io: Choice,
    id: Option<ServerId>,
    leader_serves: bool,
    /// A lease with less time left is overdue: it was not renewed for one and a half ticks.
    lease_left_min: Duration,
    late_after: Duration,
    stuck_after: Duration,
}

/// What the judgment needs to know about the server.
#[derive(Default)]
pub(crate) struct Setup {
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) id: ServerId,
    pub(crate) shards: usize,
    pub(crate) io: Choice,
    /// The ensemble's `initLimit`, or 0 for a standalone server.
    pub(crate) init_limit: u32,
    /// The length of a member's lease.
    pub(crate) lease: Duration,
}

/// What the replica has published last.
#[derive(Debug, Default)]
struct Published {
    condition: Condition,
    at: Instant,
    /// Since this time, a leader has had outstanding proposals and has committed none. Otherwise it equals `at`.
    last_progress: Instant,
    /// The seconds in which the state was [fatal for Apache](State::is_fatal_for_apache), and when the last of them ends.
    fatal_seconds: (u64, Instant),
}

impl Published {
    fn next(&self, condition: Condition, now: Instant) -> Self {
        let waiting = |condition: &Condition| {
            let ensemble = condition.ensemble.as_ref().filter(|ensemble| ensemble.outstanding_proposals > 0)?;
            (ensemble.serving_state == ServingState::Leading).then_some((ensemble.epoch, ensemble.commits))
        };
        let is_stalled = waiting(&condition).is_some() && waiting(&condition) == waiting(&self.condition);
        let last_progress = if is_stalled { self.last_progress } else { now };
        Self { condition, at: now, last_progress, fatal_seconds: self.fatal_seconds }
    }
}

impl HealthMonitor {
    pub(crate) fn new(
        options: &shard::Options,
        Setup { credentials, id, shards, io, init_limit, lease }: Setup,
        condition: Condition,
        disk: Arc<DiskActivity>,
        now: Instant,
    ) -> Self {
        let tick = Duration::from_millis(options.tick_ms.into());
        Self {
            shards: (0..shards).map(|_| AtomicU64::new(now.0)).collect(),
            id: condition.ensemble.is_some().then_some(id),
            replica: Mutex::new(Arc::new(Published { condition, at: now, last_progress: now, ..Published::default() })),
            backup: Mutex::default(),
            nearly_full: Mutex::default(),
            credentials,
            disk,
            io,
            leader_serves: options.leader_serves,
            lease_left_min: lease.saturating_sub(tick * 3 / 2),
            late_after: (tick * LATE_TICKS).max(LATE_MIN),
            // Allow more than `initLimit`, because loading the leader's snapshot may keep the replica busy that long.
            stuck_after: tick.saturating_mul(STUCK_TICKS.max(init_limit.saturating_mul(2))).max(STUCK_MIN),
        }
    }

    /// The name of the I/O backend.
    pub(crate) fn io_backend(&self) -> &'static str {
        self.io.backend().name()
    }

    /// Records that a shard is running.
    pub(crate) fn note_shard(&self, shard: u8, now: Instant) {
        if let Some(last) = self.shards.get(usize::from(shard)) {
            last.store(now.0, Ordering::Relaxed);
        }
    }

    /// Publishes the replica's condition, and returns whether that succeeded. Publishing fails if a health check holds
    /// the lock to read the previous condition. The replica must not wait for that lock, because health checks run on a
    /// low-priority thread.
    pub(crate) fn try_publish(&self, condition: Condition, now: Instant) -> bool {
        let Ok(mut published) = self.replica.try_lock() else { return false };
        let mut next = published.next(condition, now);
        let (count, counted_until) = next.fatal_seconds;
        if now >= counted_until && self.state_in_role(&next, true).is_fatal_for_apache() {
            next.fatal_seconds = (count + 1, now + Duration::from_secs(1));
        }
        *published = Arc::new(next);
        true
    }

    /// The value of `unrecoverable_error_count`. It grows for as long as the cause lasts, so that an alert on its increase does too.
    pub(crate) fn fatal_seconds(&self) -> u64 {
        self.replica.lock().unwrap_or_else(PoisonError::into_inner).fatal_seconds.0
    }

    /// Publishes the state of the archive.
    pub(crate) fn publish_backup(&self, status: BackupStatus, now: Instant) {
        *self.backup.lock().unwrap_or_else(PoisonError::into_inner) = Some((status, now));
    }

    /// Publishes the znodes that approach a limit, unless a health check is reading them. A shard must not wait for that.
    pub(crate) fn try_publish_nearly_full(&self, znodes: Vec<NearlyFull>) {
        _ = self.nearly_full.try_lock().map(|mut published| *published = znodes);
    }

    /// The health at `now`. The caller fills in the zxid and what it knows about connections. `lease` is the time until which an
    /// ensemble member may serve clients (see `shard::lease`).
    pub(crate) fn health(&self, lease: Instant, now: Instant) -> Health {
        let published = self.replica.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let condition = &published.condition;
        let shards = self.shards.iter().map(|last| Instant(last.load(Ordering::Relaxed)));
        let silence = now.since(shards.fold(published.at, Instant::min));
        let state = if silence > self.stuck_after {
            State::Stuck
        } else if silence > self.late_after {
            State::Unresponsive
        } else if self.disk.busy_for(now) > self.late_after {
            State::DiskHanging
        } else {
            self.state_in_role(&published, now + self.lease_left_min <= lease)
        };
        let ensemble = condition.ensemble.as_ref();
        let backup = self.backup.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let health = Health {
            role: Some(condition.serving_state()).filter(|role| !role.is_leaderless()),
            id: self.id,
            leader: ensemble.and_then(|ensemble| ensemble.leader),
            voters: ensemble.map(|ensemble| ensemble.voters),
            synced_voters: condition.synced_voters,
            io: Some(self.io_backend().to_owned()),
            disk: self.disk.space(),
            memory_quota: Some(MemoryQuota { used: condition.tree_bytes, total: condition.memory_quota }),
            backup: backup.map(|(status, published)| status.aged(now.since(published))),
            scrub: self.disk.scrub(now),
            nearly_full: self.nearly_full.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            has_expired_certificate: self.credentials.has_expired_certificate(clock::wall()),
            diagnosis: ensemble.map(diagnose),
            ..Health::new(state)
        };
        Health { warnings: self.warnings(condition, &health, now), ..health }
    }

    /// The problems that do not stop writes yet, except those that the state already names.
    fn warnings(&self, condition: &Condition, health: &Health, now: Instant) -> Vec<Warning> {
        let ensemble = condition.ensemble.as_ref();
        let applies = |warning: &Warning| match warning {
            Warning::DiskFull => condition.is_disk_full && health.state != State::DiskFull,
            Warning::DiskLow => !condition.is_disk_full && health.disk.is_some_and(|space| space.is_low()),
            Warning::InodesLow => self.disk.lacks_inodes.load(Ordering::Relaxed),
            Warning::DiskSlow => self.disk.is_slow(now),
            Warning::MemoryLow => condition.is_memory_low && health.state != State::MemoryFull,
            Warning::TreeDiffered => ensemble.is_some_and(|ensemble| ensemble.digest_mismatches > 0),
            Warning::FollowerLagging => {
                let mut learners = ensemble.iter().flat_map(|ensemble| &ensemble.learners);
                learners.any(|learner| learner.is_synced && !learner.is_observer && learner.lag > LAG_MAX)
            }
            Warning::BackupLate => health.backup.as_ref().is_some_and(BackupStatus::is_late),
            Warning::DataDamaged => {
                self.disk.is_start_blocked() || health.scrub.is_some_and(|scrub| scrub.unrepaired > 0)
            }
            Warning::ScrubLate => health.scrub.is_some_and(ScrubStatus::is_late),
            Warning::SequenceHigh | Warning::ListLong | Warning::ValueLarge => {
                health.nearly_full.iter().any(|znode| znode.warning == *warning)
            }
            Warning::CredentialsRejected
            | Warning::ReloadRefused
            | Warning::CertificateExpiring
            | Warning::RevocationListExpiring
            | Warning::TicketExpiring => self.credentials.has(*warning),
            Warning::ConnectionsFull | Warning::Unknown => false,
        };
        Warning::ALL.into_iter().filter(applies).collect()
    }

    fn state_in_role(&self, published: &Published, is_confirmed: bool) -> State {
        let condition = &published.condition;
        let has_leader = condition.ensemble.as_ref().is_some_and(|ensemble| ensemble.leader.is_some());
        let has_diverged = condition.ensemble.as_ref().is_some_and(|it| it.history.trust == Trust::Diverged);
        match condition.serving_state() {
            ServingState::Looking | ServingState::ReadOnly if has_diverged => State::Diverged,
            ServingState::ReadOnly => State::ReadOnly,
            ServingState::Looking if condition.is_log_hanging => State::DiskHanging,
            ServingState::Looking if has_leader => State::Synchronizing,
            ServingState::Looking => State::Electing,
            ServingState::Leading | ServingState::Following | ServingState::Observing if !is_confirmed => {
                State::LeaseOverdue
            }
            _ if condition.is_log_exhausted => State::DiskFull,
            ServingState::Leading if condition.is_quorum_full => State::QuorumStalled,
            // A learner only forwards writes, so its own memory does not make them fail.
            ServingState::Standalone | ServingState::Leading if condition.is_memory_low => State::MemoryFull,
            _ if published.at.since(published.last_progress) > self.late_after => State::QuorumStalled,
            ServingState::Leading if !self.leader_serves => State::LeaderOnly,
            _ => State::Serving,
        }
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::ids::{Epoch, Zxid};
    use zoo_core::replica::message::{EnsembleReport, HistoryReport, LearnerReport};

    use super::*;
    use crate::admin::health::{Level, Space};

    const START: Instant = Instant(1_000_000);

    fn after(seconds: u64) -> Instant {
        START + Duration::from_secs(seconds)
    }

    /// Creates the vitals of a server whose tick is 2 s.
    fn health_monitor(init_limit: u32, condition: Condition) -> HealthMonitor {
        let setup = Setup { shards: 1, init_limit, ..Setup::default() };
        HealthMonitor::new(&shard::Options::default(), setup, condition, Arc::default(), START)
    }

    fn member(serving_state: ServingState, leader: Option<ServerId>) -> Condition {
        let ensemble = EnsembleReport {
            serving_state,
            voters: 3,
            leader,
            epoch: Epoch(1),
            election_ms: None,
            elections: 1,
            outstanding_proposals: 0,
            commits: 0,
            contacts: Vec::new(),
            learners: Vec::new(),
            pending_syncs: 0,
            digest_mismatches: 0,
            history: HistoryReport::default(),
        };
        Condition { ensemble: Some(ensemble), ..Condition::default() }
    }

    #[test]
    fn a_member_that_has_left_because_of_its_disk_says_so() {
        let condition = Condition { is_log_hanging: true, ..member(ServingState::Looking, None) };
        assert_eq!(health_monitor(10, condition).health(START, START).state, State::DiskHanging);
    }

    #[test]
    fn the_slowest_thread_decides_and_a_hanging_disk_is_no_reason_to_restart() {
        let health_monitor = health_monitor(0, Condition::default());
        let state = |seconds| health_monitor.health(START, after(seconds)).state;
        assert_eq!([4, 5, 40, 41].map(state), [State::Serving, State::Unresponsive, State::Unresponsive, State::Stuck]);
        health_monitor.note_shard(0, after(100));
        assert_eq!(state(100), State::Stuck, "the replica is silent");
        assert!(health_monitor.try_publish(Condition::default(), after(200)));
        assert_eq!(state(200), State::Stuck, "the shard is silent");
        health_monitor.note_shard(0, after(200));
        assert_eq!(state(200), State::Serving);
        health_monitor.disk.set_busy_since(Some(START));
        assert_eq!(state(200), State::DiskHanging);
    }

    /// The health after the replica has published `condition` at `second`, while the shard runs and has a lease.
    fn publish(health_monitor: &HealthMonitor, condition: Condition, second: u64) -> Health {
        health_monitor.note_shard(0, after(second));
        assert!(health_monitor.try_publish(condition, after(second)));
        health_monitor.health(after(second), after(second))
    }

    #[test]
    fn a_server_is_red_once_it_refuses_writes() {
        use ServingState::{Following, Leading};
        let judged = |condition| {
            let health = publish(&health_monitor(10, Condition::default()), condition, 0);
            (health.level(), health.state, health.warnings)
        };
        let full = Condition { is_disk_full: true, ..Condition::default() };
        assert_eq!(judged(full.clone()), (Level::Degraded, State::Serving, vec![Warning::DiskFull]));
        assert_eq!(judged(Condition { is_log_exhausted: true, ..full }), (Level::Unavailable, State::DiskFull, vec![]));
        let low = |condition| judged(Condition { is_memory_low: true, ..condition });
        for primary in [Condition::default(), member(Leading, None)] {
            assert_eq!(low(primary), (Level::Unavailable, State::MemoryFull, vec![]));
        }
        assert_eq!(low(member(Following, None)), (Level::Degraded, State::Serving, vec![Warning::MemoryLow]));
    }

    #[test]
    fn a_leader_is_stalled_only_if_its_proposals_wait_and_none_commits() {
        let health_monitor = health_monitor(10, Condition::default());
        for (second, outstanding, commits, state) in [
            (0, 0, 1, State::Serving),
            (10, 0, 1, State::Serving),
            (20, 5, 1, State::Serving),
            (30, 5, 2, State::Serving),
            (34, 6, 2, State::Serving),
            (35, 7, 2, State::QuorumStalled),
            (36, 7, 3, State::Serving),
        ] {
            let mut condition = member(ServingState::Leading, None);
            let ensemble = condition.ensemble.as_mut().unwrap();
            (ensemble.outstanding_proposals, ensemble.commits) = (outstanding, commits);
            assert_eq!(publish(&health_monitor, condition, second).state, state, "{second}");
        }
    }

    #[test]
    fn a_leader_warns_of_a_follower_that_lags() {
        let warnings = |is_synced, lag| {
            let (server, acked, mut condition) = (ServerId(2), Zxid::ZERO, member(ServingState::Leading, None));
            let learner = LearnerReport { server, is_observer: false, is_synced, acked, lag, requests: 0, link: None };
            condition.ensemble.as_mut().unwrap().learners.push(learner);
            publish(&health_monitor(10, Condition::default()), condition, 0).warnings
        };
        assert_eq!(warnings(true, LAG_MAX + 1), [Warning::FollowerLagging]);
        assert_eq!([warnings(true, LAG_MAX), warnings(false, LAG_MAX + 1)], [[], []]);
    }

    #[test]
    fn the_disk_is_judged_by_its_space_and_its_recent_stalls() {
        let health_monitor = health_monitor(0, Condition::default());
        let warnings = |second| publish(&health_monitor, Condition::default(), second).warnings;
        health_monitor.disk.publish_space(Some(Space { free: 1 << 30, total: 20 << 30 }));
        assert_eq!(warnings(0), [Warning::DiskLow]);
        health_monitor.disk.publish_space(Some(Space { free: 20 << 30, total: 1 << 40 }));
        for second in [10, 20, 30] {
            assert_eq!(warnings(second), []);
            health_monitor.disk.note_stall(after(second));
        }
        assert_eq!([609, 610].map(warnings), [vec![Warning::DiskSlow], vec![]]);
    }

    #[test]
    fn an_archiver_or_a_scrub_that_falls_silent_becomes_late() {
        let health_monitor = health_monitor(0, Condition::default());
        let warnings = |second| publish(&health_monitor, Condition::default(), second).warnings;
        let backup = BackupStatus { lag_max: Duration::from_secs(300), ..BackupStatus::default() };
        let scrub = ScrubStatus { interval: Duration::from_secs(1000), ..ScrubStatus::default() };
        health_monitor.publish_backup(backup.clone(), START);
        health_monitor.disk.publish_scrub(scrub, START);
        assert_eq!([300, 301, 5600].map(|second| warnings(second).len()), [0, 1, 1]);
        assert_eq!(warnings(5601), [Warning::BackupLate, Warning::ScrubLate]);

        let failing = BackupStatus { error: Some("denied".to_owned()), is_failing: true, ..backup };
        health_monitor.publish_backup(failing.clone(), after(6000));
        health_monitor.disk.publish_scrub(ScrubStatus { unrepaired: 1, ..scrub }, after(6000));
        assert_eq!(warnings(6000), [Warning::BackupLate, Warning::DataDamaged], "the store has never worked");
        health_monitor.publish_backup(BackupStatus { is_failing: false, ..failing }, after(6000));
        assert_eq!(warnings(6000), [Warning::DataDamaged], "one failure is no outage");
    }

    #[test]
    fn a_long_synchronization_is_not_mistaken_for_a_stuck_thread() {
        let health_monitor = health_monitor(100, member(ServingState::Looking, Some(ServerId(2))));
        let state = |seconds| health_monitor.health(START, after(seconds)).state;
        assert_eq!([1, 400, 401].map(state), [State::Synchronizing, State::Unresponsive, State::Stuck]);
    }

    #[test]
    fn a_member_without_a_leader_reports_why() {
        let looking = Condition { is_memory_low: true, ..member(ServingState::Looking, None) };
        let health = health_monitor(10, looking).health(START, START);
        assert_eq!((health.state, health.reason()), (State::Electing, "the member has no leader"));
        assert_eq!(health.warnings, [Warning::MemoryLow]);
        for serving_state in [ServingState::Looking, ServingState::ReadOnly] {
            let mut diverged = member(serving_state, Some(ServerId(2)));
            diverged.ensemble.as_mut().unwrap().history.trust = Trust::Diverged;
            let health_monitor = health_monitor(10, diverged);
            let health = health_monitor.health(START, START);
            assert!(health.state == State::Diverged && health.reason().contains("has diverged"), "{health:?}");
            let stuck = health_monitor.health(START, after(100)).to_json();
            assert!(stuck["reason"] == State::Stuck.reason() && stuck["wait"].is_null(), "{stuck}");
        }
    }
}
