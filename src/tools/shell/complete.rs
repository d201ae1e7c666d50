//! Line editor hooks: completion of commands and znode paths, and tracking of the current line.

use std::sync::Arc;

use rustyline::highlight::{CmdKind, Highlighter};
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use zoo_runtime::client::Client;

use super::commands::command_names;
use super::line::is_space;
use super::screen::Screen;
use crate::common::terminal;

/// Completes paths by querying the server.
pub(super) struct Completer {
    client: Arc<Client>,
    screen: Arc<Screen>,
}

impl Completer {
    pub(super) const fn new(client: Arc<Client>, screen: Arc<Screen>) -> Self {
        Self { client, screen }
    }

    pub(super) fn set_client(&mut self, client: Arc<Client>) {
        self.client = client;
    }
}

/// Returns the start of the word that ends at the cursor, and its completions.
fn candidates(line: &str, children: impl FnOnce(&str) -> Vec<String>) -> (usize, Vec<String>) {
    let start = line.trim_end_matches(|letter| !is_space(letter)).len();
    let word = &line[start..];
    let mut found: Vec<String> = if let Some(slash) = word.rfind('/').filter(|_| word.starts_with('/')) {
        // Drop the last slash from the parent's path, unless the parent is the root.
        let (parent, prefix) = (&word[..slash.max(1)], &word[slash + 1..]);
        // The editor would print a name as it is.
        let children =
            children(parent).into_iter().filter(|child| child.starts_with(prefix) && terminal::is_plain(child));
        children.map(|child| format!("{}/{child}", if slash == 0 { "" } else { parent })).collect()
    } else {
        command_names().filter(|name| name.starts_with(word)).map(str::to_owned).collect()
    };
    found.sort();
    (start, found)
}

impl rustyline::completion::Completer for Completer {
    type Candidate = String;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(candidates(&line[..pos], |parent| {
            // Offer no paths while disconnected, because the request would block the editor.
            if !self.client.state().is_connected() {
                return Vec::new();
            }
            self.client.children(parent).unwrap_or_default()
        }))
    }
}

/// Returns no hints. The editor calls this hook after each edit, so the shell uses it to record the line being typed.
/// The shell needs that line in order to redraw it after printing a watch event.
impl Hinter for Completer {
    type Hint = String;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<String> {
        self.screen.line_changed(line, pos);
        None
    }
}

/// Highlights nothing. The editor calls this hook after each cursor move, so the shell uses it to record the cursor
/// position.
impl Highlighter for Completer {
    fn highlight_char(&self, line: &str, pos: usize, _: CmdKind) -> bool {
        self.screen.line_changed(line, pos);
        false
    }
}

impl Validator for Completer {}

impl Helper for Completer {}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(line: &str) -> (usize, Vec<String>) {
        candidates(line, |parent| match parent {
            "/" => vec!["b".to_owned(), "app".to_owned(), "apple".to_owned(), "a\u{202e}".to_owned()],
            "/app" => vec!["x".to_owned()],
            _ => vec![],
        })
    }

    #[test]
    fn commands_complete() {
        assert_eq!(complete("getA"), (0, vec!["getAcl".to_owned(), "getAllChildrenNumber".to_owned()]));
        assert_eq!(complete("set /a").0, 4);
        assert_eq!(complete("set\u{a0}/a").0, 0, "a no-break space belongs to its word");
    }

    #[test]
    fn paths_complete() {
        assert_eq!(complete("get /a"), (4, vec!["/app".to_owned(), "/apple".to_owned()]));
        assert_eq!(complete("ls -s /"), (6, vec!["/app".to_owned(), "/apple".to_owned(), "/b".to_owned()]));
        assert_eq!(complete("ls /app/"), (3, vec!["/app/x".to_owned()]));
        assert_eq!(complete("ls /none/x"), (3, vec![]));
    }
}
