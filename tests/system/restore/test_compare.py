"""`difftree` with an archive, `loadtree --prune`, and relative times."""

import json
import time
from datetime import UTC, datetime

import pytest

from tests.system.backup.helpers import backup, wait_archived
from tests.system.clients.interposer import Interposer
from tests.system.clients.test_shell_scripts import ALICE, script, shell
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, OPEN, READ, Op, set_acl_body
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import fails, succeeds, znodes
from tests.system.restore.mistakes import ACLS, EPHEMERAL, Site, contents

DIFFERENCES = """\
~ /acl (acl)
    @@ -1 +1,2 @@
     world:anyone:cdrwa
    +ip:10.0.0.1:r
~ /config (data)
    @@ -1,3 +1,3 @@
     a=1
    -b=2
    +b=3
     c=4
- /gone
+ /new
+ /new/below
"""


@pytest.fixture
def server(start_server):
    return start_server({"preAllocSize": 64})


def begin(client):
    for path, data in ("/app", b""), ("/app/config", b"a=1\nb=2\nc=4\n"), ("/app/acl", b""), ("/app/gone", b"old"):
        assert client.create(path, data).err == OK


def drift(client):
    assert client.set("/app/config", b"a=1\nb=3\nc=4\n").err == client.ask(Op.SET_ACL, set_acl_body("/app/acl", ACLS[1], -1)).err == OK
    assert client.delete("/app/gone") == client.create("/app/new", b"extra").err == client.create("/app/new/below").err == OK
    assert client.create("/app/lock", flags=EPHEMERAL).err == OK


def moment():
    """A time after all earlier writes, and before all later ones."""
    now = time.time_ns() // 1_000_000
    wait_for("the next millisecond", lambda: time.time_ns() // 1_000_000 > now, every=0)
    return datetime.fromtimestamp(now / 1000, UTC).isoformat(timespec="milliseconds")


@pytest.mark.system
def test_two_times_and_their_difference_across_a_crash(new_ensemble, tmp_path):
    site, file = Site(new_ensemble, tmp_path / "archive"), str(tmp_path / "app.json")
    client = Client(site.survivor)
    begin(client)
    shell(site.survivor, "savetree", "/app", file)
    good, zxid, then = contents(client), hex(client.last_zxid), moment()
    drift(client)
    wait_archived(site.survivor, client.last_zxid)

    def at(when):
        return f"archive:{site.archive}@{when}/app"

    for sides in (at(then), "/app"), (at(zxid), at("newest")), (f"file:{file}", at("0s")):
        assert shell(site.survivor, "difftree", *sides, code=1).stdout == DIFFERENCES
    # The leader crashes between the command's writes and its deletions.
    relay = Interposer(site.survivor, [Op.MULTI], "/app/new/below", site.crash_leader)
    done = zoo_server("shell", "--server", relay.address, "loadtree", "--prune", file, "/app")
    relay.close()
    assert relay.has_acted.is_set() and done.returncode == 0 and "deleted 2" in done.stderr, done
    client = Client(site.survivor, **client.ticket())
    assert contents(client) == good | contents(client, "/app/lock") and client.exists("/app/lock")
    shell(site.survivor, "difftree", at(then), "/app")


def test_a_dry_run_shows_the_values(server, tmp_path):
    client, file = Client(server), str(tmp_path / "app.json")
    begin(client)
    shell(server, "savetree", "/app", file)
    drift(client)
    assert client.create("/app/held").err == client.create("/app/held/lock", flags=EPHEMERAL).err == OK
    before, words = znodes(client), ["loadtree", "--prune", "--dry-run", file, "/app"]
    said = shell(server, *words, code=1).stdout
    for part in [
        "create /app/gone (3 bytes)\n    @@ -0,0 +1 @@\n    +old\n",
        "set /app/config (12 bytes)\n    @@ -1,3 +1,3 @@\n     a=1\n    -b=3\n    +b=2\n",
        "    -ip:10.0.0.1:r\n",
        "delete /app/new/below\ndelete /app/new\n    @@ -1 +0,0 @@\n    -extra\n",
        "spare /app/lock: it is an ephemeral",
        "spare /app/held: it has children that stay\n",
    ]:
        assert part in said, said
    planned = json.loads(shell(server, "--json", *words, code=1).stdout)
    assert planned["changes"]["deleted"] == ["/app/new/below", "/app/new"] and planned["diffs"]["/app/new"].endswith("-extra\n")
    assert znodes(client) == before
    done = json.loads(shell(server, "--json", "loadtree", "--prune", file, "/app", code=1).stdout)
    assert (done["deleted"], done["spared"]) == (2, planned["spared"])
    assert shell(server, "difftree", f"file:{file}", "/app", code=1).stdout == "+ /held\n"
    shell(server, "loadtree", "--prune", file, "/elsewhere/copy")
    shell(server, "difftree", f"file:{file}", "/elsewhere/copy")


@pytest.mark.parametrize(
    ("op", "path", "change"),
    [
        (Op.MULTI, "/app/new/below", "set /app/new/below hotfix"),
        (Op.MULTI, "/app/new/below", "delete /app/new/below\ncreate /app/new/below hotfix"),
        (Op.SET_DATA, "/app/config", "set /app/config hotfix"),
    ],
    ids=["set", "created again", "wanted"],
)
def test_prune_spares_a_znode_that_changes_meanwhile(server, cleanup, tmp_path, op, path, change):
    client, file = Client(server), str(tmp_path / "app.json")
    begin(client)
    shell(server, "savetree", "/app", file)
    drift(client)
    relay = Interposer(server, [op], path, lambda: script(server, change))
    cleanup.callback(relay.close)
    done = zoo_server("shell", "--server", relay.address, "loadtree", "--prune", file, "/app")
    assert relay.has_acted.is_set() and done.returncode == 1 and path in done.stdout + done.stderr, done
    assert client.get(path).data == b"hotfix"


def test_prune_with_bad_input_or_missing_rights(server, tmp_path):
    client, file = Client(server), tmp_path / "root.json"
    begin(client)
    shell(server, "savetree", "/", str(file))
    saved, owned = contents(client, ""), (ALL, *ALICE.split(":", 1))
    assert client.create("/extra").err == client.create("/extra/child").err == OK
    assert client.ask(Op.SET_ACL, set_acl_body("/extra", [(READ, *OPEN[0][1:]), owned], -1)).err == OK
    before, words = znodes(client), ["loadtree", "--prune", str(file), "/"]
    (tmp_path / "cut.json").write_bytes(file.read_bytes()[:-5])
    assert "not a file of savetree" in shell(server, "loadtree", "--prune", str(tmp_path / "cut.json"), "/", code=1).stderr
    assert "cannot be combined" in shell(server, *words, "--only-missing", code=1).stderr
    assert "spare /extra/child: an ACL does not let this client delete it" in shell(server, *words, code=1).stdout
    assert znodes(client) == before
    assert client.create("/hidden", acls=[owned]).err == client.create("/open").err == OK
    said = shell(server, *words, code=1).stderr
    assert "Insufficient permission : /hidden\nNothing was written" in said and client.exists("/open")
    shell(server, "--auth", "digest:alice:secret", *words)
    assert contents(client, "") == saved and client.exists("/zookeeper/quota")


def test_difftree_with_a_bad_archive(server, tmp_path):
    client = Client(server)
    begin(client)
    backup("create", server.config_file, "--to", tmp_path)
    for side, words in [
        (f"{tmp_path}/app", "Write archive:STORE@WHEN/PATH"),
        (f"{tmp_path}@1h/app", "no snapshot at or before"),
        (f"{tmp_path}@2999-01-01T00:00:00Z/app", "in the future"),
        (f"{tmp_path}@newest/none", "/none does not exist"),
        (f"{server.data_folder}@newest/app", "not an archive"),
    ]:
        assert words in shell(server, "difftree", f"archive:{side}", "/app", code=2).stderr
    assert "no timeline 7" in shell(server, "difftree", "--timeline", "7", f"archive:{tmp_path}@newest/", "/", code=2).stderr
    assert client.set("/app/gone", b"\xff").err == OK
    (only,) = json.loads(shell(server, "--json", "difftree", f"archive:{tmp_path}@newest/", "/", code=1).stdout)["differences"]
    assert only == {"path": "/app/gone", "kinds": ["data"], "diff": "@@ -1 +1 @@\n-old\n+\\xff\n", "acl_diff": ""}


def test_since_and_until(server, new_server, tmp_path):
    client, times = Client(server), []
    for path in "/a", "/b", "/c":
        assert client.create(path).err == OK
        times.append(moment())
    backup("create", server.config_file, "--to", tmp_path)

    def paths(source, *options):
        return [
            json.loads(line).get("path") for line in succeeds("backup", "history", source, "/", "--values", "--json", *options).splitlines()
        ]

    for source in tmp_path, server.config_file:
        assert paths(source, "--since", "1h", "--until", times[1]) == ["/a", "/b", None]
        assert paths(source, "--since", "0s") == paths(source, "--until", "1h") == [None]
    assert succeeds("backup", "history", tmp_path, "/", "--until", "1h").startswith("nothing is known up to")
    fails(2, "--until is earlier", "backup", "history", tmp_path, "/", "--since", "10m", "--until", "1h")
    other = new_server()
    other.write_config()
    fails(2, "with seconds and a zone", "backup", "restore", tmp_path, other.config_file, "--to-time", "0s")
    succeeds("backup", "undo", server.config_file, "/", "--session", client.session, "--until", times[1], "--server", server.address)
    assert set(znodes(client)) == {"/c"}
