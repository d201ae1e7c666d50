//! Reads one history in order, from an archive or from a server's files, and goes on where it has stopped.
//!
//! It passes each transaction on exactly once. Where it cannot, as at a gap or after a restore, it fails.

mod tail;

use std::sync::Arc;
use std::time::{Duration, Instant};

use thiserror::Error;
use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::archive::{self, ArchiveError, Loaded, Store, Target, Timeline};
use zoo_core::time::WallTime;
use zoo_core::tree::Tree;
use zoo_core::wire::jute::DecodeError;
use zoo_core::wire::txn::TxnRecord;
use zoo_runtime::os::clock;

pub(super) use self::tail::Tail;
use super::common;
use super::server_folders::{Files, Folders, unreadable};
use crate::cli::EXIT_FAILED;
use crate::cli::failure::Failure;
use crate::common::past;
use crate::common::progress::ProgressLine;
use crate::store::Location;

/// How far back a command looks in an archive by default, in milliseconds.
const DAY_MS: i64 = 86_400_000;
/// How often an idle archive is listed, to notice a restore. A bucket charges for each listing.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// Why the history cannot be read on.
#[derive(Debug, Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Files(#[from] StorageError),
    #[error("the archive has a gap after {0}, so changes are missing")]
    Gap(Zxid),
    #[error("this history ends at {at}, because timeline {later} has begun, as after a restore")]
    NewTimeline { at: Zxid, later: u32 },
    #[error("the server's files have no state at {wanted}; they reach from {first} to {last}")]
    NoState { wanted: Zxid, first: Zxid, last: Zxid },
    #[error("the server's log has a gap: it was purged up to {reach}, and the changes after {at} are missing")]
    Purged { at: Zxid, reach: Zxid },
    #[error("the server's log has a gap after {at}: a restore or a leader's snapshot has replaced its data at {reach}")]
    Replaced { at: Zxid, reach: Zxid },
    #[error("the server's log no longer has {0}, as after a restore or a discard")]
    WentBack(Zxid),
    #[error("this member has diverged from its ensemble, as after a restore of the others")]
    Diverged,
    #[error("transaction {0} cannot be decoded: {1}")]
    Undecodable(Zxid, DecodeError),
}

impl ReadError {
    pub(super) fn failure(&self, location: &Location) -> Failure {
        let advice = match self {
            Self::Archive(error) => error.advice(),
            Self::Files(error) => return unreadable(location, error),
            Self::Gap(_) => {
                "try a member's files, or begin after the gap with --since; `zoo-server backup list` shows it"
            }
            Self::NewTimeline { .. } => "`zoo-server backup history` shows what the restore has changed",
            Self::NoState { .. } => {
                "check the zxid. If a purge has removed that state, try another member's files, or an archive"
            }
            Self::Purged { .. } | Self::Replaced { .. } | Self::WentBack(_) | Self::Diverged => {
                "unless there was a restore, continue with --after-zxid from another member's files, or from an archive"
            }
            Self::Undecodable(..) => "check with `zoo-server backup verify` or `zoo-server log verify`",
        };
        Failure::new(EXIT_FAILED, self, Some(location), Some(advice))
    }
}

/// Where to begin.
#[derive(Clone, Copy)]
pub(super) enum Start {
    After(Zxid),
    /// At this time or earlier, if the source reaches that far. For the default, see [`default_since`].
    Since(Option<WallTime>),
}

/// The time from which a command reads an archive, unless the operator names one. It reads all of a server's files.
pub(super) fn default_since(timeline: &Timeline, until: Option<WallTime>) -> WallTime {
    // The last transaction may have come from a clock that was ahead.
    let end = timeline.end().time.min(clock::wall());
    WallTime(until.map_or(end, |until| until.min(end)).0.saturating_sub(DAY_MS))
}

/// The timeline with this `number`, or else the last one.
pub(super) fn timeline(store: &dyn Store, numbers: &[u32], number: Option<u32>) -> Result<Timeline, ArchiveError> {
    let number = number.or_else(|| numbers.last().copied());
    Timeline::read(store, number.ok_or_else(|| ArchiveError::OutOfReach("the archive has no data yet".to_owned()))?)
}

/// A reader, and the state before its first transaction.
pub(super) struct Opened {
    pub(super) reader: Reader,
    pub(super) tree: Tree,
    /// The time of that state, if the source has it.
    pub(super) time: Option<WallTime>,
    /// The time that the [`Start`] stands for.
    pub(super) since: Option<WallTime>,
}

pub(super) struct Reader {
    /// The last transaction that was passed on.
    at: Zxid,
    log: Log,
}

enum Log {
    Archive {
        store: Arc<dyn Store>,
        timeline: Box<Timeline>,
        checked: Option<Instant>,
    },
    /// The first read takes the files that the state came from.
    Files(Folders, Option<Box<Files>>),
    Tail(Box<Tail>, Option<Box<Files>>),
}

impl Reader {
    pub(super) fn of_archive(store: Arc<dyn Store>, number: Option<u32>, start: Start) -> Result<Opened, ReadError> {
        let (number, zxid, since) = match start {
            Start::After(zxid) => (number, zxid, None),
            Start::Since(since) => {
                let timeline = timeline(&*store, &archive::timelines(&*store)?, number)?;
                let spans = timeline.spans(&*store)?;
                let mut firsts = spans.iter().filter_map(|span| span.from);
                let first = firsts.clone().rfind(|first| since.is_none_or(|since| first.time <= since));
                let first = first.or_else(|| firsts.next()).unwrap_or_default().zxid;
                let since = since.unwrap_or_else(|| default_since(&timeline, None));
                (Some(timeline.number()), first.max(timeline.snapshot_before(&*store, since)?), Some(since))
            }
        };
        let options = past::recovery_options(past::tree_options());
        let loaded = archive::load(&*store, number, Target::Zxid(zxid), &options, &mut past::progress())?;
        Ok(Opened { reader: Self::after(store, &loaded)?, tree: loaded.tree, time: Some(loaded.last.time), since })
    }

    /// Continues a state from an archive.
    pub(super) fn after(store: Arc<dyn Store>, loaded: &Loaded) -> Result<Self, ArchiveError> {
        let timeline = Box::new(Timeline::read(&*store, loaded.timeline)?);
        if timeline.id() != loaded.timeline_id {
            return Err(ArchiveError::Vanished(loaded.timeline));
        }
        Ok(Self { at: loaded.last.zxid, log: Log::Archive { store, timeline, checked: None } })
    }

    /// The last writes in a member's files may be uncommitted.
    pub(super) fn of_files(folders: Folders, start: Start) -> Result<Opened, ReadError> {
        Self::open_files(folders.open(true)?, start, |files| Log::Files(folders, files))
    }

    /// Like [`Self::of_files`], but passes on only committed transactions, and is quick to find the new ones.
    pub(super) fn of_tail(folders: &Folders, tail: Tail, start: Start) -> Result<Opened, ReadError> {
        let files = folders.open(true)?;
        match start {
            Start::After(wanted) if wanted > tail.committed() => {
                Err(ReadError::NoState { wanted, first: files.reach, last: tail.committed() })
            }
            _ => Self::open_files(files, start, |files| Log::Tail(Box::new(tail), files)),
        }
    }

    fn open_files(
        mut files: Files,
        start: Start,
        log: impl FnOnce(Option<Box<Files>>) -> Log,
    ) -> Result<Opened, ReadError> {
        let (tree, since) = match start {
            Start::After(zxid) => (replay_to(&mut files, zxid)?, None),
            Start::Since(since) => (files.oldest_tree()?, since),
        };
        let reader = Self { at: tree.view().zxid(), log: log(Some(Box::new(files))) };
        Ok(Opened { reader, tree, time: None, since })
    }

    pub(super) const fn at(&self) -> Zxid {
        self.at
    }

    /// Passes on the records that the source has got since the last call. After an error, it may be called again.
    pub(super) fn read(&mut self, mut visit: impl FnMut(Zxid, &[u8])) -> Result<(), ReadError> {
        let Self { at, log } = self;
        let from = *at;
        let mut visit = |zxid, payload: &[u8]| {
            *at = zxid;
            visit(zxid, payload);
        };
        match log {
            Log::Archive { store, timeline, checked } => read_archive(&**store, timeline, checked, from, &mut visit),
            Log::Files(folders, held) => {
                let mut files = held.take().map_or_else(|| folders.open(false), |files| Ok(*files))?;
                Ok(files.records(from, visit).map(drop)?)
            }
            Log::Tail(tail, held) => match held.take() {
                Some(files) => tail.read_held(*files, from, &mut visit),
                None => tail.read(from, &mut visit),
            },
        }
    }

    /// Like [`Self::read`], but decodes the records. It must not be called again after [`ReadError::Undecodable`].
    pub(super) fn transactions(&mut self, mut visit: impl FnMut(&TxnRecord<'_>)) -> Result<(), ReadError> {
        let mut decoded = Ok(());
        let read = self.read(|zxid, payload| {
            if decoded.is_ok() {
                decoded =
                    TxnRecord::decode(payload).map(|it| visit(&it)).map_err(|it| ReadError::Undecodable(zxid, it));
            }
        });
        decoded.and(read)
    }
}

fn read_archive(
    store: &dyn Store,
    timeline: &mut Timeline,
    checked: &mut Option<Instant>,
    mut at: Zxid,
    visit: &mut dyn FnMut(Zxid, &[u8]),
) -> Result<(), ReadError> {
    // The listing comes first, so that the records from before a restore are all there.
    let is_due = checked.is_none_or(|checked| checked.elapsed() >= CHECK_PERIOD);
    let numbers = if is_due { archive::timelines(store)? } else { Vec::new() };
    let caught_up = timeline.catch_up(store, at);
    let end = timeline.end().zxid;
    if at < end {
        timeline.check_undisputed(store, end)?;
        timeline.records(store, at, &mut |zxid, payload| {
            at = zxid;
            visit(zxid, payload);
            true
        })?;
    }
    if at < end {
        return Err(ReadError::Gap(at));
    }
    if let Some(later) = numbers.into_iter().find(|number| *number > timeline.number()) {
        return Err(ReadError::NewTimeline { at, later });
    }
    caught_up?;
    if is_due {
        timeline.check_end(store)?;
        timeline.check_undisputed(store, end)?;
        *checked = Some(Instant::now());
    }
    Ok(())
}

/// The state after the transaction `wanted`.
fn replay_to(files: &mut Files, wanted: Zxid) -> Result<Tree, ReadError> {
    let mut tree = files.oldest_tree()?;
    let first = tree.view().zxid();
    let mut progress = ProgressLine::new();
    let last = files.records(first, |zxid, payload| {
        progress.show(|| format!("replaying: at {zxid}"));
        if let Some(Ok(record)) = (zxid <= wanted).then(|| TxnRecord::decode(payload)) {
            tree.apply(&record.header, &record.txn, &mut Vec::new());
            common::reclaim(&mut tree);
        }
    })?;
    if tree.view().zxid() == wanted { Ok(tree) } else { Err(ReadError::NoState { wanted, first, last }) }
}
