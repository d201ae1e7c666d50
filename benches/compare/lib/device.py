"""Measures the latency of the servers' disk with fio: durable writes of 4 KiB, one at a time.

It measures both methods that a log can use, on previously written blocks: write plus fdatasync, and write-through
(DSYNC). The faster one is the limit.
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
    """A temporary file that is deleted when the block ends."""
    file = os.path.join(folder, "fio.dat")
    try:
        yield file
    finally:
        if os.path.exists(file):
            os.remove(file)


def write_and_sync_us(folder, seconds):
    """Returns the median time of a durable 4 KiB write for each method, in microseconds."""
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
    """Estimates how long a client waits for the device alone. fio makes `per_second` durable writes of 4 KiB, one at a
    time. A client arrives at a random time and waits for the write in progress. Returns the 99th and 99.9th percentiles
    in microseconds."""
    with _scratch(folder) as file:
        job = _run(file, seconds, [*WAYS["write + fdatasync"], f"--rate_iops={per_second}"])
    times = {}
    for bins in (job["write"]["clat_ns"]["bins"], job["sync"]["lat_ns"]["bins"]):
        for nanos, count in bins.items():
            times[int(nanos) / 1000] = times.get(int(nanos) / 1000, 0) + count
    return [_waited_longer_us(times, part * seconds * 1e6) for part in (1 / 100, 1 / 1000)]


def _waited_longer_us(times, in_all):
    """Returns the wait that arrivals exceed during a total of `in_all` microseconds of the run. `times` maps each write
    duration to its count."""
    low, high = 0.0, max(times)
    while high - low > 1:
        middle = (low + high) / 2
        if sum(count * max(0.0, took - middle) for took, count in times.items()) > in_all:
            low = middle
        else:
            high = middle
    return high
