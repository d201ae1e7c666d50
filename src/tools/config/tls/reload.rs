//! Keeps the keys and the revocation lists of a TLS port up to date. New files never replace ones that work better.

use zoo_core::time::Instant;
use zoo_runtime::admin::credentials::{CredentialStatus, Validity};
use zoo_runtime::tls::own::Presented;

use super::lists::Lists;
use super::source::{Fingerprint, Loaded, Source, Verdict};
use crate::config::credentials::Credential;

pub(super) struct Reloader {
    source: Source,
    /// Its acceptor and connector are those that the port uses.
    current: Loaded,
    /// The latest files, until they are in use, or why they cannot be loaded. They are judged at each poll, because their
    /// revocation list may appear, and the current certificate may expire.
    waiting: Option<Result<Loaded, String>>,
    /// Why they are not in use. The log reports each change.
    refusal: Option<String>,
    /// The last doubt about the current files that the log has reported.
    doubt: Option<String>,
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
        Self { lists, source, current, waiting: None, refusal: None, doubt: None, tried: files, seen: files }
    }

    fn load_if_changed(&mut self) {
        let files = self.source.fingerprint();
        // Files count only if two polls agree. A half-written trust store may be valid, and lack a CA.
        if std::mem::replace(&mut self.seen, files) != files || files == self.tried {
            return;
        }
        let loaded = self.source.load();
        if self.source.fingerprint() == files {
            self.tried = files;
            self.waiting = Some(loaded.map_err(|error| error.to_string()));
            self.refusal = None;
        }
    }

    /// Peers usually have the same CA as this server. A check of its own chains requests their lists in advance.
    fn update_lists(&mut self, now: Instant) {
        let Some(lists) = &mut self.lists else { return };
        for loaded in self.waiting.iter().flatten().chain([&self.current]) {
            loaded.presented().for_each(Presented::request_lists);
        }
        lists.update(now);
    }

    fn adopt_unless_worse(&mut self) {
        let (Some(waiting), port) = (&self.waiting, self.source.port.name) else { return };
        let refusal = match waiting {
            Ok(newer) => self.source.refusal(newer, &self.current),
            Err(error) => Some(error.clone()),
        };
        if let Some(error) = refusal.as_ref().filter(|_| refusal != self.refusal) {
            tracing::warn!(target: "server", port, %error, "cannot reload certificates, keeping the old ones");
        }
        self.refusal = refusal;
        let Some(Ok(mut newer)) = self.waiting.take_if(|_| self.refusal.is_none()) else { return };
        for (store, problem) in &newer.remarks {
            tracing::warn!(target: "server", port, key = store.key, %problem, "a key is not used");
        }
        self.current.acceptor.replace(&newer.acceptor);
        if let (Some(connector), Some(newer)) = (&self.current.connector, &newer.connector) {
            connector.replace(newer);
        }
        (newer.acceptor, newer.connector) = (self.current.acceptor.clone(), self.current.connector.take());
        self.current = newer;
        tracing::info!(target: "server", port, "reloaded certificates");
    }
}

impl Credential for Reloader {
    fn refresh(&mut self, now: Instant) -> CredentialStatus {
        if self.source.reloads {
            self.load_if_changed();
        }
        // The lists come first, so that no handshake fails for lack of them.
        self.update_lists(now);
        self.adopt_unless_worse();
        let (rejection, doubt) = match self.source.judge(&self.current) {
            Verdict::Accepted => (None, self.source.problem_of_tools(&self.current)),
            Verdict::Doubtful(problem) => (None, Some(problem)),
            Verdict::Rejected(problem) => (Some(problem), None),
        };
        if let Some(problem) = doubt.as_ref().filter(|_| doubt != self.doubt) {
            tracing::warn!(target: "server", port = self.source.port.name, %problem, "peers may reject the certificate");
        }
        self.doubt = doubt;
        let own = || self.current.presented();
        let list = own().filter_map(Presented::first_list_to_expire).min_by_key(|(_, until)| *until);
        CredentialStatus {
            is_list_lost: self.lists.as_ref().is_some_and(|lists| own().any(|keys| lists.is_lost(keys.chains(), now))),
            certificates: own().flat_map(Presented::validities).map(|(from, until)| Validity { from, until }).collect(),
            list: list.map(|(from, until)| Validity { from, until }),
            ticket: None,
            rejection,
            is_reload_refused: self.refusal.is_some(),
        }
    }
}
