//! Deletes the ephemerals of a closed session. One transaction may delete hundreds of thousands.
//!
//! Cache misses dominate the cost, because each znode, its path and its entries in three maps are scattered in memory.
//! The code reduces these misses in three ways.
//!
//! First, it removes the session's whole list of ephemerals in one step, instead of path by path. Second, to sort the
//! paths, it copies eight bytes of each path into one array. Most comparisons need only those bytes and do not read the
//! paths. Third, it [prefetches](super::View::prefetch) the data for the next deletions.

use std::ops::Deref;

use super::map::AHEAD_MAX;
use super::writer::{Change, Tree};
use super::znode::Znode;
use crate::ids::{SessionId, Zxid};
use crate::wire::error_code::ErrorCode;

impl Tree {
    /// Deletes the znodes that the `closeSession` transaction lists, and then the session's remaining ephemerals.
    pub(super) fn close_session(
        &mut self,
        session: SessionId,
        listed: &[impl Deref<Target = str>],
        zxid: Zxid,
        changes: &mut Vec<Change>,
    ) {
        self.delete_all(listed, session, zxid, changes);
        let left = self.take_ephemerals(session);
        self.delete_all(&left, session, zxid, changes);
    }

    /// Deletes znodes in the given order and ignores missing ones.
    fn delete_all(
        &mut self,
        paths: &[impl Deref<Target = str>],
        session: SessionId,
        zxid: Zxid,
        changes: &mut Vec<Change>,
    ) {
        changes.reserve(2 * paths.len());
        for together in paths.chunks(AHEAD_MAX) {
            // Prefetch only for a full chunk of `AHEAD_MAX` paths. For fewer paths it does not pay off.
            if let Some(together) = together.first_chunk::<AHEAD_MAX>() {
                self.head.prefetch_siblings(&together.each_ref().map(|path| path.as_bytes()));
            }
            for path in together {
                if self.delete_ephemeral(path, session, zxid, changes).is_err() {
                    self.note_gap(zxid);
                }
            }
        }
    }

    /// Deletes one ephemeral znode of a session whose close is split into several transactions. These transactions do
    /// not carry the session id, so the resulting `Change` takes it from the znode's `ephemeralOwner`.
    pub(super) fn delete_in_step(
        &mut self,
        path: &str,
        zxid: Zxid,
        changes: &mut Vec<Change>,
    ) -> Result<(), ErrorCode> {
        let owner = self.head.znode(path).and_then(Znode::owner).unwrap_or(SessionId::NONE);
        self.delete_ephemeral(path, owner, zxid, changes)
    }

    fn delete_ephemeral(
        &mut self,
        path: &str,
        owner: SessionId,
        zxid: Zxid,
        changes: &mut Vec<Change>,
    ) -> Result<(), ErrorCode> {
        let deletion = changes.len();
        self.delete(path, zxid, changes)?;
        changes[deletion].ended_session = owner;
        Ok(())
    }
}
