//! Lets an operator find the clients that cause the load, and act on them.
//!
//! A shard cannot be asked while the server stops, or while its inbox is full. The caller must limit how often it asks.

use std::time::Duration;

use tokio::sync::oneshot;
use zoo_core::ids::SessionId;
use zoo_core::replica::{NotEnded, SessionEnd};
use zoo_core::shard::{ClientName, Limits, Shard, Traffic};

use super::console::send;
use super::{Inspector, Unavailable};
use crate::monitor::busy::BusyTime;
use crate::os::{clock, process};
use crate::server::messages::ToReplicaInbox;
use crate::server::shard::ToShardInbox;

impl Inspector {
    /// Each shard's samples of the last `span` of time.
    ///
    /// # Errors
    /// If a shard cannot be asked.
    pub async fn traffic(&self, span: Duration) -> Result<Vec<Traffic>, Unavailable> {
        self.on_shards(move |shard| shard.traffic(span)).await
    }

    /// How long each thread has worked. The shares cover the last `span` of time.
    pub fn busy_times(&self, span: Duration) -> Vec<BusyTime> {
        self.shared.busy_times.report(span)
    }

    /// Whether the client is connected, or was seen in the last minute.
    ///
    /// # Errors
    /// If a shard cannot be asked.
    pub async fn knows(&self, client: ClientName) -> Result<bool, Unavailable> {
        Ok(self.on_shards(move |shard| shard.knows(&client)).await?.contains(&true))
    }

    /// The limits on clients.
    pub fn limits(&self) -> &Limits {
        &self.shared.core.limits
    }

    /// Closes about `percent` percent of the client connections, and returns their number. Their sessions stay.
    ///
    /// # Errors
    /// If a shard cannot be asked. Other shards may have closed connections by then.
    pub async fn shed_connections(&self, percent: u8) -> Result<u64, Unavailable> {
        Ok(self.on_shards(move |shard| shard.close_some(percent, process::random())).await?.into_iter().sum())
    }

    /// Ends a session of any member, and waits up to `timeout` until that is committed. Returns the number of its ephemeral
    /// znodes.
    ///
    /// # Errors
    /// If the server stops.
    pub async fn end_session(
        &self,
        session: SessionId,
        timeout: Duration,
    ) -> Result<Result<usize, NotEnded>, Unavailable> {
        let (end, (reply, answer)) = (SessionEnd::new(session, clock::now() + timeout), oneshot::channel());
        self.replica.send(ToReplicaInbox::EndSession(end, reply)).await.map_err(|_| Unavailable::Stopping)?;
        answer.await.map_err(|_| Unavailable::Stopping)
    }

    /// Whether the session exists, if this server can know.
    ///
    /// # Errors
    /// If the server stops.
    pub async fn has_session(&self, session: SessionId) -> Result<Option<bool>, Unavailable> {
        let (reply, answer) = oneshot::channel();
        self.replica.send(ToReplicaInbox::HasSession(session, reply)).await.map_err(|_| Unavailable::Stopping)?;
        answer.await.map_err(|_| Unavailable::Stopping)
    }

    async fn on_shards<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Shard) -> T + Clone + Send + 'static,
    ) -> Result<Vec<T>, Unavailable> {
        let mut results = Vec::new();
        for shard in self.shards.iter() {
            let (work, (reply, answer)) = (work.clone(), oneshot::channel());
            send(shard, ToShardInbox::Run(Box::new(move |shard| _ = reply.send(work(shard)))))?;
            results.push(answer.await.map_err(|_| Unavailable::Stopping)?);
        }
        Ok(results)
    }
}
