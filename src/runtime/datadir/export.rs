//! Exports this server's data in Apache's format, and replaces Apache's folder `version-2`. The old folder is renamed,
//! and never deleted.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, symlink};
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::export::{Exported, Imported, Target, export};
use zoo_core::storage::apache::import_record::{self, Origin};

use super::error::{Error, cannot_be};
use super::layout::{APACHE_FOLDER, FOLDER, USED, free_name, restrict_like};
use super::load::progress_log;
use super::lock::DataDir;
use super::record;
use crate::os::fs::exchange::exchange;
use crate::os::fs::{files, owner};

impl DataDir {
    /// Exports the data, and records that in the `origin` file.
    ///
    /// # Errors
    /// If this server's data is in use, damaged or older than Apache's, or the new files cannot be written.
    pub fn export(&self) -> Result<Exported, Error> {
        let locked = self.lock_data(|_| false)?;
        locked.check_own_is_newest()?;
        let disk = &mut *locked.open_folder()?.disk;
        let ([data_dir, data_log_dir], [place, _]) = (self.layout.parents(), self.layout.apache());
        let mut files = NewFolders::make(data_dir, data_log_dir).map_err(cannot_be("replaced", &place))?;
        let [mut snapshots, mut logs] = self.apache_folders();
        let imported = Some(Imported { snapshots: &mut snapshots, logs: &mut logs });
        let exported = export(disk, &self.recovery, imported, &mut files, &mut progress_log()).map_err(Error::from);
        let placed = exported
            .and_then(|it| put_in_place(&files.folders, it.zxid).map(|()| it).map_err(cannot_be("replaced", &place)));
        let exported = placed.inspect_err(|_| files.remove())?;
        if let Some(apache) = self.apache_summary()? {
            import_record::save(disk, &Origin { apache, own: exported.zxid })?;
        }
        // This marker says that Apache's folder is outdated. The export has just brought that folder up to date.
        record::remove_marker(&self.layout.beside(USED))?;
        Ok(exported)
    }
}

/// The temporary folders in which an export is built.
struct NewFolders {
    /// One folder for the snapshots and one for the log, or a single folder for both.
    folders: Vec<PathBuf>,
}

impl NewFolders {
    fn make(data_dir: &Path, data_log_dir: &Path) -> io::Result<Self> {
        // Resolve symbolic links, so that two paths to the same folder count as one.
        let mut folders = vec![data_dir.canonicalize()?, data_log_dir.canonicalize()?];
        folders.dedup();
        for folder in &mut folders {
            folder.push(format!(".incomplete.{APACHE_FOLDER}.export"));
            match fs::remove_dir_all(&folder) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => create_folder(folder)?,
            }
            for like in [FOLDER, APACHE_FOLDER] {
                restrict_like(folder, &folder.with_file_name(like))?;
            }
        }
        Ok(Self { folders })
    }

    /// Deletes the new folders that have not been renamed to their final name.
    fn remove(&self) {
        for folder in &self.folders {
            let _ = folder.canonicalize().and_then(fs::remove_dir_all);
            let _ = fs::remove_file(folder);
        }
    }
}

/// Creates `folder` on the same device as its sibling `version-2`, which holds Apache's data. If `version-2` is a
/// symbolic link, for example to another disk, `folder` also becomes a link. It points to a new directory next to the
/// target of `version-2`.
fn create_folder(folder: &Path) -> io::Result<()> {
    let place = folder.with_file_name(APACHE_FOLDER);
    if place.is_symlink() {
        match create_sibling(&place) {
            Ok(sibling) => return symlink(sibling, folder).map(|()| owner::hand_over(folder)),
            Err(error) => tracing::warn!(
                target: "import",
                link = %place.display(), %error,
                "cannot create the export folder next to the target of the {APACHE_FOLDER} symlink. The export will \
                 replace the symlink with a regular folder. Check that the exported data is on the intended disk"
            ),
        }
    }
    owner::create_folder(folder)
}

/// Creates a new folder next to the one that the symlink `link` points to, and syncs the parent folder.
fn create_sibling(link: &Path) -> io::Result<PathBuf> {
    let target = link.canonicalize()?;
    let parent = target.parent().unwrap_or(&target);
    if fs::metadata(parent)?.dev() != fs::metadata(&target)?.dev() {
        return Err(io::Error::other("the target is a mount point"));
    }
    let sibling = free_name(&parent.join(format!("{APACHE_FOLDER}.exported")));
    owner::create_folder(&sibling)?;
    files::sync_parent(&sibling).map(|()| sibling)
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
        create(&self.folders[0], name)
    }

    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        create(self.folders.last().expect("there is at least one directory"), name)
    }
}

/// Syncs the new folders and renames them to `version-2`. The old folders are kept under another name.
///
/// Apache must not start from a partial export after a power cut. So if `dataLogDir` is a separate folder, this
/// function moves the old snapshots away first, and moves the new snapshots into place last. A power cut between these
/// two steps leaves a log without snapshots, and Apache refuses to start in that state.
fn put_in_place(folders: &[PathBuf], last: Zxid) -> io::Result<()> {
    for folder in folders {
        fs::read_dir(folder)?.try_for_each(|entry| File::open(entry?.path())?.sync_all())?;
        crate::os::fs::folder_sync::sync_folder(folder)?;
    }
    let old_name = format!("{APACHE_FOLDER}.until-{:x}", last.0);
    let places: Vec<_> = folders.iter().map(|folder| folder.with_file_name(APACHE_FOLDER)).collect();
    if folders.len() > 1 && places[0].exists() {
        fs::rename(&places[0], free_name(&places[0].with_file_name(&old_name)))?;
        files::sync_parent(&places[0])?;
    }
    for (folder, place) in folders.iter().zip(&places).rev() {
        if place.exists() {
            // Rename the new folder to `kept`, then swap it with `place`, so that the old data ends up at `kept`. A
            // direct swap would leave the old data under the temporary name, which the next export deletes.
            let kept = free_name(&place.with_file_name(&old_name));
            fs::rename(folder, &kept)?;
            exchange(&kept, place)?;
        } else {
            fs::rename(folder, place)?;
        }
        files::sync_parent(place)?;
    }
    Ok(())
}
