//! The queue that carries events from the peer sockets to the replica. The sockets and the replica run on the same
//! executor. The replica's event loop (`replica_loop`) drains the queue in every turn.
//!
//! Each socket has a reader task. The task pushes the data of one read, and does not read again until the event loop
//! has taken that data. This back-pressure keeps a peer from filling the memory.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

use zoo_core::replica::Event;
use zoo_core::replica::event::{DialId, LinkId};

#[derive(Default)]
pub(super) struct Events {
    queue: RefCell<VecDeque<Event>>,
    consumer: RefCell<Option<Waker>>,
    /// The number of times that the queue has been drained. When this number changes, a waiting task knows that its
    /// events were taken.
    drain_count: Cell<u64>,
    waiting: RefCell<Vec<Waker>>,
}

impl Events {
    pub(super) fn push(&self, event: Event) {
        self.queue.borrow_mut().push_back(event);
        if let Some(consumer) = self.consumer.borrow_mut().take() {
            consumer.wake();
        }
    }

    /// Waits until all queued events have been taken.
    pub(super) async fn drained(&self) {
        let drain_count = self.drain_count.get();
        poll_fn(|cx| {
            if self.drain_count.get() != drain_count || self.queue.borrow().is_empty() {
                return Poll::Ready(());
            }
            let mut waiting = self.waiting.borrow_mut();
            if !waiting.iter().any(|waker| waker.will_wake(cx.waker())) {
                waiting.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }

    /// Returns `Ready` when the queue holds an event.
    pub(super) fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.queue.borrow().is_empty() {
            return Poll::Ready(());
        }
        *self.consumer.borrow_mut() = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Removes and returns all queued events. Wakes the tasks that wait in `drained`.
    pub(super) fn drain(&self) -> VecDeque<Event> {
        self.drain_count.set(self.drain_count.get() + 1);
        self.waiting.borrow_mut().drain(..).for_each(Waker::wake);
        std::mem::take(&mut *self.queue.borrow_mut())
    }

    /// Discards the queued events of links that the replica has closed.
    pub(super) fn forget_links(&self, is_closed: impl Fn(LinkId) -> bool) {
        self.queue.borrow_mut().retain(|event| match event {
            Event::LinkOpened(link, _)
            | Event::LinkBytes(link, _)
            | Event::LinkProgress(link)
            | Event::LinkSent(link)
            | Event::LinkClosed(link) => !is_closed(*link),
            _ => true,
        });
    }

    /// Discards the queued events that belong to `dial`, an attempt to connect to the leader. Call this when that
    /// attempt is canceled or replaced.
    pub(super) fn forget_dial(&self, dial: DialId) {
        self.queue.borrow_mut().retain(|event| match event {
            Event::LeaderConnected(of) | Event::LeaderBytes(of, _) | Event::LeaderLost(of) => *of != dial,
            _ => true,
        });
    }
}

/// A notification from one task to another. If the signal is already set when a task calls `wait`, the call returns at
/// once.
#[derive(Default)]
pub(in crate::server) struct Signal {
    is_set: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Signal {
    pub(in crate::server) fn set(&self) {
        self.is_set.set(true);
        if let Some(waker) = self.waker.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Waits until the signal is set, and clears it.
    pub(in crate::server) async fn wait(&self) {
        poll_fn(|cx| {
            if self.is_set.replace(false) {
                return Poll::Ready(());
            }
            *self.waker.borrow_mut() = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}
