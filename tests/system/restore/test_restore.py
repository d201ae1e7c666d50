"""`zoo-server backup restore`: any point of an archive becomes a new timeline, and bad input changes nothing."""

import base64
import os
import random
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from tests.system.backup.helpers import wait_archived
from tests.system.ensemble.writes import QUICK, check_serve, check_wait, wait_diverged, write
from tests.system.lib.client import NO_AUTH, OK, Client, Refused
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import ALL, session_password
from tests.system.lib.servers import zoo_binary
from tests.system.lib.wait import wait_for
from tests.system.restore.archives import (
    DAY_MS,
    archiving,
    dump,
    fails,
    files,
    first_zxid,
    put_snapshot,
    restore,
    succeeds,
    znodes,
    znodes_of,
)


def random_writes(client, choices, count):
    """Returns the data of all znodes after each write, by zxid."""
    tree, states = {}, {}
    for _ in range(count):
        path, data = f"/{choices.randrange(40)}", choices.randbytes(choices.randrange(100))
        if path not in tree:
            assert client.create(path, data, flags=choices.randrange(2)).err == OK
            tree[path] = data
        elif choices.random() < 0.7:
            assert client.set(path, data).err == OK
            tree[path] = data
        else:
            assert client.delete(path) == OK
            del tree[path]
        states[client.last_zxid] = dict(tree)
    return states


@pytest.mark.system
def test_random_zxids(new_ensemble, new_server, tmp_path, seed):
    """The archive spans three epochs. The digests in a member's own log and the test's model are the oracles"""
    archive, choices, states, count = tmp_path / "archive", random.Random(seed), {}, 5
    ensemble = new_ensemble(config=QUICK | archiving(archive) | {"autopurge.purgeInterval": 0})
    leader = ensemble.start()
    for _ in range(3):
        client = Client(ensemble[leader])
        wait_archived(ensemble[leader], client.last_zxid)
        for name in set(client.children("/")) - {"zookeeper"}:
            assert client.delete(f"/{name}") == OK
        states |= random_writes(client, choices, 60)
        wait_archived(ensemble[leader], client.last_zxid)
        ensemble.kill(leader)
        leader = ensemble.start([leader])
    ensemble.shut_down(*ensemble.ids)
    records = [item for member in ensemble.members.values() for item in dump("log", member.data_folder)]
    digests = {int(item["zxid"], 16): item["digest"] for item in records if item["item"] == "record" and "digest" in item}
    server, firsts = new_server({"preAllocSize": 64}), set()
    for zxid in choices.sample(sorted(states), count):
        shutil.rmtree(server.data_folder, ignore_errors=True)
        firsts.add(restore(archive, server, "--to-zxid", hex(zxid), "--keep-sessions"))
        header, *items = dump("snapshot", server.data_folder, "--values")
        tree = {item["path"]: base64.b64decode(item["data"]) for item in items if item["item"] == "znode" and item["path"][1:].isdigit()}
        assert (header["digest"], tree) == (digests[zxid], states[zxid]), hex(zxid)
    assert len(firsts) == count and min(firsts) > max(digests)


def test_sessions_and_clients(start_server, new_server, tmp_path):
    """With --keep-sessions, a client that has seen later zxids resumes its session, and nobody else can"""
    archive = tmp_path / "archive"
    server = start_server(archiving(archive))
    owner = Client(server)
    assert owner.create("/lock", flags=1).err == OK and owner.create("/good").err == OK
    good, before = owner.last_zxid, znodes(owner)
    assert owner.create("/bad").err == OK
    wait_archived(server, owner.last_zxid)
    server.kill()
    shutil.rmtree(server.data_folder)
    done = zoo_server("backup", "restore", str(archive), server.config_file, "--to-zxid", hex(good), "--keep-sessions")
    assert "warning" in done.stderr and "one lock" in done.stderr, done
    first = first_zxid(done.stdout)
    server.start()
    newcomer = Client(server)
    for session in owner.session, newcomer.session:
        with pytest.raises(Refused):
            Client(server, session=session, password=session_password(session))
    resumed = Client(server, **owner.ticket())
    assert znodes(resumed) == before and resumed.create("/after").err == OK and resumed.last_zxid > first
    wait_archived(server, resumed.last_zxid)

    copy = new_server()
    assert restore(archive, copy, "--without-sessions") >> 32 > first >> 32
    copy.start()
    assert znodes_of(copy).keys() == {"/good", "/after"}, "the archive goes on with the new timeline"
    with pytest.raises(Refused):
        Client(copy, **owner.ticket())


def test_no_lock_has_two_holders(start_server, tmp_path):
    """The first client held the lock at the target, and the second one holds it now. Both must learn that they have lost it"""
    server = start_server(archiving(tmp_path))
    first, second = Client(server), Client(server)
    assert first.create("/lock", flags=1).err == OK
    target = first.last_zxid
    assert first.delete("/lock") == second.create("/lock", flags=1).err == OK
    wait_archived(server, second.last_zxid)
    server.kill()
    shutil.rmtree(server.data_folder)
    restore(tmp_path, server, "--to-zxid", hex(target))
    server.start()
    for client in first, second:
        with pytest.raises(Refused):
            Client(server, **client.ticket())
    assert Client(server, last_zxid=second.last_zxid).create("/lock", flags=1).err == OK


def test_what_a_server_serves_is_restored(new_server, tmp_path):
    """The data began on an old release, and the new server has stricter settings"""
    archive, ttl = tmp_path / "archive", (-1 << 56) + DAY_MS
    source = new_server(archiving(archive) | {"extendedTypesEnabled": "true"})
    put_snapshot(
        source,
        {
            "/auth": {"acl": [(ALL, "auth", "")]},
            "/world": {"acl": [(ALL, "world", "me")]},
            "/none": {"acl": []},
            "/odd\x7f": {},
            "/large": {"data": bytes(2_000_000)},
            "/ttl": {"owner": ttl},
            "/ttl/child": {},
        },
    )
    source.start()
    client = Client(source)
    assert client.create("/new").err == OK
    wait_archived(source, client.last_zxid)
    assert "is intact" in succeeds("backup", "verify", archive)
    target = new_server({"jute.maxbuffer": 4096})
    restore(archive, target)
    target.start()
    restored = Client(target)
    assert sorted(restored.children("/")) == sorted(client.children("/")) and restored.children("/ttl") == ["child"]
    assert restored.get("/large") == client.get("/large") and restored.get("/auth").err == NO_AUTH

    harmful = new_server()
    put_snapshot(harmful, {"/key": {"acl": [(0, "zoo-session-key", "00")]}})
    fails(3, "/key has a session key", "import", harmful.config_file)


def test_bad_input_changes_nothing(start_server, new_server, tmp_path):
    archive = tmp_path / "archive"
    source = start_server(archiving(archive))
    client = Client(source)
    assert client.create("/large", bytes(5000)).err == OK
    wait_archived(source, client.last_zxid)
    fails(3, "is not empty", "backup", "restore", archive, source.config_file)
    source.stop()
    before = files(source.data_folder)
    fails(3, "is not empty", "backup", "restore", archive, source.config_file)
    assert files(source.data_folder) == before

    target = new_server()
    target.write_config()

    def refused(store, *options, words=""):
        done = zoo_server("backup", "restore", str(store), target.config_file, *options)
        assert done.returncode in (1, 2, 3) and "what to do" in done.stderr and words in done.stderr, done
        assert not Path(target.data_folder).exists()

    refused(tmp_path / "none")
    refused(source.data_folder)
    refused(archive, "--to-zxid", hex(client.last_zxid + 100))
    refused(archive, "--to-time", "2001-01-01T00:00:00Z")
    refused(archive, "--to-time", "2999-01-01T00:00:00Z")
    refused(archive, "--to-zxid", "0x7fffffff00000000")
    damaged = Path(shutil.copytree(archive, tmp_path / "damaged"))
    for path, content in files(damaged).items():
        if path.parent.name in ("snapshot", "spare") and path.name != "start":
            path.write_bytes(content[: len(content) // 2])
    assert sum(map(len, files(damaged).values())) < sum(map(len, files(archive).values()))
    refused(damaged)


@pytest.mark.system
def test_all_members_are_destroyed(new_ensemble, tmp_path):
    """Members that are restored to the same point agree. Others wait for them, or take their data"""
    archive = tmp_path / "archive"
    ensemble = new_ensemble(config=QUICK | archiving(archive))
    leader = ensemble.start()
    names = write(ensemble, leader, "early")
    early = ensemble.zxid(leader)
    names |= write(ensemble, leader, "late")
    wait_archived(ensemble[leader], ensemble.zxid(leader))
    ensemble.kill(1, 2, 3)
    old = ensemble.back_up(3)
    for identity in ensemble.ids:
        ensemble.wipe(identity)
    other = restore(archive, ensemble[3], "--to-zxid", hex(early))
    assert restore(archive, ensemble[1]) == restore(archive, ensemble[2]) != other
    ensemble.spawn([3, 1])
    check_wait(ensemble, (1, 3))
    ensemble.spawn([2])
    names = check_serve(ensemble, (1, 2), names)
    assert not ensemble[3].mode()
    client = Client(ensemble[1])
    assert client.password != session_password(client.session), "the leader draws a key although a member is missing"

    ensemble.kill(3)
    ensemble.restore(3, old)
    ensemble.spawn([3])
    wait_diverged(ensemble, 3)
    ensemble.discard(3)
    ensemble.start([3])
    check_serve(ensemble, ensemble.ids, names)


@pytest.mark.full
@pytest.mark.quiet
def test_writes_lost_with_all_members(new_ensemble, tmp_path):
    """The archive has its default interval. The members die just before a round would have saved more"""
    archive = tmp_path / "archive"
    keys = archiving(archive) | {"zoo.backup.interval": None}
    ensemble = new_ensemble(config=QUICK | keys)
    leader = ensemble[ensemble.start()]
    client, times, rounds = Client(leader), [], {}
    assert client.create("/counter").err == OK
    while len(rounds) < 3 or time.monotonic() < max(rounds.values()) + 9.5:
        assert client.set("/counter", str(len(times)).encode()).err == OK
        times.append(time.monotonic())
        if len(times) % 50 == 0 and len(rounds) < 3:
            rounds.setdefault(leader.mntr().get("zk_backup_archived_zxid"), times[-1])
    ensemble.kill(1, 2, 3)
    for identity in ensemble.ids:
        ensemble.wipe(identity)
        restore(archive, ensemble[identity])
    lost = times[-1] - times[int(Client(ensemble[ensemble.start()]).get("/counter").data)]
    assert lost <= 11, "the writes of more than one interval are lost"


def test_restore_that_is_killed_while_it_reads(start_server, tmp_path):
    """A pipe in place of the newest object stands for a slow store. The server's zoo.cfg names no archive"""
    archive = tmp_path / "archive"
    server = start_server(archiving(archive))
    with Client(server) as client:
        assert client.create("/precious").err == OK
        wait_archived(server, client.last_zxid)
    server.kill()
    shutil.rmtree(Path(server.data_folder, "zoo-1"))
    del server.keys["zoo.backup.store"], server.keys["zoo.backup.interval"]
    server.write_config()
    slow = max(archive.glob("1/log/*"))
    slow.rename(tmp_path / "object")
    os.mkfifo(slow)
    with subprocess.Popen([zoo_binary(), "backup", "restore", archive, server.config_file]) as command:
        try:
            wait_for("the restore has begun", lambda: any(Path(server.data_folder).glob("restore.*")))
        finally:
            command.kill()
    (tmp_path / "object").rename(slow)
    code, said = server.fails_to_start()
    assert code == 3 and "a restore is incomplete" in said
    assert restore(archive, server) == restore(archive, server)
    server.start()
    assert set(znodes_of(server)) == {"/precious"}


def test_empty_server_beside_its_archive(start_server, tmp_path):
    archive = tmp_path / "archive"
    server = start_server(archiving(archive))
    with Client(server) as client:
        assert client.create("/precious").err == OK
        wait_archived(server, client.last_zxid)
    server.kill()
    shutil.rmtree(server.data_folder)
    code, said = server.fails_to_start()
    assert code == 3 and "its archive has" in said and "backup restore" in said


@pytest.mark.full
def test_initialize_ends_the_wait_for_a_silent_store(new_server, tmp_path):
    os.mkfifo(tmp_path / "archive.json")
    server = new_server(archiving(tmp_path))
    server.spawn()
    wait_for("the warning", lambda: "the store does not answer" in server.log())
    assert not server.serves()
    Path(server.data_folder, "initialize").touch()
    server.wait_serving()
