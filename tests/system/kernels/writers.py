"""Clients whose values can be recognized on the disk, and whose acknowledgments can be recognized in a trace."""

import contextlib
import itertools
import random
import re
from typing import NamedTuple

from tests.system.lib.client import OK, Gone

# The server has another path for writes above 128 KiB.
SIZES = (128, 1024, 128, 5120, 128, 20_480, 128, 150 << 10)
LABEL = re.compile(rb"<\d:\d{6}:\d{5}>")
PIECE_LEN, OPAQUE_PIECE_LEN = 64, 1024
RESPONSE_HEADER = 24


class Create(NamedTuple):
    writer: int
    number: int

    @property
    def path(self):
        """The response repeats the path. So its length tells it from other responses, and from a repeated packet."""
        return f"/{self.writer}-{self.number}-".ljust(600 + 100 * self.writer + self.number % 100, "x")

    @property
    def size(self):
        return SIZES[(self.writer + self.number) % len(SIZES)]

    @property
    def is_opaque(self):
        """Every second round of sizes does not compress, so that the log has long frames of both kinds."""
        return self.size >= OPAQUE_PIECE_LEN and self.number // len(SIZES) % 2 == 1

    @property
    def labels(self):
        """One for each piece of the value."""
        pieces = self.size // (OPAQUE_PIECE_LEN if self.is_opaque else PIECE_LEN)
        return [b"<%d:%06d:%05d>" % (self.writer, self.number, piece) for piece in range(pieces)]

    @property
    def value(self):
        """Each piece repeats its label, so that one copy stays whole if the kernel splits a write there."""
        if self.is_opaque:
            noise = random.Random(self.path)
            return b"".join(label + noise.randbytes(OPAQUE_PIECE_LEN // 2 - len(label)) for label in self.labels for _ in range(2))
        return b"".join(label * (PIECE_LEN // len(label)) for label in self.labels)


class Writer:
    def __init__(self, server, number):
        self.client, self.number = server.client(), number
        self.acknowledged = []

    def creates(self):
        return (Create(self.number, number) for number in itertools.count())

    def run(self):
        """Creates one znode after the other, until the connection ends."""
        with contextlib.suppress(Gone), self.client:
            for create in self.creates():
                assert self.client.create(create.path, create.value).err == OK
                self.acknowledged.append(create)

    def acknowledgments(self, packets):
        """Yields each create whose response is among the packets, and the time of that response."""
        creates = self.creates()
        create = next(creates)
        for time, length in packets:
            if length == RESPONSE_HEADER + len(create.path):
                yield create, time
                create = next(creates)
