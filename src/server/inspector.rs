//! Read access to a running server for the operator interfaces, which run on other threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thiserror::Error;
use tokio::sync::oneshot;

use super::shard::{Gathering, SharedCounts, ToShardInbox};
use crate::admin::Word;
use crate::rt::inbox::{Sender, TrySendError};

/// A handle that asks a running server for its status. Cheap to clone.
#[derive(Clone)]
pub struct Inspector {
    shard: Sender<ToShardInbox>,
    shared: Arc<SharedCounts>,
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
}

impl Inspector {
    pub(super) const fn new(shard: Sender<ToShardInbox>, shared: Arc<SharedCounts>) -> Self {
        Self { shard, shared }
    }

    /// Collects the data that the four-letter command `word` needs. For `srst` and `crst`, also resets the statistics.
    /// The whitelist does not apply, and the server answers in every role, even during an election.
    ///
    /// Each call costs the shards some work, so the caller must limit its rate.
    ///
    /// # Errors
    /// If the server is stopping, or if the shard's inbox is full.
    pub async fn gather(&self, word: Word) -> Result<Gathering, Unavailable> {
        if self.shared.is_stopping.load(Ordering::Relaxed) {
            return Err(Unavailable::Stopping);
        }
        let (reply, answer) = oneshot::channel();
        match self.shard.try_send(ToShardInbox::Inspect(word, reply)) {
            Ok(()) => answer.await.map_err(|_| Unavailable::Stopping),
            Err(TrySendError::Full(_)) => Err(Unavailable::Unresponsive),
            Err(TrySendError::Closed(_)) => Err(Unavailable::Stopping),
        }
    }

    /// Sets the mask that `gtmk` reports. It has no other effect.
    pub fn set_trace_mask(&self, mask: i64) {
        self.shared.trace_mask.store(mask, Ordering::Relaxed);
    }
}
