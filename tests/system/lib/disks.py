"""Small file systems, and helpers that fill them."""

import contextlib
import errno
import os
import subprocess
import tempfile
from pathlib import Path

from tests.system.lib.client import OK, SESSION_MS, SYSTEM_ERROR, Client
from tests.system.lib.wait import wait_for

VALUE_LEN = 64 << 10
# The smallest segment size that the server accepts, so that it fills quickly.
SMALL_SEGMENTS = {"preAllocSize": 16 << 10, "tickTime": 200, "maxSessionTimeout": SESSION_MS}
# Reserve no blocks for root, so that the disk is full for every user.
MKFS = {"ext4": ["mkfs.ext4", "-q", "-F", "-m", "0"], "btrfs": ["mkfs.btrfs", "-q", "-f", "--mixed"]}


def temporary_folder():
    """A context manager for a folder under ZOO_TEST_TMP."""
    return tempfile.TemporaryDirectory(prefix="zoo-test-", dir=os.environ.get("ZOO_TEST_TMP"), ignore_cleanup_errors=True)


def _run(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    if done.returncode != 0:
        raise OSError(f"{' '.join(command)}: {done.stderr.strip()}")


@contextlib.contextmanager
def mounted(kind, megabytes=160):
    """A folder on a file system of its own: "ext4" or "btrfs" on a loop device, "tmpfs" or "ramfs"."""
    with temporary_folder() as folder:
        point = os.path.join(folder, "mount")
        os.mkdir(point)
        if kind in MKFS:
            image = os.path.join(folder, "image")
            with open(image, "wb") as file:
                file.truncate(megabytes << 20)
            _run(*MKFS[kind], image)
            _run("mount", "-o", "loop", image, point)
        else:
            _run("mount", "-t", kind, *(["-o", f"size={megabytes}m"] if kind == "tmpfs" else []), "none", point)
        try:
            yield point
        finally:
            # The kernel may still be busy with the files of a process that has just ended.
            _run("umount", "--lazy", point)


def disk_queue(folder):
    """The folder in /sys that describes the disk of `folder`, which need not exist yet. None if the file system names no
    disk, as tmpfs, btrfs and overlays do."""
    folder = Path(folder).absolute()
    number = next(path for path in (folder, *folder.parents) if path.exists()).stat().st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}").resolve()
    # A partition has the queue of its disk.
    return next((queue for queue in (device / "queue", device.parent / "queue") if queue.is_dir()), None)


def claim_disk(folder, **properties):
    """The options of launch.py with which a program reads these properties of the disk of `folder`. They need root. The
    kernel still knows the truth, so durable writes stay durable."""
    if not (queue := disk_queue(folder)):
        raise OSError(f"{folder} is on no disk that could claim {properties}")
    return [word for name, value in properties.items() for word in ("--cover", str(queue / name), str(value))]


def claim_fua(folder, has_fua=True):
    """With `launch=claim_fua(disk)`, a server commits as on most NVMe disks: through the ring, with RWF_DSYNC. With
    `has_fua=False`, it writes and then calls fdatasync. Both hold whatever the real disk and ZOO_TEST_FUA say."""
    return claim_disk(folder, fua=int(has_fua), write_cache="write back")


@contextlib.contextmanager
def frozen_file_system(folder):
    """Blocks all writes to this mount, as a disk that hangs would."""
    _run("fsfreeze", "--freeze", folder)
    try:
        yield
    finally:
        _run("fsfreeze", "--unfreeze", folder)


def fill(folder, is_exact=True):
    """Fills the disk to the last block. btrfs reports free space even when it is full (`is_exact`)."""

    def is_full():
        with open(os.path.join(folder, "ballast"), "ab") as file:
            for step in (1 << 20, 4096):
                try:
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
                except OSError as error:
                    assert error.errno == errno.ENOSPC, error
        # A server tries whether a segment fits, and frees that space again.
        is_trying = any("log.new" in files for _, _, files in os.walk(folder))
        return not is_trying and (os.statvfs(folder).f_bavail == 0 or not is_exact)

    # A running server may free some blocks meanwhile.
    wait_for("the disk is full", is_full)


def give_room(folder):
    os.remove(os.path.join(folder, "ballast"))


class Promises:
    """What the server has acknowledged."""

    def __init__(self):
        self.values = {}  # None for a rejected write

    def write(self, client, size=VALUE_LEN):
        """Sends one create and returns its error code."""
        number = len(self.values) + 1
        path, value = f"/n{number}", b"%d-" % number + os.urandom(size)
        err = client.create(path, value).err
        self.values[path] = value if err == OK else None
        return err

    def write_until_refused(self, client, size=VALUE_LEN, count_max=5000):
        for _ in range(count_max):
            if (err := self.write(client, size)) != OK:
                assert err == SYSTEM_ERROR
                return
        raise AssertionError(f"{count_max} writes of {size} bytes succeeded on a full disk")

    def check(self, server):
        """Checks that every acknowledged write exists, and no rejected one."""
        with Client(server) as client:
            self.check_with(client)

    def check_with(self, client):
        wrong = [path for path, value in self.values.items() if client.get(path).data != value]
        assert not wrong, "these differ from what the server has answered"
