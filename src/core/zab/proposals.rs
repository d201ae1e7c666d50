//! Records with consecutive zxids, encoded once as PROPOSAL packets. The links, the queues and the history share them.
//!
//! ```text
//! | PROPOSAL | zxid | length | record | -1 | PROPOSAL | zxid + 1 | length | record | -1 | ...
//! ```
//!
//! Short records lie in common blocks, which are freed in the order in which they were filled. So the history's memory is
//! not scattered among the znodes, and a new block fits where the oldest one was.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::ids::Zxid;
use crate::wire::quorum::{PACKET_HEAD_LEN, PACKET_LEN_MIN, PacketType, packet_head};

/// A writer's blocks double between these sizes. So a short term leaves no large block that is nearly empty.
const BLOCK_BYTES_MIN: usize = 1 << 10;
const BLOCK_BYTES_MAX: usize = 256 << 10;
/// A longer packet gets its own allocation. This bounds the unused end of a block.
const PACKED_BYTES_MAX: usize = BLOCK_BYTES_MAX / 16;

/// One or more proposals with consecutive zxids. A clone shares their bytes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proposals {
    first: Zxid,
    last: Zxid,
    packets: Bytes,
}

impl Proposals {
    /// A single proposal, in an allocation of its own.
    pub fn one(zxid: Zxid, record: &[u8]) -> Self {
        let mut packet = BytesMut::with_capacity(PACKET_LEN_MIN + record.len());
        put_proposal(&mut packet, zxid, record);
        Self { first: zxid, last: zxid, packets: packet.freeze() }
    }

    /// The first zxid.
    pub const fn first(&self) -> Zxid {
        self.first
    }

    /// The last zxid.
    pub const fn last(&self) -> Zxid {
        self.last
    }

    /// The number of proposals.
    pub const fn count(&self) -> usize {
        (self.last.0 - self.first.0) as usize + 1
    }

    /// The bytes that a follower receives.
    pub const fn packets(&self) -> &Bytes {
        &self.packets
    }

    /// The total length of the records, without their packets' framing.
    pub const fn record_bytes(&self) -> usize {
        self.packets.len() - self.count() * PACKET_LEN_MIN
    }

    /// The zxid and the bytes of each record.
    pub fn records(&self) -> impl Iterator<Item = (Zxid, &[u8])> + Clone {
        let mut rest = &self.packets[..];
        std::iter::from_fn(move || {
            let ([_, _, _, _, zxid @ .., a, b, c, d], after) = rest.split_first_chunk::<PACKET_HEAD_LEN>()?;
            let (record, after) = after.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
            rest = &after[PACKET_LEN_MIN - PACKET_HEAD_LEN..];
            Some((Zxid(i64::from_be_bytes(*zxid)), record))
        })
    }

    /// Like [`Self::records`], for a caller that keeps them.
    pub fn shared_records(&self) -> impl Iterator<Item = (Zxid, Bytes)> {
        self.records().map(|(zxid, record)| (zxid, self.packets.slice_ref(record)))
    }

    /// Splits off the proposals up to `through`, which is at least the first zxid, and less than the last.
    fn split_through(&mut self, through: Zxid) -> Self {
        let records = self.records().take_while(|(zxid, _)| *zxid <= through);
        let len = records.map(|(_, record)| PACKET_LEN_MIN + record.len()).sum();
        let first = std::mem::replace(&mut self.first, Zxid(through.0 + 1));
        Self { first, last: through, packets: self.packets.split_to(len) }
    }
}

fn put_proposal(out: &mut BytesMut, zxid: Zxid, record: &[u8]) {
    out.extend_from_slice(&packet_head(PacketType::PROPOSAL, zxid, Some(record)));
    out.extend_from_slice(record);
    out.extend_from_slice(&(-1_i32).to_be_bytes());
}

/// Encodes records, and joins them into as few [`Proposals`] as possible.
#[derive(Default, Debug)]
pub struct ProposalWriter {
    closed: Vec<Proposals>,
    /// The first and the last zxid in `block`.
    open: Option<(Zxid, Zxid)>,
    /// The open proposals, and the unused end of their block.
    block: BytesMut,
    block_bytes: usize,
}

impl ProposalWriter {
    /// Copies a record.
    pub fn push(&mut self, zxid: Zxid, record: &[u8]) {
        let len = PACKET_LEN_MIN + record.len();
        let fits = len <= self.block.capacity() - self.block.len();
        if !fits || self.open.is_some_and(|(_, last)| zxid.0 - last.0 != 1) {
            self.close();
        }
        if !fits && len > PACKED_BYTES_MAX {
            return self.closed.push(Proposals::one(zxid, record));
        }
        if !fits {
            self.block_bytes =
                (2 * self.block_bytes.max(len).next_power_of_two()).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
            self.block = BytesMut::with_capacity(self.block_bytes);
        }
        put_proposal(&mut self.block, zxid, record);
        self.open = Some((self.open.map_or(zxid, |(first, _)| first), zxid));
    }

    /// Whether there is nothing to take.
    pub const fn is_empty(&self) -> bool {
        self.open.is_none() && self.closed.is_empty()
    }

    /// The bytes of their packets.
    pub fn packet_bytes(&self) -> usize {
        self.block.len() + self.closed.iter().map(|run| run.packets.len()).sum::<usize>()
    }

    /// Takes all that was pushed, in order.
    pub fn take(&mut self) -> impl ExactSizeIterator<Item = Proposals> {
        self.close();
        self.closed.drain(..)
    }

    fn close(&mut self) {
        if let Some((first, last)) = self.open.take() {
            self.closed.push(Proposals { first, last, packets: self.block.split().freeze() });
        }
    }
}

/// Proposals in the order of their zxids.
#[derive(Clone, Default, Debug)]
pub struct ProposalQueue {
    runs: VecDeque<Proposals>,
    count: usize,
    record_bytes: usize,
}

impl ProposalQueue {
    /// Appends later proposals.
    pub fn push(&mut self, proposals: Proposals) {
        self.count += proposals.count();
        self.record_bytes += proposals.record_bytes();
        self.runs.push_back(proposals);
    }

    /// Removes some of the oldest proposals, none of them after `through`. Returns `None` if there is no such proposal.
    pub fn pop_through(&mut self, through: Zxid) -> Option<Proposals> {
        let oldest = self.runs.front_mut().filter(|oldest| oldest.first <= through)?;
        let popped = if through < oldest.last { oldest.split_through(through) } else { self.runs.pop_front()? };
        self.count -= popped.count();
        self.record_bytes -= popped.record_bytes();
        Some(popped)
    }

    /// Removes the proposals after `to`.
    pub fn truncate(&mut self, to: Zxid) {
        while let Some(mut newest) = self.runs.pop_back_if(|newest| newest.last > to) {
            self.count -= newest.count();
            self.record_bytes -= newest.record_bytes();
            if newest.first <= to {
                self.push(newest.split_through(to));
            }
        }
    }

    /// The oldest proposals.
    pub fn front(&self) -> Option<&Proposals> {
        self.runs.front()
    }

    /// The newest zxid.
    pub fn last(&self) -> Option<Zxid> {
        self.runs.back().map(Proposals::last)
    }

    /// The newest zxid that is less than `zxid`.
    pub fn before(&self, zxid: Zxid) -> Option<Zxid> {
        let index = self.runs.partition_point(|run| run.first < zxid).checked_sub(1)?;
        Some(self.runs[index].last.min(Zxid(zxid.0 - 1)))
    }

    /// The proposals in order, from the [`Proposals`] that end after `zxid` on.
    pub fn reaching_beyond(&self, zxid: Zxid) -> impl Iterator<Item = &Proposals> {
        self.runs.range(self.runs.partition_point(|run| run.last <= zxid)..)
    }

    /// All proposals, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Proposals> {
        self.runs.iter()
    }

    /// The number of proposals.
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Whether there is no proposal.
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The total length of the records.
    pub const fn record_bytes(&self) -> usize {
        self.record_bytes
    }

    /// The total length of the packets.
    pub const fn packet_bytes(&self) -> usize {
        self.record_bytes + self.count * PACKET_LEN_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Epoch;
    use crate::wire::quorum::QuorumPacket;

    fn records() -> Vec<(Zxid, Bytes)> {
        let lens = [0, 1, PACKED_BYTES_MAX - PACKET_LEN_MIN, 7, PACKED_BYTES_MAX, 1000, BLOCK_BYTES_MAX + 1, 90, 90];
        let zxids = (1..=3).flat_map(|epoch| (1..=40).map(move |counter| Zxid::new(Epoch(epoch), counter)));
        zxids.zip(lens.into_iter().cycle()).map(|(zxid, len)| (zxid, vec![zxid.0 as u8; len].into())).collect()
    }

    fn queue() -> ProposalQueue {
        let (mut writer, mut queue) = (ProposalWriter::default(), ProposalQueue::default());
        records().iter().for_each(|(zxid, record)| writer.push(*zxid, record));
        writer.take().for_each(|proposals| queue.push(proposals));
        queue
    }

    fn contents(queue: &ProposalQueue) -> Vec<(Zxid, Bytes)> {
        let records: Vec<_> = queue.iter().flat_map(Proposals::shared_records).collect();
        assert_eq!(
            (queue.len(), queue.record_bytes()),
            (records.len(), records.iter().map(|(_, record)| record.len()).sum())
        );
        records
    }

    #[test]
    fn the_bytes_are_those_of_single_packets() {
        let mut singly = Vec::new();
        for (zxid, record) in records() {
            QuorumPacket::with_data(PacketType::PROPOSAL, zxid, record).encode(&mut singly);
        }
        let queue = queue();
        assert!(queue.iter().map(|run| &run.packets()[..]).collect::<Vec<_>>().concat() == singly);
        assert!(queue.iter().count() < 50 && queue.packet_bytes() == singly.len());
    }

    #[test]
    fn a_queue_can_be_cut_at_every_zxid() {
        let (records, whole) = (records(), queue());
        for (index, &(zxid, _)) in records.iter().enumerate() {
            let (mut front, mut back, mut truncated) = (ProposalQueue::default(), whole.clone(), whole.clone());
            while let Some(popped) = back.pop_through(zxid) {
                front.push(popped);
            }
            truncated.truncate(zxid);
            assert!(contents(&front) == records[..=index] && contents(&back) == records[index + 1..], "{zxid}");
            assert!(contents(&truncated) == records[..=index], "{zxid}");
            assert_eq!(whole.before(zxid), index.checked_sub(1).map(|index| records[index].0));
        }
    }
}
