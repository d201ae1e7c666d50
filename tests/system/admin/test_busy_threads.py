"""The busy time of each thread, in the metrics and in `top`."""

import json
import os

import pytest

from tests.system.admin.exposition import metrics_keys, scrape
from tests.system.lib.bench import bench
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import thread_keys
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_address

pytestmark = pytest.mark.system

BUSY = "zoo_thread_busy_seconds_total"
CORE = min(os.sched_getaffinity(0))
LAYOUTS = {
    "joined": ({"zoo.shards": 1, "zoo.shard.cores": CORE, "zoo.replica.core": CORE, "zoo.log.core": CORE}, {"log", "replica+shard-0"}),
    "apart": (thread_keys(2), {"log", "replica", "shard-0", "shard-1"}),
}


def busy_seconds(server):
    metrics = scrape(server)
    return {thread: metrics.value(BUSY, thread=thread) for thread in metrics.label_values(BUSY, "thread")}


@pytest.mark.two_cores
@pytest.mark.parametrize("layout", LAYOUTS)
def test_each_thread_reports_its_work(start_server, layout):
    keys, threads = LAYOUTS[layout]
    server = start_server(metrics_keys() | keys)
    wait_for("each thread has measured itself", lambda: busy_seconds(server).keys() == threads)
    before = busy_seconds(server)
    bench([server], "set", "--connections", 4, "--outstanding", 8, "--warm-up", "0s", "--duration", "1s")
    wait_for("each thread has worked", lambda: all(busy_seconds(server)[thread] > before[thread] for thread in threads))
    # The process's time is counted in ticks of 10 ms, in user and in system mode.
    assert sum(busy_seconds(server).values()) <= server.cpu_seconds() + 0.02

    done = zoo_server("top", "--server", admin_address(server), "--json", "--last", "1m", "--timeout", "30s")
    shares = {entry["thread"]: entry["busy"] for entry in json.loads(done.stdout)["threads"]}
    assert shares.keys() == threads and all(0 < share <= 1 for share in shares.values()), shares
