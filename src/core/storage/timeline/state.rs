//! The state with which a new timeline begins.
//!
//! A restore undoes writes. A client that has seen them must not resume, or it would believe in a lock that another
//! client now holds. So the callers pass no sessions, unless the operator insists.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use crate::ids::{Epoch, HistoryId, SessionId, Zxid};
use crate::session::generation_of;
use crate::storage::apache::folder::{disabled_ttls, end_lost_sessions};
use crate::storage::validate::{Invalid, check_epoch, validate};
use crate::time::WallTime;
use crate::tree::{Tree, View, Znode};
use crate::wire::acl::AclList;
use crate::wire::op::OpCode;
use crate::wire::session_key::{KeyChange, SessionKey};
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

/// What the server grants to clients.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `jute.maxbuffer`, in bytes. A session ends if it has an ephemeral with a longer path.
    pub request_bytes_max: usize,
    /// `maxSessionTimeout`, in milliseconds. A longer timeout is shortened.
    pub session_timeout_max_ms: i32,
}

/// A tree and its sessions that have passed all checks.
pub struct State {
    pub(super) tree: Tree,
    pub(super) sessions: BTreeMap<SessionId, i32>,
    /// The highest epoch that the old timeline is known to have reached.
    pub(super) known: Epoch,
}

impl State {
    /// Checks a tree. `sessions` are those to keep, with their timeouts in milliseconds. `known` is the highest epoch
    /// that the source of the tree knows of.
    ///
    /// The state loses its list of members, and the ephemerals whose session is not listed. Its session key will serve
    /// only the restored sessions. The result depends only on the arguments, so all members get the same one.
    ///
    /// # Errors
    /// If the tree fails [`validate`], or `known` is too high.
    pub fn new(
        mut tree: Tree,
        mut sessions: BTreeMap<SessionId, i32>,
        known: Epoch,
        limits: Limits,
    ) -> Result<Self, Invalid> {
        let known = check_epoch(known.max(validate(tree.view())?))?;
        add_reserved_parent(&mut tree);
        // Clear the ensemble configuration in the tree, because the snapshot may come from another ensemble. Each
        // member writes its current configuration into the tree when it starts.
        tree.set_config(b"", Zxid::ZERO, WallTime(0), &mut Vec::new());
        sessions.retain(|session, timeout_ms| {
            *timeout_ms = limits.session_timeout_max_ms.min(*timeout_ms);
            // The deletion of an overlong ephemeral would not fit into a log record.
            let can_end = tree.view().ephemerals(*session).all(|path| path.len() <= limits.request_bytes_max);
            can_end && *session != SessionId::NONE && *timeout_ms >= 0
        });
        inherit_key(&mut tree, &mut sessions);
        end_lost_sessions(&mut tree, &sessions);
        Ok(Self { tree, sessions, known })
    }

    /// The znodes, and the last zxid of the old timeline that they contain.
    pub fn view(&self) -> &View {
        self.tree.view()
    }

    /// The number of sessions.
    pub fn session_count(&self) -> usize {
        self.sessions.len()
    }

    /// The number of TTL znodes that will not expire, because `extendedTypesEnabled` is not set.
    pub fn disabled_ttls(&self) -> usize {
        disabled_ttls(self.view())
    }

    /// The state for another attempt at the timeline with this `origin`. The first attempt may have raised the member's
    /// accepted epoch. Counting that epoch as known would make the zxids leap twice.
    #[must_use]
    pub fn repeating(mut self, origin: HistoryId) -> Self {
        let known = self.known;
        self.known = Epoch(known.0.saturating_sub(Epoch::RESTORE_LEAP));
        if self.origin() == origin { self } else { Self { known, ..self } }
    }

    /// The same state, whose znodes are never freed. That saves time in a process that ends after the installation.
    #[must_use]
    pub fn leaked(mut self) -> Self {
        std::mem::forget(self.tree.create_version());
        self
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
        let znodes = view.iter_prefetching().filter(|znode| !znode.path().starts_with("/zookeeper/"));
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

/// Creates `/zookeeper` if it is missing. A standalone server can do without it, but the configuration needs a parent.
fn add_reserved_parent(tree: &mut Tree) {
    const PATH: &str = "/zookeeper";
    if tree.view().znode(PATH).is_none() {
        let (zxid, op, kind) = (tree.view().zxid(), OpCode::CREATE, CreateKind::Persistent);
        let create = CreateTxn { path: PATH.into(), data: Some(b""), acl: AclList::OPEN, kind, parent_cversion: 0 };
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WallTime(0), op };
        tree.apply(&header, &Txn::Create(create), &mut Vec::new());
    }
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
