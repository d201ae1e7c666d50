"""Takes numbers from `/counter` under a lock. No two programs get the same number."""

import os
import sys
import time

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError, RolledBackError, SessionExpiredError

RETRY = {"max_tries": -1, "max_delay": 1}
client = KazooClient(os.environ.get("ZOO_CONNECT", "127.0.0.1:2181"), connection_retry=RETRY, command_retry=RETRY)


def take_number(lock):
    client.ensure_path("/counter")
    number = int(client.get("/counter")[0] or 0) + 1
    time.sleep(0.5)  # your work

    # The check refuses the write if the lock was lost meanwhile.
    transaction = client.transaction()
    transaction.check(f"{lock.path}/{lock.node}", -1)
    transaction.set_data("/counter", str(number).encode())
    for result in transaction.commit():
        if isinstance(result, Exception) and not isinstance(result, RolledBackError):
            raise result
    return number


client.start(timeout=None)
while True:
    lock = client.Lock("/locks/counter")
    try:
        with lock:
            print("took", take_number(lock), flush=True)
    except (ConnectionLoss, NoNodeError, SessionExpiredError) as error:
        print(f"{error!r}; starting again", file=sys.stderr)
