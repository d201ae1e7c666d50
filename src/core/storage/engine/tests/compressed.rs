//! Tests which frames the log core compresses, and that every reader gets their records back.

use super::*;
use crate::storage::disk::Took;
use crate::storage::dump::{self, LogItem};
use crate::storage::log::format::{FrameHeader, KIND_COMPRESSED};
use crate::storage::log::read_between;

fn roomy() -> Options {
    Options { segment_len: 1 << 20, record_len_max: 200_000, snapshots_retained: 0, ..options() }
}

/// Noise, one repeated byte, a repeated phrase, or stretches of each.
fn any_value(random: &mut Random, len: usize) -> Vec<u8> {
    let mut value = Vec::new();
    while value.len() < len {
        let stretch = if random.one_in(2) { len } else { 1 + random.index(len) };
        let phrase_len = [1, 1 + random.index(300), stretch][random.index(3)];
        value.extend(random.bytes(phrase_len).iter().cycle().take(stretch));
    }
    value.truncate(len);
    value
}

impl Rig {
    fn append_values(&mut self, values: impl IntoIterator<Item = Vec<u8>>) -> Records {
        let records: Records = (self.next..).map(Zxid).zip(values).collect();
        let mut builder = BatchBuilder::new();
        records.iter().for_each(|(zxid, value)| builder.push(*zxid, value));
        self.next += records.len() as i64;
        self.core.handle(Command::Append(builder.finish().expect("some records")));
        records
    }

    /// Starts what is ready, and completes what is in flight as if it had taken `time`.
    fn turn(&mut self, time: Duration) {
        let mut done = Vec::new();
        while self.core.step(&mut self.disk) {}
        self.disk.wait(true, &mut done).expect("the simulated disk waits");
        for completion in done {
            self.core.complete(Completion { took: Took { write: Some(time), sync: None }, ..completion });
        }
    }

    fn frames(&self) -> Vec<FrameHeader> {
        let mut disk = self.disk.clone();
        let mut frames = Vec::new();
        for sequence in dump::segments(&mut disk).expect("no fault") {
            let is_valid = dump::log_segment(&mut disk, sequence, &mut |item| {
                if let LogItem::Frame { header, .. } = item {
                    frames.push(header);
                }
            });
            assert_eq!(is_valid, Ok(true));
        }
        frames
    }
}

#[test]
fn any_mix_of_values_comes_back_whole() {
    let mut kinds = [0; 2];
    for seed in 0..if cfg!(debug_assertions) { 12 } else { 500 } {
        let mut random = Random::new(seed);
        let mut rig = Rig::new(roomy());
        let write_time = Duration::from_millis(seed % 2 * 10);
        let mut expected = Records::new();
        for _ in 0..60 {
            let len_max = [10, 500, 500, 9000, 9000, 200_000][random.index(6)];
            let lens: Vec<_> = (0..=random.index(6)).map(|_| random.index(len_max)).collect();
            expected.extend(rig.append_values(lens.into_iter().map(|len| any_value(&mut random, len))));
            // A step without a completion prepares a frame that later batches join.
            rig.core.step(&mut rig.disk);
            (0..random.index(3)).for_each(|_| rig.turn(write_time));
        }
        rig.settle();
        rig.frames().iter().for_each(|frame| kinds[usize::from(frame.kind == KIND_COMPRESSED)] += 1);
        assert!(tail_of(&rig.disk.crash_image(seed), Zxid::ZERO).expect("valid").1 == expected, "seed {seed}");

        let after = random.index(expected.len());
        let mut sent = Records::new();
        let read = read_between(&mut rig.disk, Zxid(after as i64), Zxid(rig.next - 1), |records| {
            sent.extend(records.map(|record| (record.zxid, record.payload.to_vec())));
            true
        });
        assert!(read.is_ok() && sent == expected[after..], "seed {seed}");
        assert_eq!(rig.truncate(after as i64), Report::Truncated { through: Zxid(after as i64) });
        assert!(tail_of(&rig.disk, Zxid::ZERO).expect("valid").1 == expected[..after], "seed {seed}");
    }
    assert!(kinds.iter().all(|&frames| frames > 100), "{kinds:?} plain and compressed frames");
}

#[test]
fn long_records_are_compressed_if_they_shrink_and_short_ones_only_on_a_slow_disk() {
    let mut rig = Rig::new(roomy());
    let mut blocks_of = |values: Vec<Vec<u8>>, millis: u64| {
        rig.append_values(values);
        (0..20).for_each(|_| rig.turn(Duration::from_millis(millis)));
        rig.frames().last().expect("a frame").blocks
    };
    assert_eq!(blocks_of(vec![vec![7; 50_000]], 0), 1);
    assert_eq!(blocks_of(vec![Random::new(1).bytes(50_000)], 0), 13);
    assert_eq!(blocks_of(vec![vec![7; 500]; 20], 0), 3);
    (0..5).for_each(|_| assert_eq!(blocks_of(vec![vec![7; 500]], 10), 1));
    assert_eq!(blocks_of(vec![vec![7; 500]; 20], 10), 1);
}

#[test]
fn what_a_learner_lacks_is_measured_and_read_without_compression() {
    let mut rig = Rig::new(roomy());
    for _ in 0..50 {
        rig.append_values([vec![7; 200_000]]);
        rig.settle();
    }
    assert!(rig.frames().iter().all(|frame| frame.sequence == 1));
    let lacking = rig.core.bytes_after(Zxid(25)).expect("it is kept");
    assert!((5_000_000..5_200_000).contains(&lacking), "{lacking}");
    let mut pieces = Vec::new();
    let read = read_between(&mut rig.disk, Zxid::ZERO, Zxid(50), |records| {
        pieces.push(records.count());
        true
    });
    assert_eq!((read, pieces), (Ok(()), vec![11, 11, 11, 11, 6]), "a piece ends after 2 MiB of records");
}

#[test]
fn a_restart_keeps_the_measure_of_the_log() {
    let mut rig = Rig::new(options());
    for _ in 0..40 {
        rig.append_values([vec![7; 6000]]);
        rig.settle();
    }
    let lacking = rig.core.bytes_after(Zxid::ZERO);
    assert!(rig.core.segments.in_use.len() == 3 && lacking > Some(40 * 8192), "{lacking:?}");
    assert_eq!(Rig::over(rig.disk.restart(), options()).core.bytes_after(Zxid::ZERO), lacking);
}

#[test]
fn the_frames_of_a_compressed_snapshot_have_little_padding() {
    let mut rig = Rig::new(roomy());
    rig.append(1);
    let source = Numbers { zxid: Zxid(1), given: -200_000 };
    rig.core.handle(Command::Snapshot(Box::new(source)));
    rig.settle();
    assert!(read_numbers(&rig.disk, Zxid(1)).into_iter().eq(-199_999..=1));
    let file = &rig.disk.files()[&snapshot_name(Zxid(1))];
    let padding: usize =
        file.chunks(BLOCK_LEN).map(|block| block.iter().rev().take_while(|&&byte| byte == 0).count()).sum();
    assert!(file.len() < 1_100_000 && padding < file.len() / 12, "{padding} of {} bytes", file.len());
}
