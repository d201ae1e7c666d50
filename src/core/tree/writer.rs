//! Applies transactions to the newest state of the tree (Apache's `DataTree.processTxn`).
//!
//! Transactions are already validated, and they carry the resulting values, not increments. However, the tree may
//! already contain a transaction's effect. This happens when a log is replayed over an Apache snapshot, which is fuzzy
//! (taken while the tree changes). The writer therefore follows these rules:
//! - A parent's cversion and pzxid only increase.
//! - Creating a znode that already exists, or changing one that is already gone, returns an error code and leaves the
//!   tree consistent.
//! - No record can cause a panic.

use std::mem::take;
use std::sync::Arc;

use super::acl_table::{AclEntry, AclId, Interner, ReplacedAcl};
use super::defragment::{Defragmentation, Defragmenter};
use super::digest::{History, Sum, ZxidDigest};
use super::ephemeral_type::{CONTAINER_OWNER, OwnerKind, OwnerOptions, owner_of_ttl};
use super::map::{AHEAD_MAX, Heap, HeapStats, Map, SharedBytes, SharedStr, keeping_spares, release_spares};
use super::quota::{LIMITS_NAME, QUOTA_ROOT, STATS_NAME, StatsTrack, quota_subject, stats_path};
use super::recent::RecentChanges;
use super::sort::sort_paths;
use super::stat::StatPersisted;
use super::subtrees::{Subtrees, Usage};
use super::view::{Version, View};
use super::znode::{Listed, NodeOptions, Owner, SubtreeId, Znode, split_path};
use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::wire::acl::{AclList, Perms};
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::session_key::{KeyChange, SessionKey};
use crate::wire::stat::Stat;
use crate::wire::txn::{CreateKind, CreateTxn, SubTxn, Txn, TxnHeader};
use crate::wire::watch_event::EventType;

/// Limits the time that the tree spends on freeing memory at the end of a batch. When an edit replaces a map node, the
/// old node cannot be freed at once. Older versions may still need it. So after each batch, the tree examines the
/// replaced nodes and frees those that no version needs.
///
/// After a batch that replaced `n` nodes, the tree examines about `RECLAIM_MIN + 2 * n` nodes. Examining
/// `RECLAIM_MIN` nodes takes about 0.1 ms.
const RECLAIM_MIN: usize = 1024;

/// How many older versions the tree visits for each new one, on average. Every read between two pipelined writes holds a
/// version, so there can be hundreds of thousands.
const VISITS_PER_VERSION: usize = 4;

const ROOT: &str = "/";
const ZOOKEEPER: &str = "/zookeeper";
/// The znode that holds the ensemble's configuration.
const CONFIG: &str = "/zookeeper/config";

/// Tree settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The seed for the hash function of the tree's maps. Clients should not be able to guess it.
    pub hash_seed: u64,
    /// `digest.enabled`: whether to keep the digest up to date.
    pub digest_enabled: bool,
    /// The settings that decide how a znode's `ephemeralOwner` is interpreted.
    pub owners: OwnerOptions,
    /// The memory for [`RecentChanges`]. With `None`, the tree keeps none, and persistent watches do not catch up.
    pub recent_bytes_max: Option<usize>,
    /// The most data that clients can both write and read. From three quarters of it, a znode is nearly full.
    pub value_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        let owners = OwnerOptions::default();
        Self { hash_seed: 0, digest_enabled: true, owners, recent_bytes_max: None, value_bytes_max: usize::MAX }
    }
}

impl Options {
    /// A znode with this much data is nearly full.
    pub const fn value_bytes_high(&self) -> usize {
        self.value_bytes_max / 4 * 3
    }

    pub(super) fn node_options(&self) -> NodeOptions {
        NodeOptions { digest_enabled: self.digest_enabled, owners: self.owners }
    }
}

/// The result of applying a transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Applied {
    /// OK, or the reason why the transaction had no effect or only a partial effect. For an error transaction, which
    /// logs a rejected request, this is the error code in the record.
    pub err: ErrorCode,
    /// The znode's resulting stat, for operations whose reply includes one: create2, createTTL, createContainer,
    /// setData, setACL, reconfig.
    pub stat: Option<Stat>,
    /// For a multi: one result per processed operation.
    pub subs: Vec<AppliedSub>,
}

/// The result of one operation in a multi.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppliedSub {
    /// The operation's type. If the multi failed, this is [`OpCode::ERROR`] for all of its operations.
    pub op: OpCode,
    /// OK, or the reason why the operation failed. See `err` in [`Applied`].
    pub err: ErrorCode,
    /// The znode's stat after the operation. Unlike the stat in [`Applied`], this one is also set for a plain `create`.
    /// The reason is that a client's `create2` may be logged as `create` inside a multi. The reply to that `create2`
    /// still needs the stat.
    pub stat: Option<Stat>,
}

/// The watches that a change triggers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tables {
    /// Watches set by exists and getData, and persistent watches.
    Data,
    /// Watches set by getChildren, and non-recursive persistent watches.
    Child,
    /// Both kinds of watches. Data watches fire first, then child watches. A watcher that has both kinds is notified
    /// only once.
    DataThenChild,
}

/// A tree change that may trigger watches.
#[derive(Clone, Debug)]
pub struct Change {
    /// What happened.
    pub event: EventType,
    /// The path of the affected znode.
    pub path: SharedStr,
    /// The transaction that caused the change.
    pub zxid: Zxid,
    /// The ACL of the znode at `path`. For an event about changed children, that znode is the parent. A watcher
    /// receives the event only if this ACL grants it READ permission. `None` if anyone has that. Most znodes share one such
    /// ACL, whose reference count would move between the cores with each write.
    pub acl: Option<Arc<AclEntry>>,
    /// Which kinds of watches to trigger: data watches, child watches or both.
    pub tables: Tables,
    /// Bytes of data that a create or setData wrote, or 0 for other operations. Used for metrics.
    pub data_len: u32,
    /// The session whose end deleted this ephemeral znode, or [`SessionId::NONE`] for any other change. The audit log
    /// uses it.
    pub ended_session: SessionId,
}

/// The single writer of the tree. Owns its newest state, the head.
pub struct Tree {
    pub(super) head: View,
    pub(super) heap: Heap,
    pub(super) acls: Interner,
    pub(super) options: Options,
    history: History,
    pub(super) subtrees: Subtrees,
    pub(super) defragmenter: Defragmenter,
    /// The number of new versions that do not call `reclaim`, because its last call had to visit many old ones.
    reclaims_to_skip: usize,
    /// The number of retired map nodes (replaced but not yet freed) after the last `reclaim`.
    retired_before: usize,
    /// The TTL znodes that were created, and those that were deleted, since the last `take_ttl_counts`.
    ttl_counts: (u64, u64),
}

/// What the event and the quota need of a deleted znode.
struct Removed {
    path: SharedStr,
    /// See [`Change::acl`].
    acl: Option<Arc<AclEntry>>,
    bytes: usize,
}

/// The resulting stat, if any, or the reason why the transaction failed.
type Outcome = Result<Option<Stat>, ErrorCode>;

/// Whether this transaction is one step in closing a session. A session is closed in steps if it has too many
/// ephemerals for a single transaction. Each step deletes one ephemeral.
///
/// A step is a `delete` transaction without a session id. The deletion of an expired container has no session id
/// either, but its operation is `deleteContainer`.
fn is_close_step(header: &TxnHeader) -> bool {
    header.session == SessionId::NONE && header.op == OpCode::DELETE
}

impl Tree {
    /// The initial tree: the root, `/zookeeper`, and its children `quota` and `config`.
    pub fn new(options: Options) -> Self {
        let mut tree = Self::without_znodes(options);
        for path in [ROOT, ZOOKEEPER, QUOTA_ROOT, CONFIG] {
            let acl =
                if path == CONFIG { tree.acls.intern(&mut tree.head.acls, &AclList::READ_ONLY) } else { AclId::OPEN };
            // The `config` znode starts with ACL version -1, as in Apache, which creates the znode and then sets its
            // ACL with that version.
            let stat = StatPersisted { aversion: if path == CONFIG { -1 } else { 0 }, ..StatPersisted::default() };
            let znode = Znode::new(path.into(), Some(SharedBytes::from(&b""[..])), acl, stat, &options.node_options());
            assert!(!tree.add(znode), "a new tree has {path} twice");
        }
        for path in [ZOOKEEPER, QUOTA_ROOT, CONFIG] {
            tree.list_child(path.into());
        }
        tree
    }

    /// Writes the ensemble's configuration to its znode without a transaction (`ZKDatabase.initConfigInZKDatabase`).
    /// Every member does this at startup and after installing a state. `version` is the configuration version. The
    /// digest and the zxid do not change.
    pub fn set_config(&mut self, text: &[u8], version: Zxid, time: WallTime, changes: &mut Vec<Change>) {
        if self.head.znode(CONFIG).is_none() {
            // Create the missing configuration znode. It is missing if the tree came from a snapshot that did not
            // contain it.
            let acl = self.acls.intern(&mut self.head.acls, &AclList::READ_ONLY);
            let stat = StatPersisted { aversion: -1, ..StatPersisted::default() };
            let znode =
                Znode::new(CONFIG.into(), Some(SharedBytes::from(&b""[..])), acl, stat, &self.options.node_options());
            assert!(!self.add(znode), "{CONFIG} was missing a moment ago");
            self.list_child(CONFIG.into());
        }
        let set = self.set_data(CONFIG, Some(text), -1, version, time, changes);
        assert!(set.is_ok(), "{CONFIG} was there a moment ago");
    }

    pub(super) fn without_znodes(options: Options) -> Self {
        let recent = options.recent_bytes_max.map(|bytes_max| RecentChanges::new(bytes_max, Zxid::ZERO));
        Self {
            head: View::new(options.hash_seed, recent),
            heap: Heap::new(options.hash_seed),
            acls: Interner::default(),
            options,
            history: History::default(),
            subtrees: Subtrees::default(),
            defragmenter: Defragmenter::default(),
            reclaims_to_skip: 0,
            retired_before: 0,
            ttl_counts: (0, 0),
        }
    }

    /// The newest state.
    pub fn view(&self) -> &View {
        &self.head
    }

    /// The options that the tree was created with.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Whether giving the znode at `path` this ACL makes the tree larger. Znodes with equal ACLs share one entry.
    pub fn grows_by_acl(&self, path: &str, list: &AclList<'_>) -> bool {
        self.head.znode(path).is_some_and(|znode| self.acls.would_grow(&self.head.acls, znode.acl_id(), list))
    }

    /// What the last `setACL` has replaced, unless that was taken already.
    #[inline]
    pub const fn take_replaced_acl(&mut self) -> Option<ReplacedAcl> {
        self.acls.replaced.take()
    }

    /// Whether any znode since this tree was loaded has had an ACL that keeps somebody from reading it.
    pub const fn has_had_closed_acl(&self) -> bool {
        self.acls.has_had_closed
    }

    /// The paths of all containers.
    pub fn containers(&self) -> impl Iterator<Item = &SharedStr> {
        self.head.containers()
    }

    /// The numbers of TTL znodes that were created and deleted since the last call.
    pub fn take_ttl_counts(&mut self) -> (u64, u64) {
        take(&mut self.ttl_counts)
    }

    /// The paths of all znodes with a TTL.
    pub fn ttls(&self) -> impl Iterator<Item = &SharedStr> {
        self.head.ttls()
    }

    /// Earlier values of the tree digest with their zxids, oldest first. Operators use these samples to compare
    /// servers.
    pub fn digest_history(&self) -> impl Iterator<Item = ZxidDigest> {
        self.history.iter()
    }

    /// The memory used by all versions.
    pub fn heap_stats(&self) -> HeapStats {
        self.heap.stats()
    }

    /// Ends the current batch of writes, and returns the resulting tree as an immutable version.
    ///
    /// Also frees replaced map nodes that no version needs. One call examines about `RECLAIM_MIN` nodes plus twice
    /// the number that were replaced since the last time. That is enough to keep up with the writes. The limit prevents a
    /// long pause when a finished snapshot releases very many nodes at once.
    ///
    /// The average cost does not depend on the number of versions that readers hold.
    pub fn create_version(&mut self) -> Version {
        let view = self.head.share();
        let version = Version::new(view, self.heap.freeze());
        if self.reclaims_to_skip > 0 {
            self.reclaims_to_skip -= 1;
        } else if self.defragmenter.is_running() {
            // New data must not move into the pages that are being emptied.
            self.reclaim(RECLAIM_MIN);
        } else {
            keeping_spares(|| self.free_unused(RECLAIM_MIN));
        }
        version
    }

    /// Frees unused nodes. Examines `nodes_min` of them, and more if there are many versions or newly replaced nodes.
    /// Returns true if no work remains. Call this regularly, because readers also release versions when nobody writes.
    /// It also returns the blocks that were kept for the next writes.
    pub fn reclaim(&mut self, nodes_min: usize) -> bool {
        release_spares();
        self.free_unused(nodes_min)
    }

    fn free_unused(&mut self, nodes_min: usize) -> bool {
        let retired = self.heap.stats().retired_nodes.saturating_sub(self.retired_before);
        let is_all = self.heap.reclaim_some(nodes_min.saturating_add(2 * retired + self.heap.versions()));
        self.reclaims_to_skip = self.heap.versions() / VISITS_PER_VERSION;
        self.retired_before = self.heap.stats().retired_nodes;
        is_all
    }

    /// Moves znodes with about `step_bytes` of memory to new allocations, if the tree has shrunk by much. Call this
    /// regularly, after [`Self::reclaim`]. A step waits until the originals of the one before are freed.
    pub fn defragment(&mut self, step_bytes: u64) -> Defragmentation {
        self.defragmenter.step(&mut self.head, &mut self.heap, step_bytes)
    }

    /// Whether a version is still held. Dropping the tree then frees next to no memory.
    pub fn has_readers(&mut self) -> bool {
        self.heap.reclaim_some(0);
        self.heap.stats().live_versions > 0
    }

    /// Rolls back to an older version, for a leader that steps down with uncommitted writes. Runs in time linear in the
    /// number of znodes.
    ///
    /// # Panics
    /// If `to` is not an ancestor of the writer's current state.
    pub fn rewind(&mut self, to: &Version) {
        let (pin, was) = (to.pin(), &**to);
        self.subtrees.rewind(&self.head, was);
        self.heap.rewind(pin);
        self.head.nodes.rewind(&mut self.heap, pin, &was.nodes);
        self.head.owners.rewind(&mut self.heap, pin, &was.owners);
        self.head.containers.rewind(&mut self.heap, pin, &was.containers);
        self.head.ttls.rewind(&mut self.heap, pin, &was.ttls);
        self.head.acls = was.acls.clone();
        self.head.quotas.rewind(&mut self.heap, pin, &was.quotas);
        self.head.nearly_full.rewind(&mut self.heap, pin, &was.nearly_full);
        self.head.large.rewind(&mut self.heap, pin, &was.large);
        self.head.zxid = was.zxid;
        self.head.digest = was.digest;
        self.head.data_size = was.data_size;
        self.head.ephemerals = was.ephemerals;
        self.head.session_key = was.session_key;
        self.head.recent = was.recent.as_ref().map(RecentChanges::branch);
        self.acls.recount(&self.head.acls, self.head.nodes.iter().map(|znode| znode.acl_id()));
        self.history.rewind(was.zxid);
    }

    /// Applies a transaction and appends its watch events to `changes`, in Apache's order.
    ///
    /// Accepts any transaction in any state. Applying a transaction a second time changes nothing, but may return an
    /// error because the znode already exists or is gone. The tree's zxid advances even if the result is an error.
    pub fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>, changes: &mut Vec<Change>) -> Applied {
        let mut applied = Applied { err: ErrorCode::OK, stat: None, subs: Vec::new() };
        let first_change = changes.len();
        if let Txn::Multi(subs) = txn {
            self.apply_multi(header, subs, changes, &mut applied);
        } else {
            let (err, stat) = split_outcome(self.apply_one(header, txn, changes));
            (applied.err, applied.stat) = (err, stat.filter(|_| header.op != OpCode::CREATE));
        }
        self.subtrees.publish(&mut self.head.large, &mut self.heap);
        if header.zxid > self.head.zxid {
            self.head.zxid = header.zxid;
        }
        self.history.note(header.zxid, self.head.digest.utf8);
        if let Some(recent) = &mut self.head.recent {
            let open = self.head.acls.get(AclId::OPEN);
            for change in changes[first_change..].iter().filter(|change| change.tables != Tables::Child) {
                let deleted = (change.event == EventType::NodeDeleted).then(|| change.acl.as_ref().unwrap_or(open));
                recent.push(change.zxid, &change.path, deleted);
            }
        }
        applied
    }

    #[inline(never)]
    fn apply_multi(
        &mut self,
        header: &TxnHeader,
        subs: &[SubTxn<'_>],
        changes: &mut Vec<Change>,
        applied: &mut Applied,
    ) {
        applied.subs.reserve_exact(subs.len());
        let failed = subs.iter().any(|sub| sub.op == OpCode::ERROR);
        let mut behind_error = false;
        for (index, sub) in subs.iter().enumerate() {
            if index.is_multiple_of(AHEAD_MAX) {
                self.head.prefetch_multi(&subs[index..]);
            }
            if !is_of_multi(sub.op, &sub.txn) {
                // This operation is not allowed in a multi. Like Apache, skip it and all later operations, and
                // treat the multi as applied.
                break;
            }
            behind_error |= sub.op == OpCode::ERROR;
            let outcome = if failed && sub.op != OpCode::ERROR {
                Err(if behind_error { ErrorCode::RUNTIME_INCONSISTENCY } else { ErrorCode::OK })
            } else {
                self.apply_one(&TxnHeader { op: sub.op, ..*header }, &sub.txn, changes)
            };
            let op = if failed { OpCode::ERROR } else { sub.op };
            let (err, stat) = split_outcome(outcome);
            if applied.err == ErrorCode::OK {
                applied.err = err;
            }
            applied.subs.push(AppliedSub { op, err, stat });
        }
    }

    /// Replaces the recent changes of a tree that was just loaded.
    pub(crate) fn set_recent_changes(&mut self, recent: RecentChanges) {
        self.head.recent = Some(recent);
    }

    /// Notes that a change of the transaction `zxid` has come with a snapshot, so the recent changes lack it.
    #[cold]
    pub(super) fn note_gap(&mut self, zxid: Zxid) {
        if let Some(recent) = &mut self.head.recent {
            recent.note_gap(zxid);
        }
    }

    /// Applies a transaction's change to the session password key (see [`KeyChange::of_record`]). [`Self::apply`] does
    /// not change the key, so call both methods for such a transaction.
    pub fn change_session_key(&mut self, change: KeyChange) {
        self.head.session_key = match change {
            KeyChange::Set(key) => Some(key),
            KeyChange::Withdraw => self.head.session_key.map(SessionKey::withdrawn),
        };
    }

    #[inline(always)]
    fn apply_one(&mut self, header: &TxnHeader, txn: &Txn<'_>, changes: &mut Vec<Change>) -> Outcome {
        let (zxid, time) = (header.zxid, header.time);
        let outcome = match txn {
            Txn::Create(create) => {
                let owner = match create.kind {
                    CreateKind::Persistent => 0,
                    CreateKind::Ephemeral => header.session.0,
                    CreateKind::Container => CONTAINER_OWNER,
                    CreateKind::Ttl(ttl_ms) => owner_of_ttl(ttl_ms).ok_or(ErrorCode::BAD_ARGUMENTS)?,
                };
                let stat = self.create(create, owner, zxid, time, changes);
                if header.op == OpCode::CREATE && stat == Err(ErrorCode::NODE_EXISTS) {
                    // An Apache snapshot is written while the tree changes. It may therefore already contain this
                    // znode, but still have the parent's old cversion. So update that cversion even though the create
                    // failed.
                    self.raise_cversion(&create.path, create.parent_cversion, zxid);
                }
                stat.map(Some)
            }
            Txn::Delete { path } if is_close_step(header) => self.delete_in_step(path, zxid, changes).map(|()| None),
            Txn::Delete { path } => self.delete(path, zxid, changes).map(|()| None),
            Txn::SetData { path, data, version } => self.set_data(path, *data, *version, zxid, time, changes).map(Some),
            Txn::SetAcl { path, acl, version } => self.set_acl(path, acl, *version).map(Some),
            Txn::CloseSession { paths } => {
                self.close_session(header.session, paths.as_deref().unwrap_or_default(), zxid, changes);
                Ok(None)
            }
            Txn::Error { err } => return Err(*err),
            Txn::CreateSession { .. } | Txn::Check { .. } | Txn::Multi(_) => Ok(None),
        };
        outcome.inspect_err(|_| self.note_gap(zxid))
    }

    #[inline(never)]
    fn create(
        &mut self,
        create: &CreateTxn<'_>,
        owner: i64,
        zxid: Zxid,
        time: WallTime,
        changes: &mut Vec<Change>,
    ) -> Result<Stat, ErrorCode> {
        let (parent_path, name) = split_path(&create.path).ok_or_else(|| no_such_child(&create.path))?;
        let head = &mut self.head;
        let parent = head.nodes.get_mut(&mut self.heap, parent_path).ok_or(ErrorCode::NO_NODE)?;
        let path: SharedStr = (&*create.path).into();
        let was_nearly_full = parent.is_nearly_full();
        let Some(is_first) = parent.children.list(&mut self.heap, &path, name, || self.subtrees.open(parent_path))
        else {
            // The existing znode may come from a fuzzy snapshot, and its ACL may be missing from that snapshot's ACL
            // table. To repair this, give the znode the ACL that this transaction carries.
            self.replace_acl(&create.path, &create.acl);
            return Err(ErrorCode::NODE_EXISTS);
        };
        raise(parent, create.parent_cversion, zxid, &mut head.digest);
        let (parent_path, parent_acl, subtree) = (parent.path.clone(), parent.acl_id(), parent.children.subtree());
        if !was_nearly_full && parent.is_nearly_full() {
            self.list_nearly_full(parent_path.clone());
        }

        let acl = self.acls.intern(&mut self.head.acls, &create.acl);
        let stat = StatPersisted {
            czxid: zxid,
            mzxid: zxid,
            ctime: time,
            mtime: time,
            pzxid: zxid,
            ephemeral_owner: owner,
            ..StatPersisted::default()
        };
        let data = create.data.map(SharedBytes::from);
        let znode = Znode::new(path.clone(), data, acl, stat, &self.options.node_options());
        let stat = znode.stat();
        assert!(!self.add(znode), "creating {path} replaced an existing znode");
        self.count_child(&parent_path, subtree, is_first, Usage::of_znode(&path, stat.data_length as usize));
        if stat.data_length as usize >= self.options.value_bytes_high() {
            self.list_nearly_full(path.clone());
        }

        if let Some(subject) = quota_subject(&parent_path) {
            match name {
                LIMITS_NAME => self.list_quota(subject),
                STATS_NAME => self.recount_quota(subject),
                _ => {}
            }
        }
        self.count_usage(&path, 1, stat.data_length.into());

        changes.push(Change {
            data_len: stat.data_length.unsigned_abs(),
            ..self.change(EventType::NodeCreated, path, zxid, acl, Tables::Data)
        });
        changes.push(self.change(EventType::NodeChildrenChanged, parent_path, zxid, parent_acl, Tables::Child));
        Ok(stat)
    }

    pub(super) fn delete(&mut self, path: &str, zxid: Zxid, changes: &mut Vec<Change>) -> Result<(), ErrorCode> {
        let (parent_path, name) = split_path(path).ok_or_else(|| no_such_child(path))?;
        let head = &mut self.head;
        // Update the parent's pzxid even if the child is already missing. This can happen when the log is replayed on
        // top of one of Apache's fuzzy snapshots. Such a snapshot may have saved the parent before this delete, and
        // looked for the child only after it.
        let parent = head.nodes.get_mut(&mut self.heap, parent_path).ok_or(ErrorCode::NO_NODE)?;
        if zxid > parent.persisted().pzxid {
            parent.set_stat(StatPersisted { pzxid: zxid, ..parent.persisted() }, &mut head.digest);
        }
        let was_nearly_full = parent.is_nearly_full();
        let subtree = parent.children.unlist(&mut self.heap, name).ok_or(ErrorCode::NO_NODE)?;
        let (parent_path, parent_acl) = (parent.path.clone(), parent.acl_id());
        if was_nearly_full && !parent.is_nearly_full() && parent.data_len() < self.options.value_bytes_high() {
            head.nearly_full.remove(&mut self.heap, &*parent_path);
        }

        let Removed { path, acl, bytes } = self.remove(path, subtree).unwrap_or_else(|| {
            self.remove_below(path);
            self.remove(path, subtree).expect("its children were just removed")
        });
        if let (LIMITS_NAME, Some(subject)) = (name, quota_subject(&parent_path)) {
            self.head.quotas.remove(&mut self.heap, subject);
        }
        self.count_usage(&path, -1, -(bytes as i64));

        let (event, ended_session) = (EventType::NodeDeleted, SessionId::NONE);
        changes.push(Change { event, path, zxid, acl, tables: Tables::DataThenChild, data_len: 0, ended_session });
        changes.push(self.change(EventType::NodeChildrenChanged, parent_path, zxid, parent_acl, Tables::Child));
        Ok(())
    }

    // A call would return the stat in memory, and copying it from there stalls each write.
    #[inline(always)]
    fn set_data(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        version: i32,
        zxid: Zxid,
        time: WallTime,
        changes: &mut Vec<Change>,
    ) -> Result<Stat, ErrorCode> {
        let head = &mut self.head;
        let place = head.nodes.place(&self.heap, path);
        let before = place.entry().ok_or(ErrorCode::NO_NODE)?;
        let bytes_before = before.data_len();
        head.digest = head.digest.wrapping_sub(before.digest());
        let stat = StatPersisted { mtime: time, mzxid: zxid, version, ..before.persisted() };
        let znode = place.into_mut(&mut self.heap, Znode::copy_without_data).expect("the place has an entry");
        znode.set_data(data, stat);
        head.digest = head.digest.wrapping_add(znode.digest());
        head.data_size = head.data_size - bytes_before as u64 + znode.data_len() as u64;
        let (path, stat, acl) = (znode.path.clone(), znode.stat(), znode.acl_id());
        if bytes_before.max(stat.data_length as usize) >= self.options.value_bytes_high() {
            self.note_large_value(&path);
        }
        self.subtrees.resize(&self.head, &path, bytes_before, stat.data_length as usize);
        self.count_usage(&path, 0, i64::from(stat.data_length) - bytes_before as i64);
        changes.push(Change {
            data_len: stat.data_length.unsigned_abs(),
            ..self.change(EventType::NodeDataChanged, path, zxid, acl, Tables::Data)
        });
        Ok(stat)
    }

    fn set_acl(&mut self, path: &str, list: &AclList<'_>, version: i32) -> Result<Stat, ErrorCode> {
        if !self.replace_acl(path, list) {
            return Err(ErrorCode::NO_NODE);
        }
        let head = &mut self.head;
        let znode = head.nodes.get_mut(&mut self.heap, path).expect("replace_acl found the znode");
        znode.set_stat(StatPersisted { aversion: version, ..znode.persisted() }, &mut head.digest);
        Ok(znode.stat())
    }

    /// Removes and returns the ephemeral paths of a closing session. They are sorted, so that watchers and replicas see
    /// the same order with any hash seed. The caller must then [delete](Self::delete) the znodes.
    pub(super) fn take_ephemerals(&mut self, session: SessionId) -> Vec<SharedStr> {
        let head = &mut self.head;
        let Some(owner) = head.owners.get(head.seed, &session) else { return Vec::new() };
        let paths = sort_paths(owner.paths.iter().map(|path| path.0.clone()).collect());
        head.owners.remove(&mut self.heap, &session);
        paths
    }

    /// Inserts a znode and updates the tree-wide totals, but not the parent's child map. Returns true if the path
    /// already existed, which is a bug and leaves the tree inconsistent.
    #[must_use]
    pub(super) fn add(&mut self, znode: Znode) -> bool {
        let head = &mut self.head;
        let path = &znode.path;
        head.digest = head.digest.wrapping_add(znode.digest());
        head.data_size += size_of_znode(&znode);
        let kind = znode.kind();
        let owner = znode.persisted().ephemeral_owner;
        if kind != OwnerKind::Persistent {
            let path = path.clone();
            self.ttl_counts.0 += u64::from(kind == OwnerKind::Ttl);
            self.list_by_owner(kind, owner, path);
        }
        self.head.nodes.insert(&mut self.heap, znode)
    }

    /// Adds an ephemeral, container or TTL znode to the index for its kind.
    pub(super) fn list_by_owner(&mut self, kind: OwnerKind, owner: i64, path: SharedStr) {
        let head = &mut self.head;
        match kind {
            OwnerKind::Persistent => {}
            OwnerKind::Container => drop(head.containers.insert(&mut self.heap, Listed(path))),
            OwnerKind::Ttl => drop(head.ttls.insert(&mut self.heap, Listed(path))),
            OwnerKind::Ephemeral => {
                let session = SessionId(owner);
                if head.owners.get(head.seed, &session).is_none() {
                    head.owners.insert(&mut self.heap, Owner { session, paths: Map::new() });
                }
                let owner = head.owners.get_mut(&mut self.heap, &session).expect("inserted above if missing");
                owner.paths.insert(&mut self.heap, Listed(path));
                head.ephemerals += 1;
            }
        }
    }

    /// Removes a znode, or returns `None` if it has children. The caller must already have removed it from its parent's
    /// child map.
    ///
    /// Also subtracts the znode from its parent's totals (the number and size of the parent's descendants). `subtree`
    /// is the id of these totals.
    fn remove(&mut self, path: &str, subtree: SubtreeId) -> Option<Removed> {
        let head = &mut self.head;
        let place = head.nodes.place(&self.heap, path);
        let znode = place.entry().unwrap_or_else(|| panic!("{path} is listed as a child but does not exist"));
        if !znode.children.is_empty() {
            return None;
        }
        head.digest = head.digest.wrapping_sub(znode.digest());
        head.data_size -= size_of_znode(znode);
        self.subtrees.remove(subtree, Usage::of_znode(path, znode.data_len()));
        let acl = znode.acl_id();
        let removed =
            Removed { path: znode.path.clone(), acl: unless_public(head.acls.get(acl)), bytes: znode.data_len() };
        match znode.kind() {
            OwnerKind::Persistent => {}
            OwnerKind::Container => drop(head.containers.remove(&mut self.heap, path)),
            OwnerKind::Ttl => self.ttl_counts.1 += u64::from(head.ttls.remove(&mut self.heap, path)),
            OwnerKind::Ephemeral => {
                let session = SessionId(znode.persisted().ephemeral_owner);
                // If the session is closing, `take_ephemerals` may already have removed its entry from `owners`.
                if let Some(owner) = head.owners.get_mut(&mut self.heap, &session) {
                    owner.paths.remove(&mut self.heap, path);
                    if owner.paths.is_empty() {
                        head.owners.remove(&mut self.heap, &session);
                    }
                }
                head.ephemerals -= 1;
            }
        }
        if !head.nearly_full.is_empty() {
            head.nearly_full.remove(&mut self.heap, path);
        }
        place.remove(&mut self.heap);
        self.acls.release(&mut head.acls, acl);
        Some(removed)
    }

    /// Removes all descendants of a znode that is being deleted. This is needed only while a log is replayed over a
    /// fuzzy snapshot. Suppose that a client deleted `/a`, and later created `/a` again with children. The snapshot may
    /// already hold the new `/a`, so the replayed deletion finds children. Removing them is safe, because later
    /// transactions in the log create them again.
    #[cold]
    fn remove_below(&mut self, path: &str) {
        let mut below = Vec::new();
        self.head.descend(path, |znode| below.push(znode.path.clone()));
        // Parents were collected first, so reverse order removes children first.
        for path in below[1..].iter().rev() {
            let (parent, name) = split_path(path).expect("a path below another has a parent");
            let parent = self.head.nodes.get_mut(&mut self.heap, parent).expect("children are removed before parents");
            let subtree = parent.children.unlist(&mut self.heap, name).expect("the child is in its parent's list");
            self.remove(path, subtree).expect("children are removed before parents");
        }
    }

    /// Adds the znode at `path` to its parent's children. Use this only for a znode with empty data, because the
    /// ancestors' totals count its data as 0 bytes. Does nothing if the parent does not exist.
    fn list_child(&mut self, path: SharedStr) {
        let Some((parent_path, name)) = split_path(&path) else { return };
        let Some(parent) = self.head.nodes.get_mut(&mut self.heap, parent_path) else { return };
        let listed = parent.children.list(&mut self.heap, &path, name, || self.subtrees.open(parent_path));
        let is_first = listed.expect("the child was missing");
        let subtree = parent.children.subtree();
        self.count_child(parent_path, subtree, is_first, Usage::of_znode(&path, 0));
        self.subtrees.publish(&mut self.head.large, &mut self.heap);
    }

    /// Updates the totals of all ancestors after a child was created. A znode's *total* holds the number and size of
    /// its descendants.
    ///
    /// `subtree` identifies the parent's total. `is_first` is true if the parent had no children before. The parent's
    /// total is then new, so this function first links it to the grandparent's total.
    fn count_child(&mut self, parent_path: &str, subtree: SubtreeId, is_first: bool, child: Usage) {
        if is_first {
            self.subtrees.link(&self.head, subtree, parent_path);
        }
        self.subtrees.add(subtree, child);
    }

    /// Replaces a znode's ACL. Returns false if the znode does not exist.
    fn replace_acl(&mut self, path: &str, list: &AclList<'_>) -> bool {
        let head = &mut self.head;
        let Some(before) = head.znode(path).map(|znode| znode.acl_id()) else { return false };
        let closed = Some(head.acl(before)).filter(|acl| !acl.anyone.intersects(Perms::READ)).cloned();
        let after = self.acls.intern(&mut head.acls, list);
        self.acls.release(&mut head.acls, before);
        if after != before {
            let znode = head.nodes.get_mut(&mut self.heap, path).expect("the znode was just looked up");
            znode.set_acl(after);
            // A filtered list depends on the children's ACLs, so the child's entry must count as changed.
            let path = znode.path.clone();
            if let Some(parent) = split_path(&path).and_then(|(parent, _)| head.nodes.get_mut(&mut self.heap, parent)) {
                parent.children.replace_path(&mut self.heap, &path);
            }
            self.acls.replaced = Some(ReplacedAcl { path, acl: closed });
        }
        true
    }

    /// Updates the parent when a replayed create finds that `child` already exists (Apache's `setCversionPzxid`).
    /// Raises the parent's cversion and pzxid to the values that the create would have set.
    fn raise_cversion(&mut self, child: &str, cversion: i32, zxid: Zxid) {
        let head = &mut self.head;
        let Some((parent, _)) = split_path(child) else { return };
        let Some(parent) = head.nodes.get_mut(&mut self.heap, parent) else { return };
        raise(parent, cversion, zxid, &mut head.digest);
        if parent.is_nearly_full() {
            let path = parent.path.clone();
            self.list_nearly_full(path);
        }
    }

    /// Updates the index of nearly full znodes for one whose data is large, or was so before.
    #[cold]
    fn note_large_value(&mut self, path: &SharedStr) {
        let znode = self.head.znode(path).expect("its data was just set");
        if znode.is_nearly_full() || znode.data_len() >= self.options.value_bytes_high() {
            self.list_nearly_full(path.clone());
        } else {
            self.head.nearly_full.remove(&mut self.heap, path);
        }
    }

    /// Adds a znode to the index of nearly full ones, unless it is there.
    pub(super) fn list_nearly_full(&mut self, path: SharedStr) {
        if self.head.nearly_full.get(self.head.seed, &*path).is_none() {
            self.head.nearly_full.insert(&mut self.heap, Listed(path));
        }
    }

    /// Adds `count` znodes and `bytes` bytes to the usage of the nearest quota that covers `path`. Both may be
    /// negative.
    #[inline(always)]
    fn count_usage(&mut self, path: &str, count: i64, bytes: i64) {
        if !self.head.quotas.is_empty() {
            self.add_to_quota(path, count, bytes);
        }
    }

    fn add_to_quota(&mut self, path: &str, count: i64, bytes: i64) {
        if let Some(subject) = self.head.quota_for(path) {
            let stats_path = stats_path(subject);
            let Some(znode) = self.head.znode(&stats_path) else { return };
            let mut usage = StatsTrack::parse(znode.data().unwrap_or_default());
            usage.add(count, bytes);
            let usage = usage.to_string();
            self.write_usage(&stats_path, &usage);
        }
    }

    /// Recomputes the usage of a quota (`updateQuotaForPath`).
    pub(super) fn recount_quota(&mut self, subject: &str) {
        let usage = self.subtrees.usage(&self.head, subject);
        let (count, bytes) = (i64::from(usage.znodes), usage.bytes as i64);
        self.write_usage(&stats_path(subject), &StatsTrack::of_usage(count, bytes).to_string());
    }

    /// Registers the quota of the znode `subject` and computes its usage. Called while a snapshot is being loaded.
    pub(super) fn load_quota(&mut self, subject: &str) {
        self.recount_quota(subject);
        self.list_quota(subject);
    }

    fn list_quota(&mut self, subject: &str) {
        if self.head.quotas.get(self.head.seed, subject).is_none() {
            self.head.quotas.insert(&mut self.heap, Listed(subject.into()));
        }
    }

    /// Writes the usage of a quota to its stats znode. As in Apache, this triggers no watch, and changes neither the
    /// znode's version nor the tree's digest.
    fn write_usage(&mut self, stats_path: &str, usage: &str) {
        let head = &mut self.head;
        let Some(znode) = head.nodes.get_mut(&mut self.heap, stats_path) else { return };
        let before = znode.data_len();
        znode.set_data(Some(usage.as_bytes()), znode.persisted());
        head.data_size = head.data_size - before as u64 + usage.len() as u64;
        self.subtrees.resize(&self.head, stats_path, before, usage.len());
    }

    /// Sets the reference count of each ACL and drops the unused ACLs. Called at the end of a load, because the loader
    /// interns all ACLs of the snapshot before it knows which znodes use them.
    pub(super) fn count_acls(&mut self, znodes: impl Iterator<Item = (AclId, u64)>) {
        let head = &mut self.head;
        self.acls.recount_by(&head.acls, znodes);
        self.acls.purge(&mut head.acls);
    }

    fn change(&self, event: EventType, path: SharedStr, zxid: Zxid, acl: AclId, tables: Tables) -> Change {
        Change {
            event,
            path,
            zxid,
            acl: unless_public(self.head.acl(acl)),
            tables,
            data_len: 0,
            ended_session: SessionId::NONE,
        }
    }
}

impl Drop for Tree {
    /// Frees the tree. If versions are still held, the last of them does that.
    fn drop(&mut self) {
        release_spares();
        let View { nodes, owners, containers, ttls, quotas, nearly_full, large, .. } = &mut self.head;
        let (mut nodes, mut owners, mut large) = (take(nodes), take(owners), take(large));
        let mut lists = [containers, ttls, quotas, nearly_full].map(take);
        self.heap.clear_when_unused(move |heap| {
            nodes.clear(heap);
            owners.clear(heap);
            large.clear(heap);
            lists.iter_mut().for_each(|list| list.clear(heap));
        });
    }
}

/// See [`Change::acl`].
fn unless_public(acl: &Arc<AclEntry>) -> Option<Arc<AclEntry>> {
    (!acl.anyone.intersects(Perms::READ)).then(|| Arc::clone(acl))
}

/// Updates a parent's cversion and pzxid after a child was created. Does nothing unless the new cversion is higher than
/// the parent's.
fn raise(parent: &mut Znode, cversion: i32, zxid: Zxid, digest: &mut Sum) {
    let stat = parent.persisted();
    let cversion = if cversion == -1 { stat.cversion.wrapping_add(1) } else { cversion };
    if cversion > stat.cversion {
        parent.set_stat(StatPersisted { cversion, pzxid: zxid, ..stat }, digest);
    }
}

/// The size of a znode: the length of its path plus the length of its data. As in Java, the path is measured in UTF-16
/// units.
pub(super) fn size_of_znode(znode: &Znode) -> u64 {
    let path = if znode.has_ascii_path() { znode.path.len() } else { znode.path.encode_utf16().count() };
    (path + znode.data_len()) as u64
}

/// Whether Apache accepts this operation inside a multi.
fn is_of_multi(op: OpCode, txn: &Txn<'_>) -> bool {
    match txn {
        Txn::Create(_) | Txn::Delete { .. } | Txn::Check { .. } | Txn::Error { .. } => true,
        Txn::SetData { .. } => op == OpCode::SET_DATA,
        Txn::CreateSession { .. } | Txn::CloseSession { .. } | Txn::SetAcl { .. } | Txn::Multi(_) => false,
    }
}

/// The error for a create or delete whose path has no parent, such as the root. The error need not match Apache's,
/// because a request with such a path is rejected before it reaches the tree.
fn no_such_child(path: &str) -> ErrorCode {
    if path == ROOT { ErrorCode::BAD_ARGUMENTS } else { ErrorCode::NO_NODE }
}

fn split_outcome(outcome: Outcome) -> (ErrorCode, Option<Stat>) {
    match outcome {
        Ok(stat) => (ErrorCode::OK, stat),
        Err(err) => (err, None),
    }
}
