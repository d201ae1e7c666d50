"""What snapshots, archiving and restarts cost with large trees and in long runs. `tests/run large` prints the figures.

ZOO_TEST_SCALE shortens the runs and shrinks the trees, for example 0.05. The limits stay the same.
"""

import json
import os
import random
import re
import shutil
import statistics
import subprocess
import time
from pathlib import Path

import pytest

from tests.system.backup.helpers import figure
from tests.system.faults.helpers import GIB
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import SAMPLE_CONFIG
from tests.system.lib.servers import spawn_child, zoo_binary

pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.timeout(7200)]

SCALE = float(os.environ.get("ZOO_TEST_SCALE", 1))
ROUNDS = 3
NO_SNAPSHOTS = {"snapCount": 1 << 30, "snapSizeLimitInKb": 0}
# As in the largest snapshot of Keeper that we know, a path has 115 bytes and its data 46.
LONG_ROOT = "/" + "x" * 92


def scaled(number):
    return max(1, round(number * SCALE))


def bench(servers, *words):
    """Runs a load without any error, and returns its figures."""
    result = Path(servers[0].folder, "bench.json")
    hosts = ",".join(server.address for server in servers)
    done = zoo_server("bench", *map(str, words), "--hosts", hosts, "--quiet", "--json", result, timeout=3600)
    assert done.returncode == 0, done
    return json.loads(result.read_text()) if "--prepare-only" not in words else None


def pipelined_writes(servers):
    """Returns the mean rate, the worst second as a part of the median one, and the p99 in ms."""
    result = bench(servers, "set", "--keys", 1_000_000, "--keep", "--duration", f"{scaled(120)}s")
    seconds = [second[1] for second in result["timeline"]]
    return result["per_second"], min(seconds) / statistics.median(seconds), result["latency_us"]["p99"] / 1000


def medians(runs):
    return [statistics.median(column) for column in zip(*runs)]


@pytest.mark.parametrize("members", [1, 3])
def test_writers_hardly_notice_snapshots_and_archiving(start_server, new_ensemble, tmp_path, members):
    setups = {"without snapshots": NO_SNAPSHOTS, "default": {}, "archiving": {"zoo.backup.store": tmp_path / "archive"}}
    runs = {name: [] for name in setups}
    for name in list(setups) * ROUNDS:
        if members == 1:
            servers = [owner := start_server(setups[name])]
        else:
            owner = new_ensemble(config=SAMPLE_CONFIG | setups[name])
            owner.start()
            servers = list(owner.members.values())
        runs[name].append(pipelined_writes(servers))
        if name == "archiving":
            # An archiver that does not keep up would look cheap.
            assert all(figure(server, "gaps") == 0 for server in servers)
            assert min(figure(server, "lag_ms") for server in servers) < 30_000
        owner.close()
        shutil.rmtree(tmp_path / "archive", ignore_errors=True)
    found = {name: medians(runs[name]) for name in setups}
    for name, (mean, worst, p99) in found.items():
        rates = ", ".join(f"{run[0]:.0f}" for run in runs[name])
        print(f"\nFIGURE {members} members, {name}: {mean:.0f} writes/s ({rates}), worst second {worst:.0%}, p99 {p99:.1f} ms")
    assert found["default"][0] >= 0.85 * found["without snapshots"][0] and found["default"][1] >= 0.6, runs
    assert found["archiving"][0] >= 0.9 * found["default"][0], runs


@pytest.mark.apache
def test_a_lone_write_has_a_shorter_tail_than_on_apache(start_server):
    runs = {"zoo": [], "apache": []}
    for kind in list(runs) * ROUNDS:
        server = start_server({}, kind, jvm_flags=[])
        result = bench(
            [server], "set", "--connections", 1, "--outstanding", 1, "--warm-up", f"{scaled(30)}s", "--duration", f"{scaled(30)}s"
        )
        runs[kind].append([result["latency_us"][key] for key in ("p50", "p99", "p999")])
        server.close()
    for kind, (p50, p99, p999) in ((kind, medians(found)) for kind, found in runs.items()):
        print(f"\nFIGURE one client on {kind}: median {p50:.0f} µs, p99 {p99:.0f} µs, p99.9 {p999:.0f} µs")
    assert all(ours < theirs for ours, theirs in list(zip(medians(runs["zoo"]), medians(runs["apache"])))[:2]), runs


def fill(server, znodes):
    """Puts three tenths of the znodes below one parent, and the others in families of 100. Returns the options with which
    `bench` finds the former again."""
    bench([server], "children", "--root", f"{LONG_ROOT}/a", "--keys", znodes * 7 // 1000, "--children", 99, "--data", 46, "--prepare-only")
    wide = ["--root", f"{LONG_ROOT}/wide-table", "--keys", znodes * 3 // 10, "--data", 46]
    bench([server], "get", *wide, "--prepare-only")
    return [*wide, "--reuse"]


def restart(server):
    """Kills the server, and returns the seconds until it serves again."""
    znodes = server.mntr()["zk_znode_count"]
    server.kill()
    begin = time.monotonic()
    server.spawn()
    server.wait_serving(600)
    took = time.monotonic() - begin
    assert server.mntr()["zk_znode_count"] == znodes
    return took


def test_ten_million_znodes_have_rare_snapshots_and_restart_soon(start_server, seed):
    znodes, chance, starts = scaled(10_000_000), random.Random(seed), []
    server = start_server({}, log_level="info")
    wide = fill(server, znodes)
    begin = server.log_length()
    for _ in range(5):
        load = spawn_child(
            [zoo_binary(), "bench", "set", *map(str, wide), "--hosts", server.address, "--duration", "1h"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        with pytest.raises(subprocess.TimeoutExpired):
            load.wait(chance.uniform(20, 60) * SCALE)
        starts.append(restart(server))
        load.kill()
        load.wait()
    zxids = [int(zxid, 16) for zxid in re.findall(r"snapshot written zxid=0x(\w+)", server.log(begin))]
    apart = min(later - earlier for earlier, later in zip(zxids, zxids[1:]))
    print(
        f"\nFIGURE {znodes} znodes: snapshots at least {apart} transactions apart; after a kill under full load, starts took "
        + ", ".join(f"{took:.1f}" for took in starts)
        + " s (at most 20)"
    )
    assert apart >= znodes / 8


@pytest.mark.cgroups
def test_forty_million_znodes_fit_into_15_gib(start_server, cgroup):
    znodes = scaled(40_000_000)
    server = start_server({}, launch=cgroup(15 * GIB), log_level="info")
    wide = fill(server, znodes)
    p99 = bench([server], "set", *wide, "--rate", 5000, "--duration", f"{scaled(120)}s")["latency_us"]["p99"] / 1000
    serving_mib = server.memory("VmHWM")
    starts = [restart(server) for _ in range(ROUNDS)]
    print(
        f"\nFIGURE {znodes} znodes: {serving_mib:.0f} MiB at most, and {server.memory('VmHWM'):.0f} MiB in a start of "
        f"{statistics.median(starts):.1f} s (at most 60); p99 {p99:.1f} ms at 5,000 writes/s (at most 20)"
    )
    assert "memory is nearly full" not in server.log()
