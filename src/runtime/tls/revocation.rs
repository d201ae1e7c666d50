//! Revocation lists (CRLs). As in Java, each certificate names the URL of its list.
//!
//! A handshake never waits for a download. If the lists of a chain are missing, the handshake fails and leaves a request.
//! Another thread takes the [`requests`](Revocation::requests) and [`provides`](Revocation::provide) the lists, so that
//! the peer's next attempt succeeds.
//!
//! Lists usually travel over plain HTTP. So a list replaces another only if the same CA has signed it, and not earlier.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

use super::certificate::{Certificate, Signer, unix_seconds};
use super::crl::List;

/// The maximum number of different [`Request`]s. Only trusted CAs can cause new ones.
const REQUESTS_MAX: usize = 1024;

/// How many seconds a CA's clock may be ahead, as in Java. A list from the future would keep all others out.
const SKEW_MAX: i64 = 15 * 60;

/// Identifies a list that a handshake needs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request {
    /// Where to find the list. One URL is enough.
    pub urls: Vec<String>,
    signer: Signer,
}

/// The revocation lists of one port. They do not depend on its trust store, and outlast a reload.
#[derive(Debug, Default)]
pub struct Revocation {
    lists: Mutex<BTreeMap<Request, Option<Arc<List>>>>,
}

impl Revocation {
    /// The lists that handshakes have asked for so far.
    pub fn requests(&self) -> Vec<Request> {
        self.table().keys().cloned().collect()
    }

    /// Takes a downloaded list in DER. Only one thread may call this.
    ///
    /// # Errors
    /// If the list is malformed, forged, out of date or for other certificates. An earlier one then stays in use until it
    /// expires.
    pub fn provide(&self, request: &Request, bytes: &[u8], now: UnixTime) -> Result<(), String> {
        let (list, now) = (List::verify(bytes, &request.signer)?, unix_seconds(now));
        if !list.is_for(&request.urls) {
            return Err("the list is for other certificates of its CA".to_owned());
        }
        if list.issued > now.saturating_add(SKEW_MAX) {
            return Err("the list is not valid yet".to_owned());
        }
        if list.expires <= now {
            return Err("the list has expired".to_owned());
        }
        // This also keeps handshakes from waiting while a large list is freed.
        let earlier = self.table().get(request).cloned().flatten();
        if earlier.as_ref().is_some_and(|earlier| list.is_older_than(earlier)) {
            return Err("the list is older than the one in use".to_owned());
        }
        self.table().insert(request.clone(), Some(Arc::new(list)));
        Ok(())
    }

    /// The times of the list that expires first, among those that one of `issuers` has signed.
    pub(super) fn first_to_expire<'a>(&self, issuers: impl Iterator<Item = &'a Certificate>) -> Option<(i64, i64)> {
        let (signers, table): (Vec<_>, _) = (issuers.map(Signer::of).collect(), self.table());
        let lists = table.iter().filter(|(request, _)| signers.contains(&request.signer)).flat_map(|(_, list)| list);
        lists.map(|list| (list.issued, list.expires)).min_by_key(|(_, expires)| *expires)
    }

    /// Checks a verified path, which ends with its CA in the trust store.
    pub(super) fn check(&self, path: &[Certificate], now: UnixTime) -> Result<(), Error> {
        // One handshake requests all missing lists.
        let mut result = Ok(());
        for (at, pair) in path.windows(2).enumerate() {
            let checked = self.check_one(&pair[0], &pair[1], at + 2 == path.len(), now);
            result = result.and(checked);
        }
        result
    }

    fn check_one(
        &self,
        certificate: &Certificate,
        issuer: &Certificate,
        is_last: bool,
        now: UnixTime,
    ) -> Result<(), Error> {
        let unknown = |reason: &str| {
            let subject = certificate.subject_text().unwrap_or_default();
            let error = io::Error::other(format!("cannot check whether {subject:?} is revoked: {reason}"));
            Err(Error::Other(rustls::OtherError(Arc::new(error))))
        };
        if certificate.distribution_points.is_empty() {
            return unknown("it names no CRL distribution point");
        }
        // As in Java, the key usage of a CA in the trust store does not count.
        if !issuer.may_sign_lists && !is_last {
            return unknown("the key usage of its CA lacks cRLSign");
        }
        let request = Request { urls: certificate.distribution_points.clone(), signer: Signer::of(issuer) };
        let mut table = self.table();
        if table.len() >= REQUESTS_MAX && !table.contains_key(&request) {
            return unknown("too many different lists are in use");
        }
        match table.entry(request).or_default() {
            None => unknown("its list is not loaded yet"),
            Some(list) if list.revoked.contains(&certificate.serial) => Err(CertificateError::Revoked.into()),
            Some(list) if list.omits(certificate) => unknown("its list is for another kind of certificate"),
            Some(list) if list.expires <= unix_seconds(now) => unknown("its list has expired"),
            Some(_) => Ok(()),
        }
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Request, Option<Arc<List>>>> {
        self.lists.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
