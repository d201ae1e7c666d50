//! The responses to ClickHouse Keeper's four-letter commands. A zxid stands for Raft's log index, and an epoch for its
//! term.

use zoo_core::replica::message::{LogReport, ServingState};
use zoo_core::wire::keeper::{API_VERSION, Features};

pub(super) fn apiv(features: Features) -> &'static str {
    if features == Features::NONE { "0" } else { API_VERSION }
}

pub(super) fn ftfl(features: Features) -> String {
    let line = |&(name, flag): &(&str, _)| format!("{}\t{}\n", name.to_lowercase(), u8::from(features.contains(flag)));
    Features::NAMED.iter().map(line).collect()
}

/// The snapshot is complete when `last_snapshot_idx` of `lgif` has reached the returned number.
pub(super) fn csnp(log: LogReport, mode: ServingState) -> String {
    if log.is_snapshot_running || mode.is_leaderless() {
        "Failed to schedule snapshot creation task.".to_owned()
    } else {
        log.committed.0.to_string()
    }
}

pub(super) fn lgif(log: LogReport) -> String {
    let (last, term, committed, snapshot) = (log.last.0, log.last.epoch().0, log.committed.0, log.snapshot.0);
    format!(
        "last_log_idx\t{last}\nlast_log_term\t{term}\n\
         last_committed_log_idx\t{committed}\nlast_snapshot_idx\t{snapshot}\n"
    )
}
