"""Compares the throughput of two builds of our server, to about 1 % even on a noisy machine.

    benches/compare/builds OLD NEW                 two `zoo-server` binaries; about 4 minutes
    benches/compare/builds OLD NEW --at-most 2     fails if NEW is more than 2 % slower in any row

Build both with `cargo build --profile dist`. Copy target/dist/zoo-server before you make a change, and pass the copy as OLD.

Both builds run at the same time, each under its own pipelined load, so the machine's noise affects both alike. They
compete for the cores, and the more efficient build completes more requests. This method needs a load that uses all
cores, as on a small machine. It does not measure latency or the maximum throughput.
"""

import argparse
import contextlib
import math
import os
import statistics
import sys
import tempfile

from benches.compare.lib.begin import set_up
from benches.compare.lib.load import Load, results_of
from benches.compare.lib.sides import One, Three

KEYS, DATA = 1000, 100
SETUPS = (("one server", One, ("get", "set", "create")), ("three servers", Three, ("set",)))
LOAD = {"data": DATA, "connections": 32, "outstanding": 32, "warm_up": "0s", "duration": "3s", "reuse": True, "keep_znodes": True}


def measure(load, binaries, setup, workloads):
    """Starts both builds in the order of `binaries`. Yields each workload with the requests per second of each build."""
    with contextlib.ExitStack() as running:
        hosts = {}
        for build, binary in binaries:
            os.environ["ZOO_SERVER"] = binary
            hosts[build] = running.enter_context(setup("zoo")).hosts
            load.prepare(hosts[build], keys=KEYS, data=DATA)
        for work in workloads:
            keys = None if work == "create" else KEYS
            results = results_of([load.start(work, hosts[build], name=build, keys=keys, **LOAD) for build in hosts])
            yield work, {build: result["per_second"] for build, result in zip(hosts, results)}


def program(path):
    if not (os.path.isfile(path) and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{path} is not an executable file")
    return os.path.abspath(path)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("old", type=program, help="the binary before the change")
    parser.add_argument("new", type=program, help="the binary after the change; it also generates both loads")
    parser.add_argument("--rounds", type=int, default=12, help="more rounds give a smaller error (default: 12)")
    parser.add_argument("--at-most", type=float, default=math.inf, metavar="PERCENT", help="the allowed mean slowdown")
    options = parser.parse_args()
    if options.rounds < 2:
        parser.error("--rounds must be at least 2")
    set_up(False)
    binaries, changes = [("old", options.old), ("new", options.new)], {}
    with tempfile.TemporaryDirectory() as folder:
        load = Load(options.new, folder)
        for number in range(1, options.rounds + 1):
            print(f"round {number} of {options.rounds}", file=sys.stderr, flush=True)
            binaries.reverse()
            for name, setup, workloads in SETUPS:
                for work, rates in measure(load, binaries, setup, workloads):
                    changes.setdefault(f"{work}, {name}", []).append(100 * (rates["new"] / rates["old"] - 1))
    print("Change of throughput: the mean of all rounds, and twice its standard error.")
    for row, values in changes.items():
        print(f"{row:22} {statistics.mean(values):+5.1f} % ± {2 * statistics.stdev(values) / math.sqrt(len(values)):.1f}")
    slower = [row for row, values in changes.items() if statistics.mean(values) < -options.at_most]
    for row in slower:
        print(f"FAILED: {row} is more than {options.at_most:g} % slower")
    return 1 if slower else 0


if __name__ == "__main__":
    sys.exit(main())
