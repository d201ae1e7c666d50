"""Requests that fit into jute.maxbuffer but are expensive to answer: quotas, access control lists, identities, watches,
multis, paths and lists of children."""

import itertools
import os
import select
import signal
import string as letters
import time

import pytest

from tests.system.hostile.arena import fill, stay
from tests.system.lib.client import NO_NODE, OK, Client, Gone
from tests.system.lib.frames import (
    ALL,
    CLOSED,
    OPEN,
    READ,
    SILENT,
    WRITE,
    Op,
    acl,
    auth_body,
    create_body,
    frame,
    i32,
    i64,
    multi_body,
    path_version,
    path_watch,
    request,
    set_acl_body,
    set_data_body,
    set_watches_body,
    string,
    vector,
)
from tests.system.lib.wait import WAIT_SECONDS_MAX

pytestmark = pytest.mark.system

MAX = 0xF_FFFF  # jute.maxbuffer
BIG = MAX - 2_000  # what fits into a request beside its other fields


def repeat(action, times):
    return lambda: [action() for _ in range(times)]


def may_refuse(action):
    """For requests that the server may answer with an error or by closing the connection."""
    try:
        return action()
    except Gone:
        return None


def ask_together(clients, op, body, times=1):
    """Each client sends the request this many times before any of them reads."""
    for client in clients * times:
        client.push(op, body)
    for client in clients * times:
        assert client.take().err == OK, f"operation {op} failed"


# --- quotas --------------------------------------------------------------------------------------------


def names(count):
    return ("".join(word) for word in itertools.islice(itertools.product(letters.ascii_letters, repeat=3), count))


QUOTA_TEXTS = {
    "names": ",".join(f"{name}=1" for name in names(130_000)),
    "one name": "count=1," * 120_000,
    "digits": "count=" + "0" * 900_000,
    "signs": "count=1" + "=" * 900_000,
    "separators": ",;" * 450_000,
    "lines": "\n" * 900_000 + "=1",
    "letters": "x" * 900_000 + "=1",
}


def set_up_quota(client, parent):
    quota = f"/zookeeper/quota{parent}"
    client.create(parent)
    client.create(f"{parent}/child")
    for path, data in ((quota, b""), (f"{quota}/zookeeper_limits", b"count=-1,bytes=-1"), (f"{quota}/zookeeper_stats", b"count=2,bytes=0")):
        assert client.create(path, data).err == OK
    return quota


@pytest.mark.parametrize("kind", ["stats", pytest.param("limits", marks=pytest.mark.full)])
def test_quota_text(arena, kind):
    """A quota's statistics or limits hold 900 KB of text, digits, signs or separators: writes below it delay no one."""
    client = arena.client()
    quota = set_up_quota(client, f"/{kind}")
    for text in QUOTA_TEXTS.values():
        assert client.set(f"{quota}/zookeeper_{kind}", text.encode()).err == OK
        arena.check_latency(repeat(lambda: client.set(f"/{kind}/child", b"x"), 5))
    client.delete(f"{quota}/zookeeper_{kind}")


def test_quota_text_at_restart(arena):
    """The server starts after 5,000 writes below a quota with such a text. If each cost 25 ms, that would take minutes."""
    client = arena.client()
    quota = set_up_quota(client, "/restarted")
    assert client.set(f"{quota}/zookeeper_stats", QUOTA_TEXTS["names"].encode()).err == OK
    with arena.without_victims():
        client.ask_all(Op.SET_DATA, [set_data_body("/restarted/child", b"x", -1)] * 5000)
        arena.server.kill()
        arena.server.start()
    assert arena.client().exists("/restarted/child")["version"] == 5000


@pytest.mark.full
def test_quota_above_many_znodes(arena):
    """Quotas above 100,000 znodes are created and deleted, also 200 times in one multi: counting them delays no one."""
    client = arena.client()
    fill(client, "/many", 100_000)
    quota = "/zookeeper/quota/many"
    client.create(quota)

    def strike():
        client.create(f"{quota}/zookeeper_limits", b"count=5,bytes=5")
        client.create(f"{quota}/zookeeper_stats", b"count=0,bytes=0")
        client.delete(f"{quota}/zookeeper_stats")
        client.delete(f"{quota}/zookeeper_limits")

    arena.check_latency(strike)
    client.create(f"{quota}/zookeeper_limits", b"count=5,bytes=5")
    statistics = f"{quota}/zookeeper_stats"
    again = multi_body([(Op.CREATE, create_body(statistics, b"", OPEN, 0)), (Op.DELETE, path_version(statistics, -1))] * 200)
    arena.check_latency(lambda: client.ask(Op.MULTI, again))


@pytest.mark.full
def test_quotas_on_deep_subtrees_in_turn(arena):
    """One multi sets and removes quotas on two subtrees with paths of 64 KB, 20 times in turn: neither is counted again."""
    client, operations = arena.client(), []
    for top in ("/deep-a", "/deep-b"):
        levels = [top + ("/" + "x" * 1000) * depth for depth in range(65)]
        client.ask_all(Op.CREATE, [create_body(path, b"", OPEN, 0) for path in (*levels, f"/zookeeper/quota{top}")])
        client.ask_all(Op.CREATE, [create_body(f"{levels[-1]}/{n}", b"", OPEN, 0) for n in range(260)])
        statistics = f"/zookeeper/quota{top}/zookeeper_stats"
        operations += [(Op.CREATE, create_body(statistics, b"", OPEN, 0)), (Op.DELETE, path_version(statistics, -1))]
    arena.check_latency(lambda: ask_together([client], Op.MULTI, multi_body(operations * 20)))


def test_nested_quotas_from_the_bottom(arena):
    """One multi sets quotas on 200 nested znodes above 20,000 others, the deepest first: these are counted once."""
    client = arena.client()
    levels = ["/n" * depth for depth in range(1, 201)]
    client.ask_all(Op.CREATE, [create_body(root + path, b"", OPEN, 0) for root in ("", "/zookeeper/quota") for path in levels])
    fill(client, levels[-1], 20_000)
    creates = [(Op.CREATE, create_body(f"/zookeeper/quota{path}/zookeeper_stats", b"", OPEN, 0)) for path in reversed(levels)]
    arena.check_latency(lambda: client.ask(Op.MULTI, multi_body(creates)))
    usage = client.get("/zookeeper/quota/n/zookeeper_stats").data
    assert usage == b"count=20200,bytes=0", f"the usage is {usage}"


# --- identities and access control lists ---------------------------------------------------------------

AUTH_ENTRY = (ALL, "auth", "")


def prove(client, user):
    """Adds the identity `user`; False if the server refuses it."""
    return client.ask(Op.AUTH, auth_body("digest", user + b":p")).err == OK


def auth_entries(count):
    """An access control list with this many distinct `auth` entries."""
    return i32(count) + b"".join(i32(1 + n % 31) + string("auth") + string(str(n)) for n in range(count))


def create_with(path, acls):
    return string(path) + i32(0) + acls + i32(0)


def auth_expansion(arena, users, entries):
    """Sends a create, a setACL and a multi with many `auth` entries, on a connection with these identities."""

    def strike():
        client = arena.client()
        for user in users:
            may_refuse(lambda: prove(client, user))
        acls = auth_entries(entries)
        bodies = [
            (Op.CREATE, create_with("/expanded", acls)),
            (Op.SET_ACL, string("/victim-no") + acls + i32(-1)),
            (Op.MULTI, multi_body([(Op.CREATE, create_with(f"/expanded{n}", auth_entries(entries // 4))) for n in range(4)])),
        ]
        for op, body in bodies:
            if may_refuse(lambda: client.ask(op, body)) is None:
                client = arena.client()
        client.drop()

    sent = (sum(map(len, users)) + 3 * len(auth_entries(entries))) / 1e6
    arena.check_memory(lambda: arena.check_latency(strike), sent)


def test_auth_entries_of_long_identities(arena):
    """500 `auth` entries for an identity of 900 KB: the list is rejected before 450 MB are copied."""
    auth_expansion(arena, [b"u" * 900_000], 500)


@pytest.mark.full
def test_auth_entries_of_many_identities(arena):
    """10,000 `auth` entries for 100 identities: the list is rejected before it expands to a million entries."""
    auth_expansion(arena, [b"%d" % n for n in range(100)], 10_000)


@pytest.mark.full
def test_long_list_in_each_operation(arena):
    """A list of 40,000 entries is set, and multis and multiReads have 10,000 operations on its znode: it is not searched each time."""
    client = arena.client()
    entries = [(ALL, "ip", f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}") for n in range(39_990)]
    client.create("/list")
    body = set_acl_body("/list", [*entries, *OPEN], -1)
    arena.check_latency(lambda: ask_together([client], Op.SET_ACL, body))
    reads = multi_body([(Op.GET_DATA, path_watch("/list", False))] * 10_000)
    writes = multi_body([(Op.SET_DATA, set_data_body("/list", b"", -1))] * 10_000)
    deletes = multi_body([(Op.CREATE, create_body("/list/x", b"", OPEN, 0)), (Op.DELETE, path_version("/list/x", -1))] * 5_000)
    for op, body in ((Op.MULTI_READ, reads), (Op.MULTI, writes), (Op.MULTI, deletes)):
        arena.check_latency(lambda: client.ask(op, body))


def use_a_thousand_credentials(server):
    """Uses many credentials, like a gateway that acts for its users."""
    client, other = Client(server), Client(server)
    for number in range(1000):
        assert prove(client, b"user%d" % number), f"credential {number + 1} was refused"
    err, _ = client.create("/thousand", acls=[AUTH_ENTRY])
    assert err == OK, f"an entry `auth` for 1,000 identities was answered with {err}"
    other.sync("/thousand")
    assert other.get("/thousand").err != OK, "the list lets others in"
    assert prove(other, b"user999") and other.get("/thousand").err == OK, "the list does not let the last identity in"
    client.delete("/thousand")
    client.end()
    other.end()


@pytest.mark.full
def test_credentials_without_end(arena):
    """A connection may add and use 1,000 credentials. Megabytes of them may be rejected, and their memory is bounded."""
    use_a_thousand_credentials(arena.server)
    before = arena.server.memory()

    def strike():
        greedy = [arena.client() for _ in range(4)]
        for client in greedy:
            may_refuse(lambda: [prove(client, b"%d" % n + b"u" * 900_000) for n in range(40)])
        assert arena.server.memory() - before < 100, "160 identities of 900 KB are kept"
        for client in greedy:
            client.drop()

    arena.check_latency(strike)


@pytest.mark.full
def test_identities_through_a_follower(members):
    """A client of a follower writes with 2 MB of identities: the leader does not close the follower's connection. 1,000 short ones work."""
    follower = members.followers[0]

    def strike():
        for users in ([b"%d" % n + b"u" * 600_000 for n in range(3)], [b"%d" % n + b"u" * 9_000 for n in range(120)]):
            client = Client(follower)
            may_refuse(lambda: [prove(client, user) for user in users])
            may_refuse(lambda: client.create("/through", acls=[AUTH_ENTRY]))
            may_refuse(lambda: client.set("/through", b""))
            client.drop()

    members.check_latency(strike)
    use_a_thousand_credentials(follower)


def test_auth_entries_through_a_follower(members):
    """A follower's client sends an ACL that expands only on the leader: no connection closes, and memory suffices."""

    def strike():
        client = Client(members.followers[0])
        may_refuse(lambda: prove(client, b"u" * 500_000))
        may_refuse(lambda: client.ask(Op.CREATE, create_with("/expanded", auth_entries(500))))
        client.drop()

    members.check_memory(lambda: members.check_latency(strike), 1, server=members.leader)


# --- watches -------------------------------------------------------------------------------------------


@pytest.mark.full
def test_watches_on_long_paths(arena):
    """Ten clients set 300 watches of each kind on paths of 900 KB: nobody waits, and they cost only the paths."""
    for op, tail in ((Op.EXISTS, b"\x01"), (Op.ADD_WATCH, i32(0)), (Op.ADD_WATCH, i32(1))):

        def strike():
            greedy = [arena.client() for _ in range(10)]
            for (number, client), n in itertools.product(enumerate(greedy), range(30)):
                assert client.ask(op, string(f"/{number}-{n}-" + "w" * 900_000) + tail).err in (OK, NO_NODE)
            for client in greedy:
                client.drop()

        arena.check_memory(lambda: arena.check_latency(strike), 300 / 4, kept_mb=48)


@pytest.mark.full
def test_watches_set_again(arena):
    """SetWatches2 with 80,000 paths (existing, missing, old, new): proportional events and watches, and no delay."""
    client = arena.client()
    fill(client, "/watched", 1000)
    paths = [f"/watched/{n % 1000}" if n % 2 else f"/{n}" for n in range(80_000)]
    for lists in ({"data": paths}, {"exist": paths}, {"child": paths}, {"persistent": paths}, {"recursive": paths}):
        lists = {"persistent": (), "recursive": ()} | lists
        body = set_watches_body(0, **lists)[: MAX - 8]
        assert len(set_watches_body(0, **lists)) < MAX - 8, len(set_watches_body(0, **lists))

        def strike():
            other = arena.client()
            other.ask(Op.SET_WATCHES2, body)
            other.drop()

        arena.check_latency(strike)


@pytest.mark.full
def test_watchers_of_one_znode(arena):
    """500 connections watch one znode in every way, and it changes: the events delay nobody."""
    client = arena.client()
    client.create("/popular")
    watchers = [arena.client() for _ in range(500)]

    def strike():
        for watcher in watchers:
            watcher.push(Op.GET_DATA, path_watch("/popular", True))
            watcher.push(Op.GET_CHILDREN, path_watch("/popular", True))
            watcher.push(Op.ADD_WATCH, string("/popular") + i32(1))
        for watcher in watchers:
            for _ in range(3):
                watcher.take()
        for number in range(10):
            client.set("/popular", b"%d" % number)

    arena.check_latency(strike)
    for watcher in watchers:
        watcher.drop()


def test_many_events_for_many_watchers(arena):
    """One multi of 10,000 changes has 200 persistent watchers: two million events delay nobody, and none is lost or late."""
    client = arena.client()
    client.create("/fan")
    watchers = [arena.client() for _ in range(200)]
    for watcher in watchers:
        watcher.ask(Op.ADD_WATCH, string("/fan") + i32(0))
    body = multi_body([(Op.SET_DATA, set_data_body("/fan", b"", -1))] * 10_000)
    arena.check_latency(lambda: client.ask(Op.MULTI, body))
    watchers[-1].get("/fan")
    assert len(watchers[-1].events) == 10_000, f"{len(watchers[-1].events)} of 10,000 events came before the response"
    for watcher in watchers:
        watcher.socket.close(reset=True)


def test_watchers_that_write_in_the_same_batch(arena):
    """300 watchers of 100 changes with long paths have writes in the same batch: each gets every event once, and in time."""
    client, path = arena.client(), "/" + "w" * 2000
    client.create(path)
    watchers = [arena.client() for _ in range(300)]
    for watcher in watchers:
        watcher.ask(Op.ADD_WATCH, string(path) + i32(0))
    # A paused server finds all requests at once when it resumes.
    with arena.without_victims():
        arena.server.pause()
        try:
            client.push(Op.SET_DATA, set_data_body(path, b"", -1))
            for number, watcher in enumerate(watchers):
                watcher.push(Op.SET_DATA, set_data_body(path if number < 99 else "/", b"", -1))
        finally:
            os.kill(arena.server.pid, signal.SIGCONT)
        changes = [writer.take().zxid for writer in (client, *watchers[:99])]
        for watcher, zxid in zip(watchers, changes[1:] + [watcher.take().zxid for watcher in watchers[99:]]):
            earlier = sum(change <= zxid for change in changes)
            assert len(watcher.events) >= earlier, f"{len(watcher.events)} of {earlier} events came before the response"
            watcher.get(path)
            assert len(watcher.events) == 100, f"a watcher got {len(watcher.events)} events instead of 100"
            watcher.socket.close(reset=True)


def change_below_watchers(arena, top, watched, acls=lambda number: OPEN):
    """One multi changes 10,000 znodes, alternately below `top`/0 and `top`/1. Each path of `watched` gets a recursive watcher.
    Returns how many events the last watcher has before its next response."""
    client = arena.client()
    paths = [f"{top}/{number % 2}/{number}" for number in range(10_000)]
    client.ask_all(Op.CREATE, [create_body(top + below, b"", OPEN, 0) for below in ("", "/0", "/1")])
    creates = [(Op.CREATE, create_body(path, b"", acls(number), 0)) for number, path in enumerate(paths)]
    client.ask_all(Op.MULTI, [multi_body(creates[:5000]), multi_body(creates[5000:])])
    watchers = [arena.client() for _ in watched]
    for watcher, path in zip(watchers, watched):
        watcher.ask(Op.ADD_WATCH, string(path) + i32(1))
    body = multi_body([(Op.SET_DATA, set_data_body(path, b"", -1)) for path in paths])
    arena.check_latency(lambda: ask_together([client], Op.MULTI, body))
    watchers[-1].get(top)
    for watcher in watchers:
        watcher.socket.close(reset=True)
    return len(watchers[-1].events)


@pytest.mark.full
def test_different_events_for_different_watchers(arena):
    """One multi changes 10,000 znodes in two subtrees in turn, each with 150 recursive watchers: nobody waits, no event is late."""
    events = change_below_watchers(arena, "/turns", ["/turns/0", "/turns/1"] * 150)
    assert events == 5_000, f"{events} of 5,000 events came before the response"


@pytest.mark.full
def test_events_that_watchers_may_not_see(arena):
    """200 recursive watchers may see one in 100 of 10,000 changes, and each has its own ACL: nobody waits for the checks."""

    def acls(number):
        return [(WRITE, "world", "anyone"), (READ, "ip", "127.0.0.0/8" if number % 100 == 0 else f"10.0.{number >> 8}.{number & 255}")]

    events = change_below_watchers(arena, "/hidden", ["/hidden"] * 200, acls)
    assert events == 100, f"a watcher got {events} events instead of 100"


def change_watched_znodes(arena, top, watched_by):
    """One multi changes 10,000 znodes below `top`. Each of 300 clients has a one-shot watch on the znodes that
    `watched_by(client_number, paths)` selects."""
    client = arena.client()
    fill(client, top, 10_000)
    paths = [f"{top}/{number}" for number in range(10_000)]
    body = multi_body([(Op.SET_DATA, set_data_body(path, b"", -1)) for path in paths])
    listed = [string(path) for path in paths]
    selections = [watched_by(number, listed) for number in range(300)]
    watchers = [arena.client() for _ in selections]
    for watcher, selection in zip(watchers, selections):
        assert watcher.ask(Op.SET_WATCHES, i64(client.last_zxid) + i32(len(selection)) + b"".join(selection) + i32(0) + i32(0)).err == OK
    arena.check_latency(lambda: ask_together([client], Op.MULTI, body))
    watchers[-1].get(top)
    events, expected = len(watchers[-1].events), len(selections[-1])
    assert events == expected, f"{events} of {expected} events came before the response"
    for watcher in watchers:
        watcher.socket.close(reset=True)


@pytest.mark.full
def test_many_watches_of_the_same_watchers(arena):
    """300 clients each watch all 10,000 znodes that one multi changes: three million one-shot watches delay nobody."""
    change_watched_znodes(arena, "/same", lambda number, paths: paths)


@pytest.mark.full
def test_many_watches_of_different_watchers(arena):
    """One multi fires three million one-shot watches, and neighboring znodes never have the same watchers: nobody waits."""
    change_watched_znodes(arena, "/varied", lambda number, paths: [path for at, path in enumerate(paths) if at % 300 != number])


# --- multis and paths ----------------------------------------------------------------------------------


def test_multi_that_fails_at_its_end(arena):
    """40,000 changes in one multi, of which the last fails: they are undone without delay for others."""
    client = arena.client()
    client.create("/m")
    bad = (Op.CHECK, path_version("/m", 77))
    changes = multi_body([(Op.SET_DATA, set_data_body("/m", b"", -1))] * 40_000 + [bad])
    creates = multi_body([(Op.CREATE, create_body(f"/m/{n}", b"", OPEN, 0)) for n in range(15_000)] + [bad])
    for body in (changes, creates):
        assert len(body) < MAX - 8, len(body)
        arena.check_latency(lambda: client.ask(Op.MULTI, body))


@pytest.mark.full
@pytest.mark.quiet
def test_large_multis_of_many_clients(arena_on_disk):
    """30 clients send a multi of 12,000 changes each: others wait for one of them, not for all."""
    clients = [arena_on_disk.client() for _ in range(30)]
    clients[0].create("/m")
    body = multi_body([(Op.SET_DATA, set_data_body("/m", b"", -1))] * 12_000)
    arena_on_disk.check_latency(lambda: ask_together(clients, Op.MULTI, body))


@pytest.mark.full
def test_multi_read_of_large_znodes(arena):
    """A short multiRead lists 4,000 children 3,000 times, or reads 1 MB 200 times: no delay for others."""
    client = arena.client()
    fill(client, "/listed", 4000, name="{:x}")
    client.set("/listed", b"x" * BIG)
    for op, times in ((Op.GET_CHILDREN, 3000), (Op.GET_DATA, 200)):
        body = multi_body([(op, path_watch("/listed", False))] * times)
        arena.check_latency(lambda: client.ask(Op.MULTI_READ, body))


@pytest.mark.full
def test_multi_of_checks(arena):
    """Repeated requests with 50,000 checks or reads each: no delay for others."""
    client = arena.client()
    checks = multi_body([(Op.CHECK, path_version("/", -1))] * 50_000)
    reads = multi_body([(Op.GET_CHILDREN, path_watch("/", False))] * 60_000)
    for op, body in ((Op.MULTI, checks), (Op.MULTI_READ, reads)):
        assert len(body) < MAX - 8, len(body)
        arena.check_latency(lambda: may_refuse(lambda: client.ask(op, body)))


@pytest.mark.full
def test_empty_multis(arena):
    """100,000 empty multis, 10,000 at a time: no delay for others."""
    client = arena.client()
    many = frame(request(7, Op.MULTI, multi_body([]))) * 10_000

    def strike():
        for _ in range(10):
            client.socket.send(many)
            for _ in range(10_000):
                assert client.socket.receive(20.0) not in (CLOSED, SILENT)

    arena.check_latency(strike)


def test_deep_paths(arena):
    """Paths of 500,000 levels in every operation, and changes 2,000 levels below a recursive watch: no delay for others."""
    client = arena.client()
    deep = "/a" * 490_000
    paths = [deep, "/" * 900_000, "/." * 450_000, "/zookeeper/quota" + deep]
    tails = {
        Op.EXISTS: b"\x01",
        Op.GET_CHILDREN: b"\x01",
        Op.ADD_WATCH: i32(1),
        Op.DELETE: i32(-1),
        Op.GET_EPHEMERALS: b"",
        Op.CREATE: i32(0) + vector(OPEN, acl) + i32(2),
        Op.GET_ALL_CHILDREN_NUMBER: b"",
        Op.REMOVE_WATCHES: i32(3),
    }

    def strike():
        for path in paths:
            for op, tail in tails.items():
                other = arena.client()
                may_refuse(lambda: other.ask(op, string(path) + tail))
                other.drop()

    arena.check_latency(strike)
    levels = ["/b" * depth for depth in range(1, 2001)]
    client.ask_all(Op.CREATE, [create_body(path, b"", OPEN, 0) for path in levels])
    client.ask(Op.ADD_WATCH, string("/b") + i32(1))
    arena.check_latency(lambda: client.ask_all(Op.SET_DATA, [set_data_body(levels[-1], b"", -1)] * 500))


@pytest.mark.full
def test_watches_on_every_level(arena):
    """All 6,000 ancestors of a znode are watched, and one multi changes it 80 times: no event compares all their paths."""
    writer, levels = arena.client(), ["/w" * depth for depth in range(1, 6001)]
    writer.ask_all(Op.CREATE, [create_body(path, b"", OPEN, 0) for path in levels])
    watchers = [arena.client() for _ in range(5)]
    for number, watcher in enumerate(watchers):
        answers = watcher.ask_all(Op.ADD_WATCH, [string(path) + i32(1) for path in levels[number :: len(watchers)]])
        assert all(answer[1] == OK for answer in answers), "a watch was refused"
    changes = multi_body([(Op.SET_DATA, set_data_body(levels[-1], b"", -1))] * 80)
    arena.check_latency(lambda: ask_together([writer], Op.MULTI, changes))


@pytest.mark.full
def test_children_that_nobody_reads(arena):
    """40 clients list 50,000 children with long names and do not read: no delay, and little memory, which is released."""
    client = arena.client()
    fill(client, "/huge", 50_000, name="{:0100}")
    one = frame(request(1, Op.GET_CHILDREN2, path_watch("/huge", False)))

    def strike():
        greedy = [arena.client() for _ in range(40)]
        for other in greedy:
            other.socket.send(one * 50)
        assert select.select([other.socket.sock for other in greedy], [], [], WAIT_SECONDS_MAX)[0], "no response has begun"
        time.sleep(0.5)  # gives the server time to prepare responses
        for other in greedy:
            other.socket.close(reset=True)

    # Allow one response of 5 MB per client, and no more.
    arena.check_memory(lambda: arena.check_latency(strike), 40 * 5 / 4, kept_mb=100)


@pytest.mark.parametrize("children", [pytest.param(990, marks=pytest.mark.full), 4000])
def test_lists_behind_writes(arena, children):
    """100 clients each send a write and 255 lists. The lists of all become due at once, when the writes commit."""
    fill(arena.client(), "/list", children, name="{:010}")
    path = path_watch("/list", False)
    reads = [(Op.GET_CHILDREN, path), (Op.MULTI_READ, multi_body([(Op.GET_CHILDREN, path)])), (Op.GET_ALL_CHILDREN_NUMBER, path[:-1])]
    burst = b"".join(frame(request(1, *each)) for each in [(Op.SET_DATA, set_data_body("/list", b"", -1)), *reads * 85])

    def strike():
        greedy = [arena.client() for _ in range(100)]
        for other in greedy:
            other.socket.send(burst)
        assert all(isinstance(other.socket.receive(WAIT_SECONDS_MAX), bytes) for other in greedy)
        stay()
        for other in greedy:
            other.socket.close(reset=True)

    arena.check_latency(strike)


@pytest.mark.full
def test_questions_about_everything(arena):
    """getAllChildrenNumber, getEphemerals, whoAmI and reconfig at the maximum rate and size: no delay for others."""
    client = arena.client()
    fill(client, "/e", 20_000, flags=1)
    for number in range(100):
        prove(client, b"%d" % number)
    members = ",".join(f"server.{n}=h{n}:1:2:participant;3" for n in range(25_000))
    questions = [
        (Op.GET_ALL_CHILDREN_NUMBER, string("/")),
        (Op.GET_EPHEMERALS, string("/")),
        (Op.WHO_AM_I, b""),
        (Op.RECONFIG, string(members) + string(None) + string(None) + i64(-1)),
        (Op.RECONFIG, string(None) + string("1," * 400_000) + string(None) + i64(-1)),
    ]
    for op, body in questions:
        arena.check_latency(lambda: client.ask_all(op, [body] * 20, window=20))
    client.end()


def test_counts_of_many_clients(arena):
    """20 clients count 20,000 descendants again and again: others wait for one count, not for one of each client."""
    clients = [arena.client() for _ in range(20)]
    fill(clients[0], "/counted", 20_000)
    arena.check_latency(lambda: ask_together(clients, Op.GET_ALL_CHILDREN_NUMBER, string("/counted"), 3))


@pytest.mark.full
def test_quotas_and_counts_of_a_large_tree(arena):
    """One multi sets quotas on 100 subtrees of 4,500 znodes, and all 450,000 are counted: nobody waits for that."""
    client = arena.client()
    tops = [f"/w/{number:02}" for number in range(100)]
    client.ask_all(Op.CREATE, [create_body(root + top, b"", OPEN, 0) for root in ("", "/zookeeper/quota") for top in ("/w", *tops)])
    # Encoding each create would take longer than the attack.
    creates = multi_body([(Op.CREATE, create_body(f"/w/??/{number}", b"", OPEN, 0)) for number in range(4500)])
    client.ask_all(Op.MULTI, [creates.replace(b"/w/??", top.encode()) for top in tops], window=4)
    statistics = [f"/zookeeper/quota{top}/zookeeper_stats" for top in tops]
    body = multi_body([(Op.CREATE, create_body(path, b"", OPEN, 0)) for path in statistics])
    arena.check_latency(lambda: ask_together([client], Op.MULTI, body))
    usage = client.get(statistics[-1]).data
    assert usage == b"count=4501,bytes=0", f"the usage is {usage}"
    arena.check_latency(lambda: client.ask_all(Op.GET_ALL_CHILDREN_NUMBER, [string("/w")] * 3))
