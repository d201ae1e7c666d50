"""Alert rules that were written for Apache's server fire while ours refuses writes, and end afterwards."""

import contextlib
import os

import pytest

from tests.system.admin.exposition import metrics_keys, scrape
from tests.system.admin.test_prometheus import Prometheus, printed
from tests.system.lib.client import OK, SYSTEM_ERROR, Client
from tests.system.lib.disks import SMALL_SEGMENTS, Promises, fill, give_room
from tests.system.lib.servers import four_letters
from tests.system.lib.wait import wait_for

QUOTA = 4 << 20
ERRORS = "unrecoverable_error_count"


def fill_memory(client):
    assert [client.create(f"/{number}", bytes(900_000)).err for number in range(6)] == [OK] * 5 + [SYSTEM_ERROR]


def heap(server, measure):
    metrics = scrape(server)
    (value,) = {metrics.value(name, area="heap") for name in (f"jvm_memory_bytes_{measure}", f"jvm_memory_{measure}_bytes")}
    return value


def wait_down(server, state):
    wait_for(f"`up` names {state}", lambda: scrape(server).label_values("up", "zoo_state") == {state})
    metrics = scrape(server)
    assert metrics.value("up", zoo_state=state) == 0 and metrics.value(ERRORS) > 0
    assert metrics.value("zoo_health_level") == 2
    assert [four_letters(server.host, server.port, word) for word in (b"ruok", b"isro")] == [b"imok", b"rw"]
    wait_for("the errors go on growing", lambda: int(server.mntr()[f"zk_{ERRORS}"]) > metrics.value(ERRORS))


def wait_up(server):
    wait_for("`up` is gone", lambda: "up" not in scrape(server).types)


def test_full_memory(start_server):
    server = start_server(metrics_keys() | {"zoo.memory.quota": "4m"})
    wait_for("the heap is known", lambda: "jvm_memory_bytes_max" in scrape(server).types and heap(server, "max") == QUOTA)
    assert 0 < heap(server, "used") < QUOTA / 10 and scrape(server).value(ERRORS) == 0 and "up" not in scrape(server).types
    fill_memory(client := Client(server))
    wait_down(server, "memory_full")
    assert heap(server, "used") >= heap(server, "max") == QUOTA
    assert client.delete("/0") == client.delete("/1") == OK
    wait_up(server)
    assert heap(server, "used") < 0.8 * QUOTA


@pytest.mark.mounts
def test_full_disk(mount, start_server):
    disk = mount("tmpfs", 96)
    server = start_server(metrics_keys() | SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    client = Client(server)
    fill(disk)
    Promises().write_until_refused(client, 500_000)
    wait_down(server, "disk_full")
    give_room(disk)
    wait_up(server)


@pytest.mark.prometheus
def test_prometheus_fires_the_old_rules(new_ensemble, cleanup):
    """It keeps our `up` beside its own, and our rules do not take the server for down."""
    ensemble = new_ensemble(["zoo"], config=metrics_keys() | {"zoo.memory.quota": "4m", "standaloneEnabled": "false"})
    ensemble.start()
    rules = os.path.join(ensemble.folder, "alerts.yml")
    with open(rules, "w") as file:
        file.write(printed("alerts"))
    prometheus = cleanup.enter_context(contextlib.closing(Prometheus(ensemble, rules, is_native=False)))
    old = ['up{job="zoo"} == 0', 'jvm_memory_bytes_used / jvm_memory_bytes_max{area="heap"} > 0.8']
    writable = "count(zoo_health_level < 2) or vector(0)"

    def expect(count, more):
        prometheus.wait_values("the old rules", {f"count({rule}) or vector(0)": count for rule in old} | more)

    expect(0, {"zoo:server:level < bool 2": 1})
    fill_memory(client := Client(ensemble[1]))
    expect(1, {f"increase({ERRORS}[1m]) > bool 0": 1, "sum(zoo:server:level)": 2, 'sum(up{job="zoo"})': 1})
    expect(1, {'count(ALERTS{alertname="ZooWritesRefused"})': 1, 'absent(ALERTS{alertname="ZooServerDown"})': 1})
    expect(1, {writable: 0})
    assert client.delete("/0") == client.delete("/1") == OK
    expect(0, {writable: 1})
