"""What archiving and restoring cost. `tests/run backup` and `tests/run backup-faults` print them.

ZOO_TEST_SCALE shortens the runs and shrinks the data, for example 0.05. The limits stay the same.
"""

import json
import os
import shutil
import statistics
import subprocess
import threading
import time
from pathlib import Path

import pytest

from tests.system.backup.helpers import backup, figure, log_bytes, spans, wait_archived
from tests.system.lib.client import Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for

pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.timeout(7200)]

SCALE = float(os.environ.get("ZOO_TEST_SCALE", 1))
MIB = 1 << 20


def scaled(number):
    return max(1, round(number * SCALE))


def bench(server, *words, seconds):
    """Runs a load without any error, and returns its figures."""
    result = Path(server.folder, "bench.json")
    done = zoo_server(
        "bench",
        *map(str, words),
        "--hosts",
        server.address,
        "--duration",
        f"{seconds}s",
        "--quiet",
        "--json",
        result,
        timeout=seconds + 600,
    )
    assert done.returncode == 0, done
    return json.loads(result.read_text())


def fill(server, znodes):
    done = zoo_server("bench", "get", "--hosts", server.address, "--keys", str(znodes), "--prepare-only", timeout=3600)
    assert done.returncode == 0, done


def test_archiving_costs_at_most_5_percent_of_the_throughput(start_server, tmp_path):
    rates = {False: [], True: []}
    for is_archiving in [False, True, True, False] * scaled(3):
        server = start_server({"zoo.backup.store": tmp_path / "archive"} if is_archiving else {})
        rates[is_archiving].append(bench(server, "set", seconds=max(scaled(40), 20))["per_second"])
        if is_archiving:
            # An archiver that does not keep up would look cheap.
            assert figure(server, "gaps") == 0 and figure(server, "lag_ms") < 25_000
        server.close()
        shutil.rmtree(tmp_path / "archive", ignore_errors=True)
    without, with_ = (statistics.median(rates[key]) for key in (False, True))
    print(f"\nFIGURE {with_:.0f} writes/s with archiving, {without:.0f} without: costs {1 - with_ / without:.1%} (at most 5 %)")
    assert with_ >= 0.95 * without, rates


def test_a_restore_costs_little_more_than_a_start(start_server, new_server, tmp_path):
    count = scaled(1_000_000)
    server = start_server({"snapCount": 1 << 30, "snapSizeLimitInKb": 0}, log_level="info")
    fill(server, count)
    # One snapshot with all znodes, and then only log.
    server.stop()
    server.keys["snapCount"] = 2
    server.start()
    with Client(server) as client:
        wait_for("a snapshot", lambda: client.set("/", b"") and "snapshot written" in server.log(), seconds_max=600, every=0.2)
    server.stop()
    server.keys["snapCount"] = 1 << 30
    server.start()
    bench(server, "set", "--keys", count, "--reuse", "--rate", count / 40, "--warm-up", "0s", seconds=40)
    server.stop()
    backup("create", server.config_file, "--to", tmp_path, timeout=3600)
    replayed = json.loads(backup("verify", tmp_path, "--json", timeout=3600).partition("\n")[0])["transactions"]
    assert replayed >= 0.95 * count

    starts, restores = [], []
    for _ in range(3):
        starts.append((server.start(), server.memory("VmHWM")))
        server.stop()
        copy, begin = new_server(), time.monotonic()
        copy.write_config()
        process = subprocess.Popen([zoo_binary(), "backup", "restore", tmp_path, copy.config_file], stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        assert process.returncode == 0
        restores.append((time.monotonic() - begin, usage.ru_maxrss / 1024))
        copy.close()
    (start_s, start_mb), (restore_s, restore_mb) = (map(statistics.median, zip(*runs)) for runs in (starts, restores))
    print(
        f"\nFIGURE {count} znodes and {replayed} transactions: the restore takes {restore_s:.2f} s and {restore_mb:.0f} MiB, "
        f"{restore_s / start_s:.2f} and {restore_mb / start_mb:.2f} times a start (at most 3 and 1.5)"
    )
    assert restore_s <= 3 * start_s and restore_mb <= 1.5 * start_mb


@pytest.mark.moto
def test_clients_do_not_notice_that_the_store_is_away(start_server, new_proxy, s3_store):
    hold, segment, seconds = 256 * MIB, 64 * MIB, scaled(600)
    proxy, log_max, p99 = new_proxy(), {}, {}
    for is_away in (False, True):
        # The comparison is with a server that does not archive.
        keys = {"zoo.backup.store": s3_store, "zoo.backup.hold": f"{hold // MIB}m"} if is_away else {}
        server = start_server(keys, environment=proxy.environment)
        if is_away:
            wait_archived(server, Client(server).set("/", b"").stat["mzxid"])
            proxy.is_away = True
        sizes, done = [0], threading.Event()

        def measure():
            while not done.wait(0.2):
                sizes.append(log_bytes(server))

        watcher = threading.Thread(target=measure)
        watcher.start()
        try:
            p99[is_away] = bench(server, "set", "--rate", 10_000, seconds=seconds)["latency_us"]["p99"]
        finally:
            done.set()
            watcher.join()
        log_max[is_away] = max(sizes)
        if not is_away:
            server.close()
    extra = log_max[True] - log_max[False]
    print(
        f"\nFIGURE store away for {seconds} s: 0 client errors, {extra // MIB} MiB more log (at most {(hold + 2 * segment) // MIB}), "
        f"p99 {p99[True] / p99[False]:.2f} times (at most 1.05)"
    )
    proxy.come_back()
    wait_archived(server, Client(server).set("/", b"").stat["mzxid"], seconds_max=600)
    assert SCALE < 1 or len(spans(s3_store, environment=proxy.environment)) == 2, "the load has exceeded the hold"
    backup("verify", s3_store, environment=proxy.environment, timeout=3600)
    assert extra <= hold + 2 * segment and p99[True] <= 1.05 * p99[False]
