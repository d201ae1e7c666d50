//! Repairs a damaged log with records from other copies.
//!
//! The chain is known on both sides of a gap. Records fill the gap if and only if they lead from the one value to the
//! other, so they may come from anywhere. The repair builds the whole state in memory, and changes nothing until that has
//! succeeded. It then sets the old files aside, and installs the state like a leader's snapshot.

use std::collections::BTreeMap;

use thiserror::Error;

use super::aside::{copied_epochs, is_damage, saved_epochs, set_aside};
use super::remains::{Ending, Remains, SpanReader};
use super::source::Source;
use crate::ids::{Epoch, Zxid};
use crate::storage::apache::import::install_state;
use crate::storage::damaged::{EPOCHS_NAME, SUFFIX, is_pending, is_unreplaced};
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs::{self, Epochs};
use crate::storage::error::StorageError;
use crate::storage::image::ImageSource;
use crate::storage::log::Position;
use crate::storage::log::format::{RECORD_HEADER_LEN, put_u32, put_u64, record_crc, record_field, segment_name};
use crate::storage::log::scan::{Record, Records};
use crate::storage::recovery::{self, Applied, Progress};
use crate::storage::{UnrepairedLog, engine};
use crate::tree::Tree;

/// The settings of [`repair`].
#[derive(Clone, Debug)]
pub struct RepairOptions {
    /// How the server recovers.
    pub recovery: recovery::Options,
    /// How the server writes its log.
    pub log: engine::Options,
    /// Whether to give up the records from the first gap that cannot be filled, and any after an unreadable end.
    pub accepts_loss: bool,
    /// Two random numbers, for the ids of new logs.
    pub log_ids: [u64; 2],
}

/// A gap that a repair has filled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filled {
    /// The zxid before the gap.
    pub after: Zxid,
    /// The last zxid in the gap.
    pub through: Zxid,
    /// The name of the copy that had its records.
    pub source: String,
}

/// The result of [`repair`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The last zxid of the data.
    pub last: Zxid,
    /// The last zxid of which the damaged files had evidence. If it is above `last`, records were given up.
    pub evident: Zxid,
    /// Whether the data is proven to have all acknowledged writes. Otherwise a member is `recovering`.
    pub is_whole: bool,
    /// The gaps, in the order of the log.
    pub filled: Vec<Filled>,
    /// How often the tree's digest differed from the one in a record.
    pub digest_mismatches: u64,
}

/// Why a repair has failed. Only [`RepairError::Storage`] can occur after the directory has changed.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum RepairError {
    /// The disk has failed, or the directory has a problem that is no damage.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// No copy has the records of a gap.
    #[error("the log lacks the transactions after {after} through {through}{}", reasons.concat())]
    Gap {
        /// The last zxid that could be recovered.
        after: Zxid,
        /// The last zxid of the gap.
        through: Zxid,
        /// For each copy, a clause that says why it does not fill the gap.
        reasons: Vec<String>,
    },
    /// The log may have had more records than can be proven.
    #[error("the log is intact through {last}, but its end is damaged or missing, and may have had later transactions")]
    UnknownEnd {
        /// The last zxid that could be recovered.
        last: Zxid,
    },
    /// There is no valid snapshot, and the beginning of the log is gone.
    #[error("no snapshot is intact, and the log does not begin with the first transaction")]
    NoBeginning,
    /// The member has taken a leader's state since the damage.
    #[error("this member has already taken a leader's data, and needs no repair")]
    Overtaken,
}

impl From<DiskError> for RepairError {
    fn from(error: DiskError) -> Self {
        Self::Storage(error.into())
    }
}

/// Repairs the directory of a stopped server. Returns `None` if it needs no repair.
///
/// # Errors
/// See [`RepairError`]. After a crash, the directory has no or all of the repaired data, and the call can be repeated.
pub fn repair(
    disk: &mut dyn Disk,
    sources: &mut [Box<dyn Source + '_>],
    options: &RepairOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<Option<Repaired>, RepairError> {
    let is_member = options.recovery.is_member;
    let log = match recovery::recover(disk, &options.recovery, progress) {
        Ok(found) if !found.epochs.has_damaged_files() => return Ok(None),
        Ok(found) if found.epochs.current > Epoch(0) => return Err(RepairError::Overtaken),
        Ok(found) => Some(found.log),
        Err(error) if is_damage(disk, &error)? => None,
        Err(error) => return Err(error.into()),
    };
    if is_pending(disk) {
        set_aside(disk, is_member)?;
    }
    let is_aside = match is_member {
        true => saved_epochs(disk)?.is_some_and(|saved| saved.has_damaged_files()),
        false => is_unreplaced(disk)?,
    };
    let remains = Remains::read(disk, if is_aside { SUFFIX } else { "" })?;
    let (Applied { mut tree, sessions, .. }, repaired) = rebuild(disk, &remains, sources, options, progress)?;
    // What a leader has sent to a member since may be damaged too.
    if log.is_none() && (!is_aside || is_member) {
        set_aside(disk, is_member)?;
    }
    let log = log.map_or_else(|| UnrepairedLog::reread(disk, Zxid::ZERO), Ok)?;
    let source = ImageSource::new(tree.create_version(), sessions.into_iter().collect());
    drop(tree);
    install_state(disk, source, &log, options.log.clone(), options.log_ids, &mut || {})??;
    if is_member {
        restore_epochs(disk, &repaired)?;
    }
    Ok(Some(repaired))
}

/// Returns a member to its state before the damage. It keeps the promises that it has made since.
fn restore_epochs(disk: &mut dyn Disk, repaired: &Repaired) -> Result<(), StorageError> {
    let saved = epochs::read(disk, Zxid::ZERO)?.epochs;
    let before = copied_epochs(disk, EPOCHS_NAME).unwrap_or_else(|| Epochs::default().after_loss(Zxid::ZERO));
    let before = if repaired.is_whole { before } else { before.after_loss(repaired.last) };
    let Epochs { accepted, configuration, voters, .. } = saved;
    epochs::overwrite_marked(disk, &Epochs { accepted, configuration, voters, damaged_through: Zxid::ZERO, ..before })
}

/// Builds the state in memory.
fn rebuild(
    disk: &mut dyn Disk,
    remains: &Remains,
    sources: &mut [Box<dyn Source + '_>],
    options: &RepairOptions,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Applied, Repaired), RepairError> {
    let mut snapshots = remains.snapshots.iter();
    let loaded =
        snapshots.find_map(|(zxid, name)| recovery::load_named(disk, name, *zxid, &options.recovery, progress).ok());
    let (tree, sessions) = loaded.unwrap_or_else(|| (Tree::new(options.recovery.tree), BTreeMap::new()));
    let mut rebuild = Rebuild { applied: Applied::new(tree, sessions), sources, filled: Vec::new() };
    let replayed = rebuild.replay(disk, remains, progress);
    let (last, (evident, ending)) = (rebuild.last(), remains.end(disk)?);
    let is_whole = replayed.is_ok() && ending == Ending::Intact;
    match replayed {
        Err(error @ RepairError::Storage(_)) => return Err(error),
        Err(_) if last == Zxid::ZERO && (options.accepts_loss || !remains.snapshots.is_empty()) => {
            return Err(RepairError::NoBeginning);
        }
        _ if options.accepts_loss => {}
        Err(error) => return Err(error),
        // A leader gives a member what the marker has missed. A standalone server must not overlook any sign of it.
        Ok(()) if ending == Ending::Marked && (options.recovery.is_member || !rebuild.has_later_record()) => {}
        Ok(()) if is_whole => {}
        Ok(()) => return Err(RepairError::UnknownEnd { last }),
    }
    let Rebuild { applied, filled, .. } = rebuild;
    let digest_mismatches = applied.digest_mismatches.0;
    Ok((applied, Repaired { last, evident, is_whole, filled, digest_mismatches }))
}

struct Rebuild<'a, 'b> {
    applied: Applied,
    sources: &'a mut [Box<dyn Source + 'b>],
    filled: Vec<Filled>,
}

impl Rebuild<'_, '_> {
    fn last(&self) -> Zxid {
        self.applied.tree.view().zxid()
    }

    /// Applies the log after the snapshot, up to the first gap that cannot be filled.
    fn replay(
        &mut self,
        disk: &mut dyn Disk,
        remains: &Remains,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<(), RepairError> {
        let (base, log_id) = (self.last(), remains.log_id.ok_or(RepairError::NoBeginning)?);
        let spans = remains.spans_after(disk, base)?;
        let start = spans.iter().rposition(|span| span.before.zxid <= base);
        let mut at = start.map_or_else(|| Position::start(log_id, base), |start| spans[start].before);
        let (mut reader, last_segment) = (SpanReader::default(), spans.last().map_or(0, |span| span.after.sequence));
        for &span in &spans[start.unwrap_or(0)..] {
            self.fill(at, span.before)?;
            match reader.frame(disk, remains, span)? {
                Some(frame) => frame.records().try_for_each(|record| self.apply(record, span.before))?,
                None => self.fill(span.before, span.after)?,
            }
            at = span.after;
            let segments_left = (last_segment - at.sequence) as usize;
            progress(Progress::Log { zxid: at.zxid, transactions: self.applied.transactions, segments_left });
        }
        Ok(())
    }

    /// Applies the records between two positions, from the first copy whose records connect them.
    fn fill(&mut self, from: Position, to: Position) -> Result<(), RepairError> {
        if (from.zxid, from.chain) == (to.zxid, to.chain) || to.zxid <= self.last() && from.zxid < to.zxid {
            return Ok(());
        }
        let mut reasons = Vec::new();
        for index in 0..self.sources.len() {
            let source = &mut *self.sources[index];
            match fetch(source, from, to) {
                Ok(records) => {
                    self.filled.push(Filled { after: from.zxid, through: to.zxid, source: source.name().to_owned() });
                    return Ok(Records::new(&records, 0, false).try_for_each(|record| self.apply(record, from))?);
                }
                Err(reason) => reasons.push(format!("; {}: {reason}", source.name())),
            }
        }
        Err(RepairError::Gap { after: self.last(), through: to.zxid, reasons })
    }

    /// Applies a record that follows `place` in the log, unless the snapshot contains it.
    fn apply(&mut self, record: Record<'_>, place: Position) -> Result<(), StorageError> {
        if record.zxid <= self.last() {
            return Ok(());
        }
        let unusable = |what| StorageError::Unusable {
            file: segment_name(place.sequence),
            offset: place.offset,
            zxid: record.zxid,
            what,
        };
        self.applied.record(record.zxid, record.payload).map_err(unusable)
    }

    fn has_later_record(&mut self) -> bool {
        let (last, mut is_found) = (self.last(), false);
        for source in self.sources.iter_mut() {
            // A copy that cannot be read shows nothing.
            let _ = source.read(last, &mut |_, _| {
                is_found = true;
                false
            });
        }
        is_found
    }
}

/// Returns the records of `source` between two positions, in the log's format. Fails unless their chain connects them.
fn fetch(source: &mut dyn Source, from: Position, to: Position) -> Result<Vec<u8>, String> {
    let (mut records, mut chain, mut last) = (Vec::new(), from.chain, from.zxid);
    source.read(from.zxid, &mut |zxid, payload| {
        if zxid <= to.zxid {
            let mut header = [0; RECORD_HEADER_LEN];
            put_u32(&mut header, record_field::LEN, payload.len() as u32);
            put_u64(&mut header, record_field::ZXID, zxid.0.cast_unsigned());
            let start = records.len();
            records.extend_from_slice(&header);
            records.extend_from_slice(payload);
            (chain, last) = (record_crc(chain, &records[start..]), zxid);
        }
        zxid < to.zxid
    })?;
    match (last == to.zxid, chain == to.chain) {
        (true, true) => Ok(records),
        (true, false) => Err("its transactions are incomplete or different".to_owned()),
        (false, _) => Err(format!("it does not have {}", to.zxid)),
    }
}
