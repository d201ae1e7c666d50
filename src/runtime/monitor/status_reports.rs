//! Merges the reports of the replica and all shards into one status, for four-letter commands and the HTTP interfaces.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use zoo_core::ids::Zxid;
use zoo_core::pipeline::auth;
use zoo_core::replica::message::{EnsembleReport, LearnerReport, ReplicaReport, ServingState};
use zoo_core::shard::ShardStats;
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::Version;
use zoo_core::wire::acl::Id;

use super::diagnosis::diagnose;
use super::info::ServerInfo;
use super::listings::{CONNECTION_BYTES, ENTRY_BYTES, Listings, Reservation, TooLarge, path_bytes};
use crate::admin::keyed;
use crate::admin::metrics::{Counter, Metrics};
use crate::admin::status::{
    EnsembleStatus, LeaderStatus, MemoryStatus, ObserverStatus, PacketCounts, ResponseBytes, Status,
};
use crate::admin::{self, FourLetterCommand};
use crate::os::{clock, process};

use super::query::QueryResult;
use super::recorded::recorded;
use super::sight::Sight;
use super::watch_list::PathCount;

/// Lists of this size have about a hundred entries.
const SHORT_BYTES_MAX: usize = 16 << 10;

/// The reports for one command, not yet merged. Merging can be slow, so this struct is designed to be sent to another
/// thread and merged there.
pub struct StatusReports {
    pub(crate) command: FourLetterCommand,
    /// The status data that this shard can provide without asking other threads.
    pub(crate) status: Status,
    pub(crate) version: Version,
    pub(crate) serving_state: ServingState,
    pub(crate) is_serving: bool,
    pub(crate) has_current_acls: bool,
    pub(crate) auth: auth::Options,
    /// The identities that decide which names of znodes the status has. With `None`, it has none.
    pub(crate) reader: Option<Vec<Id<'static>>>,
    /// When the server took its current role.
    pub(crate) since: Instant,
    pub(crate) listings: Arc<Listings>,
    pub(crate) watched_paths: Arc<PathCount>,
    /// The reports of the replica and all shards, if the command needs them.
    pub(crate) query_result: Option<Box<QueryResult>>,
    pub(crate) info: Arc<ServerInfo>,
    pub(crate) fatal_seconds: u64,
    pub(crate) handshakes: u64,
    pub(crate) http_metrics: Option<Arc<Mutex<Metrics>>>,
}

/// The state of a server at one moment.
pub struct Inspection {
    /// The parts of the status that the command needs ([`admin::needs`]).
    pub status: Status,
    /// The committed tree. Do not hold it for long, because that prevents freeing the data that later writes replace.
    pub version: Version,
    /// The server's role.
    pub serving_state: ServingState,
    /// Whether the server accepts clients in its current role.
    pub is_serving: bool,
    /// Whether the ACLs in `version` can be trusted. A member without a leader, or with an overdue lease, may have missed a change.
    pub has_current_acls: bool,
    /// The replica's report, if the command needs it.
    pub replica: Option<ReplicaReport>,
    /// Time since startup, milliseconds.
    pub uptime_ms: u64,
    /// An empty reservation, for a caller that lists parts of the tree.
    pub reservation: Reservation,
}

impl StatusReports {
    /// Lets the status have the names of znodes that a reader with these identities [may see](Sight). Otherwise it has
    /// those that everybody may see.
    #[must_use]
    pub fn for_reader(self, identities: Option<Vec<Id<'static>>>) -> Self {
        Self { reader: identities, ..self }
    }

    /// Merges the reports with their lists of connections, sessions and watches, and formats them. The result counts
    /// towards the memory limit for listings until it is dropped. This may block on file access, and may take long.
    ///
    /// # Errors
    /// [`TooLarge`], or the error of `format`.
    pub fn render<E: From<TooLarge>>(
        mut self,
        format: impl FnOnce(Inspection) -> Result<String, E>,
    ) -> Result<Bytes, E> {
        let mut reservation = self.listings.begin();
        if let Some(query_result) = self.query_result.take() {
            self.add_lists(&query_result, &mut reservation)?;
            self.query_result = Some(query_result);
        }
        Ok(reservation.keep_for(format(self.finish())?)?)
    }

    /// Merges the reports without their lists. This may block on file access.
    pub fn finish(mut self) -> Inspection {
        self.read_files();
        let query_result = self.query_result.take();
        if let Some(query_result) = &query_result {
            self.add(query_result);
        }
        self.add_http_metrics();
        let uptime_ms = clock::now().since(self.info.started).as_millis() as u64;
        // The metrics must not vanish in an election, so they rely on the last known ACL of the root.
        let may_list = |identities| Sight { view: Some(&self.version), identities, options: &self.auth }.may_list("/");
        self.status.monitor.hides_namespaces = !self.reader.as_deref().is_some_and(may_list);
        let Self { status, version, serving_state, is_serving, has_current_acls, listings, .. } = self;
        let replica = query_result.map(|query_result| query_result.replica);
        Inspection {
            status,
            version,
            serving_state,
            is_serving,
            has_current_acls,
            replica,
            uptime_ms,
            reservation: listings.begin(),
        }
    }

    /// Whether the output needs no file, and takes less time to build than a thread takes to start.
    pub(crate) fn is_short(&self) -> bool {
        let needs = admin::needs(self.command);
        if needs.memory || needs.dir_bytes || needs.monitor {
            return false;
        }
        let Some(result) = &self.query_result else { return true };
        let shards = || result.shards.iter().flat_map(|part| &part.lists);
        let line_bytes = |path: &str| 64 + path.len();
        let fixed = shards().map(|lists| lists.connections.len() * ENTRY_BYTES + lists.counted.bytes());
        let watched = shards().flat_map(|lists| lists.watched.iter());
        let owners = self.version.ephemeral_sessions().take_while(|_| needs.sessions);
        let mut bytes = fixed
            .chain([result.replica.sessions.len() * ENTRY_BYTES])
            .chain(watched.map(|(path, sessions)| line_bytes(path) * sessions.len().max(1)))
            .chain(owners.flat_map(|session| self.version.ephemerals(session)).map(line_bytes));
        bytes.try_fold(SHORT_BYTES_MAX, usize::checked_sub).is_some()
    }

    /// The output of the four-letter command. This may block, like [`StatusReports::render`].
    pub(crate) fn into_text(self) -> Bytes {
        let command = self.command;
        let text = self.render(|inspection| Ok(admin::answer(command, &inspection.status)));
        text.unwrap_or_else(|TooLarge| admin::answer_too_large(command).into())
    }

    /// Adds the metrics of the HTTP interfaces to `mntr`. `srst` does not reset these metrics, because Prometheus's
    /// counters must not decrease.
    fn add_http_metrics(&mut self) {
        if let Some(metrics) = self.http_metrics.as_ref().filter(|_| self.command == FourLetterCommand::Mntr) {
            self.status.monitor.metrics.merge(&metrics.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Reads the status values that need file access: memory use, directory sizes and open files. Reads only those that
    /// the command needs.
    fn read_files(&mut self) {
        let needs = admin::needs(self.command);
        let memory = |(resident, limit): (u64, u64)| MemoryStatus {
            free_mb: limit.saturating_sub(resident) >> 20,
            max_mb: limit >> 20,
            total_mb: resident >> 20,
        };
        if needs.memory {
            self.status.memory = Some(memory(process::memory()));
        }
        if needs.dir_bytes {
            self.status.data_dir_bytes = process::folder_bytes(&self.info.data_folder);
            self.status.log_dir_bytes = process::folder_bytes(&self.info.log_folder);
        }
        if needs.monitor {
            self.status.monitor.open_files = process::open_files();
        }
    }

    /// Merges the reports of the replica and all shards.
    fn add(&mut self, query_result: &QueryResult) {
        let (command, status) = (self.command, &mut self.status);
        let mut stats = ShardStats::default();
        for part in &query_result.shards {
            status.server.latency.merge(&part.stats.operations.tally());
            stats.packets_received += part.stats.packets_received;
            stats.packets_sent += part.stats.packets_sent;
            stats.auth_failed += part.stats.auth_failed;
            stats.response_bytes = ResponseBytes::merge(stats.response_bytes, part.stats.response_bytes);
            status.server.outstanding += part.outstanding;
            status.monitor.watches += part.watches;
            status.monitor.cached_list_bytes += part.cached_list_bytes;
        }
        status.server.packets_received = stats.packets_received;
        status.server.packets_sent = stats.packets_sent;
        if command == FourLetterCommand::Mntr {
            status.monitor.set_recorded(recorded(query_result));
            status.monitor.before_reset = query_result.before_reset.clone();
            status.monitor.keyed.quotas = keyed::quotas(&self.version);
            status.monitor.metrics.add(Counter::TlsHandshakes, self.handshakes);
            status.monitor.metrics.add(Counter::UnrecoverableErrors, self.fatal_seconds);
        } else {
            let slow_syncs = query_result.replica.metrics.counter(Counter::SlowSyncs);
            status.monitor.metrics.add(Counter::SlowSyncs, slow_syncs.unwrap_or(0));
        }
        status.monitor.response_bytes = stats.response_bytes;
        status.monitor.auth_failed = stats.auth_failed;
        status.monitor.global_sessions = query_result.replica.session_count;
        status.log = query_result.replica.log;
        status.digests = query_result.replica.digests.clone();
        status.transfer_refused = query_result.replica.transfer_refused;
        // The server's role may have changed since the command began. Take it from the replica's report, so that the
        // output is consistent.
        if let Some(ensemble) = &query_result.replica.ensemble {
            self.serving_state = ensemble.serving_state;
            self.is_serving &= ensemble.serving_state != ServingState::Looking;
            status.server.mode = ensemble.serving_state;
            if ensemble.serving_state == ServingState::Leading {
                // Like Apache, a leader reports the start of its epoch as its zxid until it has created a transaction.
                status.server.zxid = status.server.zxid.max(Zxid::new(ensemble.epoch, 0));
            }
            status.health.iter_mut().for_each(|health| health.diagnosis = Some(diagnose(ensemble)));
            status.ensemble = Some(ensemble_status(ensemble, &query_result.replica, self.since));
        }
    }

    /// Copies the lists into the status. First reserves the memory that copying and formatting them will take.
    fn add_lists(&mut self, query_result: &QueryResult, reservation: &mut Reservation) -> Result<(), TooLarge> {
        let shards = query_result.shards.iter().map(|part| part.lists.as_ref().map_err(|error| *error));
        let shards = shards.collect::<Result<Vec<_>, _>>()?;
        let connections = || shards.iter().flat_map(|shard| &shard.connections);
        let watched = || shards.iter().flat_map(|shard| shard.watched.iter());
        let is_dump = self.command == FourLetterCommand::Dump;
        let owners = || self.version.ephemeral_sessions().take_while(|_| is_dump);

        // A shard stores a watched path once, but the output may repeat it for every session that watches it.
        let watch_bytes = watched().map(|(path, sessions)| ENTRY_BYTES + path_bytes(path) * sessions.len());
        let ephemeral_bytes = owners().flat_map(|session| self.version.ephemerals(session)).map(path_bytes);
        let sessions = query_result.replica.sessions.len() + owners().count();
        let other_bytes = connections().count() * CONNECTION_BYTES + sessions * ENTRY_BYTES;
        // Reserve path by path, so that a refusal does not take the time of reading all paths.
        watch_bytes.chain(ephemeral_bytes).chain([other_bytes]).try_for_each(|bytes| reservation.grow(bytes))?;

        let view = (self.has_current_acls && self.reader.is_some()).then_some(&*self.version);
        let sight = Sight { view, identities: self.reader.as_deref().unwrap_or_default(), options: &self.auth };
        let status = &mut self.status;
        status.connections = connections().cloned().collect();
        let mut shown = sight.show_each();
        watched().for_each(|(path, sessions)| status.watches.add(&shown(path), sessions));
        status.watch_summary =
            self.watched_paths.summary(&shards.iter().map(|shard| &shard.counted).collect::<Vec<_>>());
        let wall = clock::wall();
        for session in &query_result.replica.sessions {
            let at = WallTime(wall.0 + session.expires_in_ms as i64);
            status.sessions.expiring.entry(at).or_default().insert(session.session);
        }
        for session in owners() {
            self.version.ephemerals(session).for_each(|path| status.sessions.ephemerals.add(&shown(path), &[session]));
        }
        Ok(())
    }
}

fn ensemble_status(ensemble: &EnsembleReport, replica: &ReplicaReport, since: Instant) -> EnsembleStatus {
    let synced = |is_observer: bool| {
        ensemble.learners.iter().filter(|learner| learner.is_synced && learner.is_observer == is_observer).count()
            as u64
    };
    let leader = (ensemble.serving_state == ServingState::Leading).then(|| LeaderStatus {
        learners: ensemble.learners.len() as u64,
        synced_followers: synced(false),
        synced_observers: synced(true),
        pending_syncs: ensemble.pending_syncs,
        uptime_ms: clock::now().since(since).as_millis() as u64,
        proposal_size: Some(replica.proposal_size).filter(|sizes| *sizes != [0; 3]),
    });
    EnsembleStatus {
        quorum_size: ensemble.voters,
        observer_master: ensemble
            .leader
            .filter(|_| ensemble.serving_state == ServingState::Observing)
            .map(|leader| leader.0),
        elections: ensemble.elections,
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
