//! The progress that the server's threads report for health checks.
//!
//! A health check only reads these values. It sends no message and waits for no thread. So a flood of checks costs the
//! server nothing, and a check can still report a thread that is blocked.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::replica::message::{Condition, ServingState};
use zoo_core::time::Instant;
use zoo_core::wire::trust::Trust;

use crate::rt::backend::Choice;

use super::diagnosis::diagnose;
use super::disk_monitor::DiskActivity;
use super::options::Options;
use crate::admin::backup::BackupStatus;
use crate::admin::diagnosis::Diagnosis;
use crate::admin::health::{Health, Role, State};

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
pub(super) struct HealthMonitor {
    /// When each shard last ran its periodic work.
    shards: Vec<AtomicU64>,
    /// The replica's condition, and when it was published.
    replica: Mutex<(Condition, Instant)>,
    /// The state of the archive, and when it was published.
    backup: Mutex<Option<(BackupStatus, Instant)>>,
    disk: Arc<DiskActivity>,
    io: Choice,
    id: Option<ServerId>,
    leader_serves: bool,
    late_after: Duration,
    stuck_after: Duration,
}

impl HealthMonitor {
    /// `init_limit` is the ensemble's `initLimit`, or 0 for a standalone server.
    pub(super) fn new(
        options: &Options,
        init_limit: u32,
        condition: Condition,
        disk: Arc<DiskActivity>,
        now: Instant,
    ) -> Self {
        let tick = Duration::from_millis(options.shard.tick_ms.into());
        Self {
            shards: options.cores.shards.iter().map(|_| AtomicU64::new(now.0)).collect(),
            id: condition.ensemble.is_some().then_some(options.server_id),
            replica: Mutex::new((condition, now)),
            backup: Mutex::default(),
            disk,
            io: options.io,
            leader_serves: options.shard.leader_serves,
            late_after: (tick * LATE_TICKS).max(LATE_MIN),
            // Allow more than `initLimit`, because loading the leader's snapshot may keep the replica busy that long.
            stuck_after: tick.saturating_mul(STUCK_TICKS.max(init_limit.saturating_mul(2))).max(STUCK_MIN),
        }
    }

    /// The name of the I/O backend.
    pub(super) fn io_backend(&self) -> &'static str {
        self.io.backend().name()
    }

    /// Records that a shard is running.
    pub(super) fn note_shard(&self, shard: u8, now: Instant) {
        if let Some(last) = self.shards.get(usize::from(shard)) {
            last.store(now.0, Ordering::Relaxed);
        }
    }

    /// Publishes the replica's condition, and returns whether that succeeded. Publishing fails if a health check holds
    /// the lock to read the previous condition. The replica must not wait for that lock, because health checks run on a
    /// low-priority thread.
    pub(super) fn try_publish(&self, condition: Condition, now: Instant) -> bool {
        self.replica.try_lock().map(|mut published| *published = (condition, now)).is_ok()
    }

    /// Publishes the state of the archive.
    pub(super) fn publish_backup(&self, status: BackupStatus, now: Instant) {
        *self.backup.lock().unwrap_or_else(PoisonError::into_inner) = Some((status, now));
    }

    /// A member's diagnosis, as of the last published condition.
    pub(super) fn diagnosis(&self) -> Option<Diagnosis> {
        self.replica.lock().unwrap_or_else(PoisonError::into_inner).0.ensemble.as_ref().map(diagnose)
    }

    /// The health at `now`. The caller fills in the zxid and the connection count. `lease` is the time until which an
    /// ensemble member may serve clients (see `shard::lease`).
    pub(super) fn health(&self, lease: Instant, now: Instant) -> Health {
        let (condition, published) = self.replica.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let shards = self.shards.iter().map(|last| Instant(last.load(Ordering::Relaxed)));
        let silence = now.since(shards.fold(published, Instant::min));
        let state = if silence > self.stuck_after {
            State::Stuck
        } else if silence > self.late_after {
            State::Unresponsive
        } else if self.disk.busy_for(now) > self.late_after {
            State::DiskHanging
        } else {
            self.state_in_role(&condition, now <= lease)
        };
        let ensemble = condition.ensemble.as_ref();
        Health {
            role: role(condition.serving_state()),
            id: self.id,
            leader: ensemble.and_then(|ensemble| ensemble.leader),
            voters: ensemble.map(|ensemble| ensemble.voters),
            synced_voters: condition.synced_voters,
            io: Some(self.io_backend().to_owned()),
            warnings: warnings(&condition),
            diagnosis: ensemble.map(diagnose),
            ..Health::new(state)
        }
    }

    fn state_in_role(&self, condition: &Condition, has_lease: bool) -> State {
        let has_leader = condition.ensemble.as_ref().is_some_and(|ensemble| ensemble.leader.is_some());
        let has_diverged = condition.ensemble.as_ref().is_some_and(|it| it.history.trust == Trust::Diverged);
        match condition.serving_state() {
            ServingState::Standalone => State::Serving,
            ServingState::Looking | ServingState::ReadOnly if has_diverged => State::Diverged,
            ServingState::ReadOnly => State::ReadOnly,
            ServingState::Looking if has_leader => State::Synchronizing,
            ServingState::Looking => State::Electing,
            ServingState::Leading | ServingState::Following | ServingState::Observing if !has_lease => {
                State::LeaseExpired
            }
            ServingState::Leading if !self.leader_serves => State::LeaderOnly,
            ServingState::Leading | ServingState::Following | ServingState::Observing => State::Serving,
        }
    }
}

const fn role(serving_state: ServingState) -> Option<Role> {
    match serving_state {
        ServingState::Standalone => Some(Role::Standalone),
        ServingState::Leading => Some(Role::Leader),
        ServingState::Following => Some(Role::Follower),
        ServingState::Observing => Some(Role::Observer),
        ServingState::Looking | ServingState::ReadOnly => None,
    }
}

/// Lists the problems that a health check reports only as warnings. The server still counts as ready, because clients
/// can still read. If memory is low, clients also need to reach the server to delete znodes.
fn warnings(condition: &Condition) -> Vec<String> {
    let has_differed = condition.ensemble.as_ref().is_some_and(|ensemble| ensemble.digest_mismatches > 0);
    let all = [
        (condition.is_disk_full, "the disk is full"),
        (condition.is_memory_low, "memory is nearly full"),
        (has_differed, "the tree has differed from the leader's"),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use zoo_core::ids::Epoch;
    use zoo_core::replica::message::{EnsembleReport, HistoryReport, SyncCounts};

    use super::*;

    const START: Instant = Instant(1_000_000);

    fn after(seconds: u64) -> Instant {
        START + Duration::from_secs(seconds)
    }

    /// Creates the vitals of a server whose tick is 2 s.
    fn health_monitor(init_limit: u32, condition: Condition) -> HealthMonitor {
        HealthMonitor::new(&Options::in_folder(Path::new("/unused")), init_limit, condition, Arc::default(), START)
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
            syncs: SyncCounts::default(),
            history: HistoryReport::default(),
        };
        Condition { ensemble: Some(ensemble), ..Condition::default() }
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
        assert_eq!(health.warnings, ["memory is nearly full"]);
        for serving_state in [ServingState::Looking, ServingState::ReadOnly] {
            let mut diverged = member(serving_state, Some(ServerId(2)));
            diverged.ensemble.as_mut().unwrap().history.trust = Trust::Diverged;
            let health_monitor = health_monitor(10, diverged);
            let health = health_monitor.health(START, START);
            assert!(health.state == State::Diverged && health.reason().contains("has diverged"), "{health:?}");
            let stuck = health_monitor.health(START, after(100)).to_json();
            assert!(stuck["reason"] == State::Stuck.reason() && stuck["remedy"].is_null(), "{stuck}");
        }
    }
}
