"""Runs our server or a release of Apache ZooKeeper on a given folder.

with spawned("3.8.0", folder):      # or "zoo"; the data is in folder/data
"""

import os
from contextlib import ExitStack, contextmanager

from tests.system.lib.releases import fetch
from tests.system.lib.servers import Server

JVM_FLAGS = [
    # Only Debian's own JVM looks there for the native part of Debian's snappy.
    f"-Djava.library.path=/usr/lib/{os.uname().machine}-linux-gnu/jni",
    "-Xmx2g",
    "-Xms32m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-Xshare:auto",
    "-Duser.timezone=UTC",
    "-Dzookeeper.jmx.log4j.disable=true",
]
# Sessions must outlive the time between a kill and the moment when both servers have been read.
CONFIG = {
    "maxSessionTimeout": 3_600_000,
    "extendedTypesEnabled": "true",
    "skipACL": "yes",
    "preAllocSize": 1024,
    "znode.container.checkIntervalMs": 3_600_000,
    "maxClientCnxns": 0,
}
# On a busy machine, Java may need a minute instead of a second.
START_SECONDS_MAX = 120.0


class Host(Server):
    """A server on `folder`: its data in `folder`/data, its log in `folder`/log if that exists. `user`: an id to run as."""

    def __init__(self, kind, folder, config=None, *, user=None):
        self.release = None if kind == "zoo" else fetch(kind)
        keys = CONFIG | ({"dataLogDir": os.path.join(folder, "log")} if os.path.isdir(os.path.join(folder, "log")) else {})
        super().__init__(self.release.kind if self.release else kind, keys | (config or {}), folder=folder, name=kind, jvm_flags=JVM_FLAGS)
        self.user = user

    def command(self):
        words = super().command()
        if self.user is not None:
            words = ["setpriv", "--pdeathsig", "KILL", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups", *words]
        return words


@contextmanager
def spawned(*arguments, **options):
    """A `Host` that may not serve yet. It is killed at the end of the block."""
    with ExitStack() as stack:
        host = Host(*arguments, **options)
        stack.push(host)
        host.spawn()
        yield host
