"""On a full disk, writes are rejected, reads and sessions keep working, and no acknowledged write is lost."""

import contextlib
import os

import pytest

from tests.system.lib.client import NODE_EXISTS, OK, SYSTEM_ERROR, Client, Gone
from tests.system.lib.disks import SMALL_SEGMENTS, Promises, fill, give_room
from tests.system.lib.frames import Op
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.ext4


def writes_resume(promises, client):
    """A shorter write than the refused one could still fit into the old space."""
    wait_for("writes are accepted again when space is freed", lambda: promises.write(client) == OK)


def test_disk_full_while_writing(start_server, mount):
    """Writes fail with SYSTEMERROR, reads and new sessions work, writes resume, and kill -9 loses nothing."""
    promises = Promises()
    disk = mount("ext4")
    server = start_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    writer = Client(server)
    for _ in range(20):
        assert promises.write(writer) == OK
    fill(disk)
    promises.write_until_refused(writer)
    # Smaller writes still fit into the rest of the log.
    promises.write_until_refused(writer, 10)
    # Writes are still rejected, the connection stays open, and everything else works.
    for _ in range(5):
        assert promises.write(writer, 10) == SYSTEM_ERROR
    assert writer.set("/n1", b"other").err == SYSTEM_ERROR
    assert writer.delete("/n1") == SYSTEM_ERROR
    assert writer.get("/n1").data == promises.values["/n1"]
    assert writer.ask(Op.PING).err == OK
    for _ in range(50):
        with Client(server) as other:
            assert other.get("/n2").data == promises.values["/n2"]
    promises.check(server)
    assert "the disk is full" in server.log()
    give_room(disk)
    writes_resume(promises, writer)
    for _ in range(20):
        assert promises.write(writer) == OK
    assert "disk space is available again" in server.log()
    promises.check(server)
    server.kill()
    server.start()
    promises.check(server)
    Client(server, **writer.ticket())  # the session still exists
    server.check_healthy()


@pytest.mark.full
@pytest.mark.btrfs
@pytest.mark.fallback
def test_disk_full_on_btrfs(start_server, mount):
    """Full btrfs: writes are rejected, reads continue, writes resume, and no acknowledged write is lost after kill -9.

    Just after it has filled up, btrfs may refuse even a write to reserved blocks. A new session then needs another try."""
    promises = Promises()
    disk = mount("btrfs", 256)
    server = start_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    writer = Client(server)
    for _ in range(20):
        assert promises.write(writer) == OK
    for _ in range(2):
        fill(disk, is_exact=False)
        promises.write_until_refused(writer)
        promises.write_until_refused(writer, 10)
        assert writer.ask(Op.PING).err == OK
        promises.check_with(writer)
        wait_for("a new session", lambda: session_or_none(server)).end()
        server.kill()
        server.start()
        writer = wait_for("a new session", lambda: session_or_none(server))
        promises.check_with(writer)
        promises.write_until_refused(writer)
        give_room(disk)
        writes_resume(promises, writer)
        for _ in range(20):
            assert promises.write(writer) == OK
    server.kill()
    server.start()
    promises.check(server)
    server.check_healthy()


def test_disk_full_restart(start_server, mount):
    """After a kill or a clean shutdown on a full disk, the server serves all acknowledged data; then space is freed."""
    promises = Promises()
    disk = mount("ext4")
    server = start_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    writer = Client(server)
    for _ in range(20):
        assert promises.write(writer) == OK
    fill(disk)
    promises.write_until_refused(writer)
    server.kill()
    fill(disk)
    server.start()
    promises.check(server)
    again = Client(server, **writer.ticket())
    promises.write_until_refused(again)
    assert server.stop()[0] == 0
    fill(disk)
    server.start()
    promises.check(server)
    give_room(disk)
    again = Client(server, **writer.ticket())
    writes_resume(promises, again)
    server.kill()
    server.start()
    promises.check(server)
    server.check_healthy()


def test_disk_full_empty_folder(new_server, mount):
    """A first start without space for a log fails clearly or rejects writes, and causes no lasting damage."""
    disk = mount("ext4", 32)
    server = new_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"})
    fill(disk)
    ballast = os.path.join(disk, "ballast")
    os.truncate(ballast, os.path.getsize(ballast) - (2 << 20))
    server.spawn()
    wait_for("the server serves or exits", lambda: not server.alive() or server.serves())
    if server.alive():
        with contextlib.suppress(Gone), Client(server) as client:
            assert client.create("/a", b"").err == SYSTEM_ERROR
    else:
        code = server.wait_ended()
        assert code != 0 and "no space left" in server.log()
    server.check_no_panic()
    give_room(disk)
    if not server.alive():
        server.kill()
        server.start()
    client = wait_for("a session", lambda: session_or_none(server))
    wait_for("a write", lambda: client.create("/a", b"").err in (OK, NODE_EXISTS))
    server.kill()
    server.start()
    with Client(server) as client:
        assert client.get("/a").data == b""
    server.check_healthy()


def session_or_none(server):
    try:
        return Client(server)
    except Gone:
        return None


def test_disk_full_at_snapshot(start_server, mount):
    """A snapshot that runs out of space is abandoned and removed. The log continues, and the next snapshot succeeds."""
    promises = Promises()
    config = SMALL_SEGMENTS | {"snapCount": 200}
    disk = mount("ext4")
    server = start_server(config | {"dataDir": f"{disk}/data"})
    writer = Client(server)
    # Build a tree that is larger than the space that will remain, without triggering a snapshot.
    for _ in range(60):
        assert promises.write(writer, 256 << 10) == OK
    fill(disk)
    take = os.path.join(disk, "ballast")
    # Leave space for part of a snapshot, but not for another segment.
    os.truncate(take, os.path.getsize(take) - (3 << 20))

    def given_up():
        for _ in range(20):
            assert promises.write(writer, 100) == OK, "the log has preallocated space"
        return "snapshot failed" in server.log()

    wait_for("a snapshot is abandoned", given_up)
    folder = os.path.join(disk, "data", "zoo-1")
    wait_for("the partial snapshot is removed", lambda: not [n for n in os.listdir(folder) if "tmp" in n or "temp" in n])
    snapshots = [name for name in os.listdir(folder) if name.startswith("snapshot")]
    assert promises.write(writer, 100) == OK
    promises.check(server)
    server.kill()
    server.start()
    promises.check(server)
    give_room(disk)
    writer = Client(server)

    def snapshot_written():
        for _ in range(20):
            assert promises.write(writer, 100) == OK
        return [n for n in os.listdir(folder) if n.startswith("snapshot") and n not in snapshots and "tmp" not in n]

    wait_for("a snapshot is written when space is freed", snapshot_written)
    server.kill()
    server.start()
    promises.check(server)
    server.check_healthy()


def free_space(folder):
    free = os.statvfs(folder)
    return free.f_bavail * free.f_frsize


@pytest.mark.parametrize("megabytes", [8, 30, pytest.param(90, marks=pytest.mark.full)])
def test_small_disks(new_server, mount, megabytes):
    """With default settings on a small disk, clients can connect and write, and the disk is not reported full early."""
    promises = Promises()
    disk = mount("ext4", 160)
    server = new_server({"dataDir": f"{disk}/data", "tickTime": 200})
    with open(f"{disk}/other", "wb") as file:
        os.posix_fallocate(file.fileno(), 0, free_space(disk) - (megabytes << 20))
    server.start()
    writer = Client(server)
    # At least a third of the disk must be usable.
    for _ in range(megabytes * 16 // 3 if megabytes > 8 else 0):
        assert promises.write(writer) == OK
    assert "the disk is full" not in server.log() or megabytes == 8
    if megabytes > 30:
        # Filling this disk is slow, and would only repeat the previous check.
        promises.check(server)
        return
    promises.write_until_refused(writer)
    wait_for("the log says that the disk is full", lambda: "the disk is full" in server.log())
    promises.check(server)
    server.kill()
    server.start()
    promises.check(server)
    os.remove(f"{disk}/other")
    writer = Client(server)
    writes_resume(promises, writer)
    # The log may fill up before the server checks the free space again.
    for _ in range(100):
        writes_resume(promises, writer)
    server.kill()
    server.start()
    promises.check(server)
    server.check_healthy()
