//! Checks the server's own credentials as its peers would: in `run --check`, at the start, and for as long as it runs.
//!
//! Connections between servers stay open for months. So a credential that has gone bad would otherwise show only at the
//! next election, on all members at once.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use rustls::ClientConfig;
use zoo_core::time::Instant;
use zoo_runtime::admin::credentials::{CredentialStatus, Credentials};
use zoo_runtime::client::exchange;
use zoo_runtime::os::clock;
use zoo_runtime::server::options::{Options, PeerOptions};
use zoo_runtime::tls::Connector;

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Settings, parse_interval};

declare! {
    NOTICE = key("zoo.expiryWarning").or("14d");
}

/// How often a member logs in to itself. Only a ticket that is missing in its cache costs a request to the KDC.
const LOGIN_INTERVAL: Duration = Duration::from_secs(10);

/// How much later another member may load the same files.
const RELOAD_SKEW: Duration = Duration::from_secs(3);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);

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
        // Such stores are kept up to date, but no peer sees them yet.
        if self.port == "client" && self.published.awaits_client_port() {
            return None;
        }
        let (port, rejection) = (self.port, status.rejection.clone());
        let warnings = status.warnings(clock::wall(), self.notice);
        let has_expired = status.has_expired_certificate(clock::wall());
        let (before, warned) = self.published.publish(port, status, warnings.clone());
        match &rejection {
            _ if rejection == before.rejection => {}
            Some(problem) => {
                tracing::warn!(target: "server", port, %problem, "peers would reject this server's credentials");
            }
            None => tracing::info!(target: "server", port, "this server's credentials are valid again"),
        }
        for warning in warnings.iter().filter(|it| it.is_about_expiry() && !warned.contains(it)) {
            tracing::warn!(target: "server", port, "{}. {}", warning.reason_when(has_expired), warning.remedy());
        }
        rejection
    }
}

/// The monitors of all credentials of a server.
#[derive(Clone)]
pub struct Monitors {
    /// One for each TLS port, and those for the connections between servers.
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

    /// These checks need the network. The server must start although the KDC is down, so they are not urgent.
    pub(super) fn add_peers(&mut self, options: &Options) {
        let Some(peers) = options.ensemble.as_ref().map(|ensemble| &ensemble.peers) else { return };
        if peers.sasl.is_some() {
            self.add("quorum-sasl", false, PeerLogin { peers: peers.clone(), last: None });
        }
        if let Some(tls) = peers.tls.as_ref().filter(|tls| tls.mode.dials_with_tls()) {
            let (peers, connector, tried) = (peers.clone(), tls.connector.clone(), tls.connector.config());
            self.add("quorum-peers", false, PeerHandshakes { peers, connector, tried, due: None, rejection: None });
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
        let user = self.peers.sasl.as_ref().and_then(|sasl| sasl.unlisted_user()).filter(|_| self.last.is_none());
        if let Some(user) = user {
            tracing::warn!(target: "server", user, "members with the same JAAS file would reject this server's user");
        }
        self.last.take_if(|(at, _)| now.since(*at) >= LOGIN_INTERVAL);
        let Some((sasl, own)) = self.peers.sasl.as_ref().zip(self.peers.own.as_ref()) else {
            return CredentialStatus::default();
        };
        let check = || {
            let second = clock::wall().0 / 1000;
            let ticket = sasl.ticket_lifetime().map(|left| second + i64::from(left));
            let rejection = sasl.log_in_to_self(own, self.peers.configurations.committed()).err();
            (now, CredentialStatus { ticket, rejection, ..CredentialStatus::default() })
        };
        self.last.get_or_insert_with(check).1.clone()
    }
}

/// Connects to the other members after a reload, until none refuses. Files can agree with each other, and still be from a
/// CA that the others do not know. They cannot be refused, because all members may get them at once.
struct PeerHandshakes {
    peers: PeerOptions,
    connector: Connector,
    tried: Arc<ClientConfig>,
    due: Option<Instant>,
    rejection: Option<String>,
}

impl Credential for PeerHandshakes {
    fn refresh(&mut self, now: Instant) -> CredentialStatus {
        if !Arc::ptr_eq(&self.tried, &self.connector.config()) {
            (self.tried, self.due) = (self.connector.config(), Some(now + RELOAD_SKEW));
        }
        if self.due.is_some_and(|due| due <= now) {
            let others = self.peers.configurations.committed().members.values().filter(|it| it.id != self.peers.my_id);
            self.rejection = others.flat_map(|member| &member.addresses).find_map(|address| {
                // A member that accepts the certificate waits for a vote.
                let error = exchange(&address.election, &[], Some(&self.connector), HANDSHAKE_TIMEOUT).err()?;
                (error.kind() == io::ErrorKind::InvalidData)
                    .then(|| format!("since the reload, new connections to {} fail: {error}", address.election))
            });
            self.due = self.rejection.as_ref().map(|_| now + RELOAD_SKEW);
        }
        CredentialStatus { rejection: self.rejection.clone(), ..CredentialStatus::default() }
    }
}
