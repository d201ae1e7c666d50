"""Under a memory limit, every listing is sent completely or refused, and the server keeps serving."""

import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.lib.client import OK, SYSTEM_ERROR, Client
from tests.system.lib.frames import Op, Reader, multi_body, path_watch, set_watches_body, string
from tests.system.lib.keeper import BAD_ARGUMENTS, flags, list_with
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_keys, fetch

pytestmark = pytest.mark.system

EPHEMERAL = 1
REFUSED = "would not fit in memory"


def limited_server(start_server, keys=None):
    config = admin_keys() | {"maxClientCnxns": 0, "zoo.shards": 2, "preAllocSize": 16 << 10, "maxSessionTimeout": 600_000}
    return start_server(config | {"zoo.memory": "1024m"} | (keys or {}))


def with_long_ephemerals(server, megabytes):
    owner = Client(server, timeout_ms=600_000)
    for number in range(2 * megabytes):
        assert owner.create(f"/{number:04}" + "x" * 500_000, flags=EPHEMERAL).err == OK
    return owner


@pytest.mark.full
def test_listings_of_too_many_ephemerals(start_server):
    """Paths fill a third of 1 GiB: `dump`, getChildren and getEphemerals are refused, and the console shows a page."""
    server = limited_server(start_server)
    # A list of 320 MB still fits when no snapshot holds memory.
    owner = with_long_ephemerals(server, 350)
    assert REFUSED in server.four_letters("dump")
    assert fetch(server, "/commands/dump").status == 503
    for op, body in (
        (Op.GET_CHILDREN, path_watch("/", True)),
        (Op.GET_CHILDREN2, path_watch("/", False)),
        (Op.GET_EPHEMERALS, string("/")),
    ):
        assert owner.ask(op, body).err == SYSTEM_ERROR, op
    assert server.mntr()["zk_watch_count"] == "0", "a refused request has set a watch"
    assert Reader(owner.ask(Op.GET_EPHEMERALS, string("/000")).body).i32() == 10
    for path in ("children?path=/", f"session?id={owner.session:#x}", "sessions"):
        assert fetch(server, f"/console/api/{path}", headers={"X-Zoo-Console": "1"}).json()["rows"], path
    assert "sid=" in server.four_letters("cons")
    server.check_healthy()


@pytest.mark.full
def test_long_reads_do_not_end_a_full_server(start_server):
    """The watches of one multiRead, and long responses beside unread ones, have each taken more than the reserve."""
    server, count = limited_server(start_server), 0
    with Client(server) as client:
        while client.create(f"/{count}", bytes(1_000_000)).err == OK:
            count += 1
    clients = [Client(server, timeout_ms=600_000) for _ in range(6)]
    assert all(map(flags, clients))
    one = multi_body([(Op.EXISTS, path_watch("/" + "?" * 6, True))], end=False)
    watching = b"".join(one.replace(b"??????", b"%06x" % number) for number in range(3_000_000)) + multi_body([])
    assert clients[0].ask(Op.MULTI_READ, watching).err == BAD_ARGUMENTS and server.mntr()["zk_watch_count"] == "0"
    gets = multi_body([(Op.GET_DATA, path_watch("/0", False))] * 65)
    assert len(clients[0].ask(Op.MULTI_READ, gets).body) > 65_000_000
    for client in clients[1:]:
        client.push(Op.MULTI_READ, gets)
        assert select.select([client.socket.sock], [], [], 60)[0], "neither a response nor a close"
    assert clients[0].get("/0").err == OK


def test_long_reads_that_exceed_the_memory(start_server):
    """A response may use less than half of the free memory. Six clients ask for more at once, and each gets an error."""
    server = limited_server(start_server)
    clients = [Client(server, timeout_ms=600_000) for _ in range(6)]
    clients[0].create("/fat")
    for number in range(400):
        assert clients[0].create(f"/fat/{number}", bytes(1_000_000)).err == OK
    assert all(map(flags, clients))
    before = server.memory("VmHWM")
    for client in clients:
        client.push(*list_with("/fat", watch=True))
    assert [client.take().err for client in clients] == [BAD_ARGUMENTS] * 6 and server.memory("VmHWM") - before < 24
    wait_for("the log names the limit", lambda: "the memory for responses" in server.log())
    assert server.mntr()["zk_watch_count"] == "0"
    for number in range(100, 400):
        clients[0].delete(f"/fat/{number}")
    # The data of each list fits, so only building them shows that the whole response does not.
    for client in clients:
        client.push(Op.MULTI_READ, multi_body([list_with("/fat")] * 5))
    assert [client.take().err for client in clients] == [BAD_ARGUMENTS] * 6 and server.memory("VmHWM") - before < 512
    assert len(clients[0].ask(*list_with("/fat")).body) > 100_000_000
    server.check_healthy()


def test_listings_of_too_many_watches(start_server):
    """1 MB of watches would make lists of 400 MB: all at once are refused on both ports, and the totals still work."""
    server = limited_server(start_server)
    watchers = [Client(server, timeout_ms=600_000) for _ in range(400)]
    body = set_watches_body(0, exist=[f"/{number:0990}" for number in range(1000)])
    for watcher in watchers:
        assert watcher.ask(Op.SET_WATCHES, body).err == OK
    with ThreadPoolExecutor(12) as pool:
        words = pool.map(server.four_letters, ["wchc", "wchp"] * 5)
        commands = pool.map(lambda name: fetch(server, f"/commands/{name}").body.decode(), ["wchc", "wchp"])
        assert all(REFUSED in text for text in [*words, *commands])
    assert server.four_letters("wchs") == "400 connections watching 1000 paths\nTotal watches:400000\n"
    assert fetch(server, "/commands/wchs").json()["num_total_watches"] == 400_000
    assert fetch(server, "/console/api/watches").json()["total"] == 1000
    server.check_healthy()


def test_listings_that_nobody_reads(start_server, cleanup):
    """200 clients do not read a `dump` of 20 MB: later ones are refused until those are gone. A slow reader gets all."""
    server = limited_server(start_server, {"nio.sessionlessCnxnTimeout": 5000})
    owner = with_long_ephemerals(server, 20)

    def ask():
        sock = cleanup.enter_context(socket.create_connection((server.host, server.port), WAIT_SECONDS_MAX))
        sock.sendall(b"dump")
        return sock

    beginnings = []
    for _ in range(20):
        beginnings += [sock.recv(100, socket.MSG_PEEK) for sock in [ask() for _ in range(10)]]
        assert owner.exists("/") and "Clients:" in server.four_letters("stat")
    assert {REFUSED.encode() in beginning for beginning in beginnings} == {False, True}, set(beginnings)
    wait_for("the silent readers are closed", lambda: server.connections() == 1)
    wait_for("there is room again", lambda: fetch(server, "/commands/dump").status == 200)

    slow = wait_for("a dump begins", lambda: REFUSED.encode() not in (sock := ask()).recv(100, socket.MSG_PEEK) and sock)
    time.sleep(1)  # the stimulus: this reader pauses for longer than other closing connections may
    text = slow.makefile("rb").read()
    assert text.count(b"x" * 500_000) == 40 and b"Connections dump:" in text, len(text)
    server.check_healthy()
