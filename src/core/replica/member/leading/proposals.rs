//! Holds the leader's transaction records from their creation until they are committed and added to the history.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::ids::Zxid;
use crate::time::Instant;
use crate::zab::Leader;

/// Short records share blocks of this size.
const BLOCK_BYTES: usize = 32 << 10;

/// The records that are applied but not committed.
#[derive(Default)]
pub(super) struct Proposals {
    /// Copies of the open batch's records.
    open: Vec<(Zxid, Bytes)>,
    /// The unused end of the block that holds the newest copies.
    block: BytesMut,
    /// The proposed records, in order, kept until they are added to the history. The ZAB leader has its own queue of
    /// these records, but drops them too early for this purpose. It removes each record before it reports the commit,
    /// and it clears the whole queue when it steps down.
    proposed: VecDeque<(Zxid, Bytes)>,
}

impl Proposals {
    /// Copies a record that has joined the open batch, so that the leader can propose the record later.
    pub(super) fn push(&mut self, zxid: Zxid, record: &[u8]) {
        if self.block.capacity() < record.len() {
            self.block = BytesMut::with_capacity(record.len().max(BLOCK_BYTES));
        }
        self.block.extend_from_slice(record);
        self.open.push((zxid, self.block.split().freeze()));
    }

    /// Proposes the open batch's records, without waiting for earlier proposals to commit.
    pub(super) fn propose(&mut self, zab: &mut Leader, now: Instant) {
        let mut records = self.open.drain(..);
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
        self.proposed.drain(..).chain(self.open.drain(..)).collect()
    }
}
