"""A client that adds as little time as Python allows: its requests are encoded in advance, and it decodes no response."""

import itertools
import struct
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from tests.system.lib.client import EVENT_XID, OK, Client
from tests.system.lib.frames import OPEN, Op, create_body, frame, multi_body, path_version, request
from tests.system.lib.servers import Server

SESSION_MS = 3_600_000
HEAD = struct.Struct(">iiqi")
FAILED_MULTI = struct.pack(">i", Op.ERROR)
MULTI_OPS = 1000
DATA = bytes(100)

Request = tuple[int, bytes]
Acl = tuple[int, str, str]

_buffer = memoryview(bytearray(64 << 20))


class Batch(NamedTuple):
    """Requests that are sent together, and the error that each must get."""

    frames: bytes
    ops: Sequence[int]
    err: int


def batch(*requests: Request, err: int = OK) -> Batch:
    frames = b"".join(frame(request(xid, op, body)) for xid, (op, body) in enumerate(requests, 1))
    return Batch(frames, [op for op, _ in requests], err)


def multis(requests: Iterable[Request], op: int = Op.MULTI) -> list[Request]:
    rest = iter(requests)
    return [(op, multi_body(part)) for part in iter(lambda: list(itertools.islice(rest, MULTI_OPS)), [])]


def create(path: str, flags: int = 0, acls: list[Acl] = OPEN, data: bytes = DATA) -> Request:
    return Op.CREATE, create_body(path, data, acls, flags)


def delete(path: str) -> Request:
    return Op.DELETE, path_version(path, -1)


class Wire:
    """One session. `options` are those of `Client`."""

    def __init__(self, server: Server, **options: Any) -> None:
        self.client = Client(server, timeout_ms=SESSION_MS, **options)
        self.socket = self.client.socket.sock
        self.socket.settimeout(120)

    def ask(self, requests: Batch) -> None:
        """Sends the requests, and waits for all responses. Skips watch events."""
        self.socket.sendall(requests.frames)
        start = end = 0
        for op in requests.ops:
            xid = EVENT_XID
            while xid == EVENT_XID:
                if start == end:
                    start = end = 0
                end = self._receive(end, start + HEAD.size)
                length, xid, _, err = HEAD.unpack_from(_buffer, start)
                body, start = start + HEAD.size, start + 4 + length
                end = self._receive(end, start)
            if err != requests.err or op == Op.MULTI and _buffer[body : body + 4] == FAILED_MULTI:
                raise RuntimeError(f"operation {op} has failed with {err or 'an error of one of its parts'}")

    def _receive(self, end: int, wanted: int) -> int:
        while end < wanted:
            if not (length := self.socket.recv_into(_buffer[end:])):
                raise ConnectionError("the server has closed the connection")
            end += length
        return end

    def write(self, requests: Iterable[Request]) -> None:
        """Applies any number of writes."""
        for multi in multis(requests):
            self.ask(batch(multi))

    def close(self) -> None:
        self.ask(batch((Op.CLOSE_SESSION, b"")))
        self.client.drop()
