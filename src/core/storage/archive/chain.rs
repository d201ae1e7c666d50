//! Reads and validates the log objects of a timeline in order, with bounded memory.

use std::collections::VecDeque;

use bytes::Bytes;

use super::error::ArchiveError;
use super::format::{self, Kind, Link, log_name};
use super::store::{Store, StoreError};
use super::timeline::{Listed, Timeline};
use crate::ids::Zxid;

/// The most objects that are read at the same time. A quiet server writes thousands of small ones a day, and each takes
/// a round trip.
const AHEAD_MAX: usize = 32;
/// The most bytes that are read ahead, unless one object is longer.
const AHEAD_BYTES_MAX: u64 = 8 << 20;

/// A valid log object.
pub(super) struct LogObject {
    pub(super) name: String,
    pub(super) link: Link,
    /// Its length in the store.
    pub(super) len: u64,
    body: Vec<u8>,
}

impl LogObject {
    pub(super) fn records(&self) -> impl Iterator<Item = (Zxid, &[u8])> {
        format::records(&self.body)
    }
}

/// Yields the objects that end after a zxid. After an error, it goes on with the next object in the listing.
pub(super) struct Chain<'a> {
    store: &'a dyn Store,
    timeline: &'a Timeline,
    after: Zxid,
    /// The objects that are not yielded yet. `ahead` has the bytes of the first ones.
    left: &'a [Listed],
    ahead: VecDeque<Result<Option<Bytes>, StoreError>>,
    /// How many objects to read next time. It starts at one, for callers that want a single record.
    window: usize,
    /// Where the next object must begin, if that is known.
    expected: Option<Zxid>,
    /// The CRC of the link that ends there, if that is known.
    previous: Option<u32>,
}

impl<'a> Chain<'a> {
    pub(super) fn new(store: &'a dyn Store, timeline: &'a Timeline, after: Zxid) -> Self {
        let first = timeline.log.partition_point(|listed| listed.before <= after).saturating_sub(1);
        let left = &timeline.log[first..];
        let expected = left.first().map(|listed| listed.before.min(after));
        let previous = (expected == Some(timeline.start.before)).then_some(timeline.start.crc);
        Self { store, timeline, after, left, ahead: VecDeque::new(), window: 1, expected, previous }
    }

    fn read_ahead(&mut self) {
        let mut bytes = 0;
        let fitting = self.left.iter().take(self.window).take_while(|listed| {
            let is_first = bytes == 0;
            bytes = listed.len.saturating_add(bytes);
            is_first || bytes <= AHEAD_BYTES_MAX
        });
        let names: Vec<_> = fitting.map(|listed| log_name(self.timeline.number, listed.before)).collect();
        self.ahead = self.store.read_all(&names).into();
        self.window = (2 * self.window).min(AHEAD_MAX);
    }

    fn read_next(&mut self, listed: Zxid) -> Result<LogObject, ArchiveError> {
        let (before, previous) = (self.expected.take().map_or(listed, |it| it.min(listed)), self.previous.take());
        let name = log_name(self.timeline.number, before);
        let object = if before < listed {
            // A listing may lack an object that was written while it ran.
            self.store.read(&name, usize::MAX)
        } else {
            if self.ahead.is_empty() {
                self.read_ahead();
            }
            self.left = &self.left[1..];
            self.ahead.pop_front().expect("the store answers for each name")
        };
        let Some(object) = object? else { return Err(ArchiveError::Missing { object: name }) };
        let link = self.timeline.decode_link(before, &object)?;
        if previous.is_some_and(|previous| previous != link.previous) {
            return Err(ArchiveError::damaged(&name, "it does not continue the object before it"));
        }
        let body = format::body(&object).and_then(|body| link.check(&body).map(|()| body));
        let body = body.map_err(|what| ArchiveError::damaged(&name, what))?;
        (self.expected, self.previous) = (Some(link.last.zxid), Some(link.crc));
        Ok(LogObject { name, link, len: object.len() as u64, body })
    }
}

impl Iterator for Chain<'_> {
    type Item = Result<LogObject, ArchiveError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let object = self.read_next(self.left.first()?.before);
            if !object.as_ref().is_ok_and(|object| object.link.last.zxid <= self.after) {
                return Some(object);
            }
        }
    }
}

impl Timeline {
    /// Passes the zxid and payload of each record after `after` to `take`, until that returns `false`. Also stops at a
    /// gap and at the end of the timeline.
    ///
    /// # Errors
    /// If the store fails, an object is damaged or missing, or the timeline's log does not reach back to `after`.
    pub fn records(
        &self,
        store: &dyn Store,
        after: Zxid,
        take: &mut dyn FnMut(Zxid, &[u8]) -> bool,
    ) -> Result<(), ArchiveError> {
        let first = self.first_zxid();
        if after < first {
            let number = self.number;
            return Err(ArchiveError::OutOfReach(format!("the log of timeline {number} begins after {first}")));
        }
        for object in Chain::new(store, self, after) {
            let object = object?;
            let mut later = object.records().filter(|(zxid, _)| *zxid > after);
            if object.link.kind == Kind::Gap || !later.all(|(zxid, payload)| take(zxid, payload)) {
                break;
            }
        }
        Ok(())
    }
}
