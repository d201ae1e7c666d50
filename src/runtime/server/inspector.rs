//! Lets the operator interfaces (admin commands, metrics, health checks and web console) query a running server from
//! other threads.

mod clients;
mod console;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use thiserror::Error;
use tokio::sync::oneshot;

pub use self::console::ClientPort;

use super::guesses::Guesses;
use super::messages::ToReplicaInbox;
use super::shard::{SharedState, ToShardInbox};
use crate::admin::FourLetterCommand;
use crate::admin::backup::BackupStatus;
use crate::admin::health::{Health, State};
use crate::admin::metrics::Metrics;
use crate::monitor::StatusReports;
use crate::monitor::listings::TooLarge;
use crate::os::clock;
use crate::os::executor::inbox::{Sender, TrySendError};
use crate::os::fs::scratch::Place;

/// A handle that asks a running server for its status. Cheap to clone.
#[derive(Clone)]
pub struct Inspector {
    shards: Arc<[Sender<ToShardInbox>]>,
    replica: Sender<ToReplicaInbox>,
    shared: Arc<SharedState>,
}

/// Why a server did not report its status.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Unavailable {
    /// The server is still loading its data.
    #[error("the server is starting")]
    Starting,
    /// The server's threads do not respond in time.
    #[error("the server is overloaded or stuck")]
    Unresponsive,
    /// The server is shutting down or has stopped.
    #[error("the server is shutting down")]
    Stopping,
    /// Building the response would exceed the memory limit for listings.
    #[error("{}", TooLarge)]
    TooLarge,
    /// The code that builds the response has panicked.
    #[error("internal error, please report this bug with the server's log")]
    Failed,
}

impl From<TooLarge> for Unavailable {
    fn from(_: TooLarge) -> Self {
        Self::TooLarge
    }
}

impl Inspector {
    pub(super) const fn new(
        shards: Arc<[Sender<ToShardInbox>]>,
        replica: Sender<ToReplicaInbox>,
        shared: Arc<SharedState>,
    ) -> Self {
        Self { shards, replica, shared }
    }

    /// Returns the server's health. The call gives the server's threads no work, and does not wait for them.
    pub fn health(&self) -> Health {
        self.health_with_names().without_names()
    }

    /// Like [`Self::health`], for a reader who may see the tree. It names the limited clients, and the nearly full znodes as far
    /// as everybody may read them.
    pub fn health_with_names(&self) -> Health {
        let health = self.shared.health();
        if self.shards[0].is_closed() { Health { state: State::Stopping, ..health } } else { health }
    }

    /// Collects the data for `command`, even if it is not in the whitelist of four-letter commands. Works in every
    /// server role, and also during an election. The commands `srst` and `crst` also reset the statistics.
    ///
    /// Each call costs the shards some work, so the caller must limit how often it calls this function.
    ///
    /// # Errors
    /// If the server is stopping, or if the inbox of the first shard, which handles this request, is full.
    pub async fn gather(&self, command: FourLetterCommand) -> Result<StatusReports, Unavailable> {
        if self.shared.is_stopping.load(Ordering::Relaxed) {
            return Err(Unavailable::Stopping);
        }
        let (reply, answer) = oneshot::channel();
        match self.shards[0].try_send(ToShardInbox::Inspect(command, reply)) {
            Ok(()) => answer.await.map_err(|_| Unavailable::Stopping),
            Err(TrySendError::Full(_)) => Err(Unavailable::Unresponsive),
            Err(TrySendError::Closed(_)) => Err(Unavailable::Stopping),
        }
    }

    /// Adds the metrics of the HTTP interfaces to every later `mntr`. Only the first call has an effect.
    pub fn include_metrics(&self, metrics: Arc<Mutex<Metrics>>) {
        self.shared.http_metrics.get_or_init(|| metrics);
    }

    /// Sets the JSON object with which `admp` identifies the admin port. Only the first call has an effect.
    pub fn publish_admin_port(&self, object: &serde_json::Value) {
        self.shared.admin_port.get_or_init(|| object.clone());
    }

    /// Publishes the state of the archive for the probes, `mntr`, the metrics and the console. Call this at startup, and
    /// after every attempt to archive. Between two calls, the lag and the ages grow by themselves.
    pub fn publish_backup(&self, status: BackupStatus) {
        self.shared.health_monitor.publish_backup(status, clock::now());
    }

    /// Where the download of a snapshot has its scratch file.
    pub fn snapshot_folder(&self) -> Place {
        self.shared.health_monitor.disk.snapshot_folder.clone()
    }

    /// The limit on password guesses, which the admin port shares with the client ports.
    pub fn guesses(&self) -> Arc<Guesses> {
        self.shared.guesses.clone()
    }

    /// Sets the mask that `gtmk` reports. It has no other effect.
    pub fn set_trace_mask(&self, mask: i64) {
        self.shared.trace_mask.store(mask, Ordering::Relaxed);
    }
}
