"""Measures how cost grows with connections, znodes, payload, children, watches and members. It also compares growing
concurrency with Apache ZooKeeper.

    benches/compare/growth                     everything (a quarter of an hour)
    benches/compare/growth --quick             smaller and shorter steps, as a smoke test
    benches/compare/growth --only znodes
    benches/compare/growth --list

Each dimension grows in steps while everything else stays the same. The output shows the cost per unit of work at each
step, and a verdict. Cost may grow in proportion to the work (such as a longer payload), times a factor that each
dimension sets for deeper trees and colder caches. target/compare/growth.html has the tables and plots.
"""

import argparse
import json
import os
import statistics
import sys
import time

from benches.compare.lib import machine, plot
from benches.compare.lib.begin import set_up
from benches.compare.lib.figures import number, plain, with_unit
from benches.compare.lib.load import Load
from benches.compare.lib.sides import ROOT, One, Three, server_binary
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import OPEN, Op, create_body, path_watch, set_data_body

OUT = os.path.join(ROOT, "target", "compare")
SESSION_MS = 40_000


class Dimension:
    """A parameter that grows in steps, and its results."""

    def __init__(self, growth):
        self.load, self.quick, self.say = growth.load, growth.quick, growth.say
        self.tables, self.plots, self.verdicts = [], [], []

    @property
    def seconds(self):
        return "700ms" if self.quick else "3s"

    def run(self, work, hosts, label, **options):
        options = {
            "duration": self.seconds,
            "warm_up": "300ms" if self.quick else "1s",
            "keys": 1000,
            "data": 100,
            "connections": 32,
            "outstanding": 32,
            "reuse": True,
            "keep_znodes": True,
            **options,
        }
        return self.load.run(work, hosts, name=f"growth {label}", **options)

    def judge(self, what, least, most, allowed):
        """`most` is the cost per unit at the last step, and `least` that at the cheapest earlier step."""
        grown = most / least
        self.verdicts.append((grown <= allowed, f"{what}: {grown:.2f} times the minimum, at most {allowed:g} expected"))


class Connections(Dimension):
    """1 to 10,000 connections with one outstanding request each: throughput, and memory per connection."""

    def measure(self):
        steps = (1, 10, 100, 1000) if self.quick else (1, 10, 100, 1000, 3000, 10_000)
        rows, plots = [], {"getData": [], "setData": []}
        memory = []
        with One("zoo") as server:
            self.load.prepare(server.hosts, keys=1000)
            before = server.resident_bytes()
            for count in steps:
                row = [f"{count:,}"]
                for work, name in (("get", "getData"), ("set", "setData")):
                    running = self.load.start(
                        work,
                        server.hosts,
                        name=f"growth connections {work} {count}",
                        connections=count,
                        outstanding=1,
                        duration=self.seconds,
                        warm_up="2s",
                        keys=1000,
                        data=100,
                        reuse=True,
                        keep_znodes=True,
                    )
                    time.sleep(1.5)  # during the warm-up; if connections are still missing then, the figure is visibly too low
                    held = server.resident_bytes()
                    result = running.result()
                    row += [
                        number(result["per_second"]),
                        with_unit(result["latency_us"]["p50"], "us"),
                        with_unit(result["latency_us"]["p99"], "us"),
                    ]
                    plots[name].append((count, result["per_second"]))
                memory.append((count, held - before))
                row.append(with_unit(max(0, held - before) / count, "bytes") if count >= 1000 else "")
                rows.append(row)
        self.tables.append((["connections", "get /s", "p50", "p99", "set /s", "p50", "p99", "memory of one"], rows))
        self.plots.append(("requests a second by connections", "connections", "requests/s", plots))
        # Throughput must not drop beyond a few hundred connections, because more connections only split the same work
        # into more batches.
        best = max(rate for _, rate in plots["getData"])
        self.judge("time of a read at the most connections", 1 / best, 1 / plots["getData"][-1][1], 3)
        best = max(rate for _, rate in plots["setData"])
        self.judge("time of a write at the most connections", 1 / best, 1 / plots["setData"][-1][1], 3)
        self.verdicts.append(
            (
                memory[-1][1] / memory[-1][0] <= 32 << 10,
                f"memory of a connection: {memory[-1][1] / memory[-1][0] / 1024:.1f} KiB, at most 32 expected",
            )
        )


class Znodes(Dimension):
    """10,000 to 5 million znodes: throughput, memory and startup time."""

    def measure(self):
        steps = (10_000, 100_000) if self.quick else (10_000, 100_000, 1_000_000, 5_000_000)
        rows, plots, memory, starts = [], {"getData": [], "setData": []}, [], []
        for count in steps:
            with One("zoo") as server:
                before = server.resident_bytes()
                begin = time.monotonic()
                self.load.prepare(server.hosts, keys=count)
                making = time.monotonic() - begin
                held = server.resident_bytes() - before
                row = [
                    f"{count:,}",
                    f"{number(count / making)} /s",
                    with_unit(held / count, "bytes") if held / count > 2**20 else f"{held / count:.0f} B",
                ]
                for work, name in (("get", "getData"), ("set", "setData")):
                    result = self.run(work, server.hosts, f"znodes {work} {count}", keys=count)
                    row.append(number(result["per_second"]))
                    plots[name].append((count, result["per_second"]))
                server.make_probe()
                server.kill()
                took = server.seconds_to_first_read()
                rows.append([*row, with_unit(took, "s"), f"{took / count * 1e6:.2f} µs"])
                memory.append(held / count)
                starts.append(took / count)
        self.tables.append((["znodes", "made", "memory of one", "get /s", "set /s", "start to first read", "of one"], rows))
        self.plots.append(("requests a second by znodes, 32 × 32", "znodes", "requests/s", plots))
        for name, of in plots.items():
            self.judge(f"time of a {name}", min(1 / rate for _, rate in of), 1 / of[-1][1], 3)
        if not self.quick:
            self.judge("memory of a znode from 1M to 5M", min(memory[2:]), memory[-1], 1.25)
            self.judge("start, of a znode, from 1M to 5M", min(starts[2:]), starts[-1], 1.5)


class Payload(Dimension):
    """0 bytes to 1 MB of data."""

    def measure(self):
        # The last size is the largest that `jute.maxbuffer` allows.
        steps = (0, 100, 1000, 10_000, 100_000) if self.quick else (0, 100, 1000, 4000, 16_000, 64_000, 250_000, 1_000_000)
        rows, plots, costs = [], {"getData": [], "setData": []}, {"getData": [], "setData": []}
        with One("zoo") as server:
            for size in steps:
                row = [f"{size:,}"]
                wide = {"connections": 32, "outstanding": 32} if size <= 4000 else {"connections": 8, "outstanding": 2}
                for work, name in (("get", "getData"), ("set", "setData")):
                    result = self.load.run(
                        work,
                        server.hosts,
                        name=f"growth payload {work} {size}",
                        data=size,
                        keys=100,
                        duration=self.seconds,
                        warm_up="500ms",
                        **wide,
                    )
                    rate = result["per_second"]
                    row += [number(rate), f"{number(rate * size / 1e6)} MB/s"]
                    plots[name].append((max(size, 1), rate))
                    costs[name].append((size, 1 / rate))
                rows.append(row)
        self.tables.append((["bytes", "get /s", "", "set /s", ""], rows))
        self.plots.append(("requests a second by payload", "bytes of data", "requests/s", plots))
        for name, of in costs.items():
            # Long payloads cost per byte. Compare the lowest cost per byte with that of the longest payload.
            each = [cost / size for size, cost in of if size >= 16_000] or [of[-1][1] / of[-1][0]]
            self.judge(f"time of a byte of a long {name}", min(each), each[-1], 2)


class Children(Dimension):
    """Up to a million children of one znode: adding one, changing one, and listing all."""

    def measure(self):
        steps = (1000, 10_000, 50_000) if self.quick else (1000, 10_000, 100_000, 1_000_000)
        rows, costs, lists = [], [], []
        with One("zoo", {"jute.maxbuffer": 64 << 20}) as server:
            client = Client(server.server.host, server.server.port, timeout_ms=SESSION_MS, answer_seconds=120)
            client.create("/wide")
            have = 0
            for count in steps:
                # The last thousand of each step are measured; the names are short, as a queue's would be.
                self._make(client, have, count - 1000)
                begin = time.monotonic()
                self._make(client, count - 1000, count)
                create = (time.monotonic() - begin) / 1000
                have = count
                begin = time.monotonic()
                bodies = [set_data_body(f"/wide/n{at:07}", b"y" * 100, -1) for at in range(count - 1000, count)]
                assert all(err == OK for _, err, _ in client.ask_all(Op.SET_DATA, bodies))
                change = (time.monotonic() - begin) / 1000
                times = []
                for _ in range(3):
                    begin = time.monotonic()
                    _, err, body = client.ask(Op.GET_CHILDREN2, path_watch("/wide", False))
                    times.append(time.monotonic() - begin)
                    assert err == OK and int.from_bytes(body[:4], "big") == count, f"{err}, {len(body)} bytes"
                took = sorted(times)[1]
                rows.append(
                    [f"{count:,}", f"{create * 1e6:.1f} µs", f"{change * 1e6:.1f} µs", with_unit(took, "s"), f"{took / count * 1e9:.0f} ns"]
                )
                costs.append((count, create, change))
                lists.append((count, took))
            client.drop()
        self.tables.append((["children", "one more (pipelined)", "setData on one", "the list of all", "of one name"], rows))
        self.plots.append(
            ("the list of all children of one znode", "children", "µs", {"getChildren2": [(count, took * 1e6) for count, took in lists]})
        )
        self.judge("time to add a child", min(cost for _, cost, _ in costs), costs[-1][1], 3)
        self.judge("time to change a child", min(cost for _, _, cost in costs), costs[-1][2], 3)
        self.judge("time per name in the list", min(took / count for count, took in lists), lists[-1][1] / lists[-1][0], 3)

    @staticmethod
    def _make(client, first, last):
        for begin in range(first, last, 10_000):
            bodies = [create_body(f"/wide/n{at:07}", b"x" * 10, OPEN, 0) for at in range(begin, min(last, begin + 10_000))]
            assert all(err == OK for _, err, _ in client.ask_all(Op.CREATE, bodies))


class Watches(Dimension):
    """Up to a million watches that never fire: memory per watch, and the cost for other clients."""

    def measure(self):
        steps = (0, 10_000, 50_000) if self.quick else (0, 10_000, 100_000, 1_000_000)
        rows, plots, memory = [], {"with watches": [], "without": []}, []
        # Disk speed varies over time, so alternate with a second server that has no watches.
        with One("zoo") as server, One("zoo") as unwatched:
            sides = {"with watches": server, "without": unwatched}
            for side in sides.values():
                self.load.prepare(side.hosts, keys=1000)
            clients = [Client(server.server.host, server.server.port, timeout_ms=SESSION_MS, answer_seconds=60) for _ in range(10)]
            before, have = server.resident_bytes(), 0
            for count in steps:
                # Exists watches on missing paths, so that each adds a watch but no znode.
                for begin in range(have, count, 10_000):
                    client = clients[begin // 10_000 % len(clients)]
                    bodies = [path_watch(f"/watched/n{at:07}", True) for at in range(begin, min(count, begin + 10_000))]
                    client.ask_all(Op.EXISTS, bodies)
                have = count
                held = server.resident_bytes() - before
                rates = {name: [] for name in sides}
                for turn in range(4):
                    for name in sorted(sides, reverse=turn % 2 == 1):
                        for client in clients:
                            client.ping()
                        result = self.run("set", sides[name].hosts, f"watches {count} {name}", duration="500ms" if self.quick else "1s")
                        rates[name].append(result["per_second"])
                watched, without = (statistics.median(rates[name]) for name in sides)
                for name, rate in zip(sides, (watched, without)):
                    plots[name].append((max(1, count), rate))
                rows.append(
                    [f"{count:,}", f"{held / count:.0f} B" if count else "", number(watched), number(without), f"{without / watched:.2f}"]
                )
                if count:
                    memory.append(held / count)
            for client in clients:
                client.drop()
        self.tables.append((["watches", "memory of one", "set elsewhere /s", "on a server without", "time of one, to that"], rows))
        self.plots.append(("writes elsewhere by watches", "watches", "requests/s", plots))
        self.judge("time of a write that fires no watch", 1 / plots["without"][-1][1], 1 / plots["with watches"][-1][1], 1.5)
        self.verdicts.append((memory[-1] <= 400, f"memory of a watch: {memory[-1]:.0f} B, at most 400 expected"))


class Members(Dimension):
    """One, three and five servers, all on this machine: writes share its cores and its disk."""

    def measure(self):
        rows, rates = [], []
        for members in (1, 3) if self.quick else (1, 3, 5):
            with One("zoo") if members == 1 else Three("zoo", members) as servers:
                self.load.prepare(servers.hosts, keys=1000)
                write = self.run("set", servers.hosts, f"members set {members}")
                read = self.run("get", servers.hosts, f"members get {members}")
                lone = self.run("set", servers.hosts, f"members lone {members}", connections=1, outstanding=1)
            rates.append((members, write["per_second"]))
            rows.append([members, number(write["per_second"]), number(read["per_second"]), with_unit(lone["latency_us"]["p50"], "us")])
        self.tables.append((["members", "set /s", "get /s", "lone write, median"], rows))
        self.plots.append(("writes by members", "members", "requests/s", {"setData": rates}))
        # Every member repeats the work of a write on the same cores. So the cost grows in proportion, plus the
        # protocol's overhead.
        each = [1 / rate / members for members, rate in rates]
        self.judge("time of a write and member", min(each), each[-1], 3)


class Concurrency(Dimension):
    """Connections × outstanding requests, from 1 × 1 up: our server must never be slower than Apache's."""

    def measure(self):
        grid = [(1, 1), (1, 4), (1, 32), (4, 1), (4, 32), (32, 1), (32, 4), (32, 32), (256, 1), (256, 4)]
        if not self.quick:
            grid += [(1, 256), (1, 1024), (256, 32), (1000, 1), (1000, 8)]
        rates = {}
        rounds = 1 if self.quick else 2
        for at in range(rounds):
            for kind in ("apache", "zoo") if at % 2 == 0 else ("zoo", "apache"):
                with One(kind) as server:
                    self.load.prepare(server.hosts, keys=1000)
                    for work in ("get", "set"):
                        # Warm up the JVM first.
                        self.run(work, server.hosts, f"concurrency warm {kind} {work}", duration="2s", warm_up="0s")
                        for connections, outstanding in grid:
                            result = self.run(
                                work,
                                server.hosts,
                                f"concurrency {kind} {work} {connections} {outstanding}",
                                duration="700ms" if self.quick else "1500ms",
                                warm_up="300ms",
                                connections=connections,
                                outstanding=outstanding,
                            )
                            rates.setdefault((work, connections, outstanding), {}).setdefault(kind, []).append(result["per_second"])
        for work in ("get", "set"):
            rows = []
            for connections, outstanding in sorted(grid):
                of = rates[work, connections, outstanding]
                theirs, ours = (sorted(of[kind])[len(of[kind]) // 2] for kind in ("apache", "zoo"))
                rows.append([f"{connections:,} × {outstanding:,}", number(theirs), number(ours), f"{ours / theirs:.1f} ×"])
                if ours < theirs:
                    self.verdicts.append((False, f"{work}, {connections} × {outstanding}: {ours / theirs:.2f} of Apache's"))
            self.tables.append(([f"{work}, connections × outstanding", "Apache /s", "ours /s", "ratio"], rows))
            self.plots.append(
                (
                    f"{work}: requests a second by requests outstanding in all",
                    "outstanding in all",
                    "requests/s",
                    {
                        name: sorted(
                            (connections * outstanding, max(rates[work, connections, outstanding][kind]))
                            for connections, outstanding in grid
                        )
                        for kind, name in (("apache", "Apache ZooKeeper"), ("zoo", "zoo-server"))
                    },
                )
            )
        if not any(not met for met, _ in self.verdicts):
            self.verdicts.append((True, f"never slower than Apache, at {2 * len(grid)} points"))


DIMENSIONS = {
    "connections": Connections,
    "znodes": Znodes,
    "payload": Payload,
    "children": Children,
    "watches": Watches,
    "members": Members,
    "concurrency": Concurrency,
}


class Growth:
    def __init__(self, quick):
        self.quick = quick
        self.load = Load(os.environ.get("ZOO_BENCH", server_binary()), os.path.join(OUT, "json"))

    @staticmethod
    def say(what):
        print(what, flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=DIMENSIONS, help="may be repeated")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--no-set-up", action="store_true", help="do not install or build anything")
    options = parser.parse_args()
    if options.list:
        for name, of in DIMENSIONS.items():
            print(f"{name:12} {of.__doc__}")
        return 0
    set_up(not options.no_set_up)
    where = machine.describe(OUT, server_binary())
    growth = Growth(options.quick)
    parts, verdicts, kept = [plot.paragraph(machine.in_words(where))], [], {}
    failed = 0
    for name, of in DIMENSIONS.items():
        if options.only and name not in options.only:
            continue
        dimension = of(growth)
        begin = time.monotonic()
        print(f"\n{name}: {of.__doc__}", flush=True)
        try:
            dimension.measure()
        except Exception as error:
            failed += 1
            print(f"NOT MEASURED {name}: {error}", flush=True)
            continue
        for header, rows in dimension.tables:
            print(plain(header, rows, indent="  "), flush=True)
        for met, verdict in dimension.verdicts:
            print(f"  {'ok    ' if met else 'GROWS '} {verdict}", flush=True)
        print(f"  ({time.monotonic() - begin:.0f} s)", flush=True)
        verdicts += dimension.verdicts
        kept[name] = {"tables": dimension.tables, "verdicts": dimension.verdicts, "plots": dimension.plots}
        parts.append(plot.paragraph(name, "h2") + plot.paragraph(of.__doc__))
        parts += [plot.table(header, rows) for header, rows in dimension.tables]
        parts += [plot.lines(*of_plot) for of_plot in dimension.plots]
        parts += [plot.paragraph(("" if met else "GROWS: ") + verdict) for met, verdict in dimension.verdicts]
    with open(os.path.join(OUT, "growth.html"), "w") as file:
        file.write(plot.page("How cost grows", parts))
    with open(os.path.join(OUT, "growth.json"), "w") as file:
        json.dump({"format": "zoo-growth-1", "machine": where, "dimensions": kept}, file, indent=1)
    met = sum(met for met, _ in verdicts)
    print(f"\n{met} of {len(verdicts)} as expected; {os.path.relpath(OUT)}: growth.html, growth.json")
    return 2 if failed else 0 if met == len(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
