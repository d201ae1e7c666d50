"""A lock passes on only when its holder's member has let go, also if the members differ in `syncLimit` or in kind."""

import contextlib

import pytest

from tests.system.ensemble.scenario import others
from tests.system.ensemble.test_operator import KEYS, end, hold, is_locked
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.web import admin_keys

pytestmark = [pytest.mark.system, pytest.mark.namespaces]

EPHEMERAL = 1


@pytest.mark.parametrize(
    ("kind", "is_leader", "limit"),
    [("zoo", False, 60), ("zoo", True, 16), pytest.param("apache", False, 4, marks=[pytest.mark.apache, pytest.mark.full])],
    ids=["follower", "leader", "apache"],
)
def test_a_member_that_is_cut_off_lets_go_first(new_ensemble, kind, is_leader, limit):
    ensemble = new_ensemble([kind, "zoo", "zoo"][:: -1 if is_leader else 1], network="namespaces", config={"syncLimit": 4})
    host = 3 if is_leader else 1
    ensemble[host].keys["syncLimit"] = limit
    ensemble.start([2, 3])
    assert (ensemble.start([1]) == host) == is_leader
    holder = Client(ensemble[host], timeout_ms=2000)
    assert holder.create("/lock", flags=EPHEMERAL).err == OK
    rest = others(ensemble, host)
    ensemble.cut({host}, rest)

    def is_taken():
        holder.ping()
        try:
            with Client(ensemble[rest[0]], connect_seconds=0.5) as other:
                return other.create("/lock").err == OK
        except Gone:
            return False

    ensemble.wait("the lock passes on", is_taken)
    # This raises an error if the connection is still open.
    holder.socket.sock.setblocking(False)
    with contextlib.suppress(ConnectionError):
        while holder.socket.sock.recv(1 << 16):
            pass


@pytest.mark.apache
@pytest.mark.full
def test_no_session_is_ended_on_a_silent_apache_follower(new_ensemble):
    ensemble = new_ensemble(["apache", "zoo", "zoo"], network="namespaces", config={"syncLimit": 4})
    ensemble[1].keys["syncLimit"] = 200
    for identity in 2, 3:
        ensemble[identity].keys |= KEYS | admin_keys() | {"admin.serverAddress": ensemble[identity].host}
    leader = ensemble[ensemble.start([2, 3])]
    ensemble.start([1])
    holder = hold(ensemble[1])
    ensemble.cut({1}, {2, 3})
    assert end(leader, holder).status == 503 and is_locked(Client(leader))
