//! Finds out where a volume is mounted.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// Whether a volume is mounted at `path` itself. The device would not show a bind mount within one file system.
pub fn is_mount_point(path: &Path) -> bool {
    statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
        .is_ok_and(|stat| stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Whether `path` is a mount point, or a link to another volume than that of its folder.
pub fn is_other_volume(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let leads_away = || device(path).is_some_and(|own| Some(own) != device(&path.with_file_name(".")));
    is_mount_point(path) || path.is_symlink() && leads_away()
}
