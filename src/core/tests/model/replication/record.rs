//! Records and the terms in which leaders propose them.

use smallvec::SmallVec;
use zoo_core::ids::{Epoch, Zxid};

/// How many candidates can choose the same epoch.
const DRAWS_MAX: u8 = 8;

/// An epoch of one leader. `draw` stands for the random id, and tells leaders with the same epoch apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Term {
    epoch: u8,
    draw: u8,
}

impl Term {
    /// The term of a restored state. Candidates draw from the other end, and `variant` tells such states apart.
    pub(super) const fn restored(epoch: Epoch, variant: u8) -> Self {
        Self { epoch: epoch.0 as u8, draw: DRAWS_MAX - 1 - variant }
    }

    pub(super) const fn epoch(self) -> Epoch {
        Epoch(self.epoch as u32)
    }

    pub(super) const fn start(self) -> Zxid {
        Zxid::new(self.epoch(), 0)
    }

    /// The leader's random number. `Lineage::continued` overwrites its two lowest bits.
    pub(super) const fn random(self) -> u64 {
        (self.index() as u64) << 2
    }

    const fn index(self) -> u8 {
        self.epoch * DRAWS_MAX + self.draw
    }
}

/// A set of terms, with epochs below 16.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Terms(u128);

impl Terms {
    pub(super) const fn contains(self, term: Term) -> bool {
        self.0 >> term.index() & 1 == 1
    }

    pub(super) const fn includes(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    pub(super) const fn with(self, term: Term) -> Self {
        Self(self.0 | 1 << term.index())
    }

    pub(super) const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) const fn intersection(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    pub(super) const fn up_to(self, epoch: Epoch) -> Self {
        Self(self.0 & u128::MAX >> (128 - (epoch.0 + 1) * DRAWS_MAX as u32))
    }

    /// Adds a term of this epoch that is not in the set yet.
    pub(super) fn draw(&mut self, epoch: Epoch) -> Term {
        assert!(epoch.0 < 128 / u32::from(DRAWS_MAX), "{epoch:?} does not fit into a set of terms");
        let mut terms = (0..DRAWS_MAX).map(|draw| Term { epoch: epoch.0 as u8, draw });
        let term = terms.find(|term| !self.contains(*term)).expect("an epoch has enough ids");
        *self = self.with(term);
        term
    }
}

/// A record. Its term serves as its content, so two records with the same zxid can differ.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(super) struct Record {
    pub(super) term: Term,
    pub(super) counter: u8,
    pub(super) is_reconfig: bool,
}

impl Record {
    pub(super) const fn zxid(self) -> Zxid {
        Zxid::new(self.term.epoch(), self.counter as u32)
    }
}

pub(super) type Log = SmallVec<Record, 4>;
