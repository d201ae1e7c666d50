//! Decides which frames the log core tries to compress.
//!
//! Long records compress quickly and well. Short ones take about as long as a fast disk needs to write them, so they are
//! tried only on a slow disk.

use std::time::Duration;

use crate::storage::compression::Packer;
use crate::storage::disk::{BLOCK_LEN, Took};
use crate::storage::log::Batch;

/// A disk is slow if a write takes this long on average, and also [`SLOW_BYTE_NS`] for each byte.
const SLOW_WRITE: Duration = Duration::from_millis(1);
/// About three times as long as compressing a byte of short records.
const SLOW_BYTE_NS: u128 = 6;
/// A longer write counts as this long, so that one stall does not make the disk slow.
const WRITE_TIME_MAX: Duration = Duration::from_millis(10);
/// The means cover about this many frames.
const MEAN_FRAMES: u32 = 16;
/// After this many frames in a row that did not shrink, only one in as many is tried.
const MISSES_MAX: u64 = 8;

#[derive(Default)]
pub(super) struct Compressing {
    packer: Packer,
    /// The moving averages of the time and the length of the log's writes.
    mean_time: Duration,
    mean_len: u64,
    /// How many frames were worth a try since one has shrunk.
    misses: u64,
}

impl Compressing {
    pub(super) fn record_write(&mut self, len: u64, took: Took) {
        let time = (took.write.unwrap_or_default() + took.sync.unwrap_or_default()).min(WRITE_TIME_MAX);
        self.mean_time = (self.mean_time * (MEAN_FRAMES - 1) + time) / MEAN_FRAMES;
        self.mean_len = (self.mean_len * u64::from(MEAN_FRAMES - 1) + len) / u64::from(MEAN_FRAMES);
    }

    /// Whether records of this length are worth the time, if they shrink.
    pub(super) fn pays_for(&self, record_len: usize) -> bool {
        record_len > BLOCK_LEN || self.is_disk_slow()
    }

    pub(super) fn is_disk_slow(&self) -> bool {
        self.mean_time >= SLOW_WRITE && self.mean_time.as_nanos() >= SLOW_BYTE_NS * u128::from(self.mean_len)
    }

    pub(super) fn is_worth_a_try(&self, batch: &Batch) -> bool {
        batch.frame_len() > BLOCK_LEN && self.pays_for(batch.record_len_max())
    }

    /// The packer, if the frame of this batch is to be tried.
    pub(super) fn packer_for(&mut self, batch: &Batch) -> Option<&mut Packer> {
        let is_turn = self.misses < MISSES_MAX || self.misses.is_multiple_of(MISSES_MAX);
        (is_turn && self.is_worth_a_try(batch)).then_some(&mut self.packer)
    }

    /// Call this for each frame that was worth a try.
    pub(super) const fn record_outcome(&mut self, has_shrunk: bool) {
        self.misses = if has_shrunk { 0 } else { self.misses + 1 };
    }

    pub(super) const fn packer(&mut self) -> &mut Packer {
        &mut self.packer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Zxid;
    use crate::storage::log::BatchBuilder;

    fn batch(records: i64, len: usize) -> Batch {
        let mut builder = BatchBuilder::new();
        (1..=records).for_each(|zxid| builder.push(Zxid(zxid), &vec![0; len]));
        builder.finish().expect("not empty")
    }

    fn after_writes(len: u64, micros: u64) -> Compressing {
        let mut compressing = Compressing::default();
        let took = Took { write: None, sync: Some(Duration::from_micros(micros)) };
        (0..100).for_each(|_| compressing.record_write(len, took));
        compressing
    }

    #[test]
    fn short_records_are_tried_only_on_a_slow_disk_and_one_block_never() {
        for (len, micros, is_slow) in [(4096, 200, false), (1 << 20, 2000, false), (1 << 20, 8000, true)] {
            let mut compressing = after_writes(len, micros);
            assert_eq!(compressing.packer_for(&batch(100, 100)).is_some(), is_slow, "{len} bytes in {micros} µs");
            assert!(compressing.packer_for(&batch(1, 5000)).is_some());
            assert!(compressing.packer_for(&batch(10, 100)).is_none());
        }
    }

    #[test]
    fn one_stall_does_not_make_a_disk_slow() {
        let mut compressing = after_writes(4096, 200);
        compressing.record_write(4096, Took { write: Some(Duration::from_secs(5)), sync: None });
        assert!(!compressing.pays_for(100));
    }

    #[test]
    fn frames_that_do_not_shrink_are_seldom_tried_until_one_does() {
        let mut compressing = Compressing::default();
        let mut tries = |frames: usize, shrinks: bool| {
            let is_tried = |_: &usize| {
                let is_tried = compressing.packer_for(&batch(1, 5000)).is_some();
                compressing.record_outcome(is_tried && shrinks);
                is_tried
            };
            (0..frames).filter(is_tried).count()
        };
        assert_eq!([tries(8, false), tries(81, false), tries(20, true)], [8, 11, 13]);
    }
}
