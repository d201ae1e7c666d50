//! Gives the files that root creates to the server's user, who could not use them otherwise. Hides data from other users.
//!
//! That user is the owner of the server's data. A command that does not know the data uses the owner of the folder in
//! which it writes. Each file changes hands right after its creation, so a killed command leaves usable files too.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};

use super::folder_sync::sync_folder;

/// The mode of a new file in a data folder. The umask decides about the group, whose users may take the volume over.
pub const DATA_FILE_MODE: u32 = 0o660;
/// The permissions of the users who are neither the owner nor in the group.
const OTHERS: u32 = 0o007;

/// A user id and a group id.
type Owner = (u32, u32);

static IS_ROOT: LazyLock<bool> = LazyLock::new(|| rustix::process::geteuid().is_root());
static OF_DATA: OnceLock<Owner> = OnceLock::new();

/// Takes the first owner of these `paths` who is not root as the server's user, for the whole process.
pub fn note_data(paths: impl IntoIterator<Item = PathBuf>) {
    if let Some(owner) = paths.into_iter().find_map(|path| user_of(&path)) {
        OF_DATA.get_or_init(|| owner);
    }
}

fn user_of(path: &Path) -> Option<Owner> {
    fs::metadata(path).ok().map(|metadata| (metadata.uid(), metadata.gid())).filter(|(user, _)| *user != 0)
}

/// The owner that `path` should get instead of this process's user.
fn heir_of(path: &Path) -> Option<Owner> {
    IS_ROOT.then(|| OF_DATA.get().copied().or_else(|| user_of(&path.with_file_name("."))))?
}

/// Gives `path` to the server's user if root owns it. Follows no symbolic link. A failure is only logged.
pub fn hand_over(path: &Path) {
    let Some((user, group)) = heir_of(path) else { return };
    // Another name of the same file may be anywhere, and is none of the server's business.
    let is_roots = fs::symlink_metadata(path).is_ok_and(|it| it.uid() == 0 && (it.is_dir() || it.nlink() == 1));
    // Root may lack the capability, for example in a container. It then probably is the server's user.
    if is_roots
        && let Err(error) = lchown(path, Some(user), Some(group))
        && error.kind() != ErrorKind::PermissionDenied
    {
        tracing::warn!(
            target: "storage",
            path = %path.display(), %error,
            "chown failed, so the server may be unable to open this path; chown it to the user that runs the server"
        );
    }
}

/// Hands over a data folder and the files in it, which root may have copied there. Does nothing before [`note_data`]:
/// the directory of an embedded server may hold other files too.
pub fn hand_over_all(folder: &Path) {
    if *IS_ROOT && OF_DATA.get().is_some() {
        hand_over(folder);
        fs::read_dir(folder).into_iter().flatten().flatten().for_each(|entry| hand_over(&entry.path()));
    }
}

/// Takes all permissions from other users, for those entries of `folder` whose names have data.
pub fn hide(folder: &Path, has_data: impl Fn(&str) -> bool) {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    for path in entries.filter(|entry| has_data(&entry.file_name().to_string_lossy())).map(|entry| entry.path()) {
        let Ok(metadata) = fs::symlink_metadata(&path) else { continue };
        // A link may lead anywhere. If it leads to a data folder, the files there are hidden when it is locked.
        if !metadata.is_symlink()
            && metadata.mode() & OTHERS != 0
            && let Err(error) = fs::set_permissions(&path, fs::Permissions::from_mode(metadata.mode() & !OTHERS))
            && metadata.is_dir()
        {
            tracing::warn!(
                target: "storage",
                path = %path.display(), %error,
                "other users of this machine may be able to read the data; run `chmod o=` on this folder as its owner"
            );
        }
    }
}

/// Like [`fs::create_dir`]. The folder appears with its final owner, because a later command could not tell whether
/// root is meant to own it.
pub fn create_folder(folder: &Path) -> io::Result<()> {
    let name = folder.file_name().filter(|_| heir_of(folder).is_some() && fs::symlink_metadata(folder).is_err());
    let Some(name) = name else { return fs::create_dir(folder) };
    let unnamed = folder.with_file_name(format!(".incomplete.{}", name.display()));
    // A killed command may have left it.
    let _ = fs::remove_dir(&unnamed);
    fs::create_dir(&unnamed)?;
    hand_over(&unnamed);
    fs::rename(&unnamed, folder).map_err(|error| {
        let _ = fs::remove_dir(&unnamed);
        if folder.exists() { ErrorKind::AlreadyExists.into() } else { error }
    })
}

/// Like [`fs::create_dir_all`], with the owners of [`create_folder`].
pub fn create_folders(folder: &Path) -> io::Result<()> {
    if folder.as_os_str().is_empty() || folder.is_dir() {
        return Ok(());
    }
    folder.parent().filter(|parent| !parent.exists()).map_or(Ok(()), create_folders)?;
    create_folder(folder).or_else(|error| if folder.is_dir() { Ok(()) } else { Err(error) })?;
    // Without this sync, a power failure could take a new `dataLogDir` away. A parent may be unreadable.
    let _ = sync_folder(&folder.with_file_name("."));
    Ok(())
}
