//! Keeps the keys and the revocation lists of a TLS port up to date.

use zoo_core::time::Instant;

use super::lists::{self, Lists};
use super::source::{Fingerprint, Loaded, Source};
use crate::config::tls_port::Refresh;

pub(super) struct Reloader {
    source: Source,
    /// Its acceptor and connector are those that the port uses.
    current: Loaded,
    /// The files at the last attempt to load them.
    tried: Fingerprint,
    /// The files at the last poll.
    seen: Fingerprint,
    lists: Option<Lists>,
}

impl Reloader {
    /// `files` must have been taken before `current` was loaded.
    pub(super) fn new(source: Source, current: Loaded, files: Fingerprint) -> Self {
        let lists = source.revocation.clone().map(|revocation| Lists::new(source.port.name, revocation));
        lists::request_own(&current.acceptor);
        Self { lists, source, current, tried: files, seen: files }
    }

    fn reload_if_changed(&mut self, now: Instant) {
        let files = self.source.fingerprint();
        // Files count only if two polls agree. A half-written trust store may be valid, and lack a CA.
        if std::mem::replace(&mut self.seen, files) != files || files == self.tried {
            return;
        }
        let loaded = self.source.load();
        if self.source.fingerprint() != files {
            return;
        }
        self.tried = files;
        let port = self.source.port.name;
        match loaded {
            Ok(newer) => {
                for problem in &newer.unused_keys {
                    tracing::warn!(target: "server", port, %problem, "one of several keys is not used");
                }
                for problem in &newer.doubts {
                    tracing::warn!(target: "server", port, %problem, "peers may reject the new certificate");
                }
                self.replace(&newer, now);
                tracing::info!(target: "server", port, "reloaded certificates");
            }
            Err(error) => {
                tracing::warn!(target: "server", port, %error, "cannot reload certificates, keeping the old ones");
            }
        }
    }

    fn replace(&mut self, newer: &Loaded, now: Instant) {
        // The lists come first, so that no handshake fails for lack of them.
        lists::request_own(&newer.acceptor);
        self.update_lists(now);
        self.current.acceptor.replace(&newer.acceptor);
        if let (Some(connector), Some(newer)) = (&self.current.connector, &newer.connector) {
            connector.replace(newer);
        }
    }

    fn update_lists(&mut self, now: Instant) {
        if let Some(lists) = &mut self.lists {
            lists.update(now);
        }
    }
}

impl Refresh for Reloader {
    fn refresh(&mut self, now: Instant) {
        if self.source.reloads {
            self.reload_if_changed(now);
        }
        self.update_lists(now);
    }
}
