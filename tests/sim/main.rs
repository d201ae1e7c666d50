//! The simulator: whole servers, their disks, their network and their clients in virtual time, from one seed.
//!
//! A run executes a [`plan`] in a [`world`] of up to five servers, plus observers. Each server is the real `Replica`
//! and `LogCore` on a simulated disk ([`server`], [`host`]). Servers and [`client`]s communicate over a simulated
//! [`network`]. A session may have several connections at once ([`double`]).
//!
//! The module [`faults`] injects the faults listed in [`plan::Fault`]. Their effects are described in the documentation
//! of each simulated part, and in `zoo_core::storage::sim_disk`. The [`operator`] restores copies, attaches foreign
//! volumes and edits the member list.
//!
//! Several checkers watch the run. [`ledger`] and [`model`] check the servers, [`client`] checks the responses, and
//! [`linear`] checks linearizability. The module [`handles`] checks that ended or moved sessions get no responses.
//! The module [`expiry`] checks that a connection is closed before its session expires, and that a dead client's does.
//! The module [`archive`] compares the backups with the ledger, and [`mirror`] checks the watches that catch up.
//! After every event, the replica also checks its own invariants.
//!
//! The module [`run`] first checks safety under faults. It then heals a quorum, and checks that the servers make
//! progress and all reach the same state. Some runs then leave a server [`sick`], and the others must go on.
//!
//! In half of the runs, the servers have a small [`volume`].
//!
//! Some runs also use production code from the server's I/O layer. That code handles the configuration files
//! ([`folder`]), the [`addresses`] of peers, the reports of disks that hang ([`hangs`]), and back-pressure ([`probe`]).
//! [`apache`] stands in for Apache's servers.
//!
//! ```text
//! cargo test --release --test sim                                     2,000 seeds (a debug build: 20)
//! ZOO_SIM_SEEDS=50000 cargo test --release --test sim seeds           any number (ZOO_SIM_FROM: the first seed)
//! ZOO_SIM_SEED=7 cargo test --release --test sim seeds -- --nocapture one of them, with a trace
//! ```
//!
//! The same seed gives the same run, on every machine. But almost any change to the code changes the runs. So a
//! seed that finds a bug becomes a unit test, or a script in [`scenarios`].
#![allow(unreachable_pub, reason = "the modules of a test have no other users than each other")]

mod addresses;
mod apache;
mod archive;
mod client;
mod clock;
mod cuts;
mod double;
mod ensemble;
mod expiry;
mod failover;
mod faults;
mod files;
mod folder;
mod handles;
mod hangs;
mod host;
mod ledger;
mod linear;
mod mirror;
mod model;
mod network;
mod operator;
mod plan;
mod probe;
mod queue;
mod random;
mod rot;
mod run;
mod runner;
mod sabotage;
mod scenarios;
mod server;
mod sick;
mod start;
mod volume;
mod world;

use std::io::Write;

use plan::{Plan, Sabotage};
use runner::{env_number, run_seeds};

/// The default number of seeds.
const SEEDS: u64 = if cfg!(debug_assertions) { 20 } else { 2_000 };

/// How many seeds the test tries, at most, until the checkers detect a sabotage (a deliberate bug).
const SABOTAGE_SEEDS: u64 = 2_000;

/// Prints a line, bypassing the output capture of the test harness.
fn print_line(line: &str) {
    // Stdout may be closed.
    let _ = writeln!(std::io::stdout(), "\n{line}");
}

#[test]
fn seeds() {
    if let Some(seed) = env_number("ZOO_SIM_SEED") {
        let sabotage = std::env::var("ZOO_SIM_SABOTAGE").ok();
        let sabotage = sabotage.and_then(|name| Sabotage::ALL.into_iter().find(|one| format!("{one:?}") == name));
        // Print the servers' own log messages. Only the first call installs the subscriber.
        let _ = tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(std::io::stdout).try_init();
        let outcome = run::run(Plan { trace: true, ..Plan::of(seed, sabotage) });
        print_line(&format!("seed {seed}: hash {:016x}, {:?}", outcome.hash, outcome.stats));
        assert_eq!(outcome.violation, None, "seed {seed}");
        return;
    }
    let from = env_number("ZOO_SIM_FROM").unwrap_or(0);
    let count = env_number("ZOO_SIM_SEEDS").unwrap_or(SEEDS);
    let tally = run_seeds(from..from + count, |seed| Plan::of(seed, None), runner::FAILURES_MAX);
    println!("{}", tally.stats());
    assert!(tally.failures.is_empty(), "{}", tally.failures.join("\n"));
    // Smaller ranges can miss the rare situations by chance.
    if count >= 2_000 {
        // Every situation that the simulator is meant to test must have occurred. The linearizability check must also
        // have reached a verdict in nearly all cases.
        let total = &tally.total;
        let met = [total.crashes, total.disk_failures, total.snapshots, total.truncations, total.installs];
        let more =
            [total.damaged, total.repaired, total.wiped, total.restored, total.reconfigured, total.joiners_restarted];
        let rare = [total.hangs, total.probes, total.long_closes, total.slowdowns, total.most_wiped];
        let operated = [total.stops, total.diverged, total.attached, total.edited, total.forks, total.standoffs];
        let mut met = met.into_iter().chain(more).chain(rare).chain(operated).chain([
            total.archive_gaps,
            total.archive_timelines,
            total.transfers,
            total.kept,
            total.expired,
            total.outlasted,
            total.kept_trees,
            total.defragmenting,
            total.at_quota,
            total.dead_clients,
            total.freed,
            total.reloads,
            total.log_diffs,
            total.given_up,
            total.refusing,
            total.at_ceiling,
        ]);
        assert!(met.all(|times| times > 0) && total.elections > count, "{total:?}");
        assert!(total.undecided * 1000 <= total.linear, "{total:?}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in 0..if cfg!(debug_assertions) { 2 } else { 12 } {
        let [one, two] = [(); 2].map(|()| std::thread::spawn(move || run::run(Plan::of(seed, None))));
        let (one, two) = (one.join().expect("a run"), two.join().expect("a run"));
        assert_eq!((one.hash, one.stats.events), (two.hash, two.stats.events), "seed {seed}");
    }
}

/// A seed with which the checkers once detected `sabotage`. Trying it first saves the search.
const fn known_seed(sabotage: Sabotage) -> u64 {
    match sabotage {
        Sabotage::UnsavedConfiguration => 2,
        Sabotage::VoteOfTheWiped => 6,
        _ => 0,
    }
}

#[test]
fn every_sabotage_is_found_out() {
    let mut missed = Vec::new();
    // Run with all checkers, then without the check of the disks. The remaining checkers see only what clients see, so
    // they notice data missing on a disk only after a crash.
    for checks_disks in [true, false] {
        for sabotage in Sabotage::ALL {
            let plan = |seed| Plan { checks_disks, ..Plan::of(seed, Some(sabotage)) };
            let search = |seeds| run_seeds(seeds, plan, 1).found.into_iter().next();
            let known = known_seed(sabotage);
            let by = if checks_disks { "" } else { " without a look at the disks" };
            if let Some(violation) = scenarios::expose(sabotage, checks_disks) {
                println!("{sabotage:?}{by}: found by a scenario: {violation}");
                continue;
            }
            match search(known..known + 1).or_else(|| search(0..SABOTAGE_SEEDS)) {
                Some((seed, violation)) => println!("{sabotage:?}{by}: found by seed {seed}: {violation}"),
                None => missed.push((sabotage, checks_disks)),
            }
        }
    }
    assert!(missed.is_empty(), "not detected in {SABOTAGE_SEEDS} seeds: {missed:?}");
}

/// A member that stops on a hung disk, one that has diverged while the epochs are short, second hangs of a disk, and
/// archivers that miss a gap, the first write or a leap of the epoch.
#[test]
fn seeds_that_have_failed() {
    for seed in [2_019_319, 2_021_746, 2_022_201, 2_025_692, 2_026_369, 2_026_316, 2_022_188, 2_025_456, 2_036_568] {
        assert_eq!(run::run(Plan::of(seed, None)).violation, None, "seed {seed}");
    }
    // Avoided candidates, a deaf leader that proposes, a better vote just after the decision, and learners that
    // return for a snapshot. A removed server that rejoins, and followers that wait for another's long installation.
    // Sessions that expire just after their member has rejoined.
    // A copy-on-write volume with a hidden limit. A local session that expires while the tree is dropped.
    for seed in [7_026_052, 7_023_266, 7_021_057, 7_036_167, 497, 193, 210, 8_109_255, 5821, 2642] {
        assert_eq!(run::run(Plan::of(seed, None)).violation, None, "seed {seed}");
    }
}
