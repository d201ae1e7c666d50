//! This server's connection to its leader.
//!
//! As in Apache's `Learner.connectToLeader`, the leader's addresses are tried until one connects or the time budget
//! ends. A new leader may need a moment to open its port, so a refused connection is retried after a pause.
//!
//! The first pauses are shorter than Apache's, because this server cannot serve clients until it is connected. Each
//! pause is twice as long as the previous one, up to a configured maximum. The server gives up after five pauses of the
//! maximum length.
//!
//! A proxy in front of the leader cannot refuse a connection: it accepts and then closes it. So a connection that ends
//! at once and without an answer is retried too, with the same first packet. The replica does not notice this.
//!
//! An observer may dial observer masters instead. Each round of attempts then tries all of them, in order.
//!
//! A connection attempt (dial) that was canceled or replaced produces no more events.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use zoo_core::ids::ServerId;
use zoo_core::quorum::HostPort;
use zoo_core::replica::Event;
use zoo_core::replica::event::DialId;
use zoo_core::text;

use super::PeerOptions;
use super::address;
use super::channel::Channel;
use super::events::Events;
use super::gate::Gate;
use super::outbox::{Outbox, Overflow};
use super::view::PeerView;
use crate::os::clock;
use crate::os::executor::{sleep, spawn_local};
use crate::os::net::resolver::Resolver;

/// Limits how long the learner tries to connect to the leader. The pause between two attempts doubles until it reaches
/// `dial_pause`. After this many pauses of that length, the learner gives up.
const FULL_PAUSES_MAX: u32 = 5;

/// The first pause between two attempts to connect. Later pauses double, up to the configured `dial_pause`.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A connection that ends within this time and without an answer may have been closed by a proxy.
const CLOSED_AT_ONCE: Duration = Duration::from_secs(1);

/// The pauses before the retries of such connections. They are few, because a leader rejects a learner in the same way.
const CLOSED_PAUSES_MS: [u64; 4] = [20, 80, 200, 400];

/// The reader task splits `read_pause` into sleeps of this length, so that it soon notices if the pause is shortened.
const SLOW_READ_STEP: Duration = Duration::from_millis(50);

pub(super) struct LeaderConnection {
    options: Rc<PeerOptions>,
    view: Rc<PeerView>,
    resolver: Rc<Resolver>,
    gate: Rc<Gate>,
    events: Rc<Events>,
    dial: RefCell<Option<Dial>>,
    /// Delay between two reads from the leader. The replica sets it to apply back-pressure when this server falls
    /// behind.
    pub(super) read_pause: Cell<Duration>,
}

/// The servers that one dial may connect to: the leader, or observer masters.
#[derive(Clone)]
pub(super) struct Route {
    /// The servers in order, each with the address from which it votes.
    pub(super) servers: Vec<(ServerId, Option<SocketAddr>)>,
    /// For observer masters, the port that replaces their quorum ports.
    pub(super) master_port: Option<u16>,
}

impl Route {
    fn endpoints(&self, view: &PeerView) -> Vec<(HostPort, Option<SocketAddr>)> {
        let mut endpoints = Vec::new();
        for &(server, seen) in &self.servers {
            for address in view.member(server).into_iter().flat_map(|member| member.addresses) {
                let port = self.master_port.unwrap_or(address.quorum.port);
                endpoints.push((HostPort { port, ..address.quorum }, seen));
            }
        }
        endpoints
    }

    fn ids(&self) -> Vec<i64> {
        self.servers.iter().map(|(server, _)| server.0).collect()
    }

    fn log_unreachable(&self, error: &io::Error) {
        match (self.master_port, &self.ids()[..]) {
            (None, &[leader]) => tracing::warn!(
                target: "ensemble",
                leader, %error, "the leader cannot be reached on its quorum port, looking for a leader again"
            ),
            (port, masters) => tracing::warn!(
                target: "ensemble",
                masters = text::list(masters), port, %error,
                "no follower can be reached on observerMasterPort, looking for a leader again"
            ),
        }
    }
}

struct Dial {
    id: DialId,
    route: Route,
    connection: Option<(Rc<Channel>, Rc<Outbox>)>,
    /// A copy of all bytes sent, until the leader answers.
    unanswered: Option<Vec<u8>>,
}

impl LeaderConnection {
    pub(super) fn new(
        options: Rc<PeerOptions>,
        view: Rc<PeerView>,
        resolver: Rc<Resolver>,
        gate: Rc<Gate>,
        events: Rc<Events>,
    ) -> Rc<Self> {
        Rc::new(Self { options, view, resolver, gate, events, dial: RefCell::default(), read_pause: Cell::default() })
    }

    /// Connects to a server of `route`, and reports the result as an event.
    pub(super) fn dial(self: &Rc<Self>, id: DialId, route: Route) {
        let before = self.dial.borrow().as_ref().map(|dial| dial.id);
        if let Some(before) = before {
            self.hang_up(before);
        }
        *self.dial.borrow_mut() =
            Some(Dial { id, route: route.clone(), connection: None, unanswered: Some(Vec::new()) });
        let this = self.clone();
        spawn_local(async move { this.run(id, route).await });
    }

    /// Opens one more connection to the current leader, which belongs to the caller.
    pub(super) async fn connect_again(&self) -> io::Result<Channel> {
        let dial = self.dial.borrow().as_ref().map(|dial| (dial.id, dial.route.clone()));
        let (id, route) = dial.ok_or(io::ErrorKind::NotConnected)?;
        self.connect(id, &route).await
    }

    /// Closes the connection to the leader and discards that connection's unhandled events.
    pub(super) fn hang_up(&self, id: DialId) {
        let mut dial = self.dial.borrow_mut();
        if dial.as_ref().is_none_or(|dial| dial.id != id) {
            return;
        }
        if let Some((_, outbox)) = dial.take().and_then(|dial| dial.connection) {
            outbox.end();
            outbox.flush();
        }
        self.events.forget_dial(id);
    }

    /// Queues bytes for the next flush.
    pub(super) fn send(&self, id: DialId, bytes: Bytes) {
        let mut dial = self.dial.borrow_mut();
        let Some(Dial { connection: Some((_, outbox)), unanswered, .. }) = dial.as_mut().filter(|dial| dial.id == id)
        else {
            return;
        };
        if let Some(unanswered) = unanswered {
            unanswered.extend_from_slice(&bytes);
        }
        if outbox.push(bytes).is_err() {
            tracing::warn!(target: "ensemble", "send queue to the leader is full, closing connection");
            drop(dial);
            self.lost(id);
        }
    }

    /// Sends the queued packets.
    pub(super) fn flush(&self) {
        if let Some(Dial { connection: Some((_, outbox)), .. }) = &*self.dial.borrow() {
            outbox.flush();
        }
    }

    fn is_current(&self, id: DialId) -> bool {
        self.dial.borrow().as_ref().is_some_and(|dial| dial.id == id)
    }

    async fn run(self: Rc<Self>, id: DialId, route: Route) {
        let mut pauses = CLOSED_PAUSES_MS.into_iter().map(Duration::from_millis);
        loop {
            let stream = match self.connect(id, &route).await {
                _ if !self.is_current(id) => return,
                Ok(stream) => Rc::new(stream),
                Err(error) => {
                    route.log_unreachable(&error);
                    return self.lost(id);
                }
            };
            let address = stream.peer();
            if route.master_port.is_some() {
                tracing::info!(target: "ensemble", %address, "connected to an observer master");
            } else {
                tracing::debug!(target: "ensemble", %address, "connected to the leader");
            }
            let opened = clock::now();
            self.attach(&stream);
            let error = self.read(id, &stream).await.err().map(tracing::field::display);
            tracing::debug!(target: "ensemble", %address, error, "the connection to the leader has ended");
            let is_unanswered =
                self.dial.borrow().as_ref().is_some_and(|dial| dial.id == id && dial.unanswered.is_some());
            match pauses.next().filter(|_| is_unanswered && clock::now().since(opened) < CLOSED_AT_ONCE) {
                Some(pause) => sleep(pause).await,
                None => return self.lost(id),
            }
        }
    }

    /// Makes `stream` the connection of the current dial. If it replaces another, it repeats what was sent there.
    fn attach(&self, stream: &Rc<Channel>) {
        let mut dial = self.dial.borrow_mut();
        let Some(dial) = dial.as_mut() else { return };
        let outbox = Outbox::new(stream.clone(), self.options.link_bytes_max);
        match dial.connection.replace((stream.clone(), outbox.clone())) {
            None => self.events.push(Event::LeaderConnected(dial.id)),
            Some((_, closed)) => {
                closed.abandon();
                match outbox.push(dial.unanswered.clone().unwrap_or_default().into()) {
                    Ok(()) => outbox.flush(),
                    Err(Overflow) => outbox.abandon(),
                }
            }
        }
    }

    /// Passes the leader's bytes to the replica, until the connection ends or the dial is canceled.
    async fn read(&self, id: DialId, stream: &Channel) -> io::Result<()> {
        loop {
            let mut bytes = Vec::new();
            let len = stream.read(&mut bytes).await?;
            match self.dial.borrow_mut().as_mut().filter(|dial| dial.id == id && len > 0) {
                Some(dial) => dial.unanswered = None,
                None => return Ok(()),
            }
            self.events.push(Event::LeaderBytes(id, bytes));
            self.events.drained().await;
            let mut waited = Duration::ZERO;
            while waited < self.read_pause.get() {
                sleep(SLOW_READ_STEP).await;
                waited += SLOW_READ_STEP;
            }
        }
    }

    /// Tells the replica that the attempt to connect to the leader failed, or that the connection was lost. Does
    /// nothing if the attempt `id` was canceled or replaced.
    fn lost(&self, id: DialId) {
        let mut dial = self.dial.borrow_mut();
        if dial.as_ref().is_none_or(|dial| dial.id != id) {
            return;
        }
        if let Some((stream, _)) = dial.take().and_then(|dial| dial.connection) {
            stream.shutdown();
        }
        self.events.push(Event::LeaderLost(id));
    }

    /// Connects to the leader. Every attempt resolves the host name again, because the leader's IP address may have
    /// changed.
    async fn connect(&self, id: DialId, route: &Route) -> io::Result<Channel> {
        let endpoints = route.endpoints(&self.view);
        if let (true, Some((server, _))) = (endpoints.is_empty(), route.servers.first()) {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("no server.{} is configured", server.0)));
        }
        let begun = clock::now();
        let mut last = None;
        let full_pause = self.options.dial_pause;
        let (mut pause, mut full_pauses) = (PAUSE_MIN.min(full_pause), 0);
        let mut limit = address::FIRST_TIMEOUT;
        while full_pauses < FULL_PAUSES_MAX {
            for (address, seen) in &endpoints {
                let left = self.options.dial_budget.saturating_sub(clock::now().since(begun));
                if left.is_zero() || !self.is_current(id) {
                    return Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()));
                }
                // Limit each attempt, so that an unresponsive address leaves time for the others and for a new lookup.
                let attempt = async {
                    let stream = address::connect(&self.resolver, address, *seen, left.min(limit)).await?;
                    // Apache's leader answers a handshake only after it has loaded its data.
                    self.gate.dial(stream, address, &[], left).await
                };
                match attempt.await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => {
                        tracing::debug!(
                            target: "ensemble",
                            %address, %error, "cannot connect to the leader"
                        );
                        last = Some(error);
                    }
                }
            }
            sleep(pause).await;
            full_pauses += u32::from(pause == full_pause);
            pause = (pause * 2).min(full_pause);
            limit = (limit * 2).min(self.options.connect_timeout.max(limit));
        }
        Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
    }
}
