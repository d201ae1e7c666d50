"""Clients that write at a steady rate and never reconnect. They measure the pause that a change of the ensemble causes."""

import select
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

from tests.system.lib.client import OK, Client, read_stat
from tests.system.lib.frames import CLOSED, SILENT, Op, i32, set_data_body, string
from tests.system.lib.wait import WAIT_SECONDS_MAX

RECURSIVE = 1
LOAD_SECONDS = 0.15  # before and after a leader change
IN_FLIGHT_MAX = 5000

Round = namedtuple("Round", "closed pause writes seconds")


class Writer:
    """Sets a znode of its own, so each response must have the next version. Watches the znodes of all writers."""

    def __init__(self, member, top):
        self.client, self.path = Client(member), f"{top}/{member.identity}"
        self.sent = self.answered = self.pause = 0
        self.is_closed, self.answered_at = False, None
        self.client.create(top)
        assert self.client.create(self.path).err == OK

    def close(self):
        self.client.end()

    def fileno(self):
        return self.client.socket.sock.fileno()

    def send_until(self, total):
        count = min(total, self.answered + IN_FLIGHT_MAX) - self.sent
        body = set_data_body(self.path, bytes(100), -1)
        self.client.socket.send(b"".join(self.client.encode(Op.SET_DATA, body) for _ in range(count)))
        self.sent += count

    def receive(self):
        payload, now = self.client.socket.receive(0.001), time.monotonic()
        while payload not in (CLOSED, SILENT):
            if response := self.client.decode(payload):
                self.answered += 1
                assert response.err == OK and read_stat(response.body)["version"] == self.answered, "a write is lost or doubled"
                self.pause, self.answered_at = max(self.pause, now - (self.answered_at or now)), now
            payload = self.client.socket.receive(0)
        self.is_closed = payload == CLOSED


def write_during(writers, change, rate):
    """Writes at a steady rate while `change` runs, and waits for all responses. Returns the seconds of load."""
    began = time.monotonic()

    def run_until(is_done, sends=True):
        while not is_done():
            assert (passed := time.monotonic() - began) < 2 * WAIT_SECONDS_MAX, "writes get no response"
            connected = [writer for writer in writers if not writer.is_closed]
            for writer in connected if sends else ():
                writer.send_until(int(passed * rate / len(writers)))
            for writer in select.select(connected, [], [], 0.001)[0]:
                writer.receive()

    run_until(lambda: time.monotonic() > began + LOAD_SECONDS)
    with ThreadPoolExecutor(1) as pool:
        run_until((changed := pool.submit(change)).done)
    changed.result()
    end = time.monotonic() + LOAD_SECONDS
    run_until(lambda: time.monotonic() > end)
    run_until(lambda: all(writer.is_closed or writer.answered == writer.sent for writer in writers), sends=False)
    return end - began


def watch_state(member, states, stack):
    """Connects kazoo to one member, and records its later changes of state."""
    from kazoo.client import KazooClient

    client = KazooClient(member.address, timeout=40)
    client.start(WAIT_SECONDS_MAX)
    stack.callback(client.close)
    stack.callback(client.stop)
    # `start` may return before kazoo has announced the first connection.
    client.exists("/")
    client.add_listener(states.append)
    stack.callback(client.remove_listener, states.append)
    return client


def change_under_load(ensemble, hosts, change, rate=1000):
    """Like `under_load`, for an action after which a new epoch must begin."""
    _, epoch = ensemble.term()

    def change_and_wait():
        change()
        ensemble.wait("a new epoch", lambda: ensemble.term()[1] > epoch and all(ensemble[host].mode() for host in hosts))

    return under_load(ensemble, hosts, change_and_wait, rate)


def under_load(ensemble, hosts, action, rate=1000):
    """Calls `action` while clients of `hosts` write, and checks their writes and watch events."""
    top, states = f"/round-{ensemble.sequence()}", []
    with ExitStack() as stack:
        kazoos = [watch_state(ensemble[host], states, stack) for host in hosts]
        writers = [stack.enter_context(closing(Writer(ensemble[host], top))) for host in hosts]
        for writer in writers:
            assert writer.client.sync() == OK and writer.client.ask(Op.ADD_WATCH, string(top) + i32(RECURSIVE)).err == OK
        seconds = write_during(writers, action, rate)
        for kazoo in kazoos:
            kazoo.retry(kazoo.sync, top)
        versions = {writer.path: kazoos[0].exists(writer.path).version for writer in writers}
        for writer in writers:
            assert writer.answered <= versions[writer.path] <= writer.sent, "a write is lost or doubled"
            if not writer.is_closed:
                assert writer.client.sync() == OK
                assert Counter(event.path for event in writer.client.events) == versions, "one watch event per write"
    closed = sum(writer.is_closed for writer in writers) + states.count("SUSPENDED")
    return Round(closed, max(writer.pause for writer in writers), sum(writer.answered for writer in writers), seconds)
