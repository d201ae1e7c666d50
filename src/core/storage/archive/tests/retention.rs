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
    for request in 0.. {
        let store = Faulty { store: whole.copy(), left: request.into(), is_lasting: true, takes_effect: true };
        restart(&mut server);
        server.round(&store.store);
        server.clock.fetch_add(3 * DAY_MS, Ordering::Relaxed);
        let is_done = server.try_round(&store).is_ok();
        assert_keeps_its_promise(&server, &store.store);
        if is_done {
            assert!(names(&store.store, "").len() + 4 < names(&whole, "").len());
            break;
        }
    }
}

#[test]
fn abandoned_uploads_go_too_but_other_timelines_stay() {
    let store = MemoryStore::default();
    let mut server = keeping(3, &store);
    let running = std::mem::replace(&mut server.archiver, archiver(Mode::NewTimeline, true, 2));
    server.round(&store);
    server.archiver = running;
    let first = names(&store, "1/");
    let abandoned = names(&store, "2/part/")[0].split('.').next().unwrap().to_owned();
    let abandoned = format!("{abandoned}.{:016x}.0", server.now().0 << 20);
    store.create(&abandoned, Bytes::new()).unwrap();
    server.clock.fetch_add(DAY_MS / 2, Ordering::Relaxed);
    server.round(&store);
    assert!(store.objects().contains_key(&abandoned), "its upload may still run");
    (0..2).for_each(|_| day(&mut server, &store).unwrap());
    assert!(!store.objects().contains_key(&abandoned));
    (0..6).for_each(|_| day(&mut server, &store).unwrap());
    assert_eq!(names(&store, "1/"), first, "another ensemble may still need it");
    prune(&store, 1, Keep::Nothing, server.now());
    assert!(timelines(&store) == Ok(vec![2]) && names(&store, "1/").is_empty());
    assert_keeps_its_promise(&server, &store);
}

fn prune(store: &dyn Store, number: u32, keep: Keep, now: WallTime) {
    let mut retention = Retention::for_operator(store, &Timeline::read(store, number).unwrap(), keep, now).unwrap();
    while !retention.step(store).unwrap() {}
}

fn restart(server: &mut Server) {
    server.archiver = archiver(Mode::Continuous { keep: Some(KEEP) }, true, 1);
}

#[test]
fn a_wrong_clock_removes_nothing_that_is_needed() {
    for skew_days in [-300, -4, 2, 4, 300] {
        for (days_before, days_wrong, restarts) in [(2, 1, true), (8, 1, true), (8, 2, false), (8, 6, true)] {
            let (store, mut server) = (MemoryStore::default(), Server::over(SimDisk::new(1), 1, 400 * DAY_MS));
            restart(&mut server);
            let mut oldest = None;
            for today in 0..days_before + days_wrong + 8 {
                let is_wrong = (days_before..days_before + days_wrong).contains(&today);
                server.skew_ms = if is_wrong { skew_days * DAY_MS } else { 0 };
                if restarts && is_wrong {
                    restart(&mut server);
                    server.round(&store);
                }
                day(&mut server, &store).unwrap();
                prune(&store, 1, Keep::Last(KEEP), WallTime(server.now().0 + 300 * DAY_MS));
                let first = *oldest.get_or_insert_with(|| server.last());
                let mut needed =
                    server.states.range(first..).filter(|(_, (time, _))| server.now().since(*time) <= KEEP);
                let zxid = *needed.next().unwrap().0;
                server.assert_restores(&store, None, Target::Zxid(zxid), zxid);
            }
            assert!(names(&store, "snapshot/").len() <= 7, "{skew_days}: {:?}", names(&store, "snapshot/"));
        }
    }
}

#[test]
fn a_server_that_restarts_every_day_still_removes_old_objects() {
    let store = MemoryStore::default();
    let mut server = keeping(4, &store);
    for _ in 0..12 {
        restart(&mut server);
        day(&mut server, &store).unwrap();
        assert_keeps_its_promise(&server, &store);
    }
    assert!(names(&store, "snapshot/").len() <= 7, "{:?}", names(&store, "snapshot/"));
}

#[test]
fn a_full_store_gets_its_space_back() {
    for restarts in [false, true] {
        let store = MemoryStore::default();
        let mut server = keeping(4, &store);
        if restarts {
            server.archiver = archiver(Mode::Continuous { keep: Some(KEEP) }, false, 1);
        }
        let full = Refusing { store: store.clone(), refused: "" };
        (0..5).for_each(|_| assert!(day(&mut server, &full).is_err()));
        assert_eq!(names(&store, "snapshot/").len(), 2);
        server.round(&store);
        server.assert_restores_newest(&store);
    }
}

#[test]
fn the_operator_can_name_a_time() {
    let store = MemoryStore::default();
    let server = archived_server(&store);
    prune(&store, 1, Keep::Since(server.states[&Zxid(90)].0), WallTime(0));
    assert_eq!(names(&store, "snapshot/").len(), 2);
    server.assert_restores(&store, None, Target::Zxid(Zxid(85)), Zxid(85));
    server.assert_restores_newest(&store);
}

#[test]
fn a_removal_during_verify_is_no_damage() {
    let store = MemoryStore::default();
    let server = archived_server(&store);
    let mut remove = |_: &Verified| prune(&store, 1, Keep::Since(server.now()), server.now());
    assert_eq!(verify(&store, &single_threaded(), &mut remove).unwrap().problems, []);
    assert_eq!(names(&store, "snapshot/").len(), 1);
}
