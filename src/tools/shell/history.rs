//! What the `history` command and the history file may show of a line.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustyline::Config;
use rustyline::history::{FileHistory, History};

use super::commands::{COMMANDS, command_names, ignored_by_built_in};
use super::{help, line};
use crate::common::secrets::{self, MASK};

/// A command's name as messages may show it. An unknown one may be a password, or be joined to one.
pub(super) fn shown_name(name: &str) -> &str {
    let is_typo = !name.contains(':') && help::nearest(name).is_some();
    if is_typo || name.chars().all(|letter| letter.is_ascii_alphabetic()) { name } else { MASK }
}

/// The line for the `history` command.
pub(super) fn shown(text: &str) -> String {
    let words = line::split(text).words;
    match &words[..] {
        _ if is_public(&words) => text.to_owned(),
        [name, ..] if help::nearest(name).is_some() => format!("{} {MASK}", shown_name(name)),
        _ => MASK.to_owned(),
    }
}

/// Whether these words hold no secret. Nothing is known about a line that the shell does not understand.
fn is_public(words: &[String]) -> bool {
    let Some((name, rest)) = words.split_first() else { return false };
    let has_hint = |words: &[String]| words.iter().any(|word| secrets::is_hinted(word));
    let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
        return command_names().any(|known| known == name)
            && ignored_by_built_in(name, rest).is_none()
            && (name != "redo" || rest.iter().all(|word| word.parse::<usize>().is_ok()))
            && !has_hint(rest);
    };
    let Some(parsed) = command.understood(rest) else { return false };
    let has_acl = |words: &[String]| words.iter().any(|word| secrets::is_in_acl(word));
    match (command.name, &parsed.words[..]) {
        ("addauth", _) | ("lock", [_, _, _, ..]) => false,
        ("setAcl", words) => !has_acl(words),
        ("create", [_, acl @ ..]) if parsed.has("f") => !has_acl(acl),
        ("create", [_, _, acl @ ..]) if has_acl(acl) => false,
        // A path, as `/db/password`, only announces a secret in the data.
        ("create" | "set", [_, _, ..]) => !has_hint(rest),
        ("find", _) if parsed.has("data") => !has_hint(rest),
        _ => !rest.iter().any(|word| !word.starts_with('/') && secrets::is_hinted(word)),
    }
}

pub(super) fn file() -> Option<PathBuf> {
    std::env::var_os("HOME").filter(|home| !home.is_empty()).map(|home| PathBuf::from(home).join(".zoo_server_history"))
}

/// Saves the lines without secrets. The file is private, because they have the data of znodes. Errors are ignored.
pub(super) fn save(typed: &FileHistory, config: &Config, file: &Path) {
    let mut saved = FileHistory::with_config(config);
    for text in typed.iter().filter(|text| is_public(&line::split(text).words)) {
        let _ = saved.add(text);
    }
    // The editor writes no empty history, and the old file may have secrets.
    let private = OpenOptions::new().create(true).write(true).truncate(saved.is_empty()).mode(0o600).open(file);
    if private.is_ok() {
        let _ = saved.save(file);
    }
}
