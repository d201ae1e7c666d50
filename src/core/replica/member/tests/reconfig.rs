//! Tests of membership changes (`reconfig`) in an ensemble of three replicas.

use super::*;
use crate::replica::member::rebuild::install_snapshot;
use crate::replica::member::reconfig_common::note_saved;
use crate::storage::epochs::EpochChange;
use crate::wire::error_code::ErrorCode;
use crate::wire::request::ReconfigRequest;
use crate::wire::txn::{Txn, TxnHeader};

/// Builds a superuser's `reconfig` request. Returns its encoded body and the item that a shard passes to the replica.
fn reconfig_request(
    session: SessionId,
    xid: i32,
    joining: Option<&str>,
    leaving: Option<&str>,
) -> (Vec<u8>, ShardItem) {
    let mut body = Vec::new();
    let (joining, leaving) = (joining.map(Into::into), leaving.map(Into::into));
    ReconfigRequest { joining, leaving, members: None, from_version: -1 }.encode(&mut body);
    let write = Write {
        identities: vec![crate::wire::acl::Id::new("super", "")].into(),
        ..Write::single(CONNECTION, session, xid, OpCode::RECONFIG, &body)
    };
    (body, ShardItem::Write(write))
}

impl World {
    /// Sends a `reconfig` request to a server. Returns the error code and the configuration in the response.
    pub(super) fn reconfig(
        &mut self,
        id: i64,
        xid: i32,
        joining: Option<&str>,
        leaving: Option<&str>,
    ) -> (i32, String) {
        let session = self.open_session(id);
        let (body, item) = reconfig_request(session, xid, joining, leaving);
        let replies = self.ask(id, item, body);
        let [(ReplyKind::Answer(frame), frames)] = replies.as_slice() else { panic!("no answer: {replies:?}") };
        let mut reader = crate::wire::jute::Reader::new(&frames[frame.clone()][16..]);
        let err = reader.i32().unwrap();
        let text = if err == 0 { reader.buffer().unwrap().unwrap_or_default().to_vec() } else { Vec::new() };
        (err, String::from_utf8(text).unwrap())
    }

    fn membership(&self, id: i64) -> Arc<Membership> {
        member(&self.servers[&id]).configurations().active().clone()
    }

    fn last_seen(&self, id: i64) -> Option<i64> {
        Some(member(&self.servers[&id]).configurations().last_seen()?.version)
    }

    fn shown(&self, id: i64) -> String {
        let version = self.servers[&id].published_version();
        String::from_utf8(version.znode("/zookeeper/config").unwrap().data().unwrap().to_vec()).unwrap()
    }

    pub(super) fn leader(&self) -> i64 {
        let leading = self.servers.iter().filter(|(_, replica)| replica.serving_state() == ServingState::Leading);
        let leading: Vec<_> = leading.map(|(id, _)| *id).collect();
        assert_eq!(leading.len(), 1, "{:?}", self.serving_states());
        leading[0]
    }
}

fn led() -> World {
    let mut world = World::new();
    world.run(2_000);
    assert_eq!(world.leader(), 3);
    world
}

#[test]
fn zk1783_the_first_leader_gives_the_configuration_its_version() {
    let world = led();
    for id in 1..=3 {
        assert_eq!(world.membership(id).version, 0x1_0000_0000);
        assert_eq!(world.last_seen(id), None);
        assert!(world.shown(id).ends_with("version=100000000"), "{}", world.shown(id));
    }
}

#[test]
fn a_reconfig_through_any_server_is_applied_by_all_and_returns_the_configuration() {
    let mut world = led();
    for (through, xid) in [(3, 1), (1, 2)] {
        let joining = format!("server.9=h{xid}:1:2:observer;3");
        let (err, text) = world.reconfig(through, xid, Some(&joining), None);
        assert_eq!(err, 0);
        assert!(text.contains(&format!("server.9=h{xid}:1:2:observer;0.0.0.0:3\n")), "{text}");
        world.run(500);
        for id in 1..=3 {
            assert_eq!(world.membership(id).to_text(), text, "server {id}");
            assert_eq!((world.shown(id), world.last_seen(id)), (text.clone(), None), "server {id}");
        }
        assert_eq!(world.leader(), 3, "the leader does not change");
    }
}

/// Regression test for seed 195039 of the simulator. Before a follower answers a reconfig, the leader must confirm that
/// a quorum has saved the new configuration. The follower requests that confirmation with a `sync`. Each reconfig needs
/// its own confirmation, because the confirmation of the first says nothing about the second.
#[test]
fn a_follower_answers_a_second_reconfig_only_after_its_own_confirmation() {
    let mut world = led();
    let session = world.open_session(1);
    world.to_shards.clear();
    for xid in [1, 2] {
        let (bodies, item) = reconfig_request(session, xid, Some(&format!("server.9=h{xid}:1:2:observer;3")), None);
        // Server 1 forwards the request before it reads anything else from the leader.
        world.events.push_front((1, Event::Shard(ShardBatch { bodies, items: vec![item] })));
        for paused in [3, 1] {
            world.paused = BTreeSet::from([paused]);
            world.run(100);
        }
    }
    // Server 1 now receives two messages from the leader. One commits the second configuration. The other confirms that
    // a quorum has saved the first configuration.
    world.paused = BTreeSet::from([3]);
    world.run(100);
    assert!(world.membership(1).to_text().contains("server.9=h2"));
    assert!(world.answers(1).len() < 2, "the leader has not confirmed the second configuration");
    world.paused.clear();
    world.run(200);
    assert!(!world.answers(1).is_empty());
}

/// The reconfiguration either removes the leader, or moves it while the new configuration needs it.
#[test]
fn a_reconfig_that_ends_the_term_is_answered_only_after_a_quorum_has_saved_it() {
    let moved = Some("server.3=moved:1:2:participant;3");
    for (through, joining, leaving) in [(1, None, "3"), (3, None, "3"), (3, moved, "1"), (1, moved, "1")] {
        let mut world = led();
        let session = world.open_session(through);
        world.to_shards.clear();
        let (bodies, item) = reconfig_request(session, 1, joining, Some(leaving));
        world.events.push_back((through, Event::Shard(ShardBatch { bodies, items: vec![item] })));
        // Server 2 acknowledges the proposal, but does not see the commit.
        for paused in [2, 3, 2] {
            world.paused = BTreeSet::from([paused]);
            world.run(200);
        }
        assert!(!world.membership(through).members.contains_key(&ServerId(leaving.parse().unwrap())), "committed");
        assert_eq!(world.answers(through), [], "through {through}, {joining:?}");
        world.paused.clear();
        world.run(1_500);
        assert!(matches!(world.answers(through)[..], [(ReplyKind::Answer(_), _)]), "through {through}, {joining:?}");
        assert!(!world.serving_states().contains(&ServingState::Looking), "through {through}, {joining:?}");
    }
}

#[test]
fn a_handover_completes_soon_even_if_the_old_leader_freezes_after_the_commit() {
    let mut world = led();
    let session = world.open_session(1);
    world.to_shards.clear();
    let (bodies, item) = reconfig_request(session, 1, None, Some("3"));
    world.events.push_back((1, Event::Shard(ShardBatch { bodies, items: vec![item] })));
    for paused in [&[2][..], &[3], &[1, 2]] {
        world.paused = paused.iter().copied().collect();
        world.run(200);
    }
    world.paused = BTreeSet::from([3]);
    world.run(3_000);
    assert_eq!(world.serving_states()[..2], [ServingState::Leading, ServingState::Following], "long before syncLimit");
    assert_eq!(world.answers(1), [], "nobody has confirmed the save");
}

#[test]
fn a_removed_leader_hands_over_to_its_designated_successor_and_follows_it() {
    let mut world = led();
    let elections = |world: &World| world.servers[&1].report(QueryKind::Stats).ensemble.unwrap().elections;
    let before = elections(&world);
    let (err, text) = world.reconfig(3, 1, None, Some("3"));
    assert_eq!(err, 0);
    world.run(1_500);
    assert_eq!(world.leader(), 1, "the first of two equally current servers leads");
    assert_eq!(world.serving_states(), [ServingState::Leading, ServingState::Following, ServingState::Following]);
    assert_eq!(elections(&world), before);
    for id in 1..=3 {
        assert_eq!(world.membership(id).to_text(), text, "server {id}");
    }
    // Servers 1 and 2 form a quorum without server 3.
    world.up.remove(&3);
    world.run(500);
    let session = world.open_session(2);
    world.create(2, session, 1, "/a");
}

/// A leader that was removed from the ensemble and cannot reach the other servers must disconnect its clients. The
/// other servers will expire the sessions of these clients and release their locks.
#[test]
fn a_removed_and_isolated_leader_stops_serving_clients() {
    let mut world = led();
    // Whenever server 3 connects to a leader, that leader closes the connection at once.
    world.refused.insert(3, 0);
    let (err, _) = world.reconfig(3, 1, None, Some("3"));
    assert_eq!(err, 0);
    world.up = BTreeSet::from([3]);
    world.run(500);
    assert_eq!(
        (world.servers[&3].serving_state(), world.announced[&3]),
        (ServingState::Looking, ServingState::Looking)
    );
}

/// A member that cannot save a configuration must not acknowledge it. The acknowledgment would promise that the member
/// still uses the configuration after a restart.
#[test]
fn a_member_that_cannot_save_a_configuration_leaves_until_it_can() {
    let mut world = led();
    world.unsavable.insert(1);
    let (err, text) = world.reconfig(3, 1, Some("server.9=h:1:2:observer;3"), None);
    assert_eq!(err, 0, "the other servers commit the reconfig");
    world.run(1_000);
    assert_eq!(world.serving_states(), [ServingState::Looking, ServingState::Following, ServingState::Leading]);
    world.run(10_000);
    assert_eq!(world.serving_states()[0], ServingState::Looking, "the member still cannot save");
    world.unsavable.clear();
    world.run(30_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
    assert!((1..=3).all(|id| world.membership(id).to_text() == text));
}

#[test]
fn a_leader_that_cannot_save_its_proposed_configuration_steps_down() {
    let mut world = led();
    world.unsavable.insert(3);
    let session = world.open_session(1);
    world.create(1, session, 1, "/a");
    let (bodies, item) = reconfig_request(session, 2, Some("server.9=h:1:2:observer;3"), None);
    world.events.push_back((1, Event::Shard(ShardBatch { bodies, items: vec![item] })));
    world.run(3_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Leading, ServingState::Looking]);
}

#[test]
fn a_member_without_reconfig_enabled_acknowledges_no_reconfiguration() {
    let mut world = led();
    let first = world.membership(1);
    // Replace server 1 with one that has the default options, so `reconfigEnabled` is off.
    world.replace(1, false);
    world.run(3_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
    let (err, _) = world.reconfig(3, 1, Some("server.9=h:1:2:observer;3"), None);
    assert_eq!(err, 0);
    for _ in 0..10 {
        world.run(3_000);
        assert_eq!(world.serving_states(), [ServingState::Looking, ServingState::Following, ServingState::Leading]);
        assert_eq!(world.membership(1), first);
    }
}

#[test]
fn a_follower_is_reconfigured_to_observer_and_back() {
    let mut world = led();
    let (err, _) = world.reconfig(2, 1, Some("server.1=a:1:2:observer;3"), None);
    assert_eq!(err, 0);
    world.run(1_500);
    assert_eq!(world.serving_states(), [ServingState::Observing, ServingState::Following, ServingState::Leading]);
    let (err, _) = world.reconfig(1, 2, Some("server.1=a:1:2:participant;3"), None);
    assert_eq!(err, 0);
    world.run(1_500);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
    // Server 1 counts as a voter: with the leader it forms a quorum of the three servers.
    world.up.remove(&2);
    world.run(500);
    let session = world.open_session(1);
    world.create(1, session, 1, "/a");
}

#[test]
fn without_reconfig_enabled_each_server_keeps_its_own_configuration() {
    let mut world = World::with("participant", pipeline::Options::default());
    world.run(2_000);
    assert!((1..=3).all(|id| world.membership(id).version == 0 && world.shown(id).ends_with("version=0")));
}

/// An Apache leader sets the configuration's version to the first zxid of its epoch. Without the fix for
/// ZOOKEEPER-3829, this happens even if `reconfigEnabled` is off. A follower must not mistake the new version for a
/// reconfiguration.
#[test]
fn a_member_without_reconfig_enabled_accepts_the_epochs_first_zxid_as_config_version() {
    let mut world = World::new();
    let own = Membership::parse_text("server.1=0.0.0.0:1:2\nserver.2=b:1:2\nserver.3=c:1:2").unwrap();
    let mut replica = replica(1, &Arc::new(own), pipeline::Options::default(), world.now());
    replica.handle(world.now(), Event::space(u64::MAX / 2, false));
    world.servers.insert(1, replica);
    world.run(4_000);
    assert_eq!(world.membership(3).version, 0x1_0000_0000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
}

/// Regression test for seed 32808 of the simulator. A leader sent a snapshot that included a reconfiguration, and
/// failed right afterwards. The member that had received the snapshot then became leader, but used an older
/// configuration.
#[test]
fn an_installed_snapshot_sets_the_last_seen_configuration() {
    let mut world = led();
    let zxid = Zxid(0x1_0000_0005);
    let text = world.shown(1).replace("version=100000000", "version=100000005");
    let mut tree = Tree::new(tree::Options::default());
    let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WallTime(0), op: OpCode::ERROR };
    tree.apply(&header, &Txn::Error { err: ErrorCode::NO_NODE }, &mut Vec::new());
    tree.set_config(text.as_bytes(), zxid, WallTime(0), &mut Vec::new());
    let state = Reloaded { tree, sessions: BTreeMap::new() };
    install_snapshot(&mut split(world.servers.get_mut(&1).unwrap()).1, (zxid, 1), state, false, false);
    assert_eq!(world.last_seen(1), Some(zxid.0));
    assert!(world.shown(1).ends_with("version=100000000"), "clients see the active configuration");
}

/// Seed 2000597 of the simulator: the log core panicked, because it got the epochs during an installation.
#[test]
fn the_epochs_record_a_saved_reconfiguration_but_not_during_an_installation() {
    let mut world = led();
    world.reconfig(3, 1, None, Some("2"));
    let version = world.membership(1).version;
    let (_, mut cx) = split(world.servers.get_mut(&1).unwrap());
    assert_eq!(cx.disk.epochs().configuration, version);
    cx.disk.save_epochs(cx.common, EpochChange { configuration: Some(0), ..EpochChange::default() });
    let state = Reloaded { tree: Tree::new(tree::Options::default()), sessions: BTreeMap::new() };
    install_snapshot(&mut cx, (Zxid::ZERO, 1), state, false, false);
    note_saved(&mut cx);
    assert_eq!(cx.disk.pending_epochs().configuration, 0);
}

#[test]
fn a_configuration_in_data_copied_from_other_hosts_is_ignored() {
    let last_seen = |own: &str, in_data: &str| {
        let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let now = World::new().now();
        let mut tree = Tree::new(tree::Options { hash_seed: 1, owners: options.owners(), ..tree::Options::default() });
        tree.set_config(in_data.as_bytes(), Zxid(1), now.wall, &mut Vec::new());
        let replica = replica_with(1, &Arc::new(Membership::parse_text(own).unwrap()), options, now, tree);
        member(&replica).configurations().last_seen().map(|newer| newer.version)
    };
    let own = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nversion=100000000";
    assert_eq!(last_seen(own, "server.1=a:1:2\nserver.2=b:1:2\nversion=500000001"), Some(0x5_0000_0001));
    assert_eq!(last_seen(own, "server.1=x:1:2\nserver.2=y:1:2\nversion=500000001"), None);
    assert_eq!(last_seen(own, "server.1=a:1:2\nserver.2=y:1:2\nversion=500000000"), None, "not made by a reconfig");
    let own = "server.1=0.0.0.0:1:2\nserver.2=b:1:2\nversion=100000000";
    assert_eq!(last_seen(own, "server.1=x:1:2\nserver.2=y:1:2\nversion=500000001"), None);
    assert_eq!(last_seen(own, "server.1=x:1:2\nserver.2=b:1:2\nversion=500000001"), Some(0x5_0000_0001));
}

#[test]
fn a_hand_written_member_list_wins_over_the_data() {
    for (version, current, configuration, is_proposed) in
        [("0", 5, 0, false), ("0", 0, 0, false), ("100000000", 5, 0, true), ("100000000", 5, 0x5_0000_0001, false)]
    {
        let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let now = World::new().now();
        let mut tree = Tree::new(tree::Options { hash_seed: 1, owners: options.owners(), ..tree::Options::default() });
        tree.set_config(b"server.1=a:1:2\nserver.3=c:1:2\nversion=500000001", Zxid(1), now.wall, &mut Vec::new());
        let own = Membership::parse_text(&format!("server.1=a:1:2\nserver.2=b:1:2\nversion={version}")).unwrap();
        let epochs = Epochs { accepted: Epoch(5), current: Epoch(current), configuration, ..Epochs::default() };
        let replica = replica_from(1, &Arc::new(own), options, now, (tree, epochs));
        assert_eq!(member(&replica).configurations().last_seen().is_some(), is_proposed, "{version} {current}");
    }
}

/// Gives each of these servers the wildcard as its own host, and runs the first election.
fn led_with_wildcards(mut world: World, ids: &[i64], lines: &str) -> World {
    for id in ids {
        let own = lines
            .replace(&format!("server.{id}={}", ["a", "b", "c"][*id as usize - 1]), &format!("server.{id}=0.0.0.0"));
        let options = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let mut server = replica(*id, &Arc::new(Membership::parse_text(&own).unwrap()), options, world.now());
        server.handle(world.now(), Event::space(u64::MAX / 2, false));
        world.servers.insert(*id, server);
    }
    world.run(5_000);
    world
}

#[test]
fn a_wildcard_as_the_own_address_does_not_enter_the_shared_configuration() {
    let world = led_with_wildcards(World::new(), &[1, 2, 3], "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2");
    let expected = led().shown(3);
    for id in 1..=3 {
        assert_eq!((world.shown(id), world.membership(id).to_text()), (expected.clone(), expected.clone()), "{id}");
    }
}

#[test]
fn the_only_voter_learns_its_address_from_a_joining_server() {
    let mut world = World::new();
    world.up = [1].into();
    let mut world = led_with_wildcards(world, &[1], "server.1=a:1:2");
    assert_eq!(world.leader(), 1);
    world.up.insert(2);
    let world = led_with_wildcards(world, &[2], "server.1=a:1:2\nserver.2=b:1:2:observer");
    // The leader's configuration does not list server 2. As in Apache, it then follows without a vote.
    assert_eq!(world.servers[&2].serving_state(), ServingState::Following);
    for id in [1, 2] {
        assert!(world.membership(id).to_text().starts_with("server.1=a:1:2:"), "{:?}", world.membership(id));
    }
}
