"""A client learns nothing about the changes of a znode that it may not read."""

from tests.faults.common import Client, case, new_server
from tests.lib.frames import ALL, Op, Reader, auth_body, create_body, i32, set_watches_body, string

CREATED, DELETED, CHANGED, CHILDREN_CHANGED = 1, 2, 3, 4
PRIVATE = [(ALL, "auth", "")]


def log_in(client, credentials=b"owner:secret"):
    assert client.ask(Op.AUTH, auth_body("digest", credentials))[1] == 0
    return client


def create_private(owner, *paths):
    for path in paths:
        assert owner.ask(Op.CREATE, create_body(path, b"", PRIVATE, 0))[1] == 0


def events(client):
    """Returns the events since the last call, as (type, path)."""
    client.ping()
    frames, client.events = client.events, []
    return [(Reader(frame[16:]).i32(), frame[28:].decode()) for frame in frames]


@case
def watches_on_unreadable_znodes():
    """CVE-2024-23944 and CVE-2026-59739: no kind of watch, restored or new, shows whether a protected znode has changed."""
    with new_server() as server:
        server.start()
        owner = log_in(Client(server))
        create_private(owner, "/private", "/private/alice")
        paths = ["/private", "/private/alice"]
        strangers = {(op, seen): Client(server) for op in (Op.SET_WATCHES, Op.SET_WATCHES2) for seen in (0, 1 << 40)}
        for (op, seen), stranger in strangers.items():
            persistent = {"persistent": paths, "recursive": paths} if op == Op.SET_WATCHES2 else {}
            assert stranger.ask(op, set_watches_body(seen, paths, paths + ["/private/bob"], paths, **persistent))[1] == 0
            for mode in (0, 1):
                assert stranger.ask(Op.ADD_WATCH, string("/private") + i32(mode))[1] == 0

        def observed():
            return {(*events(stranger), *(stranger.ask(Op.CHECK_WATCHES, string(path) + i32(kind))[1] for path in paths for kind in (1, 2, 3)))
                    for stranger in (log_in(stranger, b"other:secret") for stranger in strangers.values())}
        assert observed() == {(0,) * 6}, observed()
        create_private(owner, "/private/bob", "/private/alice/key")
        assert owner.set("/private", b"new") == owner.set("/private/alice", b"new") == owner.delete("/private/bob") == 0
        assert observed() == {(0,) * 6}, observed()


@case
def watches_restored_around_a_login():
    """A reader gets each missed event once and keeps its other watches, whether it logs in before or after `setWatches`."""
    with new_server() as server:
        server.start()
        owner = log_in(Client(server))
        create_private(owner, "/same", "/changed", "/parent")
        seen = owner.ask(Op.SYNC, string("/"))[0]
        create_private(owner, "/born", "/parent/child")
        assert owner.set("/changed", b"new") == 0
        early, late, removed = log_in(Client(server)), Client(server), Client(server)
        for client in (early, late, removed):
            assert client.ask(Op.SET_WATCHES, set_watches_body(seen, ["/same", "/changed"], ["/born"], ["/parent"]))[1] == 0
        assert events(log_in(late, b"other:secret")) == []
        for path, kind in (("/same", 3), ("/changed", 2), ("/born", 2), ("/parent", 2)):
            assert removed.ask(Op.REMOVE_WATCHES, string(path) + i32(kind))[1] == 0
        assert events(log_in(removed)) == [(CHILDREN_CHANGED, "/parent")], "only the child watch was left"
        for client in (early, log_in(log_in(late))):
            assert (missed := events(client)) == [(CHANGED, "/changed"), (CREATED, "/born"), (CHILDREN_CHANGED, "/parent")], missed
        for path in ("/changed", "/born", "/parent/child", "/same"):
            assert owner.delete(path) == 0
        assert events(early) == events(late) == [(DELETED, "/same")]
        assert events(removed) == []
