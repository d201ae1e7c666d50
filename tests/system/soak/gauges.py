"""Samples memory, descriptors, disk use and latency. It asks only the kernel, so a sick server cannot distort the figures."""

import os
import socket
import statistics
import sys
import threading
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

from tests.system.soak.stage import SECURE_PORT

SAMPLE_SECONDS = 2.0
MIB = 1 << 20


def disk_use(folder, names):
    """In MiB. It adds the files' paths to `names`."""
    total = 0
    for parent, _, files in os.walk(folder):
        for path in (os.path.join(parent, name) for name in files):
            with suppress(FileNotFoundError):
                total += os.stat(path).st_blocks * 512
                names.add(path)
    return total / MIB


def client_connections():
    """By the member's address. They are counted at the clients' end, so a connection that a server forgets is not among them."""
    counts = Counter()
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError):
            for line in Path("/proc/net", table).read_text().splitlines()[1:]:
                _, _, remote, state, *_ = line.split()
                if remote.endswith(f":{SECURE_PORT:04X}") and state == "01":
                    counts[socket.inet_ntoa(int(remote[-13:-5], 16).to_bytes(4, sys.byteorder))] += 1
    return counts


class Gauges(threading.Thread):
    def __init__(self, stage, latencies):
        super().__init__(name="gauges", daemon=True)
        self.stage, self.latencies = stage, latencies
        self.began, self.is_over = time.monotonic(), threading.Event()
        self.series = defaultdict(lambda: defaultdict(list))  # quantity to name to [(second, value or None)]
        self.files, self.removed = set(), Counter()

    def run(self):
        while not self.is_over.wait(SAMPLE_SECONDS):
            at, files = time.monotonic() - self.began, set()
            for quantity, name, value in self._sample(files):
                self.series[quantity][name].append((at, value))
            self.removed.update(map(self._kind, self.files - files))
            self.files = files

    def stop(self):
        self.is_over.set()
        self.join()

    def _kind(self, path):
        """The owner of a file, and the first part of its name if it is a finished segment or snapshot."""
        if path.startswith(str(self.stage.archive)):
            return "archive", Path(path).parent.name
        owner = next(identity for identity, disk in self.stage.disks.items() if path.startswith(disk))
        return owner, Path(path).stem

    def _sample(self, files):
        connections = client_connections()
        for identity, member in self.stage.ensemble.members.items():
            memory = descriptors = None
            # The process may end at any moment.
            with suppress(AttributeError, OSError, StopIteration):
                memory = member.memory("RssAnon") + member.memory("VmSwap")
                descriptors = len(os.listdir(f"/proc/{member.pid}/fd")) - connections[member.host]
            yield "memory", identity, memory
            yield "descriptors", identity, descriptors
            yield "disk", identity, disk_use(member.data_folder, files)
        yield "archive", "archive", disk_use(self.stage.archive, files)
        if waits := [1000 * self.latencies.popleft() for _ in range(len(self.latencies))]:
            yield "latency", "longest", max(waits)
            yield "latency", "median", statistics.median(waits)
