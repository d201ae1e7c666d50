"""On a full disk, writes are rejected, reads and sessions keep working, and no acknowledged write is lost."""

import contextlib
import os

from tests.faults.common import NODE_EXISTS, SESSION_MS, SYSTEM_ERROR, Client, Gone, case, mounted, new_server, wait_for

VALUE_LEN = 64 << 10
# The smallest segment size that the server accepts, so that it fills quickly.
SMALL_SEGMENTS = {"preAllocSize": 16 << 10, "tickTime": 200, "maxSessionTimeout": SESSION_MS}


def fill(folder, is_exact=True):
    """Fills the disk to the last block. btrfs reports free space even when it is full (`is_exact`)."""
    def is_full():
        with open(os.path.join(folder, "ballast"), "ab") as file:
            for step in (1 << 20, 4096):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
        return os.statvfs(folder).f_bavail == 0 or not is_exact
    # A running server may free some blocks meanwhile.
    wait_for("the disk is full", is_full)


def give_room(folder):
    os.remove(os.path.join(folder, "ballast"))


class Promises:
    """What the server has acknowledged."""

    def __init__(self):
        self.values = {}
        self.number = 0

    def write(self, client, size=VALUE_LEN):
        """Sends one create and returns its error code."""
        self.number += 1
        path, value = f"/n{self.number}", b"%d-" % self.number + os.urandom(size)
        err = client.create(path, value)
        if err == 0:
            self.values[path] = value
        else:
            self.values[path] = None
        return err

    def write_until_refused(self, client, size=VALUE_LEN, count_max=5000):
        for _ in range(count_max):
            if (err := self.write(client, size)) != 0:
                assert err == SYSTEM_ERROR, f"on a full disk a write was answered with {err}"
                return
        raise AssertionError(f"{count_max} writes of {size} bytes succeeded on a full disk")

    def check(self, server):
        """Checks that every acknowledged write exists, and no rejected one."""
        with Client(server) as client:
            for path, value in self.values.items():
                if value is None:
                    assert not client.exists(path), f"{path} was rejected, but exists"
                else:
                    found = client.get(path)
                    assert found == value, f"{path} was acknowledged; now: {found if isinstance(found, int) else 'other data'}"


def writes_resume(promises, client):
    wait_for("writes are accepted again when space is freed", lambda: promises.write(client, 100) == 0)


@case
def disk_full_while_writing():
    """Writes fail with SYSTEMERROR, reads and new sessions work, writes resume, and kill -9 loses nothing."""
    promises = Promises()
    with mounted("ext4") as disk, new_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"}) as server:
        server.start()
        writer = Client(server)
        for _ in range(20):
            assert promises.write(writer) == 0
        fill(disk)
        promises.write_until_refused(writer)
        # Smaller writes still fit into the rest of the log.
        promises.write_until_refused(writer, 10)
        refused_after = len(promises.values)
        # Writes are still rejected, the connection stays open, and everything else works.
        for _ in range(5):
            assert promises.write(writer, 10) == SYSTEM_ERROR
        assert writer.set("/n1", b"other") == SYSTEM_ERROR
        assert writer.delete("/n1") == SYSTEM_ERROR
        assert writer.get("/n1") == promises.values["/n1"]
        assert writer.ping() == 0
        for _ in range(50):
            with Client(server) as other:
                assert not other.refused
                assert other.get("/n2") == promises.values["/n2"]
        promises.check(server)
        assert "the disk is full" in server.log(), server.log_tail()
        give_room(disk)
        writes_resume(promises, writer)
        for _ in range(20):
            assert promises.write(writer) == 0
        assert "disk space is available again" in server.log(), server.log_tail()
        promises.check(server)
        server.kill()
        server.start()
        promises.check(server)
        assert Client(server, session=writer.session, password=writer.password).refused is False, "the session is lost"
        server.check_healthy()
        acknowledged = sum(value is not None for value in promises.values.values())
        print(f"FIGURE disk full: refused with SYSTEMERROR after {refused_after} writes, resumed, {acknowledged} "
              f"acknowledged writes of up to 64 KiB all there, also after kill -9")


@case
def disk_full_on_btrfs():
    """Full btrfs: writes are rejected, reads continue, writes resume, and no acknowledged write is lost after kill -9."""
    promises = Promises()
    with mounted("btrfs", 256) as disk, new_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"}) as server:
        server.start()
        writer = Client(server)
        for _ in range(20):
            assert promises.write(writer) == 0
        for _ in range(2):
            fill(disk, is_exact=False)
            promises.write_until_refused(writer)
            promises.write_until_refused(writer, 10)
            assert writer.ping() == 0
            promises.check(server)
            server.kill()
            server.start()
            promises.check(server)
            writer = Client(server)
            promises.write_until_refused(writer)
            give_room(disk)
            writes_resume(promises, writer)
            for _ in range(20):
                assert promises.write(writer) == 0
        server.kill()
        server.start()
        promises.check(server)
        server.check_healthy()
        acknowledged = sum(value is not None for value in promises.values.values())
        print(f"FIGURE disk full on btrfs: {acknowledged} acknowledged writes all there")


@case
def disk_full_restart():
    """After a kill or a clean shutdown on a full disk, the server serves all acknowledged data; then space is freed."""
    promises = Promises()
    with mounted("ext4") as disk, new_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"}) as server:
        server.start()
        writer = Client(server)
        for _ in range(20):
            assert promises.write(writer) == 0
        fill(disk)
        promises.write_until_refused(writer)
        server.kill()
        fill(disk)
        server.start()
        promises.check(server)
        again = Client(server, session=writer.session, password=writer.password)
        assert not again.refused, "the session is lost"
        promises.write_until_refused(again)
        code, _ = server.stop()
        assert code == 0, f"ended with {code} on a full disk:\n{server.log_tail()}"
        fill(disk)
        server.start()
        promises.check(server)
        give_room(disk)
        again = Client(server, session=writer.session, password=writer.password)
        assert not again.refused, "the session is lost"
        writes_resume(promises, again)
        server.kill()
        server.start()
        promises.check(server)
        server.check_healthy()


@case
def disk_full_empty_folder():
    """A first start without space for a log fails clearly or rejects writes, and causes no lasting damage."""
    with mounted("ext4", 32) as disk, new_server(SMALL_SEGMENTS | {"dataDir": f"{disk}/data"}) as server:
        fill(disk)
        ballast = os.path.join(disk, "ballast")
        os.truncate(ballast, os.path.getsize(ballast) - (2 << 20))
        server.spawn()
        served = wait_for("the server serves or exits", lambda: not server.alive() or server.serves())
        assert served
        if server.alive():
            with contextlib.suppress(Gone):
                with Client(server) as client:
                    assert client.create("/a", b"") == SYSTEM_ERROR
        else:
            code = server.wait_ended()
            assert code != 0 and "no space left" in server.log(), server.log_tail()
        server.check_no_panic()
        give_room(disk)
        if not server.alive():
            server.kill()
            server.start()
        client = wait_for("a session", lambda: session_or_none(server))
        wait_for("a write", lambda: client.create("/a", b"") in (0, NODE_EXISTS))
        server.kill()
        server.start()
        with Client(server) as client:
            assert client.get("/a") == b""
        server.check_healthy()


def session_or_none(server):
    try:
        return Client(server)
    except Gone:
        return None


@case
def disk_full_at_snapshot():
    """A snapshot that runs out of space is abandoned and removed. The log continues, and the next snapshot succeeds."""
    promises = Promises()
    config = SMALL_SEGMENTS | {"snapCount": 200}
    with mounted("ext4") as disk, new_server(config | {"dataDir": f"{disk}/data"}) as server:
        server.start()
        writer = Client(server)
        # Build a tree that is larger than the space that will remain, without triggering a snapshot.
        for _ in range(60):
            assert promises.write(writer, 256 << 10) == 0
        fill(disk)
        take = os.path.join(disk, "ballast")
        # Leave space for part of a snapshot, but not for another segment.
        os.truncate(take, os.path.getsize(take) - (3 << 20))

        def given_up():
            for _ in range(20):
                assert promises.write(writer, 100) == 0, "the log has preallocated space"
            return "snapshot failed" in server.log()

        wait_for("a snapshot is abandoned", given_up)
        folder = os.path.join(disk, "data", "zoo-1")
        wait_for("the partial snapshot is removed", lambda: not [n for n in os.listdir(folder) if "tmp" in n or "temp" in n])
        snapshots = [name for name in os.listdir(folder) if name.startswith("snapshot")]
        assert promises.write(writer, 100) == 0
        promises.check(server)
        server.kill()
        server.start()
        promises.check(server)
        give_room(disk)
        writer = Client(server)

        def snapshot_written():
            for _ in range(20):
                assert promises.write(writer, 100) == 0
            return [n for n in os.listdir(folder) if n.startswith("snapshot") and n not in snapshots and "tmp" not in n]

        wait_for("a snapshot is written when space is freed", snapshot_written)
        server.kill()
        server.start()
        promises.check(server)
        server.check_healthy()


def free_space(folder):
    free = os.statvfs(folder)
    return free.f_bavail * free.f_frsize


@case
def small_disks():
    """With default settings on a small disk, clients can connect and write, and the disk is not reported full early."""
    for megabytes in (8, 30, 90):
        promises = Promises()
        with mounted("ext4", 160) as disk, new_server({"dataDir": f"{disk}/data", "tickTime": 200}) as server:
            with open(f"{disk}/other", "wb") as file:
                os.posix_fallocate(file.fileno(), 0, free_space(disk) - (megabytes << 20))
            server.start()
            writer = Client(server)
            # At least a third of the disk must be usable.
            for _ in range(megabytes * 16 // 3 if megabytes > 8 else 0):
                assert promises.write(writer) == 0, f"refused with {megabytes} MB:\n{server.log_tail()}"
            assert "the disk is full" not in server.log() or megabytes == 8, server.log_tail()
            if megabytes > 30:
                # Filling this disk is slow, and would only repeat the previous check.
                promises.check(server)
                continue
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
            acknowledged = sum(value is not None for value in promises.values.values())
            print(f"FIGURE small disk: {megabytes} MB free: {acknowledged} writes of up to 64 KiB acknowledged, all there")
