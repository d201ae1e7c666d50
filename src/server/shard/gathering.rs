//! Merges the reports of the replica and all shards into one status, for four-letter commands and the HTTP interfaces.

use std::sync::Arc;

use crate::admin::figures::{Counter, Figures};
use crate::admin::keyed::{self, Keyed};
use crate::admin::status::{
    ConnectionStatus, EnsembleStatus, LeaderStatus, MemoryStatus, Mode, ResponseBytes, SessionStatus, Status,
};
use crate::admin::{self, Word};
use crate::ids::{SessionId, Zxid};
use crate::replica::message::{EnsembleReport, Gathered, ReplicaReport, Standing};
use crate::rt::{clock, process};
use crate::server::options::About;
use crate::time::{Instant, WallTime};
use crate::tree::Version;

use super::derived;
use super::stats::ShardStats;

/// A shard's part of an answer.
#[derive(Debug)]
pub(super) struct ShardPart {
    pub(super) stats: ShardStats,
    pub(super) outstanding: u64,
    pub(super) watches: u64,
    pub(super) connections: Vec<ConnectionStatus>,
    pub(super) watched: Vec<(SessionId, Vec<Box<str>>)>,
}

/// The reports for one command, not yet merged. It can move to another thread, because merging can be slow.
pub struct Gathering {
    pub(super) word: Word,
    /// The data that the shard has locally.
    pub(super) status: Status,
    pub(super) version: Version,
    pub(super) standing: Standing,
    pub(super) is_serving: bool,
    /// When the server took its current role.
    pub(super) since: Instant,
    /// The reports of the replica and all shards, if the command needs them.
    pub(super) gathered: Option<Arc<Gathered>>,
    pub(super) about: Arc<About>,
    pub(super) connections_rejected: u64,
    pub(super) handshakes: u64,
}

/// The state of a server at one moment.
pub struct Observation {
    /// The parts of the status that the command needs ([`admin::needs`]).
    pub status: Status,
    /// The committed tree. It retains memory while writes continue, so do not keep it for long.
    pub version: Version,
    /// The server's role.
    pub standing: Standing,
    /// Whether the server accepts clients in this role.
    pub is_serving: bool,
    /// The replica's report, if the command needs it.
    pub replica: Option<ReplicaReport>,
}

impl Gathering {
    /// Merges the reports. This may block on file access, and takes long if there are many connections or watches.
    pub fn finish(mut self) -> Observation {
        self.read_files();
        let gathered = self.gathered.take();
        if let Some(gathered) = &gathered {
            self.add(gathered);
        }
        let Self { status, version, standing, is_serving, .. } = self;
        let replica = gathered.map(|gathered| Arc::unwrap_or_clone(gathered).replica);
        Observation { status, version, standing, is_serving, replica }
    }

    /// The output of the four-letter command. This may block, like [`Gathering::finish`].
    pub(super) fn into_text(self) -> String {
        admin::answer(self.word, &self.finish().status)
    }

    /// Reads the values that come from the file system.
    fn read_files(&mut self) {
        let needs = admin::needs(self.word);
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
        let (word, status) = (self.word, &mut self.status);
        let mut stats = ShardStats::default();
        for part in &gathered.parts {
            if let Some(figures) = part.0.downcast_ref::<Figures>() {
                if word == Word::Mntr {
                    stats.figures.merge(figures);
                }
                continue;
            }
            if let Some(keyed) = part.0.downcast_ref::<Keyed>() {
                if word == Word::Mntr {
                    status.monitor.keyed.clone_from(keyed);
                }
                continue;
            }
            let part = part.0.downcast_ref::<ShardPart>().expect("a part is a shard's, or the replica's figures");
            if word == Word::Mntr {
                stats.figures.merge(&part.stats.figures);
                stats.reads.merge(&part.stats.reads);
            }
            stats.operations.merge(&part.stats.operations);
            stats.stages.merge(&part.stats.stages);
            stats.packets_received += part.stats.packets_received;
            stats.packets_sent += part.stats.packets_sent;
            stats.auth_failed += part.stats.auth_failed;
            stats.response_bytes = ResponseBytes::merge(stats.response_bytes, part.stats.response_bytes);
            status.server.outstanding += part.outstanding;
            status.monitor.watches += part.watches;
            status.connections.extend(part.connections.iter().cloned());
            for (session, paths) in &part.watched {
                let paths = paths.iter().map(|path| path.to_string());
                status.watches.entry(*session).or_default().extend(paths);
            }
        }
        status.server.latency = stats.operations.tally();
        status.server.packets_received = stats.packets_received;
        status.server.packets_sent = stats.packets_sent;
        stats.figures.add(Counter::ConnectionsRejected, self.connections_rejected);
        if word == Word::Mntr {
            stats.stages.merge(&gathered.replica.stages);
            stats.figures.merge(&derived::figures(&stats, &gathered.replica));
            stats.figures.add(Counter::TlsHandshakes, self.handshakes);
            status.monitor.keyed.reads = stats.reads.bytes;
            status.monitor.keyed.quota_errors = gathered.replica.quota_errors.clone();
            status.monitor.keyed.quotas = keyed::quotas(&self.version);
            (status.monitor.operations, status.monitor.stages) = (stats.operations, stats.stages);
        }
        status.monitor.figures = stats.figures;
        status.monitor.response_bytes = stats.response_bytes;
        status.monitor.auth_failed = stats.auth_failed;
        status.monitor.global_sessions = gathered.replica.session_count;
        status.digests = gathered.replica.digests.clone();
        // The role may have changed since the command began. Use the replica's report, so the output is consistent.
        if let Some(ensemble) = &gathered.replica.ensemble {
            self.standing = ensemble.standing;
            self.is_serving &= ensemble.standing != Standing::Looking;
            status.server.mode = mode(ensemble.standing);
            if ensemble.standing == Standing::Leading {
                // Before its first transaction, a leader reports the start of its epoch, as in Apache.
                status.server.zxid = status.server.zxid.max(Zxid::new(ensemble.epoch, 0));
            }
            status.ensemble = Some(ensemble_status(ensemble, &gathered.replica, self.since));
        }
        if word == Word::Dump {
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

pub(super) fn mode(standing: Standing) -> Mode {
    match standing {
        Standing::Standalone => Mode::Standalone,
        Standing::Leading => Mode::Leader,
        Standing::Following => Mode::Follower,
        Standing::Observing => Mode::Observer,
        // During an election, the server answers no command that reports the mode.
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
    }
}
