"""Clients that stay with one member through many faults, and report what each fault has cost them."""

import itertools
import threading
import time
from collections import deque, namedtuple

from tests.system.lib.client import CONNECTION_LOSS, OK, SESSION_EXPIRED, Client, Gone, Refused, read_stat
from tests.system.lib.frames import CLOSED, SILENT, Op, path_watch, set_data_body

IDLE, READER, WRITER = KINDS = ("idle client", "reader", "writer")
SESSION_MS = 30_000
RETRY_SECONDS = 0.05
LOOK_SECONDS = 0.2  # how soon an idle client notices the end

Answer = namedtuple("Answer", "sent received")


class User(threading.Thread):
    """Sends requests at a steady rate, without waiting for the responses. It has the timeouts of the Java client.
    A writer sets a znode of its own, so each response must have the next version."""

    def __init__(self, member, kind, timeout_ms, every):
        super().__init__(name=f"the {kind} of server {member.identity}", daemon=True)
        self.member, self.kind, self.timeout_ms = member, kind, timeout_ms
        self.every = timeout_ms / 3000 if kind == IDLE else every
        self.answers, self.losses, self.error, self.is_over = [], deque(), None, False
        self.client, self.is_connected = Client(member, timeout_ms=timeout_ms), True
        path = f"/user-{member.ensemble.sequence()}"
        assert kind != WRITER or self.client.create(path).err == OK
        self.request = {
            IDLE: (Op.PING, b""),
            READER: (Op.EXISTS, path_watch("/", False)),
            WRITER: (Op.SET_DATA, set_data_body(path, bytes(100), -1)),
        }[kind]
        self.start()

    def run(self):
        while not self.is_over:
            try:
                self.use_connection()
            except Gone as reason:
                self.losses.append(f"{self.name}: {reason}")
                self.reconnect()
            except Exception as error:  # the test's thread raises it
                self.error, self.is_over = error, True
        self.client.drop()

    def use_connection(self):
        sent, version = deque(), None
        due = heard = time.monotonic()
        while not self.is_over:
            if (now := time.monotonic()) >= due:
                self.client.push(*self.request)
                sent.append(now)
                due = now + self.every
            payload = self.client.socket.receive(min(due - now, LOOK_SECONDS))
            if payload == CLOSED or (payload == SILENT and now - heard > self.timeout_ms / 1000 * 2 / 3):
                raise Gone(payload)
            if payload != SILENT and (response := self.client.decode(payload)):
                version, heard = self.check(response, version), time.monotonic()
                self.answers.append(Answer(sent.popleft(), heard))

    def check(self, response, previous):
        """Returns the version that a write has created."""
        if response.err in (CONNECTION_LOSS, SESSION_EXPIRED):
            raise Gone(f"error {response.err}")
        assert response.err == OK, self.name
        version = read_stat(response.body)["version"] if self.kind == WRITER else None
        assert previous is None or version == previous + 1, f"a write of {self.name} is lost or doubled"
        return version

    def reconnect(self):
        self.client.drop()
        ticket, self.is_connected = self.client.ticket(), False
        while not self.is_over and not self.is_connected:
            try:
                self.client, self.is_connected = Client(self.member, connect_seconds=5.0, **ticket), True
            except Refused:
                ticket = {"timeout_ms": self.timeout_ms}
            except Gone:
                time.sleep(RETRY_SECONDS)

    def was_served(self, begin, end=float("inf")):
        """Whether a request was both sent and answered between these times."""
        if self.error:
            raise self.error
        recent = itertools.takewhile(lambda answer: answer.sent > begin, reversed(self.answers))
        return any(answer.received < end for answer in recent)


class Crowd:
    """Each kind of `User` on each of the members `ids`. With a `Host` of curator.py, also an idle and a writing LeaderLatch."""

    def __init__(self, ensemble, ids, kinds=KINDS, *, timeouts_ms=(SESSION_MS,), every=0.1, host=None):
        self.ensemble, self.latches = ensemble, {}
        self.users = [User(ensemble[identity], kind, ms, every) for identity in ids for kind in kinds for ms in timeouts_ms]
        for identity, is_busy in itertools.product(ids if host else (), (False, True)):
            name, path = f"the {'writing' if is_busy else 'idle'} latch of server {identity}", f"/latch-{ensemble.sequence()}"
            self.latches[name] = host.hold("latch", ensemble[identity].address, path, SESSION_MS, is_busy=is_busy)
        self.reported = dict.fromkeys(self.latches, 0)
        self.wait_served()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for user in self.users:
            user.is_over = True
        for user in self.users:
            user.join()

    def of_kind(self, kind):
        return [user for user in self.users if user.kind == kind]

    def wait_served(self):
        """Waits until all are connected, and all earlier reads and writes have their responses."""
        begin = time.monotonic()
        for user in self.users:
            self.ensemble.wait(f"{user.name} is served", lambda: user.was_served(0 if user.kind == IDLE else begin) and user.is_connected)
        for name, latch in self.latches.items():
            self.ensemble.wait(f"{name} leads", lambda: latch.believes() or latch.error)
            assert not latch.error, name

    def take_losses(self):
        """Lists the connections and latches that were lost since the last call."""
        self.wait_served()
        losses = [user.losses.popleft() for user in self.users for _ in range(len(user.losses))]
        for name, latch in self.latches.items():
            changes = latch.changes[self.reported[name] :]
            self.reported[name] += len(changes)
            losses += [f"{name}: let go" for _, believes in changes if not believes]
        return losses


def longest_pause(users, begin):
    """The longest time after `begin` in which none of these users got a response."""
    times = sorted(answer.received for user in users for answer in user.answers if answer.received > begin)
    return max(later - earlier for earlier, later in itertools.pairwise([begin, *times]))
