"""Large values of both kinds, the longest start, and the catch-up of an empty member."""

import os
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from typing import NamedTuple

from benches.compare.lib import capped
from benches.compare.lib import workloads as work
from benches.compare.lib.contenders import ZooKeeper
from benches.compare.lib.measurement import Row, Run, row
from benches.compare.lib.sides import START_SECONDS_MAX, server_binary, wait_quiet
from benches.compare.topics.operations import cpu_seconds
from tests.system.faults.test_large_trees import fill, restart, snapshot_zxids
from tests.system.lib.bench import writing
from tests.system.lib.client import Client
from tests.system.lib.damage import data_files
from tests.system.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.system.lib.releases import NEWEST, fetch
from tests.system.lib.servers import Server
from tests.system.lib.volume import volume
from tests.system.lib.wait import wait_for

APACHE = "Apache"
TREE_BYTES = 100_000_000
JVM_WARM_UP_SECONDS = 6
ZNODES = 1_000_000


class Setting(NamedTuple):
    place: str
    data: int
    outstanding: int
    # The ratio to Apache for each kind of values.
    targets: dict[str, float | None]
    servers: int = 1
    is_capped: bool = False


SETTINGS = [
    Setting("capped", 10_000, 16, {"shards": 4, "opaque": 0.97}, is_capped=True),
    Setting("capped", 100_000, 4, {"shards": 6, "opaque": 0.97}, is_capped=True),
    Setting("disk", 100_000, 4, {"shards": 2, "opaque": 1.1}),
    Setting("three servers", 100_000, 4, {"shards": None, "opaque": None}, servers=3),
]


def builds(run: Run) -> dict[str, str]:
    return {"ours": os.path.abspath(server_binary())} | {binary: os.path.abspath(binary) for binary in run.other_builds}


def large_writes(setting: Setting, values: str, binaries: dict[str, str], run: Run, name: str) -> list[float]:
    """The rate of new servers."""
    disk = run.enter_context(volume(capped.VOLUME_MIB)) if setting.is_capped else None
    keys = run.size(TREE_BYTES // setting.data, 20)
    kind = "apache" if name == APACHE else "zoo"
    side = ZooKeeper(kind, setting.servers, keys, setting.data, data_folder=disk and disk.folder, binary=binaries.get(name))
    run.enter_context(closing(side))
    side.tree["value_kind"] = values
    side.prepare()
    if name == APACHE:
        side.run(work.SMALL_VALUES, run.size(JVM_WARM_UP_SECONDS, 0.1), 0)
    wait_quiet(side.pids)
    if disk:
        disk.limit(**capped.caps())
        run.callback(disk.limit)
    workload = work.Workload(setting.place, "set", work.clients(16, setting.outstanding))
    return [side.run(workload, run.size(30 if disk else 8, 0.2), 0)["per_second"]]


def large_values(run: Run) -> Iterator[Row]:
    """Writes of large values that compress like real ones, and that do not, beside the newest Apache."""
    os.environ["ZOO_APACHE_CP"] = fetch(NEWEST).class_path
    binaries = builds(run)
    for setting in SETTINGS:
        for values, target in setting.targets.items():
            name = f"{setting.place}, {setting.data // 1000} KB, {values}"
            if not run.is_wanted(name):
                continue
            print(f"  {name}", file=sys.stderr, flush=True)
            sides = [APACHE, *binaries]
            # The caps make the rate repeatable.
            rates = run.medians(partial(large_writes, setting, values, binaries), sides, 1 if setting.is_capped else 3)
            yield from (row(f"{name}: {side}", rate, "/s") for side, (rate,) in zip(sides, rates, strict=True))
            yield row(f"{name}: ratio to Apache", rates[1][0] / rates[0][0], "×", at_least=target)


def longest_start(run: Run) -> Iterator[Row]:
    """A million znodes and 10,000 writes/s: a start as after a kill just before a snapshot is complete, and just after."""
    for name, binary in builds(run).items():
        with Run(run.is_quick) as own:
            server = own.server({"snapCount": 2000} if run.is_quick else {}, binary=binary, log_level="info")
            wide = fill(server, run.size(ZNODES, 20_000))
            filled = Client(server).set("/", b"").stat["mzxid"]

            def snapshots(server: Server = server, filled: int = filled) -> list[int]:
                return [zxid for zxid in snapshot_zxids(server.log()) if zxid > filled]

            with writing([server], *wide, "--rate", 10_000):
                wait_for("two snapshots", lambda: len(snapshots()) >= 2, 900, every=0.2)
            last = Client(server).set("/", b"").stat["mzxid"]
            before, newest = snapshots()[-2:]
            yield row(f"{name}: just after, with {last - newest:,} writes to replay", restart(server), "s")
            data_files(server.data_folder, "snapshot.")[-1].unlink()
            yield row(f"{name}: just before, with {last - before:,} writes to replay", restart(server), "s")


def empty_member(run: Run) -> Iterator[Row]:
    """An empty member joins an ensemble with a million znodes."""
    for name, binary in builds(run).items():
        with Ensemble(["zoo"] * 3, config=SAMPLE_CONFIG) as ensemble:
            for member in ensemble.members.values():
                member.binary = binary
            leader = ensemble.start([1, 2])
            fill(ensemble[leader], run.size(ZNODES, 20_000))
            rounds = []
            for _ in range(run.size(5)):
                wait_quiet([ensemble[each].pid for each in (1, 2)], 1)
                before = cpu_seconds(ensemble[leader])
                begin = time.monotonic()
                ensemble.spawn([3])
                ensemble[3].wait_serving(START_SECONDS_MAX)
                rounds.append((time.monotonic() - begin, cpu_seconds(ensemble[3]), cpu_seconds(ensemble[leader]) - before))
                ensemble.kill(3)
                ensemble.wipe(3)
        for what, column in zip(("until it serves", "its CPU time", "the leader's CPU time"), zip(*rounds, strict=True), strict=True):
            yield row(f"{name}: {what}", statistics.median(column), "s")


MEASUREMENTS = [large_values, longest_start, empty_member]
