//! The client's methods that use ClickHouse Keeper's extensions if the server has them, and ordinary requests if not.

use std::iter;
use std::num::NonZeroUsize;
use std::sync::Arc;

use zoo_core::ids::Zxid;
use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::{DecodeError, Reader};
use zoo_core::wire::keeper::{FEATURE_FLAGS_PATH, Features, SubtreeRequest};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::CreateRequest;

use super::bulk::{delete_bytes, pipelined};
use super::error::{Error, ErrorKind};
use super::handle::Client;
use super::multi::Op;
use super::ops::{ANY_VERSION, decode_data, decode_strings, none_if};
use super::walk::{Order, Plan, Walk};

/// The default number of operations per multi, as in Apache's `ZKUtil.deleteInBatch`.
const BATCH_LEN: NonZeroUsize = NonZeroUsize::new(1000).unwrap();

/// A batch of long paths is cut short, so that it fits into the default `jute.maxbuffer`.
const BATCH_BYTES_MAX: usize = 1_000_000;

/// A znode's path, and the zxid of its creation.
type Found = (String, Zxid);

/// # Subtrees and conditional writes
///
/// These methods need one request if the server has ClickHouse Keeper's extensions, as ours does. On Apache's server,
/// they send ordinary requests.
impl Client {
    /// Like [`create`](Self::create), but an existing znode is no error. It keeps its data.
    pub fn create_if_absent(&self, path: &str, data: impl AsRef<[u8]>) -> Result<(), Error> {
        self.create_if_absent_with(path, Some(data.as_ref()), CreateMode::Persistent, &AclList::OPEN)
    }

    /// Like [`create_nullable`](Self::create_nullable), but an existing znode is no error. A sequential mode fails with
    /// [`ErrorCode::BAD_ARGUMENTS`].
    pub fn create_if_absent_with(
        &self,
        path: &str,
        data: Option<&[u8]>,
        mode: CreateMode,
        acl: &AclList<'_>,
    ) -> Result<(), Error> {
        self.on_path("create", path, |at| {
            if mode.is_sequential() {
                return Err(ErrorCode::BAD_ARGUMENTS.into());
            }
            let is_extended = mode.op() == OpCode::CREATE && self.server_has(Features::CREATE_IF_NOT_EXISTS)?;
            let op = if is_extended { OpCode::CREATE_IF_NOT_EXISTS } else { mode.op() };
            let request = CreateRequest::new(at, data, acl.borrowed(), mode);
            none_if(ErrorCode::NODE_EXISTS, self.call(op, None, |out| request.encode(op, out), |_| Ok(()))).map(drop)
        })
    }

    /// Returns the paths of all znodes below `path`, parents first. Omits the znodes that this client may not read, and
    /// their descendants. With the extensions, the list shows one state of the tree, unless the server refuses it.
    pub fn descendants(&self, path: &str) -> Result<Vec<String>, Error> {
        let listed = self.on_path("descendants", path, |at| {
            let listed =
                self.on_subtree(Features::GET_CHILDREN_RECURSIVE, OpCode::LIST_RECURSIVE, at, u32::MAX, decode_strings);
            Ok(none_if(ErrorCode::BAD_ARGUMENTS, listed)?.flatten())
        })?;
        match listed {
            Some(paths) => Ok(paths.iter().map(|path| self.shared.servers.client_path(path).to_owned()).collect()),
            None => {
                let all = self.list_subtree(path, Some(ErrorCode::NO_AUTH))?;
                Ok(all.into_iter().skip(1).map(|(path, _)| path).collect())
            }
        }
    }

    /// Deletes a znode and its descendants. A missing znode is no error.
    ///
    /// With the extensions, this is atomic if the paths, plus 17 bytes each, fit into 256 KiB and every znode itself grants DELETE.
    /// Otherwise it works like [`delete_in_batches`](Self::delete_in_batches).
    pub fn delete_recursive(&self, path: &str) -> Result<(), Error> {
        let deleted = self.on_path("delete", path, |at| {
            match self.on_subtree(Features::REMOVE_RECURSIVE, OpCode::REMOVE_RECURSIVE, at, u32::MAX, |_| Ok(())) {
                Err(ErrorKind::Code(ErrorCode::NOT_EMPTY | ErrorCode::NO_AUTH)) => Ok(None),
                other => other,
            }
        })?;
        if deleted.is_some() {
            return Ok(());
        }
        match self.delete_in_batches(path, BATCH_LEN) {
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) && error.path() == Some(path) => Ok(()),
            other => other,
        }
    }

    /// Lists a subtree, and deletes it in batches of up to `batch_len` znodes. After an error, a part of it may be gone.
    /// With the extensions, this also works if a znode has more children than the server can list.
    ///
    /// It fails with [`ErrorCode::BAD_VERSION`] if a listed znode has been deleted and created again, and keeps the new
    /// one. Under an Apache leader, that can go unnoticed during the last round trip.
    pub fn delete_in_batches(&self, path: &str, batch_len: NonZeroUsize) -> Result<(), Error> {
        let all = loop {
            match self.list_subtree(path, None) {
                Err(error) if error.code() == Some(ErrorCode::SYSTEM_ERROR) => {
                    if !self.delete_by_pages(error.path().unwrap_or(path), batch_len)? {
                        return Err(error);
                    }
                }
                all => break all?,
            }
        };
        let can_check = self.server_has(Features::CHECK_STAT).map_err(|kind| Error::new("delete", Some(path), kind))?;
        // Each delete then comes with a check.
        let len = if can_check { batch_len.get().div_ceil(2) } else { batch_len.get() };
        let mut rest = &all[..];
        while !rest.is_empty() {
            let mut bytes = 0;
            let fits = |(path, _): &&Found| {
                bytes += delete_bytes(self, path);
                bytes <= BATCH_BYTES_MAX
            };
            let len = rest.iter().rev().take(len).take_while(fits).count().max(1);
            let (before, batch) = rest.split_at(rest.len() - len);
            self.delete_found(&all[0], batch, can_check)?;
            rest = before;
        }
        Ok(())
    }

    /// Deletes a batch from its end, unless one of its znodes or the `top` of the subtree has been created again.
    fn delete_found(&self, top: &Found, batch: &[Found], can_check: bool) -> Result<(), Error> {
        let asked = || iter::once(top).chain(batch.iter().rev());
        let stats = self.present_stats(asked().map(|(path, _)| path.as_str()))?;
        let mut present = Vec::new();
        for (index, (found, stat)) in asked().zip(stats).enumerate() {
            let (path, czxid) = found;
            match stat.and_then(|stat| if stat.czxid == *czxid { Ok(()) } else { Err(ErrorCode::BAD_VERSION) }) {
                Err(ErrorCode::NO_NODE) => {}
                Err(code) => return Err(Error::new("multi: delete", Some(path), code)),
                Ok(()) => present.push((found, index > 0)),
            }
        }
        if !can_check {
            return self.delete_singly(present.into_iter().filter_map(|(found, is_due)| is_due.then_some(found)));
        }
        let mut ops = Vec::new();
        for ((path, czxid), is_due) in present {
            ops.push(Op::check_same(path, *czxid, None));
            ops.extend(is_due.then(|| Op::delete(path, None)));
        }
        if ops.is_empty() { Ok(()) } else { self.multi(&ops).map(drop) }
    }

    fn delete_singly<'a>(&self, znodes: impl Iterator<Item = &'a Found>) -> Result<(), Error> {
        let sent = znodes.map(|(path, czxid)| (path, self.submit_delete_of_same(path, ANY_VERSION, *czxid)));
        for (path, ticket) in pipelined(sent) {
            match ticket?.wait() {
                Ok(_) | Err(ErrorKind::Code(ErrorCode::NO_NODE)) => {}
                Err(kind) => return Err(Error::new("multi: delete", Some(path), kind)),
            }
        }
        Ok(())
    }

    /// Deletes children of a znode whose list is too large for the server, until less than a page is left. Returns whether it
    /// deleted any. Only the extensions can list a part.
    fn delete_by_pages(&self, parent: &str, page_len: NonZeroUsize) -> Result<bool, Error> {
        let (limit, mut has_deleted) = (u32::try_from(page_len.get()).unwrap_or(u32::MAX), false);
        loop {
            let listed = self.on_path("children", parent, |at| {
                self.on_subtree(Features::GET_CHILDREN_RECURSIVE, OpCode::LIST_RECURSIVE, at, limit, decode_strings)
            })?;
            let Some(page) = listed.filter(|page| page.len() == page_len.get()) else { return Ok(has_deleted) };
            let paths = || page.iter().map(|path| self.shared.servers.client_path(path));
            // That fails if one of them has children.
            if self.multi(&paths().map(|path| Op::delete(path, None)).collect::<Vec<_>>()).is_err() {
                paths().try_for_each(|path| self.delete_recursive(path))?;
            }
            has_deleted = true;
        }
    }

    /// Lists `top` and its descendants, level by level. Omits the descendants that fail with the `skipped` error.
    fn list_subtree(&self, top: &str, skipped: Option<ErrorCode>) -> Result<Vec<Found>, Error> {
        let (mut walk, mut all) = (Walk::new(self, top, Plan::new(Order::BreadthFirst)), Vec::new());
        while let Some(visit) = walk.visit()? {
            match visit.stat() {
                Err(error) if visit.path != top && error.code() == skipped => {}
                stat => all.push((visit.path, stat?.czxid)),
            }
        }
        Ok(all)
    }

    /// Sends a request for up to `limit` znodes of the subtree at `at`. Returns `None` if the server lacks the feature.
    fn on_subtree<T>(
        &self,
        feature: Features,
        op: OpCode,
        at: String,
        limit: u32,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, ErrorKind> {
        let request = SubtreeRequest { path: at.into(), limit };
        self.server_has(feature)?.then(|| self.call(op, None, |out| request.encode(out), decode)).transpose()
    }

    pub(super) fn server_has(&self, feature: Features) -> Result<bool, ErrorKind> {
        let known = Arc::clone(&self.shared.state().features);
        if let Some(features) = known.get() {
            return Ok(features.contains(feature));
        }
        let features = match self.read(OpCode::GET_DATA, FEATURE_FLAGS_PATH.to_owned(), None, decode_data) {
            // A znode that a client has created says nothing about the server.
            Ok((Some(flags), stat)) if stat.czxid == Zxid::ZERO => Features::from_bytes(&flags),
            Ok(_) | Err(ErrorKind::Code(ErrorCode::NO_NODE | ErrorCode::NO_AUTH)) => Features::NONE,
            Err(kind) => return Err(kind),
        };
        Ok(known.get_or_init(|| features).contains(feature))
    }
}
