//! Tests the archive with real logs and snapshots on simulated disks, and a store in memory.

mod audit;
mod busy;
mod clocks;
mod clones;
mod damage;
mod histories;
mod retention;
mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::ids::{HistoryId, Zxid};
use crate::lineage::Lineage;
use crate::storage::sim_disk::SimDisk;
use crate::storage::{DurableTree, DurableTreeOptions, engine, recovery};
use crate::time::{Instant, WallTime};

const INTERVAL: Duration = Duration::from_secs(10);
const FOREVER: Mode = Mode::Continuous { keep: None };

/// A server and its archiver. Servers that make the same calls in the same order have the same history.
struct Server {
    disk: SimDisk,
    tree: DurableTree,
    /// Also the id of its only epoch.
    origin: HistoryId,
    archiver: Archiver,
    /// Whether it knows that no member has committed more.
    is_confirmed: bool,
    /// Milliseconds on both clocks. A write takes one, and a round takes an interval.
    clock: Arc<AtomicI64>,
    /// How far the wall clock of the archiver is ahead, in milliseconds.
    skew_ms: i64,
    /// The time and the digest after each transaction that this process has written.
    states: BTreeMap<Zxid, (WallTime, u64)>,
}

fn archiver(mode: Mode, is_alone: bool, seed: u64) -> Archiver {
    Archiver::new(options(mode, is_alone), Memory::default(), seed)
}

const fn options(mode: Mode, is_alone: bool) -> Options {
    Options { interval: INTERVAL, object_len: 2000, log_len_min: 6000, mode, is_alone }
}

fn log_options() -> engine::Options {
    engine::Options { segment_len: 64 << 10, record_len_max: 6000, snapshots_retained: 2, ..engine::Options::default() }
}

impl Server {
    fn member(log_id: u64) -> Self {
        Self { origin: HistoryId::random(7), archiver: archiver(FOREVER, false, log_id), ..Self::standalone(log_id) }
    }

    fn standalone(log_id: u64) -> Self {
        Self::over(SimDisk::new(1), log_id, 1_000_000)
    }

    fn over(disk: SimDisk, log_id: u64, now_ms: i64) -> Self {
        let clock = Arc::new(AtomicI64::new(now_ms));
        let options = DurableTreeOptions { core: log_options(), snapshot_every: 0, ..DurableTreeOptions::new(log_id) };
        let ticks = clock.clone();
        let tick = Box::new(move || WallTime(ticks.fetch_add(1, Ordering::Relaxed) + 1));
        let tree = DurableTree::over(Box::new(disk.clone()), options, tick).expect("valid files");
        let archiver = archiver(FOREVER, true, log_id ^ now_ms.cast_unsigned());
        Self {
            disk,
            tree,
            origin: HistoryId::UNKNOWN,
            archiver,
            is_confirmed: false,
            clock,
            skew_ms: 0,
            states: BTreeMap::new(),
        }
    }

    /// Replaces the archiver with one that has only its saved memory.
    fn restart(&mut self, mode: Mode, is_alone: bool) {
        let (memory, seed) = (self.archiver.memory().clone(), self.now().0.cast_unsigned());
        self.archiver = Archiver::new(options(mode, is_alone), memory, seed);
    }

    fn now(&self) -> WallTime {
        WallTime(self.clock.load(Ordering::Relaxed))
    }

    fn last(&self) -> Zxid {
        self.tree.last_zxid()
    }

    fn write(&mut self, count: usize) {
        for _ in 0..count {
            let number = self.last().0;
            let mut random = crate::random::Random::split_mix(number.cast_unsigned());
            let data: Vec<u8> = (0..number % 7 * 40).map(|_| random.next_u64() as u8).collect();
            self.tree.create(&format!("/n{number}"), &data, 0).expect("written");
            self.states.insert(self.last(), (self.now(), self.tree.digest()));
        }
    }

    fn snapshot(&mut self) {
        self.tree.snapshot().expect("written");
    }

    /// Writes until the log no longer has any record from before this call.
    fn outrun_log(&mut self) {
        for _ in 0..3 {
            self.write(20);
            self.snapshot();
        }
        self.write(3);
    }

    fn step(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        self.step_up_to(store, self.last())
    }

    fn step_up_to(&mut self, store: &dyn Store, zxid: Zxid) -> Result<(), ArchiveError> {
        let whole_at = self.is_confirmed.then(|| Instant(1000 * self.now().0.cast_unsigned()));
        let committed = Some(Committed { zxid, lineage: Lineage::beginning(self.origin, zxid), whole_at });
        let source = Source { log: &mut self.disk.clone(), snapshots: &mut self.disk.clone(), committed };
        let now = self.now();
        self.archiver.step(store, source, Instant(1000 * now.0.cast_unsigned()), WallTime(now.0 + self.skew_ms))
    }

    /// Lets an interval pass, and runs the archiver until it rests. Returns its first error.
    fn try_round(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        self.clock.fetch_add(INTERVAL.as_millis() as i64, Ordering::Relaxed);
        self.archiver.hurry();
        let mut result = Ok(());
        for _ in 0..10_000 {
            let stepped = self.step(store);
            result = result.and(stepped);
            if self.archiver.due() > Instant(0) {
                return result;
            }
        }
        panic!("the archiver never rests");
    }

    fn round(&mut self, store: &dyn Store) {
        self.try_round(store).expect("a round without an error");
    }

    fn archived(&self) -> Option<Zxid> {
        self.archiver.status().archived.map(|last| last.zxid)
    }

    /// Whether the archiver reports that its last round has left nothing out.
    fn is_complete(&self) -> bool {
        self.archiver.status().complete_at == Some(Instant(1000 * self.now().0.cast_unsigned()))
    }

    fn assert_restores(&self, store: &dyn Store, timeline: Option<u32>, target: Target, zxid: Zxid) -> Loaded {
        let loaded = restore(store, timeline, target).unwrap_or_else(|error| panic!("{target:?}: {error}"));
        let (time, digest) = self.states[&zxid];
        assert_eq!((loaded.last, loaded.tree.view().digest()), (Stamp { zxid, time }, digest), "{target:?}");
        assert_eq!(loaded.digest_mismatches, (0, None));
        loaded
    }

    fn assert_restores_newest(&self, store: &dyn Store) {
        self.assert_restores(store, None, Target::Newest, self.last());
        assert_eq!(check(store).problems, []);
    }
}

fn single_threaded() -> recovery::Options {
    recovery::Options { threads: 0, ..recovery::Options::default() }
}

fn restore(store: &dyn Store, timeline: Option<u32>, target: Target) -> Result<Loaded, ArchiveError> {
    load(store, timeline, target, &single_threaded(), &mut |_| {})
}

fn check(store: &dyn Store) -> Verified {
    verify(store, &single_threaded(), &mut |_| {}).expect("an archive")
}

fn names(store: &MemoryStore, part: &str) -> Vec<String> {
    store.objects().keys().filter(|name| name.contains(part)).cloned().collect()
}

/// A store that fails one request, or all from that one on. A failed write may have taken effect.
#[derive(Debug)]
struct Faulty {
    store: MemoryStore,
    /// The number of requests before the failure.
    left: AtomicI64,
    is_lasting: bool,
    takes_effect: bool,
}

impl Faulty {
    fn request<T>(&self, send: impl FnOnce(&MemoryStore) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let left = self.left.fetch_sub(1, Ordering::Relaxed);
        if left > 0 || left < 0 && !self.is_lasting {
            return send(&self.store);
        }
        if self.takes_effect && left == 0 {
            send(&self.store)?;
        }
        Err(StoreError { operation: "use", name: "the store".to_owned(), cause: Cause::Other("injected".to_owned()) })
    }

    fn has_failed(&self) -> bool {
        self.left.load(Ordering::Relaxed) < 0
    }
}

impl Store for Faulty {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        self.request(|store| store.list(folder))
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        self.request(|store| store.read_start(name, len_max))
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        self.request(|store| store.create(name, bytes))
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        names.chunks(1).try_for_each(|name| self.request(|store| store.remove(name)))
    }
}

/// A store that refuses to write the objects whose names contain `refused`, and to read the one with that name.
#[derive(Debug)]
struct Refusing {
    store: MemoryStore,
    refused: &'static str,
}

impl Store for Refusing {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        self.store.list(folder)
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        if name == self.refused {
            return Err(StoreError {
                operation: "read",
                name: name.to_owned(),
                cause: Cause::Other("denied".to_owned()),
            });
        }
        self.store.read_start(name, len_max)
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        if name.contains(self.refused) {
            return Err(StoreError {
                operation: "write",
                name: name.to_owned(),
                cause: Cause::Other("no space".to_owned()),
            });
        }
        self.store.create(name, bytes)
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        self.store.remove(names)
    }
}

/// A standalone server whose archive begins with a snapshot, and has later ones.
fn archived_server(store: &dyn Store) -> Server {
    let mut server = Server::standalone(1);
    for _ in 0..4 {
        server.write(25);
        server.snapshot();
        server.write(5);
        server.round(store);
        server.clock.fetch_add(Duration::from_hours(25).as_millis() as i64, Ordering::Relaxed);
    }
    server
}

#[test]
fn every_zxid_and_every_time_can_be_restored() {
    let store = MemoryStore::default();
    let server = archived_server(&store);
    assert!(names(&store, "snapshot/").len() == 4 && names(&store, "part/").len() > 8, "{:?}", names(&store, ""));
    for (&zxid, &(time, _)) in server.states.range(Zxid(25)..) {
        let next = server.states.get(&Zxid(zxid.0 + 1)).map(|&(time, _)| Stamp { zxid: Zxid(zxid.0 + 1), time });
        let just_before_next = Target::Time(WallTime(next.map_or(i64::MAX, |next| next.time.0 - 1)));
        for target in [Target::Zxid(zxid), Target::Time(time), just_before_next] {
            let loaded = server.assert_restores(&store, None, target, zxid);
            assert_eq!((loaded.next, loaded.newest), (next, server.last()), "{target:?}");
            assert!(loaded.transactions < 30, "{target:?} starts from the newest snapshot");
        }
    }
    for target in [Target::Zxid(Zxid(24)), Target::Zxid(Zxid(121)), Target::Time(server.states[&Zxid(24)].0)] {
        assert!(matches!(restore(&store, None, target), Err(ArchiveError::OutOfReach(_))), "{target:?}");
    }
    let found = check(&store);
    assert_eq!((found.snapshots, found.transactions, found.problems, found.notes), (4, 95, vec![], vec![]));
}

#[test]
fn records_come_from_any_zxid() {
    let store = MemoryStore::default();
    archived_server(&store);
    let timeline = Timeline::read(&store, 1).unwrap();
    for after in 25..=120 {
        let mut zxids = Vec::new();
        let mut take = |zxid: Zxid, _: &[u8]| {
            zxids.push(zxid.0);
            zxids.len() < 40
        };
        timeline.records(&store, Zxid(after), &mut take).unwrap();
        assert_eq!(zxids, (after + 1..=120).take(40).collect::<Vec<_>>());
    }
    assert!(matches!(timeline.records(&store, Zxid(24), &mut |_, _| true), Err(ArchiveError::OutOfReach(_))));
}

#[test]
fn a_history_without_a_snapshot_begins_with_the_empty_tree() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.round(&store);
    assert!(server.is_complete() && names(&store, "") == ["archive.json"], "there is nothing to lose yet");
    server.write(3);
    server.round(&store);
    server.assert_restores(&store, None, Target::Time(server.states[&Zxid(1)].0), Zxid(1));
    server.assert_restores_newest(&store);
}

#[test]
fn uncommitted_records_and_snapshots_stay_out() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.write(9);
    server.snapshot();
    for zxid in [None, Some(Zxid(5))] {
        let mut archiver = archiver(Mode::Once, true, 1);
        while archiver.due() == Instant(0) {
            let committed = zxid.map(|zxid| Committed { zxid, ..Committed::default() });
            let source = Source { log: &mut server.disk.clone(), snapshots: &mut server.disk.clone(), committed };
            archiver.step(&store, source, Instant(1), server.now()).unwrap();
        }
        assert_eq!(archiver.status().complete_at.is_some(), zxid.is_some());
    }
    server.assert_restores(&store, None, Target::Newest, Zxid(5));
}

#[test]
fn a_place_with_other_files_is_left_alone() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    assert!(matches!(restore(&store, None, Target::Newest), Err(ArchiveError::NoArchive(_))));
    store.create("notes.txt", Bytes::new()).unwrap();
    server.write(1);
    assert!(matches!(server.try_round(&store), Err(ArchiveError::NoArchive(_))));
    assert_eq!(names(&store, ""), ["notes.txt"]);
}
