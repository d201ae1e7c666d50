//! Tests of session passwords that are derived from a key, and of the transactions that change the key.

use super::*;
use crate::session::password as apaches;
use crate::wire::connect::Password;
use crate::wire::session_key::{KeyUse, Secret};

const MONO: Instant = Instant(0);
const LINK: Owner = Owner::learner(3);
const SECRET: Secret = [5; 16];

/// Creates a test bench that uses session keys. Its initial session is opened before the keys are enabled, and so does
/// not use them.
fn keyed() -> Bench {
    let mut bench = Bench::new();
    bench.pipeline.use_session_keys(SECRET);
    bench
}

fn member(server: i64, secret: Secret) -> Bench {
    let mut bench = Bench::new();
    bench.pipeline.use_session_keys(secret);
    bench.pipeline.join(MemberOptions { server_id: ServerId(server), ..MemberOptions::default() });
    bench
}

fn leader() -> Bench {
    let mut bench = member(1, SECRET);
    bench.pipeline.begin_epoch(Epoch(1), MONO);
    bench
}

fn logged<T>(bench: &mut Bench, act: impl FnOnce(&mut Pipeline, &mut Sink<'_>) -> T) -> (T, Vec<u8>) {
    let (mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new());
    let done = act(&mut bench.pipeline, &mut Sink { log: &mut log, reply: &mut reply, changes: &mut changes });
    (done, log)
}

fn create(bench: &mut Bench) -> (Created, Vec<u8>) {
    logged(bench, |pipeline, sink| pipeline.create_session(NOW, MONO, 10_000, ONE, sink))
}

fn reopens(bench: &mut Bench, session: SessionId, password: &Password) -> bool {
    bench.pipeline.reopen_session(MONO, session, password, 10_000, TWO) != Reopened::Refused
}

fn follow(bench: &mut Bench, record: &[u8]) -> bool {
    bench.pipeline.follow(MONO, record, &mut Vec::new()).expect("the record applies").withdraws_key
}

#[test]
fn a_standalone_server_protects_new_sessions_and_keeps_older_ones() {
    let mut bench = keyed();
    let older = bench.session;
    let (Created { session, password, zxid, .. }, record) = create(&mut bench);
    assert_eq!(zxid, Zxid(2), "the key takes no zxid of its own");
    assert!(record.len() <= bench.pipeline.create_len_bound());
    assert!(!reopens(&mut bench, session, &apaches(session)));
    assert!(reopens(&mut bench, session, &password));
    assert!(reopens(&mut bench, older, &apaches(older)), "an upgrade ends no session");
    // The key for session passwords is logged only once, in the record that creates the first session. A server that
    // replays this record gets the key back.
    let (next, later) = create(&mut bench);
    assert_eq!((next.session.0, later.len() < record.len()), (session.0 + 1, true));
    let mut replayed = Bench::new();
    follow(&mut replayed, &record);
    replayed.pipeline.use_session_keys([9; 16]);
    assert_eq!(replayed.pipeline.password_of(session), password);
}

#[test]
fn a_server_that_uses_apaches_passwords_accepts_both() {
    let mut bench = keyed();
    let (Created { session, password, .. }, record) = create(&mut bench);
    let mut apache_like = Bench::new();
    follow(&mut apache_like, &record);
    assert_eq!(apache_like.pipeline.password_of(session), apaches(session));
    assert!(reopens(&mut apache_like, session, &password) && reopens(&mut apache_like, session, &apaches(session)));
    let created = create(&mut apache_like).0;
    assert_eq!(created.password, apaches(created.session));
}

#[test]
fn members_use_the_leaders_key_and_withdraw_it_together() {
    let (mut leader, mut learner) = (leader(), member(2, [8; 16]));
    let (before, record) = create(&mut leader);
    assert_eq!(before.password, apaches(before.session), "no key is in use yet");
    follow(&mut learner, &record);
    assert_eq!(learner.pipeline.key_use(), KeyUse::Unused);
    let (done, record) = logged(&mut leader, |pipeline, sink| pipeline.activate_key(NOW, sink));
    assert!(done.logged && record.len() <= leader.pipeline.create_len_bound());
    assert!(!follow(&mut learner, &record));

    // The learner chooses an id, and the leader creates the session.
    let (session, timeout_ms) = learner.pipeline.prepare_session(10_000, ONE);
    let body = timeout_ms.to_be_bytes();
    let request =
        Request { session, xid: Xid(0), op: OpCode::CREATE_SESSION, body: &body, identities: &[], owner: LINK };
    let (_, record) = logged(&mut leader, |pipeline, sink| pipeline.process_forwarded(NOW, MONO, &request, sink));
    let created = learner.pipeline.follow(MONO, &record, &mut Vec::new()).expect("a record").created();
    let password = created.expect("a session").password;
    assert_ne!(password, apaches(session));
    for bench in [&leader, &learner] {
        assert!(bench.pipeline.is_password_of(session, &password));
        assert!(!bench.pipeline.is_password_of(session, &apaches(session)));
    }

    let (_, record) = logged(&mut leader, |pipeline, sink| pipeline.withdraw_key(NOW, sink));
    // The record withdraws the session key and ends with a copy of it. An Apache leader would forward the record
    // without that copy. To imitate this, give `late` a truncated record.
    let mut late = member(3, SECRET);
    assert!(!follow(&mut late, &record[..36]), "this member never had the key");
    assert!(follow(&mut learner, &record));
    assert_eq!(learner.pipeline.owners_by_key(), [ONE], "the client must reconnect");
    assert_eq!(leader.pipeline.owners_by_key(), [LINK]);
    for bench in [&leader, &learner] {
        assert_eq!(bench.pipeline.password_of(session), apaches(session));
        assert!(bench.pipeline.is_password_of(session, &password));
    }

    // When the leader brings a key into use again, the key protects only new sessions. The old session still accepts
    // both its original password and the one that Apache would compute.
    logged(&mut leader, |pipeline, sink| pipeline.activate_key(NOW, sink));
    assert!(
        leader.pipeline.is_password_of(session, &password)
            && leader.pipeline.is_password_of(session, &apaches(session))
    );
    let created = create(&mut leader).0;
    assert!(!leader.pipeline.is_password_of(created.session, &apaches(created.session)));
}

#[test]
fn an_uncommitted_key_activation_is_rolled_back() {
    let mut leader = leader();
    let before = leader.pipeline.create_version();
    logged(&mut leader, |pipeline, sink| pipeline.activate_key(NOW, sink));
    assert_eq!(leader.pipeline.key_use(), KeyUse::InUse);
    leader.pipeline.rewind(&before);
    assert_eq!(leader.pipeline.key_use(), KeyUse::Unused);
}

#[test]
fn a_learner_lets_the_leader_check_a_password_whose_key_it_lacks() {
    let mut leader = leader();
    logged(&mut leader, |pipeline, sink| pipeline.activate_key(NOW, sink));
    let Created { session, password, .. } = create(&mut leader).0;
    let mut late = member(2, SECRET);
    let mut reopen = |session, password: &[u8]| late.pipeline.reopen_as_learner(MONO, session, password, 10_000, TWO);
    let refused = LearnerReopened::Here(Reopened::Refused);
    assert_eq!(reopen(session, &password), LearnerReopened::LetLeaderCheck { timeout_ms: 10_000 });
    assert_eq!(reopen(SessionId(77), &password), refused, "such an id names no key");
    late.pipeline.set_leaders_key_use(KeyUse::Unable);
    let reopened = late.pipeline.reopen_as_learner(MONO, session, &password, 10_000, TWO);
    assert_eq!(reopened, refused, "an Apache leader does not check it");
}

#[test]
fn a_snapshot_keeps_the_key() {
    let mut bench = keyed();
    let Created { session, password, .. } = create(&mut bench).0;
    let mut loader = tree::Loader::new(tree::Options::default());
    let version = bench.pipeline.create_version();
    let lists = version.saved_acls();
    assert_eq!(lists.len(), version.acls().count() + 1);
    let mut part = loader.part();
    for (_, entry) in &lists {
        loader.insert_acl(&entry.list);
    }
    part.add("/", None, tree::AclId::OPEN, tree::StatPersisted::default());
    loader.insert_part(part).expect("the ACL is known");
    let tree = loader.finish_load(version.zxid()).expect("a root alone is a valid tree");
    assert_eq!(tree.view().acls().count(), 0, "no znode uses the key's ACL");
    bench.pipeline.install(tree, [(session, 10_000)], version.zxid(), MONO);
    assert_eq!(bench.pipeline.password_of(session), password);
}
