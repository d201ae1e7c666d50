//! Finishes a read in slices.
//!
//! [`begin`](super::begin) runs the whole request at once: it checks the ACLs, sets the watches and writes a *draft* of
//! the reply. The draft lacks only the ends of its long lists. Each such *gap* has a cursor. [`Unfinished`] copies the
//! draft and fills the gaps, from the same version of the tree.
//!
//! Only one thing can still fail: the reply may turn out too long. It is then replaced by an error, and its watches are
//! removed. If one has fired meanwhile, the client gets an event for a watch that it never registered, and ignores it.

use std::collections::VecDeque;
use std::mem;

use super::list::{List, Source};
use crate::ids::SessionId;
use crate::tree::{Cursor, View};
use crate::watch::{WatchTable, Watcher, WatcherType};
use crate::wire::error_code::ErrorCode;
use crate::wire::header::ReplyHeader;
use crate::wire::response::put_header_reply;

/// Copying less of the draft is not worth a step.
const COPY_BYTES_MIN: usize = 256;

/// A [`Source`] that borrows nothing.
enum SavedSource {
    Children(Box<str>),
    Ephemerals(SessionId, Box<str>),
}

/// The missing end of one list.
pub(super) struct Gap {
    source: SavedSource,
    cursor: Cursor,
    /// The positions of the list's count and of the gap in the draft.
    count_at: usize,
    at: usize,
}

impl Gap {
    pub(super) fn new(source: Source<'_>, cursor: Cursor, count_at: usize, at: usize) -> Self {
        let source = match source {
            Source::Children(znode) => SavedSource::Children(Box::from(&**znode.path())),
            Source::Ephemerals(session, prefix) => SavedSource::Ephemerals(session, prefix.into()),
        };
        Self { source, cursor, count_at, at }
    }

    pub(super) const fn follows(&self, position: usize) -> bool {
        self.at > position
    }

    fn source<'a>(&'a self, view: &'a View) -> Source<'a> {
        match &self.source {
            SavedSource::Children(path) => Source::Children(view.znode(path).expect("the version is the same")),
            SavedSource::Ephemerals(session, prefix) => Source::Ephemerals(*session, prefix),
        }
    }
}

/// The gaps of a draft, and what happens if they turn out too long.
pub(super) struct Gaps {
    pub(super) list: VecDeque<Gap>,
    /// The watches that the client did not have before this request.
    pub(super) new_watches: Vec<(Box<str>, WatcherType)>,
    bytes_max: usize,
    too_long: ErrorCode,
}

impl Gaps {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self { list: VecDeque::new(), new_watches: Vec::new(), bytes_max: 0, too_long: List::TOO_LONG })
    }

    /// Makes the request fail with `too_long` if all gaps together exceed `bytes_max`. The last call counts.
    pub(super) const fn limit(&mut self, bytes_max: usize, too_long: ErrorCode) {
        (self.bytes_max, self.too_long) = (bytes_max, too_long);
    }
}

/// A read whose reply is not complete. See the module documentation.
pub struct Unfinished {
    header: ReplyHeader,
    watcher: Watcher,
    gaps: Gaps,
    draft: Vec<u8>,
    /// The part of `draft` that is in `frame`.
    copied: usize,
    /// The size of the gaps that are completely filled.
    filled: usize,
    frame: Vec<u8>,
}

impl Unfinished {
    /// Takes the draft out of `out`, where it begins at `start`.
    #[cold]
    pub(super) fn new(
        header: ReplyHeader,
        watcher: Watcher,
        mut gaps: Gaps,
        out: &mut Vec<u8>,
        start: usize,
    ) -> Box<Self> {
        let draft = out.split_off(start);
        // Memory accounting does not count unused capacity.
        out.shrink_to_fit();
        gaps.list.iter_mut().for_each(|gap| (gap.count_at, gap.at) = (gap.count_at - start, gap.at - start));
        Box::new(Self { header, watcher, gaps, draft, copied: 0, filled: 0, frame: Vec::new() })
    }

    /// The memory of the reply so far.
    pub const fn bytes(&self) -> usize {
        self.draft.len() + self.frame.len()
    }

    /// Does about `bytes` of work. After the last slice, returns the reply's frame and its error code.
    ///
    /// # Panics
    /// If `view` is not the version in which the read began.
    pub fn resume(&mut self, view: &View, watches: &mut WatchTable, bytes: usize) -> Option<(Vec<u8>, ErrorCode)> {
        assert_eq!(view.zxid(), self.header.zxid, "a read shows one version");
        let until = self.gaps.list.front().map_or(self.draft.len(), |gap| gap.at);
        if self.copied < until {
            let len = bytes.max(COPY_BYTES_MIN).min(until - self.copied);
            self.frame.extend_from_slice(&self.draft[self.copied..][..len]);
            self.copied += len;
            return None;
        }
        let Some(gap) = self.gaps.list.front_mut() else { return Some((self.take_frame(), self.header.err)) };
        let (end, mut cursor) = (gap.at.saturating_add(self.gaps.bytes_max), None);
        let fill = |list: &mut List<'_>| cursor = gap.source(view).fill(view, Some(&gap.cursor), bytes, list);
        if List::extend(&mut self.frame, gap.count_at + self.filled, end, fill).is_err() {
            self.remove_watches(watches);
            let mut frame = Vec::new();
            put_header_reply(&mut frame, self.header.xid, self.header.zxid, self.gaps.too_long);
            return Some((frame, self.gaps.too_long));
        }
        if let Some(cursor) = cursor {
            gap.cursor = cursor;
        } else {
            self.filled = self.frame.len() - gap.at;
            self.gaps.list.pop_front();
        }
        None
    }

    /// Removes the watches that this read has set. The client must have sent no other request since it began.
    pub fn remove_watches(&mut self, watches: &mut WatchTable) {
        for (path, kind) in self.gaps.new_watches.drain(..) {
            watches.undo_add(&path, kind, self.watcher);
        }
    }

    fn take_frame(&mut self) -> Vec<u8> {
        let mut frame = mem::take(&mut self.frame);
        let len = i32::try_from(frame.len() - 4).expect("a frame is far below 2 GiB");
        frame[..4].copy_from_slice(&len.to_be_bytes());
        frame.shrink_to_fit();
        frame
    }
}
