"""Tests TLS and SASL clients: which are accepted, with which identity, and that rejected clients affect no others.

    tests/py clients.security                          against our server
    tests/py clients.security --server apache          against Debian's server, to validate the cases themselves
    tests/py clients.security --case tls_identities    only these

The clients are raw frames over Python's TLS, kazoo, openssl s_client and Debian's zkCli. The key stores and
certificates come from tests/stores. The tls_load_* cases run the same load through client libraries in several
languages (tests/clients/tls). A client that is not installed is skipped with a message. The test never sleeps: it waits
for bytes, a close or a state, with a timeout.
"""

import argparse
import contextlib
import hashlib
import itertools
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import traceback

from tests import ROOT
from tests.lib import frames
from tests.lib.frames import CLOSED, OPEN, SILENT, Op
from tests.lib.servers import JVM_FLAGS, Server, four_letters, free_port, zoo_binary

HERE = os.path.dirname(os.path.abspath(__file__))
STORES = os.path.join(ROOT, "tests", "stores")
PASSWORD = "apassword"
PATIENCE = 20.0
NETTY = [f"/usr/share/java/netty-{part}.jar" for part in (
    "buffer", "codec", "common", "handler", "resolver", "transport", "transport-native-epoll", "transport-native-unix-common")]
APACHE_CLASS_PATH = ":".join(["/usr/share/java/zookeeper.jar", *NETTY])
SASL_PROVIDER = {"authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_super="top" user_jack="secret" user_root="r"; };'
CLIENT_SUBJECT = "CN=caf\u00e9 \\#1,1.2.840.113549.1.9.1=#16056140622e63,OU=keepers+UID=7,O=Zoo\\, Inc.,C=DE"


def store(name):
    return os.path.join(STORES, name)


# --- servers -------------------------------------------------------------------------------------------

@contextlib.contextmanager
def tls_server(kind, config=None, *, port_unification=False, keys="server_keytool.jks", trust="trust.jks"):
    """A server with TLS on its `secure_port`."""
    secure_port = None if port_unification else free_port()
    keyed = {
        "serverCnxnFactory": "org.apache.zookeeper.server.NettyServerCnxnFactory",
        "ssl.keyStore.location": store(keys), "ssl.keyStore.password": PASSWORD,
        "ssl.trustStore.location": store(trust), "ssl.trustStore.password": PASSWORD,
        # The longest timeout is short, so that rejections show quickly.
        "nio.sessionlessCnxnTimeout": "2000",
    }
    if port_unification:
        keyed["client.portUnification"] = "true"
    else:
        keyed.update({"secureClientPort": secure_port, "secureClientPortAddress": "127.0.0.1"})
    with start(kind, {**keyed, **(config or {})}) as server:
        server.secure_port = secure_port or server.port
        yield server


@contextlib.contextmanager
def sasl_server(kind, config=None, jaas=JAAS):
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as file:
        file.write(jaas)
        file.flush()
        flag = {"java.security.auth.login.config": file.name}
        with start(kind, {**flag, **SASL_PROVIDER, **(config or {})}, [f"-D{k}={v}" for k, v in flag.items()]) as server:
            yield server


@contextlib.contextmanager
def start(kind, config, flags=()):
    kind = f"apache@{APACHE_CLASS_PATH}" if kind == "apache" else kind
    with Server(kind, config, jvm_flags=[*JVM_FLAGS, *flags]) as server:
        yield server
        assert server.alive(), f"the server ended:\n{server.log_tail()}"


# --- clients -------------------------------------------------------------------------------------------

def context(certificate=None, version=None):
    """A client TLS context that verifies the server's name and certificate chain."""
    made = ssl.create_default_context(cafile=store("ca.pem"))
    if certificate:
        made.load_cert_chain(store(certificate))
    if version:
        made.minimum_version = made.maximum_version = version
    return made


class Session:
    """A session over raw frames, with TLS if `tls` is a context. `opened` is False if the server rejected it."""

    def __init__(self, port, tls=None, timeout=10000):
        self.opened = False
        self.xid = 0
        self.wire = frames.Socket("127.0.0.1", port)
        if tls is not None:
            try:
                self.wire.sock.settimeout(PATIENCE)
                self.wire.sock = tls.wrap_socket(self.wire.sock, server_hostname="localhost")
            except (ssl.SSLError, OSError):
                return
        self.wire.send(frames.frame(frames.connect_request(timeout=timeout)))
        answer = self.wire.receive(PATIENCE)
        self.opened = answer not in (CLOSED, SILENT)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.wire.close()

    def send(self, op, body=b"", xid=None):
        if xid is None:
            self.xid += 1
            xid = self.xid
        self.wire.send(frames.frame(frames.request(xid, op, body)))
        return xid

    def answer(self, op):
        """(xid, error, fields) of the next frame, or CLOSED."""
        payload = self.wire.receive(PATIENCE)
        assert payload != SILENT, "no answer"
        if payload == CLOSED:
            return CLOSED
        (xid, _, err), reader = frames.decode_header(payload)
        return xid, frames.ERRORS.get(err, err), {name: value for name, _, value in frames.decode_body(op, reader)}

    def ask(self, op, body=b"", xid=None):
        xid = self.send(op, body, xid)
        answer = self.answer(op)
        if answer == CLOSED:
            return CLOSED, {}
        assert answer[0] == xid, f"answer to {answer[0]} instead of {xid}"
        return answer[1:]

    def create(self, path, acls=OPEN, data=b""):
        return self.ask(Op.CREATE, frames.create_body(path, data, acls, 0))[0]

    def get(self, path):
        return self.ask(Op.GET_DATA, frames.path_watch(path, False))[0]

    def identities(self):
        return self.ask(Op.WHO_AM_I)[1]["clientInfo"]

    def sasl(self, token):
        """(error, token) of one step."""
        err, fields = self.ask(Op.SASL, frames.buffer(token))
        return err, fields.get("token")

    def login(self, user, password, **changes):
        """The outcome of a whole DIGEST-MD5 exchange, as `sasl`."""
        err, challenge = self.sasl(b"")
        assert err == "OK" and challenge, (err, challenge)
        return self.sasl(digest_md5(challenge, user, password, **changes))


def digest_md5(challenge, user, password, authzid=None):
    """The response of RFC 2831."""
    realm, nonce = (re.search(rb'%s="([^"]*)"' % key, challenge).group(1) for key in (b"realm", b"nonce"))
    cnonce, count, uri = b"0123456789abcdef", b"00000001", b"zookeeper/zk-sasl-md5"

    def h(data):
        return hashlib.md5(data).digest()

    a1 = h(b":".join([user.encode(), realm, password.encode()])) + b":" + nonce + b":" + cnonce
    if authzid is not None:
        a1 += b":" + authzid.encode()
    a2 = b"AUTHENTICATE:" + uri
    response = h(b":".join([h(a1).hex().encode(), nonce, count, cnonce, b"auth", h(a2).hex().encode()])).hex()
    extra = f',authzid="{authzid}"' if authzid is not None else ""
    return (f'charset=utf-8,username="{user}",realm="{realm.decode()}",nonce="{nonce.decode()}",nc={count.decode()},'
            f'cnonce="{cnonce.decode()}",digest-uri="{uri.decode()}",maxbuf=65536,response={response},qop=auth{extra}').encode()


def s_client(port, *words, says=b"srvr"):
    """Sends a four-letter command with openssl s_client. Returns the response and the connection details."""
    done = subprocess.run(
        ["openssl", "s_client", "-connect", f"127.0.0.1:{port}", "-CAfile", store("ca.pem"), "-verify_return_error", "-ign_eof", *words],
        input=says, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=PATIENCE)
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


def kazoo_client(port, **words):
    from kazoo.client import KazooClient
    return KazooClient(f"127.0.0.1:{port}", timeout=10, **words)


def zkcli(port, lines, *properties, tls=False):
    """What zkCli prints for these lines."""
    command = ["java", *JVM_FLAGS, *properties, "-cp", APACHE_CLASS_PATH]
    if tls:
        command += ["-Dzookeeper.client.secure=true", "-Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty"]
    command += ["org.apache.zookeeper.ZooKeeperMain", "-waitforconnection", "-server", f"localhost:{port}"]
    done = subprocess.run(command, input="\n".join([*lines, "quit", ""]), stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                          timeout=60, text=True, errors="replace")
    return done.stdout


# --- TLS -----------------------------------------------------------------------------------------------

def case_tls_identities(kind):
    """The certificate's subject is the client's identity in ACLs, in whoAmI and as superuser."""
    config = {"X509AuthenticationProvider.superUser": "CN=self made"}
    with tls_server(kind, config) as server:
        with Session(server.secure_port, context("client.pem")) as client:
            assert client.opened
            assert ["x509", CLIENT_SUBJECT] in client.identities(), client.identities()
            assert client.create("/own", [(31, "x509", CLIENT_SUBJECT)]) == "OK"
            assert client.create("/auth", [(31, "auth", "")]) == "OK"
            assert client.create("/bad", [(31, "x509", "no name")]) == "INVALIDACL"
            assert client.get("/own") == client.get("/auth") == "OK"
            assert client.ask(Op.AUTH, frames.auth_body("x509", b""), xid=-4)[0] == "OK"
        # kazoo's harness creates X.509 version 1 certificates.
        with Session(server.secure_port, context("client_v1.pem")) as other:
            assert ["x509", "CN=client"] in other.identities()
            assert other.get("/own") == other.get("/auth") == "NOAUTH"
        with Session(server.secure_port, context("client_self.pem")) as root:
            assert sorted(root.identities())[-1] == ["x509", "CN=self made"]
            assert root.get("/own") == "OK", "the superuser has access"
        with Session(server.port) as plain:
            assert plain.get("/own") == "NOAUTH"
            assert plain.ask(Op.AUTH, frames.auth_body("x509", b""), xid=-4)[0] == "AUTHFAILED"


def case_tls_stores_and_versions(kind):
    """Every store type and both TLS versions, checked with openssl's client."""
    # Java 17 cannot decrypt PEM keys from openssl 3, and Debian's server does not support TLS 1.3.
    pem = "server.pem" if kind == "apache" else "server_encrypted.pem"
    for keys, trust in [("server_keytool.jks", "trust.p12"), ("server.p12", "trust.jks"), (pem, "trust.pem")]:
        with tls_server(kind, keys=keys, trust=trust) as server:
            versions = ["-tls1_2"] if kind == "apache" else ["-tls1_2", "-tls1_3"]
            for version in versions:
                said = s_client(server.secure_port, version, "-cert", store("client.pem"), "-key", store("client.pem"))
                assert "Zookeeper version: " in said and "Verify return code: 0 (ok)" in said, (keys, version, said[-2000:])


def case_tls_refused(kind):
    """A missing, untrusted or unrequested client certificate, and the enabled TLS versions."""
    with tls_server(kind) as server:
        for certificate in [None, "stranger.pem", "client_leaf.pem", "client_expired.pem"]:
            with Session(server.secure_port, context(certificate)) as client:
                assert not client.opened, f"{certificate} is let in"
        with Session(server.secure_port, context("client_middle.pem")) as client:
            assert client.opened
    with tls_server(kind, {"ssl.clientAuth": "want"}) as server:
        with Session(server.secure_port, context()) as client:
            assert [scheme for scheme, _ in client.identities()] == ["ip"]
        with Session(server.secure_port, context("stranger.pem")) as client:
            assert not client.opened
    with tls_server(kind, {"ssl.clientAuth": "none", "ssl.enabledProtocols": "TLSv1.2"}) as server:
        with Session(server.secure_port, context(version=ssl.TLSVersion.TLSv1_2)) as client:
            assert client.opened
        with Session(server.secure_port, context(version=ssl.TLSVersion.TLSv1_3)) as client:
            assert not client.opened


def case_tls_much_data(kind):
    """Large znodes and deep pipelines, also to a client that reads slowly; watches; all in order."""
    with tls_server(kind) as server, Session(server.secure_port, context("client.pem")) as client:
        data = os.urandom(900_000)
        assert client.create("/big", data=data) == "OK"
        err, fields = client.ask(Op.GET_DATA, frames.path_watch("/big", True))
        assert err == "OK" and fields["data"] == data
        # Request 36 MB of responses before reading the first.
        xids = [client.send(Op.GET_DATA, frames.path_watch("/big", False)) for _ in range(40)]
        for xid in xids:
            answer = client.answer(Op.GET_DATA)
            assert answer[0] == xid and answer[2]["data"] == data
        # Many small writes and reads, with the watch event among them.
        writes = [client.send(Op.SET_DATA, frames.set_data_body("/big", b"%d" % number, -1)) for number in range(500)]
        seen = []
        while len(seen) < len(writes) + 1:
            payload = client.wire.receive(PATIENCE)
            assert payload not in (CLOSED, SILENT), payload
            seen.append(frames.decode_header(payload)[0][0])
        assert [xid for xid in seen if xid != -1] == writes and seen.count(-1) == 1


def case_tls_neighbours(kind):
    """Plain text on the TLS port, TLS on the plain port and partial handshakes close only those connections."""
    limit = {"netty.server.outstandingHandshake.limit": "3"}
    with tls_server(kind, limit) as server, Session(server.secure_port, context("client.pem"), timeout=20000) as good:
        def works():
            assert good.get("/") == "OK"

        for junk in [b"ruok", b"stat", frames.frame(frames.connect_request()), b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\xff\xff" * 9,
                     b"\x16\x03\x01\x00\x05hello", bytes(5000), b"\x80\x2e\x01\x03\x01"]:
            with socket.create_connection(("127.0.0.1", server.secure_port)) as sock:
                sock.sendall(junk)
                assert is_closed_soon(sock), f"{junk[:20]!r} is still connected"
            works()
        with socket.create_connection(("127.0.0.1", server.port)) as sock:
            sock.settimeout(PATIENCE)
            try:
                context().wrap_socket(sock, server_hostname="localhost")
                raise AssertionError("a TLS handshake on the plain port")
            except (ssl.SSLError, OSError):
                pass
        works()
        if kind == "apache":
            return  # Debian's server reads the limit before it knows that the port uses TLS, so it enforces none
        # Stalled handshakes. Those beyond the limit are closed at once, and the others time out.
        hello = client_hello()
        stalled = []
        deadline = time.monotonic() + PATIENCE
        # Connect one at a time, because two shards may process simultaneous connections in any order.
        for part in itertools.cycle([hello[:1], hello[:40], hello[:-1]]):
            sock = socket.create_connection(("127.0.0.1", server.secure_port))
            sock.sendall(part)
            if is_closed_soon(sock, 0.3):
                sock.close()
                break
            stalled.append(sock)
            assert time.monotonic() < deadline, "the handshake limit is not enforced"
        stalled = [sock for sock in stalled if not is_closed_soon(sock, 0.05)]
        assert len(stalled) <= 3, f"{len(stalled)} handshakes go on at once, of 3"
        works()
        # An occasional byte does not extend the timeout.
        begin = time.monotonic()
        left = list(stalled)
        while left and time.monotonic() - begin < PATIENCE:
            for sock in list(left):
                with contextlib.suppress(OSError):
                    sock.sendall(b"\x00")
                if is_closed_soon(sock, 0.05):
                    left.remove(sock)
        assert not left, "an incomplete handshake never times out"
        with Session(server.secure_port, context("client.pem")) as client:
            assert client.opened, "the slots of stalled handshakes are not released"
        for sock in stalled:
            sock.close()
        works()


def client_hello():
    """The first bytes of a client."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = context().wrap_bio(incoming, outgoing, server_hostname="localhost")
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
    return outgoing.read()


def case_tls_broken_record(kind):
    """A corrupted TLS record while responses are queued closes only that client's connection."""
    with tls_server(kind) as server, Session(server.secure_port, context("client.pem"), timeout=20000) as good:
        assert good.create("/big", data=os.urandom(900_000)) == "OK"
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            if kind == "apache" and version == ssl.TLSVersion.TLSv1_3:
                continue
            with Session(server.secure_port, context("client.pem", version)) as broken:
                # 14 MB of responses exceed the socket buffers, but do not make the server stop reading.
                for _ in range(16):
                    broken.send(Op.GET_DATA, frames.path_watch("/big", False))
                assert good.get("/big") == "OK"
                # Bypass Python's TLS and send a record with invalid encryption.
                with socket.socket(fileno=os.dup(broken.wire.sock.fileno())) as raw:
                    raw.sendall(b"\x17\x03\x03\x00\x20" + bytes(32))
                    assert good.get("/big") == "OK"
                    # Let the server write again, in case it still tries to.
                    assert is_closed_soon(raw), "the connection is still open"
            assert good.get("/big") == "OK"
            with Session(server.secure_port, context("client.pem")) as other:
                assert other.get("/big") == "OK"


def case_tls_port_unification(kind):
    """TLS and plain clients share one port. (Debian's server completes no handshake on such a port.)"""
    if kind == "apache":
        return
    with tls_server(kind, port_unification=True) as server:
        with Session(server.port) as plain, Session(server.port, context("client.pem")) as secured:
            assert [scheme for scheme, _ in plain.identities()] == ["ip"]
            assert sorted(scheme for scheme, _ in secured.identities()) == ["ip", "x509"]
            assert plain.create("/a") == "OK" and secured.get("/a") == "OK"
        assert b"Zookeeper version: " in four_letters("127.0.0.1", server.port, b"srvr")
        assert "Zookeeper version: " in s_client(server.port, "-cert", store("client.pem"), "-key", store("client.pem"))
        with Session(server.port, context()) as nobody:
            assert not nobody.opened


def case_tls_real_clients(kind):
    """kazoo and zkCli over TLS."""
    with tls_server(kind) as server:
        client = kazoo_client(server.secure_port, use_ssl=True, certfile=store("client.pem"), keyfile=store("client.pem"),
                              ca=store("ca.pem"), verify_certs=False)
        client.start(PATIENCE)
        client.create("/kazoo", b"over TLS")
        assert client.get("/kazoo")[0] == b"over TLS"
        client.stop()
        client.close()
        said = zkcli(server.secure_port, ["create /java hello", "get /kazoo", "whoami"],
                     f"-Dzookeeper.ssl.keyStore.location={store('server_keytool.jks')}",
                     f"-Dzookeeper.ssl.keyStore.password={PASSWORD}",
                     f"-Dzookeeper.ssl.trustStore.location={store('trust.jks')}",
                     f"-Dzookeeper.ssl.trustStore.password={PASSWORD}", tls=True)
        assert "Created /java" in said and "over TLS" in said and "x509: CN=localhost,O=Zoo" in said, said[-3000:]


class Skipped(Exception):
    """The machine lacks what the case needs."""


def put_load(kind, command):
    """Runs a client's load on a server: large pipelined responses, with watch events among them. The session timeout is
    a minute. So no ping rescues a client that waits for bytes that its TLS library has already buffered."""
    with tls_server(kind, {"nio.sessionlessCnxnTimeout": "10000"}) as server:
        words = [word.replace("{address}", f"localhost:{server.secure_port}") for word in command]
        done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=60, text=True, errors="replace")
        assert done.returncode == 0 and "answers, 20 events" in done.stdout, done.stdout[-3000:]


def case_tls_load_kazoo(kind):
    """See put_load."""
    with tls_server(kind) as server:
        client = kazoo_client(server.secure_port, use_ssl=True, certfile=store("client.pem"), keyfile=store("client.pem"),
                              ca=store("ca.pem"), verify_certs=False)
        client._session_timeout = 60000
        client.start(PATIENCE)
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
        client.stop()
        client.close()


def case_tls_load_c(kind):
    """See put_load. Apache's C client waits for its socket as kazoo does."""
    built = subprocess.run([os.path.join(HERE, "tls", "c_client")], capture_output=True, text=True, timeout=180)
    if built.returncode == 3:
        raise Skipped(built.stderr.strip())
    assert built.returncode == 0, built.stderr
    put_load(kind, [built.stdout.strip(), "{address}", ",".join([store("ca.pem"), store("client.pem"), store("client.pem"), PASSWORD])])


def case_tls_load_java(kind):
    """See put_load. Apache's Java client with Netty."""
    if not shutil.which("javac"):
        raise Skipped("no javac (default-jdk-headless)")
    classes = os.path.join(ROOT, "target", "tls_load")
    source = os.path.join(HERE, "tls", "Load.java")
    if not os.path.exists(f"{classes}/Load.class") or os.path.getmtime(source) > os.path.getmtime(f"{classes}/Load.class"):
        subprocess.run(["javac", "-proc:none", "-implicit:none", "-cp", APACHE_CLASS_PATH, "-d", classes, source], check=True, timeout=60)
    properties = {
        "client.secure": "true", "clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
        "ssl.keyStore.location": store("server_keytool.jks"), "ssl.keyStore.password": PASSWORD,
        "ssl.trustStore.location": store("trust.jks"), "ssl.trustStore.password": PASSWORD,
    }
    flags = [f"-Dzookeeper.{key}={value}" for key, value in properties.items()]
    put_load(kind, ["java", "-Xmx256m", "-XX:+UseSerialGC", *flags, "-cp", f"{classes}:{APACHE_CLASS_PATH}", "Load", "{address}"])


def case_tls_load_go(kind):
    """See put_load. A Go client, with Go's own TLS implementation."""
    go = os.environ.get("ZOO_GO") or shutil.which("go")
    library = os.environ.get("ZOO_GOPATH", "/usr/share/gocode")
    if not go or not os.path.exists(f"{library}/src/github.com/samuel/go-zookeeper"):
        raise Skipped("no Go client (golang-go, golang-github-samuel-go-zookeeper-dev)")
    program = os.path.join(ROOT, "target", "tls_load_go")
    subprocess.run([go, "build", "-o", program, os.path.join(HERE, "tls", "load.go")], check=True, timeout=120,
                   env={**os.environ, "GO111MODULE": "off", "GOPATH": library, "GOCACHE": f"{program}.cache", "GOFLAGS": ""})
    put_load(kind, [program, "{address}", store("ca.pem"), store("client.pem")])


def case_tls_load_rust(kind):
    """See put_load. A Rust client with rustls. Its build takes minutes, so it runs only if named or already built."""
    program = os.path.join(ROOT, "target", "tls_load_rust", "debug", "load")
    if "tls_load_rust" not in sys.argv and not os.path.exists(program):
        raise Skipped("its build takes minutes: tests/py clients.security --case tls_load_rust")
    subprocess.run(["cargo", "build", "--locked", "-q", "--target-dir", os.path.join(ROOT, "target", "tls_load_rust")],
                   cwd=os.path.join(HERE, "tls", "rust"), check=True, timeout=1200)
    put_load(kind, [program, "{address}", store("ca.pem"), store("client.pem")])


def case_tls_shell(kind):
    """Our shell and load generator with PEM files and zkCli's properties, and their error for an untrusted server."""
    def ours(*words):
        done = subprocess.run([zoo_binary(), *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
        return done.returncode, done.stdout, done.stderr

    with tls_server(kind) as server, tempfile.NamedTemporaryFile("w", suffix=".properties") as file:
        address = f"localhost:{server.secure_port}"
        pem = ["--cacert", store("ca.pem"), "--cert", store("client.pem")]
        assert ours("shell", "-q", *pem, "-server", address, "create", "/shell", "x" * 100_000)[0] == 0
        file.write("\n".join([
            "zookeeper.client.secure=true",
            f"zookeeper.ssl.keyStore.location={store('server_keytool.jks')}", f"zookeeper.ssl.keyStore.password={PASSWORD}",
            f"zookeeper.ssl.trustStore.location={store('trust.jks')}", f"zookeeper.ssl.trustStore.password={PASSWORD}"]))
        file.flush()
        said = ours("shell", "-q", "-client-configuration", file.name, "-server", address, "get", "/shell")
        assert said == (0, "x" * 100_000 + "\n", ""), (said[0], said[1][:100], said[2])
        for words, complaint in [
            (["--cacert", store("ca.pem"), "-server", address], "the server requires a client certificate"),
            (["--cacert", store("stranger.pem"), "-server", address], "the server's certificate is not trusted"),
            (["-server", address], "or expect TLS on this port"),
            ([*pem, "-server", f"localhost:{server.port}"], "the server ended the TLS handshake"),
        ]:
            code, _, error = ours("shell", "-q", *words, "ls", "/")
            assert code == 1 and complaint in error, (words, code, error)
        code, out, error = ours("bench", "mix", "--hosts", address, *pem, "--duration", "500ms", "--warm-up", "0", "--data", "20000",
                                "--connections", "4", "--quiet", "--server-stages")
        assert code == 0, (out, error)


# --- SASL ----------------------------------------------------------------------------------------------

def case_sasl_identities(kind):
    """A client with the right password gets the user's identity, also in ACLs. A user can be superuser."""
    with sasl_server(kind, {"superUser": "root"}) as server:
        with Session(server.port) as jack, Session(server.port) as other:
            err, token = jack.login("jack", "secret")
            assert err == "OK" and token.startswith(b"rspauth="), (err, token)
            assert ["sasl", "jack"] in jack.identities()
            assert jack.create("/jack", [(31, "sasl", "jack")]) == "OK"
            assert jack.create("/auth", [(31, "auth", "")]) == "OK"
            assert jack.create("/bad", [(31, "sasl", "a@b@c")]) == "INVALIDACL"
            assert other.get("/jack") == other.get("/auth") == "NOAUTH"
            # An authzid does not change the identity.
            assert other.login("jack", "secret", authzid="super")[0] == "OK"
            assert ["sasl", "jack"] in other.identities() and other.get("/jack") == "OK"
        with Session(server.port) as root:
            assert root.login("root", "r")[0] == "OK"
            assert root.get("/jack") == "OK"
            assert ["super", ""] in root.identities(), root.identities()
        with Session(server.port) as nobody:
            assert nobody.ask(Op.AUTH, frames.auth_body("sasl", b"jack:secret"), xid=-4)[0] == "AUTHFAILED"


def case_sasl_refused(kind):
    """Invalid logins get an error and are disconnected. (Debian's server may close before it sends the response.)"""
    refused = [("AUTHFAILED", None)] + ([(CLOSED, None)] if kind == "apache" else [])
    with sasl_server(kind) as server:
        # Debian's server gives an unknown user the previous user's password. Later releases fix this.
        strangers_password = "strange" if kind == "apache" else "secret"
        for user, password in [("jack", "wrong"), ("nobody", strangers_password), ("jack", "")]:
            with Session(server.port) as client:
                assert client.login(user, password) in refused, user
                assert client.answer(Op.SASL) == CLOSED
        with Session(server.port) as client:
            assert client.sasl(b"")[0] == "OK"
            assert client.sasl(b"nonsense") in refused
            assert client.answer(Op.SASL) == CLOSED
        with Session(server.port) as client:
            # A connection can log in only once.
            assert client.login("jack", "secret")[0] == "OK"
            assert client.sasl(b"") in refused
            assert client.answer(Op.SASL) == CLOSED
        with Session(server.port) as client:
            assert client.sasl(bytes(5000)) in refused
        with Session(server.port) as client:
            client.send(Op.SASL, frames.buffer(None))
            assert client.answer(Op.SASL) == CLOSED


def case_sasl_required(kind):
    """sessionRequireClientSASLAuth rejects all unauthenticated requests, regardless of allowSaslFailedClients."""
    config = {"sessionRequireClientSASLAuth": "true", "allowSaslFailedClients": "true"}
    with sasl_server(kind, config) as server:
        refused = "SESSIONCLOSEDREQUIRESASLAUTH"
        with Session(server.port) as client:
            assert client.get("/") == refused and client.answer(Op.GET_DATA) == CLOSED
        with Session(server.port) as client:
            assert client.login("jack", "wrong") == (refused, None) and client.answer(Op.SASL) == CLOSED
        with Session(server.port) as client:
            assert client.login("jack", "secret")[0] == "OK" and client.get("/") == "OK"


def case_sasl_failed_may_stay(kind):
    with sasl_server(kind, {"allowSaslFailedClients": "true"}) as server, Session(server.port) as client:
        assert client.login("jack", "wrong") == ("OK", None)
        assert [scheme for scheme, _ in client.identities()] == ["ip"]
        assert client.create("/a") == "OK"


def case_sasl_switched_off(kind):
    """Without a JAAS section, SASL is off: the response is success without a token."""
    with sasl_server(kind, jaas="") as server, Session(server.port) as client:
        assert client.sasl(b"anything") == ("OK", None)
        assert client.sasl(b"") == ("OK", None)
        assert client.get("/") == "OK"


def case_sasl_in_order(kind):
    """SASL responses keep their order among pipelined writes and reads. Requests after a login have its identity, and
    requests after a rejection get no response. (Apache answers SASL at once.)"""
    if kind == "apache":
        return
    with sasl_server(kind) as server:
        for _ in range(20):
            with Session(server.port) as client:
                err, challenge = client.sasl(b"")
                assert err == "OK"
                path = f"/order{time.monotonic_ns()}"
                sent = [client.send(Op.CREATE, frames.create_body(path, b"", OPEN, 0))]
                sent += [client.send(Op.SET_DATA, frames.set_data_body(path, b"x", -1)) for _ in range(5)]
                sent.append(client.send(Op.GET_DATA, frames.path_watch(path, False)))
                sent.append(client.send(Op.SASL, frames.buffer(digest_md5(challenge, "jack", "secret"))))
                sent.append(client.send(Op.CREATE, frames.create_body(path + "/own", b"", [(31, "auth", "")], 0)))
                sent.append(client.send(Op.GET_DATA, frames.path_watch(path + "/own", False)))
                for xid in sent:
                    answer = client.answer(Op.PING)
                    assert answer != CLOSED and answer[:2] == (xid, "OK"), (xid, answer)
                sent = [client.send(Op.SET_DATA, frames.set_data_body(path, b"y", -1)) for _ in range(5)]
                sent.append(client.send(Op.SASL, frames.buffer(b"once more")))
                client.send(Op.SET_DATA, frames.set_data_body(path, b"never", -1))
                for xid in sent:
                    answer = client.answer(Op.PING)
                    assert answer != CLOSED and answer[0] == xid, (xid, answer)
                assert answer[1] == "AUTHFAILED", answer
                assert client.answer(Op.PING) == CLOSED
            with Session(server.port) as client:
                assert client.ask(Op.GET_DATA, frames.path_watch(path, False))[1]["data"] == b"y"


def case_sasl_real_clients(kind):
    """kazoo both ways, and zkCli."""
    from kazoo.exceptions import AuthFailedError
    with sasl_server(kind) as server:
        for words in ({"sasl_options": {"mechanism": "DIGEST-MD5", "username": "jack", "password": "secret"}},
                      {"auth_data": [("sasl", "jack:secret")]}):
            client = kazoo_client(server.port, **words)
            client.start(PATIENCE)
            assert client.exists("/") is not None
            client.stop()
            client.close()
        client = kazoo_client(server.port, sasl_options={"mechanism": "DIGEST-MD5", "username": "jack", "password": "no"})
        try:
            client.start(PATIENCE)
            client.exists("/")
            raise AssertionError("kazoo is accepted with a wrong password")
        except AuthFailedError:
            pass
        finally:
            client.stop()
            client.close()
        with tempfile.NamedTemporaryFile("w", suffix=".conf") as file:
            file.write('Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="jack" password="secret"; };')
            file.flush()
            said = zkcli(server.port, ["whoami", "create /java x sasl:jack:cdrwa", "get /java"],
                         f"-Djava.security.auth.login.config={file.name}")
            assert "sasl: jack" in said and "Created /java" in said, said[-3000:]


def case_both_at_once(kind):
    """SASL inside of TLS."""
    with tempfile.NamedTemporaryFile("w", suffix=".conf") as file:
        file.write(JAAS)
        file.flush()
        key = "java.security.auth.login.config"
        if kind == "apache":
            return
        with tls_server(kind, {key: file.name, **SASL_PROVIDER}) as server:
            with Session(server.secure_port, context("client_v1.pem")) as client:
                assert client.login("jack", "secret")[0] == "OK"
                assert sorted(scheme for scheme, _ in client.identities()) == ["ip", "sasl", "x509"]


CASES = {name.removeprefix("case_"): case for name, case in list(globals().items()) if name.startswith("case_")}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", choices=["zoo", "apache"], default="zoo")
    parser.add_argument("--case", choices=list(CASES), action="append")
    options = parser.parse_args()
    wrong = 0
    skipped = []
    names = options.case or list(CASES)
    begin = time.monotonic()
    for name in names:
        started = time.monotonic()
        try:
            CASES[name](options.server)
            print(f"ok    {name} {time.monotonic() - started:.1f} s", flush=True)
        except Skipped as reason:
            skipped.append(name)
            # Shown by tests/run.
            print(f"FIGURE skipped {name}: {reason}", flush=True)
        except Exception:
            wrong += 1
            print(f"WRONG {name}\n{traceback.format_exc()}", flush=True)
    print(f"FIGURE TLS and SASL against {options.server}: {len(names) - wrong - len(skipped)} of {len(names) - len(skipped)} cases as expected, "
          f"{time.monotonic() - begin:.0f} s")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
