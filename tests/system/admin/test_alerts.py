"""When each alert rule fires, by `promtool test rules` with made-up series.

test_prometheus.py and test_judgment.py check that real servers produce such series.
"""

import re

import pytest

from tests.system.admin.alerts import ALERTS, RULES, check_alerts, scenario

pytestmark = pytest.mark.prometheus

STATES = ("starting", "electing", "serving", "diverged", "disk_hanging", "disk_full", "memory_full")
WARNINGS = "|".join(re.findall(r'warning=~?"([^"]+)"', RULES.read_text())).split("|")


def labeled(instance, series):
    """Adds the labels of a target to each series."""
    target = f'job="zoo",namespace="prod",instance="{instance}"'
    return {name.replace("{", f"{{{target},") if "{" in name else f"{name}{{{target}}}": value for name, value in series.items()}


def server(role, state="serving", warning=None, instance=1, **series):
    """One scrape of a server. A member is one of three voters."""
    found = {"up": 1, "zoo_build_info": 1, "zoo_health_level": 2 if state != "serving" else int(bool(warning))}
    found |= {f'zoo_role{{role="{each}"}}': int(each == role) for each in ("starting", "looking", "standalone", "leader", "follower")}
    found |= {f'zoo_health_state{{state="{each}"}}': int(each == state) for each in STATES}
    found |= {f'zoo_health_warning{{warning="{each}"}}': int(each == warning) for each in WARNINGS}
    found |= {} if role in ("standalone", "starting") else {"zoo_voters": 3}
    found |= {"leader_uptime": 1, "synced_followers": 2} if role == "leader" else {}
    return labeled(instance, found | series)


def alone(state="serving", warning=None, **series):
    return server("standalone", state, warning, **series)


def down(*instances):
    return {name: 0 for instance in instances for name in labeled(instance, {"up": 0})}


def ensemble(third=None, **of_leader):
    """The leader, a follower, and `third`, which by default also follows."""
    return server("leader", **of_leader) | server("follower", instance=2) | (server("follower", instance=3) if third is None else third)


def latencies(seconds, minute):
    buckets = {
        f'zoo_request_duration_seconds_bucket{{le="{limit}"}}': 60 * minute * (seconds <= float(limit)) for limit in ("0.1", "1", "+Inf")
    }
    return alone(**buckets)


STARTING = server("starting", "starting")
LOOKING = server("looking", "electing") | down(2, 3)
ONE_RED = {"ZooServerUnavailable"}
RED = ONE_RED | {"ZooEnsembleUnavailable"}
NO_QUORUM = RED | {"ZooNoLeader", "ZooVoterMissing", "ZooServerDown"}
# Each scrape is a function of the minute, or constant. A case has the scrape for which the rule fires, a similar one for
# which nothing fires, and the other rules that fire with it.
CASES = {
    "ZooEnsembleUnavailable": (ensemble(state="disk_hanging"), ensemble(), RED | {"ZooDiskHanging"}),
    "ZooNoLeader": (LOOKING, lambda minute: LOOKING if minute == 3 else ensemble(), NO_QUORUM),
    "ZooVoterMissing": (ensemble({}, synced_followers=1), ensemble({}), ()),
    "ZooTargetsVanished": (
        {},
        lambda minute: ensemble() if minute < 5 else server("leader", instance="new"),
        NO_QUORUM - ONE_RED - {"ZooServerDown"},
    ),
    "ZooNeverScraped": ({'up{job="other"}': 1}, {'up{job="other"}': 1} | alone(), ()),
    "ZooServerDown": (ensemble(down(3)), ensemble(down("never a zoo-server")), ONE_RED),
    "ZooServerUnavailable": (lambda minute: STARTING if minute % 2 else down(1), lambda minute: STARTING if minute < 4 else alone(), RED),
    "ZooDiskHanging": (
        ensemble(server("follower", "disk_hanging", instance=3)),
        lambda minute: alone("serving" if minute % 2 else "disk_hanging"),
        ONE_RED,
    ),
    "ZooWritesRefused": (alone("memory_full"), alone(), RED | {"ZooMemoryHigh"}),
    "ZooMemberDiverged": (ensemble(server("looking", "diverged", instance=3)), ensemble(), ONE_RED),
    "ZooDigestMismatch": (alone(warning="tree_differed"), alone(), ()),
    "ZooDataDamaged": (alone(warning="data_damaged"), lambda minute: alone(warning="data_damaged" if minute > 8 else None), ()),
    "ZooScrubLate": (alone(warning="scrub_late"), alone(), ()),
    "ZooSequenceHigh": (alone(warning="sequence_high", **{'zoo_nearly_full_ratio{warning="sequence_high",path="/a"}': 0.8}), alone(), ()),
    "ZooValueLarge": (alone(warning="value_large", **{'zoo_nearly_full_ratio{warning="value_large",path="/a"}': 0.8}), alone(), ()),
    "ZooListLong": (alone(warning="list_long", **{'zoo_nearly_full_ratio{warning="list_long",path="/a"}': 0.8}), alone(), ()),
    "ZooBackupLate": (alone(warning="backup_late"), lambda minute: alone(warning="backup_late" if minute % 2 else None), ()),
    "ZooDiskSpaceLow": (lambda minute: alone(warning="disk_low" if minute % 2 else "disk_full"), alone(), ()),
    "ZooDiskStalls": (alone(warning="disk_slow"), alone(), ()),
    "ZooMemoryHigh": (*(alone(process_resident_memory_bytes=used, zoo_memory_limit_bytes=100) for used in (86, 85)), ()),
    "ZooMemoryQuotaHigh": (*(alone(zoo_memory_quota_used_bytes=used, zoo_memory_quota_bytes=100) for used in (81, 80)), ()),
    "ZooFollowerLagging": (*(ensemble(**{'zoo_learner_lag_transactions{learner="2"}': lag}) for lag in (10_001, 10_000)), ()),
    "ZooFrequentElections": (lambda minute: ensemble(zoo_epoch=min(minute, 6)), lambda minute: ensemble(zoo_epoch=min(minute, 5)), ()),
    "ZooFrequentRestarts": (*(lambda minute, most=most: alone(process_start_time_seconds=min(minute, most)) for most in (3, 2)), ()),
    "ZooDataFilesLost": (lambda minute: alone(zoo_lost_data_files_total=minute // 10), alone(zoo_lost_data_files_total=1), ()),
    "ZooDataRepaired": (lambda minute: alone(zoo_scrub_repairs_total=minute // 10), alone(zoo_scrub_repairs_total=1), ()),
    "ZooBackupGap": (lambda minute: alone(zoo_backup_gaps=1 + (minute > 60)), lambda minute: alone(zoo_backup_gaps=int(minute != 61)), ()),
    "ZooSlowRequests": (lambda minute: latencies(0.5, minute), lambda minute: latencies(0.05, minute), ()),
    "ZooFileDescriptorsHigh": (*(alone(process_open_fds=used, process_max_fds=100) for used in (81, 80)), ()),
    "ZooConnectionsRejected": (
        lambda minute: alone(connection_rejected=minute),
        lambda minute: alone(connection_rejected=minute // 11),
        (),
    ),
    "ZooCertificateExpiresSoon": (alone(warning="certificate_expiring"), alone(zoo_certificate_expiry_timestamp_seconds=86400), ()),
    "ZooRevocationListExpiresSoon": (alone(warning="revocation_list_expiring"), alone(), ()),
    "ZooTicketExpiresSoon": (alone(warning="ticket_expiring"), alone(), ()),
    "ZooCredentialsRejected": (alone(warning="credentials_rejected"), alone(), ()),
    "ZooReloadRefused": (alone(warning="reload_refused"), lambda minute: alone(warning="reload_refused" if minute > 9 else None), ()),
    "ZooAuditRecordsDropped": (lambda minute: alone(zoo_audit_dropped_total=minute // 11), alone(zoo_audit_dropped_total=1), ()),
}


def case(alert, scrape, expected):
    """Twelve minutes of a case. If its servers are down or gone, Prometheus has seen them before."""
    scrapes = [ensemble()] * (alert in ("ZooNoLeader", "ZooTargetsVanished", "ZooServerDown"))
    scrapes += [scrape(minute) if callable(scrape) else scrape for minute in range(63 if alert == "ZooBackupGap" else 13)]
    return scenario(alert, scrapes, {len(scrapes) - 1: expected})


def test_every_rule_has_a_case():
    assert sorted(ALERTS) == sorted(CASES)


def test_each_rule_fires():
    check_alerts(*(case(alert, firing, {alert, *others}) for alert, (firing, _, others) in CASES.items()))


def test_a_server_that_is_full_of_connections_raises_one_alert():
    alert = "ZooConnectionsRejected"
    for scrape in (alone(warning="connections_full"), lambda minute: alone(warning="connections_full", connection_rejected=minute)):
        check_alerts(case(alert, scrape, {alert}))


def test_each_rule_stays_silent():
    check_alerts(*(case(alert, silent, ()) for alert, (_, silent, _) in CASES.items()))


def test_alerts_last_as_long_as_the_outage():
    """Each step is six hours, so the outage lasts three days. The alerts resolve when the servers are healthy again."""

    def outage(name, before, during, alerts):
        after = ensemble() if "ZooNoLeader" in alerts else alone()
        return scenario(name, [before, *[during] * 12, after], dict.fromkeys(range(2, 13), alerts) | {13: ()}, "6h")

    check_alerts(
        outage("all members are down", ensemble(), down(1, 2, 3), NO_QUORUM),
        outage("a disk hangs, and then scrapes fail", alone("disk_hanging"), down(1), RED | {"ZooServerDown", "ZooDiskHanging"}),
        outage(
            "a server with problems restarts",
            alone("disk_full", "backup_late"),
            STARTING,
            RED | {"ZooWritesRefused", "ZooDiskSpaceLow", "ZooBackupLate"},
        ),
    )


def test_the_alerts_of_an_ensemble_that_is_gone_end_by_themselves():
    """Each step is an hour. The rules remember for a day, so the last check comes after that."""

    def renamed(old, new):
        return {name.replace(old, new): value for name, value in ensemble().items()}

    def gone(name, before, after, alerts):
        return scenario(name, [*before, *[after] * 30], {len(before) + 1: alerts, len(before) + 3: (), 30: ()}, "1h")

    of_one = {"ZooTargetsVanished", "ZooEnsembleUnavailable"}
    of_three = of_one | {"ZooNoLeader", "ZooVoterMissing"}
    warned = ensemble(warning="disk_slow")
    check_alerts(
        gone("removed", [warned], {}, of_three),
        gone("stopped, and then removed", [warned, *[down(1, 2, 3)] * 5], {}, of_three),
        gone("a standalone server is removed", [alone("disk_full")], {}, of_one),
        gone("another program has its address", [alone("disk_full")], labeled(1, {"up": 1}), of_one),
        gone("another job", [warned], renamed('"zoo"', '"new"'), of_three),
        gone("another namespace", [warned], renamed('"prod"', '"new"'), of_three),
        gone("a further label", [warned], renamed("job=", 'team="a",job='), ()),
    )


def test_a_store_that_fails_is_one_alert_with_its_reason():
    def failing(summary, **series):
        scrape = ensemble(server("follower", warning="backup_late", instance=3, **series), warning="backup_late", **series)
        description = " ".join(re.search(r"ZooBackupLate.*?description: >-(.*?)\n\n", RULES.read_text(), re.DOTALL)[1].split())
        alert = {
            "exp_labels": {"job": "zoo", "namespace": "prod", "severity": "warning"},
            "exp_annotations": {"summary": summary, "description": description},
        }
        check = {"eval_time": "4m", "alertname": "ZooBackupLate", "exp_alerts": [alert]}
        return scenario(summary, [scrape] * 5, {}) | {"alert_rule_test": [check]}

    check_alerts(
        failing("The backup of zoo is late."),
        failing("The backup of zoo fails: it is away.", **{'zoo_backup_error_info{reason="it is away"}': 1}),
    )


def test_an_apache_leader_is_no_outage():
    apache = labeled(1, {"up": 1, "leader_uptime": 1, "synced_followers": 2})
    check_alerts(scenario("mixed", [apache | server("follower", instance=2)] * 11, {10: ()}))
