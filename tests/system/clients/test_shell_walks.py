"""The commands that walk a subtree: their order, their requests and their memory. And `find -delete`."""

import json
import random
import re
import signal
import subprocess
import time
from pathlib import Path

import pytest

from tests.system.clients.interposer import Interposer
from tests.system.clients.test_shell_scripts import ALICE, EPHEMERAL, script, shell
from tests.system.clients.test_shell_subtrees import last_request, renew
from tests.system.lib import releases
from tests.system.lib.client import OK, Client
from tests.system.lib.clocks import DAY, Clock
from tests.system.lib.commands import status, zoo_server
from tests.system.lib.frames import OPEN, READ, Op, create_body, multi_body, path_version, set_acl_body
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for

OLDEST = releases.VERSIONS[0]
READS = [Op.MULTI_READ, Op.GET_CHILDREN2]


@pytest.fixture
def server(kind, start_server):
    return start_server({}, kind)


def create(server, paths, data=b""):
    with Client(server) as client:
        for start in range(0, len(paths), 200):
            parts = [(Op.CREATE, create_body(path, data, OPEN, 0)) for path in paths[start : start + 200]]
            assert client.ask(Op.MULTI, multi_body(parts)).err == OK and client.exists(paths[start])


def result(server, *words, **options):
    return json.loads(shell(server, "--json", *words, **options).stdout)


def skipped(found):
    return {it["path"]: it["reason"] for it in found["skipped"]}


def check_walks(server, chance, tmp_path):
    """The tree is wider than a round of the walk, and has a deep branch and a bushy one."""
    paths = ["/t", "/t/wide", "/t/wide-", *(f"/t/wide/{number}" for number in range(4500))]
    paths += ["/t" + "/deep" * depth for depth in range(1, 60)]
    for number in range(600):
        paths.append(f"{chance.choice([chance.choice(paths), paths[-1 - number % 7]])}/n{number}")
    create(server, paths, b"value")
    by_level = sorted(paths, key=lambda path: (path.count("/"), path.split("/")))
    as_zkcli = sorted(paths, key=lambda path: (path.split("/")[:-1], path))
    assert shell(server, "ls", "-R", "/t").stdout.split() == as_zkcli
    assert shell(server, "find", "/t", "-data", "alu").stdout.split() == by_level
    assert result(server, "du", "/t")["subtrees"][-1] == {
        "path": "/t",
        "bytes": 5 * len(paths),
        "znodes": len(paths),
        "memory": sum(160 + len(path) + 5 for path in paths),
    }
    assert result(server, "setAcl", "-R", "/t", "world:anyone:cdra")["changed"] == len(paths)
    shell(server, "savetree", "/t", tmp_path / "file")
    saved = json.loads((tmp_path / "file").read_text())["znodes"]
    assert [(it["path"], it["data"], it["acl"][0]["perms"]) for it in saved] == sorted((it[2:] or "/", "value", "cdra") for it in paths)
    parents = {path.rpartition("/")[0] for path in paths}
    assert result(server, "find", "/t", "-name", "*7", "-delete")["deleted"] >= sum(it.endswith("7") for it in set(paths) - parents) > 400
    shell(server, "deleteall", "/t", "-b", "1000")
    assert not Client(server).exists("/t")


@pytest.mark.system
def test_each_command_keeps_its_order(server, seed, tmp_path):
    check_walks(server, random.Random(seed), tmp_path)


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.maven
@pytest.mark.parametrize("version", [OLDEST, releases.NEWEST])
def test_other_releases_of_apache(start_server, version, seed, tmp_path):
    check_walks(start_server({}, releases.fetch(version).kind), random.Random(seed), tmp_path)


def test_a_request_reads_many_znodes(start_server):
    server = start_server()
    create(server, ["/t", *(f"/t/{a}" for a in range(40)), *(f"/t/{a}/{b}" for a in range(40) for b in range(50))])
    for words in "ls -R /t", "du /t", "find /t -data x", "savetree --no-acl /t -", "find /t -delete":
        before = int(server.mntr()["zk_packets_received"])
        shell(server, *words.split())
        assert int(server.mntr()["zk_packets_received"]) - before < 40, words
    assert not Client(server).exists("/t")


def test_a_limit_for_responses_is_no_obstacle(start_server):
    server, paths = start_server({"multiRead.maxResponseBytes": 500}), ["/t", *(f"/t/{number}" for number in range(10, 99))]
    create(server, paths, b"x" * 600)
    assert shell(server, "find", "/t", "-data", "x").stdout.split() == paths


@pytest.mark.system
def test_large_values_and_long_paths(server):
    client = Client(server)
    assert client.create("/large").err == OK
    assert all(client.create(f"/large/{number}", bytes(1_000_000)).err == OK for number in range(80))
    words = [zoo_binary(), "shell", "--server", server.address]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def peak_after(line):
            print(line, "sync /", sep="\n", file=process.stdin, flush=True)
            assert process.stdout.readline() == "Sync is OK\n"
            return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10

        before = peak_after("find /large -name none")
        assert peak_after('find /large -mindepth 1 -data "" -delete') - before < 50
    assert client.children("/large") == []
    # A thousand of these paths are too long for one request.
    top = "/" + "x" * 2000
    create(server, [top, *(f"{top}/{number}" for number in range(600))])
    shell(server, "deleteall", top, "-b", "1000")
    assert not client.exists(top)


def test_znodes_change_during_a_walk(server, interpose, tmp_path):
    client, paths = Client(server), [f"/t/{number}" for number in range(10, 50)]
    create(server, ["/t", *paths], b"old")
    assert shell(interpose(READS, "/t/10", lambda: client.delete("/t/10")), "find", "/t").stdout.split() == ["/t", *paths[1:]]
    relay = interpose(READS, "/t/11", loses_reply=True)
    assert shell(relay, "ls", "-R", "/t").stdout.split() == ["/t", *paths[1:]] and relay.has_acted.is_set()

    def replace():
        parts = [(Op.DELETE, path_version("/t/11", -1)), (Op.CREATE, create_body("/t/11", b"new", [(READ, "world", "anyone")], 0))]
        assert client.ask(Op.MULTI, multi_body(parts)).err == OK

    shell(interpose([Op.GET_ACL], "/t/11", replace), "savetree", "/t", tmp_path / "file")
    saved = json.loads((tmp_path / "file").read_text())["znodes"][1]
    assert (saved["path"], saved["data"], saved["acl"][0]["perms"]) == ("/11", "new", "r")


@pytest.mark.cc
def test_cleaning_up_by_age(new_ensemble, tmp_path):
    ensemble, clock = new_ensemble(), Clock(tmp_path)
    clock.set(-10 * DAY)
    for member in ensemble.members.values():
        member.environment = clock.environment
    leader = ensemble.start()
    member = next(ensemble[identity] for identity in ensemble.ids if identity != leader)
    old = [f"/jobs/{number}{below}" for number in range(800) for below in ("", "/state")]
    create(member, ["/jobs", "/jobs/busy", "/jobs/touched", *old])
    script(member, "setquota -n 9999 /jobs")
    client = Client(member)
    assert client.create("/jobs/lock", flags=EPHEMERAL).err == OK
    clock.set(0)
    assert client.create("/jobs/busy/young").err == client.set("/jobs/touched", b"x").err == OK

    def find(words):
        return set(shell(member, "find", "/jobs", *words.split()).stdout.split())

    assert find("-mtime +7d") == {"/jobs", "/jobs/busy", "/jobs/lock", *old}
    assert find("-mtime -1h30m") == {"/jobs/touched", "/jobs/busy/young"}
    assert find("-ctime +7d -mtime -7d") == {"/jobs/touched"} and find("-ctime +11d") == set()
    done = shell(member, "find", "/", "-mtime", "+7d", "-delete")
    assert (done.stdout, done.stderr) == (
        "",
        "Deleted 1600 znodes. Skipped: 2 with a child that stays, 1 of a live session (-type e deletes those)\n",
    )
    assert find("") == {"/jobs", "/jobs/busy", "/jobs/busy/young", "/jobs/lock", "/jobs/touched"}
    assert "count=9999" in shell(member, "listquota", "/jobs").stdout
    assert result(member, "find", "/jobs", "-type", "e", "-ctime", "+7d", "-delete")["deleted"] == 1


def test_bad_conditions_delete_nothing(server):
    script(server, "create -p /a/b")
    for words, problem in [
        ("-mtime 7d", "begin it with +"),
        ("-mtime +7", "with a unit"),
        ("-ctime", "Missing argument"),
        ("-mtime +0 -mtime +7d", "given twice"),
        ("-name b c", "Unexpected argument"),
    ]:
        for options in [], ["--zkcli"]:
            assert problem in shell(server, *options, "find", "/a", *words.split(), "-delete", code=1).stderr
    assert shell(server, "find", "/none", "-delete", code=1).stderr == "Node does not exist: /none\n"
    assert skipped(result(server, "find", "/a", "-depth", "0", "-delete")) == {"/a": "children"}
    assert Client(server).exists("/a/b")


def test_a_cleanup_spares_what_has_changed(server, kind, interpose):
    client = Client(server)
    create(server, ["/a", *(f"/a/{name}" for name in ("acl", "data", "gone", "new", "parent", "same", "x", "x/data"))])
    # Apache's server has no check of the stat, so the shell reads the stats again, after a `sync`.
    write = last_request(kind, Op.MULTI)

    def change():
        renew(client, "/a/new")
        assert client.ask(Op.SET_ACL, set_acl_body("/a/acl", [(READ, "world", "anyone")], -1)).err == OK
        assert client.set("/a/data", b"x").err == client.set("/a/x/data", b"x").err == OK
        assert client.delete("/a/gone") == client.create("/a/parent/child").err == OK

    found = result(interpose([write], "/a/acl", change), "find", "/a", "-delete")
    changed, parents = ["/a/acl", "/a/data", "/a/new", "/a/x/data"], ["/a", "/a/parent", "/a/x"]
    assert (found["deleted"], skipped(found)) == (1, dict.fromkeys(changed, "changed") | dict.fromkeys(parents, "children"))
    assert set(shell(server, "find", "/a").stdout.split()) == {*changed, *parents, "/a/parent/child"}
    relay = interpose([Op.MULTI], "/a/acl", loses_reply=True)
    assert result(relay, "find", "/a", "-mindepth", "1", "-delete")["deleted"] == 7
    assert relay.has_acted.is_set() and client.children("/a") == []


@pytest.mark.parametrize("words", [["find", "/jobs", "-delete"], ["deleteall", "/jobs"]], ids=["find", "deleteall"])
def test_a_new_znode_is_spared_without_keepers_extensions(start_server, cleanup, words):
    """They are also off while a voter is Apache's."""
    server = start_server({"zoo.keeperExtensions": "false"})
    client = Client(server)
    create(server, ["/jobs", "/jobs/a"])
    relay = Interposer(server, [Op.DELETE, Op.MULTI], "/jobs/a", lambda: renew(client, "/jobs/a"))
    cleanup.callback(relay.close)
    zoo_server("shell", "--server", relay.address, *words)
    assert relay.has_acted.is_set() and client.exists("/jobs/a")


def test_setquota_completes_an_interrupted_one(start_server):
    server = start_server({"enforceQuota": "true"})
    create(server, ["/team", "/zookeeper/quota/team"])
    create(server, ["/zookeeper/quota/team/zookeeper_limits"], b"count=-1,bytes=-1=;countHardLimit=3")
    script(server, "setquota -N 3 /team")
    assert [Client(server).create(f"/team/{number}").err == OK for number in range(3)] == [True, True, False]


def test_a_cleanup_names_what_it_may_not_delete(server):
    script(server, "create -p /a/fixed/child", "setAcl /a/fixed world:anyone:r", f"create /a/hidden x {ALICE}:cdrwa", "create /a/z")
    done = shell(server, "--json", "find", "/a", "-delete", code=1)
    assert done.stderr == "Insufficient permission : /a/hidden\nInsufficient permission : /a/fixed/child\n"
    assert skipped(json.loads(done.stdout)) == {"/a": "children", "/a/fixed": "children", "/a/fixed/child": "permission"}
    assert sorted(Client(server).children("/a")) == ["fixed", "hidden"]


def test_a_signal_ends_a_cleanup(server, interpose):
    script(server, "create -p /a/b")
    # Without its server, the command cannot finish before it takes the signal.
    relay = interpose([Op.MULTI], "/a/b", lambda: process.terminate(), loses_reply=True, ends_all=True)
    words = [zoo_binary(), "shell", "--server", relay.address]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        said = process.communicate("find /a -delete\n", timeout=60)[1]
    assert process.returncode == 128 + signal.SIGTERM and "Run the command again" in said and "SIGTERM has stopped" in said, said


def test_du_ranks_by_what_the_quota_counts(start_server):
    server = start_server()

    def used():
        return status(server.address)["servers"][0]["memory_quota"]["used"]

    before = used()
    create(server, ["/app", "/app/config"], b"x" * 1000)
    create(server, ["/app/jobs", *(f"/app/jobs/\u00e4{number:036}" for number in range(300))])
    rows = result(server, "du", "/app")["subtrees"]
    assert [(it["path"], it["bytes"]) for it in rows] == [("/app/config", 1000), ("/app/jobs", 0), ("/app", 2000)]
    wait_for("the quota counts the same, and one ACL", lambda: 0 <= used() - before - rows[-1]["memory"] < 250)
    assert shell(server, "du", "-m", "/app").stdout == "".join(f"{it['memory']}\t{it['znodes']}\t{it['path']}\n" for it in rows)
    chroot = subprocess.check_output([zoo_binary(), "shell", "--server", f"{server.address}/app", "du", "-m", "/jobs", "-depth", "0"])
    assert int(chroot.split()[0]) == rows[1]["memory"]


def test_results_for_scripts(server, tmp_path):
    assert [result(server, "create", "-i", "-p", "/a/b", data)["created"] for data in ("first", "second")] == [True, False]
    assert Client(server).get("/a/b").data == b"first"
    lines = ["create /a/c", "setquota -n 1 /a", "listquota /a", "delquota /a", "delete /a/c 0", f"savetree /a {tmp_path}/file"]
    lines += ["savetree --dry-run /a -", f"loadtree --dry-run {tmp_path}/file /b", f"loadtree {tmp_path}/file /b", "find /b -delete"]
    options = ["-D", "zookeeper.unknown=1"]
    assert "property is unknown" in shell(server, *options, "ls", "/").stderr
    assert shell(server, "-q", *options, input="\n".join(lines)).stderr == ""
    assert result(server, "loadtree", "--dry-run", tmp_path / "file", "/b")["changes"]["created"] == ["/b", "/b/b"]
    assert shell(server, "-q", "create", "/a", code=1).stderr == "Node already exists: /a\n"


def test_quiet_hides_the_progress(server, interpose):
    script(server, "create -p /a/b/c")

    def said(*options):
        # A command reports its progress after a second.
        return shell(interpose(READS, "/a/b", lambda: time.sleep(1)), *options, "du", "/a").stderr

    assert said().startswith("reading: ") and said("-q") == ""
