//! The file `unarchived` beside the snapshots: the zxid from which on the archive still needs the server's files.
//!
//! `zoo-server purge` reads it, because a cron job may know neither the store nor its credentials. The file exists only if
//! the server was last started with an archive. An outdated one keeps too much, which is safe.

use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use zoo_core::ids::Zxid;
use zoo_core::storage::archive::Status;
use zoo_core::storage::snapshot::snapshot_zxid;

use crate::os::fs::files;
use crate::os::fs::owner::DATA_FILE_MODE;

const NAME: &str = "unarchived";

/// `None` if the server does not archive. A file without a zxid keeps everything.
///
/// # Errors
/// If the file cannot be read.
pub fn read(snapshot_folder: &Path) -> io::Result<Option<Zxid>> {
    let mut bytes = Vec::new();
    match files::open(&snapshot_folder.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?.read_to_end(&mut bytes)?,
    };
    let zxid = str::from_utf8(&bytes).ok().and_then(|text| i64::from_str_radix(text.trim_end(), 16).ok());
    Ok(Some(zxid.map_or(Zxid::ZERO, Zxid)))
}

/// Saves what the archiver needs. The zxid is rounded down to a snapshot, so that the file changes rarely.
pub(super) fn save(snapshot_folder: &Path, status: &Status) -> io::Result<()> {
    let needed = status.needs_after().min(status.needs_snapshot.unwrap_or(Zxid::MAX));
    let snapshots = files::list(snapshot_folder)?.into_iter().filter_map(|(name, _)| snapshot_zxid(&name));
    let zxid = snapshots.filter(|&zxid| zxid <= needed).max().unwrap_or_default();
    if read(snapshot_folder).is_ok_and(|saved| saved == Some(zxid)) {
        return Ok(());
    }
    files::replace(&snapshot_folder.join(NAME), format!("{:016x}\n", zxid.0).as_bytes(), DATA_FILE_MODE, || Ok(()))
}

/// Call this when a server starts without an archive.
pub(super) fn forget(snapshot_folder: &Path) {
    // The file is usually missing. If it stays, `purge` keeps too much, and says so.
    let _ = files::remove(&snapshot_folder.join(NAME));
}
