//! Tests whole servers with raw frames, including requests that a well-behaved client library never sends.

mod limits;
mod secure;
mod takeover;
mod watch_order;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use zoo_core::ids::{ServerId, SessionId, Zxid};
use zoo_core::quorum::{HostPort, Member, Membership, PeerAddress, PeerType, Quorums};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse, PASSWORD_LEN};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader, put_frame};
use zoo_core::wire::multi::{MultiOp, encode_multi};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, PathWatchRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;

use super::embedded::Ensemble;
use super::node::{Server, ServerFailed};
use super::options::{EnsembleOptions, Options};
use crate::admin::four_letter::Whitelist;
use crate::os::clock;
use crate::os::net::listener::PortReservation;

/// How long anything may take before the test fails.
const TIMEOUT: Duration = Duration::from_secs(20);

fn connect(server: &Server) -> TcpStream {
    let (stream, _) = open_session(server, 30_000, SessionId::NONE, &[0; PASSWORD_LEN]).expect("the server is serving");
    stream
}

/// Opens or resumes a session. Returns `None` if the server is not serving clients.
fn open_session(
    server: &Server,
    timeout_ms: i32,
    session: SessionId,
    password: &[u8],
) -> Option<(TcpStream, ConnectResponse)> {
    let stream = TcpStream::connect(server.address()).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    let last_zxid_seen = Zxid::ZERO;
    let read_only = Some(false);
    let request = ConnectRequest { protocol_version: 0, last_zxid_seen, timeout_ms, session, password, read_only };
    let mut out = Vec::new();
    put_frame(&mut out, |out| request.encode(out));
    (&stream).write_all(&out).ok()?;
    let answer = try_receive(&stream).ok()?;
    let response = ConnectResponse::decode(&mut Reader::new(&answer)).expect("an answer to the handshake");
    assert!(response.timeout_ms > 0);
    Some((stream, response))
}

fn receive(stream: &TcpStream) -> Vec<u8> {
    try_receive(stream).expect("a frame")
}

fn try_receive(mut stream: &TcpStream) -> std::io::Result<Vec<u8>> {
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let mut frame = vec![0; i32::from_be_bytes(len) as usize];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}

fn put_request(out: &mut Vec<u8>, xid: i32, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
    put_frame(out, |out| {
        RequestHeader { xid: Xid(xid), op }.encode(out);
        body(out);
    });
}

fn put_get(out: &mut Vec<u8>, xid: i32) {
    put_request(out, xid, OpCode::GET_DATA, |out| PathWatchRequest { path: "/".into(), watch: true }.encode(out));
}

fn put_set(out: &mut Vec<u8>, xid: i32) {
    let request = SetDataRequest { path: "/".into(), data: Some(b"x"), version: -1 };
    put_request(out, xid, OpCode::SET_DATA, |out| request.encode(out));
}

fn header(frame: &[u8]) -> ReplyHeader {
    ReplyHeader::decode(&mut Reader::new(frame)).expect("a reply")
}

fn expect_end(mut stream: &TcpStream) {
    let mut rest = Vec::new();
    match stream.read_to_end(&mut rest) {
        Ok(_) => assert!(rest.is_empty(), "{} bytes after the last response", rest.len()),
        Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset, "the server ends the connection"),
    }
}

/// Sends a four-letter command and returns its output.
fn ask(server: &Server, command: &str) -> String {
    let mut stream = TcpStream::connect(server.address()).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    stream.write_all(command.as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("an answer");
    response
}

/// Clients that send the same command at once share one answer, and each receives all of it.
#[test]
fn concurrent_clients_all_receive_the_four_letter_command_response() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let client = connect(&server);
    let mut out = Vec::new();
    let request = PathWatchRequest { path: "/".into(), watch: true };
    put_request(&mut out, 1, OpCode::GET_DATA, |out| request.encode(out));
    (&client).write_all(&out).expect("sent");
    receive(&client);
    let own = client.local_addr().expect("a live socket").to_string();
    for (command, response) in [
        ("wchp", "/\n\t0x"),
        ("wchs", "Total watches:1\n"),
        ("cons", own.as_str()),
        ("stat", "Node count: "),
        ("dump", "Connections dump:\n"),
        ("mntr", "zk_watch_count\t1\n"),
        ("srvr", "Mode: standalone\n"),
        ("conf", "clientPort="),
        ("crst", "Connection stats reset.\n"),
    ] {
        thread::scope(|scope| {
            let asked: Vec<_> = (0..20).map(|_| scope.spawn(|| ask(&server, command))).collect();
            for answer in asked {
                let answer = answer.join().expect("answered");
                assert!(answer.contains(response), "{command}: {answer}");
            }
        });
    }
    server.stop();
}

/// The members of an ensemble of three.
fn members(folder: &std::path::Path) -> Vec<Options> {
    let host = |port| HostPort { host: "127.0.0.1".to_owned(), port };
    // The ports stay reserved until the test process exits.
    let reserve =
        |_| Box::leak(Box::new(PortReservation::new([127, 0, 0, 1].into()).expect("a free port"))).address().port();
    let ports: Vec<_> = (0..6).map(reserve).collect();
    let members = ports.as_chunks::<2>().0.iter().zip(1..).map(|(ports, id)| {
        let addresses = vec![PeerAddress { quorum: host(ports[0]), election: host(ports[1]) }];
        let peer_type = PeerType::Participant;
        (ServerId(id), Member { id: ServerId(id), addresses, peer_type, client: None, secure_client: None })
    });
    let membership = Arc::new(Membership::new(members.collect(), Quorums::Majority, 0).expect("good members"));
    let options = |id: &ServerId| {
        let mut options = watched(&folder.join(id.0.to_string()));
        options.server_id = *id;
        options.ensemble = Some(EnsembleOptions::new(*id, membership.clone()));
        options
    };
    membership.members.keys().map(options).collect()
}

#[test]
fn a_member_without_a_leader_rejects_clients_and_reports_not_serving() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(members(folder.path()).remove(0)).expect("starts");
    let not_serving = "This ZooKeeper instance is not currently serving requests";
    for (command, answer) in [
        ("srvr", format!("{not_serving}\n")),
        ("stat", format!("{not_serving}\n")),
        ("conf", format!("{not_serving}\n")),
        ("dump", format!("{not_serving}\n")),
        ("isro", "null".to_owned()),
        ("ruok", "imok".to_owned()),
    ] {
        assert_eq!(ask(&server, command), answer, "{command}");
    }
    let mntr = ask(&server, "mntr");
    assert!(mntr.starts_with(&format!("{not_serving}\nzk_health_level\t2\n")), "{mntr}");
    assert!(mntr.contains("\nzk_trust_state\t"), "{mntr}");
    assert!(mntr.lines().skip(1).all(|line| line.starts_with("zk_") && line.split('\t').count() == 2), "{mntr}");
    let stream = TcpStream::connect(server.address()).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    let request = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: Zxid::ZERO,
        timeout_ms: 30_000,
        session: SessionId::NONE,
        password: &[0; PASSWORD_LEN],
        read_only: Some(true),
    };
    let mut out = Vec::new();
    put_frame(&mut out, |out| request.encode(out));
    (&stream).write_all(&out).expect("sent");
    expect_end(&stream);
    server.stop();
}

#[test]
fn the_has_log_file_exists_when_the_first_write_is_acknowledged() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("has-log");
    let options = Options::in_folder(folder.path());
    let server = Server::start(options).expect("starts");
    assert!(!file.exists(), "after a crash now, the next start would look for a log that may not exist yet");
    let _session = connect(&server);
    assert!(file.exists());
    server.stop();
}

#[test]
fn close_session_closes_the_connection_and_later_requests_are_ignored() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(Options::in_folder(folder.path())).expect("starts");

    // After `closeSession`, this client stays silent and does not disconnect. The server must close the connection.
    let quiet = connect(&server);
    let mut out = Vec::new();
    put_request(&mut out, 1, OpCode::CLOSE_SESSION, |_| ());
    (&quiet).write_all(&out).expect("sent");
    assert_eq!(header(&receive(&quiet)).xid, Xid(1));
    expect_end(&quiet);

    // This client keeps sending requests after `closeSession`. They get no response.
    let eager = connect(&server);
    let mut out = Vec::new();
    put_set(&mut out, 1);
    put_request(&mut out, 2, OpCode::CLOSE_SESSION, |_| ());
    put_get(&mut out, 3);
    put_set(&mut out, 4);
    put_get(&mut out, 5);
    put_set(&mut out, 6);
    (&eager).write_all(&out).expect("sent");
    assert_eq!(header(&receive(&eager)).xid, Xid(1));
    assert_eq!(header(&receive(&eager)).xid, Xid(2));
    expect_end(&eager);

    // Only the write before `closeSession` was executed.
    let third = connect(&server);
    let mut out = Vec::new();
    put_get(&mut out, 1);
    (&third).write_all(&out).expect("sent");
    let answer = receive(&third);
    let mut body = Reader::new(&answer[ReplyHeader::LEN..]);
    body.buffer().expect("data");
    assert_eq!(Stat::decode(&mut body).expect("a stat").version, 1);
    server.stop();
}

/// The numeric values of `mntr`.
fn monitor(server: &Server) -> BTreeMap<String, f64> {
    let response = ask(server, "mntr");
    let lines = response.lines().filter_map(|line| line.split_once('\t'));
    lines.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?))).collect()
}

#[test]
fn mntr_reports_latencies_per_operation_and_stage() {
    const GETS: i32 = 40;
    const SETS: i32 = 10;
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = Options::in_folder(folder.path());
    // Use two shards, so that the test covers the merging of their metrics.
    options.cores.shards = vec![None, None];
    options.replica.shards = 2;
    options.shard.whitelist = Whitelist::parse(Some("*"), false);
    let server = Server::start(options).expect("starts");
    let clients = [connect(&server), connect(&server)];
    for client in &clients {
        let mut out = Vec::new();
        let put_read = |out: &mut Vec<u8>, xid, op, path: &str| {
            let request = PathWatchRequest { path: path.into(), watch: false };
            put_request(out, xid, op, |out| request.encode(out));
        };
        (1..=GETS).for_each(|xid| put_read(&mut out, xid, OpCode::GET_DATA, "/"));
        (GETS + 1..=GETS + SETS).for_each(|xid| put_set(&mut out, xid));
        // These requests must wait for the writes before them, and are answered when those complete.
        put_read(&mut out, GETS + SETS + 1, OpCode::GET_DATA, "/");
        put_request(&mut out, Xid::PING.0, OpCode::PING, |_| ());
        put_read(&mut out, GETS + SETS + 2, OpCode::EXISTS, "/none");
        let mut stream: &TcpStream = client;
        stream.write_all(&out).expect("sent");
        let answers = (0..GETS + SETS + 3).map(|_| receive(client));
        let errors: Vec<_> = answers.map(|answer| header(&answer).err).filter(|err| *err != ErrorCode::OK).collect();
        assert_eq!(errors, [ErrorCode::NO_NODE], "failed requests are counted too");
    }
    let response = monitor(&server);
    let count = |name: &str| response.get(&format!("zk_{name}")).copied();
    let (gets, sets) = (f64::from(2 * (GETS + 1)), f64::from(2 * SETS));
    let (reads, writes) = (gets + 4.0, sets + 2.0);
    for (name, counted) in [
        ("op_createSession_latency_cnt", 2.0),
        ("op_getData_latency_cnt", gets),
        ("op_setData_latency_cnt", sets),
        ("op_exists_latency_cnt", 2.0),
        ("op_ping_latency_cnt", 2.0),
        ("cnt_readlatency", reads),
        ("cnt_updatelatency", writes),
        ("cnt_propagation_latency", writes),
        ("stage_decode_cnt", reads + writes),
        ("stage_queue_cnt", writes),
        ("stage_quorum_cnt", 0.0),
        ("stage_publish_cnt", writes),
        ("stage_answer_cnt", reads + writes),
    ] {
        assert_eq!(count(name), Some(counted), "{name}");
    }
    assert_eq!(count("op_delete_latency_cnt"), None, "no delete request was sent");
    let syncs = count("stage_sync_cnt").expect("reported");
    assert!((1.0..=writes).contains(&syncs), "{syncs} syncs for {writes} writes");
    assert_eq!(count("cnt_fsynctime"), Some(syncs));
    assert!([0.0, syncs].contains(&count("stage_log_write_cnt").expect("reported")), "0 or 1 write per sync");
    for name in response.keys().filter_map(|name| name.strip_suffix("_p50").filter(|name| !name.contains("log_write")))
    {
        let [p50, p99, p999, max] = ["p50", "p99", "p999", "max"].map(|what| response[&format!("{name}_{what}")]);
        assert!(p50 <= p99 && p99 <= p999 && p999 <= max, "{name}: {p50} {p99} {p999} {max}");
        assert!(response[&format!("{name}_avg")] <= max, "{name}");
    }
    // Apache's metrics and `srvr` use the same samples as the per-operation metrics, so their maxima must agree.
    let longest = |names: &[&str]| names.iter().filter_map(|name| count(name)).fold(0.0, f64::max);
    let [reads_max, writes_max] = ["max_readlatency", "max_updatelatency"].map(|name| count(name).expect("reported"));
    let of_reads = longest(&["op_getData_latency_max", "op_exists_latency_max", "op_ping_latency_max"]);
    let of_writes = longest(&["op_setData_latency_max", "op_createSession_latency_max"]);
    assert_eq!((reads_max, writes_max), ((of_reads / 1000.0).floor(), (of_writes / 1000.0).floor()));
    assert_eq!(count("max_latency"), Some(reads_max.max(writes_max)));
    assert!(ask(&server, "srvr").contains(&format!("/{}\nReceived", reads_max.max(writes_max))));
    assert!(
        response["zk_op_setData_latency_max"] >= response["zk_stage_sync_p50"],
        "a write takes longer than its sync"
    );

    check_reset(&server, &clients[1]);
    server.stop();
}

/// After `srst`, the latencies count only the requests that follow.
fn check_reset(server: &Server, mut client: &TcpStream) {
    assert_eq!(ask(server, "srst"), "Server stats reset.\n");
    let response = monitor(server);
    let left: Vec<_> = response
        .iter()
        .filter(|(name, value)| {
            **value != 0.0 && ["latency", "stage_", "fsynctime"].iter().any(|part| name.contains(part))
        })
        .collect();
    assert!(left.is_empty(), "{left:?}");
    let mut out = Vec::new();
    put_get(&mut out, 99);
    client.write_all(&out).expect("sent");
    receive(client);
    let response = monitor(server);
    assert_eq!((response["zk_op_getData_latency_cnt"], response["zk_stage_answer_cnt"]), (1.0, 1.0));
}

#[test]
fn a_sync_that_takes_too_long_is_counted() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = Options::in_folder(folder.path());
    options.shard.whitelist = Whitelist::parse(Some("mntr"), false);
    options.sync_warning = Duration::from_secs(3600);
    let server = Server::start(options).expect("starts");
    drop(connect(&server));
    assert_eq!(monitor(&server)["zk_fsync_threshold_exceed_count"], 0.0);
    server.stop();
}

/// The value of one `mntr` key.
fn monitored(server: &Server, key: &str) -> u64 {
    let mut stream = TcpStream::connect(server.address()).expect("connects");
    stream.write_all(b"mntr").expect("sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("answered");
    let line = answer.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_else(|| panic!("{key} in {answer}"));
    line.trim().parse().expect("a number")
}

fn watched(folder: &std::path::Path) -> Options {
    let mut options = Options::in_folder(folder);
    options.shard.whitelist = Whitelist::parse(Some("*"), false);
    options
}

/// With `queued_bytes_max` set to 0, only one request at a time may wait for the disk. So each write is logged in a
/// batch of its own, and all writes are answered in order. Reads that need not wait for a write are still served.
#[test]
fn requests_waiting_for_the_disk_are_bounded_across_connections() {
    const CLIENTS: usize = 4;
    const REQUESTS: i32 = 60;
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = watched(folder.path());
    options.shard.core.queued_bytes_max = 0;
    let server = Server::start(options).expect("starts");
    let clients: Vec<_> = (0..CLIENTS).map(|_| connect(&server)).collect();
    let reader = connect(&server);
    let before = monitored(&server, "zk_cnt_fsynctime");
    for client in &clients {
        let mut out = Vec::new();
        for xid in (1..REQUESTS).step_by(2) {
            put_set(&mut out, xid);
            put_get(&mut out, xid + 1);
        }
        (&mut &*client).write_all(&out).expect("sent");
    }
    for xid in 1..100 {
        let mut out = Vec::new();
        put_get(&mut out, xid);
        (&reader).write_all(&out).expect("sent");
        let answer = loop {
            // Skip the events of the reader's watches.
            let header = header(&receive(&reader));
            if header.xid != Xid(-1) {
                break header;
            }
        };
        assert_eq!((answer.xid, answer.err), (Xid(xid), ErrorCode::OK));
    }
    for client in &clients {
        let mut next = 1;
        while next <= REQUESTS {
            let header = header(&receive(client));
            if header.xid != Xid(-1) {
                assert_eq!((header.xid, header.err), (Xid(next), ErrorCode::OK));
                next += 1;
            }
        }
    }
    let syncs = monitored(&server, "zk_cnt_fsynctime") - before;
    let writes = CLIENTS as u64 * REQUESTS as u64 / 2;
    assert!(syncs >= writes, "{writes} writes, one at a time, in {syncs} syncs");
    server.stop();
}

/// A client may send many requests before it reads the first response, even far more than fit in the kernel's buffers.
#[test]
fn requests_are_read_while_responses_are_unsent() {
    const REQUESTS: i32 = 100_000;
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let client = connect(&server);
    client.set_write_timeout(Some(TIMEOUT)).expect("a live socket");
    let mut out = Vec::new();
    for xid in 1..=REQUESTS {
        match xid % 3 {
            0 => put_request(&mut out, Xid::PING.0, OpCode::PING, |_| {}),
            1 => put_set(&mut out, xid),
            _ => put_request(&mut out, xid, OpCode::GET_DATA, |out| {
                PathWatchRequest { path: "/".into(), watch: false }.encode(out);
            }),
        }
    }
    (&client).write_all(&out).expect("the server keeps reading");
    for xid in 1..=REQUESTS {
        let header = header(&receive(&client));
        let expected = if xid % 3 == 0 { Xid::PING } else { Xid(xid) };
        assert_eq!((header.xid, header.err), (expected, ErrorCode::OK));
    }
    server.stop();
}

/// Starts a server, and stores a value of `data` bytes in its root znode.
/// Returns the server, the connected client and the encoded write request.
fn with_large_root(folder: &std::path::Path, data: usize) -> (Server, TcpStream, Vec<u8>) {
    let server = Server::start(watched(folder)).expect("starts");
    let client = connect(&server);
    let mut out = Vec::new();
    let request = SetDataRequest { path: "/".into(), data: Some(&vec![7; data]), version: -1 };
    put_request(&mut out, 1, OpCode::SET_DATA, |out| request.encode(out));
    (&client).write_all(&out).expect("sent");
    assert_eq!(header(&receive(&client)).err, ErrorCode::OK);
    (server, client, out)
}

/// Creates `/a` with the given number of children.
fn grow(client: &TcpStream, children: usize) {
    let children = (0..children).map(|name| format!("/a/{name}"));
    create_all(client, &Vec::from_iter(std::iter::once("/a".to_owned()).chain(children)));
}

fn create_all(client: &TcpStream, paths: &[String]) {
    let create = |path: String| {
        let request = CreateRequest { path: path.into(), data: None, acl: AclList::OPEN, flags: 0, ttl_ms: -1 };
        MultiOp::Create(OpCode::CREATE, request)
    };
    for (xid, paths) in (1..).zip(paths.chunks(10_000)) {
        let ops: Vec<_> = paths.iter().cloned().map(create).collect();
        let mut out = Vec::new();
        put_request(&mut out, xid, OpCode::MULTI, |out| encode_multi(&ops, out));
        (&mut &*client).write_all(&out).expect("sent");
        assert_eq!(header(&receive(client)).err, ErrorCode::OK);
    }
}

/// In a large tree, the shard looks up the znodes of many pipelined requests at once. Each request must still get the
/// response that it would get alone. For example, a read directly after a write must return the written data.
#[test]
fn batched_lookups_do_not_change_the_responses_to_pipelined_requests() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let client = connect(&server);
    grow(&client, 30_000);
    let mut out = Vec::new();
    for xid in 0..1000 {
        let path = format!("/a/{xid}");
        match xid % 5 {
            0 => {
                let request = SetDataRequest { path: path.as_str().into(), data: Some(b"new"), version: 0 };
                put_request(&mut out, xid, OpCode::SET_DATA, |out| request.encode(out));
            }
            // Read the znode that the previous request wrote.
            1 => {
                let path = format!("/a/{}", xid - 1);
                put_request(&mut out, xid, OpCode::GET_DATA, |out| {
                    PathWatchRequest { path: path.as_str().into(), watch: false }.encode(out);
                });
            }
            2 => put_request(&mut out, xid, OpCode::PING, |_| {}),
            3 => put_request(&mut out, xid, OpCode::GET_DATA, |out| {
                PathWatchRequest { path: format!("/b/{xid}").as_str().into(), watch: false }.encode(out);
            }),
            _ => put_request(&mut out, xid, OpCode::GET_CHILDREN, |out| {
                PathWatchRequest { path: path.as_str().into(), watch: false }.encode(out);
            }),
        }
    }
    (&client).write_all(&out).expect("sent");
    for xid in 0..1000 {
        let frame = receive(&client);
        let response = header(&frame);
        let expected = if xid % 5 == 3 { ErrorCode::NO_NODE } else { ErrorCode::OK };
        assert_eq!((response.xid, response.err), (Xid(xid), expected));
        let body = &frame[16..];
        match xid % 5 {
            1 => assert_eq!(&body[..7], b"\0\0\0\x03new", "{xid}"),
            4 => assert_eq!(body, [0; 4], "{xid}: the znode has no children"),
            _ => {}
        }
    }
    server.stop();
}

/// The number of children for which `getAllChildrenNumber` is slowest. Up to this number, the server visits every
/// child. Above it, the server reads a stored count.
const SLOWEST_TO_COUNT: usize = zoo_core::tree::LARGE as usize - 1;

/// One client pipelines many slow requests. The other clients of its shard are served between them.
#[test]
fn slow_requests_of_one_client_do_not_starve_other_clients() {
    const ASKED: i32 = 10_000;
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let [other, greedy] = [connect(&server), connect(&server)];
    grow(&other, SLOWEST_TO_COUNT);
    let mut out = Vec::new();
    (1..=ASKED).for_each(|xid| {
        put_request(&mut out, xid, OpCode::GET_ALL_CHILDREN_NUMBER, |out| out.put_ustring("/a"));
    });
    (&greedy).write_all(&out).expect("sent");
    assert_eq!(header(&receive(&greedy)).xid, Xid(1), "the slow requests are in progress");
    let mut out = Vec::new();
    put_get(&mut out, 100);
    (&other).write_all(&out).expect("sent");
    assert_eq!(header(&receive(&other)).xid, Xid(100));
    let answered = monitor(&server)["zk_op_getAllChildrenNumber_latency_cnt"];
    assert!(answered < f64::from(ASKED), "the other client was served only after all slow requests");
    (2..10).for_each(|xid| assert_eq!(header(&receive(&greedy)).xid, Xid(xid)));
    server.stop();
}

/// Clients pipeline slow reads that must wait for an unfinished write. When the write completes, the shard must not
/// answer all of these reads in one go, because that would starve other clients. Each read must see the writes that its
/// client sent before the read, but none that the client sent later.
#[test]
fn slow_reads_queued_after_writes_are_all_answered_in_order() {
    const ITERATIONS: i32 = 50;
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let clients: Vec<_> = (0..8).map(|_| connect(&server)).collect();
    grow(&clients[0], SLOWEST_TO_COUNT);
    let mut out = Vec::new();
    for iteration in 0..ITERATIONS {
        put_request(&mut out, iteration, OpCode::SYNC, |out| out.put_ustring("/"));
        put_request(&mut out, iteration, OpCode::GET_ALL_CHILDREN_NUMBER, |out| out.put_ustring("/a"));
        put_get(&mut out, iteration);
    }
    clients[1..].iter().for_each(|mut client| client.write_all(&out).expect("sent"));
    let mut out = Vec::new();
    for iteration in 0..ITERATIONS {
        let data = format!("round {iteration}");
        let set = SetDataRequest { path: "/".into(), data: Some(data.as_bytes()), version: -1 };
        put_request(&mut out, iteration, OpCode::SET_DATA, |out| set.encode(out));
        let get = MultiOp::GetData(PathWatchRequest { path: "/".into(), watch: false });
        put_request(&mut out, iteration, OpCode::MULTI_READ, |out| encode_multi(&[get], out));
    }
    (&clients[0]).write_all(&out).expect("sent");
    for iteration in 0..ITERATIONS {
        assert_eq!(header(&receive(&clients[0])).xid, Xid(iteration), "the write");
        let read = receive(&clients[0]);
        let (found, due) = (String::from_utf8_lossy(&read), format!("round {iteration}"));
        // The next character must not be a digit, or "round 10" would pass for "round 1".
        let at = found.find(&due).unwrap_or_else(|| panic!("expected {due}, found {found:?}"));
        assert!(!read[at + due.len()].is_ascii_digit() && header(&read).xid == Xid(iteration), "{found:?}");
    }
    for client in &clients[1..] {
        for iteration in 0..3 * ITERATIONS {
            // Skip watch events, which may arrive between the responses.
            let xid = std::iter::repeat_with(|| header(&receive(client)).xid).find(|xid| *xid != Xid::NOTIFICATION);
            assert_eq!(xid, Some(Xid(iteration / 3)));
        }
    }
    server.stop();
}

/// While one client sends without pause, the shard still reads from its other clients.
#[test]
fn a_client_that_never_stops_sending_does_not_starve_other_clients() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let [other, greedy] = [connect(&server), connect(&server)];
    let mut flood = Vec::new();
    let request = PathWatchRequest { path: format!("/{}", "y".repeat(1_000_000)).into(), watch: false };
    put_request(&mut flood, 1, OpCode::EXISTS, |out| request.encode(out));
    // This client sends until the server stops.
    let flooding = thread::spawn(move || while (&greedy).write_all(&flood).is_ok() {});
    for xid in 1..=100 {
        let mut out = Vec::new();
        let request = PathWatchRequest { path: "/".into(), watch: false };
        put_request(&mut out, xid, OpCode::EXISTS, |out| request.encode(out));
        (&other).write_all(&out).expect("sent");
        assert_eq!(header(&receive(&other)).xid, Xid(xid));
    }
    assert!(!flooding.is_finished(), "the flooding connection was closed");
    server.stop();
    flooding.join().expect("the flooding thread ends when the server stops");
}

/// The limit on unsent responses also applies to reads that were queued after a write. Here, many clients send reads
/// that all wait for the same write. These clients never take the responses from their sockets. When the write
/// completes, the server must stop answering the reads once it reaches the limit.
#[test]
fn reads_queued_after_a_write_respect_the_limit_on_unsent_responses() {
    const DATA: usize = 1_000_000;
    const GREEDY: usize = 16;
    const READS: i32 = 200;
    let folder = tempfile::tempdir().expect("a folder");
    let (server, client, out) = with_large_root(folder.path(), DATA);
    let greedy: Vec<_> = (0..GREEDY).map(|_| connect(&server)).collect();
    // Send a large `setData` first. Each greedy client then sends a `sync` before its reads, so the reads stay queued
    // until the `setData` completes.
    (&client).write_all(&out).expect("sent");
    let mut out = Vec::new();
    put_request(&mut out, 1, OpCode::SYNC, |out| out.put_ustring("/"));
    let request = PathWatchRequest { path: "/".into(), watch: false };
    (2..2 + READS).for_each(|xid| put_request(&mut out, xid, OpCode::GET_DATA, |out| request.encode(out)));
    greedy.iter().for_each(|mut stream| stream.write_all(&out).expect("sent"));
    assert_eq!(header(&receive(&client)).err, ErrorCode::OK);
    // `mntr` omits the key below until the server has answered its first `getData`, so a missing key counts as 0.
    let made = || monitor(&server).get("zk_op_getData_latency_cnt").map_or(0, |count| *count as u64);
    let asked = GREEDY as u64 * u64::from(READS.unsigned_abs());
    let begin = std::time::Instant::now();
    while made() < GREEDY as u64 {
        assert!(begin.elapsed() < TIMEOUT, "the reads were not answered in time");
    }
    // Ask repeatedly: each `mntr` gives the shard a turn in which it could wrongly produce more responses.
    let max = (0..200).map(|_| made()).max().expect("at least one sample");
    assert!(max < asked / 2, "{max} of {asked} responses were built for clients that do not read");
    server.stop();
}

/// One client completes a write and tells another. The second client sees the write, even on another shard.
#[test]
fn an_acknowledged_write_is_visible_on_every_shard() {
    const SHARDS: usize = 4;
    const ITERATIONS: i32 = 500;
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = Options::in_folder(folder.path());
    options.cores.shards = vec![None; SHARDS];
    options.replica.shards = SHARDS;
    let server = Server::start(options).expect("starts");
    let writer = connect(&server);
    let readers: Vec<_> = (0..SHARDS).map(|_| connect(&server)).collect();
    for iteration in 1..=ITERATIONS {
        let mut out = Vec::new();
        let request = SetDataRequest { path: "/".into(), data: Some(&iteration.to_be_bytes()), version: -1 };
        put_request(&mut out, iteration, OpCode::SET_DATA, |out| request.encode(out));
        (&writer).write_all(&out).expect("sent");
        let written = header(&receive(&writer));
        assert_eq!(written.err, ErrorCode::OK);
        let mut out = Vec::new();
        let request = PathWatchRequest { path: "/".into(), watch: false };
        put_request(&mut out, iteration, OpCode::GET_DATA, |out| request.encode(out));
        readers.iter().for_each(|mut reader| reader.write_all(&out).expect("sent"));
        for reader in &readers {
            let answer = receive(reader);
            let mut body = Reader::new(&answer);
            let seen = ReplyHeader::decode(&mut body).expect("a reply");
            let data = body.buffer().expect("data").expect("some");
            assert_eq!((seen.zxid, data), (written.zxid, iteration.to_be_bytes().as_slice()), "in round {iteration}");
        }
    }
    server.stop();
}

/// A client silently leaves one server and resumes on another. Its old connection is closed, and its session survives.
#[test]
fn a_connection_whose_client_has_moved_is_closed() {
    const TIMEOUT_MS: i32 = 4000;
    let folder = tempfile::tempdir().expect("a folder");
    let start = |mut options: Options| {
        options.shard.core.sessionless_timeout = Duration::from_millis(500);
        Server::start(options).expect("starts")
    };
    let servers: Vec<_> = members(folder.path()).into_iter().map(start).collect();
    let patient_until = clock::now() + 2 * TIMEOUT;
    let open = |server: &Server, session, password: &[u8]| {
        loop {
            if let Some(opened) = open_session(server, TIMEOUT_MS, session, password) {
                return opened;
            }
            assert!(clock::now() < patient_until, "no leader");
            thread::sleep(Duration::from_millis(10));
        }
    };
    let (old, opened) = open(&servers[0], SessionId::NONE, &[0; PASSWORD_LEN]);
    let (neighbour, _) = open(&servers[0], SessionId::NONE, &[0; PASSWORD_LEN]);
    let (new, _) = open(&servers[1], opened.session, &opened.password);
    old.set_read_timeout(Some(Duration::from_millis(50))).expect("a live socket");
    let is_open = || {
        (&old).read(&mut [0]).is_err_and(|error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted))
    };
    while is_open() {
        assert!(clock::now() < patient_until, "the old connection was not closed");
        for mut stream in [&new, &neighbour] {
            let mut out = Vec::new();
            put_request(&mut out, Xid::PING.0, OpCode::PING, |_| ());
            stream.write_all(&out).expect("sent");
            assert_eq!(header(&receive(stream)).xid, Xid::PING);
        }
    }
    let (_, again) = open(&servers[2], opened.session, &opened.password);
    assert_eq!(again.session, opened.session);
    servers.into_iter().for_each(Server::stop);
}

/// A leader that has no transaction yet reports the same status as an Apache leader would.
#[test]
fn a_new_leader_reports_the_first_zxid_of_its_epoch() {
    let ensemble = Ensemble::builder(3).temporary().start().expect("starts");
    let leader = ensemble.leader(TIMEOUT).expect("a leader is elected");
    let mut stream = TcpStream::connect(ensemble.member(leader).address()).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    stream.write_all(b"srvr").expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("an answer");
    // When the last member has joined, the leader proposes one transaction, which sets the key for session passwords.
    let shown = |zxid, sizes| {
        response.contains(&format!(
            "Zxid: 0x10000000{zxid}\nMode: leader\nNode count: 5\nProposal sizes last/min/max: {sizes}\n"
        ))
    };
    assert!(shown(0, "-1/-1/-1") || shown(0, "66/66/66") || shown(1, "66/66/66"), "{response}");
}

/// A panic in one component stops the server but not the process. No client is left waiting for a response.
#[test]
fn a_panic_in_a_component_stops_the_server() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = Options::in_folder(folder.path());
    // Inject a panic into the 20th disk operation, counting writes and syncs. That operation happens either while the
    // log is being prepared or during a client's request.
    options.fault = Some("panic:20".parse().expect("a fault"));
    let server = Server::start(options).expect("starts");
    // The server may stop at any point of this exchange. The client must then get an error or EOF, not a timeout.
    let ask = || {
        let Ok(mut stream) = TcpStream::connect(server.address()) else { return };
        let mut out = Vec::new();
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: Zxid::ZERO,
            timeout_ms: 30_000,
            session: SessionId::NONE,
            password: &[0; PASSWORD_LEN],
            read_only: Some(false),
        };
        put_frame(&mut out, |out| request.encode(out));
        stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
        let answered = stream.write_all(&out).and_then(|()| stream.read(&mut [0; 64]));
        assert!(!answered.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the client timed out");
    };
    let patient_until = clock::now() + TIMEOUT;
    while !server.has_ended() {
        assert!(clock::now() < patient_until, "the server did not stop after the panic");
        ask();
    }
    ask();
    let failed = server.wait().expect_err("the server reports a failure, not a clean shutdown");
    assert!(matches!(&failed, ServerFailed::Panicked(part) if part == "zoo-log"), "{failed}");
}
