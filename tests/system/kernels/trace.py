"""Finds out when each write became durable, and when each response left the machine.

The guest's kernel traces its NVMe commands and its packets in one order. A *time* is the number of a line in that trace.
The trace has no data, and qemu's log has no FUA bit, so a `Write` combines both.
"""

import collections
import dataclasses
import math
import re

EVENTS = ("nvme/nvme_setup_cmd", "nvme/nvme_complete_rq", "net/net_dev_queue")
SENT = re.compile(r"nvme_setup_cmd: .* cmd=\(nvme_cmd_(\w+) (?:slba=(\d+), len=(\d+), ctrl=(\w+))?")
COMPLETED = re.compile(r"nvme_complete_rq: .* status=(\w+)")
PACKET = re.compile(r"net_dev_queue: dev=eth0 .* len=(\d+)")
# The event's name and format differ between the kernels.
RING_EVENT = "io_uring/io_uring_submit_*"
RING_WRITE, RING_RECEIVE = re.compile(r", (?:op 23|opcode WRITE),"), re.compile(r", (?:op 27|opcode RECV),")
FUA = 1 << 14
PACKET_HEADERS = 54  # Ethernet, IP and TCP


@dataclasses.dataclass
class Write:
    offset: int
    data: bytes
    is_fua: bool
    durable_at: float = math.inf


def command_id(line):
    """The top four bits are a generation, which Linux 5.10 leaves out of the completion."""
    queue, number = re.search(r"qid=(\d+), cmdid=(\d+)", line).groups()
    return queue, int(number) & 0xFFF


def completed_commands(trace):
    """Yields the times at which each successful NVMe command was sent and completed, its name, and its arguments."""
    pending = {}
    for time, line in enumerate(trace.splitlines()):
        if sent := SENT.search(line):
            pending[command_id(line)] = time, sent
        elif (completed := COMPLETED.search(line)) and command_id(line) in pending:
            sent_at, sent = pending.pop(command_id(line))
            # qemu's controller can miss a command. After a minute, the kernel aborts that command and sends a new one.
            if int(completed[1], 16) == 0:
                yield sent_at, time, sent[1], sent.groups()[1:]


def completed_writes(trace, disk):
    """The writes in the order of their completion. The trace must have begun before the disk was mounted."""
    contents = collections.defaultdict(collections.deque)
    for offset, data in disk.writes():
        contents[offset, len(data)].append(data)
    writes, cached = [], collections.deque()
    for sent_at, completed_at, name, (first, further, control) in completed_commands(trace):
        if name == "flush":
            # A flush covers only the writes that had completed when it was sent.
            while cached and cached[0][0] < sent_at:
                cached.popleft()[1].durable_at = completed_at
        elif name in ("write", "write_zeroes"):
            offset, length = int(first) * disk.block_size, (1 + int(further)) * disk.block_size
            assert contents[offset, length], f"qemu has not logged the {name} of {length} bytes at {offset}"
            writes.append(write := Write(offset, contents[offset, length].popleft(), bool(int(control, 16) & FUA)))
            if write.is_fua:
                write.durable_at = completed_at
            else:
                cached.append((completed_at, write))
    return writes


def packets(trace):
    """Yields the time and the length of the payload of each packet that the guest has sent."""
    for time, line in enumerate(trace.splitlines()):
        if packet := PACKET.search(line):
            yield time, int(packet[1]) - PACKET_HEADERS
