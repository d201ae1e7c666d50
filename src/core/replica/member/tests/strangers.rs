//! Tests how the leader restricts a server that is not in the ensemble's configuration (a "stranger"). Here the
//! stranger is a fourth server, which is listed only in its own configuration.

use super::*;
use crate::session::password;
use crate::wire::acl::{Acl, Id, Perms};
use crate::wire::quorum::{ForwardedRequest, LearnerInfo, PacketType, QuorumPacket, revalidate_to_bytes};
use crate::zab::LearnerRank;

/// Creates three servers led by server 3, and a fourth that has tried to join them.
fn world(reconfig_enabled: bool, accept_unknown: bool) -> World {
    let options = pipeline::Options { reconfig_enabled, ..pipeline::Options::default() };
    let mut world = World::with("participant", options.clone());
    for replica in world.servers.values_mut() {
        replica.member_mut().unwrap().0.options_mut().accept_unknown = accept_unknown;
    }
    world.run(2_000);
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\nversion=0";
    let membership = Arc::new(Membership::parse_text(text).unwrap());
    let mut stranger = replica(4, &membership, options, world.now());
    stranger.handle(world.now(), Event::room(u64::MAX / 2, false));
    world.servers.insert(4, stranger);
    world.logs.insert(4, (0, u64::MAX / 2));
    world.up.insert(4);
    world.run(5_000);
    assert_eq!(world.standings()[..3], [Standing::Following, Standing::Following, Standing::Leading]);
    world
}

impl World {
    /// Tries to create a znode through server 4, as a client with these identities. Returns whether the znode was
    /// created.
    fn creates(&mut self, session: SessionId, xid: i32, path: &str, identities: Vec<Id<'static>>) -> bool {
        let (body, item) = creation(session, xid, path, b"data");
        let ShardItem::Write(write) = item else { unreachable!("a creation is a write") };
        self.ask(4, ShardItem::Write(Write { identities: identities.into(), ..write }), body);
        self.exists(path)
    }

    fn exists(&self, path: &str) -> bool {
        self.servers[&3].published_version().znode(path).is_some()
    }

    /// Sends `packet` to the leader, as if server 4 had sent it.
    fn forge(&mut self, packet: &QuorumPacket) {
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        let (_, leader, link) = self.links[&4];
        self.events.push_back((leader, Event::LinkBytes(link, bytes)));
        self.run(500);
    }

    fn forge_request(&mut self, session: SessionId, op: OpCode, body: &[u8], identities: Vec<Id<'static>>) {
        let request = ForwardedRequest { session, cxid: 77, op, body: Bytes::copy_from_slice(body) };
        let packet = QuorumPacket::with_data(PacketType::REQUEST, Zxid(-1), request.to_bytes());
        self.forge(&QuorumPacket { authinfo: Some(identities), ..packet });
    }

    fn is_live(&self, session: SessionId) -> bool {
        self.servers[&3].core().pipeline().sessions().is_live(session)
    }
}

fn super_user() -> Vec<Id<'static>> {
    vec![Id::new("super", "")]
}

#[test]
fn without_reconfig_only_members_follow_unless_the_operator_accepts_others() {
    let follows =
        |reconfig_enabled, accept_unknown| world(reconfig_enabled, accept_unknown).standings()[3] != Standing::Looking;
    assert!(!follows(false, false));
    assert!(follows(false, true));
    assert!(follows(true, false), "a joining server follows before it is added");
}

#[test]
fn client_identities_from_a_joining_server_are_trusted_only_while_it_is_a_member() {
    let mut world = world(true, false);
    let session = world.open_session(4);
    assert!(world.creates(session, 1, "/open", vec![Id::new("ip", "10.0.0.1")]));
    for (xid, scheme) in [(2, "super"), (3, "digest"), (4, "sasl"), (5, "x509")] {
        assert!(!world.creates(session, xid, "/trusted", vec![Id::new(scheme, "eve")]), "{scheme}");
    }
    let (err, _) = world.reconfig(3, 9, Some("server.4=d:1:2:observer;3"), None);
    assert_eq!(err, 0);
    world.run(5_000);
    let session = world.open_session(4);
    assert!(world.creates(session, 10, "/trusted", super_user()));
    let (err, _) = world.reconfig(3, 11, None, Some("4"));
    assert_eq!(err, 0);
    world.run(5_000);
    let session = world.open_session(4);
    assert!(!world.creates(session, 12, "/removed", super_user()), "a removed server is no longer trusted");
}

#[test]
fn an_accepted_non_member_cannot_forward_super_user_identities() {
    let mut world = world(false, true);
    let owner = Id::new("digest", "owner:hash");
    let acl = AclList::from_entries([Acl { perms: Perms::ALL, id: owner.clone() }].iter());
    let mut body = Vec::new();
    let create = CreateRequest { path: "/private".into(), data: None, acl, flags: 0, ttl_ms: -1 };
    create.encode(OpCode::CREATE, &mut body);
    let session = world.open_session(4);
    world.forge_request(session, OpCode::CREATE, &body, vec![owner.clone()]);
    assert!(world.exists("/private"));
    assert!(!world.creates(session, 1, "/private/a", super_user()));
    assert!(world.creates(session, 2, "/private/a", vec![owner]), "other identities are trusted");
}

#[test]
fn a_non_member_cannot_close_take_over_or_forge_sessions_of_other_servers() {
    let mut world = world(true, false);
    let victims = [1, 3].map(|id| world.open_session(id));
    let forged = SessionId(victims[0].0 + 1000);
    for victim in victims {
        let owner = world.servers[&3].core().pipeline().sessions().owner(victim);
        world.forge_request(victim, OpCode::CLOSE_SESSION, &[], Vec::new());
        assert!(world.is_live(victim), "ended");
        world.forge(&QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), revalidate_to_bytes(victim, 30_000)));
        world.forge_request(victim, OpCode::CREATE_SESSION, &30_000_i32.to_be_bytes(), Vec::new());
        let (body, _) = creation(victim, 1, "/of-victim", b"");
        world.forge_request(victim, OpCode::CREATE, &body, Vec::new());
        assert!(!world.exists("/of-victim"));
        assert_eq!(world.servers[&3].core().pipeline().sessions().owner(victim), owner, "taken");
    }
    world.forge_request(forged, OpCode::CREATE_SESSION, &30_000_i32.to_be_bytes(), Vec::new());
    assert!(!world.is_live(forged), "the session id is in server 1's range");
    // Server 4's own clients can connect, write and close their sessions.
    let session = world.open_session(4);
    assert!(world.creates(session, 1, "/mine", Vec::new()));
    world.forge_request(session, OpCode::CLOSE_SESSION, &[], Vec::new());
    assert!(!world.is_live(session));
}

/// Regression test for seed 11251 of the simulator. The leader must answer a `sync` even if the client's session has
/// moved to another server. The learner pairs answers with requests by their order, so it needs an answer to every
/// `sync`.
#[test]
fn a_sync_of_a_moved_session_does_not_block_later_ones() {
    let mut world = world(true, false);
    let [moved, other] = [4, 4].map(|id| world.open_session(id));
    // The session has moved to the leader, and server 4 does not know yet.
    let now = world.now().instant;
    world
        .servers
        .get_mut(&3)
        .unwrap()
        .core_mut()
        .pipeline_mut()
        .revalidate(now, moved, 30_000, CONNECTION.owner())
        .unwrap();
    let [_, replies] = [moved, other].map(|session| {
        let body = b"\0\0\0\x01/".to_vec();
        world.ask(4, ShardItem::Write(Write::alone(CONNECTION, session, 1, OpCode::SYNC, &body)), body)
    });
    assert!(matches!(replies[..], [(ReplyKind::Answer(_), _)]), "{replies:?}");
    let role = member(&world.servers[&4]).role();
    assert!(matches!(role, Role::Following(following) if !following.owes_answers(other)));
}

/// A client tries to resume its session on a server that is not a member yet. The server must close the connection, and
/// the session must survive. If the server stayed silent, the client would wait until it timed out. Later attempts to
/// resume the session on that server would hang too.
#[test]
fn a_client_resuming_on_a_joining_server_is_disconnected_and_keeps_its_session() {
    let mut world = world(true, false);
    let session = world.open_session(1);
    let connect = || Connect { session, password: Some(password(session)), ..Connect::new_session(CONNECTION, 30_000) };
    for _ in 0..2 {
        let replies = world.ask(4, ShardItem::Connect(connect()), Vec::new());
        assert!(matches!(replies[..], [(ReplyKind::Close, _)]), "{replies:?}");
        assert!(world.is_live(session));
    }
    let (err, _) = world.reconfig(3, 9, Some("server.4=d:1:2:observer;3"), None);
    assert_eq!(err, 0);
    world.run(5_000);
    let replies = world.ask(4, ShardItem::Connect(connect()), Vec::new());
    assert!(matches!(replies[..], [(ReplyKind::Opened { .. }, _)]), "{replies:?}");
}

impl World {
    /// Connects to the leader from `address`, claiming to be server `id`. Returns the rank that the leader gives to the
    /// connection.
    fn call(&mut self, link: u32, address: IpAddr, id: i64) -> LearnerRank {
        let info = LearnerInfo::to_bytes(ServerId(id), 0, HistoryId::UNKNOWN);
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
        let mut world = world(true, false);
        world.has_addresses = has_addresses;
        assert_eq!(world.call(999, ELSEWHERE, 1), LearnerRank::Stranger, "closed");
        assert_eq!(world.standings()[0], Standing::Following);
        // Now the follower really moves to another machine. Its old connection stays open but goes silent, so the
        // leader lets the new connection replace it.
        world.up.remove(&1);
        world.run(2_500);
        assert_eq!(world.call(999, ELSEWHERE, 1), LearnerRank::Voter);
    }
}

#[test]
fn a_member_at_its_configured_address_takes_its_place_back() {
    let mut world = world(true, false);
    world.has_addresses = true;
    world.up.remove(&1);
    world.run(2_500);
    assert_eq!(world.call(998, ELSEWHERE, 1), LearnerRank::Voter, "the member is down");
    assert_eq!(world.call(999, PEER.ip(), 1), LearnerRank::Voter);
    let rank = |world: &World, link| world.servers[&3].learner_rank(LinkId(link));
    assert_eq!(rank(&world, 998), LearnerRank::Stranger, "closed");
    assert_eq!(world.call(1000, ELSEWHERE, 1), LearnerRank::Stranger, "closed, although the member still joins");
    assert_eq!(rank(&world, 999), LearnerRank::Voter);
}
