//! Tests servers that replace all their snapshots before the archived log reaches one.

use super::*;

/// Runs rounds under such a load. Several snapshots must arrive, and the hold must end with the load.
fn assert_snapshots_arrive(mut server: Server, store: &MemoryStore) {
    let (before, mut snapshot) = (names(store, "snapshot/").len(), None);
    for round in 0..8 {
        let committed = server.last();
        server.tree.hold(engine::Hold { after: server.archiver.status().needs_after(), bytes_max: u64::MAX, snapshot });
        server.outrun_log();
        // A day later, the next snapshot is due.
        server.clock.fetch_add(Duration::from_hours(25).as_millis() as i64, Ordering::Relaxed);
        server.archiver.hurry();
        while server.archiver.due() == Instant(0) {
            let result = server.step_up_to(store, committed);
            assert!(result.is_ok() || round == 0, "round {round}: {result:?}");
        }
        snapshot = server.archiver.status().needs_snapshot;
    }
    assert!(names(store, "snapshot/").len() >= before + 3, "{:?}", names(store, "snapshot/"));
    server.write(1);
    server.snapshot();
    server.round(store);
    server.assert_restores_newest(store);
    assert_eq!(server.archiver.status().needs_snapshot, None);
}

#[test]
fn a_timeline_begins() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.outrun_log();
    assert_snapshots_arrive(server, &store);
}

#[test]
fn the_first_snapshot_is_purged_before_its_hold_arrives() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.outrun_log();
    server.step(&store).unwrap();
    assert_snapshots_arrive(server, &store);
}

#[test]
fn later_snapshots_follow() {
    let store = MemoryStore::default();
    assert_snapshots_arrive(archived_server(&store), &store);
}

#[test]
fn a_gap_ends() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    server.outrun_log();
    assert_snapshots_arrive(server, &store);
}

#[test]
fn only_a_file_that_stays_missing_is_an_error() {
    let store = MemoryStore::default();
    let mut server = archived_server(&store);
    // The archiver has learned what is committed, and then the server purges all that it could read there.
    let step_late = |server: &mut Server| {
        server.archiver.hurry();
        server.step_up_to(&store, Zxid(125))
    };
    server.outrun_log();
    server.outrun_log();
    assert_eq!(step_late(&mut server), Ok(()));
    assert_eq!((&server.archiver.status().error, server.archiver.status().failures), (&None, 0));
    assert!(matches!(step_late(&mut server), Err(ArchiveError::Source(_))));
}
