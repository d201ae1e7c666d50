"""Lists and listings stay exact while the server reuses their parts."""

import re

import pytest

from tests.system.lib import web
from tests.system.lib.client import NO_AUTH, OK, Client, read_strings
from tests.system.lib.frames import ALL, OPEN, Op, create_body, digest_id, multi_body, path_watch, set_acl_body, string
from tests.system.lib.keeper import call, filtered_list

EPHEMERAL, ONLY_EPHEMERALS = 1, 2


def test_lists_follow_each_change(start_server):
    server = start_server({"zoo.shards": 2, **web.admin_keys()})
    owner, reader = Client(server), Client(server)
    assert owner.create("/q").err == OK
    flags = {f"n{number}": number % 2 for number in range(600)}
    assert owner.ask(Op.MULTI, multi_body([(Op.CREATE, create_body(f"/q/{name}", b"", OPEN, flags[name])) for name in flags])).err == OK

    def check():
        ephemerals = sorted(name for name in flags if flags[name] == EPHEMERAL)
        assert sorted(reader.children("/q")) == sorted(flags)
        assert sorted(call(reader, filtered_list("/q", ONLY_EPHEMERALS))[0]) == ephemerals
        assert sorted(read_strings(owner.ask(Op.GET_EPHEMERALS, string("/")).body)[0]) == [f"/q/{name}" for name in ephemerals]

    check()
    for name in list(flags)[:5]:
        # The same name returns with the other type.
        flags[name] ^= EPHEMERAL
        assert owner.delete(f"/q/{name}") == OK and owner.create(f"/q/{name}", flags=flags[name]).err == OK
        check()
    assert int(re.search(rb"^zoo_list_cache_bytes (\d+)", web.fetch(server, "/metrics").body, re.MULTILINE)[1]) > 600 * 8
    assert owner.ask(Op.SET_ACL, set_acl_body("/q/n7", [(ALL, "digest", digest_id("a:b"))], -1)).err == OK
    assert call(reader, filtered_list("/q", ONLY_EPHEMERALS)) == NO_AUTH
    assert owner.delete("/q/n7") == OK
    del flags["n7"]
    check()


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("count", [3, 400])
def test_listings_of_watches_count_each_path_once(start_server, shards, count):
    server = start_server({"zoo.shards": shards})
    clients, paths = [Client(server) for _ in range(4)], [f"/w{number}" for number in range(count)]
    for client in clients[:3]:
        client.ask_all(Op.EXISTS, [path_watch(path, True) for path in paths])
    assert clients[3].ask(Op.GET_CHILDREN, path_watch("/zookeeper", True)).err == OK
    assert server.four_letters("wchs") == f"3 connections watching {count} paths\nTotal watches:{3 * count}\n"
    assert clients[3].create(paths.pop()).err == OK
    assert [client.sync() for client in clients] == [OK] * 4
    assert server.four_letters("wchs") == f"3 connections watching {count - 1} paths\nTotal watches:{3 * count - 3}\n"
    sessions = [f"{session % (1 << 64):#x}" for session in sorted(client.session for client in clients[:3])]

    def listing(keys, values):
        return "".join(key + "\n" + "".join(f"\t{value}\n" for value in values) for key in keys) + "\n"

    assert server.four_letters("wchp") == listing(sorted(paths), sessions)
    assert server.four_letters("wchc") == listing(sessions, sorted(paths))
