//! Keeps the encoded names of long lists, so that the next request only copies them.
//!
//! The unit is a [portion](crate::tree::Listing) of a list. It serves each version of the tree in which it has the same
//! [`Stamp`]. So nothing must be invalidated, and a change of one child costs only the encoding of its portion.
//! The cache holds no version of the tree, and no result of an access check.

use std::collections::HashMap;
use std::mem;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use crate::tree::{AclId, Stamp};

/// A shorter list is encoded as fast as it is found here.
const NAMES_MIN: usize = 8;

/// Bounds the time of [`ListCache::forget_unused`] to a few milliseconds.
const LISTS_MAX: usize = 1 << 15;

/// The memory of a list besides its portions: its place in a table that may be half empty.
const LIST_BYTES: usize = 128;

/// What a portion adds to a reply.
pub(super) struct Encoded {
    pub(super) stamp: Stamp,
    pub(super) names: Box<[u8]>,
    pub(super) count: usize,
    /// The bytes of the names that the filter has left out.
    pub(super) omitted: usize,
    /// The distinct ACLs that must allow the client to read.
    pub(super) acls: SmallVec<AclId, 4>,
}

impl Encoded {
    fn bytes(&self) -> usize {
        // The allocator rounds up by an eighth.
        self.names.len() + self.names.len() / 8 + self.acls.capacity() * size_of::<AclId>()
    }
}

#[derive(Default)]
struct CachedList {
    portions: Box<[Option<Encoded>]>,
    bytes: usize,
    is_used: bool,
}

/// Names one list. Lists with the same `hash` only displace each other, because their stamps differ.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    /// The hash of the parent's path, or of the session.
    pub(super) hash: u64,
    /// Which names the list has. Equal stamps mean equal bytes only if this is equal too.
    pub(super) filter: u8,
}

/// The cached lists of one shard.
pub struct ListCache {
    lists: HashMap<Key, CachedList, FixedState>,
    bytes: usize,
    bytes_max: usize,
}

impl ListCache {
    /// An empty cache that takes at most `bytes_max` of memory. Once it is full, further portions are not kept.
    pub const fn new(bytes_max: usize) -> Self {
        Self { lists: HashMap::with_hasher(FixedState::with_seed(0)), bytes: 0, bytes_max }
    }

    /// The memory in use.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the limit. A cache that exceeds it is emptied.
    pub fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        if self.bytes > bytes_max {
            *self = Self::new(bytes_max);
        }
    }

    /// Frees the lists that nobody has read since the last call.
    pub fn forget_unused(&mut self) {
        self.lists.retain(|_, list| mem::take(&mut list.is_used));
        self.lists.shrink_to_fit();
        self.bytes = self.lists.values().map(|list| list.bytes).sum();
    }

    /// The place of a list with this many `names` and `portions`, unless it is too short or has no room.
    pub(super) fn open(&mut self, key: Key, names: usize, portions: usize) -> Option<OpenList<'_>> {
        if names < NAMES_MIN {
            return None;
        }
        if self.lists.get(&key).is_none_or(|list| list.portions.len() != portions) {
            self.bytes -= self.lists.remove(&key).map_or(0, |list| list.bytes);
            let bytes = LIST_BYTES + portions * size_of::<Option<Encoded>>();
            if self.bytes + bytes > self.bytes_max || self.lists.len() >= LISTS_MAX {
                return None;
            }
            self.bytes += bytes;
            self.lists
                .insert(key, CachedList { portions: (0..portions).map(|_| None).collect(), bytes, is_used: true });
        }
        let list = self.lists.get_mut(&key)?;
        list.is_used = true;
        Some(OpenList { list, total: &mut self.bytes, total_max: self.bytes_max })
    }
}

/// One list of the cache.
pub(super) struct OpenList<'c> {
    list: &'c mut CachedList,
    total: &'c mut usize,
    total_max: usize,
}

impl OpenList<'_> {
    pub(super) fn get(&self, index: usize, stamp: Stamp) -> Option<&Encoded> {
        self.list.portions[index].as_ref().filter(|encoded| encoded.stamp == stamp)
    }

    /// Replaces a portion, if there is room.
    pub(super) fn put(&mut self, index: usize, encoded: Encoded) {
        let place = &mut self.list.portions[index];
        let (old, new) = (place.as_ref().map_or(0, Encoded::bytes), encoded.bytes());
        if *self.total - old + new <= self.total_max {
            *self.total = *self.total - old + new;
            self.list.bytes = self.list.bytes - old + new;
            *place = Some(encoded);
        }
    }
}
