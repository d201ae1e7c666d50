//! The startup options of the console.

use std::collections::{BTreeMap, BTreeSet};

use zoo_core::ids::ServerId;
use zoo_core::pipeline::auth;
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_core::quorum::HostPort;
use zoo_runtime::tls::Acceptor;

/// The console's own settings, plus the access rules of the client ports. The console applies the same rules to its
/// users.
#[derive(Clone, Debug)]
pub struct Options {
    /// The console's own settings, from the keys `admin.console.*`.
    pub policy: Policy,
    /// Authentication and access control.
    pub auth: auth::Options,
    /// A user must be authenticated with one of these schemes (`enforce.auth.schemes`). If the set is empty, no scheme
    /// is required.
    pub enforced_schemes: BTreeSet<String>,
    /// The users that may log in with SASL DIGEST-MD5. `None` if SASL is not configured.
    pub sasl_users: Option<Users>,
    /// The TLS configuration of the client ports.
    pub client_tls: Option<Acceptor>,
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
    /// The admin port of a `zoo-server`, with plain HTTP.
    Admin(HostPort),
}
