"""Compares zoo_server with Apache ZooKeeper and etcd on this machine, runs the fio profiles, and writes one HTML report.

    benches/compare/run                          everything; about 90 minutes
    benches/compare/run --folder /mnt/nvme/b     with all data on that disk, which needs 30 GiB
    benches/compare/run --rounds 1               about 45 minutes
    benches/compare/run --quick                  a smoke test of 5 minutes, whose figures mean nothing

It installs and builds what is missing. The report is target/compare/report.html. The exit code is 1 if something could
not be measured; the report then says what. Only root can measure the pause after a dead machine.
"""

import argparse
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from benches.binaries import bench_binary
from benches.compare.lib import machine
from benches.compare.lib.begin import set_up
from benches.compare.lib.contenders import ETCD as ETCD_BINARY
from benches.compare.lib.contenders import Etcd, ZooKeeper
from benches.compare.lib.failover import CRASH, DEAD_MACHINE, pause_after
from benches.compare.lib.load import Failed
from benches.compare.lib.report import APACHE, BACKENDS, ETCD, OURS, Report
from benches.compare.lib.sides import ROOT, One, in_turns, server_binary, wait_quiet
from benches.compare.lib.workloads import WORKLOADS
from tests.system.lib.ensemble import namespaces_permitted
from tests.system.lib.releases import NEWEST, fetch

OUT = Path(ROOT, "target", "compare")
PARTS = ("one", "three", "fio")
# The programs in benches/, and the variables that name their binaries.
BENCHES = {"etcd": "ZOO_ETCD_BENCH", "log": "ZOO_LOG_BENCH"}
FREE_GIB_MIN = 30
# Apache runs all workloads for this long before the first measurement, so that the JVM compiles its code.
JVM_WARM_UP_SECONDS = 20
FAILOVER_ROUNDS = 3
# 10,000 clients, and some files.
DESCRIPTORS_MIN = 11_000


class Comparison:
    def __init__(self, options):
        self.options, self.began, self.running = options, time.monotonic(), []
        self.results = {
            "machine": machine.describe(options.folder, server_binary(), ETCD_BINARY),
            "options": vars(options),
            "workloads": {},
            "backends": {},
            "others": {},
            "fio": [],
            "missing": [],
        }

    def say(self, what):
        print(f"{(time.monotonic() - self.began) / 60:5.1f} min  {what}", file=sys.stderr, flush=True)

    def miss(self, what):
        self.say(f"NOT MEASURED: {what}")
        self.results["missing"].append(what.splitlines()[0])

    def note(self, name, unit, side, value):
        self.results["others"].setdefault(name, {"unit": unit, "values": {}})["values"].setdefault(side, []).append(value)

    def wait_quiet(self):
        wait_quiet([pid for contender in self.running for pid in contender.pids])

    def compare(self, count):
        """Measures everything with `count` servers. All sides run at once, but only one has load at a time."""
        obstacle = count > 1 and namespaces_permitted()
        settings = count, self.options.keys, "loopback" if obstacle else "namespaces"
        with ExitStack() as stack:
            self.running = []

            def start(name, create):
                self.say(f"starting {name} with {count} server{'s' * (count > 1)}, and creating {self.options.keys:,} znodes")
                self.running.append(contender := stack.enter_context(closing(create())))
                contender.prepare()
                return contender

            names = BACKENDS if has_ring() else BACKENDS[1:]
            backends = {name: start(f"{OURS} on {name}", lambda: ZooKeeper(*settings, name)) for name in names}
            ours = backends[names[0]]
            if names != BACKENDS:
                self.miss("io_uring, which cannot serve the sockets of this machine; zoo_server uses epoll")
                backends = {}
            sides = {OURS: ours, APACHE: start(APACHE, lambda: ZooKeeper(*settings)), ETCD: start(ETCD, lambda: Etcd(*settings))}
            for side in sides if count == 1 else []:
                self.note("Resident memory of one server", "bytes", side, sides[side].resident_bytes())
            for workload in [] if self.options.quick else reversed(WORKLOADS[count]):
                self.run(APACHE + " warms up", sides[APACHE], workload, JVM_WARM_UP_SECONDS / len(WORKLOADS[count]), 0)
            for workload in WORKLOADS[count]:
                self.measure("backends", backends, workload, self.options.backend_rounds, self.options.backend_seconds, 0)
                self.measure("workloads", sides, workload, self.options.rounds, self.options.seconds, 0 if self.options.quick else 2)
            if obstacle:
                self.miss(f"the pause after {DEAD_MACHINE}, which needs network namespaces ({obstacle})")
            for fault in [] if count == 1 else [CRASH] if obstacle else [CRASH, DEAD_MACHINE]:
                self.measure_pause(sides, fault)

    def run(self, side, contender, workload, seconds, warm_up):
        self.wait_quiet()
        try:
            result = contender.run(workload, seconds, warm_up)
        except Failed as failure:
            return self.miss(f"{workload.name}, {side}: {failure}")
        self.say(f"{workload.name}, {side}: {result['per_second']:,.0f} /s")
        return result

    def measure(self, table, sides, workload, rounds, seconds, warm_up):
        for side in in_turns(sides, rounds) if sides else []:
            if result := self.run(side, sides[side], workload, seconds, warm_up):
                self.results[table].setdefault(workload.name, {}).setdefault(side, []).append(result)

    def measure_pause(self, sides, fault):
        for side in in_turns(sides, 1 if self.options.quick else FAILOVER_ROUNDS):
            self.wait_quiet()
            seconds = pause_after(fault, sides[side])
            self.say(f"{fault}, {side}: writes pause for {seconds:.3f} s")
            self.note(f"Pause of writes after {fault}", "s", side, seconds)

    def fio(self):
        self.say("running the fio profiles")
        folder = Path(self.options.folder, "fio")
        (folder / "result.json").unlink(missing_ok=True)
        length = ["--seconds", "0.2", "--only", "efficiency"] if self.options.quick else []
        subprocess.run(
            [Path(ROOT, "fio-profiles", "run"), "--folder", folder, "--rounds", str(self.options.rounds), *length], stdout=sys.stderr
        )
        # Its exit code also reports a missed target, which the tables show.
        if (folder / "result.json").exists():
            self.results["fio"] = json.loads((folder / "result.json").read_text())["tables"]
        else:
            self.miss("the fio profiles, which failed")

    def measure_part(self, part):
        # Otherwise the kernel would write old data to disk during a measurement.
        os.sync()
        try:
            self.fio() if part == "fio" else self.compare({"one": 1, "three": 3}[part])
        except (AssertionError, RuntimeError, Failed) as error:
            self.miss(f"the rest of the part “{part}”: {error}")


def has_ring():
    """Whether io_uring can serve the sockets of this machine."""
    try:
        with One("zoo", {"zoo.io": "io_uring"}) as one:
            return "sockets use epoll" not in one.server.log()
    except RuntimeError as error:
        if "zoo.io=io_uring" not in str(error):
            raise
        return False


def positive(kind):
    def parse(text):
        if (value := kind(text)) < 1:
            raise argparse.ArgumentTypeError("must be at least 1")
        return value

    parse.__name__ = kind.__name__
    return parse


def parse():
    parser = argparse.ArgumentParser(prog="benches/compare/run", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--folder", type=os.path.abspath, default=os.environ["ZOO_TEST_TMP"], help="for all data (default: target/compare/data)"
    )
    parser.add_argument("--rounds", type=positive(int), default=3, help="default: 3")
    parser.add_argument("--seconds", type=positive(int), default=30, help="of one measurement (default: 30)")
    parser.add_argument("--keys", type=positive(int), default=1_000_000, help="the number of znodes (default: a million)")
    parser.add_argument("--backend-rounds", type=positive(int), default=5, help="for io_uring against epoll (default: 5)")
    parser.add_argument("--backend-seconds", type=positive(int), default=6, help="default: 6")
    parser.add_argument("--only", action="append", choices=PARTS, help="only one server, three servers or fio; may be repeated")
    parser.add_argument("--quick", action="store_true", help="a smoke test")
    parser.add_argument(
        "--no-set-up",
        action="store_true",
        help=f"skip the packages and the server's build. ZOO_SERVER, {' and '.join(BENCHES.values())} may name binaries",
    )
    parser.add_argument("--readme", action="store_true", help="measure nothing, but write the last results to both README files")
    options = parser.parse_args()
    if options.quick:
        vars(options).update(rounds=1, seconds=2, keys=10_000, backend_rounds=1, backend_seconds=1)
    return options


def check_machine(folder):
    try:
        os.makedirs(folder, exist_ok=True)
        tempfile.TemporaryFile(dir=folder).close()
    except OSError as error:
        sys.exit(f"benches/compare/run: cannot write to {folder}: {error.strerror}")
    if (free := shutil.disk_usage(folder).free >> 30) < FREE_GIB_MIN:
        sys.exit(f"benches/compare/run: {folder} has {free} GiB free, but needs {FREE_GIB_MIN}; choose another with --folder")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    if most < DESCRIPTORS_MIN:
        sys.exit(f"benches/compare/run: a process may open only {most} files; raise `ulimit -Hn` to {DESCRIPTORS_MIN}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def write_readmes():
    results = json.loads((OUT / "results.json").read_text()) if (OUT / "results.json").exists() else None
    if not results or results["options"]["quick"] or results["options"]["only"]:
        sys.exit("benches/compare/run: --readme needs the results of a run without --quick and --only")
    Report(results).write_readmes()


def main():
    options = parse()
    if options.readme:
        return write_readmes()
    check_machine(options.folder)
    set_up(not options.no_set_up, BENCHES)
    for program in (server_binary(), ETCD_BINARY):
        if not os.access(program, os.X_OK):
            sys.exit(f"benches/compare/run: cannot run {program}; omit --no-set-up, and unset ZOO_SERVER")
    for bench, variable in BENCHES.items():
        os.environ[variable] = bench_binary(bench, variable)
    os.environ |= {"ZOO_TEST_TMP": options.folder, "ZOO_APACHE_CP": fetch(NEWEST).class_path}
    comparison = Comparison(options)
    OUT.mkdir(parents=True, exist_ok=True)
    for part in options.only or PARTS:
        comparison.measure_part(part)
        (OUT / "results.json").write_text(json.dumps(comparison.results))
    report = Report(comparison.results)
    (OUT / "report.html").write_text(report.page())
    print(f"{report.text()}\n\nThe report with all plots: {OUT / 'report.html'}")
    return int(bool(comparison.results["missing"]))


if __name__ == "__main__":
    sys.exit(main())
