"""How a commit reaches the disk, as the kernel sees it."""

import itertools
import os

import pytest

from tests.system import IS_EPOLL, IS_FUA
from tests.system.choices.imitations import written
from tests.system.faults.helpers import NO_SYS
from tests.system.lib.client import OK, Client
from tests.system.lib.damage import data_files
from tests.system.lib.disks import SMALL_SEGMENTS, claim_disk, claim_fua
from tests.system.lib.tracing import traced
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.tracing

# The scrub would read the segment.
CONFIG = SMALL_SEGMENTS | {"zoo.scrub.interval": 0}
COMMITS = 20
SMALL, LARGE = 100, 200_000
# The loop device has no real FUA, so the kernel itself syncs after a write with DSYNC.
RING_DSYNC, BLOCKING_DSYNC = ("ring with DSYNC", "sync"), ("blocking with DSYNC", "sync")
RING_THEN_SYNC, BLOCKING_THEN_SYNC = ("ring", "sync"), ("blocking", "sync")


@pytest.fixture
def disk(mount):
    return mount("ext4")


@pytest.fixture
def start(start_server, disk):
    """Starts a server whose log is on `disk`."""
    return lambda launch=(), io="auto": start_server(CONFIG | {"dataLogDir": disk, "zoo.io": io}, launch=launch)


def settled_segment(disk):
    """The first segment, once only commits write to it. The server fills it with zeros, and then begins with the second."""
    wait_for("a second segment", lambda: len(data_files(disk, "log.")) == 2)
    first, second = data_files(disk, "log.")
    with open(second, "rb") as file:
        wait_for("zeros in the second segment", lambda: second.stat().st_size and os.lseek(file.fileno(), 0, os.SEEK_HOLE))
    return first


def methods(server, size):
    """Makes commits of this size. Returns the set of what the log's segment saw between a request and its response."""
    disk = server.keys["dataLogDir"]
    with Client(server) as client:
        segment = settled_segment(disk)
        with traced(disk) as trace:
            for _ in range(COMMITS):
                assert client.set("/", os.urandom(size)).err == OK
                trace.end_step()
            steps = trace.steps(segment)
    assert len(steps) == COMMITS
    # The ring begins a write again if the first attempt would block.
    return {tuple(event for event, _ in itertools.groupby(step)) for step in steps}


@pytest.mark.fallback
@(pytest.mark.seccomp if IS_EPOLL else pytest.mark.io_uring)
def test_commits_of_this_step(start):
    """The test claims nothing itself, so it shows that ZOO_TEST_FUA has its effect."""
    with_fua = BLOCKING_DSYNC if IS_EPOLL else RING_DSYNC
    assert methods(start(), SMALL) == {with_fua if IS_FUA else BLOCKING_THEN_SYNC}


@pytest.mark.parametrize(
    "io, has_fua, small, large",
    [
        pytest.param("io_uring", True, RING_DSYNC, RING_DSYNC, id="io_uring-fua", marks=pytest.mark.io_uring),
        pytest.param("io_uring", False, BLOCKING_THEN_SYNC, RING_THEN_SYNC, id="io_uring-cache", marks=pytest.mark.io_uring),
        pytest.param("epoll", True, BLOCKING_DSYNC, BLOCKING_DSYNC, id="epoll-fua"),
        pytest.param("epoll", False, BLOCKING_THEN_SYNC, BLOCKING_THEN_SYNC, id="epoll-cache"),
    ],
)
def test_commit_method(start, disk, io, has_fua, small, large):
    server = start(claim_fua(disk, has_fua), io)
    assert (methods(server, SMALL), methods(server, LARGE)) == ({small}, {large})


@pytest.mark.io_uring
def test_disk_without_a_volatile_cache(start, disk):
    assert methods(start(claim_disk(disk, fua=0, write_cache="write through")), SMALL) == {RING_DSYNC}


@pytest.mark.io_uring
def test_partition_of_a_disk_with_fua(start, disk):
    number = os.stat(disk).st_dev
    partition = f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"
    launch = NO_SYS + written({f"{partition}/partition": 1, f"{partition}/../queue/fua": 1})
    assert methods(start(launch), SMALL) == {RING_DSYNC}


def test_unknown_disk(start):
    assert methods(start(NO_SYS), SMALL) == {BLOCKING_THEN_SYNC}


@pytest.mark.seccomp
def test_kernel_without_rwf_dsync(start, disk):
    server = start([*claim_fua(disk), "--refuse", "pwritev2", "ENOSYS"], "epoll")
    assert methods(server, SMALL) == methods(server, LARGE) == {BLOCKING_THEN_SYNC}
