"""Each test runs on each kernel. The tests of one kernel share a guest, because a boot is slow."""

from pathlib import Path

import pytest

from tests.system.kernels.debian import SUITES
from tests.system.kernels.guest import TRACING, Guest
from tests.system.kernels.server import wait
from tests.system.lib.disks import temporary_folder


@pytest.fixture(scope="session", params=[pytest.param(version, marks=pytest.mark.xdist_group(version)) for version in SUITES])
def shared_guest(request):
    with temporary_folder() as folder:
        guest = Guest(request.param, Path(folder))
        yield guest
        guest.kill()


@pytest.fixture
def guest(shared_guest):
    """A running guest without servers, control groups or mounted disks. A failed test shows the servers' logs."""
    guest = shared_guest
    if not guest.process:
        guest.boot()
    yield guest
    if guest.process:
        try:
            tidy(guest)
        except BaseException:
            guest.kill()
            raise


def tidy(guest):
    logs = guest.run("find /tmp -type f -print -exec cat {} ';' && rm -f /tmp/*")
    print(logs, guest.console.read_text())
    assert "panicked" not in logs
    guest.run(f"echo >{TRACING}/set_event")
    wait("the servers end", lambda: not guest.run("for pid in $(pidof zoo-server); do kill -KILL $pid; echo $pid; done"))
    guest.unmount()
    guest.run("find /sys/fs/cgroup -mindepth 1 -depth -type d | xargs -r rmdir")


@pytest.fixture
def disk(guest):
    """An empty ext4 for the servers' data."""
    disk = guest.disks[512]
    disk.format("ext4")
    guest.mount(disk, "ext4")
    return disk
