//! Tests sessions that move from one connection to another, for every pair of members. Server 3 is the leader, and
//! server 2 is a follower. Server 1 is either a follower or an observer.

use super::*;
use crate::replica::message::CloseReason;
use crate::session::password;
use crate::wire::error_code::ErrorCode;

const SECOND: ConnectionId = ConnectionId { slot: 1, ..CONNECTION };

const PAIRS: [(i64, i64); 6] = [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)];

impl World {
    fn of_three(role: &str) -> Self {
        let mut world = Self::with(role, pipeline::Options::default());
        world.run(5_000);
        assert_eq!(world.serving_states()[1..], [ServingState::Following, ServingState::Leading]);
        world
    }

    fn with_local_sessions(role: &str) -> Self {
        let mut world = Self::with(role, pipeline::Options::default());
        for (id, replica) in &mut world.servers {
            let server_id = ServerId(*id);
            replica.common_mut().pipeline_mut().join(pipeline::MemberOptions {
                server_id,
                local_sessions: true,
                local_sessions_upgrading: false,
            });
        }
        world.run(5_000);
        world
    }

    /// Resumes a session on this server, over the connection [`SECOND`].
    pub(super) fn come(&mut self, id: i64, session: SessionId) {
        self.send_handshake(id, session);
        let replies: Vec<_> = self.replies_to(id, SECOND).collect();
        assert!(matches!(replies.as_slice(), [ReplyKind::Opened { .. }]), "{replies:?}");
    }

    fn send_handshake(&mut self, id: i64, session: SessionId) {
        let connect = Connect { session, password: Some(password(session)), ..Connect::new_session(SECOND, 30_000) };
        self.to_shards.clear();
        let items = vec![ShardItem::Connect(connect)];
        self.events.push_back((id, Event::Shard(ShardBatch { bodies: Vec::new(), items })));
        self.run(200);
    }

    /// Sends a create of `/old` on the session's first connection, which gets no response. Its xid is 2.
    fn send_old_write(&mut self, id: i64, session: SessionId) {
        let (body, item) = creation(session, 2, "/old", b"");
        let answers = self.ask(id, item, body);
        assert!(!answers.iter().any(|(kind, _)| matches!(kind, ReplyKind::Answer(_))), "server {id} answers");
    }

    /// Resumes a session whose write is not committed, because the learners' logs have no space. Then frees that space,
    /// and checks that the session sees the write from the start. Like kazoo, the client reuses the write's xid.
    fn resume_during_commit(&mut self, id: i64, session: SessionId, case: &str) {
        self.send_handshake(id, session);
        assert_eq!(self.replies_to(id, SECOND).count(), 0, "{case}: the handshake overtakes the write");
        (1..=2).for_each(|id| self.space(id, u64::MAX, false));
        self.run(200);
        assert!(matches!(self.replies_to(id, SECOND).next(), Some(ReplyKind::Opened { .. })), "{case}");
        assert!(self.servers[&id].published_version().znode("/old").is_some(), "{case}");
        let (body, _) = creation(session, 2, "/old", b"");
        let write = Write::single(SECOND, session, 2, OpCode::CREATE, &body);
        let answers = self.ask(id, ShardItem::Write(write), body);
        let [(ReplyKind::Answer(frame), frames)] = &answers[..] else { panic!("{case}: {answers:?}") };
        assert_eq!(frames[frame.clone()][16..20], ErrorCode::NODE_EXISTS.0.to_be_bytes(), "{case}");
    }

    /// Breaks a learner's connection to the leader, and lets it join again.
    fn rejoin(&mut self, id: i64) {
        let (dial, leader, link) = self.links.remove(&id).unwrap();
        self.events.extend([(id, Event::LeaderLost(dial)), (leader, Event::LinkClosed(link))]);
        self.run(2_000);
    }

    fn has_old_write(&self) -> bool {
        self.servers.values().any(|replica| replica.common().pipeline().view().znode("/old").is_some())
    }

    /// The replies that a server's shard has received for this connection.
    fn replies_to(&self, id: i64, connection: ConnectionId) -> impl Iterator<Item = &ReplyKind> {
        let published = self.to_shards.get(&id).into_iter().flatten().filter_map(|message| match message {
            ToShard::Published(published) => Some(published),
            _ => None,
        });
        let replies =
            published.flat_map(|published| &published.sub_batches).flat_map(|sub_batch| &sub_batch.replies[0]);
        replies.filter(move |reply| reply.connection == connection).map(|reply| &reply.kind)
    }

    fn heartbeat(&mut self, id: i64, connection: ConnectionId, session: SessionId) {
        let items = vec![ShardItem::Heartbeat { connection, session, at: self.now().instant }];
        self.events.push_back((id, Event::Shard(ShardBatch { bodies: Vec::new(), items })));
        self.run(500);
    }

    /// Whether a server's shard was instructed to close this connection.
    fn is_closed(&self, id: i64, connection: ConnectionId) -> bool {
        let is_left =
            |message: &ToShard| matches!(message, ToShard::SessionMoved(to_shards) if *to_shards == connection);
        self.is_closed_at_once(id, connection) || self.to_shards.get(&id).into_iter().flatten().any(is_left)
    }

    /// Whether a server's shard was instructed to close this connection immediately. Unlike `is_closed`, this excludes
    /// a close that waits for the client's next request or for a tick.
    fn is_closed_at_once(&self, id: i64, connection: ConnectionId) -> bool {
        let is_displaced =
            |message: &ToShard| matches!(message, ToShard::Disconnect(to_shards, _) if *to_shards == connection);
        self.to_shards.get(&id).into_iter().flatten().any(is_displaced)
            || self.replies_to(id, connection).any(|kind| matches!(kind, ReplyKind::Close(_) | ReplyKind::Last(_)))
    }
}

#[test]
fn moving_a_session_to_another_member_closes_its_old_connection() {
    for role in ["participant", "observer"] {
        let mut world = World::of_three(role);
        for (first, second) in PAIRS {
            let session = world.open_session(first);
            world.come(second, session);
            assert!(world.is_closed(first, CONNECTION), "{role}: from {first} to {second}");
            assert!(!world.is_closed(second, SECOND), "{role}: from {first} to {second}");
            // The session moves straight back to the first server, with no other request in between.
            world.come(first, session);
            assert!(world.is_closed(second, SECOND), "{role}: from {second} back to {first}");
            world.run(1_500);
            assert!(!world.is_closed(first, SECOND), "{role}: from {second} back to {first}");
        }
    }
}

/// Some clients restart their xids on each connection.
#[test]
fn an_old_connection_does_not_get_the_response_for_the_new_one() {
    for (role, second) in [("participant", 2), ("participant", 3), ("observer", 2)] {
        let mut world = World::of_three(role);
        let session = world.open_session(1);
        // The old connection's request is still on its way to the leader.
        let link = world.links.remove(&1).unwrap();
        world.send_old_write(1, session);
        world.links.insert(1, link);
        world.come(second, session);
        let (body, _) = creation(session, 2, "/new", b"");
        world.ask(second, ShardItem::Write(Write::single(SECOND, session, 2, OpCode::CREATE, &body)), body);
        assert!(world.servers[&1].published_version().znode("/new").is_some());
        assert_eq!(
            world.replies_to(1, CONNECTION).collect::<Vec<_>>(),
            [&ReplyKind::Close(CloseReason::AmbiguousResponse)],
            "{role}, {second}"
        );
    }
}

#[test]
fn a_resumed_session_sees_the_write_of_its_old_connection() {
    for role in ["participant", "observer"] {
        for (first, second) in PAIRS.into_iter().chain([(1, 1), (2, 2), (3, 3)]) {
            let mut world = World::of_three(role);
            let session = world.open_session(first);
            (1..=2).for_each(|id| world.stall(id));
            world.send_old_write(first, session);
            world.resume_during_commit(second, session, &format!("{role}: from {first} to {second}"));
        }
    }
}

/// A local session survives when its learner reconnects to the leader, but the learner forgets its forwarded requests.
#[test]
fn a_resumed_local_session_sees_the_write_of_its_old_connection() {
    for (id, rejoins) in [(1, false), (1, true), (2, false), (3, false)] {
        let mut world = World::with_local_sessions("observer");
        let session = world.open_session(id);
        world.stall(2);
        world.send_old_write(id, session);
        if rejoins {
            world.rejoin(id);
        }
        world.resume_during_commit(id, session, &format!("on {id}, rejoins: {rejoins}"));
    }
}

/// The old connection may belong to another shard, which passes the write to the replica after the new handshake.
#[test]
fn a_write_that_arrives_after_its_session_has_resumed_never_succeeds() {
    let global = PAIRS.into_iter().chain([(1, 1), (2, 2), (3, 3)]).map(|pair| (pair, false));
    for ((first, second), is_local) in global.chain((1..=3).map(|id| ((id, id), true))) {
        let mut world = if is_local { World::with_local_sessions("observer") } else { World::of_three("observer") };
        let session = world.open_session(first);
        world.come(second, session);
        world.send_old_write(first, session);
        assert!(!world.has_old_write(), "from {first} to {second}, local: {is_local}");
    }
}

/// A new leader does not know to which connection a session has moved.
#[test]
fn a_write_from_a_connection_of_an_earlier_term_never_succeeds() {
    for first in [1, 2] {
        let mut world = World::of_three("participant");
        let session = world.open_session(first);
        world.come(3, session);
        world.log_without_commit(Vec::new(), ShardItem::Connect(Connect::new_session(CONNECTION, 30_000)));
        world.send_old_write(first, session);
        assert!(!world.has_old_write(), "through {first}");
    }
}

/// The others may have elected a new leader, which has accepted writes of the session.
#[test]
fn a_leader_resumes_a_session_only_after_a_quorum_has_confirmed_it() {
    let mut world = World::of_three("participant");
    let session = world.open_session(1);
    world.paused = BTreeSet::from([1, 2]);
    world.send_handshake(3, session);
    assert_eq!(world.replies_to(3, SECOND).count(), 0);
    world.paused.clear();
    world.run(200);
    assert!(matches!(world.replies_to(3, SECOND).next(), Some(ReplyKind::Opened { .. })));
}

#[test]
fn closing_a_session_through_its_old_server_closes_its_current_connection() {
    for role in ["participant", "observer"] {
        let mut world = World::of_three(role);
        for (first, second) in PAIRS {
            let session = world.open_session(first);
            world.come(second, session);
            // Like Apache, the server accepts `closeSession` on the old connection of a session that has moved.
            let close = Write::single(CONNECTION, session, 1, OpCode::CLOSE_SESSION, &[]);
            world.ask(first, ShardItem::Write(close), Vec::new());
            assert!(world.is_closed(second, SECOND), "{role}: closed by {first}, alive on {second}");
            assert!(world.servers.values().all(|replica| replica.common().pipeline().sessions().is_empty()));
        }
    }
}

/// A session moves to a second server, while its old connection to the first server stays open. The first server must
/// close the old connection as soon as the session ends or moves back to that server. Otherwise the client on the old
/// connection could believe that it still holds its locks. The server must not wait for that client's next request,
/// because the client may stay silent for a long time.
#[test]
fn the_old_connection_is_closed_when_its_session_ends_or_moves_back() {
    for role in ["participant", "observer"] {
        let mut world = World::of_three(role);
        for (first, second) in PAIRS {
            let session = world.open_session(first);
            world.come(second, session);
            assert!(!world.is_closed_at_once(first, CONNECTION), "{role}: from {first} to {second}");
            let close = Write::single(SECOND, session, 1, OpCode::CLOSE_SESSION, &[]);
            world.ask(second, ShardItem::Write(close), Vec::new());
            assert!(world.is_closed_at_once(first, CONNECTION), "{role}: closed by {second}, alive on {first}");

            let session = world.open_session(first);
            world.come(second, session);
            world.come(first, session);
            assert!(world.is_closed_at_once(first, CONNECTION), "{role}: back on {first}, over another connection");
            assert!(!world.is_closed(first, SECOND), "{role}: back on {first}");
        }
    }
}

#[test]
fn an_old_connection_does_not_keep_a_moved_session_alive() {
    for role in ["participant", "observer"] {
        for (first, second) in PAIRS {
            let mut world = World::of_three(role);
            let session = world.open_session_for(first, 4_000);
            let connect = Connect { session, password: Some(password(session)), ..Connect::new_session(SECOND, 4_000) };
            world.ask(second, ShardItem::Connect(connect), Vec::new());
            world.to_shards.clear();
            for _ in 0..24 {
                world.heartbeat(first, CONNECTION, session);
            }
            assert!(
                !world.servers[&3].common().pipeline().sessions().is_live(session),
                "{role}: from {first} to {second}"
            );
            assert!(world.is_closed(first, CONNECTION), "{role}: still open on {first} after moving to {second}");
            assert!(world.is_closed(second, SECOND), "{role}: expired, and alive on {second}");
        }
    }
}

/// A learner closes a local session at once, but must still deliver the leader's responses to the session's earlier
/// requests.
#[test]
fn a_closed_local_session_still_receives_responses_to_earlier_requests() {
    let mut world = World::with_local_sessions("participant");
    let session = world.open_session(2);
    assert!(world.servers[&3].common().pipeline().sessions().is_empty(), "the session is local");
    let (bodies, create) = creation(session, 1, "/a", b"data");
    let close = ShardItem::Write(Write::single(CONNECTION, session, 2, OpCode::CLOSE_SESSION, &[]));
    let heartbeat = ShardItem::Heartbeat { connection: CONNECTION, session, at: world.now().instant };
    world.to_shards.clear();
    world.events.push_back((2, Event::Shard(ShardBatch { bodies, items: vec![create, close, heartbeat] })));
    world.run(200);
    let kinds: Vec<_> = world.answers(2).into_iter().map(|(kind, _)| kind).collect();
    assert!(matches!(kinds[..], [ReplyKind::Answer(_), ReplyKind::Last(_)]), "{kinds:?}");
}

/// An Apache leader answers its clients through such a pause, so their sessions survive.
#[test]
fn a_leader_keeps_its_lease_while_its_followers_pause() {
    let mut world = World::new();
    world.run(2_000);
    world.paused = BTreeSet::from([1, 2]);
    world.run(8_500);
    assert!(world.servers[&3].serves_until() > world.now().instant);
}

#[test]
fn a_move_that_was_dropped_with_its_link_is_logged_at_the_next_attempt() {
    let mut world = World::of_three("participant");
    let session = world.open_session(2);
    let before = world.servers[&3].common().log_end();
    world.space(3, 0, false);
    world.send_handshake(1, session);
    assert!(stalled(&world.servers[&3]) > 0);
    world.rejoin(1);
    world.space(3, u64::MAX / 2, false);
    assert_eq!(world.servers[&3].common().pipeline().sessions().owner(session), Some(crate::session::Owner::NO_LINK));
    world.come(1, session);
    assert_eq!(world.servers[&3].common().log_end(), before.next());
}
