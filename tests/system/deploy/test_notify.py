"""The server's messages to a service manager (sd_notify). The test plays the manager, so it needs no systemd."""

import contextlib
import os
import socket
import uuid

import pytest

from tests.system.admin import backup
from tests.system.admin.stalls import SHORT_TICKS, blocked_recovery, frozen
from tests.system.lib.disks import temporary_folder
from tests.system.lib.servers import free_port
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_keys

SERVING = "STATUS=standalone: ready"


class Manager:
    """Receives notifications. `lines` holds all that it has read."""

    def __init__(self, address):
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(address.replace("@", "\0"))
        self.lines = []

    def receive(self, seconds=WAIT_SECONDS_MAX):
        self.socket.settimeout(seconds)
        message = self.socket.recv(4096).decode().splitlines()
        self.lines += message
        return message

    def expect(self, start):
        """Returns the next message that has a line with this start."""

        def matching():
            message = self.receive()
            return any(line.startswith(start) for line in message) and message

        return wait_for(start, matching, every=0)

    def drain(self):
        """Returns the lines of the messages that have already arrived."""
        known = len(self.lines)
        with contextlib.suppress(BlockingIOError):
            while True:
                self.receive(0)
        return self.lines[known:]


@pytest.fixture
def managed(new_server, cleanup):
    """Creates a server that has not started, and its manager on an abstract socket."""

    def new(keys=None, **environment):
        address = f"@zoo-test-{uuid.uuid4()}"
        manager = Manager(address)
        cleanup.enter_context(manager.socket)
        return new_server(keys, environment={"NOTIFY_SOCKET": address, **environment}), manager

    return new


def test_long_recovery(managed):
    """The server asks for more time until its ports are open. It reports a signal both before and after that."""
    server, manager = managed()
    server.start()
    manager.expect("READY=1")
    with blocked_recovery(server):
        manager.expect("STOPPING=1")
        manager.lines.clear()
        server.spawn()
        manager.expect("STATUS=the server is starting; its log shows what it does")
        for _ in range(2):
            manager.expect("EXTEND_TIMEOUT_USEC=")
        assert server.stop()[0] == 0
        manager.expect("STOPPING=1")
        server.spawn()
        manager.expect("EXTEND_TIMEOUT_USEC=")
        assert "READY=1" not in manager.lines
    manager.expect("READY=1")
    assert server.serves()
    assert "WATCHDOG=1" not in manager.lines


def test_member_without_a_quorum(managed):
    """The first member of an ensemble is ready and alive, although it cannot serve."""
    members = {f"server.{id}": f"127.0.0.1:{free_port()}:{free_port()}" for id in (1, 2, 3)}
    server, manager = managed(members | {"initLimit": 10, "syncLimit": 5}, WATCHDOG_USEC="400000")
    os.makedirs(server.data_folder, exist_ok=True)
    with open(f"{server.data_folder}/myid", "w") as file:
        file.write("1")
    server.spawn()
    assert any(line.startswith("STATUS=the member has no data") for line in manager.expect("READY=1"))
    wait_for("a keepalive without news", lambda: manager.receive() == ["WATCHDOG=1"], every=0)


@pytest.mark.system
def test_watchdog_follows_liveness(managed):
    """The keepalives stop while a shard is stuck, but not while it is merely late. This needs no admin port."""
    server, manager = managed(SHORT_TICKS | {"zoo.shards": 2}, WATCHDOG_USEC="400000")
    server.spawn()
    manager.expect("READY=1")
    with frozen(server, "zoo-shard-1"):
        assert "WATCHDOG=1" in manager.expect("STATUS=standalone: a server thread is overloaded")
        assert "WATCHDOG=1" not in manager.expect("STATUS=standalone: a server thread makes no progress")
        with pytest.raises(TimeoutError):
            print("a stuck server sent", manager.receive(1))
    manager.expect("WATCHDOG=1")
    wait_for("the log says why", lambda: "letting the watchdog expire" in server.log())


def test_watchdog_of_another_process(managed):
    server, manager = managed(WATCHDOG_USEC="400000", WATCHDOG_PID="1")
    server.spawn()
    manager.expect("READY=1")
    assert "WATCHDOG=1" not in manager.lines


@pytest.mark.system
def test_restore_is_no_shutdown(managed):
    """After STOPPING, systemd would kill the server that `restore` starts within the process."""
    server, manager = managed(admin_keys() | backup.KEYS, WATCHDOG_USEC="4000000")
    server.start()
    manager.expect("READY=1")
    backup.restored(server, *backup.snapshot(server))
    manager.drain()
    for _ in range(2):
        manager.expect("WATCHDOG=1")
    assert [line for line in manager.lines if line.startswith("STATUS=")][-1] == SERVING, manager.lines
    assert manager.lines.count("READY=1") == 1 and "STOPPING=1" not in manager.lines, manager.lines


def test_manager_is_away(start_server, cleanup):
    """The server serves without its manager, and repeats READY until the manager's socket file exists."""
    # The path of a socket has at most 107 bytes, and `tmp_path` may be longer.
    address = f"{cleanup.enter_context(temporary_folder())}/notify"
    server = start_server(environment={"NOTIFY_SOCKET": address})
    wait_for("a warning", lambda: "cannot notify the service manager" in server.log_tail())
    assert SERVING in Manager(address).expect("READY=1")
