//! The connections of one run and their threads. It opens and closes them, and lets them create or remove many znodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::wire::error_code::ErrorCode;
use zoo_runtime::client::HostPort;
use zoo_runtime::os::net::resolver;
use zoo_runtime::os::process::limits;

use super::advice::{self, Advice};
use super::control::Control;
use super::failure::Failure;
use super::job::Job;
use super::op::Op;
use super::progress::{self, Screen};
use super::record::{ByOperation, Faults, Recorder};
use super::setup::{Batch, Closing, Numbers, Opening};
use super::socket::Access;
use super::template::Template;
use super::worker::{Plan, Work, Worker};
use crate::common::connect::Credentials;

/// The number of file descriptors that this process needs in addition to those of its connections.
const FILES_SPARE: u64 = 100;

/// Limits for setup and cleanup, across all connections. `BATCH_OUTSTANDING` limits the number of outstanding requests,
/// and `BATCH_BYTES` their total size.
const BATCH_OUTSTANDING: u32 = 4096;
const BATCH_BYTES: u32 = 32 << 20;

/// How often a batch is begun, if a member of an ensemble fails meanwhile.
const BATCH_ATTEMPTS: usize = 3;

/// The outstanding requests of a connection whose workload decides itself when to send.
pub(super) const RECIPE_OUTSTANDING: u32 = 32;

/// How long the closing of all sessions may take.
const CLOSE_MAX: Duration = Duration::from_secs(10);

/// One thread of a crew.
pub(super) struct Hand {
    pub(super) crew: usize,
    pub(super) thread: u32,
    pub(super) worker: Worker,
}

/// What one thread is to do.
pub(super) struct Assignment<'a> {
    pub(super) worker: &'a mut Worker,
    pub(super) work: Box<dyn Work + 'a>,
    pub(super) plan: Plan<'a>,
    pub(super) record: Recorder,
}

pub(super) struct Runner<'a> {
    pub(super) job: &'a Job,
    pub(super) hosts: Vec<HostPort>,
    pub(super) access: Arc<Access>,
    pub(super) hands: Vec<Hand>,
    pub(super) control: Control,
    pub(super) screen: Screen,
    pub(super) stop: &'a AtomicBool,
    /// Why some connections are not where they should be.
    pub(super) detours: Vec<String>,
    base: Instant,
}

impl<'a> Runner<'a> {
    /// Opens the connections of the first crew, which also creates and removes the znodes.
    pub(super) fn connect(
        job: &'a Job,
        named: &[HostPort],
        credentials: Credentials,
        stop: &'a AtomicBool,
    ) -> Result<Self, Failure> {
        let mut detours = Vec::new();
        let (hosts, addresses): (Vec<_>, Vec<_>) = resolve(named, &mut detours)?.into_iter().unzip();
        let addresses: Arc<[SocketAddr]> = addresses.into();
        let names = hosts.iter().map(|host| host.host.clone()).collect();
        let access = Arc::new(Access { credentials, names, advice: Advice::new(job, hosts.len()) });
        let limit = limits::raise_open_files().or_else(|_| limits::open_files());
        let limit = limit.map_err(|error| format!("cannot read the open file limit: {error}"))?;
        if limit.soft < job.connections() + FILES_SPARE {
            return Err(Failure::Run(format!(
                "{} connections exceed the limit of open files ({}); raise the limit (ulimit -n)",
                job.connections(),
                limit.soft
            )));
        }
        let base = Instant::now();
        let mut hands = Vec::new();
        for (index, crew) in job.crews.iter().enumerate() {
            let threads = job.threads_of(index);
            let outstanding = if crew.role.pipelines() { job.load.outstanding } else { RECIPE_OUTSTANDING };
            let slots = outstanding.max(batch_outstanding(job, 0)) as usize;
            for thread in 0..threads {
                let numbers = (thread..crew.connections).step_by(threads as usize);
                let worker = Worker::new(base, &addresses, &access, numbers, slots);
                let worker = worker.map_err(|error| format!("cannot poll sockets: {error}"))?;
                hands.push(Hand { crew: index, thread, worker });
            }
        }
        // Open the load connections before the control connection, which is mostly idle. A server may assign its best
        // core to the first connection that it accepts. That core should serve a load connection.
        detours.extend(open(&mut hands, |crew| crew == 0)?);
        let control = Control::connect(&hosts_in_use(&hosts, &hands), &access.credentials)
            .or_else(|_| Control::connect(&hosts, &access.credentials))
            .map_err(|error| error + &access.advice.no_session)?;
        Ok(Self { job, hosts, access, hands, control, screen: Screen::new(job.args.quiet), stop, detours, base })
    }

    pub(super) fn clock(&self) -> u64 {
        nanoseconds(self.base.elapsed())
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Opens the connections of all crews.
    pub(super) fn open_all(&mut self) -> Result<(), Failure> {
        self.detours.extend(open(&mut self.hands, |_| true)?);
        Ok(())
    }

    /// The servers that have a connection.
    pub(super) fn loaded_hosts(&self) -> Vec<HostPort> {
        hosts_in_use(&self.hosts, &self.hands)
    }

    /// Creates or removes many znodes with `bytes` of data. It is no error if a znode is as it should be already.
    pub(super) fn batch(
        &mut self,
        what: &str,
        op: Op,
        (template, bytes): (&Template, u32),
        total: u64,
        numbers: impl Fn(&Hand) -> Numbers,
    ) -> Result<(), Failure> {
        // A signal such as Ctrl-C interrupts the creation of znodes. It does not interrupt their removal, so that the
        // cleanup finishes.
        let plan = Plan::strict((op == Op::Create).then_some(self.stop));
        let outstanding = batch_outstanding(self.job, bytes);
        let mut attempts_left = if self.hosts.len() > 1 { BATCH_ATTEMPTS } else { 1 };
        let faults = loop {
            let done = AtomicU64::new(0);
            let assignments = self.hands.iter_mut().filter(|hand| hand.crew == 0).map(|hand| {
                let work = Box::new(Batch::new(op, template, numbers(hand), &done));
                hand.worker.limit(outstanding);
                Assignment { worker: &mut hand.worker, work, plan, record: Recorder::silent() }
            });
            attempts_left -= 1;
            match run_in_parallel(assignments, &mut |over| progress::count(&mut self.screen, what, &done, total, over))
            {
                Err(_) if attempts_left > 0 => {}
                ended => break faults_of(&ended?),
            }
        };
        match faults.errors.first_key_value() {
            None => Ok(()),
            Some((code, count)) => {
                let code = ErrorCode(*code);
                Err(format!("{what}: {count} of {total} requests failed with {code}{}", advice::for_error(code)).into())
            }
        }
    }

    /// Closes the sessions of these crews.
    pub(super) fn close_crews(&mut self, is_meant: impl Fn(usize) -> bool) -> Result<(), Failure> {
        let plan = Plan { until: self.clock() + nanoseconds(CLOSE_MAX), pace: None, stop: None, strict: false };
        let open = |hand: &Hand| hand.worker.connections.iter().filter(|connection| connection.is_open()).count();
        let assignments = self.hands.iter_mut().filter(|hand| is_meant(hand.crew) && open(hand) > 0).map(|hand| {
            let work = Box::new(Closing::new(open(hand)));
            hand.worker.connections.iter_mut().for_each(|connection| connection.step = 0);
            Assignment { worker: &mut hand.worker, work, plan, record: Recorder::silent() }
        });
        run_in_parallel(assignments, &mut |_| {}).map(drop)
    }

    /// Closes all sessions, including the control session.
    pub(super) fn close(mut self) {
        // Ignore errors, because the run is over. A session that cannot be closed now will expire by itself.
        let _ = self.close_crews(|_| true);
        self.control.close();
    }
}

/// Leaves out the hosts without an address, unless all are such.
fn resolve(hosts: &[HostPort], problems: &mut Vec<String>) -> Result<Vec<(HostPort, SocketAddr)>, Failure> {
    let mut found = Vec::new();
    for host in hosts {
        match resolver::lookup_blocking(&host.host, host.port) {
            Ok(addresses) => found.push((host.clone(), addresses[0])),
            Err(error) => problems.push(format!("{host}: {error}")),
        }
    }
    if found.is_empty() { Err(problems.join("; ").into()) } else { Ok(found) }
}

/// Opens the connections of these crews. Returns why some have gone to another server, if they have.
fn open(hands: &mut [Hand], is_meant: impl Fn(usize) -> bool) -> Result<Vec<String>, Failure> {
    let assignments = hands.iter_mut().filter(|hand| is_meant(hand.crew)).map(|hand| Assignment {
        worker: &mut hand.worker,
        work: Box::new(Opening),
        plan: Plan::strict(None),
        record: Recorder::silent(),
    });
    Ok(faults_of(&run_in_parallel(assignments, &mut |_| {})?).examples)
}

fn hosts_in_use(hosts: &[HostPort], hands: &[Hand]) -> Vec<HostPort> {
    let connections = || hands.iter().flat_map(|hand| &hand.worker.connections);
    let is_used = |host: &usize| connections().any(|connection| connection.is_open() && connection.host == *host);
    (0..hosts.len()).filter(is_used).map(|host| hosts[host].clone()).collect()
}

/// Outstanding requests per connection during setup and cleanup.
fn batch_outstanding(job: &Job, bytes: u32) -> u32 {
    (BATCH_OUTSTANDING.min(BATCH_BYTES / (bytes + 100)) / job.crews[0].connections).max(1)
}

pub(super) fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn faults_of(results: &[(Recorder, ByOperation)]) -> Faults {
    let mut faults = Faults::default();
    results.iter().for_each(|(record, _)| faults.add(&record.faults));
    faults
}

/// Runs each assignment on its own thread, and runs the closure `meanwhile` on the calling thread. The closure gets a
/// channel receiver, which disconnects when all workers have finished.
pub(super) fn run_in_parallel<'a>(
    assignments: impl Iterator<Item = Assignment<'a>>,
    meanwhile: &mut dyn FnMut(&Receiver<()>),
) -> Result<Vec<(Recorder, ByOperation)>, Failure> {
    let (running, over) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for Assignment { worker, mut work, plan, mut record } in assignments {
            let running = running.clone();
            let spawned = thread::Builder::new().spawn_scoped(scope, move || {
                let ended = worker.run(&mut *work, &plan, &mut record);
                if ended.is_err() {
                    // Otherwise the remaining requests would abort the cleanup too.
                    worker.abort_waiting(&mut *work, &mut record);
                }
                let by_operation = record.finish();
                drop(running);
                ended.map(|()| (record, by_operation))
            });
            threads.push(spawned.map_err(|error| {
                plan.stop.inspect(|stop| stop.store(true, Ordering::Relaxed));
                Failure::Run(format!("cannot start a thread: {error}; use fewer --threads"))
            })?);
        }
        drop(running);
        meanwhile(&over);
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(Failure::Run))
            .collect()
    })
}
