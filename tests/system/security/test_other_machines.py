"""What the admin port shows to other machines. A firewall may keep them from the client port, and not from this one."""

import http.client
import subprocess
from contextlib import closing

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, digest_id, path_watch
from tests.system.lib.servers import private_network
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.namespaces

OWN, OTHER = "10.99.0.1", "10.99.0.2"
DEFAULTS = {"admin.enableServer": None, "clientPortAddress": None, "DigestAuthenticationProvider.superDigest": digest_id("super:secret")}
PRIVATE = [
    *(f"/commands/{name}" for name in ("dump", "cons", "wchc", "wchp", "top")),
    *(f"/console/api/{name}" for name in ("znode?path=/db-7", "children?path=/", "search?path=/&filter=db", "sessions", "watches")),
]
PUBLIC = [
    "/metrics",
    "/health/live",
    "/health/ready",
    "/console/api/overview",
    *(f"/commands/{name}" for name in ("mntr", "ruok", "srvr", "stat")),
]


@pytest.fixture
def start(cleanup, start_server):
    cleanup.enter_context(private_network())
    for address in OWN, OTHER:
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)

    def start(keys=()):
        server = start_server(DEFAULTS | dict(keys))
        client = Client(server.keys.get("clientPortAddress") or server.host, server.port)
        assert client.create("/db-7", b"secret").err == client.create("/db-7/leader", flags=1).err == OK
        assert client.ask(Op.GET_DATA, path_watch("/db-7", True)).err == OK
        wait_for("the console serves", lambda: get("/console/api/znode?path=/db-7", "127.0.0.1", "127.0.0.1")[0] == 200)
        return client

    return start


def get(path, source=OTHER, host=OWN, **headers):
    with closing(http.client.HTTPConnection(host, 8080, timeout=60, source_address=(source, 0))) as connection:
        connection.request("GET", path, headers={"X-Zoo-Console": "1"} | headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_other_machines_get_only_figures(start):
    client = start()
    for path in PRIVATE + PUBLIC:
        for headers in {}, {"Authorization": "digest any:password"}:
            status, text = get(path, **headers)
            assert status == (200 if path in PUBLIC else 401), (path, text)
            assert not any(secret in text for secret in ("db-7", "c2VjcmV0", f"{client.session:x}", str(client.session))), (path, text)
    assert [get(path, OWN)[0] for path in PRIVATE] == [200] * len(PRIVATE)
    assert "/db-7/leader" in get("/commands/dump", Authorization="digest super:secret")[1]
    assert get("/commands/dump", "127.0.0.1", "127.0.0.1", Forwarded=f"for={OTHER}")[0] == 401


@pytest.mark.parametrize("keys", [{"admin.serverAddress": "0.0.0.0"}, {"admin.console.browse": "true"}], ids=str)
def test_the_operator_can_share_the_port(start, keys):
    start(keys)
    assert [get(path)[0] for path in PRIVATE] == [200] * len(PRIVATE)


def test_the_port_follows_the_client_port(start):
    start({"clientPortAddress": "127.0.0.1"})
    with pytest.raises(ConnectionRefusedError):
        get("/health/live")
