//! The state with which a new timeline begins.
//!
//! The state comes from a file or an archive, so it is hostile. It must be one that clients could have built: the rest
//! of the server relies on that. For example, the deletion of an overlong ephemeral would not fit into a log record.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::ids::{Epoch, HistoryId, SessionId, Zxid};
use crate::session::generation_of;
use crate::storage::apache::folder::end_lost_sessions;
use crate::storage::recovery::Applied;
use crate::time::WallTime;
use crate::tree::{Tree, View, Znode};
use crate::wire::acl::AclList;
use crate::wire::path;
use crate::wire::session_key::{KeyChange, SessionKey};

/// The highest epoch that a restored state may have. Epochs never decrease, so without this limit one wrong file could
/// leave the ensemble with no epochs for future elections.
pub const EPOCH_MAX: Epoch = Epoch(1 << 30);

/// The paths of the znodes that the server creates itself.
const RESERVED: [&str; 4] = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

/// An error message shows this many characters of a path.
const SHOWN_CHARS_MAX: usize = 200;

/// What the server grants to clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `jute.maxbuffer`, in bytes. It bounds an ACL, and a znode's path and data together.
    pub request_bytes_max: usize,
    /// `maxSessionTimeout`, in milliseconds. A longer timeout is shortened.
    pub session_timeout_max_ms: i32,
}

/// Why a state cannot be restored.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("the data cannot be restored: {0}")]
pub struct Invalid(pub(super) String);

/// A tree and its sessions that have passed all checks.
pub struct State {
    pub(super) tree: Tree,
    pub(super) sessions: BTreeMap<SessionId, i32>,
    /// The highest epoch that the old timeline is known to have reached.
    pub(super) known: Epoch,
}

impl State {
    /// Checks a tree and its `sessions`, which have their timeouts in milliseconds. `known` is the highest epoch that
    /// the source of the tree knows of.
    ///
    /// The state loses its list of members, and the ephemerals whose session is not listed. Its session key will serve
    /// only the restored sessions. The result depends only on the arguments, so all members get the same one.
    ///
    /// # Errors
    /// If clients could not have built this state within the `limits`.
    pub fn new(
        mut tree: Tree,
        mut sessions: BTreeMap<SessionId, i32>,
        known: Epoch,
        limits: Limits,
    ) -> Result<Self, Invalid> {
        check_reserved(tree.view())?;
        // Clear the ensemble configuration in the tree, because the snapshot may come from another ensemble. Each
        // member writes its current configuration into the tree when it starts.
        tree.set_config(b"", Zxid::ZERO, WallTime(0), &mut Vec::new());
        let view = tree.view();
        let mut newest = view.zxid();
        for znode in view.iter() {
            let zxid = check_znode(znode, limits).map_err(|what| invalid_znode(znode, &what))?;
            newest = newest.max(zxid);
        }
        check_acls(view, limits)?;
        let known = known.max(newest.epoch());
        if known > EPOCH_MAX {
            return Err(Invalid(format!("its epoch {:#x} is too high", known.0)));
        }
        for (session, timeout_ms) in &mut sessions {
            if *session == SessionId::NONE || *timeout_ms < 0 {
                return Err(Invalid(format!("the session {session} with a timeout of {timeout_ms} ms is invalid")));
            }
            *timeout_ms = limits.session_timeout_max_ms.min(*timeout_ms);
        }
        inherit_key(&mut tree, &mut sessions);
        let mut applied = Applied::new(tree, sessions);
        end_lost_sessions(&mut applied)
            .map_err(|error| Invalid(format!("{error}; set extendedTypesEnabled=true in zoo.cfg")))?;
        Ok(Self { tree: applied.tree, sessions: applied.sessions, known })
    }

    /// The znodes, and the last zxid of the old timeline that they contain.
    pub fn view(&self) -> &View {
        self.tree.view()
    }

    /// The number of sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The origin of a timeline that begins with this state. It is the same on all members that have the same state.
    pub fn origin(&self) -> HistoryId {
        let view = self.view();
        // The digest would not do, because it can be disabled, and ignores ACLs and sessions.
        let acls: BTreeMap<_, _> = view.acls().map(|(id, acl)| (id, crc32fast::hash(acl.list.as_bytes()))).collect();
        let hash_of = |znode: &Znode| {
            let (stat, mut hasher) = (znode.persisted(), crc32fast::Hasher::new());
            let acl = acls.get(&znode.acl_id()).copied().unwrap_or_default();
            let numbers = [stat.czxid.0, stat.mzxid.0, stat.pzxid.0, stat.mtime.0, acl.into()];
            hasher.update(znode.path().as_bytes());
            hasher.update(znode.data().unwrap_or_default());
            hasher.update(numbers.map(i64::to_be_bytes).as_flattened());
            u64::from(hasher.finalize())
        };
        // Each member writes its own znodes, such as the usage of a quota.
        let znodes = view.iter().filter(|znode| !znode.path().starts_with("/zookeeper/"));
        let mut hasher = Sha256::new().chain_update(znodes.map(hash_of).fold(0, u64::wrapping_add).to_be_bytes());
        hasher.update([view.zxid().0, self.known.0.into()].map(i64::to_be_bytes).as_flattened());
        self.sessions.keys().for_each(|session| hasher.update(session.0.to_be_bytes()));
        HistoryId::UNKNOWN.after_restore(first_bytes(hasher), false)
    }
}

/// The first 64 bits of a hash.
pub(super) fn first_bytes(hasher: Sha256) -> u64 {
    u64::from_be_bytes(*hasher.finalize().first_chunk().expect("8 of 32 bytes"))
}

fn invalid_znode(znode: &Znode, what: &str) -> Invalid {
    let shown: String = znode.path().escape_debug().take(SHOWN_CHARS_MAX).collect();
    Invalid(format!("its znode {shown} {what}"))
}

fn check_reserved(view: &View) -> Result<(), Invalid> {
    if view.znode("/zookeeper").is_none() {
        return Err(Invalid("it has no znode /zookeeper".to_owned()));
    }
    // Reject a snapshot in which a reserved znode is not persistent, because the server would eventually delete
    // that znode. If it deleted `/zookeeper`, an ensemble member could no longer start.
    let mut reserved = RESERVED.into_iter().filter_map(|path| view.znode(path));
    let temporary = reserved.find(|znode| znode.persisted().ephemeral_owner != 0);
    temporary.map_or(Ok(()), |znode| Err(invalid_znode(znode, "is not persistent")))
}

/// Returns the highest zxid in the znode's stat.
fn check_znode(znode: &Znode, limits: Limits) -> Result<Zxid, String> {
    let (stat, len) = (znode.persisted(), znode.path().len() + znode.data().map_or(0, <[u8]>::len));
    if len > limits.request_bytes_max {
        Err(format!("has {len} bytes of path and data; raise jute.maxbuffer, which is {}", limits.request_bytes_max))
    } else if !path::is_valid(znode.path()) {
        Err("has an invalid path".to_owned())
    } else if znode.is_ephemeral() && znode.num_children() > 0 {
        Err("is ephemeral and has children; if it has a TTL, set extendedTypesEnabled=true in zoo.cfg".to_owned())
    } else if stat.czxid.min(stat.mzxid).min(stat.pzxid) < Zxid::ZERO {
        Err("has a negative zxid".to_owned())
    } else {
        Ok(stat.czxid.max(stat.mzxid).max(stat.pzxid))
    }
}

fn check_acls(view: &View, limits: Limits) -> Result<(), Invalid> {
    for (id, entry) in view.acls() {
        if let Some(what) = problem_of(&entry.list, limits)
            && let Some(znode) = view.iter().find(|znode| znode.acl_id() == id)
        {
            return Err(invalid_znode(znode, &what));
        }
    }
    Ok(())
}

/// An unknown scheme is no problem. It may be from a provider of Apache's server, and then matches no client.
fn problem_of(list: &AclList<'_>, limits: Limits) -> Option<String> {
    let len = list.as_bytes().len();
    if len > limits.request_bytes_max {
        return Some(format!("has an ACL of {len} bytes; raise jute.maxbuffer, which is {}", limits.request_bytes_max));
    }
    let has_wrong_id =
        list.iter().any(|acl| acl.id.scheme == "auth" || acl.id.scheme == "world" && acl.id.id != "anyone");
    (list.is_empty() || has_wrong_id || SessionKey::is_in_list(list)).then(|| "has an invalid ACL".to_owned())
}

/// Leaves the key to the restored sessions. The first primary of the new timeline draws the next one.
fn inherit_key(tree: &mut Tree, sessions: &mut BTreeMap<SessionId, i32>) {
    let key = tree.view().session_key();
    // Only one earlier key is kept. The sessions of the one before would fall back to Apache's computable password.
    if let Some(earlier) = key.filter(|key| !key.is_inherited()).and_then(|key| key.earlier) {
        sessions.retain(|session, _| generation_of(*session) != Some(earlier.generation));
    }
    tree.change_session_key(KeyChange::Set(SessionKey::inherited(key)));
}
