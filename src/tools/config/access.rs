//! Reads the settings for access control: which clients must authenticate, and how ACLs are checked.

use std::collections::BTreeSet;

use zoo_core::pipeline::auth::{DigestAlgorithm, EnsembleScheme};
use zoo_runtime::server::options::Options;

use super::error::{ConfigError, ErrorKind};
use super::key::{declare, key};
use super::notices::NoticeKind;
use super::settings::{Setting, Settings};

declare! {
    SKIP_ACL = key("skipACL").or("no").access();
    REQUIRE_SASL = key("sessionRequireClientSASLAuth").switch(true);
    ENFORCE = key("enforce.auth.enabled").switch(true);
    SCHEMES = key("enforce.auth.schemes").access();
    DIGEST = key("DigestAuthenticationProvider.enabled").switch(false);
    DIGEST_ALGORITHM = key("DigestAuthenticationProvider.digestAlg").or("SHA1").access();
    SUPER_DIGEST = key("DigestAuthenticationProvider.superDigest").secret();
}

/// Call this after `security` and `sasl`, which set up the schemes.
pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<(), ConfigError> {
    let algorithm = settings.get(DIGEST_ALGORITHM);
    options.pipeline.auth.digest_algorithm = DigestAlgorithm::from_name(&algorithm.value).ok_or_else(|| {
        let advice = "use SHA1 (the default), SHA-224 to SHA-512, SHA3-224 to SHA3-512 or MD5";
        algorithm.is_not("a supported digest algorithm", advice)
    })?;
    options.shard.core.enforced_schemes = enforced_schemes(settings, options)?;
    let (auth, skip_acl) = (&mut options.pipeline.auth, settings.get(SKIP_ACL));
    auth.digest_enabled = settings.flag(DIGEST);
    auth.super_digest = settings.text(SUPER_DIGEST).map(|setting| setting.value).filter(|digest| !digest.is_empty());
    auth.skip_acl = skip_acl.value == "yes";
    if auth.skip_acl {
        settings.notice(NoticeKind::Unprotected, &skip_acl, "ACLs are not checked: every client has all permissions");
    }
    options.shard.core.auth = auth.clone();
    Ok(())
}

/// Returns the enforced authentication schemes (Apache's `AuthenticationHelper`). A client must authenticate with at
/// least one of them. The set is empty if authentication is optional.
///
/// Returns an error if the configuration requires authentication that this server cannot enforce. Ignoring such a
/// requirement would admit unauthorized clients.
fn enforced_schemes(settings: &mut Settings, options: &Options) -> Result<BTreeSet<String>, ConfigError> {
    let auth = &options.pipeline.auth;
    if let Some(setting) = settings.enabled(REQUIRE_SASL) {
        if !auth.sasl {
            let advice = "set authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider";
            return Err(setting.error(ErrorKind::Unprotected, "the authentication scheme sasl is not set up", advice));
        }
        notice_lockout(settings, options, &setting);
        return Ok(BTreeSet::from(["sasl".to_owned()]));
    }
    let schemes = match (settings.enabled(ENFORCE), settings.text(SCHEMES)) {
        (Some(_), Some(schemes)) => schemes,
        (Some(enabled), None) => {
            let advice = "list the accepted schemes, e.g. enforce.auth.schemes=sasl,x509";
            return Err(enabled.error(ErrorKind::Conflict, "is true while enforce.auth.schemes is not set", advice));
        }
        (None, schemes) => {
            if let Some(schemes) = schemes {
                settings.notice(NoticeKind::Unprotected, &schemes, "ignored without enforce.auth.enabled=true");
            }
            return Ok(BTreeSet::new());
        }
    };
    let names: BTreeSet<_> = schemes.value.split(',').map(|name| name.trim().to_owned()).collect();
    let is_there = |name: &str| match name {
        "digest" | "ip" => true,
        "sasl" => auth.sasl,
        "x509" => auth.x509,
        "ensemble" => auth.ensemble != EnsembleScheme::Unknown,
        _ => false,
    };
    if let Some(unknown) = names.iter().find(|name| !is_there(name)) {
        let problem = format!("this server does not have the authentication scheme \"{unknown}\"");
        let advice = "enable sasl or x509 with authProvider.N";
        return Err(schemes.error(ErrorKind::Unprotected, problem, advice));
    }
    if names.iter().all(|name| name == "sasl") {
        notice_lockout(settings, options, &schemes);
    }
    Ok(names)
}

/// Adds a notice if SASL is required but no client can log in. Like an Apache server, this server still starts, and
/// then rejects all clients.
fn notice_lockout(settings: &mut Settings, options: &Options, setting: &Setting) {
    if options.shard.sasl.is_none() {
        let text = "every client will be rejected: SASL is required, but java.security.auth.login.config does not name a file with \
                    a section for the server";
        settings.notice(NoticeKind::Different, setting, text);
    }
}
