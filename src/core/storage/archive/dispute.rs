//! A running server's word that a timeline has writes which it did not make.
//!
//! A copy of a server can add to the archive while the original is idle, and nothing in the objects tells the two apart.
//! Only the original can notice that. It cannot know which of them is the copy, so it makes a restore ask the operator.
//!
//! A dispute is the name of an empty object: the zxid up to which the server shares the timeline.

use super::error::{ArchiveError, Dispute};
use super::format::zxid_of;
use super::store::{Store, StoreError};
use super::timeline::Timeline;
use crate::ids::Zxid;

impl Dispute {
    pub(super) fn object(self) -> String {
        format!("{}/dispute/{:016x}", self.timeline, self.shared.0)
    }

    pub(super) fn record(self, store: &dyn Store) -> Result<(), StoreError> {
        store.mark(&self.object())
    }
}

impl Timeline {
    pub(super) fn disputes(&self, store: &dyn Store) -> Result<Vec<Dispute>, StoreError> {
        let entries = store.list(&format!("{}/dispute", self.number))?;
        let zxids = entries.iter().filter_map(|entry| zxid_of(&entry.name));
        Ok(zxids.map(|shared| Dispute { timeline: self.number, shared }).collect())
    }

    /// Checks that no server has disputed the state at `zxid`.
    ///
    /// # Errors
    /// If one has, or the store fails.
    pub fn check_undisputed(&self, store: &dyn Store, zxid: Zxid) -> Result<(), ArchiveError> {
        let first = self.disputes(store)?.into_iter().min_by_key(|dispute| dispute.shared);
        first.filter(|dispute| dispute.shared < zxid).map_or(Ok(()), |dispute| Err(ArchiveError::Disputed(dispute)))
    }
}
