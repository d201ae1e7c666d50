"""Attacks with sessions: thousands at once, sessions with many ephemerals, and hijacking of other clients' sessions."""

import functools

import pytest

from tests.system.hostile.arena import fill
from tests.system.lib.client import OK, Client, Gone, Refused
from tests.system.lib.frames import CLOSED, SILENT, Op, Socket, connect_request, frame, i32, request, session_password, string
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system


def test_end_of_a_session_with_ephemerals(arena):
    """A session with 100,000 ephemerals is closed: nobody waits while they are deleted."""
    client = arena.client()
    fill(client, "/closed", 100_000, flags=1)
    arena.check_latency(client.end)
    assert arena.client().children("/closed") == []


@pytest.mark.full
def test_end_of_many_sessions_with_ephemerals(arena):
    """80 sessions with 1,000 ephemerals each are closed together: nobody waits while these are deleted."""
    clients = [arena.client() for _ in range(80)]
    for number, client in enumerate(clients):
        fill(client, f"/together{number}", 1000, flags=1)

    def strike():
        for client in clients:
            client.push(Op.CLOSE_SESSION)
        assert all(client.take().err == OK for client in clients), "a session was not closed"

    arena.check_latency(strike)


@pytest.mark.full
def test_expiry_of_a_session_with_ephemerals(arena):
    """A session with 50,000 ephemerals expires while clients that do not read watch them: nobody else waits."""
    client = arena.client(timeout_ms=4000)
    fill(client, "/expired", 50_000, flags=1)
    watchers = [arena.client() for _ in range(5)]
    for watcher in watchers:
        watcher.ask(Op.ADD_WATCH, string("/expired") + i32(1))
    other = arena.client()
    assert client.ask(Op.PING).err == OK, "the session has expired before the measurement"
    client.drop()
    arena.check_latency(lambda: wait_for("its ephemerals are gone", lambda: other.exists("/expired")["numChildren"] == 0))
    for watcher in watchers:
        watcher.socket.close(reset=True)


@pytest.mark.full
def test_sessions_come_and_go(arena):
    """10,000 sessions are opened and closed, 250 at once: others are served meanwhile, and no memory is kept for them."""
    opening = frame(connect_request(timeout=10_000, read_only=False))
    closing = frame(request(1, Op.CLOSE_SESSION))

    def strike():
        for _ in range(40):
            sockets = [Socket(arena.server.host, arena.server.port) for _ in range(250)]
            for socket in sockets:
                socket.send(opening + closing)
            for socket in sockets:
                assert socket.receive(20.0) not in (CLOSED, SILENT), "a session was not opened"
            for socket in sockets:
                socket.close()

    arena.check_memory(lambda: arena.check_latency(strike), kept_mb=50)


def take_over(owner, attacker, connect_anywhere):
    """`attacker` knows the id of `owner`'s session and tries to close it. Each function in `connect_anywhere` connects
    to one server."""
    assert owner.create("/lock", flags=1).err == OK, "no lock"
    for session in (owner.session, attacker.session - 1):
        for password in (session_password(session), bytes(16), b"", session_password(0)):
            for connect in connect_anywhere:
                try:
                    thief = connect(session=session, password=password)
                except Refused, Gone:
                    continue
                thief.end()
                raise AssertionError("an attacker has taken over a session whose id it knew")
    assert attacker.sync() == OK and attacker.exists("/lock"), "the lock is gone"
    assert owner.set("/lock", b"held").err == OK, "the owner is not served any more"
    assert owner.delete("/lock") == OK, "the owner cannot give up its lock"


def test_takeover_by_the_public_algorithm(arena):
    """An attacker derives a session's password from its id, as for Apache: the takeover fails, and the locks remain."""
    take_over(arena.client(), arena.client(), [arena.client])


def test_takeover_in_an_ensemble(members):
    """The same through every member, for sessions of every member."""
    anywhere = [functools.partial(Client, server) for server in members.servers]
    for connect_owner in anywhere:
        take_over(connect_owner(), anywhere[0](), anywhere)


def test_pings_without_end(arena):
    """One client sends hundreds of thousands of pings, with and without reading the responses: no delay for others."""
    ping, ping_answer = frame(request(-2, Op.PING)), frame(bytes(16))

    def strike():
        client = arena.client()
        for _ in range(10):
            client.socket.send(ping * 10_000)
            client.socket.sock.settimeout(20.0)
            left = len(ping_answer) * 10_000
            while left:
                received = client.socket.sock.recv(min(left, 1 << 16))
                assert received, "the connection was closed"
                left -= len(received)
        client.drop()

    def strike_unread():
        client = arena.client()
        client.socket.sock.settimeout(0.5)  # after this long, the server has stopped reading
        try:
            for _ in range(50):
                client.socket.sock.sendall(ping * 10_000)
        except OSError:
            pass
        client.socket.close(reset=True)

    arena.check_latency(strike)
    arena.check_memory(lambda: arena.check_latency(strike_unread), 12)
