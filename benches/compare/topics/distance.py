"""What the distance between members costs, beside Apache. Also prints the table for the guide."""

import random
import statistics
import time

from benches.compare.lib.figures import markdown, with_unit
from benches.compare.lib.measurement import Run, row
from benches.compare.lib.sides import QUIET
from benches.compare.topics.failover import DEAD_MACHINE_SECONDS
from tests.system.ensemble.crowd import IDLE, WRITER, Crowd, longest_pause
from tests.system.ensemble.scenario import others
from tests.system.lib.bench import bench
from tests.system.lib.client import OK, Client
from tests.system.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.releases import NEWEST, fetch

ROUND_TRIPS_MS = (2, 80, 300)
SIDES = {"zoo": "Ours", "apache": f"Apache {NEWEST}"}
DEATHS = {"zoo": 3, "apache": 2}  # each takes Apache over ten seconds
PAUSE, CLOSED_BY_LOAD, CLOSED_BY_DEATH = "Pause after a dead leader", "Closed under load", "Closed on the survivors"
UNITS = {"Write on the leader": "us", "Write on a follower": "us", "Writes": "/s", CLOSED_BY_LOAD: "", PAUSE: "s", CLOSED_BY_DEATH: "%"}


def start(run, kind, round_trip_ms, members=5):
    ensemble = run.enter_context(Ensemble([kind] * members, config=SAMPLE_CONFIG, network="wan", plain_jvm_flags=["-Xmx1g", *QUIET]))
    for member in ensemble.members.values() if kind == "apache" else ():
        member.class_path = fetch(NEWEST).class_path
    ensemble.network.shape(round_trip_ms=round_trip_ms)
    ensemble.start()
    return ensemble


def writes(ensemble, ids, connections, outstanding, warm_up, seconds):
    load = ["--connections", connections, "--outstanding", outstanding, "--warm-up", f"{warm_up}s", "--duration", f"{seconds}s"]
    znodes = ["--root", f"/bench-{ensemble.sequence()}", "--keys", connections, "--keep-znodes"]
    return bench([ensemble[identity] for identity in ids], "set", *load, *znodes)


def lose_the_leader(ensemble):
    """Returns how long no follower has acknowledged a write, and the percentage of their connections that closed."""
    leader = ensemble.wait_settled()
    with Crowd(ensemble, others(ensemble, leader), [WRITER], every=0.02) as crowd:
        begin = time.monotonic()
        time.sleep(random.uniform(0, 1))  # anywhere between two pings of the leader
        ensemble.network.unplug(leader)
        ensemble.kill(leader)
        crowd.wait_served()
    ensemble.network.plug_in(leader)
    ensemble.spawn([leader])
    return longest_pause(crowd.users, begin), 100 * statistics.mean(bool(user.losses) for user in crowd.users)


def measure(run, kind, round_trip_ms):
    """Returns the figures of `UNITS`. The throughput comes first, because it warms up the JVM."""
    ensemble = start(run, kind, round_trip_ms)
    with Crowd(ensemble, ensemble.ids, [IDLE]) as crowd:
        rate = writes(ensemble, ensemble.ids, 30, 32, run.size(15 if kind == "apache" else 4), run.size(6))["per_second"]
        closed = len(crowd.take_losses())
    leader = ensemble.wait_settled()
    latencies = [writes(ensemble, [each], 1, 1, 0, run.size(3, 2))["latency_us"]["p50"] for each in (leader, others(ensemble, leader)[0])]
    pauses, shares = zip(*(lose_the_leader(ensemble) for _ in range(run.size(DEATHS[kind]))))
    return dict(zip(UNITS, [*latencies, rate, closed, statistics.median(pauses), statistics.mean(shares)]))


def regions(run):
    """Five members at round trips of 2, 80 and 300 ms: lone writes, 30 × 32 pipelined ones, and a dead machine."""
    table = []
    for round_trip_ms in run.size(ROUND_TRIPS_MS, ROUND_TRIPS_MS[1:2]):
        limits = {CLOSED_BY_LOAD: 0, CLOSED_BY_DEATH: 0, PAUSE: DEAD_MACHINE_SECONDS if round_trip_ms == ROUND_TRIPS_MS[0] else None}
        for kind, side in SIDES.items():
            with Run(run.is_quick) as part:
                figures = measure(part, kind, round_trip_ms)
            table.append([f"{round_trip_ms} ms", side, *(with_unit(figures[name], unit) for name, unit in UNITS.items())])
            for name, limit in limits.items() if kind == "zoo" else ():
                yield row(f"{round_trip_ms} ms: {name.lower()}", figures[name], UNITS[name], at_most=limit)
    print(markdown(["Round trip", "Server", *UNITS], table))


def bulk(run):
    """One client of a follower writes 60 values of 100 KB at once, at a round trip of 200 ms. The target is Apache's time."""

    def batches(run, kind):
        ensemble = start(run, kind, run.size(200, 20), members=3)
        client, times = Client(ensemble[others(ensemble, ensemble.wait_settled())[0]]), []
        assert Client(ensemble[ensemble.wait_settled()]).create("/bulk").err == OK
        for _ in range(run.size(5)):
            begin = time.monotonic()
            responses = client.ask_all(Op.SET_DATA, [set_data_body("/bulk", bytes(100_000), -1)] * 60)
            assert {response.err for response in responses} == {OK}
            times.append(time.monotonic() - begin)
        return [times[0], statistics.median(times)]

    for name, ours, apache in zip(("first batch", "median batch"), *run.medians(batches, SIDES, 1)):
        yield row(name, ours, "s", at_most=apache)


MEASUREMENTS = [regions, bulk]
