//! A temporary directory, for the data of embedded servers.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use crate::rt::process;

/// A directory that is removed with its contents when this value is dropped.
#[derive(Debug)]
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates an empty directory in [`env::temp_dir`]. Only this user can read the new directory.
    pub fn new() -> io::Result<Self> {
        let path = env::temp_dir().join(format!("zoo-server-{:016x}", process::random()));
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(Self(path)),
            Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        }
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(
                target: "storage",
                path = %self.0.display(), %error, "cannot remove a temporary directory; delete it manually"
            );
        }
    }
}
