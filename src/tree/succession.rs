//! Checks whether one state of the tree can have evolved from another.

use super::View;
use super::znode::Znode;
use crate::time::WallTime;

/// The data that would be lost by replacing the current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The path of a znode that is missing or outdated in the state that would replace the current one.
    pub path: String,
    /// The number of znodes in the current state, excluding ephemeral and system znodes.
    pub znodes: usize,
    /// How many of the znodes counted in `znodes` also exist in the replacement.
    pub survivors: usize,
    /// The creation time of the oldest znode counted in `znodes`.
    pub oldest: WallTime,
}

impl View {
    /// Returns the data that would be lost if `other` replaced this state. Returns `None` if `other` could be a later
    /// state of the same history.
    ///
    /// A znode is identified by its path, czxid and ctime. In a later state of the same history, each znode of `self`
    /// is either unchanged, newer or deleted. The parent of a deleted znode must have a pzxid higher than the zxid of
    /// `self`.
    ///
    /// This function also reports a loss if none of the znodes exists in `other`, because then nothing proves a common
    /// history. It ignores ephemerals, because they end with their sessions. The run time is linear in the number of
    /// znodes.
    pub fn loss_by(&self, other: &Self) -> Option<Loss> {
        let (mut znodes, mut survivors, mut oldest) = (0, 0, i64::MAX);
        let (mut first, mut lost) = (None, None);
        for znode in self.iter().filter(|znode| is_of_clients(znode)) {
            znodes += 1;
            oldest = oldest.min(znode.persisted().ctime.0);
            first.get_or_insert(znode);
            let later = other.znode(znode.path()).filter(|later| is_same(znode, later));
            survivors += usize::from(later.is_some());
            let is_explained = match later {
                Some(later) => is_later(znode, later),
                // The znode is missing from `other`. If it was deleted, then its parent has a newer pzxid there. If the
                // parent is missing too, another iteration of this loop checks the parent.
                None => other.znode(parent(znode)).is_none_or(|parent| parent.persisted().pzxid > self.zxid()),
            };
            if !is_explained {
                lost.get_or_insert(znode);
            }
        }
        let lost = lost.or_else(|| first.filter(|_| survivors == 0))?;
        Some(Loss { path: lost.path().to_string(), znodes, survivors, oldest: WallTime(oldest) })
    }
}

fn is_of_clients(znode: &Znode) -> bool {
    let path: &str = znode.path();
    let is_system = path == "/" || path == "/zookeeper" || path.starts_with("/zookeeper/");
    !is_system && !znode.is_ephemeral()
}

fn is_same(znode: &Znode, other: &Znode) -> bool {
    let (one, other) = (znode.persisted(), other.persisted());
    (one.czxid, one.ctime) == (other.czxid, other.ctime)
}

fn is_later(znode: &Znode, later: &Znode) -> bool {
    let (one, later) = (znode.persisted(), later.persisted());
    later.mzxid >= one.mzxid && later.pzxid >= one.pzxid && later.aversion >= one.aversion
}

fn parent(znode: &Znode) -> &str {
    match znode.path().rsplit_once('/') {
        Some(("", _)) | None => "/",
        Some((parent, _)) => parent,
    }
}
