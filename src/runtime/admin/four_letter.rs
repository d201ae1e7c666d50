//! Four-letter commands, such as `ruok`. A client sends one as the first four bytes of a connection, where the server
//! otherwise expects the length of a connect request.
//!
//! Sources: Apache's `FourLetterCommands` (names, codes, whitelist) and `NIOServerCnxn.checkFourLetterWord`.

use std::collections::BTreeSet;

/// A four-letter command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FourLetterCommand {
    /// Our own: where the admin port is.
    Admp,
    /// From ClickHouse Keeper: the version of its API.
    Apiv,
    /// From ClickHouse Keeper: takes a snapshot.
    Csnp,
    /// From ClickHouse Keeper: the feature flags.
    Ftfl,
    /// From ClickHouse Keeper: how far the log and the snapshots reach.
    Lgif,
    /// The configuration.
    Conf,
    /// All connections in detail.
    Cons,
    /// Resets the connections' statistics.
    Crst,
    /// Sizes of the data directories.
    Dirs,
    /// Sessions and their ephemeral nodes.
    Dump,
    /// Details of the server's runtime environment.
    Envi,
    /// The trace mask.
    Gtmk,
    /// The most recent digests of the tree.
    Hash,
    /// Whether the server is read-only.
    Isro,
    /// All metrics, for monitoring.
    Mntr,
    /// Asks the leader to transfer its leadership to this member, as in ClickHouse Keeper.
    Rqld,
    /// Checks whether the server is alive.
    Ruok,
    /// Resets the server's statistics.
    Srst,
    /// Server status without the list of client connections.
    Srvr,
    /// Server status with the list of client connections.
    Stat,
    /// Sets the trace mask. The new mask follows the command as eight bytes.
    Stmk,
    /// Watches by session.
    Wchc,
    /// Watches by path.
    Wchp,
    /// Watch counts.
    Wchs,
    /// Makes this leader transfer its leadership, as in ClickHouse Keeper.
    Ydld,
    /// Sent by telnet when the user interrupts it. If whitelisted, it closes the connection without a response.
    TelnetClose,
}

/// All commands.
pub const ALL_COMMANDS: [FourLetterCommand; 26] = [
    FourLetterCommand::Admp,
    FourLetterCommand::Apiv,
    FourLetterCommand::Csnp,
    FourLetterCommand::Ftfl,
    FourLetterCommand::Lgif,
    FourLetterCommand::Conf,
    FourLetterCommand::Cons,
    FourLetterCommand::Crst,
    FourLetterCommand::Dirs,
    FourLetterCommand::Dump,
    FourLetterCommand::Envi,
    FourLetterCommand::Gtmk,
    FourLetterCommand::Hash,
    FourLetterCommand::Isro,
    FourLetterCommand::Mntr,
    FourLetterCommand::Rqld,
    FourLetterCommand::Ruok,
    FourLetterCommand::Srst,
    FourLetterCommand::Srvr,
    FourLetterCommand::Stat,
    FourLetterCommand::Stmk,
    FourLetterCommand::Wchc,
    FourLetterCommand::Wchp,
    FourLetterCommand::Wchs,
    FourLetterCommand::Ydld,
    FourLetterCommand::TelnetClose,
];

/// The length in bytes of the argument that follows [`FourLetterCommand::Stmk`]. The argument is a big-endian 64-bit
/// mask.
pub const STMK_ARGUMENT_LEN: usize = 8;

impl FourLetterCommand {
    /// Parses a command. Use it only on the first four bytes of a connection; later frames always start with a length.
    pub fn parse(bytes: [u8; 4]) -> Option<Self> {
        ALL_COMMANDS.into_iter().find(|command| command.bytes() == bytes)
    }

    /// Whether the command moves the leadership, or writes to the disk.
    const fn is_disruptive(self) -> bool {
        matches!(self, Self::Ydld | Self::Rqld | Self::Csnp)
    }

    /// The command's four bytes.
    pub const fn bytes(self) -> [u8; 4] {
        match self {
            Self::Admp => *b"admp",
            Self::Apiv => *b"apiv",
            Self::Csnp => *b"csnp",
            Self::Ftfl => *b"ftfl",
            Self::Lgif => *b"lgif",
            Self::Conf => *b"conf",
            Self::Cons => *b"cons",
            Self::Crst => *b"crst",
            Self::Dirs => *b"dirs",
            Self::Dump => *b"dump",
            Self::Envi => *b"envi",
            Self::Gtmk => *b"gtmk",
            Self::Hash => *b"hash",
            Self::Isro => *b"isro",
            Self::Mntr => *b"mntr",
            Self::Rqld => *b"rqld",
            Self::Ruok => *b"ruok",
            Self::Srst => *b"srst",
            Self::Srvr => *b"srvr",
            Self::Stat => *b"stat",
            Self::Stmk => *b"stmk",
            Self::Wchc => *b"wchc",
            Self::Wchp => *b"wchp",
            Self::Wchs => *b"wchs",
            Self::Ydld => *b"ydld",
            Self::TelnetClose => [0xff, 0xf4, 0xff, 0xfd],
        }
    }

    /// The command's name, as it is written in `4lw.commands.whitelist`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Admp => "admp",
            Self::Apiv => "apiv",
            Self::Csnp => "csnp",
            Self::Ftfl => "ftfl",
            Self::Lgif => "lgif",
            Self::Conf => "conf",
            Self::Cons => "cons",
            Self::Crst => "crst",
            Self::Dirs => "dirs",
            Self::Dump => "dump",
            Self::Envi => "envi",
            Self::Gtmk => "gtmk",
            Self::Hash => "hash",
            Self::Isro => "isro",
            Self::Mntr => "mntr",
            Self::Rqld => "rqld",
            Self::Ruok => "ruok",
            Self::Srst => "srst",
            Self::Srvr => "srvr",
            Self::Stat => "stat",
            Self::Stmk => "stmk",
            Self::Wchc => "wchc",
            Self::Wchp => "wchp",
            Self::Wchs => "wchs",
            Self::Ydld => "ydld",
            Self::TelnetClose => "telnet close",
        }
    }
}

/// The enabled commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Whitelist(BTreeSet<FourLetterCommand>);

impl Whitelist {
    /// Parses `4lw.commands.whitelist`: comma-separated names, or `*` for all. Unknown names are ignored. `srvr` is
    /// always allowed because zkServer.sh uses it. `isro` is allowed in read-only mode because clients use it.
    /// `admp` is always allowed, so that the command line needs only a connect string.
    ///
    /// `ydld`, `rqld` and `csnp` must be named. Many files for Apache have `*`, and do not mean that any client may depose
    /// the leader or fill the disk.
    pub fn parse(list: Option<&str>, read_only_mode: bool) -> Self {
        let mut commands = BTreeSet::from([FourLetterCommand::Admp, FourLetterCommand::Srvr]);
        if read_only_mode {
            commands.insert(FourLetterCommand::Isro);
        }
        for name in list.unwrap_or_default().split(',').map(str::trim) {
            if name == "*" {
                commands.extend(ALL_COMMANDS.into_iter().filter(|command| !command.is_disruptive()));
            }
            commands.extend(ALL_COMMANDS.into_iter().filter(|command| command.name() == name));
        }
        Self(commands)
    }

    /// Whether the command is enabled.
    pub fn allows(&self, command: FourLetterCommand) -> bool {
        self.0.contains(&command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_letter_commands_are_parsed_from_their_bytes() {
        assert_eq!(FourLetterCommand::parse(*b"ruok"), Some(FourLetterCommand::Ruok));
        assert_eq!(FourLetterCommand::parse([0xff, 0xf4, 0xff, 0xfd]), Some(FourLetterCommand::TelnetClose));
        assert_eq!(FourLetterCommand::parse(*b"RUOK"), None);
        assert_eq!(FourLetterCommand::parse([0, 0, 0, 45]), None);
        for command in ALL_COMMANDS {
            assert_eq!(FourLetterCommand::parse(command.bytes()), Some(command));
        }
    }

    #[test]
    fn whitelist() {
        let default = Whitelist::parse(None, false);
        assert!(
            ALL_COMMANDS
                .into_iter()
                .all(|command| default.allows(command) == matches!(command.name(), "admp" | "srvr"))
        );
        let some = Whitelist::parse(Some(" stat , ruok,,nope"), true);
        let allowed: Vec<_> = ALL_COMMANDS.into_iter().filter(|&command| some.allows(command)).collect();
        assert_eq!(
            allowed,
            [
                FourLetterCommand::Admp,
                FourLetterCommand::Isro,
                FourLetterCommand::Ruok,
                FourLetterCommand::Srvr,
                FourLetterCommand::Stat
            ]
        );
        let all = Whitelist::parse(Some("stat, *, rqld"), false);
        assert!(
            ALL_COMMANDS.into_iter().all(|command| all.allows(command) != matches!(command.name(), "ydld" | "csnp"))
        );
    }
}
