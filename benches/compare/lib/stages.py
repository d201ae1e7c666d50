"""The stages that measure the rows. A stage starts servers, runs a load, and adds figures to `Samples`.

Each stage runs once per round for each kind of server. Only the measured server runs, except in `beside` and
`failover`, where the other one is idle.
"""

import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from benches.compare.lib import device
from benches.compare.lib.responder import Responder
from benches.compare.lib.rows import SWEEP
from benches.compare.lib.sides import HEAP, NAMES, QUIET, One, Three, resident_bytes, wait_quiet
from tests.lib.servers import die_with_parent

KEYS = 1000
MANY = 1_000_000
REST_SECONDS = 5
DATA = 100
# The fixed rate for both servers. One request in five is a write.
RATE, WRITE_PERCENT = 20_000, 20
# For the snapshot measurement. This many writes take less than a second, so each snapshot starts right after the
# previous one.
SNAPSHOT_RATE, SNAPSHOT_SNAP_COUNT = 10_000, 1_000
NEVER = 100_000_000


@dataclass
class Times:
    """Seconds."""

    warm_up: float  # long enough for the JVM to compile the hot code
    measure: float
    short: float  # one point of a sweep
    rate: float  # long enough to include snapshots and garbage collections
    device: float

    @classmethod
    def full(cls):
        return cls(warm_up=4, measure=6, short=2, rate=30, device=2)

    @classmethod
    def quick(cls):
        return cls(warm_up=1.5, measure=2, short=0.7, rate=5, device=1)


def seconds(value):
    return f"{round(value * 1000)}ms"


def syncs_per_second(result, warm_up):
    """Returns the server's own count of log syncs per second. The count includes the warm-up."""
    (told,) = result["server_stages"].values()
    before, after = (told[when]["sync"]["cnt"] for when in ("before", "after"))
    return round((after - before) / (result["seconds"] + warm_up))


class Stages:
    def __init__(self, load, samples, times, wanted, rate, say):
        self.load, self.samples, self.times, self.say = load, samples, times, say
        self.wanted = wanted  # names of rows
        self.rate = rate

    # --- one server, few znodes ------------------------------------------------------------------------

    def one(self, kind, number):
        with One(kind) as server:
            self.load.prepare(server.hosts, keys=KEYS, data=DATA)
            for row, work in (("reads", "get"), ("writes", "set")):
                if row in self.wanted:
                    self._throughput(row, work, server, kind, number)
            if "lone" in self.wanted:
                self._lone(server, kind, number)

    def _run(self, work, server, label, **options):
        return self.load.run(
            work,
            server.hosts,
            name=label,
            data=DATA,
            reuse=True,
            keep=True,
            **{
                "keys": KEYS,
                "connections": 32,
                "outstanding": 32,
                "warm_up": seconds(self.times.warm_up),
                "duration": seconds(self.times.measure),
                "seed": 1,
                **options,
            },
        )

    def _throughput(self, row, work, server, kind, number, **options):
        result = self._run(work, server, f"{row} {kind} {number}", **options)
        self.samples.add(row, kind, result["per_second"])
        self.say(
            f"{row:14} {kind:7} {result['per_second']:>11,.0f} /s  p50 {result['latency_us']['p50']:.0f} us  "
            f"p99 {result['latency_us']['p99']:.0f} us"
        )

    def _lone(self, server, kind, number):
        """Alternates short runs of the device, the minimal responder and our server, so that all see the same
        background load."""
        medians, devices, least = [], [], {"nothing": [], "apart": []}
        for part in (1, 2, 3):
            medians.append(self._lone_us(server, f"lone {kind} {number}.{part}", self.times.warm_up if part == 1 else 0.2))
            if kind == "zoo":
                told = device.write_and_sync_us(server.folder, self.times.device)
                devices.append(min(told.values()))
                for name, times in least.items():
                    with Responder(server.folder, apart=name == "apart") as nothing:
                        times.append(self._lone_us(nothing, f"lone {name} {number}.{part}", 0.2))
                for way, median in told.items():
                    self.samples.add(f"device {way}", "device", median)
        self.samples.add("lone", kind, statistics.median(medians))
        beside = ""
        if devices:
            self.samples.add("lone", "device", statistics.median(devices))
            for name, times in least.items():
                self.samples.add("lone", name, statistics.median(times))
            alone, apart = (statistics.median(times) for times in least.values())
            beside = f"  the device {statistics.median(devices):.0f} us, the minimal server {alone:.0f} us, with a thread for the log {apart:.0f} us"
        self.say(f"{'lone':14} {kind:7} {statistics.median(medians):>8.0f} us{beside}")

    def _lone_us(self, server, label, warm_up):
        result = self._run(
            "set",
            server,
            label,
            connections=1,
            outstanding=1,
            warm_up=seconds(warm_up),
            duration=seconds(self.times.short),
        )
        return result["latency_us"]["p50"]

    # --- both at once, in turns ------------------------------------------------------------------------

    def beside(self, kind, number):
        """Runs both servers, and measures each point on one right after the other. The machine's speed varies over
        minutes, which would otherwise decide close results."""
        if kind != "apache":
            return
        with One("apache") as apache, One("zoo") as zoo:
            servers = {"apache": apache, "zoo": zoo}
            for side, server in servers.items():
                self.load.prepare(server.hosts, keys=KEYS, data=DATA)
                # Warm up the JVM first.
                for work in ("get", "set"):
                    self._run(work, server, f"sweep warm {work} {side} {number}", report=False, duration=seconds(self.times.warm_up))
            for work in ("get", "set"):
                told = {side: [] for side in servers}
                for at, clients in enumerate(SWEEP):
                    for side in sorted(servers, reverse=(at + number) % 2 == 0):
                        wait_quiet(apache.pids + zoo.pids)
                        result = self._run(
                            work,
                            servers[side],
                            f"sweep {work} {clients} {side} {number}",
                            report=False,
                            connections=clients,
                            outstanding=1,
                            warm_up=seconds(0.3),
                            duration=seconds(self.times.short),
                        )
                        self.samples.add(f"sweep {work} {clients}", side, result["per_second"])
                        told[side].append(f"{result['per_second']:,.0f}")
                for side, rates in told.items():
                    self.say(f"{'sweep ' + work:14} {side:7} {'  '.join(rates)} /s")

    # --- three servers ---------------------------------------------------------------------------------

    def three(self, kind, number):
        with Three(kind) as ensemble:
            self.load.prepare(ensemble.hosts, keys=KEYS, data=DATA)
            # Three JVMs warm up at once.
            self._throughput("writes-three", "set", ensemble, kind, number, warm_up=seconds(2 * self.times.warm_up))

    # --- a million znodes ------------------------------------------------------------------------------

    def million(self, kind, number):
        with One(kind) as server:
            self.load.prepare(server.hosts, keys=MANY, data=DATA)
            server.make_probe()
            if "memory" in self.wanted:
                # Measure steady-state memory. Either server may release the memory that it needed for the previous
                # load.
                time.sleep(REST_SECONDS)
                self.samples.add("memory", kind, server.resident_bytes())
                self.say(f"{'memory':14} {kind:7} {server.resident_bytes() / 2**20:>8,.0f} MiB")
            if {"rate-p99", "rate-p999"} & self.wanted:
                self._fixed_rate(server, kind, number)
            if "restart" in self.wanted:
                server.kill()
                took = server.seconds_to_first_read()
                self.samples.add("restart", kind, took)
                self.say(f"{'restart':14} {kind:7} {took:>8.2f} s")
            if "snapshot" in self.wanted:
                self._snapshots(server, kind, number)

    def _mix(self, server, label, rate, duration, **options):
        return self._run(
            "mix",
            server,
            label,
            keys=MANY,
            outstanding=64,
            rate=rate,
            write_percent=WRITE_PERCENT,
            duration=seconds(duration),
            **options,
        )

    def _fixed_rate(self, server, kind, number):
        result = self._mix(server, f"rate {kind} {number}", self.rate, self.times.rate, server_stages=kind == "zoo")
        if result["per_second"] < 0.97 * self.rate:
            # At a rate that a server cannot sustain, latency only measures its queue.
            raise RuntimeError(
                f"it does {result['per_second']:,.0f} of {self.rate:,} requests/s: measure both at a rate that both sustain, with "
                f"--rate {self.rate // 2}"
            )
        latency = result["latency_us"]
        self.samples.add("rate-p99", kind, latency["p99"])
        self.samples.add("rate-p999", kind, latency["p999"])
        self.say(
            f"{'rate':14} {kind:7} {result['per_second']:>8,.0f} /s  p50 {latency['p50']:,.0f} us  p99 {latency['p99']:,.0f} us  "
            f"p99.9 {latency['p999']:,.0f} us  max {latency['max']:,.0f} us"
        )
        if kind == "zoo":
            self._least(server, number, syncs_per_second(result, self.times.warm_up))

    def _least(self, server, number, syncs):
        """Runs the same load against a server that does nothing, while fio makes as many durable writes as our server
        did. Also measures the wait for the device alone."""
        duration = self.times.rate / 2
        with Responder() as nothing, ThreadPoolExecutor(1) as beside:
            # fio starts before the measured interval and ends after it.
            in_all = round(self.times.warm_up + duration + 2)
            waits = beside.submit(device.waits_us, server.folder, in_all, syncs)
            result = self._mix(nothing, f"rate nothing {number}", self.rate, duration)
            waits = waits.result()
        least = result["latency_us"]
        told = []
        for row, which, waited in (("rate-p99", "p99", waits[0]), ("rate-p999", "p999", waits[1])):
            self.samples.add(row, "nothing", least[which])
            self.samples.add(row, "device", waited)
            told.append(f"{which} {least[which]:,.0f} us, of the device {waited:,.0f} us")
        self.samples.add("rate syncs", "zoo", syncs)
        self.say(f"{'rate':14} nothing {result['per_second']:>8,.0f} /s  beside {syncs:,} syncs/s  {'  '.join(told)}")

    def _snapshots(self, server, kind, number):
        """Runs the same load twice: without snapshots, and with continuous snapshots."""
        for which, snap_count in (("without", NEVER), ("with", SNAPSHOT_SNAP_COUNT)):
            server.stop()
            server.reconfigure({"snapCount": snap_count})
            server.start()
            with server.watch_snapshots() as watch:
                result = self._mix(server, f"snapshot {which} {kind} {number}", SNAPSHOT_RATE, self.times.rate / 2)
            p99 = result["latency_us"]["p99"]
            self.samples.add(f"snapshot {which}", kind, p99)
            if which == "with":
                self.samples.add("snapshot share", kind, watch.share)
            elif watch.count:
                raise RuntimeError(f"{watch.count} snapshots were written in the run without snapshots")
            self.say(
                f"{'snapshot':14} {kind:7} {which:7} p99 {p99:,.0f} us  max {result['latency_us']['max']:,.0f} us  "
                f"({watch.count} snapshots, {100 * watch.share:.0f} % of the time)"
            )

    # --- import of Apache's folder ---------------------------------------------------------------------

    def takeover(self, kind, number):
        """Apache creates the znodes and is killed. Each server then starts on its own copy of the folder."""
        if kind != "apache":
            return
        with One("apache") as apache, closing(One("zoo")) as zoo:
            self.load.prepare(apache.hosts, keys=MANY, data=DATA)
            apache.make_probe()
            apache.kill()
            shutil.copytree(apache.server.data_folder, zoo.server.data_folder)
            for server in (apache, zoo) if number % 2 else (zoo, apache):
                os.sync()
                took = server.seconds_to_first_read()
                _, peak = resident_bytes(server.server.pid)
                server.kill()
                self.samples.add("import", server.kind, took)
                self.samples.add("import memory", server.kind, peak)
                self.say(f"{'import':14} {server.kind:7} {took:>8.2f} s  peak {peak / 2**20:,.0f} MiB")
            # A new process, so that memory left over from the import does not count as serving.
            took = zoo.seconds_to_first_read()
            time.sleep(REST_SECONDS)
            serving, peak = resident_bytes(zoo.server.pid)
            self.samples.add("import memory", "serving", serving)
            self.say(f"{'import':14} restart {took:>8.2f} s  peak {peak / 2**20:,.0f} MiB, at rest {serving / 2**20:,.0f} MiB")

    # --- a leader dies ---------------------------------------------------------------------------------

    def failover(self, kind, number):
        """Uses benches/compare/failover. It measures both kinds in one run, killing their leaders
        alternately."""
        if kind != "apache":
            return
        rounds = 5 if self.times.rate >= 20 else 2
        command = [sys.executable, "-m", "benches.compare.failover", "--rounds", str(rounds)]
        command.append(f"--java={' '.join([*HEAP, *QUIET])}")
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=900, check=False, preexec_fn=die_with_parent
        )
        found = re.findall(r"^round +\d+ (\w+) +leader \d+ killed.* +(\d+) ms$", done.stdout, re.MULTILINE)
        if done.returncode != 0 or not found:
            raise RuntimeError(f"{' '.join(command)}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        for side, millis in found:
            self.samples.add("failover", side, int(millis) / 1000)
        for side in NAMES:
            times = [int(millis) for of, millis in found if of == side]
            self.say(
                f"{'failover':14} {side:7} {statistics.median(times):>8,.0f} ms, at most {max(times):,} ms, {len(times)} times"
            )


STAGES = ("one", "beside", "three", "million", "takeover", "failover")
