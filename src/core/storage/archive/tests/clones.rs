//! A copy of a server's files runs beside the original, with the same store.

use super::*;

const DAY: Duration = Duration::from_hours(24);

/// An archived server with this `keep`, and a copy that keeps little. A member's copy has an epoch id of its own.
fn original_and_copy(store: &MemoryStore, is_alone: bool, keep: Option<Duration>) -> [Server; 2] {
    let mut original = if is_alone { Server::standalone(1) } else { Server::member(1) };
    original.restart(Mode::Continuous { keep }, is_alone);
    original.write(10);
    original.round(store);
    let mut copy = Server::over(SimDisk::with_files(original.disk.files()), 1, original.now().0 + 7);
    copy.origin = if is_alone { HistoryId::UNKNOWN } else { HistoryId(99) };
    let mode = Mode::Continuous { keep: Some(INTERVAL) };
    copy.archiver = Archiver::new(options(mode, is_alone), original.archiver.memory().clone(), 2);
    [original, copy]
}

/// Writes until the server has archived, and has removed what it may.
fn work(server: &mut Server, store: &MemoryStore, writes: usize) {
    for _ in 0..12 {
        server.write(writes);
        server.snapshot();
        let _ = server.try_round(store);
    }
    assert!(server.is_complete(), "{:?}", server.archiver.status());
    server.assert_restores(store, server.archiver.status().timeline, Target::Newest, server.last());
}

#[test]
fn a_busier_copy_leaves_the_original_its_timeline() {
    for (is_alone, can_compare) in [(true, true), (true, false), (false, true), (false, false)] {
        let store = MemoryStore::default();
        let [mut original, mut copy] = original_and_copy(&store, is_alone, None);
        original.write(1);
        original.round(&store);
        let before = names(&store, "1/");
        if !can_compare {
            copy.outrun_log();
        }
        work(&mut copy, &store, 5);
        assert_eq!(names(&store, "1/"), before);
        assert!(Timeline::read(&store, 2).unwrap().first_zxid() > Zxid(30));
        work(&mut original, &store, 1);
        assert_eq!(original.archiver.status().timeline, Some(1));
        assert_eq!(restore(&store, None, Target::Newest).err(), Some(ArchiveError::Ambiguous(1, 2)));
        assert!(Timeline::read(&store, 1).unwrap().has_outlived_start_of(&Timeline::read(&store, 2).unwrap()));
    }
}

#[test]
fn an_original_that_is_idle_for_its_whole_period_notices_that_its_state_is_gone() {
    for is_alone in [true, false] {
        let store = MemoryStore::default();
        let [mut original, mut copy] = original_and_copy(&store, is_alone, Some(INTERVAL));
        work(&mut copy, &store, 5);
        (0..5).for_each(|_| _ = original.try_round(&store));
        assert_eq!(restore(&store, None, Target::Zxid(original.last())).is_ok(), is_alone);
        assert_eq!((original.is_complete(), original.archiver.status().error.is_none()), (is_alone, is_alone));
        work(&mut original, &store, 1);
        assert_eq!(timelines(&store), Ok(vec![1, 2]));
    }
}

#[test]
fn a_gap_needs_an_epoch_id_or_a_mark() {
    for (epoch_id, has_mark, expected) in [(3, false, (1, 1)), (0, true, (1, 1)), (0, false, (2, 0))] {
        let (store, mut server) =
            (MemoryStore::default(), Server { origin: HistoryId(epoch_id), ..Server::standalone(1) });
        server.write(3);
        server.round(&store);
        server.outrun_log();
        let memory = if has_mark { server.archiver.memory().clone() } else { Memory::default() };
        server.archiver = Archiver::new(options(Mode::Once, false), memory, 5);
        server.round(&store);
        assert_eq!((server.archiver.status().timeline.unwrap(), server.archiver.status().gaps), expected);
        server.assert_restores_newest(&store);
    }
}

#[test]
fn a_copy_removes_nothing_that_its_idle_original_would_keep() {
    for (is_alone, keep) in [(true, None), (false, None), (true, Some(DAY)), (false, Some(DAY))] {
        let store = MemoryStore::default();
        let [original, mut copy] = original_and_copy(&store, is_alone, keep);
        work(&mut copy, &store, 5);
        assert_eq!(timelines(&store), Ok(vec![1]), "the copy continues the original's timeline");
        original.states.keys().for_each(|&zxid| _ = original.assert_restores(&store, None, Target::Zxid(zxid), zxid));
    }
}

#[test]
fn an_original_that_is_not_in_charge_can_raise_the_period() {
    let store = MemoryStore::default();
    let [mut original, mut copy] = original_and_copy(&store, true, Some(DAY));
    work(&mut copy, &store, 1);
    original.restart(FOREVER, true);
    let timeline = Timeline::read(&store, 1).unwrap();
    for _ in 0..2 {
        original.round(&store);
        assert_eq!(timeline.period(&store), Ok(Some(Period::Forever)));
        timeline.shorten_period(&store, Period::of(Some(INTERVAL))).unwrap();
    }
}

#[test]
fn an_operator_shortens_the_period_only_as_far_as_asked() {
    let store = MemoryStore::default();
    let [original, mut copy] = original_and_copy(&store, true, None);
    for (keep, is_kept) in [(DAY, true), (INTERVAL, false)] {
        Timeline::read(&store, 1).unwrap().shorten_period(&store, Period::of(Some(keep))).unwrap();
        work(&mut copy, &store, 5);
        assert_eq!(restore(&store, None, Target::Zxid(original.last())).is_ok(), is_kept);
    }
}

/// A server logs the status of every step, so an error within a round is an alarm too.
fn assert_quiet_round(server: &mut Server, store: &MemoryStore) {
    server.clock.fetch_add(INTERVAL.as_millis() as i64, Ordering::Relaxed);
    server.archiver.hurry();
    while server.archiver.due() == Instant(0) {
        server.step(store).unwrap();
        assert_eq!(server.archiver.status().error, None);
    }
}

#[test]
fn an_original_that_leaves_its_timeline_to_a_copy_reports_no_loss() {
    let store = MemoryStore::default();
    let [mut original, mut copy] = original_and_copy(&store, true, None);
    let archived = original.last();
    work(&mut copy, &store, 5);
    original.write(1);
    (0..3).for_each(|_| assert_quiet_round(&mut original, &store));
    original.assert_restores(&store, Some(1), Target::Zxid(archived), archived);
    original.assert_restores(&store, Some(2), Target::Newest, original.last());
}

#[test]
fn a_gap_of_the_copy_is_no_loss_for_its_idle_original() {
    let store = MemoryStore::default();
    let [mut original, mut copy] = original_and_copy(&store, true, None);
    copy.outrun_log();
    assert!(copy.try_round(&Refusing { store: store.clone(), refused: "part/" }).is_err());
    assert_quiet_round(&mut original, &store);
    assert_eq!(original.archiver.status().gaps, 1);
    original.assert_restores(&store, None, Target::Zxid(original.last()), original.last());
}

#[test]
fn an_idle_original_keeps_a_restore_from_taking_the_state_of_its_copy() {
    for (is_alone, has_own_timeline) in [(true, false), (false, false), (true, true), (false, true)] {
        let store = MemoryStore::default();
        let [mut original, mut copy] = original_and_copy(&store, is_alone, None);
        original.is_confirmed = true;
        if has_own_timeline {
            copy.outrun_log();
            copy.restart(Mode::NewTimeline, is_alone);
        }
        work(&mut copy, &store, 1);
        (0..3).for_each(|_| original.round(&store));
        let dispute = match has_own_timeline {
            true => Dispute { timeline: 2, shared: Zxid::ZERO },
            false => Dispute { timeline: 1, shared: original.last() },
        };
        let disputed = Some(ArchiveError::Disputed(dispute));
        assert_eq!(original.archiver.status().error, disputed);
        for target in [Target::Newest, Target::Time(copy.now())] {
            assert_eq!(restore(&store, None, target).err(), disputed);
        }
        original.assert_restores(&store, None, Target::Zxid(original.last()), original.last());
        copy.assert_restores(&store, Some(dispute.timeline), Target::Newest, copy.last());

        original.clock.store(copy.now().0, Ordering::Relaxed);
        work(&mut original, &store, 1);
        assert_eq!(original.archiver.status().error, None);
        let timeline = Timeline::read(&store, dispute.timeline).unwrap();
        let mut removal = Retention::for_operator(&store, &timeline, Keep::Nothing, original.now()).unwrap();
        while !removal.step(&store).unwrap() {}
        assert_eq!(names(&store, "dispute"), [""; 0]);
        original.assert_restores(&store, None, Target::Newest, original.last());
    }
}

#[test]
fn a_member_that_is_behind_disputes_nothing() {
    let store = MemoryStore::default();
    let [mut behind, mut ahead] = [1, 2].map(Server::member);
    behind.write(3);
    ahead.write(6);
    ahead.round(&store);
    (0..9).for_each(|_| assert_quiet_round(&mut behind, &store));
    // It catches up before it can lead.
    behind.write(3);
    behind.is_confirmed = true;
    (0..9).for_each(|_| assert_quiet_round(&mut behind, &store));
    assert_eq!(names(&store, "dispute"), [""; 0]);
}
