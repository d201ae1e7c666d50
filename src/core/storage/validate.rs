//! The one check of a tree that comes from outside: from Apache's folder, an uploaded file or an archive.
//!
//! Whatever a server serves must be restorable. So the check does not depend on the configuration, and accepts what no
//! client could write today: old releases stored odd paths and ACLs, and `jute.maxbuffer` may have been higher. It rejects
//! only what would harm a server. An import runs it too, so no server begins to serve such data.

use thiserror::Error;

use crate::ids::Epoch;
use crate::tree::{View, Znode};
use crate::wire::session_key::SessionKey;

/// The highest epoch that a restored state may have. Epochs never decrease, so without this limit one wrong file could
/// leave the ensemble with no epochs for future elections.
pub const EPOCH_MAX: Epoch = Epoch((1 << 31) - (1 << 24));

/// The paths of the znodes that the server creates itself.
const RESERVED: [&str; 4] = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

/// An error message shows this many characters of a path.
const SHOWN_CHARS_MAX: usize = 200;

/// Why a server cannot use a state.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("no server can use this data: {0}")]
pub struct Invalid(pub(super) String);

/// Returns the highest epoch in the tree, including the stats of its znodes.
///
/// # Errors
/// If the tree would harm a server.
pub fn validate(view: &View) -> Result<Epoch, Invalid> {
    // Reject a snapshot in which a reserved znode is not persistent, because the server would eventually delete
    // that znode. If it deleted `/zookeeper`, an ensemble member could no longer start.
    let mut reserved = RESERVED.into_iter().filter_map(|path| view.znode(path));
    if let Some(znode) = reserved.find(|znode| znode.persisted().ephemeral_owner != 0) {
        return Err(invalid_znode(znode, "is not persistent"));
    }
    // The next load would take such an ACL for the key, and clients could read it.
    let mut keys = view.acls().filter(|(_, entry)| SessionKey::is_in_list(&entry.list));
    if let Some(znode) = keys.find_map(|(id, _)| view.iter().find(|znode| znode.acl_id() == id)) {
        return Err(invalid_znode(znode, "has a session key as its ACL"));
    }
    let mut newest = view.zxid();
    for znode in view.iter() {
        let stat = znode.persisted();
        newest = newest.max(stat.czxid).max(stat.mzxid).max(stat.pzxid);
        if newest.epoch() > EPOCH_MAX && newest > view.zxid() {
            return Err(invalid_znode(znode, &format!("has the zxid {newest}, which is too high")));
        }
    }
    check_epoch(newest.epoch())
}

pub(super) fn check_epoch(epoch: Epoch) -> Result<Epoch, Invalid> {
    if epoch > EPOCH_MAX { Err(Invalid(format!("its epoch {:#x} is too high", epoch.0))) } else { Ok(epoch) }
}

fn invalid_znode(znode: &Znode, what: &str) -> Invalid {
    let shown: String = znode.path().escape_debug().take(SHOWN_CHARS_MAX).collect();
    Invalid(format!("its znode {shown} {what}"))
}
