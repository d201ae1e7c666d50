//! The startup options of the console.

use std::collections::BTreeMap;

use zoo_core::ids::ServerId;
use zoo_core::quorum::HostPort;

/// The options of the console.
#[derive(Clone, Debug)]
pub struct Options {
    /// The console's own settings, from the keys `admin.console.*`.
    pub policy: Policy,
    /// The maximum size of a request, in bytes (`jute.maxbuffer`).
    pub request_bytes_max: usize,
}

/// The keys `admin.console.*`.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// Whether the tree browser is enabled.
    pub may_browse: bool,
    /// Whether the tree browser can change znodes.
    pub may_write: bool,
    /// Additional host names, in lower case, that a browser may use to reach the tree browser. A leading `*` matches
    /// any prefix, as in `*.example.com`.
    pub hosts: Vec<String>,
    /// The addresses at which the console queries the status of other members. For a member without an entry, the
    /// console uses a default address.
    pub members: BTreeMap<ServerId, Endpoint>,
}

/// A port that reports the status of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// A plaintext client port, which answers `srvr`.
    Client(HostPort),
    /// The admin port of a `zoo-server`, with HTTPS if this server requires it.
    Admin(HostPort),
}
