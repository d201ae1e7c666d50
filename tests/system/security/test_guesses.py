"""Password guesses are limited on the client port, the admin commands and the console together."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.admin.backup import KEYS
from tests.system.admin.test_console import login as console_login
from tests.system.admin.test_console import wait_started
from tests.system.clients.credentials import digest_md5, sasl_keys
from tests.system.faults.test_access import log_in
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.frames import READ, Op, auth_body, buffer, digest_id, path_watch
from tests.system.lib.wait import wait_for
from tests.system.lib.web import command

# The server's limits (src/runtime/server/guesses.rs).
BURST, PERIOD = 20, 0.1
WARNING = "too many passwords tried"


def sasl_login(server, user, password):
    with Client(server) as client:
        challenge = client.ask(Op.SASL, buffer(b"")).body[4:]
        return client.ask(Op.SASL, buffer(digest_md5(challenge, user, password))).err


@pytest.fixture
def server(start_admin, tmp_path):
    server = start_admin(
        KEYS | sasl_keys(tmp_path) | {"maxClientCnxns": 0, "minSessionTimeout": 1000, "maxSessionTimeout": 60_000, "tickTime": 200}
    )
    wait_started(server)
    return server


@pytest.mark.fallback
@pytest.mark.system
def test_all_ports_share_the_limit(server):
    """Each way alone stays within the burst. Together they must wait, and the right passwords work afterwards."""
    ways = [
        lambda guess: log_in(Client(server), f"super:{guess}".encode()),
        lambda guess: sasl_login(server, "super", guess) != OK,
        lambda guess: command(server, "snapshot", headers={"Authorization": f"digest super:{guess}"}).status == 403,
        lambda guess: "X-Zoo-Login" in console_login(server, "digest", "super", guess),
        lambda guess: console_login(server, "sasl", "super", guess) == "LOGIN_FAILED",
    ]
    begin, count = time.monotonic(), len(ways) * 8
    assert all(way(f"wrong{number}") for number, way in zip(range(count), itertools.cycle(ways)))
    assert time.monotonic() - begin >= (count - BURST) * PERIOD - 0.01
    assert sasl_login(server, "super", "top") == OK
    assert command(server, "snapshot", headers={"Authorization": "digest super:secret"}).status == 200


@pytest.mark.system
def test_an_attacker_at_the_same_address_only_delays_a_login(server):
    """The honest client waits for longer than its session timeout, and its next request waits for the login."""
    assert Client(server).create("/bob", acls=[(READ, "digest", digest_id("bob:right"))]).err == OK
    attackers = [Client(server) for _ in range(30)]
    for number, attacker in enumerate(attackers):
        attacker.send(b"".join(attacker.encode(Op.AUTH, auth_body("digest", b"bob:%d-%d" % (number, n))) for n in range(1000)))
    wait_for("a command is refused", lambda: command(server, "snapshot", headers={"Authorization": "digest bob:x"}).status == 429)
    wait_for("the console refuses", lambda: console_login(server, "digest", "bob", "x") == "TOO_MANY_LOGINS")
    assert "X-Zoo-Login" in console_login(server, "digest", "bob", "x", source="127.0.0.7")
    honest = Client(server, timeout_ms=2000)
    honest.push(Op.AUTH, auth_body("digest", b"bob:right"))
    honest.push(Op.GET_DATA, path_watch("/bob", False))
    assert honest.take().err == honest.take().err == OK
    assert server.log().count(WARNING) == 1


@pytest.mark.system
def test_a_full_line_closes_the_connection(server):
    """The client gets no AUTHFAILED, so it tries again."""
    clients = [Client(server) for _ in range(200)]
    for number, client in enumerate(clients):
        client.push(Op.AUTH, auth_body("digest", b"bob:%d" % number))
    with pytest.raises(Gone, match="(?i)closed"):
        # The shards may take the requests in any order.
        for client in reversed(clients):
            assert client.take().err == OK
    assert int(server.mntr()["zk_connections_shed_count"]) > 0


@pytest.mark.system
def test_honest_clients_do_not_wait(server):
    gateway = Client(server)
    assert all(response.err == OK for response in gateway.ask_all(Op.AUTH, [auth_body("digest", b"user%d:p" % n) for n in range(100)]))
    with ThreadPoolExecutor(20) as pool:
        assert all(pool.map(lambda _: log_in(Client(server), b"app:shared") and sasl_login(server, "jack", "secret") == OK, range(100)))
    server.stop()
    assert WARNING not in server.log()
