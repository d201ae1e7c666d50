//! Tests in which a server that already has data, such as a former standalone server, becomes a member of an ensemble.

use super::*;
use crate::lineage::Lineage;
use crate::storage::epochs::EpochChange;
use crate::wire::error_code::ErrorCode;
use crate::wire::quorum::StateSummary;
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

/// Builds a tree like one that a server wrote in standalone mode.
fn old_tree(options: &pipeline::Options) -> Tree {
    tree_of_epoch(options, 0)
}

fn tree_of_epoch(options: &pipeline::Options, epoch: u32) -> Tree {
    let mut tree = Tree::new(tree::Options { hash_seed: 1, owners: options.owners(), ..tree::Options::default() });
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
            assert!(world.servers[&1].trust() == Trust::Diverged && has_old_data(&world, 1), "after {writes} writes");
            assert_eq!(world.serving_states(), waits);
        }
        let epoch = |world: &World, id: i64| member(&world.servers[&id]).disk().epochs().current;
        assert_eq!((epoch(&world, 1), epoch(&world, 3)), (Epoch(0), Epoch(1)), "the leader is unaffected");
        assert!(!has_old_data(&world, 3));
    }
}

#[test]
fn a_former_standalone_server_without_znodes_joins() {
    let mut world = grown(&[2, 3]);
    let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
    let mut tree = Tree::new(tree::Options { hash_seed: 1, owners: options.owners(), ..tree::Options::default() });
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(2), time: WallTime(7), op: OpCode::ERROR };
    tree.apply(&header, &Txn::Error { err: ErrorCode::NO_NODE }, &mut Vec::new());
    let membership = member(&world.servers[&1]).configurations().active().clone();
    let mut first = replica_with(1, &membership, options, world.now(), tree);
    first.handle(world.now(), Event::space(u64::MAX / 2, false));
    world.servers.insert(1, first);
    world.up.insert(1);
    world.run(10_000);
    assert_eq!(world.serving_states()[0], ServingState::Following);
}

#[test]
fn a_member_that_refused_to_follow_does_not_vote() {
    let mut world = grown(&[2, 3]);
    world.up.insert(1);
    world.run(10_000);
    assert!(world.servers[&1].trust() == Trust::Diverged);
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
        assert_eq!(world.servers[&1].trust(), Trust::Complete);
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
            world.servers[&1].trust() == Trust::Diverged && has_old_data(&world, 1),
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

/// The saved state of a server whose only epoch is `epoch`. With an `id`, it began with an empty tree.
fn epochs_of(epoch: u32, id: Option<u64>) -> Epochs {
    let empty = StateSummary { current: Epoch(0), last: Zxid::ZERO };
    let lineage = id.map(|id| Lineage::default().continued(empty, Epoch(epoch), id)).unwrap_or_default();
    Epochs { accepted: Epoch(epoch), current: Epoch(epoch), lineage, ..Epochs::default() }
}

/// Starts a server with three znodes of its current epoch.
fn start(world: &mut World, id: i64, epochs: Epochs) {
    let options = pipeline::Options::default();
    let membership = member(&world.servers[&id]).configurations().active().clone();
    let tree = tree_of_epoch(&options, epochs.current.0);
    let mut replica = replica_from(id, &membership, options, world.now(), (tree, epochs));
    replica.handle(world.now(), Event::space(u64::MAX / 2, false));
    world.servers.insert(id, replica);
    world.up.insert(id);
}

/// All three start together. The foreign server loses the election, or wins it with a later epoch.
#[test]
fn a_foreign_server_neither_replaces_the_data_of_a_quorum_nor_loses_its_own() {
    for epoch in [1, 2, 7] {
        let mut world = World::with("participant", pipeline::Options::default());
        for (id, epochs) in [(1, epochs_of(2, Some(20))), (2, epochs_of(2, Some(20))), (3, epochs_of(epoch, Some(70)))]
        {
            start(&mut world, id, epochs);
        }
        world.run(40_000);
        assert_eq!(world.serving_states()[..2], [ServingState::Following, ServingState::Leading], "epoch {epoch}");
        assert_eq!(world.servers[&3].trust(), Trust::Diverged, "epoch {epoch}");
        assert_eq!(world.servers[&3].common().log_end(), Zxid::new(Epoch(epoch), 3));
    }
}

#[test]
fn two_servers_with_different_histories_wait_and_say_why() {
    let mut world = World::with("participant", pipeline::Options::default());
    world.up.clear();
    start(&mut world, 1, epochs_of(2, Some(20)));
    start(&mut world, 3, epochs_of(2, Some(70)));
    world.run(60_000);
    assert!(world.servers.values().all(|replica| replica.trust() != Trust::Diverged));
    assert!(!world.serving_states().contains(&ServingState::Leading));
    assert_eq!(world.servers[&1].condition().ensemble.unwrap().history.declined, Some(ServerId(3)));
}

/// Servers 2 and 3 serve in epoch 2. Then server 1 starts, and the ensemble runs for several times `initLimit`.
fn joined_by(role: &str, epochs: Epochs) -> World {
    let mut world = World::with(role, pipeline::Options::default());
    world.up.clear();
    [2, 3].into_iter().for_each(|id| start(&mut world, id, epochs_of(1, Some(10))));
    world.run(5_000);
    let session = world.open_session_for(3, 4_000);
    world.create(3, session, 1, "/acknowledged");
    start(&mut world, 1, epochs);
    world.run(70_000);
    assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
    assert!(world.servers[&3].published_version().znode("/acknowledged").is_some());
    world
}

fn leaders_epoch(world: &World) -> Epoch {
    member(&world.servers[&3]).disk().epochs().current
}

#[test]
fn a_member_of_another_timeline_diverges_and_does_not_disturb_the_leader() {
    let same_origin = |epoch| {
        let position = StateSummary { current: Epoch(1), last: Zxid::new(Epoch(1), 3) };
        Epochs {
            lineage: epochs_of(1, Some(10)).lineage.continued(position, Epoch(epoch), 40),
            ..epochs_of(epoch, None)
        }
    };
    for role in ["participant", "observer"] {
        for (epochs, case) in [
            (same_origin(4), "from before a restore"),
            (same_origin(2), "from before a restore, with the leader's zxids"),
            (epochs_of(4, Some(40)), "from an earlier installation"),
            (epochs_of(1, Some(40)), "from an earlier installation with a lower epoch"),
            (epochs_of(4, None), "from an earlier installation of Apache"),
        ] {
            let world = joined_by(role, epochs);
            assert_eq!(leaders_epoch(&world), Epoch(2), "{role} {case}");
            assert!(world.servers[&1].common().pipeline().view().znode("/acknowledged").is_none(), "{role} {case}");
            assert_eq!(member(&world.servers[&1]).disk().epochs().trust, Trust::Diverged, "{role} {case}");
            assert_eq!(world.serving_states()[0], ServingState::Looking, "not even read-only: {role} {case}");
        }
    }
}

#[test]
fn a_member_without_ids_or_with_a_needless_mark_takes_the_leaders_tree() {
    for role in ["participant", "observer"] {
        for epochs in [epochs_of(1, None), Epochs { trust: Trust::Diverged, ..epochs_of(1, Some(10)) }] {
            let world = joined_by(role, epochs);
            assert_eq!((leaders_epoch(&world), world.servers[&1].trust()), (Epoch(2), Trust::Complete), "{role}");
            assert_eq!(world.servers[&1].published_version().digest(), world.servers[&3].published_version().digest());
        }
    }
}

#[test]
fn a_member_that_has_only_promised_a_later_epoch_joins_after_an_election() {
    for role in ["participant", "observer"] {
        let world = joined_by(role, Epochs { accepted: Epoch(7), ..epochs_of(1, Some(10)) });
        assert_eq!(leaders_epoch(&world), Epoch(8), "{role}");
        assert!(world.servers[&1].published_version().znode("/acknowledged").is_some(), "{role}");
    }
}

/// One server's tree differs from the others' although its history is the same, as after a flipped bit.
#[test]
fn the_server_with_the_odd_tree_takes_a_snapshot_even_if_it_leads() {
    for odd in [1, 3] {
        let mut world = World::with("participant", pipeline::Options::default());
        (1..=3).for_each(|id| start(&mut world, id, epochs_of(1, Some(10))));
        let options = pipeline::Options::default();
        let (mut tree, zxid) = (tree_of_epoch(&options, 1), Zxid::new(Epoch(1), 3));
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(7), op: OpCode::DELETE };
        tree.apply(&header, &Txn::Delete { path: "/old3".into() }, &mut Vec::new());
        let now = world.now().instant;
        split(world.servers.get_mut(&odd).unwrap()).1.common.pipeline_mut().install(tree, BTreeMap::new(), zxid, now);
        world.run(5_000);
        assert_eq!(world.serving_states()[2], ServingState::Leading);
        for _ in 0..2 {
            let connect = ShardItem::Connect(Connect::new_session(CONNECTION, 4_000));
            world.ask(2, connect, Vec::new());
            world.run(30_000);
        }
        assert!((1..=3).all(|id| has_old_data(&world, id)), "{odd}: {:?}", world.serving_states());
        assert!(!world.serving_states().contains(&ServingState::Looking), "{odd}");
    }
}

/// Another timeline may have an epoch with the same number, and more records before it.
#[test]
fn a_former_leader_of_an_empty_epoch_takes_records_of_the_epoch_before() {
    let mut world = World::with("participant", pipeline::Options::default());
    world.up.clear();
    [2, 3].into_iter().for_each(|id| start(&mut world, id, epochs_of(1, Some(10))));
    world.run(5_000);
    assert_eq!(member(&world.servers[&3]).history().last_processed(), Zxid::new(Epoch(2), 0));
    world.up.remove(&2);
    world.run(30_000);
    member(&world.servers[&3]).history().clone().push(crate::zab::Proposals::one(Zxid::new(Epoch(1), 4), &[]));
}

#[test]
fn a_shutdown_saves_what_is_committed_behind_other_saves() {
    let mut world = World::new();
    world.run(2_000);
    world.open_session(3);
    let (now, replica) = (world.now(), world.servers.get_mut(&1).unwrap());
    let (_, cx) = split(replica);
    cx.disk.save_epochs(cx.common, EpochChange::default());
    replica.prepare_to_stop(now);
    assert_eq!(member(replica).disk().pending_epochs().committed, Zxid::new(Epoch(1), 1));
}
