//! Tests of a leader whose disk is full: when it steps down, and what happens to writes that wait for log space.

use super::*;
use crate::replica::MemoryReport;
use crate::replica::member::abstention::Reason;
use crate::replica::member::context::StepDown;
use crate::replica::member::transitions;
use crate::storage::engine::Room;

impl World {
    /// Fills a server's disk, leaving only enough log space for a few session records.
    fn fill(&mut self, id: i64) {
        let space = self.logs[&id].0 + (64 << 10);
        self.space(id, space, true);
    }

    /// Sends a create request to server `id`, without checking the response.
    fn ask_for(&mut self, id: i64, session: SessionId, xid: i32, path: &str) {
        let (bodies, item) = creation(session, xid, path, b"data");
        let now = self.now();
        self.servers.get_mut(&id).unwrap().handle(now, Event::Shard(ShardBatch { bodies, items: vec![item] }));
        self.perform(id);
        self.run(100);
    }

    fn terms(&self) -> u32 {
        member(&self.servers[&1]).disk().epochs().current.0
    }
}

fn led() -> World {
    let mut world = World::new();
    world.run(2_000);
    assert_eq!(world.serving_states()[2], ServingState::Leading);
    world
}

#[test]
fn a_leader_with_a_full_disk_steps_down_and_follows_the_new_leader() {
    let mut world = led();
    let session = world.open_session(1);
    world.fill(3);
    world.ask_for(1, session, 1, "/waits");
    world.run(2_000);
    assert_eq!(world.serving_states()[2], ServingState::Leading, "a briefly full disk is tolerated");
    world.run(3_000);
    assert_eq!(
        world.serving_states(),
        [ServingState::Following, ServingState::Leading, ServingState::Looking],
        "the server sits out the election"
    );
    let session = world.open_session(1);
    world.create(1, session, 1, "/goes-on");
    world.run(4_000);
    assert_eq!(world.serving_states()[2], ServingState::Following, "the former leader follows the new one");
    world.space(3, u64::MAX / 2, false);
    world.run(1_000);
    let session = world.open_session(3);
    world.create(3, session, 1, "/of-3");
    assert!(world.servers[&3].common().pipeline().view().znode("/goes-on").is_some());
    assert_eq!(world.terms(), 2, "one election was enough");
}

#[test]
fn a_member_stops_abstaining_when_disk_space_is_freed() {
    let mut world = led();
    world.fill(3);
    world.run(4_500);
    assert_eq!(world.serving_states()[1..], [ServingState::Leading, ServingState::Looking]);
    world.space(3, u64::MAX / 2, false);
    world.run(500);
    assert_eq!(world.serving_states()[1..], [ServingState::Leading, ServingState::Following]);
}

/// After a failed installation, the log may have space although a snapshot has none.
#[test]
fn a_member_without_space_for_a_snapshot_abstains_until_one_fits() {
    let mut world = led();
    let (role, mut cx) = split(world.servers.get_mut(&1).unwrap());
    cx.abstention.begin(Reason::no_room_for_snapshot(cx.common), cx.now(), cx.options);
    transitions::step_down(role, &mut cx, StepDown::because("no disk space for the leader's snapshot"));
    for (snapshot_room, abstains) in [(cx.common.estimated_snapshot_len(), true), (8 << 20, false)] {
        cx.abstention.end_if_due(cx.now(), false, &Room { snapshot_room, ..Room::UNLIMITED });
        assert_eq!(cx.abstention.until().is_some(), abstains);
    }
}

#[test]
fn a_leader_with_a_full_disk_keeps_leading_if_the_others_lack_a_quorum() {
    let mut world = led();
    let session = world.open_session(3);
    world.up.remove(&1);
    world.fill(3);
    world.run(60_000);
    assert_eq!(world.serving_states()[2], ServingState::Leading, "the leader keeps serving reads");
    let (bodies, item) = creation(session, 1, "/refused", b"");
    let replies = world.ask(3, item, bodies);
    assert!(matches!(replies.as_slice(), [(ReplyKind::Answer(_), _)]), "{replies:?}");
    assert!(world.servers[&3].common().pipeline().view().znode("/refused").is_none());
}

#[test]
fn a_learner_that_cannot_save_the_history_does_not_keep_a_leader_in_office() {
    let mut world = led();
    let session = world.open_session(3);
    let (dial, ..) = world.links.remove(&1).unwrap();
    world.create(3, session, 1, "/missed");
    world.space(1, 0, true);
    world.events.push_back((1, Event::LeaderLost(dial)));
    world.run(6_000);
    assert!(matches!(member(&world.servers[&1]).role(), Role::Following(following) if !following.is_serving()));
    world.up.remove(&2);
    world.run(60_000);
    assert_ne!(world.serving_states()[2], ServingState::Leading);
}

/// The followers' logs still have allocated space. So only the leader can know that nothing more can be committed.
#[test]
fn if_no_quorum_has_disk_space_the_leader_stays_and_all_members_refuse_writes() {
    for full in [&[1, 2, 3][..], &[1, 2], &[2, 3]] {
        let mut world = led();
        let sessions = [1, 2, 3].map(|id| world.open_session(id));
        for &id in full {
            world.space(id, world.logs[&id].0 + if id == 3 { 3 << 20 } else { 60 << 20 }, true);
        }
        world.run(100);
        let zxid = world.servers[&3].published_version().zxid();
        for (id, session) in (1..).zip(sessions) {
            let (bodies, item) = creation(session, 1, "/refused", b"");
            let replies = world.ask(id, item, bodies);
            assert!(matches!(replies.as_slice(), [(ReplyKind::Answer(_), _)]), "{full:?}, server {id}: {replies:?}");
        }
        assert_eq!(world.servers[&3].published_version().zxid(), zxid, "a refusal takes no space");
        (1..=3).for_each(|id| _ = world.open_session(id));
        world.run(600_000);
        assert_eq!(world.terms(), 1, "{full:?}");
        (1..=3).for_each(|id| world.space(id, u64::MAX / 2, false));
        world.run(100);
        assert_eq!(world.terms(), 1, "the leader was the last to get space");
        let session = world.open_session(1);
        world.create(1, session, 1, "/accepted");
    }
}

/// It reports that it refuses writes, although its log still has allocated space.
#[test]
fn a_full_leader_steps_down_when_only_its_followers_are_freed() {
    let mut world = led();
    (1..=3).for_each(|id| world.space(id, world.logs[&id].0 + (60 << 20), true));
    world.run(100);
    (1..=2).for_each(|id| world.space(id, u64::MAX / 2, false));
    world.run(5000);
    assert_eq!(world.terms(), 2);
}

#[test]
fn a_write_that_already_waits_is_refused_when_the_last_quorum_fills_up() {
    let mut world = led();
    let session = world.open_session(1);
    world.space(3, world.logs[&3].0 + (3 << 20), true);
    world.ask_for(1, session, 1, "/waits");
    assert_eq!(stalled(&world.servers[&3]), 1, "the followers could take over");
    world.space(2, world.logs[&2].0 + (60 << 20), true);
    world.run(100);
    assert_eq!((stalled(&world.servers[&3]), world.answers(1).len()), (0, 1));
    assert!(world.servers[&1].published_version().znode("/waits").is_none());
}

/// Regression test: a single forwarded write that waited for log space used to block the whole ensemble.
#[test]
fn a_forwarded_write_waiting_for_log_space_blocks_only_its_own_learner() {
    let mut world = led();
    let [first, second] = [1, 2].map(|id| world.open_session(id));
    let own = world.open_session(3);
    world.fill(3);
    world.ask_for(1, first, 1, "/waits");
    assert!(member(&world.servers[&3]).leading().unwrap().has_stalled_from(world.links[&1].2));
    let sync = |session| ShardItem::Write(Write::single(CONNECTION, session, 7, OpCode::SYNC, b"\0\0\0\x01/"));
    for (id, session) in [(2, second), (3, own)] {
        let replies = world.ask(id, sync(session), b"\0\0\0\x01/".to_vec());
        assert!(matches!(replies.as_slice(), [(ReplyKind::Answer(_), _)]), "server {id}: {replies:?}");
        world.open_session(id);
    }
    let replies = world.ask(1, sync(first), b"\0\0\0\x01/".to_vec());
    assert!(replies.is_empty(), "an Apache learner needs responses in request order: {replies:?}");
    world.space(3, u64::MAX / 2, false);
    world.run(500);
    assert_eq!(stalled(&world.servers[&3]), 0);
    assert_eq!(world.answers(1).len(), 2);
    assert!(world.servers[&1].common().pipeline().view().znode("/waits").is_some());
}

/// A forwarded request waits for log space. Meanwhile its session moves to another server and back. The leader must not
/// execute the request.
#[test]
fn a_stalled_request_is_rejected_if_its_session_moved_while_it_waited() {
    let mut world = led();
    let session = world.open_session(1);
    let [(_, _, first), (_, _, second)] = [world.links[&1], world.links[&2]];
    world.fill(3);
    world.ask_for(1, session, 1, "/left-behind");
    let revalidate = {
        let mut packet = Vec::new();
        let data = crate::wire::quorum::revalidate_to_bytes(session, 30_000);
        let kind = PacketType::REVALIDATE;
        QuorumPacket::with_data(kind, Zxid(-1), data).encode(&mut packet);
        packet
    };
    let now = world.now();
    let leader = world.servers.get_mut(&3).unwrap();
    for link in [second, first] {
        leader.handle(now, Event::LinkBytes(link, revalidate.clone()));
    }
    world.space(3, u64::MAX / 2, false);
    world.run(500);
    assert_eq!(stalled(&world.servers[&3]), 0);
    assert!(world.servers[&3].common().pipeline().view().znode("/left-behind").is_none());
}

/// Leaving would free nothing, and could end the quorum.
#[test]
fn followers_without_memory_stay_while_their_disks_keep_up() {
    let mut world = led();
    let session = world.open_session(2);
    for number in 1..4 {
        for id in [1, 2] {
            let now = world.now();
            world.servers.get_mut(&id).unwrap().report_memory(now, MemoryReport { used: 2000, limit: 1000 });
        }
        world.create(2, session, number, &format!("/goes-on-{number}"));
        assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
    }
}

#[test]
fn writes_wait_at_the_leader_until_the_logs_of_a_quorum_have_space() {
    let mut world = World::started();
    let session = world.open_session(3);
    let before = world.servers[&3].common().log_end();
    (1..=2).for_each(|id| world.space(id, 5 << 20, false));
    world.send_create(3, session, "/a");
    world.run(100);
    assert_eq!(world.servers[&3].common().log_end(), before, "the write could take from the sessions' reserve");
    world.space(1, 7 << 20, false);
    assert!(world.servers[&3].published_version().znode("/a").is_some());
}
