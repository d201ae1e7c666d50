"""Two checks of mutual exclusion.

Fencing: contenders take a lock in turn. Each reads a guarded znode, and writes its token there twice. The token is the
sequence number of its lock. Nobody else may write in between, and tokens only rise.

Belief (S12): a holder that knows only one member keeps its lock through a round, and a rival waits. If the holder's session
expires, it must have lost its connection before the rival gets the lock.
"""

import functools
import itertools
import subprocess
import time
from dataclasses import dataclass, field

from tests.system.lib import curator
from tests.system.lib.client import Client
from tests.system.lib.holders import Host
from tests.system.soak.stage import MEMBERS, SPARED

STANDOFFS = "/soak/standoffs"
# They exist in advance. Curator would create containers, whose digest a client cannot compute.
STANDOFF_PATHS = {(name, identity): f"{STANDOFFS}/{name}-{identity}" for name in ("kazoo", "curator") for identity in MEMBERS}
HOLDER_MS, RIVAL_MS = 6000, 30_000


@dataclass
class Hold:
    lock: str
    token: int
    found: int  # the token in the guarded znode
    versions: list = field(default_factory=list)  # of that znode: as read, and after each acknowledged write


def fencing_complaints(holds):
    complaints = []
    for hold in holds:
        if hold.found >= hold.token:
            complaints.append(f"a later holder has written before this one: {hold}")
        if hold.versions != list(range(hold.versions[0], hold.versions[0] + len(hold.versions))):
            complaints.append(f"another client has written while this one had the lock: {hold}")
    for first, second in itertools.pairwise(sorted(holds, key=lambda hold: (hold.lock, hold.token))):
        if first.lock == second.lock and (first.token == second.token or second.versions[0] < first.versions[-1]):
            complaints.append(f"two holders: {first} and {second}")
    return complaints


def overlap(first, second, now):
    """For how many seconds two holders both believed. Each is a list of (when, whether it believes from then on)."""

    def spans(changes):
        return [(start, end) for (start, believes), (end, _) in itertools.pairwise([*changes, (now, False)]) if believes]

    return sum(max(0.0, min(one[1], other[1]) - max(one[0], other[0])) for one in spans(first) for other in spans(second))


class Standoffs:
    """A holder and a rival for each member. kazoo's Lock and Curator's LeaderLatch take turns."""

    def __init__(self, stage, stack, checked):
        self.stage, self.checked = stage, checked
        self.kazoo, latches = stack.enter_context(Host()), stack.enter_context(curator.build(stage.folder, *stage.java_client())())
        self.libraries = [
            ("kazoo", self.kazoo, functools.partial(self.kazoo.hold, "lock", tls=stage.kazoo_tls())),
            ("curator", latches, functools.partial(latches.hold, "latch")),
        ]
        self.pairs = []

    def begin(self):
        self.libraries.reverse()
        started = []
        for identity, (name, host, hold) in zip(MEMBERS, itertools.cycle(self.libraries)):
            path = STANDOFF_PATHS[name, identity]
            started.append((path, host, hold, hold(self.stage.hosts([identity]), path, HOLDER_MS)))
        for path, host, hold, holder in started:
            self.stage.wait(f"a holder gets {path}", holder.held.is_set)
            assert not holder.error, f"{path}: {holder.error}"
            self.pairs.append((path, host, holder, hold(self.stage.hosts(), path, RIVAL_MS)))
        self.kazoo.lateness.clear()

    def end(self):
        """Returns the complaints."""
        complaints = []
        # A client that the machine does not run cannot notice anything.
        stall = max(self.kazoo.lateness, default=0.0)
        for path, host, holder, rival in self.pairs:
            # A holder that has lost its session must get a successor.
            try:
                self.stage.wait(f"{path} has a holder", lambda: holder.believes() or rival.held.is_set() or rival.over.is_set())
            except AssertionError as failure:
                failure.add_note(self._describe(path, host, holder, rival))
                raise
            changes = list(rival.changes), list(holder.changes)
            if (seconds := overlap(*changes, time.monotonic())) > stall:
                complaints.append(f"{path} had two holders for {seconds:.3f} s. The rival and the holder: {changes}")
            self.checked["locks that a rival took over"] += any(believes for _, believes in changes[0])
            host.drop(rival)
            host.drop(holder)
        self.pairs = []
        return complaints

    def _describe(self, path, host, holder, rival):
        """Shows whether a server or a client is stuck."""
        lines = [
            f"{name}: session {each.session and hex(each.session[0])}, over: {each.over.is_set()}, {each.changes}"
            for name, each in (("holder", holder), ("rival", rival))
        ]
        with Client(self.stage.ensemble[SPARED[0]]) as client:
            lines += [f"{name}: session {client.get(f'{path}/{name}').stat['ephemeralOwner']:#x}" for name in client.children(path)]
        if host is not self.kazoo:
            lines.append(subprocess.run(["jstack", str(host.process.pid)], capture_output=True, text=True, timeout=60).stdout)
        return "\n".join(lines)
