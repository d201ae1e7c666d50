//! Tests the limits that keep one client from using up the server's memory and time at the expense of other clients.

use zoo_core::wire::watch_event::decode_event;

use super::*;

fn send(mut stream: &TcpStream, op: OpCode, body: impl FnOnce(&mut Vec<u8>)) {
    let mut out = Vec::new();
    put_request(&mut out, 1, op, body);
    stream.write_all(&out).expect("sent");
}

fn add_watch(stream: &TcpStream, path: &str) -> std::io::Result<Vec<u8>> {
    send(stream, OpCode::ADD_WATCH, |out| {
        out.put_ustring(path);
        out.put_i32(0);
    });
    try_receive(stream)
}

fn put_sets(out: &mut Vec<u8>, count: usize) {
    let set = || MultiOp::SetData(SetDataRequest { path: "/".into(), data: None, version: -1 });
    encode_multi(&std::iter::repeat_with(set).take(count).collect::<Vec<_>>(), out);
}

#[test]
fn the_connection_with_the_most_watches_is_closed() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut options = watched(folder.path());
    options.shard.core.watch_bytes_max = 100_000;
    let server = Server::start(options).expect("starts");
    let (modest, greedy) = (connect(&server), connect(&server));
    add_watch(&modest, "/").expect("answered");
    let path = |number| format!("/{number:01000}");
    let set = (0..1000).take_while(|number| add_watch(&greedy, &path(*number)).is_ok()).count();
    assert!((80..100).contains(&set), "{set} watches of 1 KB in 100 KB");
    assert_eq!(header(&add_watch(&modest, &path(0)).expect("answered")).err, ErrorCode::OK);
    assert_eq!(monitored(&server, "zk_connections_shed_count"), 1);
    server.stop();
}

/// All multis are answered, even if some clients disconnect while their multis wait or run.
#[test]
fn large_multis_of_many_connections_are_all_answered() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let mut clients: Vec<_> = (0..6).map(|_| connect(&server)).collect();
    let set = MultiOp::SetData(SetDataRequest { path: "/".into(), data: Some(&vec![7; 300_000]), version: -1 });
    for client in clients.iter().chain(&clients) {
        send(client, OpCode::MULTI, |out| encode_multi(std::slice::from_ref(&set), out));
    }
    clients.truncate(4);
    for client in clients.iter().chain(&clients) {
        assert_eq!(header(&receive(client)).err, ErrorCode::OK);
    }
    server.stop();
}

/// A client writes to a znode that it watches: first a large multi, then single writes. The multi produces so many
/// watch events that the shard fires the remaining events of the batch in groups (see `shard::commits::fan_out`). The event of
/// each single write must still arrive directly before that write's response.
#[test]
fn a_watcher_that_writes_gets_each_event_right_before_its_response() {
    const SETS: usize = 2000;
    const SINGLES: usize = 300;
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let watchers: Vec<_> = (0..12).map(|_| connect(&server)).collect();
    for watcher in &watchers {
        add_watch(watcher, "/").expect("answered");
    }
    let mut out = Vec::new();
    put_request(&mut out, 1, OpCode::MULTI, |out| put_sets(out, SETS));
    let set = SetDataRequest { path: "/".into(), data: None, version: -1 };
    (0..SINGLES).for_each(|_| put_request(&mut out, 2, OpCode::SET_DATA, |out| set.encode(out)));
    (&watchers[0]).write_all(&out).expect("sent");
    let events_before_response = |stream| {
        std::iter::repeat_with(|| receive(stream)).take_while(|frame| header(frame).xid == Xid::NOTIFICATION).count()
    };
    assert_eq!(events_before_response(&watchers[0]), SETS);
    assert_eq!([(); SINGLES].map(|()| events_before_response(&watchers[0])), [1; SINGLES]);
    for watcher in &watchers[1..] {
        send(watcher, OpCode::EXISTS, |out| PathWatchRequest { path: "/".into(), watch: false }.encode(out));
        assert_eq!(events_before_response(watcher), SETS + SINGLES);
    }
    server.stop();
}

/// Watch events must arrive before later responses, even when the watchers share the events. The `multi` requests in
/// this test fire too many events for the shard to copy each one to every watcher. So the shard encodes most events
/// only once, into shared blocks (see `shard::connection::output`).
#[test]
fn shared_events_arrive_before_the_responses_that_show_their_changes() {
    const SETS: usize = 5000;
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(watched(folder.path())).expect("starts");
    let watchers: Vec<_> = (0..12).map(|_| connect(&server)).collect();
    for watcher in &watchers {
        add_watch(watcher, "/").expect("answered");
    }
    let (writer, others) = watchers.split_first().expect("at least one watcher");
    let mut out = Vec::new();
    for xid in 1..=3 {
        put_request(&mut out, xid, OpCode::MULTI, |out| put_sets(out, SETS));
    }
    (&mut &*writer).write_all(&out).expect("sent");
    let events_before_response = |stream| {
        let is_event = |frame: &Vec<u8>| header(frame).xid == Xid::NOTIFICATION;
        let path = |frame: Vec<u8>| decode_event(&mut Reader::new(&frame[ReplyHeader::LEN..])).expect("an event").2;
        std::iter::repeat_with(|| receive(stream)).take_while(is_event).map(path).filter(|path| path == "/").count()
    };
    assert_eq!([(); 3].map(|()| events_before_response(writer)), [SETS; 3]);
    for watcher in others {
        send(watcher, OpCode::EXISTS, |out| PathWatchRequest { path: "/".into(), watch: false }.encode(out));
        assert_eq!(events_before_response(watcher), 3 * SETS);
    }
    server.stop();
}
