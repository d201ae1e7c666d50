//! Reads the settings of the HTTP ports: the admin server and the Prometheus endpoint.
//!
//! The settings follow Apache's `AdminServerFactory`, `JettyAdminServer` and `PrometheusMetricsProvider`.

use std::path::Path;
use std::time::Duration;

use zoo_runtime::tls::{Acceptor, ClientAuth};

use super::console;
use super::disclosure::Disclosure;
use super::error::ConfigError;
use super::listen::{self, Listen};
use super::notices::NoticeKind;
use super::settings::Settings;
use super::tls;
use crate::http::console::Policy;
use crate::http::options::{Access, Transport};

const ADMIN_PORT_DEFAULT: u16 = 8080;
const METRICS_PORT_DEFAULT: u16 = 7000;
const IDLE_TIMEOUT_DEFAULT_MS: i32 = 30_000;
const RATE_LIMIT_DEFAULT_MS: i32 = 300_000;

/// The `metricsProvider.className` that enables the Prometheus port.
const PROMETHEUS_PROVIDER: &str = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";

/// The Java package of Apache's built-in metrics providers, which open no port.
const BUILT_IN_PROVIDERS: &str = "org.apache.zookeeper.metrics.impl.";

/// The HTTP ports.
#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The admin server; `None` with `admin.enableServer=false`.
    pub admin: Option<AdminConfig>,
    /// `metricsProvider.httpHost` and `metricsProvider.httpPort`, if the Prometheus provider is selected.
    pub metrics: Option<Listen>,
    /// The same with `metricsProvider.httpsPort`.
    pub secure_metrics: Option<(Listen, Acceptor)>,
    /// `metricsProvider.exportJvmInfo`: whether `/metrics` includes the `process_*` metrics.
    pub exports_process: bool,
    /// The URL path of the admin commands (`admin.commandURL`), with a leading slash and no trailing slash.
    pub command_path: String,
    /// `admin.console.*`: the settings of the web console. They say which features are enabled, and at which address
    /// the console asks each member for its status.
    pub console: Policy,
    /// `admin.idleTimeout`: an HTTP connection that transfers nothing for this long is closed.
    pub idle_timeout: Duration,
    /// Access to the `snapshot` admin command, set by `admin.snapshot.enabled`.
    pub snapshot: Access,
    /// `admin.restore.enabled`: who may run the `restore` command.
    pub restore: Access,
    /// `admin.rateLimiterIntervalInMS`: the minimum time between two `snapshot` commands, and between two `restore`
    /// commands.
    pub rate_limit_interval: Duration,
    /// `IPAuthenticationProvider.usexforwardedfor`: whether these two commands trust the header `X-Forwarded-For`.
    pub trusts_forwarded_for: bool,
    /// The configuration as the admin commands show it.
    pub disclosure: Disclosure,
}

/// The settings of the admin port.
#[derive(Clone, Debug)]
pub struct AdminConfig {
    /// `admin.serverAddress` and `admin.serverPort`.
    pub listen: Listen,
    /// Whether `admin.serverPort` is set.
    pub is_port_explicit: bool,
    /// Whether the port serves HTTP, HTTPS or both, as set by `admin.portUnification` and `admin.forceHttps`. Includes
    /// the TLS configuration.
    pub transport: Transport,
}

impl HttpConfig {
    pub(super) fn read(settings: &mut Settings, file: Option<&Path>) -> Result<Self, ConfigError> {
        // As in Apache's server, any value other than `false` enables the admin server.
        let is_enabled = settings.text("admin.enableServer").is_none_or(|setting| setting.value != "false");
        let admin = if is_enabled { Some(AdminConfig::read(settings)?) } else { None };
        let idle_ms = u64::try_from(settings.lenient_int("admin.idleTimeout", IDLE_TIMEOUT_DEFAULT_MS)).unwrap_or(0);
        // Jetty, which Apache uses, treats zero as "no timeout". This server uses a timeout of one day instead.
        let idle_timeout = if idle_ms > 0 { Duration::from_millis(idle_ms) } else { Duration::from_hours(24) };
        let interval_ms = settings.lenient_int("admin.rateLimiterIntervalInMS", RATE_LIMIT_DEFAULT_MS);
        let is_prometheus = selects_prometheus(settings);
        let secure_metrics = secure_metrics(settings, is_prometheus)?;
        Ok(Self {
            admin,
            metrics: metrics(settings, is_prometheus, secure_metrics.is_some())?,
            secure_metrics,
            exports_process: settings.flag("metricsProvider.exportJvmInfo", true),
            command_path: command_path(settings)?,
            console: console::read(settings)?,
            idle_timeout,
            snapshot: access(settings, "admin.snapshot.enabled"),
            restore: access(settings, "admin.restore.enabled"),
            rate_limit_interval: Duration::from_millis(u64::try_from(interval_ms).unwrap_or(0)),
            trusts_forwarded_for: settings.flag("IPAuthenticationProvider.usexforwardedfor", false),
            disclosure: Disclosure::new(file, settings),
        })
    }

    /// Whether any HTTP port is enabled.
    pub const fn is_enabled(&self) -> bool {
        self.admin.is_some() || self.metrics.is_some() || self.secure_metrics.is_some()
    }
}

impl AdminConfig {
    fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        Ok(Self {
            listen: listen::read_with_default(
                settings,
                ["admin.serverAddress", "admin.serverPort"],
                ADMIN_PORT_DEFAULT,
            )?,
            is_port_explicit: settings.text("admin.serverPort").is_some(),
            transport: transport(settings)?,
        })
    }
}

/// As in Apache's server, HTTPS uses the key store and trust store of the quorum, not those of the client port.
fn transport(settings: &mut Settings) -> Result<Transport, ConfigError> {
    let mut enabled = |key| settings.flag(key, false).then(|| settings.text(key)).flatten();
    let (forced, unified) = (enabled("admin.forceHttps"), enabled("admin.portUnification"));
    let needs_certificate = enabled("admin.needClientAuth");
    if let (None, Some(setting)) = (&forced, &needs_certificate) {
        let text = "without admin.forceHttps, clients can still use plain HTTP without a certificate";
        settings.notice(NoticeKind::Different, setting, text);
    }
    let client_auth = if needs_certificate.is_some() { ClientAuth::Need } else { ClientAuth::None };
    let by = forced.as_ref().or(unified.as_ref());
    let Some(acceptor) = tls::admin_port(settings, by, client_auth)? else { return Ok(Transport::Plain) };
    Ok(if forced.is_some() { Transport::Secure(acceptor) } else { Transport::Unified(acceptor) })
}

fn access(settings: &mut Settings, key: &'static str) -> Access {
    match settings.text(key) {
        None => Access::SuperUser,
        Some(_) if settings.flag(key, false) => Access::RootAcl,
        Some(_) => Access::Nobody,
    }
}

/// Whether `metricsProvider.className` asks for the Prometheus ports.
fn selects_prometheus(settings: &mut Settings) -> bool {
    let provider = settings.text("metricsProvider.className");
    if provider.as_ref().is_some_and(|provider| provider.value == PROMETHEUS_PROVIDER) {
        return true;
    }
    if let Some(provider) = provider.filter(|provider| !provider.value.starts_with(BUILT_IN_PROVIDERS)) {
        let text = format!("cannot load the Java class \"{}\"; the admin port serves /metrics", provider.value);
        settings.notice(NoticeKind::Different, &provider, text);
    }
    let keys = ["metricsProvider.httpHost", "metricsProvider.httpPort", "metricsProvider.httpsPort"];
    for setting in keys.map(|key| settings.text(key)).into_iter().flatten() {
        let text = format!("ignored without metricsProvider.className={PROMETHEUS_PROVIDER}");
        settings.notice(NoticeKind::Different, &setting, text);
    }
    false
}

/// Beside an HTTPS port, the plain port opens only if the operator sets it. The port -1 means none.
fn metrics(settings: &mut Settings, is_prometheus: bool, has_https: bool) -> Result<Option<Listen>, ConfigError> {
    let keys = ["metricsProvider.httpHost", "metricsProvider.httpPort"];
    let is_open = is_prometheus && settings.text(keys[1]).map_or(!has_https, |port| port.value != "-1");
    is_open.then(|| listen::read_with_default(settings, keys, METRICS_PORT_DEFAULT)).transpose()
}

fn secure_metrics(settings: &mut Settings, is_prometheus: bool) -> Result<Option<(Listen, Acceptor)>, ConfigError> {
    let keys = ["metricsProvider.httpHost", "metricsProvider.httpsPort"];
    let port = settings.text(keys[1]).filter(|port| is_prometheus && port.value != "-1");
    let Some(acceptor) = tls::metrics_port(settings, port.as_ref())? else { return Ok(None) };
    Ok(Some((listen::read_with_default(settings, keys, METRICS_PORT_DEFAULT)?, acceptor)))
}

fn command_path(settings: &mut Settings) -> Result<String, ConfigError> {
    let Some(setting) = settings.text("admin.commandURL") else { return Ok("/commands".to_owned()) };
    let path = setting.value.trim_end_matches('/');
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/-_.~".contains(letter);
    if !setting.value.starts_with('/') || !path.chars().all(is_plain) {
        let advice = "start it with a slash, and use only letters, digits and -_.~ as in /commands";
        return Err(setting.refuse(format!("\"{}\" is not a valid path", setting.value), advice));
    }
    Ok(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Machine, Source, load};

    fn config(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let source = Source::Arguments { port: 2181, data_dir: "/d".into(), tick_ms: None, max_client_cnxns: None };
        let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        load(&source, &settings, &Machine::with_cores([0, 1]))
    }

    #[test]
    fn defaults_are_those_of_apache() {
        let http = config(&[]).unwrap().http;
        assert_eq!(http.admin.unwrap().listen.to_string(), "*:8080");
        assert_eq!((http.metrics, http.command_path.as_str(), http.idle_timeout.as_secs()), (None, "/commands", 30));
        assert!(!config(&[("admin.enableServer", "false")]).unwrap().http.is_enabled());
        let http = config(&[("metricsProvider.className", PROMETHEUS_PROVIDER)]).unwrap().http;
        assert_eq!(http.metrics.unwrap().to_string(), "*:7000");
    }

    #[test]
    fn a_server_without_a_configuration_stays_on_loopback() {
        let http = load(&Source::Default, &[], &Machine::with_cores([0])).unwrap().http;
        assert_eq!(http.admin.unwrap().listen.to_string(), "127.0.0.1:8080");
    }

    #[test]
    fn errors_name_the_key() {
        for (key, value, text) in [
            ("admin.serverPort", "70000", "not a TCP port"),
            ("admin.commandURL", "/a\"b", "not a valid path"),
            ("admin.forceHttps", "true", "ssl.quorum.keyStore.location is not set"),
        ] {
            let error = config(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains(text), "{error}");
        }
    }
}
