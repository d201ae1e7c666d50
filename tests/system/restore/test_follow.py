"""`zoo-server backup history --follow` prints each committed change once and in order, or says why it cannot."""

import base64
import random
import shutil
import signal
import subprocess

import pytest

from tests.system.backup.helpers import away, backup, restore, wait_archived
from tests.system.lib.client import OK, Client
from tests.system.lib.frames import Op, create_body, set_data_body
from tests.system.lib.servers import spawn_child, zoo_binary
from tests.system.lib.wait import WAIT_SECONDS_MAX, wait_for
from tests.system.restore.archives import fails, znodes
from tests.system.restore.mistakes import ACLS, EPHEMERAL, SEQUENTIAL, Running, Site, random_write
from tests.system.restore.test_vanished import outrun_log

SMALL = {"preAllocSize": 64}


class Follower(Running):
    def __init__(self, cleanup, source, *options):
        super().__init__(cleanup, "backup", "history", source, "/app", "--follow", *options)

    def reach(self, zxid):
        self.wait(f"the follower reaches {zxid:#x}", lambda line: line["item"] == "position" and int(line["zxid"], 16) >= zxid)

    def changes(self):
        return [line for line in self.lines() if line["item"] == "change"]

    def position(self):
        return [line["zxid"] for line in self.lines() if line["item"] == "position"][-1]

    def values(self):
        return [base64.b64decode(change["new"]["data"]) for change in self.changes()]


def acl_bytes(entries):
    """As in the response to getACL."""
    acl = [(sum(1 << "rwcda".index(letter) for letter in it["perms"]), it["scheme"], it["id"]) for it in entries]
    return create_body("", b"", acl, 0)[8:-4]


def replayed(changes):
    """The tree that the changes give. Each must begin with what the one before it has left."""
    tree = {}
    assert [int(it["zxid"], 16) for it in changes] == sorted(int(it["zxid"], 16) for it in changes)
    for change in changes:
        path, op, old, new = (change[key] for key in ("path", "op", "old", "new"))
        data, acl, *_ = tree.pop(path) if op != "create" else (None, None)
        assert path not in tree and (op == "create" or (acl_bytes(old["acl"]) == acl if op == "setAcl" else old["data"] == data)), change
        if op != "delete":
            tree[path] = data if op == "setAcl" else new["data"], acl_bytes(change["acl"]), change["version"], change["mode"]
    return tree


def live(client):
    return {
        path: (base64.b64encode(data).decode(), acl, stat["version"], "ephemeral" if stat["ephemeralOwner"] else "persistent")
        for path, (data, acl, stat) in znodes(client).items()
    }


@pytest.mark.system
def test_the_changes_give_the_live_tree(new_ensemble, tmp_path, cleanup, seed):
    """One follower reads the member that crashes. A further one continues where another was killed, from the other source"""
    site, chance = Site(new_ensemble, tmp_path), random.Random(seed)
    clients, crashed = [Client(site.survivor) for _ in range(3)], site.leader
    assert clients[0].create("/app").err == OK
    sources = [site.archive, site.survivor.config_file, site.ensemble[crashed].config_file, site.survivor.config_file]
    *followers, killed = (Follower(cleanup, source) for source in sources)

    def write(count):
        for _ in range(count):
            random_write(chance.choice(clients), chance, flags=(0, 0, 0, EPHEMERAL, SEQUENTIAL))
        return max(client.last_zxid for client in clients)

    for follower in *followers, killed:
        follower.reach(write(40))
    write(100)
    killed.kill()
    pipelined = Client(site.ensemble[crashed])
    pipelined.send(b"".join(pipelined.encode(Op.SET_DATA, set_data_body("/app", b"%d" % number, -1)) for number in range(500)))
    assert pipelined.take().err == OK
    clients = site.crash_leader(*clients)
    write(150)
    assert clients.pop().end()
    site.ensemble.start([crashed])
    wait_archived(site.survivor, write(50))
    position = killed.position()
    resumed = Follower(cleanup, site.archive, "--after-zxid", position)
    assert clients[0].set("/app", b"last").err == OK
    for follower in *followers, resumed:
        follower.reach(clients[0].last_zxid)
    changes = followers[0].changes()
    assert replayed(changes) == live(clients[0]) and {it["op"] for it in changes} == {"create", "set", "setAcl", "delete"}
    assert followers[1].changes() == followers[2].changes() == changes
    assert [it for it in killed.changes() if int(it["zxid"], 16) <= int(position, 16)] + resumed.changes() == changes


@pytest.mark.system
def test_an_uncommitted_write_is_not_printed(new_ensemble, cleanup):
    ensemble = new_ensemble(config=SMALL)
    leader = ensemble.start()
    others, client = [it for it in ensemble.ids if it != leader], Client(ensemble[leader])
    assert client.create("/app", b"first").err == OK
    follower = Follower(cleanup, ensemble[leader].config_file)
    follower.reach(client.last_zxid)
    ensemble.pause(*others)
    client.push(Op.SET_DATA, set_data_body("/app", b"never committed", -1))
    wait_for("the write is in the leader's log", lambda: ensemble[leader].has_on_disk(b"never committed"))
    wait_for("the follower has seen the leader give up", lambda: "does not serve" in follower.errors())
    ensemble.kill(*ensemble.ids)
    stopped = Follower(cleanup, ensemble[leader].config_file)
    stopped.reach(0)
    client = Client(ensemble[ensemble.start(others)])
    assert client.set("/app", b"second").err == OK
    ensemble.start([leader])
    for each in follower, stopped:
        each.reach(client.last_zxid)
        assert each.values() == [b"first", b"second"]


def followed(cleanup, server, source):
    client = Client(server)
    assert client.create("/app", b"first", acls=ACLS[1]).err == OK
    if source != server.config_file:
        backup("create", server.config_file, "--to", source)
    follower = Follower(cleanup, source)
    follower.reach(client.last_zxid)
    return client, follower


@pytest.mark.system
def test_a_gap_ends_it(start_server, tmp_path, cleanup):
    server = start_server(SMALL | {"snapCount": 20})
    client, of_archive = followed(cleanup, server, tmp_path)
    of_files = Follower(cleanup, server.config_file)
    of_files.reach(client.last_zxid)
    of_files.process.send_signal(signal.SIGSTOP)
    assert client.set("/app", b"lost").err == OK
    outrun_log(server, client)
    outrun_log(server, client)
    assert client.set("/app", b"later").err == OK
    backup("create", server.config_file, "--to", tmp_path)
    of_files.process.send_signal(signal.SIGCONT)
    for follower, words in (of_archive, "the archive has a gap after"), (of_files, "the server's log has a gap"):
        assert words in follower.ends(1) and b"later" not in follower.values()
    fails(1, "has a gap", "backup", "history", tmp_path, "/app", "--follow", "--after-zxid", of_archive.position())
    fails(1, "no state at", "backup", "history", server.config_file, "/app", "--follow", "--after-zxid", of_files.position())


@pytest.mark.system
@pytest.mark.parametrize("by_copy", [False, True])
def test_a_restore_ends_it(start_server, tmp_path, cleanup, by_copy):
    server, archive = start_server(SMALL), tmp_path / "archive"
    client, of_archive = followed(cleanup, server, archive)
    server.stop()
    shutil.copytree(server.data_folder, tmp_path / "copy")
    server.start()
    of_files, client = Follower(cleanup, server.config_file), Client(server)
    assert client.set("/app", b"undone").err == OK
    of_files.reach(client.last_zxid)
    of_files.process.send_signal(signal.SIGSTOP)
    server.stop()
    shutil.rmtree(server.data_folder)
    if by_copy:
        shutil.copytree(tmp_path / "copy", server.data_folder)
    else:
        restore(archive, server)
    server.start()
    client = Client(server)
    assert {client.set("/app", b"another history").err for _ in range(5)} == {OK}
    of_files.process.send_signal(signal.SIGCONT)
    assert "restore" in of_files.ends(1).splitlines()[-3] and of_files.values() == [b"first", b"undone"]
    if not by_copy:
        backup("create", server.config_file, "--to", archive)
        assert "timeline 2 has begun, as after a restore" in of_archive.ends(1) and of_archive.values() == [b"first"]
        fails(1, "as after a restore", "backup", "history", archive, "/app", "--follow", "--after-zxid", of_archive.position())


def test_it_outlasts_an_outage_of_the_store(start_server, tmp_path, cleanup):
    (tmp_path / "archive").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "archive")
    server = start_server(SMALL)
    client, follower = followed(cleanup, server, tmp_path / "link")
    with away(tmp_path / "link"):
        assert client.set("/app", b"second").err == OK
        backup("create", server.config_file, "--to", tmp_path / "archive")
        wait_for("the follower warns", lambda: "when the store is back" in follower.errors())
    follower.reach(client.last_zxid)
    assert follower.values() == [b"first", b"second"]


def test_values_stay_text_and_a_closed_pipe_ends_it(start_server, cleanup):
    server = start_server(SMALL)
    client = Client(server)
    assert client.create("/app", "\x1b[2J\u202e\n".encode()).err == OK
    process = spawn_child([zoo_binary(), "backup", "history", server.config_file, "/app", "--follow"], stdout=subprocess.PIPE, text=True)
    cleanup.callback(process.kill)
    assert r'create /app  absent -> "\u{1b}[2J\u{202e}\n"' in process.stdout.readline()
    process.stdout.close()
    assert client.set("/app", b"").err == OK and process.wait(WAIT_SECONDS_MAX) == 0


def test_bad_input(start_server, tmp_path):
    server = start_server(SMALL)
    assert Client(server).create("/app").err == OK
    fails(2, "name the server's zoo.cfg", "backup", "history", server.data_folder, "/app", "--follow")
    fails(2, "--follow", "backup", "history", server.config_file, "/app", "--after-zxid", 1)
    fails(1, "no state at 0x99", "backup", "history", server.config_file, "/app", "--follow", "--after-zxid", "0x99")
    fails(1, "not an archive", "backup", "history", tmp_path, "/app", "--follow")
