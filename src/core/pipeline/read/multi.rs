//! Answers a `multiRead` in slices. It takes three passes over the request:
//!
//! 1. *Scan*: decodes the request, checks its limits, and notes which watches it asks for. This has no effect, so each
//!    slice may see another version of the tree.
//! 2. *Read*: writes the results. From here on, all slices see one version.
//! 3. *Watch*: sets the watches. Only a request that has succeeded gets this far.
//!
//! The watches belong to the version that was read, but newer changes fire while the passes run. So the caller shows
//! each such change to [`MultiRead::set_watches_for`] first, which sets the watches on that path ahead of their turn.
//! The client then gets the same events, in the same order, as if the read had taken no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use smallvec::SmallVec;

use super::draft::Draft;
use super::list::{List, Read};
use super::{Answer, Dialect, ReadError, Refusal};
use crate::pipeline::tables_of;
use crate::tree::{AHEAD_MAX, Change, View};
use crate::watch::WATCHED_BYTES;
use crate::watch::{Tables, WatchKind};
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::{DecodeError, Reader};
use crate::wire::multi::{MultiHeader, MultiOp, MultiResult, operations};
use crate::wire::op::OpCode;

/// Prefetching looks at no more of the request than this.
const PREFETCHED_BYTES: usize = 16 << 10;

/// The approximate memory of an entry of [`MultiRead::wanted`].
const WANTED_BYTES: usize = 24;

/// How far a `multiRead` has got.
#[derive(Default)]
pub(super) struct MultiRead {
    pass: Pass,
    /// The position of the current operation in the request.
    at: usize,
    /// The position of its result in the frame, and its unfinished list.
    result_at: usize,
    list: Option<List>,
    /// The requested watches, by the hash of their path. A collision causes only a needless event.
    wanted: BTreeMap<u64, Wanted>,
    /// The memory that the requested watches will take. It shares the limit of the response.
    watch_bytes: usize,
    /// The positions of the operations that have failed, and therefore do not get their watch.
    unwatched: VecDeque<usize>,
    /// The data watches and the child watches that were set for a change.
    early: [BTreeSet<Box<str>>; 2],
}

enum Pass {
    Scan(Scanned),
    Read,
    Watch,
}

impl Default for Pass {
    fn default() -> Self {
        Self::Scan(Scanned::default())
    }
}

#[derive(Clone, Copy, Default)]
struct Scanned {
    reads: usize,
    writes: usize,
    /// A request that is far too large is refused before anything is copied.
    bytes_min: usize,
}

/// The watches that a request asks for on one path.
#[derive(Clone, Copy, Default)]
struct Wanted {
    data: bool,
    /// `exists` sets its data watch even if the znode is missing.
    creation: bool,
    children: bool,
}

impl MultiRead {
    /// Whether every further slice must see the version that the last one saw.
    pub(super) const fn has_version(&self) -> bool {
        !matches!(self.pass, Pass::Scan(_))
    }

    /// The memory that the request needs besides its frame.
    pub(super) fn bytes(&self) -> usize {
        self.wanted.len() * WANTED_BYTES + self.unwatched.len() * size_of::<usize>()
    }

    /// Does one slice of work. Returns whether the reply is complete. Slices before this one have `omitted` bytes.
    pub(super) fn resume(
        &mut self,
        answer: &mut Answer<'_>,
        body: &[u8],
        omitted: usize,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ReadError> {
        // A request that is read within its first slice also sets all its watches in it. So the caller can drop an
        // unfinished request after that slice, and nothing has happened.
        let is_first = self.at == 0 && !self.has_version();
        for done in 0_usize.. {
            if done.is_multiple_of(AHEAD_MAX) && !matches!(self.pass, Pass::Watch) && answer.view.exceeds_caches() {
                prefetch(answer.view, &body[self.at..]);
            }
            let (op, len) = answer.next_operation(&body[self.at..], draft)?;
            match (&self.pass, op) {
                (&Pass::Scan(scanned), Some(op)) => self.pass = Pass::Scan(self.scan(answer, op, scanned, draft)?),
                (Pass::Scan(scanned), None) => {
                    answer.admit(*scanned, draft)?;
                    (self.pass, self.at) = (Pass::Read, 0);
                    continue;
                }
                (Pass::Read, Some(op)) => {
                    let is_complete = self.read(answer, &answer.read_of(op)?, draft);
                    answer.check_size(draft, omitted, self.list.as_ref(), answer.requester.multi_read_bytes_max())?;
                    self.check_watches(answer, draft.len())?;
                    if !is_complete {
                        return Ok(false);
                    }
                }
                (Pass::Read, None) if !self.wanted.is_empty() => {
                    (self.pass, self.at) = (Pass::Watch, 0);
                    continue;
                }
                (Pass::Watch, Some(op)) => self.watch(answer, &answer.read_of(op)?, draft),
                (Pass::Read | Pass::Watch, None) => break,
            }
            self.at += len;
            if draft.left() == 0 && !(is_first && matches!(self.pass, Pass::Watch)) {
                return Ok(false);
            }
        }
        MultiHeader::END.encode(draft.out);
        Ok(true)
    }

    fn scan(
        &mut self,
        answer: &Answer<'_>,
        op: MultiOp<'_>,
        mut scanned: Scanned,
        draft: &mut Draft<'_>,
    ) -> Result<Scanned, ReadError> {
        *(if op.is_read() { &mut scanned.reads } else { &mut scanned.writes }) += 1;
        if scanned.reads > 0 && scanned.writes > 0 || op.is_keepers() && !answer.is_keeper() {
            return Err(ReadError::Undecodable);
        }
        draft.spend(MultiHeader::LEN);
        let Ok(read) = answer.read_of(op) else { return Ok(scanned) };
        draft.spend_on_lookup(read.path());
        if scanned.bytes_min <= answer.requester.list_bytes_max {
            scanned.bytes_min += answer.result_bytes_min(&read, draft);
        }
        if let Some(kind) = read.watch() {
            let wanted = self.wanted.entry(answer.view.hash(read.path().as_bytes())).or_default();
            wanted.data |= kind == WatchKind::Data;
            wanted.creation |= read.op == OpCode::EXISTS;
            wanted.children |= kind == WatchKind::Child;
            self.watch_bytes += WANTED_BYTES + WATCHED_BYTES + read.path().len();
            self.check_watches(answer, scanned.bytes_min)?;
        }
        Ok(scanned)
    }

    /// Refuses the request if its watches do not fit beside `len` bytes of its response.
    fn check_watches(&self, answer: &Answer<'_>, len: usize) -> Result<(), ReadError> {
        if self.watch_bytes == 0 { Ok(()) } else { answer.check_len(len + self.watch_bytes, usize::MAX) }
    }

    /// Appends the result of one operation or its error, or a slice of it. Returns whether it is complete.
    fn read(&mut self, answer: &mut Answer<'_>, read: &Read<'_>, draft: &mut Draft<'_>) -> bool {
        if self.list.is_none() {
            self.result_at = draft.len();
            MultiHeader { op: read.op, done: false, err: ErrorCode::OK.0 }.encode(draft.out);
        }
        match answer.read(read, &mut self.list, draft) {
            Ok(false) => return false,
            Ok(true) => {}
            Err(err) => {
                draft.truncate(self.result_at);
                // The error takes the place of the header.
                draft.omitted -= MultiHeader::LEN;
                if answer.is_keeper() {
                    MultiHeader { op: read.op, done: false, err: err.0 }.encode(draft.out);
                } else {
                    MultiResult::Error(err).encode(draft.out);
                }
                if read.watch().is_some() && (read.op, err) != (OpCode::EXISTS, ErrorCode::NO_NODE) {
                    self.unwatched.push_back(self.at);
                }
            }
        }
        self.list = None;
        true
    }

    fn watch(&mut self, answer: &mut Answer<'_>, read: &Read<'_>, draft: &mut Draft<'_>) {
        draft.spend_on_lookup(read.path());
        let has_failed = self.unwatched.pop_front_if(|at| *at == self.at).is_some();
        if let Some(kind) = read.watch().filter(|_| !has_failed)
            && !self.early[usize::from(kind == WatchKind::Child)].contains(read.path())
        {
            answer.watch(read.path(), kind);
        }
    }

    /// Sets the watches that `change` is about to fire. `answer` has the version of the read.
    pub(super) fn set_watches_for(&mut self, answer: &mut Answer<'_>, change: &Change) {
        let Some(wanted) = self.wanted.get(&answer.view.hash(change.path.as_bytes())) else { return };
        let (data, children) = match answer.find_readable(&change.path) {
            Ok(_) => (wanted.data, wanted.children),
            Err(err) => (wanted.creation && err == ErrorCode::NO_NODE, false),
        };
        let tables = tables_of(change);
        let kinds = [
            (WatchKind::Data, data && tables != Tables::Child),
            (WatchKind::Child, children && tables != Tables::Data),
        ];
        for ((kind, is_fired), early) in kinds.into_iter().zip(&mut self.early) {
            if is_fired && early.insert(Box::from(&*change.path)) {
                answer.watch(&change.path, kind);
            }
        }
    }

    pub(super) fn wants_watches(&self) -> bool {
        self.has_version() && !self.wanted.is_empty()
    }
}

impl Answer<'_> {
    fn is_keeper(&self) -> bool {
        self.requester.dialect.get() != Dialect::Apache
    }

    /// Decodes the operation at the start of `rest`, and returns its length too. It is `None` at the end of the request.
    fn next_operation<'b>(
        &self,
        rest: &'b [u8],
        draft: &mut Draft<'_>,
    ) -> Result<(Option<MultiOp<'b>>, usize), ReadError> {
        // Only the whole request may exceed `jute.maxbuffer`. One path of a gigabyte could not be decoded in slices.
        let rest = if self.is_keeper() { &rest[..rest.len().min(self.requester.keeper.op_bytes_max())] } else { rest };
        let reader = &mut Reader::new(rest);
        let header = MultiHeader::decode(reader)?;
        match (!header.done).then(|| MultiOp::decode(header.op, reader)).transpose() {
            Err(DecodeError::NullPath) => Err(end_midway(draft)),
            op => Ok((op?, rest.len() - reader.rest().len())),
        }
    }

    /// Apache's dialect ignores the watch flags.
    fn read_of<'b>(&self, op: MultiOp<'b>) -> Result<Read<'b>, ReadError> {
        let mut read = Read::of(op).ok_or(ReadError::Undecodable)?;
        read.request.watch &= self.is_keeper();
        Ok(read)
    }

    /// Judges a request after its scan.
    fn admit(&self, scanned: Scanned, draft: &mut Draft<'_>) -> Result<(), ReadError> {
        // ClickHouse reads a whole queue or table at once, and cannot do with less.
        if !self.is_keeper() && scanned.reads + scanned.writes > self.requester.multi_read.ops_max as usize {
            return Err(ReadError::Refused(Refusal::Operations, ErrorCode::BAD_ARGUMENTS));
        }
        if scanned.writes > 0 {
            return Err(end_midway(draft));
        }
        self.check_len(scanned.bytes_min, self.requester.multi_read_bytes_max())
    }
}

/// Whether any operation in the `body` of a `multiRead` asks for a watch.
pub fn multi_read_has_watches(body: &[u8]) -> bool {
    operations(body).filter_map(Read::of).any(|read| read.request.watch)
}

/// About how long the response to a `multiRead` will be. Its lookups count too, in the unit of a slice's work.
pub fn multi_read_bytes(view: &View, body: &[u8]) -> usize {
    operations(body).filter_map(Read::of).map(|read| read.expected_bytes(view)).sum()
}

fn end_midway(draft: &mut Draft<'_>) -> ReadError {
    MultiHeader::END.encode(draft.out);
    ReadError::Midway
}

/// Prefetches the znodes of the next operations.
fn prefetch(view: &View, rest: &[u8]) {
    let reads = operations(&rest[..rest.len().min(PREFETCHED_BYTES)]).take(AHEAD_MAX).filter_map(Read::of);
    let reads: SmallVec<_, AHEAD_MAX> = reads.collect();
    view.prefetching(reads.iter().map(Read::path)).for_each(drop);
}
