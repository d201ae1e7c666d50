//! The settings of SASL between servers (`quorum.auth.*`).

use zoo_core::pipeline::auth::digest_md5::{Account, Users};

use crate::rt::kerberos::Login;

/// SASL between servers. A server with these settings answers every dialer that starts SASL.
#[derive(Clone, Debug)]
pub struct PeerSasl {
    /// How this server proves its identity. `None` if it dials without SASL (`learnerRequireSasl`).
    pub proof: Option<Proof>,
    /// How this server checks a dialer.
    pub check: Check,
    /// Whether dialers without SASL are rejected (`serverRequireSasl`).
    pub is_required: bool,
}

/// The dialer's credentials.
#[derive(Clone, Debug)]
pub enum Proof {
    /// DIGEST-MD5.
    Password(Account),
    /// GSSAPI.
    Ticket {
        /// The dialer's principal and keys.
        login: Login,
        /// The acceptor's principal. `_HOST` as its second component stands for the acceptor's host.
        service: String,
    },
}

/// The acceptor's credentials.
#[derive(Clone, Debug)]
pub enum Check {
    /// DIGEST-MD5.
    Password(Users),
    /// GSSAPI.
    Ticket {
        /// The acceptor's principal and keys.
        login: Login,
        /// This server's full principals. A dialer must have the service and the realm of one of them.
        own: Vec<String>,
    },
}
