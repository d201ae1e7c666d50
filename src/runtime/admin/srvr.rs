//! Parses another server's response to `srvr`, for `zoo-server status` and the web console.

use zoo_core::ids::Zxid;

/// A server's response to `srvr` contains this text while the server has no role, for example during an election.
pub const NOT_SERVING: &str = "not currently serving requests";

/// A text from another server is cut to this many characters. Ours are shorter, unless they list dozens of voters.
pub(super) const TEXT_CHARS_MAX: usize = 500;

/// A parsed `srvr` response from a server that reports its role. A field is `None` if its line is missing or malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Srvr<'a> {
    /// The role, such as `leader` or `read-only`.
    pub mode: &'a str,
    /// The version and the build date.
    pub version: Option<&'a str>,
    /// The last applied transaction.
    pub zxid: Option<Zxid>,
    /// Open client connections, without the one that sent the command.
    pub connections: Option<u64>,
    /// The number of znodes.
    pub znodes: Option<u64>,
}

impl<'a> Srvr<'a> {
    /// Parses a response to `srvr`. Returns `None` if it has no `Mode:` line, for example because the command is not
    /// whitelisted.
    pub fn parse(text: &'a str) -> Option<Self> {
        let count = |label| field(text, label)?.parse::<u64>().ok();
        Some(Self {
            mode: field(text, "Mode: ")?,
            version: field(text, "Zookeeper version: "),
            zxid: field(text, "Zxid: ").and_then(parse_zxid),
            connections: count("Connections: ").and_then(|count| count.checked_sub(1)),
            znodes: count("Node count: "),
        })
    }
}

/// Finds the first line that starts with `label`, and returns the rest of that line. `text` is the output of a
/// four-letter command.
pub fn field<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(label))
}

/// Bounds a text from another server.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Parses a zxid such as `0x1f`.
pub(super) fn parse_zxid(text: &str) -> Option<Zxid> {
    u64::from_str_radix(text.strip_prefix("0x")?, 16).ok().map(|bits| Zxid(bits.cast_signed()))
}
