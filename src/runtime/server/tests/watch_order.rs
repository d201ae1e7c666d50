//! Checks the exact order of watch events and responses while clients send random requests concurrently. This includes
//! the case in which a shard fires the watches of a large batch in bursts (`shard::commits::fan_out`).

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
            Request::Watch(path, kind) => table.add(path, *kind, Watcher(0)),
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
fn events_and_responses_are_in_exact_order_in_bursts() {
    run(0);
    run(12);
    run(50);
}
