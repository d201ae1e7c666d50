"""Checks that servers close the connection that a session has left, and all connections of an ended session.

If two clients both believe that they have a session, both believe that they hold its locks. For every ordered pair of
servers, including a server with itself, a session is opened on the first and resumed on the second. The cases are:

- move: the first connection gets no more responses;
- close: the second ends the session, and the first is closed; or the first does, and the second is closed;
- expire: the second goes silent and the first keeps pinging, but the session still expires;
- xids: the client restarts its xids while writes are in flight, and still gets the response to its own request. This
  case runs only if the second server is ours;
- order: the client's first read shows all writes of its old connection that ever succeed. Otherwise a lock recipe would
  miss its own znode and wait behind it. This case also runs only if the second server is ours.

Apache's followers keep a connection that the session has left, and Apache's leader counts its pings. So if an Apache
server is involved, the first three cases check only that the end of the session reaches the client.
"""

import itertools
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.system.ensemble.scenario import layout
from tests.system.lib.client import NODE_EXISTS, Client, Gone, Refused
from tests.system.lib.ensemble import CONFIG
from tests.system.lib.frames import CLOSED, OPEN, Op, create_body, frame, request, set_data_body
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

SESSION_MS = 2000
LIVES_MS = 60_000
# The time that a busy machine may take for a step that involves no timeout.
PATIENCE_SECONDS = 20.0
# Pairs that are tested concurrently. They mostly wait for sessions to expire.
TOGETHER = 4
# The new request must overtake the commit of an old write. Many writes and several attempts make that likely.
WRITES_IN_FLIGHT = 200
RECONNECTS = 5


def until(what, condition, seconds_max=PATIENCE_SECONDS):
    wait_for(what, condition, seconds_max, every=0.05)


def is_answered(client):
    try:
        client.ping()
        client.exists("/")
        return True
    except Gone:
        return False


class Pair:
    """A session with one ephemeral, whose client has moved from `first` to `second`."""

    numbers = itertools.count()

    def __init__(self, first, second, timeout_ms=LIVES_MS):
        self.path = f"/lock-{next(Pair.numbers)}"
        self.older = Client(first, timeout_ms=timeout_ms, answer_seconds=PATIENCE_SECONDS)
        self.older.create(self.path, flags=1)
        self.newer = None
        until(f"{second.name} accepts the session", lambda: self.take_over(second))

    def take_over(self, server):
        try:
            self.newer = Client(server, answer_seconds=PATIENCE_SECONDS, **self.older.ticket())
        except Gone:
            pass  # the server has not yet applied the last transaction that the client saw
        return self.newer

    def is_over(self, watcher):
        watcher.sync()
        return watcher.exists(self.path) is None

    def drop(self):
        for client in (self.older, self.newer):
            client.drop()


def check_move(first, second, ours):
    pair = Pair(first, second)
    if ours:
        until("the connection that the session has left gets no answer", lambda: not is_answered(pair.older))
    assert is_answered(pair.newer), "the session's own connection is closed"
    pair.drop()


def check_close(first, second, watcher):
    pair = Pair(first, second)
    pair.newer.push(Op.CLOSE_SESSION)
    until("the newer connection closes the session", lambda: pair.is_over(watcher))
    until("the older connection gets no answer", lambda: not is_answered(pair.older))
    pair.drop()

    pair = Pair(first, second)
    try:
        pair.older.push(Op.CLOSE_SESSION)
        until("the older connection closes the session", lambda: pair.is_over(watcher), 2.0)
    except Gone, AssertionError:
        pass  # the server closed the connection first, or rejected its request
    else:
        until("the newer connection gets no answer", lambda: not is_answered(pair.newer))
    pair.drop()


def short_pair(first, second):
    """Returns None if the session expires before it has moved, which can happen on a busy machine."""
    with suppress(Gone, Refused):
        return Pair(first, second, SESSION_MS)


def check_expiry(first, second, watcher):
    witnesses = [Client(server, timeout_ms=60_000, answer_seconds=PATIENCE_SECONDS) for server in (first, second)]
    pair = wait_for("a short session moves", lambda: short_pair(first, second))

    def expires():
        is_answered(pair.older)
        return pair.is_over(watcher)

    until("the session expires although the connection that it has left pings", expires, 4 * SESSION_MS / 1000 + PATIENCE_SECONDS)
    # The watcher asks the leader, and a learner applies the expiry later. As soon as it shows the expiry to any
    # client, it must not answer the session.
    for witness, client in zip(witnesses, (pair.older, pair.newer)):
        until("the server applies the expiry", lambda: witness.exists(pair.path) is None)
        assert not is_answered(client), "a connection is answered after its session has expired"
    for witness in witnesses:
        witness.end()
    pair.drop()


def create_after_reconnect(first, second):
    """Leaves writes in flight on `first`, and creates an existing znode on `second`. Like kazoo, the client starts the
    new connection with xid 1. Returns the error code, or None if the server keeps closing the connection."""
    older = Client(first, timeout_ms=LIVES_MS, answer_seconds=PATIENCE_SECONDS)
    _, path = older.create(f"/taken-{next(Pair.numbers)}", flags=1)
    # With zxid 0, a server that lags accepts the session at once.
    ticket = older.ticket() | {"next_xid": 1, "last_zxid": 0}
    # All writes have xid 1, so the server could mistake any of their transactions for the new request's.
    older.socket.send(frame(request(1, Op.SET_DATA, set_data_body(path, b"", -1))) * WRITES_IN_FLIGHT)
    # The leader may reject an old write with "session moved" after the learner's `sync`. The learner then closes the
    # new connection. That is safe, because the client treats the outcome as unknown and reconnects.
    try:
        for _ in range(WRITES_IN_FLIGHT + 1):
            newer = Client(second, answer_seconds=PATIENCE_SECONDS, **ticket)
            try:
                error = newer.ask(Op.CREATE, create_body(path, b"", OPEN, 1))[1]
                newer.end()
                return error
            except Gone as reason:
                assert str(reason) == CLOSED, f"{second.name} does not answer the first write of a resumed session"
                newer.drop()
        return None
    finally:
        older.drop()


def check_restarted_xids(first, second):
    assert [create_after_reconnect(first, second) for _ in range(RECONNECTS)] == [NODE_EXISTS] * RECONNECTS


def check_order(first, second):
    for _ in range(RECONNECTS):
        older = Client(first, timeout_ms=LIVES_MS, answer_seconds=PATIENCE_SECONDS)
        _, path = older.create(f"/order-{next(Pair.numbers)}", flags=1)
        older.socket.send(frame(request(older.next_xid, Op.SET_DATA, set_data_body(path, b"", -1))) * WRITES_IN_FLIGHT)
        ticket = older.ticket() | {"next_xid": older.next_xid + 1, "last_zxid": 0}
        newer = Client(second, answer_seconds=PATIENCE_SECONDS, **ticket)
        try:
            seen = newer.exists(path)
            _, later = newer.set(path, b"")
        finally:
            newer.end()
            older.drop()
        assert seen and seen["version"] + 1 == later["version"], "the first read misses earlier writes"


def check_all_pairs(servers, leader):
    def check(pair):
        first, second = pair
        ours = "zoo" == first.kind == leader.kind
        try:
            with Client(leader, timeout_ms=60_000, answer_seconds=PATIENCE_SECONDS) as watcher:
                check_move(first, second, ours)
                check_close(first, second, watcher)
                if ours:
                    check_expiry(first, second, watcher)
            if second.kind == "zoo":
                check_restarted_xids(first, second)
                check_order(first, second)
        except Exception:
            print(f"failed: the session moves from {first.name} to {second.name}")
            raise

    with ThreadPoolExecutor(TOGETHER) as pool:
        list(pool.map(check, itertools.product(servers, repeat=2)))


def test_handles_standalone(start_server):
    server = start_server(CONFIG | {"zoo.shards": 3})
    # Connections are assigned to the shards round-robin.
    check_all_pairs([server] * 3, server)


@pytest.mark.parametrize("word", ["ZZZz", *(pytest.param(word, marks=[pytest.mark.apache, pytest.mark.full]) for word in ("ZAZ", "ZZA"))])
def test_handles(word, new_ensemble, two_shards):
    ensemble = new_ensemble(**layout(word))
    # Server 3 leads by its id.
    ensemble.start([2, 3])
    leader = ensemble.start([1, *ensemble.observers])
    check_all_pairs(list(ensemble.members.values()), ensemble[leader])
