"""Honest clients that need much of a small server. They may have to wait, but get no error and keep their connections."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.faults.helpers import MIB, limit
from tests.system.hostile.arena import fill
from tests.system.lib.client import NO_NODE, OK, Client
from tests.system.lib.frames import Op, multi_body, path_watch, set_data_body
from tests.system.lib.wait import wait_for

SESSION_MS = 600_000
CONFIG = {"tickTime": 2000, "maxClientCnxns": 0, "maxSessionTimeout": SESSION_MS, "forceSync": "no"}
LARGE = 900_000
# Loopback's buffers would otherwise hold most responses.
RECEIVE_BUFFER = 64 << 10
GET = Op.GET_DATA, path_watch("/value", False)


@pytest.fixture(params=[1, 8], ids=lambda shards: f"{shards} shards")
def server(request, start_server):
    server = start_server(CONFIG | {"zoo.shards": request.param}, launch=limit("DATA", 512 * MIB))
    with Client(server) as client:
        assert client.create("/value", bytes(LARGE)).err == OK
    return server


def herd(server, count, requests=()):
    """Returns clients that have sent these requests, and read nothing yet."""
    clients = [Client(server, timeout_ms=SESSION_MS, answer_seconds=120, receive_buffer=RECEIVE_BUFFER) for _ in range(count)]
    for client in clients:
        client.send(b"".join(client.encode(*request) for request in requests))
    return clients


def read_all(client):
    """Returns the length of the longest response."""
    longest = 0
    while client.waiting:
        _, err, body = client.take()
        assert err == OK
        longest = max(longest, len(body))
    return longest


def ask_together(server, count, requests):
    """Each client sends the requests, and reads at once. Starting the threads can take seconds, so that comes first."""
    ready = threading.Barrier(count)

    def ask(client):
        frames = b"".join(client.encode(*request) for request in requests)
        ready.wait()
        client.send(frames)
        return read_all(client)

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(ask, herd(server, count)))


def assert_nothing_refused(server):
    metrics = server.mntr()
    assert (metrics["zk_connections_shed_count"], metrics["zk_requests_refused_count"]) == ("0", "0")


@pytest.mark.system
def test_a_herd_reads_large_values_one_client_after_another(server):
    assert min(map(read_all, herd(server, 80, [GET] * 6))) > LARGE
    assert_nothing_refused(server)


@pytest.mark.full
@pytest.mark.quiet
@pytest.mark.parametrize(
    "clients, requests, longest",
    [
        (300, [GET] * 6, LARGE),
        (24, [(Op.GET_CHILDREN, path_watch("/list", False))], 20_000_000),
        (24, [(Op.MULTI_READ, multi_body([GET] * 25))], 25 * LARGE),
        (100, [(Op.SET_DATA, set_data_body("/list", bytes(50_000), -1)), *[(Op.GET_DATA, path_watch("/list", False))] * 200], 50_000),
    ],
    ids=["values", "lists", "multiRead", "after a write"],
)
def test_a_herd_reads_more_than_the_memory(server, clients, requests, longest):
    fill(Client(server), "/list", 40_000, name="{:0500}")
    assert min(ask_together(server, clients, requests)) > longest
    assert_nothing_refused(server)


@pytest.mark.full
@pytest.mark.quiet
def test_a_herd_writes_large_values(server):
    ask_together(server, 300, [(Op.SET_DATA, set_data_body("/value", bytes(LARGE), -1))])
    assert_nothing_refused(server)


@pytest.mark.full
def test_clients_that_do_not_read_make_way(server):
    stalled = herd(server, 400, [GET] * 10)
    [reader] = herd(server, 1)
    wait_for("some are closed", lambda: reader.ask(*GET).err == OK and "client has stopped reading" in server.log())
    assert {response.err for response in reader.ask_all(GET[0], [GET[1]] * 10)} == {OK}
    assert 0 < int(server.mntr()["zk_connections_shed_count"]) < len(stalled)


@pytest.mark.system
def test_watches_on_many_long_paths(server):
    client, paths = Client(server), [f"/{number:05000}" for number in range(3000)]
    assert {response.err for response in client.ask_all(Op.EXISTS, [path_watch(path, True) for path in paths])} == {NO_NODE}
    assert client.create(paths[-1]).err == OK and [event.path for event in client.events] == paths[-1:]


@pytest.mark.full
@pytest.mark.quiet
@pytest.mark.parametrize("shards", [1, 8])
def test_a_herd_writes_more_than_the_memory_through_a_follower(new_ensemble, shards):
    """The history of recent writes has kept 500 values of any size, and that has ended the follower."""
    ensemble = new_ensemble(config=CONFIG | {"zoo.shards": shards})
    for member in ensemble.members.values():
        member.launch = limit("DATA", 512 * MIB)
    leader = ensemble.start()
    follower = next(ensemble[identity] for identity in ensemble.ids if identity != leader)
    ask_together(follower, 300, [(Op.SET_DATA, set_data_body("/", bytes(LARGE), -1))] * 2)
    assert_nothing_refused(follower)
    assert ensemble.wait_settled() == leader
