"""The server serves without root, with the backends that src/guide/reference/requirements.md promises."""

import re

import pytest

from tests.system.kernels.server import GuestServer
from tests.system.kernels.trace import RING_EVENT, RING_RECEIVE, RING_WRITE
from tests.system.lib.client import OK

pytestmark = [pytest.mark.kernels, pytest.mark.qemu, pytest.mark.usefixtures("disk")]

WRITES = 20
FALLBACK = "io_uring is not available, using epoll"


def epoll_watches_a_connection(guest, server):
    established = guest.run("""awk '$4 == "01" { print $10 }' /proc/net/tcp /proc/net/tcp6""").split()
    # A descriptor may close meanwhile.
    watched = re.findall(r"^tfd:.* ino:(\w+)", guest.run(f"cat /proc/{server.pid}/fdinfo/* || true"), re.M)
    return any(str(int(inode, 16)) in established for inode in watched)


def backends(guest, server):
    """What serves the disk and the sockets, as the kernel sees it."""
    server.wait_serving()
    assert "0" not in server.status("Uid").split() and int(server.status("CapEff"), 16) == 0
    guest.start_trace(RING_EVENT)
    with server.client() as client:
        for number in range(WRITES):
            assert client.create(f"/{number}", b"value").err == OK and client.get(f"/{number}").data == b"value"
        trace = guest.stop_trace()
        is_watched = epoll_watches_a_connection(guest, server)
    writes = len(RING_WRITE.findall(trace))
    assert writes == 0 or writes >= WRITES, "only some commits use the ring"
    assert is_watched != bool(RING_RECEIVE.search(trace)), "either epoll or a ring must serve the connection"
    return {"disk": "io_uring" if writes else "blocking", "sockets": "epoll" if is_watched else "io_uring"}


def test_default_backends(guest):
    server = GuestServer(guest)
    assert backends(guest, server) == {"disk": "io_uring", "sockets": "epoll"}
    assert FALLBACK not in server.log()


def test_io_uring_on_request(guest):
    server = GuestServer(guest, {"zoo.io": "io_uring"})
    assert backends(guest, server) == {"disk": "io_uring", "sockets": "epoll" if guest.version == "5.10" else "io_uring"}


def test_fallback_with_little_locked_memory(guest):
    server = GuestServer(guest, locked_kib=64)
    assert backends(guest, server) == {"disk": "blocking", "sockets": "epoll"}
    assert FALLBACK in server.log()
