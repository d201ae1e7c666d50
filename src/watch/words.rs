//! A small vector of `u32`. Up to four values are stored inline and more on the heap. It is no larger than a `Vec`.

/// The inline capacity.
pub(super) const FEW: usize = 4;
/// Marks an unused inline position. It cannot be stored as a value.
pub(super) const FREE: u32 = u32::MAX;

/// Invariant: in `Few`, the unused positions come last.
#[derive(Clone, Debug)]
pub(super) enum Words {
    Few([u32; FEW]),
    Many(Vec<u32>),
}

const _: () = assert!(size_of::<Words>() == size_of::<Vec<u32>>(), "inline storage must not be larger than a Vec");

impl Default for Words {
    fn default() -> Self {
        Self::NONE
    }
}

impl Words {
    pub(super) const NONE: Self = Self::Few([FREE; FEW]);

    pub(super) fn as_slice(&self) -> &[u32] {
        match self {
            Self::Few(words) => &words[..words.iter().position(|word| *word == FREE).unwrap_or(FEW)],
            Self::Many(words) => words,
        }
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [u32] {
        let len = self.as_slice().len();
        match self {
            Self::Few(words) => &mut words[..len],
            Self::Many(words) => words,
        }
    }

    pub(super) fn insert(&mut self, at: usize, word: u32) {
        debug_assert!(word != FREE, "the free marker cannot be stored");
        match self {
            Self::Few(words) if words[FEW - 1] == FREE => {
                words.copy_within(at..FEW - 1, at + 1);
                words[at] = word;
            }
            Self::Few(words) => {
                let mut many = Vec::with_capacity(2 * FEW);
                many.extend_from_slice(words);
                many.insert(at, word);
                *self = Self::Many(many);
            }
            Self::Many(words) => words.insert(at, word),
        }
    }

    pub(super) fn push(&mut self, word: u32) {
        self.insert(self.as_slice().len(), word);
    }

    /// Removes and returns the values after the first `kept`. An inline list is taken whole, regardless of `kept`.
    pub(super) fn take_behind(&mut self, kept: usize) -> Self {
        match self {
            Self::Many(words) if kept > 0 => Self::Many(words.split_off(kept.min(words.len()))),
            _ => std::mem::take(self),
        }
    }

    /// Keeps the values that `keep` accepts, in order, and releases excess capacity.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(u32) -> bool) {
        match self {
            Self::Few(words) => {
                let mut kept = [FREE; FEW];
                let words = words.iter().filter(|word| **word != FREE && keep(**word));
                words.zip(&mut kept).for_each(|(word, place)| *place = *word);
                *self = Self::Few(kept);
            }
            Self::Many(words) => {
                words.retain(|word| keep(*word));
                // Move inline only at half the inline capacity, so that a list near the limit does not switch back and
                // forth.
                if words.len() <= FEW / 2 {
                    let mut few = [FREE; FEW];
                    few[..words.len()].copy_from_slice(words);
                    *self = Self::Few(few);
                } else if words.len() < words.capacity() / 4 {
                    words.shrink_to(words.len() * 2);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_grow_and_shrink() {
        let mut words = Words::NONE;
        let mut model = Vec::new();
        for word in 0..100 {
            let at = model.len() / 2;
            words.insert(at, word);
            model.insert(at, word);
            assert_eq!(words.as_slice(), model);
            assert_eq!(matches!(words, Words::Few(_)), model.len() <= FEW);
        }
        for limit in (0..100).rev() {
            words.retain(|word| word < limit);
            model.retain(|word| *word < limit);
            assert_eq!(words.as_slice(), model);
        }
        assert!(matches!(words, Words::Few(_)));
        words.push(7);
        words.push(8);
        words.as_mut_slice()[0] = 9;
        assert_eq!(words.as_slice(), [9, 8]);
    }
}
