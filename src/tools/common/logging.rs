//! Structured logging to standard error.
//!
//! A dedicated thread writes the lines, so that no executor blocks on a slow reader such as a stalled pipe or a paused
//! terminal. Up to [`WAITING_BYTES_MAX`] are buffered. Further lines are dropped, and their number is logged when the
//! buffer drains.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, Write};
use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use serde_json::{Map, Value};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use zoo_runtime::admin::iso_time;
use zoo_runtime::os::clock;

use super::log_args::{LogArgs, LogFormat};
use super::log_limit::LogLimit;
use super::terminal;
use crate::config::without_secrets;
use crate::log_level;

/// Maximum size of buffered output. It holds the lines of 5,000 sessions that expire at once.
const WAITING_BYTES_MAX: usize = 2 << 20;

/// The longest time that the program waits at exit for buffered log output to be written. The last line says why the
/// program ends, so it must also arrive on a starved machine.
const FLUSH_MAX: Duration = Duration::from_secs(2);

/// Starts logging. If `--log-level` is invalid, the error message quotes its value.
pub(crate) fn start(args: &LogArgs) -> Result<(), String> {
    let filter =
        log_level::layer(&args.log_level).map_err(|problem| format!("--log-level {}: {problem}", args.log_level))?;
    let no_thread = |error| format!("cannot start a thread: {error}");
    thread::Builder::new().name("zoo-stderr".to_owned()).spawn(|| WAITING.write_loop()).map_err(no_thread)?;
    let limit = LogLimit::start().map_err(no_thread)?;
    let _ = LIMIT.set(limit.clone());
    WAITING.lock().has_writer = true;
    IS_JSON.store(args.log_format == LogFormat::Json, Ordering::Relaxed);
    let lines = tracing_subscriber::fmt::layer().with_writer(|| Line).log_internal_errors(false);
    let registry = tracing_subscriber::registry().with(filter);
    let started = match args.log_format {
        LogFormat::Text => registry.with(lines.with_ansi(false)).with(limit).try_init(),
        LogFormat::Json => registry.with(lines.json().flatten_event(true)).with(limit).try_init(),
    };
    started.map_err(|error| error.to_string())
}

/// The rate limiter, once logging has started.
static LIMIT: OnceLock<LogLimit> = OnceLock::new();

/// Whether all output of a server is JSON (`--log-format json`).
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// Whether all output of the server is JSON, with one object per line.
pub(crate) fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

/// Formats a JSON line with the standard log fields and additional `fields`.
pub(crate) fn json_line(level: &str, message: &str, fields: &[(&str, String)]) -> String {
    let time = iso_time(clock::wall());
    let first = [("timestamp", time.as_str()), ("level", level), ("message", message), ("target", "server")];
    let fields = fields.iter().map(|(name, value)| (*name, value.as_str()));
    let line: Map<_, _> =
        first.into_iter().chain(fields).map(|(name, value)| (name.to_owned(), value.into())).collect();
    format!("{}\n", Value::Object(line))
}

/// Writes to standard error, after all earlier log lines. If the pipe is closed or the disk is full, the text is
/// dropped; `eprintln!` would panic.
pub(crate) fn print_error(text: impl Display) {
    print_error_with(text, &[]);
}

/// Like [`print_error()`], but adds `fields` to the line if the output is JSON.
pub(crate) fn print_error_with(text: impl Display, fields: &[(&str, String)]) {
    let line = if is_json() {
        let text = text.to_string();
        let message = text.trim();
        json_line("ERROR", message.strip_prefix("zoo-server: ").unwrap_or(message), fields)
    } else {
        format!("{text}\n")
    };
    WAITING.push(&terminal::lines(&line));
}

/// Logs the number of lines that the rate limit has suppressed. Then waits, for a limited time, until all output is
/// written.
pub(crate) fn flush() {
    if let Some(limit) = LIMIT.get() {
        limit.log_summaries();
    }
    let waiting = WAITING.lock();
    let is_busy = |waiting: &mut Waiting| waiting.is_writing || !waiting.bytes.is_empty();
    let _ = WAITING.changed.wait_timeout_while(waiting, FLUSH_MAX, is_busy);
}

/// Output that the writer thread has not written yet.
static WAITING: Shared = Shared {
    waiting: Mutex::new(Waiting { bytes: Vec::new(), dropped: 0, is_writing: false, has_writer: false }),
    changed: Condvar::new(),
};

struct Shared {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

struct Waiting {
    bytes: Vec<u8>,
    /// Lines dropped because the buffer was full.
    dropped: u64,
    /// Whether the writer thread is still writing bytes that it took from the queue.
    is_writing: bool,
    /// Whether the writer thread has been started.
    has_writer: bool,
}

impl Shared {
    /// Locks the queue of waiting log lines. Callers hold the lock only long enough to copy a line.
    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, line: &str) {
        let text = without_secrets(line);
        let line = text.as_bytes();
        let mut waiting = self.lock();
        if !waiting.has_writer {
            let _ = io::stderr().write_all(line);
        } else if waiting.bytes.len() >= WAITING_BYTES_MAX {
            waiting.dropped += 1;
        } else {
            waiting.bytes.extend_from_slice(line);
            self.changed.notify_all();
        }
    }

    /// The loop of the writer thread. Lines that cannot be written (closed pipe, full disk) are lost.
    fn write_loop(&self) {
        loop {
            let mut waiting = self.lock();
            waiting.is_writing = false;
            self.changed.notify_all();
            let idle = |waiting: &mut Waiting| waiting.bytes.is_empty() && waiting.dropped == 0;
            waiting = self.changed.wait_while(waiting, idle).unwrap_or_else(PoisonError::into_inner);
            waiting.is_writing = true;
            let bytes = mem::take(&mut waiting.bytes);
            let dropped = mem::take(&mut waiting.dropped);
            drop(waiting);
            let _ = io::stderr().write_all(&bytes);
            if dropped > 0 {
                tracing::warn!(
                    target: "server",
                    dropped,
                    "log lines were dropped because stderr is blocked or too slow; check the log collector or disk"
                );
            }
        }
    }
}

/// The writer for the tracing subscriber. Each `write` call carries one complete line.
struct Line;

impl Write for Line {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        WAITING.push(&as_one_line(&String::from_utf8_lossy(line)));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes the control characters within `line`. An error may quote a peer, which could otherwise forge a line.
fn as_one_line(line: &str) -> Cow<'_, str> {
    match terminal::one_line(line.strip_suffix('\n').unwrap_or(line)) {
        Cow::Borrowed(_) => line.into(),
        Cow::Owned(escaped) => (escaped + "\n").into(),
    }
}

/// The first error of a write to standard output.
static LOST_OUTPUT: OnceLock<io::Error> = OnceLock::new();

/// Writes to standard output, and adds no newline. Control characters are escaped. An error is only noted, because a
/// closed output must not stop the server.
pub(crate) fn print_text(text: &str) {
    try_print_text(text);
}

/// Like [`print_text`], for a command that would otherwise go on forever. Returns whether the text was taken.
pub(crate) fn try_print_text(text: &str) -> bool {
    print_unescaped(&terminal::lines(text))
}

/// Like [`print_text`], on a cleared terminal.
pub(crate) fn print_screen(text: &str) {
    print_unescaped(&format!("\x1b[H\x1b[2J{}", terminal::lines(text)));
}

fn print_unescaped(text: &str) -> bool {
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    let is_taken = written.is_ok();
    note_output(written);
    is_taken
}

/// Notes the result of a write to standard output. A reader that has closed its pipe wants no more, so nothing is lost.
pub(crate) fn note_output(result: io::Result<()>) {
    if let Some(error) = result.err().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
        _ = LOST_OUTPUT.set(error);
    }
}

/// Why the command's output is incomplete, if it is.
pub(crate) fn lost_output() -> Option<&'static io::Error> {
    LOST_OUTPUT.get()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_can_forge_a_line() {
        assert_eq!(as_one_line("error=ü\nERROR \x1b\n"), "error=ü\\u000aERROR \\u001b\n");
    }
}
