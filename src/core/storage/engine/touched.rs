//! Looks at the content of a file whose modification time another program has changed. Backup programs do that when they
//! put the times back after reading, so only the content can show damage.
//!
//! Nothing is acknowledged before the files that the log writes to have proved sound, and the start of each other one. The
//! scrub reads the rest of a long file, even if it is off.

use super::LogCore;
use super::guard::{Contents, FileKind};
use crate::storage::disk::{Disk, DiskError, FileId};
use crate::storage::error::StorageError;
use crate::storage::log::tail::is_zero_from;

/// The bytes of the finished files that one check reads while writes wait.
const READ_AT_ONCE_MAX: u64 = 32 << 20;

impl LogCore {
    /// Returns the needed files that were touched, and have proved to be overwritten.
    pub(super) fn check_touched_files(&mut self, disk: &mut dyn Disk) -> Result<Vec<FileKind>, DiskError> {
        let is_needed = self.needed_files();
        // A log that closes can ask for no snapshot later.
        let hurried = self.scrub.take_hurried();
        let mut budget = if hurried.is_some() || self.is_closing() { u64::MAX } else { READ_AT_ONCE_MAX };
        let mut overwritten = Vec::new();
        for index in 0..self.guard.files.len() {
            let guarded = &mut self.guard.files[index];
            let kind = guarded.kind;
            let file = guarded.file;
            let is_touched =
                std::mem::take(&mut guarded.is_touched) || hurried.as_ref().is_some_and(|all| all.contains(&kind));
            let is_known = matches!(guarded.contents, Contents::Overwritten | Contents::AwaitsSnapshot);
            if is_touched && !is_known && is_needed(kind) && !self.seems_sound(disk, kind, file, &mut budget)? {
                self.guard.files[index].contents = Contents::Overwritten;
                overwritten.push(kind);
            }
        }
        Ok(overwritten)
    }

    fn seems_sound(
        &mut self,
        disk: &mut dyn Disk,
        kind: FileKind,
        file: FileId,
        budget: &mut u64,
    ) -> Result<bool, DiskError> {
        let end = self.frames.end;
        let mut unlimited = u64::MAX;
        let budget = match kind {
            FileKind::Marker => return self.is_marker_sound(disk, file),
            FileKind::Segment(sequence) if sequence >= end.sequence => {
                let used = if sequence == end.sequence { end.offset } else { 0 };
                let takes_frames = sequence > end.sequence || self.segments.current.is_some();
                // The guard deals with a lost name.
                let is_blank = is_zero_from(disk, &kind.name(), used, u64::MAX)
                    .unwrap_or_else(|error| matches!(error, StorageError::Disk(DiskError::NotFound { .. })));
                if takes_frames && !is_blank {
                    return Ok(false);
                }
                &mut unlimited
            }
            FileKind::Segment(_) | FileKind::Snapshot(_) => budget,
        };
        self.begins_soundly(disk, kind, file, budget)
    }
}
