//! Snapshots in time, and the removal of old objects.

use super::*;

const KEEP: Duration = Duration::from_hours(3 * 24);
const DAY_MS: i64 = 24 * 3_600_000;

/// Writes for a day, and takes a snapshot if the archiver asks for one.
fn day(server: &mut Server, store: &dyn Store) -> Result<(), ArchiveError> {
    server.clock.fetch_add(DAY_MS, Ordering::Relaxed);
    server.write(3);
    let result = server.try_round(store);
    if server.archiver.take_snapshot_request() {
        server.snapshot();
    }
    let round = server.try_round(store);
    result.and(round)
}

fn keeping(days: usize, store: &dyn Store) -> Server {
    let mut server = Server::standalone(1);
    server.archiver = archiver(Mode::Continuous { keep: Some(KEEP) }, true, 1);
    (0..days).for_each(|_| day(&mut server, store).unwrap());
    server
}

fn assert_keeps_its_promise(server: &Server, store: &dyn Store) {
    let oldest = Target::Time(WallTime(server.now().0 - 3 * DAY_MS));
    assert!(restore(store, None, oldest).is_ok());
    server.assert_restores_newest(store);
}

#[test]
fn the_archive_stays_bounded_and_reaches_back_far_enough() {
    let store = MemoryStore::default();
    let mut server = keeping(4, &store);
    for _ in 0..12 {
        day(&mut server, &store).unwrap();
        assert_keeps_its_promise(&server, &store);
        assert_eq!(check(&store).notes, [""; 0]);
    }
    // Three days and today, the anchor, and one more.
    assert!((5..=6).contains(&names(&store, "snapshot/").len()), "{:?}", names(&store, "snapshot/"));
    assert!(names(&store, "/log/").len() <= 5, "{:?}", names(&store, "/log/"));
}

#[test]
fn a_long_log_is_a_reason_for_a_snapshot() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.write(5);
    server.round(&store);
    assert!(!server.archiver.take_snapshot_request());
    server.write(60);
    server.round(&store);
    assert!(server.archiver.take_snapshot_request());
    server.snapshot();
    server.round(&store);
    assert_eq!(server.archiver.status().newest_snapshot.map(|snapshot| snapshot.zxid), Some(Zxid(65)));
}

#[test]
fn nothing_is_removed_while_the_anchor_is_damaged() {
    let store = MemoryStore::default();
    let mut server = keeping(8, &store);
    names(&store, "part/").into_iter().for_each(|name| _ = store.objects().insert(name, Bytes::new()));
    let before = names(&store, "");
    assert!(day(&mut server, &store).is_err_and(|error| error.is_damage()));
    assert!(before.iter().all(|name| store.objects().contains_key(name)));
    assert_eq!(server.archived(), Some(server.last()), "the log goes on");
}

#[test]
fn an_interrupted_removal_leaves_a_whole_archive() {
    let whole = MemoryStore::default();
    let mut server = keeping(8, &whole);
    server.clock.fetch_add(2 * DAY_MS, Ordering::Relaxed);
    for request in 0.. {
        let store = Faulty { store: whole.copy(), left: request.into(), is_lasting: true, takes_effect: true };
        server.archiver = archiver(Mode::Continuous { keep: Some(KEEP) }, true, 1);
        let is_done = server.try_round(&store).is_ok();
        assert_keeps_its_promise(&server, &store.store);
        if is_done {
            assert!(names(&store.store, "").len() + 4 < names(&whole, "").len());
            break;
        }
    }
}

#[test]
fn old_timelines_and_abandoned_uploads_go_too() {
    let store = MemoryStore::default();
    let mut server = keeping(3, &store);
    let running = std::mem::replace(&mut server.archiver, archiver(Mode::NewTimeline, true, 2));
    server.round(&store);
    server.archiver = running;
    let abandoned = names(&store, "2/part/")[0].split('.').next().unwrap().to_owned();
    let abandoned = format!("{abandoned}.{:016x}.0", server.now().0 << 20);
    store.create(&abandoned, Bytes::new()).unwrap();
    server.clock.fetch_add(DAY_MS / 2, Ordering::Relaxed);
    server.round(&store);
    assert!(store.objects().contains_key(&abandoned), "its upload may still run");
    (0..2).for_each(|_| day(&mut server, &store).unwrap());
    assert!(!store.objects().contains_key(&abandoned) && timelines(&store) == Ok(vec![1, 2]));
    (0..2).for_each(|_| day(&mut server, &store).unwrap());
    assert!(timelines(&store) == Ok(vec![2]) && names(&store, "1/").is_empty());
    assert_keeps_its_promise(&server, &store);
}
