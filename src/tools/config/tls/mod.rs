//! The keys and certificates of the TLS ports. The settings follow Apache's `X509Util`.
//!
//! Each function takes `by`, the setting that enables TLS on the port. With `None`, it loads nothing.

mod handshake;
mod lists;
mod reload;
mod source;
mod store;

use std::sync::{Arc, Mutex};

use zoo_runtime::tls::{Acceptor, ClientAuth, Connector};

pub(super) use handshake::{CLIENT, protocols, suites};
use handshake::{KeyNames, METRICS, QUORUM};
use reload::Reloader;
pub(super) use source::{Port, Source};
pub(super) use store::StoreSettings;

use super::error::ConfigError;
use super::notices::NoticeKind;
use super::settings::{Setting, Settings};
use super::tls_port::{Refresh, TlsPort};

/// TLS for clients, from `ssl.*`.
pub(super) fn client_port(settings: &mut Settings, by: Option<&Setting>) -> Result<Option<Acceptor>, ConfigError> {
    let port = Port { name: "client", dials: false, trust_advice: "set a trust store, or ssl.clientAuth=none" };
    let Some(source) = read(settings, &CLIENT, port, by)? else {
        if let Some(location) = StoreSettings::read(settings, CLIENT.key_store).location {
            let text = "ignored without secureClientPort or client.portUnification";
            settings.notice(NoticeKind::Different, &location, text);
        }
        return Ok(None);
    };
    Ok(Some(open(settings, source)?.0))
}

/// HTTPS on the admin port. As in Apache's server, it uses `ssl.quorum.*`.
pub(super) fn admin_port(
    settings: &mut Settings,
    by: Option<&Setting>,
    client_auth: ClientAuth,
) -> Result<Option<Acceptor>, ConfigError> {
    let port = Port { name: "admin", dials: false, trust_advice: "set a trust store, or admin.needClientAuth=false" };
    let Some(source) = read(settings, &QUORUM, port, by)? else { return Ok(None) };
    Ok(Some(open(settings, Source { client_auth, ..source })?.0))
}

/// The HTTPS port for metrics. As in Apache's server, it requires a client certificate by default.
pub(super) fn metrics_port(settings: &mut Settings, by: Option<&Setting>) -> Result<Option<Acceptor>, ConfigError> {
    let trust_advice = "set a trust store, or metricsProvider.ssl.need.client.auth=false";
    let (keys, trust) =
        (StoreSettings::read(settings, METRICS.key_store), StoreSettings::read(settings, METRICS.trust_store));
    let needs = settings.boolean("metricsProvider.ssl.need.client.auth", true);
    let wants = settings.boolean("metricsProvider.ssl.want.client.auth", true);
    let (protocols, suites) = (protocols(settings, &METRICS), suites(settings, &METRICS));
    let Some(by) = by.cloned() else {
        if let Some(location) = &keys.location {
            settings.notice(NoticeKind::Unprotected, location, "ignored without an HTTPS port for metrics");
        }
        return Ok(None);
    };
    let client_auth = match (needs?, wants?) {
        (true, _) => ClientAuth::Need,
        (false, true) if trust.location.is_some() => ClientAuth::Want,
        (false, _) => ClientAuth::None,
    };
    let (port, protocols, suites) = (Port { name: "metrics", dials: false, trust_advice }, protocols?, suites?);
    let source = Source {
        port,
        by,
        keys,
        trust,
        client_auth,
        protocols,
        suites,
        revocation: None,
        hosts: Vec::new(),
        reloads: true,
    };
    Ok(Some(open(settings, source)?.0))
}

/// TLS between servers, from `ssl.quorum.*`. The connector does not check host names. `hosts` are those that
/// other members expect in this server's certificate.
pub(super) fn quorum(
    settings: &mut Settings,
    by: Option<&Setting>,
    hosts: Vec<String>,
) -> Result<Option<(Acceptor, Connector)>, ConfigError> {
    let port = Port { name: "quorum", dials: true, trust_advice: "set a trust store with the CA of the members" };
    let Some(source) = read(settings, &QUORUM, port, by)? else { return Ok(None) };
    let (acceptor, connector) = open(settings, Source { hosts, ..source })?;
    Ok(Some(acceptor).zip(connector))
}

fn read(
    settings: &mut Settings,
    names: &KeyNames,
    port: Port,
    by: Option<&Setting>,
) -> Result<Option<Source>, ConfigError> {
    let (keys, trust) =
        (StoreSettings::read(settings, names.key_store), StoreSettings::read(settings, names.trust_store));
    let (revocation, reloads) =
        (settings.flag(names.crl, false).then(Arc::default), settings.flag(names.reload, false));
    let client_auth = handshake::client_auth(settings, names);
    let (protocols, suites) = (protocols(settings, names), suites(settings, names));
    let refused = handshake::refuse_unsupported(settings, names);
    let Some(by) = by.cloned() else { return Ok(None) };
    refused?;
    let (client_auth, protocols, suites) = (client_auth?, protocols?, suites?);
    Ok(Some(Source { port, by, keys, trust, client_auth, protocols, suites, revocation, hosts: Vec::new(), reloads }))
}

/// Loads the files of a port, and registers it for the reload and the metrics.
pub(super) fn open(settings: &mut Settings, source: Source) -> Result<(Acceptor, Option<Connector>), ConfigError> {
    let files = source.fingerprint();
    let loaded = source.load()?;
    for problem in &loaded.unused_keys {
        let location = source.keys.location.as_ref().unwrap_or(&source.by);
        settings.notice(NoticeKind::Different, location, format!("one of several keys is not used: {problem}"));
    }
    for doubt in &loaded.doubts {
        settings.notice(NoticeKind::Different, &source.by, doubt);
    }
    let (name, acceptor) = (source.port.name, loaded.acceptor.clone());
    let refresher = (source.reloads || source.revocation.is_some())
        .then(|| Arc::new(Mutex::new(Reloader::new(source, loaded.clone(), files))) as Arc<Mutex<dyn Refresh>>);
    settings.tls_ports.push(TlsPort { name, acceptor, refresher });
    Ok((loaded.acceptor, loaded.connector))
}
