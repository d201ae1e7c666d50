//! The queries behind four-letter commands, which need data from every shard and from the replica.

use std::collections::VecDeque;

use super::common::Common;
use super::message::{LogReport, Part, Query, QueryKind, ReplicaReport, SessionReport, ToShard};

/// The maximum number of queries that may wait for answers from the shards. If another query arrives, the oldest one is
/// dropped. The client that sent the dropped query gets no response, and its connection times out.
const PENDING_MAX: usize = 4096;

/// The queries that still wait for answers from the shards. Each is stored with the answers that have arrived so far.
#[derive(Default)]
pub(super) struct Queries {
    pending: VecDeque<(Query, Vec<Part>)>,
}

impl Queries {
    /// Starts a query by asking every shard for its data.
    pub(super) fn start(&mut self, common: &mut Common, query: Query) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back((query, Vec::new()));
        common.send_to_shards(&ToShard::Query(query));
    }

    /// Adds one shard's answer to `query`. Returns all answers once every shard has answered. `shards` is the
    /// number of shards.
    pub(super) fn add_part(&mut self, query: Query, part: Part, shards: usize) -> Option<Vec<Part>> {
        let index = self.pending.iter().position(|(pending, _)| *pending == query)?;
        let (_, parts) = &mut self.pending[index];
        parts.push(part);
        if parts.len() < shards {
            return None;
        }
        self.pending.remove(index).map(|(_, parts)| parts)
    }
}

/// Resets the replica's measurements (`srst`).
pub(super) fn reset(common: &mut Common) {
    common.meter_mut().reset();
    common.pipeline_mut().reset_quota_errors();
}

/// Collects the replica's data for a query of this `kind`. The ensemble status is not included.
pub(super) fn report(common: &Common, kind: QueryKind) -> ReplicaReport {
    let (pipeline, now) = (common.pipeline(), common.now().instant);
    let mut report = common.meter().report();
    report.outstanding = common.queue().sub_batch_count() + common.open().records();
    report.queues.changes_in_flight = common.queue().uncommitted_changes();
    report.quota_errors = pipeline.quota_errors().clone();
    report.log = LogReport {
        last: common.log_end(),
        committed: common.published().zxid(),
        snapshot: common.snapshots().newest(),
        is_snapshot_running: common.snapshots().is_running(),
    };
    report.session_count = pipeline.sessions().len() as u64;
    report.digests = pipeline.tree().digest_history().map(|sample| (sample.zxid, sample.digest)).collect();
    if kind == QueryKind::Sessions {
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
