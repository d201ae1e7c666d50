//! Damages every file of a data folder in many ways. Recovery must return all acknowledged data, or fail with an error
//! that names the file and the offset. It must never lose data silently.
//!
//! The folders are from after a clean shutdown, or their server was killed while idle. In both cases, the disk
//! holds evidence of every acknowledged write. One kind of damage cannot be detected and is omitted here: the last
//! acknowledged frame vanishes before the marker file has recorded it as durable. `storage::engine::tests` covers that
//! case.
//!
//! Whatever recovery refuses, a member must set aside, and a repair from an intact copy must not get wrong.

use std::collections::BTreeMap;

use zoo_core::ids::{Epoch, SessionId, Zxid};
use zoo_core::random::Random;
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::{BLOCK_LEN, Disk};
use zoo_core::storage::dump::{self, LogItem, SnapshotItem};
use zoo_core::storage::engine::{Command, LogCore, Options, Report};
use zoo_core::storage::epochs::{COPY_NAMES, EpochChange, Epochs};
use zoo_core::storage::image::ImageSource;
use zoo_core::storage::log::format::{
    FRAME_HEADER_LEN, KIND_COMPRESSED, frame_field, record_field, segment_field, segment_sequence,
};
use zoo_core::storage::log::{BatchBuilder, LogTail};
use zoo_core::storage::recovery::{self, Recovered};
use zoo_core::storage::salvage::{self, LogCopy, Remedy, RepairError, RepairOptions, Source};
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::snapshot::format::field as snapshot_field;
use zoo_core::storage::snapshot::snapshot_zxid;
use zoo_core::time::WallTime;
use zoo_core::tree::{self, Tree};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::trust::Trust;
use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader, TxnRecord};

type Files = BTreeMap<String, Vec<u8>>;
type Edit = Box<dyn Fn(&mut Vec<u8>)>;
type Damage = Box<dyn Fn(&mut Files)>;

/// A debug build tests only every n-th case.
const STEP: usize = if cfg!(debug_assertions) { 23 } else { 1 };

fn options() -> Options {
    Options {
        segment_len: 48 << 10,
        record_len_max: 7 << 10,
        force_sync: true,
        snapshots_retained: 2,
        usual_record_len: usize::MAX,
        reserve: 0,
        keeps_log_for_learners: false,
        scrub_interval: None,
    }
}

/// A data folder and its acknowledged writes.
struct Folder {
    files: Files,
    end: Zxid,
    digest: u64,
    /// The last zxid of the log before each truncation.
    cut_off: Vec<Zxid>,
}

struct Writer {
    disk: SimDisk,
    core: LogCore,
    tree: Tree,
    durable: Zxid,
}

impl Writer {
    fn new(log_id: u64) -> Self {
        let disk = SimDisk::new(log_id);
        let recovered = recover(&disk).expect("an empty folder");
        let core = LogCore::open(&mut disk.clone(), options(), &recovered.log, log_id).expect("no fault");
        Self { disk, core, tree: recovered.tree, durable: Zxid::ZERO }
    }

    /// Creates znodes whose data does not compress.
    fn create(&mut self, count: i64, data_len: usize) {
        self.create_repeating(count, data_len, 1);
    }

    fn create_repeating(&mut self, count: i64, phrase_len: usize, times: usize) {
        let mut builder = BatchBuilder::new();
        for _ in 0..count {
            let zxid = self.tree.view().zxid().next();
            let parent_cversion = self.tree.view().znode("/").expect("a root").persisted().cversion + 1;
            let data = Random::new(zxid.0 as u64).bytes(phrase_len).repeat(times);
            let kind = CreateKind::Persistent;
            let path = format!("/node-{}", zxid.0).into();
            let txn = Txn::Create(CreateTxn { path, data: Some(&data), acl: AclList::OPEN, kind, parent_cversion });
            let header = TxnHeader { session: SessionId(1), cxid: 0, zxid, time: WallTime(zxid.0), op: OpCode::CREATE };
            self.tree.apply(&header, &txn, &mut Vec::new());
            let mut bytes = Vec::new();
            TxnRecord { header, txn, digest: None }.encode(&mut bytes);
            builder.push(zxid, &bytes);
        }
        self.core.handle(Command::Append(builder.finish().expect("at least one")));
        self.settle();
    }

    fn epochs(&mut self, accepted: u32, current: u32) {
        let (accepted, current) = (Some(Epoch(accepted)), Some(Epoch(current)));
        self.core.handle(Command::SaveEpochs(EpochChange { accepted, current, ..EpochChange::default() }));
        self.settle();
    }

    /// Truncates the log, and rebuilds the tree from the remaining records.
    fn truncate(&mut self, to: Zxid) {
        self.core.handle(Command::Truncate { to });
        self.settle();
        self.tree = recover(&self.disk).expect("the log was just truncated").tree;
        assert_eq!(self.tree.view().zxid(), to);
        self.durable = to;
    }

    /// Installs the current tree as a snapshot, as if a leader had sent it.
    fn install(&mut self, log_id: u64) {
        let source = Box::new(ImageSource::new(self.tree.create_version(), vec![(SessionId(1), 4000)]));
        self.core.handle(Command::Install { source, log_id });
        self.settle();
        assert_eq!(self.core.log_id(), log_id);
    }

    fn snapshot(&mut self) {
        let source = ImageSource::new(self.tree.create_version(), vec![(SessionId(1), 4000)]);
        self.core.handle(Command::Snapshot(Box::new(source)));
        self.settle();
    }

    fn settle(&mut self) {
        let mut done = Vec::new();
        loop {
            let again = self.core.step(&mut self.disk);
            while let Some(report) = self.core.poll_report() {
                match report {
                    Report::Durable { through, .. } => self.durable = through,
                    Report::Failed(error) => panic!("{error}"),
                    Report::SnapshotFailed { error, .. } => panic!("{error}"),
                    _ => {}
                }
            }
            self.disk.wait(true, &mut done).expect("no fault");
            if done.is_empty() && !again {
                return;
            }
            done.drain(..).for_each(|completion| self.core.complete(completion));
        }
    }
}

fn recover(disk: &SimDisk) -> Result<Recovered, StorageError> {
    let options = recovery::Options { threads: 0, is_member: true, ..recovery::Options::default() };
    recovery::recover(&mut disk.clone(), &options, &mut |_| {})
}

/// Builds a folder with several segments, two snapshots and later records. One frame is long enough to need its own CRC
/// table.
fn folder(log_id: u64, end: End) -> Folder {
    let mut writer = Writer::new(log_id);
    let mut cut_off = Vec::new();
    if end == End::Rebuilt {
        // Build a log that starts with an installed snapshot. Then truncate the log twice: once within a frame, and
        // once at a frame boundary.
        writer.create(9, 300);
        writer.install(log_id ^ 0xffff);
        writer.create(30, 900);
        writer.create(20, 900);
        cut_off.push(writer.durable);
        writer.truncate(Zxid(31));
        writer.create(1, 400);
        writer.create(3, 400);
        cut_off.push(writer.durable);
        writer.truncate(Zxid(32));
    }
    writer.epochs(12, 11);
    // These two folders need fewer steps, because they get enough files anyway.
    for step in if matches!(end, End::Rebuilt | End::Compressed) { 20..36 } else { 0..36 } {
        if end == End::Compressed && step % 2 == 1 {
            writer.create_repeating(1 + step % 3, 1500, 4);
        }
        writer.create(1 + step % 4, 100 + 37 * (step as usize % 7) + if step % 9 == 4 { 2000 } else { 0 });
        // Take no snapshot in the rebuilt folder, so that recovery must read its truncated and replaced files.
        if step % 12 == 8 && end != End::Rebuilt {
            writer.snapshot();
        }
    }
    // This frame needs more CRCs than fit into a frame header.
    writer.create(24, 2500);
    writer.create(2, 300);
    writer.create(1, 900);
    if end == End::Compressed {
        writer.create_repeating(3, 1500, 4);
    }
    writer.epochs(14, 13);
    if end != End::Killed {
        writer.core.handle(Command::Close);
    } else {
        writer.core.handle(Command::Tick);
        writer.settle();
        writer.core.handle(Command::Tick);
    }
    writer.settle();
    let (end, digest) = (writer.tree.view().zxid(), writer.tree.view().digest());
    assert_eq!(writer.durable, end);
    Folder { files: writer.disk.files(), end, digest, cut_off }
}

fn saved_epochs() -> Epochs {
    Epochs { accepted: Epoch(14), current: Epoch(13), ..Epochs::default() }
}

/// How the server that wrote the folder stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Closed,
    Killed,
    /// The server closed the log, as in `Closed`. Earlier in its run, it had truncated the log and installed a
    /// snapshot.
    Rebuilt,
    /// As in `Closed`. Many frames are compressed, also the last one.
    Compressed,
}

/// One way to damage a folder.
struct Case {
    file: String,
    kind: &'static str,
    change: Damage,
}

/// The offsets in a file that are worth damaging: the start of each structure, and its fields.
#[derive(Default)]
struct Places {
    boundaries: Vec<usize>,
    fields: Vec<usize>,
    /// The offsets of the compressed frames of a segment.
    compressed: Vec<u64>,
}

fn places(name: &str, bytes: &[u8]) -> Places {
    let mut places = Places::default();
    if let Some(sequence) = segment_sequence(name) {
        dump::scan_segment(bytes, sequence, &mut |item| match item {
            LogItem::Header(_) => {
                use segment_field::*;
                places.boundaries.push(0);
                places.fields.extend([
                    MAGIC,
                    VERSION,
                    BLOCK,
                    LOG_ID,
                    SEQUENCE,
                    SEGMENT_LEN,
                    ZXID_FIRST,
                    ZXID_BEFORE,
                    PREVIOUS_SEQUENCE,
                    PREVIOUS_SAVING,
                    PREVIOUS_END,
                    CHAIN_BEFORE,
                    CRC,
                    LEN,
                    BLOCK_LEN - 1,
                ]);
            }
            LogItem::Frame { offset, header, .. } => {
                use frame_field::*;
                let at = offset as usize;
                places.boundaries.push(at);
                let fields = [
                    MAGIC,
                    CRC,
                    LOG_ID,
                    SEQUENCE,
                    BLOCK,
                    BLOCKS,
                    STORED_LEN,
                    RECORDS,
                    CHAIN_BEFORE,
                    CHAIN_AFTER,
                    ZXID_BEFORE,
                    ZXID_FIRST,
                    ZXID_LAST,
                    FLAGS,
                    KIND,
                    TABLE,
                    TABLE + 8,
                    511,
                    header.len() - 1,
                    header.len() - 600,
                ];
                places.fields.extend(fields.map(|field| at + field));
                if header.kind == KIND_COMPRESSED {
                    places.compressed.push(offset);
                    let stream = [0, 1, 2, 3, 30, header.stored_len as usize - 1];
                    places.fields.extend(stream.map(|field| at + FRAME_HEADER_LEN + field));
                }
            }
            LogItem::Record(record) if places.compressed.contains(&record.offset) => {}
            LogItem::Record(record) => {
                use record_field::*;
                let at = record.offset as usize;
                places.boundaries.push(at);
                let end = PAYLOAD + record.payload.len() - 1;
                places.fields.extend([LEN, CRC, ZXID, PAYLOAD, PAYLOAD + 20, end].map(|field| at + field));
            }
            LogItem::Unused { offset } => {
                places.boundaries.push(offset as usize);
                places.fields.extend([offset as usize, bytes.len() - 1]);
            }
            LogItem::Torn { .. } | LogItem::Damaged { .. } => panic!("{name} should be intact: {item:?}"),
        });
    } else if let Some(zxid) = snapshot_zxid(name) {
        let mut disk = SimDisk::with_files([(name.to_owned(), bytes.to_vec())]);
        let mut frames = vec![0];
        dump::snapshot(&mut disk, zxid, &mut |item| match item {
            SnapshotItem::Frame { offset, .. } => frames.push(offset as usize),
            SnapshotItem::Damaged { .. } => panic!("{name} should be intact: {item:?}"),
            _ => {}
        })
        .expect("no fault");
        frames.push(bytes.len() - BLOCK_LEN);
        for at in frames {
            use snapshot_field::*;
            places.boundaries.push(at);
            let fields = [MAGIC, CRC, LOG_ID, ZXID, OFFSET, NUMBER, KIND, BLOCKS, PAYLOAD_LEN, RECORDS, CHAIN, PAYLOAD];
            places.fields.extend(fields.map(|field| at + field));
            places.fields.extend((PAYLOAD..BLOCK_LEN).step_by(97).map(|field| at + field));
        }
    } else if COPY_NAMES.contains(&name) {
        places.boundaries.extend([0, 24]);
        places.fields.extend(0..28);
    } else {
        places.boundaries.extend([0, 64, BLOCK_LEN, BLOCK_LEN + 64]);
        places.fields.extend((0..2).flat_map(|slot| (0..68).step_by(4).map(move |field| slot * BLOCK_LEN + field)));
    }
    places
}

fn cases(folder: &Folder, other_log: &Files) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |file: &str, kind, change: Damage| {
        cases.push(Case { file: file.to_owned(), kind, change });
    };
    for (name, bytes) in &folder.files {
        let edit = |change: Edit| -> Damage {
            let name = name.clone();
            Box::new(move |files| change(files.get_mut(&name).expect("it is there")))
        };
        let lost = name.clone();
        add(name, "missing", Box::new(move |files| drop(files.remove(&lost))));
        let places = places(name, bytes);
        let mut cuts: Vec<usize> = places.boundaries.clone();
        cuts.extend(places.boundaries.windows(2).map(|pair| usize::midpoint(pair[0], pair[1])));
        cuts.push(bytes.len() - 1);
        for cut in cuts {
            add(name, "cut", edit(Box::new(move |bytes| bytes.truncate(cut))));
        }
        for (index, &field) in places.fields.iter().enumerate() {
            let bit = 1 << (index % 8);
            add(name, "flipped bit", edit(Box::new(move |bytes| bytes[field] ^= bit)));
        }
        for at in (0..bytes.len()).step_by(BLOCK_LEN) {
            let end = (at + BLOCK_LEN).min(bytes.len());
            add(name, "zeroed block", edit(Box::new(move |bytes| bytes[at..end].fill(0))));
            add(name, "zeroed sector", edit(Box::new(move |bytes| bytes[at..at + 512].fill(0))));
            let mut donors = Vec::new();
            // Data from another offset of the same file, near or far.
            for from in [at.wrapping_sub(BLOCK_LEN), at + BLOCK_LEN, BLOCK_LEN, bytes.len() / 2 / BLOCK_LEN * BLOCK_LEN]
            {
                donors.extend(bytes.get(from..from.wrapping_add(BLOCK_LEN)).map(<[u8]>::to_vec));
            }
            // Also take the block at the same offset from every other file, and from the file with the same name in
            // `other_log`.
            let others = folder.files.iter().filter(|(other, _)| *other != name).map(|(_, bytes)| bytes);
            for other in others.chain(other_log.get(name)) {
                donors.extend(other.get(at..at + BLOCK_LEN).map(<[u8]>::to_vec));
            }
            for donor in donors.into_iter().filter(|donor| *donor != bytes[at..end]) {
                let change = move |bytes: &mut Vec<u8>| bytes[at..at + BLOCK_LEN].copy_from_slice(&donor);
                add(name, "block from elsewhere", edit(Box::new(change)));
            }
        }
        if let Some(other) = other_log.get(name).filter(|other| *other != bytes) {
            let other = other.clone();
            add(name, "file of another log", edit(Box::new(move |bytes| bytes.clone_from(&other))));
        }
        for (other, donor) in folder.files.iter().filter(|(other, _)| *other != name) {
            let same_kind = segment_sequence(other).is_some() == segment_sequence(name).is_some()
                && snapshot_zxid(other).is_some() == snapshot_zxid(name).is_some();
            if same_kind {
                let donor = donor.clone();
                add(name, "another file's content", edit(Box::new(move |bytes| bytes.clone_from(&donor))));
            }
        }
    }
    cases
}

fn kind_of_file(name: &str, tail: &LogTail) -> String {
    match (segment_sequence(name), snapshot_zxid(name)) {
        (Some(sequence), _) if sequence > tail.end.sequence => format!("{name} (prepared)"),
        (Some(sequence), _) if sequence == tail.end.sequence => format!("{name} (last)"),
        _ => name.to_owned(),
    }
}

#[test]
fn damage_never_causes_silent_data_loss() {
    let mut silent = Vec::new();
    let mut total = [0_usize; 2];
    let mut salvaged: BTreeMap<&str, usize> = BTreeMap::new();
    let ends = [
        ("closed in order", End::Closed),
        ("killed while idle", End::Killed),
        ("cut and replaced before", End::Rebuilt),
        ("with compressed frames", End::Compressed),
    ];
    for (what, end) in ends {
        let folder = folder(0x1111_2222_3333_4444, end);
        let compressed: usize = folder.files.iter().map(|(name, bytes)| places(name, bytes).compressed.len()).sum();
        assert_eq!(compressed > 2, end == End::Compressed, "{compressed} compressed frames");
        let other_log = self::folder(0x5555_6666_7777_8888, end).files;
        let whole = recover(&SimDisk::with_files(folder.files.clone())).expect("an intact folder");
        assert_eq!(whole.log.tail.end.zxid, folder.end);
        assert_eq!(whole.log.repairs.torn, None);
        let mut table: BTreeMap<(String, &str), [usize; 2]> = BTreeMap::new();
        for (number, case) in cases(&folder, &other_log).into_iter().enumerate().step_by(STEP) {
            let mut files = folder.files.clone();
            (case.change)(&mut files);
            let disk = SimDisk::with_files(files);
            let row = table.entry((kind_of_file(&case.file, &whole.log.tail), case.kind)).or_default();
            match recover(&disk) {
                Ok(recovered) => {
                    row[0] += 1;
                    total[0] += 1;
                    let view = recovered.tree.view();
                    let is_whole = view.zxid() == folder.end && view.digest() == folder.digest;
                    if !is_whole || recovered.epochs != saved_epochs() {
                        silent.push(format!(
                            "{}, {} (case {number}): only {} is there, and {:?}",
                            case.file,
                            case.kind,
                            view.zxid(),
                            recovered.epochs
                        ));
                        continue;
                    }
                    // The recovered log must accept more records, and the next recovery must find them.
                    if number % 7 == 0 {
                        go_on(&disk, &recovered, &format!("{}, {} (case {number})", case.file, case.kind));
                    }
                }
                Err(error) => {
                    row[1] += 1;
                    total[1] += 1;
                    let words = error.to_string();
                    let named = folder.files.contains_key(error.file()) && words.contains(error.file());
                    assert!(named && words.contains("offset"), "{}, {}: {words}", case.file, case.kind);
                    *salvaged.entry(salvage(disk, &error, &folder, &case)).or_default() += 1;
                }
            }
        }
        println!("\na folder {what}: {} files, through {}", folder.files.len(), folder.end);
        println!("{:<36} {:<24} {:>9} {:>9}", "file", "damage", "recovered", "refused");
        for ((file, kind), [recovered, refused]) in table {
            println!("{file:<36} {kind:<24} {recovered:>9} {refused:>9}");
        }
    }
    println!("\n{} recovered, {} refused, {} silent losses", total[0], total[1], silent.len());
    println!("after the refusals: {salvaged:#?}");
    assert!(salvaged[REPAIRED] * 2 > total[1], "{salvaged:?}");
    assert!(total[0] > 500 / STEP && total[1] > 500 / STEP, "{total:?}");
    assert!(silent.is_empty(), "\n{}", silent.join("\n"));
}

const REPAIRED: &str = "set aside, and repaired from a copy";

/// Starts a member on a folder that recovery has refused, and then repairs it. Returns the outcome.
fn salvage(mut disk: SimDisk, error: &StorageError, folder: &Folder, case: &Case) -> &'static str {
    let what = format!("{}, {}: {error}", case.file, case.kind);
    let is_snapshot = snapshot_zxid(&case.file).is_some();
    if salvage::remedy(&mut disk, error).expect("no fault") != Remedy::SetAside {
        // If the only snapshot is another log's, nothing tells that from a wrong volume.
        let kinds = ["file of another log", "block from elsewhere"];
        assert!(is_snapshot && kinds.contains(&case.kind), "{what}");
        return "left to the operator, because dataDir seems to be another server's";
    }
    salvage::set_aside(&mut disk, true).expect("no fault");
    let epochs = recover(&disk).unwrap_or_else(|again| panic!("{what}: then {again}")).epochs;
    assert_eq!((epochs.trust, epochs.accepted), (Trust::Recovering, saved_epochs().accepted), "{what}");
    let copies = LogCopy::find("the copy", || SimDisk::with_files(folder.files.clone())).expect("no fault");
    let mut sources: Vec<Box<dyn Source>> = copies.into_iter().map(|copy| Box::new(copy) as _).collect();
    let recovery = recovery::Options { threads: 0, is_member: true, ..recovery::Options::default() };
    let how = RepairOptions { recovery, log: options(), accepts_loss: false, log_ids: [1, 2] };
    match salvage::repair(&mut disk, &mut sources, &how, &mut |_| {}) {
        Ok(repaired) => {
            let (repaired, recovered) = (repaired.expect("it is damaged"), recover(&disk).expect("it is repaired"));
            assert_eq!((repaired.evident, recovered.tree.view().digest()), (folder.end, folder.digest), "{what}");
            let expected = if repaired.is_whole { saved_epochs() } else { saved_epochs().after_loss(folder.end) };
            assert_eq!(recovered.epochs, expected, "{what}");
            REPAIRED
        }
        Err(RepairError::UnknownEnd { last }) => {
            assert_eq!((last, epochs.damaged_through.counter()), (folder.end, Zxid::COUNTER_MAX), "{what}");
            "set aside; a repair cannot prove the end"
        }
        Err(RepairError::NoBeginning | RepairError::Gap { .. }) if is_snapshot => {
            "set aside; a repair needs a snapshot"
        }
        // Only the lost segment has said where the log was cut. The records that were cut off lead to no later chain.
        Err(RepairError::Gap { after, .. }) if folder.cut_off.contains(&after) => {
            "set aside; a repair cannot find an earlier truncation"
        }
        Err(failure) => panic!("{what}: then {failure}"),
    }
}

fn go_on(disk: &SimDisk, recovered: &Recovered, what: &str) {
    let core = LogCore::open(&mut disk.clone(), options(), &recovered.log, 1).expect("no fault");
    let Recovered { tree, log, .. } = recover(disk).unwrap_or_else(|error| panic!("{what}: opened, then {error}"));
    assert_eq!(log.tail.end.zxid, recovered.log.tail.end.zxid, "{what}");
    let mut writer = Writer { disk: disk.clone(), core, tree, durable: log.tail.end.zxid };
    writer.create(3, 50);
    let end = writer.tree.view().zxid();
    let again = recover(&disk.crash_image(1)).unwrap_or_else(|error| panic!("{what}: appended, then {error}"));
    assert_eq!(again.log.tail.end.zxid, end, "{what}: after appending");
    assert_eq!(tree::Options::default(), *again.tree.options());
}
