//! Refuses a configuration that asks for a protection in a way that would not turn it on: with a misspelled key, or
//! with a value such as `yes`. Apache's server starts unprotected in these cases.
//!
//! Also refuses security settings with the prefix `zookeeper.` in zoo.cfg. Apache's server ignores such a line, so
//! applying it could open a server that was closed, or shut its peers out.

use super::error::{ConfigError, ErrorKind, Location};
use super::keys::{self, Effect, known_keys};
use super::settings::{Setting, Settings};
use super::spelling;

/// The boolean keys whose default is the weaker choice, each with the value that protects.
pub(super) const SWITCHES: &[(&str, bool)] = &[
    ("DigestAuthenticationProvider.enabled", false),
    ("admin.console.browse", false),
    ("admin.enableServer", false),
    ("admin.forceHttps", true),
    ("admin.needClientAuth", true),
    ("admin.restore.enabled", false),
    ("admin.snapshot.enabled", false),
    ("audit.enable", true),
    ("enforce.auth.enabled", true),
    ("quorum.auth.enableSasl", true),
    ("quorum.auth.learnerRequireSasl", true),
    ("quorum.auth.serverRequireSasl", true),
    ("sessionRequireClientSASLAuth", true),
    ("ssl.clientHostnameVerification", true),
    ("ssl.crl", true),
    ("ssl.ocsp", true),
    ("ssl.quorum.allowReverseDnsLookup", false),
    ("ssl.quorum.crl", true),
    ("ssl.quorum.ocsp", true),
    ("sslQuorum", true),
];

/// The boolean keys that protect by default. Java reads an unclear or empty value as false.
const ON_BY_DEFAULT: &[&str] =
    &["ssl.hostnameVerification", "ssl.quorum.clientHostnameVerification", "ssl.quorum.hostnameVerification"];

/// The boolean keys without which a CA stays trusted after it was removed from the trust store.
const RELOADS: &[&str] = &["client.certReload", "sslQuorumReloadCertFiles"];

/// How the other keys begin that decide who may connect, and what they may do.
const ACCESS_KEYS: &[&str] = &[
    "4lw.",
    "DigestAuthenticationProvider.",
    "IPAuthenticationProvider.",
    "SASLAuthenticationProvider.",
    "X509AuthenticationProvider.",
    "admin.console.",
    "admin.portUnification",
    "allowSaslFailedClients",
    "authProvider.",
    "client.portUnification",
    "clientPort",
    "enforce.auth.",
    "ensembleAuthName",
    "kerberos.",
    "letAnySaslUserDoX",
    "metricsProvider.ssl.",
    "portUnification",
    "quorum.auth.",
    "quorumListenOnAllIPs",
    "reconfigEnabled",
    "sasl.",
    "secureClientPort",
    "security.",
    "skipACL",
    "ssl",
    "superUser",
];

/// The keys without which a port listens on all interfaces.
const ADDRESSES: &[&str] =
    &["admin.serverAddress", "clientPortAddress", "metricsProvider.httpHost", "secureClientPortAddress"];

/// Whether the operator evidently means to protect something with this line.
pub(super) fn is_requested(key: &str, value: &str) -> bool {
    SWITCHES.iter().any(|&(switch, on)| switch == key && meaning(value) == Some(on))
        || ADDRESSES.contains(&key) && !matches!(value, "" | "0.0.0.0" | "::")
}

/// What a person would read in a boolean value, also in quotes or before a comment.
fn meaning(value: &str) -> Option<bool> {
    let word = value.split(|letter: char| !letter.is_ascii_alphanumeric()).find(|word| !word.is_empty())?;
    match word.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
    let is_set = |wanted: &str| settings.iter().any(|(key, _)| key == wanted);
    for (key, setting) in settings.iter() {
        let value = setting.value.as_str();
        if setting.key != key && setting.place != Location::CommandLine && is_about_access(key) {
            let problem =
                "Apache's server ignores this line because of its prefix, so applying it would change who has access";
            return Err(refuse(setting, problem, format!("write {key}, or remove the line")));
        }
        if let Some(right) = right_value(key, value) {
            let problem = "this value would leave the protection off";
            return Err(refuse(setting, problem, format!("write exactly {key}={right}, or remove the line")));
        }
        if !known_keys().any(|known| known == key)
            && let Some(meant) = spelling::nearest(key).filter(|meant| is_requested(meant, value) && !is_set(meant))
        {
            let problem = "this key is unknown, so the protection would stay off";
            return Err(refuse(setting, problem, format!("write {meant}, or remove the line")));
        }
    }
    Ok(())
}

fn is_about_access(key: &str) -> bool {
    keys::effect(key) == Effect::Applied
        && (SWITCHES.iter().any(|(switch, _)| *switch == key)
            || ADDRESSES.contains(&key)
            || ACCESS_KEYS.iter().any(|start| key.starts_with(start)))
}

/// If `value` would leave a protection off without clearly saying so, returns the value that turns it on.
fn right_value(key: &str, value: &str) -> Option<bool> {
    let on_if_true = ON_BY_DEFAULT.iter().chain(RELOADS).map(|key| (*key, true));
    let (_, on) = SWITCHES.iter().copied().chain(on_if_true).find(|(switch, _)| *switch == key)?;
    // Templates leave a value empty to get the default.
    if meaning(value) == Some(!on) || value.is_empty() && !ON_BY_DEFAULT.contains(&key) {
        return None;
    }
    // Java reads every word but `true` as false. Only this key is the other way around.
    let works = if key == "admin.enableServer" { value == "false" } else { value.eq_ignore_ascii_case("true") == on };
    (!works).then_some(on)
}

fn refuse(setting: &Setting, problem: &str, advice: String) -> ConfigError {
    ConfigError { kind: ErrorKind::Unprotected, ..setting.refuse(problem, advice) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advice(lines: &str) -> Option<String> {
        let mut settings = Settings::default();
        for (key, value) in lines.lines().filter_map(|line| line.split_once('=')) {
            settings.add(key, value, Location::Line { file: "zoo.cfg".into(), line: 1 });
        }
        check(&settings).err().map(|error| error.advice.replace(", or remove the line", ""))
    }

    #[test]
    fn a_protection_that_would_stay_off_is_refused() {
        for (line, expected) in [
            ("ssl.quorum=true", "write sslQuorum"),
            ("quorum.auth.enableSASL=true", "write quorum.auth.enableSasl"),
            ("zookeeper.enforce.auth.enable=true", "write enforce.auth.enabled"),
            ("admin.serverAdress=127.0.0.1", "write admin.serverAddress"),
            ("sessionRequireClientSASLAuth=yes", "write exactly sessionRequireClientSASLAuth=true"),
            ("admin.forceHttps=true # audit", "write exactly admin.forceHttps=true"),
            ("ssl.quorum.hostnameVerification=yes", "write exactly ssl.quorum.hostnameVerification=true"),
            ("ssl.hostnameVerification=", "write exactly ssl.hostnameVerification=true"),
            ("ssl.quorum.crl=ture", "write exactly ssl.quorum.crl=true"),
            ("enforce.auth.enabled=required", "write exactly enforce.auth.enabled=true"),
            ("client.certReload=on", "write exactly client.certReload=true"),
            ("admin.enableServer=disabled", "write exactly admin.enableServer=false"),
            ("zookeeper.skipACL=yes", "write skipACL"),
            ("zookeeper.superUser.1=eve", "write superUser.1"),
            ("zookeeper.sslQuorum=true", "write sslQuorum"),
            ("ssl.clientAuth=need\nzookeeper.ssl.clientAuth=none", "write ssl.clientAuth"),
            ("admin.enableServer=False", "write exactly admin.enableServer=false"),
        ] {
            assert_eq!(advice(line).as_deref(), Some(expected), "{line}");
        }
    }

    #[test]
    fn harmless_mistakes_are_accepted() {
        for lines in [
            "ssl.quorum=false",
            "ssl.quorum=true\nsslQuorum=false",
            "admin.serverAdress=0.0.0.0",
            "admin.enableServer=yes",
            "admin.snapshot.enabled=no",
            "audit.enable=TRUE",
            "ssl.crl=",
            "ssl.quorum.hostnameVerification=no",
            "zookeeper.snapCount=7",
            "ssl.clientAuth=need\nzookeeper.ssl.clientAuth=need",
            "ssl.keystore.location=/kafka.jks",
        ] {
            assert_eq!(advice(lines), None, "{lines}");
        }
    }
}
