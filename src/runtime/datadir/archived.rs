//! The file `zoo-1.archived`: the timelines that this server has continued, or was restored from.
//!
//! A restored server has no transaction in common with its archive. Only this file tells that archive from another
//! ensemble's. It has one id per line, in hexadecimal, and the newest last.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::rt::files::NewFile;

const NAME: &str = "zoo-1.archived";
/// `backup create` may write to several stores.
const TIMELINES_MAX: usize = 16;

fn path(snapshot_folder: &Path) -> PathBuf {
    snapshot_folder.with_file_name(NAME)
}

/// The ids of the timelines. A file that cannot be read has none, so the archiver refuses and says what to do.
pub fn timelines(snapshot_folder: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(path(snapshot_folder)).unwrap_or_default();
    text.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).collect()
}

/// Adds the id of a timeline durably.
///
/// # Errors
/// If the file cannot be written.
pub fn note(snapshot_folder: &Path, timeline: u64) -> io::Result<()> {
    let mut ids = timelines(snapshot_folder);
    if ids.contains(&timeline) {
        return Ok(());
    }
    ids.push(timeline);
    let mut new = NewFile::create(path(snapshot_folder).with_extension("archived.new"))?;
    ids[ids.len().saturating_sub(TIMELINES_MAX)..].iter().try_for_each(|id| writeln!(new.file(), "{id:016x}"))?;
    new.commit(NAME)
}
