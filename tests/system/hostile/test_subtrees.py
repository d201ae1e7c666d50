"""ClickHouse Keeper's operations on whole subtrees: a few bytes ask for a lot of work."""

import pytest

from tests.system.hostile.arena import fill
from tests.system.lib.client import OK
from tests.system.lib.frames import Op, auth_body, multi_body, path_watch, set_watches_body
from tests.system.lib.keeper import (
    BAD_ARGUMENTS,
    NOT_EMPTY,
    check_not_exists,
    create_if_not_exists,
    filtered_list,
    flags,
    list_recursive,
    list_with,
    remove_recursive,
)

pytestmark = pytest.mark.system


def flood(arena, request, times, expected):
    """Four clients each pipeline the request this many times."""
    clients = [arena.client() for _ in range(4)]
    assert all(map(flags, clients))

    def strike():
        for client in clients:
            client.send(b"".join(client.encode(*request) for _ in range(times)))
        assert {client.take().err for client in clients * times} == {expected}

    return strike


def undone(*requests):
    """A multi that does all the work, and then fails, so that it can be repeated."""
    return Op.MULTI, multi_body([*requests, check_not_exists("/")])


@pytest.mark.full
def test_recursive_deletes(arena):
    """The largest possible deletes that fail at the last moment delay no one, and neither does one that succeeds."""
    client = arena.client()
    fill(client, "/wide", 9_000)
    arena.check_latency(flood(arena, remove_recursive("/wide", 9_000), 20, NOT_EMPTY))
    arena.check_latency(flood(arena, undone(remove_recursive("/wide")), 5, OK))
    fill(client, "/wider", 40_000)
    arena.check_latency(flood(arena, remove_recursive("/wider"), 20, NOT_EMPTY))
    again = [remove_recursive("/wide"), create_if_not_exists("/wide"), create_if_not_exists("/wide/a")]
    arena.check_latency(flood(arena, undone(*again * 500), 1, OK))
    assert client.exists("/wide")["numChildren"] == 9_000
    arena.check_latency(flood(arena, remove_recursive("/wide"), 1, OK))
    assert client.exists("/wide") is None


def test_long_and_deep_paths(arena):
    """A small limit does not make a name of 900 KB cheap, and a depth of 3,000 does not overflow the stack."""
    client = arena.client()
    fill(client, "/long", 1, name="x" * 900_000)
    arena.check_latency(flood(arena, undone(remove_recursive("/long", 2)), 1000, OK))
    client.ask_all(Op.CREATE, [create_if_not_exists("/d" * depth)[1] for depth in range(1, 3001)])
    arena.check_latency(flood(arena, remove_recursive("/d"), 20, NOT_EMPTY))
    arena.check_latency(flood(arena, list_recursive("/d"), 1, OK))


def test_many_checks_of_few_long_identities(arena):
    """15 identities of 8 KB resemble the entries of an ACL, and one request needs that ACL 20,000 times: it is checked once."""
    client, user = arena.client(), "u" * 8000
    assert flags(client)
    assert {client.ask(Op.AUTH, auth_body("digest", f"{user}{n}:p".encode()), -4).err for n in range(15)} == {OK}
    assert client.create("/a", acls=[(31, "digest", f"{user}{n}:x") for n in range(100)]).err == OK
    reads = multi_body([(Op.GET_DATA, path_watch("/a", False))] * 20_000)
    for request in ((Op.MULTI_READ, reads), (Op.SET_WATCHES, set_watches_body(0, ["/a"] * 20_000))):
        arena.check_latency(lambda: client.ask(*request))


@pytest.mark.full
def test_the_largest_lists_of_names(arena):
    """Lists that look at 90,000 znodes each delay no one. Neither do 10,000 of them in one request."""
    fill(arena.client(), "/wide", 90_000)
    arena.check_latency(flood(arena, filtered_list("/wide", 2), 10, OK))
    for request in (filtered_list("/wide"), filtered_list("/wide", 2), list_recursive("/")):
        arena.check_latency(flood(arena, (Op.MULTI_READ, multi_body([request] * 10_000)), 2, BAD_ARGUMENTS))


@pytest.mark.full
@pytest.mark.parametrize("kind", ["lists", "watches"])
def test_the_largest_reads_of_data(arena, kind):
    """Reads of the data and stats of 90,000 znodes get their response, and delay no one."""
    fill(arena.client(), "/wide", 90_000)
    if kind == "lists":
        arena.check_latency(flood(arena, (Op.MULTI_READ, multi_body([list_with("/wide")] * 10_000)), 2, BAD_ARGUMENTS))
        reads = [list_with("/wide")] * 3
    else:
        reads = [(Op.GET_DATA, path_watch(f"/wide/{number}", True)) for number in range(100_000)]
    arena.check_latency(flood(arena, (Op.MULTI_READ, multi_body(reads)), 1, OK))


def test_lists(arena):
    """Others wait for one list of 10,000 children, not for a flood of them. A list that exceeds the memory costs none."""
    client = arena.client()
    fill(client, "/wide", 10_000)
    for request in (filtered_list("/wide", 2), list_with("/wide"), list_recursive("/")):
        arena.check_latency(flood(arena, request, 10, OK))
    client.create("/fat", bytes(1_000_000))
    arena.check_memory(flood(arena, (Op.MULTI_READ, multi_body([(Op.GET_DATA, path_watch("/fat", False))] * 3000)), 10, BAD_ARGUMENTS))
