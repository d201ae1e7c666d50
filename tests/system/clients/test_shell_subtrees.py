"""A command that changes many znodes spares another client's new ones. It is complete, or says what it has left."""

import json
import signal
import subprocess

import pytest

from tests.system.clients.test_shell_scripts import ALICE, script, shell
from tests.system.lib.client import NO_AUTH, OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import READ, Op
from tests.system.lib.servers import zoo_binary
from tests.system.restore.archives import succeeds

AS_ALICE, CLOSED = ("--auth", "digest:alice:secret"), f"{ALICE}:cdrwa"
# A tool gives up on its servers after the session timeout.
IMPATIENT = ("--session-timeout", "4s")


@pytest.fixture
def server(kind, start_server):
    return start_server({}, kind)


def renew(client, path, data=b"new"):
    assert client.delete(path) == client.create(path, data).err == OK


def left(done):
    return [line.strip() for line in done.stderr.splitlines() if line.startswith("    ")]


def last_request(kind, write):
    """Our server checks the write itself. With Apache's, the tool checks just before it, after a `sync`."""
    return write if kind == "zoo" else Op.SYNC


@pytest.mark.parametrize("command", ["loadtree", "extract"])
def test_a_copy_spares_a_new_znode(server, start_server, kind, interpose, command, tmp_path):
    source, client = start_server({"preAllocSize": 64}), Client(server)
    changes = {"/data": ("saved", Op.SET_DATA), "/acl": ("old world:anyone:ra", Op.SET_ACL), "/both": ("saved world:anyone:ra", Op.SET_ACL)}
    script(source, *(f"create {path} {saved}\nsavetree {path} {tmp_path}{path}" for path, (saved, _) in changes.items()))
    succeeds("backup", "create", source.config_file, "--to", tmp_path / "archive")
    for path, (_, write) in changes.items():
        assert client.create(path, b"old").err == OK
        relay = interpose([last_request(kind, write)], path, lambda: renew(client, path))
        words = ["shell", "--server", relay.address, "loadtree", "--overwrite", f"{tmp_path}{path}", path]
        if command == "extract":
            words = ["backup", "extract", tmp_path / "archive", path, "--overwrite", "--server", relay.address]
        done = zoo_server(*words)
        assert relay.has_acted.is_set() and done.returncode == 1 and f"{path} failed: the version does not match" in done.stderr, done
        _, data, stat = client.get(path)
        assert (data, stat["version"], stat["aversion"]) == (b"new", 0, 0), path


def test_the_quota_commands_spare_a_new_quota(server, kind, interpose):
    client, limits = Client(server), "/zookeeper/quota/a/zookeeper_limits"
    script(server, "create /a", "setquota -n 5 /a")
    for words, write, code, expected in [
        ("setquota -b 100 /a", Op.SET_DATA, 0, b"count=7,bytes=100"),
        ("delquota -b /a", Op.SET_DATA, 0, b"count=7,bytes=-1"),
        ("delquota /a", Op.DELETE, 1, b"count=7,bytes=9"),
    ]:
        renew(client, limits, b"count=5,bytes=-1")
        relay = interpose([last_request(kind, write)], limits, lambda: renew(client, limits, b"count=7,bytes=9"))
        shell(relay, *words.split(), code=code)
        assert client.get(limits).data == expected and client.exists("/zookeeper/quota/a/zookeeper_stats"), words


def test_deleteall_spares_a_new_znode(server, kind, interpose):
    client = Client(server)
    script(server, "create -p /a/lock/z")
    relay = interpose([last_request(kind, Op.MULTI)], "/a", lambda: renew(client, "/a/lock/z"))
    assert left(shell(relay, "deleteall", "/a", "-b", "1", code=1)) == ["/a", "/a/lock", "/a/lock/z"]
    assert client.get("/a/lock/z").data == b"new"
    relay = interpose([Op.SYNC], "/a", lambda: client.delete("/a/lock/z"))
    shell(relay, "deleteall", "/a", "-b", "1")
    assert relay.has_acted.is_set() and not client.exists("/a")


def test_deleteall_lists_what_is_left(server, interpose):
    client = Client(server)
    script(server, "create -p /a/fixed/child", "setAcl /a/fixed world:anyone:r", "create -p /b/hidden/child", f"setAcl /b/hidden {CLOSED}")
    assert left(shell(server, "deleteall", "/a", code=1)) == ["/a", "/a/fixed", "/a/fixed/child"]
    assert left(shell(server, "deleteall", "/b", code=1)) == ["/b", "/b/hidden, and all below it"]
    script(server, "create -p /c/d/e")
    relay = interpose([Op.MULTI], "/c/d/e", loses_reply=True)
    assert left(shell(relay, "deleteall", "/c", "-b", "1", code=1)) == ["/c", "/c/d"]
    relay = interpose([Op.MULTI, Op.REMOVE_RECURSIVE], "/c", loses_reply=True)
    shell(relay, "deleteall", "/c")
    assert relay.has_acted.is_set() and not client.exists("/c")


def open_ones(server, paths):
    client = Client(server)
    return [path for path in paths if client.get(path).err != NO_AUTH]


def test_an_acl_that_shuts_its_author_out_reaches_every_znode(server, interpose):
    for top, loses_reply in ("/a", False), ("/b", True):
        paths = [top, f"{top}/db", f"{top}/x", f"{top}/db/password"]
        script(server, *(f"create {path}" for path in paths))
        relay = interpose([Op.SET_ACL], f"{top}/db/password", loses_reply=loses_reply)
        shell(relay, "setAcl", "-R", top, CLOSED)
        assert relay.has_acted.is_set() and open_ones(server, paths) == []
    entry = "'digest,'{}\n: cdrwa\n".format(ALICE.removeprefix("digest:"))
    assert shell(server, *AS_ALICE, "getAcl", "-R", "/b").stdout == "".join(f"{path}\n{entry}" for path in paths)
    znodes = json.loads(shell(server, *AS_ALICE, "--json", "getAcl", "-R", "/b").stdout)["znodes"]
    assert [(it["path"], it["acl"][0]["perms"]) for it in znodes] == [(path, "cdrwa") for path in paths]


def test_an_acl_reaches_hidden_and_new_znodes(server, interpose):
    client = Client(server)
    script(server, "create -p /a/admin/below", "setAcl /a/admin world:anyone:a")
    assert "list the children of /a/admin" in shell(server, "getAcl", "-R", "/a", code=1).stderr
    shell(interpose([Op.SET_ACL], "/a/admin", lambda: client.create("/a/new")), "setAcl", "-R", "/a", "world:anyone:cra")
    lines = shell(server, "getAcl", "-R", "/a").stdout.splitlines()
    assert (lines[::3], set(lines[2::3])) == (["/a", "/a/admin", "/a/new", "/a/admin/below"], {": cra"})
    done = shell(interpose([Op.SET_ACL], "/a/admin", lambda: client.create("/a/late")), "setAcl", "-R", "/a", CLOSED, code=1)
    assert left(done) == ["the znodes that are new below /a"]


def test_each_znode_without_the_acl_is_named(server):
    client, fixed = Client(server), [f"/a/{number}" for number in range(10, 40)]
    script(server, "create -p /a/hidden/below", f"setAcl /a/hidden {CLOSED}", "create -p /a/z/last")
    for path in fixed:
        assert client.create(path, acls=[(READ, "world", "anyone")]).err == OK
    for words in ("ls", "-R"), ("getAcl", "-R"):
        done = shell(server, *words, "/a", code=1)
        assert "/a/z/last\n" in done.stdout and done.stderr == "Insufficient permission : /a/hidden\n"
    assert "Nothing was changed" in shell(server, "setAcl", "-R", "/a", "ip:nonsense:r", code=1).stderr
    assert left(shell(server, "setAcl", "-R", "/a", CLOSED, code=1)) == [*fixed, "/a/hidden, and all below it"]
    assert open_ones(server, ["/a", "/a/z", "/a/z/last"]) == []


@pytest.mark.system
@pytest.mark.parametrize("command", ["setAcl", "loadtree", "deleteall"])
def test_the_servers_go_away(server, interpose, command, tmp_path):
    script(server, "create -p /a/b/c", "setAcl /a/b world:anyone:dra", f"savetree /a {tmp_path}/file")
    write, path, words, expected = {
        "setAcl": (Op.SET_ACL, "\x04/a/b", ["-R", "/a", CLOSED], ["/a", "/a/b"]),
        # The second list has the znodes with a provisional ACL.
        "loadtree": (Op.SET_ACL, "/copy/b", [tmp_path / "file", "/copy"], ["/copy/b", "/copy/b"]),
        "deleteall": (Op.MULTI, "/a/b/c", ["/a", "-b", "1"], []),
    }[command]
    done = shell(interpose([write], path, loses_reply=True, ends_all=True), *IMPATIENT, command, *words, code=1)
    assert left(done) == expected and (expected or "Any part of /a may be left" in done.stderr), done


@pytest.mark.parametrize(
    ("command", "sign"), [("setAcl", signal.SIGINT), ("setAcl", signal.SIGTERM), ("deleteall", signal.SIGINT), ("loadtree", signal.SIGTERM)]
)
def test_a_signal_reports_what_is_left(server, interpose, command, sign, tmp_path):
    script(server, "create -p /a/b/c", "setAcl /a/b world:anyone:dra", f"savetree /a {tmp_path}/file")
    write, path, words, expected = {
        "setAcl": (Op.SET_ACL, "\x04/a/b", f"-R /a {CLOSED}", "old ACL:\n    /a\n    /a/b\n"),
        "loadtree": (Op.SET_ACL, "/copy/b", f"{tmp_path}/file /copy", "\n    /copy/b\n"),
        "deleteall": (Op.MULTI, "/a/b/c", "/a -b 1", "Any part of /a may be left"),
    }[command]
    # Without its server, the command cannot finish before it takes the signal.
    relay = interpose([write], path, lambda: process.send_signal(sign), loses_reply=True, ends_all=True)
    pipes = dict(stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    with subprocess.Popen([zoo_binary(), "shell", "--server", relay.address, "--keep-going"], **pipes) as process:
        said = process.communicate(f"{command} {words}\ncreate /later\n", timeout=60)[1]
    assert expected in said and said.endswith(f"{sign.name} has stopped the command. The change is incomplete.\n"), said
    assert process.returncode == (-sign if sign == signal.SIGINT else 128 + sign) and not Client(server).exists("/later")
