"""The server runs where io_uring, pinning, scheduler hints, seccomp filters or locked memory are denied."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
import urllib.request

from tests import IS_EPOLL
from tests.faults.common import LAUNCHER, Client, Skip, case, mounted, new_server, say_no_panic, wait_for
from tests.faults.idle import cpu_seconds
from tests.lib.frames import SILENT, Op, set_data_body
from tests.lib.servers import four_letters, free_port, zoo_binary

KIB = 1 << 10
FALLBACK = "io_uring is not available, using epoll"
BEST = "epoll" if IS_EPOLL else "io_uring"
NO_IO_URING = ["--refuse", "io_uring_setup", "EPERM"]
# Pins threads whatever the default policy is.
PINNED = {"zoo.log.core": min(os.sched_getaffinity(0)), "zoo.replica.core": min(os.sched_getaffinity(0))}
PR_SET_SECCOMP = 22


def tool(launch, *arguments):
    """Runs a subcommand under the same restrictions as the server, and returns its output."""
    done = subprocess.run([sys.executable, LAUNCHER, *launch, "--", zoo_binary(), *arguments],
                          capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, (launch, arguments, done)
    say_no_panic(done.stderr)
    return done.stdout


@contextlib.contextmanager
def serving(launch, backend, keys=None):
    """Starts a server, and checks that it uses `backend`, logs nothing alarming and shuts down cleanly."""
    admin = {"admin.enableServer": "true", "admin.serverAddress": "127.0.0.1", "admin.serverPort": free_port()}
    with new_server(admin | {"preAllocSize": 1024} | (keys or {}), launch=launch) as server:
        server.start()
        server.check_healthy()
        assert f"zoo.io={backend}\n".encode() in four_letters(server.host, server.port, b"envi"), (launch, server.log())
        # The HTTP thread lowers the priority of its workers.
        assert f'zoo_io_backend_info{{backend="{backend}",}} 1.0' in fetch(server, "/metrics")
        yield server
        assert server.stop()[0] == 0, (launch, server.log())
        said = server.log()
        assert not any(word in said for word in ("WARN", "ERROR", "panicked")), (launch, said)
        assert said.count(FALLBACK) == (backend == "epoll" and "zoo.io" not in server.keys), (launch, said)


def fetch(server, path):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{server.keys['admin.serverPort']}{path}", timeout=30) as response:
        return response.read().decode()


@case
def io_uring_denied():
    """Every kind of failure of io_uring selects epoll, with one calm log line."""
    denials = [("io_uring_setup", "EPERM"), ("io_uring_setup", "ENOSYS"), ("io_uring_setup", "KILL"),
               ("io_uring_register", "ENOSYS"),  # gVisor
               ("io_uring_enter", "EPERM"), ("io_uring_enter", "KILL"), ("membarrier", "KILL"),
               ("io_uring_setup:2", "EINVAL"),  # only the ring of glommio's own probe, which then panics
               ("io_uring_setup:4096", "ENOMEM")]  # only the large rings of the executors
    for denial in denials:
        with serving(["--refuse", *denial], "epoll"):
            pass


@case
def locked_memory_denied():
    """With too little locked memory it uses epoll, unless it may raise the limit."""
    for soft, hard, backend in ((0, 0, "epoll"), (64, 64, "epoll"), (64, 8192, BEST)):
        with serving(["--limit", "MEMLOCK", str(soft * KIB), str(hard * KIB)], backend):
            pass


@case
def optimizations_denied():
    """On both backends it runs without pinning, scheduler hints and its seccomp filter, even if the calls kill."""
    calls = ("sched_setaffinity", "sched_getattr", "sched_setattr", "setpriority", "seccomp", f"prctl:{PR_SET_SECCOMP}",
             "mlock", "mlockall")
    for error in ("EPERM", "KILL"):
        launch = [word for call in calls for word in ("--refuse", call, error)]
        for backend, keys in ((BEST, {}), ("epoll", {"zoo.io": "epoll"})):
            with serving(launch, backend, PINNED | keys | {"zoo.spin": 50}) as server:
                assert server.log().count("cannot pin threads") == 1, server.log()


def systemd_calls(group):
    """The system calls of a group such as `@system-service`."""
    listing = subprocess.run(["systemd-analyze", "syscall-filter", group], capture_output=True, text=True, check=True)
    names = [line.strip() for line in listing.stdout.splitlines()[1:] if line.strip() and "#" not in line]
    return {call for name in names for call in (systemd_calls(name) if name.startswith("@") else [name])}


@case
def systemd_filter_denied_calls():
    """The server and the tools survive systemd's SystemCallFilter=@system-service, and its usual restrictions."""
    if not shutil.which("systemd-analyze"):
        raise Skip("systemd-analyze lists the system calls")
    service = systemd_calls("@system-service")
    strict = service - systemd_calls("@resources") - systemd_calls("@privileged")
    for calls, backend in ((service, BEST), (strict, BEST), (strict - systemd_calls("@aio"), "epoll")):
        launch = ["--only", ",".join(calls)]
        with serving(launch, backend, PINNED) as server:
            tool(launch, "bench", "set", "--hosts", server.address, "--keys", "10", "--warm-up", "0s", "--duration", "1s")
            tool(launch, "status", server.address)
            tool(launch, "shell", "-server", server.address, "ls", "/")


@case
def backend_setting():
    """`zoo.io` overrides the choice, and `status` and the console show the backend. Demanded io_uring never falls back."""
    for setting, backend in (("epoll", "epoll"), (BEST, BEST)):
        with serving([], backend, {"zoo.io": setting}) as server:
            for address in (server.address, f"127.0.0.1:{server.keys['admin.serverPort']}"):
                assert backend in tool([], "status", address).splitlines()[1].split()
            assert json.loads(fetch(server, "/console/api/member"))["io"] == backend
            rings = [name for name in os.listdir(f"/proc/{server.pid}/fd") if "io_uring" in link(server, name)]
            assert bool(rings) == (backend == "io_uring"), rings
    for launch in (NO_IO_URING, ["--refuse", "io_uring_setup:2", "EINVAL"]):
        with new_server({"zoo.io": "io_uring"}, launch=launch) as server:
            code, said = server.fails_to_start()
            assert code == 1 and "zoo.io=io_uring is set, but io_uring is not available" in said, (code, said)
            say_no_panic(said)
    with new_server({"zoo.io": "aio"}) as server:
        code, said = server.fails_to_start()
        assert code == 2 and "use auto, io_uring or epoll" in said, (code, said)


def link(server, descriptor):
    with contextlib.suppress(FileNotFoundError):
        return os.readlink(f"/proc/{server.pid}/fd/{descriptor}")
    return ""


@case
def backends_share_their_data():
    """Each backend recovers what the other has acknowledged before a kill, including large writes and snapshots."""
    with new_server({"snapCount": 100, "preAllocSize": 1024}) as server:
        written = {}
        for number, launch in enumerate(([], NO_IO_URING, [], NO_IO_URING)):
            server.launch = launch
            server.start()
            with Client(server) as client:
                assert all(client.get(path) == data for path, data in written.items())
                for at in range(120):
                    path = f"/{number}-{at}"
                    written[path] = os.urandom(500_000 if at % 40 == 0 else 100)
                    assert client.create(path, written[path]) == 0
            server.kill()
        tool(NO_IO_URING, "export", server.config_file)


@case
def frozen_disk_without_io_uring():
    """While the file system is frozen, the server answers reads, reports the hang and acknowledges no write."""
    with mounted("ext4") as disk, new_server({"dataDir": f"{disk}/data", "preAllocSize": 1024}, launch=NO_IO_URING) as server:
        server.start()
        reader = Client(server)
        assert reader.create("/read", b"yes") == 0
        # The log thread makes a small write itself, and leaves a large one to a helper thread.
        for size in (10, 500_000):
            writer, before = Client(server), server.log().count("has not finished yet")
            subprocess.run(["fsfreeze", "--freeze", disk], check=True)
            try:
                writer.push(Op.SET_DATA, set_data_body("/", bytes(size), -1))
                wait_for("a report", lambda: reader.get("/read") == b"yes" and server.log().count("has not finished yet") > before)
                assert writer.socket.receive(0.01) is SILENT
            finally:
                subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)
            assert writer.take()[1] == 0
        server.check_healthy()


@case
def idle_without_io_uring():
    """An idle server uses less than 1 % of a core."""
    with serving(NO_IO_URING, "epoll") as server:
        start, cpu = time.monotonic(), cpu_seconds(server.pid)
        time.sleep(5)  # the window that is measured
        share = (cpu_seconds(server.pid) - cpu) / (time.monotonic() - start)
        print(f"FIGURE idle on epoll: {share:.1%} of a core")
        assert share < 0.01
