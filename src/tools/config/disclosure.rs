//! The configuration as the admin commands show it: without secrets.
//!
//! The admin port needs no login, so this module shows only text that is known to be harmless. Masking only the values
//! of password keys would not be enough. A secret can also be in a comment, under a misspelled key, on a line of its
//! own, or in a line that a stray backslash has joined to another.

use std::path::Path;

use super::key::Key;
use super::keys::{self, Effect};
use super::notices::NoticeKind;
use super::properties::{self, Entry};
use super::secret::MASK;
use super::settings::{Settings, canonical};
use crate::http::options::CommandOptions;
use crate::text_file::{self, Charset};

/// How much of a setting may be shown.
enum Shown {
    Nothing,
    Key,
    KeyAndValue,
}

/// Gives the admin commands the text of zoo.cfg, and the settings from all sources except unknown keys.
pub(super) fn disclose(file: Option<&Path>, settings: &Settings, commands: &mut CommandOptions) {
    let text = file.and_then(|file| text_file::read(file, Charset::Latin1).ok()).unwrap_or_default();
    commands.initial_configuration = masked(&text);
    for (key, setting) in settings.iter() {
        let value = match shown(key, &setting.value) {
            Shown::Nothing => continue,
            Shown::Key => MASK,
            Shown::KeyAndValue => &setting.value,
        };
        commands.properties.push((format!("zookeeper.{key}"), value.to_owned()));
    }
}

fn shown(name: &str, value: &str) -> Shown {
    let name = canonical(name);
    let key = keys::find(name);
    let is_in_family = key
        .and_then(Key::family)
        .is_some_and(|start| name[start.len()..].parse::<u64>().is_ok() || start == "authProvider.");
    if !is_in_family && !keys::known_keys().any(|known| known == name) {
        // This key is not in the list of known keys, so always hide its value, which could be a secret. Show the key
        // itself only if it matches a known pattern such as `netty.*`.
        let is_in_pattern = !matches!(keys::effect(name), Effect::Applied | Effect::None(NoticeKind::Unknown));
        let is_name = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        return if is_in_pattern && is_name { Shown::Key } else { Shown::Nothing };
    }
    // Hide a value that contains `#` or `=`, because it may include a secret by accident. A `#` may start what the
    // operator meant as a comment, but the properties syntax keeps that text in the value. A `=` suggests that a second
    // setting is on the same line.
    if value.contains(['#', '=']) || key.is_some_and(|key| key.is_secret) { Shown::Key } else { Shown::KeyAndValue }
}

/// Returns the text of a properties file with its secrets masked. Line numbers are preserved. Comments are reduced to
/// `#`.
fn masked(text: &str) -> String {
    let entries = properties::parse(text).unwrap_or_default();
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
        assert_eq!(masked(text), text);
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
            assert_eq!(masked(text), expected, "{text:?}");
        }
    }
}
