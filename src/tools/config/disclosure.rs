//! The configuration as the admin commands show it: without secrets.
//!
//! The admin port needs no login, so this module shows only text that is known to be harmless. Masking only the values
//! of password keys would not be enough. A secret can also be in a comment, under a misspelled key, on a line of its
//! own, or in a line that a stray backslash has joined to another.

use std::fs;
use std::path::Path;

use super::keys::{self, Effect};
use super::notices::NoticeKind;
use super::properties::{self, Entry};
use super::properties_file::BYTE_ORDER_MARK;
use super::settings::{Settings, canonical};

/// Shown in place of hidden text. Its length is fixed, so that it does not reveal the length of a secret.
const MASK: &str = "********";

/// The endings of the known keys whose values are secret, in lower case. `passwordpath` is included because an operator
/// may put the password itself there by mistake.
const SECRET_ENDINGS: [&str; 3] = ["password", "passwordpath", "superdigest"];

/// The prefixes of key families, such as `server` in `server.1` or `authProvider` in `authProvider.sasl`. The values of
/// these keys are safe to show.
const FAMILIES: [&str; 5] = ["server", "group", "weight", "authProvider", "superUser"];

/// The configuration without secrets.
#[derive(Clone, Debug, Default)]
pub struct Disclosure {
    /// The text of zoo.cfg at startup. Empty if there is no file.
    pub file: String,
    /// The settings from all sources as Java system properties, sorted. Unknown keys are left out.
    pub properties: Vec<(String, String)>,
}

/// How much of a setting may be shown.
enum Shown {
    Nothing,
    Key,
    KeyAndValue,
}

impl Disclosure {
    pub(super) fn new(file: Option<&Path>, settings: &Settings) -> Self {
        let bytes = file.and_then(|file| fs::read(file).ok()).unwrap_or_default();
        let properties = settings.iter().filter_map(|(key, setting)| {
            let value = match shown(key, &setting.value) {
                Shown::Nothing => return None,
                Shown::Key => MASK,
                Shown::KeyAndValue => &setting.value,
            };
            Some((format!("zookeeper.{key}"), value.to_owned()))
        });
        let file = masked(bytes.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&bytes));
        Self { file, properties: properties.collect() }
    }
}

fn shown(key: &str, value: &str) -> Shown {
    let key = canonical(key);
    let is_numbered = key.split_once('.').is_some_and(|(family, number)| {
        FAMILIES.contains(&family) && (number.parse::<u64>().is_ok() || family == "authProvider")
    });
    if !is_numbered && key != "superUser" && !keys::known_keys().any(|known| known == key) {
        // This key is not in the list of known keys, so always hide its value, which could be a secret. Show the key
        // itself only if it matches a known pattern such as `netty.*`.
        let is_in_pattern = !matches!(keys::effect(key), Effect::Applied | Effect::None(NoticeKind::Unknown));
        let is_name = key.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        return if is_in_pattern && is_name { Shown::Key } else { Shown::Nothing };
    }
    let key = key.to_ascii_lowercase();
    // Hide a value that contains `#` or `=`, because it may include a secret by accident. A `#` may start what the
    // operator meant as a comment, but the properties syntax keeps that text in the value. A `=` suggests that a second
    // setting is on the same line.
    let has_more = value.contains(['#', '=']);
    if has_more || SECRET_ENDINGS.iter().any(|end| key.ends_with(end)) { Shown::Key } else { Shown::KeyAndValue }
}

/// Returns the text of a properties file with its secrets masked. Line numbers are preserved. Comments are reduced to
/// `#`.
fn masked(bytes: &[u8]) -> String {
    let entries = properties::parse(bytes).unwrap_or_default();
    let text: String = bytes.iter().copied().map(char::from).collect();
    let mut out = String::new();
    for (line, number) in text.replace("\r\n", "\n").split_terminator(['\n', '\r']).zip(1..) {
        match entries.iter().find(|entry| (entry.line..=entry.last_line).contains(&number)) {
            Some(entry) if entry.line == number => out.push_str(&masked_entry(entry, line)),
            None if !line.trim().is_empty() => out.push('#'),
            _ => {}
        }
        out.push('\n');
    }
    out
}

fn masked_entry(entry: &Entry, line: &str) -> String {
    match shown(&entry.key, &entry.value) {
        Shown::KeyAndValue if entry.line == entry.last_line => line.to_owned(),
        Shown::KeyAndValue | Shown::Key => format!("{}={MASK}", entry.key),
        Shown::Nothing => format!("# {MASK}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmless_lines_are_unchanged() {
        let text = "tickTime = 2000\n\n  zookeeper.skipACL:yes\nserver.1=a:1:2;2181\nauthProvider.sasl=a.B\n";
        assert_eq!(masked(text.as_bytes()), text);
    }

    #[test]
    fn secrets_are_redacted_in_every_syntax() {
        for (text, expected) in [
            ("ssl.keyStore.password=hunter2", "ssl.keyStore.password=********\n"),
            ("zookeeper.ssl.trustStore.password hunter2\r\n", "zookeeper.ssl.trustStore.password=********\n"),
            ("ssl.keyStore.pass\\u0077ord:hunter2", "ssl.keyStore.password=********\n"),
            ("ssl.keyStore.pass\\\n  word=hunter2", "ssl.keyStore.password=********\n\n"),
            ("ssl.keyStore.password=\\\r #hunter2\rtickTime=1", "ssl.keyStore.password=********\n\ntickTime=1\n"),
            ("ssl.keyStore.password=\nhunter2", "ssl.keyStore.password=********\n# ********\n"),
            ("ssl.keyStore.pasword=hunter2", "# ********\n"),
            ("netty.token=hunter2", "netty.token=********\n"),
            ("DigestAuthenticationProvider.superDigest=super:x", "DigestAuthenticationProvider.superDigest=********\n"),
            ("# old: hunter2\n ! hunter2", "#\n#\n"),
            ("dataDir=/d\\\nhunter2", "dataDir=********\n\n"),
            ("dataDir=/d # hunter2", "dataDir=********\n"),
            ("dataDir=/dssl.keyStore.password=hunter2", "dataDir=********\n"),
            ("my.token=hunter2\ngroupKey=hunter2\nserver.key=hunter2", "# ********\n# ********\n# ********\n"),
        ] {
            assert_eq!(masked(text.as_bytes()), expected, "{text:?}");
        }
    }
}
