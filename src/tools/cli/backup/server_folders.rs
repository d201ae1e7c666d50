//! Reads the past from a server's own snapshots and log, for `backup history` and `backup extract`. The server may be running.

use std::path::{Path, PathBuf};

use zoo_core::ids::Zxid;
use zoo_core::storage::log::LogIndex;
use zoo_core::storage::snapshot::SnapshotReader;
use zoo_core::storage::{StorageError, archive, dump, later, recovery};
use zoo_core::tree::Tree;
use zoo_runtime::datadir::has_data;
use zoo_runtime::os::fs::live_folder::LiveFolder;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;

use crate::cli::advice::ONLY_OWN_FILES;
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::folder::{LATER, LogFile, SnapshotFile, Target};
use crate::common::logging::print_error;
use crate::common::output::Output;
use crate::common::past;
use crate::config::{self, APACHE_FOLDER};
use crate::store::Location;

const NO_CONFIG: &str =
    "This file was read as a zoo.cfg. Only `backup extract` reads a snapshot, whose file must be named snapshot.ZXID";

const APACHE: &str = "`zoo-server log dump` prints their transactions, and `backup extract` reads a file snapshot.ZXID";

/// Where a server keeps its files.
pub(super) struct Folders {
    snapshots: PathBuf,
    log: PathBuf,
    /// The zoo.cfg, if the operator has named that.
    config: Option<ConfigArgs>,
}

impl Folders {
    /// The folders of the server whose zoo.cfg or dataDir is at `location`. `None` if that is an archive.
    pub(super) fn at(location: &Location, timeline: Option<u32>) -> Result<Option<Self>, Failure> {
        let Location::Folder(path) = location else { return Ok(None) };
        let (own, apache) = if path.is_file() {
            let args = ConfigArgs { file: path.clone(), settings: Vec::new(), output: Output::default() };
            let (_, options) = configured(&args).map_err(|failure| failure.with_advice(NO_CONFIG))?;
            let apache = options.data_dir().layout.apache();
            (Some(Self { snapshots: options.snapshot_folder, log: options.log_folder, config: Some(args) }), apache)
        } else {
            let folder = [config::folder(path), path.clone()].into_iter().find(|it| has_data(it));
            (
                folder.map(|folder| Self { snapshots: folder.clone(), log: folder, config: None }),
                [path.join(APACHE_FOLDER), path.clone()],
            )
        };
        let apache = apache.into_iter().find(|folder| has_apache_files(folder));
        let has_own = own.as_ref().is_some_and(|it| has_own_files(&it.snapshots) || has_own_files(&it.log));
        if let Some(folder) = apache.as_ref().filter(|_| !has_own) {
            return Err(Failure::new(EXIT_FAILED, ONLY_OWN_FILES, Some(&folder.display()), Some(APACHE)));
        }
        if let Some(folder) = apache {
            print_error(format_args!("zoo-server: skipping Apache's files in {}; {APACHE}", folder.display()));
        }
        if own.is_some() && timeline.is_some() {
            return Err(Failure::new(
                EXIT_CONFIG,
                "only an archive has timelines",
                Some(location),
                Some("omit --timeline"),
            ));
        }
        Ok(own)
    }

    pub(super) const fn config(&self) -> Option<&ConfigArgs> {
        self.config.as_ref()
    }

    /// Holds the files as they are now, so that a purge does not take them away.
    pub(super) fn open(&self, with_snapshots: bool) -> Result<Files, StorageError> {
        [&self.snapshots, &self.log].into_iter().try_for_each(|it| later::refuse(&mut ReadOnlyFolder::uncached(it)))?;
        archive::check_log(&mut ReadOnlyFolder::uncached(&self.log), &mut ReadOnlyFolder::uncached(&self.snapshots))?;
        // The snapshots come first, so that the log reaches all of them. A second view of one folder would come too late: a
        // busy server purges while the first one copies the end of the log.
        let apart =
            (with_snapshots && self.snapshots != self.log).then(|| LiveFolder::open(&self.snapshots)).transpose()?;
        let mut log = LiveFolder::open(&self.log)?;
        let index = LogIndex::read(&mut log)?;
        let reach = index.reaches_back_to().ok_or_else(|| missing("the log", "this folder has no segment"))?;
        Ok(Files { apart, log, index, reach })
    }
}

/// For each log file and each snapshot in `folder`, whether it is Apache's.
fn formats(folder: &Path) -> impl Iterator<Item = bool> {
    let target = Target { folder: folder.to_owned(), file: None };
    let mut disk = ReadOnlyFolder::uncached(folder);
    let logs = target.logs(&mut disk).unwrap_or_default().into_iter().map(|it| matches!(it, LogFile::Apache(_)));
    let snapshots = target.snapshots(&mut disk).unwrap_or_default();
    logs.chain(snapshots.into_iter().map(|it| matches!(it, SnapshotFile::Apache(..))))
}

fn has_apache_files(folder: &Path) -> bool {
    formats(folder).any(|is_apaches| is_apaches)
}

fn has_own_files(folder: &Path) -> bool {
    formats(folder).any(|is_apaches| !is_apaches)
}

/// A server's files at one moment.
pub(super) struct Files {
    /// The snapshots, unless they are beside the log.
    apart: Option<LiveFolder>,
    log: LiveFolder,
    index: LogIndex,
    /// The log has every record after this zxid.
    pub(super) reach: Zxid,
}

impl Files {
    /// The oldest exact state from which the log continues.
    pub(super) fn oldest_tree(&mut self) -> Result<Tree, StorageError> {
        if self.reach == Zxid::ZERO {
            return Ok(Tree::new(past::tree_options()));
        }
        let (snapshots, options) =
            (self.apart.as_mut().unwrap_or(&mut self.log), past::recovery_options(past::tree_options()));
        let mut found = Err(missing("a snapshot", "the log continues from none in this folder"));
        for zxid in dump::snapshots(snapshots)?.into_iter().filter(|zxid| *zxid >= self.reach) {
            if SnapshotReader::is_fuzzy(snapshots, zxid)? {
                continue;
            }
            found = recovery::load(snapshots, zxid, &options, &mut past::progress());
            if found.is_ok() {
                break;
            }
        }
        found.map(|(tree, _)| tree)
    }

    /// Visits the records after `from`, and returns the zxid at which the log ends.
    pub(super) fn records(&mut self, from: Zxid, mut visit: impl FnMut(Zxid, &[u8])) -> Result<Zxid, StorageError> {
        let mut replay = self.index.replay(from)?;
        while let Some(piece) = replay.next_piece(&mut self.log)? {
            piece.records().for_each(|record| visit(record.zxid, record.payload));
        }
        Ok(replay.finish(&mut self.log)?.0.end.zxid)
    }
}

pub(super) fn unreadable(location: &Location, error: &StorageError) -> Failure {
    let advice = match error {
        StorageError::Later { .. } => LATER,
        _ => "if the server has a dataLogDir, name its zoo.cfg; `zoo-server log verify` shows any damage",
    };
    Failure::new(EXIT_FAILED, error, Some(location), Some(advice))
}

fn missing(file: &str, what: &str) -> StorageError {
    StorageError::Missing { file: file.to_owned(), offset: 0, what: what.to_owned() }
}
