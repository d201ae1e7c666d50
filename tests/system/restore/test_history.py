"""`zoo-server backup history --values`, and the commands that read the folder of a busy server."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, READ, Op, create_body, multi_body, path_version, set_acl_body, set_data_body
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import archiving, fails, succeeds


def changes(source, path, *options):
    """The verb, the path and the two values of each line."""
    return re.findall(r"session \w+  (\w+) (\S+)  (.*) -> (.*)  zxid", succeeds("backup", "history", source, path, "--values", *options))


def test_all_values(start_server, tmp_path):
    server = start_server(archiving(tmp_path))
    client, owner = Client(server), Client(server)
    wait_archived(server, 2)
    assert client.create("/a", b"0").err == client.create("/apple").err == OK
    for number in range(1, 100, 3):
        assert client.set("/a", b"%d" % number).err == OK
        sets = [(Op.SET_DATA, set_data_body("/a", b"%d" % (number + more), -1)) for more in (1, 2)]
        client.ask(Op.MULTI, multi_body([*sets, (Op.CHECK, path_version("/none", -1))]))
        client.ask(Op.MULTI, multi_body(sets))
    assert owner.ask(Op.CREATE, create_body("/a/e", None, OPEN, 1)).err == owner.set("/a/e", b"\xff\n").err == OK and owner.end()
    assert client.ask(Op.SET_ACL, set_acl_body("/a", [(READ, "world", "anyone")], -1)).err == client.delete("/a") == OK
    wait_archived(server, client.last_zxid)
    expected = [
        ("create", "/a", "absent", '"0"'),
        *(("set", "/a", f'"{number}"', f'"{number + 1}"') for number in range(99)),
        ("create", "/a/e", "absent", "null"),
        ("set", "/a/e", "null", r'"\xff\n"'),
        ("delete", "/a/e", r'"\xff\n"', "absent"),
        ("setAcl", "/a", '"world:anyone:cdrwa"', '"world:anyone:r"'),
        ("delete", "/a", '"99"', "absent"),
    ]
    for source in tmp_path, server.data_folder, server.config_file:
        assert changes(source, "/a") == expected, source
    server.stop()
    assert changes(Path(server.data_folder, "zoo-1"), "/a") == expected
    assert changes(server.data_folder, "/a", "--since", "2999-01-01T00:00:00Z") == []
    assert "set /a ... /a (99 changes" in succeeds("backup", "history", server.data_folder, "/a")


@pytest.mark.system
def test_values_begin_at_a_snapshot(start_server, tmp_path):
    """The log is on another disk, and its beginning is purged"""
    server = start_server({"dataLogDir": tmp_path, "snapCount": 20, "preAllocSize": 64})
    client, values = Client(server), []
    assert client.create("/a").err == client.create("/large").err == OK

    def write():
        values.append(f'"{len(values)}"')
        assert client.set("/a", values[-1].strip('"').encode()).err == client.set("/large", os.urandom(300_000)).err == OK
        return not (tmp_path / "zoo-1/log.0000000000000001").exists()

    wait_for("the first segment is purged", write, every=0)
    found = [(before, after) for _, _, before, after in changes(server.config_file, "/a")]
    assert found and found == list(zip(values, values[1:]))[-len(found) :]
    for folder in server.data_folder, tmp_path:
        fails(1, "name its zoo.cfg", "backup", "history", folder, "/a", "--values")


@pytest.mark.parametrize("rounds", [3, pytest.param(15, marks=pytest.mark.full)])
@pytest.mark.system
def test_a_busy_server_is_not_called_corrupted(start_server, cleanup, rounds):
    """It begins segments, writes snapshots and purges meanwhile. Real damage is still found"""
    server = start_server({"snapCount": 400, "preAllocSize": 64})
    load = spawn_child(
        [
            zoo_binary(),
            "bench",
            "set",
            "--server",
            server.address,
            "--connections",
            "2",
            "--keys",
            "20",
            "--data",
            "10000",
            "--rate",
            "1000",
            "--duration",
            "20m",
        ],
        stdout=subprocess.DEVNULL,
    )
    cleanup.callback(load.wait)
    cleanup.callback(load.kill)
    folder = Path(server.data_folder, "zoo-1")
    wait_for("the server has written a snapshot", lambda: [path for path in folder.glob("snapshot.*") if len(path.suffix) == 17])
    for _ in range(rounds):
        assert "the log is valid" in succeeds("log", "verify", folder)
        assert "DAMAGED" not in succeeds("log", "dump", "--to-zxid", "1", folder)
        assert "intact" in succeeds("snapshot", "verify", folder)
        assert "no change" in succeeds("backup", "history", folder, "/none", "--values")
    assert load.poll() is None

    def is_damage_found():
        """The server repairs or purges a damaged segment in the end, so this takes the newest each time."""
        used = [path for path in sorted(folder.glob("log.0*")) if len(path.suffix) == 17][-2:]
        for path in used:
            with open(path, "r+b") as file:
                if any(file.read(8200)[8192:]):
                    file.seek(4100)
                    file.write(b"damage")
        done = zoo_server("log", "verify", str(folder))
        return done.returncode == 1 and "DAMAGED at 4096" in done.stdout

    wait_for("the damage is reported", is_damage_found)
