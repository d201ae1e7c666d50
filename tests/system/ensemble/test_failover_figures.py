"""How long a sick leader stops the writes, and what must cause no election. `tests/run failover` prints the figures.

ZOO_TEST_SCALE shrinks the rounds, durations and data, for example 0.05. The limits stay the same.
"""

import os
import random
import signal
import statistics
import time
from contextlib import ExitStack

import pytest

from tests.system.ensemble.scenario import others
from tests.system.ensemble.sickness import FOLLOWER, LEADER, OTHER, frozen_disk, start, write_mebibytes
from tests.system.ensemble.steady import change_under_load, under_load
from tests.system.lib import compare
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import SAMPLE_CONFIG
from tests.system.lib.frames import CLOSED, OPEN, Op, create_body, multi_body, path_watch
from tests.system.lib.holders import Host
from tests.system.lib.servers import spawn_child

pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.kazoo, pytest.mark.timeout(3600)]

SCALE = float(os.environ.get("ZOO_TEST_SCALE", 1))
FOLLOWERS = (FOLLOWER, OTHER)
SEQUENTIAL = 2


def scaled(number):
    return max(1, round(number * SCALE))


def describe(pauses):
    return f"{statistics.median(pauses):.2f} s in the median, {max(pauses):.2f} s at worst"


def hold_locks(ensemble, stack, timeout_ms):
    """Puts a lock holder on each member. Returns a function which checks that none has lost its session."""
    host, addresses = stack.enter_context(Host()), [member.address for member in ensemble.members.values()]
    holders = [host.hold("lock", ",".join(addresses[at:] + addresses[:at]), f"/lock-{at}", timeout_ms) for at in range(len(addresses))]
    for holder in holders:
        holder.wait_held()

    def check():
        # By then, each client has either had a response or has left its member.
        time.sleep(timeout_ms / 1000)
        ensemble.wait("the holders are connected", lambda: all(holder.believes() or holder.over.is_set() for holder in holders))
        assert not any(holder.over.is_set() for holder in holders), "a session has expired"

    return check


# --- a disk hangs --------------------------------------------------------------------------------------


def write_past_a_frozen_disk(sick, mebibytes):
    """Returns the longest wait of a write. Each round has a new ensemble, because a member backs off after a failure."""
    with ExitStack() as stack:
        ensemble = start(stack, network="loopback", disks=[sick], megabytes=2000)
        healthy, waits = others(ensemble, sick), []
        writer, holder = Client(ensemble[healthy[0]]), Client(ensemble[sick])
        frozen = stack.enter_context(ExitStack())

        def freeze_and_write():
            frozen.enter_context(frozen_disk(ensemble[sick]))
            waits.append(write_mebibytes(writer, mebibytes))
            ensemble.wait("the sick member closes its connections", lambda: holder.socket.receive(0.01) == CLOSED, 3.0)
            assert compare.connect(ensemble[healthy[1]], **holder.ticket()).sync() == OK

        result = under_load(ensemble, healthy, freeze_and_write)
        assert result.closed == 0 and ensemble.leader() != sick
        frozen.close()
        ensemble.wait_settled()
        compare.same_everywhere(ensemble)
        return max(result.pause, *waits)


@pytest.mark.ext4
@pytest.mark.parametrize("role, sick, rounds", [("leader", LEADER, 10), ("follower", FOLLOWER, 3)], ids=["leader", "follower"])
def test_a_disk_hangs(role, sick, rounds):
    waits = [write_past_a_frozen_disk(sick, scaled(300)) for _ in range(scaled(rounds))]
    print(f"FIGURE {len(waits)} times {scaled(300)} MiB while the {role}'s disk hangs: the longest wait of a write is {describe(waits)}")
    assert max(waits) <= 2.0


@pytest.mark.ext4
def test_all_disks_hang(cleanup):
    ensemble = start(cleanup, network="loopback", disks=(1, 2, 3), megabytes=2000)
    _, epoch = ensemble.term()

    def freeze():
        with ExitStack() as frozen:
            for member in ensemble.members.values():
                frozen.enter_context(frozen_disk(member))
            time.sleep(10)  # the fault
        ensemble.wait_settled()

    closed = under_load(ensemble, FOLLOWERS, freeze).closed
    compare.same_everywhere(ensemble)
    changes = ensemble.term()[1] - epoch
    print(f"FIGURE all disks hang for 10 s: {changes} leader changes, {closed} of 4 connections closed")
    assert changes <= 1


# --- the leader is silent ------------------------------------------------------------------------------


def silence_the_leader(fault):
    """Returns the pause. Each round has a new ensemble, because a leader that returns makes the others more patient."""
    with ExitStack() as stack:
        ensemble = start(stack)
        check_sessions = hold_locks(ensemble, stack, 4000)

        def strike():
            time.sleep(random.uniform(0, 1))  # anywhere between two pings of the leader
            getattr(ensemble, fault)(LEADER)

        result = change_under_load(ensemble, FOLLOWERS, strike)
        assert result.closed == 0, f"connections were closed in a pause of {result.pause:.2f} s"
        check_sessions()
        return result.pause


@pytest.mark.namespaces
@pytest.mark.parametrize(
    "name, fault, median_max, worst_max",
    [("dead machine", "vanish", 0.6, 1.0), ("SIGSTOP", "pause", 1.8, None)],
    ids=["dead-machine", "SIGSTOP"],
)
def test_a_silent_leader(name, fault, median_max, worst_max):
    pauses = [silence_the_leader(fault) for _ in range(scaled(30))]
    print(f"FIGURE {name}, {len(pauses)} rounds at 1000 writes/s: a pause of {describe(pauses)}; no connection or session lost")
    assert statistics.median(pauses) <= median_max and (worst_max is None or max(pauses) <= worst_max)


# --- no election ---------------------------------------------------------------------------------------


def stop_for(seconds, ensemble, *ids):
    ensemble.pause(*ids)
    time.sleep(seconds)  # the fault
    ensemble.resume(*random.sample(ids, len(ids)))


def cut_one_link(ensemble):
    ensemble.cut({FOLLOWER}, {LEADER})
    time.sleep(3)  # the fault, which outlasts both limits
    ensemble.heal()


# The fault, the members that must keep their connections, and a session timeout that outlasts the fault.
HARMLESS = {
    "leader-stops-for-1-s": (lambda ensemble: stop_for(1, ensemble, LEADER), FOLLOWERS, 4000),
    "one-link-is-cut": (cut_one_link, (OTHER, LEADER), 10_000),
    "all-stop-for-5-s": (lambda ensemble: stop_for(5, ensemble, *ensemble.ids), FOLLOWERS, 15_000),
}


@pytest.mark.namespaces
@pytest.mark.parametrize("name", HARMLESS)
def test_no_election_after(cleanup, name):
    fault, hosts, timeout_ms = HARMLESS[name]
    ensemble = start(cleanup)
    term, check_sessions = ensemble.term(), hold_locks(ensemble, cleanup, timeout_ms)

    def strike():
        time.sleep(random.uniform(0, 1))  # anywhere between two pings of the leader
        fault(ensemble)
        time.sleep(2)  # a late suspicion would show now
        ensemble.wait_settled()

    for _ in range(scaled(30)):
        assert under_load(ensemble, hosts, strike).closed == 0 and ensemble.term() == term
    check_sessions()
    print(f"FIGURE {name.replace('-', ' ')}, {scaled(30)} rounds: no election, and no session lost")


def test_no_election_on_a_busy_machine(cleanup):
    ensemble = start(cleanup, config={"autopurge.purgeInterval": 1}, network="loopback")
    term, seconds = ensemble.term(), scaled(600)
    for _ in range(8):
        # Each has a session of its own, as the servers have, because Linux may schedule a session as one group.
        loop = cleanup.enter_context(spawn_child(["sh", "-c", "while :; do :; done"], start_new_session=True))
        cleanup.callback(loop.kill)
    done = zoo_server(
        "bench",
        "set",
        "--hosts",
        ",".join(member.address for member in ensemble.members.values()),
        "--duration",
        f"{seconds}s",
        "--quiet",
        timeout=seconds + 600,
    )
    assert ensemble.term() == term and done.returncode == 0, done
    print(f"FIGURE {seconds} s of full load beside eight busy loops: no election")


def test_no_election_for_a_long_list(cleanup):
    ensemble = start(cleanup, network="loopback")
    thousands, seconds = scaled(10_000), []
    with Client(ensemble[LEADER]) as client:
        assert client.create("/wide").err == OK
        body = multi_body([(Op.CREATE, create_body("/wide/", b"", OPEN, SEQUENTIAL))] * 1000)
        assert all(response.err == OK for response in client.ask_all(Op.MULTI, [body] * thousands, window=4))
    term = ensemble.term()

    def read_list(member):
        with Client(member) as client:
            assert client.sync() == OK
            began, response = time.monotonic(), client.ask(Op.GET_CHILDREN, path_watch("/wide", False))
            seconds.append(time.monotonic() - began)
            assert response.err == OK and int.from_bytes(response.body[:4], "big") == thousands * 1000

    rounds = [under_load(ensemble, FOLLOWERS, lambda: read_list(ensemble[identity])) for identity in [LEADER] * 5 + [*FOLLOWERS]]
    assert ensemble.term() == term and term[0] == LEADER and not any(each.closed for each in rounds)
    print(
        f"FIGURE lists of {thousands * 1000} children take {describe(seconds)}: no election, "
        f"and writes pause for {max(each.pause for each in rounds):.2f} s at worst"
    )


# --- planned changes -----------------------------------------------------------------------------------


@pytest.mark.fault_injection
def test_full_epochs_close_no_connection(new_ensemble):
    ensemble = new_ensemble(config=SAMPLE_CONFIG)
    for member in ensemble.members.values():
        member.environment["ZOO_FAULT"] = "epoch:2000"
    ensemble.start()
    last = ensemble.term()[1] + 20
    result = under_load(ensemble, ensemble.ids, lambda: ensemble.wait("20 epochs", lambda: ensemble.term()[1] >= last, 100))
    print(f"FIGURE 20 full epochs at 1000 writes/s: {result.closed} connections closed, a pause of {result.pause:.2f} s at worst")
    assert result.closed == 0


def test_the_leader_and_its_successor_stop_together(new_ensemble):
    """Five members, so that a quorum remains. The successor is the only follower without clients"""
    ensemble, rounds = new_ensemble(["zoo"] * 5, config=SAMPLE_CONFIG), []
    ensemble.start()

    def stop_both(*ids):
        ensemble.may_end.update(ids)
        os.kill(ensemble[ids[0]].pid, signal.SIGTERM)
        time.sleep(random.uniform(0, 0.005))  # the second signal meets the transfer at some step
        os.kill(ensemble[ids[1]].pid, signal.SIGTERM)
        assert [ensemble[identity].wait_ended() for identity in ids] == [0, 0]
        ensemble.may_end.clear()

    for _ in range(scaled(30)):
        both = [leader := ensemble.leader(), max(others(ensemble, leader))]
        rounds.append(change_under_load(ensemble, others(ensemble, *both), lambda: stop_both(*both)))
        ensemble.start(both)
    pauses, closed = [each.pause for each in rounds], sum(each.closed for each in rounds)
    print(
        f"FIGURE SIGTERM to the leader and its successor, {len(rounds)} rounds: a pause of {describe(pauses)}; {closed} connections closed"
    )
    assert max(pauses) <= 0.6 and closed == 0
