"""Ways to stall a part of a server."""

import contextlib
import ctypes
import fcntl
import glob
import os
import signal

import pytest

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
    assert ptrace(PTRACE_INTERRUPT)
    os.waitpid(thread, WAIT_ALL)
    try:
        yield
    finally:
        ptrace(PTRACE_DETACH)


@contextlib.contextmanager
def blocked_recovery(server):
    """Holds a lease on each log file, so that the server blocks when it opens one."""
    with contextlib.ExitStack() as files:
        for path in glob.glob(f"{server.data_folder}/zoo-1/log.*"):
            file = files.enter_context(open(path, "r+b"))
            # The kernel then signals this process. SIGIO would end it, but SIGURG is ignored.
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield
