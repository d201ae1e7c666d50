"""The raw client of all tests: a session on top of frames.py. It exposes every field of the responses.

    client = Client(server)                                    # or Client(host, port); a new session
    assert client.create("/a", b"x").err == OK and client.get("/a").data == b"x"
    zxid, err, body = client.ask(Op.SET_DATA, set_data_body("/a", b"x", -1))
    client.push(Op.SYNC, string("/a")); client.push(Op.GET_DATA, path_watch("/a", False)); client.take(); client.take()
    again = Client(other, **client.ticket())                   # the same session; raises Refused if it has expired

Every network failure raises Gone. The outcome of the requests in flight is then unknown.
"""

import socket
import struct
from collections import deque, namedtuple

from tests.system.lib.frames import (
    CLOSED,
    OPEN,
    SILENT,
    Op,
    Socket,
    connect_request,
    create_body,
    frame,
    path_version,
    path_watch,
    request,
    set_data_body,
    string,
)

OK, SYSTEM_ERROR, CONNECTION_LOSS, NO_NODE, NO_AUTH, BAD_VERSION, NODE_EXISTS = 0, -1, -4, -101, -102, -103, -110
SESSION_EXPIRED, SESSION_MOVED = -112, -118
EVENT_XID, PING_XID = -1, -2
SESSION_MS = 40_000  # long, because this client does not ping on its own
ANSWER_SECONDS_MAX = 40.0
WAKE_APACHE_SECONDS = 2.0
STAT = struct.Struct(">qqqqiiiqiiq")
STAT_NAMES = ("czxid", "mzxid", "ctime", "mtime", "version", "cversion", "aversion", "ephemeralOwner", "dataLength", "numChildren", "pzxid")

# After an error, the fields behind `err` are empty or None.
Response = namedtuple("Response", "zxid err body")
CreateResult = namedtuple("CreateResult", "err path")
SetResult = namedtuple("SetResult", "err stat")
GetResult = namedtuple("GetResult", "err data stat")
Event = namedtuple("Event", "type path")


class Gone(Exception):
    """The connection is closed, or the response timed out. After the handshake, the message is CLOSED or SILENT."""


class Refused(Exception):
    """The server reports that the session has expired."""


class Disorder(Exception):
    """A response arrived out of order."""


class Client:
    def __init__(
        self,
        server,
        port=None,
        *,
        timeout_ms=SESSION_MS,
        session=0,
        password=bytes(16),
        last_zxid=0,
        next_xid=1,
        connect_seconds=ANSWER_SECONDS_MAX,
        answer_seconds=ANSWER_SECONDS_MAX,
        tls=None,
        receive_buffer=None,
        source=None,
        read_only=False,
    ):
        """`server` is a `Server`, or a host with `port`. `tls` is an `ssl.SSLContext`, and selects the secure port. `source`
        is the client's own address."""
        self.answer_seconds = answer_seconds
        self.asked_ms = timeout_ms
        self.is_on_apache = getattr(server, "kind", None) == "apache"
        # Xids continue across reconnects, as in the Java client. An Apache follower matches a commit to a waiting
        # request by session and xid, even if the commit came from another connection.
        self.next_xid = next_xid
        self.events = []  # the watch events that `take` has passed
        self.waiting = deque()  # xids of the requests in flight
        self.last_zxid = last_zxid  # the newest zxid this session has seen
        port = port or (server.secure_port if tls else server.port)
        try:
            self.socket = Socket(getattr(server, "host", server), port, timeout=connect_seconds, source=source)
            if receive_buffer:
                self.socket.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
            if tls:
                self.socket.sock = tls.wrap_socket(self.socket.sock, server_hostname="localhost")
        except OSError as error:
            raise Gone(repr(error)) from None
        self.socket.send(
            frame(connect_request(last_zxid=last_zxid, timeout=timeout_ms, session=session, password=password, read_only=read_only))
        )
        answer = self.socket.receive(connect_seconds)
        if answer in (CLOSED, SILENT) or len(answer) < 36:
            self.socket.close()
            raise Gone(f"no session: {answer}")
        _, self.timeout_ms, self.session = struct.unpack_from(">iiq", answer)
        self.password = answer[20:36]
        if self.timeout_ms <= 0:
            self.socket.close()
            raise Refused(f"session 0x{session & (1 << 64) - 1:x} is refused")

    def __enter__(self):
        return self

    def __exit__(self, error, *_):
        self.drop() if error else self.end()

    def ticket(self):
        """Returns the arguments that resume this session on another connection."""
        return {
            "session": self.session,
            "password": self.password,
            "last_zxid": self.last_zxid,
            "timeout_ms": self.asked_ms,
            "next_xid": self.next_xid,
        }

    def encode(self, op, body=b"", xid=None):
        """Returns the frame of a request, which counts as in flight from now on. The caller sends it."""
        if op == Op.PING:
            xid = PING_XID
        elif xid is None:
            xid = self.next_xid
            self.next_xid += 1
        self.waiting.append(xid)
        return frame(request(xid, op, body))

    def send(self, data):
        if not self.socket.send(data):
            raise Gone(CLOSED)

    def push(self, op, body=b"", xid=None):
        """Sends a request without waiting."""
        self.send(self.encode(op, body, xid))

    def take(self, seconds_max=None):
        """Returns the next response."""
        while True:
            payload = self.receive(seconds_max or self.answer_seconds)
            if payload in (CLOSED, SILENT):
                raise Gone(payload)
            if response := self.decode(payload):
                return response

    def receive(self, seconds):
        """Debian's Apache 3.8.0 can leave a committed request unanswered until the next request arrives (ZOOKEEPER-4537).
        A real client's ping ends that wait, so this one pings once, too. Our servers get no such help."""
        if self.is_on_apache and self.waiting and PING_XID not in self.waiting and seconds > WAKE_APACHE_SECONDS:
            if (payload := self.socket.receive(WAKE_APACHE_SECONDS)) != SILENT:
                return payload
            self.ping()
            seconds -= WAKE_APACHE_SECONDS
        return self.socket.receive(seconds)

    def decode(self, payload):
        """Returns the response in a frame, or None for a watch event and for the response to `ping`."""
        xid, zxid, err = struct.unpack_from(">iqi", payload)
        if self.waiting and xid == self.waiting[0]:
            self.waiting.popleft()
            self.last_zxid = max(self.last_zxid, zxid)
            return Response(zxid, err, payload[16:])
        if xid == EVENT_XID:
            self.events.append(Event(struct.unpack_from(">i", payload, 16)[0], payload[28:].decode(errors="replace")))
        elif xid != PING_XID:
            raise Disorder(f"session {self.session:#x}: an answer to {xid}, these wait: {list(self.waiting)[:5]}")
        return None

    def ask(self, op, body=b"", xid=None):
        self.push(op, body, xid)
        return self.take()

    def ask_all(self, op, bodies, window=200):
        """Pipelines the requests, with a limit on the number in flight. Returns their responses in order."""
        answers = []
        for start in range(0, len(bodies), window):
            part = bodies[start : start + window]
            self.send(b"".join(self.encode(op, body) for body in part))
            answers += [self.take() for _ in part]
        return answers

    def ping(self):
        """Keeps the session alive, and ignores the outcome. `ask(Op.PING)` waits for the response."""
        self.socket.send(frame(request(PING_XID, Op.PING)))

    # Common requests. They return the error instead of raising it, because the tests check it.

    def create(self, path, data=b"", flags=0, acls=None):
        _, err, body = self.ask(Op.CREATE, create_body(path, data, acls or OPEN, flags))
        return CreateResult(err, body[4:].decode() if err == OK else None)

    def set(self, path, data, version=-1):
        _, err, body = self.ask(Op.SET_DATA, set_data_body(path, data, version))
        return SetResult(err, read_stat(body) if err == OK else None)

    def get(self, path):
        _, err, body = self.ask(Op.GET_DATA, path_watch(path, False))
        return GetResult(err, *read_data(body)) if err == OK else GetResult(err, None, None)

    def delete(self, path, version=-1):
        """The error."""
        return self.ask(Op.DELETE, path_version(path, version)).err

    def exists(self, path):
        """The stat, or None."""
        _, err, body = self.ask(Op.EXISTS, path_watch(path, False))
        return read_stat(body) if err == OK else None

    def children(self, path):
        _, err, body = self.ask(Op.GET_CHILDREN, path_watch(path, False))
        if err != OK:
            raise Gone(f"the children of {path}: error {err}")
        return read_strings(body)[0]

    def sync(self, path="/"):
        """The error."""
        return self.ask(Op.SYNC, string(path)).err

    def end(self):
        """Closes the session. Returns True if the server has confirmed it."""
        try:
            self.ask(Op.CLOSE_SESSION)
            return True
        except Gone:
            return False
        finally:
            self.socket.close()

    def drop(self):
        """Closes the connection; the session lives on until it expires."""
        self.socket.close()


def read_stat(body, at=0):
    return dict(zip(STAT_NAMES, STAT.unpack_from(body, at)))


def read_data(body):
    """Decodes a getData response to (data, stat)."""
    length = struct.unpack_from(">i", body)[0]
    return None if length < 0 else body[4 : 4 + length], read_stat(body, 4 + max(length, 0))


def read_strings(body, at=0):
    """Decodes a vector of strings. Returns (strings, end offset)."""
    count = struct.unpack_from(">i", body, at)[0]
    at += 4
    words = []
    for _ in range(count):
        length = struct.unpack_from(">i", body, at)[0]
        words.append(body[at + 4 : at + 4 + length].decode())
        at += 4 + length
    return words, at
