//! Builds the responses to long reads in slices, so that other clients and the replica run in between.
//!
//! A read takes effect at one moment. It keeps that version of the tree, and reserves its place in the connection's
//! output. So it is like any other read whose response is slow to arrive: later events wait behind it.
//!
//! The oldest few reads of a shard take turns, so that a list of a megabyte does not wait for one of a gigabyte. While
//! memory is tight, only the server's oldest read goes on. Otherwise half-built responses could wait for each other.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Cost, requester};
use crate::pipeline::read::{Outcome, Unfinished};
use crate::replica::batch::Published;
use crate::replica::message::ConnectionId;
use crate::shard::connection::memory::MemoryUsage;
use crate::shard::connection::{Place, Resource, Wait};
use crate::shard::schedule::Job;
use crate::shard::{Connection, LENGTH_FIELD_LEN, Shard, Shared};
use crate::time::Instant;
use crate::tree::Version;
use crate::watch::Watcher;
use crate::wire::error_code::ErrorCode;
use crate::wire::header::RequestHeader;
use crate::wire::op::Class;

/// How many long reads take turns. Also how many may have begun from the input; further requests wait there. Reads that
/// were queued behind a write cannot wait to begin, so they must not use up those places.
const RUNNING_MAX: usize = 4;

/// Catch-ups have places of their own, fewer than can take turns. Thousands arrive together, and no list may wait for them all.
const CATCH_UPS_MAX: usize = RUNNING_MAX / 2;

/// Where the body of a request begins in its frame.
const BODY_START: usize = LENGTH_FIELD_LEN + RequestHeader::LEN;

/// How much of a body is searched for the path that a sample shows.
const PATH_END_MAX: usize = 4096;

/// The body of a long read's request.
pub(super) enum Body {
    /// It has this length, and stays at the front of the connection's input. It may be too long to copy. The
    /// connection's later requests wait.
    InInput(usize),
    /// The read has waited for a write. The connection's later requests have already started, so it takes effect at
    /// once. `promised` is the expected length of its response.
    Queued { body: Box<[u8]>, promised: usize },
}

/// A read that has begun. It ends with its last slice, or when its connection is aborted.
struct LongRead {
    connection: ConnectionId,
    ticket: u64,
    unfinished: Box<Unfinished>,
    /// `None` while a `multiRead` in the input is being scanned, or a catch-up has not begun.
    effect: Option<(Version, Place)>,
    header: RequestHeader,
    body: Body,
    received: Instant,
    began: Instant,
    /// [`MemoryUsage::spare`] at that time.
    spare: usize,
    /// Its part of the connection's `building` bytes.
    bytes: usize,
}

/// A shard's long reads, oldest first.
pub(crate) struct LongReads {
    shard: usize,
    shared: Arc<Shared>,
    reads: VecDeque<LongRead>,
    /// How many of them are [`Body::InInput`]: catch-ups, and the others.
    catch_ups: usize,
    in_input: usize,
    /// The index of the read that took the last step.
    last: usize,
}

impl LongReads {
    pub(crate) fn new(shard: u8, shared: Arc<Shared>) -> Self {
        Self { shard: shard.into(), shared, reads: VecDeque::new(), catch_ups: 0, in_input: 0, last: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Whether a place of this kind is free.
    pub(crate) fn has_space(&self, place: Resource) -> bool {
        if place == Resource::CatchUp { self.catch_ups < CATCH_UPS_MAX } else { self.in_input < RUNNING_MAX }
    }

    /// The number of taken places of the kind that `read` needs.
    fn taken(&mut self, read: &LongRead) -> &mut usize {
        if read.unfinished.is_catch_up() { &mut self.catch_ups } else { &mut self.in_input }
    }

    pub(crate) fn has(&self, id: ConnectionId) -> bool {
        self.reads.iter().any(|read| read.connection == id)
    }

    pub(crate) fn abort(&mut self, id: ConnectionId) {
        self.reads.retain(|read| read.connection != id);
        let in_input = self.reads.iter().filter(|read| read.body.is_in_input());
        self.catch_ups = in_input.clone().filter(|read| read.unfinished.is_catch_up()).count();
        self.in_input = in_input.count() - self.catch_ups;
        self.announce();
    }

    /// Adds a read in the order of the tickets, and returns its index. It displaces none that may be half built.
    fn insert(&mut self, read: LongRead) -> usize {
        let later = self.reads.iter().skip(RUNNING_MAX).rev().take_while(|other| other.ticket > read.ticket).count();
        let index = self.reads.len() - later;
        *self.taken(&read) += usize::from(read.body.is_in_input());
        self.reads.insert(index, read);
        self.announce();
        index
    }

    fn remove(&mut self, index: usize) -> LongRead {
        let read = self.reads.remove(index).expect("the read has just run");
        *self.taken(&read) -= usize::from(read.body.is_in_input());
        self.announce();
        read
    }

    /// Tells the other shards of a change at the front.
    fn announce(&self) {
        let began = self.reads.front().map_or(u64::MAX, |read| read.began.0);
        self.shared.oldest_reads[self.shard].store(began, Ordering::Relaxed);
    }

    /// Chooses the read for the next step, and returns its index. Returns `None` if all must wait for memory.
    fn take_turn(&mut self, memory: &MemoryUsage) -> Option<usize> {
        self.reads.front()?;
        if !memory.is_tight() {
            self.last = if self.last + 1 < self.reads.len().min(RUNNING_MAX) { self.last + 1 } else { 0 };
            return Some(self.last);
        }
        let shards = self.shared.oldest_reads.iter().enumerate();
        let (first, _) = shards.min_by_key(|(_, began)| began.load(Ordering::Relaxed))?;
        (first == self.shard && memory.admits_oldest_read()).then_some(0)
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
        self.connections[slot].unbuilt += body.promised();
        let (connection, began) = (self.connections[slot].id, self.clock.now());
        // A queued read voids the ticket of its connection's next request, whose response could not be sent first.
        let ticket = self.connections[slot].ticket.take().filter(|_| body.is_in_input());
        let ticket = ticket.unwrap_or_else(|| self.schedule.draw_ticket());
        let spare = self.memory.spare();
        let read =
            LongRead { connection, ticket, unfinished, effect: None, header, body, received, began, spare, bytes: 0 };
        let index = self.long_reads.insert(read);
        self.on_slice_done(index);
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
        let place = if unfinished.is_catch_up() { Resource::CatchUp } else { Resource::LongRead };
        if !self.long_reads.has_space(place) {
            // The request stays in the input, and will run and be counted again.
            unfinished.remove_watch(&mut self.watches, Watcher(slot));
            connection.stats.received -= 1;
            self.stats.packets_received -= 1;
            return Err(Wait::For(place));
        }
        let received = connection.arrived;
        self.begin_long_read(slot, header, Body::InInput(body_len), received, unfinished);
        Ok(Cost::Unfinished)
    }

    /// One step of one long read. Returns whether another can follow.
    pub(crate) fn continue_long_reads(&mut self) -> bool {
        let Some(index) = self.long_reads.take_turn(&self.memory) else { return false };
        let memory = self.memory.read_bytes_max();
        let read = &mut self.long_reads.reads[index];
        let Connection { id, session, identities, dialect, input, .. } = &self.connections[read.connection.slot];
        let requester = requester(&self.options, self.keeper, memory, (id.slot, *session, identities, dialect));
        let (view, bytes) = (read.version(&self.version).clone(), self.options.read_step_bytes());
        let body = read.body.bytes(input.rest());
        let (auth, watches, lists) = (&self.options.auth, &mut self.watches, &mut self.lists);
        match read.unfinished.resume(&view, auth, watches, lists, &requester, body, bytes) {
            None => self.on_slice_done(index),
            Some((frame, outcome)) => self.finish_long_read(index, frame, outcome),
        }
        self.limit_watches();
        !self.long_reads.is_empty()
    }

    /// Ends the reads that have waited for memory too long. The oldest one holds up the others, so it may wait for its
    /// session's timeout. Each also keeps an old version of the tree, so none waits while that fills the process's memory.
    pub(crate) fn shed_overdue_reads(&mut self, now: Instant) {
        if !self.memory.is_tight() {
            return;
        }
        let is_overdue = |(index, read): &(usize, &LongRead)| {
            let is_outdated = read.version(&self.version).zxid() < self.version.zxid();
            *index == 0 && now.since(read.began) > self.connections[read.connection.slot].timeout()
                || is_outdated && self.memory.has_lost_reserve_since(read.spare)
        };
        let waiting = self.long_reads.reads.iter().enumerate().skip(self.memory.admits_oldest_read().into());
        for id in waiting.filter(is_overdue).map(|(_, read)| read.connection).collect::<Vec<_>>() {
            if !self.long_reads.has(id) {
                continue;
            }
            let connection = &self.connections[id.slot];
            tracing::warn!(
                target: "client",
                peer = %connection.peer, session = %connection.session, max_total_bytes = self.memory.budget(),
                "read has waited for memory too long, closing connection; more memory allows more"
            );
            self.shed(id);
        }
    }

    /// Counts the memory of an unfinished read, and notes if it has taken effect.
    fn on_slice_done(&mut self, index: usize) {
        let read = &mut self.long_reads.reads[index];
        let connection = &mut self.connections[read.connection.slot];
        if read.effect.is_none() && (read.unfinished.has_version() || matches!(read.body, Body::Queued { .. })) {
            read.effect = Some((self.version.clone(), connection.output.reserve()));
        }
        // The read has a limit of its own, so its growth closes no connection: one that is too long must get its
        // error. But it is the first to go if other buffers need the memory.
        let queued = if let Body::Queued { body, .. } = &read.body { body.len() } else { 0 };
        let bytes = size_of::<LongRead>() + size_of::<Unfinished>() + queued + read.unfinished.bytes();
        connection.building = connection.building - read.bytes + bytes;
        read.bytes = bytes;
        connection.account_buffers();
    }

    fn finish_long_read(&mut self, index: usize, frame: Vec<u8>, outcome: Outcome) {
        let mut read = self.long_reads.remove(index);
        let (slot, zxid) = (read.connection.slot, read.version(&self.version).zxid());
        // After a login, only events were built. It is already answered and counted, and its body is a secret.
        let is_login = read.header.op.class() == Class::Login;
        if outcome.err == ErrorCode::OK && !is_login {
            self.stats.reads.answered(read.header.op, read.body.bytes(self.connections[slot].input.rest()), &frame);
        }
        let body = read.body.bytes(self.connections[slot].input.rest());
        let start = body[..body.len().min(PATH_END_MAX)].to_vec();
        if let Some(refusal) = outcome.refusal {
            self.log_refusal(slot, read.header.op, &start, refusal);
        }
        if is_login {
            self.connections[slot].mark_dirty(&mut self.dirty);
        } else {
            self.count_request(slot, read.header.op, &start, frame.len() + read.body.len() - start.len());
            let now = self.clock.now();
            self.check_slow_read(slot, read.header.op, &start, Wait::LongRead, read.received..now);
            self.finish_response(slot, read.header, zxid, frame.len(), read.received, now);
        }
        let connection = &mut self.connections[slot];
        let place = read.effect.map_or_else(|| connection.output.reserve(), |(_, place)| place);
        connection.output.fill(place, frame);
        connection.building -= read.bytes;
        connection.unbuilt -= read.body.promised();
        connection.account_buffers();
        if let Body::InInput(len) = read.body {
            connection.input.consume(BODY_START + len);
            connection.set_receiving(0);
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
        // There can be thousands from the queues, but those have set their watches.
        for read in self.long_reads.reads.iter_mut().filter(|read| read.body.is_in_input()) {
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
    const fn is_in_input(&self) -> bool {
        matches!(self, Self::InInput(_))
    }

    const fn promised(&self) -> usize {
        if let Self::Queued { promised, .. } = self { *promised } else { 0 }
    }

    fn len(&self) -> usize {
        match self {
            Self::InInput(len) => *len,
            Self::Queued { body, .. } => body.len(),
        }
    }

    fn bytes<'a>(&'a self, input: &'a [u8]) -> &'a [u8] {
        match self {
            Self::InInput(len) => &input[BODY_START..][..*len],
            Self::Queued { body, .. } => body,
        }
    }
}
