"""Apache's AdminServer as the oracle: the newest release on this machine, with Debian's Jetty and Jackson.

That is Debian's 3.8.0 until `tests/py takeover.releases --fetch 3.9.5` has run. 3.8.0 has no `snapshot` and `restore`.
"""

import time

from tests.lib.web import admin_keys, fetch
from tests.lib.servers import Server
from tests.takeover.apache import JARS, releases

JETTY = ["servlet-api", *(f"jetty9-{part}" for part in ["http", "io", "security", "server", "servlet", "util", "util-ajax"])]
RELEASE = list(releases().values())[-1]
CLASS_PATH = ":".join([RELEASE.class_path, *(f"{JARS}/{jar}.jar" for jar in JETTY)])
HAS_BACKUP_COMMANDS = RELEASE.version >= (3, 9)
SECONDS_MAX = 120.0


def standalone(kind, keys=(), **options):
    """A server with an admin port. It is not started."""
    return Server(f"apache@{CLASS_PATH}" if kind == "apache" else kind, admin_keys() | dict(keys), **options)


def add_admin_ports(ensemble):
    for member in ensemble.members.values():
        member.keys.update(admin_keys())
        if member.kind == "apache":
            member.class_path = CLASS_PATH


def wait(what, condition):
    """Returns the first true value of `condition()`."""
    deadline = time.monotonic() + SECONDS_MAX
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.02)  # the polling interval of a bounded wait
    return value


def command(server, name, method="GET", **options):
    return fetch(server, f"/commands/{name}", method, timeout=SECONDS_MAX, **options)


def wait_for_admin(server):
    """Apache opens its client port before its admin server is ready."""
    def is_ready():
        try:
            response = command(server, "ruok")
        except OSError:
            return False
        return response.status == 200 and response.json()["error"] is None
    wait(f"the admin server of {server.name} responds", is_ready)
