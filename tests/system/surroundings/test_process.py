"""Signals, JVM flags and environment files. Each scenario runs with both servers: ours has Apache's outcome, or refuses to start."""

import os
import re
import signal
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.system import ROOT
from tests.system.clients.credentials import sasl_keys
from tests.system.lib import tls
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.servers import NETTY_CLASS_PATH, free_port, private_network, zoo_binary
from tests.system.lib.wait import wait_for

SASL = "-Dzookeeper.sessionRequireClientSASLAuth=true"
CLEAN = f'export SERVER_JVMFLAGS="{SASL}"\n'
# What Apache's zkServer.sh and Debian's service do.
APACHE_SCRIPT = """for file in environment zookeeper-env.sh java.env; do [ -f $file ] && . ./$file; done
java=$1; shift; exec "$java" $JAVA_OPTS $SERVER_JVMFLAGS $JVMFLAGS ${ZOOMAIN%org.apache.*} "$@" """


def stranger(server):
    try:
        return "served" if Client(server).get("/zookeeper").err == OK else "rejected"
    except Gone:
        return "rejected"


def accepts(host, port):
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
        return sock.connect_ex((host, port)) == 0


def tls_versions(server):
    def works(version):
        try:
            with socket.create_connection((server.host, server.secure_port)) as sock:
                tls.client_context("client.pem", version).wrap_socket(sock, server_hostname="localhost").close()
        except OSError:
            return False
        return True

    return [version.name for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3) if works(version)]


def survives(*signals):
    """SIGQUIT comes last. Its output shows that the server has taken the others."""

    def observe(server):
        for sign in (*signals, signal.SIGQUIT):
            server.send_signal(sign)
        wait_for("a dump", lambda: not server.alive() or re.search("Full thread dump|received SIGQUIT.*threads=.*signals", server.log()))
        return stranger(server) if server.alive() and "shutting down" not in server.log() else "ended"

    return observe


def ends_with(sign):
    def observe(server):
        server.send_signal(sign)
        server.wait_ended()
        return "ended"

    return observe


class Scenario(NamedTuple):
    outcome: object  # Apache's
    observe: Callable = stranger
    variables: tuple = ()
    files: tuple = ()
    keys: Callable = dict
    ignored: str = ""  # the signals that the server's parent ignores
    refusal: str = ""  # our server does not start, and says this
    warning: str = ""  # our server starts, and says this


def script(text, outcome="served", refusal="", name="java.env", warning=""):
    return Scenario(outcome, files=((name, text),), refusal=refusal, warning=warning)


def flags(text, outcome, observe=stranger, variable="JVMFLAGS", **options):
    return Scenario(outcome, observe, ((variable, text),), **options)


def secure():
    return tls.tls_keys() | {
        "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
        "ssl.protocol": "TLSv1.3",
        "ssl.ciphersuites": "TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    }


SCRIPTS = {
    "java.env": script(CLEAN, "rejected"),
    "zookeeper-env.sh": script(CLEAN, "rejected", name="zookeeper-env.sh"),
    "crlf": script(f'# SASL\r\n\r\nJVMFLAGS="{SASL} -Dx=y"\r\n', "rejected"),
    "crlf-continued": script(f'JVMFLAGS="{SASL} "\\\r\n"-Dx=y"\r\n', "no start", "CRLF"),
    "byte-order-mark": script(f"\ufeff{CLEAN}", refusal="byte order mark"),
    "spaces": script(f'JVMFLAGS = "{SASL} -Dx=hunter2"', refusal="java.env:1: bash cannot run"),
    "exported-spaces": script(f'export JVMFLAGS = "{SASL} -Dx=hunter2"', refusal="java.env:1: bash cannot run"),
    "no-quotes": script(f"JVMFLAGS=-Dx=hunter2 {SASL}", refusal="java.env:1: bash cannot run"),
    "no-break-space": script(CLEAN.replace(" ", "\xa0"), refusal="no-break space"),
    "typographic-quotes": script(f"JVMFLAGS=\u201c{SASL}\u201d", "no start", "typographic quote"),
    "dash": script(CLEAN.replace("-D", "\u2013D"), "no start", "typographic dash"),
    "wrong-variable": script(f'SERVER_JVM_FLAGS="{SASL}"', refusal="does not reach the server"),
    "overwritten": script(f"{CLEAN}SERVER_JVMFLAGS=-Xmx500m", refusal="does not reach the server"),
    "condition": script(f'if false; then JVMFLAGS="{SASL}"; fi', warning="sessionRequireClientSASLAuth: this flag does not reach"),
    "overwritten-after-a-condition": script(
        f"A=${{A:-1}}\nif true; then B=1; fi\n{CLEAN}SERVER_JVMFLAGS=-Xmx500m", refusal="java.env:3: sessionRequireClientSASLAuth"
    ),
    "hidden-status": script('export SERVER_JVMFLAGS="$(cat hunter2)"', warning="has printed errors"),
    "failed-command": script('SERVER_JVMFLAGS="$(cat hunter2)"', refusal="java.env:1: takes flags from a command that has failed"),
    "nothing-found": script(f'{CLEAN}JVMFLAGS="$JVMFLAGS -Dx=$(echo a | grep "b c")"', "rejected", warning="java.env:2: this command"),
    "comment": script(f"JVMFLAGS=-Dx=y\t# later: {SASL}"),
    "missing-file": script(". ./security.env", refusal="java.env:1: loads a file"),
    "syntax": script(f"PASSWORD=hunter2 )\n{CLEAN}", refusal="syntax error"),
    "debian": script(f'JAVA_OPTS="{SASL}"', "rejected", name="environment"),
    "debian-main": script(f'ZOOMAIN="{SASL} org.apache.zookeeper.server.quorum.QuorumPeerMain"', "rejected", name="environment"),
    "debian-unchanged": script('ZOOCFGDIR=/etc/zookeeper/conf\nJAVA_OPTS=""', name="environment"),
}
SCENARIOS = SCRIPTS | {
    "harmless-signals": Scenario("served", survives(signal.SIGPIPE, signal.SIGXFSZ, signal.SIGCHLD, signal.SIGWINCH, signal.SIGQUIT)),
    "background": Scenario("served", survives(signal.SIGHUP, signal.SIGINT), ignored="HUP,INT,QUIT"),
    **{sign.name: Scenario("ended", ends_with(sign)) for sign in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1)},
    **{name: flags(f"'{SASL}'", "rejected", variable=name) for name in ("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "_JAVA_OPTIONS")},
    "precedence": Scenario("rejected", variables=(("JVMFLAGS", SASL.replace("true", "false")), ("_JAVA_OPTIONS", SASL))),
    "debian-precedence": flags(
        SASL.replace("true", "false"), "rejected", variable="JAVA_TOOL_OPTIONS", files=(("environment", f"JAVA_OPTS={SASL}"),)
    ),
    "similar-name": flags("-Djava.net.preferIPv6Stack=true", "served"),
    "argument-file": flags("@flags", "rejected", files=(("flags", SASL),), refusal="file of flags"),
    "no-prefix": flags(SASL.replace("zookeeper.", ""), "served", refusal="misspelled"),
    "hosts-file": flags(
        "-Djdk.net.hosts.file=hosts",
        "served",
        files=(("hosts", "# ours\n127.0.0.1 other zk.test\n"),),
        keys=lambda: {"clientPortAddress": "zk.test"},
    ),
    "ipv6-address-without-ipv6": flags(
        "-Djava.net.preferIPv4Stack=true", "no start", keys=lambda: {"clientPortAddress": "::1"}, refusal="preferIPv4Stack"
    ),
    "cache": flags("-Djava.security.properties=own", "served", files=(("own", "networkaddress.cache.ttl=5"),)),
    "disabled-algorithms": flags(
        "-Djava.security.properties=own",
        ["TLSv1_3"],
        tls_versions,
        files=(("own", "jdk.tls.disabledAlgorithms=SSLv3, TLSv1.2"),),
        keys=secure,
        refusal="own:1: jdk.tls.disabledAlgorithms",
    ),
}
# Each JVM takes seconds, so only these run for every change.
ALWAYS = {"debian", "harmless-signals", "background"}
CASES = [
    *(pytest.param("zoo", name) for name in SCENARIOS),
    *(pytest.param("zkServer.sh", name) for name in SCRIPTS),
    *(pytest.param("apache", name, marks=[pytest.mark.apache, *[pytest.mark.full] * (name not in ALWAYS)]) for name in SCENARIOS),
]


def outcome_of(server, observe):
    server.spawn()
    wait_for("the server serves or exits", lambda: not server.alive() or (server.serves() and server.is_started()))
    if server.alive():
        return observe(server)
    assert server.wait_ended() > 0
    return "no start"


@pytest.mark.parametrize(("kind", "name"), CASES)
def test_scenario(new_server, tmp_path, kind, name):
    scenario = SCENARIOS[name]
    path = {"PATH": f"{os.path.dirname(zoo_binary())}:{os.environ['PATH']}"}
    server = new_server(
        sasl_keys(tmp_path) | scenario.keys(),
        f"apache@{NETTY_CLASS_PATH}" if kind == "apache" else "zoo",
        environment=path | dict(scenario.variables),
    )
    for file, text in scenario.files:
        Path(server.folder, file).write_bytes(text.encode())
    command = {
        "zoo": server.command(),
        "zkServer.sh": [f"{ROOT}/src/deploy/bin/zkServer.sh", "--config", server.folder, "start-foreground"],
        "apache": ["bash", "-c", APACHE_SCRIPT, "bash", *server.command()],
    }[kind]
    server.command = lambda: ["env", "--default-signal", *[f"--ignore-signal={scenario.ignored}"] * bool(scenario.ignored), *command]
    outcome = outcome_of(server, scenario.observe)
    if kind == "apache" or not scenario.refusal:
        assert outcome == scenario.outcome, server.log()
        if kind != "apache" and scenario.warning:
            wait_for("the warning", lambda: scenario.warning in server.log())
            assert "hunter2" not in server.log()
    else:
        assert outcome == "no start" and scenario.refusal in server.log() and "hunter2" not in server.log(), server.log()


@pytest.mark.namespaces
@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
@pytest.mark.parametrize("is_ipv4_only", [False, True])
def test_the_flag_for_ipv4_closes_ipv6_on_every_port(cleanup, new_server, kind, is_ipv4_only):
    cleanup.enter_context(private_network())
    quorum, election = free_port(), free_port()
    keys = {"clientPortAddress": None, "initLimit": 10, "syncLimit": 5, "standaloneEnabled": "false", "quorumListenOnAllIPs": "true"}
    ports = {}
    if kind == "zoo":  # Debian's Apache lacks the libraries for these ports
        keys |= tls.tls_keys() | {"secureClientPortAddress": None, "admin.enableServer": "true"}
        keys["metricsProvider.className"] = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
        ports = {key: free_port() for key in ("secureClientPort", "admin.serverPort", "metricsProvider.httpPort")}
    environment = {"JAVA_TOOL_OPTIONS": f"-Djava.net.preferIPv4Stack={str(is_ipv4_only).lower()}"}
    server = new_server(keys | ports | {"server.1": f"127.0.0.1:{quorum}:{election}"}, kind, environment=environment)
    os.mkdir(server.data_folder)
    Path(server.data_folder, "myid").write_text("1")
    server.start()
    for port in server.port, quorum, election, *ports.values():
        wait_for(f"port {port} is open", lambda port=port: accepts("127.0.0.1", port))
        assert accepts("::1", port) != is_ipv4_only, port


@pytest.mark.namespaces
@pytest.mark.parametrize("kind", ["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def test_a_name_resolves_to_ipv6_on_request(cleanup, new_server, kind):
    cleanup.enter_context(private_network())
    options = "-Djdk.net.hosts.file=hosts -Djava.net.preferIPv6Addresses=true"
    server = new_server({"clientPortAddress": "zk.test"}, kind, environment={"JAVA_TOOL_OPTIONS": options})
    Path(server.folder, "hosts").write_text("127.0.0.1 zk.test\n::1 zk.test\n")
    server.host = "::1"
    server.start()
    assert not accepts("127.0.0.1", server.port)


def test_javas_list_of_protocols_applies(start_server):
    assert tls_versions(start_server(secure())) == ["TLSv1_2", "TLSv1_3"]
    server = start_server(secure(), environment={"JVMFLAGS": "-Djdk.tls.server.protocols=TLSv1.3"})
    assert tls_versions(server) == ["TLSv1_3"]


def test_a_flag_without_an_effect_is_named_without_its_value(start_server):
    words = "-XX:+UseG1GC -Dsun.net.inetaddr.ttl=5 -Djavax.net.ssl.keyStorePassword=hunter2 hunter2"
    server = start_server(environment={"KAFKA_JVM_PERFORMANCE_OPTS": words})
    server.stop()
    for name in "UseG1GC", "sun.net.inetaddr.ttl: ignored", "javax.net.ssl.keyStorePassword", "word 4 of KAFKA_JVM_PERFORMANCE_OPTS":
        assert name in server.log()
    assert "hunter2" not in server.log()


def test_signals_during_the_start(new_server):
    """The server waits for its election port."""
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        line = f"127.0.0.1:{free_port()}:{taken.getsockname()[1]}"
        server = new_server({"initLimit": 10, "syncLimit": 5, "standaloneEnabled": "false", "electionPortBindRetry": 0, "server.1": line})
        os.mkdir(server.data_folder)
        Path(server.data_folder, "myid").write_text("1")
        server.spawn()
        wait_for("the server waits", lambda: "cannot open the election port" in server.log())
        server.send_signal(signal.SIGUSR2)
        server.send_signal(signal.SIGQUIT)
        wait_for("a dump", lambda: re.search("received SIGQUIT.*starting", server.log()))
    server.wait_serving()
    server.send_signal(signal.SIGQUIT)
    wait_for("a dump", lambda: re.search("received SIGQUIT.*leader.*zxid=0x", server.log()))
    assert server.stop()[0] == 0


def test_a_member_without_a_quorum_logs_what_it_has_bound_and_dials(new_server):
    own, other = free_port(), free_port()
    keys = {"initLimit": 10, "syncLimit": 5, "server.1": f"one.test:{free_port()}:{own}", "server.2": f"two.test:{free_port()}:{other}"}
    server = new_server(keys | {"jdk.net.hosts.file": "hosts"})
    hosts = Path(server.folder, "hosts")
    hosts.write_text("127.0.1.1 one.test\n")
    os.mkdir(server.data_folder)
    Path(server.data_folder, "myid").write_text("1")
    server.spawn()
    wait_for("the lookup fails", lambda: re.search("unreachable.*two.test", server.log()))
    assert re.search(rf"election port to a loopback address.*quorumListenOnAllIPs.*127\.0\.1\.1:{own}", server.log())
    with hosts.open("a") as file:
        file.write("127.0.1.2 two.test\n")
    wait_for("the dialed address is logged", lambda: re.search(rf"unreachable.*127\.0\.1\.2:{other}", server.log()))
