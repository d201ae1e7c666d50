//! Buffers for log writes. The replica fills them. The log core aligns them, and adds checksums and a frame header.
//!
//! The replica encodes records straight into a [`BatchBuilder`], which is a plain vector. The log core copies them into an
//! aligned buffer, unless it compresses them.
//!
//! The builder writes the records' lengths and zxids immediately. It leaves out the CRCs and the frame header, because
//! they depend on the previous frame. The log core adds them later, once it has submitted the previous frame to the
//! disk.
//!
//! The log core does this in two steps. First, `Batch::prepare` computes the CRCs of the records and of the complete
//! sectors. These CRCs stay valid if more batches are merged into the frame. Then `Batch::seal` completes the frame.
//! With a [`Packer`], both steps also compress the records, and the frame stores them in that form if that is worth it.
//!
//! Until it gets its CRCs, a batch does not depend on its position in the log. So batches can be built independently,
//! and merged or split at record boundaries. Computing a frame's CRCs takes 200 µs per MiB (measured). The log core
//! does this work while the disk writes the previous frame.

use super::format::{
    FLAG_UNSYNCED, FRAME_HEADER_LEN, FrameHeader, FrameLayout, KIND_BASE, KIND_COMPRESSED, KIND_RECORDS, Position,
    RECORD_HEADER_LEN, SECTOR_LEN, batch_cost, get_u32, get_u64, put_u32, put_u64, record_crc, record_field,
    seal_sectors,
};
use crate::ids::Zxid;
use crate::storage::compression::{PIECE_LEN, PLAIN_LEN_MAX, Packer, is_worth_it, stream_start};
use crate::storage::disk::{BLOCK_LEN, BlockBuf};

/// Fewer bytes than this wait for more records, because short pieces compress badly.
const PIECE_LEN_MIN: usize = PIECE_LEN / 4;

/// A sequence of log records with increasing zxids. The records already have their on-disk layout, but are not yet
/// linked into the CRC chain.
#[derive(Debug)]
pub struct Batch {
    buffer: Buffer,
    /// Where the records end; they begin at [`FRAME_HEADER_LEN`].
    end: usize,
    records: u32,
    record_len_max: usize,
    first: Zxid,
    last: Zxid,
    cost: u64,
    prepared: Prepared,
}

#[derive(Debug)]
enum Buffer {
    /// Only the records.
    Plain(Vec<u8>),
    /// The records at their place in the frame.
    Aligned(BlockBuf),
}

impl Buffer {
    /// Moves the records to their place in the frame, unless they are there.
    fn align(&mut self) -> &mut BlockBuf {
        if let Self::Plain(records) = self {
            *self = Self::Aligned(BlockBuf::holding(records, FRAME_HEADER_LEN, FrameLayout::of(records.len()).len));
        }
        let Self::Aligned(block) = self else { unreachable!("it was just aligned") };
        block
    }

    /// The records, followed by zeros if they are aligned.
    fn records_mut(&mut self) -> &mut [u8] {
        match self {
            Self::Plain(records) => records,
            Self::Aligned(block) => &mut block.bytes_mut()[FRAME_HEADER_LEN..],
        }
    }
}

/// What is computed in advance, before [`Batch::seal`] is called. It stays valid when more records are
/// appended to the batch, but not after other changes to it.
#[derive(Debug, Default)]
struct Prepared {
    /// The chained CRC of the record that precedes this batch.
    chain_before: u32,
    /// The chained CRC of the last record that has one.
    chain: u32,
    /// The bytes of records that have their CRCs.
    chained_len: usize,
    /// CRCs of the first complete sectors of the plain records.
    sectors: Vec<u32>,
    /// The first `packed_len` bytes of the records, compressed.
    packed: Vec<u8>,
    packed_len: usize,
}

impl Batch {
    /// Zxid of the first record.
    pub fn first(&self) -> Zxid {
        self.first
    }

    /// Zxid of the last record.
    pub fn last(&self) -> Zxid {
        self.last
    }

    /// Number of records.
    pub fn records(&self) -> u32 {
        self.records
    }

    /// The total length of the batch's records in bytes, including their headers.
    pub fn records_len(&self) -> usize {
        self.end - FRAME_HEADER_LEN
    }

    /// Length of the longest record in the batch, header included.
    pub fn record_len_max(&self) -> usize {
        self.record_len_max
    }

    /// An upper bound for this batch's size on disk, in bytes. The log core grants log space in advance, and each batch
    /// uses up its cost from that grant. An append therefore cannot run out of space.
    pub fn cost(&self) -> u64 {
        self.cost
    }

    /// The zxid and payload of each record, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Zxid, &[u8])> {
        let bytes = self.bytes();
        let mut at = 0;
        std::iter::from_fn(move || {
            let record = bytes.get(at..).filter(|rest| !rest.is_empty())?;
            let len = RECORD_HEADER_LEN + get_u32(record, record_field::LEN) as usize;
            at += len;
            Some((Zxid(get_u64(record, record_field::ZXID) as i64), &record[RECORD_HEADER_LEN..len]))
        })
    }

    /// The records with their headers.
    fn bytes(&self) -> &[u8] {
        match &self.buffer {
            Buffer::Plain(records) => records,
            Buffer::Aligned(block) => &block.bytes()[FRAME_HEADER_LEN..self.end],
        }
    }

    /// Length of a frame that holds only this batch.
    pub(crate) fn frame_len(&self) -> usize {
        FrameLayout::of(self.records_len()).len
    }

    /// Appends the records of `other`, which must have later zxids.
    pub(crate) fn merge(&mut self, other: &Self) {
        assert!(other.first > self.last, "batch {} merged after {}", other.first, self.last);
        let end = self.end + other.records_len();
        let block = self.buffer.align();
        block.resize(FrameLayout::of(end - FRAME_HEADER_LEN).len);
        block.bytes_mut()[self.end..end].copy_from_slice(other.bytes());
        self.end = end;
        self.records += other.records;
        self.record_len_max = self.record_len_max.max(other.record_len_max);
        self.last = other.last;
        self.cost += other.cost;
    }

    /// Splits off the leading records that fit into a frame of `frame_len` bytes. Returns `None` if not even one fits.
    /// The `cost` values of the two resulting batches add up to that of the original batch.
    pub(crate) fn split_front(&mut self, frame_len: usize) -> Option<Self> {
        let mut records = self.iter().peekable();
        let mut front = BatchBuilder::new();
        while let Some((zxid, payload)) = records
            .next_if(|(_, payload)| FrameLayout::of(front.len() + RECORD_HEADER_LEN + payload.len()).len <= frame_len)
        {
            front.push(zxid, payload);
        }
        let mut front = front.finish()?;
        let mut back = BatchBuilder::new();
        records.for_each(|(zxid, payload)| back.push(zxid, payload));
        let mut back = back.finish().expect("a batch that fits is not split");
        front.cost = front.cost.min(self.cost);
        back.cost = self.cost - front.cost;
        *self = back;
        Some(front)
    }

    /// Works in advance, so that [`Self::seal`] has less to do. The record CRCs form a chain that starts from
    /// `chain_before`. More records may still be merged into the batch afterwards.
    pub(crate) fn prepare(&mut self, chain_before: u32, packer: Option<&mut Packer>) {
        self.chain_records(chain_before);
        if let Some(packer) = packer.filter(|_| self.records_len() <= PLAIN_LEN_MAX) {
            self.pack(packer, PIECE_LEN_MIN);
            if is_worth_it(self.prepared.packed.len(), self.prepared.packed_len) {
                return;
            }
        }
        let sectors = &mut self.prepared.sectors;
        let known = FRAME_HEADER_LEN + sectors.len() * SECTOR_LEN;
        let (complete, _) = self.buffer.align().bytes()[known..self.end].as_chunks::<SECTOR_LEN>();
        sectors.extend(complete.iter().map(|sector| crc32fast::hash(sector)));
    }

    /// Gives each record its CRC.
    fn chain_records(&mut self, chain_before: u32) {
        if self.prepared.chained_len == 0 || self.prepared.chain_before != chain_before {
            self.prepared = Prepared { chain_before, chain: chain_before, ..Prepared::default() };
        }
        let records_len = self.records_len();
        let Prepared { chain, chained_len: at, .. } = &mut self.prepared;
        let bytes = self.buffer.records_mut();
        while *at < records_len {
            let len = RECORD_HEADER_LEN + get_u32(bytes, *at + record_field::LEN) as usize;
            *chain = record_crc(*chain, &bytes[*at..*at + len]);
            put_u32(bytes, *at + record_field::CRC, *chain);
            *at += len;
        }
        assert_eq!(*at, records_len, "the chain ends where the records do");
    }

    /// Compresses the records that have got their CRCs since the last call, if they have at least `len_min` bytes.
    fn pack(&mut self, packer: &mut Packer, len_min: usize) {
        let Prepared { chained_len, packed, packed_len, .. } = &mut self.prepared;
        if *chained_len - *packed_len >= len_min {
            packer.pack(&self.buffer.records_mut()[*packed_len..*chained_len], packed);
            *packed_len = *chained_len;
        }
    }

    /// A frame with the compressed records, and the length of their stream. `None` if that is not worth it.
    fn compress(&mut self, packer: &mut Packer) -> Option<(BlockBuf, usize)> {
        if self.records_len() > PLAIN_LEN_MAX {
            return None;
        }
        self.pack(packer, 1);
        let start: Vec<u8> = stream_start(self.records_len()).collect();
        let packed = &self.prepared.packed;
        let stored_len = start.len() + packed.len();
        let len = FrameLayout::of(stored_len).len;
        is_worth_it(len, self.frame_len()).then(|| {
            let mut block = BlockBuf::zeroed(len);
            let stream = &mut block.bytes_mut()[FRAME_HEADER_LEN..][..stored_len];
            stream[..start.len()].copy_from_slice(&start);
            stream[start.len()..].copy_from_slice(packed);
            (block, stored_len)
        })
    }

    /// Completes the frame and its CRCs. Returns its bytes and the position after it. It is never longer than
    /// [`Self::frame_len`].
    ///
    /// `before` holds the offset at which the frame will be written, and the CRC of the record that precedes it.
    pub(crate) fn seal(
        mut self,
        log_id: u64,
        before: Position,
        unsynced: bool,
        packer: Option<&mut Packer>,
    ) -> (BlockBuf, Position) {
        assert!(self.first > before.zxid, "batch {} appended after {}", self.first, before.zxid);
        self.chain_records(before.chain);
        let records_len = self.records_len();
        let (kind, mut block, stored_len, sectors) = match packer.and_then(|packer| self.compress(packer)) {
            Some((block, stored_len)) => (KIND_COMPRESSED, block, stored_len, &[][..]),
            None => {
                let block = std::mem::replace(self.buffer.align(), BlockBuf::zeroed(0));
                (KIND_RECORDS, block, records_len, &self.prepared.sectors[..])
            }
        };
        let chain = self.prepared.chain;
        let layout = FrameLayout::of(stored_len);
        let frame = block.bytes_mut();
        let header = FrameHeader {
            log_id,
            sequence: before.sequence,
            block: (before.offset / BLOCK_LEN as u64) as u32,
            blocks: (layout.len / BLOCK_LEN) as u32,
            stored_len: stored_len as u32,
            records: self.records,
            chain_before: before.chain,
            chain_after: chain,
            zxid_before: before.zxid,
            zxid_first: self.first,
            zxid_last: self.last,
            flags: if unsynced { FLAG_UNSYNCED } else { 0 },
            kind,
        };
        header.encode(frame);
        seal_sectors(frame, layout, sectors);
        let after =
            Position { offset: before.offset + layout.len as u64, chain, zxid: self.last, sequence: before.sequence };
        (block, after)
    }
}

/// Builds a frame without records. Such a frame marks that the log continues from the position `before`. Returns the
/// frame's bytes and the log position after the frame.
pub(crate) fn base_frame(log_id: u64, before: Position) -> (BlockBuf, Position) {
    let layout = FrameLayout::of(0);
    let mut block = BlockBuf::zeroed(layout.len);
    let header = FrameHeader {
        log_id,
        sequence: before.sequence,
        block: (before.offset / BLOCK_LEN as u64) as u32,
        blocks: (layout.len / BLOCK_LEN) as u32,
        stored_len: 0,
        records: 0,
        chain_before: before.chain,
        chain_after: before.chain,
        zxid_before: before.zxid,
        zxid_first: before.zxid,
        zxid_last: before.zxid,
        flags: 0,
        kind: KIND_BASE,
    };
    header.encode(block.bytes_mut());
    seal_sectors(block.bytes_mut(), layout, &[]);
    (block, Position { offset: before.offset + layout.len as u64, ..before })
}

/// The largest buffer that [`BatchBuilder::successor`] allocates in advance.
const SUCCESSOR_LEN_MAX: usize = 4 << 20;

/// Collects records into a [`Batch`].
#[derive(Debug)]
pub struct BatchBuilder {
    /// The complete records up to `end`, then the header of the next one, and what there is of its payload.
    bytes: Vec<u8>,
    end: usize,
    records: u32,
    record_len_max: usize,
    first: Zxid,
    last: Zxid,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// An empty batch.
    pub fn new() -> Self {
        Self::with_capacity(BLOCK_LEN)
    }

    /// An empty batch with space for as many bytes as this one holds. Under a steady load, consecutive batches have
    /// similar sizes, so the new buffer seldom has to grow.
    #[must_use]
    pub fn successor(&self) -> Self {
        Self::with_capacity(self.bytes.len().next_power_of_two().min(SUCCESSOR_LEN_MAX))
    }

    fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.extend_from_slice(&[0; RECORD_HEADER_LEN]);
        Self { bytes, end: 0, records: 0, record_len_max: 0, first: Zxid::ZERO, last: Zxid::ZERO }
    }

    /// Adds a record.
    ///
    /// # Panics
    /// If `zxid` is not greater than the previous one, or the record exceeds 4 GiB.
    pub fn push(&mut self, zxid: Zxid, payload: &[u8]) {
        self.bytes.reserve(payload.len() + RECORD_HEADER_LEN);
        self.bytes.extend_from_slice(payload);
        self.end_record(zxid);
    }

    /// Where to append the payload of the next record. The bytes that it has must stay as they are.
    pub(crate) const fn sink(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// What has been appended since the last record.
    pub(crate) fn next_payload(&self) -> &[u8] {
        &self.bytes[self.end + RECORD_HEADER_LEN..]
    }

    /// Makes a record of that payload. Panics like [`Self::push`].
    pub(crate) fn end_record(&mut self, zxid: Zxid) {
        assert!(zxid > self.last, "record {zxid} pushed after {}", self.last);
        let record = &mut self.bytes[self.end..];
        let len = record.len();
        let payload_len = u32::try_from(len - RECORD_HEADER_LEN).expect("a record of more than 4 GiB");
        put_u32(record, record_field::LEN, payload_len);
        put_u64(record, record_field::ZXID, zxid.0.cast_unsigned());
        self.end += len;
        self.bytes.extend_from_slice(&[0; RECORD_HEADER_LEN]);
        if self.records == 0 {
            self.first = zxid;
        }
        self.last = zxid;
        self.records += 1;
        self.record_len_max = self.record_len_max.max(len);
    }

    /// Zxid of the first record, if any was pushed.
    pub fn first(&self) -> Option<Zxid> {
        (self.records > 0).then_some(self.first)
    }

    /// Whether nothing was pushed.
    pub fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Bytes of records so far, their headers included.
    pub fn len(&self) -> usize {
        self.end
    }

    /// An upper bound for the log space, in bytes, that the batch would use if it were finished now.
    pub fn cost(&self) -> u64 {
        self.cost_with(0)
    }

    /// What the batch would cost after adding `records_len` bytes of records. `records_len` includes [the record
    /// headers](RECORD_HEADER_LEN).
    pub fn cost_with(&self, records_len: usize) -> u64 {
        batch_cost(self.len() + records_len)
    }

    /// The batch, or `None` if it is empty.
    pub fn finish(self) -> Option<Batch> {
        if self.records == 0 {
            return None;
        }
        let cost = self.cost();
        let Self { mut bytes, end, records, record_len_max, first, last } = self;
        bytes.truncate(end);
        let buffer = Buffer::Plain(bytes);
        let end = FRAME_HEADER_LEN + end;
        Some(Batch { buffer, end, records, record_len_max, first, last, cost, prepared: Prepared::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::scan::{FrameCheck, check_frame};
    use super::*;

    fn batch(records: &[(i64, usize)]) -> Batch {
        let mut builder = BatchBuilder::new();
        for &(zxid, len) in records {
            builder.push(Zxid(zxid), &vec![zxid as u8; len]);
        }
        builder.finish().expect("not empty")
    }

    fn unseal(batch: Batch) -> Vec<(Zxid, Vec<u8>)> {
        let before = Position { sequence: 1, offset: 4096, chain: 5, zxid: Zxid::ZERO };
        let (block, after) = batch.seal(7, before, false, None);
        let mut segment = vec![0; 4096];
        segment.extend_from_slice(block.bytes());
        let FrameCheck::Good(frame) = check_frame(&segment, 4096, 7, before) else { panic!("a sealed frame is valid") };
        assert_eq!(frame.after, after);
        frame.records().map(|record| (record.zxid, record.payload.to_vec())).collect()
    }

    #[test]
    fn merged_batches_hold_all_records_in_order() {
        let mut whole = batch(&[(1, 10), (2, 0)]);
        whole.merge(&batch(&[(3, 70_000)]));
        let records = unseal(whole);
        assert_eq!(
            records.iter().map(|(zxid, bytes)| (zxid.0, bytes.len())).collect::<Vec<_>>(),
            [(1, 10), (2, 0), (3, 70_000)]
        );
    }

    #[test]
    fn a_frame_is_identical_whether_or_not_it_was_prepared_in_advance() {
        let parts: [&[(i64, usize)]; 5] =
            [&[(1, 10), (2, 0)], &[(3, 470)], &[(4, 70_000)], &[(5, 512 - 16)], &[(6, 1)]];
        let before = Position { sequence: 1, offset: 4096, chain: 5, zxid: Zxid::ZERO };
        let merged = |mut prepare: Box<dyn FnMut(&mut Batch)>| {
            let mut whole = batch(parts[0]);
            for part in &parts[1..] {
                prepare(&mut whole);
                whole.merge(&batch(part));
            }
            prepare(&mut whole);
            whole.seal(7, before, false, None)
        };
        let (plain, end) = merged(Box::new(|_| {}));
        let mut calls = 0;
        for prepare in [
            Box::new(|batch: &mut Batch| batch.prepare(5, None)) as Box<dyn FnMut(&mut Batch)>,
            // The log core may skip `prepare` between two merges, so this case calls it only every other time.
            Box::new(move |batch| {
                calls += 1;
                if calls % 2 == 1 {
                    batch.prepare(5, None);
                }
            }),
            // This case passes the wrong starting CRC to `prepare`: 99 instead of 5. `seal` must then compute the CRCs
            // again.
            Box::new(|batch| batch.prepare(99, None)),
        ] {
            let (block, after) = merged(prepare);
            assert!(block.bytes() == plain.bytes() && after == end, "the frame differs");
        }
        let mut split = batch(&[(1, 3000), (2, 3000), (3, 3000)]);
        split.prepare(5, None);
        let front = split.split_front(2 * BLOCK_LEN).expect("two records fit");
        assert_eq!(unseal(front).len(), 2);
    }

    #[test]
    fn a_frame_that_no_reader_would_expand_stays_plain() {
        let before = Position { sequence: 1, offset: 4096, chain: 5, zxid: Zxid::ZERO };
        for (len, kind) in [(PLAIN_LEN_MAX, KIND_COMPRESSED), (PLAIN_LEN_MAX + 1, KIND_RECORDS)] {
            let (block, _) =
                batch(&[(1, len - RECORD_HEADER_LEN)]).seal(7, before, false, Some(&mut Packer::default()));
            let segment = [&[0; BLOCK_LEN], block.bytes()].concat();
            let FrameCheck::Good(frame) = check_frame(&segment, BLOCK_LEN, 7, before) else { panic!("it is valid") };
            assert_eq!((frame.header.kind, frame.records_len()), (kind, len));
        }
    }

    #[test]
    fn a_batch_splits_at_a_record() {
        let mut back = batch(&[(1, 3000), (2, 3000), (3, 3000)]);
        let cost = back.cost();
        assert!(back.split_front(0).is_none());
        let front = back.split_front(2 * BLOCK_LEN).expect("two records fit into two blocks");
        assert_eq!((front.last(), back.first()), (Zxid(2), Zxid(3)));
        assert_eq!(front.cost() + back.cost(), cost);
        assert_eq!(unseal(front).len() + unseal(back).len(), 3);
    }

    #[test]
    #[should_panic(expected = "pushed after")]
    fn pushing_a_non_increasing_zxid_panics() {
        batch(&[(2, 1), (2, 1)]);
    }
}
