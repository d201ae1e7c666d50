"""Stalls and heavy work lose no write and no session, and cause no needless election. `benches/compare/targets` has the times."""

import random
import time
from contextlib import ExitStack

import pytest

from tests.system.ensemble.scenario import others
from tests.system.ensemble.sickness import FOLLOWER, LEADER, OTHER, frozen_disk, start, write_mebibytes
from tests.system.ensemble.steady import under_load
from tests.system.lib import compare
from tests.system.lib.bench import bench
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import CLOSED, OPEN, Op, create_body, multi_body, path_watch
from tests.system.lib.holders import Host
from tests.system.lib.servers import spawn_child

# Other tests could add stalls of their own, which exceed the default limits.
pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.kazoo]

FOLLOWERS = (FOLLOWER, OTHER)
SEQUENTIAL = 2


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


def write_past_a_frozen_disk(sick, mebibytes, config=None):
    """Returns the longest wait of a write. Each round has a new ensemble, because a member backs off after a failure."""
    with ExitStack() as stack:
        ensemble = start(stack, config=config, network="loopback", disks=[sick], megabytes=2000)
        healthy, waits = others(ensemble, sick), []
        writer, holder = Client(ensemble[healthy[0]]), Client(ensemble[sick], timeout_ms=600_000)
        frozen = stack.enter_context(ExitStack())

        def freeze_and_write():
            frozen.enter_context(frozen_disk(ensemble[sick]))
            waits.append(write_mebibytes(writer, mebibytes))
            ensemble.wait("the sick member closes its connections", lambda: holder.socket.receive(0.01) == CLOSED)
            assert compare.connect(ensemble[healthy[1]], **holder.ticket()).sync() == OK

        result = under_load(ensemble, healthy, freeze_and_write)
        assert result.closed == 0 and ensemble.leader() != sick
        frozen.close()
        ensemble.wait_settled()
        compare.same_everywhere(ensemble)
        return max(result.pause, *waits)


@pytest.mark.ext4
@pytest.mark.parametrize("sick", [LEADER, FOLLOWER], ids=["leader", "follower"])
def test_writes_go_on_past_a_disk_that_hangs(sick):
    """More than the 384 MiB that may wait for a disk. The sick member keeps its connections until syncLimit at most."""
    write_past_a_frozen_disk(sick, 500, {"maxSessionTimeout": 600_000})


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

    result = under_load(ensemble, FOLLOWERS, freeze)
    assert result.closed or result.pause > 5, "the disks did not hang"
    compare.same_everywhere(ensemble)
    assert ensemble.term()[1] - epoch <= 1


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
HARMLESS = [
    pytest.param(lambda ensemble: stop_for(0.5, ensemble, LEADER), FOLLOWERS, 4000, id="leader-stops-for-half-the-limit"),
    pytest.param(cut_one_link, (OTHER, LEADER), 10_000, id="one-link-is-cut"),
    pytest.param(lambda ensemble: stop_for(5, ensemble, *ensemble.ids), FOLLOWERS, 15_000, id="all-stop-for-5-s"),
]


@pytest.mark.namespaces
@pytest.mark.parametrize("fault, hosts, timeout_ms", HARMLESS)
def test_no_election_after(cleanup, fault, hosts, timeout_ms):
    ensemble = start(cleanup)
    term, check_sessions = ensemble.term(), hold_locks(ensemble, cleanup, timeout_ms)

    def strike():
        time.sleep(random.uniform(0, 1))  # anywhere between two pings of the leader
        fault(ensemble)
        time.sleep(2)  # a late suspicion would show now
        ensemble.wait_settled()

    for _ in range(2):
        assert under_load(ensemble, hosts, strike).closed == 0 and ensemble.term() == term
    check_sessions()


def elections_on_a_busy_machine(stack, seconds):
    ensemble = start(stack, config={"autopurge.purgeInterval": 1}, network="loopback")
    (_, epoch), loops = ensemble.term(), []
    for _ in range(8):
        # Each has a session of its own, as the servers have, because Linux may schedule a session as one group.
        loops.append(stack.enter_context(spawn_child(["sh", "-c", "while :; do :; done"], start_new_session=True)))
        stack.callback(loops[-1].kill)
    bench(list(ensemble.members.values()), "set", "--duration", f"{seconds}s")
    assert all(loop.poll() is None for loop in loops)
    return ensemble.term()[1] - epoch


def test_no_election_on_a_busy_machine(cleanup):
    assert elections_on_a_busy_machine(cleanup, 20) == 0


def read_long_lists(stack, thousands, readers, config=None):
    """Lists many children on each of `readers`, which must cause no election. Returns the longest list and pause of writes, in seconds."""
    ensemble, seconds = start(stack, config=config, network="loopback"), []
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

    rounds = [under_load(ensemble, FOLLOWERS, lambda: read_list(ensemble[identity])) for identity in readers]
    assert ensemble.term() == term and term[0] == LEADER and not any(each.closed for each in rounds)
    return max(seconds), max(each.pause for each in rounds)


def test_no_election_for_a_long_list(cleanup):
    """A quarter of 10 million children, with a quarter of the default limit"""
    read_long_lists(cleanup, 2500, [LEADER, FOLLOWER], {"zoo.failover": 250})
