"""The removal of container and TTL znodes."""

import time

import pytest

from tests.system.lib.client import OK, SESSION_MS, Client
from tests.system.lib.frames import OPEN, Op, create_body, create_ttl_body, multi_body, path_version
from tests.system.lib.wait import wait_for

CONTAINER, WITH_TTL = 4, 5


@pytest.mark.parametrize("interval_ms", [1, 10])
def test_a_short_check_interval_does_not_slow_the_removal(start_server, interval_ms):
    """Test suites set such intervals. One removal for each usual tick would take over two minutes."""
    client = Client(start_server({"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": interval_ms}))
    creates = [create_ttl_body(f"/{number}", b"", OPEN, WITH_TTL, 10) for number in range(250)]
    assert {response.err for response in client.ask_all(Op.CREATE_TTL, creates)} == {OK}
    wait_for("all are removed", lambda: client.children("/") == ["zookeeper"])


def empty_containers(client, names):
    operations = [
        operation
        for name in names
        for operation in (
            (Op.CREATE_CONTAINER, create_body(f"/{name}", b"", OPEN, CONTAINER)),
            (Op.CREATE, create_body(f"/{name}/lock", b"", OPEN, 0)),
            (Op.DELETE, path_version(f"/{name}/lock", -1)),
        )
    ]
    multis = [multi_body(operations[start : start + 3000]) for start in range(0, len(operations), 3000)]
    assert {response.err for response in client.ask_all(Op.MULTI, multis, 4)} == {OK}


def test_a_due_container_does_not_wait_for_later_ones(start_server):
    """Each check may remove one container, and the search takes many slices."""
    client = Client(start_server({"znode.container.checkIntervalMs": 500, "znode.container.maxPerMinute": 120}))
    empty_containers(client, ["z-first", "z-second", "z-third"])
    empty_containers(client, [f"later-{number}" for number in range(20_000)])
    wait_for("the first ones are removed", lambda: not any(client.exists(f"/z-{name}") for name in ("first", "second", "third")))
    assert len(client.children("/")) > 19_990


@pytest.mark.full
@pytest.mark.quiet
def test_a_million_empty_containers_do_not_stop_the_server(start_server):
    """It counts the server's CPU time while one read waits, which a busy machine does not change."""
    server = start_server({"maxSessionTimeout": SESSION_MS})
    with Client(server) as client:
        empty_containers(client, range(1_000_000))
    server.stop()
    server.keys["znode.container.checkIntervalMs"] = 10_000
    server.start()
    client, waits = Client(server), []
    left = client.exists("/")["numChildren"]

    def has_checked_twice():
        begun, used = time.monotonic(), server.cpu_seconds()
        children = client.exists("/")["numChildren"]
        waits.append((time.monotonic() - begun, server.cpu_seconds() - used))
        return children < left - 3000

    wait_for("two checks", has_checked_twice, 300, every=0.005)
    print(f"the longest read took {max(waits)[0] * 1000:.0f} ms")
    assert max(used for _, used in waits) < 0.3
