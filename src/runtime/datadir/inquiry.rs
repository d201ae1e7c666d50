//! Asks the store whether it has an archive, for a server without data.

use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use zoo_core::storage::archive::{self, ArchiveError, Store};
use zoo_core::time::Instant;

use super::archived;
use crate::os::clock;
use crate::os::process::limits;

/// The time between two requests to the store.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// A store that answers within this time causes no warning.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// What ends the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    HasArchive,
    HasNone,
    /// The operator has created the file `initialize`.
    Waived,
}

/// A thread repeats the question until this value is dropped. A request may hang for long.
pub(super) struct Inquiry {
    answers: mpsc::Receiver<Result<Answer, ArchiveError>>,
    pub(super) initialize: PathBuf,
    error: Option<ArchiveError>,
    next_warning: Instant,
}

impl Inquiry {
    pub(super) fn begin(store: Arc<dyn Store>, initialize: PathBuf) -> std::io::Result<Self> {
        let (sender, answers) = mpsc::sync_channel(0);
        let ask = move || match archive::timelines(&*store) {
            Ok(timelines) if !timelines.is_empty() => Ok(Answer::HasArchive),
            Err(ArchiveError::Later(_)) => Ok(Answer::HasArchive),
            Ok(_) | Err(ArchiveError::NoArchive(_)) => Ok(Answer::HasNone),
            Err(error) => Err(error),
        };
        limits::spawn_thread(archived::THREAD_NAME, None, move || {
            while sender.send(ask()).is_ok() {
                thread::sleep(PAUSE);
            }
        })?;
        Ok(Self { answers, initialize, error: None, next_warning: clock::now() + PATIENCE })
    }

    /// Waits at most `time` for the answer, and now and then logs why the server waits.
    pub(super) fn wait(&mut self, time: Duration) -> Option<Answer> {
        match self.answers.recv_timeout(time) {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(error)) => self.error = Some(error),
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            // The thread has panicked, and has logged that.
            Err(mpsc::RecvTimeoutError::Disconnected) => thread::sleep(time),
        }
        if self.initialize.exists() {
            return Some(Answer::Waived);
        }
        if clock::now() >= self.next_warning {
            self.next_warning = clock::now() + WARNING_INTERVAL;
            tracing::warn!(
                target: "backup",
                error = self.error.as_ref().map_or_else(|| "the store does not answer".to_owned(), ToString::to_string),
                initialize = %self.initialize.display(),
                "this server has no data and cannot tell whether its archive has, waiting for the store; check \
                 zoo.backup.store. To accept an empty tree instead, create the file initialize"
            );
        }
        None
    }
}
