//! `zoo-server bench`: a load generator for any server that speaks the ZooKeeper protocol.
//!
//! ```text
//!   series ─▶ site ─▶ znodes: creates and removes them
//!                  ─▶ measure ─▶ one worker per thread: poller, connections ◀─▶ servers
//!                  │               sends its crew's requests on the plan's schedule; checks every response
//!                  │               records counts and latencies; reports each second ─▶ progress
//!                  ─▶ outcome: table, JSON, percentile files ─▶ results ─▶ report
//! ```
//!
//! | file | purpose |
//! |---|---|
//! | [`args`], [`workload`], [`load`], [`job`] | options; named loads; what a load consists of, and its file; all that, checked |
//! | [`model`] | derives a load from a running ensemble |
//! | [`series`], [`goal`], [`site`] | rounds and rates; the search for a rate; one ensemble |
//! | [`runner`], [`znodes`], [`measure`] | the threads of a run; its preparation and cleanup; its measurement |
//! | [`worker`] | event loop of a thread; closed loop and fixed rate |
//! | [`connection`], [`socket`], [`control`] | plain or TLS socket, session, outstanding requests; a blocking client |
//! | [`requests`], [`made`], [`churn`], [`watch`], [`recipe`], [`setup`], [`checks`] | requests and checks of their responses |
//! | [`template`], [`layout`], [`values`], [`digits`], [`keys`] | pre-encoded requests, with their paths and data; key selection |
//! | [`record`], [`progress`], [`outcome`] | measurements, progress display, the result of a run |
//! | [`sweep`], [`hlog`], [`environment`] | summary of several rates; interval log; versions and machines |
//! | [`advice`] | the server's settings that can make a run fail |
//! | [`results`], [`report`] | reads and compares saved runs; shows them as HTML |
//! | [`stages`], [`mntr`] | stage latencies reported by the servers |
//!
//! The generator must not be the bottleneck, so it does no allocation, formatting or system call per request. It copies
//! a pre-encoded request, fills in the numbers and records the request in a ring buffer. For a whole batch of requests,
//! it reads the socket once, writes to it once and checks the clock once.

mod advice;
mod args;
mod checks;
mod churn;
mod connection;
mod control;
mod digits;
mod environment;
mod failure;
mod goal;
mod hlog;
mod job;
mod keys;
mod layout;
mod load;
mod made;
mod measure;
mod mntr;
mod model;
mod op;
mod outcome;
mod progress;
mod recipe;
mod record;
mod report;
mod requests;
mod results;
mod runner;
mod series;
mod setup;
mod site;
mod socket;
mod stages;
mod sweep;
mod template;
mod values;
mod watch;
mod worker;
mod workload;
mod znodes;

use std::process::ExitCode;

pub(crate) use args::{BenchArgs, reject_unused_options};

use self::args::BenchCommand;
use self::failure::Failure;
use crate::common::logging::print_error;

/// There were errors or wrong answers, or the run failed.
const EXIT_BAD: u8 = 1;
/// The command line is wrong.
const EXIT_USAGE: u8 = 2;

pub(crate) fn run(args: &BenchArgs) -> ExitCode {
    let done = match (&args.command, &args.load) {
        (Some(BenchCommand::Model(words)), _) => model::run(words),
        (Some(BenchCommand::Compare(words)), _) => results::compare(words),
        (Some(BenchCommand::Report(words)), _) => report::run(words),
        (None, Some(load)) => series::run(load, &args.servers, &args.connect),
        (None, None) => {
            Err(Failure::Usage("no workload given: zoo-server bench --help lists the workloads".to_owned()))
        }
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_BAD),
        Err(failure) => {
            print_error(format_args!("zoo-server bench: {failure}"));
            ExitCode::from(match failure {
                Failure::Usage(_) => EXIT_USAGE,
                Failure::Run(_) => EXIT_BAD,
            })
        }
    }
}
