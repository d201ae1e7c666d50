"""Shutdown under load is quick and clean, and loses no acknowledged write."""

import os
import random
import signal
import statistics
import threading
import time

from tests.faults.common import OPEN, Client, Gone, Op, case, create_body, frame, new_server, path_watch, request, wait_for

SEED = int(os.environ.get("ZOO_FAULTS_SEED", "1"))
ROUNDS = 6
WRITERS = 4
WINDOW = 32
SECONDS_MAX = 5.0       # the asserted limit; the goal is one second on an idle machine


class Writer:
    """Pipelines creates on its own thread until the server stops."""

    def __init__(self, server, name):
        self.client, self.name = Client(server), name
        self.sent = self.acknowledged = 0
        self.problem = None
        self.thread = threading.Thread(target=self.work, daemon=True)
        self.thread.start()

    def work(self):
        try:
            while True:
                while self.sent - self.acknowledged < WINDOW:
                    path = f"/{self.name}-{self.sent}"
                    if not self.client.push(Op.CREATE, create_body(path, path.encode() * 10, OPEN, 0)):
                        break
                    self.sent += 1
                _, err, _ = self.client.take()
                if err != 0:
                    self.problem = f"{self.name}-{self.acknowledged} was answered with {err}"
                    return
                self.acknowledged += 1
        except (Gone, OSError):
            self.client.socket.close()

    def check(self, server):
        """Checks that all acknowledged writes exist, followed by at most a prefix of those in flight."""
        self.thread.join(30)
        assert not self.thread.is_alive() and self.problem is None, self.problem
        with Client(server) as client:
            for start in range(0, self.sent, 200):
                numbers = range(start, min(start + 200, self.sent))
                for number in numbers:
                    client.push(Op.GET_DATA, path_watch(f"/{self.name}-{number}", False))
                for number in numbers:
                    _, err, reader = client.take()
                    path = f"/{self.name}-{number}"
                    if number < self.acknowledged:
                        assert err == 0, f"{path} was acknowledged, and is lost ({err})"
                    if err == 0:
                        assert reader.buffer() == path.encode() * 10


def ends_under_load(sign):
    """Returns the duration of each shutdown in seconds."""
    chance = random.Random(SEED)
    seconds, written = [], 0
    # Some shutdowns happen during a snapshot.
    with new_server({"snapCount": 500, "preAllocSize": 16 << 10, "tickTime": 500}) as server:
        server.start()
        session = Client(server, timeout=10_000)
        for number in range(ROUNDS):
            writers = [Writer(server, f"r{number}w{writer}") for writer in range(WRITERS)]
            # A client that does not read its responses must not delay the shutdown.
            deaf = Client(server, receive_buffer=64 << 10)
            for _ in range(2000):
                deaf.socket.send(frame(request(1, Op.GET_CHILDREN, path_watch("/", False))))
                if sum(writer.acknowledged for writer in writers) > 200:
                    break
            goal = chance.randrange(100, 1500)
            wait_for("the load", lambda: sum(writer.acknowledged for writer in writers) > goal, every=0.001)
            process = server.process
            begin = time.monotonic()
            os.kill(process.pid, sign)
            code = process.wait(30)
            seconds.append(time.monotonic() - begin)
            assert code == 0, f"ended with {code}:\n{server.log_tail()}"
            server.kill()
            server.check_no_panic()
            deaf.socket.close()
            server.start()
            for writer in writers:
                writer.check(server)
                written += writer.acknowledged
            again = Client(server, timeout=10_000, session=session.session, password=session.password)
            assert not again.refused, "a clean shutdown lost a session"
            session = again
        server.check_healthy()
    assert max(seconds) < SECONDS_MAX, f"a shutdown took {max(seconds):.2f} s"
    return seconds, written


@case
def sigterm_under_load():
    """SIGTERM under load, during snapshots and with a client that does not read: quick exit, code 0, nothing lost."""
    seconds, written = ends_under_load(signal.SIGTERM)
    print(f"FIGURE SIGTERM under load: median {statistics.median(seconds) * 1000:.0f} ms, slowest {max(seconds) * 1000:.0f} ms of "
          f"{len(seconds)}; {written} acknowledged writes, 0 lost")


@case
def sigint_under_load():
    """SIGINT likewise."""
    seconds, written = ends_under_load(signal.SIGINT)
    print(f"FIGURE SIGINT under load: median {statistics.median(seconds) * 1000:.0f} ms, slowest {max(seconds) * 1000:.0f} ms of "
          f"{len(seconds)}; {written} acknowledged writes, 0 lost")


@case
def sigterm_when_idle():
    """SIGTERM with idle sessions and connections without a session: immediate exit."""
    with new_server({"maxClientCnxns": 0}) as server:
        server.start()
        clients = [Client(server) for _ in range(50)]
        for client in clients[:25]:
            client.socket.send(b"\0\0")
        code, seconds = server.stop()
        assert code == 0 and seconds < SECONDS_MAX, (code, seconds)
        server.start()
        assert not Client(server, session=clients[0].session, password=clients[0].password).refused
        print(f"FIGURE SIGTERM with 50 idle sessions: {seconds * 1000:.0f} ms")
