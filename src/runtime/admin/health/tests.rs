use std::time::Duration;

use serde_json::json;
use zoo_core::replica::message::ServingState;
use zoo_core::time::WallTime;
use zoo_core::wire::trust::Trust;

use super::*;
use crate::admin::backup::Span;
use crate::admin::diagnosis::Wait;

fn parsed(object: &serde_json::Value) -> Option<Health> {
    Health::deserialize(object).ok()
}

fn complete(state: State) -> Health {
    let seconds = Duration::from_secs;
    let backup = BackupStatus {
        lag: seconds(7),
        lag_max: seconds(300),
        archived_zxid: Some(Zxid(0x3_0000_0010)),
        restorable: Some(Span { from: WallTime(1_000), to: WallTime(86_401_000) }),
        snapshot_age: Some(seconds(90)),
        held_bytes: 11,
        failures: 12,
        gaps: 13,
        is_failing: false,
        error: Some("the store is away".to_owned()),
    };
    Health {
        state,
        role: Some(ServingState::Leading),
        id: Some(ServerId(1)),
        leader: Some(ServerId(2)),
        zxid: Some(Zxid(0x3_0000_001f)),
        voters: Some(5),
        synced_voters: Some(4),
        connections: Some(6),
        io: Some("epoll".to_owned()),
        disk: Some(Space { free: 8, total: 9 }),
        memory_quota: Some(MemoryQuota { used: 14, total: 15 }),
        backup: Some(backup),
        scrub: Some(ScrubStatus {
            age: Some(seconds(20)),
            waited: seconds(20),
            interval: seconds(21),
            repairs: 22,
            unrepaired: 23,
        }),
        warnings: Warning::ALL.into(),
        has_expired_certificate: true,
        nearly_full: Vec::new(),
        limits: Vec::new(),
        diagnosis: Some(Diagnosis::default()),
    }
}

#[test]
fn json_keeps_every_state_and_field() {
    for health in State::ALL.into_iter().flat_map(|state| [complete(state), Health::new(state)]) {
        assert_eq!(parsed(&health.to_json()), Some(health));
    }
    assert_eq!(parsed(&json!(["serving"])), None);
}

#[test]
fn mntr_keeps_the_judgment_and_the_figures() {
    for state in State::ALL {
        let (text, names) = (complete(state).to_mntr(), Warning::ALL.map(Warning::name).join(","));
        assert!(text.contains(&format!("zk_health_state\t{}\nzk_health_warnings\t{names}\n", state.name())), "{text}");
    }
    let mut health = complete(State::Serving);
    health.backup.as_mut().unwrap().error = Some("x\nzk_health_state\tstuck".to_owned());
    let text = health.to_mntr();
    assert!(text.lines().all(|line| line.split('\t').count() == 2) && !text.contains("\tstuck"), "{text}");
    assert!(text.contains("zk_backup_lag_ms\t7000\n") && text.contains("zk_scrub_age_s\t20\n"), "{text}");
}

#[test]
fn mntr_of_a_healthy_server_has_only_numbers() {
    for trust in Trust::ALL {
        // One failed request to the store leaves an error, but no warning.
        let diagnosis = Some(Diagnosis { trust, ..Diagnosis::default() });
        let health = Health { warnings: Vec::new(), diagnosis, ..complete(State::Serving) };
        let text = health.to_mntr();
        assert!(text.lines().all(|line| line.split_once('\t').unwrap().1.parse::<f64>().is_ok()), "{text}");
        assert!(
            text.starts_with("zk_health_level\t0\nzk_trust_code\t") && text.contains("zk_backup_gaps\t13\n"),
            "{text}"
        );
    }
}

#[test]
fn an_explanation_is_shown_only_while_the_member_waits() {
    let explanation = Explanation {
        wait: Wait::Decision,
        cause: crate::admin::diagnosis::Cause::Restored,
        reason: "it is odd".into(),
        remedy: "Mend it.".into(),
    };
    let diagnosis =
        Some(Diagnosis { trust: Trust::Empty, waits_for: vec![ServerId(2)], explanation: Some(explanation) });
    let waiting = Health { diagnosis, ..Health::new(State::Electing) };
    assert_eq!((waiting.reason(), waiting.remedy()), ("it is odd", Some("Mend it.")));
    assert_eq!(parsed(&waiting.to_json()), Some(waiting.clone()));
    assert!(waiting.to_mntr().ends_with("zk_wait_reason\tit is odd\nzk_wait_remedy\tMend it.\n"));

    let stuck = Health { state: State::Stuck, ..waiting };
    assert_eq!((stuck.reason(), stuck.remedy()), (State::Stuck.reason(), State::Stuck.remedy()));
    assert!(!format!("{} {}", stuck.to_json(), stuck.to_mntr()).contains("odd"));
}

#[test]
fn srvr_shows_a_fault_and_no_other_state() {
    for state in State::ALL {
        let line = Health { warnings: Vec::new(), ..complete(state) }.to_srvr();
        assert_eq!(line, if state.is_fault() { format!("Health: {}\n", state.name()) } else { String::new() });
    }
}

#[test]
fn a_server_that_cannot_accept_writes_is_red_whatever_its_warnings() {
    for state in State::ALL {
        let levels = [Health::new(state).level(), complete(state).level()];
        if matches!(state, State::Serving | State::LeaderOnly) {
            assert_eq!(levels, [Level::Healthy, Level::Degraded]);
        } else {
            assert!(levels == [Level::Unavailable; 2] && !state.is_ready(), "{state:?}");
        }
    }
}

#[test]
fn names_of_a_later_release_do_not_look_healthy() {
    let read = |object| parsed(&object).unwrap();
    assert_eq!(read(json!({ "state": "on_fire" })).level(), Level::Unavailable);
    assert_eq!(read(json!({ "state": "serving", "warning_names": vec!["smoke"; 1000] })).warnings, [Warning::Unknown]);
}

#[test]
fn the_figures_read_as_sentences() {
    let health = complete(State::Serving);
    assert_eq!(
        health.backup.unwrap().to_string(),
        "lag 7 s; restorable from 1970-01-01T00:00:01.000Z to 1970-01-02T00:00:01.000Z; gaps: 13; \
         last error: the store is away"
    );
    assert_eq!(health.scrub.unwrap().to_string(), "last pass 20 s ago; repaired files: 22; damaged files: 23");
    assert_eq!(
        BackupStatus::default().aged(Duration::from_secs(7300)).to_string(),
        "lag 2 h 1 min; the restorable span is unknown"
    );
    assert_eq!(ScrubStatus::default().to_string(), "no complete pass yet");
}

#[test]
fn the_guide_lists_every_state_and_warning() {
    let guide = include_str!("../../../guide/reference/health.md");
    for name in State::ALL.map(State::name).into_iter().chain(Warning::ALL.map(Warning::name)) {
        assert!(guide.contains(&format!("| `{name}` |")), "{name}");
    }
}

/// `tests/system/admin/test_alerts.py` checks the rules with the names that they mention. This test checks these names.
#[test]
fn the_alert_rules_name_every_warning_and_nothing_unknown() {
    let named = |selector: &str| -> Vec<_> {
        let values = crate::admin::dashboard::ALERTS.split(selector).skip(1).filter_map(|rest| rest.split('"').nth(1));
        values.flat_map(|value| value.split('|')).collect()
    };
    // The rule for this warning reads the figure itself, so that it can name the follower.
    let mut warnings = [named("{warning="), vec![Warning::FollowerLagging.name()]].concat();
    warnings.sort_unstable();
    let mut all = Warning::ALL.map(Warning::name);
    all.sort_unstable();
    assert_eq!(warnings, all);
    let states = named("{state=");
    assert!(!states.is_empty() && states.iter().all(|name| State::parse(name).is_some()), "{states:?}");
}

#[test]
fn names_are_in_the_json_only_until_they_are_removed() {
    let health = Health {
        nearly_full: vec![NearlyFull { warning: Warning::ListLong, path: Some("/secret".into()), used: 3, max: 4 }],
        limits: vec![LimitStatus {
            client: Some("sasl:secret".into()),
            bytes: 5.try_into().ok(),
            ..LimitStatus::default()
        }],
        ..complete(State::Serving)
    };
    assert_eq!(parsed(&health.to_json()).as_ref(), Some(&health));
    assert_eq!(health.to_srvr(), format!("Warnings: {}\nLimits: 1\n", Warning::ALL.map(Warning::name).join(",")));
    assert!(!format!("{}{}", health.to_mntr(), health.clone().without_names().to_json()).contains("secret"));
}
