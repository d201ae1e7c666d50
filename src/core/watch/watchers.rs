//! The watchers of one path, as a sorted list of 32-bit words. The high bits of a word identify the watcher, and the
//! low bits hold its watch modes.
//!
//! Invariants: the words are sorted, each watcher appears only once, and every word has at least one mode.

use smallvec::SmallVec;

use super::{ALL, IN_DATA, MODE_BITS, Modes, Watcher};

/// A list that stores up to four words inline, and is as large as a `Vec`.
pub(super) type Words = SmallVec<u32, 4>;

/// Frees most of the unused capacity of a list that is less than a quarter full.
pub(super) fn shrink(words: &mut Words) {
    if words.len() < words.capacity() / 4 {
        words.grow(words.len() * 2);
    }
}

/// Whether a watcher has a data watch with the modes `before`, and none with those `after`.
pub(super) const fn loses_data(before: Modes, after: Modes) -> bool {
    before & IN_DATA != 0 && after & IN_DATA == 0
}

#[derive(Clone, Debug)]
pub(super) struct Watchers {
    words: Words,
    /// The modes of all words, and perhaps some that were removed. An event skips a list that it cannot concern.
    modes: Modes,
    /// The number of words with a data watch.
    in_data: u32,
}

impl PartialEq for Watchers {
    fn eq(&self, other: &Self) -> bool {
        self.words == other.words
    }
}

impl Watchers {
    pub(super) const NONE: Self = Self { words: Words::new(), modes: 0, in_data: 0 };

    #[inline]
    pub(super) const fn has_data_watch(&self) -> bool {
        self.in_data > 0
    }

    /// False if no watcher has any of these `modes`.
    #[inline]
    pub(super) const fn may_have(&self, modes: Modes) -> bool {
        self.modes & modes != 0
    }

    #[inline]
    pub(super) fn words(&self) -> impl ExactSizeIterator<Item = u32> + Clone {
        self.words.iter().copied()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// If all watchers in this set have the same watch modes, returns those modes. Returns `None` if the modes differ
    /// or the set is empty.
    pub(super) fn common_modes(&self) -> Option<Modes> {
        let (any, every) = self.words().fold((0, ALL), |(any, every), word| (any | word, every & word));
        (any & ALL == every).then_some(every)
    }

    fn find(&self, watcher: Watcher) -> Result<usize, usize> {
        self.words.binary_search_by_key(&watcher.0, |word| word >> MODE_BITS)
    }

    /// Returns the watch modes of `watcher`, or 0 if it is not in this set.
    pub(super) fn modes(&self, watcher: Watcher) -> Modes {
        self.find(watcher).map_or(0, |at| self.words[at] & ALL)
    }

    /// Adds the given watch modes to `watcher`, and returns the modes that it had before.
    pub(super) fn add(&mut self, watcher: Watcher, modes: Modes) -> Modes {
        self.modes |= modes;
        let before = match self.find(watcher) {
            Ok(at) => {
                let word = &mut self.words[at];
                let before = *word & ALL;
                *word |= modes;
                before
            }
            Err(at) => {
                self.words.insert(at, watcher.0 << MODE_BITS | modes);
                0
            }
        };
        self.in_data += u32::from(loses_data(before | modes, before));
        before
    }

    /// Removes the given watch modes from `watcher`, and returns the modes that it still has.
    pub(super) fn remove(&mut self, watcher: Watcher, modes: Modes) -> Modes {
        let at = self.find(watcher).expect("a watcher whose modes are removed is in the list");
        let word = &mut self.words[at];
        self.in_data -= u32::from(loses_data(*word, *word & !modes));
        *word &= !modes;
        let left = *word & ALL;
        if left == 0 {
            self.words.remove(at);
            shrink(&mut self.words);
        }
        left
    }

    /// Removes the given `modes` from all watchers in one pass. Calls `lost` with each affected watcher and the modes
    /// that it had before.
    pub(super) fn remove_from_all(&mut self, modes: Modes, mut lost: impl FnMut(Watcher, Modes)) {
        for word in self.words.iter_mut().filter(|word| **word & modes != 0) {
            lost(Watcher(*word >> MODE_BITS), *word & ALL);
            self.in_data -= u32::from(loses_data(*word, *word & !modes));
            *word &= !modes;
        }
        self.modes &= !modes;
        self.words.retain(|word| *word & ALL != 0);
        shrink(&mut self.words);
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.words.capacity()
    }
}
