//! Downloads the revocation lists that the certificates of a port's peers name.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use sha2::{Digest, Sha256};
use zoo_core::time::Instant;
use zoo_runtime::tls::certificate::Certificate;
use zoo_runtime::tls::revocation::{Request, Revocation};

use super::stores;

/// How long Java caches a list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The interval for local files, and after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The lists of one port.
pub(super) struct Lists {
    port: &'static str,
    revocation: Arc<Revocation>,
    known: BTreeMap<Request, Download>,
}

#[derive(Default)]
struct Download {
    /// `None` means at once.
    next: Option<Instant>,
    /// The hash of the list that the last attempt has loaded, or why it has failed. The log reports each change.
    outcome: Option<Result<[u8; 32], String>>,
    /// From when on the failures count. A web server may be away for a moment.
    lost_at: Option<Instant>,
}

impl Lists {
    pub(super) fn new(port: &'static str, revocation: Arc<Revocation>) -> Self {
        Self { port, revocation, known: BTreeMap::new() }
    }

    /// Whether a list that these chains name keeps failing to load. The server has it only in memory then.
    pub(super) fn is_lost(&self, chains: &[Vec<CertificateDer<'_>>], now: Instant) -> bool {
        let own: Vec<_> = chains.iter().flatten().flat_map(|certificate| Certificate::parse(certificate)).collect();
        let mut lost = self.known.iter().filter(|(_, download)| download.lost_at.is_some_and(|at| at <= now));
        lost.any(|(request, _)| own.iter().any(|certificate| certificate.distribution_points == request.urls))
    }

    /// Downloads the lists that are new or due. This blocks.
    pub(super) fn update(&mut self, now: Instant) {
        for request in self.revocation.requests() {
            self.known.entry(request).or_default();
        }
        for (request, download) in &mut self.known {
            if download.next.is_none_or(|next| next <= now) {
                download.run(self.port, request, &self.revocation, now);
            }
        }
    }
}

impl Download {
    fn run(&mut self, port: &str, request: &Request, revocation: &Revocation, now: Instant) {
        let (outcome, urls) = (load_first(request, revocation), &request.urls);
        match &outcome {
            _ if self.outcome.as_ref() == Some(&outcome) => {}
            Ok(_) => tracing::info!(target: "server", port, urls = urls.join(", "), "loaded a revocation list"),
            Err(error) => tracing::warn!(
                target: "server",
                port, error,
                "cannot load a revocation list; its certificates are rejected unless an earlier list is still valid"
            ),
        }
        let is_local = urls.iter().all(|url| url.starts_with("file:"));
        self.next = Some(now + if is_local || outcome.is_err() { RETRY_INTERVAL } else { REFRESH_INTERVAL });
        let patience = if is_local { RETRY_INTERVAL } else { REFRESH_INTERVAL } * 2;
        self.lost_at = outcome.is_err().then(|| self.lost_at.unwrap_or(now + patience));
        self.outcome = Some(outcome);
    }
}

/// Tries the URLs until one has an acceptable list. Returns its hash.
fn load_first(request: &Request, revocation: &Revocation) -> Result<[u8; 32], String> {
    let mut problems = Vec::new();
    for url in &request.urls {
        let loaded = fetch(url).and_then(|bytes| {
            // Java reads both PEM and DER.
            let text = stores::pem_text(&bytes).unwrap_or_default();
            let list = CertificateRevocationListDer::from_pem_slice(text.as_bytes()).unwrap_or_else(|_| bytes.into());
            revocation.provide(request, &list, UnixTime::now()).map(|()| Sha256::digest(&list))
        });
        match loaded {
            Ok(hash) => return Ok(hash.into()),
            Err(problem) => problems.push(format!("{url:?}: {problem}")),
        }
    }
    Err(problems.join("; "))
}

fn fetch(url: &str) -> Result<Vec<u8>, String> {
    match url.split_once(':') {
        Some(("file", path)) => {
            let path = path.strip_prefix("//localhost").unwrap_or(path);
            stores::bytes(Path::new(path)).map_err(|error| error.to_string())
        }
        Some(("http" | "https", _)) => crate::store::download(url),
        _ => Err("only http, https and file URLs are supported".to_owned()),
    }
}
