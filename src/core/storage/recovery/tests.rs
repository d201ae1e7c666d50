//! Tests of recovery from snapshots and the log.

mod behind;
mod hot_copy;
mod samples;

use super::*;
use crate::ids::Epoch;
use crate::storage::engine::{self, Command, KEPT_SUFFIX, LogCore};
use crate::storage::epochs::EpochChange;
use crate::storage::image::ImageSource;
use crate::storage::log::BatchBuilder;
use crate::storage::sim_disk::SimDisk;
use crate::storage::snapshot::snapshot_name;
use crate::time::WallTime;
use crate::tree::{self, View};
use crate::wire::acl::{Acl, AclList, Id, Perms};
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnDigest, TxnHeader, TxnRecord};

fn settle(core: &mut LogCore, disk: &mut SimDisk) {
    let mut done = Vec::new();
    loop {
        let again = core.step(disk);
        while core.poll_report().is_some() {}
        disk.wait(true, &mut done).expect("no fault");
        if done.is_empty() && !again {
            return;
        }
        done.drain(..).for_each(|completion| core.complete(completion));
    }
}

/// Lists all state that is visible to a client.
fn contents(view: &View) -> Vec<String> {
    let mut lines: Vec<String> = view
        .iter()
        .map(|znode| {
            let (acl, children) = (&view.acl(znode.acl_id()).list, znode.num_children());
            format!("{} {:?} {acl:?} {:?} {children}", znode.path(), znode.data(), znode.persisted())
        })
        .collect();
    lines.sort_unstable();
    lines
}

#[test]
fn every_kind_of_znode_is_recovered_from_a_snapshot_and_from_the_log() {
    let mut disk = SimDisk::new(3);
    let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
    let Recovered { mut tree, log, .. } = empty;
    let mut core = LogCore::open(&mut disk, engine::Options::default(), &log, 9).expect("no fault");
    let mut zxid = Zxid::ZERO;
    let reader = Acl { perms: Perms(1), id: Id::new("digest", "reader:secret") };
    let lists = [AclList::OPEN, AclList::READ_ONLY, AclList::from_entries([reader].iter())];
    let kinds = [CreateKind::Persistent, CreateKind::Ephemeral, CreateKind::Container, CreateKind::Ttl(60_000)];
    let mut sessions = BTreeMap::new();
    for iteration in 0..3_i32 {
        let mut builder = BatchBuilder::new();
        let mut log = |op, session, txn: Txn<'_>, tree: &mut Tree| {
            zxid = zxid.next();
            let header = TxnHeader { session: SessionId(session), cxid: 1, zxid, time: WallTime(zxid.0), op };
            tree.apply(&header, &txn, &mut Vec::new());
            let digest = Some(TxnDigest { version: TxnDigest::VERSION, tree: tree.view().digest() });
            let mut bytes = Vec::new();
            TxnRecord { header, txn, digest }.encode(&mut bytes);
            builder.push(zxid, &bytes);
        };
        for session in 1..4 {
            let session = i64::from(iteration * 10 + session);
            log(OpCode::CREATE_SESSION, session, Txn::CreateSession { timeout_ms: 4000 }, &mut tree);
            sessions.insert(SessionId(session), 4000);
        }
        for number in 0..400_usize {
            let kind = kinds[number % 4];
            let op = match kind {
                CreateKind::Container => OpCode::CREATE_CONTAINER,
                CreateKind::Ttl(_) => OpCode::CREATE_TTL,
                _ => OpCode::CREATE,
            };
            let data = vec![number as u8; number % 300];
            let create = CreateTxn {
                path: format!("/r{iteration}-{number}").into(),
                data: (number % 7 > 0).then_some(&data),
                acl: lists[number % 3].borrowed(),
                kind,
                parent_cversion: iteration * 400 + number as i32 + 1,
            };
            log(op, i64::from(iteration * 10 + 2), Txn::Create(create), &mut tree);
        }
        let gone = i64::from(iteration * 10 + 1);
        log(OpCode::CLOSE_SESSION, gone, Txn::CloseSession { paths: Some(Vec::new()) }, &mut tree);
        sessions.remove(&SessionId(gone));
        core.handle(Command::Append(builder.finish().expect("some records")));
        if iteration == 1 {
            let sessions = sessions.iter().map(|(&session, &timeout_ms)| (session, timeout_ms)).collect();
            core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.create_version(), sessions))));
        }
        settle(&mut core, &mut disk);
    }
    let snapshot = core.snapshots()[0];
    for threads in [0, 1, 3] {
        let how = Options { threads, ..Options::default() };
        let from_snapshot = recover(&mut disk.clone(), &how, &mut |_| {}).expect("a valid directory");
        assert_eq!(from_snapshot.snapshot, Some(snapshot));
        let logged = SimDisk::with_files(disk.files());
        logged.lose(&snapshot_name(snapshot));
        let from_log = recover(&mut logged.clone(), &how, &mut |_| {}).expect("the whole log is there");
        assert_eq!((from_log.snapshot, from_log.snapshot_len), (None, 0));
        assert!(from_snapshot.snapshot_len > 1000, "{} bytes", from_snapshot.snapshot_len);
        for recovered in [from_snapshot, from_log] {
            assert_eq!(recovered.tree.view().zxid(), zxid);
            assert_eq!(recovered.digest_mismatches, (0, None));
            assert_eq!(recovered.sessions, sessions);
            assert_eq!(contents(recovered.tree.view()), contents(tree.view()));
        }
    }
}

/// Repeats the test above in a process that cannot start a thread, because no stack of that size fits.
#[test]
fn recovery_needs_no_second_thread() {
    let output = std::process::Command::new(std::env::current_exe().expect("the path of the tests"))
        .args(["--test-threads=1", "every_kind_of_znode_is_recovered_from_a_snapshot_and_from_the_log"])
        .env("RUST_MIN_STACK", (1_u64 << 60).to_string())
        .output()
        .expect("the tests start");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}{}", String::from_utf8_lossy(&output.stderr));
}

/// ZOOKEEPER-4643: a new member may stop after it has logged some of the leader's transactions, but before its
/// synchronization is complete. Recovery must not treat the epoch of those transactions as the member's current epoch.
#[test]
fn a_new_member_that_stops_during_its_first_sync_has_no_current_epoch() {
    let mut disk = SimDisk::new(3);
    let how = Options { is_member: true, history_records_max: 2, history_bytes_max: 1000, ..Options::default() };
    let empty = recover(&mut disk.clone(), &how, &mut |_| {}).expect("an empty folder");
    let mut core = LogCore::open(&mut disk, engine::Options::default(), &empty.log, 9).expect("no fault");
    core.handle(Command::SaveEpochs(EpochChange { accepted: Some(Epoch(5)), ..EpochChange::default() }));
    let mut builder = BatchBuilder::new();
    let mut records = Vec::new();
    for counter in 1..4 {
        let zxid = Zxid::new(Epoch(5), counter);
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(1), op: OpCode::ERROR };
        let mut bytes = Vec::new();
        TxnRecord { header, txn: Txn::Error { err: ErrorCode::NO_NODE }, digest: None }.encode(&mut bytes);
        builder.push(zxid, &bytes);
        records.push((zxid, Bytes::from(bytes)));
    }
    core.handle(Command::Append(builder.finish().expect("some records")));
    settle(&mut core, &mut disk);
    let recovered = recover(&mut disk.crash_image(4), &how, &mut |_| {}).expect("valid");
    assert_eq!(recovered.epochs, Epochs { accepted: Epoch(5), ..Epochs::default() });
    assert_eq!(recovered.history, records[1..]);
    let all = Options { history_records_max: 100, ..how };
    assert_eq!(recover(&mut disk, &all, &mut |_| {}).expect("valid").history, records);
    let few = Options { history_bytes_max: records[0].1.len() * 2 - 1, ..all };
    assert_eq!(recover(&mut disk, &few, &mut |_| {}).expect("valid").history, records[2..]);
    // A standalone server takes part in no epoch and writes no epoch files.
    let mut disk = SimDisk::new(3);
    let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
    LogCore::open(&mut disk, engine::Options::default(), &empty.log, 9).expect("no fault");
    assert!(disk.files().is_empty());
}

/// Creates a new znode at the next zxid.
fn create(tree: &mut Tree, path: &str) -> (Zxid, Vec<u8>) {
    create_with(tree, path, b"data")
}

fn create_with(tree: &mut Tree, path: &str, data: &[u8]) -> (Zxid, Vec<u8>) {
    let zxid = tree.view().zxid().next();
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(zxid.0), op: OpCode::CREATE };
    let acl = AclList::OPEN;
    let kind = CreateKind::Persistent;
    let create = CreateTxn { path: path.into(), data: Some(data), acl: acl.borrowed(), kind, parent_cversion: 1 };
    let txn = Txn::Create(create);
    tree.apply(&header, &txn, &mut Vec::new());
    let mut bytes = Vec::new();
    TxnRecord { header, txn, digest: None }.encode(&mut bytes);
    (zxid, bytes)
}

/// A snapshot from the leader replaces the local state and starts a new log. Once that log exists, recovery must ignore
/// the old local snapshots, even those with higher zxids. They may still be on disk, because a power failure can
/// prevent their removal.
#[test]
fn snapshots_of_a_replaced_log_are_ignored() {
    let how = engine::Options { segment_len: 64 << 10, record_len_max: 6000, ..engine::Options::default() };
    let mut old = SimDisk::new(3);
    let Recovered { mut tree, log, .. } =
        recover(&mut old.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
    let mut core = LogCore::open(&mut old, how.clone(), &log, 9).expect("no fault");
    for number in 1..=3 {
        let (zxid, record) = create(&mut tree, &format!("/old-{number}"));
        let mut builder = BatchBuilder::new();
        builder.push(zxid, &record);
        core.handle(Command::Append(builder.finish().expect("a record")));
        settle(&mut core, &mut old);
        core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.create_version(), Vec::new()))));
        settle(&mut core, &mut old);
    }
    assert_eq!(core.snapshots(), [Zxid(1), Zxid(2), Zxid(3)]);
    let mut others = Tree::new(tree::Options::default());
    create(&mut others, "/new-1");
    create(&mut others, "/new-2");
    let mut with_void = 0;
    for operations in 0.. {
        let mut disk = old.restart();
        let Recovered { log, .. } = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("valid");
        let mut core = LogCore::open(&mut disk, how.clone(), &log, 9).expect("no fault");
        settle(&mut core, &mut disk);
        disk.cut_power_after(disk.operations() + operations);
        let source = Box::new(ImageSource::new(others.create_version(), Vec::new()));
        core.handle(Command::Install { source, log_id: 10 });
        settle(&mut core, &mut disk);
        for seed in 0..20 {
            let mut image = disk.crash_image(seed);
            let found = recover(&mut image.clone(), &Options::default(), &mut |_| {})
                .unwrap_or_else(|error| panic!("power off after {operations} operations, image {seed}: {error}"));
            if found.log.tail.log_id == Some(9) {
                assert_eq!(contents(found.tree.view()), contents(tree.view()));
                continue;
            }
            assert_eq!(contents(found.tree.view()), contents(others.view()));
            let has_old = |disk: &SimDisk| disk.files().contains_key(&snapshot_name(Zxid(3)));
            with_void += u32::from(has_old(&image));
            let mut core = LogCore::open(&mut image, how.clone(), &found.log, 11).expect("no fault");
            settle(&mut core, &mut image);
            assert!(!has_old(&image), "old snapshots are removed when the directory is opened");
            assert_eq!(core.snapshots(), [Zxid(2)]);
            let kept = image.crash_image(seed).files().into_iter();
            let kept = kept.filter_map(|(name, bytes)| Some((name.strip_suffix(KEPT_SUFFIX)?.to_owned(), bytes)));
            let old = recover(&mut SimDisk::with_files(kept), &Options::default(), &mut |_| {});
            let old =
                old.unwrap_or_else(|error| panic!("the old state, {operations} operations, image {seed}: {error}"));
            assert_eq!(contents(old.tree.view()), contents(tree.view()), "the kept files restore the old state");
        }
        if !disk.is_cut() {
            break;
        }
    }
    assert!(with_void > 20, "{with_void} images had both logs' snapshots");
}

/// ZOOKEEPER-3231: Apache counted corrupted snapshots among those to retain, and so purged the only valid snapshot.
#[test]
fn corrupted_snapshots_do_not_count_as_retained_and_are_purged_once_enough_valid_ones_exist() {
    let how = engine::Options { segment_len: 64 << 10, record_len_max: 6000, ..engine::Options::default() };
    assert_eq!(how.snapshots_retained, 3);
    let mut disk = SimDisk::new(3);
    let mut tree = Tree::new(tree::Options::default());
    // Recovers, writes one record and takes a snapshot. Returns the zxids of the valid snapshots and the number of
    // `.damaged` files.
    let mut run = |disk: &mut SimDisk| {
        let found = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("nothing is lost");
        assert_eq!(contents(found.tree.view()), contents(tree.view()));
        let mut core = LogCore::open(disk, how.clone(), &found.log, 9).expect("no fault");
        let path = format!("/behind-{}", tree.view().zxid().0);
        let (zxid, record) = create(&mut tree, &path);
        let mut builder = BatchBuilder::new();
        builder.push(zxid, &record);
        core.handle(Command::Append(builder.finish().expect("a record")));
        core.handle(Command::Snapshot(Box::new(ImageSource::new(tree.create_version(), Vec::new()))));
        settle(&mut core, disk);
        let damaged = disk.files().into_keys().filter(|name| name.ends_with(".damaged")).count();
        (core.snapshots().to_vec(), damaged)
    };
    (0..3).for_each(|_| drop(run(&mut disk)));
    for zxid in [2, 3] {
        disk.damage(&snapshot_name(Zxid(zxid)), |bytes| bytes[5000] ^= 1);
    }
    assert_eq!(run(&mut disk), (vec![Zxid(1), Zxid(4)], 2), "corrupted snapshots are kept for inspection");
    // This restart recognizes the corrupted snapshots by their `.damaged` suffix, without reading them. The run then
    // adds a third valid snapshot, so the corrupted ones are purged.
    assert_eq!(run(&mut disk), (vec![Zxid(1), Zxid(4), Zxid(5)], 0));
    assert!(!disk.files().into_keys().any(|name| name.contains("damaged")));
    assert_eq!(run(&mut disk), (vec![Zxid(4), Zxid(5), Zxid(6)], 0));
}

#[test]
fn an_undecodable_record_is_reported_with_its_zxid_and_offset() {
    let mut disk = SimDisk::new(3);
    let empty = recover(&mut disk.clone(), &Options::default(), &mut |_| {}).expect("an empty folder");
    let mut core = LogCore::open(&mut disk, engine::Options::default(), &empty.log, 9).expect("no fault");
    let mut builder = BatchBuilder::new();
    builder.push(Zxid(1), b"not a transaction");
    core.handle(Command::Append(builder.finish().expect("one record")));
    settle(&mut core, &mut disk);
    let error = recover(&mut disk, &Options::default(), &mut |_| {}).err().expect("the record is unusable");
    assert!(matches!(error, StorageError::Unusable { zxid: Zxid(1), offset: 4608, .. }), "{error}");
}
