"""Settings of real installations either protect the server, or keep it from starting."""

import http.client
from pathlib import Path

import pytest

from tests.system.admin.exposition import metrics_keys
from tests.system.clients.credentials import digest_md5, sasl_keys
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, buffer
from tests.system.lib.servers import free_port
from tests.system.lib.tls import client_context, store, tls_keys
from tests.system.lib.web import fetch
from tests.system.security.test_guesses import sasl_login

SASL_REQUIRED = -124


def check(new_server, keys, **environment):
    server = new_server(keys)
    server.write_config()
    done = zoo_server("run", server.config_file, "--check", env=environment)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("variable", ["KAFKA_OPTS", "JAVA_TOOL_OPTIONS"])
def test_flags_require_sasl(start_server, tmp_path, variable):
    keys = sasl_keys(tmp_path) | {"sessionRequireClientSASLAuth": "true"}
    flags = " ".join(f"-D{'' if key.startswith('java.') else 'zookeeper.'}{key}={value}" for key, value in keys.items())
    server = start_server(environment={variable: f"-Xmx1g {flags}"})
    assert Client(server).get("/").err == SASL_REQUIRED
    assert sasl_login(server, "jack", "secret") == OK


def test_harmless_keys_pass_the_check(new_server):
    explained = {
        "requireClientAuthScheme": "sasl",
        "jaasLoginRenew": 3600000,
        "quorum.auth.learner.loginContext": "QuorumLearner",
        "quorum.auth.server.loginContext": "QuorumServer",
        "tcpKeepAlive": "true",
        "clientTcpKeepAlive": "true",
        "enableEagerACLCheck": "true",
        "netty.server.earlyDropSecureConnectionHandshakes": "true",
    }
    silent = {"ssl.sslProvider": "JDK", "quorum.cnxn.threads.size": 20}
    code, output = check(new_server, explained | silent)
    assert code == 0, output
    assert all(f"{key}: ignored" in output for key in explained) and not any(key in output for key in silent), output


def test_missing_protections_are_refused(new_server):
    for keys, flags, text in [
        ({"sessionRequireClientSaslAuth": "true"}, "", "write sessionRequireClientSASLAuth"),
        ({"enforce.auth.enabled": "yes"}, "", "write exactly enforce.auth.enabled=true"),
        ({"authProvider.1": "com.example.StrictProvider"}, "", "cannot load the Java class"),
        (
            {
                "metricsProvider.className": "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider",
                "metricsProvider.httpsPort": 7443,
            },
            "",
            "TLS needs a private key",
        ),
        ({"admin.enableServer": "true", "admin.forceHttps": "true", "ssl.quorum.ocsp": "true"}, "", "OCSP is not supported"),
        (tls_keys() | {"ssl.ocsp": "true"}, "", "OCSP is not supported"),
        (tls_keys() | {"ssl.keyStore.type": "BCFKS"}, "", "BCFKS"),
        ({}, "-Dzookeeper.sslQuorum=true", "KAFKA_OPTS: sslQuorum: has no effect as a flag"),
        ({"ssl.crl": "true"}, "-Dcom.sun.net.ssl.checkRevocation=TRUE", "set both ssl.crl and ssl.quorum.crl"),
        ({"ssl.quorum.hostnameVerification": "yes"}, "", "write exactly ssl.quorum.hostnameVerification=true"),
        ({"zookeeper.skipACL": "yes"}, "", "ignores this line because of its prefix"),
    ]:
        code, output = check(new_server, keys, KAFKA_OPTS=flags)
        assert code == 2 and text in output, output


def test_a_misspelled_tls_key_fails_the_check(new_server):
    code, output = check(new_server, {"ssl.quorum.enabledProtocol": "TLSv1.3"})
    assert code == 1 and "did you mean ssl.quorum.enabledProtocols?" in output, output


def test_metrics_over_https(start_server):
    port = free_port()
    server = start_server(
        metrics_keys()
        | {
            "metricsProvider.httpPort": None,
            "metricsProvider.httpsPort": port,
            "metricsProvider.ssl.keyStore.location": store("server.pem"),
            "metricsProvider.ssl.trustStore.location": store("ca.pem"),
        }
    )
    assert b"znode_count" in fetch(server, "/metrics", port=port, tls=client_context("client.pem")).body
    for tls in None, client_context(), client_context("untrusted.pem"):
        with pytest.raises((OSError, http.client.BadStatusLine)):
            fetch(server, "/metrics", port=port, tls=tls)
    summary = zoo_server("run", server.config_file, "--check").stdout
    assert f":{port} (HTTPS)" in summary and ":7000" not in summary, summary


def test_a_protection_applies_under_a_condition_in_another_file(new_server, tmp_path):
    (tmp_path / "security.env").write_text('SERVER_JVMFLAGS="$SERVER_JVMFLAGS -Dzookeeper.sessionRequireClientSASLAuth=true"')
    server = new_server(sasl_keys(tmp_path))
    Path(server.config_file).with_name("java.env").write_text(f"[ -f {tmp_path}/security.env ] && . {tmp_path}/security.env")
    server.start()
    assert Client(server).get("/").err == SASL_REQUIRED


@pytest.mark.apache
def test_auth_to_local_gives_apaches_ids(start_server, tmp_path):
    """Each realm selects one rule."""
    rules = [
        r"s/@\QR0.TEST\E$//",
        "s/.*/x/g",
        r"s/@.*|[0-9]*/_/g",
        r"s/[^\p{Alpha}]|\</-/g",
        r"s/(?i)(H)(x)?b(.*?)@.*/$3$2$1\$$10/",
        r"s/[\Q-.@\E]{1,2}//g",
        r"s/^\w|\d@[^a-z]+$/./g",
    ]
    users = [f"hb-as.e12/h1@R{number}.TEST" for number in range(len(rules))]
    value = " ".join(rf"RULE:[2:$1@$0](.*@\QR{number}.TEST\E){rule}" for number, rule in enumerate(rules))
    keys = sasl_keys(
        tmp_path,
        "Server { org.apache.zookeeper.server.auth.DigestLoginModule required "
        + " ".join(f'"user_{user}"="pw"' for user in users)
        + "; };",
    )
    keys |= {"security.auth_to_local": value.replace("\\", "\\\\"), "kerberos.removeRealmFromPrincipal": "true"}
    flags = [f"-Djava.security.auth.login.config={tmp_path}/jaas.conf", "-Dzookeeper.fips-mode=false"]

    def identity(server, user):
        with Client(server) as client:
            challenge = client.ask(Op.SASL, buffer(b"")).body[4:]
            assert client.ask(Op.SASL, buffer(digest_md5(challenge, user, "pw", authzid=user))).err == OK
            return client.ask(Op.WHO_AM_I).body

    ours, theirs = (
        [identity(server, user) for user in users] for server in (start_server(keys, kind, jvm_flags=flags) for kind in ("zoo", "apache"))
    )
    assert ours == theirs and not any(b".TEST" in found for found in ours)
