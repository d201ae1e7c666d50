"""A name server for IPv4 addresses that fails on request."""

import socket
import struct
import threading

NO_ERROR, SERVFAIL, NXDOMAIN = 0, 2, 3
SILENT = "silent"
HEADER_BYTES = 12
TYPE_A = b"\0\1"
TYPE_PTR = 12


class NameServer:
    def __init__(self, host):
        self.records = {}  # name to address
        self.pointers = {}  # address to name
        self.failure = None  # SERVFAIL or NXDOMAIN for every query, or SILENT
        self.suffered = set()  # the failures that a query has met
        self.is_open = True
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((host, 53))
        self.socket.settimeout(0.2)
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self):
        with self.socket:
            while self.is_open:
                try:
                    query, peer = self.socket.recvfrom(512)
                    if failure := self.failure:
                        self.suffered.add(failure)
                    if failure != SILENT:
                        self.socket.sendto(self._answer(query, failure), peer)
                except OSError:
                    pass  # a timeout, or the sender's address is gone

    def _answer(self, query, failure):
        at, labels = HEADER_BYTES, []
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length
        address = self.records.get(".".join(labels))
        name = self.pointers.get(".".join(labels[3::-1])) if labels[4:] == ["in-addr", "arpa"] else None
        code = failure or (NO_ERROR if address or name else NXDOMAIN)
        record = b""
        if code == NO_ERROR and name:
            data = b"".join(bytes([len(label)]) + label.encode() for label in [*name.split("."), ""])
            record = struct.pack(">HHHIH", 0xC000 | HEADER_BYTES, TYPE_PTR, 1, 0, len(data)) + data
        elif code == NO_ERROR and query[at + 1 : at + 3] == TYPE_A:
            # The name is a pointer to the one in the question.
            record = struct.pack(">HHHIH", 0xC000 | HEADER_BYTES, 1, 1, 0, 4) + socket.inet_aton(address)
        return query[:2] + struct.pack(">HHHHH", 0x8580 | code, 1, bool(record), 0, 0) + query[HEADER_BYTES : at + 5] + record

    def close(self):
        self.is_open = False
