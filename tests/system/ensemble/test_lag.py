"""A follower receives the leader's packets late, but within syncLimit, so it stays in the ensemble.

It must go on answering its clients, must not keep the session of a dead client alive, and must still answer health checks.
"""

import pytest

from tests.system.lib.client import Client
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

CONFIG = {"tickTime": 500, "syncLimit": 20, "minSessionTimeout": 1000}
LAG_SECONDS = 1.5


@pytest.mark.system
def test_lag(new_ensemble):
    ensemble = new_ensemble(config=CONFIG)
    ensemble[3].keys |= admin_keys()
    ensemble.start([1, 2])
    leader, follower = ensemble[ensemble.leader()], ensemble[3]
    link = ensemble.relay(3, leader.identity)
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
