"""Spreads requests over the group `/workers`, in turn."""

import itertools
import os
import threading
import time

from kazoo.client import KazooClient

RETRY = {"max_tries": -1, "max_delay": 1}
client = KazooClient(os.environ.get("ZOO_CONNECT", "127.0.0.1:2181"), connection_retry=RETRY, command_retry=RETRY)
changed = threading.Event()
workers = []


def send_requests():
    """Uses the last known list, so it never waits for the ensemble."""
    for turn in itertools.count():
        known = workers  # the main thread may replace the list
        print(f"request to {known[turn % len(known)]}" if known else "no workers", flush=True)
        time.sleep(0.5)


def read_workers():
    changed.clear()
    client.ensure_path("/workers")
    # kazoo also calls the watch when the connection or the session is lost.
    return sorted(client.get_children("/workers", watch=lambda event: changed.set()))


client.start(timeout=None)
threading.Thread(target=send_requests, daemon=True).start()
while True:
    workers = client.retry(read_workers)
    changed.wait()
