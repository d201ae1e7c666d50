"""With the default settings, a short stall costs no connection and no latch, and each write is applied once.

An election is allowed. ZOO_TEST_KINDS=A runs Apache's servers, and `-s` shows the outcome of each stall.
"""

import time
from contextlib import ExitStack, contextmanager

import pytest

from tests.system.ensemble.crowd import READER, WRITER, Crowd, longest_pause
from tests.system.ensemble.scenario import others, with_chosen_kinds
from tests.system.ensemble.sickness import frozen_disk, start
from tests.system.lib import curator

pytestmark = pytest.mark.tun

AFTERMATH_SECONDS = 1.5
HEAD_START_SECONDS = 0.5
# A stalled disk must leave reads alone. A shorter span would test the speed.
READ_SPAN_SECONDS = 2


@contextmanager
def process(ensemble, ids):
    """The kernel still acknowledges packets."""
    ensemble.pause(*ids)
    yield
    ensemble.resume(*ids)


@contextmanager
def machine(ensemble, ids):
    """A paused virtual machine. The other members hear nothing from its kernel either, but no packet is lost."""
    ensemble.network.shape(ids, is_held=True)
    with process(ensemble, ids):
        yield
        ensemble.network.shape(ids, is_held=False)


@contextmanager
def link(ensemble, ids):
    """The packets between members are lost. TCP's backoff prolongs the silence."""
    ensemble.network.shape(ids, loss=1)
    yield
    ensemble.network.shape(ids, loss=0)


@contextmanager
def disk(ensemble, ids):
    """The first disk stalls a little earlier. So a leader may take its followers' disks for healthy."""
    with ExitStack() as frozen:
        frozen.enter_context(frozen_disk(ensemble[ids[0]]))
        time.sleep(HEAD_START_SECONDS if ids[1:] else 0)
        for identity in ids[1:]:
            frozen.enter_context(frozen_disk(ensemble[identity]))
        yield


def start_crowd(stack, disks=(), host=None):
    ensemble = start(stack, with_chosen_kinds("ZZZ"), network="wan", disks=disks, megabytes=2000)
    ensemble.network.shape(round_trip_ms=2)
    return stack.enter_context(Crowd(ensemble, ensemble.ids, host=host))


def check_stall(crowd, part, whom, seconds):
    ensemble = crowd.ensemble
    leader, epoch = ensemble.term()
    followers = others(ensemble, leader)
    ids = {"leader": [leader], "follower": followers[:1], "all": [leader, *followers]}[whom]
    with part(ensemble, ids):
        begin = time.monotonic()
        time.sleep(seconds)  # the fault
        end = time.monotonic()
    crowd.wait_served()
    time.sleep(AFTERMATH_SECONDS)  # a late suspicion would show now
    ensemble.wait_settled()

    losses, writers = crowd.take_losses(), crowd.of_kind(WRITER)
    pause, epochs = max(longest_pause([writer], begin) for writer in writers), ensemble.term()[1] - epoch
    print(f"\n{part.__name__} of {whom} {ids}, {seconds} s: {len(losses)} losses, {epochs} new epochs, a writer waited {pause:.1f} s")
    # Two disks can commit without the third.
    if part is not disk or whom == "all":
        assert not any(writer.was_served(begin, end) for writer in writers if writer.member.identity in ids), "the stall had no effect"
    assert not losses, "; ".join(losses)
    if part is disk and seconds >= READ_SPAN_SECONDS:
        assert not [reader.name for reader in crowd.of_kind(READER) if not reader.was_served(end - READ_SPAN_SECONDS, end)]


@pytest.mark.system
def test_the_leader_is_paused_and_cut_off(cleanup):
    crowd = start_crowd(cleanup)
    for part in machine, link:
        check_stall(crowd, part, "leader", 2)


@pytest.fixture(scope="module")
def shared_crowd(tmp_path_factory):
    """So the stalls meet idle clients at any time between two pings. A very late loss fails the next cell."""
    with ExitStack() as stack:
        new_host = curator.build(tmp_path_factory.mktemp("latches"))
        yield start_crowd(stack, disks=(1, 2, 3), host=stack.enter_context(new_host()))


@pytest.mark.full
@pytest.mark.quiet  # other tests could prolong a stall beyond syncLimit
@pytest.mark.curator
@pytest.mark.ext4
@pytest.mark.parametrize("seconds", [0.5, 1, 2, 5])
@pytest.mark.parametrize("whom", ["leader", "follower", "all"])
@pytest.mark.parametrize("part", [machine, process, link, disk])
def test_matrix(shared_crowd, part, whom, seconds):
    check_stall(shared_crowd, part, whom, seconds)
