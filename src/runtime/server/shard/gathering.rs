//! Merges the reports of the replica and all shards into one status, for four-letter commands and the HTTP interfaces.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use zoo_core::ids::Zxid;
use zoo_core::replica::message::{EnsembleReport, Gathered, LearnerReport, ReplicaReport, Standing};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::Version;

use crate::admin::figures::{Counter, Figures};
use crate::admin::keyed::{self, Keyed};
use crate::admin::recorded::Recorded;
use crate::admin::status::{
    ConnectionStatus, EnsembleStatus, LeaderStatus, MemoryStatus, Mode, ObserverStatus, PacketCounts, ResponseBytes,
    Status,
};
use crate::admin::{self, FourLetterCommand};
use crate::rt::{clock, process};
use crate::server::listings::{CONNECTION_BYTES, ENTRY_BYTES, Listings, Reservation, TooLarge, path_bytes};
use crate::server::options::About;

use super::derived;
use super::stats::ShardStats;
use super::watch_list::{WatchCount, WatchList};

/// The data that one shard contributes to the response to a command.
#[derive(Debug)]
pub(super) struct ShardPart {
    pub(super) stats: ShardStats,
    pub(super) outstanding: u64,
    pub(super) watches: u64,
    pub(super) listed: Result<Listed, TooLarge>,
}

/// The lists that a shard has copied for a command. Those that the command does not need are empty.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) connections: Vec<ConnectionStatus>,
    pub(super) watched: WatchList,
    pub(super) counted: WatchCount,
    pub(super) reservation: Reservation,
}

impl Listed {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self { connections: Vec::new(), watched: WatchList::default(), counted: WatchCount::default(), reservation }
    }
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
    pub(super) listings: Arc<Listings>,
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
    /// An empty reservation, for a caller that lists parts of the tree.
    pub reservation: Reservation,
}

impl Gathering {
    /// Merges the reports with their lists of connections, sessions and watches, and formats them. The result counts
    /// towards the memory limit for listings until it is dropped. This may block on file access, and may take long.
    ///
    /// # Errors
    /// [`TooLarge`], or the error of `format`.
    pub fn render<E: From<TooLarge>>(
        mut self,
        format: impl FnOnce(Observation) -> Result<String, E>,
    ) -> Result<Bytes, E> {
        let mut reservation = self.listings.begin();
        if let Some(gathered) = self.gathered.clone() {
            self.add_lists(&gathered, &mut reservation)?;
        }
        Ok(reservation.keep_for(format(self.finish())?)?)
    }

    /// Merges the reports without their lists. This may block on file access.
    pub fn finish(mut self) -> Observation {
        self.read_files();
        let gathered = self.gathered.take();
        if let Some(gathered) = &gathered {
            self.add(gathered);
        }
        self.add_http_figures();
        let uptime_ms = clock::now().since(self.about.started).as_millis() as u64;
        let Self { status, version, standing, is_serving, listings, .. } = self;
        let replica = gathered.map(|gathered| Arc::unwrap_or_clone(gathered).replica);
        Observation { status, version, standing, is_serving, replica, uptime_ms, reservation: listings.begin() }
    }

    /// The output of the four-letter command. This may block, like [`Gathering::render`].
    pub(super) fn into_text(self) -> Bytes {
        let command = self.command;
        let text = self.render(|observation| Ok(admin::answer(command, &observation.status)));
        text.unwrap_or_else(|TooLarge| admin::answer_too_large(command).into())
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
            self.status.memory = Some(memory(process::memory()));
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
    }

    /// Copies the lists into the status. First reserves the memory that copying and formatting them will take.
    fn add_lists(&mut self, gathered: &Gathered, reservation: &mut Reservation) -> Result<(), TooLarge> {
        let shards = parts::<ShardPart>(gathered).map(|part| part.listed.as_ref().map_err(|error| *error));
        let shards = shards.collect::<Result<Vec<_>, _>>()?;
        let connections = || shards.iter().flat_map(|shard| &shard.connections);
        let watched = || shards.iter().flat_map(|shard| shard.watched.iter());
        let is_dump = self.command == FourLetterCommand::Dump;
        let owners = || self.version.ephemeral_sessions().take_while(|_| is_dump);

        // A shard stores a watched path once, but the output may repeat it for every session that watches it.
        let watch_bytes = watched().map(|(path, sessions)| ENTRY_BYTES + path_bytes(path) * sessions.len());
        let ephemeral_bytes = owners().flat_map(|session| self.version.ephemerals(session)).map(path_bytes);
        let sessions = gathered.replica.sessions.len() + owners().count();
        let other_bytes = connections().count() * CONNECTION_BYTES + sessions * ENTRY_BYTES;
        // Reserve path by path, so that a refusal does not take the time of reading all paths.
        watch_bytes.chain(ephemeral_bytes).chain([other_bytes]).try_for_each(|bytes| reservation.grow(bytes))?;

        let status = &mut self.status;
        status.connections = connections().cloned().collect();
        for (path, sessions) in watched() {
            for session in sessions {
                status.watches.entry(*session).or_default().insert(path.to_owned());
            }
        }
        status.watch_summary = WatchCount::summary(&shards.iter().map(|shard| &shard.counted).collect::<Vec<_>>());
        let wall = clock::wall();
        for session in &gathered.replica.sessions {
            let at = WallTime(wall.0 + session.expires_in_ms as i64);
            status.sessions.expiring.entry(at).or_default().insert(session.session);
        }
        for session in owners() {
            status.sessions.ephemerals.insert(session, self.version.ephemerals(session).map(str::to_owned).collect());
        }
        Ok(())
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
