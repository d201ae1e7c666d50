//! A TLS port, as the metrics and the reload see it.

use std::fmt;
use std::sync::{Arc, Mutex};

use zoo_core::time::Instant;
use zoo_runtime::tls::Acceptor;

/// Keeps the keys and the revocation lists of a port up to date.
pub trait Refresh: Send {
    /// Loads whatever has changed, and logs the outcome. This blocks on files and downloads.
    fn refresh(&mut self, now: Instant);
}

/// A port with TLS.
#[derive(Clone)]
pub struct TlsPort {
    /// Its name in the log and in metrics, such as `client`.
    pub name: &'static str,
    /// Its current keys.
    pub acceptor: Acceptor,
    /// `None` if the port neither reloads its files nor checks revocation lists.
    pub refresher: Option<Arc<Mutex<dyn Refresh>>>,
}

impl fmt::Debug for TlsPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsPort({})", self.name)
    }
}
