//! Sorts sizes into a few classes, and keeps their means.

use std::collections::BTreeMap;

/// The sizes of a class differ by a factor of at most 4. Below 64 bytes, they hardly matter.
pub(super) fn class_of(size: usize) -> u32 {
    (size / 16).max(1).ilog2() / 2
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mean {
    pub(super) count: f64,
    pub(super) sum: f64,
}

impl Mean {
    pub(super) fn add(&mut self, size: usize) {
        self.count += 1.0;
        self.sum += size as f64;
    }

    pub(super) fn get(self) -> Option<f64> {
        (self.count > 0.0).then(|| self.sum / self.count)
    }
}

impl std::iter::Sum for Mean {
    fn sum<I: Iterator<Item = Self>>(means: I) -> Self {
        means.fold(Self::default(), |all, one| Self { count: all.count + one.count, sum: all.sum + one.sum })
    }
}

#[derive(Debug, Default)]
pub(super) struct Sizes(pub(super) BTreeMap<u32, Mean>);

impl Sizes {
    pub(super) fn add(&mut self, size: usize) {
        self.0.entry(class_of(size)).or_default().add(size);
    }

    pub(super) fn of(&self, class: u32) -> Mean {
        self.0.get(&class).copied().unwrap_or_default()
    }

    pub(super) fn all(&self) -> Mean {
        self.0.values().copied().sum()
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Paths {
    pub(super) bytes: Mean,
    pub(super) depth: Mean,
}

impl Paths {
    pub(super) fn add(&mut self, path: &str) {
        self.bytes.add(path.len());
        self.depth.add(path.bytes().filter(|byte| *byte == b'/').count());
    }
}
