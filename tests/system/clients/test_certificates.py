"""`zoo-server certs`, the reload of certificates, revocation lists and the metric of their expiry."""

import concurrent.futures
import functools
import http.server
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time

import pytest

from tests.system.admin.test_console import api, wait_started
from tests.system.clients.credentials import sasl_keys
from tests.system.ensemble.test_sasl import DIGEST, step_keys
from tests.system.lib.client import OK, Client, Gone
from tests.system.lib.servers import free_port, zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, command, fetch


def run(*command, cwd):
    return subprocess.run(command, cwd=cwd, check=True, capture_output=True, text=True).stdout


def certs(folder, name, *options):
    run(zoo_binary(), "certs", "localhost,127.0.0.1", "--out", name, *options, cwd=folder)
    return folder / name / "localhost"


def context(trusted, own):
    tls = ssl.create_default_context(cafile=trusted)
    tls.load_cert_chain(own)
    return tls


def is_served(server, tls):
    try:
        with Client(server, tls=tls) as client:
            return client.get("/")[0] == OK
    except Gone:
        return False


def stores(prefix, folder):
    return {f"{prefix}.keyStore.location": folder / "member.pem", f"{prefix}.trustStore.location": folder / "ca.pem"}


class Secret:
    """A folder that changes as a Kubernetes secret does: only the link `..data` is swapped."""

    def __init__(self, folder, content):
        self.folder = folder
        folder.mkdir()
        self.swap(content)
        for name in ("member.pem", "ca.pem"):
            (folder / name).symlink_to(f"..data/{name}")

    def swap(self, content):
        (self.folder / "..new").symlink_to(content)
        (self.folder / "..new").rename(self.folder / "..data")


def days_left(server):
    found = re.findall(r'^zoo_certificate_expiry_timestamp_seconds\{port="(\w+)",?\} (\S+)', fetch(server, "/metrics").body.decode(), re.M)
    return {port: round((float(end) - time.time()) / 86400) for port, end in found}


@pytest.mark.system
def test_reload_follows_a_secret_and_survives_a_broken_file(start_server, tmp_path):
    old, new, broken = certs(tmp_path, "old", "--valid-for=10d"), certs(tmp_path, "new", "--valid-for=20d"), certs(tmp_path, "broken")
    (broken / "member.pem").write_text((broken / "member.pem").read_text()[:100])
    as_old, as_new = (context(each / "ca.pem", each / "member.pem") for each in (old, new))
    secret = Secret(tmp_path / "secret", old)
    server = start_server(
        {
            "secureClientPort": free_port(),
            "client.certReload": "true",
            "sslQuorumReloadCertFiles": "true",
            **admin_keys(),
            "admin.portUnification": "true",
            **stores("ssl", secret.folder),
            **stores("ssl.quorum", secret.folder),
        }
    )
    session = Client(server, tls=as_old, timeout_ms=40_000)
    assert days_left(server) == {"client": 10, "admin": 10}

    secret.swap(broken)
    wait_for("the warning", lambda: "cannot reload certificates" in server.log())
    assert is_served(server, as_old) and not is_served(server, as_new)

    secret.swap(new)
    wait_for("the new certificates", lambda: days_left(server) == {"client": 20, "admin": 20})
    assert is_served(server, as_new) and not is_served(server, context(new / "ca.pem", old / "member.pem"))
    assert session.get("/")[0] == OK


@pytest.mark.system
def test_all_certificates_are_rotated_under_load(new_ensemble, tmp_path):
    old, new = certs(tmp_path, "old"), certs(tmp_path, "new")
    live, both = shutil.copytree(old, tmp_path / "live"), tmp_path / "both.pem"
    both.write_text((old / "ca.pem").read_text() + (new / "ca.pem").read_text())
    ensemble = new_ensemble(
        config={
            "sslQuorum": "true",
            "sslQuorumReloadCertFiles": "true",
            "client.certReload": "true",
            **stores("ssl", live),
            **stores("ssl.quorum", live),
        }
    )
    members = list(ensemble.members.values())
    ports = {member: free_port() for member in members}
    for member in members:
        member.keys["secureClientPort"] = ports[member]
    ensemble.start()
    term, is_over = ensemble.term(), threading.Event()
    clients = [Client(member, ports[member], tls=context(both, old / "member.pem"), timeout_ms=30_000) for member in members]

    def write(client):
        path, count = f"/{client.session}", 0
        assert client.create(path, flags=1)[0] == OK
        while not is_over.wait(0.01):
            assert client.set(path, b"x")[0] == OK
            count += 1
        return count

    with concurrent.futures.ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, client) for client in clients]
        try:
            for step, (source, name) in enumerate([(both, "ca.pem"), (new / "member.pem", "member.pem"), (new / "ca.pem", "ca.pem")], 1):
                shutil.copy(source, live / name)
                ensemble.wait("the reload", lambda: all(each.log().count("reloaded certificates") >= 2 * step for each in members))
        finally:
            is_over.set()
        assert all(writer.result() > 0 for writer in writers)
    assert ensemble.term() == term

    # A restarted member knows only the new CA. It joins only if the others accept and dial with the new certificates.
    ensemble.kill(term[0])
    ensemble.start([term[0]])
    for member, client in zip(members, clients):
        resumed = Client(
            member, ports[member], tls=context(new / "ca.pem", new / "member.pem"), session=client.session, password=client.password
        )
        assert resumed.get(f"/{client.session}")[0] == OK
        with pytest.raises(Gone):
            Client(member, ports[member], tls=context(both, old / "member.pem"))


@pytest.mark.system
def test_client_host_names(start_server, tmp_path):
    hosts = ("127.0.0.1", socket.getnameinfo(("127.0.0.1", 0), 0)[0], "other.test")
    own = shutil.copytree(certs(tmp_path, "ca"), tmp_path / "server")
    # A single name would keep the further names of the host's earlier certificate.
    run(zoo_binary(), "certs", *(f"{host},{host}" for host in hosts), "--out", "ca", cwd=tmp_path)
    for reverse, expected in (("false", [True, False, False]), ("true", [True, True, False])):
        server = start_server(
            {
                "secureClientPort": free_port(),
                "ssl.clientHostnameVerification": "true",
                "ssl.allowReverseDnsLookup": reverse,
                **stores("ssl", own),
                **stores("ssl.quorum", own),
                **admin_keys(),
                "admin.portUnification": "true",
                "admin.needClientAuth": "true",
            }
        )
        clients = [context(own / "ca.pem", tmp_path / "ca" / host / "member.pem") for host in hosts]
        assert [is_served(server, tls) for tls in clients] == expected
        # The admin port grants an identity to the same certificates. That identity is no super user, hence 403.
        statuses = [command(server, "snapshot", headers={"Authorization": "x509"}, tls=tls).status for tls in clients]
        assert statuses == [403 if is_accepted else 401 for is_accepted in expected]
        wait_started(server)
        assert [any(each["scheme"] == "x509" for each in api(server, "identity", tls=tls)["identities"]) for tls in clients] == expected
        wait_for("the reason", lambda: "found one for other.test" in server.log())


def issue(ca, name, serial, url):
    """The certificate has the CA flag if its serial number is odd. That is the default of `openssl req -x509`."""
    point = ["-addext", f"crlDistributionPoints=URI:{url}"] if url else []
    run(
        "openssl",
        "req",
        "-x509",
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-subj",
        f"/CN={name}",
        "-set_serial",
        str(serial),
        "-addext",
        f"basicConstraints=CA:{'TRUE' if serial % 2 else 'FALSE'}",
        *point,
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        "key",
        "-out",
        "crt",
        cwd=ca,
    )
    (ca / f"{name}.pem").write_text((ca / "key").read_text() + (ca / "crt").read_text())
    return context(ca / "ca.pem", ca / f"{name}.pem")


def revoke(ca, *serials, options=()):
    """Publishes a list of version 1."""
    (ca / "index").write_text("".join(f"R\t491231000000Z\t200101000000Z\t{each:02X}\tunknown\t/CN={each}\n" for each in serials))
    (ca / "ca.cnf").write_text("[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n")
    run(
        "openssl",
        "ca",
        "-config",
        "ca.cnf",
        "-gencrl",
        "-crldays",
        "1",
        "-cert",
        "ca.pem",
        "-keyfile",
        "ca.key",
        "-out",
        "new",
        *options,
        cwd=ca,
    )
    (ca / "new").rename(ca / "list")


@pytest.mark.openssl
@pytest.mark.parametrize("scheme", ["file", "http"])
def test_revocation(start_server, tmp_path, cleanup, scheme):
    own = certs(tmp_path, "ca")
    ca = own.parent
    web = http.server.HTTPServer(("127.0.0.1", 0), functools.partial(http.server.SimpleHTTPRequestHandler, directory=ca))
    threading.Thread(target=web.serve_forever).start()
    cleanup.callback(web.server_close)
    cleanup.callback(web.shutdown)
    base = f"file://{ca}" if scheme == "file" else f"http://127.0.0.1:{web.server_port}"
    lost, unlisted = issue(ca, "lost", 1, f"{base}/missing"), issue(ca, "unlisted", 2, None)
    good, bad, pinned = (issue(ca, name, serial, f"{base}/list") for serial, name in enumerate(("good", "bad", "pinned"), 3))
    # A certificate in the trust store takes another path through the verifier.
    (own / "ca.pem").write_text((ca / "ca.pem").read_text() + (ca / "crt").read_text())
    revoke(ca, 4, 5)
    server = start_server({"secureClientPort": free_port(), "ssl.crl": "true", **stores("ssl", own)})

    assert not is_served(server, lost)
    wait_for("the failed download", lambda: "cannot load a revocation list" in server.log())
    wait_for("the list", lambda: is_served(server, good))
    assert not any(is_served(server, each) for each in (bad, pinned, lost, unlisted))
    if scheme == "file":
        revoke(ca, 3)
        wait_for("the new list", lambda: is_served(server, bad))
        assert is_served(server, pinned) and not is_served(server, good)


@pytest.mark.openssl
def test_forged_and_older_lists_are_ignored_across_a_reload(start_server, tmp_path):
    own, forger = certs(tmp_path, "ca", f"--crl=file:{tmp_path}/ca/list"), certs(tmp_path, "forger").parent
    ca = own.parent
    good, bad = (issue(ca, name, serial, f"file:{ca}/list") for name, serial in (("good", 2), ("bad", 4)))
    revoke(ca, 4)
    server = start_server({"secureClientPort": free_port(), "ssl.crl": "true", "client.certReload": "true", **stores("ssl", own)})
    revoke(forger)
    (forger / "list").rename(ca / "list")
    wait_for("the warning", lambda: "found another signature" in server.log())
    assert is_served(server, good) and not is_served(server, bad)

    revoke(ca, options=["-crl_lastupdate", "20200101000000Z"])
    certs(tmp_path, "ca", f"--crl=file:{ca}/list")
    wait_for("the reload", lambda: "older than the one in use" in server.log() and "reloaded certificates" in server.log())
    assert is_served(server, good) and not is_served(server, bad)
    wait_for("the name in the log", lambda: re.search("Revoked.*CN=bad", server.log()))


@pytest.mark.openssl
@pytest.mark.parametrize("client_auth", ["need", "none"])
def test_a_revoked_member_cannot_join(new_ensemble, tmp_path, client_auth):
    """With `none`, only the dialers check certificates. The revoked member has the lowest id, so it must be dialed."""
    ca = certs(tmp_path, "ca").parent
    ensemble = new_ensemble(
        config={
            "sslQuorum": "true",
            "ssl.quorum.crl": "true",
            "ssl.quorum.clientAuth": client_auth,
            "ssl.quorum.trustStore.location": ca / "ca.pem",
        }
    )
    for identity, member in ensemble.members.items():
        issue(ca, f"member{identity}", identity, f"file:{ca}/list")
        member.keys["ssl.quorum.keyStore.location"] = ca / f"member{identity}.pem"
    revoke(ca, 1)
    ensemble.start([2, 3])
    ensemble.spawn([1])
    ensemble.wait("the rejection", lambda: all("Revoked" in ensemble[identity].log() for identity in (2, 3)))
    assert not ensemble[1].serves()
    revoke(ca)
    ensemble.wait_settled()


def test_check_reports_what_is_unprotected(tmp_path):
    own = certs(tmp_path, "ca")
    (tmp_path / "myid").write_text("1")
    base = {
        "dataDir": tmp_path,
        "initLimit": 10,
        "syncLimit": 5,
        "quorumListenOnAllIPs": "true",
        **{f"server.{number}": f"localhost:288{number}:388{number}" for number in (1, 2, 3)},
    }

    def risks(keys):
        (tmp_path / "zoo.cfg").write_text("".join(f"{key}={value}\n" for key, value in (base | keys).items()))
        return re.findall(r"unprotected (.*?):", run(zoo_binary(), "run", "zoo.cfg", "--check", cwd=tmp_path))

    between_servers = ["anybody can pose as a member", "servers may talk in plaintext"]
    assert risks({"clientPort": 2181, "skipACL": "yes"}) == [
        *between_servers,
        "clients may talk in plaintext",
        "clients need no login",
        "ACLs are not checked",
        "anybody can read the admin port",
        "a client that can change the ACL of / can run admin commands",
    ]
    shared = {"clientPort": 2181, "admin.serverAddress": "0.0.0.0"}
    assert "the admin port shows znode data to anybody, as far as ACLs allow" in risks(shared)
    secure = {
        "secureClientPort": 2281,
        "sslQuorum": "true",
        "admin.forceHttps": "true",
        "admin.needClientAuth": "true",
        **stores("ssl", clients := certs(tmp_path, "clients")),
        **stores("admin.ssl", clients),
        **stores("ssl.quorum", own),
    }
    assert risks(secure) == []
    assert risks(secure | {"portUnification": "true"}) == between_servers
    assert risks(secure | {"ssl.quorum.clientAuth": "want", "ssl.clientAuth": "want"}) == [between_servers[0], "clients need no login"]
    plain = secure | {"sslQuorum": "false"} | sasl_keys(tmp_path, DIGEST)
    assert risks(plain | step_keys(2)) == between_servers
    assert risks(plain | step_keys(3)) == between_servers[1:]
