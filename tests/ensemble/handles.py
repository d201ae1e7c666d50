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

    tests/py ensemble.handles [zoo,zoo,zoo ...]        the kinds of the servers; the last of four observes
"""

import itertools
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.lib.client import NODE_EXISTS, Client, Gone
from tests.lib.ensemble import Ensemble
from tests.lib.frames import CLOSED, OPEN, Op, create_body, frame, request, set_data_body
from tests.lib.servers import Server

SESSION_MS = 2000
LIVES_MS = 20_000
# The time that a busy machine may take for a step that involves no timeout.
PATIENCE_SECONDS = 8.0
# Pairs that are tested concurrently. They mostly wait for sessions to expire.
TOGETHER = 4
# The new request must overtake the commit of an old write. Many writes and several attempts make that likely.
WRITES_IN_FLIGHT = 200
RECONNECTS = 5


def until(condition, seconds=PATIENCE_SECONDS):
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)  # the polling interval of a bounded wait
    return True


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
        self.older = Client(first.host, first.port, timeout_ms=timeout_ms, answer_seconds=PATIENCE_SECONDS)
        self.older.create(self.path, flags=1)
        self.newer = None
        assert until(lambda: self.take_over(second)), f"{second.name} does not accept the session"

    def take_over(self, server):
        try:
            self.newer = Client(server.host, server.port, answer_seconds=PATIENCE_SECONDS, **self.older.ticket())
        except Gone:
            pass  # the server has not yet applied the last transaction that the client saw
        return self.newer

    def is_over(self, watcher):
        watcher.sync()
        return watcher.exists(self.path) is None

    def drop(self):
        for client in (self.older, self.newer):
            client.drop()


def end(client):
    client.push(Op.CLOSE_SESSION)


def check(first, second, watcher, ours):
    """Describes what is wrong. `ours`: the first server and the leader are ours."""
    wrong = []
    pair = Pair(first, second)
    if ours and not until(lambda: not is_answered(pair.older)):
        wrong.append("the connection that the session has left is answered")
    if not is_answered(pair.newer):
        wrong.append("the session's own connection is closed")
    pair.drop()

    pair = Pair(first, second)
    end(pair.newer)
    if not until(lambda: pair.is_over(watcher)) or not until(lambda: not is_answered(pair.older)):
        wrong.append("closed by the newer connection, and the older one is answered")
    pair.drop()

    pair = Pair(first, second)
    try:
        end(pair.older)
        if until(lambda: pair.is_over(watcher), 2.0) and not until(lambda: not is_answered(pair.newer)):
            wrong.append("closed by the older connection, and the newer one is answered")
    except Gone:
        pass  # the server closed the connection first
    pair.drop()

    if ours:
        witnesses = [Client(server.host, server.port, timeout_ms=60_000, answer_seconds=PATIENCE_SECONDS)
                     for server in (first, second)]
        pair = Pair(first, second, SESSION_MS)

        def expires():
            is_answered(pair.older)
            return pair.is_over(watcher)
        if not until(expires, 4 * SESSION_MS / 1000 + PATIENCE_SECONDS):
            wrong.append("the connection that the session has left keeps it alive")
        # The watcher asks the leader, and a learner applies the expiry later. It has two ticks for that. As soon as
        # it shows the expiry to any client, it must not answer the session.
        for witness, client in zip(witnesses, (pair.older, pair.newer)):
            if not until(lambda: witness.exists(pair.path) is None, 2 * int(first.keys["tickTime"]) / 1000):
                wrong.append("a server does not apply the expiry within two ticks")
            elif is_answered(client):
                wrong.append("a connection is answered after its session has expired")
        for witness in witnesses:
            witness.end()
        pair.drop()
    return wrong


def create_after_reconnect(first, second):
    """Leaves writes in flight on `first`, and creates an existing znode on `second`. Like kazoo, the client starts the
    new connection with xid 1. Returns the error code, or None if the server keeps closing the connection."""
    older = Client(first.host, first.port, timeout_ms=LIVES_MS, answer_seconds=PATIENCE_SECONDS)
    _, path = older.create(f"/taken-{next(Pair.numbers)}", flags=1)
    # With zxid 0, a server that lags accepts the session at once.
    ticket = older.ticket() | {"next_xid": 1, "last_zxid": 0}
    # All writes have xid 1, so the server could mistake any of their transactions for the new request's.
    older.socket.send(frame(request(1, Op.SET_DATA, set_data_body(path, b"", -1))) * WRITES_IN_FLIGHT)
    # The leader may reject an old write with "session moved" after the learner's `sync`. The learner then closes the
    # new connection. That is safe, because the client treats the outcome as unknown and reconnects.
    try:
        for _ in range(WRITES_IN_FLIGHT + 1):
            newer = Client(second.host, second.port, answer_seconds=PATIENCE_SECONDS, **ticket)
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
    """Describes what is wrong."""
    errors = [create_after_reconnect(first, second) for _ in range(RECONNECTS)]
    if errors != [NODE_EXISTS] * RECONNECTS:
        return [f"after the xids restart, {RECONNECTS} creates of an existing znode return {errors}"]
    return []


def check_order(first, second):
    """Describes what is wrong."""
    for _ in range(RECONNECTS):
        older = Client(first.host, first.port, timeout_ms=LIVES_MS, answer_seconds=PATIENCE_SECONDS)
        _, path = older.create(f"/order-{next(Pair.numbers)}", flags=1)
        older.socket.send(frame(request(older.next_xid, Op.SET_DATA, set_data_body(path, b"", -1))) * WRITES_IN_FLIGHT)
        ticket = older.ticket() | {"next_xid": older.next_xid + 1, "last_zxid": 0}
        newer = Client(second.host, second.port, answer_seconds=PATIENCE_SECONDS, **ticket)
        try:
            seen = newer.exists(path)
            _, later = newer.set(path, b"")
        finally:
            newer.end()
            older.drop()
        if not seen or seen["version"] + 1 != later["version"]:
            return [f"the first read shows {seen and seen['version']} of {later['version'] - 1} earlier writes"]
    return []


def judge(servers, leader, name):
    """Checks all pairs of these servers."""
    def wrong_with(pair):
        first, second = pair
        watcher = Client(leader.host, leader.port, timeout_ms=60_000, answer_seconds=PATIENCE_SECONDS)
        wrong = check(first, second, watcher, "zoo" == first.kind == leader.kind)
        watcher.end()
        if second.kind == "zoo":
            wrong += check_restarted_xids(first, second) + check_order(first, second)
        return wrong

    pairs = list(itertools.product(servers, repeat=2))
    with ThreadPoolExecutor(TOGETHER) as pool:
        failures = [(pair, wrong) for pair, wrong in zip(pairs, pool.map(wrong_with, pairs)) if wrong]
    for (first, second), wrong in failures:
        print(f"{name}: from {first.name} to {second.name}: {'; '.join(wrong)}", flush=True)
    print(f"TABLE handles {name}: {len(pairs)} pairs, {len(failures)} wrong", flush=True)
    return len(failures)


def main():
    failures = 0
    if len(sys.argv) == 1:
        with Server("zoo", {"tickTime": 500, "minSessionTimeout": 1000, "zoo.shards": 3, "maxClientCnxns": 0}) as server:
            # Connections are assigned to the shards round-robin.
            failures += judge([server] * 3, server, "standalone, 3 shards")
    for kinds in sys.argv[1:] or ["zoo,zoo,zoo,zoo", "zoo,apache,zoo", "zoo,zoo,apache"]:
        kinds = kinds.split(",")
        with Ensemble(kinds, observers={4} if len(kinds) == 4 else ()) as ensemble:
            ensemble.start()
            members = [ensemble[identity] for identity in range(1, len(kinds) + 1)]
            leader = ensemble[ensemble.leader()]
            failures += judge(members, leader, f"{','.join(kinds)} led by {leader.kind}")
    return failures > 0


if __name__ == "__main__":
    sys.exit(main())
