//! Tests in which a server that already has data, such as a former standalone server, becomes a member of an ensemble.

use super::*;
use crate::ids::HistoryId;
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

/// Builds a tree like one that a server wrote in standalone mode.
fn old_tree(options: &pipeline::Options) -> Tree {
    tree_of_epoch(options, 0)
}

fn tree_of_epoch(options: &pipeline::Options, epoch: u32) -> Tree {
    let mut tree = Tree::new(tree::Options { hash_seed: 1, digest_enabled: true, owners: options.owners() });
    for counter in 1..=3 {
        let zxid = Zxid::new(Epoch(epoch), counter);
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(7), op: OpCode::CREATE };
        let create = CreateTxn {
            path: format!("/old{counter}").into(),
            data: Some(b"precious"),
            acl: AclList::OPEN,
            kind: CreateKind::Persistent,
            parent_cversion: -1,
        };
        tree.apply(&header, &Txn::Create(create), &mut Vec::new());
    }
    tree
}

/// Creates three servers, of which only server 1 has data. The servers in `up` are running.
fn grown(up: &[i64]) -> World {
    let mut world = World::new();
    let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
    let membership = member(&world.servers[&1]).configurations().active().clone();
    let mut first = replica_with(1, &membership, options.clone(), world.now(), old_tree(&options));
    first.handle(world.now(), Event::space(u64::MAX / 2, false));
    world.servers.insert(1, first);
    world.up = up.iter().copied().collect();
    world.run(5_000);
    world
}

fn has_old_data(world: &World, id: i64) -> bool {
    world.servers[&id].common().pipeline().view().znode("/old3").is_some()
}

#[test]
fn standalone_data_is_not_replaced_by_a_history_that_lacks_it() {
    for writes in [0, 5] {
        let mut world = grown(&[2, 3]);
        assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
        if writes > 0 {
            let session = world.open_session(2);
            (1..=writes).for_each(|xid| world.create(2, session, xid, &format!("/new{xid}")));
        }
        world.up.insert(1);
        let waits = [ServingState::Looking, ServingState::Following, ServingState::Leading];
        // After several retries, server 1 still refuses to replace its data with the leader's.
        for _ in 0..3 {
            world.run(100_000);
            assert!(world.servers[&1].has_refused() && has_old_data(&world, 1), "after {writes} writes");
            assert_eq!(world.serving_states(), waits);
        }
        let epoch = |world: &World, id: i64| member(&world.servers[&id]).disk().epochs().current;
        assert_eq!((epoch(&world, 1), epoch(&world, 3)), (Epoch(0), Epoch(1)), "the leader is unaffected");
        assert!(!has_old_data(&world, 3));
    }
}

#[test]
fn a_member_that_refused_to_follow_does_not_vote() {
    let mut world = grown(&[2, 3]);
    world.up.insert(1);
    world.run(2_000);
    assert!(world.servers[&1].has_refused());
    world.up = BTreeSet::from([1, 2]);
    let dial = world.links.remove(&2).unwrap().0;
    world.events.push_back((2, Event::LeaderLost(dial)));
    world.run(100_000);
    assert!(matches!(world.serving_states()[1], ServingState::Looking | ServingState::ReadOnly));
    assert!(has_old_data(&world, 1) && !has_old_data(&world, 2));
}

#[test]
fn standalone_data_is_replicated_if_its_server_joins_the_first_election() {
    for up in [&[1, 2, 3][..], &[1, 2]] {
        let mut world = grown(up);
        world.up = (1..=3).collect();
        world.run(5_000);
        assert_eq!(world.serving_states()[0], ServingState::Leading);
        assert!((1..=3).all(|id| has_old_data(&world, id)), "{up:?}");
        assert!(!world.servers[&1].has_refused());
    }
}

/// While server 1 is down, servers 2 and 3 lose their disks and form a new ensemble. Server 1 must keep its data and
/// refuse to follow the new leader. `terms` is the number of leaders that the ensemble had before the loss.
#[test]
fn a_member_does_not_follow_an_ensemble_that_lost_its_data() {
    for terms in [1, 2] {
        let mut world = World::new();
        world.run(2_000);
        if terms == 2 {
            world.up = BTreeSet::from([1, 2]);
            let lost = [1, 2].map(|id| (id, Event::LeaderLost(world.links.remove(&id).unwrap().0)));
            world.events.extend(lost);
            world.run(5_000);
        }
        let session = world.open_session(1);
        (1..=5).for_each(|xid| world.create(1, session, xid, &format!("/old{xid}")));
        world.up = BTreeSet::from([2, 3]);
        world.links.clear();
        world.listening.clear();
        world.dialling.clear();
        world.events.clear();
        let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let membership = member(&world.servers[&1]).configurations().active().clone();
        for id in [2, 3] {
            let mut empty = replica(id, &membership, options.clone(), world.now());
            empty.handle(world.now(), Event::space(u64::MAX / 2, false));
            world.servers.insert(id, empty);
        }
        world.run(5_000);
        assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
        let session = world.open_session(2);
        (1..=2).for_each(|xid| world.create(2, session, xid, &format!("/new{xid}")));
        // Server 1 starts with its old data. It refuses to follow the new leader, and keeps that data.
        world.up.insert(1);
        world.run(100_000);
        assert!(
            world.servers[&1].has_refused() && has_old_data(&world, 1),
            "{terms} terms: {:?}",
            world.serving_states()
        );
        assert_eq!(
            world.serving_states()[1..],
            [ServingState::Following, ServingState::Leading],
            "others are unaffected"
        );
        assert!(world.servers[&2].common().pipeline().view().znode("/new2").is_some());
    }
}

/// Server 1 must keep its data even though it loses the election. Servers 2 and 3 have lost their disks and begun a new
/// history. When all three start together, server 2 or 3 wins the election, because their epoch is higher than server
/// 1's.
#[test]
fn a_younger_history_does_not_replace_data_by_winning_an_election() {
    let younger = HistoryId::beginning_at(1 << 41, 1);
    let older = HistoryId::beginning_at(1 << 40, 1);
    // In the last case below, server 1 accepts the leader. Server 1 has no history id, so it can only compare
    // wall-clock times. The leader's history began at time 0, and server 1's znodes were created later, at time 7.
    // These znodes may therefore belong to the leader's history.
    let cases = [
        (HistoryId::UNKNOWN, younger, true),
        (older, younger, true),
        (HistoryId::UNKNOWN, HistoryId::beginning_at(0, 1), false),
    ];
    for (own, others, refuses) in cases {
        let mut world = World::new();
        let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let membership = member(&world.servers[&1]).configurations().active().clone();
        for id in 1..=3 {
            let empty = Tree::new(tree::Options { hash_seed: 1, digest_enabled: true, owners: options.owners() });
            let (tree, epoch, history) =
                if id == 1 { (tree_of_epoch(&options, 1), 1, own) } else { (empty, 2, others) };
            let epochs = Epochs { accepted: Epoch(epoch), current: Epoch(epoch), in_doubt: false, history };
            let mut replica = replica_from(id, &membership, options.clone(), world.now(), (tree, epochs));
            replica.handle(world.now(), Event::space(u64::MAX / 2, false));
            world.servers.insert(id, replica);
        }
        world.run(10_000);
        assert_eq!([world.servers[&1].has_refused(), has_old_data(&world, 1)], [refuses; 2], "{own:?}");
        assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
    }
}

/// The leader has no history id. Its followers both have the id of an unrelated, younger history. The leader must not
/// adopt that id, or the followers would mistake the leader's records for a continuation of their own history.
#[test]
fn a_leader_without_a_history_id_does_not_adopt_the_id_of_a_younger_history() {
    let younger = HistoryId::beginning_at(1 << 41, 1);
    let mut world = World::new();
    let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
    let membership = member(&world.servers[&1]).configurations().active().clone();
    for (id, epoch, history) in [(1, 2, HistoryId::UNKNOWN), (2, 1, younger), (3, 1, younger)] {
        let epochs = Epochs { accepted: Epoch(epoch), current: Epoch(epoch), in_doubt: false, history };
        let mut replica =
            replica_from(id, &membership, options.clone(), world.now(), (tree_of_epoch(&options, epoch), epochs));
        replica.handle(world.now(), Event::space(u64::MAX / 2, false));
        world.servers.insert(id, replica);
    }
    world.run(10_000);
    assert_eq!(world.serving_states(), [ServingState::Leading, ServingState::Following, ServingState::Following]);
    assert!(world.servers.values().all(|replica| member(replica).disk().epochs().history != younger));
}

/// Servers 2 and 3 serve the history `HISTORY` in epoch 2. Then server 1 starts with three znodes that it wrote in
/// `epoch`, and the ensemble runs for several times `initLimit`.
fn client(role: &str, epoch: u32, accepted: u32, history: HistoryId) -> World {
    let options = pipeline::Options::default();
    let mut world = World::with(role, options.clone());
    let membership = member(&world.servers[&1]).configurations().active().clone();
    let start = |world: &mut World, id, tree, epochs| {
        let mut replica = replica_from(id, &membership, options.clone(), world.now(), (tree, epochs));
        replica.handle(world.now(), Event::space(u64::MAX / 2, false));
        world.servers.insert(id, replica);
        world.up.insert(id);
    };
    world.up.clear();
    for id in [2, 3] {
        let empty = Tree::new(tree::Options { hash_seed: 1, digest_enabled: true, owners: options.owners() });
        start(
            &mut world,
            id,
            empty,
            Epochs { accepted: Epoch(1), current: Epoch(1), in_doubt: false, history: HISTORY },
        );
    }
    world.run(5_000);
    let session = world.open_session_for(3, 4_000);
    world.create(3, session, 1, "/acknowledged");
    let epochs = Epochs { accepted: Epoch(accepted), current: Epoch(epoch), in_doubt: false, history };
    start(&mut world, 1, tree_of_epoch(&options, epoch), epochs);
    world.run(70_000);
    assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
    assert!(world.servers[&3].published_version().znode("/acknowledged").is_some());
    world
}

const HISTORY: HistoryId = HistoryId::beginning_at(1 << 41, 1);

fn leaders_epoch(world: &World) -> Epoch {
    member(&world.servers[&3]).disk().epochs().current
}

#[test]
fn a_member_from_a_later_epoch_stays_out_and_does_not_disturb_the_leader() {
    for role in ["participant", "observer"] {
        for (history, is_foreign, case) in [
            (HISTORY, false, "from before a restore"),
            (HistoryId::beginning_at(1 << 40, 1), true, "from an earlier installation"),
            (HistoryId::UNKNOWN, true, "from an earlier installation of Apache"),
        ] {
            let world = client(role, 4, 4, history);
            assert_eq!(leaders_epoch(&world), Epoch(2), "{role} {case}");
            assert!(has_old_data(&world, 1), "{role} {case}");
            assert_eq!(world.servers[&1].has_refused(), is_foreign, "{role} {case}");
        }
    }
}

/// The ensemble has reached the same epoch again after a restore, so its zxids name other transactions.
#[test]
fn a_member_with_later_zxids_of_the_leaders_epoch_takes_the_leaders_tree() {
    for role in ["participant", "observer"] {
        let world = client(role, 2, 2, HISTORY);
        assert_eq!(leaders_epoch(&world), Epoch(2), "{role}");
        assert_eq!(world.servers[&1].published_version().digest(), world.servers[&3].published_version().digest());
    }
}

#[test]
fn a_member_that_has_only_promised_a_later_epoch_joins_after_an_election() {
    for role in ["participant", "observer"] {
        let world = client(role, 1, 7, HISTORY);
        assert_eq!(leaders_epoch(&world), Epoch(8), "{role}");
        assert!(world.servers[&1].published_version().znode("/acknowledged").is_some(), "{role}");
    }
}
