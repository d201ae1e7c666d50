"""Clients that send garbage, flood the server or disappear must affect only their own connections."""

import os
import random
import re
import struct

import pytest

from tests.system.faults.helpers import SEED, Bystander, limit, open_files
from tests.system.lib.client import OK, SESSION_MS, Client, Gone
from tests.system.lib.frames import (
    CLOSED,
    OPEN,
    SILENT,
    Op,
    Socket,
    acl,
    auth_body,
    connect_request,
    create_body,
    create_ttl_body,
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
from tests.system.lib.wait import wait_for

MAX = 100_000  # jute.maxbuffer of these servers
FUZZ_FRAMES = int(os.environ.get("ZOO_FAULTS_FRAMES", "30000"))
CONFIG = {"jute.maxbuffer": MAX, "tickTime": 500, "maxClientCnxns": 0, "zoo.shards": 2}


def ends_or_answers(socket, seconds_max=20.0):
    """Returns True if the server responded, and False if it closed the connection. Both are acceptable."""
    payload = socket.receive(seconds_max)
    assert payload is not SILENT, "neither a response nor a close"
    return payload is not CLOSED


FIRST_BYTES = {
    "length -1": i32(-1),
    "the smallest length": i32(-(1 << 31)),
    "the largest length": i32((1 << 31) - 1),
    "one byte too long": i32(MAX + 1) + bytes(64),
    "an empty frame": i32(0),
    "a frame of one byte": frame(b"\0"),
    "zeros": bytes(4096),
    "ones": b"\xff" * 4096,
    "HTTP": b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "TLS": bytes.fromhex("16030100a5010000a10303") + bytes(160),
    "an unknown four-letter command": b"zzzz\n",
    "half a handshake, then requests": frame(connect_request()[:20]) + frame(request(1, Op.PING)),
    "a password of absurd length": frame(i32(0) + i64(0) + i32(1000) + i64(0) + i32(1 << 30)),
    "a password of negative length": frame(i32(0) + i64(0) + i32(1000) + i64(0) + i32(-77)),
    "an unknown session": frame(connect_request(session=0x7777, password=bytes(16))),
    "a session and no password": frame(connect_request(session=0x7777, password=None)),
    "a client from the future": frame(connect_request(last_zxid=(1 << 62))),
}


@pytest.mark.system
def test_bad_first_bytes(start_server):
    """An invalid handshake closes its connection, and an incomplete one times out."""
    server = start_server(CONFIG | {"zookeeper.nio.sessionlessCnxnTimeout": 1000})
    bystander = Bystander(server)
    for name, data in FIRST_BYTES.items():
        socket = Socket(server.host, server.port)
        socket.send(data)
        answered = ends_or_answers(socket)
        while answered:  # the server sends a rejection, then closes the connection
            answered = ends_or_answers(socket)
        socket.close()
        assert server.alive(), f"{name} crashed the server"
    # Incomplete handshakes, with and without a close by the client, and silent connections.
    whole = frame(connect_request())
    waiting = [Socket(server.host, server.port) for _ in range(60)]
    for number, socket in enumerate(waiting):
        socket.send(whole[: number % len(whole)])
    for socket in waiting[::3]:
        socket.close(reset=True)
    for socket in waiting[1::3]:
        socket.shutdown_write()
    wait_for("only the bystander is left", lambda: server.connections() == 1)
    for socket in waiting:
        socket.close()
    for timeout in (-1, 0, -(1 << 31), (1 << 31) - 1):
        with Client(server, timeout_ms=timeout) as client:
            assert 1000 <= client.timeout_ms <= 10_000, timeout
    bystander.done()
    server.check_healthy()


BAD_PATHS = ["", "a", "/a/", "//", "/a//b", "/a/./b", "/a/../b", "/..", "/a\0b", "/a\x01", "/a\x7f", "/\ud800", "/a\uf8ff"]
BAD_STRINGS = [i32(-5), i32(1 << 30), i32(7) + b"/abc", i32((1 << 31) - 1) + b"/a", b"\0\0"]
UNKNOWN_OPS = [10, 23, 99, 108, 999, (1 << 31) - 1, -(1 << 31), -2, -10, -1, Op.DELETE_CONTAINER, Op.CHECK, Op.NOTIFICATION]


def bodies():
    """A valid body for each operation."""
    create = create_body("/f", b"data", OPEN, 0)
    return {
        Op.CREATE: create,
        Op.CREATE2: create,
        Op.CREATE_CONTAINER: create_body("/fc", b"", OPEN, 4),
        Op.CREATE_TTL: create_ttl_body("/ft", b"", OPEN, 5, 1000),
        Op.DELETE: path_version("/f", -1),
        Op.EXISTS: path_watch("/f", True),
        Op.GET_DATA: path_watch("/f", True),
        Op.SET_DATA: set_data_body("/f", b"x", -1),
        Op.GET_ACL: string("/f"),
        Op.SET_ACL: set_acl_body("/f", OPEN, -1),
        Op.GET_CHILDREN: path_watch("/", True),
        Op.GET_CHILDREN2: path_watch("/", True),
        Op.SYNC: string("/f"),
        Op.CHECK_WATCHES: string("/f") + i32(3),
        Op.REMOVE_WATCHES: string("/f") + i32(3),
        Op.ADD_WATCH: string("/f") + i32(1),
        Op.GET_EPHEMERALS: string("/"),
        Op.GET_ALL_CHILDREN_NUMBER: string("/"),
        Op.WHO_AM_I: b"",
        Op.AUTH: auth_body("digest", b"u:p"),
        Op.SET_WATCHES: set_watches_body(0, ["/f"], ["/g"], ["/"]),
        Op.SET_WATCHES2: set_watches_body(0, ["/f"], ["/g"], ["/"], ["/p"], ["/r"]),
        Op.MULTI: multi_body(
            [
                (Op.CREATE, create),
                (Op.SET_DATA, set_data_body("/f", b"y", -1)),
                (Op.DELETE, path_version("/f", -1)),
                (Op.CHECK, path_version("/f", 0)),
            ]
        ),
        Op.MULTI_READ: multi_body([(Op.GET_DATA, path_watch("/f", False)), (Op.GET_CHILDREN, path_watch("/", False))]),
        Op.RECONFIG: string("a") + string(None) + string(None) + i64(-1),
        Op.SASL: i32(2) + b"ab",
    }


class Talker:
    """A client that sends arbitrary requests, and reconnects when the server closes its connection."""

    def __init__(self, server):
        self.server, self.client, self.ends = server, None, 0

    def say(self, op, body):
        """Returns the response's error code, or None if the server closed the connection."""
        if self.client is None:
            self.client = Client(self.server)
        try:
            return self.client.ask(op, body).err
        except Gone as gone:
            assert str(gone) != SILENT, f"operation {op} with {body[:80]!r} got neither a response nor a close"
            self.client.drop()
            self.client = None
            self.ends += 1
            return None


@pytest.mark.system
def test_bad_requests(start_server):
    """Unknown operations, malformed records, invalid paths and lengths: an error, or that connection is closed."""
    server = start_server(CONFIG)
    bystander = Bystander(server)
    talker = Talker(server)
    for op in UNKNOWN_OPS:
        err = talker.say(op, string("/f") + bytes(8))
        assert err != OK, f"operation {op} succeeded"
    for path in BAD_PATHS:
        data = path.encode("utf-8", "surrogatepass")
        err = talker.say(Op.CREATE, create_body(data, b"", OPEN, 0))
        assert err != OK, f"a znode was made at {path!r}"
        talker.say(Op.EXISTS, path_watch(data, False))
    for bad in (b"/\xff\xfe", b"/\xc3", b"/\xed\xa0\x80", b"/\xf8\x88\x80\x80\x80"):
        for op, body in ((Op.CREATE, create_body(bad, b"", OPEN, 0)), (Op.GET_DATA, path_watch(bad, True))):
            talker.say(op, body)
    for bad in BAD_STRINGS:
        for op in bodies():
            talker.say(op, bad)
    for count in (-2, 1 << 30, (1 << 31) - 1):
        talker.say(Op.CREATE, string("/v") + i32(0) + i32(count) + acl(OPEN[0]))
        talker.say(Op.SET_WATCHES, i64(0) + i32(count))
    talker.say(Op.CREATE, create_body("/null", b"", None, 0))
    talker.say(Op.CREATE, string("/null") + i32(-1) + vector([], acl) + i32(1 << 20))
    for op, body in bodies().items():
        for cut in range(len(body)):
            talker.say(op, body[:cut])
    deep = "/d" * 20_000
    talker.say(Op.CREATE, create_body(deep, b"", OPEN, 0))
    talker.say(Op.GET_CHILDREN, path_watch(deep, True))
    many = [(Op.CREATE, create_body(f"/many{n}", b"", OPEN, 0)) for n in range(1500)]
    assert talker.say(Op.MULTI, multi_body(many)) == 0
    talker.say(Op.MULTI, multi_body(many, end=False))
    talker.say(Op.MULTI, bytes(MAX - 100))
    bystander.done()
    server.check_healthy()
    assert talker.ends > 0


def test_requests_behind_the_last(start_server):
    """Reads and writes that are pipelined after a closeSession or an unknown operation do no harm."""
    server = start_server(CONFIG)
    bystander = Bystander(server)
    read = (Op.EXISTS, path_watch("/", True))
    write = (Op.SET_DATA, set_data_body("/bystander-no", b"", -1))
    lasts = [(Op.CLOSE_SESSION, b""), (999, b""), (Op.AUTH, auth_body("nobody", b"x")), (Op.CREATE_SESSION, b"")]
    for last in lasts:
        for before in ([], [write], [read], [write, read], [read, write]):
            for behind in ([read], [write], [read, write], [write, read, write], [last, read, write], [read, last, write]):
                client = Client(server)
                client.socket.send(b"".join(client.encode(op, body) for op, body in before + [last] + behind))
                while ends_or_answers(client.socket):
                    pass
                client.drop()
                assert server.alive(), f"{before}, {last}, {behind} crashed the server"
    bystander.done()
    server.check_healthy()


def test_oversized_requests(start_server):
    """A request larger than jute.maxbuffer closes only its connection. Its session and all others survive."""
    server = start_server(CONFIG)
    bystander = Bystander(server)
    client = Client(server)
    assert client.create("/fits", bytes(MAX - 200)).err == OK
    with pytest.raises(Gone, match=CLOSED):
        client.create("/too-long", bytes(MAX + 1))
    client.drop()
    again = Client(server, **client.ticket())
    assert not again.exists("/too-long") and again.exists("/fits")
    for length in (MAX + 1, 1 << 30, (1 << 31) - 1, -1, -MAX, -(1 << 31)):
        assert again.socket.send(i32(length) + bytes(32))
        assert not ends_or_answers(again.socket), f"a frame of length {length} was answered"
        again.drop()
        again = Client(server, **client.ticket())
    before = server.memory()
    waiting = []
    for _ in range(100):
        socket = Client(server).socket
        socket.send(i32(MAX) + bytes(1000))  # announces a large frame, sends only its start
        waiting.append(socket)
    bystander.progress()
    grown = server.memory() - before
    assert grown < 8, f"100 announced frames of {MAX} bytes cost {grown:.0f} MB"
    for socket in waiting:
        socket.close(reset=True)
    bystander.done()
    server.check_healthy()


@pytest.mark.full
@pytest.mark.fallback
def test_mutated_requests(start_server):
    """Thousands of seeded mutations of valid requests, with bytes changed, removed, duplicated or added."""
    chance = random.Random(SEED)
    valid = list(bodies().items())
    server = start_server(CONFIG)
    bystander = Bystander(server)
    client, answers, ends = None, 0, 0
    sent = 0
    while sent < FUZZ_FRAMES:
        if client is None:
            client = Client(server)
        batch = []
        for _ in range(20):
            op, body = chance.choice(valid)
            payload = bytearray(i32(sent + 1) + i32(op) + body)
            for _ in range(chance.choice((1, 1, 2, 5))):
                # Usually keep the opcode, so that the server decodes the record.
                at = chance.randrange(min(8, len(payload)) if chance.random() < 0.95 else 0, len(payload) + 1)
                kind = chance.randrange(5)
                if kind == 0 and at < len(payload):
                    payload[at] ^= 1 << chance.randrange(8)
                elif kind == 1 and at < len(payload):
                    payload[at] = chance.choice((0, 0x7F, 0x80, 0xFF))
                elif kind == 2:
                    del payload[at:]
                elif kind == 3:
                    payload[at:at] = payload[at : at + chance.randrange(1, 20)]
                else:
                    payload[at : at + 4] = struct.pack(">i", chance.choice((-1, -2, 0, 1 << 16, 1 << 30, (1 << 31) - 1)))
            batch.append(frame(bytes(payload)))
            sent += 1
        # The response to this last request shows that the server has processed all earlier ones.
        batch.append(frame(request(999_999_999, Op.EXISTS, path_watch("/", False))))
        client.socket.send(b"".join(batch))
        answered = set()
        while True:
            payload = client.socket.receive(20.0)
            if payload is SILENT:
                lost = [part.hex() for part in batch if part[4:8] not in answered]
                raise AssertionError(f"neither a response nor a close; not answered: {lost}")
            if payload is CLOSED:
                client.drop()
                client, ends = None, ends + 1
                break
            answers += 1
            answered.add(payload[:4])
            if struct.unpack_from(">i", payload)[0] == 999_999_999:
                break
    if client:
        client.end()
    bystander.done()
    server.check_healthy()
    server.kill()
    server.start()  # all accepted writes must be recoverable
    server.check_healthy()
    print(f"{sent} mutated requests (seed {SEED}): {answers} answers, {ends} connections closed")


def wait_for_free_slots(server, connections):
    """Waits until only this many clients are connected. While the server is full, it refuses `mntr` too."""
    wait_for("the slots are free again", lambda: server.mntr().get("zk_num_alive_connections") == str(connections + 1))


def sessions_of_flood(server, count):
    """Tries to open this many sessions at once. Returns those that the server accepted."""
    sockets = [Socket(server.host, server.port) for _ in range(count)]
    for socket in sockets:
        socket.send(frame(connect_request(timeout=SESSION_MS)))
    inside = []
    for socket in sockets:
        if socket.receive(20.0) in (CLOSED, SILENT):
            socket.close()
        else:
            inside.append(socket)
    return inside


@pytest.mark.parametrize("key", ["maxClientCnxns", "maxCnxns"])
def test_floods_of_connections(start_server, key):
    """Connections beyond maxClientCnxns and maxCnxns are closed at once. Existing clients are unaffected."""
    server = start_server({"maxClientCnxns": 0} | {key: 20})
    bystander = Bystander(server)
    for _ in range(3):
        inside = sessions_of_flood(server, 300)
        assert 17 <= len(inside) <= 19, f"{key}=20: {len(inside)} were accepted in addition to the existing one"
        bystander.progress()
        for socket in inside:
            socket.close(reset=True)
        wait_for_free_slots(server, 1)
    bystander.done()
    server.check_healthy()


@pytest.mark.system
def test_no_files_left(start_server):
    """Near the open file limit, new clients are rejected until others leave, so that the log keeps working."""
    config = {"maxClientCnxns": 0, "snapCount": 100, "preAllocSize": 64}
    server = start_server(config, launch=limit("NOFILE", 200))
    bystander = Bystander(server)
    writer = Client(server)
    assert writer.create("/w").err == OK

    def files():
        """Returns the newest log and snapshot files. Others, such as log.new, would sort after all later ones."""
        names = [name for name in os.listdir(f"{server.data_folder}/zoo-1") if re.fullmatch(r"\w+\.[0-9a-f]{16}", name)]
        return [max((name for name in names if name.startswith(kind)), default="") for kind in ("log.", "snapshot.")]

    inside = sessions_of_flood(server, 300)
    assert 75 <= len(inside) <= 150, f"{len(inside)} were accepted with a limit of 200 open files"
    before = files()
    wait_for(
        "the log and the snapshots advance",
        lambda: writer.set("/w", os.urandom(500_000)).err == OK and all(now > then for now, then in zip(files(), before)),
        every=0,
    )
    said = server.log()
    assert said.count("too many open files") == 1 and "limit=200" in said and "ulimit -n" in said
    for socket in inside:
        socket.close(reset=True)
    wait_for_free_slots(server, 2)
    assert len(sessions_of_flood(server, 50)) == 50
    writer.end()
    bystander.done()
    server.check_healthy()


def sockets(server):
    """Returns the number of the server's open sockets. Other files are not counted, because the log may add some."""
    return sum(file.startswith("socket:") for file in open_files(server))


@pytest.mark.system
def test_vanishing_clients(start_server):
    """Clients disappear in the middle of requests and frames. Their ephemerals expire with their sessions."""
    chance = random.Random(SEED)
    server = start_server(CONFIG)
    bystander = Bystander(server)
    before = sockets(server)
    with Client(server) as client:
        assert client.create("/e").err == OK
    for number in range(300):
        client = Client(server, timeout_ms=3000)
        client.push(Op.CREATE, create_body(f"/e/{number}", b"", OPEN, 1))
        if number % 3 == 0:
            client.take()
        for _ in range(chance.randrange(20)):
            client.push(Op.SET_DATA, set_data_body(f"/e/{number}", bytes(1000), -1))
            client.push(Op.GET_DATA, path_watch(f"/e/{number}", True))
        whole = client.encode(Op.SET_DATA, set_data_body("/e", bytes(500), -1))
        client.socket.send(whole[: chance.randrange(len(whole))])
        client.socket.close(reset=True)
    wait_for("their connections are gone", lambda: server.connections() == 1)
    wait_for("their sockets are closed", lambda: sockets(server) <= before)
    with Client(server) as client:
        wait_for("their ephemerals are gone", lambda: not client.children("/e"))
    bystander.done()
    server.check_healthy()
