//! Determines which clients are notified of a tree change.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::acl::{self, CheckCache, FEW_IDENTITIES};
use super::auth;
use crate::tree::{self, AclEntry, Change};
use crate::watch::{Tables, WatchTable, Watcher};
use crate::wire::acl::{Id, Perms};

/// Calls `notify` for each watcher that `change` triggers, and removes the triggered one-shot watches. Returns the
/// number of watches visited. This function checks no permissions: use [`may_notify`] to decide whether a client is
/// actually notified.
pub fn fire(watches: &mut WatchTable, change: &Change, notify: impl FnMut(Watcher)) -> usize {
    watches.fire(change.event, &change.path, tables_of(change), notify)
}

/// The kinds of watches (data, child or both) that a change triggers.
pub const fn tables_of(change: &Change) -> Tables {
    match change.tables {
        tree::Tables::Data => Tables::Data,
        tree::Tables::Child => Tables::Child,
        tree::Tables::DataThenChild => Tables::DataThenChild,
    }
}

/// Whether a client with these identities may be notified of a change. The client needs READ permission on the znode
/// (CVE-2024-23944). A one-shot watch is consumed even if the client is not notified. For a recursive watch, the shard
/// also checks the znodes above.
pub fn may_notify(change: &Change, identities: &[Id<'_>], options: &auth::Options) -> bool {
    change.acl.as_ref().is_none_or(|acl| acl_allows_event(acl, identities, options))
}

/// Like [`may_notify`], for a caller that has kept only the change's [ACL](Change::acl).
#[inline]
pub fn acl_allows_event(acl: &AclEntry, identities: &[Id<'_>], options: &auth::Options) -> bool {
    acl::check(acl, Perms::READ, identities, options).is_ok()
}

/// A cache for the results of [`acl_allows_event`]. Results are
/// cached only for clients with many identities.
#[derive(Default)]
pub struct AclCache(BTreeMap<Watcher, CheckCache>);

impl AclCache {
    /// Whether `watcher` may read a znode with this ACL. Results are cached per watcher, so every call for the same
    /// watcher must pass the same `identities`.
    pub fn check(
        &mut self,
        watcher: Watcher,
        acl: &Arc<AclEntry>,
        identities: &[Id<'_>],
        options: &auth::Options,
    ) -> bool {
        if identities.len() <= FEW_IDENTITIES {
            return acl_allows_event(acl, identities, options);
        }
        self.0.entry(watcher).or_default().check(acl, Perms::READ, identities, options).is_ok()
    }
}
