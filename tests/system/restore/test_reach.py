"""The commands that read the past claim nothing about what they have not read."""

import json
from datetime import datetime
from pathlib import Path

from tests.system.backup.helpers import backup, write
from tests.system.lib.client import OK, Client
from tests.system.restore.archives import fails, files, put_snapshot, succeeds


def imported(new_server):
    """A server whose history begins with Apache's snapshot. Also returns the time of its first write, in seconds."""
    server = new_server({"preAllocSize": 64})
    put_snapshot(server, {"/old": {}})
    server.start()
    client = Client(server)
    assert client.create("/new").err == OK
    return server, client.exists("/new")["ctime"] / 1000


def test_history_names_no_time_before_its_source(new_server, tmp_path):
    began = datetime.now().timestamp()
    server, written = imported(new_server)
    backup("create", server.config_file, "--to", tmp_path)
    long_ago = ["--since", "2001-01-01T00:00:00Z"]
    for source, options in (tmp_path, []), (tmp_path, long_ago), (server.config_file, long_ago):
        since = json.loads(succeeds("backup", "history", source, "/gone", "--json", *options))["since"]
        assert began <= datetime.fromisoformat(since).timestamp() <= written, (source, options)
        assert succeeds("backup", "history", source, "/gone", *options).startswith(f"no change since {since}; ")
    assert "timeline 1 reaches from 0x1 (" in succeeds("backup", "history", tmp_path, "/gone")
    assert "since 2999-01-01" in succeeds("backup", "history", tmp_path, "/gone", "--since", "2999-01-01T00:00:00Z")


def test_a_dry_run_names_the_znodes_that_stay(start_server):
    server = start_server()
    client = Client(server)
    assert client.create("/config").err == client.create("/config/a", b"good").err == OK
    good = client.last_zxid
    assert client.set("/config/a", b"bad").err == client.create("/config/flag").err == client.create("/config/flag/below").err == OK
    command = ["backup", "extract", server.config_file, "/config", "--to-zxid", good, "--server", server.address, "--dry-run"]
    assert "\nkeep /config/flag (it did not exist then)\n" in succeeds(*command)
    result = json.loads(succeeds(*command, "--json"))
    assert (result["kept"], result["later_znodes"]) == (["/config/flag"], 1)


def test_apaches_files_are_named_as_such(start_server, new_server, tmp_path):
    running, server = start_server(), new_server()
    write(running)
    put_snapshot(server, {"/old": {}})
    before = files(server.data_folder)
    for source in server.config_file, server.data_folder, Path(server.data_folder, "version-2"):
        fails(1, "cannot read Apache's files", "backup", "history", source, "/old")
        fails(1, "cannot read Apache's files", "backup", "extract", source, "/old", "--to-zxid", 1, "--server", running.address)
    for command in ["backup", "create", "--to", tmp_path], ["purge", "-n", 3], ["repair"]:
        fails(3, "cannot read Apache's files", *command, server.config_file)
    assert files(server.data_folder) == before
