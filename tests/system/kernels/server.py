"""Our server in a guest. It never runs as root."""

import contextlib
import re

from tests.system.kernels.guest import CLIENT_PORT, SECONDS_MAX
from tests.system.lib.client import Client
from tests.system.lib.servers import four_letters
from tests.system.lib.wait import wait_for

CONFIG = {
    "dataDir": "/disk/data",
    "clientPort": CLIENT_PORT,
    "admin.enableServer": "false",
    "4lw.commands.whitelist": "*",
    "maxSessionTimeout": SECONDS_MAX * 1000,
    "preAllocSize": 16 << 10,
}


def wait(what, condition):
    """Like `wait_for`, at the pace of a guest."""
    __tracebackhide__ = True
    return wait_for(what, condition, SECONDS_MAX, every=0.2)


class GuestServer:
    """One process. `group` is the folder of its control group, and `locked_kib` its limit of locked memory."""

    host = "127.0.0.1"

    def __init__(self, guest, config=None, group="/sys/fs/cgroup", locked_kib=8192, kills=None):
        """Starts the process, and does not wait. The server `kills` gets SIGKILL immediately before."""
        self.guest, self.port = guest, guest.port
        lines = "\n".join(f"{key}={value}" for key, value in (CONFIG | (config or {})).items())
        self.log_file = guest.run(f"echo '{lines}' >/etc/zoo.cfg && mktemp")
        limits = f"echo 0 >{group}/cgroup.procs && ulimit -l {locked_kib}"
        command = (f"kill -KILL {kills.pid}; " if kills else "") + "exec zoo-server run /etc/zoo.cfg"
        self.pid = int(guest.run(f"({limits} && exec su zoo -c '{command}') >{self.log_file} 2>&1 & echo $!"))

    def log(self):
        return self.guest.run(f"cat {self.log_file}")

    def is_alive(self):
        return self.guest.run(f"[ ! -e /proc/{self.pid} ] || echo alive").endswith("alive")

    def serves(self):
        assert self.is_alive(), f"the server has ended:\n{self.log()}"
        with contextlib.suppress(OSError):
            return "serves as ZooKeeper" in self.log() and "Mode:" in self.four_letters("srvr")

    def wait_serving(self):
        wait(lambda: f"the server serves:\n{self.log()}", self.serves)
        return self

    def four_letters(self, word):
        return four_letters(self.host, self.port, word.encode(), SECONDS_MAX).decode()

    def client(self):
        return Client(self, timeout_ms=SECONDS_MAX * 1000, connect_seconds=SECONDS_MAX, answer_seconds=SECONDS_MAX)

    def status(self, key):
        """A value from /proc/PID/status."""
        return re.search(rf"^{key}:\s*(.*)", self.guest.run(f"cat /proc/{self.pid}/status"), re.M)[1]

    def resident_bytes(self):
        return int(self.status("RssAnon").split()[0]) << 10

    def kill(self):
        """Fails if the process has already ended."""
        self.guest.run(f"kill -KILL {self.pid}")
        wait("the killed server ends", lambda: not self.is_alive())
