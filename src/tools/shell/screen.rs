//! The shell's output. Two writers share it: the commands print their results, and the client's thread prints watch
//! events.
//!
//! Answers and watch events go to standard output. Notices and errors go to standard error, so that they do not disturb
//! scripts.
//!
//! On a terminal, control characters are escaped. A pipe gets the results as they are, as from zkCli.
//!
//! Output to a closed pipe is dropped, and the shell keeps running until its input ends.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use serde_json::Value;
use zoo_runtime::client::Event;

use super::answer::Answer;
use super::print;
use crate::common::logging::note_output;
use crate::common::terminal;

/// A long answer is written in parts of about this size.
const WRITE_BYTES: usize = 64 << 10;

/// The line that the user is typing. A watch event is printed over this line, and the line is then redrawn below it.
///
/// The shell redraws the line itself instead of using rustyline's `ExternalPrinter`. With that printer, the editor
/// waits for another key even when keys are already buffered, so pasting text hangs.
struct Edited {
    prompt: String,
    line: String,
    /// The cursor's position in the line, in bytes.
    pos: usize,
}

impl Edited {
    /// Returns the terminal output that prints `text` above the line being typed. The output erases that line and
    /// prints `text` in its place. Below `text`, it then redraws the prompt and the typed line, and restores the cursor
    /// position.
    fn with_text_above(&self, text: &str) -> String {
        let behind_cursor = self.line.get(self.pos..).map_or(0, |rest| rest.chars().count());
        let back = if behind_cursor > 0 { format!("\x1b[{behind_cursor}D") } else { String::new() };
        format!("\r\x1b[K{text}\n{}{}{back}", self.prompt, self.line)
    }
}

/// The shell's output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    /// Plain text in zkCli's format.
    Text,
    /// One JSON object per line.
    Json,
}

/// Standard output and standard error, or their substitutes in tests.
pub(super) struct Screen {
    out: Mutex<Box<dyn Write + Send>>,
    err: Mutex<Box<dyn Write + Send>>,
    is_out_terminal: bool,
    is_err_terminal: bool,
    form: Form,
    has_notices: bool,
    is_zkcli: bool,
    edited: Mutex<Option<Edited>>,
    shows_events: AtomicBool,
}

impl Screen {
    pub(super) fn standard(form: Form, has_notices: bool, is_zkcli: bool) -> Self {
        Self {
            is_out_terminal: io::stdout().is_terminal(),
            is_err_terminal: io::stderr().is_terminal(),
            ..Self::new(Box::new(io::stdout()), Box::new(io::stderr()), form, has_notices, is_zkcli)
        }
    }

    pub(super) fn new(
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        form: Form,
        has_notices: bool,
        is_zkcli: bool,
    ) -> Self {
        Self {
            out: Mutex::new(out),
            err: Mutex::new(err),
            is_out_terminal: false,
            is_err_terminal: false,
            form,
            has_notices,
            is_zkcli,
            edited: Mutex::new(None),
            shows_events: AtomicBool::new(true),
        }
    }

    pub(super) const fn form(&self) -> Form {
        self.form
    }

    /// Prints a command's answer, or one part of a long answer.
    pub(super) fn answer(&self, answer: &Answer) {
        self.write(if self.is_out_terminal { answer.shown().as_bytes() } else { answer.text() });
    }

    /// Prints one line of a long answer. Returns `false` if nobody reads the output anymore.
    pub(super) fn line(&self, line: &str) -> bool {
        let line = if self.is_out_terminal { terminal::one_line(line) } else { line.into() };
        self.write(format!("{line}\n").as_bytes())
    }

    /// Like [`Self::line`], with one write for many lines.
    pub(super) fn lines(&self, lines: impl Iterator<Item = String>) {
        let mut text = String::new();
        for line in lines {
            text += &if self.is_out_terminal { terminal::one_line(&line) } else { line.as_str().into() };
            text.push('\n');
            if text.len() >= WRITE_BYTES {
                self.write(std::mem::take(&mut text).as_bytes());
            }
        }
        self.write(text.as_bytes());
    }

    /// Like [`Self::line`]. JSON is escaped for a pipe too, because that keeps its value.
    pub(super) fn json(&self, object: &Value) -> bool {
        self.line(&terminal::one_line(&object.to_string()))
    }

    fn write(&self, text: &[u8]) -> bool {
        let mut out = lock(&self.out);
        let written = out.write_all(text).and_then(|()| out.flush());
        let is_written = written.is_ok();
        note_output(written);
        is_written
    }

    /// Prints an error message to standard error.
    pub(super) fn print_error(&self, line: impl Display) {
        let _ = writeln!(lock(&self.err), "{}", terminal::lines(&line.to_string()));
    }

    /// Prints an informational line, unless notices are disabled.
    pub(super) fn notice(&self, line: impl Display) {
        if self.has_notices {
            self.print_error(line);
        }
    }

    /// Prints a notice that only the users of zkCli expect.
    pub(super) fn greet(&self, line: impl Display) {
        if self.is_zkcli {
            self.notice(line);
        }
    }

    /// Prints a line of a command's result to standard error, because zkCli prints that line there too. Does nothing in
    /// JSON mode, because the JSON output has a field with the same information, or if notices are disabled.
    pub(super) fn remark(&self, line: impl Display) {
        match self.form {
            _ if !self.has_notices => {}
            Form::Text if self.is_err_terminal => self.print_error(line),
            Form::Text => _ = writeln!(lock(&self.err), "{line}"),
            Form::Json => {}
        }
    }

    /// Prints a watch event or, as zkCli, a change of the connection state. A state change counts as a notice, so it is not
    /// printed if notices are disabled. Prints nothing if events are disabled.
    pub(super) fn show_event(&self, event: &Event) {
        if !self.shows_events() {
            return;
        }
        let is_answer = matches!(event, Event::Watch(_));
        let text = match (self.form, event) {
            (Form::Json, Event::Watch(event)) => print::event_json(event).to_string(),
            _ if self.is_zkcli => format!("\nWATCHER::\n\n{}", print::event(event)),
            (Form::Text, Event::Watch(event)) => print::event_line(event),
            (_, Event::Connection(_)) => return,
        };
        let edited = lock(&self.edited);
        match edited.as_ref() {
            Some(edited) if is_answer || self.has_notices => {
                self.write(edited.with_text_above(&terminal::lines(&text)).as_bytes());
            }
            None if is_answer => self.answer(&Answer::default().lines(text)),
            None => self.notice(text),
            Some(_) => {}
        }
    }

    /// Starts tracking the line typed after this prompt.
    pub(super) fn edit_begins(&self, prompt: &str) {
        *lock(&self.edited) = Some(Edited { prompt: prompt.to_owned(), line: String::new(), pos: 0 });
    }

    /// Records a change to the line being typed.
    pub(super) fn line_changed(&self, line: &str, pos: usize) {
        if let Some(edited) = lock(&self.edited).as_mut() {
            line.clone_into(&mut edited.line);
            edited.pos = pos;
        }
    }

    /// Stops tracking the input line, because the user has finished typing it.
    pub(super) fn edit_ends(&self) {
        *lock(&self.edited) = None;
    }

    pub(super) fn shows_events(&self) -> bool {
        self.shows_events.load(Ordering::Relaxed)
    }

    pub(super) fn set_shows_events(&self, shows: bool) {
        self.shows_events.store(shows, Ordering::Relaxed);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_leaves_the_typed_line_below_it() {
        let edited = Edited { prompt: "> ".to_owned(), line: "get /\u{e4}b".to_owned(), pos: 5 };
        assert_eq!(edited.with_text_above("event"), "\r\x1b[Kevent\n> get /\u{e4}b\x1b[2D");
        let ended = Edited { pos: 8, ..edited };
        assert!(ended.with_text_above("event").ends_with("\u{e4}b"));
    }
}
