"""The settings and limits of the HTTP ports: TLS, occupied ports, paths, timeouts, descriptors and memory."""

import contextlib
import http.client
import os
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.admin.exposition import metrics_keys
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.commands import status, zoo_server
from tests.system.lib.frames import Op, set_watches_body
from tests.system.lib.servers import free_port
from tests.system.lib.tls import PASSWORD, client_context, store, tls_keys
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.lib.web import admin_address, admin_keys, fetch

HSTS = "Strict-Transport-Security"
LIVE = "/health/live"
STORES = {
    "ssl.quorum.keyStore.location": store("server_keytool.jks"),
    "ssl.quorum.keyStore.password": PASSWORD,
    "ssl.quorum.trustStore.location": store("trust.jks"),
    "ssl.quorum.trustStore.password": PASSWORD,
}
# A slow sync on a busy machine must not change the verdict of `status`.
ONLY_HTTPS = STORES | {"admin.forceHttps": "true", "fsync.warningthresholdms": 600_000}


def is_rejected(server, context):
    try:
        fetch(server, LIVE, tls=context)
    except ssl.SSLError, ConnectionError, http.client.BadStatusLine:
        return True
    return False


def connect(server):
    return socket.create_connection((server.host, server.keys["admin.serverPort"]), WAIT_SECONDS_MAX)


def test_force_https(start_admin):
    """Only HTTPS works, even with port unification. `status` uses TLS on the admin port and on the client port."""
    server = start_admin(ONLY_HTTPS | tls_keys() | {"ssl.clientAuth": "none", "admin.portUnification": "true"})
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        for path, code in ((LIVE, 200), ("/no/such", 404)):
            response = fetch(server, path, tls=client_context(version=version))
            assert (response.status, response.headers[HSTS]) == (code, "max-age=86400; includeSubDomains"), response
    assert is_rejected(server, None)
    wait_for("the banner names the console", lambda: f"console     https://{admin_address(server)}/" in server.log())
    assert f"admin port  {admin_address(server)} (HTTPS)" in zoo_server("run", server.config_file, "--check").stdout
    addresses = (admin_address(server), f"{server.host}:{server.secure_port}")
    output = status(*addresses, options=["--cacert", store("ca.pem")])
    assert output["verdict"] == "healthy", output
    assert all("--tls" in one["reason"] for one in status(*addresses)["servers"]), status(*addresses)
    assert status(*addresses, options=["--cacert", store("untrusted.pem")])["reason"] == "no server could be asked"


def test_port_unification(start_admin):
    """One port accepts both protocols, and sends HSTS only over TLS. Without the setting it rejects TLS."""
    server = start_admin(STORES | {"admin.portUnification": "true"})
    plain, secure = fetch(server, LIVE), fetch(server, LIVE, tls=client_context())
    assert (plain.status, HSTS in plain.headers, secure.status, HSTS in secure.headers) == (200, False, 200, True)
    server = start_admin(STORES)
    assert is_rejected(server, client_context()) and fetch(server, LIVE).status == 200


def test_client_certificates(start_admin):
    """With needClientAuth, only a valid certificate from a trusted CA is accepted."""
    server = start_admin(ONLY_HTTPS | {"admin.needClientAuth": "true"})
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        assert fetch(server, LIVE, tls=client_context("client.pem", version)).status == 200
        for certificate in (None, "untrusted.pem", "client_expired.pem"):
            assert is_rejected(server, client_context(certificate, version)), (certificate, version)
    trust = ["--cacert", store("ca.pem")]
    assert status(admin_address(server), options=trust)["verdict"] == "unknown"
    assert status(admin_address(server), options=[*trust, "--cert", store("client.pem")])["verdict"] == "healthy"


@pytest.fixture
def taken_port():
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        yield taken.getsockname()[1]


@pytest.mark.parametrize("key, expected", [("admin.serverPort", 4), ("metricsProvider.httpPort", 1)], ids=["admin", "metrics"])
def test_port_taken(new_server, taken_port, key, expected):
    """A standalone server exits with advice."""
    server = new_server(metrics_keys() | {key: taken_port})
    code, output = server.fails_to_start()
    assert code == expected and str(taken_port) in output and f"what to do: set {key} to a free port" in output
    assert f"127.0.0.1:{taken_port} (HTTP)" in zoo_server("run", server.config_file, "--check").stdout


def test_port_taken_on_a_member(new_ensemble, taken_port):
    """A member warns and serves, because the quorum may need it."""
    ensemble = new_ensemble(["zoo"] * 2, config=admin_keys() | {"admin.serverPort": taken_port})
    ensemble.start()
    wait_for("the banner", lambda: "reach it" in ensemble[1].log())
    assert "cannot open the admin port" in ensemble[1].log() and "  console  " not in ensemble[1].log()


@pytest.mark.parametrize("url, path", [("/zk/admin", "/zk/admin/ruok"), ("/", "/ruok")], ids=["nested", "root"])
def test_command_url(start_admin, url, path):
    """admin.commandURL moves the commands and nothing else, even if they move to the root."""
    server = start_admin({"admin.commandURL": url})
    assert fetch(server, path).json() == {"command": "ruok", "error": None}
    assert fetch(server, LIVE).json()["live"]
    assert url == "/" or fetch(server, "/commands/ruok").status == 404


def test_idle_timeout(start_admin):
    """The server closes silent connections, unfinished requests and unfinished handshakes, but not before the timeout."""
    server = start_admin(STORES | {"admin.idleTimeout": 500, "admin.portUnification": "true"})

    def lifetime(sent):
        begin = time.monotonic()
        with connect(server) as sock:
            sock.sendall(sent)
            while sock.recv(4096):
                pass
        return time.monotonic() - begin

    beginnings = [b"", b"GET /health/live HTT", b"GET /health/live HTTP/1.1\r\n\r\n", b"\x16\x03\x01"]
    with ThreadPoolExecutor(len(beginnings)) as pool:
        seconds = list(pool.map(lifetime, beginnings))
    assert all(0.5 <= one < 25 for one in seconds), f"{seconds}; the default is 30 s"


@pytest.mark.system
def test_few_descriptors(start_admin, cleanup):
    """With `ulimit -n 256` used up by clients and HTTP connections, probes get a response and the log opens new files."""
    config = {"maxClientCnxns": 0, "preAllocSize": 1024, "snapCount": 10}
    server = start_admin(config, launch=["--limit", "NOFILE", "256", "256"])
    clients = []
    with contextlib.suppress(Gone):
        while True:
            clients.append(Client(server))
            cleanup.callback(clients[-1].socket.close)
    wait_for("clients are rejected", lambda: "too many open files" in server.log())
    for _ in range(300):
        cleanup.enter_context(connect(server))
    assert fetch(server, LIVE).status == 200
    before = set(os.listdir(f"{server.data_folder}/zoo-1"))
    wait_for(
        "a new snapshot",
        lambda: (
            clients[0].set("/", b"x").err == OK
            and any(name.startswith("snapshot.") for name in set(os.listdir(f"{server.data_folder}/zoo-1")) - before)
        ),
    )
    assert "ERROR" not in server.log(), server.log()


@pytest.mark.system
def test_little_memory(start_admin):
    """With 512 MiB, the HTTP threads leave enough memory for writes, and an oversized listing fails."""
    server = start_admin({"tickTime": 100, "maxSessionTimeout": 40_000, "zoo.shards": 1, "zoo.memory": "512m"})
    paths = [f"/commands/{name}" for name in ("mntr", "cons", "dirs", "envi", "conf", "srvr")] * 10
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda path: fetch(server, path).status, paths)) == {200}
    # The watches take 1 MB, but their list repeats each path for each session.
    watchers = [Client(server) for _ in range(20)]
    for watcher in watchers:
        watcher.ask(Op.SET_WATCHES, set_watches_body(0, exist=[f"/{number:0990}" for number in range(1000)]))
    assert b"would not fit in memory" in fetch(server, "/commands/watches").body
    for watcher in watchers:
        watcher.end()
    server.check_healthy()
