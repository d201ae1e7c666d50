//! Tests of reading Apache's data folders.

mod histories;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::rc::Rc;

use super::*;
use crate::storage::apache::export::{Exported, Target, export};
use crate::storage::recovery;
use crate::storage::sim_disk::SimDisk;
use crate::storage::{DurableTree, DurableTreeOptions};
use crate::time::WallTime;

type Files = Rc<RefCell<BTreeMap<String, Vec<u8>>>>;

/// An export target that keeps the files in memory.
#[derive(Default)]
struct Memory(Files);

struct Writer(Files, String);

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().entry(self.1.clone()).or_default().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Target for Memory {
    fn snapshot(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        Ok(Box::new(Writer(self.0.clone(), name.to_owned())))
    }

    fn log(&mut self, name: &str) -> io::Result<Box<dyn Write>> {
        self.snapshot(name)
    }
}

/// A data folder in our format, with eight changes and a snapshot after the fifth.
fn ours() -> SimDisk {
    let disk = SimDisk::new(1);
    let mut options = DurableTreeOptions::new(0x5eed);
    options.core.segment_len = 1 << 20;
    options.core.record_len_max = 64 << 10;
    let clock = Box::new(|| WallTime(1_795_358_808_123));
    let mut storage = DurableTree::over(Box::new(disk.clone()), options, clock).expect("opened");
    for path in ["/a", "/a/b", "/c", "/d"] {
        storage.create(path, b"data of it", 0).expect("created");
    }
    storage.delete("/d").expect("deleted");
    storage.snapshot().expect("written");
    storage.set("/c", b"newer", 1).expect("set");
    storage.delete("/a/b").expect("deleted");
    storage.create("/e", b"", 0).expect("created");
    storage.close().expect("closed");
    disk
}

fn exported(disk: &mut SimDisk) -> (Exported, BTreeMap<String, Vec<u8>>) {
    let how = recovery::Options { is_member: true, threads: 0, ..recovery::Options::default() };
    let mut memory = Memory::default();
    let exported = export(disk, &how, None, &mut memory, &mut |_| {}).expect("a valid directory");
    let files = memory.0.borrow().clone();
    (exported, files)
}

/// Exports the test data to Apache's format and returns the files. The exported log starts with a record that has the
/// same zxid as the snapshot. This function removes that record, so that the log begins after the snapshot.
fn apache_files() -> BTreeMap<String, Vec<u8>> {
    let (_, mut files) = exported(&mut ours());
    let mut log = files.remove("log.5").expect("it is there");
    let len = i32::from_be_bytes(*log[24..].first_chunk().expect("a length")) as usize;
    log.drain(16..16 + 13 + len);
    files.insert("log.6".to_owned(), log);
    files
}

fn read_files(files: &BTreeMap<String, Vec<u8>>, damage: Damage) -> Result<Option<Found>, ReadError> {
    let mut disk = SimDisk::with_files(files.clone());
    let mut same = SimDisk::with_files(files.clone());
    read(&mut disk, &mut same, &Options { damage, ..Options::default() }, &mut |_| {})
}

fn digest(found: &Found) -> (Zxid, u64) {
    (found.tree.view().zxid(), found.tree.view().digest())
}

#[test]
fn an_export_is_read_back() {
    let mut disk = ours();
    let before = recovery::recover(&mut disk, &recovery::Options::default(), &mut |_| {}).expect("valid");
    let (exported, files) = exported(&mut disk);
    assert_eq!((exported.zxid, exported.records), (before.tree.view().zxid(), 3));
    let names: Vec<_> = files.keys().map(String::as_str).collect();
    assert_eq!(names, ["acceptedEpoch", "currentEpoch", "log.5", "snapshot.5"]);
    let first = TxnRecord::decode(&files["log.5"][28..]).expect("a transaction").header;
    assert_eq!((first.zxid, first.op), (Zxid(5), OpCode::DELETE), "Apache can truncate to the snapshot");
    let found = read_files(&files, Damage::Refuse).expect("valid").expect("data");
    assert_eq!(digest(&found), (before.tree.view().zxid(), before.tree.view().digest()));
    assert_eq!((found.transactions, found.digest_mismatches, found.loss_warnings.len()), (3, (0, None), 0));
}

#[test]
fn a_log_that_was_cut_off_anywhere_gives_the_records_before() {
    let files = apache_files();
    let log = &files["log.6"];
    let mut seen = Vec::new();
    for len in (0..log.len()).step_by(if cfg!(debug_assertions) { 17 } else { 1 }).chain([log.len()]) {
        let mut files = files.clone();
        let file = files.get_mut("log.6").expect("it is there");
        file.truncate(len);
        file.resize(len + [0, 1, 40][len % 3], 0);
        let found = read_files(&files, Damage::Refuse).expect("a torn tail is not corruption").expect("data");
        assert!(found.loss_warnings.is_empty(), "{len} of {}: {:?}", log.len(), found.loss_warnings);
        seen.push(found.transactions);
    }
    assert!(seen.is_sorted() && seen.first() == Some(&0) && seen.last() == Some(&3), "{seen:?}");
}

#[test]
fn damage_before_valid_records_is_refused_reported_or_cut() {
    let files = apache_files();
    let first_len =
        HEADER + 12 + i32::from_be_bytes(*files["log.6"][HEADER + 8..].first_chunk().expect("a length")) as usize + 1;
    const HEADER: usize = 16;
    for place in (HEADER + 4..first_len).step_by(3) {
        let mut files = files.clone();
        files.get_mut("log.6").expect("it is there")[place] ^= 0x10;
        let error = read_files(&files, Damage::Refuse).map(|_| ()).expect_err("valid records follow");
        assert!(
            matches!(&error, ReadError::DamagedLog { damage: StorageError::Damaged { file, offset: 16, .. }, last: Zxid(5) }
                if file == "log.6"),
            "{place}: {error}"
        );
        let found = read_files(&files, Damage::StopBefore).expect("peers have the rest").expect("data");
        assert_eq!((found.transactions, found.dropped, found.loss_warnings.len()), (0, 2, 1), "{place}");
        let found = read_files(&files, Damage::CutAt(Zxid(5))).expect("damage is after the cut").expect("data");
        assert_eq!((digest(&found).0, found.dropped), (Zxid(5), 2), "{place}");
    }
    // Corrupt the last record, but keep its end marker. The marker shows that this is not a torn write, so the record
    // may have been acknowledged.
    let mut last = files.clone();
    let log = last.get_mut("log.6").expect("it is there");
    let at = log.len() - 3;
    log[at] ^= 1;
    assert!(matches!(read_files(&last, Damage::Refuse), Err(ReadError::DamagedLog { last: Zxid(7), .. })));
    let found = read_files(&last, Damage::StopBefore).expect("peers have the rest").expect("data");
    assert_eq!((found.transactions, found.loss_warnings.len()), (2, 1));
    assert_eq!(read_files(&last, Damage::CutAt(Zxid(7))).expect("accepted").expect("data").transactions, 2);
}

#[test]
fn a_damaged_snapshot_is_refused_and_a_missing_one_too() {
    const DIGEST_PART_LEN: usize = 20 + 13;
    let files = apache_files();
    let len = files["snapshot.5"].len();
    for place in (0..len).step_by(if cfg!(debug_assertions) { 97 } else { 7 }).chain(len - 60..len) {
        let mut damaged = files.clone();
        damaged.get_mut("snapshot.5").expect("it is there")[place] ^= 0x41;
        let found = read_files(&damaged, Damage::Refuse);
        assert!(found.is_err(), "byte {place} of {len}");
        let mut cut = files.clone();
        cut.get_mut("snapshot.5").expect("it is there").truncate(place);
        // A file that is cut inside its digest trailer is still valid, because that trailer is optional. The only
        // exception is a cut that leaves exactly 21 bytes of the digest trailer. A snapshot can also end with a 21-byte
        // zxid trailer. The reader therefore mistakes the remaining bytes for a zxid trailer, and rejects the file.
        let is_whole = place >= len - DIGEST_PART_LEN && place != len - DIGEST_PART_LEN + 21;
        assert_eq!(read_files(&cut, Damage::Refuse).is_ok(), is_whole, "cut at {place} of {len}");
    }
    let mut none = files.clone();
    none.remove("snapshot.5");
    assert!(matches!(read_files(&none, Damage::Refuse), Err(ReadError::Storage(StorageError::Missing { .. }))));
    assert!(read_files(&BTreeMap::new(), Damage::Refuse).expect("nothing").is_none());
}

#[test]
fn a_gap_after_the_snapshot_is_reported() {
    let files = apache_files();
    let mut gap = files.clone();
    let log = gap.get_mut("log.6").expect("it is there");
    let len = i32::from_be_bytes(*log[24..].first_chunk().expect("a length")) as usize;
    log.drain(16..16 + 13 + len);
    let found = read_files(&gap, Damage::Refuse).expect("Apache also accepts a gap").expect("data");
    assert_eq!((found.transactions, found.loss_warnings.len()), (2, 1), "{:?}", found.loss_warnings);
}
