//! Runs the load generator through its phases: connect, create the znodes, measure under load, clean up.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fmt, thread};

use hdrhistogram::Histogram;
use zoo_core::wire::error_code::ErrorCode;
use zoo_runtime::client::{CreateMode, HostPort};
use zoo_runtime::os::net::resolver;
use zoo_runtime::os::process::cpu_time;
use zoo_runtime::os::process::limits;

use super::advice::{self, Advice};
use super::args::{Lists, LoadArgs, Workload};
use super::churn::Churn;
use super::control::Control;
use super::environment::Environment;
use super::op::Op;
use super::outcome::Outcome;
use super::progress::{self, Screen, Timeline};
use super::recipe::{Election, Lock};
use super::record::{Faults, Recorder, histogram};
use super::requests::{Deletes, Layout, Requests, create, delete};
use super::setup::{Batch, Closing, Numbers, Opening};
use super::socket::Access;
use super::stages::{self, ServerStages, Stages};
use super::template::Template;
use super::watch::Watch;
use super::worker::{Pace, Plan, Work, Worker};
use crate::common::columns::grouped;
use crate::common::connect::Credentials;

/// The number of file descriptors that this process needs in addition to those of its connections.
const FILES_SPARE: u64 = 100;

/// Limits for setup and cleanup, across all connections. `BATCH_OUTSTANDING` limits the number of outstanding requests,
/// and `BATCH_BYTES` their total size.
const BATCH_OUTSTANDING: u32 = 4096;
const BATCH_BYTES: u32 = 32 << 20;

/// Error codes that count as success. `ALREADY_EXISTS` is for creating a znode that may already exist.
/// `ALREADY_DELETED` is for deleting a znode that may already be gone.
const ALREADY_EXISTS: &[ErrorCode] = &[ErrorCode::NODE_EXISTS];
const ALREADY_DELETED: &[ErrorCode] = &[ErrorCode::NO_NODE];
/// Like `ALREADY_DELETED`, but also tolerates the error for a znode that still has children. If a connection was lost
/// during the run, its session's ephemeral znodes remain until the session expires. Until then, the cleanup cannot
/// delete their parents.
const ALREADY_DELETED_OR_NOT_EMPTY: &[ErrorCode] = &[ErrorCode::NO_NODE, ErrorCode::NOT_EMPTY];

/// How long the closing of all sessions may take.
const CLOSE_MAX: Duration = Duration::from_secs(10);

/// The reason why a run produced no result.
#[derive(Debug)]
pub(super) enum Failure {
    /// The command line is invalid.
    Usage(String),
    /// The run could not start or was aborted.
    Run(String),
}

impl From<String> for Failure {
    fn from(words: String) -> Self {
        Self::Run(words)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(words) | Self::Run(words) => f.write_str(words),
        }
    }
}

/// Makes one run with its own sessions and znodes. Adds its result to `outcomes`, even if the cleanup then fails.
pub(super) fn run(
    args: &LoadArgs,
    hosts: &[HostPort],
    credentials: Credentials,
    stop: &Arc<AtomicBool>,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), Failure> {
    let mut runner = Runner::connect(args, hosts, credentials, Arc::clone(stop))?;
    let mut created = CreatedZnodes { is_kept: args.keep || args.prepare_only, ..CreatedZnodes::default() };
    let outcome = match runner.prepare(&mut created) {
        Ok(()) if args.prepare_only => Ok(None),
        Ok(()) => runner.measure().map(Some),
        Err(failure) => Err(failure),
    };
    // Clean up even after a failure.
    let removed = if created.is_kept { Ok(()) } else { runner.remove(&created) };
    runner.close();
    outcomes.extend(outcome?);
    removed
}

fn resolve(hosts: &[HostPort]) -> Result<Arc<[SocketAddr]>, Failure> {
    let first = |host: &HostPort| match resolver::lookup_blocking(&host.host, host.port) {
        Ok(found) => Ok(found[0]),
        Err(error) => Err(format!("{host}: {error}")),
    };
    Ok(hosts.iter().map(first).collect::<Result<Vec<_>, _>>()?.into())
}

/// The znodes that this run created.
#[derive(Debug, Default)]
struct CreatedZnodes {
    /// Whether to keep the znodes instead of deleting them after the run.
    is_kept: bool,
    /// The paths that this run created for `--root`: the root itself and any missing ancestors.
    roots: Vec<String>,
    has_keys: bool,
    /// Whether the run's temporary znodes may exist.
    has_scratch: bool,
}

/// Runs a finite workload on every worker, without measuring.
fn all<W: Work>(
    workers: &mut [Worker],
    until: u64,
    is_strict: bool,
    work: impl FnMut(usize) -> W,
) -> Result<(), Failure> {
    let never = AtomicBool::new(false);
    let works = (0..workers.len()).map(work).map(|work| (Box::new(work) as _, Recorder::silent())).collect();
    let plan = Plan { until, pace: None, stop: &never, strict: is_strict };
    run_in_parallel(workers, works, &plan, &mut |_| {})?;
    Ok(())
}

struct Runner<'a> {
    args: &'a LoadArgs,
    layout: Layout,
    hosts: Vec<HostPort>,
    access: Arc<Access>,
    workers: Vec<Worker>,
    control: Control,
    screen: Screen,
    base: Instant,
    stop: Arc<AtomicBool>,
}

impl<'a> Runner<'a> {
    fn connect(
        args: &'a LoadArgs,
        hosts: &[HostPort],
        credentials: Credentials,
        stop: Arc<AtomicBool>,
    ) -> Result<Self, Failure> {
        let addresses = resolve(hosts)?;
        let names = hosts.iter().map(|host| host.host.clone()).collect();
        let access = Arc::new(Access { credentials, names, advice: Advice::new(args, hosts.len()) });
        let limit = limits::raise_open_files().or_else(|_| limits::open_files());
        let limit = limit.map_err(|error| format!("cannot read the open file limit: {error}"))?;
        if limit.soft < u64::from(args.connections()) + FILES_SPARE {
            return Err(Failure::Run(format!(
                "{} connections exceed the limit of open files ({}); raise the limit (ulimit -n)",
                args.connections(),
                limit.soft
            )));
        }
        let base = Instant::now();
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let scratch = format!("{}-{:x}", args.workload.name(), started.as_millis());
        let mut workers = Vec::new();
        for thread in 0..args.threads {
            let numbers = (thread..args.connections()).step_by(args.threads as usize);
            let slots = args.outstanding.max(batch_outstanding(args)) as usize;
            let worker = Worker::new(base, &addresses, &access, numbers, slots);
            workers.push(worker.map_err(|error| format!("cannot poll sockets: {error}"))?);
        }
        // Open the load connections before the control connection, which is mostly idle. A server may assign its best
        // core to the first connection that it accepts. That core should serve a load connection.
        all(&mut workers, u64::MAX, true, |_| Opening)?;
        let control =
            hosts.iter().map(|host| Control::connect(host, &access.credentials)).reduce(|found, next| found.or(next));
        let control = control.expect("a connect string has at least one host");
        let control = control.map_err(|error| error + &access.advice.no_session)?;
        Ok(Self {
            args,
            layout: Layout::new(args, &scratch),
            hosts: hosts.to_vec(),
            access,
            workers,
            control,
            screen: Screen::new(args.quiet),
            base,
            stop,
        })
    }

    fn clock(&self) -> u64 {
        u64::try_from(self.base.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn limit(&mut self, outstanding: u32) {
        let connections = self.workers.iter_mut().flat_map(|worker| &mut worker.connections);
        connections.for_each(|connection| connection.limit(outstanding as usize));
    }

    /// Runs a finite workload on every worker, without measuring.
    fn all<W: Work>(&mut self, until: u64, is_strict: bool, work: impl FnMut(usize) -> W) -> Result<(), Failure> {
        all(&mut self.workers, until, is_strict, work)
    }

    /// Creates or removes many znodes.
    fn batch(
        &mut self,
        what: &str,
        op: Op,
        template: &Template,
        tolerated: &'static [ErrorCode],
        total: u64,
        numbers: impl Fn(&Worker, u32) -> Numbers,
    ) -> Result<(), Failure> {
        let done = AtomicU64::new(0);
        // A signal such as Ctrl-C interrupts the creation of znodes. It does not interrupt their removal, so that the
        // cleanup finishes.
        let stop = if op == Op::Create { Arc::clone(&self.stop) } else { Arc::new(AtomicBool::new(false)) };
        let mut works = Vec::new();
        for (thread, worker) in self.workers.iter().enumerate() {
            let work = Batch::new(op, template, numbers(worker, thread as u32), tolerated, &done);
            works.push((Box::new(work) as _, Recorder::silent()));
        }
        self.limit(batch_outstanding(self.args));
        let screen = &mut self.screen;
        let records = run_in_parallel(&mut self.workers, works, &Plan::strict(&stop), &mut |over| {
            progress::count(screen, what, &done, total, over);
        })?;
        let mut faults = Faults::default();
        records.iter().for_each(|(record, _)| faults.add(&record.faults));
        match faults.errors.first_key_value() {
            None => Ok(()),
            Some((code, count)) => {
                let code = ErrorCode(*code);
                Err(format!("{what}: {count} of {total} requests failed with {code}{}", advice::for_error(code)).into())
            }
        }
    }

    /// Creates the znodes that the workload needs.
    fn prepare(&mut self, created: &mut CreatedZnodes) -> Result<(), Failure> {
        let args = self.args;
        let mut path = String::new();
        for part in self.layout.root[1..].split('/') {
            path = format!("{path}/{part}");
            if self.control.create(&path)? {
                created.roots.push(path.clone());
            }
        }
        if created.roots.last() != Some(&self.layout.root) && !args.reuse {
            return Err(Failure::Run(format!(
                "{root} already exists, and may hold an application's data: choose another path with --root. If an \
                 aborted run has left it, add --reuse, which overwrites znodes below it",
                root = self.layout.root
            )));
        }
        if args.workload.wants_keys() {
            created.has_keys = true;
            created.has_keys = self.make_keys()?;
        }
        self.check_stop()?;
        if args.prepare_only {
            return Ok(());
        }
        created.has_scratch = true;
        if args.workload.wants_parents() || args.workload.is_recipe() || args.workload == Workload::Delete {
            self.control.create(&self.layout.scratch)?;
        }
        if args.workload.wants_parents() {
            let template = create(&self.layout.parent(), &self.layout.pattern, 0, CreateMode::Persistent);
            let count = args.connections();
            self.batch("creating parents", Op::Create, &template, &[], count.into(), share(count, args.threads))?;
        }
        Ok(())
    }

    /// Fails if a signal has interrupted the run.
    fn check_stop(&self) -> Result<(), Failure> {
        if !self.stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        let left = if self.args.prepare_only { "; the created znodes are kept" } else { "" };
        Err(Failure::Run(format!("interrupted while creating znodes{left}")))
    }

    /// Creates the workload's keys, which are the znodes that it operates on. If the workload lists them, also creates
    /// their children. Returns false without creating anything if `--reuse` is set and the keys already exist.
    fn make_keys(&mut self) -> Result<bool, Failure> {
        let args = self.args;
        let keys = args.key_count();
        if args.reuse && self.probe_keys(keys)? {
            return Ok(false);
        }
        let begin = Instant::now();
        let tolerated = if args.reuse { ALREADY_EXISTS } else { &[] };
        let template = create(&self.layout.key(), &self.layout.pattern, 0, CreateMode::Persistent);
        self.batch("creating znodes", Op::Create, &template, tolerated, keys.into(), share(keys, args.threads))?;
        self.check_stop()?;
        let mut total = u64::from(keys);
        let lists = args.lists();
        if lists.keys > 0 {
            let template = create(&self.layout.key_child(lists), &self.layout.pattern, 1, CreateMode::Persistent);
            let count = u64::from(lists.keys) * u64::from(lists.children);
            let numbers = share_children(lists.keys, lists.children, args.threads);
            self.batch("creating children", Op::Create, &template, tolerated, count, numbers)?;
            self.check_stop()?;
            total += count;
        }
        if args.prepare_only {
            let seconds = begin.elapsed().as_secs_f64();
            let rate = grouped((total as f64 / seconds.max(1e-9)) as u64);
            let created = grouped(total);
            self.screen.print_line(&format!("{created} znodes of {} bytes in {seconds:.2} s ({rate} /s)", args.data));
        }
        Ok(true)
    }

    /// Whether the keys exist. Checks only the first and the last, because keys are created roughly in order.
    fn probe_keys(&mut self, keys: u32) -> Result<bool, Failure> {
        let args = self.args;
        let (first, last) = (self.layout.key_of(0), self.layout.key_of(keys - 1));
        let Some(data) = self.control.get(&first)? else {
            return Ok(false);
        };
        if !self.layout.pattern.is_of(&data, 0) {
            return Err(Failure::Run(format!(
                "{first} holds {} bytes that do not match --data {}: use the same --data as when it was created",
                data.len(),
                args.data
            )));
        }
        let Lists { keys: parents @ 1.., children, letters } = args.lists() else {
            return Ok(self.control.get(&last)?.is_some());
        };
        let child = format!("{}/{}{:09}", self.layout.key_of(parents - 1), "c".repeat(letters), children - 1);
        Ok(self.control.get(&last)?.is_some() && self.control.get(&child)?.is_some())
    }

    /// Applies the load and measures it.
    fn measure(&mut self) -> Result<Outcome, Failure> {
        let args = self.args;
        // With fewer connections than hosts, the last hosts get no load.
        let loaded = self.hosts.len().min(args.connections() as usize);
        let environment = Environment::ask(&self.hosts[..loaded], self.access.credentials.tls.as_ref());
        let before = self.stages();
        let mut measured = Measured::new(args);
        let layout = self.layout.clone();
        let (warm_up, duration) = (args.warm_up, args.duration);
        match args.workload {
            Workload::Delete => self.measure_deletes(&mut measured)?,
            Workload::Session | Workload::Connect => {
                self.close_sessions()?;
                self.part(&mut measured, warm_up, duration, |_| Churn::new(args.workload, &layout))?;
                self.all(u64::MAX, true, |_| Opening)?;
            }
            Workload::Election => {
                self.close_sessions()?;
                self.part(&mut measured, warm_up, duration, |_| Election::new(args.connections, &layout))?;
                self.all(u64::MAX, true, |_| Opening)?;
            }
            Workload::Lock => self.part(&mut measured, warm_up, duration, |_| Lock::new(args.connections, &layout))?,
            Workload::Watch => self.part(&mut measured, warm_up, duration, |_| Watch::new(args.watchers, &layout))?,
            _ => self.part(&mut measured, warm_up, duration, |thread| Requests::new(args, &layout, thread as u32))?,
        }
        let stages: Vec<ServerStages> = before
            .into_iter()
            .zip(self.stages())
            .map(|((server, before), (_, after))| ServerStages { server, before, after })
            .collect();
        let mut all = histogram();
        for op in args.workload.headline() {
            if let Some(found) = measured.by_operation.get(op) {
                all.add(found).expect("all have the same bounds");
            }
        }
        let elapsed = Duration::from_nanos(measured.nanoseconds);
        let (timeline, intervals) = measured.timeline.finish(elapsed.as_secs());
        Ok(Outcome {
            args: args.clone(),
            is_tls: self.access.credentials.tls.is_some(),
            servers: self.hosts[..loaded].iter().map(HostPort::to_string).collect(),
            environment,
            started: measured.started.unwrap_or_else(SystemTime::now),
            elapsed,
            all,
            unsent: measured.unsent,
            intervals,
            by_operation: measured.by_operation,
            timeline,
            faults: measured.faults,
            lateness: measured.lateness,
            sent_bytes: measured.sent_bytes,
            received_bytes: measured.received_bytes,
            generator_cores: measured.cpu.as_secs_f64() * 1e9 / (measured.wall_ns as f64).max(1.0),
            stages,
        })
    }

    /// Fetches the servers' stage latencies if `--server-stages` is set.
    fn stages(&self) -> Vec<(String, Result<Stages, String>)> {
        if !self.args.server_stages {
            return Vec::new();
        }
        let connector = self.access.credentials.tls.as_ref();
        let ask = |host: &HostPort| stages::ask(host, connector).map_err(|error| error.to_string());
        self.hosts.iter().map(|host| (host.to_string(), ask(host))).collect()
    }

    /// Repeatedly creates a set of znodes and deletes it. Only the deletes are measured.
    fn measure_deletes(&mut self, measured: &mut Measured) -> Result<(), Failure> {
        let args = self.args;
        let keys = args.key_count();
        let creation = create(&self.layout.stock(), &self.layout.pattern, 0, CreateMode::Persistent);
        let gone = delete(&self.layout.stock());
        let mut warm_up = Measured::new(args);
        loop {
            let is_warm = Duration::from_nanos(warm_up.nanoseconds) >= args.warm_up;
            let (into, wanted) = if is_warm { (&mut *measured, args.duration) } else { (&mut warm_up, args.warm_up) };
            let left = wanted.saturating_sub(Duration::from_nanos(into.nanoseconds));
            if left.is_zero() || self.stop.load(Ordering::Relaxed) {
                break;
            }
            // The previous round may have run out of time before it deleted all the znodes, so accept NODE_EXISTS.
            self.batch(
                "creating znodes",
                Op::Create,
                &creation,
                ALREADY_EXISTS,
                keys.into(),
                share(keys, args.threads),
            )?;
            if self.stop.load(Ordering::Relaxed) {
                break;
            }
            self.part(into, Duration::ZERO, left, |thread| Deletes::new(&gone, keys, thread as u32, args.threads))?;
        }
        measured.faults.add(&warm_up.faults);
        Ok(())
    }

    /// Runs one phase of the measurement: `warm_up`, then `duration`. Every thread runs the same kind of workload.
    fn part<W: Work>(
        &mut self,
        measured: &mut Measured,
        warm_up: Duration,
        duration: Duration,
        work: impl FnMut(usize) -> W,
    ) -> Result<(), Failure> {
        let args = self.args;
        self.limit(args.outstanding);
        // This comes before the clock starts, because a Zipfian distribution can take seconds to prepare.
        let works: Vec<W> = (0..self.workers.len()).map(work).collect();
        measured.started.get_or_insert_with(|| SystemTime::now() + warm_up);
        let now = self.clock();
        let from = now + nanoseconds(warm_up);
        let until = from + nanoseconds(duration);
        let is_of_first = args.workload == Workload::Watch;
        let pace = args.rate().map(|rate| Pace {
            start: now,
            interval_ns: 1e9 / rate,
            connections: if is_of_first { 1 } else { args.connections.into() },
            is_of_first,
        });
        let (sender, seconds) = mpsc::channel();
        let record = || Recorder::new(from, args.workload.headline(), Some(sender.clone()));
        let works = works.into_iter().map(|work| (Box::new(work) as _, record().after(measured.nanoseconds))).collect();
        drop(sender);
        let stop = Arc::clone(&self.stop);
        let plan = Plan { until, pace, stop: &stop, strict: false };
        let (screen, timeline, label) = (&mut self.screen, &mut measured.timeline, args.label());
        let (cpu, begin) = (cpu_time(), now);
        let records = run_in_parallel(&mut self.workers, works, &plan, &mut |_| {
            timeline.follow(screen, &label, duration, &seconds);
        })?;
        measured.cpu += cpu_time() - cpu;
        measured.wall_ns += self.clock() - begin;
        measured.nanoseconds += records.iter().map(|(record, _)| record.elapsed).max().unwrap_or(0);
        for (record, by_operation) in records {
            measured.add(record, by_operation);
        }
        Ok(())
    }

    /// Removes the znodes that this run created.
    fn remove(&mut self, created: &CreatedZnodes) -> Result<(), Failure> {
        let args = self.args;
        self.screen.show("removing");
        if matches!(args.workload, Workload::Create | Workload::ListMix) && created.has_scratch {
            // The mix uses the name at its counter again and again.
            let in_use = u32::from(args.workload == Workload::ListMix);
            let counts = |worker: &Worker| -> Vec<(u32, u32)> {
                worker.connections.iter().map(|connection| (connection.number, connection.counter + in_use)).collect()
            };
            let total = self.workers.iter().flat_map(counts).map(|(_, count)| u64::from(count)).sum();
            let template = delete(&self.layout.child());
            // A znode may be missing if its create request was lost.
            self.batch("removing znodes", Op::Delete, &template, ALREADY_DELETED, total, move |worker, _| {
                let counts = counts(worker);
                Box::new(counts.into_iter().flat_map(|(number, count)| (0..count).map(move |child| [number, child])))
            })?;
        }
        if args.workload == Workload::Delete && created.has_scratch {
            let (template, count) = (delete(&self.layout.stock()), args.key_count());
            self.batch(
                "removing znodes",
                Op::Delete,
                &template,
                ALREADY_DELETED,
                count.into(),
                share(count, args.threads),
            )?;
            self.control.delete(&self.layout.scratch)?;
        }
        if matches!(args.workload, Workload::Ephemeral | Workload::Lock) && created.has_scratch {
            // A parent cannot be deleted while it still has ephemeral children. So close the sessions first, which
            // deletes those children.
            self.close_sessions()?;
            self.all(u64::MAX, true, |_| Opening)?;
        }
        if args.workload.is_recipe() && created.has_scratch {
            self.control.delete(&self.layout.scratch)?;
        }
        if args.workload.wants_parents() && created.has_scratch {
            let (template, count) = (delete(&self.layout.parent()), args.connections());
            self.batch(
                "removing parents",
                Op::Delete,
                &template,
                ALREADY_DELETED_OR_NOT_EMPTY,
                count.into(),
                share(count, args.threads),
            )?;
            self.control.delete(&self.layout.scratch)?;
        }
        if created.has_keys && !args.reuse {
            self.remove_keys()?;
        }
        for path in created.roots.iter().rev().filter(|_| !args.reuse) {
            if !self.control.delete(path)? {
                self.screen.print_line(&format!("{path} was not removed: it contains other znodes"));
                break;
            }
        }
        Ok(())
    }

    fn remove_keys(&mut self) -> Result<(), Failure> {
        let (keys, lists, threads) = (self.args.key_count(), self.args.lists(), self.args.threads);
        if lists.keys > 0 {
            let template = delete(&self.layout.key_child(lists));
            let count = u64::from(lists.keys) * u64::from(lists.children);
            let numbers = share_children(lists.keys, lists.children, threads);
            self.batch("removing children", Op::Delete, &template, ALREADY_DELETED, count, numbers)?;
        }
        let template = delete(&self.layout.key());
        self.batch("removing znodes", Op::Delete, &template, ALREADY_DELETED, keys.into(), share(keys, threads))
    }

    /// Closes every session of the workers' connections.
    fn close_sessions(&mut self) -> Result<(), Failure> {
        let until = self.clock() + nanoseconds(CLOSE_MAX);
        let mut open = vec![0; self.workers.len()];
        for (worker, open) in self.workers.iter_mut().zip(&mut open) {
            for connection in &mut worker.connections {
                connection.step = 0;
                *open += usize::from(connection.is_open());
            }
        }
        self.all(until, false, |thread| Closing::new(open[thread]))
    }

    /// Closes all sessions, including the control session.
    fn close(mut self) {
        // Ignore errors, because the run is over. A session that cannot be closed now will expire by itself.
        let _ = self.close_sessions();
        self.control.close();
    }
}

/// Distributes the numbers `0..count` among the threads, round-robin.
fn share(count: u32, threads: u32) -> impl Fn(&Worker, u32) -> Numbers {
    move |_, thread| Box::new((thread..count).step_by(threads as usize).map(|number| [number, 0]))
}

/// Distributes the keys `0..count` among the threads, round-robin, and keeps each key's children on the same thread.
/// For each of its keys, a thread receives the pairs `[key, 0]` to `[key, children - 1]`.
fn share_children(count: u32, children: u32, threads: u32) -> impl Fn(&Worker, u32) -> Numbers {
    move |_, thread| {
        let keys = (thread..count).step_by(threads as usize);
        Box::new(keys.flat_map(move |key| (0..children).map(move |child| [key, child])))
    }
}

/// Outstanding requests per connection during setup and cleanup.
fn batch_outstanding(args: &LoadArgs) -> u32 {
    (BATCH_OUTSTANDING.min(BATCH_BYTES / (args.data + 100)) / args.connections()).max(1)
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// The measurements of the whole run, merged across all threads.
#[derive(Debug)]
struct Measured {
    timeline: Timeline,
    by_operation: BTreeMap<Op, Histogram<u64>>,
    unsent: Histogram<u64>,
    started: Option<SystemTime>,
    faults: Faults,
    lateness: Option<Histogram<u64>>,
    sent_bytes: u64,
    received_bytes: u64,
    /// Total measured time.
    nanoseconds: u64,
    /// The CPU time that this process used during `wall_ns` nanoseconds of wall time.
    cpu: Duration,
    wall_ns: u64,
}

impl Measured {
    fn new(args: &LoadArgs) -> Self {
        Self {
            timeline: Timeline::new(args.threads as usize, args.hlog.is_some()),
            by_operation: BTreeMap::new(),
            unsent: histogram(),
            started: None,
            faults: Faults::default(),
            lateness: None,
            sent_bytes: 0,
            received_bytes: 0,
            nanoseconds: 0,
            cpu: Duration::ZERO,
            wall_ns: 0,
        }
    }

    fn add(&mut self, record: Recorder, by_operation: BTreeMap<Op, Histogram<u64>>) {
        let bounds = "all have the same bounds";
        for (op, found) in by_operation {
            self.by_operation.entry(op).or_insert_with(histogram).add(found).expect(bounds);
        }
        if let Some(found) = record.lateness {
            self.lateness.get_or_insert_with(histogram).add(found).expect(bounds);
        }
        if let Some(found) = record.unsent {
            self.unsent.add(found).expect(bounds);
        }
        self.faults.add(&record.faults);
        self.sent_bytes += record.sent_bytes;
        self.received_bytes += record.received_bytes;
    }
}

/// The result of one thread.
type ThreadResult = (Recorder, BTreeMap<Op, Histogram<u64>>);

/// Runs each worker on its own thread, and runs the closure `meanwhile` on the calling thread. The closure gets a
/// channel receiver, which disconnects when all workers have finished.
fn run_in_parallel(
    workers: &mut [Worker],
    works: Vec<(Box<dyn Work + '_>, Recorder)>,
    plan: &Plan<'_>,
    meanwhile: &mut dyn FnMut(&Receiver<()>),
) -> Result<Vec<ThreadResult>, Failure> {
    let (running, over) = mpsc::channel::<()>();
    thread::scope(|scope| {
        let threads: Vec<_> = workers
            .iter_mut()
            .zip(works)
            .map(|(worker, (mut work, mut record))| {
                let running = running.clone();
                thread::Builder::new().spawn_scoped(scope, move || {
                    let ended = worker.run(&mut *work, plan, &mut record);
                    if ended.is_err() {
                        // Otherwise the remaining requests would abort the cleanup too.
                        worker.abort_waiting(&*work, &mut record);
                    }
                    let by_operation = record.finish();
                    drop(running);
                    ended.map(|()| (record, by_operation))
                })
            })
            .collect::<Result<_, _>>()
            .map_err(|error| {
                plan.stop.store(true, Ordering::Relaxed);
                Failure::Run(format!("cannot start a thread: {error}; use fewer --threads"))
            })?;
        drop(running);
        meanwhile(&over);
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(Failure::Run))
            .collect()
    })
}
