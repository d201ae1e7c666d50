"""A recursive watch reveals only the names that its client could find by listing."""

import random

import pytest

from tests.system.lib.client import OK, Client
from tests.system.lib.frames import OPEN, READ, Op, create_body, digest_id, i32, multi_body, path_version, path_watch, set_acl_body, string
from tests.system.watches.test_catch_up import CHANGED, CREATED, DELETED, SECRET, change, create, log_in, take_events

RECURSIVE = 1


def watching(server, *paths):
    client = Client(server)
    assert all(client.ask(Op.ADD_WATCH, string(path) + i32(RECURSIVE)).err == OK for path in paths)
    return client


def told(client):
    assert client.sync() == OK
    return take_events(client)


@pytest.mark.parametrize("copies", [1, 3])
def test_a_closed_znode_hides_the_names_below_it(server, copies):
    """Several watchers share their events, which takes another path through the server."""
    owner = log_in(Client(server))
    create(owner, "/private", acls=SECRET)
    create(owner, "/private/known")
    strangers = [watching(server, "/") for _ in range(copies)]
    friends = [log_in(watching(server, "/")) for _ in range(copies)]
    insiders = [watching(server, "/", "/private/known") for _ in range(copies)]
    askers = [watching(server, "/") for _ in range(copies)]
    for asker in askers:
        assert asker.ask(Op.GET_DATA, path_watch("/private/known", True)).err == OK

    create(owner, "/private/token", "/private/known/a", "/open")
    change(owner, "/private/known", "/private/known")
    paths = ["/private/token", "/private/known/a", "/private/known", "/private"]
    assert owner.ask(Op.MULTI, multi_body([(Op.DELETE, path_version(path, -1)) for path in paths])).err == OK
    everything = [(CREATED, path) for path in (*paths[:2], "/open")] + [(CHANGED, paths[2])] * 2 + [(DELETED, path) for path in paths]
    for stranger, friend, insider, asker in zip(strangers, friends, insiders, askers, strict=True):
        assert told(stranger) == [(CREATED, "/open")]
        assert told(friend) == everything
        assert told(insider) == [event for event in everything if event[1] not in ("/private", "/private/token")]
        assert told(asker) == [(CREATED, "/open"), (CHANGED, "/private/known")]


def test_the_acls_at_the_time_of_a_change_count(server):
    """The pipelined writes share a batch."""
    owner, stranger = log_in(Client(server)), watching(server, "/")
    create(owner, "/opens", acls=SECRET)
    create(owner, "/closes", "/again")
    told(stranger)
    requests = [
        *((Op.CREATE, create_body(path, b"", OPEN, 0)) for path in ("/opens/hidden", "/closes/seen", "/again/seen")),
        *((Op.DELETE, path_version(path, -1)) for path in ("/opens/hidden", "/again/seen", "/again")),
        (Op.SET_ACL, set_acl_body("/opens", OPEN, -1)),
        (Op.SET_ACL, set_acl_body("/closes", SECRET, -1)),
        (Op.CREATE, create_body("/again", b"", SECRET, 0)),
        *((Op.CREATE, create_body(path, b"", OPEN, 0)) for path in ("/opens/seen", "/closes/hidden", "/again/hidden")),
    ]
    owner.send(b"".join(owner.encode(*request) for request in requests))
    assert {owner.take().err for _ in requests} == {OK}
    before = [(CREATED, "/closes/seen"), (CREATED, "/again/seen"), (DELETED, "/again/seen"), (DELETED, "/again")]
    assert told(stranger) == [*before, (CREATED, "/opens/seen")]


def test_random_trees_follow_the_rule(server, seed):
    """The writes come in large multis, so that their events fire in bursts."""
    chance, owner = random.Random(seed), log_in(Client(server))
    closed_for = {"/t": set()}
    users = ["bob", "eve"]
    create(owner, "/t")
    watchers = [(user, log_in(watching(server, "/t"), f"{user}:x".encode())) for user in users * 3]

    def acl(path):
        allowed = [(READ, "digest", digest_id(f"{user}:x")) for user in users if user not in closed_for[path]]
        return SECRET + allowed if closed_for[path] else OPEN

    def is_visible(user, path):
        return not any(user in closed for above, closed in closed_for.items() if f"{path}/".startswith(f"{above}/"))

    for _ in range(6):
        paths = []
        for _ in range(100):
            paths.append(f"{chance.choice(list(closed_for))}/{len(closed_for)}")
            closed_for[paths[-1]] = {user for user in users if chance.random() < 0.1}
        assert owner.ask(Op.MULTI, multi_body([(Op.CREATE, create_body(path, b"", acl(path), 0)) for path in paths])).err == OK
        for user, watcher in watchers:
            assert told(watcher) == [(CREATED, path) for path in paths if is_visible(user, path)]
        opened = chance.choice(paths)
        closed_for[opened] = set()
        assert owner.ask(Op.SET_ACL, set_acl_body(opened, OPEN, -1)).err == OK
