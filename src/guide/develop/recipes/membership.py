"""Joins the group `/workers` under the name in the first argument, and prints the group whenever it changes."""

import contextlib
import os
import sys
import threading

from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError

RETRY = {"max_tries": -1, "max_delay": 1}
client = KazooClient(os.environ.get("ZOO_CONNECT", "127.0.0.1:2181"), connection_retry=RETRY, command_retry=RETRY)
name = sys.argv[1]
changed = threading.Event()


def read_workers():
    changed.clear()
    client.ensure_path("/workers")
    # kazoo also calls the watch when the connection or the session is lost.
    return sorted(client.get_children("/workers", watch=lambda event: changed.set()))


client.start(timeout=None)
while True:
    workers = client.retry(read_workers)
    if name in workers:
        print("workers:", *workers, flush=True)
    else:
        # The znode exists if only the response to an earlier try was lost.
        with contextlib.suppress(NodeExistsError):
            client.retry(client.create, f"/workers/{name}", ephemeral=True)
    changed.wait()
