//! Builds the responses to long reads in slices, so that other clients and the replica run in between.
//!
//! A read takes effect at one moment. It keeps that version of the tree, and reserves its place in the connection's
//! output. So it is like any other read whose response is slow to arrive: later events wait behind it.
//!
//! The oldest few reads of a shard take turns, so that a list of a megabyte does not wait for one of a gigabyte. Only the
//! oldest may become very large. No read ever waits for its client, so the old versions are soon released.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::{Cost, requester};
use crate::pipeline::read::{Outcome, Unfinished};
use crate::replica::RESERVE_BYTES_MAX;
use crate::replica::batch::Published;
use crate::replica::message::ConnectionId;
use crate::shard::connection::{Place, Resource, Wait};
use crate::shard::schedule::Job;
use crate::shard::{Connection, LENGTH_FIELD_LEN, Shard};
use crate::time::Instant;
use crate::tree::Version;
use crate::watch::Watcher;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::RequestHeader;

/// How many long reads take turns. Further requests wait in their connection's input.
const RUNNING_MAX: usize = 4;

/// A read other than the oldest pauses at the shard's memory for responses divided by this number.
const YOUNGER_DIVISOR: usize = 8;

/// Half of the largest reserve of memory that a server keeps. A longer response must fit into the memory that is free.
const WITHIN_RESERVE: usize = RESERVE_BYTES_MAX as usize / 2;

/// Where the body of a request begins in its frame.
const BODY_START: usize = LENGTH_FIELD_LEN + RequestHeader::LEN;

/// How much of a body is searched for the path that a sample shows.
const PATH_END_MAX: usize = 4096;

/// The body of a long read's request.
pub(super) enum Body {
    /// It has this length, and stays at the front of the connection's input. It may be too long to copy. The
    /// connection's later requests wait.
    InInput(usize),
    /// The read has waited for a write. The connection's later requests have already started, so it cannot wait for its turn
    /// to begin.
    Queued(Box<[u8]>),
}

/// A read that has begun. It ends with its last slice, or when its connection is aborted.
struct LongRead {
    connection: ConnectionId,
    unfinished: Box<Unfinished>,
    /// `None` while a `multiRead` is being scanned.
    effect: Option<(Version, Place)>,
    header: RequestHeader,
    body: Body,
    received: Instant,
    /// Its part of the connection's `building` bytes.
    bytes: usize,
}

/// A shard's long reads, oldest first.
#[derive(Default)]
pub(crate) struct LongReads {
    reads: VecDeque<LongRead>,
    /// The index of the read that took the last step.
    last: usize,
}

impl LongReads {
    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(crate) fn has_space(&self) -> bool {
        self.reads.len() < RUNNING_MAX
    }

    pub(crate) fn has(&self, id: ConnectionId) -> bool {
        self.reads.iter().any(|read| read.connection == id)
    }

    pub(crate) fn abort(&mut self, id: ConnectionId) {
        self.reads.retain(|read| read.connection != id);
    }

    fn running(&self) -> impl Iterator<Item = &LongRead> {
        self.reads.iter().take(RUNNING_MAX)
    }

    /// Chooses the read for the next step, and returns its index.
    fn take_turn(&mut self, younger_bytes_max: usize) -> usize {
        let skipped = self.running().skip(self.last + 1).position(|read| read.bytes <= younger_bytes_max);
        self.last = skipped.map_or(0, |skipped| self.last + 1 + skipped);
        self.last
    }
}

impl Shard {
    /// Takes over a read that has not finished in its first slice.
    #[cold]
    pub(super) fn begin_long_read(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body: Body,
        received: Instant,
        unfinished: Box<Unfinished>,
    ) {
        let connection = self.connections[slot].id;
        let read = LongRead { connection, unfinished, effect: None, header, body, received, bytes: 0 };
        self.long_reads.reads.push_back(read);
        self.on_slice_done(self.long_reads.reads.len() - 1);
        self.schedule.push(Job::LongRead);
    }

    /// Like [`Self::begin_long_read`], for the request at the front of the input. If too many are running, undoes it instead.
    #[cold]
    pub(super) fn begin_long_read_or_wait(
        &mut self,
        slot: u32,
        header: RequestHeader,
        body_len: usize,
        mut unfinished: Box<Unfinished>,
    ) -> Result<Cost, Wait> {
        let connection = &mut self.connections[slot];
        if !self.long_reads.has_space() {
            // The request stays in the input, and will run and be counted again.
            unfinished.remove_watch(&mut self.watches, Watcher(slot));
            connection.stats.received -= 1;
            self.stats.packets_received -= 1;
            return Err(Wait::For(Resource::LongRead));
        }
        let received = connection.arrived;
        self.begin_long_read(slot, header, Body::InInput(body_len), received, unfinished);
        Ok(Cost::Unfinished)
    }

    /// One step of one long read. Returns whether another must follow.
    pub(crate) fn continue_long_reads(&mut self) -> bool {
        let index = self.long_reads.take_turn(self.options.buffered_bytes_max / YOUNGER_DIVISOR);
        let Some(read) = self.long_reads.reads.get(index) else { return false };
        let memory = self.memory_for(read);
        let read = &mut self.long_reads.reads[index];
        let Connection { id, session, identities, dialect, input, .. } = &self.connections[read.connection.slot];
        let requester = requester(&self.options, self.keeper, memory, (id.slot, *session, identities, dialect));
        let (view, bytes) = (read.version(&self.version).clone(), self.options.read_step_bytes());
        let body = read.body.bytes(input.rest());
        match read.unfinished.resume(&view, &self.options.auth, &mut self.watches, &requester, body, bytes) {
            None => self.on_slice_done(index),
            Some((frame, outcome)) => self.finish_long_read(index, frame, outcome),
        }
        self.limit_watches();
        !self.long_reads.is_empty()
    }

    /// The memory that the response to `read` may have now.
    fn memory_for(&self, read: &LongRead) -> usize {
        // Half of the shard's share is certain. Clients that do not read their responses are closed to make space, but only
        // after the read. Until then, the server's reserve must hold both.
        let running: usize = self.long_reads.running().map(|other| other.bytes + other.body.len()).sum();
        let certain = (self.options.buffered_bytes_max / 2).saturating_sub(running - read.bytes);
        let free = self.shared.free_bytes.load(Ordering::Relaxed);
        certain.max(self.memory.unused().saturating_add(read.bytes)).min((free / 2).max(WITHIN_RESERVE))
    }

    /// Counts the memory of an unfinished read, and notes if it has taken effect.
    fn on_slice_done(&mut self, index: usize) {
        let read = &mut self.long_reads.reads[index];
        let connection = &mut self.connections[read.connection.slot];
        if read.effect.is_none() && read.unfinished.has_version() {
            read.effect = Some((self.version.clone(), connection.output.reserve()));
        }
        // The read has a limit of its own, so its growth closes no connection: one that is too long must get its
        // error. But it is the first to go if other buffers need the memory.
        connection.building = connection.building - read.bytes + read.unfinished.bytes();
        read.bytes = read.unfinished.bytes();
        connection.account_buffers();
    }

    fn finish_long_read(&mut self, index: usize, frame: Vec<u8>, outcome: Outcome) {
        let mut read = self.long_reads.reads.remove(index).expect("the read has just run");
        let (slot, zxid) = (read.connection.slot, read.version(&self.version).zxid());
        if self.options.is_monitored && outcome.err == ErrorCode::OK {
            self.stats.reads.answered(read.header.op, read.body.bytes(self.connections[slot].input.rest()), &frame);
        }
        if let Some(refusal) = outcome.refusal {
            self.log_refusal(slot, read.header.op, read.body.bytes(self.connections[slot].input.rest()), refusal);
        }
        let body = read.body.bytes(self.connections[slot].input.rest());
        let start = body[..body.len().min(PATH_END_MAX)].to_vec();
        self.count_request(slot, read.header.op, &start, frame.len() + read.body.len() - start.len());
        self.finish_response(slot, read.header, zxid, frame.len(), read.received, self.clock.now());
        let connection = &mut self.connections[slot];
        let place = read.effect.map_or_else(|| connection.output.reserve(), |(_, place)| place);
        connection.output.fill(place, frame);
        connection.building -= read.bytes;
        connection.account_buffers();
        if let Body::InInput(len) = read.body {
            connection.input.consume(BODY_START + len);
            connection.set_read_ahead(connection.input.len());
            if outcome.err != ErrorCode::OK {
                read.unfinished.remove_watch(&mut self.watches, Watcher(slot));
            }
            // The connections that have waited for this read go first.
            self.set_wait(slot, Wait::Slice);
        }
    }

    /// Lets the long reads set the watches that a new batch is about to fire.
    #[cold]
    pub(crate) fn set_watches_of_long_reads(&mut self, published: &Published) {
        for read in &mut self.long_reads.reads {
            let Some((version, _)) = &read.effect else { continue };
            let Connection { id, session, identities, dialect, .. } = &self.connections[read.connection.slot];
            let requester = requester(&self.options, self.keeper, 0, (id.slot, *session, identities, dialect));
            let changes = published.sub_batches.iter().flat_map(|sub_batch| &sub_batch.changes);
            read.unfinished.set_watches_for(version, &self.options.auth, &mut self.watches, &requester, changes);
        }
    }
}

impl LongRead {
    fn version<'a>(&'a self, newest: &'a Version) -> &'a Version {
        self.effect.as_ref().map_or(newest, |(version, _)| version)
    }
}

impl Body {
    fn len(&self) -> usize {
        match self {
            Self::InInput(len) => *len,
            Self::Queued(body) => body.len(),
        }
    }

    fn bytes<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        match self {
            Self::InInput(len) => &input[BODY_START..][..*len],
            Self::Queued(body) => body,
        }
    }
}
