"""Connections that send nothing, too little, too slowly, garbage or too much, with and without TLS."""

import contextlib
import itertools
import socket

import pytest

from tests.system.hostile.arena import client_hello, stay, tls
from tests.system.lib.client import OK, Gone
from tests.system.lib.frames import CLOSED, SILENT, Op, Socket, connect_request, frame, i32, i64, path_watch, request, string

pytestmark = pytest.mark.system

MAX = 0xF_FFFF


@contextlib.contextmanager
def sockets(server, count, port=None):
    """Opens this many connections, which later close without sending anything more."""
    made = [Socket(server.host, port or server.port) for _ in range(count)]
    try:
        yield made
    finally:
        for one in made:
            one.close(reset=True)


# --- without TLS ---------------------------------------------------------------------------------------


@pytest.mark.full
def test_one_byte_at_a_time(arena):
    """300 connections send a handshake and a request byte by byte: no delay for others, and little memory."""
    said = frame(connect_request(timeout=10_000)) + frame(request(1, Op.EXISTS, path_watch("/", False)))

    def strike():
        with sockets(arena.server, 300) as slow:
            for number in range(len(said)):
                for one in slow:
                    one.send(said[number : number + 1])

    arena.check_memory(lambda: arena.check_latency(strike))


def test_announced_and_not_sent(arena):
    """500 connections announce a request of 1 MB and send a few bytes of it: the server does not reserve 500 MB."""

    def strike():
        with sockets(arena.server, 500) as silent:
            for one in silent:
                one.send(frame(connect_request(timeout=10_000)))
            for one in silent:
                assert one.receive(20.0) not in (CLOSED, SILENT), "no session"
                one.send(i32(MAX) + i32(1) + i32(Op.CREATE) + i32(MAX - 20))
            stay()

    arena.check_memory(lambda: arena.check_latency(strike), kept_mb=48)


def test_announced_counts(arena):
    """Negative and huge lengths of vectors and buffers, in every request: an error or a close, and no allocation."""
    prefixes = [
        (Op.CREATE, string("/v") + i32(0)),
        (Op.CREATE, string("/v")),
        (Op.CREATE, b""),
        (Op.CREATE2, string("/v") + i32(0)),
        (Op.SET_ACL, string("/victim")),
        (Op.SET_DATA, string("/victim")),
        (Op.AUTH, i32(0)),
        (Op.AUTH, i32(0) + string("digest")),
        (Op.SASL, b""),
        (Op.RECONFIG, b""),
        (Op.RECONFIG, string("a") + string("b")),
        (Op.GET_EPHEMERALS, b""),
    ]
    prefixes += [(op, i64(0) + i32(0) * n) for op, lists in ((Op.SET_WATCHES, 3), (Op.SET_WATCHES2, 5)) for n in range(lists)]
    prefixes += [(op, i32(part) + b"\0" + i32(-1) + string("/v")) for op in (Op.MULTI, Op.MULTI_READ) for part in (1, 4, 5, 8, 13)]
    counts = (-2, -(1 << 31), (1 << 31) - 1, 1 << 30, 1 << 24, 1 << 20)

    def strike():
        for (op, prefix), count in itertools.product(prefixes, counts):
            client = arena.client()
            try:
                _, err, _ = client.ask(op, prefix + i32(count) + bytes(100))
                # A negative count is an empty list for Apache, too.
                assert err != OK or count < 0, f"operation {op} with the count {count} was done"
            except Gone as gone:
                assert str(gone) != SILENT, f"operation {op} with the count {count} was neither answered nor was its connection closed"
            client.drop()
        for count in counts:
            with sockets(arena.server, 1) as (one,):
                one.send(frame(i32(0) + i64(0) + i32(10_000) + i64(0) + i32(count) + bytes(17)))
                assert one.receive(20.0) != SILENT, f"a password of {count} bytes left its connection open"

    arena.check_memory(lambda: arena.check_latency(strike), kept_mb=48)


def ask_unread(arena, words, connections):
    """Sends each command on this many connections, which do not read the response."""

    def strike():
        for word in words:
            with sockets(arena.server, connections) as silent:
                for one in silent:
                    one.send(word)
                stay(0.1)

    return strike


@pytest.mark.full
def test_four_letters_that_nobody_reads(arena):
    """With 1,000 connections, 200 unread responses each to `cons`, `dump`, `mntr`, `stat` and `srvr` delay no one."""
    others = [arena.client() for _ in range(1000)]
    strike = ask_unread(arena, (b"cons", b"dump", b"mntr", b"stat", b"srvr"), 200)
    arena.check_latency(strike)
    arena.check_memory(strike, kept_mb=48)
    for other in others:
        other.drop()


def test_cve_2017_5637_watch_lists_that_nobody_reads(arena):
    """With 50,000 watches, 20 unread responses each to `wchp` and `wchc` delay no one."""
    client = arena.client()
    client.create("/watched")  # a listing has no names below a missing znode
    for start in range(0, 50_000, 1000):
        client.ask_all(Op.ADD_WATCH, [string(f"/watched/{n:030}") + i32(0) for n in range(start, start + 1000)], window=1000)
    assert int(arena.server.mntr()["zk_watch_count"]) >= 50_000, "the watches were not set"
    arena.check_latency(ask_unread(arena, (b"wchp", b"wchc"), 20))
    client.drop()


def test_garbage_at_the_client_port(arena):
    """1,000 connections send HTTP, TLS, zeros, ones, lengths 0 and -1, or partial commands: all are closed, no delay."""
    garbage = [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(508),
        bytes(5000),
        b"\xff" * 5000,
        i32(0) * 1000,
        i32(-1),
        i32(MAX + 1) + bytes(100),
        b"ruok" * 1000,
        b"rupk\n",
        frame(b""),
        frame(bytes(44)) * 100,
    ]

    def strike():
        for _ in range(9):
            for said in garbage:
                with sockets(arena.server, 10) as some:
                    for one in some:
                        one.send(said)

    arena.check_memory(lambda: arena.check_latency(strike), 5)


# --- with TLS ------------------------------------------------------------------------------------------


@pytest.mark.full
def test_handshakes_at_once(arena):
    """500 TLS handshakes begin at once and are never finished: connected clients are served between them."""
    hello = client_hello()

    def strike():
        with sockets(arena.server, 500, arena.server.secure_port) as half:
            for one in half:
                one.send(hello)
            for one in half:
                one.sock.settimeout(20.0)
                with contextlib.suppress(OSError):
                    one.sock.recv(1)  # the server has computed its answer

    arena.check_latency(strike)
    arena.check_memory(strike, kept_mb=60)


def test_handshakes_in_pieces(arena):
    """300 handshakes arrive byte by byte, stop in the middle or turn into garbage: no delay for others."""
    hello = client_hello()

    def strike():
        with sockets(arena.server, 300, arena.server.secure_port) as slow:
            for number in range(0, 40):
                for one in slow:
                    one.send(hello[number : number + 1])
            for number, one in enumerate(slow):
                one.send(hello[40 : 40 + number] + b"\xff" * number)

    arena.check_latency(strike)


@pytest.mark.full
def test_broken_records_while_answers_wait(arena):
    """A TLS client requests 50 MB, reads nothing and sends corrupted records: only its connection is closed."""
    client = arena.client()
    assert client.create("/mega", bytes(1_000_000)).err == OK
    broken = [
        b"\x17\x03\x03\x00\x20" + bytes(32),
        b"\x17\x03\x03\xff\xff" + bytes(100),
        b"\x15\x03\x03\x00\x02\x02\x28",
        b"\xff" * 100,
        b"\x16\x03\x03\x00\x00" * 50,
    ]

    def strike():
        for record in broken * 3:
            plain = socket.create_connection((arena.server.host, arena.server.secure_port), timeout=20.0)
            with tls().wrap_socket(plain) as secure:
                secure.sendall(frame(connect_request(timeout=10_000)))
                secure.recv(100)
                secure.sendall(frame(request(1, Op.GET_DATA, path_watch("/mega", False))) * 50)
                with contextlib.suppress(OSError), socket.socket(fileno=socket.dup(secure.fileno())) as raw:
                    raw.sendall(record)

    arena.check_latency(strike)
    arena.check_memory(strike, 15)
