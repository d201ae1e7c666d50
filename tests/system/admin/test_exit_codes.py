"""A command exits with 0 only if it has done what it was asked to."""

import fcntl
import glob
import os

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import Op, set_data_body, string
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import holds_for, wait_for
from tests.system.lib.web import admin_address


def test_lost_output_is_a_failure(start_admin):
    server = start_admin()
    assert Client(server).create("/a").err == OK
    wait_for("the admin port answers", lambda: zoo_server("top", "--server", admin_address(server)).returncode == 0)
    for words in (
        ["status", "--server", server.address],
        ["top", "--server", admin_address(server)],
        ["shell", "-server", server.address, "ls", "/"],
        ["run", "--check", "-D", "clientPort=0"],
        ["log", "dump", server.data_folder],
        ["generate", "alerts"],
        ["bench", "get", "--server", server.address, "--duration", "100ms", "--warm-up", "0s", "--keys", "1"],
    ):
        with open("/dev/full", "w") as full:
            done = zoo_server(*words, capture_output=False, stdout=full, stderr=-1, cwd=server.folder)
        assert done.returncode == 1 and "No space left" in done.stderr, done


def test_a_slow_reader_gets_the_reason_for_a_failure(tmp_path):
    reader, writer = os.pipe()
    os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
    with spawn_child([zoo_binary(), "run", "missing.cfg"], stderr=writer, cwd=tmp_path) as process, open(reader) as log:
        os.close(writer)
        holds_for("the command waits for its reader", lambda: process.poll() is None, 0.4)
        assert "missing.cfg" in log.read() and process.wait() == 2


def test_the_shell_ignores_no_argument(server):
    client = Client(server)
    assert client.create("/a", b"old").err == OK
    before = client.get("/a"), client.ask(Op.GET_ACL, string("/a")).body
    for line in (
        "delete /a 99",
        "delete /a /b",
        "set /a two words",
        "set /a new 99",
        "setAcl /a world:anyone:r,digest",
        "setAcl /a world:anyone:rq",
    ):
        assert zoo_server("shell", "-server", server.address, *line.split()).returncode == 1, line
    assert (client.get("/a"), client.ask(Op.GET_ACL, string("/a")).body) == before
    for line in ("set /a new 0", "delete /a 1"):
        assert zoo_server("shell", "-server", server.address, *line.split()).returncode == 0, line


@pytest.mark.system
def test_a_log_without_its_start_is_not_valid(start_server):
    server = start_server({"snapCount": 100, "preAllocSize": 1024})
    client, files = Client(server), lambda kind: sorted(glob.glob(f"{server.data_folder}/zoo-1/{kind}.*"))
    wait_for(
        "several segments",
        lambda: client.ask_all(Op.SET_DATA, [set_data_body("/", os.urandom(20_000), -1)] * 100) and len(files("log")) > 3,
    )
    server.stop()
    assert zoo_server("log", "verify", server.data_folder).returncode == 0
    [os.remove(file) for file in files("snapshot") + files("log")[:1]]
    done = zoo_server("log", "verify", server.data_folder)
    assert done.returncode == 1 and "no snapshot holds" in done.stdout, done
