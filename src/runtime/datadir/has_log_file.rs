//! Keeps the file that tells later starts that a log must exist, possibly in another folder.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use zoo_core::storage::startup::HAS_LOG;

use crate::os::fs::files;

/// The file is created at the first durable write, and again whenever another program removes it.
pub(super) struct HasLogFile {
    path: PathBuf,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing was written since the start, so the log may not exist yet.
    Unneeded,
    Created,
    /// The last attempt failed. Further failures are not logged.
    Failed,
}

impl HasLogFile {
    pub(super) fn new(snapshot_folder: &Path) -> Self {
        let path = snapshot_folder.join(HAS_LOG);
        let state = if path.exists() { State::Created } else { State::Unneeded };
        Self { path, state }
    }

    /// Call this before a write is reported as durable.
    pub(super) fn on_durable(&mut self) {
        if self.state == State::Unneeded {
            self.create();
        }
    }

    pub(super) fn on_tick(&mut self) {
        if self.state != State::Unneeded && !self.path.exists() {
            self.create();
        }
    }

    fn create(&mut self) {
        let result = files::create_empty(&self.path);
        // If the whole folder is gone, the log core reports that and recreates it.
        if let Err(error) = &result
            && error.kind() != ErrorKind::NotFound
            && self.state != State::Failed
        {
            tracing::warn!(
                target: "storage",
                file = %self.path.display(), %error,
                "cannot create a marker file in dataDir; if dataLogDir is ever lost or unmounted, this server may \
                 start without its transaction log and not notice. Fix the error before the next restart"
            );
        }
        self.state = if result.is_ok() { State::Created } else { State::Failed };
    }
}
