"""Tests TLS and SASL clients: which are accepted, with which identity, and that rejected clients affect no others.

The clients are raw frames over Python's TLS, kazoo, openssl s_client and Debian's zkCli. The tests `tls_load_*` run the
same load through client libraries in several languages (tests/system/clients/tls).
"""

import contextlib
import itertools
import os
import socket
import ssl
import subprocess
import time

import pytest

from tests.system import ROOT
from tests.system.clients.credentials import CLIENT_SUBJECT, JAAS, digest_md5, sasl_keys
from tests.system.deploy.sandbox import install_debian
from tests.system.lib import frames
from tests.system.lib.client import NO_AUTH, OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, CLOSED, OPEN, Op, Reader
from tests.system.lib.servers import JVM_FLAGS, NETTY_CLASS_PATH
from tests.system.lib.tls import PASSWORD, client_context, store, tls_keys
from tests.system.lib.wait import wait_for

SOURCES = os.path.join(ROOT, "tests", "system", "clients", "tls")
PATIENCE = 20.0
INVALID_ACL, AUTH_FAILED, SASL_REQUIRED = -114, -115, -124
AUTH_XID = -4
TLS_1_2, TLS_1_3 = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
# The settings of Apache's Java client.
JAVA_TLS = [
    "zookeeper.client.secure=true",
    "zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty",
    f"zookeeper.ssl.keyStore.location={store('server_keytool.jks')}",
    f"zookeeper.ssl.keyStore.password={PASSWORD}",
    f"zookeeper.ssl.trustStore.location={store('trust.jks')}",
    f"zookeeper.ssl.trustStore.password={PASSWORD}",
]
QUICK_HANDSHAKE_TIMEOUT = {"nio.sessionlessCnxnTimeout": "2000"}
only_ours = pytest.mark.parametrize("kind", ["zoo"])


# --- servers -------------------------------------------------------------------------------------------


@pytest.fixture
def start(kind, start_server):
    """Starts servers of the kind under test. They must survive the test."""
    servers = []

    def start(config):
        flags = [f"-D{key}={value}" for key, value in config.items() if key.startswith("java.")]
        servers.append(start_server(config, kind if kind == "zoo" else f"apache@{NETTY_CLASS_PATH}", jvm_flags=JVM_FLAGS + flags))
        return servers[-1]

    yield start
    assert all(server.alive() for server in servers)


@pytest.fixture
def tls_server(start):
    keys = {"serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory"}
    return lambda config=(), **stores: start(keys | tls_keys(**stores) | dict(config))


@pytest.fixture
def sasl_server(start, tmp_path):
    return lambda config=(), jaas=JAAS: start(sasl_keys(tmp_path, jaas) | dict(config))


# --- clients -------------------------------------------------------------------------------------------


def connect(server, certificate="client.pem", version=None):
    """A session over TLS."""
    return Client(server, tls=client_context(certificate, version))


def assert_rejected(server, certificate, version=None):
    with pytest.raises(Gone):
        connect(server, certificate, version)


def assert_closed(client):
    with pytest.raises(Gone, match=CLOSED):
        client.take()


def identities(client):
    return frames.decode_body(Op.WHO_AM_I, Reader(client.ask(Op.WHO_AM_I).body))[0][2]


def schemes(client):
    return [scheme for scheme, _ in identities(client)]


def add_auth(client, scheme, credentials=b""):
    return client.ask(Op.AUTH, frames.auth_body(scheme, credentials), AUTH_XID).err


def sasl(client, token):
    """(error, token) of one step. The error is CLOSED or SILENT if there is no response."""
    try:
        _, err, body = client.ask(Op.SASL, frames.buffer(token))
    except Gone as gone:
        return str(gone), None
    return err, Reader(body).buffer() if body else None


def login(client, user, password, **changes):
    """The outcome of a whole DIGEST-MD5 exchange, as `sasl`."""
    err, challenge = sasl(client, b"")
    assert err == OK and challenge
    return sasl(client, digest_md5(challenge, user, password, **changes))


def s_client(port, *words):
    """Sends `srvr` with openssl s_client and a certificate. Returns the response and the connection details."""
    done = subprocess.run(
        [
            "openssl",
            "s_client",
            "-connect",
            f"127.0.0.1:{port}",
            "-CAfile",
            store("ca.pem"),
            "-verify_return_error",
            "-ign_eof",
            "-cert",
            store("client.pem"),
            "-key",
            store("client.pem"),
            *words,
        ],
        input=b"srvr",
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=PATIENCE,
    )
    return done.stdout.decode(errors="replace")


def is_closed_soon(sock, seconds=PATIENCE):
    """Returns whether the peer closes the connection in time. Data that arrives first is discarded."""
    deadline = time.monotonic() + seconds
    while (left := deadline - time.monotonic()) > 0:
        sock.settimeout(left)
        try:
            if not sock.recv(4096):
                return True
        except TimeoutError:
            return False
        except OSError:
            return True
    return False


@contextlib.contextmanager
def kazoo_client(port, **options):
    from kazoo.client import KazooClient

    client = KazooClient(f"127.0.0.1:{port}", **options)
    try:
        client.start(PATIENCE)
        yield client
    finally:
        client.stop()
        client.close()


def kazoo_over_tls(server, **options):
    return kazoo_client(
        server.secure_port,
        use_ssl=True,
        certfile=store("client.pem"),
        keyfile=store("client.pem"),
        ca=store("ca.pem"),
        verify_certs=False,
        **options,
    )


def zkcli(port, lines, *properties):
    """What zkCli prints for these lines."""
    command = [
        "java",
        *JVM_FLAGS,
        *(f"-D{each}" for each in properties),
        "-cp",
        NETTY_CLASS_PATH,
        "org.apache.zookeeper.ZooKeeperMain",
        "-waitforconnection",
        "-server",
        f"localhost:{port}",
    ]
    done = subprocess.run(
        command,
        input="\n".join([*lines, "quit", ""]),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=60,
        text=True,
        errors="replace",
    )
    return done.stdout


# --- TLS -----------------------------------------------------------------------------------------------


def test_tls_identities(tls_server):
    """The certificate's subject is the client's identity in ACLs, in whoAmI and as superuser."""
    server = tls_server({"X509AuthenticationProvider.superUser": "CN=self made"})
    client = connect(server)
    assert ["x509", CLIENT_SUBJECT] in identities(client)
    assert client.create("/own", acls=[(ALL, "x509", CLIENT_SUBJECT)]).err == OK
    assert client.create("/auth", acls=[(ALL, "auth", "")]).err == OK
    assert client.create("/bad", acls=[(ALL, "x509", "no name")]).err == INVALID_ACL
    assert client.get("/own").err == client.get("/auth").err == add_auth(client, "x509") == OK
    # kazoo's harness creates X.509 version 1 certificates.
    other = connect(server, "client_v1.pem")
    assert ["x509", "CN=client"] in identities(other)
    assert other.get("/own").err == other.get("/auth").err == NO_AUTH
    root = connect(server, "client_self.pem")
    assert identities(root)[-1] == ["x509", "CN=self made"]
    assert root.get("/own").err == OK, "the superuser has access"
    plain = Client(server)
    assert (plain.get("/own").err, add_auth(plain, "x509")) == (NO_AUTH, AUTH_FAILED)


@pytest.mark.openssl
@pytest.mark.parametrize(
    "keys, trust", [("server_keytool.jks", "trust.p12"), ("server.p12", "trust.jks"), ("server_encrypted.pem", "trust.pem")]
)
def test_tls_stores_and_versions(kind, tls_server, keys, trust):
    """Every store type and both TLS versions, checked with openssl's client."""
    # Java 17 cannot decrypt PEM keys from openssl 3, and Debian's server does not support TLS 1.3.
    if kind == "apache" and keys.endswith(".pem"):
        server = tls_server({"ssl.keyStore.password": ""}, keys="server.pem", trust=trust)
    else:
        server = tls_server(keys=keys, trust=trust)
    for version in ["-tls1_2"] if kind == "apache" else ["-tls1_2", "-tls1_3"]:
        said = s_client(server.secure_port, version)
        assert "Zookeeper version: " in said and "Verify return code: 0 (ok)" in said, (version, said[-2000:])


def test_tls_refused(tls_server):
    """A missing, untrusted or unrequested client certificate, and the enabled TLS versions."""
    server = tls_server()
    for certificate in [None, "untrusted.pem", "client_leaf.pem", "client_expired.pem"]:
        assert_rejected(server, certificate)
    connect(server, "client_middle.pem")
    server = tls_server({"ssl.clientAuth": "want"})
    assert schemes(connect(server, None)) == ["ip"]
    assert_rejected(server, "untrusted.pem")
    server = tls_server({"ssl.clientAuth": "none", "ssl.enabledProtocols": "TLSv1.2"})
    connect(server, None, TLS_1_2)
    assert_rejected(server, None, TLS_1_3)


@pytest.mark.system
def test_tls_much_data(tls_server):
    """Large znodes and deep pipelines, also to a client that reads slowly; watches; all in order."""
    client, data = connect(tls_server()), os.urandom(900_000)
    assert client.create("/big", data).err == OK
    assert Reader(client.ask(Op.GET_DATA, frames.path_watch("/big", True)).body).buffer() == data
    # Request 36 MB of responses before reading the first.
    assert all(Reader(body).buffer() == data for _, _, body in client.ask_all(Op.GET_DATA, [frames.path_watch("/big", False)] * 40))
    # Many small writes, with the watch event among their responses.
    client.ask_all(Op.SET_DATA, [frames.set_data_body("/big", b"%d" % number, -1) for number in range(500)], window=500)
    assert len(client.events) == 1


@only_ours  # Debian's server takes 40 s to close them.
@pytest.mark.system
def test_tls_neighbours(tls_server):
    """Plain text on the TLS port and TLS on the plain port close only those connections."""
    server = tls_server(QUICK_HANDSHAKE_TIMEOUT)
    good = connect(server)
    for junk in [
        b"ruok",
        b"stat",
        frames.frame(frames.connect_request()),
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\xff\xff" * 9,
        b"\x16\x03\x01\x00\x05hello",
        bytes(5000),
        b"\x80\x2e\x01\x03\x01",
    ]:
        with socket.create_connection((server.host, server.secure_port)) as sock:
            sock.sendall(junk)
            assert is_closed_soon(sock), f"{junk[:20]!r} is still connected"
        assert good.get("/").err == OK
    with socket.create_connection((server.host, server.port), PATIENCE) as sock, pytest.raises(OSError):
        client_context().wrap_socket(sock, server_hostname="localhost")
    assert good.get("/").err == OK


@only_ours  # Debian's server reads the limit before it knows that the port uses TLS, so it enforces none.
@pytest.mark.system
def test_tls_stalled_handshakes(tls_server, cleanup):
    """Stalled handshakes give way to those that wait beyond the limit, or time out."""
    server = tls_server(QUICK_HANDSHAKE_TIMEOUT | {"netty.server.outstandingHandshake.limit": "3"})
    good, hello, stalled = connect(server), client_hello(), []
    parts = itertools.cycle([hello[:1], hello[:40], hello[:-1]])

    for _ in range(30):
        stalled.append(cleanup.enter_context(socket.create_connection((server.host, server.secure_port))))
        stalled[-1].sendall(next(parts))

    def survives_a_byte(sock):
        with contextlib.suppress(OSError):
            sock.sendall(b"\x00")
        return not is_closed_soon(sock, 0.05)

    wait_for("the log names the limit", lambda: 'key="netty.server.outstandingHandshake.limit"' in server.log(), PATIENCE)
    assert int(server.mntr()["zk_connections_shed_count"]) > 0
    assert good.get("/").err == OK
    # An occasional byte does not extend the timeout.
    wait_for("the incomplete handshakes time out", lambda: not sum(map(survives_a_byte, stalled)), PATIENCE, every=0)
    assert connect(server).get("/").err == good.get("/").err == OK


def client_hello():
    """The first bytes of a client."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context().wrap_bio(incoming, outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


@pytest.mark.system
def test_tls_broken_record(kind, tls_server):
    """A corrupted TLS record while responses are queued closes only that client's connection."""
    server = tls_server()
    good = connect(server)
    assert good.create("/big", os.urandom(900_000)).err == OK
    for version in [TLS_1_2] if kind == "apache" else [TLS_1_2, TLS_1_3]:
        broken = connect(server, version=version)
        # 14 MB of responses exceed the socket buffers, but do not make the server stop reading.
        for _ in range(16):
            broken.push(Op.GET_DATA, frames.path_watch("/big", False))
        assert good.get("/big").err == OK
        # Bypass Python's TLS and send a record with invalid encryption.
        with socket.socket(fileno=os.dup(broken.socket.sock.fileno())) as raw:
            raw.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
            assert good.get("/big").err == OK
            # Let the server write again, in case it still tries to.
            assert is_closed_soon(raw)
        broken.drop()
        assert good.get("/big").err == connect(server).get("/big").err == OK


@only_ours  # Debian's server completes no handshake on such a port.
@pytest.mark.openssl
def test_tls_port_unification(tls_server):
    """TLS and plain clients share one port."""
    server = tls_server({"client.portUnification": "true", "secureClientPort": None, "secureClientPortAddress": None})
    server.secure_port = server.port
    plain, secured = Client(server), connect(server)
    assert (schemes(plain), schemes(secured)) == (["ip"], ["ip", "x509"])
    assert plain.create("/a").err == secured.get("/a").err == OK
    assert "Zookeeper version: " in server.four_letters("srvr") and "Zookeeper version: " in s_client(server.port)
    assert_rejected(server, None)


@pytest.mark.apache
@pytest.mark.kazoo
def test_tls_real_clients(tls_server):
    """kazoo and zkCli over TLS."""
    server = tls_server()
    with kazoo_over_tls(server) as client:
        client.create("/kazoo", b"over TLS")
        assert client.get("/kazoo")[0] == b"over TLS"
    said = zkcli(server.secure_port, ["create /java hello", "get /kazoo", "whoami"], *JAVA_TLS)
    assert "Created /java" in said and "over TLS" in said and "x509: CN=localhost,O=Zoo" in said, said[-3000:]


@pytest.fixture
def put_load(tls_server):
    """Runs a client's load on a server: large pipelined responses, with watch events among them. The session timeout is
    a minute. So no ping rescues a client that waits for bytes that its TLS library has already buffered."""

    def run(program, *arguments):
        server = tls_server()
        done = subprocess.run(
            [*program, f"localhost:{server.secure_port}", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=60,
            text=True,
            errors="replace",
        )
        assert done.returncode == 0 and "answers, 20 events" in done.stdout, done.stdout[-3000:]

    return run


@pytest.mark.kazoo
@pytest.mark.system
def test_tls_load_kazoo(tls_server):
    """See put_load."""
    with kazoo_over_tls(tls_server(), timeout=60) as client:
        big = bytes(at % 251 for at in range(400_000))
        client.create("/kazoo", big)
        client.create("/kazoo/watched")
        answers = []
        for _ in range(20):
            fired = client.handler.event_object()
            client.exists("/kazoo/watched", watch=lambda _, fired=fired: fired.set())
            answers += [client.get_async("/kazoo") for _ in range(3)]
            written = client.set_async("/kazoo/watched", b"x")
            answers.append(client.get_async("/kazoo"))
            assert written.get(timeout=PATIENCE / 2) and fired.wait(PATIENCE / 2), "an answer or an event is late"
        assert all(answer.get(timeout=PATIENCE)[0] == big for answer in answers)


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.libssl
@only_ours
def test_tls_load_c(put_load):
    """Apache's C client waits for its socket as kazoo does."""
    program = subprocess.check_output([f"{SOURCES}/c_client"], text=True).strip()
    put_load([program], ",".join([store("ca.pem"), store("client.pem"), store("client.pem"), PASSWORD]))


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.javac
@only_ours
def test_tls_load_java(put_load, tmp_path):
    """Apache's Java client with Netty."""
    subprocess.check_call(["javac", "-proc:none", "-implicit:none", "-cp", NETTY_CLASS_PATH, "-d", tmp_path, f"{SOURCES}/Load.java"])
    put_load(["java", "-Xmx256m", "-XX:+UseSerialGC", *(f"-D{each}" for each in JAVA_TLS), "-cp", f"{tmp_path}:{NETTY_CLASS_PATH}", "Load"])


@pytest.mark.full
@pytest.mark.apt
@pytest.mark.go
@only_ours
def test_tls_load_go(put_load, tmp_path):
    """A Go client, with Go's own TLS implementation."""
    install_debian("golang-github-samuel-go-zookeeper-dev")
    environment = {"GO111MODULE": "off", "GOPATH": "/usr/share/gocode", "GOCACHE": f"{ROOT}/target/tls_load_go.cache", "GOFLAGS": ""}
    subprocess.check_call(["go", "build", "-o", tmp_path / "load", f"{SOURCES}/load.go"], env=os.environ | environment)
    put_load([tmp_path / "load"], store("ca.pem"), store("client.pem"))


@pytest.mark.full
@pytest.mark.cargo
@pytest.mark.timeout(1800)
@only_ours
def test_tls_load_rust(put_load):
    """A Rust client with rustls. Its first build takes minutes."""
    target = os.path.join(ROOT, "target", "tls_load_rust")
    subprocess.check_call(["cargo", "build", "--locked", "-q", "--examples", "--target-dir", target], cwd=f"{SOURCES}/rust")
    put_load([f"{target}/debug/examples/load"], store("ca.pem"), store("client.pem"))


@pytest.mark.system
def test_tls_shell(kind, tls_server, tmp_path):
    """Our shell and load generator with PEM files and zkCli's properties, and their error for an untrusted server."""

    def ours(*words):
        done = zoo_server(*words, stdin=subprocess.DEVNULL)
        return done.returncode, done.stdout, done.stderr

    server, properties = tls_server(), tmp_path / "client.properties"
    address = f"localhost:{server.secure_port}"
    pem = ["--cacert", store("ca.pem"), "--cert", store("client.pem")]
    assert ours("shell", "-q", *pem, "-server", address, "create", "/shell", "x" * 100_000)[0] == 0
    properties.write_text("\n".join(JAVA_TLS))
    said = ours("shell", "-q", "-client-configuration", properties, "-server", address, "get", "/shell")
    assert said == (0, "x" * 100_000 + "\n", ""), (said[0], said[1][:100], said[2])
    for words, complaint in [
        (
            ["--cacert", store("ca.pem"), "-server", address],
            "may require a client certificate" if kind == "apache" else "the server requires a client certificate",
        ),
        (["--cacert", store("untrusted.pem"), "-server", address], "the server's certificate is not trusted"),
        (["-server", address], "or expect TLS on this port"),
        ([*pem, "-server", f"localhost:{server.port}"], "the server closed the connection in the TLS handshake"),
    ]:
        code, _, error = ours("shell", "-q", *words, "ls", "/")
        assert code == 1 and complaint in error, (words, code, error)
    code, out, error = ours(
        "bench",
        "mix",
        "--server",
        address,
        *pem,
        "--duration",
        "500ms",
        "--warm-up",
        "0",
        "--data",
        "20000",
        "--connections",
        "4",
        "--quiet",
        "--server-stages",
    )
    assert code == 0, (out, error)


# --- SASL ----------------------------------------------------------------------------------------------


def test_sasl_identities(sasl_server):
    """A client with the right password gets the user's identity, also in ACLs. A user can be superuser."""
    server = sasl_server({"superUser": "root"})
    jack, other, root = Client(server), Client(server), Client(server)
    err, token = login(jack, "jack", "secret")
    assert err == OK and token.startswith(b"rspauth=") and ["sasl", "jack"] in identities(jack)
    assert jack.create("/jack", acls=[(ALL, "sasl", "jack")]).err == OK
    assert jack.create("/auth", acls=[(ALL, "auth", "")]).err == OK
    assert jack.create("/bad", acls=[(ALL, "sasl", "a@b@c")]).err == INVALID_ACL
    assert other.get("/jack").err == other.get("/auth").err == NO_AUTH
    # An authzid does not change the identity.
    assert login(other, "jack", "secret", authzid="super")[0] == OK
    assert ["sasl", "jack"] in identities(other) and other.get("/jack").err == OK
    assert login(root, "root", "r")[0] == root.get("/jack").err == OK and ["super", ""] in identities(root)
    assert add_auth(Client(server), "sasl", b"jack:secret") == AUTH_FAILED


def test_sasl_refused(kind, sasl_server):
    """Invalid logins get an error and are disconnected. (Debian's server may close before it sends the response.)"""
    refused = [(AUTH_FAILED, None)] + ([(CLOSED, None)] if kind == "apache" else [])
    server = sasl_server()
    # Debian's server gives an unknown user the previous user's password. Later releases fix this.
    for user, password in [("jack", "wrong"), ("nobody", "strange" if kind == "apache" else "secret"), ("jack", "")]:
        client = Client(server)
        assert login(client, user, password) in refused, user
        assert_closed(client)
    client = Client(server)
    assert sasl(client, b"")[0] == OK and sasl(client, b"nonsense") in refused
    assert_closed(client)
    # A connection can log in only once.
    client = Client(server)
    assert login(client, "jack", "secret")[0] == OK and sasl(client, b"") in refused
    assert_closed(client)
    assert sasl(Client(server), bytes(5000)) in refused
    assert sasl(Client(server), None) == (CLOSED, None)


def test_sasl_required(sasl_server):
    """sessionRequireClientSASLAuth rejects all unauthenticated requests, regardless of allowSaslFailedClients."""
    server = sasl_server({"sessionRequireClientSASLAuth": "true", "allowSaslFailedClients": "true"})
    anonymous, wrong, jack = Client(server), Client(server), Client(server)
    assert anonymous.get("/").err == SASL_REQUIRED
    assert_closed(anonymous)
    assert login(wrong, "jack", "wrong") == (SASL_REQUIRED, None)
    assert_closed(wrong)
    assert login(jack, "jack", "secret")[0] == jack.get("/").err == OK


def test_sasl_failed_may_stay(sasl_server):
    client = Client(sasl_server({"allowSaslFailedClients": "true"}))
    assert login(client, "jack", "wrong") == (OK, None)
    assert schemes(client) == ["ip"] and client.create("/a").err == OK


def test_sasl_switched_off(sasl_server):
    """Without a JAAS section, SASL is off: the response is success without a token."""
    client = Client(sasl_server(jaas=""))
    assert sasl(client, b"anything") == sasl(client, b"") == (OK, None)
    assert client.get("/").err == OK


@only_ours  # Apache answers SASL at once.
def test_sasl_in_order(sasl_server):
    """SASL responses keep their order among pipelined writes and reads. Requests after a login have its identity, and
    requests after a rejection get no response."""
    server = sasl_server()
    for path in (f"/order{number}" for number in range(20)):
        client = Client(server)
        err, challenge = sasl(client, b"")
        assert err == OK
        requests = [
            (Op.CREATE, frames.create_body(path, b"", OPEN, 0)),
            *[(Op.SET_DATA, frames.set_data_body(path, b"x", -1))] * 5,
            (Op.GET_DATA, frames.path_watch(path, False)),
            (Op.SASL, frames.buffer(digest_md5(challenge, "jack", "secret"))),
            (Op.CREATE, frames.create_body(f"{path}/own", b"", [(ALL, "auth", "")], 0)),
            (Op.GET_DATA, frames.path_watch(f"{path}/own", False)),
        ]
        for request in requests:
            client.push(*request)
        assert [client.take().err for _ in requests] == [OK] * len(requests)
        for request in [*[(Op.SET_DATA, frames.set_data_body(path, b"y", -1))] * 5, (Op.SASL, frames.buffer(b"once more"))]:
            client.push(*request)
        with contextlib.suppress(Gone):
            client.push(Op.SET_DATA, frames.set_data_body(path, b"never", -1))
        assert [client.take().err for _ in range(6)] == [OK] * 5 + [AUTH_FAILED]
        assert_closed(client)
        assert Client(server).get(path).data == b"y"


@pytest.mark.apache
@pytest.mark.kazoo
@pytest.mark.filterwarnings("ignore:Passing SASL configuration")
def test_sasl_real_clients(sasl_server, tmp_path, caplog):
    """kazoo both ways, and zkCli."""
    from kazoo.client import KazooClient

    server, jack = sasl_server(), {"mechanism": "DIGEST-MD5", "username": "jack", "password": "secret"}
    for options in ({"sasl_options": jack}, {"auth_data": [("sasl", "jack:secret")]}):
        with kazoo_client(server.port, **options) as client:
            assert client.exists("/") is not None
    # Which error kazoo raises depends on a race between its threads. Its log always has the reason.
    refused = KazooClient(f"127.0.0.1:{server.port}", sasl_options=jack | {"password": "no"})
    with contextlib.ExitStack() as stack:
        stack.callback(refused.close)
        stack.callback(refused.stop)
        refused.start_async()
        wait_for("kazoo's login fails", lambda: "AUTH_FAILED" in caplog.text and not refused.connected)
    jaas = tmp_path / "client.conf"
    jaas.write_text('Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="jack" password="secret"; };')
    said = zkcli(server.port, ["whoami", "create /java x sasl:jack:cdrwa", "get /java"], f"java.security.auth.login.config={jaas}")
    assert "sasl: jack" in said and "Created /java" in said, said[-3000:]


@only_ours
def test_both_at_once(tls_server, tmp_path):
    """SASL inside of TLS."""
    client = connect(tls_server(sasl_keys(tmp_path)), "client_v1.pem")
    assert login(client, "jack", "secret")[0] == OK and schemes(client) == ["ip", "sasl", "x509"]
