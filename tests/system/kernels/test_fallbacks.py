"""The server works around what older kernels lack."""

import re

import pytest

from tests.system.kernels.server import GuestServer, wait
from tests.system.lib.client import OK

pytestmark = [pytest.mark.kernels, pytest.mark.qemu, pytest.mark.usefixtures("disk")]


def test_a_purge_removes_files(guest):
    """Before Linux 5.11, the ring cannot unlink a file."""
    server = GuestServer(guest, {"zoo.io": "io_uring", "snapCount": 4}).wait_serving()
    with server.client() as client:

        def names_after_a_write():
            assert client.set("/", b"value").err == OK
            return guest.run("ls -1 /disk/data/zoo-1 || true")  # a file may vanish meanwhile

        first = wait("a snapshot", lambda: re.search(r"^snapshot\.\w+$", names_after_a_write(), re.M))[0]
        # The purge first adds a suffix to the name.
        wait("the snapshot is removed", lambda: first not in names_after_a_write())
        assert client.set("/", b"value").err == OK


def test_open_files_are_counted(guest):
    """Before Linux 6.2, the server must list its descriptors."""
    server = GuestServer(guest).wait_serving()
    assert (guest.run(f"stat -c %s /proc/{server.pid}/fd") == "0") == (guest.version in ("5.10", "6.1"))

    def surplus():
        reported = re.search(r"zk_open_file_descriptor_count\t(\d+)", server.four_letters("mntr"))[1]
        return int(reported) - int(guest.run(f"echo /proc/{server.pid}/fd/* | wc -w"))

    # The connection that asks counts, and so does the listing.
    wait("the server reports its descriptors", lambda: surplus() in (1, 2))
