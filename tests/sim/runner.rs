//! Runs many seeds on all cores. Each run has its thread to itself, so runs cannot affect each other.

use std::sync::Mutex;
use std::time::Instant;

use crate::plan::{Plan, Sabotage};
use crate::run::{Outcome, run};
use crate::world::Stats;

/// No more seeds are started after this many have failed.
pub const FAILURES_MAX: usize = 5;

/// Reads a number from an environment variable.
pub fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.trim().parse().unwrap_or_else(|_| panic!("{name}={text} is not a number")))
}

/// The combined results of many runs.
pub struct Tally {
    pub runs: u64,
    /// A description of each failure, with the command that reproduces it.
    pub failures: Vec<String>,
    /// The violations, by seed.
    pub found: Vec<(u64, String)>,
    pub total: Stats,
    begun: Instant,
}

impl Tally {
    fn add(&mut self, seed: u64, sabotage: Option<Sabotage>, outcome: Outcome) {
        self.runs += 1;
        self.total.add(&outcome.stats);
        if let Some(violation) = outcome.violation {
            // With `--nocapture`, a long search shows each failure at once.
            println!("\nseed {seed}: {violation}");
            let sabotage = sabotage.map_or_else(String::new, |sabotage| format!(" ZOO_SIM_SABOTAGE={sabotage:?}"));
            let command = format!("ZOO_SIM_SEED={seed}{sabotage} cargo test --release --test sim seeds -- --nocapture");
            self.failures.push(format!("seed {seed}: {violation}\n    {command}"));
            self.found.push((seed, violation));
            self.found.sort();
        }
    }

    pub fn stats(&self) -> String {
        let minutes = self.begun.elapsed().as_secs_f64() / 60.0;
        let hours = self.total.simulated as f64 / 3.6e9;
        format!(
            "simulator: {} seeds, {:.0} seeds a minute, {:.1} simulated hours a minute\nsimulator: {:?}",
            self.runs,
            self.runs as f64 / minutes,
            hours / minutes,
            self.total
        )
    }
}

/// Runs the seeds until none are left or the failure limit is reached.
pub fn run_seeds(
    seeds: impl Iterator<Item = u64> + Send,
    plan: impl Fn(u64) -> Plan + Sync,
    failures_max: usize,
) -> Tally {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let seeds = Mutex::new(seeds);
    let tally = Mutex::new(Tally {
        runs: 0,
        failures: Vec::new(),
        found: Vec::new(),
        total: Stats::default(),
        begun: Instant::now(),
    });
    let work = || {
        while tally.lock().expect("no run panics").failures.len() < failures_max {
            let Some(seed) = seeds.lock().expect("an iterator over numbers").next() else { return };
            let plan = plan(seed);
            let sabotage = plan.sabotage;
            let outcome = run(plan);
            tally.lock().expect("no run panics").add(seed, sabotage, outcome);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    tally.into_inner().expect("no run panics")
}
