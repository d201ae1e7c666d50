//! Applies a load whose znodes exist, and measures it.

use std::sync::mpsc;
use std::time::{Duration, SystemTime};

use hdrhistogram::Histogram;
use zoo_runtime::client::HostPort;
use zoo_runtime::os::process::cpu_time;

use super::churn::Churn;
use super::environment::Environment;
use super::failure::Failure;
use super::job::Job;
use super::layout::{Layout, Scratch};
use super::load::Role;
use super::outcome::Figures;
use super::progress::Timeline;
use super::recipe::{Election, Lock};
use super::record::{ByOperation, Recorder, histogram};
use super::requests::{Deletes, Requests};
use super::runner::{Assignment, Hand, RECIPE_OUTSTANDING, Runner, nanoseconds, run_in_parallel};
use super::stages::Stages;
use super::watch::Watch;
use super::worker::{Pace, Plan, Work};

/// What one run is to do.
#[derive(Clone, Copy)]
pub(super) struct Run<'a> {
    pub(super) layout: &'a Layout,
    /// That of each crew.
    pub(super) scratches: &'a [Scratch],
    pub(super) rate: Option<f64>,
}

/// The measurements so far, merged across all threads.
struct Measured {
    figures: Figures,
    timeline: Timeline,
    /// The servers that are asked for their stages.
    asked: Vec<HostPort>,
    /// The CPU time that this process has used, and the time in which it did.
    cpu: Duration,
    wall: Duration,
}

impl Runner<'_> {
    pub(super) fn measure(&mut self, run: Run<'_>) -> Result<Figures, Failure> {
        let job = self.job;
        self.open_all()?;
        let loaded = self.loaded_hosts();
        let environment = Environment::ask(&loaded, self.access.credentials.tls.as_ref());
        self.close_crews(|crew| job.crews[crew].role.churns())?;
        // A leader without connections has stages too.
        let mut measured = self.begin(if job.args.server_stages { self.hosts.clone() } else { Vec::new() });
        if job.crews[0].role == Role::Deletes {
            let mut warm_up = self.begin(Vec::new());
            self.measure_deletes(run, &mut warm_up, job.args.warm_up)?;
            measured.figures.faults = warm_up.figures.faults;
            self.measure_deletes(run, &mut measured, job.args.duration)?;
        } else {
            self.window(run, &mut measured, job.args.warm_up, job.args.duration)?;
        }
        let Measured { figures, timeline, cpu, wall, .. } = measured;
        let (timeline, intervals) = timeline.finish(figures.elapsed.as_secs());
        Ok(Figures {
            servers: loaded.iter().map(HostPort::to_string).collect(),
            detours: std::mem::take(&mut self.detours),
            environment,
            timeline,
            intervals,
            generator_cores: cpu.as_secs_f64() / wall.as_secs_f64().max(1e-9),
            ..figures
        })
    }

    fn begin(&self, asked: Vec<HostPort>) -> Measured {
        let stages = asked.iter().map(|host| (host.to_string(), Stages::ZERO)).collect();
        Measured {
            figures: Figures { stages, ..Figures::new(self.job.crews.len()) },
            timeline: Timeline::new(self.hands.len(), self.job.args.hlog.is_some()),
            asked,
            cpu: Duration::ZERO,
            wall: Duration::ZERO,
        }
    }

    /// Repeatedly creates a set of znodes and deletes it. Only the deletes are measured.
    fn measure_deletes(&mut self, run: Run<'_>, measured: &mut Measured, duration: Duration) -> Result<(), Failure> {
        while measured.figures.elapsed < duration && !self.is_stopped() {
            self.restock(&run.scratches[0])?;
            if !self.is_stopped() {
                self.window(run, measured, Duration::ZERO, duration - measured.figures.elapsed)?;
            }
        }
        Ok(())
    }

    /// Lets all crews work for `warm_up`, and then measures them for `duration`.
    fn window(
        &mut self,
        run: Run<'_>,
        measured: &mut Measured,
        warm_up: Duration,
        duration: Duration,
    ) -> Result<(), Failure> {
        let job = self.job;
        // This comes before the clock starts, because a Zipfian distribution can take seconds to prepare.
        let works: Vec<_> = self.hands.iter().map(|hand| work_of(job, run, hand)).collect();
        let tls = self.access.credentials.tls.clone();
        let ask_stages = || Vec::from_iter(measured.asked.iter().map(|host| Stages::ask(host, tls.as_ref())));
        let mut stages_before = if warm_up.is_zero() { ask_stages() } else { Vec::new() };
        if measured.figures.elapsed.is_zero() {
            measured.figures.started = SystemTime::now() + warm_up;
        }
        let start = self.clock();
        let from = start + nanoseconds(warm_up);
        let before = nanoseconds(measured.figures.elapsed);
        let stop = Some(self.stop);
        let (sender, seconds) = mpsc::channel();
        let assignments = self.hands.iter_mut().zip(works).map(move |(hand, work)| {
            let crew = &job.crews[hand.crew];
            let is_of_first = crew.role == Role::Watch;
            let connections = if is_of_first { 1 } else { crew.connections.into() };
            let pace =
                run.rate.map(|rate| Pace { start, interval_ns: 1e9 / (rate * crew.share), connections, is_of_first });
            let plan = Plan { until: from + nanoseconds(duration), pace, stop, strict: false };
            let record = Recorder::new(from, crew.headline, Some(sender.clone())).after(before);
            hand.worker.limit(if crew.role.pipelines() { job.load.outstanding } else { RECIPE_OUTSTANDING });
            Assignment { worker: &mut hand.worker, work, plan, record }
        });
        let cpu = cpu_time();
        let results = run_in_parallel(assignments, &mut |over| {
            if !warm_up.is_zero() {
                // This returns early if the workers end.
                let _ = over.recv_timeout(warm_up);
                stages_before = ask_stages();
            }
            measured.timeline.follow(&mut self.screen, job.label(), job.args.duration, &seconds);
        })?;
        measured.cpu += cpu_time() - cpu;
        measured.wall += Duration::from_nanos(self.clock() - start);
        let figures = &mut measured.figures;
        for (((_, sum), before), after) in figures.stages.iter_mut().zip(stages_before).zip(ask_stages()) {
            sum.add_between(before, after);
        }
        figures.elapsed += Duration::from_nanos(results.iter().map(|(record, _)| record.elapsed).max().unwrap_or(0));
        let quickest = results.iter().flat_map(|(_, by_operation)| by_operation.values()).map(Histogram::min).min();
        figures.in_transit += Duration::from_nanos(quickest.unwrap_or(0)).saturating_sub(warm_up);
        for (hand, (record, by_operation)) in self.hands.iter().zip(results) {
            add(figures, job, hand.crew, record, by_operation);
        }
        Ok(())
    }
}

fn work_of<'a>(job: &'a Job, run: Run<'_>, hand: &Hand) -> Box<dyn Work + 'a> {
    let crew = &job.crews[hand.crew];
    let group = &job.load.znodes[crew.group];
    let values = &job.values[crew.group];
    let scratch = &run.scratches[hand.crew];
    match crew.role {
        Role::Requests => Box::new(Requests::new(job, run.layout, scratch, hand.thread)),
        Role::Deletes => Box::new(Deletes::new(scratch, group.count, hand.thread, job.args.threads)),
        Role::Watch => Box::new(Watch::new(group.clients, group.count, &run.layout.key(crew.group), values)),
        Role::Lock => Box::new(Lock::new(group.clients, scratch, values)),
        Role::Election => Box::new(Election::new(group.clients, scratch, values)),
        Role::Session | Role::Connect => Box::new(Churn::new(crew.role == Role::Session, scratch, values)),
    }
}

/// Adds the result of one thread.
fn add(figures: &mut Figures, job: &Job, crew_index: usize, record: Recorder, by_operation: ByOperation) {
    let bounds = "all have the same bounds";
    let crew = &job.crews[crew_index];
    let tally = &mut figures.crews[crew_index];
    for (op, found) in by_operation {
        if crew.headline.contains(&op) {
            tally.answered += found.len();
            figures.all.add(&found).expect(bounds);
        }
        figures.by_operation.entry(op).or_insert_with(histogram).add(found).expect(bounds);
    }
    if let Some(found) = record.lateness {
        figures.lateness.get_or_insert_with(histogram).add(found).expect(bounds);
    }
    if let Some(found) = record.unsent {
        tally.unsent += found.len();
        figures.unsent.add(found).expect(bounds);
    }
    figures.faults.add(&record.faults);
    figures.sent_bytes += record.sent_bytes;
    figures.received_bytes += record.received_bytes;
}
