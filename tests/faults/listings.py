"""Under a memory limit, every listing is sent completely or refused, and the server keeps serving."""

import contextlib
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from tests.lib.web import admin_keys, fetch
from tests.faults.common import SYSTEM_ERROR, WAIT_SECONDS_MAX, Client, case, new_server, path_watch, wait_for
from tests.lib.frames import Op, set_watches_body, string
from tests.lib.servers import four_letters

LIMIT = str(1 << 30)
EPHEMERAL = 1
REFUSED = b"would not fit in memory"


@contextlib.contextmanager
def limited_server(keys=None):
    config = admin_keys() | {"maxClientCnxns": 0, "zoo.shards": 2, "preAllocSize": 16 << 10, "maxSessionTimeout": 600_000}
    with new_server(config | (keys or {}), launch=["--limit", "AS", LIMIT, LIMIT]) as server:
        server.start()
        yield server
        server.check_healthy()


def with_long_ephemerals(server, megabytes):
    owner = Client(server, timeout=600_000)
    for number in range(2 * megabytes):
        assert owner.create(f"/{number:04}" + "x" * 500_000, flags=EPHEMERAL) == 0
    return owner


def word(server, name):
    return four_letters(server.host, server.port, name.encode(), WAIT_SECONDS_MAX)


@case
def listings_of_too_many_ephemerals():
    """Paths fill a third of 1 GiB: `dump`, getChildren and getEphemerals are refused, and the console shows a page."""
    with limited_server() as server:
        owner = with_long_ephemerals(server, 320)
        assert REFUSED in word(server, "dump")
        assert fetch(server, "/commands/dump").status == 503
        for op, body in ((Op.GET_CHILDREN, path_watch("/", True)), (Op.GET_CHILDREN2, path_watch("/", False)), (Op.GET_EPHEMERALS, string("/"))):
            assert owner.ask(op, body)[1] == SYSTEM_ERROR, op
        assert b"zk_watch_count\t0\n" in word(server, "mntr"), "a refused request has set a watch"
        assert owner.ask(Op.GET_EPHEMERALS, string("/000"))[2].i32() == 10
        for path in ("children?path=/", f"session?id={owner.session:#x}", "sessions"):
            assert fetch(server, f"/console/api/{path}", headers={"X-Zoo-Console": "1"}).json()["rows"], path
        assert b"sid=" in word(server, "cons")


@case
def listings_of_too_many_watches():
    """1 MB of watches would make lists of 400 MB: all at once are refused on both ports, and the totals still work."""
    with limited_server() as server:
        watchers = [Client(server, timeout=600_000) for _ in range(400)]
        body = set_watches_body(0, exist=[f"/{number:0990}" for number in range(1000)])
        for watcher in watchers:
            assert watcher.ask(Op.SET_WATCHES, body)[1] == 0
        with ThreadPoolExecutor(12) as pool:
            words = pool.map(lambda name: word(server, name), ["wchc", "wchp"] * 5)
            commands = pool.map(lambda name: fetch(server, f"/commands/{name}").body, ["wchc", "wchp"])
            assert all(REFUSED in text for text in [*words, *commands])
        assert word(server, "wchs") == b"400 connections watching 1000 paths\nTotal watches:400000\n"
        assert fetch(server, "/commands/wchs").json()["num_total_watches"] == 400_000
        assert fetch(server, "/console/api/watches").json()["total"] == 1000


@case
def listings_that_nobody_reads():
    """200 clients do not read a `dump` of 20 MB: later ones are refused until those are gone. A slow reader gets all."""
    with limited_server({"nio.sessionlessCnxnTimeout": 5000}) as server, contextlib.ExitStack() as stack:
        owner = with_long_ephemerals(server, 20)

        def ask():
            sock = stack.enter_context(socket.create_connection((server.host, server.port), WAIT_SECONDS_MAX))
            sock.sendall(b"dump")
            return sock
        beginnings = []
        for _ in range(20):
            beginnings += [sock.recv(100, socket.MSG_PEEK) for sock in [ask() for _ in range(10)]]
            assert owner.exists("/") and b"Clients:" in word(server, "stat")
        assert {REFUSED in beginning for beginning in beginnings} == {False, True}, set(beginnings)
        wait_for("the silent readers are closed", lambda: server.connections() == 1)
        wait_for("there is room again", lambda: fetch(server, "/commands/dump").status == 200)

        slow = wait_for("a dump begins", lambda: REFUSED not in (sock := ask()).recv(100, socket.MSG_PEEK) and sock)
        time.sleep(1)  # the stimulus: this reader pauses for longer than other closing connections may
        text = slow.makefile("rb").read()
        assert text.count(b"x" * 500_000) == 40 and b"Connections dump:" in text, len(text)
