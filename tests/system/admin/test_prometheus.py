"""Real Prometheus servers scrape three members under load: one reads classic histograms, the other native ones.

The test checks that every query of `zoo-server generate dashboard` returns data, that the metrics of public dashboards
match the load generator's counts, and that the right rules of `zoo-server generate alerts` fire as members fail.
"""

import contextlib
import json
import math
import os
import re
import subprocess
import threading
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system.admin.alerts import PROGRAMS, promtool
from tests.system.admin.exposition import metrics_keys, request
from tests.system.lib.client import NO_NODE, OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, Op, create_body, path_version, path_watch, set_data_body
from tests.system.lib.servers import die_with_parent, free_port
from tests.system.lib.wait import wait_for

WAIT_SECONDS_MAX = 120.0
SESSION_MS = 600_000
# A busy machine must cause neither an election nor a disk alert, because the test counts both.
CONFIG = {
    "syncLimit": 120,
    "initLimit": 120,
    "maxSessionTimeout": SESSION_MS,
    "fsync.warningthresholdms": 600_000,
    "snapCount": 100,
    "zoo.backup.interval": "1s",
    "zoo.scrub.interval": "5s",
}
# These depend on the machine that runs the test. They keep their minutes of `for`; all others fire at once.
MACHINE_ALERTS = ("ZooSlowRequests", "ZooDiskSpaceLow", "ZooMemoryHigh")
VARIABLES = {"$job": "zoo", "$namespace": ".*", "$instance": ".*", "$__rate_interval": "5m"}
DATA = bytes(100)
STAT_BYTES = 68
EPHEMERAL = 1


def printed(*arguments):
    return zoo_server("generate", *arguments, check=True).stdout


class Prometheus:
    def __init__(self, ensemble, rules, is_native):
        self.name, self.is_native = "native" if is_native else "classic", is_native
        folder = os.path.join(ensemble.folder, self.name)
        os.mkdir(folder)
        # The rules and the dashboard must work with and without Kubernetes's label.
        labels = {"namespace": "test"} if is_native else {}
        targets = [
            {"targets": [f"127.0.0.1:{member.keys['metricsProvider.httpPort']}"], "labels": labels | {"instance": str(identity)}}
            for identity, member in ensemble.members.items()
        ]
        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [rules],
            "scrape_configs": [
                {"job_name": "zoo", "static_configs": targets},
                # No alert may mistake a dead target of another kind for ours.
                {"job_name": "other", "static_configs": [{"targets": [f"127.0.0.1:{free_port()}"]}]},
            ],
        }
        with open(os.path.join(folder, "prometheus.yml"), "w") as file:
            json.dump(config, file)
        self.address, self.log = f"127.0.0.1:{free_port()}", os.path.join(folder, "log.txt")
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(
                [
                    os.path.join(PROGRAMS, "prometheus"),
                    "--config.file=prometheus.yml",
                    "--storage.tsdb.path=data",
                    f"--web.listen-address={self.address}",
                    *(["--enable-feature=native-histograms"] if is_native else []),
                ],
                cwd=folder,
                stdout=log,
                stderr=log,
                preexec_fn=die_with_parent,
            )

    def close(self):
        self.process.kill()
        self.process.wait()

    def api(self, path, **parameters):
        url = f"http://{self.address}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=WAIT_SECONDS_MAX) as response:
                return json.load(response)["data"]
        except urllib.error.HTTPError as error:
            assert error.code == 503, f"{parameters}: {error.read().decode()}"
            raise

    def values(self, query):
        """The values of all series, without NaN."""
        for variable, value in VARIABLES.items():
            query = query.replace(variable, value)
        return [value for series in self.api("query", query=query)["result"] if not math.isnan(value := float(series["value"][1]))]

    def rules(self):
        return [rule for group in self.api("rules")["groups"] for rule in group["rules"]]

    def wait(self, what, problems):
        """Waits until `problems()` returns nothing."""
        found = []

        def is_fine():
            assert self.process.poll() is None, Path(self.log).read_text()[-1500:]
            try:
                found[:] = problems()
            except urllib.error.URLError as error:
                found[:] = [f"Prometheus is not ready: {error}"]
            return not found

        wait_for(lambda: "\n".join([f"{self.name}: {what}:", *found, Path(self.log).read_text()[-1500:]]), is_fine, WAIT_SECONDS_MAX, 0.25)

    def wait_values(self, what, expected):
        """Waits until each query has had one series with its value. A value can also be a condition."""
        left = dict(expected)

        def problems():
            found = []
            for query, due in list(left.items()):
                values = self.values(query)
                if len(values) == 1 and (due(values[0]) if callable(due) else values[0] == due):
                    del left[query]
                else:
                    found.append(f"{query} is {values}, expected {due}")
            return found

        self.wait(what, problems)

    def wait_data(self, what, queries):
        self.wait_values(what, {f"count(({query}) >= 0)": positive for query in queries})

    def wait_alerts(self, what, expected):
        """Waits until exactly these alerts fire, as (name, instance), in evaluations that begin after this call."""
        earlier = {rule["name"]: rule["lastEvaluation"] for rule in self.rules()}

        def problems():
            rules = self.rules()
            alerts = [alert for rule in rules for alert in rule.get("alerts", ())]
            for text in (text for alert in alerts for text in alert["annotations"].values()):
                assert not re.search(r"<no value>|<error|\{\{|  ", text), text
            firing = {(alert["labels"]["alertname"], alert["labels"].get("instance")) for alert in alerts if alert["state"] == "firing"}
            late = [
                f"{rule['name']} was not evaluated: {rule.get('lastError')}"
                for rule in rules
                if rule["health"] != "ok" or rule["lastEvaluation"] == earlier[rule["name"]]
            ]
            return late + ([] if firing == expected else [f"firing: {firing}, expected: {expected}"])

        self.wait(what, problems)


def positive(value):
    return value > 0


class Load:
    """One client on each member. Each round has four reads that set watches, and three writes that fire them."""

    def __init__(self, ensemble):
        self.clients = {identity: self.connect(member) for identity, member in ensemble.members.items()}
        self.rounds, self.stop = dict.fromkeys(ensemble.ids, 0), threading.Event()
        self.fixed = [
            ("/app", b""),
            *((f"/app/{identity}", b"") for identity in ensemble.ids),
            ("/zookeeper/quota/app", b""),
            ("/zookeeper/quota/app/zookeeper_limits", b"count=100,bytes=100000"),
            ("/zookeeper/quota/app/zookeeper_stats", b"count=4,bytes=0"),
        ]
        assert all(self.clients[1].create(path, data)[0] == OK for path, data in self.fixed)
        assert all(client.sync() == OK for client in self.clients.values())

    @staticmethod
    def connect(member, **options):
        return Client(member, **{"timeout_ms": SESSION_MS} | options, connect_seconds=WAIT_SECONDS_MAX, answer_seconds=WAIT_SECONDS_MAX)

    def run(self):
        while not self.stop.wait(0.05):
            for identity, client in self.clients.items():
                parent, path = f"/app/{identity}", f"/app/{identity}/n"
                for op, body in [
                    (Op.GET_CHILDREN, path_watch(parent, True)),
                    (Op.EXISTS, path_watch(path, True)),
                    (Op.CREATE, create_body(path, DATA, OPEN, 0)),
                    (Op.GET_DATA, path_watch(path, True)),
                    (Op.SET_DATA, set_data_body(path, DATA, -1)),
                    (Op.GET_DATA, path_watch(path, True)),
                    (Op.DELETE, path_version(path, -1)),
                ]:
                    assert client.ask(op, body)[1] == (NO_NODE if op == Op.EXISTS else OK)
                self.rounds[identity] += 1

    def finish(self, follower):
        """Leaves one ephemeral znode and one watch per client. A session on `follower` reconnects, and another expires."""
        for identity, client in self.clients.items():
            assert client.create(f"/app/{identity}/e", flags=EPHEMERAL)[0] == OK
            assert client.ask(Op.EXISTS, path_watch("/none", True))[1] == NO_NODE
        self.clients[follower.identity].drop()
        follower.ensemble.wait("the server has noticed", lambda: follower.figures().get("zk_connection_drop_count") == "1")
        self.clients[follower.identity] = self.connect(follower, **self.clients[follower.identity].ticket())
        assert self.clients[follower.identity].ask(Op.EXISTS, path_watch("/none", True))[1] == NO_NODE
        self.connect(follower, timeout_ms=2000).drop()


def expected_values(load, leader, follower):
    """The names that public dashboards and alert rules use, with the values that `load` must have caused."""
    rounds, path_bytes = sum(load.rounds.values()), len("/app/1/n")
    # Besides the rounds: four new sessions, one that expires, and three ephemeral znodes.
    transactions = 3 * rounds + len(load.fixed) + 4 + 1 + 3

    def all_transactions(value):
        """A new leader begins with a transaction of its own, and a follower may get that one while it synchronizes."""
        return transactions <= value <= transactions + 2

    expected = {}
    for identity, own_rounds in load.rounds.items():
        moved, leads = int(identity == follower), identity == leader
        reads = 4 * own_rounds + 2 + moved
        updates = 3 * own_rounds + 2 + moved + (len(load.fixed) if identity == 1 else 0)
        values = {
            "znode_count": 5 + len(load.fixed) + 3,
            "ephemerals_count": 3,
            "watch_count": 1,
            "global_sessions": 3,
            "num_alive_connections": 1,
            "outstanding_requests": 0,
            "quorum_size": 3,
            "readlatency_count": reads,
            "updatelatency_count": updates,
            # The test's own four-letter commands are packets, too.
            "packets_received": lambda value, least=reads + updates: least <= value <= least + 10_000,
            "packets_sent": lambda value, least=reads + updates + 4 * own_rounds: least <= value <= least + 10_000,
            "bytes_received_count": lambda value, writes=2 * own_rounds: value >= writes * len(DATA),
            "max_client_response_size": 16 + 4 + len(DATA) + STAT_BYTES,
            "min_client_response_size": 16,
            "connection_request_count": 1 + 2 * moved,
            "connection_revalidate_count": moved,
            # On a busy machine, the short session can expire before its client drops it.
            "connection_drop_count": lambda value, least=moved: least <= value <= 2 * least,
            "revalidate_count": int(leads),
            "stale_sessions_expired": int(leads),
            **dict.fromkeys(
                [
                    "zoo_transactions_total",
                    "zoo_zxid % 2^32",
                    "sync_processor_request_queued",
                    "propagation_latency_count",
                    "proposal_ack_creation_latency_count",
                ],
                all_transactions,
            ),
            **dict.fromkeys(["commit_count", "proposal_count", "quorum_ack_latency_count"], all_transactions if leads else 0),
            **dict.fromkeys(
                ["learner_commit_received_count", "commit_propagation_latency_count", "proposal_latency_count"],
                0 if leads else all_transactions,
            ),
            "fsynctime_count": lambda value: 0 < value <= transactions + 2,
            "dbinittime_count": 1,
            "startup_snap_load_time_count": 1,
            "zoo_leader_id": leader,
            "zoo_server_id": identity,
            **{f"node_{event}_watch_count_sum": own_rounds for event in ("created", "changed", "deleted", "children")},
            **dict.fromkeys(
                [
                    "local_sessions",
                    "connection_rejected",
                    "digest_mismatches_count",
                    "ensemble_auth_fail",
                    "outstanding_tls_handshake",
                    "response_packet_cache_hits",
                    "sessionless_connections_expired",
                    "unrecoverable_error_count",
                ],
                0,
            ),
            **dict.fromkeys(
                [
                    "avg_latency",
                    "fsynctime",
                    "fsynctime_sum",
                    "snapshottime_sum",
                    "readlatency_sum",
                    "updatelatency_sum",
                    "uptime",
                    "approximate_data_size",
                    "open_file_descriptor_count",
                    "max_file_descriptor_count",
                    "process_open_fds",
                    "looking_count",
                    "election_time",
                    "election_time_count",
                    "election_time_sum",
                    "dbinittime",
                    "last_client_response_size",
                ],
                positive,
            ),
        }
        if leads:
            values |= {
                "learners": 2,
                "synced_followers": 2,
                "synced_observers": 0,
                "synced_non_voting_followers": 0,
                "pending_syncs": 0,
                **dict.fromkeys(["leader_uptime", "last_proposal_size", "min_proposal_size", "quorum_ack_latency_sum"], positive),
                "max_proposal_size": lambda value: value > len(DATA),
            }
        else:
            values["follower_sync_time_sum"] = positive
        own = f'instance="{identity}"'
        expected |= {re.sub(r"^\w+", rf"\g<0>{{{own}}}", query): value for query, value in values.items()}
        read_bytes = len("/app/1") + STAT_BYTES + 2 * (path_bytes + len(DATA) + STAT_BYTES)
        expected[f'read_per_namespace_sum{{{own}, key="app"}}'] = own_rounds * read_bytes
        written = rounds * (3 * path_bytes + 2 * len(DATA)) + len("/app") + 3 * len("/app/1") + 3 * path_bytes
        expected[f'write_per_namespace_sum{{{own}, key="app"}}'] = written
    return expected | {
        "count(min_latency <= avg_latency < max_latency + 1)": 3,
        "sum(diff_count + snap_count) >= bool 2": 1,
        'sum(zoo_requests_total{operation="getData"})': 2 * rounds,
        "sum(zoo_learner_lag_transactions)": 0,
    }


def check_histograms(prometheus, ensemble, load):
    """Prometheus stores one form only, adds it up over the servers, and finds the quantile that `mntr` reports."""
    name, selector = "zoo_request_duration_seconds", '{operation="setData"}'
    count = f"histogram_count(sum({name}{selector}))" if prometheus.is_native else f"max(sum by (le) ({name}_bucket{selector}))"
    prometheus.wait_values("the count over all servers", {count: sum(load.rounds.values())})
    stored, absent = (name, name + "_bucket") if prometheus.is_native else (name + "_bucket", name)
    assert not prometheus.api("query", query=absent)["result"]
    bucket_width = 1.11 if prometheus.is_native else 2.55
    for identity, member in ensemble.members.items():
        exact = min(int(member.figures()["zk_op_setData_latency_p50"]) / 1e6, 10)
        query = f'clamp_max(histogram_quantile(0.5, {stored}{{operation="setData", instance="{identity}"}}), 10)'
        prometheus.wait_values(f"the median is {exact}", {query: lambda value: 1 / bucket_width < value / exact < bucket_width})


def check_files(ensemble, rules_text):
    """Lints the rules and our own metrics. Returns a rule file without the waiting times."""
    path = os.path.join(ensemble.folder, "alerts.yml")
    with open(path, "w") as file:
        file.write(rules_text)
    promtool("check", "rules", "--lint-fatal", path)
    lines = request(ensemble[1]).body.decode().splitlines(keepends=True)
    promtool("check", "metrics", text="".join(line for line in lines if re.match(r"(# \w+ )?(zoo|process)_", line)))
    with open(path, "w") as file:
        for rule in re.split(r"(?=- alert: )", rules_text):
            file.write(rule if rule.split()[2] in MACHINE_ALERTS else re.sub(r"\n +for: \w+", "", rule))
    return path


def check_failures(ensemble, servers, leader, follower):
    def expect(what, alerts):
        for prometheus in servers:
            prometheus.wait_alerts(what, alerts)
        print(f"{what}: {sorted(alerts, key=str) or 'no alert'}")

    def down(*ids):
        return {("ZooVoterMissing", None), *((alert, str(each)) for each in ids for alert in ("ZooServerDown", "ZooServerUnavailable"))}

    (survivor,) = set(ensemble.ids) - {leader, follower}
    expect("healthy", set())
    ensemble.kill(follower)
    expect("one member is down", down(follower))
    ensemble.kill(leader)
    outage = {("ZooNoLeader", None), ("ZooEnsembleUnavailable", None)}
    expect("the quorum is lost", down(follower, leader) | outage | {("ZooServerUnavailable", str(survivor))})
    ensemble.kill(survivor)
    expect("all members are down", down(*ensemble.ids) | outage)
    ensemble.start(ensemble.ids, WAIT_SECONDS_MAX)
    expect("recovered", set())


@pytest.mark.prometheus
def test_dashboard_and_alerts(new_ensemble, cleanup):
    dashboard = json.loads(printed("dashboard"))
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
    choices = [
        re.fullmatch(r"label_values\((.*), \w+\)", variable["query"])[1]
        for variable in dashboard["templating"]["list"]
        if variable["type"] == "query"
    ]
    ensemble = new_ensemble(config=CONFIG)
    for member in ensemble.members.values():
        member.keys.update(metrics_keys() | {"zoo.backup.store": os.path.join(ensemble.folder, "archive")})
    leader = ensemble.start(seconds_max=WAIT_SECONDS_MAX)
    follower = leader % 3 + 1
    load = Load(ensemble)
    rules = check_files(ensemble, printed("alerts"))
    servers = [cleanup.enter_context(contextlib.closing(Prometheus(ensemble, rules, is_native))) for is_native in (False, True)]

    with ThreadPoolExecutor() as pool:
        running = pool.submit(load.run)
        try:
            for prometheus in servers:
                prometheus.wait_values("the first scrapes", {'count(rate(zoo_requests_total{operation="delete"}[5m]))': 3})
                prometheus.wait_data("dashboard queries without data", queries + choices)
                # A rule with a misspelled name would be silent, so each one must have data without its limit.
                queries_of_rules = (re.sub(r" offset \w+", "", rule["query"]) for rule in prometheus.rules())
                limited = [re.fullmatch(r"(.*) (?:[<>]|==) [\d.]+", query, re.DOTALL) for query in queries_of_rules]
                prometheus.wait_data("rules without data", [match[1] for match in limited if match])
        finally:
            load.stop.set()
            running.result()
    print(f"{len(queries)} dashboard queries return data")

    load.finish(ensemble[follower])
    expected = expected_values(load, leader, follower)
    for prometheus in servers:
        prometheus.wait_values(
            "the end of the load", {"count(ephemerals_count == 3 and global_sessions == 3)": 3, "sum(stale_sessions_expired)": 1}
        )
        prometheus.wait_values("values that differ from the load's", expected)
        check_histograms(prometheus, ensemble, load)
    print(f"{len(expected)} values match the load of {7 * sum(load.rounds.values())} requests")

    check_failures(ensemble, servers, leader, follower)
    for prometheus in servers:
        prometheus.wait_data("the mark for a new leader", [mark["expr"] for mark in dashboard["annotations"]["list"]])
