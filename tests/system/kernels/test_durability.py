"""Each acknowledgment follows a FUA write or a flush, and a machine that is killed loses no acknowledged write.

A killed qemu keeps every write, even one that was never flushed. So the server also recovers from a second image, which has
only the writes that were durable at the time of one acknowledgment. That is a power failure which loses the disk's whole cache.
"""

import math
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.system.kernels.server import GuestServer, wait
from tests.system.kernels.trace import EVENTS, completed_writes, packets
from tests.system.kernels.writers import LABEL, Writer
from tests.system.lib.compression import BLOCK, expand, streams

pytestmark = [pytest.mark.kernels, pytest.mark.qemu]

WRITERS, WRITES_EACH = 3, 24


class Findings(NamedTuple):
    """Each is a number of acknowledged writes."""

    acknowledged_early: int = 0
    lost_by_kill: int = 0
    lost_with_cache: int = 0


class Trial:
    """Starts a server on a new file system. `crash` then kills the machine under writes."""

    def __init__(self, guest, file_system, block_size, config=None):
        self.guest, self.file_system, self.disk = guest, file_system, guest.disks[block_size]
        self.disk.format(file_system)
        guest.start_trace(*EVENTS)
        guest.mount(self.disk, file_system)
        self.server = GuestServer(guest, config).wait_serving()
        self.writers = [Writer(self.server, number) for number in range(WRITERS)]
        self.fua_writes = self.compressed_frames = 0  # of those that carry values

    def crash(self):
        trace = self.write_and_kill()
        writes = completed_writes(trace, self.disk)
        self.fua_writes = sum(write.is_fua for write in writes if LABEL.search(write.data))
        times = {create: time for writer in self.writers for create, time in writer.acknowledgments(packets(trace))}
        assert len(times) >= WRITERS * WRITES_EACH, "the trace lacks acknowledgments"
        compressed = list(compressed_frames(writes))
        self.compressed_frames = sum(bool(LABEL.search(data)) for _, data in compressed)
        early = early_times(times, [*((write.durable_at, write.data) for write in writes), *compressed])
        print(f"{len(early)} of {len(times)} acknowledgments were early; {self.fua_writes} writes of values had FUA")

        self.guest.boot()
        lost_by_kill = self.count_lost([create for writer in self.writers for create in writer.acknowledged])
        # The power fails at the worst moment.
        failure = max(early or times.values())
        self.disk.keep_only(write for write in writes if write.durable_at < failure)
        return Findings(len(early), lost_by_kill, self.count_lost([create for create, time in times.items() if time <= failure]))

    def write_and_kill(self):
        """Returns the trace, which ends shortly before the kill."""
        with ThreadPoolExecutor(WRITERS) as pool:
            runs = [pool.submit(writer.run) for writer in self.writers]
            failures = lambda: [run.exception() or "disconnected" for run in runs if run.done()]
            try:
                wait("the clients write", lambda: failures() or all(len(it.acknowledged) >= WRITES_EACH for it in self.writers))
                trace, log = self.guest.stop_trace(), self.server.log()
                assert not failures() and "panicked" not in log, log
                return trace
            finally:
                self.guest.kill()

    def count_lost(self, creates):
        self.guest.mount(self.disk, self.file_system)
        server = GuestServer(self.guest).wait_serving()
        with server.client() as client:
            lost = sum(client.get(create.path).data != create.value for create in creates)
        server.kill()
        self.guest.unmount()
        return lost


def compressed_frames(writes):
    """Yields when each compressed frame of the log was durable, and its records. The kernel may have split its write."""
    for index, write in enumerate(writes):
        for at, _ in streams(write.data):
            start = at // BLOCK * BLOCK
            frame, durable_at = write.data[start:], write.durable_at
            while len(frame) < int.from_bytes(frame[28:32]) * BLOCK:
                end = write.offset + start + len(frame)
                rests = [(abs(place - index), other) for place, other in enumerate(writes) if other.offset == end and any(other.data)]
                if not rests:
                    durable_at = math.inf
                    break
                _, rest = min(rests, key=lambda found: found[0])
                frame, durable_at = frame + rest.data, max(durable_at, rest.durable_at)
            yield durable_at, expand(next(streams(frame))[1])


def early_times(times, contents):
    """The times of the acknowledgments that were sent before every piece of their value was durable."""
    durable_at = {}
    for time, data in sorted(contents, key=lambda content: content[0]):
        for label in LABEL.findall(data):
            durable_at.setdefault(label, time)
    return [time for create, time in times.items() if any(durable_at.get(label, math.inf) > time for label in create.labels)]


@pytest.mark.parametrize("block_size", [512, 4096])
@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_commits_with_fua(guest, file_system, block_size):
    trial = Trial(guest, file_system, block_size)
    assert trial.crash() == Findings()
    assert trial.fua_writes and trial.compressed_frames


def test_commits_without_io_uring(guest):
    assert Trial(guest, "ext4", 4096, {"zoo.io": "epoll"}).crash() == Findings()


def test_commits_with_flushes(guest):
    """A server that cannot see that its disk has FUA calls fdatasync."""
    guest.run("mount -t tmpfs hidden /sys/dev/block")
    try:
        trial = Trial(guest, "xfs", 512)
    finally:
        guest.run("umount /sys/dev/block")
    assert trial.crash() == Findings()
    assert not trial.fua_writes and trial.compressed_frames


def test_the_checks_find_a_server_that_does_not_sync(guest):
    findings = Trial(guest, "ext4", 512, {"forceSync": "no"}).crash()
    assert findings.acknowledged_early and findings.lost_with_cache, findings
