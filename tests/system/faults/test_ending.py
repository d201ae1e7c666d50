"""Shutdown under load is clean, waits for no client, and loses no acknowledged write."""

import contextlib
import random
import signal
import threading

import pytest

from tests.system.faults.helpers import SEED
from tests.system.lib.client import OK, Client, Gone, read_data
from tests.system.lib.frames import OPEN, Op, create_body, frame, path_watch, request
from tests.system.lib.wait import wait_for

ROUNDS = 3
WRITERS = 4
WINDOW = 32
# A shutdown that waited for a client would take the session's timeout, or the 10 s for its unread responses.
SESSION_MS = 600_000
SECONDS_MAX = 9


class Writer:
    """Pipelines creates on its own thread until the server stops."""

    def __init__(self, server, name):
        self.client, self.name = Client(server), name
        self.sent = self.acknowledged = 0
        self.problem = None
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self):
        try:
            while True:
                # After a failed send, responses may still wait in the socket.
                with contextlib.suppress(Gone):
                    while self.sent - self.acknowledged < WINDOW:
                        path = f"/{self.name}-{self.sent}"
                        self.client.push(Op.CREATE, create_body(path, path.encode() * 10, OPEN, 0))
                        self.sent += 1
                _, err, _ = self.client.take()
                if err != OK:
                    self.problem = f"{self.name}-{self.acknowledged} was answered with {err}"
                    return
                self.acknowledged += 1
        except Gone:
            self.client.drop()

    def check(self, server):
        """Checks that all acknowledged writes exist, followed by at most a prefix of those in flight."""
        self.thread.join(30)
        assert not self.thread.is_alive() and self.problem is None, self.problem
        with Client(server) as client:
            paths = [f"/{self.name}-{number}" for number in range(self.sent)]
            responses = client.ask_all(Op.GET_DATA, [path_watch(path, False) for path in paths])
        for number, (path, (_, err, body)) in enumerate(zip(paths, responses)):
            assert err == OK or number >= self.acknowledged, f"{path} was acknowledged, and is lost"
            assert err != OK or read_data(body)[0] == path.encode() * 10


@pytest.mark.parametrize("sign", [signal.SIGTERM, signal.SIGINT], ids=["sigterm", "sigint"])
@pytest.mark.system
def test_signal_under_load(cleanup, start_server, sign):
    """A signal under load, during snapshots and with a client that does not read: exit code 0, nothing lost."""
    # In a background job, the server would inherit an ignored SIGINT.
    cleanup.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
    chance = random.Random(SEED)
    # Some shutdowns happen during a snapshot.
    server = start_server({"snapCount": 500, "preAllocSize": 16 << 10, "tickTime": 500, "maxSessionTimeout": SESSION_MS})
    session = Client(server, timeout_ms=SESSION_MS)
    assert session.create("/big", bytes(200_000)).err == OK
    for number in range(ROUNDS):
        writers = [Writer(server, f"r{number}w{writer}") for writer in range(WRITERS)]
        # A client that does not read its responses must not delay the shutdown.
        deaf = Client(server, timeout_ms=SESSION_MS, receive_buffer=64 << 10)
        deaf.send(frame(request(1, Op.GET_DATA, path_watch("/big", False))) * 100)
        assert deaf.socket.sock.recv(1), "the responses have not begun"
        goal = chance.randrange(100, 1500)
        wait_for("the load", lambda: sum(writer.acknowledged for writer in writers) > goal, every=0.001)
        code, seconds = server.stop(sign)
        assert code == 0 and seconds < SECONDS_MAX
        server.check_no_panic()
        deaf.drop()
        server.start()
        for writer in writers:
            writer.check(server)
        session = Client(server, **session.ticket())
    server.check_healthy()


def test_sigterm_when_idle(start_server):
    """SIGTERM waits neither for idle sessions nor for incomplete requests."""
    server = start_server({"maxClientCnxns": 0, "maxSessionTimeout": SESSION_MS})
    clients = [Client(server, timeout_ms=SESSION_MS) for _ in range(50)]
    for client in clients[:25]:
        client.socket.send(b"\0\0")
    code, seconds = server.stop()
    assert code == 0 and seconds < SECONDS_MAX
    server.start()
    Client(server, **clients[0].ticket())  # the session still exists


def test_replayed_transactions_count_toward_the_next_snapshot(new_server):
    """Otherwise a server that restarts often would never write one, and each start would take longer."""
    server = new_server({"snapCount": 100})
    for _ in range(3):
        server.start()
        with Client(server) as client:
            assert all(client.set("/", b"").err == OK for _ in range(40))
        server.stop()
    server.start()
    with Client(server):
        wait_for("a snapshot", lambda: "snapshot written" in server.log())
