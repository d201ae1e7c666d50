//! The places of a server's files.
//!
//! This server has its own file format, so it keeps its files in a folder `zoo-1`, next to Apache's folder `version-2`.
//! An embedded server keeps them directly in its directory, and has no folder of Apache's.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use zoo_core::storage::startup;

/// The folder of our files, in `dataDir` and `dataLogDir`.
pub const FOLDER: &str = "zoo-1";

/// The name of the subfolder in which Apache keeps its files, in both `dataDir` and `dataLogDir`.
pub const APACHE_FOLDER: &str = "version-2";

/// Marker file that the operator creates to confirm that the server may start although its data is missing.
pub const INITIALIZE: &str = "initialize";

/// A marker file in `dataDir`. It says that the files in `version-2` are outdated, until a start has moved them aside.
pub(super) const USED: &str = "zoo-1.used";

/// The subfolder of `dir` that holds this server's files.
pub fn folder(dir: &Path) -> PathBuf {
    dir.join(FOLDER)
}

/// The folders of one server.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The folder with the snapshots and the epochs.
    pub snapshots: PathBuf,
    /// The folder with the log. It may be the same as `snapshots`.
    pub log: PathBuf,
}

impl Layout {
    /// `dataDir` and `dataLogDir`.
    pub fn parents(&self) -> [&Path; 2] {
        self.own().map(|folder| folder.parent().filter(|_| folder.ends_with(FOLDER)).unwrap_or(folder))
    }

    pub(super) fn own(&self) -> [&Path; 2] {
        [&self.snapshots, &self.log]
    }

    /// Apache's folders for snapshots and for the log. If they are one folder, the paths are equal.
    pub fn apache(&self) -> [PathBuf; 2] {
        let [snapshots, log] = self.parents().map(|parent| parent.join(APACHE_FOLDER));
        let is_linked = crate::os::fs::disk::is_same(&snapshots, &log);
        [snapshots.clone(), if is_linked { snapshots } else { log }]
    }

    /// The path of a file in `dataDir`.
    pub fn beside(&self, name: &str) -> PathBuf {
        self.parents()[0].join(name)
    }

    /// Whether the log has a folder of its own.
    pub(super) fn is_split(&self) -> bool {
        self.snapshots != self.log && !crate::os::fs::disk::is_same(&self.snapshots, &self.log)
    }

    /// Whether the files are directly in the directory, which therefore cannot be set aside.
    pub(super) fn is_flat(&self) -> bool {
        !self.snapshots.ends_with(FOLDER)
    }

    /// The paths whose owner is the server's user, the most telling one first.
    pub fn owned(&self) -> impl Iterator<Item = PathBuf> {
        let own = self.own().into_iter().chain(self.parents());
        own.map(Path::to_owned).chain(self.apache())
    }
}

/// The names in a folder. A missing folder has none.
pub(super) fn names(folder: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(folder) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Whether a folder [has data](startup::has_data). One that cannot be read may have some.
pub fn has_data(folder: &Path) -> bool {
    names(folder).map_or(true, |names| startup::has_data(&names))
}

/// Returns an unused path: `path`, or `path` with a number appended if it already exists.
pub(super) fn free_name(path: &Path) -> PathBuf {
    let numbered = (2..).map(|number: u32| path.with_added_extension(number.to_string()));
    let mut names = std::iter::once(path.to_owned()).chain(numbered);
    names.find(|path| fs::symlink_metadata(path).is_err()).expect("there is always another number")
}

/// Removes permissions from `folder`, so that it is no more accessible than the reference folder `like`. Does nothing
/// if `like` does not exist.
///
/// Also checks the snapshot and log files in `like`. If the group cannot read one of those files, the group loses all
/// access to `folder`. The same rule applies to the permission class "others".
pub(super) fn restrict_like(folder: &Path, like: &Path) -> io::Result<()> {
    const GROUP_AND_OTHERS: [u32; 2] = [0o070, 0o007];
    const READ: u32 = 0o444;
    if !like.exists() {
        return Ok(());
    }
    let (original, own) = (fs::metadata(like)?, fs::metadata(folder)?);
    let mut denied = !original.mode() & 0o077;
    // A link may lead into a private folder.
    if like.is_symlink() {
        denied |= fs::canonicalize(like)?
            .ancestors()
            .flat_map(fs::metadata)
            .map(|it| !it.mode() & 0o011)
            .fold(0, |all, it| all | it)
            * 7;
    }
    for entry in fs::read_dir(like)? {
        let entry = entry?;
        let name = entry.file_name();
        if name != startup::GUARD && ["snapshot.", "log."].iter().any(|it| name.to_string_lossy().starts_with(it)) {
            let mode = fs::metadata(entry.path())?.mode();
            denied |= GROUP_AND_OTHERS.iter().filter(|&class| mode & class & READ == 0).sum::<u32>();
        }
    }
    // Another group counts as others.
    if own.gid() != original.gid() {
        denied |= (denied & 0o007) << 3;
    }
    match own.mode() {
        mode if mode & denied == 0 => Ok(()),
        mode => fs::set_permissions(folder, Permissions::from_mode(mode & !denied)),
    }
}
