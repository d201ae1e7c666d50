//! `zoo-server shell`: zkCli's commands and syntax, interactively or as a single command.
//!
//! Output and error messages match zkCli's, because scripts parse them. The deliberate differences are:
//!
//! - Notices and connection state changes go to standard error.
//! - The shell exits with 1 if its only or last command fails, even where zkCli does not.
//! - `set` and `delete` ignore no argument, and an ACL with an invalid entry is not applied.
//! - The session is closed on exit, so ephemeral znodes do not remain until it times out.
//! - Times are in UTC.
//! - There is a `help` command.

mod answer;
mod args;
mod commands;
mod complete;
mod context;
mod ensemble;
mod failure;
mod line;
mod options;
mod print;
mod quota;
mod screen;
mod walk;

#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::io::{self, BufRead, IsTerminal};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use rustyline::error::ReadlineError;
use rustyline::history::{FileHistory, History};
use rustyline::{Cmd, CompletionType, Config, Editor, KeyEvent, Modifiers};
use serde_json::json;

pub use args::ShellArgs;

use answer::{Answer, failure_json};
use args::Invocation;
use commands::{COMMANDS, usage, usage_lines};
use complete::Completer;
use context::Context;
use failure::Failure;
use screen::{Form, Screen};
use zoo_runtime::client::Client;

/// Maximum number of lines in the history file.
const HISTORY_LINES_MAX: usize = 1000;

/// How many earlier command lines the `history` command shows, in addition to the current line.
const HISTORY_SHOWN: usize = 10;

/// Prefix of the error for an unknown command.
const NOT_FOUND: &str = "Command not found";

/// Runs the shell and returns its exit code.
pub fn run(args: &ShellArgs) -> ExitCode {
    let invocation = match Invocation::parse(&args.words) {
        Ok(invocation) => invocation,
        Err(message) => {
            Screen::standard(Form::Text, false).print_error(message);
            return ExitCode::FAILURE;
        }
    };
    let form = if invocation.json { Form::Json } else { Form::Text };
    let screen = Arc::new(Screen::standard(form, !invocation.quiet));
    screen.notice(format!("Connecting to {}", invocation.server));
    let command = invocation.command.clone();
    let mut shell = match Shell::start(invocation, Arc::clone(&screen)) {
        Ok(shell) => shell,
        Err(failure) => {
            show_failure(&screen, command.first().map_or("connect", String::as_str), &failure);
            return ExitCode::FAILURE;
        }
    };
    if !command.is_empty() {
        shell.last = shell.execute(&command, None);
        // When the shell runs only one command, that command's result must be the last output. Closing the session
        // causes an event, so hide events first.
        screen.set_shows_events(false);
        shell.client.close();
        return shell.last.code();
    }
    screen.notice("Welcome to ZooKeeper!");
    let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let ended = if is_terminal { shell.edit_lines() } else { shell.read_lines() };
    if let Err(error) = ended {
        screen.print_error(format!("cannot read input: {error}"));
        shell.last = Ending::Failed;
    }
    shell.client.close();
    shell.last.code()
}

/// Prints the error message, and with `--json` also the error object.
fn show_failure(screen: &Screen, command: &str, failure: &Failure) {
    screen.print_error(&failure.message);
    if screen.form() == Form::Json {
        screen.answer(format!("{}\n", failure_json(command, failure)).as_bytes());
    }
}

/// The status of a command. The last status determines the exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    Ok,
    Failed,
    /// There is no such command.
    Unknown,
}

impl Ending {
    /// Returns the exit code that zkCli would use. An unknown command gives 127, as in POSIX shells.
    fn code(self) -> ExitCode {
        ExitCode::from(match self {
            Self::Ok => 0,
            Self::Failed => 1,
            Self::Unknown => 127,
        })
    }
}

/// A shell with its connection.
struct Shell {
    invocation: Invocation,
    screen: Arc<Screen>,
    client: Arc<Client>,
    /// The command lines entered so far. The index of a line is its number in the history.
    history: Vec<String>,
    last: Ending,
    is_over: bool,
}

impl Shell {
    fn start(invocation: Invocation, screen: Arc<Screen>) -> Result<Self, Failure> {
        let client = Arc::new(connect(&invocation, &screen)?);
        Ok(Self { invocation, screen, client, history: Vec::new(), last: Ending::Ok, is_over: false })
    }

    /// Reads and runs commands from a terminal, with editing, history and completion.
    fn edit_lines(&mut self) -> Result<(), ReadlineError> {
        let config = Config::builder().completion_type(CompletionType::List).auto_add_history(false);
        // Turn off bracketed paste. With it, the editor would return several pasted lines as one command.
        let config = config.bracketed_paste(false).max_history_size(HISTORY_LINES_MAX)?.build();
        let mut editor: Editor<Completer, FileHistory> = Editor::with_config(config)?;
        editor.set_helper(Some(Completer::new(Arc::clone(&self.client), Arc::clone(&self.screen))));
        // Treat Ctrl-@ as the end of input, because Ctrl-D can arrive as Ctrl-@. This happens when a script sends
        // Ctrl-D between two input lines, while the terminal is not in raw mode.
        editor.bind_sequence(KeyEvent::new('@', Modifiers::CTRL), Cmd::EndOfFile);
        let history_file = history_file();
        if let Some(file) = &history_file {
            // Ignore errors, because the history file does not exist on the first run.
            let _ = editor.load_history(file);
        }
        while !self.is_over {
            let state = print::connection_state(self.client.state());
            let prompt = format!("[zk: {}({state}) {}] ", self.invocation.server, self.history.len());
            self.screen.edit_begins(&prompt);
            let typed = editor.readline(&prompt);
            self.screen.edit_ends();
            match typed {
                Ok(line) => {
                    // Keep credentials out of the history file.
                    if !line.trim_start().starts_with("addauth") {
                        editor.add_history_entry(&line)?;
                    }
                    self.take_line(&line);
                    if let Some(helper) = editor.helper_mut() {
                        helper.set_client(Arc::clone(&self.client));
                    }
                }
                Err(ReadlineError::Interrupted) => {}
                Err(ReadlineError::Eof) => break,
                Err(error) => return Err(error),
            }
        }
        if let Some(file) = &history_file {
            save_history(editor.history_mut(), file);
        }
        Ok(())
    }

    /// Reads and runs commands from a file or pipe.
    fn read_lines(&mut self) -> Result<(), ReadlineError> {
        for line in io::stdin().lock().lines() {
            self.take_line(&line?);
            if self.is_over {
                break;
            }
        }
        Ok(())
    }

    /// Handles one line of input.
    fn take_line(&mut self, text: &str) {
        let words = line::split(text);
        if words.is_empty() {
            return;
        }
        let number = self.history.len();
        self.history.push(text.to_owned());
        self.last = self.execute(&words, Some(number));
    }

    /// Runs a command and prints its result or error. `number` is its history index, if it has one.
    fn execute(&mut self, words: &[String], number: Option<usize>) -> Ending {
        let command = words.first().map_or("", String::as_str);
        match self.dispatch(words, number) {
            Ok(answer) => {
                match self.screen.form() {
                    Form::Text => self.screen.answer(answer.text()),
                    Form::Json => self.screen.answer(format!("{}\n", answer.into_json(command)).as_bytes()),
                }
                Ending::Ok
            }
            Err(failure) => {
                show_failure(&self.screen, command, &failure);
                if failure.message.starts_with(NOT_FOUND) { Ending::Unknown } else { Ending::Failed }
            }
        }
    }

    fn dispatch(&mut self, words: &[String], number: Option<usize>) -> Result<Answer, Failure> {
        let Some((name, rest)) = words.split_first() else { return Err("No command entered".into()) };
        match name.as_str() {
            "quit" | "exit" => {
                self.is_over = true;
                Ok(Answer::default())
            }
            "help" => Ok(Answer::default().line(usage()).field("usage", usage_lines())),
            "history" => Ok(self.show_history()),
            "printwatches" => Ok(self.print_watches(rest)),
            "connect" => self.reconnect(rest.first()),
            "redo" => self.redo(rest, number),
            _ => self.run_command(name, rest),
        }
    }

    fn run_command(&self, name: &str, rest: &[String]) -> Result<Answer, Failure> {
        let Some(command) = COMMANDS.iter().find(|command| command.name == name) else {
            self.screen.print_error(usage());
            return Err(format!("{NOT_FOUND} {name}").into());
        };
        if !self.client.state().is_alive() {
            return Err("Not connected".into());
        }
        command.run(&Context { client: &self.client, screen: &self.screen }, rest)
    }

    fn show_history(&self) -> Answer {
        let first = self.history.len().saturating_sub(HISTORY_SHOWN + 1);
        let shown = self.history.iter().enumerate().skip(first);
        let objects: Vec<_> = shown.clone().map(|(number, line)| json!({ "number": number, "line": line })).collect();
        let answer = Answer::default().field("lines", objects);
        shown.fold(answer, |answer, (number, line)| answer.line(format!("{number} - {line}")))
    }

    fn print_watches(&self, rest: &[String]) -> Answer {
        let answer = match rest.first() {
            None => {
                let state = if self.screen.shows_events() { "on" } else { "off" };
                Answer::default().line(format!("printwatches is {state}"))
            }
            Some(word) => {
                self.screen.set_shows_events(word == "on");
                Answer::default()
            }
        };
        answer.field("on", self.screen.shows_events())
    }

    fn reconnect(&mut self, server: Option<&String>) -> Result<Answer, Failure> {
        let invocation =
            Invocation { server: server.unwrap_or(&self.invocation.server).clone(), ..self.invocation.clone() };
        self.client.close();
        self.client = Arc::new(connect(&invocation, &self.screen)?);
        self.invocation = invocation;
        Ok(Answer::default())
    }

    fn redo(&mut self, rest: &[String], number: Option<usize>) -> Result<Answer, Failure> {
        let text = rest.first().ok_or_else(|| Failure::from("redo cmdno"))?;
        let earlier = text.parse::<usize>().ok().filter(|earlier| number.is_some_and(|number| *earlier < number));
        let line = earlier.and_then(|earlier| self.history.get(earlier)).cloned();
        let line = line.ok_or_else(|| Failure::from("Command index out of range"))?;
        let words = line::split(&line);
        if words.first().is_some_and(|first| first == "redo") {
            return Err("No redoing redos".into());
        }
        // Replace `redo` in the history with the repeated command.
        if let Some(present) = number.and_then(|number| self.history.get_mut(number)) {
            *present = line;
        }
        self.dispatch(&words, number)
    }
}

/// Starts a client. If `invocation.wait_for_connection` is set, waits until the client is connected.
fn connect(invocation: &Invocation, screen: &Arc<Screen>) -> Result<Client, Failure> {
    let listener = Arc::clone(screen);
    let builder = invocation
        .connect
        .credentials()?
        .client(&invocation.server)
        .session_timeout(invocation.timeout)
        .connect_timeout(invocation.timeout)
        .allow_read_only(invocation.read_only)
        .listener(move |event| listener.show_event(event));
    Ok(if invocation.wait_for_connection { builder.connect()? } else { builder.connect_in_background()? })
}

fn history_file() -> Option<PathBuf> {
    std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".zoo_server_history"))
}

/// Saves the history in a private file, because it may contain sensitive data. Errors are ignored.
fn save_history(history: &mut FileHistory, file: &PathBuf) {
    let private = OpenOptions::new().create(true).append(true).mode(0o600).open(file);
    if private.is_ok() {
        let _ = history.save(file);
    }
}
