"""How long writes pause when the leader changes, with the default timeouts."""

import random
import statistics
import time
from contextlib import ExitStack

from benches.compare.lib.measurement import row
from tests.system.ensemble import test_stalls as stalls
from tests.system.ensemble import test_transfer as transfer
from tests.system.ensemble.sickness import FOLLOWER, LEADER, start
from tests.system.ensemble.steady import change_under_load
from tests.system.lib.ensemble import SAMPLE_CONFIG

# What benches/compare/run has measured for etcd.
DEAD_MACHINE_SECONDS = 1.35


def pauses(name, seconds, median_max=None, longest_max=None):
    yield row(f"{name}: median pause", statistics.median(seconds), "s", at_most=median_max)
    yield row(f"{name}: longest pause", max(seconds), "s", at_most=longest_max)


def changes(name, rounds, median_max=None, longest_max=None, kept_min=100):
    yield from pauses(name, [each.pause for each in rounds], median_max, longest_max)
    yield row(
        f"{name}: rounds that close no connection", 100 * sum(not each.closed for each in rounds) / len(rounds), "%", at_least=kept_min
    )


def silence_the_leader(fault):
    """Each round has a new ensemble, because a machine that has vanished cannot return."""
    with ExitStack() as stack:
        ensemble = start(stack)

        def strike():
            time.sleep(random.uniform(0, 1))  # anywhere between two pings of the leader
            getattr(ensemble, fault)(LEADER)

        return change_under_load(ensemble, stalls.FOLLOWERS, strike)


def silent_leader(run):
    """The leader falls silent at 1,000 writes/s."""
    for name, fault in ("dead machine", "vanish"), ("SIGSTOP", "pause"):
        yield from changes(name, [silence_the_leader(fault) for _ in range(run.size(30))], DEAD_MACHINE_SECONDS)


def hanging_disk(run):
    """300 MiB of writes while one member's disk hangs."""
    for name, sick, rounds in ("leader", LEADER, 10), ("follower", FOLLOWER, 3):
        yield from pauses(name, [stalls.write_past_a_frozen_disk(sick, run.size(300, 5)) for _ in range(run.size(rounds))])


def leader_changes(run):
    """A hundred transfers and a hundred kills of the leader, at 5,000 writes/s."""
    ensemble = run.ensemble(transfer.ALLOWED | {"tickTime": 2000})
    for name, ways in ("transfers", [transfer.yield_leadership, transfer.stop]), ("kills", [transfer.kill] * 2):
        yield from changes(name, [transfer.replace_leader(ensemble, how, rate=5000) for how in ways * run.size(50)], kept_min=99)


def double_stop(run):
    """The leader of five members and its successor stop together."""
    ensemble = run.ensemble(SAMPLE_CONFIG | transfer.ALLOWED, members=5)
    yield from changes("SIGTERM", [transfer.stop_with_successor(ensemble) for _ in range(run.size(30))], longest_max=0.6)


def busy_machine(run):
    """Ten minutes of full load beside eight busy loops."""
    yield row("elections", stalls.elections_on_a_busy_machine(run, run.size(600)), at_most=0)


def long_list(run):
    """A client lists ten million children."""
    seconds, pause = stalls.read_long_lists(run, run.size(10_000, 10), [LEADER] * run.size(5) + [*stalls.FOLLOWERS])
    yield row("the slowest list", seconds, "s")
    yield row("the longest pause of writes", pause, "s")


MEASUREMENTS = [silent_leader, hanging_disk, leader_changes, double_stop, busy_machine, long_list]
