"""The servers that are compared, started as an operator would: `apache` (Debian's package) and `zoo` (ours).

    from sides import One, Three
    with One("apache", folder) as server:                  # runs, and answers
        server.hosts                                       # ["127.0.0.1:23456"]
        server.resident_bytes()

Both kinds get the same zoo.cfg. It sets ports and folders, allows four-letter commands, and removes the connection
limit per address. Everything else is the default: each write is synced before it is acknowledged (`forceSync`).
"""

import os
import re
import shutil
import tempfile
import time

from tests.system import ROOT
from tests.system.lib.ensemble import SAMPLE_CONFIG, Ensemble
from tests.system.lib.servers import Server
from tests.system.lib.servers import zoo_binary as server_binary  # noqa: F401

os.environ.setdefault("ZOO_TEST_TMP", os.path.join(ROOT, "target", "compare", "data"))
os.makedirs(os.environ["ZOO_TEST_TMP"], exist_ok=True)
# This test setting would affect only one of the two servers.
os.environ.pop("ZOO_TEST_SHARDS", None)

# Typical settings for a server with a million znodes. The JVM chooses its garbage collector and compilers.
HEAP = ["-Xms1g", "-Xmx4g"]
QUIET = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
START_SECONDS_MAX = 180.0
QUIET_SECONDS, QUIET_SECONDS_MAX = 0.2, 60.0


def in_turns(sides, rounds):
    """Yields each side once per round. Every round begins with another side, because the machine's speed drifts."""
    sides = list(sides)
    for number in range(rounds):
        first = number % len(sides)
        yield from sides[first:] + sides[:first]


def resident_bytes(pid):
    """Returns the current and the peak resident memory of a process."""
    with open(f"/proc/{pid}/status") as file:
        told = dict(line.split(":", 1) for line in file if ":" in line)
    return int(told["VmRSS"].split()[0]) << 10, int(told["VmHWM"].split()[0]) << 10


def written_bytes(pid):
    with open(f"/proc/{pid}/io") as file:
        return int(re.search(r"^write_bytes: (\d+)$", file.read(), re.MULTILINE).group(1))


def wait_quiet(pids, seconds=QUIET_SECONDS):
    """Waits until the servers have written nothing for `seconds`. One server's background work (zero-filling, snapshots)
    must not affect another's measurement."""
    end, still_since, before = time.monotonic() + QUIET_SECONDS_MAX, 0.0, None
    while (now := time.monotonic()) < end:
        written = sum(map(written_bytes, pids))
        # Markers and the JVM's statistics are a few blocks, which disturb nobody.
        if before is None or written - before > 128 << 10:
            still_since, before = now, written
        elif now - still_since >= seconds:
            return
        time.sleep(0.02)  # the polling interval of a bounded wait
    raise RuntimeError(f"a server still writes, {QUIET_SECONDS_MAX:.0f} s after the load ended")


class One:
    """A standalone server."""

    def __init__(self, kind, config=None, heap=HEAP):
        self.kind = kind
        self.folder = tempfile.mkdtemp(prefix=f"one-{kind}-", dir=os.environ["ZOO_TEST_TMP"])
        self.heap = heap
        self.server = self._server(config)

    def _server(self, config):
        return Server(self.kind, {"maxClientCnxns": 0, **(config or {})}, folder=self.folder, jvm_flags=[*self.heap, *QUIET])

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def start(self):
        self.server.spawn()
        self.server.wait_serving(START_SECONDS_MAX)

    def reconfigure(self, config):
        """Changes configuration keys for the next start."""
        assert not self.server.alive(), "it runs"
        self.server = self._server(config)

    def kill(self):
        self.server.kill()

    def stop(self):
        self.server.stop()

    def close(self):
        self.server.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    @property
    def hosts(self):
        return [self.server.address]

    @property
    def pids(self):
        return [self.server.pid]

    def resident_bytes(self):
        return resident_bytes(self.server.pid)[0]


class Three:
    """An ensemble of three of one kind, on one machine."""

    def __init__(self, kind, members=3, heap=HEAP, config=None, network="loopback"):
        self.kind = kind
        self.ensemble = Ensemble(
            [kind] * members, config=SAMPLE_CONFIG | (config or {}), label="compare", network=network, plain_jvm_flags=[*heap, *QUIET]
        )
        # In the tests, "apache" members always run Debian's release.
        for member in self.ensemble.members.values():
            member.class_path = os.environ.get("ZOO_APACHE_CP", member.class_path)

    def __enter__(self):
        try:
            self.ensemble.start()
        except BaseException:
            print(self.ensemble.report())
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.ensemble.close()

    @property
    def hosts(self):
        return [f"{host}:{port}" for host, port in self.ensemble.addresses().values()]

    @property
    def pids(self):
        return [member.pid for member in self.ensemble.members.values()]
