"""An emulated cloud volume. It has a size, a latency and caps, and it counts its traffic.

    with volume(512) as disk:
        disk.limit(ms=1, iops=3000, mib_per_s=125)
        before = disk.counts()
        ...                                          # use disk.folder
        print((disk.counts() - before).written_bytes)

The folder is ext4 on a loop device without a volatile write cache. The device reads and writes a FUSE file, which a helper
process serves from its memory. So the limits and counts include the file system's journal, which those of a control group may miss.
The helper also owns the mounts, and removes them even if the test's process is killed.
"""

import collections
import contextlib
import ctypes
import errno
import json
import math
import mmap
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from dataclasses import astuple, dataclass
from pathlib import Path

from tests.system import ROOT
from tests.system.lib.disks import MKFS, temporary_folder
from tests.system.lib.wait import WAIT_SECONDS_MAX

# A longer request counts as several operations, as on the SSD volumes of AWS.
OPERATION_BYTES_MAX = 256 << 10
# An idle volume saves up its caps for this long.
BURST_SECONDS = 0.05
MESSAGE_BYTES_MAX = 4096


@dataclass(frozen=True)
class Counts:
    reads: int
    writes: int
    read_bytes: int
    written_bytes: int

    def __sub__(self, earlier):
        return Counts(*(now - then for now, then in zip(astuple(self), astuple(earlier))))


class Volume:
    def __init__(self, folder, control):
        self.folder, self._control, self._lock = folder, control, threading.Lock()

    def limit(self, ms=0, iops=None, mib_per_s=None):
        """Replaces all limits, so `limit()` removes them. Each operation takes `ms`, and many can be in flight. Reads and
        writes share the caps."""
        self._ask(limits=[ms, iops, mib_per_s])

    @contextlib.contextmanager
    def stalled(self):
        """Completes no operation meanwhile. A process that waits for the volume cannot end, even after SIGKILL."""
        self._ask(is_stalled=True)
        try:
            yield
        finally:
            self._ask(is_stalled=False)

    def counts(self):
        """The traffic that has reached the device. Data in the page cache counts only once the kernel writes it."""
        return Counts(**self._ask())

    def _ask(self, **changes):
        with self._lock:
            self._control.send(json.dumps(changes).encode())
            return json.loads(self._control.recv(MESSAGE_BYTES_MAX))


@contextlib.contextmanager
def volume(megabytes):
    """Yields an empty `Volume` without limits. Each block that was ever written takes memory until the end. Raises OSError
    if the machine cannot provide a volume."""
    control, other_end = socket.socketpair(type=socket.SOCK_SEQPACKET)
    control.settimeout(WAIT_SECONDS_MAX)
    with control, other_end:
        # With a session of its own, the helper survives Ctrl-C for long enough to clean up.
        helper = subprocess.Popen(
            [sys.executable, "-m", __name__, str(megabytes)],
            stdin=other_end,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
            env=os.environ | {"PYTHONPATH": ROOT},
            start_new_session=True,
        )
        other_end.close()
        try:
            if folder := control.recv(MESSAGE_BYTES_MAX):
                yield Volume(Path(os.fsdecode(folder)), control)
        finally:
            control.shutdown(socket.SHUT_WR)
            _, errors = helper.communicate(timeout=WAIT_SECONDS_MAX)
            if helper.returncode != 0:
                raise OSError(f"the helper of the emulated volume failed with code {helper.returncode}: {errors.strip()}")


# --- the helper process --------------------------------------------------------------------------------

# From linux/fuse.h, version 7.31.
GETATTR, OPEN, READ, WRITE, STATFS, INIT = 3, 14, 15, 16, 17, 26
WITHOUT_REPLY = {2, 36, 42}  # FORGET, INTERRUPT, BATCH_FORGET
ASYNC_READ, BIG_WRITES, ASYNC_DIO, MAX_PAGES = 1 << 0, 1 << 5, 1 << 15, 1 << 22
FOPEN_DIRECT_IO = 1
IN_HEADER, OUT_HEADER = struct.Struct("=4xIQ24x"), struct.Struct("=IiQ")
READ_OR_WRITE_IN = struct.Struct("=8xQI20x")
IN_FLIGHT_MAX = 256


def _fixed_replies(size):
    """Describes a file system whose root is one regular file of `size` bytes."""
    flags, pages = ASYNC_READ | BIG_WRITES | ASYNC_DIO | MAX_PAGES, OPERATION_BYTES_MAX // mmap.PAGESIZE
    return {
        INIT: struct.pack("=II4xIHHI4xH34x", 7, 31, flags, IN_FLIGHT_MAX, IN_FLIGHT_MAX, OPERATION_BYTES_MAX, pages),
        GETATTR: struct.pack("=16xQQ44xII20x", 1, size, 0o100600, 1),  # inode, size, mode, links
        OPEN: struct.pack("=8xI4x", FOPEN_DIRECT_IO),
        STATFS: struct.pack("=40xI36x", 4096),  # block size
    }


class _Cap:
    """A token bucket."""

    def __init__(self, per_second):
        self.per_second, self.paid_until = per_second or math.inf, time.monotonic()

    def take(self, amount, now):
        """Returns the time at which the cap allows this amount."""
        self.paid_until = max(self.paid_until, now - BURST_SECONDS) + amount / self.per_second
        return self.paid_until


class _Device:
    """Executes each request of the kernel at once, and delays its reply."""

    def __init__(self, fuse, control, size):
        self.fuse, self.control, self.fixed_replies = fuse, control, _fixed_replies(size)
        self.blocks = memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE))
        self.request = memoryview(bytearray(OPERATION_BYTES_MAX + 4096))
        self.counts = dict.fromkeys(Counts.__annotations__, 0)
        self.replies = collections.deque()  # pairs of the due time and the buffers
        self.is_stalled, self.is_released = False, threading.Event()
        self.limit(0, None, None)

    def limit(self, ms, iops, mib_per_s):
        self.latency, self.operations, self.bytes = ms / 1000, _Cap(iops), _Cap(mib_per_s and mib_per_s * 2**20)
        # The old limits must not delay anything further.
        self.replies = collections.deque((0, buffers) for _, buffers in self.replies)

    def serve(self):
        """Runs until the kernel has closed the file for good."""
        try:
            while True:
                timeout = None if self.is_stalled else self.send_due_replies()
                sources = [self.fuse] * (not self.is_stalled) + [self.control] * (not self.is_released.is_set())
                ready, _, _ = select.select(sources, [], [], timeout)
                if self.control in ready:
                    self.obey()
                elif ready:
                    self.execute()
        except OSError as error:
            if error.errno not in (errno.ENODEV, errno.ECONNABORTED):
                raise
        finally:
            # After a failure, this makes all requests fail. Otherwise the unmount would hang.
            os.close(self.fuse)
            self.is_released.set()

    def obey(self):
        with contextlib.suppress(ConnectionError):
            if message := self.control.recv(MESSAGE_BYTES_MAX):
                changes = json.loads(message)
                self.is_stalled = changes.get("is_stalled", self.is_stalled)
                if "limits" in changes:
                    self.limit(*changes["limits"])
                self.control.send(json.dumps(self.counts).encode())
                return
        # The owner has finished or died. The unmount writes all dirty pages, which must not take long.
        self.limit(0, None, None)
        self.is_stalled = False
        self.is_released.set()

    def send_due_replies(self):
        """Returns the seconds until the next reply is due, or None if there is none."""
        while self.replies:
            if (remaining := self.replies[0][0] - time.monotonic()) > 0:
                return remaining
            with contextlib.suppress(FileNotFoundError):  # the kernel has given up the request
                os.writev(self.fuse, self.replies.popleft()[1])
        return None

    def execute(self):
        try:
            length = os.readv(self.fuse, [self.request])
        except BlockingIOError, FileNotFoundError:
            return
        opcode, unique = IN_HEADER.unpack_from(self.request)
        if opcode in (READ, WRITE):
            (due, body), error = self.transfer(opcode, length), 0
        elif opcode in WITHOUT_REPLY:
            return
        else:
            due, body, error = 0, self.fixed_replies.get(opcode, b""), 0 if opcode in self.fixed_replies else -errno.ENOSYS
        self.replies.append((due, [OUT_HEADER.pack(OUT_HEADER.size + len(body), error, unique), body]))

    def transfer(self, opcode, length):
        """Returns when the reply is due, and its body."""
        now = time.monotonic()
        offset, size = READ_OR_WRITE_IN.unpack_from(self.request, IN_HEADER.size)
        body = self.blocks[offset : offset + size]
        if opcode == WRITE:
            body[:] = self.request[length - size : length]
            body = struct.pack("=I4x", size)
        self.counts["writes" if opcode == WRITE else "reads"] += 1
        self.counts["written_bytes" if opcode == WRITE else "read_bytes"] += size
        return max(now, self.operations.take(1, now), self.bytes.take(size, now)) + self.latency, body


def _run(*command):
    """The errors of the command go to the helper's stderr, which the owner reports."""
    return subprocess.check_output(command, stdin=subprocess.DEVNULL, text=True, timeout=WAIT_SECONDS_MAX).strip()


def _attach(stack, image, control, size):
    """Serves `image`, and makes it a loop device until `stack` ends. Returns the `_Device`, and the path of the loop device."""
    image.touch()
    fuse = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
    options = f"fd={fuse},rootmode=100000,user_id=0,group_id=0"
    if ctypes.CDLL(None, use_errno=True).mount(b"volume", bytes(image), b"fuse", ctypes.c_ulong(0), options.encode()):
        raise OSError(ctypes.get_errno(), f"cannot mount FUSE on {image}")
    try:
        device = _Device(fuse, control, size)
        threading.Thread(target=device.serve, daemon=True).start()
        # Without direct I/O, the loop device has only one request in flight.
        loop = _run("losetup", "--find", "--show", "--direct-io=on", image)
        stack.callback(_run, "losetup", "--detach", loop)
    finally:
        # The loop device keeps the file open.
        _run("umount", "--lazy", "--no-canonicalize", image)
    cache = Path("/sys/block", Path(loop).name, "queue/write_cache")
    cache.write_text("write through")
    # The kernel would keep the setting for the next user of this loop device.
    stack.callback(cache.write_text, "write back")
    return device, loop


def _provide(megabytes):
    control = socket.socket(fileno=0)
    signal.signal(signal.SIGTERM, lambda *_: control.shutdown(socket.SHUT_RD))
    # A real volume does not wait for a core.
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    with contextlib.ExitStack() as stack:
        top = Path(stack.enter_context(temporary_folder())).resolve()
        device, loop = _attach(stack, top / "image", control, megabytes << 20)
        # A small volume gets the layout of a large one. The device is all zeros, so nothing needs to be initialized later.
        _run(*MKFS["ext4"], "-T", "default", "-b", "4096", "-E", "nodiscard,lazy_itable_init=1,lazy_journal_init=1", loop)
        (folder := top / "mount").mkdir()
        _run("mount", "-o", "noinit_itable", loop, folder)
        # The kernel may still be busy with the files of a process that has just ended.
        stack.callback(_run, "umount", "--lazy", folder)
        (folder / "lost+found").rmdir()
        _run("sync", "--file-system", folder)
        control.send(bytes(folder))
        device.is_released.wait()


if __name__ == "__main__":
    _provide(int(sys.argv[1]))
