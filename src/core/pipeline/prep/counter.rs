//! Lets `backup extract` raise a znode's sequence counter in one step.
//!
//! No request sets the counter, but a create transaction carries its parent's new value, and every server takes that.
//! So the request is an ordinary `multi` that creates the child [`COUNTING_CHILD`], with the wanted value as its data, and
//! deletes it at once. Apache's followers forward and apply it. Apache's leader raises the counter only by one.

use super::{Pending, Prep};
use crate::pipeline::path::parent_for_create;
use crate::tree::ephemeral_type::OwnerKind;
use crate::wire::acl::{AclList, Perms};
use crate::wire::create_mode::CreateMode;
use crate::wire::multi::MultiOp;
use crate::wire::op::OpCode;
use crate::wire::path::is_valid as is_valid_path;
use crate::wire::txn::{CreateKind, CreateTxn, SubTxn, Txn};

/// The name of the child that raises its parent's counter. It exists only within a `multi`.
pub const COUNTING_CHILD: &str = "zoo-server-extract";

impl Prep<'_> {
    /// Returns the parts for the first two of `ops`, if they raise a counter and the client may do that. Otherwise they
    /// are ordinary operations. A counter is never lowered.
    pub(super) fn raise_counter<'a>(&mut self, ops: &[MultiOp<'a>]) -> Option<[SubTxn<'a>; 2]> {
        let [MultiOp::Create(OpCode::CREATE, create), MultiOp::Delete(delete), ..] = ops else { return None };
        let (path, parent_path) = (&create.path, parent_for_create(&create.path)?);
        let is_request = path.rsplit('/').next() == Some(COUNTING_CHILD)
            && (&delete.path, delete.version) == (path, -1)
            && create.mode() == Some(CreateMode::Persistent)
            && create.acl == AclList::OPEN;
        if !is_request || self.session_state.any.is_err() || !is_valid_path(path) || self.lookup(path).is_some() {
            return None;
        }
        let wanted: i32 = str::from_utf8(create.data?).ok()?.parse().ok()?;
        let parent = self.lookup(parent_path).filter(|parent| parent.kind != OwnerKind::Ephemeral)?;
        // A counter at its maximum makes the znode useless. Its administrators and its creator could do that anyway.
        if !parent.is_new && self.check_acl(parent.acl, Perms::ADMIN).is_err() {
            return None;
        }
        // But nobody could replace the root or a reserved znode.
        if (parent_path == "/" || parent_path.starts_with("/zookeeper")) && wanted > i32::MAX / 2 {
            return None;
        }
        let cversion = wanted.max(parent.cversion.saturating_add(1));
        self.set_pending(parent_path, Some(Pending { cversion, ..parent.to_pending() }));
        let (acl, kind) = (AclList::OPEN, CreateKind::Persistent);
        let child = CreateTxn { path: path.clone(), data: create.data, acl, kind, parent_cversion: cversion };
        Some([
            SubTxn { op: OpCode::CREATE, txn: Txn::Create(child) },
            SubTxn { op: OpCode::DELETE, txn: Txn::Delete { path: path.clone() } },
        ])
    }
}
