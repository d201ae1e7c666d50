//! Tests of "Back-pressure" in the protocol guide. Server 3 leads.

use super::*;
use crate::metrics::Counter;
use crate::replica::MemoryReport;
use crate::zab::OUTSTANDING_MAX;
use ServingState::{Following, Leading};

#[test]
fn requests_wait_for_a_quorum_that_is_behind() {
    let mut world = World::started();
    let [remote, local] = [1, 3].map(|id| world.open_session(id));
    (1..=2).for_each(|id| world.stall(id));
    world.send_create(3, local, "/first");
    let bodies = b"\0\0\0\x01/".to_vec();
    let sync = |_| ShardItem::Write(Write::single(CONNECTION, local, 2, OpCode::SYNC, &bodies));
    let items = (0..OUTSTANDING_MAX).map(sync).collect();
    world.events.push_back((3, Event::Shard(ShardBatch { bodies, items })));
    world.send_create(3, local, "/local");
    world.send_create(1, remote, "/remote");
    world.run(100);
    assert_eq!(stalled(&world.servers[&3]), 3);
    assert!(!member(&world.servers[&3]).role().waits_for_log_space(), "the leader's disk is not to blame");
    (1..=2).for_each(|id| world.space(id, u64::MAX / 2, false));
    assert!(["/local", "/remote"].iter().all(|path| world.servers[&1].published_version().znode(path).is_some()));
    assert!(!world.has_sent_away(1) && !world.has_sent_away(3));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_bulk_load_survives_a_stall_of_all_followers_disks() {
    let mut world = World::started();
    let session = world.open_session(3);
    (1..=2).for_each(|id| world.stall(id));
    for number in 1..=300 {
        let (bodies, item) = creation(session, number, &format!("/{number}"), &vec![1; 900 << 10]);
        world.events.push_back((3, Event::Shard(ShardBatch { bodies, items: vec![item] })));
    }
    world.run(3_000);
    assert_eq!(world.serving_states(), [Following, Following, Leading]);
    assert!(stalled(&world.servers[&3]) > 0);
    let (now, low) = (world.now(), MemoryReport { used: 500 << 20, limit: 512 << 20 });
    assert!(world.servers[&1].is_memory_check_due(), "the backlog takes memory although the log takes nothing");
    let follower = world.servers.get_mut(&1).unwrap();
    follower.member_mut().unwrap().0.options_mut().zab.queues = QueueLimits::of(low.limit as usize, 2 << 20);
    follower.report_memory(now, low);
    world.space(2, u64::MAX / 2, false);
    assert!(world.servers[&2].published_version().znode("/300").is_some());
    assert_eq!(world.serving_states()[0], ServingState::Looking, "server 1 has no memory for its backlog");
}

#[test]
fn a_write_is_proposed_before_distant_followers_acknowledge_earlier_ones() {
    let mut world = World::started();
    let session = world.open_session(3);
    let proposed = |world: &World| member(&world.servers[&3]).leading().unwrap().zab().outstanding();
    world.paused.extend([1, 2]);
    (0..10).for_each(|number| world.send_create(3, session, &format!("/{number}")));
    world.run(50);
    assert_eq!(proposed(&world), 4);
    assert_eq!(world.servers[&3].next_timer(), Some(world.now().instant + Duration::from_millis(10)));
    world.run(50);
    assert_eq!(proposed(&world), 10);
}

#[test]
fn writes_that_lack_memory_or_disk_space_are_counted() {
    let mut world = World::started();
    let session = world.open_session(3);
    world.servers.get_mut(&3).unwrap().common_mut().pipeline_mut().set_headroom(0);
    for count in 1..=2 {
        world.send_create(3, session, "/a");
        world.space(3, world.logs[&3].0, true);
        assert_eq!(world.servers[&3].report(QueryKind::Stats).metrics.counter(Counter::RequestsRefused), Some(count));
    }
}
