//! `zoo-server bench`: a load generator for any server that speaks the ZooKeeper protocol.
//!
//! ```text
//!   load ─▶ runner ─▶ setup: sessions, znodes
//!                  ─▶ one worker per thread: poller, connections ◀─▶ servers
//!                  │     sends the workload's requests on the plan's schedule; checks every response
//!                  │     records counts and latencies; reports each second ─▶ progress
//!                  ─▶ outcome: table, JSON, percentile files ─▶ report
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | [`args`], [`load`], [`runner`] | options; one run for each rate; the phases of a run |
//! | [`worker`] | event loop of a thread; closed loop and fixed rate |
//! | [`connection`], [`socket`] | plain or TLS socket, session, outstanding requests |
//! | [`requests`], [`churn`], [`watch`], [`recipe`], [`setup`] | requests and checks of their responses |
//! | [`template`], [`keys`] | pre-encoded requests; key selection |
//! | [`record`], [`progress`], [`outcome`] | measurements, progress display, results |
//! | [`sweep`], [`hlog`], [`environment`] | summary of several rates; interval log; versions and machines |
//! | [`advice`] | the server's settings that can make a run fail |
//! | [`report`] | HTML comparison of runs |
//! | [`stages`] | stage latencies reported by the servers |
//!
//! The generator must not be the bottleneck, so it does no allocation, formatting or system call per request. It copies
//! a pre-encoded request, fills in the numbers and records the request in a ring buffer. For a whole batch of requests,
//! it reads the socket once, writes to it once and checks the clock once.

mod advice;
mod args;
mod churn;
mod connection;
mod control;
mod environment;
mod hlog;
mod keys;
mod load;
mod op;
mod outcome;
mod progress;
mod recipe;
mod record;
mod report;
mod requests;
mod runner;
mod setup;
mod socket;
mod stages;
mod sweep;
mod template;
mod watch;
mod worker;

use std::process::ExitCode;

pub(crate) use args::{BenchArgs, reject_unused_options};

use crate::common::logging::print_error;

/// There were errors or wrong answers, or the run failed.
const EXIT_BAD: u8 = 1;
/// The command line is wrong.
const EXIT_USAGE: u8 = 2;

pub(crate) fn run(args: &BenchArgs) -> ExitCode {
    let done = match (&args.command, &args.load) {
        (Some(args::BenchCommand::Report(words)), _) => report::run(words),
        (None, Some(load)) => load::run(load, &args.servers, &args.connect),
        (None, None) => {
            Err(runner::Failure::Usage("no workload given: zoo-server bench --help lists the workloads".to_owned()))
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_BAD),
        Err(failure) => {
            print_error(format_args!("zoo-server bench: {failure}"));
            ExitCode::from(match failure {
                runner::Failure::Usage(_) => EXIT_USAGE,
                runner::Failure::Run(_) => EXIT_BAD,
            })
        }
    }
}
