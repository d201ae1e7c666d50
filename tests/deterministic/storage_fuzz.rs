//! Seeded mutation of log segments and snapshots. Reading arbitrary bytes must return a result or an error, and never
//! panic.
//!
//! Half of the mutants get their checksums recomputed, so that they reach the code after the checksum checks. A failing
//! seed is printed. `STORAGE_FUZZ_SEED=<n>` runs only that seed, and `STORAGE_FUZZ_EXECUTIONS=<n>` sets the number of
//! runs.

use std::panic;

#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/files.rs"]
mod files;
#[expect(unreachable_pub, reason = "a module of a library, too")]
#[path = "../fuzz/src/storage.rs"]
mod targets;

use zoo_core::ids::Zxid;
use zoo_core::random::{Random, spread};
use zoo_core::storage::disk::{BLOCK_LEN, BlockBuf};
use zoo_core::storage::dump;
use zoo_core::storage::log::format::{FrameLayout, KIND_COMPRESSED, frame_field, seal_sectors, segment_field};
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::snapshot::format::{SnapshotInfo, SnapshotWriter, field};
use zoo_core::storage::{DurableTree, DurableTreeOptions};
use zoo_core::time::WallTime;

/// The number of mutated inputs. A debug build runs fewer, because unoptimized checksums are slow.
const EXECUTIONS: u64 = if cfg!(debug_assertions) { 4_000 } else { 100_000 };

/// Small but complete inputs: a segment with plain and compressed frames, and snapshots of both kinds.
fn seeds() -> Vec<Vec<u8>> {
    let disk = SimDisk::new(1);
    let mut options = DurableTreeOptions::new(9);
    options.core.segment_len = 16 << 10;
    options.core.record_len_max = 6 << 10;
    let mut storage =
        DurableTree::over(Box::new(disk.clone()), options, Box::new(|| WallTime(5))).expect("a new folder");
    storage.create("/a", b"data", 1).expect("a new znode");
    storage.create("/a/b", &[7; 600], 0).expect("a new znode");
    storage.create("/compressed", &b"phrase".repeat(900), 0).expect("a new znode");
    storage.snapshot().expect("no fault");
    let mut seeds: Vec<Vec<u8>> = disk
        .files()
        .into_iter()
        .filter(|(_, bytes)| bytes.iter().any(|&byte| byte != 0))
        .map(|(_, mut bytes)| {
            bytes.truncate(24 << 10);
            bytes
        })
        .collect();
    assert!(seeds.len() >= 2);
    // Add a handwritten snapshot with sessions.
    let mut writer = SnapshotWriter::new(1, SnapshotInfo { zxid: Zxid(3), sessions: 1, ..SnapshotInfo::default() });
    let mut block = BlockBuf::zeroed(0);
    let mut bytes = Vec::new();
    writer.header(&mut block);
    bytes.extend_from_slice(block.bytes());
    writer.records_frame(&[1, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 16, 0], 1, &mut block);
    bytes.extend_from_slice(block.bytes());
    writer.footer(&mut block);
    bytes.extend_from_slice(block.bytes());
    seeds.push(bytes);
    seeds
}

fn mutate(bytes: &mut Vec<u8>, seeds: &[Vec<u8>], random: &mut Random) {
    for _ in 0..1 + random.index(4) {
        let len = bytes.len();
        // Prefer offsets near the start of a block, because most fields are stored there.
        let at = match random.index(3) {
            0 => random.index(len),
            1 if random.one_in(3) => {
                (random.index(len / BLOCK_LEN + 1) * BLOCK_LEN + 512 + random.index(120)).min(len.saturating_sub(1))
            }
            _ => (random.index(len / BLOCK_LEN + 1) * BLOCK_LEN + random.index(120)).min(len.saturating_sub(1)),
        };
        if bytes.is_empty() {
            return;
        }
        match random.index(8) {
            0 => bytes[at] ^= 1 << random.index(8),
            1 => bytes[at] = random.index(256) as u8,
            2 => {
                let number = [0, 1, u32::MAX, i32::MAX as u32, 1 << 31, random.index(5000) as u32][random.index(6)];
                let end = (at + 4).min(len);
                bytes[at..end].copy_from_slice(&number.to_be_bytes()[..end - at]);
            }
            3 => bytes.truncate(at),
            4 => {
                let end = (at + random.index(BLOCK_LEN)).min(len);
                bytes[at..end].fill(0);
            }
            5 => {
                let from = random.index(len);
                let count = random.index(BLOCK_LEN).min(len - from.max(at));
                bytes.copy_within(from..from + count, at);
            }
            6 => {
                let donor = &seeds[random.index(seeds.len())];
                let block = at / BLOCK_LEN * BLOCK_LEN;
                let count = BLOCK_LEN.min(len - block).min(donor.len().saturating_sub(block));
                if count > 0 {
                    bytes[block..block + count].copy_from_slice(&donor[block..block + count]);
                }
            }
            _ => {
                let extra = random.index(600);
                bytes.extend(std::iter::repeat_n(random.index(256) as u8, extra));
            }
        }
    }
}

/// Recomputes the checksums of the headers.
fn mend(bytes: &mut [u8]) {
    if bytes.len() >= segment_field::LEN && bytes.starts_with(b"zoosegmt") {
        let crc = crc32fast::hash(&bytes[..segment_field::CRC]);
        bytes[segment_field::CRC..segment_field::CRC + 4].copy_from_slice(&crc.to_be_bytes());
    }
    for at in (0..bytes.len().saturating_sub(511)).step_by(BLOCK_LEN) {
        if bytes[at..].starts_with(b"zfrm") {
            if let Some(frame) =
                bytes.get_mut(at..at + BLOCK_LEN).filter(|frame| frame[frame_field::KIND + 3] == KIND_COMPRESSED as u8)
            {
                // Only with valid sectors does a changed stream reach the decompression.
                seal_sectors(frame, FrameLayout::of(0), &[]);
            }
            let crc = crc32fast::hash(&bytes[at + frame_field::LOG_ID..at + 512]);
            bytes[at + frame_field::CRC..at + frame_field::CRC + 4].copy_from_slice(&crc.to_be_bytes());
        }
        if bytes[at..].starts_with(b"zsnp") {
            let blocks = &bytes[at + field::BLOCKS..at + field::BLOCKS + 4];
            let blocks = blocks.iter().fold(0_usize, |number, &byte| number << 8 | usize::from(byte));
            let end = at.saturating_add(blocks.saturating_mul(BLOCK_LEN));
            if blocks > 0 && end <= bytes.len() {
                let crc = crc32fast::hash(&bytes[at + field::LOG_ID..end]);
                bytes[at + field::CRC..at + field::CRC + 4].copy_from_slice(&crc.to_be_bytes());
            }
        }
    }
}

fn mutant(seed: u64, seeds: &[Vec<u8>]) -> Vec<u8> {
    let mut random = Random::xorshift(spread(seed)).without_low_bits(11);
    random.index(2);
    let mut bytes = seeds[random.index(seeds.len())].clone();
    mutate(&mut bytes, seeds, &mut random);
    if random.index(2) == 0 {
        mend(&mut bytes);
    }
    bytes
}

#[test]
fn arbitrary_bytes_never_make_a_reader_panic() {
    let seeds = seeds();
    let range = match std::env::var("STORAGE_FUZZ_SEED") {
        Ok(seed) => {
            let seed = seed.parse().expect("a number in STORAGE_FUZZ_SEED");
            seed..seed + 1
        }
        Err(_) => {
            let executions = std::env::var("STORAGE_FUZZ_EXECUTIONS").map(|count| count.parse().expect("a number"));
            0..executions.unwrap_or(EXECUTIONS)
        }
    };
    let mut answers = std::collections::BTreeSet::new();
    let count = range.end - range.start;
    for seed in range {
        let bytes = mutant(seed, &seeds);
        let answer = panic::catch_unwind(|| dump::fuzz(&bytes));
        answers.insert(answer.unwrap_or_else(|_| panic!("STORAGE_FUZZ_SEED={seed} makes a reader panic")));
    }
    println!("{count} mutants, {} different answers", answers.len());
    assert!(count < 1000 || answers.len() > 100, "mutants cover too few cases: {}", answers.len());
}

/// Runs the fuzz targets on their seed inputs, first unchanged and then with a few bits flipped. This detects a target
/// that no longer matches the file formats. The test is needed because the test suite does not run the coverage-guided
/// fuzzer (`tests/fuzz/run`).
#[test]
fn the_targets_of_guided_fuzzing_run() {
    type Target = fn(&[u8]) -> u64;
    let all: [(Target, Vec<_>); 2] =
        [(targets::log, targets::log_seeds()), (targets::snapshot, targets::snapshot_seeds())];
    for (target, seeds) in all {
        for (name, mut seed) in seeds {
            let seen = target(&seed);
            assert!(seen > 1 || !name.starts_with("folder"), "{name}: an intact folder yields data");
            let mut random = Random::xorshift(0x5eed).without_low_bits(11);
            for _ in 0..20 {
                let at = random.index(seed.len());
                seed[at] ^= 1 << random.index(8);
                target(&seed);
            }
        }
    }
}
