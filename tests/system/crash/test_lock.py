"""A killed server's write can outlive its process. Nobody may use the data folders until that write has ended."""

import contextlib
import fcntl
import os
import signal
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import backup
from tests.system.lib.cgroups import WriteThrottle
from tests.system.lib.client import OK, Client
from tests.system.lib.damage import data_files
from tests.system.lib.disks import Promises, claim_fua
from tests.system.lib.frames import Op, set_data_body
from tests.system.lib.servers import free_port, spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for

WAITING = "waiting for the lock of the data folder, because the disk"


def needs_throttle(test):
    return pytest.mark.ext4(pytest.mark.cgroups(pytest.mark.io_uring(test)))


def with_admin_port():
    return {"admin.enableServer": "true", "admin.serverAddress": "127.0.0.1", "admin.serverPort": free_port()}


def folders(server):
    return [Path(server.keys[key], "zoo-1") for key in ("dataDir", "dataLogDir")]


@contextlib.contextmanager
def locked(folder):
    """Holds the lock that a killed server's ring would hold. Raises BlockingIOError if it is taken."""
    directory = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(directory)


@pytest.fixture
def start_throttled(start_server, mount, cleanup):
    """Returns a server and the throttle of its log disk. The server's next process is not throttled."""

    def start(has_fua=True, backend="io_uring"):
        disk = mount("ext4", megabytes=256)
        try:
            throttle = WriteThrottle(cleanup, disk)
        except OSError as error:
            pytest.skip(f"cannot throttle a disk: {error.strerror}")
        keys = {"dataLogDir": disk, "preAllocSize": 8192, "zoo.io": backend, "tickTime": 500, "maxSessionTimeout": 300_000}
        server = start_server(keys, launch=[*throttle.launch, *claim_fua(disk, has_fua)])
        server.launch = claim_fua(disk, has_fua)
        return server, throttle

    return start


def is_log_idle(server, zxid):
    """Whether the server has marked `zxid` as durable, and has filled its next segment with zeros."""
    marker, segments = folders(server)[1] / "log.marker", data_files(server.keys["dataLogDir"], "log.")
    slots = marker.read_bytes() if marker.exists() else b""
    if zxid.to_bytes(8) not in (slots[48:56], slots[4096:][48:56]) or len(segments) < 2:
        return False
    with segments[-1].open("rb") as file:
        size = segments[-1].stat().st_size
        return size > 0 and os.lseek(file.fileno(), 0, os.SEEK_HOLE) == size


@contextlib.contextmanager
def killed_during_write(server, throttle, size):
    """Sends SIGKILL while a log write hangs. The write goes on when the block ends."""
    client = Client(server)
    assert client.create("/old").err == OK
    # The throttle must catch only our write. A blocking call or a dirty page would keep the killed process alive.
    wait_for("the log is idle", lambda: is_log_idle(server, client.last_zxid))
    subprocess.run(["sync", "--file-system", server.keys["dataLogDir"]], check=True)
    with throttle.holding():
        client.push(Op.SET_DATA, set_data_body("/old", os.urandom(size), -1))
        wait_for("the write hangs", lambda: "disk_hanging" in server.mntr().values())
        server.send_signal(signal.SIGKILL)
        yield


def check_new_writes_survive(server):
    promises, client = Promises(), Client(server)
    assert [promises.write(client, 100) for _ in range(20)] == [OK] * 20
    server.kill()
    server.start()
    promises.check(server)


def check_start_waits(server):
    server.kill()
    server.spawn()
    wait_for("the server waits or serves", lambda: WAITING in server.log(server.log_start) or server.serves())
    assert not server.serves(), "the old write can still overwrite what this server acknowledges"
    for folder in folders(server):
        with pytest.raises(BlockingIOError), locked(folder):
            pass


@needs_throttle
@pytest.mark.parametrize(("has_fua", "size"), [(True, 100), (True, 100_000), (False, 200_000)])
def test_a_start_waits_for_a_write_in_the_ring(start_throttled, has_fua, size):
    server, throttle = start_throttled(has_fua)
    with killed_during_write(server, throttle, size):
        check_start_waits(server)
    server.wait_serving()
    check_new_writes_survive(server)


@needs_throttle
@pytest.mark.parametrize(("has_fua", "backend", "size"), [(False, "io_uring", 100), (True, "epoll", 100), (True, "epoll", 200_000)])
@pytest.mark.full
def test_a_blocking_write_keeps_its_process(start_throttled, new_server, has_fua, backend, size):
    server, throttle = start_throttled(has_fua, backend)
    with killed_during_write(server, throttle, size):
        code, said = new_server(server.keys).fails_to_start()
        assert code == 3 and f"is in use by process {server.pid}" in said
    server.kill()
    server.start()
    check_new_writes_survive(server)


@needs_throttle
def test_the_ring_also_holds_folders_that_the_server_has_restored(start_throttled):
    """The next process waits although it has no ring itself, and although the operator has deleted the lock files."""
    server, throttle = start_throttled()
    for folder in folders(server):
        seen = server.log_length()
        folder.rename(folder.with_name("moved"))
        wait_for("the folder is back", lambda seen=seen: "restored the lost data files" in server.log(seen))
    with killed_during_write(server, throttle, 100):
        server.kill()
        for folder in folders(server):
            (folder / ".zoo-server.lock").unlink()
        server.keys["zoo.io"] = "epoll"
        check_start_waits(server)
    server.wait_serving()
    check_new_writes_survive(server)


@pytest.mark.system
def test_commands_wait_for_either_folder(new_ensemble, tmp_path, cleanup):
    ensemble = new_ensemble(["zoo"], config={"standaloneEnabled": "false", "dataLogDir": tmp_path / "log"})
    member, output, store = ensemble[ensemble.start()], tmp_path / "output", tmp_path / "archive"
    member.check_healthy()
    member.stop()
    backup("create", member.config_file, "--to", store)
    for index, words in enumerate([["repair"], ["export"], ["import"], ["recover"], ["discard"], ["backup", "restore", store]]):
        with locked(folders(member)[index % 2]), output.open("w") as file:
            command = spawn_child([zoo_binary(), *words, member.config_file], stdout=file, stderr=file)
            cleanup.callback(command.kill)
            wait_for(lambda: f"the command waits: {output.read_text()}", lambda: WAITING in output.read_text())
            assert command.poll() is None
        assert command.wait(WAIT_SECONDS_MAX) == 0, output.read_text()


@pytest.mark.system
def test_a_waiting_server_can_be_stopped(server):
    server.stop()
    with locked(Path(server.data_folder, "zoo-1")):
        server.spawn()
        wait_for("the server waits", lambda: WAITING in server.log())
        assert server.stop()[0] == 0


@pytest.mark.system
def test_a_second_server_names_the_first_and_not_its_port(start_server, new_server):
    first = start_server(with_admin_port())
    code, said = new_server(first.keys).fails_to_start()
    assert code == 3 and "in case its process is exiting" in said and f"is in use by process {first.pid}" in said


@pytest.mark.fallback
@pytest.mark.full
def test_immediate_restarts(start_server, new_server):
    """As in a script, each start follows `kill -9` without waiting for the exit."""
    promises, server = Promises(), start_server(with_admin_port())
    successor = new_server(server.keys)
    successor.port = server.port
    for _ in range(200):
        assert promises.write(Client(server), 100) == OK
        server.send_signal(signal.SIGKILL)
        successor.start()
        server.kill()
        server, successor = successor, server
    promises.check(server)
