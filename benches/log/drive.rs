//! Drives the real log core and io_uring on a real folder. The batches are sized so that each log frame has an exact
//! length. `fio-profiles/run` compares the results with fio's writes of that length.
//!
//! The benchmark runs the same loop as `server/log_thread.rs`: take commands, step the log core, wait for the disk,
//! pass on completions, and report. Unlike a server, it also does the replica's work on that thread. As in a loaded
//! server, the next batch is built while a frame is being written. That batch then waits in the log core's queue.
//!
//! With `Plan::ahead` set to 0, a batch is submitted only after the previous one is durable. This models a single
//! writer that waits for each response before it writes again.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::ids::Zxid;
use zoo_core::random::Random;
use zoo_core::storage::disk::{BLOCK_LEN, Completion, Disk, FileId};
use zoo_core::storage::engine::{Command, LogCore, Options, Report, RoomState};
use zoo_core::storage::log::format::{FRAME_HEADER_LEN, FrameLayout, RECORD_HEADER_LEN, segment_name};
use zoo_core::storage::log::{Batch, BatchBuilder};
use zoo_core::storage::recovery;
use zoo_core::storage::snapshot::{SnapshotInfo, SnapshotSource};
use zoo_runtime::os::clock;
use zoo_runtime::os::fs::disk::{self, DataDisk, Durability};

/// The log id used by the benchmarks.
const LOG_ID: u64 = 0x0be7_c410;
/// A record's payload length: a setData of 100 bytes in Apache's record format, including header and digest.
const PAYLOAD_LEN: usize = 184;
/// The number of warm-up frames. If they are short, that is enough for the current and the next segments to be zero-filled.
pub(crate) const WARM_UP_FRAMES: usize = 640;

/// A log in a folder.
pub(crate) struct Log {
    disk: DataDisk,
    core: LogCore,
    zxid: Zxid,
    /// The last zxid of each submitted frame that is not yet durable, oldest first.
    under_way: Vec<Zxid>,
    completions: Vec<Completion>,
    snapshots_done: usize,
    oldest: u64,
    payload: Vec<u8>,
    /// As in a server, a batch begins with space for as much as the one before.
    builder: BatchBuilder,
}

impl Log {
    /// Creates a log in an empty or new folder.
    pub(crate) fn begin(folder: &Path, durability: Option<Durability>, options: Options) -> Self {
        fs::create_dir_all(folder).expect("the bench's folder can be made");
        let how = disk::Options { durability, ..disk::Options::default() };
        let mut disk = DataDisk::open(folder, &how).expect("the bench's folder can be written to");
        assert!(disk.is_direct(), "{} refuses O_DIRECT: choose a folder on a real file system", folder.display());
        let recovered =
            recovery::recover(&mut disk, &recovery::Options::default(), &mut |_| {}).expect("an intact folder");
        let zxid = recovered.log.tail.end.zxid;
        let core = LogCore::open(&mut disk, options, &recovered.log, LOG_ID).expect("the log starts");
        Self {
            disk,
            core,
            zxid,
            under_way: Vec::new(),
            completions: Vec::new(),
            snapshots_done: 0,
            oldest: 1,
            payload: Random::new(1).bytes(1 << 20),
            builder: BatchBuilder::new(),
        }
    }

    /// How writes to this log are made durable.
    pub(crate) fn durability(&self) -> Durability {
        self.disk.durability()
    }

    /// Each record has other bytes, so that no frame shrinks by compression.
    fn next_payload(&self, len: usize) -> &[u8] {
        &self.payload[self.zxid.0 as usize * PAYLOAD_LEN % (self.payload.len() - len)..][..len]
    }

    /// A batch that fills a frame of exactly this length: records of [`PAYLOAD_LEN`] bytes, and a longer one at the
    /// end.
    pub(crate) fn batch_of_frame(&mut self, frame_len: usize) -> Batch {
        let records_len = records_len_of(frame_len);
        let mut builder = std::mem::take(&mut self.builder);
        let mut rest = records_len;
        while rest > 0 {
            let whole = RECORD_HEADER_LEN + PAYLOAD_LEN;
            let len = if rest >= 2 * whole { whole } else { rest };
            self.zxid = Zxid(self.zxid.0 + 1);
            builder.push(self.zxid, self.next_payload(len - RECORD_HEADER_LEN));
            rest -= len;
        }
        self.builder = builder.successor();
        builder.finish().expect("at least one record")
    }

    /// A batch of `records` records of [`PAYLOAD_LEN`] bytes.
    pub(crate) fn batch_of_records(&mut self, records: usize) -> Batch {
        let mut builder = std::mem::take(&mut self.builder);
        for _ in 0..records {
            self.zxid = Zxid(self.zxid.0 + 1);
            builder.push(self.zxid, self.next_payload(PAYLOAD_LEN));
        }
        self.builder = builder.successor();
        builder.finish().expect("at least one record")
    }

    /// Submits a batch to the log core. When this function returns, the write of the batch has started, unless another
    /// frame is still in flight. The batch may even be durable already.
    pub(crate) fn append(&mut self, batch: Batch) {
        self.under_way.push(batch.last());
        self.core.handle(Command::Append(batch));
        self.step();
    }

    /// The number of submitted batches that are not yet durable.
    pub(crate) fn pending(&self) -> usize {
        self.under_way.len()
    }

    /// Waits until at least one pending batch has completed. Returns at once if no batch is pending.
    pub(crate) fn wait(&mut self) {
        let before = self.pending();
        while before > 0 && self.pending() == before {
            self.disk.wait(true, &mut self.completions).expect("the disk works");
            for completion in self.completions.drain(..) {
                self.core.complete(completion);
            }
            self.core.confirm(&mut self.disk);
            self.report();
            self.step();
        }
    }

    /// Waits until the log core reports that its segments are zero-filled. It is not enough to wait until the disk
    /// seems quiet, because the final sync may just be slow.
    pub(crate) fn settle(&mut self) {
        while !self.core.is_prepared() {
            self.step();
            self.disk.wait(false, &mut self.completions).expect("the disk works");
            for completion in self.completions.drain(..) {
                self.core.complete(completion);
            }
            thread::sleep(Duration::from_micros(50));
        }
    }

    fn step(&mut self) {
        // Without the time, the core reads the modification time for every frame, which makes the write slower.
        self.core.set_time(clock::now());
        while self.core.step(&mut self.disk) {
            self.report();
            // Poll for completions between steps, as the log thread does.
            self.disk.wait(false, &mut self.completions).expect("the disk works");
            for completion in self.completions.drain(..) {
                self.core.complete(completion);
            }
            self.core.confirm(&mut self.disk);
            self.report();
        }
        self.report();
    }

    fn report(&mut self) {
        while let Some(report) = self.core.poll_report() {
            match report {
                Report::Durable { through, .. } => self.under_way.retain(|&last| last > through),
                Report::SnapshotDone(_) => self.snapshots_done += 1,
                Report::Room(room) => assert!(room.state != RoomState::Full, "the disk is full"),
                Report::SnapshotFailed { error, .. } | Report::Failed(error) => panic!("the log failed: {error}"),
                _ => {}
            }
        }
    }

    /// Removes all but the newest three segments, so that the benchmark needs little space.
    pub(crate) fn remove_old(&mut self) {
        while let Ok(Some(_)) = self.exists(self.oldest + 3) {
            let _ = self.disk.remove(&segment_name(self.oldest));
            self.oldest += 1;
        }
    }

    fn exists(&mut self, sequence: u64) -> Result<Option<()>, ()> {
        let name = segment_name(sequence);
        let entries = self.disk.list().map_err(drop)?;
        Ok(entries.iter().any(|entry| entry.name == name).then_some(()))
    }

    /// Starts a snapshot of `len` filler bytes.
    pub(crate) fn start_snapshot(&mut self, len: u64) {
        let info = SnapshotInfo {
            zxid: self.zxid,
            digest_version: 2,
            digest: 1,
            znodes: len.div_ceil(FILLER.len() as u64),
            ..SnapshotInfo::default()
        };
        self.core.handle(Command::Snapshot(Box::new(Filler { info, left: info.znodes })));
        self.step();
    }

    pub(crate) fn is_snapshotting(&self) -> bool {
        self.core.is_snapshotting()
    }

    pub(crate) fn snapshots_done(&self) -> usize {
        self.snapshots_done
    }

    /// Reads a whole file through the disk layer, as recovery does. Returns its length.
    pub(crate) fn read_whole(&mut self, name: &str, into: &mut Vec<u8>) -> usize {
        let file: FileId = self.disk.open(name).expect("the segment is there");
        let len = self.disk.len(file).expect("it has a length") as usize;
        into.resize(len, 0);
        let read = self.disk.read(file, 0, into).expect("it can be read");
        self.disk.close(file);
        assert_eq!(read, len, "{name} was not read whole");
        len
    }
}

/// A snapshot record of meaningless bytes. Only recovery would notice that it is invalid.
const FILLER: [u8; 200] = [0x3c; 200];

struct Filler {
    info: SnapshotInfo,
    left: u64,
}

impl SnapshotSource for Filler {
    fn info(&self) -> SnapshotInfo {
        self.info
    }

    fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> u32 {
        let mut count = 0;
        while self.left > 0 && out.len() < budget {
            out.extend_from_slice(&FILLER);
            self.left -= 1;
            count += 1;
        }
        count
    }
}

/// The maximum number of record bytes in a frame of this length.
pub(crate) fn records_len_of(frame_len: usize) -> usize {
    assert!(frame_len.is_multiple_of(BLOCK_LEN), "a frame of {frame_len} bytes");
    // Besides its records, a frame holds a header and a table of sector CRCs. Use binary search to find the largest
    // number of record bytes that fits.
    let (mut low, mut high) = (1, frame_len - FRAME_HEADER_LEN);
    while low < high {
        let middle = (low + high).div_ceil(2);
        if FrameLayout::of(middle).len <= frame_len { low = middle } else { high = middle - 1 }
    }
    assert_eq!(FrameLayout::of(low).len, frame_len, "no records fill a frame of {frame_len} bytes");
    low
}

/// The results of [`measure`].
pub(crate) struct Measured {
    pub(crate) frames: usize,
    pub(crate) took: Duration,
    /// The intervals between consecutive frames becoming durable, sorted.
    pub(crate) gaps: Vec<Duration>,
}

/// What to append, and how.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    /// The length of each frame, in bytes.
    pub(crate) frame_len: usize,
    /// The number of batches that may be submitted while an earlier batch is not yet durable. With 0, each batch waits
    /// until the previous one is durable.
    pub(crate) ahead: usize,
    /// The number of warm-up frames.
    pub(crate) warm_up: usize,
    /// The duration of the measurement.
    pub(crate) time: Duration,
    /// The maximum number of frames.
    pub(crate) frames_max: usize,
    /// If set, snapshots of this length are written during the measurement, one after another.
    pub(crate) snapshots: Option<u64>,
}

/// Appends frames of one length, each as soon as the one before is durable.
///
/// In a server, the replica builds batches on its own core, while the disk writes. So if `ahead` is above 0, building a
/// batch adds no delay to the result. If `ahead` is 0, which models a single writer, the result includes the build
/// time.
pub(crate) fn measure(log: &mut Log, plan: Plan) -> Measured {
    let Plan { frame_len, ahead, warm_up, time, frames_max, snapshots } = plan;
    let mut gaps = Vec::with_capacity(1 << 16);
    let mut took = Duration::ZERO;
    let mut last = Instant::now();
    let mut iteration = 0;
    while took < time && iteration < frames_max || iteration <= warm_up {
        if let Some(len) = snapshots
            && iteration >= warm_up
            && !log.is_snapshotting()
        {
            log.start_snapshot(len);
        }
        let before = log.pending();
        let mut submitted = 0;
        if before <= ahead {
            let start = Instant::now();
            let batch = log.batch_of_frame(frame_len);
            if ahead > 0 && before == 0 {
                last += start.elapsed();
            }
            log.append(batch);
            submitted = 1;
        } else {
            log.wait();
        }
        for _ in log.pending()..before + submitted {
            let now = Instant::now();
            let gap = now - last;
            last = now;
            iteration += 1;
            if iteration > warm_up {
                gaps.push(gap);
                took += gap;
            }
            if frame_len * iteration % (256 << 20) < frame_len {
                log.remove_old();
                last = Instant::now();
            }
        }
    }
    while log.pending() > 0 {
        log.wait();
    }
    let frames = gaps.len();
    gaps.sort_unstable();
    Measured { frames, took, gaps }
}
