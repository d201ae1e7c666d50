//! Summaries of the configuration: the startup banner and the output of `--check`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde_json::{Value, json};
use zoo_runtime::admin::version::{VERSION, ZOOKEEPER_VERSION};

use super::{logging, unprotected};
use crate::config::{self, Config, Listen};
use crate::http::HttpServer;
use crate::http::options::Transport;

/// Returns the address that a local client should connect to. A wildcard address such as 0.0.0.0 becomes 127.0.0.1.
fn reachable(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port())
    } else {
        address
    }
}

/// The names and URLs of the open HTTP ports.
pub(super) fn http_urls(http: &HttpServer) -> Vec<(&'static str, String)> {
    let console = http.admin_url().map(|(scheme, address)| ("console", format!("{scheme}://{}/", reachable(address))));
    let metrics =
        http.metrics_url().map(|(scheme, address)| ("metrics", format!("{scheme}://{}/metrics", reachable(address))));
    console.into_iter().chain(metrics).collect()
}

/// The startup message: listen addresses, data folder and a command to connect.
pub(super) fn banner(
    config: &Config,
    address: SocketAddr,
    secure: Option<SocketAddr>,
    refuses_direct: bool,
    urls: &[(&'static str, String)],
) -> String {
    let reach = reachable(address);
    let urls: String = urls.iter().map(|(name, url)| format!("{name:<12}{url}\n  ")).collect();
    let audit = audit_line(config);
    let member = ensemble(config).map(|text| format!("member      {text}\n  ")).unwrap_or_default();
    let place = |address: SocketAddr| {
        if address.ip().is_unspecified() {
            format!("all interfaces, port {}", address.port())
        } else {
            address.to_string()
        }
    };
    let listens = match secure {
        None => place(address),
        Some(secure) if secure == address => format!("{} with TLS", place(secure)),
        Some(secure) => format!("{}; with TLS {}", place(address), place(secure)),
    };
    // These options go into the example shell command that is printed below. `CA.pem` and `CLIENT.pem` are
    // placeholders, because the server does not know the names of the client's files.
    let tls = if secure == Some(address) { "--cacert CA.pem --cert CLIENT.pem " } else { "" };
    let cached = if refuses_direct { " (through the page cache: the file system refuses O_DIRECT)" } else { "" };
    format!(
        "zoo-server {VERSION} serves as ZooKeeper {ZOOKEEPER_VERSION}\n  \
         {member}listens on  {listens}\n  \
         data in     {}{cached}\n  \
         cores       {}\n  \
         {audit}{urls}reach it    zoo-server shell {tls}--server {reach}\n",
        folders(config),
        cores(config)
    )
}

/// The startup message for `--log-format json`.
pub(super) fn json_banner(
    config: &Config,
    address: SocketAddr,
    secure: Option<SocketAddr>,
    urls: &[(&'static str, String)],
) -> String {
    let mut fields = vec![
        ("version", VERSION.to_owned()),
        ("address", address.to_string()),
        ("data", config::folder(&config.folders.data_dir).display().to_string()),
        ("log", config::folder(&config.folders.data_log_dir).display().to_string()),
    ];
    fields.extend(secure.map(|secure| ("secure_address", secure.to_string())));
    fields.extend_from_slice(urls);
    logging::json_line("INFO", "server started", &fields)
}

pub(super) fn folders(config: &Config) -> String {
    let (data, log) = (config::folder(&config.folders.data_dir), config::folder(&config.folders.data_log_dir));
    if data == log {
        return data.display().to_string();
    }
    format!("{}, log in {}", data.display(), log.display())
}

/// This server's id and the size of the ensemble.
fn ensemble(config: &Config) -> Option<String> {
    let quorum = config.quorum.as_ref()?;
    let (voters, all) = (quorum.ensemble.participants().count(), quorum.ensemble.members.len());
    let others = if all > voters { format!(", observers: {}", all - voters) } else { String::new() };
    Some(format!("server.{}, voters: {voters}{others}", quorum.own.id.0))
}

/// The id and the quorum address of each member.
pub(super) fn members(config: &Config) -> Option<String> {
    let members = config.quorum.as_ref()?.ensemble.members.values();
    let hosts = members.filter_map(|member| Some(format!("{}={}", member.id.0, member.addresses.first()?.quorum)));
    Some(Vec::from_iter(hosts).join(","))
}

fn audit_line(config: &Config) -> String {
    config.audit.as_ref().map(|audit| format!("audit log   {}\n  ", audit.destination)).unwrap_or_default()
}

fn cores(config: &Config) -> String {
    let cores = &config.server.cores;
    let Some((replica, log)) = cores.replica.zip(cores.log) else {
        return format!("not pinned, shards: {}", cores.shards.len());
    };
    let shards: Vec<_> = cores.shards.iter().flatten().map(usize::to_string).collect();
    let both = if replica == log {
        format!("replica and log on {log}")
    } else {
        format!("replica on {replica}, log on {log}")
    };
    format!("{both}, shards on {}", shards.join(" "))
}

/// The lines of `--check` that name the HTTP ports.
fn http_ports(config: &Config) -> String {
    let admin = config.http.admin.as_ref().map_or_else(
        || "disabled".to_owned(),
        |admin| match admin.transport {
            Transport::Plain => format!("{} (HTTP)", Listen::from(admin.address)),
            Transport::Unified(_) => format!("{} (HTTP and HTTPS)", Listen::from(admin.address)),
            Transport::Secure(_) => format!("{} (HTTPS)", Listen::from(admin.address)),
        },
    );
    let metrics = config
        .http
        .metrics
        .map(Listen::from)
        .map(|listen| format!("\n  metrics     {listen} (HTTP)"))
        .unwrap_or_default();
    let secure = config
        .http
        .secure_metrics
        .as_ref()
        .map(|(own, _)| Listen::from(*own))
        .map(|listen| format!("\n  metrics     {listen} (HTTPS)"));
    format!("admin port  {admin}{metrics}{}", secure.unwrap_or_default())
}

/// The output of `--check` for a valid configuration. `backup` describes the store, and `start` what a start does.
pub(super) fn check_text(config: &Config, backup: &str, start: &str) -> String {
    let server = &config.server;
    let ensemble = ensemble(config).map(|ensemble| format!("ensemble    {ensemble}\n  ")).unwrap_or_default();
    let audit = audit_line(config);
    let [plain, secure] = [server.listen, server.secure_listen].map(|address| address.map(Listen::from));
    let listens: Vec<_> = [plain.map(|listen| listen.to_string()), secure.map(|listen| format!("{listen} with TLS"))]
        .into_iter()
        .flatten()
        .collect();
    let risks: String = unprotected::risks(config).iter().map(|risk| format!("\n  unprotected {risk}")).collect();
    format!(
        "the configuration is valid\n  \
         {ensemble}listens on  {}\n  \
         {}\n  \
         data in     {}\n  \
         a start     {start}\n  \
         backup      {backup}\n  \
         cores       {}\n  \
         {audit}sessions    {} to {} ms, tick {} ms{risks}",
        listens.join("; "),
        http_ports(config),
        folders(config),
        cores(config),
        server.pipeline.session_timeout_min_ms,
        server.pipeline.session_timeout_max_ms,
        server.shard.core.tick_ms
    )
}

/// Like [`check_text`], for `--json`.
pub(super) fn check_json(config: &Config, backup: &str, start: &str) -> Value {
    let (server, http) = (&config.server, &config.http);
    let ensemble = config.quorum.as_ref().map(|quorum| {
        let (voters, all) = (quorum.ensemble.participants().count(), quorum.ensemble.members.len());
        json!({ "id": quorum.own.id.0, "voters": voters, "observers": all - voters })
    });
    json!({
        "ensemble": ensemble,
        "client_address": server.listen,
        "secure_client_address": server.secure_listen,
        "admin_address": http.admin.as_ref().map(|admin| admin.address),
        "metrics_address": http.metrics,
        "secure_metrics_address": http.secure_metrics.as_ref().map(|(address, _)| address),
        "data": config::folder(&config.folders.data_dir).to_string_lossy(),
        "log": config::folder(&config.folders.data_log_dir).to_string_lossy(),
        "start": start,
        "backup": config.archive.as_ref().map(|store| json!({ "store": store.to_string(), "state": backup })),
        "audit_log": config.audit.as_ref().map(|audit| audit.destination.to_string()),
        "shards": server.cores.shards.len(),
        "tick_ms": server.shard.core.tick_ms,
        "session_timeout_min_ms": server.pipeline.session_timeout_min_ms,
        "session_timeout_max_ms": server.pipeline.session_timeout_max_ms,
        "unknown_keys": config.notices.unknown_keys(),
        "unprotected": unprotected::risks(config),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ConfigError, Machine, Source};

    fn config(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
        let settings: Vec<_> = settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        config::load(&Source::Default, &settings, &Machine::with_cores([0, 1, 2]))
    }

    #[test]
    fn banner_shows_address_data_directory_and_connect_command() {
        let config = config(&[("dataDir", "/d"), ("dataLogDir", "/l")]).unwrap();
        let text = banner(&config, "[::]:2181".parse().unwrap(), None, false, &[("console", "http://h:1/".to_owned())]);
        assert!(text.contains("\n  console     http://h:1/\n"), "{text}");
        assert!(text.contains("listens on  all interfaces, port 2181\n"), "{text}");
        assert!(text.contains("data in     /d/zoo-1, log in /l/zoo-1\n"), "{text}");
        assert!(text.contains("cores       replica on 0, log on 1, shards on 2\n"), "{text}");
        assert!(text.ends_with("reach it    zoo-server shell --server 127.0.0.1:2181\n"), "{text}");
        let secure = "10.0.0.1:6".parse().unwrap();
        let text = banner(&config, "10.0.0.1:5".parse().unwrap(), Some(secure), true, &[]);
        assert!(
            text.contains("page cache") && text.contains("listens on  10.0.0.1:5; with TLS 10.0.0.1:6\n"),
            "{text}"
        );
        let text = banner(&config, secure, Some(secure), false, &[]);
        assert!(text.ends_with("shell --cacert CA.pem --cert CLIENT.pem --server 10.0.0.1:6\n"), "{text}");
    }

    #[test]
    fn the_banner_is_json_when_the_log_is() {
        let config = config(&[("dataDir", "/d")]).unwrap();
        let line = json_banner(&config, "10.0.0.1:5".parse().unwrap(), None, &[]);
        let line: Value = serde_json::from_str(&line).unwrap();
        assert_eq!((line["address"].as_str(), line["data"].as_str()), (Some("10.0.0.1:5"), Some("/d/zoo-1")));
        assert_eq!((line["level"].as_str(), line["message"].as_str()), (Some("INFO"), Some("server started")));
    }
}
