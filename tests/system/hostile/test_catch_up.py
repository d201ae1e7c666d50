"""Catch-ups of persistent watches search and send all recent changes. They delay no one, and their memory is bounded."""

import pytest

from tests.system.hostile.arena import Standalone, fill
from tests.system.lib.client import OK
from tests.system.lib.frames import Op, auth_body, set_watches_body

pytestmark = pytest.mark.full


class CatchingUp(Standalone):
    def keys(self):
        return {"zoo.memory": "1024m"}


@pytest.fixture
def arena(data_in_memory, cleanup):
    """The server knows as many recent changes as it can."""
    arena = CatchingUp(cleanup)
    fill(arena.client(), "/many", 300_000)
    return arena


def restore(seen, recursive):
    return set_watches_body(seen, persistent=[], recursive=recursive)


@pytest.mark.parametrize(
    ("paths", "times"),
    [(["/many"], 5), (["/none"], 500), ([f"/many/x{number}" for number in range(60_000)], 20)],
    ids=["all match", "none matches", "many watches"],
)
def test_restores_in_a_loop(arena, paths, times):
    """Each request asks for all changes since the first transaction."""
    attacker = arena.client()
    arena.check_latency(lambda: attacker.ask_all(Op.SET_WATCHES2, [restore(1, paths)] * times, window=5))
    assert len(attacker.events) > 200_000 * times or paths != ["/many"]


def test_logins_in_a_loop(arena):
    """Each new identity repeats the catch-up."""
    attacker = arena.client()
    assert attacker.ask(Op.SET_WATCHES2, restore(1, ["/many", *(f"/x{number}" for number in range(60_000))])).err == OK
    arena.check_latency(lambda: [attacker.ask(Op.AUTH, auth_body("digest", b"user%d:x" % each), xid=-4) for each in range(20)])


def test_restores_that_nobody_reads(arena):
    """The events would take 2 GB. A peak above the server's limit fails the test."""
    attackers = [arena.client() for _ in range(200)]

    def strike():
        for attacker in attackers:
            attacker.push(Op.SET_WATCHES2, restore(1, ["/many"]))
        assert attackers[0].take().err == OK

    arena.check_latency(strike)


@pytest.mark.quiet
def test_a_thousand_reconnects_at_once(arena):
    """Each client has missed a thousand changes, and gets them all."""
    writer, clients = arena.client(), [arena.client() for _ in range(1000)]
    seen = writer.ask(Op.PING).zxid
    for client in clients:
        client.drop()
    fill(writer, "/missed", 1000)

    def strike():
        resumed = [arena.client(**client.ticket()) for client in clients]
        for client in resumed:
            client.push(Op.SET_WATCHES2, restore(seen, ["/missed"]))
        assert all(client.take().err == OK and len(client.events) == 1001 for client in resumed)

    arena.check_latency(strike)
