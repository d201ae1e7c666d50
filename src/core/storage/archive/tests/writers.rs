//! Several members, and a store that fails.

use super::*;

fn members() -> [Server; 3] {
    [1, 2, 3].map(Server::member)
}

/// All members write `count` transactions. The members in `running` then run a round, and the others only wait.
fn turn(members: &mut [Server], store: &dyn Store, count: usize, running: &[usize]) {
    for (index, member) in members.iter_mut().enumerate() {
        member.write(count);
        if running.contains(&index) {
            member.round(store);
        } else {
            member.clock.fetch_add(INTERVAL.as_millis() as i64, Ordering::Relaxed);
        }
    }
}

fn written(members: &[Server; 3]) -> [bool; 3] {
    members.each_ref().map(|member| member.archiver.status().written_bytes > 0)
}

#[test]
fn one_member_writes_until_it_is_silent_for_three_rounds() {
    let (store, mut members) = (MemoryStore::default(), members());
    (0..8).for_each(|_| turn(&mut members, &store, 2, &[0, 1, 2]));
    (0..8).for_each(|_| turn(&mut members, &store, 0, &[1, 2]));
    assert_eq!(written(&members), [true, false, false], "an idle writer is not silent");
    assert!(members.iter().skip(1).all(Server::is_complete));
    (0..2).for_each(|_| turn(&mut members, &store, 2, &[1, 2]));
    assert!(written(&members) == [true, false, false] && !members[1].is_complete());
    turn(&mut members, &store, 2, &[1, 2]);
    assert_eq!(written(&members), [true, true, false]);
    let before = members[0].archiver.status().written_bytes;
    (0..8).for_each(|_| turn(&mut members, &store, 2, &[0, 1, 2]));
    assert_eq!(members[0].archiver.status().written_bytes, before, "the former writer only watches");
    members[0].assert_restores_newest(&store);
}

#[test]
fn a_member_that_stops_archives_its_writes_and_leaves_the_writer_in_charge() {
    let (store, mut members) = (MemoryStore::default(), members());
    (0..2).for_each(|_| turn(&mut members, &store, 2, &[0, 1, 2]));
    members[1].archiver.begin_stop();
    turn(&mut members, &store, 2, &[1]);
    assert!(members[1].archiver.has_archived(members[1].last()));
    members[1].assert_restores_newest(&store);
    turn(&mut members, &store, 2, &[0, 2]);
    assert!(members[0].is_complete() && written(&members) == [true, true, false]);
}

#[test]
fn members_that_write_at_the_same_time_leave_one_chain() {
    let (store, mut members) = (MemoryStore::default(), members());
    let mut random = crate::random::Random::new(5);
    for member in &mut members {
        // Like `backup create`, these wait for nobody.
        member.archiver = archiver(Mode::Once, false, random.next_u64());
    }
    for round in 0..12 {
        for member in &mut members {
            member.write(25);
            member.archiver.hurry();
            if round % 4 == 3 {
                member.snapshot();
            }
        }
        (0..30).for_each(|_| members[random.index(3)].step(&store).unwrap());
    }
    assert_eq!(written(&members), [true; 3]);
    members[0].round(&store);
    assert_eq!((timelines(&store), members[0].archiver.status().gaps), (Ok(vec![1]), 0));
    members[0].assert_restores_newest(&store);
}

#[test]
fn a_member_that_is_behind_waits() {
    let (store, [mut writer, mut behind, _]) = (MemoryStore::default(), members());
    writer.write(30);
    writer.round(&store);
    for _ in 0..6 {
        // Its transactions must have the same times.
        behind.clock.store(1_000_000 + behind.last().0, Ordering::Relaxed);
        behind.write(4);
        behind.round(&store);
        assert!(behind.is_complete() && behind.archiver.status().written_bytes == 0);
    }
    assert_eq!(timelines(&store), Ok(vec![1]));
}

#[test]
fn a_member_with_the_records_goes_before_one_that_would_leave_a_gap() {
    let (store, mut members) = (MemoryStore::default(), members());
    turn(&mut members, &store, 2, &[0, 1, 2]);
    members[0].outrun_log();
    members[1..].iter_mut().for_each(|member| member.write(63));
    (0..8).for_each(|_| turn(&mut members, &store, 0, &[0, 1, 2]));
    assert!(members.iter().all(|member| member.is_complete() && member.archiver.status().gaps == 0));
    members[0].assert_restores(&store, None, Target::Zxid(Zxid(3)), Zxid(3));
}

#[test]
fn a_gap_is_closed_by_a_snapshot_and_never_crossed() {
    let (store, mut members) = (MemoryStore::default(), members());
    turn(&mut members, &store, 5, &[0, 1, 2]);
    members.iter_mut().for_each(Server::outrun_log);
    (0..8).for_each(|_| turn(&mut members, &store, 0, &[0, 1, 2]));
    assert!(members.iter().all(|member| member.is_complete() && member.archiver.status().gaps == 1));
    let server = &members[0];
    let spans = Timeline::read(&store, 1).unwrap().spans(&store).unwrap();
    let zxids: Vec<_> = spans.iter().map(|span| (span.from.unwrap().zxid.0, span.to.zxid.0)).collect();
    assert_eq!(zxids, [(0, 5), (65, 68)]);
    for (&zxid, &(time, _)) in &server.states {
        for target in [Target::Zxid(zxid), Target::Time(time)] {
            if (6..65).contains(&zxid.0) {
                assert!(matches!(restore(&store, None, target), Err(ArchiveError::OutOfReach(_))), "{target:?}");
            } else {
                server.assert_restores(&store, None, target, zxid);
            }
        }
    }
}

#[test]
fn any_request_may_fail_with_or_without_effect() {
    let mut server = Server::standalone(1);
    server.write(20);
    server.snapshot();
    server.write(30);
    for takes_effect in [false, true] {
        for request in 0.. {
            let store = Faulty { store: MemoryStore::default(), left: request.into(), is_lasting: false, takes_effect };
            server.archiver = archiver(FOREVER, false, 1);
            let failed = server.try_round(&store).is_err();
            assert_eq!((failed, server.archiver.status().failures), (store.has_failed(), store.has_failed().into()));
            if !failed {
                assert!(request > 10, "{request} requests");
                break;
            }
            server.round(&store);
            assert!(server.is_complete() && server.archiver.status().error.is_none(), "request {request}");
            server.assert_restores_newest(&store.store);
            assert_eq!(check(&store.store).notes, [""; 0], "request {request}");
        }
    }
}

#[test]
fn the_lag_grows_while_the_store_is_away() {
    let (store, mut server) = (MemoryStore::default(), Server::standalone(1));
    server.write(1);
    server.round(&store);
    let complete_at = server.archiver.status().complete_at;
    let away = Faulty { store: store.clone(), left: 0.into(), is_lasting: true, takes_effect: false };
    for _ in 0..200 {
        assert!(server.try_round(&away).is_err());
    }
    server.write(1);
    let status = server.archiver.status();
    assert_eq!((status.complete_at, status.failures, status.needs_after()), (complete_at, 200, Zxid::ZERO));
    server.round(&store);
    assert!(server.is_complete() && server.archived() == Some(Zxid(2)));
}

/// Ignores the condition of a write, as some S3 servers do.
#[derive(Debug, Default)]
struct Overwriting(MemoryStore);

impl Store for Overwriting {
    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        self.0.list(folder)
    }

    fn read_start(&self, name: &str, len_max: usize) -> Result<Option<ObjectStart>, StoreError> {
        self.0.read_start(name, len_max)
    }

    fn create(&self, name: &str, bytes: Bytes) -> Result<Created, StoreError> {
        self.0.objects().insert(name.to_owned(), bytes);
        Ok(Created::New)
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        self.0.remove(names)
    }
}

#[test]
fn only_a_single_server_may_use_a_store_without_conditional_writes() {
    let (store, mut member, mut single) = (Overwriting::default(), Server::member(1), Server::standalone(2));
    member.write(1);
    (0..2).for_each(|_| assert_eq!(member.try_round(&store), Err(ArchiveError::Unconditional)));
    single.write(1);
    single.round(&store);
    single.assert_restores_newest(&store);
}
