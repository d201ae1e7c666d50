//! Refuses a configuration that asks for a protection in a way that would not turn it on: with a misspelled key, or
//! with a value such as `yes`. Apache's server starts unprotected in these cases.

use super::error::{ConfigError, ErrorKind};
use super::keys::known_keys;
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
    ("ssl.quorum.crl", true),
    ("ssl.quorum.ocsp", true),
    ("sslQuorum", true),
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

/// If `value` asks for a protection but would not turn it on, returns the value that does.
fn right_value(key: &str, value: &str) -> Option<bool> {
    let &(_, on) = SWITCHES.iter().find(|(switch, _)| *switch == key).filter(|_| is_requested(key, value))?;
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
    use crate::config::Location;

    fn advice(lines: &str) -> Option<String> {
        let mut settings = Settings::default();
        for (key, value) in lines.lines().filter_map(|line| line.split_once('=')) {
            settings.add(key, value, Location::CommandLine);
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
            "ssl.keystore.location=/kafka.jks",
        ] {
            assert_eq!(advice(lines), None, "{lines}");
        }
    }
}
