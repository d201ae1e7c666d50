//! The request pipeline: turns a request into a transaction, applies it to the tree, and builds the reply. It
//! corresponds to Apache's `PrepRequestProcessor` and the write half of `FinalRequestProcessor`, without the queues
//! between them.
//!
//! The module does no I/O. The caller supplies the time, and the module writes records and replies into buffers.
//! [`Pipeline`] owns the tree and the sessions. It validates a request against the head (the newest state) of the tree,
//! applies the transaction immediately, and returns the record to log. The caller must hold back the reply until the
//! record is durable.
//!
//! Invariants:
//! - A request consumes at most one zxid, and a record is logged if and only if it consumes one. Zxids are therefore
//!   contiguous in the log, and replay gives the same tree and digest.
//! - A rejected write changes nothing. It is still logged, as an error transaction, because Apache's followers rely on
//!   that record.
//! - The applied transaction is identical to the logged one.
//!
//! In an ensemble, the leader's pipeline creates transactions and the others apply them. The role can change at any
//! time.
//!
//! | module | purpose |
//! |---|---|
//! | `follow` | applying the leader's transactions and replying from them |
//! | `lead` | forwarded requests, epochs and rollback |
//! | `local` | local sessions and their upgrade, a learner's clients, read-only servers |
//! | `password` | session passwords and the key they are derived from |
//! | `bound` | upper bounds for record lengths |
//! | `stepwise_close` | closing a session with very many ephemerals |
//! | [`read`] | answering reads and setting their watches |
//! | `prep` | validation of writes |
//! | `limit` | log lines and counts for writes that exceed a limit |
//! | `shape` | the response to a request that is logged as a `multi` |
//! | `reconfig` | membership changes |
//! | [`acl`] [`auth`] `path` [`quota`] `container` | ACLs, identities, parent paths, quotas, container cleanup |

/// The pattern for the classes of operations that a shard answers itself.
macro_rules! shard_classes {
    () => {
        Class::Read | Class::LongRead | Class::KeeperRead | Class::Ping | Class::SetWatches | Class::Login
    };
}

pub mod acl;
pub mod auth;
mod bound;
mod container;
mod event;
mod follow;
mod lead;
mod limit;
mod local;
mod password;
mod path;
mod prep;
pub mod quota;
pub mod read;
mod reconfig;
mod shape;
mod stepwise_close;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

pub use self::container::ContainerCheck;
pub use self::event::{AclCache, acl_allows_event, fire, may_notify, tables_of};
pub use self::follow::{Answered, Awaiting, DigestMismatch, FollowError, Followed, answer_of};
pub use self::lead::MemberOptions;
use self::limit::Limit;
use self::local::Awaited;
pub use self::local::{LearnerReopened, ReadOnlyReopened, Route, Upgrade};
use self::password::KeyOptions;
pub use self::path::{CONFIG_PATH, parent_for_delete};
pub use self::prep::{COUNTING_CHILD, multi_cost};
use self::prep::{FailedMulti, Prep, SessionState};
pub use self::reconfig::QuorumView;
pub use self::shape::Shape;
pub use self::stepwise_close::begins_stepwise_close;
use crate::ids::{SessionId, Zxid};
use crate::latency::Namespaces;
use crate::quorum::Membership;
use crate::session::{Owner, SessionError, Sessions, negotiate};
use crate::time::{Instant, WallTime};
use crate::tree::ephemeral_type::OwnerOptions;
use crate::tree::{Applied, Change, Defragmentation, Tree, Version, View};
use crate::wire::acl::AclList;
use crate::wire::acl::Id;
use crate::wire::connect::Password;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, Xid};
use crate::wire::jute::{DecodeError, Put, Reader, put_frame};
use crate::wire::multi::decode_as_multi;
use crate::wire::op::{Class, OpCode};
use crate::wire::request::{CreateRequest, PathVersionRequest, SameZnode, SetAclRequest, SetDataRequest, decode_path};
use crate::wire::response::{put_header_reply, put_reply};
use crate::wire::stat::Stat;
use crate::wire::txn::{SubTxn, Txn, TxnDigest, TxnHeader, put_record};

/// Settings for validating writes. The tree has its own options (`digest.enabled`, extended types). A setting that
/// appears both here and in the tree's options must have the same value in both.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Settings for authentication and access control lists.
    pub auth: auth::Options,
    /// `extendedTypesEnabled`: whether TTL znodes can be created.
    pub extended_types: bool,
    /// Whether to read TTL znodes in the format of ZooKeeper 3.5.3 (`emulate353TTLNodes`).
    pub emulate_353: bool,
    /// `zoo.keeperExtensions`: whether the server knows ClickHouse Keeper's operations.
    pub keeper_extensions: bool,
    /// `enforceQuota`: whether writes that exceed a hard quota are rejected.
    pub enforce_quota: bool,
    /// `zoo.memory.quota`, in bytes. With `None`, the replica derives it from the memory limit.
    pub memory_quota: Option<u64>,
    /// Whether reconfiguration is allowed (`reconfigEnabled`). A standalone server rejects every reconfiguration. On
    /// such a server, this setting only determines the error code.
    pub reconfig_enabled: bool,
    /// `closeSessionTxn.enabled`: whether a `closeSession` record lists the deleted ephemerals (ZOOKEEPER-3145).
    pub close_session_txn: bool,
    /// How many ephemerals one transaction deletes when a session ends. A session with more takes several transactions.
    pub close_step_ephemerals: usize,
    /// Maximum ACL length in bytes (`jute.maxbuffer`). An ACL always fits this limit when it arrives in a request. It
    /// can exceed the limit once its `auth` entries are replaced with the client's identities.
    pub acl_bytes_max: usize,
    /// The maximum length of a transaction, in bytes. The limit ensures that the log and Apache's followers can accept
    /// every transaction.
    ///
    /// Limiting the request is not enough, because a transaction can be longer than its request. The server expands
    /// each `auth` entry of an ACL into the client's identities.
    pub txn_bytes_max: usize,
    /// `minSessionTimeout`, in milliseconds.
    pub session_timeout_min_ms: i32,
    /// `maxSessionTimeout`, in milliseconds.
    pub session_timeout_max_ms: i32,
    /// `znode.container.maxNeverUsedIntervalMs`: a container that has never had a child is deleted after this time.
    /// With 0, such a container is never deleted.
    pub container_never_used_max_ms: i64,
    /// The leader steps down after this many transactions, or earlier if the zxid counter runs out. A low value lets
    /// tests and the simulator reach the end of an epoch.
    pub epoch_txns_max: u32,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            auth: auth::Options::default(),
            extended_types: false,
            emulate_353: false,
            keeper_extensions: true,
            enforce_quota: false,
            memory_quota: None,
            reconfig_enabled: false,
            close_session_txn: true,
            close_step_ephemerals: 1000,
            acl_bytes_max: 1 << 20,
            txn_bytes_max: (2 << 20) - TXN_OVERHEAD_BYTES,
            session_timeout_min_ms: 4000,
            session_timeout_max_ms: 40_000,
            container_never_used_max_ms: 0,
            epoch_txns_max: u32::MAX,
        }
    }
}

impl Options {
    /// The tree's options for interpreting `ephemeralOwner`.
    pub const fn owners(&self) -> OwnerOptions {
        OwnerOptions { extended_types: self.extended_types, emulate_353: self.emulate_353 }
    }
}

/// A write, or another request that the replica must process.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The client's session.
    pub session: SessionId,
    /// The client's request id.
    pub xid: Xid,
    /// The operation.
    pub op: OpCode,
    /// The encoded request after the header.
    pub body: &'a [u8],
    /// The client's identities, in the order in which [`auth::add_identity`] keeps them.
    pub identities: &'a [Id<'static>],
    /// The client's connection.
    pub owner: Owner,
}

/// Output buffers for one write. The pipeline appends to all three.
#[derive(Debug)]
pub struct Sink<'a> {
    /// Receives one encoded [`TxnRecord`](crate::wire::txn::TxnRecord) if [`Done::logged`] is set.
    pub log: &'a mut Vec<u8>,
    /// The reply: one frame, or nothing.
    pub reply: &'a mut Vec<u8>,
    /// Changes that may trigger watches.
    pub changes: &'a mut Vec<Change>,
}

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Done {
    /// The zxid of the request's transaction, or the last assigned zxid if the request created no transaction.
    pub zxid: Zxid,
    /// The error code for the reply header. It is set even if there is no reply. For a failed multi it is OK, because a
    /// multi reports its errors in the body.
    pub err: ErrorCode,
    /// Whether a record has been appended to [`Sink::log`]. If so, the reply must wait until that record is durable.
    pub logged: bool,
    /// Whether to close the connection after the reply, because the session has ended or moved, or the operation is
    /// unknown.
    pub close: bool,
    /// The connection that owned the session, if this request ended a session. The caller must close that connection,
    /// which is not always the one that sent the request.
    pub ended: Option<Owner>,
}

/// A session that has just been created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Created {
    /// The id of the new session.
    pub session: SessionId,
    /// The session's password.
    pub password: Password,
    /// The timeout granted, in milliseconds.
    pub timeout_ms: i32,
    /// The zxid of the logged transaction that created the session.
    pub zxid: Zxid,
}

/// The result of a client reconnecting to its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reopened {
    /// The session is still valid.
    Ok {
        /// The timeout granted, in milliseconds.
        timeout_ms: i32,
        /// The session's previous connection, which the caller must close.
        previous_owner: Option<Owner>,
    },
    /// The session is gone or closing, or the password is wrong. Reply without a session and close the connection.
    Refused,
}

/// An upper bound on the bytes that a log record adds to its transaction: the header and the digest.
pub const TXN_OVERHEAD_BYTES: usize = 4096;

/// The maximum total length, in bytes, of the ephemeral paths that a `closeSession` record lists. The limit keeps the
/// record readable for Apache's servers. They reject packets and log records longer than `jute.maxbuffer` plus
/// `jute.maxbuffer.extrasize` (together 2 MiB by default). An Apache server that rejects a record requests it again,
/// and so never makes progress.
pub const CLOSE_PATHS_BYTES_MAX: usize = 1 << 20;

/// Owns the tree and the sessions, and validates and applies writes to them.
pub struct Pipeline {
    options: Options,
    tree: Tree,
    sessions: Sessions,
    /// The last assigned zxid. Never below the tree's zxid.
    zxid: Zxid,
    /// See [`Pipeline::take_refused`].
    refused: u64,
    quota_errors: Namespaces<u64>,
    /// The options of an ensemble member, or `None` for a standalone server.
    ensemble: Option<MemberOptions>,
    /// The local sessions, which only this server knows.
    local: Sessions,
    /// Sessions whose client is connected to this server, but whose createSession has not been applied here yet. There
    /// is at most one entry per client.
    awaited: BTreeMap<SessionId, Awaited>,
    /// `quorum` tells the pipeline which servers are members, and which of them are synchronized with the leader. The
    /// pipeline needs this to validate the next `reconfig` request. If the request is valid, the pipeline stores the
    /// new configuration in `reconfigured`.
    quorum: Option<QuorumView>,
    reconfigured: Option<Arc<Membership>>,
    /// See [`Self::take_premature`].
    premature: Option<Box<Membership>>,
    digest_mismatches: u64,
    /// Whether the installed state may include effects of transactions after its zxid. See [`Pipeline::begin_fuzzy`].
    is_fuzzy: bool,
    /// See [`Pipeline::refuses_growth`].
    memory_quota: u64,
    headroom: usize,
    /// See [`Pipeline::set_disk_room`].
    disk_room: usize,
    keys: KeyOptions,
}

impl Pipeline {
    /// Resumes from `tree` and `sessions`. The next transaction gets the zxid after `last`.
    ///
    /// # Panics
    /// If the tree and `options` interpret `ephemeralOwner` differently, or the tree is ahead of `last`.
    pub fn new(options: Options, tree: Tree, sessions: Sessions, last: Zxid) -> Self {
        Self::check_parts(&options, &tree, last);
        let tick_ms = u32::try_from(sessions.tick().as_millis()).expect("a tick comes from 32 bits of milliseconds");
        Self {
            options,
            tree,
            sessions,
            zxid: last,
            refused: 0,
            quota_errors: Namespaces::default(),
            ensemble: None,
            // Local sessions get their ids from `sessions`, just as global sessions do. The `local` table never assigns
            // an id, so it can start at `SessionId::NONE`.
            local: Sessions::new(tick_ms, SessionId::NONE),
            awaited: BTreeMap::new(),
            quorum: None,
            reconfigured: None,
            premature: None,
            digest_mismatches: 0,
            is_fuzzy: false,
            memory_quota: u64::MAX,
            headroom: usize::MAX,
            disk_room: usize::MAX,
            keys: KeyOptions::default(),
        }
    }

    fn check_parts(options: &Options, tree: &Tree, last: Zxid) {
        assert_eq!(tree.options().owners, options.owners(), "tree and pipeline read owners differently");
        assert!(tree.view().zxid() <= last, "the tree at {} is ahead of {last}", tree.view().zxid());
    }

    /// The last assigned zxid. A leader must begin a new epoch before the zxid counter runs out.
    pub const fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// The options.
    pub const fn options(&self) -> &Options {
        &self.options
    }

    /// The newest state of the tree.
    pub fn view(&self) -> &View {
        self.tree.view()
    }

    /// The tree itself. Prefer `view`, and use this only for information that a view does not provide.
    pub const fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Ends a batch and returns an immutable version of the newest state for the shards.
    pub fn create_version(&mut self) -> Version {
        self.tree.create_version()
    }

    /// See [`Tree::reclaim`].
    pub fn reclaim(&mut self, nodes_min: usize) -> bool {
        self.tree.reclaim(nodes_min)
    }

    /// See [`Tree::defragment`].
    pub fn defragment(&mut self, step_bytes: u64) -> Defragmentation {
        self.tree.defragment(step_bytes)
    }

    /// The sessions.
    pub const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Mutable access to the sessions, for recording client activity and expiring sessions.
    pub const fn sessions_mut(&mut self) -> &mut Sessions {
        &mut self.sessions
    }

    /// The number of requests that a hard quota rejected, per namespace.
    pub const fn quota_errors(&self) -> &Namespaces<u64> {
        &self.quota_errors
    }

    /// See [`Tree::take_ttl_counts`].
    pub fn take_ttl_counts(&mut self) -> (u64, u64) {
        self.tree.take_ttl_counts()
    }

    /// Resets [`Self::quota_errors`].
    pub fn reset_quota_errors(&mut self) {
        self.quota_errors = Namespaces::default();
    }

    /// The number of requests that a limit has answered with an error since the last call.
    pub fn take_refused(&mut self) -> u64 {
        std::mem::take(&mut self.refused)
    }

    /// Processes a client request that is not a read (see [`read::is_read`]). `auth` and `sasl` requests do not come
    /// here, because the connection handles them.
    ///
    /// Clients may not send `createSession`, `deleteContainer`, or a `check` outside a multi. This function treats all
    /// three as unknown operations and answers UNIMPLEMENTED. Apache gives that answer only for the `check`.
    pub fn process(&mut self, now: WallTime, request: &Request<'_>, sink: &mut Sink<'_>) -> Done {
        if self.is_local(request.session) {
            if request.op == OpCode::CLOSE_SESSION {
                return self.close_local(request, sink.reply);
            }
        } else if !self.sessions.is_live(request.session) {
            // The session has ended, so reply with an error. Apache would close the connection without a reply.
            return self.refuse(request.xid, ErrorCode::SESSION_EXPIRED, sink);
        }
        match self.class_of(request.op) {
            Class::Write => self.single(now, request, false, sink),
            Class::Reconfig => self.reconfig(now, request, false, sink),
            Class::Multi | Class::KeeperWrite => self.multi(now, request, sink),
            Class::Sync => self.sync(request, sink),
            Class::CloseSession => {
                let done = self.close(now, request.session, request.xid.0, sink);
                put_header_reply(sink.reply, request.xid, done.zxid, done.err);
                Done { close: true, ..done }
            }
            Class::CreateSession | Class::Internal | Class::Unknown | shard_classes!() => {
                self.reject_unknown_op(request.xid, sink.reply)
            }
        }
    }

    /// The class of a client's request. Keeper's writes are unknown to a server without the extensions.
    const fn class_of(&self, op: OpCode) -> Class {
        if op.is_keeper_write() && !self.options.keeper_extensions { Class::Unknown } else { op.class() }
    }

    /// Answers an unknown operation with UNIMPLEMENTED, and tells the caller to close the connection.
    fn reject_unknown_op(&self, xid: Xid, reply: &mut Vec<u8>) -> Done {
        // The reply carries zxid -1, like Apache's. Apache rejects an unknown operation before it assigns a zxid.
        put_header_reply(reply, xid, Zxid(-1), ErrorCode::UNIMPLEMENTED);
        Done { close: true, ..self.unlogged(ErrorCode::UNIMPLEMENTED) }
    }

    /// Creates a session. `owner` identifies the connection that owns it.
    pub fn create_session(
        &mut self,
        now: WallTime,
        mono: Instant,
        asked_ms: i32,
        owner: Owner,
        sink: &mut Sink<'_>,
    ) -> Created {
        let timeout_ms = self.negotiate(asked_ms);
        let first_key = self.activate_first_key();
        let session = self.allocate_session_id();
        let header = self.next_header(now, session, 0, OpCode::CREATE_SESSION);
        self.sessions.create(header.zxid, session, timeout_ms, Some(owner), mono);
        let start = sink.log.len();
        self.commit(header, &Txn::CreateSession { timeout_ms }, sink);
        if let Some(key) = first_key {
            key.append_to(sink.log, start);
        }
        Created { session, password: self.password_of(session), timeout_ms, zxid: header.zxid }
    }

    /// Moves a session to `owner` if the password is correct. Writes no log record.
    pub fn reopen_session(
        &mut self,
        mono: Instant,
        session: SessionId,
        password: &[u8],
        asked_ms: i32,
        owner: Owner,
    ) -> Reopened {
        if !self.is_password_of(session, password) {
            return Reopened::Refused;
        }
        let timeout_ms = self.negotiate(asked_ms);
        let sessions = if self.is_local(session) { &mut self.local } else { &mut self.sessions };
        match sessions.reopen(session, timeout_ms, owner, mono) {
            Ok(previous_owner) => Reopened::Ok { timeout_ms, previous_owner },
            Err(_) => Reopened::Refused,
        }
    }

    /// Closes a session and deletes its ephemerals. `cxid` is the xid of the close request, or 0 if the session
    /// expired. Writes no reply.
    pub fn close_session(&mut self, now: WallTime, session: SessionId, cxid: i32, sink: &mut Sink<'_>) -> Done {
        self.close(now, session, cxid, sink)
    }

    /// Deletes the container or TTL znode at `path` if it is still empty. `path` comes from a
    /// [`ContainerCheck`]. Writes no reply.
    pub fn delete_container(&mut self, now: WallTime, path: &str, sink: &mut Sink<'_>) -> Done {
        let state = SessionState::of(Ok(()));
        let prep = Prep::new(self.tree.view(), &self.options, &[], SessionId::NONE, state);
        let prepared = prep.delete_container(path);
        let header = self.next_header(now, SessionId::NONE, 0, OpCode::DELETE_CONTAINER);
        match prepared {
            Ok(txn) => {
                self.commit(header, &txn, sink);
                self.logged(header, ErrorCode::OK)
            }
            Err(err) => self.commit_error(header, err, sink),
        }
    }

    /// Processes a single-operation write. If the request cannot be decoded, it usually produces no transaction. The
    /// exception is a request that a learner forwarded (`is_awaited`): it produces an error transaction, because the
    /// learner waits for one.
    fn single(&mut self, now: WallTime, request: &Request<'_>, is_awaited: bool, sink: &mut Sink<'_>) -> Done {
        let state = self.session_state(request);
        let mut prep = Prep::new(self.tree.view(), &self.options, request.identities, request.session, state);
        prep.refuses_growth = self.refuses_growth();
        let named = name_null_path(request.body);
        prep.is_path_null = named.is_some();
        let mut prepared = prepare_single(&mut prep, request.op, named.as_deref().unwrap_or(request.body));
        if let Some((limit, err)) = prepared.as_ref().ok().and_then(|txn| self.limit_for_len(txn.encoded_len())) {
            prepared = Err(NotPrepared::Refused(prep.refuse(limit, err)));
        }
        // The open ACL is only one more entry, and the operator may need it for a cleanup.
        if let Ok(Txn::SetAcl { path, acl, .. }) = &prepared
            && prep.refuses_growth
            && *acl != AclList::OPEN
            && self.tree.grows_by_acl(path, acl)
        {
            prepared = Err(NotPrepared::Refused(prep.refuse(Limit::Memory((**path).into()), ErrorCode::SYSTEM_ERROR)));
        }
        if let Some(limit) = prep.exceeded.take() {
            self.report(request, &limit);
        }
        let txn = match prepared {
            Ok(ref txn) => txn,
            Err(NotPrepared::Undecodable) if is_awaited => {
                let header = self.next_header(now, request.session, request.xid.0, request.op);
                return self.commit_error_and_reply(header, ErrorCode::MARSHALLING_ERROR, request.xid, sink);
            }
            Err(NotPrepared::Undecodable) => {
                put_header_reply(sink.reply, request.xid, self.tree.view().zxid(), ErrorCode::MARSHALLING_ERROR);
                return self.unlogged(ErrorCode::MARSHALLING_ERROR);
            }
            Err(NotPrepared::Refused(err)) => {
                let header = self.next_header(now, request.session, request.xid.0, request.op);
                return self.commit_error_and_reply(header, err, request.xid, sink);
            }
        };
        let header = self.next_header(now, request.session, request.xid.0, request.op);
        let created_path = match txn {
            Txn::Create(create) => &*create.path,
            _ => "",
        };
        let applied = self.commit(header, txn, sink);
        put_reply(sink.reply, request.xid, header.zxid, |out| match request.op {
            OpCode::CREATE => out.put_ustring(created_path),
            OpCode::CREATE2 | OpCode::CREATE_CONTAINER | OpCode::CREATE_TTL => {
                out.put_ustring(created_path);
                stat_of(applied.stat).encode(out);
            }
            OpCode::SET_DATA | OpCode::SET_ACL => stat_of(applied.stat).encode(out),
            _ => {}
        });
        self.logged(header, ErrorCode::OK)
    }

    /// Processes a `multi`, or a Keeper write that stands alone.
    fn multi(&mut self, now: WallTime, request: &Request<'_>, sink: &mut Sink<'_>) -> Done {
        let decoded = decode_as_multi(request.op, request.body).ok().and_then(|mut ops| {
            let shape = Shape::of_decoded(request.op, ops.iter());
            prep::normalize_multi(&mut ops, self.ensemble.is_some())?;
            (self.options.keeper_extensions || !shape.has_keeper_write()).then_some((ops, shape))
        });
        let Some((ops, shape)) = decoded else {
            let header = self.next_header(now, request.session, request.xid.0, OpCode::MULTI);
            return self.commit_error_and_reply(header, ErrorCode::MARSHALLING_ERROR, request.xid, sink);
        };
        let state = self.session_state(request);
        let mut prep = Prep::new(self.tree.view(), &self.options, request.identities, request.session, state);
        prep.refuses_growth = self.refuses_growth();
        let prepared = prep.multi(&ops, request.body.len());
        if let Some(limit) = prep.exceeded.take() {
            self.report(request, &limit);
        }
        let header = self.next_header(now, request.session, request.xid.0, OpCode::MULTI);
        let (mut subs, failed) = match prepared {
            Ok(subs) => (subs, None),
            Err(FailedMulti { before, err }) if request.op == OpCode::MULTI => (before, Some(err)),
            Err(FailedMulti { err, .. }) => return self.commit_error_and_reply(header, err, request.xid, sink),
        };
        if let Some(err) = failed {
            // Log the failed multi as Apache does. The operations before the failed one are logged normally. The failed
            // operation and all later ones are logged as errors. A server that applies this record sees the errors and
            // changes nothing.
            let error = |err| SubTxn { op: OpCode::ERROR, txn: Txn::Error { err } };
            subs.push(error(err));
            subs.resize_with(ops.len(), || error(ErrorCode::RUNTIME_INCONSISTENCY));
        }
        if let Some((limit, err)) = self.limit_for_len(subs.iter().map(|sub| 8 + sub.txn.encoded_len()).sum()) {
            self.report(request, &limit);
            return self.commit_error_and_reply(header, err, request.xid, sink);
        }
        let txn = Txn::Multi(subs);
        let applied = if failed.is_none() {
            self.apply(header, &txn, sink)
        } else {
            self.tree.apply(&header, &txn, sink.changes)
        };
        let Txn::Multi(subs) = &txn else { unreachable!("the transaction was built as a multi above") };
        assert_eq!(subs.len(), applied.subs.len(), "the tree must look at all of a prepared multi");
        let done = if failed == Some(ErrorCode::SESSION_MOVED) {
            Done { close: true, ..self.logged(header, ErrorCode::SESSION_MOVED) }
        } else {
            put_reply(sink.reply, request.xid, header.zxid, |out| shape.put_body(subs, &applied, out));
            self.logged(header, ErrorCode::OK)
        };
        // Unlike an error transaction, a failed multi is logged with a digest.
        put_record(sink.log, &header, &txn, self.digest());
        done
    }

    /// Answers a `sync` request immediately, because the pipeline has already applied all earlier writes of the
    /// session. The caller (the replica) decides how long the reply must wait for the log or for other servers.
    fn sync(&mut self, request: &Request<'_>, sink: &mut Sink<'_>) -> Done {
        if let Err(err) = self.session_state(request).any {
            return Done { close: true, ..self.unlogged(err) };
        }
        match decode_path(&mut Reader::new(request.body)) {
            Ok(path) => {
                put_reply(sink.reply, request.xid, self.tree.view().zxid(), |out| {
                    out.put_buffer(path.as_ref().map(|path| path.as_bytes()))
                });
                self.unlogged(ErrorCode::OK)
            }
            Err(_) => {
                put_header_reply(sink.reply, request.xid, self.tree.view().zxid(), ErrorCode::MARSHALLING_ERROR);
                self.unlogged(ErrorCode::MARSHALLING_ERROR)
            }
        }
    }

    fn close(&mut self, now: WallTime, session: SessionId, cxid: i32, sink: &mut Sink<'_>) -> Done {
        // Like Apache, do not check which connection owns the session. The owner no longer matters, because no request
        // can follow a close. Also, when a session expires, its close does not come from any connection.
        self.sessions.set_closing(session);
        let header = self.next_header(now, session, cxid, OpCode::CLOSE_SESSION);
        // The record has no list of ephemerals if `closeSessionTxn.enabled` is off or the list is too long. Each server
        // then looks up the session's ephemerals in its own tree.
        let paths = self.closed_paths_len(session).map(|_| {
            let mut paths: Vec<Cow<'static, str>> =
                self.tree.view().ephemerals(session).map(|path| Cow::Owned(path.to_owned())).collect();
            // Sort the paths so that the record does not depend on the hash seed. Apache leaves them in hash set order.
            paths.sort_unstable();
            paths
        });
        self.commit(header, &Txn::CloseSession { paths }, sink);
        let ended = self.sessions.close(header.zxid, session);
        self.awaited.remove(&session);
        Done { ended, ..self.logged(header, ErrorCode::OK) }
    }

    /// Returns a transaction header with the next zxid. The caller must then commit a transaction with this header.
    fn next_header(&mut self, time: WallTime, session: SessionId, cxid: i32, op: OpCode) -> TxnHeader {
        assert!(!self.is_epoch_full(), "the epoch is full at {}: a leader must step down before this", self.zxid);
        // As in Apache, a standalone server lets the counter overflow into the next epoch.
        self.zxid = Zxid(self.zxid.0.checked_add(1).expect("no server reaches 2^63 transactions"));
        TxnHeader { session, cxid, zxid: self.zxid, time, op }
    }

    /// Applies and logs a validated transaction.
    #[inline(always)]
    fn commit(&mut self, header: TxnHeader, txn: &Txn<'_>, sink: &mut Sink<'_>) -> Applied {
        let applied = self.apply(header, txn, sink);
        // Omit the digest if a closeSession record has no path list. The digest would take the place of the list, so
        // Apache would parse it as paths.
        let is_bare = matches!(txn, Txn::CloseSession { paths: None });
        let digest = if is_bare { None } else { self.digest() };
        put_record(sink.log, &header, txn, digest);
        applied
    }

    fn apply(&mut self, header: TxnHeader, txn: &Txn<'_>, sink: &mut Sink<'_>) -> Applied {
        let applied = self.tree.apply(&header, txn, sink.changes);
        assert_eq!(
            applied.err,
            ErrorCode::OK,
            "the tree refused transaction {} ({}), which had been checked against it",
            header.zxid,
            header.op
        );
        applied
    }

    /// Logs an error transaction without replying. As in Apache, the record has no digest.
    fn commit_error(&mut self, header: TxnHeader, err: ErrorCode, sink: &mut Sink<'_>) -> Done {
        let header = TxnHeader { op: OpCode::ERROR, ..header };
        let txn = Txn::Error { err };
        self.tree.apply(&header, &txn, sink.changes);
        put_record(sink.log, &header, &txn, None);
        self.logged(header, err)
    }

    /// Logs an error transaction and writes the error reply. If the session has moved, there is no reply, and the
    /// caller is asked to close the connection (ZOOKEEPER-710).
    fn commit_error_and_reply(&mut self, header: TxnHeader, err: ErrorCode, xid: Xid, sink: &mut Sink<'_>) -> Done {
        let done = self.commit_error(header, err, sink);
        if err == ErrorCode::SESSION_MOVED {
            return Done { close: true, ..done };
        }
        put_header_reply(sink.reply, xid, header.zxid, err);
        done
    }

    fn digest(&self) -> Option<TxnDigest> {
        let is_enabled = self.tree.options().digest_enabled;
        is_enabled.then(|| TxnDigest { version: TxnDigest::VERSION, tree: self.tree.view().digest() })
    }

    /// Replies that the session has ended.
    fn refuse(&self, xid: Xid, err: ErrorCode, sink: &mut Sink<'_>) -> Done {
        put_frame(sink.reply, |out| ReplyHeader { xid, zxid: self.tree.view().zxid(), err }.encode(out));
        Done { close: true, ..self.unlogged(err) }
    }

    const fn unlogged(&self, err: ErrorCode) -> Done {
        Done { zxid: self.zxid, err, logged: false, close: false, ended: None }
    }

    const fn logged(&self, header: TxnHeader, err: ErrorCode) -> Done {
        Done { zxid: header.zxid, err, logged: true, close: false, ended: None }
    }

    /// Runs the session checks for a request (Apache's `checkSession` and `checkGlobalSession`).
    #[inline(always)]
    fn session_state(&mut self, request: &Request<'_>) -> SessionState {
        match self.sessions.check(request.session, request.owner) {
            Err(SessionError::Unknown) => self.local_session_state(request),
            known => SessionState::of(known.map_err(code_of)),
        }
    }

    /// Like [`Self::session_state`], for a session that is not global.
    fn local_session_state(&mut self, request: &Request<'_>) -> SessionState {
        let ensemble = self.ensemble.unwrap_or_default();
        match self.local.check(request.session, request.owner) {
            Ok(()) => {
                let is_upgraded_first = ensemble.local_sessions_upgrading;
                let global =
                    if is_upgraded_first { ErrorCode::SESSION_EXPIRED } else { ErrorCode::EPHEMERAL_ON_LOCAL_SESSION };
                SessionState { any: Ok(()), global: Err(global) }
            }
            Err(SessionError::Unknown) => {
                // Accept an unknown session if its id was created by another server. It may be a local session on that
                // server.
                let is_foreign =
                    ensemble.local_sessions && (request.session.0 >> 56) & 0xFF != ensemble.server_id.0 & 0xFF;
                let expired = Err(ErrorCode::SESSION_EXPIRED);
                SessionState { any: if is_foreign { Ok(()) } else { expired }, global: expired }
            }
            known => SessionState::of(known.map_err(code_of)),
        }
    }

    const fn negotiate(&self, asked_ms: i32) -> i32 {
        negotiate(asked_ms, self.options.session_timeout_min_ms, self.options.session_timeout_max_ms)
    }
}

/// Why a request failed validation. A `Refused` request always becomes an error transaction. An `Undecodable` request
/// becomes one only if a learner forwarded it.
enum NotPrepared {
    Undecodable,
    Refused(ErrorCode),
}

impl From<DecodeError> for NotPrepared {
    fn from(error: DecodeError) -> Self {
        match error {
            // An ACL entry with a null id is a decoding error, but it still becomes an error transaction in the log.
            // This matches Apache, which detects the null id only after it has assigned a zxid to the request.
            DecodeError::NullId => Self::Refused(ErrorCode::MARSHALLING_ERROR),
            _ => Self::Undecodable,
        }
    }
}

impl From<ErrorCode> for NotPrepared {
    fn from(err: ErrorCode) -> Self {
        Self::Refused(err)
    }
}

#[inline(always)]
fn prepare_single<'a>(prep: &mut Prep<'_>, op: OpCode, body: &'a [u8]) -> Result<Txn<'a>, NotPrepared> {
    let mut body = Reader::new(body);
    let txn = match op {
        OpCode::DELETE => prep.delete(&PathVersionRequest::decode(&mut body)?)?,
        OpCode::SET_DATA => prep.set_data(&SetDataRequest::decode(&mut body)?)?,
        OpCode::SET_ACL => prep.set_acl(&SetAclRequest::decode(&mut body)?)?,
        create => prep.create(create, &CreateRequest::decode(create, &mut body)?)?,
    };
    if let Some(same) = SameZnode::decode(body.rest())
        && let Txn::Delete { path } | Txn::SetData { path, .. } | Txn::SetAcl { path, .. } = &txn
    {
        prep.check_same(path, same)?;
    }
    Ok(txn)
}

/// Returns a copy of the request in which a null path (the first field) is replaced with an empty path. Returns `None`
/// if the path is not null.
///
/// Apache rejects a null path during validation, not during decoding. To match that, the empty path gets the request
/// past this server's decoder, and `Prep::is_path_null` tells the validation that the path was null.
fn name_null_path(body: &[u8]) -> Option<Vec<u8>> {
    const NULL: [u8; 4] = (-1_i32).to_be_bytes();
    body.strip_prefix(&NULL).map(|rest| [&[0; 4], rest].concat())
}

const fn code_of(error: SessionError) -> ErrorCode {
    match error {
        // Like Apache's leader, report an unknown session as expired.
        SessionError::Unknown | SessionError::Closing => ErrorCode::SESSION_EXPIRED,
        SessionError::Moved => ErrorCode::SESSION_MOVED,
    }
}

fn stat_of(stat: Option<Stat>) -> Stat {
    stat.expect("the tree gives a stat for every operation whose answer carries one")
}

#[cfg(test)]
mod tests;
