//! Tests of the audit log: its line format, the order of its records, its memory limits and write errors.
//!
//! They cover cases that a real server cannot produce on demand. `tests/system/admin/test_audit.py` compares a real server's
//! audit lines with Apache's.

use std::io;
use std::sync::{Arc, Mutex};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::replica::Now;
use zoo_core::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use zoo_core::replica::message::{ConnectionId, ShardBatch, ShardItem, Write};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::{self, Tree};
use zoo_core::wire::acl::Id;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::Xid;
use zoo_core::wire::multi::encode_multi;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::PathVersionRequest;
use zoo_core::wire::response::put_header_reply;

use super::pending::{BYTES_MAX, RESPONSE_TIMEOUT};
use super::schema::{Actor, Client, Operation, Outcome, Record};
use super::{AuditLog, Format, Queue, Recorder};

const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

fn record(address: &str, session: i64, path: &str) -> Record {
    let client = Client { session: SessionId(session), address: address.parse().ok(), users: "bob".to_owned() };
    let operation = Operation::Delete(Some(path.into()));
    Record {
        time: WallTime(0),
        actor: Actor::Client(Arc::new(client)),
        operation,
        outcome: Outcome::Failure,
        zxid: None,
    }
}

fn line(format: Format, record: &Record) -> String {
    let mut line = String::new();
    format.append(record, "root", &mut line);
    line
}

/// A test fixture that feeds requests to a recorder. It gives all requests the same xid, as an attacker might.
struct Rig {
    recorder: Recorder,
    queue: Arc<Queue>,
    identities: Arc<[Id<'static>]>,
}

impl Rig {
    fn new() -> Self {
        let queue = Arc::new(Queue::new(usize::MAX));
        let recorder = Recorder::new(queue.clone(), Now { instant: Instant(0), wall: WallTime(0) });
        Self { recorder, queue, identities: [Id::new("ip", "10.0.0.1")].into() }
    }

    fn send(&mut self, connection: ConnectionId, op: OpCode, bodies: Vec<u8>) {
        let write = Write {
            connection,
            session: SessionId(7),
            xid: Xid(1),
            op,
            identities: self.identities.clone(),
            body: 0..bodies.len(),
            after_read: false,
            enqueued_at: Instant(0),
        };
        self.recorder.received(&ShardBatch { bodies, items: vec![ShardItem::Write(write)] });
    }

    fn delete(&mut self, connection: ConnectionId, path: &str) {
        let mut body = Vec::new();
        PathVersionRequest { path: path.into(), version: -1 }.encode(&mut body);
        self.send(connection, OpCode::DELETE, body);
    }

    /// Publishes responses, each with its connection, zxid and result.
    fn answer(&mut self, responses: &[(ConnectionId, i64, ErrorCode)]) {
        let version = Tree::new(tree::Options::default()).create_version();
        let mut sub_batch = SubBatch {
            version,
            changes: Vec::new(),
            replaced_acls: Vec::new(),
            replies: vec![Vec::new(); 2],
            frames: Vec::new(),
        };
        for &(connection, zxid, err) in responses {
            let start = sub_batch.frames.len();
            put_header_reply(&mut sub_batch.frames, Xid(1), Zxid(zxid), err);
            let kind = ReplyKind::Answer(start..sub_batch.frames.len());
            sub_batch.replies[usize::from(connection.shard)].push(Reply { connection, changes_before: 0, kind });
        }
        self.recorder.published(&Published { sub_batches: vec![sub_batch], decided: Instant(0) });
    }

    /// Stops the recorder, and returns all of its records.
    fn finish(self) -> Vec<Record> {
        drop(self.recorder);
        self.queue.open(record("", 0, ""));
        self.queue.take().unwrap().records.split_off(1)
    }

    fn results(self) -> Vec<String> {
        let describe = |record: &Record| format!("{} {}", record.operation.path().unwrap(), record.outcome.name());
        self.finish().iter().map(describe).collect()
    }
}

#[test]
fn lines_have_apaches_fields() {
    let record = record("::1", 255, r#"/a "b"\"#);
    assert_eq!(
        line(Format::Text, &record),
        "1970-01-01T00:00:00.000Z ERROR audit: session=0xff\tuser=bob\tip=0:0:0:0:0:0:0:1\toperation=delete\t\
         znode=/a \"b\"\\\tresult=failure\n"
    );
    let json: serde_json::Value = serde_json::from_str(&line(Format::Json, &record)).unwrap();
    assert_eq!((json["znode"].as_str(), json["level"].as_str()), (record.operation.path(), Some("ERROR")));
}

#[test]
fn escapes_prevent_forgery_and_have_a_bounded_cost() {
    let path = "/\t\n\r\u{1b}\u{85}\u{2028}é";
    assert!(line(Format::Text, &record("", 1, path)).contains("=/\\t\\n\\u000d\\u001b\\u0085\\u2028é\t"));
    let json: serde_json::Value = serde_json::from_str(&line(Format::Json, &record("", 1, path))).unwrap();
    assert_eq!(json["znode"], path);
    for format in [Format::Text, Format::Json] {
        assert!(line(format, &record("", 1, &"\0\u{fffd}".repeat(5000))).len() < 10_400);
    }
}

#[test]
fn records_of_all_shards_are_in_the_order_of_their_transactions() {
    let (mut rig, other) = (Rig::new(), ConnectionId { shard: 1, ..CONNECTION });
    rig.delete(CONNECTION, "/second");
    rig.delete(other, "/first");
    rig.answer(&[(CONNECTION, 2, ErrorCode::NO_NODE), (other, 1, ErrorCode::OK)]);
    assert_eq!(rig.results(), ["/first success", "/second failure"]);
}

#[test]
fn a_repeated_xid_cannot_borrow_the_result_of_another_request() {
    let mut rig = Rig::new();
    rig.delete(CONNECTION, "/overdue");
    rig.recorder.begin_turn(Now { instant: Instant(0) + RESPONSE_TIMEOUT, wall: WallTime(0) });
    rig.recorder.end_turn();
    rig.send(CONNECTION, OpCode::SYNC, Vec::new());
    rig.delete(CONNECTION, "/deleted");
    rig.answer(&[ErrorCode::NO_NODE, ErrorCode::NO_NODE, ErrorCode::OK].map(|err| (CONNECTION, 1, err)));
    assert_eq!(rig.results(), ["/overdue invoked", "/deleted success"]);
}

#[test]
fn unanswered_requests_are_logged_when_the_role_or_the_server_ends() {
    let (mut rig, next) = (Rig::new(), ConnectionId { generation: 2, ..CONNECTION });
    rig.delete(CONNECTION, "/a");
    rig.recorder.role_ended();
    rig.delete(next, "/b");
    rig.delete(next, "/c");
    rig.answer(&[(next, 1, ErrorCode::OK)]);
    assert_eq!(rig.results(), ["/a invoked", "/b success", "/c invoked"]);
}

#[test]
fn too_many_pending_bytes_abandon_only_the_large_backlogs() {
    let (mut rig, attacker) = (Rig::new(), ConnectionId { slot: 1, ..CONNECTION });
    rig.delete(CONNECTION, "/small");
    rig.delete(attacker, &"x".repeat(BYTES_MAX));
    rig.answer(&[(attacker, 1, ErrorCode::OK), (CONNECTION, 2, ErrorCode::OK)]);
    let outcomes: Vec<_> = rig.finish().iter().map(|record| record.outcome).collect();
    assert_eq!(outcomes, [Outcome::Invoked, Outcome::Success]);
}

#[test]
fn each_name_of_a_long_list_appears_once() {
    let mut rig = Rig::new();
    let name = |letter: &str| letter.repeat(600);
    let mut identities = vec![Id::new("digest", "bob:hash"), Id::new("super", "")];
    let mut empty_multi = Vec::new();
    encode_multi(&[], &mut empty_multi);
    for letter in ["a", "b"] {
        identities.push(Id::new("digest", name(letter) + ":hash"));
        rig.identities = identities.clone().into();
        // The long name that was just added is logged only once, in the connection's next audit line. An empty `multi`
        // produces no audit line, so the name must appear in the line of the first delete.
        rig.send(CONNECTION, OpCode::MULTI, empty_multi.clone());
        rig.delete(CONNECTION, "/");
        rig.delete(CONNECTION, "/");
    }
    let users = |record: Record| if let Actor::Client(client) = record.actor { client.users.clone() } else { panic!() };
    let users: Vec<_> = rig.finish().into_iter().map(users).collect();
    assert_eq!(users, [&format!("bob,{}", name("a")), "bob,...", &format!("bob,{},...", name("b")), "bob,..."]);
}

#[test]
fn a_flood_leaves_space_for_other_sessions_and_addresses() {
    let queue = Queue::new(1 << 20);
    let is_accepted = |address, session| {
        let before = queue.counts().accepted;
        queue.offer([record(address, session, "/a")].into_iter());
        queue.counts().accepted > before
    };
    queue.offer((0..20_000).map(|_| record("fd00::1", 1, "/a")));
    assert!(!is_accepted("fd00::1", 1) && is_accepted("fd00::1", 2));
    queue.offer((0..20_000).map(|number| record(&format!("fd00::{number:x}"), 10 + number, "/a")));
    assert!(!is_accepted("fd00::ffff", 3), "all addresses of an IPv6 network count as one host");
    assert!(is_accepted("fd01::1", 4) && is_accepted("10.0.0.1", 5));
    let counts = queue.counts();
    assert_eq!(counts.accepted + counts.dropped, 40_005);
    assert!(counts.accepted as usize * record("", 1, "/a").bytes() <= 1 << 20);
}

/// An output that accepts only a few bytes per write, and fails once in the middle of a line.
struct UnreliableOutput {
    bytes: Arc<Mutex<Vec<u8>>>,
    writes: usize,
}

impl io::Write for UnreliableOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writes += 1;
        if self.writes == 4 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.bytes.lock().unwrap().write(&bytes[..bytes.len().min(50)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_writer_survives_errors_and_reports_drops_between_start_and_stop() {
    let bytes = Arc::new(Mutex::new(Vec::new()));
    let output = Box::new(UnreliableOutput { bytes: bytes.clone(), writes: 0 });
    let log = AuditLog::with_output(output, Format::Json, 64 << 10).unwrap();
    let queue = log.queue();
    queue.offer((0..1000).map(|_| record("10.0.0.1", 1, "/a")));
    log.record_start();
    drop(log);
    queue.wait_until_flushed(RESPONSE_TIMEOUT);
    let text = String::from_utf8(bytes.lock().unwrap().clone()).unwrap();
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [start, deletes @ .., dropped, stop] = &lines[..] else { panic!("{text}") };
    assert_eq!([&start["operation"], &stop["operation"]], ["serverStart", "serverStop"]);
    assert_eq!(dropped["count"], (1000 - deletes.len()).to_string());
    assert_eq!(queue.counts().written, deletes.len() as u64 + 2);
}
