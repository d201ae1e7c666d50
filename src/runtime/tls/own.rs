//! Verifies the server's own certificates as its peers would.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};

use super::certificate::Certificate;
use super::keys::Keys;
use super::names::Names;
use super::trust::{Role, Trust, check_purpose, check_validity};

/// Why peers would reject a server's own certificate.
#[derive(Clone, Debug)]
pub struct OwnProblem {
    /// The reason. It stays the same from one second to the next.
    pub text: String,
    /// False for a self-signed certificate that the server does not trust itself. Its peers may still do so.
    pub is_certain: bool,
}

/// Who sees a certificate of the server.
#[derive(Clone, Copy, Debug)]
pub enum Peers {
    /// Servers with the same settings, which see it in this role.
    Members(Role),
    /// Clients, whose settings are unknown.
    Clients,
}

/// The certificates that a server presents on one side of its connections.
#[derive(Clone, Debug)]
pub struct Presented {
    chains: Vec<Vec<CertificateDer<'static>>>,
    trust: Option<Arc<Trust>>,
    peers: Peers,
}

impl Peers {
    const fn role(self) -> Role {
        match self {
            Self::Members(role) => role,
            Self::Clients => Role::Server,
        }
    }
}

impl Presented {
    /// `trust` is the verifier of the members. For clients, it is the one with which the port verifies them.
    pub fn new(keys: &Keys, trust: Option<Arc<Trust>>, peers: Peers) -> Self {
        Self { chains: keys.for_role(peers.role()).chains().map(<[_]>::to_vec).collect(), trust, peers }
    }

    /// The certificate chain of each key, leaf first.
    pub fn chains(&self) -> &[Vec<CertificateDer<'static>>] {
        &self.chains
    }

    /// The hosts that each key is for.
    pub fn names(&self) -> Vec<Names> {
        self.chains.iter().filter_map(|chain| Names::of(chain.first()?)).collect()
    }

    /// The first and the last second of each certificate, and of its CA. In Unix time. Other certificates of the trust
    /// store do not count, because trust stores often keep CAs that nobody uses.
    pub fn validities(&self) -> impl Iterator<Item = (i64, i64)> {
        let own = self.chains.iter().flatten().flat_map(|certificate| Certificate::parse(certificate));
        own.flat_map(|certificate| {
            [Some(certificate.valid), self.trust.as_ref().and_then(|it| it.issuer_validity(&certificate))]
        })
        .flatten()
    }

    /// Asks for the revocation lists that the certificates need.
    pub fn request_lists(&self) {
        for chain in &self.chains {
            self.rejection(chain);
        }
    }

    /// When the verifier's revocation list that expires first was issued, and when it expires. In Unix time.
    pub fn first_list_to_expire(&self) -> Option<(i64, i64)> {
        self.trust.as_ref()?.first_list_to_expire(&self.chains)
    }

    /// Verifies the certificates now. With several keys, a problem is certain only if all have one, because a peer may
    /// choose a key that works.
    pub fn problem(&self) -> Option<OwnProblem> {
        let problems: Vec<_> = self.chains.iter().filter_map(|chain| self.problem_of(chain)).collect();
        let is_certain = problems.len() == self.chains.len() && problems.iter().all(|problem| problem.is_certain);
        problems.into_iter().next().map(|problem| OwnProblem { is_certain, ..problem })
    }

    fn rejection(&self, chain: &[CertificateDer<'_>]) -> Option<Error> {
        let (own, issuers) = chain.split_first()?;
        self.trust.as_ref()?.verify(own, issuers, self.peers.role(), UnixTime::now()).err()
    }

    fn problem_of(&self, chain: &[CertificateDer<'_>]) -> Option<OwnProblem> {
        let (parts, role) = (Certificate::parse(chain.first()?).ok()?, self.peers.role());
        let [subject, issuer] = [parts.subject_text(), parts.issuer_text()].map(Result::unwrap_or_default);
        let (is_issued, lacks_purpose) = (!parts.is_signed_by(&parts), check_purpose(&parts, role).is_err());
        let wrong_purpose = || match role {
            Role::Server => "is not for servers: its extended key usage lacks serverAuth".to_owned(),
            Role::Client => "is not for clients: its extended key usage lacks clientAuth; set \
                             ssl.quorum.client.keyStore.location, or ssl.client.keyStore.location for the client port, \
                             to a certificate that has it"
                .to_owned(),
        };
        let (problem, is_certain) = match (check_validity(&parts, UnixTime::now()), self.peers) {
            (Err(CertificateError::ExpiredContext { .. }), _) => ("is not valid now: it has expired".to_owned(), true),
            (Err(_), _) => ("is not valid now: its validity has not begun; check the clock".to_owned(), true),
            (Ok(()), Peers::Clients) if lacks_purpose => (wrong_purpose(), is_issued),
            // Only if the clients have the same CA does the port's verifier get as far as the revocation list.
            (Ok(()), Peers::Clients) => match self.rejection(chain)? {
                Error::InvalidCertificate(CertificateError::Revoked) => ("is revoked".to_owned(), true),
                Error::Other(error) if !parts.distribution_points.is_empty() => {
                    (format!("shows that this port rejects the clients of its CA: {error}"), true)
                }
                _ => return None,
            },
            (Ok(()), Peers::Members(_)) => {
                let rejected = |why: &str| format!("would be rejected by a member with the same settings: {why}");
                let problem = match self.rejection(chain)? {
                    _ if lacks_purpose => wrong_purpose(),
                    Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
                        rejected("its CA has expired")
                    }
                    Error::Other(error) => rejected(&error.to_string()),
                    error => rejected(&error.to_string()),
                };
                (problem, is_issued)
            }
        };
        let usage = if role == Role::Client { " for outgoing connections" } else { "" };
        let text = format!("this server's certificate{usage} {subject:?}, issued by {issuer:?}, {problem}");
        Some(OwnProblem { text, is_certain })
    }
}
