//! Tracks the tree versions that readers still use, and frees replaced nodes when none of these versions needs them.
//!
//! The heap belongs to the writer. To make a version available to readers, the writer freezes it and starts the next
//! one. A reader's reference to a frozen version is called a *pin*. A version is *live* as long as it has a pin.
//!
//! Each node is *created* in some version `c`. It is *retired* in a later version `r`, when an edit replaces or removes
//! it. So the node is visible in exactly the versions `v` with `c <= v < r`.
//!
//! A retired node cannot be freed while a reader may still see it. Each live version therefore has a *bag*, which is a
//! list of retired nodes. A node waits in the bag of the newest live version before `r`.
//!
//! When a version loses its last pin, its bag is emptied. Each node in the bag is checked against the next older live
//! version. If that version's number is at least the node's creation version `c`, the node is still visible there and
//! moves to that version's bag. Otherwise the node is freed. ZFS frees the blocks of deleted snapshots the same way,
//! and calls the bags "dead lists".
//!
//! ```text
//!   versions      3 ............... 7 .... 8 .... 9     10 = current, being written
//!   pinned by     a snapshot        shards that lag
//!   bags         [c<=3<r<=7]       [c<=7,r=8] ..  [c<=9,r=10]
//!
//!   When 8 loses its last pin, the nodes in its bag with c <= 7 move to 7, and those with c = 8 are freed.
//! ```
//!
//! Invariants:
//! - a node in the bag of version `v` has `c <= v < r`, and there is no live version `x` with `v < x < r`;
//! - a node is in at most one bag, and a node reachable from a root of the current version is in none;
//! - a long-lived snapshot therefore retains only the nodes of its own version, not those of later ones;
//! - a reader can release parts of its version early ([`Pin::give_up`]). A node in a released part then leaves the bag
//!   as if the version had lost its last pin.
//!
//! No locks are needed, because readers write only to the pin, never to the heap or the nodes.
//!
//! All reads of a node happen before the node is freed. A reader that drops a pin decrements the pin's reference count
//! with release ordering. [`Heap::reclaim`] reads that count with acquire ordering (`Arc::get_mut`).
//!
//! A reader also sees all writes that built its version. It receives the pin through a channel or lock, and this
//! handover synchronizes the reader with the writer.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::{fmt, mem};

use super::ahead::AHEAD_MAX;
use super::node::Node;
use super::part::{PARTS, Part, Passed};

/// The maximum number of empty bags (garbage lists) kept for reuse. Every version needs a bag, and every write may
/// create a version. Without reuse, each such write would have to allocate a bag.
const SPARE_BAGS_MAX: usize = 16;

/// The maximum capacity, in nodes, of a bag (garbage list) that is kept for reuse. While a snapshot holds a version,
/// that version's bag can grow to hundreds of thousands of nodes. Keeping such a large bag would waste memory.
const SPARE_BAG_NODES_MAX: usize = 4096;

/// The number of the first version that a heap creates.
pub(super) const FIRST_VERSION: u64 = 1;

/// Keeps one version alive. All nodes reachable from its roots stay unchanged until the last clone is dropped.
///
/// A pin may outlive the [`Heap`].
#[derive(Clone)]
pub(crate) struct Pin(Arc<Pinned>);

impl Pin {
    /// The version's number. Each call to `Heap::freeze` starts a version with the next number.
    pub(crate) fn version(&self) -> u64 {
        self.0.version
    }

    /// Releases the parts of this version that a reader has already visited (`passed`), so that the writer can free
    /// their replaced nodes early. The caller must not read those parts again; see the module documentation.
    pub(crate) fn give_up(&self, passed: Passed) {
        // `Release` ordering ensures that all reads of these parts of the map happen before their nodes are freed.
        // The thread sanitizer does not see the ordering of `fetch_max`.
        self.0.given_up.update(Ordering::Release, Ordering::Relaxed, |before| before.max(passed.0.0));
    }

    /// Whether all other clones are dropped. If so, their reads have happened before this call.
    fn is_last(&mut self) -> bool {
        // Unlike `get_mut`, the first check does not write to a cache line that readers use.
        Arc::strong_count(&self.0) == 1 && Arc::get_mut(&mut self.0).is_some()
    }
}

impl fmt::Debug for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pin").field(&self.version()).finish()
    }
}

struct Pinned {
    version: u64,
    /// How many parts of the map the reader has released with `Pin::give_up`. A part is a range of hashes (see the
    /// `part` module). The reader releases the parts in order, and may still read the remaining ones.
    given_up: AtomicU8,
    /// A list shared with the heap. When the heap is dropped, it moves the nodes that readers still use into this list.
    /// Those nodes then stay alive as long as this `Pinned` does.
    graveyard: Arc<Graveyard>,
}

/// Keeps the nodes that readers may still use after the heap is dropped. The graveyard is freed when the last reader
/// releases its version.
#[derive(Default)]
struct Graveyard {
    left: OnceLock<Vec<Node>>,
    /// See [`Heap::clear_when_unused`].
    clear: OnceLock<Box<dyn FnOnce() + Send + Sync>>,
}

impl Drop for Graveyard {
    fn drop(&mut self) {
        for node in self.left.take().unwrap_or_default() {
            // SAFETY: the heap and all pins are gone, because otherwise they would still keep this graveyard alive. The
            // node is in no version and in no other bag (garbage list).
            unsafe { node.free() };
        }
        if let Some(clear) = self.clear.take() {
            clear();
        }
    }
}

/// The heap's record of a frozen version. It holds the version's reference count (`pin`), and the retired nodes that
/// cannot be freed while the version has readers.
struct Version {
    number: u64,
    /// The heap's own counted reference (pin) to this version. The heap drops it once all readers have dropped theirs.
    /// Even then, the version stays in the heap's list until the retired nodes in `bag` are gone.
    pin: Option<Pin>,
    bag: Vec<Node>,
    /// Retired nodes that have moved out of `bag`, in one list per part of the map. A part is a subset of the map that
    /// a reader can release early (see the `part` module). Nodes move here only after a reader has released a part.
    parts: Vec<Vec<Node>>,
    /// The index in `parts` at which `take_before` resumes its search. All lists before this index are empty.
    first_part: usize,
    /// Whether this version was abandoned by rewinding the heap to an older one. An abandoned version can still be
    /// read, but the heap cannot be rewound to it.
    abandoned: bool,
}

impl Version {
    /// Removes and returns one retired node that this version no longer needs, if there is one. The version needs a
    /// node until its readers have released the part of the map that contains the node. A version without readers needs
    /// no retired nodes.
    ///
    /// `budget` limits the search through `bag`. When the search finds a node that is still needed, it moves the node
    /// to `parts` and decrements `budget`. It stops searching `bag` when `budget` reaches zero.
    #[inline(always)]
    fn take(&mut self, budget: &mut usize) -> Option<Node> {
        let unpinned = if self.pin.is_none() { pop_prefetching(&mut self.bag) } else { None };
        unpinned.or_else(|| self.take_from_parts(budget))
    }

    #[inline(never)]
    fn take_from_parts(&mut self, budget: &mut usize) -> Option<Node> {
        let Some(pin) = &self.pin else { return self.take_before(PARTS) };
        // This Acquire pairs with the Release in `Pin::give_up`, so that a node is freed only after the reader has
        // finished with it.
        let given_up = Part(pin.0.given_up.load(Ordering::Acquire));
        if given_up == Part::FIRST {
            return None;
        }
        self.parts.resize_with(PARTS, Vec::new);
        while *budget > 0
            && let Some(node) = self.bag.pop()
        {
            if node.part() < given_up {
                return Some(node);
            }
            self.parts[usize::from(node.part().0)].push(node);
            *budget -= 1;
        }
        self.take_before(usize::from(given_up.0))
    }

    /// Removes and returns one retired node. Searches only the first `part` lists in `parts`.
    fn take_before(&mut self, part: usize) -> Option<Node> {
        while self.first_part < part.min(self.parts.len()) {
            let node = pop_prefetching(&mut self.parts[self.first_part]);
            if node.is_some() {
                return node;
            }
            // Free the list's memory, because `take` will never add a node to this list again. The list belongs to a
            // part of the map that the readers have already released.
            self.parts[self.first_part] = Vec::new();
            self.first_part += 1;
        }
        None
    }

    fn bags(&mut self) -> impl Iterator<Item = &mut Vec<Node>> {
        std::iter::once(&mut self.bag).chain(&mut self.parts)
    }
}

/// Takes the last node of a bag. Retired nodes have left the CPU cache, so this prefetches those that come next.
#[inline(always)]
fn pop_prefetching(bag: &mut Vec<Node>) -> Option<Node> {
    if let Some(next) = bag.last_chunk::<{ 2 * AHEAD_MAX }>() {
        next[0].prefetch_start();
        next[AHEAD_MAX].prefetch_contents();
    }
    bag.pop()
}

/// Memory usage of a heap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeapStats {
    /// The number of versions that readers still held when memory was last reclaimed.
    pub live_versions: usize,
    /// Nodes that are visible only in older versions.
    pub retired_nodes: usize,
    /// Bytes of retired nodes, excluding allocator overhead and the data that entries point to.
    pub retired_bytes: usize,
    /// All nodes, the retired ones included.
    pub nodes: usize,
    /// Bytes of all nodes.
    pub bytes: usize,
}

impl HeapStats {
    /// Notes that retired nodes were freed.
    const fn subtract_retired(&mut self, nodes: usize, bytes: usize) {
        self.retired_nodes -= nodes;
        self.retired_bytes -= bytes;
        self.nodes -= nodes;
        self.bytes -= bytes;
    }
}

/// The writer's state for all maps that are versioned together: hash seed, current version number, live versions and
/// retired nodes.
///
/// Call [`Map::clear`](super::Map::clear) on every map before you drop the heap, or in
/// [`Self::clear_when_unused`]. Otherwise the nodes that are still in a map are leaked.
///
/// A `Pin` may outlive the heap, and still keeps the nodes of its version alive. Those nodes are freed when the last
/// `Pin` is dropped.
pub(crate) struct Heap {
    seed: u64,
    current: u64,
    /// Sorted by ascending version number.
    versions: Vec<Version>,
    spare_bags: Vec<Vec<Node>>,
    graveyard: Arc<Graveyard>,
    stats: HeapStats,
}

impl Heap {
    /// A heap whose maps hash with `seed`, which clients should not be able to guess.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            current: FIRST_VERSION,
            versions: Vec::new(),
            spare_bags: Vec::new(),
            graveyard: Arc::default(),
            stats: HeapStats::default(),
        }
    }

    /// Calls `clear` when this heap and all its pins are gone. It must own the maps, and clear them with the heap that
    /// it gets. Clearing them now would need memory, to list each node that a reader still sees.
    pub(crate) fn clear_when_unused(&mut self, clear: impl FnOnce(&mut Self) + Send + Sync + 'static) {
        let mut unpinned = Self::new(self.seed);
        (unpinned.current, unpinned.stats) = (self.current, self.stats);
        let is_first = self.graveyard.clear.set(Box::new(move || clear(&mut unpinned))).is_ok();
        assert!(is_first, "a heap's maps were given up twice");
    }

    /// The seed to give to [`Map::get`](super::Map::get).
    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    /// Freezes the current version, and returns a pin that keeps it alive. The version's nodes stay unchanged until the
    /// pin and all its clones are dropped. Later edits belong to a new version, and copy a frozen node before they
    /// change it.
    pub(crate) fn freeze(&mut self) -> Pin {
        let (given_up, graveyard) = (AtomicU8::new(Part::FIRST.0), Arc::clone(&self.graveyard));
        let pin = Pin(Arc::new(Pinned { version: self.current, given_up, graveyard }));
        let bag = self.spare_bags.pop().unwrap_or_default();
        self.versions.push(Version {
            number: self.current,
            pin: Some(pin.clone()),
            bag,
            parts: Vec::new(),
            first_part: 0,
            abandoned: false,
        });
        // At a million versions per second, the counter overflows only after half a million years.
        self.current += 1;
        self.stats.live_versions += 1;
        pin
    }

    /// Frees all nodes that no live version needs.
    pub(crate) fn reclaim(&mut self) {
        self.reclaim_some(usize::MAX);
    }

    /// Frees nodes that no live version needs, examining at most `nodes_max` retired nodes. Returns true if no work
    /// remains. Each call also visits all [versions](Self::versions), so do not call it for each of many.
    pub(crate) fn reclaim_some(&mut self, nodes_max: usize) -> bool {
        let mut budget = nodes_max;
        let mut older = None;
        // The versions that stay move to the front, in their order.
        let mut kept = 0;
        for index in 0..self.versions.len() {
            if self.versions[index].pin.take_if(Pin::is_last).is_some() {
                self.stats.live_versions -= 1;
            }
            // The versions that stay are in front of this one.
            let (front, back) = self.versions.split_at_mut(index);
            let mut heir = older.map(|older: usize| &mut front[older]);
            let mut nodes = 0;
            let mut bytes = 0;
            while budget > 0
                && let Some(node) = back[0].take(&mut budget)
            {
                budget = budget.saturating_sub(1);
                match &mut heir {
                    Some(heir) if node.version() <= heir.number => heir.bag.push(node),
                    _ => {
                        nodes += 1;
                        bytes += node.size();
                        // SAFETY: no reader of any version can reach the node. The readers of the version at `index`
                        // have released it. Newer live versions no longer contain it (see the invariants in the module
                        // documentation). Older live versions never contained it, because they were frozen before it
                        // was created. The node is also freed only once, because it is in no other bag.
                        unsafe { node.free() };
                    }
                }
            }
            self.stats.subtract_retired(nodes, bytes);
            if self.versions[index].pin.is_some() {
                older = Some(kept);
            } else if budget > 0 {
                continue;
            }
            self.versions.swap(kept, index);
            kept += 1;
        }
        let emptied = self.versions.drain(kept..).map(|version| version.bag);
        let wanted = SPARE_BAGS_MAX - self.spare_bags.len();
        self.spare_bags.extend(emptied.filter(|bag| bag.capacity() <= SPARE_BAG_NODES_MAX).take(wanted));
        budget > 0 || kept == 0
    }

    /// The number of frozen versions that are live, or whose nodes are not reclaimed yet.
    pub(crate) fn versions(&self) -> usize {
        self.versions.len()
    }

    /// Whether one of those [versions](Self::versions) is older than the one with this `number`.
    pub(crate) fn has_version_before(&self, number: u64) -> bool {
        self.versions.first().is_some_and(|oldest| oldest.number < number)
    }

    /// Rolls the heap back to the older version that `to` pins. If later edits retired nodes of that version (marked
    /// them to be freed), the rollback puts those nodes back in use.
    ///
    /// The caller must also call [`Map::rewind`](super::Map::rewind) on each map before it edits that map again. That
    /// call frees the map's newer nodes.
    ///
    /// A newer version stays readable for as long as a `Pin` refers to it.
    ///
    /// # Panics
    /// If the target version `to` is not an ancestor of the current version.
    pub(crate) fn rewind(&mut self, to: &Pin) {
        assert!(Arc::ptr_eq(&to.0.graveyard, &self.graveyard), "rewind to a version of another heap");
        let to = to.version();
        for version in self.versions.iter_mut().rev() {
            if version.number < to {
                break;
            }
            assert!(version.number != to || !version.abandoned, "rewind to version {to}, which a rewind abandoned");
            // The rewind makes the nodes of version `to` current again, so take them out of the bags of retired nodes.
            // This loop visits only the bags of `to` and newer versions, so every node here was retired after `to`.
            // Such a node belongs to `to` exactly if it was created in `to` or earlier.
            let stats = &mut self.stats;
            version.bags().for_each(|bag| {
                bag.retain(|node| {
                    let garbage = node.version() > to;
                    if !garbage {
                        stats.retired_nodes -= 1;
                        stats.retired_bytes -= node.size();
                    }
                    garbage
                });
            });
            version.abandoned |= version.number > to;
        }
    }

    /// Takes ownership of another heap's nodes, for maps that were built separately.
    ///
    /// # Panics
    /// If the hash seeds differ. Also if either heap has already ended a version with `Heap::freeze`, because their
    /// version numbers would then not be comparable.
    pub(super) fn absorb(&mut self, mut other: Self) {
        assert!(self.seed == other.seed, "the other heap's maps hash with another seed");
        let has_no_frozen_version = |heap: &Self| heap.versions.is_empty() && heap.current == FIRST_VERSION;
        assert!(
            has_no_frozen_version(self) && has_no_frozen_version(&other),
            "one of the heaps has already frozen a version"
        );
        let HeapStats { nodes, bytes, .. } = mem::take(&mut other.stats);
        self.stats.nodes += nodes;
        self.stats.bytes += bytes;
    }

    /// The current memory usage.
    pub(crate) fn stats(&self) -> HeapStats {
        self.stats
    }

    /// The number of the version that is being written. Only the writer can access that version's nodes.
    #[inline(always)]
    pub(in crate::tree) fn current(&self) -> u64 {
        self.current
    }

    #[inline(always)]
    pub(super) fn count_new(&mut self, node: Node) {
        self.stats.nodes += 1;
        self.stats.bytes += node.size();
    }

    /// Retires a node that was removed from the current version. The node is freed as soon as no live version contains
    /// it. That may be now, or after older versions have been dropped.
    ///
    /// # Safety
    /// The node must be alive. It must not have been retired before, so it must not be in any version's `bag`. It must
    /// no longer be reachable from any root of the current version.
    #[inline(always)]
    pub(super) unsafe fn retire(&mut self, node: Node) {
        let created = node.version();
        debug_assert!(created <= self.current, "node is newer than the current version");
        let newest = self.versions.iter_mut().rev().find(|version| version.pin.is_some());
        match newest {
            Some(newest) if created <= newest.number => {
                self.stats.retired_nodes += 1;
                self.stats.retired_bytes += node.size();
                newest.bag.push(node);
            }
            // SAFETY: the node was created after every pinned version, so no reader can see it. The caller has already
            // removed it from the current version.
            _ => unsafe { self.free(node) },
        }
    }

    /// # Safety
    /// The node is not in use and is never used again.
    #[inline(never)]
    unsafe fn free(&mut self, node: Node) {
        self.stats.nodes -= 1;
        self.stats.bytes -= node.size();
        // SAFETY: the caller guarantees that the node is not in use and is never used again.
        unsafe { node.free() };
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        self.reclaim();
        let left: Vec<Node> = self.versions.iter_mut().flat_map(Version::bags).flat_map(mem::take).collect();
        assert!(self.graveyard.left.set(left).is_ok(), "a heap was dropped twice");
        // Readers may still use the remaining nodes, so the graveyard now keeps them alive. It frees them once the heap
        // and every `Pin` have been dropped.
    }
}
