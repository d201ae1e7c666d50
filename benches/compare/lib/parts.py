"""The parts of the comparison. Each starts its own servers and has its own file of results, so it can be repeated alone."""

import json
import os
import subprocess
import sys
import time
import traceback
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from benches.compare.lib import capped, threads
from benches.compare.lib import workloads as work
from benches.compare.lib.contenders import Etcd, ZooKeeper
from benches.compare.lib.failover import CRASH, DEAD_MACHINE, pause_after
from benches.compare.lib.load import Failed
from benches.compare.lib.report import APACHE, CAPPED_SIDES, EPOLL, ETCD, OURS, SIDES
from benches.compare.lib.sides import ROOT, in_turns, wait_quiet
from tests.system.lib.ensemble import namespaces_permitted
from tests.system.lib.volume import volume

CONTENDERS = {
    OURS: partial(ZooKeeper, "zoo"),
    EPOLL: partial(ZooKeeper, "zoo", config={"zoo.io": "epoll"}),
    APACHE: partial(ZooKeeper, "apache"),
    ETCD: Etcd,
}
# The JVM needs 30 to 45 s of load to compile Apache's code.
JVM_WARM_UP_SECONDS = 45
# Enough for large values on the capped volume, where Apache waits for the disk and not for its code.
JVM_SHORT_WARM_UP_SECONDS = 8
WARM_UP_SECONDS = 2
# For one measurement. Apache keeps every write on the disk of each server, and etcd keeps it twice.
LARGE_WRITES_MAX = 20_000


class Part:
    """Measures, and saves the results after each figure."""

    def __init__(self, name, options, machine, file):
        self.name, self.options, self.file = name, options, file
        self.began, self.running = time.monotonic(), {}
        self.results = {"machine": machine, "options": vars(options), "is_finished": False, "missing": []}

    def run(self):
        """Returns whether everything was measured."""
        try:
            PARTS[self.name](self)
            self.results["is_finished"] = True
        except Exception:
            self.say(f"{traceback.format_exc()}NOT MEASURED: the rest of this part")
        self.save()
        return self.results["is_finished"] and not self.results["missing"]

    def save(self):
        # A full disk must not destroy the last version.
        temporary = self.file.with_suffix(".tmp")
        temporary.write_text(json.dumps(self.results))
        temporary.replace(self.file)

    def say(self, what):
        print(f"{self.name} {(time.monotonic() - self.began) / 60:4.1f} min  {what}", file=sys.stderr, flush=True)

    def miss(self, what):
        self.say(f"NOT MEASURED: {what}")
        self.results["missing"].append(what.splitlines()[0])

    def note(self, table, row, side, value):
        self.results.setdefault(table, {}).setdefault(row, {}).setdefault(side, []).append(value)
        self.save()

    def seconds(self, workload):
        return self.options.seconds or workload.seconds

    @contextmanager
    def servers(self, sides, count, keys, **settings):
        """Runs `count` servers for each of the sides."""
        with ExitStack() as stack:
            stack.callback(self.running.clear)
            for side in sides:
                self.say(f"starting {side}, and creating {keys:,} znodes")
                self.running[side] = stack.enter_context(closing(CONTENDERS[side](count, keys, **settings)))
                self.running[side].prepare()
            yield

    def quiet(self, side):
        """Returns the side's servers, once no server writes in the background."""
        wait_quiet([pid for contender in self.running.values() for pid in contender.pids])
        if not self.options.quick:
            # Otherwise the kernel would write one side's snapshots to disk during the measurement of another.
            os.sync()
        return self.running[side]

    def load(self, side, workload, seconds, warm_up=0):
        """Returns None after a failure."""
        try:
            return self.quiet(side).run(workload, seconds, warm_up)
        except Failed as failure:
            return self.miss(f"{workload.name}, {side}: {failure}")

    def warm_apache(self, workloads, seconds=JVM_WARM_UP_SECONDS):
        self.say(f"{APACHE} warms up")
        for workload in [] if self.options.quick else reversed(workloads):
            self.load(APACHE, workload, seconds / len(workloads))

    def measure(self, side, workload, seconds, warm_up=WARM_UP_SECONDS):
        if result := self.load(side, workload, seconds, 0 if self.options.quick else warm_up):
            self.say(f"{workload.name}, {side}: {result['per_second']:,.0f} /s")
            self.note("workloads", workload.name, side, result)

    def compare(self, workloads):
        self.warm_apache(workloads)
        for workload in workloads:
            for side in in_turns([side for side in SIDES if side != ETCD or workload.suits_etcd], self.options.rounds):
                self.measure(side, workload, self.seconds(workload))


def one_server(part):
    with part.servers(SIDES, 1, part.options.keys):
        for side in SIDES:
            part.note("memory", "Resident memory of one server", side, part.running[side].resident_bytes() / 2**20)
        part.compare(work.ONE_SERVER)


def three_servers(part):
    if obstacle := namespaces_permitted():
        part.miss(f"the pause after {DEAD_MACHINE}, which needs network namespaces ({obstacle})")
    with part.servers(SIDES, 3, part.options.keys, network="loopback" if obstacle else "namespaces"):
        part.compare(work.THREE_SERVERS)
        for fault in [CRASH] if obstacle else [CRASH, DEAD_MACHINE]:
            for side in in_turns(SIDES, part.options.rounds):
                seconds = pause_after(fault, part.quiet(side))
                part.say(f"{fault}, {side}: writes pause for {seconds:.3f} s")
                part.note("pauses", f"Pause of writes after {fault}", side, seconds)


def large_values(part):
    """Each turn has new servers, so that the disk holds the writes of only one. The tree has as many bytes as the usual one."""
    keys = max(1, part.options.keys * work.DATA_BYTES // work.LARGE_BYTES)
    for side in in_turns(SIDES, part.options.rounds):
        with part.servers([side], 3, keys, data=work.LARGE_BYTES):
            if side == APACHE:
                part.warm_apache([work.LARGE_READS, work.SMALL_VALUES])
            part.measure(side, work.LARGE_READS, part.seconds(work.LARGE_READS))
            if warm_up := part.load(side, work.LARGE_WRITES, WARM_UP_SECONDS):
                seconds_max = max(1, LARGE_WRITES_MAX // max(1, warm_up["per_second"]))
                part.measure(side, work.LARGE_WRITES, min(part.seconds(work.LARGE_WRITES), seconds_max), warm_up=0)


def capped_turn(part, side, data, workloads):
    """Starts a new server on a new volume. The caps apply only during the measurements."""
    keys = max(1, min(capped.KEYS_MAX, part.options.keys * work.DATA_BYTES // data))
    with volume(capped.VOLUME_MIB) as disk, part.servers([side], 1, keys, data=data, data_folder=disk.folder):
        if side == APACHE and data == work.DATA_BYTES:
            part.warm_apache(workloads)
        elif side == APACHE:
            part.warm_apache([work.SMALL_VALUES], JVM_SHORT_WARM_UP_SECONDS)
        elif data == work.DATA_BYTES:
            # The first small commits make our server fill its first segments with zeros, all at once. Later ones follow the load.
            part.load(side, work.LONE_WRITE, WARM_UP_SECONDS)
        for workload in workloads:
            try:
                figures = capped.measure(partial(part.quiet, side), disk, part.results["caps"], workload, part.seconds(workload))
            except Failed as failure:
                part.miss(f"{workload.name}, {side}: {failure}")
            else:
                part.say(f"{workload.name}, {side}: {figures['per_second']:,.0f} /s, {figures['bytes']:,.0f} disk bytes per write")
                part.note("capped", workload.name, side, figures)


def capped_volume(part):
    part.results["caps"] = capped.caps()
    part.say(capped.in_words(part.results["caps"]))
    if os.geteuid() != 0:
        return part.miss("the capped volume, which needs root")
    for data, workloads in work.CAPPED.items():
        for side in in_turns(CAPPED_SIDES, part.options.rounds):
            capped_turn(part, side, data, workloads)


def thread_costs(part):
    for shards in in_turns(threads.SHARD_COUNTS, part.options.rounds):
        for count, workloads in threads.WORKLOADS.items():
            with part.servers([OURS], count, part.options.keys, layout=partial(threads.layout, shards)):
                for workload in workloads:
                    for row, costs in threads.costs(part.quiet(OURS), workload, part.seconds(workload)).items():
                        part.note("threads", row, str(shards), costs)


def fio(part):
    result = Path(part.options.folder, "fio", "result.json")
    result.unlink(missing_ok=True)
    words = ["--folder", result.parent, "--rounds", str(part.options.rounds), "--only", "latency", "--only", "efficiency"]
    os.sync()
    # Its exit code also reports a missed target, which the table shows.
    subprocess.run([Path(ROOT, "fio-profiles", "run"), *words, *["--seconds", "0.2"] * part.options.quick], stdout=sys.stderr)
    part.results["fio"] = json.loads(result.read_text())["tables"]


PARTS = {"one": one_server, "three": three_servers, "large": large_values, "capped": capped_volume, "threads": thread_costs, "fio": fio}
