//! Defines the subcommands, flags and help texts of `zoo-server`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum, ValueHint};
use zoo_core::ids::Zxid;

use super::backup::BackupCommand;
use super::certs::CertsArgs;
use super::configure::ConfigArgs;
use super::dev::DevArgs;
use super::end_session::EndSessionArgs;
use super::limit::LimitArgs;
use super::log_level::LogLevelArgs;
use super::purge::PurgeArgs;
use super::sessions::SessionArgs;
use super::survey::SurveyArgs;
use super::top::TopArgs;
use super::transfer::TransferArgs;
use crate::bench::BenchArgs;
use crate::common::log_args::LogArgs;
use crate::common::setting::parse_setting;
use crate::common::units::{parse_duration, parse_zxid};
use crate::shell::ShellArgs;

const AFTER_HELP: &str = "\
Examples:
  zoo-server                              # 127.0.0.1:2181, data in ./data
  zoo-server dev --members 3              # an ensemble to try things out
  zoo-server run zoo.cfg                  # replace an Apache server
  zoo-server run 2181 /var/lib/zoo        # client port and data folder
  zoo-server run -D clientPort=0 --check  # print the effective configuration
  zoo-server shell --server zk1:2181 ls /
  zoo-server status                       # roles and health of an ensemble
  zoo-server top                          # who causes the load
  zoo-server bench mix --rate 20k         # throughput and latency
  zoo-server backup list s3://bucket/zk   # what an archive can restore
  zoo-server log verify data              # check the log for damage and gaps

Every command that connects takes --server with an application's connect string. The variable ZOO_CONNECT is its \
default, as in ZOO_CONNECT=zk1:2181,zk2:2181,zk3:2181.

A running server has a web console at http://HOST:8080/ (admin.serverPort). The same port serves \
/commands, /metrics, /health/live and /health/ready.

Exit codes:
  0  success, or clean shutdown
  1  failure at runtime, or a command found a problem
  2  invalid command line or configuration
  3  the data folder cannot be used; for `status`, no quorum or no server
  4  the admin port cannot be opened; for `status`, it cannot tell";

/// A coordination server that every ZooKeeper client can use unchanged.
#[derive(Clone, Debug, Parser)]
#[command(name = "zoo-server", version, after_help = AFTER_HELP, max_term_width = 120)]
pub(super) struct Cli {
    #[command(flatten)]
    pub(super) log: LogArgs,

    /// The subcommand; `run` by default.
    #[command(subcommand)]
    pub(super) command: Option<Command>,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum Command {
    /// Start the server.
    Run(RunArgs),
    /// Run an ensemble on this machine, to try things out.
    Dev(DevArgs),
    /// Interactive shell with zkCli's commands.
    Shell(ShellArgs),
    /// Show whether a server or an ensemble is healthy.
    Status(StatusArgs),
    /// Show which clients, paths and operations cause the load.
    Top(TopArgs),
    /// Limit the requests or bytes per second of one client.
    Limit(LimitArgs),
    /// Move the leadership to another member, without an election.
    Transfer(TransferArgs),
    /// End a client's session, and so free its locks.
    EndSession(EndSessionArgs),
    /// Change the log level of running servers for a while.
    LogLevel(LogLevelArgs),
    /// Measure the throughput and latency of any ZooKeeper server.
    Bench(Box<BenchArgs>),
    /// Import the data of an Apache ZooKeeper server.
    ///
    /// `run` does this automatically at the first start.
    Import(ImportArgs),
    /// Write a stopped server's data in Apache ZooKeeper's format.
    Export(ExportArgs),
    /// Back up the data, and restore it as it was at any time.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Set a stopped member's data aside, so that it takes the leader's.
    Discard(DiscardArgs),
    /// Continue from the survivors after a quorum is lost for good.
    Recover(RecoverArgs),
    /// Fill the gaps in a stopped server's log from an archive or a copy.
    Repair(RepairArgs),
    /// Remove old snapshots and log segments. The server may be running.
    Purge(PurgeArgs),
    /// Create a CA, certificates and the zoo.cfg lines for TLS.
    Certs(CertsArgs),
    /// Inspect and verify the transaction log.
    #[command(subcommand)]
    Log(LogCommand),
    /// Inspect and verify snapshots.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Generate a dashboard, alert rules, completions or man pages.
    #[command(subcommand)]
    Generate(GenerateCommand),
}

const STATUS_AFTER_HELP: &str = "\
The command finds the other members and their admin ports. It also works with Apache ZooKeeper.

Examples:
  zoo-server status --server zk1:2181,zk2:2181,zk3:2181
  zoo-server status --json | jq -r .verdict
  zoo-server status --can-stop 2 --wait && systemctl restart zoo-server

Exit codes:
  0  healthy; with --can-stop: yes
  1  degraded: clients can write, but a server is down, not ready or has a warning; with --can-stop: no
  2  invalid command line
  3  unavailable: clients cannot write, or the named servers are down
  4  unknown: the answer depends on members that cannot be found or asked";

/// Options of `status`.
#[derive(Args, Clone, Debug)]
#[command(after_help = STATUS_AFTER_HELP)]
pub(super) struct StatusArgs {
    /// Query the server on this machine that this zoo.cfg configures. With --alone, only its client port is asked.
    #[arg(long, value_name = "ZOO_CFG", conflicts_with = "server")]
    pub(super) config: Option<PathBuf>,

    /// Judge only the named servers, and do not look for other members.
    #[arg(long, conflicts_with = "can_stop")]
    pub(super) alone: bool,

    /// Answer whether the ensemble keeps its quorum without the member that has this id.
    #[arg(long, value_name = "ID")]
    pub(super) can_stop: Option<i64>,

    /// Repeat until the exit code would be 0. Give up after 5 minutes, or after DURATION, such as 90s.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "5m")]
    #[arg(value_parser = parse_duration)]
    pub(super) wait: Option<Duration>,

    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub(super) json: bool,

    #[command(flatten)]
    pub(super) survey: SurveyArgs,
}

/// Subcommands of `generate`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum GenerateCommand {
    /// Print a Grafana dashboard as JSON. Load it with Dashboards > New > Import, or provision it as a file.
    Dashboard,
    /// Print Prometheus alert rules as YAML. Save them, and list the file under `rule_files` in prometheus.yml.
    Alerts,
    /// Print the completion script for a shell.
    #[command(after_help = "Example:\n  source <(zoo-server generate completions bash)")]
    Completions {
        /// The shell that will load the script.
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command.
    Man {
        /// The folder for the pages. It is created if it is missing.
        #[arg(value_hint = ValueHint::DirPath)]
        folder: PathBuf,
    },
}

/// Subcommands of `log`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum LogCommand {
    /// Print all transactions in order, including damaged regions and the records after them.
    Dump(LogDumpArgs),
    /// Check every file for damage, and the log for gaps. Exits with 1 if a check fails.
    Verify(InspectArgs),
}

/// Subcommands of `snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub(super) enum SnapshotCommand {
    /// Print the contents of a snapshot, or of the newest snapshot in a folder.
    Dump(SnapshotDumpArgs),
    /// Check snapshots for damage. Exits with 1 if one is damaged or incomplete.
    Verify(InspectArgs),
}

/// The files to inspect. The inspection does not change or lock them, so it is safe while a server is running.
#[derive(Args, Clone, Debug)]
pub(super) struct InspectArgs {
    /// A data folder, or one file in it. Use dataDir, or dataLogDir if the log is stored there.
    #[arg(value_name = "FOLDER | FILE", default_value = "data")]
    pub(super) path: PathBuf,

    /// Print one JSON object per line.
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  zoo-server log dump /var/lib/zookeeper --from-zxid 0x1a2 --to-zxid 0x1b0
  zoo-server log dump --json --values data | jq 'select(.op == \"create\")'")]
pub(super) struct LogDumpArgs {
    #[command(flatten)]
    pub(super) inspect: InspectArgs,

    /// The first zxid to show, as 0x1f or as a decimal number.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    pub(super) from_zxid: Option<Zxid>,

    /// The last zxid to show.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    pub(super) to_zxid: Option<Zxid>,

    /// Show the data itself, not only its length. The data is escaped, or base64-encoded in JSON output.
    #[arg(long)]
    pub(super) values: bool,

    /// Also show frames, the groups of records that were made durable together.
    #[arg(long)]
    pub(super) frames: bool,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  zoo-server snapshot dump /var/lib/zookeeper
  zoo-server snapshot dump --json data/zoo-1/snapshot.00000000000186a0 | jq 'select(.item == \"znode\").path'")]
pub(super) struct SnapshotDumpArgs {
    #[command(flatten)]
    pub(super) inspect: InspectArgs,

    /// Show data too (escaped; base64 in JSON), not only its length.
    #[arg(long)]
    pub(super) values: bool,
}

/// Options of `run`.
#[derive(Args, Clone, Debug, Default)]
#[command(
    override_usage = "zoo-server run [OPTIONS] [ZOO_CFG]\n       zoo-server run [OPTIONS] PORT DATA_DIR [TICK_TIME [MAX_CLIENT_CNXNS]]",
    after_help = RUN_AFTER_HELP
)]
pub(super) struct RunArgs {
    /// Either the path of a zoo.cfg, or a client port and a data folder. The folder may be followed by tickTime
    /// (milliseconds) and maxClientCnxns. Default: port 2181 on 127.0.0.1, data in ./data.
    #[arg(value_name = "ZOO_CFG | PORT DATA_DIR ...", num_args = 0..=4, value_hint = ValueHint::FilePath)]
    pub(super) words: Vec<String>,

    /// Set a key of zoo.cfg, or a property that Apache's server takes as -Dkey=value. Overrides the file.
    #[arg(short = 'D', long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    pub(super) settings: Vec<(String, String)>,

    /// Validate the configuration, read the data and the backup store, print the effective values and exit. Exits with 1 if
    /// there are unknown keys, if the store fails, or if a start would be refused or would lack data.
    #[arg(long)]
    pub(super) check: bool,

    /// With --check: accept keys that neither this server nor Apache's knows.
    #[arg(long, requires = "check")]
    pub(super) allow_unknown_keys: bool,

    /// With --check: print the values as one JSON object.
    #[arg(long, requires = "check")]
    pub(super) json: bool,
}

const RUN_AFTER_HELP: &str = "\
Some keys specific to this server, for zoo.cfg or -D (the configuration guide lists all):
  zoo.shards        number of shards (one for each remaining core)
  zoo.pin           bind threads to cores: auto (only to exclusive cores), true or false
  zoo.shard.cores   their cores, as 2-7,9
  zoo.replica.core  core of the replica (the first; with 2 cores the second)
  zoo.log.core      core of the log (the first with up to 4 cores, else the second)
  zoo.io            auto, io_uring or epoll (auto: io_uring if it works)
  zoo.sessionPasswords=apache
                    use Apache's session passwords; set it before you go back to Apache's server

SIGTERM, SIGINT and SIGHUP (except under nohup) shut the server down cleanly. All acknowledged writes are kept.

Examples:
  zoo-server run zoo.cfg
  zoo-server run zoo.cfg -Dzookeeper.4lw.commands.whitelist='*' -D jute.maxbuffer=0x3fffff
  zoo-server run 2181 /var/lib/zoo 2000 100";

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  # check that all data can be imported; changes nothing
  zoo-server import --check /etc/zookeeper/zoo.cfg
  # the log is damaged after this zxid: discard the rest
  zoo-server import --cut-at 0x1a2b /etc/zookeeper/zoo.cfg")]
pub(super) struct ImportArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,

    /// Read and check all data without writing anything. The exit code is 1 if anything is wrong with the data, or if
    /// it exceeds the memory quota.
    #[arg(long, conflicts_with = "preferred")]
    pub(super) check: bool,

    /// Discard all transactions after this zxid.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid)]
    pub(super) cut_at: Option<Zxid>,

    /// The folder to use if both version-2 (Apache's data) and zoo-1 (this server's data) have changed. The other
    /// folder is not deleted.
    #[arg(long = "use", value_name = "FOLDER")]
    pub(super) preferred: Option<Preferred>,
}

/// The folder in dataDir that `--use` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Preferred {
    /// The data of Apache ZooKeeper.
    #[value(name = "version-2")]
    Apache,
    /// The data of this server.
    #[value(name = "zoo-1")]
    Own,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Stop all survivors first. Without --accept and --join, the command changes nothing, and shows how far this member got. \
--accept ends all sessions, because their clients may have seen writes that are lost.

Examples:
  # on every survivor; compare the first lines
  zoo-server recover zoo.cfg
  # on the survivor that got furthest
  zoo-server recover zoo.cfg --member-list 2,4 --accept 0x70001f3a0
  # on the others; --accept prints this command
  zoo-server recover zoo.cfg --member-list 2,4 --join 0x100700a1b2c3")]
#[command(mut_group("SessionArgs", |group| group.requires("accept").conflicts_with("join")))]
pub(super) struct RecoverArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,

    /// Start a new timeline with this member's data, which must end at this zxid.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid, group = "action")]
    pub(super) accept: Option<Zxid>,

    /// Set this member's data aside, and wait for the timeline that begins at this zxid.
    #[arg(long, value_name = "ZXID", value_parser = parse_zxid, group = "action")]
    pub(super) join: Option<Zxid>,

    /// The members from now on: the id of a present one, or ID=HOST:PORT:PORT as in a server.N line. Without this
    /// option the list stays, and empty servers must replace the lost ones.
    #[arg(long = "member-list", value_name = "ID,...", requires = "action")]
    pub(super) members: Option<String>,

    /// Accept data that may lack writes which this member has acknowledged, or that has diverged.
    #[arg(long, requires = "accept", conflicts_with = "join")]
    pub(super) even_in_doubt: bool,

    /// Confirm that the lost servers cannot start again with their old data. Otherwise the command asks.
    #[arg(long, requires = "accept")]
    pub(super) yes: bool,

    #[command(flatten)]
    pub(super) sessions: SessionArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The data goes to version-2 in dataDir and dataLogDir. Apache's files that are there move to version-2.until-ZXID.

Example:
  zoo-server export /etc/zookeeper/zoo.cfg")]
pub(super) struct ExportArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

/// Options of `discard`.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Use it on a member that has diverged, or whose data is corrupted. It deletes nothing: zoo-1, Apache's version-2 and a \
staged restore get the suffix .discarded. The file myid and the member list stay. You can repeat the command.

On a standalone server, it only completes a reset: remove version-2 first.

If you cannot keep the server stopped, as in a pod, create the file `discard` in dataDir and restart the server.

Example:
  zoo-server discard /etc/zookeeper/zoo.cfg

Exit codes:
  0  success, also if there was nothing to move
  2  invalid command line or configuration, or a standalone server's version-2 is still there
  3  the server is running, or its data cannot be moved")]
pub(super) struct DiscardArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,
}

/// The arguments of `zoo-server repair`.
#[derive(Args, Clone, Debug)]
#[command(after_help = REPAIR_HELP)]
pub(super) struct RepairArgs {
    #[command(flatten)]
    pub(super) config: ConfigArgs,

    /// Another member's dataLogDir, a copy of this server's, or an archive. Repeat it to try several.
    #[arg(long, value_name = "FOLDER_OR_ARCHIVE")]
    pub(super) from: Vec<crate::store::Location>,

    /// Give up the transactions from the first damage that cannot be repaired. Acknowledged writes can be lost.
    #[arg(long)]
    pub(super) accept_loss: bool,
}

const REPAIR_HELP: &str = "\
The log's checksums prove which transactions belong into a gap, so a wrong copy does no harm. The copy may be damaged in \
other places, and its server may be running. Nothing changes unless the repair succeeds. The old files are kept as \
*.damaged. A member rarely needs this command, because it takes the leader's state by itself.";

impl RunArgs {
    /// The configuration source that the positional arguments select.
    pub(super) fn source(&self) -> Result<crate::config::Source, String> {
        use crate::config::Source;
        let number = |word: &String, what: &str| {
            word.parse::<i32>().map_err(|_| {
                format!("\"{word}\" is not a {what}: usage is PORT DATA_DIR [TICK_TIME [MAX_CLIENT_CNXNS]]")
            })
        };
        match self.words.as_slice() {
            [] => Ok(Source::Default),
            [file] => Ok(Source::File(PathBuf::from(file))),
            [port, data_dir, rest @ ..] => Ok(Source::Arguments {
                port: u16::try_from(number(port, "port")?)
                    .map_err(|_| format!("{port} is not a port: expected 0 to 65535"))?,
                data_dir: PathBuf::from(data_dir),
                tick_ms: rest.first().map(|word| number(word, "tickTime")).transpose()?,
                max_client_cnxns: rest.get(1).map(|word| number(word, "number of connections")).transpose()?,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::common::log_args::LogFormat;
    use crate::config::Source;

    fn run_args(line: &str) -> RunArgs {
        let words = ["zoo-server"].into_iter().chain(line.split_whitespace());
        match Cli::try_parse_from(words).expect("valid command line").command {
            Some(Command::Run(args)) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn no_arguments_default_to_the_run_command() {
        let cli = Cli::try_parse_from(["zoo-server"]).expect("valid command line");
        assert!(cli.command.is_none());
        assert_eq!((cli.log.log_level.as_str(), cli.log.log_format), ("info", LogFormat::Text));
        assert_eq!(RunArgs::default().source(), Ok(Source::Default));
    }

    #[test]
    fn bench_workload_accepts_tls_options() {
        let line = "zoo-server bench mix --cacert ca.pem --connections 1";
        match Cli::try_parse_from(line.split(' ')).expect("valid command line").command {
            Some(Command::Bench(args)) => assert!(args.has_load()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sources() {
        assert_eq!(run_args("run conf/zoo.cfg").source(), Ok(Source::File("conf/zoo.cfg".into())));
        assert_eq!(
            run_args("run 2181 /data 500").source(),
            Ok(Source::Arguments { port: 2181, data_dir: "/data".into(), tick_ms: Some(500), max_client_cnxns: None })
        );
        assert!(run_args("run zoo.cfg other.cfg").source().unwrap_err().contains("\"zoo.cfg\" is not a port"));
        assert!(run_args("run 70000 /data").source().unwrap_err().contains("70000 is not a port"));
        assert!(Cli::try_parse_from(["zoo-server", "run", "1", "2", "3", "4", "5"]).is_err());
    }

    #[test]
    fn settings_are_accepted_with_dash_d_and_with_set() {
        let args = run_args("run -Dzookeeper.snapCount=5 --set a=b=c -D x= zoo.cfg --log-level debug");
        let own = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(args.settings, [own("zookeeper.snapCount", "5"), own("a", "b=c"), own("x", "")]);
        assert_eq!(args.words, ["zoo.cfg"]);
        assert!(Cli::try_parse_from(["zoo-server", "run", "-D", "novalue"]).is_err());
    }
}
