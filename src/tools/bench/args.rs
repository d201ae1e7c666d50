//! Command-line options of `zoo-server bench`.

use std::path::PathBuf;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

use super::keys::Distribution;
use super::op::Op;
use super::template::DIGITS;
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::units::{count_in, parse_duration, parse_rate};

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
  1  there were errors or wrong answers, or the run failed
  2  invalid command line";

/// Runs a load test against any server that speaks the ZooKeeper protocol, and measures the server's performance.
#[derive(Args, Clone, Debug)]
#[command(
    after_help = AFTER_HELP,
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    override_usage = "zoo-server bench [OPTIONS] WORKLOAD\n       zoo-server bench report RUN.json... -o REPORT.html"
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
    /// Compare saved runs in an HTML report.
    Report(ReportArgs),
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

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Workload {
    /// getData requests on the keys (the benchmark's znodes; --keys sets their number)
    Get,
    /// setData of keys
    Set,
    /// create requests, with a separate parent znode for each connection
    Create,
    /// delete requests on the --keys znodes; once all are deleted, they are recreated outside the measurement
    Delete,
    /// exists requests on the keys
    Exists,
    /// getChildren2 of keys; --children sets the number of children per key
    Children,
    /// getData and setData of keys; --write-percent sets the share of writes
    Mix,
    /// RaftKeeper's mix: 45 % getChildren2 of one znode with 100 names of 50 bytes, 45 % getData and 8 % setData of keys,
    /// 1 % create and 1 % delete
    ListMix,
    /// multi with --multi-ops setData operations; each multi counts as one operation
    Multi,
    /// Alternating create and delete of ephemeral znodes
    Ephemeral,
    /// Session lifecycle: each connection repeatedly connects, creates an ephemeral znode and closes
    Session,
    /// Repeated setData on one watched znode (--watchers sets the number of watching connections); measures the latency
    /// of each event
    Watch,
    /// Open and close sessions as fast as possible, --connections at a time
    Connect,
    /// The lock recipe: --connections contenders take one lock in turn; measures the time to get it
    Lock,
    /// The election recipe: each leader of --connections contenders closes its session at once; measures the time until
    /// the next one leads
    Election,
}

impl Workload {
    /// The workload's name, as written on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("every workload has a name").get_name().to_owned()
    }

    /// The operations that count toward throughput.
    pub(super) const fn headline(self) -> &'static [Op] {
        match self {
            Self::Get => &[Op::Get],
            Self::Set => &[Op::Set],
            Self::Create => &[Op::Create],
            Self::Delete => &[Op::Delete],
            Self::Exists => &[Op::Exists],
            Self::Children => &[Op::Children],
            Self::Mix => &[Op::Get, Op::Set],
            Self::ListMix => &[Op::Get, Op::Set, Op::Create, Op::Delete, Op::Children],
            Self::Multi => &[Op::Multi],
            Self::Ephemeral => &[Op::Create, Op::Delete],
            Self::Session => &[Op::Session],
            Self::Watch => &[Op::Event],
            Self::Connect => &[Op::Connect],
            Self::Lock => &[Op::Lock],
            Self::Election => &[Op::Election],
        }
    }

    /// Whether the keys must exist before the run.
    pub(super) const fn wants_keys(self) -> bool {
        matches!(
            self,
            Self::Get
                | Self::Set
                | Self::Exists
                | Self::Children
                | Self::Mix
                | Self::ListMix
                | Self::Multi
                | Self::Watch
        )
    }

    /// Whether `--outstanding` applies. The other workloads send one request at a time.
    pub(super) const fn pipelines(self) -> bool {
        !matches!(self, Self::Session | Self::Watch | Self::Connect | Self::Lock | Self::Election)
    }

    /// Whether the connections contend in one queue of znodes.
    pub(super) const fn is_recipe(self) -> bool {
        matches!(self, Self::Lock | Self::Election)
    }

    /// Whether the workload creates znodes below a separate parent per connection.
    pub(super) const fn wants_parents(self) -> bool {
        matches!(self, Self::Create | Self::ListMix | Self::Ephemeral | Self::Session)
    }
}

/// Fails if the command line has an option that its workload does not use.
pub(crate) fn reject_unused_options(matches: &ArgMatches) -> Result<(), clap::Error> {
    let Some(&workload) = matches.get_one::<Workload>("workload") else { return Ok(()) };
    let chooses_keys = workload.wants_keys() && workload != Workload::Watch;
    let options = [
        ("connections", workload != Workload::Watch),
        ("outstanding", workload.pipelines()),
        ("data", workload != Workload::Connect),
        ("keys", chooses_keys || workload == Workload::Delete),
        ("distribution", chooses_keys),
        ("seed", chooses_keys),
        ("write_percent", workload == Workload::Mix),
        ("multi_ops", workload == Workload::Multi),
        ("children", workload == Workload::Children),
        ("watchers", workload == Workload::Watch),
    ];
    let is_given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    let Some((id, _)) = options.into_iter().find(|&(id, is_used)| !is_used && is_given(id)) else { return Ok(()) };
    let problem = format!("the workload {} does not use --{}: omit it\n", workload.name(), id.replace('_', "-"));
    Err(clap::Error::raw(ErrorKind::ArgumentConflict, problem))
}

/// The children of the keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lists {
    /// This many keys have children, from the first one on.
    pub(super) keys: u32,
    pub(super) children: u32,
    /// The number of letters before the digits of a child's name.
    pub(super) letters: usize,
}

/// The options of one benchmark run.
#[derive(Args, Clone, Debug)]
pub(super) struct LoadArgs {
    /// The workload to run.
    #[arg(value_enum, value_name = "WORKLOAD")]
    pub(super) workload: Workload,

    /// The connect string. `load` takes it from `BenchArgs::servers`.
    #[arg(skip)]
    pub(super) hosts: String,

    /// Number of connections, each with its own session. They are spread over the servers.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = count_in(1..=1_000_000), help_heading = "Load")]
    pub(super) connections: u32,

    /// Maximum number of requests in flight per connection.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = count_in(1..=1_000_000), help_heading = "Load")]
    pub(super) outstanding: u32,

    /// Total requests per second (default: as fast as the server responds). A list such as 5k,10k,20k makes one run
    /// for each rate. For watch, it is the rate of the writes.
    #[arg(long = "rate", value_name = "N,...", value_delimiter = ',', value_parser = parse_rate, help_heading = "Load")]
    pub(super) rates: Vec<f64>,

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
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = count_in(0..=64 << 20), help_heading = "Work")]
    pub(super) data: u32,

    /// Number of znodes to use (default: 1000, or 100000 for delete).
    #[arg(long, value_name = "N", value_parser = count_in(1..=100_000_000), help_heading = "Work")]
    pub(super) keys: Option<u32>,

    /// How the znode for each request is chosen.
    #[arg(long, value_enum, default_value = "uniform", help_heading = "Work")]
    pub(super) distribution: Distribution,

    /// For mix: percentage of writes.
    #[arg(long, value_name = "P", default_value_t = 10, value_parser = count_in(0..=100), help_heading = "Work")]
    pub(super) write_percent: u32,

    /// For the multi workload: number of setData operations per request.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = count_in(1..=10_000), help_heading = "Work")]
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
    #[arg(conflicts_with_all = ["rates", "duration", "warm_up", "name", "json", "hgrm", "hlog", "server_stages"])]
    pub(super) prepare_only: bool,

    /// Name of the run in reports.
    #[arg(long, value_name = "LABEL", help_heading = "Result")]
    pub(super) name: Option<String>,

    /// Print the result as JSON, and the table to standard error. With several rates, it is a list of results.
    #[arg(long, help_heading = "Result")]
    pub(super) json: bool,

    /// Write percentile files of HdrHistogram: PREFIX.hgrm, and PREFIX-OPERATION.hgrm if there are several operations.
    /// With several rates, the prefix is PREFIX-RATE.
    #[arg(long, value_name = "PREFIX", help_heading = "Result")]
    pub(super) hgrm: Option<PathBuf>,

    /// Write an interval log of HdrHistogram, with one histogram of nanoseconds for each second.
    #[arg(long, value_name = "FILE", help_heading = "Result")]
    pub(super) hlog: Option<PathBuf>,

    /// Show the time that requests spend in each server stage (zk_stage_* in mntr, read before and after the run).
    #[arg(long, help_heading = "Result")]
    pub(super) server_stages: bool,

    /// Print only the result, without progress.
    #[arg(short, long, help_heading = "Result")]
    pub(super) quiet: bool,
}

impl LoadArgs {
    /// The name of the run in reports.
    pub(super) fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.workload.name())
    }

    /// The options of each run: one for each rate, or one for the closed loop.
    pub(super) fn runs(&self) -> Vec<Self> {
        let run = |at: usize| Self {
            rates: self.rates.get(at).copied().into_iter().collect(),
            reuse: self.reuse || (self.keep && at > 0),
            ..self.clone()
        };
        (0..self.rates.len().max(1)).map(run).collect()
    }

    /// The fixed rate of one of the [`Self::runs`].
    pub(super) fn rate(&self) -> Option<f64> {
        self.rates.first().copied()
    }

    /// How many counted operations one request of the fixed rate causes.
    pub(super) fn operations_per_request(&self) -> u64 {
        if self.workload == Workload::Watch { self.watchers.into() } else { 1 }
    }

    /// Total number of connections.
    pub(super) const fn connections(&self) -> u32 {
        match self.workload {
            Workload::Watch => self.watchers + 1,
            _ => self.connections,
        }
    }

    /// Number of znodes to prepare.
    pub(super) const fn key_count(&self) -> u32 {
        match self.workload {
            Workload::Watch => 1,
            Workload::Delete => match self.keys {
                Some(keys) => keys,
                None => 100_000,
            },
            _ => match self.keys {
                Some(keys) => keys,
                None => 1000,
            },
        }
    }

    pub(super) const fn lists(&self) -> Lists {
        match self.workload {
            Workload::ListMix => Lists { keys: 1, children: 100, letters: 50 - DIGITS },
            Workload::Children => Lists { keys: self.key_count(), children: self.children, letters: 1 },
            _ => Lists { keys: 0, children: self.children, letters: 1 },
        }
    }

    /// Returns the options of this run as JSON, to be recorded in the result file.
    pub(super) fn to_json(&self) -> Value {
        json!({
            "hosts": self.hosts,
            "connections": self.connections(),
            "outstanding": if self.workload.pipelines() { self.outstanding } else { 1 },
            "rate": self.rate(),
            "duration_s": self.duration.as_secs_f64(),
            "warm_up_s": self.warm_up.as_secs_f64(),
            "threads": self.threads,
            "data": self.data,
            "keys": self.key_count(),
            "distribution": self.distribution.to_possible_value().map(|value| value.get_name().to_owned()),
            "write_percent": self.write_percent,
            "multi_ops": self.multi_ops,
            "children": self.lists().children,
            "watchers": self.watchers,
            "seed": self.seed,
            "root": self.root,
            "keep": self.keep,
            "reuse": self.reuse,
        })
    }
}
