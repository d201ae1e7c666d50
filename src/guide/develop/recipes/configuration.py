"""Prints the setting in `/color` whenever it changes."""

import os
import signal

from kazoo.client import KazooClient

RETRY = {"max_tries": -1, "max_delay": 1}
client = KazooClient(os.environ.get("ZOO_CONNECT", "127.0.0.1:2181"), connection_retry=RETRY, command_retry=RETRY)


def apply(data, stat):
    print("color:", (data or b"").decode(errors="replace") if stat else "default", flush=True)


client.start(timeout=None)
# DataWatch reads and watches again after each change, and in each new session.
client.DataWatch("/color", apply)
signal.pause()
