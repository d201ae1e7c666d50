"""A disk damages the files of a running server. `tests/run scrub` runs the long tests too, and prints the numbers."""

import contextlib
import json
import os
import random
import re
import signal
import statistics
from pathlib import Path

import pytest

from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import BLOCK, damaged_files, data_files, flip_bit, used_length, used_segments
from tests.system.lib.wait import wait_for

PASS = "the scrub has read all data files"
FOUND = "the scrub found a damaged file"


@contextlib.contextmanager
def paused(server):
    """The server must not see the modification time before the test has put it back."""
    server.pause()
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


@pytest.mark.parametrize("segments, snapshots", [(1, 3), pytest.param(10, 90, marks=pytest.mark.full)])
def test_flipped_bits(start_server, seed, segments, snapshots):
    """One pass finds and repairs a flipped bit in each closed file of a standalone server, also in the newest snapshot."""
    server = start_server({**SMALL, "snapCount": 20, "autopurge.purgeInterval": 0, "zoo.scrub.interval": "1s"}, log_level="info")
    folder, writer, chance = server.data_folder, Writer(server), random.Random(seed)
    wait_for("closed segments", lambda: writer.fill(5) or len(used_segments(folder)) > segments, 300)
    writer.client.delete("/large")
    wait_for("snapshots", lambda: writer.write(10) or len(data_files(folder, "snapshot.")) >= snapshots, 300)
    passes = server.log().count(PASS)
    wait_for("a pass over intact files", lambda: server.log().count(PASS) >= passes + 2)
    assert FOUND not in server.log()

    with paused(server):
        victims = used_segments(folder)[:segments] + data_files(folder, "snapshot.")[-snapshots:]
        for path in victims:
            flip_bit(path, chance.randrange(used_length(path)), chance.randrange(8))
        known = server.log_length()
    # The first pass to end may have begun before the damage.
    wait_for("a whole pass", lambda: server.log(known).count(PASS) >= 2)
    # The log suppresses repeated messages, so it cannot count.
    figures = server.mntr()
    found = int(figures["zk_scrub_repairs"]) + int(figures["zk_scrub_unrepaired"])
    print(f"FIGURE {found} of {len(victims)} flipped bits found in one pass, {figures['zk_scrub_repairs']} repaired")
    assert (found, figures["zk_scrub_repairs"], figures["zk_scrub_unrepaired"]) == (len(victims), str(len(victims)), "0")
    assert figures["zk_lost_data_files_count"] == "0" and "zk_scrub_age_s" in figures
    # A new snapshot of the same zxid takes the place of the newest one.
    assert damaged_files(folder) >= {path.name for path in victims[:-1]}
    assert zoo_server("snapshot", "verify", folder).returncode == 0
    writer.write()
    server.kill()
    server.start()
    writer.check(server)


def test_hidden_overwrite_before_shutdown(start_server):
    """The server's own writes hide an overwrite of the current segment. A clean shutdown still leaves whole files."""
    server = start_server(SMALL)
    writer = Writer(server)
    writer.write(20)
    with paused(server):
        flip_bit(used_segments(server.data_folder)[-1], 3 * BLOCK + 530)
    writer.write()
    assert server.stop()[0] == 0 and FOUND in server.log()
    server.start()
    writer.check(server)


@pytest.mark.full
@pytest.mark.quiet
def test_cost_of_the_scrub(start_server, tmp_path):
    """The p99 latency of writes is at most 5 % higher while the scrub reads without a break."""
    servers = {interval: start_server({"zoo.scrub.interval": interval}, log_level="info") for interval in ("0", "1ms")}

    def p99(server):
        done = zoo_server(
            "bench",
            "set",
            "--hosts",
            server.address,
            "--rate",
            "5000",
            "--duration",
            "5s",
            "--keys",
            "100000",
            "--keep",
            "--reuse",
            "--json",
            str(tmp_path / "run.json"),
        )
        assert done.returncode == 0, done
        return json.loads((tmp_path / "run.json").read_text())["latency_us"]["p99"]

    def bytes_read(server):
        return int(re.search(r"^read_bytes: (\d+)", Path(f"/proc/{server.pid}/io").read_text(), re.M).group(1))

    runs, read = ({interval: [] for interval in servers} for _ in range(2))
    for _ in range(15):
        for interval, other in (("0", "1ms"), ("1ms", "0")):
            # An idle server would scrub at its higher rate, on the same disk.
            with paused(servers[other]):
                before = bytes_read(servers[interval])
                runs[interval].append(p99(servers[interval]))
                read[interval].append(bytes_read(servers[interval]) - before)
    without, during = (statistics.median(each) for each in runs.values())
    print(f"FIGURE p99 of {during:.0f} us with the scrub and {without:.0f} us without: {during / without:.2f} x")
    # A pass takes longer than this test, because the scrub reads 2 MiB/s while clients write.
    assert statistics.median(read["1ms"]) >= statistics.median(read["0"]) + 5 * 2**20, "the scrub has been reading"
    assert during <= 1.05 * without
