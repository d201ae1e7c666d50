"""A client that restores a persistent watch gets one true event for each path that has changed."""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.system.admin.exposition import metrics_keys, scrape
from tests.system.hostile.arena import fill
from tests.system.lib import logs
from tests.system.lib.client import OK, Client
from tests.system.lib.curator import compiled
from tests.system.lib.frames import (
    ALL,
    OPEN,
    Op,
    auth_body,
    create_body,
    digest_id,
    i32,
    multi_body,
    path_version,
    set_acl_body,
    set_data_body,
    set_watches_body,
    string,
)
from tests.system.lib.relay import Relay
from tests.system.lib.servers import spawn_child
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

CREATED, DELETED, CHANGED, CHILDREN = 1, 2, 3, 4
EPHEMERAL, RECURSIVE_WATCHES = 1, 5
SECRET = [(ALL, "digest", digest_id("alice:secret"))]
INCOMPLETE = "watch catch-up is incomplete"
MISSED = [
    *((DELETED, f"/app/{name}") for name in ("lock", "gone/child", "gone", "brief")),
    (CREATED, "/app/again"),
    (CHANGED, "/app/changed"),
    (CREATED, "/app/new"),
    (CREATED, "/app/new/child"),
]


def create(client, *paths, **options):
    assert all(client.create(path, **options).err == OK for path in paths)


def delete(client, *paths):
    assert all(client.delete(path) == OK for path in paths)


def change(client, *paths):
    assert all(client.set(path, b"new").err == OK for path in paths)


def restore_body(seen, persistent=(), recursive=(), **one_shot):
    return set_watches_body(seen, persistent=persistent, recursive=recursive, **one_shot)


def restore(client, seen, **watches):
    """Returns the events that precede the response."""
    assert client.sync() == OK and client.ask(Op.SET_WATCHES2, restore_body(seen, **watches)).err == OK
    return take_events(client)


def take_events(client):
    events, client.events = client.events, []
    return events


def log_in(client, credentials=b"alice:secret"):
    assert client.ask(Op.AUTH, auth_body("digest", credentials), xid=-4).err == OK
    return client


def miss_changes(server):
    """Causes `MISSED`, among changes that must have no event. Returns the zxid from before."""
    with Client(server) as writer:
        create(writer, "/app", "/app/same", "/app/changed", "/app/again", "/app/gone", "/app/gone/child", "/app-2")
        create(writer, "/app/lock", flags=EPHEMERAL)
        create(writer, "/app/secret", acls=SECRET)
        seen = writer.last_zxid
        create(writer, "/app/new", "/app/new/child", "/app/brief", "/app-2/other")
        change(writer, "/app/changed", "/app/new", "/app/changed", "/app/gone")
        delete(writer, "/app/gone/child", "/app/gone", "/app/brief", "/app/secret")
        writer.ask(
            Op.MULTI, multi_body([(Op.DELETE, path_version("/app/again", -1)), (Op.CREATE, create_body("/app/again", b"", OPEN, 0))])
        )
        writer.ask(Op.MULTI, multi_body([(Op.DELETE, path_version(path, -1)) for path in ("/app/same", "/app/never")]))
    return seen


def wait_snapshot(server):
    """Writes until a snapshot has all earlier changes."""
    with Client(server) as writer:
        zxid = writer.ask(Op.SET_DATA, set_data_body("/", b"", -1)).zxid

        def is_saved():
            change(writer, "/")
            return any(int(file.suffix[1:], 16) > zxid for file in Path(server.folder).rglob(f"snapshot.{'?' * 16}"))

        wait_for("a snapshot is written", is_saved, every=0.001)


def test_it_can_be_turned_off(start_server):
    server = start_server(config={"zoo.watchCatchUp": "false"})
    assert restore(Client(server), miss_changes(server), recursive=["/app"], persistent=["/app/changed"]) == []
    assert INCOMPLETE not in server.log()


def test_each_path_gets_one_event(server):
    seen, client = miss_changes(server), Client(server)
    one_shot = {"data": ["/app/again", "/app/gone", "/app/same"], "exist": ["/app/new"], "child": ["/app/gone"]}
    assert restore(client, seen, recursive=["/app", "/app/new", "/app"], persistent=["/app/changed"], **one_shot) == MISSED
    change(client, "/app/same")
    assert take_events(client) == [(CHANGED, "/app/same")]
    assert restore(Client(server), client.last_zxid, recursive=["/"]) == []
    assert restore(Client(server), seen, recursive=["", "/app/", "/ap"]) == []
    assert INCOMPLETE not in server.log()


def test_a_watch_that_is_not_recursive(server):
    watched = ["/app", "/app/same", "/app/changed", "/app/gone", "/app/never"]
    events = restore(Client(server), miss_changes(server), persistent=watched, child=["/app", "/app-2"])
    assert events == [(DELETED, "/app/gone"), (CHANGED, "/app/changed"), (CHILDREN, "/app"), (CHILDREN, "/app-2")]


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_restart_forgets_nothing(start_server, has_snapshot):
    server = start_server(config={"snapCount": 20} if has_snapshot else {})
    seen = miss_changes(server)
    if has_snapshot:
        wait_snapshot(server)
    server.kill()
    server.start()
    assert restore(Client(server), seen, recursive=["/app"]) == MISSED
    assert (DELETED, "/app/secret") in restore(log_in(Client(server)), seen, recursive=["/app"])
    assert INCOMPLETE not in server.log()


def test_every_kind_of_member(new_ensemble):
    """Each has missed the changes while it was stopped, or has restarted after them."""
    ensemble = new_ensemble(["zoo"] * 4, observers=[4])
    leader = ensemble.start()
    stopped = [4, leader % 3 + 1]
    Client(ensemble[leader]).end()
    for identity in stopped:
        Client(ensemble[identity]).end()
        ensemble.stop(identity)
    seen = miss_changes(ensemble[leader])
    ensemble.start(stopped)
    ensemble.kill(leader)
    ensemble.start([leader])
    for member in ensemble.members.values():
        assert restore(Client(member), seen, recursive=["/app"]) == MISSED, member.name


def test_hidden_znodes_wait_for_a_login(server):
    writer = log_in(Client(server))
    create(writer, "/app", "/app/replaced")
    create(writer, "/app/changed", "/app/gone", "/app/later", "/removed", acls=SECRET)
    seen = writer.last_zxid
    delete(writer, "/app/gone", "/app/replaced")
    create(writer, "/app/new", "/app/replaced", "/app/changed/child", acls=SECRET)
    create(writer, "/app/open")
    change(writer, "/app/changed", "/removed")
    client = Client(server)
    events = restore(client, seen, recursive=["/app", "/removed"], persistent=["/app/changed", "/app/gone"], data=["/app/changed"])
    assert events == [(DELETED, "/app/replaced"), (CREATED, "/app/open")]
    assert client.ask(Op.REMOVE_WATCHES, string("/removed") + i32(RECURSIVE_WATCHES)).err == OK
    change(writer, "/app/later")
    assert log_in(client, b"mallory:guess").sync() == OK and client.events == []
    assert log_in(client).sync() == OK
    assert take_events(client) == [
        (DELETED, "/app/gone"),
        (CHANGED, "/app/changed"),
        (CREATED, "/app/changed/child"),
        (CHANGED, "/app/later"),
        (CREATED, "/app/new"),
        (CREATED, "/app/replaced"),
        (CHILDREN, "/app/changed"),
    ]
    assert log_in(client).sync() == OK and client.events == []


def test_a_later_acl_reveals_no_hidden_name(server):
    """A watch that was never interrupted has seen none of these names."""
    writer, client, names = log_in(Client(server)), Client(server), ["/listed", "/vault/known", "/vault/token"]
    create(writer, "/vault", *names, acls=SECRET)
    assert all(writer.ask(Op.SET_ACL, set_acl_body(path, OPEN, -1)).err == OK for path in names)
    assert restore(client, 0, recursive=["/", "/vault/known"]) == [(CREATED, "/listed"), (CREATED, "/vault/known")]
    assert log_in(client).sync() == OK and client.events == [(CREATED, "/vault"), (CREATED, "/vault/token")]


def test_the_past_reveals_no_name_below_a_closed_znode(server):
    """The children are open, but a stranger could not have found them."""
    writer, client = log_in(Client(server)), Client(server)
    create(writer, "/app")
    for parent in ("/app/kept", "/app/gone", "/app/replaced"):
        create(writer, parent, acls=SECRET)
        create(writer, f"{parent}/name", f"{parent}/name/deep")
    delete(writer, *(f"/app/{parent}{rest}" for parent in ("gone", "replaced") for rest in ("/name/deep", "/name", "")))
    create(writer, "/app/replaced")
    assert restore(client, 0, recursive=["/app"]) == [(CREATED, "/app"), (CREATED, "/app/replaced")]
    assert restore(Client(server), 0, recursive=["/app/kept/name"]) == [(CREATED, "/app/kept/name"), (CREATED, "/app/kept/name/deep")]
    assert log_in(client).sync() == OK
    assert {(CREATED, "/app/kept/name/deep"), (DELETED, "/app/gone/name"), (DELETED, "/app/replaced/name")} <= set(client.events)


def test_a_deletion_whose_acl_is_forgotten_reveals_no_name(start_server):
    """The restarted server reads the deletions from before its snapshot, but not the much older creations."""
    server = start_server(config={"snapCount": 20, "zoo.memory": "256m", "preAllocSize": 2048})
    writer = log_in(Client(server))
    create(writer, "/app", "/app/open")
    create(writer, *(f"/app/{parent}{name}" for parent in ("kept", "opened", "replaced") for name in ("", "/name")), acls=SECRET)
    assert all(writer.set("/", os.urandom(1_000_000)).err == OK for _ in range(40))
    seen = writer.last_zxid
    delete(writer, "/app/open", "/app/kept/name", "/app/opened/name", "/app/replaced/name", "/app/replaced")
    create(writer, "/app/replaced")
    assert writer.ask(Op.SET_ACL, set_acl_body("/app/opened", OPEN, -1)).err == OK
    wait_snapshot(server)
    server.kill()
    server.start()
    assert restore(Client(server), seen, recursive=["/app"]) == [(DELETED, "/app/open"), (CREATED, "/app/replaced")]
    assert (DELETED, "/app/kept/name") in restore(log_in(Client(server)), seen, recursive=["/app"])
    logs.wait_event(server, INCOMPLETE)


def test_long_catch_ups_precede_newer_events(server):
    """There are more clients than a shard serves at a time, and half of them log in afterwards."""
    writer, clients = Client(server), [Client(server) for _ in range(12)]
    fill(writer, "/app", 5_000, name="{:04}")
    paths = ["/app", *(f"/app/{number:04}" for number in range(5_100))]
    for index, client in enumerate(clients):
        client.push(Op.SET_WATCHES2, restore_body(1, recursive=["/app"]))
        if index % 2:
            client.push(Op.AUTH, auth_body("digest", b"alice:secret"), xid=-4)
    create(writer, *paths[5_001:])
    for client in clients:
        assert client.take().err == OK and len(client.events) > 5_000
        assert (not client.waiting or client.take().err == OK) and client.sync() == OK
        assert client.events == [(CREATED, path) for path in paths]


def test_a_gap_is_logged_and_counted(start_server):
    server = start_server(config={"zoo.memory": "256m"} | metrics_keys())
    writer, client = Client(server), Client(server)
    fill(writer, "/app", 10_000, name="{:0500}")
    # The stat answers for a single znode.
    assert restore(Client(server), 1, persistent=["/app"]) == [(CREATED, "/app"), (CHILDREN, "/app")]
    assert scrape(server).value("zoo_watch_catch_ups_incomplete_total") == 0
    _, *events = restore(client, 1, recursive=["/app"])
    assert events == [(CREATED, f"/app/{number:0500}") for number in range(10_000)]
    assert int(logs.wait_event(server, INCOMPLETE)["session"], 16) == client.session
    assert scrape(server).value("zoo_watch_catch_ups_incomplete_total") == 1


def test_after_a_gap_the_tree_tells_what_has_changed(start_server):
    server = start_server(config={"zoo.memory": "256m"} | metrics_keys())
    writer = Client(server)
    create(writer, "/flag", "/gone", "/cached", "/cached/a", "/cached/same", "/cached/a/deep", "/app")
    create(writer, "/app/closed", acls=SECRET)
    create(log_in(writer), "/app/closed/name")
    seen = writer.last_zxid
    change(writer, "/flag", "/cached/a/deep", "/app/closed/name")
    create(writer, "/app/new")
    delete(writer, "/gone")
    fill(writer, "/noise", 10_000, name="{:0500}")
    assert restore(Client(server), seen, persistent=["/flag"], recursive=["/cached"]) == [(CHANGED, "/cached/a/deep"), (CHANGED, "/flag")]
    assert scrape(server).value("zoo_watch_catch_ups_incomplete_total") == 0, "no child has come or gone there"
    assert restore(Client(server), seen, persistent=["/gone"], recursive=["/app"]) == [(DELETED, "/gone"), (CREATED, "/app/new")]


@pytest.mark.full
@pytest.mark.apache
@pytest.mark.timeout(900)
@pytest.mark.parametrize("has_key", [True, False])
def test_a_java_client_mirrors_a_subtree(new_ensemble, cleanup, tmp_path, has_key):
    ensemble = new_ensemble(config={"zoo.watchCatchUp": str(has_key).lower()})
    ensemble.start()
    members = ensemble.members.values()
    relays = [cleanup.enter_context(closing(Relay(member.port))) for member in members]
    addresses = [",".join(f"127.0.0.1:{each.port}" for each in group) for group in (members, relays)]
    command = compiled(Path(__file__).with_name("Mirror.java"), tmp_path)
    mirror = cleanup.enter_context(spawn_child([*command, *addresses, "200"], stdout=subprocess.PIPE, text=True))
    cleanup.callback(mirror.kill)
    while (line := mirror.stdout.readline()) == "cut\n":
        for relay in relays:
            relay.reset()
    print(line)
    assert line.startswith("equal after 200 rounds on 3 members" if has_key else "different in round")
