//! `zoo-server bench WORKLOAD`: makes the runs for each round, ensemble and rate, and prints and saves the results.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use zoo_runtime::os::process::signal;

use super::args::{LoadArgs, TOLERANCE_PERCENT};
use super::failure::Failure;
use super::goal::{Grade, Search};
use super::job::{self, Job, Schedule};
use super::outcome::Outcome;
use super::results::{self, Saved};
use super::site::{Context, Site, new_mark};
use super::workload::Workload;
use super::{hlog, sweep};
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::logging::{print_error, print_text};
use crate::common::terminal;

/// Returns true if there were no faults, and the goal was met.
pub(super) fn run(args: &LoadArgs, servers: &ServerArgs, connect: &ConnectArgs) -> Result<bool, Failure> {
    if args.print_load {
        let file = args.workload.and_then(Workload::file).unwrap_or_default();
        let comments: String = file.split_inclusive('\n').take_while(|line| line.starts_with('#')).collect();
        print_text(&format!("{comments}{}", job::load_of(args)?));
        return Ok(true);
    }
    let job = Job::new(args)?;
    let stop = Arc::new(AtomicBool::new(false));
    let credentials = connect.credentials().map_err(Failure::Usage)?;
    let context = Context { job: &job, credentials, stop: &stop, mark: new_mark() };
    let names = [servers.connect_string()].into_iter().chain(args.against.clone());
    let mut sites = names.map(|name| Site::new(&context, name)).collect::<Result<Vec<_>, _>>()?;
    if matches!(&sites[..], [first, second] if first.name == second.name) {
        return Err(Failure::Usage("--against names the same servers as --server".to_owned()));
    }
    let asked = Arc::clone(&stop);
    let _signals = signal::subscribe(move |_| {
        if asked.swap(true, Ordering::Relaxed) {
            eprintln!("zoo-server bench: second signal, exiting now; znodes may be left behind");
            std::process::exit(130);
        }
    });
    let mut series = Series { job: &job, stop: &stop, outcomes: Vec::new(), meets_goal: true };
    let mut ended = series.run_all(&mut sites);
    // A high rate may bring the server down. The results of the earlier rates are still of use.
    let saved = if series.outcomes.is_empty() { Ok(()) } else { series.save().map_err(Failure::Run) };
    for removed in sites.into_iter().rev().map(Site::finish) {
        match (&ended, removed) {
            (Err(_), Err(failure)) => print_error(format_args!("zoo-server bench: {failure}")),
            (_, removed) => ended = ended.and(removed),
        }
    }
    ended.and(saved)?;
    let is_good = series.outcomes.iter().all(|outcome| outcome.figures.faults.count() == 0);
    if is_good && series.outcomes.iter().any(|outcome| outcome.figures.all.is_empty()) {
        return Err("no operation was measured: let it run for longer".to_owned().into());
    }
    Ok(is_good && series.meets_goal)
}

struct Series<'a> {
    job: &'a Job,
    stop: &'a AtomicBool,
    outcomes: Vec<Outcome<'a>>,
    meets_goal: bool,
}

impl<'a> Series<'a> {
    fn show(&self, text: &str) {
        let text = terminal::lines(text);
        if self.job.args.json { eprint!("{text}") } else { print_text(&text) }
    }

    fn run_all(&mut self, sites: &mut [Site<'a>]) -> Result<(), Failure> {
        let count = sites.len();
        // A wrong address should not show only after minutes.
        if count > 1 || self.job.args.prepare_only {
            sites.iter_mut().try_for_each(|site| site.prepare().map(|()| site.rest()))?;
        }
        if self.job.args.prepare_only {
            return Ok(());
        }
        // Each round begins with another site, so that a drift of the machines favors none.
        for (round, turn) in (0..self.job.rounds()).flat_map(|round| (0..count).map(move |turn| (round, turn))) {
            let site = &mut sites[(round as usize + turn) % count];
            if count > 1 || self.job.rounds() > 1 {
                self.show(&format!("=== {}, round {} of {}\n", site.name, round + 1, self.job.rounds()));
            }
            let first = self.outcomes.len();
            let ended = self.visit(site, round);
            if let runs @ [first, ..] = &self.outcomes[first..] {
                if round == 0 {
                    self.show(&first.figures.environment.to_text());
                }
                // An unfinished search has found nothing.
                if self.job.is_sweep() && (ended.is_ok() || !matches!(self.job.schedule, Schedule::Search)) {
                    self.show(&sweep::to_text(runs));
                }
            }
            ended?;
            if count > 1 {
                site.rest();
            }
        }
        if count > 1 {
            let runs = self.outcomes.iter().map(|outcome| Saved::new(outcome.to_json(), 0).expect("our own format"));
            let runs: Vec<_> = runs.collect();
            let (first, second): (Vec<_>, Vec<_>) = runs.iter().partition(|run| run.hosts() == sites[0].name);
            self.show(&format!("\n{}", results::Comparison::new(&first, &second, TOLERANCE_PERCENT).to_text()));
        }
        Ok(())
    }

    /// Makes one round on one site.
    fn visit(&mut self, site: &mut Site<'a>, round: u32) -> Result<(), Failure> {
        let job = self.job;
        match &job.schedule {
            Schedule::ClosedLoop => self.step(site, None, round).map(drop),
            Schedule::Rates(rates) => {
                let mut overload = f64::INFINITY;
                for &rate in rates {
                    if rate >= overload {
                        continue;
                    }
                    let grade = self.step(site, Some(rate), round)?;
                    self.meets_goal &= grade.is_none_or(|grade| grade == Grade::Met);
                    if grade == Some(Grade::Overloaded) {
                        overload = rate;
                    }
                }
                Ok(())
            }
            Schedule::Search => {
                let is_met = |run: &&Outcome<'_>| run.hosts == site.name && run.grade() == Some(Grade::Met);
                let earlier = self.outcomes.iter().filter(is_met).filter_map(|run| run.rate).reduce(f64::max);
                let mut search = Search::new(earlier.map(|rate| rate * 0.7).or(job.load.rate));
                while let Some(rate) = search.next_rate() {
                    search.note(rate, self.step(site, Some(rate), round)?.expect("a search has a goal"));
                }
                self.meets_goal &= search.best().is_some();
                Ok(())
            }
        }
    }

    /// Makes one run, and shows it. Returns how it has done, if there is a goal.
    fn step(&mut self, site: &mut Site<'a>, rate: Option<f64>, round: u32) -> Result<Option<Grade>, Failure> {
        let index = self.outcomes.len();
        let ended = site.run(rate, round, &mut self.outcomes);
        if let Some(outcome) = self.outcomes.get(index) {
            if matches!(self.job.schedule, Schedule::Search) && outcome.figures.faults.count() == 0 {
                self.show(&format!("{}: {}\n", outcome.title(), outcome.goal_text().unwrap_or_default()));
            } else {
                let title = if self.job.is_sweep() { format!("--- {}\n", outcome.title()) } else { String::new() };
                self.show(&format!("{title}{}\n", outcome.to_table()));
            }
        }
        ended?;
        if self.stop.load(Ordering::Relaxed) && (self.job.has_several_runs() || self.job.args.goal.is_some()) {
            return Err("interrupted, so the results are incomplete".to_owned().into());
        }
        Ok(self.outcomes[index].grade())
    }

    fn save(&self) -> Result<(), String> {
        let Self { job, outcomes, .. } = self;
        let failed = |file: &Path, error: &dyn Display| format!("cannot write {}: {error}", file.display());
        if job.args.json {
            let is_list = job.has_several_runs();
            let json = if is_list { outcomes.iter().map(Outcome::to_json).collect() } else { outcomes[0].to_json() };
            print_text(&format!("{json:#}\n"));
        }
        if let Some(file) = &job.args.hlog {
            let runs: Vec<_> = outcomes.iter().map(Outcome::to_hlog).collect();
            hlog::encode(&runs).and_then(|log| Ok(fs::write(file, log)?)).map_err(|error| failed(file, &error))?;
        }
        if let Some(prefix) = &job.args.hgrm {
            for outcome in outcomes {
                let mut prefix = prefix.clone();
                if let Some(rate) = outcome.rate.filter(|_| job.is_sweep()) {
                    prefix.as_mut_os_string().push(format!("-{rate}"));
                }
                outcome
                    .write_percentiles(&prefix)
                    .map_err(|error| failed(&prefix.with_added_extension("hgrm"), &error))?;
            }
        }
        Ok(())
    }
}
