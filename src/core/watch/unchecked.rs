//! Restored watches that are not yet checked for missed events, because their client may not read the znode.
//!
//! A reconnecting client may restore its watches before its login is complete. For example, the Rust crate
//! `zookeeper-client` does not wait for the end of a SASL exchange. Such a client gets its missed events after the
//! login.
//!
//! A persistent watch that catches up is always listed here, because each login may reveal more of what it covers.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::{Watcher, WatcherType};
use crate::ids::Zxid;

/// Maximum memory of one watcher's unchecked watches. Each login checks them all again, so this also bounds its time.
const WATCHER_BYTES_MAX: usize = 4 << 20;

/// About the memory of a watch besides its path.
const WATCH_BYTES: usize = 64;

/// The list of a `setWatches` request that names a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WatchList {
    /// The client has seen the znode's data.
    Data,
    /// The client has seen that the znode does not exist.
    Exist,
    /// The client has seen the znode's children.
    Child,
    /// A persistent watch.
    Persistent,
    /// A persistent recursive watch.
    PersistentRecursive,
}

impl WatchList {
    /// The type that removes such a watch.
    pub const fn watcher_type(self) -> WatcherType {
        match self {
            Self::Data | Self::Exist => WatcherType::Data,
            Self::Child => WatcherType::Children,
            Self::Persistent => WatcherType::Persistent,
            Self::PersistentRecursive => WatcherType::PersistentRecursive,
        }
    }

    /// Whether such a watch outlasts its events.
    pub const fn is_persistent(self) -> bool {
        matches!(self, Self::Persistent | Self::PersistentRecursive)
    }
}

/// A watch that may have missed an event.
#[derive(Clone, Debug)]
pub struct UncheckedWatch {
    /// The watched path.
    pub path: Box<str>,
    /// What the client has seen.
    pub list: WatchList,
    /// The last transaction that the client has seen.
    pub seen: Zxid,
}

/// One watcher's watches. It may have tens of thousands, and remove them one by one. The number is a watch's place
/// in the order of the requests.
type ByPath = BTreeMap<Box<str>, SmallVec<(usize, WatchList, Zxid), 1>>;

/// The unchecked watches of all watchers of a table.
#[derive(Clone, Debug, Default)]
pub struct UncheckedWatches {
    /// Each watcher's watches and their memory.
    by_watcher: BTreeMap<Watcher, (ByPath, usize)>,
    bytes: usize,
}

impl UncheckedWatches {
    /// Remembers a watch. Returns false instead if `watcher` has too many.
    pub fn add(&mut self, watcher: Watcher, path: &str, list: WatchList, seen: Zxid) -> bool {
        let (watches, bytes_used) = self.by_watcher.entry(watcher).or_default();
        let bytes = WATCH_BYTES + path.len();
        let fits = *bytes_used + bytes <= WATCHER_BYTES_MAX;
        if fits {
            watches.entry(path.into()).or_default().push((*bytes_used, list, seen));
            *bytes_used += bytes;
            self.bytes += bytes;
        }
        fits
    }

    /// Forgets the watches of type `kind` at `path`. Their memory stays counted until the next [`Self::take`].
    pub(super) fn remove(&mut self, path: &str, kind: WatcherType, watcher: Watcher) {
        if let Some(lists) = self.by_watcher.get_mut(&watcher).and_then(|(watches, _)| watches.get_mut(path)) {
            lists.retain(|(_, list, _)| list.watcher_type().modes() & kind.modes() == 0);
        }
    }

    /// Whether a watch of `watcher` is persistent.
    pub fn has_persistent(&self, watcher: Watcher) -> bool {
        let has_one = |watches: &ByPath| watches.values().flatten().any(|(_, list, _)| list.is_persistent());
        self.by_watcher.get(&watcher).is_some_and(|(watches, _)| has_one(watches))
    }

    /// Removes and returns the watches of `watcher`, in the order in which they were added.
    pub fn take(&mut self, watcher: Watcher) -> Vec<UncheckedWatch> {
        let (watches, bytes_used) = self.by_watcher.remove(&watcher).unwrap_or_default();
        self.bytes -= bytes_used;
        let at = |(path, lists): (Box<str>, SmallVec<_, _>)| {
            lists.into_iter().map(move |(place, list, seen)| (place, UncheckedWatch { path: path.clone(), list, seen }))
        };
        let mut placed: Vec<_> = watches.into_iter().flat_map(at).collect();
        placed.sort_unstable_by_key(|(place, _)| *place);
        placed.into_iter().map(|(_, watch)| watch).collect()
    }

    pub(super) fn bytes_of(&self, watcher: Watcher) -> usize {
        self.by_watcher.get(&watcher).map_or(0, |(_, bytes)| *bytes)
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}
