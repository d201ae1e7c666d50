//! The client's watch table. It routes events to their receivers, and restores the watches after a reconnect.
//!
//! It mirrors the server's watches for the connection. One-shot watches are dropped when they fire, and persistent
//! ones stay until removed. Paths include the chroot.

use std::borrow::Cow;
use std::collections::BTreeMap;

use flume::Sender;
use zoo_core::ids::Zxid;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::request::SetWatchesRequest;
use zoo_core::wire::watch_event::EventType;

use super::connect_string::ConnectString;
use super::event::{Watch, WatchEvent};

/// Maximum bytes of paths in one `setWatches2`, so that it stays far below `jute.maxbuffer` (ZOOKEEPER-706).
const SET_WATCHES_LEN_MAX: usize = 128 << 10;

/// The scope of a persistent watch. The numeric values are those of Apache's `AddWatchMode`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
#[non_exhaustive]
pub enum AddWatchMode {
    /// Watches one znode and its list of children.
    Persistent = 0,
    /// Watches a znode and all its descendants.
    PersistentRecursive = 1,
}

/// Which watches to remove or to check for. The numeric values are those of Apache's `WatcherType`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(i32)]
#[non_exhaustive]
pub enum WatcherType {
    /// Set by `children_and_watch`.
    Children = 1,
    /// Set by `get_and_watch` or `exists_and_watch`.
    Data = 2,
    /// Watches of every type.
    Any = 3,
    /// A persistent watch on one znode. `Client::watch` sets it.
    Persistent = 4,
    /// A persistent watch on a znode and its descendants. `Client::watch` sets it.
    PersistentRecursive = 5,
}

/// The kind of a watch. The client keeps one table for each kind, because `setWatches2` has one path list for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WatchKind {
    /// A watch set by `getData`, or by `exists` on an existing znode.
    Data,
    /// A watch set by `exists` on a missing znode.
    Exist,
    /// A watch set by `getChildren`.
    Child,
    /// `addWatch` on one znode.
    Persistent,
    /// A watch set by `addWatch` that covers a znode and its descendants.
    PersistentRecursive,
}

impl WatchKind {
    /// All kinds of watch, in the order in which their removal events are reported.
    const ALL: [Self; 5] = [Self::Child, Self::Data, Self::Exist, Self::Persistent, Self::PersistentRecursive];

    fn is_selected_by(self, selector: WatcherType) -> bool {
        let own = match self {
            Self::Data | Self::Exist => WatcherType::Data,
            Self::Child => WatcherType::Children,
            Self::Persistent => WatcherType::Persistent,
            Self::PersistentRecursive => WatcherType::PersistentRecursive,
        };
        selector == own || selector == WatcherType::Any
    }

    const fn removal_event(self) -> EventType {
        match self {
            Self::Data | Self::Exist => EventType::DataWatchRemoved,
            Self::Child => EventType::ChildWatchRemoved,
            Self::Persistent | Self::PersistentRecursive => EventType::PersistentWatchRemoved,
        }
    }
}

/// A watch to register when the response to its request arrives.
#[derive(Debug)]
pub(super) struct NewWatch {
    kind: WatchKind,
    path: String,
    sender: Sender<WatchEvent>,
}

impl NewWatch {
    pub(super) fn new(kind: WatchKind, path: String) -> (Self, Watch) {
        let (sender, watch) = Watch::channel();
        (Self { kind, path, sender }, watch)
    }
}

/// For each watched path, the channels to which its watch events are sent.
type Table = BTreeMap<String, Vec<Sender<WatchEvent>>>;

/// All watches of one client.
#[derive(Debug, Default)]
pub(super) struct Watches {
    tables: [Table; WatchKind::ALL.len()],
}

impl Watches {
    /// Registers `watch` if the server has set it, which depends on the response's `code`. For example, `exists` sets a
    /// watch even on `NO_NODE`, but `getData` does not.
    pub(super) fn register(&mut self, watch: NewWatch, code: ErrorCode) {
        let kind = match (watch.kind, code) {
            (WatchKind::Exist, ErrorCode::OK) => WatchKind::Data,
            (WatchKind::Exist, ErrorCode::NO_NODE) | (_, ErrorCode::OK) => watch.kind,
            _ => return,
        };
        let senders = self.tables[kind as usize].entry(watch.path).or_default();
        // Forget dropped `Watch` handles. They would otherwise pile up if a caller keeps watching an unchanged znode.
        senders.retain(|sender| !sender.is_disconnected());
        senders.push(watch.sender);
    }

    /// Delivers an event at `path` to the watches that it triggers, and drops the one-shot watches among them.
    pub(super) fn fire(&mut self, path: &str, event: &WatchEvent) {
        let one_shot: &[WatchKind] = match event.kind {
            EventType::NodeCreated | EventType::NodeDataChanged => &[WatchKind::Data, WatchKind::Exist],
            EventType::NodeDeleted => &[WatchKind::Data, WatchKind::Exist, WatchKind::Child],
            EventType::NodeChildrenChanged => &[WatchKind::Child],
            _ => return,
        };
        for kind in one_shot {
            deliver(self.tables[*kind as usize].remove(path).as_ref(), event);
        }
        deliver(self.tables[WatchKind::Persistent as usize].get(path), event);
        // Recursive watches get no NodeChildrenChanged. They get the child's own NodeCreated or NodeDeleted.
        if event.kind != EventType::NodeChildrenChanged {
            for ancestor in std::iter::successors(Some(path), |path| parent(path)) {
                deliver(self.tables[WatchKind::PersistentRecursive as usize].get(ancestor), event);
            }
        }
    }

    /// Tells the persistent watches of a reconnect, because they may have missed changes. A restored one-shot watch fires
    /// by itself if its znode has changed.
    pub(super) fn report_reconnect(&self, servers: &ConnectString) {
        for kind in [WatchKind::Persistent, WatchKind::PersistentRecursive] {
            for (path, senders) in &self.tables[kind as usize] {
                let path = servers.client_path(path).to_owned();
                deliver(Some(senders), &WatchEvent { kind: EventType::None, path, zxid: None });
            }
        }
    }

    /// Whether there is a watch of this type at `path`.
    pub(super) fn contains(&self, selector: WatcherType, path: &str) -> bool {
        WatchKind::ALL
            .iter()
            .any(|kind| kind.is_selected_by(selector) && self.tables[*kind as usize].contains_key(path))
    }

    /// Removes the watches of this type at `path`, and returns the removal events.
    pub(super) fn remove(&mut self, selector: WatcherType, path: &str) -> Vec<EventType> {
        let mut events = Vec::new();
        for kind in WatchKind::ALL {
            if kind.is_selected_by(selector) && self.tables[kind as usize].remove(path).is_some() {
                events.push(kind.removal_event());
            }
        }
        events.dedup();
        events
    }

    /// Builds the requests that restore all watches, for a client that has seen everything up to `relative_zxid`.
    pub(super) fn restore_requests(&self, relative_zxid: Zxid) -> Vec<SetWatchesRequest<'_>> {
        let empty = || SetWatchesRequest {
            relative_zxid,
            data: Vec::new(),
            exist: Vec::new(),
            child: Vec::new(),
            persistent: Vec::new(),
            persistent_recursive: Vec::new(),
        };
        let mut requests: Vec<SetWatchesRequest<'_>> = Vec::new();
        let mut len = SET_WATCHES_LEN_MAX;
        for kind in WatchKind::ALL {
            for path in self.tables[kind as usize].keys() {
                if len + path.len() + 4 > SET_WATCHES_LEN_MAX {
                    requests.push(empty());
                    len = 0;
                }
                len += path.len() + 4;
                let Some(request) = requests.last_mut() else { continue };
                let list = match kind {
                    WatchKind::Data => &mut request.data,
                    WatchKind::Exist => &mut request.exist,
                    WatchKind::Child => &mut request.child,
                    WatchKind::Persistent => &mut request.persistent,
                    WatchKind::PersistentRecursive => &mut request.persistent_recursive,
                };
                list.push(Cow::Borrowed(path));
            }
        }
        requests
    }
}

fn deliver(senders: Option<&Vec<Sender<WatchEvent>>>, event: &WatchEvent) {
    for sender in senders.into_iter().flatten() {
        // Ignore a failed send: the caller may have dropped its `Watch`.
        let _ = sender.send(event.clone());
    }
}

fn parent(path: &str) -> Option<&str> {
    path.rfind('/').filter(|_| path != "/").map(|slash| &path[..slash.max(1)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(watches: &mut Watches, kind: WatchKind, path: &str) -> Watch {
        let (new, watch) = NewWatch::new(kind, path.to_owned());
        watches.register(new, ErrorCode::OK);
        watch
    }

    fn fire(watches: &mut Watches, kind: EventType, path: &str) {
        watches.fire(path, &WatchEvent { kind, path: path.to_owned(), zxid: None });
    }

    #[test]
    fn one_shot_watches_end_with_their_event_and_persistent_ones_stay() {
        let mut watches = Watches::default();
        let handles =
            [WatchKind::Data, WatchKind::Child, WatchKind::Persistent].map(|kind| add(&mut watches, kind, "/a"));
        fire(&mut watches, EventType::NodeDataChanged, "/a");
        assert!(!watches.contains(WatcherType::Data, "/a"));
        assert!(watches.contains(WatcherType::Children, "/a"));
        fire(&mut watches, EventType::NodeDeleted, "/a");
        assert!(!watches.contains(WatcherType::Children, "/a"));
        assert!(watches.contains(WatcherType::Persistent, "/a"));
        assert_eq!(watches.remove(WatcherType::Any, "/a"), [EventType::PersistentWatchRemoved]);
        assert!(!watches.contains(WatcherType::Any, "/a"));
        let [data, child, persistent] = handles.map(|watch| watch.map(|event| event.kind).collect::<Vec<_>>());
        assert_eq!(data, [EventType::NodeDataChanged]);
        assert_eq!(child, [EventType::NodeDeleted]);
        assert_eq!(persistent, [EventType::NodeDataChanged, EventType::NodeDeleted]);
    }

    #[test]
    fn a_recursive_watch_receives_the_events_of_its_subtree() {
        let mut watches = Watches::default();
        let handles = ["/", "/a"].map(|path| add(&mut watches, WatchKind::PersistentRecursive, path));
        for path in ["/", "/a", "/ab", "/a/b/c"] {
            fire(&mut watches, EventType::NodeDataChanged, path);
            fire(&mut watches, EventType::NodeChildrenChanged, path);
        }
        drop(watches);
        let [root, subtree] = handles.map(|watch| watch.map(|event| event.path).collect::<Vec<_>>());
        assert_eq!(root, ["/", "/a", "/ab", "/a/b/c"]);
        assert_eq!(subtree, ["/a", "/a/b/c"]);
    }

    #[test]
    fn many_watches_are_restored_in_parts() {
        let mut watches = Watches::default();
        for number in 0..20_000 {
            let kind = if number % 2 == 0 { WatchKind::Data } else { WatchKind::PersistentRecursive };
            add(&mut watches, kind, &format!("/some/longer/path/{number:06}"));
        }
        let requests = watches.restore_requests(Zxid(7));
        assert!(requests.len() > 1);
        let count: usize = requests.iter().map(|part| part.data.len() + part.persistent_recursive.len()).sum();
        assert_eq!(count, 20_000);
        for request in &requests {
            let mut out = Vec::new();
            request.encode(&mut out);
            assert!(out.len() <= SET_WATCHES_LEN_MAX + 64);
            assert_eq!(request.relative_zxid, Zxid(7));
        }
        assert!(Watches::default().restore_requests(Zxid(7)).is_empty());
    }
}
