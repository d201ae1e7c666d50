//! Blocking helpers that create, replace, list, open and remove whole files.
//!
//! Never call these functions on an executor, because they would stall its other tasks.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use zoo_core::time::WallTime;

use super::folder_sync::sync_folder;
use super::owner;

/// A file that appears under its final name only once it is complete. Only the user who owns the file can read it.
/// Dropping this value without calling `commit` removes the file.
pub struct NewFile {
    path: PathBuf,
    file: File,
}

impl NewFile {
    /// Creates the file under the temporary name `path`. Also creates its folder if that is missing. Replaces any file
    /// that a crash has left at `path`.
    pub fn create(path: PathBuf) -> io::Result<Self> {
        path.parent().map_or(Ok(()), owner::create_folders)?;
        let file = create_afresh(&path, 0o600)?;
        owner::hand_over(&path);
        Ok(Self { path, file })
    }

    /// The open file.
    pub const fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Makes the file durable under its final name, in the same folder.
    pub fn commit(self, name: &str) -> io::Result<()> {
        let target = self.path.with_file_name(name);
        self.file.sync_all()?;
        fs::rename(&self.path, &target)?;
        sync_parent(&target).inspect_err(|_| drop(fs::remove_file(&target)))
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // Remove the uncommitted file. After a commit this fails harmlessly, because the temporary name is gone.
        let _ = fs::remove_file(&self.path);
    }
}

fn create_afresh(path: &Path, mode: u32) -> io::Result<File> {
    // Do not reuse an existing file: it may belong to another user, or be a symbolic link.
    let _ = fs::remove_file(path);
    OpenOptions::new().read(true).write(true).create_new(true).mode(mode).open(path)
}

/// Creates an empty file durably. An existing file stays as it is.
pub fn create_empty(path: &Path) -> io::Result<()> {
    match File::create_new(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        _ => owner::hand_over(path),
    }
    sync_parent(path)
}

/// Replaces a file atomically and durably. Preserves symbolic links, the owner and the permissions. A new file gets `mode`.
///
/// `proceed` is called before each change, so that tests can simulate a crash between any two.
pub fn replace(path: &Path, bytes: &[u8], mode: u32, proceed: fn() -> io::Result<()>) -> io::Result<()> {
    let real = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    // An operator may have a file that ends in `.tmp`.
    let unnamed = real.with_file_name(format!(".incomplete.{}", real.file_name().unwrap_or_default().display()));
    let old = fs::metadata(&real).ok();
    let mut file = proceed().and_then(|()| create_afresh(&unnamed, if old.is_some() { 0o600 } else { mode }))?;
    if let Some(old) = old {
        // Only root can give a file away. Other users keep their own id, and perhaps their own group.
        let _ = fchown(&file, Some(old.uid()), None);
        let denied = if fchown(&file, None, Some(old.gid())).is_ok() { 0 } else { !(old.mode() << 3) & 0o070 };
        file.set_permissions(fs::Permissions::from_mode(old.mode() & !denied))?;
    } else {
        owner::hand_over(&unnamed);
    }
    proceed().and_then(|()| file.write_all(bytes))?;
    proceed().and_then(|()| file.sync_all())?;
    proceed().and_then(|()| fs::rename(&unnamed, &real))?;
    proceed().and_then(|()| sync_parent(&real))
}

/// Sets the modification time of a file to the present.
pub fn touch(path: &Path) -> io::Result<()> {
    File::open(path)?.set_modified(SystemTime::now())
}

/// Removes a file durably.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_parent(path)
}

/// Makes the name of `path` durable, or its absence.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_folder(&path.with_file_name("."))
}

/// The names in a folder, with their modification times in whole seconds.
pub fn list(folder: &Path) -> io::Result<Vec<(String, WallTime)>> {
    let describe = |entry: fs::DirEntry| {
        Some((entry.file_name().into_string().ok()?, WallTime(entry.metadata().ok()?.mtime().saturating_mul(1000))))
    };
    Ok(fs::read_dir(folder)?.flatten().filter_map(describe).collect())
}

/// Opens a file for reading.
pub fn open(path: &Path) -> io::Result<File> {
    File::open(path)
}
