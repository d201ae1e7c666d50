//! Tests of a member that rejoins with its history marked as in doubt, or without a history id.

use super::*;
use crate::replica::member::disk::Disk;
use crate::wire::election::{Notification, ServerState};

/// Disconnects `learners` from their leader, server 3. Then runs the simulation with only the servers that `up` lists.
/// To keep the leader running, include 3 in `up`.
fn lose_leader(world: &mut World, learners: &[i64], up: &[i64]) {
    for id in learners {
        let dial = world.links.remove(id).unwrap().0;
        world.events.push_back((*id, Event::LeaderLost(dial)));
    }
    world.up = up.iter().copied().collect();
    world.run(12_000);
}

fn epochs(world: &World, id: i64) -> Epochs {
    member(&world.servers[&id]).disk().epochs()
}

/// Changes server 1's in-memory copy of its saved epochs.
fn change_epochs(world: &mut World, change: impl FnOnce(Epochs) -> Epochs) {
    let (_, cx) = split(world.servers.get_mut(&1).unwrap());
    *cx.disk = Disk::new(change(cx.disk.epochs()));
}

#[test]
fn a_member_in_doubt_waits_for_all_voters_and_logs_it_unless_declared_new() {
    for is_new in [false, true] {
        let mut world = World::new();
        world.run(2_000);
        change_epochs(&mut world, |epochs| Epochs { in_doubt: true, ..epochs });
        world.servers.get_mut(&1).unwrap().member_mut().unwrap().0.options_mut().is_new = is_new;
        lose_leader(&mut world, &[1, 2], &[1, 2]);
        assert_eq!(world.serving_states()[1] == ServingState::Leading, is_new, "{:?}", world.serving_states());
        let role = member(&world.servers[&1]).role();
        let has_logged_wait = matches!(role, Role::Looking(looking) if looking.has_logged_wait());
        assert_eq!((has_logged_wait, epochs(&world, 1).in_doubt), (!is_new, !is_new));
    }
}

/// A member that was upgraded from a release without history ids rejoins its leader. It must save the history id
/// although the epoch has not changed.
#[test]
fn a_member_adopts_the_history_id_within_an_epoch() {
    let mut world = World::new();
    world.run(2_000);
    let name = epochs(&world, 3).history;
    assert_ne!(name, HistoryId::UNKNOWN);
    change_epochs(&mut world, |epochs| Epochs { history: HistoryId::UNKNOWN, ..epochs });
    lose_leader(&mut world, &[1], &[1, 2, 3]);
    let epochs = epochs(&world, 1);
    assert_eq!((epochs.current, epochs.history), (Epoch(1), name));
}

/// A newly restored member rejects a leader that lacks its history id, because following would undo the restore. A
/// member that returned to currentEpoch 0 by losing records must follow, even an Apache leader that sends no id.
#[test]
fn a_restored_member_that_has_lost_records_follows_a_leader_without_its_history_id() {
    for (in_doubt, expected) in [(false, ServingState::Looking), (true, ServingState::Following)] {
        let mut world = World::new();
        world.run(2_000);
        let session = world.open_session(1);
        world.create(1, session, 1, "/data");
        let history = HistoryId::UNKNOWN.after_restore(1 << 60, true);
        change_epochs(&mut world, |epochs| Epochs { current: Epoch(0), in_doubt, history, ..epochs });
        world.has_apache_leader = true;
        lose_leader(&mut world, &[1], &[1, 2, 3]);
        assert_eq!(
            world.serving_states(),
            [expected, ServingState::Following, ServingState::Leading],
            "in doubt: {in_doubt}"
        );
    }
}

/// The other servers repeat their votes from the first election, which show no data. Their current answers arrive only
/// after the wiped member has chosen its leader.
#[test]
fn a_wiped_member_is_marked_as_in_doubt_even_if_outdated_votes_show_no_data() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(1);
    world.create(1, session, 1, "/data");
    let membership = member(&world.servers[&1]).configurations().active().clone();
    let wiped = replica(1, &membership, pipeline::Options::default(), world.now());
    world.servers.insert(1, wiped);
    world.events.push_back((1, Event::space(u64::MAX / 2, false)));
    world.events.push_back((3, Event::LinkClosed(world.links.remove(&1).unwrap().2)));
    (world.paused, world.installing) = ([2, 3].into(), Some(Vec::new()));
    // The member first collects the votes, and then counts them.
    for from in [2, 3, 2, 3] {
        let (state, leader, zxid, mut bytes) = (ServerState::Looking, ServerId(3), Zxid::ZERO, Vec::new());
        Notification { state, leader, zxid, election_epoch: 5, peer_epoch: 0, version: 1, config: None }
            .encode(&mut bytes);
        world.events.push_back((1, Event::Notification { from: ServerId(from), bytes }));
    }
    world.run(500);
    assert!(matches!(member(&world.servers[&1]).role(), Role::Following(_)) && !epochs(&world, 1).in_doubt);
    world.paused.clear();
    world.run(500);
    assert!(epochs(&world, 1).in_doubt);
}
