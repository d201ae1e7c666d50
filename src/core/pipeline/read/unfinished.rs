//! Runs the reads whose cost has no bound, one slice at a time: all lists, `multiRead`, and the catch-up of
//! persistent watches.
//!
//! The first slice writes directly into the connection's output, and nearly every request ends in it. Any other becomes
//! an [`Unfinished`], which has its own frame. The caller keeps the request and the version, and passes them to each
//! slice.
//!
//! A list that stands alone sets its watch in the first slice. It can still fail later, and its watch may have fired by
//! then. The client then gets an event for a watch that it never registered, and ignores it.

use std::mem;
use std::sync::Arc;

use super::catch_up::CatchUp;
use super::draft::Draft;
use super::list::{List, Read};
use super::multi::MultiRead;
use super::{Answer, Begun, ListCache, Outcome, ReadError, Refusal, Requester};
use crate::pipeline::acl::CheckCache;
use crate::pipeline::auth;
use crate::tree::{Change, View};
use crate::watch::{UncheckedWatch, WatchKind, WatchTable, Watcher, WatcherType};
use crate::wire::acl::Id;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::{ReplyHeader, RequestHeader};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;
use crate::wire::request::PathWatchRequest;

/// The size of a frame's length and header.
const HEAD_BYTES: usize = 4 + ReplyHeader::LEN;

/// The longest reply that a frame can hold, without its head and the end of a `multiRead`.
const REPLY_BYTES_MAX: usize = i32::MAX as usize - 64;

/// A catch-up gets only this part of a first slice, because a `setWatches` does not wait for memory before that slice.
const CATCH_UP_DIVISOR: usize = 16;

/// A reply of a known length gets its memory at once, up to this part of its limit. Growing in steps copies it many times.
const RESERVED_DIVISOR: usize = 16;

/// How far a request has got.
struct Progress {
    header: RequestHeader,
    /// The sum of [`Draft::omitted`] over the slices so far.
    omitted: usize,
    form: Form,
}

enum Form {
    List {
        list: Option<List>,
        /// The path of its watch, unless the client had that before.
        new_watch: Option<Box<str>>,
    },
    Multi(Box<MultiRead>),
    /// A [deferred](Unfinished::defer) read, which takes one slice.
    Whole,
    /// Its "frame" consists of events, and then the reply. A login has had its reply before.
    CatchUp(Box<CatchUp>),
}

impl Progress {
    /// Does about `bytes` of work on the frame that begins at `start` in `out`. Returns the outcome of the last slice.
    fn resume(
        &mut self,
        answer: &mut Answer<'_>,
        body: &[u8],
        bytes: usize,
        out: &mut Vec<u8>,
        start: usize,
    ) -> Option<Outcome> {
        let draft = &mut Draft::new(out, start, bytes);
        let result = match &mut self.form {
            Form::List { list, new_watch } => answer.list(self.header.op, body, self.omitted, list, new_watch, draft),
            Form::Multi(multi) => multi.resume(answer, body, self.omitted, draft),
            Form::Whole => {
                // The watch was set when the read took effect, and may have fired since.
                let no_watches = &mut WatchTable::new(0);
                let mut answer = Answer::new(answer.view, answer.options, no_watches, answer.requester);
                answer.body(self.header.op, &mut Reader::new(body), draft.out).map(|()| true)
            }
            Form::CatchUp(catch_up) => {
                let outcome = catch_up.resume(answer, bytes, draft.out)?;
                let needs_reply = self.header.op == OpCode::SET_WATCHES2;
                return Some(if needs_reply { answer.confirm(self.header, outcome, draft.out) } else { outcome });
            }
        };
        self.omitted += draft.omitted;
        let outcome = match result {
            Ok(false) => return None,
            Ok(true) => ErrorCode::OK.into(),
            Err(error) => {
                if !matches!(error, ReadError::Midway) {
                    out.truncate(start + HEAD_BYTES);
                }
                let refusal = if let ReadError::Refused(refusal, _) = error { Some(refusal) } else { None };
                Outcome { err: error.code(), refusal }
            }
        };
        let len = u32::try_from(out.len() - start - 4).expect("the limit of a reply fits its frame");
        let (xid, zxid) = (self.header.xid.0.to_be_bytes(), answer.view.zxid().0.to_be_bytes());
        let head = &mut out[start..start + HEAD_BYTES];
        head[..4].copy_from_slice(&len.to_be_bytes());
        head[4..8].copy_from_slice(&xid);
        head[8..16].copy_from_slice(&zxid);
        head[16..].copy_from_slice(&outcome.err.0.to_be_bytes());
        Some(outcome)
    }
}

impl Answer<'_> {
    /// Runs the first slice of a list or a `multiRead`.
    #[inline(never)]
    pub(super) fn begin(mut self, header: RequestHeader, body: &[u8], bytes: usize, out: &mut Vec<u8>) -> Begun {
        let form = match header.op {
            OpCode::MULTI_READ => Form::Multi(Box::default()),
            _ => Form::List { list: None, new_watch: None },
        };
        let (mut progress, start) = (Progress { header, omitted: 0, form }, out.len());
        out.extend_from_slice(&[0; HEAD_BYTES]);
        if let Some(outcome) = progress.resume(&mut self, body, bytes, out, start) {
            return Begun::Answered(outcome);
        }
        let frame = out.split_off(start);
        // Memory accounting does not count unused capacity.
        out.shrink_to_fit();
        Begun::Unfinished(Box::new(Unfinished { progress, check_cache: self.check_cache, frame, reserved: 0 }))
    }

    /// Runs the first slice of a `setWatches2` whose persistent watches catch up.
    pub(super) fn begin_catch_up(
        mut self,
        header: RequestHeader,
        watches: Vec<UncheckedWatch>,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Begun {
        let mut catch_up = CatchUp::new(watches, None);
        match catch_up.try_at_once(&mut self, bytes / CATCH_UP_DIVISOR, out) {
            Some(outcome) => Begun::Answered(self.confirm(header, outcome, out)),
            None => Begun::Unfinished(Unfinished::of_catch_up(header, catch_up)),
        }
    }

    /// One slice of a list that stands alone. Returns whether it is complete.
    fn list(
        &mut self,
        op: OpCode,
        body: &[u8],
        omitted: usize,
        list: &mut Option<List>,
        new_watch: &mut Option<Box<str>>,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ReadError> {
        if op.is_keeper_read() && self.requester.keeper.is_off() {
            return Err(ErrorCode::UNIMPLEMENTED.into());
        }
        let (read, is_first) = (Read::decode(op, body)?, list.is_none());
        let is_complete = self.read(&read, list, draft)?;
        if read.lists_only_names() {
            let too_long = |_| ReadError::Refused(self.memory_refusal(), ErrorCode::SYSTEM_ERROR);
            self.check_size(draft, omitted, None, usize::MAX).map_err(too_long)?;
        } else {
            // Such a list replaces a `multiRead` of the children.
            self.check_size(draft, omitted, list.as_ref(), self.requester.multi_read.keeper_bytes_max as usize)?;
        }
        if let Some(kind) = read.watch().filter(|_| is_first) {
            if !is_complete && !self.watches.contains(read.path(), WatcherType::Children, self.requester.watcher) {
                *new_watch = Some(read.path().into());
            }
            self.watch(read.path(), kind);
        }
        Ok(is_complete)
    }

    /// Applies [`Self::check_len`] to the reply so far, to what it has omitted, and to what its list must still add.
    pub(super) fn check_size(
        &self,
        draft: &Draft<'_>,
        omitted: usize,
        list: Option<&List>,
        configured_max: usize,
    ) -> Result<(), ReadError> {
        let promised = list.map_or(0, |list| list.promised);
        self.check_len(draft.len() - HEAD_BYTES + omitted + draft.omitted + promised, configured_max)
    }

    fn memory_refusal(&self) -> Refusal {
        Refusal::Memory { mib: (self.requester.list_bytes_max.min(REPLY_BYTES_MAX) >> 20) as u16 }
    }

    /// Refuses a reply whose body of `len` bytes exceeds `multiRead.maxResponseBytes` or the memory.
    pub(super) fn check_len(&self, len: usize, configured_max: usize) -> Result<(), ReadError> {
        let memory_max = self.requester.list_bytes_max.min(REPLY_BYTES_MAX);
        let refusal = if configured_max < memory_max { Refusal::ResponseBytes } else { self.memory_refusal() };
        let fits = len <= configured_max.min(memory_max);
        if fits { Ok(()) } else { Err(ReadError::Refused(refusal, ErrorCode::BAD_ARGUMENTS)) }
    }
}

/// A read whose reply is not complete. See the module documentation.
pub struct Unfinished {
    progress: Progress,
    check_cache: CheckCache,
    frame: Vec<u8>,
    /// The length for which `frame` was allocated in advance.
    reserved: usize,
}

impl Unfinished {
    /// Lets a read without slices take effect in `view`, but leaves the work to [`Self::resume`]. Returns `None`
    /// for a `getData` that fails. A later login must not let that succeed without its watch.
    pub fn defer(
        view: &View,
        options: &auth::Options,
        watches: &mut WatchTable,
        requester: &Requester<'_>,
        header: RequestHeader,
        body: &[u8],
    ) -> Option<Box<Self>> {
        let mut answer = Answer::new(view, options, watches, requester);
        if header.op == OpCode::GET_DATA {
            let request = PathWatchRequest::decode(&mut Reader::new(body)).ok()?;
            answer.find_readable(&request.path).ok()?;
            answer.add_watch_if_requested(&request, WatchKind::Data);
        }
        let progress = Progress { header, omitted: 0, form: Form::Whole };
        Some(Box::new(Self { progress, check_cache: answer.check_cache, frame: vec![0; HEAD_BYTES], reserved: 0 }))
    }

    /// Repeats the catch-up of a client's unchecked `watches`, for the znodes that its `former` identities could not read.
    /// `header` is that of the login.
    ///
    /// # Panics
    /// If none of the watches is persistent.
    pub fn after_login(header: RequestHeader, watches: Vec<UncheckedWatch>, former: Arc<[Id<'static>]>) -> Box<Self> {
        Self::of_catch_up(header, CatchUp::new(watches, Some(former)))
    }

    fn of_catch_up(header: RequestHeader, catch_up: CatchUp) -> Box<Self> {
        let progress = Progress { header, omitted: 0, form: Form::CatchUp(Box::new(catch_up)) };
        Box::new(Self { progress, check_cache: CheckCache::default(), frame: Vec::new(), reserved: 0 })
    }

    /// Whether it is a catch-up of persistent watches.
    pub const fn is_catch_up(&self) -> bool {
        matches!(self.progress.form, Form::CatchUp(_))
    }

    /// The memory of the read so far, without its request.
    pub fn bytes(&self) -> usize {
        self.frame.len().max(self.reserved)
            + match &self.progress.form {
                Form::List { .. } | Form::Whole => 0,
                Form::Multi(multi) => multi.bytes(),
                Form::CatchUp(catch_up) => catch_up.bytes(),
            }
    }

    /// Whether the read has taken effect, in the version that its last slice saw. If so, the caller must pass that version
    /// from now on, call [`Self::set_watches_for`] with all later changes, and send the reply before their events.
    pub fn has_version(&self) -> bool {
        match &self.progress.form {
            Form::List { .. } | Form::Whole => true,
            Form::Multi(multi) => multi.has_version(),
            Form::CatchUp(catch_up) => catch_up.has_version(),
        }
    }

    /// Does about `bytes` of work. After the last slice, returns the reply's frame and the outcome.
    #[expect(clippy::too_many_arguments, reason = "the arguments are unrelated, and callers hold them separately")]
    pub fn resume(
        &mut self,
        view: &View,
        options: &auth::Options,
        watches: &mut WatchTable,
        lists: &mut ListCache,
        requester: &Requester<'_>,
        body: &[u8],
        bytes: usize,
    ) -> Option<(Vec<u8>, Outcome)> {
        let check_cache = mem::take(&mut self.check_cache);
        let mut answer = Answer { view, options, watches, requester, check_cache, lists: Some(lists) };
        self.make_room(requester.list_bytes_max);
        let outcome = self.progress.resume(&mut answer, body, bytes, &mut self.frame, 0);
        self.check_cache = answer.check_cache;
        outcome.map(|outcome| {
            self.frame.shrink_to_fit();
            (mem::take(&mut self.frame), outcome)
        })
    }

    /// Lets the frame take another slice. The reply may have `bytes_max`.
    ///
    /// Each move of the frame leaves a copy that stays resident for a while, so a large frame moves only once. The pages
    /// that it has not reached take no memory. Only a few frames can be that large, because then memory is tight.
    fn make_room(&mut self, bytes_max: usize) {
        let (len, large) = (self.frame.len(), bytes_max / RESERVED_DIVISOR);
        let end = if let Form::List { list: Some(list), .. } = &self.progress.form { list.end } else { 0 };
        if (len..large).contains(&end) {
            self.reserved = end;
            self.frame.reserve_exact(end - len);
        } else if self.frame.capacity() - len < len / 16 {
            // A small frame must not double, because the budget for buffers does not count its unused capacity.
            let longest = if end > len { end.min(bytes_max) } else { bytes_max };
            let goal = if len < large { len } else { longest.min(REPLY_BYTES_MAX).max(len) };
            self.frame.reserve_exact(goal + goal / 8 - len);
        }
    }

    /// Sets those of the read's watches that `changes` will fire. Call this before they fire. `view` is the read's version.
    pub fn set_watches_for<'c>(
        &mut self,
        view: &View,
        options: &auth::Options,
        watches: &mut WatchTable,
        requester: &Requester<'_>,
        changes: impl Iterator<Item = &'c Change>,
    ) {
        if let Form::Multi(multi) = &mut self.progress.form
            && multi.wants_watches()
        {
            let mut answer = Answer::new(view, options, watches, requester);
            changes.for_each(|change| multi.set_watches_for(&mut answer, change));
        }
    }

    /// Removes the watch of a list that has failed or is dropped. The client must have sent no later request, which could
    /// rely on the same watch.
    pub fn remove_watch(&mut self, watches: &mut WatchTable, watcher: Watcher) {
        if let Form::List { new_watch: Some(path), .. } = &self.progress.form {
            watches.undo_add(path, WatcherType::Children, watcher);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::header::Xid;

    #[test]
    fn a_large_frame_moves_once() {
        const BYTES_MAX: usize = 16 << 20;
        const SLICE: [u8; 1024] = [0; _];
        for (end, len) in [(0, BYTES_MAX), (BYTES_MAX, BYTES_MAX), (BYTES_MAX / 3, BYTES_MAX / 3)] {
            let mut list = List::default();
            list.end = end;
            let form = Form::List { list: Some(list), new_watch: None };
            let header = RequestHeader { xid: Xid(1), op: OpCode::GET_CHILDREN };
            let progress = Progress { header, omitted: 0, form };
            let mut read = Unfinished { progress, check_cache: CheckCache::default(), frame: Vec::new(), reserved: 0 };
            let mut moves = 0;
            while read.frame.len() < len {
                let (capacity, is_large) = (read.frame.capacity(), read.frame.len() >= BYTES_MAX / RESERVED_DIVISOR);
                read.make_room(BYTES_MAX);
                read.frame.extend_from_slice(&SLICE);
                moves += usize::from(is_large && read.frame.capacity() != capacity);
                assert_eq!(read.bytes(), read.frame.len(), "the unused part does not count");
            }
            assert_eq!(moves, 1, "{end}");
            assert!(read.frame.capacity() <= len + len / 8, "{end}");
        }
    }
}
