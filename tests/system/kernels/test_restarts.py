"""A write in an io_uring can outlive its process. The next server must neither run beside it, nor fail to start."""

import contextlib
import os

import pytest

from tests.system.kernels.server import GuestServer, wait
from tests.system.kernels.trace import RING_EVENT, RING_WRITE
from tests.system.lib.client import OK
from tests.system.lib.disks import Promises
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.wait import holds_for

pytestmark = [pytest.mark.kernels, pytest.mark.qemu]

GROUP = "/sys/fs/cgroup/slow"
STALE = b"a write of the killed server "
RESTARTS = 10


@contextlib.contextmanager
def hanging_write(guest, disk, server):
    """Holds one of the server's log writes back. Other control groups can still write."""
    number = guest.run(f"cat /sys/block/{guest.device(disk)}/dev")
    client = server.client()
    assert client.create("/old").err == OK
    # Dirty pages and the preparation of a segment would hang too, and could keep the process alive.
    wait("the server leaves the disk alone", lambda: is_idle(guest, disk))
    guest.start_trace(RING_EVENT)
    guest.run(f"echo {number} wbps=2 >{GROUP}/io.max")
    try:
        client.push(Op.SET_DATA, set_data_body("/old", STALE + os.urandom(87_000), -1))
        wait("the write is in the ring", lambda: RING_WRITE.search(guest.trace()))
        holds_for("the write hangs", lambda: not disk.has_received(STALE), 2, every=0.5)
        yield
    finally:
        guest.run(f"echo {number} wbps=max >{GROUP}/io.max")
        client.drop()
    wait("the write reaches the disk", lambda: disk.has_received(STALE))


def is_idle(guest, disk):
    before = disk.log.stat().st_size
    guest.run("sync")
    return disk.log.stat().st_size - before < 4096


def write(server, promises, count):
    with server.client() as client:
        for _ in range(count):
            assert promises.write(client, 100) == OK


def lost(server, promises):
    with server.client() as client:
        return [path for path, value in promises.values.items() if client.get(path).data != value]


def test_a_killed_server_cannot_overwrite_the_log_of_the_next(guest, disk):
    guest.run(f"mkdir {GROUP}")
    old, promises = GuestServer(guest, group=GROUP).wait_serving(), Promises()
    with hanging_write(guest, disk, old):
        guest.run(f"kill -KILL {old.pid}")
        new = GuestServer(guest)
        wait("the next server waits or serves", lambda: "waiting for the lock" in new.log() or new.serves())
        if has_served := new.serves():
            write(new, promises, 20)
    write(new.wait_serving(), promises, 20)
    new.kill()
    assert not lost(GuestServer(guest).wait_serving(), promises)
    assert not has_served, "the next server ran beside the old write"


@pytest.mark.usefixtures("disk")
def test_immediate_restarts(guest):
    server, promises = GuestServer(guest).wait_serving(), Promises()
    for _ in range(RESTARTS):
        write(server, promises, 3)
        server = GuestServer(guest, kills=server).wait_serving()
    assert not lost(server, promises)
