//! Atomically swaps two paths on one file system.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Swaps the paths `new` and `old`, atomically if the file system supports it. Otherwise it uses three renames, and
/// `old` is briefly missing.
///
/// # Errors
/// If a rename fails.
pub fn exchange(new: &Path, old: &Path) -> io::Result<()> {
    let [from, to] = [new, old].map(|path| CString::new(path.as_os_str().as_bytes()));
    let (from, to) = (from?, to?);
    // SAFETY: both strings are NUL-terminated and live until the call returns.
    let result =
        unsafe { libc::renameat2(libc::AT_FDCWD, from.as_ptr(), libc::AT_FDCWD, to.as_ptr(), libc::RENAME_EXCHANGE) };
    if result == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if !matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ENOSYS)) {
        return Err(error);
    }
    let aside = new.with_extension("aside");
    fs::rename(old, &aside)?;
    fs::rename(new, old)?;
    fs::rename(&aside, new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exchange_swaps_the_two_paths() {
        let dir = tempfile::tempdir().expect("a folder");
        let [one, other] = ["one", "other"].map(|name| dir.path().join(name));
        fs::write(&one, "1").expect("written");
        fs::create_dir(&other).expect("made");
        exchange(&one, &other).expect("both are there");
        assert!(one.is_dir() && fs::read(&other).expect("a file") == b"1");
        assert!(exchange(&one, &dir.path().join("nothing")).is_err());
    }
}
