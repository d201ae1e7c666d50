//! TLS and SASL for clients: mechanisms, keys, passwords and privileged identities.
//!
//! The behavior follows these classes of Apache ZooKeeper: `X509Util`, `ClientX509Util`, `NettyServerCnxnFactory`,
//! `X509AuthenticationProvider`, `ServerCnxnFactory`, `SaslServerCallbackHandler`, `SASLAuthenticationProvider`,
//! `ProviderRegistry` and `ZooKeeperServer` (its method `isSaslSuperUser`).
//!
//! This server does not support custom Java classes. A setting that asks for one is an error, because
//! ignoring it could admit unauthorized clients.

use std::collections::BTreeSet;

use zoo_core::pipeline::auth::EnsembleScheme;
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_runtime::server::options::ClientNames;
use zoo_runtime::tls::Acceptor;

use super::sasl::{self, SaslConfig};
use super::settings::{Setting, Settings};
use super::{ConfigError, ErrorKind, Listen};

/// The server's TLS and SASL settings.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// TLS for clients, if any port offers it.
    pub tls: Option<TlsConfig>,
    /// The users of SASL (DIGEST-MD5), from the server's section in the JAAS file (`java.security.auth.login.config`).
    /// With `None`, DIGEST-MD5 is not offered.
    pub sasl_users: Option<Users>,
    /// Kerberos for clients, and SASL between servers.
    pub sasl: SaslConfig,
    /// Whether a client that fails SASL stays connected, without a SASL identity (`allowSaslFailedClients`).
    pub sasl_failed_allowed: bool,
    /// Whether ACLs may use the `sasl` scheme (`authProvider.N`).
    pub sasl_scheme: bool,
    /// Whether ACLs may use the `x509` scheme.
    pub x509_scheme: bool,
    /// The SASL users that have all permissions (`superUser` and `superUser.N`).
    pub sasl_super_users: BTreeSet<String>,
    /// `letAnySaslUserDoX`: the ACL id that matches every SASL user.
    pub any_sasl_user: Option<String>,
    /// The X.509 identity that is a super user (`X509AuthenticationProvider.superUser`).
    pub x509_super_user: Option<String>,
    /// Whether the `ensemble` scheme is enabled, and which names it accepts (`ensembleAuthName`).
    pub ensemble_scheme: EnsembleScheme,
}

/// TLS for clients.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// The address and port for TLS clients (`secureClientPort` and `secureClientPortAddress`).
    pub listen: Option<Listen>,
    /// `client.portUnification`: whether `clientPort` accepts both TLS and plaintext.
    pub port_unification: bool,
    /// The server's TLS configuration: its keys, the trusted certificates and the allowed protocol versions.
    pub acceptor: Acceptor,
    /// `netty.server.outstandingHandshake.limit`: the maximum number of TLS handshakes in progress. `None` if the key
    /// is not set.
    pub handshakes_max: Option<u32>,
    /// What a client's certificate must name.
    pub client_names: ClientNames,
}

/// Apache's authentication providers, by simple class name.
const PROVIDERS: &[(&str, Provider)] = &[
    ("SASLAuthenticationProvider", Provider::Sasl),
    ("X509AuthenticationProvider", Provider::X509),
    ("DigestAuthenticationProvider", Provider::Always),
    ("IPAuthenticationProvider", Provider::Always),
    ("EnsembleAuthenticationProvider", Provider::Ensemble),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Provider {
    Sasl,
    X509,
    Ensemble,
    /// A provider that is always enabled and needs no configuration.
    Always,
}

pub(super) fn load(
    settings: &mut Settings,
    secure_listen: Option<Listen>,
    is_member: bool,
) -> Result<SecurityConfig, ConfigError> {
    let providers = providers(settings)?;
    let tls = tls(settings, secure_listen)?;
    let (sasl_users, sasl) = sasl::load(settings, is_member)?;
    let ensemble_names = settings.text("ensembleAuthName");
    Ok(SecurityConfig {
        ensemble_scheme: match ensemble_names {
            _ if !providers.contains(&Provider::Ensemble) => EnsembleScheme::Unknown,
            None => EnsembleScheme::AnyName,
            Some(names) => EnsembleScheme::named(&names.value),
        },
        sasl_failed_allowed: settings.flag("allowSaslFailedClients", false),
        sasl_scheme: providers.contains(&Provider::Sasl),
        // Apache adds this provider automatically when TLS is enabled (`QuorumPeerConfig.configureSSLAuth`).
        x509_scheme: tls.is_some() || providers.contains(&Provider::X509),
        sasl_super_users: settings
            .iter()
            .filter(|(key, _)| *key == "superUser" || key.starts_with("superUser."))
            .map(|(_, setting)| setting.value.clone())
            .filter(|user| !user.is_empty())
            .collect(),
        any_sasl_user: settings.text("letAnySaslUserDoX").map(|setting| setting.value),
        x509_super_user: settings.text("X509AuthenticationProvider.superUser").map(|setting| setting.value),
        tls,
        sasl_users,
        sasl,
    })
}

fn unprotected(setting: &Setting, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
    ConfigError::new(ErrorKind::Unprotected, problem, advice).key(&setting.key).at(Some(setting.place.clone()))
}

/// Fails for an unknown class. It may replace a built-in scheme with a stricter one, which would then not apply.
fn providers(settings: &Settings) -> Result<Vec<Provider>, ConfigError> {
    let find = |(_, setting): (&str, &Setting)| {
        let name = setting.value.strip_prefix("org.apache.zookeeper.server.auth.");
        PROVIDERS.iter().find(|(known, _)| name == Some(*known)).map(|(_, provider)| *provider).ok_or_else(|| {
            let problem = format!("cannot load the Java class \"{}\", so its checks would not apply", setting.value);
            let known: Vec<_> = PROVIDERS.iter().map(|(known, _)| *known).collect();
            let advice =
                format!("remove the line, or use a class of org.apache.zookeeper.server.auth: {}", known.join(", "));
            unprotected(setting, problem, advice)
        })
    };
    settings
        .iter()
        .filter(|(key, setting)| key.starts_with("authProvider.") && !setting.value.is_empty())
        .map(find)
        .collect()
}

fn tls(settings: &mut Settings, listen: Option<Listen>) -> Result<Option<TlsConfig>, ConfigError> {
    let port_unification = settings.flag("client.portUnification", false);
    let limit = settings.lenient_int("netty.server.outstandingHandshake.limit", -1);
    let verifies_names = settings.flag("ssl.hostnameVerification", true);
    let verifies_names = settings.flag("ssl.clientHostnameVerification", false) && verifies_names;
    let client_names = match (verifies_names, settings.flag("ssl.allowReverseDnsLookup", false)) {
        (false, _) => ClientNames::Ignored,
        (true, false) => ClientNames::Address,
        (true, true) => ClientNames::AddressOrName,
    };
    let by = settings
        .text("secureClientPort")
        .filter(|_| listen.is_some())
        .or_else(|| settings.text("client.portUnification").filter(|_| port_unification));
    let Some(acceptor) = super::tls::client_port(settings, by.as_ref())? else { return Ok(None) };
    let handshakes_max = u32::try_from(limit).ok().filter(|limit| *limit > 0);
    Ok(Some(TlsConfig { listen, port_unification, acceptor, handshakes_max, client_names }))
}

#[cfg(test)]
mod tests;
