//! Builds the TLS configuration of a port from its files, at startup and at each reload.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use zoo_runtime::rt::resolver;
use zoo_runtime::tls::revocation::Revocation;
use zoo_runtime::tls::trust::{Peers, Trust, Trusted, own_problem};
use zoo_runtime::tls::{Acceptor, ClientAuth, Connector, HostNames, Keys, Names, Protocol, TlsError};

use super::store::StoreSettings;
use super::stores::{self, Purpose};
use crate::config::error::ConfigError;
use crate::config::settings::Setting;

/// A kind of TLS port.
#[derive(Clone, Copy)]
pub(super) struct Port {
    /// Its name in the log and in metrics.
    pub(super) name: &'static str,
    /// Whether the server also connects to such ports.
    pub(super) dials: bool,
    /// What the operator can do if the trust store is missing.
    pub(super) trust_advice: &'static str,
}

/// The hosts that other members expect in this server's certificate.
#[derive(Default)]
pub(in crate::config) struct OwnHosts {
    pub(in crate::config) names: Vec<String>,
    pub(in crate::config) allows_reverse_lookup: bool,
}

impl OwnHosts {
    /// A host for which a peer would accept none of `names`. This may ask DNS.
    fn missing_in(&self, names: &Names) -> Option<&String> {
        self.names.iter().find(|host| {
            let has_address = |address: &SocketAddr| {
                let ip = address.ip().to_canonical();
                let asks_for_name = self.allows_reverse_lookup && host.parse::<IpAddr>().is_ok();
                names.matches(&ip.to_string())
                    || asks_for_name && resolver::confirmed_name(ip).is_some_and(|name| names.matches(&name))
            };
            !names.matches(host) && !resolver::lookup_blocking(host, 0).is_ok_and(|all| all.iter().any(has_address))
        })
    }
}

/// What peers would make of the server's certificates. The variants are ordered from best to worst.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    /// Only peers with other settings would accept them. Apache up to 3.9.5 checks no names by default, and a member
    /// with a self-signed certificate need not trust itself.
    Doubtful(String),
    Rejected(String),
}

impl Verdict {
    /// The problem, if this verdict is worse than `other`.
    fn worse_than(&self, other: &Self) -> Option<&str> {
        match (self, other) {
            (Self::Doubtful(problem), Self::Accepted)
            | (Self::Rejected(problem), Self::Accepted | Self::Doubtful(_)) => Some(problem),
            _ => None,
        }
    }
}

/// The settings of a TLS port.
pub(super) struct Source {
    pub(super) port: Port,
    /// The setting that enables TLS.
    pub(super) by: Setting,
    pub(super) keys: StoreSettings,
    pub(super) trust: StoreSettings,
    pub(super) client_auth: ClientAuth,
    pub(super) protocols: Vec<Protocol>,
    pub(super) suites: Option<Vec<String>>,
    /// The revocation lists, if they are checked.
    pub(super) revocation: Option<Arc<Revocation>>,
    pub(super) hosts: OwnHosts,
    pub(super) reloads: bool,
}

/// One version of a port's files.
#[derive(Clone)]
pub(super) struct Loaded {
    pub(super) acceptor: Acceptor,
    pub(super) connector: Option<Connector>,
    /// The trust store, if the port uses it.
    pub(super) trust: Option<Arc<Trust>>,
    /// What is wrong with the names in the certificates.
    wrong_names: Option<String>,
    /// Why no handshake can begin.
    mismatch: Option<String>,
    /// Why some of several keys cannot be used.
    pub(super) unused_keys: Vec<TlsError>,
}

/// A hash of the contents of a port's files.
pub(super) type Fingerprint = [u8; 32];

impl Source {
    pub(super) fn load(&self) -> Result<Loaded, ConfigError> {
        let unusable = |store: &Setting, error: TlsError| {
            store.refuse(format!("{}: {error}", store.value), "fix the store, or use another one")
        };
        let Some(location) = &self.keys.location else {
            let problem = format!("TLS needs a private key, and {} is not set", self.keys.location_key);
            return Err(self.by.refuse(problem, "set a key store"));
        };
        let identities = self.keys.load(location, Purpose::Keys)?.keys;
        let trusted = self.trusted()?;
        let (keys, unused_keys) = Keys::load(identities).map_err(|error| unusable(location, error))?;
        let refuse = |error| match (&error, &self.trust.location) {
            (TlsError::Trusted(..) | TlsError::NobodyTrusted | TlsError::NoServerTrusted, Some(store)) => {
                unusable(store, error)
            }
            _ => unusable(&self.by, error),
        };
        let (protocols, suites) = (&self.protocols, self.suites.as_deref());
        let acceptor = Acceptor::new(keys.clone(), trusted.clone(), self.client_auth, protocols, suites);
        // The names of peers are checked after the handshake, because that may need DNS.
        let connector =
            self.port.dials.then(|| Connector::new(Some(keys), trusted.clone(), HostNames::Ignored, protocols, suites));
        let (acceptor, connector) = (acceptor.map_err(refuse)?, connector.transpose().map_err(refuse)?);
        let trust = (!trusted.certificates.is_empty()).then(|| Trust::of(trusted)).flatten().map(Arc::new);
        let mismatch = Connector::like(&acceptor).and_then(|client| client.mismatch_with(&acceptor));
        let mismatch =
            mismatch.map(|error| format!("the key suits none of the port's cipher suites and protocols: {error}"));
        Ok(Loaded { wrong_names: self.wrong_names(&acceptor), mismatch, acceptor, connector, trust, unused_keys })
    }

    fn wrong_names(&self, acceptor: &Acceptor) -> Option<String> {
        acceptor.own_chains().iter().filter_map(|chain| Names::of(chain.first()?)).find_map(|names| {
            let host = self.hosts.missing_in(&names)?;
            Some(format!(
                "this server's certificate is for {names}, not for {host}: other members may reject it; issue a new \
                 one, or set ssl.quorum.hostnameVerification=false on all members"
            ))
        })
    }

    /// Verifies the server's certificates now. Members have the same settings, so their verifier is this server's own.
    pub(super) fn judge(&self, loaded: &Loaded) -> Verdict {
        if let Some(problem) = &loaded.mismatch {
            return Verdict::Rejected(problem.clone());
        }
        let (trust, chains) = (loaded.trust.as_deref(), loaded.acceptor.own_chains());
        let is_client = self.client_auth != ClientAuth::None;
        let peers = if self.port.dials { Peers::Members { is_client } } else { Peers::Clients };
        let problems: Vec<_> = chains.iter().filter_map(|chain| own_problem(chain, trust, peers)).collect();
        // With several keys, a peer may choose one that works.
        let is_certain = problems.len() == chains.len() && problems.iter().all(|problem| problem.is_certain);
        match problems.into_iter().next().map(|problem| problem.text).or_else(|| loaded.wrong_names.clone()) {
            None => Verdict::Accepted,
            Some(problem) if is_certain => Verdict::Rejected(problem),
            Some(problem) => Verdict::Doubtful(problem),
        }
    }

    /// Why `newer` must not replace `current`. The server does not know the names that its clients use, but a certificate
    /// with none of the old ones is probably another's.
    pub(super) fn refusal(&self, newer: &Loaded, current: &Loaded) -> Option<String> {
        let (verdict, before) = (self.judge(newer), self.judge(current));
        let names = |loaded: &Loaded| -> Vec<_> {
            loaded.acceptor.own_chains().iter().filter_map(|chain| Names::of(chain.first()?)).collect()
        };
        let (new, old) = (names(newer), names(current));
        let is_foreign = !self.port.dials && !new.iter().any(|new| old.iter().any(|old| new.overlaps(old)));
        let verdict = match (verdict, new.first().zip(old.first())) {
            (Verdict::Accepted, Some((new, old))) if is_foreign => {
                Verdict::Doubtful(format!("the new certificate is for {new}, not for {old}; a restart would load it"))
            }
            (verdict, _) => verdict,
        };
        verdict.worse_than(&before).map(str::to_owned)
    }

    fn trusted(&self) -> Result<Trusted, ConfigError> {
        if self.client_auth == ClientAuth::None && !self.port.dials {
            return Ok(Trusted::default());
        }
        let Some(location) = &self.trust.location else {
            let who = if self.port.dials { "servers" } else { "clients" };
            let problem = format!("{who} are asked for a certificate, and {} is not set", self.trust.location_key);
            return Err(self.by.refuse(problem, self.port.trust_advice));
        };
        let certificates = self.trust.load(location, Purpose::Trust)?.trusted;
        Ok(Trusted { certificates, revocation: self.revocation.clone() })
    }

    /// Only the contents reveal every change. Kubernetes, for example, swaps a link to the files' folder.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let files = self.keys.files().chain(self.trust.files());
        let hashes = files.map(|path| Sha256::digest(stores::bytes(path).unwrap_or_default()));
        hashes.fold(Sha256::new(), |all, hash| all.chain_update(hash)).finalize().into()
    }
}
