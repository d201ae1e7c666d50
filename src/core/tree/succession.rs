//! Checks whether one state of the tree can have evolved from another.

use super::View;
use super::map::SharedStr;
use super::znode::Znode;
use crate::ids::Zxid;
use crate::time::WallTime;

/// What the check needs of the earlier state. It has no data, so the tree can be freed before the later one is built.
pub struct Outline {
    zxid: Zxid,
    znodes: Vec<Trace>,
}

/// The path of a znode, and a part of its stat.
struct Trace {
    path: SharedStr,
    czxid: Zxid,
    ctime: WallTime,
    mzxid: Zxid,
    pzxid: Zxid,
    aversion: i32,
}

impl View {
    /// Whether clients have created a znode that outlives their sessions.
    pub fn has_client_znodes(&self) -> bool {
        self.iter().any(is_of_clients)
    }

    /// The outline of the znodes that outlive their sessions. It takes 48 bytes per znode, and shares the paths.
    pub fn outline(&self) -> Outline {
        let mut znodes = Vec::with_capacity(self.node_count());
        znodes.extend(self.iter().filter(|znode| is_of_clients(znode)).map(Trace::of));
        Outline { zxid: self.zxid(), znodes }
    }
}

impl Outline {
    /// Checks whether replacing this state with `other` would lose data, and names a lost znode. Returns `None` if
    /// `other` could have developed from this state through later transactions.
    ///
    /// The check looks up each znode of `self` in `other`. Two znodes count as the same if they have the same path,
    /// czxid and ctime. If `other` is really a later state, it either still has the znode or shows that the znode was
    /// deleted.
    ///
    /// If `other` has a znode's parent but not the znode, the znode was either deleted or lost. Every deletion updates
    /// the parent's pzxid. So the znode counts as deleted if that pzxid is higher than the zxid of `self`, and as lost
    /// otherwise.
    ///
    /// This function also reports a loss if `other` contains none of the znodes of `self`. In that case, nothing proves
    /// that the two states share a history.
    ///
    /// The whole check ignores ephemerals, because they end with their sessions. The run time is linear in the number
    /// of znodes.
    pub fn loss_by(&self, other: &View) -> Option<String> {
        let (mut first, mut lost, mut has_survivor) = (None, None, false);
        for znode in &self.znodes {
            first.get_or_insert(znode);
            let later = other.znode(&znode.path).map(Trace::of).filter(|later| znode.is_same(later));
            has_survivor |= later.is_some();
            let is_explained = match later {
                Some(later) => znode.precedes(&later),
                // The znode is missing from `other`. That is no loss if a newer pzxid of its parent shows a deletion.
                // If the parent is missing too, leave the decision to the iteration that visits the parent.
                None => other.znode(znode.parent()).is_none_or(|parent| parent.persisted().pzxid > self.zxid),
            };
            if !is_explained {
                lost.get_or_insert(znode);
            }
        }
        let lost = lost.or_else(|| first.filter(|_| !has_survivor))?;
        Some(lost.path.to_string())
    }
}

fn is_of_clients(znode: &Znode) -> bool {
    let path: &str = znode.path();
    let is_system = path == "/" || path == "/zookeeper" || path.starts_with("/zookeeper/");
    !is_system && !znode.is_ephemeral()
}

impl Trace {
    fn of(znode: &Znode) -> Self {
        let stat = znode.persisted();
        let (czxid, ctime, mzxid, pzxid, aversion) = (stat.czxid, stat.ctime, stat.mzxid, stat.pzxid, stat.aversion);
        Self { path: znode.path.clone(), czxid, ctime, mzxid, pzxid, aversion }
    }

    fn is_same(&self, other: &Self) -> bool {
        (self.czxid, self.ctime) == (other.czxid, other.ctime)
    }

    fn precedes(&self, later: &Self) -> bool {
        later.mzxid >= self.mzxid && later.pzxid >= self.pzxid && later.aversion >= self.aversion
    }

    fn parent(&self) -> &str {
        match self.path.rsplit_once('/') {
            Some(("", _)) | None => "/",
            Some((parent, _)) => parent,
        }
    }
}
