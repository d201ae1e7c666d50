"""Apache's AdminServer as the oracle. Debian's 3.8.0 has no `snapshot` and `restore`."""

import contextlib

from tests.system.lib.wait import wait_for
from tests.system.lib.web import admin_keys, command


def has_backup_commands(release):
    return release.version >= (3, 9)


def add_admin_ports(ensemble, release=None):
    for member in ensemble.members.values():
        member.keys.update(admin_keys())
        if member.kind == "apache":
            member.class_path = release.class_path
    return ensemble


def wait_for_admin(server):
    """Apache opens its client port before its admin server is ready."""

    def is_ready():
        with contextlib.suppress(OSError):
            response = command(server, "ruok")
            return response.status == 200 and response.json()["error"] is None

    wait_for(f"the admin server of {server.name} responds", is_ready)
