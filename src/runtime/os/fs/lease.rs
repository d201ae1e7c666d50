//! Finds out by a lease whether other processes have a file open. That also works across containers, but not across machines.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::Path;

/// Takes a lease of this kind, and gives it back.
fn try_lease(file: &File, kind: libc::c_int) -> io::Result<()> {
    /// `F_SETSIG`, which the crate `libc` lacks.
    const SET_SIGNAL: libc::c_int = 10;
    let control = |command, value: libc::c_int| {
        // SAFETY: the descriptor is open, and these commands take an integer and touch no memory.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, value) } == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    };
    // An open during the lease sends a signal. The default one would end the process, and this one is ignored.
    control(SET_SIGNAL, libc::SIGURG)?;
    control(libc::F_SETLEASE, kind)?;
    control(libc::F_SETLEASE, libc::F_UNLCK)
}

/// Linux grants a write lease only to the sole opener of a file. The answer is `false` where leases are not allowed.
pub(super) fn is_sole_opener(file: &File) -> bool {
    try_lease(file, libc::F_WRLCK).is_ok()
}

/// Whether a process has this file open for writing. The answer is `false` where leases are not allowed.
pub fn has_writer(path: &Path) -> bool {
    /// The magic numbers of NFS, CIFS and SMB2. They refuse a lease in the same way if their server grants none.
    const SHARES: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];
    File::open(path).is_ok_and(|file| {
        rustix::fs::fstatfs(&file).is_ok_and(|stat| !SHARES.contains(&(stat.f_type as u32)))
            && try_lease(&file, libc::F_RDLCK).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    })
}
