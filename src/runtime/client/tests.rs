//! Tests of the client over a real socket, against a scripted server and against a real server.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse};
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader, put_frame};
use zoo_core::wire::multi::{MultiHeader, MultiResult};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{AuthRequest, SetWatchesRequest};
use zoo_core::wire::response::{put_header_reply, put_reply};
use zoo_core::wire::watch_event::put_event_frame;

use super::*;
use crate::server::node::Server;
use crate::server::options::Options;

/// A timeout far longer than any test here needs.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// One accepted connection, as the scripted server sees it.
struct Peer(TcpStream);

impl Peer {
    fn accept(listener: &TcpListener) -> Self {
        // Poll, so that the test fails instead of hanging if the client never connects.
        listener.set_nonblocking(true).expect("a listener can poll");
        let deadline = Instant::now() + WAIT_MAX;
        let stream = loop {
            match listener.accept() {
                Ok((stream, _)) => break stream,
                Err(error) => {
                    assert!(error.kind() == io::ErrorKind::WouldBlock && Instant::now() < deadline, "{error}")
                }
            }
            thread::sleep(Duration::from_millis(5));
        };
        stream.set_nonblocking(false).expect("a socket can block");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("a socket takes a timeout");
        Self(stream)
    }

    fn frame(&mut self) -> Vec<u8> {
        let mut len = [0; 4];
        self.0.read_exact(&mut len).expect("a frame arrives");
        let mut payload = vec![0; usize::try_from(i32::from_be_bytes(len)).expect("a sane length")];
        self.0.read_exact(&mut payload).expect("a complete frame arrives");
        payload
    }

    /// Reads the connect request, and grants `session` with a timeout of `timeout_ms`.
    fn handshake(&mut self, session: i64, timeout_ms: i32) -> (SessionId, Zxid) {
        let payload = self.frame();
        let request = ConnectRequest::decode(&mut Reader::new(&payload)).expect("a connect request");
        let mut out = Vec::new();
        put_frame(&mut out, |out| {
            ConnectResponse {
                protocol_version: 0,
                timeout_ms,
                session: SessionId(session),
                password: [9; 16],
                read_only: Some(false),
            }
            .encode(out);
        });
        self.0.write_all(&out).expect("the client is still connected");
        (request.session, request.last_zxid_seen)
    }

    /// Returns the next request that is not a ping.
    fn request(&mut self) -> (RequestHeader, Vec<u8>) {
        loop {
            let payload = self.frame();
            let mut reader = Reader::new(&payload);
            let header = RequestHeader::decode(&mut reader).expect("a request header");
            if header.op != OpCode::PING {
                return (header, reader.rest().to_vec());
            }
            let mut out = Vec::new();
            put_header_reply(&mut out, Xid::PING, Zxid(0), ErrorCode::OK);
            self.send(&out);
        }
    }

    fn expect(&mut self, op: OpCode) -> (Xid, Vec<u8>) {
        let (header, body) = self.request();
        assert_eq!(header.op, op);
        (header.xid, body)
    }

    fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("the client is still connected");
    }
}

fn serve(script: impl FnOnce(TcpListener) + Send + 'static) -> (HostPort, thread::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("a bound port").port();
    (HostPort { host: "127.0.0.1".to_owned(), port }, thread::spawn(move || script(listener)))
}

fn client(host: &HostPort, chroot: &str) -> (Client, Receiver<Event>) {
    let (sender, events) = mpsc::channel();
    let builder = Client::builder(&format!("{host}{chroot}")).listener(move |event| drop(sender.send(event.clone())));
    (builder.connect_in_background().expect("a thread"), events)
}

fn next(events: &Receiver<Event>) -> Event {
    events.recv_timeout(WAIT_MAX).expect("an event arrives")
}

#[test]
fn reconnecting_restores_the_session_the_identities_and_the_watches() {
    let (host, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        assert_eq!(peer.handshake(7, 30_000).0, SessionId::NONE);
        let mut out = Vec::new();
        let (header, _) = peer.request();
        assert_eq!((header.op, header.xid), (OpCode::AUTH, Xid::AUTH));
        put_header_reply(&mut out, Xid::AUTH, Zxid(0), ErrorCode::OK);
        peer.send(&out);
        let (xid, body) = peer.expect(OpCode::GET_DATA);
        assert_eq!(Reader::new(&body).ustring().as_deref(), Ok("/app/a"));
        out.clear();
        put_reply(&mut out, xid, Zxid(5), |out| {
            out.put_buffer(Some(b"one"));
            Stat::default().encode(out);
        });
        peer.send(&out);
        // The next request is never answered.
        peer.expect(OpCode::DELETE);
        drop(peer);

        let mut peer = Peer::accept(&listener);
        assert_eq!(peer.handshake(7, 30_000), (SessionId(7), Zxid(5)));
        let (_, body) = peer.expect(OpCode::AUTH);
        let auth = AuthRequest::decode(&mut Reader::new(&body)).expect("an auth");
        assert_eq!((&*auth.scheme, auth.auth), ("digest", Some(&b"u:p"[..])));
        let (xid, body) = peer.expect(OpCode::SET_WATCHES2);
        assert_eq!(xid, Xid::SET_WATCHES);
        let watches = SetWatchesRequest::decode(OpCode::SET_WATCHES2, &mut Reader::new(&body)).expect("watches");
        assert_eq!(watches.relative_zxid, Zxid(5));
        assert_eq!(watches.data, ["/app/a"]);
        let mut out = Vec::new();
        put_header_reply(&mut out, Xid::AUTH, Zxid(0), ErrorCode::OK);
        put_event_frame(&mut out, EventType::NodeDataChanged, "/app/a", Zxid(6));
        put_header_reply(&mut out, Xid::SET_WATCHES, Zxid(6), ErrorCode::OK);
        peer.send(&out);
        let (xid, _) = peer.expect(OpCode::CLOSE_SESSION);
        let mut out = Vec::new();
        put_header_reply(&mut out, xid, Zxid(7), ErrorCode::OK);
        peer.send(&out);
    });
    let (client, events) = client(&host, "/app");
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connected));
    client.add_auth("digest", b"u:p").expect("the server accepts it");
    let (data, _, watch) = client.get_and_watch("/a").expect("an answer");
    assert_eq!(data, b"one");
    let lost = client.delete("/a", None).expect_err("the connection is lost");
    assert_eq!(lost, Error::new("delete", Some("/a"), ErrorCode::CONNECTION_LOSS));
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connecting));
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connected));
    let event = WatchEvent { kind: EventType::NodeDataChanged, path: "/a".to_owned(), zxid: Some(Zxid(6)) };
    assert_eq!(next(&events), Event::Watch(event.clone()));
    assert_eq!(watch.collect::<Vec<_>>(), [event]);
    assert_eq!(client.session_id(), SessionId(7));
    client.close();
    assert_eq!(next(&events), Event::Connection(ConnectionState::Closed));
    let refused = client.exists("/a").expect_err("closed");
    assert_eq!(refused.code(), Some(ErrorCode::SESSION_EXPIRED));
    server.join().expect("the scripted server finishes");
}

#[test]
fn events_are_delivered_before_later_responses() {
    let (host, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.handshake(1, 30_000);
        let (xid, _) = peer.expect(OpCode::CREATE);
        let mut out = Vec::new();
        put_event_frame(&mut out, EventType::NodeCreated, "/a", Zxid(2));
        put_reply(&mut out, xid, Zxid(2), |out| out.put_ustring("/a"));
        peer.send(&out);
        // After a response that matches no request, the client must close the connection.
        let mut out = Vec::new();
        put_header_reply(&mut out, Xid(77), Zxid(2), ErrorCode::OK);
        peer.send(&out);
        let mut rest = Vec::new();
        peer.0.read_to_end(&mut rest).expect("the client hangs up");
    });
    let (client, events) = client(&host, "");
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connected));
    let created = client.create_nullable("/a", None, CreateMode::Persistent, &AclList::OPEN);
    assert_eq!(created.as_deref(), Ok("/a"));
    let event = events.try_recv().expect("the event was delivered before the response");
    assert!(matches!(event, Event::Watch(WatchEvent { kind: EventType::NodeCreated, .. })));
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connecting));
    drop(client);
    server.join().expect("the scripted server finishes");
}

#[test]
fn session_expiry_is_a_terminal_state() {
    let (host, server) = serve(|listener| {
        Peer::accept(&listener).handshake(1, 30_000);
        Peer::accept(&listener).handshake(0, 0);
    });
    let (client, events) = client(&host, "");
    for state in [ConnectionState::Connected, ConnectionState::Connecting, ConnectionState::Expired] {
        assert_eq!(next(&events), Event::Connection(state));
    }
    assert_eq!(client.state(), ConnectionState::Expired);
    assert_eq!(client.sync("/").map_err(|error| error.code()), Err(Some(ErrorCode::SESSION_EXPIRED)));
    server.join().expect("the scripted server finishes");
}

#[test]
fn authentication_failure_is_a_terminal_state() {
    let (host, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.handshake(1, 30_000);
        peer.expect(OpCode::AUTH);
        let mut out = Vec::new();
        put_header_reply(&mut out, Xid::AUTH, Zxid(0), ErrorCode::AUTH_FAILED);
        peer.send(&out);
    });
    let (client, events) = client(&host, "");
    assert_eq!(next(&events), Event::Connection(ConnectionState::Connected));
    assert_eq!(client.add_auth("nope", b"").map_err(|error| error.code()), Err(Some(ErrorCode::AUTH_FAILED)));
    assert_eq!(next(&events), Event::Connection(ConnectionState::AuthFailed));
    assert!(!client.state().is_alive());
    server.join().expect("the scripted server finishes");
}

#[test]
fn requests_fail_when_no_server_is_reachable() {
    // Find a port on which nothing listens, by binding a free one and closing it again.
    let port = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a port").port();
    let host = HostPort { host: "127.0.0.1".to_owned(), port };
    let (client, _events) = client(&host, "");
    let error = client.children("/").expect_err("no server is listening");
    assert_eq!(error.to_string(), format!("children / failed: cannot connect to 127.0.0.1:{port}: connection refused"));
    assert_eq!(error.code(), Some(ErrorCode::CONNECTION_LOSS));
    assert!(client.state().is_alive());
    assert!(matches!(client.delete("a", None).expect_err("invalid").kind(), ErrorKind::InvalidPath(_)));
    let error = Client::builder(&host.to_string()).connect_timeout(Duration::ZERO).connect().expect_err("no server");
    assert_eq!(error.to_string(), format!("connect failed: cannot connect to {host}: connection refused"));
}

#[test]
fn many_requests_are_in_flight_at_once() {
    let (host, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.handshake(3, 30_000);
        let mut out = Vec::new();
        for number in 0..100 {
            let (xid, _) = peer.expect(OpCode::MULTI);
            assert_eq!(xid, Xid(number + 1));
            put_reply(&mut out, xid, Zxid(1), |out| {
                MultiResult::Check.encode(out);
                MultiHeader::END.encode(out);
            });
        }
        put_event_frame(&mut out, EventType::NodeDeleted, "/x", Zxid(2));
        peer.send(&out);
    });
    let (client, _events) = client(&host, "");
    let ops = [Op::check("/x", None)];
    let pending: Vec<_> = (0..100).map(|_| client.submit_multi(&ops).expect("submitted")).collect();
    for multi in pending {
        assert_eq!(multi.wait(), Ok(vec![MultiOutcome::Checked]));
    }
    assert_eq!(client.session_id(), SessionId(3));
    server.join().expect("the scripted server finishes");
}

#[test]
fn a_request_times_out_and_its_late_response_is_skipped() {
    let (host, server) = serve(|listener| {
        let mut peer = Peer::accept(&listener);
        peer.handshake(1, 30_000);
        let mut out = Vec::new();
        for op in [OpCode::SYNC, OpCode::CLOSE_SESSION] {
            put_header_reply(&mut out, peer.expect(op).0, Zxid(1), ErrorCode::OK);
        }
        peer.send(&out);
    });
    let client = Client::builder(&host.to_string()).request_timeout(Duration::from_millis(10)).connect();
    let client = client.expect("a session");
    assert_eq!(client.sync("/"), Err(Error::new("sync", Some("/"), ErrorCode::REQUEST_TIMEOUT)));
    drop(client);
    server.join().expect("the scripted server finishes");
}

#[test]
fn a_listener_that_panics_closes_the_client() {
    with_server(|address| {
        let client = Client::builder(address).listener(|_| panic!("on purpose")).connect_in_background()?;
        assert_eq!(client.sync("/"), Err(Error::new("sync", Some("/"), ErrorCode::SESSION_EXPIRED)));
        assert_eq!(client.state(), ConnectionState::Closed);
        Ok(())
    });
}

/// Runs `test` with the address of a real server.
fn with_server(test: impl FnOnce(&str) -> Result<(), Error>) {
    let directory = tempfile::tempdir().expect("a directory");
    let server = Server::start(Options::in_folder(directory.path())).expect("the server starts");
    let result = test(&server.address().to_string());
    server.stop();
    result.expect("all calls succeed");
}

#[test]
fn a_multi_uses_the_chroot_and_names_the_operation_that_failed() {
    with_server(|address| {
        Client::connect(address)?.create("/app", b"")?;
        let client = Client::connect(&format!("{address}/app"))?;
        let numbered = Op::create_nullable("/a/", None, CreateMode::PersistentSequential, &AclList::OPEN);
        let outcomes = client.multi(&[Op::create("/a", b"one"), numbered])?;
        assert_eq!(outcomes[1], MultiOutcome::Created("/a/0000000000".to_owned(), None));

        let failed = client.multi(&[Op::set("/a", b"two", None), Op::check("/a", Some(7)), Op::delete("/b", None)]);
        assert_eq!(failed, Err(Error::new("multi: check", Some("/a"), ErrorCode::BAD_VERSION)));
        let outcomes = client.multi_read(&[ReadOp::Get("/a"), ReadOp::Get("/b"), ReadOp::Children("/")])?;
        assert!(matches!(&outcomes[0], MultiOutcome::Data(data, _) if data == b"one"));
        assert_eq!(outcomes[1..], [MultiOutcome::Failed(ErrorCode::NO_NODE), MultiOutcome::Children(vec!["a".into()])]);
        Ok(())
    });
}

#[test]
fn a_write_after_a_read_spares_a_new_znode_with_the_same_version() {
    with_server(|address| {
        let client = Client::connect(address)?;
        let old = client.create("/lock", b"old")?;
        client.delete("/lock", None)?;
        let new = client.create("/lock", b"new")?;
        let refused = [
            client.set_if_unchanged("/lock", b"", &old).map(drop),
            client.set_acl_if_unchanged("/lock", &AclList::OPEN, &old).map(drop),
            client.delete_if_unchanged("/lock", &old),
        ];
        assert_eq!(refused.map(|result| result.map_err(|error| error.code())), [Err(Some(ErrorCode::BAD_VERSION)); 3]);
        assert_eq!(client.get("/lock")?, (b"new".to_vec(), new));
        client.set_acl_if_unchanged("/lock", &AclList::OPEN, &new)?;
        let changed = client.set_if_unchanged("/lock", b"", &new)?;
        assert!(client.delete_if_unchanged("/lock", &new).is_err());
        client.delete_if_unchanged("/lock", &changed)
    });
}

#[test]
fn a_persistent_watch_reports_a_reconnect_and_then_the_missed_change() {
    with_server(|address| {
        let writer = Client::connect(address)?;
        writer.create("/app", b"")?;
        let client = Client::connect(&format!("{address}/app"))?;
        let watch = client.watch("/", AddWatchMode::PersistentRecursive)?;
        {
            // The client cannot reconnect while its state is locked.
            let state = client.shared.state();
            let shared::Activity::Reading(socket) = &state.activity else { panic!("the client is not connected") };
            socket.shutdown(std::net::Shutdown::Both).expect("the socket is open");
            writer.create("/app/missed", b"")?;
        }
        let events = [(); 2].map(|()| watch.recv_timeout(WAIT_MAX).map(|event| (event.kind, event.path)));
        assert_eq!(events, [Ok((EventType::None, "/".into())), Ok((EventType::NodeCreated, "/missed".into()))]);
        Ok(())
    });
}

#[test]
fn dropping_a_client_closes_its_session_and_abandoning_it_does_not() {
    with_server(|address| {
        let observer = Client::connect(address)?;
        let (_, created) = observer.exists_and_watch("/dropped")?;
        let all = observer.watch("/", AddWatchMode::PersistentRecursive)?;
        let (abandoned, dropped) = (Client::connect(address)?, Client::connect(address)?);
        abandoned.create_nullable("/abandoned", None, CreateMode::Ephemeral, &AclList::OPEN)?;
        dropped.create_nullable("/dropped", None, CreateMode::Ephemeral, &AclList::OPEN)?;
        abandoned.abandon();
        drop(dropped);
        observer.sync("/")?;
        observer.close();

        let events = |watch: Watch| watch.map(|event| format!("{:?} {}", event.kind, event.path)).collect::<Vec<_>>();
        assert_eq!(events(created), ["NodeCreated /dropped"]);
        assert_eq!(events(all), ["NodeCreated /abandoned", "NodeCreated /dropped", "NodeDeleted /dropped"]);
        Ok(())
    });
}

#[test]
fn the_builder_authenticates_before_the_first_request() {
    with_server(|address| {
        let owner = Client::builder(address).auth("digest", b"user:password").connect_in_background()?;
        let acl = AclList::from_entries([Acl { perms: Perms::ALL, id: Id::new("auth", "") }].iter());
        owner.create_with("/secret", b"x", CreateMode::Persistent, &acl)?;
        assert_eq!(owner.get_acl("/secret")?.0[0].id.scheme, "digest");
        assert_eq!(
            Client::connect(address)?.get("/secret"),
            Err(Error::new("get", Some("/secret"), ErrorCode::NO_AUTH))
        );
        assert_eq!(Client::builder(address).auth("digest", b"user:password").connect()?.get("/secret")?.0, b"x");
        let error = Client::builder(address).auth("nope", b"").connect().expect_err("an unknown scheme");
        assert_eq!(error.code(), Some(ErrorCode::AUTH_FAILED));
        Ok(())
    });
}
