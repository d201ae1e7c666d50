"""Clients that request much and read little can use only bounded memory, and do not affect other clients."""

import contextlib
import os
import socket
import ssl
import threading
import time

from tests import ROOT
from tests.faults.common import Bystander, Client, Op, case, frame, new_server, path_watch, request, set_data_body, wait_for
from tests.lib.ensemble import Ensemble
from tests.lib.frames import OPEN, create_body, i32, multi_body, string
from tests.lib.servers import free_port

BIG = 1_000_000             # near the default jute.maxbuffer
CONFIG = {"tickTime": 500, "maxSessionTimeout": 40_000}
SMALL_BUFFER = 64 << 10     # limits how much the kernel buffers for a client
# The memory that one client that does not read may cost. It covers the buffered requests and responses (a few MiB),
# memory that the allocator retains, and the shard's overhead.
GROWTH_MB_MAX = 64
EVENTS_MB_MAX = 256         # `OUT_MAX_BYTES`: the limit for a client's unread events


class Pusher:
    """Sends all its data on its own thread, as fast as the server reads it."""

    def __init__(self, client, data):
        self.client, self.taken, self.length = client, 0, len(data)
        client.socket.sock.settimeout(None)
        self.thread = threading.Thread(target=self.work, args=(data,), daemon=True)
        self.thread.start()

    def work(self, data):
        view = memoryview(data)
        try:
            while self.taken < self.length:
                self.taken += self.client.socket.sock.send(view[self.taken:self.taken + 65536])
        except OSError:
            pass  # closed, by the server or by `end`

    def stalled(self):
        """Returns whether the server has stopped reading."""
        before = self.taken
        self.thread.join(0.5)
        return self.taken == before and self.thread.is_alive()

    def end(self):
        try:
            self.client.socket.sock.shutdown(socket.SHUT_RDWR)
        except OSError:
            pass
        self.client.socket.close(reset=True)
        self.thread.join(10)


def is_gone(server, client):
    """Whether the session of `client` has ended."""
    again = Client(server, session=client.session, password=client.password)
    again.socket.close()
    return again.refused


def growth(server, before):
    """Returns the growth of the server's peak memory, in MB."""
    return server.status("VmHWM") - before


@case
def slow_reader():
    """600,000 unread reads of 1 MB: the server stops reading, uses little memory, and closes at session expiry."""
    with new_server(CONFIG) as server:
        server.start()
        bystander = Bystander(server)
        with Client(server) as other:
            assert other.create("/big", bytes(BIG)) == 0
        before = server.status("VmHWM")
        client = Client(server, timeout=4000, receive_buffer=SMALL_BUFFER)
        one = frame(request(1, Op.GET_DATA, path_watch("/big", False))) + frame(request(-2, Op.PING))
        pusher = Pusher(client, one * 600_000)
        wait_for("the server stops reading from the client", pusher.stalled)
        bystander.progress(20)
        grown = growth(server, before)
        assert grown < GROWTH_MB_MAX, f"a client that does not read costs {grown:.0f} MB"
        # The server does not read the pings after the requests. So the session expires, which closes the connection.
        wait_for("its connection is closed", lambda: not pusher.thread.is_alive())
        wait_for("its session has expired", lambda: is_gone(server, client))
        pusher.end()
        wait_for("only the bystander is left", lambda: server.connections() == 1)
        bystander.done()
        server.check_healthy()
        print(f"FIGURE slow reader: asked for 600,000 x 1 MB and read nothing: {pusher.taken >> 10} KiB of requests taken, "
              f"{grown:.0f} MB at most, closed at the end of its session")


@case
def slow_reader_behind_a_write():
    """The same with a write before the reads, so that they wait and then become ready all at once."""
    with new_server(CONFIG) as server:
        server.start()
        bystander = Bystander(server)
        with Client(server) as other:
            assert other.create("/big", bytes(BIG)) == 0
        before = server.status("VmHWM")
        client = Client(server, timeout=40_000, receive_buffer=SMALL_BUFFER)
        read = frame(request(1, Op.GET_DATA, path_watch("/big", False)))
        write = frame(request(1, Op.SET_DATA, set_data_body("/bystander-no", b"", -1)))
        pusher = Pusher(client, (write + read * 2000) * 600)
        wait_for("the server stops reading from the client", lambda: pusher.stalled() or not pusher.thread.is_alive())
        bystander.progress(20)
        grown = growth(server, before)
        assert pusher.thread.is_alive(), f"it was closed while its session lives; it cost {grown:.0f} MB"
        # Once the client reads its responses, processing resumes in order.
        for number in range(3000):
            _, err, reader = client.take()
            expected = -101 if number % 2001 == 0 else 0
            assert err == expected, f"answer {number} is {err}"
            if err == 0:
                assert len(reader.buffer()) == BIG
        pusher.end()
        bystander.done()
        server.check_healthy()
        # 64 reads of 1 MB may wait (`WAITING_READS_MAX`), and the response buffer doubles when it grows.
        assert grown < 4 * GROWTH_MB_MAX, f"a client that does not read costs {grown:.0f} MB"
        print(f"FIGURE slow reader, 2,000 x 1 MB reads after a write: {grown:.0f} MB at most")


@case
def many_big_writes():
    """Large writes are pipelined faster than the disk can store them, and large requests queue up after them."""
    with new_server(CONFIG | {"snapCount": 1_000_000}) as server:
        server.start()
        bystander = Bystander(server)
        with Client(server) as other:
            assert other.create("/big", bytes(BIG)) == 0
        before = server.status("VmHWM")
        client = Client(server)
        # A read with a long path keeps all its bytes in memory while it waits for the write.
        write = frame(request(1, Op.SET_DATA, set_data_body("/big", b"x" * BIG, -1)))
        read = frame(request(1, Op.EXISTS, path_watch("/" + "y" * BIG, False)))
        count = 400
        pusher = Pusher(client, (write + read) * (count // 2))
        for number in range(count):
            _, err, _ = client.take()
            assert err == (0 if number % 2 == 0 else -101), f"answer {number} is {err}"
        pusher.end()
        grown = growth(server, before)
        bystander.done()
        server.check_healthy()
        assert grown < 3 * GROWTH_MB_MAX, f"{count} MB of pipelined requests cost {grown:.0f} MB"
        print(f"FIGURE {count} MB of pipelined writes and waiting reads: {grown:.0f} MB at most")


@case
def watcher_that_does_not_read():
    """Unread events are buffered up to a limit. The connection times out despite pings, and the writer continues."""
    with new_server(CONFIG) as server:
        server.start()
        long_path = "/" + "w" * 200_000
        writer = Client(server)
        assert writer.create(long_path, b"") == 0
        watcher = Client(server, timeout=4000, receive_buffer=SMALL_BUFFER)
        assert watcher.ask(Op.ADD_WATCH, string("/") + i32(1))[1] == 0
        before = server.status("VmHWM")
        pings = Pusher(watcher, frame(request(-2, Op.PING)) * 10_000_000)
        told = 0

        def closed():
            nonlocal told
            for _ in range(20):
                assert writer.set(long_path, b"%d" % told) == 0
                told += 1
            return not pings.thread.is_alive() or pings.taken == pings.length

        wait_for("the watcher is closed", closed, every=0.2)
        assert pings.taken < pings.length, "it was never stopped"
        wait_for("its session has expired", lambda: is_gone(server, watcher))
        pings.end()
        wait_for("only the writer is left", lambda: server.connections() == 1)
        grown = growth(server, before)
        assert grown < 2 * EVENTS_MB_MAX + GROWTH_MB_MAX, f"unread events cost {grown:.0f} MB"
        assert writer.ping() == 0 and writer.get(long_path) is not None
        server.check_healthy()
        print(f"FIGURE watcher that does not read: {told} events of 200 KB ({told * 0.2:.0f} MB), {grown:.0f} MB at most, then closed")


@case
def frozen_watcher():
    """A frozen client loses its session and its lock, although the kernel keeps accepting its watch events."""
    with new_server(CONFIG) as server:
        server.start()
        writer = Client(server)
        # Many events for many watchers make the server send them from a separate task, as it does for slow readers.
        paths = [f"/service-instance-{number:030}" for number in range(400)]
        creates = multi_body([(Op.CREATE, create_body(path, b"", OPEN, 0)) for path in paths])
        assert writer.ask(Op.MULTI, creates)[1] == 0
        changes = multi_body([(Op.SET_DATA, set_data_body(path, b"", -1)) for path in paths])
        watchers = [Client(server) for _ in range(40)]
        for watcher in watchers:
            assert watcher.ask(Op.ADD_WATCH, string("/") + i32(1))[1] == 0
        frozen = Client(server, timeout=2000)
        assert frozen.create("/lock", flags=1) == 0
        assert frozen.ask(Op.ADD_WATCH, string("/") + i32(1))[1] == 0
        # This silent session has no watch and a much longer timeout. It serves as the deadline, on the server's clock.
        control = Client(server, timeout=10_000)
        assert control.create("/control", flags=1) == 0

        def is_released():
            assert writer.ask(Op.MULTI, changes)[1] == 0
            is_overdue = not writer.exists("/control")
            is_held = writer.exists("/lock")
            assert not (is_overdue and is_held), "the frozen session of 2 s has outlived a silent session of 10 s"
            return not is_held

        # Faster changes would fill the socket buffers, which ends the session in any case.
        wait_for("the frozen client loses its lock", is_released, every=0.5)
        assert is_gone(server, frozen)
        server.check_healthy()


@contextlib.contextmanager
def doors():
    """Lists the ways to connect to a server: (name, client factory, the process that serves the client)."""
    stores = os.path.join(ROOT, "tests", "stores")
    tls = ssl.create_default_context(cafile=os.path.join(stores, "ca.pem"))
    secure_port = free_port()
    keys = {
        "secureClientPort": secure_port, "secureClientPortAddress": "127.0.0.1",
        "ssl.keyStore.location": os.path.join(stores, "server_keytool.jks"), "ssl.keyStore.password": "apassword",
        "ssl.trustStore.location": os.path.join(stores, "trust.jks"), "ssl.trustStore.password": "apassword",
        "ssl.clientAuth": "none",
    }
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(new_server(CONFIG | keys))
        server.start()
        server.secure_port = secure_port
        ensemble = stack.enter_context(Ensemble(["zoo"] * 4, observers={4}, config={"minSessionTimeout": 1000}))
        leader = ensemble.start()
        follower = next(identity for identity in (1, 2) if identity != leader)
        yield [
            ("plain", lambda **more: Client(server, **more)),
            ("TLS", lambda **more: Client(server, tls=tls, **more)),
            ("leader", lambda **more: Client(ensemble[leader], **more)),
            ("follower", lambda **more: Client(ensemble[follower], **more)),
            ("observer", lambda **more: Client(ensemble[4], **more)),
        ]


@case
def slow_reader_that_pings():
    """A client that pings on time keeps its session, although it reads nothing for three session timeouts."""
    timeout, asked = 2000, 14
    with doors() as ways:
        for name, connect in ways:
            client = connect(timeout=timeout, receive_buffer=SMALL_BUFFER)
            assert client.create("/big", bytes(BIG)) == 0
            for _ in range(asked):
                assert client.push(Op.GET_DATA, path_watch("/big", False))
            pings, begin = 0, time.monotonic()

            def pinged_long_enough():
                nonlocal pings
                assert client.socket.send(frame(request(-2, Op.PING))), f"{name}: closed after {pings} pings"
                pings += 1
                return time.monotonic() - begin > 3 * timeout / 1000

            wait_for("it has pinged for three session timeouts", pinged_long_enough, every=timeout / 4000)
            for number in range(asked):
                _, err, reader = client.take()
                assert err == 0 and len(reader.buffer()) == BIG, f"{name}: answer {number} is {err}"
            for _ in range(pings):
                assert client.take()[1] == 0, name
            assert client.delete("/big") == 0, name
            client.end()


@case
def everything_before_an_answer():
    """A client sends 60,000 requests before it reads the first response, and there is no deadlock."""
    rounds = 20_000
    with doors() as ways:
        for name, connect in ways:
            client = connect()
            assert client.create("/some", bytes(300)) == 0
            data = b"x" * 300
            one = (frame(request(1, Op.SET_DATA, set_data_body("/some", data, -1)))
                   + frame(request(2, Op.GET_DATA, path_watch("/some", False))) + frame(request(-2, Op.PING)))
            pusher = Pusher(client, one * rounds)
            wait_for(f"{name}: all requests are sent", lambda: not pusher.thread.is_alive())
            assert pusher.taken == pusher.length, f"{name}: closed after {pusher.taken} bytes of requests"
            for number in range(rounds):
                answers = [client.take() for _ in range(3)]
                assert [err for _, err, _ in answers] == [0, 0, 0], f"{name}: round {number}: {answers}"
                assert answers[1][2].buffer() == data, f"{name}: round {number}"
            assert client.delete("/some") == 0, name
            client.end()
