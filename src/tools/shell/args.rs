//! The shell's command line: its options, then an optional command with its own options.

use std::time::Duration;

use clap::Args;
use tracing::subscriber::{self, NoSubscriber};
use zoo_runtime::client::Builder;

use super::input;
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::election;
use crate::common::units::parse_timeout;

const AFTER_HELP: &str = "\
zkCli's spellings work too: -server, -timeout MILLISECONDS, -waitforconnection and -client-configuration.

Output: answers go to standard output, notices and errors to standard error. The exit code is 1 if the command failed, and 127 if there is no such command. A script on standard input stops at its first failure. `help COMMAND` explains a command.

JSON: with --json, each command writes one line, an object with its name in \"command\". If it failed, the object has \"error\": \
{\"message\", \"code\", \"name\"}, with ZooKeeper's number and name of the error, or null for errors that have none. Otherwise:
  create                         path, created (false if -i has found the znode)
  get                            path, data, data_base64, stat
  set, setAcl, stat              path, stat; setAcl -R path, changed
  ls                             path, children, stat; with -R path, paths
  getAcl                         path, acl: [{scheme, id, perms}], stat; with -R path, znodes: [{path, acl, stat}]
  getAllChildrenNumber           path, number
  getEphemerals, find            path, paths
  find -delete                   path, deleted, skipped: [{path, reason: changed, children, ephemeral or permission}]
  du                             path, subtrees: [{path, bytes, znodes, memory}]
  savetree; loadtree             path, znodes, ephemerals; path, created, changed
  loadtree --dry-run             also changes: {created, set, set_acl, raised_counters: [{path, to}]}
  loadtree --prune               also deleted, spared: [{path, reason}]; with --dry-run also changes.deleted, diffs, acl_diffs
  difftree                       differences: [{path, kinds: [only_first, only_second, data or acl], diff, acl_diff}]
  lock; watch                    path, exit_code; path, after one line for each event, with -d also data, data_base64, stat
  listquota                      path, limits, used: {count, bytes, countHardLimit, byteHardLimit}
  config, reconfig               config, stat; config -c version, servers
  whoami                         identities: [{scheme, id}]
  version; help; history         version; usage; lines
  printwatches                   on
All other commands add nothing. \"data\" is null if the data is null or not UTF-8. \"stat\" has ZooKeeper's names: czxid, mzxid, pzxid and \
ephemeralOwner are strings like 0x1f, ctime and mtime are milliseconds since 1970. A watch event is a line with \"event\", \"path\" \
and \"zxid\". Later versions may add fields.

Examples:
  zoo-server shell --server zk1:2181,zk2:2181 ls /
  zoo-server shell --cacert ca.pem --cert client.pem --server zk1:2281 get /app
  zoo-server shell --json get /app | jq -r .data
  zoo-server shell get --raw /app/logo > logo.png
  zoo-server shell create -p -f config.json /app/config
  zoo-server shell find /jobs -mindepth 1 -mtime +7d -delete
  zoo-server shell lock /locks/report -- ./report.sh";

/// Interactive shell with zkCli's commands.
///
/// If no command is given, the shell reads commands from the terminal or from standard input. `help` lists the
/// available commands.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
#[command(after_help = AFTER_HELP)]
pub struct ShellArgs {
    /// A command with its arguments. The shell runs it and exits. `help` lists the commands.
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub(super) command: Vec<String>,

    #[command(flatten)]
    pub(super) servers: ServerArgs,

    /// The session timeout to ask for.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_timeout)]
    session_timeout: Duration,

    /// Wait until a server is available, up to the session timeout.
    #[arg(long)]
    pub(super) wait_for_connection: bool,

    /// Accept a read-only server.
    #[arg(long, short = 'r')]
    read_only: bool,

    /// Continue a script after a command has failed.
    #[arg(long)]
    pub(super) keep_going: bool,

    /// Write nothing to standard error unless a command fails.
    #[arg(long, short = 'q')]
    pub(super) quiet: bool,

    /// Print one JSON object per line.
    #[arg(long)]
    pub(super) json: bool,

    /// For zkCli.sh: print zkCli's greetings and events, ignore the arguments that it ignores, and continue after a failure.
    #[arg(long, hide = true)]
    pub(super) zkcli: bool,

    #[command(flatten)]
    connect: ConnectArgs,
}

impl ShellArgs {
    pub(super) fn server(&self) -> String {
        match self.servers.named() {
            // A certificate or a Kerberos principal may rely on zkCli's default name.
            None if self.zkcli => "localhost:2181".to_owned(),
            _ => self.servers.connect_string(),
        }
    }

    /// A client for these servers, with the shell's options.
    pub(super) fn client(&self, servers: &str) -> Result<Builder, String> {
        let read = || if self.zkcli { self.connect.zkcli_credentials() } else { self.connect.credentials() };
        let credentials = if self.quiet { subscriber::with_default(NoSubscriber::new(), read) } else { read() };
        let builder = credentials?.client(servers).allow_read_only(self.read_only);
        let wait_max = election::WAIT_MAX.min(self.session_timeout);
        let builder = election::patient(builder, move || wait_max.min(input::patience()));
        Ok(builder.session_timeout(self.session_timeout).connect_timeout(self.session_timeout))
    }

    /// Accepts `--json` after the command too, not only before it. No command has its own `--json` option, so there is
    /// no conflict.
    pub(super) fn take_json_option(mut self) -> Self {
        let end = self.command.iter().position(|word| word == "--").unwrap_or(self.command.len());
        if let Some(at) = self.command[..end].iter().position(|word| word == "--json") {
            self.command.remove(at);
            self.json = true;
        }
        self
    }
}
