//! Turns ClickHouse Keeper's writes into parts of an ordinary `multi`, so that Apache's servers can apply them.
//!
//! Only the effect is logged. An operation without an effect becomes a `check`, which no server evaluates again.

use std::ops::Bound;

use memchr::memmem;

use super::{Prep, ZnodeState};
use crate::ids::{SessionId, Zxid};
use crate::pipeline::Options;
use crate::pipeline::limit::Limit;
use crate::time::WallTime;
use crate::tree::ephemeral_type::OwnerKind;
use crate::wire::acl::Perms;
use crate::wire::create_mode::CreateMode;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Reader;
use crate::wire::keeper::{KeeperWrite, SubtreeRequest};
use crate::wire::multi::{MultiOp, operations};
use crate::wire::op::OpCode;
use crate::wire::path::is_valid as is_valid_path;
use crate::wire::request::{CreateRequest, PathVersionRequest};
use crate::wire::stat::Stat;
use crate::wire::txn::{SubTxn, Txn};

/// Matches every version, and every value of a stat's field.
const ANY: i32 = -1;

/// The size of a `delete` in a `multi` request, without its path. It is shorter in the transaction.
const DELETE_BYTES: usize = 17;

/// The most that recursive deletes add to a request's [cost](multi_cost): the default of `jute.maxbuffer`.
const DELETES_COST_MAX: usize = 1 << 20;

/// What each znode of a request's limit adds to its [cost](multi_cost): the size of a `delete` with a short path.
const ZNODE_COST: usize = 32;

/// The bytes of `delete`s that a recursive delete with this limit may stand for. Without this bound, a few very long
/// paths would make the request much slower than its [cost](multi_cost) says.
pub(in crate::pipeline) fn descendants_bytes_max(limit: u32) -> usize {
    (limit as usize).saturating_mul(4096)
}

/// The work that a request with several operations may cause, as the size of an ordinary `multi` that takes as long.
/// `None` for any other request. A recursive delete is short, but may take as long as a large `multi`.
#[inline]
pub fn multi_cost(op: OpCode, body: &[u8]) -> Option<usize> {
    matches!(op, OpCode::MULTI | OpCode::REMOVE_RECURSIVE)
        .then(|| body.len() + sum_of_limits(op, body).saturating_mul(ZNODE_COST).min(DELETES_COST_MAX))
}

fn sum_of_limits(op: OpCode, body: &[u8]) -> usize {
    let limit = |op| match op {
        MultiOp::KeeperWrite(KeeperWrite::RemoveRecursive(root)) => root.limit as usize,
        _ => 0,
    };
    if op != OpCode::MULTI {
        return KeeperWrite::decode(op, &mut Reader::new(body)).map(MultiOp::KeeperWrite).map_or(0, limit);
    }
    // The search is much faster than decoding, and rules out nearly every multi.
    memmem::find(body, &OpCode::REMOVE_RECURSIVE.0.to_be_bytes()).map_or(0, |_| operations(body).map(limit).sum())
}

/// The znodes that a request deletes without naming them. They are logged only if the whole request succeeds.
pub(super) struct Descendants {
    /// The paths in the order of their deletion, each with the index of its operation.
    paths: Vec<(usize, String)>,
    bytes_left: usize,
}

impl Descendants {
    /// A request may delete what an ordinary `multi` could, so its transaction fits an Apache follower's buffer.
    pub(super) fn new(options: &Options, request_len: usize) -> Self {
        let bytes_left = (options.txn_bytes_max / 2).saturating_sub(request_len);
        Self { paths: Vec::new(), bytes_left }
    }

    /// Puts the deletes of each operation's descendants before that operation's own part.
    pub(super) fn insert_into(self, subs: Vec<SubTxn<'_>>) -> Vec<SubTxn<'_>> {
        if self.paths.is_empty() {
            return subs;
        }
        let mut all = Vec::with_capacity(subs.len() + self.paths.len());
        let mut paths = self.paths.into_iter().peekable();
        for (index, sub) in subs.into_iter().enumerate() {
            while let Some((_, path)) = paths.next_if(|(of, _)| *of == index) {
                all.push(SubTxn { op: OpCode::DELETE, txn: Txn::Delete { path: path.into() } });
            }
            all.push(sub);
        }
        all
    }
}

/// The part that an operation logs, or `None` if it succeeds without an effect.
type Effect<'a> = Result<Option<SubTxn<'a>>, ErrorCode>;

impl Prep<'_> {
    /// Validates the operation at `index` of a request, and returns the part that names its path.
    pub(super) fn keeper_write<'a>(
        &mut self,
        write: &KeeperWrite<'a>,
        index: usize,
        descendants: &mut Descendants,
    ) -> Result<SubTxn<'a>, ErrorCode> {
        self.session_state.any?;
        if !is_valid_path(write.path()) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let effect = match write {
            KeeperWrite::CheckNotExists(request) => match self.check(request) {
                Ok(_) => Err(ErrorCode::NODE_EXISTS),
                Err(ErrorCode::NO_NODE | ErrorCode::BAD_VERSION) => Ok(None),
                Err(err) => Err(err),
            },
            KeeperWrite::CreateIfNotExists(request) => self.create_if_not_exists(request),
            KeeperWrite::RemoveRecursive(request) => self.remove_recursive(request, index, descendants),
            KeeperWrite::CheckStat(request, expected) => self.check_stat(request, expected).map(|()| None),
            KeeperWrite::TryRemove(request) => match self.delete(request) {
                Err(ErrorCode::NO_NODE | ErrorCode::BAD_VERSION | ErrorCode::NOT_EMPTY) => Ok(None),
                deleted => Ok(Some(SubTxn { op: OpCode::DELETE, txn: deleted? })),
            },
        };
        let nothing = || SubTxn { op: OpCode::CHECK, txn: Txn::Check { path: write.path().clone(), version: ANY } };
        Ok(effect?.unwrap_or_else(nothing))
    }

    fn create_if_not_exists<'a>(&mut self, request: &CreateRequest<'a>) -> Effect<'a> {
        let op = match request.mode() {
            Some(CreateMode::Persistent | CreateMode::Ephemeral) => OpCode::CREATE,
            Some(CreateMode::Container) => OpCode::CREATE_CONTAINER,
            _ => return Err(ErrorCode::BAD_ARGUMENTS),
        };
        // ClickHouse sends this for each ancestor of a path, also for those that it may not create. The error of `exists`
        // tells any client as much.
        if self.lookup(&request.path).is_some() {
            return Ok(None);
        }
        Ok(Some(SubTxn { op, txn: self.create(op, request)? }))
    }

    fn remove_recursive<'a>(
        &mut self,
        request: &SubtreeRequest<'a>,
        index: usize,
        descendants: &mut Descendants,
    ) -> Effect<'a> {
        self.pending.as_mut().expect("a recursive delete is prepared as a multi").recursive_deletes_left -= 1;
        let root = PathVersionRequest { path: request.path.clone(), version: ANY };
        if let Some(znode) = self.lookup(&root.path) {
            self.check_acl(znode.acl, Perms::DELETE)?;
        }
        let txn = match self.delete(&root) {
            Err(ErrorCode::NO_NODE) => return Ok(None),
            Ok(_) if request.limit == 0 => return Err(ErrorCode::NOT_EMPTY),
            Err(ErrorCode::NOT_EMPTY) => {
                for path in self.deletable_below(request, &mut descendants.bytes_left)? {
                    self.delete(&PathVersionRequest { path: path.as_str().into(), version: ANY })?;
                    descendants.paths.push((index, path));
                }
                self.delete(&root)?
            }
            deleted => deleted?,
        };
        Ok(Some(SubTxn { op: OpCode::DELETE, txn }))
    }

    /// The descendants of the request's znode, children first. As in Keeper, each must itself grant DELETE.
    fn deletable_below(&self, root: &SubtreeRequest<'_>, bytes_left: &mut usize) -> Result<Vec<String>, ErrorCode> {
        let reserved = bytes_left.saturating_sub(descendants_bytes_max(root.limit));
        let part = if reserved == 0 { "recursive delete" } else { "paths beyond 4 KiB times the request's limit" };
        let mut paths = Vec::new();
        // Paths that the multi has already deleted count too. Otherwise it could have them visited again and again.
        let mut visit = |path: &str, is_new: bool| {
            let left = bytes_left.checked_sub(DELETE_BYTES + path.len()).filter(|left| *left >= reserved);
            *bytes_left = left.ok_or_else(|| self.refuse(Limit::Size(part), ErrorCode::NOT_EMPTY))?;
            let Some(znode) = self.lookup(path).filter(|znode| znode.is_new == is_new) else { return Ok(0) };
            self.check_acl(znode.acl, Perms::DELETE)?;
            paths.push(path.to_owned());
            if paths.len() < root.limit as usize { Ok(znode.children) } else { Err(ErrorCode::NOT_EMPTY) }
        };
        let mut parents = Vec::from_iter(self.view.znode(&root.path));
        while let Some(parent) = parents.pop() {
            for path in self.view.prefetching(parent.child_paths()) {
                if visit(path, false)? > 0 {
                    parents.extend(self.view.znode(path));
                }
            }
        }
        let prefix = format!("{}/", root.path);
        let from_prefix = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let changed = self.pending.iter().flat_map(|pending| pending.sorted.range::<str, _>(from_prefix));
        for path in changed.take_while(|path| path.starts_with(&prefix)) {
            visit(path, true)?;
        }
        // A path sorts after its parent's. Sorting also keeps the record independent of the hash seed.
        paths.sort_unstable_by(|one, other| other.cmp(one));
        Ok(paths)
    }

    fn check_stat(&self, request: &PathVersionRequest<'_>, expected: &Stat) -> Result<(), ErrorCode> {
        self.check(request)?;
        let znode = self.lookup(&request.path).ok_or(ErrorCode::NO_NODE)?;
        let mut pairs = fields(expected).into_iter().zip(fields(&self.stat(&request.path, &znode)));
        let is_match = pairs.all(|(expected, present)| expected == i64::from(ANY) || expected == present);
        if is_match { Ok(()) } else { Err(ErrorCode::BAD_VERSION) }
    }

    /// The stat after the earlier operations of this multi. The zxids and times that they set are -1, which matches
    /// only [`ANY`]: no client can know them.
    fn stat(&self, path: &str, znode: &ZnodeState<'_>) -> Stat {
        let (zxid, time) = (Zxid(ANY.into()), WallTime(ANY.into()));
        let created = || {
            let ephemeral_owner = if znode.kind == OwnerKind::Ephemeral { self.session } else { SessionId::NONE };
            Stat { czxid: zxid, mzxid: zxid, pzxid: zxid, ctime: time, mtime: time, ephemeral_owner, ..Stat::default() }
        };
        let before = self.view.znode(path).filter(|_| !znode.is_new).map_or_else(created, |stored| stored.stat());
        let (version, data_length, num_children) = (znode.version, znode.data_len as i32, znode.children as i32);
        let cversion = Stat::cversion_of(znode.cversion, num_children);
        let (mzxid, mtime) = if version == before.version { (before.mzxid, before.mtime) } else { (zxid, time) };
        let pzxid = if cversion == before.cversion { before.pzxid } else { zxid };
        Stat { mzxid, mtime, version, cversion, data_length, num_children, pzxid, ..before }
    }
}

fn fields(stat: &Stat) -> [i64; 11] {
    [
        stat.czxid.0,
        stat.mzxid.0,
        stat.ctime.0,
        stat.mtime.0,
        stat.version.into(),
        stat.cversion.into(),
        stat.aversion.into(),
        stat.ephemeral_owner.0,
        stat.data_length.into(),
        stat.num_children.into(),
        stat.pzxid.0,
    ]
}
