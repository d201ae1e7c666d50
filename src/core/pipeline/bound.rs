//! Upper bounds for the length of a request's log record, computed before the request is processed. When the log is
//! nearly full, the server uses these bounds to accept only the requests that fit in the reserved space. It rejects the
//! other requests before it changes any state.

use super::acl::auth_entries;
use super::prep::descendants_bytes_max;
use super::{CLOSE_PATHS_BYTES_MAX, CONFIG_PATH, Pipeline, Request};
use crate::ids::SessionId;
use crate::wire::acl::{AclList, Id};
use crate::wire::jute::Reader;
use crate::wire::keeper::KeeperWrite;
use crate::wire::multi::{MultiOp, decode_as_multi};
use crate::wire::op::OpCode;
use crate::wire::request::{CreateRequest, SetAclRequest};
use crate::wire::session_key::SessionKey;
use crate::wire::txn::{TxnDigest, TxnHeader};

/// The size of an error record in bytes: the header, the error code and the digest. Any request may fail and produce
/// such a record, so every bound includes this size.
const ENVELOPE: usize = TxnHeader::LEN + TxnDigest::LEN + 4;

/// The size of a create transaction without its path, data and ACL, in bytes. It covers the length prefixes, the
/// integer fields and the number that is appended to a sequential znode's name. That number has at most 11 characters,
/// including a minus sign.
const CREATE: usize = 4 + 11 + 4 + 4 + 8;

impl Pipeline {
    /// A tight upper bound on the size of this request's log record, in bytes. The bound holds only if the state is
    /// unchanged when [`process`](Self::process) or [`process_forwarded`](Self::process_forwarded) handles the request.
    /// For a create, `setACL` or `multi`, computing the bound costs an extra decoding of the request.
    pub fn record_len_bound(&self, request: &Request<'_>) -> usize {
        let identities = request.identities;
        let mut reader = Reader::new(request.body);
        let body = match request.op.logged_as() {
            OpCode::CLOSE_SESSION => return self.close_len_bound(request.session),
            OpCode::CREATE | OpCode::CREATE2 | OpCode::CREATE_CONTAINER | OpCode::CREATE_TTL => {
                CreateRequest::decode(request.op, &mut reader).map_or(0, |create| create_len(&create, identities))
            }
            OpCode::SET_ACL => SetAclRequest::decode(&mut reader)
                .map_or(0, |request| 8 + request.path.len() + acl_len(&request.acl, identities)),
            // The transaction is as long as the request, because it has the same fields in the same order.
            OpCode::DELETE | OpCode::SET_DATA => request.body.len(),
            OpCode::MULTI => decode_as_multi(request.op, request.body).map_or(0, |ops| {
                let len = |op: &MultiOp<'_>| match op {
                    MultiOp::Create(_, create) | MultiOp::KeeperWrite(KeeperWrite::CreateIfNotExists(create)) => {
                        create_len(create, identities)
                    }
                    MultiOp::Delete(request) | MultiOp::Check(request) => 8 + request.path.len(),
                    MultiOp::SetData(request) => 12 + request.path.len() + request.data.map_or(0, <[u8]>::len),
                    MultiOp::KeeperWrite(KeeperWrite::RemoveRecursive(root)) => {
                        8 + root.path.len() + descendants_bytes_max(root.limit).min(self.options.txn_bytes_max / 2)
                    }
                    MultiOp::KeeperWrite(write) => 8 + write.path().len(),
                    MultiOp::GetData(_) | MultiOp::GetChildren(_) | MultiOp::KeeperRead(_) => 0,
                };
                4 + ops.iter().map(|op| 8 + len(op)).sum::<usize>()
            }),
            OpCode::RECONFIG => {
                let present = self.tree.view().znode(CONFIG_PATH).and_then(|znode| znode.data()).map_or(0, <[u8]>::len);
                // The stored configuration spells out each member's role, hosts and weight, which a request may omit. A
                // member's stored text is therefore up to 16 times as long as its text in the request.
                CONFIG_PATH.len() + 64 + present + 16 * request.body.len()
            }
            OpCode::CREATE_SESSION | OpCode::CHECK | OpCode::DELETE_CONTAINER | OpCode::ERROR => 0,
            _ => return 0,
        };
        // The bound need not exceed `txn_bytes_max`, because the server rejects any longer transaction.
        ENVELOPE + body.min(self.options.txn_bytes_max)
    }

    /// The maximum length of a log record that results from a request or from closing a session.
    pub fn record_len_max(&self) -> usize {
        ENVELOPE + self.options.txn_bytes_max
    }

    /// The maximum total length, in bytes, of the ephemeral paths that a `closeSession` record lists.
    pub(super) fn close_paths_bytes_max(&self) -> usize {
        CLOSE_PATHS_BYTES_MAX.min(self.options.txn_bytes_max)
    }

    /// An upper bound on the length of the record that [`create_session`](Self::create_session) or
    /// [`upgrade`](Self::upgrade) creates. The same bound holds for the record in which the leader stores a session
    /// key.
    pub const fn create_len_bound(&self) -> usize {
        ENVELOPE + SessionKey::LEN
    }

    /// An upper bound on the length of the record that [`close_session`](Self::close_session) creates.
    pub fn close_len_bound(&self, session: SessionId) -> usize {
        ENVELOPE + self.closed_paths_len(session).unwrap_or_default()
    }

    /// Returns the size in bytes of the list of ephemeral paths in this session's `closeSession` record. Returns `None`
    /// if the record will have no such list. That happens if `closeSessionTxn.enabled` is off, or if the list would be
    /// too long.
    pub(super) fn closed_paths_len(&self, session: SessionId) -> Option<usize> {
        let max = self.options.close_session_txn.then(|| self.close_paths_bytes_max())?;
        // Stop at the limit: a session may have hundreds of thousands of ephemerals.
        let add = |len: usize, path: &str| Some(len + 4 + path.len()).filter(|len| *len <= max);
        self.tree.view().ephemerals(session).try_fold(0, add)
    }

    /// An upper bound on the length of the next record for closing a session. That record is either an intermediate
    /// step ([`close_next_step`](Self::close_next_step)) or the final record.
    pub fn close_step_len_bound(&self, session: SessionId) -> usize {
        if self.needs_stepwise_close(session) { self.record_len_max() } else { self.close_len_bound(session) }
    }

    /// An upper bound for the length of the record that [`delete_container`](Self::delete_container) creates.
    pub const fn delete_container_len_bound(&self, path: &str) -> usize {
        ENVELOPE + 4 + path.len()
    }
}

fn create_len(create: &CreateRequest<'_>, identities: &[Id<'_>]) -> usize {
    CREATE + create.path.len() + create.data.map_or(0, <[u8]>::len) + acl_len(&create.acl, identities)
}

/// Upper bound for the stored length of an ACL. An `auth` entry expands to all authenticated identities.
fn acl_len(acl: &AclList<'_>, identities: &[Id<'_>]) -> usize {
    let len = |id: &Id<'_>| 12 + id.scheme.len() + id.id.len();
    if *acl == AclList::OPEN {
        return acl.as_bytes().len();
    }
    let (auths, others) = acl.iter().fold((0, 0), |(auths, others), entry| {
        if entry.id.scheme == "auth" { (auths + 1, others) } else { (auths, others + len(&entry.id)) }
    });
    let proved: usize = if auths == 0 { 0 } else { identities.iter().map(len).sum() };
    4 + others + auth_entries(auths, identities) * proved
}
