"""The workloads of the comparison."""

from dataclasses import dataclass, field

DATA_BYTES = 100
LARGE_BYTES = 100_000


@dataclass(frozen=True)
class Workload:
    name: str
    command: str  # the workload of `zoo-server bench`
    options: dict = field(hash=False)
    seconds: int = 10
    to_follower: bool = False  # otherwise the connections are spread over all servers
    suits_etcd: bool = True

    @property
    def rate(self):
        return self.options.get("rate")


def clients(connections, outstanding=1):
    return {"connections": connections, "outstanding": outstanding}


LONE_WRITE = Workload("One write at a time", "set", clients(1))
# At the full rate, the faster server meets more of the disk's pauses. At the same rate, the tails can be compared.
PACED_WRITE = Workload("One writer, 1,000 writes/s", "set", clients(1) | {"rate": 1000}, seconds=20)
LOCK = Workload("Lock, 8 contenders", "lock", {"connections": 8})
READS = Workload("Reads, 64 × 1", "get", clients(64))
MANY_READERS = Workload("Reads, 10,000 × 1", "get", clients(10_000))
WATCH = Workload("Watch events, 1,000 watchers", "watch", {"watchers": 1000})
FIXED_RATE = Workload("10,000 requests/s, 20 % writes", "mix", clients(32, 64) | {"rate": 10_000, "write_percent": 20}, seconds=20)
PIPELINED_READS = Workload("Reads, 32 × 32", "get", clients(32, 32))
# The mix that RaftKeeper publishes. etcd has no children to list.
LIST_MIX = Workload("RaftKeeper's mix with lists, 32 × 32", "list-mix", clients(32, 32), suits_etcd=False)
LONE_WRITE_THREE = Workload("Three servers, one write at a time", "set", clients(1), to_follower=True)

# These run long enough to include one of our snapshots, which are up to two million writes apart.
PIPELINED_WRITES = Workload("Writes, 32 × 32", "set", clients(32, 32), seconds=20)
MIXED = Workload("200 × 100, half of them writes", "mix", clients(200, 100) | {"write_percent": 50}, seconds=20)
PIPELINED_WRITES_THREE = Workload("Three servers, writes, 32 × 32", "set", clients(32, 32), seconds=30)

LARGE_READS = Workload("Three servers, reads of 100 KB, 16 × 4", "get", clients(16, 4))
LARGE_WRITES = Workload("Three servers, writes of 100 KB, 16 × 4", "set", clients(16, 4), seconds=15)
# A warm-up with large writes would fill the disk.
SMALL_VALUES = Workload("Small values", "mix", clients(16, 4) | {"write_percent": 50, "data": DATA_BYTES, "root": "/small"})

# The workloads of the capped volume, by the size of their values. Each writes enough for one of our snapshots or segments.
CAPPED = {
    DATA_BYTES: [
        Workload("One write of 100 bytes at a time", "set", clients(1), seconds=25),
        Workload("Writes of 100 bytes, 32 × 32", "set", clients(32, 32), seconds=15),
    ],
    10_000: [Workload("Writes of 10 KB, 16 × 16", "set", clients(16, 16), seconds=30)],
    LARGE_BYTES: [Workload("Writes of 100 KB, 16 × 4", "set", clients(16, 4), seconds=30)],
}

ONE_SERVER = [LONE_WRITE, PACED_WRITE, LOCK, READS, MANY_READERS, WATCH, FIXED_RATE, PIPELINED_READS, PIPELINED_WRITES, MIXED, LIST_MIX]
THREE_SERVERS = [LONE_WRITE_THREE, PIPELINED_WRITES_THREE]
FIXED_RATES = {workload.name: workload.rate for workload in ONE_SERVER if workload.rate}
