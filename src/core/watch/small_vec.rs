//! A small vector of `u32`. Up to four values are stored inline, and a longer list is stored on the heap. The type
//! itself is the same size as a `Vec`.

/// The inline capacity.
pub(super) const FEW: usize = 4;
/// Marks an unused position in the inline array. The list therefore cannot hold this number as an element.
pub(super) const FREE: u32 = u32::MAX;

/// A list of `u32`, stored inline (`Few`) or on the heap (`Many`). In `Few`, the unused positions always come last.
#[derive(Clone, Debug)]
pub(super) enum SmallVec32 {
    Few([u32; FEW]),
    Many(Vec<u32>),
}

const _: () = assert!(size_of::<SmallVec32>() == size_of::<Vec<u32>>(), "inline storage must not be larger than a Vec");

impl Default for SmallVec32 {
    fn default() -> Self {
        Self::NONE
    }
}

impl SmallVec32 {
    pub(super) const NONE: Self = Self::Few([FREE; FEW]);

    pub(super) fn as_slice(&self) -> &[u32] {
        match self {
            Self::Few(values) => &values[..values.iter().position(|value| *value == FREE).unwrap_or(FEW)],
            Self::Many(values) => values,
        }
    }

    pub(super) fn as_mut_slice(&mut self) -> &mut [u32] {
        let len = self.as_slice().len();
        match self {
            Self::Few(values) => &mut values[..len],
            Self::Many(values) => values,
        }
    }

    pub(super) fn insert(&mut self, at: usize, value: u32) {
        debug_assert!(value != FREE, "the free marker cannot be stored");
        match self {
            Self::Few(values) if values[FEW - 1] == FREE => {
                values.copy_within(at..FEW - 1, at + 1);
                values[at] = value;
            }
            Self::Few(values) => {
                let mut many = Vec::with_capacity(2 * FEW);
                many.extend_from_slice(values);
                many.insert(at, value);
                *self = Self::Many(many);
            }
            Self::Many(values) => values.insert(at, value),
        }
    }

    pub(super) fn push(&mut self, value: u32) {
        self.insert(self.as_slice().len(), value);
    }

    /// Removes values from the list and returns them. A list on the heap keeps its first `kept` values. An inline list
    /// keeps none, regardless of `kept`.
    pub(super) fn take_behind(&mut self, kept: usize) -> Self {
        match self {
            Self::Many(values) if kept > 0 => Self::Many(values.split_off(kept.min(values.len()))),
            _ => std::mem::take(self),
        }
    }

    /// Keeps the values that `keep` accepts, in order, and releases excess capacity.
    pub(super) fn retain(&mut self, mut keep: impl FnMut(u32) -> bool) {
        match self {
            Self::Few(values) => {
                let mut kept = [FREE; FEW];
                let values = values.iter().filter(|value| **value != FREE && keep(**value));
                values.zip(&mut kept).for_each(|(value, place)| *place = *value);
                *self = Self::Few(kept);
            }
            Self::Many(values) => {
                values.retain(|value| keep(*value));
                // Move back to inline storage only when the list has shrunk to half of the inline capacity, `FEW`.
                // Without this margin, a list whose length stays near `FEW` would keep moving between the heap and
                // inline storage.
                if values.len() <= FEW / 2 {
                    let mut few = [FREE; FEW];
                    few[..values.len()].copy_from_slice(values);
                    *self = Self::Few(few);
                } else if values.len() < values.capacity() / 4 {
                    values.shrink_to(values.len() * 2);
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
        let mut values = SmallVec32::NONE;
        let mut model = Vec::new();
        for value in 0..100 {
            let at = model.len() / 2;
            values.insert(at, value);
            model.insert(at, value);
            assert_eq!(values.as_slice(), model);
            assert_eq!(matches!(values, SmallVec32::Few(_)), model.len() <= FEW);
        }
        for limit in (0..100).rev() {
            values.retain(|value| value < limit);
            model.retain(|value| *value < limit);
            assert_eq!(values.as_slice(), model);
        }
        assert!(matches!(values, SmallVec32::Few(_)));
        values.push(7);
        values.push(8);
        values.as_mut_slice()[0] = 9;
        assert_eq!(values.as_slice(), [9, 8]);
    }
}
