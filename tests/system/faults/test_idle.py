"""Thousands of sessions that do nothing, or only ping."""

import os
import resource
import signal
import time

import pytest

from tests.system.lib.client import OK, SESSION_MS, Client
from tests.system.lib.frames import CLOSED, SILENT, Op, Reader, Socket, connect_request, frame, request
from tests.system.lib.wait import WAIT_SECONDS_MAX

SESSIONS = 5000
WINDOW_SECONDS = 10.0
GROWTH_MB_MAX = 100
PAUSE_SECONDS = 5.0  # longer than the timeouts of the sessions below and of their connections
CPU_MAX = 0.02  # the goal, as a share of one core
# The asserted limits are higher, because other processes on the machine raise all costs. Pings also cost real work.
CPU_SILENT_MAX, CPU_PINGING_MAX = 0.06, 0.15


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
    """5,000 connected sessions, silent or pinging, use less than 100 MB and almost no CPU."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < SESSIONS + 500:
        pytest.skip(f"needs {SESSIONS + 500} open files: raise `ulimit -Hn`")
    server = start_server({"maxClientCnxns": 0})
    server.check_healthy()
    before = server.memory()
    begin = time.monotonic()
    sockets = open_sessions(server, SESSIONS)
    opened = time.monotonic() - begin
    assert server.connections() == SESSIONS
    # Silent sessions. The window is short enough that none expires.
    start, cpu = time.monotonic(), server.cpu_seconds()
    time.sleep(WINDOW_SECONDS)  # the window that is measured
    silent = (server.cpu_seconds() - cpu) / (time.monotonic() - start)
    # Each session pings once per third of its timeout, as client libraries do. The pings are spread evenly.
    ping = frame(request(-2, Op.PING))
    start, cpu, pinged = time.monotonic(), server.cpu_seconds(), 0
    while (passed := time.monotonic() - start) < WINDOW_SECONDS:
        due = min(int(passed * SESSIONS / (SESSION_MS / 3000)), SESSIONS)
        while pinged < due:
            assert sockets[pinged].send(ping)
            pinged += 1
        time.sleep(0.005)  # the pace of the pings
    pinging = (server.cpu_seconds() - cpu) / (time.monotonic() - start)
    for socket in sockets[:pinged]:
        assert len(socket.receive(WAIT_SECONDS_MAX)) == 16, "a ping was not answered"
    grown = server.memory() - before
    assert server.connections() == SESSIONS, "some are lost"
    for socket in sockets:
        socket.close(reset=True)
    with Client(server) as client:
        assert client.create("/after", b"").err == OK
    server.check_healthy()
    print(
        f"idle: {SESSIONS} sessions (opened in {opened:.1f} s) cost {grown:.0f} MB; CPU of one core: "
        f"{silent:.1%} silent, {pinging:.1%} with {pinged / WINDOW_SECONDS:.0f} pings/s"
    )
    assert grown < GROWTH_MB_MAX, f"{SESSIONS} sessions cost {grown:.0f} MB"
    assert silent < CPU_SILENT_MAX, f"{SESSIONS} silent sessions cost {silent:.1%} of a core, the aim is {CPU_MAX:.0%}"
    assert pinging < CPU_PINGING_MAX, f"{SESSIONS} pinging sessions cost {pinging:.1%} of a core"


def test_a_server_that_stood_still(start_server):
    """The server is paused for longer than the session timeout. Clients that pinged keep session and connection."""
    server = start_server({"tickTime": 500, "nio.sessionlessCnxnTimeout": 1000})
    clients = [Client(server, timeout_ms=2000) for _ in range(50)]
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
