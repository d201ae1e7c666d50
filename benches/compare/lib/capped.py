"""The part `capped`: one server on an emulated cloud volume. This module has its caps, its measurement and its table."""

import os
import time

from benches.compare.lib.contenders import DIVIDED_CORES_MIN
from benches.compare.lib.figures import number

# The baseline of AWS's gp3.
GP3 = {"ms": 1, "iops": 3000, "mib_per_s": 125}
# Holds twice what the caps let through in one turn, so that no server is short of space.
VOLUME_MIB = 16 << 10
KEYS_MAX = 10_000


def caps():
    """The arguments of `Volume.limit`. With few cores, the CPU would limit the servers before gp3 does, so they get a quarter."""
    share = 1 if len(os.sched_getaffinity(0)) >= DIVIDED_CORES_MIN else 1 / 4
    return GP3 | {cap: GP3[cap] * share for cap in ("iops", "mib_per_s")}


def in_words(limits):
    def rates(of):
        return f"{number(of['iops'])} IOPS and {number(of['mib_per_s'])} MiB/s"

    told = f"The emulated volume takes {limits['ms']} ms for an operation, and allows {rates(limits)}"
    if limits == GP3:
        return f"{told}, like AWS's gp3."
    return f"{told}. That is a quarter of AWS's gp3 ({rates(GP3)}), because this machine's CPU would otherwise limit the servers first."


def traffic(counts):
    """The operations and the bytes, in both directions."""
    return counts.reads + counts.writes, counts.read_bytes + counts.written_bytes


def measure(settle, disk, limits, workload, seconds):
    """Returns the figures of one run. `settle()` returns the server once it is idle.

    The traffic counts from one idle state to the next, so it includes the work that a server defers."""
    server = settle()
    before, began = disk.counts(), time.monotonic()
    disk.limit(**limits)
    try:
        result = server.run(workload, seconds, warm_up=0)
        (operations, size), elapsed = traffic(disk.counts() - before), time.monotonic() - began
    finally:
        disk.limit()
    cap_used = max(operations / limits["iops"], size / 2**20 / limits["mib_per_s"]) / elapsed
    settle()
    operations, size = traffic(disk.counts() - before)
    writes = max(1, result["operations"])
    return {
        "per_second": result["per_second"],
        "p99_ms": result["latency_us"]["p99"] / 1000,
        "bytes": size / writes,
        "operations": operations / writes,
        "cap_percent": 100 * cap_used,
    }


FIGURES = {
    "Rate": (lambda run: run["per_second"], "/s"),
    "p99": (lambda run: run["p99_ms"], "ms"),
    "Disk bytes per write": (lambda run: run["bytes"], ""),
    "Disk operations per write": (lambda run: run["operations"], ""),
    "Use of the cap": (lambda run: run["cap_percent"], "%"),
}
