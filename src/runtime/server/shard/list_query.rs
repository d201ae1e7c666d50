//! Lists a shard's connections and watches for the web console.
//!
//! Unlike the commands `cons` and `wchp`, a list query runs in short slices and limits how much data it copies. Clients
//! are served between the slices, so the result does not describe one exact moment.

use std::rc::Rc;

use tokio::sync::oneshot;
use zoo_core::ids::SessionId;
use zoo_core::time::WallTime;
use zoo_core::watch::{WatchCounts, Watcher};

use super::four_letter::connection_status;
use super::{Shard, State};
use crate::admin::status::ConnectionStatus;
use crate::rt::executor::{spawn_local, yield_now};
use crate::server::listings::{CONNECTION_BYTES, ENTRY_BYTES, Reservation};

/// How much work a list query does in one slice, before it yields to other tasks. One unit of work is roughly the cost
/// of copying a short path. A slice takes about 0.1 ms.
const SLICE_WORK: usize = 1024;

/// Maximum total size, in bytes, of the watched paths that one list query copies from all shards.
const PATH_BYTES_MAX: usize = 16 << 20;

/// The memory that a copied path uses in addition to its text.
const PATH_OVERHEAD_BYTES: usize = 64;

/// A query that asks each shard to list its connections or watches.
#[derive(Clone, Debug)]
pub enum ListQuery {
    /// All connections.
    Connections,
    /// All watched paths that contain the given text as a substring.
    Watches(String),
    /// The paths that one session watches.
    WatchesOf(SessionId),
}

/// The result of a [`ListQuery`]. The shards add to it one after another.
#[derive(Debug)]
pub struct ListResult {
    /// Each connection, with the number of paths that it watches.
    pub connections: Vec<(ConnectionStatus, u32)>,
    /// Watched paths, in no particular order. A path may occur more than once.
    pub paths: Vec<(Box<str>, WatchCounts)>,
    /// Whether paths or connections were left out because there are too many.
    pub is_partial: bool,
    /// The memory of the result, and of sorting and merging it.
    pub reservation: Reservation,
}

impl ListResult {
    pub(in crate::server) const fn new(reservation: Reservation) -> Self {
        Self { connections: Vec::new(), paths: Vec::new(), is_partial: false, reservation }
    }

    /// Reserves memory for one more entry. Returns `None` if the list query must end.
    fn reserve(&mut self, bytes: usize) -> Option<()> {
        self.reservation.grow(bytes).inspect_err(|_| self.is_partial = true).ok()
    }
}

impl Shard {
    /// Starts a task that lists the connections or watches that `query` asks for, and sends the result to `reply`.
    pub(super) fn list(self: Rc<Self>, query: ListQuery, mut result: ListResult, reply: oneshot::Sender<ListResult>) {
        spawn_local(async move {
            match query {
                ListQuery::Connections => self.list_connections(&mut result).await,
                ListQuery::Watches(text) => self.list_paths(&mut result, None, &text).await,
                ListQuery::WatchesOf(session) => {
                    if let Some(watcher) = self.watcher_of(session).await {
                        self.list_paths(&mut result, Some(watcher), "").await;
                    }
                }
            }
            // The send fails if the query has timed out.
            let _ = reply.send(result);
        });
    }

    /// Calls `step` with 0, 1, 2 and so on, until it returns `None`. Each call returns the amount of work that it did.
    /// Whenever the work adds up to `SLICE_WORK`, this function yields to other tasks.
    async fn in_slices(&self, mut step: impl FnMut(&mut State, u32) -> Option<usize>) {
        let mut work = 0;
        for index in 0..u32::MAX {
            let Some(done) = step(&mut self.state.borrow_mut(), index) else { return };
            work += done;
            if work >= SLICE_WORK {
                work = 0;
                yield_now().await;
            }
        }
    }

    async fn list_connections(&self, result: &mut ListResult) {
        self.in_slices(|state, slot| {
            if let Some(connection) = state.connections.get_mut(slot) {
                result.reserve(CONNECTION_BYTES)?;
                let status = connection_status(connection, self.options.sessionless_timeout, |_| WallTime(0));
                let watched = state.watches.path_count_of(State::watcher(slot));
                result.connections.push((ConnectionStatus { expires: None, ..status }, watched));
            }
            state.connections.has_slot(slot).then_some(2)
        })
        .await;
    }

    async fn watcher_of(&self, session: SessionId) -> Option<Watcher> {
        let mut found = None;
        self.in_slices(|state, slot| {
            if state.connections.get_mut(slot).is_some_and(|connection| connection.session == session) {
                found = Some(State::watcher(slot));
            }
            (found.is_none() && state.connections.has_slot(slot)).then_some(1)
        })
        .await;
        found
    }

    async fn list_paths(&self, result: &mut ListResult, watcher: Option<Watcher>, text: &str) {
        let mut space = PATH_BYTES_MAX / self.shared.by_shard.len();
        self.in_slices(|state, index| {
            let (path, counts) = match watcher {
                Some(watcher) => state.watches.census_of(watcher, index)?,
                None => state.watches.census(index)?,
            };
            if counts.total() > 0 && path.contains(text) {
                let left = space.checked_sub(path.len() + PATH_OVERHEAD_BYTES);
                result.is_partial |= left.is_none();
                space = left?;
                result.reserve(path.len() + ENTRY_BYTES)?;
                result.paths.push((path.into(), counts));
            }
            Some(1 + (path.len() + counts.total() as usize) / 64)
        })
        .await;
    }
}
