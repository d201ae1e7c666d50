//! The data folders: their location, the server id (`myid`), and safety checks at startup.
//!
//! This server has its own file format, so it keeps its files in a folder `zoo-1`, next to Apache's folder `version-2`.
//! If both exist, `storage::apache::origin` decides which one holds the current data.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use zoo_core::storage::damaged::{PENDING_NAME, is_damaged};
use zoo_core::storage::log::segment_sequence;
use zoo_core::storage::snapshot::format::{installed_zxid, snapshot_zxid};

use super::error::{ConfigError, ErrorKind, Location};

/// The folder of our files, in `dataDir` and `dataLogDir`.
pub const FOLDER: &str = "zoo-1";

/// The name of the subfolder in which Apache keeps its files, in both `dataDir` and `dataLogDir`.
pub const APACHE_FOLDER: &str = "version-2";

/// Marker file that the operator creates to confirm that the server may start although its data is missing.
pub const INITIALIZE: &str = "initialize";

/// Marker file in `dataDir` that makes a member set its data aside before it starts.
pub const DISCARD: &str = "discard";

/// What to do if the server must write to a folder that is read-only. systemd's sandbox has that effect on some folders.
pub const READ_ONLY_ADVICE: &str =
    "remount the file system read-write; under systemd, add the folder to ReadWritePaths (`systemctl edit zoo-server`)";

/// The advice for a failed write. `usual` applies unless the file system is read-only.
fn write_advice(error: &io::Error, usual: &'static str) -> &'static str {
    if error.kind() == io::ErrorKind::ReadOnlyFilesystem { READ_ONLY_ADVICE } else { usual }
}

/// The subfolder of `dir` that holds this server's files.
pub fn folder(dir: &Path) -> PathBuf {
    dir.join(FOLDER)
}

/// Reads the server id from the first line of `myid`. Returns `None` if the file is missing, because a standalone
/// server does not need it.
pub(super) fn read_my_id(data_dir: &Path) -> Result<Option<i64>, ConfigError> {
    let path = data_dir.join("myid");
    let text = match fs::read(&path) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        // Treat these errors as a missing `myid`. If `dataDir` is not a folder, `prepare` reports that later.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => {
            return Err(ConfigError::new(
                ErrorKind::Unreadable,
                format!("cannot be read: {error}"),
                "let the server's user read it",
            )
            .at(Some(Location::File(path))));
        }
    };
    let line = text.lines().next().unwrap_or_default().trim();
    line.parse().map(Some).map_err(|_| {
        ConfigError::new(
            ErrorKind::Value,
            format!("\"{line}\" is not a server id"),
            "the file must contain only the N of this server's server.N line",
        )
        .at(Some(Location::File(path)))
    })
}

/// Creates the snapshot folder and the log folder if necessary, and returns them in that order.
///
/// Without `autocreate`, fails if `dataDir` or `dataLogDir` is missing.
pub fn prepare(data_dir: &Path, data_log_dir: &Path, autocreate: bool) -> Result<(PathBuf, PathBuf), ConfigError> {
    let (data, log) = (folder(data_dir), folder(data_log_dir));
    for dir in [data_dir, data_log_dir] {
        if !autocreate && !dir.is_dir() {
            return Err(ConfigError::new(
                ErrorKind::DataFolder,
                "is not a folder, and is not created because zookeeper.datadir.autocreate=false",
                "mount or create it, or set another dataDir",
            )
            .at(Some(Location::File(dir.to_owned()))));
        }
    }
    for dir in [&data, &log] {
        fs::create_dir_all(dir).map_err(|error| {
            ConfigError::new(
                ErrorKind::DataFolder,
                format!("cannot be created: {error}"),
                write_advice(&error, "let the server's user write there, or set another dataDir"),
            )
            .at(Some(Location::File(dir.clone())))
        })?;
        check_not_nested(dir)?;
    }
    Ok((data, log))
}

/// `mv` and `cp -r` put a copy of the folder into it if it exists. The server would start without that data.
fn check_not_nested(folder: &Path) -> Result<(), ConfigError> {
    let mut entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let nested = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(FOLDER) && entry.path().is_dir());
    let Some(nested) = nested else { return Ok(()) };
    let advice = format!("to use its data, let it replace {}; otherwise move it elsewhere", folder.display());
    let error = ConfigError::new(ErrorKind::DataFolder, "is a data folder inside the data folder", advice);
    Err(error.at(Some(Location::File(nested.path()))))
}

/// Removes the file `initialize` from `dataDir` and returns whether it existed. With this file the operator tells
/// [`check_log`] and [`check_voter`] to accept missing data, for this start only. Apache's `FileTxnSnapLog` also
/// removes it at every start.
pub fn take_initialize(data_dir: &Path) -> Result<bool, ConfigError> {
    let marker = data_dir.join(INITIALIZE);
    match fs::remove_file(&marker) {
        Ok(()) => Ok(true),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(false),
        Err(error) => {
            let problem = format!("cannot be removed: {error}");
            Err(ConfigError::new(
                ErrorKind::DataFolder,
                problem,
                write_advice(&error, "let the server's user remove it"),
            )
            .at(Some(Location::File(marker))))
        }
    }
}

/// Fails if this member may have lost its data. Such a member must not vote, because it could help to elect a leader
/// that lacks acknowledged writes (ZOOKEEPER-2325). Call this after [`prepare`].
///
/// The check fails only if the member has no data and `db.autocreate` is false (the default is true). The operator can
/// override it by creating the `initialize` file ([`take_initialize`]).
///
/// In Apache ZooKeeper, a member that fails this check waits for the others to elect a leader, and then syncs from that
/// leader. This server instead refuses to start, and leaves the decision to the operator.
pub fn check_voter(
    data_dir: &Path,
    data_log_dir: &Path,
    is_marked: bool,
    db_autocreate: bool,
) -> Result<(), ConfigError> {
    let has_data = |dir: &Path| !names(dir).is_empty();
    if is_marked || db_autocreate || has_data(data_dir) || has_data(data_log_dir) {
        return Ok(());
    }
    let marker = data_dir.join(INITIALIZE);
    Err(ConfigError::new(
        ErrorKind::DataFolder,
        "is empty, and db.autocreate=false: a server that has lost its data must not vote",
        format!(
            "if this server is new, or the others have all the data, create the file {} and start again",
            marker.display()
        ),
    )
    .at(Some(Location::File(folder(data_dir)))))
}

/// Checks that the transaction log has not disappeared. For example, an unmounted `dataLogDir` looks like an empty
/// folder. Without this check, the server would start from its newest snapshot or from an empty tree, and so lose
/// writes. It could then help to elect a leader that also lacks those writes.
///
/// If there are snapshots but no log segment, either the log is lost or the snapshots were copied by hand. The operator
/// must then confirm that the server may start anyway ([`take_initialize`]).
///
/// This check never fails in normal operation, because the server always keeps at least one segment. A purge keeps the
/// active segment. When the server replaces or truncates the log, it creates the new segment before it removes the old
/// ones.
///
/// Call this function after [`prepare`].
///
/// Returns true if the log is missing but the operator has confirmed the start by creating the `initialize` file. The
/// caller must then not treat the server as a new member, although that file normally marks it as one. The missing log
/// may have contained writes.
pub fn check_log(data_dir: &Path, data_log_dir: &Path, is_marked: bool) -> Result<bool, ConfigError> {
    // A segment that is in `dataDir` by mistake also passes this check. The server reports that mistake with a more
    // helpful error when it opens the storage.
    if has_segment(data_log_dir) || has_segment(data_dir) {
        return Ok(false);
    }
    // A missing log is harmless if the server crashed while it was replacing an empty log with a leader's snapshot. No
    // record is lost, so the server may start. The snapshot's `.install` file identifies this case. The log folder must
    // still contain some file, because an empty folder could be an unmounted `dataLogDir`.
    let is_replaced = names(data_dir).iter().any(|name| installed_zxid(name).is_some());
    if is_replaced && !names(data_log_dir).is_empty() {
        return Ok(false);
    }
    let has_snapshot = names(data_dir).iter().any(|name| snapshot_zxid(name).is_some());
    // The server has set its damaged log aside, or was doing so. Recovery knows what to do about that.
    let has_damaged_log = names(data_log_dir).iter().any(|name| name.starts_with("log.") && is_damaged(name));
    let is_set_aside = has_damaged_log && (!has_snapshot || folder(data_dir).join(PENDING_NAME).exists());
    if is_set_aside || !has_snapshot && !has_log_file(data_dir).exists() {
        return Ok(false);
    }
    if is_marked {
        return Ok(true);
    }
    Err(ConfigError::new(
        ErrorKind::DataFolder,
        format!(
            "the transaction log is missing, although other files in {} show that there was one",
            folder(data_dir).display()
        ),
        format!(
            "check that dataLogDir is correct and mounted; if the log is permanently lost and you have an \
             archive, see `zoo-server backup restore --help`. To start from a snapshot alone, remove log.marker if it \
             is left, create the file {} and start again",
            data_dir.join(INITIALIZE).display()
        ),
    )
    .at(Some(Location::File(folder(data_log_dir)))))
}

/// The marker file that tells [`check_log`] that a log must exist, possibly in another folder.
pub(super) fn has_log_file(data_dir: &Path) -> PathBuf {
    folder(data_dir).join("has-log")
}

/// The names of the files in this server's folder inside `dir`.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder(dir)).into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

fn has_segment(dir: &Path) -> bool {
    names(dir).iter().any(|name| segment_sequence(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directories_are_created_and_reused() {
        let dir = tempfile::tempdir().unwrap();
        let (data, log) = (dir.path().join("a/data"), dir.path().join("log"));
        assert_eq!(prepare(&data, &data, false).unwrap_err().kind, ErrorKind::DataFolder);
        let folders = prepare(&data, &log, true).unwrap();
        assert_eq!(folders, (data.join("zoo-1"), log.join("zoo-1")));
        assert!(folders.0.is_dir() && folders.1.is_dir());
        assert_eq!(prepare(&data, &log, false).unwrap(), folders);
    }

    /// The log can be missing because the volume of a separate `dataLogDir` is not mounted. The server must then refuse
    /// to start (compare ZOOKEEPER-2325).
    #[test]
    fn a_server_whose_log_is_gone_is_not_started() {
        let (data, log) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let check = |is_marked| check_log(data.path(), log.path(), is_marked);
        prepare(data.path(), log.path(), true).unwrap();
        assert_eq!(check(true), Ok(false), "a new server");
        check(false).expect("the server failed before it created a log");
        let segment = log.path().join("zoo-1/log.0000000000000001");
        fs::write(&segment, "").unwrap();
        check(false).expect("its log is there");
        fs::write(has_log_file(data.path()), "").unwrap();
        fs::rename(&segment, log.path().join("elsewhere")).unwrap();
        for _ in 0..2 {
            let error = check(false).unwrap_err();
            assert_eq!(error.kind, ErrorKind::DataFolder);
            assert!(error.to_string().contains("zoo-1: the transaction log is missing"), "{error}");
        }
        assert_eq!(check(true), Ok(true), "the initialize marker confirms the loss of the log");
        fs::rename(log.path().join("elsewhere"), &segment).unwrap();
        assert_eq!(check(true), Ok(false), "mounted again");
    }

    #[test]
    fn snapshot_without_a_log_requires_the_initialize_marker() {
        let dir = tempfile::tempdir().unwrap();
        let check = |is_marked| check_log(dir.path(), dir.path(), is_marked);
        prepare(dir.path(), dir.path(), true).unwrap();
        fs::write(dir.path().join("zoo-1/snapshot.0000000100000005"), "").unwrap();
        check(false).expect_err("a snapshot implies that a log existed");
        assert_eq!(check(true), Ok(true), "the operator restored the snapshot manually");
        fs::write(dir.path().join("zoo-1/log.0000000000000007"), "").unwrap();
        check(false).expect("a log whose older segments were purged");
        let log = tempfile::tempdir().unwrap();
        prepare(dir.path(), log.path(), true).unwrap();
        check_log(dir.path(), log.path(), false)
            .expect("dataLogDir is new: misplaced segments are reported later, when the disk is opened");
    }

    /// A new member may be killed while it installs the leader's snapshot, before its log has any record. The next
    /// start must not mistake this state for a lost log.
    #[test]
    fn interrupted_snapshot_install_is_not_treated_as_a_lost_log() {
        let (data, log) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        prepare(data.path(), log.path(), true).unwrap();
        fs::write(data.path().join("zoo-1/has-log"), "").unwrap();
        fs::write(data.path().join("zoo-1/snapshot.0000000100000005.install"), "").unwrap();
        check_log(data.path(), log.path(), false).expect_err("the log's folder is not mounted");
        fs::write(log.path().join("zoo-1/epochs.1"), "").unwrap();
        check_log(data.path(), log.path(), false).expect("the log had no record yet");
    }

    #[test]
    fn a_log_that_was_set_aside_is_not_treated_as_lost() {
        let (data, log) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let check = || check_log(data.path(), log.path(), false);
        prepare(data.path(), log.path(), true).unwrap();
        fs::write(has_log_file(data.path()), "").unwrap();
        check().expect_err("the log's folder is not mounted");
        fs::write(log.path().join("zoo-1/log.0000000000000001.damaged"), "").unwrap();
        check().expect("all files are set aside");
        fs::write(data.path().join("zoo-1/snapshot.0000000100000005"), "").unwrap();
        check().expect_err("the log after a later snapshot is lost");
        fs::write(folder(data.path()).join(PENDING_NAME), "").unwrap();
        check().expect("the snapshot is about to be set aside");
    }

    #[test]
    fn initialize_marker_applies_only_once() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(take_initialize(dir.path()), Ok(false));
        assert_eq!(take_initialize(&dir.path().join("missing")), Ok(false));
        fs::write(dir.path().join("initialize"), "").unwrap();
        assert_eq!(take_initialize(dir.path()), Ok(true));
        assert_eq!(take_initialize(dir.path()), Ok(false));
    }

    #[test]
    fn zookeeper_2325_a_voter_that_lost_its_data_is_not_started() {
        let dir = tempfile::tempdir().unwrap();
        let check = |is_marked, autocreate| check_voter(dir.path(), dir.path(), is_marked, autocreate);
        prepare(dir.path(), dir.path(), true).unwrap();
        check(false, true).expect("by default an empty server votes");
        let error = check(false, false).unwrap_err();
        assert_eq!(error.kind, ErrorKind::DataFolder);
        assert!(error.to_string().contains("must not vote"), "{error}");
        check(true, false).expect("the initialize marker declares the server new");
        fs::write(dir.path().join("zoo-1/log"), "").unwrap();
        check(false, false).expect("the server has data");
    }

    #[test]
    fn my_id() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read_my_id(dir.path()), Ok(None));
        fs::write(dir.path().join("myid"), "3\n").unwrap();
        assert_eq!(read_my_id(dir.path()), Ok(Some(3)));
        fs::write(dir.path().join("myid"), "three\n").unwrap();
        let error = read_my_id(dir.path()).unwrap_err().to_string();
        assert!(error.contains("myid: \"three\" is not a server id"), "{error}");
    }
}
