"""Measures for how long writes pause when the leader of three servers fails."""

import threading
import time
from contextlib import closing

from tests.system.lib.wait import wait_for

CRASH, DEAD_MACHINE = "the leader's process crashes", "the leader's machine dies"
PACE_SECONDS = 0.002
PAUSE_SECONDS_MAX = 120.0


def pause_after(fault, contender):
    """Returns the longest time in which no follower's client had a write acknowledged. Restarts the leader afterwards."""
    leader, writes, is_over = contender.leader(), [], threading.Event()

    def write_through(identity):
        with closing(contender.writer(identity)) as attempts:
            while not is_over.wait(PACE_SECONDS):
                sent = time.monotonic()
                if next(attempts):
                    writes.append((time.monotonic(), sent, identity))

    followers = [identity for identity in contender.ids if identity != leader]
    clients = [threading.Thread(target=write_through, args=[identity], daemon=True) for identity in followers]
    try:
        for client in clients:
            client.start()
        wait_for("both clients write", lambda: {identity for *_, identity in writes[-20:]} == set(followers))
        began = max(writes)[0]
        if fault == DEAD_MACHINE:
            contender.network.unplug(leader)
        contender.kill(leader)
        failed = time.monotonic()
        wait_for("a write succeeds again", lambda: writes[-1][1] > failed, PAUSE_SECONDS_MAX)
    finally:
        is_over.set()
        for client in clients:
            client.join()
    if fault == DEAD_MACHINE:
        contender.network.plug_in(leader)
    contender.start(leader)
    contender.leader()
    times = sorted(acknowledged for acknowledged, *_ in writes if acknowledged >= began)
    return max(later - earlier for earlier, later in zip(times, times[1:]))
