//! The metric families that Apache's server lacks (`zoo_*`), and the `process_*` families. Their names follow
//! Prometheus's naming rules.

use std::collections::BTreeMap;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::latency::Stage;
use zoo_core::replica::message::ServingState;
use zoo_core::time::WallTime;

use super::family::{Family, Kind, Series, Value, counter, gauge};
use crate::admin::credentials::CredentialStatus;
use crate::admin::metrics::{Counter, Metrics};
use crate::admin::status::{MonitorStatus, Status};
use crate::admin::version::{VERSION, ZOOKEEPER_VERSION};

/// Maximum number of learners that get their own Prometheus time series. Each series is labeled with the learner's
/// server id. A server outside the configuration can connect with any id. Without this limit, it could create any
/// number of series.
const LEARNERS_MAX: usize = 64;

/// The data that a Prometheus scrape needs in addition to [`Status`].
#[derive(Clone, Debug, Default)]
pub struct ScrapeData {
    /// The server's role and counters, or `None` while the server is starting.
    pub progress: Option<Progress>,
    /// The values for the `process_*` metrics, or `None` if those metrics are disabled.
    pub process: Option<Process>,
    /// The file systems of the data and the log.
    pub disks: Vec<Disk>,
    /// The memory that the process may use, in bytes: the lowest of the machine's memory, the cgroup limits and
    /// `zoo.memory`.
    pub memory_limit: Option<u64>,
    /// The credentials of each port that has some.
    pub credentials: Vec<(&'static str, CredentialStatus)>,
    /// How long each thread of the request path has worked.
    pub busy_times: Vec<(String, Duration)>,
}

/// The role and counters of a server that has completed its startup.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The server's role.
    pub role: ServingState,
    /// Whether the server accepts clients.
    pub is_serving: bool,
    /// The server's state as an ensemble member, or `None` for a standalone server.
    pub voting: Option<Voting>,
}

/// The state of an ensemble member.
#[derive(Clone, Debug, Default)]
pub struct Voting {
    /// The epoch of the member's current leader, or of its last leader if it has none now.
    pub epoch: u32,
    /// The member's current leader.
    pub leader: Option<ServerId>,
    /// The number of members that vote.
    pub voters: u64,
    /// On the leader: proposals that wait for a quorum.
    pub outstanding_proposals: u64,
    /// The learners of this server, if it is the leader.
    pub learners: BTreeMap<ServerId, Learner>,
}

/// A learner as its leader sees it.
#[derive(Clone, Copy, Debug)]
pub struct Learner {
    /// Whether it has finished synchronizing.
    pub is_synced: bool,
    /// The number of proposals that the learner has not acknowledged. `None` for an observer, because observers send no
    /// acknowledgments.
    pub lag: Option<u64>,
}

/// The resources of the process.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    /// When the process started.
    pub started: WallTime,
    /// The CPU time of all threads of the process, in user and system mode together.
    pub cpu_time: Duration,
    /// The size of the process's virtual address space, in bytes.
    pub virtual_bytes: Option<u64>,
    /// The process's resident memory, in bytes.
    pub resident_bytes: Option<u64>,
}

/// The size and free space of the file system that holds one of the server's directories.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    /// Which directory this is: `data` or `log`.
    pub directory: &'static str,
    /// Bytes that an unprivileged user can still write.
    pub available_bytes: u64,
    /// The size of the file system.
    pub size_bytes: u64,
}

impl ScrapeData {
    /// The server's role, or `None` during startup and elections.
    pub(super) fn role(&self) -> Option<ServingState> {
        Some(self.progress.as_ref()?.role).filter(|role| *role != ServingState::Looking)
    }
}

fn of_credentials(ports: &[(&'static str, CredentialStatus)]) -> [Family; 3] {
    let deadlines = |of: fn(&CredentialStatus) -> Option<i64>| {
        ports.iter().filter_map(move |(port, status)| Some((*port, of(status)? as f64)))
    };
    [
        gauge("zoo_certificate_expiry_timestamp_seconds", "When the certificate of a TLS port or its CA expires.")
            .by("port", deadlines(|status| status.certificates.iter().map(|it| it.until).min())),
        gauge("zoo_revocation_list_expiry_timestamp_seconds", "When the first revocation list of a TLS port expires.")
            .by("port", deadlines(|status| Some(status.list?.until))),
        gauge("zoo_ticket_expiry_timestamp_seconds", "When the Kerberos ticket expires, if no keytab renews it.")
            .by("port", deadlines(|status| status.ticket)),
    ]
}

pub(super) fn families(status: &Status, data: &ScrapeData) -> Vec<Family> {
    let mut families = Vec::from(of_identity(data));
    families.extend(of_requests(&status.monitor));
    families.extend(of_counters(&status.monitor.metrics));
    families.extend(of_resources(data));
    families.extend(of_credentials(&data.credentials));
    families.extend(status.io_backend.map(|backend| {
        gauge("zoo_io_backend_info", "Always 1. The label names the I/O backend.").by("backend", [(backend, true)])
    }));
    if let Some(progress) = &data.progress {
        families.extend(of_progress(status));
        families
            .push(gauge("zoo_list_cache_bytes", "The memory of cached lists.").with(status.monitor.cached_list_bytes));
        families.extend(progress.voting.iter().flat_map(of_member));
    }
    if let Some(process) = &data.process {
        families.extend(of_process(process, &status.monitor));
    }
    families
}

fn of_identity(data: &ScrapeData) -> [Family; 3] {
    let labels = vec![("version", VERSION.to_owned()), ("zookeeper_version", ZOOKEEPER_VERSION.to_owned())];
    let build = gauge("zoo_build_info", "Always 1. The labels give this version and the compatible ZooKeeper version.");
    let role = data.progress.as_ref().map_or("starting", |progress| progress.role.name());
    let roles = ["starting"].into_iter().chain(ServingState::ALL.map(ServingState::name));
    [
        Family { series: vec![Series { labels, value: Value::Number(1.0) }], ..build },
        gauge("zoo_role", "1 for the present role, 0 for the others.").by("role", roles.map(|it| (it, it == role))),
        gauge("zoo_serving", "1 if the server accepts clients.")
            .with(data.progress.as_ref().is_some_and(|progress| progress.is_serving)),
    ]
}

fn of_requests(monitor: &MonitorStatus) -> [Family; 3] {
    let operations: BTreeMap<_, _> = monitor.operations.iter().collect();
    let stages = Stage::ALL.iter().filter_map(|&stage| Some((stage.name(), monitor.stages.get(stage)?)));
    let histogram = |name, help| Family::new(Kind::Histogram, name, help);
    [
        counter("zoo_requests_total", "Client requests that this server answered.")
            .by("operation", operations.iter().map(|(name, latencies)| (name, latencies.tally().count))),
        histogram("zoo_request_duration_seconds", "Time from reading a request to writing its response.")
            .by("operation", operations),
        histogram("zoo_stage_duration_seconds", "Time in each stage of a request.").by("stage", stages),
    ]
}

/// Whether `/metrics` reports the `mntr` metric `name` under a `zoo_*` name instead of its original name.
pub(super) fn renames(name: &str) -> bool {
    Counter::ALL.iter().any(|source| source.own().is_some() && source.name() == name)
}

fn of_counters(metrics: &Metrics) -> impl Iterator<Item = Family> {
    Counter::ALL.iter().filter_map(|&source| {
        let (name, help) = source.own()?;
        Some(counter(name, help).with(metrics.counter(source)?))
    })
}

fn of_resources(data: &ScrapeData) -> impl Iterator<Item = Family> {
    let disks = [
        gauge("zoo_disk_available_bytes", "Free space on the file system of the data or the log.")
            .by("directory", data.disks.iter().map(|disk| (disk.directory, disk.available_bytes))),
        gauge("zoo_disk_size_bytes", "Size of the file system of the data or the log.")
            .by("directory", data.disks.iter().map(|disk| (disk.directory, disk.size_bytes))),
    ];
    let busy =
        counter("zoo_thread_busy_seconds_total", "CPU time of a thread of the request path, without its polling.")
            .by("thread", data.busy_times.iter().map(|(thread, time)| (thread, time.as_secs_f64())));
    let memory =
        gauge("zoo_memory_limit_bytes", "The lowest memory limit of the machine, control groups and zoo.memory.");
    disks.into_iter().chain([busy]).chain(data.memory_limit.map(|bytes| memory.with(bytes)))
}

fn of_progress(status: &Status) -> [Family; 2] {
    [
        gauge("zoo_server_id", "The server's myid.").with(status.about.conf.server_id as f64),
        gauge("zoo_zxid", "The last applied transaction: epoch * 2^32 + counter.").with(status.server.zxid.0 as f64),
    ]
}

fn of_member(voting: &Voting) -> impl Iterator<Item = Family> {
    let learners = || voting.learners.iter().take(LEARNERS_MAX).map(|(server, learner)| (server.0, learner));
    let families = [
        gauge("zoo_epoch", "The epoch of this member's present or last leader.").with(u64::from(voting.epoch)),
        gauge("zoo_voters", "Members that vote. Unlike quorum_size, it exists during elections.").with(voting.voters),
        gauge("zoo_outstanding_proposals", "Proposals that wait for a quorum.").with(voting.outstanding_proposals),
        gauge("zoo_learner_synced", "1 if a connected learner has finished synchronizing. Only on the leader.")
            .by("learner", learners().map(|(id, learner)| (id, learner.is_synced))),
        gauge("zoo_learner_lag_transactions", "Proposals that a follower has not acknowledged. Only on the leader.")
            .by("learner", learners().filter_map(|(id, learner)| Some((id, learner.lag?)))),
    ];
    let leader = gauge("zoo_leader_id", "The myid of this member's leader.");
    families.into_iter().chain(voting.leader.map(|server| leader.with(server.0 as f64)))
}

fn of_process(process: &Process, monitor: &MonitorStatus) -> impl Iterator<Item = Family> {
    let times = [
        counter("process_cpu_seconds_total", "User and system CPU time.").with(process.cpu_time.as_secs_f64()),
        gauge("process_start_time_seconds", "Start time since the Unix epoch.").with(process.started.0 as f64 / 1e3),
    ];
    let sizes = [
        (gauge("process_open_fds", "Open file descriptors."), monitor.open_files),
        (gauge("process_max_fds", "The limit on open file descriptors."), monitor.open_files_max),
        (gauge("process_virtual_memory_bytes", "Size of the address space."), process.virtual_bytes),
        (gauge("process_resident_memory_bytes", "Resident memory."), process.resident_bytes),
    ];
    times.into_iter().chain(sizes.into_iter().filter_map(|(family, size)| Some(family.with(size?))))
}
