//! Merges the reports of the replica and all shards into one status, for four-letter commands and the HTTP interfaces.

use std::sync::{Arc, Mutex, PoisonError};

use zoo_core::ids::Zxid;
use zoo_core::replica::message::{EnsembleReport, Gathered, LearnerReport, ReplicaReport, Standing};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::Version;

use crate::admin::figures::{Counter, Figures};
use crate::admin::keyed::{self, Keyed};
use crate::admin::recorded::Recorded;
use crate::admin::status::{
    ConnectionStatus, EnsembleStatus, LeaderStatus, MemoryStatus, Mode, ObserverStatus, PacketCounts, ResponseBytes,
    SessionStatus, Status,
};
use crate::admin::{self, FourLetterCommand};
use crate::rt::{clock, process};
use crate::server::options::About;

use super::derived;
use super::stats::ShardStats;
use super::watch_list::WatchList;

/// The data that one shard contributes to the response to a command.
#[derive(Debug)]
pub(super) struct ShardPart {
    pub(super) stats: ShardStats,
    pub(super) outstanding: u64,
    pub(super) watches: u64,
    pub(super) connections: Vec<ConnectionStatus>,
    pub(super) watched: WatchList,
}

/// The reports for one command, not yet merged. Merging can be slow, so this struct is designed to be sent to another
/// thread and merged there.
pub struct Gathering {
    pub(super) command: FourLetterCommand,
    /// The status data that this shard can provide without asking other threads.
    pub(super) status: Status,
    pub(super) version: Version,
    pub(super) standing: Standing,
    pub(super) is_serving: bool,
    /// When the server took its current role.
    pub(super) since: Instant,
    /// The size limit for a watch listing, in bytes. See [`Gathering::is_too_large`].
    pub(super) listing_bytes_max: usize,
    /// The reports of the replica and all shards, if the command needs them.
    pub(super) gathered: Option<Arc<Gathered>>,
    pub(super) about: Arc<About>,
    pub(super) connections_rejected: u64,
    pub(super) handshakes: u64,
    pub(super) http_figures: Option<Arc<Mutex<Figures>>>,
}

/// The state of a server at one moment.
pub struct Observation {
    /// The parts of the status that the command needs ([`admin::needs`]).
    pub status: Status,
    /// The committed tree. Do not hold it for long, because that prevents freeing the data that later writes replace.
    pub version: Version,
    /// The server's role.
    pub standing: Standing,
    /// Whether the server accepts clients in its current role.
    pub is_serving: bool,
    /// The replica's report, if the command needs it.
    pub replica: Option<ReplicaReport>,
    /// Time since startup, milliseconds.
    pub uptime_ms: u64,
}

impl Gathering {
    /// Whether the output would be so large that building it could exhaust the memory. A shard stores a watched path
    /// once, but the output may repeat the path for every session that watches it. So the output can be thousands of
    /// times larger than the watches themselves.
    pub fn is_too_large(&self) -> bool {
        let shards = self.gathered.iter().flat_map(|gathered| parts::<ShardPart>(gathered));
        shards.map(|shard| shard.watched.expanded_bytes()).sum::<usize>() > self.listing_bytes_max
    }

    /// Merges the reports. This may block on file access, and takes long if there are many connections or watches.
    pub fn finish(mut self) -> Observation {
        self.read_files();
        let gathered = self.gathered.take();
        if let Some(gathered) = &gathered {
            self.add(gathered);
        }
        self.add_http_figures();
        let uptime_ms = clock::now().since(self.about.started).as_millis() as u64;
        let Self { status, version, standing, is_serving, .. } = self;
        let replica = gathered.map(|gathered| Arc::unwrap_or_clone(gathered).replica);
        Observation { status, version, standing, is_serving, replica, uptime_ms }
    }

    /// The output of the four-letter command. This may block, like [`Gathering::finish`].
    pub(super) fn into_text(self) -> String {
        admin::answer(self.command, &self.finish().status)
    }

    /// Adds the metrics of the HTTP interfaces to `mntr`. `srst` does not reset these metrics, because Prometheus's
    /// counters must not decrease.
    fn add_http_figures(&mut self) {
        if let Some(figures) = self.http_figures.as_ref().filter(|_| self.command == FourLetterCommand::Mntr) {
            self.status.monitor.figures.merge(&figures.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Reads the status values that need file access: memory use, directory sizes and open files. Reads only those that
    /// the command needs.
    fn read_files(&mut self) {
        let needs = admin::needs(self.command);
        let memory = |(resident, most): (u64, u64)| MemoryStatus {
            free_mb: most.saturating_sub(resident) >> 20,
            max_mb: most >> 20,
            total_mb: resident >> 20,
        };
        if needs.memory {
            self.status.memory = process::memory().map(memory);
        }
        if needs.dir_bytes {
            self.status.data_dir_bytes = process::folder_bytes(&self.about.data_folder);
            self.status.log_dir_bytes = process::folder_bytes(&self.about.log_folder);
        }
        if needs.monitor {
            self.status.monitor.open_files = process::open_files();
        }
    }

    /// Merges the reports of the replica and all shards.
    fn add(&mut self, gathered: &Gathered) {
        let (command, status) = (self.command, &mut self.status);
        let mut stats = ShardStats::default();
        for part in parts::<ShardPart>(gathered) {
            status.server.latency.merge(&part.stats.operations.tally());
            stats.packets_received += part.stats.packets_received;
            stats.packets_sent += part.stats.packets_sent;
            stats.auth_failed += part.stats.auth_failed;
            stats.response_bytes = ResponseBytes::merge(stats.response_bytes, part.stats.response_bytes);
            status.server.outstanding += part.outstanding;
            status.monitor.watches += part.watches;
            status.connections.extend(part.connections.iter().cloned());
            for (path, sessions) in part.watched.iter() {
                for session in sessions {
                    status.watches.entry(*session).or_default().insert(path.to_owned());
                }
            }
        }
        status.server.packets_received = stats.packets_received;
        status.server.packets_sent = stats.packets_sent;
        if command == FourLetterCommand::Mntr {
            status.monitor.set_recorded(recorded(gathered));
            status.monitor.before_reset = gathered.parts.iter().find_map(|part| part.0.clone().downcast().ok());
            status.monitor.keyed.quotas = keyed::quotas(&self.version);
            status.monitor.figures.add(Counter::TlsHandshakes, self.handshakes);
            if let Some(ensemble) = &gathered.replica.ensemble {
                derived::add_ensemble_counters(&mut status.monitor.figures, ensemble);
            }
        } else {
            let slow_syncs = parts::<Figures>(gathered).filter_map(|figures| figures.counter(Counter::SlowSyncs));
            status.monitor.figures.add(Counter::SlowSyncs, slow_syncs.sum());
        }
        status.monitor.figures.add(Counter::ConnectionsRejected, self.connections_rejected);
        status.monitor.response_bytes = stats.response_bytes;
        status.monitor.auth_failed = stats.auth_failed;
        status.monitor.global_sessions = gathered.replica.session_count;
        status.digests = gathered.replica.digests.clone();
        // The server's role may have changed since the command began. Take it from the replica's report, so that the
        // output is consistent.
        if let Some(ensemble) = &gathered.replica.ensemble {
            self.standing = ensemble.standing;
            self.is_serving &= ensemble.standing != Standing::Looking;
            status.server.mode = mode(ensemble.standing);
            if ensemble.standing == Standing::Leading {
                // Like Apache, a leader reports the start of its epoch as its zxid until it has created a transaction.
                status.server.zxid = status.server.zxid.max(Zxid::new(ensemble.epoch, 0));
            }
            status.ensemble = Some(ensemble_status(ensemble, &gathered.replica, self.since));
        }
        if command == FourLetterCommand::Dump {
            self.status.sessions = self.session_status(gathered);
        }
    }

    fn session_status(&self, gathered: &Gathered) -> SessionStatus {
        let wall = clock::wall();
        let mut status = SessionStatus::default();
        for session in &gathered.replica.sessions {
            let at = WallTime(wall.0 + session.expires_in_ms as i64);
            status.expiring.entry(at).or_default().insert(session.session);
        }
        for session in self.version.ephemeral_sessions() {
            let paths = self.version.ephemerals(session).map(str::to_owned).collect();
            status.ephemerals.insert(session, paths);
        }
        status
    }
}

/// Returns only those reports in `gathered` that have type `T`. The reports differ in type: each shard sends a
/// [`ShardPart`], while the replica's thread sends its own measurements.
fn parts<T: 'static>(gathered: &Gathered) -> impl Iterator<Item = &T> {
    gathered.parts.iter().filter_map(|part| part.0.downcast_ref())
}

/// Merges the measurements that all threads have recorded since `srst` last reset the statistics.
pub(in crate::server) fn recorded(gathered: &Gathered) -> Recorded {
    let mut stats = ShardStats::default();
    for part in parts::<ShardPart>(gathered) {
        stats.figures.merge(&part.stats.figures);
        stats.reads.merge(&part.stats.reads);
        stats.operations.merge(&part.stats.operations);
        stats.stages.merge(&part.stats.stages);
    }
    stats.stages.merge(&gathered.replica.stages);
    let mut figures = derived::figures(&stats, &gathered.replica);
    parts::<Figures>(gathered).chain([&stats.figures]).for_each(|part| figures.merge(part));
    let keyed = Keyed {
        reads: stats.reads.bytes,
        quota_errors: gathered.replica.quota_errors.clone(),
        ..parts::<Keyed>(gathered).next().cloned().unwrap_or_default()
    };
    Recorded { figures, keyed, operations: stats.operations, stages: stats.stages }
}

pub(super) fn mode(standing: Standing) -> Mode {
    match standing {
        Standing::Standalone => Mode::Standalone,
        Standing::Leading => Mode::Leader,
        Standing::Following => Mode::Follower,
        Standing::Observing => Mode::Observer,
        // The mode for `Looking` is arbitrary: no command reports the mode during an election.
        Standing::ReadOnly | Standing::Looking => Mode::ReadOnly,
    }
}

fn ensemble_status(ensemble: &EnsembleReport, replica: &ReplicaReport, since: Instant) -> EnsembleStatus {
    let synced = |is_observer: bool| {
        ensemble.learners.iter().filter(|learner| learner.is_synced && learner.is_observer == is_observer).count()
            as u64
    };
    let leader = (ensemble.standing == Standing::Leading).then(|| LeaderStatus {
        learners: ensemble.learners.len() as u64,
        synced_followers: synced(false),
        synced_observers: synced(true),
        pending_syncs: ensemble.pending_syncs,
        uptime_ms: clock::now().since(since).as_millis() as u64,
        proposal_size: Some(replica.proposal_size).filter(|sizes| *sizes != [0; 3]),
    });
    EnsembleStatus {
        quorum_size: ensemble.voters,
        observer_master: ensemble.leader.filter(|_| ensemble.standing == Standing::Observing).map(|leader| leader.0),
        elections: ensemble.elections,
        commits: ensemble.commits.saturating_sub(replica.reconfigurations),
        global_sessions: replica.sessions.iter().map(|session| (session.session, session.timeout_ms)).collect(),
        leader,
        lags: ensemble.learners.iter().map(|learner| (learner.server.0, learner.lag)).collect(),
        leader_id: ensemble.leader,
        observers: ensemble.learners.iter().filter_map(observer_status).collect(),
    }
}

fn observer_status(learner: &LearnerReport) -> Option<ObserverStatus> {
    let link = learner.link.filter(|_| learner.is_observer && learner.is_synced)?;
    Some(ObserverStatus {
        server: learner.server,
        peer: link.peer,
        established: link.opened,
        queued: link.queued,
        queued_bytes: link.queued_bytes,
        counts: PacketCounts { received: link.received, sent: link.sent, requests: learner.requests },
        last_zxid: link.last_sent,
    })
}
