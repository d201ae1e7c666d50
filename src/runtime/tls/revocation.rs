//! Revocation lists (CRLs). As in Java, each certificate names the URL of its list.
//!
//! A handshake never waits for a download. If the lists of a chain are missing, the handshake fails and leaves a request.
//! Another thread takes the [`requests`](Revocation::requests) and [`provides`](Revocation::provide) the lists, so that
//! the peer's next attempt succeeds.
//!
//! Each set of URLs has its own verifiers. webpki uses the first list with the issuer's name, so one verifier could not
//! tell two CAs with the same name apart.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::client::WebPkiServerVerifier;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{Error, RootCertStore};

use super::certificate::Certificate;

/// The maximum number of different [`Points`]. Only trusted CAs can cause new ones.
const REQUESTS_MAX: usize = 1024;

/// For each certificate of a chain, the URLs of its list. One URL of each certificate is enough.
pub type Points = Vec<Vec<String>>;

/// The revocation lists for one trust store.
#[derive(Debug)]
pub struct Revocation {
    roots: Arc<RootCertStore>,
    /// The verifiers, or why there are none.
    verifiers: Mutex<BTreeMap<Points, Result<Verifiers, String>>>,
}

/// Verifiers that reject a chain unless current lists cover all its certificates.
#[derive(Clone, Debug)]
pub(super) struct Verifiers {
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) servers: Arc<WebPkiServerVerifier>,
}

impl Revocation {
    /// Starts without lists. `trusted` holds the certificates of the trust store.
    pub fn new(trusted: &[CertificateDer<'static>]) -> Self {
        let mut roots = RootCertStore::empty();
        let is_authority = |der: &&CertificateDer<'_>| Certificate::parse(der).is_ok_and(|parts| parts.may_sign());
        roots.add_parsable_certificates(trusted.iter().filter(is_authority).cloned());
        Self { roots: Arc::new(roots), verifiers: Mutex::default() }
    }

    /// The lists that handshakes have asked for so far.
    pub fn requests(&self) -> Vec<Points> {
        self.table().keys().cloned().collect()
    }

    /// Takes the result of downloading `points`.
    ///
    /// # Errors
    /// If the download failed or a list is malformed. Earlier lists then stay in use until they expire.
    pub fn provide(
        &self,
        points: &Points,
        lists: Result<Vec<CertificateRevocationListDer<'static>>, String>,
    ) -> Result<(), String> {
        let built = lists.and_then(|lists| self.build(lists));
        let mut table = self.table();
        let has_lists = matches!(table.get(points), Some(Ok(_)));
        let replaced = if built.is_ok() || !has_lists { table.insert(points.clone(), built.clone()) } else { None };
        // Handshakes must not wait while large lists are freed.
        drop((table, replaced));
        built.map(drop)
    }

    fn build(&self, lists: Vec<CertificateRevocationListDer<'static>>) -> Result<Verifiers, String> {
        let provider = Arc::new(ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider.clone());
        let clients = clients.with_crls(lists.clone()).enforce_revocation_expiration().build();
        let servers = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), provider);
        let servers = servers.with_crls(lists).enforce_revocation_expiration().build();
        clients.and_then(|clients| Ok(Verifiers { clients, servers: servers? })).map_err(|error| error.to_string())
    }

    /// The verifiers for `path`: a verified chain without its trust anchor.
    pub(super) fn verifiers(&self, path: &[Certificate]) -> Result<Verifiers, Error> {
        if let Some(without) = path.iter().find(|certificate| certificate.distribution_points.is_empty()) {
            let subject = without.subject_text().unwrap_or_default();
            return Err(unknown(format!("the certificate {subject:?} names no CRL distribution point")));
        }
        let points: Points = path.iter().map(|certificate| certificate.distribution_points.clone()).collect();
        let mut table = self.table();
        if table.len() >= REQUESTS_MAX && !table.contains_key(&points) {
            return Err(unknown(format!("more than {REQUESTS_MAX} different lists are in use")));
        }
        let entry = table.entry(points).or_insert_with(|| Err("the list is being downloaded, try again".to_owned()));
        entry.clone().map_err(unknown)
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Points, Result<Verifiers, String>>> {
        self.verifiers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unknown(reason: String) -> Error {
    let error = io::Error::other(format!("cannot check whether the certificate is revoked: {reason}"));
    Error::Other(rustls::OtherError(Arc::new(error)))
}
