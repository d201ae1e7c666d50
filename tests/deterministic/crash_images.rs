//! Cuts the power after every disk operation of a run, recovers, and compares the result with the acknowledged
//! transactions.
//!
//! The run appends batches of varying size across several small segments. It also takes snapshots, purges old files,
//! and closes and reopens the log. The test repeats the run with a power cut at each operation: write, sync, create,
//! rename, remove and directory sync.
//!
//! For each cut, the test generates several disk images. Each image keeps a random subset of the unsynced sectors, file
//! names and file lengths. Recovery from each image must give a prefix of the appended transactions. That prefix must
//! include every transaction that was reported durable. The bytes and the tree must match exactly. The log must then
//! accept more writes, and survive another power cut.

use std::collections::BTreeMap;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::random::Random;
use zoo_core::storage::disk::Disk;
use zoo_core::storage::dump::{self, LogItem};
use zoo_core::storage::engine::{Command, LogCore, Options, Report};
use zoo_core::storage::image::ImageSource;
use zoo_core::storage::log::format::KIND_COMPRESSED;
use zoo_core::storage::log::{BatchBuilder, LogIndex};
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::time::WallTime;
use zoo_core::tree::{self, Tree};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnDigest, TxnHeader, TxnRecord};

/// The number of random disk images that are tested for each power cut.
const IMAGES: u64 = if cfg!(debug_assertions) { 2 } else { 40 };
/// A debug build tests only every n-th operation.
const STEP: usize = if cfg!(debug_assertions) { 7 } else { 1 };
const LOG_ID: u64 = 0x0123_4567_89ab_cdef;

fn options(force_sync: bool) -> Options {
    Options { segment_len: 48 << 10, record_len_max: 11 << 10, force_sync, snapshots_retained: 2, ..Options::default() }
}

/// The data of the transaction with this number.
type Values = fn(i64) -> Vec<u8>;

/// Values that leave every frame plain.
fn plain(number: i64) -> Vec<u8> {
    Random::new(number as u64).bytes(((number * 131) % 700) as usize)
}

/// Some of these values are long, and shrink to a third.
fn mixed(number: i64) -> Vec<u8> {
    if number % 4 == 0 { Random::new(number as u64).bytes(3000).repeat(3) } else { plain(number) }
}

/// Builds the transaction with this number. The number alone determines its operation and content.
fn transaction(tree: &Tree, number: i64, values: Values) -> Vec<u8> {
    let data = values(number);
    let target = format!("/n{}", number - number % 5);
    let (op, txn) = match number % 5 {
        _ if number == 1 => (OpCode::CREATE_SESSION, Txn::CreateSession { timeout_ms: 4000 }),
        0 => {
            let parent_cversion = tree.view().znode("/").expect("a root").persisted().cversion + 1;
            let kind = if number % 3 == 0 { CreateKind::Ephemeral } else { CreateKind::Persistent };
            let path = target.into();
            (
                OpCode::CREATE,
                Txn::Create(CreateTxn { path, data: Some(&data), acl: AclList::OPEN, kind, parent_cversion }),
            )
        }
        3 if number % 15 == 3 && number > 5 => (OpCode::DELETE, Txn::Delete { path: target.into() }),
        step if number > 5 => {
            (OpCode::SET_DATA, Txn::SetData { path: target.into(), data: Some(&data), version: step as i32 })
        }
        _ => (OpCode::ERROR, Txn::Error { err: ErrorCode::NO_NODE }),
    };
    let header =
        TxnHeader { session: SessionId(7), cxid: number as i32, zxid: Zxid(number), time: WallTime(number), op };
    // The record has no digest. The caller computes it by applying the record to its own copy of the tree.
    let mut bytes = Vec::new();
    TxnRecord { header, txn, digest: None }.encode(&mut bytes);
    bytes
}

/// All transactions of a run and the digest after each, computed once.
struct Script {
    records: Vec<Vec<u8>>,
    digests: Vec<u64>,
}

impl Script {
    fn new(len: i64, values: Values) -> Self {
        let mut tree = Tree::new(tree::Options::default());
        let (mut records, mut digests) = (vec![Vec::new()], vec![tree.view().digest()]);
        for number in 1..=len {
            let bytes = transaction(&tree, number, values);
            let mut record = TxnRecord::decode(&bytes).expect("just encoded");
            tree.apply(&record.header, &record.txn, &mut Vec::new());
            let digest = tree.view().digest();
            record.digest = Some(TxnDigest { version: TxnDigest::VERSION, tree: digest });
            let mut with_digest = Vec::new();
            record.encode(&mut with_digest);
            records.push(with_digest);
            digests.push(digest);
        }
        Self { records, digests }
    }
}

/// The parts of a server's storage that this test needs.
struct Run<'a> {
    script: &'a Script,
    disk: SimDisk,
    core: LogCore,
    tree: Tree,
    sessions: BTreeMap<SessionId, i32>,
    appended: i64,
    durable: i64,
    failed: bool,
    snapshots: usize,
    purges: usize,
}

/// Recovers with or without helper threads.
fn recover_with(disk: &SimDisk, threads: usize) -> Result<Recovered, String> {
    let options = recovery::Options { threads, ..recovery::Options::default() };
    recovery::recover(&mut disk.clone(), &options, &mut |_| {}).map_err(|error| error.to_string())
}

fn recover(disk: &SimDisk) -> Result<Recovered, String> {
    recover_with(disk, 0)
}

impl<'a> Run<'a> {
    /// Opens the disk. Returns `None` if the power was cut meanwhile.
    fn open(script: &'a Script, disk: &SimDisk, force_sync: bool) -> Option<Self> {
        let Recovered { tree, sessions, log, .. } = recover(disk).expect("a disk that only lost power");
        let at = log.tail.end.zxid.0;
        let core = LogCore::open(&mut disk.clone(), options(force_sync), &log, LOG_ID).ok()?;
        Some(Self {
            script,
            disk: disk.clone(),
            core,
            tree,
            sessions,
            appended: at,
            durable: at,
            failed: false,
            snapshots: 0,
            purges: 0,
        })
    }

    fn append(&mut self, count: i64) {
        if self.failed {
            return;
        }
        let mut builder = BatchBuilder::new();
        for _ in 0..count {
            self.appended += 1;
            let bytes = &self.script.records[self.appended as usize];
            let record = TxnRecord::decode(bytes).expect("a record of the script");
            self.tree.apply(&record.header, &record.txn, &mut Vec::new());
            if let Txn::CreateSession { timeout_ms } = record.txn {
                self.sessions.insert(record.header.session, timeout_ms);
            }
            builder.push(Zxid(self.appended), bytes);
        }
        self.core.handle(Command::Append(builder.finish().expect("at least one")));
    }

    fn snapshot(&mut self) {
        if !self.failed && !self.core.is_snapshotting() {
            let sessions = self.sessions.iter().map(|(&id, &timeout_ms)| (id, timeout_ms)).collect();
            self.core.handle(Command::Snapshot(Box::new(ImageSource::new(self.tree.create_version(), sessions))));
        }
    }

    /// Runs the core for this many completions, or until it is idle.
    fn work(&mut self, completions: usize) {
        let mut done = Vec::new();
        for _ in 0..completions {
            while self.core.step(&mut self.disk) {}
            while let Some(report) = self.core.poll_report() {
                match report {
                    Report::Durable { through, .. } => self.durable = through.0,
                    Report::Failed(_) => self.failed = true,
                    Report::SnapshotDone(_) => self.snapshots += 1,
                    Report::Purged { .. } => self.purges += 1,
                    _ => {}
                }
            }
            self.disk.wait(true, &mut done).expect("the simulated disk waits");
            if done.is_empty() {
                return;
            }
            done.drain(..).for_each(|completion| self.core.complete(completion));
        }
    }

    fn settle(&mut self) {
        self.work(usize::MAX);
    }
}

/// Runs the script until it ends or the power is cut. Returns the highest zxid that was reported as durable, the
/// highest zxid that was appended, and the counts of snapshots and purges.
fn play(script: &Script, disk: &SimDisk, force_sync: bool) -> (i64, i64, [usize; 2]) {
    let (mut promised, mut appended, mut counts) = (0, 0, [0; 2]);
    for opening in 0..3 {
        let Some(mut run) = Run::open(script, disk, force_sync) else { break };
        for step in 0..9_i64 {
            // Some batches find the disk busy and share a frame. Others get their own frame.
            run.append(1 + (step * 5 + opening) % 7);
            run.work((step % 3) as usize);
            run.append(2);
            if step % 4 == 1 {
                run.snapshot();
            }
            if step % 2 == 0 {
                run.settle();
            }
            if step % 3 == 0 {
                run.core.handle(Command::Tick);
            }
        }
        if opening == 1 {
            run.settle();
            run.core.handle(Command::Close);
        }
        run.settle();
        // If a record was reported as durable before the log was reopened, it must survive. This holds even if the
        // reopened log has reported nothing.
        promised = promised.max(run.durable);
        appended = appended.max(run.appended);
        counts[0] += run.snapshots;
        counts[1] += run.purges;
        if run.failed {
            break;
        }
    }
    (promised, appended, counts)
}

/// Checks that the image holds a prefix of the script that includes all acknowledged transactions.
fn check(script: &Script, image: &SimDisk, promised: i64, appended: i64, what: &str) -> i64 {
    let recovered = recover(image).unwrap_or_else(|error| panic!("{what}: {error}"));
    let end = recovered.log.tail.end.zxid.0;
    assert!(end >= promised, "{what}: {promised} was reported as durable, found {end}");
    assert!(end <= appended, "{what}: found {end}, but appended only {appended}");
    assert_eq!(recovered.tree.view().zxid(), Zxid(end), "{what}");
    assert_eq!(recovered.tree.view().digest(), script.digests[end as usize], "{what}: the tree at {end}");
    assert_eq!(recovered.digest_mismatches.0, 0, "{what}");
    assert_eq!(recovered.sessions.len(), usize::from(end > 0), "{what}");
    assert!(recovered.skipped.is_empty(), "{what}: {:?}", recovered.skipped);
    if end % 4 == 0 {
        let beside = recover_with(image, 2).unwrap_or_else(|error| panic!("{what}, with threads: {error}"));
        assert_eq!(beside.log, recovered.log, "{what}, with threads");
        assert_eq!(beside.tree.view().digest(), script.digests[end as usize], "{what}, with threads");
        assert_eq!(beside.sessions, recovered.sessions, "{what}, with threads");
    }
    // Also compare each log record after the snapshot with the script's record, byte for byte.
    let mut disk = image.clone();
    let index = LogIndex::read(&mut disk).expect("recovery has read it");
    let from = recovered.snapshot.unwrap_or(Zxid::ZERO);
    let mut replay = index.replay(from).expect("recovery has read it");
    let mut next = from.0 + 1;
    while let Some(segment) = replay.next_piece(&mut disk).expect("recovery has read it") {
        for record in segment.records() {
            assert_eq!(record.zxid, Zxid(next), "{what}");
            assert_eq!(record.payload, script.records[next as usize], "{what}: record {next}");
            next += 1;
        }
    }
    assert_eq!(next - 1, end.max(from.0), "{what}");
    end
}

/// Opens a crash image and appends more records. Then simulates two more power cuts, one while the records are being
/// written and one after they are durable. Checks recovery after each cut.
fn go_on(script: &Script, image: &SimDisk, seed: u64, what: &str) {
    let Some(mut run) = Run::open(script, image, true) else { panic!("{what}: cannot reopen") };
    let start = run.durable;
    run.append(3);
    run.work((seed % 4) as usize);
    run.append(1);
    run.work((seed % 7) as usize);
    let (durable, appended) = (run.durable, run.appended);
    assert!(durable >= start && !run.failed, "{what}: the log accepts more writes");
    check(script, &image.crash_image(seed), durable, appended, &format!("{what}, gone on from {start}"));
    run.settle();
    assert_eq!(run.durable, appended, "{what}: all appended records become durable");
    check(script, &image.crash_image(seed + 1), appended, appended, &format!("{what}, gone on to {appended}"));
}

fn compressed_frames(disk: &SimDisk) -> usize {
    let mut count = 0;
    for sequence in dump::segments(&mut disk.clone()).expect("no fault") {
        let mut show = |item: LogItem<'_>| {
            count += usize::from(matches!(item, LogItem::Frame { header, .. } if header.kind == KIND_COMPRESSED));
        };
        dump::log_segment(&mut disk.clone(), sequence, &mut show).expect("no fault");
    }
    count
}

#[test]
fn recovery_succeeds_after_a_power_cut_at_every_operation() {
    assert_eq!(compressed_frames(&cut_at_every_operation(plain, STEP)), 0);
}

#[test]
fn compressed_frames_survive_a_power_cut_at_every_operation() {
    assert!(compressed_frames(&cut_at_every_operation(mixed, STEP.min(4))) >= 3);
}

/// Returns the disk of an undisturbed run.
fn cut_at_every_operation(values: Values, step: usize) -> SimDisk {
    let script = Script::new(400, values);
    let whole = SimDisk::new(11);
    let (promised, appended, [snapshots, purges]) = play(&script, &whole, true);
    assert_eq!(promised, appended, "an undisturbed run loses nothing");
    assert!(snapshots >= 4 && purges >= 1, "{snapshots} snapshots, {purges} purges");
    let history = whole.history();
    let kinds: BTreeMap<&str, usize> = history.iter().fold(BTreeMap::new(), |mut kinds, line| {
        *kinds.entry(line.split(' ').next().unwrap_or_default()).or_default() += 1;
        kinds
    });
    let (mut images, mut torn) = (0, 0);
    for operations in (0..=history.len()).step_by(step) {
        let disk = SimDisk::new(11);
        disk.cut_power_after(operations as u64);
        let (promised, appended, _) = play(&script, &disk, true);
        let at = history.get(operations).map_or("the end", String::as_str);
        for seed in 0..IMAGES {
            let what = format!("power cut before operation {operations} ({at}), image {seed}");
            let image = disk.crash_image(seed);
            let log = recover(&image).map(|recovered| recovered.log);
            torn += usize::from(log.is_ok_and(|log| log.repairs.torn.is_some()));
            let end = check(&script, &image, promised, appended, &what);
            assert_eq!(check(&script, &image, end, end, &what), end, "{what}: reading changes nothing");
            go_on(&script, &image, seed, &what);
            images += 1;
        }
    }
    println!("{} operations {kinds:?}: {images} images, {torn} with a torn tail, all as promised", history.len());
    assert!(torn > images / 50, "too few torn images: {torn} of {images}");
    whole
}

/// With forceSync=no, a power cut may lose acknowledged writes. Recovery must still return a prefix.
#[test]
fn without_syncs_a_power_cut_leaves_a_prefix() {
    cut_without_syncs(plain);
    cut_without_syncs(mixed);
}

fn cut_without_syncs(values: Values) {
    let script = Script::new(400, values);
    let whole = SimDisk::new(23);
    play(&script, &whole, false);
    for operations in (0..=whole.operations()).step_by(STEP) {
        let disk = SimDisk::new(23);
        disk.cut_power_after(operations);
        let (_, appended, _) = play(&script, &disk, false);
        for seed in 0..IMAGES {
            let (image, what) =
                (disk.crash_image(seed), format!("power cut before operation {operations}, image {seed}"));
            check(&script, &image, 0, appended, &what);
            go_on(&script, &image, seed, &what);
        }
    }
}

/// After a kill, unlike a power cut, all written data survives even without a sync.
#[test]
fn acknowledged_writes_survive_a_killed_process() {
    for (force_sync, values) in [(true, plain as Values), (false, plain), (true, mixed)] {
        let script = Script::new(400, values);
        let whole = SimDisk::new(5);
        play(&script, &whole, force_sync);
        for operations in (0..whole.operations()).step_by(3 * STEP) {
            let disk = SimDisk::new(5);
            disk.cut_power_after(operations);
            let (promised, appended, _) = play(&script, &disk, force_sync);
            check(&script, &disk.restart(), promised, appended, &format!("killed before operation {operations}"));
        }
    }
}
