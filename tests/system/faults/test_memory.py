"""Under a memory limit, writes that add data are rejected before memory runs out. Everything else keeps working."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.system.faults.helpers import GIB, MIB, ONLY_PIDS
from tests.system.lib.client import OK, SESSION_MS, SYSTEM_ERROR, Client, Gone
from tests.system.lib.frames import OPEN, Op, create_body, i32, path_watch, set_watches_body
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

CONFIG = {"tickTime": 200, "maxSessionTimeout": SESSION_MS, "preAllocSize": 16 << 10}


def fill_memory(client):
    """Creates znodes until the server rejects one. Returns their number."""
    for number in range(3000):
        err = client.create(f"/n{number}", bytes(500_000)).err
        if err != OK:
            assert err == SYSTEM_ERROR
            return number
    raise AssertionError("1.5 GB were accepted in spite of the limit")


def refuses_and_resumes(server):
    client = Client(server)
    count = fill_memory(client)
    assert client.create("/more", b"").err == client.set("/n0", bytes(500_001)).err == SYSTEM_ERROR
    wait_for("the remedy is logged", lambda: "delete znodes, or raise the memory limit or zoo.memory.quota" in server.log())
    assert client.set("/n0", bytes(500_000)).err == OK
    assert len(client.get("/n1").data) == 500_000
    with Client(server) as other:
        assert other.exists("/n1")
    assert client.delete("/n0") == client.create("/again", b"").err == OK, "a cleanup helps at once"
    server.check_healthy()
    return count


@pytest.mark.cgroups
@pytest.mark.full
def test_memory_of_a_control_group(start_server, cgroup):
    """Near the limit of a parent control group, creates are rejected and deletes work. Then creates resume."""
    assert refuses_and_resumes(start_server(CONFIG, launch=cgroup(256 * MIB))) > 200


@pytest.mark.fallback
def test_configured_limit(start_server):
    """The same with the smallest `zoo.memory`."""
    server = start_server(CONFIG | {"zoo.memory": "128m"})
    assert "os.memory.max=128MB" in server.four_letters("envi")
    assert refuses_and_resumes(server) == 64 * MIB // 500_000 + 1


def test_the_largest_requests_fit_beside_a_full_tree(start_server, new_server):
    """The harness checks the peak."""
    size = 11_700_000
    code, said = new_server(CONFIG | {"zoo.memory": "128m", "jute.maxbuffer": 2 * size}).fails_to_start()
    assert code == 2 and "jute.maxbuffer" in said and "use at most 11744051" in said, said
    server = start_server(CONFIG | {"zoo.memory": "128m", "jute.maxbuffer": size + 1000})
    clients = [Client(server) for _ in range(12)]
    assert clients[0].create("/large", bytes(size)).err == OK
    fill_memory(clients[0])
    with ThreadPoolExecutor(len(clients)) as pool:
        assert set(pool.map(lambda client: client.set("/large", bytes(size)).err, clients)) == {OK}


def test_a_quota_that_is_too_high_exhausts_no_memory(start_server):
    server = start_server(CONFIG | {"zoo.memory": "256m", "zoo.memory.quota": "1g"})
    assert 150 * MIB < fill_memory(Client(server)) * 500_000 < 0.9 * 256 * MIB
    wait_for("the refusal is logged", lambda: "memory is nearly full" in server.log())
    assert "zoo.memory.quota cannot be reached" in server.log()


def test_distinct_acls_count_towards_the_quota(start_server):
    client = Client(start_server(CONFIG | {"zoo.memory.quota": "1m"}))

    def create(path, user):
        return client.create(path, acls=[(31, "digest", f"{user}:" + "x" * 400_000)]).err

    assert [create(f"/{number}", user) for number, user in enumerate("aaabcd")] == [OK] * 5 + [SYSTEM_ERROR]
    assert client.delete("/4") == create("/5", "d") == OK


def test_data_above_the_quota_loads_replicates_and_can_be_deleted(new_ensemble):
    ensemble = new_ensemble(config={"zoo.memory.quota": "4m"})
    with Client(ensemble[ensemble.start([1, 2])]) as client:
        assert fill_memory(client) == 9
    ensemble.shut_down(1, 2)
    for member in ensemble.members.values():
        member.keys["zoo.memory.quota"] = "1m"
    ensemble.start()
    wait_for("the start warns", lambda: "the loaded tree fills its memory quota" in ensemble[1].log())
    client = Client(ensemble[3])
    for number in range(7):
        assert client.create("/more").err == SYSTEM_ERROR and client.delete(f"/n{number}") == OK
    assert client.create("/more").err == OK and client.get("/n8").data == bytes(500_000)


@pytest.mark.cgroups
def test_the_key_cannot_raise_the_limit(cgroup, start_server):
    server = start_server(CONFIG | {"zoo.memory": "512m"}, launch=cgroup(256 * MIB))
    assert "os.memory.max=256MB" in server.four_letters("envi")


@pytest.mark.parametrize("value, advice", [("127m", "at least 128m"), ("0", "at least 128m"), ("512", "with k, m or g")])
def test_a_wrong_limit_changes_no_file(start_server, value, advice):
    def files():
        return {path: path.stat().st_mtime_ns for path in Path(server.data_folder).rglob("*")}

    server = start_server(CONFIG)
    server.stop()
    before, server.keys["zoo.memory"] = files(), value
    code, said = server.fails_to_start()
    assert code == 2 and "zoo.memory" in said and advice in said, said
    assert before and files() == before


@pytest.mark.parametrize("environment", [{"JVMFLAGS": "-Xms1g -Xmx2g"}, {"ZK_SERVER_HEAP": "2000"}, {"KAFKA_HEAP_OPTS": "-Xmx2g"}])
def test_a_limit_for_java_names_the_key(start_server, environment):
    for keys in {}, {"zoo.memory": "512m"}:
        server = start_server(CONFIG | keys, environment=environment)
        server.stop()
        assert ("set zoo.memory" in server.log()) == (not keys)


@pytest.mark.cgroups
@pytest.mark.mounts
def test_memory_limit_with_hidden_proc(start_server, cgroup):
    """Without /proc/meminfo, creates are rejected before the kernel kills the server."""
    assert refuses_and_resumes(start_server(CONFIG, launch=cgroup(256 * MIB) + ONLY_PIDS)) > 200


def test_watches_without_end(start_server):
    """1 GiB, and a client that sets a million watches on paths of 1 KB: its connection is closed, others keep their watches."""
    server = start_server(CONFIG | {"zoo.memory": "1024m"})
    modest, greedy = Client(server), Client(server)
    modest.ask(Op.EXISTS, path_watch("/", True))
    body = set_watches_body(0, exist=[f"/####-{n:0990}" for n in range(1000)])
    with contextlib.suppress(Gone):
        for number in range(1000):
            greedy.ask(Op.SET_WATCHES, body.replace(b"####", b"%04d" % number))
    wait_for("the server logs why it has closed the connection", lambda: "watches use too much memory" in server.log())
    assert server.log().count("watches use too much memory") == 1
    assert modest.exists("/")
    server.check_healthy()


def test_requests_that_never_end(start_server):
    """1 GiB, and 700 clients that send all but the end of a 1 MB request: some are closed, reads go on, and the memory comes back."""
    server = start_server(CONFIG | {"maxClientCnxns": 0, "zoo.memory": "1024m"})
    modest, greedy = Client(server), [Client(server) for _ in range(700)]
    incomplete = i32(1_048_000) + bytes(1_047_000)
    for client in greedy:
        client.socket.send(incomplete)
    wait_for("connections are closed", lambda: server.mntr()["zk_connections_shed_count"] != "0")
    assert modest.exists("/")
    for client in greedy:
        client.drop()
    # The buffers can fragment the heap so much that the server refuses new data until they are freed.
    wait_for("the connections are gone", lambda: server.connections() == 1)
    wait_for("writes are accepted", lambda: modest.create("/later").err == OK)
    server.check_healthy()


@pytest.mark.cgroups
@pytest.mark.full
@pytest.mark.fallback
def test_answers_that_nobody_takes(start_server, cgroup):
    """1 GiB, and 40 clients that list 100,000 children and do not read: the server survives and serves others."""
    server = start_server(CONFIG, launch=cgroup(GIB))
    with Client(server) as writer:
        assert writer.create("/parent", b"").err == OK
        creates = [create_body(f"/parent/{'c' * 100}{number}", b"", OPEN, 0) for number in range(100_000)]
        assert {response.err for response in writer.ask_all(Op.CREATE, creates, window=1000)} == {OK}
    idle = []
    for _ in range(40):
        client = Client(server, receive_buffer=64 << 10)
        for _ in range(50):
            client.push(Op.GET_CHILDREN, path_watch("/parent", False))
        idle.append(client)
    for _ in range(20):
        with Client(server) as other:
            assert other.exists("/parent")
    server.check_healthy()
    print(f"memory: 40 clients that do not read their answers: {server.memory('VmHWM'):.0f} MB of 1 GiB")
    for client in idle:
        client.drop()
