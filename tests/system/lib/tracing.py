"""The kernel's own record of the writes and syncs on an ext4 disk. Unlike strace, it also sees into io_uring."""

import contextlib
import os
import re
import uuid
from pathlib import Path

from tests.system.lib.disks import mounted

EVENTS = ("iomap/iomap_dio_rw_begin", "ext4/ext4_sync_file_enter")
TRANSFER = re.compile(r"iomap_dio_rw_begin: .* ino (?P<inode>\w+) .* flags (?P<flags>\S*) dio_flags .* aio (?P<is_async>\d)")
SYNC = re.compile(r"ext4_sync_file_enter: .* ino (?P<inode>\d+) .* datasync 1")
MARK = "end of a step"


def is_available():
    with mounted("tracefs") as root:
        return all(Path(root, "events", event).exists() for event in EVENTS)


@contextlib.contextmanager
def traced(disk):
    """Yields the `Trace` of this mount. It has a buffer of its own, so tests may trace at the same time."""
    device = os.stat(disk).st_dev
    with mounted("tracefs") as root:
        folder = Path(root, "instances", f"zoo-test-{uuid.uuid4().hex}")
        folder.mkdir()
        try:
            (folder / "trace_clock").write_text("mono")  # the default clock differs between cores
            for event in EVENTS:
                (folder / "events" / event / "filter").write_text(f"dev == {os.major(device) << 20 | os.minor(device)}")
                (folder / "events" / event / "enable").write_text("1")
            yield Trace(folder)
        finally:
            folder.rmdir()


class Trace:
    def __init__(self, folder):
        self.folder = folder

    def end_step(self):
        (self.folder / "trace_marker").write_text(MARK)

    def steps(self, file):
        """What happened to `file` in each step, such as `["blocking", "sync"]` or `["ring with DSYNC", "sync"]`."""
        steps = (self.folder / "trace").read_text().split(MARK)[:-1]
        return [list(events(step, os.stat(file).st_ino)) for step in steps]


def events(text, inode):
    """Yields the file's syncs, and its transfers with O_DIRECT."""
    for line in text.splitlines():
        if (found := TRANSFER.search(line)) and int(found["inode"], 16) == inode:
            method = "ring" if found["is_async"] == "1" else "blocking"
            yield f"{method} with DSYNC" if "DSYNC" in found["flags"].split("|") else method
        elif (found := SYNC.search(line)) and int(found["inode"]) == inode:
            yield "sync"
