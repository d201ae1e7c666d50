//! An undo journal, which lets a leader roll back uncommitted changes to its sessions. Each entry holds the state that
//! a session had before one uncommitted transaction. A rollback takes time proportional to the number of entries that
//! it undoes. The journal can also reconstruct the sessions as they were at any zxid since the last commit.

use std::collections::{BTreeMap, VecDeque};

use super::Session;
use crate::ids::{SessionId, Zxid};

/// The undo entries, in transaction order. Their number is bounded, because the replica limits uncommitted proposals.
#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    entries: VecDeque<Entry>,
    /// Entries up to this zxid have been dropped.
    forgotten: Zxid,
}

#[derive(Clone, Debug)]
struct Entry {
    zxid: Zxid,
    id: SessionId,
    /// The session's state before the transaction, or `None` if the session did not exist yet.
    before: Option<Session>,
}

impl Journal {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn push(&mut self, zxid: Zxid, id: SessionId, before: Option<Session>) {
        let newest = self.entries.back().map_or(self.forgotten, |entry| entry.zxid);
        assert!(newest <= zxid, "transaction {zxid} changes the sessions out of order, after {newest}");
        self.entries.push_back(Entry { zxid, id, before });
    }

    /// Drops the entries up to and including `zxid`.
    pub(super) fn forget_through(&mut self, zxid: Zxid) {
        while self.entries.front().is_some_and(|entry| entry.zxid <= zxid) {
            let entry = self.entries.pop_front().expect("the journal is not empty");
            self.forgotten = entry.zxid;
        }
    }

    /// Removes and returns the newest entry if it is after `zxid`.
    pub(super) fn pop_after(&mut self, zxid: Zxid) -> Option<(SessionId, Option<Session>)> {
        assert!(self.forgotten <= zxid, "the session changes of {} are committed and cannot be undone", self.forgotten);
        let entry = self.entries.pop_back_if(|entry| entry.zxid > zxid)?;
        Some((entry.id, entry.before))
    }

    /// Finds the sessions that were changed by transactions after `zxid`, and returns the state that each had at
    /// `zxid`.
    pub(super) fn before_all_after(&self, zxid: Zxid) -> BTreeMap<SessionId, Option<Session>> {
        assert!(self.forgotten <= zxid, "the sessions at {zxid} are forgotten: {} is committed", self.forgotten);
        // `collect` keeps the last value for each key. Iterate backwards, so that it keeps each session's oldest entry.
        self.entries.iter().rev().take_while(|entry| entry.zxid > zxid).map(|entry| (entry.id, entry.before)).collect()
    }
}
