//! The watchers of one path, as words sorted by watcher. The high bits hold the watcher and the low bits its modes.
//!
//! Invariants: sorted, no watcher twice, and no word without a mode.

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

    pub(super) fn words(&self) -> impl ExactSizeIterator<Item = u32> + Clone {
        self.0.as_slice().iter().copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    /// The modes of the watchers, if there are watchers and all have the same modes.
    pub(super) fn common_modes(&self) -> Option<Modes> {
        let (any, every) = self.words().fold((0, ALL), |(any, every), word| (any | word, every & word));
        (any & ALL == every).then_some(every)
    }

    fn find(&self, watcher: Watcher) -> Result<usize, usize> {
        self.0.as_slice().binary_search_by_key(&watcher.0, |word| word >> MODE_BITS)
    }

    /// A watcher's modes; 0 if it does not watch.
    pub(super) fn modes(&self, watcher: Watcher) -> Modes {
        self.find(watcher).map_or(0, |at| self.0.as_slice()[at] & ALL)
    }

    /// Adds modes and returns the previous ones.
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

    /// Removes modes and returns the remaining ones.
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

    /// Removes modes from all watchers in one pass. Passes each affected watcher and its previous modes to `lost`.
    pub(super) fn remove_from_all(&mut self, modes: Modes, mut lost: impl FnMut(Watcher, Modes)) {
        for word in self.0.as_mut_slice().iter_mut().filter(|word| **word & modes != 0) {
            lost(Watcher(*word >> MODE_BITS), *word & ALL);
            *word &= !modes;
        }
        self.sweep();
    }

    /// Removes the words that have no mode.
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
