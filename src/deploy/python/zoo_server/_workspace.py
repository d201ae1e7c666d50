"""The temporary folder and the ports of a server or an ensemble."""

import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

from ._config import HOST
from ._process import ServerError

# A server needs two log segments of about 20 MiB each.
_MEBIBYTES_PER_SERVER = 48

# Cleans up when its input ends. The kernel closes the pipe however Python ends, even by SIGKILL.
# PR_SET_PDEATHSIG would leave the folder, and would kill a server when the thread that started it ends.
_JANITOR = """
read -r _
for file in "$1"/*/pid; do read -r pid <"$file" && kill -KILL "$pid"; done
rm -rf "$1" || { sleep 1; rm -rf "$1"; }
"""
_JANITOR_SECONDS = 60

_open: set[Workspace] = set()


def _disown_all() -> None:
    while _open:
        _open.pop().janitor_pipe.close()


# A forked child, as from multiprocessing, must neither clean up nor keep the servers of a dead parent alive.
os.register_at_fork(after_in_child=_disown_all)


class Workspace:
    """Holds a folder and ports for `servers` servers, until `close` or the end of this process."""

    def __init__(self, servers: int) -> None:
        parent, needed = tempfile.gettempdir(), servers * _MEBIBYTES_PER_SERVER
        free = shutil.disk_usage(parent).free >> 20
        if free < needed:
            raise ServerError(f"{parent} has {free} MiB free, but {needed} MiB are needed; free some space, or set TMPDIR")
        self._ports: list[socket.socket] = []
        self.folder = Path(tempfile.mkdtemp(prefix="zoo-server-")).absolute()
        try:
            # In a session of its own, it survives a signal to our process group.
            self._janitor = subprocess.Popen(
                ["/bin/sh", "-c", _JANITOR, "zoo-server-janitor", self.folder],
                env={"PATH": os.pathsep.join([os.defpath, *os.get_exec_path()])},
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,
            )
        except OSError:
            self.folder.rmdir()
            raise
        assert self._janitor.stdin
        self.janitor_pipe = self._janitor.stdin
        _open.add(self)

    @property
    def is_open(self) -> bool:
        """False after `close`, and in a forked child."""
        return self in _open

    def reserve_port(self) -> int:
        """Binds a free port without listening. The kernel then refuses connections to it, and picks it for nobody else.

        The server can still listen there, because both sockets have SO_REUSEADDR.
        """
        holder = socket.socket()
        self._ports.append(holder)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])

    def close(self) -> None:
        self.janitor_pipe.close()
        _open.discard(self)
        for holder in self._ports:
            holder.close()
        # Somebody may have killed the janitor.
        if self._janitor.wait(_JANITOR_SECONDS) != 0:
            shutil.rmtree(self.folder)
