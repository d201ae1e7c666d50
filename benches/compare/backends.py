"""Compares the throughput of the epoll backend with that of io_uring.

    benches/compare/backends                   about 3 minutes; fails if epoll reaches less than 70 % in any row

The backends take turns, so that each has the machine for itself. A row shows the medians of all rounds.
"""

import argparse
import os
import statistics
import sys
import tempfile

from benches.compare.lib.begin import set_up
from benches.compare.lib.load import Load
from benches.compare.lib.sides import One, Three
from benches.compare.lib.stages import DATA, KEYS
from tests.lib.servers import zoo_binary

BACKENDS = ("io_uring", "epoll")
# The workload, the connections, and the outstanding requests of each connection.
WRITES = (("set", 32, 32), ("set", 16, 1), ("set", 1, 1))
SETUPS = (("one server", One, (("get", 32, 32), ("get", 64, 1), *WRITES, ("create", 32, 32))),
          ("three servers", Three, WRITES))


def measure(load, backend):
    """Yields each row's name and its requests per second."""
    os.environ["SERVER_JVMFLAGS"] = f"-Dzookeeper.zoo.io={backend}"
    for name, setup, workloads in SETUPS:
        with setup("zoo") as servers:
            for pid in servers.pids:
                with open(f"/proc/{pid}/maps") as maps:
                    assert ("[io_uring]" in maps.read()) == (backend == "io_uring"), f"the server does not use {backend}"
            load.prepare(servers.hosts, keys=KEYS, data=DATA)
            for work, connections, outstanding in workloads:
                result = load.run(work, servers.hosts, name=backend, keys=KEYS, data=DATA, connections=connections,
                                  outstanding=outstanding, warm_up="500ms", duration="2s", reuse=True, keep=True)
                yield f"{work} {connections} x {outstanding}, {name}", result["per_second"]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3, help="more rounds give a smaller error (default: 3)")
    parser.add_argument("--at-least", type=float, default=70, metavar="PERCENT", help="the share that epoll must reach")
    options = parser.parse_args()
    if not os.access(zoo_binary(), os.X_OK):
        parser.error(f"cannot run {zoo_binary()}: run cargo build --release, or set ZOO_SERVER")
    set_up(False)
    rates = {}
    with tempfile.TemporaryDirectory() as folder:
        load = Load(zoo_binary(), folder)
        for number in range(options.rounds):
            print(f"round {number + 1} of {options.rounds}", file=sys.stderr, flush=True)
            for backend in BACKENDS[::-1] if number % 2 else BACKENDS:
                for row, rate in measure(load, backend):
                    rates.setdefault(row, {}).setdefault(backend, []).append(rate)
    print(f"{'requests per second':30} {'io_uring':>10} {'epoll':>10}")
    failures = 0
    for row, measured in rates.items():
        uring, epoll = (statistics.median(measured[backend]) for backend in BACKENDS)
        is_slow = 100 * epoll / uring < options.at_least
        failures += is_slow
        print(f"{row:30} {uring:10,.0f} {epoll:10,.0f} {100 * epoll / uring:5.0f} %{'  FAILED' if is_slow else ''}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
