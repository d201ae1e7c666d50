//! Writes the state of a running server in Apache's snapshot format, for the admin command `snapshot`.

use std::collections::BTreeMap;
use std::io::{self, Seek, Write};
use std::path::Path;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::memory_plan::MemoryPlan;
use zoo_core::replica::ceiling;
use zoo_core::storage::apache::export::write_restorable_snapshot;
use zoo_core::time::WallTime;
use zoo_core::tree::Version;

use crate::monitor::Inspection;
use crate::os::fs::files::{self, NewFile};
use crate::os::fs::scratch::{Place, Scratch};
use crate::os::process::memory::{Memory, Usage};

const PREFIX: &str = "snapshot.";

/// Bytes that are read from the scratch file at a time.
const READ_BYTES: usize = 256 << 10;

/// One committed version of the tree and its sessions. The data of that version stays in memory as long as the backup
/// exists, even if later writes replace it. So writing it fails if that would use the memory up.
pub struct Backup {
    version: Version,
    sessions: Vec<(SessionId, i32)>,
    memory: Memory,
    /// The resident bytes when the backup began.
    used_before: u64,
}

impl Backup {
    /// Creates a backup from `inspection`. It must have been gathered for the `dump` command, so that it includes the
    /// list of sessions.
    pub fn new(inspection: Inspection) -> Self {
        let Inspection { version, replica, status, .. } = inspection;
        // The backup must list the session of every ephemeral. Otherwise that ephemeral would never be deleted after a
        // restore. The replica's session list can be slightly newer than the tree, so it may lack a session that has
        // just ended. Therefore also add every session that owns an ephemeral in the tree.
        let timeout_ms = status.about.conf.timeout_min_ms.cast_signed();
        let mut sessions: BTreeMap<_, _> = version.ephemeral_sessions().map(|session| (session, timeout_ms)).collect();
        sessions.extend(replica.iter().flat_map(|report| &report.sessions).map(|one| (one.session, one.timeout_ms)));
        let memory = Memory::find();
        Self { version, sessions: sessions.into_iter().collect(), used_before: memory.usage().used, memory }
    }

    /// The zxid of the last transaction that the backup includes.
    pub fn zxid(&self) -> Zxid {
        self.version.zxid()
    }

    /// Writes the snapshot file to `out`. Every call writes the same bytes.
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut out = WithinMemory { out, memory: &self.memory, used_before: self.used_before };
        write_restorable_snapshot(&mut out, self.version.clone(), self.sessions.clone())
    }

    /// Encodes the file into a scratch file in `folder`, so that a slow client keeps no old data in memory. If that fails,
    /// for example on a full disk, it only measures the file. Returns the size in bytes, and the source of those bytes.
    ///
    /// # Errors
    /// If memory runs out meanwhile.
    pub fn spool(self, folder: &Place) -> io::Result<(u64, Download)> {
        let mut spooled = Spooled { len: 0, file: Scratch::new(folder).ok() };
        self.write(&mut spooled)?;
        Ok((spooled.len, spooled.file.map_or(Download::FromTree(self), Download::FromFile)))
    }

    /// Saves the backup file durably in `folder`, and returns its size. Removes older backup files from `folder`.
    pub fn save(&self, folder: &Path) -> io::Result<u64> {
        let name = format!("{PREFIX}{:x}", self.zxid().0);
        let mut new = NewFile::create(folder.join("incomplete"))?;
        self.write(new.file())?;
        let size = new.file().stream_position()?;
        new.commit(&name)?;
        for (older, _) in files::list(folder)?.iter().filter(|(other, _)| *other != name && zxid_of(other).is_some()) {
            files::remove(&folder.join(older))?;
        }
        Ok(size)
    }
}

/// The zxid and the time of the most recently written snapshot in `folders`.
pub fn newest(folders: [&Path; 2]) -> Option<(Zxid, WallTime)> {
    let files = folders.into_iter().flat_map(files::list).flatten();
    files.filter_map(|(name, time)| Some((zxid_of(&name)?, time))).max_by_key(|&(zxid, time)| (time, zxid))
}

fn zxid_of(name: &str) -> Option<Zxid> {
    i64::from_str_radix(name.strip_prefix(PREFIX)?, 16).ok().map(Zxid)
}

/// The source of a backup's bytes for a client.
pub enum Download {
    /// The whole file is on disk.
    FromFile(Scratch),
    /// The disk had no room, so the tree is encoded again at the client's pace.
    FromTree(Backup),
}

impl Download {
    /// Writes the file to `out`. While `out` is not ready, it should return [`io::ErrorKind::Interrupted`] now and then,
    /// so that the memory is checked.
    ///
    /// # Errors
    /// If `out` or the disk fails, or memory runs out.
    pub fn send(self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::FromTree(backup) => backup.write(out),
            Self::FromFile(mut file) => loop {
                match file.read(READ_BYTES)? {
                    bytes if bytes.is_empty() => return Ok(()),
                    bytes => out.write_all(&bytes)?,
                }
            },
        }
    }
}

/// Counts all bytes, and keeps them unless the file fails.
struct Spooled {
    len: u64,
    file: Option<Scratch>,
}

impl Write for Spooled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.len += bytes.len() as u64;
        self.file.take_if(|file| file.write(bytes).is_err());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fails once memory is nearly full, and has clearly grown. A server that was nearly full before can still be backed up.
struct WithinMemory<'a> {
    out: &'a mut dyn Write,
    memory: &'a Memory,
    used_before: u64,
}

impl Write for WithinMemory<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Usage { used, limit } = self.memory.usage();
        if used > ceiling(limit).max(self.used_before + MemoryPlan::of(limit).download) {
            let problem = "the data that clients have overwritten meanwhile fills the memory; try again when they write \
                           less, or free disk space in dataDir, or raise the memory limit";
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, problem));
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
