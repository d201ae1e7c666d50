"""Compares both backends with the newest Apache ZooKeeper, and prints the main tables of benches/README.md.

    benches/compare/summary                    five rounds, about 8 minutes
    benches/compare/summary --quick            one short round with a cold Apache, as a smoke test
    benches/compare/summary --earlier OLD      also compares with an earlier `zoo-server` binary
    benches/compare/summary --floor PROGRAM    also compares a single write with a minimal server
    benches/compare/summary --readme           writes the tables to README.md and benches/README.md

It measures target/release/zoo-server or ZOO_SERVER, and builds nothing. It downloads Apache's release if that is missing.
`PROGRAM thread FILE` must print "p50 N", the median time of a durable write over TCP in microseconds.

All sides run at once and take turns at every workload, because the machine's speed varies over minutes. The figures of
all rounds go to target/compare/summary.json. The exit code is 1 if a target was missed, and 2 if a measurement failed.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
import traceback
from contextlib import ExitStack

from benches.compare.builds import program
from benches.compare.failover import Side
from benches.compare.lib import machine, threads
from benches.compare.lib import summary_tables as tables
from benches.compare.lib.begin import set_up
from benches.compare.lib.figures import Samples, write_tables
from benches.compare.lib.load import Load
from benches.compare.lib.sides import HEAP, ROOT, One, Three, server_binary, wait_quiet
from benches.compare.lib.stages import DATA, KEYS, MANY, REST_SECONDS, WRITE_PERCENT, seconds
from tests.takeover.releases import NEWEST, fetch

OUT = os.path.join(ROOT, "target", "compare")
# How long Apache runs the workloads before the first round. Three JVMs share the cores for compiling.
WARM_UP_SECONDS = {One: 36, Three: 48}
IDLE_SECONDS = 3


class Summary:
    def __init__(self, options):
        self.options = options
        self.samples = Samples()
        self.load = Load(server_binary(), os.path.join(OUT, "json"))
        self.began = time.monotonic()

    def say(self, what):
        print(f"{time.monotonic() - self.began:4.0f} s  {what}", file=sys.stderr, flush=True)

    def create(self, setup, side):
        if side == "apache":
            return setup("apache")
        if side == "earlier":
            return setup("zoo", binary=self.options.earlier)
        return setup("zoo", config={"zoo.io": side})

    def in_turns(self, sides):
        """Yields each side once per round. Every round begins with another side."""
        sides = list(sides)
        for number in range(self.options.rounds):
            first = number % len(sides)
            yield from sides[first:] + sides[:first]

    def run(self, work, servers, duration, warm_up=0.0):
        hosts = [servers.host_of(work.through)] if work.through else servers.hosts
        options = {"root": "/recipe"} if work.workload in ("lock", "election") else {"keys": KEYS, "data": DATA, "reuse": True}
        if work.rate:
            options |= {"rate": work.rate, "write_percent": WRITE_PERCENT}
        return self.load.run(work.workload, hosts, name="summary", connections=work.connections, outstanding=work.outstanding,
                             duration=seconds(duration), warm_up=seconds(warm_up), **options)

    def compare(self, running, setup, works, idle):
        """Starts all sides in `running`, measures `works` and the idle CPU time, and returns the servers by side."""
        sides = ["apache", *tables.BACKENDS, *(["earlier"] if self.options.earlier else [])]
        servers = {side: running.enter_context(self.create(setup, side)) for side in sides}
        for of_side in servers.values():
            self.load.prepare(of_side.hosts, keys=KEYS, data=DATA)
        # The JVM compiles code after a number of calls, so the fast workloads go first. Each new workload makes it
        # discard some code, so there are two passes.
        for work in [] if self.options.quick else works[::-1] * 2:
            result = self.run(work, servers["apache"], WARM_UP_SECONDS[setup] / len(works) / 2)
            self.say(f"{work.what}, Apache warms up: {result['per_second']:,.0f} /s")
        for work in works:
            self.measure(work, servers)
        self.idle(idle, servers)
        return servers

    def measure(self, work, servers):
        has_earlier = any(line.figure == work.what for line in tables.AGAINST["earlier"])
        sides = [side for side in servers if side != "earlier" or has_earlier]
        for side in self.in_turns(sides + (["floor"] if work == tables.LONE and self.options.floor else [])):
            wait_quiet([pid for of_side in servers.values() for pid in of_side.pids])
            if side == "floor":
                said = subprocess.check_output([self.options.floor, "thread", os.path.join(os.environ["ZOO_TEST_TMP"], "floor")], text=True)
                self.samples.add(work.figure("p50"), side, re.search(r"p50 (\d+)", said)[1])
                continue
            result = self.run(work, servers[side], self.options.seconds, warm_up=0.2 if work.is_pipelined else 0.1)
            self.samples.add(work.what, side, result["per_second"])
            for percentile in ("p50", "p99"):
                self.samples.add(work.figure(percentile), side, result["latency_us"][percentile])
        for side in sides:
            self.say(f"{work.what}, {side}: {'  '.join(f'{rate:,.0f}' for rate in self.samples.of[work.what][side])} /s")

    def idle(self, figure, servers):
        pids = [pid for of_side in servers.values() for pid in of_side.pids]
        wait_quiet(pids, 1.5)
        before = {pid: threads.cpu_us(pid) for pid in pids}
        time.sleep(IDLE_SECONDS)  # the measured interval
        for side, of_side in servers.items():
            used = sum((threads.cpu_us(pid) - before[pid]).total() for pid in of_side.pids)
            self.samples.add(figure, side, 100 * used / 1e6 / IDLE_SECONDS)

    def one(self):
        works = [tables.LONE, *tables.LOCKS, tables.ELECTION, tables.SINGLE_READS, tables.FIXED_RATE, tables.READS, tables.WRITES]
        with ExitStack() as running:
            self.compare(running, One, works, tables.IDLE)

    def three(self):
        with ExitStack() as running:
            servers = self.compare(running, Three, [*tables.LONE_THREE, tables.WRITES_THREE], tables.IDLE_THREE)
            probed = {side: Side(side, servers[side].ensemble) for side in ("apache", *tables.BACKENDS)}
            for side in probed.values():
                side.start()
                running.callback(side.stop)
            for side in self.in_turns(probed):
                self.samples.add(tables.FAILOVER, side, probed[side].fail_over()[1])

    def cpu(self):
        """Gives the replica a thread of its own, as on a larger machine. Of three members, the busiest counts."""
        cores = sorted(os.sched_getaffinity(0))
        config = {"zoo.replica.core": cores[0], "zoo.log.core": cores[0], "zoo.shard.cores": cores[1], "zoo.spin": 0}
        for setup, works in ((One, (tables.SINGLE_READS, tables.READS, tables.WRITES)), (Three, (tables.WRITES_THREE,))):
            with setup("zoo", config=config) as servers:
                self.load.prepare(servers.hosts, keys=KEYS, data=DATA)
                for work in self.in_turns(works):
                    wait_quiet(servers.pids)
                    before = {pid: threads.cpu_us(pid) for pid in servers.pids}
                    result = self.run(work, servers, self.options.seconds / 2)
                    used = [threads.cpu_us(pid) - before[pid] for pid in servers.pids]
                    for role in threads.ROLES:
                        most = max(threads.of_role(of_member, role) for of_member in used)
                        self.samples.add(work.figure("CPU"), role, most / (result["per_second"] * result["seconds"]))

    def memory(self):
        with ExitStack() as running:
            servers = {side: running.enter_context(self.create(One, side)) for side in ("apache", *tables.BACKENDS)}
            for server in servers.values():
                self.load.prepare(server.hosts, keys=KEYS if self.options.quick else MANY, data=DATA)
            time.sleep(REST_SECONDS)  # the servers may release what they needed only for the load
            for side, server in servers.items():
                self.samples.add(tables.MEMORY, side, server.resident_bytes())


STAGES = ("one", "three", "cpu", "memory")


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--seconds", type=float, default=0.8, help="the length of one measurement (default: 0.8)")
    parser.add_argument("--quick", action="store_true", help="a smoke test whose figures mean nothing")
    parser.add_argument("--only", action="append", choices=STAGES, help="only this stage; may be repeated")
    parser.add_argument("--earlier", type=program, metavar="OLD")
    parser.add_argument("--floor", type=program, metavar="PROGRAM")
    parser.add_argument("--readme", action="store_true")
    options = parser.parse_args()
    if options.readme and (options.quick or options.only):
        parser.error("--readme replaces all results: omit --quick and --only")
    if not os.access(server_binary(), os.X_OK):
        parser.error(f"cannot run {server_binary()}: run cargo build --release, or set ZOO_SERVER")
    if options.quick:
        options.rounds, options.seconds = 1, 0.5
    return options


def main():
    options = parse()
    set_up(False)
    os.environ["ZOO_APACHE_CP"] = fetch(NEWEST).class_path
    summary, failed = Summary(options), []
    where = machine.describe(os.environ["ZOO_TEST_TMP"], server_binary())
    for stage in options.only or STAGES:
        # Otherwise the kernel would write old data to disk during a measurement.
        os.sync()
        try:
            getattr(summary, stage)()
        except Exception:
            traceback.print_exc()
            failed.append(stage)
        summary.say(f"the stage {stage} has {'FAILED' if stage in failed else 'finished'}")
    samples = summary.samples
    with open(os.path.join(OUT, "summary.json"), "w") as file:
        json.dump({"machine": where, "samples": samples.as_dict()}, file, indent=1)
    names = {"apache": f"Apache ZooKeeper {NEWEST}", "floor": "Minimal server with a log thread", "earlier": "Earlier build"}
    text = "\n\n".join(filter(None, [
        f"Measured on {machine.in_words(where)}. Java runs with `{' '.join(HEAP)}`. Rounds: {options.rounds}, with "
        f"{options.seconds:g} s for each measurement.",
        *(tables.comparison(samples, other, name) for other, name in names.items()),
        tables.estimates(samples),
    ]))
    print(text)
    if failed:
        print(f"\nNOT MEASURED: {', '.join(failed)}")
        return 2
    if options.readme:
        write_tables("benches/README.md", "summary", text)
        write_tables("README.md", "summary", tables.headlines(samples, names["apache"]))
    return int(any(tables.missed(samples, line, other) for other in names for line in tables.measured(samples, other)))


if __name__ == "__main__":
    sys.exit(main())
