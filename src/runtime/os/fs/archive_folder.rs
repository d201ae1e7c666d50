//! A directory as the store of an archive. Several servers may share it, also over NFS.
//!
//! The `object_store` crate has such a store too, but it creates files that every user can read. An archive holds all
//! znodes and the session key.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use zoo_core::storage::archive::{Cause, Created, Entry, ObjectStart, Store, StoreError};

use super::{folder_sync, owner};
use crate::os::process;

/// Begins the name of a file that is being written.
const TEMPORARY_PREFIX: &str = ".incomplete.";
/// A temporary file of this age is left over from a crash.
const TEMPORARY_AGE_MAX: Duration = Duration::from_hours(24);

/// An archive in a directory. The first write creates the directory.
#[derive(Debug)]
pub struct ArchiveFolder(PathBuf);

impl ArchiveFolder {
    /// Touches no file.
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    fn failed(&self, operation: &'static str, name: &str, error: &io::Error) -> StoreError {
        StoreError { operation, name: self.0.join(name).display().to_string(), cause: Cause::Other(error.to_string()) }
    }
}

/// Maps "not found" to `None`.
fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn list(folder: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with(TEMPORARY_PREFIX)
            && let Some(metadata) = if_present(fs::metadata(entry.path()))?
        {
            entries.push(Entry { name, len: (!metadata.is_dir()).then_some(metadata.len()) });
        }
    }
    Ok(entries)
}

fn read(path: &Path, len_max: usize) -> io::Result<Option<ObjectStart>> {
    let Some(file) = if_present(File::open(path))? else { return Ok(None) };
    let (mut bytes, object_len) = (Vec::new(), file.metadata()?.len());
    bytes.try_reserve_exact(object_len.min(len_max as u64) as usize)?;
    file.take(len_max as u64).read_to_end(&mut bytes)?;
    Ok(Some(ObjectStart { bytes: bytes.into(), object_len }))
}

/// Creates a folder and its parents durably.
fn create_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_folder(parent)?;
    match owner::create_folder(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => folder_sync::sync_folder(parent),
    }
}

fn create(path: &Path, bytes: &[u8]) -> io::Result<Created> {
    let folder = path.parent().expect("an object is in a folder");
    create_folder(folder)?;
    let temporary = folder.join(format!("{TEMPORARY_PREFIX}{:016x}", process::random()));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    owner::hand_over(&temporary);
    // Unlike a rename, a link fails if its name is taken, also on NFS.
    let linked = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| fs::hard_link(&temporary, path));
    drop(file);
    let _ = fs::remove_file(&temporary);
    let created = match linked {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Created::Exists,
        linked => linked.map(|()| Created::New)?,
    };
    folder_sync::sync_folder(folder).map(|()| created)
}

/// Removes what crashes have left in `folder`, and then the folder if it is empty. A failure only wastes space.
fn tidy(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) && age() > Some(TEMPORARY_AGE_MAX) {
            let _ = fs::remove_file(entry.path());
        }
    }
    let _ = fs::remove_dir(folder);
}

impl Store for ArchiveFolder {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        list(&self.0.join(folder)).map_err(|error| self.failed("list", folder, &error))
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        read(&self.0.join(name), len_max).map_err(|error| self.failed("read", name, &error))
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        create(&self.0.join(name), &bytes).map_err(|error| self.failed("write", name, &error))
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        for group in names.chunk_by(|one, next| Path::new(one).parent() == Path::new(next).parent()) {
            for name in group {
                if_present(fs::remove_file(self.0.join(name))).map_err(|error| self.failed("remove", name, &error))?;
            }
            let folders = Path::new(&group[0]).ancestors().skip(1);
            let folder = self.0.join(folders.clone().next().expect("an object is in a folder"));
            // The order of the removals must survive a power failure.
            let synced = if_present(folder_sync::sync_folder(&folder));
            synced.map_err(|error| self.failed("remove", &group[0], &error))?;
            folders.filter(|folder| *folder != Path::new("")).for_each(|folder| tidy(&self.0.join(folder)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn objects_are_private_and_written_once() {
        let dir = tempfile::tempdir().unwrap();
        let store = ArchiveFolder::new(&dir.path().join("new/archive"));
        assert_eq!((store.list(""), store.read("1/log/a", 9)), (Ok(vec![]), Ok(None)));
        assert_eq!(store.create("1/log/a", Bytes::from("first")), Ok(Created::New));
        assert_eq!(store.create("1/log/a", Bytes::from("second")), Ok(Created::Exists));
        assert_eq!(store.read("1/log/a", usize::MAX), Ok(Some("first".into())));
        assert_eq!(store.read_start("1/log/a", 2), Ok(Some(ObjectStart { bytes: "fi".into(), object_len: 5 })));
        assert_eq!(store.list(""), Ok(vec![Entry { name: "1".to_owned(), len: None }]));
        assert_eq!(fs::read_dir(store.0.join("1/log")).unwrap().count(), 1, "no temporary file is left");
        assert_eq!(fs::metadata(store.0.join("1/log/a")).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_removal_tidies_up_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let store = ArchiveFolder::new(dir.path());
        store.create("1/log/a", Bytes::new()).unwrap();
        let left = File::create(dir.path().join("1/log/.incomplete.0")).unwrap();
        assert_eq!(store.list("1/log"), Ok(vec![Entry { name: "a".to_owned(), len: Some(0) }]));
        store.remove(&["1/log/a".to_owned(), "2/log/absent".to_owned()]).unwrap();
        assert!(dir.path().join("1/log/.incomplete.0").exists(), "another server may be writing it");
        left.set_modified(SystemTime::now() - 2 * TEMPORARY_AGE_MAX).unwrap();
        store.remove(&["1/log/a".to_owned()]).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
