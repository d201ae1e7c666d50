//! Damages every object in every way. `verify` must find it, and `load` must never return another state.

use super::*;
use crate::storage::archive::compressor::Compressor;
use crate::storage::archive::format::{HEADER_LEN, Link, body, push_record, records};

/// Every way to damage `object`. `None` removes it. `others` are valid objects that do not belong in its place.
fn variants(object: &Bytes, others: impl Iterator<Item = Bytes>) -> Vec<(String, Option<Bytes>)> {
    let len = object.len();
    // A debug build samples the offsets. The step is prime, so that it meets every field in some object.
    let step = if cfg!(debug_assertions) { 211 } else { 1 };
    let offsets = (len % step..len).step_by(step).filter(|&at| at < HEADER_LEN || at % 7 == 0).chain([0, len - 1]);
    let mut variants = vec![("removed".to_owned(), None)];
    let mut add = |what: String, bytes: Vec<u8>| variants.push((what, Some(bytes.into())));
    for at in offsets {
        let mut flipped = object.to_vec();
        flipped[at] ^= 1 << (at % 8);
        add(format!("a bit flipped at {at}"), flipped);
        add(format!("cut to {at} bytes"), object[..at].to_vec());
    }
    add("cut after the header".to_owned(), object[..HEADER_LEN.min(len)].to_vec());
    add("zeroed".to_owned(), vec![0; len]);
    add("extended".to_owned(), [&object[..], &[0]].concat());
    add("doubled".to_owned(), object.repeat(2));
    others.enumerate().for_each(|(index, other)| add(format!("replaced by object {index}"), other.to_vec()));
    variants.retain(|(_, bytes)| bytes.as_ref() != Some(object));
    variants
}

/// An archive with two snapshots, a gap, and a third snapshot.
fn small_archive(log_id: u64) -> (MemoryStore, Server) {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(log_id));
    for round in 0..3 {
        server.archiver = Archiver::new(options(Mode::Once, true), server.archiver.memory().clone(), log_id);
        if round == 2 {
            server.outrun_log();
        } else {
            server.write(4);
            server.snapshot();
        }
        server.write(2);
        server.round(&store);
    }
    assert_eq!(server.archiver.status().gaps, 1);
    (store, server)
}

#[test]
fn every_damage_to_every_object_is_found_and_never_restored() {
    let ((whole, server), (twin, _)) = (small_archive(1), small_archive(2));
    let objects = whole.objects().clone();
    let last_link = names(&whole, "/log/").pop().unwrap();
    let targets = [Zxid(5), Zxid(12), server.last()];
    let mut cases = 0;
    for (name, object) in &objects {
        let neighbors =
            objects.range::<String, _>(..name).next_back().into_iter().chain(objects.range::<String, _>(name..).nth(1));
        let others = neighbors.map(|(_, other)| other.clone()).chain(twin.objects().get(name).cloned());
        for (what, bytes) in variants(object, others) {
            let store = whole.copy();
            let is_removed = bytes.is_none();
            store.objects().remove(name);
            store.objects().extend(bytes.map(|bytes| (name.clone(), bytes)));
            let found = verify(&store, &single_threaded(), &mut |_| {});
            let problems = found.map_or_else(|error| vec![error], |it| it.problems);
            // Nothing names the last link. Earlier releases wrote no spares.
            let is_excused = is_removed && (*name == last_link || name.contains("spare/"));
            assert!(!problems.is_empty() || is_excused, "{name} {what} goes unnoticed");
            for zxid in targets {
                if let Ok(loaded) = restore(&store, None, Target::Zxid(zxid)) {
                    assert_eq!(loaded.tree.view().digest(), server.states[&zxid].1, "{name} {what}, at {zxid}");
                }
            }
            let newest = restore(&store, None, Target::Newest).map(|loaded| loaded.last.zxid);
            assert!(newest.is_err() || newest == Ok(server.last()) || is_excused, "{name} {what} gives {newest:?}");
            cases += 1;
        }
    }
    println!("{cases} kinds of damage to {} objects", objects.len());
}

#[test]
fn a_damaged_snapshot_is_skipped_for_an_older_one() {
    let store = MemoryStore::default();
    let server = archived_server(&store);
    let part = names(&store, "part/").pop().unwrap();
    store.objects().remove(&part);
    let loaded = server.assert_restores(&store, None, Target::Newest, server.last());
    assert_eq!(loaded.skipped, [ArchiveError::Missing { object: part }]);
}

/// Replaces the last log object with one that has right checksums, and the records that `change` makes of each.
fn forge(store: &MemoryStore, change: impl Fn(&mut Link, &mut Zxid, &mut Vec<u8>)) {
    let name = names(store, "/log/").pop().unwrap();
    let object = store.objects()[&name].clone();
    let (mut link, mut forged) = (Link::decode(&object).unwrap(), Compressor::new());
    for (mut zxid, payload) in records(&body(&object).unwrap()) {
        let mut payload = payload.to_vec();
        change(&mut link, &mut zxid, &mut payload);
        push_record(&mut forged, zxid, &payload);
    }
    store.objects().insert(name, link.seal_with(forged));
}

#[test]
fn objects_with_right_checksums_are_checked_too() {
    let (whole, _) = small_archive(1);
    type Change<'a> = &'a dyn Fn(&mut Link, &mut Zxid, &mut Vec<u8>);
    let changes: [(&str, Change<'_>); 5] = [
        ("does not continue", &|link, _, _| link.previous = 1),
        ("out of order", &|link, zxid, _| *zxid = link.last.zxid),
        ("do not match its header", &|link, _, _| link.last.zxid = Zxid::MAX),
        ("cannot be applied", &|_, _, payload| payload.truncate(35)),
        ("digest differs", &|_, _, payload| *payload.last_mut().unwrap() ^= 1),
    ];
    for (expected, change) in changes {
        let store = whole.copy();
        forge(&store, change);
        let problems = check(&store).problems;
        assert!(problems.len() == 1 && problems[0].to_string().contains(expected), "{expected}: {problems:?}");
    }
}

#[test]
fn a_timeline_with_a_damaged_end_is_followed_by_a_new_one() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    let last = names(&store, "/log/").pop().unwrap();
    store.objects().insert(last, Bytes::new());
    server.write(1);
    server.round(&store);
    assert!(server.is_complete() && server.archiver.status().timeline == Some(2));
    server.assert_restores(&store, None, Target::Newest, server.last());
}

#[test]
fn a_damaged_log_of_the_server_becomes_a_gap() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.write(2);
    server.round(&store);
    server.write(4);
    let segment = crate::storage::log::segment_name(1);
    // Only the archiver sees the damage. The log core would notice the change, and repair it at once.
    let rot = |server: &mut Server, disk: &SimDisk| {
        server.disk = SimDisk::with_files(disk.files());
        server.disk.damage(&segment, |bytes| bytes[4 * 4096 + 520] ^= 1);
    };
    let disk = server.disk.clone();
    rot(&mut server, &disk);
    for _ in 0..3 {
        assert!(matches!(server.try_round(&store), Err(ArchiveError::Source(_))));
    }
    assert!(server.archiver.take_snapshot_request());
    server.write(20);
    server.snapshot();
    rot(&mut server, &disk);
    server.round(&store);
    assert!(server.is_complete() && server.archiver.status().gaps == 1);
    assert_eq!(restore(&store, None, Target::Newest).unwrap().tree.view().digest(), server.tree.digest());
}
