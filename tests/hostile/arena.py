"""Helpers for the attacks: the servers under attack, the victims that measure latency, and the checks.

An attack is a function whose one-line docstring states what it does and what must hold. It receives the arena that it
asks for:

    @attack(Standalone)
    def one_attack(arena):
        \"\"\"200 KB of nonsense in a quota: writes below it take no longer.\"\"\"
        arena.check_latency(lambda: ...)

The checks use no absolute times, because machines differ and have other load. `check_latency` alternates quiet and
attack phases. The victims' latency may be at most `DELAY_MAX` higher in the attack phases. Time in which the server
waited for a core does not count (see victim.py).
"""

import contextlib
import os
import statistics
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.hostile.victim import LOST, SAMPLE, WAITING
from tests.lib.client import NODE_EXISTS, OK, Client, Gone
from tests.lib.ensemble import Ensemble
from tests.lib.frames import OPEN, Op, create_body, multi_body
from tests.lib.servers import Server, die_with_parent, four_letters, free_port

HERE = os.path.dirname(os.path.abspath(__file__))
STORES = os.path.join(HERE, "..", "stores")
DELAY_MAX = 0.050           # "at most 50 ms more than without them"
QUIET_SECONDS = (0.2, 0.5)
WAIT_SECONDS_MAX = 20.0
KINDS = ("ping", "read", "write")
SESSION_MS = 40_000
# Growth that the attack does not cause: caches, the log, the allocator's spare memory.
MEMORY_MB = 48

ATTACKS = []
# Keeps the priority of the process as it was at its start (see `run`).
_spawner = ThreadPoolExecutor(1, thread_name_prefix="victims")


class Harm(AssertionError):
    """An attack had an effect on others."""


def attack(arena):
    """Lists a function as an attack on this kind of arena."""
    def add(function):
        ATTACKS.append((function.__name__, arena, function))
        return function
    return add


def check(holds, harm):
    if not holds:
        raise Harm(harm)


def wait_for(what, condition, seconds_max=WAIT_SECONDS_MAX):
    """Waits until `condition()` returns a true value, and returns that value."""
    deadline = time.monotonic() + seconds_max
    while not (value := condition()):
        check(time.monotonic() < deadline, f"not within {seconds_max:.0f} s: {what}")
        time.sleep(0.02)  # the polling interval of a bounded wait
    return value


# --- victims -------------------------------------------------------------------------------------------

class Victim:
    """The process of victim.py on one server, and what it measured."""

    def __init__(self, server, servers):
        """On `server`, one of `servers`."""
        pids = [str(one.pid) for one in servers]
        command = [sys.executable, "-m", "tests.hostile.victim", server.host, str(server.port), "/victim", *pids]
        self.name = server.name
        self.process = _spawner.submit(subprocess.Popen, command, stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                       preexec_fn=die_with_parent).result()
        self.samples = self.report()

    def report(self):
        """The (kind, sent, took) since the last report."""
        self.process.stdin.write(b"?")
        self.process.stdin.flush()
        head = self.process.stdout.read(4)
        check(len(head) == 4, f"the victim on {self.name} could not connect")
        return list(SAMPLE.iter_unpack(self.process.stdout.read(struct.unpack(">I", head)[0])))

    def worst_between(self, start, end):
        """Returns the highest latency of each kind among the requests in flight between `start` and `end`."""
        samples = [sample for sample in self.samples if sample[2] != WAITING]
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while {kind for kind, sent, _ in samples if sent > end} != {0, 1, 2}:
            check(time.monotonic() < deadline, f"a victim on {self.name} had no answer for {WAIT_SECONDS_MAX:.0f} s")
            time.sleep(0.01)  # the polling interval of a bounded wait
            new = [sample for sample in self.report() if sample[2] != WAITING]
            lost = [KINDS[kind] for kind, _, took in new if took == LOST]
            check(not lost, f"a victim on {self.name} lost its connection while it waited for a {' and a '.join(lost)}")
            samples += new
        self.samples = [sample for sample in samples if sample[1] > end]
        return [max(took for kind, sent, took in samples if kind == wanted and sent + took >= start)
                for wanted in range(len(KINDS))]

    def end(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


# --- arenas --------------------------------------------------------------------------------------------

class Arena:
    """Servers, and a victim on each. One arena serves many attacks; it is replaced when an attack has harmed it."""

    def __init__(self, servers, attended):
        """Of `servers`, those in `attended` have a victim."""
        self.servers, self.attended = servers, attended
        self.victims = self.new_victims()
        self.is_spent = False       # whether the next attack needs a new one
        self.figures = []

    def new_victims(self):
        return [Victim(server, self.servers) for server in self.attended]

    def close(self):
        for victim in self.victims:
            victim.end()

    def last_words(self, lines_max=2):
        """Returns the last warnings and errors in the servers' logs."""
        parts = []
        for server in self.servers:
            lines = [line for line in server.log_tail().splitlines() if any(word in line for word in ("WARN", "ERROR", "panicked"))]
            parts += [f"\n        {server.name}: {line[:300]}" for line in lines[-lines_max:]]
        return "".join(parts)

    @contextlib.contextmanager
    def without_victims(self):
        """For attacks that restart servers."""
        for victim in self.victims:
            victim.end()
        self.victims = []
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
        check(gone is None, f"the server did not answer the attacker ({gone}); others waited {max(worst) * 1000:.0f} ms at most")
        return worst, end - start

    def check_latency(self, strike, rounds=3, prepare=lambda: None):
        """Others wait at most `DELAY_MAX` longer while `strike()` runs, in most of the rounds. `prepare()` runs before
        each round, and is not measured."""
        quiet, attacked, seconds = [], [], 0.0
        for _ in range(rounds):
            self.worst_during(prepare)  # discard earlier samples
            pause = min(max(seconds, QUIET_SECONDS[0]), QUIET_SECONDS[1])
            quiet.append(self.worst_during(lambda: time.sleep(pause))[0])  # a phase without an attack
            worst, seconds = self.worst_during(strike)
            attacked.append(worst)
        for kind, before, during in zip(KINDS, zip(*quiet), zip(*attacked)):
            before, during = max(before), statistics.median_low(during)
            self.figures.append((during - before, kind, before, during))
            check(during <= before + DELAY_MAX,
                  f"a {kind} of others took {during * 1000:.0f} ms, without the attack {before * 1000:.0f} ms")

    def check_memory(self, strike, sent_mb=0.0, server=None, kept_mb=None):
        """Checks that `strike()` costs the server at most four times the bytes that it sends, plus `MEMORY_MB`. If
        `kept_mb` is given, at most that much may remain afterwards."""
        server = server or self.servers[0]
        before = memory(server, "VmRSS")
        forget_peak(server)
        strike()
        grown, allowed = memory(server, "VmHWM") - before, MEMORY_MB + 4 * sent_mb
        check(grown <= allowed, f"it cost {grown:.0f} MB of memory, allowed are {allowed:.0f} MB")
        if kept_mb is not None:
            wait_for(f"only {kept_mb} MB are kept, not {memory(server, 'VmRSS') - before:.0f} MB",
                     lambda: memory(server, "VmRSS") - before <= kept_mb, 5.0)

    def check_unharmed(self):
        """Checks that all servers run, none has panicked, and the victims are served."""
        for server in self.servers:
            check(server.alive(), f"{server.name} has ended:\n{server.log_tail()}")
            check("panicked" not in server.log_tail(1 << 24), f"{server.name} has panicked:\n{server.log_tail()}")
        self.worst_during(lambda: None)


class Standalone(Arena):
    """One server with one shard, so that victims and attackers share it."""

    def __init__(self):
        secure_port = free_port()
        self.server = Server("zoo", {
            "maxClientCnxns": 0, "zoo.shards": 1, "preAllocSize": 4096,
            "secureClientPort": secure_port, "secureClientPortAddress": "127.0.0.1", "ssl.clientAuth": "none",
            "ssl.keyStore.location": os.path.join(STORES, "server_keytool.jks"), "ssl.keyStore.password": "apassword",
            "ssl.trustStore.location": os.path.join(STORES, "trust.jks"), "ssl.trustStore.password": "apassword",
        })
        self.server.secure_port = secure_port
        self.server.start()
        super().__init__([self.server], [self.server])

    def close(self):
        super().close()
        self.server.close()

    def client(self, **more):
        return connect(self.server, **more)


class Members(Arena):
    """Three servers, with a victim on the leader and one on a follower."""

    config = {"tickTime": 500, "initLimit": 10, "syncLimit": 8, "zoo.shards": 1, "preAllocSize": 4096}

    def __init__(self):
        self.ensemble = Ensemble(["zoo"] * 3, config=self.config, label="hostile")
        leader = self.ensemble.start()
        self.leader = self.ensemble[leader]
        self.followers = [self.ensemble[identity] for identity in self.ensemble.ids if identity != leader]
        super().__init__([self.leader, *self.followers], [self.leader, self.followers[0]])

    def close(self):
        super().close()
        self.ensemble.close()

    def check_unharmed(self):
        super().check_unharmed()
        check(self.ensemble.wait_settled() == self.leader.identity or self.is_spent, "another server leads")


# --- what attackers use --------------------------------------------------------------------------------

def connect(server, **more):
    """A new session, or the old one that `more` names."""
    try:
        return Client(server.host, server.port, **{"timeout_ms": SESSION_MS, **more})
    except Gone as gone:
        raise Harm(f"{server.name} did not let a new client in: {gone}") from None


def memory(server, key):
    """Returns a value from /proc/PID/status, in MB."""
    with open(f"/proc/{server.pid}/status") as file:
        return int(next(line for line in file if line.startswith(f"{key}:")).split()[1]) / 1024


def forget_peak(server):
    """Resets the peak memory (VmHWM)."""
    with open(f"/proc/{server.pid}/clear_refs", "w") as file:
        file.write("5")


def fill(client, parent, count, flags=0, name="{}"):
    """Creates `parent` and this many children, a thousand per request."""
    err, _ = client.create(parent)
    check(err in (OK, NODE_EXISTS), f"{parent} could not be created: {err}")
    tail = create_body("", b"", OPEN, flags)[4:]
    bodies = []
    for start in range(0, count, 1000):
        paths = (f"{parent}/{name.format(n)}".encode() for n in range(start, min(start + 1000, count)))
        bodies.append(multi_body([(Op.CREATE, struct.pack(">i", len(path)) + path + tail) for path in paths]))
    answers = client.ask_all(Op.MULTI, bodies, window=4)
    check(all(err == OK for _, err, _ in answers), f"{parent} could not be filled")


def words(server, word):
    return four_letters(server.host, server.port, word, timeout=WAIT_SECONDS_MAX)
