//! The shell's command line: zkCli's single-dash options, then an optional command with its own options.

use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use zoo_runtime::client::Builder;

use crate::command::connect::ConnectArgs;

/// zkCli's default server.
const SERVER_DEFAULT: &str = "localhost:2181";

/// The session timeout that zkCli asks for.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

const AFTER_HELP: &str = "\
Options (as in zkCli, before the command; one dash or two):
  -server HOST:PORT,.../CHROOT   servers to connect to [localhost:2181]
  -timeout MILLISECONDS          session timeout [30000]
  -waitforconnection             wait until a server is available, up to the session timeout
  -r                             accept a read-only server
  -q, --quiet                    no notices, only answers, progress and errors
  --keep-going                   continue a script after a command has failed, as zkCli does
  --json                         answers as JSON, see below

TLS (-client-configuration, the properties and CLIENT_JVMFLAGS work as in zkCli):
  --tls                          connect with TLS; each of the next three options implies it
  --cacert FILE                  PEM file with the trusted CA certificates [those of the system]
  --cert FILE                    PEM file with the client's certificate, and its private key unless --key is given
  --key FILE                     PEM file with the private key
  --no-hostname-check            accept a trusted certificate that is for another host name
  -client-configuration FILE     properties such as zookeeper.client.secure=true, zookeeper.ssl.trustStore.location
  -D KEY=VALUE                   one such property

Login (the section Client of a JAAS file in CLIENT_JVMFLAGS works as in zkCli):
  --auth digest:USER:PASSWORD    like the command addauth; the variable ZOO_AUTH keeps the password out of the process list
  --auth sasl:USER:PASSWORD      with SASL DIGEST-MD5
  --jaas FILE                    with the password or the Kerberos principal in the section Client of this file
  --kerberos                     with the ticket from kinit, to the service zookeeper/HOST, with HOST as in -server
  --kerberos-service NAME        the same with another service, or with a whole principal such as zk/_HOST@REALM

Output: answers go to standard output, notices and errors to standard error. The exit code is 1 if the command failed, and 127 if there is no such command. A script on standard input stops at its first failure. `help COMMAND` explains a command.

JSON: with --json, each command writes one line, an object with its name in \"command\". If it failed, the object has \"error\":
{\"message\", \"code\", \"name\"}, with ZooKeeper's number and name of the error, or null for errors that have none. Otherwise:
  create                         path
  get                            path, data, data_base64, stat
  set, setAcl, stat              path, stat
  ls                             path, children, stat; with -R path, paths
  getAcl                         path, acl: [{scheme, id, perms}], stat
  getAllChildrenNumber           path, number
  getEphemerals, lsr, find       path, paths
  du                             path, subtrees: [{path, bytes, znodes}]
  savetree; loadtree             path, znodes, ephemerals; path, created, changed
  difftree                       differences: [{path, kinds: [only_first, only_second, data or acl]}]
  lock; watch                    path, exit_code; path, after one line for each event, with -d also data, data_base64, stat
  listquota                      path, limits, used: {count, bytes, countHardLimit, byteHardLimit}
  config, reconfig               config, stat; config -c version, servers
  whoami                         identities: [{scheme, id}]
  version; help; history         version; usage; lines
  printwatches                   on
All other commands add nothing. \"data\" is null if the data is null or not UTF-8. \"stat\" has ZooKeeper's names: czxid, mzxid, pzxid and
ephemeralOwner are strings like 0x1f, ctime and mtime are milliseconds since 1970. A watch event is a line with \"event\", \"path\"
and \"zxid\". Later versions may add fields.

Examples:
  zoo-server shell -server zk1:2181,zk2:2181 ls /
  zoo-server shell --cacert ca.pem --cert client.pem -server zk1:2281 get /app
  zoo-server shell -q --json get /app | jq -r .data
  zoo-server shell create -p -f config.json /app/config
  zoo-server shell lock /locks/report -- ./report.sh";

/// Interactive shell with zkCli's commands.
///
/// If no command is given, the shell reads commands from the terminal or from standard input. `help` lists the
/// available commands.
#[derive(Args, Clone, Debug, Default)]
#[command(override_usage = "zoo-server shell [OPTIONS] [COMMAND [ARGUMENTS]...]", after_help = AFTER_HELP)]
pub struct ShellArgs {
    /// Options and an optional command, described below. If a command is given, the shell runs it and exits.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS AND COMMAND")]
    pub words: Vec<String>,
}

/// The parsed command line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Invocation {
    pub(super) server: String,
    pub(super) timeout: Duration,
    pub(super) read_only: bool,
    pub(super) wait_for_connection: bool,
    pub(super) quiet: bool,
    pub(super) json: bool,
    pub(super) keep_going: bool,
    pub(super) connect: ConnectArgs,
    /// The command to run. If it is empty, the shell is interactive.
    pub(super) command: Vec<String>,
}

impl Invocation {
    /// Parses like `ZooKeeperMain`: options come first, and the first word without a dash starts the command. Unlike
    /// `ZooKeeperMain`, this rejects unknown options. Options may have one or two dashes.
    pub(super) fn parse(words: &[String]) -> Result<Self, String> {
        let mut invocation = Self {
            server: SERVER_DEFAULT.to_owned(),
            timeout: TIMEOUT_DEFAULT,
            read_only: false,
            wait_for_connection: false,
            quiet: false,
            json: false,
            keep_going: false,
            connect: ConnectArgs::default(),
            command: Vec::new(),
        };
        // The options that all commands share. Their own parser gets them in its spelling.
        let (parser, mut shared) = (ConnectArgs::augment_args(Command::new("shell").no_binary_name(true)), Vec::new());
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let Some(option) = word.strip_prefix('-') else {
                invocation.command = std::iter::once(word).chain(words).cloned().collect();
                break;
            };
            let option = option.strip_prefix('-').unwrap_or(option);
            // Unlike zkCli, also accept a value that is attached to its option: --server=host:port, -Dkey=value.
            let (option, attached) = match option.split_once('=') {
                _ if option.len() > 1 && option.starts_with('D') => ("D", Some(&option[1..])),
                Some((option, value)) => (option, Some(value)),
                None => (option, None),
            };
            let mut value = || match attached {
                Some(value) => Ok(value),
                None => words
                    .next()
                    .map(String::as_str)
                    .ok_or_else(|| format!("Error: no argument found for option {word}")),
            };
            let is_named = |arg: &&clap::Arg| arg.get_long().map_or(option == "D", |long| long == option);
            match parser.get_arguments().find(is_named) {
                Some(_) if option == "D" => shared.push(format!("-D{}", value()?)),
                Some(arg) if arg.get_action().takes_values() => shared.push(format!("--{option}={}", value()?)),
                Some(_) => shared.push(format!("--{option}")),
                None => invocation.set(option, value)?.ok_or_else(|| {
                    format!("Error: unknown option -{option}; zoo-server shell --help lists all options")
                })?,
            }
        }
        let matches = parser.args_override_self(true).try_get_matches_from(shared);
        invocation.connect =
            matches.and_then(|all| ConnectArgs::from_arg_matches(&all)).map_err(|it| it.to_string())?;
        invocation.take_json_option();
        Ok(invocation)
    }

    /// A client for these servers, with the shell's options.
    pub(super) fn client(&self, servers: &str) -> Result<Builder, String> {
        let builder = self.connect.credentials()?.client(servers);
        Ok(builder.session_timeout(self.timeout).connect_timeout(self.timeout).allow_read_only(self.read_only))
    }

    /// Sets one option. Returns `Ok(None)` if there is no such option.
    fn set<'a>(
        &mut self,
        option: &str,
        mut value: impl FnMut() -> Result<&'a str, String>,
    ) -> Result<Option<()>, String> {
        match option {
            "server" => self.server = value()?.to_owned(),
            "timeout" => {
                let text = value()?;
                let timeout_ms = text.parse::<u32>().ok().filter(|timeout_ms| *timeout_ms > 0);
                let timeout_ms = timeout_ms.ok_or_else(|| format!("Error: not a timeout in milliseconds: {text}"))?;
                self.timeout = Duration::from_millis(u64::from(timeout_ms));
            }
            "r" => self.read_only = true,
            "waitforconnection" => self.wait_for_connection = true,
            "q" | "quiet" => self.quiet = true,
            "json" => self.json = true,
            "keep-going" => self.keep_going = true,
            _ => return Ok(None),
        }
        Ok(Some(()))
    }

    /// Accepts `--json` after the command too, not only before it. No command has its own `--json` option, so there is
    /// no conflict.
    fn take_json_option(&mut self) {
        let end = self.command.iter().position(|word| word == "--").unwrap_or(self.command.len());
        if let Some(at) = self.command[..end].iter().position(|word| word == "--json") {
            self.command.remove(at);
            self.json = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Invocation, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Invocation::parse(&words)
    }

    #[test]
    fn options_end_where_the_command_begins() {
        let parsed = parse("-server a:1/b -timeout 500 -r create -e /x").expect("valid arguments");
        assert_eq!(parsed.server, "a:1/b");
        assert_eq!(parsed.timeout, Duration::from_millis(500));
        assert!(parsed.read_only);
        assert!(!parsed.wait_for_connection);
        assert_eq!(parsed.command, ["create", "-e", "/x"]);
        assert_eq!(parse("").expect("no arguments are required").server, SERVER_DEFAULT);
    }

    #[test]
    fn options_of_tls_and_output() {
        let line = "-q --json --cacert ca.pem -client-configuration c -Dzookeeper.client.secure=true -D a=b=c --server=x:1 ls /";
        let parsed = parse(line).expect("valid arguments");
        assert!(parsed.quiet && parsed.json);
        assert_eq!(parsed.connect.cacert.as_deref(), Some("ca.pem".as_ref()));
        assert_eq!(parsed.connect.client_configuration.as_deref(), Some("c".as_ref()));
        let own = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(parsed.connect.properties, [own("zookeeper.client.secure", "true"), own("a", "b=c")]);
        assert_eq!((parsed.server.as_str(), parsed.command.len()), ("x:1", 2));
        let behind = parse("ls --json /").expect("valid arguments");
        assert!(behind.json && behind.command == ["ls", "/"]);
        assert!(!parse("create /a -- --json").expect("data").json);
    }

    #[test]
    fn invalid_options_are_rejected() {
        for line in ["-server", "-timeout x", "-timeout 0", "-sevrer a:1 ls /", "-D novalue ls /", "--cacert"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
