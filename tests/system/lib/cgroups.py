"""Control groups that limit a server."""

import contextlib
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


class WriteThrottle:
    """A control group whose writes to the disk of `folder` can be held back. Other processes still reach that disk.
    The group ends with `stack`, and `launch` has its options for launch.py."""

    def __init__(self, stack, folder):
        number, root = os.stat(folder).st_dev, Path("/sys/fs/cgroup/blkio")
        self._device, self._is_v1 = f"{os.major(number)}:{os.minor(number)}", root.is_dir()
        self._group = (root if self._is_v1 else root.parent) / f"zoo-test-{os.getpid()}-{next(_NUMBERS)}"
        self._group.mkdir()
        stack.callback(self._group.rmdir)
        stack.callback(wait_for, "the processes of the group end", lambda: not (self._group / "cgroup.procs").read_text())
        self._limit(None)
        self.launch = ["--group", str(self._group)]

    def _limit(self, bytes_per_second):
        if self._is_v1:
            (self._group / "blkio.throttle.write_bps_device").write_text(f"{self._device} {bytes_per_second or 0}")
        else:
            (self._group / "io.max").write_text(f"{self._device} wbps={bytes_per_second or 'max'}")

    @contextlib.contextmanager
    def holding(self):
        self._limit(2)
        try:
            yield
        finally:
            self._limit(None)
