//! The ordered send queue of one connection. It holds packets and streams (snapshots and log ranges). Its last entry
//! may be a request to close the connection.
//!
//! The short packets that the replica queues in one turn of its event loop are sent with one system call. A writer task is
//! only needed for streams, and for data that the kernel does not accept at once. The queue is bounded in bytes. A peer
//! that reads too slowly is disconnected and synchronizes again later, which is cheaper than buffering for it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use zoo_core::time::Instant;

use super::channel::Channel;
use super::events::Signal;
use crate::monitor::meters::SendQueue;
use crate::os::clock;
use crate::os::executor::{sleep, spawn_local, timeout, yield_now};
use crate::server::learner_stream::{Piece, Start};

/// Packets up to this size are copied into a common buffer. A larger packet is written separately.
const JOIN_BYTES_MAX: usize = 64 << 10;

/// The minimum time between two progress reports while a stream (a snapshot or a part of the log) is sent to a learner.
const PROGRESS_PAUSE: Duration = Duration::from_millis(100);

/// A stream to a learner is written in chunks of this many bytes. Progress can be reported after each chunk, so the
/// leader sees that even a slow learner is still receiving data.
const PROGRESS_BYTES: usize = 256 << 10;

/// How long the peer of a closing connection may take to receive the remaining data.
const LINGER: Duration = Duration::from_secs(5);

/// Delay before another attempt to start a stream, when too many streams are already running.
const START_PAUSE: Duration = Duration::from_millis(50);

enum Item {
    Bytes(Bytes),
    Stream(Start),
    /// A callback that runs after all earlier items have been sent.
    Call(Box<dyn FnOnce()>),
    End,
}

pub(super) struct Outbox {
    stream: Rc<Channel>,
    queue: RefCell<VecDeque<Item>>,
    queue_bytes: Cell<usize>,
    pushed_bytes: Cell<u64>,
    queue_bytes_max: usize,
    /// Whether a writer task is running. That task also sends the items that are queued while it runs.
    is_writing: Cell<bool>,
    is_ending: Cell<bool>,
    /// Whether the socket has been shut down.
    is_shut_down: Cell<bool>,
    ended: Signal,
    on_progress: RefCell<Option<Box<dyn Fn()>>>,
}

/// The queue has exceeded its limit.
#[derive(Debug)]
pub(super) struct Overflow;

impl Outbox {
    pub(super) fn new(stream: Rc<Channel>, queue_bytes_max: usize) -> Rc<Self> {
        Rc::new(Self {
            stream,
            queue: RefCell::default(),
            queue_bytes: Cell::new(0),
            pushed_bytes: Cell::new(0),
            queue_bytes_max,
            is_writing: Cell::new(false),
            is_ending: Cell::new(false),
            is_shut_down: Cell::new(false),
            ended: Signal::default(),
            on_progress: RefCell::default(),
        })
    }

    /// Registers `callback` as the progress callback for streams. While a stream is sent, `callback` is called at most
    /// once per [`PROGRESS_PAUSE`]. It is also called at the end of the stream.
    pub(super) fn on_progress(&self, callback: impl Fn() + 'static) {
        self.on_progress.replace(Some(Box::new(callback)));
    }

    /// Queues bytes for the next [`Outbox::flush`].
    pub(super) fn push(&self, bytes: Bytes) -> Result<(), Overflow> {
        if bytes.is_empty() || self.is_ending.get() {
            return Ok(());
        }
        let queued = self.queue_bytes.get() + bytes.len();
        if queued > self.queue_bytes_max {
            return Err(Overflow);
        }
        self.queue_bytes.set(queued);
        self.pushed_bytes.set(self.pushed_bytes.get() + bytes.len() as u64);
        self.queue.borrow_mut().push_back(Item::Bytes(bytes));
        Ok(())
    }

    /// The total size of the queued packets that have not been written to the socket yet, in bytes.
    pub(super) fn queue_bytes(&self) -> usize {
        self.queue_bytes.get()
    }

    pub(super) fn send_queue(&self) -> SendQueue {
        let pushed_bytes = self.pushed_bytes.get();
        SendQueue { len: self.queue.borrow().len(), pushed_bytes, sent_bytes: pushed_bytes - self.queue_bytes() as u64 }
    }

    /// Queues a stream of data for a learner, such as a snapshot. If the stream fails, the connection is closed.
    pub(super) fn push_stream(&self, start: Start) {
        if !self.is_ending.get() {
            self.queue.borrow_mut().push_back(Item::Stream(start));
        }
    }

    /// Runs `call` once all earlier items have been sent.
    pub(super) fn push_call(&self, call: Box<dyn FnOnce()>) {
        if !self.is_ending.get() {
            self.queue.borrow_mut().push_back(Item::Call(call));
        }
    }

    /// Closes the connection once all queued data has been sent. If the peer does not read that data, closes the
    /// connection after the `LINGER` timeout.
    pub(super) fn end(self: &Rc<Self>) {
        if self.is_ending.replace(true) {
            return;
        }
        self.queue.borrow_mut().push_back(Item::End);
        let outbox = self.clone();
        spawn_local(async move {
            let _ = timeout(LINGER, outbox.ended.wait()).await;
            outbox.shut_down();
        });
    }

    /// Ends the connection at once.
    pub(super) fn abandon(&self) {
        self.is_ending.set(true);
        self.shut_down();
    }

    fn shut_down(&self) {
        self.is_shut_down.set(true);
        self.stream.shutdown();
    }

    /// Sends queued packets without blocking, and starts a writer task for the packets that remain. Does nothing if a
    /// writer task is already running.
    pub(super) fn flush(self: &Rc<Self>) {
        if self.is_writing.get() || self.queue.borrow().is_empty() {
            return;
        }
        // Write at most four times, so that a long queue cannot hold up the event loop.
        for _ in 0..4 {
            let Some(bytes) = self.next_bytes() else { break };
            let written = match self.stream.try_write(&bytes) {
                Ok(written) => written,
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                Err(_) => {
                    // No need to report the error: the reader task also sees it and reports it.
                    self.shut_down();
                    return;
                }
            };
            self.queue_bytes.set(self.queue_bytes.get() - written);
            if written < bytes.len() {
                self.queue.borrow_mut().push_front(Item::Bytes(bytes.slice(written..)));
                break;
            }
        }
        if !self.queue.borrow().is_empty() || self.stream.has_unsent() {
            self.is_writing.set(true);
            let outbox = self.clone();
            spawn_local(async move { outbox.write().await });
        }
    }

    /// Removes the packets at the head of the queue and joins them into one buffer. Returns `None` if the queue does
    /// not start with a packet. The removed bytes still count in `queue_bytes`.
    fn next_bytes(&self) -> Option<Bytes> {
        let mut queue = self.queue.borrow_mut();
        let mut pop_if = |is_wanted: &dyn Fn(usize) -> bool| match queue
            .pop_front_if(|item| matches!(item, Item::Bytes(bytes) if is_wanted(bytes.len())))
        {
            Some(Item::Bytes(bytes)) => Some(bytes),
            _ => None,
        };
        let mut bytes = pop_if(&|_| true)?;
        while let Some(more) = pop_if(&|len| bytes.len().max(len) <= JOIN_BYTES_MAX) {
            // Only shared bytes are copied here.
            let mut joined = Vec::from(bytes);
            joined.extend_from_slice(&more);
            bytes = joined.into();
        }
        Some(bytes)
    }

    /// Sends until the queue is empty or the connection ends.
    async fn write(self: Rc<Self>) {
        if self.stream.flush().await.is_err() {
            return self.discard_and_close();
        }
        let mut reported_at = clock::now();
        loop {
            if let Some(bytes) = self.next_bytes() {
                let sent = self.stream.write_all(&bytes).await;
                self.queue_bytes.set(self.queue_bytes.get() - bytes.len());
                if sent.is_err() {
                    break;
                }
                continue;
            }
            let item = self.queue.borrow_mut().pop_front();
            match item {
                None => {
                    self.is_writing.set(false);
                    return;
                }
                Some(Item::Stream(start)) => {
                    if self.write_stream(start, &mut reported_at).await.is_err() {
                        break;
                    }
                }
                Some(Item::Call(call)) => call(),
                Some(Item::End) => break,
                Some(Item::Bytes(_)) => panic!("`next_bytes` left bytes at the head of the queue"),
            }
        }
        self.discard_and_close();
    }

    async fn write_stream(&self, mut start: Start, reported_at: &mut Instant) -> io::Result<()> {
        let mut stream = loop {
            // Do not start a stream for a closed connection. It would waste one of the few streams that may run at
            // once.
            if self.is_shut_down.get() {
                return Err(ErrorKind::ConnectionAborted.into());
            }
            match start() {
                Ok(Some(stream)) => break stream,
                Ok(None) => {
                    // Too many other streams are running, so this one must wait. Report progress anyway, so that the
                    // leader does not time out the learner during the wait.
                    self.report_progress(reported_at, false);
                    sleep(START_PAUSE).await;
                }
                Err(error) => {
                    tracing::warn!(
                        target: "ensemble",
                        %error, "cannot start the thread that synchronizes a learner, closing connection"
                    );
                    return Err(error);
                }
            }
        };
        let mut pieces = Vec::new();
        while !self.is_shut_down.get() {
            // An error means that the thread that produces the stream has failed. That thread has logged the cause.
            stream.next(&mut pieces).await.map_err(|_| ErrorKind::UnexpectedEof)?;
            for piece in pieces.drain(..) {
                let Piece::Bytes(bytes) = piece else {
                    self.report_progress(reported_at, true);
                    return Ok(());
                };
                for part in bytes.chunks(PROGRESS_BYTES) {
                    self.stream.write_all(part).await?;
                    self.report_progress(reported_at, false);
                }
            }
            // If every write completed without waiting, this task has not yielded yet. Yield now, so that the tasks
            // that handle votes and other learners can run.
            yield_now().await;
        }
        Err(ErrorKind::ConnectionAborted.into())
    }

    fn report_progress(&self, reported_at: &mut Instant, is_end: bool) {
        let now = clock::now();
        if now.since(*reported_at) >= PROGRESS_PAUSE || is_end {
            *reported_at = now;
            if let Some(callback) = &*self.on_progress.borrow() {
                callback();
            }
        }
    }

    /// Discards the queue and closes the connection. Leaves `is_writing` set, so that later calls to `flush` do
    /// nothing.
    fn discard_and_close(&self) {
        self.queue.borrow_mut().clear();
        self.queue_bytes.set(0);
        self.is_ending.set(true);
        self.shut_down();
        self.ended.set();
    }
}
