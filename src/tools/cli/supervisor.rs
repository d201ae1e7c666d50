//! Stops the running server: permanently after a signal, or temporarily for the admin command `restore`.
//!
//! During a restore, an HTTP worker thread first saves the uploaded snapshot, and then stops the server. The main
//! thread installs the snapshot and starts a new server in the same process. The HTTP interface keeps running
//! meanwhile, and responds when the restore is complete.

use std::io::Read;
use std::sync::mpsc::{self, Sender};
use std::sync::{Mutex, MutexGuard, PoisonError};

use zoo_core::ids::Zxid;
use zoo_core::storage::timeline;
use zoo_core::tree::Version;
use zoo_runtime::admin::health::{self, Health};
use zoo_runtime::datadir::DataDir;
use zoo_runtime::server::inspector::Inspector;
use zoo_runtime::server::node::Server;

use crate::http::Restorer;

/// The result of an installation. The error is a message for the operator.
pub(super) type RestoreResult = Result<(), String>;

/// Shared state that lets the signal thread and the admin command `restore` stop the server. After the server has
/// stopped, the main thread reads this state to decide whether to exit or to start a new server.
pub(super) struct Supervisor {
    data_dir: DataDir,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The function that stops the most recently started server. It is replaced when a restore starts a new server.
    stop: Option<Box<dyn Fn() + Send>>,
    /// `None` while a restore replaces the server.
    inspector: Option<Inspector>,
    is_shutting_down: bool,
    /// The channel on which the admin command `restore` waits for the result of the restore. The command sets this
    /// field after it has prepared the snapshot file. The field is cleared once the server has stopped.
    restore: Option<Sender<RestoreResult>>,
}

impl State {
    fn stop_server(&mut self) {
        if let Some(stop) = self.stop.take() {
            stop();
        }
    }
}

impl Supervisor {
    pub(super) fn new(data_dir: DataDir) -> Self {
        Self { data_dir, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a server that has finished starting. If a shutdown was requested in the meantime, this call stops the
    /// server.
    pub(super) fn supervise(&self, server: &Server) {
        let mut state = self.state();
        state.stop = Some(Box::new(server.stopper()));
        state.inspector = Some(server.inspector());
        if state.is_shutting_down {
            state.stop_server();
        }
    }

    pub(super) fn health(&self) -> Health {
        let state = self.state();
        let idle = if state.is_shutting_down { health::State::Stopping } else { health::State::Starting };
        state.inspector.as_ref().map_or_else(|| Health::new(idle), Inspector::health)
    }

    /// Starts a clean shutdown.
    pub(super) fn shut_down(&self) {
        let mut state = self.state();
        state.is_shutting_down = true;
        state.stop_server();
    }

    /// Call this when the server has stopped. If it stopped for a restore, returns the channel for that restore's
    /// result. Returns `None` if the process is shutting down.
    pub(super) fn take_restore(&self) -> Option<Sender<RestoreResult>> {
        let mut state = self.state();
        state.inspector = None;
        state.restore.take().filter(|_| !state.is_shutting_down)
    }
}

impl Restorer for Supervisor {
    fn restore(&self, current: Version, body: &mut dyn Read) -> Result<Zxid, String> {
        let fingerprint = timeline::fingerprint(&current);
        drop(current);
        let zxid = self
            .data_dir
            .stage(fingerprint, body)
            .map_err(|error| format!("Restore failed, the data is unchanged: {error}"))?;
        tracing::warn!(
            target: "server",
            "received admin command `restore`, restarting to replace this server's data with the uploaded snapshot"
        );
        let (reply, result) = mpsc::channel();
        let mut state = self.state();
        state.restore = Some(reply);
        state.stop_server();
        drop(state);
        let stopped = "The server has stopped, see its log; its next start completes the restore";
        result.recv().unwrap_or_else(|_| Err(stopped.to_owned())).map(|()| zxid)
    }
}
