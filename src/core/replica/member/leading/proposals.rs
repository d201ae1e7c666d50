//! Holds the leader's transaction records from their creation until they are committed and added to the history.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::ids::Zxid;
use crate::replica::member::buffers::take_filled;
use crate::time::Instant;
use crate::zab::Leader;

/// The records that are applied but not committed.
#[derive(Default)]
pub(super) struct Proposals {
    /// A copy of the open batch's records, stored back to back.
    open: Vec<u8>,
    /// The zxid of each record in `open`, and the offset at which the record ends.
    open_ends: Vec<(Zxid, usize)>,
    /// The proposed records, in order, kept until they are added to the history. The ZAB leader has its own queue of
    /// these records, but drops them too early for this purpose. It removes each record before it reports the commit,
    /// and it clears the whole queue when it steps down.
    proposed: VecDeque<(Zxid, Bytes)>,
}

impl Proposals {
    /// Copies a record that has joined the open batch, so that the leader can propose the record later.
    pub(super) fn push(&mut self, zxid: Zxid, record: &[u8]) {
        self.open.extend_from_slice(record);
        self.open_ends.push((zxid, self.open.len()));
    }

    /// Takes the open batch's records. They share one buffer.
    fn take_open(&mut self) -> impl ExactSizeIterator<Item = (Zxid, Bytes)> + use<> {
        let (records, mut start) = (Bytes::from(take_filled(&mut self.open)), 0);
        let ends = take_filled(&mut self.open_ends).into_iter();
        ends.map(move |(zxid, end)| (zxid, records.slice(std::mem::replace(&mut start, end)..end)))
    }

    /// Proposes the open batch's records, without waiting for earlier proposals to commit.
    pub(super) fn propose(&mut self, zab: &mut Leader, now: Instant) {
        let mut records = self.take_open();
        while let Some((zxid, record)) = records.next() {
            self.proposed.push_back((zxid, record.clone()));
            let ends_batch = records.len() == 0;
            zab.propose(now, zxid, record, ends_batch);
        }
    }

    /// Removes and returns the oldest proposal if its zxid is at most `through`.
    pub(super) fn pop_committed(&mut self, through: Zxid) -> Option<(Zxid, Bytes)> {
        self.proposed.pop_front_if(|(zxid, _)| *zxid <= through)
    }

    /// Takes all uncommitted records when the leader's term ends.
    pub(super) fn take_all(&mut self) -> Vec<(Zxid, Bytes)> {
        let open = self.take_open();
        self.proposed.drain(..).chain(open).collect()
    }
}
