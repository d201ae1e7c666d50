"""The settings and limits of the HTTP ports: TLS, occupied ports, paths, timeouts, descriptors and address space.

    tests/py admin.tls              all cases
    tests/py admin.tls https taken  the cases whose names contain one of the words
"""

import contextlib
import http.client
import os
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests import ROOT
from tests.admin.cases import admin_address, run_cases, status, zoo_server
from tests.lib.web import admin_keys, fetch
from tests.faults.common import WAIT_SECONDS_MAX, Client, Gone, new_server, wait_for
from tests.lib.ensemble import Ensemble
from tests.lib.frames import Op, set_watches_body
from tests.lib.servers import free_port

HSTS = "Strict-Transport-Security"
LIVE = "/health/live"
PROMETHEUS = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"


def store(name):
    return os.path.join(ROOT, "tests", "stores", name)


def stores(prefix="ssl.quorum"):
    return {f"{prefix}.keyStore.location": store("server_keytool.jks"), f"{prefix}.keyStore.password": "apassword",
            f"{prefix}.trustStore.location": store("trust.jks"), f"{prefix}.trustStore.password": "apassword"}


def tls(certificate=None, version=ssl.TLSVersion.TLSv1_3):
    """A client's context that verifies the server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(store("ca.pem"))
    context.minimum_version = context.maximum_version = version
    if certificate:
        context.load_cert_chain(store(certificate))
    return context


def is_rejected(server, context):
    try:
        fetch(server, LIVE, tls=context)
    except (ssl.SSLError, ConnectionError, http.client.BadStatusLine):
        return True
    return False


def connect(server):
    return socket.create_connection((server.host, server.keys["admin.serverPort"]), WAIT_SECONDS_MAX)


@contextlib.contextmanager
def started(config, **more):
    with new_server(admin_keys() | config, **more) as server:
        server.start()
        wait_for("the banner", lambda: "reach it" in server.log())
        yield server


def force_https():
    """Only HTTPS works, even with port unification. `status` uses TLS on the admin port and on the client port."""
    secure_port = free_port()
    client_tls = stores("ssl") | {"secureClientPort": secure_port, "ssl.clientAuth": "none"}
    with started(stores() | client_tls | {"admin.forceHttps": "true", "admin.portUnification": "true"}) as server:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            for path, code in ((LIVE, 200), ("/no/such", 404)):
                response = fetch(server, path, tls=tls(version=version))
                assert (response.status, response.headers[HSTS]) == (code, "max-age=86400; includeSubDomains"), response
        assert is_rejected(server, None)
        assert f"console     https://{admin_address(server)}/" in server.log()
        assert f"admin port  {admin_address(server)} (HTTPS)" in zoo_server("run", server.config_file, "--check").stdout
        addresses = (admin_address(server), f"{server.host}:{secure_port}")
        output = status(*addresses, options=["--cacert", store("ca.pem")])
        assert output["verdict"] == "healthy", output
        assert all("--tls" in one["reason"] for one in status(*addresses)["servers"]), status(*addresses)
        assert status(*addresses, options=["--cacert", store("stranger.pem")])["reason"] == "no server responds"


def port_unification():
    """One port accepts both protocols, and sends HSTS only over TLS. Without the setting it rejects TLS."""
    with started(stores() | {"admin.portUnification": "true"}) as server:
        plain, secure = fetch(server, LIVE), fetch(server, LIVE, tls=tls())
        assert (plain.status, HSTS in plain.headers, secure.status, HSTS in secure.headers) == (200, False, 200, True)
    with started(stores()) as server:
        assert is_rejected(server, tls()) and fetch(server, LIVE).status == 200


def client_certificates():
    """With needClientAuth, only a valid certificate from a trusted CA is accepted."""
    with started(stores() | {"admin.forceHttps": "true", "admin.needClientAuth": "true"}) as server:
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            assert fetch(server, LIVE, tls=tls("client.pem", version)).status == 200
            for certificate in (None, "stranger.pem", "client_expired.pem"):
                assert is_rejected(server, tls(certificate, version)), (certificate, version)
        trust = ["--cacert", store("ca.pem")]
        assert status(admin_address(server), options=trust)["verdict"] == "unavailable"
        assert status(admin_address(server), options=[*trust, "--cert", store("client.pem")])["verdict"] == "healthy"


def port_taken():
    """A standalone server exits with advice. A member warns and serves, because the quorum may need it."""
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        port = taken.getsockname()[1]
        admin = admin_keys() | {"admin.serverPort": port}
        metrics = {"metricsProvider.className": PROMETHEUS, "metricsProvider.httpHost": "127.0.0.1", "metricsProvider.httpPort": port}
        for config, expected, key in ((admin, 4, "admin.serverPort"), (metrics, 1, "metricsProvider.httpPort")):
            with new_server(config) as server:
                code, output = server.fails_to_start()
                assert code == expected and str(port) in output and f"what to do: set {key} to a free port" in output, (code, output)
                assert f"127.0.0.1:{port} (HTTP)" in zoo_server("run", server.config_file, "--check").stdout
        with Ensemble(["zoo"] * 2, config=admin, label="tls") as ensemble:
            ensemble.start()
            wait_for("the banner", lambda: "reach it" in ensemble[1].log())
            assert "cannot open the admin port" in ensemble[1].log() and "  console  " not in ensemble[1].log()


def command_url():
    """admin.commandURL moves the commands and nothing else, even if they move to the root."""
    for url, path in (("/zk/admin", "/zk/admin/ruok"), ("/", "/ruok")):
        with started({"admin.commandURL": url}) as server:
            assert fetch(server, path).json() == {"command": "ruok", "error": None}
            assert fetch(server, LIVE).json()["live"]
            assert url == "/" or fetch(server, "/commands/ruok").status == 404


def idle_timeout():
    """The server closes silent connections, unfinished requests and unfinished handshakes, but not before the timeout."""
    with started(stores() | {"admin.idleTimeout": 500, "admin.portUnification": "true"}) as server:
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


def few_descriptors():
    """With `ulimit -n 256` used up by clients and HTTP connections, probes get a response and the log opens new files."""
    config = {"maxClientCnxns": 0, "preAllocSize": 1024, "snapCount": 10}
    with started(config, launch=["--limit", "NOFILE", "256", "256"]) as server, contextlib.ExitStack() as sockets:
        clients = []
        with contextlib.suppress(Gone):
            while True:
                clients.append(Client(server))
                sockets.callback(clients[-1].socket.close)
        wait_for("clients are rejected", lambda: "too many open files" in server.log())
        for _ in range(300):
            sockets.enter_context(connect(server))
        assert fetch(server, LIVE).status == 200
        before = set(os.listdir(f"{server.data_folder}/zoo-1"))
        wait_for("a new snapshot", lambda: clients[0].set("/", b"x") == 0 and any(
            name.startswith("snapshot.") for name in set(os.listdir(f"{server.data_folder}/zoo-1")) - before))
        assert "ERROR" not in server.log(), server.log()


def small_address_space():
    """Under the smallest `ulimit -v`, the HTTP threads leave enough address space for writes, and an oversized listing fails."""
    limit = str(512 << 20)
    with started({"tickTime": 100, "zoo.shards": 1}, launch=["--limit", "AS", limit, limit]) as server:
        paths = [f"/commands/{name}" for name in ("mntr", "cons", "dirs", "envi", "conf", "srvr")] * 10
        with ThreadPoolExecutor(8) as pool:
            assert set(pool.map(lambda path: fetch(server, path).status, paths)) == {200}
        assert server.status("VmSize") < 384, f"{server.status('VmSize')} MiB; writes are refused above three quarters of the limit"
        # The watches take 1 MB, but their list repeats each path for each session.
        watchers = [Client(server) for _ in range(20)]
        for watcher in watchers:
            watcher.ask(Op.SET_WATCHES, set_watches_body(0, exist=[f"/{number:0990}" for number in range(1000)]))
        assert b"would not fit in memory" in fetch(server, "/commands/watches").body
        for watcher in watchers:
            watcher.end()
        server.check_healthy()


if __name__ == "__main__":
    sys.exit(run_cases([force_https, port_unification, client_certificates, port_taken, command_url, idle_timeout, few_descriptors,
                        small_address_space]))
