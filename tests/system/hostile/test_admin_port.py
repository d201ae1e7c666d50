"""Attacks on the admin port. Clients of ZooKeeper notice nothing, memory stays bounded, and health probes get a response."""

import contextlib
import os
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.hostile.arena import Standalone, client_hello, fill, stay, tls
from tests.system.lib.client import Client
from tests.system.lib.frames import Op, set_watches_body
from tests.system.lib.tls import PASSWORD, store
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_keys, fetch

pytestmark = pytest.mark.system

# Kubernetes' default timeout.
PROBE_DELAY_MAX = 1.0
# The server's limits (src/tools/http).
CONNECTIONS_MAX, REQUESTS_MAX = 128, 1000
EPHEMERAL = 1
PATHS = ("/health/live", "/health/ready", "/metrics", "/commands/monitor", "/commands/stats", "/console/api/overview", "/")


class AdminPort(Standalone):
    """The server's admin port accepts HTTP and HTTPS."""

    def keys(self):
        return admin_keys() | {
            "admin.portUnification": "true",
            "ssl.quorum.keyStore.location": store("server_keytool.jks"),
            "ssl.quorum.keyStore.password": PASSWORD,
        }

    @property
    def address(self):
        return self.server.host, self.server.keys["admin.serverPort"]

    @contextlib.contextmanager
    def flood(self, requests):
        """One connection for each of `requests`. It sends as much as fits into the socket, and reads nothing."""
        with contextlib.ExitStack() as stack:
            sockets = []
            for request in requests:
                sock = stack.enter_context(socket.socket())
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                sock.settimeout(WAIT_SECONDS_MAX)
                sock.connect(self.address)
                sock.setblocking(False)
                send(sock, request)
                sockets.append(sock)
            yield sockets

    def exchange(self, request):
        """Sends `request`, and returns all that the server sends until it closes the connection."""
        response = b""
        with socket.create_connection(self.address, WAIT_SECONDS_MAX) as sock, contextlib.suppress(ConnectionError):
            with contextlib.suppress(OSError):  # the server may respond and close before the end of the request
                sock.sendall(request)
                sock.shutdown(socket.SHUT_WR)
            while chunk := sock.recv(65536):
                response += chunk
        return response

    def probe(self):
        """Both probes succeed. Returns the longer time, without the time in which the HTTP thread had no core."""
        times = []
        for path in PATHS[:2]:
            begin = time.monotonic() - self.http_thread_waited()
            assert fetch(self.server, path).status == 200, f"{path} failed"
            times.append(time.monotonic() - self.http_thread_waited() - begin)
        return max(times)

    def http_thread_waited(self):
        for thread in os.listdir(tasks := f"/proc/{self.server.pid}/task"):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{tasks}/{thread}/comm") as name:
                if name.read() == "zoo-http\n":
                    with open(f"{tasks}/{thread}/schedstat") as file:
                        return int(file.read().split()[1]) / 1e9
        return 0.0

    def check_flood(self, requests, meanwhile=lambda sockets: stay(), sent_mb=0.0):
        """While the flood lasts, clients and probes are not delayed, and memory is bounded. The test must be `quiet`: if
        the HTTP thread gets no core, the port's backlog overflows, and TCP delays a probe by a second."""

        def strike():
            with self.flood(requests) as sockets:
                first = self.probe()
                meanwhile(sockets)
                took = max(first, self.probe())
            print(f"the slowest probe: {took * 1000:.0f} ms")
            assert took <= PROBE_DELAY_MAX

        self.check_memory(lambda: self.check_latency(strike), sent_mb)


@pytest.fixture
def arena(data_in_memory, cleanup):
    return AdminPort(cleanup)


def send(sock, data):
    with contextlib.suppress(OSError):  # the server has closed the connection, or does not read
        sock.send(data)


def get(path, method="GET"):
    return f"{method} {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode()


def code_of(response):
    return int(response[9:12]) if response else None


@pytest.mark.quiet
def test_http_slow_requests(arena):
    """2,000 connections send nothing, or trickle a header, a body or a TLS handshake: the server keeps only a few open."""
    beginnings = [
        b"",
        b"GET /metrics HTTP/1.1\r\nX: " + b"x" * 30_000,
        client_hello()[:100],
        b"POST /console/api/overview HTTP/1.1\r\nContent-Length: 1000000000\r\n\r\n",
    ]
    before = len(os.listdir(f"/proc/{arena.server.pid}/fd"))

    def trickle(sockets):
        for sock in sockets[-CONNECTIONS_MAX:] * 20:
            send(sock, b"x")
        # The log may have opened a few files.
        wait_for("connections are closed", lambda: len(os.listdir(f"/proc/{arena.server.pid}/fd")) <= before + CONNECTIONS_MAX + 8)

    arena.check_flood(beginnings * 500, trickle)


@pytest.mark.full
@pytest.mark.quiet
def test_http_handshakes(arena):
    """300 TLS handshakes begin at once and are never finished: HTTPS still works."""

    def https(_):
        assert fetch(arena.server, PATHS[0], tls=tls()).status == 200

    arena.check_flood([client_hello()] * 300, https)


def test_http_malformed_requests(arena):
    """Huge headers, wrong methods, contradictory lengths and path tricks get an error, and never a file."""
    head = b"GET /health/live HTTP/1.1\r\n"
    malformed = [
        head + b"X: " + b"x" * 5_000_000 + b"\r\n\r\n",
        head + b"X: x\r\n" * 2000 + b"\r\n",
        get("/" + "x" * 100_000),
        head + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nxx",
        head + b"Content-Length: -1\r\n\r\n",
        head + b"Transfer-Encoding: x\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"\xff" * 1000,
        bytes(1000),
        get("/\0"),
    ]
    methods = [get(path, method) for path in PATHS for method in ("PUT", "DELETE", "PATCH", "TRACE", "CONNECT", "get")]
    tricks = [
        get(path)
        for path in (
            "/../zoo.cfg",
            "//etc/passwd",
            "/%2e%2e/%2e%2e/etc/passwd",
            "/console/../../zoo.cfg",
            "/zoo.cfg",
            "/console/..%2f..%2fzoo.cfg",
            "/health/live/../ready",
            "/health/live%00",
            "/metrics/..",
            "http://example.org/etc/passwd",
            "/health/ready?allow=%ff%00,,",
            "/commandsruok",
        )
    ]

    def strike():
        for request in malformed:
            assert code_of(response := arena.exchange(request)) in (None, 400, 414, 431), f"{request[:60]} got {response[:60]}"
        for request in methods + tricks:
            assert code_of(response := arena.exchange(request)) in (400, 403, 404, 405), f"{request} got {response[:60]}"
        response = arena.exchange(get("/commands/../../zoo.cfg"))
        assert b"Unknown command" in response, f"a path below /commands got {response[:200]}"

    arena.check_memory(lambda: arena.check_latency(strike))


@pytest.mark.full
@pytest.mark.quiet
def test_http_pipelining(arena):
    """Connections pipeline 1,000 requests each for probes, metrics and the console, and read nothing."""
    responses = arena.exchange(get(PATHS[0], "HEAD") * (REQUESTS_MAX + 1)).count(b"HTTP/1.1 200")
    assert responses == REQUESTS_MAX, f"one connection got {responses} responses"
    arena.check_flood([get(PATHS[1]) * 1000] * CONNECTIONS_MAX)
    arena.check_flood([get(path, method) * 1000 for path in PATHS for method in ("GET", "HEAD")] * 20)


@pytest.mark.full
@pytest.mark.quiet
def test_http_listings_that_nobody_reads(arena):
    """With 2,000 sessions, 10,000 ephemerals and 100,000 watches, 120 connections request listings and do not read them."""
    with ThreadPoolExecutor(50) as pool:  # concurrent sessions share their disk syncs
        clients = list(pool.map(Client, [arena.server] * 2000))
    fill(clients[0], "/ephemerals", 10_000, EPHEMERAL)
    fill(clients[0], "/watched", 100, name="{}")  # a listing has no names below a missing znode
    for number, client in enumerate(clients[:100]):
        client.ask(Op.SET_WATCHES, set_watches_body(0, exist=[f"/watched/{number}/{path}" for path in range(1000)]))
    names = ("connections", "stats", "dump", "watches", "watches_by_path", "watch_summary")
    assert fetch(arena.server, "/commands/watch_summary").json()["num_total_watches"] == 100_000, "the watches were not set"

    def scrape(_):
        stay()
        assert fetch(arena.server, "/metrics").status == 200, "/metrics failed"

    # 32 MB of unread responses, and one listing that is being formatted.
    arena.check_flood([get(f"/commands/{name}") * 100 for name in names] * 20, scrape, sent_mb=16)
    for client in clients:
        client.drop()
