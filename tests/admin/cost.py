"""Measures what a Prometheus scrape every second and an open console cost. Runs only on request, for about 3 minutes.

    tests/py admin.cost                               one server, 8 rounds
    tests/py admin.cost --servers 3 --rounds 4
    tests/py admin.cost --at-most 1                   fails if the observers take more than 1% of a core

Each round runs `zoo-server bench mix` with and without the observers, in alternating order: as fast as possible for
the throughput, and at a fixed rate for p99. The noise of a shared machine exceeds 1%, so the script also measures CPU
time per thread, from /proc/PID/task/*/schedstat:

- The HTTP threads do nothing else, so their time under load belongs to the observers.
- The threads that serve clients are measured after the load, when they have only the observers to serve.
"""

import argparse
import contextlib
import glob
import http.client
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

from tests.admin.exposition import metrics_keys
from tests.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.lib.servers import Server, zoo_binary

CONSOLE_PATH = "/console/api/overview"


class Observers:
    """Scrapes every server and polls the first one's console, once per second each, on persistent connections."""

    def __init__(self, servers, console_path):
        self.targets = [(server.host, server.keys["metricsProvider.httpPort"], "/metrics") for server in servers]
        if console_path:
            self.targets.append((servers[0].host, servers[0].keys["admin.serverPort"], console_path))
        self.seconds = defaultdict(list)        # path to the duration of each request

    @contextlib.contextmanager
    def running(self):
        stop = threading.Event()
        with ThreadPoolExecutor(len(self.targets)) as pool:
            polls = [pool.submit(self.poll, stop, *target) for target in self.targets]
            try:
                yield
            finally:
                stop.set()
            for poll in polls:
                poll.result()

    def poll(self, stop, host, port, path):
        with contextlib.closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
            due = time.monotonic() + 0.5
            while not stop.wait(max(due - time.monotonic(), 0)):
                begin, due = time.monotonic(), due + 1
                connection.request("GET", path, headers={"X-Zoo-Console": "1"})
                response = connection.getresponse()
                body = response.read()
                assert response.status == 200, f"{path}: {response.status} {body[:200]}"
                self.seconds[path].append(time.monotonic() - begin)


def thread_times(servers):
    """Each thread's group and its CPU time in nanoseconds."""
    times = {}
    for task in (task for server in servers for task in glob.glob(f"/proc/{server.pid}/task/*")):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{task}/comm") as name, open(f"{task}/schedstat") as stat:
            # The log thread has background work after a load, and no observer involves it.
            group = {"zoo-http": "http", "zoo-http-work": "http", "zoo-log": "log"}.get(name.read().strip(), "serving")
            times[task] = (group, int(stat.read().split()[0]))
    return times


@contextlib.contextmanager
def cpu_meter(servers):
    """Gives a table that is filled at the end: milliseconds of CPU time per second and server, by group of threads."""
    used, before, begin = Counter(), thread_times(servers), time.monotonic()
    yield used
    seconds = time.monotonic() - begin
    for task, (group, nanoseconds) in thread_times(servers).items():
        used[group] += (nanoseconds - before.get(task, (group, 0))[1]) / 1e6 / seconds / len(servers)


def bench(servers, options, *arguments):
    result = os.path.join(servers[0].folder, "bench.json")
    done = subprocess.run([zoo_binary(), "bench", "mix", "--hosts", ",".join(server.address for server in servers), "--reuse", "--quiet",
                           "--duration", f"{options.seconds}s", "--warm-up", "500ms", "--json", result, *arguments],
                          capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    with open(result) as file:
        return json.load(file)


def measure(servers, observers, options):
    """Name of a figure to its values without and with the observers, one pair for each round."""
    figures = defaultdict(lambda: ([], []))

    def runs(rounds):
        for number in range(rounds):
            for is_observed in (False, True) if number % 2 == 0 else (True, False):
                with observers.running() if is_observed else contextlib.nullcontext():
                    yield is_observed

    bench(servers, options)
    for is_observed in runs(options.rounds):
        with cpu_meter(servers) as used:
            figures["requests per second"][is_observed].append(bench(servers, options)["per_second"])
            steady = bench(servers, options, "--rate", str(options.rate))
        figures[f"p99 at {options.rate}/s, us"][is_observed].append(steady["latency_us"]["p99"])
        figures["HTTP threads, CPU ms/s"][is_observed].append(used["http"])
    time.sleep(options.seconds)  # the server frees memory when it becomes idle
    for is_observed in runs(min(options.rounds, 3)):
        with cpu_meter(servers) as used:
            time.sleep(options.seconds)  # the period of the measurement
        figures["serving threads, CPU ms/s"][is_observed].append(used["serving"])
    return figures


def spread(values):
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def report(figures, observers):
    """Prints medians with their ranges. Returns the observers' CPU time in percent of one core."""
    print(f"{'median (range)':28}{'without':>42}{'with':>42}   change per round")
    cpu_ms = 0
    for name, (without, observed) in figures.items():
        is_cpu = "CPU" in name
        changes = [new - old if is_cpu else (new / old - 1) * 100 for old, new in zip(without, observed)]
        cpu_ms += max(statistics.median(changes), 0) if is_cpu else 0
        print(f"{name:28}{spread(without):>42}{spread(observed):>42}   {spread(changes)} {'ms/s' if is_cpu else '%'}")
    for path, seconds in observers.seconds.items():
        print(f"{len(seconds)} requests for {path}: {spread([each * 1000 for each in seconds])} ms")
    print(f"the observers take {cpu_ms / 10:.2f}% of one core on each server")
    return cpu_ms / 10


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--servers", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--seconds", type=int, default=4, help="the duration of each measurement")
    parser.add_argument("--rate", type=int, default=20_000, help="requests per second while p99 is measured")
    parser.add_argument("--console", default=CONSOLE_PATH, metavar="PATH", help="the path that the console polls; empty for none")
    parser.add_argument("--at-most", type=float, metavar="PERCENT")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        if options.servers == 1:
            servers = [stack.enter_context(Server("zoo", metrics_keys()))]
        else:
            ensemble = stack.enter_context(Ensemble(["zoo"] * options.servers, config=SAMPLE_CONFIG, label="cost"))
            servers = list(ensemble.members.values())
            for server in servers:
                server.keys.update(metrics_keys())
            ensemble.start()
        observers = Observers(servers, options.console)
        percent = report(measure(servers, observers, options), observers)
    return int(options.at_most is not None and percent > options.at_most)


if __name__ == "__main__":
    sys.exit(main())
