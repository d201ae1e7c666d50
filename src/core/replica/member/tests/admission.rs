//! Tests which servers the leader admits. Server 4 is unknown: only its own configuration lists it.

use super::*;
use crate::session::password;
use crate::wire::acl::Id;
use crate::wire::quorum::{LearnerInfo, PacketType, QuorumPacket};
use crate::zab::LearnerRank;

/// Creates three servers led by server 3, and a fourth that has joined them.
fn world(reconfig_enabled: bool) -> World {
    let options = pipeline::Options { reconfig_enabled, ..pipeline::Options::default() };
    let mut world = World::with("participant", options.clone());
    world.run(2_000);
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2\nversion=0";
    let membership = Arc::new(Membership::parse_text(text).unwrap());
    let mut unknown = replica(4, &membership, options, world.now());
    unknown.handle(world.now(), Event::space(u64::MAX / 2, false));
    world.servers.insert(4, unknown);
    world.logs.insert(4, (0, u64::MAX / 2));
    world.up.insert(4);
    world.run(5_000);
    assert_eq!(
        world.serving_states(),
        [ServingState::Following, ServingState::Following, ServingState::Leading, ServingState::Following]
    );
    world
}

#[test]
fn an_unknown_server_serves_clients_like_a_member() {
    for reconfig_enabled in [false, true] {
        let mut world = world(reconfig_enabled);
        assert_eq!(world.servers[&3].learner_rank(world.links[&4].2), LearnerRank::Unknown);
        let session = world.open_session(1);
        let connect =
            Connect { session, password: Some(password(session)), ..Connect::new_session(CONNECTION, 30_000) };
        let replies = world.ask(4, ShardItem::Connect(connect), Vec::new());
        assert!(matches!(replies[..], [(ReplyKind::Opened { .. }, _)]), "{replies:?}");
        let (body, ShardItem::Write(write)) = creation(session, 1, "/a", b"data") else { unreachable!("a write") };
        let identities = vec![Id::new("digest", "user:hash")].into();
        world.ask(4, ShardItem::Write(Write { identities, ..write }), body);
        assert!(world.servers[&3].published_version().znode("/a").is_some());
    }
}

#[test]
fn an_unknown_server_does_not_count_towards_the_quorum() {
    let mut world = world(false);
    world.up.retain(|id| *id >= 3);
    world.run(15_000);
    assert!(!world.serving_states().contains(&ServingState::Leading), "{:?}", world.serving_states());
}

/// Regression test for seed 11251 of the simulator. The leader must answer a `sync` even if the client's session has
/// moved to another server. The learner pairs answers with requests by their order, so it needs an answer to every
/// `sync`.
#[test]
fn a_sync_of_a_moved_session_does_not_block_later_ones() {
    let mut world = world(true);
    let [moved, other] = [4, 4].map(|id| world.open_session(id));
    // The session has moved to the leader, and server 4 does not know yet.
    let now = world.now().instant;
    world
        .servers
        .get_mut(&3)
        .unwrap()
        .common_mut()
        .pipeline_mut()
        .revalidate(now, moved, 30_000, CONNECTION.owner())
        .unwrap();
    let [_, replies] = [moved, other].map(|session| {
        let body = b"\0\0\0\x01/".to_vec();
        world.ask(4, ShardItem::Write(Write::single(CONNECTION, session, 1, OpCode::SYNC, &body)), body)
    });
    assert!(matches!(replies[..], [(ReplyKind::Answer(_), _)]), "{replies:?}");
    let role = member(&world.servers[&4]).role();
    assert!(matches!(role, Role::Following(following) if !following.has_pending_requests(other)));
}

impl World {
    /// Connects to the leader from `address`, claiming to be server `id`. Returns the rank that the leader gives to the
    /// connection.
    fn call(&mut self, link: u32, address: IpAddr, id: i64) -> LearnerRank {
        let info = LearnerInfo::apache(ServerId(id), 0).to_bytes();
        let mut greeting = Vec::new();
        QuorumPacket::with_data(PacketType::FOLLOWERINFO, Zxid::new(Epoch(1), 0), info).encode(&mut greeting);
        let (link, peer) = (LinkId(link), SocketAddr::new(address, 1));
        self.events.extend([(3, Event::LinkOpened(link, peer)), (3, Event::LinkBytes(link, greeting))]);
        self.run(100);
        self.servers[&3].learner_rank(link)
    }
}

const ELSEWHERE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9));

/// As in Apache, servers do not authenticate. So a server at another address can claim the id of a connected follower.
/// The leader must not let that server replace the follower.
#[test]
fn a_connected_member_cannot_be_replaced_from_another_address() {
    for has_addresses in [false, true] {
        let mut world = world(true);
        world.has_addresses = has_addresses;
        assert_eq!(world.call(999, ELSEWHERE, 1), LearnerRank::Unknown, "closed");
        assert_eq!(world.serving_states()[0], ServingState::Following);
        // Now the follower really moves to another machine. Its old connection stays open but goes silent, so the
        // leader lets the new connection replace it.
        world.up.remove(&1);
        world.run(2_500);
        assert_eq!(world.call(999, ELSEWHERE, 1), LearnerRank::Voter);
    }
}

#[test]
fn a_member_at_its_configured_address_takes_its_place_back() {
    let mut world = world(true);
    world.has_addresses = true;
    world.up.remove(&1);
    world.run(2_500);
    assert_eq!(world.call(998, ELSEWHERE, 1), LearnerRank::Voter, "the member is down");
    assert_eq!(world.call(999, PEER.ip(), 1), LearnerRank::Voter);
    let rank = |world: &World, link| world.servers[&3].learner_rank(LinkId(link));
    assert_eq!(rank(&world, 998), LearnerRank::Unknown, "closed");
    assert_eq!(world.call(1000, ELSEWHERE, 1), LearnerRank::Unknown, "closed, although the member still joins");
    assert_eq!(rank(&world, 999), LearnerRank::Voter);
}
