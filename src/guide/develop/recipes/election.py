"""Waits until this program leads, and then works in short steps."""

import os
import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError

RETRY = {"max_tries": -1, "max_delay": 1}
client = KazooClient(os.environ.get("ZOO_CONNECT", "127.0.0.1:2181"), connection_retry=RETRY, command_retry=RETRY)


def confirm(path):
    """Unlike a read, a transaction needs a quorum."""
    transaction = client.transaction()
    transaction.check(path, -1)
    for result in transaction.commit():
        if isinstance(result, Exception):
            raise result


def lead(path):
    token = client.retry(client.get, path)[1].czxid
    while True:
        # This waits while no quorum answers, and fails if the leadership is lost.
        client.retry(confirm, path)
        print("leading with token", token, flush=True)  # one step of your work
        time.sleep(0.5)


client.start(timeout=None)
while True:
    print("standing by", flush=True)
    lock = client.Lock("/election")
    try:
        with lock:
            lead(f"{lock.path}/{lock.node}")
    except NoNodeError:
        print("the leadership is lost; starting again", file=sys.stderr)
