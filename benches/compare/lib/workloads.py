"""The workloads of the comparison."""

from dataclasses import dataclass, field

DATA_BYTES = 100


@dataclass(frozen=True)
class Workload:
    name: str
    command: str  # the workload of `zoo-server bench`
    options: dict = field(hash=False)
    to_follower: bool = False  # otherwise the connections are spread over all servers

    @property
    def rate(self):
        return self.options.get("rate")


def clients(connections, outstanding=1):
    return {"connections": connections, "outstanding": outstanding}


LONE_WRITE = Workload("One write at a time", "set", clients(1))
LOCK = Workload("Lock, 8 contenders", "lock", clients(8))
READS = [Workload(f"Reads, {count:,} × 1", "get", clients(count)) for count in (64, 1000, 10_000)]
WATCH = Workload("Watch events, 1,000 watchers", "watch", {"watchers": 1000})
FIXED_RATE = Workload("10,000 requests/s, 20 % writes", "mix", clients(32, 64) | {"rate": 10_000, "write_percent": 20})
PIPELINED_READS = Workload("Reads, 32 × 32", "get", clients(32, 32))
PIPELINED_WRITES = Workload("Writes, 32 × 32", "set", clients(32, 32))
LONE_WRITE_THREE = Workload("Three servers, one write at a time", "set", clients(1), to_follower=True)
PIPELINED_WRITES_THREE = Workload("Three servers, writes, 32 × 32", "set", clients(32, 32))

# By the number of servers.
WORKLOADS = {
    1: [LONE_WRITE, LOCK, *READS, WATCH, FIXED_RATE, PIPELINED_READS, PIPELINED_WRITES],
    3: [LONE_WRITE_THREE, PIPELINED_WRITES_THREE],
}
