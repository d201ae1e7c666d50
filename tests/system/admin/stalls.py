"""Ways to stall a part of a server."""

import contextlib
import ctypes
import fcntl
import glob
import os
import signal
from pathlib import Path

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.damage import used_segments
from tests.system.lib.wait import wait_for

PTRACE_DETACH, PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_ALL = 17, 0x4206, 0x4207, 0x40000000
# With short ticks, a thread counts as late after 2 s and as stuck after 5 s.
SHORT_TICKS = {"tickTime": 100, "maxSessionTimeout": 40_000, "preAllocSize": 1024}


@contextlib.contextmanager
def frozen(server, thread_name):
    """Stops one thread of the server, as a deadlock would."""

    def name(task):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{task}/comm") as file:
            return file.read().strip()

    def ptrace(request):
        return ctypes.CDLL(None).ptrace(*map(ctypes.c_long, (request, thread, 0, 0))) == 0

    # A new thread names itself when it first runs.
    tasks = wait_for(thread_name, lambda: [task for task in glob.glob(f"/proc/{server.pid}/task/*") if name(task) == thread_name])
    thread = int(os.path.basename(tasks[0]))
    if not ptrace(PTRACE_SEIZE):
        pytest.skip("ptrace is not permitted")
    # A busy thread may hold a lock, such as the allocator's, and so would stop the other threads too.
    wait_for(f"{thread_name} is idle", lambda: "State:\tS" in Path(tasks[0], "status").read_text())
    assert ptrace(PTRACE_INTERRUPT) and os.WIFSTOPPED(os.waitpid(thread, WAIT_ALL)[1])
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH)


@contextlib.contextmanager
def blocked_recovery(server):
    """Stops a running server, and holds a lease on its log. The server must start again, and blocks when it opens that file."""
    # A new server creates its first segment in the background, and a shutdown does not wait for that. A write does.
    with Client(server) as client:
        assert client.set("/", b"").err == OK
    assert server.stop()[0] == 0
    [segment] = used_segments(server.data_folder)
    with open(segment, "r+b") as file:
        # The kernel then signals this process. SIGIO would end it, but SIGURG is ignored.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield
        wait_for("the server has asked for the lease", lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK)
