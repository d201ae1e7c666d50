//! Downloads the revocation lists that the certificates of a port's peers name.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use zoo_core::time::Instant;
use zoo_runtime::tls::revocation::{Points, Revocation};

use super::source::Loaded;
use crate::config::stores;

/// How long Java caches a list.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The interval for local files, and after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

type List = CertificateRevocationListDer<'static>;

/// The lists of one port.
pub(super) struct Lists {
    port: &'static str,
    known: BTreeMap<Points, Download>,
}

#[derive(Default)]
struct Download {
    /// `None` means at once.
    next: Option<Instant>,
    /// The last valid lists.
    lists: Option<Vec<List>>,
    /// Whether the present trust store has `lists`.
    is_provided: bool,
    is_failing: bool,
}

impl Lists {
    pub(super) fn new(port: &'static str) -> Self {
        Self { port, known: BTreeMap::new() }
    }

    /// Prepares for another trust store, which gets all known lists at the next update.
    pub(super) fn start_over(&mut self) {
        self.known.values_mut().for_each(|download| download.is_provided = false);
    }

    /// Downloads the lists that are new or due. This blocks.
    pub(super) fn update(&mut self, loaded: &Loaded, now: Instant) {
        let Some(revocation) = &loaded.revocation else { return };
        // Peers usually have the same CA as this server. A check of its own chains requests their lists in advance.
        if self.known.values().all(|download| !download.is_provided) {
            loaded.acceptor.own_chains().iter().for_each(|chain| _ = loaded.acceptor.trusts(chain));
        }
        for points in revocation.requests() {
            self.known.entry(points).or_default();
        }
        for (points, download) in &mut self.known {
            if let (false, Some(lists)) = (download.is_provided, &download.lists) {
                download.is_provided = revocation.provide(points, Ok(lists.clone())).is_ok();
            }
            if download.next.is_none_or(|next| next <= now) {
                download.run(self.port, points, revocation, now);
            }
        }
    }
}

impl Download {
    fn run(&mut self, port: &str, points: &Points, revocation: &Revocation, now: Instant) {
        let lists: Result<Vec<_>, _> = points.iter().map(|urls| first_available(urls)).collect();
        let is_unchanged = self.is_provided && lists.as_ref().ok() == self.lists.as_ref();
        let result = if is_unchanged { Ok(()) } else { revocation.provide(points, lists.clone()) };
        let urls = || points.concat();
        match &result {
            Ok(()) if is_unchanged => {}
            Ok(()) => {
                tracing::info!(target: "server", port, urls = ?urls(), "loaded revocation lists");
                (self.lists, self.is_provided) = (lists.ok(), true);
            }
            Err(_) if self.is_failing => {}
            Err(error) => tracing::warn!(
                target: "server",
                port, urls = ?urls(), error,
                "cannot load a revocation list; its certificates are rejected unless an earlier list is still valid"
            ),
        }
        self.is_failing = result.is_err();
        let is_local = points.iter().flatten().all(|url| url.starts_with("file:"));
        self.next = Some(now + if is_local || self.is_failing { RETRY_INTERVAL } else { REFRESH_INTERVAL });
    }
}

fn first_available(urls: &[String]) -> Result<List, String> {
    let mut problems = Vec::new();
    for url in urls {
        match fetch(url) {
            // Java reads both PEM and DER.
            Ok(bytes) => return Ok(List::from_pem_slice(&bytes).unwrap_or_else(|_| List::from(bytes))),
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
