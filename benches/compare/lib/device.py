"""The device's own latency: fio writes 4 KiB and makes it durable, one at a time, where the servers have their data.

Both ways that a log can do it are measured, into blocks that were written before: a write and an fdatasync, and a write
through (DSYNC). The quicker of the two is the limit.
"""

import json
import os
import subprocess
from contextlib import contextmanager

from benches.compare.lib import sides  # noqa: F401  (which leads to tests/lib)
from tests.lib.servers import die_with_parent

WAYS = {"write + fdatasync": ["--fdatasync=1"], "DSYNC": ["--sync=dsync"]}
FILE_LEN = "64m"


def _run(file, seconds, words):
    command = [
        "fio",
        "--name=device",
        f"--filename={file}",
        f"--size={FILE_LEN}",
        "--rw=write",
        "--bs=4k",
        "--direct=1",
        "--ioengine=psync",
        "--overwrite=1",
        "--time_based",
        f"--runtime={seconds}",
        "--output-format=json+",
        "--percentile_list=50",
        *words,
    ]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=seconds + 60, check=False, preexec_fn=die_with_parent
    )
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr[-1000:]}")
    return json.loads(done.stdout[done.stdout.index("{") :])["jobs"][0]


@contextmanager
def _scratch(folder):
    """A file that is gone behind the block."""
    file = os.path.join(folder, "fio.dat")
    try:
        yield file
    finally:
        if os.path.exists(file):
            os.remove(file)


def write_and_sync_us(folder, seconds):
    """Median of one durable write of 4 KiB, in microseconds, by the way it was done."""
    with _scratch(folder) as file:
        medians = {}
        for way, words in WAYS.items():
            job = _run(file, seconds, words)
            nanos = job["write"]["clat_ns"]["percentile"]["50.000000"]
            if "--fdatasync=1" in words:
                nanos += job["sync"]["lat_ns"]["percentile"]["50.000000"]
            medians[way] = nanos / 1000
        return medians


def waits_us(folder, seconds, per_second):
    """What it costs to wait for the device alone, in microseconds: fio makes `per_second` writes of 4 KiB durable, one at a time,
    and somebody comes at any moment and waits for the one under way. One in a hundred waits longer than the first figure, one
    in a thousand longer than the second."""
    with _scratch(folder) as file:
        job = _run(file, seconds, [*WAYS["write + fdatasync"], f"--rate_iops={per_second}"])
    times = {}
    for bins in (job["write"]["clat_ns"]["bins"], job["sync"]["lat_ns"]["bins"]):
        for nanos, count in bins.items():
            times[int(nanos) / 1000] = times.get(int(nanos) / 1000, 0) + count
    return [_waited_longer_us(times, part * seconds * 1e6) for part in (1 / 100, 1 / 1000)]


def _waited_longer_us(times, in_all):
    """The wait that is exceeded by whoever comes within `in_all` microseconds of the run. `times`: how often each duration was seen."""
    low, high = 0.0, max(times)
    while high - low > 1:
        middle = (low + high) / 2
        if sum(count * max(0.0, took - middle) for took, count in times.items()) > in_all:
            low = middle
        else:
            high = middle
    return high
