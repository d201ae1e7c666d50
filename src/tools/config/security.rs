//! TLS and SASL for clients: mechanisms, keys, passwords and privileged identities.
//!
//! The behavior follows these classes of Apache ZooKeeper: `X509Util`, `ClientX509Util`, `NettyServerCnxnFactory`,
//! `X509AuthenticationProvider`, `ServerCnxnFactory`, `SaslServerCallbackHandler`, `SASLAuthenticationProvider`,
//! `ProviderRegistry` and `ZooKeeperServer` (its method `isSaslSuperUser`).
//!
//! This server does not support revocation lists, Kerberos or custom Java classes. A setting that asks for one of them
//! is an error, because ignoring it could admit unauthorized clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use zoo_core::pipeline::auth::EnsembleScheme;
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_runtime::tls::acceptor::cipher_suites;
use zoo_runtime::tls::{Acceptor, ClientAuth, Keys, Protocol, TlsError};

use super::jaas;
use super::settings::{Setting, Settings};
use super::stores::{self, Purpose, Store, StoreType};
use super::{ConfigError, ErrorKind, Listen, Location, NoticeKind, Secret};

/// The server's TLS and SASL settings.
#[derive(Clone, Debug, Default)]
pub struct SecurityConfig {
    /// TLS for clients, if any port offers it.
    pub tls: Option<TlsConfig>,
    /// The users of SASL (DIGEST-MD5), from the server's section in the JAAS file (`java.security.auth.login.config`).
    /// With `None`, SASL is not offered.
    pub sasl_users: Option<Users>,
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
}

/// The server's section in the JAAS file, unless `sasl.serverconfig` sets another.
const SECTION_DEFAULT: &str = "Server";

/// The prefix of the JAAS options that define users for the digest login module, as in `user_bob="secret"`.
const USER_PREFIX: &str = "user_";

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

pub(super) fn load(settings: &mut Settings, secure_listen: Option<Listen>) -> Result<SecurityConfig, ConfigError> {
    let providers = providers(settings);
    let tls = tls(settings, secure_listen)?;
    let sasl_users = sasl_users(settings)?;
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
    })
}

fn unprotected(setting: &Setting, problem: impl Into<String>, advice: impl Into<String>) -> ConfigError {
    ConfigError::new(ErrorKind::Unprotected, problem, advice).key(&setting.key).at(Some(setting.place.clone()))
}

fn providers(settings: &mut Settings) -> Vec<Provider> {
    let mut found = Vec::new();
    let mut unknown = Vec::new();
    for (_, setting) in settings.iter().filter(|(key, _)| key.starts_with("authProvider.")) {
        let name = setting.value.strip_prefix("org.apache.zookeeper.server.auth.");
        match PROVIDERS.iter().find(|(known, _)| name == Some(*known)) {
            Some((_, provider)) => found.push(*provider),
            None => unknown.push(setting.clone()),
        }
    }
    for setting in unknown {
        let text =
            format!("cannot load the Java class \"{}\": no client can authenticate with its scheme", setting.value);
        settings.notice(NoticeKind::Unprotected, &setting, text);
    }
    found
}

/// Reads the SASL users from the digest login module in the server's JAAS section.
fn sasl_users(settings: &mut Settings) -> Result<Option<Users>, ConfigError> {
    let section = settings.text("sasl.serverconfig");
    let super_password = settings.text("SASLAuthenticationProvider.superPassword").map(|setting| Secret(setting.value));
    let Some(file) = settings.text("java.security.auth.login.config") else {
        if let Some(section) = section {
            let text = "java.security.auth.login.config does not name the file with this section: SASL is not offered to clients";
            settings.notice(NoticeKind::Different, &section, text);
        }
        return Ok(None);
    };
    let name = section.as_ref().map_or(SECTION_DEFAULT, |section| &section.value);
    // Java allows this setting to be a `file:` URL instead of a path. It also allows a leading `=`, which means "use
    // only this file". Strip both prefixes.
    let path = file.value.trim_start_matches('=');
    let path = PathBuf::from(path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path));
    let bytes = fs::read(&path).map_err(|error| {
        file.refuse(format!("{} cannot be read: {error}", path.display()), "use a file that the server's user can read")
    })?;
    let mut sections = jaas::parse(&String::from_utf8_lossy(&bytes)).map_err(|error| {
        let place = Location::Line { file: path.clone(), line: error.line };
        ConfigError::new(ErrorKind::Syntax, error.to_string(), "use the syntax of JAAS login configuration files")
            .at(Some(place))
    })?;
    let Some(modules) = sections.remove(name) else {
        let text = format!("{} has no section {name}: SASL is not offered to clients", path.display());
        settings.notice(NoticeKind::Different, &file, text);
        return Ok(None);
    };
    let mut passwords = BTreeMap::new();
    for module in modules {
        if !module.class.ends_with("DigestLoginModule") {
            let problem = format!("section {name} of {} requires {}", path.display(), module.class);
            let advice = "use DIGEST-MD5 (org.apache.zookeeper.server.auth.DigestLoginModule): GSSAPI (Kerberos) \
                and other mechanisms are not supported";
            return Err(unprotected(&file, problem, advice));
        }
        for (option, password) in module.options {
            if let Some(user) = option.strip_prefix(USER_PREFIX) {
                passwords.insert(user.to_owned(), password);
            }
        }
    }
    if let (Some(own), Some(password)) = (passwords.get_mut("super"), super_password) {
        *own = password.0;
    }
    if passwords.is_empty() {
        let text = format!("section {name} of {} has no {USER_PREFIX}...: every SASL login will fail", path.display());
        settings.notice(NoticeKind::Different, &file, text);
    }
    Ok(Some(Users::new(passwords)))
}

/// The settings of a key store or trust store.
pub(super) struct StoreSettings {
    /// The name of the configuration key that sets `location`, for error messages.
    location_key: &'static str,
    pub(super) location: Option<Setting>,
    password: Option<Setting>,
    password_path: Option<Setting>,
    kind: Option<Setting>,
}

impl StoreSettings {
    /// Reads the `ssl.keyStore.*` settings.
    pub(super) fn keys(settings: &mut Settings) -> Self {
        let keys = ["ssl.keyStore.location", "ssl.keyStore.password", "ssl.keyStore.passwordPath", "ssl.keyStore.type"];
        Self::read(settings, keys)
    }

    /// Reads the `ssl.trustStore.*` settings.
    pub(super) fn trust(settings: &mut Settings) -> Self {
        let keys = [
            "ssl.trustStore.location",
            "ssl.trustStore.password",
            "ssl.trustStore.passwordPath",
            "ssl.trustStore.type",
        ];
        Self::read(settings, keys)
    }

    /// Reads the `ssl.quorum.keyStore.*` settings. The admin port uses this key store, even though the names of the
    /// settings say `quorum`.
    pub(super) fn quorum_keys(settings: &mut Settings) -> Self {
        let keys = [
            "ssl.quorum.keyStore.location",
            "ssl.quorum.keyStore.password",
            "ssl.quorum.keyStore.passwordPath",
            "ssl.quorum.keyStore.type",
        ];
        Self::read(settings, keys)
    }

    /// Reads the `ssl.quorum.trustStore.*` settings. Despite their name, they configure the admin port's trust store,
    /// as in Apache's server.
    pub(super) fn quorum_trust(settings: &mut Settings) -> Self {
        let keys = [
            "ssl.quorum.trustStore.location",
            "ssl.quorum.trustStore.password",
            "ssl.quorum.trustStore.passwordPath",
            "ssl.quorum.trustStore.type",
        ];
        Self::read(settings, keys)
    }

    fn read(settings: &mut Settings, [location, password, password_path, kind]: [&'static str; 4]) -> Self {
        let mut given = |key| settings.text(key).filter(|setting| !setting.value.is_empty());
        Self {
            location_key: location,
            location: given(location),
            password: given(password),
            password_path: given(password_path),
            kind: given(kind),
        }
    }

    pub(super) fn load(&self, location: &Setting, purpose: Purpose) -> Result<Store, ConfigError> {
        let kind =
            StoreType::of(self.kind.as_ref().map(|kind| kind.value.as_str()), &location.value).map_err(|problem| {
                self.kind.as_ref().unwrap_or(location).refuse(problem, "set the store type: JKS, PEM or PKCS12")
            })?;
        let password = self.password()?;
        stores::read(Path::new(&location.value), kind, &password.0, purpose).map_err(|error| {
            location.refuse(format!("{}: {error}", location.value), "fix the store, or use another one")
        })
    }

    /// Returns the store's password. A password file takes precedence over a password given directly in the
    /// configuration (`X509Util.getPasswordFromConfigPropertyOrFile`).
    pub(super) fn password(&self) -> Result<Secret, ConfigError> {
        let Some(path) = &self.password_path else {
            return Ok(Secret(self.password.as_ref().map(|setting| setting.value.clone()).unwrap_or_default()));
        };
        let text = fs::read_to_string(&path.value).map_err(|error| {
            path.refuse(format!("{} cannot be read: {error}", path.value), "use a file that contains only the password")
        })?;
        Ok(Secret(text.strip_suffix('\n').map_or(text.as_str(), |text| text).to_owned()))
    }
}

fn tls(settings: &mut Settings, listen: Option<Listen>) -> Result<Option<TlsConfig>, ConfigError> {
    let keys = StoreSettings::keys(settings);
    let trust = StoreSettings::trust(settings);
    let port_unification = settings.flag("client.portUnification", false);
    let client_auth = client_auth(settings)?;
    let protocols = protocols(settings)?;
    let suites = suites(settings)?;
    let limit = settings.lenient_int("netty.server.outstandingHandshake.limit", -1);
    let refused = refused_checks(settings);
    let Some(by) = settings
        .text("secureClientPort")
        .filter(|_| listen.is_some())
        .or_else(|| settings.text("client.portUnification").filter(|_| port_unification))
    else {
        if let Some(location) = keys.location {
            let text = "ignored without secureClientPort or client.portUnification";
            settings.notice(NoticeKind::Different, &location, text);
        }
        return Ok(None);
    };
    refused?;
    let handshake = Handshake { client_auth, protocols: &protocols, suites: suites.as_deref() };
    let acceptor = acceptor(settings, &by, (&keys, &trust), handshake, "ssl.clientAuth=none")?;
    let handshakes_max = u32::try_from(limit).ok().filter(|limit| *limit > 0);
    Ok(Some(TlsConfig { listen, port_unification, acceptor, handshakes_max }))
}

/// The TLS handshake settings of a port: client certificates, protocol versions and cipher suites.
#[derive(Clone, Copy)]
pub(super) struct Handshake<'a> {
    pub(super) client_auth: ClientAuth,
    pub(super) protocols: &'a [Protocol],
    pub(super) suites: Option<&'a [String]>,
}

/// Loads the key store and trust store of a TLS port. The arguments `by` and `without_certificates` are used only in
/// error messages. `by` is the setting that enables TLS. `without_certificates` is the configuration line that the
/// operator could use to turn off client certificates.
pub(super) fn acceptor(
    settings: &mut Settings,
    by: &Setting,
    (keys, trust): (&StoreSettings, &StoreSettings),
    Handshake { client_auth, protocols, suites }: Handshake<'_>,
    without_certificates: &str,
) -> Result<Acceptor, ConfigError> {
    let Some(location) = &keys.location else {
        let problem = format!("TLS needs a private key, and {} is not set", keys.location_key);
        return Err(by.refuse(problem, "set a key store"));
    };
    let identities = keys.load(location, Purpose::Keys)?.keys;
    let (trusted, trust_setting) = match (client_auth, &trust.location) {
        (ClientAuth::None, _) => (Vec::new(), None),
        (_, Some(location)) => (trust.load(location, Purpose::Trust)?.trusted, Some(location)),
        (_, None) => {
            let problem = format!("clients are asked for a certificate, and {} is not set", trust.location_key);
            return Err(by.refuse(problem, format!("set a trust store, or {without_certificates}")));
        }
    };
    let (own_keys, problems) = Keys::load(identities).map_err(|error| {
        location.refuse(format!("{}: {error}", location.value), "fix the store, or use another one")
    })?;
    for problem in problems {
        settings.notice(NoticeKind::Different, location, format!("one of several keys is not used: {problem}"));
    }
    Acceptor::new(own_keys, trusted, client_auth, protocols, suites).map_err(|error| {
        let setting = match &error {
            TlsError::Trusted(..) | TlsError::NobodyTrusted => trust_setting.unwrap_or(by),
            _ => by,
        };
        setting.refuse(format!("{}: {error}", setting.value), "fix the store, or use another one")
    })
}

/// Fails if the settings request an unsupported check of client certificates.
fn refused_checks(settings: &mut Settings) -> Result<(), ConfigError> {
    let verifies_names = settings.flag("ssl.hostnameVerification", true);
    for (key, what) in [("ssl.crl", "revocation lists are"), ("ssl.ocsp", "OCSP is")] {
        if settings.flag(key, false) {
            let setting = settings.text(key).expect("it was just read as true");
            let problem = format!("{what} not supported, so revoked certificates would be accepted");
            return Err(unprotected(&setting, problem, "remove it only if no certificate is ever revoked"));
        }
    }
    if settings.flag("ssl.clientHostnameVerification", false) && verifies_names {
        let setting = settings.text("ssl.clientHostnameVerification").expect("it was just read as true");
        let problem = "verification of client host names is not supported";
        return Err(unprotected(&setting, problem, "remove it if a trusted certificate is sufficient"));
    }
    for (key, default) in [("ssl.context.supplier.class", ""), ("ssl.authProvider", "x509")] {
        if let Some(setting) = settings.text(key).filter(|setting| setting.value != default) {
            let problem = format!("cannot load the Java class \"{}\"", setting.value);
            return Err(unprotected(
                &setting,
                problem,
                "remove the line: certificates are verified by the trust store",
            ));
        }
    }
    Ok(())
}

fn client_auth(settings: &mut Settings) -> Result<ClientAuth, ConfigError> {
    match settings.text("ssl.clientAuth").filter(|setting| !setting.value.is_empty()) {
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
pub(super) fn protocols(settings: &mut Settings) -> Result<Vec<Protocol>, ConfigError> {
    let one = settings.text("ssl.protocol");
    let Some(setting) = settings.text("ssl.enabledProtocols").or_else(|| one.filter(|one| one.value == "TLSv1.2"))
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

pub(super) fn suites(settings: &mut Settings) -> Result<Option<Vec<String>>, ConfigError> {
    let Some(setting) = settings.text("ssl.ciphersuites") else { return Ok(None) };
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

#[cfg(test)]
mod tests;
