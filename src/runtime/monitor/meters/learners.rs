//! Measures two delays for each learner: how long data waits in the send queue, and how long the learner takes to
//! acknowledge a proposal. Both delays are sampled: at most one measurement of each is in progress at a time.

use std::collections::BTreeMap;

use zoo_core::ids::{ServerId, Zxid};
use zoo_core::replica::event::LinkId;
use zoo_core::replica::{LearnerRank, Replica};
use zoo_core::time::Instant;

use super::Turn;
use crate::admin::keyed::LearnerMetrics;

/// The maximum number of learners that get their own metrics. A voter gets its metrics even when this limit is reached.
const LEARNERS_MAX: usize = 32;

/// The state of a learner's send queue.
pub(crate) struct SendQueue {
    /// The number of queued entries. All packets queued in one turn count as one entry.
    pub(crate) len: usize,
    /// Bytes of all packets ever queued.
    pub(crate) pushed_bytes: u64,
    /// How many of the `pushed_bytes` have left the queue.
    pub(crate) sent_bytes: u64,
}

#[derive(Default)]
pub(super) struct LearnerMeter(BTreeMap<ServerId, (LearnerMetrics, Probe)>);

/// The delay measurements that are in progress on one learner's connection.
#[derive(Default)]
struct Probe {
    link: Option<LinkId>,
    pushed_bytes: u64,
    /// Measures how long output waits in the send queue, by tracking one queued byte until it is sent. Holds that
    /// byte's offset in the connection's output, and the time at which it was queued.
    unsent: Option<(u64, Instant)>,
    /// The sampled proposal whose ACK has not arrived yet: its zxid, and when it was sent.
    unacked: Option<(Zxid, Instant)>,
}

impl LearnerMeter {
    pub(super) fn sample(
        &mut self,
        replica: &Replica,
        send_queue: impl Fn(LinkId) -> Option<SendQueue>,
        turn: &Turn,
        now: Instant,
    ) {
        for learner in replica.learners().filter(|learner| learner.synced) {
            if !self.0.contains_key(&learner.server) && !self.admits(replica.learner_rank(learner.link)) {
                continue;
            }
            let (metrics, probe) = self.0.entry(learner.server).or_default();
            if probe.link != Some(learner.link) {
                *probe = Probe { link: Some(learner.link), ..Probe::default() };
            }
            if let Some(queue) = send_queue(learner.link) {
                probe.sample_queue(metrics, &queue, turn, now);
            }
            if !learner.observer {
                probe.sample_ack(metrics, learner.acked, turn);
            }
        }
    }

    fn admits(&self, rank: LearnerRank) -> bool {
        match rank {
            LearnerRank::Voter => true,
            LearnerRank::Observer => self.0.len() < LEARNERS_MAX,
            LearnerRank::Unknown => false,
        }
    }

    pub(super) fn metrics(&self) -> BTreeMap<ServerId, LearnerMetrics> {
        self.0.iter().map(|(server, (metrics, _))| (*server, metrics.clone())).collect()
    }
}

impl Probe {
    fn sample_queue(&mut self, metrics: &mut LearnerMetrics, queue: &SendQueue, turn: &Turn, now: Instant) {
        if std::mem::replace(&mut self.pushed_bytes, queue.pushed_bytes) != queue.pushed_bytes {
            metrics.queue_size.record(queue.len as u64);
            self.unsent.get_or_insert((queue.pushed_bytes, turn.handled_at));
        }
        if let Some((_, since)) = self.unsent.take_if(|(position, _)| *position <= queue.sent_bytes) {
            metrics.queue_time.record_n(now.since(since), 1);
        }
    }

    fn sample_ack(&mut self, metrics: &mut LearnerMetrics, acked: Zxid, turn: &Turn) {
        if let Some((_, since)) = self.unacked.take_if(|(zxid, _)| *zxid <= acked) {
            metrics.ack_latency.get_or_insert_default().record_n(turn.handled_at.since(since), 1);
        }
        if let Some(zxid) = turn.last_appended {
            self.unacked.get_or_insert((zxid, turn.handled_at));
        }
    }
}
