"""The operations and commands that the topic `operations` times.

A group of cases is a function that prepares one server, and yields a `Case` for each row. It runs once for each server,
and its code after a `yield` runs when that row is measured.
"""

import functools
import itertools
import os
import random
import socket
import subprocess
from collections.abc import Callable, Iterator
from typing import NamedTuple

from benches.binaries import bench_binary
from benches.compare.lib.wire import DATA, Acl, Batch, Request, Wire, batch, create, delete, multis
from tests.system.lib import keeper
from tests.system.lib.client import NO_NODE, NODE_EXISTS, OK
from tests.system.lib.frames import (
    ALL,
    OPEN,
    Op,
    auth_body,
    digest_id,
    i32,
    multi_body,
    path_version,
    path_watch,
    set_acl_body,
    set_data_body,
    set_watches_body,
    string,
)
from tests.system.lib.servers import Server, spawn_child
from tests.system.lib.tls import client_context
from tests.system.lib.web import command

EPHEMERAL, SEQUENTIAL, CONTAINER = 1, 2, 4
PRIVATE = [(ALL, "digest", digest_id("user:secret"))]
LOGIN = Op.AUTH, auth_body("digest", b"user:secret")
# The Java client restores its watches with requests of 128 KiB.
RESTORED_PATHS = 4000


class Case(NamedTuple):
    name: str
    timed: Callable[[], object]
    before: Callable[[], object] | None = None  # precedes each `timed`, and does not count
    operations: int = 1  # in one `timed`


Cases = Iterator[Case]


def asks(wire: Wire, *requests: Request, err: int = OK) -> Callable[[], None]:
    return functools.partial(wire.ask, batch(*requests, err=err))


def read(op: int, path: str, watch: bool = False) -> Request:
    return op, path_watch(path, watch)


def children_of(parent: str, count: int, name: str = "child") -> list[str]:
    return [f"{parent}/{name}-{number:010}" for number in range(count)]


def fill(wire: Wire, parent: str, count: int, flags: int = 0, acls: list[Acl] = OPEN) -> list[str]:
    paths = children_of(parent, count)
    wire.write([create(parent), *(create(path, flags, acls, b"") for path in paths)])
    return paths


def single_znodes(server: Server, large: int) -> Cases:
    wire = Wire(server)
    wire.write([create("/one"), create("/one/large", data=bytes(large * 10))])
    yield Case("ping, the floor of this client", asks(wire, (Op.PING, b"")))
    for path, data in (("/one", DATA), ("/one/large", bytes(large * 10))):
        yield Case(f"getData, {len(data):,} bytes", asks(wire, read(Op.GET_DATA, path)))
        yield Case(f"setData, {len(data):,} bytes", asks(wire, (Op.SET_DATA, set_data_body(path, data, -1))))
    yield Case("exists", asks(wire, read(Op.EXISTS, "/one")))
    yield Case("exists, missing", asks(wire, read(Op.EXISTS, "/none"), err=NO_NODE))
    for name, op, flags in (
        ("create", Op.CREATE, 0),
        ("create2, ephemeral", Op.CREATE2, EPHEMERAL),
        ("createContainer", Op.CREATE_CONTAINER, CONTAINER),
    ):
        remove = asks(wire, delete("/one/new"))
        wire.write([create("/one/new")])
        yield Case(name, asks(wire, (op, create("/one/new", flags)[1])), remove)
        remove()
    yield Case("delete", asks(wire, delete("/one/new")), asks(wire, create("/one/new")))
    yield Case("sync", asks(wire, (Op.SYNC, string("/one"))))
    yield Case("whoAmI", asks(wire, (Op.WHO_AM_I, b"")))
    add, any_watch = asks(wire, (Op.ADD_WATCH, string("/one") + i32(1))), string("/one") + i32(3)
    yield Case("addWatch", add)
    yield Case("checkWatches", asks(wire, (Op.CHECK_WATCHES, any_watch)), add)
    yield Case("removeWatches", asks(wire, (Op.REMOVE_WATCHES, any_watch)), add)
    yield Case("a session: connect and close", lambda: Wire(server).close())
    wire.close()


def multi(server: Server, large: int) -> Cases:
    wire = Wire(server)
    for parent, name, note in (("/multi", "child", ""), ("/mülti", "größe", ", names that are not ASCII")):
        wire.write([create(parent)])
        for count in (100, 1000):
            paths = children_of(parent, count, name)
            creates, deletes = asks(wire, *multis(map(create, paths))), asks(wire, *multis(map(delete, paths)))
            yield Case(f"multi, {count:,} deletes{note}", deletes, creates)
            creates()
            yield Case(f"multi, {count:,} creates{note}", creates, deletes)
            sets = ((Op.SET_DATA, set_data_body(path, DATA, -1)) for path in paths)
            yield Case(f"multi, {count:,} sets{note}", asks(wire, *multis(sets)))
            yield Case(f"multiRead, {count:,} gets{note}", asks(wire, *multis((read(Op.GET_DATA, path) for path in paths), Op.MULTI_READ)))
            deletes()
    wire.close()


def acls(server: Server, large: int) -> Cases:
    wire = Wire(server)
    yield Case("auth, digest", asks(wire, LOGIN))
    wire.ask(batch(LOGIN))
    for count in (1, 100):
        path, acl = f"/acl-{count}", [*((ALL, "digest", digest_id(f"user{number}:secret")) for number in range(1, count)), *PRIVATE]
        wire.write([create(path, acls=acl)])
        yield Case(f"getData, an ACL of {count}", asks(wire, read(Op.GET_DATA, path)))
        yield Case(f"getACL, {count}", asks(wire, (Op.GET_ACL, string(path))))
        yield Case(f"setACL, {count}", asks(wire, (Op.SET_ACL, set_acl_body(path, acl, -1))))
        paths = children_of(path, 100)
        creates, deletes = asks(wire, *multis(create(each, acls=acl) for each in paths)), asks(wire, *multis(map(delete, paths)))
        creates()
        yield Case(f"multi, 100 creates with an ACL of {count}", creates, deletes)
    wire.close()


def keepers(server: Server, large: int) -> Cases:
    """Apache gets the requests that do the same work there."""
    wire = Wire(server)
    wire.ask(batch(LOGIN))
    is_ours = bool(keeper.flags(wire.client))

    def either(ours: Request, *apache: Request, err: int = OK) -> Callable[[], None]:
        return asks(wire, ours) if is_ours else asks(wire, *apache, err=err)

    wire.write([create("/k")])
    check = Op.MULTI, multi_body([(Op.CHECK, path_version("/k", -1))])
    yield Case("Keeper: createIfNotExists", either(keeper.create_if_not_exists("/k"), create("/k"), err=NODE_EXISTS))
    yield Case("Keeper: tryRemove", either(keeper.try_remove("/none"), delete("/none"), err=NO_NODE))
    yield Case("Keeper: checkNotExists", either(*multis([keeper.check_not_exists("/none")]), check))
    yield Case("Keeper: checkStat", either(*multis([keeper.check_stat("/k", {})]), check))
    for count in (100, large // 10):
        paths = fill(wire, parent := f"/k/{count}", count, acls=PRIVATE)
        names = read(Op.GET_CHILDREN2, parent)
        gets, lists = (multis((read(op, path) for path in paths), Op.MULTI_READ) for op in (Op.GET_DATA, Op.GET_CHILDREN))
        yield Case(f"Keeper: filtered list, {count:,}", either(keeper.filtered_list(parent, 1), names, *gets))
        yield Case(f"Keeper: list with stats and data, {count:,}", either(keeper.list_with(parent), names, *gets))
        yield Case(f"Keeper: recursive list, {count:,}", either(keeper.list_recursive(parent), names, *lists))
        remove = either(keeper.remove_recursive(parent), names, *multis(map(delete, [*paths, parent])))
        remove()
        yield Case(f"Keeper: removeRecursive, {count:,}", remove, functools.partial(fill, wire, parent, count))
    wire.close()


def rust_client(server: Server, large: int) -> Cases:
    wire, program = Wire(server), bench_binary("api", "ZOO_API_BENCH")
    with spawn_child([program, server.address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as client:

        def call(name: str, path: str, times: int = 1) -> None:
            os.write(client.stdin.fileno(), f"{name} {path} {times}\n".encode())
            if not client.stdout.read(1):
                raise RuntimeError(f"the Rust client's {name} has failed")

        wire.write([create("/rust")])
        for name, note in (("get", ""), ("set", ""), ("multi", ", 100 sets"), ("lock", "")):
            yield Case(f"Rust API: {name}{note}", functools.partial(call, name, "/rust", 20), operations=20)
        for count in (100, large // 10):
            refill = functools.partial(fill, wire, parent := f"/rust/{count}", count)
            yield Case(f"Rust API: delete_recursive, {count:,}", functools.partial(call, "delete_recursive", parent), refill)
            refill()
            for name in ("children", "descendants"):
                yield Case(f"Rust API: {name}, {count:,}", functools.partial(call, name, parent, 5), operations=5)
    wire.close()


def ephemerals(server: Server, large: int) -> Cases:
    for count in (100, large // 2):
        paths = fill(wire := Wire(server), f"/owned-{count}", count, EPHEMERAL)
        yield Case(f"getEphemerals, {count:,}", asks(wire, (Op.GET_EPHEMERALS, string("/"))))
        yield Case(f"getEphemerals, {count:,}, with a prefix", asks(wire, (Op.GET_EPHEMERALS, string(paths[0][:-1]))))
        yield from commands(server, ["dump"], f", {count:,} ephemerals")
        wire.close()
    for count in (100, large // 5):
        owners: list[Wire] = []
        creates = [batch(each) for each in multis(create(path, EPHEMERAL) for path in children_of("/owned-100", count))]

        def own(owners: list[Wire] = owners, creates: list[Batch] = creates) -> None:
            owners.append(Wire(server))
            [*map(owners[0].ask, creates)]

        yield Case(f"closeSession, {count:,} ephemerals", lambda: owners.pop().close(), own)


def four_letters(server: Server, word: str) -> None:
    with socket.create_connection((server.host, server.port), timeout=120) as connection:
        connection.sendall(word.encode())
        answer = connection.makefile("rb").read()
    if not answer or b"is not executed" in answer[:100]:
        raise RuntimeError(f"{word} has failed: {answer!r}")


def admin_command(server: Server, word: str) -> None:
    if (response := command(server, word)).status != 200:
        raise RuntimeError(f"the admin command {word} has failed: {response.body[:200]!r}")


def commands(server: Server, words: list[str], note: str = "") -> Cases:
    for word in words:
        yield Case(f"{word}{note}", functools.partial(four_letters, server, word))
        yield Case(f"{word} as JSON{note}", functools.partial(admin_command, server, word))


def watches(server: Server, large: int) -> Cases:
    yield from commands(server, ["ruok", "isro", "conf", "envi", "dirs"])
    paths = fill(wire := Wire(server), "/watched", large)
    # A client keeps its watches in a hash table.
    random.Random(1).shuffle(paths)
    seen = wire.client.ask(Op.PING).zxid

    def restores(paths: list[str]) -> list[Request]:
        return [(Op.SET_WATCHES, set_watches_body(seen, paths[at : at + RESTORED_PATHS])) for at in range(0, len(paths), RESTORED_PATHS)]

    for count in (100, large):
        watchers, restore = [Wire(server)], batch(*restores(paths[:count]))

        def reconnect(watchers: list[Wire] = watchers) -> None:
            watchers.pop().close()
            while not server.four_letters("wchs").endswith(":0\n"):
                pass
            watchers.append(Wire(server))

        yield Case(f"setWatches, {count:,} paths", lambda: watchers[0].ask(restore), reconnect)
        watchers.pop().close()
    for count in (5, large // 20):
        watchers = [Wire(server) for _ in range(count)]
        for number, watcher in enumerate(watchers):
            watcher.ask(batch(*restores(paths[20 * number :][:20])))
        words = ["wchs", "wchc", "wchp", "cons", "stat", "srvr", "mntr", "dump"]
        yield from commands(server, words, f", {count:,} connections and {20 * count:,} watches")
        [*map(Wire.close, watchers)]
    wire.close()


def lists(server: Server, large: int) -> Cases:
    wire = Wire(server)
    for count in (100, large // 100, large // 10, large * 5):
        paths = fill(wire, parent := f"/list-{count}-{large}", count)
        yield Case(f"getAllChildrenNumber, {count:,}", asks(wire, (Op.GET_ALL_CHILDREN_NUMBER, string(parent))))
        yield Case(f"getChildren, {count:,}", asks(wire, read(Op.GET_CHILDREN, parent)))
        yield Case(f"getChildren2, {count:,}", listing := asks(wire, read(Op.GET_CHILDREN2, parent)))
        queue = itertools.chain(paths, (f"{parent}/child-{number:010}" for number in itertools.count(count)))

        def advance(queue: Iterator[str] = queue, parent: str = parent) -> None:
            wire.write([create(f"{parent}/child-", SEQUENTIAL), delete(next(queue))])

        yield Case(f"getChildren2, {count:,}, a changing parent", listing, advance)
    wire.close()


def tls(server: Server, large: int) -> Cases:
    context = client_context("client.pem")
    wire = Wire(server, tls=context)
    yield Case("TLS: a session, with its handshake", lambda: Wire(server, tls=context).close())
    for data in (DATA, bytes(large * 10)):
        wire.write([create(path := f"/tls-{len(data)}", data=data)])
        yield Case(f"TLS: getData, {len(data):,} bytes", asks(wire, read(Op.GET_DATA, path)))
        yield Case(f"TLS: setData, {len(data):,} bytes", asks(wire, (Op.SET_DATA, set_data_body(path, data, -1))))
    for count in (100, large // 10):
        fill(wire, parent := f"/tls-list-{count}", count)
        yield Case(f"TLS: getChildren2, {count:,}", asks(wire, read(Op.GET_CHILDREN2, parent)))
    wire.close()


# The large trees come last, because they slow down some of Apache's operations.
PLAIN = [single_znodes, multi, acls, keepers, rust_client, ephemerals, watches, lists]
