//! Targets in time, while the clock steps.

use super::*;

const HOUR_MS: i64 = 3_600_000;

fn step_clock(server: &Server, ms: i64) {
    server.clock.fetch_add(ms, Ordering::Relaxed);
}

fn server() -> Server {
    Server::over(SimDisk::new(1), 1, 1000 * HOUR_MS)
}

fn is_unclear(store: &dyn Store, time: WallTime) -> bool {
    matches!(restore(store, None, Target::Time(time)), Err(ArchiveError::UnclearTime(_)))
}

#[test]
fn a_time_that_the_clock_has_shown_twice_is_refused() {
    let (store, mut server) = (MemoryStore::default(), server());
    server.round(&store);
    server.write(30);
    step_clock(&server, -10);
    server.write(30);
    server.round(&store);
    for (&zxid, &(time, _)) in &server.states {
        match zxid.0 {
            21..=39 if zxid.0 != 30 => assert!(is_unclear(&store, time), "{zxid}"),
            30 => drop(server.assert_restores(&store, None, Target::Time(time), Zxid(40))),
            _ => drop(server.assert_restores(&store, None, Target::Time(time), zxid)),
        }
    }
}

#[test]
fn a_clock_that_was_ahead_hides_no_transactions() {
    let (store, mut server) = (MemoryStore::default(), server());
    server.write(5);
    step_clock(&server, HOUR_MS);
    server.write(5);
    step_clock(&server, 5000 - HOUR_MS);
    server.write(5);
    server.round(&store);
    let time_of = |zxid| server.states[&Zxid(zxid)].0;
    server.assert_restores(&store, None, Target::Time(time_of(4)), Zxid(4));
    // The real times of the transactions 6 to 10 are unknown.
    for time in [WallTime(time_of(5).0 + 2000), time_of(8), time_of(12), server.now()] {
        assert!(is_unclear(&store, time), "{time:?}");
    }
}

#[test]
fn a_clock_that_is_behind_adds_no_transactions() {
    let (store, mut server) = (MemoryStore::default(), server());
    server.write(5);
    let between = WallTime(server.now().0 + 2000);
    step_clock(&server, -HOUR_MS);
    server.write(5);
    server.round(&store);
    assert!(is_unclear(&store, between) && is_unclear(&store, server.states[&Zxid(3)].0));
    server.assert_restores_newest(&store);
}

#[test]
fn a_step_is_found_far_from_the_target() {
    let (store, mut server) = (MemoryStore::default(), server());
    for day in 0..8 {
        server.write(25);
        server.snapshot();
        server.write(5);
        server.round(&store);
        step_clock(&server, if day == 6 { -125 * HOUR_MS } else { 25 * HOUR_MS });
    }
    server.assert_restores(&store, None, Target::Time(server.states[&Zxid(28)].0), Zxid(28));
    let repeated = server.states[&Zxid(70)].0;
    assert!(is_unclear(&store, repeated));
    let timeline = Timeline::read(&store, 1).unwrap();
    assert_eq!(timeline.snapshot_before(&store, server.states[&Zxid(200)].0), Ok(Zxid(25)));
}

#[test]
fn a_timeline_that_began_with_a_wrong_clock_is_not_overlooked() {
    let (store, mut original) = (MemoryStore::default(), server());
    original.write(10);
    original.round(&store);
    let mut other = Server::over(SimDisk::new(1), 2, original.now().0 + HOUR_MS);
    other.archiver = archiver(Mode::NewTimeline, true, 2);
    other.write(3);
    other.snapshot();
    other.round(&store);
    other.archiver = archiver(FOREVER, true, 3);
    step_clock(&other, -HOUR_MS);
    other.write(3);
    other.round(&store);
    let found = restore(&store, None, Target::Time(other.states[&Zxid(5)].0));
    assert_eq!(found.err(), Some(ArchiveError::Ambiguous(1, 2)));
}
