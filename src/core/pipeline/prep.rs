//! Validates a request and turns it into a transaction or an error (Apache's `PrepRequestProcessor.pRequest2Txn`).
//!
//! A [`Prep`] reads the newest state of the tree and never modifies it. The checks run in the same order as Apache's,
//! because the order determines which error a client sees.
//!
//! An operation in a multi must see the effects of earlier operations. Those effects are kept in a small temporary
//! overlay of pending znodes, not in the tree. So even a multi that fails at its last operation leaves the tree
//! unchanged.

mod counter;
mod keeper;

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::sync::Arc;

use foldhash::fast::FixedState;

pub use self::counter::COUNTING_CHILD;
use self::keeper::Descendants;
pub(super) use self::keeper::descendants_bytes_max;
pub use self::keeper::multi_cost;
use super::acl::CheckCache;
use super::limit::Limit;
use super::path::CONFIG_PATH;
use super::{Options, acl, path, quota};
use crate::ids::SessionId;
use crate::tree::ephemeral_type::{OwnerKind, TTL_MAX_MS};
use crate::tree::{AclEntry, AclId, View};
use crate::wire::acl::{AclList, Id, Perms};
use crate::wire::create_mode::CreateMode;
use crate::wire::error_code::ErrorCode;
use crate::wire::keeper::KeeperWrite;
use crate::wire::multi::MultiOp;
use crate::wire::op::OpCode;
use crate::wire::path::is_valid as is_valid_path;
use crate::wire::request::{CreateRequest, PathVersionRequest, SameZnode, SetAclRequest, SetDataRequest};
use crate::wire::txn::{CreateKind, CreateTxn, SubTxn, Txn};

/// The overlay of a multi begins with space for this many parents.
const PARENTS_EXPECTED_MAX: usize = 16;

/// The results of the session checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SessionState {
    /// The result of the check that applies to every write (Apache's `checkSession`).
    pub(super) any: Result<(), ErrorCode>,
    /// The result of the check for a write that creates an ephemeral znode. Such a write needs a global session
    /// (`checkGlobalSession`).
    pub(super) global: Result<(), ErrorCode>,
}

impl SessionState {
    /// Creates a state in which `any` and `global` hold the same result.
    pub(super) const fn of(any: Result<(), ErrorCode>) -> Self {
        Self { any, global: any }
    }
}

/// A multi that fails.
pub(super) struct FailedMulti<'a> {
    /// The operations before the failed one. Apache logs them although they are not applied.
    pub(super) before: Vec<SubTxn<'a>>,
    /// The error of the failed operation.
    pub(super) err: ErrorCode,
}

/// The state of a znode that an earlier operation of the multi changed.
#[derive(Clone, Debug)]
struct Pending {
    /// Whether this multi has created the znode. A znode of the tree with the same path is then another one.
    is_new: bool,
    version: i32,
    cversion: i32,
    kind: OwnerKind,
    children: usize,
    data_len: usize,
    acl: Arc<AclEntry>,
}

/// The state of a znode, as the current operation sees it. It normally comes from the tree. If an earlier operation of
/// the same multi changed the znode, it comes from that znode's `Pending` instead.
struct ZnodeState<'a> {
    is_new: bool,
    version: i32,
    cversion: i32,
    kind: OwnerKind,
    children: usize,
    data_len: usize,
    acl: &'a Arc<AclEntry>,
}

impl ZnodeState<'_> {
    fn to_pending(&self) -> Pending {
        Pending {
            is_new: self.is_new,
            version: self.version,
            cversion: self.cversion,
            kind: self.kind,
            children: self.children,
            data_len: self.data_len,
            acl: Arc::clone(self.acl),
        }
    }
}

/// What the earlier operations of a multi have changed.
struct Overlay {
    /// The znodes by path. A deleted znode maps to `None`.
    znodes: HashMap<String, Option<Pending>, FixedState>,
    /// The same paths in order, so that a recursive delete finds those of its subtree. Paths are added only while one of
    /// those remains to be prepared.
    sorted: BTreeSet<String>,
    recursive_deletes_left: usize,
}

/// Prepares the operations of one request.
pub(super) struct Prep<'p> {
    view: &'p View,
    options: &'p Options,
    identities: &'p [Id<'static>],
    session: SessionId,
    /// The results of the session checks, which run once per request. A failed session check is not reported until
    /// validation reaches the step where Apache checks the session. A request with several errors therefore gets the
    /// same error code as in Apache.
    session_state: SessionState,
    check_cache: CheckCache,
    /// How many more bytes of ACLs this request may use.
    acl_bytes_left: usize,
    /// Only a multi has one.
    pending: Option<Box<Overlay>>,
    /// Whether the request's path was null and has been replaced with the empty path.
    pub(super) is_path_null: bool,
    /// Whether operations that add data are rejected for lack of memory.
    pub(super) refuses_growth: bool,
    /// The last limit that the request has exceeded.
    pub(super) exceeded: Cell<Option<Limit>>,
}

impl<'p> Prep<'p> {
    pub(super) fn new(
        view: &'p View,
        options: &'p Options,
        identities: &'p [Id<'static>],
        session: SessionId,
        session_state: SessionState,
    ) -> Self {
        Self {
            view,
            options,
            identities,
            session,
            session_state,
            check_cache: CheckCache::default(),
            acl_bytes_left: options.txn_bytes_max,
            pending: None,
            is_path_null: false,
            refuses_growth: false,
            exceeded: Cell::new(None),
        }
    }

    /// Prepares the operations of a multi in order and stops at the first failure. `request_len` is their encoded size.
    pub(super) fn multi<'a>(
        &mut self,
        ops: &[MultiOp<'a>],
        request_len: usize,
    ) -> Result<Vec<SubTxn<'a>>, FailedMulti<'a>> {
        let is_recursive = |op: &&MultiOp<'_>| matches!(op, MultiOp::KeeperWrite(KeeperWrite::RemoveRecursive(_)));
        // A create or a delete also changes its parent. In a long multi, most share that.
        let capacity = ops.len() + ops.len().min(PARENTS_EXPECTED_MAX);
        self.pending = Some(Box::new(Overlay {
            znodes: HashMap::with_capacity_and_hasher(capacity, FixedState::with_seed(self.view.hash(b""))),
            sorted: BTreeSet::new(),
            recursive_deletes_left: ops.iter().filter(is_recursive).count(),
        }));
        let mut subs = Vec::with_capacity(ops.len());
        let mut descendants = Descendants::new(self.options, request_len);
        while let Some(op) = ops.get(subs.len()) {
            if let Some(parts) = self.raise_counter(&ops[subs.len()..]) {
                subs.extend(parts);
                continue;
            }
            let as_sent = |txn| SubTxn { op: op.op(), txn };
            let sub = match op {
                MultiOp::Create(op, request) => self.create(*op, request).map(as_sent),
                MultiOp::Delete(request) => self.delete(request).map(as_sent),
                MultiOp::SetData(request) => self.set_data(request).map(as_sent),
                MultiOp::Check(request) => self.check(request).map(as_sent),
                MultiOp::KeeperWrite(write) => self.keeper_write(write, subs.len(), &mut descendants),
                MultiOp::GetData(_) | MultiOp::GetChildren(_) | MultiOp::KeeperRead(_) => {
                    unreachable!("reads in a multi are refused before it is prepared")
                }
            };
            match sub {
                Ok(sub) => subs.push(sub),
                Err(err) => return Err(FailedMulti { before: subs, err }),
            }
        }
        Ok(descendants.insert_into(subs))
    }

    /// Validates a `create`, `create2`, `createContainer` or `createTTL` request, and returns its transaction.
    pub(super) fn create<'a>(&mut self, op: OpCode, request: &CreateRequest<'a>) -> Result<Txn<'a>, ErrorCode> {
        let mode = request.mode().ok_or(ErrorCode::BAD_ARGUMENTS)?;
        if let Some(ttl_ms) = mode.ttl_ms() {
            if !self.options.extended_types {
                return Err(ErrorCode::UNIMPLEMENTED);
            }
            if !(1..=TTL_MAX_MS).contains(&ttl_ms) {
                return Err(ErrorCode::BAD_ARGUMENTS);
            }
        } else if request.ttl_ms >= 0 || op == OpCode::CREATE_TTL {
            // The mode has no TTL, so reject any createTTL request, even one with a negative TTL. In Apache, a negative
            // TTL with such a mode passes validation and then crashes the server.
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        if mode.is_ephemeral() {
            self.session_state.global?;
        } else {
            self.session_state.any?;
        }
        self.require_path()?;
        let parent_path = path::parent_for_create(&request.path).ok_or(ErrorCode::BAD_ARGUMENTS)?;
        let acl = self.fixup_acl(&request.acl)?;
        let parent = self.lookup(parent_path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(parent.acl, Perms::CREATE)?;
        let path: Cow<'a, str> = if mode.is_sequential() {
            self.check_sequence(parent_path, parent.cversion)?;
            Cow::Owned(sequential(&request.path, parent.cversion))
        } else {
            request.path.clone()
        };
        if !is_valid_path(&path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        if self.lookup(&path).is_some() {
            return Err(ErrorCode::NODE_EXISTS);
        }
        if parent.kind == OwnerKind::Ephemeral {
            return Err(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS);
        }
        let parent_cversion = parent.cversion.wrapping_add(1);
        let parent_pending = self.pending.is_some().then(|| Pending {
            // `max` keeps the old cversion if the increment above overflowed. The tree does the same when it applies
            // the create.
            cversion: parent.cversion.max(parent_cversion),
            children: parent.children + 1,
            ..parent.to_pending()
        });
        self.check_limits(&path, 1, request.data, 0)?;
        let kind = match op {
            OpCode::CREATE_CONTAINER => CreateKind::Container,
            OpCode::CREATE_TTL => CreateKind::Ttl(request.ttl_ms),
            _ if mode.is_ephemeral() => CreateKind::Ephemeral,
            // As in Apache, a plain create request ignores the container flag and creates a persistent znode.
            _ => CreateKind::Persistent,
        };
        if parent_pending.is_some() {
            self.set_pending(parent_path, parent_pending);
            let entry = if acl == AclList::OPEN {
                Arc::clone(self.view.acl(AclId::OPEN))
            } else {
                Arc::new(AclEntry::new(acl.clone().into_owned()))
            };
            let created = Pending {
                is_new: true,
                version: 0,
                cversion: 0,
                kind: match kind {
                    CreateKind::Persistent => OwnerKind::Persistent,
                    CreateKind::Ephemeral => OwnerKind::of(self.session.0, self.options.owners()),
                    CreateKind::Container => OwnerKind::Container,
                    CreateKind::Ttl(_) => OwnerKind::Ttl,
                },
                children: 0,
                data_len: request.data.map_or(0, <[u8]>::len),
                acl: entry,
            };
            self.set_pending(&path, Some(created));
        }
        Ok(Txn::Create(CreateTxn { path, data: request.data, acl, kind, parent_cversion }))
    }

    /// The counter stays at its maximum, so that number could be given again.
    fn check_sequence(&self, parent_path: &str, counter: i32) -> Result<(), ErrorCode> {
        if counter == i32::MAX {
            return Err(self.refuse(Limit::Sequence(parent_path.to_owned()), ErrorCode::BAD_ARGUMENTS));
        }
        Ok(())
    }

    /// Validates a `delete` request and creates its transaction.
    pub(super) fn delete<'a>(&mut self, request: &PathVersionRequest<'a>) -> Result<Txn<'a>, ErrorCode> {
        self.session_state.any?;
        self.require_path()?;
        let parent_path = path::parent_for_delete(&request.path).ok_or(ErrorCode::BAD_ARGUMENTS)?;
        let parent = self.lookup(parent_path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(parent.acl, Perms::DELETE)?;
        let znode = self.lookup(&request.path).ok_or(ErrorCode::NO_NODE)?;
        next_version(znode.version, request.version)?;
        if znode.children > 0 {
            return Err(ErrorCode::NOT_EMPTY);
        }
        if self.pending.is_some() {
            let parent = Pending { children: parent.children - 1, ..parent.to_pending() };
            self.set_pending(parent_path, Some(parent));
            self.set_pending(&request.path, None);
        }
        Ok(Txn::Delete { path: request.path.clone() })
    }

    /// Prepares the deletion of a container or TTL znode (the internal `deleteContainer` operation).
    ///
    /// The container or TTL znode may have been replaced by a regular znode since it was selected for deletion. Unlike
    /// Apache, this function does not delete the regular znode.
    pub(super) fn delete_container<'a>(&self, path: &'a str) -> Result<Txn<'a>, ErrorCode> {
        let parent_path = path::parent_for_delete(path).ok_or(ErrorCode::BAD_ARGUMENTS)?;
        let znode = self.lookup(path).ok_or(ErrorCode::NO_NODE)?;
        if znode.children > 0 {
            return Err(ErrorCode::NOT_EMPTY);
        }
        if !matches!(znode.kind, OwnerKind::Container | OwnerKind::Ttl) {
            return Err(ErrorCode::BAD_VERSION);
        }
        self.lookup(parent_path).ok_or(ErrorCode::NO_NODE)?;
        Ok(Txn::Delete { path: path.into() })
    }

    /// Validates a `setData` request and turns it into a transaction.
    #[inline(always)]
    pub(super) fn set_data<'a>(&mut self, request: &SetDataRequest<'a>) -> Result<Txn<'a>, ErrorCode> {
        self.session_state.any?;
        if !is_valid_path(&request.path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let znode = self.lookup(&request.path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode.acl, Perms::WRITE)?;
        let (present, data_len) = (znode.version, request.data.map_or(0, <[u8]>::len));
        let pending = self.pending.is_some().then(|| znode.to_pending());
        let data_len_before = znode.data_len;
        self.check_limits(&request.path, 0, request.data, data_len_before)?;
        let version = next_version(present, request.version)?;
        if let Some(znode) = pending {
            self.set_pending(&request.path, Some(Pending { version, data_len, ..znode }));
        }
        Ok(Txn::SetData { path: request.path.clone(), data: request.data, version })
    }

    /// Validates a `setACL` request and builds its transaction.
    pub(super) fn set_acl<'a>(&mut self, request: &SetAclRequest<'a>) -> Result<Txn<'a>, ErrorCode> {
        self.session_state.any?;
        if !is_valid_path(&request.path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let acl = self.fixup_acl(&request.acl)?;
        // Read the tree directly. setACL cannot be part of a multi, so there are no pending changes from earlier
        // operations.
        let znode = self.view.znode(&request.path).ok_or(ErrorCode::NO_NODE)?;
        let present = self.view.acl(znode.acl_id());
        self.check_acl(present, Perms::ADMIN)?;
        let version = next_version(znode.persisted().aversion, request.version)?;
        Ok(Txn::SetAcl { path: request.path.clone(), acl, version })
    }

    /// Fails if another znode has taken the place of the one that the client has read.
    pub(super) fn check_same(&self, path: &str, SameZnode(czxid): SameZnode) -> Result<(), ErrorCode> {
        let is_same = self.view.znode(path).is_some_and(|znode| znode.persisted().czxid == czxid);
        if is_same { Ok(()) } else { Err(ErrorCode::BAD_VERSION) }
    }

    /// Validates a `check` operation of a multi request, and returns its transaction.
    fn check<'a>(&self, request: &PathVersionRequest<'a>) -> Result<Txn<'a>, ErrorCode> {
        self.session_state.any?;
        if !is_valid_path(&request.path) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let znode = self.lookup(&request.path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode.acl, Perms::READ)?;
        let version = next_version(znode.version, request.version)?;
        Ok(Txn::Check { path: request.path.clone(), version })
    }

    /// The first checks of a `reconfig`: reconfiguration must be enabled, and the client's session must be valid.
    pub(super) fn check_reconfig_allowed(&self) -> Result<(), ErrorCode> {
        if !self.options.reconfig_enabled {
            return Err(ErrorCode::RECONFIG_DISABLED);
        }
        self.session_state.any
    }

    /// Checks that the client has write permission on the configuration znode.
    pub(super) fn check_config_acl(&self) -> Result<(), ErrorCode> {
        let znode = self.view.znode(CONFIG_PATH).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(self.view.acl(znode.acl_id()), Perms::WRITE)
    }

    /// Fails with MARSHALLING_ERROR if the request's path was null. This imitates Apache, where a null path causes an
    /// exception in create and delete. Do not call this function for other operations: there, Apache treats a null path
    /// like any other invalid path.
    const fn require_path(&self) -> Result<(), ErrorCode> {
        if self.is_path_null { Err(ErrorCode::MARSHALLING_ERROR) } else { Ok(()) }
    }

    #[inline(always)]
    fn check_acl(&self, entry: &Arc<AclEntry>, wanted: Perms) -> Result<(), ErrorCode> {
        self.check_cache.check(entry, wanted, self.identities, &self.options.auth)
    }

    /// Validates `list` and returns the ACL that will be stored. All ACLs of a request share one size limit, because
    /// they must fit in one transaction.
    fn fixup_acl<'a>(&mut self, list: &AclList<'a>) -> Result<AclList<'a>, ErrorCode> {
        let bytes_max = self.options.acl_bytes_max.min(self.acl_bytes_left);
        let acl = acl::fixup(list, self.identities, &self.options.auth, bytes_max, |text| self.view.hash(text));
        let acl = acl.map_err(|invalid| match invalid {
            acl::Invalid::Entries => ErrorCode::INVALID_ACL,
            acl::Invalid::Size => self.refuse(Limit::Size("expanded ACL"), ErrorCode::INVALID_ACL),
        })?;
        self.acl_bytes_left -= acl.as_bytes().len().min(self.acl_bytes_left);
        Ok(acl)
    }

    /// Notes that `limit` is the reason for `err`, and returns `err`.
    pub(super) fn refuse(&self, limit: Limit, err: ErrorCode) -> ErrorCode {
        self.exceeded.set(Some(limit));
        err
    }

    /// Checks that memory and quotas allow an additional znode or this data.
    #[inline(always)]
    fn check_limits(&self, path: &str, count: i64, data: Option<&[u8]>, len_before: usize) -> Result<(), ErrorCode> {
        if !crate::tree::quota::accepts(path, data) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let len = data.map_or(0, <[u8]>::len);
        if self.refuses_growth && (count > 0 || len > len_before) {
            return Err(self.refuse(Limit::Memory(path.to_owned()), ErrorCode::SYSTEM_ERROR));
        }
        if !self.options.enforce_quota {
            return Ok(());
        }
        let bytes = i64::try_from(len).expect("data is bounded") - i64::try_from(len_before).expect("data is bounded");
        quota::check(self.view, path, count, bytes, |exceeded| self.exceeded.set(Some(Limit::Quota(exceeded))))
    }

    /// Looks up a znode, including the effects of earlier operations in the multi.
    #[inline(always)]
    fn lookup(&self, path: &str) -> Option<ZnodeState<'_>> {
        if let Some(pending) = &self.pending
            && let Some(znode) = pending.znodes.get(path)
        {
            return znode.as_ref().map(|znode| ZnodeState {
                is_new: znode.is_new,
                version: znode.version,
                cversion: znode.cversion,
                kind: znode.kind,
                children: znode.children,
                data_len: znode.data_len,
                acl: &znode.acl,
            });
        }
        let znode = self.view.znode(path)?;
        Some(ZnodeState {
            is_new: false,
            version: znode.persisted().version,
            cversion: znode.persisted().cversion,
            kind: znode.kind(),
            children: znode.num_children(),
            data_len: znode.data().map_or(0, <[u8]>::len),
            acl: self.view.acl(znode.acl_id()),
        })
    }

    fn set_pending(&mut self, path: &str, znode: Option<Pending>) {
        let Some(pending) = &mut self.pending else { return };
        if let Some(known) = pending.znodes.get_mut(path) {
            *known = znode;
        } else {
            pending.znodes.insert(path.to_owned(), znode);
            if pending.recursive_deletes_left > 0 {
                pending.sorted.insert(path.to_owned());
            }
        }
    }
}

/// The name of a sequential znode: `path` followed by `number`, padded with zeros to ten characters. As in Java, the
/// minus sign of a negative number counts as one of the ten.
pub(super) fn sequential(path: &str, number: i32) -> String {
    let mut name = String::with_capacity(path.len() + 11);
    name.push_str(path);
    write!(name, "{number:010}").expect("a string takes any text");
    name
}

/// Returns the incremented version, like Apache's `checkAndIncVersion`. Fails unless `expected` is the current version
/// or -1, which means "any version". On wraparound, the result skips -1 (ZOOKEEPER-4743).
fn next_version(present: i32, expected: i32) -> Result<i32, ErrorCode> {
    if expected != -1 && expected != present {
        return Err(ErrorCode::BAD_VERSION);
    }
    Ok(match present.wrapping_add(1) {
        -1 => 0,
        next => next,
    })
}

/// Determines the type of each operation in a multi from both its header and its create flags, as Apache's
/// `MultiOperationRecord` and `Op` do. Returns `None` if Apache would fail to decode the operations. The whole request
/// then fails with a marshalling error.
///
/// In an ensemble, this function also turns each create2 into a plain create. Apache followers without the fix for
/// ZOOKEEPER-4026 (such as 3.8.0) would otherwise drop the transaction. The client still gets a create2 result, because
/// its server remembers which operations were create2 ([`Shape`](super::Shape)).
pub(super) fn normalize_multi(ops: &mut [MultiOp<'_>], is_ensemble: bool) -> Option<()> {
    for op in ops {
        match op {
            MultiOp::Create(op, request) => {
                let mode = request.mode();
                if *op == OpCode::CREATE_TTL {
                    // If the flags are invalid, the operation becomes a plain create. The validation of that create
                    // rejects the flags later.
                    match mode {
                        Some(CreateMode::Ttl(_) | CreateMode::SequentialTtl(_)) => {}
                        Some(CreateMode::Container) => (*op, request.ttl_ms) = (OpCode::CREATE_CONTAINER, -1),
                        _ => (*op, request.ttl_ms) = (OpCode::CREATE, -1),
                    }
                } else {
                    match mode? {
                        CreateMode::Ttl(_) | CreateMode::SequentialTtl(_) => return None,
                        CreateMode::Container => *op = OpCode::CREATE_CONTAINER,
                        _ if is_ensemble && *op == OpCode::CREATE2 => {
                            *op = OpCode::CREATE;
                        }
                        _ => {}
                    }
                    if request.acl.is_null() {
                        return None;
                    }
                }
            }
            MultiOp::GetData(_) | MultiOp::GetChildren(_) | MultiOp::KeeperRead(_) => return None,
            MultiOp::Delete(_) | MultiOp::SetData(_) | MultiOp::Check(_) | MultiOp::KeeperWrite(_) => {}
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zookeeper_4743_versions_skip_minus_one() {
        assert_eq!(next_version(0, 0), Ok(1));
        assert_eq!(next_version(5, -1), Ok(6));
        assert_eq!(next_version(5, 4), Err(ErrorCode::BAD_VERSION));
        assert_eq!(next_version(i32::MAX, i32::MAX), Ok(i32::MIN));
        assert_eq!(next_version(-2, -2), Ok(0));
    }
}
