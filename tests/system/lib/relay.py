"""A TCP relay on loopback that can fail in ways that a closed port cannot."""

import queue
import socket
import threading
import time
from contextlib import suppress

from tests.system.lib.servers import free_port
from tests.system.lib.wait import wait_for

DIAL_SECONDS_MAX = 2.0  # a candidate opens its quorum port a moment after its learners have left the election


class Relay:
    """Passes the connections to its own `port` on to the port `target`."""

    def __init__(self, target):
        self.target, self.port = target, free_port()
        self.rewrite = None  # (old, new): replaces these bytes in what the target sends
        self.lag = 0  # seconds by which the bytes of the target arrive late
        self.is_silent = False  # new connections are accepted, and lead nowhere
        self.has_ignored = False  # whether that has happened
        self.bytes_max = None  # a connection is closed once the target has sent this many bytes on it
        self.has_cut_short = False  # whether that has happened
        self._sockets, self._cut = [], set()
        self._listener = socket.create_server(("127.0.0.1", self.port))
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self):
        """The open connections pass nothing on from now on, not even their end. New ones work."""
        assert set(self._sockets) - self._cut, "no connection to cut"
        self._cut.update(self._sockets)

    def reset(self):
        """Closes the open connections. New ones work."""
        for each in list(self._sockets):
            _close(each)

    def refuse(self):
        """Closes the port."""
        _close(self._listener)

    def close(self):
        for each in [self._listener, *self._sockets]:
            _close(each)

    def _accept(self):
        with suppress(OSError):
            while True:
                near = self._listener.accept()[0]
                self._sockets.append(near)
                if self.is_silent:
                    self.has_ignored = True
                else:
                    threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _dial(self):
        with suppress(OSError):
            return socket.create_connection(("127.0.0.1", self.target))

    def _serve(self, near):
        try:
            far = wait_for("the target listens", self._dial, DIAL_SECONDS_MAX)
        except AssertionError:
            return _close(near)
        self._sockets.append(far)
        threading.Thread(target=self._pump, args=(near, far, False), daemon=True).start()
        self._pump(far, near, True)

    def _pump(self, source, sink, is_from_target):
        late = queue.Queue()
        threading.Thread(target=_deliver, args=(late, sink), daemon=True).start()
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            passed = 0
            while (data := source.recv(1 << 16)) and source not in self._cut:
                passed += len(data)
                if is_from_target and self.bytes_max and passed > self.bytes_max:
                    _close(source)
                    self.has_cut_short = True
                    break
                data = data.replace(*self.rewrite) if self.rewrite and is_from_target else data
                if is_from_target and self.lag:
                    late.put((time.monotonic() + self.lag, data))
                else:
                    late.join()
                    sink.sendall(data)
        late.put(None)
        if source not in self._cut:
            _close(sink)


def _deliver(late, sink):
    for due, data in iter(late.get, None):
        time.sleep(max(0, due - time.monotonic()))  # the simulated delay
        with suppress(OSError):
            sink.sendall(data)
        late.task_done()


def _close(sock):
    # Only a shutdown wakes a thread that waits on the socket.
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
    sock.close()
