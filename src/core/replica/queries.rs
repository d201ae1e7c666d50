//! The replica's part of the answers to four-letter commands.

use super::common::Common;
use super::message::{LogReport, QueryKind, ReplicaReport, SessionReport};
use crate::metrics::Counter;

/// Resets the replica's measurements (`srst`).
pub(super) fn reset(common: &mut Common) {
    common.meter_mut().reset();
    common.pipeline_mut().reset_quota_errors();
}

/// Collects the replica's data for a query of this `kind`. The ensemble status is not included.
pub(super) fn report(common: &Common, kind: QueryKind) -> ReplicaReport {
    let (pipeline, now) = (common.pipeline(), common.now().instant);
    let mut report = common.meter().report();
    let queued = report.metrics.counter(Counter::ChangesQueued).unwrap_or(0);
    report.metrics.add(Counter::ChangesRemoved, queued.saturating_sub(common.queue().uncommitted_changes()));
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
