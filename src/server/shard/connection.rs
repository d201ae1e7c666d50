//! A client's connection as its shard keeps it: where it stands, what it still has to be told, and in what order.
//!
//! **Order.** A session's requests are answered in the order in which they came. A read with nothing before it is answered at
//! once; behind a write that waits for the disk it waits in [`Connection::queue`], and runs when that write's answer is out,
//! against the version that holds the write.
//!
//! A read that may take long does not: its connection is not read from until the writes are answered, and then it has its turn.
//!
//! **Bounds.** A connection that has [`QUEUE_MAX`] requests of [`QUEUE_PAUSE_BYTES`] waiting, or [`WAITING_READS_MAX`] reads among
//! them, is not read from until that changes. At
//! [`OUT_MAX_BYTES`], which only watch events and the answers of reads that waited together can bring about, it is closed.
//!
//! **Slow readers.** A client may send many requests before it takes the first answer, and it pings while it takes answers slowly.
//! With [`OUT_PAUSE_BYTES`] of answers that the client has not taken, its requests are no longer executed, but they are still read, up
//! to [`READ_AHEAD_MAX`]. A client that sends even more gets up to [`OUT_AHEAD_BYTES`] of answers prepared. Beyond that, requests
//! stay in the socket, and each that arrives there still counts as a sign of life.
//!
//! All connections of a shard together are bounded by its [`Load`]: with too much waiting for the disk, who wants to add to it is
//! not read from until there is less (reads with nothing before them go on); with too many answers that clients do not take,
//! the connection that holds the most of them is closed.

use std::cell::Cell;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Waker;

use crate::ids::{SessionId, Zxid};
use crate::latency::Tally;
use crate::pipeline::auth::digest_md5::DigestMd5;
use crate::pipeline::read;
use crate::replica::message::{ConnectionId, ShardItem};
use crate::rt::socket::Stream;
use crate::time::{Instant, WallTime};
use crate::wire::header::Xid;
use crate::wire::op::OpCode;

use super::identities::Identities;
use super::secure::Secured;

/// Requests that may wait on one connection; beyond it the connection is not read from.
const QUEUE_MAX: usize = 4096;

/// Room for waiting requests that a connection may keep while none waits.
const QUEUE_KEEP: usize = 64;

/// Room for answers that a connection may keep while there are none.
const OUT_KEEP_BYTES: usize = 4096;

/// Room for answers that is kept from one turn to the next: a pipelining client fills as much again at once.
pub(super) const OUT_REUSE_BYTES: usize = 64 << 10;
/// Bytes of requests that wait on one connection at which it is not read from: what its writes hold on their way to the log,
/// and its reads behind them.
pub(super) const QUEUE_PAUSE_BYTES: usize = 4 << 20;

/// Reads that may wait behind writes on one connection; beyond it the connection is not read from. All of them are answered
/// as soon as the write is, whether the client takes the answers or not, and each answer can be a znode's largest. Those that may take
/// long ([`read::is_long`]) are none of them: see [`Connection::waits_with_long_read`].
pub(super) const WAITING_READS_MAX: usize = 64;

/// Bytes of answers waiting for the client at which its requests are no longer executed.
pub(super) const OUT_PAUSE_BYTES: usize = 1 << 20;

/// The same for a client that has also sent [`READ_AHEAD_MAX`] of requests. It probably sends all of its requests before it
/// takes an answer: without this, both sides would wait for each other.
pub(super) const OUT_AHEAD_BYTES: usize = 16 << 20;

/// Bytes of requests that are read while answers wait for the client.
pub(super) const READ_AHEAD_MAX: usize = 8 << 20;

/// Bytes of answers and events waiting for the client at which its connection is closed. Above the largest answer, so that one
/// answer alone never closes it.
pub(super) const OUT_MAX_BYTES: usize = 256 << 20;

/// Where a connection stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    /// Nothing has come yet: a handshake or a four-letter word.
    New,
    /// A four-letter word waits for its answer; nothing more is read.
    Word,
    /// The handshake is on its way; nothing more is read until it is answered.
    Connecting,
    /// A session.
    Open,
    /// Its session has moved to another server at this instant ([`ToShard::Left`](crate::replica::message::ToShard::Left)).
    Left(Instant),
    /// No more requests are executed. The connection ends when those before are answered.
    Finishing,
    /// What is in `out` is still sent, then the connection is closed; nothing more is read.
    Ending,
}

/// A request that is not answered yet.
#[derive(Debug)]
pub(super) enum Queued {
    /// A write, or a sync, on its way through the replica.
    Write {
        /// The client's number for it.
        xid: Xid,
        /// What it asks for.
        op: OpCode,
        /// Bytes of its body, and of the identities that go with it.
        len: usize,
        /// When it came.
        received: Instant,
    },
    /// A request that waits for the writes before it.
    Read {
        /// The client's number for it.
        xid: Xid,
        /// What it asks for.
        op: OpCode,
        /// Its body.
        body: Box<[u8]>,
        /// When it came.
        received: Instant,
    },
    /// An answer that is ready and waits for those before it.
    Answer {
        /// All of it.
        frame: Box<[u8]>,
        /// Whether the connection ends with it.
        is_last: bool,
    },
}

impl Queued {
    fn len(&self) -> usize {
        match self {
            Self::Write { len, .. } => *len,
            Self::Read { body, .. } => body.len(),
            Self::Answer { frame, .. } => frame.len(),
        }
    }

    /// Whether it waits for the replica, and not only for those before it.
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Whether it counts among [`WAITING_READS_MAX`].
    fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. })
    }
}

/// Counters for `cons`, since the connection began or `crst`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ConnectionStats {
    pub(super) received: u64,
    pub(super) sent: u64,
    pub(super) latency: Tally,
    pub(super) latency_last_us: u64,
    pub(super) answered: u64,
    pub(super) last_op: Option<OpCode>,
    pub(super) last_xid: i32,
    pub(super) last_zxid: Zxid,
    pub(super) last_answer: Option<Instant>,
}

impl ConnectionStats {
    /// Counts an answer. How long it took is added when it is given to the socket.
    pub(super) fn answered(&mut self, op: OpCode, xid: Xid, zxid: Zxid, now: Instant) {
        self.answered += 1;
        self.last_op = Some(op);
        self.last_xid = xid.0;
        self.last_zxid = zxid;
        self.last_answer = Some(now);
    }
}

/// What all connections of a shard hold together, in bytes.
#[derive(Debug)]
pub(super) struct Load {
    /// Bodies of requests that are not answered yet.
    pub(super) queued: Cell<usize>,
    /// Answers and events that clients have not taken, and requests that were read while these waited.
    pub(super) held: Cell<usize>,
    held_max: usize,
    /// What the clients of all shards have not taken, and how much that may be.
    held_by_all: Arc<AtomicUsize>,
    held_by_all_max: usize,
}

impl Load {
    /// Of one of so many shards. `held_max` is its part of what may be held.
    pub(super) fn new(held_max: usize, shards: usize, held_by_all: Arc<AtomicUsize>) -> Self {
        let held_by_all_max = held_max.saturating_mul(shards);
        Self { queued: Cell::new(0), held: Cell::new(0), held_max, held_by_all, held_by_all_max }
    }

    /// Whether connections have to be closed: the shard holds more than its part, and all shards together hold too much.
    pub(super) fn is_too_much(&self) -> bool {
        self.held.get() > self.held_max && self.held_by_all.load(Ordering::Relaxed) > self.held_by_all_max
    }

    /// Whether requests may be read ahead. That ends at half of the limit, so that it is never the reason to close a connection.
    fn allows_reading_ahead(&self) -> bool {
        self.held.get() < self.held_max / 2
    }

    /// A connection held `before` bytes, and now holds `now`.
    fn book(&self, before: usize, now: usize) {
        self.held.update(|bytes| bytes - before + now);
        // It wraps for a moment at most.
        self.held_by_all.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }
}

/// One connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) stream: Rc<Stream>,
    pub(super) peer: SocketAddr,
    pub(super) stage: Stage,
    pub(super) session: SessionId,
    pub(super) timeout_ms: i32,
    /// Whether the client sent the read-only byte, and so gets one back.
    pub(super) has_read_only: bool,
    pub(super) identities: Identities,
    /// Its SASL exchange, once it has begun.
    pub(super) sasl: Option<Box<DigestMd5>>,
    /// Its TLS, if it is secured.
    pub(super) tls: Option<Box<Secured>>,
    /// See [`Connection::queue`].
    queue: VecDeque<Queued>,
    /// Bytes of their bodies.
    queue_bytes: usize,
    /// How many of them are reads.
    waiting_reads: usize,
    /// What it is part of.
    load: Rc<Load>,
    /// Not answered until the lease is renewed.
    pub(super) is_held: bool,
    /// Not read from because the shard as a whole has too much that waits.
    pub(super) waits_for_room: bool,
    /// What it has sent next is a read that may take long. While it has writes under way it is not read from any further: answered as soon
    /// as they are, together with those of others, such reads would keep the shard from everybody; so they have their turn as others do.
    pub(super) waits_with_long_read: bool,
    /// Its part of [`Load::held`].
    held: usize,
    /// Bytes of answers that the writer task has taken.
    pub(super) in_writer: usize,
    /// Bytes of requests that wait because the client does not take its answers.
    read_ahead: usize,
    /// Bytes in the socket's receive buffer at the last look: see [`Connection::has_unread_news`].
    unread: usize,
    /// Frames to send.
    pub(super) out: Vec<u8>,
    /// A writer task waits until the client takes more; it will send what is in `out`.
    pub(super) is_writing: bool,
    /// The reader task, if it waits for the queue or `out` to become shorter, or for the handshake.
    pub(super) reader: Option<Waker>,
    /// Listed to be flushed at the end of this turn.
    pub(super) is_dirty: bool,
    /// When its answers were last given to the socket.
    pub(super) given: Instant,
    /// When the session was asked for that is on its way; `None` for one that is to go on.
    pub(super) session_asked: Option<Instant>,
    /// When the client was last heard, and when the replica was last told so.
    pub(super) heard: Instant,
    pub(super) heard_told: Instant,
    pub(super) since: WallTime,
    pub(super) stats: ConnectionStats,
}

impl Connection {
    pub(super) fn new(
        id: ConnectionId,
        stream: Rc<Stream>,
        identities: Identities,
        load: Rc<Load>,
        now: Instant,
        since: WallTime,
    ) -> Self {
        Self {
            id,
            peer: stream.peer(),
            stream,
            stage: Stage::New,
            session: SessionId::NONE,
            timeout_ms: 0,
            has_read_only: false,
            identities,
            sasl: None,
            tls: None,
            queue: VecDeque::new(),
            queue_bytes: 0,
            waiting_reads: 0,
            load,
            is_held: false,
            waits_for_room: false,
            waits_with_long_read: false,
            held: 0,
            in_writer: 0,
            read_ahead: 0,
            unread: 0,
            out: Vec::new(),
            is_writing: false,
            reader: None,
            is_dirty: false,
            given: now,
            session_asked: None,
            heard: now,
            heard_told: now,
            since,
            stats: ConnectionStats::default(),
        }
    }

    /// Whether its reader has to wait.
    pub(super) fn is_paused(&self) -> bool {
        match self.stage {
            Stage::New => false,
            Stage::Open | Stage::Left(_) => {
                self.waits_for_disk()
                    || self.waits_for_client()
                    || matches!(self.queue.back(), Some(Queued::Answer { is_last: true, .. }))
            }
            // With nothing left to answer, the reader ends it.
            Stage::Finishing => !self.queue.is_empty(),
            Stage::Word | Stage::Connecting | Stage::Ending => true,
        }
    }

    /// Whether so much of it waits for the disk that no more is read.
    pub(super) fn waits_for_disk(&self) -> bool {
        self.waits_for_room
            || self.waits_with_long_read && !self.queue.is_empty()
            || self.queue.len() >= QUEUE_MAX
            || self.queue_bytes >= QUEUE_PAUSE_BYTES
            || self.waiting_reads >= WAITING_READS_MAX
    }

    /// Whether so many answers wait for the client that no more of its requests are executed.
    pub(super) fn waits_for_client(&self) -> bool {
        let is_ahead = self.read_ahead >= READ_AHEAD_MAX;
        self.out.len() + self.in_writer >= if is_ahead { OUT_AHEAD_BYTES } else { OUT_PAUSE_BYTES }
    }

    /// Whether its requests are to be read although they are not executed yet.
    pub(super) fn reads_ahead(&self) -> bool {
        self.stage == Stage::Open
            && self.waits_for_client()
            && !self.waits_for_disk()
            && self.read_ahead < READ_AHEAD_MAX
            && self.load.allows_reading_ahead()
    }

    /// So many bytes of requests wait for the client to take answers.
    pub(super) fn set_read_ahead(&mut self, len: usize) {
        if self.read_ahead != len {
            self.read_ahead = len;
            self.book_held();
        }
    }

    /// Whether the socket has received something since the last look.
    pub(super) fn has_unread_news(&mut self) -> bool {
        let before = std::mem::replace(&mut self.unread, self.stream.unread());
        self.unread != before
    }

    /// The sign of life that the replica has not been told of; afterwards it has.
    pub(super) fn unheard(&mut self) -> Option<ShardItem> {
        let is_new = self.session != SessionId::NONE && self.heard > self.heard_told;
        self.heard_told = self.heard;
        is_new.then_some(ShardItem::Heard { connection: self.id, session: self.session, at: self.heard })
    }

    /// Requests that are not answered yet, in order; the first is a write.
    pub(super) fn queue(&self) -> &VecDeque<Queued> {
        &self.queue
    }

    /// One more request that is not answered yet.
    ///
    /// # Panics
    /// If it is a read that may take long: [`Connection::waits_with_long_read`].
    pub(super) fn enqueue(&mut self, request: Queued) {
        let is_long = matches!(request, Queued::Read { op, .. } if read::is_long(op));
        assert!(!is_long, "a long read must not be queued");
        self.queue_bytes += request.len();
        self.load.queued.update(|bytes| bytes + request.len());
        self.waiting_reads += usize::from(request.is_read());
        self.queue.push_back(request);
    }

    /// The first of them, to be answered now.
    pub(super) fn dequeue(&mut self) -> Option<Queued> {
        let request = self.queue.pop_front()?;
        self.queue_bytes -= request.len();
        self.load.queued.update(|bytes| bytes - request.len());
        self.waiting_reads -= usize::from(request.is_read());
        Some(request)
    }

    /// Whether the first of them need not wait any more, now that a write before it is answered.
    pub(super) fn is_ready_next(&self) -> bool {
        self.queue.front().is_some_and(|request| !request.is_write())
    }

    /// A write that goes to the replica and is not answered yet.
    pub(super) fn enqueue_write(&mut self, xid: Xid, op: OpCode, body_len: usize, received: Instant) {
        self.enqueue(Queued::Write { xid, op, len: body_len + self.identities.bytes(), received });
    }

    /// What the socket gets next: the answers themselves, or records of theirs.
    pub(super) fn unsent(&mut self) -> &mut Vec<u8> {
        match &mut self.tls {
            None => &mut self.out,
            Some(tls) => tls.unsent(&mut self.out),
        }
    }

    /// Whether there is something for the socket.
    pub(super) fn has_unsent(&self) -> bool {
        !self.out.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.wants_to_say())
    }

    /// Wakes the reader if it waits and has something to do.
    pub(super) fn resume(&mut self) {
        if !self.is_paused() || self.reads_ahead() {
            self.wake_reader();
        }
    }

    /// Books what its client has not taken; how much that is.
    pub(super) fn book_held(&mut self) -> usize {
        let now = self.out.len() + self.in_writer + self.read_ahead;
        if now != self.held {
            self.load.book(self.held, now);
            self.held = now;
        }
        now
    }

    /// Gives back what a burst has left allocated.
    pub(super) fn trim(&mut self) {
        if self.queue.is_empty() && self.queue.capacity() > QUEUE_KEEP {
            self.queue = VecDeque::new();
        }
        if self.out.is_empty() && self.out.capacity() > OUT_KEEP_BYTES {
            self.out = Vec::new();
        }
    }

    /// Closes without another word.
    pub(super) fn give_up(&mut self) {
        self.stage = Stage::Ending;
        self.out = Vec::new();
        if let Some(tls) = &mut self.tls {
            tls.forget();
        }
        // Its writer lets go of the rest as soon as it runs, for the socket takes nothing more. Were it counted until then, others
        // would be closed in its place.
        self.in_writer = 0;
        self.read_ahead = 0;
        self.book_held();
        self.stream.shutdown();
        self.wake_reader();
    }

    /// Wakes the reader if it waits.
    pub(super) fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.load.queued.update(|bytes| bytes - self.queue_bytes);
        self.load.book(self.held, 0);
    }
}
