//! Tests the fair share and the limits.

use super::*;

const SHARE: usize = 4;

/// Clients 0 and 1 have one address, and client 2 has another one.
fn rig() -> Rig {
    Rig::with_hosts(&[1, 1, 2], Options { share_bytes: SHARE * WRITE_BYTES_MIN, ..Options::default() })
}

impl Rig {
    fn write(&mut self, client: usize, count: usize) {
        (0..count).for_each(|_| self.request(client, OpCode::SET_DATA, 0));
    }

    fn limit(&mut self, requests: u64) {
        let limit = Limit { client: "127.0.0.1".parse().unwrap(), requests: requests.try_into().ok(), bytes: None };
        self.shard.shared.limits.set(limit).unwrap();
        self.turn(Shard::tick);
    }

    /// Lets time pass as the host would.
    pub(super) fn pass(&mut self, time: Duration) {
        for step in 1..=time.div_duration_f64(PACE_PERIOD) as u32 {
            self.time.now.update(|now| now + PACE_PERIOD);
            self.grant_lease();
            self.turn(if step % 50 == 0 { Shard::tick } else { Shard::pace });
        }
    }

    fn responses(&self, client: usize) -> u64 {
        self.shard.connections.get(client as u32).map_or(0, |connection| connection.stats.sent - 1)
    }
}

#[test]
fn the_connections_of_a_client_take_turns_in_its_share_and_others_pass() {
    let mut rig = rig();
    rig.write(0, 20);
    assert_eq!(rig.forwarded(), [0; 1 + SHARE]);
    rig.write(1, 20);
    rig.write(2, 2);
    assert_eq!(rig.forwarded(), [1, 2, 2], "a lone small write passes, and so does another client");
    rig.reply(0, ReplyKind::Answer(0..20));
    assert!(rig.forwarded().is_empty(), "a lone write takes no part of the share");
    for next in [0, 1, 0] {
        rig.reply(0, ReplyKind::Answer(0..20));
        assert_eq!(rig.forwarded(), [next]);
    }
}

#[test]
fn a_client_that_is_alone_has_no_share() {
    let mut rig = rig();
    rig.time.now.update(|now| now + Duration::from_secs(61));
    rig.grant_lease();
    rig.shard.clients.tick(rig.time.now(), |_| true);
    rig.write(2, 20);
    rig.reply(2, ReplyKind::Answer(0..20));
    rig.write(2, 1);
    assert_eq!(rig.forwarded().len(), 21);
    rig.write(0, 1);
    rig.reply(0, ReplyKind::Answer(0..20));
    rig.write(2, 1);
    assert_eq!(rig.forwarded(), [0], "a second client has written");
}

#[test]
fn a_client_is_not_its_own_rival_on_another_shard() {
    let options = Options { share_bytes: SHARE * WRITE_BYTES_MIN, ..Options::default() };
    let mut rigs = Rig::shards(2, &[1, 2], &options);
    for rig in &mut rigs {
        rig.time.now.update(|now| now + Duration::from_secs(61));
        rig.grant_lease();
        rig.shard.clients.tick(rig.time.now(), |_| true);
    }
    // Commits a write of `client` on the second shard. Returns how many writes the first shard then admits of client 1.
    let mut admitted_after = |client: usize, zxid| {
        rigs[1].write(client, 1);
        let reply = Reply { connection: rigs[1].clients[client].0, changes_before: 0, kind: ReplyKind::Answer(0..20) };
        for rig in rigs.iter_mut().rev() {
            let header = TxnHeader {
                session: SessionId(zxid),
                cxid: 0,
                zxid: Zxid(zxid),
                time: WallTime(0),
                op: OpCode::CREATE_SESSION,
            };
            rig.tree.apply(&header, &Txn::CreateSession { timeout_ms: 1000 }, &mut Vec::new());
            let replies = vec![Vec::new(), vec![reply.clone()]];
            let sub_batch = SubBatch {
                version: rig.tree.create_version(),
                changes: Vec::new(),
                replaced_acls: Vec::new(),
                replies,
                frames: vec![0; 20],
            };
            let published = Published { sub_batches: vec![sub_batch], decided: rig.time.now() };
            rig.turn(|shard| shard.handle(ToShard::Published(Arc::new(published))));
        }
        rigs[0].write(1, 20);
        rigs[0].forwarded().len()
    };
    assert_eq!(admitted_after(1, 1), 20);
    assert_eq!(admitted_after(0, 2), 0, "a second client has written");
}

#[test]
fn a_sync_is_no_rival_but_hides_none() {
    for (transactions, is_alone) in [(4, true), (5, false), (6, false)] {
        let mut clients = Clients::new(WRITE_BYTES_MIN, Arc::new(Shared::new(1, Zxid::ZERO)));
        let now = Instant(0);
        let mut client = clients.of_address([127, 0, 0, 1].into(), now);
        // The batch answers four writes and a sync.
        clients.note_batch(transactions, 5, now);
        clients.note_answer_without_transaction(now);
        clients.hold(&mut client, crate::shard::clients::Weight { client: WRITE_BYTES_MIN << 10, multis: 0 });
        assert_eq!(clients.admit(ConnectionId { shard: 0, slot: 0, generation: 1 }, &client, false), is_alone);
    }
}

#[test]
fn a_client_that_returns_is_not_its_own_rival() {
    let mut clients = Clients::new(WRITE_BYTES_MIN, Arc::new(Shared::new(1, Zxid::ZERO)));
    let mut is_alone_after_a_visit = |host: u8| {
        let now = Instant(0);
        let mut client = clients.of_address([127, 0, 0, host].into(), now);
        clients.note_answer(&client, now);
        clients.follow_contest(now);
        let weight = crate::shard::clients::Weight { client: WRITE_BYTES_MIN << 10, multis: 0 };
        clients.hold(&mut client, weight);
        let is_alone = clients.admit(ConnectionId { shard: 0, slot: 0, generation: 1 }, &client, false);
        clients.release(&mut client, weight);
        drop(client);
        clients.tick(now, |_| false);
        is_alone
    };
    assert_eq!([1, 1, 1, 2].map(&mut is_alone_after_a_visit), [true, true, true, false]);
}

#[test]
fn a_client_regains_nothing_by_closing_a_connection() {
    let mut rig = rig();
    rig.write(0, 1 + SHARE);
    let id = rig.clients[0].0;
    rig.turn(|shard| shard.end_of_input(id));
    rig.request(1, OpCode::SET_DATA, 500_000);
    assert_eq!(rig.forwarded(), [0; 1 + SHARE]);
    rig.reply(0, ReplyKind::Answer(0..20));
    assert_eq!(rig.forwarded(), [1], "one request may exceed the share");
}

#[test]
fn a_limit_holds_for_all_connections_of_a_client_until_it_is_removed() {
    let mut rig = rig();
    rig.limit(100);
    (0..3).for_each(|client| (0..500).for_each(|_| rig.request(client, OpCode::EXISTS, 1)));
    rig.pass(Duration::from_secs(4));
    let [first, second, other] = [0, 1, 2].map(|client| rig.responses(client));
    assert!((395..=415).contains(&(first + second)) && first.abs_diff(second) < 20, "{first} and {second}");
    assert_eq!(other, 500);
    rig.limit(0);
    rig.pass(PACE_PERIOD);
    assert_eq!([rig.responses(0), rig.responses(1)], [500, 500]);
    assert!(!rig.shard.is_pacing());
}

#[test]
fn each_limited_connection_gets_a_response_every_second_while_its_client_lives() {
    let mut rig = rig();
    rig.limit(1);
    (0..2).for_each(|client| (0..100).for_each(|_| rig.request(client, OpCode::EXISTS, 1)));
    for second in 0..15 {
        rig.answered();
        rig.request(0, OpCode::EXISTS, 1);
        rig.pass(Duration::from_secs(1) + PACE_PERIOD);
        let answered = rig.answered();
        assert!(answered.contains(&0) && (second > 8 || answered.contains(&1)), "{answered:?} in second {second}");
    }
    assert!(rig.shard.connection(rig.clients[1].0).is_none(), "a backlog must not keep a dead client's session");
}

#[test]
fn lone_writes_do_not_starve_a_large_one() {
    let mut rig = Rig::new(2 * SHARE, Options { share_bytes: SHARE * WRITE_BYTES_MIN, ..Options::default() });
    rig.shard.clients.note_foreign_write(Instant(0));
    (1..2 * SHARE).for_each(|client| rig.write(client, 1));
    rig.request(0, OpCode::SET_DATA, 500_000);
    assert_eq!(rig.forwarded().last(), Some(&0));
}

#[test]
fn a_ping_overtakes_a_limited_backlog_and_is_answered_once() {
    let mut rig = rig();
    rig.limit(10);
    for _ in 0..2 {
        (0..40).for_each(|_| rig.request(0, OpCode::EXISTS, 1));
        rig.request(0, OpCode::PING, 0);
    }
    let pings = |rig: &Rig| {
        rig.clients[0].1.sent.borrow().windows(8).filter(|window| *window == b"\0\0\0\x10\xff\xff\xff\xfe").count()
    };
    rig.pass(Duration::from_secs(1));
    assert_eq!(pings(&rig), 2);
    rig.pass(Duration::from_secs(9));
    rig.request(0, OpCode::PING, 0);
    assert_eq!((pings(&rig), rig.responses(0)), (3, 83));
}

#[test]
fn the_wait_for_a_limit_is_not_the_latency_of_the_server() {
    let mut rig = rig();
    rig.limit(10);
    (0..30).for_each(|_| rig.request(0, OpCode::EXISTS, 1));
    rig.pass(Duration::from_secs(4));
    assert_eq!((rig.responses(0), rig.shard.connections[0].stats.latency_last_us), (30, 0));
}

impl Rig {
    /// Answers this many writes of the first client after `ms`. Returns how many more have started.
    fn commit_after(&mut self, ms: u64, writes: usize) -> usize {
        self.time.now.update(|now| now + Duration::from_millis(ms));
        self.grant_lease();
        self.shard.clients.note_foreign_write(self.time.now());
        (0..writes).for_each(|_| self.reply(0, ReplyKind::Answer(0..20)));
        self.forwarded().len()
    }
}

#[test]
fn the_shards_of_a_server_have_one_share_together() {
    for (shards, op) in [(1, OpCode::SET_DATA), (8, OpCode::SET_DATA), (8, OpCode::MULTI)] {
        let mut rigs = Rig::shards(shards, &[1, 2], &Options { share_bytes: 64 * 5005, ..Options::default() });
        let flood = |rig: &mut Rig| {
            (0..200).for_each(|_| rig.request(0, op, 5000));
            rig.forwarded().len()
        };
        let first: Vec<_> = rigs.iter_mut().map(flood).collect();
        assert_eq!(first[0], 64, "one connection can use all of it");
        for (rig, writes) in rigs.iter_mut().zip(first) {
            assert_eq!(rig.commit_after(0, writes), 64 / usize::from(shards));
        }
    }
}

#[test]
fn the_share_grows_with_the_distance() {
    for (shards, op) in [1, 8].into_iter().flat_map(|shards| [(shards, OpCode::SET_DATA), (shards, OpCode::MULTI)]) {
        for (ms, expected) in [(1, [3, 3, 3]), (400, [3, 12, 45])] {
            let rig = &mut Rig::shards(shards, &[1, 2], &Options::default())[0];
            (0..60).for_each(|_| rig.request(0, op, 100_000));
            let first = rig.forwarded().len();
            let second = rig.commit_after(ms, first);
            assert_eq!([first, second, rig.commit_after(ms, second)], expected);
        }
    }
}

#[test]
fn a_flood_on_a_full_link_shrinks_its_share_until_commits_are_fast_again() {
    let mut rig = rig();
    rig.write(0, 1);
    rig.commit_after(105, 1);
    rig.write(0, 1000);
    assert_eq!(rig.forwarded().len(), 1 + SHARE, "the link's capacity is still unknown");
    let mut writes = (0..3).fold(1 + SHARE, |writes, _| rig.commit_after(105, writes));
    assert_eq!(writes, 11 * SHARE);
    for _ in 0..50 {
        writes = rig.commit_after(500, writes);
        assert!(writes <= 1 + SHARE, "{writes}");
    }
    assert_eq!((0..6).fold(writes, |writes, _| rig.commit_after(105, writes)), 11 * SHARE);
}
