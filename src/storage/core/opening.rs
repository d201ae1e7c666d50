//! Opens a data directory for writing: syncs the recovered files and removes incomplete files left by a crash.

use std::collections::VecDeque;

use super::cut::begin_behind_snapshot;
use super::kept::{Kept, is_kept, set_aside};
use super::purge::{Purge, is_purged};
use super::segments::{Next, Segment};
use super::{LogCore, Options, sync_now};
use crate::ids::Zxid;
use crate::storage::disk::{Disk, DiskError};
use crate::storage::epochs;
use crate::storage::error::StorageError;
use crate::storage::log::LogTail;
use crate::storage::log::format::{NEW_NAME, Position, segment_name, segment_sequence};
use crate::storage::log::marker::{MARKER_LEN, MARKER_NAME};
use crate::storage::snapshot::format::{
    damaged_name, installed_name, installed_zxid, is_damaged, is_temporary, snapshot_name, snapshot_zxid,
};

impl LogCore {
    /// Takes over a directory after a successful recovery that returned `tail`. `log_id` is used only for a new log,
    /// and must then be random.
    ///
    /// On return, all recovered data is durable and may be served. Incomplete files of the previous run are removed.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn open(disk: &mut dyn Disk, options: Options, tail: &LogTail, log_id: u64) -> Result<Self, StorageError> {
        // The directory entries that recovery read may not be durable. Sync them before removing the files they make
        // obsolete.
        disk.sync_directory()?;
        let options = options.checked();
        if tail.behind_snapshot.is_some() {
            if let Some(epochs) = tail.epochs_unsaved {
                // Save first: once the new segment exists, the next start cannot detect that data was lost.
                epochs::save(disk, epochs.into())?;
            }
            let tail = begin_behind_snapshot(disk, tail, &options)?;
            return Self::open(disk, options, &tail, log_id);
        }
        let log_id = tail.log_id.unwrap_or(log_id);
        let end = match tail.log_id {
            Some(_) => tail.end,
            None => Position::start(log_id, tail.end.zxid),
        };
        let mut snapshots = Vec::new();
        let mut marker_exists = false;
        let (mut leftovers, mut void) = (Vec::new(), Vec::new());
        let oldest = tail.segments.first().map_or(0, |&(sequence, _)| sequence);
        for entry in disk.list()? {
            let installed = installed_zxid(&entry.name);
            if installed.is_some() && installed == tail.installed {
                // A crash came after the new log was created and before this snapshot was renamed.
                continue;
            }
            let half_made = is_temporary(&entry.name)
                || is_purged(&entry.name)
                || installed.is_some()
                || entry.name == NEW_NAME
                || (entry.name == MARKER_NAME && entry.len != MARKER_LEN as u64);
            let damaged = snapshot_zxid(&entry.name).filter(|zxid| tail.damaged.contains(zxid));
            if half_made || tail.stale.contains(&entry.name) && entry.name == MARKER_NAME {
                disk.remove(&entry.name)?;
            } else if tail.stale.contains(&entry.name) {
                void.push(entry);
            } else if let Some(zxid) = damaged {
                // The snapshot is not needed and must not count as retained. The new name tells the next start, which
                // may never read the file.
                match disk.rename(&entry.name, &damaged_name(zxid)) {
                    Ok(()) => leftovers.push(damaged_name(zxid)),
                    // No space even for a rename, so only this run knows about the corruption.
                    Err(DiskError::Full { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            } else {
                snapshots.extend(snapshot_zxid(&entry.name));
                marker_exists |= entry.name == MARKER_NAME;
                let is_orphan = segment_sequence(&entry.name).is_some_and(|sequence| sequence < oldest);
                leftovers.extend((is_orphan || is_damaged(&entry.name)).then_some(entry.name));
            }
        }
        set_aside(disk, &void, tail.log_id)?;
        let kept = disk.list()?.into_iter().map(|entry| entry.name).filter(|name| is_kept(name)).collect();
        if let Some(zxid) = tail.installed {
            // Rename last, because an obsolete snapshot of the old log may have had the same name.
            disk.rename(&installed_name(zxid), &snapshot_name(zxid))?;
            snapshots.push(zxid);
        }
        if let Some(epochs) = tail.epochs_unsaved {
            match epochs::save(disk, epochs.into()) {
                Ok(()) => {}
                // The next start derives the same epochs if the existing files are durable. They must be, because the
                // log may still have space for transactions of that epoch.
                Err(StorageError::Disk(DiskError::Full { .. })) => epochs::sync(disk)?,
                Err(error) => return Err(error),
            }
        }
        snapshots.sort_unstable();
        let mut next = Next::Absent;
        if let Some((sequence, len)) = tail.prepared {
            let name = segment_name(sequence);
            if (options.segment_len_min()..=options.segment_len).contains(&len) {
                let segment = Segment::found(disk.open(&name)?, sequence, len, false);
                sync_now(disk, segment.file)?;
                next = Next::Ready(segment);
            } else {
                disk.remove(&name)?;
            }
        }
        // A killed process may leave unsynced data that recovery has accepted. Without `force_sync`, this also applies
        // to the second to last segment.
        let mut current = None;
        for &(sequence, _) in tail.segments.iter().rev().take(2) {
            let file = disk.open(&segment_name(sequence))?;
            sync_now(disk, file)?;
            if sequence == end.sequence && tail.goes_on {
                current = Some(Segment::found(file, sequence, disk.len(file)?, true));
            } else {
                disk.close(file);
            }
        }
        disk.sync_directory()?;
        let marked = Position { zxid: Zxid::ZERO, ..Position::start(log_id, Zxid::ZERO) };
        let mut core = Self {
            options,
            log_id,
            queue: VecDeque::new(),
            append: None,
            refused: None,
            copies_on_write: false,
            end,
            durable: end,
            synced: end,
            current,
            next,
            zeros_pay: true,
            retired: Vec::new(),
            segments: tail.segments.clone(),
            background: None,
            slices: 0,
            is_turn_due: false,
            consumed: 0,
            records: 0,
            room_told: (0, false),
            tell_room: true,
            full: false,
            retry_full: true,
            marker_file: None,
            marker_exists,
            marker_counter: tail.marker_counter,
            marked,
            mark_now: None,
            appended_since_tick: false,
            has_rested: false,
            controls: VecDeque::new(),
            snapshot_waiting: None,
            snapshot: None,
            owed: 0,
            kept: Kept::found(kept, &snapshots),
            snapshots,
            purge: Purge::behind(leftovers),
            now: None,
            appended_at: None,
            background_at: None,
            reports: VecDeque::new(),
            spare: Vec::new(),
            zeros: None,
            closing: false,
            ended: false,
        };
        core.report_room();
        Ok(core)
    }
}
