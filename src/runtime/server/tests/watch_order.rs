//! Checks the exact order of watch events and responses while clients send random requests concurrently. This includes
//! the case in which a shard postpones firing the watches of a large batch (`shard::commits::postponed`).

use std::collections::BTreeSet;

use zoo_core::random::Random;
use zoo_core::watch::{Tables, WatchKind, WatchTable, Watcher, WatcherType};
use zoo_core::wire::request::PathKindRequest;
use zoo_core::wire::watch_event::{EventType, decode_event};

use super::*;

/// The number of clients. Each client has its own group of znodes and mostly uses that group. So a client is often not
/// affected by the changes of other clients.
const CLIENTS: usize = 6;
const ZNODES_PER_GROUP: usize = 4;
const ITERATIONS: usize = 150;

#[derive(Clone, Debug)]
enum Request {
    /// A `multi` that sets the data of these znodes.
    Set(Vec<String>),
    Watch(String, WatchKind),
    Unwatch(String),
    Ping,
}

/// A response, and the events that the client received since the previous response.
struct Step {
    request: Request,
    events: Vec<(Zxid, String)>,
    zxid: Zxid,
}

/// Generates random requests.
struct Generator(Random);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0.index(bound)
    }

    fn request(&mut self, client: usize) -> Request {
        let group = format!("/{}", if self.below(4) == 0 { self.below(CLIENTS) } else { client });
        let path = format!("{group}/{}", self.below(ZNODES_PER_GROUP));
        match self.below(16) {
            0 => {
                let len = 1 + self.below(400);
                Request::Set((0..len).map(|_| format!("{group}/{}", self.below(ZNODES_PER_GROUP))).collect())
            }
            1..=4 => Request::Set(vec![path]),
            5..=7 => Request::Watch(path, WatchKind::Data),
            8 => Request::Watch(path, WatchKind::Persistent),
            9 => Request::Watch(group, WatchKind::PersistentRecursive),
            10..=12 => Request::Unwatch(path),
            13 | 14 => Request::Unwatch(group),
            _ => Request::Ping,
        }
    }
}

fn put(out: &mut Vec<u8>, request: &Request) {
    let mut with_kind = |op, path: &str, kind| {
        put_request(out, 1, op, |out| PathKindRequest { path: path.into(), kind }.encode(out));
    };
    match request {
        Request::Watch(path, WatchKind::Persistent) => with_kind(OpCode::ADD_WATCH, path, 0),
        Request::Watch(path, WatchKind::PersistentRecursive) => with_kind(OpCode::ADD_WATCH, path, 1),
        Request::Unwatch(path) => with_kind(OpCode::REMOVE_WATCHES, path, 3),
        Request::Watch(path, _) => {
            put_request(out, 1, OpCode::GET_DATA, |out| {
                PathWatchRequest { path: path.into(), watch: true }.encode(out)
            });
        }
        Request::Set(paths) => {
            let set =
                |path: &String| MultiOp::SetData(SetDataRequest { path: path.clone().into(), data: None, version: -1 });
            put_request(out, 1, OpCode::MULTI, |out| encode_multi(&Vec::from_iter(paths.iter().map(set)), out));
        }
        Request::Ping => put_request(out, Xid::PING.0, OpCode::PING, |_| {}),
    }
}

/// Sends the requests together, and reads until all are answered.
fn exchange(mut stream: &TcpStream, requests: Vec<Request>) -> Vec<Step> {
    let mut out = Vec::new();
    requests.iter().for_each(|request| put(&mut out, request));
    stream.write_all(&out).expect("sent");
    let step = |request| {
        let mut events = Vec::new();
        loop {
            let frame = receive(stream);
            let reader = &mut Reader::new(&frame);
            let ReplyHeader { xid, zxid, err } = ReplyHeader::decode(reader).expect("a header");
            if xid != Xid(-1) {
                assert!(matches!(err, ErrorCode::OK | ErrorCode::NO_WATCHER), "{request:?}: {err:?}");
                return Step { request, events, zxid };
            }
            events.push((zxid, decode_event(reader).expect("an event").2));
        }
    };
    requests.into_iter().map(step).collect()
}

/// Checks that one client received the right watch events, and returns their number. The expected events come from
/// replaying the client's requests on a separate watch table.
///
/// Each response carries a zxid. Before a response, the client must have received exactly the events of the changes up
/// to that zxid.
fn check(steps: &[Step], changes: &BTreeMap<Zxid, &[String]>) -> usize {
    let (mut table, mut seen) = (WatchTable::new(1), Zxid::ZERO);
    for Step { request, events, zxid } in steps {
        assert!(*zxid >= seen, "the response to {request:?} shows an older version than the previous response");
        let mut expected = Vec::new();
        for (changed_at, paths) in changes.range(seen..=*zxid).filter(|(changed_at, _)| **changed_at > seen) {
            for path in *paths {
                table.fire(EventType::NodeDataChanged, path, Tables::Data, |_| {
                    expected.push((*changed_at, path.clone()))
                });
            }
        }
        assert_eq!(*events, expected, "the events before the response to {request:?} at {zxid}");
        seen = *zxid;
        match request {
            Request::Watch(path, kind) => _ = table.add(path, *kind, Watcher(0)),
            Request::Unwatch(path) => _ = table.remove(path, WatcherType::Any, Watcher(0)),
            Request::Set(_) | Request::Ping => {}
        }
    }
    steps.iter().map(|step| step.events.len()).sum()
}

fn start(folder: &std::path::Path, watch_visits_max: usize) -> Server {
    let mut options = Options::in_folder(folder);
    options.shard.core.watch_visits_max = watch_visits_max;
    let server = Server::start(options).expect("starts");
    let groups = (0..CLIENTS).map(|group| format!("/{group}"));
    let children = |group: String| (0..ZNODES_PER_GROUP).map(move |znode| format!("{group}/{znode}"));
    let paths: BTreeSet<_> = groups.clone().chain(groups.flat_map(children)).collect();
    create_all(&connect(&server), &Vec::from_iter(paths));
    server
}

fn run(watch_visits_max: usize) {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), watch_visits_max);
    let history = |client: usize, stream: TcpStream| {
        let mut random = Generator(Random::xorshift(0x9E37_79B9_7F4A_7C15 + client as u64).without_low_bits(8));
        let iteration = |_| exchange(&stream, (0..=random.below(8)).map(|_| random.request(client)).collect());
        Vec::from_iter((0..ITERATIONS).flat_map(iteration))
    };
    let histories: Vec<_> = thread::scope(|scope| {
        let streams = (0..CLIENTS).map(|_| connect(&server)).enumerate();
        let clients: Vec<_> = streams.map(|(client, stream)| scope.spawn(move || history(client, stream))).collect();
        clients.into_iter().map(|client| client.join().expect("every request is answered")).collect()
    });
    let written = histories.iter().flatten().filter_map(|step| match &step.request {
        Request::Set(paths) => Some((step.zxid, paths.as_slice())),
        _ => None,
    });
    let changes = written.collect();
    let events: usize = histories.iter().map(|steps| check(steps, &changes)).sum();
    assert!(events > 10_000, "the test must trigger watches: {events}");
    server.stop();
}

#[test]
fn events_and_responses_are_in_exact_order() {
    run(usize::MAX);
}

#[test]
fn events_and_responses_are_in_exact_order_while_changes_are_postponed() {
    run(1);
    run(100);
    run(400);
}

/// The shard fires the watches of a large `multi` in slices, and must serve unaffected clients between the slices. In
/// this test, a slice covers only one change, so the `multi` takes tens of thousands of slices.
#[test]
fn an_unaffected_watcher_is_served_while_changes_are_postponed() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), 1);
    let [writer, affected, other] = [(); 3].map(|()| connect(&server));
    exchange(&affected, vec![Request::Watch("/0/0".to_owned(), WatchKind::Persistent)]);
    let before = exchange(&other, vec![Request::Watch("/1".to_owned(), WatchKind::PersistentRecursive)])[0].zxid;
    // The test expects `other` to get its response while the shard is still firing the watches of the `multi`. On a
    // busy machine, the test thread may not run again until the shard has finished. The test then cannot tell whether
    // the response came early, so it makes several attempts.
    let is_served_early = |_| {
        let mut out = Vec::new();
        put(&mut out, &Request::Set(vec!["/0/0".to_owned(); 40_000]));
        (&writer).write_all(&out).expect("sent");
        receive(&affected);
        let seen = exchange(&other, vec![Request::Watch("/1/0".to_owned(), WatchKind::Data)])[0].zxid;
        assert!(seen > before, "the response shows the version after the multi");
        writer.set_nonblocking(true).expect("a live socket");
        let is_early = writer.peek(&mut [0]).is_err();
        writer.set_nonblocking(false).expect("a live socket");
        assert_eq!(exchange(&affected, vec![Request::Ping])[0].events.len(), 39_999);
        receive(&writer);
        is_early
    };
    assert!((0..5).any(is_served_early), "the unaffected client always waited for the end of the multi");
    server.stop();
}

/// A watcher must get a response even if another client never stops changing the watched path.
///
/// In this test, the writer makes changes faster than the shard can fire their watches, so the shard postpones the
/// firing. The shard then *holds* the watcher: it delays the watcher's requests until all postponed watches have fired.
/// It would also hold a client that sends a large `multi`, but this writer's requests are small. So the changes keep
/// coming, and the watcher could wait forever.
#[test]
fn a_suspended_watcher_is_served_although_changes_keep_coming() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), 1);
    let [writer, watcher] = [(); 2].map(|()| connect(&server));
    exchange(&watcher, vec![Request::Watch("/0/0".to_owned(), WatchKind::Persistent)]);
    let deadline = clock::now() + TIMEOUT;
    thread::scope(|scope| {
        let ping = scope.spawn(|| {
            receive(&watcher);
            exchange(&watcher, vec![Request::Ping]);
        });
        while !ping.is_finished() {
            assert!(clock::now() < deadline, "the watcher gets no response while the writer continues");
            exchange(&writer, vec![Request::Set(vec!["/0/0".to_owned(); 100]); 100]);
        }
    });
    server.stop();
}
