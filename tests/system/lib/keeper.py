"""ClickHouse Keeper's extensions for the raw client. A request is a pair (op, body), which also fits into a multi."""

import struct

from tests.system.lib.client import OK, STAT, STAT_NAMES, read_stat
from tests.system.lib.frames import OPEN, Op, Reader, create_body, multi_body, path_version, path_watch, string

MARSHALLING_ERROR, UNIMPLEMENTED, BAD_ARGUMENTS, NOT_EMPTY = -5, -6, -8, -111
NO_LIMIT = 0xFFFF_FFFF
NAMES = """filtered_list multi_read check_not_exists create_if_not_exists remove_recursive multi_watches check_stat
           persistent_watches create_with_stats try_remove list_with_stat_and_data get_children_recursive create_ttl
           create_container max_request_size list_with_options""".split()
WRITE_FLAGS = {"check_not_exists", "create_if_not_exists", "remove_recursive", "check_stat", "try_remove"}
DEFAULT_FLAGS = set(NAMES) - {"create_ttl", "list_with_options"}


def flags(client):
    """Reads the flags, which switches the connection to Keeper's dialect."""
    bits = int.from_bytes(client.get("/keeper/feature_flags").data or b"")
    return {name for number, name in enumerate(NAMES) if bits & 0x8000 >> number}


def advertised(server):
    return {line.split()[0] for line in server.four_letters("ftfl").splitlines() if line.endswith("\t1")}


def wait_advertised(ensemble, expected):
    ours = [member for member in ensemble.members.values() if member.kind == "zoo" and member.alive()]
    ensemble.wait(f"our members advertise {sorted(expected)}", lambda: all(advertised(one) == expected for one in ours))


def check_not_exists(path, version=-1):
    return Op.CHECK_NOT_EXISTS, path_version(path, version)


def create_if_not_exists(path, data=b"", mode=0, acls=OPEN):
    return Op.CREATE_IF_NOT_EXISTS, create_body(path, data, acls, mode)


def remove_recursive(path, limit=NO_LIMIT):
    return Op.REMOVE_RECURSIVE, string(path) + struct.pack(">I", limit)


def check_stat(path, stat, version=-1):
    return Op.CHECK_STAT, path_version(path, version) + STAT.pack(*(stat.get(name, -1) for name in STAT_NAMES))


def try_remove(path, version=-1):
    return Op.TRY_REMOVE, path_version(path, version)


def filtered_list(path, kind=0, watch=False):
    return Op.FILTERED_LIST, path_watch(path, watch) + bytes([kind])


def list_with(path, kind=0, watch=False, stat=True, data=True):
    return Op.LIST_WITH_STAT_AND_DATA, path_watch(path, watch) + bytes([kind, stat, data])


def list_recursive(path, limit=NO_LIMIT):
    return Op.LIST_RECURSIVE, string(path) + struct.pack(">I", limit)


def read_result(op, reader):
    def stat():
        return read_stat(reader.take(STAT.size))

    def many(one):
        return lambda: [one() for _ in range(reader.i32())]

    names = many(reader.string)
    fields = {
        Op.CREATE: [reader.string],
        Op.CREATE_IF_NOT_EXISTS: [reader.string],
        Op.CREATE2: [reader.string, stat],
        Op.SET_DATA: [stat],
        Op.EXISTS: [stat],
        Op.GET_DATA: [reader.buffer, stat],
        Op.GET_CHILDREN: [names],
        Op.GET_CHILDREN2: [names, stat],
        Op.FILTERED_LIST: [names, stat],
        Op.LIST_RECURSIVE: [names],
        Op.LIST_WITH_STAT_AND_DATA: [names, stat, many(stat), many(reader.buffer)],
    }
    return [field() for field in fields.get(op, [])]


def call(client, request):
    """Returns the error as a number, or the fields of the response as a list."""
    _, err, body = client.ask(*request)
    reader = Reader(body)
    result = err or read_result(request[0], reader)
    assert not reader.rest()
    return result


def call_all(client, op, requests):
    """Sends a multi, or a multiRead in Keeper's dialect. Returns a result like that of `call` for each request."""
    _, err, body = client.ask(op, multi_body(requests))
    assert err == OK
    reader, results = Reader(body), []
    for asked, _ in requests:
        kind, done, err = reader.i32(), reader.byte(), reader.i32()
        if kind == Op.ERROR and op == Op.MULTI:
            results.append(reader.i32())
        else:
            assert (kind, done) == (asked, False)
            results.append(err or read_result(kind, reader))
    assert reader.rest() == multi_body([])
    return results
