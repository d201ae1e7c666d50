"""Measures rates and times, and prints each beside its target.

    benches/compare/targets                        everything; about 3 hours
    benches/compare/targets tls restore            only these
    benches/compare/targets --quick                a smoke test, whose figures mean nothing
    benches/compare/targets operations --readme    publishes the last table of `operations`

A missed target is no error. The exit code is 1 if something could not be measured: a server died, a write was lost, or
the machine lacks something. It needs root, 20 GiB of memory, and 80 GiB in ZOO_TEST_TMP (default: target/compare/data).
Apache is Debian's release, unless ZOO_APACHE_CP names another class path. Operations, cores, distance and applications use the newest.
"""

import argparse
import collections
import os
import resource
import sys
import time
import traceback

from benches.compare.lib import machine
from benches.compare.lib.begin import set_up
from benches.compare.lib.figures import plain
from benches.compare.lib.measurement import MET, MISSED, Run
from benches.compare.lib.sides import server_binary
from benches.compare.topics import (
    applications,
    backends,
    backup,
    cores,
    damage,
    distance,
    failover,
    floods,
    large_trees,
    matrix,
    operations,
    scaling,
    sessions,
    storage,
    writes,
)
from tests.system.lib.servers import check_no_deaths

TOPICS = (
    *(operations, cores, writes, storage, large_trees, backup, damage, sessions, scaling, backends),
    *(floods, failover, distance, matrix, applications),
)
MEASUREMENTS = {each.__name__.replace("_", "-"): each for topic in TOPICS for each in topic.MEASUREMENTS}


def measure(name, options):
    """Returns the rows only when all servers have stopped, because a death voids the figures."""
    try:
        with Run(options.quick, options.beside, options.rows) as run:
            return list(MEASUREMENTS[name](run))
    finally:
        check_no_deaths()


def parse():
    names = "\n".join(f"  {name:16}{each.__doc__}" for name, each in MEASUREMENTS.items())
    parser = argparse.ArgumentParser(
        prog="benches/compare/targets",
        description=__doc__,
        epilog=f"measurements:\n{names}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", default=list(MEASUREMENTS), metavar="NAME", help="default: all")
    parser.add_argument("--quick", action="store_true", help="a smoke test")
    parser.add_argument("--no-set-up", action="store_true", help="skip the packages and the server's build. ZOO_SERVER may name a binary")
    parser.add_argument("--beside", action="append", default=[], metavar="BINARY", help="another build, to compare it with ours")
    parser.add_argument("--rows", default="", metavar="PATTERN", help="a regular expression for the rows of the larger tables")
    parser.add_argument("--readme", action="store_true", help=f"measure nothing, but write the last `operations` to {operations.PAGE}")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in MEASUREMENTS]:
        parser.error(f"there is no measurement {unknown[0]}; --help lists them")
    if options.readme and (options.names != ["operations"] or options.quick or options.beside or options.rows):
        parser.error("--readme writes only the whole table of `operations`; run `benches/compare/targets operations --readme`")
    return options


def main():
    options = parse()
    if options.readme:
        return operations.publish()
    set_up(not options.no_set_up)
    if not os.access(server_binary(), os.X_OK):
        sys.exit(f"benches/compare/targets: cannot run {server_binary()}; omit --no-set-up, and unset ZOO_SERVER")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(machine.in_words(machine.describe(os.environ["ZOO_TEST_TMP"], server_binary())))
    verdicts, broken = collections.Counter(), []
    for name in options.names:
        print(f"\n{name}: {MEASUREMENTS[name].__doc__}", flush=True)
        begin = time.monotonic()
        try:
            rows = measure(name, options)
        except Exception:
            print(f"{traceback.format_exc()}NOT MEASURED: {name}")
            broken.append(name)
            continue
        verdicts.update(row.verdict for row in rows)
        print(plain(["", "Result", "Target", ""], rows, "  "), f"  ({time.monotonic() - begin:.0f} s)", sep="\n")
    print(f"\nTargets: {verdicts[MET]} met, {verdicts[MISSED]} missed." + " With --quick, that means nothing." * options.quick)
    if broken:
        print(f"NOT MEASURED: {', '.join(broken)}")
    return int(bool(broken))


if __name__ == "__main__":
    sys.exit(main())
