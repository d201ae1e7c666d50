//! Converts the server's status into Prometheus metrics, and adds metrics of the process and its disks.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use zoo_core::replica::message::{EnsembleReport, LearnerReport};
use zoo_core::time::WallTime;
use zoo_runtime::admin::Status;
use zoo_runtime::admin::credentials::Credentials;
use zoo_runtime::admin::health::{Health, State};
use zoo_runtime::admin::metrics::{Counter, Latency, Measure, Metrics};
use zoo_runtime::admin::prometheus::{self, Disk, Format, Learner, Process, Progress, ScrapeData, Voting, Window};
use zoo_runtime::monitor::Inspection;
use zoo_runtime::monitor::busy::BusyTime;
use zoo_runtime::os::process::limits;
use zoo_runtime::os::process::memory::{self, Memory};
use zoo_runtime::os::{clock, process};

/// The state that lasts from one scrape to the next.
pub(super) struct Exporter {
    window: Mutex<Window>,
    memory: Memory,
    /// When the process started. `None` if the `process_*` metrics are disabled.
    started: Option<WallTime>,
    credentials: Arc<Credentials>,
}

impl Exporter {
    /// Call this when the process starts, because the current time is reported as the start time of the process.
    pub(super) fn new(exports_process: bool, credentials: Arc<Credentials>) -> Self {
        Self {
            window: Mutex::new(Window::new(clock::now())),
            memory: Memory::find(),
            started: exports_process.then(clock::wall),
            credentials,
        }
    }

    /// The response body for a server that is still loading its data. Its counters are zero.
    pub(super) fn of_starting(&self, format: &Format) -> Vec<u8> {
        let mut status = Status { health: Some(Health::new(State::Starting)), ..Status::default() };
        status.monitor.metrics = Metrics::of(Counter::ALL, Measure::ALL, Latency::ALL);
        status.monitor.open_files = process::open_files();
        status.monitor.open_files_max = limits::open_files().ok().map(|limit| limit.soft);
        self.encode(&status, ScrapeData::default(), format)
    }

    /// The response body for a server that has started. This may block on file access.
    pub(super) fn of_running(&self, inspection: Inspection, busy: Vec<BusyTime>, format: &Format) -> Vec<u8> {
        let Inspection { mut status, serving_state, is_serving, replica, .. } = inspection;
        status.monitor.undo_resets();
        let replica = replica.unwrap_or_default();
        let progress = Progress { role: serving_state, is_serving, voting: replica.ensemble.as_ref().map(voting) };
        let conf = &status.about.conf;
        let disks = [disk("data", &conf.data_dir), disk("log", &conf.data_log_dir)];
        let data = ScrapeData {
            progress: Some(progress),
            disks: disks.into_iter().flatten().collect(),
            busy_times: busy.into_iter().map(|time| (time.thread, time.total)).collect(),
            ..ScrapeData::default()
        };
        self.encode(&status, data, format)
    }

    /// Moves the sliding window of the summaries forward, using the newly observed status. See [`Window::advance`].
    pub(super) fn advance(&self, Inspection { mut status, .. }: Inspection) {
        status.monitor.undo_resets();
        // The window serves all readers.
        status.monitor.hides_namespaces = false;
        self.window().advance(&status, clock::now());
    }

    fn encode(&self, status: &Status, data: ScrapeData, format: &Format) -> Vec<u8> {
        let process = self.started.map(|started| {
            let (virtual_bytes, resident_bytes) = memory::virtual_and_resident().unzip();
            Process { started, cpu_time: process::cpu_time(), virtual_bytes, resident_bytes }
        });
        let credentials = self.credentials.all();
        let data = ScrapeData { process, memory_limit: Some(self.memory.limit()), credentials, ..data };
        let families = prometheus::families(status, &data, &self.window(), clock::now());
        format.encode(&families)
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn voting(ensemble: &EnsembleReport) -> Voting {
    let learner = |report: &LearnerReport| {
        (report.server, Learner { is_synced: report.is_synced, lag: (!report.is_observer).then_some(report.lag) })
    };
    Voting {
        epoch: ensemble.epoch.0,
        leader: ensemble.leader,
        voters: ensemble.voters,
        outstanding_proposals: ensemble.outstanding_proposals,
        learners: ensemble.learners.iter().map(learner).collect(),
    }
}

fn disk(directory: &'static str, path: &str) -> Option<Disk> {
    let (available_bytes, size_bytes) = process::disk_space(Path::new(path))?;
    Some(Disk { directory, available_bytes, size_bytes })
}
