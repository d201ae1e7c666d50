//! File system operations for import and export. They handle the names, owners and permissions of files, and replace
//! Apache's folder `version-2`.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::apache::export::Target;
use zoo_runtime::rt::exchange::exchange;

use crate::config::{APACHE_FOLDER, FOLDER};

/// Returns an unused path in `parent`: `name`, or `name` with a number appended if `name` already exists.
pub(in crate::cli) fn free_name(parent: &Path, name: &str) -> PathBuf {
    let numbered = (2..).map(|number| parent.join(format!("{name}.{number}")));
    let mut names = std::iter::once(parent.join(name)).chain(numbered);
    names.find(|path| !path.exists()).expect("there is always another number")
}

/// If root owns `path`, gives `path` the same owner and group as the path `like`. Does nothing if the process is not
/// permitted to change the owner.
pub(in crate::cli) fn chown_like(path: &Path, like: &Path) -> io::Result<()> {
    if fs::symlink_metadata(path)?.uid() != 0 {
        return Ok(());
    }
    let owner = fs::metadata(like)?;
    match lchown(path, Some(owner.uid()), Some(owner.gid())) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        result => result,
    }
}

/// Removes permissions from `folder`, so that it is no more accessible than the reference folder `like`. Does nothing
/// if `like` does not exist.
///
/// Also checks the snapshot and log files in `like`. If the group cannot read one of those files, the group loses all
/// access to `folder`. The same rule applies to the permission class "others".
pub(in crate::cli) fn restrict_like(folder: &Path, like: &Path) -> io::Result<()> {
    const GROUP_AND_OTHERS: [u32; 2] = [0o070, 0o007];
    const READ: u32 = 0o444;
    if !like.exists() {
        return Ok(());
    }
    let mut denied = !fs::metadata(like)?.mode() & 0o077;
    for entry in fs::read_dir(like)? {
        let entry = entry?;
        let name = entry.file_name();
        if ["snapshot.", "log."].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            let mode = fs::metadata(entry.path())?.mode();
            denied |= GROUP_AND_OTHERS.iter().filter(|&class| mode & class & READ == 0).sum::<u32>();
        }
    }
    match fs::metadata(folder)?.mode() {
        mode if mode & denied == 0 => Ok(()),
        mode => fs::set_permissions(folder, Permissions::from_mode(mode & !denied)),
    }
}

/// The `version-2.new` folders in which an export is built.
pub(super) struct NewFolders {
    /// One folder for the snapshots and one for the log, or a single folder for both.
    pub(super) folders: Vec<PathBuf>,
}

impl NewFolders {
    pub(super) fn make(data_dir: &Path, data_log_dir: &Path) -> io::Result<Self> {
        // Resolve symbolic links, so that two paths to the same folder count as one.
        let mut folders = vec![data_dir.canonicalize()?, data_log_dir.canonicalize()?];
        folders.dedup();
        for folder in &mut folders {
            folder.push(format!("{APACHE_FOLDER}.new"));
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

    /// Deletes the `version-2.new` folders that have not been renamed to their final name.
    pub(super) fn remove(&self) {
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
            Ok(sibling) => return symlink(sibling, folder),
            Err(error) => tracing::warn!(
                target: "import",
                link = %place.display(), %error,
                "cannot create the export folder next to the target of the {APACHE_FOLDER} symlink. The export will \
                 replace the symlink with a regular folder. Check that the exported data is on the intended disk"
            ),
        }
    }
    fs::create_dir(folder)
}

/// Creates a new folder next to the one that the symlink `link` points to, and syncs the parent folder.
fn create_sibling(link: &Path) -> io::Result<PathBuf> {
    let target = link.canonicalize()?;
    let parent = target.parent().unwrap_or(&target);
    if fs::metadata(parent)?.dev() != fs::metadata(&target)?.dev() {
        return Err(io::Error::other("the target is a mount point"));
    }
    let sibling = free_name(parent, &format!("{APACHE_FOLDER}.exported"));
    fs::create_dir(&sibling)?;
    File::open(parent)?.sync_all()?;
    Ok(sibling)
}

/// Creates a file that has no permissions beyond those of its folder.
fn create(folder: &Path, name: &str) -> io::Result<Box<dyn Write>> {
    let mode = fs::metadata(folder)?.mode() & 0o666;
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(folder.join(name))?;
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
pub(super) fn put_in_place(folders: &[PathBuf], last: Zxid) -> io::Result<()> {
    for folder in folders {
        let own = folder.with_file_name(FOLDER);
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            chown_like(&path, &own)?;
            File::open(&path)?.sync_all()?;
        }
        chown_like(&folder.canonicalize()?, &own)?;
        File::open(folder)?.sync_all()?;
    }
    let old_name = format!("{APACHE_FOLDER}.until-{:x}", last.0);
    let places: Vec<_> = folders.iter().map(|folder| folder.with_file_name(APACHE_FOLDER)).collect();
    let sync = |place: &Path| File::open(place.parent().expect("path has a parent"))?.sync_all();
    if folders.len() > 1 && places[0].exists() {
        fs::rename(&places[0], free_name(places[0].parent().expect("path has a parent"), &old_name))?;
        sync(&places[0])?;
    }
    for (folder, place) in folders.iter().zip(&places).rev() {
        if place.exists() {
            // Rename the new folder to `kept`, then swap it with `place`, so that the old data ends up at `kept`. A
            // direct swap would leave the old data at `version-2.new`, which the next export deletes.
            let kept = free_name(place.parent().expect("path has a parent"), &old_name);
            fs::rename(folder, &kept)?;
            exchange(&kept, place)?;
        } else {
            fs::rename(folder, place)?;
        }
        sync(place)?;
    }
    Ok(())
}
