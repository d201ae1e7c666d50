import os
from pathlib import Path

import pytest

from tests.lib.wait import wait_for

# The file with the limit, in versions 1 and 2 of control groups.
LIMIT_FILES = {"memory": ("memory.limit_in_bytes", "memory.max"), "cpu": ("cpu.cfs_quota_us", "cpu.max")}


@pytest.fixture
def cgroup(cleanup):
    """Creates a control group with a limit, and an unlimited child group. Returns the options of launch.py for the child.
    A limit for the controller "cpu" is in microseconds per 100 ms."""
    def new(limit, controller="memory"):
        root = Path("/sys/fs/cgroup", controller)
        root, name = (root, LIMIT_FILES[controller][0]) if root.is_dir() else (root.parent, LIMIT_FILES[controller][1])
        outer = root / f"zoo-test-{os.getpid()}"
        inner = outer / "inner"
        try:
            outer.mkdir()
            cleanup.callback(outer.rmdir)
            (outer / name).write_text(str(limit))
            inner.mkdir()
        except OSError as error:
            pytest.skip(f"cannot create a control group for {controller}: {error.strerror}")
        cleanup.callback(inner.rmdir)
        cleanup.callback(wait_for, "the processes of the group end", lambda: not (inner / "cgroup.procs").read_text())
        return ["--group", str(inner)]
    return new
