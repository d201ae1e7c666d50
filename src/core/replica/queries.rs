//! The queries behind four-letter commands, which need data from every shard and from the replica.

use std::collections::VecDeque;

use super::core::Core;
use super::message::{Ask, Part, Question, ReplicaReport, SessionReport, ToShard};

/// The maximum number of queries that may wait for answers from the shards. If another query arrives, the oldest one is
/// dropped. The client that sent the dropped query gets no response, and its connection times out.
const PENDING_MAX: usize = 4096;

/// The queries that still wait for answers from the shards. Each is stored with the answers that have arrived so far.
#[derive(Default)]
pub(super) struct Queries {
    pending: VecDeque<(Ask, Vec<Part>)>,
}

impl Queries {
    /// Starts a query by asking every shard for its data.
    pub(super) fn start(&mut self, core: &mut Core, ask: Ask) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back((ask, Vec::new()));
        core.tell_shards(&ToShard::Tell(ask));
    }

    /// Adds one shard's answer to the query `ask`. Returns all answers once every shard has answered. `shards` is the
    /// number of shards.
    pub(super) fn add_part(&mut self, ask: Ask, part: Part, shards: usize) -> Option<Vec<Part>> {
        let index = self.pending.iter().position(|(pending, _)| *pending == ask)?;
        let (_, parts) = &mut self.pending[index];
        parts.push(part);
        if parts.len() < shards {
            return None;
        }
        self.pending.remove(index).map(|(_, parts)| parts)
    }
}

/// Resets the replica's measurements (`srst`).
pub(super) fn reset(core: &mut Core) {
    core.meter_mut().reset();
    core.pipeline_mut().reset_quota_errors();
}

/// Collects the replica's data for answering `question`. The ensemble status is not included.
pub(super) fn report(core: &Core, question: Question) -> ReplicaReport {
    let (pipeline, now) = (core.pipeline(), core.now().instant);
    let mut report = core.meter().report();
    report.outstanding = core.queue().segment_count() + core.open().records();
    report.queues.changes_in_flight = core.queue().uncommitted_changes();
    report.quota_errors = pipeline.quota_errors().clone();
    report.session_count = pipeline.sessions().len() as u64;
    report.digests = pipeline.tree().digest_history().map(|sample| (sample.zxid, sample.digest)).collect();
    if question == Question::Sessions {
        let sessions = pipeline.sessions().dump().into_iter();
        report.sessions = sessions
            .map(|session| SessionReport {
                session: session.session,
                timeout_ms: session.timeout_ms,
                expires_in_ms: u64::try_from(session.expires.since(now).as_millis()).unwrap_or(u64::MAX),
            })
            .collect();
    }
    report
}
