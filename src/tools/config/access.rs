//! Reads the settings for access control: which clients must authenticate, and how ACLs are checked.

use std::collections::BTreeSet;

use zoo_core::pipeline::auth::{DigestAlgorithm, EnsembleScheme};

use super::error::{ConfigError, ErrorKind};
use super::notices::NoticeKind;
use super::secret::Secret;
use super::security::SecurityConfig;
use super::settings::{Setting, Settings};

/// Authentication and access control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessConfig {
    /// `enforce.auth.schemes`, if `enforce.auth.enabled` is true. Until a client has an identity in one of these
    /// schemes, it may only send authentication requests. The server answers any other request with
    /// SESSIONCLOSEDREQUIRESASLAUTH and closes the connection. If the set is empty, authentication is optional.
    pub enforced_schemes: BTreeSet<String>,
    /// Whether all ACL checks are skipped (`skipACL`).
    pub skip_acl: bool,
    /// `DigestAuthenticationProvider.enabled`: whether clients may authenticate with the `digest` scheme.
    pub digest_enabled: bool,
    /// `DigestAuthenticationProvider.digestAlg`: the hash algorithm for passwords of the `digest` scheme.
    pub digest_algorithm: DigestAlgorithm,
    /// The identity that has all permissions (`DigestAuthenticationProvider.superDigest`). Its format is
    /// `user:base64(hash(user:password))`.
    pub super_digest: Option<Secret>,
}

impl AccessConfig {
    pub(super) fn read(settings: &mut Settings, security: &SecurityConfig) -> Result<Self, ConfigError> {
        let digest_algorithm = match settings.text("DigestAuthenticationProvider.digestAlg") {
            None => DigestAlgorithm::default(),
            Some(setting) => DigestAlgorithm::from_name(&setting.value).ok_or_else(|| {
                setting.refuse(
                    format!("\"{}\" is not a supported digest algorithm", setting.value),
                    "use SHA1 (the default), SHA-224 to SHA-512, SHA3-224 to SHA3-512 or MD5",
                )
            })?,
        };
        let skip_acl = settings.text("skipACL");
        let access = Self {
            enforced_schemes: enforced_schemes(settings, security)?,
            skip_acl: skip_acl.as_ref().is_some_and(|setting| setting.value == "yes"),
            digest_enabled: settings.flag("DigestAuthenticationProvider.enabled", true),
            digest_algorithm,
            super_digest: settings
                .text("DigestAuthenticationProvider.superDigest")
                .map(|setting| Secret(setting.value))
                .filter(|digest| !digest.0.is_empty()),
        };
        if let Some(setting) = skip_acl.filter(|_| access.skip_acl) {
            settings.notice(
                NoticeKind::Unprotected,
                &setting,
                "ACLs are not checked: every client has all permissions",
            );
        }
        Ok(access)
    }
}

/// Returns the enforced authentication schemes (Apache's `AuthenticationHelper`). A client must authenticate with at
/// least one of them. The set is empty if authentication is optional.
///
/// Returns an error if the configuration requires authentication that this server cannot enforce. Ignoring such a
/// requirement would admit unauthorized clients.
fn enforced_schemes(settings: &mut Settings, security: &SecurityConfig) -> Result<BTreeSet<String>, ConfigError> {
    let unprotected = |setting: &Setting, problem: String, advice: &str| {
        ConfigError::new(ErrorKind::Unprotected, problem, advice).key(&setting.key).at(Some(setting.place.clone()))
    };
    if settings.flag("sessionRequireClientSASLAuth", false) {
        let setting = settings.text("sessionRequireClientSASLAuth").expect("it was just read as true");
        if !security.sasl_scheme {
            let problem = "the authentication scheme sasl is not set up".to_owned();
            let advice = "set authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
            return Err(unprotected(&setting, problem, advice));
        }
        notice_lockout(settings, security, &setting);
        return Ok(BTreeSet::from(["sasl".to_owned()]));
    }
    let schemes = settings.text("enforce.auth.schemes");
    if !settings.flag("enforce.auth.enabled", false) {
        if let Some(schemes) = schemes {
            settings.notice(NoticeKind::Unprotected, &schemes, "ignored without enforce.auth.enabled=true");
        }
        return Ok(BTreeSet::new());
    }
    let enabled = settings.text("enforce.auth.enabled").expect("it was just read as true");
    let Some(schemes) = schemes else {
        return Err(ConfigError::new(
            ErrorKind::Conflict,
            "is true while enforce.auth.schemes is not set",
            "list the accepted schemes, e.g. enforce.auth.schemes=digest",
        )
        .key(&enabled.key)
        .at(Some(enabled.place)));
    };
    let names: BTreeSet<_> = schemes.value.split(',').map(|name| name.trim().to_owned()).collect();
    let is_there = |name: &str| match name {
        "digest" | "ip" => true,
        "sasl" => security.sasl_scheme,
        "x509" => security.x509_scheme,
        "ensemble" => security.ensemble_scheme != EnsembleScheme::Unknown,
        _ => false,
    };
    if let Some(unknown) = names.iter().find(|name| !is_there(name)) {
        let problem = format!("this server does not have the authentication scheme \"{unknown}\"");
        return Err(unprotected(&schemes, problem, "use digest or ip, or enable sasl or x509 with authProvider.N"));
    }
    if names.iter().all(|name| name == "sasl") {
        notice_lockout(settings, security, &schemes);
    }
    Ok(names)
}

/// Adds a notice if SASL is required but no client can log in. Like an Apache server, this server still starts, and
/// then rejects all clients.
fn notice_lockout(settings: &mut Settings, security: &SecurityConfig, setting: &Setting) {
    if security.sasl_users.is_none() && security.sasl.kerberos.is_none() {
        let text = "every client will be rejected: SASL is required, but java.security.auth.login.config does not name a file with \
                    a section for the server";
        settings.notice(NoticeKind::Different, setting, text);
    }
}
