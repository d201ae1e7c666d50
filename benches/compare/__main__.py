"""Compares our server with Apache ZooKeeper on one machine, and reports a ratio for every row of the target table.

    benches/compare/run                        all rows, three rounds (half an hour)
    benches/compare/run --quick                one short round, as a smoke test
    benches/compare/run --only reads --only lone --rounds 5
    benches/compare/run --list                 the rows and their targets
    benches/compare/run --readme               writes the tables to benches/README.md

Apache ZooKeeper is Debian's package, which tests/lib/setup installs. ZOO_APACHE_CP selects the class path of another
release. Both servers use the same zoo.cfg and their default durability, with their data in target/compare. Each round
measures one server after the other. Where the results may be close (one outstanding request), they alternate at every
point. `zoo-server bench` generates the load on the same cores. Figures are medians over the rounds, with the lowest and
highest ratio of a round.

Results go to target/compare: results.json (every figure of every round), table.md, and report.html (percentiles of all
runs). The exit code is 1 if a target was missed, and 2 if a measurement failed.
"""

import argparse
import json
import os
import sys
import time
import traceback

from benches.compare.lib import machine
from benches.compare.lib.begin import set_up
from benches.compare.lib.figures import Samples, markdown, number, write_tables
from benches.compare.lib.load import Load
from benches.compare.lib.rows import ROWS, SWEEP
from benches.compare.lib.sides import HEAP, KINDS, NAMES, ROOT, server_binary
from benches.compare.lib.stages import RATE, SNAPSHOT_RATE, STAGES, WRITE_PERCENT, Stages, Times

OUT = os.path.join(ROOT, "target", "compare")


def measure(stages, rounds, names, say):
    """Runs all rounds, and returns the failures."""
    failures = []
    for number_of_round in range(1, rounds + 1):
        for stage in names:
            # Alternate the order, because the first server runs on a cooler machine.
            for kind in KINDS if number_of_round % 2 else reversed(KINDS):
                try:
                    getattr(stages, stage)(kind, number_of_round)
                except KeyboardInterrupt:
                    raise
                except Exception as error:
                    failures.append(f"{stage}, {NAMES[kind]}, round {number_of_round}: {error}")
                    say(f"FAILED {failures[-1]}")
                    traceback.print_exc()
    return failures


def verdicts(samples, rows):
    return [verdict for row in rows for verdict in row.verdicts(samples)]


def table(found):
    return markdown(
        ["work", NAMES["apache"], NAMES["zoo"], "ratio", "wanted", ""],
        [[line.what, line.theirs, line.ours, line.ratio, line.wanted, "met" if line.met else "missed"] for line in found],
    )


def sweep_table(samples, render):
    """Throughput by the number of clients."""
    rows = []
    for work in ("get", "set"):
        for clients in SWEEP:
            name = f"sweep {work} {clients}"
            if samples.has(name, *KINDS):
                rows.append(
                    [
                        f"{work}, {clients} client{'s' * (clients > 1)}",
                        *(f"{number(samples.median(name, kind))} /s" for kind in KINDS),
                        f"{samples.ratio(name):.1f} ×",
                    ]
                )
    return (
        render(["one request outstanding on each connection", *(NAMES[kind] for kind in KINDS), "ratio"], rows)
        if rows
        else ""
    )


def conditions(where, rounds, times):
    return (
        f"Measured on {machine.in_words(where)}. Both servers in turn in one run, {rounds} round{'s' * (rounds > 1)}, medians; load and server "
        f"on the same cores; default durability (every write synced before it is acknowledged), snapCount at its default; Java with "
        f"`{' '.join(HEAP)}`; 100 bytes of data. After a warm-up of {times.warm_up:g} s (three servers: twice that) {times.measure:g} s are "
        f"measured, {times.rate:g} s at the fixed rate, {times.rate / 2:g} s beside snapshots, {times.short:g} s a point with one request outstanding."
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, help="default: 3, or 1 with --quick")
    parser.add_argument("--quick", action="store_true", help="short measurements with unreliable figures")
    parser.add_argument("--only", action="append", metavar="ROW", help="only this row; may be repeated")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--readme", action="store_true", help="write the tables to benches/README.md")
    parser.add_argument("--rate", type=int, default=RATE, help="requests per second for the rows with a fixed rate (%(default)s)")
    parser.add_argument("--no-set-up", action="store_true", help="do not install or build anything")
    options = parser.parse_args()
    if options.list:
        for row in ROWS:
            print(f"{row.name:14} {row.what}")
        return 0
    names = [row.name for row in ROWS]
    if unknown := set(options.only or ()) - set(names):
        parser.error(f"no row {', '.join(sorted(unknown))}; there are {', '.join(names)}")
    rows = [row for row in ROWS if not options.only or row.name in options.only]
    if options.readme and (options.quick or options.only):
        parser.error("--readme replaces all results in benches/README.md: omit --quick and --only")
    set_up(not options.no_set_up)
    times = Times.quick() if options.quick else Times.full()
    rounds = options.rounds or (1 if options.quick else 3)
    begin = time.monotonic()

    def say(what):
        print(f"{time.monotonic() - begin:6.0f} s  {what}", flush=True)

    where = machine.describe(OUT, server_binary())
    samples = Samples()
    load = Load(os.environ.get("ZOO_BENCH", server_binary()), os.path.join(OUT, "json"))
    stages = Stages(load, samples, times, {row.name for row in rows}, options.rate, say)
    wanted = [stage for stage in STAGES if any(row.stage == stage for row in rows)]
    # The failover tool runs its own rounds.
    failures = measure(stages, rounds, [stage for stage in wanted if stage != "failover"], say)
    if "failover" in wanted:
        failures += measure(stages, 1, ["failover"], say)

    found = verdicts(samples, rows)
    text = f"{conditions(where, rounds, times)}\n\n{table(found)}\n"
    if any(row.name.startswith("rate") or row.name == "snapshot" for row in rows):
        text += (
            f"\nThe fixed rate is {stages.rate:,} requests/s, {WRITE_PERCENT} % of them writes, over 32 connections, latency counted from when each request was due; beside snapshots it is "
            f"{SNAPSHOT_RATE:,}.\n"
        )
    for line in found:
        if not line.met and line.note:
            text += f"\nMissed: {line.what}. {line.note[0].upper()}{line.note[1:]}.\n"
    if told := sweep_table(samples, markdown):
        text += f"\n{told}\n"
    print(f"\n{text}")
    for line in found:
        print(f"{'met   ' if line.met else 'MISSED'} {line.what}: {line.spread}" + (f"; {line.note}" if line.note else ""))
    os.makedirs(OUT, exist_ok=True)
    with open(os.path.join(OUT, "results.json"), "w") as file:
        json.dump(
            {
                "format": "zoo-compare-1",
                "machine": where,
                "rounds": rounds,
                "quick": options.quick,
                "heap": HEAP,
                "rate": stages.rate,
                "samples": samples.as_dict(),
                "verdicts": [vars(line) for line in found],
                "failures": failures,
            },
            file,
            indent=1,
        )
    with open(os.path.join(OUT, "table.md"), "w") as file:
        file.write(text)
    try:
        report = load.report(os.path.join(OUT, "report.html"))
        print(f"\n{os.path.relpath(OUT)}: results.json, table.md" + (", report.html" if report else ""))
    except Exception as error:
        failures.append(f"the report: {error}")
    for failure in failures:
        print(f"NOT MEASURED {failure}")
    missing = [row.name for row in rows if not row.verdicts(samples)]
    if missing:
        print(f"NOT MEASURED {', '.join(missing)}")
    if options.readme and not (failures or missing):
        write_tables("benches/README.md", "run", text)
    met = sum(line.met for line in found)
    print(f"{met} of {len(found)} targets met, in {time.monotonic() - begin:.0f} s")
    return 2 if failures or missing else 0 if met == len(found) else 1


if __name__ == "__main__":
    sys.exit(main())
