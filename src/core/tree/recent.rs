//! The paths that have changed lately, so that a persistent watch can catch up (`zoo.watchCatchUp`).
//!
//! The list is a part of each version. So it always matches the znodes, also after a replay or a rollback, and a shard
//! reads it without a lock. Versions share its chunks: the writer fills a word only once, and each version knows how
//! many words were filled when it was created.
//!
//! A chunk has copies of the paths. Sharing them with the znodes would cost each write two atomic operations, and a cache
//! miss when the change is forgotten. A change takes these words, and is read from the last:
//!
//! ```text
//!   | the path, padded with zeros | zxid | length of the path: u32, number of the ACL or 0: u32 |
//! ```

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::{iter, mem};

use super::acl_table::AclEntry;
use crate::ids::Zxid;

const WORD_BYTES: usize = size_of::<u64>();

/// The size of a usual chunk. A longer path gets one of its own.
const WORDS_MAX: usize = 8 << 10;

/// A chunk has at most about this part of the list's memory.
const CHUNKS_MIN: usize = 16;

/// A chunk has space for one ACL in this many words.
const WORDS_PER_ACL: usize = 16;

/// A znode was created or deleted, or its data was set.
pub struct RecentChange<'a> {
    /// The transaction.
    pub zxid: Zxid,
    /// The znode's path.
    pub path: String,
    /// For a deletion, the ACL that decides who may learn of it.
    pub deleted: Option<&'a Arc<AclEntry>>,
}

/// What all versions of a chunk share. The handover of a version orders the writes before its reads.
struct Store {
    words: Box<[AtomicU64]>,
    acls: Box<[OnceLock<Arc<AclEntry>>]>,
}

#[derive(Clone)]
struct Chunk {
    store: Arc<Store>,
    /// The numbers of changes, and of the words and ACLs that they fill.
    changes: usize,
    words: usize,
    acls: usize,
    bytes: usize,
    last: Zxid,
}

/// The words of a change whose path has `len` bytes.
const fn words_of(len: usize) -> usize {
    len.div_ceil(WORD_BYTES) + 2
}

impl Chunk {
    fn new(words: usize) -> Self {
        let acls = iter::repeat_with(OnceLock::new).take(words.div_ceil(WORDS_PER_ACL)).collect();
        let store = Store { words: iter::repeat_with(AtomicU64::default).take(words).collect(), acls };
        let bytes = size_of_val(&*store.words) + size_of_val(&*store.acls);
        Self { store: Arc::new(store), changes: 0, words: 0, acls: 0, bytes, last: Zxid::ZERO }
    }

    #[inline]
    fn has_space_for(&self, path: &str) -> bool {
        let has_words = self.words + words_of(path.len()) <= self.store.words.len();
        has_words && self.acls < self.store.acls.len()
    }

    #[inline(always)]
    fn push(&mut self, zxid: Zxid, path: &str, deleted: Option<&Arc<AclEntry>>) {
        let acl = deleted.map_or(0, |acl| self.add_acl(acl));
        let words = &self.store.words[self.words..][..words_of(path.len())];
        let [text @ .., zxid_word, last_word] = words else { unreachable!("a change has at least two words") };
        assert_eq!(last_word.load(Relaxed), 0, "two writers fill one chunk of recent changes");
        let (whole, rest) = path.as_bytes().as_chunks();
        text.iter().zip(whole).for_each(|(word, bytes)| word.store(u64::from_be_bytes(*bytes), Relaxed));
        if let Some(word) = text.get(whole.len()) {
            let join = || rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            let bytes = path.as_bytes().last_chunk().map_or_else(join, |last| u64::from_be_bytes(*last));
            word.store(bytes << (8 * (WORD_BYTES - rest.len())), Relaxed);
        }
        zxid_word.store(zxid.0.cast_unsigned(), Relaxed);
        last_word.store((path.len() as u64) << 32 | acl as u64, Relaxed);
        self.words += words.len();
        self.changes += 1;
        self.last = zxid;
    }

    /// Returns the ACL's number, from 1. Most deleted znodes have the ACL of the one before, which then counts only once.
    fn add_acl(&mut self, acl: &Arc<AclEntry>) -> usize {
        if !self.acl(self.acls).is_some_and(|last| Arc::ptr_eq(last, acl)) {
            assert!(
                self.store.acls[self.acls].set(acl.clone()).is_ok(),
                "two writers fill one chunk of recent changes"
            );
            self.acls += 1;
            self.bytes += acl.bytes();
        }
        self.acls
    }

    fn acl(&self, number: usize) -> Option<&Arc<AclEntry>> {
        Some(self.store.acls[number.checked_sub(1)?].get().expect("a chunk counts only filled places"))
    }

    fn newest_first(&self, skipped: usize) -> impl Iterator<Item = RecentChange<'_>> {
        let mut unread = if skipped < self.changes { &self.store.words[..self.words] } else { &[] };
        let next_words = move || {
            let len = (unread.last()?.load(Relaxed) >> 32) as usize;
            unread.split_off(unread.len() - words_of(len)..)
        };
        iter::from_fn(next_words).skip(skipped).map(|words| self.decode(words))
    }

    fn decode(&self, words: &[AtomicU64]) -> RecentChange<'_> {
        let [text @ .., zxid_word, last_word] = words else { unreachable!("a change has at least two words") };
        let last_word = last_word.load(Relaxed);
        let mut path = text.iter().map(|word| word.load(Relaxed).to_be_bytes()).collect::<Vec<_>>().into_flattened();
        path.truncate((last_word >> 32) as usize);
        RecentChange {
            zxid: Zxid(zxid_word.load(Relaxed).cast_signed()),
            path: String::from_utf8(path).expect("the words were copied from a path"),
            deleted: self.acl(last_word as u32 as usize),
        }
    }
}

/// The newest changes that fit into a fixed amount of memory.
#[derive(Clone)]
pub struct RecentChanges {
    full: Arc<VecDeque<Chunk>>,
    open: Chunk,
    bytes_max: usize,
    complete_after: Zxid,
}

impl RecentChanges {
    /// The memory of the list, unless the server has little. It holds about 200,000 changes with paths of 50 bytes.
    pub const BYTES_MAX: usize = 16 << 20;

    /// An empty list that begins after the transaction `zxid`, and takes up to about `bytes_max` of memory.
    pub(crate) fn new(bytes_max: usize, zxid: Zxid) -> Self {
        Self { full: Arc::default(), open: Chunk::new(0), bytes_max, complete_after: zxid }
    }

    /// The list has every change after this transaction. It may also have some earlier ones.
    pub const fn complete_after(&self) -> Zxid {
        self.complete_after
    }

    /// The changes, newest first, without the first `skipped`.
    pub fn newest_first(&self, mut skipped: usize) -> impl Iterator<Item = RecentChange<'_>> {
        self.full.iter().chain([&self.open]).rev().flat_map(move |chunk| {
            let changes = chunk.newest_first(skipped);
            skipped = skipped.saturating_sub(chunk.changes);
            changes
        })
    }

    /// Appends a [`RecentChange`], and forgets the oldest ones if that is necessary.
    #[inline(always)]
    pub(crate) fn push(&mut self, zxid: Zxid, path: &str, deleted: Option<&Arc<AclEntry>>) {
        if !self.open.has_space_for(path) {
            self.begin_chunk(words_of(path.len()));
        }
        self.open.push(zxid, path, deleted);
        if self.open.bytes >= self.bytes_max / CHUNKS_MIN {
            self.begin_chunk(0);
        }
    }

    /// Notes that a change of the transaction `zxid` is unknown.
    pub(crate) fn note_gap(&mut self, zxid: Zxid) {
        self.complete_after = self.complete_after.max(zxid);
    }

    /// A copy that the writer can continue after a rollback. The discarded changes occupy the original's next words.
    pub(super) fn branch(&self) -> Self {
        let mut open = Chunk::new(self.open.store.words.len());
        for change in self.open.newest_first(0).collect::<Vec<_>>().into_iter().rev() {
            open.push(change.zxid, &change.path, change.deleted);
        }
        Self { open, ..self.clone() }
    }

    /// The new chunk has at least `words_min` words. It leaves a part of its share of the memory to the ACLs.
    #[cold]
    fn begin_chunk(&mut self, words_min: usize) {
        let words = (self.bytes_max / CHUNKS_MIN / (2 * WORD_BYTES)).min(WORDS_MAX).max(words_min);
        let closed = mem::replace(&mut self.open, Chunk::new(words));
        let full = Arc::make_mut(&mut self.full);
        full.extend(Some(closed).filter(|closed| closed.changes > 0));
        let mut bytes: usize = full.iter().map(|chunk| chunk.bytes).sum();
        while let Some(oldest) = full.pop_front_if(|_| bytes > self.bytes_max) {
            bytes -= oldest.bytes;
            self.complete_after = self.complete_after.max(oldest.last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::acl::{Acl, AclList, Id, Perms};

    fn zxids(recent: &RecentChanges, skipped: usize) -> Vec<i64> {
        recent.newest_first(skipped).map(|change| change.zxid.0).collect()
    }

    #[test]
    fn long_paths_and_long_acls_stay_within_the_bound() {
        const BYTES: usize = 64 << 10;
        for (path_len, id_len) in [(10, 1), (1_000, 1), (10, 1_000), (2 * BYTES, 1)] {
            let mut recent = RecentChanges::new(BYTES, Zxid::ZERO);
            for zxid in 1..=2_000 {
                let acl = Acl { perms: Perms::ALL, id: Id::new("digest", "x".repeat(id_len)) };
                let deleted = Arc::new(AclEntry::new(AclList::from_entries([acl].iter())));
                recent.push(Zxid(zxid), &"/".repeat(path_len), Some(&deleted));
            }
            let kept = zxids(&recent, 0);
            assert!(kept.len() * (path_len + id_len + size_of::<RecentChange<'_>>()) <= BYTES + BYTES / CHUNKS_MIN);
            assert_eq!(kept.is_empty(), path_len > BYTES);
            assert_eq!(kept, Vec::from_iter((recent.complete_after().0 + 1..=2_000).rev()));
        }
    }

    #[test]
    fn changes_come_back_as_they_were_pushed_from_any_position() {
        let acls = [AclList::OPEN, AclList::READ_ONLY].map(|list| Arc::new(AclEntry::new(list)));
        let mut random = crate::random::Random::new(1);
        let mut recent = RecentChanges::new(64 << 10, Zxid::ZERO);
        let mut pushed = Vec::new();
        for zxid in 1..=300 {
            let path: String = (0..=random.index(20)).map(|_| ["/", "a", "\0", "é"][random.index(4)]).collect();
            let deleted = acls.get(random.index(4));
            recent.push(Zxid(zxid), &path, deleted);
            pushed.insert(0, (Zxid(zxid), path, deleted.map(Arc::as_ptr)));
        }
        let fields = |change: RecentChange<'_>| (change.zxid, change.path, change.deleted.map(Arc::as_ptr));
        for list in [&recent, &recent.branch()] {
            for skipped in 0..=pushed.len() {
                assert_eq!(Vec::from_iter(list.newest_first(skipped).map(fields)), pushed[skipped..]);
            }
        }
    }

    #[test]
    fn a_copy_sees_neither_later_changes_nor_those_of_another_branch() {
        let mut head = RecentChanges::new(4 << 10, Zxid::ZERO);
        (1..=6).for_each(|zxid| head.push(Zxid(zxid), "/a", None));
        let version = head.clone();
        (7..=9).for_each(|zxid| head.push(Zxid(zxid), "/a", None));
        let mut branch = version.branch();
        branch.push(Zxid(20), "/b", None);
        assert_eq!(zxids(&version, 0), [6, 5, 4, 3, 2, 1]);
        assert_eq!(zxids(&branch, 0), [20, 6, 5, 4, 3, 2, 1]);
        assert_eq!(zxids(&head, 2), [7, 6, 5, 4, 3, 2, 1]);
    }
}
