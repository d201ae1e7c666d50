//! Makes a file's last write show to the programs that copy only what has changed.
//!
//! `rsync` and its like compare the length and the whole second of the modification time. The length of a segment never
//! changes. So they would skip a file for good if its last write came in the second in which they last saw it. Such a file
//! therefore gets a later second.

use crate::storage::disk::{Dating, Disk, FileStat};

const SECOND: i64 = 1_000_000_000;

/// What other programs may have seen of one file's modification time.
#[derive(Clone, Copy, Default)]
pub(super) struct Dates {
    /// The latest time that the file has had.
    shown: i64,
    /// Whether it has changed since it last got a later second.
    is_due: bool,
}

impl Dates {
    /// Those of a file that an earlier run has left with this time. Only a whole second shows that it was dated.
    pub(super) const fn found(modified: i64) -> Self {
        Self { shown: modified, is_due: modified % SECOND != 0 }
    }

    pub(super) const fn note_write(&mut self) {
        self.is_due = true;
    }

    /// Another program has set the time. It may have put one back that a copy has.
    pub(super) const fn note_touch(&mut self, modified: i64) {
        self.is_due |= modified / SECOND < self.shown / SECOND;
    }

    pub(super) const fn is_due(self) -> bool {
        self.is_due
    }

    /// Gives the file a later second, if that is due. `known` is its state after the last write. Returns its new state.
    pub(super) fn renew(
        &mut self,
        disk: &mut dyn Disk,
        name: &str,
        known: FileStat,
        dating: Dating,
    ) -> Option<FileStat> {
        self.shown = self.shown.max(known.modified);
        // The guard must first look at what another program has done.
        if !self.is_due || disk.stat(name) != Some(known) || !disk.date_after(name, self.shown, dating) {
            return None;
        }
        let dated = disk.stat(name).filter(|dated| dated.identity == known.identity)?;
        *self = Self { shown: dated.modified, is_due: false };
        Some(dated)
    }
}
