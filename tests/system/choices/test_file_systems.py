"""The server uses what a file system offers, and works without it."""

import contextlib
import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, wait_archived, write, write_snapshots
from tests.system.choices.imitations import preloaded
from tests.system.faults.helpers import serves_and_keeps
from tests.system.faults.test_lost_files import SMALL, Writer
from tests.system.lib.commands import zoo_server
from tests.system.lib.damage import used_segments
from tests.system.lib.wait import wait_for

WITHOUT_LEASES = """
#define F_SETLEASE 1024

int fcntl(int fd, int command, long value) {
    return command == F_SETLEASE ? (errno = EINVAL, -1) : NEXT(fcntl)(fd, command, value);
}
"""
WITHOUT_SYNC_OF_FOLDERS = """
#include <sys/stat.h>

int fsync(int fd) {
    struct stat file;
    return fstat(fd, &file) || !S_ISDIR(file.st_mode) ? NEXT(fsync)(fd) : (errno = REFUSAL, -1);
}
"""
LARGE_SECTORS = """
#include <fcntl.h>
#include <unistd.h>
#define IS_REFUSED (fcntl(fd, F_GETFL) & O_DIRECT && (len | offset) % 8192)
#define TRANSFER(name, Bytes) ssize_t name(int fd, Bytes *bytes, size_t len, off_t offset) { \\
    return IS_REFUSED ? (errno = EINVAL, -1) : NEXT(name)(fd, bytes, len, offset); }

TRANSFER(pread, void)
TRANSFER(pread64, void)
TRANSFER(pwrite, const void)
TRANSFER(pwrite64, const void)
"""
# With io_uring, the calls would not pass the C library.
BLOCKING = {"zoo.io": "epoll", "snapCount": 4}


def open_flags(server, file):
    """The flags of the descriptor with which the server writes `file`."""
    for descriptor in Path(f"/proc/{server.pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if descriptor.samefile(file):
                flags = int(re.search(r"flags:\s(\d+)", Path(f"/proc/{server.pid}/fdinfo", descriptor.name).read_text())[1], 8)
                if flags & os.O_RDWR:
                    return flags
    raise AssertionError(f"the server does not write {file}")


def is_freed_in_pieces(server, cleanup, flags=os.O_PATH):
    """Whether a segment has lost most of its blocks before its last descriptor is closed. O_PATH does not count as a reader."""
    writer = Writer(server)
    writer.write()
    segment = os.open(used_segments(server.keys["dataDir"])[0], flags)
    cleanup.callback(os.close, segment)
    wait_for("the segment is purged", lambda: writer.fill(2) or os.fstat(segment).st_nlink == 0)
    writer.check(server)
    return os.fstat(segment).st_blocks * 512 < os.fstat(segment).st_size / 2


@pytest.mark.ext4
@pytest.mark.parametrize("kind", ["ext4", "ramfs"])
def test_o_direct_and_holes(start_server, mount, cleanup, tmp_path, kind):
    """ramfs has neither O_DIRECT nor fallocate, and records no creation times."""
    disk = mount(kind, 500)
    server = start_server(SMALL | {"dataDir": disk, "snapCount": 4})
    serves_and_keeps(server)
    assert bool(open_flags(server, used_segments(disk)[-1]) & os.O_DIRECT) == (kind == "ext4")
    assert is_freed_in_pieces(server, cleanup) == (kind == "ext4")
    server.stop()
    assert zoo_server("backup", "create", server.config_file, "--to", tmp_path / "archive").returncode == 0


@pytest.mark.cc
@pytest.mark.ext4
def test_purge_without_leases(start_server, mount, cleanup, tmp_path):
    """The server cannot see a reader, so it must expect one."""
    server = start_server(SMALL | {"dataDir": mount("ext4", 500), "snapCount": 4}, environment=preloaded(tmp_path, WITHOUT_LEASES))
    assert not is_freed_in_pieces(server, cleanup, os.O_RDONLY)


@pytest.mark.ext4
def test_a_purge_leaves_a_hard_link_whole(start_server, mount):
    """`cp -al` makes such a backup."""
    disk = mount("ext4", 500)
    writer, link = Writer(start_server(SMALL | {"dataDir": disk, "snapCount": 4})), Path(disk, "backup")
    writer.write()
    link.hardlink_to(used_segments(disk)[0])
    wait_for("the segment is purged", lambda: writer.fill(2) or link.stat().st_nlink == 1)
    assert link.stat().st_blocks * 512 >= link.stat().st_size


@pytest.mark.btrfs
@pytest.mark.e2fsprogs
def test_log_on_btrfs_is_written_in_place(start_server, mount):
    disk = mount("btrfs", 256)
    serves_and_keeps(start_server(SMALL | {"dataDir": disk}))
    assert "No_COW" in subprocess.check_output(["lsattr", "-l", used_segments(disk)[-1]], text=True)


@pytest.mark.cc
@pytest.mark.parametrize("refusal", ["EINVAL", "EOPNOTSUPP"])
def test_folders_that_cannot_be_synced(start_server, tmp_path, refusal):
    """Some shared folders sync only files."""
    environment = preloaded(tmp_path, WITHOUT_SYNC_OF_FOLDERS.replace("REFUSAL", refusal))
    server = start_server(SMALL | BLOCKING | archiving(tmp_path / "archive"), environment=environment)
    wait_archived(server, write_snapshots(server, 5))
    assert server.log().count("cannot sync a folder") == 1 and "ERROR" not in server.log()
    serves_and_keeps(server)
    server.stop()
    assert zoo_server("export", server.config_file, env=os.environ | environment).returncode == 0


@pytest.mark.cc
def test_a_failed_sync_of_a_folder_stops_the_start(new_server, tmp_path):
    server = new_server(environment=preloaded(tmp_path, WITHOUT_SYNC_OF_FOLDERS.replace("REFUSAL", "EIO")))
    code, said = server.fails_to_start()
    assert code == 3 and "Input/output error" in said


@pytest.mark.cc
@pytest.mark.ext4
def test_sectors_that_are_larger_than_a_block(start_server, mount, tmp_path):
    keys = SMALL | BLOCKING | archiving(tmp_path / "archive") | {"dataDir": mount("ext4", 500)}
    server = start_server(keys, environment=preloaded(tmp_path, LARGE_SECTORS))
    wait_archived(server, write_snapshots(server, 2))
    serves_and_keeps(server)
    assert "refuses O_DIRECT" in server.log()


@pytest.mark.ext4
def test_a_start_trusts_no_cached_page(start_server, mount):
    """ext4 may ignore O_DIRECT in silence. After a failed write, the cache then has bytes that the disk lacks."""

    def cached_bytes():
        return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output=RES", segment]))

    disk = mount("ext4", 500)
    server = start_server(SMALL | {"dataDir": disk})
    write(server)
    server.kill()
    [segment] = used_segments(disk)
    assert len(Path(segment).read_bytes()) == cached_bytes()
    server.start()
    assert cached_bytes() == 0 and "refuses O_DIRECT" not in server.log()
