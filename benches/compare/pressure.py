"""Checks that the server stays responsive during overload, a snapshot under load, and a storm of watch events.

    benches/compare/pressure                   all three (four minutes)
    benches/compare/pressure --quick           smaller and shorter, as a smoke test
    benches/compare/pressure --only storm
    benches/compare/pressure --list

Each case prints its figures and a verdict. The exit code is 1 if any case fails.
"""

import argparse
import json
import os
import statistics
import sys
import threading
import time

from benches.compare.lib import machine
from benches.compare.lib.begin import set_up
from benches.compare.lib.figures import with_unit
from benches.compare.lib.load import Load, results_of
from benches.compare.lib.sides import ROOT, One, server_binary
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, multi_body, path_watch, set_data_body

OUT = os.path.join(ROOT, "target", "compare")
NEVER = 100_000_000


class Sampler:
    """Samples a server's memory until the block ends."""

    def __init__(self, server):
        self.server, self.most, self.first = server, 0, server.resident_bytes()
        self.over = threading.Event()
        self.thread = threading.Thread(target=self._look, daemon=True)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, *_):
        self.over.set()
        self.thread.join()

    def _look(self):
        while not self.over.wait(0.05):
            self.most = max(self.most, self.server.resident_bytes())


class Pressure:
    def __init__(self, quick):
        self.quick = quick
        self.load = Load(os.environ.get("ZOO_BENCH", server_binary()), os.path.join(OUT, "json"))
        self.verdicts, self.figures = [], {}

    def judge(self, met, what):
        self.verdicts.append((bool(met), what))
        print(f"  {'ok    ' if met else 'BAD   '} {what}", flush=True)

    def tell(self, name, value, text):
        self.figures[name] = value
        print(f"  {text}", flush=True)

    def run(self, work, server, label, **options):
        return self.load.run(
            work,
            server.hosts,
            name=f"pressure {label}",
            **{
                "keys": 1000,
                "data": 100,
                "connections": 32,
                "outstanding": 32,
                "reuse": True,
                "keep_znodes": True,
                "warm_up": "1s",
                "duration": "2s" if self.quick else "8s",
                "seed": 1,
                **options,
            },
        )

    # --- overload --------------------------------------------------------------------------------------

    def overload(self):
        """Clients continuously offer twice as many writes as the server can handle."""
        with One("zoo") as server:
            self.load.prepare(server.hosts, keys=1000)
            can = self.run("set", server, "overload capacity")
            self.tell(
                "capacity",
                can["per_second"],
                f"at 32 × 32 it does {can['per_second']:,.0f} writes/s, p99 {with_unit(can['latency_us']['p99'], 'us')}",
            )
            # Twice the clients, with eight times the requests in flight. Only the server's queues and the socket
            # buffers limit what the server accepts.
            seconds = 3 if self.quick else 15
            with Sampler(server) as memory:
                loads = [
                    self.load.start(
                        "set",
                        server.hosts,
                        name=f"pressure overload {at}",
                        connections=32,
                        outstanding=256,
                        keys=1000,
                        data=100,
                        reuse=True,
                        keep_znodes=True,
                        warm_up="1s",
                        duration=f"{seconds}s",
                        seed=at,
                    )
                    for at in (1, 2)
                ]
                results = results_of(loads)
            rate = sum(result["per_second"] for result in results)
            p99 = max(result["latency_us"]["p99"] for result in results)
            # In a closed loop, latency is the number of requests in flight divided by the throughput (Little's law).
            waiting = 2 * 32 * 256 / rate * 1e6
            self.tell(
                "overload",
                {"per_second": rate, "p99_us": p99, "memory": memory.most},
                f"with 16 times as many requests in flight it does {rate:,.0f} writes/s, "
                f"p99 {with_unit(p99, 'us')} ({with_unit(waiting, 'us')} is what the queue "
                f"alone takes), memory {with_unit(memory.first, 'bytes')} → at most {with_unit(memory.most, 'bytes')}",
            )
            late = [moment[3] for result in results for moment in result["timeline"]]
            first, last = statistics.median(late[: len(late) // 2]), statistics.median(late[len(late) // 2 :])
            self.judge(
                rate >= 0.6 * can["per_second"], f"it does not collapse: {rate / can['per_second']:.2f} of what it does without the queue"
            )
            self.judge(p99 <= 10 * waiting, f"latency is that of the queue: p99 {p99 / waiting:.1f} times its mean")
            self.judge(
                last <= 3 * first,
                f"and does not grow with time: p99 of a second {with_unit(first, 'us')} in the first half, "
                f"{with_unit(last, 'us')} in the second",
            )
            self.judge(
                memory.most <= memory.first + (256 << 20), f"memory is bounded: {with_unit(memory.most - memory.first, 'bytes')} more"
            )

            # Open loop: requests are due at twice the server's capacity, and the tool sends them as long as the server
            # reads.
            with Sampler(server) as memory:
                result = self.run("set", server, "overload open", outstanding=1024, rate=round(2 * can["per_second"]), tolerant=True)
            self.tell(
                "open",
                {"per_second": result["per_second"], "memory": memory.most},
                f"offered {2 * can['per_second']:,.0f}/s at a fixed rate it does {result['per_second']:,.0f}/s, "
                f"memory at most {with_unit(memory.most, 'bytes')}",
            )
            self.judge(not result["errors"] and not result["wrong"], f"no response is wrong: {result['errors'] or 'no errors'}")
            self.judge(
                memory.most <= memory.first + (256 << 20), f"memory is bounded: {with_unit(memory.most - memory.first, 'bytes')} more"
            )
            begin = time.monotonic()
            after = self.run("set", server, "overload after", duration="2s")
            self.judge(
                after["per_second"] >= 0.5 * can["per_second"],
                f"afterwards it does {after['per_second']:,.0f}/s again, {time.monotonic() - begin:.1f} s later",
            )

    # --- a snapshot under load -------------------------------------------------------------------------

    def snapshot(self):
        """A million znodes are written out while clients read and write at a fixed rate."""
        keys = 100_000 if self.quick else 1_000_000
        with One("zoo") as server:
            self.load.prepare(server.hosts, keys=keys)
            # A single run is too noisy on a shared machine. So alternate many short runs, and take their medians.
            p99 = {"without": [], "with": []}
            ways = [("without", NEVER), ("with", 1_000)]
            for at in range(1 if self.quick else 6):
                for which, snap_count in ways if at % 2 == 0 else reversed(ways):
                    server.stop()
                    server.reconfigure({"snapCount": snap_count})
                    server.start()
                    with server.watch_snapshots() as watch:
                        result = self.run("mix", server, f"snapshot {which} {at}", keys=keys, outstanding=64, rate=10_000, write_percent=20)
                    p99[which].append(result["latency_us"]["p99"])
                    self.tell(
                        f"snapshot {which} {at}",
                        result["latency_us"],
                        f"{which:7} {watch.count} snapshots ({100 * watch.share:.0f} % of the time): "
                        f"p50 {with_unit(result['latency_us']['p50'], 'us')}, "
                        f"p99 {with_unit(p99[which][-1], 'us')}, max {with_unit(result['latency_us']['max'], 'us')}",
                    )
            ratio = statistics.median(p99["with"]) / statistics.median(p99["without"])
            self.judge(ratio <= 1.2, f"p99 while a snapshot is written is {ratio:.2f} times that without, at most 1.2 wanted")

    # --- a storm ---------------------------------------------------------------------------------------

    def storm(self):
        """One write fires 100,000 watches while another client keeps reading and writing."""
        watchers, each = (20, 1000) if self.quick else (100, 1000)
        with One("zoo") as server:
            self.load.prepare(server.hosts, keys=1000)
            host, port = server.server.host, server.server.port
            # Every client watches the same znodes, and one multi, which is one write, changes them all.
            writer = Client(host, port, timeout_ms=40_000, answer_seconds=60)
            assert writer.create("/storm")[0] == OK
            clients = [Client(host, port, timeout_ms=40_000, answer_seconds=60) for _ in range(watchers)]
            calm = self._beside(host, port, lambda: time.sleep(1 if self.quick else 3))
            paths = [f"/storm/n{at:04}" for at in range(each)]
            for path in paths:
                assert writer.create(path)[0] == OK
            for client in clients:
                answers = client.ask_all(Op.EXISTS, [path_watch(path, True) for path in paths])
                assert all(err == OK for _, err, _ in answers)
            self.tell("watches", watchers * each, f"{watchers * each:,} watches of {watchers} clients are set")
            fired = {}

            def fire():
                begin = time.monotonic()
                _, err, _ = writer.ask(Op.MULTI, multi_body([(Op.SET_DATA, set_data_body(path, b"y", -1)) for path in paths]))
                assert err == OK, f"multi: {err}"
                fired["write"] = time.monotonic() - begin
                for client in clients:
                    # The response arrives after all pending events, so the client then has all of them.
                    while len(client.events) < each:
                        client.ask(Op.EXISTS, path_watch("/", False))
                fired["all"] = time.monotonic() - begin

            stormy = self._beside(host, port, fire)
            events = sum(len(client.events) for client in clients)
            for client in [*clients, writer]:
                client.drop()
            self.tell(
                "storm",
                {**fired, "calm_us": calm, "stormy_us": stormy},
                f"the write was answered after {with_unit(fired['write'], 's')}, "
                f"the last event read after {with_unit(fired['all'], 's')} (by a client in Python)",
            )
            self.tell(
                "beside",
                None,
                f"another client: longest answer {with_unit(max(calm), 'us')} before, {with_unit(max(stormy), 'us')} during the storm; "
                f"median {with_unit(statistics.median(calm), 'us')} and {with_unit(statistics.median(stormy), 'us')}",
            )
            self.judge(events == watchers * each, f"every watch fired once: {events:,} events")
            self.judge(
                max(stormy) <= max(100_000, 3 * max(calm)),
                f"no other client waits: longest answer {with_unit(max(stormy), 'us')}, at most 100 ms wanted",
            )

    @staticmethod
    def _beside(host, port, work):
        """Returns the latencies of a client that alternates reads and writes while `work` runs, in microseconds."""
        client = Client(host, port, timeout_ms=40_000, answer_seconds=60)
        client.create("/beside")
        over, times = threading.Event(), []

        def go():
            while not over.is_set():
                for ask in (lambda: client.get("/beside"), lambda: client.set("/beside", b"z")):
                    begin = time.monotonic()
                    assert ask()[0] == OK
                    times.append((time.monotonic() - begin) * 1e6)

        thread = threading.Thread(target=go)
        thread.start()
        try:
            work()
        finally:
            over.set()
            thread.join()
            client.drop()
        return times


TRIALS = ("overload", "snapshot", "storm")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=TRIALS, help="may be repeated")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--no-set-up", action="store_true", help="do not install or build anything")
    options = parser.parse_args()
    if options.list:
        for name in TRIALS:
            print(f"{name:10} {getattr(Pressure, name).__doc__}")
        return 0
    set_up(not options.no_set_up)
    where = machine.describe(OUT, server_binary())
    print(f"on {machine.in_words(where)}")
    pressure, failed = Pressure(options.quick), 0
    for name in TRIALS:
        if options.only and name not in options.only:
            continue
        print(f"\n{name}: {getattr(Pressure, name).__doc__}", flush=True)
        try:
            getattr(pressure, name)()
        except Exception as error:
            failed += 1
            print(f"NOT MEASURED {name}: {error}", flush=True)
    with open(os.path.join(OUT, "pressure.json"), "w") as file:
        json.dump(
            {"format": "zoo-pressure-1", "machine": where, "figures": pressure.figures, "verdicts": pressure.verdicts}, file, indent=1
        )
    met = sum(met for met, _ in pressure.verdicts)
    print(f"\n{met} of {len(pressure.verdicts)} as wanted")
    return 2 if failed else 0 if met == len(pressure.verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
