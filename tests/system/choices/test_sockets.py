"""The kernel's features decide whether the sockets use io_uring or epoll, and whether the ports accept IPv6."""

import contextlib
import os
import re
import socket
from pathlib import Path

import pytest

from tests.system.choices.imitations import preloaded
from tests.system.choices.test_commits import CONFIG, RING_DSYNC, SMALL, methods
from tests.system.ensemble.scenario import back
from tests.system.lib.client import OK, Client
from tests.system.lib.disks import claim_fua
from tests.system.lib.load import Load
from tests.system.lib.servers import four_letters, thread_keys
from tests.system.lib.web import admin_keys, fetch

pytestmark = pytest.mark.system

KERNEL = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
# Linux 6.1 to 6.14 differ from later kernels by one feature of a new ring.
WITHOUT_NO_IOWAIT = """
#include <linux/io_uring.h>
#include <sys/syscall.h>
#define FEATURE_NO_IOWAIT (1U << 17)

long syscall(long number, long a, long b, long c, long d, long e, long f) {
    static __typeof__(&syscall) next;
    if (!next) next = NEXT(syscall);
    long result = next(number, a, b, c, d, e, f);
    if (number == SYS_io_uring_setup && result >= 0) ((struct io_uring_params *)b)->features &= ~FEATURE_NO_IOWAIT;
    return result;
}
"""


@pytest.fixture(scope="module")
def linux_6_1(tmp_path_factory):
    """The variables with which a server sees Linux 6.1 to 6.14."""
    if KERNEL < (6, 1):
        pytest.skip("needs Linux 6.1")
    return preloaded(tmp_path_factory.mktemp("kernel"), WITHOUT_NO_IOWAIT)


def inodes_in_epoll(server):
    for descriptor in Path(f"/proc/{server.pid}/fdinfo").iterdir():
        with contextlib.suppress(FileNotFoundError):
            yield from (int(inode, 16) for inode in re.findall(r"^tfd:.* ino:(\w+)", descriptor.read_text(), re.M))


def sockets_use_epoll(server):
    """Whether the kernel lists the connection of a client in one of the server's epoll instances."""
    with Client(server) as client:
        assert client.get("/").err == OK
        rows = map(str.split, Path(f"/proc/{server.pid}/net/tcp").read_text().splitlines())
        established = {int(row[9]) for row in rows if row[1].endswith(f":{server.port:04X}") and row[3] == "01"}
        assert established
        return not established.isdisjoint(inodes_in_epoll(server))


@pytest.mark.io_uring
@pytest.mark.skipif(KERNEL < (6, 15), reason="needs Linux 6.15")
def test_sockets_since_linux_6_15(server):
    assert not sockets_use_epoll(server)


@pytest.mark.cc
@pytest.mark.io_uring
@pytest.mark.tracing
def test_ring_for_the_disk_and_epoll_for_the_sockets(start_server, mount, linux_6_1):
    disk = mount("ext4")
    server = start_server(CONFIG | {"dataLogDir": disk}, launch=claim_fua(disk), environment=linux_6_1)
    assert sockets_use_epoll(server) and methods(server, SMALL) == {RING_DSYNC}
    assert server.log().count("before Linux 6.15") == 1


@pytest.mark.cc
@pytest.mark.io_uring
@pytest.mark.ext4
def test_ensemble_on_linux_6_1(new_ensemble, mount, linux_6_1, cleanup, seed, tmp_path):
    """The most common production setup, with FUA and a large machine's threads. The leader is killed under load, and then all members."""
    disk = mount("ext4", 1000)
    ensemble = new_ensemble(config=thread_keys(4), folders={identity: f"{disk}/{identity}" for identity in (1, 2, 3)})
    for member in ensemble.members.values():
        member.launch, member.environment = claim_fua(disk), linux_6_1
    ensemble.start()
    for member in ensemble.members.values():
        assert sockets_use_epoll(member) and "zoo.io=io_uring\n" in member.four_letters("envi")
    load = cleanup.enter_context(contextlib.closing(Load(ensemble, tmp_path / "history.txt", seed=seed)))
    load.start()
    for victims in ([ensemble.leader()], ensemble.ids):
        ensemble.kill(*victims)
        back(ensemble, load, *victims)
    load.finish()


@pytest.mark.cc
@pytest.mark.io_uring
def test_demanded_ring_on_linux_6_1(start_server, linux_6_1):
    assert not sockets_use_epoll(start_server({"zoo.io": "io_uring"}, environment=linux_6_1))


@pytest.mark.seccomp
@pytest.mark.io_uring
def test_sockets_before_linux_6_1(start_server):
    """Such a kernel refuses only the ring of the sockets, which has 256 entries."""
    server = start_server(launch=["--refuse", "io_uring_setup:256", "EINVAL"])
    assert sockets_use_epoll(server) and "zoo.io=io_uring\n" in server.four_letters("envi")
    assert server.log().count("the ring needs Linux 6.1") == 1


@pytest.mark.seccomp
def test_kernel_without_ipv6(start_server):
    wildcards = admin_keys() | {"clientPortAddress": None, "admin.serverAddress": None}
    server = start_server(wildcards, launch=["--refuse", f"socket:{socket.AF_INET6.value}", "EAFNOSUPPORT"])
    server.check_healthy()
    assert fetch(server, "/metrics").status == 200
    with pytest.raises(OSError):
        four_letters("::1", server.port, b"ruok")
