"""One interface for two real clients: kazoo, and Apache's Java client with Curator. An object is one session. The library
reconnects as usual, but repeats no request, and never goes on in another session."""

import socket
import subprocess
from collections import deque
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from tests.system.lib import curator
from tests.system.lib.client import BAD_VERSION, CONNECTION_LOSS, NO_NODE, NODE_EXISTS, OK, SESSION_EXPIRED, SESSION_MOVED, SYSTEM_ERROR
from tests.system.lib.holders import PROMPT
from tests.system.lib.servers import spawn_child

TIMEOUT_MS = 10_000
LOCK_SECONDS = 20
EPHEMERAL, SEQUENTIAL = 1, 2


class Rejected(Exception):
    """The request had no effect. The argument is the error code."""


class Unknown(Exception):
    """The request may have taken effect."""


class Over(Exception):
    """The same, and the session cannot be used any more."""


def failure(code):
    # A leader with a full disk answers SYSTEM_ERROR.
    known = {
        **dict.fromkeys((BAD_VERSION, NO_NODE, NODE_EXISTS), Rejected),
        SESSION_EXPIRED: Over,
        **dict.fromkeys((CONNECTION_LOSS, SESSION_MOVED, SYSTEM_ERROR), Unknown),
    }
    return known[code](code) if code in known else AssertionError(f"no fault explains the error {code}")


class Znode(NamedTuple):
    version: int
    mzxid: int
    owner: int
    value: bytes = None


class KazooSession:
    EVENTS = {
        "CREATED": "NodeCreated",
        "CHANGED": "NodeDataChanged",
        "DELETED": "NodeDeleted",
        "CHILD": "NodeChildrenChanged",
        "NONE": "Dropped",
    }  # kazoo forgets its watches with the connection

    def __init__(self, stage):
        from kazoo.client import KazooClient

        self.client = KazooClient(
            stage.hosts(), TIMEOUT_MS / 1000, connection_retry=PROMPT | {"max_delay": 0.5, "backoff": 2}, **stage.kazoo_tls()
        )
        # Watchers run in the connection's thread, so that an event is noted before a later response returns.
        self.client.handler.dispatch_callback = lambda callback: callback.func(*callback.args)
        # kazoo has no public way to stop from a listener, and would open another session.
        self.client.add_listener(lambda state: self.client._stopped.set() if state == "LOST" else None)
        self.heard, self.held = deque(), None
        self.client.start_async().wait(TIMEOUT_MS / 1000)
        self.id = (self.client.client_id or [0])[0]

    @property
    def zxid(self):
        return self.client.last_zxid

    @contextmanager
    def _errors(self):
        from kazoo.exceptions import ConnectionClosedError, LockTimeout, ZookeeperError

        try:
            yield
        except (ConnectionClosedError, LockTimeout) as error:
            raise Over(repr(error)) from None
        except ZookeeperError as error:
            raise failure(error.code) from None

    def _hear(self, event):
        self.heard.append((self.EVENTS[event.type], event.path or ""))

    def create(self, path, value, flags=0):
        with self._errors():
            return self.client.create(path, value, ephemeral=bool(flags & EPHEMERAL), sequence=bool(flags & SEQUENTIAL))

    def delete(self, path):
        with self._errors():
            self.client.delete(path)

    def set(self, path, value, version=-1):
        with self._errors():
            stat = self.client.set(path, value, version)
        return Znode(stat.version, stat.mzxid, stat.ephemeralOwner)

    def get(self, path, watch=False):
        with self._errors():
            value, stat = self.client.get(path, self._hear if watch else None)
        return Znode(stat.version, stat.mzxid, stat.ephemeralOwner, value)

    def children(self, path, watch=False):
        with self._errors():
            return self.client.get_children(path, self._hear if watch else None)

    def sync(self):
        with self._errors():
            self.client.sync("/")

    def multi(self, operations):
        """Each operation is (kind, path, value, version)."""
        from kazoo.exceptions import RolledBackError

        multi = self.client.transaction()
        for kind, path, value, version in operations:
            {
                "create": lambda: multi.create(path, value),
                "set": lambda: multi.set_data(path, value, version),
                "delete": lambda: multi.delete(path, version),
            }[kind]()
        with self._errors():
            for result in multi.commit():
                if isinstance(result, Exception) and not isinstance(result, RolledBackError):
                    raise result

    def events(self):
        """Takes the events as (kind, path). They include all that arrived before the response to the last read."""
        return [self.heard.popleft() for _ in range(len(self.heard))]

    def lock(self, path):
        """Returns the name of the lock's znode, or None after a timeout."""
        self.held = self.client.Lock(path)
        with self._errors():
            return self.held.node if self.held.acquire(timeout=LOCK_SECONDS) else None

    def unlock(self):
        from kazoo.retry import RetryFailedError

        try:
            with self._errors():
                self.held.release()
        except RetryFailedError:
            raise Unknown(CONNECTION_LOSS) from None

    def close(self, abandon=False):
        """An abandoned session is left to expire."""
        from kazoo.protocol.connection import _SESSION_EXPIRED

        if abandon and self.client.connected:
            # As in kazoo's own tests, the client drops its connection, and believes that the session has expired.
            self.client._call(_SESSION_EXPIRED, self.client.handler.async_result())
            self.client._stopped.wait(TIMEOUT_MS / 1000)
        self.client.stop()
        # `stop` does nothing if the listener has stopped the client.
        self.client._safe_close()
        self.client.close()


def start_java(stage, stack, log):
    """Starts Sessions.java, and returns its port."""
    command = curator.compiled(Path(__file__).with_name("Sessions.java"), stage.folder, *stage.java_client())
    process = stack.enter_context(spawn_child(command, stdout=subprocess.PIPE, stderr=log))
    stack.callback(process.kill)
    return int(process.stdout.readline())


class JavaSession:
    """See `KazooSession`."""

    def __init__(self, stage, port):
        with socket.create_connection(("127.0.0.1", port)) as connection:
            self.pipe = connection.makefile("rw")
        self.zxid = 0
        self.id = int(self._ask("open", stage.hosts(), TIMEOUT_MS)[0])

    def _ask(self, *words):
        self.pipe.write(" ".join(word.decode() if isinstance(word, bytes) else str(word) for word in words) + "\n")
        self.pipe.flush()
        response = self.pipe.readline().split()
        assert response, f"the Java client has failed in {words}, see java.log"
        code, self.zxid = int(response[0]), int(response[1])
        if code != OK:
            raise failure(code)
        return response[2:]

    def create(self, path, value, flags=0):
        return self._ask("create", path, value, flags)[0]

    def delete(self, path):
        self._ask("delete", path)

    def set(self, path, value, version=-1):
        return Znode(*map(int, self._ask("set", path, value, version)))

    def get(self, path, watch=False):
        words = self._ask("get", path, watch)
        return Znode(*map(int, words[:3]), "".join(words[3:]).encode())

    def children(self, path, watch=False):
        return self._ask("children", path, watch)

    def sync(self):
        self._ask("sync")

    def multi(self, operations):
        self._ask("multi", *(word for operation in operations for word in operation))

    def watch_subtree(self, path):
        """Adds a persistent recursive watch, which kazoo lacks."""
        self._ask("watch", path)

    def events(self):
        return [tuple(word.split(":")) for word in self._ask("events")]

    def lock(self, path):
        return next(iter(self._ask("lock", path, LOCK_SECONDS)), None)

    def unlock(self):
        self._ask("unlock")

    def close(self, abandon=False):
        with self.pipe:
            self._ask("abandon" if abandon else "close")
