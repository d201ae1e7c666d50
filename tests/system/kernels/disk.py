"""The host's side of an emulated NVMe disk: its image, and qemu's log of all writes."""

import os
import struct

from tests.system.kernels.debian import run

SIZE = 1 << 30
# The log has the format of Linux's dm-log-writes: one block for itself, and then a block before the data of each write.
ENTRY = struct.Struct("<QQQ")
DISCARD = 4


class Disk:
    """The host may change the image whenever the guest has not mounted it."""

    def __init__(self, folder, block_size):
        self.block_size = block_size
        self.name = f"disk{block_size}"
        self.image, self.formatted, self.log = (folder / f"{self.name}.{suffix}" for suffix in ("image", "formatted", "log"))
        self.log_start = block_size
        self.erase()

    def erase(self):
        self.image.write_bytes(b"")
        os.truncate(self.image, SIZE)

    def attach(self):
        """Starts a new log, and returns the options for qemu."""
        self.log.write_bytes(b"")
        self.log_start = size = self.block_size
        files = f"file.driver=file,file.filename={self.image},log.driver=file,log.filename={self.log}"
        drive = f"if=none,id={self.name},driver=blklogwrites,log-sector-size={size},cache=unsafe,{files}"
        device = f"nvme,drive={self.name},serial={self.name},logical_block_size={size},physical_block_size={size}"
        return ["-drive", drive, "-device", device]

    def format(self, file_system):
        self.erase()
        options = {"ext4": ["-b", 4096], "xfs": ["-s", f"size={self.block_size}"]}[file_system]
        run(f"mkfs.{file_system}", "-q", *options, self.image)
        run("cp", "--sparse=always", self.image, self.formatted)
        self.log_start = max(self.log.stat().st_size, self.block_size)

    def writes(self):
        """Yields the offset and the data of each write since `format`, in the order of their arrival."""
        with open(self.log, "rb") as log:
            log.seek(self.log_start)
            while header := log.read(self.block_size):
                first, count, flags = ENTRY.unpack_from(header)
                if count and not flags & DISCARD:
                    yield first * self.block_size, log.read(count * self.block_size)

    def has_received(self, content):
        return content in self.log.read_bytes()[self.log_start :]

    def keep_only(self, writes):
        """Rebuilds the image as if only these writes had followed `format`."""
        run("cp", "--sparse=always", self.formatted, self.image)
        with open(self.image, "r+b") as image:
            for write in writes:
                image.seek(write.offset)
                image.write(write.data)
