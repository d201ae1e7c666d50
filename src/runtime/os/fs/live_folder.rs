//! The data folder of a server that may be running, as it was at one moment. No lock is taken.
//!
//! A busy server overtakes a reader. The reader sees zeros at the end of the log and then later frames, or a segment
//! without a header and then with records. Both look like damage. So this view keeps one copy of each file that can still
//! change. It holds the other files open, so that a purge does not take them away.

use std::collections::BTreeMap;
use std::path::Path;

use zoo_core::storage::disk::{Completion, Disk, DiskError, FileEntry, FileId, FileStat, NameOperation, Operation};
use zoo_core::storage::dump::{self, LogItem};
use zoo_core::storage::log::format::{SECTOR_LEN, SEGMENT_LEN_MAX, segment_name, segment_sequence};
use zoo_core::storage::log::marker::{MARKER_LEN, MARKER_NAME};

use super::read_only::ReadOnlyFolder;

/// How often the marker is read again while it keeps changing.
const TRIES_MAX: usize = 20;

/// A folder that can only be read, and whose log does not grow.
pub struct LiveFolder {
    folder: ReadOnlyFolder,
    entries: Vec<FileEntry>,
    /// The beginnings of the files that may change. The rest of each is zero.
    copies: BTreeMap<String, Vec<u8>>,
    names: BTreeMap<u32, String>,
}

impl LiveFolder {
    /// Lists `path`, and copies the end of its log.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        // Cached pages can outlive the server's direct writes.
        let (folder, entries) = (ReadOnlyFolder::uncached(path), Vec::new());
        let mut live = Self { folder, entries, copies: BTreeMap::new(), names: BTreeMap::new() };
        // The marker comes first, so that it is not ahead of the log.
        let marker = live.settled_marker();
        live.folder.hold()?;
        live.entries = live.folder.list()?;
        match marker {
            Err(_) => {}
            Ok(Some(marker)) if !marker.is_empty() => drop(live.copies.insert(MARKER_NAME.to_owned(), marker)),
            Ok(_) => live.entries.retain(|entry| entry.name != MARKER_NAME),
        }
        let mut sequences: Vec<_> = live.entries.iter().filter_map(|entry| segment_sequence(&entry.name)).collect();
        sequences.sort_unstable();
        for sequence in sequences.into_iter().rev() {
            // A segment that cannot be read is a problem only for a caller that needs it.
            if live.copy_segment(sequence).unwrap_or(true) {
                break;
            }
        }
        Ok(live)
    }

    /// Up to `len_max` bytes of the file as it is now, or `None` if it is gone.
    fn read_now(&mut self, name: &str, len_max: u64) -> Result<Option<Vec<u8>>, DiskError> {
        let file = match self.folder.open(name) {
            Err(DiskError::NotFound { .. }) => return Ok(None),
            file => file?,
        };
        let bytes = self.folder.len(file).and_then(|len| {
            let mut bytes = vec![0; len.min(len_max) as usize];
            let read = self.folder.read(file, 0, &mut bytes)?;
            bytes.truncate(read);
            Ok(bytes)
        });
        self.folder.close(file);
        bytes.map(Some)
    }

    /// Reads the marker until two reads agree, because one may have met a write.
    fn settled_marker(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        let mut last = self.read_now(MARKER_NAME, MARKER_LEN as u64)?;
        for _ in 0..TRIES_MAX {
            let again = self.read_now(MARKER_NAME, MARKER_LEN as u64)?;
            if std::mem::replace(&mut last, again) == last {
                break;
            }
        }
        Ok(last)
    }

    /// Copies a segment that the server may write to. Returns whether it is in use, so that all earlier ones are complete.
    fn copy_segment(&mut self, sequence: u64) -> Result<bool, DiskError> {
        let name = segment_name(sequence);
        let Some(mut bytes) = self.read_now(&name, SEGMENT_LEN_MAX)? else { return Ok(false) };
        // The listing may have met the segment before it got its length.
        let entry = self.entries.iter_mut().find(|entry| entry.name == name).expect("a listed segment");
        entry.len = entry.len.max(bytes.len() as u64);
        let has_header = bytes.iter().take(SECTOR_LEN).any(|byte| *byte != 0);
        let (end, is_clean) = valid_part(&bytes, sequence);
        // Damage stays as it is. A frame that was only being written is valid by now.
        if is_clean || self.read_now(&name, SEGMENT_LEN_MAX)?.is_some_and(|now| valid_part(&now, sequence).0 > end) {
            bytes.truncate(end);
            bytes.shrink_to_fit();
        }
        self.copies.insert(name, bytes);
        Ok(has_header)
    }

    fn listed_len(&self, name: &str) -> Option<u64> {
        self.entries.iter().find(|entry| entry.name == name).map(|entry| entry.len)
    }
}

/// The length of a segment up to its first invalid byte, and whether only zeros follow.
fn valid_part(bytes: &[u8], sequence: u64) -> (usize, bool) {
    let (mut end, mut is_clean) = (0, true);
    dump::scan_segment(bytes, sequence, &mut |item| match item {
        LogItem::Header(_) if is_clean => end = SECTOR_LEN,
        LogItem::Frame { offset, header, .. } if is_clean => end = offset as usize + header.len(),
        LogItem::Torn { .. } | LogItem::Damaged { .. } => is_clean = false,
        _ => {}
    });
    (end, is_clean)
}

impl Disk for LiveFolder {
    fn list(&mut self) -> Result<Vec<FileEntry>, DiskError> {
        Ok(self.entries.clone())
    }

    fn open(&mut self, name: &str) -> Result<FileId, DiskError> {
        let file = self.folder.open(name)?;
        self.names.insert(file.0, name.to_owned());
        Ok(file)
    }

    fn len(&mut self, file: FileId) -> Result<u64, DiskError> {
        self.listed_len(&self.names[&file.0]).map_or_else(|| self.folder.len(file), Ok)
    }

    fn stat(&mut self, name: &str) -> Option<FileStat> {
        self.folder.stat(name)
    }

    fn read(&mut self, file: FileId, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        let name = &self.names[&file.0];
        let Some(copy) = self.copies.get(name) else { return self.folder.read(file, offset, buffer) };
        let len = self.listed_len(name).unwrap_or_default().saturating_sub(offset).min(buffer.len() as u64) as usize;
        let rest = copy.get(offset as usize..).unwrap_or_default();
        let (copied, zeros) = buffer[..len].split_at_mut(rest.len().min(len));
        copied.copy_from_slice(&rest[..copied.len()]);
        zeros.fill(0);
        Ok(len)
    }

    fn close(&mut self, file: FileId) {
        self.names.remove(&file.0);
        self.folder.close(file);
    }

    fn create(&mut self, name: &str, len: u64) -> Result<FileId, DiskError> {
        self.folder.create(name, len)
    }

    fn truncate(&mut self, file: FileId, len: u64) -> Result<(), DiskError> {
        self.folder.truncate(file, len)
    }

    fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        self.folder.rename(source, target)
    }

    fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        self.folder.remove(name)
    }

    fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.folder.sync_directory()
    }

    fn submit(&mut self, file: FileId, operation: Operation, token: u64) -> Result<(), DiskError> {
        self.folder.submit(file, operation, token)
    }

    fn submit_names(&mut self, operation: NameOperation, token: u64) -> Result<(), DiskError> {
        self.folder.submit_names(operation, token)
    }

    fn wait(&mut self, _block: bool, _done: &mut Vec<Completion>) -> Result<(), DiskError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::FileExt;

    use zoo_core::ids::Zxid;
    use zoo_core::storage::sim_disk::SimDisk;
    use zoo_core::storage::{DurableTree, DurableTreeOptions, recovery};
    use zoo_core::time::WallTime;

    use super::*;

    #[test]
    fn later_writes_and_purges_do_not_show() {
        let (disk, mut options) = (SimDisk::new(1), DurableTreeOptions::new(7));
        (options.core.segment_len, options.core.record_len_max) = (64 << 10, 6000);
        let mut tree = DurableTree::over(Box::new(disk.clone()), options, Box::new(|| WallTime(1))).expect("opened");
        let dir = tempfile::tempdir().expect("a folder");
        let mut write = |numbers: std::ops::Range<u32>| {
            for number in numbers {
                tree.create(&format!("/{number}"), b"", 0).expect("created");
            }
            for (name, bytes) in disk.files() {
                let file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(dir.path().join(name));
                file.and_then(|file| file.write_all_at(&bytes, 0)).expect("written");
            }
        };
        write(0..20);
        let mut live = LiveFolder::open(dir.path()).expect("opened");
        write(20..60);
        fs::remove_file(dir.path().join(segment_name(1))).expect("purged");
        let how = recovery::Options { is_member: false, ..recovery::Options::default() };
        assert_eq!(recovery::recover(&mut live, &how, &mut |_| {}).expect("whole").tree.view().zxid(), Zxid(20));
    }
}
