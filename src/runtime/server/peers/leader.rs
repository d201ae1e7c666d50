//! This server's connection to its leader.
//!
//! As in Apache's `Learner.connectToLeader`, the leader's addresses are tried until one connects or the time budget
//! ends. A new leader may need a moment to open its port, so a refused connection is retried after a pause.
//!
//! The first pauses are shorter than Apache's, because this server cannot serve clients until it is connected. Each
//! pause is twice as long as the previous one, up to a configured maximum. The server gives up after five pauses of the
//! maximum length.
//!
//! A connection attempt (dial) that was canceled or replaced produces no more events.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use zoo_core::ids::ServerId;
use zoo_core::replica::Event;
use zoo_core::replica::event::DialId;

use super::PeerOptions;
use super::address;
use super::events::Events;
use super::outbox::Outbox;
use super::view::View;
use crate::rt::clock;
use crate::rt::executor::{sleep, spawn_local};
use crate::rt::resolver::Resolver;
use crate::rt::socket::Stream;

/// Limits how long the learner tries to connect to the leader. The pause between two attempts doubles until it reaches
/// `dial_pause`. After this many pauses of that length, the learner gives up.
const WHOLE_PAUSES: u32 = 5;

/// The first pause between two attempts to connect. Later pauses double, up to the configured `dial_pause`.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The reader task splits `read_pause` into sleeps of this length, so that it soon notices if the pause is shortened.
const SLOW_READ_STEP: Duration = Duration::from_millis(50);

pub(super) struct Leader {
    options: Rc<PeerOptions>,
    view: Rc<View>,
    resolver: Rc<Resolver>,
    events: Rc<Events>,
    dial: RefCell<Option<Dial>>,
    /// Delay between two reads from the leader. The replica sets it to apply back-pressure when this server falls
    /// behind.
    pub(super) read_pause: Cell<Duration>,
}

struct Dial {
    id: DialId,
    connection: Option<(Rc<Stream>, Rc<Outbox>)>,
}

impl Leader {
    pub(super) fn new(
        options: Rc<PeerOptions>,
        view: Rc<View>,
        resolver: Rc<Resolver>,
        events: Rc<Events>,
    ) -> Rc<Self> {
        Rc::new(Self { options, view, resolver, events, dial: RefCell::default(), read_pause: Cell::default() })
    }

    /// Connects to `leader` and reports the result as an event.
    pub(super) fn dial(self: &Rc<Self>, id: DialId, leader: ServerId) {
        let before = self.dial.borrow().as_ref().map(|dial| dial.id);
        if let Some(before) = before {
            self.hang_up(before);
        }
        *self.dial.borrow_mut() = Some(Dial { id, connection: None });
        let this = self.clone();
        spawn_local(async move { this.run(id, leader).await });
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
    pub(super) fn send(&self, id: DialId, bytes: Vec<u8>) {
        let dial = self.dial.borrow();
        let Some((_, outbox)) = self.connection(&dial, id) else { return };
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

    fn connection<'a>(&self, dial: &'a Option<Dial>, id: DialId) -> Option<&'a (Rc<Stream>, Rc<Outbox>)> {
        dial.as_ref().filter(|dial| dial.id == id)?.connection.as_ref()
    }

    fn is_current(&self, id: DialId) -> bool {
        self.dial.borrow().as_ref().is_some_and(|dial| dial.id == id)
    }

    async fn run(self: Rc<Self>, id: DialId, leader: ServerId) {
        let stream = match self.connect(id, leader).await {
            Ok(stream) => Rc::new(stream),
            Err(error) => {
                if self.is_current(id) {
                    tracing::warn!(
                        target: "ensemble",
                        leader = leader.0, %error,
                        "the leader cannot be reached on its quorum port, looking for a leader again"
                    );
                    self.lost(id);
                }
                return;
            }
        };
        {
            let mut dial = self.dial.borrow_mut();
            let Some(dial) = dial.as_mut().filter(|dial| dial.id == id) else { return };
            let outbox = Outbox::new(stream.clone(), self.options.link_bytes_max);
            dial.connection = Some((stream.clone(), outbox));
        }
        tracing::debug!(target: "ensemble", leader = leader.0, address = %stream.peer(), "connected to the leader");
        self.events.push(Event::LeaderConnected(id));
        loop {
            let mut bytes = Vec::new();
            let read = stream.read(&mut bytes).await;
            if !self.is_current(id) {
                return;
            }
            match read {
                Ok(1..) => {
                    self.events.push(Event::LeaderBytes(id, bytes));
                    self.events.taken().await;
                    let mut waited = Duration::ZERO;
                    while waited < self.read_pause.get() {
                        sleep(SLOW_READ_STEP).await;
                        waited += SLOW_READ_STEP;
                    }
                }
                ended => {
                    tracing::debug!(
                        target: "ensemble",
                        leader = leader.0, error = ?ended.err(), "the connection to the leader has ended"
                    );
                    self.lost(id);
                    return;
                }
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
    async fn connect(&self, id: DialId, leader: ServerId) -> io::Result<Stream> {
        let Some(member) = self.view.member(leader) else {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("no server.{} is configured", leader.0)));
        };
        let begun = clock::now();
        let mut last = None;
        let whole = self.options.dial_pause;
        let (mut pause, mut whole_pauses) = (PAUSE_MIN.min(whole), 0);
        while whole_pauses < WHOLE_PAUSES {
            for address in &member.addresses {
                let left = self.options.dial_budget.saturating_sub(clock::now().since(begun));
                if left.is_zero() || !self.is_current(id) {
                    return Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()));
                }
                // Limit the time per address, so that an unresponsive one leaves time for the others.
                let share = if member.addresses.len() > 1 { left.min(self.options.connect_timeout) } else { left };
                match address::connect(&self.resolver, &address.quorum, share).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => {
                        tracing::debug!(
                            target: "ensemble",
                            leader = leader.0, address = %address.quorum, %error, "cannot connect to the leader"
                        );
                        last = Some(error);
                    }
                }
            }
            sleep(pause).await;
            whole_pauses += u32::from(pause == whole);
            pause = (pause * 2).min(whole);
        }
        Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
    }
}
