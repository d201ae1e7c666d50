"""The shell's commands for scripts, apart from `lock`. They must work against Apache's server too."""

import json
import random
import signal
import subprocess

import pytest

from tests.system.lib.client import NO_NODE, OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, Op, create_body
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX

BINARY = bytes(range(256))
EPHEMERAL, SEQUENTIAL = 1, 2
ALICE = "digest:alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E="  # alice:secret


def shell(server, *words, code=0, **options):
    done = zoo_server("shell", "--server", server.address, *words, **{"input": ""} | options)
    assert done.returncode == code, done
    return done


def script(server, *lines, code=0):
    return shell(server, input="\n".join(lines), code=code)


@pytest.fixture
def server(kind, start_server):
    return start_server({}, kind)


def test_values_and_parents(server, tmp_path):
    (tmp_path / "value").write_bytes(BINARY)
    shell(server, "create", "-p", "-f", tmp_path / "value", "/a/b/c", "world:anyone:rw")
    assert Client(server).get("/a/b/c").data == BINARY and ": rw" in shell(server, "getAcl", "/a/b/c").stdout
    shell(server, "set", "/a/b/c", "-f", "-", input="two\nlines\n")
    assert Client(server).get("/a/b/c").data == b"two\nlines\n"
    assert "Created /a/q/0000000000" in shell(server, "create", "-p", "-s", "/a/q/").stderr
    assert "already exists" in shell(server, "create", "-p", "/a/b", code=1).stderr
    assert "cannot read" in shell(server, "create", "-p", "/x/y", "-f", tmp_path / "none", code=1).stderr
    assert "Unexpected argument" in shell(server, "set", "/a", "text", "-f", "-", code=1).stderr
    assert "has the commands" in script(server, "set /a -f -", "more", code=1).stderr
    assert "jute.maxbuffer" in shell(server, "set", "/a", "-f", "-", input="x" * (2 << 20), code=1).stderr
    assert not Client(server).exists("/x")


def test_only_answers_are_printed(server):
    assert Client(server).create("/a", BINARY).err == OK
    done = subprocess.run([zoo_binary(), "shell", "get", "--raw", "/a"], env={"ZOO_CONNECT": server.address}, capture_output=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, BINARY, b"")
    done = script(server, "create /null", "get --raw -w /null", "set /null x")
    assert (done.stdout, done.stderr) == ("NodeDataChanged /null\n", "Created /null\n")


def test_a_script_stops_at_its_first_failure(server):
    lines = "# a comment\ncreate /a\ncreate /a\ncreate /b\n"
    shell(server, input=lines, code=1)
    assert not Client(server).exists("/b")
    shell(server, "--keep-going", input=lines)
    assert Client(server).exists("/b")


def test_find_and_du(server):
    script(server, "create -p /t/a/conf.json needle", "create /t/a/x 12", "create -p /t/b/c/deep.json 123")
    with Client(server) as owner:
        assert owner.create("/t/b/e", flags=EPHEMERAL).err == OK
        for words, paths in [
            ("-name *.json", "/t/a/conf.json /t/b/c/deep.json"),
            ("-data eed", "/t/a/conf.json"),
            ("-type e", "/t/b/e"),
            ("-depth 1", "/t /t/a /t/b"),
            ("-name ? -type p -depth 2", "/t /t/a /t/b /t/a/x /t/b/c"),
        ]:
            assert shell(server, "find", "/t", *words.split()).stdout.split() == paths.split(), words
        assert shell(server, "du", "/t").stdout == "8\t3\t/t/a\n3\t4\t/t/b\n11\t8\t/t\n"
        assert shell(server, "du", "/", "-depth", "2").stdout.count("\t/t") == 3
    shell(server, "setAcl", "/t/a", f"{ALICE}:cdrwa")
    done = shell(server, "--json", "find", "/t", "-name", "*.json", code=1)
    assert json.loads(done.stdout)["paths"] == ["/t/b/c/deep.json"] and "Insufficient permission : /t/a" in done.stderr
    assert "does not exist" in shell(server, "du", "/none", code=1).stderr


def test_watch(server, cleanup):
    def watch(*words):
        # A starting Apache server may never answer a connection. With one address, that attempt lasts as long as the session.
        command = [zoo_binary(), "shell", "-server", ",".join([server.address] * 3), "watch", *words]
        process = cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True))
        cleanup.callback(process.kill)
        assert any(line.startswith("Watching") for line in process.stderr)
        return process

    subtree, one, unread = watch("-R", "-d", "--json", "/w"), watch("/w", "-n", "2"), watch("/w")
    unread.stdout.close()
    event = lambda *keys: [json.loads(line).get(key) for line in [subtree.stdout.readline()] for key in keys]
    for line, expected in [
        ("create /w 1", ["NodeCreated", "/w", "1"]),
        ("create /w/x 2", ["NodeCreated", "/w/x", "2"]),
        ("set /w/x 3", ["NodeDataChanged", "/w/x", "3"]),
        ("delete /w/x", ["NodeDeleted", "/w/x", None]),
    ]:
        script(server, line)
        assert event("event", "path", "data") == expected
    assert (one.stdout.read(), one.wait(), unread.wait(WAIT_SECONDS_MAX)) == ("NodeCreated /w\nNodeChildrenChanged /w\n", 0, 0)
    server.stop()
    server.start()
    assert event("event") + event("event") == ["Disconnected", "Reconnected"]
    script(server, "set /w 4")
    assert event("data") == ["4"]
    subtree.send_signal(signal.SIGINT)
    assert subtree.wait(WAIT_SECONDS_MAX) == -signal.SIGINT


def test_a_copy_keeps_data_acls_and_counters(server, start_server, tmp_path):
    other, file, alice = start_server(), tmp_path / "tree.json", ("--auth", "digest:alice:secret")
    client = Client(server)
    script(
        server,
        "create -p /app/null",
        "create /app/empty ''",
        "create /app/queue",
        *["create -s /app/queue/n"] * 3,
        "delete /app/queue/n0000000000",
        "create -p /app/fixed/below",
        "setAcl -R /app/fixed world:anyone:r",
        f"create /app/secret s {ALICE}:cdrwa,world:anyone:r",
    )
    assert client.create("/app/binary", BINARY).err == client.create("/app/session", flags=EPHEMERAL).err == OK
    assert "hides the digests in the ACL of /app/secret" in shell(server, "savetree", "/app", file, code=1).stderr
    shell(server, *alice, "savetree", "--dry-run", "/app", file)
    assert not file.exists()
    shell(server, *alice, "savetree", "/app", file)
    assert file.stat().st_mode & 0o777 == 0o600 and "exists" in shell(server, *alice, "savetree", "/app", file, code=1).stderr

    for target, login in (server, alice), (other, ()):
        assert "create /new/copy/fixed/below (0 bytes)\n" in shell(target, "loadtree", "--dry-run", file, "/new/copy").stdout
        assert not Client(target).exists("/new")
        for created in 10, 0:
            assert json.loads(shell(target, *login, "--json", "loadtree", file, "/new/copy").stdout)["created"] == created
        assert shell(target, *alice, "savetree", "/new/copy", "-").stdout == file.read_text()
        shell(server, *alice, "difftree", "/app", f"{target.address}/new/copy")
        copy = Client(target)
        assert copy.get("/new/copy/binary").data == BINARY and copy.get("/new/copy/session").err == NO_NODE
        assert shell(target, "get", "/new/copy/null").stdout == "null\n"
        assert copy.create("/new/copy/queue/n", flags=SEQUENTIAL).path == "/new/copy/queue/n0000000003"

    script(other, "set /new/copy/empty x", "setAcl /new/copy/null world:anyone:rwa", "delete /new/copy/binary")
    differences = "- /binary\n~ /empty (data)\n~ /null (acl)\n+ /queue/n0000000003\n"
    assert shell(other, *alice, "difftree", "--brief", f"file:{file}", "/new/copy", code=1).stdout == differences
    assert "/new/copy/empty: it has other data" in shell(other, "loadtree", file, "/new/copy", code=1).stderr
    assert not copy.exists("/new/copy/binary")
    shell(other, "loadtree", "--only-missing", file, "/new/copy")
    assert copy.exists("/new/copy/binary") and copy.get("/new/copy/empty").data == b"x"
    shell(other, *alice, "loadtree", "--overwrite", "-", "/new/copy", input=file.read_text())
    assert shell(other, *alice, "difftree", f"file:{file}", "/new/copy", code=1).stdout == "+ /queue/n0000000003\n"
    shell(other, "difftree", "/new", "/none", code=2)
    assert "/zookeeper" not in shell(other, "savetree", "--no-acl", "/", "-").stdout


def document(*znodes):
    return json.dumps({"version": 1, "znodes": [{"path": "/"}, {"path": "/a"}, *znodes]})


def test_what_a_file_does_not_record_is_no_difference(server):
    script(server, f"create -p /top/a '' {ALICE}:cdrwa,world:anyone:r", "create /top/z '' world:anyone:rw")
    saved = shell(server, "savetree", "--no-acl", "/top", "-").stdout
    for sides in ("file:-", "/top"), ("/top", "file:-"):
        assert "not compared" in shell(server, "difftree", *sides, input=saved).stderr
    partly = document({"path": "/z", "acl": [{"scheme": "world", "id": "anyone", "perms": "r"}]})
    assert (
        shell(server, "--auth", "digest:alice:secret", "difftree", "--brief", "file:-", "/top", input=partly, code=1).stdout
        == "~ /z (acl)\n"
    )


def test_a_bad_file_writes_nothing(server):
    acl = lambda scheme, name: [{"scheme": scheme, "id": name, "perms": "r"}]
    for text, problem in [
        (document()[:-3], "line 1"),
        (document({"path": "/z/orphan"}), "parent /z"),
        (document({"path": "/z", "acl": acl("ip", "nonsense")}), "Acl is not valid : /top/z"),
        (document({"path": "/z", "acl": acl("unknown", "x")}), "Acl is not valid : /top/z"),
        (document({"path": "/z", "data": "x" * (1 << 20)}), "jute.maxbuffer"),
    ]:
        assert problem in shell(server, "loadtree", "-", "/top", input=text, code=1).stderr
        assert not Client(server).exists("/top")
    assert "belong to the servers" in shell(server, "loadtree", "-", "/zookeeper/x", input=document(), code=1).stderr
    shell(server, "loadtree", "-", "/top", input=document({"path": "/z", "data": "x" * 1_048_000}))


@pytest.mark.system
def test_a_large_subtree_equals_its_copy(server, tmp_path):
    count = 3000  # several batches
    client, draw, expected = Client(server), random.Random(1), {"": b""}
    paths = [""]
    for number in range(1, count):
        paths.append(f"{paths[draw.randrange(1 + number // 20)]}/n{number}")
        expected[paths[-1]] = draw.randbytes(draw.randrange(200))
    bodies = [create_body(f"/big{path}", data, OPEN, 0) for path, data in expected.items()]
    client.ask_all(Op.CREATE, bodies)
    shell(server, "savetree", "/big", tmp_path / "file")
    shell(server, "loadtree", tmp_path / "file", "/copy")
    shell(server, "difftree", "/big", "/copy")
    client = Client(server)
    assert shell(server, "getAllChildrenNumber", "/copy").stdout == f"{count - 1}\n"
    assert all(client.get(f"/copy{path}").data == data for path, data in expected.items())
