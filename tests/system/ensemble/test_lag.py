"""A follower receives the leader's packets late, but within syncLimit, so it stays in the ensemble.

It must go on answering its clients, must not keep the session of a dead client alive, and must still answer health checks.
"""

import contextlib
import queue
import socket
import threading
import time

import pytest

from tests.system.lib.client import Client
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

CONFIG = {"tickTime": 500, "syncLimit": 20, "minSessionTimeout": 1000}
LAG_SECONDS = 1.5


def in_background(work, *arguments):
    def run():
        with contextlib.suppress(OSError):
            work(*arguments)

    threading.Thread(target=run, daemon=True).start()


class SlowLink:
    """A TCP proxy that delays the target's bytes by `lag` seconds."""

    def __init__(self, target):
        self.listener, self.target, self.lag = socket.create_server(("127.0.0.1", 0)), target, 0
        self.port = self.listener.getsockname()[1]
        in_background(self.accept)

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self):
        while True:
            near, far = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.target))
            for source, sink in ((near, far), (far, near)):
                backlog = queue.Queue()
                in_background(self.receive, source, backlog, source is far)
                in_background(self.deliver, backlog, sink)

    def receive(self, source, backlog, is_delayed):
        while data := source.recv(1 << 16):
            backlog.put((time.monotonic() + self.lag * is_delayed, data))

    @staticmethod
    def deliver(backlog, sink):
        while True:
            due, data = backlog.get()
            time.sleep(max(0, due - time.monotonic()))  # the simulated delay
            sink.sendall(data)


@pytest.mark.system
def test_lag(new_ensemble, cleanup):
    ensemble = new_ensemble(config=CONFIG)
    ensemble[3].keys |= admin_keys()
    ensemble.start([1, 2])
    leader, follower = ensemble[ensemble.leader()], ensemble[3]
    link = SlowLink(ensemble.network.ports[leader.identity][1])
    cleanup.callback(link.close)
    follower.extra_lines = [line.replace(f":{link.target}:", f":{link.port}:") for line in follower.extra_lines]
    ensemble.start([3])
    watcher = Client(leader)
    reader = Client(follower)
    holder = Client(follower, timeout_ms=3000)
    holder.create("/lock", flags=1)
    known, link.lag = follower.log_length(), LAG_SECONDS
    wait_for("the follower reports its lag", lambda: fetch(follower, "/health/ready").json()["state"] == "lease_overdue")
    holder.ping()
    holder.socket.close()
    assert reader.exists("/")
    assert "Mode: follower" in follower.four_letters("srvr")
    ensemble.wait("the expiry of the dead client's session", lambda: reader.exists("/") and not watcher.exists("/lock"))
    link.lag = 0
    assert not Client(follower).exists("/lock")
    assert "stopped following" not in follower.log(known)


def test_a_follower_that_has_synchronized_shows_no_lag(new_ensemble):
    """It acknowledges nothing until the next write."""
    ensemble = new_ensemble()
    for member in ensemble.members.values():
        member.keys |= admin_keys()
    leader = ensemble.start()
    follower = min(set(ensemble.ids) - {leader})
    Client(ensemble[leader]).create("/a")
    ensemble.kill(follower)
    ensemble.start([follower])
    lags = lambda: [each["lag"] for each in fetch(ensemble[leader], "/console/api/member").json()["learners"]]
    # The end of the session is another write, which would hide a wrong lag.
    wait_for("no lag", lambda: lags() == [0, 0], 15)
