//! Reads the settings of the HTTP ports: the admin server and the Prometheus endpoint.
//!
//! The settings follow Apache's `AdminServerFactory`, `JettyAdminServer` and `PrometheusMetricsProvider`.

use std::net::SocketAddr;
use std::time::Duration;

use zoo_core::quorum::HostPort;
use zoo_runtime::server;
use zoo_runtime::tls::{Acceptor, ClientAuth};

use super::credentials::Monitors;
use super::error::ConfigError;
use super::key::{Key, Protection, declare, key};
use super::listen::{Host, Listen};
use super::notices::NoticeKind;
use super::settings::Settings;
use super::storage::Folders;
use super::{console, listen, tls};
use crate::http;
use crate::http::options::{Access, AdminPort, ClientRules, CommandOptions, Options, Transport};

declare! {
    ENABLE_SERVER = key("admin.enableServer").switch(false);
    ADMIN_ADDRESS = key("admin.serverAddress").protects(Protection::Address);
    ADMIN_PORT = key("admin.serverPort").or("8080");
    FORCE_HTTPS = key("admin.forceHttps").switch(true);
    UNIFIED = key("admin.portUnification").or("false").access();
    NEED_CERTIFICATE = key("admin.needClientAuth").switch(true);
    IDLE_TIMEOUT = key("admin.idleTimeout").or("30000");
    COMMAND_URL = key("admin.commandURL").or("/commands");
    RATE_LIMIT = key("admin.rateLimiterIntervalInMS").or("300000");
    SNAPSHOT = key("admin.snapshot.enabled").protects(Protection::Switch(false));
    RESTORE = key("admin.restore.enabled").protects(Protection::Switch(false));
    CONTROL = key("admin.clientControl.enabled").protects(Protection::Switch(false));
    FORWARDED_FOR = key("IPAuthenticationProvider.usexforwardedfor").or("false").access();
    PROVIDER = key("metricsProvider.className").file_only();
    PROCESS_METRICS = key("metricsProvider.exportJvmInfo").or("true").file_only();
    METRICS_ADDRESS = key("metricsProvider.httpHost").protects(Protection::Address).file_only();
    METRICS_PORT = key("metricsProvider.httpPort").or("7000").file_only();
    SECURE_METRICS_PORT = key("metricsProvider.httpsPort").file_only();
}

/// The folder in `dataDir` where the admin command `snapshot` saves its file.
const BACKUP_FOLDER: &str = "admin-snapshot";

/// The `metricsProvider.className` that enables the Prometheus port.
const PROMETHEUS_PROVIDER: &str = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider";

/// The Java package of Apache's built-in metrics providers, which open no port.
const BUILT_IN_PROVIDERS: &str = "org.apache.zookeeper.metrics.impl.";

/// Call this last, because the HTTP interfaces apply the rules of the `server`'s client ports.
pub(super) fn read(
    settings: &mut Settings,
    monitors: &mut Monitors,
    folders: &Folders,
    server: &server::options::Options,
) -> Result<Options, ConfigError> {
    // As in Apache's server, any value other than `false` enables the admin server.
    let is_enabled = settings.get(ENABLE_SERVER).value != "false";
    let admin = is_enabled.then(|| admin_port(settings, monitors, server)).transpose()?;
    let idle_ms = settings.lenient_int(IDLE_TIMEOUT).max(0).unsigned_abs();
    let interval = Duration::from_millis(settings.lenient_int(RATE_LIMIT).max(0).unsigned_abs().into());
    let is_prometheus = selects_prometheus(settings);
    let secure_metrics = secure_metrics(settings, monitors, is_prometheus)?;
    let clients = ClientRules::of(server);
    // The first client that logs in can write itself into the ACL of `/`.
    let control = if clients.requires_login { Access::SuperUser } else { Access::RootAcl };
    Ok(Options {
        admin,
        metrics: metrics(settings, is_prometheus, secure_metrics.is_some())?,
        secure_metrics,
        exports_process: settings.flag(PROCESS_METRICS),
        credentials: server.credentials.clone(),
        voters: server.ensemble.as_ref().map(|it| it.replica.configurations.committed().participants().count() as u64),
        id: server.ensemble.as_ref().map(|_| server.server_id),
        command_path: command_path(settings)?,
        console: http::console::Options {
            policy: console::read(settings)?,
            request_bytes_max: server.shard.core.frame_bytes_max,
        },
        // Jetty, which Apache uses, treats zero as "no timeout". This server uses a timeout of one day instead.
        idle_timeout: if idle_ms > 0 { Duration::from_millis(idle_ms.into()) } else { Duration::from_hours(24) },
        commands: CommandOptions {
            snapshot: access(settings, SNAPSHOT).unwrap_or_default(),
            restore: access(settings, RESTORE).unwrap_or_default(),
            control: access(settings, CONTROL).unwrap_or(control),
            interval,
            trusts_forwarded_for: settings.flag(FORWARDED_FOR),
            backup_folder: folders.data_dir.join(BACKUP_FOLDER),
            client_address: server.listen.map(|address| HostPort {
                host: if address.ip().is_unspecified() { "0.0.0.0".to_owned() } else { address.ip().to_string() },
                port: address.port(),
            }),
            ..CommandOptions::default()
        },
        clients,
        has_panic_paths: false,
    })
}

fn admin_port(
    settings: &mut Settings,
    monitors: &mut Monitors,
    server: &server::options::Options,
) -> Result<AdminPort, ConfigError> {
    let has_own_address = settings.text(ADMIN_ADDRESS).is_some();
    let mut listen = listen::read_with_default(settings, [ADMIN_ADDRESS, ADMIN_PORT])?;
    if !has_own_address {
        listen.host = widest_client_host(server);
    }
    let address = listen.address();
    // Probes on this machine must not depend on the address of the client port.
    let has_loopback_too = !has_own_address && listen.host.is_some_and(|host| !host.ip.to_canonical().is_loopback());
    let is_shared = has_own_address || console::is_browsing_chosen(settings)?;
    let [forced, unified, needs_certificate] =
        [FORCE_HTTPS, UNIFIED, NEED_CERTIFICATE].map(|key| settings.enabled(key));
    if let (None, Some(setting)) = (&forced, &needs_certificate) {
        let text = "without admin.forceHttps, clients can still use plain HTTP without a certificate";
        settings.notice(NoticeKind::Different, setting, text);
    }
    let client_auth = if needs_certificate.is_some() { ClientAuth::Need } else { ClientAuth::None };
    let secured = if forced.is_some() { Transport::Secure } else { Transport::Unified };
    let transport =
        tls::admin_port(settings, monitors, forced.or(unified), client_auth)?.map_or(Transport::Plain, secured);
    let is_default = settings.text(ADMIN_PORT).is_none();
    // As in Apache, a member keeps running without its admin port, because the quorum may need its vote.
    let is_required = !is_default && server.ensemble.is_none();
    Ok(AdminPort { address, has_loopback_too, is_shared, is_required, is_default, transport })
}

/// The address of the client port that most machines reach. `None` stands for all interfaces.
fn widest_client_host(server: &server::options::Options) -> Option<Host> {
    let hosts = [server.listen, server.secure_listen].into_iter().flatten().map(|address| Listen::from(address).host);
    hosts.min_by_key(|host| host.map(|host| host.ip.to_canonical().is_loopback())).flatten()
}

fn access(settings: &mut Settings, key: Key) -> Option<Access> {
    settings.text(key).map(|_| if settings.flag(key) { Access::RootAcl } else { Access::Nobody })
}

/// Whether `metricsProvider.className` asks for the Prometheus ports.
fn selects_prometheus(settings: &mut Settings) -> bool {
    let provider = settings.text(PROVIDER);
    if provider.as_ref().is_some_and(|provider| provider.value == PROMETHEUS_PROVIDER) {
        return true;
    }
    if let Some(provider) = provider.filter(|provider| !provider.value.starts_with(BUILT_IN_PROVIDERS)) {
        let text = format!("cannot load the Java class \"{}\"; the admin port serves /metrics", provider.value);
        settings.notice(NoticeKind::Different, &provider, text);
    }
    for setting in [METRICS_ADDRESS, METRICS_PORT, SECURE_METRICS_PORT].map(|key| settings.text(key)).iter().flatten() {
        let text = format!("ignored without metricsProvider.className={PROMETHEUS_PROVIDER}");
        settings.notice(NoticeKind::Different, setting, text);
    }
    false
}

/// Beside an HTTPS port, the plain port opens only if the operator sets it. The port -1 means none.
fn metrics(settings: &mut Settings, is_prometheus: bool, has_https: bool) -> Result<Option<SocketAddr>, ConfigError> {
    let is_open = is_prometheus && settings.text(METRICS_PORT).map_or(!has_https, |port| port.value != "-1");
    is_open.then(|| Ok(listen::read_with_default(settings, [METRICS_ADDRESS, METRICS_PORT])?.address())).transpose()
}

fn secure_metrics(
    settings: &mut Settings,
    monitors: &mut Monitors,
    is_prometheus: bool,
) -> Result<Option<(SocketAddr, Acceptor)>, ConfigError> {
    let port = settings.text(SECURE_METRICS_PORT).filter(|port| is_prometheus && port.value != "-1");
    let Some(acceptor) = tls::metrics_port(settings, monitors, port)? else { return Ok(None) };
    Ok(Some((listen::read_with_default(settings, [METRICS_ADDRESS, SECURE_METRICS_PORT])?.address(), acceptor)))
}

fn command_path(settings: &mut Settings) -> Result<String, ConfigError> {
    let setting = settings.get(COMMAND_URL);
    let path = setting.value.trim_end_matches('/');
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/-_.~".contains(letter);
    if !setting.value.starts_with('/') || !path.chars().all(is_plain) {
        let advice = "start it with a slash, and use only letters, digits and -_.~ as in /commands";
        return Err(setting.is_not("a valid path", advice));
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
        assert_eq!(Listen::from(http.admin.unwrap().address).to_string(), "*:8080");
        assert_eq!((http.metrics, http.command_path.as_str(), http.idle_timeout.as_secs()), (None, "/commands", 30));
        assert!(config(&[("admin.enableServer", "false")]).unwrap().http.admin.is_none());
        let http = config(&[("metricsProvider.className", PROMETHEUS_PROVIDER)]).unwrap().http;
        assert_eq!(Listen::from(http.metrics.unwrap()).to_string(), "*:7000");
    }

    #[test]
    fn a_server_without_a_configuration_stays_on_loopback() {
        let http = load(&Source::Default, &[], &Machine::with_cores([0])).unwrap().http;
        assert_eq!(Listen::from(http.admin.unwrap().address).to_string(), "127.0.0.1:8080");
    }

    #[test]
    fn the_admin_port_follows_the_client_port_unless_it_has_an_address() {
        let admin = |settings: &[(&str, &str)]| {
            let admin = config(settings).unwrap().http.admin.unwrap();
            (Listen::from(admin.address).to_string(), admin.has_loopback_too, admin.is_shared)
        };
        let bound = ("clientPortAddress", "192.0.2.1");
        assert_eq!(admin(&[]), ("*:8080".to_owned(), false, false));
        assert_eq!(admin(&[("clientPortAddress", "127.0.0.2")]), ("127.0.0.2:8080".to_owned(), false, false));
        assert_eq!(admin(&[bound]), ("192.0.2.1:8080".to_owned(), true, false));
        assert_eq!(admin(&[bound, ("admin.console.browse", "true")]), ("192.0.2.1:8080".to_owned(), true, true));
        assert_eq!(admin(&[bound, ("admin.serverAddress", "0.0.0.0")]), ("*:8080".to_owned(), false, true));
    }

    #[test]
    fn errors_name_the_key() {
        for (key, value, text) in [
            ("admin.serverPort", "70000", "not a TCP port"),
            ("admin.commandURL", "/a\"b", "not a valid path"),
            ("admin.forceHttps", "true", "admin.ssl.keyStore.location is not set"),
        ] {
            let error = config(&[(key, value)]).unwrap_err().to_string();
            assert!(error.contains(key) && error.contains(text), "{error}");
        }
    }
}
