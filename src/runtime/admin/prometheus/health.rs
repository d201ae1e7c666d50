//! The server's [`Health`] as metric families. The alert rules read these, so that they share the server's judgment.

use zoo_core::text::one_line;
use zoo_core::time::WallTime;
use zoo_core::wire::trust::Trust;

use super::family::{Family, Series, Value, counter, gauge};
use crate::admin::backup::BackupStatus;
use crate::admin::diagnosis::{Diagnosis, Explanation};
use crate::admin::health::{Health, MemoryQuota, NearlyFull, State, Warning};
use crate::admin::scrub::ScrubStatus;

pub(super) fn families(health: &Health) -> Vec<Family> {
    let states = State::ALL.into_iter().filter(|state| *state != State::NotServing);
    let mut families = vec![
        gauge("zoo_health_level", "0 if the server is healthy, 1 if it has a warning, 2 if it cannot accept writes.")
            .with(health.level() as u64),
        gauge("zoo_health_state", "1 for the present state, 0 for the others.")
            .by("state", states.map(|state| (state.name(), state == health.state))),
        gauge("zoo_health_warning", "1 for each present warning, 0 for the others.")
            .by("warning", Warning::ALL.map(|warning| (warning.name(), health.warnings.contains(&warning)))),
        gauge("zoo_client_limits", "The limits that an operator has set on clients.").with(health.limits.len() as u64),
        of_nearly_full(&health.nearly_full),
    ];
    families.extend(health.memory_quota.into_iter().flat_map(of_memory_quota));
    families.extend(health.diagnosis.iter().flat_map(|diagnosis| of_diagnosis(diagnosis, health.explanation())));
    families.extend(health.backup.iter().flat_map(of_backup));
    families.extend(health.scrub.into_iter().flat_map(of_scrub));
    families
}

fn of_memory_quota(quota: MemoryQuota) -> [Family; 2] {
    [
        gauge("zoo_memory_quota_bytes", "The size of the tree at which writes that add data are refused.")
            .with(quota.total),
        gauge("zoo_memory_quota_used_bytes", "The size of the tree, as its memory quota counts it.").with(quota.used),
    ]
}

fn of_nearly_full(znodes: &[NearlyFull]) -> Family {
    let mut family = gauge("zoo_nearly_full_ratio", "How much of a limit a znode has used, from three quarters on.");
    for znode in znodes {
        let path = one_line(znode.path.as_deref().unwrap_or_default()).into_owned();
        let labels = vec![("warning", znode.warning.name().to_owned()), ("path", path)];
        // Hidden paths may be equal. The fullest znode comes first.
        if family.series.iter().all(|series| series.labels != labels) {
            family.series.push(Series { labels, value: Value::Number(znode.ratio()) });
        }
    }
    family
}

fn of_diagnosis(diagnosis: &Diagnosis, explanation: Option<&Explanation>) -> [Family; 3] {
    let series = explanation.into_iter().cloned().map(|Explanation { reason, remedy, .. }| Series {
        labels: vec![("reason", reason), ("remedy", remedy)],
        value: Value::Number(1.0),
    });
    [
        gauge("zoo_trust_state", "1 for this member's trust state, 0 for the others.")
            .by("state", Trust::ALL.map(|trust| (trust.name(), trust == diagnosis.trust))),
        gauge("zoo_waits_for", "Always 1. The label names a voter whose vote is missing or does not count.")
            .by("server", diagnosis.waits_for.iter().map(|server| (server.0, true))),
        Family { series: series.collect(), ..gauge("zoo_wait_info", "Always 1. Why this member does not serve.") },
    ]
}

fn of_backup(backup: &BackupStatus) -> impl Iterator<Item = Family> {
    let seconds = |time: WallTime| time.0 as f64 / 1e3;
    let always = [
        gauge("zoo_backup_lag_seconds", "Time since the archive last held every committed transaction.")
            .with(backup.lag.as_secs_f64()),
        gauge("zoo_backup_held_bytes", "Log segments that are kept only because they are not archived yet.")
            .with(backup.held_bytes),
        counter("zoo_backup_failures_total", "Failed attempts to archive.").with(backup.failures),
        gauge("zoo_backup_error_info", "Always 1. Why the last attempt to archive has failed.")
            .by("reason", backup.error.iter().map(|reason| (reason, true))),
    ];
    // A server that has never reached its store knows no gaps. Old ones must not look new when it does.
    let knows_gaps = backup.gaps > 0 || backup.restorable.is_some() || backup.error.is_none();
    let if_known = [
        (gauge("zoo_backup_gaps", "Gaps in the archive's newest timeline."), knows_gaps.then_some(backup.gaps as f64)),
        (
            gauge("zoo_backup_archived_zxid", "The newest transaction in the archive."),
            backup.archived_zxid.map(|zxid| zxid.0 as f64),
        ),
        (
            gauge("zoo_backup_snapshot_age_seconds", "Time since the archive's newest snapshot was taken."),
            backup.snapshot_age.map(|age| age.as_secs_f64()),
        ),
        (
            gauge("zoo_backup_restorable_from_timestamp_seconds", "Start of the newest span that can be restored."),
            backup.restorable.map(|span| seconds(span.from)),
        ),
        (
            gauge("zoo_backup_restorable_to_timestamp_seconds", "End of the newest span that can be restored."),
            backup.restorable.map(|span| seconds(span.to)),
        ),
    ];
    always.into_iter().chain(if_known.into_iter().filter_map(|(family, value)| Some(family.with(value?))))
}

fn of_scrub(scrub: ScrubStatus) -> impl Iterator<Item = Family> {
    let counts = [
        counter("zoo_scrub_repairs_total", "Damaged data files that were repaired.").with(scrub.repairs),
        gauge("zoo_scrub_unrepaired_files", "Damaged data files that are not repaired yet.").with(scrub.unrepaired),
    ];
    let age = gauge("zoo_scrub_age_seconds", "Time since the last complete pass of the scrub.");
    counts.into_iter().chain(scrub.age.map(|value| age.with(value.as_secs_f64())))
}
