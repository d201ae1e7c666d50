//! Command-line options of `zoo-server bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand};

use super::goal::Goal;
use super::keys::Distribution;
use super::load::{BYTES_MAX, CONNECTIONS_MAX, MULTI_OPS_MAX, ZNODES_MAX};
use super::values::Kind;
use super::workload::Workload;
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::output::Output;
use crate::common::units::{count_in, parse_duration, parse_rate};

pub(super) const TOLERANCE_PERCENT: u32 = 5;

const AFTER_HELP: &str = "\
A closed loop keeps --outstanding requests in flight on each connection. Latency is measured from the time \
a request's batch was written. With --rate, requests are due at fixed intervals, and latency is measured from \
the due time. The results therefore include server stalls (no coordinated omission).

The tool creates the workload's znodes below --root and removes them afterwards. It refuses an existing root \
unless --reuse is given; existing znodes are then kept.

By default, a server accepts 60 connections from one address. For more, raise its maxClientCnxns.

Examples:
  # reads, as fast as possible
  zoo-server bench get
  # a single writer
  zoo-server bench set --connections 1 --outstanding 1
  # latency at a fixed rate
  zoo-server bench mix --write-percent 10 --rate 20k
  # find the highest sustained rate, then
  zoo-server bench set --rate 5k,10k,20k --json > set.json
  # ... plot latency against throughput
  zoo-server bench report set.json -o report.html
  # the highest rate at which 99 % of the answers take at most 5 ms
  zoo-server bench mix --goal p99=5ms
  # write a load file, then
  zoo-server bench kafka --print-load > load.toml
  # ... run it after your edits
  zoo-server bench --load load.toml --rate 1k
  # fill a tree, then
  zoo-server bench get --root /big --keys 100k --prepare-only
  # ... read from it, as often as you like
  zoo-server bench get --root /big --keys 100k --reuse
  # one write, fifty events
  zoo-server bench watch --watchers 50
  # 16 contenders for one lock
  zoo-server bench lock --connections 16
  # a log to merge with those of other machines
  zoo-server bench get --hlog get.hlog

Exit codes:
  0  all responses were correct
  1  there were errors or wrong answers, the goal was missed, or the run failed
  2  invalid command line or load file";

const COMPARE_HELP: &str = "\
Runs are paired if they have the same load, and the same rate or goal. Record them with --rounds 3 or more, \
because the rounds show the noise.

Exit codes:
  0  B is faster than A, or within the noise, in every pair
  1  B is slower in a pair, or has failed where A has not
  2  a file is invalid, there is no pair, or a pair cannot be judged";

/// Runs a load test against any server that speaks the ZooKeeper protocol, and measures the server's performance.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = AFTER_HELP,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    disable_help_subcommand = true,
    override_usage = "zoo-server bench [OPTIONS] <WORKLOAD | --load FILE>\n       zoo-server bench <model | compare | report> ..."
)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    pub(super) command: Option<BenchCommand>,

    #[command(flatten)]
    pub(super) servers: ServerArgs,

    #[command(flatten)]
    pub(super) load: Option<LoadArgs>,

    // The TLS options are kept outside `LoadArgs` because of a clap limitation. If `LoadArgs` contained another
    // flattened group of options, clap would always set `load` to `None`.
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

#[cfg(test)]
impl BenchArgs {
    pub(crate) const fn has_load(&self) -> bool {
        self.load.is_some()
    }
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum BenchCommand {
    /// Print a load file that resembles what a running ensemble does. It only reads.
    Model(Box<ModelArgs>),
    /// Say whether the runs of B are faster than those of A, slower, or within the noise.
    #[command(after_help = COMPARE_HELP)]
    Compare(CompareArgs),
    /// Compare saved runs in an HTML report.
    Report(ReportArgs),
}

/// Options of `bench model`.
#[derive(Args, Clone, Debug)]
pub(super) struct ModelArgs {
    /// The dataLogDir of one member, or else its dataDir. It may be Apache's, or a copy.
    #[arg(value_name = "FOLDER")]
    pub(super) folder: PathBuf,

    #[command(flatten)]
    pub(super) servers: ServerArgs,

    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

/// Options of `bench compare`.
#[derive(Args, Clone, Debug)]
pub(super) struct CompareArgs {
    /// The baseline: a file with the output of `--json`.
    #[arg(value_name = "A.json")]
    pub(super) first: PathBuf,

    /// The runs to judge. Leave it out if A.json has two servers, from --against.
    #[arg(value_name = "B.json")]
    pub(super) second: Option<PathBuf>,

    /// A difference of up to this many percent counts as none.
    #[arg(long, value_name = "P", default_value_t = TOLERANCE_PERCENT, value_parser = count_in(0..=1000))]
    pub(super) tolerance: u32,

    #[command(flatten)]
    pub(super) output: Output,
}

/// Options of `bench report`.
#[derive(Args, Clone, Debug)]
pub(super) struct ReportArgs {
    /// Files with the output of `--json`.
    #[arg(value_name = "RUN.json", required = true)]
    pub(super) runs: Vec<PathBuf>,

    /// Output file: a self-contained HTML report.
    #[arg(short, long = "out", value_name = "PATH")]
    pub(super) output: PathBuf,

    /// Title of the report.
    #[arg(long, default_value = "zoo-server bench")]
    pub(super) title: String,
}

/// Fails if the command line has an option that its workload does not use.
pub(crate) fn reject_unused_options(matches: &ArgMatches) -> Result<(), clap::Error> {
    let named = matches.get_one::<Workload>("workload").copied();
    // A file has all sizes.
    let fixed = named.filter(|workload| workload.file().is_none());
    let chooses_keys = fixed.is_none_or(Workload::chooses_keys);
    let options = [
        ("connections", fixed != Some(Workload::Watch)),
        ("outstanding", fixed.is_none_or(Workload::pipelines)),
        ("data", fixed.is_some_and(|workload| workload != Workload::Connect)),
        ("value_kind", fixed != Some(Workload::Connect)),
        ("keys", fixed.is_some_and(|workload| chooses_keys || workload == Workload::Delete)),
        ("distribution", chooses_keys),
        ("seed", chooses_keys),
        ("write_percent", fixed == Some(Workload::Mix)),
        ("multi_ops", fixed == Some(Workload::Multi)),
        ("children", fixed == Some(Workload::Children)),
        ("watchers", fixed == Some(Workload::Watch)),
    ];
    let is_given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    let Some((id, _)) = options.into_iter().find(|&(id, is_used)| !is_used && is_given(id)) else { return Ok(()) };
    let subject =
        named.map_or_else(|| "a load file".to_owned(), |workload| format!("the workload {}", workload.name()));
    let problem = format!("{subject} does not use --{}: omit it\n", id.replace('_', "-"));
    Err(clap::Error::raw(ErrorKind::ArgumentConflict, problem))
}

/// The options of a benchmark.
#[derive(Args, Clone, Debug)]
pub(super) struct LoadArgs {
    /// The workload to run.
    #[arg(value_enum, value_name = "WORKLOAD", required_unless_present = "load")]
    pub(super) workload: Option<Workload>,

    /// Run the load in this file instead of a workload.
    #[arg(long, value_name = "FILE", conflicts_with = "workload", help_heading = "Load")]
    pub(super) load: Option<PathBuf>,

    /// Print the load as a file, and exit.
    #[arg(long, help_heading = "Load")]
    #[arg(conflicts_with_all = ["rates", "goal", "rounds", "against", "json", "hgrm", "hlog", "prepare_only"])]
    pub(super) print_load: bool,

    /// Connections, each with a session (default: 32, or the load file's).
    #[arg(long, value_name = "N", value_parser = count_in(1..=CONNECTIONS_MAX), help_heading = "Load")]
    pub(super) connections: Option<u32>,

    /// Requests in flight per connection (default: 32, or the load file's).
    #[arg(long, value_name = "N", value_parser = count_in(1..=CONNECTIONS_MAX), help_heading = "Load")]
    pub(super) outstanding: Option<u32>,

    /// Requests per second, or writes for watch (default: the load file's, or as fast as possible). A list such as 5k,10k
    /// makes a run for each.
    #[arg(long = "rate", value_name = "N,...", value_delimiter = ',', value_parser = parse_rate, help_heading = "Load")]
    pub(super) rates: Vec<f64>,

    /// Find the highest rate within a latency, such as p99=5ms, or check --rate.
    #[arg(long, value_name = "GOAL", help_heading = "Load")]
    pub(super) goal: Option<Goal>,

    /// Run the same load on these servers too, in turns, and compare them with those of --server.
    #[arg(long, value_name = "SERVERS", conflicts_with_all = ["hgrm", "hlog", "name"], help_heading = "Load")]
    pub(super) against: Option<String>,

    /// Repeat everything this many times, so that a comparison knows the noise (default: 1, or 3 with --against).
    #[arg(long, value_name = "N", value_parser = count_in(1..=1000), conflicts_with = "hgrm", help_heading = "Load")]
    pub(super) rounds: Option<u32>,

    /// Duration of the measurement: 10s, 500ms, 2m.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration, help_heading = "Load")]
    pub(super) duration: Duration,

    /// How long the load runs before the measurement starts.
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration, help_heading = "Load")]
    pub(super) warm_up: Duration,

    /// Number of load generator threads. One thread can send more than a million requests per second.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = count_in(1..=1024), help_heading = "Load")]
    pub(super) threads: u32,

    /// Bytes of data in each znode.
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = count_in(0..=BYTES_MAX), help_heading = "Work")]
    pub(super) data: u32,

    /// What the data resembles (default: opaque, or as in the load file).
    #[arg(long, value_enum, value_name = "KIND", help_heading = "Work")]
    pub(super) value_kind: Option<Kind>,

    /// Number of znodes to use (default: 1000, or 100000 for delete).
    #[arg(long, value_name = "N", value_parser = count_in(1..=ZNODES_MAX), help_heading = "Work")]
    pub(super) keys: Option<u32>,

    /// How the znode for each request is chosen (default: uniform, or as in the load file).
    #[arg(long, value_enum, help_heading = "Work")]
    pub(super) distribution: Option<Distribution>,

    /// For mix: percentage of writes.
    #[arg(long, value_name = "P", default_value_t = 10, value_parser = count_in(0..=100), help_heading = "Work")]
    pub(super) write_percent: u32,

    /// For the multi workload: number of setData operations per request.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = count_in(1..=MULTI_OPS_MAX), help_heading = "Work")]
    pub(super) multi_ops: u32,

    /// For the children workload: number of child znodes per key.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = count_in(1..=1_000_000), help_heading = "Work")]
    pub(super) children: u32,

    /// For the watch workload: number of connections that set watches. One additional connection writes. This option
    /// replaces --connections.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = count_in(1..=1_000_000), help_heading = "Work")]
    pub(super) watchers: u32,

    /// Random seed; the same seed chooses the same keys.
    #[arg(long, value_name = "NUMBER", default_value_t = 1, help_heading = "Work")]
    pub(super) seed: u64,

    /// Parent of all znodes that the tool creates.
    #[arg(long, value_name = "PATH", default_value = "/bench", help_heading = "Znodes")]
    pub(super) root: String,

    /// Keep the znodes after the run.
    #[arg(long = "keep-znodes", help_heading = "Znodes")]
    pub(super) keep: bool,

    /// Use existing znodes, and keep them after the run.
    #[arg(long, help_heading = "Znodes")]
    pub(super) reuse: bool,

    /// Create the znodes and exit.
    #[arg(long, help_heading = "Znodes")]
    #[arg(conflicts_with_all = ["rates", "goal", "rounds", "duration", "warm_up", "name", "json", "hgrm", "hlog", "server_stages"])]
    pub(super) prepare_only: bool,

    /// Name of the run in reports.
    #[arg(long, value_name = "LABEL", help_heading = "Result")]
    pub(super) name: Option<String>,

    /// Print the result or the list of results as JSON, and the table to standard error.
    #[arg(long, help_heading = "Result")]
    pub(super) json: bool,

    /// Write percentile files of HdrHistogram: PREFIX.hgrm, and PREFIX-OPERATION.hgrm if there are several operations.
    /// With several rates, the prefix is PREFIX-RATE.
    #[arg(long, value_name = "PREFIX", help_heading = "Result")]
    pub(super) hgrm: Option<PathBuf>,

    /// Write an interval log of HdrHistogram, in nanoseconds. Each second has a histogram of all operations without a
    /// tag, and one for each operation with its name as the tag.
    #[arg(long, value_name = "FILE", help_heading = "Result")]
    pub(super) hlog: Option<PathBuf>,

    /// Show the mean time that the run's requests spend in each stage of the servers (zk_stage_* in mntr).
    #[arg(long, help_heading = "Result")]
    pub(super) server_stages: bool,

    /// Print only the result, without progress.
    #[arg(short, long, help_heading = "Result")]
    pub(super) quiet: bool,
}
