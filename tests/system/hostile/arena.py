"""Helpers for the attacks: the servers under attack, the victims that measure latency, and the checks.

An attack is a test that takes the fixture `arena` or `members` (see conftest.py). Its docstring states what it does and
what must hold.

During an attack, no request of a victim may take longer than `DELAY_MAX`. Other load on the machine must not decide that.
So time in which the server waited for a core does not count (see victim.py), and the data is in memory (see conftest.py).
`tests/py -s` shows the delays.
"""

import contextlib
import ssl
import struct
import subprocess
import sys
import time
from pathlib import Path

from tests.system.hostile.victim import LOST, SAMPLE, WAITING
from tests.system.lib.client import NODE_EXISTS, OK, Client, Gone
from tests.system.lib.ensemble import Ensemble
from tests.system.lib.frames import OPEN, Op, create_body, multi_body
from tests.system.lib.servers import Server, spawn_child
from tests.system.lib.tls import tls_keys
from tests.system.lib.wait import wait_for

DELAY_MAX = 0.5
KINDS = ("ping", "read", "write")
# Growth that the attack does not cause: caches, the log, the allocator's spare memory.
MEMORY_MB = 48
# Attackers do not ping, and some are idle for a whole test.
SESSION_MS = 600_000
# The default of multiRead.maxOps would reject most attacks with multiRead before they cost anything.
CONFIG = {"maxClientCnxns": 0, "zoo.shards": 1, "preAllocSize": 4096, "multiRead.maxOps": 0, "maxSessionTimeout": SESSION_MS}


# --- victims -------------------------------------------------------------------------------------------


class Victim:
    """The process of victim.py on one server, and what it measured."""

    def __init__(self, server, servers):
        """On `server`, one of `servers`."""
        pids = [str(one.pid) for one in servers]
        command = [sys.executable, "-m", "tests.system.hostile.victim", server.host, str(server.port), "/victim", *pids]
        self.name = server.name
        self.process = spawn_child(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.samples = self.report()

    def report(self):
        """The (kind, sent, took) since the last report."""
        self.process.stdin.write(b"?")
        self.process.stdin.flush()
        head = self.process.stdout.read(4)
        assert len(head) == 4, f"the victim on {self.name} could not connect"
        return list(SAMPLE.iter_unpack(self.process.stdout.read(struct.unpack(">I", head)[0])))

    def worst_between(self, start, end):
        """Returns the highest latency of each kind among the requests in flight between `start` and `end`."""
        samples = [sample for sample in self.samples if sample[2] != WAITING]

        def has_later_samples():
            new = [sample for sample in self.report() if sample[2] != WAITING]
            lost = [KINDS[kind] for kind, _, took in new if took == LOST]
            assert not lost, f"a victim on {self.name} lost its connection"
            samples.extend(new)
            return {kind for kind, sent, _ in samples if sent > end} == {0, 1, 2}

        wait_for(f"the victim on {self.name} gets responses", has_later_samples, every=0.01)
        self.samples = [sample for sample in samples if sample[1] > end]
        return [max(took for kind, sent, took in samples if kind == wanted and sent + took >= start) for wanted in range(len(KINDS))]

    def end(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


# --- arenas --------------------------------------------------------------------------------------------


class Arena:
    """Servers, and victims on some of them. A subclass's `start` sets `servers`, and `attended`: those with a victim."""

    def __init__(self, cleanup):
        self.stack = cleanup
        self.start()
        self.victims = self.new_victims()
        cleanup.callback(self.end_victims)

    def new_victims(self):
        return [Victim(server, self.servers) for server in self.attended]

    def end_victims(self):
        while self.victims:
            self.victims.pop().end()

    @contextlib.contextmanager
    def without_victims(self):
        """For attacks that restart servers."""
        self.end_victims()
        yield
        self.victims = self.new_victims()

    def worst_during(self, action):
        """Returns the victims' highest latency of each kind while `action()` ran."""
        start, gone = time.monotonic(), None
        try:
            action()
        except Gone as problem:
            gone = problem
        end = time.monotonic()
        worst = [max(column) for column in zip(*(victim.worst_between(start, end) for victim in self.victims))]
        assert gone is None, f"the server did not answer the attacker ({gone}); others waited {max(worst) * 1000:.0f} ms at most"
        return worst

    def check_latency(self, strike):
        """Others wait at most `DELAY_MAX` while `strike()` runs."""
        self.worst_during(lambda: None)  # discards the samples of the preparation
        worst = self.worst_during(strike)
        figures = "the slowest requests of others: " + ", ".join(f"{kind} {took * 1000:.0f} ms" for kind, took in zip(KINDS, worst))
        print(figures)
        assert max(worst) <= DELAY_MAX, figures

    def check_memory(self, strike, sent_mb=0.0, server=None, kept_mb=None):
        """Checks that `strike()` costs the server at most four times the bytes that it sends, plus `MEMORY_MB`. If
        `kept_mb` is given, at most that much may remain afterwards."""
        server = server or self.servers[0]
        before = server.memory()
        Path(f"/proc/{server.pid}/clear_refs").write_text("5")  # resets the peak, VmHWM
        strike()
        grown, allowed = server.memory("VmHWM") - before, MEMORY_MB + 4 * sent_mb
        assert grown <= allowed, f"it cost {grown:.0f} MB of memory, allowed are {allowed:.0f} MB"
        if kept_mb is not None:
            kept = lambda: server.memory() - before
            wait_for(lambda: f"only {kept_mb} MB are kept, not {kept():.0f} MB", lambda: kept() <= kept_mb, 30.0)

    def check_unharmed(self):
        """Checks that all servers run, none has panicked, and the victims are served."""
        for server in self.servers:
            server.check_no_panic()
            assert server.alive(), f"{server.name} has ended"
        self.worst_during(lambda: None)


class Standalone(Arena):
    """One server with one shard, so that victims and attackers share it."""

    def keys(self):
        return tls_keys() | {"ssl.clientAuth": "none"}

    def start(self):
        self.server = self.stack.enter_context(Server("zoo", CONFIG | self.keys()))
        self.servers = self.attended = [self.server]

    def client(self, timeout_ms=SESSION_MS, **options):
        return Client(self.server, timeout_ms=timeout_ms, **options)


class Members(Arena):
    """Three servers, with a victim on the leader and one on a follower."""

    def keys(self):
        return {"initLimit": 10, "syncLimit": 8}

    def start(self):
        self.ensemble = self.stack.enter_context(Ensemble(["zoo"] * 3, config=CONFIG | self.keys()))
        self.leader = self.ensemble[self.ensemble.start()]
        self.followers = [member for member in self.ensemble.members.values() if member is not self.leader]
        self.servers, self.attended = [self.leader, *self.followers], [self.leader, self.followers[0]]
        self.may_elect = False

    def check_unharmed(self):
        super().check_unharmed()
        assert self.ensemble.wait_settled() == self.leader.identity or self.may_elect, "another server leads"


# --- what attackers use --------------------------------------------------------------------------------


def fill(client, parent, count, flags=0, name="{}"):
    """Creates `parent` and this many children, a thousand per request."""
    err, _ = client.create(parent)
    assert err in (OK, NODE_EXISTS), f"{parent} could not be created: {err}"
    tail = create_body("", b"", OPEN, flags)[4:]
    bodies = []
    for start in range(0, count, 1000):
        paths = (f"{parent}/{name.format(n)}".encode() for n in range(start, min(start + 1000, count)))
        bodies.append(multi_body([(Op.CREATE, struct.pack(">i", len(path)) + path + tail) for path in paths]))
    answers = client.ask_all(Op.MULTI, bodies, window=4)
    assert all(err == OK for _, err, _ in answers), f"{parent} could not be filled"
    assert client.exists(parent)["numChildren"] == count, "a multi has failed"


def stay(seconds=0.5):
    """An idle attacker stays connected."""
    time.sleep(seconds)


def tls():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def client_hello():
    """Returns the first bytes of a handshake."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    session = tls().wrap_bio(incoming, outgoing)
    with contextlib.suppress(ssl.SSLWantReadError):
        session.do_handshake()
    return outgoing.read()
