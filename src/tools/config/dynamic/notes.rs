//! Keeps this server's notes on a dynamic file out of that file, because scripts search it for members.
//!
//! The notes are in a hidden file whose name has the checksum of the dynamic file. So both change in one step, and the
//! notes do not apply to a file that someone else has written.

use std::fs;
use std::path::{Path, PathBuf};

fn prefix(file: &Path) -> String {
    format!(".{}.notes.", file.file_name().unwrap_or_default().display())
}

/// The place of the notes for a `file` with this content.
pub(super) fn path(file: &Path, content: &[u8]) -> PathBuf {
    file.with_file_name(format!("{}{:08x}", prefix(file), crc32fast::hash(content)))
}

/// The place of the notes for the `file` as it is now.
pub(super) fn current(file: &Path) -> Option<PathBuf> {
    fs::read(file).ok().map(|content| path(file, &content))
}

/// Removes the notes for earlier contents of `file`. They do no harm, so a failure is ignored.
pub(super) fn remove_outdated(file: &Path) {
    let (prefix, current) = (prefix(file), current(file));
    let names = fs::read_dir(file.with_file_name(".")).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let all = names.filter(|name| name.to_string_lossy().starts_with(&prefix)).map(|name| file.with_file_name(name));
    all.filter(|path| Some(path) != current.as_ref()).for_each(|path| drop(fs::remove_file(path)));
}
