"""Kerberos for clients, against a real KDC."""

import contextlib
import os
import struct
import subprocess
import sys

import pytest

from tests.system.clients.credentials import digest_md5, sasl_keys
from tests.system.lib.client import Client
from tests.system.lib.kdc import REALM, Kdc, gssapi_exchange
from tests.system.lib.servers import APACHE_CLASS_PATH, JVM_FLAGS, zoo_binary

SERVICE, SASL, WHO_AM_I = "zookeeper/localhost", 102, 107
REMOVE_BOTH = {"kerberos.removeHostFromPrincipal": "true", "kerberos.removeRealmFromPrincipal": "true"}
KAZOO = """
import sys
from kazoo.client import KazooClient
from kazoo.security import make_acl
client = KazooClient(sys.argv[1], sasl_options={"mechanism": "GSSAPI", "service": "zookeeper"})
client.start()
print(client.get_acls(client.create("/kazoo", acl=[make_acl("auth", "", all=True)]))[0][0].id.id)
"""


@pytest.fixture(scope="module")
def kdc(tmp_path_factory):
    principals = [SERVICE, "other/localhost", "alice", "hbase/node1"]
    with contextlib.closing(Kdc(tmp_path_factory.mktemp("kerberos") / "kdc", principals)) as kdc:
        yield kdc.start()


@pytest.fixture
def kerberized(kdc, start_server, tmp_path):
    """Starts a server that gets its files from JVM flags, one of them through a property in the JAAS file."""

    def start(config=(), kind="zoo", launch=()):
        keys = sasl_keys(tmp_path, kdc.section("Server", SERVICE).replace(str(kdc.folder), "${key.tabs}"))
        flags = [
            f"-Djava.security.auth.login.config={keys.pop('java.security.auth.login.config')}",
            f"-Djava.security.krb5.conf={kdc.config}",
            f"-Dkey.tabs={kdc.folder}",
        ]
        return start_server(
            keys | dict(config), kind, jvm_flags=[*JVM_FLAGS, *flags], environment={"SERVER_JVMFLAGS": " ".join(flags)}, launch=launch
        )

    return start


@pytest.fixture
def log_in(kdc, monkeypatch):
    """Returns the response to `whoAmI` after a login, or None if it fails. The sent tokens are added to `tokens`."""

    def log_in(server, principal, authzid="", service="zookeeper@localhost", tokens=None):
        for name, value in kdc.kinit(principal).items():
            monkeypatch.setenv(name, value)
        client, tokens = Client(server), [] if tokens is None else tokens
        if gssapi_exchange(lambda token: tokens.append(token) or ask(client, token), service, authzid):
            return identities(client)

    return log_in


def ask(client, token):
    reply = client.ask(SASL, struct.pack(">i", len(token)) + token)
    return reply.body[4:] if reply.err == 0 else None


def identities(client):
    body, texts = client.ask(WHO_AM_I).body[4:], []
    while body:
        end = 4 + struct.unpack_from(">i", body)[0]
        texts, body = [*texts, body[4:end].decode()], body[end:]
    return {scheme: name for scheme, name in zip(texts[::2], texts[1::2]) if scheme != "ip"}


def run(command, environment=(), **options):
    return subprocess.run(
        command, env=os.environ | dict(environment), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=60, **options
    ).stdout


@pytest.mark.kdc
@pytest.mark.kazoo
def test_kazoo_and_the_shell_log_in_with_a_ticket(kdc, kerberized):
    server = kerberized({"sessionRequireClientSASLAuth": "true"})
    address, ticket = f"localhost:{server.port}", kdc.kinit("alice")
    assert run([sys.executable, "-c", KAZOO, address], ticket).splitlines()[-1] == f"alice@{REALM}"
    shell = [zoo_binary(), "shell", "-server", address, "--kerberos"]
    assert f"sasl: alice@{REALM}" in run([*shell, "whoami"], ticket)
    assert "rejected the Kerberos ticket" in run([*shell, "--kerberos-service", "other", "whoami"], ticket)
    assert "No Kerberos credentials" in run([*shell, "whoami"], ticket | {"KRB5CCNAME": f"FILE:{kdc.folder}/none"})


@pytest.mark.kdc
@pytest.mark.apache
def test_the_java_client_logs_in_with_a_keytab(kdc, kerberized, tmp_path):
    server = kerberized(REMOVE_BOTH | {"sessionRequireClientSASLAuth": "true"})
    (tmp_path / "client.conf").write_text(kdc.section("Client", "hbase/node1"))
    said = run(
        [
            "java",
            *JVM_FLAGS,
            f"-Djava.security.auth.login.config={tmp_path}/client.conf",
            f"-Djava.security.krb5.conf={kdc.config}",
            f"-Dzookeeper.server.principal={SERVICE}",
            "-cp",
            APACHE_CLASS_PATH,
            "org.apache.zookeeper.ZooKeeperMain",
            "-waitforconnection",
            "-server",
            f"localhost:{server.port}",
        ],
        input="whoami\ncreate /java x sasl:hbase:cdrwa\nquit\n",
    )
    assert "sasl: hbase\n" in said and "Created /java" in said, said[-3000:]


@pytest.mark.kdc
def test_a_replayed_ticket_and_a_ticket_for_another_service_fail(kerberized, log_in):
    server, tokens = kerberized(), []
    assert log_in(server, "alice", tokens=tokens) == {"sasl": f"alice@{REALM}"}
    assert log_in(server, "alice", service="other@localhost") is None
    for token in (tokens[0], b"", b"\x60\x82garbage", bytes(70_000)):
        assert ask(Client(server), token) is None


@pytest.mark.kdc
@pytest.mark.mounts
def test_logins_need_no_space_in_var_tmp(kerberized, log_in):
    server, tokens = kerberized(launch=["--mount", "tmpfs", "nr_inodes=1", "/var/tmp"]), []
    assert log_in(server, "alice", tokens=tokens) == {"sasl": f"alice@{REALM}"}
    assert ask(Client(server), tokens[0]) is None


@pytest.mark.kdc
def test_cve_2026_100252_authzid_never_selects_the_identity(kerberized, log_in):
    server = kerberized(REMOVE_BOTH | {"security.auth_to_local": "RULE:[2:$1]", "superUser": "hbase"})
    assert log_in(server, "alice", authzid="hbase") == {"sasl": f"alice@{REALM}"}, "no rule applies to alice"
    assert log_in(server, "hbase/node1", authzid="alice") == {"sasl": "hbase", "super": ""}


@pytest.mark.kdc
@pytest.mark.apache
@pytest.mark.full
@pytest.mark.parametrize(
    "config",
    [
        {},
        REMOVE_BOTH,
        {"kerberos.removeHostFromPrincipal": "TRUE", "kerberos.removeRealmFromPrincipal": "true"},
        REMOVE_BOTH | {"security.auth_to_local": "RULE:[2:$1@$0](hb.*)s/(.*)@.*/$1_x/"},
        {"security.auth_to_local": "RULE:[2:$1/$2] RULE:[1:$1$1]s/[ai]/_/g DEFAULT"},
    ],
)
def test_the_ids_are_those_of_apache(kerberized, log_in, config):
    ours, theirs = kerberized(config), kerberized(config, "apache")
    for principal in ("alice", "hbase/node1"):
        expected = log_in(theirs, principal, f"{principal}@{REALM}")
        assert expected and log_in(ours, principal, f"{principal}@{REALM}") == expected


def test_the_users_of_kafkas_plain_login_module_count(start_server, tmp_path):
    jaas = 'Server { org.apache.kafka.common.security.plain.PlainLoginModule required username="a" user_kafka="k"; };'
    client = Client(start_server(sasl_keys(tmp_path, jaas)))
    assert ask(client, digest_md5(ask(client, b""), "kafka", "k")).startswith(b"rspauth=")
    assert identities(client) == {"sasl": "kafka"}


def test_ids_that_depend_on_the_default_realm_need_the_library(new_server, tmp_path):
    (tmp_path / "libgssapi_krb5.so.2").touch()  # hides the real one
    keys = sasl_keys(tmp_path, 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required "user_bob@A"="b"; };')

    def start(config):
        return new_server(keys | config, environment={"LD_LIBRARY_PATH": str(tmp_path)})

    code, output = start(REMOVE_BOTH).fails_to_start()
    assert code == 2 and "bob@A depends on the default realm" in output and "libgssapi-krb5-2" in output, output
    for config, expected in ({}, "bob@A"), (REMOVE_BOTH | {"security.auth_to_local": "RULE:[1:$1] DEFAULT"}, "bob"):
        (server := start(config)).start()
        client = Client(server)
        assert ask(client, digest_md5(ask(client, b""), "bob@A", "b"))
        assert identities(client) == {"sasl": expected}


def test_the_binary_needs_no_kerberos_library():
    libraries = run(["ldd", zoo_binary()])
    assert "libc.so" in libraries and "krb5" not in libraries
