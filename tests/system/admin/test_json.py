"""Every command that reports a result has `--json`, and then writes nothing else to standard output."""

import base64
import json
import re
import shutil
from pathlib import Path

from tests.system.admin.test_dev import User
from tests.system.backup.helpers import write
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import READ, Op, set_acl_body

# Their output is a file in another format.
WITHOUT_JSON = ("generate ",)


def commands(words=()):
    """The commands that have no subcommands, each with its help."""
    text = zoo_server(*words, "--help").stdout
    if not re.search(r"(?m)^Usage: .*[<\[]COMMAND[>\]]$", text):
        return {" ".join(words): text}
    names = set(re.findall(r"(?m)^  ([a-z][a-z-]*) +[A-Z]", text.split("\nOptions:")[0])) - {"help"}
    return {command: own for name in names for command, own in commands((*words, name)).items()}


def lines(*words, code=0, **options):
    done = zoo_server(*map(str, words), "--json", **options)
    assert done.returncode == code, done
    return [json.loads(line) for line in done.stdout.splitlines()]


def result(*words, **options):
    (only,) = lines(*words, **options)
    return only


def test_every_command_has_the_option():
    found = commands()
    assert {"run", "shell", "purge", "backup history", "bench", "snapshot dump"} <= set(found)
    assert [name for name, text in found.items() if not re.search(r"(?m)^ +--json\b", text) and not name.startswith(WITHOUT_JSON)] == []


def test_the_commands_of_a_backup(start_server, new_server, tmp_path):
    server, store = start_server(), tmp_path / "store"
    client = Client(server)
    assert client.create("/app", b"\xff").err == client.set("/app", b"new").err == client.create("/app/a").err == OK
    assert client.ask(Op.SET_ACL, set_acl_body("/app/a", [(READ, "world", "anyone")], -1)).err == OK
    before = hex(client.exists("/app")["pzxid"] + 1)
    assert client.delete("/app/a") == client.delete("/app") == OK

    created = result("backup", "create", server.config_file, "--to", store)
    assert created["whole"] and created["timeline"] == 1 and created["written_bytes"] > 0
    assert result("backup", "list", store)["spans"][0]["to"] == created["last"]
    assert result("backup", "verify", store)["problems"] == []
    pruned = result("backup", "prune", store, "--keep", "7d", "--dry-run")
    assert pruned["dry_run"] and pruned["removed"] == []

    *changes, summary = lines("backup", "history", server.config_file, "/app")
    assert [(it["op"], it["changes"]) for it in changes] == [("create", 2), ("set", 1), ("setAcl", 1), ("delete", 2)]
    wanted = {"session": hex(client.session), "path": "/app/a", "last_path": "/app", "cause": "request"}
    assert wanted.items() <= changes[-1].items() and changes[-1]["before"] == {"timeline": None, "zxid": before}
    assert summary["item"] == "summary" and lines("backup", "history", store, "/app")[-1]["item"] == "summary"
    values = lines("backup", "history", server.config_file, "/app", "--values")
    assert values[0]["old"] is None and [base64.b64decode(values[1][side]["data"]) for side in ("old", "new")] == [b"\xff", b"new"]
    assert values[3]["new"] == {"acl": [{"scheme": "world", "id": "anyone", "perms": "r"}]}

    extract = ["backup", "extract", server.config_file, "/app", "--to-zxid", before, "--server", server.address]
    assert result(*extract, "--dry-run")["created"] == ["/app", "/app/a"] and not client.exists("/app")
    assert client.create("/app", b"other").err == OK
    extracted = result(*extract, code=1)
    assert (extracted["created"], [it["path"] for it in extracted["conflicts"]]) == (["/app/a"], ["/app"])

    other = new_server()
    other.write_config()
    restored = result("backup", "restore", store, other.config_file)
    assert restored["last"] == created["last"] and int(restored["first_zxid"], 16) > int(created["last"]["zxid"], 16)
    assert lines("backup", "restore", tmp_path / "none", other.config_file, code=1) == [], "an error goes to standard error"


def test_the_commands_for_a_data_folder(start_server, tmp_path):
    server = start_server()
    last = hex(write(server))
    server.stop()
    checked = result("run", "--check", server.config_file)
    assert (checked["client_address"], checked["ensemble"], checked["backup"]) == (server.address, None, None)
    assert result("purge", server.config_file, "-n", 3) == {"dry_run": False, "removed": [], "held_files": 0, "held_bytes": 0}
    assert result("repair", server.config_file) == {"repaired": False}
    exported = result("export", server.config_file)
    shutil.rmtree(Path(server.data_folder, "zoo-1"))
    found = result("import", "--check", server.config_file)
    assert found["whole"] and (found["zxid"], found["znodes"]) == (exported["zxid"], exported["znodes"]) and found["zxid"] == last
    assert found["needs"]["memory_bytes"] == 512 << 20 and 64 << 20 < found["needs"]["disk_bytes"] < 65 << 20
    assert result("import", server.config_file) == {"result": "imported"}
    certificates = result("certs", "zk1", "--out", tmp_path)
    assert [it["folder"] for it in certificates["members"]] == [str(tmp_path / "zk1")]
    assert certificates["config"] == (tmp_path / "zoo.cfg").read_text().splitlines()


def test_the_actions_of_dev(temp_folder, cleanup):
    user = User(Path(temp_folder), cleanup)
    process = user.start("--members", "1")

    def act(*words):
        return result("dev", *words, env=user.environment)

    assert act("env") == {"ZOO_CONNECT": user.environment["ZOO_CONNECT"], "ZOO_DEV_DIR": str(user.folder)}
    assert [(it["id"], it["pid"]) for it in act("list")["members"]] == [(1, *user.pids())]
    assert act("kill", 1) == {"changed": [1], "leader": None}
    assert act("quit") == {} and process.wait() == 0


def test_the_commands_for_a_member(new_ensemble):
    ensemble = new_ensemble(["zoo"] * 3)
    leader = ensemble.start()
    last = write(ensemble[leader])
    for identity in sorted(ensemble.ids, key=leader.__eq__):
        ensemble.kill(identity)
    chosen, joining, wiped = (ensemble[(leader + step) % 3 + 1].config_file for step in (2, 0, 1))
    shown = result("recover", chosen)
    assert (shown["id"], shown["doubt"]) == (leader, None) and int(shown["zxid"], 16) >= last
    first = result("recover", chosen, "--accept", shown["zxid"], input="yes\n")["first_zxid"]
    for moved in result("recover", joining, "--join", first)["moved"], result("discard", wiped)["moved"]:
        assert moved and all(Path(it["to"]).exists() for it in moved)
