//! The unanswered requests of a connection.
//!
//! A session's requests are answered in arrival order. A read is answered at once if the queue is empty. Otherwise it
//! waits here, and runs against the version of the tree that contains the write before it.

use std::collections::VecDeque;
use std::ops::Deref;
use std::rc::Rc;

use smallvec::SmallVec;

use crate::shard::clients::Weight;
use crate::shard::connection::memory::MemoryUsage;
use crate::time::Instant;
use crate::wire::header::{RequestHeader, Xid};
use crate::wire::op::OpCode;
use crate::wire::path::ABRIDGED_BYTES_MAX;

/// Reading from a connection pauses at this many pending requests.
const QUEUE_MAX: usize = 4096;

/// Capacity that an empty request queue may keep.
const QUEUE_KEEP: usize = 64;

/// The shard stops reading from a connection while its unanswered requests total this many bytes, plus the growth of the
/// fair share.
const QUEUE_PAUSE_BYTES: usize = 4 << 20;

/// The shard stops reading from a connection while this many of its reads wait for a write. They all run at once when
/// that completes.
const WAITING_READS_MAX: usize = 256;

/// A request that is not answered yet.
#[derive(Debug)]
pub(crate) enum Queued {
    /// A write or a sync that waits for the replica's response.
    Write {
        xid: Xid,
        op: OpCode,
        /// Size in bytes of the request body and the attached identities, and at least `WRITE_BYTES_MIN`.
        len: usize,
        /// The result of [`RequestQueue::keep_path`].
        path_len: u16,
        weight: Weight,
        /// When it was admitted.
        started: Instant,
        received: Instant,
    },
    /// A read that waits for the connection's earlier writes. `promised` is the memory that is set aside for its response.
    Read { xid: Xid, op: OpCode, body: SmallVec<u8, 64>, promised: usize, received: Instant },
    /// A finished response that waits for earlier requests.
    Response { header: RequestHeader, frame: Box<[u8]>, received: Instant },
}

impl Queued {
    fn len(&self) -> usize {
        match self {
            Self::Write { len, .. } => *len,
            Self::Read { body, .. } => body.len(),
            Self::Response { frame, .. } => frame.len(),
        }
    }

    /// What the request takes of the shares.
    pub(crate) fn weight(&self) -> Weight {
        if let Self::Write { weight, .. } = self { *weight } else { Weight::default() }
    }

    fn promised(&self) -> usize {
        if let Self::Read { promised, .. } = self { *promised } else { 0 }
    }

    /// Whether the request waits for a response from the replica, as a write or a sync does. Any other request is
    /// queued only because earlier requests are still unanswered.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self, Self::Write { .. })
    }

    /// Whether the request counts towards [`WAITING_READS_MAX`].
    fn is_read(&self) -> bool {
        matches!(self, Self::Read { .. })
    }
}

/// The requests in arrival order. Between turns the first is a write.
pub(crate) struct RequestQueue {
    requests: VecDeque<Queued>,
    /// The paths of the writes, for the log of slow requests. Their bodies have gone to the replica.
    paths: VecDeque<u8>,
    bytes: usize,
    reads: usize,
    promised: usize,
    memory: Rc<MemoryUsage>,
}

impl RequestQueue {
    pub(crate) const fn new(memory: Rc<MemoryUsage>) -> Self {
        Self { requests: VecDeque::new(), paths: VecDeque::new(), bytes: 0, reads: 0, promised: 0, memory }
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that is set aside for the responses to the queued reads.
    pub(crate) const fn promised(&self) -> usize {
        self.promised
    }

    pub(crate) fn is_full(&self, growth: usize) -> bool {
        self.requests.len() >= QUEUE_MAX
            || self.bytes >= QUEUE_PAUSE_BYTES.saturating_add(growth)
            || self.reads >= WAITING_READS_MAX
    }

    /// Whether the oldest request can be answered without the replica.
    pub(crate) fn is_ready_next(&self) -> bool {
        self.requests.front().is_some_and(|request| !request.is_write())
    }

    /// Whether the client has asked to close its session.
    pub(crate) fn has_close(&self) -> bool {
        self.requests.iter().any(|queued| matches!(queued, Queued::Write { op: OpCode::CLOSE_SESSION, .. }))
    }

    /// Keeps as much of the next write's path as a report needs, and returns that length.
    #[inline]
    pub(crate) fn keep_path(&mut self, path: &[u8]) -> u16 {
        let path = &path[..path.len().min(ABRIDGED_BYTES_MAX + 1)];
        self.paths.extend(path);
        path.len() as u16
    }

    /// The path that is kept for the oldest write, whose `path_len` is `len`.
    #[cold]
    pub(crate) fn oldest_path(&self, len: u16) -> Vec<u8> {
        self.paths.range(..usize::from(len)).copied().collect()
    }

    #[inline]
    pub(crate) fn push(&mut self, request: Queued) {
        self.bytes += request.len();
        self.reads += usize::from(request.is_read());
        self.memory.queued.update(|bytes| bytes + request.len());
        self.promised += request.promised();
        self.requests.push_back(request);
    }

    #[inline]
    pub(crate) fn pop(&mut self) -> Option<Queued> {
        let request = self.requests.pop_front()?;
        if let Queued::Write { path_len, .. } = request {
            self.paths.drain(..usize::from(path_len));
        }
        self.bytes -= request.len();
        self.reads -= usize::from(request.is_read());
        self.memory.queued.update(|bytes| bytes - request.len());
        self.promised -= request.promised();
        Some(request)
    }

    /// Forgets the requests of a connection that will get no more responses.
    pub(crate) fn abandon(&mut self) {
        self.requests.clear();
        self.paths.clear();
        self.memory.queued.update(|bytes| bytes - self.bytes);
        self.bytes = 0;
        self.reads = 0;
        self.promised = 0;
    }

    /// Frees the queue if it is empty, but still has a large capacity.
    pub(crate) fn trim(&mut self) {
        if self.requests.is_empty() && self.requests.capacity() > QUEUE_KEEP {
            (self.requests, self.paths) = (VecDeque::new(), VecDeque::new());
        }
    }
}

impl Deref for RequestQueue {
    type Target = VecDeque<Queued>;

    fn deref(&self) -> &Self::Target {
        &self.requests
    }
}
