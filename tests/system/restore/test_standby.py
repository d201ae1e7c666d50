"""`zoo-server backup restore --follow` keeps the folder of a stopped server ready for a takeover."""

import itertools
import os
import random
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from tests.system.backup.helpers import away, backup, wait_archived
from tests.system.lib.client import OK, Client, Refused
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.restore.archives import fails, files, restore, succeeds, znodes, znodes_of
from tests.system.restore.mistakes import EPHEMERAL, Running, Site, random_write
from tests.system.restore.test_vanished import outrun_log

SMALL = {"preAllocSize": 64}


class Standby(Running):
    def __init__(self, cleanup, archive, server, interval="100ms"):
        Path(server.data_folder).mkdir(exist_ok=True)
        if hasattr(server, "identity"):
            Path(server.data_folder, "myid").write_text(str(server.identity))
        server.write_config()
        super().__init__(cleanup, "backup", "restore", archive, server.config_file, "--follow", "--interval", interval)

    def reach(self, zxid):
        self.wait(f"the standby has {zxid:#x}", lambda line: int(line["last"]["zxid"], 16) >= zxid)

    def stop(self, code=0):
        self.process.send_signal(signal.SIGTERM)
        self.ends(code)
        assert self.lines()[-1]["item"] == "restored"
        return self.lines()[-1]


@pytest.fixture
def archived(start_server, tmp_path):
    """Sets /app, and backs the server up. Returns the last zxid."""

    def write(data):
        assert OK in (write.client.create("/app", data).err, write.client.set("/app", data).err)
        backup("create", write.server.config_file, "--to", write.archive)
        return write.client.last_zxid

    write.server, write.archive = start_server(SMALL | {"snapCount": 20}), tmp_path / "archive"
    write.client = Client(write.server)
    return write


def value_after_start(server):
    server.start()
    return Client(server).get("/app").data


@pytest.mark.system
def test_three_members_take_over(new_ensemble, tmp_path, cleanup, seed):
    site, other, chance = Site(new_ensemble, tmp_path), new_ensemble(config=SMALL), random.Random(seed)
    client = Client(site.survivor)
    assert client.create("/app").err == client.create("/lock", flags=EPHEMERAL).err == OK
    # The last member writes only when it begins and when it is stopped.
    standbys = [Standby(cleanup, tmp_path, other[identity], interval) for identity, interval in zip(other.ids, ["100ms", "100ms", "1h"])]
    for step in range(200):
        random_write(client, chance)
        if step == 100:
            standbys[0].reach(client.last_zxid)
            (client,) = site.crash_leader(client)
    standbys[1].kill()
    standbys[1] = Standby(cleanup, tmp_path, other[2])
    for standby in standbys:
        standby.reach(0)
    assert client.set("/app", b"last").err == OK
    tree = znodes(client)
    wait_archived(site.survivor, client.last_zxid)
    site.ensemble.kill(*site.ensemble.running())
    results = [standby.stop() for standby in standbys]
    assert len({it["first_zxid"] for it in results}) == 1 and {it["last"]["zxid"] for it in results} == {hex(client.last_zxid)}
    other.start()
    del tree["/lock"]
    for identity in other.ids:
        assert znodes_of(other[identity]) == tree
    with pytest.raises(Refused):
        Client(other[1], **client.ticket())
    successor = Client(other[1], last_zxid=client.last_zxid)
    assert successor.create("/lock", flags=EPHEMERAL).err == OK and successor.exists("/lock")["czxid"] > client.last_zxid


@pytest.mark.system
def test_the_folder_is_that_of_a_restore_and_does_not_grow(archived, new_server, tmp_path, cleanup):
    server, plain = new_server(SMALL | {"dataLogDir": tmp_path / "log"}), new_server(SMALL)
    archived(b"first")
    standby, listings = Standby(cleanup, archived.archive, server), []
    for number in range(5):
        standby.reach(archived(b"%d" % number))
        listings.append([len(files(folder)) for folder in (server.data_folder, tmp_path / "log")])
    assert listings == listings[:1] * 5
    server.fails_to_start()
    fails(3, "in use", "backup", "restore", archived.archive, server.config_file, "--follow")
    standby.kill()
    assert int(standby.lines()[-1]["first_zxid"], 16) == restore(archived.archive, plain)
    shutil.rmtree(archived.archive)
    assert value_after_start(server) == b"4" and not Path(server.data_folder, "zoo-1.standby").exists()


@pytest.mark.system
def test_it_follows_across_a_gap_and_a_restore(archived, new_server, cleanup):
    server, restored, first = new_server(SMALL), new_server(SMALL), archived(b"first")
    standby = Standby(cleanup, archived.archive, server)
    standby.reach(first)
    outrun_log(archived.server, archived.client)
    outrun_log(archived.server, archived.client)
    standby.reach(archived(b"after the gap"))
    assert "anew" in standby.errors()
    archived.server.stop()
    begins = restore(archived.archive, restored, "--to-zxid", first)
    restored.start()
    backup("create", restored.config_file, "--to", archived.archive)
    standby.reach(begins)
    assert standby.stop()["timeline"] == 2 and value_after_start(server) == b"first"


def test_a_takeover_without_the_store(archived, new_server, tmp_path, cleanup):
    server, last = new_server(SMALL), archived(b"first")
    (tmp_path / "link").symlink_to(archived.archive)
    standby = Standby(cleanup, tmp_path / "link", server)
    standby.reach(last)
    with away(tmp_path / "link"):
        archived(b"unseen")
        standby.wait("the lag grows", lambda line: line["problem"] and line["lag_seconds"] > 1)
        assert standby.stop(1)["last"]["zxid"] == hex(last) and "the archive may have writes after" in standby.errors()
    assert value_after_start(server) == b"first"


@pytest.mark.full
def test_a_takeover_while_the_store_hangs(archived, new_server, cleanup):
    server, last = new_server(SMALL), archived(b"first")
    standby = Standby(cleanup, archived.archive, server)
    standby.reach(last)
    # Opening a pipe waits for its writer.
    os.mkfifo(archived.archive / f"1/log/{last:016x}")
    standby.wait("the lag grows", lambda line: line["lag_seconds"] > 1)
    standby.stop(1)
    assert "the store does not answer" in standby.errors() and value_after_start(server) == b"first"


@pytest.mark.full
@pytest.mark.strace
@pytest.mark.parametrize("call", ["rename", "unlink", "fsync"])
def test_a_kill_at_each_step_of_an_exchange(archived, new_server, tmp_path, cleanup, call):
    """The server has the old or the new state, or it refuses to start until the command has run again"""
    archived(b"old")
    shutil.copytree(archived.archive, tmp_path / "old")
    archived(b"new")

    def fill(server, archive):
        standby = Standby(cleanup, archive, server)
        standby.reach(0)
        standby.stop()

    outcomes = set()
    for step in itertools.count(1):
        server = new_server(SMALL | {"dataLogDir": tmp_path / f"log{step}"})
        fill(server, tmp_path / "old")
        strace = ["strace", "--daemonize", "-o", os.devnull, "-e", f"inject=/^{call}:signal=KILL:when={step}"]
        words = ["backup", "restore", archived.archive, server.config_file, "--follow", "--json"]
        with spawn_child([*strace, zoo_binary(), *words], stdout=subprocess.PIPE) as process:
            is_whole = bool(process.stdout.readline())
            process.kill()
        if is_refused := any(Path(server.data_folder).glob("restore.begun.*")):
            assert "restore is incomplete" in server.fails_to_start()[1]
            fill(server, archived.archive)
        outcomes.add((is_refused, value_after_start(server)))
        server.stop()
        assert not Path(server.data_folder, "zoo-1/next").exists()
        if is_whole:
            break
    assert outcomes == {(False, b"old"), (True, b"new"), (False, b"new")}


@pytest.mark.system
def test_it_keeps_what_the_archive_has_lost(archived, new_server, start_server, tmp_path, cleanup):
    server, stranger = new_server(SMALL), start_server(SMALL)
    archived(b"first")
    shutil.copytree(archived.archive, tmp_path / "earlier")
    last = archived(b"second")
    standby = Standby(cleanup, archived.archive, server)
    standby.reach(last)
    archived.archive.rename(tmp_path / "lost")
    (tmp_path / "earlier").rename(archived.archive)
    standby.wait("it has refused the earlier state", lambda line: "no longer restores" in (line["problem"] or ""))
    standby.stop(1)
    assert Client(stranger).create("/app").err == OK
    backup("create", stranger.config_file, "--to", tmp_path / "other")
    fails(1, "no longer restores", "backup", "restore", archived.archive, server.config_file, "--follow")
    fails(1, "another ensemble", "backup", "restore", tmp_path / "other", server.config_file, "--follow")
    assert value_after_start(server) == b"second"


def test_bad_input_changes_nothing(archived, new_server, tmp_path):
    server = new_server(SMALL)
    archived(b"first")
    server.write_config()
    words = ["backup", "restore", archived.archive, server.config_file, "--follow"]
    for options in ["--keep-sessions"], ["--to-zxid", 1]:
        fails(2, "cannot be used with", *words, *options)
    fails(1, "not an archive", "backup", "restore", tmp_path / "none", server.config_file, "--follow")
    assert not files(server.data_folder)

    def data():
        return {path: content for path, content in files(server.data_folder).items() if path.suffix != ".lock"}

    for fill in lambda: succeeds(*words[:-1]), lambda: (server.start(), server.stop()):
        fill()
        before = data()
        fails(3, "is not empty", *words)
        assert data() == before
