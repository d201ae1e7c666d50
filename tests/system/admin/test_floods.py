"""One client floods an ensemble. The others are served, `top` finds it, and a limit holds it without ending a session."""

import contextlib
import json
import statistics
import time

import pytest

from tests.system.lib import curator
from tests.system.lib.bench import writes, writing
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, digest_id, path_watch
from tests.system.lib.holders import Host
from tests.system.lib.wait import holds_for
from tests.system.lib.web import admin_address, admin_keys

pytestmark = pytest.mark.full

FLOODS = {
    "one connection": "--connections 1 --outstanding 10000",
    "32 connections": "--connections 32 --outstanding 1000",
    **dict.fromkeys(["large values on one member", "large values"], "--connections 32 --outstanding 2 --data 500000 --keys 32"),
}
KEYS = {
    "DigestAuthenticationProvider.superDigest": digest_id("super:secret"),
    "maxClientCnxns": 0,
    "tickTime": 2000,
    "minSessionTimeout": 4000,
    "maxSessionTimeout": 600_000,
}


@contextlib.contextmanager
def flooding(servers, options):
    """Pipelines writes from 127.0.0.1."""
    with writing(servers, "--root", f"/flood-{time.monotonic_ns()}", *options.split()) as process:
        yield
        assert process.poll() is None, "the flood has ended"


def median_ms(client, seconds):
    times, end = [], time.monotonic() + seconds
    while (begun := time.monotonic()) < end:
        assert client.set("/", b"x").err == OK
        times.append(time.monotonic() - begun)
    return statistics.median(times) * 1000


def write_beside(flood, ensemble, seconds):
    """Another client writes on each member in turn. Returns the highest median of its waits, in ms."""
    members = list(ensemble.members.values())
    writers = [Client(member, source="127.0.0.2", timeout_ms=600_000) for member in members]
    with flooding(members[:1] if "one" in flood else members, FLOODS[flood]):
        return max(median_ms(writer, seconds) for writer in writers)


# Large values would stall the disk for other tests.
@pytest.mark.parametrize("flood", ["32 connections", pytest.param("large values", marks=pytest.mark.quiet)])
def test_a_writer_is_served_beside_a_flood(new_ensemble, flood):
    ensemble = new_ensemble(config=KEYS)
    ensemble.start()
    write_beside(flood, ensemble, 1)


def test_top_finds_one_client_among_a_thousand(start_server):
    server = start_server(KEYS | admin_keys())
    others = [Client(server, source=f"127.0.{1 + number // 200}.{1 + number % 200}", timeout_ms=600_000) for number in range(999)]
    noisy = Client(server, source="127.0.9.9", timeout_ms=600_000)
    assert noisy.create("/app").err == OK
    for turn in range(400):
        for number, client in enumerate(others):
            client.push(Op.EXISTS, path_watch(f"/app/{number}", False))
        if turn >= 100:
            noisy.ask_all(Op.EXISTS, [path_watch("/app/hot", False)] * 250)
        [client.take() for client in others]
        if turn >= 100 and turn % 10 == 0:
            found = json.loads(zoo_server("top", "--json", "--server", admin_address(server)).stdout)
            if (found["clients"][0]["client"], found["details"][0]["path"]) == ("ip:127.0.9.9", "/app/hot"):
                return
    pytest.fail(f"top does not name the client and its path: {found}")


@pytest.mark.curator
@pytest.mark.kazoo
def test_a_limit_holds_and_ends_no_session(start_server, cleanup, tmp_path):
    """The lock holders have the flood's address, so they share its fair share, and then its limit."""
    server = start_server(KEYS | admin_keys())
    hosts = {"latch": cleanup.enter_context(curator.build(tmp_path)()), "lock": cleanup.enter_context(Host())}
    holders = [
        host.hold(recipe, server.address, f"/{recipe}-{is_busy}", 6000, is_busy=is_busy)
        for recipe, host in hosts.items()
        for is_busy in (False, True)
    ]
    [holder.wait_held() for holder in holders]
    other = Client(server, source="127.0.0.2", timeout_ms=600_000)
    with flooding([server], "--connections 32 --outstanding 100"):
        median_ms(other, 7)
        done = zoo_server("limit", "127.0.0.1", "--server", admin_address(server), "--requests", "1000", "--auth", "digest:super:secret")
        assert done.returncode == 0, done
        median_ms(other, 2)
        begun, before = time.monotonic(), writes(server)
        holds_for("all hold their locks", lambda: all(holder.believes() for holder in holders), 20)
        # A slow machine can only lower the count.
        assert 0 < writes(server) - before < 1100 * (time.monotonic() - begun), "the limit holds"
    assert [len(holder.changes) for holder in holders] == [1] * 4 and server.mntr()["zk_stale_sessions_expired"] == "0"


@pytest.mark.kazoo
def test_kazoo_keeps_its_connection_behind_a_backlog(start_server, cleanup):
    from kazoo.client import KazooClient

    server = start_server(KEYS | {"zoo.limit.1": "127.0.0.1 requests=2"})
    client, changes = KazooClient(server.address, timeout=6), []
    client.start()
    cleanup.callback(client.stop)
    # `start` may return before kazoo has announced the first connection.
    client.exists("/")
    client.add_listener(changes.append)
    results = [client.exists_async("/") for _ in range(40)]
    assert all(result.get(timeout=60) for result in results) and not changes
