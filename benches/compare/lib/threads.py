"""The CPU time and the wake-ups of our server's threads."""

import re
import time
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from benches.compare.lib import workloads as work
from benches.compare.lib.figures import spread

SHARD_COUNTS = (1, 8, 30)
# Only the pipelined writes need time, to include a snapshot.
WRITES = replace(work.PIPELINED_WRITES, seconds=10)
# By the number of servers.
WORKLOADS = {1: [*(replace(each, seconds=3) for each in (work.LONE_WRITE, work.READS, work.PIPELINED_READS)), WRITES], 3: [WRITES]}
# By the thread's name, without its number.
GROUPS = {"zoo-shard": "shards", "zoo-replica": "replica", "zoo-log": "log"}


def layout(shards, cores):
    """Returns the keys that give the replica a thread of its own. On a shard's core, it would join that shard."""
    replica, log, *rest = cores if len(cores) > 2 else [cores[0], *cores]
    return {"zoo.shards": shards, "zoo.replica.core": replica, "zoo.log.core": log, "zoo.shard.cores": ",".join(map(str, rest))}


def field(file, name):
    return int(re.search(rf"^{name}:\s*(\d+)", file.read_text(), re.MULTILINE)[1])


def counters(pid):
    # This is the id that clock_getcpuclockid(3) returns. The clock also counts threads that have ended.
    found = Counter({"process us": time.clock_gettime(~pid << 3 | 2) * 1e6})
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # helper threads come and go
            if group := GROUPS.get((thread / "comm").read_text().rstrip("-0123456789\n")):
                found[f"{group} us"] += int((thread / "schedstat").read_text().split()[0]) / 1000
                found[f"{group} wake-ups"] += field(thread / "status", "voluntary_ctxt_switches")
                # Shards and the replica call write(2) only on eventfds. The log thread also writes to files.
                found["calls"] += field(thread / "io", "syscw") if group != "log" else 0
    assert found["replica us"], "the kernel reports no CPU time for a replica thread"
    return found


def costs(servers, workload, seconds):
    """Runs the workload. Returns by how much each counter grows per operation, by the name of the table's row."""
    if len(servers.pids) == 1:
        pids = {workload.name: servers.pids[0]}
    else:
        leader, follower = (servers.pids[(servers.leader() + offset) % len(servers.pids)] for offset in (-1, 0))
        pids = {f"{workload.name}, leader of three": leader, f"{workload.name}, follower of three": follower}
    before = {row: counters(pid) for row, pid in pids.items()}
    operations = servers.run(workload, seconds, 0)["operations"]
    return {row: {name: (value - before[row][name]) / operations for name, value in counters(pid).items()} for row, pid in pids.items()}


def cells(runs, names, unit=""):
    return [spread([round(run[name], 2) for run in runs], unit) for name in names]


def cpu_table(results):
    names = [f"{group} us" for group in (*GROUPS.values(), "process")]
    rows = [[name, shards, *cells(runs, names, "µs")] for name, of in results.items() for shards, runs in of.items()]
    return "CPU time per operation and thread", ["Workload", "Shards", "All shards", "Replica", "Log", "Whole process"], rows


def wake_up_table(results):
    names = [*(f"{group} wake-ups" for group in GROUPS.values()), "calls"]
    rows = [[shards, *cells(runs, names)] for shards, runs in results.get(work.LONE_WRITE.name, {}).items()]
    return "Wake-ups per lone write", ["Shards", "All shards", "Replica", "Log", "Wake-up calls by shards and replica"], rows


def tables(results):
    """`results` has the `costs` of each round, by the workload's name and the number of shards."""
    return [table(results) for table in (cpu_table, wake_up_table)]
