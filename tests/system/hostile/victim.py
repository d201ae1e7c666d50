"""A light client that measures its own latency: victim.py HOST PORT PATH PID...

It repeats a ping, a read and a write of PATH, each on its own connection, one request at a time. Each byte on standard
input makes it report its new samples (see `arena.Victim`). It exits when standard input is closed.

The machine may be busy with other work, including the attackers. So the latency excludes the time in which this process
or a thread of the servers PID... waited for a core. The kernel reports that time in /proc/PID/task/TID/schedstat.
"""

import contextlib
import gc
import os
import select
import struct
import sys
import time

from tests.system.lib.client import NODE_EXISTS, OK, Client
from tests.system.lib.frames import Op, frame, path_watch, request, set_data_body

PAUSE_SECONDS = 0.004
SAMPLE = struct.Struct(">Bdd")  # the index of the kind, when the request was sent, how long it took
LOST, WAITING = float("inf"), -1.0  # special values for the latency


class Cores:
    """How long these processes have waited for a core."""

    def __init__(self, pids):
        self.nanoseconds = {}
        for pid in pids:
            for thread in os.listdir(f"/proc/{pid}/task"):
                with contextlib.suppress(FileNotFoundError):  # the thread has ended, or the kernel does not count
                    self.nanoseconds[os.open(f"/proc/{pid}/task/{thread}/schedstat", os.O_RDONLY)] = 0

    def waited(self):
        """In seconds, all threads together."""
        for file in self.nanoseconds:
            with contextlib.suppress(ProcessLookupError):  # an exited thread keeps its last value
                self.nanoseconds[file] = int(os.pread(file, 100, 0).split()[1])
        return sum(self.nanoseconds.values()) / 1e9


class Line:
    """One connection that repeats one request."""

    def __init__(self, kind, client, payload, cores):
        self.kind, self.client, self.sock, self.cores = kind, client, client.socket.sock, cores
        self.request = frame(payload)
        self.sock.setblocking(False)
        self.answer = b""
        self.sent = None  # when the pending request was sent
        self.waited = 0.0  # the time spent waiting for cores at that moment
        self.due = time.monotonic()

    def send(self, now):
        self.sent, self.waited = now, self.cores.waited()
        self.sock.send(self.request)

    def take(self):
        """Returns the request's latency, or None if its response is incomplete."""
        try:
            part = self.sock.recv(65536)
        except OSError:
            part = b""
        if not part:
            return LOST
        self.answer += part
        if len(self.answer) < 4 or len(self.answer) < 4 + struct.unpack_from(">i", self.answer)[0]:
            return None
        self.answer = b""
        now = time.monotonic()
        self.due = now + PAUSE_SECONDS
        return max(now - self.sent - (self.cores.waited() - self.waited), 0.0)


def connect(host, port, path, cores):
    """The lines, in the order of `arena.KINDS`."""
    clients = [Client(host, port) for _ in range(3)]
    err, _ = clients[0].create(path, b"0")
    assert err in (OK, NODE_EXISTS), f"{path} could not be created: {err}"
    clients[1].sync(path)
    payloads = [
        request(-2, Op.PING),
        request(1, Op.GET_DATA, path_watch(path, False)),
        request(1, Op.SET_DATA, set_data_body(path, b"1", -1)),
    ]
    return [Line(kind, client, payload, cores) for kind, (client, payload) in enumerate(zip(clients, payloads))]


def report(samples, lines):
    """All samples, and the requests that still wait."""
    waiting = [(line.kind, line.sent, WAITING) for line in lines if line.sent is not None]
    data = b"".join(SAMPLE.pack(*sample) for sample in samples + waiting)
    sys.stdout.buffer.write(struct.pack(">I", len(data)) + data)
    sys.stdout.buffer.flush()


def main():
    host, port, path, *pids = sys.argv[1:]
    lines = connect(host, int(port), path, Cores([os.getpid(), *pids]))
    by_number = {line.sock.fileno(): line for line in lines}
    poll = select.poll()
    for number in (0, *by_number):
        poll.register(number, select.POLLIN)
    gc.disable()
    samples = []
    while True:
        now = time.monotonic()
        for line in lines:
            if line.sent is None and line.due <= now:
                line.send(now)
        due = min((line.due - now for line in lines if line.sent is None), default=1.0)
        for number, _ in poll.poll(max(due, 0.0) * 1000):
            if number == 0:
                if not os.read(0, 1):
                    return
                report(samples, lines)
                samples = []
                continue
            line = by_number[number]
            took = line.take()
            if took is None:
                continue
            samples.append((line.kind, line.sent or now, took))
            line.sent = None
            if took == LOST:
                poll.unregister(number)
                line.due = LOST
                lines.remove(line)


if __name__ == "__main__":
    main()
