"""Concurrent clients of an ensemble. They record their operations for the checkers in history.py.

    load = Load(ensemble, history_file, seed=7)
    load.start()
    load.progress()                       # waits until every kind of operation has been acknowledged again
    ... kill, pause, cut ...
    load.finish()                         # stops, compares all members and checks the history

Each worker is a thread with one session, and each session owns an ephemeral znode. If its connection breaks, the worker
resumes the session on another member, like any client library. It does not retry requests in flight. A worker writes,
reads and compare-and-sets shared registers. Some reads follow a sync or a write of the same session. It also creates
plain and sequential znodes, deletes them, writes two znodes in one multi, and pipelines writes and reads on a private
znode. Occasionally it closes or abandons its session.

A read after a write of the same session is linearizable: when the session's server applies the write, it has applied
everything acknowledged earlier. A read after a sync is linearizable only if no deposed leader can respond (see
ZooKeeper's documentation). `sure_sync` states that the test's faults rule this out. On Apache's leader such a read is
never linearizable. There, a local client's sync does not wait for committed transactions to be applied, although a
follower may already have responded to the writer.
"""

import random
import threading
import time
from collections import Counter

from tests.system.lib import compare, history
from tests.system.lib.client import BAD_VERSION, NODE_EXISTS, OK, SESSION_EXPIRED, Client, Gone, Refused, read_data, read_stat
from tests.system.lib.frames import OPEN, Op, create_body, multi_body, path_version, path_watch, set_data_body, string
from tests.system.lib.history import DONE, REFUSED, UNKNOWN, Add, Ephemeral, Operation, Pair
from tests.system.lib.wait import wait_for

TOP = "/load"
ADDS, NUMBERED, EPHEMERALS, PAIRS, OWN = (f"{TOP}/{name}" for name in ("adds", "numbered", "ephemerals", "pairs", "own"))
ANSWER_SECONDS = 3.0  # after this timeout a client tries another member
CONNECT_SECONDS = 1.5
JOIN_SECONDS_MAX = 30.0
BURST = 6
ABANDONED_MS = 2000


class Load:
    def __init__(
        self,
        ensemble,
        history_file,
        *,
        workers=6,
        keys=5,
        seed=0,
        session_ms=6000,
        sure_sync=True,
        leave=0.003,
        pace=0.002,
        sessions_survive=False,
    ):
        """`history_file` receives all operations if a check fails. `sessions_survive`: no client may lose its session."""
        self.ensemble, self.history_file = ensemble, history_file
        self.chance = random.Random(seed)
        self.session_ms = session_ms
        self.sure_sync = sure_sync
        self.leave = leave  # probability per operation that the session ends
        self.pace = pace
        self.stop = threading.Event()
        self.held = threading.Event()
        self.keys = [f"{TOP}/r{number}" for number in range(keys)]
        self.initial = {}
        self.problems = []  # invalid responses, which the checkers do not see
        self.lost_sessions = []
        self.ended_at = {}  # dead session to the time when it was abandoned
        self.figures = Counter()
        self.workers = [Worker(self, number, random.Random(f"{seed}/{number}")) for number in range(workers)]
        self.witness = Witness(ensemble) if sessions_survive else None

    def start(self):
        client = compare.connect(self.ensemble[self.ensemble.running()[0]])
        paths = [TOP, ADDS, NUMBERED, EPHEMERALS, PAIRS, OWN]
        for worker in self.workers:
            paths += [worker.own, *worker.pair.paths]
        for path, (_, err, _) in zip(
            [*paths, *self.keys],
            client.ask_all(
                Op.CREATE, [create_body(path, b"0" if path.startswith(PAIRS + "/") else b"", OPEN, 0) for path in [*paths, *self.keys]]
            ),
        ):
            assert err in (OK, NODE_EXISTS), path
        for key in [*self.keys, *(worker.own for worker in self.workers)]:
            self.initial[key] = (0, b"")
        client.end()
        if self.witness:
            self.witness.start()
        for worker in self.workers:
            worker.thread.start()
        self.progress()

    def progress(self, each=5):
        """Waits until every worker has received `each` more write responses, so the ensemble serves all its clients."""
        goals = {worker: worker.writes + each for worker in self.workers}
        self.ensemble.wait("every client makes progress", lambda: all(worker.writes >= goal for worker, goal in goals.items()))

    def hold(self):
        """Pauses all workers. Their sessions stay open."""
        self.held.set()
        self.ensemble.wait("the workers pause", lambda: all(worker.rests for worker in self.workers))

    def go_on(self):
        self.held.clear()
        self.progress()

    def acknowledged_since(self, moment):
        """Counts the successful writes to registers that were sent after `moment`. The response to an earlier write may
        still be unread, so comparing two results of `acknowledged` is not exact."""
        return sum(
            each.kind in ("write", "cas") and each.outcome == DONE and each.invoked > moment
            for worker in self.workers
            for each in list(worker.operations)
        )

    def acknowledged(self):
        return sum(worker.writes for worker in self.workers)

    def run_for(self, seconds):
        """Lets the load run for a while."""
        time.sleep(seconds)

    def finish(self):
        """Stops the workers, waits until the dead sessions have expired, and checks the history."""
        self.stop.set()
        for worker in self.workers:
            worker.thread.join(JOIN_SECONDS_MAX)
            assert not worker.thread.is_alive(), f"worker {worker.number} does not end"
        judged = threading.Event()
        for worker in self.workers:
            worker.stay()
        pings = threading.Thread(target=self._ping, args=(judged,), daemon=True, name="pings")
        pings.start()
        complaints = self.problems
        tree = None
        try:
            self._wait_for_expiry()
            self._last_reads()
            tree = compare.same_everywhere(self.ensemble)
            for worker in self.workers:
                worker.stay()
        except compare.Different as different:
            complaints.append(str(different))
        finally:
            judged.set()
            pings.join()
        operations = [operation for worker in self.workers for operation in worker.operations]
        complaints += history.register_complaints(operations, self.initial)
        complaints += history.order_complaints(operations)
        if tree is not None:
            adds = [add for worker in self.workers for add in worker.adds]
            ephemerals = [ephemeral for worker in self.workers for ephemeral in worker.ephemerals]
            complaints += history.add_complaints(adds, tree, (ADDS, NUMBERED))
            complaints += history.ephemeral_complaints(ephemerals, tree, EPHEMERALS)
            complaints += history.pair_complaints([worker.pair for worker in self.workers], tree)
        if complaints:
            self.history_file.write_text("".join(f"{each}\n" for each in sorted(operations, key=lambda each: each.invoked)))
            print(f"the history is in {self.history_file}")
        if self.witness:
            complaints += self.witness.finish()
            complaints += [f"(worker, session, member) {lost}: the session was lost" for lost in self.lost_sessions]
        for worker in self.workers:
            worker.client.end()
            self.figures.update(f"{operation.kind} {operation.outcome}" for operation in worker.operations)
            self.figures.update(f"{'numbered' if add.sequential else 'create'} {add.outcome}" for add in worker.adds)
        self.figures["acknowledged writes"] = self.acknowledged()
        self.figures["sessions lost"] = len(self.lost_sessions)
        print(", ".join(f"{count} {name}" for name, count in sorted(self.figures.items())))
        if complaints:
            raise AssertionError(f"{len(complaints)} complaints:\n" + "\n".join(each[:3000] for each in complaints[:6]))

    def close(self):
        """Stops all clients, also after a failure."""
        self.stop.set()
        for worker in self.workers:
            if worker.thread.is_alive():
                worker.thread.join(JOIN_SECONDS_MAX)
            worker.disconnect()
        if self.witness:
            self.witness.close()

    def _ping(self, judged):
        while not judged.wait(0.3):
            for worker in self.workers:
                if worker.client is not None:
                    worker.client.ping()

    def _wait_for_expiry(self):
        """Waits until the ephemerals of dead sessions are gone. A new leader restarts every session timeout, so this
        may take two timeouts."""
        client = compare.connect(self.ensemble[self.ensemble.running()[0]])
        living = {worker.client.session for worker in self.workers}
        dead = {e.path: e for worker in self.workers for e in worker.ephemerals if e.session not in living}
        for ephemeral in dead.values():
            ephemeral.session_lives = False
        deadline = time.monotonic() + 2 * self.session_ms / 1000 + 10
        while True:
            client.sync(EPHEMERALS)
            left = [name for name in client.children(EPHEMERALS) if f"{EPHEMERALS}/{name}" in dead]
            if not left or time.monotonic() > deadline:
                break  # the checker reports what is left
            client.ping()
            time.sleep(0.1)  # the polling interval of a bounded wait
        client.end()

    def _last_reads(self):
        """Every worker reads each register once more, to detect writes that were lost after their last read."""
        for worker in self.workers:
            for key in self.initial:
                worker.sure_read(key)


class Worker:
    def __init__(self, load, number, chance):
        self.load, self.number, self.chance = load, number, chance
        self.own = f"{OWN}/{number}"
        self.pair = Pair((f"{PAIRS}/{number}-a", f"{PAIRS}/{number}-b"))
        self.operations, self.adds, self.ephemerals = [], [], []
        self.client, self.member, self.ticket = None, None, None
        self.versions = {}  # key to the newest version seen, for compare-and-set
        self.values = 0
        self.writes = 0
        self.sessions = 0
        self.rests = False
        self.thread = threading.Thread(target=self._run, daemon=True, name=f"worker {number}")

    def _run(self):
        while not self.load.stop.is_set():
            self.rests = self.load.held.is_set()
            if self.rests:
                self.load.stop.wait(0.005)
                continue
            try:
                if self.client is None and not self.connect():
                    self.load.stop.wait(0.01)
                    continue
                self.one()
            except Gone:
                self.load.figures["connections broken"] += 1
                self.disconnect()
            except Exception as error:  # a bug in the test itself must not go unnoticed
                self.load.problems.append(f"worker {self.number}: {error!r}")
                raise
            self.load.stop.wait(self.load.pace)

    # --- sessions --------------------------------------------------------------------------------------

    def disconnect(self):
        if self.client is not None:
            self.ticket = self.client.ticket()
            self.client.drop()
            self.client = None

    def connect(self):
        """Resumes the session on some member, or opens a new one if it has expired. Returns True on success."""
        addresses = self.load.ensemble.addresses()
        choices = list(addresses)
        # Workers start on different members, and later choose at random.
        self.member = (
            choices[self.number % len(choices)]
            if not self.sessions and self.client is None and self.member is None
            else self.chance.choice(choices)
        )
        host, port = addresses[self.member]
        try:
            self.client = Client(
                host,
                port,
                connect_seconds=CONNECT_SECONDS,
                answer_seconds=ANSWER_SECONDS,
                **(self.ticket or {"timeout_ms": self.load.session_ms}),
            )
        except Refused:
            session = self.ticket["session"]
            self.load.lost_sessions.append((self.number, session, self.member))
            self.load.ensemble.note(f"worker {self.number}: session 0x{session & (1 << 64) - 1:x} is refused by {self.member}")
            self.ticket = None
            return False
        except Gone:
            return False
        if self.ticket is None or self.ticket["session"] != self.client.session:
            if self.ticket is not None:
                self.load.problems.append(
                    f"worker {self.number} asked for session {self.ticket['session']:#x} and got {self.client.session:#x}"
                )
            self.ticket = self.client.ticket()
            self.sessions += 1
            self._make_ephemeral()
        return True

    def _make_ephemeral(self):
        path = f"{EPHEMERALS}/{self.number}-{self.sessions}"
        ephemeral = Ephemeral(self.client.session, path)
        self.ephemerals.append(ephemeral)
        err, _ = self.client.create(path, b"", 1)
        if err == OK:
            ephemeral.outcome = DONE
        else:
            self._odd(f"creating {path}", err)

    def _leave(self):
        """Closes or abandons the session. Before abandoning it, the worker reconnects with a short timeout, which moves
        the session."""
        if self.chance.random() < 0.5:
            self.client.end()
            self.load.figures["sessions closed"] += 1
            self.client, self.ticket = None, None
        else:
            self.disconnect()
            self.ticket["timeout_ms"] = ABANDONED_MS
            if self.connect():
                self.client.drop()
                self.load.figures["sessions abandoned"] += 1
                self.client, self.ticket = None, None
            elif self.ticket is not None:
                self.ticket["timeout_ms"] = self.load.session_ms

    def stay(self):
        """Checks after the load whether the session still exists, and keeps it connected."""

        def is_connected():
            try:
                if self.client is not None or self.connect():
                    # No more faults follow, so a late response is no reason to try another member.
                    self.client.answer_seconds = JOIN_SECONDS_MAX
                    self.client.sync()
            except Gone:
                self.disconnect()
            return self.client is not None

        wait_for(f"worker {self.number} finds a server", is_connected)

    def _odd(self, what, err):
        """Handles an error that leaves the outcome unknown. The client moves to another member."""
        self.load.figures[f"errors {err}"] += 1
        if err == SESSION_EXPIRED:
            self.load.ensemble.note(f"worker {self.number}: {what}: the session has expired")
        raise Gone(f"{what}: error {err}")

    # --- operations ------------------------------------------------------------------------------------

    def one(self):
        chance = self.chance
        draw = chance.random()
        key = chance.choice(self.load.keys)
        if draw < 0.25:
            self.write(key)
        elif draw < 0.40:
            self.write(key, self.versions.get(key, 0))
        elif draw < 0.50:
            self.read(key)
        elif draw < 0.62:
            self.synced_read(key)
        elif draw < 0.72:
            self.sure_read(key)
        elif draw < 0.82:
            self.add(chance.random() < 0.5)
        elif draw < 0.86:
            self.remove()
        elif draw < 0.93:
            self.write_pair()
        elif draw < 1 - self.load.leave:
            self.burst()
        else:
            self._leave()

    def value(self):
        self.values += 1
        return b"%d-%d" % (self.number, self.values)

    def _begin(self, kind, key, value=None, expected=None):
        operation = Operation(self.number, self.client.session, kind, key, time.monotonic(), value, expected, member=self.member)
        self.operations.append(operation)
        return operation

    def _end(self, operation, answer):
        """Records a response."""
        zxid, err, body = answer
        operation.completed = time.monotonic()
        if err == OK:
            if operation.kind in ("write", "cas"):
                stat = read_stat(body)
                self.writes += 1
            else:
                operation.value, stat = read_data(body)
            operation.version, operation.mzxid = stat["version"], stat["mzxid"]
            operation.zxid, operation.outcome = zxid, DONE
            self.versions[operation.key] = operation.version
        elif err == BAD_VERSION and operation.kind == "cas":
            operation.zxid, operation.outcome = zxid, REFUSED
            self.versions.pop(operation.key, None)
        else:
            operation.completed = history.NEVER
            self._odd(f"{operation.kind} of {operation.key}", err)

    def write(self, key, expected=None):
        kind = "write" if expected is None else "cas"
        operation = self._begin(kind, key, self.value(), expected)
        self._end(operation, self.client.ask(Op.SET_DATA, set_data_body(key, operation.value, -1 if expected is None else expected)))

    def read(self, key):
        self._end(self._begin("read", key), self.client.ask(Op.GET_DATA, path_watch(key, False)))

    def synced_read(self, key):
        sure = self.load.sure_sync and self.load.ensemble[self.member].kind == "zoo"
        operation = self._begin("sure read" if sure else "read", key)
        self.client.push(Op.SYNC, string(key))
        self.client.push(Op.GET_DATA, path_watch(key, False))
        _, err, _ = self.client.take()
        answer = self.client.take()
        if err != OK:
            self._odd("sync", err)
        self._end(operation, answer)

    def sure_read(self, key):
        write = self._begin("write", self.own, self.value())
        operation = self._begin("sure read", key)
        self.client.push(Op.SET_DATA, set_data_body(self.own, write.value, -1))
        self.client.push(Op.GET_DATA, path_watch(key, False))
        self._end(write, self.client.take())
        self._end(operation, self.client.take())

    def burst(self):
        """Pipelines writes and reads on the worker's own znode. The responses must arrive in order."""
        pushed = []
        for _ in range(BURST):
            write = self._begin("write", self.own, self.value())
            self.client.push(Op.SET_DATA, set_data_body(self.own, write.value, -1))
            pushed += [write, self._begin("read", self.own)]
            self.client.push(Op.GET_DATA, path_watch(self.own, False))
        for operation in pushed:
            self._end(operation, self.client.take())

    def add(self, sequential):
        value = self.value()
        path = f"{NUMBERED}/n-" if sequential else f"{ADDS}/{value.decode()}"
        add = Add(self.number, path, value, sequential)
        self.adds.append(add)
        err, created = self.client.create(path, value, 2 if sequential else 0)
        if err != OK:
            self._odd(f"creating {path}", err)
        add.outcome, add.created = DONE, created
        self.writes += 1

    def remove(self):
        mine = [add for add in self.adds[-20:] if add.outcome == DONE and add.removal is None]
        if not mine:
            return
        add = self.chance.choice(mine)
        add.removal = UNKNOWN
        _, err, _ = self.client.ask(Op.DELETE, path_version(add.created, -1))
        if err != OK:
            if err == -101:
                self.load.problems.append(f"worker {self.number}: {add.created} was acknowledged, but is missing when deleted")
            self._odd(f"deleting {add.created}", err)
        add.removal = DONE
        self.writes += 1

    def write_pair(self):
        pair = self.pair
        pair.tried += 1
        value = b"%d" % pair.tried
        _, err, _ = self.client.ask(Op.MULTI, multi_body([(Op.SET_DATA, set_data_body(path, value, -1)) for path in pair.paths]))
        if err != OK:
            self._odd("a multi", err)
        pair.acknowledged = pair.tried
        self.writes += 1


class Witness:
    """A kazoo client, used as an application would. Its session must survive all faults."""

    PATH = "/load-witness"

    def __init__(self, ensemble):
        from kazoo.client import KazooClient

        self.ensemble = ensemble
        self.complaints = []
        hosts = ",".join(f"{host}:{port}" for host, port in ensemble.addresses().values())
        self.kazoo = KazooClient(
            hosts=hosts,
            timeout=12.0,
            connection_retry={"max_tries": -1, "delay": 0.05, "max_delay": 0.5},
            command_retry={"max_tries": -1, "delay": 0.05, "max_delay": 0.5},
        )
        self.kazoo.add_listener(self._changed)

    def _changed(self, state):
        self.ensemble.note(f"kazoo: {state}")
        if state == "LOST":
            self.complaints.append("kazoo has lost its session")

    def start(self):
        self.kazoo.start(timeout=30)
        self.kazoo.create(self.PATH, b"", ephemeral=True)
        self.session = self.kazoo.client_id[0]

    def finish(self):
        stat = self.kazoo.retry(self.kazoo.exists, self.PATH)
        if stat is None or stat.ephemeralOwner != self.session:
            self.complaints.append(f"kazoo's ephemeral znode of session {self.session:#x} is gone: {stat}")
        return self.complaints

    def close(self):
        self.kazoo.stop()
        self.kazoo.close()
