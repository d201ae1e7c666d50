//! The persistent epochs of an ensemble member, as in Apache's `QuorumPeer`. `accepted` is the highest epoch promised
//! to a leader, and `current` is the epoch of the local history.
//!
//! Saving an epoch must be fast, because every election waits for it. So a save overwrites existing files in place,
//! which needs no update of file system metadata.
//!
//! There are two files of one block each, and each holds a full copy of the epochs. A save writes one after the other,
//! so a crash can tear only one of them. It is reported as complete when both files are durable.
//!
//! A crash during a save may leave one copy with the old value and one with the new value. Either value is safe,
//! because the save was not reported as complete. The server uses the first, unless the second has accepted more.
//!
//! A corrupted or missing copy is repaired from the other. Reading fails if epoch files exist but none of them is
//! valid.
//!
//! ```text
//! epochs.1, epochs.2: offset size
//!      0    8  magic "zooepoch"
//!      8    4  format version: 4
//!     12    4  accepted epoch
//!     16    4  current epoch
//!     20    4  marks: bit 0 is the trust state `recovering`, and bit 1 is `diverged`
//!     24    4  CRC32 of the rest of the block
//!     28    8  the last zxid that is known to be committed
//!     36    8  the version of the last reconfiguration that was saved in the configuration files
//!     44       the lineage (`Lineage::encode`)
//!           8  how far the damaged files reach, or 0
//!              the voters (`Voters::encode`), which zeros leave unknown; and then zeros
//! ```
//!
//! Version 3 ends with the CRC. Version 2 also has no marks, so its CRC is at offset 20. A file with an unknown mark is
//! rejected. If the two copies disagree about the trust state, the worse one counts.
//!
//! If the two epoch files do not exist, the epochs are read from Apache's decimal text files `acceptedEpoch` and
//! `currentEpoch`. Those text files are removed when an epoch is first saved.

use super::blocking::{perform_now, read_range};
use super::damaged;
use super::disk::{BLOCK_LEN, BlockBuf, Disk, DiskError, FileId, Operation};
use super::error::StorageError;
use super::log::format::{get_u32, is_zero, put_u32};
use crate::ids::{Epoch, HistoryId, Zxid};
use crate::lineage::Lineage;
use crate::quorum::Voters;
use crate::wire::jute::{Put, Reader};
use crate::wire::trust::Trust;

/// Names of the two copies of the epoch file.
pub const COPY_NAMES: [&str; 2] = ["epochs.1", "epochs.2"];
/// The name of Apache's file for the accepted epoch, which is the highest epoch that the server has accepted.
pub const ACCEPTED_NAME: &str = "acceptedEpoch";
/// Apache's name for the file with the epoch of the local history.
pub const CURRENT_NAME: &str = "currentEpoch";

const MAGIC_WORD: &[u8; 8] = b"zooepoch";
/// A file that earlier builds wrote. It is no longer read.
const HISTORY_NAME: &str = "epochs.history";
const VERSION_PLAIN: u32 = 2;
const VERSION_WITH_MARKS: u32 = 3;
const VERSION: u32 = 4;
const ACCEPTED: usize = 12;
const CURRENT: usize = 16;
const MARKS: usize = 20;
const CRC: usize = 24;
const COMMITTED: usize = 28;
const RECOVERING: u32 = 1;
const DIVERGED: u32 = 2;
/// Maximum length of an Apache epoch file: 19 digits and a line ending.
const TEXT_LEN_MAX: usize = 21;
/// The highest epoch that a zxid can carry.
const EPOCH_MAX: u32 = i32::MAX as u32;

/// The persistent election state of a server.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Epochs {
    /// The highest epoch that this server has accepted from a leader. By accepting it, the server promises not to
    /// follow a leader of a lower epoch.
    pub accepted: Epoch,
    /// The epoch of the local history.
    pub current: Epoch,
    /// How far the local history is trusted. `Empty` is never saved, because it follows from the data.
    pub trust: Trust,
    /// The last zxid that this server is known to have shown to clients.
    pub committed: Zxid,
    /// The version of the last reconfiguration that this server has saved in its configuration files, or 0.
    pub configuration: i64,
    /// The identity of the local history.
    pub lineage: Lineage,
    /// How far the history in the server's damaged files reaches, or zero. See "Damaged files" in the protocol guide.
    pub damaged_through: Zxid,
    /// The voters under which this server has last led or followed.
    pub voters: Voters,
}

/// An update of the epochs. Fields that are `None` stay unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct EpochChange {
    /// The new value of [`Epochs::accepted`].
    pub accepted: Option<Epoch>,
    /// The new value of [`Epochs::current`].
    pub current: Option<Epoch>,
    /// See [`Epochs::trust`].
    pub trust: Option<Trust>,
    /// See [`Epochs::committed`].
    pub committed: Option<Zxid>,
    /// See [`Epochs::configuration`].
    pub configuration: Option<i64>,
    /// See [`Epochs::lineage`].
    pub lineage: Option<Lineage>,
    /// See [`Epochs::voters`].
    pub voters: Option<Voters>,
}

impl Epochs {
    /// Returns the epochs with `change` applied.
    pub fn changed(self, change: EpochChange) -> Self {
        Self {
            accepted: change.accepted.unwrap_or(self.accepted),
            current: change.current.unwrap_or(self.current),
            trust: change.trust.unwrap_or(self.trust),
            committed: change.committed.unwrap_or(self.committed),
            configuration: change.configuration.unwrap_or(self.configuration),
            lineage: change.lineage.unwrap_or(self.lineage),
            voters: change.voters.unwrap_or(self.voters),
            damaged_through: if change.trust == Some(Trust::Complete) { Zxid::ZERO } else { self.damaged_through },
        }
    }

    /// Returns the epochs to use after a member may have lost the end of its log. `last` is the zxid of the last record
    /// that the member still has.
    ///
    /// The member is marked as recovering, and its `current` epoch is lowered to the epoch of `last`. A higher `current`
    /// would claim that the member still has all records of the earlier epochs. Elections compare `current` before the
    /// zxid, so the member could then win against a server with a longer log (simulator seed 166211).
    ///
    /// The `accepted` epoch does not change. The member must still keep its promise to reject leaders of older epochs.
    pub fn after_loss(self, last: Zxid) -> Self {
        let (current, committed) = (self.current.min(last.epoch()), self.committed.min(last));
        Self { current, committed, trust: self.trust.max(Trust::Recovering), ..self }
    }

    /// The origin that this member gets from the admin command `restore`. See [`HistoryId::after_restore`].
    pub fn origin_of_file(&self, hash: u64, has_changed: bool) -> HistoryId {
        // A diverged member's count of restores says nothing about the ensemble that it is to join.
        let before = if self.trust == Trust::Diverged { HistoryId::UNKNOWN } else { self.lineage.origin() };
        before.after_restore(hash, has_changed)
    }

    /// Returns the epochs of a member whose data was replaced with the state at `zxid`, which begins a new timeline. The
    /// member keeps its promises, so the next leader's epoch is also above all that this member has served.
    pub fn after_restore(&self, origin: HistoryId, zxid: Zxid) -> Self {
        let (accepted, lineage) = (self.accepted.max(self.current).max(zxid.epoch()), Lineage::beginning(origin, zxid));
        Self { accepted, current: Epoch(0), committed: zxid, lineage, ..Self::default() }
    }

    /// The epochs of a member without data that waits for the timeline which begins in this `epoch`. The member is
    /// recovering, so that it cannot form a new ensemble with other empty members.
    pub fn joining(epoch: Epoch) -> Self {
        Self { accepted: epoch, trust: Trust::Recovering, ..Self::default() }
    }

    /// Returns the epochs to use after a member has set all its records aside. They may reach through `end`.
    pub fn after_damage(self, end: Zxid) -> Self {
        let damaged_through = self.damaged_through.max(end).max(self.committed).max(Zxid::new(self.current, 0));
        Self { damaged_through, ..self.after_loss(Zxid::ZERO) }
    }

    /// Whether other members can be expected to have this member's data.
    pub fn has_followed(&self) -> bool {
        match self.trust {
            Trust::Complete | Trust::Empty => self.current > Epoch(0) && !self.lineage.is_newly_restored(),
            Trust::Recovering => true,
            Trust::Diverged => false,
        }
    }

    /// Whether the data is a copy of an ensemble's history, which only a leader may continue. A mere promise to a
    /// candidate does not count.
    pub fn belongs_to_ensemble(&self) -> bool {
        self.current > Epoch(0) || self.lineage != Lineage::default() || self.trust == Trust::Recovering
    }

    /// Whether the member has set damaged files aside or has lost its log, and nothing has replaced those records yet.
    pub fn has_damaged_files(&self) -> bool {
        self.damaged_through > Zxid::ZERO
    }
}

impl From<Epochs> for EpochChange {
    fn from(epochs: Epochs) -> Self {
        Self {
            accepted: Some(epochs.accepted),
            current: Some(epochs.current),
            trust: Some(epochs.trust),
            committed: Some(epochs.committed),
            configuration: Some(epochs.configuration),
            lineage: Some(epochs.lineage),
            voters: Some(epochs.voters),
        }
    }
}

/// The epochs read at startup.
pub(super) struct Found {
    pub(super) epochs: Epochs,
    /// Whether the epoch files must be written. This is the case if one of them is corrupted, or if an epoch was
    /// derived from the last zxid or from Apache's text files.
    ///
    /// The files must be written before anything is appended to the log. Otherwise a new member without epoch files
    /// could log some transactions of epoch 5 while synchronizing, and then crash. On its next start, it would derive
    /// its epochs from the last zxid in its log. It would then wrongly claim to have finished synchronizing with the
    /// leader of epoch 5.
    pub(super) is_unsaved: bool,
    /// Whether the epoch files are an older copy than the log. `epochs` then holds the epoch of the log's last record.
    pub(super) is_outdated: bool,
    /// Whether the folder has no epoch file at all, so `epochs` follows from the last zxid.
    pub(super) is_absent: bool,
}

fn temporary(name: &str) -> String {
    format!("{name}.tmp")
}

/// Whether `name` is one of this module's files, including temporary ones.
pub fn is_epoch_file(name: &str) -> bool {
    let name = name.strip_suffix(".tmp").unwrap_or(name);
    COPY_NAMES.contains(&name)
        || matches!(name, HISTORY_NAME | ACCEPTED_NAME | CURRENT_NAME | damaged::EPOCHS_NAME | damaged::PENDING_NAME)
}

/// Reads the saved epochs and checks them against `last`, the last zxid of the local history. Apache does this in
/// `QuorumPeer.loadDataBase`.
///
/// The epoch of `last` may be higher than the saved `current` epoch. Apache refuses to start in that state. This server
/// starts, as long as the epoch of `last` does not exceed the saved `accepted` epoch.
///
/// A crash can leave `current` older than the epoch of `last`, because a learner saves the leader's history before it
/// saves the new `current`. Keeping the older `current` is safe, because the server then loses every election against
/// servers with the newer epoch.
///
/// # Errors
/// Fails if both epoch files are damaged, or if the `accepted` and `current` epochs contradict each other or the local
/// history.
pub(super) fn read(disk: &mut dyn Disk, last: Zxid) -> Result<Found, StorageError> {
    read_beside(disk, last, Log::MayBeForeign)
}

/// What is known about the origin of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Log {
    /// A snapshot in `dataDir` has the log's id, so both folders come from the same server.
    Own,
    /// `dataLogDir` may be another ensemble's volume. Its records must not be passed off as this ensemble's history.
    MayBeForeign,
}

/// Like [`read`], but with [`Log::Own`] it also allows an epoch of `last` above the saved `accepted` epoch. That
/// happens if `dataDir` was restored from a copy that is older than `dataLogDir`. See [`Found::is_outdated`].
///
/// # Errors
/// As for [`read`].
pub(super) fn read_beside(disk: &mut dyn Disk, last: Zxid, log: Log) -> Result<Found, StorageError> {
    let saved = Copies::read(disk, None)?;
    let of_history = last.epoch();
    let (accepted, current) = match &saved.newest {
        Some(epochs) => (Some(epochs.accepted), Some(epochs.current)),
        None => (read_text(disk, ACCEPTED_NAME)?, read_text(disk, CURRENT_NAME)?),
    };
    let found = Epochs {
        accepted: accepted.unwrap_or(of_history),
        current: current.unwrap_or(of_history),
        ..saved.newest.clone().unwrap_or_default()
    };
    if log == Log::Own && saved.newest.is_some() && found.current <= found.accepted && found.accepted < of_history {
        // Raising `current` is safe: a log with a record of this epoch also holds the epoch's initial history.
        let epochs = Epochs { accepted: of_history, current: of_history, ..found };
        return Ok(Found { epochs, is_unsaved: true, is_outdated: true, is_absent: false });
    }
    // Choose the file names for error messages: this server's epoch file if it exists, otherwise Apache's files.
    let names = if saved.newest.is_some() { [COPY_NAMES[0]; 2] } else { [ACCEPTED_NAME, CURRENT_NAME] };
    check(&found, last, names, accepted.is_some())?;
    Ok(Found {
        epochs: found,
        is_unsaved: !saved.are_both_sound,
        is_outdated: false,
        is_absent: accepted.or(current).is_none(),
    })
}

/// Whether the `saved` epochs show that the log is lost. Until the first snapshot exists, the epochs are the only
/// evidence of such a loss.
///
/// A server creates its first log file at startup. It saves a current epoch only later, when it joins a leader. So a
/// current epoch without any log file means that the log is lost.
pub(super) fn is_log_lost(disk: &mut dyn Disk, saved: &Epochs) -> Result<bool, StorageError> {
    Ok(saved.current > Epoch(0) && !disk.list()?.iter().any(|entry| entry.name.starts_with("log.")))
}

/// Returns the accepted and current epochs of an Apache server whose history ends with the zxid `last`. If `accepted`
/// or `current` is `None` because its file is missing, it defaults to the epoch of `last`.
///
/// # Errors
/// If the two epochs are inconsistent with each other or with the zxid `last`.
pub(super) fn of_apache(accepted: Option<Epoch>, current: Option<Epoch>, last: Zxid) -> Result<Epochs, StorageError> {
    let of_history = last.epoch();
    let found = Epochs {
        accepted: accepted.unwrap_or(of_history),
        current: current.unwrap_or(of_history),
        ..Epochs::default()
    };
    check(&found, last, [ACCEPTED_NAME, CURRENT_NAME], accepted.is_some())?;
    Ok(found)
}

/// Checks that the accepted epoch, the current epoch and the last zxid are consistent with each other. The error
/// message names a file from `names`. `names[0]` is the file of the accepted epoch, and `names[1]` is the file of the
/// current epoch.
fn check(found: &Epochs, last: Zxid, names: [&str; 2], has_accepted: bool) -> Result<(), StorageError> {
    let contradiction = |file: &str, what| Err(StorageError::Foreign { file: file.to_owned(), offset: 0, what });
    if found.current < last.epoch() && found.accepted < last.epoch() {
        let what = format!("the current epoch, {}, is older than that of the last zxid, {last}", found.current.0);
        return contradiction(names[1], what);
    }
    if found.accepted < found.current {
        let (accepted_epoch, current_epoch) = (found.accepted.0, found.current.0);
        let what = format!("the accepted epoch, {accepted_epoch}, is less than the current epoch, {current_epoch}");
        return contradiction(names[usize::from(!has_accepted)], what);
    }
    Ok(())
}

/// Applies `change` durably. No I/O may be in flight.
///
/// # Errors
/// If a disk operation fails. The files then hold either the old or the new epochs.
pub(super) fn save(disk: &mut dyn Disk, change: EpochChange) -> Result<(), StorageError> {
    save_over(disk, None, change).map(drop)
}

/// Like [`save`], and returns the bytes that it has written to both files, if any. `first` is the known content of the first
/// copy, which spares an election a read. The second must be read, because only it is left if the first write is torn.
pub(super) fn save_over(
    disk: &mut dyn Disk,
    first: Option<&[u8]>,
    change: EpochChange,
) -> Result<Option<BlockBuf>, StorageError> {
    let saved = Copies::read(disk, first)?;
    let before = match &saved.newest {
        Some(epochs) => epochs.clone(),
        None => Epochs {
            accepted: read_text(disk, ACCEPTED_NAME)?.unwrap_or_default(),
            current: read_text(disk, CURRENT_NAME)?.unwrap_or_default(),
            ..Epochs::default()
        },
    };
    let epochs = before.clone().changed(change);
    if saved.are_both_sound && epochs == before {
        return Ok(None);
    }
    saved.write_both(disk, &epochs, [0, 1])?;
    Ok(Some(encode(&epochs)))
}

/// Like [`save`], but replaces all fields, and even files that cannot be read.
pub(super) fn overwrite(disk: &mut dyn Disk, epochs: &Epochs) -> Result<(), StorageError> {
    Copies::read_any(disk, None)?.0.write_both(disk, epochs, [0, 1])
}

/// Like [`overwrite`], for epochs that keep `accepted` and take marks back. It writes the first copy last. Otherwise a
/// crash could leave the new epochs with the old marks (see [`merged`]).
pub(super) fn overwrite_marked(disk: &mut dyn Disk, epochs: &Epochs) -> Result<(), StorageError> {
    Copies::read_any(disk, None)?.0.write_both(disk, epochs, [1, 0])
}

/// Removes the epoch files durably.
pub(super) fn remove_all(disk: &mut dyn Disk) -> Result<(), DiskError> {
    [ACCEPTED_NAME, CURRENT_NAME].into_iter().chain(COPY_NAMES).try_for_each(|name| remove(disk, name))?;
    disk.sync_directory()
}

/// Whether this is the intact epoch file of a later release.
pub(super) fn is_later(block: &[u8; BLOCK_LEN]) -> bool {
    block.starts_with(MAGIC_WORD) && get_u32(block, 8) > VERSION && get_u32(block, CRC) == block_crc(block)
}

/// Syncs the epoch files without changing them. Call this after [`read`] if the disk is too full to rewrite the files.
///
/// The files may hold an epoch that is not durable yet, for example after a killed process or a torn write. Without the
/// sync, the server could use that epoch and then lose it in a power failure.
pub(super) fn sync(disk: &mut dyn Disk) -> Result<(), StorageError> {
    for entry in disk.list()?.into_iter().filter(|entry| COPY_NAMES.contains(&entry.name.as_str())) {
        let file = disk.open(&entry.name)?;
        let synced = perform_now(disk, file, Operation::Sync);
        disk.close(file);
        synced?;
    }
    Ok(())
}

/// The contents of the two epoch files.
struct Copies {
    /// The epochs in the valid copies, or `None` if neither file exists.
    newest: Option<Epochs>,
    /// Whether both copies exist, are valid and agree.
    are_both_sound: bool,
    /// For each of the two copies, whether its file exists and has the correct length.
    whole: [bool; 2],
    /// For each of the two copies, whether it can be read.
    valid: [bool; 2],
}

impl Copies {
    fn read(disk: &mut dyn Disk, first: Option<&[u8]>) -> Result<Self, StorageError> {
        match Self::read_any(disk, first)? {
            (saved, Some(name)) if saved.newest.is_none() => {
                Err(StorageError::damaged(name, 0, "neither copy of the epoch file is readable".to_owned()))
            }
            (saved, _) => Ok(saved),
        }
    }

    /// Also returns the name of a copy that is damaged.
    fn read_any(disk: &mut dyn Disk, first: Option<&[u8]>) -> Result<(Self, Option<&'static str>), StorageError> {
        let entries = disk.list()?;
        let mut saved = Self { newest: None, are_both_sound: true, whole: [false; 2], valid: [false; 2] };
        let mut damaged = None;
        for (index, name) in COPY_NAMES.into_iter().enumerate() {
            let Some(entry) = entries.iter().find(|entry| entry.name == name) else {
                saved.are_both_sound = false;
                continue;
            };
            saved.whole[index] = entry.len == BLOCK_LEN as u64;
            let decoded = match first.filter(|_| index == 0) {
                Some(known) => decode(known),
                None => decode(&read_range(disk, name, 0, BLOCK_LEN + 1)?),
            };
            match decoded {
                Some(epochs) => {
                    // A crash between the writes of the two copies leaves them different. The next save must rewrite
                    // both, because an epoch counts as saved only when it is in both copies.
                    saved.are_both_sound &= saved.newest.as_ref().is_none_or(|other| *other == epochs);
                    saved.valid[index] = true;
                    saved.newest = Some(match saved.newest.take() {
                        Some(first) => merged(first, epochs),
                        None => epochs,
                    });
                }
                None => {
                    saved.are_both_sound = false;
                    damaged = Some(name);
                }
            }
        }
        Ok((saved, damaged))
    }

    fn write_both(&self, disk: &mut dyn Disk, epochs: &Epochs, mut order: [usize; 2]) -> Result<(), StorageError> {
        let mut are_new = false;
        // If only one copy is valid, it must stay so until the other is repaired.
        order.sort_by_key(|&index| self.valid[index]);
        for index in order {
            are_new |= self.write(disk, index, epochs)?;
        }
        if are_new {
            disk.sync_directory()?;
            remove(disk, ACCEPTED_NAME)?;
            remove(disk, CURRENT_NAME)?;
        }
        Ok(())
    }

    /// Writes one copy of the epoch file and syncs it. Returns whether the directory still needs a sync.
    fn write(&self, disk: &mut dyn Disk, index: usize, epochs: &Epochs) -> Result<bool, StorageError> {
        let name = COPY_NAMES[index];
        // A backup that was made with hard links must not change.
        let is_linked = disk.stat(name).is_some_and(|file| file.is_linked);
        if !self.whole[index] || is_linked {
            match replace_copy(disk, name, epochs) {
                Err(DiskError::Full { .. }) if self.whole[index] => {}
                written => return Ok(written.map(|()| true)?),
            }
        }
        let file = disk.open(name)?;
        write_block(disk, file, epochs)?;
        Ok(false)
    }
}

fn replace_copy(disk: &mut dyn Disk, name: &str, epochs: &Epochs) -> Result<(), DiskError> {
    let unnamed = temporary(name);
    remove(disk, &unnamed)?;
    let file = disk.create(&unnamed, BLOCK_LEN as u64)?;
    write_block(disk, file, epochs)?;
    disk.rename(&unnamed, name)
}

/// Chooses between two copies that a crash has left different. A save writes the first one first, so it wins a tie.
fn merged(first: Epochs, second: Epochs) -> Epochs {
    let (trust, damaged_through) = (first.trust.max(second.trust), first.damaged_through.max(second.damaged_through));
    Epochs { trust, damaged_through, ..if second.accepted > first.accepted { second } else { first } }
}

fn write_block(disk: &mut dyn Disk, file: FileId, epochs: &Epochs) -> Result<(), DiskError> {
    let written = perform_now(disk, file, Operation::Write { offset: 0, block: encode(epochs), durable: true });
    disk.close(file);
    written
}

/// The content of an epoch file.
pub(super) fn encode(epochs: &Epochs) -> BlockBuf {
    let mut block = BlockBuf::zeroed(BLOCK_LEN);
    let bytes = block.bytes_mut();
    bytes[..8].copy_from_slice(MAGIC_WORD);
    put_u32(bytes, 8, VERSION);
    put_u32(bytes, ACCEPTED, epochs.accepted.0);
    put_u32(bytes, CURRENT, epochs.current.0);
    let marks = match epochs.trust {
        Trust::Complete | Trust::Empty => 0,
        Trust::Recovering => RECOVERING,
        Trust::Diverged => DIVERGED,
    };
    put_u32(bytes, MARKS, marks);
    let mut rest = Vec::new();
    rest.put_i64(epochs.committed.0);
    rest.put_i64(epochs.configuration);
    epochs.lineage.encode(&mut rest);
    rest.put_i64(epochs.damaged_through.0);
    epochs.voters.encode(&mut rest);
    bytes[COMMITTED..][..rest.len()].copy_from_slice(&rest);
    let crc = block_crc(bytes);
    put_u32(bytes, CRC, crc);
    block
}

fn block_crc(bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&bytes[..CRC]);
    hasher.update(&bytes[COMMITTED..]);
    hasher.finalize()
}

/// Reads an epoch file. Returns `None` if it is invalid.
pub(super) fn decode(bytes: &[u8]) -> Option<Epochs> {
    if bytes.len() != BLOCK_LEN || !bytes.starts_with(MAGIC_WORD) {
        return None;
    }
    let ends_with_crc = |end| get_u32(bytes, end) == crc32fast::hash(&bytes[..end]) && is_zero(&bytes[end + 4..]);
    let marks = match get_u32(bytes, 8) {
        VERSION_PLAIN if ends_with_crc(MARKS) => 0,
        VERSION_WITH_MARKS if ends_with_crc(CRC) => get_u32(bytes, MARKS),
        VERSION if get_u32(bytes, CRC) == block_crc(bytes) => get_u32(bytes, MARKS),
        _ => return None,
    };
    // In the earlier versions, the rest is zeros. They decode as "nothing is known".
    let mut rest = Reader::new(&bytes[COMMITTED..]);
    let epochs = Epochs {
        accepted: Epoch(get_u32(bytes, ACCEPTED)),
        current: Epoch(get_u32(bytes, CURRENT)),
        trust: match marks {
            0 => Trust::Complete,
            RECOVERING => Trust::Recovering,
            DIVERGED => Trust::Diverged,
            _ => return None,
        },
        committed: Zxid(rest.i64().ok()?),
        configuration: rest.i64().ok()?,
        lineage: Lineage::decode(&mut rest)?,
        damaged_through: Zxid(rest.i64().ok()?),
        voters: Voters::decode(&mut rest)?,
    };
    (epochs.accepted.0 <= EPOCH_MAX && epochs.current.0 <= EPOCH_MAX).then_some(epochs)
}

/// Replaces a small file atomically and durably. The disk must be idle.
pub(super) fn replace_file(disk: &mut dyn Disk, name: &str, block: BlockBuf) -> Result<(), StorageError> {
    let unnamed = temporary(name);
    remove(disk, &unnamed)?;
    let file = disk.create(&unnamed, block.len() as u64)?;
    let written = perform_now(disk, file, Operation::Write { offset: 0, block, durable: true });
    disk.close(file);
    written?;
    disk.rename(&unnamed, name)?;
    Ok(disk.sync_directory()?)
}

fn remove(disk: &mut dyn Disk, name: &str) -> Result<(), DiskError> {
    match disk.remove(name) {
        Ok(()) | Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(super) fn read_text(disk: &mut dyn Disk, name: &str) -> Result<Option<Epoch>, StorageError> {
    if !disk.list()?.iter().any(|entry| entry.name == name) {
        return Ok(None);
    }
    let bytes = read_range(disk, name, 0, TEXT_LEN_MAX + 1)?;
    let text = bytes.strip_suffix(b"\n").unwrap_or(&bytes);
    let text = text.strip_suffix(b"\r").unwrap_or(text);
    let plain = !text.is_empty() && bytes.len() <= TEXT_LEN_MAX && text.iter().all(u8::is_ascii_digit);
    let epoch = if plain { str::from_utf8(text).ok().and_then(|text| text.parse().ok()) } else { None };
    match epoch.filter(|&epoch| epoch <= EPOCH_MAX) {
        Some(epoch) => Ok(Some(Epoch(epoch))),
        None => {
            Err(StorageError::damaged(name, 0, format!("{:?} is not a valid epoch", String::from_utf8_lossy(&bytes))))
        }
    }
}

#[cfg(test)]
mod tests;
