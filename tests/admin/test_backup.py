"""The cases of `tests/py admin.commands` for `snapshot` and `restore`."""

import base64
import glob
import hashlib
import os
import re
import socket
import ssl
import struct
import subprocess
import zlib
from concurrent.futures import ThreadPoolExecutor

from tests import ROOT
from tests.admin.oracle import HAS_BACKUP_COMMANDS, add_admin_ports, command, standalone, wait, wait_for_admin
from tests.lib.client import Client, Gone
from tests.lib.ensemble import Ensemble
from tests.lib.frames import ALL, OPEN, READ, Op, create_body, set_acl_body, string
from tests.lib.servers import four_letters, zoo_binary


def digest(credentials):
    return credentials.split(":")[0] + ":" + base64.b64encode(hashlib.sha1(credentials.encode()).digest()).decode()


SUPER = {"Authorization": "digest super:secret"}
KEYS = {"DigestAuthenticationProvider.superDigest": digest("super:secret"), "admin.rateLimiterIntervalInMS": 0,
        "maxSessionTimeout": 600_000, "preAllocSize": 64}


def connect(server):
    return Client(server.host, server.port, timeout_ms=600_000)


def fill(server, top, count=3, size=10):
    """Creates znodes of several kinds below `top`. Returns the client that owns the ephemeral one."""
    client = connect(server)
    assert client.create(top, b"top", acls=[*OPEN, (READ, "digest", digest("a:b"))])[0] == 0
    assert client.create(f"{top}/ephemeral", flags=1)[0] == 0
    bodies = [create_body(f"{top}/é{number}", os.urandom(size), OPEN, 0) for number in range(count)]
    assert all(answer[1] == 0 for answer in client.ask_all(Op.CREATE, bodies))
    return client


def tree(server):
    """Data, stat and ACL of all znodes outside /zookeeper."""
    client, found = connect(server), {}
    client.sync()
    paths = ["/" + name for name in client.children("/") if name != "zookeeper"]
    for path in paths:
        found[path] = client.get(path), client.ask(Op.GET_ACL, string(path))[1:]
        paths += [f"{path}/{name}" for name in client.children(path)]
    client.end()
    return found


def snapshot(server):
    # With an interval of zero, Apache can still reject a request in the same millisecond as the previous one.
    response = wait("a snapshot is admitted", lambda: (got := command(server, "snapshot", headers=SUPER)).status != 429 and got)
    assert response.status == 200 and response.headers["Content-Type"] == "application/octet-stream", response
    assert int(response.headers["snapshot_size"]) == len(response.body)
    return response.body, int(response.headers["last_zxid"], 16)


def restore(server, body):
    return command(server, "restore", "POST", headers=SUPER, body=body)


def restored(server, body, zxid):
    response = restore(server, body)
    assert response.body == b'{\n  "last_zxid" : %d,\n  "command" : "restore",\n  "error" : null\n}' % zxid, response


def metric(server, name):
    lines = dict(line.split("\t") for line in four_letters(server.host, server.port, b"mntr").decode().splitlines())
    return int(lines[f"zk_{name}"])


def leftovers(server):
    return glob.glob(f"{server.data_folder}/restore.*")


def authorization():
    with standalone("zoo", KEYS | {"admin.snapshot.enabled": "true"}) as server:
        # Any client can change the default ACL of /, so that ACL counts only for a command that is enabled explicitly.
        assert connect(server).ask(Op.SET_ACL, set_acl_body("/", [(ALL, "digest", digest("eve:pw"))], -1))[1] == 0
        eve = {"Authorization": "digest eve:pw"}
        assert command(server, "snapshot", headers=eve).status == 200
        assert command(server, "restore", "POST", headers=eve, body=b"").status == 403
    with standalone("zoo", KEYS | {"skipACL": "yes", "admin.snapshot.enabled": "true", "admin.restore.enabled": "true"}) as server:
        body, _ = snapshot(server)
        client = connect(server)

        def status(header, acl=None):
            if acl:
                assert client.ask(Op.SET_ACL, set_acl_body("/", acl, -1))[1] == 0
            response = command(server, "snapshot", headers={"Authorization": header} if header else {})
            if response.status != 200:
                other = command(server, "restore", "POST", headers={"Authorization": header} if header else {}, body=body)
                assert (other.status, other.json()["error"]) == (response.status, response.json()["error"])
            if response.status == 403:
                assert "superDigest" in response.json()["error"]
            return response.status

        for header in None, "Basic c3VwZXI6c2VjcmV0", "digest", "digest super:secret more", "x509", "world anyone", "super":
            assert status(header) == 401, header
        for header in "digest super:wrong", "digest bob:pw", "ip":
            assert status(header) == 403, f"{header} passes the open ACL"
        bob = digest("bob:pw")
        assert status("digest bob:pw", [*OPEN, (ALL - READ, "digest", bob)]) == 403
        assert status("digest bob:pw", [(ALL, "digest", bob), (ALL, "ip", "10.0.0.0/8")]) == 200
        assert (status("digest bob:wrong"), status("ip"), status("ip 10.0.0.1")) == (403, 403, 403)
        assert status("ip", [(ALL, "ip", "127.0.0.0/8")]) == 200
        # Neither a page that uses DNS rebinding nor the user of a proxy can borrow this address.
        for extra in {"Host": "evil.test"}, {"X-Forwarded-For": "10.0.0.1"}, {"X-Forwarded-Proto": "https"}:
            for name, method in ("snapshot", "GET"), ("restore", "POST"):
                assert command(server, name, method, headers={"Authorization": "ip", **extra}).status == 401, (name, extra)
            assert command(server, "restore", headers={**SUPER, **extra}).status == 405, "a password still works"
        assert command(server, "restore", headers=SUPER).status == 405


def certificates():
    store = lambda name: os.path.join(ROOT, "tests", "stores", name)
    subjects = dict(line.rstrip("\n").split("\t") for line in open(store("subjects.txt")))
    keys = {"admin.portUnification": "true", "admin.needClientAuth": "true", "ssl.quorum.keyStore.location": store("server.pem"),
            "ssl.quorum.trustStore.location": store("trust.pem"), "X509AuthenticationProvider.superUser": subjects["client_self.pem"]}
    with standalone("zoo", keys) as server:
        for certificate, status in ("client.pem", 403), ("client_self.pem", 200):
            tls = ssl.create_default_context(cafile=store("ca.pem"))
            tls.load_cert_chain(store(certificate))
            assert command(server, "snapshot", headers={"Authorization": "x509"}, tls=tls).status == status
        assert command(server, "snapshot", headers={"Authorization": "x509"}).status == 401
        assert command(server, "monitor").json()["insecure_admin_count"] == 2


def limits():
    with standalone("zoo", KEYS | {"admin.rateLimiterIntervalInMS": None}) as server:
        assert command(server, "snapshot").status == 401, "an unauthorized request must not use up the interval"
        body, zxid = snapshot(server)
        response = command(server, "snapshot", headers=SUPER)
        assert response.status == 429 and 0 < int(response.headers["Retry-After"]) <= 301
        restored(server, body, zxid)
        assert restore(server, body).status == 429
        names = "snapshot_rate_limited_count", "restore_rate_limited_count", "cnt_restore_time", "restore_error_count"
        assert [metric(server, name) for name in names] == [1, 1, 1, 0]
        assert [command(server, "monitor").json()[name] for name in names] == [1, 1, 1, 0]
    with standalone("zoo", KEYS | {"admin.snapshot.enabled": "false", "admin.restore.enabled": "false"}) as server:
        assert command(server, "snapshot", headers=SUPER).status == restore(server, body).status == 503


def round_trip():
    with standalone("zoo", KEYS) as server:
        owner = fill(server, "/old", count=20, size=100_000)
        before = tree(server)
        response = command(server, "snapshot?streaming=false", headers=SUPER)
        body, zxid = snapshot(server)
        assert response.json() == {"command": "snapshot", "error": None}
        assert open(f"{server.data_folder}/admin-snapshot/snapshot.{zxid:x}", "rb").read() == body
        assert command(server, "last_snapshot").json()["zxid"] == f"{zxid:x}"
        client = fill(server, "/new")
        later = tree(server)

        flipped = body[:5000] + bytes([body[5000] ^ 1]) + body[5001:]
        invalid = [b"", b"no snapshot" * 100_000, body[:len(body) // 2], flipped]
        for wrong in invalid:
            response = restore(server, wrong)
            assert response.status == 500 and "unchanged" in response.json()["error"], response
        with start_upload(server, body):
            wait("the upload is being saved", lambda: leftovers(server))
            assert restore(server, body).status == 429, "only one restore runs at a time"
        wait("the interrupted upload fails", lambda: metric(server, "restore_error_count") == len(invalid) + 1)
        assert client.exists("/new") and tree(server) == later and not leftovers(server)

        pid = server.pid
        wait("the restore is admitted", lambda: (got := restore(server, body)).status != 429 and got.json()["last_zxid"] == zxid)
        assert tree(server) == before and server.pid == pid and not leftovers(server)
        assert glob.glob(f"{server.data_folder}/zoo-1/log.*.replaced"), "the old data is kept"
        try:
            client.exists("/")
            raise AssertionError("a client stayed connected")
        except Gone:
            pass
        resumed = Client(server.host, server.port, session=owner.session, password=owner.password)
        assert resumed.create("/after")[0] == 0
        server.kill()
        server.start()
        assert tree(server).keys() == before.keys() | {"/after"}
        restored(server, body, zxid)
        assert server.stop()[0] == 0, "SIGTERM stops the restarted server"


def crafted(owners):
    """A snapshot file with these paths and ephemeral owners."""
    tail = lambda owner: struct.pack(">qqqqqiiiqq", -1, 1, 1, 0, 0, 0, 0, 0, owner, 1)
    znodes = b"".join(string(path) + string("") + tail(owner) for path, owner in owners.items())
    body = b"ZKSN" + struct.pack(">iqii", 2, -1, 0, 0) + znodes + string("/")
    return body + struct.pack(">q", zlib.adler32(body)) + string("/")


def audit_lines_and_reserved_znodes():
    with standalone("zoo", KEYS | {"audit.enable": "true"}) as server:
        assert command(server, "snapshot", headers={"Authorization": "digest eve:hunter2"}).status == 403
        snapshot(server)
        response = restore(server, crafted({"": 0, "/zookeeper": 7, "/a": 0}))
        assert response.status == 500 and "/zookeeper is not persistent" in response.json()["error"], response
        restored(server, crafted({"": 0, "/zookeeper": 0, "/a": 0}), 1)
        server.stop()
        with open(server.log_file, encoding="utf-8") as file:
            lines = re.findall(r"audit: user=(\w+),[^\t]+\tip=[^\t]+\toperation=(snapshot|restore)\tresult=(\w+)", file.read())
        restores = [("super", "restore", result) for result in ("invoked", "failure", "invoked", "success")]
        assert lines == [("eve", "snapshot", "failure"), ("super", "snapshot", "success"), *restores], lines


def start_upload(server, body):
    """Sends half of a restore request."""
    sock = socket.create_connection((server.host, server.keys["admin.serverPort"]))
    head = f"POST /commands/restore HTTP/1.1\r\nAuthorization: {SUPER['Authorization']}\r\nContent-Length: {len(body)}\r\n\r\n"
    sock.sendall(head.encode() + body[:len(body) // 2])
    return sock


def refused_while_staged(server):
    """An export would miss the restored data, and the restore would overwrite an import."""
    for tool in "import", "export":
        result = subprocess.run([zoo_binary(), tool, server.config_file], capture_output=True, text=True, timeout=120)
        assert result.returncode == 3 and "a restore is incomplete" in result.stderr, result


def kill_during_restore():
    with standalone("zoo", KEYS) as server, ThreadPoolExecutor(1) as pool:
        fill(server, "/old", count=20, size=100_000)
        before, (body, _) = tree(server), snapshot(server)
        fill(server, "/new")
        later = tree(server)
        with start_upload(server, body):
            wait("the upload is being saved", lambda: leftovers(server))
            server.kill()
        server.start()
        assert tree(server) == later and not leftovers(server)
        # Each of these files shows a later step. If the server is quicker than this loop, it is killed at the end.
        for number, step in enumerate(["restore.staged.*", "zoo-1/*.tmp", "zoo-1/*.install", "zoo-1/*.replaced"]):
            fill(server, f"/round{number}")
            for kept in glob.glob(f"{server.data_folder}/zoo-1/*.replaced"):
                os.remove(kept)
            request = pool.submit(restore, server, body)
            seen = lambda pattern: glob.glob(f"{server.data_folder}/{pattern}")
            while not request.done() and not (seen("restore.staged.*") and seen(step)):
                os.sched_yield()
            server.kill()
            request.exception()
            if seen("restore.staged.*"):
                refused_while_staged(server)
            server.start()
            assert tree(server) == before and not leftovers(server), step
            assert seen("zoo-1/log.*.replaced"), step


def exchange_with_apache():
    with standalone("apache", KEYS) as apache, standalone("zoo", KEYS) as ours:
        wait_for_admin(apache)
        fill(apache, "/apache")
        expected = tree(apache)
        if HAS_BACKUP_COMMANDS:
            body, zxid = snapshot(apache)
        else:
            # A start writes the same kind of file, without the last zxid at its end.
            apache.kill()
            apache.start()
            zxid, name = max((int(name.rsplit(".")[-1], 16), name) for name in glob.glob(f"{apache.data_folder}/*/snapshot.*"))
            body = open(name, "rb").read()
        restored(ours, body, zxid)
        assert tree(ours) == expected
        fill(ours, "/ours")
        expected, (body, zxid) = tree(ours), snapshot(ours)
        if HAS_BACKUP_COMMANDS:
            restored(apache, body, zxid)
        else:
            apache.kill()
            with open(f"{apache.data_folder}/version-2/snapshot.{zxid:x}", "wb") as file:
                file.write(body)
            apache.start()
        assert tree(apache) == expected


def ensemble_restore():
    with standalone("zoo", KEYS) as other:
        fill(other, "/foreign")
        foreign = tree(other), *snapshot(other)
    with Ensemble(["zoo"] * 4, observers={4}, config=KEYS | {"reconfigEnabled": "true"}) as ensemble:
        add_admin_ports(ensemble)
        leader = ensemble.start()
        fill(ensemble[leader], "/old")
        own = tree(ensemble[leader]), *snapshot(ensemble[leader])

        def assert_all_have(expected):
            leader = ensemble.wait_settled()
            assert all(tree(member) == expected for member in ensemble.members.values()), ensemble.report()
            fill(ensemble[leader], f"/later{ensemble.sequence()}")
            assert len({repr(sorted(tree(member).items())) for member in ensemble.members.values()}) == 1
            return leader

        # A single restored member neither serves nor takes the leader's data back, even after a crash.
        fill(ensemble[leader], "/new")
        first, second = (identity for identity in ensemble.participants if identity != leader)
        restored(ensemble[first], *own[1:])
        ensemble.kill(first)
        logged = ensemble[first].log_length()
        ensemble.spawn([first])
        ensemble.wait("the member refuses its leader", lambda: "not restored from the same snapshot" in ensemble[first].log(logged))
        assert ensemble[first].mode() is None and "/new" in tree(ensemble[leader])
        assert command(ensemble[first], "snapshot", headers=SUPER).status == 503, "curl -f must not save the error"
        for identity in second, leader, 4:
            restored(ensemble[identity], *own[1:])
        leader = assert_all_have(own[0])

        # The same file again, with the leader first. Repeating the command on one member does no harm.
        for identity in [leader, *(identity for identity in ensemble.ids if identity != leader)]:
            restored(ensemble[identity], *own[1:])
        ensemble.wait_settled()
        restored(ensemble[1], *own[1:])
        assert_all_have(own[0])

        # Another ensemble's file. The member that was down keeps its data and waits for the file.
        ensemble.kill(3)
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda identity: restored(ensemble[identity], *foreign[1:]), (1, 2, 4)))
        ensemble.wait_settled()
        logged = ensemble[3].log_length()
        ensemble.spawn([3])
        ensemble.wait("the member refuses its leader", lambda: "not restored from the same snapshot" in ensemble[3].log(logged))
        restored(ensemble[3], *foreign[1:])
        assert_all_have(foreign[0])


CASES = [authorization, certificates, limits, round_trip, audit_lines_and_reserved_znodes, kill_during_restore,
         exchange_with_apache, ensemble_restore]
