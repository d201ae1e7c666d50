"""Measures failover in an ensemble of three: the time from kill -9 of the leader until a later write is acknowledged.
Our servers and Apache's alternate on one machine.

    benches/compare/failover                            ours and Apache's, 20 times each
    benches/compare/failover --kinds apache --rounds 5
    benches/compare/failover --java="-Xms1g -Xmx4g"     JVM flags, instead of the small heap of the tests
    benches/compare/failover --at-most 0.334            fails if ours takes more than a third of Apache's, median and maximum

Both use ZooKeeper's sample zoo.cfg (tickTime 2000, initLimit 10, syncLimit 5) and the same load. Each server has one
client with its own session. The client writes 5 ms after its last response or error, and resumes its session as soon as
the server accepts it. One ensemble is idle while the other is measured.
"""

import argparse
import os
import signal
import statistics
import sys
import threading
import time

from benches.compare.lib.sides import choose_programs
from tests.lib.client import NODE_EXISTS, OK, Client, Gone, Refused
from tests.lib.ensemble import SAMPLE_CONFIG, Ensemble

PAUSE_SECONDS = 0.005
SESSION_MS = 40_000
FAILOVER_SECONDS_MAX = 90.0


class Prober:
    """Writes continuously through one member, unless it is paused."""

    def __init__(self, ensemble, identity):
        self.ensemble, self.identity = ensemble, identity
        self.path = f"/failover-{identity}"
        self.client, self.ticket = None, None
        self.awake, self.stop = threading.Event(), threading.Event()
        self.sent = 0.0                     # when the newest acknowledged write was sent
        self.since, self.answered = float("inf"), None      # when the first write sent after `since` was answered
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        while not self.stop.is_set():
            if not self.awake.wait(0.1):
                if self.client is not None:
                    self.client.ping()
                continue
            try:
                if self.client is None:
                    self.connect()
                sent = time.monotonic()
                if self.client.set(self.path, b"x")[0] != OK:
                    raise Gone("refused")
                self.sent = sent
                if self.answered is None and sent > self.since:
                    self.answered = time.monotonic()
            except (Gone, Refused) as error:
                if isinstance(error, Refused):
                    self.ticket = None
                if self.client is not None:
                    self.client.drop()
                    self.client = None
            time.sleep(PAUSE_SECONDS)  # the pace of the load

    def connect(self):
        host, port = self.ensemble.addresses()[self.identity]
        client = Client(host, port, connect_seconds=1.0, answer_seconds=10.0, **(self.ticket or {"timeout_ms": SESSION_MS}))
        if self.ticket is None:
            err, _ = client.create(self.path)
            if err not in (OK, NODE_EXISTS):
                client.drop()
                raise Gone(f"create: {err}")
        self.client = client
        self.ticket = client.ticket()


class Side:
    """One ensemble and its probers."""

    def __init__(self, kind, ensemble):
        self.kind, self.ensemble = kind, ensemble
        self.seconds, self.probers = [], []

    def start(self):
        """Starts the probers. The ensemble must be running."""
        self.probers = [Prober(self.ensemble, identity) for identity in self.ensemble.ids]

    def stop(self):
        for prober in self.probers:
            prober.stop.set()
        for prober in self.probers:
            prober.thread.join()

    def fail_over(self):
        ensemble = self.ensemble
        for prober in self.probers:
            prober.awake.set()
        begin = time.monotonic()
        ensemble.wait("every prober's writes are acknowledged",
                      lambda: all(prober.sent > begin for prober in self.probers))
        leader = ensemble.wait_settled()
        since = time.monotonic()
        os.kill(ensemble[leader].pid, signal.SIGKILL)
        for prober in self.probers:
            prober.answered = None
            prober.since = since + GRACE_SECONDS
        ensemble.kill(leader)
        answered = ensemble.wait("a write is acknowledged again",
                                 lambda: [prober.answered for prober in self.probers if prober.answered], FAILOVER_SECONDS_MAX)
        took = min(answered) - since
        for prober in self.probers:
            prober.since = float("inf")
        self.seconds.append(took)
        ensemble.start([leader])
        for prober in self.probers:
            prober.awake.clear()
        return leader, took


# The dying leader may still have answered a write that was sent just after the signal.
GRACE_SECONDS = 0.002


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kinds", default="zoo,apache")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--at-most", type=float, help="fail if our time divided by Apache's exceeds this ratio")
    parser.add_argument("--java", metavar="FLAGS", help="JVM flags, instead of those of the tests")
    options = parser.parse_args()
    settings = {"config": SAMPLE_CONFIG, "label": "failover", "plain_jvm_flags": options.java and options.java.split(),
                "jvm_flags": ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]}
    sides = [Side(kind, Ensemble([kind] * 3, **settings)) for kind in options.kinds.split(",")]
    try:
        for side in sides:
            choose_programs(side.ensemble)
            side.ensemble.start()
            side.start()
        for number in range(options.rounds):
            for side in sides:
                leader, took = side.fail_over()
                print(f"round {number + 1:2} {side.kind:7} leader {leader} killed, next acknowledged write after "
                      f"{took * 1000:7.0f} ms", flush=True)
    except AssertionError:
        print(*(side.ensemble.report() for side in sides), sep="\n")
        raise
    finally:
        for side in sides:
            side.stop()
            side.ensemble.close()
    worst = 0.0
    for side in sides:
        median, longest = statistics.median(side.seconds), max(side.seconds)
        print(f"FIGURE failover {side.kind}: median {median * 1000:.0f} ms, at most {longest * 1000:.0f} ms, "
              f"{len(side.seconds)} times")
    found = {side.kind: side.seconds for side in sides}
    if {"zoo", "apache"} <= set(found):
        ratios = [function(found["zoo"]) / function(found["apache"]) for function in (statistics.median, max)]
        print(f"FIGURE failover ours against Apache's: {ratios[0]:.2f} of the median, {ratios[1]:.2f} of the maximum")
        worst = max(ratios)
    return 1 if options.at_most is not None and worst > options.at_most else 0


if __name__ == "__main__":
    sys.exit(main())
