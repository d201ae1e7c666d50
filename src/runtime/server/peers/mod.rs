//! Networking between the servers of an ensemble. It all runs on the same executor as the replica's event loop.
//!
//! | file | purpose |
//! |---|---|
//! | `votes` | the election port: exchanges votes with all servers |
//! | `links` | the quorum port: learners, while this server leads |
//! | `leader` | the connection to the leader, while another server leads |
//! | `relay` | the observer master port: observers, while this server follows |
//! | `gate` | sets up each connection: TLS, the initial message and SASL |
//! | `handshake`, `host_check` | TLS handshakes; whether a certificate names its host |
//! | `unproved` | limits the connections that have not passed the gate |
//! | `channel` | one connection, in plaintext or with TLS |
//! | `outbox` | the send queue of one connection |
//! | `budget` | shared limits for the send queues of learners |
//! | `events` | incoming events that wait for the replica |
//! | `address` | host names and ports |
//! | `view` | the current members |
//!
//! Bytes pass through unchanged; the protocol cores frame and decode them. Behind the gate, reads have no timeouts.
//! The replica detects silent peers, so that the same timeout logic also runs in the simulator.

mod address;
mod budget;
mod channel;
mod events;
mod gate;
mod handshake;
mod host_check;
mod leader;
mod links;
mod outbox;
mod relay;
mod sasl;
#[cfg(test)]
mod tests;
mod unproved;
mod view;
mod votes;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use crate::monitor::meters::SendQueue;
pub(super) use events::Signal;
pub use view::PeerView;

use bytes::Bytes;
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::Configurations;
use zoo_core::replica::event::{DialId, LinkId};
use zoo_core::replica::{Event, LearnerRank};
use zoo_core::storage::transfer::StateWriter;

use super::learner_stream::LearnerStreams;
use super::options::PeerOptions;
use crate::os::executor::spawn_local;
use crate::os::fs::scratch::Place;
use crate::os::net::listener::{BindError, HeldPort, Listener};
use crate::os::net::resolver::Resolver;
use events::Events;
use gate::Gate;
use leader::{LeaderConnection, Route};
use links::Links;
use relay::Relays;
use votes::VoteTransport;

/// Delay between two attempts to open the election port.
const BIND_PAUSE: Duration = Duration::from_secs(1);

/// Timeout for resolving a member's host names. When two connections claim the same member id, the leader uses the
/// member's addresses to decide which connection is genuine. The newer connection waits until the lookup ends.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// All connections to the other servers.
pub(super) struct Peers {
    my_id: ServerId,
    view: Rc<PeerView>,
    events: Rc<Events>,
    votes: Rc<VoteTransport>,
    links: Rc<Links>,
    leader: Rc<LeaderConnection>,
    relays: Rc<Relays>,
    observer_master_port: Option<u16>,
    resolver: Rc<Resolver>,
    streams: LearnerStreams,
}

impl Peers {
    /// Starts the peer networking on the current executor. `election_port` holds the listeners from
    /// [`open_election_port`].
    pub(super) fn start(options: PeerOptions, election_port: Vec<Listener>, log_folder: Place) -> Self {
        let (options, view) = (Rc::new(options.clone()), Rc::new(PeerView::new(&options)));
        let (resolver, events) = (Resolver::new(), Rc::new(Events::default()));
        let (names, members) = (resolver.clone(), view.clone());
        spawn_local(async move { address::refresh_names(&names, &members).await });
        let gate = Gate::new(options.clone(), view.clone(), resolver.clone());
        let leader =
            LeaderConnection::new(options.clone(), view.clone(), resolver.clone(), gate.clone(), events.clone());
        Self {
            my_id: options.my_id,
            observer_master_port: options.observer_master_port,
            votes: VoteTransport::start(
                options.clone(),
                view.clone(),
                resolver.clone(),
                gate.clone(),
                events.clone(),
                election_port,
            ),
            links: Links::new(options.clone(), view.clone(), resolver.clone(), gate.clone(), events.clone()),
            relays: Relays::new(options, view.clone(), resolver.clone(), gate, leader.clone()),
            leader,
            resolver,
            view,
            events,
            streams: LearnerStreams::new(log_folder),
        }
    }

    /// Handles [`Action::Configure`](zoo_core::replica::Action::Configure) by applying the new configuration to the peer
    /// connections. A change of this server's quorum port takes effect only when the replica next starts listening. No
    /// open listener needs to move: only a leader listens on that port, and it steps down when its address changes.
    pub(super) fn configure(&self, configurations: Configurations) {
        self.view.configure(self.my_id, configurations);
        self.votes.configured();
    }

    /// Returns `Ready` when [`Peers::drain`] has an event to return.
    pub(super) fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        self.events.poll_ready(cx)
    }

    /// Removes and returns the events that have arrived since the last call.
    pub(super) fn drain(&self) -> VecDeque<Event> {
        self.events.drain()
    }

    /// Sends a vote to the server `to`, as [`Action::Notify`](zoo_core::replica::Action::Notify) requests.
    pub(super) fn notify(&self, to: ServerId, bytes: Arc<[u8]>) {
        self.votes.notify(to, bytes);
    }

    /// The servers with an open election connection to this one.
    pub(super) fn contacts(&self) -> Vec<ServerId> {
        self.votes.contacts()
    }

    /// Opens or closes the quorum port, as requested by [`Action::Listen`](zoo_core::replica::Action::Listen).
    pub(super) fn listen(&self, open: bool) {
        self.links.listen(open);
    }

    /// Queues `bytes` for sending on a learner's link. Implements [`Action::ToLink`](zoo_core::replica::Action::ToLink).
    pub(super) fn to_link(&self, link: LinkId, bytes: Bytes) {
        self.links.send(link, bytes);
    }

    /// Streams a snapshot to a learner, for [`Action::SnapshotToLink`](zoo_core::replica::Action::SnapshotToLink).
    pub(super) fn state_to_link(&self, link: LinkId, rank: LearnerRank, state: StateWriter) {
        self.links.send_stream(link, self.streams.state(rank, state));
    }

    /// Streams the log records after `after`, up to and including `through`, to a learner. Implements
    /// [`Action::LogToLink`](zoo_core::replica::Action::LogToLink).
    pub(super) fn log_to_link(&self, link: LinkId, rank: LearnerRank, after: Zxid, through: Zxid) {
        self.links.send_stream(link, self.streams.log(rank, after, through));
    }

    /// Carries out [`Action::ReportWhenSent`](zoo_core::replica::Action::ReportWhenSent): the replica is notified when
    /// the kernel has accepted all data queued for this learner so far.
    pub(super) fn report_when_sent(&self, link: LinkId) {
        self.links.report_when_sent(link);
    }

    /// Performs [`Action::CloseLink`](zoo_core::replica::Action::CloseLink): sends the link's queued output, then closes
    /// the link.
    pub(super) fn close_link(&self, link: LinkId) {
        self.links.close(link);
    }

    /// Resolves the addresses of `server` in the background, as requested by
    /// [`Action::LookUpMember`](zoo_core::replica::Action::LookUpMember).
    pub(super) fn look_up(&self, server: ServerId) {
        let (member, resolver, events) = (self.view.member(server), self.resolver.clone(), self.events.clone());
        spawn_local(async move {
            let addresses = address::resolve_member(&resolver, member.as_ref(), LOOKUP_TIMEOUT).await;
            events.push(Event::MemberAddresses(server, addresses));
        });
    }

    /// Connects to the leader, as requested by [`Action::Dial`](zoo_core::replica::Action::Dial).
    pub(super) fn dial(&self, dial: DialId, leader: ServerId) {
        self.leader.dial(dial, self.route(&[leader], None));
    }

    /// Connects to one of these followers, for [`Action::DialMasters`](zoo_core::replica::Action::DialMasters).
    pub(super) fn dial_masters(&self, dial: DialId, masters: &[ServerId]) {
        self.leader.dial(dial, self.route(masters, self.observer_master_port));
    }

    fn route(&self, servers: &[ServerId], master_port: Option<u16>) -> Route {
        Route { servers: servers.iter().map(|&server| (server, self.votes.seen_at(server))).collect(), master_port }
    }

    /// Opens or closes the observer master port. It is open while this server serves as a follower.
    pub(super) fn relay_observers(&self, is_following: bool) {
        self.relays.listen(is_following);
    }

    /// Sends `bytes` to the leader, to carry out [`Action::ToLeader`](zoo_core::replica::Action::ToLeader).
    pub(super) fn to_leader(&self, dial: DialId, bytes: Bytes) {
        self.leader.send(dial, bytes);
    }

    /// Sets the pause between reads from the leader. The value comes from
    /// [`Replica::read_pause`](zoo_core::replica::Replica::read_pause).
    pub(super) fn pause_between_reads(&self, pause: Duration) {
        self.leader.read_pause.set(pause);
    }

    /// Performs [`Action::HangUp`](zoo_core::replica::Action::HangUp): closes the connection to the leader.
    pub(super) fn hang_up(&self, dial: DialId) {
        self.leader.hang_up(dial);
    }

    /// The state of a learner's send queue, if its link is open.
    pub(super) fn send_queue(&self, link: LinkId) -> Option<SendQueue> {
        self.links.send_queue(link)
    }

    /// Sends the packets queued in this turn.
    pub(super) fn flush(&self) {
        self.links.flush();
        self.leader.flush();
    }

    /// Disconnects learners whose send queues have grown too large. Call it after [`Peers::flush`], so that
    /// only data that could not be sent counts.
    pub(super) fn limit_queues(&self, rank: impl Fn(LinkId) -> LearnerRank, headroom: usize) {
        self.links.limit_queues(rank, budget::UNKNOWN_BYTES_MAX.min(headroom));
        self.links.fit_into(headroom);
    }
}

/// Opens the election port, and blocks the calling thread meanwhile. Retries as often as configured, because in a
/// container the server's own host name may not resolve yet.
pub(super) fn open_election_port(options: &PeerOptions) -> Result<Vec<HeldPort>, BindError> {
    address::election_binds(options, options.own.as_ref()).iter().map(|bind| open(bind, options)).collect()
}

/// Debian and others map the machine's own name to a loopback address.
fn log_bound(bind: &address::Bind, address: SocketAddr) {
    if address.ip().is_loopback() && matches!(bind, address::Bind::Host(host) if host.ip().is_none()) {
        tracing::info!(
            target: "ensemble",
            configured = %bind, %address,
            "bound the election port to a loopback address, which other machines cannot reach. If they must, correct \
             the name in /etc/hosts, or set quorumListenOnAllIPs=true"
        );
    } else {
        tracing::info!(target: "ensemble", configured = %bind, %address, "bound the election port");
    }
}

fn open(bind: &address::Bind, options: &PeerOptions) -> Result<HeldPort, BindError> {
    let mut tries = 0;
    loop {
        let mut last = BindError::Name { name: format!("{bind}"), source: std::io::ErrorKind::NotFound.into() };
        match bind.resolve_blocking() {
            Ok(addresses) => {
                for address in addresses {
                    match HeldPort::bind(address, votes::BACKLOG) {
                        Ok(port) => {
                            log_bound(bind, address);
                            return Ok(port);
                        }
                        Err(error) => last = error,
                    }
                }
            }
            Err(source) => last = BindError::Name { name: format!("{bind}"), source },
        }
        tries += 1;
        let is_name = matches!(bind, address::Bind::Host(host) if host.ip().is_none());
        let awaits_dns = is_name && matches!(last, BindError::Name { .. } | BindError::NoSuchAddress { .. });
        let tries_max = if awaits_dns { options.name_tries_max } else { options.bind_tries_max };
        if tries_max > 0 && tries >= tries_max {
            return Err(last);
        }
        tracing::warn!(target: "ensemble", error = %last, "cannot open the election port, retrying");
        thread::sleep(BIND_PAUSE);
    }
}
