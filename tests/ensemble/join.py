"""Measures how long a wiped follower takes to rejoin under write load, and the cost for the leader and the clients.

    tests/py ensemble.join                                    500,000 znodes of 1 KB, 10,000 writes/s, initLimit=5; limits: 60 s and 128 MiB
    tests/py ensemble.join --znodes 250000 --init-limit 2
    tests/py ensemble.join --away 60                          the follower keeps its disk and is away for a minute
    tests/py ensemble.join --kinds apache,apache,apache       the same with Apache's servers
    tests/py ensemble.join --kinds zoo,zoo,apache             the last server joins

Fails if the follower is not back within --seconds-max, needs more than one attempt, or the leader's memory grows by
more than --growth-max. Memory means RssAnon, and growth is relative to the leader's earlier peak under the same load.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time

from tests.lib.ensemble import Ensemble
from tests.lib.servers import zoo_binary

POLL_SECONDS = 0.1
JVM_FLAGS = ["-Xmx3g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=info"]


def memory_mib(pid):
    with open(f"/proc/{pid}/status") as file:
        return int(re.search(r"^RssAnon:\s+(\d+)", file.read(), re.MULTILINE).group(1)) / 1024


def bench(ensemble, hosts, options, *words):
    addresses = ensemble.addresses()
    servers = ",".join("{}:{}".format(*addresses[identity]) for identity in hosts)
    return [zoo_binary(), "bench", "set", "--hosts", servers, "--keys", str(options.znodes), "--data", str(options.data), "--quiet", *words]


def most_memory(member, seconds):
    """Returns a server's peak memory during this many seconds."""
    most, deadline = 0, time.monotonic() + seconds
    while time.monotonic() < deadline:
        most = max(most, memory_mib(member.pid))
        time.sleep(POLL_SECONDS)  # the sampling interval
    return most


def measure(ensemble, options):
    joiner = len(ensemble.ids)
    ensemble.start()
    # Another member must be the leader.
    if ensemble.leader() == joiner:
        ensemble.kill(joiner)
        ensemble.wait_leader(but=[joiner, None])
        ensemble.start([joiner])
    leader = ensemble.leader()
    hosts = [identity for identity in ensemble.ids if identity != joiner]
    subprocess.run(bench(ensemble, hosts, options, "--keep", "--prepare-only"), check=True, stdout=subprocess.DEVNULL, timeout=600)
    result = os.path.join(ensemble.folder, "bench.json")
    seconds = options.before + options.away + options.seconds_max + 5
    load = subprocess.Popen(bench(ensemble, hosts, options, "--reuse", "--connections", "16", "--outstanding", "64", "--rate", str(options.rate),
                                  "--warm-up", "1s", "--duration", f"{seconds}s", "--json", result), stdout=subprocess.DEVNULL)
    try:
        before = most_memory(ensemble[leader], options.before)
        ensemble.kill(joiner)
        known = ensemble[joiner].log_length()
        if options.away:
            before = max(before, most_memory(ensemble[leader], options.away))
        else:
            ensemble.wipe(joiner)
        begin, most = time.monotonic(), 0
        ensemble.spawn([joiner])
        while (is_away := ensemble[joiner].mode() != "follower") and time.monotonic() < begin + options.seconds_max:
            most = max(most, memory_mib(ensemble[leader].pid))
            time.sleep(POLL_SECONDS)  # the sampling interval
        took = time.monotonic() - begin
        if load.poll() is not None:
            raise SystemExit(f"the load has ended early\n{ensemble.report()}")
        load.terminate() if options.no_wait else load.wait()
    finally:
        load.kill()
        load.wait()
    if options.logs:
        print(ensemble[joiner].log(known))
        print(ensemble[leader].log()[-options.logs:])
    attempts = 1 + ensemble[joiner].log(known).count("stopped following")
    return is_away, took, attempts, before, most, result


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kinds", default="zoo,zoo,zoo")
    parser.add_argument("--znodes", type=int, default=500_000)
    parser.add_argument("--data", type=int, default=1024)
    parser.add_argument("--rate", type=int, default=10_000, help="writes per second")
    parser.add_argument("--init-limit", type=int, default=5)
    parser.add_argument("--tick-ms", type=int, default=2000)
    parser.add_argument("--before", type=int, default=60, help="seconds of load before; the load alone raises the memory for up to 45 s")
    parser.add_argument("--away", type=int, default=0, help="stop the follower for this many seconds instead of wiping it")
    parser.add_argument("--seconds-max", type=int, default=60)
    parser.add_argument("--growth-max", type=int, default=128, help="MiB")
    parser.add_argument("--no-wait", action="store_true", help="end the load when the follower is back, without its figures")
    parser.add_argument("--logs", type=int, default=0, metavar="BYTES", help="show the logs, with this much of the leader's log")
    options = parser.parse_args()
    config = {"tickTime": options.tick_ms, "initLimit": options.init_limit, "syncLimit": 5, "preAllocSize": None, "snapCount": None}
    with Ensemble(options.kinds.split(","), config=config, label="join", plain_jvm_flags=JVM_FLAGS) as ensemble:
        is_away, took, attempts, before, most, result = measure(ensemble, options)
        what = f"{options.znodes} znodes of {options.data} B, {options.rate} writes/s, initLimit={options.init_limit}"
        how = "NOT BACK after" if is_away else "back after"
        print(f"FIGURE join {options.kinds}: {how} {took:.1f} s, {attempts} attempts; the leader's memory {before:.0f} MiB before, "
              f"{most - before:+.0f} MiB at most ({what})")
        if os.path.exists(result):
            with open(result) as text:
                run = json.load(text)
            latency = ", ".join(f"{name} {run['latency_us'][name] / 1000:.1f} ms" for name in ("p50", "p99", "max"))
            print(f"FIGURE join load: {run['per_second']:.0f} writes/s, {latency}")
    return 1 if is_away or attempts > 1 or most - before > options.growth_max else 0


if __name__ == "__main__":
    sys.exit(main())
