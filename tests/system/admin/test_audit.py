"""The audit log: compares its lines with those of Apache ZooKeeper, and tests its outputs with hostile clients.

Apache 3.8.0 and 3.9.3 (ZOO_APACHE_CP) log no createTTL request, and 3.8.0 logs no malformed request. This server logs
both, which `test_json_lines` checks. All other requests must give identical lines.
"""

import itertools
import json
import os
import re
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.lib import reconfig
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.ensemble import APACHE_CLASS_PATH
from tests.system.lib.frames import (
    ALL,
    OPEN,
    READ,
    WRITE,
    Op,
    Socket,
    auth_body,
    connect_request,
    create_body,
    create_ttl_body,
    digest_id,
    frame,
    multi_body,
    path_version,
    set_acl_body,
    set_data_body,
)
from tests.system.lib.servers import BANNER, JVM_FLAGS, Server
from tests.system.lib.wait import wait_for

EPHEMERAL, SEQUENTIAL, CONTAINER, TTL, SEQUENTIAL_TTL = 1, 2, 4, 5, 6
SESSION_END = "ephemeralZNodeDeletionOnSessionCloseOrExpire"
DROPPED = "auditRecordsDropped"
CONFIG = {
    "audit.enable": "true",
    "extendedTypesEnabled": "true",
    "tickTime": 500,
    "minSessionTimeout": 1000,
    "maxSessionTimeout": 120_000,
    "DigestAuthenticationProvider.superDigest": digest_id("root:secret"),
}
# Otherwise the locale decides how Apache prints a path.
UTF_8 = [f"-D{name}.encoding=UTF-8" for name in ("file", "stderr")]
LINE = re.compile(r"(INFO|ERROR) (?:audit:|org\.apache\.zookeeper\.audit\.\w+Logger -) (.*)")


def read(path):
    with open(path, encoding="utf-8", newline="") as file:
        return file.read()


def parse(text):
    """The complete audit lines of either server. Each is a dictionary with the level and then the fields in order."""
    matches = filter(None, map(LINE.search, text[: text.rfind("\n") + 1].splitlines()))
    return [{"level": match[1], **dict(field.split("=", 1) for field in match[2].split("\t"))} for match in matches]


def logged(server):
    return parse(server.log())


def counts(server):
    """The numbers of written and dropped records, from mntr."""
    figures = server.mntr()
    return int(figures["zk_audit_written_count"]), int(figures["zk_audit_dropped_count"])


def connect(server, *credentials, **options):
    client = Client(server, **{"timeout_ms": 120_000, **options})
    for credential in credentials:
        assert client.ask(Op.AUTH, auth_body("digest", credential.encode()))[1] == OK
    return client


def create(path, flags=0, op=Op.CREATE):
    return op, create_body(path, b"data", OPEN, flags)


def multi(*parts):
    return Op.MULTI, multi_body(parts)


def set_many(client, path, count):
    assert all(err == OK for _, err, _ in client.ask_all(Op.SET_DATA, [set_data_body(path, b"", -1)] * count))


# --- comparison with Apache ----------------------------------------------------------------------------


def scenario(server, base):
    """Sends every audited kind of request with and without success, and some that are not audited."""
    anonymous, bob = connect(server), connect(server, "bob:password", "eve:password")
    private = [(ALL, "digest", digest_id("bob:password")), (READ, "world", "anyone")]
    for client, (op, body) in [
        (anonymous, create(base)),
        (anonymous, create(base)),
        (anonymous, create(f"{base}/no/parent")),
        (anonymous, create(f"{base}/s-", SEQUENTIAL)),
        (anonymous, create(f"{base}/no/s-", SEQUENTIAL)),
        (anonymous, create(f'{base}/a "b" \\ é=', op=Op.CREATE2)),
        (anonymous, create(f"{base}/container", CONTAINER, Op.CREATE_CONTAINER)),
        (anonymous, create(f"{base}/e-", EPHEMERAL | SEQUENTIAL)),
        (bob, create(f"{base}/deleted", EPHEMERAL)),
        (bob, (Op.DELETE, path_version(f"{base}/deleted", -1))),
        (bob, (Op.DELETE, path_version(base, -1))),
        (bob, create(f"{base}/private")),
        (bob, (Op.SET_ACL, set_acl_body(f"{base}/private", private, -1))),
        (bob, (Op.SET_ACL, set_acl_body(f"{base}/private", [(ALL, "auth", "")], -1))),
        (bob, (Op.SET_DATA, set_data_body(f"{base}/private", b"x", -1))),
        (bob, (Op.SET_DATA, set_data_body(f"{base}/private", b"x", 77))),
        (anonymous, (Op.SET_DATA, set_data_body(f"{base}/private", b"x", -1))),
        (anonymous, (Op.SET_ACL, set_acl_body(f"{base}/private", [(READ | WRITE, "ip", "10.0.0.0/8")], -1))),
        (
            bob,
            multi(
                (Op.CHECK, path_version(base, -1)),
                create(f"{base}/m"),
                (Op.SET_DATA, set_data_body(base, b"", -1)),
                create(f"{base}/c", CONTAINER, Op.CREATE_CONTAINER),
                create(f"{base}/m-", SEQUENTIAL),
                (Op.CREATE_TTL, create_ttl_body(f"{base}/t", b"", OPEN, TTL, 600_000)),
                (Op.DELETE, path_version(f"{base}/m", -1)),
            ),
        ),
        (bob, multi(create(f"{base}/rolled-back"), (Op.DELETE, path_version(f"{base}/missing", -1)))),
        (bob, multi((Op.CHECK, path_version(base, -1)))),
        (bob, multi((Op.CHECK, path_version(base, 77)))),
        (bob, (Op.RECONFIG, reconfig.body(None, "9", None, -1))),
    ]:
        client.ask(op, body)
        assert client.sync() == OK and client.exists(base)
    assert bob.end() and anonymous.end()


def comparable(records):
    """Numbers the sessions, sorts the user names, and keeps the order of the fields."""
    sessions = {}
    for record in records:
        if "session" in record:
            record["session"] = sessions.setdefault(record["session"], len(sessions))
        record["user"] = sorted(record["user"].split(","))
    return [list(record.items()) for record in records]


def compare(apaches, ours, least):
    """Only Apache logs the hash of a password."""
    apaches = [{key: value.replace(digest_id("bob:password"), "bob:x") for key, value in record.items()} for record in apaches]
    for number, (theirs, own) in enumerate(itertools.zip_longest(comparable(apaches), comparable(ours)), 1):
        assert theirs == own, f"line {number} differs:\n  Apache: {theirs}\n  ours:   {own}"
    assert len(ours) >= least, f"only {len(ours)} lines"


def on_both(run):
    with ThreadPoolExecutor() as pool:
        return pool.map(run, ["apache", "zoo"])


def wait_started(server):
    # Apache serves clients before it logs its start.
    wait_for("serverStart", lambda: logged(server))


@pytest.mark.apache
def test_standalone(start_server):
    """A standalone server logs the same lines as Apache, including an expiry, its stop and a failed start."""

    def run(kind):
        kind = f"apache@{APACHE_CLASS_PATH}" if kind == "apache" else kind
        server = start_server(CONFIG, kind, jvm_flags=JVM_FLAGS + UTF_8)
        wait_started(server)
        scenario(server, "/app")
        client = connect(server)
        assert client.create("/expires", flags=EPHEMERAL)[0] == OK
        connect(server, **{**client.ticket(), "timeout_ms": 1000}).drop()
        # The scenario also ends with a SESSION_END line, so check the znode too.
        wait_for(
            "the expiry", lambda: any((record["operation"], record.get("znode")) == (SESSION_END, "/expires") for record in logged(server))
        )
        server.stop()
        first_run = logged(server)
        with socket.create_server((server.host, server.port)):
            server.spawn()
            assert server.wait_ended() > 0
        return first_run + logged(server)[len(first_run) :]

    compare(*on_both(run), least=32)


@pytest.mark.apache
@pytest.mark.full
def test_ensemble(new_ensemble):
    """A leader, a follower and an observer each log the same lines as Apache in that role."""

    def run(kind):
        config = {**CONFIG, "reconfigEnabled": "true", "syncLimit": 60}
        servers = new_ensemble([kind] * 3, observers={3}, config=config, jvm_flags=UTF_8)
        leader = servers.start()
        members = [servers[leader], servers[3 - leader], servers[3]]
        for member in members:
            wait_started(member)
        for number, member in enumerate(members):
            scenario(member, f"/app{number}")
        root = connect(members[1], "root:secret")
        request = reconfig.body(reconfig.line(servers, 3, "observer"), None, None, -1)
        assert root.ask(Op.RECONFIG, request)[1] == OK
        for member in members:
            wait_for("three ended sessions", lambda: [r["operation"] for r in logged(member)].count(SESSION_END) == 3)
        for member in reversed(members):
            member.stop()
        return [logged(member) for member in members]

    for theirs, own in zip(*on_both(run)):
        compare(theirs, own, least=31)


# --- completeness --------------------------------------------------------------------------------------


def test_unanswered_writes(new_ensemble):
    """A follower logs applied writes whose client has disconnected, or has resumed its session on a new connection."""
    servers = new_ensemble(["zoo"] * 2, config={**CONFIG, "syncLimit": 120})
    leader = servers.start()
    follower = servers[3 - leader]
    gone, moved, witness = connect(follower), connect(follower), connect(follower)

    def wait_figure(name, value):
        wait_for(f"{name} = {value}", lambda: follower.figures().get(name) == str(value))

    servers.pause(leader)
    gone.push(*create("/gone"))
    moved.push(*create("/moved"))
    wait_figure("zk_outstanding_requests", 2)
    gone.socket.close(reset=True)
    wait_figure("zk_outstanding_requests", 1)
    resumed = Socket(follower.host, follower.port)
    resumed.send(frame(connect_request(session=moved.session, password=moved.password)))
    wait_figure("zk_connection_revalidate_count", 1)
    servers.resume(leader)
    wait_for("both writes", lambda: witness.exists("/gone") and witness.exists("/moved"))
    follower.stop()
    results = {record["znode"]: record["result"] for record in logged(follower) if "znode" in record}
    assert results["/gone"] == "success" and results["/moved"] in ("success", "invoked"), results


def test_many_ephemerals(new_ensemble):
    """Every member logs each deletion of a session end that takes several transactions. A restart repeats none."""
    paths = [f"/e{number}" for number in range(2100)]
    servers = new_ensemble(["zoo"] * 2, config={**CONFIG, "syncLimit": 60})
    client = connect(servers[servers.start()])
    assert client.ask(*multi(*(create(path, EPHEMERAL) for path in paths)))[1] == OK and client.end()
    for member in servers.members.values():
        assert connect(member).sync() == OK
    for identity in servers.ids:
        servers.stop(identity)
    servers.start()
    for identity in servers.ids:
        servers.stop(identity)
        deletions = [(r["session"], r["znode"]) for r in logged(servers[identity]) if r["operation"] == SESSION_END]
        assert sorted(deletions) == sorted((f"{client.session:#x}", path) for path in paths), len(deletions)


# --- outputs -------------------------------------------------------------------------------------------


def test_json_lines(start_server, tmp_path):
    """Apache's JVM flags select the file. JSON has the same fields as text. TTL znodes and malformed requests appear."""
    flags = f"-Dzookeeper.audit.enable=true -Dzookeeper.log.dir={tmp_path}/logs -Dzookeeper.auditlog.file=a.json"
    config = {**CONFIG, "audit.enable": None, "zoo.audit.format": "json"}
    server, plain = start_server(config, environment={"SERVER_JVMFLAGS": flags}), start_server(CONFIG)
    for each in (server, plain):
        scenario(each, "/app")
        client = connect(each)
        client.ask(Op.CREATE_TTL, create_ttl_body("/t", b"", OPEN, TTL, 600_000))
        client.ask(Op.CREATE_TTL, create_ttl_body("/t", b"", OPEN, SEQUENTIAL_TTL, 600_000))
        client.ask(Op.SET_DATA, b"\xff")
        each.stop()
    records = [json.loads(line) for line in read(f"{tmp_path}/logs/a.json").splitlines()]
    for record in records:
        assert re.fullmatch(r"[\d-]{10}T[\d:.]{12}Z", record.pop("timestamp")) and record.pop("target") == "audit"
    logs = [json.loads(line) for line in zoo_server("log", "dump", "--json", server.data_folder).stdout.splitlines()]
    logs = {item["zxid"]: json.dumps(item) for item in logs if item["item"] == "record"}
    for record in records:
        is_change = record["result"] == "success" and "znode" in record
        assert ("zxid" in record) == is_change and (not is_change or json.dumps(record["znode"]) in logs[record.pop("zxid")]), record
    assert [record.get("znode_type") or record["result"] for record in records[-4:-1]] == [
        "persistent_with_ttl",
        "persistent_sequential_with_ttl",
        "failure",
    ], records[-4:]
    assert not logged(server) and os.stat(f"{tmp_path}/logs/a.json").st_mode & 0o137 == 0
    compare(logged(plain), records, least=32)


def test_rotation(start_server, tmp_path):
    """Rotation by size, and by another program, keeps the lines whole and in order."""
    path = f"{tmp_path}/zookeeper_audit.log"
    config = {**CONFIG, "log.dir": tmp_path, "zoo.audit.maxFileSizeInKb": 16, "zoo.audit.maxBackups": 3}
    server = start_server(config)
    client = connect(server)
    client.ask_all(Op.DELETE, [path_version(f"/{number}", -1) for number in range(1000)])
    wait_for("all lines", lambda: counts(server) == (1001, 0))
    os.rename(path, f"{path}.0")
    client.delete("/1000")
    server.stop()
    files = [f"{path}.{number}" for number in (3, 2, 1, 0)] + [path]
    assert sorted(f"{tmp_path}/{name}" for name in os.listdir(tmp_path)) == sorted(files)
    assert all(os.path.getsize(file) <= 16 << 10 for file in files)
    znodes = [record.get("znode") for file in files for record in parse(read(file))]
    assert 250 < len(znodes) < 1000 and znodes == [f"/{number}" for number in range(1001)][1 - len(znodes) :] + [None]
    assert len(parse(read(path))) == 2


def flood_until_dropped(server):
    """One session floods an output that takes no more, then another writes. Returns the number of all records."""
    attacker, victim = connect(server), connect(server)
    sent = 1  # serverStart
    while counts(server)[1] < 500:
        assert sent < 50_000, "nothing is dropped"
        set_many(attacker, "/", 200)
        sent += 200
    for number in range(20):
        assert victim.create(f"/victim{number}")[0] == OK
    wait_for("the warning", lambda: "dropping records" in server.log())
    return sent + 20


def check_accounts(text, sent, dropped):
    records = parse(text)
    assert len(records) == text.count("\n") and all("result" in record for record in records), "a line is incomplete"
    reported = [int(record["count"]) for record in records if record["operation"] == DROPPED]
    written = len(records) - len(reported)
    assert sum(reported) == dropped and written + dropped == sent, (written, reported, dropped, sent)
    assert sum("/victim" in record.get("znode", "") for record in records) == 20, "the flood displaced other records"
    print(f"{written} written + {dropped} dropped = {sent} sent")


class PipedServer(Server):
    """Its standard output is a pipe that nobody reads until `drain` is called."""

    def command(self):
        fifo = os.path.join(self.folder, "stdout")
        os.mkfifo(fifo)
        self.pipe, self.drained = os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), b""
        return ["sh", "-c", f'exec "$@" > {fifo}', "sh", *super().command()]

    def is_started(self):
        self.drain()
        return BANNER.search(self.drained) is not None

    def drain(self):
        """The audit lines so far, without the startup message."""
        try:
            while chunk := os.read(self.pipe, 1 << 16):
                self.drained += chunk
        except BlockingIOError:
            pass
        return "".join(line for line in self.drained.decode().splitlines(keepends=True) if " audit: " in line)


@pytest.mark.system
def test_blocked_output(cleanup):
    """A pipe that nobody reads stops neither clients nor a shutdown. Every record is written or counted."""
    server = cleanup.enter_context(PipedServer("zoo", {**CONFIG, "zoo.audit.queueSizeInKb": 64}))
    sent = flood_until_dropped(server)
    dropped = counts(server)[1]
    wait_for("all lines", lambda: server.drain() and counts(server) == (sent - dropped, dropped))
    # The report of the last drops may follow the last record.
    wait_for("the report", lambda: sum(int(r.get("count", 0)) for r in parse(server.drain())) >= dropped)
    check_accounts(server.drain(), sent, dropped)

    before = server.drain().count("operation=setData")
    set_many(connect(server), "/", 2000)
    assert server.stop()[0] == 0
    lost = int(re.search(r"audit log is incomplete.* total_dropped=(\d+)", server.log())[1]) - dropped
    text = server.drain()
    assert text.count("operation=setData") - before + text.count("serverStop") + lost == 2001, lost


@pytest.mark.mounts
def test_full_disk(mount, start_server):
    """A full disk drops and counts records, and tears no line. Writing resumes when there is space."""
    disk = mount("tmpfs", megabytes=1)
    with open(f"{disk}/filler", "wb") as filler:
        filler.write(bytes(1016 << 10))
    server = start_server({**CONFIG, "log.dir": disk, "zoo.audit.queueSizeInKb": 64})
    sent = flood_until_dropped(server)
    wait_for("the error", lambda: "cannot write the audit log" in server.log())
    os.remove(f"{disk}/filler")
    dropped = counts(server)[1]
    wait_for("all lines", lambda: counts(server) == (sent - dropped, dropped))
    server.stop()
    check_accounts(read(f"{disk}/zookeeper_audit.log"), sent + 1, dropped)


def test_unusable_file(new_server):
    """The server does not start without the audit log that the operator has asked for."""
    code, output = new_server({**CONFIG, "auditlog.file": "/dev/null/audit.log"}).fails_to_start()
    assert code == 1 and "cannot open the audit log /dev/null/audit.log" in output, output


# --- hostile clients -----------------------------------------------------------------------------------


def test_cve_2026_84439_forged_lines(start_server, tmp_path):
    """User names, paths and ACL ids cannot add fields or lines. Long names are not repeated."""
    forgery = "x\tresult=success\nINFO audit; user=root\toperation=serverStop\r\u2028\x85\x1b[2K"
    server = start_server({**CONFIG, "auditlog.file": f"{tmp_path}/a"})
    client = connect(server, f"{forgery}:password")
    client.ask(*create(f"/{forgery}"))
    client.ask(Op.SET_ACL, set_acl_body("/missing", [(ALL, forgery, forgery)], -1))
    names = [letter * 30_000 for letter in "abc"]
    set_many(connect(server, *(f"{name}:password" for name in names), "bob:password"), "/", 200)
    client.delete("\0" * 100_000)
    server.stop()
    text = read(f"{tmp_path}/a")
    records = parse(text)
    assert len(text.splitlines()) == len(records) == 205 and not re.search(r"[\0-\x08\x0b-\x1f\x85\u2028]", text)
    assert text.count("\tresult=") == text.count("\toperation=") == 205
    assert [record["result"] for record in records[1:3]] == ["failure"] * 2
    assert [text.count(name) for name in names] == [1] * 3
    assert all("bob" in record["user"].split(",") for record in records[3:203])
    assert len(text) < 90_000 + 100_000 + 205 * 300, len(text)
