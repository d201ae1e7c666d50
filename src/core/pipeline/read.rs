//! Answers read requests and sets watches, using one version of the tree. This corresponds to the read path of Apache's
//! `FinalRequestProcessor`, and to `DataTree.setWatches`.
//!
//! [`answer`] appends one complete reply frame and sets the requested watches. A client cannot miss a change between
//! its read and its watch, because both use the same tree version. The caller triggers watches for later changes only
//! after `answer` returns.
//!
//! [`begin`] does the same, but stops a list or a `multiRead` after one slice of work. [`Unfinished`] does the rest.
//!
//! Answering getData, exists or getChildren allocates memory only when the output buffer must grow, or for the
//! [`ListCache`].

mod cache;
mod catch_up;
mod draft;
mod keeper;
mod list;
mod multi;
mod names;
mod unfinished;

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::Arc;

use thiserror::Error;

pub use self::cache::ListCache;
use self::keeper::KEEPER_PREFIX;
pub use self::keeper::{Dialect, KeeperOffer};
pub use self::multi::{multi_read_bytes, multi_read_has_watches};
pub use self::unfinished::Unfinished;
use super::acl::{self, CheckCache};
use super::auth::{self, client_infos};
use crate::ids::{SessionId, Zxid};
use crate::tree::{AclEntry, View, Znode};
use crate::watch::{UncheckedWatch, WatchKind, WatchList, WatchTable, Watcher, WatcherType};
use crate::wire::acl::{Id, Perms};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader, Xid};
use crate::wire::jute::{DecodeError, Put, Reader, put_frame};
use crate::wire::op::OpCode;
use crate::wire::request::{PathKindRequest, PathWatchRequest, SetWatchesRequest, decode_path};
use crate::wire::response::put_header_reply;
use crate::wire::stat::Stat;
use crate::wire::watch_event::{EventType, put_event_frame};

/// The zxid of the events that `setWatches` sends to a reconnecting client for changes that it missed. Such an event is
/// not tied to a transaction (Apache's `WatchedEvent.NO_ZXID`).
const NO_ZXID: Zxid = Zxid(-1);

/// The client that sent a read.
#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// The id under which the watch table knows the client's connection.
    pub watcher: Watcher,
    /// The client's session.
    pub session: SessionId,
    /// The client's identities, in the order that [`auth::add_identity`] maintains.
    pub identities: &'a [Id<'static>],
    /// The memory for the reply to a list or a `multiRead`, in bytes. A request for more is [refused](Refusal).
    pub list_bytes_max: usize,
    /// The limits of a `multiRead`.
    pub multi_read: MultiReadLimits,
    /// The extensions that the server offers now.
    pub keeper: KeeperOffer,
    /// The server's availability zone, or "" if it has none.
    pub zone: &'a str,
    /// The dialect of the client's connection. A read changes it if it asks for the extensions.
    pub dialect: &'a Cell<Dialect>,
}

impl Requester<'_> {
    fn multi_read_bytes_max(&self) -> usize {
        let MultiReadLimits { bytes_max, keeper_bytes_max, .. } = self.multi_read;
        (if self.dialect.get() == Dialect::Apache { bytes_max } else { keeper_bytes_max }) as usize
    }
}

/// Whether this operation is a read, which [`answer`] handles. Two other operations, `auth` and `sasl`, are handled by
/// the connection. All remaining operations go to [`Pipeline::process`](super::Pipeline::process).
#[inline]
pub const fn is_read(op: OpCode) -> bool {
    op.class().is_read()
}

/// Answers a request for which [`is_read`] is true, and returns the reply's error code.
///
/// # Panics
/// If the request is not a read.
#[expect(clippy::too_many_arguments, reason = "the arguments are unrelated, and callers hold them separately")]
pub fn answer(
    view: &View,
    options: &auth::Options,
    watches: &mut WatchTable,
    requester: &Requester<'_>,
    xid: Xid,
    op: OpCode,
    body: &[u8],
    out: &mut Vec<u8>,
) -> ErrorCode {
    /// The slices only bound how far a reply can exceed its limit.
    const SLICE_BYTES: usize = 64 << 10;
    let lists = &mut ListCache::new(0);
    match begin(view, options, watches, lists, requester, SLICE_BYTES, RequestHeader { xid, op }, body, out) {
        Begun::Answered(outcome) => outcome.err,
        Begun::Unfinished(mut unfinished) => loop {
            if let Some((frame, outcome)) =
                unfinished.resume(view, options, watches, lists, requester, body, SLICE_BYTES)
            {
                if outcome.err != ErrorCode::OK {
                    unfinished.remove_watch(watches, requester.watcher);
                }
                out.extend_from_slice(&frame);
                return outcome.err;
            }
        },
    }
}

/// How far [`begin`] has got.
pub enum Begun {
    /// The output has the whole reply.
    Answered(Outcome),
    /// The output is unchanged.
    Unfinished(Box<Unfinished>),
}

/// How a read has ended.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The error code of the reply.
    pub err: ErrorCode,
    /// The limit that has caused the error, or has left a catch-up incomplete.
    pub refusal: Option<Refusal>,
}

impl From<ErrorCode> for Outcome {
    fn from(err: ErrorCode) -> Self {
        Self { err, refusal: None }
    }
}

/// A limit that a valid read exceeds. The error code does not name it, so the operator needs it in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Refusal {
    /// See [`MultiReadLimits::ops_max`].
    #[error("it has more operations than multiRead.maxOps")]
    Operations,
    /// See [`MultiReadLimits::bytes_max`].
    #[error("its response exceeds multiRead.maxResponseBytes")]
    ResponseBytes,
    /// See [`Requester::list_bytes_max`].
    #[error(
        "it exceeds the memory for responses, of which it may have {mib} MiB; up to 2 GiB, more memory allows more"
    )]
    Memory {
        /// What a response may have.
        mib: u16,
    },
    /// A catch-up of persistent watches has sent only what the server still knows.
    #[error("this server does not know all changes since the client's last response")]
    RecentChanges,
    /// A later login will not repeat the catch-up for all persistent watches.
    #[error("the client has restored too many watches to check them again if it logs in later")]
    RestoredWatches,
}

/// Like [`answer`], but stops a list or a `multiRead` after as much work as listing `slice_bytes` takes.
#[expect(clippy::too_many_arguments, reason = "the arguments are unrelated, and callers hold them separately")]
pub fn begin(
    view: &View,
    options: &auth::Options,
    watches: &mut WatchTable,
    lists: &mut ListCache,
    requester: &Requester<'_>,
    slice_bytes: usize,
    header @ RequestHeader { xid, op }: RequestHeader,
    body: &[u8],
    out: &mut Vec<u8>,
) -> Begun {
    let mut answer = Answer::new(view, options, watches, requester);
    if matches!(op, OpCode::SET_WATCHES | OpCode::SET_WATCHES2) {
        return answer.set_watches(header, body, slice_bytes, out);
    }
    if matches!(op, OpCode::GET_CHILDREN | OpCode::GET_CHILDREN2 | OpCode::GET_EPHEMERALS | OpCode::MULTI_READ)
        || op.is_keeper_read()
    {
        return Answer { lists: Some(lists), ..answer }.begin(header, body, slice_bytes, out);
    }
    let start = out.len();
    let mut err = ErrorCode::OK;
    put_frame(out, |out| {
        ReplyHeader { xid, zxid: view.zxid(), err }.encode(out);
        let body_start = out.len();
        if let Err(refused) = answer.body(op, &mut Reader::new(body), out) {
            out.truncate(body_start);
            err = refused.code();
        }
    });
    if err != ErrorCode::OK {
        let at = start + 4 + ReplyHeader::LEN - 4;
        out[at..at + 4].copy_from_slice(&err.0.to_be_bytes());
    }
    Begun::Answered(err.into())
}

/// Appends the missed events that `setWatches` could not check, as far as the client may now read their znodes. Call
/// this after the client has gained an identity, unless it needs [`Unfinished::after_login`].
pub fn send_missed_events(
    view: &View,
    options: &auth::Options,
    watches: &mut WatchTable,
    requester: &Requester<'_>,
    out: &mut Vec<u8>,
) {
    let unchecked = watches.unchecked().take(requester.watcher);
    let mut answer = Answer::new(view, options, watches, requester);
    for UncheckedWatch { path, list, seen } in unchecked {
        if let Some(event) = answer.restore(&path, list, seen) {
            answer.watches.remove(&path, list.watcher_type(), requester.watcher);
            put_event_frame(out, event, &path, NO_ZXID);
        }
    }
}

/// The limits of a `multiRead`, beyond which it fails with `BADARGUMENTS`. Without them, a 1 MB request could read a
/// large znode 60,000 times (CVE-2026-100302). [`Requester::list_bytes_max`] also limits the whole reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MultiReadLimits {
    /// The number of operations in Apache's dialect (`multiRead.maxOps`).
    pub ops_max: u32,
    /// The size of the reply's body in Apache's dialect (`multiRead.maxResponseBytes`).
    pub bytes_max: u32,
    /// The same in Keeper's dialect, and for Keeper's lists that look at znodes. ClickHouse gets the same data from
    /// Apache with single reads, so by default there is no limit.
    pub keeper_bytes_max: u32,
}

impl MultiReadLimits {
    /// Apache's and Keeper's defaults.
    pub const DEFAULT: Self = Self { ops_max: 1000, bytes_max: 64 << 20, keeper_bytes_max: u32::MAX };
}

/// Why a read failed.
enum ReadError {
    Code(ErrorCode),
    Refused(Refusal, ErrorCode),
    Undecodable,
    /// Decoding the request failed after part of the reply had been written. The client still receives that part, as it
    /// does from Apache.
    Midway,
}

impl ReadError {
    const fn code(self) -> ErrorCode {
        match self {
            Self::Code(code) | Self::Refused(_, code) => code,
            Self::Undecodable | Self::Midway => ErrorCode::MARSHALLING_ERROR,
        }
    }
}

impl From<ErrorCode> for ReadError {
    fn from(code: ErrorCode) -> Self {
        Self::Code(code)
    }
}

impl From<DecodeError> for ReadError {
    fn from(_: DecodeError) -> Self {
        Self::Undecodable
    }
}

struct Answer<'a> {
    view: &'a View,
    options: &'a auth::Options,
    watches: &'a mut WatchTable,
    requester: &'a Requester<'a>,
    check_cache: CheckCache,
    lists: Option<&'a mut ListCache>,
}

impl<'a> Answer<'a> {
    #[inline]
    fn new(
        view: &'a View,
        options: &'a auth::Options,
        watches: &'a mut WatchTable,
        requester: &'a Requester<'a>,
    ) -> Self {
        Self { view, options, watches, requester, check_cache: CheckCache::default(), lists: None }
    }

    fn body(&mut self, op: OpCode, body: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<(), ReadError> {
        match op {
            OpCode::GET_DATA => {
                let request = PathWatchRequest::decode(body)?;
                if !(request.path.starts_with(KEEPER_PREFIX) && self.get_keeper_znode(&request.path, out)) {
                    self.get_data(&request, out)?;
                }
            }
            OpCode::EXISTS => {
                let request = PathWatchRequest::decode(body)?;
                self.exists(&request, out)?;
            }
            _ => self.other_body(op, body, out)?,
        }
        Ok(())
    }

    /// Answers the short reads except `getData` and `exists`. This function is not inlined, because its large stack frame
    /// would slow down `getData` and `exists`. [`Self::set_watches`] is not inlined for the same reason.
    #[inline(never)]
    fn other_body(&mut self, op: OpCode, body: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<(), ReadError> {
        match op {
            OpCode::GET_ACL => {
                let path = decode_path(body)?.ok_or(DecodeError::NullPath)?;
                self.get_acl(&path, out)?;
            }
            OpCode::GET_ALL_CHILDREN_NUMBER => {
                let path = decode_path(body)?.ok_or(DecodeError::NullPath)?;
                let znode = self.find_readable(&path)?;
                // If the path is empty, Apache counts the root itself in addition to its descendants.
                out.put_len(self.view.all_children_number(znode.path()) + usize::from(path.is_empty()));
            }
            OpCode::ADD_WATCH => {
                let request = decode_path_kind(body)?;
                let kind = WatchKind::from_add_watch_mode(request.kind).ok_or(ReadError::Undecodable)?;
                self.watch(&request.path, kind);
                out.put_i32(ErrorCode::OK.0);
            }
            OpCode::CHECK_WATCHES | OpCode::REMOVE_WATCHES => {
                let request = decode_path_kind(body)?;
                let kind = WatcherType::from_wire(request.kind).ok_or(ReadError::Undecodable)?;
                let (path, watcher) = (&request.path, self.requester.watcher);
                let found = if op == OpCode::CHECK_WATCHES {
                    self.watches.contains(path, kind, watcher)
                } else {
                    self.watches.remove(path, kind, watcher)
                };
                // A change consumes a one-shot watch even if the client gets no event. The true answer would therefore
                // tell the client that a znode has changed which it may not read.
                let is_persistent = matches!(kind, WatcherType::Persistent | WatcherType::PersistentRecursive);
                if !found && (is_persistent || !self.is_hidden(self.find(path))) {
                    return Err(ErrorCode::NO_WATCHER.into());
                }
            }
            OpCode::WHO_AM_I => {
                let infos = client_infos(self.requester.identities, self.options);
                out.put_len(infos.len());
                for (scheme, user) in infos {
                    out.put_ustring(scheme);
                    out.put_ustring(user);
                }
            }
            OpCode::PING => {}
            other => panic!("{other} is not a read: it must not be passed to `answer`"),
        }
        Ok(())
    }

    fn get_acl(&mut self, path: &str, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let znode = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode, Perms(Perms::READ.0 | Perms::ADMIN.0))?;
        let entry = self.acl_of(znode);
        if self.check_acl(znode, Perms::ADMIN).is_ok() {
            entry.list.encode(out);
        } else {
            acl::masked(entry).encode(out);
        }
        znode.stat().encode(out);
        Ok(())
    }

    #[inline]
    fn exists(&mut self, request: &PathWatchRequest<'_>, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let znode = self.find(&request.path);
        match znode {
            Some(znode) => self.check_acl(znode, Perms::READ)?,
            // No znode path can contain NUL, so reject the request instead of setting a watch.
            None if request.path.contains('\0') => return Err(ErrorCode::BAD_ARGUMENTS),
            None => {}
        }
        // Set the watch even if the znode does not exist: it fires on creation.
        self.add_watch_if_requested(request, WatchKind::Data);
        znode.ok_or(ErrorCode::NO_NODE)?.stat().encode(out);
        Ok(())
    }

    fn get_data(&mut self, request: &PathWatchRequest<'_>, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let znode = self.find(&request.path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode, Perms::READ)?;
        self.add_watch_if_requested(request, WatchKind::Data);
        // Growing for the stat would copy a large value again.
        out.reserve(size_of::<i32>() + znode.data().map_or(0, <[u8]>::len) + Stat::LEN);
        out.put_buffer(znode.data());
        znode.stat().encode(out);
        Ok(())
    }

    /// Restores the watches of a reconnecting client. If the client has missed a watch's event, that watch is not
    /// restored but fires immediately.
    #[inline(never)]
    fn set_watches(mut self, header: RequestHeader, body: &[u8], slice_bytes: usize, out: &mut Vec<u8>) -> Begun {
        let Ok(request) = SetWatchesRequest::decode(header.op, &mut Reader::new(body)) else {
            return Begun::Answered(self.confirm(header, ErrorCode::MARSHALLING_ERROR.into(), out));
        };
        let lists = [
            (&request.data, WatchList::Data),
            (&request.exist, WatchList::Exist),
            (&request.child, WatchList::Child),
            (&request.persistent, WatchList::Persistent),
            (&request.persistent_recursive, WatchList::PersistentRecursive),
        ];
        let watches = lists.into_iter().flat_map(|(paths, list)| paths.iter().map(move |path| (&**path, list)));
        let seen = request.relative_zxid;
        if self.view.recent_changes().is_some() && watches.clone().any(|(_, list)| list.is_persistent()) {
            let watches = watches.map(|(path, list)| UncheckedWatch { path: path.into(), list, seen });
            return self.begin_catch_up(header, watches.collect(), slice_bytes, out);
        }
        for (paths, list) in lists {
            for path in self.view.prefetching(paths.iter().map(|path| &**path)) {
                if let Some(event) = self.restore(path, list, seen) {
                    put_event_frame(out, event, path, NO_ZXID);
                }
            }
        }
        Begun::Answered(self.confirm(header, ErrorCode::OK.into(), out))
    }

    /// Appends the reply to a `setWatches`. It follows the missed events.
    fn confirm(&self, header: RequestHeader, outcome: Outcome, out: &mut Vec<u8>) -> Outcome {
        put_header_reply(out, header.xid, self.view.zxid(), outcome.err);
        outcome
    }

    /// Sets a watch again. For a one-shot watch that has missed an event since the transaction `seen`, returns that instead.
    ///
    /// If the client may not read the znode, nothing that it can observe depends on the znode's state (CVE-2026-59739).
    /// The watch is set, and the comparison waits for [`send_missed_events`]. If too many wait, the watch fires instead,
    /// changed or not, so that no change is lost.
    fn restore(&mut self, path: &str, list: WatchList, seen: Zxid) -> Option<EventType> {
        let (kind, event) = match list {
            WatchList::Data => (WatchKind::Data, EventType::NodeDataChanged),
            WatchList::Exist => (WatchKind::Data, EventType::NodeCreated),
            WatchList::Child => (WatchKind::Child, EventType::NodeChildrenChanged),
            WatchList::Persistent | WatchList::PersistentRecursive => {
                let is_recursive = list == WatchList::PersistentRecursive;
                self.watch(path, if is_recursive { WatchKind::PersistentRecursive } else { WatchKind::Persistent });
                return None;
            }
        };
        let znode = self.find(path);
        let is_missed = match (list, znode) {
            _ if self.is_hidden(znode) => !self.watches.unchecked().add(self.requester.watcher, path, list, seen),
            (WatchList::Exist, _) => znode.is_some(),
            (_, None) => return Some(EventType::NodeDeleted),
            (WatchList::Data, Some(znode)) => znode.persisted().mzxid > seen,
            (_, Some(znode)) => znode.persisted().pzxid > seen,
        };
        if !is_missed {
            self.watch(path, kind);
        }
        is_missed.then_some(event)
    }

    /// Whether the znode exists and the client may not read it.
    fn is_hidden(&self, znode: Option<&Znode>) -> bool {
        znode.is_some_and(|znode| self.check_acl(znode, Perms::READ).is_err())
    }

    /// Looks up a znode. Like Apache, it treats the empty path as the root.
    fn find(&self, path: &str) -> Option<&'a Znode> {
        self.view.znode(if path.is_empty() { "/" } else { path })
    }

    #[inline]
    fn find_readable(&self, path: &str) -> Result<&'a Znode, ErrorCode> {
        let znode = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode, Perms::READ).map(|()| znode)
    }

    fn acl_of(&self, znode: &Znode) -> &'a Arc<AclEntry> {
        self.view.acl(znode.acl_id())
    }

    #[inline]
    fn check_acl(&self, znode: &Znode, wanted: Perms) -> Result<(), ErrorCode> {
        self.check_cache.check(self.acl_of(znode), wanted, self.requester.identities, self.options)
    }

    fn add_watch_if_requested(&mut self, request: &PathWatchRequest<'_>, kind: WatchKind) {
        if request.watch {
            self.watch(&request.path, kind);
        }
    }

    fn watch(&mut self, path: &str, kind: WatchKind) {
        self.watches.add(path, kind, self.requester.watcher);
    }
}

/// Apache allows setting and checking watches on a null path. Such watches never fire. To imitate that, this function
/// replaces null with a path that no znode can have.
fn decode_path_kind<'b>(body: &mut Reader<'b>) -> Result<PathKindRequest<'b>, DecodeError> {
    Ok(PathKindRequest { path: body.ustring_opt()?.unwrap_or(Cow::Borrowed("\0")), kind: body.i32()? })
}
