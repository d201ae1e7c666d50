//! Copies of the small files that a member needs for its next start. A cleanup job may remove them while it runs.

use std::fs;
use std::path::{Path, PathBuf};

/// The paths and their contents.
#[derive(Debug, Default)]
pub(super) struct Copies {
    files: Vec<(PathBuf, Vec<u8>)>,
    /// Further failures are not logged.
    has_failed: bool,
}

impl Copies {
    /// Keeps the present content of exactly these files. One that is missing keeps its earlier copy, if it has one.
    pub(super) fn take(&mut self, paths: impl IntoIterator<Item = PathBuf>) {
        let earlier = |path: &PathBuf| self.files.iter().find(|(other, _)| other == path).map(|(_, it)| it.clone());
        let copy = |path: PathBuf| fs::read(&path).ok().or_else(|| earlier(&path)).map(|content| (path, content));
        self.files = paths.into_iter().filter_map(copy).collect();
    }

    /// Calls `write` for each missing file. Returns whether all are there.
    pub(super) fn restore(&mut self, write: fn(&Path, &[u8]) -> Result<(), String>) -> bool {
        let had_failed = std::mem::take(&mut self.has_failed);
        for (path, content) in self.files.iter().filter(|(path, _)| !path.exists()) {
            let file = path.display();
            match write(path, content) {
                Ok(()) => {
                    tracing::warn!(target: "ensemble", %file, "restored a removed file that the next start needs")
                }
                Err(error) => {
                    self.has_failed = true;
                    if !had_failed {
                        tracing::error!(
                            target: "ensemble",
                            %error,
                            "cannot restore a removed file that the next start needs, retrying; make its folder writable"
                        );
                    }
                }
            }
        }
        !self.has_failed
    }
}
