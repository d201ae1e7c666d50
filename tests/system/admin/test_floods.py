"""One client floods an ensemble. The others hardly notice, `top` finds it, and a limit holds it without ending a session."""

import contextlib
import json
import statistics
import subprocess
import time

import pytest

from tests.system.lib import curator
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, digest_id, path_watch
from tests.system.lib.holders import Host
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import holds_for, wait_for
from tests.system.lib.web import admin_address, admin_keys

pytestmark = [pytest.mark.full, pytest.mark.quiet]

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


def writes(server):
    return int(server.mntr().get("zk_op_setData_latency_cnt", 0))


@contextlib.contextmanager
def flooding(servers, options):
    """Pipelines writes from 127.0.0.1."""
    before, hosts = writes(servers[0]), ",".join(server.address for server in servers)
    process = spawn_child(
        [
            zoo_binary(),
            "bench",
            "set",
            "--hosts",
            hosts,
            "--duration",
            "3600s",
            "--quiet",
            "--root",
            f"/flood-{time.monotonic_ns()}",
            *options.split(),
        ],
        stdout=subprocess.DEVNULL,
    )
    try:
        wait_for("the flood", lambda: writes(servers[0]) > before + 100, every=0.2)
        yield
        assert process.poll() is None, "the flood has ended"
    finally:
        process.kill()
        process.wait()


def median_ms(client, seconds):
    times, end = [], time.monotonic() + seconds
    while (begun := time.monotonic()) < end:
        assert client.set("/", b"x").err == OK
        times.append(time.monotonic() - begun)
    return statistics.median(times) * 1000


@pytest.mark.parametrize("flood", FLOODS)
def test_a_writer_beside_a_flood(new_ensemble, flood):
    found = {}
    for name, keys in [("share", {}), ("no share", {"zoo.fairShare": 0})]:
        ensemble = new_ensemble(config=KEYS | keys)
        ensemble.start()
        members = list(ensemble.members.values())
        writers = [Client(member, source="127.0.0.2", timeout_ms=600_000) for member in members]
        with flooding(members[:1] if "one" in flood else members, FLOODS[flood]):
            found[name] = [round(median_ms(writer, 4), 1) for writer in writers]
        ensemble.kill(*ensemble.ids)
    print(f"\nFIGURE {flood}: median ms on each member {found}")
    assert max(found["share"]) < max(found["no share"]) / 2, found


def test_top_finds_one_client_among_a_thousand(start_server):
    server = start_server(KEYS | admin_keys())
    others = [Client(server, source=f"127.0.{1 + number // 200}.{1 + number % 200}", timeout_ms=600_000) for number in range(999)]
    noisy, begun = Client(server, source="127.0.9.9"), None
    assert noisy.create("/app").err == OK
    for turn in range(10_000):
        for number, client in enumerate(others):
            client.push(Op.EXISTS, path_watch(f"/app/{number}", False))
        if turn >= 100:
            begun = begun or time.monotonic()
            noisy.ask_all(Op.EXISTS, [path_watch("/app/hot", False)] * 250)
        [client.take() for client in others]
        if begun and turn % 10 == 0:
            found = json.loads(zoo_server("top", "--json", admin_address(server)).stdout)
            if (found["clients"][0]["client"], found["details"][0]["path"]) == ("ip:127.0.9.9", "/app/hot"):
                break
    print(f"\nFIGURE top names the client and its path after {time.monotonic() - begun:.1f} s")
    assert turn < 400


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
        median_ms(other, 20)
        done = zoo_server("limit", "127.0.0.1", admin_address(server), "--requests", "1000", "--auth", "digest:super:secret")
        assert done.returncode == 0, done
        median_ms(other, 2)
        begun, before = time.monotonic(), writes(server)
        holds_for("all hold their locks", lambda: all(holder.believes() for holder in holders), 120)
        rate = (writes(server) - before) / (time.monotonic() - begun)
    print(f"\nFIGURE limited to 1000: {rate:.0f} writes/s")
    assert (
        900 < rate < 1100 and [len(holder.changes) for holder in holders] == [1] * 4 and server.mntr()["zk_stale_sessions_expired"] == "0"
    )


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
