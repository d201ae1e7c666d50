"""`zoo-server backup history` shows every way in which a znode can vanish."""

import os
import re
from pathlib import Path

import pytest

from tests.system.backup.helpers import archiving, backup, restore, wait_archived
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import OPEN, Op, create_body, create_ttl_body, multi_body, path_version
from tests.system.lib.keeper import remove_recursive
from tests.system.lib.wait import wait_for

EPHEMERAL, CONTAINER, WITH_TTL = 1, 4, 5
EXPIRED, CLOSED, RESTORED = "the session expired", "the client closed the session", "a new timeline began, as after a restore"
KEYS = {"tickTime": 200, "maxSessionTimeout": 600_000, "preAllocSize": 64}
LONG = {"timeout_ms": 600_000}


def deletions(source, path, *options):
    """The session, the number of znodes and the cause in each line with a deletion."""
    said = backup("history", source, path, *options)
    assert "does not list" not in said and "unknown" not in said, said
    lines = re.findall(r"session ?(\w*)  delete .*?(?:\((\d+) changes.*?)?(?:  \((.*)\))?  before it", said)
    return [(int(session or "0", 16), int(count or 1), cause) for session, count, cause in lines]


def owner_of(server, *paths):
    client = Client(server, **LONG)
    assert {answer.err for answer in client.ask_all(Op.CREATE, [create_body(path, b"", OPEN, EPHEMERAL) for path in paths])} == {OK}
    return client


def expire(server, client):
    Client(server, **client.ticket() | {"timeout_ms": 1}).drop()


def outrun_log(server, client):
    """Writes until the server has purged all of its present log."""
    segments = list(Path(server.data_folder, "zoo-1").glob("log.0*"))
    client.create("/large")
    wait_for("the log is purged", lambda: client.set("/large", os.urandom(300_000)) and not any(map(Path.exists, segments)), every=0)


@pytest.mark.parametrize("lists_paths", ["true", pytest.param("false", marks=pytest.mark.system)])
def test_each_deletion_has_its_cause(start_server, tmp_path, lists_paths):
    keys = {"closeSessionTxn.enabled": lists_paths, "extendedTypesEnabled": "true", "znode.container.checkIntervalMs": 50}
    server = start_server(KEYS | keys | archiving(tmp_path))
    client = Client(server, **LONG)
    assert client.ask(Op.CREATE_CONTAINER, create_body("/container", b"", OPEN, CONTAINER)).err == OK
    assert client.ask(Op.CREATE_TTL, create_ttl_body("/ttl", b"", OPEN, WITH_TTL, 1)).err == OK
    assert {client.create(path).err for path in ("/container/child", "/many", "/tree", "/tree/leaf")} == {OK}
    closed, expired = owner_of(server, "/closed", "/taken"), owner_of(server, "/expired")
    large = owner_of(server, *(f"/many/{number}" for number in range(1100)))
    client.ask(Op.MULTI, multi_body([(Op.DELETE, path_version(path, -1)) for path in ("/container/child", "/taken")]))
    assert client.ask(*remove_recursive("/tree")).err == client.create("/taken").err == OK and closed.end()
    expire(server, expired)
    expire(server, large)
    wait_for("all are gone", lambda: set(client.children("/") + client.children("/many")) == {"zookeeper", "many", "taken"})
    wait_archived(server, client.last_zxid)
    expected = {
        "/closed": [(closed.session, 1, CLOSED)],
        "/expired": [(expired.session, 1, EXPIRED)],
        "/taken": [(client.session, 1, "")],
        "/container": [(client.session, 1, ""), (0, 1, "empty container")],
        "/ttl": [(0, 1, "the TTL ran out")],
    }
    for path, lines in expected.items():
        assert deletions(server.data_folder, path) == deletions(tmp_path, path, "--values") == lines, path
    assert deletions(tmp_path, "/tree/leaf") == [(client.session, 1, "")]
    assert deletions(tmp_path, "/many") == [(large.session, 1100, EXPIRED)]


@pytest.mark.full
def test_znodes_that_are_older_than_the_log(start_server, tmp_path):
    """Only a snapshot knows the owner. Then a znode vanishes between two backups"""
    server = start_server(KEYS | {"closeSessionTxn.enabled": "false", "snapCount": 20})
    client, owner = Client(server, **LONG), owner_of(server, "/old")
    assert client.create("/other").err == OK
    outrun_log(server, client)
    backup("create", server.config_file, "--to", tmp_path)
    assert owner.end()
    backup("create", server.config_file, "--to", tmp_path)
    for source in server.data_folder, tmp_path:
        assert deletions(source, "/old") == [(owner.session, 1, CLOSED)]
    assert client.delete("/other") == OK
    outrun_log(server, client)
    backup("create", server.config_file, "--to", tmp_path)
    assert deletions(tmp_path, "/other") == [(0, 1, "in a gap of the archive")]


def test_a_restore_deletes_later_and_ephemeral_znodes(start_server, new_server, tmp_path):
    server, restored = start_server(KEYS), new_server(KEYS)
    client = owner_of(server, "/ephemeral")
    assert client.create("/kept").err == OK
    target = client.last_zxid
    assert client.create("/later").err == client.set("/kept", b"new").err == OK
    backup("create", server.config_file, "--to", tmp_path)
    backup("create", server.config_file, "--to", tmp_path, "--new-timeline")
    assert deletions(tmp_path, "/") == [], "this timeline only repeats the first"
    restore(tmp_path, restored, "--timeline", 2, "--to-zxid", target)
    restored.start()
    backup("create", restored.config_file, "--to", tmp_path)
    assert deletions(tmp_path, "/") == [(0, 2, RESTORED)] and deletions(tmp_path, "/ephemeral", "--values") == [(0, 1, RESTORED)]
    assert 'set /kept  "new" -> ""' in backup("history", tmp_path, "/kept", "--values")
    assert "--timeline 3" in backup("history", tmp_path, "/later", "--timeline", 2)
    assert "what a restore has undone" in backup("history", restored.data_folder, "/later")
    before = re.search(r"before it: (.*)", backup("history", tmp_path, "/later"))[1].split()
    backup("extract", tmp_path, "/later", *before, "--server", restored.address)
    assert Client(restored).exists("/later")


@pytest.mark.apache
@pytest.mark.full
@pytest.mark.parametrize("lists_paths", ["true", "false"])
def test_sessions_that_an_apache_leader_has_ended(new_ensemble, lists_paths):
    flags = [f"-Dzookeeper.{key}.enabled={lists_paths}" for key in ("closeSessionTxn", "digest")]
    ensemble = new_ensemble(["zoo", "apache", "apache"], config={"zoo.sessionPasswords": "apache"}, jvm_flags=flags)
    leader = ensemble[ensemble.start([2, 3])]
    closed = owner_of(leader, "/closed")
    ensemble.start([1])
    client, expired = Client(ensemble[1]), Client(leader, timeout_ms=4000)
    assert closed.end() and expired.create("/expired", flags=EPHEMERAL).err == OK
    expired.drop()
    wait_for("both are gone", lambda: client.sync() == OK and client.children("/") == ["zookeeper"])
    ensemble.stop(1)
    assert deletions(ensemble[1].data_folder, "/") == [(closed.session, 1, CLOSED), (expired.session, 1, EXPIRED)]
