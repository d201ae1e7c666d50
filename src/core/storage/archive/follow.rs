//! What a reader needs to keep up with an archive that is being written.

use std::collections::BTreeMap;

use super::error::ArchiveError;
use super::format::{Kind, log_name};
use super::store::Store;
use super::timeline::Timeline;
use crate::ids::Zxid;
use crate::storage::recovery::Applied;
use crate::tree::{AclId, Loader, Tree};

impl Timeline {
    /// Adds the log objects that were written since, without a listing. It forgets those that end at or before `read`.
    ///
    /// # Errors
    /// If the store fails, or a new object is damaged or does not continue the last one.
    pub fn catch_up(&mut self, store: &dyn Store, read: Zxid) -> Result<(), ArchiveError> {
        if let Some(damage) = &self.damage {
            return Err(damage.clone());
        }
        let tip = self.tip;
        let mut longer = self.clone();
        longer.follow(store)?;
        if longer.tip != tip && self.read_link(store, tip.last.zxid)?.previous != tip.crc {
            let name = log_name(self.number, tip.last.zxid);
            return Err(ArchiveError::damaged(&name, "it does not continue the object before it"));
        }
        longer.log.drain(..longer.log.partition_point(|listed| listed.before <= read).saturating_sub(1));
        *self = longer;
        self.lost_end().map_or(Ok(()), Err)
    }

    /// Checks that the store still has the last object. Otherwise [`Self::catch_up`] would wait forever.
    ///
    /// # Errors
    /// If it is gone or another one, or the store fails.
    pub fn check_end(&self, store: &dyn Store) -> Result<(), ArchiveError> {
        let found = match self.tip.kind {
            Kind::Start => Self::read_start(store, self.number)?,
            _ => self.read_link(store, self.tip.before)?,
        };
        let object = log_name(self.number, self.tip.before);
        if found == self.tip { Ok(()) } else { Err(ArchiveError::Missing { object }) }
    }
}

/// A tree that takes the records of a timeline as a restore would. It keeps no sessions from before its first record.
pub struct Replayed(Applied);

impl Replayed {
    /// Begins with a state that was loaded.
    pub fn new(tree: Tree) -> Self {
        Self(Applied::new(tree, BTreeMap::new()))
    }

    /// Applies the next record.
    ///
    /// # Errors
    /// If it is no transaction.
    pub fn record(&mut self, zxid: Zxid, payload: &[u8]) -> Result<(), ArchiveError> {
        self.0.record(zxid, payload).map_err(|what| ArchiveError::damaged(&format!("transaction {zxid}"), what))
    }

    /// Frees the parts of the tree that the records have replaced.
    pub fn reclaim(&mut self) {
        self.0.tree.create_version();
    }

    /// How often the tree's digest has differed from that in a transaction since the last call, and the first such zxid.
    pub fn take_digest_mismatches(&mut self) -> (u64, Option<Zxid>) {
        std::mem::take(&mut self.0.digest_mismatches)
    }

    /// The tree that a snapshot of the present state would give.
    ///
    /// # Panics
    /// If the tree is inconsistent.
    pub fn copy(&self) -> Tree {
        let view = self.0.tree.view();
        let mut loader = Loader::new(*self.0.tree.options());
        let acls = view.saved_acls();
        let ids: BTreeMap<_, _> = acls.iter().map(|(id, acl)| (*id, loader.insert_acl(&acl.list))).collect();
        let mut part = loader.part();
        part.reserve(view.node_count());
        for znode in view.iter() {
            let acl = ids.get(&znode.acl_id()).copied().unwrap_or(AclId::OPEN);
            part.add(znode.path(), znode.data(), acl, znode.persisted());
        }
        loader.insert_part(part).and_then(|()| loader.finish_load(view.zxid())).expect("the znodes form a tree")
    }
}
