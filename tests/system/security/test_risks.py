"""`run --check` reports a risk exactly if a stranger gets through. The servers listen on loopback, and the check is told
that they listen everywhere."""

import base64
import hashlib
import http.client

import pytest

from tests.system.admin.exposition import metrics_keys
from tests.system.clients.credentials import JAAS, digest_md5, sasl_keys
from tests.system.ensemble.secured import Authority, probe
from tests.system.ensemble.test_sasl import DIGEST, Probe, step_keys
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, buffer, string
from tests.system.lib.tls import client_context, store, tls_keys
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, fetch

ADDRESSES = ("clientPortAddress", "secureClientPortAddress", "admin.serverAddress", "metricsProvider.httpHost")
SASL = {"sessionRequireClientSASLAuth": "true"}
HTTPS = {"admin.forceHttps": "true", "admin.ssl.keyStore.location": store("server.pem")}
CERTIFIED = HTTPS | {"admin.needClientAuth": "true", "admin.ssl.trustStore.location": store("trust.pem")}


def reports(server, risk, *more):
    exposed = [f"-D{key}=0.0.0.0" for key in ADDRESSES if key in server.keys]
    done = zoo_server("run", server.config_file, "--check", *exposed, *more)
    assert done.returncode == 0, done
    return any(line.startswith("  unprotected") and risk in line for line in done.stdout.splitlines())


def enforced(schemes):
    return {"enforce.auth.enabled": "true", "enforce.auth.schemes": schemes}


def super_digest(password):
    digest = base64.b64encode(hashlib.sha1(f"super:{password}".encode()).digest()).decode()
    return {"DigestAuthenticationProvider.superDigest": f"super:{digest}"}


def add_auth(client, credentials):
    client.ask(Op.AUTH, bytes(4) + string("digest") + buffer(credentials), xid=-4)


def log_in(client, password):
    challenge = client.ask(Op.SASL, buffer(b"")).body[4:]
    client.ask(Op.SASL, buffer(digest_md5(challenge, "jack", password)))


def stranger_reads(server):
    """Tries no login, an invented password, an empty one and a wrong one."""
    for login in (lambda _: None, lambda it: add_auth(it, b"any:thing"), lambda it: log_in(it, ""), lambda it: log_in(it, "x")):
        try:
            client = Client(server)
            login(client)
            if client.get("/").err == OK:
                return True
        except Gone:
            pass
    return False


def stranger_is_super(server):
    with Client(server) as client:
        add_auth(client, b"super:")
        return b"super" in client.ask(Op.WHO_AM_I).body.replace(b"digest\0\0\0\5super", b"")


def get(server, path, **options):
    """The body of a successful response to a stranger, with or without TLS."""
    for tls in (None, client_context()):
        try:
            response = fetch(server, path, tls=tls, **options)
            if response.status == 200:
                return response.body
        except OSError, http.client.HTTPException:
            pass
    return b""


def stranger_sees_znodes(server):
    return b"zookeeper" in get(server, "/console/api/children?path=/", headers={"X-Zoo-Console": "1"})


def stranger_sheds(server):
    """A client that may log in adds its address to the ACL of `/`."""
    zoo_server(
        "shell", "-server", server.address, "--auth", "sasl:jack:secret", "setAcl", "/", "world:anyone:cdrwa,ip:127.0.0.1:cdrwa", check=True
    )
    return b"connections_shed" in get(
        server, "/commands/shed_connections", method="POST", headers={"Authorization": "ip"}, body='{"percentage": 0}'
    )


RISKS = {
    "clients need no login": (
        stranger_reads,
        [{}, enforced("digest"), enforced("sasl,ip"), SASL | {"jaas": JAAS.replace('"secret"', '""')}],
        [
            SASL,
            enforced("sasl"),
            SASL | {"allowSaslFailedClients": "true"},
            enforced("sasl,digest") | {"DigestAuthenticationProvider.enabled": "false"},
        ],
    ),
    "can be the super user": (stranger_is_super, [super_digest("")], [super_digest("secret")]),
    "four-letter commands need no login": (
        lambda server: "SessionTracker" in server.four_letters("dump"),
        [SASL | {"4lw.commands.whitelist": "*"}],
        [SASL | {"4lw.commands.whitelist": "srvr,mntr,ruok"}],
    ),
    "anybody can read the admin port": (
        lambda server: bool(get(server, "/commands/ruok")),
        [{}, HTTPS, CERTIFIED | {"admin.forceHttps": "false", "admin.portUnification": "true"}],
        [CERTIFIED],
    ),
    "shows znode data": (stranger_sees_znodes, [{}, enforced("ip")], [SASL, {"admin.console.browse": "false"}, CERTIFIED]),
    "can run admin commands": (
        stranger_sheds,
        [{}, SASL | {"admin.clientControl.enabled": "true"}],
        [SASL, {"admin.clientControl.enabled": "false"}, CERTIFIED],
    ),
}


@pytest.mark.parametrize("risk", RISKS)
def test_a_risk_of_one_server_is_reported_if_it_is_real(start_server, tmp_path, risk):
    attack, open_setups, closed_setups = RISKS[risk]
    for is_open, keys in [(True, keys) for keys in open_setups] + [(False, keys) for keys in closed_setups]:
        keys = dict(keys)
        server = start_server(admin_keys() | sasl_keys(tmp_path, keys.pop("jaas", JAAS)) | keys)
        if is_open:
            wait_for(f"the attack succeeds with {keys}", lambda: attack(server))
        else:
            wait_for(
                "the admin port works",
                lambda: (
                    "admin.forceHttps" in keys or b"zookeeper" in get(server, "/console/api/overview") or get(server, "/console/api/member")
                ),
            )
            assert not attack(server), keys
        assert reports(server, risk) == is_open, keys
        server.close()


@pytest.mark.parametrize("client_auth", ["need", "want"])
def test_a_tls_port_keeps_strangers_out_only_if_it_needs_certificates(start_server, client_auth):
    server = start_server(tls_keys() | {"ssl.clientAuth": client_auth})
    try:
        is_open = Client(server, tls=client_context()).get("/").err == OK
    except Gone:
        is_open = False
    assert is_open == (client_auth == "want") == reports(server, "clients need no login", "-DclientPortAddress=127.0.0.1")


@pytest.mark.parametrize("is_secure", [False, True])
def test_the_metrics_port(start_server, is_secure):
    keys = metrics_keys()
    port = keys.pop("metricsProvider.httpPort")
    keys |= (
        {
            "metricsProvider.httpsPort": port,
            "metricsProvider.ssl.keyStore.location": store("server.pem"),
            "metricsProvider.ssl.trustStore.location": store("trust.pem"),
        }
        if is_secure
        else {"metricsProvider.httpPort": port}
    )
    server = start_server(keys)
    assert bool(get(server, "/metrics", port=port)) == reports(server, "read the metrics port") == (not is_secure)


def test_paths_need_a_login_where_clients_do(start_server, tmp_path):
    server = start_server(admin_keys() | sasl_keys(tmp_path) | SASL)
    client = Client(server)
    log_in(client, "secret")
    client.create("/hidden", flags=1)
    assert client.ask(Op.GET_DATA, string("/hidden") + b"\1").err == OK
    for path in (
        "/commands/dump",
        "/commands/watches",
        "/commands/watches_by_path",
        "/console/api/watches",
        f"/console/api/session?id={client.session & (1 << 64) - 1:#x}",
    ):
        assert fetch(server, path).status == 401, path
        assert not get(server, path, headers={"Authorization": "digest any:thing"}), path
        assert "console" in path or b"/hidden" in get(server, path, headers={"Authorization": "sasl jack:secret"}), path


@pytest.mark.openssl
@pytest.mark.parametrize("setup", ["separate", "one CA", "merged", "admin port"])
def test_a_clients_certificate_joins_only_with_a_report(new_ensemble, tmp_path, setup):
    members = Authority(tmp_path, "members")
    clients = members if setup in ("one CA", "admin port") else Authority(tmp_path, "clients")
    keys = members.keys() | {"ssl.keyStore.location": clients.issue("IP:127.0.0.1"), "ssl.trustStore.location": clients.certificate}
    more = ["-DquorumListenOnAllIPs=true"]
    if setup == "merged":
        (tmp_path / "both.pem").write_text(members.certificate.read_text() + clients.certificate.read_text())
        keys["ssl.quorum.trustStore.location"] = tmp_path / "both.pem"
    elif setup == "admin port":
        more += ["-Dadmin.enableServer=true", "-Dadmin.forceHttps=true", "-Dadmin.needClientAuth=true"]
    else:
        keys["client.portUnification"] = "true"
    ensemble = new_ensemble(["zoo"] * 2, config=keys)
    leader = ensemble.start()
    is_open = setup != "separate"
    assert probe(ensemble, leader, 77, clients.issue("IP:127.0.0.1")) == (is_open, is_open)
    assert reports(ensemble[leader], "can pose as", *more) == is_open


@pytest.mark.parametrize("password", ["secret", ""])
def test_an_empty_password_between_servers_is_no_protection(new_ensemble, tmp_path, password):
    keys = sasl_keys(tmp_path, DIGEST.replace('"secret"', f'"{password}"')) | step_keys(3)
    ensemble = new_ensemble(config=keys)
    leader = ensemble.start()
    has_joined = Probe(ensemble, leader, "quorum").log_in("peer", "") is not None
    assert has_joined == reports(ensemble[leader], "can pose as a member", "-DquorumListenOnAllIPs=true") == (not password)
