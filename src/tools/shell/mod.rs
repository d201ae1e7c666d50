//! `zoo-server shell`: zkCli's commands and syntax, interactively or as a single command.
//!
//! Output and error messages match zkCli's, because scripts parse them. The deliberate differences are:
//!
//! - Notices and connection state changes go to standard error.
//! - The shell exits with an error if its last command fails, even where zkCli does not.
//! - `set` and `delete` ignore no argument, and an ACL with an invalid entry is not applied.
//! - The session is closed on exit, so ephemeral znodes do not remain until it times out.
//! - Times are in UTC.
//! - A script stops at its first failure, unless `--keep-going` is given. It may have comments.
//! - There are further commands and options, and `help` explains them.
//!
//! Only as `zkCli.sh` does the shell print greetings and `WATCHER::`, ignore the other extra arguments, and accept an
//! unclosed or a typographic quote.

mod acl;
mod answer;
mod args;
mod cleanup;
mod commands;
mod complete;
mod context;
mod ensemble;
mod failure;
mod help;
mod history;
mod input;
mod line;
mod lock;
mod options;
mod print;
mod quota;
mod removal;
mod screen;
mod script;
mod search;
mod subtree;
mod walk;
mod watch;
mod zkcli;

#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;

use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Cmd, CompletionType, Config, Editor, KeyEvent, Modifiers};
use serde_json::json;

pub use args::ShellArgs;
pub use zkcli::parse_with_zkcli;

use answer::{Answer, failure_json};
use commands::{COMMANDS, failure_code, help_for, ignored_by_built_in, usage, usage_lines};
use complete::Completer;
use context::Context;
use failure::Failure;
use input::Input;
use line::Line;
use screen::{Form, Screen};
use script::Script;
use zoo_runtime::client::Client;

use crate::common::progress;
use crate::config::without_secrets;
use crate::text_file;

/// Maximum number of lines in the history file.
const HISTORY_LINES_MAX: usize = 1000;

/// How many earlier command lines the `history` command shows, in addition to the current line.
const HISTORY_SHOWN: usize = 10;

/// The exit code for an unknown command, as in zkCli and POSIX shells.
const EXIT_UNKNOWN: u8 = 127;

/// Runs the shell and returns its exit code.
pub fn run(args: &ShellArgs) -> ExitCode {
    let invocation = args.clone().take_json_option();
    if invocation.quiet {
        progress::silence();
    }
    let form = if invocation.json { Form::Json } else { Form::Text };
    let screen = Arc::new(Screen::standard(form, !invocation.quiet, invocation.zkcli));
    screen.greet(format!("Connecting to {}", invocation.server()));
    let command = invocation.command.clone();
    let mut shell = match Shell::start(invocation, Arc::clone(&screen)) {
        Ok(shell) => shell,
        Err(failure) => {
            return show_failure(&screen, command.first().map_or("connect", String::as_str), &failure).into();
        }
    };
    if !command.is_empty() {
        shell.last = shell.execute(&Line { words: command, slip: None }, None);
        // When the shell runs only one command, that command's result must be the last output. Closing the session
        // causes an event, so hide events first.
        screen.set_shows_events(false);
        shell.client.close();
        return input::finish(shell.last);
    }
    screen.greet("Welcome to ZooKeeper!");
    let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    let ended = if is_terminal { shell.edit_lines() } else { shell.read_lines() };
    if let Err(error) = ended {
        screen.print_error(format!("cannot read input: {error}"));
        shell.last = 1;
    }
    shell.client.close();
    input::finish(shell.last)
}

/// Prints the error message, and with `--json` also the error object. Returns the exit code.
fn show_failure(screen: &Screen, command: &str, failure: &Failure) -> u8 {
    screen.print_error(&failure.message);
    if screen.form() == Form::Json {
        screen.json(&failure_json(history::shown_name(command), failure));
    }
    failure.exit.unwrap_or_else(|| failure_code(command))
}

/// A shell with its connection.
struct Shell {
    invocation: ShellArgs,
    screen: Arc<Screen>,
    client: Arc<Client>,
    /// The command lines entered so far. The index of a line is its number in the history.
    history: Vec<String>,
    /// The exit code of the last command.
    last: u8,
    is_over: bool,
}

impl Shell {
    fn start(invocation: ShellArgs, screen: Arc<Screen>) -> Result<Self, Failure> {
        let client = Arc::new(connect(&invocation, &screen)?);
        Ok(Self { invocation, screen, client, history: Vec::new(), last: 0, is_over: false })
    }

    /// Reads and runs commands from a terminal, with editing, history and completion.
    fn edit_lines(&mut self) -> Result<(), ReadlineError> {
        let config = Config::builder().completion_type(CompletionType::List).auto_add_history(false);
        // Turn off bracketed paste. With it, the editor would return several pasted lines as one command.
        let config = config.bracketed_paste(false).max_history_size(HISTORY_LINES_MAX)?.build();
        let mut editor: Editor<Completer, FileHistory> = Editor::with_config(config.clone())?;
        editor.set_helper(Some(Completer::new(Arc::clone(&self.client), Arc::clone(&self.screen))));
        // Treat Ctrl-@ as the end of input, because Ctrl-D can arrive as Ctrl-@. This happens when a script sends
        // Ctrl-D between two input lines, while the terminal is not in raw mode.
        editor.bind_sequence(KeyEvent::new('@', Modifiers::CTRL), Cmd::EndOfFile);
        let history_file = history::file();
        if let Some(file) = &history_file {
            // Ignore errors, because the history file does not exist on the first run.
            let _ = editor.load_history(file);
        }
        while !self.is_over {
            let state = print::connection_state(self.client.state());
            let prompt = format!("[zk: {}({state}) {}] ", self.invocation.server(), self.history.len());
            self.screen.edit_begins(&prompt);
            let typed = editor.readline(&prompt);
            self.screen.edit_ends();
            match typed {
                Ok(line) => {
                    // The next person at this terminal must not recall a login.
                    if line::split(&line).words.first().is_none_or(|name| name != "addauth") {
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
            history::save(editor.history(), &config, file);
        }
        Ok(())
    }

    /// Reads and runs commands from a file or pipe.
    fn read_lines(&mut self) -> Result<(), ReadlineError> {
        let stops_at_failure = !self.invocation.keep_going && !self.invocation.zkcli && !io::stdin().is_terminal();
        for (line, number) in Script::new(io::stdin().lock(), self.invocation.zkcli).zip(1..) {
            self.take_line(&line.map_err(|error| io::Error::new(error.kind(), format!("line {number}: {error}")))?);
            if stops_at_failure && self.last != 0 {
                self.screen.notice(format!("The script stops at line {number}. --keep-going would continue it."));
                break;
            }
            if self.is_over {
                break;
            }
        }
        Ok(())
    }

    /// Handles one line of input.
    fn take_line(&mut self, text: &str) {
        let line = line::split(text);
        if line.words.is_empty() && self.slip(&line).is_none() {
            return;
        }
        let number = self.history.len();
        self.history.push(text.to_owned());
        self.last = self.execute(&line, Some(number));
        self.is_over |= input::is_terminated();
    }

    fn slip(&self, line: &Line) -> Option<&'static str> {
        line.slip.filter(|_| !self.invocation.zkcli)
    }

    /// Runs a command and prints its result or error. `number` is its history index, if it has one.
    fn execute(&mut self, line: &Line, number: Option<usize>) -> u8 {
        let command = line.words.first().map_or("", String::as_str);
        match self.dispatch(line, number) {
            Ok(answer) => {
                let code = answer.exit_code();
                match self.screen.form() {
                    Form::Text => self.screen.answer(&answer),
                    Form::Json => _ = self.screen.json(&answer.into_json(command)),
                }
                code
            }
            Err(failure) => show_failure(&self.screen, command, &failure),
        }
    }

    fn dispatch(&mut self, line: &Line, number: Option<usize>) -> Result<Answer, Failure> {
        if let Some(slip) = self.slip(line) {
            return Err(slip.into());
        }
        let Some((name, rest)) = line.words.split_first() else { return Err("No command entered".into()) };
        match name.as_str() {
            _ if matches!(rest, [word] if word == "--help" || word == "-h") => self.help(name),
            _ if !self.invocation.zkcli
                && let Some(word) = ignored_by_built_in(name, rest) =>
            {
                Err(options::unexpected(word).into())
            }
            "printwatches" if !self.invocation.zkcli && matches!(rest, [word] if word != "on" && word != "off") => {
                Err("printwatches on|off".into())
            }
            "help" if let [command] = rest => self.help(command),
            "quit" | "exit" => {
                self.is_over = true;
                Ok(Answer::default())
            }
            "help" => Ok(Answer::default().lines(usage()).field("usage", usage_lines())),
            "history" => Ok(self.show_history()),
            "printwatches" => Ok(self.print_watches(rest)),
            "connect" => self.reconnect(rest.first()),
            "redo" => self.redo(rest, number),
            _ => self.run_command(name, rest),
        }
    }

    fn run_command(&self, name: &str, rest: &[String]) -> Result<Answer, Failure> {
        let command = COMMANDS.iter().find(|command| command.name == name).ok_or_else(|| self.unknown(name))?;
        if !self.client.state().is_alive() {
            return Err("Not connected".into());
        }
        command.run(&Context { client: &self.client, screen: &self.screen, invocation: &self.invocation }, rest)
    }

    fn help(&self, name: &str) -> Result<Answer, Failure> {
        let text = help_for(name).ok_or_else(|| self.unknown(name))?;
        Ok(Answer::default().lines(&text).field("usage", text.lines().collect::<Vec<_>>()))
    }

    fn unknown(&self, name: &str) -> Failure {
        if self.invocation.zkcli {
            self.screen.print_error(usage());
        }
        let hint = match (text_file::slip(name), help::nearest(name)) {
            (Some(slip), _) => format!(". It has {slip}."),
            _ if self.invocation.zkcli => String::new(),
            (_, Some(known)) => format!(". Did you mean {known}?"),
            (_, None) => ". `help` lists the commands.".to_owned(),
        };
        Failure::from(format!("Command not found {}{hint}", history::shown_name(name))).exit(EXIT_UNKNOWN)
    }

    fn show_history(&self) -> Answer {
        let first = self.history.len().saturating_sub(HISTORY_SHOWN + 1);
        let shown = self.history.iter().map(|text| history::shown(text)).enumerate().skip(first);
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
        let mut invocation = self.invocation.clone();
        invocation.servers.server = server.cloned().or(invocation.servers.server);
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
        let repeated = line::split(&line);
        if repeated.words.first().is_some_and(|first| first == "redo") {
            return Err("No redoing redos".into());
        }
        // Replace `redo` in the history with the repeated command.
        if let Some(present) = number.and_then(|number| self.history.get_mut(number)) {
            *present = line;
        }
        self.dispatch(&repeated, number)
    }
}

/// Starts a client. If `invocation.wait_for_connection` is set, waits until the client is connected.
fn connect(invocation: &ShellArgs, screen: &Arc<Screen>) -> Result<Client, Failure> {
    let listener = Arc::clone(screen);
    let servers = invocation.server();
    if servers.split('/').next().is_some_and(|hosts| hosts.contains('@')) {
        return Err("A connect string has no user or password. Log in with --auth or addauth.".into());
    }
    let builder =
        invocation.client(&servers).map_err(|problem| without_secrets(&problem).into_owned())?.listener(move |event| {
            if !input::deliver(Input::Event(event.clone())) {
                listener.show_event(event);
            }
        });
    Ok(if invocation.wait_for_connection { builder.connect()? } else { builder.connect_in_background()? })
}
