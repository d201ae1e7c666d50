//! The read metrics that are reported only by `mntr` and the HTTP interfaces.

use std::time::Duration;

use crate::latency::{Distribution, Histogram, Namespaces};
use crate::wire::header::ReplyHeader;
use crate::wire::op::OpCode;

use crate::shard::LENGTH_FIELD_LEN;

/// The size of an encoded `Stat`. Apache includes it in the size that it records for every read
/// (`DataTree.STAT_OVERHEAD_BYTES`).
const STAT_LEN: usize = 68;

/// The sizes and waits of reads.
#[derive(Clone, Debug, Default)]
pub struct ReadMeter {
    /// The sizes in bytes, by namespace.
    pub bytes: Namespaces<Distribution>,
    waits: Option<Histogram>,
    /// The most recent wait time, and the number of consecutive reads that waited exactly this long. These reads are
    /// not in `waits` yet. Reads that arrive together wait equally long, so one histogram update can record them all.
    latest_wait: (Duration, u64),
}

impl ReadMeter {
    /// Records the size of a successful read. The size is computed from the encoded request and response, so the znode
    /// does not have to be looked up again.
    pub(crate) fn answered(&mut self, op: OpCode, request: &[u8], frame: &[u8]) {
        let response = &frame[LENGTH_FIELD_LEN + ReplyHeader::LEN..];
        let without_lengths = || split_len(response).map_or(0, |(names, rest)| rest.len() - names * LENGTH_FIELD_LEN);
        let len = match op {
            OpCode::GET_DATA => response.len() - LENGTH_FIELD_LEN,
            OpCode::EXISTS => STAT_LEN,
            OpCode::GET_CHILDREN | OpCode::LIST_RECURSIVE => without_lengths() + STAT_LEN,
            OpCode::GET_CHILDREN2 | OpCode::FILTERED_LIST | OpCode::LIST_WITH_STAT_AND_DATA => without_lengths(),
            _ => return,
        };
        if let Some(path) = split_len(request).and_then(|(len, rest)| rest.get(..len))
            && let Some(bytes) = self.bytes.of_path(path)
        {
            bytes.record((path.len() + len) as u64);
        }
    }

    /// Counts a read that waited for earlier writes of its session.
    pub(crate) fn waited(&mut self, wait: Duration) {
        if self.latest_wait.0 != wait {
            let (wait, count) = std::mem::replace(&mut self.latest_wait, (wait, 0));
            self.waits.get_or_insert_default().record_n(wait, count);
        }
        self.latest_wait.1 += 1;
    }

    /// Adds another shard's values.
    pub fn merge(&mut self, other: &Self) {
        self.bytes.merge(&other.bytes, Distribution::merge);
        if other.latest_wait.1 > 0 {
            self.waits.get_or_insert_default().merge(&other.waits(0));
        }
    }

    /// A histogram of how long reads waited for earlier writes. `reads` is the total number of reads. Reads that did
    /// not wait are added with a wait time of zero.
    pub fn waits(&self, reads: u64) -> Histogram {
        let mut waits = self.waits.clone().unwrap_or_default();
        waits.record_n(self.latest_wait.0, self.latest_wait.1);
        waits.record_us(0, reads.saturating_sub(waits.tally().count));
        waits
    }
}

fn split_len(bytes: &[u8]) -> Option<(usize, &[u8])> {
    bytes.split_first_chunk().map(|(len, rest)| (u32::from_be_bytes(*len) as usize, rest))
}
