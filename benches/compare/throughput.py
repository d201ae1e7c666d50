"""Roughly compares durable pipelined writes in an ensemble of three. Our servers and Apache's alternate on one machine,
and the result is the ratio.

    benches/compare/throughput                          three rounds
    benches/compare/throughput --kinds apache --rounds 1 --seconds 4
    benches/compare/throughput --at-least 2.5           fails below this ratio

The load is `zoo-server bench set` with one thread and 32 connections, spread over the members. Each connection has 32
setData requests of 100 bytes in flight. Only the measured ensemble runs. Durability is the default: two members sync
each write before it is acknowledged.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys

from tests import ROOT
from tests.lib.ensemble import Ensemble
from tests.lib.servers import zoo_binary

CONFIG = {"tickTime": 2000, "initLimit": 10, "syncLimit": 5, "preAllocSize": None, "snapCount": None}
# As in production: the JVM chooses its compiler and garbage collector, and connections are not logged.
JVM_FLAGS = ["-Xmx1g", "-Xms1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
MEASURE_SECONDS_MAX = 300


def measure(kind, options):
    """Returns the writes per second and the load generator's output line."""
    with Ensemble([kind] * 3, config=CONFIG, label="throughput", plain_jvm_flags=JVM_FLAGS) as ensemble:
        ensemble.start()
        servers = ",".join(f"{host}:{port}" for host, port in ensemble.addresses().values())
        result = os.path.join(ensemble.folder, "bench.json")
        done = subprocess.run(
            [zoo_binary(), "bench", "set", "--hosts", servers, "--duration", f"{options.seconds}s", "--warm-up",
             f"{options.seconds / 2}s", "--connections", str(options.connections), "--outstanding", str(options.outstanding),
             "--data", str(options.data), "--quiet", "--json", result],
            capture_output=True, text=True, timeout=MEASURE_SECONDS_MAX, cwd=ROOT)
        if done.returncode != 0:
            raise SystemExit(f"{kind}: the load failed:\n{done.stdout}{done.stderr}")
        with open(result) as text:
            run = json.load(text)
        latency = "   ".join(f"{name} {run['latency_us'][name] / 1000:.2f} ms" for name in ("p50", "p99", "p999", "max"))
        return run["per_second"], f"set {run['per_second']:.0f} /s   {latency}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kinds", default="zoo,apache")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8)
    parser.add_argument("--connections", type=int, default=32)
    parser.add_argument("--outstanding", type=int, default=32)
    parser.add_argument("--data", type=int, default=100)
    parser.add_argument("--at-least", type=float, help="fail if our rate divided by Apache's is below this ratio")
    options = parser.parse_args()
    rates = {kind: [] for kind in options.kinds.split(",")}
    for number in range(options.rounds):
        for kind, of_kind in rates.items():
            rate, line = measure(kind, options)
            of_kind.append(rate)
            print(f"round {number + 1} {kind:7} {line}", flush=True)
    for kind, of_kind in rates.items():
        print(f"FIGURE throughput {kind}: {statistics.median(of_kind):.0f} writes/s (median of {len(of_kind)}), three servers, "
              f"{options.connections} x {options.outstanding} outstanding, {options.data} B")
    if {"zoo", "apache"} <= set(rates):
        ratio = statistics.median(rates["zoo"]) / statistics.median(rates["apache"])
        print(f"FIGURE throughput ratio: {ratio:.2f}")
        if options.at_least is not None and ratio < options.at_least:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
