"""The same workloads by the number of cores. The servers and the load generator share those cores, as on a machine of that size."""

import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from benches.compare.lib import workloads as work
from benches.compare.lib.contenders import ZooKeeper, place_of
from benches.compare.lib.figures import number
from benches.compare.lib.measurement import Row, Run, row
from benches.compare.lib.sides import server_binary, wait_quiet
from benches.compare.topics.operations import Cost, cpu_seconds, medians
from tests.system.lib.releases import NEWEST, fetch

ROUNDS = 5
ROUND_SECONDS = 1.5
JVM_WARM_UP_SECONDS = 30
TMPFS = "/dev/shm"
SMALL, LARGE = 10_000, 1_000_000

CREATES = work.Workload("Creates, 32 × 32", "create", work.clients(32, 32))
WRITERS = work.Workload("Writes, 200 × 1", "set", work.clients(200))


@dataclass(frozen=True)
class Setting:
    name: str
    workloads: list[work.Workload]
    servers: int = 1
    keys: int = SMALL
    is_on_tmpfs: bool = False


SETTINGS = [
    Setting("disk", [work.LONE_WRITE, work.PACED_WRITE, WRITERS, work.READS, work.PIPELINED_READS, work.PIPELINED_WRITES, CREATES]),
    Setting("tmpfs", [work.LONE_WRITE, WRITERS, work.PIPELINED_WRITES], is_on_tmpfs=True),
    Setting("a million znodes", [work.PIPELINED_WRITES, CREATES], keys=LARGE),
    Setting("three servers", [work.PIPELINED_WRITES], servers=3),
]


def core_sets() -> list[list[int]]:
    """Two, three and four cores, then twice as many each time, and all."""
    every = sorted(os.sched_getaffinity(0), key=place_of)
    counts = {2, 3, *(2**power for power in range(2, len(every).bit_length())), len(every)}
    return [every[-count:] for count in sorted(counts) if count <= len(every)]


def start(run: Run, setting: Setting, cores: list[int]) -> list[ZooKeeper]:
    """Apache, our server, and the other builds."""
    sides = []
    for kind, binary in [("apache", None), *(("zoo", os.path.abspath(binary)) for binary in (server_binary(), *run.other_builds))]:
        folder = run.enter_context(tempfile.TemporaryDirectory(dir=TMPFS)) if setting.is_on_tmpfs else None
        side = ZooKeeper(kind, setting.servers, run.size(setting.keys, 100), data_folder=folder, cores=cores, binary=binary)
        sides.append(run.enter_context(closing(side)))
        side.prepare()
    return sides


def cost(side: ZooKeeper, workload: work.Workload, seconds: float) -> Cost:
    """The CPU time is that of all servers of the side."""

    def used() -> float:
        return sum(map(cpu_seconds, side.members))

    before = used()
    result: dict[str, Any] = side.run(workload, seconds, 0)
    return Cost(1e6 / result["per_second"], 1e6 * (used() - before) / result["operations"])


def compare(sides: list[ZooKeeper], workload: work.Workload, rounds: int, seconds: float) -> list[Cost]:
    def measure(side: int) -> Cost:
        wait_quiet([pid for each in sides for pid in each.pids])
        return cost(sides[side], workload, seconds)

    return medians(len(sides), rounds, measure)


def rows(name: str, workload: work.Workload, costs: list[Cost], other_builds: list[str]) -> Iterator[Row]:
    apache, ours, *others = costs
    for side, (wall, cpu) in zip(("Apache", "ours", *other_builds), (apache, ours, *others)):
        yield Row(f"{name}: {side}", f"{number(1e6 / wall)} /s, {number(cpu)} µs of CPU time", "", "")
    if not workload.rate:
        yield row(f"{name}: ratio to Apache", apache.wall / ours.wall, "×", at_least=2)


def cores(run: Run) -> Iterator[Row]:
    """Writes and reads with 2, 3, 4 and more cores, also on tmpfs, beside the newest Apache."""
    os.environ["ZOO_APACHE_CP"] = fetch(NEWEST).class_path
    for setting in SETTINGS:
        for chosen in core_sets():
            names = {f"{len(chosen)} cores, {setting.name}, {workload.name}": workload for workload in setting.workloads}
            wanted = {name: workload for name, workload in names.items() if run.is_wanted(name)}
            if not wanted:
                continue
            with Run(run.is_quick, run.other_builds) as own:
                sides = start(own, setting, chosen)
                for workload in wanted.values():
                    cost(sides[0], workload, run.size(JVM_WARM_UP_SECONDS / len(wanted), 0.1))
                for name, workload in wanted.items():
                    print(f"  {name}", file=sys.stderr, flush=True)
                    costs = compare(sides, workload, run.size(ROUNDS), run.size(ROUND_SECONDS, 0.1))
                    yield from rows(name, workload, costs, run.other_builds)


MEASUREMENTS = [cores]
