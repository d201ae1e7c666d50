"""Finds and damages our server's data files."""

import os
from contextlib import suppress
from pathlib import Path

from tests.system.lib.compression import find

BLOCK = 4096


def data_files(folder, prefix):
    """The segments or the finished snapshots in a dataDir or dataLogDir, oldest first."""
    return sorted(Path(folder, "zoo-1").glob(prefix + "[0-9a-f]" * 16))


def used_segments(folder):
    """The segments that have a header."""

    def is_used(path):
        with suppress(FileNotFoundError):  # a running server purges
            return read(path, 0, 8) == b"zoosegmt"
        return False

    return list(filter(is_used, data_files(folder, "log.")))


def damaged_files(folder):
    """The names that the files `*.damaged` had before."""
    return {path.name.removesuffix(".damaged") for path in Path(folder, "zoo-1").glob("*.damaged")}


def used_length(path):
    """The length of a file without the zeros at its end."""
    return len(path.read_bytes().rstrip(b"\0"))


def overwrite(path, offset, content):
    """Changes a file as a failing disk does: its length and its modification time stay."""
    before = path.stat()
    assert offset < before.st_size and read(path, offset, len(content)) != content, f"this would not damage {path} at {offset}"
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def read(path, offset, length):
    with open(path, "rb") as file:
        return os.pread(file.fileno(), length, offset)


def flip_bit(path, offset, bit=0):
    overwrite(path, offset, bytes([read(path, offset, 1)[0] ^ 1 << bit]))


def flip_bit_in(path, content):
    """Flips a bit in the first occurrence of these bytes, or in the compressed frame that holds them."""
    at = find(path.read_bytes(), content)
    assert at is not None, f"{path} lacks {content}"
    flip_bit(path, at)
