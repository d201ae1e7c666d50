"""Thousands of sessions that do nothing, or only ping."""

import os
import resource
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.faults.helpers import wait_idle
from tests.system.lib.client import OK, SESSION_MS, Client
from tests.system.lib.frames import CLOSED, SILENT, Op, Reader, Socket, connect_request, frame, request
from tests.system.lib.wait import WAIT_SECONDS_MAX

pytestmark = pytest.mark.system

SESSIONS = 5000
GROWTH_MB_MAX = 100
PAUSE_SECONDS = 5.0  # longer than the timeouts of the sessions below and of their connections
CPU_MAX = 0.06  # of one core


def open_sessions(server, count):
    """Opens sockets with one session each."""
    sockets = []
    for start in range(0, count, 250):
        some = [Socket(server.host, server.port, timeout=WAIT_SECONDS_MAX) for _ in range(min(250, count - start))]
        for socket in some:
            socket.send(frame(connect_request(timeout=SESSION_MS, read_only=False)))
        for socket in some:
            answer = socket.receive(WAIT_SECONDS_MAX)
            assert answer not in (CLOSED, SILENT), f"session {len(sockets)}: {answer}"
            reader = Reader(answer)
            reader.i32()
            assert reader.i32() == SESSION_MS
            sockets.append(socket)
    return sockets


def test_idle_sessions(start_server):
    """5,000 connected sessions use less than 100 MB, and almost no CPU while they are silent."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < SESSIONS + 500:
        pytest.skip(f"needs {SESSIONS + 500} open files: raise `ulimit -Hn`")
    server = start_server({"maxClientCnxns": 0})
    server.check_healthy()
    before = server.memory()
    sockets = open_sessions(server, SESSIONS)
    assert server.connections() == SESSIONS
    wait_idle(server, CPU_MAX)
    for socket in sockets:
        assert socket.send(frame(request(-2, Op.PING)))
    for socket in sockets:
        assert len(socket.receive(WAIT_SECONDS_MAX)) == 16, "a ping was not answered"
    grown = server.memory() - before
    assert server.connections() == SESSIONS, "some are lost"
    for socket in sockets:
        socket.close(reset=True)
    with Client(server) as client:
        assert client.create("/after", b"").err == OK
    server.check_healthy()
    assert grown < GROWTH_MB_MAX, f"{SESSIONS} sessions cost {grown:.0f} MB"


def test_a_server_that_stood_still(start_server):
    """The server is paused for longer than the session timeout. Clients that pinged keep session and connection."""
    server = start_server({"tickTime": 500, "nio.sessionlessCnxnTimeout": 1000})
    with ThreadPoolExecutor(50) as pool:  # one after the other, the first could expire on a slow disk
        clients = list(pool.map(lambda _: Client(server, timeout_ms=2000), range(50)))
    pinged = 0
    server.pause()
    try:
        begin = time.monotonic()
        while time.monotonic() - begin < PAUSE_SECONDS:
            for client in clients:
                client.push(Op.PING)
            pinged += 1
            time.sleep(0.2)  # the pace of the pings
    finally:
        os.kill(server.pid, signal.SIGCONT)
    for client in clients:
        for _ in range(pinged):
            assert client.take().err == OK
    for client in clients:
        assert client.ask(Op.PING).err == OK
    for client in clients:
        client.end()
    server.check_healthy()
