"""The longest reads that ClickHouse sends to a large tree. They are exact, delay no one, and depose no leader."""

import struct

import pytest

from tests.system.lib.client import OK, STAT, Client
from tests.system.lib.frames import OPEN, Op, create_body, i32, multi_body, multi_header, path_watch, set_data_body
from tests.system.lib.keeper import flags, list_recursive

# Building the trees takes both cores and gigabytes.
pytestmark = [pytest.mark.quiet, pytest.mark.full]

NAME = "queue-{:010}"


def patient_client(server):
    return Client(server, timeout_ms=60_000, answer_seconds=120)


def fill_queue(client, count):
    """Sequential names let one request be repeated. Encoding millions would take longer than the test."""
    creates = multi_body([(Op.CREATE, create_body("/queue/queue-", b"", OPEN, 2))] * 5000)
    assert client.create("/queue").err == OK
    assert all(err == OK for _, err, _ in client.ask_all(Op.MULTI, [creates] * (count // 5000), window=4))


def ask_on_each(arena, request, check):
    """Measures the request on each server that has a victim, and passes a client and its response to `check`."""
    for server in arena.attended:
        client, responses = patient_client(server), []
        assert flags(client) and client.sync() == OK
        arena.check_latency(lambda: responses.append(client.ask(*request)))
        assert responses[0].err == OK
        check(client, responses[0].body)
        client.drop()


def assert_lists(body, count, template):
    """`body` is a vector with each of the `count` names once. They have one length, and end with their number."""
    prefix = i32(len(template.format(0))) + template.format(0)[:-10].encode()
    seen = bytearray(count)
    assert body[:4] == i32(count) and len(body) == 4 + count * (len(prefix) + 10)
    for start, number in struct.iter_unpack(f"{len(prefix)}s10s", memoryview(body)[4:]):
        seen[int(number)] = start == prefix
    assert all(seen)


def test_a_multi_read_of_a_million_znodes(members):
    """The request has 37 MB. Each result is that of its znode, and a watch fires."""
    count, writer = 1_000_000, patient_client(members.leader)
    fill_queue(writer, count)
    paths = [f"/queue/{NAME.format(number)}" for number in range(count)]
    for number in range(0, count, 1000):
        writer.push(Op.SET_DATA, set_data_body(paths[number], b"%d" % number, -1))
    assert all(writer.take().err == OK for _ in range(0, count, 1000))
    request = Op.MULTI_READ, multi_body([(Op.GET_DATA, path_watch(path, True)) for path in paths])

    def check(client, body):
        assert client.set(paths[-1], b"").err == OK and [event.path for event in client.events] == [paths[-1]]
        at, header = 0, multi_header(Op.GET_DATA, False, OK)
        for number in range(count):
            data = b"" if number % 1000 else b"%d" % number
            expected = header + i32(len(data)) + data
            assert body.startswith(expected, at), paths[number]
            at += len(expected) + STAT.size
        assert body[at:] == multi_body([])

    ask_on_each(members, request, check)


def test_a_recursive_list_of_a_million_znodes(members):
    """Each path is listed once."""
    fill_queue(patient_client(members.leader), 1_000_000)
    ask_on_each(members, list_recursive("/queue"), lambda _, body: assert_lists(body, 1_000_000, f"/queue/{NAME}"))


def test_a_list_of_ten_million_children(arena):
    """The response has 200 MB, and each name once. The server and its files need 6 GiB."""
    fill_queue(patient_client(arena.server), 10_000_000)
    ask_on_each(arena, (Op.GET_CHILDREN, path_watch("/queue", False)), lambda _, body: assert_lists(body, 10_000_000, NAME))
