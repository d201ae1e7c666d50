"""Measures what a Prometheus scrape every second and an open console cost. Takes about 5 minutes.

    benches/monitoring                               one server, 60 rounds
    benches/monitoring --servers 3 --rounds 20
    benches/monitoring --at-most 1                   fails if throughput or p99 gets more than 1% worse

Each round runs `zoo-server bench mix` with and without the observers, in alternating order. It runs once as fast as
possible, and once at a fixed rate.

On a shared machine, two equal runs differ by 10% or more, which hides an effect of 1%. So the observers send 20 times
their normal number of requests (`--factor`), and the script divides the measured change by the factor that they reached.
This assumes that every request has the same cost. With `--factor 1` the script assumes nothing, but its error is large.

The observers run on the server's cores, so the results include their own CPU time.
"""

import argparse
import contextlib
import http.client
import json
import math
import os
import statistics
import subprocess
import sys
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from tests.admin.exposition import metrics_keys
from tests.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.lib.servers import Server, zoo_binary

# An open page asks only for the points of the history that it does not have yet.
CONSOLE_PATH = f"/console/api/overview?since={1 << 60}"
# The console asks the shards for a sample at most once per second, however often it is polled. This command makes the
# shards do the same work for each request, so it represents the additional samples.
SAMPLE_PATH = "/commands/srvr"
# The share of the rounds that is dropped at each extreme, because other programs disturb some rounds severely.
TRIMMED = 0.1


class Observers:
    """Scrapes every server and polls the first one's console, `factor` times per second, on persistent connections."""

    def __init__(self, servers, factor):
        self.targets = [(server.host, server.keys["metricsProvider.httpPort"], "/metrics") for server in servers]
        self.targets.append((servers[0].host, servers[0].keys["admin.serverPort"], CONSOLE_PATH))
        if factor > 1:
            self.targets += [(server.host, server.keys["admin.serverPort"], SAMPLE_PATH) for server in servers]
        self.period = 1 / factor

    @contextlib.contextmanager
    def running(self):
        """Yields a list. At the end, it holds the requests per second that each observer has completed."""
        stop, rates, begin = threading.Event(), [], time.monotonic()
        with ThreadPoolExecutor(len(self.targets)) as pool:
            polls = [pool.submit(self.poll, stop, *target) for target in self.targets]
            try:
                yield rates
            finally:
                stop.set()
            seconds = time.monotonic() - begin
            rates += [poll.result() / seconds for poll in polls]

    def poll(self, stop, host, port, path):
        """Returns the number of completed requests."""
        with contextlib.closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
            count, due = 0, time.monotonic() + self.period / 2
            while not stop.wait(max(due - time.monotonic(), 0)):
                connection.request("GET", path, headers={"X-Zoo-Console": "1"})
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, f"{path}: {response.status} {body[:200]}"
                count, due = count + 1, due + self.period
            return count


def bench(servers, options, *arguments):
    result = os.path.join(servers[0].folder, "bench.json")
    done = subprocess.run([zoo_binary(), "bench", "mix", "--hosts", ",".join(server.address for server in servers), "--reuse", "--quiet",
                           "--duration", f"{options.seconds}s", "--warm-up", "200ms", "--json", result, *arguments],
                          capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    with open(result) as file:
        return json.load(file)


def measure(servers, observers, options):
    """Maps the name of each figure to its rounds: the value without observers, the value with them, and their factor."""
    figures = defaultdict(list)
    bench(servers, options)
    for number in range(options.rounds):
        print(f"round {number + 1} of {options.rounds}", file=sys.stderr, flush=True)
        for load, arguments in (("at full load", ()), (f"at {options.rate}/s", ("--rate", str(options.rate)))):
            for is_observed in (False, True) if number % 2 == 0 else (True, False):
                if is_observed:
                    with observers.running() as rates:
                        observed = bench(servers, options, *arguments)
                else:
                    alone = bench(servers, options, *arguments)
            if not arguments:
                figures["requests per second"].append((alone["per_second"], observed["per_second"], min(rates)))
            figures[f"p99 {load}, us"].append((alone["latency_us"]["p99"], observed["latency_us"]["p99"], min(rates)))
    return figures


def trimmed_mean(values):
    """Returns the mean without the extremes, and twice its standard error (Tukey and McLaughlin, 1963)."""
    values, cut = sorted(values), int(len(values) * TRIMMED)
    kept = values[cut:len(values) - cut]
    clamped = [min(max(value, kept[0]), kept[-1]) for value in values]
    return statistics.mean(kept), 2 * statistics.stdev(clamped) * math.sqrt(len(values)) / len(kept)


def report(figures):
    """Prints the changes. Returns the worst cost at the normal rate, in percent."""
    print(f"{'':24}{'median without':>16}{'median with':>14}{'factor':>8}{'change':>18}{'change at factor 1':>22}")
    costs = []
    for name, rounds in figures.items():
        alone, observed, factor = (statistics.median(column) for column in zip(*rounds))
        logarithm, error = trimmed_mean([math.log(new / old) for old, new, _ in rounds])
        change, error = 100 * math.expm1(logarithm), 100 * error * math.exp(logarithm)
        print(f"{name:24}{alone:16.0f}{observed:14.0f}{factor:8.1f}{f'{change:+.1f} % ± {error:.1f}':>18}"
              f"{f'{change / factor:+.2f} % ± {error / factor:.2f}':>22}")
        costs.append((change if name.startswith("p99") else -change) / factor)
    return max(costs)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=60)
    parser.add_argument("--seconds", type=int, default=1, help="the duration of each run")
    parser.add_argument("--rate", type=int, default=20_000, help="requests per second of the fixed load")
    parser.add_argument("--factor", type=int, default=20, help="requests per second of each observer")
    parser.add_argument("--at-most", type=float, metavar="PERCENT")
    options = parser.parse_args()
    if options.rounds < 2 or options.factor < 1:
        parser.error("--rounds must be at least 2, and --factor at least 1")
    with contextlib.ExitStack() as stack:
        if options.servers == 1:
            servers = [stack.enter_context(Server("zoo", metrics_keys()))]
        else:
            ensemble = stack.enter_context(Ensemble(["zoo"] * options.servers, config=SAMPLE_CONFIG, label="cost"))
            servers = list(ensemble.members.values())
            for server in servers:
                server.keys.update(metrics_keys())
            ensemble.start()
        percent = report(measure(servers, Observers(servers, options.factor), options))
    return int(options.at_most is not None and percent > options.at_most)


if __name__ == "__main__":
    sys.exit(main())
