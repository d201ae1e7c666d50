//! The options of TLS between servers.

use std::time::Duration;

use crate::tls::{Acceptor, Connector};

/// TLS on the election and quorum ports.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// Which connections use TLS.
    pub mode: TlsMode,
    /// For connections that peers open.
    pub acceptor: Acceptor,
    /// For connections that this server opens. It must not check host names, because `name_checks` does that.
    pub connector: Connector,
    /// Whose certificate must name its host.
    pub name_checks: NameChecks,
    /// Whether a certificate may name the PTR name of its peer's address (`ssl.quorum.allowReverseDnsLookup`).
    pub allows_reverse_lookup: bool,
    /// How long to wait for a connection's first byte (`ssl.quorum.handshakeDetectionTimeoutMillis`).
    pub detection_timeout: Duration,
}

impl PeerTls {
    /// Whether only peers with a trusted certificate can connect.
    pub fn authenticates_peers(&self) -> bool {
        self.mode == TlsMode::Required && self.acceptor.requires_certificate()
    }
}

/// The steps of the rolling upgrade from plaintext. Servers in adjacent steps work together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsMode {
    /// `portUnification`: accept both, and dial in plaintext.
    Accepted,
    /// `portUnification` and `sslQuorum`: accept both, and dial with TLS.
    Preferred,
    /// `sslQuorum`: only TLS.
    Required,
}

impl TlsMode {
    /// Whether this server opens its connections with TLS.
    pub fn dials_with_tls(self) -> bool {
        self != Self::Accepted
    }

    pub(super) fn accepts_plaintext(self) -> bool {
        self != Self::Required
    }
}

/// Whose certificate must name its host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameChecks {
    /// `ssl.quorum.hostnameVerification=false`.
    None,
    /// `ssl.quorum.clientHostnameVerification=false`: only that of the server that accepts the connection.
    Acceptor,
    /// Also that of the dialer.
    Both,
}
