"""Each read between two pipelined writes needs its own version of the tree. A burst of them must not freeze a server."""

import signal

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, buffer, path_watch, set_data_body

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


@pytest.mark.full
@pytest.mark.parametrize("shards", [1, 8])
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
def test_a_burst_causes_no_election(new_ensemble, is_leader, shards):
    ensemble = new_ensemble(config={"zoo.shards": shards, "maxSessionTimeout": 60_000, "forceSync": "no"})
    leader, term = ensemble.start(), ensemble.term()
    check_burst(ensemble[leader if is_leader else leader % 3 + 1])
    assert ensemble.term() == term
