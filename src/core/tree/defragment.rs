//! Moves the znodes that remain after a large cleanup, so that the allocator can return whole pages to the kernel.
//!
//! Small znodes share pages. A snapshot lists them in hash order, so after a start, every page holds znodes of every
//! subtree. Deleting one subtree then empties no page, and only data of the same sizes fits into the holes.
//!
//! A *pass* gives each znode a new path, new data and new map nodes. The allocator puts those into the holes of some
//! pages, and the other pages become empty. Readers see no difference.

use super::ephemeral_type::OwnerKind;
use super::map::{Cursor, Heap, SharedBytes, SharedStr};
use super::view::{View, ZNODE_BYTES};
use super::znode::split_path;

/// A pass begins when the tree has lost its size divided by this number. So it moves three bytes per deleted one at most.
const SHRINK_DIVISOR: u64 = 4;

/// The tree must also have lost the bytes of this many steps. A queue in a small tree then causes no passes.
const STEPS_MIN: u64 = 64;

/// What a call of [`Tree::defragment`](super::Tree::defragment) has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defragmentation {
    /// No pass is needed.
    Idle,
    /// Readers still hold the originals of the last step.
    Waiting,
    /// Some znodes have moved. The pass goes on when all readers have a new version.
    Moved,
}

/// The tree's state between two steps.
#[derive(Default)]
pub(super) struct Defragmenter {
    /// The largest [size](View::approximate_memory) of the tree since the last pass began.
    peak: u64,
    /// Where the pass goes on, and the number of the version that has its last step.
    pass: Option<(Cursor, u64)>,
}

impl Defragmenter {
    pub(super) const fn is_running(&self) -> bool {
        self.pass.is_some()
    }

    pub(super) fn note_size(&mut self, head: &View) {
        self.peak = self.peak.max(head.approximate_memory());
    }

    pub(super) fn step(&mut self, head: &mut View, heap: &mut Heap, step_bytes: u64) -> Defragmentation {
        self.note_size(head);
        let lost = self.peak - head.approximate_memory();
        let mut znodes = match &self.pass {
            Some((_, version)) if heap.has_version_before(*version) => return Defragmentation::Waiting,
            // Writes between the steps can make the cursor skip a few znodes. That only leaves their pages in use.
            Some((cursor, _)) => head.nodes.iter_from(cursor),
            None if lost < (self.peak / SHRINK_DIVISOR).max(STEPS_MIN * step_bytes) => return Defragmentation::Idle,
            None => {
                self.peak -= lost;
                head.nodes.iter()
            }
        };
        let (mut paths, mut bytes) = (Vec::new(), 0);
        while bytes < step_bytes
            && let Some(znode) = znodes.next()
        {
            bytes += ZNODE_BYTES + (znode.path.len() + znode.data_len()) as u64;
            paths.push(SharedStr::from(&*znode.path));
        }
        self.pass = (bytes >= step_bytes).then(|| (znodes.cursor(), heap.current()));
        paths.iter().for_each(|path| move_znode(head, heap, path));
        Defragmentation::Moved
    }
}

/// Replaces a znode's path with `path`, which is a copy of it, and its data with a copy.
fn move_znode(head: &mut View, heap: &mut Heap, path: &SharedStr) {
    let znode = head.nodes.get_mut(heap, path).expect("the path came from this state");
    (znode.path, znode.data) = (path.clone(), znode.data().map(SharedBytes::from));
    let index = match znode.kind() {
        OwnerKind::Persistent => None,
        OwnerKind::Container => Some(&mut head.containers),
        OwnerKind::Ttl => Some(&mut head.ttls),
        OwnerKind::Ephemeral => {
            znode.owner().and_then(|session| head.owners.get_mut(heap, &session)).map(|owner| &mut owner.paths)
        }
    };
    for index in index.into_iter().chain([&mut head.nearly_full]) {
        if let Some(listed) = index.get_mut(heap, path) {
            listed.0 = path.clone();
        }
    }
    if let Some(parent) = split_path(path).and_then(|(parent, _)| head.nodes.get_mut(heap, parent)) {
        parent.children.replace_path(heap, path);
    }
}
