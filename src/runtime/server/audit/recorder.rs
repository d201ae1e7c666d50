//! Creates audit records from the requests that the replica receives and the batches that it publishes.

use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::pipeline::Shape;
use zoo_core::replica::Now;
use zoo_core::replica::batch::{Published, Reply, ReplyKind, SubBatch};
use zoo_core::replica::message::{ShardBatch, ShardItem};
use zoo_core::time::Instant;
use zoo_core::wire::header::ReplyHeader;
use zoo_core::wire::jute::Reader;

use super::clients::{Clients, Sender};
use super::pending::{Audited, Pending, Request};
use super::queue::Queue;
use super::request;
use super::schema::{Actor, Operation, Outcome, Record};
use crate::admin::metrics::{Counter, Metrics};

/// How often the recorder runs its periodic checks. It gives up on requests that have waited too long for a response,
/// and it warns if audit records were dropped.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The capacity, in records, to which the buffers shrink after a burst.
const RECORDS_KEPT: usize = 4096;

/// Size of a frame's length prefix.
const LENGTH_FIELD_LEN: usize = 4;

/// The part of the audit log that runs in the replica's event loop.
pub(in crate::server) struct Recorder {
    queue: Arc<Queue>,
    clients: Clients,
    pending: Pending,
    /// The records of this turn, in order.
    records: Vec<Record>,
    /// A buffer in which `published` collects the records of one batch sub-batch, to sort them by zxid. It is empty
    /// between sub-batches.
    unsorted: Vec<(Zxid, Record)>,
    /// When this turn began.
    now: Now,
    next_check: Instant,
    /// How many records had been dropped in total when the last warning was logged.
    warned_of: u64,
}

impl Recorder {
    pub(in crate::server) fn new(queue: Arc<Queue>, now: Now) -> Self {
        Self {
            queue,
            clients: Clients::default(),
            pending: Pending::default(),
            records: Vec::new(),
            unsorted: Vec::new(),
            now,
            next_check: now.instant,
            warned_of: 0,
        }
    }

    pub(in crate::server) const fn begin_turn(&mut self, now: Now) {
        self.now = now;
    }

    /// Remembers the requests of a batch until they are answered.
    pub(in crate::server) fn received(&mut self, batch: &ShardBatch) {
        for item in &batch.items {
            let ShardItem::Write(write) = item else { continue };
            let body = &batch.bodies[write.body.clone()];
            let audited = request::operations(write.op, body).map(|operations| {
                let sender =
                    if operations.is_empty() { Sender::abbreviated(write) } else { self.clients.sender(write) };
                Audited { sender, operations, has_keeper_write: Shape::of(write.op, body).has_keeper_write() }
            });
            self.pending.push(write.connection, Request { xid: write.xid, op: write.op, audited }, self.now.instant);
        }
        let excess = self.pending.abandon_excess(self.now.instant);
        self.record_abandoned(excess);
    }

    /// Creates the audit records for a published batch, in transaction order. The records cover the requests that the
    /// batch answers, and the ephemeral znodes deleted because their session ended.
    pub(in crate::server) fn published(&mut self, published: &Published) {
        for sub_batch in &published.sub_batches {
            for reply in sub_batch.replies.iter().flatten() {
                self.answered(sub_batch, reply);
            }
            for change in sub_batch.changes.iter().filter(|change| change.ended_session != SessionId::NONE) {
                let actor = Actor::SessionEnd(change.ended_session);
                let operation = Operation::EphemeralDeletion((*change.path).into());
                let record = Record { time: self.now.wall, actor, operation, outcome: Outcome::Success, zxid: None };
                self.unsorted.push((change.zxid, record));
            }
            self.unsorted.sort_by_key(|(zxid, _)| *zxid);
            // The zxid in the response to a failed request need not be its own.
            let with_zxid = |(zxid, record): (Zxid, Record)| Record {
                zxid: (record.outcome == Outcome::Success).then_some(zxid),
                ..record
            };
            self.records.extend(self.unsorted.drain(..).map(with_zxid));
        }
    }

    fn answered(&mut self, sub_batch: &SubBatch, reply: &Reply) {
        let (ReplyKind::Answer(frame) | ReplyKind::Last(frame)) = &reply.kind else { return };
        let mut response = Reader::new(&sub_batch.frames[frame.clone()]);
        let Ok(header) = response.bytes(LENGTH_FIELD_LEN).and_then(|_| ReplyHeader::decode(&mut response)) else {
            return;
        };
        let request = self.pending.answer(reply.connection, header.xid, self.now.instant);
        if let Some(Request { op, audited: Some(mut audited), .. }) = request {
            let outcome = request::conclude(op, &mut audited.operations, header, response);
            if outcome == Outcome::Success && audited.has_keeper_write {
                let earlier = &sub_batch.changes[..reply.changes_before];
                let own = earlier.iter().rev().take_while(|change| change.zxid == header.zxid).count();
                request::keep_effects(&mut audited.operations, &earlier[earlier.len() - own..]);
            }
            self.unsorted.extend(audited.into_records(self.now.wall, outcome).map(|record| (header.zxid, record)));
        }
    }

    /// Records all unanswered requests as abandoned. Called when the server's role ends, because it will not answer
    /// them anymore.
    pub(in crate::server) fn role_ended(&mut self) {
        let all = self.pending.abandon_all(self.now.instant);
        self.record_abandoned(all);
    }

    fn record_abandoned(&mut self, requests: Vec<Audited>) {
        let time = self.now.wall;
        self.records.extend(requests.into_iter().flat_map(|request| request.into_records(time, Outcome::Invoked)));
    }

    /// Passes the records of this turn to the writer.
    pub(in crate::server) fn end_turn(&mut self) {
        if self.now.instant >= self.next_check {
            self.next_check = self.now.instant + CHECK_INTERVAL;
            let overdue = self.pending.abandon_overdue(self.now.instant);
            self.record_abandoned(overdue);
            self.warn_of_drops();
            self.records.shrink_to(RECORDS_KEPT);
            self.unsorted.shrink_to(RECORDS_KEPT);
        }
        if !self.records.is_empty() {
            self.queue.offer(self.records.drain(..));
        }
    }

    /// Logs a warning if more records were dropped since the last warning. The writer thread cannot do this, because it
    /// may be blocked on its output.
    fn warn_of_drops(&mut self) {
        let total = self.queue.counts().dropped;
        if std::mem::replace(&mut self.warned_of, total) != total {
            tracing::warn!(
                target: "server",
                total_dropped = total, key = "zoo.audit.queueSizeInKb",
                "audit log is blocked or too slow, dropping records"
            );
        }
    }

    /// The metrics of the audit log.
    pub(in crate::server) fn metrics(&self) -> Metrics {
        let (mut metrics, counts) = (Metrics::default(), self.queue.counts());
        metrics.add(Counter::AuditWritten, counts.written);
        metrics.add(Counter::AuditDropped, counts.dropped);
        metrics
    }
}

impl Drop for Recorder {
    fn drop(&mut self) {
        self.role_ended();
        self.end_turn();
    }
}
