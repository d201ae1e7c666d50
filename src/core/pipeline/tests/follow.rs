//! Tests of a follower that applies the leader's records. For any requests, it must produce the same state, watch
//! events and responses as the leader.

use super::random::{Dice, assert_same_tree};
use super::*;
use crate::session::Mode;

const MONO: Instant = Instant(0);

/// Creates a follower's pipeline. Its tree has a different hash seed than the leader's tree.
fn follower(options: &Options) -> Pipeline {
    let tree = Tree::new(tree::Options { owners: options.owners(), hash_seed: 99, ..tree::Options::default() });
    let mut pipeline =
        Pipeline::new(options.clone(), tree, Sessions::new(2000, first_id(ServerId(2), NOW)), Zxid::ZERO);
    pipeline.join(member().expect("the member options are set"));
    pipeline
}

fn member() -> Option<MemberOptions> {
    Some(MemberOptions { server_id: ServerId(2), ..MemberOptions::default() })
}

fn sessions_of(pipeline: &Pipeline) -> Vec<(SessionId, i32)> {
    let mut sessions: Vec<(SessionId, i32)> = pipeline.sessions().iter().collect();
    sessions.sort_unstable();
    sessions
}

fn assert_same_changes(one: &[Change], other: &[Change]) {
    let shown = |change: &Change| {
        (change.event, change.path.clone(), change.zxid, change.acl.as_ref().map(|acl| acl.list.clone()), change.tables)
    };
    assert_eq!(one.iter().map(shown).collect::<Vec<_>>(), other.iter().map(shown).collect::<Vec<_>>());
}

fn record(header: TxnHeader, txn: Txn<'_>) -> Vec<u8> {
    let mut log = Vec::new();
    TxnRecord { header, txn, digest: None }.encode(&mut log);
    log
}

/// The record that created the bench's session.
fn first_record(bench: &Bench) -> Vec<u8> {
    let header = TxnHeader { session: bench.session, cxid: 0, zxid: Zxid(1), time: NOW, op: OpCode::CREATE_SESSION };
    record(header, Txn::CreateSession { timeout_ms: 10_000 })
}

#[derive(Default)]
struct Counts {
    requests: usize,
    answers: usize,
    refusals: usize,
    only_forwarded: usize,
}

/// Two servers, `bench` and `leader`, that receive the same requests by different routes. `bench` receives each request
/// directly from a client. `leader` receives it as a request that a learner has forwarded. Each server has a follower
/// that applies its log records: `of_bench` and `of_leader`.
struct Servers {
    bench: Bench,
    leader: Pipeline,
    of_bench: Pipeline,
    of_leader: Pipeline,
}

impl Servers {
    fn new(options: &Options) -> Self {
        let mut bench = Bench::with(options.clone());
        bench.authenticate("bob:secret");
        // Inside a multi, an ensemble member logs `create2` as `create`. Make `bench` a member, so that it logs the
        // same records as `leader`.
        bench.pipeline.ensemble = member();
        let (mut of_bench, mut leader, mut of_leader) = (follower(options), follower(options), follower(options));
        for pipeline in [&mut of_bench, &mut leader, &mut of_leader] {
            pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
        }
        leader.begin_epoch(Epoch(1), MONO);
        Self { bench, leader, of_bench, of_leader }
    }

    fn open_session(&mut self, owner: Owner) -> SessionId {
        let (mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        let mut sink = Sink { log: &mut log, reply: &mut reply, changes: &mut changes };
        let created = self.bench.pipeline.create_session(NOW, MONO, 5000, owner, &mut sink);
        let body = 5000_i32.to_be_bytes();
        let (op, xid, session) = (OpCode::CREATE_SESSION, Xid(0), created.session);
        let request = Request { session, xid, op, body: &body, identities: &[], owner };
        let mut led = Vec::new();
        let mut sink = Sink { log: &mut led, reply: &mut reply, changes: &mut changes };
        assert!(self.leader.process_forwarded(NOW, MONO, &request, &mut sink).logged);
        assert_eq!(led, log, "createSession");
        for pipeline in [&mut self.of_bench, &mut self.of_leader] {
            let followed = pipeline.follow(MONO, &log, &mut changes).expect("the record applies");
            assert_eq!(followed.created(), Some(created));
        }
        created.session
    }

    /// Sends the same request to both servers, `bench` and `leader`, and compares all results. Each server has its own
    /// follower, which applies that server's log record.
    fn send(&mut self, op: OpCode, body: &[u8], counts: &mut Counts) {
        let session = self.bench.session;
        let bound_of_bench;
        let (mut led, mut nothing, mut led_changes) = (Vec::new(), Vec::new(), Vec::new());
        let forwarded = {
            let request = Request {
                session,
                xid: Xid(self.bench.xid + 1),
                op,
                body,
                identities: &self.bench.identities,
                owner: self.bench.owner,
            };
            bound_of_bench = self.bench.pipeline.record_len_bound(&request);
            assert_eq!(self.leader.record_len_bound(&request), bound_of_bench);
            let mut sink = Sink { log: &mut led, reply: &mut nothing, changes: &mut led_changes };
            self.leader.process_forwarded(NOW, MONO, &request, &mut sink)
        };
        assert!(nothing.is_empty(), "the learner answers");
        assert_eq!(forwarded.logged, !led.is_empty());
        let is_write = !matches!(op, OpCode::SYNC | OpCode(55));
        assert_eq!(forwarded.logged, is_write, "{op}: every write ends in a transaction");
        assert!(led.len() <= bound_of_bench, "{op}: a record of {} bytes, not {bound_of_bench}", led.len());

        let is_live = self.bench.pipeline.sessions().is_live(session);
        let outcome = self.bench.send_bytes(op, body);
        let xid = Xid(self.bench.xid);
        let awaiting = Awaiting { session, xid, refused: None, shape: Shape::of(op, body) };
        assert_bound_is_tight(op, &outcome.log, bound_of_bench);
        if outcome.done.logged {
            assert_eq!(led, outcome.log, "{op}");
            assert_same_changes(&led_changes, &outcome.changes);
            let (mut changes, mut answer) = (Vec::new(), Vec::new());
            let followed = self.of_bench.follow(MONO, &outcome.log, &mut changes).expect("the record applies");
            assert!(followed.mismatch.is_none() && awaiting.is_for(&followed.header));
            let answered = answer_of(&followed, &awaiting, &mut answer);
            assert_eq!((answered.err, answered.close), (outcome.done.err, outcome.done.close), "{op}");
            assert_same_changes(&changes, &outcome.changes);
            let reply = (!answer.is_empty()).then(|| last_frame(&answer)).map(|(header, body)| (header, body.to_vec()));
            assert_eq!(reply, outcome.reply, "{op}");
            match outcome.reply {
                Some((header, _)) if header.err == ErrorCode::OK => counts.answers += 1,
                _ => counts.refusals += 1,
            }
        }
        if forwarded.logged {
            let (mut changes, mut answer) = (Vec::new(), Vec::new());
            let followed = self.of_leader.follow(MONO, &led, &mut changes).expect("the record applies");
            assert!(followed.mismatch.is_none() && awaiting.is_for(&followed.header));
            let answered = answer_of(&followed, &awaiting, &mut answer);
            if !outcome.done.logged {
                counts.only_forwarded += 1;
                assert!(is_live || op == OpCode::CLOSE_SESSION);
                assert_eq!(answered.err, outcome.done.err, "{op}");
                // Only the leader logged a record: an error transaction, which changes nothing but the zxid.
                self.of_bench.follow(MONO, &led, &mut changes).expect("the record applies");
                let header = TxnRecord::decode(&led).expect("a record").header;
                assert_eq!(header.op, OpCode::ERROR);
                self.bench.pipeline.tree.apply(&header, &Txn::Error { err: answered.err }, &mut changes);
                assert!(changes.is_empty());
            }
        }
        let digest = self.bench.pipeline.view().digest();
        for pipeline in [&self.of_bench, &self.leader, &self.of_leader] {
            assert_eq!(pipeline.view().digest(), digest);
        }
    }

    fn assert_same_state(&self) {
        for pipeline in [&self.of_bench, &self.leader, &self.of_leader] {
            assert_same_tree(self.bench.pipeline.view(), pipeline.view());
            assert_eq!(sessions_of(pipeline), sessions_of(&self.bench.pipeline));
            assert_eq!(pipeline.zxid(), self.leader.zxid());
            assert_eq!(pipeline.digest_mismatches(), 0);
        }
    }
}

fn assert_bound_is_tight(op: OpCode, record: &[u8], bound: usize) {
    assert!(record.len() <= bound);
    let ops = match TxnRecord::decode(record).map(|record| record.txn) {
        Err(_) | Ok(Txn::Error { .. }) => 0,
        Ok(Txn::Multi(subs)) if subs.iter().any(|sub| sub.op == OpCode::ERROR) => 0,
        Ok(Txn::Multi(subs)) => subs.len(),
        Ok(_) => 1,
    };
    // `bound` may exceed the record's length, because it reserves space for optional parts that this record may lack.
    // Those parts are a sequence number, a TTL, identities and duplicate ACL entries.
    let slack = bound - record.len();
    assert!(ops == 0 || slack <= 4 + 80 * ops, "{op}: the bound is {slack} bytes too large");
}

fn run(seed: u64, steps: usize, counts: &mut Counts) {
    let options = Options { extended_types: true, enforce_quota: seed.is_multiple_of(2), ..Options::default() };
    let mut dice = Dice::of_seed(seed);
    let mut servers = Servers::new(&options);
    let mut open = vec![(servers.bench.session, ONE)];
    let mut next_owner = 2;
    for _ in 0..steps {
        // The leader logs some requests that the reference server (`bench`) does not log. Copy the leader's zxid to the
        // reference server, so that the two stay in step.
        servers.bench.pipeline.zxid = servers.leader.zxid();
        if open.len() < 3 || dice.roll(100) == 0 {
            let owner = Owner(next_owner);
            next_owner += 1;
            open.push((servers.open_session(owner), owner));
            continue;
        }
        let (session, owner) = dice.pick(&open);
        (servers.bench.session, servers.bench.owner) = (session, if dice.roll(200) == 0 { Owner(0) } else { owner });
        let (op, body) = dice.request();
        if read::is_read(op) {
            continue;
        }
        counts.requests += 1;
        servers.send(op, &body, counts);
        if op == OpCode::CLOSE_SESSION {
            open.retain(|(id, _)| *id != session);
        }
    }
    servers.assert_same_state();
}

#[test]
fn a_follower_has_the_same_state_and_responses_as_the_leader() {
    let mut counts = Counts::default();
    for seed in 1..=24 {
        run(seed, 1500, &mut counts);
    }
    assert!(counts.requests > 25_000, "{} requests", counts.requests);
    assert!(counts.answers > 5000 && counts.refusals > 5000, "{} and {}", counts.answers, counts.refusals);
    assert!(counts.only_forwarded > 500, "{} requests that only a learner waits for", counts.only_forwarded);
}

#[test]
fn an_undecodable_or_out_of_order_record_changes_nothing() {
    let mut bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    let mut changes = Vec::new();
    pipeline.follow(MONO, &first_record(&bench), &mut changes).expect("the record applies");
    let outcome = bench.create("/a", 0);
    let before = pipeline.view().digest();
    for cut in [0, 10, 32, 40] {
        let error = pipeline.follow(MONO, &outcome.log[..cut], &mut changes).expect_err("cut off");
        assert!(matches!(error, FollowError::Undecodable { error: DecodeError::UnexpectedEnd, .. }), "{error}");
    }
    let mut strange = outcome.log.clone();
    strange[28..32].copy_from_slice(&77_i32.to_be_bytes());
    let error = pipeline.follow(MONO, &strange, &mut changes).expect_err("no such transaction");
    assert_eq!(error, FollowError::Undecodable { zxid: Zxid(2), error: DecodeError::BadType(77) });
    assert_eq!((pipeline.zxid(), pipeline.view().digest(), changes.len()), (Zxid(1), before, 0));

    pipeline.follow(MONO, &outcome.log, &mut changes).expect("the complete record applies");
    let error = pipeline.follow(MONO, &outcome.log, &mut changes).expect_err("a second time");
    assert_eq!(error, FollowError::OutOfOrder { zxid: Zxid(2), last: Zxid(2) });
    assert_eq!(pipeline.view().digest(), bench.pipeline.view().digest());
}

#[test]
fn an_apache_leaders_marshalling_error_without_a_new_zxid_is_accepted() {
    let bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    let header = TxnHeader { session: bench.session, cxid: 7, zxid: Zxid(1), time: NOW, op: OpCode::ERROR };
    let record = record(header, Txn::Error { err: ErrorCode::MARSHALLING_ERROR });
    let followed = pipeline.follow(MONO, &record, &mut Vec::new()).expect("an error without a zxid of its own");
    let (awaiting, mut out) =
        (Awaiting { session: bench.session, xid: Xid(7), refused: None, shape: Shape::PLAIN }, Vec::new());
    assert!(awaiting.is_for(&followed.header));
    assert_eq!(answer_of(&followed, &awaiting, &mut out).err, ErrorCode::MARSHALLING_ERROR);
    assert_eq!(pipeline.zxid(), Zxid(1));
}

/// An Apache leader's snapshot may include effects of transactions after its zxid. Digest mismatches are ignored until
/// those transactions have been applied.
#[test]
fn digests_are_not_compared_while_the_state_is_fuzzy() {
    let mut bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    // Make the digests differ: the follower does not receive this record.
    bench.create("/missing", 0);
    pipeline.begin_fuzzy();
    let is_ok = |pipeline: &mut Pipeline, log: &[u8]| {
        pipeline.follow(MONO, log, &mut Vec::new()).expect("the record applies").mismatch.is_none()
    };
    assert!(is_ok(&mut pipeline, &bench.create("/a", 0).log));
    assert_eq!(pipeline.digest_mismatches(), 0);
    pipeline.end_fuzzy();
    assert!(!is_ok(&mut pipeline, &bench.create("/b", 0).log));
    assert_eq!(pipeline.digest_mismatches(), 1);
}

/// ZOOKEEPER-2846: a follower detects a diverged state at the next record that has a digest.
#[test]
fn zookeeper_2846_data_tree_compare_digest() {
    let mut bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    let mut follow = |log: &[u8]| {
        let followed = pipeline.follow(MONO, log, &mut Vec::new()).expect("the record applies");
        (followed.mismatch, pipeline.digest_mismatches())
    };
    let len_of_digest = TxnDigest::LEN;
    // The follower's tree diverges here: its "/a" has different data than the leader's.
    let log = bench.create("/a", 0).log;
    let mut other = log.clone();
    let at = log.windows(4).position(|window| window == b"data").expect("its data");
    other[at] = b'D';
    let expected = bench.pipeline.view().digest();
    let (mismatch, count) = follow(&other);
    assert_eq!(count, 1);
    let mismatch = mismatch.expect("the first mismatch is reported");
    assert_eq!((mismatch.zxid, mismatch.expected), (bench.pipeline.zxid(), expected));
    assert_ne!(mismatch.actual, expected);
    assert!(matches!(follow(&bench.create("/b", 0).log), (Some(_), 2)));
    // No digest is compared if the record is an error transaction, or if its digest version is unknown.
    assert_eq!(follow(&bench.create("/b", 0).log), (None, 2));
    let mut log = bench.create("/c", 0).log;
    let at = log.len() - len_of_digest;
    log[at..at + 4].copy_from_slice(&3_i32.to_be_bytes());
    assert_eq!(follow(&log), (None, 2));
    assert_eq!(follow(&bench.set_data("/a", b"data", -1).log), (None, 2));
    let mut log = bench.create("/d", 0).log;
    let at = log.len() - 1;
    log[at] ^= 1;
    assert!(matches!(follow(&log), (Some(_), 3)));
}

#[test]
fn digests_are_not_compared_when_disabled() {
    let options = Options::default();
    let tree = tree::Options { owners: options.owners(), digest_enabled: false, ..tree::Options::default() };
    let sessions = Sessions::new(2000, SessionId(1));
    let mut pipeline = Pipeline::new(options, Tree::new(tree), sessions, Zxid::ZERO);
    pipeline.join(MemberOptions::default());
    let mut bench = Bench::new();
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    assert!(pipeline.follow(MONO, &bench.create("/a", 0).log, &mut Vec::new()).expect("a record").mismatch.is_none());
}

#[test]
fn applying_close_session_reports_the_connection_to_close() {
    let mut bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    assert_eq!(pipeline.sessions().owner(bench.session), None, "the client is connected to another server");
    assert_eq!(
        pipeline.revalidated(MONO, bench.session, 10_000, TWO, true),
        Reopened::Ok { timeout_ms: 10_000, previous_owner: None }
    );
    let three = Owner(3);
    assert_eq!(
        pipeline.revalidated(MONO, bench.session, 10_000, three, true),
        Reopened::Ok { timeout_ms: 10_000, previous_owner: Some(TWO) }
    );
    let outcome = bench.send_bytes(OpCode::CLOSE_SESSION, &[]);
    let followed = pipeline.follow(MONO, &outcome.log, &mut Vec::new()).expect("the record applies");
    assert_eq!(followed.closed, Some(three));
    assert!(pipeline.sessions().is_empty());
}

#[test]
fn apaches_close_session_record_with_a_digest_but_no_path_list_is_decoded() {
    let mut bench = Bench::new();
    bench.create("/e", 1);
    let header = TxnHeader { session: bench.session, cxid: 2, zxid: Zxid(3), time: NOW, op: OpCode::CLOSE_SESSION };
    let mut log = record(header, Txn::CloseSession { paths: None });
    let digest = TxnDigest { version: TxnDigest::VERSION, tree: 0x1234_5678_9abc };
    log.put_i32(digest.version);
    log.put_i64(digest.tree.cast_signed());
    let decoded = TxnRecord::decode(&log).expect("Apache's leader writes this");
    assert_eq!(decoded, TxnRecord { header, txn: Txn::CloseSession { paths: None }, digest: Some(digest) });
    let mut pipeline = follower(&Options::default());
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    pipeline.follow(MONO, &log, &mut Vec::new()).expect("the record applies");
    assert!(pipeline.sessions().is_empty());
}

#[test]
fn learners_report_touched_sessions_and_never_expire_them() {
    let mut bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    assert_eq!(pipeline.sessions().mode(), Mode::Learner);
    pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
    assert_eq!(pipeline.take_touched(), [(bench.session, 10_000)], "a new session counts as touched");
    assert_eq!(pipeline.take_touched(), []);
    assert_eq!([5, 6].map(|at| pipeline.touch(bench.session, ONE, Instant(at))), [Ok(()); 2]);
    assert_eq!(pipeline.touch(SessionId(77), ONE, Instant(5)), Err(SessionError::Unknown));
    pipeline.revalidated(Instant(7), bench.session, 6000, TWO, true);
    assert_eq!(pipeline.take_touched(), [(bench.session, 6000)], "reported once, with the latest timeout");
    assert_eq!(pipeline.sessions().next_expiry(), None);
    assert_eq!(pipeline.sessions_mut().expire(Instant(u64::MAX / 2)), []);
    // `take_touched` omits a session that was touched and then closed.
    assert_eq!(pipeline.touch(bench.session, ONE, Instant(8)), Err(SessionError::Moved));
    assert_eq!(pipeline.touch(bench.session, TWO, Instant(8)), Ok(()));
    let log = bench.send_bytes(OpCode::CLOSE_SESSION, &[]).log;
    pipeline.follow(MONO, &log, &mut Vec::new()).expect("the record applies");
    assert_eq!(pipeline.take_touched(), []);
}

#[test]
#[should_panic(expected = "a leader must not apply")]
fn applying_a_record_as_a_follower_panics_on_a_leader() {
    let bench = Bench::new();
    let mut pipeline = follower(&Options::default());
    pipeline.begin_epoch(Epoch(1), MONO);
    let _ = pipeline.follow(MONO, &first_record(&bench), &mut Vec::new());
}

#[test]
fn corrupted_records_are_rejected_or_applied_without_a_panic() {
    let options = Options { extended_types: true, ..Options::default() };
    let (mut read, mut refused) = (0, 0);
    for seed in 1..=40 {
        let mut dice = Dice::of_seed(seed);
        let mut bench = Bench::with(options.clone());
        let mut pipeline = follower(&options);
        pipeline.follow(MONO, &first_record(&bench), &mut Vec::new()).expect("the record applies");
        for _ in 0..300 {
            let (op, body) = dice.request();
            if read::is_read(op) || op == OpCode::CLOSE_SESSION {
                continue;
            }
            let mut log = bench.send_bytes(op, &body).log;
            for _ in 0..dice.roll(3) {
                // Do not corrupt the zxid (bytes 12 to 19). After a zxid far in the future, every later record would be
                // out of order.
                let at =
                    dice.pick(&[0, 8, 18, 19, 20, 28, 31]).max(dice.roll(1 + log.len() as u64 * 2) % (1 + log.len()));
                if let Some(byte) = log.get_mut(at).filter(|_| !(12..20).contains(&at)) {
                    *byte ^= 1 << dice.roll(8);
                }
            }
            if log.is_empty() {
                continue;
            }
            let before = pipeline.zxid();
            match pipeline.follow(MONO, &log, &mut Vec::new()) {
                Ok(followed) => {
                    read += 1;
                    let awaiting = Awaiting { session: bench.session, xid: Xid(1), refused: None, shape: Shape::PLAIN };
                    let mut out = Vec::new();
                    let answered = answer_of(&followed, &awaiting, &mut out);
                    assert_eq!(out.is_empty(), answered.err == ErrorCode::SESSION_MOVED);
                }
                Err(_) => {
                    refused += 1;
                    assert_eq!(pipeline.zxid(), before);
                }
            }
        }
    }
    assert!(read > 1000 && refused > 1000, "{read} read, {refused} refused");
}
