"""The CPU time of a server's threads, and the throughput that it suggests for more cores."""

import re
from collections import Counter
from contextlib import suppress
from pathlib import Path

ROLES = ("shard", "replica", "log")
# The default number of shards on a machine with this many cores (src/tools/config/cores.rs).
SHARDS = {8: 6, 32: 8}


def cpu_us(pid):
    """Returns the CPU time of each live thread in microseconds, by its id and role. Threads without a role have None."""
    used = Counter()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            role = re.match(f"zoo-({'|'.join(ROLES)})", (thread / "comm").read_text())
            used[thread.name, role and role[1]] = int((thread / "schedstat").read_text().split()[0]) / 1000
    return used


def of_role(used, role):
    return sum(micros for (_, own), micros in used.items() if own == role)


def estimate(cost, shards):
    """Returns the requests per second at which the first thread uses its whole core, and that thread's role. `cost` has
    the microseconds per request of each role."""
    load = cost | {"shard": cost["shard"] / shards}
    role = max(load, key=load.get)
    return 1e6 / load[role], role
