//! Checks the server's own credentials as its peers would: in `run --check`, at the start, and for as long as it runs.
//!
//! Connections between servers stay open for months. So a credential that has gone bad would otherwise show only at the
//! next election, on all members at once.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use zoo_core::time::Instant;
use zoo_runtime::admin::credentials::{CredentialStatus, Credentials, Validity};
use zoo_runtime::rt::clock;
use zoo_runtime::server::options::{Options, PeerOptions};

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Settings, parse_interval};

declare! {
    NOTICE = key("zoo.expiryWarning").or("14d");
}

/// How often a member logs in to itself. Only a ticket that is missing in its cache costs a request to the KDC.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

/// Something that the server proves its identity with.
pub(super) trait Credential: Send {
    /// Loads whatever has changed, and checks the result. This blocks on files and on the network.
    fn refresh(&mut self, now: Instant) -> CredentialStatus;
}

/// Keeps one set of credentials up to date, and publishes their state.
pub struct Monitor {
    /// The name in the log and in metrics, such as `client`.
    pub port: &'static str,
    /// Whether the port can serve only after the first refresh.
    pub is_urgent: bool,
    credential: Mutex<Box<dyn Credential>>,
    published: Arc<Credentials>,
    notice: Duration,
}

impl Monitor {
    /// Checks the credentials now, and logs each change. Returns why peers would reject them. This blocks.
    pub fn refresh(&self) -> Option<String> {
        let status = self.credential.lock().unwrap_or_else(PoisonError::into_inner).refresh(clock::now());
        let (port, rejection) = (self.port, status.rejection.clone());
        let warnings = status.warnings(clock::wall(), self.notice);
        let (before, warned) = self.published.publish(port, status, warnings.clone());
        match &rejection {
            _ if rejection == before.rejection => {}
            Some(problem) => {
                tracing::warn!(target: "server", port, %problem, "peers would reject this server's credentials");
            }
            None => tracing::info!(target: "server", port, "this server's credentials are valid again"),
        }
        for warning in warnings.iter().filter(|it| it.is_about_expiry() && !warned.contains(it)) {
            tracing::warn!(target: "server", port, "{}. {}", warning.reason(), warning.remedy());
        }
        rejection
    }
}

/// The monitors of all credentials of a server.
#[derive(Clone)]
pub struct Monitors {
    /// One for each TLS port, and one for SASL between servers.
    pub all: Vec<Arc<Monitor>>,
    published: Arc<Credentials>,
    notice: Duration,
}

impl Monitors {
    pub(super) fn read(settings: &mut Settings, published: Arc<Credentials>) -> Result<Self, ConfigError> {
        let setting = settings.get(NOTICE);
        let ms = parse_interval(&setting.value, -1).and_then(|ms| u64::try_from(ms).ok());
        let ms = ms.ok_or_else(|| setting.is_not("a time", "use a number with s, m, h or d, such as 14d"))?;
        Ok(Self { all: Vec::new(), published, notice: Duration::from_millis(ms) })
    }

    pub(super) fn add(&mut self, port: &'static str, is_urgent: bool, credential: impl Credential + 'static) {
        let credential = Mutex::new(Box::new(credential) as _);
        let (published, notice) = (self.published.clone(), self.notice);
        self.all.push(Arc::new(Monitor { port, is_urgent, credential, published, notice }));
    }

    /// The server must start although the KDC is down, so this one is not urgent.
    pub(super) fn add_peer_login(&mut self, options: &Options) {
        if let Some(ensemble) = options.ensemble.as_ref().filter(|ensemble| ensemble.peers.sasl.is_some()) {
            self.add("quorum-sasl", false, PeerLogin { peers: ensemble.peers.clone(), last: None });
        }
    }
}

impl fmt::Debug for Monitors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.all.iter().map(|monitor| monitor.port)).finish()
    }
}

/// SASL between servers.
struct PeerLogin {
    peers: PeerOptions,
    last: Option<(Instant, CredentialStatus)>,
}

impl Credential for PeerLogin {
    fn refresh(&mut self, now: Instant) -> CredentialStatus {
        self.last.take_if(|(at, _)| now.since(*at) >= LOGIN_INTERVAL);
        let Some((sasl, own)) = self.peers.sasl.as_ref().zip(self.peers.own.as_ref()) else {
            return CredentialStatus::default();
        };
        let check = || {
            let second = clock::wall().0 / 1000;
            let ticket = sasl.ticket_lifetime().map(|left| Validity { from: second, until: second + i64::from(left) });
            let rejection = sasl.log_in_to_self(own, self.peers.configurations.committed()).err();
            (now, CredentialStatus { ticket, rejection, ..CredentialStatus::default() })
        };
        self.last.get_or_insert_with(check).1.clone()
    }
}
