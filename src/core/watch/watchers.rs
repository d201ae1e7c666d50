//! The watchers of one path, as a sorted list of 32-bit words. The high bits of a word identify the watcher, and the
//! low bits hold its watch modes.
//!
//! Invariants: the words are sorted, each watcher appears only once, and every word has at least one mode.

use super::small_vec::{FREE, SmallVec32};
use super::{ALL, MODE_BITS, Modes, Watcher};

#[derive(Clone, Debug)]
pub(super) struct Watchers(SmallVec32);

const _: () = assert!(Watcher::MAX << MODE_BITS | ALL == FREE, "the free marker must be the first invalid watcher");

impl PartialEq for Watchers {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_slice() == other.0.as_slice()
    }
}

impl Watchers {
    pub(super) const NONE: Self = Self(SmallVec32::NONE);

    #[inline]
    pub(super) fn words(&self) -> impl ExactSizeIterator<Item = u32> + Clone {
        self.0.as_slice().iter().copied()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    /// If all watchers in this set have the same watch modes, returns those modes. Returns `None` if the modes differ
    /// or the set is empty.
    pub(super) fn common_modes(&self) -> Option<Modes> {
        let (any, every) = self.words().fold((0, ALL), |(any, every), word| (any | word, every & word));
        (any & ALL == every).then_some(every)
    }

    fn find(&self, watcher: Watcher) -> Result<usize, usize> {
        self.0.as_slice().binary_search_by_key(&watcher.0, |word| word >> MODE_BITS)
    }

    /// Returns the watch modes of `watcher`, or 0 if it is not in this set.
    pub(super) fn modes(&self, watcher: Watcher) -> Modes {
        self.find(watcher).map_or(0, |at| self.0.as_slice()[at] & ALL)
    }

    /// Adds the given watch modes to `watcher`, and returns the modes that it had before.
    pub(super) fn add(&mut self, watcher: Watcher, modes: Modes) -> Modes {
        match self.find(watcher) {
            Ok(at) => {
                let word = &mut self.0.as_mut_slice()[at];
                let before = *word & ALL;
                *word |= modes;
                before
            }
            Err(at) => {
                self.0.insert(at, watcher.0 << MODE_BITS | modes);
                0
            }
        }
    }

    /// Removes the given watch modes from `watcher`, and returns the modes that it still has.
    pub(super) fn remove(&mut self, watcher: Watcher, modes: Modes) -> Modes {
        let at = self.find(watcher).expect("a watcher whose modes are removed is in the list");
        let word = &mut self.0.as_mut_slice()[at];
        *word &= !modes;
        let left = *word & ALL;
        if left == 0 {
            self.sweep();
        }
        left
    }

    /// Removes the given `modes` from all watchers in one pass. Calls `lost` with each affected watcher and the modes
    /// that it had before.
    pub(super) fn remove_from_all(&mut self, modes: Modes, mut lost: impl FnMut(Watcher, Modes)) {
        for word in self.0.as_mut_slice().iter_mut().filter(|word| **word & modes != 0) {
            lost(Watcher(*word >> MODE_BITS), *word & ALL);
            *word &= !modes;
        }
        self.sweep();
    }

    /// Removes the watchers that have no watch mode left.
    fn sweep(&mut self) {
        self.0.retain(|word| word & ALL != 0);
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        match &self.0 {
            SmallVec32::Few(words) => words.len(),
            SmallVec32::Many(words) => words.capacity(),
        }
    }
}
