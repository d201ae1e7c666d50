//! Makes the names in a folder durable. Every sync of a folder goes through this file.
//!
//! Some shared folders, such as those of CIFS, VirtualBox and WSL, sync files but have no such operation for a folder.
//! Nothing can make their names more durable, and Apache never syncs a folder. So that refusal is no error.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Once;

/// Syncs the folder at `path`.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    judge(path, File::open(path)?.sync_all())
}

/// Judges the `result` of a folder's sync. `EROFS` stays an error, because ext4 also returns it after a disk has failed.
pub(super) fn judge(path: &Path, result: io::Result<()>) -> io::Result<()> {
    static WARNED: Once = Once::new();
    match result {
        Err(error)
            if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS | libc::EBADF)) =>
        {
            WARNED.call_once(|| {
                tracing::warn!(
                    target: "storage",
                    folder = %path.display(), %error,
                    "this file system cannot sync a folder, so it alone decides whether new files survive a power failure"
                );
            });
            Ok(())
        }
        result => result,
    }
}
