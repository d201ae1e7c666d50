//! The settings of a TLS handshake.

use zoo_runtime::tls::acceptor::cipher_suites;
use zoo_runtime::tls::{ClientAuth, Protocol};

use super::keys::{JAVA_PROTOCOLS, JAVA_SUITES, PortKeys, VersionKeys};
use crate::config::error::{ConfigError, ErrorKind};
use crate::config::settings::Settings;

/// Fails if the settings request an unsupported check of certificates.
pub(super) fn refuse_unsupported(settings: &mut Settings, names: &PortKeys) -> Result<(), ConfigError> {
    let mut refused = settings.enabled(names.ocsp).map(|setting| {
        let problem = "OCSP is not supported, so revoked certificates would be accepted";
        setting.error(ErrorKind::Unprotected, problem, format!("use revocation lists instead: {}=true", names.crl.name))
    });
    for key in [names.context_supplier, names.auth_provider] {
        if let Some(setting) = settings.text(key).filter(|setting| setting.value != key.default.unwrap_or_default()) {
            let problem = format!("cannot load the Java class \"{}\"", setting.value);
            let advice = "remove the line: certificates are verified by the trust store";
            refused = Some(setting.error(ErrorKind::Unprotected, problem, advice));
        }
    }
    refused.map_or(Ok(()), Err)
}

pub(super) fn client_auth(settings: &mut Settings, names: &PortKeys) -> Result<ClientAuth, ConfigError> {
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
/// `ssl.protocol` is `TLSv1.2`, and otherwise Java's default or both TLS 1.2 and TLS 1.3.
pub(in crate::config) fn protocols(settings: &mut Settings, names: VersionKeys) -> Result<Vec<Protocol>, ConfigError> {
    let one = settings.text(names.protocol);
    let own = settings.text(names.enabled_protocols).or_else(|| one.filter(|one| one.value == "TLSv1.2"));
    let Some(setting) = own.or_else(|| settings.text(JAVA_PROTOCOLS)) else {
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

pub(in crate::config) fn suites(
    settings: &mut Settings,
    names: VersionKeys,
) -> Result<Option<Vec<String>>, ConfigError> {
    let Some(setting) = settings.text(names.suites).or_else(|| settings.text(JAVA_SUITES)) else { return Ok(None) };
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
