"""Each read between two pipelined writes needs its own version of the tree. A burst of them must not freeze a server."""

import signal

import pytest

from tests.system.hostile.arena import fill
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, buffer, multi_body, path_watch, set_data_body, string
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

CLIENTS, PAIRS = 800, 60
VALUES = [b"%d" % number for number in range(PAIRS)]
# With a session of 6 s, the Java client gives up its connection after this silence.
SILENCE_SECONDS_MAX = 4


def check_burst(server):
    """The requests pile up while the server is paused. Each read must see exactly the write before it."""
    clients, bursts = [Client(server) for _ in range(CLIENTS)], []
    for number, client in enumerate(clients):
        path = f"/{number}"
        assert client.create(path).err == OK
        pairs = [((Op.SET_DATA, set_data_body(path, value, -1)), (Op.GET_DATA, path_watch(path, False))) for value in VALUES]
        bursts.append(b"".join(client.encode(*request) for pair in pairs for request in pair))
    server.pause()
    for client, burst in zip(clients, bursts, strict=True):
        client.send(burst)
    server.send_signal(signal.SIGCONT)
    for client in clients:
        for value in VALUES:
            assert client.take(SILENCE_SECONDS_MAX).err == OK
            assert client.take(SILENCE_SECONDS_MAX).body.startswith(buffer(value))
        client.drop()


@pytest.mark.parametrize("shards", [1, 8])
def test_a_burst_on_a_standalone_server(start_server, shards):
    check_burst(start_server({"zoo.shards": shards, "maxClientCnxns": 0, "forceSync": "no"}))


@pytest.mark.parametrize("shards", [1, 8])
def test_no_kind_of_read_holds_up_the_writes_behind_it(new_ensemble, shards):
    """Otherwise each write would need a round trip of its own. Here, the leader has all of them before it commits one."""
    ensemble = new_ensemble(config={"zoo.shards": shards, "tickTime": 2000, "zoo.failover": 0, "maxSessionTimeout": 60_000})
    leader = ensemble[ensemble.start()]
    followers, client = [member for member in ensemble.members.values() if member is not leader], Client(leader)
    fill(client, "/list", 1200)
    reads = [
        (Op.GET_DATA, path_watch("/list", False)),
        (Op.GET_CHILDREN, path_watch("/list", False)),
        (Op.MULTI_READ, multi_body([(Op.GET_DATA, path_watch("/list", False))] * 3)),
        (Op.GET_EPHEMERALS, string("/")),
        (Op.GET_ALL_CHILDREN_NUMBER, string("/list")),
    ] * 4
    assert client.set("/list", bytes(70_000)).err == OK and client.create("/value").err == OK
    expected = [client.ask(*read).body for read in reads]
    for follower in followers:
        follower.pause()
    client.send(b"".join(client.encode(Op.SET_DATA, set_data_body("/value", b"", -1)) + client.encode(*read) for read in reads))
    wait_for("all writes have started", lambda: int(leader.mntr()["zk_outstanding_requests"]) == 2 * len(reads))
    for follower in followers:
        follower.send_signal(signal.SIGCONT)
    for body in expected:
        assert client.take().err == OK and client.take().body == body


@pytest.mark.full
@pytest.mark.parametrize("shards", [1, 8])
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_a_burst_causes_no_election(new_ensemble, is_leader, shards):
    ensemble = new_ensemble(config={"zoo.shards": shards, "maxSessionTimeout": 60_000, "forceSync": "no"})
    leader, term = ensemble.start(), ensemble.term()
    check_burst(ensemble[leader if is_leader else leader % 3 + 1])
    assert ensemble.term() == term
