//! Commands, reports and options of the log core.

use std::fmt;
use std::time::Duration;

use crate::ids::Zxid;
use crate::storage::disk::{BLOCK_LEN, Took};
use crate::storage::epochs::EpochChange;
use crate::storage::error::StorageError;
use crate::storage::log::Batch;
use crate::storage::log::format::{FrameLayout, RECORD_HEADER_LEN, SEGMENT_HEADER_LEN, SEGMENT_LEN_MAX};
use crate::storage::snapshot::{SnapshotDone, SnapshotFrame, SnapshotInfo, SnapshotSource};

/// The hard limit on record length, regardless of the options. Two such records fit into the longest segment.
pub const RECORD_LEN_MAX: usize = 500 << 20;

/// The maximum total size, in bytes, of the segments that are kept only for other servers ([`Command::Keep`]). Segments
/// that local snapshots need do not count toward this limit.
pub const KEPT_BYTES_MAX: u64 = 16 << 30;

/// Options of the log core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Length of a new segment in bytes (`preAllocSize`).
    pub segment_len: u64,
    /// Maximum length of a record's payload, in bytes.
    pub record_len_max: usize,
    /// Whether a batch is acknowledged only when it would survive a power failure (`forceSync`).
    ///
    /// If `force_sync` is off, a power failure may lose the most recent acknowledged writes. A killed process loses
    /// nothing with either setting.
    ///
    /// Recovery then ends the log before the first write that is missing.
    pub force_sync: bool,
    /// The number of snapshots to keep (`autopurge.snapRetainCount`), or 0 to keep all. The log after the oldest kept
    /// snapshot is kept too.
    pub snapshots_retained: usize,
    /// Whether a purge also keeps as much log as a plain snapshot is long. A returning learner then gets a DIFF
    /// whenever that is the shorter way. A lack of disk space ends this until the next snapshot.
    pub keeps_log_for_learners: bool,
    /// Every segment is sized for records with a payload of this many bytes. A longer record gets a longer segment when it
    /// arrives. So a high `record_len_max` alone takes no space.
    pub usual_record_len: usize,
    /// The bytes that even the shortest segment has besides such a record. Segments are short when disk space is low.
    pub reserve: u64,
    /// The time between two passes of the scrub, or `None` to turn it off. The scrub needs ticks and the time.
    pub scrub_interval: Option<Duration>,
}

/// The length of a new segment is at most the free space divided by this number, because a purge frees only whole
/// segments. However, a segment is never shorter than the minimum segment length.
const FREE_SPACE_PARTS: u64 = 16;

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_len: 64 << 20,
            record_len_max: 8 << 20,
            force_sync: true,
            snapshots_retained: 3,
            keeps_log_for_learners: false,
            usual_record_len: usize::MAX,
            reserve: 0,
            scrub_interval: None,
        }
    }
}

impl Options {
    /// Clamps the segment length and the maximum record length, so that a segment can hold two of the records that it is
    /// sized for. A segment is at most [`SEGMENT_LEN_MAX`] bytes long, which in turn limits a record to
    /// [`RECORD_LEN_MAX`].
    #[must_use]
    pub fn checked(mut self) -> Self {
        self.record_len_max = self.record_len_max.min(RECORD_LEN_MAX);
        let least = self.segment_len_min();
        self.segment_len = least.max(self.segment_len).min(SEGMENT_LEN_MAX).next_multiple_of(BLOCK_LEN as u64);
        self
    }

    /// The minimum length of a segment, in bytes.
    pub fn segment_len_min(&self) -> u64 {
        let two_records = SEGMENT_HEADER_LEN + 2 * self.record_frame_len() + 4 * BLOCK_LEN;
        (two_records as u64 + self.reserve).next_multiple_of(BLOCK_LEN as u64)
    }

    /// Length of a new segment on a disk with `free` bytes available.
    pub(super) fn segment_len_within(&self, free: u64) -> u64 {
        let share = free / FREE_SPACE_PARTS / BLOCK_LEN as u64 * BLOCK_LEN as u64;
        share.clamp(self.segment_len_min(), self.segment_len)
    }

    /// The maximum [`Batch::cost`] for which the log grants space in advance, if its segments have their full length. A
    /// batch within the limit may have to wait for space, but gets it eventually, no matter how full the existing
    /// segments are.
    pub fn batch_cost_max(&self) -> u64 {
        self.segment_len - SEGMENT_HEADER_LEN as u64 - self.waste_max()
    }

    /// Length of a frame with the longest record that a segment is sized for.
    fn record_frame_len(&self) -> usize {
        FrameLayout::of(self.record_len() + RECORD_HEADER_LEN).len
    }

    pub(super) fn record_len(&self) -> usize {
        self.usual_record_len.min(self.record_len_max)
    }

    /// The maximum number of bytes that can be wasted at the end of a segment. Waste has two causes. The next record
    /// may not fit into the remaining space. Also, a batch that is split across two segments needs a second frame
    /// header.
    ///
    /// This bound assumes that no record is longer than `usual_record_len`. A
    /// longer record may waste more space. Later batches may then have to wait until one more segment is allocated.
    pub(super) fn waste_max(&self) -> u64 {
        (self.record_frame_len() + 2 * BLOCK_LEN) as u64
    }
}

/// The files that the archiver still needs. The default holds nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// The records after this zxid.
    pub after: Zxid,
    /// The limit on the segments that stay only for this reason, in bytes. Beyond it, the oldest ones are purged.
    pub bytes_max: u64,
    /// The first snapshot at or after this zxid.
    pub snapshot: Option<Zxid>,
}

/// What the log core has decided about the room on its volume. All numbers are bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// The caller keeps a running total of the [`Batch::cost`] of the batches that it admits to the log. The total starts
    /// when the log core is opened, and must not exceed this limit. The exception is a record that is longer than
    /// `record_len`. It waits in the log's queue until it has a segment.
    ///
    /// Normally the limit only grows. It can decrease after [`Report::Truncated`], [`Report::Installed`] and
    /// [`Report::InstallFailed`], or if a write to preallocated blocks ran out of space. Even after a decrease, the
    /// caller may still append the batches that it has already admitted.
    pub admit_through: u64,
    /// Whether that limit will grow.
    pub state: RoomState,
    /// What the log can still take without a snapshot, while the retained snapshots stay.
    pub spare: u64,
    /// The same for the volume of the snapshots, which may be another one.
    pub spare_for_snapshots: u64,
    /// A snapshot is due before the log since the last one exceeds this. With 0, it is due at once.
    pub interval: u64,
    /// The longest snapshot that fits, or 0 if the next one does not.
    pub snapshot_room: u64,
    /// The length that is assumed for the next snapshot ([`Command::Estimate`]). `None` if purging is off.
    pub snapshot_len: Option<u64>,
    /// While the state is not [`RoomState::Full`], the log soon grants a record of `record_len` and `reserve` besides.
    pub record_len: usize,
    /// See `record_len`. On a full disk, the default lasts for about 500 sessions, or as many refused writes.
    pub reserve: u64,
}

/// Whether the log can grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RoomState {
    /// It can, at the latest after a purge.
    #[default]
    Ok,
    /// It can after a snapshot, which fits. For a caller that cannot take one, the disk is full.
    AwaitsSnapshot,
    /// It cannot until somebody else frees space.
    Full,
}

impl Room {
    /// The report of a server's log on a volume without limits, before it has granted anything.
    pub const UNLIMITED: Self = Self {
        admit_through: 0,
        state: RoomState::Ok,
        spare: u64::MAX,
        spare_for_snapshots: u64::MAX,
        interval: u64::MAX,
        snapshot_room: u64::MAX,
        snapshot_len: None,
        record_len: 2 << 20,
        reserve: 4 << 20,
    };
}

/// A part of the leader's snapshot that has arrived.
#[derive(Debug)]
pub enum Staged {
    /// Begins a snapshot.
    Header {
        /// The id that [`Command::Install`] will give.
        log_id: u64,
        /// What the leader says about it.
        info: SnapshotInfo,
    },
    /// Its next frame.
    Records(SnapshotFrame),
}

/// A request to the log core.
pub enum Command {
    /// Append the batch. [`Report::Durable`] confirms it. Zxids must increase from batch to batch.
    Append(Batch),
    /// Write this version of the tree as a snapshot. The result is [`Report::SnapshotDone`] or
    /// [`Report::SnapshotFailed`].
    Snapshot(Box<dyn SnapshotSource>),
    /// The caller's newest state, in answer to [`Report::SnapshotNeeded`] or before [`Command::Close`]. It may contain
    /// uncommitted transactions, but all of them must have been appended. The log core writes it only if it replaces
    /// an overwritten file, and reports neither [`Report::SnapshotDone`] nor [`Report::SnapshotFailed`].
    EmergencySnapshot(Box<dyn SnapshotSource>),
    /// Remove all log records whose zxid is above `to`. This command runs after all earlier appends. It cancels a
    /// snapshot in progress, without a report.
    ///
    /// The caller must wait for [`Report::Truncated`] before it appends again. The new records must have higher zxids
    /// than the last remaining record. Use [`crate::storage::recovery::reload`] to get the resulting state.
    Truncate {
        /// The truncation removes every record with a higher zxid than this one.
        to: Zxid,
    },
    /// Save the epochs. This command runs after all earlier appends, so the history becomes durable before the epochs
    /// do (ZOOKEEPER-4643). [`Report::EpochsSaved`] confirms the save.
    SaveEpochs(EpochChange),
    /// Write a part of the next [`Command::Install`] in advance. It changes no result, and has no report.
    Stage(Staged),
    /// Replace the whole state with a snapshot from the leader, and start a new log after that snapshot. The caller
    /// must wait for [`Report::Installed`] or [`Report::InstallFailed`] before it appends again. If the log core is
    /// writing a snapshot of its own, it cancels that snapshot without a report.
    Install {
        /// The snapshot.
        source: Box<dyn SnapshotSource>,
        /// The id of the new log. Must be random.
        log_id: u64,
    },
    /// Other servers may still need the log records that follow this zxid. Keep those records, even if no local
    /// snapshot needs them. `None` cancels this request.
    ///
    /// The log core keeps at most [`KEPT_BYTES_MAX`] bytes for other servers, and only while the volume has room.
    Keep(Option<Zxid>),
    /// Find the size of the log after this zxid. The answer is [`Report::Measured`].
    Measure(Zxid),
    /// The caller has dropped its tree. Cancels a [`Command::Snapshot`] that still reads the tree, without a report.
    /// Also stops the scrub, whose repair needs the tree. [`Command::Truncate`] or [`Command::Install`] must follow.
    Unload,
    /// A snapshot of the caller's tree would have about this many bytes.
    Estimate(u64),
    /// Keep files for the archiver, while the volume has room. This replaces the previous hold.
    Hold(Hold),
    /// A periodic tick, roughly every 100 ms. The core checks for free space and for lost files. If the log is idle,
    /// the core also writes the marker, which records how far the log is durable.
    Tick,
    /// Finish writing the accepted batches, record the log's last durable zxid in `log.marker`, then send
    /// [`Report::Closed`]. A snapshot in progress is canceled.
    Close,
}

/// A result or event from the log core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// Everything up to and including this transaction is durable (or, without `force_sync`, written).
    Durable {
        /// The last durable transaction.
        through: Zxid,
        /// How long the disk took to write the frame whose last record is `through`.
        took: Took,
    },
    /// The disk's bandwidth has limited the appends lately. That holds for [`DISK_LIMIT_HOLDS`](super::DISK_LIMIT_HOLDS).
    AtDiskLimit,
    /// Tells the caller how much log space it may use, and when to take a snapshot.
    Room(Room),
    /// The answer to [`Command::Measure`].
    Measured {
        /// The zxid in the command.
        after: Zxid,
        /// About how many bytes of the log follow that zxid. `None` if the log does not reach back so far.
        bytes: Option<u64>,
    },
    /// A snapshot is complete and durable.
    SnapshotDone(SnapshotDone),
    /// A snapshot failed and its file was removed. The log continues.
    SnapshotFailed {
        /// The zxid of the failed snapshot.
        zxid: Zxid,
        /// The cause.
        error: StorageError,
    },
    /// The log is durably truncated, or there was nothing to truncate. All log space that was granted earlier is now
    /// void. So the caller must reset two values to zero: the total cost of its admitted batches, and its copy of
    /// `admit_through`. It must not append until the next [`Report::Room`] grants new space.
    Truncated {
        /// The last record that remains in the log.
        through: Zxid,
    },
    /// The log cannot be truncated, because the disk is full or the history before `to` is not available. The log is
    /// unchanged. This server must get a snapshot from the leader instead.
    TruncateImpossible {
        /// The requested truncation point.
        to: Zxid,
        /// Why the log cannot be truncated.
        error: StorageError,
    },
    /// A leader's snapshot has replaced the local state, and the old state's files are kept for the operator. Their
    /// names now end with [`super::KEPT_SUFFIX`]. This report precedes [`Report::Installed`].
    Kept {
        /// The names of the kept files.
        files: Vec<String>,
    },
    /// The epochs are durable.
    EpochsSaved,
    /// There is no space to save the epochs. The previous epochs still apply, so the server must not acknowledge the
    /// new ones.
    EpochsFailed {
        /// The cause.
        error: StorageError,
    },
    /// The snapshot is durable and has replaced the whole state. As after [`Report::Truncated`], all log space that was
    /// granted earlier is void. So the caller must reset two values to zero: the total cost of its admitted batches,
    /// and its copy of `admit_through`.
    Installed {
        /// The snapshot's zxid. The log continues after it.
        zxid: Zxid,
    },
    /// There is no space to install the snapshot, so the server keeps its old state. The accounting of log space
    /// continues without a reset, but the next [`Report::Room`] may grant less space than the previous one.
    InstallFailed {
        /// The snapshot's zxid.
        zxid: Zxid,
        /// The cause.
        error: StorageError,
    },
    /// Old files were removed.
    Purged {
        /// The names of the removed files.
        files: Vec<String>,
    },
    /// The volume is too small for the retained snapshots, so the oldest one is purged.
    GivingUp {
        /// The number of snapshots that stay.
        left: usize,
    },
    /// Another program has removed or changed files that recovery needs.
    Files(FileEvent),
    /// News from the scrub. The caller need not act on it.
    Scrub(ScrubEvent),
    /// A file was overwritten, and only the caller's memory has its data. Nothing is acknowledged until the caller
    /// sends [`Command::EmergencySnapshot`] with a state that is new enough. Every tick repeats this report.
    SnapshotNeeded,
    /// Fatal storage error. Nothing is acknowledged after this report.
    Failed(StorageError),
    /// All admitted batches are durable, and the core has stopped.
    Closed,
}

/// A step from the loss of files to their restoration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEvent {
    /// Nothing is acknowledged from now until [`FileEvent::Restored`].
    Lost {
        /// The name of each file, and what has happened to it. The scrub reports its own findings instead.
        files: Vec<(String, Loss)>,
    },
    /// The files cannot be restored yet. Every tick tries again, without a further report.
    RestoreFailed {
        /// The cause.
        error: StorageError,
    },
    /// All data is durable again.
    Restored,
}

/// What the scrub has found or done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubEvent {
    /// A file is damaged. If recovery needs it, [`FileEvent::Lost`] follows.
    Damaged {
        /// The file, the offset and the problem.
        error: StorageError,
    },
    /// Nothing depends on a damaged file any more.
    Repaired {
        /// Its former name.
        file: String,
    },
    /// A file could not be opened, and is left out this time.
    Skipped {
        /// The cause.
        error: StorageError,
    },
    /// A pass is complete.
    Finished {
        /// The bytes that it has read.
        bytes: u64,
    },
}

/// What another program has done to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The file was deleted or renamed.
    Deleted,
    /// Its name now belongs to another file.
    Replaced,
    /// Its length or modification time has changed.
    Overwritten,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deleted => "deleted or renamed",
            Self::Replaced => "replaced",
            Self::Overwritten => "modified",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::log::format::batch_cost;

    /// Otherwise such a record would block all later writes forever.
    #[test]
    fn the_usual_record_is_eventually_admitted_and_a_high_limit_makes_no_segment_longer() {
        let (usual, besides) = (2 << 20, 4 << 20);
        for record_len_max in [1 << 10, 8 << 20, (8 << 20) + 1, 40_000_000, RECORD_LEN_MAX, usize::MAX] {
            for segment_len in [0, 4 << 20, 16 << 20, 64 << 20, 1 << 30, u64::MAX] {
                let options = Options { segment_len, record_len_max, ..Options::default() };
                let options = Options { usual_record_len: usual, reserve: besides, ..options }.checked();
                let shortest = Options { segment_len: options.segment_len_within(0), ..options.clone() };
                let cost = batch_cost(usual.min(record_len_max) + RECORD_HEADER_LEN);
                assert!(cost + besides <= shortest.batch_cost_max(), "{cost}: {options:?}");
                assert!(options.segment_len <= segment_len.clamp(9 << 20, SEGMENT_LEN_MAX), "{options:?}");
            }
        }
    }
}
