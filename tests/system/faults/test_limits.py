"""A server at one of its limits stays usable: the operator can connect, see what is there, and apply the remedy."""

import os
import re
import socket
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.system.admin.backup import SUPER
from tests.system.faults.helpers import MIB
from tests.system.lib.client import OK, SESSION_MS, SYSTEM_ERROR, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.disks import fill, give_room
from tests.system.lib.ensemble import SAMPLE_CONFIG
from tests.system.lib.frames import OPEN, Op, create_body, digest_id, i32, multi_body, path_watch, set_data_body
from tests.system.lib.servers import thread_keys
from tests.system.lib.wait import holds_for, wait_for
from tests.system.lib.web import admin_keys

pytestmark = pytest.mark.system

LIMIT, VALUE, SEQUENTIAL = 512 * MIB, bytes(500_000), 2
LONG_SESSIONS = {"maxSessionTimeout": SESSION_MS}
full = pytest.mark.full


def grow(client, parent):
    """Creates large znodes until one is refused."""
    client.create(parent)
    wait_for("a refusal", lambda: client.create(f"{parent}/n", VALUE, SEQUENTIAL).err == SYSTEM_ERROR, 300, every=0)


def delete_all(server, path):
    done = zoo_server("shell", "--server", server.address, "deleteall", path, timeout=600)
    assert done.returncode == 0, done


def check_usable(ensemble, is_exact=True):
    """A new client of each member reads, and gets the error for its write.

    The resident memory is no exact limit: it falls when the allocator returns pages, and then a few more writes fit.
    """
    for member in ensemble.members.values():
        with Client(member) as client:
            if is_exact:
                assert client.create("/refused", VALUE).err == SYSTEM_ERROR, member.name
            else:
                grow(client, "/large")
            client.sync()
            assert "zookeeper" in client.children("/")


def check_writable(ensemble):
    for member in ensemble.members.values():
        with Client(member) as client:
            wait_for(f"{member.name} accepts a write", lambda: client.create("/accepted", VALUE, SEQUENTIAL).err == OK)


@contextmanager
def undisturbed(ensemble):
    """The leader stays, and an idle client of each member keeps its connection."""
    term, idle = ensemble.term(), [Client(member) for member in ensemble.members.values()]
    yield
    assert all(client.exists("/") for client in idle) and ensemble.term() == term
    for client in idle:
        client.end()


def limited_ensemble(cgroup, new_ensemble, config, **settings):
    """The kernel limits the memory of each member."""
    launches = [cgroup(LIMIT) for _ in range(3)]
    ensemble = new_ensemble(config=SAMPLE_CONFIG | LONG_SESSIONS | config, **settings)
    for member, launch in zip(ensemble.members.values(), launches, strict=True):
        member.launch = launch
    return ensemble


def fill_disks(ensemble, disks):
    for disk in disks:
        fill(disk)
    with Client(ensemble[ensemble.leader()]) as client:
        wait_for("a refusal", lambda: client.set("/", VALUE).err == SYSTEM_ERROR, every=0)


@full
@pytest.mark.cgroups
@pytest.mark.ext4
@pytest.mark.parametrize("shards", [None, 8])
def test_each_limit_in_turn(cgroup, mount, new_ensemble, shards):
    disks = [mount("ext4", 4096) for _ in range(3)]
    folders = {number: f"{disk}/data" for number, disk in enumerate(disks, 1)}
    # With purging, the members would reuse the space of their own files, and the disks would never fill.
    config = {"autopurge.purgeInterval": 0} | (thread_keys(shards) if shards else {})
    ensemble = limited_ensemble(cgroup, new_ensemble, config, folders=folders)

    def reach_memory_limit(message, is_exact):
        leader = ensemble[ensemble.start()]
        with undisturbed(ensemble), Client(leader) as client:
            grow(client, "/large")
            check_usable(ensemble, is_exact)
            assert re.search(f"{message}.*; delete znodes", leader.log(leader.log_start))
            delete_all(leader, "/large")
            check_writable(ensemble)

    reach_memory_limit("the tree has reached its memory quota", is_exact=True)
    # Only with a higher quota does the tree reach the 90 % of the memory.
    ensemble.shut_down(*ensemble.ids)
    for member in ensemble.members.values():
        member.keys["zoo.memory.quota"] = "1g"
    reach_memory_limit("memory is nearly full", is_exact=False)
    with undisturbed(ensemble):
        fill_disks(ensemble, disks)
        check_usable(ensemble)
        assert all("until space is freed" in member.log() for member in ensemble.members.values())
        for disk in disks:
            give_room(disk)
        check_writable(ensemble)


@pytest.mark.mounts
@pytest.mark.parametrize("with_leader", [True, False], ids=["all", "followers"])
def test_an_ensemble_with_full_disks_comes_to_rest(mount, new_ensemble, with_leader):
    disks = {number: mount("tmpfs", 128) for number in (1, 2, 3)}
    ensemble = new_ensemble(config={"tickTime": 200, "syncLimit": 30, "autopurge.purgeInterval": 0}, folders=disks)
    leader = ensemble.start()
    filled = [disk for number, disk in disks.items() if with_leader or number != leader]
    with undisturbed(ensemble):
        fill_disks(ensemble, filled)
        check_usable(ensemble)
        holds_for("the leader stays for five ticks", lambda: ensemble.leader() == leader, 1)
        # A client that repeats its write must not use up the space for sessions.
        with Client(ensemble[leader % 3 + 1]) as client:
            assert {client.set("/", b"x").err for _ in range(2000)} == {SYSTEM_ERROR}
        check_usable(ensemble)
        for disk in filled:
            give_room(disk)
        check_writable(ensemble)


def test_a_limit_below_the_tree_keeps_the_quorum(new_ensemble):
    """The kernel does not enforce `zoo.memory`, so the members exceed it."""
    ensemble = new_ensemble()
    with Client(ensemble[ensemble.start()]) as client:
        assert {client.create(f"/{number}", VALUE).err for number in range(262)} == {OK}
    ensemble.shut_down(*ensemble.ids)
    for member in ensemble.members.values():
        # As a key, it would make the test fail for the excess.
        member.extra_lines.append("zoo.memory=128m")
    leader = ensemble.start()
    with undisturbed(ensemble), Client(ensemble[leader]) as client:
        assert {response.err for response in client.ask_all(Op.SET_DATA, [set_data_body("/0", VALUE, -1)] * 100)} == {OK}
        check_usable(ensemble)


@full
@pytest.mark.apache
def test_a_migration_beyond_the_quota_is_stopped_by_the_check_and_keeps_its_quorum(new_ensemble):
    """The tree would just fit a heap of 256 MiB. Apache gets more, or it would spend minutes collecting garbage."""
    ensemble = new_ensemble(["apache"] * 3, config=SAMPLE_CONFIG | LONG_SESSIONS, jvm_flags=["-Xmx512m"])
    with Client(ensemble[ensemble.start()]) as client:
        bodies = [create_body(f"/{number}", bytes(5200), OPEN, 0) for number in range(36_000)]
        assert {response.err for response in client.ask_all(Op.CREATE, bodies, 20)} == {OK}
    for identity in sorted(ensemble.ids, key=lambda identity: identity == ensemble.leader()):
        ensemble.replace(identity, "zoo", keeps_data=True)
        ensemble[identity].extra_lines.append("zoo.memory=256m")
        ensemble[identity].write_config()
        check = zoo_server("import", "--check", ensemble[identity].config_file)
        assert check.returncode == 1 and "its memory quota is 128 MiB" in check.stderr, check
        enough = re.search(r"to (\d+m) or more", check.stderr)[1]
        assert zoo_server("import", "--check", ensemble[identity].config_file, "--set", f"zoo.memory={enough}").returncode == 0
        ensemble.start([identity])
        with undisturbed(ensemble), Client(ensemble[identity]) as client:
            holds_for("writes commit", lambda client=client: client.set("/0", bytes(5200)).err == OK, 6)
    check_usable(ensemble)


@full
def test_the_children_that_fill_the_quota_can_be_listed_and_deleted(start_server):
    """Their names are those of Curator's locks, which nobody can guess."""
    server = start_server(LONG_SESSIONS | {"zoo.memory": "256m"})
    client = Client(server)
    client.create("/queue")
    create = create_body("/queue/_c_0f8fad5b-d9cb-469f-a165-70867728950e-lock-", b"10.0.0.1", OPEN, SEQUENTIAL)
    multi = multi_body([(Op.CREATE, create)] * 2000)
    wait_for("a refusal", lambda: client.ask(Op.MULTI, multi).body.startswith(i32(-1)), 300, every=0)
    assert len(client.children("/queue")) > 500_000
    delete_all(server, "/queue")
    assert Client(server).create("/again").err == OK


def test_children_whose_list_is_too_large_can_be_deleted(start_server):
    server = start_server(LONG_SESSIONS | {"zoo.memory": "256m", "zoo.memory.quota": "200m"})
    with Client(server) as client:
        client.create("/outer")
        client.create("/outer/queue")
        multi = multi_body([(Op.CREATE, create_body("/outer/queue/" + "n" * 800, b"", OPEN, SEQUENTIAL))] * 1000)
        for _ in range(100):
            assert not client.ask(Op.MULTI, multi).body.startswith(i32(-1))
        assert client.create(f"/outer/queue/{'n' * 800}{7:010}/below").err == OK
        assert client.ask(Op.GET_CHILDREN, path_watch("/outer/queue", False)).err == SYSTEM_ERROR
    delete_all(server, "/outer")
    assert Client(server).children("/") == ["zookeeper"]


@full
@pytest.mark.cgroups
def test_stalled_lists_of_old_versions_kill_no_member(cgroup, new_ensemble):
    """Children fill the quota. Each list takes 57 MiB, and keeps the large values that are overwritten meanwhile."""
    ensemble = limited_ensemble(cgroup, new_ensemble, {})
    client = Client(ensemble[ensemble.start()])
    assert {client.create(path, VALUE).err for path in ["/queue", *(f"/{number}" for number in range(200))]} == {OK}
    multi = multi_body([(Op.CREATE, create_body("/queue/" + "n" * 80, b"10.0.0.1", OPEN, SEQUENTIAL))] * 2000)
    wait_for("a refusal", lambda: client.ask(Op.MULTI, multi).body.startswith(i32(-1)), 300, every=0)
    stalled = [Client(member, receive_buffer=4096) for member in ensemble.members.values() for _ in range(5)]
    for reader in stalled:
        reader.push(Op.GET_CHILDREN, path_watch("/queue", False))
    assert client.exists("/queue")["numChildren"] > 600_000
    bodies = [set_data_body(f"/{number}", VALUE, -1) for number in range(200)]
    assert {response.err for response in client.ask_all(Op.SET_DATA, bodies * 3, 20)} == {OK}
    holds_for("all members run", lambda: all(member.alive() for member in ensemble.members.values()), 5)
    assert max(member.memory("VmHWM") for member in ensemble.members.values()) < 0.99 * LIMIT / MIB


@full
@pytest.mark.cgroups
def test_a_follower_catches_up_with_nearly_full_memory(cgroup, new_ensemble):
    """Its clients' version of the tree keeps the values that it has missed the changes of."""
    ensemble = limited_ensemble(cgroup, new_ensemble, {"zoo.memory.quota": "1g"})
    leader = ensemble.start()
    follower, client = leader % 3 + 1, Client(ensemble[leader])
    grow(client, "/large")
    bodies = [set_data_body(f"/large/n{number:010}", VALUE, -1) for number in range(300)]
    for _ in range(3):
        ensemble.pause(follower)
        assert {response.err for response in client.ask_all(Op.SET_DATA, bodies, 8)} == {OK}
        ensemble.resume(follower)
        ensemble.wait_settled()


@full
@pytest.mark.cgroups
@pytest.mark.ext4
@pytest.mark.parametrize("has_room", [True, False], ids=["spooled", "from_memory"])
def test_a_slow_download_does_not_kill_the_server(cgroup, mount, start_server, has_room):
    """The client stops reading while all data is overwritten. Without room for a scratch file, its download fails."""
    config = admin_keys() | LONG_SESSIONS | {"DigestAuthenticationProvider.superDigest": digest_id("super:secret")}
    launch, folders = cgroup(LIMIT), {"dataDir": mount("ext4", 2048 if has_room else 64), "dataLogDir": mount("ext4", 2048)}
    server = start_server(config | folders, launch=launch)
    client, paths = Client(server), [f"/{number}" for number in range(480)]
    assert {client.create(path, VALUE).err for path in paths} == {OK}
    with socket.create_connection((server.host, config["admin.serverPort"]), 60) as job, job.makefile("rb") as response:
        job.sendall(f"GET /commands/snapshot HTTP/1.1\r\nHost: zk\r\nAuthorization: {SUPER['Authorization']}\r\n\r\n".encode())
        head = b"".join(iter(response.readline, b"\r\n"))
        assert head.startswith(b"HTTP/1.1 200"), head
        size = int(re.search(rb"(?i)snapshot_size: (\d+)", head)[1])
        assert {client.set(path, os.urandom(len(VALUE))).err for path in paths} == {OK}
        snapshot = response.read(size)
    assert (len(snapshot) == size) == has_room and ("cannot finish the download" in server.log()) != has_room
    if has_room:
        (file := Path(server.folder, "snapshot.0")).write_bytes(snapshot)
        assert zoo_server("snapshot", "verify", file).returncode == 0
    server.check_healthy()
