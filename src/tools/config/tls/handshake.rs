//! The settings of a TLS handshake. The same keys exist below `ssl.` and `ssl.quorum.`.

use zoo_runtime::tls::acceptor::cipher_suites;
use zoo_runtime::tls::{ClientAuth, Protocol};

use super::store::StoreKeys;
use crate::config::error::{ConfigError, ErrorKind};
use crate::config::settings::Settings;

/// The names of the keys with one prefix.
pub(in crate::config) struct KeyNames {
    pub(in crate::config) key_store: StoreKeys,
    pub(in crate::config) trust_store: StoreKeys,
    client_auth: &'static str,
    protocol: &'static str,
    enabled_protocols: &'static str,
    suites: &'static str,
    pub(super) crl: &'static str,
    ocsp: &'static str,
    context_supplier: &'static str,
    auth_provider: &'static str,
    pub(super) reload: &'static str,
}

macro_rules! store_keys {
    ($prefix:literal, $store:literal) => {
        [
            concat!($prefix, $store, ".location"),
            concat!($prefix, $store, ".password"),
            concat!($prefix, $store, ".passwordPath"),
            concat!($prefix, $store, ".type"),
        ]
    };
}

macro_rules! key_names {
    ($prefix:literal, $reload:literal) => {
        KeyNames {
            key_store: store_keys!($prefix, "keyStore"),
            trust_store: store_keys!($prefix, "trustStore"),
            client_auth: concat!($prefix, "clientAuth"),
            protocol: concat!($prefix, "protocol"),
            enabled_protocols: concat!($prefix, "enabledProtocols"),
            suites: concat!($prefix, "ciphersuites"),
            crl: concat!($prefix, "crl"),
            ocsp: concat!($prefix, "ocsp"),
            context_supplier: concat!($prefix, "context.supplier.class"),
            auth_provider: concat!($prefix, "authProvider"),
            reload: $reload,
        }
    };
}

/// The keys of the client port, and of the built-in clients.
pub(in crate::config) const CLIENT: KeyNames = key_names!("ssl.", "client.certReload");

/// The keys of the ports between servers. As in Apache's server, the admin port uses them too.
pub(super) const QUORUM: KeyNames = key_names!("ssl.quorum.", "sslQuorumReloadCertFiles");

/// The keys of the HTTPS port for metrics. Only those of the stores, the protocols and the suites exist.
pub(super) const METRICS: KeyNames = key_names!("metricsProvider.ssl.", "");

/// Fails if the settings request an unsupported check of certificates.
pub(super) fn refuse_unsupported(settings: &mut Settings, names: &KeyNames) -> Result<(), ConfigError> {
    let mut refused = settings.text(names.ocsp).filter(|_| settings.flag(names.ocsp, false)).map(|setting| {
        let problem = "OCSP is not supported, so revoked certificates would be accepted".to_owned();
        (setting, problem, format!("use revocation lists instead: {}=true", names.crl))
    });
    for (key, default) in [(names.context_supplier, ""), (names.auth_provider, "x509")] {
        if let Some(setting) = settings.text(key).filter(|setting| setting.value != default) {
            let problem = format!("cannot load the Java class \"{}\"", setting.value);
            refused =
                Some((setting, problem, "remove the line: certificates are verified by the trust store".to_owned()));
        }
    }
    refused.map_or(Ok(()), |(setting, problem, advice)| {
        Err(ConfigError::new(ErrorKind::Unprotected, problem, advice).key(&setting.key).at(Some(setting.place)))
    })
}

pub(super) fn client_auth(settings: &mut Settings, names: &KeyNames) -> Result<ClientAuth, ConfigError> {
    match settings.text(names.client_auth).filter(|setting| !setting.value.is_empty()) {
        None => Ok(ClientAuth::default()),
        Some(setting) => match setting.value.to_ascii_lowercase().as_str() {
            "none" => Ok(ClientAuth::None),
            "want" => Ok(ClientAuth::Want),
            "need" => Ok(ClientAuth::Need),
            _ => Err(setting.refuse(format!("\"{}\" is not known", setting.value), "write none, want or need")),
        },
    }
}

/// Returns the TLS versions that `ssl.enabledProtocols` lists. Without that setting, returns only TLS 1.2 if
/// `ssl.protocol` is `TLSv1.2`, and otherwise both TLS 1.2 and TLS 1.3.
pub(in crate::config) fn protocols(settings: &mut Settings, names: &KeyNames) -> Result<Vec<Protocol>, ConfigError> {
    let one = settings.text(names.protocol);
    let Some(setting) = settings.text(names.enabled_protocols).or_else(|| one.filter(|one| one.value == "TLSv1.2"))
    else {
        return Ok(vec![Protocol::Tls13, Protocol::Tls12]);
    };
    let mut protocols = Vec::new();
    let mut unknown = Vec::new();
    for name in setting.value.split(',').map(str::trim) {
        match name {
            "TLSv1.3" => protocols.push(Protocol::Tls13),
            "TLSv1.2" => protocols.push(Protocol::Tls12),
            _ => unknown.push(name.to_owned()),
        }
    }
    if protocols.is_empty() {
        let problem = format!("none of \"{}\" is supported", setting.value);
        return Err(setting.refuse(problem, "use TLSv1.2, TLSv1.3 or both"));
    }
    if !unknown.is_empty() {
        settings.adjusted(&setting, format!("{} is not supported and is ignored", unknown.join(", ")));
    }
    Ok(protocols)
}

pub(in crate::config) fn suites(settings: &mut Settings, names: &KeyNames) -> Result<Option<Vec<String>>, ConfigError> {
    let Some(setting) = settings.text(names.suites) else { return Ok(None) };
    let known = cipher_suites();
    let (suites, unknown): (Vec<String>, Vec<String>) =
        setting.value.split(',').map(|name| name.trim().to_owned()).partition(|name| known.contains(name));
    if suites.is_empty() {
        let problem = format!("none of \"{}\" is supported", setting.value);
        return Err(setting.refuse(problem, format!("choose from {}", known.join(","))));
    }
    if !unknown.is_empty() {
        settings.adjusted(&setting, format!("{} is not supported and is ignored", unknown.join(", ")));
    }
    Ok(Some(suites))
}
