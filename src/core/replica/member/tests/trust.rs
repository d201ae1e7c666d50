//! Tests of a member that rejoins that is not complete, or has no lineage.

use super::*;
use crate::lineage::Lineage;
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
    member(&world.servers[&id]).disk().epochs().clone()
}

/// Changes server 1's in-memory copy of its saved epochs.
fn change_epochs(world: &mut World, change: impl FnOnce(Epochs) -> Epochs) {
    let (_, cx) = split(world.servers.get_mut(&1).unwrap());
    *cx.disk = Disk::new(change(cx.disk.epochs().clone()));
}

#[test]
fn a_recovering_member_waits_for_the_third_voter_and_says_so_unless_declared_valid() {
    for is_new in [false, true] {
        let mut world = World::new();
        world.run(2_000);
        change_epochs(&mut world, |epochs| Epochs { trust: Trust::Recovering, ..epochs });
        world.servers.get_mut(&1).unwrap().member_mut().unwrap().0.options_mut().is_new = is_new;
        crate::replica::member::trust::at_start(&mut split(world.servers.get_mut(&1).unwrap()).1);
        lose_leader(&mut world, &[1, 2], &[1, 2]);
        assert_eq!(world.serving_states()[1] == ServingState::Leading, is_new, "{:?}", world.serving_states());
        let role = member(&world.servers[&1]).role();
        assert_eq!(matches!(role, Role::Looking(looking) if looking.has_logged_wait()), !is_new);
        let report = world.servers[&1].condition().ensemble.unwrap().history;
        let expected = if is_new { (Trust::Complete, vec![]) } else { (Trust::Recovering, vec![ServerId(3)]) };
        assert_eq!((report.trust, report.waits_for), expected);
    }
}

/// A member that was an Apache server rejoins its leader. It must save the lineage although the epoch has not changed.
#[test]
fn a_member_adopts_the_lineage_within_an_epoch() {
    let mut world = World::new();
    world.run(2_000);
    let lineage = epochs(&world, 3).lineage;
    assert_ne!(lineage, Lineage::default());
    // A member that follows always has its leader's lineage, so it must leave first.
    let (now, dial) = (world.now(), world.links[&1].0);
    world.servers.get_mut(&1).unwrap().handle(now, Event::LeaderLost(dial));
    change_epochs(&mut world, |epochs| Epochs { lineage: Lineage::default(), ..epochs });
    lose_leader(&mut world, &[1], &[1, 2, 3]);
    let epochs = epochs(&world, 1);
    assert_eq!((epochs.current, epochs.lineage), (Epoch(1), lineage));
}

#[test]
fn a_member_saves_what_it_has_shown_to_clients_before_it_stops() {
    let mut world = World::new();
    world.run(2_000);
    world.open_session(1);
    for id in [1, 3] {
        let (member, common) = world.servers.get_mut(&id).unwrap().member_mut().unwrap();
        member.prepare_to_stop(common);
        world.run(50);
        assert_eq!(epochs(&world, id).committed, Zxid::new(Epoch(1), 1));
    }
}

/// The other servers repeat their votes from the first election, which show no data. Their current answers arrive only
/// after the wiped member has chosen its leader.
#[test]
fn a_wiped_member_is_recovering_even_if_outdated_votes_show_no_data() {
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
    assert!(
        matches!(member(&world.servers[&1]).role(), Role::Following(_)) && epochs(&world, 1).trust == Trust::Complete
    );
    world.paused.clear();
    world.run(500);
    assert_eq!(epochs(&world, 1).trust, Trust::Recovering);
}
