//! Builds the TLS configuration of a port from its files, at startup and at each reload.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use zoo_runtime::tls::revocation::Revocation;
use zoo_runtime::tls::trust::{Trusted, own_problem};
use zoo_runtime::tls::{Acceptor, ClientAuth, Connector, HostNames, Keys, Names, Protocol, TlsError};

use super::store::StoreSettings;
use crate::config::error::ConfigError;
use crate::config::settings::Setting;
use crate::config::stores::{self, Purpose};

/// A kind of TLS port.
#[derive(Clone, Copy)]
pub(in crate::config) struct Port {
    /// Its name in the log and in metrics.
    pub(in crate::config) name: &'static str,
    /// Whether the server also connects to such ports.
    pub(in crate::config) dials: bool,
    /// What the operator can do if the trust store is missing.
    pub(in crate::config) trust_advice: &'static str,
}

/// The settings of a TLS port.
pub(in crate::config) struct Source {
    pub(in crate::config) port: Port,
    /// The setting that enables TLS.
    pub(in crate::config) by: Setting,
    pub(in crate::config) keys: StoreSettings,
    pub(in crate::config) trust: StoreSettings,
    pub(in crate::config) client_auth: ClientAuth,
    pub(in crate::config) protocols: Vec<Protocol>,
    pub(in crate::config) suites: Option<Vec<String>>,
    /// The revocation lists, if they are checked.
    pub(in crate::config) revocation: Option<Arc<Revocation>>,
    /// The hosts that the server's certificate should name.
    pub(in crate::config) hosts: Vec<String>,
    pub(in crate::config) reloads: bool,
}

/// One version of a port's files.
#[derive(Clone)]
pub(super) struct Loaded {
    pub(super) acceptor: Acceptor,
    pub(super) connector: Option<Connector>,
    /// Why peers may reject the server's certificates.
    pub(super) doubts: Vec<String>,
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
        Ok(Loaded { doubts: self.doubts(&acceptor, &trusted), acceptor, connector, unused_keys })
    }

    /// These are no errors, because peers may have other trust stores and settings. Apache up to 3.9.5 checks no names by
    /// default, so an ensemble may have certificates with wrong names without knowing it.
    fn doubts(&self, acceptor: &Acceptor, trusted: &Trusted) -> Vec<String> {
        let members = self.port.dials.then_some(&trusted.certificates[..]);
        let mut doubts = Vec::new();
        for chain in acceptor.own_chains() {
            doubts.extend(own_problem(&chain, members, self.client_auth != ClientAuth::None));
            let Some(names) = chain.first().and_then(|own| Names::of(own)) else { continue };
            doubts.extend(self.hosts.iter().find(|host| !names.matches(host)).map(|host| {
                format!(
                    "this server's certificate is for {names}, not for {host}: other members may reject it; issue a new \
                     one, or set ssl.quorum.hostnameVerification=false on all members"
                )
            }));
        }
        doubts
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
