//! The state of a client connection: its phase, its pending requests and its unsent responses.
//!
//! **Order.** A session's requests are answered in arrival order. A read is answered at once if no request is pending.
//! A read that follows a pending write waits in [`Connection::queue`]. It runs once the write is answered, against the
//! version of the tree that contains the write.
//!
//! A read that may take a long time is not queued. Instead, the shard takes no more requests from the socket until the
//! earlier writes are answered, and then runs the read.
//!
//! **Bounds.** The shard stops reading from a connection while its queue holds [`QUEUE_MAX`] requests,
//! [`QUEUE_PAUSE_BYTES`] bytes or [`WAITING_READS_MAX`] reads. It closes the connection if the unsent output exceeds
//! [`OUT_MAX_BYTES`]. Only watch events and the responses to queued reads can make the output that large.
//!
//! **Slow readers.** If a client does not read its responses, [`BackPressure`] decides when the shard stops executing
//! its requests.
//!
//! **Shard-wide limits.** [`MemoryUsage`] sets limits that all connections of a shard share. If too many requests wait
//! for the disk, the shard stops reading from connections that send more such requests. It still serves the read
//! requests that it can answer at once.
//!
//! If unsent responses and partly received requests use too much memory, the shard closes the connection with the
//! largest backlog.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Waker;

use smallvec::SmallVec;
use zoo_core::ids::{SessionId, Zxid};
use zoo_core::latency::Tally;
use zoo_core::pipeline::auth;
use zoo_core::pipeline::read;
use zoo_core::replica::message::{ConnectionId, ShardItem};
use zoo_core::time::{Instant, WallTime};
use zoo_core::wire::connect::Password;
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;

use crate::admin::metrics::Counter;
use crate::rt::socket::Stream;
use crate::server::back_pressure::BackPressure;
use crate::server::guesses::Ticket;

use super::deferred::DeferredOutput;
use super::identities::Identities;
use super::memory_usage::MemoryUsage;
use super::sasl_exchange::Exchange;
use super::stats::ShardStats;
use super::tls_output::TlsOutput;

/// Reading from a connection pauses at this many pending requests.
const QUEUE_MAX: usize = 4096;

/// Capacity that an empty request queue may keep.
const QUEUE_KEEP: usize = 64;

/// The capacity that an empty output buffer may keep. `trim` frees a larger one.
const OUT_KEEP_BYTES: usize = 4096;

/// The largest output buffer that is kept after its contents were sent. A client that pipelines requests refills the
/// buffer at once, so keeping it saves an allocation.
pub(super) const OUT_REUSE_BYTES: usize = 64 << 10;
/// The shard stops reading from a connection while its unanswered writes and queued reads total at least this many
/// bytes.
pub(super) const QUEUE_PAUSE_BYTES: usize = 4 << 20;

/// The shard stops reading from a connection that has this many queued read requests. A read request is queued while it
/// waits for an earlier write.
///
/// This limit bounds the memory for the responses. When the write completes, the shard answers all queued reads at
/// once, even if the client is not receiving. Each of these responses can hold a znode of the maximum size.
///
/// Reads that may take a long time ([`read::is_long`]) are never queued: see [`Connection::waits_with_long_read`].
pub(super) const WAITING_READS_MAX: usize = 64;

/// A connection is closed if its unsent responses and events exceed this many bytes. No single response is this large.
pub(super) const OUT_MAX_BYTES: usize = 256 << 20;

/// The life cycle of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// Waiting for a handshake or a four-letter command.
    New,
    /// A four-letter command is running. Nothing more is read.
    FourLetter,
    /// The replica is processing the handshake. Nothing is read until it responds.
    Connecting,
    /// The session is established.
    Open,
    /// The session has moved to another server
    /// ([`ToShard::SessionMoved`](zoo_core::replica::message::ToShard::SessionMoved)). The value is the time at which
    /// the shard learned of the move.
    Moved(Instant),
    /// No more requests are executed. The connection closes once the requests in progress are answered.
    Draining,
    /// The shard reads no more requests, and closes the connection once the output buffer `out` is sent.
    Closing,
}

/// A request that is not answered yet.
#[derive(Debug)]
pub(super) enum Queued {
    /// A write or a sync that waits for the replica's response.
    Write {
        xid: Xid,
        op: OpCode,
        /// Size in bytes of the request body and the attached identities.
        len: usize,
        received: Instant,
    },
    /// A read that waits for the connection's earlier writes.
    Read { xid: Xid, op: OpCode, body: SmallVec<[u8; 64]>, received: Instant },
    /// A finished response that waits for earlier requests.
    Response {
        frame: Box<[u8]>,
        /// Whether the connection closes after this response.
        is_last: bool,
    },
}

impl Queued {
    fn len(&self) -> usize {
        match self {
            Self::Write { len, .. } => *len,
            Self::Read { body, .. } => body.len(),
            Self::Response { frame, .. } => frame.len(),
        }
    }

    /// The request's contribution to [`MemoryUsage::multi_bytes`].
    fn multi_len(&self) -> Option<usize> {
        if let Self::Write { op: OpCode::MULTI, len, .. } = self { Some(*len) } else { None }
    }

    /// Whether the request waits for a response from the replica, as a write or a sync does. Any other request is
    /// queued only because earlier requests are still unanswered.
    pub(super) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Whether the request counts towards [`WAITING_READS_MAX`].
    fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. })
    }
}

/// The counters that `cons` reports. They start at zero when the connection opens, and `crst` resets them.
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
    /// Counts a response. Its latency is recorded later, when the response is written to the socket.
    pub(super) fn answered(&mut self, op: OpCode, xid: Xid, zxid: Zxid, now: Instant) {
        self.answered += 1;
        self.last_op = Some(op);
        self.last_xid = xid.0;
        self.last_zxid = zxid;
        self.last_answer = Some(now);
    }
}

/// A request to resume a session. The client cannot ping before it has the response, so it counts as alive meanwhile.
#[derive(Debug)]
pub(super) struct Resuming {
    pub(super) session: SessionId,
    pub(super) password: Password,
    pub(super) timeout_ms: i32,
    pub(super) since: Instant,
}

/// The shard's state for one client connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) id: ConnectionId,
    pub(super) stream: Rc<Stream>,
    pub(super) peer: SocketAddr,
    pub(super) phase: Phase,
    pub(super) session: SessionId,
    pub(super) timeout_ms: i32,
    /// Whether the connect request had the optional `readOnly` byte. If so, the connect response includes it too.
    pub(super) has_read_only: bool,
    pub(super) identities: Identities,
    /// The state of the SASL exchange. `None` until the client begins one.
    pub(super) sasl: Option<Box<Exchange>>,
    /// Set while the next request is a login that waits for its turn.
    pub(super) login: Option<Box<Ticket>>,
    /// The connection's TLS state, or `None` for a plaintext connection.
    pub(super) tls: Option<Box<TlsOutput>>,
    /// The unanswered requests, in arrival order. See [`Connection::queue`].
    queue: VecDeque<Queued>,
    /// Total size of the requests in `queue`.
    queue_bytes: usize,
    /// Number of reads in `queue`.
    waiting_reads: usize,
    /// The memory counters that all connections of the shard share.
    memory: Rc<MemoryUsage>,
    /// The arrival time of the request that is held back until the lease is renewed. `None` if no request is held back.
    pub(super) awaits_lease_since: Option<Instant>,
    /// The end of the last pause that the server's load did not cause. `throttled_op_wait_time` ignores the time before.
    pub(super) excused_until: Instant,
    /// Whether reading from this connection is paused because a shard-wide limit has been reached.
    pub(super) waits_for_space: bool,
    /// Whether reading is paused until the shard has fired all [postponed](super::postponed) changes.
    pub(super) is_suspended: bool,
    /// Whether the next request is a slow read that must wait for this connection's earlier writes. If so, the shard
    /// pauses the connection until those writes are answered.
    ///
    /// An ordinary read would wait in `queue` instead. But when writes complete, the shard runs the queued reads of all
    /// connections without yielding. A slow read among them would block the shard.
    pub(super) waits_with_long_read: bool,
    /// This connection's contribution to [`MemoryUsage::buffered`].
    buffered: usize,
    /// Bytes of responses that the writer task has taken from this connection and is still sending.
    pub(super) in_writer: usize,
    /// The number of request bytes that have been read but not yet handled. They belong to incomplete requests, or to
    /// requests that wait while the connection is paused.
    read_ahead: usize,
    /// The bytes of requests that are still in this connection's buffer after it was closed. They are included in the
    /// shard's total, [`MemoryUsage::unfreed`].
    unfreed: usize,
    /// The number of bytes that were in the socket's receive buffer when [`Connection::poll_new_data`] last checked.
    unread: usize,
    /// Output that must be sent before `out`. When a large batch fires many watches, their events are queued here.
    pub(super) deferred: Option<Box<DeferredOutput>>,
    /// Frames to send.
    pub(super) out: Vec<u8>,
    /// Whether a writer task is waiting for the socket to become writable. That task will send `out`.
    pub(super) is_writing: bool,
    /// Wakes the reader task. Set while that task waits for the handshake to finish, or for the request queue or `out`
    /// to shrink.
    pub(super) reader: Option<Waker>,
    /// Whether the connection is listed for the flush at the end of this turn.
    pub(super) is_dirty: bool,
    /// When responses were last written to the socket.
    pub(super) flushed_at: Instant,
    /// The time at which the client asked for a new session. It is cleared once that session is open, and is never set
    /// for a resumed session.
    pub(super) session_requested_at: Option<Instant>,
    /// Set while the client waits for the response to a handshake that resumes its session.
    pub(super) resuming: Option<Box<Resuming>>,
    /// `last_active` is when the client was last active. `last_reported` is the last value of `last_active` that was
    /// reported to the replica.
    pub(super) last_active: Instant,
    pub(super) last_reported: Instant,
    pub(super) since: WallTime,
    pub(super) stats: ConnectionStats,
}

impl Connection {
    pub(super) fn new(
        id: ConnectionId,
        stream: Rc<Stream>,
        identities: Identities,
        memory: Rc<MemoryUsage>,
        now: Instant,
        since: WallTime,
    ) -> Self {
        Self {
            id,
            peer: stream.peer(),
            stream,
            phase: Phase::New,
            session: SessionId::NONE,
            timeout_ms: 0,
            has_read_only: false,
            identities,
            sasl: None,
            login: None,
            tls: None,
            queue: VecDeque::new(),
            queue_bytes: 0,
            waiting_reads: 0,
            memory,
            awaits_lease_since: None,
            excused_until: now,
            waits_for_space: false,
            is_suspended: false,
            waits_with_long_read: false,
            buffered: 0,
            in_writer: 0,
            read_ahead: 0,
            unfreed: 0,
            unread: 0,
            deferred: None,
            out: Vec::new(),
            is_writing: false,
            reader: None,
            is_dirty: false,
            flushed_at: now,
            session_requested_at: None,
            resuming: None,
            last_active: now,
            last_reported: now,
            since,
            stats: ConnectionStats::default(),
        }
    }

    /// Whether the task that reads this connection's socket must pause.
    #[expect(clippy::inline_always, reason = "the call cost 0.7 % of a read")]
    #[inline(always)]
    pub(super) fn is_paused(&self) -> bool {
        match self.phase {
            Phase::New => false,
            Phase::Open | Phase::Moved(_) => {
                self.waits_for_disk()
                    || self.waits_for_client()
                    || matches!(self.queue.back(), Some(Queued::Response { is_last: true, .. }))
            }
            // Stay paused until the queue is empty. After that, the reader task wakes up and closes the connection.
            Phase::Draining => !self.queue.is_empty(),
            Phase::FourLetter | Phase::Connecting | Phase::Closing => true,
        }
    }

    /// Whether reading from this connection is paused because the server has a backlog. For example, too many requests
    /// may be waiting for the disk. Or the shard may still be firing the watches of a large batch that affects this
    /// connection.
    pub(super) fn waits_for_disk(&self) -> bool {
        self.waits_for_space
            || self.is_suspended
            || self.waits_with_long_read && !self.queue.is_empty()
            || self.queue.len() >= QUEUE_MAX
            || self.queue_bytes >= QUEUE_PAUSE_BYTES
            || self.waiting_reads >= WAITING_READS_MAX
    }

    /// Whether request execution is paused because the client has too many unread responses.
    fn waits_for_client(&self) -> bool {
        self.back_pressure().pauses_requests()
    }

    #[inline]
    pub(super) fn back_pressure(&self) -> BackPressure {
        BackPressure { unsent: self.out_bytes() + self.in_writer, read_ahead: self.read_ahead }
    }

    /// Bytes of output that the writer task has not taken yet. This includes watch events that are shared with other
    /// connections.
    pub(super) fn out_bytes(&self) -> usize {
        self.out.len() + self.deferred.as_ref().map_or(0, |deferred| deferred.bytes())
    }

    /// The total bytes of unsent output and unhandled input. The output includes watch events whose buffer is shared
    /// with other connections.
    pub(super) fn backlog(&self) -> usize {
        self.out_bytes() + self.in_writer + self.read_ahead
    }

    /// Whether the shard should keep reading this connection's requests even though it cannot execute them yet.
    pub(super) fn reads_ahead(&self) -> bool {
        self.phase == Phase::Open
            && self.back_pressure().reads_ahead()
            && !self.waits_for_disk()
            && self.memory.allows_reading_ahead()
    }

    /// Whether the client's pings would go unnoticed, because the connection is not open or has too much unsent output.
    pub(super) fn misses_pings(&self) -> bool {
        self.phase != Phase::Open || self.back_pressure().pauses_requests() && !self.reads_ahead()
    }

    /// Stores the number of request bytes that have been read from the client but not handled yet.
    pub(super) fn set_read_ahead(&mut self, len: usize) {
        if self.read_ahead != len {
            self.read_ahead = len;
            self.account_buffers();
        }
    }

    /// Whether the client counts as alive while its request waits for the server's lease to be renewed.
    ///
    /// Some clients do not ping while they wait for a response. A silent client therefore counts as alive for one
    /// session timeout. After that, the client must send new data to count as alive. Otherwise a dead client would keep
    /// its session and its locks.
    pub(super) fn poll_liveness_without_lease(&mut self, now: Instant) -> bool {
        let timeout_ms = u128::from(self.timeout_ms.unsigned_abs());
        self.awaits_lease_since.is_some_and(|since| self.poll_new_data() || now.since(since).as_millis() <= timeout_ms)
    }

    /// Returns whether the socket has received data since the last call.
    pub(super) fn poll_new_data(&mut self) -> bool {
        let before = std::mem::replace(&mut self.unread, self.stream.unread());
        self.unread != before
    }

    /// Returns a heartbeat message for the replica if the session's client has been active since the last call.
    pub(super) fn poll_heartbeat(&mut self) -> Option<ShardItem> {
        let is_new = self.session != SessionId::NONE && self.last_active > self.last_reported;
        self.last_reported = self.last_active;
        is_new.then_some(ShardItem::Heartbeat { connection: self.id, session: self.session, at: self.last_active })
    }

    /// The unanswered requests, in arrival order. Normally a read is queued only after a write, so the first request is
    /// a write. While `is_suspended` is set, it can also be a read that waits for the shard to fire the postponed watch
    /// events.
    pub(super) fn queue(&self) -> &VecDeque<Queued> {
        &self.queue
    }

    /// Appends a request to the connection's queue of unanswered requests.
    ///
    /// # Panics
    /// If the request is a read that can take a long time. Such a read must not be queued: see
    /// [`Connection::waits_with_long_read`].
    pub(super) fn enqueue(&mut self, request: Queued) {
        let is_long = matches!(request, Queued::Read { op, .. } if read::is_long(op));
        assert!(!is_long, "a long read must not be queued");
        self.queue_bytes += request.len();
        self.memory.queued.update(|bytes| bytes + request.len());
        if let Some(len) = request.multi_len() {
            self.memory.multi_bytes.update(|bytes| bytes + len);
        }
        self.waiting_reads += usize::from(request.is_read());
        self.queue.push_back(request);
    }

    /// Removes the oldest unanswered request from the queue.
    pub(super) fn dequeue(&mut self) -> Option<Queued> {
        let request = self.queue.pop_front()?;
        self.queue_bytes -= request.len();
        self.memory.queued.update(|bytes| bytes - request.len());
        if let Some(len) = request.multi_len() {
            self.memory.multi_bytes.update(|bytes| bytes - len);
        }
        self.waiting_reads -= usize::from(request.is_read());
        Some(request)
    }

    /// Records that the reader task has freed its buffer.
    pub(super) fn note_input_freed(&mut self) {
        let freed = std::mem::take(&mut self.unfreed);
        self.memory.unfreed.update(|bytes| bytes - freed);
    }

    /// Forgets the queued requests of a connection that will get no more responses.
    pub(super) fn abandon_queue(&mut self) {
        let multis: usize = self.queue.drain(..).filter_map(|request| request.multi_len()).sum();
        self.memory.abandoned_multi_bytes.update(|bytes| bytes + multis);
        self.memory.queued.update(|bytes| bytes - self.queue_bytes);
        (self.queue_bytes, self.waiting_reads) = (0, 0);
    }

    /// Whether the oldest queued request can be answered without waiting for the replica.
    pub(super) fn is_ready_next(&self) -> bool {
        self.queue.front().is_some_and(|request| !request.is_write())
    }

    /// Queues an entry for a write that goes to the replica. The entry waits in the queue for the replica's response.
    pub(super) fn enqueue_write(&mut self, xid: Xid, op: OpCode, body_len: usize, received: Instant) {
        self.enqueue(Queued::Write { xid, op, len: body_len + self.identities.bytes(), received });
    }

    /// Returns the next bytes for the socket: plaintext responses or TLS records. The connection may have pending watch
    /// events in a buffer that it shares with other connections. If those events are next to be sent, this call first
    /// copies some or all of them into the output. It counts the copied events as sent in `stats`.
    pub(super) fn unsent(&mut self, auth: &auth::Options, stats: &mut ShardStats) -> &mut Vec<u8> {
        if self.deferred.is_some() {
            let copied = DeferredOutput::advance(&mut self.deferred, &mut self.out, &self.identities, auth);
            self.stats.sent += copied.events;
            stats.packets_sent += copied.events;
            stats.metrics.add(Counter::WatchBytes, copied.bytes);
        }
        let plain = self.deferred.as_mut().map_or(&mut self.out, |deferred| &mut deferred.ready);
        match &mut self.tls {
            None => plain,
            Some(tls) => tls.unsent(plain),
        }
    }

    /// Whether there is output to send.
    pub(super) fn has_unsent(&self) -> bool {
        !self.out.is_empty() || self.deferred.is_some() || self.tls.as_ref().is_some_and(|tls| tls.has_output())
    }

    /// Wakes the task that reads this connection's requests, if that task is allowed to continue.
    pub(super) fn resume(&mut self) {
        if !self.is_paused() || self.reads_ahead() {
            self.wake_reader();
        }
    }

    /// Updates the shard's memory count to reflect this connection's current backlog. The backlog excludes watch events
    /// that are shared with other connections. The shard counts each shared event separately, and only once.
    pub(super) fn account_buffers(&mut self) {
        let deferred = self.deferred.as_ref().map_or(0, |deferred| deferred.own_bytes());
        let now = self.out.len() + deferred + self.in_writer + self.read_ahead;
        if now != self.buffered {
            self.memory.account(self.buffered, now);
            self.buffered = now;
        }
    }

    /// Frees the request queue and the output buffer if they are empty but still have a large capacity.
    pub(super) fn trim(&mut self) {
        if self.queue.is_empty() && self.queue.capacity() > QUEUE_KEEP {
            self.queue = VecDeque::new();
        }
        if self.out.is_empty() && self.out.capacity() > OUT_KEEP_BYTES {
            self.out = Vec::new();
        }
    }

    /// Closes the connection and discards unsent data.
    pub(super) fn abort(&mut self) {
        self.phase = Phase::Closing;
        self.out = Vec::new();
        self.deferred = None;
        if let Some(tls) = &mut self.tls {
            tls.forget();
        }
        // Stop counting the writer task's unsent data against the shard's memory limit. That data is about to be freed:
        // the socket is shut down below, so the task drops the data when it next runs. If the data still counted, the
        // shard could exceed its limit and close other connections needlessly.
        self.in_writer = 0;
        self.unfreed += self.read_ahead;
        self.memory.unfreed.update(|bytes| bytes + self.read_ahead);
        self.read_ahead = 0;
        self.account_buffers();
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
        self.abandon_queue();
        self.note_input_freed();
        self.memory.account(self.buffered, 0);
    }
}
