//! Refuses a configuration that asks for a protection in a way that would not turn it on: with a misspelled key, or
//! with a value such as `yes`. Apache's server starts unprotected in these cases.
//!
//! Also refuses security settings with the prefix `zookeeper.` in zoo.cfg. Apache's server ignores such a line, so
//! applying it could open a server that was closed, or shut its peers out.

use super::error::{ConfigError, ErrorKind, Location};
use super::http::ENABLE_SERVER;
use super::key::{Flag, Key, Protection};
use super::keys::{self, known_keys};
use super::settings::Settings;
use super::spelling;

/// Whether the operator evidently means to turn on a protection that is off by default.
pub(super) fn is_requested(key: Key, value: &str) -> bool {
    match key.protection {
        Protection::Switch(on) => meaning(value) == Some(on) && !is_on_by_default(key),
        Protection::Address => !matches!(value, "" | "0.0.0.0" | "::"),
        Protection::None | Protection::Reload | Protection::Access => false,
    }
}

fn is_on_by_default(key: Key) -> bool {
    key.default.and_then(meaning).is_some_and(|default| key.protection == Protection::Switch(default))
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
    let is_set = |wanted: &str| settings.iter().any(|(name, _)| name == wanted);
    for (name, setting) in settings.iter() {
        let (key, value) = (keys::find(name), setting.value.as_str());
        let refuse = |problem: &str, right: &str| {
            Err(setting.error(ErrorKind::Unprotected, problem, format!("write {right}, or remove the line")))
        };
        if setting.key != name && setting.place != Location::CommandLine && key.is_some_and(is_about_access) {
            let problem =
                "Apache's server ignores this line because of its prefix, so applying it would change who has access";
            return refuse(problem, name);
        }
        if let Some(right) = key.and_then(|key| right_value(key, value)) {
            return refuse("this value would leave the protection off", &format!("exactly {name}={right}"));
        }
        if !known_keys().any(|known| known == name)
            && let Some(meant) = spelling::nearest(name).and_then(|meant| keys::find(&meant))
            && is_requested(meant, value)
            && !is_set(meant.name)
        {
            return refuse("this key is unknown, so the protection would stay off", meant.name);
        }
    }
    Ok(())
}

/// Apache never reads a key from zoo.cfg that is a bare flag, so its prefix changes nothing.
fn is_about_access(key: Key) -> bool {
    !matches!(key.protection, Protection::None | Protection::Reload) && key.flag != Flag::Bare
}

/// If `value` would leave a protection off without clearly saying so, returns the value that turns it on.
fn right_value(key: Key, value: &str) -> Option<bool> {
    let on = match key.protection {
        Protection::Switch(on) => on,
        Protection::Reload => true,
        Protection::None | Protection::Address | Protection::Access => return None,
    };
    // Templates leave a value empty to get the default. But Java reads it as false.
    if meaning(value) == Some(!on) || value.is_empty() && !is_on_by_default(key) {
        return None;
    }
    // Java reads every word but `true` as false. Only this key is the other way around.
    let works =
        if key.name == ENABLE_SERVER.name { value == "false" } else { value.eq_ignore_ascii_case("true") == on };
    (!works).then_some(on)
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
