"""A relay between a tool and its server, which lets a test act between two of the tool's requests."""

import socket
import struct
import threading
from contextlib import suppress

from tests.system.lib.relay import Relay


class Interposer(Relay):
    """Holds the first request with one of the `ops` and this text back, until `before` has returned.

    With `loses_reply`, the server gets it, and the connection then ends. With `ends_all`, so does the relay.
    """

    def __init__(self, server, ops, text, before=lambda: None, loses_reply=False, ends_all=False):
        self._ops, self._text, self._before, self._loses_reply, self._ends_all = ops, text.encode(), before, loses_reply, ends_all
        self._lost_xid, self.has_acted = None, threading.Event()
        super().__init__(server.port)
        self.address = f"127.0.0.1:{self.port}"

    def _pump(self, source, sink, is_from_target):
        with suppress(OSError), source.makefile("rb") as stream:
            while len(length := stream.read(4)) == 4:
                frame = stream.read(struct.unpack(">i", length)[0])
                if is_from_target and frame[:4] == self._lost_xid:
                    self._lost_xid = None
                    if self._ends_all:
                        self.refuse()
                    break
                if not is_from_target and not self.has_acted.is_set() and self._is_chosen(frame):
                    self._before()
                    self._lost_xid = frame[:4] if self._loses_reply else None
                    self.has_acted.set()
                sink.sendall(length + frame)
        for each in source, sink:
            with suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _is_chosen(self, frame):
        return struct.unpack_from(">i", frame, 4)[0] in self._ops and self._text in frame
