//! The commands of Apache's AdminServer (`Commands`): their names, and the fields `command` and `error` that their JSON
//! responses share. `top`, `limit`, `transfer`, `end_session` and `log_level` are our own.

use super::four_letter::FourLetterCommand;
use super::json::{Fields, Json};
use crate::fields;

/// The error message that a server returns while it is starting, is stopping or has no leader.
pub const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

macro_rules! commands {
    ($($command:ident = $name:literal $(| $alias:literal)*, $four_letter:ident;)*) => {
        /// An admin command.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Command {
            $(#[doc = concat!("`", $name, "`.")] $command,)*
        }

        impl Command {
            /// All commands, sorted by name.
            pub const ALL: &[Self] = &[$(Self::$command),*];

            /// Looks up a primary name or an alias. Case matters.
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name $(| $alias)* => Some(Self::$command),)*
                    _ => None,
                }
            }

            /// The command's primary name, as opposed to an alias.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$command => $name,)*
                }
            }

            /// The four-letter command that collects the status for this admin command. Any side effect of the
            /// four-letter command also happens. For example, `stat_reset` uses `srst`, which resets the statistics.
            pub const fn four_letter(self) -> FourLetterCommand {
                match self {
                    $(Self::$command => FourLetterCommand::$four_letter,)*
                }
            }
        }
    };
}

commands! {
    Configuration = "configuration" | "conf" | "config", Ruok;
    ConnectionStatReset = "connection_stat_reset" | "crst", Crst;
    Connections = "connections" | "cons", Cons;
    Dirs = "dirs", Dirs;
    Dump = "dump", Dump;
    EndSession = "end_session", Isro;
    Environment = "environment" | "env" | "envi", Envi;
    GetTraceMask = "get_trace_mask" | "gtmk", Gtmk;
    Hash = "hash", Hash;
    InitialConfiguration = "initial_configuration" | "icfg", Conf;
    IsReadOnly = "is_read_only" | "isro", Isro;
    LastSnapshot = "last_snapshot" | "lsnp", Dirs;
    Leader = "leader" | "lead", Srvr;
    Limit = "limit", Isro;
    LogLevel = "log_level", Isro;
    Monitor = "monitor" | "mntr", Mntr;
    ObserverConnectionStatReset = "observer_connection_stat_reset" | "orst", Srvr;
    Observers = "observers" | "obsr", Srvr;
    Restore = "restore" | "rest", Isro;
    Ruok = "ruok", Ruok;
    ServerStats = "server_stats" | "srvr", Srvr;
    SetTraceMask = "set_trace_mask" | "stmk", Stmk;
    ShedConnections = "shed_connections" | "shed", Isro;
    Snapshot = "snapshot" | "snap", Dump;
    StatReset = "stat_reset" | "srst", Srst;
    Stats = "stats" | "stat", Stat;
    SystemProperties = "system_properties" | "sysp", Conf;
    Top = "top", Gtmk;
    Transfer = "transfer", Isro;
    VotingView = "voting_view", Conf;
    WatchSummary = "watch_summary" | "wchs", Wchs;
    Watches = "watches" | "wchc", Wchc;
    WatchesByPath = "watches_by_path" | "wchp", Wchp;
    ZabState = "zabstate", Srvr;
}

impl Command {
    /// Whether the command fails with [`NOT_SERVING`] on a member without a leader.
    ///
    /// Unlike in Apache, `restore` works without a leader. An operator restores an ensemble one member at a time, and
    /// restored members do not form a quorum with unrestored ones. The last members therefore have no leader when the
    /// operator restores them.
    pub const fn needs_serving(self) -> bool {
        !matches!(
            self,
            Self::EndSession
                | Self::Environment
                | Self::GetTraceMask
                | Self::Limit
                | Self::LogLevel
                | Self::Restore
                | Self::SetTraceMask
                | Self::SystemProperties
                | Self::Top
                | Self::Transfer
                | Self::ZabState
        )
    }

    /// Whether the command has an effect besides its response.
    pub const fn has_effect(self) -> bool {
        matches!(
            self,
            Self::ConnectionStatReset
                | Self::EndSession
                | Self::Limit
                | Self::LogLevel
                | Self::ObserverConnectionStatReset
                | Self::Restore
                | Self::SetTraceMask
                | Self::Snapshot
                | Self::ShedConnections
                | Self::StatReset
                | Self::Transfer
        )
    }

    /// The JSON body of a successful response. `own` holds the fields that are specific to this command.
    pub fn success(self, mut own: Fields) -> String {
        own.extend(fields!["command" => self.name(), "error" => Json::Null]);
        Json::Object(own).to_string()
    }

    /// The body of the response to a command that ran but failed, for example because of an invalid parameter.
    pub fn failure(self, error: &str) -> String {
        Json::Object(fields!["error" => error, "command" => self.name()]).to_string()
    }
}

/// The body of a response to a command that did not run. `name` is the name or alias in the request.
pub fn refusal(name: &str, error: &str) -> String {
    Json::Object(fields!["command" => name, "error" => error]).to_string()
}

/// The HTML list of all commands, with links of the form `path/name`. `path` is not escaped, so it must not contain
/// characters that are special in HTML.
pub fn index(path: &str) -> String {
    let link = |command: &Command| format!("<a href=\"{path}/{0}\">{0}</a>\n<br/>\n", command.name());
    Command::ALL.iter().map(link).collect()
}
