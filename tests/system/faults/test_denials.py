"""The server runs where io_uring, pinning, scheduler hints, seccomp filters or locked memory are denied."""

import contextlib
import os
import subprocess
import time

import pytest

from tests.system.conftest import is_met
from tests.system.faults.helpers import KIB, limit, open_files, wait_idle
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import frozen_file_system
from tests.system.lib.frames import SILENT, Op, set_data_body
from tests.system.lib.logs import warnings
from tests.system.lib.servers import Server
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_address, admin_keys, fetch

pytestmark = pytest.mark.seccomp

FALLBACK = "io_uring is not available, using epoll"
BEST = "io_uring" if is_met("io_uring") else "epoll"
NO_IO_URING = ["--refuse", "io_uring_setup", "EPERM"]
# Pins threads whatever the default policy is.
PINNED = {"zoo.log.core": min(os.sched_getaffinity(0)), "zoo.replica.core": min(os.sched_getaffinity(0))}
PR_SET_SECCOMP = 22


def tool(launch, *arguments):
    """Runs a subcommand under the same restrictions as the server, and returns its output."""
    done = zoo_server(*arguments, launch=launch)
    assert done.returncode == 0 and "panicked" not in done.stderr
    return done.stdout


@contextlib.contextmanager
def serving(launch, backend, keys=None):
    """Starts a server, and checks that it uses `backend`, logs nothing alarming and shuts down cleanly."""
    with Server("zoo", admin_keys() | {"preAllocSize": 1024} | (keys or {}), launch=launch) as server:
        server.check_healthy()
        assert f"zoo.io={backend}\n" in server.four_letters("envi")
        # The HTTP thread lowers the priority of its workers.
        assert f'zoo_io_backend_info{{backend="{backend}",}} 1.0' in fetch(server, "/metrics").body.decode()
        yield server
        assert server.stop()[0] == 0
        said = server.log()
        assert not warnings(said)
        assert said.count(FALLBACK) == (backend == "epoll" and "zoo.io" not in server.keys)


@pytest.mark.parametrize(
    "call, error",
    [
        ("io_uring_setup", "EPERM"),
        ("io_uring_setup", "ENOSYS"),
        ("io_uring_setup", "KILL"),
        ("io_uring_register", "ENOSYS"),  # gVisor
        ("io_uring_enter", "EPERM"),
        ("io_uring_enter", "KILL"),
        ("membarrier", "KILL"),
        ("io_uring_setup:2", "EINVAL"),  # only the ring of glommio's own probe, which then panics
        ("io_uring_setup:16", "ENOMEM"),  # only the rings of the executors
    ],
)
def test_io_uring_denied(call, error):
    """Every kind of failure of io_uring selects epoll, with one calm log line."""
    with serving(["--refuse", call, error], "epoll"):
        pass


@pytest.mark.parametrize("soft, hard", [(0, 0), (64, 64), (64, 8192)])
def test_locked_memory_denied(soft, hard):
    """With too little locked memory it uses epoll, unless it may raise the limit."""
    with serving(limit("MEMLOCK", soft * KIB, hard * KIB), BEST if hard > soft else "epoll"):
        pass


@pytest.mark.parametrize("error", ["EPERM", "KILL"])
@pytest.mark.parametrize("backend, keys", [(BEST, {}), ("epoll", {"zoo.io": "epoll"})], ids=["auto", "epoll"])
def test_optimizations_denied(error, backend, keys):
    """On both backends it runs without pinning and scheduler hints, even if the calls kill."""
    calls = (
        "sched_setaffinity",
        "sched_getattr",
        "sched_setattr",
        "setpriority",
        "seccomp",
        f"prctl:{PR_SET_SECCOMP}",
        "mlock",
        "mlockall",
    )
    launch = [word for call in calls for word in ("--refuse", call, error)]
    with serving(launch, backend, PINNED | keys) as server:
        assert server.log().count("cannot pin threads") == 1


def test_cpu_clock_denied():
    with serving(["--refuse", f"clock_gettime:{time.CLOCK_PROCESS_CPUTIME_ID}", "EPERM"], BEST):
        pass


def systemd_calls(group):
    """The system calls of a group such as `@system-service`."""
    listing = subprocess.run(["systemd-analyze", "syscall-filter", group], capture_output=True, text=True, check=True)
    names = [line.strip() for line in listing.stdout.splitlines()[1:] if line.strip() and "#" not in line]
    return {call for name in names for call in (systemd_calls(name) if name.startswith("@") else [name])}


@pytest.mark.systemd_analyze
@pytest.mark.parametrize(
    "without", [(), ("@resources", "@privileged"), ("@resources", "@privileged", "@aio")], ids=["service", "strict", "no_aio"]
)
def test_systemd_filter_denied_calls(without):
    """The server and the tools survive systemd's SystemCallFilter=@system-service, and its usual restrictions."""
    launch = ["--only", ",".join(systemd_calls("@system-service").difference(*map(systemd_calls, without)))]
    with serving(launch, "epoll" if "@aio" in without else BEST, PINNED) as server:
        tool(launch, "bench", "set", "--server", server.address, "--keys", "10", "--warm-up", "0s", "--duration", "1s")
        tool(launch, "status", "--server", server.address)
        tool(launch, "shell", "-server", server.address, "ls", "/")


@pytest.mark.parametrize("backend", ["epoll", pytest.param("io_uring", marks=pytest.mark.io_uring)])
def test_backend_setting(backend):
    """`zoo.io` overrides the choice, and `status` and the console show the backend."""
    with serving([], backend, {"zoo.io": backend}) as server:
        for address in (server.address, admin_address(server)):
            assert backend in tool([], "status", "--server", address).splitlines()[1].split()
        assert fetch(server, "/console/api/member").json()["io"] == backend
        assert any("io_uring" in file for file in open_files(server)) == (backend == "io_uring")


@pytest.mark.parametrize("call, error", [("io_uring_setup", "EPERM"), ("io_uring_setup:2", "EINVAL")])
def test_demanded_io_uring_never_falls_back(new_server, call, error):
    code, said = new_server({"zoo.io": "io_uring"}, launch=["--refuse", call, error]).fails_to_start()
    assert code == 1 and "zoo.io=io_uring is set, but io_uring is not available" in said


def test_unknown_backend(new_server):
    code, said = new_server({"zoo.io": "aio"}).fails_to_start()
    assert code == 2 and "use auto, io_uring or epoll" in said


def test_backends_share_their_data(new_server):
    """Each backend recovers what the other has acknowledged before a kill, including large writes and snapshots."""
    server = new_server({"snapCount": 100, "preAllocSize": 1024})
    written = {}
    for number, launch in enumerate(([], NO_IO_URING, [], NO_IO_URING)):
        server.launch = launch
        server.start()
        with Client(server) as client:
            assert all(client.get(path).data == data for path, data in written.items())
            for at in range(120):
                path = f"/{number}-{at}"
                written[path] = os.urandom(500_000 if at % 40 == 0 else 100)
                assert client.create(path, written[path]).err == OK
        server.kill()
    assert FALLBACK in server.log(server.log_start)
    tool(NO_IO_URING, "export", server.config_file)


@pytest.mark.ext4
def test_frozen_disk_without_io_uring(start_server, mount):
    """While the file system is frozen, the server answers reads, reports the hang and acknowledges no write."""
    disk = mount("ext4")
    server = start_server({"dataDir": f"{disk}/data", "preAllocSize": 1024}, launch=NO_IO_URING)
    reader = Client(server)
    assert reader.create("/read", b"yes").err == OK
    # The log thread makes a small write itself, and leaves a large one to a helper thread.
    for size in (10, 500_000):
        writer, before = Client(server), server.log().count("has not finished yet")
        with frozen_file_system(disk):
            writer.push(Op.SET_DATA, set_data_body("/", os.urandom(size), -1))
            wait_for("a report", lambda: reader.get("/read").data == b"yes" and server.log().count("has not finished yet") > before)
            assert writer.socket.receive(0.01) is SILENT
        assert writer.take().err == OK
    server.check_healthy()


def test_idle_without_io_uring():
    """An idle server uses less than 1 % of a core."""
    with serving(NO_IO_URING, "epoll") as server:
        wait_idle(server, 0.01)
