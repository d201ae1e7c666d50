//! Blocking helpers that create, list, open and remove files. The admin commands `snapshot` and `restore` use them.
//!
//! Never call these functions on an executor, because they would stall its other tasks.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use zoo_core::time::WallTime;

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
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Do not reuse an existing file: it may belong to another user, or be a symbolic link.
        let _ = fs::remove_file(&path);
        let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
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

/// Removes a file durably.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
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
