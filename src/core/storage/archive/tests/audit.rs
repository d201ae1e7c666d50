//! Objects get lost, and the status must say what the store still has.

use super::*;

/// Whether the states from the reported snapshot on can be restored, and the one before it cannot.
fn assert_status_is_exact(server: &Server, store: &MemoryStore, what: &str) {
    let first = server.archiver.status().first_snapshot.map_or(Zxid::MAX, |first| first.zxid);
    let restores = |zxid: &Zxid| restore(store, None, Target::Zxid(*zxid)).is_ok();
    let snapshots = [25, 55, 85, 115].map(Zxid);
    assert!(snapshots.iter().chain([&server.last()]).filter(|zxid| **zxid >= first).all(restores), "{what}");
    if first == Zxid::MAX {
        assert!(!restores(&server.last()), "{what}");
    }
}

#[test]
fn the_loss_of_any_object_shows_in_the_status_or_is_mended() {
    let whole = MemoryStore::default();
    let mut server = archived_server(&whole);
    for name in names(&whole, "") {
        let store = whole.copy();
        server.archiver = archiver(FOREVER, true, 1);
        server.round(&store);
        store.objects().remove(&name);
        (0..8).for_each(|_| server.round(&store));
        assert_status_is_exact(&server, &store, &name);
        let has_data = name.contains("/log/") || name.contains("/part/");
        let error = &server.archiver.status().error;
        assert_eq!(error.is_some(), has_data && !check(&store).problems.is_empty(), "{name}: {error:?}");
    }
}

#[test]
fn only_objects_with_data_are_needed() {
    let whole = MemoryStore::default();
    let server = archived_server(&whole);
    for name in names(&whole, "").iter().filter(|name| !name.contains("/log/") && !name.contains("/part/")) {
        for bytes in [None, Some(Bytes::from("junk"))] {
            let store = whole.copy();
            store.objects().remove(name);
            store.objects().extend(bytes.map(|bytes| (name.clone(), bytes)));
            server.assert_restores(&store, None, Target::Newest, server.last());
            server.assert_restores(&store, None, Target::Zxid(Zxid(26)), Zxid(26));
        }
    }
}

#[test]
fn a_hole_in_the_log_brings_a_new_snapshot() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    for _ in 0..2 {
        server.archiver = archiver(FOREVER, true, 1);
        server.write(1);
        server.round(&store);
    }
    let hole = names(&store, "/log/").into_iter().nth_back(1).unwrap();
    store.objects().remove(&hole);
    server.archiver = archiver(FOREVER, true, 1);
    server.round(&store);
    let status = server.archiver.status();
    assert_eq!((status.first_snapshot, &status.error), (None, &Some(ArchiveError::Missing { object: hole })));
    assert!(server.archiver.take_snapshot_request());
    server.snapshot();
    server.round(&store);
    assert_eq!(server.archiver.status().first_snapshot.map(|first| first.zxid), Some(server.last()));
    server.assert_restores(&store, None, Target::Newest, server.last());
}

#[test]
fn only_the_operator_replaces_a_vanished_archive() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    store.objects().clear();
    assert_eq!(server.try_round(&store), Err(ArchiveError::Absent(1)));
    let since = server.archiver.status().failing_since;
    for _ in 0..40 {
        server.write(1);
        assert_eq!(server.try_round(&store), Err(ArchiveError::Absent(1)));
    }
    let status = server.archiver.status();
    assert!(since.is_some() && status.failing_since == since && !status.is_checked);
    let command = |mode| Archiver::new(options(mode, true), server.archiver.memory().clone(), 5);
    let [once, new_timeline] = [Mode::Once, Mode::NewTimeline].map(command);
    let running = std::mem::replace(&mut server.archiver, once);
    assert_eq!(server.try_round(&store), Err(ArchiveError::Absent(1)));
    assert!(store.objects().is_empty());
    server.archiver = new_timeline;
    server.round(&store);
    server.archiver = running;
    server.write(1);
    server.round(&store);
    assert_eq!((server.archiver.status().timeline, &server.archiver.status().error), (Some(2), &None));
    server.assert_restores_newest(&store);
}

#[test]
fn an_archive_that_a_new_member_begins_on_a_bare_mount_point_is_not_taken_for_the_real_one() {
    let (store, unmounted, [mut old, mut new]) =
        (MemoryStore::default(), MemoryStore::default(), [1, 2].map(Server::member));
    old.write(3);
    old.round(&store);
    new.write(3);
    new.round(&unmounted);
    assert_eq!(old.try_round(&unmounted), Err(ArchiveError::Absent(1)));
    old.round(&store);
    assert_eq!(old.archiver.status().error, None);
    assert_eq!(new.try_round(&store), Err(ArchiveError::Absent(1)), "it cannot tell which archive is the real one");
}

#[test]
fn every_member_that_starts_beside_an_empty_store_misses_its_archive() {
    let (store, unmounted, mut members) = (MemoryStore::default(), MemoryStore::default(), [1, 2].map(Server::member));
    for (store, error) in [(&store, None), (&unmounted, Some(ArchiveError::Absent(1))), (&store, None)] {
        for member in &mut members {
            member.restart(FOREVER, false);
            member.write(3);
            assert_eq!(member.try_round(store).err(), error);
            assert_eq!(member.archiver.status().error, error);
        }
    }
    assert!(unmounted.objects().is_empty());
    members[0].assert_restores_newest(&store);
}

#[test]
fn a_spot_check_finds_lost_data() {
    let whole = MemoryStore::default();
    archived_server(&whole);
    let found = |store: &MemoryStore| spot_check(store, &Timeline::read(store, 1).unwrap()).unwrap();
    assert_eq!(found(&whole), []);
    for name in [names(&whole, "/log/"), names(&whole, "/part/")].concat() {
        let store = whole.copy();
        store.objects().remove(&name);
        assert_eq!(found(&store).is_empty(), check(&store).problems.is_empty(), "{name}");
    }
}

#[test]
fn a_spot_check_finds_lost_and_cut_parts_behind_a_long_log() {
    let whole = MemoryStore::default();
    let mut server = archived_server(&whole);
    server.archiver = archiver(FOREVER, true, 1);
    for _ in 0..200 {
        server.write(1);
        server.round(&whole);
    }
    let timeline = Timeline::read(&whole, 1).unwrap();
    assert!(names(&whole, "/log/").len() > 200 && spot_check(&whole, &timeline).unwrap().is_empty());
    for name in [25, 115].map(|zxid| names(&whole, &format!("/part/{zxid:016x}"))).concat() {
        let store = whole.copy();
        let object = store.objects().remove(&name).unwrap();
        assert_eq!(spot_check(&store, &timeline).unwrap(), [ArchiveError::Missing { object: name.clone() }]);
        store.objects().insert(name, object.slice(..object.len() - 1));
        assert!(matches!(spot_check(&store, &timeline).unwrap()[..], [ArchiveError::Damaged { .. }]));
    }
    // Retention removes the manifests first.
    whole.objects().retain(|name, _| !name.contains(&format!("/{:016x}", 25)) || name.contains("/log/"));
    assert_eq!(spot_check(&whole, &timeline).unwrap(), []);
}

#[test]
fn an_empty_server_reports_an_archive_with_data() {
    let store = MemoryStore::default();
    archived_server(&store);
    assert_eq!(Server::standalone(2).try_round(&store), Err(ArchiveError::Foreign));
    assert_eq!(Server::member(2).try_round(&store), Ok(()), "seed 2022188: a member may lag");
}

#[test]
fn an_old_object_that_cannot_be_read_does_not_hold_up_the_log() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    let refusing = Refusing { store: store.clone(), refused: "1/log/0000000000000019" };
    for _ in 0..5 {
        server.write(1);
        let _ = server.try_round(&refusing);
        assert_eq!(server.archived(), Some(server.last()));
    }
    assert!(matches!(server.archiver.status().error, Some(ArchiveError::Store(_))));
}

/// Seed 2026316.
#[test]
fn a_member_sees_that_another_has_left_a_gap_without_a_snapshot() {
    let (store, mut members) = (MemoryStore::default(), [1, 2].map(Server::member));
    for member in &mut members {
        member.write(3);
        member.round(&store);
        member.outrun_log();
    }
    let [writer, other] = &mut members;
    writer.archiver = archiver(Mode::Once, false, 1);
    assert!(writer.try_round(&Refusing { store: store.clone(), refused: "part/" }).is_err());
    other.round(&store);
    assert_eq!((other.archiver.status().gaps, other.archiver.status().first_snapshot), (1, None));
}

#[test]
fn a_store_that_was_only_unmounted_has_not_vanished() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    assert_eq!(server.try_round(&MemoryStore::default()), Err(ArchiveError::Absent(1)));
    server.round(&store);
    assert_eq!(server.archiver.status().error, None);
}

#[test]
fn a_long_object_with_another_length_shows_in_the_status_until_it_is_put_back() {
    let long = || Options { object_len: 100 << 10, log_len_min: u64::MAX, ..options(FOREVER, true) };
    let (whole, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.write(600);
    server.snapshot();
    server.write(600);
    server.snapshot();
    server.archiver = Archiver::new(long(), Memory::default(), 1);
    server.round(&whole);
    server.write(600);
    server.round(&whole);
    for folder in ["/log/", "/part/"] {
        let objects = whole.objects().clone();
        let found = objects.iter().find(|(name, object)| name.contains(folder) && object.len() > 65 << 10);
        let (name, object) = found.expect("the audit reads only the start of such an object");
        for changed in [object.slice(..object.len() - 1), [object, &b"\n"[..]].concat().into()] {
            let store = whole.copy();
            server.archiver = Archiver::new(long(), Memory::default(), 1);
            (0..2).for_each(|_| server.round(&store));
            assert_eq!(server.archiver.status().error, None);
            store.objects().insert(name.clone(), changed);
            let damage = ArchiveError::damaged(name, "it does not have the length that its header states");
            assert!(spot_check(&store, &Timeline::read(&store, 1).unwrap()).unwrap().contains(&damage), "{name}");
            (0..4).for_each(|_| server.round(&store));
            assert_eq!(server.archiver.status().error, Some(damage));
            store.objects().insert(name.clone(), object.clone());
            (0..4).for_each(|_| server.round(&store));
            assert_eq!(server.archiver.status().error, None);
        }
    }
}
