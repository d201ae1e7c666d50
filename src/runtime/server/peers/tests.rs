//! Tests [`Peers`] over loopback sockets. Several servers run on one executor, and the test itself simulates the
//! remaining servers.

use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;

use zoo_core::quorum::{Configurations, HostPort, Member, Membership, PeerAddress, PeerType, Quorums};
use zoo_core::wire::election::{FRAME_MAX, Hello, HelloForm, put_frame, read_frame};

use super::*;
use crate::os::executor::inbox::{self, Sender};
use crate::os::executor::{self, sleep, spawn, spawn_local, timeout};
use crate::os::fs::scratch::Place;
use crate::os::net::socket::Stream;
use crate::server::learner_stream::{LearnerStream, Piece, Start};

/// Timeout for every step of these tests.
const LIMIT: Duration = Duration::from_secs(20);

/// Runs a test on an executor, for a bounded time.
fn on_executor<F: Future<Output = ()> + 'static>(name: &str, make: impl FnOnce() -> F + Send + 'static) {
    let executor = spawn(name, None, executor::Options::default(), move || async move {
        timeout(Duration::from_secs(60), make()).await.expect("the test ends in time");
    });
    executor.expect("starts").join().expect("no panic");
}

fn listen() -> Listener {
    Listener::bind("127.0.0.1:0".parse().expect("an address"), 64).expect("a free port")
}

/// Returns a port without a listener.
fn free_port() -> u16 {
    listen().local_addr().port()
}

/// Builds a membership from tuples of server id, quorum port and election port.
fn membership(ports: &[(i64, u16, u16)]) -> Arc<Membership> {
    let host = |port| HostPort { host: "127.0.0.1".to_owned(), port };
    let members: BTreeMap<_, _> = ports
        .iter()
        .map(|&(id, quorum, election)| {
            let addresses = vec![PeerAddress { quorum: host(quorum), election: host(election) }];
            let peer_type = PeerType::Participant;
            (ServerId(id), Member { id: ServerId(id), addresses, peer_type, client: None, secure_client: None })
        })
        .collect();
    Arc::new(Membership::new(members, Quorums::Majority, 0).expect("good members"))
}

fn options(my_id: i64, membership: &Arc<Membership>) -> PeerOptions {
    PeerOptions { handshake_timeout: LIMIT, ..PeerOptions::new(ServerId(my_id), membership.clone()) }
}

/// A server's peer connections, and the events that it has received.
struct Server {
    peers: Peers,
    received: VecDeque<Event>,
    skips_peers: bool,
}

impl Server {
    fn start(options: PeerOptions, election_port: Vec<Listener>) -> Self {
        Self {
            peers: Peers::start(options, election_port, Place::default()),
            received: VecDeque::new(),
            skips_peers: true,
        }
    }

    async fn next(&mut self) -> Event {
        while self.received.is_empty() {
            timeout(LIMIT, poll_fn(|cx| self.peers.poll_ready(cx))).await.expect("an event arrives in time");
            self.received.extend(self.peers.drain());
            // Skip connect and disconnect events unless the test asks for them.
            self.received
                .retain(|event| !self.skips_peers || !matches!(event, Event::PeerConnected(_) | Event::PeerLost(_)));
        }
        self.received.pop_front().expect("an event was received")
    }

    async fn notification(&mut self) -> (i64, Vec<u8>) {
        match self.next().await {
            Event::Notification { from, bytes } => (from.0, bytes),
            other => panic!("a vote was expected, not {}", name(&other)),
        }
    }

    async fn opened(&mut self) -> LinkId {
        match self.next().await {
            Event::LinkOpened(link, _) => link,
            other => panic!("a link was expected, not {}", name(&other)),
        }
    }

    fn notify(&self, to: i64, vote: &[u8]) {
        self.peers.notify(ServerId(to), vote.into());
    }

    /// Checks that no event arrives within 100 ms.
    async fn receives_nothing(&mut self) {
        sleep(Duration::from_millis(100)).await;
        self.received.extend(self.peers.drain());
        if let Some(event) = self.received.front() {
            panic!("nothing was expected, not {}", name(event));
        }
    }
}

fn name(event: &Event) -> String {
    match event {
        Event::Notification { from, bytes } => format!("a vote of {}: {bytes:?}", from.0),
        Event::PeerConnected(peer) => format!("{peer:?} connected"),
        Event::PeerLost(peer) => format!("{peer:?} lost"),
        Event::LinkOpened(link, _) => format!("{link:?} opened"),
        Event::LinkBytes(link, bytes) => format!("{} bytes of {link:?}", bytes.len()),
        Event::LinkProgress(link) => format!("{link:?} takes a state"),
        Event::LinkSent(link) => format!("{link:?} has taken what it was sent"),
        Event::LinkClosed(link) => format!("{link:?} closed"),
        Event::LeaderConnected(dial) => format!("{dial:?} connected"),
        Event::LeaderBytes(dial, bytes) => format!("{} bytes of {dial:?}", bytes.len()),
        Event::LeaderLost(dial) => format!("{dial:?} lost"),
        _ => "something else".to_owned(),
    }
}

/// Another server's side of an election connection.
struct Other {
    stream: Stream,
    bytes: Vec<u8>,
}

impl Other {
    fn new(stream: Stream) -> Self {
        Self { stream, bytes: Vec::new() }
    }

    /// Connects to `port` as server `id`, and announces `own` as its election port.
    async fn dial(port: u16, id: i64, own: u16) -> Self {
        Self::send_handshake(connect(port).await, id, own).await
    }

    async fn send_handshake(stream: Stream, id: i64, own: u16) -> Self {
        let mut hello = Vec::new();
        let addresses = vec![("127.0.0.1".to_owned(), own)];
        Hello { form: HelloForm::V1, server: ServerId(id), addresses }.encode(&mut hello);
        stream.write_all(&hello).await.expect("written");
        Self::new(stream)
    }

    /// Accepts the next connection at `listener`. Also returns the peer's identity from the handshake.
    async fn accept(listener: &Listener) -> (Self, i64) {
        let accepted = timeout(LIMIT, listener.accept()).await.expect("dialled in time").expect("a connection");
        let mut other = Self::new(Stream::adopt(accepted));
        loop {
            if let Some((hello, len)) = Hello::read(&other.bytes).expect("a handshake") {
                other.bytes.drain(..len);
                return (other, hello.server.0);
            }
            assert!(other.more().await, "the complete handshake arrives");
        }
    }

    async fn more(&mut self) -> bool {
        timeout(LIMIT, self.stream.read(&mut self.bytes)).await.expect("in time").is_ok_and(|len| len > 0)
    }

    /// Returns the next vote, or `None` if the connection has closed.
    async fn vote(&mut self) -> Option<Vec<u8>> {
        loop {
            let frame = read_frame(&self.bytes).expect("a frame").map(|(vote, len)| (vote.to_vec(), len));
            if let Some((vote, len)) = frame {
                self.bytes.drain(..len);
                return Some(vote);
            }
            if !self.more().await {
                return None;
            }
        }
    }

    async fn send(&self, vote: &[u8]) {
        let mut frame = Vec::new();
        put_frame(vote, &mut frame);
        self.stream.write_all(&frame).await.expect("written");
    }
}

/// Connects as soon as the port is open.
async fn connect(port: u16) -> Stream {
    let retry = async {
        loop {
            match Stream::connect(SocketAddr::from(([127, 0, 0, 1], port)), LIMIT).await {
                Ok(stream) => return stream,
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        }
    };
    timeout(LIMIT, retry).await.expect("the port opens in time")
}

#[test]
fn votes_are_delivered_both_ways_regardless_of_which_peer_sends_first() {
    on_executor("votes-both", || async {
        for first in [1, 2] {
            let ports = [listen(), listen()];
            let [one, two] = [0, 1].map(|at: usize| ports[at].local_addr().port());
            let members = membership(&[(1, 1, one), (2, 2, two)]);
            let [port_one, port_two] = ports;
            let mut servers = [
                Server::start(options(1, &members), vec![port_one]),
                Server::start(options(2, &members), vec![port_two]),
            ];
            let (sender, receiver) = (first - 1, 2 - first);
            servers[sender].notify(receiver as i64 + 1, b"first");
            assert_eq!(servers[receiver].notification().await, (first as i64, b"first".to_vec()));
            servers[receiver].notify(first as i64, b"second");
            assert_eq!(servers[sender].notification().await, (receiver as i64 + 1, b"second".to_vec()));
            for number in 0..50_u8 {
                servers[sender].notify(receiver as i64 + 1, &[number]);
                assert_eq!(servers[receiver].notification().await.1, [number]);
            }
        }
    });
}

#[test]
fn the_smaller_id_is_dialled_back_and_the_last_vote_is_sent_again() {
    on_executor("votes-smaller", || async {
        let (own, theirs) = (listen(), listen());
        let (own_port, their_port) = (own.local_addr().port(), theirs.local_addr().port());
        let members = membership(&[(1, 1, own_port), (9, 2, their_port)]);
        let mut server = Server::start(options(1, &members), vec![own]);
        server.notify(9, b"old");
        server.notify(9, b"new");
        let (mut announced, id) = Other::accept(&theirs).await;
        assert_eq!(id, 1);
        assert_eq!(announced.vote().await, None, "we lose the challenge and end the connection");

        let mut other = Other::dial(own_port, 9, their_port).await;
        assert_eq!(other.vote().await.as_deref(), Some(&b"new"[..]), "the newest vote replaced the older one");
        other.send(b"theirs").await;
        assert_eq!(server.notification().await, (9, b"theirs".to_vec()));

        // The peer connects again, as if it had lost the first connection without this server noticing.
        let mut second = Other::dial(own_port, 9, their_port).await;
        assert_eq!(second.vote().await.as_deref(), Some(&b"new"[..]));
        assert_eq!(other.vote().await, None, "the older connection ends");
        server.notify(9, b"newer");
        assert_eq!(second.vote().await.as_deref(), Some(&b"newer"[..]));

        drop(second);
        let (_, id) = Other::accept(&theirs).await;
        assert_eq!(id, 1, "the server redials after the connection breaks");
        let mut third = Other::dial(own_port, 9, their_port).await;
        assert_eq!(third.vote().await.as_deref(), Some(&b"newer"[..]), "the last vote is sent again");
    });
}

#[test]
fn the_larger_id_makes_the_connection() {
    on_executor("votes-larger", || async {
        let (own, theirs) = (listen(), listen());
        let (own_port, their_port) = (own.local_addr().port(), theirs.local_addr().port());
        let members = membership(&[(5, 1, own_port), (2, 2, their_port)]);
        let mut server = Server::start(options(5, &members), vec![own]);

        let mut announced = Other::dial(own_port, 2, their_port).await;
        assert_eq!(announced.vote().await, None);
        let (other, id) = Other::accept(&theirs).await;
        assert_eq!(id, 5, "the server dials back even without a vote to send");
        other.send(b"hello").await;
        assert_eq!(server.notification().await, (2, b"hello".to_vec()));

        // The peer dials again, as if it had restarted without this server noticing. This server closes the old
        // connection and dials back.
        let mut other = other;
        server.notify(2, b"mine");
        assert_eq!(other.vote().await.as_deref(), Some(&b"mine"[..]));
        Other::dial(own_port, 2, their_port).await;
        let (mut again, _) = Other::accept(&theirs).await;
        assert_eq!(again.vote().await.as_deref(), Some(&b"mine"[..]));
        assert_eq!(other.vote().await, None);
    });
}

#[test]
fn a_peer_that_starts_late_receives_only_the_newest_vote() {
    on_executor("votes-late", || async {
        let (own, their_port) = (listen(), free_port());
        let members = membership(&[(5, 1, own.local_addr().port()), (2, 2, their_port)]);
        let server = Server::start(options(5, &members), vec![own]);
        for number in 0..10_u8 {
            server.notify(2, &[number]);
            sleep(Duration::from_millis(10)).await;
        }
        let theirs = Listener::bind(SocketAddr::from(([127, 0, 0, 1], their_port)), 8).expect("still free");
        let (mut other, _) = Other::accept(&theirs).await;
        assert_eq!(other.vote().await, Some(vec![9]));
    });
}

#[test]
fn peers_are_reported_as_connected_or_lost() {
    on_executor("votes-reach", || async {
        let (own, their_port) = (listen(), free_port());
        let members = membership(&[(5, 1, own.local_addr().port()), (2, 2, their_port)]);
        let mut server = Server::start(options(5, &members), vec![own]);
        server.skips_peers = false;
        server.notify(2, b"vote");
        assert!(matches!(server.next().await, Event::PeerLost(ServerId(2))), "the peer is not listening");
        let theirs = Listener::bind(SocketAddr::from(([127, 0, 0, 1], their_port)), 8).expect("still free");
        let (other, _) = Other::accept(&theirs).await;
        // The server emits `PeerLost` for each failed connection attempt. Skip these events until it has connected.
        loop {
            match server.next().await {
                Event::PeerLost(ServerId(2)) => {}
                Event::PeerConnected(ServerId(2)) => break,
                other => panic!("unexpected event: {}", name(&other)),
            }
        }
        drop(other);
        assert!(matches!(server.next().await, Event::PeerLost(ServerId(2))));
    });
}

/// A host that does not answer. Its accept queue is full, so its kernel drops new connection attempts.
struct Silent {
    port: Listener,
    waiting: Vec<Stream>,
}

impl Silent {
    async fn new() -> Self {
        let port = Listener::bind("127.0.0.1:0".parse().expect("an address"), 1).expect("a free port");
        let mut waiting = Vec::new();
        while let Ok(stream) = Stream::connect(port.local_addr(), Duration::from_millis(100)).await {
            waiting.push(stream);
        }
        Self { port, waiting }
    }

    /// Empties the accept queue, so that later connection attempts succeed.
    async fn answers(self) -> Listener {
        for _ in &self.waiting {
            self.port.accept().await.expect("a queued connection");
        }
        self.port
    }
}

/// This timeout is shorter than the kernel's delay before it retransmits a SYN. So if a `Silent` host drops the first
/// SYN, the connection attempt times out.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);

#[test]
fn a_server_that_is_removed_and_added_again_is_dialled_again() {
    on_executor("votes-again", || async {
        let (own, theirs) = (listen(), Silent::new().await);
        let own_port = own.local_addr().port();
        let alone = membership(&[(5, 1, own_port)]);
        let both = membership(&[(5, 1, own_port), (2, 2, theirs.port.local_addr().port())]);
        let options = PeerOptions { connect_timeout: CONNECT_TIMEOUT, ..options(5, &both) };
        let mut server = Server::start(options, vec![own]);
        server.skips_peers = false;
        server.notify(2, b"old");
        // Yield a few times, so that the connection attempt starts.
        for _ in 0..10 {
            executor::yield_now().await;
        }
        server.peers.configure(Configurations::new(alone, None));
        server.peers.configure(Configurations::new(both, None));
        server.notify(2, b"new");
        for _ in 0..2 {
            assert!(matches!(server.next().await, Event::PeerLost(ServerId(2))), "the dial fails");
        }
        let (mut other, _) = Other::accept(&theirs.answers().await).await;
        assert_eq!(other.vote().await.as_deref(), Some(&b"new"[..]));
    });
}

#[test]
fn a_broken_connection_is_redialed_while_earlier_dials_are_pending() {
    on_executor("votes-waiting", || async {
        let (own, theirs) = (listen(), Silent::new().await);
        let (own_port, their_port) = (own.local_addr().port(), theirs.port.local_addr().port());
        let members = membership(&[(1, 1, own_port), (9, 2, their_port)]);
        let options = PeerOptions { connect_timeout: CONNECT_TIMEOUT, ..options(1, &members) };
        let server = Server::start(options, vec![own]);
        server.notify(9, b"vote");
        // In each iteration, peer 9 connects and then drops the connection, so the server redials it. Peer 9's port
        // does not answer yet, so none of the server's dials completes.
        for _ in 0..4 {
            let mut other = Other::dial(own_port, 9, their_port).await;
            assert_eq!(other.vote().await.as_deref(), Some(&b"vote"[..]));
        }
        let (_, id) = Other::accept(&theirs.answers().await).await;
        assert_eq!(id, 1);
    });
}

/// Waits until the port at `address` accepts connections. If `is_open` is false, waits until it refuses them.
async fn becomes(is_open: bool, address: SocketAddr) {
    let change = async {
        while Stream::connect(address, LIMIT).await.is_ok() != is_open {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(LIMIT, change).await.unwrap_or_else(|| panic!("{address} did not reach open={is_open} in time"));
}

/// Checks that a peer can connect to `address` and deliver its vote.
async fn takes_votes(server: &mut Server, address: SocketAddr) {
    let other = Other::send_handshake(Stream::connect(address, LIMIT).await.expect("connects"), 9, 1).await;
    other.send(b"vote").await;
    assert_eq!(server.notification().await, (9, b"vote".to_vec()), "{address}");
}

#[test]
fn a_new_election_address_is_opened_alongside_the_existing_one() {
    on_executor("votes-address", || async {
        let own = listen();
        let port = own.local_addr().port();
        let [one, two] = [1, 2].map(|last| SocketAddr::from(([127, 0, 0, last], port)));
        let at = |places: &[SocketAddr]| {
            let mut members = membership(&[(1, 1, port)]).members.clone();
            let host = |place: &SocketAddr| HostPort { host: place.ip().to_string(), port };
            members.get_mut(&ServerId(1)).expect("a member").addresses =
                places.iter().map(|place| PeerAddress { quorum: host(place), election: host(place) }).collect();
            Arc::new(Membership::new(members, Quorums::Majority, 0).expect("good members"))
        };
        let mut server = Server::start(options(1, &at(&[one])), vec![own]);
        server.peers.configure(Configurations::new(at(&[one, two]), None));
        becomes(true, two).await;
        takes_votes(&mut server, two).await;
        takes_votes(&mut server, one).await;
        server.peers.configure(Configurations::new(at(&[two]), None));
        becomes(false, one).await;
        takes_votes(&mut server, two).await;
        // The configured address changes and changes back, before the server has had time to rebind its port.
        server.peers.configure(Configurations::new(at(&[one]), None));
        server.peers.configure(Configurations::new(at(&[two]), None));
        becomes(false, one).await;
        takes_votes(&mut server, two).await;
    });
}

#[test]
fn the_election_port_survives_malformed_messages_and_floods() {
    on_executor("votes-malformed", || async {
        let (own, theirs) = (listen(), listen());
        let (own_port, their_port) = (own.local_addr().port(), theirs.local_addr().port());
        let members = membership(&[(1, 1, own_port), (9, 2, their_port)]);
        let mut server = Server::start(options(1, &members), vec![own]);

        // Open more connections than the handshake limit allows, and send no handshake.
        let mut silent = Vec::new();
        for _ in 0..200 {
            silent.push(connect(own_port).await);
        }
        // The server closes the connection if the handshake is invalid or carries the server's own id.
        for malformed in [&b"GET / HTTP/1.1\r\n\r\n........"[..], &[0xff; 64], &[0x80; 20]] {
            let stream = connect(own_port).await;
            stream.write_all(malformed).await.expect("written");
            assert!(!Other::new(stream).more().await, "closed");
        }
        assert_eq!(Other::dial(own_port, 1, their_port).await.vote().await, None, "our own id is rejected");
        // Frames with an invalid length close the connection.
        for length in [0_i32, -1, FRAME_MAX as i32 + 1] {
            let mut other = Other::dial(own_port, 9, their_port).await;
            other.stream.write_all(&length.to_be_bytes()).await.expect("written");
            assert_eq!(other.vote().await, None, "a frame of {length} bytes ends the connection");
        }
        // A peer floods the port. Only some of its messages are delivered.
        let other = Other::dial(own_port, 9, their_port).await;
        let mut flood = Vec::new();
        for number in 0..5000_u32 {
            put_frame(&number.to_be_bytes(), &mut flood);
        }
        other.stream.write_all(&flood).await.expect("written");
        let mut count = 0;
        loop {
            let (from, vote) = server.notification().await;
            assert_eq!(from, 9);
            count += 1;
            if vote == 4999_u32.to_be_bytes() {
                break;
            }
        }
        assert!(count < 5000, "older votes of a flood must be dropped, but {count} arrived");
        // A frame of the maximum size is accepted.
        let largest = vec![7; FRAME_MAX];
        other.send(&largest).await;
        assert_eq!(server.notification().await.1, largest);
        server.notify(9, b"still here");
        let mut other = other;
        assert_eq!(other.vote().await.as_deref(), Some(&b"still here"[..]));
        drop(silent);
    });
}

#[test]
fn a_server_outside_the_configuration_gets_votes_until_it_is_evicted() {
    on_executor("votes-unknown", || async {
        let own = listen();
        let own_port = own.local_addr().port();
        let mut server = Server::start(options(1, &membership(&[(1, 1, own_port)])), vec![own]);
        let mut others = Vec::new();
        for id in 100..116 {
            let other = Other::dial(own_port, id, 1).await;
            other.send(b"who leads?").await;
            assert_eq!(server.notification().await, (id, b"who leads?".to_vec()));
            server.notify(id, b"I do");
            others.push(other);
        }
        for other in &mut others {
            assert_eq!(other.vote().await.as_deref(), Some(&b"I do"[..]));
        }
        // The server now has the maximum number of connections from non-members, so a new connection evicts the oldest
        // one.
        let mut one_more = Other::dial(own_port, 200, 1).await;
        one_more.send(b"and to me?").await;
        assert_eq!(server.notification().await, (200, b"and to me?".to_vec()));
        assert_eq!(others[0].vote().await, None);
        for id in [101, 200] {
            server.notify(id, b"yes");
        }
        assert_eq!(one_more.vote().await.as_deref(), Some(&b"yes"[..]));
        assert_eq!(others[1].vote().await.as_deref(), Some(&b"yes"[..]));
    });
}

/// Creates a stream that starts only on the second attempt. Returns the sender through which the test feeds the stream,
/// and the function that starts the stream. The first call of that function returns `None`, as if too many streams were
/// running.
fn stream() -> (Sender<Piece>, Start) {
    let (made, pieces) = inbox::channel(2);
    let mut attempts = [None, Some(LearnerStream::new(pieces, Rc::default()))].into_iter();
    (made, Box::new(move || Ok(attempts.next().expect("the stream starts only once"))))
}

#[test]
fn learners_connect_exchange_data_and_disconnect() {
    on_executor("links", || async {
        let port = free_port();
        let mut server = Server::start(options(1, &membership(&[(1, port, 1)])), Vec::new());
        let refused = Stream::connect(SocketAddr::from(([127, 0, 0, 1], port)), LIMIT).await;
        assert!(refused.is_err(), "the port is closed until listening is enabled");
        for _ in 0..3 {
            server.peers.listen(true);
            let learner = connect(port).await;
            let link = server.opened().await;
            learner.write_all(b"hello").await.expect("written");
            assert!(matches!(server.next().await, Event::LinkBytes(of, bytes) if of == link && bytes == b"hello"));

            // Send packets, then a snapshot, then more packets, and then close the link. The learner must see all of
            // this in the same order.
            let (state, start) = stream();
            server.peers.to_link(link, b"before ".to_vec().into());
            server.peers.to_link(link, b"it ".to_vec().into());
            server.peers.links.send_stream(link, start);
            server.peers.to_link(link, b" behind".to_vec().into());
            server.peers.flush();
            server.peers.to_link(link, b" it".to_vec().into());
            server.peers.flush();
            server.peers.close_link(link);
            spawn_local(async move {
                for _ in 0..100 {
                    assert!(state.send(Piece::Bytes(vec![b'x'; 100_000])).await.is_ok());
                }
                assert!(state.send(Piece::End).await.is_ok());
            });
            let mut received = Vec::new();
            while learner.read(&mut received).await.is_ok_and(|len| len > 0) {}
            assert_eq!(received.len(), 10 + 10_000_000 + 10);
            assert!(received.starts_with(b"before it x") && received.ends_with(b"x behind it"));

            // The replica receives `LinkProgress` during a snapshot transfer. When the learner disconnects, the replica
            // receives exactly one `LinkClosed`.
            let other = connect(port).await;
            let link = server.opened().await;
            let (state, start) = stream();
            assert!(
                state.try_send(Piece::Bytes(b"a short one".to_vec())).is_ok() && state.try_send(Piece::End).is_ok()
            );
            server.peers.links.send_stream(link, start);
            server.peers.flush();
            assert!(matches!(server.next().await, Event::LinkProgress(of) if of == link));
            drop(other);
            assert!(matches!(server.next().await, Event::LinkClosed(of) if of == link));

            let other = connect(port).await;
            let _ = server.opened().await;
            server.peers.listen(false);
            assert!(!Other::new(other).more().await, "closing the port closes every link");
            server.receives_nothing().await;
        }
    });
}

#[test]
fn a_log_stream_is_sent_in_order_with_packets_and_its_failure_closes_the_link() {
    on_executor("links-log", || async {
        let port = free_port();
        let mut server = Server::start(options(1, &membership(&[(1, port, 1)])), Vec::new());
        server.peers.listen(true);
        for is_whole in [true, false] {
            let learner = connect(port).await;
            let link = server.opened().await;
            let (log, start) = stream();
            server.peers.to_link(link, b"before ".to_vec().into());
            server.peers.links.send_stream(link, start);
            server.peers.to_link(link, b" behind".to_vec().into());
            server.peers.report_when_sent(link);
            server.peers.flush();
            assert!(log.send(Piece::Bytes(b"the log".to_vec())).await.is_ok());
            let mut received = Vec::new();
            if is_whole {
                assert!(log.send(Piece::End).await.is_ok());
                assert!(matches!(server.next().await, Event::LinkProgress(of) if of == link));
                assert!(matches!(server.next().await, Event::LinkSent(of) if of == link));
                while received.len() < 21 {
                    learner.read(&mut received).await.expect("more");
                }
                assert_eq!(received, b"before the log behind");
                server.peers.close_link(link);
            } else {
                drop(log);
                assert!(matches!(server.next().await, Event::LinkClosed(of) if of == link));
                while learner.read(&mut received).await.is_ok_and(|len| len > 0) {}
                assert_eq!(received, b"before the log");
            }
        }
    });
}

#[test]
fn a_learner_that_does_not_read_is_disconnected() {
    on_executor("links-full", || async {
        let port = free_port();
        let options = PeerOptions { link_bytes_max: 1 << 20, ..options(1, &membership(&[(1, port, 1)])) };
        let mut server = Server::start(options, Vec::new());
        server.peers.listen(true);
        let learner = connect(port).await;
        let link = server.opened().await;
        let mut sent = 0;
        let closed = loop {
            server.peers.to_link(link, vec![0; 100_000].into());
            server.peers.flush();
            sent += 1;
            executor::yield_now().await;
            server.received.extend(server.peers.drain());
            if let Some(event) = server.received.pop_front() {
                break event;
            }
            assert!(sent < 1000, "100 MB do not fit into 1 MiB and the kernel's buffers");
        };
        assert!(matches!(closed, Event::LinkClosed(of) if of == link));
        drop(learner);
    });
}

/// The limit on the total size of all send queues applies even if each queue is within its own limit.
#[test]
fn non_voting_learners_share_a_send_queue_budget() {
    on_executor("links-shared", || async {
        let port = free_port();
        let mut server = Server::start(options(1, &membership(&[(1, port, 1)])), Vec::new());
        server.peers.listen(true);
        let (mut learners, mut links) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            learners.push(connect(port).await);
            links.push(server.opened().await);
        }
        // Each size exceeds the kernel's socket buffers, so data stays in the send queues.
        for (link, bytes) in links.iter().zip([40 << 20, 50 << 20, 60 << 20]) {
            server.peers.to_link(*link, vec![0; bytes].into());
        }
        server.peers.flush();
        let max = 60 << 20;
        server.peers.links.limit_queues(|_| LearnerRank::Voter, max);
        server.receives_nothing().await;
        let voter = links[2];
        let rank = |link| if link == voter { LearnerRank::Voter } else { LearnerRank::Unknown };
        server.peers.links.limit_queues(rank, max);
        assert!(
            matches!(server.next().await, Event::LinkClosed(of) if of == links[1]),
            "the non-member with the longest queue is disconnected"
        );
        server.peers.links.limit_queues(rank, max);
        server.receives_nothing().await;
    });
}

#[test]
fn a_leader_is_dialled_until_it_opens_its_port() {
    on_executor("leader", || async {
        let port = free_port();
        // The first retries come quickly, even if the configured delay between retries is very long.
        let hour = Duration::from_secs(3600);
        let options = PeerOptions { dial_pause: hour, ..options(1, &membership(&[(1, 1, 1), (2, port, 2)])) };
        let mut server = Server::start(options, Vec::new());
        server.peers.dial(DialId(1), ServerId(2));
        sleep(Duration::from_millis(30)).await;
        let leader = Listener::bind(SocketAddr::from(([127, 0, 0, 1], port)), 8).expect("still free");
        let accepted = timeout(LIMIT, leader.accept()).await.expect("in time").expect("a connection");
        let stream = Stream::adopt(accepted);
        assert!(matches!(server.next().await, Event::LeaderConnected(DialId(1))));
        server.peers.to_leader(DialId(1), b"follower".to_vec().into());
        server.peers.to_leader(DialId(7), b"of another dial".to_vec().into());
        server.peers.flush();
        let mut received = Vec::new();
        stream.read(&mut received).await.expect("heard");
        assert_eq!(received, b"follower");
        stream.write_all(b"leader").await.expect("written");
        assert!(matches!(server.next().await, Event::LeaderBytes(DialId(1), bytes) if bytes == b"leader"));

        // Once the server reconnects to the leader or hangs up, the old connection produces no more events.
        stream.write_all(b"too late").await.expect("written");
        server.peers.dial(DialId(2), ServerId(2));
        let accepted = timeout(LIMIT, leader.accept()).await.expect("in time").expect("a connection");
        let second = Stream::adopt(accepted);
        assert!(matches!(server.next().await, Event::LeaderConnected(DialId(2))));
        assert!(!Other::new(stream).more().await, "the old connection ends");
        second.write_all(b"heard").await.expect("written");
        assert!(matches!(server.next().await, Event::LeaderBytes(DialId(2), _)));
        drop(second);
        assert!(matches!(server.next().await, Event::LeaderLost(DialId(2))));

        server.peers.dial(DialId(3), ServerId(2));
        server.peers.hang_up(DialId(3));
        server.receives_nothing().await;
    });
}

#[test]
fn an_unreachable_leader_is_reported_as_lost() {
    on_executor("leader-lost", || async {
        let options = PeerOptions {
            dial_pause: Duration::from_millis(5),
            ..options(1, &membership(&[(1, 1, 1), (2, free_port(), 2)]))
        };
        let mut server = Server::start(options, Vec::new());
        server.peers.dial(DialId(1), ServerId(2));
        assert!(matches!(server.next().await, Event::LeaderLost(DialId(1))));
        server.peers.dial(DialId(2), ServerId(3));
        assert!(matches!(server.next().await, Event::LeaderLost(DialId(2))), "no such server");
    });
}

/// A proxy accepts connections and closes them at once while the server behind it is down.
#[test]
fn connections_that_close_at_once_are_redialed_with_a_growing_pause() {
    on_executor("votes-proxy", || async {
        let (own, proxy) = (listen(), listen());
        let own_port = own.local_addr().port();
        let members = membership(&[(5, 1, own_port), (2, 2, proxy.local_addr().port())]);
        let server = Server::start(options(5, &members), vec![own]);
        let begun = crate::os::clock::now();
        for _ in 0..5 {
            // A new vote must not cut the pause short.
            server.notify(2, b"vote");
            Other::accept(&proxy).await;
        }
        assert!(crate::os::clock::now().since(begun) >= Duration::from_millis(50 + 100 + 200 + 400));
        Other::dial(own_port, 2, proxy.local_addr().port()).await;
        assert_eq!(Other::accept(&proxy).await.0.vote().await.as_deref(), Some(&b"vote"[..]));
    });
}

#[test]
fn a_leader_behind_a_proxy_is_dialled_again_until_it_answers_but_not_for_ever() {
    on_executor("leader-proxy", || async {
        let proxy = listen();
        let members = membership(&[(1, 1, 1), (2, proxy.local_addr().port(), 2)]);
        let mut server = Server::start(options(1, &members), Vec::new());
        for (dial, is_answered) in [(DialId(1), true), (DialId(2), false)] {
            server.peers.dial(dial, ServerId(2));
            assert!(matches!(server.next().await, Event::LeaderConnected(of) if of == dial));
            server.peers.to_leader(dial, b"follower".to_vec().into());
            server.peers.flush();
            for attempt in 1..=5 {
                let accepted = timeout(LIMIT, proxy.accept()).await.expect("in time").expect("a connection");
                let mut other = Other::new(Stream::adopt(accepted));
                assert!(other.more().await);
                assert_eq!(other.bytes, b"follower");
                if is_answered && attempt == 3 {
                    other.stream.write_all(b"leader").await.expect("written");
                    assert!(matches!(server.next().await, Event::LeaderBytes(of, _) if of == dial));
                    break;
                }
            }
            assert!(matches!(server.next().await, Event::LeaderLost(of) if of == dial));
        }
    });
}

#[test]
fn a_wildcard_address_is_not_announced() {
    on_executor("votes-wildcard", || async {
        for host in ["0.0.0.0", "[::]"] {
            let theirs = listen();
            let text = format!("server.1={host}:1:2\nserver.2=127.0.0.1:1:{}", theirs.local_addr().port());
            let members = Arc::new(Membership::parse_text(&text).expect("good members"));
            let server = Server::start(options(1, &members), Vec::new());
            server.notify(2, b"vote");
            let mut other = Other::new(Stream::adopt(theirs.accept().await.expect("a connection")));
            while other.more().await {}
            assert_eq!(other.bytes, 1_i64.to_be_bytes());
        }
    });
}
