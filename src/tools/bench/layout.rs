//! The paths of a load's znodes. Most are templates, with [`PLACEHOLDERS`] for numbers.
//!
//! ```text
//!   ROOT/d/d/k000000007                       a znode of the first group, with a depth of 3
//!   ROOT/d/d/k1-000000007/c000000002          a child of a znode of the second group
//!   ROOT/t19a2b3c4d5e-0/000000003/000000041   a znode that connection 3 of the first crew has created
//! ```

use super::digits::{DIGITS, digits};
use super::load::{Group, Load};
use super::template::PLACEHOLDERS;

/// The names below a crew's own znode.
const SCRATCH_DEPTH: u32 = 2;

#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) root: String,
    depth: u32,
    path_bytes: usize,
}

impl Layout {
    pub(super) fn new(root: String, load: &Load) -> Self {
        Self { root, depth: load.depth, path_bytes: load.path_bytes as usize }
    }

    fn folder_at(&self, depth: u32) -> String {
        self.root.clone() + &"/d".repeat(depth as usize)
    }

    /// The parent of the groups' znodes.
    pub(super) fn folder(&self) -> String {
        self.folder_at(self.depth - 1)
    }

    /// Lengthens the start of a path that gets `more` bytes.
    fn padded(&self, start: &str, more: usize) -> String {
        start.to_owned() + &"x".repeat(self.path_bytes.saturating_sub(start.len() + more))
    }

    /// The template for the znodes of a group.
    pub(super) fn key(&self, group: usize) -> String {
        let start = if group == 0 { format!("{}/k", self.folder()) } else { format!("{}/k{group}-", self.folder()) };
        self.padded(&start, DIGITS) + PLACEHOLDERS[0]
    }

    /// The template for their children, whose numbers are the second placeholder.
    pub(super) fn key_child(&self, index: usize, group: &Group) -> String {
        format!("{}/{}{}", self.key(index), "c".repeat(group.name_bytes as usize - DIGITS), PLACEHOLDERS[1])
    }

    /// The place for what one crew creates in the run with this `mark`.
    pub(super) fn scratch(&self, mark: &str, crew: usize) -> Scratch {
        let folder = self.folder_at(self.depth.saturating_sub(SCRATCH_DEPTH + 1));
        Scratch(self.padded(&format!("{folder}/t{mark}-{crew}"), SCRATCH_DEPTH as usize * (1 + DIGITS)))
    }
}

/// The path of a znode that only one crew uses, in one run.
#[derive(Clone, Debug)]
pub(super) struct Scratch(pub(super) String);

impl Scratch {
    /// The template for a connection's own parent. The crew that only deletes uses it for its znodes.
    pub(super) fn parent(&self) -> String {
        format!("{}/{}", self.0, PLACEHOLDERS[0])
    }

    /// The template for a child of that parent, whose number is the second placeholder.
    pub(super) fn child(&self) -> String {
        format!("{}/{}", self.parent(), PLACEHOLDERS[1])
    }
}

/// The path that a template has with these numbers.
pub(super) fn filled(template: &str, numbers: &[u32]) -> String {
    PLACEHOLDERS.iter().zip(numbers).fold(template.to_owned(), |path, (placeholder, number)| {
        path.replace(placeholder, str::from_utf8(&digits(*number)).expect("digits are ASCII"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_have_the_depth_and_the_length_of_their_load() {
        assert_eq!(filled(&Layout::new("/r".to_owned(), &Load::default()).key(0), &[7]), "/r/k000000007");
        let layout = Layout::new("/r".to_owned(), &Load { depth: 5, path_bytes: 60, ..Load::default() });
        for path in [layout.key(0), layout.key(11), layout.scratch("ab", 1).child()] {
            assert_eq!((path.len(), path.matches('/').count()), (60, 6), "{path}");
        }
    }
}
