"""`zoo-server backup undo` reverts one client's writes, and nobody else's."""

import json
import random
import shutil
import subprocess

import pytest

from tests.system.clients.interposer import Interposer
from tests.system.clients.test_shell_scripts import ALICE, script
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, CREATE, OPEN, READ, Op, set_acl_body, set_data_body
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.restore.archives import fails, succeeds, znodes
from tests.system.restore.mistakes import ACLS, EPHEMERAL, SEQUENTIAL, Site, contents, random_write
from tests.system.restore.test_vanished import outrun_log


@pytest.fixture
def server(start_server):
    return start_server({"preAllocSize": 64})


def command(server, *options, path="/app"):
    return ["backup", "undo", server.config_file, path, "--server", server.address, *options]


def undo(*words, code=0):
    done = zoo_server(*map(str, words), "--json")
    assert done.returncode == code, done
    return json.loads(done.stdout)


def conflicts(result):
    return {it["path"]: it["reason"] for it in result["conflicts"]}


@pytest.mark.system
def test_a_bad_deploy_across_a_crash(new_ensemble, tmp_path):
    site = Site(new_ensemble, tmp_path)
    admin, deploy, keys = Client(site.survivor), Client(site.survivor), [f"/app/{number}" for number in range(300)]
    assert {admin.create(path, b"good").err for path in ["/app", "/app/gone", "/outside", *keys]} == {OK}
    good = contents(admin)
    assert {it.err for it in deploy.ask_all(Op.SET_DATA, [set_data_body(path, b"bad", -1) for path in keys[:150]])} == {OK}
    admin, deploy = site.crash_leader(admin, deploy)
    assert {it.err for it in deploy.ask_all(Op.SET_DATA, [set_data_body(path, b"bad", -1) for path in keys[150:]])} == {OK}
    assert deploy.create("/app/new").err == deploy.delete("/app/gone") == deploy.set("/outside", b"bad").err == OK and deploy.end()
    assert admin.set("/app/7", b"hotfix").err == OK
    broken = znodes(admin)

    def words(source):
        return ["backup", "undo", source, "/app", "--session", hex(deploy.session), "--server", site.servers]

    for source in site.archive, site.survivor.config_file:
        planned = undo(*words(source), "--dry-run", code=1)
        assert (planned["writes"], len(planned["set"]), planned["created"], planned["deleted"]) == (302, 299, ["/app/gone"], ["/app/new"])
    assert znodes(admin) == broken
    assert conflicts(undo(*words(site.archive), code=1)) == {"/app/7": "it was written since"}
    assert contents(admin) == good | {"/app/7": (b"hotfix", good["/app/7"][1])} and admin.get("/outside").data == b"bad"
    mended = znodes(admin)
    done = zoo_server(*map(str, words(site.archive)))
    assert done.returncode == 1 and "conflict /app/7: it was written since" in done.stdout and znodes(admin) == mended, done


@pytest.mark.parametrize("rounds", [pytest.param(4, marks=pytest.mark.system), pytest.param(40, marks=pytest.mark.full)])
def test_a_random_session_among_others(server, seed, rounds):
    """The model knows only the clients' responses, and the tree before each write"""
    chance, admin = random.Random(seed), Client(server)
    assert admin.create("/app").err == OK
    for _ in range(rounds):
        clients = [Client(server) for _ in range(3)]
        bad, before, last, shared = clients[0], {}, {}, set()
        for step in range(60):
            # The others write less after the beginning, or nearly every znode would be a conflict.
            client, tree = chance.choice(clients[1:] if step < 20 else [*clients, *[bad] * 5]), contents(admin)
            changed = random_write(client, chance)
            for path in changed if client is bad else ():
                before.setdefault(path, tree.get(path))
                last[path] = contents(admin).get(path)
            shared |= set() if client is bad else set(changed) & set(before)
        assert all(client.end() for client in clients)
        if not before:
            continue
        expected, versions = contents(admin), znodes(admin)
        wanted = {path: old for path, old in before.items() if old != last[path]}
        for path in sorted(set(wanted) - shared):
            if wanted[path] and path.rpartition("/")[0] in expected:
                expected[path] = wanted[path]
        for path in sorted(set(wanted) - shared, reverse=True):
            if not wanted[path] and not any(other.startswith(path + "/") for other in expected):
                del expected[path]
        left = {path for path, old in wanted.items() if expected.get(path) != old}
        for _ in range(2):
            assert set(conflicts(undo(*command(server, "--session", hex(bad.session)), code=int(bool(left))))) == left
            assert contents(admin) == expected
        now = znodes(admin)
        for path in set(versions) & set(now) - (set(before) - shared):
            assert [now[path][2][it] for it in ("mzxid", "aversion")] == [versions[path][2][it] for it in ("mzxid", "aversion")], path


def test_one_line_with_its_counter(server):
    client, other = Client(server), Client(server)
    assert client.create("/app").err == client.create("/app/queue", b"q", acls=ACLS[1]).err == client.create("/app/kept").err == OK
    items = [client.create("/app/queue/item-", b"x", SEQUENTIAL).path for _ in range(3)]
    assert other.delete(items[2]) == client.set("/app/kept", b"new").err == OK
    good = contents(client)
    assert client.delete(items[0]) == other.create("/app/other").err == client.delete(items[1]) == client.delete("/app/queue") == OK
    line = succeeds("backup", "history", server.config_file, "/app").splitlines()[-3]
    assert "(3 changes" in line and undo(*command(server, "--line", line.split()[-1]))["writes"] == 3
    assert contents(client) == good | contents(client, "/app/other")
    assert client.create("/app/queue/item-", b"", SEQUENTIAL).path > items[2]


def test_what_stays(server):
    admin, bad = Client(server), Client(server)
    assert {admin.create(path).err for path in ("/app", "/app/set", "/app/twice", "/app/parent", "/app/parent/child")} == {OK}
    assert admin.create("/app/lock", flags=EPHEMERAL).err == bad.create("/app/own", flags=EPHEMERAL).err == OK
    assert bad.set("/app/set", b"bad").err == bad.create("/app/new").err == OK
    assert {bad.delete(path) for path in ("/app/twice", "/app/parent/child", "/app/lock")} == {OK}
    assert admin.create("/app/new/child").err == admin.create("/app/twice").err == OK
    assert {admin.delete(path) for path in ("/app/set", "/app/twice", "/app/parent")} == {OK}
    before = znodes(admin)
    assert conflicts(undo(*command(server, "--session", bad.session), code=1)) == {
        "/app/lock": "it was ephemeral",
        "/app/new": "it has children that stay",
        "/app/own": "it is an ephemeral znode of a live session",
        "/app/parent/child": "its parent is gone",
        "/app/set": "it was deleted since",
        "/app/twice": "it was deleted since",
    }
    assert znodes(admin) == before


def deployed(server):
    """A client that has changed the data and the ACL of /app/a, deleted /app/b and created /app/c. Also returns the tree before."""
    admin, bad = Client(server), Client(server)
    assert {admin.create(path, b"good").err for path in ("/app", "/app/a", "/app/b")} == {OK}
    good = contents(admin)
    assert bad.set("/app/a", b"bad").err == bad.ask(Op.SET_ACL, set_acl_body("/app/a", ACLS[1], -1)).err == OK
    assert bad.delete("/app/b") == bad.create("/app/c").err == OK and bad.end()
    return admin, hex(bad.session), good


@pytest.mark.parametrize(("op", "path"), [(Op.SET_ACL, "/app/a"), (Op.SET_DATA, "/app/a"), (Op.MULTI, "/app/c")])
def test_a_killed_run_is_repeated(server, cleanup, op, path):
    admin, session, good = deployed(server)
    relay = Interposer(server, [op], path, lambda: (process.kill(), process.wait()))
    cleanup.callback(relay.close)
    words = ["backup", "undo", server.config_file, "/app", "--session", session, "--server", relay.address]
    process = spawn_child([zoo_binary(), *words], stdout=subprocess.DEVNULL)
    assert relay.has_acted.wait(60) and process.wait() < 0
    succeeds(*command(server, "--session", session))
    assert contents(admin) == good


@pytest.mark.parametrize(("op", "path"), [(Op.SET_DATA, "/app/a"), (Op.MULTI, "/app/c")])
def test_a_write_during_the_run_stays(server, cleanup, op, path):
    admin, session, _ = deployed(server)
    relay = Interposer(server, [op], path, lambda: script(server, f"set {path} hotfix"))
    cleanup.callback(relay.close)
    done = zoo_server("backup", "undo", server.config_file, "/app", "--session", session, "--server", relay.address)
    assert relay.has_acted.is_set() and done.returncode == 1 and path in done.stdout + done.stderr, done
    assert (admin.get(path).data, admin.get("/app/b").data) == (b"hotfix", b"good")


def test_a_missing_right(server):
    admin, session, good = deployed(server)
    assert admin.ask(Op.SET_ACL, set_acl_body("/app", [(READ, *OPEN[0][1:]), (ALL, *ALICE.split(":", 1))], -1)).err == OK
    done = zoo_server(*command(server, "--session", session))
    assert done.returncode == 1 and "create /app/b" in done.stderr and "with --auth" in done.stderr, done
    assert "conflict /app/c: an ACL does not let this client delete it" in done.stdout
    succeeds(*command(server, "--session", session, "--auth", "digest:alice:secret"))
    assert contents(admin) | {"/app": good["/app"]} == good


def test_bad_input_changes_nothing(server, tmp_path):
    admin, session, _ = deployed(server)
    before = znodes(admin)
    fails(2, "--session", *command(server))
    fails(2, "cannot be used with", *command(server, "--session", session, "--line", 3))
    fails(2, "name a znode", *command(server, "--session", session, path="app"))
    fails(2, "chroot", "backup", "undo", server.config_file, "/", "--session", session, "--server", server.address + "/app")
    fails(1, "no such write", *command(server, "--session", 12345))
    fails(1, "no such write", *command(server, "--session", session, path="/apple"))
    fails(1, "no state at 0x999", *command(server, "--line", "0x999"))
    fails(1, "not an archive", "backup", "undo", tmp_path, "/app", "--session", session, "--server", server.address)
    assert znodes(admin) == before


@pytest.mark.system
def test_a_history_with_a_part_of_the_session(start_server):
    server = start_server({"preAllocSize": 64, "snapCount": 20})
    client = Client(server)
    assert client.create("/app", b"first").err == OK
    outrun_log(server, client)
    assert client.set("/app", b"second").err == OK
    words = command(server, "--session", client.session)
    done = zoo_server(*map(str, words))
    assert done.returncode == 1 and "may have written before" in done.stderr and client.get("/app").data == b"second", done
    succeeds(*words, *done.stderr.split()[-2:])
    assert client.get("/app").data == b"first"


@pytest.mark.full
def test_a_history_that_ends_within_the_session(server, tmp_path):
    client = Client(server)
    assert client.create("/app").err == OK
    server.stop()
    shutil.copytree(server.data_folder, tmp_path / "copy")
    server.start()
    client = Client(server, **client.ticket())
    assert client.create("/later").err == OK
    fails(1, "writes may be missing", "backup", "undo", tmp_path / "copy", "/", "--session", client.session, "--server", server.address)
    assert client.exists("/app")


@pytest.mark.full
def test_a_history_that_ends_before_a_later_deletion(server, tmp_path):
    """Only the history shows that somebody has created the znode again, and then deleted it on purpose."""
    admin, deploy = Client(server), Client(server)
    assert admin.create("/app").err == admin.create("/app/a").err == deploy.delete("/app/a") == OK and deploy.end()
    server.stop()
    shutil.copytree(server.data_folder, tmp_path / "copy")
    server.start()
    admin = Client(server)
    assert admin.create("/app/a").err == admin.delete("/app/a") == OK
    fails(1, "writes may be missing", "backup", "undo", tmp_path / "copy", "/app", "--session", deploy.session, "--server", server.address)
    assert not admin.exists("/app/a")


def test_a_zxid_that_ends_no_line_reverts_nothing(server):
    deploy = Client(server)
    assert deploy.create("/app").err == OK
    own = deploy.set("/app", b"bad").stat["mzxid"]
    admin = Client(server)
    assert admin.create("/app/hotfix").err == OK
    fails(1, "no such write", *command(server, "--line", hex(own)))
    assert admin.exists("/app/hotfix")


def test_another_ensemble_is_refused(server, start_server):
    admin, deploy = Client(server), Client(server)
    assert admin.create("/app").err == deploy.create("/app/new").err == OK and deploy.end()
    other = start_server({})
    assert Client(other).create("/app").err == OK
    fails(1, "lack the znodes", "backup", "undo", server.config_file, "/app", "--session", deploy.session, "--server", other.address)


def test_a_parent_gets_its_acl_back_before_its_children(server):
    admin, deploy = Client(server), Client(server)
    assert admin.create("/app").err == admin.create("/app/a").err == deploy.delete("/app/a") == OK
    assert deploy.ask(Op.SET_ACL, set_acl_body("/app", [(ALL - CREATE, "world", "anyone")], -1)).err == OK and deploy.end()
    assert undo(*command(server, "--session", deploy.session))["created"] == ["/app/a"] and admin.exists("/app/a")
