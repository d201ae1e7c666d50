//! Sends and receives votes on the election port, over one connection to each other member (Apache's
//! `QuorumCnxManager`).
//!
//! - The server with the larger id opens the connection. The server with the smaller id dials only to ask the other
//!   one to dial back.
//! - A new vote replaces an unsent one. The last sent vote is repeated on a new connection, because it may have been
//!   lost.
//! - While a vote is pending, its recipient is redialed with a growing pause. When an unreachable server comes back,
//!   the first vote that it receives is therefore the current one.
//! - A connection that closes soon after it opens counts as a failed dial. A proxy accepts connections even while the
//!   server behind it is down.
//! - A peer can use only a bounded amount of memory, and the work for its input is proportional to the input's size.
//!   Frames are at most 512 KiB. If one read returns many votes, only the newest [`BURST_MAX`] are processed.
//! - A peer's initial message has no effect until the peer has passed the [`Gate`].

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use zoo_core::ids::ServerId;
use zoo_core::quorum::{HostPort, Member};
use zoo_core::replica::Event;
use zoo_core::text;
use zoo_core::time::Instant;
use zoo_core::wire::election::{ElectionDecodeError, HELLO_ADDRESSES_MAX, Hello, HelloForm, put_frame, read_frame};

use super::PeerOptions;
use super::address::{self, Bind};
use super::channel::Channel;
use super::events::{Events, Signal};
use super::gate::Gate;
use super::view::PeerView;
use crate::os::clock;
use crate::os::executor::{sleep, spawn_local, timeout, yield_now};
use crate::os::net::listener::Listener;
use crate::os::net::resolver::{self, Resolver};
use crate::os::net::socket::Stream;

/// Maximum number of unknown peers, which are not in the configuration. At this limit, a new one evicts the oldest.
/// They are accepted because a joining server must find and follow the leader before it is added to the configuration.
const UNKNOWN_MAX: usize = 16;

/// The maximum number of votes that are processed per socket read. If a read returns more, the oldest are dropped.
const BURST_MAX: usize = 16;

/// How long to stop reading from a peer after one read has returned more than `BURST_MAX` votes.
const BURST_PAUSE: Duration = Duration::from_millis(10);

/// The pause between dials starts at `PAUSE_MIN` and doubles up to `PAUSE_MAX`.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The minimum pause before this server repeats its request that a peer with a larger id dial back. The peer needs time
/// to open its connection. If the second request came too early, the peer would close that connection.
const DIAL_BACK_PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of concurrent connection attempts (dials) to one peer. If the peer connects to this server while
/// a dial is pending, the peer is reachable. This server then starts a second dial without waiting for the first.
const DIALS_MAX: usize = 2;

/// The maximum number of connections to the election port that may wait to be accepted.
pub(super) const BACKLOG: u32 = 128;

/// Delay between attempts to open the election port at a new address.
const PORT_PAUSE: Duration = Duration::from_secs(1);

/// Delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct VoteTransport {
    options: Rc<PeerOptions>,
    view: Rc<PeerView>,
    resolver: Rc<Resolver>,
    gate: Rc<Gate>,
    events: Rc<Events>,
    /// The open ports.
    ports: RefCell<Vec<Port>>,
    /// The configured listen addresses. After they change, a background task updates `ports` to match.
    binds: RefCell<Vec<Bind>>,
    peers: RefCell<BTreeMap<ServerId, Peer>>,
    /// The sequence number of the next peer from outside the configuration.
    next_sequence: Cell<u64>,
}

struct Port {
    address: SocketAddr,
    /// Setting this signal closes the port.
    close: Rc<Signal>,
}

#[derive(Default)]
struct Peer {
    /// The newest vote that still has to be sent to this peer.
    unsent: Option<Arc<[u8]>>,
    last_sent: Option<Arc<[u8]>>,
    connection: Option<Rc<Connection>>,
    /// The signal that wakes the task that dials this server, if such a task is running.
    dialer: Option<Rc<Signal>>,
    /// Tracks the running dials (connection attempts) to this peer. Each dial holds a clone of this `Rc`, so the
    /// reference count shows how many dials are running. A dial sets the signal when it ends.
    ///
    /// An integer field could not count the dials reliably. If the peer were removed and added again, the field would
    /// restart at zero. A dial from before the removal would still decrement it when that dial ends.
    dials: Rc<Signal>,
    /// The addresses from the peer's handshake. They are tried if the configured ones fail.
    announced: Vec<HostPort>,
    /// Where the peer's request to dial back came from. The next dial tries this address, too.
    seen_at: Option<SocketAddr>,
    /// The other end of the most recent connection. It stands in for a name that has never resolved.
    last_address: Option<SocketAddr>,
    /// The pause before the next dial. It grows while connections close soon after they open, until a dial fails.
    redial_pause: Duration,
    /// When that pause ends.
    redial_at: Instant,
    /// The kinds of failed dials that were logged in this outage.
    logged_failures: Vec<io::ErrorKind>,
    /// A sequence number, assigned when the peer is added. When too many peers from outside the configuration connect,
    /// the one with the lowest number (the oldest) is evicted.
    sequence: u64,
}

impl Peer {
    fn is_dialed_by(&self, dialer: &Rc<Signal>) -> bool {
        self.dialer.as_ref().is_some_and(|current| Rc::ptr_eq(current, dialer))
    }
}

struct Connection {
    stream: Channel,
    to_send: Signal,
    opened: Instant,
}

/// The result of a successful dial.
enum DialOutcome {
    /// The connection is established.
    Connected,
    /// This server has the smaller id, so it sent only its handshake. The other server will dial back.
    Announced,
}

impl VoteTransport {
    /// Starts accepting election connections from `listeners`.
    pub(super) fn start(
        options: Rc<PeerOptions>,
        view: Rc<PeerView>,
        resolver: Rc<Resolver>,
        gate: Rc<Gate>,
        events: Rc<Events>,
        listeners: Vec<Listener>,
    ) -> Rc<Self> {
        let binds = address::election_binds(&options, view.own().as_ref());
        let peers = view.members().into_iter().filter(|id| *id != options.my_id);
        let peers = RefCell::new(peers.map(|id| (id, Peer::default())).collect());
        let votes = Rc::new(Self {
            options,
            view,
            resolver,
            gate,
            events,
            ports: RefCell::default(),
            binds: RefCell::new(binds),
            peers,
            next_sequence: Cell::new(1),
        });
        votes.open(listeners);
        votes
    }

    pub(super) fn contacts(&self) -> Vec<ServerId> {
        self.peers.borrow().iter().filter(|(_, peer)| peer.connection.is_some()).map(|(id, _)| *id).collect()
    }

    /// The address at the other end of the connection with server `id`.
    pub(super) fn seen_at(&self, id: ServerId) -> Option<SocketAddr> {
        address::seen_at(self.peers.borrow().get(&id)?.connection.as_ref()?.stream.peer())
    }

    /// Starts accepting election connections on these listeners.
    fn open(self: &Rc<Self>, listeners: Vec<Listener>) {
        for listener in listeners {
            let (votes, close) = (self.clone(), Rc::new(Signal::default()));
            self.ports.borrow_mut().push(Port { address: listener.local_addr(), close: close.clone() });
            spawn_local(async move { or(votes.accept(listener), close.wait()).await });
        }
    }

    /// Applies a membership change. New members get an entry in `peers`. Removed members are from now on treated like
    /// any other server outside the configuration.
    pub(super) fn configured(self: &Rc<Self>) {
        let mut peers = self.peers.borrow_mut();
        for id in self.view.members().into_iter().filter(|id| *id != self.options.my_id) {
            peers.entry(id).or_default();
        }
        peers.retain(|id, peer| {
            if self.view.is_member(*id) {
                return true;
            }
            // The peer is no longer a member, so stop connecting to it. Keep its entry as long as it is still
            // connected, because it may ask which server is the leader.
            (peer.unsent, peer.last_sent) = (None, None);
            peer.connection.is_some()
        });
        drop(peers);
        let binds = address::election_binds(&self.options, self.view.own().as_ref());
        if *self.binds.borrow() != binds {
            self.binds.replace(binds.clone());
            let votes = self.clone();
            spawn_local(async move { votes.rebind(binds).await });
        }
    }

    /// Moves the election ports to the addresses in `binds`. The old ports stay open until all new ones are open.
    async fn rebind(self: Rc<Self>, binds: Vec<Bind>) {
        let mut is_logged = false;
        loop {
            let found = self.find_ports(&binds).await;
            if *self.binds.borrow() != binds {
                // The addresses changed during the wait, and a newer task is opening the new ports.
                return;
            }
            match found {
                Ok((kept, listeners)) => {
                    tracing::info!(target: "ensemble", addresses = text::list(&binds), "election port changed");
                    self.ports.borrow_mut().retain(|port| {
                        let is_kept = kept.contains(&port.address);
                        if !is_kept {
                            port.close.set();
                        }
                        is_kept
                    });
                    return self.open(listeners);
                }
                Err(error) if is_logged => tracing::debug!(
                    target: "ensemble",
                    %error, "still cannot open the new election port, retrying"
                ),
                Err(error) => {
                    tracing::error!(
                        target: "ensemble",
                        %error, "cannot open the new election port, keeping the old one and retrying"
                    );
                    is_logged = true;
                }
            }
            sleep(PORT_PAUSE).await;
        }
    }

    /// Opens a listener for each address in `binds` on which this server does not listen yet. Returns the addresses
    /// that were already open, and the new listeners.
    async fn find_ports(&self, binds: &[Bind]) -> io::Result<(Vec<SocketAddr>, Vec<Listener>)> {
        let (mut kept, mut listeners) = (Vec::new(), Vec::new());
        for bind in binds {
            let addresses = bind.resolve(&self.resolver).await?;
            let open = self.ports.borrow().iter().map(|port| port.address).find(|open| addresses.contains(open));
            match open {
                Some(open) => kept.push(open),
                None => listeners.push(bind.listen(&self.resolver, BACKLOG).await?),
            }
        }
        Ok((kept, listeners))
    }

    /// Sends a vote, replacing any unsent one.
    pub(super) fn notify(self: &Rc<Self>, to: ServerId, bytes: Arc<[u8]>) {
        let mut peers = self.peers.borrow_mut();
        // Drop the vote if there is no way to deliver it. A recipient that is missing from `peers` has no connection to
        // this server. It is not in the configuration either, so this server cannot dial it.
        let Some(peer) = peers.get_mut(&to) else { return };
        peer.unsent = Some(bytes);
        match &peer.connection {
            Some(connection) => connection.to_send.set(),
            None => self.dial(to, peer),
        }
    }

    /// Starts a task that dials the server `to`, unless such a task is already running.
    fn dial(self: &Rc<Self>, to: ServerId, peer: &mut Peer) {
        if peer.dialer.is_none() {
            let retry_now = Rc::new(Signal::default());
            peer.dialer = Some(retry_now.clone());
            let votes = self.clone();
            spawn_local(async move { votes.dial_loop(to, retry_now).await });
        }
    }

    /// Dials the server `to` repeatedly. Stops once a connection exists, or once there is no message left to send to
    /// that server.
    async fn dial_loop(self: Rc<Self>, to: ServerId, retry_now: Rc<Signal>) {
        let outcome = Rc::new(RefCell::new(None));
        let mut pause = PAUSE_MIN;
        loop {
            let (dials, may_dial, wait) = {
                let mut peers = self.peers.borrow_mut();
                // End this task if the server `to` was removed. Do so even if the server was added again later, because
                // a newer task is then responsible for dialing it.
                let Some(peer) = peers.get_mut(&to).filter(|peer| peer.is_dialed_by(&retry_now)) else { return };
                if peer.connection.is_some() || peer.unsent.is_none() {
                    peer.dialer = None;
                    return;
                }
                let running = Rc::strong_count(&peer.dials) - 1;
                (peer.dials.clone(), running < DIALS_MAX, peer.redial_at.since(clock::now()))
            };
            if !wait.is_zero() {
                let _ = timeout(wait, retry_now.wait()).await;
                continue;
            }
            outcome.replace(None);
            if may_dial {
                let (votes, dials, outcome) = (self.clone(), dials.clone(), outcome.clone());
                spawn_local(async move {
                    let result = votes.dial_once(to).await;
                    outcome.replace(Some(result));
                    dials.set();
                });
            }
            let was_woken = or(
                async {
                    dials.wait().await;
                    false
                },
                async {
                    retry_now.wait().await;
                    true
                },
            )
            .await;
            if was_woken {
                pause = PAUSE_MIN;
                continue;
            }
            if !self.peers.borrow().get(&to).is_some_and(|peer| peer.is_dialed_by(&retry_now)) {
                // The peer was removed, and perhaps added again, while this server was dialing it. The dial's result is
                // obsolete.
                return;
            }
            let backoff = match outcome.borrow_mut().take() {
                Some(Ok(DialOutcome::Connected)) => continue,
                // The peer has connected in the meantime, so it is reachable.
                Some(Err(_)) if self.contacts().contains(&to) => continue,
                Some(Ok(DialOutcome::Announced)) => pause.max(DIAL_BACK_PAUSE),
                Some(Err(error)) => {
                    self.report_unreachable(to, &error);
                    if !self.is_member(to) {
                        // Forget this unreachable non-member, because `peers` may hold only a limited number of
                        // non-members.
                        self.peers.borrow_mut().remove(&to);
                        return;
                    }
                    pause
                }
                None => pause,
            };
            pause = (pause * 2).min(PAUSE_MAX);
            let _ = timeout(backoff, retry_now.wait()).await;
        }
    }

    /// Reports a failed dial to the replica if `to` is a member. Logs the first failure of each kind in an outage at info
    /// level, and the others at debug level.
    fn report_unreachable(&self, to: ServerId, error: &io::Error) {
        if self.is_member(to) {
            self.events.push(Event::PeerLost(to));
        }
        let mut peers = self.peers.borrow_mut();
        let Some(peer) = peers.get_mut(&to) else { return };
        // No proxy hides this peer's end. So a prompt redial will also show its next one.
        peer.redial_pause = Duration::ZERO;
        if peer.logged_failures.contains(&error.kind()) {
            tracing::debug!(target: "ensemble", server = to.0, %error, "election port of peer is still unreachable");
        } else {
            peer.logged_failures.push(error.kind());
            tracing::info!(
                target: "ensemble",
                server = to.0, %error, "election port of peer is unreachable, will retry as needed"
            );
        }
    }

    /// Connects to the election port of server `to`. Tries its addresses in turn until one works.
    async fn dial_once(self: &Rc<Self>, to: ServerId) -> io::Result<DialOutcome> {
        let take = |peer: &mut Peer| (peer.announced.clone(), peer.seen_at.take(), peer.last_address);
        let (announced, seen, last_address) = self.peers.borrow_mut().get_mut(&to).map(take).unwrap_or_default();
        let mut addresses = Vec::new();
        for address in self.view.election_addresses(to).into_iter().chain(announced) {
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        let mut last = io::Error::new(io::ErrorKind::NotFound, "the server has no address");
        let limit = self.options.connect_timeout;
        let first = seen.map(|seen| (Some(seen), limit.min(address::FIRST_TIMEOUT)));
        let passes = first.into_iter().chain([(None, limit)]);
        for ((seen, limit), address) in passes.flat_map(|pass| addresses.iter().map(move |address| (pass, address))) {
            let seen = seen.or_else(|| last_address.filter(|_| resolver::last_good(&address.host, 0).is_none()));
            match address::connect(&self.resolver, address, seen, limit).await {
                Ok(stream) => match (stream.peer(), self.send_handshake(to, address, stream).await) {
                    (_, Ok(result)) => return Ok(result),
                    (peer, Err(error)) => last = address::failed_at(peer, &error),
                },
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Sends the handshake to server `to`. The connection stays open only if this server's id is larger than `to`.
    async fn send_handshake(self: &Rc<Self>, to: ServerId, host: &HostPort, stream: Stream) -> io::Result<DialOutcome> {
        let mut hello = Vec::new();
        self.options.hello(self.view.own().as_ref()).encode(&mut hello);
        let channel = self.gate.dial(stream, host, &hello, self.options.handshake_timeout).await?;
        if to > self.options.my_id {
            timeout(DIAL_BACK_PAUSE, channel.finish()).await.transpose()?;
            return Ok(DialOutcome::Announced);
        }
        self.connected(to, channel);
        Ok(DialOutcome::Connected)
    }

    async fn accept(self: Rc<Self>, listener: Listener) {
        loop {
            match listener.accept().await {
                Ok(accepted) => {
                    spawn_local(self.clone().set_up(Stream::adopt(accepted)));
                    // A flood of connections must not starve the replica.
                    yield_now().await;
                }
                Err(error) => {
                    tracing::warn!(target: "ensemble", %error, "cannot accept an election connection, retrying");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn set_up(self: Rc<Self>, stream: Stream) {
        if let Some((channel, hello)) = self.gate.accept_voter(stream).await {
            self.on_handshake(hello, channel);
        }
    }

    /// Handles a peer's handshake.
    fn on_handshake(self: &Rc<Self>, hello: Hello, stream: Channel) {
        let (from, my_id) = (hello.server, self.options.my_id);
        if from == my_id {
            tracing::warn!(
                target: "ensemble",
                peer = %stream.peer(), id = from.0,
                "peer has the same myid as this server, closing connection"
            );
            return;
        }
        if !self.ensure_entry(from) {
            tracing::debug!(
                target: "ensemble",
                peer = %stream.peer(), id = from.0, "invalid server id on the election port, closing connection"
            );
            return;
        }
        if from > my_id {
            self.connected(from, stream);
            return;
        }
        // A peer with a smaller id connects only to ask this server to dial back, so close the new connection. Also
        // close any existing connection to this peer, because it may already be broken on the peer's side.
        let mut peers = self.peers.borrow_mut();
        let peer = peers.entry(from).or_default();
        (peer.seen_at, peer.redial_at) = (address::seen_at(stream.peer()), Instant::default());
        drop(stream);
        peer.announced = hello.addresses.into_iter().map(|(host, port)| HostPort { host, port }).collect();
        if let Some(connection) = peer.connection.take() {
            connection.stream.shutdown();
            connection.to_send.set();
        }
        if peer.unsent.is_none() {
            peer.unsent = peer.last_sent.clone();
        }
        if peer.unsent.is_none() {
            // Queue an empty vote, because this server connects only when it has a vote to send. Without a connection,
            // the peer could not send its own votes.
            peer.unsent = Some(Arc::new([]));
        }
        match &peer.dialer {
            Some(retry_now) => retry_now.set(),
            None => self.dial(from, peer),
        }
    }

    /// Ensures that server `id` has an entry in `peers`. If too many entries belong to servers outside the
    /// configuration, the oldest of them is evicted first. Returns false if `id` is invalid.
    fn ensure_entry(&self, id: ServerId) -> bool {
        let mut peers = self.peers.borrow_mut();
        if peers.contains_key(&id) {
            return true;
        }
        if id.0 < 0 || id.0 == i64::MAX {
            return false;
        }
        let unknown = peers.iter().filter(|(id, _)| !self.view.is_member(**id));
        let unknown: Vec<_> = unknown.map(|(id, peer)| (peer.sequence, *id)).collect();
        if unknown.len() >= UNKNOWN_MAX
            && let Some((_, oldest)) = unknown.iter().min()
            && let Some(Peer { connection: Some(connection), .. }) = peers.remove(oldest)
        {
            connection.stream.shutdown();
            connection.to_send.set();
        }
        peers
            .insert(id, Peer { sequence: self.next_sequence.replace(self.next_sequence.get() + 1), ..Peer::default() });
        true
    }

    /// Registers an established connection and closes the previous one.
    fn connected(self: &Rc<Self>, id: ServerId, stream: Channel) {
        stream.set_peer_timeout(self.options.connect_timeout.max(Duration::from_secs(2)));
        tracing::debug!(target: "ensemble", server = id.0, peer = %stream.peer(), "election connection established");
        let connection = Rc::new(Connection { stream, to_send: Signal::default(), opened: clock::now() });
        {
            let mut peers = self.peers.borrow_mut();
            let peer = peers.entry(id).or_default();
            peer.logged_failures.clear();
            peer.last_address = address::seen_at(connection.stream.peer());
            if let Some(older) = peer.connection.replace(connection.clone()) {
                older.stream.shutdown();
                older.to_send.set();
            }
            if peer.unsent.is_none() {
                peer.unsent = peer.last_sent.clone();
            }
            if let Some(retry_now) = &peer.dialer {
                // Wake the dialing task so that it exits.
                retry_now.set();
            }
        }
        if self.is_member(id) {
            self.events.push(Event::PeerConnected(id));
        }
        let (votes, writing) = (self.clone(), connection.clone());
        spawn_local(async move { votes.write(id, writing).await });
        let votes = self.clone();
        spawn_local(async move { votes.read(id, connection).await });
    }

    fn is_member(&self, id: ServerId) -> bool {
        self.view.is_member(id)
    }

    fn is_current(&self, id: ServerId, connection: &Rc<Connection>) -> bool {
        let peers = self.peers.borrow();
        peers.get(&id).and_then(|peer| peer.connection.as_ref()).is_some_and(|current| Rc::ptr_eq(current, connection))
    }

    async fn write(self: Rc<Self>, id: ServerId, connection: Rc<Connection>) {
        let mut frame = Vec::new();
        loop {
            let vote = {
                let mut peers = self.peers.borrow_mut();
                let current = peers
                    .get_mut(&id)
                    .filter(|peer| peer.connection.as_ref().is_some_and(|current| Rc::ptr_eq(current, &connection)));
                let Some(peer) = current else { return };
                let vote = peer.unsent.take().filter(|vote| !vote.is_empty());
                if vote.is_some() {
                    peer.last_sent.clone_from(&vote);
                }
                vote
            };
            let Some(vote) = vote else {
                connection.to_send.wait().await;
                continue;
            };
            frame.clear();
            put_frame(&vote, &mut frame);
            if let Err(error) = connection.stream.write_all(&frame).await {
                self.ended(id, &connection, Some(&error));
                return;
            }
        }
    }

    async fn read(self: Rc<Self>, id: ServerId, connection: Rc<Connection>) {
        let mut bytes = Vec::new();
        loop {
            let burst = match self.forward_votes(id, &mut bytes).await {
                Ok(burst) => burst,
                Err(error) => {
                    tracing::warn!(
                        target: "ensemble",
                        server = id.0, peer = %connection.stream.peer(), %error, "malformed message on the election port, closing connection"
                    );
                    self.ended(id, &connection, None);
                    return;
                }
            };
            if burst > BURST_MAX {
                sleep(BURST_PAUSE).await;
            }
            if bytes.is_empty() {
                bytes = Vec::new();
            }
            match connection.stream.read(&mut bytes).await {
                Ok(1..) if self.is_current(id, &connection) => {}
                Ok(_) => return self.ended(id, &connection, None),
                Err(error) => return self.ended(id, &connection, Some(&error)),
            }
        }
    }

    /// Removes all complete votes from `bytes`, and passes the newest `BURST_MAX` of them to the replica. Returns the
    /// number of votes removed.
    async fn forward_votes(&self, id: ServerId, bytes: &mut Vec<u8>) -> Result<usize, ElectionDecodeError> {
        let mut newest = VecDeque::new();
        let (mut consumed, mut count) = (0, 0);
        while let Some((vote, len)) = read_frame(&bytes[consumed..])? {
            if newest.len() == BURST_MAX {
                newest.pop_front();
            }
            newest.push_back(vote.to_vec());
            consumed += len;
            count += 1;
        }
        bytes.drain(..consumed);
        if count > 0 {
            newest.into_iter().for_each(|bytes| self.events.push(Event::Notification { from: id, bytes }));
            self.events.drained().await;
        }
        Ok(count)
    }

    /// Handles a closed connection by dialing the peer again, because the last vote may have been lost. There is no
    /// need to dial if a newer connection has already replaced the closed one.
    fn ended(self: &Rc<Self>, id: ServerId, connection: &Rc<Connection>, error: Option<&io::Error>) {
        connection.stream.shutdown();
        if !self.is_current(id, connection) {
            return;
        }
        tracing::debug!(
            target: "ensemble",
            server = id.0, peer = %connection.stream.peer(), error = error.map(tracing::field::display), "election connection closed"
        );
        let mut peers = self.peers.borrow_mut();
        if !self.is_member(id) {
            peers.remove(&id);
            connection.to_send.set();
            return;
        }
        let Some(peer) = peers.get_mut(&id) else { return };
        peer.connection = None;
        let now = clock::now();
        let has_lasted = now.since(connection.opened) >= PAUSE_MAX;
        peer.redial_pause =
            if has_lasted { Duration::ZERO } else { (peer.redial_pause * 2).clamp(PAUSE_MIN, PAUSE_MAX) };
        peer.redial_at = now + peer.redial_pause;
        self.events.push(Event::PeerLost(id));
        connection.to_send.set();
        if peer.unsent.is_none() {
            peer.unsent = peer.last_sent.clone();
        }
        if peer.unsent.is_some() {
            self.dial(id, peer);
        }
    }
}

impl PeerOptions {
    /// Builds this server's handshake. The V2 format can list several addresses, but older servers do not understand it
    /// (ZOOKEEPER-3720). So V2 is used only if `multi_address` is set.
    ///
    /// A wildcard address is never announced, because older servers would dial it and reach themselves (ZOOKEEPER-2164).
    /// Without an address, every release looks this server up in its own configuration.
    fn hello(&self, own: Option<&Member>) -> Hello {
        let addresses =
            own.into_iter().flat_map(|member| &member.addresses).filter(|address| !address.election.is_wildcard());
        let mut space = HELLO_ADDRESSES_MAX;
        let fitting =
            addresses.map(|address| (address.election.java_host(), address.election.port)).take_while(|(host, _)| {
                // Besides its host, an address takes up to 9 bytes: two brackets, a colon, five digits for the port and
                // a separator.
                space = space.saturating_sub(host.len() + 9);
                space > 0
            });
        let addresses: Vec<_> = fitting.collect();
        let form = match (addresses.is_empty(), self.multi_address) {
            (true, _) => HelloForm::BareId,
            (false, false) => HelloForm::V1,
            (false, true) => HelloForm::V2,
        };
        Hello { form, server: self.my_id, addresses }
    }
}
