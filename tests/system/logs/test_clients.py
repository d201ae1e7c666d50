"""What the default log says about sessions, refused clients and slow requests."""

import os
import re
import signal
import socket
import time

import pytest

from tests.system.clients.credentials import digest_md5, sasl_keys
from tests.system.lib.client import OK, Client, Gone, Refused
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import frozen_file_system
from tests.system.lib.frames import OPEN, Op, Socket, auth_body, buffer, connect_request, create_body, frame, i32, path_watch
from tests.system.lib.logs import events, lines, wait_event
from tests.system.lib.tls import tls_keys
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys

pytestmark = pytest.mark.system

CONFIG = {"tickTime": 200, "maxSessionTimeout": 60_000, "maxClientCnxns": 0}


def address_of(sock):
    return "{}:{}".format(*sock.getsockname())


def named(client):
    return f"session={client.session & (1 << 64) - 1:#x} "


@pytest.mark.parametrize("is_local", [False, True], ids=["global", "local"])
def test_an_expiry_can_be_traced(new_ensemble, is_local):
    ensemble = new_ensemble(config={"localSessionsEnabled": str(is_local).lower()})
    leader = ensemble[ensemble.start()]
    follower = next(member for member in ensemble.members.values() if member is not leader)
    crashed, frozen = clients = [Client(follower, timeout_ms=4000) for _ in range(2)]
    peers = [address_of(client.socket.sock) for client in clients]
    assert is_local or all(client.create("/lock-", flags=3).err == OK for client in clients)
    crashed.drop()
    for client, peer, why in zip(clients, peers, ["without closing its session", "the session has ended"]):
        expiry = wait_event(follower if is_local else leader, "session expired", named(client))
        assert (expiry["timeout_ms"], expiry["ephemerals"]) == ("4000", "0" if is_local else "1")
        assert wait_event(follower, "connection closed", named(client), why)["peer"] == peer
    (closed,) = events(follower, "connection closed", named(frozen))
    assert int(closed["silent_ms"]) >= 3000
    with pytest.raises(Refused):
        Client(follower, **frozen.ticket())
    wait_event(follower, "refusing to resume a session", named(frozen))


def test_a_rack_of_expiries_is_named(start_server):
    server, sessions = start_server(CONFIG), set()
    for _ in range(50):
        sockets = [Socket(server.host, server.port, timeout=60) for _ in range(100)]
        for each in sockets:
            each.send(frame(connect_request(timeout=4000)))
        for each in sockets:
            sessions.add(hex(int.from_bytes(each.receive(60)[8:16])))
            each.close()
    assert len(sessions) == 5000
    for text in ("session expired", "connection closed"):
        wait_for(f"each session has the line {text}", lambda: {line["session"] for line in events(server, text)} == sessions, every=0.5)


FIRST_BYTES = {
    b"\x16\x03\x01\x02\x00": "it sent a TLS handshake",
    b"GET /metrics HTTP/1.1\r\n\r\n": "it sent an HTTP request",
    b"mtnr": "unknown four-letter command",
    b"\xff\x00\x00\x00": "it sent no handshake",
    frame(b"x"): "malformed request",
    frame(connect_request(last_zxid=0x700000001)): "client_zxid=0x700000001",
    frame(connect_request(session=0x77)): "session=0x77",
}
REQUESTS = {
    frame(b"x"): "malformed request",
    i32(-5): "malformed request",
    i32(2 << 20): "jute.maxbuffer",
    frame(i32(1) + i32(777)): "does not support",
    frame(i32(-4) + i32(Op.AUTH)): "malformed request",
    frame(i32(-4) + i32(Op.AUTH) + auth_body("a\nb", b"hunter2")): 'scheme="(unknown)"',
}


def test_each_closed_connection_has_one_line(start_server, cleanup):
    server, expected = start_server(CONFIG), {}
    for data, text in FIRST_BYTES.items():
        sock = cleanup.enter_context(socket.create_connection((server.host, server.port), source_address=("127.0.0.2", 0)))
        expected[address_of(sock)] = [text]
        sock.sendall(data)
    for data, text in [*REQUESTS.items(), (b"", "the session has moved")]:
        client = Client(server, source="127.0.0.3")
        cleanup.callback(client.drop)
        expected[address_of(client.socket.sock)] = [text, named(client)]
        client.send(data)
    last = Client(server, source="127.0.0.4", **client.ticket())
    assert last.ask(Op.AUTH, auth_body("digest", b"hunter2"), -4).err == OK
    for peer, texts in expected.items():
        wait_event(server, f"peer={peer}", *texts)
    server.stop()
    assert events(server, named(last), "this server is stopping")
    # A warning with details may precede that line.
    peers = [line.get("peer") for line in events(server) if not line.keys() & {"waited_for", "len", "scheme"}]
    assert [peers.count(peer) for peer in expected] == [1] * len(expected)
    assert server.log().count("jute.maxbuffer") == 1 and "hunter2" not in server.log()


def test_a_flood_is_counted_and_hides_nobody_else(start_server):
    server = start_server(CONFIG)
    for source in ["127.0.0.2"] * 500 + ["127.0.0.3"]:
        with pytest.raises(Gone):
            Client(server, last_zxid=1 << 40, source=source)
    server.stop()
    logged = len(events(server, "later zxid", "peer=127.0.0.2"))
    assert logged < 50 and logged + sum(int(line["dropped"]) for line in events(server, "later zxid", "suppressed")) == 500
    assert events(server, "later zxid", "peer=127.0.0.3")


def test_a_wrong_password_names_the_user(start_server, tmp_path):
    server = start_server(sasl_keys(tmp_path))
    client = Client(server)
    challenge = client.ask(Op.SASL, buffer(b"")).body[4:]
    assert client.ask(Op.SASL, buffer(digest_md5(challenge, "super", "hunter2"))).err != OK
    assert wait_event(server, "SASL authentication failed", named(client))["user"] == "super"


def test_clean_sessions_and_probes_log_nothing(start_server):
    server = start_server(CONFIG | admin_keys() | tls_keys() | {"4lw.commands.whitelist": None, "zoo.scrub.interval": "1s"})
    wait_event(server, "binding to port", str(server.secure_port))
    start = server.log_length()
    for number in range(50):
        client = Client(server)
        assert client.create("/lock-", flags=3).err == OK
        if number % 2:
            client.end()
        else:
            client.push(Op.CLOSE_SESSION)  # like the C client, which does not wait for the response
            client.drop()
        for port in (server.port, server.secure_port):
            socket.create_connection((server.host, port)).close()
    for command in (["status"], ["top"], ["shell", "ls", "/"]):
        assert zoo_server(command[0], "--server", server.address, *command[1:]).stdout
    for _ in range(20):
        # A client that closes must not try the next address.
        assert zoo_server("shell", "--server", f"{server.address},localhost:{server.port}", "ls", "/").stdout
    server.stop()
    assert lines(server.log(start), "shutting down") == []


@pytest.mark.ext4
def test_a_slow_request_is_named(start_server, mount):
    folder = mount("ext4")
    server = start_server({"dataDir": os.path.join(folder, "data"), "preAllocSize": 1024})
    client = Client(server)
    assert client.create("/fast").err == OK
    with frozen_file_system(folder):
        for path in ('/slow "one"', "/next"):
            client.push(Op.CREATE, create_body(path, b"hunter2", OPEN, 0))
            client.push(Op.EXISTS, path_watch(path, False))
        wait_for("the requests wait", lambda: server.mntr()["zk_outstanding_requests"] == "4")
        time.sleep(1.1)  # the length of the fault
    assert [client.take().err for _ in range(4)] == [OK] * 4
    line = wait_event(server, "slow request", named(client), "/slow")
    assert (line["op"], line["path"], line["peer"]) == ("create", r"/slow \"one\"", address_of(client.socket.sock))
    assert int(line["took_ms"]) > 1000 and line["waited_for"] in ("this server's disk", "this process, which was paused")
    server.stop()
    assert "/next" not in server.log() and "hunter2" not in server.log()


def test_a_limit_explains_slow_requests(start_server):
    server = start_server({"zoo.limit.1": "ip:127.0.0.2 requests=10"})
    with Client(server, source="127.0.0.2") as client:
        client.send(b"".join(client.encode(Op.EXISTS, path_watch("/zookeeper", False)) for _ in range(40)))
        assert [client.take().err for _ in range(40)] == [OK] * 40
    line = wait_event(server, "slow request", "op=exists", 'path="/zookeeper"')
    assert line["waited_for"] in ("the client's limit", "this process, which was paused")


def test_a_request_without_a_response_is_named(new_ensemble):
    ensemble = new_ensemble()
    leader = ensemble.start()
    client = Client(ensemble[leader])
    ensemble.pause(*set(ensemble.ids) - {leader})
    client.push(Op.CREATE, create_body("/stuck", b"", OPEN, 0))
    client.push(Op.CLOSE_SESSION)
    assert wait_event(ensemble[leader], "connection closed", named(client))["unanswered"] == "2"
    assert events(ensemble[leader], "slow request", named(client), "/stuck")


def test_a_pause_is_logged(server):
    server.check_healthy()
    server.pause()
    time.sleep(2)  # the length of the fault
    os.kill(server.pid, signal.SIGCONT)
    wait_for("the pause is logged", lambda: any(int(line["paused_ms"]) >= 1400 for line in events(server, "paused_ms=")))


def test_a_write_beyond_the_memory_quota_names_its_client_and_path(start_server):
    server = start_server({"zoo.memory.quota": "1m"})
    client = Client(server, source="127.0.0.9")
    assert [client.create(f"/{name}", bytes(600_000)).err == OK for name in "abc"] == [True, True, False]
    wait_for("the line", lambda: re.search('its memory quota.* client="127.0.0.9" path="/c"', server.log()))
    done = zoo_server("run", server.config_file, "--check", "-D", "zoo.memory=256m", "-D", "zoo.memory.quota=1g")
    assert "zoo.memory.quota cannot be reached" in done.stderr, done
