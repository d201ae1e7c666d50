//! Tests of local sessions, of clients connected to a learner, and of read-only servers. The corresponding Apache
//! classes are `UpgradeableSessionTracker`, `QuorumZooKeeperServer` and `ReadOnlyRequestProcessor`.

use super::*;
use crate::session::password;

const MONO: Instant = Instant(0);
const LEARNERS: MemberOptions =
    MemberOptions { server_id: ServerId(1), local_sessions: true, local_sessions_upgrading: true };

/// Creates a server with local sessions enabled, and opens a local session on it.
fn local(ensemble: MemberOptions, leads: bool) -> Bench {
    let mut bench = Bench::new();
    bench.pipeline.join(ensemble);
    if leads {
        bench.pipeline.begin_epoch(Epoch(1), MONO);
    }
    assert!(bench.pipeline.creates_local_sessions());
    let created = bench.pipeline.create_local_session(MONO, 10_000, ONE);
    assert_eq!((created.timeout_ms, created.password), (10_000, password(created.session)));
    bench.session = created.session;
    bench
}

fn body_of(op: OpCode, path: &str, flags: i32) -> Vec<u8> {
    let mut body = Vec::new();
    let request = CreateRequest { path: path.into(), data: None, acl: AclList::OPEN, flags, ttl_ms: -1 };
    request.encode(op, &mut body);
    body
}

fn route(bench: &mut Bench, op: OpCode, body: &[u8]) -> (Route, Vec<u8>) {
    let (session, identities, owner) = (bench.session, &bench.identities, bench.owner);
    let request = Request { session, xid: Xid(9), op, body, identities, owner };
    let mut reply = Vec::new();
    let route = bench.pipeline.route(&request, &mut reply);
    (route, reply)
}

const PLAINLY: Route = Route::Forward { upgrade_ms: None, refused: None };

#[test]
fn local_sessions_live_and_end_without_a_transaction() {
    let mut bench = local(LEARNERS, true);
    let (session, zxid) = (bench.session, bench.pipeline.zxid());
    assert!(bench.pipeline.is_local(session) && !bench.pipeline.sessions().is_live(session));
    assert_eq!(bench.pipeline.sessions().len(), 1, "only the other session is global");
    assert_eq!(
        bench.pipeline.reopen_session(MONO, session, &password(session), 5000, TWO),
        Reopened::Ok { timeout_ms: 5000, previous_owner: Some(ONE) }
    );
    assert_eq!(bench.pipeline.touch(session, ONE, Instant(9_000_000)), Err(SessionError::Moved));
    assert_eq!(bench.pipeline.touch(session, TWO, Instant(4_000_000)), Ok(()));
    assert_eq!(bench.pipeline.expire_local(Instant(8_000_000)), []);
    assert_eq!(bench.pipeline.expire_local(Instant(10_000_000)), [(session, Some(TWO))]);
    assert!(!bench.pipeline.is_local(session));
    assert_eq!(bench.pipeline.touch(session, TWO, Instant(11_000_000)), Err(SessionError::Unknown));
    bench.session = bench.pipeline.create_local_session(MONO, 10_000, ONE).session;
    let outcome = bench.send_bytes(OpCode::CLOSE_SESSION, &[]);
    assert_eq!(outcome.err(), ErrorCode::OK);
    assert!(outcome.done.close && !outcome.done.logged);
    assert_eq!(outcome.done.ended, Some(ONE));
    assert_eq!(bench.create("/late", 0).err(), ErrorCode::SESSION_EXPIRED);
    assert_eq!(bench.pipeline.zxid(), zxid);
}

#[test]
fn local_sessions_may_write_persistent_znodes() {
    let mut bench = local(LEARNERS, true);
    assert_eq!(bench.create("/a", 0).err(), ErrorCode::OK);
    assert_eq!(bench.set_data("/a", b"x", -1).err(), ErrorCode::OK);
    bench.owner = TWO;
    assert!(bench.create("/b", 0).reply.is_none(), "another connection owns the session");
}

#[test]
fn a_leader_upgrades_a_local_session_before_an_ephemeral_create() {
    let mut bench = local(LEARNERS, true);
    let session = bench.session;
    let ephemeral = body_of(OpCode::CREATE2, "/e", 3);
    assert_eq!(bench.pipeline.upgrade_for(session, OpCode::CREATE2, &ephemeral), Upgrade::Needed);
    let plain = body_of(OpCode::CREATE, "/e", 2);
    assert_eq!(bench.pipeline.upgrade_for(session, OpCode::CREATE, &plain), Upgrade::NotNeeded);
    let (mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new());
    let mut sink = Sink { log: &mut log, reply: &mut reply, changes: &mut changes };
    let done = bench.pipeline.upgrade(NOW, MONO, session, &mut sink);
    assert!(done.logged && reply.is_empty());
    let record = TxnRecord::decode(&log).expect("a record");
    assert_eq!((record.header.session, record.header.cxid), (session, 0));
    assert_eq!(record.txn, Txn::CreateSession { timeout_ms: 10_000 });
    assert!(!bench.pipeline.is_local(session) && bench.pipeline.sessions().is_live(session));
    assert_eq!(bench.pipeline.sessions().owner(session), Some(ONE));
    assert_eq!(bench.pipeline.upgrade_for(session, OpCode::CREATE2, &ephemeral), Upgrade::NotNeeded);
    assert_eq!(bench.send_bytes(OpCode::CREATE2, &ephemeral).err(), ErrorCode::OK);
}

/// The exception under S8 in the protocol guide, and its remedy. The leader takes a session that it does not know for
/// another member's local one.
#[test]
fn only_a_check_of_the_lock_stops_a_write_that_arrives_after_its_session_has_closed() {
    let mut bench = Bench::new();
    bench.create("/data", 0);
    bench.create("/lock", 1);
    let session = bench.session;
    bench.send_bytes(OpCode::CLOSE_SESSION, &[]);
    bench.pipeline.join(MemberOptions { server_id: ServerId(2), ..LEARNERS });
    bench.pipeline.begin_epoch(Epoch(1), MONO);
    let write = MultiOp::SetData(SetDataRequest { path: "/data".into(), data: Some(b"late"), version: -1 });
    let check = MultiOp::Check(PathVersionRequest { path: "/lock".into(), version: -1 });
    for (ops, versions) in [(vec![check, write.clone()], 0), (vec![write], 1)] {
        let (mut body, mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        encode_multi(&ops, &mut body);
        let request =
            Request { session, xid: Xid(9), op: OpCode::MULTI, body: &body, identities: &[], owner: Owner::learner(7) };
        let mut sink = Sink { log: &mut log, reply: &mut reply, changes: &mut changes };
        bench.pipeline.process_forwarded(NOW, MONO, &request, &mut sink);
        assert_eq!(bench.pipeline.view().znode("/data").expect("it exists").stat().version, versions);
    }
}

/// The next leader may commit the upgrade and end the session. A snapshot would then show no trace of the session.
#[test]
fn a_session_is_not_local_again_after_its_upgrade_has_begun() {
    let mut bench = local(LEARNERS, true);
    let session = bench.session;
    let version = bench.pipeline.create_version();
    let (mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new());
    let mut sink = Sink { log: &mut log, reply: &mut reply, changes: &mut changes };
    bench.pipeline.upgrade(NOW, MONO, session, &mut sink);
    bench.pipeline.rewind(&version);
    assert!(!bench.pipeline.is_local(session) && !bench.pipeline.sessions().is_live(session));
    // This server rolled back the session upgrade. However, the next leader had received the upgrade transaction and
    // now commits it.
    bench.pipeline.follow(MONO, &log, &mut changes).expect("the record applies");
    assert!(!bench.pipeline.is_local(session) && bench.pipeline.sessions().is_live(session));
}

#[test]
fn ephemeral_on_local_session() {
    let ensemble = MemberOptions { local_sessions_upgrading: false, ..LEARNERS };
    let mut bench = local(ensemble, true);
    let err = ErrorCode::EPHEMERAL_ON_LOCAL_SESSION;
    let body = body_of(OpCode::CREATE, "/e", 1);
    assert_eq!(bench.pipeline.upgrade_for(bench.session, OpCode::CREATE, &body), Upgrade::Refused(err));
    let outcome = bench.send_bytes(OpCode::CREATE, &body);
    assert_eq!((outcome.err(), outcome.record().txn), (err, Txn::Error { err }));
    // The TTL of 5 is invalid too, but the error stays the same, because Apache checks the create mode first.
    let outcome = bench.create_as(OpCode::CREATE, "/e", 1, 5, AclList::OPEN);
    assert_eq!(outcome.err(), err);
    let request = |flags| CreateRequest { path: "/e".into(), data: None, acl: AclList::OPEN, flags, ttl_ms: -1 };
    let ops = [MultiOp::Create(OpCode::CREATE, request(2)), MultiOp::Create(OpCode::CREATE, request(1))];
    let outcome = bench.multi(&ops);
    let Txn::Multi(subs) = outcome.record().txn else { panic!("a multi") };
    assert_eq!(subs[1].txn, Txn::Error { err });

    // On a learner, the client must get the same error. The leader does not know the learner's local sessions, so it
    // would answer "session expired". The learner therefore chooses the error itself, although it still forwards the
    // request.
    let mut learner = local(ensemble, false);
    let (to, reply) = route(&mut learner, OpCode::CREATE, &body);
    assert_eq!(to, Route::Forward { upgrade_ms: None, refused: Some(err) });
    assert!(reply.is_empty());
    let session = SessionId(learner.session.0 | 0x0200_0000_0000_0000);
    let (mut log, mut changes) = (Vec::new(), Vec::new());
    let owner = Owner::learner(1);
    let forwarded = Request { session, xid: Xid(9), op: OpCode::CREATE, body: &body, identities: &[], owner };
    let mut sink = Sink { log: &mut log, reply: &mut Vec::new(), changes: &mut changes };
    let done = bench.pipeline.process_forwarded(NOW, MONO, &forwarded, &mut sink);
    assert_eq!(done.err, ErrorCode::SESSION_EXPIRED);
    let followed = learner.pipeline.follow(MONO, &log, &mut changes).expect("the record applies");
    let (awaiting, mut out) = (Awaiting { session, xid: Xid(9), refused: Some(err), shape: Shape::PLAIN }, Vec::new());
    assert_eq!(answer_of(&followed, &awaiting, &mut out), Answered { err, close: false });
    assert_eq!(last_frame(&out).0, ReplyHeader { xid: Xid(9), zxid: done.zxid, err });
    // The leader does not know a learner's local session, but still lets that session create persistent znodes.
    let plain = body_of(OpCode::CREATE, "/plain", 0);
    let forwarded = Request { op: OpCode::CREATE, body: &plain, ..forwarded };
    let mut sink = Sink { log: &mut log, reply: &mut Vec::new(), changes: &mut changes };
    assert_eq!(bench.pipeline.process_forwarded(NOW, MONO, &forwarded, &mut sink).err, ErrorCode::OK);
    // The leader reports an unknown session as expired if the session id is in the leader's own id range.
    let own = Request { session: SessionId(bench.session.0 + 99), ..forwarded };
    assert_eq!(bench.pipeline.process_forwarded(NOW, MONO, &own, &mut sink).err, ErrorCode::SESSION_EXPIRED);
}

#[test]
fn zookeeper_2725_a_multi_with_an_ephemeral_upgrades() {
    let bench = local(LEARNERS, true);
    let create = |flags| {
        let request = CreateRequest { path: "/e".into(), data: None, acl: AclList::OPEN, flags, ttl_ms: -1 };
        MultiOp::Create(OpCode::CREATE2, request)
    };
    let check = MultiOp::Check(PathVersionRequest { path: "/".into(), version: -1 });
    let upgrade = |ops: &[MultiOp<'_>], cut: usize| {
        let mut body = Vec::new();
        encode_multi(ops, &mut body);
        body.truncate(body.len() - cut);
        bench.pipeline.upgrade_for(bench.session, OpCode::MULTI, &body)
    };
    assert_eq!(upgrade(&[check.clone(), create(0), create(3)], 0), Upgrade::Needed);
    assert_eq!(upgrade(&[check.clone(), create(0), create(4)], 0), Upgrade::NotNeeded);
    assert_eq!(upgrade(&[check, create(1)], 3), Upgrade::NotNeeded, "the leader rejects it as malformed");
}

#[test]
fn a_learner_upgrades_a_local_session_through_the_leader() {
    let mut bench = local(LEARNERS, false);
    let session = bench.session;
    let body = body_of(OpCode::CREATE, "/e", 1);
    assert_eq!(route(&mut bench, OpCode::CREATE, &body).0, Route::Forward { upgrade_ms: Some(10_000), refused: None });
    assert_eq!(route(&mut bench, OpCode::CREATE, &body).0, PLAINLY, "the upgrade is requested only once");
    assert!(!bench.pipeline.is_local(session));
    assert_eq!(bench.pipeline.touch(session, TWO, MONO), Err(SessionError::Moved));
    assert_eq!(bench.pipeline.touch(session, ONE, MONO), Ok(()), "a session can be touched during its upgrade");
    assert_eq!(bench.pipeline.take_touched(), [(session, 10_000)]);
    let mut log = Vec::new();
    let header = TxnHeader { session, cxid: 0, zxid: Zxid(2), time: NOW, op: OpCode::CREATE_SESSION };
    TxnRecord { header, txn: Txn::CreateSession { timeout_ms: 10_000 }, digest: None }.encode(&mut log);
    bench.pipeline.follow(MONO, &log, &mut Vec::new()).expect("the record applies");
    assert_eq!(bench.pipeline.sessions().owner(session), Some(ONE));
    assert_eq!(bench.pipeline.take_touched(), [(session, 10_000)]);
}

#[test]
fn a_learner_forwards_writes_but_answers_invalid_requests_and_local_closes_itself() {
    let mut bench = local(LEARNERS, false);
    for op in [
        OpCode::CREATE_TTL,
        OpCode::CREATE_CONTAINER,
        OpCode::DELETE,
        OpCode::SET_DATA,
        OpCode::SET_ACL,
        OpCode::RECONFIG,
        OpCode::SYNC,
        OpCode::MULTI,
    ] {
        assert_eq!(route(&mut bench, op, &[]).0, PLAINLY, "{op}");
    }
    for op in [OpCode::CHECK, OpCode::DELETE_CONTAINER, OpCode::CREATE_SESSION, OpCode(77)] {
        let (to, reply) = route(&mut bench, op, &[]);
        assert!(matches!(to, Route::Answered(Done { close: true, logged: false, .. })), "{op}: {to:?}");
        let err = ErrorCode::UNIMPLEMENTED;
        assert_eq!(last_frame(&reply).0, ReplyHeader { xid: Xid(9), zxid: Zxid(-1), err });
    }
    let (to, reply) = route(&mut bench, OpCode::CLOSE_SESSION, &[]);
    assert!(matches!(to, Route::Answered(Done { close: true, logged: false, err: ErrorCode::OK, .. })));
    assert_eq!(last_frame(&reply).0.err, ErrorCode::OK);
    assert_eq!(route(&mut bench, OpCode::CLOSE_SESSION, &[]).0, PLAINLY, "the session is not local");
}

#[test]
fn a_learners_client_gets_its_session_from_the_leader() {
    let mut bench = Bench::new();
    bench.pipeline.join(MemberOptions::default());
    assert!(!bench.pipeline.creates_local_sessions());
    let (session, timeout_ms) = bench.pipeline.prepare_session(1, TWO);
    assert_eq!((timeout_ms, session.0 >> 56), (4000, 1));
    assert!(!bench.pipeline.sessions().is_live(session), "the session is not live before the commit");
    let mut log = Vec::new();
    let header = TxnHeader { session, cxid: 0, zxid: Zxid(2), time: NOW, op: OpCode::CREATE_SESSION };
    TxnRecord { header, txn: Txn::CreateSession { timeout_ms }, digest: None }.encode(&mut log);
    let followed = bench.pipeline.follow(MONO, &log, &mut Vec::new()).expect("the record applies");
    let created = Created { session, password: password(session), timeout_ms, zxid: Zxid(2) };
    assert_eq!(followed.created(), Some(created));
    assert_eq!(bench.pipeline.sessions().owner(session), Some(TWO));
}

#[test]
fn a_learner_revalidates_resumed_global_sessions_with_the_leader() {
    let mut bench = local(LEARNERS, false);
    let (local, global) = (bench.session, SessionId(0x77));
    let mut reopen = |session, password: &[u8]| bench.pipeline.reopen_as_learner(MONO, session, password, 1, TWO);
    assert_eq!(reopen(global, &[0; 16]), LearnerReopened::Here(Reopened::Refused));
    assert_eq!(reopen(global, &password(global)), LearnerReopened::AskLeader { timeout_ms: 4000 });
    let here = Reopened::Ok { timeout_ms: 4000, previous_owner: Some(ONE) };
    assert_eq!(reopen(local, &password(local)), LearnerReopened::Here(here));
    assert_eq!(bench.pipeline.revalidated(MONO, global, 4000, TWO, false), Reopened::Refused);
    assert_eq!(bench.pipeline.touch(global, TWO, MONO), Err(SessionError::Unknown));
    // The leader knows the session, but this server has not applied its createSession yet.
    let ok = |previous_owner| Reopened::Ok { timeout_ms: 4000, previous_owner };
    assert_eq!(bench.pipeline.revalidated(MONO, global, 4000, ONE, true), ok(None));
    assert_eq!(bench.pipeline.revalidated(MONO, global, 4000, TWO, true), ok(Some(ONE)));
    assert_eq!(bench.pipeline.take_touched(), [(global, 4000)]);
    let mut log = Vec::new();
    let header = TxnHeader { session: global, cxid: 0, zxid: Zxid(2), time: NOW, op: OpCode::CREATE_SESSION };
    TxnRecord { header, txn: Txn::CreateSession { timeout_ms: 6000 }, digest: None }.encode(&mut log);
    bench.pipeline.follow(MONO, &log, &mut Vec::new()).expect("the record applies");
    assert_eq!(bench.pipeline.sessions().owner(global), Some(TWO));
}

#[test]
fn read_only_request_processor() {
    let mut bench = Bench::new();
    let global = bench.session;
    bench.pipeline.join(MemberOptions { server_id: ServerId(1), ..MemberOptions::default() });
    let created = bench.pipeline.create_local_session(MONO, 10_000, ONE);
    bench.session = created.session;
    let mut ask = |session, op| {
        let request = Request { session, xid: Xid(9), op, body: &[], identities: &[], owner: ONE };
        let mut reply = Vec::new();
        let done = bench.pipeline.process_read_only(&request, &mut reply);
        assert!(!done.logged);
        (last_frame(&reply).0.err, done.close)
    };
    for op in [
        OpCode::SYNC,
        OpCode::CREATE,
        OpCode::CREATE2,
        OpCode::CREATE_TTL,
        OpCode::CREATE_CONTAINER,
        OpCode::DELETE,
        OpCode::DELETE_CONTAINER,
        OpCode::SET_DATA,
        OpCode::SET_ACL,
        OpCode::RECONFIG,
        OpCode::MULTI,
    ] {
        assert_eq!(ask(created.session, op), (ErrorCode::NOT_READ_ONLY, false), "{op}");
    }
    assert_eq!(ErrorCode::NOT_READ_ONLY.0, -119);
    assert_eq!(ask(created.session, OpCode(77)), (ErrorCode::UNIMPLEMENTED, true));
    assert_eq!(ask(global, OpCode::CLOSE_SESSION), (ErrorCode::NOT_READ_ONLY, false));
    assert_eq!(ask(created.session, OpCode::CLOSE_SESSION), (ErrorCode::OK, true));

    let own = bench.pipeline.create_local_session(MONO, 10_000, ONE).session;
    let mut reopen = |session, password: &[u8]| bench.pipeline.reopen_read_only(MONO, session, password, 10_000, TWO);
    assert_eq!(reopen(global, &password(global)), ReadOnlyReopened::Close);
    assert_eq!(reopen(SessionId(7), &password(SessionId(7))), ReadOnlyReopened::Here(Reopened::Refused));
    assert_eq!(reopen(own, &[0; 16]), ReadOnlyReopened::Here(Reopened::Refused));
    let ok = Reopened::Ok { timeout_ms: 10_000, previous_owner: Some(ONE) };
    assert_eq!(reopen(own, &password(own)), ReadOnlyReopened::Here(ok));
}
