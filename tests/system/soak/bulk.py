"""A steady stream of large writes to a fixed set of znodes. It makes the servers write snapshots, roll and purge their
logs, and remove old objects from the archive."""

import random
import threading
import time
import traceback
from contextlib import contextmanager, suppress

from tests.system.lib.client import NO_NODE, OK, Client, Gone
from tests.system.lib.frames import ALL, OPEN, Op, set_acl_body, set_data_body
from tests.system.soak.stage import MEMBERS

BULK = "/soak/bulk"
# With long paths, a server's list of recent changes fills in two minutes, as growth.py needs. With short ones, it takes nine.
KEYS = [f"{BULK}/{number:0200}" for number in range(2000)]
VALUE_LEN, BATCH, BATCH_SECONDS = 800, 100, 0.2
SURGE_FACTOR = 8


class Bulk(threading.Thread):
    def __init__(self, load):
        super().__init__(name="bulk", daemon=True)
        self.load, self.chance, self.tls = load, random.Random(load.seed), load.stage.raw_tls()
        self.steps, self.pause = 0, BATCH_SECONDS

    @contextmanager
    def surge(self):
        self.pause = BATCH_SECONDS / SURGE_FACTOR
        yield
        self.pause = BATCH_SECONDS

    def run(self):
        try:
            while not self.load.is_over.wait(0.1):
                member = self.load.stage.ensemble[self.chance.choice(MEMBERS)]
                with suppress(Gone), Client(member, tls=self.tls, timeout_ms=10_000, connect_seconds=2.0, answer_seconds=5.0) as client:
                    due = time.monotonic()
                    while not self.load.is_over.wait(due - time.monotonic()):
                        due = time.monotonic() + self.pause
                        self.write(client)
        except Exception:
            self.load.problems.append(f"{self.name}: {traceback.format_exc()}")

    def write(self, client):
        keys = self.chance.sample(KEYS, BATCH)
        # The final comparisons need ACLs that differ.
        client.push(Op.SET_ACL, set_acl_body(keys[0], [*OPEN, (ALL, "ip", f"10.0.0.{self.chance.randrange(256)}")], -1))
        bodies = [set_data_body(key, self.chance.randbytes(VALUE_LEN), -1) for key in keys]
        client.send(b"".join(client.encode(Op.SET_DATA, body) for body in bodies))
        errors = [client.take().err for _ in range(1 + BATCH)]
        assert NO_NODE not in errors, f"one of these is lost: {keys}"
        self.load.checked["bulk writes"] += errors.count(OK)
        self.steps += set(errors) == {OK}
