//! The reference model of ZooKeeper's tree. It applies the committed transactions and keeps the whole history of every
//! path. It shares no code with the real tree.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::session::PARTLY_CLOSED_MS;
use zoo_core::tree::View;
use zoo_core::wire::stat::Stat;
use zoo_core::wire::txn::{CreateKind, Txn, TxnHeader};

/// A znode at some moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub data: Option<Rc<[u8]>>,
    pub czxid: Zxid,
    pub mzxid: Zxid,
    pub pzxid: Zxid,
    pub version: i32,
    pub aversion: i32,
    /// Children ever created.
    pub created: i32,
    pub children: i32,
    pub owner: SessionId,
}

impl Node {
    /// Whether `stat` matches this znode.
    pub fn is(&self, stat: &Stat) -> bool {
        let data_length = self.data.as_ref().map_or(0, |data| data.len()) as i32;
        (self.czxid, self.mzxid, self.pzxid) == (stat.czxid, stat.mzxid, stat.pzxid)
            && (self.version, self.aversion) == (stat.version, stat.aversion)
            && (2 * self.created - self.children, self.children) == (stat.cversion, stat.num_children)
            && (self.owner, data_length) == (stat.ephemeral_owner, stat.data_length)
    }
}

/// The state of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Life {
    Live,
    /// The session is closing, and some of its ephemerals may still exist.
    Ending,
    Over,
}

#[derive(Default)]
pub struct Model {
    /// For each path: every transaction that changed it, and the resulting znode.
    past: BTreeMap<String, Vec<(Zxid, Option<Node>)>>,
    /// All sessions, live or ended.
    sessions: BTreeMap<SessionId, Life>,
    /// The paths of each session's ephemeral znodes.
    ephemerals: BTreeMap<SessionId, BTreeSet<String>>,
    /// The last sequence number assigned under each path.
    numbers: BTreeMap<String, i64>,
    /// The events that a recursive watch on the root would receive, in order.
    pub changes: Vec<(Zxid, String)>,
    pub zxid: Zxid,
}

/// The model does not check the built-in znodes.
fn is_judged(path: &str) -> bool {
    path != "/" && !path.starts_with("/zookeeper")
}

fn parent_of(path: &str) -> &str {
    match path.rfind('/') {
        Some(0) | None => "/",
        Some(at) => &path[..at],
    }
}

impl Model {
    /// The current znode at a path.
    fn now(&self, path: &str) -> Option<&Node> {
        self.past.get(path)?.last()?.1.as_ref()
    }

    /// The znode at a path as of `zxid`.
    pub fn at(&self, path: &str, zxid: Zxid) -> Option<&Node> {
        let past = self.past.get(path)?;
        let index = past.partition_point(|(changed, _)| *changed <= zxid);
        past[..index].last()?.1.as_ref()
    }

    /// The names of a znode's children as of `zxid`.
    pub fn children_at(&self, path: &str, zxid: Zxid) -> BTreeSet<&str> {
        let prefix = format!("{path}/");
        let below = self.past.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        below
            .filter(|(path, _)| !path[prefix.len()..].contains('/') && self.at(path, zxid).is_some())
            .map(|(path, _)| &path[prefix.len()..])
            .collect()
    }

    /// The first transaction after `after` that created or deleted a znode, or changed its data.
    pub fn next_data_change(&self, path: &str, after: Zxid) -> Option<Zxid> {
        let past = self.past.get(path)?;
        let from = past.partition_point(|(changed, _)| *changed <= after);
        past[from..]
            .iter()
            .find(|(zxid, node)| node.as_ref().is_none_or(|node| node.mzxid == *zxid))
            .map(|(zxid, _)| *zxid)
    }

    /// Returns the first transaction later than the zxid `after` that created or deleted the znode at `path` or one of
    /// its children.
    pub fn next_child_change(&self, path: &str, after: Zxid) -> Option<Zxid> {
        let past = self.past.get(path)?;
        let from = past.partition_point(|(changed, _)| *changed <= after);
        past[from..]
            .iter()
            .find(|(zxid, node)| node.as_ref().is_none_or(|node| node.pzxid == *zxid))
            .map(|(zxid, _)| *zxid)
    }

    pub fn is_live(&self, session: SessionId) -> bool {
        self.sessions.get(&session) == Some(&Life::Live)
    }

    /// Whether the session has ended completely, or never existed.
    pub fn is_over(&self, session: SessionId) -> bool {
        !matches!(self.sessions.get(&session), Some(Life::Live | Life::Ending))
    }

    /// Whether the session has ever existed.
    pub fn has_been(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    fn put(&mut self, path: &str, zxid: Zxid, node: Option<Node>) {
        if !is_judged(path) {
            return;
        }
        let past = self.past.entry(path.to_owned()).or_default();
        if past.last().is_some_and(|(last, _)| *last == zxid) {
            past.pop();
        }
        past.push((zxid, node));
    }

    /// Applies a committed transaction. Returns an error if the transaction is invalid.
    pub fn apply(&mut self, header: &TxnHeader, txn: &Txn<'_>) -> Result<(), String> {
        self.zxid = header.zxid;
        self.change(header, txn)
    }

    fn change(&mut self, header: &TxnHeader, txn: &Txn<'_>) -> Result<(), String> {
        let zxid = header.zxid;
        match txn {
            Txn::CreateSession { timeout_ms: PARTLY_CLOSED_MS } => {
                self.sessions.insert(header.session, Life::Ending);
            }
            Txn::CreateSession { .. } => {
                if self.sessions.insert(header.session, Life::Live) == Some(Life::Ending) {
                    return Err(format!("{zxid} lets session {} live again, whose end has begun", header.session));
                }
            }
            Txn::CloseSession { .. } => {
                self.sessions.insert(header.session, Life::Over);
                // All ephemerals of the session must be deleted, whatever the record lists.
                for path in self.ephemerals.remove(&header.session).unwrap_or_default() {
                    self.delete(&path, zxid)?;
                }
            }
            Txn::Create(create) => {
                let path = &*create.path;
                if self.now(path).is_some() {
                    return Err(format!("{zxid} creates {path}, which is there already"));
                }
                let owner = match create.kind {
                    CreateKind::Ephemeral => header.session,
                    _ => SessionId::NONE,
                };
                if owner != SessionId::NONE {
                    if !self.is_live(owner) {
                        return Err(format!("{zxid} creates an ephemeral {path} of session {owner}, which is dead"));
                    }
                    self.ephemerals.entry(owner).or_default().insert(path.to_owned());
                }
                let parent = parent_of(path).to_owned();
                if is_judged(&parent) {
                    let Some(mut node) = self.now(&parent).cloned() else {
                        return Err(format!("{zxid} creates {path}, which has no parent"));
                    };
                    self.number(&parent, path, zxid)?;
                    node.created += 1;
                    node.children += 1;
                    node.pzxid = zxid;
                    self.put(&parent, zxid, Some(node));
                }
                let node = Node {
                    data: create.data.map(Rc::from),
                    czxid: zxid,
                    mzxid: zxid,
                    pzxid: zxid,
                    version: 0,
                    aversion: 0,
                    created: 0,
                    children: 0,
                    owner,
                };
                self.put(path, zxid, Some(node));
                self.changes.push((zxid, path.to_owned()));
            }
            Txn::Delete { path } => self.delete(path, zxid)?,
            Txn::SetData { path, data, version } => {
                if is_judged(path) {
                    let Some(mut node) = self.now(path).cloned() else {
                        return Err(format!("{zxid} sets the data of {path}, which is not there"));
                    };
                    if node.version + 1 != *version {
                        return Err(format!("{zxid} makes {path} version {version} behind {}", node.version));
                    }
                    node.data = data.map(Rc::from);
                    node.version = *version;
                    node.mzxid = zxid;
                    self.put(path, zxid, Some(node));
                    self.changes.push((zxid, path.to_string()));
                }
            }
            Txn::SetAcl { path, version, .. } => {
                if let Some(mut node) = self.now(path).cloned() {
                    node.aversion = *version;
                    self.put(path, zxid, Some(node));
                }
            }
            // A failed multi changes nothing, although its transaction lists the operations that were prepared before
            // the failure.
            Txn::Multi(subs) if subs.iter().any(|sub| matches!(sub.txn, Txn::Error { .. })) => {}
            Txn::Multi(subs) => {
                for sub in subs {
                    self.change(header, &sub.txn)?;
                }
            }
            Txn::Check { .. } | Txn::Error { .. } => {}
        }
        Ok(())
    }

    fn delete(&mut self, path: &str, zxid: Zxid) -> Result<(), String> {
        let Some(node) = self.now(path) else { return Err(format!("{zxid} deletes {path}, which is not there")) };
        if node.children > 0 {
            return Err(format!("{zxid} deletes {path}, which has children"));
        }
        let owner = node.owner;
        if let Some(paths) = self.ephemerals.get_mut(&owner) {
            paths.remove(path);
        }
        self.put(path, zxid, None);
        self.changes.push((zxid, path.to_owned()));
        let parent = parent_of(path).to_owned();
        if let Some(mut node) = self.now(&parent).cloned() {
            node.children -= 1;
            node.pzxid = zxid;
            self.put(&parent, zxid, Some(node));
        }
        Ok(())
    }

    /// Checks that sequence numbers increase and are never reused.
    fn number(&mut self, parent: &str, path: &str, zxid: Zxid) -> Result<(), String> {
        let digits = path.len().checked_sub(10).map(|at| &path.as_bytes()[at..]);
        let Some(digits) = digits.filter(|digits| digits.iter().all(u8::is_ascii_digit)) else { return Ok(()) };
        let number = digits.iter().fold(0_i64, |number, digit| number * 10 + i64::from(digit - b'0'));
        match self.numbers.insert(parent.to_owned(), number) {
            Some(before) if before >= number => {
                Err(format!("{zxid} gives the number {number} in {path} behind {before}"))
            }
            _ => Ok(()),
        }
    }

    /// Compares a server's tree with the model at the same zxid, and reports the first difference.
    pub fn compare(&self, view: &View) -> Result<(), String> {
        let zxid = view.zxid();
        let mut expected = 0;
        for path in self.past.keys() {
            let (ours, theirs) = (self.at(path, zxid), view.znode(path));
            expected += usize::from(ours.is_some());
            match (ours, theirs) {
                (None, None) => {}
                (Some(node), Some(znode)) if node.is(&znode.stat()) && node.data.as_deref() == znode.data() => {}
                (ours, theirs) => {
                    let theirs = theirs.map(|znode| (znode.stat(), znode.data().map(<[u8]>::len)));
                    return Err(format!("at {zxid} {path} has to be {ours:?} and is {theirs:?}"));
                }
            }
        }
        let found = view.iter().filter(|znode| is_judged(znode.path())).count();
        if found != expected {
            return Err(format!("at {zxid} there have to be {expected} znodes and are {found}"));
        }
        Ok(())
    }
}
