//! The quorum port, to which learners connect while this server leads. The connection of one learner is called a link.
//!
//! The replica decides when the port is open. As in Apache ZooKeeper, a server that is not leading refuses a learner at
//! once. The learner can then look for a leader again.
//!
//! Incoming bytes go to the replica unchanged. Outgoing bytes wait in an [`Outbox`].
//!
//! After [`Links::close`] or [`Links::listen`]`(false)`, the affected links produce no more events. Any other
//! disconnect is reported once, as [`Event::LinkClosed`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use zoo_core::replica::event::LinkId;
use zoo_core::replica::{Event, LearnerRank};

use super::PeerOptions;
use super::address::{self, Bind};
use super::budget::{self, Queue};
use super::channel::Channel;
use super::events::{Events, Signal};
use super::gate::Gate;
use super::outbox::Outbox;
use super::view::PeerView;
use crate::monitor::meters::SendQueue;
use crate::os::executor::{spawn_local, yield_now};
use crate::os::net::resolver::Resolver;
use crate::os::net::socket::Stream;
use crate::server::learner_stream::Start;

pub(super) struct Links {
    options: Rc<PeerOptions>,
    view: Rc<PeerView>,
    resolver: Rc<Resolver>,
    gate: Rc<Gate>,
    events: Rc<Events>,
    links: RefCell<BTreeMap<LinkId, Link>>,
    /// Closed links, which may still have something to send.
    ending: RefCell<Vec<Rc<Outbox>>>,
    next: Cell<u32>,
    /// The links that have buffered output to flush.
    dirty: RefCell<Vec<LinkId>>,
    /// One signal for each address on which the port is open. Setting a signal closes that address's listener.
    ports: RefCell<Vec<Rc<Signal>>>,
    is_open: Cell<bool>,
}

struct Link {
    stream: Rc<Channel>,
    outbox: Rc<Outbox>,
}

impl Links {
    pub(super) fn new(
        options: Rc<PeerOptions>,
        view: Rc<PeerView>,
        resolver: Rc<Resolver>,
        gate: Rc<Gate>,
        events: Rc<Events>,
    ) -> Rc<Self> {
        Rc::new(Self {
            options,
            view,
            resolver,
            gate,
            events,
            links: RefCell::default(),
            ending: RefCell::default(),
            next: Cell::new(1),
            dirty: RefCell::default(),
            ports: RefCell::default(),
            is_open: Cell::new(false),
        })
    }

    /// Opens the quorum port if `open` is true. Otherwise closes the port and every link.
    pub(super) fn listen(self: &Rc<Self>, open: bool) {
        if self.is_open.replace(open) == open {
            return;
        }
        if open {
            for address in address::quorum_binds(&self.options, self.view.own().as_ref()) {
                let (links, close) = (self.clone(), Rc::new(Signal::default()));
                self.ports.borrow_mut().push(close.clone());
                spawn_local(async move { or(links.accept(address), close.wait()).await });
            }
        } else {
            self.ports.borrow_mut().drain(..).for_each(|close| close.set());
            for link in std::mem::take(&mut *self.links.borrow_mut()).into_values() {
                link.stream.shutdown();
            }
            self.events.forget_links(|_| true);
        }
    }

    /// Accepts learners until this future is dropped.
    async fn accept(self: Rc<Self>, bind: Bind) {
        let accepted = async |stream| {
            spawn_local(self.clone().set_up(stream));
            // A link without a handshake opens at once. Wait until the replica has seen it. The replica can then close
            // excess links before the next connection is accepted.
            yield_now().await;
            self.events.drained().await;
        };
        bind.accept_learners(&self.resolver, "quorum", accepted).await;
    }

    async fn set_up(self: Rc<Self>, stream: Stream) {
        if let Some(channel) = self.gate.accept_learner(stream).await.filter(|_| self.is_open.get()) {
            self.opened(Rc::new(channel));
        }
    }

    fn opened(self: &Rc<Self>, stream: Rc<Channel>) {
        let id = LinkId(self.next.get());
        self.next.set(id.0.wrapping_add(1));
        tracing::debug!(target: "ensemble", link = id.0, peer = %stream.peer(), "a learner has connected");
        let outbox = Outbox::new(stream.clone(), self.options.link_bytes_max);
        let links = Rc::downgrade(self);
        outbox.on_progress(move || {
            if let Some(links) = links.upgrade().filter(|links| links.links.borrow().contains_key(&id)) {
                links.events.push(Event::LinkProgress(id));
            }
        });
        let peer = stream.peer();
        self.links.borrow_mut().insert(id, Link { stream: stream.clone(), outbox });
        self.events.push(Event::LinkOpened(id, peer));
        let links = self.clone();
        spawn_local(async move { links.read(id, stream).await });
    }

    /// Forwards a learner's bytes to the replica. Reads again only after the replica has taken the previous bytes.
    async fn read(self: Rc<Self>, id: LinkId, stream: Rc<Channel>) {
        loop {
            let mut bytes = Vec::new();
            let read = stream.read(&mut bytes).await;
            if !self.links.borrow().contains_key(&id) {
                return;
            }
            match read {
                Ok(1..) => {
                    self.events.push(Event::LinkBytes(id, bytes));
                    self.events.drained().await;
                }
                ended => {
                    tracing::debug!(
                        target: "ensemble",
                        link = id.0, peer = %stream.peer(), error = ended.err().map(tracing::field::display),
                        "the learner's connection has ended"
                    );
                    self.lost(id);
                    return;
                }
            }
        }
    }

    /// Removes a link that ended although the replica did not close it. Tells the replica with `Event::LinkClosed`.
    pub(super) fn lost(&self, id: LinkId) {
        if let Some(link) = self.links.borrow_mut().remove(&id) {
            link.outbox.abandon();
            self.events.push(Event::LinkClosed(id));
        }
    }

    /// Queues bytes for the next flush.
    pub(super) fn send(&self, id: LinkId, bytes: Bytes) {
        let links = self.links.borrow();
        // If the link is already closed, drop the bytes silently. The replica has been notified of the close, or soon
        // will be.
        let Some(link) = links.get(&id) else { return };
        if link.outbox.push(bytes).is_err() {
            let (peer, max) = (link.stream.peer(), self.options.link_bytes_max);
            tracing::warn!(
                target: "ensemble",
                link = id.0, %peer, max_bytes = max,
                "too much data is queued for a learner, closing connection"
            );
            drop(links);
            self.lost(id);
            return;
        }
        self.dirty.borrow_mut().push(id);
    }

    /// Queues a bulk transfer (a snapshot or a range of the log) on the link `id`, for the next flush.
    pub(super) fn send_stream(&self, id: LinkId, start: Start) {
        if let Some(link) = self.links.borrow().get(&id) {
            link.outbox.push_stream(start);
            self.dirty.borrow_mut().push(id);
        }
    }

    /// Reports `Event::LinkSent` to the replica once everything queued on this link so far has been sent.
    pub(super) fn report_when_sent(self: &Rc<Self>, id: LinkId) {
        if let Some(link) = self.links.borrow().get(&id) {
            let links = Rc::downgrade(self);
            link.outbox.push_call(Box::new(move || {
                if let Some(links) = links.upgrade().filter(|links| links.links.borrow().contains_key(&id)) {
                    links.events.push(Event::LinkSent(id));
                }
            }));
            self.dirty.borrow_mut().push(id);
        }
    }

    /// Closes a link after sending its queued data.
    pub(super) fn close(&self, id: LinkId) {
        if let Some(link) = self.links.borrow_mut().remove(&id) {
            link.outbox.end();
            link.outbox.flush();
            self.ending.borrow_mut().push(link.outbox);
            self.events.forget_links(|link| link == id);
        }
    }

    pub(super) fn send_queue(&self, id: LinkId) -> Option<SendQueue> {
        self.links.borrow().get(&id).map(|link| link.outbox.send_queue())
    }

    /// Sends the queued packets.
    pub(super) fn flush(&self) {
        let mut dirty = self.dirty.borrow_mut();
        dirty.sort_unstable();
        dirty.dedup();
        let links = self.links.borrow();
        for id in dirty.drain(..) {
            if let Some(link) = links.get(&id) {
                link.outbox.flush();
            }
        }
    }

    /// Closes links to non-voting learners when their send queues grow too large. Servers outside the configuration
    /// share a limit of `unknown_max` bytes. Observers share a limit of `link_bytes_max` bytes, so together they may
    /// queue only as much as a single link may.
    pub(super) fn limit_queues(&self, rank: impl Fn(LinkId) -> LearnerRank, unknown_max: usize) {
        let observers_max = self.options.link_bytes_max;
        self.limit_ending(unknown_max);
        let queued: usize = self.links.borrow().values().map(|link| link.outbox.queue_bytes()).sum();
        if queued <= unknown_max.min(observers_max) {
            return;
        }
        let queue =
            |(&link, entry): (&LinkId, &Link)| Queue { link, rank: rank(link), bytes: entry.outbox.queue_bytes() };
        let queues = self.links.borrow().iter().map(queue).collect();
        for id in budget::excess(queues, unknown_max, observers_max) {
            let peer = self.links.borrow().get(&id).map(|link| link.stream.peer());
            tracing::warn!(
                target: "ensemble",
                link = id.0,
                peer = peer.map(tracing::field::display),
                "too much data is queued for observers or non-members, disconnecting the one with the largest backlog"
            );
            self.lost(id);
        }
    }

    /// See [`budget::beyond_headroom`].
    pub(super) fn fit_into(&self, headroom: usize) {
        let links = self.links.borrow();
        let queues = links.iter().map(|(id, link)| (link.outbox.queue_bytes(), *id));
        let Some((bytes, id)) = budget::beyond_headroom(queues, self.options.link_bytes_assured, headroom) else {
            return;
        };
        tracing::warn!(
            target: "ensemble",
            peer = %links[&id].stream.peer(), bytes, headroom,
            "too much data is queued for a learner, closing connection; more memory allows more"
        );
        drop(links);
        self.lost(id);
    }

    /// Discards the send queues of all closed links if together they hold more than `bytes_max` unsent bytes. Without
    /// this limit, a learner that keeps reconnecting could leave one more full queue in memory each time.
    fn limit_ending(&self, bytes_max: usize) {
        let mut ending = self.ending.borrow_mut();
        ending.retain(|outbox| outbox.queue_bytes() > 0);
        if ending.iter().map(|outbox| outbox.queue_bytes()).sum::<usize>() > bytes_max {
            ending.drain(..).for_each(|outbox| outbox.abandon());
        }
    }
}
