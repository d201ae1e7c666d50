"""Looks into the compressed frames of our server's data files."""

import re
from contextlib import suppress

BLOCK = 4096
# By the magic of a frame: the offset of its kind, the compressed kind, and the offsets of the stored length and of the stream.
FRAMES = {b"zfrm": (76, 3, 32, 512), b"zsnp": (36, 4, 44, 56)}


def streams(file):
    """The offset and the bytes of each compressed stream in the content of a file."""
    for frame in re.finditer(b"zfrm|zsnp", file):
        at, (kind, compressed, length, start) = frame.start(), FRAMES[frame[0]]
        if at % BLOCK == 0 and int.from_bytes(file[at + kind : at + kind + 4]) == compressed:
            yield at + start, file[at + start : at + start + int.from_bytes(file[at + length : at + length + 4])]


def expand(stream):
    """Decodes snappy's raw format, as far as the stream is valid. The server may be writing it."""
    plain, at = bytearray(), 1
    with suppress(IndexError, ZeroDivisionError):
        while stream[at - 1] & 0x80:
            at += 1
        while True:
            upper, kind = divmod(stream[at], 4)
            extra = (max(upper - 59, 0), 1, 2, 4)[kind]
            number = int.from_bytes(stream[at + 1 : at + 1 + extra], "little")
            at += 1 + extra
            if kind == 0:
                length = 1 + (number if extra else upper)
                plain += stream[at : at + length]
                at += length
            else:
                length, back = (4 + upper % 8, upper // 8 * 256 + number) if kind == 1 else (1 + upper, number)
                plain += (plain[len(plain) - back : len(plain) - back + length] * (length // back + 1))[:length]
    return bytes(plain)


def find(file, content):
    """The offset of `content` in the content of a file, or else that of the first stream that holds it. `None` if it is absent."""
    if (at := file.find(content)) >= 0:
        return at
    return next((at for at, stream in streams(file) if content in expand(stream)), None)
