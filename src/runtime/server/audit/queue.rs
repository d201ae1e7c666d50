//! The queue of audit records that wait for the writer thread. Its size in bytes is limited.
//!
//! A client that floods the queue must lose its own records, not those of others. So each client has a limit, which
//! shrinks as the queue fills up.
//!
//! The limit for one client address equals the queue's current free space. If one address fills half of the queue, only
//! half is free, so that address has reached its limit. The limit for one session is half of the free space, so a
//! session can fill at most a third of the queue. See Choudhury and Hahne, "Dynamic queue length thresholds for
//! shared-memory packet switches".

use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use foldhash::HashMap;
use zoo_core::ids::SessionId;

use super::schema::{Actor, Record};

/// The queue that passes records from the server to the writer thread of an [`AuditLog`](super::AuditLog). No thread
/// does I/O while it holds the queue's lock.
#[derive(Debug)]
pub struct Queue {
    bytes_max: usize,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    batch: Batch,
    counts: Counts,
    /// Whether the writer is waiting for records. If so, adding a record must wake it.
    is_writer_idle: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// The server is starting. Records are held back from the writer, because `serverStart` must be the first line of
    /// the audit log.
    #[default]
    Starting,
    Open,
    /// No more records will be added.
    Closed,
    /// The writer has finished.
    Flushed,
}

/// How many audit records were accepted, written and dropped since the server started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    pub(super) accepted: u64,
    pub(super) written: u64,
    pub(super) dropped: u64,
}

/// The contents of the queue. The writer takes them all at once.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The number of records that did not fit.
    pub(super) dropped: u64,
    bytes: usize,
    /// For each client address, the total size in bytes of its queued records. An IPv6 /64 network counts as one
    /// address. The server's own records are counted under the key `None`.
    by_network: HashMap<Option<IpAddr>, usize>,
    by_session: HashMap<SessionId, usize>,
}

impl Batch {
    /// Adds a record to the queue, and returns whether it was added. Each client address and each session may fill only
    /// a share of the queue. A record that would exceed either share is dropped.
    fn admit(&mut self, record: Record, bytes_max: usize) -> bool {
        let (network, session) = match &record.actor {
            Actor::Client(client) => (client.address.map(network_of), client.session),
            Actor::SessionEnd(session) => (None, *session),
            Actor::Server => (None, SessionId::NONE),
        };
        let bytes = record.bytes();
        let of_network = bytes + self.by_network.get(&network).unwrap_or(&0);
        let of_session = bytes + self.by_session.get(&session).unwrap_or(&0);
        let free = bytes_max.saturating_sub(self.bytes + bytes);
        if of_network > free || of_session > free / 2 {
            self.dropped += 1;
            return false;
        }
        self.by_network.insert(network, of_network);
        self.by_session.insert(session, of_session);
        self.bytes += bytes;
        self.records.push(record);
        true
    }

    const fn is_empty(&self) -> bool {
        self.records.is_empty() && self.dropped == 0
    }
}

/// The key under which an address is counted. An IPv6 host can use any address of its /64 network, so that whole
/// network counts as one address.
fn network_of(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

impl Queue {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::default(), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the records that fit into the queue, and counts the others as dropped. Never waits for the audit log to be
    /// written.
    pub(super) fn offer(&self, records: impl Iterator<Item = Record>) {
        let mut state = self.lock();
        for record in records {
            if state.batch.admit(record, self.bytes_max) {
                state.counts.accepted += 1;
            } else {
                state.counts.dropped += 1;
            }
        }
        let must_wake = std::mem::take(&mut state.is_writer_idle);
        drop(state);
        if must_wake {
            self.changed.notify_all();
        }
    }

    /// Lets the writer start taking records. `first` is inserted before the records that are already queued.
    pub(super) fn open(&self, first: Record) {
        self.advance(Phase::Open, |records| records.insert(0, first));
    }

    /// Closes the queue and adds `last` as its final record, even if the queue is full.
    pub(super) fn close(&self, last: Record) {
        self.advance(Phase::Closed, |records| records.push(last));
    }

    fn advance(&self, phase: Phase, add_record: impl FnOnce(&mut Vec<Record>)) {
        let mut state = self.lock();
        add_record(&mut state.batch.records);
        state.counts.accepted += 1;
        state.phase = phase;
        self.changed.notify_all();
    }

    pub(super) fn is_open(&self) -> bool {
        self.lock().phase == Phase::Open
    }

    /// Waits for records and takes all of them. `None` once the queue is closed and empty.
    pub(super) fn take(&self) -> Option<Batch> {
        let must_wait = |state: &mut State| {
            state.is_writer_idle = state.phase == Phase::Open && state.batch.is_empty();
            state.is_writer_idle || state.phase == Phase::Starting
        };
        let mut state = self.changed.wait_while(self.lock(), must_wait).unwrap_or_else(PoisonError::into_inner);
        Some(std::mem::take(&mut state.batch)).filter(|batch| !batch.is_empty())
    }

    pub(super) fn count_written(&self, records: u64) {
        self.lock().counts.written += records;
    }

    pub(super) fn counts(&self) -> Counts {
        self.lock().counts
    }

    pub(super) fn mark_flushed(&self) {
        self.lock().phase = Phase::Flushed;
        self.changed.notify_all();
    }

    /// Waits until the writer has finished, but at most for `limit`.
    pub(super) fn wait_until_flushed(&self, limit: Duration) {
        drop(self.changed.wait_timeout_while(self.lock(), limit, |state| state.phase != Phase::Flushed));
    }
}
