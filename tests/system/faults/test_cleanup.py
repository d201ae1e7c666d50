"""Freed memory returns to the kernel, and a server that was full accepts data again after a cleanup."""

import pytest

from tests.system.faults.helpers import MIB
from tests.system.lib.client import OK, SESSION_MS, Client
from tests.system.lib.commands import zoo_server
from tests.system.lib.frames import OPEN, Op, create_body, i32, multi_body, path_version, path_watch
from tests.system.lib.wait import wait_for

pytestmark = pytest.mark.system

CONFIG = {"tickTime": 200, "maxSessionTimeout": SESSION_MS, "preAllocSize": 16 << 10, "forceSync": "no"}
RELEASE_SECONDS_MAX = 30
LIMIT_MIB = 256
# The paths of recent changes, which stay for the watches that catch up.
RECENT_MIB = 16

# Each `multi` handles one group of znodes. Its number replaces the question marks.
PATHS = [f"/small-?????-{number}" for number in range(1000)]
LARGE = multi_body([(Op.CREATE, create_body(f"/large-?????-{number}", bytes(20_000), OPEN, 0)) for number in range(25)])


def creates(paths):
    return multi_body([(Op.CREATE, create_body(path, bytes(300), OPEN, 0)) for path in paths])


def deletes(paths):
    return multi_body([(Op.DELETE, path_version(path, -1)) for path in paths])


def apply(client, multi, groups=2000):
    """Sends `multi` for each group, until one fails. Returns how many have succeeded."""
    for group in range(groups):
        response = client.ask(Op.MULTI, multi.replace(b"?????", b"%05d" % group))
        if response.err != OK or response.body.startswith(i32(-1)):
            return group
    return groups


def wait_shrunk(server, mib):
    wait_for(
        lambda: f"the server shrinks from {server.memory('RssAnon'):.0f} MiB to {mib:.0f} MiB",
        lambda: server.memory("RssAnon") < mib,
        RELEASE_SECONDS_MAX,
    )


@pytest.mark.parametrize("shards", [1, 8])
def test_an_idle_server_returns_deleted_znodes_and_sent_responses(start_server, shards):
    server = start_server(CONFIG | {"zoo.shards": shards})
    client, readers = Client(server), [Client(server) for _ in range(32)]
    empty = server.memory("RssAnon")
    assert apply(client, creates(PATHS), 150) == 150 and client.create("/value", bytes(900_000)).err == OK
    for reader in readers * 4:
        reader.push(Op.GET_DATA, path_watch("/value", False))
    assert all(reader.take().err == OK for reader in readers * 4)
    assert server.memory("RssAnon") > empty + 64
    assert apply(client, deletes(PATHS), 150) == 150
    wait_shrunk(server, empty + RECENT_MIB + 16)


@pytest.mark.parametrize("shards", [1, pytest.param(8, marks=pytest.mark.full)])
def test_the_memory_returns_although_each_page_keeps_a_znode(start_server, shards):
    """After a start from a snapshot, that is so for every cleanup."""
    server = start_server(CONFIG | {"zoo.shards": shards})
    client, empty = Client(server), server.memory("RssAnon")
    assert apply(client, creates(PATHS), 150) == 150
    grown = server.memory("RssAnon") - empty
    assert apply(client, deletes(set(PATHS) - set(PATHS[::10])), 150) == 150
    wait_shrunk(server, empty + grown / 3)
    assert client.get("/small-00149-990").data == bytes(300)


@pytest.mark.parametrize("shards", [pytest.param(1, marks=pytest.mark.full), 8])
def test_the_memory_returns_on_every_idle_member(new_ensemble, shards):
    ensemble = new_ensemble(config=CONFIG | {"zoo.shards": shards, "tickTime": 2000})
    client = Client(ensemble[ensemble.start()])
    assert apply(client, creates(PATHS), 200) == 200
    # From now on, the history of recent writes stays at its limit.
    full = {member: member.memory("RssAnon") for member in ensemble.members.values()}
    assert apply(client, deletes(set(PATHS) - set(PATHS[::10])), 200) == 200
    for member, mib in full.items():
        wait_shrunk(member, mib - 50)


@pytest.mark.full
@pytest.mark.cgroups
@pytest.mark.parametrize("shards", [1, 8])
def test_large_values_use_the_memory_of_a_cleanup_after_a_restart(cgroup, start_server, shards):
    server = start_server(CONFIG | {"zoo.shards": shards}, launch=cgroup(LIMIT_MIB * MIB))
    groups = apply(Client(server), creates(PATHS))
    server.stop()
    server.start()
    client = Client(server)
    assert apply(client, deletes(set(PATHS) - set(PATHS[::10])), groups) == groups
    wait_shrunk(server, LIMIT_MIB / 3)
    assert LIMIT_MIB * MIB / 3 < apply(client, LARGE) * len(LARGE) < LIMIT_MIB * MIB


@pytest.mark.full
@pytest.mark.cgroups
def test_a_full_ensemble_survives_a_rolling_restart(cgroup, new_ensemble):
    """The memory is that of the Helm chart. A start must not need more than the member had while it ran."""
    launches = [cgroup(512 * MIB) for _ in range(3)]
    ensemble = new_ensemble(config=CONFIG | {"tickTime": 2000, "preAllocSize": 64 << 10, "zoo.failover": 0})
    for member, launch in zip(ensemble.members.values(), launches, strict=True):
        member.launch = launch
        member.extra_lines = [f"{line};{ensemble[identity].address}" for identity, line in zip(ensemble.ids, member.extra_lines)]
    leader = ensemble.start()
    client = Client(ensemble[leader])
    groups = apply(client, LARGE)
    assert 400 < groups < 2000

    def is_reported_by_a_follower():
        done = zoo_server("status", "--server", ensemble[leader % 3 + 1].address)
        return done.returncode == 3 and "memory" in done.stdout

    wait_for("`status` finds the full leader", is_reported_by_a_follower)
    for identity in ensemble.ids:
        ensemble.stop(identity)
        ensemble.start([identity])
        assert Client(ensemble[identity]).exists(f"/large-{groups - 1:05}-24")


@pytest.mark.parametrize(
    "kind, shards",
    [
        pytest.param("group", 1, marks=[pytest.mark.cgroups, pytest.mark.full]),
        pytest.param("group", 8, marks=[pytest.mark.cgroups, pytest.mark.full]),
        pytest.param("key", 1, marks=pytest.mark.full),
        ("key", 8),
    ],
)
def test_large_values_use_the_memory_of_deleted_small_znodes(request, kind, shards):
    size = LIMIT_MIB * MIB
    launch = request.getfixturevalue("cgroup")(size) if kind == "group" else ()
    keys = {"zoo.shards": shards} | ({} if launch else {"zoo.memory": f"{LIMIT_MIB}m"})
    client = Client(request.getfixturevalue("start_server")(CONFIG | keys, launch=launch))
    groups = apply(client, creates(PATHS))
    assert 100 < groups < 2000 and apply(client, deletes(PATHS), groups) == groups
    assert client.create("/again").err == OK
    assert size / 8 < apply(client, LARGE) * len(LARGE) < size
    assert client.exists("/again")


@pytest.mark.full
@pytest.mark.cgroups
@pytest.mark.parametrize("restarts", [False, True])
def test_a_cleanup_that_empties_no_page(cgroup, start_server, restarts):
    """Similar znodes reuse the holes. Large values cannot, and are refused before the kernel kills the server."""
    server = start_server(CONFIG, launch=cgroup(LIMIT_MIB * MIB))
    groups = apply(Client(server), creates(PATHS))
    if restarts:
        # Other threads then have allocated the tree.
        server.stop()
        server.start()
    client = Client(server)
    apply(client, LARGE.replace(b"large", b"first"))
    assert apply(client, deletes(PATHS[::2]), groups) == groups
    assert client.create("/again").err == OK
    assert apply(client, creates(PATHS[::2]), groups // 2) == groups // 2
    assert apply(client, LARGE) < 2000 and client.exists("/again")
