//! Compares log records and responses byte for byte with Apache's, for the same requests and times.
//!
//! `apache_log.txt` was recorded from Debian's ZooKeeper 3.8.0 by a script that sent every kind of request. Each entry
//! has three parts: the request (opcode and body), the log record's payload, and the response without its length
//! prefix. A PROPOSAL carries the same payload as the log record.
//!
//! Some entries have a word in place of the opcode. `session` marks a new session, and `container` marks an action of
//! Apache's container manager.

use super::*;
use crate::tree::SharedStr;
use crate::wire::multi::operations;

struct Step<'a> {
    what: &'a str,
    body: Vec<u8>,
    record: Vec<u8>,
    answer: Vec<u8>,
}

fn steps() -> Vec<Step<'static>> {
    let hex = |text: &str| -> Vec<u8> {
        let digits = text.trim_start_matches('-').as_bytes().chunks(2);
        let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).expect("ASCII"), 16).expect("hex digits");
        digits.map(byte).collect()
    };
    let step = |line: &'static str| {
        let mut words = line.split(' ');
        let mut next = || words.next().unwrap_or_default();
        Step { what: next(), body: hex(next()), record: hex(next()), answer: hex(next()) }
    };
    include_str!("apache_log.txt").lines().map(step).collect()
}

fn pipeline() -> Pipeline {
    let options = Options { extended_types: true, ..Options::default() };
    let tree = Tree::new(tree::Options { owners: options.owners(), ..tree::Options::default() });
    Pipeline::new(options, tree, Sessions::new(2000, SessionId(1)), Zxid::ZERO)
}

/// Sorts the paths of a closeSession record, because Apache writes them in unspecified hash set order.
fn sorted(record: &[u8]) -> Vec<u8> {
    let mut record = TxnRecord::decode(record).expect("a record that decodes");
    if let Txn::CloseSession { paths: Some(paths) } = &mut record.txn {
        paths.sort_unstable();
    }
    let mut sorted = Vec::new();
    record.encode(&mut sorted);
    sorted
}

#[test]
fn records_and_responses_match_those_of_apache() {
    let mut leader = pipeline();
    // The recording comes from Apache 3.8.0, which logs a create2 in a multi as a plain create (ZOOKEEPER-4026). This
    // pipeline does the same in ensemble mode, so use that mode.
    leader.ensemble = Some(MemberOptions::default());
    let mut follower = pipeline();
    follower.join(MemberOptions::default());
    let mut opened = Vec::new();
    let mut seen = BTreeMap::new();
    for step in steps() {
        let apaches = TxnRecord::decode(&step.record).expect("a record that decodes");
        let mut again = Vec::new();
        apaches.encode(&mut again);
        assert_eq!(again, step.record, "re-encoding reproduces Apache's record");
        let header = apaches.header;
        let (mut log, mut reply, mut changes) = (Vec::new(), Vec::new(), Vec::new());
        let mut sink = Sink { log: &mut log, reply: &mut reply, changes: &mut changes };
        let mut identities = vec![auth::ip_identity([127, 0, 0, 1].into())];
        if opened.get(1) == Some(&header.session) {
            let peer = [127, 0, 0, 1].into();
            let proved = auth::authenticate("digest", b"bob:secret", peer, &auth::Options::default()).expect("digest");
            proved.into_iter().for_each(|id| auth::add_identity(&mut identities, id));
        }
        let mut request = Request {
            session: header.session,
            xid: Xid(header.cxid),
            op: OpCode(step.what.parse().unwrap_or_default()),
            body: &step.body,
            identities: &identities,
            owner: ONE,
        };
        let timeout;
        let done = match step.what {
            "session" => {
                let Txn::CreateSession { timeout_ms } = apaches.txn else { panic!("{:?}", apaches.txn) };
                opened.push(header.session);
                timeout = timeout_ms.to_be_bytes();
                (request.op, request.body) = (OpCode::CREATE_SESSION, &timeout);
                leader.process_forwarded(header.time, Instant(0), &request, &mut sink)
            }
            "container" => {
                let Txn::Delete { path } = &apaches.txn else { panic!("{:?}", apaches.txn) };
                assert_eq!(leader.container_candidates(header.time), [SharedStr::from(&**path)]);
                leader.delete_container(header.time, path, &mut sink)
            }
            _ => {
                assert!(step.record.len() <= leader.record_len_bound(&request));
                leader.process(header.time, &request, &mut sink)
            }
        };
        assert!(done.logged);
        assert_eq!(log, sorted(&step.record), "{}: {:?}", request.op, apaches);
        // These replies were recorded from an Apache release that omits the stat of a create2 in a multi
        // (ZOOKEEPER-4026). Our reply is therefore 68 bytes longer for each create2.
        match if request.op == OpCode::MULTI {
            operations(&step.body).filter(|op| op.op() == OpCode::CREATE2).count()
        } else {
            0
        } {
            0 => assert_eq!(reply.get(4..).unwrap_or_default(), step.answer, "{}: the answer", request.op),
            create2s => assert_eq!(reply.len(), 4 + step.answer.len() + 68 * create2s),
        }
        *seen.entry((header.op, request.op)).or_insert(0) += 1;

        // A follower applies the record that Apache's leader created, and builds the reply from that record.
        let followed = follower.follow(Instant(0), &step.record, &mut changes).expect("the record applies");
        assert!(followed.mismatch.is_none(), "digest mismatch after {}", header.zxid);
        if !step.answer.is_empty() {
            let awaiting =
                Awaiting { session: header.session, xid: Xid(header.cxid), refused: None, shape: Shape::PLAIN };
            let mut answer = Vec::new();
            assert_eq!(answer_of(&followed, &awaiting, &mut answer).close, done.close);
            assert_eq!(answer[4..], step.answer, "{}: the follower's answer", request.op);
        }
    }
    assert_eq!(leader.view().digest(), follower.view().digest());
    assert_eq!(follower.digest_mismatches(), 0);
    assert_every_write_is_covered(&seen);
}

/// Asserts that the test has covered each kind of write. Each key of `seen` is a pair: the operation of a transaction,
/// and the operation of the request that caused it.
fn assert_every_write_is_covered(seen: &BTreeMap<(OpCode, OpCode), u32>) {
    for op in [
        OpCode::CREATE,
        OpCode::CREATE2,
        OpCode::CREATE_CONTAINER,
        OpCode::CREATE_TTL,
        OpCode::DELETE,
        OpCode::SET_DATA,
        OpCode::SET_ACL,
        OpCode::MULTI,
        OpCode::CREATE_SESSION,
        OpCode::CLOSE_SESSION,
    ] {
        assert!(seen.contains_key(&(op, op)), "no {op} succeeded");
    }
    assert!(seen.keys().any(|(op, _)| *op == OpCode::DELETE_CONTAINER), "no container was removed");
    for op in [OpCode::CREATE, OpCode::CREATE_TTL, OpCode::DELETE, OpCode::SET_DATA, OpCode::SET_ACL] {
        assert!(seen.contains_key(&(OpCode::ERROR, op)), "no {op} is refused");
    }
}
