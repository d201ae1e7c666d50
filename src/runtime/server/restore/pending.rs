//! The file in `dataDir` that exists from before a restore's first change until after its last. No server starts on a
//! folder with such a file. The name stores the [`Plan`], so that a retry after a crash uses the same ids.

use std::io;
use std::path::{Path, PathBuf};

use zoo_core::ids::HistoryId;
use zoo_core::storage::timeline::Plan;

use crate::rt::files::{self, NewFile};
use crate::server::options::Options;

/// The name of such a file until it is complete and verified.
const UPLOAD: &str = "restore.upload";

/// Where a restore takes its state from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The file itself is a snapshot, from the admin command `restore`. The next start completes the work.
    Upload,
    /// `backup restore`, which the operator must run again.
    Archive,
    /// `recover`, which the operator must run again.
    Survivor,
}

impl Source {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Upload => "restore.staged.",
            Self::Archive => "restore.begun.",
            Self::Survivor => "recover.begun.",
        }
    }
}

/// An unfinished restore.
#[derive(Clone, Debug)]
pub struct Pending {
    /// The file that shows it.
    pub path: PathBuf,
    /// Who has begun it.
    pub source: Source,
    pub(super) plan: Plan,
}

impl Pending {
    /// Makes `file`, which is from [`new_file`], the only sign of an unfinished restore.
    pub(super) fn commit(file: NewFile, snapshot_folder: &Path, source: Source, plan: Plan) -> io::Result<Self> {
        let name = format!("{}{:x}.{:x}", source.prefix(), plan.origin.0, plan.log_id);
        let earlier = find(snapshot_folder)?;
        file.commit(&name)?;
        earlier.into_iter().try_for_each(Self::end)?;
        Ok(Self { path: snapshot_folder.with_file_name(name), source, plan })
    }

    /// Removes the file durably, so that the server may start.
    ///
    /// # Errors
    /// If the file system fails.
    pub fn end(self) -> io::Result<()> {
        files::remove(&self.path)
    }
}

/// `snapshot_folder` is the folder with the snapshots and epochs. The file is one level up, in `dataDir`.
pub(super) fn new_file(snapshot_folder: &Path) -> io::Result<NewFile> {
    NewFile::create(snapshot_folder.with_file_name(UPLOAD))
}

/// All unfinished restores. There are two only after a crash within [`Pending::commit`].
pub(super) fn find(snapshot_folder: &Path) -> io::Result<Vec<Pending>> {
    let parse = |name: &str, source: Source| {
        let (origin, log_id) = name.strip_prefix(source.prefix())?.split_once('.')?;
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let plan = Plan { origin: HistoryId(number(origin)?), log_id: number(log_id)? };
        Some(Pending { path: snapshot_folder.with_file_name(name), source, plan })
    };
    let names = files::list(&snapshot_folder.with_file_name("."))?;
    let sources = [Source::Upload, Source::Archive, Source::Survivor];
    Ok(names.iter().filter_map(|(name, _)| sources.into_iter().find_map(|source| parse(name, source))).collect())
}

/// The unfinished restore of the server with these options, if there is one.
pub fn pending(options: &Options) -> Option<Pending> {
    find(&options.snapshot_folder).ok()?.pop()
}

/// Removes an upload that a crash has interrupted. The data folder must be locked, and no upload may be in progress.
pub fn discard_upload(snapshot_folder: &Path) {
    // Ignore the error: usually there is no such file.
    let _ = files::remove(&snapshot_folder.with_file_name(UPLOAD));
}
