//! Foreign ensembles, restored ones, and restored copies of the files.

use super::*;
use crate::ids::Epoch;
use crate::storage::apache::import::install_state;
use crate::storage::image::ImageSource;
use crate::storage::timeline::{Limits, Plan, Replaced, State, install};

/// A server on a copy of these files, an hour after `original`.
fn restored_copy(files: BTreeMap<String, Vec<u8>>, original: &Server) -> Server {
    Server { origin: original.origin, ..Server::over(SimDisk::with_files(files), 99, original.now().0 + 3_600_000) }
}

#[test]
fn a_foreign_history_is_refused_and_changes_nothing() {
    for origins in [[0, 0], [3, 5], [3, 0], [0, 5]] {
        let (store, mut own) = (MemoryStore::default(), Server::standalone(1));
        own.origin = HistoryId(origins[0]);
        own.write(10);
        own.snapshot();
        own.write(10);
        own.round(&store);
        let before = store.objects().clone();
        let mut foreign = Server::over(SimDisk::new(1), 2, own.now().0);
        foreign.origin = HistoryId(origins[1]);
        foreign.write(5);
        assert_eq!(foreign.try_round(&store), Err(ArchiveError::Unproven(Zxid(20))));
        // Within the archive, at its end, and after it.
        for count in [10, 5, 5] {
            foreign.write(count);
            assert_eq!(foreign.try_round(&store), Err(ArchiveError::Foreign), "{origins:?} at {}", foreign.last());
        }
        foreign.outrun_log();
        assert_eq!(foreign.try_round(&store), Err(ArchiveError::Unproven(Zxid(20))));
        assert!(*store.objects() == before && foreign.archiver.status().complete_at.is_none());
    }
}

#[test]
fn a_restored_copy_begins_a_second_timeline() {
    // The copy is still behind the archive, or has passed its end. Its origin is unknown, or the original's.
    for (count, origin) in [(1, 0), (40, 0), (1, 3), (40, 3)] {
        let (store, mut original) = (MemoryStore::default(), Server::standalone(1));
        original.origin = HistoryId(origin);
        original.write(10);
        let files = original.disk.files();
        original.write(10);
        original.round(&store);
        let mut copy = restored_copy(files, &original);
        copy.round(&store);
        assert!(copy.is_complete() && timelines(&store) == Ok(vec![1]), "the copy has nothing new yet");
        copy.write(count);
        copy.round(&store);
        assert!(copy.is_complete() && timelines(&store) == Ok(vec![1, 2]));
        copy.assert_restores_newest(&store);
        original.assert_restores(&store, None, Target::Time(original.states[&Zxid(15)].0), Zxid(15));
        assert_eq!(restore(&store, None, Target::Zxid(Zxid(11))).err(), Some(ArchiveError::Ambiguous(1, 2)));
        original.assert_restores(&store, Some(1), Target::Zxid(Zxid(11)), Zxid(11));
        copy.assert_restores(&store, Some(2), Target::Zxid(Zxid(11)), Zxid(11));
    }
}

#[test]
fn a_copy_from_before_the_archive_is_told_from_a_member_that_lags() {
    let (store, mut original) = (MemoryStore::default(), Server::member(1));
    original.write(3);
    let files = original.disk.files();
    original.outrun_log();
    original.round(&store);
    let mut copy = Server { archiver: archiver(FOREVER, false, 2), ..restored_copy(files, &original) };
    copy.origin = HistoryId(99);
    assert!((0..20).map(|_| copy.try_round(&store)).filter(Result::is_err).count() > 10);
    for _ in 0..7 {
        assert!(!copy.is_complete() && timelines(&store) == Ok(vec![1]), "it may be a member that is cut off");
        copy.write(1);
        let _ = copy.try_round(&store);
    }
    assert!(copy.is_complete() && timelines(&store) == Ok(vec![1, 2]), "a member would have caught up");
    copy.assert_restores_newest(&store);
}

/// Seed 6004488.
#[test]
fn a_lagging_member_without_an_origin_does_not_call_the_archive_foreign() {
    let (store, mut writer) = (MemoryStore::default(), Server { origin: HistoryId::UNKNOWN, ..Server::member(1) });
    writer.outrun_log();
    writer.round(&store);
    let mut lagging = Server::over(SimDisk::new(1), 2, writer.now().0 + 3_600_000);
    lagging.archiver = archiver(FOREVER, false, 2);
    lagging.write(3);
    assert_eq!(lagging.try_round(&store), Ok(()));
}

/// Seed 3001092. The member's earlier doubt had another cause, so its progress since then proves nothing.
#[test]
fn a_member_that_falls_behind_in_a_gap_does_not_call_the_archive_foreign() {
    let (store, mut writer) = (MemoryStore::default(), Server { origin: HistoryId::UNKNOWN, ..Server::member(1) });
    writer.write(3);
    writer.round(&store);
    let mut lagging = Server::over(SimDisk::new(1), 2, writer.now().0 + 3_600_000);
    lagging.archiver = archiver(FOREVER, false, 2);
    lagging.outrun_log();
    assert_eq!(lagging.try_round(&store), Ok(()));
    lagging.write(1);
    (0..2).for_each(|_| writer.outrun_log());
    (0..7).for_each(|_| writer.round(&store));
    assert!(writer.is_complete() && writer.archiver.status().gaps == 1 && lagging.last() < writer.last());
    assert_eq!(lagging.try_round(&store), Ok(()));
}

#[test]
fn two_living_histories_keep_a_timeline_each() {
    // Either one may be the first to continue the timeline that they share, and either may be the faster one.
    for counts in [[1, 5], [5, 1]] {
        let (store, mut original) = (MemoryStore::default(), Server::member(1));
        original.write(10);
        original.round(&store);
        let mut copy = Server::over(SimDisk::with_files(original.disk.files()), 1, original.now().0 + 7);
        (copy.origin, copy.archiver) = (original.origin, archiver(FOREVER, false, 2));
        let mut servers = [copy, original];
        for _ in 0..6 {
            for (server, count) in servers.iter_mut().zip(counts) {
                server.write(count);
                server.round(&store);
            }
        }
        assert_eq!(restore(&store, None, Target::Newest).err(), Some(ArchiveError::Ambiguous(1, 2)));
        for server in &servers {
            server.assert_restores(&store, server.archiver.status().timeline, Target::Newest, server.last());
        }
        assert_eq!((check(&store).problems, timelines(&store)), (vec![], Ok(vec![1, 2])));
    }
}

/// A member that was restored from the timeline with the id `source`.
fn restored(original: &Server, log_id: u64, source: u64) -> Server {
    let (mut disk, origin) = (SimDisk::new(1), HistoryId::UNKNOWN.after_restore(9, true));
    let recovery::Recovered { tree, sessions, log, .. } =
        recovery::recover(&mut disk, &single_threaded(), &mut |_| {}).unwrap();
    let state =
        State::new(tree, sessions, Epoch(0), Limits { request_bytes_max: 1000, session_timeout_max_ms: 1000 }).unwrap();
    let (plan, old) = (Plan { origin, log_id }, Replaced { log, epochs: None });
    install(&mut disk, state, plan, &old, (log_options(), 0), &mut || {}).unwrap();
    let mut member = Server { origin, ..Server::over(disk, log_id, original.now().0) };
    member.archiver = Archiver::new(options(FOREVER, false), Memory { timelines: vec![source], mark: None }, log_id);
    member.write(3);
    member
}

#[test]
fn an_ensemble_that_was_restored_from_elsewhere_is_refused() {
    let store = MemoryStore::default();
    let mut foreign = restored(&archived_server(&store), 2, 77);
    let before = store.objects().clone();
    let results: Vec<_> = (0..5).map(|_| foreign.try_round(&store)).collect();
    assert_eq!(results[4], Err(ArchiveError::Foreign));
    assert!(*store.objects() == before);
}

#[test]
fn restored_members_begin_one_timeline_together() {
    let store = MemoryStore::default();
    let original = archived_server(&store);
    let source = original.archiver.memory().timelines[0];
    // The last member has joined without a restore, and so has no note of the archive.
    let mut members = [(2, source), (3, source), (4, 0)].map(|(log_id, source)| restored(&original, log_id, source));
    members[2].round(&store);
    for member in &mut members {
        member.round(&store);
        assert!(member.is_complete() && member.archiver.status().timeline == Some(2));
    }
    members[1].assert_restores_newest(&store);
}

#[test]
fn without_an_origin_the_writer_closes_a_gap_and_the_others_follow() {
    let store = MemoryStore::default();
    let mut members = [1, 2].map(|log_id| Server { origin: HistoryId::UNKNOWN, ..Server::member(log_id) });
    for member in &mut members {
        member.write(3);
        member.round(&store);
        member.outrun_log();
    }
    members[0].restart(FOREVER, false);
    // This one has lost its mark.
    members[1].archiver = archiver(FOREVER, false, 3);
    let [writer, other] = &mut members;
    let results: Vec<_> = (0..4).map(|_| other.try_round(&store)).collect();
    assert_eq!((&results[0], &results[3]), (&Ok(()), &Err(ArchiveError::Unproven(Zxid(3)))));
    (0..7).for_each(|_| writer.round(&store));
    other.round(&store);
    assert!(other.is_complete() && other.archiver.status().gaps == 1);
    writer.assert_restores_newest(&store);
}

#[test]
fn a_member_archives_again_after_the_snapshot_of_an_apache_leader() {
    // With an origin, the new log is that of an ensemble that has begun again.
    for (origin, expected) in [(HistoryId::UNKNOWN, vec![1, 2]), (HistoryId(5), vec![1])] {
        let (store, mut before) = (MemoryStore::default(), Server { origin: HistoryId::UNKNOWN, ..Server::member(1) });
        before.write(3);
        before.round(&store);
        let mut after = Server { origin, ..restored(&before, 2, 0) };
        let memory = Memory { timelines: Vec::new(), mark: before.archiver.memory().mark };
        after.archiver = Archiver::new(options(FOREVER, false), memory, 2);
        for _ in 0..10 {
            after.write(1);
            let _ = after.try_round(&store);
        }
        assert_eq!((after.is_complete(), timelines(&store)), (origin == HistoryId::UNKNOWN, Ok(expected)));
    }
}

#[test]
fn the_operator_can_begin_a_timeline_that_a_running_server_continues() {
    let store = MemoryStore::default();
    let first = archived_server(&store);
    let mut server = Server::over(SimDisk::new(1), 2, first.now().0);
    for timeline in [2, 3] {
        server.write(3);
        assert_eq!(server.try_round(&store).is_ok(), timeline == 3);
        let running = std::mem::replace(&mut server.archiver, archiver(Mode::NewTimeline, true, timeline.into()));
        server.round(&store);
        server.archiver = running;
        server.write(3);
        server.round(&store);
        assert_eq!(server.archiver.status().timeline, Some(timeline));
        server.assert_restores_newest(&store);
    }
}

#[test]
fn a_clock_that_was_ahead_does_not_make_an_abandoned_timeline_a_rival() {
    let store = MemoryStore::default();
    let original = archived_server(&store);
    original.clock.store(1_000_000, Ordering::Relaxed);
    let mut member = restored(&original, 2, original.archiver.memory().timelines[0]);
    member.round(&store);
    member.assert_restores_newest(&store);
    let time = original.states[&Zxid(60)].0;
    assert_eq!(restore(&store, None, Target::Time(time)).err(), Some(ArchiveError::Ambiguous(1, 2)));
}

/// A member that has installed the state of `leader` as a fuzzy snapshot.
fn joined_apache(leader: &Server) -> Server {
    let recover = |disk: &SimDisk| recovery::recover(&mut disk.clone(), &single_threaded(), &mut |_| {}).unwrap();
    let mut disk = SimDisk::new(1);
    let source = ImageSource::new(recover(&leader.disk).tree.create_version(), Vec::new()).fuzzy(true);
    let empty = recover(&disk).log;
    install_state(&mut disk, source, &empty, log_options(), [2, 3], &mut || {}).unwrap().unwrap();
    assert!(recover(&disk).is_fuzzy);
    Server::over(disk, 3, leader.now().0)
}

#[test]
fn a_fuzzy_snapshot_is_never_archived() {
    let mut leader = Server::standalone(1);
    leader.write(10);
    for later_writes in [0, 5] {
        let (store, mut member) = (MemoryStore::default(), joined_apache(&leader));
        member.write(later_writes);
        member.restart(Mode::Once, false);
        assert_eq!(member.try_round(&store), Err(ArchiveError::Fuzzy));
        member.restart(FOREVER, false);
        member.round(&store);
        assert!(member.archiver.take_snapshot_request() && !member.is_complete() && store.objects().is_empty());

        member.snapshot();
        let exact = member.last();
        member.write(3);
        (0..5).for_each(|_| member.round(&store));
        member.assert_restores_newest(&store);
        assert_eq!(member.archiver.status().first_snapshot.map(|first| first.zxid), Some(exact));
    }
}
