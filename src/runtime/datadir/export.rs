//! Exports this server's data in Apache's format, into the folder `version-2`. Files that are there move aside, and are
//! never deleted. The guard stays until the end, so Apache does not start on a part of the export.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::export::{Exported, Imported, Target, export};
use zoo_core::storage::apache::import_record::{self, FolderSummary, Origin};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::recovery;
use zoo_core::tree::Tree;

use super::error::{Error, cannot_be};
use super::guard::ApacheFolder;
use super::layout::{APACHE_FOLDER, FOLDER, USED, restrict_like};
use super::load::progress_log;
use super::lock::DataDir;
use super::record;
use crate::os::fs::owner;
use crate::os::fs::read_only::ReadOnlyFolder;

impl DataDir {
    /// Exports the data, and records that in the `origin` file. It does not free the tree, so the process should then exit.
    ///
    /// # Errors
    /// If this server's data is in use, damaged or older than Apache's, or the new files cannot be written.
    pub fn export(&self) -> Result<Exported, Error> {
        let locked = self.lock_data(|_| false)?;
        self.layout.check_apache_is_stopped()?;
        locked.check_own_is_newest()?;
        let disk = &mut *locked.open_folder()?.disk;
        self.layout.guarded().iter().try_for_each(ApacheFolder::create)?;
        let mut files = NewFolders::make(self.layout.guarded())?;
        let exported = self.write(disk, &mut files).inspect_err(|_| files.remove())?;
        self.put_in_place(disk, &files, exported.zxid).inspect_err(|_| files.remove())?;
        Ok(exported)
    }

    fn write(&self, disk: &mut dyn Disk, files: &mut NewFolders) -> Result<Exported, Error> {
        // The export reports a damaged log.
        let last = recovery::read_end(disk).map_or(Zxid::ZERO, |(last, _)| last);
        let [snapshots, logs] = self.layout.apache().map(|path| ApacheFolder { path });
        let mut logs = ReadOnlyFolder::optional(&logs.imported(last)?);
        let mut snapshots = ReadOnlyFolder::optional(&snapshots.imported(last)?);
        let imported = Some(Imported { snapshots: &mut snapshots, logs: &mut logs });
        let exported = export(disk, &self.recovery, imported, files, &mut progress_log())?;
        for (_, new) in &files.folders {
            let synced =
                fs::read_dir(new).and_then(|mut all| all.try_for_each(|it| File::open(it?.path())?.sync_all()));
            synced.map_err(cannot_be("synced", new))?;
        }
        Ok(exported)
    }

    /// The `origin` file describes the new files before they move, so a part of them looks purged after a crash.
    fn put_in_place(&self, disk: &mut dyn Disk, files: &NewFolders, last: Zxid) -> Result<(), Error> {
        files.folders.iter().try_for_each(|(folder, _)| folder.guard(last))?;
        self.mark_used();
        files.folders.iter().try_for_each(|(folder, _)| folder.clear(last).map(drop))?;
        let [mut snapshots, mut logs] = [files.snapshots(), files.logs()].map(ReadOnlyFolder::new);
        if let Some(apache) = FolderSummary::of(&mut snapshots, &mut logs)? {
            import_record::save(disk, &Origin { apache, own: last })?;
        }
        files.folders.iter().rev().try_for_each(|(folder, new)| folder.fill_from(new))?;
        self.layout.remove_guards()?;
        record::remove_marker(&self.layout.beside(USED))
    }
}

/// The temporary folders in which an export is built.
struct NewFolders {
    /// Each `version-2` with its temporary folder: one for the log and one for the snapshots, or a single one for both.
    folders: Vec<(ApacheFolder, PathBuf)>,
}

impl NewFolders {
    fn make(folders: Vec<ApacheFolder>) -> Result<Self, Error> {
        let make = |folder: ApacheFolder| {
            let new = folder.nearby(&format!(".incomplete.{APACHE_FOLDER}.export"));
            let made = match fs::remove_dir_all(&new) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => owner::create_folders(&new),
            };
            let like = [FOLDER, APACHE_FOLDER].map(|name| folder.path.with_file_name(name));
            made.and_then(|()| like.iter().try_for_each(|like| restrict_like(&new, like)))
                .map_err(cannot_be("created", &new))?;
            Ok((folder, new))
        };
        Ok(Self { folders: folders.into_iter().map(make).collect::<Result<_, Error>>()? })
    }

    fn logs(&self) -> &Path {
        &self.folders[0].1
    }

    fn snapshots(&self) -> &Path {
        &self.folders[self.folders.len() - 1].1
    }

    /// Deletes the new files that have not reached their place.
    fn remove(&self) {
        for (_, new) in &self.folders {
            let _ = fs::remove_dir_all(new);
        }
    }
}

/// Creates a file that has no permissions beyond those of its folder.
fn create(folder: &Path, name: &str) -> io::Result<Box<dyn Write>> {
    let mode = fs::metadata(folder)?.mode() & 0o666;
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(folder.join(name))?;
    owner::hand_over(&folder.join(name));
    Ok(Box::new(BufWriter::with_capacity(1 << 20, file)))
}

impl Target for NewFolders {
    fn snapshot(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        create(self.snapshots(), name)
    }

    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        create(self.logs(), name)
    }

    fn dispose(&mut self, tree: Tree) {
        std::mem::forget(tree);
    }
}
