//! Reads the paths of a list in portions. Most portions stay the same from one version to the next, and a [`Stamp`] tells
//! which.

use smallvec::SmallVec;

use super::map::{Map, NodeId, SharedStr};
use super::view::View;
use super::znode::{ChildName, Listed, Znode};
use crate::ids::SessionId;

/// The paths of one portion.
pub type Portion<'v> = SmallVec<&'v SharedStr, 192>;

/// Portions with equal stamps have the same paths in the same order. If they are children, each also has the same ACL
/// and the same type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    tree: u64,
    node: NodeId,
}

/// A znode's children, or a session's ephemerals, in one version. They have no particular order.
#[derive(Clone, Copy)]
pub struct Listing<'v> {
    view: &'v View,
    paths: Paths<'v>,
}

#[derive(Clone, Copy)]
enum Paths<'v> {
    Children(&'v Map<ChildName>),
    Ephemerals(&'v Map<Listed>),
}

impl View {
    /// The children of `parent`, which must be a znode of this view.
    pub fn list_children<'v>(&'v self, parent: &'v Znode) -> Listing<'v> {
        Listing { view: self, paths: Paths::Children(&parent.children) }
    }

    /// The ephemerals of `session`.
    pub fn list_ephemerals(&self, session: SessionId) -> Listing<'_> {
        const NONE: &Map<Listed> = &Map::new();
        let paths = self.owners.get(self.seed, &session).map_or(NONE, |owner| &owner.paths);
        Listing { view: self, paths: Paths::Ephemerals(paths) }
    }

    /// The paths of a session's ephemerals, in no particular order.
    pub fn ephemerals(&self, session: SessionId) -> impl Iterator<Item = &str> {
        let (listing, mut paths) = (self.list_ephemerals(session), Portion::new());
        let mut portions = 0..listing.portions();
        std::iter::from_fn(move || {
            while paths.is_empty() {
                listing.read(portions.next()?, &mut paths);
                paths.reverse();
            }
            paths.pop().map(|path| &**path)
        })
    }
}

impl<'v> Listing<'v> {
    /// The number of paths.
    pub fn count(self) -> usize {
        match self.paths {
            Paths::Children(map) => map.len(),
            Paths::Ephemerals(map) => map.len(),
        }
    }

    /// The number of portions. Each has at most a few hundred paths.
    pub fn portions(self) -> usize {
        match self.paths {
            Paths::Children(map) => map.portions(),
            Paths::Ephemerals(map) => map.portions(),
        }
    }

    /// `None` for an empty portion, and in the writer's own view, which changes in place.
    pub fn stamp(self, index: usize) -> Option<Stamp> {
        let node = match self.paths {
            Paths::Children(map) => map.portion_id(index),
            Paths::Ephemerals(map) => map.portion_id(index),
        };
        Some(Stamp { tree: self.view.tree, node: node.filter(|_| self.view.is_frozen)? })
    }

    /// Puts the paths of a portion into `paths`.
    ///
    /// Reading a path follows two pointers: to the entry, and then to the text. In a long list both are cache misses.
    /// Each step is therefore done for the whole portion at once, so that the misses overlap.
    pub fn read(self, index: usize, paths: &mut Portion<'v>) {
        paths.clear();
        match self.paths {
            Paths::Children(map) => map.visit_portion(index, |child| paths.push(&child.0)),
            Paths::Ephemerals(map) => map.visit_portion(index, |listed| paths.push(&listed.0)),
        }
        paths.iter().for_each(|path| path.prefetch());
    }
}
