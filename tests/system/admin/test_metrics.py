"""/metrics: Apache's families in every role, both formats, the filter, quantiles, `srst` and hostile namespaces.

For the comparisons, FamilyRecorder.java lists what Apache's server registers.
"""

import contextlib
import math
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.admin.exposition import PROTOBUF, TEXT, metrics_keys, parse_protobuf, parse_text, request, scrape
from tests.system.admin.stalls import blocked_recovery
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import OPEN, Op, create_body, path_watch, set_data_body
from tests.system.lib.servers import four_letters, free_port
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import fetch

QUOTA_EXCEEDED = -125
SHORT, LONG = ("0.5",), ("0.5", "0.9", "0.99")
# What Apache's Prometheus provider makes of each registration: the type, whether there is a label `key`, the quantiles.
SHAPES = {
    "getCounter": ("counter", False, ()),
    "getCounterSet": ("counter", True, ()),
    "registerGauge": ("gauge", False, ()),
    "registerGaugeSet": ("gauge", True, ()),
    "getSummary BASIC": ("summary", False, SHORT),
    "getSummarySet BASIC": ("summary", True, SHORT),
    "getSummary ADVANCED": ("summary", False, LONG),
    "getSummarySet ADVANCED": ("summary", True, LONG),
}
# The families of Apache 3.9 that Debian's 3.8.0 lacks.
LATER = {
    "restore_time": SHAPES["getSummary BASIC"],
    **{f"{command}_{event}_count": SHAPES["getCounter"] for command in ("snapshot", "restore") for event in ("error", "rate_limited")},
}
PROCESS = {
    "process_cpu_seconds_total": "counter",
    "process_start_time_seconds": "gauge",
    "process_open_fds": "gauge",
    "process_max_fds": "gauge",
    "process_virtual_memory_bytes": "gauge",
    "process_resident_memory_bytes": "gauge",
}


def role(server):
    metrics = scrape(server, "?name[]=zoo_role")
    (present,) = (name for name in metrics.label_values("zoo_role", "role") if metrics.value("zoo_role", role=name))
    return present


@pytest.fixture
def start_metrics(start_server):
    """Starts standalone servers with both HTTP ports."""

    def start(keys=()):
        server = start_server(metrics_keys() | dict(keys))
        wait_for("the server has started", lambda: role(server) == "standalone")
        return server

    return start


def fill_keyed_families(server):
    """Gives a key to each family per namespace."""
    client = Client(server)
    for path, data in [
        ("/app", b""),
        ("/zookeeper/quota/app", b""),
        ("/zookeeper/quota/app/zookeeper_limits", b"count=-1,bytes=-1=;countHardLimit=1"),
        ("/zookeeper/quota/app/zookeeper_stats", b"count=1,bytes=0"),
    ]:
        assert client.create(path, data)[0] == OK
    assert client.create("/app/one")[0] == QUOTA_EXCEEDED
    assert client.get("/app")[0] == OK
    return client


# --- the comparison with Apache ------------------------------------------------------------------------


class Oracle:
    """Apache's servers with FamilyRecorder as their provider."""

    def __init__(self, release, folder):
        self.release = release
        self.kind = f"{release.kind}:{folder}"
        source = os.path.join(os.path.dirname(__file__), "FamilyRecorder.java")
        subprocess.run(
            [
                "javac",
                "-J-XX:TieredStopAtLevel=1",
                "-proc:none",
                "-implicit:none",
                "-nowarn",
                "-cp",
                self.release.class_path,
                "-d",
                folder,
                source,
            ],
            check=True,
        )

    @staticmethod
    def keys():
        return {"metricsProvider.className": "FamilyRecorder", "metricsProvider.httpPort": free_port()}

    @staticmethod
    def shapes(server):
        try:
            lines = four_letters(server.host, server.keys["metricsProvider.httpPort"], b"", WAIT_SECONDS_MAX).decode()
        except ConnectionRefusedError:
            return {}
        return {name: SHAPES[call] for name, call in (line.split(" ", 1) for line in lines.splitlines())}

    def compare(self, label, theirs, ours):
        """Apache registers and unregisters its gauges one by one, so this waits for the lists to match."""
        wait_for(f"our server has the role {label}", lambda: role(ours) == label)
        metrics = scrape(ours)
        found = lambda: "\n".join(differences(LATER | self.shapes(theirs), metrics))
        wait_for(lambda: f"{label} matches Apache {self.release.name}:\n{found()}", lambda: not found(), every=0.1)
        assert {name: kind for name, kind in metrics.types.items() if name.startswith("process_")} == PROCESS
        print(f"  {label}: {len(apache_names(metrics))} families match Apache {self.release.name}")
        return metrics


@pytest.fixture(scope="module")
def oracle(release, tmp_path_factory):
    return Oracle(release, tmp_path_factory.mktemp("classes"))


def apache_names(metrics):
    """Without the counters of Apache 3.10, which test_operations.py checks."""
    return {name for name in metrics.types if not name.startswith(("zoo_", "process_", "jvm_memory_", "op_count_", "ttl_node_"))}


def differences(shapes, metrics):
    names = apache_names(metrics) | (shapes.keys() & metrics.types.keys())
    found = [f"missing: {name} {shapes[name]}" for name in shapes.keys() - names]
    found += [f"unexpected: {name}" for name in names - shapes.keys()]
    for name in names & shapes.keys():
        kind, is_keyed, quantiles = shapes[name]
        expected = set()
        for labels in [(("key", key),) for key in metrics.label_values(name, "key")] if is_keyed else [()]:
            expected |= {(name, (*labels, ("quantile", quantile))) for quantile in quantiles}
            expected |= {(name + end, labels) for end in (("_count", "_sum") if kind == "summary" else ("",))}
        actual = {sample for sample in metrics.samples if metrics.family_of[sample[0]] == name}
        if (metrics.types[name], metrics.helps[name], actual) != (kind, name, expected):
            found.append(f"{name}: expected {shapes[name]}, found {metrics.types[name]} {sorted(actual)}")
    return sorted(found)


@pytest.mark.apache
@pytest.mark.javac
def test_standalone(oracle, start_server, start_metrics):
    theirs, ours = start_server(oracle.keys(), oracle.kind), start_metrics({"enforceQuota": "true"})
    fill_keyed_families(ours)
    oracle.compare("standalone", theirs, ours)


@pytest.mark.apache
@pytest.mark.javac
@pytest.mark.full
def test_ensemble(oracle, new_ensemble):
    theirs = new_ensemble([oracle.kind] * 3, observers={3})
    ours = new_ensemble(observers={3}, config={"enforceQuota": "true"})
    for identity in ours.ids:
        theirs[identity].keys.update(oracle.keys())
        ours[identity].keys.update(metrics_keys())
    theirs.spawn()
    our_leader = ours.start()
    fill_keyed_families(ours[our_leader]).end()
    theirs.wait("all serve", lambda: None not in theirs.modes().values())
    their_leader = theirs.wait_leader()
    leader = oracle.compare("leader", theirs[their_leader], ours[our_leader])
    # This leader has no credentials that expire, nears no limit and waits for nobody. Apache has none of these families.
    empty = {f"zoo_{what}_expiry_timestamp_seconds" for what in ("certificate", "revocation_list", "ticket")}
    empty |= {"zoo_nearly_full_ratio", "zoo_wait_info", "zoo_waits_for"}
    assert set(leader.family_of.values()) == set(leader.types) - empty, "the comparison must see the labels of every family"
    assert len(apache_names(leader)) == 160
    oracle.compare("follower", theirs[3 - their_leader], ours[3 - our_leader])
    oracle.compare("observer", theirs[3], ours[3])

    assert leader.label_values("zoo_learner_synced", "learner") == {str(3 - our_leader), "3"}
    assert leader.label_values("zoo_learner_lag_transactions", "learner") == {str(3 - our_leader)}
    follower = ours[3 - our_leader]
    assert scrape(follower).value("zoo_leader_id") == our_leader
    theirs.kill(their_leader, 3)
    ours.kill(our_leader, 3)
    looking = oracle.compare("looking", theirs[3 - their_leader], follower)
    assert (looking.value("zoo_serving"), looking.value("zoo_voters")) == (0, 2) and "zoo_leader_id" not in looking.types
    assert looking.value("looking_count") >= 2 and looking.value("fsynctime_count") > 0


# --- tests without Apache ------------------------------------------------------------------------------


def test_protocol(start_metrics):
    """Methods, ports, the filter and the two formats."""
    server = start_metrics()
    fill = Client(server)
    fill.create("/app"), fill.get("/app"), fill.end()
    whole = scrape(server)
    assert parse_text(fetch(server, "/metrics").body.decode()).types == whole.types
    assert parse_text(request(server, method="POST").body.decode()).types == whole.types
    head = request(server, method="HEAD")
    assert (head.status, head.headers["Content-Type"], head.body) == (200, TEXT, b"")
    assert (request(server, method="PUT").status, request(server, "/more").status) == (405, 404)
    assert request(server, headers={"Accept": "application/openmetrics-text"}).headers["Content-Type"] == TEXT

    some = scrape(server, "?name[]=znode_count&name%5B%5D=readlatency_sum&name[]=fsynctime&name[]=nosuch&other=uptime")
    assert set(some.types) == {"znode_count", "readlatency", "fsynctime"}
    assert set(some.family_of) == {"znode_count", "readlatency_sum", "fsynctime"}
    assert not scrape(server, "?name[]=nosuch").types

    changing = re.compile("process_.*|zoo_disk_available_bytes|uptime|open_file_descriptor_count|zoo_slow_syncs_total")

    def values(metrics):
        return {sample: bool(changing.fullmatch(sample[0])) or repr(float(value)) for sample, value in metrics.samples.items()}

    def both_formats():
        before, response, after = scrape(server), request(server, headers={"Accept": PROTOBUF}), scrape(server)
        return values(before) == values(after) and (response, after)

    response, text = wait_for("the server is at rest", both_formats)
    assert response.headers["Content-Type"] == PROTOBUF
    binary = parse_protobuf(response.body)
    assert binary.types == {name: text.types[name] for name in text.family_of.values()}
    assert values(binary) == values(text)

    disk = os.statvfs(server.data_folder)
    assert text.value("zoo_disk_size_bytes", directory="log") == disk.f_blocks * disk.f_frsize
    assert abs(text.value("process_open_fds") - len(os.listdir(f"/proc/{server.pid}/fd"))) <= 8
    assert os.path.getmtime(server.config_file) - 1 <= text.value("process_start_time_seconds") <= time.time()
    server = start_metrics({"metricsProvider.exportJvmInfo": "false"})
    assert set(scrape(server).types) == {name for name in whole.types if not name.startswith(("process_", "jvm_memory_"))}


def test_quantiles(start_metrics):
    """Quantiles are measured values, and NaN without any."""
    server = start_metrics()
    assert math.isnan(scrape(server).value("updatelatency", quantile="0.99"))
    client = Client(server)
    # The median differs from the mean, the minimum and the maximum.
    client.create("/sizes")
    for size in [10] * 3 + [1000] * 5 + [100_000] * 3:
        client.set("/sizes", bytes(size))
        client.get("/sizes")
    metrics = scrape(server)
    for name, median in [("write_per_namespace", 1000 + 6), ("read_per_namespace", 1000 + 6 + 68)]:
        assert abs(metrics.value(name, key="sizes", quantile="0.5") / median - 1) < 0.04, name
    assert metrics.value("sync_processor_batch_size", quantile="0.5") == 1
    assert math.isnan(metrics.value("node_deleted_watch_count", quantile="0.5"))
    mntr = server.mntr()
    median_us = metrics.value("fsynctime", quantile="0.5") * 1000
    assert math.isclose(median_us, int(mntr["zk_stage_sync_p50"]), rel_tol=0.05, abs_tol=1), median_us
    low, middle, high = (metrics.value("updatelatency", quantile=quantile) for quantile in LONG)
    assert 0 < low <= middle <= high <= int(mntr["zk_max_updatelatency"]) + 1


def test_reset(start_metrics):
    """`srst` resets `mntr` and Apache's gauges, but no counter. This also holds for scrapes during a reset."""
    rounds, size = 15, 40
    server = start_metrics({"zoo.shards": 2, "enforceQuota": "true"})
    clients = [fill_keyed_families(server), Client(server)]

    def work(client):
        for _ in range(rounds):
            client.ask_all(Op.SET_DATA, [set_data_body("/app", b"x", -1)] * size)
            client.ask_all(Op.GET_DATA, [path_watch("/app", False)] * size)
            assert server.four_letters("srst") == "Server stats reset.\n"

    first = last = scrape(server)
    with ThreadPoolExecutor() as pool:
        workers, is_done = [pool.submit(work, client) for client in clients], False
        while not is_done:
            is_done = all(worker.done() for worker in workers)
            before, last = last.counters(), scrape(server)
            fallen = {sample: (value, last.samples.get(sample)) for sample, value in before.items() if last.samples.get(sample, -1) < value}
            assert not fallen, fallen
        [worker.result() for worker in workers]
    for name, labels in [
        ("updatelatency_count", {}),
        ("readlatency_count", {}),
        ("sync_processor_request_queued", {}),
        ("sync_processor_batch_size_sum", {}),
        ("propagation_latency_count", {}),
        ("outstanding_changes_queued", {}),
        ("prep_processor_queue_size_sum", {}),
        ("read_per_namespace_count", {"key": "app"}),
        ("write_per_namespace_count", {"key": "app"}),
        ("zoo_requests_total", {"operation": "getData"}),
    ]:
        assert last.value(name, **labels) - first.value(name, **labels) == 2 * rounds * size, name
    assert last.value("quota_exceeded_error_per_namespace", key="app") == 1
    assert last.value("dbinittime_count") == 1 and last.value("fsynctime", quantile="0.5") > 0
    assert last.value("packets_received") < size
    assert server.mntr()["zk_cnt_updatelatency"] == "0"


def test_namespaces(start_metrics):
    """Clients choose the keys. They can neither break the format nor add series without limit, even with `srst`."""
    server = start_metrics()
    client, created = Client(server), 0
    for batch in range(2):
        names = ['a"b', "a\\b", "é", "x" * 1000, 'k",} 1', *map(str, range(300))]
        answers = client.ask_all(Op.CREATE, [create_body(f"/{batch}{name}", b"", OPEN, 0) for name in names])
        created += sum(error == OK for _, error, _ in answers)
        metrics = scrape(server)
        keys = metrics.label_values("write_per_namespace", "key")
        assert len(keys) == 257 and all(re.fullmatch(r"0\d+|_other", key) for key in keys), keys
        assert sum(metrics.value("write_per_namespace_count", key=key) for key in keys) == created == 305 * (batch + 1)
        server.four_letters("srst")


def test_starting(start_metrics):
    """A server that is loading its data has the families of a server without a role."""
    server = start_metrics()
    serving = scrape(server)
    with blocked_recovery(server):
        server.spawn()

        def answer():
            with contextlib.suppress(ConnectionRefusedError):
                return scrape(server)

        metrics = wait_for("the port is open", answer)
        assert (role(server), metrics.value("zoo_serving"), metrics.value("commit_count")) == ("starting", 0, 0)
        gauges = {name for name in apache_names(serving) if serving.types[name] == "gauge"} - {"outstanding_tls_handshake"}
        assert apache_names(metrics) == apache_names(serving) - gauges and PROCESS.keys() <= metrics.types.keys()
