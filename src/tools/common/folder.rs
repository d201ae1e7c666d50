//! Finds the files of a log and of snapshots, in our format or in Apache's.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::apache;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::dump::{self, LogItem, SnapshotItem};
use zoo_core::storage::later;
use zoo_core::storage::log::format::segment_name;
use zoo_core::storage::snapshot::snapshot_name;
use zoo_runtime::datadir::has_data;
use zoo_runtime::os::fs::live_folder::LiveFolder;

use super::logging::print_error;
use crate::config::{self, APACHE_FOLDER};

/// The advice for [`StorageError::Later`].
pub(crate) const LATER: &str =
    "use the release that wrote it; nothing was changed. To downgrade, see \"Go back\" in the upgrade guide";

/// A file of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LogFile {
    /// A segment in this server's format.
    Own(u64),
    /// A log file in Apache's format.
    Apache(String),
}

impl LogFile {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Own(sequence) => segment_name(*sequence),
            Self::Apache(name) => name.clone(),
        }
    }

    /// Reads the log file and passes each item in it to `show`. Returns whether the file is intact.
    pub(crate) fn scan(&self, disk: &mut dyn Disk, show: &mut dyn FnMut(LogItem<'_>)) -> Result<bool, StorageError> {
        match self {
            Self::Own(sequence) => dump::log_segment(disk, *sequence, show),
            Self::Apache(name) => apache::dump::log(disk, name, show),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotFile {
    /// In this server's format.
    Own(Zxid),
    /// A snapshot in Apache's format, with its zxid and file name.
    Apache(Zxid, String),
}

impl SnapshotFile {
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Own(zxid) => snapshot_name(*zxid),
            Self::Apache(_, name) => name.clone(),
        }
    }

    /// Reads the snapshot and passes each decoded item to `show`. Returns whether the file is intact.
    pub(crate) fn scan(
        &self,
        disk: &mut dyn Disk,
        show: &mut dyn FnMut(SnapshotItem<'_>),
    ) -> Result<bool, StorageError> {
        match self {
            Self::Own(zxid) => dump::snapshot(disk, *zxid, show),
            Self::Apache(zxid, name) => apache::dump::snapshot(disk, (*zxid, name), show),
        }
    }
}

/// The folder or file to inspect.
pub(crate) struct Target {
    pub(crate) folder: PathBuf,
    /// The single file to inspect, or `None` to inspect all logs or snapshots in the folder.
    pub(crate) file: Option<String>,
}

impl Target {
    /// Resolves the path from the command line. It may name a log or snapshot file, a folder of such files, or a
    /// `dataDir` that contains `zoo-1` or `version-2`.
    pub(crate) fn new(path: &Path) -> Result<Self, String> {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        if fs::metadata(path).map_err(failed)?.is_file() {
            let parent =
                path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            return Ok(Self { folder: parent.to_owned(), file: Some(name) });
        }
        // Use this server's subfolder (`zoo-1`) if it has data, and otherwise try Apache's (`version-2`). A subfolder
        // can exist without data, because a failed start may leave an empty one behind.
        let inner = [config::folder(path), path.join(APACHE_FOLDER)].into_iter().find(|inner| has_data(inner));
        if inner.as_ref().is_some_and(|inner| !inner.ends_with(APACHE_FOLDER)) && has_data(&path.join(APACHE_FOLDER)) {
            print_error(format_args!(
                "zoo-server: skipping Apache's files; to read them, name {}",
                path.join(APACHE_FOLDER).display()
            ));
        }
        Ok(Self { folder: inner.unwrap_or_else(|| path.to_owned()), file: None })
    }

    /// The folder as it is now, although a server may be running.
    pub(crate) fn open(&self) -> Result<LiveFolder, String> {
        let mut folder = LiveFolder::open(&self.folder).map_err(|error| error.to_string())?;
        later::refuse(&mut folder).map_err(|error| format!("{}: {error}; {LATER}", self.folder.display()))?;
        Ok(folder)
    }

    /// The log files to inspect, oldest first.
    pub(crate) fn logs(&self, disk: &mut dyn Disk) -> Result<Vec<LogFile>, String> {
        let own = dump::segments(disk).map_err(|error| error.to_string())?;
        let mut all: Vec<_> = own.into_iter().map(LogFile::Own).collect();
        let others = apache::folder::logs(disk).map_err(|error| error.to_string())?;
        add_others(&mut all, others.into_iter().map(|(_, name)| LogFile::Apache(name)), LogFile::name);
        self.chosen(all, LogFile::name, "log")
    }

    /// The snapshots to inspect, oldest first.
    pub(crate) fn snapshots(&self, disk: &mut dyn Disk) -> Result<Vec<SnapshotFile>, String> {
        let own = dump::snapshots(disk).map_err(|error| error.to_string())?;
        let mut all: Vec<_> = own.into_iter().map(SnapshotFile::Own).collect();
        let others = apache::folder::snapshots(disk).map_err(|error| error.to_string())?;
        let others = others.into_iter().map(|(zxid, name)| SnapshotFile::Apache(zxid, name));
        add_others(&mut all, others, SnapshotFile::name);
        self.chosen(all, SnapshotFile::name, "snapshot")
    }

    fn chosen<T>(&self, mut all: Vec<T>, name: impl Fn(&T) -> String, what: &str) -> Result<Vec<T>, String> {
        if let Some(file) = &self.file {
            all.retain(|one| name(one) == *file);
        }
        if all.is_empty() {
            let folder = self.folder.display();
            return Err(match &self.file {
                Some(file) => format!("{folder}/{file}: no {what}; the name must be `snapshot.HEX` or `log.HEX`"),
                None => format!("{folder}: no {what}"),
            });
        }
        Ok(all)
    }
}

/// Appends Apache's files (`others`) to the list of our files (`all`), and skips those that are already listed. A file
/// is in both lists only if its name fits both formats. That is rare: Apache writes the hexadecimal zxid without
/// leading zeros, whereas our names always have 16 digits.
fn add_others<T>(all: &mut Vec<T>, others: impl Iterator<Item = T>, name: impl Fn(&T) -> String) {
    let own: Vec<_> = all.iter().map(&name).collect();
    all.extend(others.filter(|other| !own.contains(&name(other))));
}

#[cfg(test)]
mod tests {
    use zoo_runtime::os::fs::read_only::ReadOnlyFolder;

    use super::*;

    #[test]
    fn targets() {
        let dir = tempfile::tempdir().expect("a folder");
        let inner = dir.path().join("zoo-1");
        fs::create_dir(&inner).expect("made");
        fs::write(inner.join("log.0000000000000001"), "x").expect("written");
        let by_data_dir = Target::new(dir.path()).expect("a folder");
        assert_eq!((by_data_dir.folder.as_path(), by_data_dir.file), (inner.as_path(), None));
        let by_file = Target::new(&inner.join("log.0000000000000001")).expect("a file");
        assert_eq!(
            (by_file.folder.as_path(), by_file.file.as_deref()),
            (inner.as_path(), Some("log.0000000000000001"))
        );
        let mut disk = ReadOnlyFolder::new(&inner);
        let target = Target { folder: inner.clone(), file: None };
        assert_eq!(target.logs(&mut disk), Ok(vec![LogFile::Own(1)]));
        assert!(target.snapshots(&mut disk).unwrap_err().ends_with("zoo-1: no snapshot"));
        let renamed = Target { folder: inner.clone(), file: Some("backup.bin".to_owned()) };
        assert!(renamed.snapshots(&mut disk).unwrap_err().contains("`snapshot.HEX`"));
        assert!(Target::new(&dir.path().join("nothing")).is_err());
    }
}
