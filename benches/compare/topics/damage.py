"""What it costs to look for damaged files, and to get over one."""

import re
import time
from pathlib import Path

from benches.compare.lib.measurement import row
from tests.system.ensemble.scenario import others
from tests.system.lib.bench import bench, writing
from tests.system.lib.damage import BLOCK, damaged_files, data_files, flip_bit, used_length, used_segments
from tests.system.lib.wait import wait_for


def bytes_read(server):
    return int(re.search(r"^read_bytes: (\d+)", Path(f"/proc/{server.pid}/io").read_text(), re.MULTILINE).group(1))


def scrub(run):
    """5,000 writes/s while the scrub reads without a break."""
    seconds = run.size(5, 3)

    def measure(run, interval):
        server, tree = run.server({"zoo.scrub.interval": interval}), ["--keys", 100_000, "--keep-znodes", "--reuse"]
        with writing([server], *tree):
            wait_for("a snapshot for the scrub", lambda: data_files(server.data_folder, "snapshot."))
        before = bytes_read(server)
        result = bench([server], "set", *tree, "--rate", 5000, "--duration", f"{seconds}s")
        return result["latency_us"]["p99"], bytes_read(server) - before

    (usual_p99, usual_read), (p99, read) = run.medians(measure, ["0", "1ms"], 15)
    # The scrub reads 2 MiB/s while clients write.
    assert read >= usual_read + seconds * 2**20, "the scrub has been reading"
    yield row("p99, against no scrub", p99 / usual_p99, "×", at_most=1.05)


def damaged_log(run):
    """A follower starts with a damaged log, at 1,000 writes/s."""
    ensemble = run.ensemble({})
    member = ensemble[others(ensemble, leader := ensemble.leader())[0]]
    with writing([ensemble[leader]], "--rate", 1000) as load:
        ensemble.stop(member.identity)
        segment = used_segments(member.data_folder)[-1]
        flip_bit(segment, used_length(segment) // 2 // BLOCK * BLOCK + 20)
        begin = time.monotonic()
        ensemble.start([member.identity])
        yield row("until it votes again", time.monotonic() - begin, "s", at_most=10)
        assert damaged_files(member.data_folder) and load.poll() is None


MEASUREMENTS = [scrub, damaged_log]
