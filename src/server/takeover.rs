//! Takes over the data of an Apache server into our own folder. `storage::apache` has the rules.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use crate::ids::Zxid;
use crate::rt::read_only::ReadOnlyFolder;
use crate::rt::ring::OpenError;
use crate::rt::{clock, process};
use crate::storage::StorageError;
use crate::storage::apache::export::{self, ExportError, Exported, Target};
use crate::storage::apache::folder::{self, Damage, Found};
use crate::storage::apache::import::{self, Import};
use crate::storage::apache::origin::{self, Decision, Origin, OwnEnd, Standing};
use crate::storage::epochs::Epochs;
use crate::storage::recovery::{self, Recovered};
use crate::wire::txn::TxnRecord;

use super::options::Options;
use super::storage_folder::{self, Reporter};

/// Apache's `version-2` in `dataDir` and in `dataLogDir`.
#[derive(Clone, Debug)]
pub struct ApacheFolders {
    /// Snapshots and epochs.
    pub snapshots: PathBuf,
    /// The log; may be the same.
    pub logs: PathBuf,
}

/// Why data could not be taken over.
#[derive(Debug, Error)]
pub enum TakeoverError {
    /// Our folder.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A fault in our folder.
    #[error(transparent)]
    Own(StorageError),
    /// A fault in Apache's folder.
    #[error(transparent)]
    Apache(StorageError),
}

/// Which folder counts, and what was seen.
#[derive(Clone, Copy, Debug)]
pub struct Judged {
    /// The decision. It is noted in our folder if that counts.
    pub decision: Decision,
    /// How Apache's looks.
    pub apache: Standing,
    /// Where ours ends; none if it has no data, or if it need not be known.
    pub own: Option<OwnEnd>,
}

impl ApacheFolders {
    fn open(&self) -> [ReadOnlyFolder; 2] {
        [ReadOnlyFolder::perhaps(&self.snapshots), ReadOnlyFolder::perhaps(&self.logs)]
    }

    /// How it looks; none if there are no data.
    ///
    /// # Errors
    /// If a file cannot be read, or stands in the wrong one of two folders, as after a change of `dataLogDir`.
    pub fn standing(&self) -> Result<Option<Standing>, TakeoverError> {
        let [mut snapshots, mut logs] = self.open();
        if self.snapshots != self.logs {
            let of_log = folder::logs(&mut snapshots).map_err(|error| TakeoverError::Apache(error.into()))?;
            let of_snapshots = folder::snapshots(&mut logs).map_err(|error| TakeoverError::Apache(error.into()))?;
            if let Some((_, file)) = of_log.into_iter().chain(of_snapshots).next() {
                let what = "log files belong into version-2 in dataLogDir, snapshots into that in dataDir".to_owned();
                return Err(TakeoverError::Apache(StorageError::Foreign { file, offset: 0, what }));
            }
        }
        Standing::of(&mut snapshots, &mut logs).map_err(TakeoverError::Apache)
    }

    /// Reads all of it.
    ///
    /// # Errors
    /// If an Apache server would not start on it, but for a torn end.
    pub fn read(&self, options: &folder::Options) -> Result<Option<Found>, TakeoverError> {
        let [mut snapshots, mut logs] = self.open();
        let mut reporter = Reporter::new();
        let read = folder::read(&mut snapshots, &mut logs, options, &mut |progress| reporter.tell(progress));
        read.map_err(TakeoverError::Apache)
    }
}

/// Says whether Apache's folder or ours counts; none if Apache's has no data. `wants_end`: [`Judged::own`] has to be known.
///
/// # Errors
/// If one of them cannot be read.
pub fn judge(options: &Options, apache: &ApacheFolders, wants_end: bool) -> Result<Option<Judged>, TakeoverError> {
    let Some(apache) = apache.standing()? else { return Ok(None) };
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let origin = origin::read(disk).map_err(TakeoverError::Own)?;
    if !wants_end && origin.is_some_and(|origin| origin.apache == apache) {
        return Ok(Some(Judged { decision: Decision::Own, apache, own: None }));
    }
    let own = own_end(disk, options).map_err(TakeoverError::Own)?;
    let is_member = options.ensemble.is_some();
    let decision = origin::decide(&apache, origin.as_ref(), own.as_ref(), is_member);
    let is_noted = origin.is_some_and(|origin| origin.apache == apache);
    if let (Some(own), Decision::Own | Decision::OwnInDoubt, false) = (&own, decision, is_noted) {
        let in_doubt = decision == Decision::OwnInDoubt;
        origin::keep_own(disk, apache, own, is_member, in_doubt).map_err(TakeoverError::Own)?;
    }
    Ok(Some(Judged { decision, apache, own }))
}

/// Where our folder ends; none if it has no data.
fn own_end(disk: &mut dyn crate::storage::disk::Disk, options: &Options) -> Result<Option<OwnEnd>, StorageError> {
    let how = recovery::Options {
        history_records_max: 1,
        history_bytes_max: usize::MAX,
        ..storage_folder::how_to_recover(options)
    };
    let mut reporter = Reporter::new();
    let Recovered { tail, snapshot, epochs, history, .. } =
        recovery::recover(disk, &how, &mut |progress| reporter.tell(progress))?;
    if snapshot.is_none() && tail.end.zxid == Zxid::ZERO {
        return Ok(None);
    }
    let time = |(_, payload): &(Zxid, bytes::Bytes)| Some(TxnRecord::decode(payload).ok()?.header.time.0);
    Ok(Some(OwnEnd { zxid: tail.end.zxid, epochs, time_ms: history.last().and_then(time) }))
}

/// Notes that our folder counts, whatever Apache's holds: the operator says so.
///
/// # Errors
/// As the disk's.
pub fn keep_own(options: &Options, apache: Standing, own: &OwnEnd) -> Result<(), TakeoverError> {
    let mut folder = storage_folder::open(options)?;
    let is_member = options.ensemble.is_some();
    origin::keep_own(&mut *folder.disk, apache, own, is_member, is_member).map_err(TakeoverError::Own)
}

/// Puts what was found into our folder, which has no data.
///
/// # Errors
/// If there is no room, or the disk fails. The next start begins again.
pub fn install(options: &Options, apache: Standing, found: Found, epochs: Option<Epochs>) -> Result<(), TakeoverError> {
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let how = recovery::Options { is_member: false, ..storage_folder::how_to_recover(options) };
    let recovered = recovery::recover(disk, &how, &mut |_| {}).map_err(TakeoverError::Own)?;
    assert!(
        recovered.tail.end.zxid == Zxid::ZERO,
        "our folder has data, and was to be replaced without being set aside"
    );
    let import = Import { found, epochs, apache };
    let log_ids = [process::random(), process::random()];
    let mut reported = clock::now();
    let mut progress = || {
        let now = clock::now();
        if now.since(reported).as_secs() >= 1 {
            reported = now;
            tracing::warn!("writing the imported snapshot");
        }
    };
    import::install(disk, import, &recovered.tail, options.storage.clone(), log_ids, &mut progress)
        .map_err(TakeoverError::Own)?;
    // Recovery now builds the tree again on other threads, which cannot reuse the memory that this thread has freed.
    process::give_back_memory();
    Ok(())
}

/// How Apache's folder is read for this server: a member can get from the others what is damaged.
pub fn how_to_read(options: &Options, trusts_empty: bool) -> folder::Options {
    let damage = if options.ensemble.is_some() { Damage::StopBefore } else { Damage::Refuse };
    folder::Options { tree: options.tree, damage, trusts_empty }
}

/// Writes what our folder holds in Apache's formats. `finish` puts the new files in their place; then our folder notes how they look.
///
/// # Errors
/// If our folder is in use or damaged, or the new files cannot be written.
pub fn export(
    options: &Options,
    target: &mut dyn Target,
    finish: impl FnOnce(&Exported) -> io::Result<ApacheFolders>,
) -> Result<Exported, GiveBackError> {
    let mut folder = storage_folder::open(options)?;
    let disk = &mut *folder.disk;
    let mut reporter = Reporter::new();
    let how = storage_folder::how_to_recover(options);
    let exported = export::export(disk, &how, target, &mut |progress| reporter.tell(progress))?;
    let apache = finish(&exported).map_err(GiveBackError::Finish)?;
    if let Some(apache) = apache.standing()? {
        let origin = Origin { apache, own: exported.zxid };
        origin::save(disk, &origin).map_err(TakeoverError::Own)?;
    }
    Ok(exported)
}

/// Why data could not be given back.
#[derive(Debug, Error)]
pub enum GiveBackError {
    /// Our folder.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Reading it, or writing the new files.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The new files could not be made durable, or put in their place.
    #[error("the new folder could not be put in its place: {0}")]
    Finish(io::Error),
    /// What was written cannot be read, or our folder cannot note it.
    #[error(transparent)]
    Noted(#[from] TakeoverError),
}
