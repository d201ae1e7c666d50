//! Writes the lists of a reply, at once or in slices.

use crate::ids::SessionId;
use crate::tree::{Cursor, View, Znode};
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Put;

/// A vector of strings in a reply. It stops growing once the output is longer than `end`.
pub(super) struct List<'o> {
    out: &'o mut Vec<u8>,
    count: i32,
    end: usize,
}

impl List<'_> {
    /// The error for a list that exceeds its limit.
    pub(super) const TOO_LONG: ErrorCode = ErrorCode::SYSTEM_ERROR;

    /// Lets `fill` add to the list that has its count at `count_at`, and ends where `out` ends.
    pub(super) fn extend(
        out: &mut Vec<u8>,
        count_at: usize,
        end: usize,
        fill: impl FnOnce(&mut List<'_>),
    ) -> Result<(), ErrorCode> {
        let count = i32::from_be_bytes(*out[count_at..].first_chunk().expect("a list begins with its count"));
        let mut list = List { out, count, end };
        fill(&mut list);
        let count = list.count;
        out[count_at..count_at + 4].copy_from_slice(&count.to_be_bytes());
        if out.len() <= end { Ok(()) } else { Err(Self::TOO_LONG) }
    }

    #[inline]
    pub(super) fn push(&mut self, string: &str) {
        if self.out.len() <= self.end {
            self.out.put_ustring(string);
            self.count += 1;
        }
    }
}

/// The contents of a list that can be resumed.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The names of this znode's children.
    Children(&'a Znode),
    /// The paths of a session's ephemerals that have this prefix.
    Ephemerals(SessionId, &'a str),
}

impl Source<'_> {
    /// Visits about `bytes` of entries, and at least one. Returns where to go on, or `None` at the end.
    pub(super) fn fill(self, view: &View, from: Option<&Cursor>, bytes: usize, list: &mut List<'_>) -> Option<Cursor> {
        match self {
            Self::Children(znode) => znode.visit_children(from, bytes, |name| list.push(name)),
            Self::Ephemerals(session, prefix) => view.visit_ephemerals(session, from, bytes, |path| {
                if path.starts_with(prefix) {
                    list.push(path);
                }
            }),
        }
    }
}
