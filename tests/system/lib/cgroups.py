"""Control groups that limit a server."""

import itertools
import os
from pathlib import Path

from tests.system.lib.wait import wait_for

# The file with the limit, in versions 1 and 2 of control groups.
LIMIT_FILES = {"memory": ("memory.limit_in_bytes", "memory.max"), "cpu": ("cpu.cfs_quota_us", "cpu.max")}
_NUMBERS = itertools.count()


def new_cgroup(stack, limit, controller="memory"):
    """Creates a control group with a limit, and an unlimited child group. Both end with `stack`. Returns the options of
    launch.py for the child. A limit for the controller "cpu" is in microseconds per 100 ms."""
    root = Path("/sys/fs/cgroup", controller)
    root, name = (root, LIMIT_FILES[controller][0]) if root.is_dir() else (root.parent, LIMIT_FILES[controller][1])
    outer = root / f"zoo-test-{os.getpid()}-{next(_NUMBERS)}"
    inner = outer / "inner"
    outer.mkdir()
    stack.callback(outer.rmdir)
    (outer / name).write_text(str(limit))
    inner.mkdir()
    stack.callback(inner.rmdir)
    stack.callback(wait_for, "the processes of the group end", lambda: not (inner / "cgroup.procs").read_text())
    return ["--group", str(inner)]
