"""A client learns nothing about the changes of a znode that it may not read."""

from tests.system.lib.client import OK, Client
from tests.system.lib.frames import ALL, Op, auth_body, i32, set_watches_body, string

CREATED, DELETED, CHANGED, CHILDREN_CHANGED = 1, 2, 3, 4
PRIVATE = [(ALL, "auth", "")]


def log_in(client, credentials=b"owner:secret"):
    assert client.ask(Op.AUTH, auth_body("digest", credentials)).err == OK
    return client


def create_private(owner, *paths):
    for path in paths:
        assert owner.create(path, acls=PRIVATE).err == OK


def events(client):
    """Returns the events since the last call, as (type, path)."""
    client.ask(Op.PING)
    received, client.events = client.events, []
    return received


def test_cve_2026_59739_watches_on_unreadable_znodes(server):
    """No kind of watch, restored or new, shows whether a protected znode has changed."""
    owner = log_in(Client(server))
    create_private(owner, "/private", "/private/alice")
    paths = ["/private", "/private/alice"]
    attackers = {(op, seen): Client(server) for op in (Op.SET_WATCHES, Op.SET_WATCHES2) for seen in (0, 1 << 40)}
    for (op, seen), attacker in attackers.items():
        persistent = {"persistent": paths, "recursive": paths} if op == Op.SET_WATCHES2 else {}
        assert attacker.ask(op, set_watches_body(seen, paths, paths + ["/private/bob"], paths, **persistent)).err == OK
        for mode in (0, 1):
            assert attacker.ask(Op.ADD_WATCH, string("/private") + i32(mode)).err == OK

    def observed():
        return {
            (*events(attacker), *(attacker.ask(Op.CHECK_WATCHES, string(path) + i32(kind)).err for path in paths for kind in (1, 2, 3)))
            for attacker in (log_in(attacker, b"other:secret") for attacker in attackers.values())
        }

    assert observed() == {(0,) * 6}
    create_private(owner, "/private/bob", "/private/alice/key")
    assert owner.set("/private", b"new").err == owner.set("/private/alice", b"new").err == owner.delete("/private/bob") == OK
    assert observed() == {(0,) * 6}


def test_cve_2026_59739_watches_restored_around_a_login(server):
    """A reader gets each missed event once and keeps its other watches, whether it logs in before or after `setWatches`."""
    owner = log_in(Client(server))
    create_private(owner, "/same", "/changed", "/parent")
    seen = owner.ask(Op.SYNC, string("/")).zxid
    create_private(owner, "/born", "/parent/child")
    assert owner.set("/changed", b"new").err == OK
    early, late, removed = log_in(Client(server)), Client(server), Client(server)
    for client in (early, late, removed):
        assert client.ask(Op.SET_WATCHES, set_watches_body(seen, ["/same", "/changed"], ["/born"], ["/parent"])).err == OK
    assert events(log_in(late, b"other:secret")) == []
    for path, kind in (("/same", 3), ("/changed", 2), ("/born", 2), ("/parent", 2)):
        assert removed.ask(Op.REMOVE_WATCHES, string(path) + i32(kind)).err == OK
    assert events(log_in(removed)) == [(CHILDREN_CHANGED, "/parent")], "only the child watch was left"
    for client in (early, log_in(log_in(late))):
        assert events(client) == [(CHANGED, "/changed"), (CREATED, "/born"), (CHILDREN_CHANGED, "/parent")]
    for path in ("/changed", "/born", "/parent/child", "/same"):
        assert owner.delete(path) == OK
    assert events(early) == events(late) == [(DELETED, "/same")]
    assert events(removed) == []
