"""Other programs remove or change the files of a running server: `zoo-server purge`, cleanup jobs and operators."""

import os
import subprocess
import threading

from tests.faults.common import Client, Gone, case, new_server, temporary_folder, wait_for
from tests.lib import servers

# Segments of the shortest possible length, about 20 MiB. The server ticks every 50 ms.
SMALL = {"preAllocSize": 64, "tickTime": 200, "maxSessionTimeout": 60_000}
LARGE_VALUE = b"x" * 900_000


def files(folder, prefix):
    """Returns the paths of the segments or the finished snapshots in a dataDir or dataLogDir, oldest first."""
    folder = os.path.join(folder, "zoo-1")
    names = (name for name in os.listdir(folder) if name.startswith(prefix) and len(name) == len(prefix) + 16)
    return [os.path.join(folder, name) for name in sorted(names)]


class Writer:
    """Creates znodes one at a time, and remembers the acknowledged ones."""

    def __init__(self, server):
        self.client, self.acknowledged = Client(server), []
        self.prefix = f"/{self.client.session:x}-"

    def write(self, count=1):
        for _ in range(count):
            path = f"{self.prefix}{len(self.acknowledged)}"
            assert self.client.create(path, path.encode()) == 0
            self.acknowledged.append(path)

    def fill(self, megabytes):
        """Makes the log grow, but not the tree."""
        self.write()
        self.client.create("/large")
        for _ in range(megabytes):
            assert self.client.set("/large", LARGE_VALUE) == 0

    def check(self, server):
        with Client(server) as client:
            lost = [path for path in self.acknowledged if client.get(path) != path.encode()]
        assert not lost, f"{len(lost)} of {len(self.acknowledged)} acknowledged writes are lost, the first is {lost[0]}"


def purge(*words):
    done = subprocess.run([servers.zoo_binary(), "purge", *words], capture_output=True, text=True, timeout=60)
    return done.returncode, done.stdout + done.stderr


@case
def purge_command():
    """`zoo-server purge` keeps the newest snapshots and their log, beside a running server and on a stopped one."""
    with temporary_folder() as log_dir, \
            new_server({**SMALL, "dataLogDir": log_dir, "snapCount": 20, "autopurge.purgeInterval": 0}) as server:
        server.start()
        writer = Writer(server)
        writer.fill(30)

        def snapshots():
            return files(server.data_folder, "snapshot.")

        def grow():
            goal = len(snapshots()) + 6
            wait_for("more snapshots", lambda: writer.write(5) or len(snapshots()) >= goal)

        grow()
        first = files(log_dir, "log.")[0]
        assert purge(server.config_file, "-n", "2")[0] == 2
        code, said = purge(server.config_file, "-n", "3", "--dry-run")
        assert code == 0 and f"would remove {first}" in said and os.path.exists(first), said
        code, said = purge(server.data_folder, "-n", "3")
        assert code == 1 and "check dataLogDir" in said and "removed" not in said, said
        code, said = purge(server.config_file, "-n", "3")
        assert code == 0 and f"removed {first}" in said and not os.path.exists(first), said
        grow()
        assert " ERROR " not in server.log()
        server.kill()

        newest = snapshots()[-4:]
        code, said = purge(log_dir, server.data_folder, "--keep", "4")
        assert code == 0 and snapshots() == newest, said
        # The oldest snapshot that was kept must still have its log.
        for path in newest[1:]:
            os.remove(path)
        server.start()
        writer.check(server)
