"""Attacks from Apache ZooKeeper's security advisories. The table in src/guide/reference/vulnerabilities.md lists them all. Some of their
tests are in other folders, beside the feature that they attack."""

import re
import subprocess
from pathlib import Path

import pytest

from tests.system import ROOT
from tests.system.admin.backup import KEYS, restored, snapshot
from tests.system.admin.test_console import api, login, wait_started
from tests.system.clients.credentials import sasl_keys
from tests.system.faults.test_access import log_in
from tests.system.lib.client import NO_AUTH, OK, Client, Gone
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import (
    ADMIN,
    ALL,
    OPEN,
    READ,
    WRITE,
    Op,
    auth_body,
    create_body,
    create_ttl_body,
    digest_id,
    i32,
    multi_body,
    path_version,
    set_acl_body,
    set_data_body,
    string,
)
from tests.system.lib.tls import PASSWORD, tls_keys
from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, command

EPHEMERAL, CONTAINER, TTL = 1, 4, 5
DELETED = 2
BOB = digest_id("bob:pw")
BY_ROOT_ACL = KEYS | {"admin.snapshot.enabled": "true", "admin.restore.enabled": "true"}


def test_each_advisory_has_a_test():
    rows = re.findall(r"^\| CVE-(\d+)-(\d+) ", Path(ROOT, "src/guide/reference/vulnerabilities.md").read_text(), re.MULTILINE)
    sources = (path.read_text() for pattern in ("tests/**/test_*.py", "src/**/*.rs") for path in Path(ROOT).glob(pattern))
    names = (name for text in sources for name in re.findall(r"(?:def test_|fn )\w*cve_\w+", text))
    assert len(set(rows)) >= 20
    assert {cve for name in names for cve in re.findall(r"cve_(\d+)_(\d+)", name)} == set(rows)


def shell(server, *words, **options):
    return zoo_server("shell", "-server", server.address, *words, **options)


def set_root_acl(server, *entries):
    assert log_in(Client(server), b"super:secret").ask(Op.SET_ACL, set_acl_body("/", entries, -1)).err == OK


def transfers(server, headers):
    """The statuses of `snapshot` and `restore`. An authorized `restore` fails with 500, because its body is no snapshot."""
    return command(server, "snapshot", headers=headers).status, command(server, "restore", "POST", headers=headers, body=b"x").status


def test_cve_2016_5017_long_shell_commands(server):
    long = "x" * 100_000
    assert shell(server, "create", "/argument", long, stdin=subprocess.DEVNULL).returncode == 0
    done = shell(server, "--keep-going", input=f"{long}\ncreate /line {long}\n")
    assert done.returncode in (0, 1) and "panicked" not in done.stderr, done.stderr[-500:]
    assert Client(server).get("/argument").data == Client(server).get("/line").data == long.encode()


def test_cve_2017_5637_watch_listings_are_off_by_default(start_server):
    """`stmk` is refused without its argument too. tests/system/hostile shows that the listings do not stall clients."""
    server = start_server({"4lw.commands.whitelist": None, "nio.sessionlessCnxnTimeout": 600_000})
    for word in "wchp", "wchc", "stmk":
        assert server.four_letters(word) == f"{word} is not executed because it is not in the whitelist.\n"


def test_cve_2019_0201_digests_need_the_admin_permission(start_admin):
    server = start_admin()
    wait_started(server)
    users = {"admin": ADMIN, "reader": READ, "writer": WRITE}
    assert (
        Client(server)
        .create("/a", acls=[(ALL, "digest", BOB), *((perms, "digest", digest_id(f"{user}:pw")) for user, perms in users.items())])
        .err
        == OK
    )
    for user, err, entry in ("admin", OK, BOB), ("reader", OK, "bob:x"), ("writer", NO_AUTH, None):
        response = log_in(Client(server), f"{user}:pw".encode()).ask(Op.GET_ACL, string("/a"))
        assert response.err == err
        for shown in (
            response.body.decode("latin-1"),
            str(api(server, "znode", {"path": "/a"}, headers=login(server, "digest", user, "pw"))),
        ):
            assert [each for each in (BOB, "bob:x") if each in shown] == ([entry] if entry else []), (user, shown)


def test_cve_2024_23944_no_events_when_a_private_znode_ends(start_server):
    server = start_server({"extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 50})
    owner, reader, attacker = log_in(Client(server), b"bob:pw"), log_in(Client(server), b"bob:pw"), Client(server)
    private, paths = [(ALL, "digest", BOB)], {"/ephemeral", "/container", "/container/child", "/ttl"}
    for watcher in reader, attacker:
        assert watcher.ask(Op.ADD_WATCH, string("/") + i32(1)).err == OK
        assert all(watcher.ask(Op.ADD_WATCH, string(path) + i32(0)).err == OK for path in paths)
    assert owner.ask(Op.CREATE_CONTAINER, create_body("/container", b"", private, CONTAINER)).err == OK
    assert owner.ask(Op.CREATE_TTL, create_ttl_body("/ttl", b"", private, TTL, 1)).err == OK
    assert all(owner.create(path, flags=EPHEMERAL, acls=private).err == OK for path in ("/ephemeral", "/container/child"))
    assert owner.end()
    wait_for(
        "the reader sees the deletions", lambda: reader.sync() == OK and {path for kind, path in reader.events if kind == DELETED} == paths
    )
    assert attacker.sync() == OK and attacker.events == []


def test_cve_2024_51504_forwarded_addresses(start_admin):
    """The header counts only if the operator says so, and then only the address that the proxy has added."""

    def statuses(server, forwarded):
        return transfers(server, {"Authorization": "ip", "X-Forwarded-For": forwarded})

    default, trusting = start_admin(BY_ROOT_ACL), start_admin(BY_ROOT_ACL | {"IPAuthenticationProvider.usexforwardedfor": "true"})
    for server in default, trusting:
        set_root_acl(server, (ALL, "ip", "10.0.0.1"))
    assert statuses(default, "10.0.0.1") == statuses(trusting, "unknown") == (401, 401)
    assert statuses(trusting, "10.0.0.1, 10.0.0.2") == (403, 403)
    assert statuses(trusting, "10.0.0.2, 10.0.0.1") == (200, 500)


def test_cve_2025_58457_backups_need_all_permissions(start_admin):
    server = start_admin(BY_ROOT_ACL)
    for perms in *(1 << bit for bit in range(5)), *(ALL - (1 << bit) for bit in range(5)), ALL:
        set_root_acl(server, (perms, "digest", BOB))
        assert transfers(server, {"Authorization": "digest bob:pw"}) == ((200, 500) if perms == ALL else (403, 403)), perms


def test_cve_2026_24308_no_password_is_shown(start_server, tmp_path):
    jaas = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_super="hunter1"; };'
    keys = admin_keys() | tls_keys() | sasl_keys(tmp_path, jaas) | {"audit.enable": "true"}
    keys["DigestAuthenticationProvider.superDigest"] = digest = digest_id("super:hunter2")
    environment = {"KAFKA_OPTS": "-Dzookeeper.SASLAuthenticationProvider.superPassword=hunter3", "HOME": str(tmp_path)}
    server = start_server(keys, environment=environment, log_level="trace")
    flags = f"-Dzookeeper.client.secure=true -Dzookeeper.ssl.keyStore.password={PASSWORD} -Dzookeeper.ssl.trustStore.password=hunter4 "
    runs = [
        zoo_server("run", server.config_file, "--check", "--log-level", "trace", env=environment),
        shell(server, input="addauth digest super:hunter2\ncreate /a\nwhoami\n", env=environment),
        shell(server, "ls", "/", env={"CLIENT_JVMFLAGS": f"{flags} -Dzookeeper.ssl.trustStore.location={keys['ssl.trustStore.location']}"}),
    ]
    assert [run.returncode == 0 for run in runs] == [True, True, False], runs
    texts = [run.stdout + run.stderr for run in runs] + [server.four_letters(word) for word in ("conf", "envi", "cons", "dump")]
    assert command(server, "snapshot", headers={"Authorization": "digest super:hunter5"}).status == 403
    texts += [command(server, name).body.decode() for name in ("conf", "env", "icfg", "sysp", "cons")]
    server.stop()
    for text in *texts, server.log():
        assert not [secret for secret in ("hunter", PASSWORD, digest.split(":")[1]) if secret in text], text


def test_cve_2026_79993_clients_cannot_delete_containers(server):
    owner = Client(server)
    assert owner.create("/parent", acls=[(ALL - 8, "world", "anyone")]).err == owner.create("/parent/plain").err == OK
    assert owner.ask(Op.CREATE_CONTAINER, create_body("/parent/container", b"", OPEN, CONTAINER)).err == OK
    for path in "/parent/plain", "/parent/container":
        for body in path.encode(), string(path), path_version(path, -1):
            for request in (Op.DELETE_CONTAINER, body), (Op.MULTI, multi_body([(Op.DELETE_CONTAINER, body)])):
                with Client(server) as attacker:
                    try:
                        assert attacker.ask(*request).err != OK
                    except Gone:
                        pass
        assert owner.sync() == OK and owner.exists(path)


def test_cve_2026_84501_names_forge_no_log_lines(start_server):
    keys = {"authProvider.1": "org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider", "ensembleAuthName": "ours"}
    server = start_server(keys, log_level="trace")
    forgery = "\nFORGED\rFORGED"
    with pytest.raises(Gone):
        Client(server).ask(Op.AUTH, auth_body("ensemble", forgery.encode()))
    assert Client(server).ask(Op.AUTH, auth_body(forgery, b"")).err != OK
    wait_for(
        "the guesses are logged",
        lambda: (
            Client(server).ask_all(Op.AUTH, [auth_body("digest", f"{forgery}:{n}".encode()) for n in range(22)])
            and "too many passwords" in server.log()
        ),
    )
    server.stop()
    assert "different ensemble" in server.log() and "authentication failed" in server.log()
    assert not [line for line in server.log().splitlines() if line.startswith("FORGED")]


def test_cve_2026_100235_pipelined_writes_obey_the_new_acl(new_ensemble):
    ensemble = new_ensemble()
    ensemble.start()
    for identity in ensemble.ids:
        client, path = Client(ensemble[identity]), f"/{identity}"
        assert client.create(path).err == client.create(f"{path}/old").err == OK
        writes = [
            (Op.SET_DATA, set_data_body(path, b"late", -1)),
            (Op.CREATE, create_body(f"{path}/new", b"", OPEN, 0)),
            (Op.DELETE, path_version(f"{path}/old", -1)),
            (Op.SET_ACL, set_acl_body(path, OPEN, -1)),
        ]
        requests = [(Op.SET_ACL, set_acl_body(path, [(READ, "world", "anyone")], -1)), *writes, (Op.MULTI, multi_body(writes[:1]))]
        client.send(b"".join(client.encode(*request) for request in requests))
        assert [client.take().err for _ in requests][:-1] == [OK] + [NO_AUTH] * len(writes)
        assert (client.get(path).data, client.children(path)) == (b"", ["old"])


def test_cve_2026_100300_malformed_quotas(start_admin):
    server = start_admin(KEYS | {"enforceQuota": "true"})
    client = Client(server)
    valid = [b"", b";,", b"count==1", b"count=9223372036854775807,bytes=-9223372036854775808"]
    texts = [*valid, None, b"count", b"count=x,bytes=", b"=,=;", b"count=99999999999999999999,bytes=-9223372036854775808", b"\xff\x00"]
    names = ("zookeeper_limits", "zookeeper_stats")
    for number, text in enumerate(texts):
        quota = f"/zookeeper/quota/{number}"
        assert client.create(f"/{number}").err == client.create(quota).err == OK
        # Limits without statistics, limits of a missing znode, of the root, and of other limits.
        for path in [
            f"{quota}/{names[0]}",
            f"{quota}/{names[1]}",
            f"{quota}/missing",
            f"{quota}/missing/{names[0]}",
            *(f"{parent}/{name}" for parent in ("/zookeeper/quota", f"{quota}/{names[0]}") for name in names),
        ]:
            client.create(path, text)
            client.set(path, text)
            client.create(f"/{number}/child-", b"x", flags=2)
        assert client.get(f"{quota}/{names[0]}").data == (text if text in valid else None)
    assert not set(names) & set(client.children("/zookeeper/quota"))
    assert command(server, "monitor").status == 200
    server.kill()
    server.start()
    restored(server, *snapshot(server))
    server.check_healthy()
    assert all(Client(server).exists(f"/zookeeper/quota/{number}/{names[0]}") for number in range(len(valid)))


# The paths of the long chain have 400 MB, which the test writes and reads several times.
@pytest.mark.parametrize(
    "depth", [pytest.param(300, marks=pytest.mark.system), pytest.param(20_000, marks=[pytest.mark.full, pytest.mark.quiet])]
)
def test_cve_2026_115448_deep_chains(start_admin, depth):
    """The chain survives this server's own snapshot and a restart, and also a snapshot in Apache's format."""
    server = start_admin(KEYS | {"snapCount": 100, "preAllocSize": None})
    client = Client(server, timeout_ms=600_000)
    for start in range(0, depth, 100):
        responses = client.ask_all(Op.CREATE, [create_body("/a" * (start + level), b"", OPEN, 0) for level in range(1, 101)])
        assert all(response.err == OK for response in responses)
    last = client.last_zxid

    def is_in_a_snapshot():
        client.ask_all(Op.SET_DATA, [set_data_body("/", bytes(100_000), -1)] * 100)
        return last <= int(command(server, "last_snapshot").json()["zxid"], 16) < 1 << 63

    wait_for("a snapshot has the whole chain", is_in_a_snapshot, 300)
    server.kill()
    server.start()
    restored(server, *snapshot(server))
    client = Client(server)
    assert client.ask(Op.GET_ALL_CHILDREN_NUMBER, string("/a")).body == i32(depth - 1) and client.delete("/a" * depth) == OK
    server.check_healthy()
